"""A table of Delta Lake that several processes append to at once: run as `deltalake_jobs.py JOB`."""

from __future__ import annotations

import os
import sys
import time

from arro3.core import Array, DataType, Table
from deltalake import DeltaTable, QueryBuilder, write_deltalake

TABLE = f"s3://{os.environ['BUCKET']}/table"
OPTIONS = {"aws_allow_http": "true", "conditional_put": "etag"}
COMMITS = 5


def create(_writers: str) -> None:
    write_deltalake(TABLE, _row(-1, 0), storage_options=OPTIONS)


def append(writer: str) -> None:
    """Each commit creates the next file of the log, which must not be there yet."""
    for number in range(COMMITS):
        while number == COMMITS - 1 and not os.path.exists("killed"):
            time.sleep(0.02)
        write_deltalake(TABLE, _row(int(writer), number), mode="append", storage_options=OPTIONS)


def check(writers: str) -> None:
    """No commit is lost, and none is there twice; also after small files became one and the old ones went."""
    table = DeltaTable(TABLE, storage_options=OPTIONS)
    wanted = [(-1, 0), *((writer, number) for writer in range(int(writers)) for number in range(COMMITS))]
    assert table.version() == len(wanted) - 1 and _rows(table) == wanted, (table.version(), _rows(table))
    table.optimize.compact()
    table.create_checkpoint()
    removed = table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)
    assert len(removed) == len(wanted), removed
    assert _rows(DeltaTable(TABLE, storage_options=OPTIONS)) == wanted


def _row(writer: int, number: int) -> Table:
    return Table.from_pydict({"writer": Array([writer], DataType.int64()), "number": Array([number], DataType.int64())})


def _rows(table: DeltaTable) -> list[tuple[int, int]]:
    found = (
        QueryBuilder().register("t", table).execute("SELECT writer, number FROM t ORDER BY writer, number").read_all()
    )
    return list(zip(found["writer"].to_pylist(), found["number"].to_pylist(), strict=True))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
