"""The record journal on a disk that is full, rots or fails."""

from __future__ import annotations

import asyncio
import contextlib
import errno
from random import Random

import pytest

from objstore.model.errors import Fatal, InsufficientStorage, ObjstoreError, Overloaded
from objstore.model.limits import KIB, MIB
from objstore.model.scrubbing import ScrubControl, ScrubFound
from objstore.node import compaction, journal
from objstore.node.commit import IndexLost
from objstore.node.journal import files_in, path_of
from objstore.node.journal_format import encode_value
from objstore.node.service import NodeService
from objstore.ports import Buffer
from objstore.wire.messages import (
    RegAccept,
    RegAccepted,
    RegFence,
    RegRead,
)
from tests.sim.disk import SimDisk, SimFile
from tests.sim.loop import run as run_in_virtual_time
from tests.unit.node.rig import Rig, ask, ballot, fetch, level, run, with_node
from tests.unit.node.test_journal import FULL, check, life_of, told_by_journal, told_by_rows
from tests.unit.node.test_registers import key

SMALL = 4 * MIB


class FullDisk(SimDisk):
    """Some bytes are left. Like a file system, it takes what fits of a write before it says no."""

    left: int | None = None

    def open(self, path: str, *, create: bool = False) -> SimFile:
        return _FullFile(self, super().open(path, create=create)._inode)


class _FullFile(SimFile):
    def pwrite(self, data: Buffer, offset: int) -> None:
        disk = self._disk
        assert isinstance(disk, FullDisk)
        grows = max(0, offset + len(data) - self.size())
        if disk.left is None or grows <= disk.left:
            if disk.left is not None:
                disk.left -= grows
            super().pwrite(data, offset)
            return
        fits = len(data) - grows + disk.left
        disk.left = 0
        super().pwrite(bytes(data)[:fits], offset)
        raise FULL


@pytest.mark.parametrize("newest", [False, True])
def test_the_scrub_finds_rot_in_the_journal_and_has_it_written_again(newest: bool) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(record_file_bytes=4 * KIB, scrub_rate=MIB)
        for number in range(60):
            await ask(node, RegAccept(number % 4, 2, key(b"%04d" % number), ballot(1), b"l", b"s"), b"d" * 300)
        await asyncio.sleep(1)
        numbers = files_in(rig.disk)[node.id]
        rig.sim_disk.flip(path_of(node.id, numbers[-1] if newest else numbers[1]), 700)
        node.steer_scrub(ScrubControl(start=1))
        while node.report().scrub.obeyed != 1:
            rig.clock.now += 1
            await asyncio.sleep(1)
        assert node.report().scrub.found_ever == ScrubFound(records=1)
        await asyncio.sleep(10)
        await level(node)
        check(rig, node)
        node.steer_scrub(ScrubControl(start=2))
        while node.report().scrub.obeyed != 2:
            rig.clock.now += 1
            await asyncio.sleep(1)
        assert node.report().scrub.found_ever == ScrubFound(records=1), "and finds nothing more"
        await node.close()

    run_in_virtual_time(main, 1)


