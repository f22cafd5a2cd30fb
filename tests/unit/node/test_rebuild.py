"""The index from the volumes alone: everything whole is found, nothing else."""

from __future__ import annotations

import errno
from random import Random

import pytest

from objstore.codec.envelope import seal
from objstore.model.errors import Fatal
from objstore.model.manifest import FragmentId
from objstore.model.places import volume_path
from objstore.node import index
from objstore.node.journal import FOLDER
from objstore.node.rebuild import rebuild_index
from objstore.node.service import TABLES, NodeService
from objstore.node.volumes import BLOCK
from objstore.ports import KV
from objstore.wire.messages import (
    FragDelete,
    FragList,
    FragListed,
    FragPut,
    FragVerify,
    NodeStats,
    NodeStatsReply,
    Ok,
    RecPull,
    RecPulled,
    RegAccept,
)
from tests.sim.disk import SimDisk, SimFile
from tests.sim.kv import SimKV
from tests.unit.node.rig import BITS, CLUSTER, Rig, ask, ballot, blob_in, envelope, run, whole
from tests.unit.node.test_registers import key

PARTITIONS = 1 << BITS


class BadFile(SimFile):
    bad = range(0)

    def pread(self, length: int, offset: int) -> bytes:
        if self.bad.start < offset + length and offset < self.bad.stop:
            raise OSError(errno.EIO, "bad sector")
        return super().pread(length, offset)


class BadSectors(SimDisk):
    """Some bytes of some files cannot be read, nor what is read with them."""

    def __init__(self) -> None:
        super().__init__()
        self.bad: dict[str, range] = {}

    def open(self, path: str, *, create: bool = False) -> SimFile:
        super().open(path, create=create)
        file = BadFile(self, self._file(path))
        file.bad = self.bad.get(path, file.bad)
        return file


def rows(kv: KV) -> dict[str, list[tuple[bytes, bytes]]]:
    return {table: kv.scan(table, b"") for table in index.TABLES}


async def filled(rig: Rig, count: int = 40) -> NodeService:
    random = Random(5)
    node = await rig.open(volume_bytes=64 * BLOCK)
    for salt in range(count):
        partition = random.randrange(PARTITIONS)
        fragment = FragmentId(blob_in(partition, salt), 0, random.randrange(3))
        request = FragPut(partition, fragment.pack())
        await ask(node, request, whole(fragment, random.choice((1, 9_000, 100_000)), fill=salt))
        if salt % 4 == 0:
            await ask(node, FragDelete(partition, fragment.pack()))
    await node.close()
    return node


def test_the_rebuilt_index_is_the_lost_one() -> None:
    async def main() -> None:
        rig = Rig()
        await filled(rig)
        lost = rows(rig.rows)
        fresh = SimKV(TABLES)
        result = rebuild_index(rig.disk, fresh, CLUSTER, PARTITIONS)
        assert rows(fresh) == lost
        assert (result.fragments, result.damaged) == (30, 0) and result.volumes > 1
        again = rebuild_index(rig.disk, fresh, CLUSTER, PARTITIONS)
        assert rows(fresh) == lost and again.fragments == 0

    run(main())


def test_small_envelopes_are_read_about_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        rig, lengths, pread = Rig(), list[int](), SimFile.pread
        node = await rig.open()
        for salt in range(300):
            fragment = FragmentId(blob_in(3, salt), 0, 1)
            await ask(node, FragPut(3, fragment.pack()), whole(fragment, 20_000 + 100 * salt))
        await node.close()

        def counted(file: SimFile, length: int, offset: int) -> bytes:
            lengths.append(len(data := pread(file, length, offset)))
            return data

        monkeypatch.setattr(SimFile, "pread", counted)
        result = rebuild_index(rig.disk, SimKV(TABLES), CLUSTER, PARTITIONS)
        assert (result.fragments, result.damaged) == (300, 0)
        assert 2 < len(lengths) < 20 and sum(lengths) < 1.5 * result.bytes

    run(main())


def test_damaged_and_torn_envelopes_are_stepped_over() -> None:
    async def main() -> None:
        rig = Rig()
        await filled(rig)
        held = {key: index.unpack(row) for key, row in rig.durable_rows.scan(index.FRAG, b"")}
        random = Random(6)
        broken = random.sample(sorted(held), 8)
        for i, fragment in enumerate(broken):
            extent = held[fragment].extent
            where = (0, 30, held[fragment].header_length + 1, extent.length - 1)[i % 4]
            rig.sim_disk.flip(f"volumes/{extent.volume:08d}.vol", extent.offset + where)
        fresh = SimKV(TABLES)
        result = rebuild_index(rig.disk, fresh, CLUSTER, PARTITIONS)
        assert sorted(key for key, _ in fresh.scan(index.FRAG, b"")) == sorted(set(held) - set(broken))
        assert result.damaged == 6, "two have lost their magic and are not even recognised"

    run(main())


