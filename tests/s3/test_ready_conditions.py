"""Where policies have conditions, a ready answer goes only to whom, and while, they would allow it (INV-30)."""

from __future__ import annotations

import asyncio
import json
import socket
import time
from collections.abc import Iterator
from typing import Any

import pytest

from tests.s3.rig import Rig, X, set_policy
from tests.s3.rig import rig as rig
from tests.s3.test_ready_missing import both_ways

NEAR = {"IpAddress": {"aws:SourceIp": "127.0.0.1/32"}}


@pytest.fixture
def far(rig: Rig) -> Iterator[Rig]:
    """A connection from another address."""
    with socket.create_connection((rig.gateway.host, rig.gateway.port), 30, ("127.0.0.2", 0)) as line:
        made = Rig(rig.engine, rig.gateway, rig.world, line)
        with made.file:
            yield made


def is_kept(rig: Rig, request: bytes) -> bool:
    """By its gist and, unless it is signed in its headers, by its bytes."""
    return all([rig.becomes_ready(request) for _ in range(4)])


@pytest.mark.parametrize("boards", [True, False])
@pytest.mark.parametrize("make", [Rig.request, Rig.of_sdk, lambda rig: rig.request(f"{rig.world.url}/mine/x")])
def test_what_is_for_one_address_is_not_sent_to_another(
    rig: Rig, far: Rig, make: Any, boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    request = make(rig)
    if is_signed := b"Signature" in request:
        set_policy(rig.s3, "Deny", Condition={"NotIpAddress": NEAR["IpAddress"]})
    else:
        set_policy(rig.s3, "Allow", Condition=NEAR)
    for _ in range(2):
        assert is_kept(rig, request) or not (boards or is_signed), "a stranger waits in the handler"
        assert far.ask(request).status == 403


def test_nor_is_it_when_it_was_found_by_its_gist_and_kept_by_its_bytes(rig: Rig, far: Rig) -> None:
    set_policy(rig.s3, "Deny", Condition={"NotIpAddress": NEAR["IpAddress"]})
    *earlier, last = (rig.request(rig.s3.generate_presigned_url("get_object", X, life)) for life in range(600, 606))
    assert all(map(rig.becomes_ready, [*earlier, last, last]))
    assert [far.ask(request).status for request in (last, earlier[0])] == [403, 403]


def test_nor_that_a_key_is_missing_where_all_may_read_and_one_may_list(rig: Rig, far: Rig) -> None:
    anybody = {"Effect": "Allow", "Principal": "*", "Resource": ["arn:aws:s3:::mine", "arn:aws:s3:::mine/*"]}
    statements = [anybody | {"Action": "s3:GetObject"}, anybody | {"Action": "s3:ListBucket", "Condition": NEAR}]
    rig.s3.put_bucket_policy(Bucket="mine", Policy=json.dumps({"Version": "2012-10-17", "Statement": statements}))
    request = rig.request(f"{rig.world.url}/mine/none")
    assert {both_ways(rig, request) for _ in range(4)} == {(404, True)}
    assert far.ask(request).status == 403


def test_an_address_in_a_resource_counts_as_well(rig: Rig, far: Rig) -> None:
    set_policy(rig.s3, "Allow", Resource="arn:aws:s3:::mine/${aws:SourceIp}")
    rig.s3.put_object(Bucket="mine", Key="127.0.0.1", Body=b"yours")
    request = rig.request(f"{rig.world.url}/mine/127.0.0.1")
    assert is_kept(rig, request) and far.ask(request).status == 403


@pytest.mark.parametrize("rig", [{"proxies": ["127.0.0.1"]}], indirect=True)
@pytest.mark.parametrize(
    ("condition", "good", "bad"),
    [
        ({"Bool": {"aws:SecureTransport": "true"}}, "X-Forwarded-Proto: https", "X-Forwarded-Proto: http"),
        ({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}, "X-Forwarded-For: 10.0.0.7", "X-Forwarded-For: 11.0.0.7"),
        (
            {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
            "X-Forwarded-For: 10.0.0.7\r\nAccept: */*\r\nx-forwarded-for: 127.0.0.1",
            "X-Forwarded-For: 10.0.0.7\r\nAccept: */*\r\nx-forwarded-for: 11.0.0.7",
        ),
    ],
)
def test_only_a_proxy_of_ours_is_believed(rig: Rig, far: Rig, condition: Any, good: str, bad: str) -> None:
    set_policy(rig.s3, "Allow", Condition=condition)
    allowed, denied = (rig.request(f"{rig.world.url}/mine/x", more=header + "\r\n") for header in (good, bad))
    assert is_kept(rig, allowed)
    assert (rig.ask(denied).status, far.ask(allowed).status) == (403, 403)


@pytest.mark.parametrize(("key", "header"), [("aws:Referer", "Referer"), ("aws:UserAgent", "User-Agent")])
def test_what_a_request_says_of_itself_is_part_of_it(rig: Rig, key: str, header: str) -> None:
    set_policy(rig.s3, "Allow", Condition={"StringLike": {key: "ours/*"}})
    ours, theirs = (rig.request(f"{rig.world.url}/mine/x", more=f"{header}: {who}/1\r\n") for who in ("ours", "theirs"))
    assert is_kept(rig, ours) and rig.ask(theirs).status == 403


def test_users_have_their_own_folders(rig: Rig) -> None:
    rig.s3.put_object(Bucket="mine", Key="ann/x", Body=b"hers")
    set_policy(rig.s3, "Allow", Resource="arn:aws:s3:::mine/${aws:username}/*")
    requests = []
    for name in ("ann", "eve"):
        asyncio.run(rig.world.identities.create_user(name))
        key, secret = asyncio.run(rig.world.identities.create_key(name))
        url = rig.world.client(key.id, secret).generate_presigned_url("get_object", X | {"Key": "ann/x"})
        requests.append(rig.request(url))
    assert is_kept(rig, requests[0]) and rig.ask(requests[1]).status == 403


def test_what_depends_on_time_tags_or_the_signature_is_for_the_handler(rig: Rig) -> None:
    for condition in (
        {"DateGreaterThan": {"aws:EpochTime": str(int(time.time()) + 600)}},
        {"DateGreaterThan": {"aws:CurrentTime": "2999-01-01T00:00:00Z"}},
        {"NumericGreaterThan": {"s3:signatureAge": "600000"}},
        {"StringEquals": {"s3:ExistingObjectTag/secret": "yes"}},
        {"StringEquals": {"aws:Referer": "${aws:EpochTime}"}},
    ):
        request = rig.request(more="Referer: 1\r\n")
        set_policy(rig.s3, "Deny", Condition=condition)
        assert not rig.becomes_ready(request), condition
        set_policy(rig.s3, "Deny", Condition=condition, Action="s3:PutObject")
        assert rig.becomes_ready(request), "it is not about reads"


def test_that_a_key_is_missing_is_told_where_conditions_let_it_be_listed(rig: Rig, far: Rig) -> None:
    request, everything = rig.request(f"{rig.world.url}/mine/none"), ["arn:aws:s3:::mine", "arn:aws:s3:::mine/*"]
    set_policy(rig.s3, "Allow", Action=["s3:GetObject", "s3:ListBucket"], Resource=everything, Condition=NEAR)
    assert both_ways(rig, request) == (404, True) and far.ask(request).status == 403
