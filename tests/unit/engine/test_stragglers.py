"""A node that is always late is gone round while it is; not one that was late once, or with all others."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

import pytest

from objstore.engine import scattering
from objstore.engine.stragglers import LASTING_S, PAUSE_MAX_S, REMEMBERED_S, STRIKES, Stragglers
from objstore.model.errors import Overloaded
from objstore.model.ids import NodeId
from objstore.node.service import _Handler
from objstore.ports import Buffer, Payload
from objstore.wire.messages import FragCommit, FragPut, FragRead, Ping, Reply
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.engine.test_writing import shards_of
from tests.unit.repair.rig import body, get


def took(*seconds: float) -> dict[NodeId, float]:
    return dict(zip(map(NodeId, "abcdef"), seconds, strict=False))


A_LATE, EVEN = took(1.1, 0.1, 0.1, 0.1), took(0.1, 0.1, 0.1, 0.1)


def after(*rounds: dict[NodeId, float]) -> list[NodeId]:
    stragglers = Stragglers(0.1)
    for number, one in enumerate(rounds):
        stragglers.compare(one, 2 * number, 2 * number + 2)
    return stragglers.left_out(2 * len(rounds))


def test_it_takes_more_rounds_in_which_a_node_is_late_than_such_in_which_it_is_not() -> None:
    assert after(A_LATE, A_LATE, A_LATE) == ["a"]
    assert after(A_LATE, A_LATE) == after(*[A_LATE, EVEN] * 9) == []
    assert after(*[took(1, 1, 0.1, 0.1, 0.1, 0.1)] * 3) == ["a", "b"]


@pytest.mark.parametrize("one", [took(9, 9, 9, 9), took(9, 9, 9, 1), took(2.5, 1, 1, 1), took(0.09, 0, 0, 0), took(9)])
def test_nobody_is_late_with_most_others_or_by_little(one: dict[NodeId, float]) -> None:
    assert after(*[one] * 9) == []


def test_one_hiccup_is_one_strike_however_many_writes_it_delays() -> None:
    stragglers = Stragglers(0.1)
    for number in range(50):
        stragglers.compare(A_LATE, number / 100, 1 + number / 100)
    assert stragglers.left_out(2) == []


def test_it_is_tried_again_and_one_strike_is_enough_though_the_first_in_its_queue_were_quick() -> None:
    stragglers = Stragglers(0.1)
    for number in range(STRIKES):
        stragglers.compare(A_LATE, 2 * number, 2 * number + 2)
    assert stragglers.left_out(25) and not stragglers.left_out(27)
    for _ in range(5):
        stragglers.compare(EVEN, 27, 27.1)
    stragglers.compare(took(99, 1, 1, 1), 27, 126)
    assert stragglers.left_out(125 + PAUSE_MAX_S) and not stragglers.left_out(126 + PAUSE_MAX_S)


def test_only_who_stays_slow_is_worth_a_word_and_not_for_ever() -> None:
    stragglers, told = Stragglers(0.1), []
    for second in (*range(STRIKES), *range(100, 120)):  # a hiccup; much later for good
        stragglers.compare(took(0.2, 0, 0), second, second + 0.2)
        told += [second] * len(stragglers.lasting(second + 0.5))
    assert told == list(range(100 + int(LASTING_S), 120))
    assert stragglers.lasting(120 + REMEMBERED_S) and not stragglers.lasting(125 + REMEMBERED_S)
    for second in range(124, 124 + STRIKES):
        stragglers.compare(EVEN, second, second + 0.1)
    assert not stragglers.lasting(130)


class Rig:
    """One node takes `delay_s` longer for each shard."""

    def __init__(self, sim: SimCluster, size: int) -> None:
        self.sim, self.engine, self.data = sim, sim.engines[0], sim.random.randbytes(size)
        self.machine = sim.machines[1]  # of seven in three zones, it is in one with two
        self.delay_s, self.count = 1.0, 0
        service = self.machine.service
        assert service is not None
        self.slow = service.id
        for kind in (FragPut, FragCommit, FragRead):
            service._quick.pop(kind, None)
            service._handlers[kind] = self.slowly(service._handlers[kind])

    def slowly(self, handler: _Handler) -> _Handler:
        async def handle(request: Any, payload: Buffer) -> tuple[Reply, Payload]:
            await asyncio.sleep(self.delay_s)
            return await handler(request, payload)

        return handle

    async def put(self) -> tuple[float, dict[NodeId, int], bool]:
        """How long it took, who has which shard, and whether all are at home. None is absent."""
        self.count, now = self.count + 1, asyncio.get_running_loop().time
        began = now()
        [blob] = (await self.engine.put_object("b", f"k{self.count}", body(self.data), len(self.data), {})).blobs
        took_s, topology = now() - began, self.engine.peers.topology
        found = {node: shards[0] for node, shards in (await shards_of(self.engine.peers, blob, 0)).items() if shards}
        assert sorted(found.values()) == list(range(6)) and not blob.absent
        owners = topology.data_owners(topology.partition_of_blob(blob.id, 0))
        return took_s, found, found == {node: shard for shard, node in enumerate(owners)}

    async def get_to_know(self) -> None:
        """Until then each shard stays at home."""
        for _ in range(STRIKES):
            while True:
                _, found, is_at_home = await self.put()
                assert is_at_home
                if self.slow in found:
                    break


def with_rig(case: Callable[[Rig], Coroutine[Any, Any, None]], size: int = 300_000, **shape: Any) -> None:
    async def main() -> None:
        async with SimCluster(4, repairer_count=1, **shape) as sim:
            await sim.engines[0].create_bucket("b")
            sim.loop.kill("repairer1")
            await case(Rig(sim, size))

    run(main, 4)


@pytest.mark.parametrize("size", first_of(1, [300_000, 9_000_000]))
def test_writes_go_round_a_straggler_until_it_is_quick_again(size: int) -> None:
    async def case(rig: Rig) -> None:
        await rig.get_to_know()
        later = [await rig.put() for _ in range(4)]
        assert all(took_s < rig.delay_s / 2 and rig.slow not in found for took_s, found, _ in later)
        assert rig.engine.diverted == {rig.machine.name: sum(not is_at_home for _, _, is_at_home in later)}
        await asyncio.sleep(LASTING_S)
        assert not rig.engine.peers.slow_nodes(), "it may have been a hiccup"
        await asyncio.sleep(15)
        while rig.slow not in (await rig.put())[1]:
            pass
        assert rig.engine.peers.slow_nodes() == {rig.machine.name: ("writes",)}
        rig.delay_s = 0.0
        await asyncio.sleep(PAUSE_MAX_S)
        assert not rig.engine.peers.slow_nodes()
        assert all([(await rig.put())[2] for _ in range(3)])

    with_rig(case, size, nodes=8)


def test_repair_carries_home_what_others_took() -> None:
    async def case(rig: Rig) -> None:
        await rig.get_to_know()
        assert not all([(await rig.put())[2] for _ in range(4)])
        await rig.sim.start("repairer1")
        assert await rig.sim.converged(120) == ""
        assert await get(rig.engine, "b", f"k{rig.count}") == rig.data

    with_rig(case, nodes=8)


@pytest.mark.parametrize(
    "shape", [{"nodes": 6, "zones": 3}, {"nodes": 7, "zones": 3}, {"nodes": 9, "zones": 3}], ids=str
)
def test_no_safety_is_given_for_it(shape: dict[str, int]) -> None:
    """With seven nodes the one that is left over is of a zone that has its two shards."""

    async def case(rig: Rig) -> None:
        topology = rig.engine.peers.topology
        for _ in range(16):
            _, found, _ = await rig.put()
            assert max(Counter(topology.node(node).zone for node in found).values()) <= 2
        assert bool(rig.engine.diverted) == (shape["nodes"] == 9)

    with_rig(case, **shape)


@pytest.mark.parametrize("size", [300_000, 9_000_000])
def test_a_straggler_takes_a_shard_when_another_node_has_just_died(size: int) -> None:
    async def case(rig: Rig) -> None:
        await rig.get_to_know()
        rig.sim.kill(rig.sim.machines[0])
        for _ in range(3):
            assert rig.slow in (await rig.put())[1]

    with_rig(case, size, nodes=7)


def test_a_straggler_that_stands_in_has_as_much_time_as_he_would_have_had() -> None:
    async def case(rig: Rig) -> None:
        rig.delay_s = 2.2
        await rig.get_to_know()
        for machine in (rig.sim.machines[0], rig.sim.machines[2]):
            rig.sim.kill(machine, dark=True)
        diverted = sum(rig.engine.diverted.values())
        await asyncio.gather(*(rig.engine.put_object("b", key, body(rig.data), len(rig.data), {}) for key in "xy"))
        assert sum(rig.engine.diverted.values()) > diverted

    with_rig(case, 9_000_000, nodes=7)


def test_a_stand_in_that_has_taken_all_windows_has_as_much_time_for_its_disk_as_an_owner() -> None:
    async def case(rig: Rig) -> None:
        rig.delay_s = scattering.SECOND_CHANCE_S + 1
        for machine in rig.sim.machines[3:]:
            assert machine.service is not None
            machine.service._handlers[FragCommit] = rig.slowly(machine.service._handlers[FragCommit])
        for machine in (rig.sim.machines[0], rig.sim.machines[2]):
            rig.sim.kill(machine, dark=True)
        await asyncio.gather(*(rig.engine.put_object("b", key, body(rig.data), len(rig.data), {}) for key in "xyz"))

    with_rig(case, 9_000_000, nodes=7)


def test_a_shard_that_is_made_anew_goes_where_its_zone_has_room_though_others_answer_sooner() -> None:
    async def refuse(request: Any, payload: Buffer) -> tuple[Reply, Payload]:
        raise Overloaded("not now")

    async def case(rig: Rig) -> None:
        topology, rig.delay_s = rig.engine.peers.topology, 0.05
        services = {service.id: service for machine in rig.sim.machines if (service := machine.service)}
        zone = topology.node(rig.slow).zone
        broken, *others = [services[node.id] for node in topology.map.nodes if node.zone == zone]
        for kind in (FragCommit, Ping):
            broken._quick.pop(kind, None)
            broken._handlers[kind] = refuse
        for service in others:
            service._handlers[Ping] = rig.slowly(partial(_at_once, service._quick.pop(Ping)))
        for _ in range(5):
            assert max(Counter(topology.node(node).zone for node in (await rig.put())[1]).values()) == 2

    with_rig(case, 9_000_000, nodes=9, zones=3)


async def _at_once(handle: Callable[..., Any], request: Any, payload: Buffer) -> Any:
    return handle(request, payload)


def test_one_reader_alone_goes_round_a_node_that_is_not_late_enough_for_a_hedge() -> None:
    async def case(rig: Rig) -> None:
        rig.delay_s, now = 0.1, asyncio.get_running_loop().time
        while (await rig.put())[1][rig.slow] >= 4:  # parity
            pass
        late = []
        for _ in range(STRIKES + 5):
            began = now()
            assert await get(rig.engine, "b", f"k{rig.count}") == rig.data
            late.append(now() - began > rig.delay_s)
        assert late == [True] * STRIKES + [False] * 5

    with_rig(case, nodes=6)
