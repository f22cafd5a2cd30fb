"""Lists of a bucket that holds still ask nobody, and show all the same what others write (INV-32)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from objstore.engine.peers import Peers
from objstore.engine.vouching import TRUSTED_S
from objstore.wire.messages import RegPages, Request
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

KEYS = [f"k{number:02d}" for number in range(20)]


class Lister:
    """The first gateway; the second one writes."""

    def __init__(self, sim: SimCluster, asked: list[Request]) -> None:
        self.sim = sim
        self._asked = asked

    async def put(self, key: str, bucket: str = "b") -> None:
        await self.sim.engines[1].put_object(bucket, key, body(b"x"), 1, {})

    async def look(self) -> tuple[list[str], bool]:
        """The keys, and whether a node was asked for them."""
        self._asked.clear()
        return (await self.sim.engines[0].list_objects("b")).keys, bool(self._asked)

    async def settle(self) -> None:
        """Pages are read, kept, and vouched for."""
        await asyncio.sleep(0.5)
        for _ in range(4):
            await self.look()
        assert not (await self.look())[1]


Script = Callable[[Lister], Awaitable[None]]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[[Script], None]:
    asked: list[Request] = []
    call = Peers.call

    def counted(self: Peers, node: Any, request: Request, *rest: Any, **options: Any) -> Any:
        if isinstance(request, RegPages):
            asked.append(request)
        return call(self, node, request, *rest, **options)

    async def main(script: Script) -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            lister = Lister(sim, asked)
            await sim.engines[1].create_bucket("b")
            for key in KEYS:
                await lister.put(key)
            await lister.settle()
            await script(lister)

    monkeypatch.setattr(Peers, "call", counted)
    return lambda script: run(lambda: main(script), 1)


def test_each_write_of_another_gateway_is_in_the_next_list(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await lister.put("new")
        assert await lister.look() == ([*KEYS, "new"], True)
        await lister.settle()
        await lister.sim.engines[1].delete_object("b", KEYS[0])
        assert await lister.look() == ([*KEYS[1:], "new"], True)

    play(script)


def test_writes_to_another_bucket_cost_no_question(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await lister.sim.engines[1].create_bucket("other")
        await lister.put("first", "other")
        await lister.settle()
        await lister.put("second", "other")
        assert await lister.look() == (KEYS, False)

    play(script)


def test_nodes_are_asked_again_after_a_while(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await asyncio.sleep(TRUSTED_S)
        assert await lister.look() == (KEYS, True)
        assert await lister.look() == (KEYS, False)

    play(script)


@pytest.mark.parametrize("event", ["fence", "end", "next life"])
def test_boards_do_not_vouch_after(event: str, play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        sim = lister.sim
        assert sim.boards is not None
        for machine in sim.machines:
            assert machine.service is not None
            if event == "fence":
                machine.service._registers.changed.forget()
            elif event == "end":
                sim.boards.end(machine.name)
            else:
                sim.boards.offer(machine.name, machine.service.id)
        assert await lister.look() == (KEYS, True)

    play(script)
