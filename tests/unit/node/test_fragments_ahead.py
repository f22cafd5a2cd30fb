"""Fragments whose rows wait behind the journal (INV-12): they are there for everybody, and gone once they are gone."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from random import Random
from unittest.mock import patch

import pytest

from objstore.model.errors import Corrupt, InsufficientStorage, NotFound
from objstore.model.manifest import FragmentId
from objstore.model.places import volume_path
from objstore.node import commit, index
from objstore.node.journal import Journal
from objstore.node.service import NodeService
from objstore.wire.messages import FragDelete, FragList, FragListed, FragLocate, FragLocated, FragVerify, Ok
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.node.rig import Rig, ask, level, whole, with_node
from tests.unit.node.test_fragments import BLOB, P, put

FRAGMENTS = [FragmentId(BLOB, 0, shard) for shard in range(3)]


async def expect(node: NodeService, held: set[FragmentId]) -> None:
    """Just these, however it is asked."""
    listed = await ask(node, FragList(P, b"", 10))
    assert isinstance(listed, FragListed) and listed.fragments == b"".join(one.pack() for one in sorted(held))
    assert await ask(node, FragLocate(BLOB, 0)) == FragLocated(sorted(one.shard for one in held))
    assert node.stats().fragments == len(held)
    for one in FRAGMENTS:
        with contextlib.nullcontext() if one in held else pytest.raises(NotFound):
            assert await ask(node, FragVerify(one.pack())) == Ok()


def test_new_fragments_need_no_commit_of_the_index() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        await put(node, FRAGMENTS[0], whole(FRAGMENTS[0]))  # begins the journal
        before = rig.sim_kv.commits
        for one in FRAGMENTS[1:]:
            await put(node, one, whole(one))
        await expect(node, set(FRAGMENTS))
        assert rig.sim_kv.commits == before

    with_node(test)


def test_a_new_fragment_holds_up_no_delete_of_others_where_the_journal_takes_nothing() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        new, old, _ = FRAGMENTS
        for one in (old, new):
            await level(node)
            await put(node, one, whole(one))
        with patch.object(Journal, "append", side_effect=OSError(errno.ENOSPC, "full")):
            await ask(node, FragDelete(P, new.pack() + old.pack()))
        await expect(node, set())

    with_node(test)


def test_no_rows_wait_where_there_is_little_room() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        for one in FRAGMENTS:
            await put(node, one, whole(one))
            assert index.find(rig.rows, one.pack())

    with_node(test, capacity_bytes=32 << 20)


def test_copies_that_go_to_quarantine_at_one_time_all_give_their_room_back() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        one = FRAGMENTS[0]
        for is_found_by_a_put in (False, False, True):  # the clock stands still
            await put(node, one, whole(one))
            at = rig.held(one.pack())
            assert at is not None
            rig.sim_disk.flip(volume_path(at.extent.volume), at.extent.offset + 1000)
            with contextlib.suppress(Corrupt):
                await (put(node, one, whole(one)) if is_found_by_a_put else ask(node, FragVerify(one.pack())))
        await ask(node, FragDelete(P, one.pack()))
        assert node.stats().used_bytes == 0

    with_node(test)


@pytest.mark.parametrize("seed", first_of(10, range(40)))
def test_what_was_answered_holds_through_power_cuts_and_a_full_index(seed: int) -> None:
    async def main() -> None:
        rig, chance, held = Rig(), Random(seed), set[FragmentId]()
        node = await rig.open(quick_s=seed % 2)
        for _ in range(80):
            one = chance.choice(FRAGMENTS)
            with contextlib.suppress(InsufficientStorage):
                match chance.choice(("put", "put", "put", "delete", "delete", "rot", "wait", "full", "room", "cut")):
                    case "put":
                        await put(node, one, whole(one))
                        held.add(one)
                    case "delete":
                        await ask(node, FragDelete(P, one.pack()))
                        held.discard(one)
                    case "rot" if (at := rig.held(one.pack())) and rig.sim_kv.capacity is None:
                        rig.sim_disk.flip(volume_path(at.extent.volume), at.extent.offset + 1000)
                        with pytest.raises(Corrupt):
                            await ask(node, FragVerify(one.pack()))
                        held.remove(one)
                    case "wait":
                        await asyncio.sleep(commit.FLUSH_S)
                    case "full":
                        rig.sim_kv.capacity = rig.sim_kv.used
                        await level(node)
                    case "room":
                        rig.sim_kv.capacity = None
                        rig.clock.now += 1
                    case "cut":
                        await cut_power(rig, node, chance)
                        node = await rig.open(quick_s=seed % 2)
            await expect(node, held)
        await node.close()

    run(main, seed)


async def cut_power(rig: Rig, node: NodeService, chance: Random) -> None:
    node._commits.failed(OSError("no power"))  # so that it writes nothing as it ends
    await node.close()
    rig.crash(chance)
