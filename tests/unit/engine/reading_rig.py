"""A reader, and an object of tiny cells on a simulated cluster."""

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
from objstore.model.manifest import BlobRef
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
