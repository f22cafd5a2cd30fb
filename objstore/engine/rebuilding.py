"""Making shards of one segment again: rebuild, move, trim. Reads are verified cell by cell, copies by the target.

INV: nothing counts as stored before the target has read it back from its disk, and nothing is
deleted before the copy at home has been read back. Memory is a window per job, whatever the segment's size.

A shard of one window takes two round trips. Beside clients repair has few operations under way: these set its speed.
It takes one where the segment is small and can be read from the files of nodes on this machine (`short_circuit`).

Any k shards will do, so a straggler is read from last, and what is to be moved away from it is made from others. A copy
has one source and shows nothing by comparison: when one takes long, the next ones are made from k shards, that one
among them, until it is known whether it was the source that was slow.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

import msgspec

from objstore.codec.envelope import (
    EnvelopeHeader,
    decode_header,
    encode_header,
    envelope_length,
    fragment_of,
)
from objstore.codec.erasure import get_codec
from objstore.codec.stripes import SegmentShape, shape_for
from objstore.codec.windows import remake, window_length
from objstore.engine.calls import Calls, ask
from objstore.engine.short_circuit import Shards
from objstore.engine.stragglers import Stragglers
from objstore.engine.types import Moved, Placed, Trimmed
from objstore.model import limits
from objstore.model.errors import Corrupt, DeadlineExceeded, NotFound, ObjstoreError, QuorumLost, Unreachable
from objstore.model.ids import BlobId, NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Buffer
from objstore.wire.messages import (
    FragAbort,
    FragCommit,
    FragDelete,
    FragHead,
    FragOpen,
    FragOpened,
    FragPut,
    FragRead,
    FragSound,
    FragVerify,
    FragWrite,
    Ok,
)

log = logging.getLogger(__name__)

WINDOW_BYTES = 8 * limits.MIB  # larger ones would cost no less per byte
THREAD_FROM = limits.MIB  # of what is read; below, a thread costs more than the coding
SHORT_BYTES_MAX = limits.MIB  # of a segment; for larger ones the messages matter little
READ_TIMEOUT_S = 10.0
WRITE_TIMEOUT_S = 20.0
VERIFY_TIMEOUT_S = 60.0
DOUBT_S = 0.05  # a read for a copy that takes longer has its node compared with others,
DOUBT_AGAIN_S = 60.0  # but not more often: that takes k times the bytes

Held = tuple[int, NodeId]
"""A shard, and a node that has it."""

Slot = Callable[[int], AbstractAsyncContextManager[None]]
"""An operation that writes so many bytes: entered when it may begin, left when it is done (pace of repair)."""

Buffers = Callable[[NodeId, int, int], memoryview]
"""As `Peers.buffer_for`: a shard is made where its node can write it from."""

ShortRead = Callable[[BlobRef, int, Sequence[Held], int], Awaitable[Shards | None]]
"""As `ShortCircuit.shards`."""


@dataclass(frozen=True, slots=True)
class Job:
    """One segment and what to do about it."""

    blob: BlobRef
    segment: int
    partition: int
    holders: Mapping[int, Sequence[NodeId]]  # by shard, answering nodes
    rebuild: tuple[Placed, ...] = ()
    move: tuple[Moved, ...] = ()

    @property
    def shape(self) -> SegmentShape:
        blob = self.blob
        return shape_for(blob.segment_length(self.segment), blob.k, blob.m, blob.cell_size)

    def fragment(self, shard: int) -> FragmentId:
        return FragmentId(self.blob.id, self.segment, shard)


class Read(NamedTuple):
    node: NodeId
    window: Buffer  # not verified


@dataclass(frozen=True, slots=True)
class Stored:
    fragment: bytes
    node: NodeId
    size: int


def _freely(count: int) -> AbstractAsyncContextManager[None]:
    return nullcontext()


def _sources(holders: Mapping[int, Sequence[NodeId]]) -> list[Held]:
    """One for each shard, then second copies."""
    first = [(shard, node) for shard in sorted(holders) for node in holders[shard][:1]]
    return first + [(shard, node) for shard in sorted(holders) for node in holders[shard][1:]]


class Rebuilder:
    """`backfill`: no client waits, and what it writes is no new data, so that nodes take it for longer."""

    def __init__(
        self,
        calls: Calls,
        buffers: Buffers,
        stragglers: Stragglers,
        short: ShortRead | None = None,
        *,
        backfill: bool = True,
    ) -> None:
        self._short = short
        self._stragglers = stragglers
        self._doubted_at: dict[NodeId, float] = {}
        self._buffers = buffers
        self._calls = calls
        self._backfill = backfill

    async def run(self, job: Job, slot: Slot = _freely, window_bytes: int = WINDOW_BYTES) -> list[Stored]:
        """Returns what is now stored and verified. Raises the first error; what was stored before stays.

        window_bytes: read at a time, from all sources together, though never less than a stripe."""
        stored: list[Stored] = []
        for moved in job.move:
            stored += await self._move(job, moved, slot, window_bytes)
        if job.rebuild:
            source = self._source(job, _sources(job.holders), job.blob.k)
            stored += await self._store(job, source, job.rebuild, slot, window_bytes)
        return stored

    async def prepare_trim(self, job: Job, trimmed: Trimmed, epoch: int) -> Callable[[], Awaitable[None]]:
        """If the copy at home reads well: what deletes the extra one.

        epoch: of the layout that the plan was made for; a node that was told of a newer one refuses
        (objstore/node/trimming.py)."""
        fragment = job.fragment(trimmed.shard).pack()
        await self._verify(trimmed.home, fragment, epoch, WRITE_TIMEOUT_S)  # the survey waits meanwhile

        async def delete() -> None:
            if not self._calls.is_up(trimmed.home):
                raise Unreachable(f"node {trimmed.home} has fallen silent since its copy was read")
            request = FragDelete(job.partition, fragment, epoch)
            await ask(self._calls, trimmed.extra, request, Ok, timeout_s=WRITE_TIMEOUT_S)

        return delete

    async def _move(self, job: Job, moved: Moved, slot: Slot, window_bytes: int) -> list[Stored]:
        node, own, places = moved.source, [(moved.shard, moved.source)], [Placed(moved.shard, moved.target)]
        others = {shard: nodes for shard, nodes in job.holders.items() if shard != moved.shard}
        able = sum(any(map(self._calls.is_up, nodes)) for nodes in others.values())
        if node in self._stragglers.suspects and able >= job.blob.k:
            source = self._source(job, own + _sources(others), job.blob.k)
            try:
                return await self._store(job, source, places, slot, window_bytes)
            except QuorumLost:
                if own[0] not in source.in_order():  # else it was the others that failed
                    raise
        source = self._source(job, own, 1)
        try:
            return await self._store(job, source, places, slot, window_bytes)
        finally:
            now = asyncio.get_running_loop().time()
            if source.slowest_s > DOUBT_S and now > self._doubted_at.get(node, -inf) + DOUBT_AGAIN_S:
                self._doubted_at[node] = now
                self._stragglers.doubt(node, now)

    def _source(self, job: Job, sources: list[Held], need: int) -> _Source:
        return _Source(self._calls, self._stragglers, job, sources, need, backfill=self._backfill)

    async def _header(self, job: Job, holders: Sequence[Held]) -> EnvelopeHeader:
        """From the first holder whose header reads well and names this segment."""
        problem: ObjstoreError = QuorumLost("no node that holds a shard of this segment answers")
        for shard, node in holders:
            try:
                request = FragHead(job.fragment(shard).pack())
                _, raw = await ask(self._calls, node, request, Ok, timeout_s=READ_TIMEOUT_S)
                header, _ = decode_header(raw)
                if fragment_of(header) != job.fragment(shard):
                    raise Corrupt(f"node {node} has another fragment's header for shard {shard}")
                return header
            except Corrupt as error:
                problem = error
                await _accuse(self._calls, node, job.fragment(shard))
            except ObjstoreError as error:
                problem = error
        raise problem

    async def _store(
        self, job: Job, source: _Source, places: Sequence[Placed], slot: Slot, window_bytes: int
    ) -> list[Stored]:
        shape, writers = job.shape, list[_Writer]()
        step = max(1, window_bytes // (source.need * job.blob.cell_size))
        try:
            for first in range(0, shape.stripes, step):
                stripes = range(first, min(first + step, shape.stripes))
                lengths = {place.shard: window_length(shape, place.shard, stripes) for place in places}
                async with slot(sum(lengths.values())):
                    read: dict[int, Read] = {}
                    if not writers:
                        like = await self._header_and_cells(job, source, read, stripes)
                        writers = [self._writer(job, like, place) for place in places]
                    wanted = {writer.shard: writer.window(self._buffers, lengths[writer.shard]) for writer in writers}
                    await self._remake(job, source, read, stripes, wanted)
                    del wanted, read  # else the next ones need other memory
                    for writer in writers:
                        await writer.send()
            if unverified := [writer for writer in writers if not writer.is_read_back]:
                async with slot(0):
                    for writer in unverified:
                        await writer.finish()
                    for writer in unverified:
                        await self._verify(writer.target, writer.fragment.pack())
        except BaseException:
            for writer in writers:
                await writer.abort()
            raise
        return [Stored(writer.fragment.pack(), writer.target, writer.length) for writer in writers]

    async def _header_and_cells(
        self, job: Job, source: _Source, read: dict[int, Read], stripes: range
    ) -> EnvelopeHeader:
        """Both are asked for at once."""
        short = self._short if job.shape.length <= SHORT_BYTES_MAX and len(stripes) == job.shape.stripes else None
        if short and (found := await short(job.blob, job.segment, source.in_order(), source.need)):
            read.update({shard: Read(*body) for shard, body in found.bodies.items()})
            return found.header or await self._header(job, source.in_order())
        header = asyncio.create_task(self._header(job, source.in_order()))
        try:
            await source.fill(read, stripes)
            return await header
        finally:
            header.cancel()

    def _writer(self, job: Job, like: EnvelopeHeader, place: Placed) -> _Writer:
        header = msgspec.structs.replace(like, shard=place.shard)
        return _Writer(self._calls, job.partition, header, place.target, backfill=self._backfill)

    async def _remake(
        self, job: Job, source: _Source, read: dict[int, Read], stripes: range, wanted: Mapping[int, memoryview]
    ) -> None:
        """Fill the windows of the wanted shards, from verified cells only. `read`: what has come so far."""
        codec = get_codec(job.blob.codec, job.blob.k, job.blob.m)
        while True:
            await source.fill(read, stripes)
            windows = {shard: found.window for shard, found in read.items()}
            work = functools.partial(remake, codec, job.shape, job.fragment, stripes, windows, wanted)
            if sum(map(len, windows.values())) < THREAD_FROM:
                bad = work()
            else:
                bad = await asyncio.get_running_loop().run_in_executor(None, work)
            if not bad:
                return
            for shard, error in bad.items():
                node = read.pop(shard).node
                source.drop(shard, node, error)
                await _accuse(self._calls, node, job.fragment(shard))

    async def _verify(self, node: NodeId, fragment: bytes, epoch: int = 0, timeout_s: float = VERIFY_TIMEOUT_S) -> None:
        await ask(self._calls, node, FragVerify(fragment, epoch), Ok, timeout_s=timeout_s)


async def _accuse(calls: Calls, node: NodeId, fragment: FragmentId) -> None:
    """Bytes from there do not verify, or cannot be read: let the node look itself. If it is the disk, the fragment is
    quarantined."""
    try:
        await ask(calls, node, FragVerify(fragment.pack()), Ok, timeout_s=VERIFY_TIMEOUT_S)
    except (Corrupt, NotFound) as error:
        log.warning("shard %d of %s on node %s is bad: %s", fragment.shard, fragment.blob.hex(), node, error)
    except ObjstoreError as error:
        log.info("node %s could not check a fragment: %s", node, error)


class _Source:
    """Windows of a segment from any `need` shards; a shard that fails is left for another. Nothing is verified here."""

    def __init__(
        self, calls: Calls, stragglers: Stragglers, job: Job, sources: list[Held], need: int, *, backfill: bool
    ) -> None:
        self.need = need
        self.slowest_s = 0.0  # of its reads
        self._stragglers = stragglers
        self._now = asyncio.get_running_loop().time
        self._backfill = backfill
        self._calls = calls
        self._job = job
        self._shape = job.shape
        self._sources = sources
        self._problem = "too few shards answer"

    def in_order(self) -> list[Held]:
        """The best first. A node may have fallen silent since the plan."""
        slow = self._stragglers.left_out(self._now())
        return sorted(self._sources, key=lambda source: (not self._calls.is_up(source[1]), source[1] in slow))

    async def fill(self, read: dict[int, Read], stripes: range) -> None:
        """Read more shards, until there are `need`."""
        while len(read) < self.need:
            chosen: dict[int, NodeId] = {}
            for shard, node in self.in_order():
                if shard not in read and shard not in chosen and len(read) + len(chosen) < self.need:
                    chosen[shard] = node
            if len(read) + len(chosen) < self.need:
                raise QuorumLost(f"{self.need} shards are needed and {len(read)} read well: {self._problem}")
            began, took_s = self._now(), dict[NodeId, float]()
            reads = (self._read(shard, node, stripes, took_s) for shard, node in chosen.items())
            for shard, found in zip(chosen, await asyncio.gather(*reads), strict=True):
                if found is not None:
                    read[shard] = found
            self._stragglers.compare(took_s, began, self._now())
            self.slowest_s = max((self.slowest_s, *took_s.values()))

    def drop(self, shard: int, node: NodeId, error: ObjstoreError) -> None:
        """Read no more from there."""
        self._problem = str(error)
        self._sources.remove((shard, node))

    async def _read(self, shard: int, node: NodeId, stripes: range, took_s: dict[NodeId, float]) -> Read | None:
        offset, length = self._shape.cell_offset(stripes.start), window_length(self._shape, shard, stripes)
        request = FragRead(self._job.fragment(shard).pack(), offset, length, self._backfill)
        began = self._now()
        try:
            _, raw = await ask(self._calls, node, request, Ok, timeout_s=READ_TIMEOUT_S)
        except ObjstoreError as error:
            if isinstance(error, DeadlineExceeded):
                took_s[node] = self._now() - began
            self.drop(shard, node, error)
            if isinstance(error, Corrupt):
                await _accuse(self._calls, node, self._job.fragment(shard))
            return None
        took_s[node] = self._now() - began
        return Read(node, raw)


class _Writer:
    """One envelope on its way to its node: in one message if it is one window, else as a stream."""

    def __init__(self, calls: Calls, partition: int, header: EnvelopeHeader, target: NodeId, *, backfill: bool) -> None:
        self._backfill = backfill
        self._calls = calls
        self._partition = partition
        self._header = encode_header(header)
        self._stream: int | None = None
        self._offset = 0
        self._next: memoryview | None = None
        self.fragment = FragmentId(BlobId(header.blob), header.segment, header.shard)
        self.shard = header.shard
        self.target = target
        self.is_read_back = False
        self.length = envelope_length(header)

    def window(self, buffers: Buffers, length: int) -> memoryview:
        """The next one, to be filled before `send`."""
        head = len(self._header)
        if head + length < self.length:
            self._next = buffers(self.target, length, self._offset or head)
            return self._next
        self._next = buffers(self.target, self.length, 0)
        self._next[:head] = self._header
        return self._next[head:]

    async def send(self) -> None:
        data, self._next = self._next, None
        assert data is not None
        if len(data) == self.length:
            request = FragPut(self._partition, self.fragment.pack(), self._backfill, read_back=True)
            reply, _ = await self._calls.call(self.target, request, data, timeout_s=WRITE_TIMEOUT_S)
            self.is_read_back = isinstance(reply, FragSound)
            return
        if self._stream is None:
            opening = FragOpen(self._partition, self.fragment.pack(), self.length, self._backfill)
            opened, _ = await ask(self._calls, self.target, opening, FragOpened, timeout_s=WRITE_TIMEOUT_S)
            self._stream = opened.stream
            await self._write(self._stream, self._header)
        await self._write(self._stream, data)

    async def _write(self, stream: int, data: Buffer) -> None:
        request = FragWrite(stream, self._offset)
        await ask(self._calls, self.target, request, Ok, data, timeout_s=WRITE_TIMEOUT_S)
        self._offset += len(data)

    async def finish(self) -> None:
        if self._stream is not None:
            await ask(self._calls, self.target, FragCommit(self._stream), Ok, timeout_s=WRITE_TIMEOUT_S)
        self._stream = None

    async def abort(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            try:
                await ask(self._calls, self.target, FragAbort(stream), Ok, timeout_s=READ_TIMEOUT_S)
            except ObjstoreError as error:
                log.debug("stream %d on node %s will time out by itself: %s", stream, self.target, error)
