"""Reading the bytes of fragments for others, from the page cache or past it. Not verified: the reader does (INV-10).

Small envelopes are written through that cache and read there. Large ones are not: to bring them in takes many times the
CPU of reading them past it, most are read once, and a gateway keeps what it reads again (`objstore.engine.cache`). Only
what clients read again and again is brought in, and only where that gains something: if the medium is slow, or the
bytes go to a socket, which takes them from there without a copy. A medium is slow if it was never quick lately: single
reads of any medium are, when they wait for others or for a core.
"""

from __future__ import annotations

import contextlib
from collections import OrderedDict
from functools import partial

from objstore.model import limits
from objstore.model.errors import Corrupt, InvalidRequest, ObjstoreError
from objstore.model.filepart import FilePart
from objstore.node.commit import shortage
from objstore.node.fragments import INLINE_IO_MAX, FragmentStore, name_of, on_disk
from objstore.node.index import Held
from objstore.node.pace import Pace
from objstore.node.volumes import DIRECT_BYTES_MIN, Volumes
from objstore.ports import SHORTAGES, Buffer, File, Payload
from objstore.wire.messages import FragHead, FragRead, Ok, Reply

MISSES = 2  # such reads of the same bytes; the next one brings them in
MISSED_MAX = 1 << 15  # places of which that is known; some 200 bytes each
SLOW_S_PER_MIB = 0.003  # a read that takes longer is slow (a short one has half of it),
SLOW_READS = 16  # ... and so is the medium after so many in a row


class Reads:
    """`pace`: of reads past the page cache. `small`: of those through it that may have to wait for the medium."""

    def __init__(self, store: FragmentStore, volumes: Volumes, pace: Pace, small: Pace) -> None:
        self._store = store
        self._volumes = volumes
        self._pace = pace
        self._small = small
        self._missed: OrderedDict[tuple[bytes, int], int] = OrderedDict()  # how often; the latest last
        self._slow_reads = 0

    def begin_head(self, request: FragHead, payload: Buffer) -> tuple[Reply, Buffer] | None:
        """None: it is for `head`."""
        held = self._store.find(request.fragment)
        header = memoryview(bytearray(held.header_length))
        with contextlib.suppress(OSError):
            if self._volumes.file(held.extent.volume).read_cached(header, held.extent.offset):
                return Ok(), header
        return None

    async def head(self, request: FragHead, payload: Buffer) -> tuple[Reply, Buffer]:
        held = self._store.find(request.fragment)
        return Ok(), await self._copy(request.fragment, held, held.extent.offset, held.header_length)

    def begin(self, request: FragRead, payload: Buffer) -> tuple[Reply, Payload] | None:
        """What nobody waits for: put into the room, or to be sent as it lies in memory. None: it is for `read`."""
        held, offset = self._asked_for(request)
        room = _room(request, payload)
        try:
            file = self._volumes.file(held.extent.volume)
            if request.length < INLINE_IO_MAX:
                room = memoryview(bytearray(request.length))
            elif self._is_direct(request, held):
                if room is None or not self._pace.is_quick:  # rooms are few, so the loop is not held for long
                    return None
                data = self._from_medium(file, request.length, offset, room)
                return (Ok(), data) if len(data) == request.length else None
        except OSError:  # `read` will say it
            return None
        if room is not None:
            return (Ok(), room[: request.length]) if file.read_cached(room[: request.length], offset) else None
        return (Ok(), FilePart(file, offset, request.length)) if file.is_cached(request.length, offset) else None

    async def read(self, request: FragRead, payload: Buffer) -> tuple[Reply, Payload]:
        held, offset = self._asked_for(request)
        length = request.length
        if length < INLINE_IO_MAX:
            return Ok(), await self._copy(request.fragment, held, offset, length)
        async with self._store.budget.hold(length):
            if self._is_direct(request, held):
                room = _room(request, payload)
                if not request.backfill and (room is None or self._slow_reads >= SLOW_READS):
                    self._note_miss(request)
                return Ok(), await self._copy(request.fragment, held, offset, length, room)
            with contextlib.suppress(OSError):  # `_copy` will say it
                part = FilePart(self._volumes.file(held.extent.volume), offset, length)
                if await on_disk(length, part.cache):
                    return Ok(), part
            return Ok(), await self._copy(request.fragment, held, offset, length)

    def _from_medium(self, file: File, length: int, offset: int, room: memoryview | None) -> Buffer:
        """In any thread; what they overwrite of each other's count does no harm."""
        began = self._pace.now()
        data = self._pace.timed(file.read_direct, length, offset, room)
        is_slow = self._pace.now() - began > SLOW_S_PER_MIB * max(0.5, length / limits.MIB)
        self._slow_reads = self._slow_reads + 1 if is_slow else 0
        return data

    def _is_direct(self, request: FragRead, held: Held) -> bool:
        missed = self._missed.get((request.fragment, request.offset), 0)
        return held.extent.length >= DIRECT_BYTES_MIN and missed < MISSES

    def _note_miss(self, request: FragRead) -> None:
        place = request.fragment, request.offset
        self._missed[place] = self._missed.pop(place, 0) + 1
        if len(self._missed) > MISSED_MAX:
            self._missed.popitem(last=False)

    def _asked_for(self, request: FragRead) -> tuple[Held, int]:
        """The fragment, and where in its volume the bytes begin."""
        held = self._store.find(request.fragment)
        body = held.extent.length - held.header_length
        if request.offset + request.length > body:
            raise InvalidRequest(
                f"bytes {request.offset}+{request.length} of {name_of(request.fragment)} do not exist: it has {body}"
            )
        if request.length > limits.RPC_PAYLOAD_BYTES_MAX:
            raise InvalidRequest(f"one read has at most {limits.RPC_PAYLOAD_BYTES_MAX} bytes, not {request.length}")
        return held, held.extent.offset + held.header_length + request.offset

    async def _copy(
        self, fragment: bytes, held: Held, offset: int, length: int, room: memoryview | None = None
    ) -> Buffer:
        """Into the memory of this process, or the room; past the page cache unless it is little."""
        try:
            file = self._volumes.file(held.extent.volume)
            if length < INLINE_IO_MAX:
                data: Buffer = await self._small.run(file.pread, length, offset)
            else:
                data = await on_disk(length, partial(self._from_medium, file, length, offset, room))
        except OSError as error:
            raise _unreadable(fragment, error) from error
        if len(data) != length:
            raise Corrupt(f"{name_of(fragment)} is cut short on the disk: {len(data)} of {length} bytes were read")
        return data


def _room(request: FragRead, payload: Buffer) -> memoryview | None:
    is_room = isinstance(payload, memoryview) and not payload.readonly and len(payload) >= request.length
    return memoryview(payload) if is_room else None


def _unreadable(fragment: bytes, error: OSError) -> ObjstoreError:
    if error.errno in SHORTAGES:
        return shortage(error)
    return Corrupt(f"{name_of(fragment)} cannot be read from the disk: {error}")
