"""Gateways that write one key without a pause take turns. Times are those of the simulation."""

from __future__ import annotations

import asyncio

import pytest

from objstore.engine.engine import Engine
from objstore.engine.reserving import BACK_MS
from objstore.engine.retries import LEAD_MS_MAX
from objstore.model.clock import Ballot
from objstore.model.cluster import ErasureCode
from objstore.register.change import Outcome
from tests.sim.ambush.counting import Counter
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.network import NetworkFaults

NEAR, FAR = (0.0005, 0.002), (0.009, 0.012)  # seconds, one way


@pytest.mark.parametrize(
    ("gateways", "delay_s", "skew_ms", "seconds", "longest_s"),
    [(8, NEAR, 0, 2, 0.4), (2, NEAR, 50, 2, 0.4), (4, FAR, 0, 8, 1.2)],
)
def test_none_waits_long_and_ballots_stay_near_the_clock(
    gateways: int, delay_s: tuple[float, float], skew_ms: int, seconds: int, longest_s: float
) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=4, code=ErasureCode(2, 1), gateways=gateways, repairer_count=1) as sim:
            sim.network.faults, key, now = NetworkFaults(delay_s=delay_s), Counter(sim).key, sim.loop.time
            clock = sim.clocks["gateway1"]
            clock.skew_ms, end = skew_ms, now() + seconds

            def stamped(ballot: bytes) -> bytes:
                assert (Ballot.unpack(ballot).time >> 16) <= clock.wall_ms() + LEAD_MS_MAX < clock.wall_ms() + BACK_MS
                return b"x"

            async def write(engine: Engine) -> None:
                while (began := now()) < end:
                    await engine.registers.change(key, lambda _: Outcome(b"", b"x", stamped=stamped))
                    assert now() - began < longest_s

            await asyncio.gather(*map(write, sim.engines))

    run(main, 1)
