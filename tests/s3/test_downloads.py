"""Bodies arrive whole and in order, whether they go through the transport or past it; and nobody waits for ever."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
import time
from collections.abc import AsyncIterator
from itertools import cycle
from pathlib import Path
from typing import Any

import boto3
import pytest

from gateway.handlers import downloads
from objstore.engine.frozen import Frozen, freeze
from objstore.model.limits import MIB
from objstore.ports import Buffer
from tests.s3.local_gateway import ACCESS_KEY, REGION, SECRET_KEY, LocalGateway, local_gateway, self_signed
from tests.s3.memory_engine import MemoryEngine
from tests.s3.test_service import connect, serving
from tests.s3.test_unparsed import eventually

DATA = random.Random(1).randbytes(12 * MIB + 7)  # more than sockets hold
FROZEN, PLAIN = [(4 * MIB, True)], [(3 * MIB, False)]
MIXED = [(5, False), (MIB + 1, True), (2 * MIB + 3, False), (MIB, True), (MIB, True)]


def engine_of(pieces: list[tuple[int, bool]]) -> MemoryEngine:
    """Each read gives DATA, in pieces of these lengths again and again, frozen or not."""

    async def read(*_: Any, **__: Any) -> AsyncIterator[Buffer]:
        rest, shapes = memoryview(DATA), cycle(pieces)
        while rest:
            length, is_frozen = next(shapes)
            piece, rest = rest[:length], rest[length:]
            around = b"other" * (length % 2)  # as of a range
            yield freeze([around, piece, around])[0][len(around) :][: len(piece)] if is_frozen else piece

    engine = MemoryEngine()
    engine.read = read
    return engine


@pytest.mark.parametrize("pieces", [FROZEN, MIXED])
def test_through_a_socket_that_is_full_all_the_time(pieces: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    send, taken = Frozen.send, list[int]()

    def counted(*arguments: Any) -> int:
        taken.append(send(*arguments))
        return taken[-1]

    monkeypatch.setattr(Frozen, "send", counted)
    with serving(engine_of(pieces)) as (gateway, wire):
        transport = gateway.running._server.connections[0].transport
        assert transport is not None
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 << 10)
        wire._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 << 10)
        wire.request("PUT", "/bucket/k", DATA)
        wire.send(2 * wire.head("GET", "/bucket/k", {})[0])
        assert eventually(lambda: 0 in taken)  # a client that is quick enough would never let it fill
        assert [wire.answer().body == DATA for _ in range(2)] == [True, True]
    assert sum(taken) > MIB


def test_nothing_goes_past_tls(tmp_path: Path) -> None:
    context, certificate = self_signed(tmp_path)
    with local_gateway(engine_of(MIXED), ssl_context=context) as gateway:
        url = gateway.url.replace("http:", "https:")
        session = boto3.Session(ACCESS_KEY, SECRET_KEY, region_name=REGION)
        s3 = session.client("s3", endpoint_url=url, verify=str(certificate))
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="k", Body=DATA)
        assert s3.get_object(Bucket="bucket", Key="k")["Body"].read() == DATA
        s3.close()


@pytest.mark.parametrize("pieces", [FROZEN, PLAIN])
@pytest.mark.parametrize("leaves", [False, True])
def test_it_ends_for_a_client_that_takes_nothing(pieces: Any, leaves: bool) -> None:
    with serving(engine_of(pieces), send_idle_s=60 if leaves else 0.2) as (gateway, wire), connect(gateway) as stuck:
        wire.request("PUT", "/bucket/k", DATA)
        stuck.send(stuck.head("GET", "/bucket/k", {})[0])
        stuck.wait_for(DATA[:20])
        if leaves:
            stuck.close()
        gateway.close(30.0).result(20)
        assert dict(gateway.running.traffic.requests["GetObject"]) == {499: 1}
        assert leaves or not stuck.answer().complete


def test_who_stops_in_the_last_write_is_not_counted_as_served(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "WRITE_BYTES", len(DATA))
    with serving(engine_of(PLAIN), send_idle_s=0.2) as (gateway, wire), connect(gateway) as stuck:
        wire.request("PUT", "/bucket/k", DATA)
        stuck.send(stuck.head("GET", "/bucket/k", {})[0])
        stuck.wait_for(DATA[:20])
        gateway.close(30.0).result(20)
        assert dict(gateway.running.traffic.requests["GetObject"]) == {499: 1}


def test_a_download_that_waits_for_its_client_keeps_no_request_out() -> None:
    with serving(engine_of(PLAIN), requests_max=1, transfers_max=1) as (gateway, wire), connect(gateway) as stuck:
        wire.request("PUT", "/bucket/k", DATA)
        stuck.send(stuck.head("GET", "/bucket/k", {})[0])
        stuck.wait_for(DATA[:20])
        assert wire.request("GET", "/bucket").status == 200
        assert stuck.answer().body == DATA


def test_a_client_that_goes_on_may_take_longer_than_the_idle_time_for_a_write(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(downloads, "WRITE_BYTES", len(DATA))
    with serving(engine_of(PLAIN), send_idle_s=1.0) as (gateway, wire):
        wire.request("PUT", "/bucket/k", DATA)
        wire._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
        wire.send(wire.head("GET", "/bucket/k", {})[0])
        taken = 0
        while taken < len(DATA):
            data = wire._socket.recv(1 << 17)
            assert data
            taken += len(data)
            time.sleep(len(data) / (5 * MIB))
        assert dict(gateway.running.traffic.requests["GetObject"]) == {200: 1}


def narrowed(gateway: LocalGateway) -> asyncio.Transport:
    """The gateway's end of its only connection, of which sockets hold little from now on."""
    [connection] = gateway.running._server.connections
    assert connection.transport is not None
    connection.transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    return connection.transport


@pytest.mark.parametrize("times", [{"keep_alive_s": 0.5}, {}], ids=["until it is closed", "until its buffer is full"])
def test_a_client_that_takes_no_small_answers_does_not_keep_its_connection(times: dict[str, float]) -> None:
    with serving(MemoryEngine(boards=True), send_idle_s=0.3, **times) as (gateway, wire):
        wire.request("PUT", "/bucket/k", DATA[:30_000])
        transport, get = narrowed(gateway), wire.head("GET", "/bucket/k", {})[0]
        enough = 1 if times else transport.get_write_buffer_limits()[1] + 1
        deadline = time.monotonic() + 20
        while gateway.running._server.connections:
            assert time.monotonic() < deadline
            if not transport.is_closing() and transport.get_write_buffer_size() < enough:
                with contextlib.suppress(ConnectionError):
                    wire.send(get)
            time.sleep(0.05)


def test_a_client_that_takes_its_answers_slowly_keeps_its_connection() -> None:
    with serving(MemoryEngine(boards=True), send_idle_s=1.0) as (gateway, wire):
        wire.request("PUT", "/bucket/k", DATA[:60_000])
        narrowed(gateway)
        wire.send(50 * wire.head("GET", "/bucket/k", {})[0])
        for _ in range(50):
            assert wire.answer().body == DATA[:60_000]
            time.sleep(0.05)
