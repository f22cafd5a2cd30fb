"""Long reads fetch several batches at once: the same bytes in fewer messages, within bounds of memory and time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

from objstore.engine import cache, gathering, reading
from objstore.engine.gathering import SegmentSource
from objstore.engine.reading import BlobReader
from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.model.manifest import BlobRef
from objstore.wire.messages import FragRead
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

CELL = 4 * limits.KIB
BATCH = 4 * CELL
SEGMENT = 12 * BATCH
SIZE = SEGMENT + 6 * BATCH + 100


class Rig:
    """An object of two segments, and a reader with a cache. `fetched`: segment, offset and batches of each fetch."""

    def __init__(self, sim: SimCluster, blobs: tuple[BlobRef, ...], data: bytes) -> None:
        self.sim, self.blobs, self.data = sim, blobs, data
        self.reader = BlobReader(sim.engines[0].peers, 10 * SIZE)
        self.fetched: list[tuple[int, int, float]] = []
        self.delay_s = 0.0  # of each fetch

    async def read(self, offset: int = 0, length: int = SIZE) -> list[float]:
        """The batches of each fetch that it took."""
        self.fetched.clear()
        pieces = [bytes(piece) async for piece in self.reader.read(self.blobs, offset, length)]
        assert b"".join(pieces) == self.data[offset : offset + length]
        return [batches for _, _, batches in sorted(self.fetched)]

    @contextlib.asynccontextmanager
    async def beside_stalled(self, count: int) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(count):
                await anext(
                    await stack.enter_async_context(contextlib.aclosing(self.reader.read(self.blobs, 1, SIZE - 1)))
                )
            await asyncio.sleep(reading.REST_S + reading.KEEP_S + 1)  # the cache is empty again
            yield


Case = Callable[[Rig], Coroutine[Any, Any, None]]


@pytest.fixture
def with_rig(monkeypatch: pytest.MonkeyPatch) -> Callable[[Case], None]:
    monkeypatch.setattr(limits, "CELL_SIZE", CELL)
    monkeypatch.setattr(limits, "SEGMENT_SIZE", SEGMENT)
    monkeypatch.setattr(reading, "BATCH_BYTES", BATCH)
    monkeypatch.setattr(gathering, "HEDGE_BYTES", BATCH)
    monkeypatch.setattr(reading, "WIDE_SHARD_BYTES", BATCH)
    monkeypatch.setattr(reading, "WIDE_BYTES", 24 * BATCH)
    monkeypatch.setattr(cache, "THREAD_BYTES_MIN", BATCH)
    read = SegmentSource.read

    async def main(case: Case) -> None:
        async with SimCluster(5, nodes=6, repairer_count=1) as sim:
            engine, data = sim.engines[0], sim.random.randbytes(SIZE)
            await engine.create_bucket("b")
            rig = Rig(sim, (await engine.put_object("b", "k", body(data), SIZE, {})).blobs, data)

            async def watched(source: SegmentSource, offset: int, length: int, ticket: Any) -> Any:
                rig.fetched.append((source.segment, offset, round(length / BATCH, 1)))
                await asyncio.sleep(rig.delay_s)
                return await read(source, offset, length, ticket)

            monkeypatch.setattr(SegmentSource, "read", watched)
            await rig.read(0, BATCH)  # it learns how fast nodes are
            await asyncio.sleep(reading.REST_S + reading.KEEP_S + 1)
            await case(rig)
            await rig.reader.close()

    return lambda case: run(lambda: main(case), 5)


def test_all_fetches_but_the_first_are_wide_and_end_with_their_segment(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        assert await rig.read() == [1, 4, 4, 3, 4, 2]
        assert await rig.read() == [1, 4, 4, 3, 4, 2]
        assert await rig.read() == [], "each batch of them was kept, also the short last one"

    with_rig(case)


def test_what_is_kept_is_not_fetched_and_parts_of_batches_are_not_kept(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        for _ in range(2):
            assert await rig.read(2 * BATCH + CELL * 2, 3 * BATCH) == [0.5, 2.5]
        assert await rig.read(0, SEGMENT) == [1, 2, 4, 3]
        assert rig.reader.sources == {"cache": 2 * BATCH, "nodes": 17 * BATCH}

    with_rig(case)


def test_any_range_is_right_whatever_is_kept(with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reading, "REST_S", reading.KEEP_S)  # so that much is let go of between the reads

    async def case(rig: Rig) -> None:
        for _ in range(200):
            offset = rig.sim.random.choice([rig.sim.random.randrange(SIZE), rig.sim.random.randrange(0, SIZE, BATCH)])
            await rig.read(offset, rig.sim.random.randint(1, min(SIZE - offset, 7 * BATCH)))
            await asyncio.sleep(rig.sim.random.choice([0, 0, 0, 6]))
        assert min(rig.reader.sources.values()) > 10 * SIZE

    with_rig(case)


@pytest.mark.parametrize(("stalled", "widest"), [(1, 4), (4, 3), (8, 2), (12, 1)])
def test_readers_share_the_memory_while_they_last(with_rig: Callable[[Case], None], stalled: int, widest: int) -> None:
    async def case(rig: Rig) -> None:
        async with rig.beside_stalled(stalled):
            assert max(await rig.read()) == widest
        assert max(await rig.read()) == 4

    with_rig(case)


def test_clients_that_stall_one_after_the_other_hold_no_more_than_there_is(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        rig.reader, rig.fetched = BlobReader(rig.sim.engines[0].peers), []
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(12):
                read = await stack.enter_async_context(contextlib.aclosing(rig.reader.read(rig.blobs, 0, SEGMENT)))
                for _ in range(BATCH // CELL + 1):  # the first fetch is handed out, and two are held
                    await anext(read)
            await asyncio.sleep(1)
            assert sum(batches - 1 for _, _, batches in rig.fetched) == reading.WIDE_BYTES / BATCH
        assert await rig.read() == [1, 4, 4, 3, 4, 2]

    with_rig(case)


def test_a_node_that_hangs_holds_up_a_wide_fetch_no_longer_than_a_narrow_one(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        topology, loop = rig.sim.engines[0].peers.topology, asyncio.get_running_loop()
        owner = topology.data_owners(topology.partition_of_blob(rig.blobs[0].id, 0))[1]
        [late] = [machine for machine in rig.sim.machines if machine.service and machine.service.id == owner]
        rig.sim.pause(late)
        began = loop.time()
        assert await rig.read(0, 5 * BATCH) == [1, 4]
        assert gathering.HEDGE_S <= loop.time() - began < 2 * gathering.HEDGE_S
        rig.sim.resume(late)

    with_rig(case)


def test_many_who_want_it_at_once_fetch_it_no_more_often_than_it_takes_to_keep_it(
    with_rig: Callable[[Case], None],
) -> None:
    async def case(rig: Rig) -> None:
        await asyncio.gather(*[rig.read() for _ in range(20)])
        assert rig.reader.sources["nodes"] <= BATCH + 2 * SIZE and sum(rig.reader.sources.values()) == BATCH + 20 * SIZE
        assert await rig.read() == []

    with_rig(case)


def test_ranges_are_right_whoever_fetches_them_and_whoever_gives_up(with_rig: Callable[[Case], None]) -> None:
    async def one(rig: Rig) -> None:
        chance = rig.sim.random
        offset = chance.choice([chance.randrange(SIZE), chance.randrange(0, SIZE, BATCH)])
        await asyncio.sleep(chance.uniform(0, 0.02))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(chance.choice([None, 0.005])):
                await rig.read(offset, chance.randint(1, min(SIZE - offset, 7 * BATCH)))

    async def case(rig: Rig) -> None:
        rig.delay_s = 0.01
        rig.reader = BlobReader(rig.sim.engines[0].peers, 1)  # nothing fits: it comes from other reads, or nodes
        for _ in range(20):
            await asyncio.gather(*[one(rig) for _ in range(10)])
        assert rig.reader.sources["cache"] > SIZE and not rig.reader._coming

    with_rig(case)


def test_a_small_range_waits_for_no_fetch_of_another(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        rig.delay_s = 2.0
        large = asyncio.create_task(rig.read(0, BATCH))
        await asyncio.sleep(0.1)
        rig.delay_s = 0.0
        await rig.read(5, 1000)
        assert not large.done()
        await large

    with_rig(case)


@pytest.mark.parametrize("after_s", [0.0, 1.0, 4.0])
def test_without_shards_each_reader_has_its_own_time(with_rig: Callable[[Case], None], after_s: float) -> None:
    async def case(rig: Rig) -> None:
        rig.sim.stop("coordinator")  # so that nobody counts as gone
        for machine in rig.sim.machines[:3]:
            rig.sim.kill(machine)
        first, now = asyncio.create_task(rig.read(0, BATCH)), asyncio.get_running_loop().time
        await asyncio.sleep(after_s)
        began = now()
        with pytest.raises(QuorumLost):
            await rig.read(0, BATCH)
        assert 4 < now() - began < limits.OPERATION_TIMEOUT_S
        await asyncio.wait([first], timeout=0.5)
        assert isinstance(first.exception(), QuorumLost)

    with_rig(case)


def test_slow_nodes_are_asked_for_a_batch_at_a_time(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        rig.delay_s = 4 * reading.WIDE_S
        assert (await rig.read(0, SEGMENT))[2:] == [1] * 7

    with_rig(case)


def test_a_wide_fetch_has_more_time_before_parity_is_asked_for(
    with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else a network that is merely full would get half as much again to carry."""

    async def case(rig: Rig) -> None:
        peers, loop, shards = rig.sim.engines[0].peers, asyncio.get_running_loop(), set()
        send = peers.send

        def slowly(node: Any, request: Any, *rest: Any, **options: Any) -> None:
            is_wide = isinstance(request, FragRead) and request.length > 3 * CELL
            shards.update(request.fragment[-1:] if isinstance(request, FragRead) else b"")
            loop.call_later(2 * gathering.HEDGE_S * is_wide, lambda: send(node, request, *rest, **options))

        monkeypatch.setattr(peers, "send", slowly)
        assert await rig.read(0, 5 * BATCH) == [1, 4]
        assert shards == {0, 1, 2, 3}

    with_rig(case)


