"""Ranges take no more of nodes than they need, whatever fails, and nothing when they come again and again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import combinations, product
from typing import Any

import pytest

from objstore.engine import gathering, reading
from objstore.engine.reading import BlobReader
from objstore.model.errors import NotFound
from objstore.wire.messages import FragRead
from tests.unit.engine.reading_rig import BATCH, CELL, SEGMENT, SIZE, Case, Rig


class Shards:
    """Between a reader and its nodes. `asked`: (shard, cells); `delays_s`: for the next reads of a shard."""

    def __init__(self, rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
        self.asked: list[tuple[int, int]] = []
        self.lost: set[int] = set()
        self.delays_s: dict[int, list[float]] = {}
        self.peers = rig.sim.engines[0].peers
        self._pass_on = self.peers.send
        monkeypatch.setattr(self.peers, "send", self._send)

    def _send(self, node: Any, request: Any, payload: bytes, told: Any, **options: Any) -> None:
        loop, shard = asyncio.get_running_loop(), -1
        if isinstance(request, FragRead):
            self.asked.append((shard := request.fragment[-1], request.length // CELL))
        delay_s = (self.delays_s.get(shard) or [0.0]).pop(0)
        if shard in self.lost:
            loop.call_later(delay_s, told, node, NotFound("lost"), b"")
        else:
            loop.call_later(delay_s, lambda: self._pass_on(node, request, payload, told, **options))


@pytest.fixture
def with_shards(with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch) -> Any:
    """No cache, and a whole segment in one fetch."""

    async def main(case: Any, rig: Rig) -> None:
        monkeypatch.setattr(reading, "BATCH_BYTES", SEGMENT)
        monkeypatch.setattr(gathering, "HEDGE_BYTES", SEGMENT)
        rig.reader = BlobReader(rig.sim.engines[0].peers)
        await case(rig, Shards(rig, monkeypatch))

    return lambda case: with_rig(lambda rig: main(case, rig))


def test_only_the_cells_of_a_range_are_read(with_shards: Any) -> None:
    async def case(rig: Rig, shards: Shards) -> None:
        for first, count in product(range(4), range(1, 7)):
            shards.asked.clear()
            await rig.read(first * CELL + 1, count * CELL - 2)
            assert sum(cells for _, cells in shards.asked) == count and len(shards.asked) == min(count, 4)

    with_shards(case)


def test_a_range_outlives_any_two_shards_whenever_that_shows(with_shards: Any) -> None:
    async def case(rig: Rig, shards: Shards) -> None:
        for lost, first, count in product(combinations(range(6), 2), range(4), (2, 4, 5, 6, 9)):
            shards.lost, shards.delays_s = set(lost), {s: [rig.sim.random.choice((0, 0.01, 0.2))] for s in range(6)}
            shards.peers.stragglers.reads._records.clear()
            await rig.read(first * CELL + 1, count * CELL - 2)
            await asyncio.sleep(0.3)

    with_shards(case)


def test_shards_that_come_end_the_wait_for_a_node_that_hangs(with_shards: Any) -> None:
    async def case(rig: Rig, shards: Shards) -> None:
        topology, now = shards.peers.topology, asyncio.get_running_loop().time
        owner = topology.data_owners(topology.partition_of_blob(rig.blobs[0].id, 0))[0]
        [hanging] = [machine for machine in rig.sim.machines if machine.service and machine.service.id == owner]
        rig.sim.pause(hanging)
        shards.delays_s, began = {1: [0, 0.5], 2: [0, 0.5]}, now()
        await rig.read(1, 4 * CELL)
        assert 0.5 < now() - began < 1 < gathering.LOCATE_TIMEOUT_S
        rig.sim.resume(hanging)

    with_shards(case)


def test_who_has_much_more_to_send_is_not_slow_for_that(with_shards: Any) -> None:
    async def case(rig: Rig, shards: Shards) -> None:
        for offset, length, suspects in ((SIZE - 200, 200, 0), (1, 4 * CELL, 1)):
            shards.delays_s = {3: [0.1]}
            await rig.read(offset, length)
            assert len(shards.peers.stragglers.reads.suspects) == suspects

    with_shards(case)


@pytest.mark.parametrize(("offset", "usual_s", "takes_parity"), [(0, 0.5, True), (1, 0.0, True), (1, 0.5, False)])
def test_on_a_full_network_a_range_waits_rather_than_take_more_of_it(
    with_shards: Any, offset: int, usual_s: float, takes_parity: bool
) -> None:
    async def case(rig: Rig, shards: Shards) -> None:
        topology, backlog, now = shards.peers.topology, rig.reader._backlog, asyncio.get_running_loop().time()
        owners = topology.data_owners(topology.partition_of_blob(rig.blobs[0].id, 0))
        for node in owners * 20:
            backlog.end(node, backlog.begin(node, now - usual_s), now, came=True)
        backlog.begin(owners[1], now - 0.5)
        await rig.read(offset, 4 * CELL)
        assert any(shard >= 4 for shard, _ in shards.asked) == takes_parity

    with_shards(case)


async def walk(rig: Rig, step: int, end: int = SIZE) -> int:
    """Bytes that came from nodes."""
    before = rig.reader.sources["nodes"]
    for at in range(0, end, step):
        await rig.read(at, min(step, end - at))
        await asyncio.sleep(0.05)
    return rig.reader.sources["nodes"] - before


@pytest.mark.parametrize("fits", [True, False])
def test_batches_that_no_range_brings_whole_are_kept_from_the_second_time_on_if_all_fit(
    with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch, fits: bool
) -> None:
    monkeypatch.setattr(reading, "SHORT_CELLS", 0)

    async def case(rig: Rig) -> None:
        rig.reader = BlobReader(rig.sim.engines[0].peers, 2 * SEGMENT if fits else SEGMENT // 2)
        first, second, third = [await walk(rig, 3 * CELL - 7, SEGMENT) for _ in range(3)]
        assert (first, second < 2 * SEGMENT, third) == (SEGMENT, True, 0 if fits else SEGMENT)

    with_rig(case)


def test_a_fill_that_fails_fails_no_range_and_is_not_tried_again_for_each(
    with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reading, "CELLS_SHARE", 100 * SIZE)

    async def case(rig: Rig) -> None:
        Shards(rig, monkeypatch).lost = {1, 2, 3}
        fills = []
        for _ in range(10):
            await rig.read(0, CELL)
            await asyncio.sleep(8)
            fills.append(len(rig.fetched) - 1)
        assert fills == [0, 0, 0, 0, 1] * 2

    with_rig(case)


def test_fills_are_few_and_end_with_their_reader(with_rig: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        await rig.read()
        rig.delay_s = 1.0
        await asyncio.gather(*[rig.read(at, 10) for at in range(0, SEGMENT, BATCH)])
        fills = list(rig.reader._fills)
        await rig.reader.close()
        assert [fill.cancelled() for fill in fills] == [True] * reading.FILLS_MAX
        await asyncio.gather(*[rig.read(at + CELL, 10) for at in range(0, SEGMENT, BATCH)])
        assert not rig.reader._fills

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
            await asyncio.sleep(0.02)  # else a fill that it has begun would count as a fetch of the next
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
