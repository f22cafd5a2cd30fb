"""Blobs that several objects name: only whole ones come to be shared (INV-5); they are repaired once, and go with the
last name."""

from __future__ import annotations

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from objstore.engine import cloning
from objstore.engine.keystate import beside, state_of
from objstore.engine.moving import object_key
from objstore.model import limits
from objstore.model.cluster import ErasureCode
from objstore.model.errors import InsufficientStorage, QuorumLost
from objstore.model.ids import BlobId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.model.records import Lent, Moves, Space
from objstore.node import space
from objstore.repair.inventory import Inventory
from objstore.repair.record import Record
from objstore.wire.messages import FragErase
from tests.sim.loop import run
from tests.sim.workload import store
from tests.unit.repair.rig import MappedCluster, Repaired, get, machine_of
from tests.unit.repair.test_endings import IMPATIENT, SHARDS, fragments, until

DATA = bytes(range(250)) * 400
SEGMENTS = 2


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLONE_SIZE_MIN", 0)
    monkeypatch.setattr(limits, "CELL_SIZE", 8 * limits.KIB)
    monkeypatch.setattr(limits, "SEGMENT_SIZE", 64 * limits.KIB)


@pytest.mark.parametrize("what", ["whole", "lost", "dead", "hangs"])
def test_a_copy_has_all_its_shards_whatever_its_source_lacks(what: str) -> None:
    async def main() -> None:
        async with MappedCluster(1, nodes=8) as sim:
            one = sim.engines[0]
            await one.create_bucket("b")
            source, topology = await store(one, "b", "k", DATA), one.peers.topology
            blob = source.blobs[0].id
            owner = topology.data_owners(topology.partition_of_blob(blob, SEGMENTS - 1))[-1]
            match what:
                case "lost":
                    await one.peers.call(owner, FragErase(FragmentId(blob, SEGMENTS - 1, SHARDS - 1).pack()))
                case "dead":
                    sim.kill(machine_of(sim, owner))
                case "hangs":
                    sim.pause(machine_of(sim, owner))
            made = await store(one, "b", "copy", DATA, source)
            assert (made.blobs == source.blobs) == (what == "whole") and not made.blobs[0].absent
            if what == "hangs":
                sim.resume(machine_of(sim, owner))

    run(main, 1)


def test_they_are_repaired_without_their_first_name_and_go_with_the_last() -> None:
    async def main() -> None:
        async with MappedCluster(2, nodes=8) as sim:
            one, repaired = sim.engines[0], Repaired(sim, IMPATIENT)
            await repaired.start("r1")
            await one.create_bucket("b")
            source = await store(one, "b", "k", DATA)
            for key in ("x", "y"):
                await store(one, "b", key, DATA, source)
            for key in ("k", "x"):
                await one.delete_object("b", key)
            sim.kill(next(machine for machine in sim.machines if machine.fragment_rows()))
            await asyncio.sleep(60)
            await repaired.until(lambda survey: survey.redundancy[SHARDS] == 1, within_s=60)
            assert fragments(sim) == SEGMENTS * SHARDS and await get(sim.engines[1], "b", "y") == DATA
            await one.delete_object("b", "y")
            await until(sim, spaces_left=[Space.BUCKET], fragments_left=0)

    run(main, 2)


def test_space_comes_back_where_no_room_is_left_for_metadata(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            one = sim.engines[0]
            await Repaired(sim, IMPATIENT).start("r1")
            await one.create_bucket("b")
            await store(one, "b", "backup", DATA, await store(one, "b", "k", DATA))
            await store(one, "b", "k", b"new")
            monkeypatch.setattr(space.Space, "has_room_for_register", lambda self: False)
            with pytest.raises(InsufficientStorage):
                await store(sim.engines[1], "b", "k", b"newer")
            await one.delete_object("b", "backup")
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=0)

    run(main, 3)


def test_so_it_does_where_the_gateway_could_not_say_that_the_clone_was_made(monkeypatch: pytest.MonkeyPatch) -> None:
    async def lost(*_: object) -> None:
        raise QuorumLost("no majority answers")

    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            one = sim.engines[0]
            await one.create_bucket("b")
            await store(one, "b", "copy", DATA, await store(one, "b", "k", DATA))
            await store(one, "b", "copy", b"new")
            monkeypatch.setattr(space.Space, "has_room_for_register", lambda self: False)
            await Repaired(sim, IMPATIENT).start("r1")
            await one.delete_object("b", "k")
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=0)

    monkeypatch.setattr(cloning, "note_made", lost)
    run(main, 3)


@pytest.mark.long
@pytest.mark.parametrize("is_cloned", [False, True])
def test_no_tombstone_outlasts_others_where_what_was_borrowed_is_renamed(is_cloned: bool) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            one = sim.engines[0]
            await Repaired(sim, IMPATIENT).start("r1")
            await one.create_bucket("b")
            source = await store(one, "b", "k", DATA)
            await (store(one, "b", "x", DATA, source) if is_cloned else one.rename_object("b", "k", "x"))
            await one.rename_object("b", "x", "y")
            for key in ("k", "y"):
                await one.delete_object("b", key)
            await asyncio.sleep(1800)
            assert sum(machine.service.stats().registers for machine in sim.machines) == 5  # those of the bucket

    run(main, 3)


def test_a_clone_keeps_its_bytes_where_a_recovery_has_lost_the_loan() -> None:
    async def main() -> None:
        async with MappedCluster(4, nodes=6) as sim:
            one = sim.engines[0]
            await Repaired(sim, IMPATIENT).start("r1")
            bucket = await one.create_bucket("b")
            source = await store(one, "b", "k", DATA)
            await store(one, "b", "x", DATA, source)
            await one.registers.change(
                object_key(bucket.id, b"k"), lambda body: beside(replace(state_of(body), moves=None))
            )
            await one.delete_object("b", "k")
            await asyncio.sleep(30)
            assert fragments(sim) == SEGMENTS * SHARDS
            await one.delete_object("b", "x")
            await until(sim, spaces_left=[Space.BUCKET], fragments_left=0)

    run(main, 4)


PLACE = bytes(16) + bytes((Space.OBJECT,))
names = st.sampled_from([b"a", b"b", b"c"])
refs = st.sampled_from([BlobRef(BlobId(bytes((n,)) * 16), 9, "zfec", 2, 1, 8, 64) for n in range(3)])
blobs = st.lists(refs, max_size=3, unique=True).map(tuple)
loans = st.lists(st.builds(Lent, st.just(b"id"), names, blobs.filter(bool)), max_size=3).map(tuple)
records = st.builds(lambda named, lent: Record(b"", True, named, moves=Moves(lent) if lent else None), blobs, loans)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(names, st.none() | records), max_size=20))
def test_only_homes_whose_loans_seem_over_are_gone_through(script: list[tuple[bytes, Record | None]]) -> None:
    inventory = Inventory(ErasureCode(2, 1))
    now: dict[bytes, Record] = {}
    for name, record in script:
        inventory.set_record(0, PLACE + name, record)
        now[name] = record or Record(b"")
        lent = [(home, one) for home, its in now.items() if its.moves for one in its.moves.lent]
        over = {home for home, one in lent if {*one.blobs} - {*now.get(one.to, Record(b"")).blobs}}
        assert inventory.garbage == {PLACE + home: now[home] for home in over}
        assert inventory.loans._homes.keys() == {PLACE + one.to for _, one in lent}
