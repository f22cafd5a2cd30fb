"""Deletion: only on proof, only what is proven, and never more than allowed."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import replace
from itertools import count, pairwise

import pytest

from objstore.cluster.port import REPAIR_CONTROL_KEY
from objstore.engine.announcing import announcement
from objstore.engine.engine import Engine
from objstore.engine.types import ALWAYS
from objstore.model.errors import GivenUp
from objstore.model.manifest import BlobRef
from objstore.model.notification import PUT, Origin
from objstore.model.survey import RepairControl, encode_control
from objstore.repair import garbage
from objstore.repair.deletion import Breaker, Deletion
from tests.sim.cluster import SimClock
from tests.sim.loop import run
from tests.unit.repair.looker import Looker, put
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body, get

IMPATIENT = replace(SETTINGS, garbage_delay_s=3.0, orphan_age_s=5.0, orphan_round_s=2.0)


async def store_without_commit(engine: Engine, key: str, size: int) -> tuple[BlobRef, ...]:
    """What a gateway leaves behind that dies between the fragments and the register."""
    objects = engine.put_object.__self__  # type: ignore[attr-defined]
    bucket = await engine._buckets.get("b")
    return (await objects.store(bucket, "b", key, body(bytes(size)), size, {}, None)).blobs  # type: ignore[no-any-return]


def test_fragments_of_a_write_that_never_committed_go_and_a_late_commit_is_refused() -> None:
    async def main() -> None:
        async with MappedCluster(41) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            data = sim.random.randbytes(50_000)
            await engine.put_object("b", "live", body(data), len(data), {"x-amz-meta-a": "1"})
            await engine.put_object("b", "inline", body(b"small"), 5, {})
            orphan = await store_without_commit(engine, "live", 60_000)
            other = await store_without_commit(engine, "inline", 60_000)
            repaired = Repaired(sim, IMPATIENT)
            await repaired.start("r1")
            await repaired.until(lambda s: sum(n.fragments for n in s.nodes.values()) == 18)
            await repaired.until(lambda s: sum(n.fragments for n in s.nodes.values()) == 6)
            assert await get(engine, "b", "live") == data
            assert await get(engine, "b", "inline") == b"small"
            assert (await engine.head_object("b", "live")).headers == {"x-amz-meta-a": "1"}
            assert (await engine.list_objects("b")).keys == ["inline", "live"]
            objects = engine.put_object.__self__  # type: ignore[attr-defined]
            bucket = await engine._buckets.get("b")
            for key, blobs in (("live", orphan), ("inline", other)):
                late = objects.new_version(60_000, "etag", {}, blobs, mode="")
                quiet = announcement({}, "b", key, Origin(), "")
                with pytest.raises(GivenUp):
                    await objects.commit(bucket.id, key, late, b"", ALWAYS, quiet, PUT, mode="")

    run(main, 41)


def test_a_register_keeps_its_proof_until_every_member_has_deleted() -> None:
    async def main() -> None:
        async with MappedCluster(42) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            repaired = Repaired(sim, replace(IMPATIENT, out_after_s=600.0))
            await repaired.start("r1")
            for i in range(6):
                await engine.put_object("b", f"k{i}", body(bytes(50_000)), 50_000, {})
            away = sim.machines[0]
            await repaired.until(lambda s: s.objects.total == 6)
            assert away.service is not None
            node = away.service.id
            held = (await repaired.survey()).nodes[node].fragments  # type: ignore[union-attr]
            assert held > 0
            sim.kill(away)
            for i in range(6):
                await engine.delete_object("b", f"k{i}")
            await repaired.until(lambda s: s.objects.total == 0 and sum(n.fragments for n in s.nodes.values()) == 0)
            await sim.start_node(away)
            back = away.service
            assert back is not None and back.stats().fragments == held
            await repaired.until(lambda s: s.nodes[node].fragments == back.stats().fragments == 0)

    run(main, 42)


def test_the_survey_says_how_much_deleted_data_is_still_to_go_and_when() -> None:
    async def main() -> None:
        async with MappedCluster(44) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            clock = SimClock(sim.loop)
            repaired = Repaired(sim, replace(IMPATIENT, garbage_delay_s=10.0, out_after_s=600.0))
            await repaired.start("r1")
            for i in range(3):
                await engine.put_object("b", f"k{i}", body(bytes(50_000)), 50_000, {})
            sim.kill(sim.machines[0])
            for i in range(2):
                await engine.delete_object("b", f"k{i}")
            deleted_ms = clock.wall_ms()
            told = (await repaired.until(lambda s: s.returning.bytes == 100_000)).returning
            assert deleted_ms + 8000 < told.until_ms <= deleted_ms + 10_000
            await repaired.until(lambda s: s.returning.bytes == 0)
            assert clock.wall_ms() < deleted_ms + 20_000, "a node that is away has its part still; no other does"

    run(main, 44)


def test_what_was_deleted_gives_its_space_back_while_repair_is_paused() -> None:
    async def main() -> None:
        async with MappedCluster(45) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            repaired = Repaired(sim, IMPATIENT)
            await repaired.start("r1")
            for i in range(4):
                await engine.put_object("b", f"k{i}", body(bytes(50_000)), 50_000, {})
            await repaired.until(lambda s: s.objects.total == 4 and s.objects.full == 4)
            await sim.coordinator("").put(REPAIR_CONTROL_KEY, encode_control(RepairControl(paused=True)))
            await repaired.until(lambda s: s.repair.state == "paused")
            for i in range(3):
                await engine.delete_object("b", f"k{i}")
            told = await repaired.until(lambda s: s.returning.bytes == 150_000)
            assert told.returning.until_ms > 0, "it is said when"
            gone = await repaired.until(lambda s: sum(n.fragments for n in s.nodes.values()) == 6)
            assert gone.repair.state == "paused"

    run(main, 45)


@pytest.mark.long
def test_what_was_replaced_just_now_can_be_read_on_while_something_older_goes() -> None:
    """A register names all that it retired, each with its time: were the delay asked of the oldest only, a reader that
    began before the last overwrite would find its bytes gone (INV-7)."""

    async def main() -> None:
        async with MappedCluster(73) as sim:
            one, two = sim.engines
            await one.create_bucket("b")
            datas = [bytes([number]) * 300_000 for number in range(20)]
            await one.put_object("b", "k", body(datas[0]), len(datas[0]), {})
            await Repaired(sim, replace(IMPATIENT, garbage_delay_s=10.0)).start("r1")
            await asyncio.sleep(3)
            for old, new in pairwise(datas):
                info = await two.head_object("b", "k")
                await one.put_object("b", "k", body(new), len(new), {})
                await asyncio.sleep(4)
                assert b"".join([bytes(piece) async for piece in two.read(info, 0, info.size)]) == old

    run(main, 73)


@pytest.mark.parametrize("deleted", [0, 20, 100, 500])
def test_who_deletes_so_many_in_each_round_does_not_fill_the_disk(deleted: int) -> None:
    names = count()
    due = waiting(5000, names)
    for _ in range(10 * garbage.ROUNDS):
        garbage.next_round(due)
        due |= waiting(deleted, names)
    assert len(due) <= (deleted + 1) * garbage.ROUNDS
    assert len(garbage.next_round(waiting(2000, names))) <= 34, "clients want the machine too"
    assert len(garbage.next_round(waiting(2000, names), hurry=True)) == garbage.PER_ROUND


@pytest.mark.parametrize("has_clients", [False, True])
def test_garbage_goes_in_a_hurry_unless_there_are_clients(has_clients: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    hurried: list[bool] = []
    round_of = garbage.round_of
    monkeypatch.setattr(garbage, "round_of", lambda many, hurry: hurried.append(hurry) or round_of(many, hurry=hurry))

    async def main() -> None:
        async with MappedCluster(93) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            await Repaired(sim, IMPATIENT).start("r1")
            for number in range(100):
                await asyncio.sleep(0.1)
                if has_clients:
                    await engine.put_object("b", f"k{number}", body(b"x"), 1, {})
            assert hurried[-3:] == [not has_clients] * 3

    run(main, 93)


def waiting(many: int, names: Iterator[int]) -> OrderedDict[bytes, None]:
    return OrderedDict.fromkeys(b"%08d" % next(names) for _ in range(many))


def test_what_cannot_go_now_holds_up_no_others() -> None:
    due, everything = waiting(3000, count()), waiting(3000, count())
    tried: set[bytes] = set()
    for _ in range(garbage.ROUNDS + 1):
        tried.update(garbage.next_round(due))
        due |= everything  # a sweep finds them again
    assert tried == everything.keys()


@pytest.mark.parametrize("named", [True, False])
def test_the_circuit_breaker_stops_what_clients_did_not_delete_and_says_so(named: bool) -> None:
    """Were it to stop what they did, a cluster on which much is replaced would fill up with it."""

    async def main() -> None:
        async with MappedCluster(43) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            repaired = Repaired(sim, replace(IMPATIENT, deletions_per_hour=12))
            await repaired.start("r1")
            for i in range(5):
                if named:
                    await engine.put_object("b", f"k{i}", body(bytes(50_000)), 50_000, {})
                    await engine.delete_object("b", f"k{i}")
                else:
                    await store_without_commit(engine, f"k{i}", 50_000)
            await repaired.until(lambda s: sum(n.fragments for n in s.nodes.values()) == (0 if named else 3 * 6))
            await asyncio.sleep(30)
            survey = await repaired.survey()
            assert survey is not None and survey.repair.state == "idle"
            assert sum(n.fragments for n in survey.nodes.values()) == (0 if named else 3 * 6)
            assert ("hourly limit" in survey.repair.reason) is not named

    run(main, 43)


def test_however_many_uploads_end_they_are_forgotten_in_time(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(45) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            for i in range(20):
                await engine.abort_upload("b", f"k{i}", await engine.create_upload("b", f"k{i}", {}))
            repaired = Repaired(sim, replace(IMPATIENT, orphan_round_s=30.0, upload_age_s=5.0, tombstone_age_s=5.0))
            await repaired.start("r1")
            await asyncio.sleep(120)
            assert {m.service.stats().registers for m in sim.machines if m.service} <= {0, 1}, "the bucket's name"

    monkeypatch.setattr(garbage, "PER_ROUND", 2)
    monkeypatch.setattr(garbage, "PER_ROUND_MIN", 2)
    run(main, 45)


def test_the_breaker_opens_again_after_an_hour() -> None:
    breaker = Breaker(10)
    assert breaker.allows(0.0, 6) and not breaker.allows(1.0, 6) and breaker.allows(2.0, 4)
    assert not breaker.allows(3599.0, 1)
    assert breaker.allows(3600.5, 6) and not breaker.allows(3600.6, 1)


@pytest.mark.long
def test_much_garbage_is_not_gone_through_for_each_round(monkeypatch: pytest.MonkeyPatch) -> None:
    """That took half a second of each round with 100,000 deleted objects, and cost a busy leader its lease."""
    for name, value in (("SWEPT_PER_ROUND", 4), ("PER_ROUND", 2), ("PER_ROUND_MIN", 2)):
        monkeypatch.setattr(garbage, name, value)
    asked, begun = count(), Deletion.begun
    monkeypatch.setattr(Deletion, "begun", lambda *given: next(asked) >= 0 and begun(*given))

    async def main() -> None:
        async with MappedCluster(92) as sim:
            engine, repaired = sim.engines[0], Repaired(sim, IMPATIENT)
            await engine.create_bucket("b")
            for number in range(100):
                await engine.put_object("b", f"k{number}", body(bytes(40_000)), 40_000, {})
                await engine.delete_object("b", f"k{number}")
            await repaired.start("r1")
            await repaired.until(lambda s: s.returning.bytes >= 90 * 40_000)
            await repaired.until(lambda s: not s.returning.bytes and not any(n.fragments for n in s.nodes.values()))
            assert next(asked) < 500

    run(main, 92)


def test_a_node_is_needed_for_all_its_fragments_but_those_that_were_retired() -> None:
    async def main() -> None:
        async with MappedCluster(20) as sim:
            await sim.engines[0].create_bucket("b")
            for i in range(8):
                await put(sim, f"k{i}", 50_000)
            looker = Looker(sim)
            await looker.look(2)
            inventory = looker.inventory
            before = {node: inventory.fragments_on(node) for node in inventory.live}
            for i in range(3):
                await put(sim, f"gone {i}", 50_000)
                await sim.engines[0].delete_object("b", f"gone {i}")
            await looker.look(3)
            assert sum(map(inventory.fragments_on, before)) == 6 * 11
            assert {node: inventory.needed_on(node) for node in before} == before

    run(main, 20)
