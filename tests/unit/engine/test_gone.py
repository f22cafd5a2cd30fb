"""Requests wait for nodes that may be back in a moment, and not each anew for those that have long been gone."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from objstore.engine.peers import GONE_S, LAST_TRY_S
from objstore.model import limits
from objstore.model.errors import QuorumLost
from tests.sim.cluster import TTL_S, SimCluster
from tests.sim.loop import run
from tests.sim.network import NetworkFaults
from tests.unit.repair.rig import MappedCluster, body, get

DATA = bytes(200_000)
Step = Callable[[], Awaitable[object]]
HARMS: dict[str, Callable[[SimCluster, int], None]] = {
    "killed": lambda sim, number: sim.kill(sim.machines[number]),
    "dark": lambda sim, number: sim.kill(sim.machines[number], dark=True),
    "paused": lambda sim, number: sim.pause(sim.machines[number]),
}


def with_steps(case: Callable[[SimCluster, dict[str, Step]], Awaitable[None]]) -> None:
    """Of six nodes the first four are needed for each of them."""

    async def main() -> None:
        async with MappedCluster(3, nodes=6, gateways=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", body(DATA), len(DATA), {})
            bucket = await engine._buckets.get("b")

            async def read_shards() -> None:
                async for _ in engine.read(info, 0, len(DATA)):
                    pass

            steps: dict[str, Step] = {
                "read": lambda: engine.get_bucket(f"b{sim.random.random()}"),
                "change": lambda: engine.create_bucket(f"b{sim.random.random()}"),
                "list": engine.bucket_entries,
                "read shards": read_shards,
                "write shards": lambda: engine._objects.store(bucket, "b", "k", body(DATA), len(DATA), {}, None),
            }
            await case(sim, steps)

    run(main, 3)


async def failing_s(steps: dict[str, Step]) -> dict[str, float]:
    """All at once."""
    now = asyncio.get_running_loop().time

    async def one(step: Step) -> float:
        began = now()
        with pytest.raises(QuorumLost):
            await step()
        return now() - began

    return dict(zip(steps, await asyncio.gather(*map(one, steps.values())), strict=True))


@pytest.mark.parametrize("harm", HARMS)
def test_the_first_requests_fail_in_time_and_later_ones_soon(harm: str) -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        for number in range(4):
            HARMS[harm](sim, number)
        first = await failing_s(steps)
        assert 2 < min(first.values()) and max(first.values()) < limits.OPERATION_TIMEOUT_S + LAST_TRY_S, first
        later = await failing_s(steps)
        assert max(later.values()) < 4 * LAST_TRY_S, later

    with_steps(case)


def test_a_gateway_that_has_never_seen_them_does_not_wait_for_ever() -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        for machine in sim.machines[:4]:
            sim.kill(machine)
        await asyncio.sleep(TTL_S + 1)
        sim.engines[0].peers._addresses.clear()
        await failing_s(steps)
        assert max((await failing_s(steps)).values()) < 4 * LAST_TRY_S

    with_steps(case)


def test_a_short_absence_is_waited_out_and_who_was_gone_counts_at_once() -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        async def start_after(seconds: float) -> None:
            await asyncio.sleep(seconds)
            await asyncio.gather(*map(sim.start_node, sim.machines[:4]))

        for away_s, asked_s in ((TTL_S + GONE_S - 1, TTL_S + 0.5), (60, 60)):
            for machine in sim.machines[:4]:
                sim.kill(machine)
            starting = asyncio.create_task(start_after(away_s))
            await asyncio.sleep(asked_s)
            await asyncio.gather(starting, steps["change"](), steps["list"]())

    with_steps(case)


def test_who_answers_without_a_lease_has_all_his_time() -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        for machine in sim.machines:
            assert machine.heartbeat is not None
            await machine.heartbeat.close()
        await asyncio.sleep(60)
        for stall_s in (1.5, 3.5):  # before it was ever asked without one, and afterwards
            for machine in sim.machines:
                sim.pause(machine)
                sim.loop.call_later(stall_s, sim.resume, machine)
            await asyncio.gather(steps["change"](), steps["list"](), steps["read shards"]())
        assert await get(sim.engines[0], "b", "k") == DATA

    with_steps(case)


def test_who_was_gone_is_back_though_he_answers_slowly_and_has_no_lease() -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        for machine in sim.machines:
            assert machine.heartbeat is not None
            await machine.heartbeat.close()
            sim.pause(machine)
        await failing_s(steps)
        await asyncio.sleep(60)
        sim.network.faults = NetworkFaults(delay_s=(0.3, 0.35))
        for machine in sim.machines:
            sim.resume(machine)
        await asyncio.gather(steps["list"](), return_exceptions=True)
        await asyncio.sleep(1)
        await steps["list"]()

    with_steps(case)


def test_nobody_is_gone_while_the_coordinator_cannot_say_that_he_is_back() -> None:
    async def case(sim: SimCluster, steps: dict[str, Step]) -> None:
        peers = sim.engines[0].peers
        sim.kill(sim.machines[0])
        await steps["write shards"]()
        await asyncio.sleep(TTL_S + GONE_S + 1)
        assert sum(map(peers.is_gone, peers.topology.node_ids)) == 1
        sim.stop("coordinator")
        await asyncio.sleep(30)
        assert not any(map(peers.is_gone, peers.topology.node_ids))

    with_steps(case)
