"""Partitions take turns in a layout change: until its own, each is with its old owners alone."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from objstore.cluster.port import MAP_KEY
from objstore.engine.listing import LOST_PAUSE_S
from objstore.engine.retries import ROUND_S_MIN, Retries
from objstore.model.clock import Ballot
from objstore.model.cluster import ClusterMap, View, decode_map, encode_map
from objstore.model.ids import NodeId
from objstore.placement.topology import Topology
from objstore.register.proposer import Retry
from objstore.repair import comparing, fencing, transition
from objstore.repair.fencing import fence, next_wave
from objstore.wire.messages import RegInstall, Request
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.runner import run_seed
from tests.sim.seeds import first_of
from tests.unit.engine.test_batching import fetch, put
from tests.unit.repair.acceptors import append, key_of, layout_of, make_world
from tests.unit.repair.looker import Looker, check_records
from tests.unit.repair.test_transition import check, fill


@pytest.fixture(autouse=True)
def _all_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(comparing, "LARGE", 0)


@pytest.mark.parametrize(
    ("sizes", "wave"),
    [([], []), ([99], [0]), ([99, 50, 70], [1, 2]), ([9, 0, 99, 8, 3, 0], [1, 5, 4, 3, 0]), ([9, 9, 9], [0, 1])],
)
def test_a_wave_has_the_smallest_that_fit_and_two_at_least(
    sizes: list[int], wave: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(comparing, "LARGE", 10)
    assert next_wave(dict(enumerate(sizes))) == wave


@pytest.mark.parametrize("is_one_leader", [True, False])
def test_the_map_counts_the_registers_that_have_moved(is_one_leader: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fencing, "WAVE_MIN", 1)

    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        stored, leader = await fill(world, 40), world.transition(2)
        now = (await leader.begin(world.coordinator.now(), layout_of("ABCDEF", ["ABC", "DEF", "ABD", "ABE"]), ())).now
        moving = [p for p in map(Topology(now.map).partition_of_register, map(key_of, stored)) if p]
        assert 0 < len(moving) < len(stored)
        while now.map.next is not None:
            assert (now.map.moved, now.map.to_move) == (sum(map(now.map.is_synced, moving)), len(moving))
            now = (await (leader if is_one_leader else world.transition(3)).advance(now)).now
        assert (now.map.moved, now.map.to_move) == (0, 0)

    run(main, 1)


def test_what_waits_needs_no_newcomer_and_what_is_written_there_moves_later() -> None:
    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        stored = await fill(world, 40)
        layout = layout_of("ABCDEF", ["DEF"])
        topology = Topology((await world.transition(2).begin(world.coordinator.now(), layout, ())).now.map)
        waiting = [n for n in stored if topology.map.is_waiting(topology.partition_of_register(key_of(n)))]
        assert 0 < len(waiting) < len(stored)
        world.acceptors.down = dict.fromkeys(map(NodeId, "DEF"))
        for number in waiting:
            await append(world.registers(3 + number), key_of(number), b"meanwhile")
            stored[number].append(b"meanwhile")
        world.acceptors.down = {}
        assert await world.change_layout(2, layout) == ""
        assert world.coordinator.now().map.waiting == b""
        world.acceptors.down = dict.fromkeys(map(NodeId, "ABC"))
        await check(world, stored)

    run(main, 1)


@pytest.mark.parametrize("rows", [["DEF", "DEF", "ABD", "ABD"], ["ABD", "ABD", "DEF", "DEF"], ["DEF", "ABD"]])
def test_partitions_that_are_stuck_hold_up_no_others(rows: list[str]) -> None:
    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        await fill(world, 40)
        leader = world.transition(2)
        await leader.begin(world.coordinator.now(), layout_of("ABCDEF", rows), ())
        world.acceptors.down = dict.fromkeys(map(NodeId, "EF"))
        for _ in range(3):
            step = await leader.advance(world.coordinator.now())
        assert "bring back one of E F" in step.held_up
        assert [step.now.map.is_synced(p) for p in range(4)] == [row == "ABD" for row in rows * 4][:4]

    run(main, 1)


@pytest.mark.parametrize(("lost", "which"), [("EF", "new"), ("BC", "old")])
def test_no_turn_comes_to_partitions_that_could_not_move(lost: str, which: str) -> None:
    """They would need both sets of owners from then on."""

    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        stored = await fill(world, 40)
        leader, layout = world.transition(2), layout_of("ABCDEF", ["DEF"])
        begun = await leader.begin(world.coordinator.now(), layout, ())
        assert begun.now.map.waiting
        world.acceptors.down = dict.fromkeys(map(NodeId, lost))
        for _ in range(3):
            step = await leader.advance(world.coordinator.now())
            assert step.now == begun.now and f"3 {which} owners of a partition only 1 answer" in step.held_up
        world.acceptors.down = {}
        assert await world.change_layout(2, layout) == ""
        world.acceptors.down = dict.fromkeys(map(NodeId, "ABC"))
        await check(world, stored)

    run(main, 1)


def test_nor_where_owners_have_died_during_the_wave_before() -> None:
    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        await fill(world, 40)
        leader = world.transition(2)
        begun = await leader.begin(world.coordinator.now(), layout_of("ABCDEF", ["DEF"]), ())

        def die(node: NodeId, request: Request) -> None:
            if isinstance(request, RegInstall):
                world.acceptors.down = dict.fromkeys(map(NodeId, "EF"))

        world.acceptors.before_call = die
        step = await leader.advance(begun.now)
        assert step.held_up and step.now.map.waiting == begun.now.map.waiting != b""

    run(main, 1)


def test_a_change_that_is_stuck_says_so_with_each_wave(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fencing, "WAVE_MIN", 1)
    monkeypatch.setattr(transition, "LARGE_BATCH", 1)

    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        await fill(world, 40)
        leader = world.transition(2)
        await leader.begin(world.coordinator.now(), layout_of("ABCDEF", ["DEF"]), ())
        world.acceptors.silent = set(map(NodeId, "EF"))
        assert all([(await leader.advance(world.coordinator.now())).held_up for _ in range(4)])

    run(main, 1)


def test_a_small_partition_that_is_stuck_costs_the_waves_of_large_ones_no_step(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fencing, "WAVE_MIN", 1)

    async def main() -> None:
        world = make_world("ABCDEF", ["ABC"])
        await fill(world, 40)
        for node in "ABC":
            world.acceptors.table(NodeId(node), 0).clear()
        leader = world.transition(2)
        await leader.begin(world.coordinator.now(), layout_of("ABCDEF", ["DEF", "ABD", "ABD", "ABD"]), ())
        for node in "ABC":
            world.acceptors.floors[NodeId(node), 0] = Ballot(1, 1)  # so it is not blank
        world.acceptors.silent = set(map(NodeId, "EF"))
        steps = [await leader.advance(world.coordinator.now()) for _ in range(4)]
        assert [step.now.map.synced_count for step in steps] == [0, 1, 2, 3]

    run(main, 1)


def test_who_is_refused_and_knows_a_later_map_tries_again_at_once() -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            cluster.stop("repairer1")
            peers, now = cluster.engines[0].peers, decode_map(cluster.peek(MAP_KEY) or b"")
            clock, known = Mock(monotonic=lambda: 0.0), peers.topology
            later = replace(now, next=replace(now.current, epoch=now.current.epoch + 1))
            await cluster.coordinator("test").put(MAP_KEY, encode_map(later))
            await asyncio.sleep(1)
            began = asyncio.get_running_loop().time()
            await Retries(peers, clock, Mock()).pause(Retry.STALE, 9, 5.0, key_of(1), known, 0.0)
            assert asyncio.get_running_loop().time() - began < ROUND_S_MIN
            await Retries(peers, clock, Mock()).pause(Retry.STALE, 9, 5.0, key_of(1), peers.topology, 0.0)
            assert asyncio.get_running_loop().time() - began >= LOST_PAUSE_S

    run(main, 1)


@pytest.mark.parametrize("maps_come", [False, True])
def test_who_is_refused_in_a_waiting_partition_takes_its_turn_for_come_until_the_change_ends(maps_come: bool) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            cluster.stop("repairer1")
            peers, now = cluster.engines[0].peers, decode_map(cluster.peek(MAP_KEY) or b"")
            epoch, size = now.current.epoch + 1, now.partitions // 8

            async def show(current: View, waiting: bytes) -> None:
                later = replace(now, current=current, next=replace(current, epoch=current.epoch + 1))
                raw = encode_map(replace(later, waiting=waiting.ljust(size, b"\0")))
                await cluster.coordinator("test").put(MAP_KEY, raw)
                await asyncio.sleep(1)
                assert peers.directory.raw_map == raw

            await show(now.current, b"\x0f")
            known = peers.topology
            if maps_come:
                await show(now.current, b"\x07")
            await peers.refresh(known, 0)
            await show(now.current, b"\x03")
            assert [peers.topology.meta_view(p).tag for p in (0, 1)] == [2 * epoch - 1, 2 * epoch - 2]
            await show(replace(now.current, epoch=epoch), b"\x03")
            await peers.refresh(known, 1)
            assert [peers.topology.meta_view(p).tag for p in (0, 1)] == [2 * epoch, 2 * epoch]

    run(main, 1)


def test_gateways_and_the_survey_go_on_where_a_turn_has_come_of_which_no_map_tells() -> None:
    """As when a release that knows no turns has read there."""

    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            one, two = cluster.engines[:2]
            await one.create_bucket("b")
            await put(one, "b", "k", b"before")
            cluster.stop("repairer1")
            now = decode_map(cluster.peek(MAP_KEY) or b"")
            view, everything = View(now.current.epoch + 1, now.current.layout), range(now.partitions)
            changing = replace(now, next=view, waiting=b"\xff" * (now.partitions // 8 or 1))
            await cluster.coordinator("test").put(MAP_KEY, encode_map(changing))
            await asyncio.sleep(1)
            owners = {p: Topology(now).meta_owners(p, now.current) for p in everything}
            assert len(await fence(one.peers, owners, 2 * view.epoch - 1)) == 6
            await put(one, "b", "k", b"after")
            assert await fetch(two, "b", "k") == b"after"
            assert len((await two.list_objects("b")).names) == 1
            looker = Looker(cluster)
            await looker.look(3)
            await check_records(looker)
            await looker.directory.close()

    run(main, 1)


@pytest.mark.parametrize("seed", first_of(1, [7, 9, 15, 29, 42, 44]))  # in which nodes go out
def test_random_faults_break_no_promise(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    maps: list[ClusterMap] = []
    monkeypatch.setattr(transition, "encode_map", lambda one: maps.append(one) or encode_map(one))
    assert run_seed(seed) == []
    assert any(one.waiting for one in maps)
