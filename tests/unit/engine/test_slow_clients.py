"""However many clients are slow, each takes a stripe of memory or two, and all together a fixed amount besides."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import weakref
from array import array
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import pytest

from objstore.codec.windows import Outgoing
from objstore.engine import holding, scattering, writing
from objstore.engine.gathering import SegmentSource
from objstore.engine.reading import BlobReader
from objstore.model.errors import IncompleteBody, QuorumLost
from tests.unit.engine.reading_rig import BATCH, CELL, SIZE, Case, Rig
from tests.unit.repair.rig import get

STRIPE = 4 * CELL
WINDOW = 4 * STRIPE
CLIENTS = 30


@pytest.fixture
def alive() -> Iterator[list[weakref.ref[Any]]]:
    """Buffers must go when they are let go of: a gateway seldom looks for cycles."""
    gc.disable()
    yield []
    gc.enable()


def bytes_of(alive: list[weakref.ref[Any]]) -> int:
    return sum(len(buffer) for one in alive if (buffer := one()) is not None)


# --- downloads --------------------------------------------------------------------------------------------------


@pytest.fixture
def with_reader(
    with_rig: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch, alive: list[weakref.ref[Any]]
) -> Callable[[Case], None]:
    """Without a cache. A batch has four stripes; there is room for two reads, and for four at most."""
    monkeypatch.setattr("objstore.engine.reading.BATCH_BYTES", WINDOW)
    monkeypatch.setattr(holding, "ROOMY_BYTES", 3 * WINDOW)
    monkeypatch.setattr(holding, "HELD_BYTES", 8 * WINDOW)
    monkeypatch.setattr("objstore.engine.reading.QUICK_BYTES_PER_S", 100 * STRIPE)

    def with_case(case: Case) -> None:
        async def uncached(rig: Rig) -> None:
            read = SegmentSource.read  # as the rig has it

            async def noted(*arguments: Any) -> list[memoryview]:
                cells = [array("B", bytes(cell)) for cell in await read(*arguments)]
                alive.extend(map(weakref.ref, cells))
                return list(map(memoryview, cells))

            monkeypatch.setattr(SegmentSource, "read", noted)
            rig.reader = BlobReader(rig.sim.engines[0].peers)
            await case(rig)
            holdings = rig.reader._holdings
            assert not (holdings.wide_bytes or holdings._bytes or holdings._handing)
            assert alive

        with_rig(uncached)

    return with_case


async def download(rig: Rig, pause_s: Callable[[], float], offset: int = 0, length: int = SIZE) -> None:
    pieces = []
    async with contextlib.aclosing(rig.reader.read(rig.blobs, offset, length)) as read:
        async for piece in read:
            pieces.append(bytes(piece))
            await asyncio.sleep(pause_s())
    assert b"".join(pieces) == rig.data[offset : offset + length]


@pytest.mark.parametrize("apart_s", [0.0, 0.05], ids=["at once", "one after the other"])
def test_slow_downloads_hold_a_stripe_each(
    with_reader: Callable[[Case], None], alive: list[weakref.ref[Any]], apart_s: float
) -> None:
    async def case(rig: Rig) -> None:
        tasks = []
        for _ in range(CLIENTS):
            tasks.append(asyncio.create_task(download(rig, lambda: 1.0)))
            await asyncio.sleep(apart_s)
        await asyncio.sleep(3 * holding.SHED_S)
        while not all(task.done() for task in tasks):
            assert bytes_of(alive) <= CLIENTS * STRIPE + holding.HELD_BYTES
            await asyncio.sleep(0.5)
        await asyncio.gather(*tasks)
        assert rig.reader.sources["nodes"] <= CLIENTS * (SIZE + 2 * WINDOW * (apart_s == 0))

    with_reader(case)


def test_what_is_fetched_again_after_it_was_shed_is_not_kept(with_reader: Callable[[Case], None]) -> None:
    """Each of these is the only one who wants its bytes."""

    async def case(rig: Rig) -> None:
        rig.reader = BlobReader(rig.sim.engines[0].peers, 10 * SIZE)
        reads = [rig.reader.read(rig.blobs, at, 2 * WINDOW) for at in (0, 2 * WINDOW)]
        for read in reads:
            await anext(read)
        await asyncio.sleep(1)
        rig.reader._holdings.shed(next(iter(rig.reader._holdings._handing)))
        rig.reader._holdings._bytes += holding.ROOMY_BYTES
        for read in reads:
            async for _ in read:
                await asyncio.sleep(0.1)
        rig.reader._holdings._bytes -= holding.ROOMY_BYTES
        assert rig.reader._cache.bytes < WINDOW and rig.reader.sources["nodes"] == 6 * WINDOW - CELL
        await rig.reader.close()

    with_reader(case)


def test_a_crowd_that_is_quick_enough_is_not_shed(with_reader: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        await asyncio.gather(*[download(rig, lambda: holding.SHED_S / 20, 0, 2 * WINDOW) for _ in range(CLIENTS)])
        assert rig.reader.sources["nodes"] == CLIENTS * 2 * WINDOW

    with_reader(case)


def test_who_has_joined_the_fetch_of_another_is_shed_too(
    with_reader: Callable[[Case], None], alive: list[weakref.ref[Any]]
) -> None:
    async def case(rig: Rig) -> None:
        rig.reader, rig.delay_s, stalled = BlobReader(rig.sim.engines[0].peers, 1), 0.1, []
        for _ in range(CLIENTS):
            first = asyncio.create_task(download(rig, lambda: 0, 0, 2 * WINDOW))
            await asyncio.sleep(rig.delay_s / 2)
            stalled.append(rig.reader.read(rig.blobs, 0, 2 * WINDOW))
            await asyncio.gather(first, anext(stalled[-1]))
            await asyncio.sleep(holding.SHED_S)
        assert rig.reader.sources["cache"] and bytes_of(alive) <= CLIENTS * STRIPE + holding.HELD_BYTES
        for read in stalled:
            await read.aclose()
        await rig.reader.close()

    with_reader(case)


def test_a_quick_download_beside_slow_ones_fetches_batches(with_reader: Callable[[Case], None]) -> None:
    async def case(rig: Rig) -> None:
        slow = asyncio.gather(*[download(rig, lambda: 1.0, 0, 2 * WINDOW) for _ in range(3)])
        await asyncio.sleep(1)
        assert await rig.read(0, 3 * WINDOW) == [STRIPE / BATCH, 3 * STRIPE / BATCH, WINDOW / BATCH, WINDOW / BATCH]
        await slow
        assert await rig.read(0, 3 * WINDOW) == [WINDOW / BATCH] * 3

    with_reader(case)


def test_any_range_is_right_however_its_client_halts(with_reader: Callable[[Case], None]) -> None:
    async def one(rig: Rig) -> None:
        chance = rig.sim.random
        offset = chance.randrange(SIZE)
        await asyncio.sleep(chance.uniform(0, 1))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(chance.choice([None, None, 2])):
                await download(rig, lambda: chance.choice([0] * 9 + [1]), offset, chance.randint(1, SIZE - offset))

    async def case(rig: Rig) -> None:
        for cache_bytes in (0, 3 * WINDOW):
            rig.reader, rig.delay_s = BlobReader(rig.sim.engines[0].peers, cache_bytes), 0.05
            await asyncio.gather(*[one(rig) for _ in range(3 * CLIENTS)])
        await rig.reader.close()

    with_reader(case)


def test_a_read_that_was_shed_fails_when_its_shards_are_gone(with_reader: Callable[[Case], None]) -> None:
    """It does not end as if that had been all."""

    async def case(rig: Rig) -> None:
        tasks = [asyncio.create_task(download(rig, lambda: 5.0, 0, 2 * WINDOW)) for _ in range(CLIENTS)]
        await asyncio.sleep(1)
        for machine in rig.sim.machines[:3]:
            rig.sim.kill(machine)
        ends = await asyncio.gather(*tasks, return_exceptions=True)
        assert {type(end) for end in ends} == {type(None), QuorumLost}

    with_reader(case)


# --- uploads ----------------------------------------------------------------------------------------------------


@pytest.fixture
def widths(monkeypatch: pytest.MonkeyPatch, alive: list[weakref.ref[Any]]) -> list[int]:
    """In stripes, of all windows. Objects of two windows are kept whole, and there is room for two such."""
    monkeypatch.setattr(scattering, "WINDOW_BYTES", WINDOW)
    monkeypatch.setattr(scattering, "ONE_SHOT_BYTES_MAX", 9 * CELL)
    monkeypatch.setattr(writing, "WIDE_BYTES", 0)
    monkeypatch.setattr(writing, "FILLING_BYTES", 3 * WINDOW)
    monkeypatch.setattr(writing, "FILLING_BYTES_QUICK", 5 * WINDOW)
    found = []

    class Noted(Outgoing):
        def __init__(self, *arguments: Any) -> None:
            super().__init__(*arguments)
            found.append(self.size // STRIPE)
            alive.append(weakref.ref(self))

        def __len__(self) -> int:
            return self.size

    monkeypatch.setattr(scattering, "Outgoing", Noted)
    return found


async def upload(rig: Rig, key: str, size: int, pause_s: float, ends_at: int = SIZE) -> None:
    async def chunks() -> AsyncIterator[bytes]:
        for at in range(0, min(size, ends_at), CELL):
            await asyncio.sleep(pause_s)
            yield rig.data[at : min(size, at + CELL)]

    await rig.sim.engines[0].put_object("b", key, chunks(), size, {})
    assert await get(rig.sim.engines[0], "b", key) == rig.data[:size]


@pytest.mark.parametrize("size", [STRIPE + 1, 2 * WINDOW, SIZE])
def test_slow_uploads_fill_a_stripe_each(
    with_rig: Callable[[Case], None], widths: list[int], alive: list[weakref.ref[Any]], size: int
) -> None:
    async def case(rig: Rig) -> None:
        uploads = asyncio.gather(*[upload(rig, str(number), size, 0.15) for number in range(CLIENTS)])
        while not uploads.done():
            await asyncio.sleep(0.1)
            assert bytes_of(alive) <= CLIENTS * STRIPE + writing.FILLING_BYTES + 2 * WINDOW
        await uploads

    with_rig(case)


def test_a_quick_upload_beside_slow_ones_has_wide_windows_and_all_give_their_room_back(
    with_rig: Callable[[Case], None], widths: list[int]
) -> None:
    async def case(rig: Rig) -> None:
        slow = [asyncio.create_task(upload(rig, f"slow{n}", 2 * WINDOW, 9.0, ends_at=CELL)) for n in range(2)]
        await asyncio.sleep(1)
        widths.clear()
        await upload(rig, "quick", 2 * WINDOW, 0.0)
        assert widths == [1, 4, 3]
        slow[0].cancel()
        ends = await asyncio.gather(*slow, return_exceptions=True)
        assert list(map(type, ends)) == [asyncio.CancelledError, IncompleteBody]
        await upload(rig, "quick", 2 * WINDOW, 0.0)
        assert widths[3:] == [8] and not rig.sim.engines[0]._writer._filling

    with_rig(case)


def test_uploads_that_stop_after_a_quick_start_are_bounded_too(
    with_rig: Callable[[Case], None], widths: list[int], alive: list[weakref.ref[Any]]
) -> None:
    async def halting() -> AsyncIterator[bytes]:
        yield bytes(STRIPE + 1)
        await asyncio.Event().wait()

    async def case(rig: Rig) -> None:
        put = rig.sim.engines[0].put_object
        uploads = [asyncio.create_task(put("b", str(number), halting(), SIZE, {})) for number in range(CLIENTS)]
        await asyncio.sleep(3)
        assert bytes_of(alive) <= CLIENTS * STRIPE + writing.FILLING_BYTES_QUICK + WINDOW
        for one in uploads:
            one.cancel()
        await asyncio.wait(uploads)

    with_rig(case)


def test_a_narrow_upload_has_all_its_shards_although_a_node_dies(
    with_rig: Callable[[Case], None], widths: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing is kept that could be sent again."""
    monkeypatch.setattr(writing, "FILLING_BYTES", 0)

    async def case(rig: Rig) -> None:
        widths.clear()
        task = asyncio.create_task(upload(rig, "slow", 2 * WINDOW, 0.3))
        await asyncio.sleep(3)
        rig.sim.kill(rig.sim.machines[0])
        await asyncio.sleep(3)
        await rig.sim.start_node(rig.sim.machines[0])
        await task
        assert widths == [1] * 8
        assert not (await rig.sim.engines[0].head_object("b", "slow")).blobs[0].absent

    with_rig(case)
