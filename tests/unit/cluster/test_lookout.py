"""What a process finds out about the nodes by itself: whom it does not reach, and how wrong its clock is."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from objstore.cluster.directory import Directory
from objstore.cluster.lookout import AGAIN_S, LOOK_S, MISSED, Lookout
from objstore.cluster.port import NODES, REPAIRERS
from objstore.cluster.store import CoordinatorStore
from objstore.model.cluster import GatewayLease, NodeLease, encode_lease
from objstore.model.errors import Unreachable
from objstore.model.ids import NodeId
from objstore.ports import Buffer
from objstore.wire.messages import Ping, Pong, Reply, Request
from tests.sim.coordinator import LocalCoordinator
from tests.sim.loop import run
from tests.unit.engine.test_peers import LoopClock

NAMES = ("n1", "n2", "n3")


class Nodes:
    """The Transport port, as far as it is used here. `ahead_ms`: of each clock."""

    def __init__(self, clock: LoopClock) -> None:
        self.clock = clock
        self.silent: set[str] = set()
        self.ahead_ms = dict.fromkeys(NAMES, 0)

    async def call(
        self, address: str, request: Request, payload: Buffer = b"", *, timeout_s: float
    ) -> tuple[Reply, bytes | memoryview]:
        assert isinstance(request, Ping)
        if address in self.silent:
            raise Unreachable(f"{address}: silence")
        return Pong(address, "node", address, self.clock.wall_ms() + self.ahead_ms[address]), b""


@asynccontextmanager
async def looking_out() -> AsyncIterator[tuple[Lookout, Nodes, LocalCoordinator]]:
    """Of a process in a cluster of three nodes."""
    clock = LoopClock()
    store = LocalCoordinator(CoordinatorStore(), clock)
    for name in NAMES:
        await store.put(NODES + name, encode_lease(NodeLease(NodeId(name), name, "z", name, 1, 0, 1, 0, "1")))
    directory, nodes = Directory(store, clock), Nodes(clock)
    lookout = Lookout(directory, nodes, clock, dict)  # type: ignore[arg-type]
    directory.start()
    looking = asyncio.create_task(lookout.run())
    yield lookout, nodes, store
    looking.cancel()
    await asyncio.gather(looking, return_exceptions=True)
    await directory.close()


def test_who_does_not_answer_for_a_while_and_a_clock_that_is_wrong_are_told() -> None:
    async def main() -> None:
        async with looking_out() as (lookout, nodes, _):
            nothing = {"unreached": (), "unreached_why": "", "clock_ms": 0, "slow": {}}
            await asyncio.sleep(2 * LOOK_S)
            assert lookout.found() == nothing

            nodes.silent = {"n2"}
            nodes.ahead_ms = {"n1": 600_000, "n2": 0, "n3": 600_000}
            await asyncio.sleep(1.5 * AGAIN_S)
            assert lookout.found() == {**nothing, "clock_ms": -600_000}, "one look says nothing of n2"
            await asyncio.sleep(MISSED * AGAIN_S)
            assert lookout.found() == {
                **nothing,
                "unreached": ("n2",),
                "unreached_why": "n2: silence",
                "clock_ms": -600_000,
            }

            nodes.silent, nodes.ahead_ms = set(), dict.fromkeys(NAMES, 0)
            await asyncio.sleep(2 * AGAIN_S)
            assert lookout.found() == nothing

    run(main, 1)


def test_a_repairer_gives_way_only_to_one_that_reaches_more() -> None:
    async def main() -> None:
        async with looking_out() as (lookout, nodes, store):

            async def put(name: str, *unreached: str) -> None:
                await store.put(
                    REPAIRERS + name, encode_lease(GatewayLease(name, name, "", 1, "1", unreached=unreached))
                )

            async def after(*silent: str) -> bool:
                nodes.silent = set(silent)
                await asyncio.sleep(LOOK_S + (MISSED + 1) * AGAIN_S)
                return await lookout.gives_way(store, "r1")

            await put("r1")  # what it said of itself before
            await store.put(REPAIRERS + "r3", b"\xc1")  # cannot be read
            assert not await after("n1", "n2", "n3"), "it is alone, and may reach them soon"
            await put("r2", "n1", "n2", "n3")
            assert not await after("n1", "n2", "n3"), "the other one can do no more"
            await put("r2", "n1")
            assert await after("n1", "n2", "n3")
            assert await after("n1", "n2")
            assert not await after("n1"), "it can do most of what there is"

    run(main, 1)