@pytest.mark.parametrize("bad", [0, 10_000])
def test_a_bad_sector_costs_a_node_without_its_store_what_lies_there(bad: int) -> None:
    """In a volume, and in the journal of its former life."""

    async def main() -> None:
        disk = BadSectors()
        rig = Rig(disk)
        fragments = [FragmentId(blob_in(3, salt), 0, 1) for salt in range(9)]
        node = await rig.open()
        for fragment in fragments:
            assert await ask(node, FragPut(3, fragment.pack()), whole(fragment, 40_000)) == Ok()
            await ask(node, RegAccept(3, 2, key(fragment.pack()), ballot(1), b"l", b"s"), bytes(5000))
        await node.close()
        paths = [f"{folder}/{name}" for folder in ("volumes", FOLDER) for name in disk.list_dir(folder)]
        disk.bad = dict.fromkeys(paths, range(bad, bad + 1))
        rig.kv = SimKV(TABLES)
        again = await rig.open()
        verified = [await ask(again, FragVerify(fragment.pack())) for fragment in fragments[1:]]
        assert verified == 8 * [Ok()]
        reply = await ask(again, RecPull(3, b"", 100))
        assert isinstance(reply, RecPulled) and reply.damaged
        assert len(reply.keys) == (7 if bad else 0), "without the header of its file none can be read"
        await again.close()

    run(main())


def test_a_disk_that_gives_nothing_back_is_not_taken_for_an_empty_one() -> None:
    """What is not found is punched out."""

    async def main() -> None:
        disk = BadSectors()
        rig = Rig(disk)
        fragment = FragmentId(blob_in(3), 0, 1)
        node = await rig.open()
        assert await ask(node, FragPut(3, fragment.pack()), whole(fragment, 1_000_000)) == Ok()
        await node.close()
        (name,) = disk.list_dir("volumes")
        disk.bad = {f"volumes/{name}": range(1_000_000)}
        rig.kv = SimKV(TABLES)
        with pytest.raises(Fatal, match="Check its disk"):
            await rig.open()
        disk.bad = {}
        again = await rig.open()
        assert await ask(again, FragVerify(fragment.pack())) == Ok()
        await again.close()

    run(main())


def test_a_node_without_its_store_serves_its_fragments_again_and_drops_garbage() -> None:
    async def main() -> None:
        rig = Rig()
        await filled(rig)
        before = {key for key, _ in rig.durable_rows.scan(index.FRAG, b"")}
        rig.kv = SimKV(TABLES)
        node = await rig.open(volume_bytes=64 * BLOCK)
        found: set[bytes] = set()
        for partition in range(PARTITIONS):
            page = await ask(node, FragList(partition, b"", 1000))
            assert isinstance(page, FragListed)
            found |= {page.fragments[at : at + 21] for at in range(0, len(page.fragments), 21)}
        assert found == before
        for fragment in sorted(found):
            assert await ask(node, FragVerify(fragment)) == Ok()
        stats = await ask(node, NodeStats())
        assert isinstance(stats, NodeStatsReply)
        assert rig.sim_disk.used - rig.journal_bytes == stats.used_bytes + BLOCK, "one more block for identity.json"
        await node.close()

    run(main())


def test_of_two_copies_the_later_one_is_indexed() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        fragment = FragmentId(blob_in(3), 0, 0)
        other = FragmentId(blob_in(3, 1), 0, 0)
        await ask(node, FragPut(3, fragment.pack()), whole(fragment, 5_000))
        await ask(node, FragPut(3, other.pack()), whole(other))
        await node.close()
        end = 8 * BLOCK
        later = whole(fragment, 7_000)
        interrupted, fresh = SimKV(TABLES), SimKV(TABLES)
        rebuild_index(rig.disk, interrupted, CLUSTER, PARTITIONS)
        rig.disk.open("volumes/00000001.vol").pwrite(later, end)
        for kv in (interrupted, fresh):
            rebuild_index(rig.disk, kv, CLUSTER, PARTITIONS)
            held = index.find(kv, fragment.pack())
            assert held is not None and (held.extent.offset, held.extent.length) == (end, len(later))
            assert len(kv.scan(index.EXTENT, b"")) == 2

    run(main())


def test_an_envelope_larger_than_one_read_is_found() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(volume_bytes=2048 * BLOCK)
        for salt in range(3):
            fragment = FragmentId(blob_in(1, salt), 0, 0)
            await ask(node, FragPut(1, fragment.pack()), whole(fragment, 5_000_000, cell_size=1 << 18, fill=salt))
        await node.close()
        fresh = SimKV(TABLES)
        assert rebuild_index(rig.disk, fresh, CLUSTER, PARTITIONS).fragments == 3
        assert rows(fresh) == rows(rig.rows)

    run(main())


@pytest.mark.parametrize("cluster", [CLUSTER, "d" * 32])
def test_an_envelope_among_the_bytes_of_a_client_replaces_nothing_and_stops_no_start(cluster: str) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        victim, outer = FragmentId(blob_in(3), 0, 0), FragmentId(blob_in(3, 1), 0, 0)
        await ask(node, FragPut(3, victim.pack()), whole(victim))
        header, cells = envelope(outer, 400_000, cell_size=1 << 16)
        cell = (bytes(BLOCK - len(header)) + whole(victim, fill=99, cluster=cluster)).ljust(1 << 16, b"x")
        await ask(node, FragPut(3, outer.pack()), b"".join((header, cell, seal(outer, 0, cell), *cells[1:])))
        true, around = rig.held(victim.pack()), rig.held(outer.pack())
        assert around is not None
        await node.close()
        rig.sim_disk.flip(volume_path(around.extent.volume), around.extent.offset + around.extent.length - 20)
        kv = SimKV(TABLES)
        assert rebuild_index(rig.disk, kv, CLUSTER, PARTITIONS).fragments == 1
        assert index.find(kv, victim.pack()) == true

    run(main())
