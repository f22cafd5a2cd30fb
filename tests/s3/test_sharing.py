"""Connections that change hands between the processes of a gateway, here at every request that lets them.

A client that is quicker than the server's own end of a request keeps its connection where it is: so tests go on until
enough have changed hands.
"""

from __future__ import annotations

import asyncio
import os
import random
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle
from typing import NamedTuple

import pytest

import gateway.sharing
from gateway.server import RunningGateway, help_gateway
from gateway.sharing import surplus
from objstore.adapters import handover
from objstore.adapters.handover import Line
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, SETTINGS, LocalGateway, local_gateway
from tests.s3.memory_engine import MemoryEngine
from tests.s3.wire import Wire


class Pair(NamedTuple):
    first: LocalGateway
    helper: RunningGateway

    def wire(self) -> Wire:
        return Wire(self.first.host, self.first.port, ACCESS_KEY, SECRET_KEY)

    def served(self) -> tuple[int, int]:
        """Requests of each, answered. Counted where they are served: the last one is, once its answer has left."""

        async def count() -> tuple[int, int]:
            return _count(self.first.running), _count(self.helper)

        return asyncio.run_coroutine_threadsafe(count(), self.first.loop).result(10)


def _count(running: RunningGateway) -> int:
    return sum(sum(by_status.values()) for by_status in running.traffic.requests.values())


@pytest.fixture
def pair(monkeypatch: pytest.MonkeyPatch) -> Iterator[Pair]:
    monkeypatch.setattr(gateway.sharing, "WINDOW_S", 0.001)
    monkeypatch.setattr(gateway.sharing, "surplus", lambda *_, **__: 1_000_000)
    engine = MemoryEngine()
    with local_gateway(engine) as first:

        async def join() -> RunningGateway:
            here, there = map(Line, handover.pair())
            first.running.share(here)
            helper = help_gateway(engine, SETTINGS, first.running.address, there)
            await asyncio.sleep(0.05)  # both have heard of each other
            return helper

        helper = asyncio.run_coroutine_threadsafe(join(), first.loop).result(10)
        yield Pair(first, helper)
        asyncio.run_coroutine_threadsafe(helper.close(1.0), first.loop).result(10)


def test_a_client_notices_nothing(pair: Pair) -> None:
    sizes = cycle((0, 1, 5_000, 300_000, 3_000_000))
    requests = 1
    with pair.wire() as wire:
        assert wire.request("PUT", "/shared").status == 200
        while requests < 80 or min(pair.served()) < 30:
            body = os.urandom(next(sizes))
            assert wire.request("PUT", "/shared/one", body).status == 200
            assert wire.request("HEAD", "/shared/one").headers["content-length"] == str(len(body))
            assert wire.request("GET", "/shared/one").body == body
            assert wire.request("DELETE", "/shared/one").status == 204
            requests += 4
    assert sum(pair.served()) == requests


def test_many_connections_change_hands_at_a_time(pair: Pair) -> None:
    with pair.wire() as wire:
        wire.request("PUT", "/shared")

    def use(seed: int) -> None:
        dice = random.Random(seed)
        with pair.wire() as wire:
            for number in range(60):
                body = dice.randbytes(dice.choice((10, 70_000)))
                assert wire.request("PUT", f"/shared/{seed}-{number}", body).status == 200
                assert wire.request("GET", f"/shared/{seed}-{number}").body == body

    rounds = 0
    with ThreadPoolExecutor(8) as threads:
        while min(pair.served()) < 200:
            list(threads.map(use, range(8)))
            rounds += 1
    assert sum(pair.served()) == 1 + 960 * rounds


def test_requests_that_come_together_are_answered_in_order(pair: Pair) -> None:
    with pair.wire() as wire:
        wire.request("PUT", "/shared")
        for number in range(6):
            wire.request("PUT", f"/shared/{number}", b"%d" % number)
        heads = [wire.head("GET", f"/shared/{number}", {})[0] for number in range(6)]
        wire.send(heads[0] + heads[1] + heads[2][:50])  # where the third begins nobody could tell the other process
        assert [wire.answer().body for _ in range(2)] == [b"0", b"1"]
        wire.send(heads[2][50:])
        assert wire.answer().body == b"2"
        for number in (3, 4, 5):
            wire.send(heads[number])
            assert wire.answer().body == b"%d" % number


def test_a_body_that_waits_to_be_asked_for_goes_to_who_asks(pair: Pair) -> None:
    with pair.wire() as wire:
        wire.request("PUT", "/shared")
        for number in range(6):
            wire.send(wire.head("PUT", f"/shared/{number}", {"content-length": "5", "expect": "100-continue"})[0])
            assert wire.answer().status == 100
            wire.send(b"hello")
            assert wire.answer("PUT").status in (200, 400)  # its hash is that of an empty body
            assert wire.request("GET", "/shared/none").status == 404


def test_who_loses_its_helper_serves_alone(pair: Pair) -> None:
    with pair.wire() as wire:
        wire.request("PUT", "/shared")
        wire.request("PUT", "/shared/one", b"1")
    asyncio.run_coroutine_threadsafe(pair.helper.close(1.0), pair.first.loop).result(10)
    before = pair.served()
    with pair.wire() as wire:
        for _ in range(10):
            assert wire.request("GET", "/shared/one").body == b"1"
    assert pair.served() == (before[0] + 10, before[1])


def test_work_goes_to_who_has_less_and_comes_back_when_there_is_little() -> None:
    assert surplus(0.5, 0.0, 16, helps=False) == 0, "it keeps up"
    assert surplus(0.9, 0.0, 16, helps=False) == 8
    assert surplus(0.9, 0.8, 16, helps=False) == 0
    assert surplus(0.9, 0.0, 1, helps=False) == 1
    assert surplus(0.9, 0.0, 8, helps=True) == 0
    assert surplus(0.3, 0.2, 8, helps=True) == 8


def test_a_connection_that_is_on_its_way_to_a_process_that_stops_is_served() -> None:
    async def main() -> None:
        loop, taken = asyncio.get_running_loop(), asyncio.Queue[bytes]()
        giver, taker = map(Line, handover.pair())
        ends = [socket.socketpair() for _ in range(2)]
        early, late = [(await loop.connect_accepted_socket(asyncio.Protocol, ours))[0] for ours, _ in ends]

        class Served(asyncio.Protocol):
            def __init__(self, begin: bytes) -> None:
                self._begin = begin

            def connection_made(self, transport: asyncio.BaseTransport) -> None:
                transport.close()

            def connection_lost(self, exc: Exception | None) -> None:
                taken.put_nowait(self._begin)

        taker.listen(lambda message: None, Served)
        giver.say(b"\0")
        assert giver.give(early, b"GET")
        taker.close()
        assert not giver.give(late, b"PUT") and not late.is_closing()
        assert await asyncio.wait_for(taken.get(), 10) == b"GET"
        late.close()
        giver.close()
        for _, theirs in ends:
            theirs.close()

    asyncio.run(main())
