"""Bytes of objects that were read lately, in memory (`gateway.cache`), so that what many ask for needs no nodes.

Blobs never change, and the register of an object says at each read which blobs it has: what is kept here is never out
of date. It was verified when it came (INV-10). What is large is kept so that it leaves without a copy (`frozen`).

New memory can cost several times as much as reading its bytes from nodes. So they are kept when they are read a second
time, and only if all that was read lately would fit. Where it would not, most reads stay misses
whatever is kept: then a batch is kept after more reads, the larger it is, and each blob after a number of its own,
which lets in first what is read most and spreads the cost. Only what nobody has read for `KEEP_S` gives way, so some of
it stays and is found while the rest passes by. While there is room it stays for `REST_S`, as readers that pause would
pay for that memory again; after that a gateway that rests holds nothing.

The read that brings a large batch in waits for its copy, which a thread makes, and is then sent from it. So a cache
fills with all cores, and other requests go on meanwhile.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import TypeAlias

from objstore.engine.frozen import freeze
from objstore.model.ids import BlobId
from objstore.ports import Buffer

KEEP_S = 10.0
REST_S = 60.0
CROWDED_BYTES = 256 << 10  # for each so many that a batch has, it may take one more read
THREAD_BYTES_MIN = 2 << 20  # of a batch that is copied in a thread: new memory can take milliseconds for each MiB
_ENTRY_BYTES = 512  # of the objects that name and hold them
_BUFFER_BYTES = 256  # ... besides each buffer

Batch: TypeAlias = tuple[BlobId, int, int]  # blob, segment, number of the batch in it; or of a cell


@dataclass(slots=True)
class _Held:
    length: int  # less than its own, as long as ranges have taken fewer bytes of it
    read_at: float
    misses: int = 0  # after the first
    size: int = _ENTRY_BYTES  # in memory
    buffers: Sequence[Buffer] = ()  # until it is kept


class BlobCache:
    """Batches as a reader fetches them. One per process; `now` is in seconds of any clock that only goes on."""

    def __init__(self, bytes_max: int) -> None:
        """0: nothing is kept."""
        self._bytes_max = bytes_max
        self._held: OrderedDict[Batch, _Held] = OrderedDict()  # those read last come last
        self._wanted = 0  # the lengths of them all, kept or not
        self.bytes = 0

    def find(self, batch: Batch, now: float) -> Sequence[Buffer] | None:
        held = self._held.get(batch)
        if held is None:
            return None
        held.read_at = now
        self._held.move_to_end(batch)
        return held.buffers or None

    async def add(self, batch: Batch, buffers: Sequence[Buffer], now: float) -> Sequence[Buffer]:
        """They were just read; nobody may write to them any more. Returns the same bytes: as they are kept, if so."""
        length = sum(map(len, buffers))
        size = length + len(buffers) * _BUFFER_BYTES
        held = self._due(batch, length, size, now)
        if held is None:
            return buffers
        held.size += size
        self.bytes += size
        held.buffers = buffers  # for who asks meanwhile
        try:
            if length < THREAD_BYTES_MIN:
                held.buffers = freeze(buffers)
            else:
                held.buffers = await asyncio.get_running_loop().run_in_executor(None, freeze, buffers)
        finally:
            if held.buffers is buffers and self._held.get(batch) is held:  # given up: reads need these buffers again
                self.forget(batch)
        return held.buffers

    def note(self, batch: Batch, length: int, now: float, part: int = 0) -> _Held | None:
        """It is read, or so many of its bytes, and not from here. None unless as many as it has were read before."""
        held = self._held.get(batch)
        if held is None:
            if self.bytes + _ENTRY_BYTES > self._bytes_max:
                return None
            held = self._held[batch] = _Held(0, now)
            self.bytes += _ENTRY_BYTES
        if new := min(part or length, length - held.length):
            held.length += new
            self._wanted += new
            return None
        if not part:  # or ranges at random over more than fits would take all room, and hold it by a few bytes each
            held.misses += 1
        return held

    def wants_whole(self, batch: Batch, length: int, now: float, part: int) -> bool:
        """As `note`. True: it would be kept if it were added now, with room to spare."""
        return self._due(batch, length, 2 * length, now, part) is not None

    def _due(self, batch: Batch, length: int, size: int, now: float, part: int = 0) -> _Held | None:
        """Notes the read. None unless it is time to keep the batch, and there is room for `size` bytes."""
        if max(self._wanted, self.bytes + size) > self._bytes_max:
            self.let_go(now)
        held = self.note(batch, length, now, part)
        if held is None:
            return None
        blob, segment, _ = batch
        is_due = self._wanted <= self._bytes_max or held.misses > (blob[-1] + segment) % max(1, length // CROWDED_BYTES)
        return held if is_due and not held.buffers and self.bytes + size <= self._bytes_max else None

    def let_go(self, now: float, unread_s: float = KEEP_S) -> None:
        """Of what nobody has read for so long."""
        while self._held and now - next(iter(self._held.values())).read_at >= unread_s:
            self.forget(next(iter(self._held)))

    def forget(self, batch: Batch) -> None:
        """Also that it was read."""
        if (held := self._held.pop(batch, None)) is not None:
            self._wanted -= held.length
            self.bytes -= held.size


def cut(buffers: Sequence[Buffer], offset: int, length: int) -> Iterator[Buffer]:
    """Bytes [offset, offset + length) of all of them together, uncopied."""
    for buffer in buffers:
        if length <= 0:
            return
        here = len(buffer)
        if offset < here:
            piece = memoryview(buffer)[offset : offset + length]
            length -= len(piece)
            offset = 0
            yield piece
        else:
            offset -= here
