"""Long reads fetch several batches at once: the same bytes in fewer messages, within bounds of memory and time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from typing import Any

import pytest

from objstore.engine import gathering, reading
from objstore.engine.reading import BlobReader
from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.wire.messages import FragRead
from tests.unit.engine.reading_rig import BATCH, CELL, SEGMENT, SIZE, Case, Rig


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
            await asyncio.sleep(0)  # a fetch may be joined until the turn is over in which it has ended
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
