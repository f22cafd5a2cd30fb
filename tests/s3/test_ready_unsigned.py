"""Preflights, and strangers at a private bucket, are answered without the handler, as that would (INV-30)."""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable

import pytest

from tests.s3.rig import Rig, X, set_policy
from tests.s3.rig import rig as rig
from tests.s3.test_cors import configure
from tests.s3.test_ready_missing import LOGGED, both_ways
from tests.s3.test_unparsed import eventually, hold_puts, write

RULE = {
    "AllowedOrigins": ["https://*.example"],
    "AllowedMethods": ["GET", "PUT"],
    "AllowedHeaders": ["content-*"],
    "ExposeHeaders": ["ETag"],
    "MaxAgeSeconds": 60,
}
ORIGIN = "Origin: https://a.example\r\n"
ASKED = ORIGIN + "Access-Control-Request-Method: PUT\r\nAccess-Control-Request-Headers: Content-Type\r\n"


def preflight(rig: Rig, target: str = "/mine/x", more: str = ASKED) -> bytes:
    return rig.request(rig.world.url + target, "OPTIONS", more)


def is_logged_alike(caplog: pytest.LogCaptureFixture) -> bool:
    handled, was_ready = ([vars(record)[field] for field in LOGGED] for record in caplog.records[-2:])
    return handled == was_ready


def test_a_preflight_is_what_the_handler_makes_and_logs(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    configure(rig.s3, "mine", RULE)
    upload = rig.s3.generate_presigned_url("put_object", Params=X | {"Key": "a <ü>&"})
    for target in ("/mine", "/mine/x?uploads", upload.removeprefix(rig.world.url)):
        for more in (ASKED, ASKED + "Content-Length: 0\r\n", ORIGIN + "Access-Control-Request-Method: GET\r\n"):
            assert both_ways(rig, preflight(rig, target, more)) == (200, True) and is_logged_alike(caplog)
    assert rig.ask(preflight(rig, more=ASKED + "Connection: close\r\n")).status == 200 and rig.file.read() == b""


@pytest.mark.parametrize(
    ("target", "more", "status"),
    [
        ("/mine/x", ASKED.replace("a.example", "a.elsewhere"), 403),
        ("/mine/x", ASKED.replace("PUT", "DELETE"), 403),
        ("/mine/x", ASKED.replace("Content-Type", "Range"), 403),
        ("/mine/x", ORIGIN, 400),
        ("/mine/x?%zz", ASKED, 400),
        ("/mine/%ff", ASKED, 400),
        ("/other/x", ASKED, 403),
        ("/", ASKED, 403),
        ("/mine/x", ASKED + f"Cookie: {'a' * 5000}\r\n", 200),
    ],
)
def test_any_other_preflight_is_left_to_the_handler(rig: Rig, target: str, more: str, status: int) -> None:
    configure(rig.s3, "mine", RULE)
    assert both_ways(rig, preflight(rig)) == (200, True)
    assert both_ways(rig, preflight(rig, target, more)) == (status, False)


def test_a_preflight_goes_by_the_rules_as_they_are_now(rig: Rig) -> None:
    configure(rig.s3, "mine", RULE)
    assert both_ways(rig, preflight(rig)) == (200, True)
    configure(rig.s3, "mine", RULE | {"MaxAgeSeconds": 7})
    assert rig.ask(preflight(rig)).headers["Access-Control-Max-Age"] == "7"
    rig.s3.delete_bucket_cors(Bucket="mine")
    assert rig.ask(preflight(rig)).status == 403


def test_the_body_of_a_preflight_is_no_request(rig: Rig) -> None:
    configure(rig.s3, "mine", RULE)
    assert both_ways(rig, preflight(rig)) == (200, True)
    inner = rig.request(method="DELETE")
    assert rig.ask(preflight(rig, more=f"{ASKED}Content-Length: {len(inner)}\r\n")).status == 200
    rig.line.sendall(inner)
    rig.let_gateway_read()
    assert rig.ask(rig.request()).body == b"one"


@pytest.mark.parametrize("target", ["/mine/x", "/mine/none", "/mine/x?versionId=null", "/mine"])
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_a_stranger_is_refused_as_by_the_handler(
    rig: Rig, method: str, target: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    configure(rig.s3, "mine", RULE)
    for more in ("", ORIGIN):
        request = rig.request(rig.world.url + target, method, more)
        assert both_ways(rig, request) == (403, True) and is_logged_alike(caplog)


@pytest.mark.parametrize("rig", [{"requests_max": 1}], indirect=True)
def test_who_has_signed_and_finds_no_place_is_no_stranger(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    with socket.create_connection((rig.gateway.host, rig.gateway.port), 30) as other:
        other.sendall(write(rig))
        assert eventually(lambda: begun)
        assert rig.ask(write(rig, "GET", "/mine")).status == 503
        release()


def by_acl(rig: Rig) -> None:
    rules = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    rig.s3.put_bucket_ownership_controls(Bucket="mine", OwnershipControls=rules)
    rig.s3.put_bucket_acl(Bucket="mine", ACL="public-read")


def by_policy(rig: Rig) -> None:
    set_policy(rig.s3, "Allow", Action="s3:ListBucket", Resource="arn:aws:s3:::mine")


@pytest.mark.parametrize("opened", [by_acl, by_policy])
def test_not_once_the_bucket_is_opened(rig: Rig, opened: Callable[[Rig], None]) -> None:
    request = rig.request(f"{rig.world.url}/mine?list-type=2")
    assert both_ways(rig, request) == (403, True)
    opened(rig)
    assert both_ways(rig, request) == (200, False)


@pytest.mark.parametrize("method", ["OPTIONS", "GET"])
def test_a_gateway_that_stops_ends_these_connections_too(rig: Rig, method: str) -> None:
    configure(rig.s3, "mine", RULE)
    request = rig.request(f"{rig.world.url}/mine/x", method, ASKED)
    assert both_ways(rig, request)[1]
    rig.gateway.running._server.gateway.draining = True
    assert rig.ask(request).headers["Connection"] == "close"
