"""A gateway that lists and reads a bucket which another writes, and what it asks of nodes for that."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from objstore.engine.peers import Peers
from objstore.engine.vouching import TRUSTED_S
from objstore.model.errors import NoSuchKey
from objstore.wire.messages import RegPages, RegPrepare, RegReads, Request
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

KEYS = [f"k{number:02d}" for number in range(20)]


class Lister:
    """The first gateway; the second one writes."""

    def __init__(self, sim: SimCluster, asked: list[Request]) -> None:
        self.sim = sim
        self.engine = sim.engines[0]
        self.asked = asked

    async def put(self, key: str, bucket: str = "b", data: bytes = b"x") -> None:
        await self.sim.engines[1].put_object(bucket, key, body(data), len(data), {})

    async def look(self, prefix: str = "") -> tuple[list[str], bool]:
        """The keys, and whether a node was asked for them."""
        self.asked.clear()
        return (await self.sim.engines[0].list_objects("b", prefix=prefix)).keys, bool(self.asked)

    async def settle(self, look: Callable[[], Awaitable[tuple[list[str], bool]]] | None = None) -> None:
        """Pages are read and kept, and the next poll is not due for a while."""
        look = look or self.look
        for _ in range(2):
            await asyncio.sleep(TRUSTED_S)
            for _ in range(4):
                await look()
                await asyncio.sleep(0.02)
        assert not (await look())[1]

    async def read(self, key: str) -> tuple[bytes | None, int]:
        """Its bytes, and how many nodes were asked."""
        self.asked.clear()
        try:
            return (await self.engine.head_object("b", key)).data, len(self.asked)
        except NoSuchKey:
            return None, len(self.asked)

    async def listed(
        self, meanwhile: Callable[[], Awaitable[None]] | None = None, prefix: str = ""
    ) -> tuple[list[str], bool]:
        """The keys, and whether they were kept."""
        made = []

        async def make() -> bytes:
            if meanwhile is not None:
                await meanwhile()
            made.append(await self.engine.list_objects("b", prefix=prefix))
            return " ".join(made[0].keys).encode()

        return (await self.engine.listed("b", prefix, prefix, make)).decode().split(), not made


Script = Callable[[Lister], Awaitable[None]]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[[Script], None]:
    asked: list[Request] = []
    named = Peers._named

    def counted(self: Peers, node: Any, request: Request) -> Any:
        if isinstance(request, RegPages | RegReads | RegPrepare):
            asked.append(request)
        return named(self, node, request)

    async def main(script: Script) -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            lister = Lister(sim, asked)
            await sim.engines[1].create_bucket("b")
            for key in KEYS:
                await lister.put(key)
            await lister.settle()
            await script(lister)

    monkeypatch.setattr(Peers, "_named", counted)
    return lambda script: run(lambda: main(script), 1)
