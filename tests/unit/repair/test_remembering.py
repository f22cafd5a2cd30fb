"""A coordinator that lost the map, or came back with an old one: whoever remembers a later one puts it back."""

from __future__ import annotations

import asyncio

import msgspec
import pytest

from objstore.cluster.port import MAP_KEY, PLAN_KEY, Entry
from objstore.cluster.topology import read_leases
from objstore.model.cluster import View, decode_map, encode_map
from objstore.model.plan import Drain, Plan, encode_plan
from objstore.repair.remembering import put_back
from tests.sim.loop import run
from tests.unit.repair.rig import MappedCluster, Repaired


@pytest.mark.parametrize("loss", ["empty", "old"])
@pytest.mark.parametrize("successor", ["follows already", "comes later"])
def test_the_latest_map_that_anybody_remembers_is_put_back(loss: str, successor: str) -> None:
    """What a node knows is enough: a repairer that was not there asks them before it believes the coordinator."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator = sim.coordinator("")
            first = await coordinator.get(MAP_KEY)
            assert first is not None
            repaired = Repaired(sim)
            await repaired.start("r1")
            if successor == "follows already":
                await repaired.start("r2")
            sim.kill(sim.machines[3])
            survey = await repaired.until(lambda s: s.repair.state == "idle" and s.epoch > 1)
            known = await coordinator.get(MAP_KEY)
            assert known is not None
            assert decode_map(known.value).progress > decode_map(first.value).progress
            repaired.kill(survey.leader)
            if loss == "old":
                assert await coordinator.put(MAP_KEY, first.value) is not None
            else:
                assert await coordinator.delete(MAP_KEY)
            _, lost_at = await coordinator.range(MAP_KEY)
            if successor == "comes later":
                await repaired.start("r3")
            await coordinator.watch(MAP_KEY, lost_at, 60.0)
            found = await coordinator.get(MAP_KEY)
            assert found is not None and found.value == known.value, "the next map is the one that was known"
            await repaired.until(lambda s: s.repair.state == "idle" and s.leader != survey.leader)

    run(main, 8)


@pytest.mark.parametrize("loss", ["empty", "old"])
def test_a_leader_that_stays_the_leader_puts_its_map_back(loss: str) -> None:
    """It may win the lost key of the election again before anything else notices that it was lost."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator = sim.coordinator("")
            first = await coordinator.get(MAP_KEY)
            assert first is not None
            repaired = Repaired(sim)
            await repaired.start("r1")
            sim.kill(sim.machines[3])
            await repaired.until(lambda s: s.repair.state == "idle" and s.epoch > 1)
            known = await coordinator.get(MAP_KEY)
            assert known is not None
            if loss == "old":
                assert await coordinator.put(MAP_KEY, first.value) is not None
            else:
                assert await coordinator.delete(MAP_KEY)
            _, lost_at = await coordinator.range(MAP_KEY)
            await coordinator.watch(MAP_KEY, lost_at, 60.0)
            found = await coordinator.get(MAP_KEY)
            assert found is not None and found.value == known.value

    run(main, 9)


def test_nodes_that_come_late_are_asked_before_the_map_is_changed() -> None:
    """The next leader meets an old map and no node. Two layouts of one epoch would have majorities that do not meet
    (INV-15)."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator = sim.coordinator("")
            first = await coordinator.get(MAP_KEY)
            assert first is not None
            repaired = Repaired(sim)
            await repaired.start("r1")
            sim.kill(sim.machines[3])
            await repaired.until(lambda s: s.repair.state == "idle" and s.epoch == 2)
            repaired.kill("r1")
            names = [machine.name for machine in sim.machines]
            sim.network.blocked |= {(name, "coordinator") for name in names}
            await asyncio.sleep(15)
            assert not await read_leases(coordinator)
            assert await coordinator.put(MAP_KEY, first.value) is not None
            await repaired.start("r2")
            await asyncio.sleep(3)
            assert repaired.repairers["r2"].is_leader
            sim.network.blocked.clear()
            await sim.start_node(sim.machines[3])
            sim.kill(sim.machines[5])
            seen = [(await repaired.map()).newest.epoch]
            while (now := await repaired.map()).next is not None or len(now.current.out) != 1:
                seen.append(now.newest.epoch)
                await asyncio.sleep(0.01)
            assert 2 not in seen, "that one was another layout"

    run(main, 8)


def test_a_plan_that_came_back_with_an_old_map_is_not_carried_out_again() -> None:
    """INV-17: the map names the last plan only, and there may have been others since."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator, peers = sim.coordinator(""), sim.engines[0].peers
            old = await coordinator.get(MAP_KEY)
            assert old is not None
            first = decode_map(old.value)
            now = msgspec.structs.replace(first, current=View(2, first.current.layout), plan="later")
            assert await coordinator.put(MAP_KEY, encode_map(now), expected=old.revision)
            await peers.directory.refresh()
            member = first.nodes[0]
            plan = Plan("earlier", (Drain(member.id, member.name),), "applied")
            assert await coordinator.put(PLAN_KEY, encode_plan(plan), expected=0)
            assert await put_back(coordinator, peers.directory, peers, old)
            assert await coordinator.get(PLAN_KEY) is not None, "only what was read of the map was old"
            revision = await coordinator.put(MAP_KEY, old.value)
            assert revision is not None
            assert await put_back(coordinator, peers.directory, peers, Entry(MAP_KEY, old.value, revision))
            found = await coordinator.get(MAP_KEY)
            assert found is not None and decode_map(found.value) == now
            assert await coordinator.get(PLAN_KEY) is None

    run(main, 8)


def test_a_map_under_recovery_is_left_alone() -> None:
    """INV-13: nodes have refused all older layouts by then. The map that somebody remembers would hold nowhere."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator, peers = sim.coordinator(""), sim.engines[0].peers
            known = await coordinator.get(MAP_KEY)
            assert known is not None
            first = decode_map(known.value)
            claimed = msgspec.structs.replace(first, current=View(0, first.current.layout), recovering=9)
            assert await coordinator.put(MAP_KEY, encode_map(claimed), expected=known.revision)
            shown = await coordinator.get(MAP_KEY)
            assert not await put_back(coordinator, peers.directory, peers, shown)
            assert await coordinator.get(MAP_KEY) == shown

    run(main, 8)
