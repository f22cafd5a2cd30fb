"""Fragments that arrive whole, in one message.

Most are small, new here, and have nothing to wait for but their commit: these need no task (`begin`). Any other waits
first (`put`): for room among the payloads that are at work, for an earlier change of the same fragment, for a look at
the copy that is here. What is to be read back waits afterwards.
"""

from __future__ import annotations

import asyncio
from functools import partial

import msgspec

from objstore.codec.envelope import EnvelopeHeader, decode_header, verify_body
from objstore.model import limits
from objstore.node.claims import Claim
from objstore.node.fragments import NOTHING, Before, FragmentStore, on_disk
from objstore.node.index import Held
from objstore.node.volumes import Extent
from objstore.ports import Buffer, Later
from objstore.wire.messages import FragPut, FragSound, Ok, Reply

SMALL_BYTES_MAX = 2 * limits.MIB  # up to here whoever commits writes too: a thread of its own costs more

_Answer = tuple[Reply, Buffer]
_STORED: _Answer = Ok(), b""


class _Arrival(msgspec.Struct, frozen=True):
    request: FragPut
    payload: Buffer
    header: EnvelopeHeader
    header_length: int

    def verify(self) -> None:
        verify_body(self.header, memoryview(self.payload)[self.header_length :])

    def held_in(self, extent: Extent) -> Held:
        return Held(self.request.partition, extent, self.header_length, self.header.created_ms)


class Puts:
    def __init__(self, store: FragmentStore) -> None:
        self._store = store
        self.begun = 0  # by `begin`, and not ended yet

    def begin(self, request: FragPut, payload: Buffer) -> Later | None:
        """None: it is for `put`."""
        store, length = self._store, len(payload)
        if request.read_back or length > SMALL_BYTES_MAX:
            return None
        if not store.budget.has_room(length) or store.claims.is_busy(request.fragment):
            return None
        arrival = self._look_at(request, payload)
        if store.has(request.fragment):
            return None
        claim = store.claims.take_free(request.fragment)
        try:
            done = self._add(arrival, NOTHING, claim)
        finally:
            claim.leave()
        store.budget.take(length)
        self.begun += 1
        done.add_done_callback(partial(self._ended, length))
        return Later(done, _STORED)

    def _ended(self, length: int, done: asyncio.Future[None]) -> None:
        self._store.budget.give_back(length)
        self.begun -= 1

    async def put(self, request: FragPut, payload: Buffer) -> _Answer:
        store, length = self._store, len(payload)
        arrival = self._look_at(request, payload)
        async with store.budget.hold(length), store.claims.hold(request.fragment) as claim:
            before = await store.examine(request.fragment, length)
            if before.is_same:
                await on_disk(length, arrival.verify)
            elif length <= SMALL_BYTES_MAX:
                await self._add(arrival, before, claim)
            else:
                await self._add_large(arrival, before, claim)
        if not request.read_back:
            return _STORED
        await store.check(request.fragment)
        return FragSound(), b""

    def _look_at(self, request: FragPut, payload: Buffer) -> _Arrival:
        self._store.check_partition(request.partition, request.fragment)
        header, header_length = decode_header(payload)
        self._store.check_header(header, header_length, request.fragment, len(payload))
        return _Arrival(request, payload, header, header_length)

    def _add(self, arrival: _Arrival, before: Before, claim: Claim) -> asyncio.Future[None]:
        """The payload has to stay as it is until that is done: only the commit writes it."""
        request, payload = arrival.request, arrival.payload
        arrival.verify()
        extent = self._store.reserve(len(payload), backfill=request.backfill)
        try:
            done = self._store.add(request.fragment, arrival.held_in(extent), before, claim)
        except BaseException:
            self._store.abandon(extent)
            raise
        self._store.write_later(extent, payload)
        return done

    async def _add_large(self, arrival: _Arrival, before: Before, claim: Claim) -> None:
        request, payload = arrival.request, arrival.payload
        extent = self._store.reserve(len(payload), backfill=request.backfill)
        try:
            await self._store.write(extent, [payload], 0, arrival.verify)
            done = self._store.add(request.fragment, arrival.held_in(extent), before, claim)
        except BaseException:
            self._store.abandon(extent)
            raise
        await done
