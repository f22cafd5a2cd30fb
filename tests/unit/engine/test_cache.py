"""What is kept of blobs: the very bytes, within bounds, and no longer than somebody reads them."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from objstore.engine.cache import CROWDED_BYTES, KEEP_S, THREAD_BYTES_MIN, BlobCache, cut
from objstore.engine.frozen import freeze, frozen_of
from objstore.model.ids import BlobId
from objstore.ports import Buffer

KIB = 1024
BLOBS = [BlobId(bytes([number]) * 16) for number in range(20)]


def add(cache: BlobCache, number: int, now: float, times: int = 2) -> None:
    for _ in range(times):
        asyncio.run(cache.add((BLOBS[number], 0, 0), [bytes(100 * KIB)], now))


def found(cache: BlobCache, now: float) -> list[int]:
    return [number for number, blob in enumerate(BLOBS) if cache.find((blob, 0, 0), now) is not None]


@given(st.lists(st.binary(max_size=9), max_size=5), st.integers(0, 50), st.integers(0, 50))
def test_a_cut_is_a_slice_of_all(buffers: list[bytes], offset: int, length: int) -> None:
    assert b"".join(cut(buffers, offset, length)) == b"".join(buffers)[offset : offset + length]


def test_each_batch_has_its_own_bytes() -> None:
    cache = BlobCache(KIB * KIB)
    names = [(blob, segment, number) for blob in BLOBS[:2] for segment in (0, 1) for number in (0, 1)]
    for at, name in enumerate(names * 2):
        asyncio.run(cache.add(name, [b"%d" % (at % 8)], 0.0))
    assert [cache.find(name, 0.0) for name in names] == [[b"%d" % at] for at in range(8)]


def test_what_is_read_once_is_not_kept() -> None:
    cache = BlobCache(KIB * KIB)
    add(cache, 1, 0.0, times=1)
    assert found(cache, KEEP_S - 1) == [] and cache.bytes < 3 * KIB
    add(cache, 1, KEEP_S, times=1)
    assert found(cache, KEEP_S) == [1]


def test_what_is_read_stays_and_newcomers_pass_by() -> None:
    cache = BlobCache(KIB * KIB)
    for number in range(12):
        add(cache, number, 0.0)
    kept = found(cache, KEEP_S - 1)
    assert kept == list(range(10)) and cache.bytes <= KIB * KIB
    add(cache, 15, KEEP_S + 1)
    assert found(cache, KEEP_S + 1) == kept


def test_what_nobody_reads_gives_way_to_newcomers() -> None:
    cache = BlobCache(KIB * KIB)
    for number in range(12):
        add(cache, number, 0.0)
    assert cache.find((BLOBS[3], 0, 0), KEEP_S - 1) is not None
    add(cache, 15, KEEP_S + 1)
    assert found(cache, KEEP_S + 1) == [3, 15]


def test_a_cache_at_rest_gets_empty() -> None:
    cache = BlobCache(KIB * KIB)
    add(cache, 1, 0.0)
    cache.let_go(KEEP_S)
    assert cache.bytes == 0 and found(cache, KEEP_S) == []


def test_without_room_nothing_is_kept() -> None:
    cache = BlobCache(0)
    add(cache, 0, 0.0)
    assert cache.bytes == 0 and found(cache, 0.0) == []


def reads_until_kept(cache: BlobCache, blob: BlobId, size: int) -> int:
    for reads in range(1, 100):
        asyncio.run(cache.add((blob, 0, 0), [bytes(size)], 0.0))
        if cache.find((blob, 0, 0), 0.0) is not None:
            return reads
    raise AssertionError("it is never kept")


def crowded() -> BlobCache:
    """More was read once than it could keep."""
    cache = BlobCache(64 * KIB * KIB)
    for number in range(65):
        asyncio.run(cache.add((BLOBS[19], 0, number), [bytes(KIB * KIB)], 0.0))
    return cache


def test_where_all_would_fit_the_second_read_is_kept_however_large() -> None:
    cache = BlobCache(64 * KIB * KIB)
    assert {reads_until_kept(cache, blob, KIB * KIB) for blob in BLOBS} == {2}


def test_in_a_crowd_large_batches_take_more_reads_and_not_all_the_same() -> None:
    cache = crowded()
    assert {reads_until_kept(cache, blob, CROWDED_BYTES) for blob in BLOBS[:8]} == {2}
    assert {reads_until_kept(cache, blob, 4 * CROWDED_BYTES) for blob in BLOBS[8:16]} == {2, 3, 4, 5}


def test_a_crowd_that_has_gone_delays_nobody() -> None:
    cache = crowded()
    for _ in range(2):
        asyncio.run(cache.add((BLOBS[3], 0, 0), [bytes(4 * CROWDED_BYTES)], KEEP_S))
    assert found(cache, KEEP_S) == [3]


@pytest.mark.parametrize("meanwhile", ["", "its reader leaves", "it is let go", "its reader leaves and it is let go"])
def test_others_go_on_while_a_large_batch_is_copied(meanwhile: str, monkeypatch: pytest.MonkeyPatch) -> None:
    there_is_memory, cache, batch = threading.Event(), BlobCache(4 * THREAD_BYTES_MIN), (BLOBS[0], 0, 0)
    read = [b"a" * THREAD_BYTES_MIN]

    def slow(buffers: Sequence[Buffer]) -> Sequence[Buffer]:
        assert there_is_memory.wait(30)
        return freeze(buffers)

    async def main() -> None:
        assert await cache.add(batch, read, 0.0) is read
        copying = asyncio.create_task(cache.add(batch, read, 0.0))
        await asyncio.sleep(0)
        assert cache.find(batch, 0.0) is read and await cache.add(batch, read, 0.0) is read
        if "leaves" in meanwhile:
            copying.cancel()
        if "let go" in meanwhile:
            cache.let_go(KEEP_S)
        there_is_memory.set()
        await asyncio.wait([copying])
        assert copying.cancelled() or (copying.result() == read and frozen_of(copying.result()[0]) is not None)
        assert cache.find(batch, 0.0) is (None if meanwhile else copying.result())
        cache.let_go(KEEP_S)
        assert cache.bytes == 0

    monkeypatch.setattr("objstore.engine.cache.freeze", slow)
    asyncio.run(main())
