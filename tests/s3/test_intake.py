"""Large bodies go from the socket to their places, past the parser: each byte is of the body or of the next request,
whatever becomes of the upload."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import logging
import random
import threading
import time
from base64 import b64encode
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, count, pairwise, repeat, takewhile
from typing import Any
from zlib import crc32

import pytest
from aiohttp import web

from gateway.handlers import bodies
from gateway.handlers.bodies import INTAKE_BYTES_MIN
from gateway.intake import Intake
from gateway.s3.forecast import Forecast
from gateway.s3.payload import Payload
from objstore.engine.exact import ExactReader
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, LocalGateway, local_gateway, settings
from tests.s3.memory_engine import MemoryEngine
from tests.s3.test_unparsed import eventually
from tests.s3.wire import Wire
from tests.unit.gateway_s3.reference_signer import unsigned_body

UNSIGNED = "UNSIGNED-PAYLOAD"
CHUNKED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
CRC = "x-amz-checksum-crc32"
BODY = random.Random(1).randbytes(8 * INTAKE_BYTES_MIN + 3)


@pytest.fixture(scope="module")
def gateway() -> Iterator[LocalGateway]:
    with local_gateway(MemoryEngine()) as running:
        yield running


@pytest.fixture
def fills(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The bytes that intakes were asked for."""
    asked: list[int] = []
    fill = Intake.fill

    async def noting(self: Intake, places: Sequence[memoryview]) -> None:
        asked.append(sum(map(len, places)))
        await fill(self, places)

    monkeypatch.setattr(Intake, "fill", noting)
    return asked


def connect(gateway: LocalGateway) -> Wire:
    wire = Wire(gateway.host, gateway.port, ACCESS_KEY, SECRET_KEY)
    assert wire.request("PUT", "/bucket").status in (200, 409)
    return wire


def begin(wire: Wire, key: str, fills: list[int], first: int = 0, digest: str = UNSIGNED) -> None:
    """Head and `first` bytes; returns when the socket is lent."""
    before = len(fills)
    wire.send(wire.head("PUT", f"/bucket/{key}", {"content-length": str(len(BODY))}, digest)[0] + BODY[:first])
    until = time.monotonic() + 20
    while len(fills) == before:
        assert time.monotonic() < until
        time.sleep(0.001)


@pytest.mark.parametrize("first", [0, 1, 3 * INTAKE_BYTES_MIN])
def test_the_request_behind_a_body_is_read_and_answered(gateway: LocalGateway, fills: list[int], first: int) -> None:
    with connect(gateway) as wire:
        for _ in range(2):
            begin(wire, "k", fills, first, hashlib.sha256(BODY).hexdigest())
            wire.send(BODY[first:-1])
            wire.send(BODY[-1:] + wire.head("GET", "/bucket/k", {})[0])
            assert wire.answer().headers["etag"] == f'"{hashlib.md5(BODY).hexdigest()}"'
            assert wire.answer().body == BODY


def test_a_client_that_waits_is_told_to_go_on_and_may_close_its_direction(
    gateway: LocalGateway, fills: list[int]
) -> None:
    with connect(gateway) as wire:
        headers = {"content-length": str(len(BODY)), "expect": "100-continue"}
        wire.send(wire.head("PUT", "/bucket/k", headers, UNSIGNED)[0])
        assert wire.answer().status == 100
        wire.send(BODY)
        wire.end()
        assert wire.answer().status == 200 and fills == [len(BODY)]


def test_a_body_that_is_not_the_one_that_was_signed_is_refused(gateway: LocalGateway, fills: list[int]) -> None:
    with connect(gateway) as wire:
        begin(wire, "wrong", fills, digest=hashlib.sha256(BODY).hexdigest())
        wire.send(BODY[:-1] + bytes((BODY[-1] ^ 1,)))
        assert wire.answer().code == "XAmzContentSHA256Mismatch"
        assert wire.request("HEAD", "/bucket/wrong").status == 404


