"""A small body that comes after its head needs no parser, and is never taken for a request, whatever becomes of it."""

from __future__ import annotations

import logging
import socket
import time

import pytest

from gateway.coming import BYTES_MAX
from tests.s3.rig import Rig
from tests.s3.rig import rig as rig
from tests.s3.test_unparsed import eventually, hold_puts, stored, write

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


def send_head(rig: Rig, body: bytes, path: str = "/mine/x", **more: str) -> None:
    rig.line.sendall(write(rig, path=path, body=body, **more).removesuffix(body))


def begin(rig: Rig, body: bytes) -> None:
    send_head(rig, body, expect="100-continue")
    assert rig.file.read(len(CONTINUE)) == CONTINUE


def in_flight(rig: Rig) -> int:
    return rig.gateway.running.traffic.in_flight


@pytest.mark.parametrize("size", [0, 1, 5000, BYTES_MAX, BYTES_MAX + 1])
def test_a_client_that_waits_is_told_to_go_on(rig: Rig, size: int) -> None:
    parsed = rig.parsed
    for body in (b"a" * size, b"b" * size):
        begin(rig, body)
        assert rig.ask(body).status == 200
    assert rig.parsed - parsed == (2 if size > BYTES_MAX else 0) and stored(rig) == body


def test_one_that_does_not_wait_is_told_nothing(rig: Rig) -> None:
    body, parsed = write(rig, "DELETE"), rig.parsed
    send_head(rig, body)
    assert eventually(lambda: in_flight(rig))
    assert (rig.ask(body).status, rig.parsed) == (200, parsed) and stored(rig) == body


def test_the_request_behind_it_is_answered_and_it_is_done_once(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    body = write(rig, "DELETE")
    send_head(rig, body)
    for piece in (body[:9], body[9:-1], body[-1:] + rig.request()):
        rig.let_gateway_read()
        rig.line.sendall(piece)
    release()
    assert (rig.hear().status, rig.hear().body, begun) == (200, body, ["x"])


def test_the_longest_comes_whole_though_the_parser_is_given_it_too(rig: Rig) -> None:
    body = bytes(BYTES_MAX)
    begin(rig, body)
    (connection,) = rig.gateway.running._server.gateway._busy
    rig.gateway.loop.call_soon_threadsafe(connection._process_keepalive)
    for piece in (body[:-1], body[-1:]):
        rig.let_gateway_read()
        rig.line.sendall(piece)
    assert rig.hear().status == 200 and rig.ask(rig.request()).body == body


def test_that_of_a_refused_request_is_dropped(rig: Rig) -> None:
    body = write(rig, "DELETE")
    send_head(rig, body, "/other/x")
    assert rig.hear().status == 404
    assert rig.ask(body + rig.request()).body == b"one"


def test_one_that_is_refused_before_it_was_asked_for_ends_the_connection(rig: Rig) -> None:
    body = write(rig, "DELETE")
    send_head(rig, body, "/other/x", expect="100-continue")
    heard = rig.hear()
    rig.line.sendall(body)
    assert (heard.status, heard.headers["Connection"], rig.file.read(), stored(rig)) == (404, "close", b"", b"one")


def test_one_that_breaks_off_leaves_nothing_and_frees_its_place(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    begin(rig, b"two")
    rig.line.sendall(b"tw")
    rig.line.shutdown(socket.SHUT_WR)
    assert eventually(lambda: not in_flight(rig))
    line = vars(caplog.records[-1])
    assert (line["error"], line["bytes_in"], stored(rig)) == ("IncompleteBody", 2, b"one")


@pytest.mark.long
@pytest.mark.parametrize("rig", [{"body_idle_s": 2.0}], indirect=True)
def test_it_may_take_long_but_not_stand_still(rig: Rig) -> None:
    begin(rig, bytes(25_000))
    for _ in range(25):
        time.sleep(0.1)
        rig.line.sendall(bytes(1000))
    assert rig.hear().status == 200
    begin(rig, b"two")
    assert b"RequestTimeout" in rig.ask(b"tw").body


def test_a_gateway_that_stops_waits_for_it(rig: Rig) -> None:
    begin(rig, b"two")
    closing = rig.gateway.close(30)
    assert eventually(lambda: rig.gateway.running._server.gateway.draining)
    heard = rig.ask(b"two")
    assert (heard.status, heard.headers["Connection"], rig.file.read()) == (200, "close", b"")
    closing.result()
