"""The journal keeps within its room, and is written again from the index when it has lost a file."""

from __future__ import annotations

import asyncio
import errno
from random import Random

import pytest

from objstore.model.errors import InsufficientStorage
from objstore.model.limits import KIB, MIB
from objstore.node import compaction
from objstore.node.journal import FOLDER, TABLE, files_in, path_of
from objstore.node.service import NodeService
from objstore.node.space import Thresholds
from objstore.ports import BLOCK
from objstore.wire.messages import (
    RegAccept,
    RegDrop,
    RegFence,
    RegPrepare,
    RegRefused,
    RegState,
)
from tests.unit.node.rig import Rig, ask, ballot, level, run, with_node
from tests.unit.node.test_journal import EMPTY, FULL, Told, check, told_by_rows, until
from tests.unit.node.test_journal_faults import FullDisk
from tests.unit.node.test_registers import key


async def _filled(rig: Rig, count: int = 60) -> tuple[NodeService, Told]:
    node = await rig.open(record_file_bytes=4 * KIB)
    for i in range(count):
        await ask(node, RegAccept(i % 4, 2, key(b"%04d" % i), ballot(i + 1), b"l", b"s"), b"d" * 200)
    await ask(node, RegFence([1], 7))
    return node, told_by_rows(rig)


def test_what_was_deleted_gives_its_room_in_the_journal_back_on_a_small_node(monkeypatch: pytest.MonkeyPatch) -> None:
    """As large as a file of a large node: its first one would never have been compacted."""
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)

    async def test(rig: Rig, node: NodeService) -> None:
        for i in range(200):
            await ask(node, RegAccept(1, 2, key(b"%04d" % i), ballot(i + 1), b"l", b"s"), b"d" * 32 * KIB)
        assert node.stats().free_bytes < 2 * MIB
        for i in range(200):
            await ask(node, RegAccept(1, 2, key(b"%04d" % i), ballot(i + 1000), b"", b""), b"")
        await until(lambda: node.stats().free_bytes > 6 * MIB)

    with_node(test, capacity_bytes=8 * MIB)


@pytest.mark.parametrize("is_full", [False, True])
def test_a_full_node_keeps_less_garbage_in_its_journal(is_full: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)

    async def test(rig: Rig, node: NodeService) -> None:
        for time in (1, 2):
            for i in range(100):
                if time == 1 or i < 80:
                    await ask(node, RegAccept(1, 2, key(b"%04d" % i), ballot(time), b"l", b"s"), bytes(2000))
        await level(node)
        used = node._commits._journal.size_bytes
        assert used > 1.7 * node._registers.live_bytes and not node._compactor.is_due
        if is_full:
            rig.sim_disk.capacity = rig.sim_disk.used + 24 * KIB
        rig.clock.now += 1
        await asyncio.sleep(0.1)
        await until(lambda: not node._compactor.is_due)
        assert (node._commits._journal.size_bytes < used) == is_full
        assert node.report().level == "ok" or not is_full, "there was garbage enough"
        check(rig, node)

    with_node(test, record_file_bytes=8 * KIB, reserve_bytes=0, thresholds=Thresholds(near=0.9))


@pytest.mark.parametrize(("is_full", "returns"), [(False, 3), (True, 1)])
def test_values_that_left_with_their_partition_and_came_back_are_kept_once(
    is_full: bool, returns: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else the journal stays as long as it is, and the node never stops compacting it."""
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)

    async def test(rig: Rig, node: NodeService) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(compaction.Compactor, "is_due", False)
            for tag in range(2, 4 + 2 * returns, 2):
                await ask(node, RegDrop([1], tag - 1))
                for i in range(100):
                    await ask(node, RegAccept(1, tag, key(b"%04d" % i), ballot(5), b"l", b"s" * 300))
            await level(node)
            told = told_by_rows(rig)
            node._compactor._is_full = lambda: is_full
        await until(lambda: not node._compactor.is_due)
        assert rig.journal.size_bytes < 1.25 * node._registers.live_bytes + 4 * KIB
        assert told_by_rows(rig) == told and rig.kv.get(TABLE, b"incomplete") is None
        check(rig, node)

    with_node(test, record_file_bytes=4 * KIB)


@pytest.mark.parametrize("which", [0, 1, -1])
@pytest.mark.parametrize("harm", ["gone", "short", "header"])
def test_a_journal_that_lost_a_file_is_written_again_from_the_index(
    which: int, harm: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)

    async def main() -> None:
        rig = Rig()
        node, told = await _filled(rig)
        await node.close()
        path = path_of(node.id, files_in(rig.disk)[node.id][which])
        raw = rig.disk.read_file(path)
        rig.disk.unlink(path)
        if harm == "short":
            rig.disk.write_file(path, raw[: len(raw.rstrip(b"\0")) // 2])
        elif harm == "header":
            rig.disk.write_file(path, bytes(len(raw)))
        again = await rig.open(record_file_bytes=4 * KIB)
        noticed_at_start = harm == "gone" or which == -1
        if not noticed_at_start:  # when it is its turn to be compacted
            times = iter(range(1000, 2000))
            while rig.kv.get(TABLE, b"incomplete") is None:
                request = RegAccept(3, 2, key(b"again"), ballot(next(times)), b"l", b"s")
                await ask(again, request, b"d" * 2000)
            await level(again)
            told = told_by_rows(rig)
        begin = rig.kv.get(TABLE, b"first")
        await until(lambda: rig.kv.get(TABLE, b"incomplete") is None)
        await until(lambda: path_of(again.id, files_in(rig.disk)[again.id][0]) > path)
        assert begin != rig.kv.get(TABLE, b"first")
        assert told_by_rows(rig) == told
        await again.close()
        check(rig, again)
        last = await rig.open()
        check(rig, last)
        assert rig.kv.get(TABLE, b"incomplete") is None
        await last.close()

    run(main())


@pytest.mark.parametrize("failing", range(1, 6))
def test_a_journal_that_is_written_again_lacks_nothing_when_a_commit_of_that_fails(
    failing: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Of all of them the one with the last rows, too: nobody would notice before the index is lost."""
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)
    monkeypatch.setattr(compaction, "STEP_BYTES", 4 * KIB)

    async def main() -> None:
        rig = Rig()
        node, _ = await _filled(rig)
        await node.close()
        rig.disk.unlink(path_of(node.id, files_in(rig.disk)[node.id][0]))
        again = await rig.open(record_file_bytes=4 * KIB)
        commits = 0

        def fail_once() -> None:
            nonlocal commits
            commits += 1
            if commits == failing:
                raise FULL

        rig.sim_kv.before_change = fail_once
        await until(lambda: rig.kv.get(TABLE, b"incomplete") is None)
        assert commits >= 6
        await again.close()
        check(rig, again)

    run(main())


