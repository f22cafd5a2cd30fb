"""Rebuild, move and trim on real nodes over simulated disks: what is stored is right, whatever a source sends."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import pytest

from objstore.codec.envelope import decode_header, shape_of
from objstore.engine import rebuilding
from objstore.engine.calls import Calls
from objstore.engine.peers import Peers
from objstore.engine.rebuilding import Job, Rebuilder
from objstore.engine.stragglers import PAUSE_MAX_S, STRIKES, ByWork
from objstore.engine.types import Moved, Placed, Trimmed
from objstore.model.errors import Corrupt, DeadlineExceeded, NotFound, ObjstoreError, QuorumLost, StaleEpoch
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef
from objstore.node import fragments
from objstore.node.stored import Damage
from objstore.placement.topology import Topology
from objstore.ports import Buffer
from objstore.wire import messages as m
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import MappedCluster, body, machine_of

Tamper = Callable[[NodeId, m.Request, bytes], bytes]


def dirty(node: NodeId, length: int, offset: int) -> memoryview:
    return memoryview(bytearray(b"?") * length)


class Tampered:
    """Calls whose answers a test may change on the way, and which it can see."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self.is_up = peers.is_up
        self.tamper: Tamper = lambda node, request, data: data
        self.seen: list[tuple[NodeId, m.Request]] = []
        self.delays_s: dict[NodeId, float] = {}  # of reads
        self.trips = 0  # calls that had to follow each other

    async def call(
        self, node: NodeId, request: m.Request, payload: Buffer = b"", *, timeout_s: float = 4.0
    ) -> tuple[m.Reply, bytes | memoryview]:
        self.seen.append((node, request))
        trip = self.trips + 1
        if isinstance(request, m.FragRead) and node in self.delays_s:
            await asyncio.sleep(min(self.delays_s[node], timeout_s))
            if self.delays_s[node] > timeout_s:
                raise DeadlineExceeded("late")
        reply, data = await self._peers.call(node, request, payload, timeout_s=timeout_s)
        self.trips = max(self.trips, trip)
        return reply, self.tamper(node, request, bytes(data))


class Bench:
    """One stored object, its segment, and an executor."""

    def __init__(self, sim: SimCluster) -> None:
        self.sim = sim
        self.calls = Tampered(sim.engines[0].peers)
        self.spent = 0
        self.executor = Rebuilder(self.calls, dirty, ByWork().reads)

    @asynccontextmanager
    async def slot(self, size: int) -> AsyncIterator[None]:
        self.spent += size
        yield

    async def put(self, size: int) -> None:
        engine = self.sim.engines[0]
        await engine.create_bucket("b")
        data = self.sim.random.randbytes(size)
        info = await engine.put_object("b", "k", body(data), size, {})
        self.blob: BlobRef = info.blobs[0]
        self.topology: Topology = engine.peers.topology
        self.partition = self.topology.partition_of_blob(self.blob.id, 0)
        self.owners = self.topology.data_owners(self.partition)
        self.other = self.topology.handoff(self.partition)[0]

    def fragment(self, shard: int) -> bytes:
        return self.blob.id + bytes(4) + bytes((shard,))

    async def envelope(self, node: NodeId, shard: int) -> bytes:
        """Header and cells as a node has them."""
        _, header = await self.calls._peers.call(node, m.FragHead(self.fragment(shard)))
        length = shape_of(decode_header(header)[0]).body_length(shard)
        _, cells = await self.calls._peers.call(node, m.FragRead(self.fragment(shard), 0, length))
        return bytes(header) + bytes(cells)

    async def delete(self, node: NodeId, shard: int) -> None:
        await self.calls._peers.call(node, m.FragDelete(self.partition, self.fragment(shard)))

    async def read_for(self, job: Job) -> set[int]:
        """The shards that were read to make shard 1 elsewhere, where it is as at home, and is removed again."""
        self.calls.seen.clear()
        await self.executor.run(job)
        assert await self.envelope(self.other, 1) == await self.envelope(self.owners[1], 1)
        await self.delete(self.other, 1)
        return {self.owners.index(node) for node, request in self.calls.seen if isinstance(request, m.FragRead)}

    def moving(self, *without: int) -> Job:
        return self.job(*without, move=(Moved(1, self.owners[1], self.other),))

    def job(self, *without: int, rebuild: tuple[Placed, ...] = (), move: tuple[Moved, ...] = ()) -> Job:
        holders = {shard: (node,) for shard, node in enumerate(self.owners) if shard not in without}
        return Job(self.blob, 0, self.partition, holders, rebuild, move)


