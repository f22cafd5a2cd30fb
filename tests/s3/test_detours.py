"""What a policy, a lock or a key forbids is not reached by another spelling or another operation either."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest

from objstore.adapters.clock import SystemClock
from tests.s3.errors import error_code
from tests.s3.test_access import ARN, World, allow, policy
from tests.s3.test_access import world as world

KEPT = {"Bucket": "kept", "Key": "k"}
FAR = datetime(2999, 1, 1, tzinfo=UTC)


def denied(world: World, bucket: str, action: str, where: str = "*", **condition: Any) -> Any:
    """The client of a user who may do all else."""
    eve = world.user("eve", "admin")
    more = {"Principal": {"AWS": "arn:aws:iam::000000000001:user/eve"}} | (
        {"Condition": condition} if condition else {}
    )
    world.root.put_bucket_policy(Bucket=bucket, Policy=policy(allow(action, f"{ARN}{bucket}/{where}", "Deny", **more)))
    return eve


@pytest.fixture
def locked(world: World) -> World:
    world.root.create_bucket(Bucket="kept", ObjectLockEnabledForBucket=True)
    return world


@pytest.mark.parametrize("date", ["2999-01-01T00:00:00Z", "29990101"])
def test_a_limit_of_retentions_holds_however_the_date_is_written(locked: World, date: str) -> None:
    soon = datetime.now(UTC) + timedelta(days=30)
    eve = denied(locked, "kept", "s3:*", DateGreaterThan={"s3:object-lock-retain-until-date": soon.isoformat()})
    put = {**KEPT, "ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": soon - timedelta(days=1)}
    eve.put_object(**put)
    eve.meta.events.register(
        "before-sign.s3.PutObject",
        lambda request, **_: request.headers.replace_header("x-amz-object-lock-retain-until-date", date),
    )
    assert error_code(eve.put_object, **put) == "AccessDenied"


def test_delete_objects_judges_a_bypass_by_the_version_that_it_names(locked: World) -> None:
    old = locked.root.put_object(
        **KEPT, Tagging="case=open", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=FAR
    )
    eve = denied(locked, "kept", "s3:BypassGovernanceRetention", StringEquals={"s3:ExistingObjectTag/case": "open"})
    eve.put_object(**KEPT)
    named = {"Objects": [{"Key": "k", "VersionId": old["VersionId"]}]}
    said = eve.delete_objects(Bucket="kept", Delete=named, BypassGovernanceRetention=True)
    assert [error["Code"] for error in said["Errors"]] == ["AccessDenied"]


def test_a_policy_against_overwriting_is_not_met_by_an_etag_that_matches_nothing(world: World) -> None:
    eve = denied(world, "mine", "s3:PutObject", Null={"s3:if-none-match": "true"})
    for star in ("*", '"*"'):
        assert error_code(eve.put_object, Bucket="mine", Key="b/y", IfNoneMatch=star) == "PreconditionFailed"
    assert error_code(eve.put_object, Bucket="mine", Key="b/y", IfNoneMatch='"00"') == "AccessDenied"


def test_an_upload_that_outlasts_the_default_retention_gets_all_of_it(
    locked: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, rule = locked.root, {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    root.put_object_lock_configuration(
        Bucket="kept", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    upload = {**KEPT, "UploadId": root.create_multipart_upload(**KEPT)["UploadId"]}
    clock = locked.engine.create_upload.__self__._clock  # type: ignore[attr-defined]
    now = SystemClock.wall_ms  # two days later for the engine alone: signatures stay valid
    monkeypatch.setattr(type(clock), "wall_ms", lambda self: now(self) + (self is clock) * 2 * 86_400_000)
    parts = [{"PartNumber": 1, "ETag": root.upload_part(**upload, PartNumber=1, Body=b"new")["ETag"]}]
    made = root.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert error_code(root.delete_object, **KEPT, VersionId=made["VersionId"]) == "AccessDenied"


@pytest.mark.parametrize(
    ("action", "given"), [("s3:PutObjectTagging", {"Tagging": "a=b"}), ("s3:PutObjectAcl", {"ACL": "public-read"})]
)
def test_a_rename_takes_nothing_along_that_may_not_be_given(world: World, action: str, given: dict[str, str]) -> None:
    world.root.create_bucket(Bucket="acls", ObjectOwnership="ObjectWriter")
    eve = denied(world, "acls", action, "private/*")
    eve.put_object(Bucket="acls", Key="k", **given)
    assert error_code(eve.rename_object, Bucket="acls", Key="private/k", RenameSource="k") == "AccessDenied"
    eve.rename_object(Bucket="acls", Key="elsewhere", RenameSource="k")
    eve.put_object(Bucket="acls", Key="k")
    eve.rename_object(Bucket="acls", Key="private/k", RenameSource="k")


def test_an_old_url_for_one_version_gives_no_other(world: World) -> None:
    root = world.root
    root.put_bucket_versioning(Bucket="mine", VersioningConfiguration={"Status": "Enabled"})
    old = root.put_object(Bucket="mine", Key="k", Body=b"shared")["VersionId"]
    root.put_object(Bucket="mine", Key="k", Body=b"secret")
    asked = {"Bucket": "mine", "Key": "k", "VersionId": old, "ResponseContentDisposition": "a&b"}
    url = urlsplit(root.generate_presigned_url("get_object", Params=asked))
    with urlopen(url.geturl()) as answer:
        assert "AWSAccessKeyId" in url.query and answer.read() == b"shared"
    rest = [one for one in url.query.split("&") if not one.startswith(("versionId", "response-"))]
    with pytest.raises(HTTPError) as refused:
        urlopen(
            url._replace(query="&".join([f"response-content-disposition=a%26b%26versionId%3D{old}", *rest])).geturl()
        )
    refused.value.close()


@pytest.mark.parametrize(
    ("action", "left"),
    [("s3:GetObjectLegalHold", "ObjectLockMode"), ("s3:GetObjectRetention", "ObjectLockLegalHoldStatus")],
)
def test_a_head_shows_of_a_lock_what_may_be_asked_for(locked: World, action: str, left: str) -> None:
    lock = {"ObjectLockLegalHoldStatus": "ON", "ObjectLockMode": "GOVERNANCE"}
    locked.root.put_object(**KEPT, **lock, ObjectLockRetainUntilDate=FAR)
    eve = denied(locked, "kept", action)
    for _ in range(4):  # later ones could be ready answers
        assert lock.keys() & eve.head_object(**KEPT).keys() == {left}


def test_a_complete_without_the_key_of_the_client_tells_no_checksum(world: World) -> None:
    root, key = world.root, {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    where = {"Bucket": "mine", "Key": "c"}
    upload = {
        **where,
        "UploadId": root.create_multipart_upload(**where, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT", **key)[
            "UploadId"
        ],
    }
    etag = root.upload_part(**upload, PartNumber=1, Body=b"1234", ChecksumAlgorithm="CRC32", **key)["ETag"]
    named = {**upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": etag}]}}
    assert "ChecksumCRC32" not in root.complete_multipart_upload(**named)
    assert error_code(root.complete_multipart_upload, **named, **key | {"SSECustomerKey": "x" * 32}) == "InvalidRequest"
    assert "ChecksumCRC32" in root.complete_multipart_upload(**named, **key)


def test_that_a_key_is_missing_is_not_told_by_a_copy_or_its_tags_to_who_may_not_list(world: World) -> None:
    eve = world.user("eve", "admin")
    calls = [(eve.copy_object, {"Key": "new", "CopySource": "mine/none"}), (eve.get_object_tagging, {"Key": "none"})]
    assert [error_code(call, Bucket="mine", **more) for call, more in calls] == ["NoSuchKey"] * 2
    calls += (eve.get_object_acl, {"Key": "none"}), (eve.get_object, {"Key": "none", "VersionId": "null"})
    world.root.put_bucket_policy(
        Bucket="mine", Policy=policy(allow("s3:ListBucket", f"{ARN}mine", "Deny", Principal="*"))
    )
    assert [error_code(call, Bucket="mine", **more) for call, more in calls] == ["AccessDenied"] * 4
