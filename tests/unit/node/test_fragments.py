"""Fragments: verified on arrival, durable before Ok, found again, and gone when they are deleted."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Sequence

import pytest

from objstore.model import limits
from objstore.model.errors import (
    Corrupt,
    InsufficientStorage,
    InvalidRequest,
    NotFound,
    Overloaded,
    StaleEpoch,
    Unavailable,
)
from objstore.model.manifest import FragmentId
from objstore.node.budget import PayloadBudget
from objstore.node.service import TABLES, NodeService
from objstore.node.volumes import BLOCK, padded
from objstore.ports import Write
from objstore.wire.messages import (
    FragDelete,
    FragHead,
    FragList,
    FragListed,
    FragLocate,
    FragLocated,
    FragPut,
    FragRead,
    FragVerify,
    NodeStats,
    NodeStatsReply,
    Ok,
)
from tests.sim.disk import SimDisk, SimFile
from tests.sim.kv import SimKV
from tests.unit.node.rig import BITS, Rig, ask, blob_in, envelope, fetch, in_quarantine, run, whole, with_node

P = 3
BLOB = blob_in(P)
ONE = FragmentId(BLOB, 0, 1)
VOLUME = "volumes/00000001.vol"


async def put(node: NodeService, fragment: FragmentId, raw: bytes) -> None:
    assert await ask(node, FragPut(P, fragment.pack()), raw) == Ok()


async def stats(node: NodeService) -> NodeStatsReply:
    reply = await ask(node, NodeStats(changes=True))
    assert isinstance(reply, NodeStatsReply)
    return reply


def offset_of(rig: Rig, fragment: FragmentId) -> int:
    held = rig.held(fragment.pack())
    assert held is not None
    return held.extent.offset


@pytest.mark.parametrize("size", [1, 10_000, 600_000])
def test_what_was_put_is_read_back(size: int) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        for shard in range(3):
            fragment = FragmentId(BLOB, 0, shard)
            header, cells = envelope(fragment, size)
            body = b"".join(cells)
            await put(node, fragment, header + body)
            assert await fetch(node, FragHead(fragment.pack())) == header
            assert await fetch(node, FragRead(fragment.pack(), 0, len(body))) == body
            middle = len(body) // 2
            assert await fetch(node, FragRead(fragment.pack(), middle, len(body) - middle)) == body[middle:]
            assert await ask(node, FragVerify(fragment.pack())) == Ok()

    with_node(check)


def test_unknown_fragments_are_not_found() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        for request in (FragHead(ONE.pack()), FragRead(ONE.pack(), 0, 1), FragVerify(ONE.pack())):
            with pytest.raises(NotFound, match="not on this node"):
                await ask(node, request)

    with_node(check)


def test_reads_out_of_bounds_are_refused() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        _, cells = envelope(ONE)
        length = len(b"".join(cells))
        await put(node, ONE, whole(ONE))
        for offset, count in ((0, length + 1), (length, 1), (1 << 62, 1 << 62)):
            with pytest.raises(InvalidRequest, match="do not exist"):
                await ask(node, FragRead(ONE.pack(), offset, count))
        assert await fetch(node, FragRead(ONE.pack(), length, 0)) == b""

    with_node(check)


def damaged() -> dict[str, bytes]:
    header, cells = envelope(ONE)
    good = header + b"".join(cells)
    return {
        "flipped cell": good[:-20] + bytes([good[-20] ^ 1]) + good[-19:],
        "flipped header": good[:30] + bytes([good[30] ^ 1]) + good[31:],
        "cut short": good[:-1],
        "too long": good + b"x",
        "swapped cells": header + b"".join((cells[1], cells[0], *cells[2:])) if len(cells[0]) == len(cells[1]) else b"",
        "other fragment": whole(FragmentId(BLOB, 0, 2)),
        "other cluster": whole(ONE, cluster="d" * 32),
        "no envelope": b"nonsense" * 10,
        "empty": b"",
    }


@pytest.mark.parametrize("kind", sorted(damaged()))
def test_bad_envelopes_are_refused_and_leave_nothing(kind: str) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        with pytest.raises(Corrupt):
            await ask(node, FragPut(P, ONE.pack()), damaged()[kind])
        with pytest.raises(NotFound):
            await ask(node, FragHead(ONE.pack()))
        after = await stats(node)
        assert (after.fragments, after.used_bytes, rig.sim_disk.used // BLOCK) == (0, 0, 1), "only identity.json"

    with_node(check)


def test_the_partition_of_the_request_must_be_that_of_the_fragment() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        with pytest.raises(InvalidRequest, match=f"belongs to partition {P}"):
            await ask(node, FragPut(P + 1, ONE.pack()), whole(ONE))
        with pytest.raises(InvalidRequest, match="does not exist"):
            await ask(node, FragPut(1 << BITS, ONE.pack()), whole(ONE))

    with_node(check)


def test_a_repeated_put_stores_nothing_twice() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        raw = whole(ONE)
        await asyncio.gather(*[put(node, ONE, raw) for _ in range(5)])
        await put(node, ONE, raw)
        after = await stats(node)
        assert (after.fragments, after.used_bytes, after.data_changes[P]) == (1, padded(len(raw)), 1)

    with_node(check)


def test_a_different_envelope_replaces_the_stored_one_and_frees_it() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await put(node, ONE, whole(ONE, 10_000))
        first = offset_of(rig, ONE)
        raw = whole(ONE, 20_000)
        await put(node, ONE, raw)
        after = await stats(node)
        assert (after.fragments, after.used_bytes) == (1, padded(len(raw)))
        assert rig.disk.open(VOLUME).pread(BLOCK, first) == bytes(BLOCK)
        assert await ask(node, FragVerify(ONE.pack())) == Ok()

    with_node(check)


def test_a_put_over_a_rotten_fragment_replaces_it_and_keeps_the_old_one_in_quarantine() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        raw = whole(ONE)
        await put(node, ONE, raw)
        rig.sim_disk.flip(VOLUME, offset_of(rig, ONE) + len(raw) - 30)
        await put(node, ONE, raw)
        assert await ask(node, FragVerify(ONE.pack())) == Ok()
        assert len(in_quarantine(rig.durable_rows, ONE.pack())) == 1
        after = await stats(node)
        assert (after.fragments, after.used_bytes) == (1, 2 * padded(len(raw)))

    with_node(check)


@pytest.mark.parametrize("where", [5, 200, -30, "gone"])
def test_verify_quarantines_what_rotted(where: int | str) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        raw = whole(ONE)
        other = FragmentId(BLOB, 0, 2)
        await put(node, ONE, raw)
        await put(node, other, whole(other))
        if isinstance(where, int):
            rig.sim_disk.flip(VOLUME, offset_of(rig, ONE) + where % len(raw))
        else:
            rig.disk.open(VOLUME).punch(offset_of(rig, ONE), padded(len(raw)))
        with pytest.raises(Corrupt, match="in quarantine"):
            await ask(node, FragVerify(ONE.pack()))
        with pytest.raises(NotFound):
            await ask(node, FragRead(ONE.pack(), 0, 1))
        assert await ask(node, FragLocate(BLOB, 0)) == FragLocated([2])
        ((_, held, reason),) = in_quarantine(rig.durable_rows, ONE.pack())
        assert held.partition == P and reason
        after = await stats(node)
        assert (after.fragments, after.data_changes[P]) == (1, 3)
        await put(node, ONE, raw)
        assert (await stats(node)).fragments == 2

    with_node(check)


def test_an_envelope_at_the_place_of_another_is_found_out() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        other = FragmentId(blob_in(P, salt=1), 0, 1)
        await put(node, ONE, whole(ONE))
        rig.disk.open(VOLUME).pwrite(whole(other), offset_of(rig, ONE))
        with pytest.raises(Corrupt, match="another envelope"):
            await ask(node, FragVerify(ONE.pack()))

    with_node(check)


def test_locate_and_list_follow_what_is_held() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        fragments = sorted(FragmentId(blob_in(P, salt), 0, shard) for salt in range(3) for shard in (0, 2))
        for fragment in reversed(fragments):
            await put(node, fragment, whole(fragment))
        assert await ask(node, FragLocate(fragments[0].blob, 0)) == FragLocated([0, 2])
        assert await ask(node, FragLocate(fragments[0].blob, 1)) == FragLocated([])
        found = b""
        after = b""
        while True:
            page = await ask(node, FragList(P, after, 4))
            assert isinstance(page, FragListed) and len(page.lengths) * 21 == len(page.fragments)
            found += page.fragments
            after = found[-21:]
            if not page.more:
                break
        assert found == b"".join(fragment.pack() for fragment in fragments)
        assert await ask(node, FragList(P + 1, b"", 4)) == FragListed(b"", [], False)

    with_node(check)


@pytest.mark.parametrize(("limit", "told"), [(1, 0), (2, 0), (3, 1), (5, 1), (6, 2), (12, 2), (13, 3), (17, 4)])
def test_further_partitions_are_told_whole_and_in_order_or_not_at_all(limit: int, told: int) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        held = {}
        for partition, count in {P: 1, P + 2: 0, P + 1: 5, P - 1: 2, P + 3: 0}.items():
            fragments = sorted(FragmentId(blob_in(partition, salt), 0, 0) for salt in range(count))
            for fragment in fragments:
                await ask(node, FragPut(partition, fragment.pack()), whole(fragment))
            held[partition] = b"".join(fragment.pack() for fragment in fragments)
        first, *further = held
        page = await ask(node, FragList(first, b"", limit, tuple(further)))
        assert isinstance(page, FragListed) and (page.fragments, page.more) == (held[first], False)
        assert list(page.further) == [held[partition] for partition in further[:told]]
        with pytest.raises(InvalidRequest):
            await ask(node, FragList(first, b"", limit, (0xFFFF,)))

    with_node(check)


def test_delete_gives_the_space_back_and_ignores_the_unknown() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        fragments = [FragmentId(BLOB, 0, shard) for shard in range(3)]
        for fragment in fragments:
            await put(node, fragment, whole(fragment))
        raw = whole(ONE)
        rig.sim_disk.flip(VOLUME, offset_of(rig, ONE) + len(raw) - 30)
        with pytest.raises(Corrupt):
            await ask(node, FragVerify(ONE.pack()))
        unknown = FragmentId(blob_in(P, salt=9), 0, 0)
        before = rig.sim_disk.used
        request = FragDelete(P, b"".join(f.pack() for f in (*fragments[:2], unknown, fragments[0])))
        assert await ask(node, request) == Ok()
        assert await ask(node, request) == Ok()
        assert await ask(node, FragLocate(BLOB, 0)) == FragLocated([2])
        after = await stats(node)
        assert (after.fragments, after.used_bytes) == (1, padded(len(whole(fragments[2]))))
        assert in_quarantine(rig.durable_rows, ONE.pack()) == [], (
            "a proof that nobody needs it covers quarantined copies"
        )
        assert before - rig.sim_disk.used == padded(len(raw)) + padded(len(whole(fragments[0])))

    with_node(check)


def test_delete_spares_fragments_of_other_partitions() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await put(node, ONE, whole(ONE))
        assert await ask(node, FragDelete(P + 1, ONE.pack())) == Ok()
        assert (await stats(node)).fragments == 1
        with pytest.raises(InvalidRequest, match="21 bytes"):
            await ask(node, FragDelete(P, ONE.pack() + b"x"))

    with_node(check)


def test_puts_and_deletes_of_one_fragment_at_once_end_in_a_whole_state() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        raw = whole(ONE)
        for _ in range(20):
            jobs = [put(node, ONE, raw), ask(node, FragDelete(P, ONE.pack())), put(node, ONE, raw)]
            await asyncio.gather(*jobs)
            assert await ask(node, FragVerify(ONE.pack())) == Ok()
        after = await stats(node)
        assert (after.fragments, after.used_bytes) == (1, padded(len(raw)))

    with_node(check)


def test_cancelled_puts_leak_neither_space_nor_claims() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        raw = whole(ONE)
        for steps in range(12):
            task = asyncio.create_task(put(node, ONE, raw))
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
            await ask(node, FragDelete(P, ONE.pack()))
            after = await stats(node)
            assert (after.fragments, after.used_bytes) == (0, 0)
            assert rig.sim_disk.used - rig.journal_bytes == BLOCK, "only identity.json"

    with_node(check)


def test_the_reserve_is_not_for_fragments() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await put(node, ONE, whole(ONE))
        rig.clock.now += 1
        rig.sim_disk.capacity = rig.sim_disk.used + limits.MIB + BLOCK
        other = FragmentId(BLOB, 0, 2)
        with pytest.raises(InsufficientStorage, match="Delete objects or add nodes"):
            await ask(node, FragPut(P, other.pack()), whole(other))
        await put(node, ONE, whole(ONE))
        await ask(node, FragDelete(P, ONE.pack()))
        await put(node, other, whole(other, 1000))

    with_node(check)


def test_the_configured_capacity_counts_like_a_disk_of_that_size() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        assert (await stats(node)).free_bytes == 2 * limits.MIB
        await put(node, ONE, whole(ONE))
        assert (await stats(node)).free_bytes == 2 * limits.MIB - padded(len(whole(ONE)))
        large = FragmentId(BLOB, 0, 2)
        with pytest.raises(InsufficientStorage):
            await ask(node, FragPut(P, large.pack()), whole(large, 3 * limits.MIB, cell_size=limits.CELL_SIZE))

    with_node(check, capacity_bytes=2 * limits.MIB)


def test_a_disk_that_fills_up_in_the_middle_refuses_and_recovers() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        rig.sim_disk.fail_sync = OSError(errno.ENOSPC, "full")
        with pytest.raises(InsufficientStorage):
            await put(node, ONE, whole(ONE))
        rig.sim_disk.fail_sync = None
        capacity, rig.sim_disk.capacity = rig.sim_disk.capacity, rig.sim_disk.used
        with pytest.raises(InsufficientStorage):
            await put(node, ONE, whole(ONE))
        rig.sim_disk.capacity = capacity
        await put(node, ONE, whole(ONE))
        after = await stats(node)
        assert (after.fragments, after.used_bytes) == (1, padded(len(whole(ONE))))
        assert not rig.fatal

    with_node(check)


def test_an_error_of_fsync_ends_the_node() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        rig.sim_disk.fail_sync = OSError(errno.EIO, "bad sector")
        with pytest.raises(Unavailable):
            await put(node, ONE, whole(ONE))
        rig.sim_disk.fail_sync = None
        with pytest.raises(Unavailable, match="stopped serving"):
            await put(node, ONE, whole(ONE))
        assert len(rig.fatal) == 1

    with_node(check)


class LastWord(SimKV):
    """The commit that fails came through, as when the disk ends in the midst of its answer."""

    ends = False

    def commit(self, writes: Sequence[Write]) -> None:
        super().commit(writes)
        if self.ends:
            raise OSError(errno.EIO, "gone")


def test_what_a_last_commit_stored_after_all_is_whole_at_the_next_start() -> None:
    """Whoever asked was told of a failure, so nobody would look for a hole there."""

    async def main() -> None:
        kv = LastWord(TABLES)
        rig = Rig(kv=kv)
        node = await rig.open()
        kv.ends = True
        with pytest.raises(Unavailable):
            await put(node, ONE, whole(ONE))
        assert rig.fatal
        await node.close()
        kv.ends = False
        again = await rig.open()
        assert (await stats(again)).fragments == 1
        assert await ask(again, FragVerify(ONE.pack())) == Ok()
        await again.close()

    run(main())


class NoMoreFiles(SimDisk):
    """A disk on which this process may not open anything further."""

    exhausted = False

    def open(self, path: str, *, create: bool = False) -> SimFile:
        if self.exhausted:
            raise OSError(errno.EMFILE, "Too many open files")
        return super().open(path, create=create)


def test_a_shortage_of_open_files_is_neither_rot_nor_the_end() -> None:
    disk, volume_bytes = NoMoreFiles(), padded(len(whole(ONE)))

    async def check(rig: Rig, node: NodeService) -> None:
        last, other = (FragmentId(BLOB, 0, shard) for shard in (0, 2))
        for fragment in (ONE, last):  # each in its volume; the last one stays open
            await put(node, fragment, whole(fragment))
        await node.close()
        again = await rig.open(volume_bytes=volume_bytes)
        disk.exhausted = True
        for request in (FragVerify(ONE.pack()), FragRead(ONE.pack(), 0, 1), FragPut(P, other.pack())):
            with pytest.raises(Overloaded, match="short of open files"):
                await ask(again, request, whole(other))
        disk.exhausted = False
        assert await ask(again, FragVerify(ONE.pack())) == Ok()
        await put(again, other, whole(other))
        assert not rig.fatal
        await again.close()

    with_node(check, Rig(disk), volume_bytes=volume_bytes)


def test_large_payloads_wait_for_each_other_and_too_many_are_refused() -> None:
    async def main() -> None:
        budget = PayloadBudget(bytes_max=100, waiting_max=2)
        order: list[str] = []

        async def hold(name: str, count: int) -> None:
            async with budget.hold(count):
                order.append(name)
                await asyncio.sleep(0)

        tasks = [asyncio.create_task(hold(name, count)) for name, count in (("a", 80), ("b", 80), ("c", 10), ("d", 1))]
        await asyncio.sleep(0)
        tasks[1].cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert order == ["a", "c"]
        assert isinstance(results[1], asyncio.CancelledError) and isinstance(results[3], Overloaded)
        async with budget.hold(1000):
            order.append("whole")
        assert order[-1] == "whole"

    asyncio.run(main())


def test_the_fence_of_trims_never_falls() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        await put(node, ONE, whole(ONE))
        await asyncio.gather(ask(node, FragVerify(ONE.pack(), 7)), ask(node, FragVerify(ONE.pack(), 6)))
        await node.close()
        node = await rig.open()
        with pytest.raises(StaleEpoch):
            await ask(node, FragDelete(P, ONE.pack(), 6))
        await node.close()

    run(main())