class Late:
    """Calls of which deletions are held up until `go_on`."""

    def __init__(self, calls: Calls, paused: asyncio.Event, go_on: asyncio.Event) -> None:
        self._calls, self._paused, self._go_on = calls, paused, go_on

    async def call(
        self, node: NodeId, request: m.Request, payload: Buffer = b"", *, timeout_s: float = 4.0
    ) -> tuple[m.Reply, bytes | memoryview]:
        if isinstance(request, m.FragDelete):
            self._paused.set()
            await self._go_on.wait()
        return await self._calls.call(node, request, payload, timeout_s=timeout_s)

    def is_up(self, node: NodeId) -> bool:
        return self._calls.is_up(node)


@pytest.mark.parametrize("size", [40_000, 1_000_003, 6_500_001])  # one short stripe; one; several, streamed
def test_a_rebuilt_shard_is_the_lost_one_byte_for_byte(size: int) -> None:
    async def main() -> None:
        async with MappedCluster(31) as sim:
            bench = Bench(sim)
            await bench.put(size)
            for lost in ((0, 5), (3,)):
                bench.spent = 0
                before = {shard: await bench.envelope(bench.owners[shard], shard) for shard in lost}
                for shard in lost:
                    await bench.delete(bench.owners[shard], shard)
                places = tuple(Placed(shard, bench.owners[shard]) for shard in lost)
                stored = await bench.executor.run(bench.job(*lost, rebuild=places), bench.slot)
                assert {one.fragment for one in stored} == {bench.fragment(shard) for shard in lost}
                assert sum(one.size for one in stored) == sum(map(len, before.values()))
                assert 0 < sum(one.size for one in stored) - bench.spent < 2000, "all but the headers was announced"
                for shard in lost:
                    assert await bench.envelope(bench.owners[shard], shard) == before[shard]

    run(main, 31)


