"""Reads straight from volumes: they ask no node, and whatever goes wrong with one, the right bytes come."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import combinations
from typing import Any

import pytest

from objstore.engine.gathering import HEDGE_S
from objstore.engine.peers import Peers
from objstore.engine.reading import BlobReader
from objstore.engine.short_circuit import HUNG_S, PASSED_MAX, SLOW_S, ShortCircuit
from objstore.engine.stragglers import STRIKES
from objstore.model import places
from objstore.model.manifest import BlobRef, FragmentId
from objstore.node import index
from objstore.repair.throttle import Throttle
from objstore.wire.messages import FragHead, FragRead
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster, SimNode
from tests.sim.loop import run
from tests.unit.repair.rig import body

SIZES = (40_001, 40_001, 1, 5, 16_384, 70_000, *range(100, 140))


class Rig:
    """A reader in whose cache nothing fits. `fragment`: the first of the first blob, which `owner` has."""

    def __init__(self, sim: SimCluster, tables: SimBoards, blobs: list[BlobRef], datas: list[bytes]) -> None:
        self.sim, self.files, self.tables, self.blobs, self.datas = sim, sim.files, tables, blobs, datas
        self.peers = sim.engines[0].peers
        self.reader = BlobReader(self.peers, 1, ShortCircuit(self.peers, tables, sim.files))
        self.fragment = FragmentId(blobs[0].id, 0, 0).pack()
        self.owner = self.holder(0)
        self.other = next(key for key, _ in self.owner.fragment_rows() if key.startswith(blobs[1].id))  # as long

    def holder(self, shard: int) -> SimNode:
        """Of the first blob."""
        fragment = FragmentId(self.blobs[0].id, 0, shard).pack()
        return next(one for one in self.sim.machines if fragment in dict(one.fragment_rows()))

    async def empty(self, machine: SimNode) -> None:
        """It comes back with a new disk, and is repaired."""
        self.sim.kill(machine)
        self.sim.wipe(machine)
        await self.sim.start_node(machine)
        assert await self.sim.converged(120) == ""

    async def read_without(self, *machines: SimNode) -> None:
        """All blobs."""
        for machine in machines:
            self.sim.kill(machine)
            del self.files.disks[machine.name]
        await asyncio.sleep(3)
        assert all([await self.read(number) for number in range(len(SIZES))])

    @property
    def table(self) -> memoryview:
        assert self.owner.service is not None
        return self.tables.living()[self.owner.service.id].cast("B")

    def place(self, fragment: bytes) -> tuple[int, int]:
        found = places.find(self.table, fragment)
        assert found is not None
        return found[:2]

    def spoil(self, at: int) -> None:
        """The fragment, so far behind its header."""
        volume, offset = self.place(self.fragment)
        self.owner.disk.open(places.volume_path(volume)).pwrite(b"rotten", offset + at)

    async def read(self, number: int = 0, start: int = 0, end: int | None = None) -> bool:
        """Whether no node was asked."""
        wanted, before = self.datas[number][start:end], self.reader.sources["nodes"]
        pieces = [piece async for piece in self.reader.read((self.blobs[number],), start, len(wanted))]
        assert all(pieces) and b"".join(pieces) == wanted
        await asyncio.sleep(0.001)  # or the next may still join its fetch
        return self.reader.sources["nodes"] == before


Scene = Callable[[Rig], Awaitable[None]]
Play = Callable[[Scene], None]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Play:
    monkeypatch.setattr("objstore.model.limits.CELL_SIZE", 4096)
    monkeypatch.setattr("objstore.model.limits.SEGMENT_SIZE", 65_536)
    monkeypatch.setattr("objstore.model.limits.INLINE_SIZE_MAX", 0)
    monkeypatch.setattr("objstore.node.shown.DIRECT_BYTES_MIN", 8192)
    monkeypatch.setattr("objstore.node.shown.PAGE", 4)

    async def main(scene: Scene) -> None:
        async with SimCluster(1, nodes=6, tables=(tables := SimBoards())) as sim:
            sim.files.stalled = sim.files.uncached = 0
            engine, datas = sim.engines[0], [*map(sim.random.randbytes, SIZES)]
            await engine.create_bucket("b")
            infos = [await engine.put_object("b", str(n), body(one), len(one), {}) for n, one in enumerate(datas)]
            await asyncio.sleep(1)
            rig = Rig(sim, tables, [info.blobs[0] for info in infos], datas)
            await scene(rig)
            assert not rig.peers.admission.lines["small_reads"].taken
            await rig.reader.close()

    return lambda scene: run(lambda: main(scene), 1)


def test_objects_and_ranges_need_no_node(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        assert all([await rig.read(number) for number in range(len(SIZES))])
        assert rig.reader.sources["volumes"] == sum(SIZES) and rig.files.asked[:3] == [True, True, False]
        for _ in range(200):
            assert await rig.read(5, *sorted(rig.sim.random.sample(range(SIZES[5] + 1), 2)))

    play(scene)


def test_nothing_is_read_of_a_dead_node_and_all_when_it_is_back(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        assert await rig.read()
        rig.sim.kill(rig.owner)
        assert not await rig.read(0, 0, 100) and len(rig.files.asked) == 1
        await rig.sim.start_node(rig.owner)
        await asyncio.sleep(10)
        assert all([await rig.read(number, 0, 100) for number in range(len(SIZES))])

    play(scene)


@pytest.mark.parametrize("shards", [(0,), *combinations((0, 3, 4), 2)])
def test_what_dead_nodes_had_is_decoded(play: Play, shards: tuple[int, ...]) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read_without(*map(rig.holder, shards))
        for _ in range(100):
            assert await rig.read(0, *sorted(rig.sim.random.sample(range(SIZES[0] + 1), 2)))

    play(scene)


def test_a_shard_without_a_place_is_decoded_only_where_as_many_are_read_anyway(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        places.withdraw(rig.table, rig.fragment)
        assert await rig.read() and not await rig.read(0, 0, 3 * 4096)

    play(scene)


def test_nothing_is_decoded_from_a_rotten_cell(play: Play) -> None:
    """Though no byte of that cell is wanted."""

    async def scene(rig: Rig) -> None:
        await rig.read_without(rig.holder(1))
        rig.spoil(0)
        assert not await rig.read(0, 4096, 4200)

    play(scene)


@pytest.mark.parametrize(
    ("harm", "asked"),
    [("none", set()), ("header", {FragHead}), ("cell", {FragHead, FragRead}), ("hint", {FragHead, FragRead})],
)
def test_repair_asks_nodes_only_after_a_miss(
    play: Play, monkeypatch: pytest.MonkeyPatch, harm: str, asked: set[type]
) -> None:
    seen, call = set(), Peers.call

    def noting(peers: Peers, node: Any, request: Any, *rest: Any, **options: Any) -> Any:
        seen.add(type(request))
        return call(peers, node, request, *rest, **options)

    async def scene(rig: Rig) -> None:
        if harm == "hint":
            places.post(rig.table, rig.fragment, *rig.place(rig.other), is_direct=True)
        elif harm != "none":
            rig.spoil(0 if harm == "cell" else -20)
        monkeypatch.setattr(Peers, "call", noting)
        await rig.empty(rig.holder(1))
        assert seen & {FragHead, FragRead} == asked
        await rig.read_without(rig.owner, rig.holder(2))

    play(scene)


def test_repair_sees_how_long_the_disks_take_that_it_reads(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else it would not give way to the clients of those."""

    async def scene(rig: Rig) -> None:
        seen: list[float] = []
        monkeypatch.setattr(Throttle, "observe", lambda self, now, kind, seconds, node=None: seen.append(seconds))
        rig.files.delay_s = dict.fromkeys(rig.files.disks, 0.0123)
        await rig.empty(rig.holder(1))
        assert sum(seconds == pytest.approx(0.0123) for seconds in seen) >= rig.blobs[0].k

    play(scene)


