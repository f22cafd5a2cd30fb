"""A copy that shares the blobs of its source: no client can tell it from one whose bytes were written."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

from objstore.model import limits
from tests.s3.conftest import Endpoint, make_client
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, local_gateway
from tests.s3.memory_engine import MemoryBlobs, MemoryEngine

DATA = os.urandom(100_000)
KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
CASES = {  # whether bytes are read, and written
    "plain": (False, False),
    "versioned": (False, False),
    "locked": (False, False),
    "checksum": (True, False),
    "parts": (True, False),
    "composite": (True, False),
    "encrypted": (True, True),
    "decrypted": (True, True),
}


@pytest.fixture
def engine() -> MemoryEngine:
    return MemoryEngine()


@pytest.fixture
def client(engine: MemoryEngine) -> Iterator[Any]:
    with local_gateway(engine) as gateway, closing(make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY))) as s3:
        yield s3


def make_source(s3: Any, what: str) -> None:
    where = {"Bucket": "bkt", "Key": "k"}
    s3.create_bucket(Bucket="bkt", ObjectLockEnabledForBucket=what == "locked")
    if what == "composite":
        upload = where | {"UploadId": s3.create_multipart_upload(**where, ChecksumAlgorithm="SHA256")["UploadId"]}
        part = s3.upload_part(**upload, PartNumber=1, Body=DATA, ChecksumAlgorithm="SHA256")
        named = {"PartNumber": 1, "ETag": part["ETag"], "ChecksumSHA256": part["ChecksumSHA256"]}
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [named]})
        return
    first = DATA[:70_000] if what == "parts" else DATA
    s3.put_object(**where, Body=first, Tagging="a=1", **(KEY if what == "decrypted" else {}))
    if what == "parts":
        s3.put_object(**where, Body=DATA[len(first) :], WriteOffsetBytes=len(first))
    if what == "versioned":
        s3.put_bucket_versioning(Bucket="bkt", VersioningConfiguration={"Status": "Enabled"})
    if what == "locked":
        rule = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
        s3.put_object_lock_configuration(Bucket="bkt", ObjectLockConfiguration=rule)


def copied(s3: Any, what: str, key: str) -> list[dict[str, Any]]:
    """All that is said of it which two copies have in common."""
    asked = {"checksum": {"ChecksumAlgorithm": "SHA1"}, "encrypted": KEY}.get(what, {})
    asked = {f"CopySource{name}": value for name, value in KEY.items()} if what == "decrypted" else asked
    said = s3.copy_object(
        Bucket="bkt", Key=key, CopySource="bkt/k", MetadataDirective="REPLACE", Metadata={"b": "2"}, **asked
    )
    return [said | {"CopyObjectResult": None}, said["CopyObjectResult"]]


def seen(s3: Any, what: str, key: str, answers: list[dict[str, Any]]) -> list[dict[str, Any]]:
    where = {"Bucket": "bkt", "Key": key, **(KEY if what == "encrypted" else {})}
    got = s3.get_object(**where, ChecksumMode="ENABLED")
    assert got.pop("Body").read() == DATA  # which verifies the checksum
    assert what == "encrypted" or got["ETag"] == f'"{hashlib.md5(DATA).hexdigest()}"'
    parts = s3.head_object(**where, PartNumber=1, ChecksumMode="ENABLED")
    own = {"ResponseMetadata", "LastModified", "VersionId", "ObjectLockRetainUntilDate"}
    own |= {"ETag"} if what == "encrypted" else set()
    return [{name: name in own or value for name, value in one.items()} for one in (*answers, got, parts)]


@pytest.mark.parametrize("key", ["other", "k"])
@pytest.mark.parametrize("what", CASES)
def test_it_is_as_any_other_copy_and_moves_bytes_only_where_it_must(
    engine: MemoryEngine, client: Any, what: str, key: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_source(client, what)
    blobs = len(engine.stored)
    usual = seen(client, what, "written", copied(client, what, "written"))
    assert len(engine.stored) == blobs + 1, "it is too small to be cloned to another key"
    if key != "k":
        monkeypatch.setattr(limits, "CLONE_SIZE_MIN", len(DATA))
    engine.cached.clear()
    answers = copied(client, what, key)
    assert (bool(engine.cached), len(engine.stored) > blobs + 1) == CASES[what]
    assert seen(client, what, key, answers) == usual


@pytest.mark.parametrize("why", ["another bucket", "damaged"])
def test_bytes_are_written_where_they_cannot_be_shared(
    engine: MemoryEngine, client: Any, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def are_whole(*_: object) -> bool:
        return why != "damaged"

    monkeypatch.setattr(limits, "CLONE_SIZE_MIN", 0)
    monkeypatch.setattr(MemoryBlobs, "are_whole", are_whole)
    make_source(client, "parts")
    client.create_bucket(Bucket="two")
    bucket, blobs = "bkt" if why == "damaged" else "two", len(engine.stored)
    client.copy_object(Bucket=bucket, Key="other", CopySource="bkt/k")
    assert len(engine.stored) == blobs + 1
    assert client.get_object(Bucket=bucket, Key="other", ChecksumMode="ENABLED")["Body"].read() == DATA
