"""When tombstones and garbage wait for clients, and when they do not. Time is simulated."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from objstore.repair import tombstones
from objstore.repair.garbage import Garbage
from objstore.repair.term import Term
from objstore.repair.tombstones import Tombstones
from tests.sim.loop import run
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body
from tests.unit.repair.test_tombstones import C, Collector, deleted, held, stop_after, topology_of


def test_pauses_too_short_for_all_tombstones_do_not_begin_the_wait_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tombstones, "PARTITIONS_MAX", 1)

    async def main() -> None:
        world = await deleted(keys=20)
        collector = Collector(world, age_s=900.0)
        collect = partial(collector.tombstones.collect, topology_of(world), lambda: True)
        await collect()  # before they come
        collector.survey()
        assert sum(map(bool, collector.inventory.tombstones.values())) > 2
        for second in range(1, int(tombstones.WAIT_S) + 30):
            await asyncio.sleep(1)
            await collect(gives_way=second % 100 != 0)
        assert not held(world)

    run(main, 2)


def test_a_pass_that_has_broken_off_does_not_wait_for_clients() -> None:
    async def main() -> None:
        world = await deleted(keys=1)
        collector = Collector(world, age_s=900.0)
        await collector.tombstones.collect(topology_of(world), lambda: True)
        stop_after(world, 1, C)
        assert await collector.collect() == 0
        world.acceptors.before_call, world.acceptors.down = lambda node, request: None, {}
        await asyncio.sleep(tombstones.AGAIN_S + 1)
        await collector.tombstones.collect(topology_of(world), lambda: True, gives_way=True)
        assert not held(world)

    run(main, 2)


@pytest.mark.parametrize("is_full", [False, True])
def test_both_give_way_to_clients_unless_nodes_are_full(is_full: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    told: dict[str, bool] = {}

    async def collect(*given: Any, **how: bool) -> None:
        told.update(how)

    monkeypatch.setattr(Tombstones, "collect", collect)
    monkeypatch.setattr(Garbage, "collect", collect)
    monkeypatch.setattr(Term, "_at_least", lambda self, level: frozenset(self._directory.nodes if is_full else ()))

    async def main() -> None:
        async with MappedCluster(93) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            await Repaired(sim, SETTINGS).start("r1")
            for number in range(100):
                await asyncio.sleep(0.1)
                await engine.put_object("b", f"k{number}", body(b"x"), 1, {})
            assert told == {"gives_way": not is_full, "hurry": is_full}

    run(main, 93)
