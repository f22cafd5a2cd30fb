"""What lists ask of an acceptor: pages of many partitions, and the digests by which it vouches for them (INV-4).

Rows that wait behind the journal are laid over the store: to commit them would cost each list of a bucket that is being
written two syncs.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from objstore.model.errors import InsufficientStorage
from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit
from objstore.node.overlaid import Overlaid
from objstore.node.pace import Pace
from objstore.node.register_changes import Whole
from objstore.node.register_pages import NO_PAGE, list_pages, scan_page
from objstore.node.registers import RegisterStore
from objstore.ports import KV, Buffer, Scans
from objstore.wire.messages import Page, PageAsk, RegPaged, RegPages, RegScan, RegStale, Reply

LOOKED_THROUGH_MAX: Final = 2048  # rows that wait, for each list; more are better put into the store, once
_KEPT: Final = slice(2, rows.CUT)  # of a place: its key, as far as the store keeps that

_Span = tuple[bytes, bytes]  # the first and the last of these that a request may show, in any partition
_Answer = tuple[RegPaged, Buffer]
_Wholes = Sequence[Whole | None]


class RegisterLists:
    def __init__(self, store: RegisterStore, kv: KV, commits: GroupCommit, paging: Pace) -> None:
        self._store = store
        self._kv = kv
        self._commits = commits
        self._paging = paging

    def vouch(self, request: RegPages, payload: Buffer) -> _Answer | None:
        """None: rows have to be read that are not durable yet, or not read quickly (`pages`)."""
        asks = self._readable(request)
        if not any(asks):
            wholes = self._wholes(request)
            return self._paged(request, [NO_PAGE] * len(asks), wholes, wholes)
        span = _span_of(request)
        if not self._paging.is_quick or self._is_crowded or self._is_moving(span):
            return None
        wholes = self._wholes(request)
        return self._paged(request, self._paging.timed(list_pages, self._durable(span), request, asks), wholes, wholes)

    async def pages(self, request: RegPages, payload: Buffer) -> _Answer:
        durable = await self._settled(_span_of(request))
        asks, before = self._readable(request), self._wholes(request)
        pages = await self._paging.run(list_pages, durable, request, asks)
        return self._paged(request, pages, before, self._wholes(request))

    async def scan(self, request: RegScan, payload: Buffer) -> tuple[Reply, Buffer]:
        durable: Scans = self._kv
        if request.with_state:  # long ones are in another table
            await self._commits.flush()
        else:
            durable = await self._settled(_span(request, request.start))
        fence = self._store.fence_of(request.partition)
        if request.tag < fence:
            return RegStale(fence), b""
        return await asyncio.get_running_loop().run_in_executor(None, scan_page, durable, self._kv, request), b""

    async def _settled(self, span: _Span) -> Scans:
        """`_durable`, with all that is queued there now: a read may have shown that already."""
        with contextlib.suppress(InsufficientStorage):  # lists go on while a disk is full
            if self._is_crowded and not self._commits.is_short:
                await self._commits.flush()
            elif self._is_moving(span):
                await self._commits.submit()
        return self._durable(span)

    def _durable(self, span: _Span) -> Scans:
        """Its rows: those of the store, and those that wait for it."""
        low, high = span
        waiting = {
            at: row for at, row in self._commits.ahead.items() if at[0] == rows.REG and low <= at[1][_KEPT] <= high
        }
        return Overlaid(self._kv, waiting) if waiting else self._kv

    def _is_moving(self, span: _Span) -> bool:
        low, high = span
        return bool(self._store.dropping) or any([low <= place[_KEPT] <= high for place in self._store.queued])

    @property
    def _is_crowded(self) -> bool:
        return len(self._commits.ahead) > LOOKED_THROUGH_MAX

    def _admits(self, ask: PageAsk) -> bool:
        return ask.tag >= self._store.fence_of(ask.partition)

    def _readable(self, request: RegPages) -> list[PageAsk | None]:
        return [ask if self._admits(ask) and ask.read else None for ask in request.asks]

    def _paged(self, request: RegPages, pages: list[Page], before: _Wholes, after: _Wholes) -> _Answer:
        for i, (ask, then, now) in enumerate(zip(request.asks, before, after, strict=True)):
            if not ask.read:
                pages[i] = Page(b"", whole=now.digest if now and self._admits(ask) else b"")
            elif pages[i].digest and then is not None and then == now:
                pages[i] = replace(pages[i], whole=then.digest)
        return RegPaged(pages, 0 if any([ask.read for ask in request.asks]) else self._store.changed.mark), b""

    def _wholes(self, request: RegPages) -> _Wholes:
        """Of each ask all that is accepted in its partition; None where rows are on their way to the disk: a read may
        show those in the store before they are settled, and counted here. As long as it stays the same, the durable
        rows are just that."""
        store = self._store
        moving = {int.from_bytes(place[:2], "big") for place in store.queued} | store.dropping
        return [None if ask.partition in moving else store.totals.whole(ask.partition) for ask in request.asks]


def _span_of(request: RegPages) -> _Span:
    return _span(request, min([ask.start for ask in request.asks if ask.read]))


def _span(request: RegPages | RegScan, start: bytes) -> _Span:
    kind = rows.place_of(0, request.bucket + bytes((request.space,)))
    return (kind + start)[_KEPT], (kind + (request.end or b"\xff" * rows.CUT))[_KEPT]