@pytest.mark.parametrize("left", [0, 1, 100, 300, 1000, 2500])
@pytest.mark.parametrize("file_bytes", [1, 4 * KIB, MIB])
def test_a_batch_that_does_not_fit_leaves_nothing_behind(
    left: int, file_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(journal, "ALLOCATE_BYTES", 0)  # else there is room

    async def main() -> None:
        disk = FullDisk()
        rig = Rig(disk)
        node = await rig.open(record_file_bytes=file_bytes)
        for time in (1, 2):
            await ask(node, RegAccept(1, 2, key(b"old"), ballot(time), b"l", b"s"), bytes(500))
        await level(node)
        before = told_by_rows(rig)
        disk.left = left
        requests = [RegAccept(1, 2, key(b"%d" % i), ballot(9), b"l", b"s") for i in range(10)]
        results = await asyncio.gather(*[ask(node, one, b"d" * 300) for one in requests], return_exceptions=True)
        assert all(isinstance(result, InsufficientStorage) for result in results), "one batch, one fate"
        await level(node)
        assert told_by_rows(rig) == before and not rig.fatal
        life = life_of(rig, node.id)
        assert told_by_journal(rig, life) == before and life.damage.places == 0
        disk.left = None
        for one in requests[:3]:
            assert await ask(node, one, b"e") == RegAccepted()
        await level(node)
        check(rig, node)
        await node.close()
        disk.crash(Random(left))
        again = await rig.open(record_file_bytes=file_bytes)
        check(rig, again)
        await again.close()

    run(main())


@pytest.mark.parametrize("file_bytes", [1, MIB])
@pytest.mark.parametrize(("error", "answer"), [(errno.ENOSPC, InsufficientStorage), (errno.ENOMEM, Overloaded)])
def test_a_batch_that_the_index_did_not_take_is_cut_off_the_journal(
    file_bytes: int, error: int, answer: type[ObjstoreError]
) -> None:
    """Or a node that loses its index later would report a value that it has denied to have accepted."""

    async def test(rig: Rig, node: NodeService) -> None:
        await ask(node, RegAccept(1, 2, key(b"a"), ballot(1), b"l", b"s"), b"data")
        rig.sim_kv.fail_commit = OSError(error, "full")
        fence = asyncio.ensure_future(ask(node, RegFence([2], 2)))  # whose row cannot wait
        await asyncio.sleep(0)
        with pytest.raises(answer):
            await ask(node, RegAccept(1, 2, key(b"b"), ballot(1), b"l", b"s"), b"denied" * 1000)
        with pytest.raises(answer):
            await fence
        rig.sim_kv.fail_commit = None
        await level(node)
        life = life_of(rig, node.id)
        assert told_by_journal(rig, life) == told_by_rows(rig)
        assert life.damage.places == 0
        assert b"denied" not in b"".join(rig.disk.read_file(path_of(node.id, n)) for n in life.numbers)
        await ask(node, RegAccept(1, 2, key(b"c"), ballot(1), b"l", b"s"), b"data")
        await level(node)
        check(rig, node)

    with_node(test, record_file_bytes=file_bytes)


def test_a_journal_that_cannot_be_cut_ends_the_node() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        await ask(node, RegAccept(1, 2, key(b"a"), ballot(1), b"l", b"s"), b"data")
        rig.sim_disk.fail_sync = FULL  # of the append, and then of the zeros over it
        with pytest.raises(ObjstoreError):
            await ask(node, RegAccept(1, 2, key(b"b"), ballot(1), b"l", b"s"), b"data")
        assert rig.fatal
        with pytest.raises(ObjstoreError):
            await ask(node, RegRead(1, 2, key(b"a")))

    with_node(test)


async def _small_node(rig: Rig) -> NodeService:
    """With the reserve that a process gives it."""
    rig.sim_disk.capacity = SMALL
    return await rig.open(capacity_bytes=SMALL, reserve_bytes=SMALL // 20)


async def _accept(node: NodeService, number: int, time: int, data: bytes) -> None:
    """Without data it is a delete."""
    await ask(node, RegAccept(number % 16, 2, key(b"%06d" % number), ballot(time), data[:1], b"s"), data)


async def _fill_and_lose_a_file(rig: Rig) -> NodeService:
    """One that no row points to. Each of the others has values that the index has too, and some that it has not."""
    node = await _small_node(rig)
    for number in range(330):
        if number % 2 and rig.journal.number > 3:
            await _accept(node, number, 1, b"d" * 8000)
        else:
            await ask(node, RegAccept(number % 16, 2, key(b"%06d" % number), ballot(1), b"l", b"s" * 8000))
    assert node.report().level == "ok" and rig.sim_disk.space()[0] < SMALL * 0.4
    await node.close()
    rig.disk.unlink(path_of(node.id, 2))
    return node


def test_a_journal_that_takes_most_of_the_disk_is_written_again_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "STEP_BYTES", 16 * KIB)  # as the disk is small

    async def main() -> None:
        rig = Rig()
        await _fill_and_lose_a_file(rig)
        node = await _small_node(rig)
        await asyncio.sleep(10)
        await level(node)
        check(rig, node)
        assert node.report().level == "ok"
        await node.close()

    run_in_virtual_time(main, 1)


@pytest.mark.parametrize("number", [5, 12])
def test_a_full_node_drops_no_file_of_which_a_walk_missed_records(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """INV-36. A sector that is bad ends the walk, though each record that is pointed to can be read."""
    monkeypatch.setattr(compaction, "STEP_BYTES", 16 * KIB)

    async def main() -> None:
        rig = Rig()
        node = await _fill_and_lose_a_file(rig)
        inode, pread, failed = rig.sim_disk._files[path_of(node.id, number)], SimFile.pread, list[int]()

        def bad(self: SimFile, length: int, offset: int) -> bytes:
            if self._inode is inode and length > 16 * KIB:
                failed.append(offset)
                raise OSError(errno.EIO, "Input/output error")
            return pread(self, length, offset)

        monkeypatch.setattr(SimFile, "pread", bad)
        node = await _small_node(rig)
        await asyncio.sleep(10)
        assert failed and not rig.fatal and len(told_by_rows(rig)) == 330
        check(rig, node)
        await node.close()

    run_in_virtual_time(main, 1)


def test_compaction_leaves_room_for_deletes(monkeypatch: pytest.MonkeyPatch) -> None:
    """The oldest file is copied whole, as it is the newest values that go."""
    monkeypatch.setattr(compaction, "STEP_BYTES", 8 * KIB)

    async def main() -> None:
        rig = Rig()
        node = await _small_node(rig)
        count = 0
        with pytest.raises(InsufficientStorage):
            while True:
                await _accept(node, count, 1, b"d" * 8000)
                count += 1
        for number in reversed(range(count // 3, count)):
            await _accept(node, number, 5, b"")
            await asyncio.sleep(0.5)
        assert node.report().level == "ok"
        await node.close()

    run_in_virtual_time(main, 1)


@pytest.mark.parametrize("is_index_full", [False, True])
def test_what_a_start_replays_is_durable(is_index_full: bool) -> None:
    """A kill between write and sync, a start, and then the power goes."""

    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        await _accept(node, 0, 1, b"d")
        await level(node)
        data = b"d" * (2000 if is_index_full else 2 * MIB)  # the latter makes the file longer
        batch = node._commits._journal.prepare([encode_value(1, 2, key(b"k"), ballot(5), b"l", b"s", data)], anew=False)
        batch.file.pwrite(batch.data, batch.start)
        if is_index_full:
            rig.sim_kv.capacity = rig.sim_kv.used
        node = await rig.open()
        assert await ask(node, RegAccept(1, 2, key(b"k"), ballot(5), b"l", b"s"), data) == RegAccepted()
        for inode in rig.sim_disk._files.values():
            inode.unsynced.clear()
        rig.crash(Random(1))
        node = await rig.open()
        assert await fetch(node, RegRead(1, 2, key(b"k"), True)) == data
        await node.close()

    run(main())


def _spoil_a_sector(rig: Rig, node: NodeService, monkeypatch: pytest.MonkeyPatch) -> None:
    """For good, among the zeros behind the end of the first file."""
    inode, pread = rig.sim_disk._files[path_of(node.id, 1)], SimFile.pread

    def bad(self: SimFile, length: int, offset: int) -> bytes:
        if self._inode is inode and offset <= 500_000 < offset + length:
            raise OSError(errno.EIO, "Input/output error")
        return pread(self, length, offset)

    monkeypatch.setattr(SimFile, "pread", bad)


def test_a_bad_sector_in_the_newest_file_keeps_no_node_from_starting(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        await _accept(node, 0, 1, b"d")
        await node.close()
        _spoil_a_sector(rig, node, monkeypatch)
        node = await rig.open()
        await asyncio.sleep(10)
        assert files_in(rig.disk)[node.id] == [2] and len(told_by_rows(rig)) == 1
        check(rig, node)
        await node.close()

    run_in_virtual_time(main, 1)


def test_a_journal_that_is_half_written_again_is_not_taken_for_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    """INV-14: the index may be lost at any step, and recovery warns only of journals with damaged places."""
    monkeypatch.setattr(compaction, "STEP_BYTES", 16 * KIB)
    drop = compaction.Compactor._drop_before

    async def main() -> None:
        rig = Rig()
        node = await _fill_and_lose_a_file(rig)
        seen: list[tuple[int, int]] = []  # registers that it lacks, damaged places

        async def watched(self: compaction.Compactor, number: int) -> None:
            await drop(self, number)
            life = life_of(rig, node.id)
            seen.append((330 - life.registers, life.damage.places))

        monkeypatch.setattr(compaction.Compactor, "_drop_before", watched)
        node = await _small_node(rig)
        await asyncio.sleep(10)
        await level(node)
        check(rig, node)
        await node.close()
        assert [lacks for lacks, places in seen if lacks and not places] == []

    run_in_virtual_time(main, 1)


def test_one_read_that_fails_at_a_start_after_a_crash_costs_no_index(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        for number in range(3):
            await _accept(node, number, 1, b"d")
        rig.crash(Random(1))
        inode, pread = rig.sim_disk._files[path_of(node.id, files_in(rig.disk)[node.id][-1])], SimFile.pread

        def bad(self: SimFile, length: int, offset: int) -> bytes:
            if self._inode is inode:
                monkeypatch.undo()
                raise OSError(errno.EIO, "Input/output error")
            return pread(self, length, offset)

        monkeypatch.setattr(SimFile, "pread", bad)
        before = set(rig.sim_disk._files)
        with contextlib.suppress(Fatal):
            await (await rig.open()).close()
        assert set(rig.sim_disk._files) == before, "the index is marked as lost"
        again = await rig.open()
        await level(again)
        assert again.id == node.id and len(told_by_rows(rig)) == 3
        await again.close()

    run_in_virtual_time(main, 1)


def test_a_sector_that_stays_bad_after_a_crash_is_not_tried_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        for number in range(3):
            await _accept(node, number, 1, b"d")
        rig.crash(Random(1))
        _spoil_a_sector(rig, node, monkeypatch)
        with pytest.raises(IndexLost):  # the next start is that of a stranger, who saves what can be read
            await rig.open()

    run_in_virtual_time(main, 1)
