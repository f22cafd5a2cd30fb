"""Nodes that fall silent at a bad moment hold nothing up for long, and leave nothing wrong behind."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from objstore.cluster.port import MAP_KEY
from objstore.model import limits
from objstore.model.errors import Unavailable, Unreachable
from objstore.model.ids import NodeId
from objstore.model.limits import PARTITION_BITS
from objstore.model.records import RegisterKey, Space
from objstore.wire.messages import (
    FragList,
    Named,
    RegAccept,
    RegAccepts,
    RegInstall,
    RegPrepare,
    RegPrepares,
    RegPull,
    Request,
    decode_request,
)
from tests.sim import cluster
from tests.sim.cluster import SimCluster, SimNode
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair import rig
from tests.unit.repair.acceptors import layout_of, make_world
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body, get, is_full, machine_of
from tests.unit.repair.test_transition import check, fill


def _before(machine: SimNode, do: Callable[[Request], None]) -> None:
    """`do` sees each request first, and may raise."""
    service: Any = machine.service
    handle = service.handle

    async def seen(request: Request, payload: bytes) -> Any:
        do(decode_request(request.request) if isinstance(request, Named) else request)
        await asyncio.sleep(0)
        return await handle(request, payload)

    service.handle = seen


def _freezes(sim: SimCluster, machine: SimNode, kind: type[Request]) -> asyncio.Event:
    """At the first such request."""
    frozen = asyncio.Event()

    def freeze(request: Request) -> None:
        if isinstance(request, kind):
            frozen.set()
            sim.freeze(machine.name)

    _before(machine, freeze)
    return frozen


def _fragments(sim: SimCluster) -> int:
    return sum(one.service.stats().fragments for one in sim.machines if one.service)


def test_a_delete_that_only_a_dead_owner_took_does_not_hide_the_object_from_repair() -> None:
    """Who wrote a key last leaves no promise (INV-28), so the change of the layout does not write it anew."""

    async def main() -> None:
        async with MappedCluster(1) as sim:
            engine, repaired = sim.engines[0], Repaired(sim)
            await engine.create_bucket("b")
            await engine.put_object("b", "k", body(bytes(100_000)), 100_000, {})
            await repaired.start("r1")
            await repaired.until(lambda s: s.objects.total == 1 and is_full(s))
            topology, key = engine.peers.topology, RegisterKey((await engine.get_bucket("b")).id, Space.OBJECT, b"k")
            owners = [machine_of(sim, id) for id in topology.meta_view(topology.partition_of_register(key)).sets[0]]
            alone = next(one for one in owners if one.service and one.service.stats().fragments)
            is_cut = True

            def cut(request: Request) -> None:
                if is_cut and isinstance(request, RegAccept | RegAccepts | RegPrepare | RegPrepares):
                    raise Unreachable("the message is lost")

            async def delete() -> None:
                with suppress(Unavailable, cluster.Gone):
                    await sim.at("gateway1", lambda one: one.delete_object("b", "k"))

            for other in owners:
                if other is not alone:
                    _before(other, cut)
            deleting = asyncio.create_task(delete())
            await asyncio.sleep(0.05)
            sim.stop("gateway1")
            await deleting
            is_cut = False
            await repaired.until(lambda s: s.objects.total == 0)
            sim.kill(alone)
            await repaired.until(lambda s: s.epoch == 2 and s.repair.state == "idle")
            await asyncio.sleep(60)
            assert await get(sim.engines[1], "b", "k") == bytes(100_000), "it was never deleted"
            survey = await repaired.until(lambda s: True)
            assert (survey.objects.total, _fragments(sim)) == (1, sim.code.shards)

    run(main, 1)


def test_nodes_that_did_not_answer_are_asked_again_for_the_map_that_they_remember() -> None:
    """INV-15: two layouts of one epoch would have majorities that do not meet."""

    async def main() -> None:
        async with MappedCluster(8) as sim:
            coordinator, repaired = sim.coordinator(""), Repaired(sim)
            first = await coordinator.get(MAP_KEY)
            assert first is not None
            await repaired.start("r1")
            sim.kill(sim.machines[3])
            await repaired.until(lambda s: s.repair.state == "idle" and s.epoch == 2)
            known = (await repaired.map()).current
            repaired.kill("r1")
            await sim.start_node(sim.machines[3])
            sim.kill(sim.machines[5])
            await asyncio.sleep(3)
            assert await coordinator.put(MAP_KEY, first.value) is not None
            sim.network.blocked |= {("r2", machine.name) for machine in sim.machines}
            await repaired.start("r2")
            await asyncio.sleep(3)
            sim.network.blocked.clear()
            for _ in range(400):
                newest = (await repaired.map()).newest
                assert newest.epoch != known.epoch or newest.out == known.out, "another layout of the same epoch"
                await asyncio.sleep(0.05)
            assert newest.epoch > known.epoch

    run(main, 8)


@pytest.mark.long
def test_a_node_that_freezes_while_it_catches_up_holds_no_garbage_up() -> None:
    async def main() -> None:
        async with MappedCluster(3) as sim:
            engine, victim = sim.engines[0], sim.machines[0]
            await engine.create_bucket("b")
            sim.kill(victim)
            for number in range(600):
                await engine.put_object("b", f"k{number}", body(b"x"), 1, {})
            await engine.put_object("b", "large", body(bytes(100_000)), 100_000, {})
            await sim.start_node(victim)
            frozen = _freezes(sim, victim, RegAccepts)
            await Repaired(sim).start("r1")
            await frozen.wait()
            await asyncio.sleep(10)
            await engine.delete_object("b", "large")
            await asyncio.sleep(20)
            assert not any(one.service.stats().fragments for one in sim.machines[1:] if one.service)

    run(main, 3, within_s=600)


@pytest.mark.parametrize("kind", first_of(1, [FragList, RegPull]))
def test_a_node_that_freezes_during_a_first_look_holds_it_up_only_once(
    kind: type[Request], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With as many partitions as there are outside of simulations."""
    monkeypatch.setattr(cluster, "PARTITION_BITS", PARTITION_BITS)
    monkeypatch.setattr(rig, "PARTITION_BITS", PARTITION_BITS)

    async def main() -> None:
        async with MappedCluster(4, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            await sim.engines[0].put_object("b", "k", body(bytes(100_000)), 100_000, {})
            frozen = _freezes(sim, sim.machines[0], kind)
            repaired = Repaired(sim, replace(SETTINGS, partition_bits=PARTITION_BITS, out_after_s=600.0))
            await repaired.start("r1")
            await frozen.wait()
            began = sim.loop.time()
            await repaired.until(lambda s: True, within_s=400)
            assert sim.loop.time() - began < 20

    run(main, 4)


def test_a_newcomer_that_freezes_while_it_is_given_registers_holds_a_change_up_only_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 2)  # many pages

    async def main() -> None:
        world, loop = make_world("ABCDEF", ["ABC"]), asyncio.get_running_loop()
        stored = await fill(world, 200)

        def before(node: NodeId, request: Request) -> None:
            if isinstance(request, RegInstall) and node == "D":
                world.acceptors.silent.add(node)
                world.acceptors.down[node] = None

        world.acceptors.before_call, began = before, loop.time()
        assert await world.change_layout(2, layout_of("ABCDEF", ["ABD"])) == ""
        assert loop.time() - began < 20
        await check(world, stored)

    run(main, 5)


def test_a_first_look_that_could_not_read_some_registers_is_not_shown() -> None:
    """It would count no object of these partitions, and so none that is hurt (INV-17)."""

    async def main() -> None:
        async with MappedCluster(6) as sim:
            await sim.engines[0].create_bucket("b")
            for number in range(30):
                await sim.engines[0].put_object("b", f"k{number}", body(b"x"), 1, {})
            _freezes(sim, sim.machines[0], RegPull)
            repaired = Repaired(sim)
            await repaired.start("r1")
            assert (await repaired.until(lambda s: True)).objects.total == 30

    run(main, 6)
