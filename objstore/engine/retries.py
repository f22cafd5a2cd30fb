"""When an operation on a register tries again, and under how high a ballot. Nothing here decides what becomes of it.

Among processes that write one key without a pause, the oldest operation is to win. So the ballot of who has lost is
ahead of the clock, the more the longer he has waited: younger ones are refused, and pause for as long as his round
takes (as in wound-wait: Rosenkrantz, Stearns and Lewis, 1978). Pauses hardly grow: if they doubled, whoever won last
would keep the key.
"""

from __future__ import annotations

import asyncio
import contextlib
from math import sqrt
from typing import Final

from objstore.engine.listing import LOST_PAUSE_S
from objstore.engine.peers import Peers
from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.model.records import RegisterKey
from objstore.placement.topology import Topology
from objstore.ports import Clock, Random
from objstore.register.proposer import Retry
from objstore.register.quorum import members

ROUND_S_MIN: Final = 0.004  # a round is taken to last so long at least
PAUSE_S_MAX: Final = 0.25  # on average
LEAD_SHARE: Final = 0.25  # of the time that an operation has waited
LEAD_MS_MAX: Final = 1000  # to everything else it is a clock that is so much ahead; less than `reserving.BACK_MS`


class Retries:
    """`deadline`, monotonic: OPERATION_TIMEOUT_S after the operation began."""

    def __init__(self, peers: Peers, clock: Clock, random: Random) -> None:
        self._peers = peers
        self._clock = clock
        self._random = random

    def lead_ms(self, deadline: float) -> int:
        """For the ballot after a lost race."""
        waited_s = limits.OPERATION_TIMEOUT_S - (deadline - self._clock.monotonic())
        return min(int(1000 * LEAD_SHARE * waited_s), LEAD_MS_MAX)

    async def pause(
        self, why: Retry, attempt: int, deadline: float, key: RegisterKey, topology: Topology, round_s: float
    ) -> None:
        """Wait before another attempt than that under `topology`; QuorumLost near the deadline, or with too many gone.
        `round_s`: what a write usually takes."""
        pause, partition = LOST_PAUSE_S, topology.partition_of_register(key)
        if why is Retry.STALE:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(0.0, deadline - self._clock.monotonic())):
                    await self._peers.refresh(topology, partition)
            is_later = self._peers.topology.meta_view(partition).tag > topology.meta_view(partition).tag
            pause = 0.0 if is_later else min(ROUND_S_MIN * 2**attempt, LOST_PAUSE_S)  # there may be none for a while
        elif why is Retry.CONTENDED:
            pause = min(2 * max(round_s, ROUND_S_MIN) * sqrt(attempt), PAUSE_S_MAX) * self._random.uniform(0.5, 1.5)
        left_s = deadline - self._clock.monotonic()
        latest = self._peers.topology
        sets = latest.meta_view(latest.partition_of_register(key)).sets
        if pause >= left_s or (
            why is Retry.LOST and self._peers.is_hopeless(sets, limits.OPERATION_TIMEOUT_S - left_s)
        ):
            missing = [latest.node(node).name for node in members(sets) if not self._peers.is_up(node)]
            tail = f"; not answering: {', '.join(missing)}" if missing else ""
            raise QuorumLost(f"no majority of the key's replicas agreed in time ({why.value}){tail}")
        await asyncio.sleep(pause)
