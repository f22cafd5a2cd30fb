"""A connection that has lost track of where requests begin finds it again, and never takes a body for a request."""

from __future__ import annotations

import asyncio
import random
import re
from itertools import accumulate, pairwise
from typing import Any

import pytest

from gateway.framing import LOST, left_of_request
from tests.s3.rig import Rig, X
from tests.s3.rig import rig as rig
from tests.s3.test_unparsed import LARGE, at_one_moment, stored


@pytest.mark.parametrize(
    ("begin", "left"),
    [
        (b"GET /a HTTP/1.1\r\nHost: b\r\n\r\n", 0),
        (b"PUT /a HTTP/1.1\r\nContent-Length: 5\r\n\r\n", 5),
        (b"PUT /a HTTP/1.1\r\ncontent-length:5 \r\nHost: b\r\n\r\nhel", 2),
        (b"PUT /a HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello", 0),
        (b"PUT /a HTTP/1.1\r\nContent-Length: 5\r\n\r\nhelloGET", LOST),
        (b"PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", LOST),
        (b"PUT /a HTTP/1.1\r\nContent-Length: five\r\n\r\n", LOST),
        (b"CONNECT a:1 HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello", LOST),
        (b"PRI * HTTP/2.0\r\n\r\n", LOST),
        (b"GET /a HTTP/1.1\r\nUpgrade: websocket\r\n\r\n", LOST),
        pytest.param(b"PUT /a HTTP/1.1\r\nContent-Length: %b\r\n\r\n" % (b"9" * 5000), LOST, id="endless length"),
        (b"GET /a HTTP/1.1\r\nHost: b\r\n", LOST),
        (b"GET /a HTTP/1.1\r\n\r\nGET /b HTTP/1.1\r\n\r\n", LOST),
    ],
)
def test_where_the_next_request_begins(begin: bytes, left: int) -> None:
    assert left_of_request(begin) == left


def connection_of(rig: Rig) -> Any:
    return next(one for one in rig.gateway.running._server.connections if one.peername == rig.line.getsockname())


def deliver(rig: Rig, *pieces: bytes) -> list[int]:
    """Each by itself, and with time to act on it. What the connection then expects of the last request."""
    connection = connection_of(rig)

    async def give(piece: bytes) -> int:
        for _ in range(20):
            await asyncio.sleep(0)
        connection.data_received(piece)
        connection._turn.end()
        return connection._left

    return [asyncio.run_coroutine_threadsafe(give(piece), rig.gateway.loop).result(30) for piece in pieces]


def chunked(rig: Rig, body: bytes) -> bytes:
    """It is refused, but read to its end first: so its connection stays."""
    head = rig.request(f"{rig.world.url}/?Action=a", "POST", "Transfer-Encoding: chunked\r\n")
    return head + b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)


@pytest.mark.parametrize("how", ["in chunks", "in pieces", "together"])
def test_answers_become_ready_again(rig: Rig, how: str) -> None:
    get = rig.request()
    deliver(rig, *{"in chunks": [chunked(rig, b"a")], "in pieces": [get[:-1], get[-1:]], "together": [get * 2]}[how])
    for _ in range(1 + (how == "together")):
        rig.hear()
    assert rig.becomes_ready(get)


def test_also_for_a_client_that_asks_the_moment_it_is_answered(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    get = rig.request()
    monkeypatch.setattr("gateway.server._Connection._is_waiting", lambda _: False)
    assert rig.ask(chunked(rig, b"a")).status == 403 and rig.becomes_ready(get)


def test_a_long_body_behind_a_head_in_pieces_is_taken_to_its_end(rig: Rig) -> None:
    put = rig.request(method="PUT", more=f"Content-Length: {len(LARGE)}\r\n")
    assert deliver(rig, put[:-9], put[-9:] + LARGE[:7])[-1] == len(LARGE) - 7
    assert rig.ask(LARGE[7:] + rig.request(more="Range: bytes=0-9\r\n")).status == 200
    assert rig.hear().body == LARGE[:10] and stored(rig) == LARGE


def test_a_body_that_comes_in_the_turn_in_which_its_head_waits_is_no_request(rig: Rig) -> None:
    connection, inner = connection_of(rig), rig.request(method="DELETE")
    head = rig.request(more=f"Content-Length: {len(inner)}\r\n")

    async def in_one_turn() -> None:
        connection.data_received(head)
        assert connection._unread
        connection.data_received(inner)
        assert connection._left == 0

    asyncio.run_coroutine_threadsafe(in_one_turn(), rig.gateway.loop).result(30)
    assert rig.hear().body == rig.ask(rig.request()).body == b"one"


def test_however_requests_are_cut_what_is_expected_is_their_rest(rig: Rig) -> None:
    chance, inner, found = random.Random(1), rig.request(method="DELETE"), 0
    put = rig.request(method="PUT", more=f"Content-Length: {2 * len(inner)}\r\n") + inner * 2
    kinds = (rig.request(), b"\r\n\r\n" + rig.request(), put, chunked(rig, inner * 2))
    for _ in range(150):
        requests = chance.choices(kinds, k=3)
        stream, ends = b"".join(requests), list(accumulate(map(len, requests)))
        likely = [one.end() + off for one in re.finditer(b"\r\n\r\n", stream) for off in (-30, -2, 0, 0, 0, 1)]
        cuts = sorted({0, len(stream), *(at for at in chance.sample(likely, 5) if 0 < at < len(stream))})
        lefts = deliver(rig, *(stream[begin:end] for begin, end in pairwise(cuts)))
        assert all(left < 0 or at + left in ends for at, left in zip(cuts[1:], lefts, strict=True))
        assert [rig.hear().status for _ in requests] == [403 if one is kinds[-1] else 200 for one in requests]
        found += sum(before < 0 <= after for before, after in pairwise(lefts))
    assert found > 10


@pytest.mark.parametrize("size", [3, 100_000])
def test_nothing_is_done_behind_an_offer_to_upgrade(rig: Rig, size: int) -> None:
    """The parser drops what has come with it, here the head of a request; and would take its body for the next."""
    rig.s3.put_object(**X, Body=LARGE[:size])
    inner, offer = rig.request(method="DELETE"), rig.request(more="Connection: upgrade\r\nUpgrade: h2c\r\n")
    with at_one_moment(rig):
        connection = connection_of(rig)
        for piece in (offer + rig.request(method="PUT", more=f"Content-Length: {len(inner)}\r\n"), inner):
            rig.gateway.loop.call_soon_threadsafe(connection.data_received, piece)
    heard = rig.hear()
    assert heard.body == stored(rig) and heard.headers["Connection"] == "close" and rig.file.read() == b""


def test_an_upload_that_offers_to_upgrade_is_stored_whole(rig: Rig) -> None:
    more = f"Connection: upgrade\r\nUpgrade: h2c\r\nContent-Length: {len(LARGE)}\r\n"
    assert rig.ask(rig.request(method="PUT", more=more) + LARGE).status == 200 and stored(rig) == LARGE
