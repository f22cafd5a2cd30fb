"""A ready answer is the one that the handler would make now (INV-30), and leaves where that one would."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import select
import socket
import struct
from collections.abc import Callable
from math import inf
from typing import Any

import pytest

from gateway import ready
from gateway.handlers.downloads import WHOLE_BYTES_MAX
from objstore.adapters.randomness import SystemRandom
from objstore.engine.identities import Identities
from objstore.model import turnover
from tests.s3.local_gateway import ACCESS_KEY
from tests.s3.rig import Rig, X, set_policy
from tests.s3.rig import rig as rig
from tests.s3.test_plain import signed


@pytest.mark.parametrize("boards", [True, False])
def test_it_is_what_the_handler_made_with_an_id_of_its_own_and_is_logged_and_counted(
    rig: Rig, caplog: pytest.LogCaptureFixture, boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    caplog.set_level(logging.INFO, "gateway.access")
    for method in ("GET", "HEAD"):
        for more in ("", "Range: bytes=1-\r\n", "If-None-Match: *\r\n"):
            assert rig.becomes_ready(rig.request(method=method, more=more))
            handled, was_ready = map(vars, caplog.records[-2:])
            for field in ("msg", "remote", "access_key", "method", "path", "operation", "status", "bytes_out"):
                assert handled[field] == was_ready[field]
            assert was_ready["request_id"] == rig.ids[-1]
    counts = rig.gateway.running.traffic.requests
    assert len(set(rig.ids)) == len(rig.ids) == sum((*counts["GetObject"].values(), *counts["HeadObject"].values()))


RULES = {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
CHANGES: dict[str, Callable[[Rig], object]] = {
    "written": lambda rig: rig.s3.put_object(**X, Body=b"two"),
    "deleted": lambda rig: rig.s3.delete_object(**X),
    "tagged": lambda rig: rig.s3.put_object_tagging(**X, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}),
    "denied": lambda rig: set_policy(rig.s3, "Deny"),
    "lifecycle": lambda rig: rig.s3.put_bucket_lifecycle_configuration(Bucket="mine", LifecycleConfiguration=RULES),
    "expired": lambda rig: setattr(rig.world.clock, "ahead_s", 3601),
    "another secret": lambda rig: rig.world.keys.update({ACCESS_KEY: "another"}),
    "no key": lambda rig: rig.world.keys.clear(),
    "stopping": lambda rig: setattr(rig.gateway.running._server.gateway, "draining", True),
}


def of_older_version(rig: Rig) -> bytes:
    return rig.request(signed(rig.world.client(version="s3")))


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("make", [Rig.request, Rig.of_sdk, of_older_version])
def test_a_change_shows_at_once(rig: Rig, change: str, make: Callable[[Rig], bytes]) -> None:
    request = make(rig)
    before = rig.ask(request)
    assert rig.becomes_ready(request) and rig.becomes_ready(request)
    CHANGES[change](rig)
    assert rig.ask(request) != before


def test_what_an_sdk_signs_anew_each_time_is_ready(rig: Rig) -> None:
    def by_boto3(_: int) -> Any:
        return rig.s3.get_object(**X)["Body"].read()

    for fetch in (by_boto3, lambda second: rig.ask(rig.of_sdk(ahead_s=second)).body):
        before = rig.handled
        assert {fetch(second) for second in range(20)} == {b"one"}
        assert rig.handled - before < 15
    assert rig.ask(rig.of_sdk(range="bytes=1-")).body == b"ne"


def test_a_policy_against_the_older_version_holds_beside_ready_answers(rig: Rig) -> None:
    old = of_older_version(rig)
    assert rig.becomes_ready(old) and rig.becomes_ready(rig.request())
    set_policy(rig.s3, "Deny", Condition={"StringEquals": {"s3:signatureversion": "AWS"}})
    assert [rig.ask(one).status for one in (rig.request(), old) * 3] == [200, 403] * 3


FORGED: dict[str, Callable[[Rig], bytes]] = {
    "another secret": lambda rig: rig.of_sdk(secret="another"),
    "too old": lambda rig: rig.of_sdk(ahead_s=-1000),
    "too young": lambda rig: rig.of_sdk(ahead_s=1000),
    "made younger": lambda rig: re.sub(
        rb"\d{8}T\d{6}Z", re.findall(rb"\d{8}T\d{6}Z", rig.of_sdk())[0], rig.of_sdk(ahead_s=-300)
    ),
    "no date": lambda rig: re.sub(rb"T\d{6}Z", b"T999999Z", rig.of_sdk()),
    "another id": lambda rig: rig.of_sdk().replace(b"invocation-id: ", b"invocation-id: 0"),
    "cut short": lambda rig: rig.of_sdk()[:-5] + b"\r\n\r\n",
}


@pytest.mark.parametrize("forged", FORGED)
def test_each_signature_is_verified(rig: Rig, forged: str) -> None:
    assert rig.becomes_ready(rig.of_sdk())
    assert rig.ask(FORGED[forged](rig)).status in (400, 403)


OBJECTS: dict[str, dict[str, Any]] = {
    "empty": {"Body": b""},
    "a b/ü+?": {"Body": b"12345", "ContentType": "text/plain", "CacheControl": "no-cache", "Tagging": "a=b"},
    "summed": {"Body": b"12345", "ChecksumAlgorithm": "SHA256"},
}


@pytest.mark.parametrize("key", OBJECTS)
@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_all_that_is_told_of_an_object_is_told_here(rig: Rig, key: str, method: str) -> None:
    rig.s3.put_bucket_versioning(Bucket="mine", VersioningConfiguration={"Status": "Enabled"})
    rig.s3.put_bucket_lifecycle_configuration(Bucket="mine", LifecycleConfiguration=RULES)
    name = {"Bucket": "mine", "Key": key}
    old = rig.s3.put_object(**name, Body=b"older")["VersionId"]
    rig.s3.put_object(**name, **OBJECTS[key])
    shown = {"ResponseContentDisposition": "attachment; filename=ü"}
    for more in ({}, {"VersionId": old}, {"PartNumber": 1}, shown):
        url = rig.s3.generate_presigned_url(f"{method.lower()}_object", Params=name | more)
        assert rig.becomes_ready(rig.request(url, method))
    rig.s3.delete_object(**name)
    assert rig.ask(rig.request(url, method)).status == 404


def test_a_right_to_one_key_is_none_to_the_next(rig: Rig) -> None:
    rig.s3.put_object(Bucket="mine", Key="y", Body=b"two")
    of_x, of_y = (rig.request(f"{rig.world.url}/mine/{key}") for key in "xy")
    set_policy(rig.s3, "Allow", Resource="arn:aws:s3:::mine/x")
    assert rig.becomes_ready(of_x) and rig.ask(of_y).status == 403
    assert rig.ask(rig.request(f"{rig.world.url}/mine/x?response-content-type=text/html")).status == 400
    rig.s3.delete_bucket_policy(Bucket="mine")
    rules = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    rig.s3.put_bucket_ownership_controls(Bucket="mine", OwnershipControls=rules)
    rig.s3.put_object_acl(**X, ACL="public-read")
    assert rig.becomes_ready(of_x) and rig.ask(of_y).status == 403
    rig.s3.put_public_access_block(Bucket="mine", PublicAccessBlockConfiguration={"IgnorePublicAcls": True})
    assert rig.ask(of_x).status == 403


def test_a_stranger_has_nothing_looked_up(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.hold_reads(monkeypatch)()
    assert (rig.ask(rig.request(f"{rig.world.url}/mine/x")).status, rig.reads) == (403, 0)


@pytest.mark.parametrize(("key", "status"), [("large", 200), ("none", 404)])
def test_what_was_looked_up_and_has_to_be_handled_is_not_looked_up_again(
    rig: Rig, key: str, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig.s3.put_object(Bucket="mine", Key="large", Body=bytes(40_000))
    rig.hold_reads(monkeypatch)()
    assert (rig.ask(rig.request(signed(rig.s3, Key=key))).status, rig.reads) == (status, 1)


def test_a_read_that_waits_is_in_flight_and_is_not_overtaken(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release = rig.hold_reads(monkeypatch)
    for one in (rig.request(), rig.request(method="DELETE"), rig.request()):
        rig.line.sendall(one)
        rig.let_gateway_read()
        assert rig.gateway.running.traffic.in_flight == 1
    release()
    assert [rig.hear().status for _ in range(3)] == [200, 204, 404]


def test_a_client_that_has_closed_its_direction_gets_what_it_waits_for(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = rig.hold_reads(monkeypatch)
    rig.line.sendall(rig.request())
    rig.let_gateway_read()
    rig.line.shutdown(socket.SHUT_WR)
    rig.let_gateway_read()
    release()
    assert (rig.hear().body, rig.file.read()) == (b"one", b"")


def test_a_connection_that_waits_is_not_idle(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release, connection = rig.hold_reads(monkeypatch), rig.gateway.running._server.connections[0]
    rig.line.sendall(rig.request())
    rig.let_gateway_read()
    connection._next_keepalive_close_time = 0
    rig.gateway.loop.call_soon_threadsafe(connection._process_keepalive)
    rig.let_gateway_read()
    release()
    assert rig.hear().body == b"one"


def test_a_gateway_that_stops_answers_what_waits(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release = rig.hold_reads(monkeypatch)
    rig.line.sendall(rig.request())
    rig.let_gateway_read()
    closing = asyncio.run_coroutine_threadsafe(rig.gateway.running.close(), rig.gateway.loop)
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0.05), rig.gateway.loop).result()
    release()
    heard = rig.hear()
    assert (heard.body, heard.headers["Connection"]) == (b"one", "close")
    closing.result()


def test_a_read_whose_client_is_gone_is_not_in_flight(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release = rig.hold_reads(monkeypatch)
    with socket.create_connection((rig.gateway.host, rig.gateway.port)) as line:
        line.sendall(rig.request())
        rig.let_gateway_read()
        line.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    rig.let_gateway_read()
    assert (rig.reads, rig.waiting, rig.gateway.running.traffic.in_flight) == (1, 0, 0)
    release()


@pytest.mark.parametrize("rig", [{"requests_max": 4}], indirect=True)
def test_reads_that_wait_leave_places_to_those_who_sign_and_take_no_more_than_all(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_policy(rig.s3, "Allow")
    release = rig.hold_reads(monkeypatch)
    with contextlib.ExitStack() as stack:
        waiting: list[socket.socket] = []
        for request, refused in ((rig.request(f"{rig.world.url}/mine/x"), 2), (rig.request(), 4)):
            for _ in range(5):
                waiting.append(stack.enter_context(socket.create_connection((rig.gateway.host, rig.gateway.port), 30)))
                waiting[-1].sendall(request)
            for _ in range(refused):
                line = select.select(waiting, [], [], 30)[0][0]
                assert line.recv(12) == b"HTTP/1.1 503"
                waiting.remove(line)
        release()
        assert [line.recv(12) for line in waiting] == [b"HTTP/1.1 200"] * 4


@pytest.mark.parametrize("boards", [True, False])
def test_a_bug_here_is_logged_and_the_request_handled(
    rig: Rig, boards: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    never = "If-Modified-Since: Mon, 01 Jan 99999999999999999999 00:00:00 GMT\r\n"
    assert rig.becomes_ready(rig.request(more=never))
    monkeypatch.setattr(ready, "describe", None)
    assert {rig.ask(rig.request(more=f"X-Number: {number}\r\n")).body for number in range(3)} == {b"one"}
    assert "a bug" in caplog.text


@pytest.mark.parametrize("then", ["more", "end", "end of TLS"])
@pytest.mark.parametrize("is_answered", [False, True])
def test_what_waits_for_the_end_of_the_turn_is_before_whatever_follows(rig: Rig, then: str, is_answered: bool) -> None:
    request, connection = rig.request(), rig.gateway.running._server.connections[0]
    part = rig.request(more="Range: bytes=1-\r\n")

    async def in_one_turn() -> None:
        await rig.engine.get_bucket("mine")
        connection.data_received(request)
        assert connection._unread and connection.transport is not None
        if is_answered:
            connection._read(inf)
            assert rig.gateway.running._server.turn.unsent
        if then == "more":
            connection.data_received(part)
        elif not connection.eof_received() or then == "end of TLS":
            connection.transport.close()

    asyncio.run_coroutine_threadsafe(in_one_turn(), rig.gateway.loop).result()
    assert rig.hear().body == b"one"
    assert then != "more" or rig.hear().body == b"ne"


def test_a_gateway_that_stops_answers_what_has_come_in_the_same_turn(rig: Rig) -> None:
    request, running = rig.request(), rig.gateway.running

    async def stop() -> None:
        rig.gateway.loop.call_soon(running._server.connections[0].data_received, request)
        await running.close()

    asyncio.run_coroutine_threadsafe(stop(), rig.gateway.loop).result()
    assert rig.hear().body == b"one"


def test_a_read_that_breaks_its_connection_holds_up_no_other_of_its_turn(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    request, server = rig.request(), rig.gateway.running._server
    ours, other = server.connections[:2]
    monkeypatch.setattr("gateway.framing.left_of_request", lambda begin: 0 if begin == request else 1 // 0)

    async def in_one_turn() -> None:
        server.turn._last = None
        other.data_received(b"GET /no")
        ours.data_received(request)

    asyncio.run_coroutine_threadsafe(in_one_turn(), rig.gateway.loop).result()
    assert rig.hear().body == b"one" and "ZeroDivisionError" in caplog.text
    assert rig.ask(request).body == b"one" and (other.transport is None or other.transport.is_closing())


@pytest.mark.parametrize("is_read_anew", [False, True])
def test_a_user_who_loses_a_right_loses_it_here(rig: Rig, is_read_anew: bool) -> None:
    elsewhere = Identities(rig.engine.registers, rig.world.clock, SystemRandom(), b"the secret of a cluster")
    asyncio.run(elsewhere.create_user("eve"))
    asyncio.run(elsewhere.attach("eve", "readonly"))
    key, secret = asyncio.run(elsewhere.create_key("eve"))
    sign = rig.world.client(key.id, secret).generate_presigned_url
    *earlier, request, new = (rig.request(sign("get_object", X, seconds)) for seconds in range(600, 606))
    assert all(map(rig.becomes_ready, [*earlier, request, request]))
    asyncio.run(elsewhere.detach("eve", "readonly"))
    rig.world.clock.ahead_s = 3
    if is_read_anew:
        asyncio.run(rig.world.identities.find(key.id))
        rig.s3.head_bucket(Bucket="mine")
    assert [rig.ask(one).status for one in (new, request)] == [403, 403]


def test_what_is_long_or_comes_with_a_body_is_handled(rig: Rig) -> None:
    assert not rig.becomes_ready(rig.request(more="Content-Length: 2\r\n") + b"ab")
    assert not rig.gateway.running._server.gateway._ready._answers, "its head alone would be taken for all of it"
    rig.s3.put_object(**X, Body=bytes(WHOLE_BYTES_MAX + 2))
    assert not rig.becomes_ready(rig.request()) and not rig.becomes_ready(rig.request(more="Range: bytes=1-\r\n"))
    assert rig.becomes_ready(rig.request(method="HEAD")) and rig.becomes_ready(rig.request(more="If-None-Match: *\r\n"))


@pytest.mark.parametrize("boards", [True, False])
@pytest.mark.parametrize(("size", "more"), [(WHOLE_BYTES_MAX, ""), (1 << 20, "Range: bytes=70000-70099\r\n")])
def test_a_few_bytes_of_fragments_are_ready_while_the_cache_has_them(
    rig: Rig, size: int, more: str, boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rig.engine.registers, "boards", boards)
    request = rig.request(more=more)
    for _ in range(2):
        data = os.urandom(size)
        rig.s3.put_object(**X, Body=data)
        assert all([rig.becomes_ready(request) for _ in range(3)])
        assert rig.ask(request).body == (data[70_000:70_100] if more else data)
    rig.engine.cached.clear()
    before = rig.handled
    assert rig.ask(request).status < 400 and rig.handled == before + 1, "no second copy is kept with the answer"


@pytest.mark.parametrize(
    ("rig", "client"), [({"proxies": ["127.0.0.1"]}, "10.0.0.7"), ({}, "127.0.0.1")], indirect=["rig"]
)
def test_the_log_names_the_client_that_a_proxy_of_ours_names(
    rig: Rig, client: str, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    request = rig.request(more="X-Forwarded-For: 10.0.0.6, 10.0.0.7\r\n")
    assert all([rig.becomes_ready(request) for _ in range(3)])  # made, kept, found
    assert {vars(record)["remote"] for record in caplog.records} == {client}


def test_the_same_bytes_inside_another_request_are_none(rig: Rig) -> None:
    request = rig.request()
    assert rig.becomes_ready(request)
    rig.line.sendall(b"GET /mine/x HTTP/1.1\r\nX-Goes-On: ")
    rig.let_gateway_read()
    assert rig.ask(request).status == 403


def test_nor_are_they_in_the_body_of_a_connect(rig: Rig) -> None:
    request = rig.request()
    assert rig.becomes_ready(request)
    refused = rig.ask(b"CONNECT a:1 HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n%b" % (len(request), request))
    assert (refused.status, rig.file.read()) == (400, b"")


def test_it_does_not_overtake_an_earlier_request(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    request, delete, gate = rig.request(), rig.engine.delete_object, asyncio.Event()

    async def slow(*name: Any, **more: Any) -> Any:
        await gate.wait()
        return await delete(*name, **more)

    monkeypatch.setattr(rig.engine, "delete_object", slow)
    assert rig.becomes_ready(request)
    for one in (rig.request(method="DELETE"), request):
        rig.line.sendall(one)
        rig.let_gateway_read()
    rig.gateway.loop.call_soon_threadsafe(gate.set)
    assert [rig.hear().status for _ in range(2)] == [204, 404]


def test_answers_do_not_pile_up_for_a_client_that_does_not_read(rig: Rig) -> None:
    rig.s3.put_object(**X, Body=bytes(32_000))
    request = rig.request()
    assert rig.becomes_ready(request)

    async def flood() -> int:
        connection = rig.gateway.running._server.connections[0]
        for _ in range(1000):
            connection.data_received(request)
        assert connection.transport is not None
        return connection.transport.get_write_buffer_size()

    assert 0 < asyncio.run_coroutine_threadsafe(flood(), rig.gateway.loop).result() < 200_000


def test_what_is_noted_of_requests_that_came_once_is_bounded(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turnover, "COMERS_MAX", 5)
    for number in range(40):
        assert rig.ask(rig.request(more=f"X-Number: {number}\r\n")).status == 200
    assert 0 < len(rig.gateway.running._server.gateway._ready._comers._seen) <= 5


@pytest.mark.parametrize(("rig", "least"), [({}, 10_000), ({"room_bytes": 10_000}, 1)], indirect=["rig"])
def test_only_what_comes_again_takes_room_and_no_more_than_there_is(
    rig: Rig, least: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ready, "BYTES_MAX", least)
    kept = rig.gateway.running._server.gateway._ready._answers
    requests = [rig.request(more=f"X-Number: {number}\r\n") for number in range(40)]
    for request in requests:
        rig.ask(request)
    assert not kept
    for request in requests:
        rig.ask(request)
    rig.let_gateway_read()
    assert 0 < sum(answer.weight for answer in kept.values()) <= 10_000


def test_answers_that_nobody_wants_any_more_make_room_at_once(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ready, "BYTES_MAX", 20_000)
    kept = rig.gateway.running._server.gateway._ready._answers

    def ask_for(name: str, count: int) -> int:
        """Each twice; how many of them are kept."""
        for request in [rig.request(more=f"X-Name: {name}{number}\r\n") for number in range(count)] * 2:
            rig.ask(request)
        rig.let_gateway_read()
        return sum(f"X-Name: {name}" in repr(one) for one in kept)

    assert ask_for("old", 20) >= 5
    assert ask_for("early", 5) < 3
    rig.world.clock.ahead_s += ready.UNUSED_MS // 1000
    assert ask_for("new", 5) == 5