@pytest.mark.parametrize(("size", "is_older"), [(40_000, False), (40_000, True), (6_500_001, False)])
def test_a_shard_that_its_disk_has_spoiled_does_not_count(
    size: int, is_older: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`is_older`: the node is of a release that ignores `read_back`."""

    async def main() -> None:
        async with MappedCluster(38) as sim:
            bench = Bench(sim)
            await bench.put(size)
            monkeypatch.setattr(fragments, "find_damage", lambda *_: Damage("corrupt", "the disk wrote another byte"))
            if is_older:
                monkeypatch.setattr(rebuilding, "FragPut", lambda *fields, read_back: m.FragPut(*fields))
            with pytest.raises(Corrupt, match="another byte"):
                await bench.executor.run(bench.job(2, rebuild=(Placed(2, bench.other),)), window_bytes=1 << 20)
            with pytest.raises(NotFound):
                await bench.envelope(bench.other, 2)

    run(main, 38)


def test_a_small_shard_takes_two_round_trips_and_its_move_two_nodes() -> None:
    async def main() -> None:
        async with MappedCluster(39) as sim:
            bench = Bench(sim)
            await bench.put(40_000)
            calls = bench.calls
            await bench.executor.run(bench.job(2, rebuild=(Placed(2, bench.other),)))
            assert (calls.trips, len(calls.seen)) == (2, 6)
            calls.seen.clear()
            await bench.executor.run(bench.job(move=(Moved(4, bench.owners[4], bench.other),)))
            assert calls.trips == 4 and [node for node, _ in calls.seen] == [*[bench.owners[4]] * 2, bench.other]

    run(main, 39)


def test_a_header_with_wrong_bytes_is_taken_from_another_holder() -> None:
    async def main() -> None:
        async with MappedCluster(40) as sim:
            bench = Bench(sim)
            await bench.put(40_000)
            bench.calls.tamper = flip(bench.owners[0], m.FragHead)
            await bench.executor.run(bench.job(2, rebuild=(Placed(2, bench.other),)))
            assert await bench.envelope(bench.other, 2) == await bench.envelope(bench.owners[2], 2)

    run(main, 40)


def flip(node: NodeId, kind: type = m.FragRead) -> Tamper:
    def tamper(from_node: NodeId, request: m.Request, data: bytes) -> bytes:
        if from_node == node and isinstance(request, kind):
            return bytes((data[0] ^ 1,)) + data[1:]
        return data

    return tamper


async def trimming(rebuilder: Rebuilder, job: Job, trimmed: Trimmed, epoch: int) -> None:
    delete = await rebuilder.prepare_trim(job, trimmed, epoch)
    await delete()


def test_a_source_with_wrong_bytes_is_left_out_and_asked_to_look_at_its_disk() -> None:
    async def main() -> None:
        async with MappedCluster(32) as sim:
            bench = Bench(sim)
            await bench.put(2_000_000)
            before = await bench.envelope(bench.owners[2], 2)
            await bench.delete(bench.owners[2], 2)
            bench.calls.tamper = flip(bench.owners[1])
            await bench.executor.run(bench.job(2, rebuild=(Placed(2, bench.owners[2]),)))
            assert await bench.envelope(bench.owners[2], 2) == before
            accused = [node for node, r in bench.calls.seen if isinstance(r, m.FragVerify) and r.fragment[-1] == 1]
            assert accused == [bench.owners[1]]

    run(main, 32)


def test_with_fewer_than_k_good_shards_nothing_is_written() -> None:
    async def main() -> None:
        async with MappedCluster(33) as sim:
            bench = Bench(sim)
            await bench.put(2_000_000)
            for shard in (2, 3):
                await bench.delete(bench.owners[shard], shard)
            bench.calls.tamper = flip(bench.owners[0])
            with pytest.raises(QuorumLost, match="4 shards are needed and 3 read well"):
                await bench.executor.run(bench.job(2, 3, rebuild=(Placed(2, bench.owners[2]),)))
            assert not any(isinstance(r, (m.FragPut, m.FragOpen)) for _, r in bench.calls.seen)

    run(main, 33)


def test_a_move_copies_the_shard_and_leaves_the_source_alone() -> None:
    async def main() -> None:
        async with MappedCluster(34) as sim:
            bench = Bench(sim)
            await bench.put(3_000_000)
            before = await bench.envelope(bench.owners[4], 4)
            move = Moved(4, bench.owners[4], bench.other)
            stored = await bench.executor.run(bench.job(move=(move,)))
            assert [one.node for one in stored] == [bench.other]
            assert await bench.envelope(bench.other, 4) == before == await bench.envelope(bench.owners[4], 4)

    run(main, 34)


def test_a_corrupt_source_is_never_moved() -> None:
    async def main() -> None:
        async with MappedCluster(35) as sim:
            bench = Bench(sim)
            await bench.put(3_000_000)
            bench.calls.tamper = flip(bench.owners[4])
            with pytest.raises(QuorumLost):
                await bench.executor.run(bench.job(move=(Moved(4, bench.owners[4], bench.other),)))
            with pytest.raises(NotFound):
                await bench.envelope(bench.other, 4)

    run(main, 35)


def test_a_trim_needs_the_copy_at_home_to_read_well() -> None:
    async def main() -> None:
        async with MappedCluster(36) as sim:
            bench = Bench(sim)
            await bench.put(100_000)
            home = bench.owners[4]
            await bench.executor.run(bench.job(move=(Moved(4, home, bench.other),)))
            trim = Trimmed(4, home, bench.other)
            await bench.executor.prepare_trim(bench.job(), trim, 7)
            await bench.envelope(bench.other, 4)
            await bench.delete(home, 4)
            with pytest.raises(ObjstoreError):
                await trimming(bench.executor, bench.job(), trim, 7)
            await bench.envelope(bench.other, 4)  # the last copy is still there
            await bench.executor.run(bench.job(4, rebuild=(Placed(4, home),)))
            await trimming(bench.executor, bench.job(), trim, 7)
            with pytest.raises(NotFound):
                await bench.envelope(bench.other, 4)

    run(main, 36)


@pytest.mark.parametrize("restarted", [False, True])
def test_a_trim_that_was_sent_under_an_older_layout_spares_what_has_become_the_last_copy(restarted: bool) -> None:
    """A repairer is paused right before it sends; its successor, under the next layout, trims the other copy."""

    async def main() -> None:
        async with MappedCluster(37) as sim:
            bench = Bench(sim)
            await bench.put(100_000)
            home = bench.owners[4]
            await bench.executor.run(bench.job(move=(Moved(4, home, bench.other),)))
            before = await bench.envelope(home, 4)
            paused, go_on = asyncio.Event(), asyncio.Event()
            late = asyncio.ensure_future(
                trimming(
                    Rebuilder(Late(bench.calls, paused, go_on), dirty, ByWork().reads),
                    bench.job(),
                    Trimmed(4, home, bench.other),
                    7,
                )
            )
            await paused.wait()
            await trimming(bench.executor, bench.job(), Trimmed(4, bench.other, home), 8)
            if restarted:
                machine = machine_of(sim, bench.other)
                sim.kill(machine, power=True)
                await sim.start_node(machine)
                await asyncio.sleep(5)
            go_on.set()
            with pytest.raises(StaleEpoch):
                await late
            assert await bench.envelope(bench.other, 4) == before
            await bench.delete(bench.other, 4)  # on proof that nobody needs it: under any layout
            with pytest.raises(NotFound):
                await bench.envelope(bench.other, 4)

    run(main, 37)


def with_bench(case: Callable[[Bench], Awaitable[None]]) -> None:
    async def main() -> None:
        async with MappedCluster(31) as sim:
            bench = Bench(sim)
            await bench.put(300_001)
            await case(bench)

    run(main, 31)


def test_a_straggler_is_read_from_only_where_it_is_needed() -> None:
    async def case(bench: Bench) -> None:
        bench.calls.delays_s[bench.owners[0]] = 1.0
        places = (Placed(1, bench.other),)
        read = [await bench.read_for(bench.job(1, rebuild=places)) for _ in range(STRIKES + 1)]
        assert read == [{0, 2, 3, 4}] * STRIKES + [{2, 3, 4, 5}]
        assert await bench.read_for(bench.job(1, 5, rebuild=places)) == {0, 2, 3, 4}

    with_bench(case)


def test_what_leaves_a_straggler_is_made_from_others_and_copied_again_when_it_is_quick() -> None:
    async def case(bench: Bench) -> None:
        bench.calls.delays_s[bench.owners[1]] = 1.0
        read = [await bench.read_for(bench.moving()) for _ in range(STRIKES + 1)]
        assert read == [{1}] + [{0, 1, 2, 3}] * (STRIKES - 1) + [{0, 2, 3, 4}]
        assert await bench.read_for(bench.moving(4, 5)) == {1}, "too few others"
        bench.calls.delays_s |= dict.fromkeys(bench.owners[3:], 999.0)
        assert await bench.read_for(bench.moving()) == set(range(6)), "too few of them answer"
        bench.calls.delays_s.clear()
        await asyncio.sleep(PAUSE_MAX_S)
        assert [await bench.read_for(bench.moving()) for _ in range(STRIKES + 1)][-1] == {1}

    with_bench(case)


def test_copies_stay_copies_where_all_reads_are_slow() -> None:
    async def case(bench: Bench) -> None:
        bench.calls.delays_s = dict.fromkeys(bench.owners, 1.0)
        assert [len(await bench.read_for(bench.moving())) for _ in range(9)] == [1, 4] + [1] * 7

    with_bench(case)


def test_a_shard_that_its_node_never_reads_in_time_is_moved_at_the_second_attempt() -> None:
    async def case(bench: Bench) -> None:
        bench.calls.delays_s[bench.owners[1]] = 999.0
        with pytest.raises(QuorumLost):
            await bench.executor.run(bench.moving())
        assert await bench.read_for(bench.moving()) == {0, 1, 2, 3, 4}

    with_bench(case)
