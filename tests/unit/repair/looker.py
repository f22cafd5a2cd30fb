"""A surveyor of its own on a simulated cluster, with a count of its calls."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable

from objstore.cluster.directory import Directory
from objstore.engine.calls import ask
from objstore.engine.peers import Peers
from objstore.model.ids import NodeId
from objstore.ports import Buffer
from objstore.repair.comparing import digest_of
from objstore.repair.surveyor import Surveyor
from objstore.wire.messages import (
    RegDigested,
    RegDigests,
    Reply,
    Request,
)
from tests.sim.cluster import SimClock, SimCluster
from tests.sim.network import SimTransport
from tests.unit.repair.rig import body


class Counted:
    """Calls to the nodes, counted by kind."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self.is_up = peers.is_up
        self.count: Counter[str] = Counter()
        self.instead: Callable[[NodeId, Request], Reply | None] = lambda node, request: None  # may raise, too

    async def call(
        self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float = 4.0
    ) -> tuple[Reply, bytes | memoryview]:
        self.count[type(request).__name__] += 1
        if (answer := self.instead(node, request)) is not None:
            return answer, b""
        return await self._peers.call(node, request, payload, timeout_s=timeout_s)


class Looker:
    def __init__(self, sim: SimCluster) -> None:
        clock = SimClock(sim.loop)
        self.directory = Directory(sim.coordinator("survey"), clock)
        self.directory.start()
        self.calls = Counted(Peers(self.directory, SimTransport(sim.network, "survey"), clock))
        self.surveyor = Surveyor(self.calls, clock, sim.code)
        self.inventory = self.surveyor.inventory

    async def look(self, times: int = 1) -> None:
        await self.directory.wait_ready(10)
        assert self.directory.topology is not None
        for _ in range(times):
            await self.directory.refresh()
            await self.surveyor.look(self.directory.topology)
            await asyncio.sleep(0.5)


async def put(sim: SimCluster, key: str, size: int) -> None:
    await sim.engines[0].put_object("b", key, body(sim.random.randbytes(size)), size, {})


async def check_records(looker: Looker) -> None:
    """Where owners agree the survey has read what they hold."""
    topology = looker.inventory.topology
    partitions = list(range(topology.map.partitions))
    told = {}
    for node in looker.inventory.live:
        told[node], _ = await ask(looker.calls, node, RegDigests(partitions), RegDigested, timeout_s=4.0)
    compared = 0
    for partition in partitions:
        owners = topology.meta_view(partition).sets[0]
        held = {(told[node].counts[partition], told[node].digests[partition]) for node in owners}
        records = looker.inventory.records.get(partition, {})
        read = await digest_of(records)
        if len(held) == 1:
            assert held == {read}, partition
            compared += bool(records)
    assert compared
