"""Versioning: what was overwritten or deleted stays, under its id; without it there is the version "null"."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from datetime import UTC, datetime
from typing import Any

import pytest
from botocore.exceptions import ClientError

from objstore.engine.keystate import state_of
from objstore.model.records import Register, register_of
from tests.s3.conftest import Endpoint, make_client
from tests.s3.errors import error_code, status_of
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, local_gateway
from tests.s3.memory_engine import MemoryEngine

NO_SUCH = "0" * 32


def enable(s3: Any, bucket: str, status: str = "Enabled") -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})


def put(s3: Any, bucket: str, key: str, body: bytes) -> str:
    version = s3.put_object(Bucket=bucket, Key=key, Body=body)["VersionId"]
    assert isinstance(version, str)
    return version


def versions(s3: Any, bucket: str, **options: Any) -> list[tuple[str, str, bool, bool]]:
    """(key, version id, newest, delete marker) as listed, both kinds in the order of their keys and times."""
    page = s3.list_object_versions(Bucket=bucket, **options)
    found = [(v["Key"], v["VersionId"], v["IsLatest"], False) for v in page.get("Versions", [])]
    found += [(v["Key"], v["VersionId"], v["IsLatest"], True) for v in page.get("DeleteMarkers", [])]
    return found


def body_of(s3: Any, bucket: str, key: str, version: str | None = None) -> bytes:
    options = {"VersionId": version} if version else {}
    data = s3.get_object(Bucket=bucket, Key=key, **options)["Body"].read()
    assert isinstance(data, bytes)
    return data


def test_a_bucket_is_not_versioned_until_it_is_told(s3: Any, bucket: str) -> None:
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)
    assert "VersionId" not in s3.put_object(Bucket=bucket, Key="k", Body=b"1")
    assert "VersionId" not in s3.get_object(Bucket=bucket, Key="k")
    assert versions(s3, bucket) == [("k", "null", True, False)]
    assert body_of(s3, bucket, "k", "null") == b"1"
    for status in ("Enabled", "Suspended", "Enabled"):
        enable(s3, bucket, status)
        assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == status
    assert error_code(enable, s3=s3, bucket=bucket, status="enabled") == "MalformedXML"
    nothing = {"Bucket": bucket, "VersioningConfiguration": {}}
    assert error_code(s3.put_bucket_versioning, **nothing) == "IllegalVersioningConfigurationException"
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"


@pytest.mark.parametrize("size", [1, 20_000, 400_000])
def test_what_was_overwritten_is_still_there(s3: Any, bucket: str, size: int) -> None:
    bodies = [os.urandom(size) for _ in range(6)]
    s3.put_object(Bucket=bucket, Key="k", Body=bodies[0])
    enable(s3, bucket)
    ids = ["null", *(put(s3, bucket, "k", body) for body in bodies[1:])]
    assert len(set(ids)) == 6
    for version, body in zip(ids, bodies, strict=True):
        got = s3.get_object(Bucket=bucket, Key="k", VersionId=version)
        assert (got["Body"].read(), got["VersionId"]) == (body, version)
        assert s3.head_object(Bucket=bucket, Key="k", VersionId=version)["ContentLength"] == size
    assert s3.get_object(Bucket=bucket, Key="k")["VersionId"] == ids[-1]
    assert [one[1] for one in versions(s3, bucket)] == ids[::-1]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=ids[3])
    assert error_code(s3.get_object, Bucket=bucket, Key="k", VersionId=ids[3]) == "NoSuchVersion"
    for version, body in zip(ids, bodies, strict=True):
        if version != ids[3]:
            assert body_of(s3, bucket, "k", version) == body
    assert [e["Key"] for e in s3.list_objects_v2(Bucket=bucket)["Contents"]] == ["k"]


def test_a_delete_makes_a_marker_and_deleting_that_undoes_it(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    first = put(s3, bucket, "k", b"one")
    gone = s3.delete_object(Bucket=bucket, Key="k")
    assert gone["DeleteMarker"] is True and status_of(gone) == 204
    marker = gone["VersionId"]
    with pytest.raises(ClientError) as caught:
        s3.get_object(Bucket=bucket, Key="k")
    answer = caught.value.response
    assert (answer["Error"]["Code"], answer["ResponseMetadata"]["HTTPHeaders"]["x-amz-delete-marker"]) == (
        "NoSuchKey",
        "true",
    )
    with pytest.raises(ClientError) as caught:
        s3.head_object(Bucket=bucket, Key="k", VersionId=marker)
    assert caught.value.response["ResponseMetadata"]["HTTPStatusCode"] == 405
    assert caught.value.response["ResponseMetadata"]["HTTPHeaders"]["last-modified"].endswith(" GMT")
    assert "Contents" not in s3.list_objects_v2(Bucket=bucket)
    assert versions(s3, bucket) == [("k", first, False, False), ("k", marker, True, True)]
    assert error_code(s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"
    assert s3.delete_object(Bucket=bucket, Key="never")["DeleteMarker"] is True
    undone = s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)
    assert (undone["DeleteMarker"], undone["VersionId"]) == (True, marker)
    assert body_of(s3, bucket, "k") == b"one"
    assert s3.delete_object(Bucket=bucket, Key="k", VersionId=NO_SUCH)["VersionId"] == NO_SUCH
    assert body_of(s3, bucket, "k") == b"one"


def test_suspended_there_is_one_null_version_and_the_others_stay(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    first = put(s3, bucket, "k", b"1")
    enable(s3, bucket, "Suspended")
    assert put(s3, bucket, "k", b"2") == "null"
    assert put(s3, bucket, "k", b"3") == "null"
    assert [one[1] for one in versions(s3, bucket)] == ["null", first]
    assert body_of(s3, bucket, "k", "null") == b"3" and body_of(s3, bucket, "k", first) == b"1"
    gone = s3.delete_object(Bucket=bucket, Key="k")
    assert (gone["DeleteMarker"], gone["VersionId"]) == (True, "null")
    assert versions(s3, bucket) == [("k", first, False, False), ("k", "null", True, True)]
    s3.delete_object(Bucket=bucket, Key="k", VersionId="null")
    assert body_of(s3, bucket, "k") == b"1"


def test_versions_are_listed_in_pages_of_any_size(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    for key in ("a", "b/1", "b/2", "c"):
        for body in (b"1", b"22", b"333"):
            put(s3, bucket, key, body)
    s3.delete_object(Bucket=bucket, Key="c")
    whole = s3.list_object_versions(Bucket=bucket)
    wanted = {(v["Key"], v["VersionId"]) for v in [*whole["Versions"], *whole["DeleteMarkers"]]}
    assert len(wanted) == 13
    for limit in (1, 2, 5):
        seen = []
        for page in s3.get_paginator("list_object_versions").paginate(
            Bucket=bucket, PaginationConfig={"PageSize": limit}
        ):
            entries = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
            assert 1 <= len(entries) <= limit
            seen += [(v["Key"], v["VersionId"]) for v in entries]
        assert len(seen) == 13 and set(seen) == wanted
    grouped = s3.list_object_versions(Bucket=bucket, Delimiter="/")
    assert [one["Prefix"] for one in grouped["CommonPrefixes"]] == ["b/"]
    assert {v["Key"] for v in grouped["Versions"]} == {"a", "c"}
    first = s3.list_object_versions(Bucket=bucket, Delimiter="/", MaxKeys=4)
    assert first["IsTruncated"] and first["NextKeyMarker"] == "b/" and "NextVersionIdMarker" not in first
    rest = s3.list_object_versions(Bucket=bucket, Delimiter="/", KeyMarker="b/")
    assert "CommonPrefixes" not in rest and {v["Key"] for v in rest["Versions"]} == {"c"}
    assert {one[0] for one in versions(s3, bucket, Prefix="b/")} == {"b/1", "b/2"}


def test_a_list_of_objects_skips_what_is_hidden_and_tells_the_truth_about_more(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    for key in ("a", "b", "c", "d/1", "e"):
        put(s3, bucket, key, b"x")
    for key in ("b", "d/1", "e"):
        s3.delete_object(Bucket=bucket, Key=key)
    page = s3.list_objects_v2(Bucket=bucket, MaxKeys=2, Delimiter="/")
    assert [e["Key"] for e in page["Contents"]] == ["a", "c"]
    assert page["IsTruncated"] is False and "CommonPrefixes" not in page


def test_copies_and_multipart_uploads_make_versions(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    first, second = put(s3, bucket, "k", b"one"), put(s3, bucket, "k", b"two")
    source = {"Bucket": bucket, "Key": "k", "VersionId": first}
    restored = s3.copy_object(Bucket=bucket, Key="k", CopySource=source)
    assert restored["CopySourceVersionId"] == first and restored["VersionId"] not in (first, second)
    assert body_of(s3, bucket, "k") == b"one"
    upload = s3.create_multipart_upload(Bucket=bucket, Key="k")["UploadId"]
    part = s3.upload_part(Bucket=bucket, Key="k", UploadId=upload, PartNumber=1, Body=b"three")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    done = s3.complete_multipart_upload(Bucket=bucket, Key="k", UploadId=upload, MultipartUpload=parts)
    put(s3, bucket, "k", b"four")
    again = s3.complete_multipart_upload(Bucket=bucket, Key="k", UploadId=upload, MultipartUpload=parts)
    assert again["VersionId"] == done["VersionId"] and again["ETag"] == done["ETag"]
    assert body_of(s3, bucket, "k", done["VersionId"]) == b"three" and body_of(s3, bucket, "k") == b"four"
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    named = {**source, "VersionId": marker}
    assert error_code(s3.copy_object, Bucket=bucket, Key="l", CopySource=named) == "InvalidRequest"
    assert error_code(s3.copy_object, Bucket=bucket, Key="l", CopySource=f"{bucket}/k") == "NoSuchKey"


def test_conditions_take_a_delete_marker_for_nothing(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    put(s3, bucket, "k", b"1")
    assert error_code(s3.put_object, Bucket=bucket, Key="k", Body=b"2", IfNoneMatch="*") == "PreconditionFailed"
    s3.delete_object(Bucket=bucket, Key="k")
    etag = s3.put_object(Bucket=bucket, Key="k", Body=b"3", IfNoneMatch="*")["ETag"]
    s3.put_object(Bucket=bucket, Key="k", Body=b"4", IfMatch=etag)
    assert error_code(s3.delete_object, Bucket=bucket, Key="k", IfMatch=etag) == "PreconditionFailed"


def test_many_are_deleted_at_once_with_and_without_their_ids(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    first, second = put(s3, bucket, "k", b"1"), put(s3, bucket, "k", b"2")
    put(s3, bucket, "l", b"1")
    objects = [{"Key": "k", "VersionId": first}, {"Key": "l"}, {"Key": "m", "VersionId": "nonsense"}]
    answer = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    by_key = {one["Key"]: one for one in answer["Deleted"]}
    assert by_key["k"] == {"Key": "k", "VersionId": first}
    marker = by_key["l"]["DeleteMarkerVersionId"]
    assert by_key["l"] == {"Key": "l", "DeleteMarker": True, "DeleteMarkerVersionId": marker}
    assert [(one["Key"], one["Code"]) for one in answer["Errors"]] == [("m", "InvalidArgument")]
    objects = [{"Key": "l", "VersionId": marker}]
    undone = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})["Deleted"]
    assert undone == [{"Key": "l", "VersionId": marker, "DeleteMarker": True, "DeleteMarkerVersionId": marker}]
    assert [one[1] for one in versions(s3, bucket, Prefix="k")] == [second]
    assert body_of(s3, bucket, "l") == b"1"


@pytest.mark.parametrize("version", ["x", "", "NULL"])
def test_a_version_id_that_cannot_be_is_an_invalid_argument(s3: Any, bucket: str, version: str) -> None:
    assert error_code(s3.delete_object, Bucket=bucket, Key="k", VersionId=version) == "InvalidArgument"


def test_many_versions_of_a_key_go_by_one_change_with_the_answers_of_single_deletes() -> None:
    engine = MemoryEngine()
    with local_gateway(engine) as gateway:
        s3 = make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY))
        s3.create_bucket(Bucket="bkt", ObjectLockEnabledForBucket=True)
        bodies = {put(s3, "bkt", "k", body): body for body in map(os.urandom, (5, 40_000, 7, 9, 50_000, 11, 13))}
        first, large, held, governed, kept_large, gone, kept = bodies
        marker = s3.delete_object(Bucket="bkt", Key="k")["VersionId"]
        s3.put_object_legal_hold(Bucket="bkt", Key="k", VersionId=held, LegalHold={"Status": "ON"})
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": datetime(2140, 1, 1, tzinfo=UTC)}
        s3.put_object_retention(Bucket="bkt", Key="k", VersionId=governed, Retention=retention)
        (register,) = [key for key in engine.registers.values if key.name == b"k"]  # type: ignore[attr-defined]

        def stored() -> Register:
            return register_of(engine.registers.values[register].state)  # type: ignore[attr-defined]

        def delete(*ids: str, **options: Any) -> Any:
            named = [{"Key": "k", "VersionId": id} for id in ids]
            return s3.delete_objects(Bucket="bkt", Delete={"Objects": named}, **options)

        changes = len(stored().ops)
        answer = delete(gone, held, marker, NO_SUCH, "nonsense", large, "null", governed, first, gone)
        assert len(stored().ops) == changes + 1
        assert [one["VersionId"] for one in answer["Deleted"]] == [gone, marker, NO_SUCH, large, "null", first, gone]
        assert [one.get("DeleteMarkerVersionId") for one in answer["Deleted"]] == [None, marker, *[None] * 5]
        refused = [(one["VersionId"], one["Code"]) for one in answer["Errors"]]
        assert refused == [(held, "AccessDenied"), ("nonsense", "InvalidArgument"), (governed, "AccessDenied")]
        assert [one.blob.size for one in state_of(stored().body).retired] == [len(bodies[large])]
        assert [one[1] for one in versions(s3, "bkt")] == [kept, kept_large, governed, held]
        assert all(body_of(s3, "bkt", "k", id) == bodies[id] for id in (kept, kept_large, governed, held))
        assert len(delete(held, governed, kept, BypassGovernanceRetention=True)["Errors"]) == 1
        assert [one[1] for one in versions(s3, "bkt")] == [kept_large, held]
        assert len(stored().ops) == changes + 2


def test_entries_of_a_key_with_a_condition_or_without_a_version_keep_their_order(s3: Any, bucket: str) -> None:
    enable(s3, bucket)
    old, new = put(s3, bucket, "k", b"old"), put(s3, bucket, "k", b"new")
    etag = s3.head_object(Bucket=bucket, Key="k")["ETag"]
    objects = [{"Key": "k", "ETag": etag}, {"Key": "k", "VersionId": new}, {"Key": "k", "VersionId": old, "ETag": etag}]
    answer = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
    assert [(one["VersionId"], one["Code"]) for one in answer["Errors"]] == [(old, "PreconditionFailed")]
    assert [one[1] for one in versions(s3, bucket)] == [old, answer["Deleted"][0]["DeleteMarkerVersionId"]]


def test_single_deletes_of_a_key_go_one_after_the_other_and_other_keys_meanwhile() -> None:
    """All versions of a key are in one register. Who changes it 32 times at once on a busy cluster gets nowhere."""
    engine = MemoryEngine()
    delete, under_way, most = engine.delete_object, Counter[str](), Counter[str]()

    async def counted(bucket: str, key: str, *rest: Any, **options: Any) -> Any:
        for name in (key, "all"):
            under_way[name] += 1
            most[name] = max(most[name], under_way[name])
        await asyncio.sleep(0.01)
        under_way.subtract((key, "all"))
        return await delete(bucket, key, *rest, **options)

    engine.delete_object = counted  # type: ignore[method-assign]
    with local_gateway(engine) as gateway:
        s3 = make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY))
        s3.create_bucket(Bucket="bkt")
        enable(s3, "bkt")
        named = [{"Key": key, "VersionId": put(s3, "bkt", key, b"x"), "ETag": "*"} for key in "abc" * 10]
        assert len(s3.delete_objects(Bucket="bkt", Delete={"Objects": named})["Deleted"]) == 30
        assert versions(s3, "bkt") == []
    assert most == {"a": 1, "b": 1, "c": 1, "all": 3}


@pytest.mark.parametrize("null_is_newest", [False, True])
def test_who_deletes_each_page_of_versions_before_the_next_has_seen_all(
    s3: Any, bucket: str, null_is_newest: bool
) -> None:
    def versioning(status: str) -> None:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": status})

    if not null_is_newest:
        s3.put_object(Bucket=bucket, Key="k", Body=b"before versions")
    versioning("Enabled")
    for _ in range(2):
        s3.put_object(Bucket=bucket, Key="k", Body=b"a version")
    if null_is_newest:
        versioning("Suspended")
        s3.put_object(Bucket=bucket, Key="k", Body=b"after versions")
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 1}):
        for entry in page.get("Versions", []):
            s3.delete_object(Bucket=bucket, Key=entry["Key"], VersionId=entry["VersionId"])
    assert [entry["VersionId"] for entry in s3.list_object_versions(Bucket=bucket).get("Versions", [])] == []


def test_who_keeps_the_newest_versions_and_deletes_the_rest_page_by_page_keeps_them(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="k", Body=b"before versions")
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    made = [s3.put_object(Bucket=bucket, Key="k", Body=b"a version")["VersionId"] for _ in range(2)]
    s3.put_object(Bucket=bucket, Key="next", Body=b"x")
    seen = 0
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, PaginationConfig={"PageSize": 3}):
        for entry in page["Versions"]:
            seen += entry["Key"] == "k"
            if entry["Key"] == "k" and seen > 2:
                s3.delete_object(Bucket=bucket, Key="k", VersionId=entry["VersionId"])
    left = s3.list_object_versions(Bucket=bucket, Prefix="k").get("Versions", [])
    assert [entry["VersionId"] for entry in left] == made[::-1]


@pytest.mark.parametrize("older", [0, 1])
def test_a_null_version_that_is_replaced_between_two_pages_repeats_no_others(s3: Any, bucket: str, older: int) -> None:
    """The new one has the id of the marker, and stands before all others."""
    enable(s3, bucket)
    rest = [put(s3, bucket, "k", b"older") for _ in range(older)] + [put(s3, bucket, "z", b"next")]
    for status, body in (("Suspended", b"null"), ("Enabled", b"newer")):
        enable(s3, bucket, status)
        put(s3, bucket, "k", body)
    enable(s3, bucket, "Suspended")
    page = s3.list_object_versions(Bucket=bucket, MaxKeys=2)
    assert page["Versions"][-1]["VersionId"] == put(s3, bucket, "k", b"anew") == "null"
    page = s3.list_object_versions(Bucket=bucket, KeyMarker="k", VersionIdMarker=page["NextVersionIdMarker"])
    assert [one["VersionId"] for one in page["Versions"]] == rest