def test_short_ranges_that_come_again_need_no_nodes(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        for cell in (5, 6):
            assert [len(await rig.read(cell * CELL + at, 10)) for at in (7, 900, 0, CELL - 10)] == [1, 1, 0, 0]
        assert not await rig.read(5 * CELL + 1, CELL)
        assert await rig.read(6 * CELL + 1, CELL) == [0.5], "only one of its cells is kept"
        assert await rig.read(5 * BATCH, BATCH) == await rig.read(6 * BATCH, BATCH) == [1], "no cell counts for a batch"
        await asyncio.sleep(reading.REST_S + reading.KEEP_S + 1)
        assert await rig.read(5 * CELL, 1), "they are given back"

    with_rig(case)


def test_any_short_range_is_right_whatever_is_kept_of_it(with_rig: Callable[[Case], None]) -> None:
    """Round the ends of batches, of a segment, and in the short cells of the last stripe."""

    async def case(rig: Rig) -> None:
        chance = rig.sim.random
        for _ in range(300):
            reach = chance.choice((30, 200, 3 * CELL))
            offset = min(SIZE - 1, chance.choice((BATCH, SEGMENT, SIZE)) + chance.randint(-reach, reach // 2))
            length = chance.randint(1, min(reach, SIZE - offset))
            peeked = rig.reader.peek(rig.blobs, offset, length)
            assert peeked == (None if await rig.read(offset, length) else rig.data[offset : offset + length])
        assert rig.reader.sources["cache"] > rig.reader.sources["nodes"]

    with_rig(case)


def test_a_peek_finds_whole_batches_too_and_counts_only_what_it_gives(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        for _ in range(2):
            assert await rig.read(SEGMENT - BATCH, 2 * BATCH) == [1, 1]
            await asyncio.sleep(0.1)  # or the next would join a fetch that has just ended
        before = rig.reader.sources["cache"]
        assert rig.reader.peek(rig.blobs, SEGMENT - 10, 20) == rig.data[SEGMENT - 10 : SEGMENT + 10]
        assert rig.reader.peek(rig.blobs, SEGMENT + BATCH - 10, 20) is None
        assert rig.reader.peek(rig.blobs, SIZE, 1) is None
        assert rig.reader.sources["cache"] == before + 20

    with_rig(case)
