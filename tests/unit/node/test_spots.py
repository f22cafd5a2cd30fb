"""The bytes of small objects lie once on a node, in its journal, and are found wherever that moves them (INV-36)."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from random import Random

import pytest

from objstore.model.cluster import NodeLease
from objstore.model.errors import Fatal, Overloaded, Unavailable
from objstore.model.limits import KIB, MIB
from objstore.model.scrubbing import ScrubControl
from objstore.node import identity, journal
from objstore.node import register_rows as rows
from objstore.node.commit import IndexLost
from objstore.node.journal import files_in, path_of
from objstore.node.journal_format import SPOT
from objstore.node.service import NodeService
from objstore.wire.messages import RegAccept, RegPrepare, RegPull, RegRead
from tests.sim.disk import SimDisk, SimFile
from tests.sim.loop import run
from tests.unit.node.rig import Rig, ask, ballot, fetch, level
from tests.unit.node.test_journal import check, life_of
from tests.unit.node.test_registers import key

P, TAG = 1, 2
FILE_BYTES = 16 * KIB
COUNT = 12  # they fill three files


def data_of(number: int) -> bytes:
    return Random(number).randbytes(4 * KIB)


def name_of(number: int) -> bytes:
    return key(b"%04d" % number)


async def accept(node: NodeService, number: int, time: int = 1, data: bytes | None = None) -> None:
    request = RegAccept(P, TAG, name_of(number), ballot(time), b"l", b"s")
    await ask(node, request, data_of(number) if data is None else data)


async def promise(node: NodeService, number: int, time: int) -> None:
    await ask(node, RegPrepare(P, TAG, name_of(number), ballot(time)))


async def read(node: NodeService, number: int) -> bytes:
    node._registers._recent.clear()
    return await fetch(node, RegRead(P, TAG, name_of(number), True))


async def filled(rig: Rig) -> NodeService:
    node = await rig.open(record_file_bytes=FILE_BYTES, scrub_rate=MIB)
    for number in range(COUNT):
        await accept(node, number)
    await level(node)
    return node


async def all_are_there(node: NodeService) -> bool:
    return [await read(node, number) for number in range(COUNT)] == list(map(data_of, range(COUNT)))


def row_of(rig: Rig, number: int) -> rows.Row:
    place = rows.place_of(P, name_of(number))
    return rows.unpack(place, rig.rows.get(rows.REG, place) or b"")


def lies(rig: Rig, node: NodeService, number: int) -> tuple[str, int]:
    file, offset = SPOT.unpack(row_of(rig, number).spot)
    return path_of(node.id, file), offset


async def scrub(rig: Rig, node: NodeService) -> None:
    node.steer_scrub(ScrubControl(start=1))
    for _ in range(20):
        rig.clock.now += 1
        await asyncio.sleep(1)


def test_the_index_has_none_of_the_bytes() -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        assert rig.sim_kv.used < 4 * KIB
        lease = NodeLease(node.id, "n1", "z1", "", 0, 0, 0, 0, "", **node.report()._asdict())
        assert COUNT * 4 * KIB < lease.held_bytes < COUNT * 5 * KIB, "status counts them once"
        assert await all_are_there(node)
        assert await fetch(node, RegPull(P, b"", 100)) == b"".join(map(data_of, range(COUNT)))
        await node.close()

    run(main, 1)


@pytest.mark.parametrize("crash", [False, True])
@pytest.mark.parametrize("value_is", ["in the same batch", "waiting", "in the store"])
def test_a_promise_keeps_the_spot(value_is: str, crash: bool) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        await accept(node, 0, 1, data_of(1))
        await level(node)
        accepting = asyncio.ensure_future(accept(node, 0, 2))
        if value_is != "in the same batch":
            await accepting
        if value_is == "in the store":
            await level(node)
        await asyncio.gather(accepting, promise(node, 0, 3))
        if crash:
            rig.crash(Random(1))
            node = await rig.open()
        assert await read(node, 0) == data_of(0)
        await node.close()

    run(main, 1)


def test_a_promise_that_is_queued_behind_a_move_does_not_bring_the_old_spot_back() -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        moving, time = asyncio.ensure_future(node._compactor._move_oldest()), 1
        while not moving.done():
            node.begin(RegPrepare(P, TAG, name_of(0), ballot(time := time + 1)), b"")
            await asyncio.sleep(0.0001)
        await level(node)
        assert files_in(rig.disk)[node.id][0] == 2 and await all_are_there(node)
        await node.close()

    run(main, 1)


def test_a_reader_whose_row_is_from_before_a_move_finds_the_bytes_and_keeps_no_file_from_going() -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        assert await all_are_there(node)
        before = row_of(rig, 0)
        await node._compactor._move_oldest()
        assert rows.complete(rig.rows, before, rig.journal).data == data_of(0)
        assert min(rig.journal._open) == 2 and not rig.journal.incomplete
        assert len(rig.sim_kv.scan(journal.TABLE, b"ended", b"endee")) == rig.journal.number - 2
        await node.close()

    run(main, 1)


def test_only_so_many_files_are_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "OPEN_MAX", 2)

    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        assert await all_are_there(node) and list(rig.journal._open) == [2, 3]
        await node.close()

    run(main, 1)


Harm = Callable[[SimDisk, str, int], None]
HARMS: dict[str, Harm] = {
    "rot": lambda disk, path, offset: disk.flip(path, offset + 2000),
    "cut before the record": lambda disk, path, offset: disk.truncate(path, offset),
    "zeros from there on": lambda disk, path, offset: disk.open(path).pwrite(bytes(FILE_BYTES), offset),
    "file gone": lambda disk, path, offset: disk.unlink(path),
}


@pytest.mark.parametrize("found_by", ["read", "scrub", "compaction"])
@pytest.mark.parametrize("harm", HARMS)
def test_a_node_that_lost_some_never_votes_again_and_recovery_hears_of_it(harm: str, found_by: str) -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        HARMS[harm](rig.sim_disk, *lies(rig, node, 2))
        if found_by == "read":
            with pytest.raises(Unavailable, match="bytes of a small object"):
                await read(node, 2)
        elif found_by == "scrub":
            await scrub(rig, node)
        else:
            await node._compactor._move_oldest()
            await asyncio.sleep(10)
        assert [type(fatal) for fatal in rig.fatal] == [IndexLost]
        await node.close()
        life = life_of(rig, node.id)
        assert life.damage.places, "INV-14"
        assert set(life.places[P]) >= set(map(name_of, range(4, COUNT))), "the other files are of use"

    run(main, 1)


@pytest.mark.parametrize("harm", HARMS)
def test_damage_to_bytes_that_were_replaced_costs_nothing(harm: str) -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        spoilt = lies(rig, node, 2)
        for number in range(4):
            await accept(node, number, 2)
        HARMS[harm](rig.sim_disk, *spoilt)
        await scrub(rig, node)
        assert node.report().scrub.found_ever.records == 1 and not rig.fatal
        assert files_in(rig.disk)[node.id][0] > 3 and await all_are_there(node)
        check(rig, node)
        await node.close()

    run(main, 1)


@pytest.mark.parametrize(("code", "times"), [(errno.EIO, 1), (errno.EMFILE, 1), (errno.ENOMEM, 5)])
def test_a_read_that_fails_for_a_moment_loses_nothing(code: int, times: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        pread, errors = SimFile.pread, [OSError(code, "not now")] * times

        def failing(self: SimFile, length: int, offset: int) -> bytes:
            if errors:
                raise errors.pop()
            return pread(self, length, offset)

        monkeypatch.setattr(SimFile, "pread", failing)
        while errors and code != errno.EIO:
            with pytest.raises(Overloaded):
                await read(node, 0)
        assert await all_are_there(node) and not rig.fatal
        await node.close()

    run(main, 1)


def test_a_file_that_may_not_be_opened_ends_the_node_and_costs_no_index(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(path: str) -> SimFile:
        raise OSError(errno.EACCES, "Permission denied")

    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        monkeypatch.setattr(rig.sim_disk, "open", refuse)
        with pytest.raises(Unavailable, match="Permission denied"):
            await read(node, 0)
        assert [type(fatal) for fatal in rig.fatal] == [Fatal]
        monkeypatch.undo()
        await node.close()

    run(main, 1)


@pytest.mark.parametrize("harm", ["cut before the record", "file gone"])
def test_recovery_hears_of_the_end_that_a_start_misses(harm: str) -> None:
    """INV-14."""

    async def main() -> None:
        rig = Rig()
        node = await filled(rig)
        spoilt = lies(rig, node, COUNT - 2)
        rig.crash(Random(1))
        HARMS[harm](rig.sim_disk, *spoilt)
        with pytest.raises(IndexLost):
            await rig.open()
        assert life_of(rig, node.id).damage.places

    run(main, 1)


def test_a_folder_of_format_1_whose_index_is_full_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig()
        with monkeypatch.context() as earlier:
            earlier.setattr(identity, "FORMAT", 1)
            await (await filled(rig)).close()
        rig.sim_kv.fail_commit = OSError(errno.ENOSPC, "full")
        node = await rig.open()
        assert await all_are_there(node)
        await node.close()

    run(main, 1)


def test_a_folder_of_format_1_is_read_and_changed_and_then_refused_by_its_release(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        rig = Rig()
        with monkeypatch.context() as earlier:
            earlier.setattr(rows, "DATA_IN_INDEX_MAX", MIB)
            earlier.setattr(identity, "FORMAT", 1)
            await (await filled(rig)).close()
            assert identity.peek(rig.disk)
        rig.rows.commit([(journal.TABLE, at, None) for at, _ in rig.sim_kv.scan(journal.TABLE, b"ended", b"endee")])
        node = await rig.open(record_file_bytes=FILE_BYTES, scrub_rate=MIB)
        await promise(node, 0, 2)
        await scrub(rig, node)
        await node._compactor._move_oldest()
        assert await all_are_there(node) and not node.report().scrub.found_ever.records
        assert len(rig.sim_kv.scan(rows.INLINE, b"")) == COUNT
        for number in range(COUNT):
            await accept(node, number, 3)
        await level(node)
        assert await all_are_there(node) and not rig.sim_kv.scan(rows.INLINE, b"")
        await node.close()
        monkeypatch.setattr(identity, "FORMAT", 1)
        with pytest.raises(Fatal, match="has format 2"):
            identity.peek(rig.disk)

    run(main, 1)
