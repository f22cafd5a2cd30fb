"""Proxies, browsers, sessions and readers of what is encrypted get ready answers too, each its own (INV-30)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable
from copy import copy
from itertools import product
from typing import Any

import pytest

from gateway import plain
from tests.s3 import sessions
from tests.s3.rig import Heard, Rig, X, set_policy
from tests.s3.rig import rig as rig
from tests.s3.test_plain import signed
from tests.s3.test_ready_gist import keep
from tests.s3.test_ready_missing import both_ways
from tests.s3.test_unparsed import LARGE, stored

MANNERS = {  # version and `Connection`: whether it stays
    ("1.1", ""): True,
    ("1.1", "close"): False,
    ("1.0", ""): False,
    ("1.0", "close"): False,
    ("1.0", "Keep-Alive"): True,
}


def in_manner(request: bytes, version: str, connection: str) -> bytes:
    header = f"\r\nConnection: {connection}" if connection else ""
    return request.replace(b"HTTP/1.1", f"HTTP/{version}{header}".encode(), 1)


def alone(rig: Rig, ask: Callable[[Rig, bytes], Heard], request: bytes, *, stays: bool) -> Heard:
    """On a connection of its own."""
    with socket.create_connection((rig.gateway.host, rig.gateway.port), 10) as line, line.makefile("rb") as file:
        other = copy(rig)
        other.line, other.file = line, file
        heard = ask(other, request)
        heard = heard._replace(body=heard.body.replace(other.ids[-1].encode(), b""))
        assert other.ask(request).status == heard.status if stays else file.read() == b""
        return heard


@pytest.mark.parametrize("boards", [True, False])
def test_a_connection_ends_or_stays_as_its_request_says(
    rig: Rig, boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    rig.s3.put_object(Bucket="mine", Key="large", Body=LARGE[: 5 << 20])
    reads = [rig.request(signed(rig.s3, Key=key)) for key in ("x", "none", "large")]
    put = rig.request(method="PUT", more="Content-Length: 3\r\n") + b"two"
    for usual, (manner, stays) in product([*reads, rig.request(method="HEAD"), put], MANNERS.items()):
        request = in_manner(usual, *manner)
        handled, parsed = alone(rig, Rig.ask_handler, request, stays=stays), rig.parsed
        assert all(alone(rig, Rig.ask, request, stays=stays) == handled for _ in range(3))  # made, kept, found
        assert handled.version == f"HTTP/{manner[0]}".encode() and (stays or rig.parsed == parsed)


def test_a_version_of_http_is_not_answered_as_another(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    keep(rig, lambda number: rig.of_sdk(ahead_s=number), monkeypatch)
    assert rig.ask(in_manner(rig.of_sdk(), "1.0", "")).version == b"HTTP/1.0" and rig.file.read() == b""


def test_an_old_client_is_not_told_to_continue(rig: Rig) -> None:
    request = rig.request(method="PUT", more="Content-Length: 3\r\nExpect: 100-continue\r\n")
    rig.line.sendall(in_manner(request, "1.0", ""))
    rig.let_gateway_read()
    assert (rig.ask(b"two").status, stored(rig)) == (200, b"two")


def test_nothing_is_done_that_follows_the_last_request(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release = rig.hold_reads(monkeypatch)
    for one in (rig.request(more="Connection: close\r\n"), rig.request(method="DELETE")):
        rig.line.sendall(one)
        rig.let_gateway_read()
    release()
    assert (rig.hear().body, rig.file.read(), stored(rig)) == (b"one", b"", b"one")


def test_calls_that_are_traced_share_their_answer(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    def traced(number: int) -> bytes:
        return rig.request(more="".join(f"{name.title()}: {number}\r\n" for name in plain.CALL_IDS))

    keep(rig, traced, monkeypatch)


# --- browsers ---


@pytest.mark.parametrize("boards", [True, False])
def test_each_origin_is_told_what_the_rules_say_now(rig: Rig, boards: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    origins = ("https://a.example", "https://b.example")
    there, missing = signed(rig.s3), signed(rig.s3, Key="none")
    for allowed in origins:
        rule = {"AllowedOrigins": [allowed], "AllowedMethods": ["GET", "PUT"], "ExposeHeaders": ["ETag"]}
        rig.s3.put_bucket_cors(Bucket="mine", CORSConfiguration={"CORSRules": [rule]})
        for origin, url in product(origins * 2, (there, missing)):
            request = rig.request(url, more=f"Origin: {origin}\r\n")
            assert rig.ask(request).headers.get("Access-Control-Allow-Origin") == (
                origin if origin == allowed else None
            )
            assert both_ways(rig, request) == (200 if url == there else 404, True)
    parsed = rig.parsed
    for method, more, status in (("PUT", "Content-Length: 0", 200), ("GET", "If-Match: other", 412)):
        heard = rig.ask(rig.request(method=method, more=f"Origin: {allowed}\r\n{more}\r\n"))
        assert (heard.status, heard.headers["Access-Control-Allow-Origin"], rig.parsed) == (status, allowed, parsed)


# --- sessions ---


def assumed(rig: Rig, **more: Any) -> tuple[sessions.Keys, sessions.Keys]:
    """Those of a user, and of her session in a role that may read."""
    world = sessions.World(rig.world.url, rig.world.identities, sessions.Clock())
    ann = world.user("ann")
    world.role("reader", "readonly")
    return ann, world.assume(ann, "reader", DurationSeconds=900, **more)


ENDS: dict[str, Callable[[Any, str], Any]] = {
    "its time": lambda *_: asyncio.sleep(0),
    "its key": lambda identities, key: identities.delete_key(key),
    "its user": lambda identities, _: identities.set_user_disabled("ann", disabled=True),
    "its role": lambda identities, _: identities.delete_role("reader"),
    "the trust": lambda identities, _: identities.distrust("reader", "ann"),
    "the right": lambda identities, _: identities.detach_from_role("reader", "readonly"),
}


@pytest.mark.parametrize("end", ENDS)
def test_a_session_has_ready_answers_until_it_ends(rig: Rig, end: str) -> None:
    (ann, session), identities = assumed(rig), rig.world.identities
    client = rig.world.client(*session)
    *earlier, request, new = (rig.request(signed(client, seconds)) for seconds in range(3000, 3004))
    assert all(map(rig.becomes_ready, [*earlier, request, request]))
    asyncio.run(ENDS[end](identities, ann.id))
    rig.world.clock.ahead_s = 901 if end == "its time" else 3
    for read_anew in (identities.find(ann.id), identities.find_role("reader"), rig.engine.get_bucket("mine")):
        asyncio.run_coroutine_threadsafe(read_anew, rig.gateway.loop).result()
    assert {rig.ask(one).status for one in (request, new)} == {403 if end == "the right" else 400}


def test_a_session_needs_its_own_token_and_secret_and_keeps_to_policies(rig: Rig) -> None:
    rig.s3.put_object(Bucket="mine", Key="y", Body=b"two")
    ann, session = assumed(rig, Policy=sessions.document(sessions.allow("s3:GetObject", "arn:aws:s3:::mine/x")))
    client = rig.world.client(*session)
    request = rig.request(signed(client))
    assert all(map(rig.becomes_ready, [request] * 3))
    for other in (session._replace(secret=ann.secret), session._replace(id=ann.id), session._replace(token=None)):
        assert rig.ask(rig.request(signed(rig.world.client(*other)))).status in (400, 403)
    assert rig.ask(rig.request(signed(client, Key="y"))).status == 403
    set_policy(rig.s3, "Deny", Condition={"DateLessThan": {"aws:TokenIssueTime": "2999-01-01T00:00:00Z"}})
    assert rig.ask(request).status == 403


# --- encryption ---


@pytest.mark.parametrize("size", [0, 5, 40_000])
def test_what_the_cluster_has_encrypted_is_ready_if_its_register_tells_all(rig: Rig, size: int) -> None:
    rig.s3.put_object(**X, Body=LARGE[:size], ServerSideEncryption="AES256")
    assert rig.becomes_ready(rig.request(method="HEAD"))
    for more in ("", "Range: bytes=1-2\r\n" * bool(size)):
        assert rig.becomes_ready(rig.request(more=more)) == (size < 40_000)


def test_nothing_is_told_without_the_key_of_the_client(rig: Rig) -> None:
    key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    rig.s3.put_object(**X, Body=b"two", **key)
    assert {rig.s3.get_object(**X, **key)["Body"].read() for _ in range(3)} == {b"two"}
    assert not rig.gateway.running._server.gateway._ready._answers
    for method in ("GET", "HEAD"):
        assert both_ways(rig, rig.request(method=method)) == (400, False)
