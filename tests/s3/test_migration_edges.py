"""A migration with versions, with an origin that answers oddly, and beside others."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from objstore.migrate import client as client_module
from objstore.model import bucketconfig
from tests.s3.migration import BUCKET, Migration, migration
from tests.s3.test_migration import body, keys


@pytest.fixture
def moving() -> Iterator[Migration]:
    with migration() as both:
        yield both


@pytest.mark.parametrize("versioned", [False, True])
def test_a_delete_of_a_version_that_is_not_there_deletes_nothing(moving: Migration, versioned: bool) -> None:
    if versioned:
        moving.new.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    moving.old.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    stale = moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"stale")["VersionId"]
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"current")
    moving.begin()
    moving.new.delete_object(Bucket=BUCKET, Key="k", VersionId=stale)
    progress = moving.walk()
    assert (progress.state, keys(moving.new)) == ("done", ["k"])


def test_an_object_of_the_origin_is_the_null_version_after_it_has_come_too(moving: Migration) -> None:
    moving.new.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    for key in ("deleted", "read"):
        moving.old.put_object(Bucket=BUCKET, Key=key, Body=b"old")
    moving.begin()
    moving.new.delete_object(Bucket=BUCKET, Key="deleted", VersionId="null")
    for _ in range(2):
        assert body(moving.new, "read", VersionId="null") == b"old"
        moving.wait_behind()
    assert keys(moving.new) == ["read"]


def test_who_needs_an_object_here_fetches_it_in_place_of_a_copy_behind(moving: Migration) -> None:
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"old")
    moving.begin()
    moving.through._gate = asyncio.Semaphore(0)  # others are ahead of it
    moving.new.rename_object(Bucket=BUCKET, Key="new", RenameSource="k")
    assert body(moving.new, "new") == b"old" and not moving.through._behind


def test_an_empty_page_that_is_truncated_is_not_the_end(moving: Migration, monkeypatch: pytest.MonkeyPatch) -> None:
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"old")
    moving.begin()
    send = client_module.OriginClient._send

    class Empty:
        status = 200

        async def read(self) -> bytes:
            return (
                b"<ListBucketResult><KeyCount>0</KeyCount><IsTruncated>true</IsTruncated>"
                b"<NextContinuationToken>t</NextContinuationToken></ListBucketResult>"
            )

        async def __aenter__(self) -> Any: ...
        async def __aexit__(self, *_: Any) -> None: ...

    async def sparse(self: Any, method: str, key: str, query: Any, headers: Any) -> Any:
        if "list-type" in query and "continuation-token" not in query and "start-after" not in query:
            return Empty()
        return await send(self, method, key, {k: v for k, v in query.items() if k != "continuation-token"}, headers)

    monkeypatch.setattr(client_module.OriginClient, "_send", sparse)
    listed, progress = keys(moving.new), moving.walk()
    assert (listed, progress.state, moving.keys_here()) == (["k"], "done", ["k"])


@pytest.mark.parametrize("how", ["put", "delete"])
@pytest.mark.parametrize("copied", [True, False])
def test_versioning_keeps_the_object_of_the_origin(moving: Migration, how: str, copied: bool) -> None:
    moving.new.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"old")
    moving.begin()
    assert [one["VersionId"] for one in moving.new.list_object_versions(Bucket=BUCKET)["Versions"]] == ["null"]
    if copied:
        moving.walk()
    if how == "put":
        made = moving.new.put_object(Bucket=BUCKET, Key="k", Body=b"a mistake")
    else:
        made = moving.new.delete_object(Bucket=BUCKET, Key="k")
    assert moving.walk().state == "done"
    moving.new.delete_object(Bucket=BUCKET, Key="k", VersionId=made["VersionId"])  # undo
    assert body(moving.new, "k") == b"old"


def test_a_hundred_downloads_from_the_origin_do_not_hold_up_all_else(moving: Migration) -> None:
    moving.old.put_object(Bucket=BUCKET, Key="large", Body=bytes(2 << 20))
    moving.old.put_object(Bucket=BUCKET, Key="small", Body=b"x")
    origin = moving.begin()

    async def main() -> bool:
        client = moving.origins.client(BUCKET, origin)
        found = await client.head("large")
        assert found is not None
        slow: list[Any] = [client.read("large", found, 0, found.size) for _ in range(100)]
        for one in slow:
            await anext(one)  # its client takes its time for the rest
        try:
            async with asyncio.timeout(30):
                await moving.engine.head_object(BUCKET, "small")
        except TimeoutError:
            return False
        finally:
            for one in slow:
                await one.aclose()
        return True

    assert moving.run(main())


def test_a_bucket_whose_secret_does_not_open_does_not_stop_the_others(moving: Migration) -> None:
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"old")
    origin = moving.begin()
    bad = msgspec.structs.replace(origin, sealed=bytes(len(origin.sealed)))
    moving.run(moving.engine.create_bucket("aaa", config=bucketconfig.encoded(bad)))
    moving.run(moving.walker.look(lambda: True))
    assert moving.keys_here() == ["k"]


@pytest.mark.parametrize("how", ["put", "delete", "delete null"])
def test_an_object_that_cannot_be_copied_can_be_replaced_and_deleted(moving: Migration, how: str) -> None:
    key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    moving.new.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    moving.old.put_object(Bucket=BUCKET, Key="k", Body=b"old", **key)
    moving.begin()
    if how == "put":
        moving.new.put_object(Bucket=BUCKET, Key="k", Body=b"new")
        assert body(moving.new, "k") == b"new"
    else:
        moving.new.delete_object(Bucket=BUCKET, Key="k", **({"VersionId": "null"} if how == "delete null" else {}))
    assert moving.walk().state == "done"
