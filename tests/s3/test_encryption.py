"""Server-side encryption as clients see it: keys of the client, keys of the cluster, defaults of a bucket."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, cast

import pytest
from botocore.exceptions import ClientError

from objstore.adapters.clock import SystemClock
from objstore.adapters.randomness import SystemRandom
from objstore.engine.engine import Operations
from objstore.engine.reading import BlobReader
from objstore.engine.rekeying import look
from objstore.engine.sealing import new_sealing
from objstore.engine.types import UploadPage, VersionPage
from objstore.engine.writing import BlobWriter
from objstore.model.sealed import BY_CLUSTER, KeyRing
from tests.s3.conftest import Endpoint, make_client
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, LocalGateway, local_gateway, settings
from tests.s3.memory_engine import MemoryBlobs, MemoryEngine, _Random
from tests.s3.wire import Wire
from tests.unit.engine.test_renaming import with_engine

KEY = bytes(range(100, 132))
OTHER = bytes(range(200, 232))
CHUNK = 64 * 1024
MIB = 1024 * 1024
SIZES = [0, 1, 13, 4096, 32 * 1024 - 16, 32 * 1024 - 15, CHUNK - 1, CHUNK, CHUNK + 1, 3 * MIB + 7]


def customer(key: bytes = KEY, prefix: str = "SSE") -> dict[str, Any]:
    return {f"{prefix}CustomerAlgorithm": "AES256", f"{prefix}CustomerKey": key}


SOURCE = customer(prefix="CopySourceSSE")


def code_of(error: pytest.ExceptionInfo[ClientError]) -> tuple[int, str]:
    response = error.value.response
    return response["ResponseMetadata"]["HTTPStatusCode"], response["Error"]["Code"]


def body_of(s3: Any, bucket: str, key: str, **more: Any) -> bytes:
    return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()  # type: ignore[no-any-return]


@pytest.mark.parametrize("size", SIZES)
def test_a_body_comes_back_with_the_key_of_the_client(s3: Any, bucket: str, size: int) -> None:
    data = os.urandom(size)
    put = s3.put_object(Bucket=bucket, Key="k", Body=data, **customer())
    assert put["SSECustomerAlgorithm"] == "AES256"
    assert put["SSECustomerKeyMD5"] == base64.b64encode(hashlib.md5(KEY).digest()).decode()
    got = s3.get_object(Bucket=bucket, Key="k", **customer())
    assert got["Body"].read() == data
    assert (got["ContentLength"], got["SSECustomerAlgorithm"]) == (size, "AES256")
    assert s3.list_objects_v2(Bucket=bucket)["Contents"][0]["Size"] == size


@pytest.mark.parametrize("size", SIZES)
def test_a_body_comes_back_that_the_cluster_encrypted(s3: Any, bucket: str, size: int) -> None:
    data = os.urandom(size)
    put = s3.put_object(Bucket=bucket, Key="k", Body=data, ServerSideEncryption="AES256")
    assert put["ServerSideEncryption"] == "AES256"
    got = s3.get_object(Bucket=bucket, Key="k", ChecksumMode="ENABLED")
    assert got["Body"].read() == data
    assert (got["ContentLength"], got["ServerSideEncryption"]) == (size, "AES256")
    assert got["ETag"].strip('"') == hashlib.md5(data).hexdigest()
    assert "ChecksumCRC32" in got
    assert s3.head_object(Bucket=bucket, Key="k")["ServerSideEncryption"] == "AES256"


@pytest.mark.parametrize("size", [20_000, 3 * CHUNK + 5])
def test_ranges_of_an_encrypted_body(s3: Any, bucket: str, size: int) -> None:
    data = os.urandom(size)
    s3.put_object(Bucket=bucket, Key="k", Body=data, **customer())
    for first, last in ((0, 0), (1, 5), (CHUNK - 1, CHUNK), (CHUNK, 2 * CHUNK - 1), (size - 1, size - 1), (7, size)):
        if first < size:
            got = body_of(s3, bucket, "k", Range=f"bytes={first}-{last}", **customer())
            assert got == data[first : last + 1]
    assert body_of(s3, bucket, "k", Range="bytes=-10", **customer()) == data[-10:]


def test_the_etag_under_a_key_of_the_client_tells_nothing_of_the_body(s3: Any, bucket: str) -> None:
    tags = {s3.put_object(Bucket=bucket, Key="k", Body=b"same", **customer())["ETag"] for _ in range(3)}
    assert len(tags) == 3 and f'"{hashlib.md5(b"same").hexdigest()}"' not in tags


@pytest.mark.parametrize("call", ["get_object", "head_object"])
def test_who_lacks_the_key_gets_nothing(s3: Any, bucket: str, call: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"secret", **customer())
    for args, status in (({}, 400), (customer(OTHER), 403)):
        with pytest.raises(ClientError) as error:
            getattr(s3, call)(Bucket=bucket, Key="k", **args)
        assert code_of(error)[0] == status


def test_a_key_for_what_is_not_encrypted_with_one_is_refused(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="plain", Body=b"x")
    s3.put_object(Bucket=bucket, Key="ours", Body=b"x", ServerSideEncryption="AES256")
    for key in ("plain", "ours"):
        with pytest.raises(ClientError) as error:
            s3.get_object(Bucket=bucket, Key=key, **customer())
        assert code_of(error) == (400, "InvalidRequest")


_P = "x-amz-server-side-encryption"
_C = _P + "-customer-"
_K = base64.b64encode(KEY).decode()
_MD5 = base64.b64encode(hashlib.md5(KEY).digest()).decode()


@pytest.mark.parametrize(
    ("headers", "status", "code"),
    [
        ({_C + "algorithm": "AES256"}, 400, "InvalidArgument"),
        ({_C + "algorithm": "AES256", _C + "key": _K}, 400, "InvalidArgument"),
        ({_C + "key": _K, _C + "key-md5": _MD5}, 400, "InvalidArgument"),
        ({_C + "key-md5": _MD5}, 400, "InvalidArgument"),
        ({_C + "algorithm": "AES256", _C + "key": _K, _C + "key-md5": "A" * 22 + "=="}, 400, "InvalidArgument"),
        ({_C + "algorithm": "AES256", _C + "key": "c2hvcnQ=", _C + "key-md5": _MD5}, 400, "InvalidArgument"),
        ({_C + "algorithm": "AES256", _C + "key": "%%", _C + "key-md5": "%%"}, 400, "InvalidArgument"),
        (
            {_C + "algorithm": "AES128", _C + "key": _K, _C + "key-md5": _MD5},
            400,
            "InvalidEncryptionAlgorithmError",
        ),
        (
            {_P: "AES256", _C + "algorithm": "AES256", _C + "key": _K, _C + "key-md5": _MD5},
            400,
            "InvalidArgument",
        ),
        ({_P: "aes-256"}, 400, "InvalidArgument"),
        ({_P: "aws:kms"}, 501, "NotImplemented"),
        ({_P + "-aws-kms-key-id": "testkey-2"}, 400, "InvalidArgument"),
        ({_P: "AES256", _P + "-aws-kms-key-id": "testkey-2"}, 400, "InvalidArgument"),
    ],
)
def test_what_is_not_well_formed_is_refused(
    wire: Wire, bucket: str, headers: dict[str, str], status: int, code: str
) -> None:
    answer = wire.request("PUT", f"/{bucket}/k", b"data", **headers)
    assert (answer.status, answer.code) == (status, code), answer.body


def test_reads_may_not_name_a_method(wire: Wire, s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"x", ServerSideEncryption="AES256")
    assert wire.request("GET", f"/{bucket}/k", b"", **{_P: "AES256"}).status == 400


def upload(s3: Any, bucket: str, parts: list[bytes], part_args: dict[str, Any], **create: Any) -> Any:
    created = s3.create_multipart_upload(Bucket=bucket, Key="m", **create)
    target = {"Bucket": bucket, "Key": "m", "UploadId": created["UploadId"]}
    done = [
        {"PartNumber": n, "ETag": s3.upload_part(**target, PartNumber=n, Body=part, **part_args)["ETag"]}
        for n, part in enumerate(parts, 1)
    ]
    return s3.complete_multipart_upload(**target, MultipartUpload={"Parts": done})


@pytest.mark.parametrize("mine", [True, False])
def test_multipart(s3: Any, bucket: str, mine: bool) -> None:
    parts = [os.urandom(5 * MIB + 3), os.urandom(5 * MIB), os.urandom(70_000)]
    args: dict[str, Any] = customer() if mine else {}
    done = upload(s3, bucket, parts, args, **(args or {"ServerSideEncryption": "AES256"}))
    whole = b"".join(parts)
    assert done["ETag"].endswith('-3"') and done.get("ServerSideEncryption") == (None if mine else "AES256")
    assert body_of(s3, bucket, "m", **args) == whole
    start = 5 * MIB - 100
    assert body_of(s3, bucket, "m", Range=f"bytes={start}-{10 * MIB + 50}", **args) == whole[start : 10 * MIB + 51]
    for number, part in enumerate(parts, 1):
        got = s3.get_object(Bucket=bucket, Key="m", PartNumber=number, **args)
        assert got["Body"].read() == part and got["PartsCount"] == 3
    if not mine:
        joint = hashlib.md5(b"".join(hashlib.md5(part).digest() for part in parts)).hexdigest()
        assert done["ETag"] == f'"{joint}-3"'


@pytest.mark.parametrize("args", [{}, customer(OTHER)])
def test_a_part_without_the_key_of_its_upload_is_refused(s3: Any, bucket: str, args: dict[str, Any]) -> None:
    created = s3.create_multipart_upload(Bucket=bucket, Key="m", **customer())
    with pytest.raises(ClientError) as error:
        s3.upload_part(Bucket=bucket, Key="m", UploadId=created["UploadId"], PartNumber=1, Body=b"x", **args)
    assert code_of(error) == (400, "InvalidRequest")


def test_a_part_with_a_key_for_an_upload_without_is_refused(s3: Any, bucket: str) -> None:
    created = s3.create_multipart_upload(Bucket=bucket, Key="m")
    with pytest.raises(ClientError) as error:
        s3.upload_part(Bucket=bucket, Key="m", UploadId=created["UploadId"], PartNumber=1, Body=b"x", **customer())
    assert code_of(error) == (400, "InvalidRequest")


_MODES: dict[str, tuple[dict[str, Any], dict[str, Any], dict[str, Any]]] = {  # to write, to read, as a source
    "plain": ({}, {}, {}),
    "S3": ({"ServerSideEncryption": "AES256"}, {}, {}),
    "C": (customer(), customer(), SOURCE),
}


@pytest.mark.parametrize("source", _MODES)
@pytest.mark.parametrize("target", _MODES)
@pytest.mark.parametrize("size", [1000, 2 * MIB])
def test_copies_from_any_to_any(s3: Any, bucket: str, source: str, target: str, size: int) -> None:
    data = os.urandom(size)
    s3.put_object(Bucket=bucket, Key="from", Body=data, **_MODES[source][0])
    copied = s3.copy_object(
        Bucket=bucket, Key="to", CopySource=f"{bucket}/from", **_MODES[source][2], **_MODES[target][0]
    )
    assert copied.get("ServerSideEncryption") == ("AES256" if target == "S3" else None)
    assert body_of(s3, bucket, "to", **_MODES[target][1]) == data
    if source == "C":
        with pytest.raises(ClientError) as error:
            s3.copy_object(Bucket=bucket, Key="to", CopySource=f"{bucket}/from")
        assert code_of(error)[0] == 400


def test_a_part_is_copied_from_encrypted_to_encrypted(s3: Any, bucket: str) -> None:
    data = os.urandom(MIB)
    s3.put_object(Bucket=bucket, Key="from", Body=data, **customer())
    created = s3.create_multipart_upload(Bucket=bucket, Key="m", **customer(OTHER))
    target = {"Bucket": bucket, "Key": "m", "UploadId": created["UploadId"]}
    part = s3.upload_part_copy(
        **target,
        PartNumber=1,
        CopySource=f"{bucket}/from",
        CopySourceRange="bytes=70000-900000",
        **SOURCE,
        **customer(OTHER),
    )
    assert part["SSECustomerAlgorithm"] == "AES256"
    parts = [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]
    s3.complete_multipart_upload(**target, MultipartUpload={"Parts": parts}, **customer(OTHER))
    assert body_of(s3, bucket, "m", **customer(OTHER)) == data[70_000:900_001]


def test_an_object_is_encrypted_in_place_by_a_copy_to_itself(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k", ServerSideEncryption="AES256")
    assert s3.head_object(Bucket=bucket, Key="k")["ServerSideEncryption"] == "AES256"


def test_in_a_bucket_that_encrypts_a_plain_copy_to_itself_does_so_too(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"x")
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=default())
    s3.copy_object(Bucket=bucket, Key="k", CopySource=f"{bucket}/k")
    assert s3.head_object(Bucket=bucket, Key="k")["ServerSideEncryption"] == "AES256"


@contextmanager
def served(engine: MemoryEngine, ring: KeyRing) -> Iterator[tuple[Any, LocalGateway]]:
    with local_gateway(engine, settings(encryption=ring)) as gateway:
        s3 = make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY))
        yield s3, gateway
        s3.close()


def test_a_rename_hides_no_object_from_who_asks_what_is_under_an_old_key() -> None:
    """Its old name was still to be looked at, its new one was. Told of none, the operator takes the old key away."""
    old, new = {"old": b"o" * 32}, {"new": b"n" * 32}
    engine = MemoryEngine()
    with served(engine, KeyRing("old", old)) as (s3, _):
        s3.create_bucket(Bucket="photos")
        s3.put_object(Bucket="photos", Key="z", Body=b"x", ServerSideEncryption="AES256")
    with served(engine, KeyRing("new", old | new)) as (s3, gateway):
        listed = engine.list_versions

        async def slow(*names: str, **more: Any) -> VersionPage:
            page = await listed(*names, **more)
            await asyncio.to_thread(s3.rename_object, Bucket="photos", Key="a", RenameSource="z")
            return page

        engine.list_versions = slow  # type: ignore[method-assign]
        looking = look(engine, KeyRing("new", old | new), SystemRandom(), rewrap=False, tell=lambda _: None)
        census = asyncio.run_coroutine_threadsafe(looking, gateway.loop).result(30)
        assert not census.by_key["old"]
    with served(engine, KeyRing("new", new)) as (s3, _):
        assert body_of(s3, "photos", "a") == b"x"


def default(algorithm: str = "AES256", **more: Any) -> dict[str, Any]:
    return {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": algorithm}, **more}]}


def test_the_default_of_a_bucket(s3: Any, bucket: str) -> None:
    with pytest.raises(ClientError) as error:
        s3.get_bucket_encryption(Bucket=bucket)
    assert code_of(error) == (404, "ServerSideEncryptionConfigurationNotFoundError")
    s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=default(BucketKeyEnabled=False))
    found = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]
    assert found == default(BucketKeyEnabled=False)
    assert s3.put_object(Bucket=bucket, Key="k", Body=b"x" * 100_000)["ServerSideEncryption"] == "AES256"
    assert body_of(s3, bucket, "k") == b"x" * 100_000
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="c", Body=b"x", **customer())
    upload(s3, bucket, [b"part"], {})
    assert s3.head_object(Bucket=bucket, Key="m")["ServerSideEncryption"] == "AES256"
    s3.delete_bucket_encryption(Bucket=bucket)
    with pytest.raises(ClientError):
        s3.get_bucket_encryption(Bucket=bucket)
    assert "ServerSideEncryption" not in s3.put_object(Bucket=bucket, Key="p", Body=b"x")
    assert body_of(s3, bucket, "k") == b"x" * 100_000


def test_a_bucket_can_refuse_keys_of_clients(s3: Any, bucket: str, wire: Wire) -> None:
    rule = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
    body = f"<ServerSideEncryptionConfiguration><Rule>{rule}</Rule></ServerSideEncryptionConfiguration>"
    assert wire.request("PUT", f"/{bucket}?encryption", body=body.encode()).status == 200
    with pytest.raises(ClientError) as error:
        s3.put_object(Bucket=bucket, Key="c", Body=b"x", **customer())
    assert code_of(error) == (403, "AccessDenied")


@pytest.mark.parametrize(
    ("inner", "status"),
    [
        ("", 400),
        ("<Rule></Rule>", 400),
        ("<Rule><Other/></Rule>", 400),
        ("<Rule><ApplyServerSideEncryptionByDefault/></Rule>", 400),
        (
            "<Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>"
            "</ApplyServerSideEncryptionByDefault></Rule>",
            501,
        ),
    ],
)
def test_a_default_that_cannot_be_is_refused(wire: Wire, bucket: str, inner: str, status: int) -> None:
    body = f"<ServerSideEncryptionConfiguration>{inner}</ServerSideEncryptionConfiguration>".encode()
    assert wire.request("PUT", f"/{bucket}?encryption", body=body).status == status


@contextmanager
def _client_of(engine: MemoryEngine) -> Iterator[Any]:
    with local_gateway(engine) as gateway:
        yield make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY))


def test_the_default_encryption_of_a_bucket_holds_at_once_for_every_gateway() -> None:
    one, other, blobs = MemoryEngine(), MemoryEngine(), MemoryBlobs()
    Operations.__init__(
        other, one.registers, cast(BlobWriter, blobs), cast(BlobReader, blobs), SystemClock(), _Random()
    )
    with _client_of(one) as admin, _client_of(other) as writer:
        admin.create_bucket(Bucket="bkt")
        writer.head_bucket(Bucket="bkt")
        admin.put_bucket_encryption(Bucket="bkt", ServerSideEncryptionConfiguration=default())
        answer = writer.put_object(Bucket="bkt", Key="k", Body=b"secret" * 10_000)
    assert not any(b"secret" in kept for kept in blobs.bytes.values())
    assert answer["ServerSideEncryption"] == "AES256"


def test_without_the_key_of_the_client_nothing_is_told_of_the_plain_bytes(s3: Any, bucket: str) -> None:
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k", ChecksumAlgorithm="CRC32", **customer())["UploadId"]
    named = {"Bucket": bucket, "Key": "k", "UploadId": upload}
    s3.upload_part(**named, PartNumber=1, Body=b"4711", ChecksumAlgorithm="CRC32", **customer())
    shown = s3.list_parts(**named)["Parts"][0].get("ChecksumCRC32")
    assert shown != base64.b64encode(zlib.crc32(b"4711").to_bytes(4, "big")).decode()
    key, md5 = (base64.b64encode(raw).decode() for raw in (KEY, hashlib.md5(KEY).digest()))  # boto3 does not, here
    keyed = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": key, "SSECustomerKeyMD5": md5}
    assert "ChecksumCRC32" in s3.list_parts(**named, **keyed)["Parts"][0]


def test_an_upload_that_ends_while_keys_are_counted_hides_no_other() -> None:
    """Who is told that nothing is under the old key takes it away."""
    ring = KeyRing("new", {"new": b"n" * 32, "old": b"o" * 32})

    async def work(engine: MemoryEngine) -> None:
        first = await engine.create_upload("b", "a", {})
        await engine.create_upload(
            "b", "z", {}, sealed=new_sealing(BY_CLUSTER, "old", ring.keys["old"], "b", _Random()).record
        )
        list_uploads = engine.list_uploads

        async def then_one_ends(bucket: str, **options: Any) -> UploadPage:
            page = await list_uploads(bucket, **options)
            await engine.abort_upload("b", "a", first)
            return page

        engine.list_uploads = then_one_ends  # type: ignore[assignment]
        census = await look(engine, ring, _Random(), rewrap=False, tell=lambda _: None)
        assert census.uploads == {"old": 1}

    with_engine(work)
