"""Access where what is decided on and what is done could differ."""

from __future__ import annotations

import base64
import hashlib
import http.client
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import urlencode, urlsplit

import pytest
from botocore.exceptions import ClientError

from objstore.engine.types import ObjectInfo
from objstore.model.identity import ROOT_ARN, USER_ARN
from tests.s3.errors import error_code
from tests.s3.test_access import ARN, World, allow, policy, world
from tests.s3.test_post_object import FORM_TYPE, form, signed

__all__ = ["world"]


def send(world: World, method: str, target: str, body: bytes, headers: Mapping[str, str]) -> int:
    connection = http.client.HTTPConnection(urlsplit(world.url).netloc, timeout=10)
    connection.request(method, target.removeprefix(world.url), body, dict(headers))
    status = connection.getresponse().status
    connection.close()
    return status


def post(world: World, fields: Mapping[str, str], **headers: str) -> int:
    return send(world, "POST", "/mine", form(fields, b"body"), {"Content-Type": FORM_TYPE, **headers})


def for_all(action: str, effect: str, condition: dict[str, Any], bucket: str = "mine") -> dict[str, Any]:
    return allow(action, f"{ARN}{bucket}/*", effect, Principal="*", Condition=condition)


def test_a_deny_that_spares_the_root_does_not_spare_its_users(world: World) -> None:
    ann, eve = world.user("ann", "readonly"), world.user("eve", "readonly")
    others = allow("s3:*", ARN + "mine/*", "Deny", NotPrincipal={"AWS": [USER_ARN + "ann", ROOT_ARN]})
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(others))
    for spared in (ann, world.root):
        assert spared.get_object(Bucket="mine", Key="a/x")["Body"].read() == b"x"
    assert error_code(eve.get_object, Bucket="mine", Key="a/x") == "AccessDenied"