def test_a_journal_of_promises_alone_that_lost_a_file_has_a_newest() -> None:
    """There is no value to write again; yet who finds no file after a power cut takes the journal for lost."""

    async def main() -> None:
        rig = Rig()
        node = await rig.open(record_file_bytes=1)
        for time in (1, 2, 3):
            await ask(node, RegPrepare(1, 0, key(b"a"), ballot(time)))
        rig.crash(Random(1))
        old = files_in(rig.disk)[node.id]
        rig.disk.unlink(path_of(node.id, old[0]))
        await rig.open()
        await until(lambda: not set(old).intersection(files_in(rig.disk).get(node.id, [])))
        rig.crash(Random(1))
        last = await rig.open()
        assert last.id == node.id
        assert await ask(last, RegPrepare(1, 0, key(b"a"), ballot(2))) == RegRefused(ballot(3))
        await last.close()

    run(main())


def test_an_old_file_that_cannot_be_removed_is_no_damage_and_goes_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)

    async def main() -> None:
        rig = Rig()
        node, told = await _filled(rig)
        records = node._commits._journal
        unlink, failed, missed = records._unlink, 0, 0

        def fail_once(number: int) -> None:
            nonlocal failed, missed
            unlink(number)  # its name is gone, and that is not durable
            failed += 1
            missed += records.first <= number
            if failed == 1:
                raise OSError(errno.EMFILE, "Too many open files")

        async def distrust() -> None:
            raise AssertionError("nothing is damaged")

        monkeypatch.setattr(records, "_unlink", fail_once)
        monkeypatch.setattr(node._compactor, "distrust", distrust)
        for time in range(100, 200):
            await ask(node, RegAccept(1, 7, key(b"again"), ballot(time), b"l", b"s"), b"d" * 1000)
        await until(lambda: failed > 1 and not node._compactor.is_due)
        await level(node)
        assert told_by_rows(rig).items() >= told.items()
        assert missed == 0, "who reads the journal meanwhile takes it for damaged"
        sizes = [len(rig.disk.read_file(path_of(node.id, number))) for number in files_in(rig.disk)[node.id]]
        assert abs(records.size_bytes - sum(sizes)) < records.file_bytes
        check(rig, node)
        await node.close()

    run(main())


def test_a_full_disk_stops_compaction_and_it_goes_on_later_without_writing_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(compaction, "PAUSE_S", 0.0)
    monkeypatch.setattr(compaction, "STEP_BYTES", KIB)

    async def main() -> None:
        disk = FullDisk()
        rig = Rig(disk)
        node, _ = await _filled(rig)
        disk.left = 3000
        names = [key(b"%04d" % i) for i in range(40)]
        for _ in range(30):
            for i, name in enumerate(names):  # tombstones: most of the journal counts no more
                request = RegAccept(i % 4, 8, name, ballot(5000), b"", EMPTY)
                try:
                    await ask(node, request)
                except InsufficientStorage:
                    break
        assert sum(len(rig.disk.read_file(f"{FOLDER}/{name}")) for name in rig.disk.list_dir(FOLDER)) < 40 * KIB
        disk.left = None
        for i, name in enumerate(names):
            await ask(node, RegAccept(i % 4, 8, name, ballot(6000), b"", EMPTY))
        await until(lambda: files_in(rig.disk)[node.id][0] > 1)
        await level(node)
        check(rig, node)
        await node.close()

    run(main())


@pytest.mark.parametrize(("free", "grows"), [(4 * MIB, MIB), (2 * MIB + 50_000, 50_000), (MIB, 0)])
def test_what_is_written_ahead_leaves_the_reserve_to_those_who_give_space_back(free: int, grows: int) -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        rig.sim_disk.capacity = rig.sim_disk.used + free
        before = rig.sim_disk.used
        assert isinstance(await ask(node, RegPrepare(1, 2, key(b"a"), ballot(1))), RegState)
        assert abs(rig.sim_disk.used - before - grows) <= 2 * BLOCK

    with_node(test, reserve_bytes=2 * MIB)


def test_the_journal_counts_in_the_space_of_the_node() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        before = node.stats().free_bytes
        for i in range(20):
            await ask(node, RegAccept(1, 2, key(b"%d" % i), ballot(1), b"l", b"s"), bytes(30_000))
        assert before - node.stats().free_bytes >= 20 * 30_000

    with_node(test, capacity_bytes=64 * MIB)
