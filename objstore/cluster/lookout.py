"""What a gateway or repairer finds out about the nodes by itself, and says in its lease.

Whoever makes a status asks the nodes from where it is. That this process does not reach one of them, that one is slow
with its work, or that its own clock is wrong, only this process can tell. One thing is decided by it: a repairer that
does not reach the nodes lets another one lead.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

from objstore.cluster.directory import Directory
from objstore.cluster.known import leases_of
from objstore.cluster.port import REPAIRERS, Coordinator
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.ports import Clock, Transport
from objstore.pulse import pause
from objstore.wire.messages import Ping, Pong

LOOK_S = 10.0
AGAIN_S = 1.0  # while a node does not answer
PATIENCE_S = 1.0
MISSED = 3  # looks in a row: a node that was just stopped loses its lease meanwhile
CLOCK_STEP_MS = 1000  # less is not worth a new lease

SlowNodes = Callable[[], Mapping[str, tuple[str, ...]]]
"""As `Peers.slow_nodes`."""


class Lookout:
    def __init__(self, directory: Directory, transport: Transport, clock: Clock, slow: SlowNodes) -> None:
        self._slow = slow
        self._directory = directory
        self._transport = transport
        self._clock = clock
        self._missed: dict[NodeId, int] = {}  # looks in a row
        self._unreached: dict[str, str] = {}  # by name: why
        self._clock_ms = 0

    def found(self) -> dict[str, Any]:
        """As fields of `GatewayLease`."""
        names = tuple(sorted(self._unreached))
        why = self._unreached[names[0]] if names else ""
        return {"unreached": names, "unreached_why": why, "clock_ms": self._clock_ms, "slow": self._slow()}

    async def gives_way(self, coordinator: Coordinator, name: str) -> bool:
        """Most nodes do not answer this repairer, called `name`, and fewer are silent for another one."""
        if 2 * len(self._unreached) <= len(self._directory.nodes):
            return False
        entries, _ = await coordinator.range(REPAIRERS)
        others = [one for one in leases_of(entries) if one.name != name]
        return any(len(one.unreached) < len(self._unreached) for one in others)

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await self._look()
            await pause(AGAIN_S if self._missed or not self._directory.nodes else LOOK_S)

    async def _look(self) -> None:
        leases = list(self._directory.nodes.values())
        answers = await asyncio.gather(*(self._ask(lease.address) for lease in leases))
        silent = [(lease, why) for lease, why in zip(leases, answers, strict=True) if isinstance(why, str)]
        self._missed = {lease.id: self._missed.get(lease.id, 0) + 1 for lease, _ in silent}
        self._unreached = {lease.name: why for lease, why in silent if self._missed[lease.id] >= MISSED}
        if clocks := sorted(answer for answer in answers if isinstance(answer, int)):
            clock_ms = clocks[len(clocks) // 2]
            if abs(clock_ms - self._clock_ms) >= CLOCK_STEP_MS:
                self._clock_ms = clock_ms

    async def _ask(self, address: str) -> int | str:
        """Our clock minus that of this node, in the middle of the call; or why there is no answer."""
        before = self._clock.wall_ms()
        try:
            pong, _ = await self._transport.call(address, Ping(), timeout_s=PATIENCE_S)
        except ObjstoreError as error:
            return str(error) or type(error).__name__
        assert isinstance(pong, Pong)
        return (before + self._clock.wall_ms()) // 2 - pong.wall_ms