def write_after_each_look(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    look = world.engine.head_object

    async def body() -> AsyncIterator[bytes]:
        yield b"secret"

    async def head_object(bucket: str, key: str, version_id: str | None = None) -> ObjectInfo:
        try:
            return await look(bucket, key, version_id)
        finally:
            await world.engine.put_object(bucket, key, body(), 6, {}, tags={"kind": "secret"})

    monkeypatch.setattr(world.engine, "head_object", head_object)


def test_a_private_object_that_comes_where_none_was_is_not_shown(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.root.create_bucket(Bucket="open", ACL="public-read")
    write_after_each_look(world, monkeypatch)
    assert world.anonymous("GET", "/open/k")[0] == 404
    assert world.anonymous("GET", "/open/k")[0] == 403


def test_the_object_whose_tags_decided_is_the_one_that_is_read(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    shown = for_all("s3:GetObject", "Allow", {"StringEquals": {"s3:ExistingObjectTag/kind": "open"}})
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(shown))
    write_after_each_look(world, monkeypatch)
    assert world.anonymous("GET", "/mine/a/x") == (200, b"x")
    assert world.anonymous("GET", "/mine/a/x")[0] == 403


@pytest.mark.parametrize(
    "condition",
    [
        {"NotIpAddress": {"aws:SourceIp": "203.0.113.7/32"}},
        {"StringNotEquals": {"aws:username": "eve"}},
        {"ForAllValues:StringEquals": {"aws:PrincipalArn": USER_ARN + "ann"}},
        {"StringEquals": {"aws:userid": "anonymous"}},
        {"IpAddress": {"aws:SourceIp": ["0.0.0.0/1", "128.0.0.0/1"]}},
        {"IpAddress": {"aws:SourceIp": "0.0.0.0/0.0.0.0"}},
    ],
)
def test_a_condition_that_holds_of_anybody_does_not_get_past_a_block(world: World, condition: dict[str, Any]) -> None:
    block = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
    world.root.put_public_access_block(Bucket="mine", PublicAccessBlockConfiguration=block)
    with suppress(ClientError):
        world.root.put_bucket_policy(Bucket="mine", Policy=policy(for_all("s3:GetObject", "Allow", condition)))
    assert world.anonymous("GET", "/mine/a/x")[0] == 403
    assert error_code(world.root.get_bucket_policy, Bucket="mine") == "NoSuchBucketPolicy"


@pytest.mark.parametrize("what", ["mode", "date", "hold"])
def test_conditions_see_the_lock_that_stands_in_a_body(world: World, what: str) -> None:
    now = datetime.now(UTC)
    world.root.create_bucket(Bucket="kept", ObjectLockEnabledForBucket=True)
    world.root.put_object(Bucket="kept", Key="k", Body=b"k", ObjectLockLegalHoldStatus="ON")
    limit = (now + timedelta(days=30)).isoformat()
    conditions: dict[str, dict[str, Any]] = {
        "mode": {"StringEquals": {"s3:object-lock-mode": "COMPLIANCE"}},
        "date": {"DateGreaterThan": {"s3:object-lock-retain-until-date": limit}},
        "hold": {"StringEquals": {"s3:object-lock-legal-hold": "OFF"}},
    }
    world.root.put_bucket_policy(Bucket="kept", Policy=policy(for_all("s3:*", "Deny", conditions[what], "kept")))
    user, named = world.user("eve", "admin"), {"Bucket": "kept", "Key": "k"}
    user.put_object_retention(**named, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": now + timedelta(days=1)})
    if what == "hold":
        assert error_code(user.put_object_legal_hold, **named, LegalHold={"Status": "OFF"}) == "AccessDenied"
    else:
        long = {"Mode": "COMPLIANCE", "RetainUntilDate": now + timedelta(days=9999)}
        more = {"Retention": long, "BypassGovernanceRetention": True}
        assert error_code(user.put_object_retention, **named, **more) == "AccessDenied"


def test_leave_to_give_certain_tags_is_leave_to_give_them(world: World) -> None:
    certain = for_all("s3:PutObjectTagging", "Allow", {"StringEquals": {"s3:RequestObjectTag/project": "x"}})
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(certain))
    user, named = world.user("ann"), {"Bucket": "mine", "Key": "b/y"}
    user.put_object_tagging(**named, Tagging={"TagSet": [{"Key": "project", "Value": "x"}]})
    other = {"TagSet": [{"Key": "project", "Value": "y"}]}
    assert error_code(user.put_object_tagging, **named, Tagging=other) == "AccessDenied"


def test_a_key_of_a_form_begins_as_its_policy_says(world: World) -> None:
    conditions = [{"bucket": "mine"}, ["starts-with", "$key", "ann/"]]
    assert post(world, signed(conditions, {"key": "ann/x"})) == 204
    assert post(world, signed(conditions, {"key": " ann/x"})) == 403


@pytest.mark.parametrize(
    "condition",
    [
        {"StringEquals": {"s3:authType": "POST"}},
        {"StringLike": {"aws:Referer": "https://elsewhere.example/*"}},
        {"StringEquals": {"aws:UserAgent": "robot"}},
    ],
)
def test_conditions_see_how_a_form_came(world: World, condition: dict[str, Any]) -> None:
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(for_all("s3:PutObject", "Deny", condition)))
    fields = signed([{"bucket": "mine"}, {"key": "k"}], {"key": "k"})
    assert post(world, fields, **{"Referer": "https://elsewhere.example/page", "User-Agent": "robot"}) == 403


def test_a_page_to_go_to_that_is_none_is_ignored(world: World) -> None:
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(for_all("s3:PutObject", "Allow", {})))
    assert post(world, {"key": "k", "success_action_redirect": "http://["}) == 204


def test_a_url_of_the_older_signature_for_one_body_takes_no_other(world: World) -> None:
    header, digest = "content-md5", base64.b64encode(hashlib.md5(b"meant").digest()).decode()
    url = world.root.generate_presigned_url("put_object", {"Bucket": "mine", "Key": "k", "ContentMD5": digest})
    assert "AWSAccessKeyId=" in url and urlencode({header: digest}) in url
    assert send(world, "PUT", url, b"meant", {header: digest}) == 200
    assert send(world, "PUT", url, b"other", {header: digest}) == 400
    assert send(world, "PUT", url, b"other", {}) == 400
    assert send(world, "PUT", url, b"meant", {}) == 200


def test_a_url_of_the_older_signature_stores_the_type_that_it_signs(world: World) -> None:
    url = world.root.generate_presigned_url("put_object", {"Bucket": "mine", "Key": "k", "ContentType": "image/png"})
    for headers in ({}, {"Content-Type": ""}):
        assert send(world, "PUT", url, b"<html>", headers) == 200
        assert world.root.head_object(Bucket="mine", Key="k")["ContentType"] == "image/png"


def test_the_object_whose_tags_decided_is_the_one_whose_tags_are_shown(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    shown = for_all("s3:GetObjectTagging", "Allow", {"StringEquals": {"s3:ExistingObjectTag/kind": "open"}})
    world.root.put_bucket_policy(Bucket="mine", Policy=policy(shown))
    write_after_each_look(world, monkeypatch)
    status, document = world.anonymous("GET", "/mine/a/x?tagging")
    assert status == 200 and b"secret" not in document
