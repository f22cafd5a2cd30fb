"""What comes only with time, or with a cluster in use, stops neither repair nor collection."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from objstore.admin.snapshot import _is_stalled
from objstore.engine.calls import ask
from objstore.model.clock import Ballot
from objstore.model.limits import KIB, MIB, PARTITION_BITS
from objstore.model.survey import RepairControl
from objstore.placement.topology import MetaView
from objstore.register.forgetting import Tombstone
from objstore.repair import dispatcher, garbage, term
from objstore.repair.dispatcher import Failure
from objstore.repair.inventory import Inventory
from objstore.repair.record import Record
from objstore.repair.tombstones import Tombstones
from objstore.wire.messages import FragHead, FragVerify, Named, Request, decode_request
from tests.sim import layouts
from tests.sim.cluster import SimClock, SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body, is_full
from tests.unit.repair.test_dispatcher import Bench
from tests.unit.repair.test_steering import order


async def _watched(sim: SimCluster, count: int, size: int = 40_000, **settings: Any) -> Repaired:
    """Of so many objects."""
    await sim.engines[0].create_bucket("b")
    for number in range(count):
        await sim.engines[0].put_object("b", f"k{number}", body(bytes(size), MIB), size, {})
    repaired = Repaired(sim, replace(SETTINGS, **settings))
    await repaired.start("r1")
    await repaired.until(lambda s: s.objects.total == count and is_full(s))
    return repaired


@pytest.mark.long
def test_buckets_that_are_deleted_during_a_slow_look_do_not_end_the_term(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with MappedCluster(1) as sim:
            engine = sim.engines[0]
            for i in range(200):
                await engine.create_bucket(f"old{i}")
                await engine.delete_bucket(f"old{i}")
            await Repaired(sim, replace(SETTINGS, orphan_round_s=5.0)).start("r1")
            for i in range(60):
                await engine.create_bucket(f"new{i}")
                await engine.delete_bucket(f"new{i}")
                await asyncio.sleep(0.5)

    with caplog.at_level(logging.ERROR):
        run(main, 1)
    assert [repr(one.exc_info[1]) for one in caplog.records if one.exc_info] == []


def test_every_partition_has_its_tombstones_forgotten_while_clients_go_on_deleting() -> None:
    """Once in each partition and minute."""

    async def main() -> None:
        clock, inventory = SimClock(asyncio.get_running_loop()), Inventory(SETTINGS.code)
        served: set[int] = set()

        class Instant(Tombstones):
            async def _collect(
                self, view: MetaView, partition: int, tombstones: dict[bytes, Tombstone], age_s: float
            ) -> int:
                served.add(partition)
                for key, one in tombstones.items():
                    if self._oldest_age_s([one]) >= age_s:
                        inventory.set_record(partition, key, None)
                return 0

        all_up: Any = SimpleNamespace(is_up=lambda node: True)
        at_rest: Any = SimpleNamespace(meta_view=lambda partition: MetaView(2, ((),)))
        tombstones, partitions, made = Instant(all_up, clock, inventory, 60.0), 1 << PARTITION_BITS, 0
        for second in range(1, 400):
            while made < second * partitions // 60:
                ballot = Ballot(clock.wall_ms() << 16, 0).pack()
                record = Record(ballot, dead=Tombstone(ballot, ballot))
                inventory.set_record(made % partitions, bytes(16) + b"\x01%d" % made, record)
                made += 1
            await tombstones.collect(at_rest, lambda: True)
            await asyncio.sleep(term.TEND_S)
        assert len(served) == partitions

    run(main, 2)


def test_a_node_that_freezes_during_trims_holds_the_survey_up_only_once() -> None:
    async def main() -> None:
        async with MappedCluster(3) as sim:
            repaired = await _watched(sim, 40)
            victim = sim.machines[0]
            sim.kill(victim)
            await repaired.until(lambda s: s.epoch == 2 and is_full(s) and s.repair.state == "idle")
            await sim.start_node(victim)
            service: Any = victim.service
            frozen, handle = asyncio.Event(), service.handle

            async def freezing(request: Request, payload: bytes) -> Any:
                inner = decode_request(request.request) if isinstance(request, Named) else request
                if isinstance(inner, FragVerify) and inner.epoch:
                    frozen.set()
                    sim.loop.paused.add(victim.name)
                return await handle(request, payload)

            service.handle = freezing
            await frozen.wait()
            await asyncio.sleep(5)
            await repaired.until(lambda s: True, within_s=30)  # of a look that began after now

    run(main, 3)


def test_a_budget_that_is_lifted_holds_nothing_back_any_more() -> None:
    async def main() -> None:
        async with MappedCluster(4) as sim:
            repaired = await _watched(sim, 12)
            await order(sim, RepairControl(budget=5))
            sim.kill(sim.machines[0])
            await repaired.until(lambda s: s.repair.state == "throttled")
            await order(sim, RepairControl(budget="unlimited"))
            await repaired.until(is_full, within_s=20)

    run(main, 4)


@pytest.mark.long
def test_a_budget_that_takes_minutes_for_a_window_lets_no_stream_time_out() -> None:
    async def main() -> None:
        async with MappedCluster(7, nodes=7) as sim:
            repaired = await _watched(sim, 1, 12 * MIB, interval_s=5.0, budget=6 * KIB)
            sim.kill(next(one for one in sim.machines if one.service and one.service.stats().fragments))
            await repaired.until(lambda s: not is_full(s))
            assert (await repaired.until(is_full, within_s=600)).repair.retries == 0

    run(main, 7)


def test_what_a_removed_node_held_is_not_looked_for_there(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    async def counted(calls: Any, node: Any, request: Request, *rest: Any, **options: Any) -> Any:
        if isinstance(request, FragHead):
            asked.append(node)
        return await ask(calls, node, request, *rest, **options)

    monkeypatch.setattr(garbage, "ask", counted)

    async def main() -> None:
        async with MappedCluster(5) as sim:
            repaired = await _watched(sim, 6, orphan_age_s=10.0, orphan_round_s=5.0)
            victim = sim.machines[0]
            sim.kill(victim, dark=True)
            await repaired.until(lambda s: s.epoch == 2 and is_full(s) and s.repair.state == "idle")
            await layouts.remove(sim, victim)
            for number in range(6):
                await sim.engines[0].delete_object("b", f"k{number}")
            await asyncio.sleep(30)
            assert not any(one.service.stats().fragments for one in sim.machines if one.service)
            asked.clear()
            await asyncio.sleep(20)
            assert not asked

    run(main, 5)


def test_a_segment_may_fail_for_days() -> None:
    async def main() -> None:
        bench = Bench(1)
        segment = bench.blobs[0].id + bytes(4)
        bench.executor.broken.add(bench.blobs[0].id)
        bench.dispatcher.failures[segment] = Failure(5000, 0.0, "no room")
        await bench.work(5)
        assert bench.dispatcher.failures[segment].attempts == 5001

    run(main, 6)


def test_many_failures_are_looked_at_in_turn_and_none_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dispatcher, "FAILURES_AT_ONCE", 4, raising=False)

    async def main() -> None:
        bench = Bench(30)
        failures = bench.dispatcher.failures
        bench.executor.broken = {blob.id for blob in bench.blobs}
        await bench.work(30)
        assert len(failures) == 30
        failures.update({bytes([number]) * 20: Failure(1, 0.0, "of what is whole by now") for number in range(1, 41)})
        await bench.work(dispatcher.TICK_S / 2)
        assert len(failures) >= 70 - 4
        bench.executor.broken = set()
        await bench.work(70)
        assert bench.debt == 0 and not failures and bench.dispatcher._may_move()

    run(main, 6)


def test_a_move_is_let_go_on_without_a_look_at_each_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        bench = Bench(3)
        bench.executor.broken = {blob.id for blob in bench.blobs}
        await bench.work(30)
        assert len(bench.dispatcher.failures) == 3
        monkeypatch.setattr(bench.dispatcher, "failures", None)
        monkeypatch.setattr(bench.dispatcher, "_running", {})
        assert bench.dispatcher._may_move()

    run(main, 6)


def test_a_repair_at_its_budget_is_not_called_stalled() -> None:
    """A shard takes longer than rates are taken over."""

    async def main() -> None:
        async with MappedCluster(7, nodes=7) as sim:
            repaired = await _watched(sim, 2, 16 * MIB, interval_s=2.0, budget=100 * KIB)
            sim.kill(max(sim.machines, key=lambda one: one.service.stats().fragments if one.service else 0))
            await repaired.until(lambda s: s.repair.bytes_done > 0)
            while (survey := await repaired.survey()) is not None and not is_full(survey):
                assert not _is_stalled(survey.repair, survey.as_of_ms) and survey.repair.bytes_per_s < 200 * KIB
                await asyncio.sleep(2)

    run(main, 7)