def test_a_body_that_breaks_off_leaves_nothing(gateway: LocalGateway, fills: list[int]) -> None:
    with connect(gateway) as wire:
        begin(wire, "cut", fills)
        wire.send(BODY[:-1])
        wire.end()
        assert wire.is_closed()
    with connect(gateway) as wire:
        assert wire.request("HEAD", "/bucket/cut").status == 404


def test_a_body_that_breaks_off_leaves_no_buffers_for_the_collector(gateway: LocalGateway, fills: list[int]) -> None:
    gc.collect()
    gc.disable()
    try:
        with connect(gateway) as wire:
            begin(wire, "cut", fills, 1000)
            wire.end()
            assert wire.is_closed()
        assert eventually(lambda: not any(type(one) is bodies._LargeUpload for one in gc.get_objects()))
    finally:
        gc.enable()


def test_a_client_that_is_gone_before_its_handler_begins_is_no_error_of_the_server(
    gateway: LocalGateway, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    handle = web.RequestHandler._handle_request

    async def late(self: web.RequestHandler, *arguments: Any) -> Any:
        while self.transport is not None:  # noqa: ASYNC110  nothing else tells of that
            await asyncio.sleep(0.001)
        return await handle(self, *arguments)

    caplog.set_level(logging.INFO, "gateway.access")
    with connect(gateway) as wire:
        monkeypatch.setattr(web.RequestHandler, "_handle_request", late)
        wire.send(wire.head("PUT", "/bucket/gone", {"content-length": str(len(BODY))}, UNSIGNED)[0] + BODY[:9])
    assert eventually(lambda: "PUT /bucket/gone" in caplog.text) and "PUT /bucket/gone 400" in caplog.text


def test_the_rest_of_a_refused_body_is_no_request(gateway: LocalGateway, fills: list[int]) -> None:
    """The first chunk is wrong; behind what is read for it stands what looks like a request."""
    with connect(gateway) as wire:
        hidden = wire.head("PUT", "/smuggled", {"content-length": "0"})[0]
        body = b"5;chunk-signature=" + b"0" * 64 + b"\r\n12345\r\n"
        body = body.ljust(4 * INTAKE_BYTES_MIN, b"x") + hidden
        headers = {"content-length": str(len(body)), "x-amz-decoded-content-length": "500000", "expect": "100-continue"}
        wire.send(wire.head("PUT", "/bucket/refused", headers, CHUNKED)[0])
        assert wire.answer().status == 100
        wire.send(body[: -len(hidden)])
        assert wire.answer().code == "SignatureDoesNotMatch" and fills == [bodies._FIRST_BYTES]
        wire.send(hidden)
        assert wire.request("HEAD", "/smuggled").status == 404


@pytest.mark.parametrize("size", [INTAKE_BYTES_MIN // 2, len(BODY) + 2 * INTAKE_BYTES_MIN])
@pytest.mark.parametrize(
    ("key", "condition", "status"),
    [
        ("had", {"if-none-match": "*"}, 412),
        ("never", {"if-match": "*"}, 404),
        ("had", {"x-amz-write-offset-bytes": "1"}, 400),
    ],
)
def test_a_condition_that_fails_is_told_before_the_body_to_who_waits_and_else_behind_it(
    gateway: LocalGateway, fills: list[int], size: int, key: str, condition: dict[str, str], status: int
) -> None:
    headers = {"content-length": str(size), **condition}
    with connect(gateway) as wire:
        assert wire.request("PUT", "/bucket/had", b"old").status == 200
        wire.send(wire.head("PUT", f"/bucket/{key}", headers, UNSIGNED)[0])
        wire.send(bytes(size))
        assert wire.answer().status == status
        assert wire.request("GET", "/bucket/had").body == b"old"  # by the same connection
        wire.send(wire.head("PUT", f"/bucket/{key}", {**headers, "expect": "100-continue"}, UNSIGNED)[0])
        answer = wire.answer()
        assert (answer.status, answer.headers["connection"], fills) == (status, "close", [])


def test_a_refused_body_is_not_read_for_ever(gateway: LocalGateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bodies, "PASSED_BYTES_MAX", len(BODY) // 2)
    with connect(gateway) as wire:
        headers = {"content-length": str(10 * len(BODY)), "if-match": "*"}
        wire.send(wire.head("PUT", "/bucket/never", headers, UNSIGNED)[0] + BODY)
        answer = wire.answer()
        assert (answer.status, answer.headers["connection"]) == (404, "close")


@pytest.fixture
def forecasts(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Bodies are read in four windows of two places. Whether each forecast has held."""
    fill, has_held, found = ExactReader.fill, Forecast.has_held, []

    async def in_windows(reader: ExactReader, places: Sequence[memoryview]) -> None:
        (place,) = places
        for begin, end in pairwise(len(place) * number // 4 for number in range(5)):
            await fill(reader, [place[begin : begin + 1000], place[begin + 1000 : end]])

    def noting(forecast: Forecast) -> bool:
        found.append(has_held(forecast))
        return found[-1]

    monkeypatch.setattr(ExactReader, "fill", in_windows)
    monkeypatch.setattr(Forecast, "has_held", noting)
    return found


def begin_in_chunks(wire: Wire, key: str, sizes: Sequence[int], *, is_signed: bool = True) -> bytes:
    """The body that is waited for: BODY in chunks of these sizes, of the last one again and again."""
    borders = takewhile(len(BODY).__gt__, accumulate(chain(sizes, repeat(sizes[-1])), initial=0))
    pieces = [BODY[begin:end] for begin, end in pairwise([*borders, len(BODY)])]
    headers = {"x-amz-decoded-content-length": str(len(BODY)), "expect": "100-continue"}
    if is_signed:
        length = sum(len(wire.head("PUT", "/", {})[1].chunk(piece)) for piece in (*pieces, b""))
        head, signature = wire.head("PUT", f"/bucket/{key}", {**headers, "content-length": str(length)}, CHUNKED)
        body = b"".join(map(signature.chunk, (*pieces, b"")))
    else:
        body = unsigned_body(pieces, {CRC: b64encode(crc32(BODY).to_bytes(4)).decode()})
        headers |= {"content-length": str(len(body)), "x-amz-trailer": CRC}
        head, _ = wire.head("PUT", f"/bucket/{key}", headers, "STREAMING-UNSIGNED-PAYLOAD-TRAILER")
    wire.send(head)
    assert wire.answer().status == 100
    return body


@pytest.mark.parametrize("is_signed", [True, False])
@pytest.mark.parametrize(
    ("sizes", "held"),
    [
        ([0x10000], [True] * 4),
        ([0xABCD], [True] * 4),
        ([len(BODY)], [True] * 4),
        ([0x10000] * 9 + [0xFFFF], [True, True, False]),
        ([0x10000] * 5 + [0x10001], [True, False]),
        ([0x10000, len(BODY)], [False]),
        ([0x10000, 100], [False]),
        ([1000], []),
    ],
)
def test_chunks_go_to_their_places_while_they_are_alike_and_arrive_in_any_case(
    gateway: LocalGateway, forecasts: list[bool], sizes: list[int], held: list[bool], is_signed: bool
) -> None:
    with connect(gateway) as wire:
        body = begin_in_chunks(wire, "chunks", sizes, is_signed=is_signed)
        wire.send(body + wire.head("GET", "/bucket/chunks", {})[0])
        assert wire.answer().status == 200
        assert wire.answer().body == BODY and forecasts == held


def test_a_forecast_is_made_anew_behind_what_was_read_without_one(
    gateway: LocalGateway, forecasts: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second is declined. What is read in its place has several chunks, which must not be overtaken."""
    fits, asked = Forecast.fits, count(1)
    monkeypatch.setattr(Forecast, "fits", lambda *arguments: next(asked) != 2 and fits(*arguments))
    monkeypatch.setattr(bodies, "BUFFER_BYTES", 50_000)
    with connect(gateway) as wire:
        wire.send(begin_in_chunks(wire, "anew", [0x2000]))
        assert wire.answer().status == 200
        assert wire.request("GET", "/bucket/anew").body == BODY and forecasts == [True] * 4


def test_what_was_not_foreseen_is_decoded_a_buffer_at_a_time(
    gateway: LocalGateway, forecasts: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    feed, fed = Payload.feed, []

    def noting(payload: Payload, data: memoryview) -> list[memoryview]:
        fed.append(len(data))
        return feed(payload, data)

    with connect(gateway) as wire:
        monkeypatch.setattr(Payload, "feed", noting)
        monkeypatch.setattr(bodies, "BUFFER_BYTES", 50_000)
        wire.send(begin_in_chunks(wire, "tiny", [0x10000, 100]))
        assert wire.answer().status == 200 and forecasts == [False] and max(fed) == 50_000
        assert wire.request("GET", "/bucket/tiny").body == BODY


@pytest.mark.parametrize(
    ("is_signed", "before", "code"),
    [
        (True, 3, "SignatureDoesNotMatch"),  # in the data of the chunk before
        (True, 1, "IncompleteBody"),  # the end of its line
        (True, -30, "SignatureDoesNotMatch"),  # in the signature
        (False, 3, "BadDigest"),
    ],
)
@pytest.mark.parametrize("chunk", [2, 15])
def test_what_was_foreseen_is_verified_all_the_same(
    gateway: LocalGateway, forecasts: list[bool], is_signed: bool, before: int, code: str, chunk: int
) -> None:
    with connect(gateway) as wire:
        body = bytearray(begin_in_chunks(wire, "forged", [0x10000], is_signed=is_signed))
        at = chunk * (0x10000 + (90 if is_signed else 9)) - before
        body[at] = ord("1" if body[at] == ord("0") else "0")
        wire.send(bytes(body))
        assert wire.answer().code == code and forecasts
    with connect(gateway) as wire:
        assert wire.request("HEAD", "/bucket/forged").status == 404


@pytest.mark.parametrize(("chunk", "is_cut"), [(2, False), (15, False), (2, True)])
def test_a_forged_chunk_leaves_no_buffers_for_the_collector_and_no_error_in_the_log(
    gateway: LocalGateway, forecasts: list[bool], caplog: pytest.LogCaptureFixture, chunk: int, is_cut: bool
) -> None:
    """A thread finds it: while the next window comes, or fails to, or behind the last."""
    gc.collect()
    gc.disable()
    try:
        with connect(gateway) as wire:
            body = bytearray(begin_in_chunks(wire, "forged", [0x10000]))
            body[chunk * 0x10000] ^= 1
            wire.send(bytes(body[: len(body) // 3] if is_cut else body))
            if is_cut:
                assert eventually(lambda: bool(forecasts))
                wire.end()
            assert wire.is_closed() if is_cut else wire.answer().code == "SignatureDoesNotMatch"
        assert eventually(lambda: not any(type(one) is bodies._LargeUpload for one in gc.get_objects()))
    finally:
        gc.enable()
    with connect(gateway):  # the loop has heard of the thread
        assert "never retrieved" not in caplog.text


@pytest.mark.long
def test_a_body_that_stops_coming_times_out_and_a_slow_one_does_not(fills: list[int]) -> None:
    with local_gateway(MemoryEngine(), settings(body_idle_s=1.5)) as gateway, connect(gateway) as wire:
        begin(wire, "slow", fills)
        for at in range(20):
            wire.send(BODY[1000 * at : 1000 * (at + 1)])
            time.sleep(0.1)
        wire.send(BODY[20_000:])
        assert wire.answer().status == 200
        begin(wire, "stuck", fills, 10)
        assert wire.answer().code == "RequestTimeout"


@pytest.mark.parametrize("is_right", [True, False])
def test_a_sha_that_takes_long_keeps_only_its_own_upload_waiting(
    gateway: LocalGateway, fills: list[int], is_right: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    take, stands, go_on = Payload._take, threading.Event(), threading.Event()

    def slow(payload: Payload, data: memoryview) -> None:
        stands.set()
        assert go_on.wait(20)
        take(payload, data)

    key = f"slow-{is_right}"
    with connect(gateway) as wire, connect(gateway) as other:
        monkeypatch.setattr(Payload, "_take", slow)
        begin(wire, key, fills, digest=hashlib.sha256(BODY if is_right else b"").hexdigest())
        wire.send(BODY)
        assert stands.wait(20) and other.request("HEAD", f"/bucket/{key}").status == 404
        go_on.set()
        assert wire.answer().status == (200 if is_right else 400)
        assert other.request("HEAD", f"/bucket/{key}").status == (200 if is_right else 404)


def test_places_are_hashed_in_their_order(
    gateway: LocalGateway, fills: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    take, fill = Payload._take, ExactReader.fill

    def first_is_slow(payload: Payload, data: memoryview) -> None:
        time.sleep(0.2 if data[:16] == BODY[:16] else 0)
        take(payload, data)

    async def in_windows(reader: ExactReader, places: Sequence[memoryview]) -> None:
        (place,) = places
        for at in range(0, len(place), 4 * INTAKE_BYTES_MIN):
            await fill(reader, [place[at : at + 4 * INTAKE_BYTES_MIN]])

    monkeypatch.setattr(Payload, "_take", first_is_slow)
    monkeypatch.setattr(ExactReader, "fill", in_windows)
    with connect(gateway) as wire:
        begin(wire, "k", fills, digest=hashlib.sha256(BODY).hexdigest())
        wire.send(BODY)
        assert wire.answer().status == 200 and len(fills) == 3


@pytest.fixture
def in_cells(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Bodies go to many places of all lengths, as to the cells of shards. The bytes of each read into several."""
    fill, read_on, reads = ExactReader.fill, Intake._read_on, []

    async def cut(reader: ExactReader, places: Sequence[memoryview]) -> None:
        (place,) = places
        borders = sorted([0, 1, len(place), *random.Random(2).choices(range(len(place)), k=100)])
        await fill(reader, [place[begin:end] for begin, end in pairwise(borders)])

    def noting(intake: Intake) -> int:
        reads.append(read_on(intake))
        return reads[-1]

    monkeypatch.setattr(ExactReader, "fill", cut)
    monkeypatch.setattr(Intake, "_read_on", noting)
    return reads


def test_one_read_fills_many_places_and_leaves_the_next_request_alone(
    gateway: LocalGateway, fills: list[int], in_cells: list[int]
) -> None:
    with connect(gateway) as wire:
        begin(wire, "cells", fills, digest=hashlib.sha256(BODY).hexdigest())
        wire.send(BODY + wire.head("GET", "/bucket/cells", {})[0])
        assert wire.answer().status == 200
        assert wire.answer().body == BODY
    assert sum(in_cells) > len(BODY) // 4


@pytest.mark.parametrize("is_reset", [False, True])
def test_a_connection_that_ends_between_places_ends_its_upload(
    gateway: LocalGateway, fills: list[int], in_cells: list[int], is_reset: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The read that is not the loop's learns of it first, and a reset is told only once."""
    read_on, lost = Intake._read_on, Intake.connection_lost
    stands, go_on, is_lost = threading.Event(), threading.Event(), threading.Event()

    def late(intake: Intake) -> int:
        stands.set()
        assert go_on.wait(20)
        return read_on(intake)

    def noting(intake: Intake, error: Exception | None) -> None:
        lost(intake, error)
        is_lost.set()

    monkeypatch.setattr(Intake, "_read_on", late)
    monkeypatch.setattr(Intake, "connection_lost", noting)
    with connect(gateway) as wire:
        begin(wire, "ended", fills)
        wire.send(BODY[:1])
        assert stands.wait(20)
        if is_reset:
            wire.reset()
    go_on.set()
    assert is_lost.wait(20) and in_cells == [0]
    with connect(gateway) as wire:
        assert wire.request("HEAD", "/bucket/ended").status == 404