def test_a_suspect_is_not_passed_over(play: Play) -> None:
    """It would stay one, and all that is moved away from it be made from k shards."""

    async def scene(rig: Rig) -> None:
        short, topology = ShortCircuit(rig.peers, rig.tables, rig.files), rig.peers.topology
        holders = [*enumerate(topology.data_owners(topology.partition_of_blob(rig.blobs[0].id, 0)))]
        rig.tables.end(rig.owner.name)
        assert await short.shards(rig.blobs[0], 0, holders, 4)
        rig.peers.stragglers.reads.doubt(holders[0][1], rig.sim.loop.time())
        assert not await short.shards(rig.blobs[0], 0, holders, 4)

    play(scene)


def test_repair_asks_for_a_header_that_is_longer_than_a_block(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        headers = {"content-disposition": "x" * 5000}
        info = await rig.sim.engines[0].put_object("b", "long", body(rig.datas[0]), SIZES[0], headers)
        rig.blobs[0] = info.blobs[0]
        await asyncio.sleep(1)
        await rig.empty(machine := rig.holder(0))
        row = dict(machine.fragment_rows())[FragmentId(rig.blobs[0].id, 0, 0).pack()]
        assert index.unpack(row).header_length > 5000
        await rig.read_without(rig.holder(1), rig.holder(2))

    play(scene)


@pytest.mark.parametrize("hint", ["none", "another blob", "another stripe", "no volume"])
def test_a_wrong_hint_gives_no_wrong_byte(play: Play, hint: str) -> None:
    """INV-10. What is found there is a whole cell with its checksum."""

    async def scene(rig: Rig) -> None:
        other, (volume, offset) = rig.place(rig.other), rig.place(rig.fragment)
        wrong = {"another blob": other, "another stripe": (volume, offset + 4104), "no volume": (9, offset)}
        places.withdraw(rig.table, rig.fragment)
        if hint in wrong:
            places.post(rig.table, rig.fragment, *wrong[hint], is_direct=True)
        assert not await rig.read(0, 0, 4096)

    play(scene)


def test_rot_is_reported_and_the_new_shard_is_found(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        rig.spoil(0)
        assert not await rig.read()
        await asyncio.sleep(30)
        assert await rig.read(0, 0, 100)

    play(scene)


def test_what_is_deleted_has_no_place(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        await rig.sim.engines[0].delete_object("b", "0")
        await asyncio.sleep(120)
        assert places.find(rig.table, rig.fragment) is None

    play(scene)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_disk_that_hangs_is_waited_for_once(play: Play, is_restarted: bool) -> None:
    async def scene(rig: Rig) -> None:
        rig.files.delay_s[rig.owner.name], began = 10_000 if is_restarted else 5, rig.sim.loop.time()
        assert not await rig.read() and rig.sim.loop.time() - began < 2 * HEDGE_S
        assert not any([await rig.read() for _ in range(10)]) and len(rig.files.asked) == 1
        rig.files.delay_s.clear()
        if is_restarted:
            rig.sim.kill(rig.owner)
            await rig.sim.start_node(rig.owner)
        await asyncio.sleep(10)
        assert await rig.read()

    play(scene)


@pytest.mark.parametrize(("delay_s", "lines"), [(HUNG_S / 2, 0), (3 * HUNG_S, 1)])
def test_a_disk_that_hangs_is_logged_once(
    play: Play, caplog: pytest.LogCaptureFixture, delay_s: float, lines: int
) -> None:
    async def scene(rig: Rig) -> None:
        rig.files.delay_s[rig.owner.name] = delay_s
        await asyncio.gather(*map(rig.read, range(10)))
        await asyncio.sleep(4 * HUNG_S)
        assert [rig.owner.name in line for line in caplog.messages if "may hang" in line] == [True] * lines

    play(scene)


def test_a_disk_that_is_slower_than_the_others_is_gone_round(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        rig.files.delay_s[rig.owner.name] = 0.8 * SLOW_S
        assert all([await rig.read() for _ in range(STRIKES)])
        del rig.files.disks[rig.owner.name]
        assert await rig.read()

    play(scene)


def test_disks_that_are_all_slow_are_left_to_their_nodes(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        rig.files.delay_s = dict.fromkeys(rig.files.disks, 2 * SLOW_S)
        assert 0 < sum([await rig.read() for _ in range(200)]) < 15
        rig.files.delay_s.clear()
        assert all([await rig.read() for _ in range(2 * PASSED_MAX)][PASSED_MAX:])

    play(scene)


def test_what_the_page_cache_lacks_is_read_from_the_medium(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        rig.files.uncached = 1
        assert all([await rig.read(4) for _ in range(200)]) and 0 < rig.files.asked.count(False) < 15

    play(scene)


def test_a_crowd_shares_a_read(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        assert all(await asyncio.gather(*[rig.read() for _ in range(50)])) and len(rig.files.asked) <= 2

    play(scene)


def test_reads_wait_in_line_and_may_be_given_up(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        reads = [asyncio.create_task(rig.read(number)) for number in range(6, len(SIZES))]
        await asyncio.sleep(0.0005)
        assert len(rig.files.asked) == 32 and rig.peers.admission.waiting["small_reads"] == 8
        for read in reads[::2]:
            read.cancel()
        assert all(await asyncio.gather(*reads[1::2])) and not rig.reader._trying

    play(scene)
