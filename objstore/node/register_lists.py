"""What lists ask of an acceptor: pages of many partitions, and the digests by which it vouches for them (INV-4).

Rows that wait behind the journal are laid over the store: to commit them would cost each list of a bucket that is being
written two syncs.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from objstore.model.errors import InsufficientStorage
from objstore.model.limits import SCAN_BYTES_MAX
from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit
from objstore.node.kept_pages import KeptPages
from objstore.node.overlaid import LOOKED_THROUGH_MAX, Overlaid
from objstore.node.pace import Pace
from objstore.node.register_changes import Whole
from objstore.node.register_pages import NO_PAGE, UNREAD, Question, Read, list_pages, scan_page, size_of
from objstore.node.registers import RegisterStore
from objstore.ports import KV, Buffer, Scans
from objstore.wire.messages import Changes, Page, PageAsk, RegPaged, RegPages, RegScan, RegStale, Reply

_KEPT: Final = slice(2, rows.CUT)  # of a place: its key, as far as the store keeps that

_Span = tuple[bytes, bytes]  # the first and the last of these that a request may show, in any partition
_Answer = tuple[RegPaged, Buffer]
_Wholes = Sequence[Whole | None]


class _Begun(NamedTuple):
    """A request at one moment; the lists go by its asks."""

    request: RegPages
    kept: Sequence[Page | None]
    unread: Sequence[PageAsk | None]
    wholes: _Wholes
    mark: int
    queued: Sequence[bytes]  # places, in byte order, if pages are to be read


class RegisterLists:
    def __init__(self, store: RegisterStore, kv: KV, commits: GroupCommit, paging: Pace) -> None:
        self._store = store
        self._kv = kv
        self._commits = commits
        self._paging = paging
        self._kept = KeptPages(store.places_since)

    def vouch(self, request: RegPages, payload: Buffer) -> _Answer | None:
        """None: rows have to be read that are not durable yet, or not read quickly (`pages`)."""
        begun = self._begin(request)
        if not any(begun.unread):
            return self._paged(begun, [UNREAD] * len(request.asks), begun.wholes)
        span = _span_of(request)
        if not self._paging.is_quick or self._is_crowded or self._is_moving(span):
            return None
        read = self._paging.timed(list_pages, self._durable(span), request, begun.unread)
        return self._paged(begun, read, begun.wholes)

    async def pages(self, request: RegPages, payload: Buffer) -> _Answer:
        durable = await self._settled(_span_of(request))
        begun = self._begin(request)
        read = await self._paging.run(list_pages, durable, request, begun.unread)
        return self._paged(begun, read, self._wholes(request))

    async def scan(self, request: RegScan, payload: Buffer) -> tuple[Reply, Buffer]:
        durable: Scans = self._kv
        if request.with_state:  # long ones are in another table
            await self._commits.flush()
        else:
            durable = await self._settled(_span(request, request.start))
        fence = self._store.fence_of(request.partition)
        if request.tag < fence:
            return RegStale(fence), b""
        page = await asyncio.get_running_loop().run_in_executor(None, scan_page, durable, self._kv, request)
        fence = self._store.fence_of(request.partition)  # it may have been shed meanwhile
        return RegStale(fence) if request.tag < fence else page, b""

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

    def _begin(self, request: RegPages) -> _Begun:
        asks, mark = [ask if self._admits(ask) else None for ask in request.asks], self._store.changed.mark
        kept: Sequence[Page | None] = [None] * len(asks)
        wanted = [ask if ask and (ask.read or not ask.since) else None for ask in asks]  # else its asker has the page
        if self._kept and any(wanted):
            kept = self._kept.find([Question.of(request, ask) if ask else None for ask in wanted], mark)
        unread = [ask if ask and ask.read and page is None else None for ask, page in zip(asks, kept, strict=True)]
        queued = sorted(self._store.queued) if any(unread) else ()
        return _Begun(request, kept, unread, self._wholes(request), mark, queued)

    def _paged(self, begun: _Begun, read: Sequence[Read], after: _Wholes) -> _Answer:
        """The digest of a page that was kept is told unasked: where partitions differ it saves a round. The fence is
        looked at again, as a partition may be shed while a thread reads it."""
        request, size, has_kept = begun.request, 0, any(begun.kept)
        pages: list[Page] = []
        for ask, kept, new, then, now in zip(request.asks, begun.kept, read, begun.wholes, after, strict=True):
            if new.is_dear:
                self._kept.keep(Question.of(request, ask), new.page, begun.mark, begun.queued)
            page, whole = kept or new.page, then.digest if then is not None and then == now else b""
            if not ask.read:
                pages.append(Page(page.digest, whole=whole if self._admits(ask) else b""))
            elif not page.digest or size > SCAN_BYTES_MAX or not self._admits(ask):
                pages.append(NO_PAGE)
            elif ask.tell:
                pages.append(replace(page, whole=whole))
                size += size_of(page) if has_kept else 0  # else `list_pages` has seen all
            else:
                pages.append(Page(page.digest, whole=whole))
        self._add_changes(request, pages)
        return RegPaged(pages, 0 if any([ask.read for ask in request.asks]) else self._store.changed.mark), b""

    def _add_changes(self, request: RegPages, pages: list[Page]) -> None:
        """To each page that needs them, as of now (INV-40); as long as they are not much."""
        store, kind, size = self._store, request.bucket + bytes((request.space,)), 0
        for at, ask in enumerate(request.asks):
            if ask.since in (b"", pages[at].whole) or ask.partition in store.dropping or not self._admits(ask):
                continue
            changed = store.totals.since(ask.partition, ask.since, kind)
            if changed is None:
                continue
            lead = rows.place_of(ask.partition, kind)
            queued = [place[len(lead) :] for place in store.queued if place.startswith(lead)]
            size += sum([len(name) + len(listing) for name, _, listing in changed]) + sum(map(len, queued))
            if size > SCAN_BYTES_MAX // 4:
                return
            changes = Changes(ask.since, store.totals.whole(ask.partition).digest, changed, queued)
            pages[at] = replace(pages[at], changes=changes)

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
