"""An array in a repository of Icechunk that several processes commit to at once: run as `icechunk_jobs.py JOB`."""

from __future__ import annotations

import os
import sys
import time
from datetime import UTC, datetime

import icechunk
import zarr

COMMITS = 3


def storage() -> icechunk.Storage:
    return icechunk.s3_storage(
        bucket=os.environ["BUCKET"], prefix="array", endpoint_url=os.environ["AWS_ENDPOINT_URL"],
        region=os.environ["AWS_REGION"], allow_http=True, force_path_style=True, from_env=True,
    )  # fmt: skip


def create(writers: str) -> None:
    session = icechunk.Repository.create(storage()).writable_session("main")
    zarr.create_array(session.store, shape=(int(writers), COMMITS), chunks=(1, 1), dtype="i8", fill_value=0)
    session.commit("empty")


def append(writer: str) -> None:
    """Each commit replaces the head of the branch, if it is still the one that was read."""
    repository = icechunk.Repository.open(storage())
    for number in range(COMMITS):
        while number == COMMITS - 1 and not os.path.exists("killed"):
            time.sleep(0.02)
        while True:
            session = repository.writable_session("main")
            array = zarr.open_array(session.store)
            array[int(writer), number] = array[:].sum() + 1
            try:
                session.commit(f"{writer} {number}")
                break
            except icechunk.ConflictError:
                continue


def check(writers: str) -> None:
    """Each commit has seen all those before it: the sums double from one to the next. Unused ones can be removed."""
    repository = icechunk.Repository.open(storage())
    wanted = [2**number for number in range(int(writers) * COMMITS)]
    assert sorted(_values(repository)) == wanted, _values(repository)
    now = datetime.now(UTC)
    assert len(repository.expire_snapshots(now)) >= len(wanted) - 1
    repository.garbage_collect(now)
    assert sorted(_values(icechunk.Repository.open(storage()))) == wanted


def _values(repository: icechunk.Repository) -> list[int]:
    found: list[int] = zarr.open_array(repository.readonly_session("main").store)[:].flatten().tolist()
    return found


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
