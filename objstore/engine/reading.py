"""Reading blobs: a range is cut into fetches, each out of the cache, from nodes (`gathering`), or that of another read.
Of nodes on this machine a small one needs only the files (`short_circuit`).

A read holds two fetches: the one that it hands out, and the next. A message costs a node the same for one batch as for
several, so all fetches but the first take several, as far as memory and the speed of the nodes allow.
Among many slow clients it holds less (`holding`).

Many who want a new object at once would all miss the cache before the first has filled it. So where there is a cache,
who wants a whole batch that is on its way waits for that.

A short range never brings a whole batch, but whole cells: these are kept for themselves, as readers of tables, archives
and disk images come back to the same few places of large objects.

Ranges of any length may never bring a batch whole. Once they have taken as many bytes of it from nodes as it has, the
next one begins a *fill*: a fetch for the cache, for which it does not wait. Who reads each byte once causes none.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

from objstore.codec.stripes import shape_for
from objstore.engine.admission import SMALL_BYTES_MAX
from objstore.engine.backlog import Backlog
from objstore.engine.cache import KEEP_S, REST_S, Batch, BlobCache, cut
from objstore.engine.gathering import SegmentSource
from objstore.engine.holding import QUICK_BYTES_PER_S, Fetch, Hold, Holdings
from objstore.engine.peers import Peers
from objstore.engine.short_circuit import ShortCircuit
from objstore.model import limits
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef, FragmentId, segment_ranges
from objstore.ports import Buffer
from objstore.wire.messages import FragVerify

BATCH_BYTES = 4 * limits.MIB  # of object data: the unit of the cache, and of fetches
WIDE_BYTES = 128 * limits.MIB  # the fetches of a process share so much for further batches,
WIDE_S = 0.25  # ... as many as came in this time lately,
WIDE_SHARD_BYTES = 4 * limits.MIB  # ... up to so much from each node
SHORT_CELLS = 4  # a read of no more bytes than so many have is short
CELLS_SHARE = 8  # one part in so many of the cache is for their cells
FILLS_MAX = 2  # fetches at a time that are only for the cache: half of the least room in the line of large reads
_LEAST_S = 0.001  # the clock of a loop may show no time at all


class _Cell(NamedTuple):
    name: Batch
    start: int  # in its segment
    end: int


class _Coming(NamedTuple):
    """A fetch from nodes that is under way."""

    buffers: asyncio.Task[Sequence[Buffer]]
    in_trouble: asyncio.Future[None]  # as of its source
    start: int  # in its segment
    length: int


class BlobReader:
    """Reads ranges of blobs. One per process; holder hints live only as long as one read."""

    def __init__(self, peers: Peers, cache_bytes: int = 0, short: ShortCircuit | None = None) -> None:
        """`cache_bytes`: so much of what was read lately is kept."""
        self._peers = peers
        self._short = short
        self._backlog = Backlog(peers.stragglers.reads)
        self._kept_cells = BlobCache(cache_bytes // CELLS_SHARE)  # apart, or ranges at random would crowd out all else
        self._cache = BlobCache(cache_bytes - cache_bytes // CELLS_SHARE)
        self._shares = cache_bytes > 0
        self._coming: dict[Batch, _Coming] = {}  # whole ones
        self._trying: set[Batch] = set()  # by `_small`
        self.sources = {"cache": 0, "nodes": 0} | ({"volumes": 0} if short else {})  # bytes read from there
        self._emptying: asyncio.TimerHandle | None = None
        self._reports: set[asyncio.Task[None]] = set()
        self._fills: set[asyncio.Task[Any]] = set()
        self._is_closed = False
        self._long_reads = 0  # of more than a batch
        self._holdings = Holdings()
        self._in_time = 0  # bytes that a fetch would bring in WIDE_S, by the last one of a batch or more

    async def read(self, blobs: tuple[BlobRef, ...], offset: int, length: int) -> AsyncIterator[Buffer]:
        """Bytes [offset, offset+length) of the concatenated blobs. Raises QuorumLost when fewer than k shards
        of a segment can be read."""
        is_whole = blobs and not offset and length == blobs[0].size
        buffers = await self._small(blobs[0]) if is_whole else None
        if buffers and length <= _stripe_bytes(blobs[0]):
            for buffer in buffers:
                yield buffer
            return
        holdings, hold, end = self._holdings, Hold(), offset + length
        if buffers:
            hold.fetches, hold.coming, buffers = iter(()), [Fetch(_done(buffers), length)], None
        now, is_quick = asyncio.get_running_loop().time, False
        self._long_reads += length > BATCH_BYTES
        try:
            while offset < end:
                hold.is_narrow = holdings.is_crowded and not is_quick
                if hold.fetches is None:
                    hold.fetches = self._fetches(blobs, offset, end - offset, hold)
                holdings.fill(hold)
                if not hold.coming:  # the blobs end too soon
                    return
                hold.buffers.extend(await hold.coming[0].buffers)
                began, start = now(), offset
                holdings.begin_handing(hold, began)
                while hold.buffers:
                    offset += len(hold.buffers[0])
                    yield hold.buffers.popleft()
                holdings.end_handing(hold)
                is_quick = (now() - began) * QUICK_BYTES_PER_S < offset - start
                if offset < end and (not hold.coming or hold.coming[0].buffers.done()):
                    await asyncio.sleep(0)  # else nobody gets a turn beside a client that takes all at once
        finally:
            self._long_reads -= length > BATCH_BYTES
            if hold.coming:
                await asyncio.gather(*holdings.shed(hold), return_exceptions=True)
            hold.fetches = None  # they refer to it

    async def _small(self, blob: BlobRef) -> Sequence[Buffer] | None:
        """All of a blob of one batch, where that needs no fetch and its task. That looks for a short circuit
        again: what the page cache lacked is then read from the medium."""
        if not 0 < blob.size <= min(_batch_bytes(blob), blob.segment_size):
            return None
        batch, now = (blob.id, 0, 0), asyncio.get_running_loop().time
        if held := self._cache.find(batch, now()):
            self.sources["cache"] += blob.size
            return held
        if self._short is None or batch in self._trying or batch in self._coming:  # a crowd shares one fetch
            return None
        if self._holdings.is_crowded and blob.size > _stripe_bytes(blob):
            return None
        ticket = self._peers.admission.to_read(blob.size)
        if not ticket.take_if_free():
            return None
        self._trying.add(batch)
        try:
            cells = await self._short.read(blob, 0, 0, blob.size)
        finally:
            self._trying.remove(batch)
            ticket.give_back()
        if not cells:
            return None
        self.sources["volumes"] += blob.size
        return await self._offer(self._cache, batch, cells, now())

    def peek(self, blobs: tuple[BlobRef, ...], offset: int, length: int) -> bytes | None:
        """What `read` would give, as a copy. None: not all of it is in the cache."""
        found: list[Buffer] = []
        for piece in segment_ranges(blobs, offset, length):
            for start, end, _ in _parts(piece.blob, piece.segment, piece.offset, piece.offset + piece.length):
                held, _ = self._look_up(piece.blob, piece.segment, start, end, length)
                if held is None:
                    return None
                found += held
        if len(data := b"".join(found)) < length:  # blobs end too soon: who reads them is told
            return None
        self.sources["cache"] += length
        return data

    def _fetches(self, blobs: tuple[BlobRef, ...], offset: int, length: int, hold: Hold) -> Iterator[Fetch]:
        """Each begins when it is asked for. Whole stripes where the range allows."""
        is_first = True
        for piece in segment_ranges(blobs, offset, length):
            source: SegmentSource | None = None
            blob, batch_bytes = piece.blob, _batch_bytes(piece.blob)
            start, stop = piece.offset, piece.offset + piece.length
            while start < stop:
                end = min(stop, start - start % batch_bytes + batch_bytes)
                held, cells = self._look_up(blob, piece.segment, start, end, length)
                if held is not None:
                    self.sources["cache"] += end - start
                    fetch = Fetch(_done(held))
                else:
                    source = source or self._source(blob, piece.segment)
                    # The first byte waits for no more than a batch.
                    fetch, end = self._missed(source, cells, start, end, end if is_first else stop, hold)
                start, is_first = end, False
                yield fetch

    def _look_up(
        self, blob: BlobRef, segment: int, start: int, end: int, read_bytes: int
    ) -> tuple[Sequence[Buffer] | None, Sequence[_Cell]]:
        """Bytes [start, end) of one batch, if they are kept; and their cells, if a read of `read_bytes` keeps such."""
        now, (number, skipped) = asyncio.get_running_loop().time(), divmod(start, _batch_bytes(blob))
        if (held := self._cache.find((blob.id, segment, number), now)) is not None:
            return list(cut(held, skipped, end - start)), ()
        if not self._shares or read_bytes > SHORT_CELLS * blob.cell_size or _is_whole(blob, segment, start, end):
            return None, ()
        cells = _cells(blob, segment, start, end)
        found = [self._kept_cells.find(cell.name, now) for cell in cells]
        if not all(found):
            return None, cells
        buffers = [buffer for held in found for buffer in held or ()]
        return list(cut(buffers, start - cells[0].start, end - start)), cells

    def _missed(
        self, source: SegmentSource, cells: Sequence[_Cell], start: int, end: int, stop: int, hold: Hold
    ) -> tuple[Fetch, int]:
        """The fetch of bytes [start, end) of one batch, and where it ends: it may take further ones, up to `stop`,
        or less if the read is narrow."""
        loop, batch_bytes = asyncio.get_running_loop(), _batch_bytes(source.ref)
        if cells:
            return Fetch(loop.create_task(self._fetch_cells(source, cells, start, end))), end
        batch = source.ref.id, source.segment, start // batch_bytes
        coming = self._coming.get(batch)
        if coming and _is_whole(source.ref, source.segment, start, end):  # less would wait for more than it needs
            self._cache.note(batch, end - start, loop.time())
            wide_bytes = max(0, coming.length - batch_bytes)  # it may be the last to hold them
            return Fetch(loop.create_task(self._join(coming, source, start, end)), end - start, wide_bytes), end
        if hold.is_narrow:
            end = min(end, start - start % _stripe_bytes(source.ref) + _stripe_bytes(source.ref))
            if hold.was_shed:  # to the cache these bytes would look like some that a second client wants
                return Fetch(loop.create_task(self._of_nodes(source, start, end, end - start))), end
            return Fetch(self._begin(source, start, end)), end
        wide_end = self._widened(source, end, stop)
        return Fetch(self._begin(source, start, wide_end), end - start, wide_end - end), wide_end

    def _widened(self, source: SegmentSource, end: int, stop: int) -> int:
        """Where a fetch ends whose first batch ends at `end`: before one that is kept or coming, `stop` at most."""
        batch_bytes, now = _batch_bytes(source.ref), asyncio.get_running_loop().time()
        for _ in range(1, self._width(source.ref)):
            batch = source.ref.id, source.segment, end // batch_bytes
            if end == stop or batch in self._coming or self._cache.find(batch, now):
                break
            end = min(stop, end + batch_bytes)
        return end

    def _width(self, blob: BlobRef) -> int:
        """How many batches a fetch may have now."""
        batch_bytes = _batch_bytes(blob)
        share = min(WIDE_BYTES - self._holdings.wide_bytes, WIDE_BYTES // (2 * max(1, self._long_reads)))
        return min(batch_bytes + share, self._in_time, blob.k * WIDE_SHARD_BYTES) // batch_bytes

    def _begin(self, source: SegmentSource, start: int, end: int) -> asyncio.Task[Sequence[Buffer]]:
        """A `_fetch` that others may join."""
        task = asyncio.create_task(self._fetch(source, start, end))
        parts = _parts(source.ref, source.segment, start, end)
        if self._shares and (whole := [batch for _, _, batch in parts if batch]):
            self._coming.update(dict.fromkeys(whole, _Coming(task, source.in_trouble, start, end - start)))
            task.add_done_callback(lambda _: [self._coming.pop(batch) for batch in whole])
        return task

    async def _join(self, coming: _Coming, source: SegmentSource, start: int, end: int) -> Sequence[Buffer]:
        """As `_fetch` of one batch, out of that of another read. Where that is given up or lacks shards each goes on
        alone, so that nobody has less time to find them, or hears later that there are none."""
        ends: list[asyncio.Future[Any]] = [coming.buffers, coming.in_trouble]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        if not coming.buffers.done() or coming.buffers.cancelled() or coming.buffers.exception():
            return await self._fetch(source, start, end)
        self.sources["cache"] += end - start
        return list(cut(coming.buffers.result(), start - coming.start, end - start))

    async def _fetch(self, source: SegmentSource, start: int, end: int) -> Sequence[Buffer]:
        """Bytes [start, end) of a segment, from nodes; the whole batches among them are offered to the cache."""
        loop, batch_bytes = asyncio.get_running_loop(), _batch_bytes(source.ref)
        began = loop.time()
        buffers = await self._of_nodes(source, start, end, end - start)
        now = loop.time()
        if end - start >= batch_bytes:
            self._in_time = int((end - start) * WIDE_S / max(now - began, _LEAST_S))
        found: list[Buffer] = []
        for at, stop, batch in _parts(source.ref, source.segment, start, end):
            some = buffers if stop - at == end - start else list(cut(buffers, at - start, stop - at))
            if batch:
                found += await self._offer(self._cache, batch, some, now)
            else:
                found += some
                self._note_part(source, at, stop, now)
        return found

    async def _fetch_cells(
        self, source: SegmentSource, cells: Sequence[_Cell], start: int, end: int
    ) -> Sequence[Buffer]:
        """As `_fetch`; what is offered are these, which hold the bytes."""
        buffers = await self._of_nodes(source, cells[0].start, cells[-1].end, end - start)
        now = asyncio.get_running_loop().time()
        for cell, buffer in zip(cells, buffers, strict=True):
            await self._offer(self._kept_cells, cell.name, [buffer], now)
        self._note_part(source, start, end, now)
        return list(cut(buffers, start - cells[0].start, end - start))

    def _note_part(self, source: SegmentSource, start: int, end: int, now: float) -> None:
        """Bytes [start, end) came from nodes, and are not all of their batch."""
        blob, segment, batch_bytes = source.ref, source.segment, _batch_bytes(source.ref)
        batch, begin = (blob.id, segment, start // batch_bytes), start - start % batch_bytes
        length = min(batch_bytes, source.shape.length - begin)
        is_wanted = self._cache.wants_whole(batch, length, now, end - start)
        self._empty_later()
        if is_wanted and batch not in self._coming and len(self._fills) < FILLS_MAX and not self._is_closed:
            fill = self._begin(self._source(blob, segment), begin, begin + length)
            self._fills.add(fill)
            fill.add_done_callback(partial(self._filled, batch))

    def _filled(self, batch: Batch, fill: asyncio.Task[Any]) -> None:
        self._fills.remove(fill)
        try:
            fill.result()
        except (ObjstoreError, asyncio.CancelledError):  # else each range that can still be read would try again
            self._cache.forget(batch)

    def _source(self, blob: BlobRef, segment: int) -> SegmentSource:
        return SegmentSource(self._peers, self._backlog, self._report, blob, segment)

    async def _of_nodes(self, source: SegmentSource, start: int, end: int, wanted: int) -> list[Buffer]:
        """A buffer for each cell. `wanted`: so many of these bytes are."""
        with self._peers.admission.to_read(end - start) as ticket:
            await ticket.take()
            short = self._short if end - start <= SMALL_BYTES_MAX else None  # long downloads gain nothing by it
            if short and (cells := await short.read(source.ref, source.segment, start, end)):
                self.sources["volumes"] += wanted
                return cells
            self.sources["nodes"] += wanted
            return await source.read(start, end - start, ticket)

    async def _offer(self, cache: BlobCache, name: Batch, buffers: Sequence[Buffer], now: float) -> Sequence[Buffer]:
        buffers = await cache.add(name, buffers, now)
        self._empty_later()
        return buffers

    def _empty_later(self) -> None:
        if self._emptying is None and (self._cache.bytes or self._kept_cells.bytes):
            self._emptying = asyncio.get_running_loop().call_later(KEEP_S, self._empty)

    def _empty(self) -> None:
        for cache in (self._cache, self._kept_cells):
            cache.let_go(asyncio.get_running_loop().time(), REST_S)
        self._emptying = None
        self._empty_later()

    def _report(self, node: NodeId, fragment: FragmentId) -> None:
        """It is corrupt. Let the node look itself: it quarantines what does not verify, and repair finds it missing."""
        task = asyncio.create_task(self._verify(node, fragment))
        self._reports.add(task)
        task.add_done_callback(self._reports.discard)

    async def _verify(self, node: NodeId, fragment: FragmentId) -> None:
        try:
            await self._peers.call(node, FragVerify(fragment.pack()))
        except ObjstoreError:
            return  # quarantined now, or the node is away: scrub and repair will see

    async def close(self) -> None:
        self._is_closed = True
        if self._emptying is not None:
            self._emptying.cancel()
        tasks = [*self._reports, *self._fills]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _done(buffers: Sequence[Buffer]) -> asyncio.Future[Sequence[Buffer]]:
    future: asyncio.Future[Sequence[Buffer]] = asyncio.get_running_loop().create_future()
    future.set_result(buffers)
    return future


def _parts(blob: BlobRef, segment: int, start: int, end: int) -> Iterator[tuple[int, int, Batch | None]]:
    """Bytes [start, end) of a segment, batch by batch: from, to, and which one it is if that is all of it."""
    batch_bytes = _batch_bytes(blob)
    for begin in range(start - start % batch_bytes, end, batch_bytes):
        at, stop = max(start, begin), min(end, begin + batch_bytes)
        yield at, stop, (blob.id, segment, begin // batch_bytes) if _is_whole(blob, segment, at, stop) else None


def _cells(blob: BlobRef, segment: int, start: int, end: int) -> list[_Cell]:
    """Those that hold bytes [start, end) of a segment."""
    shape, found = shape_for(blob.segment_length(segment), blob.k, blob.m, blob.cell_size), []
    for stripe, shard, skipped, length in shape.covering(start, end - start):
        name, begin = (blob.id, segment, stripe * blob.k + shard), start - skipped
        found.append(_Cell(name, begin, begin + shape.cell_length(shard, stripe)))
        start += length
    return found


def _is_whole(blob: BlobRef, segment: int, start: int, end: int) -> bool:
    """Of bytes within one batch."""
    batch_bytes = _batch_bytes(blob)
    return start % batch_bytes == 0 and end == min(start + batch_bytes, blob.segment_length(segment))


def _stripe_bytes(blob: BlobRef) -> int:
    return blob.k * blob.cell_size


def _batch_bytes(blob: BlobRef) -> int:
    """Whole stripes."""
    stripe = _stripe_bytes(blob)
    return max(stripe, BATCH_BYTES // stripe * stripe)
