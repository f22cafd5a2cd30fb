"""One page of each of many partitions: a replica tells it, and a majority vouches for it by digest (INV-4).

First by that of the whole partition, which acceptors know without reading a row. Where these differ, because something
is being written there or was missed, by that of the page; where these differ too, the caller compares whole pages.
Partitions share nodes, so each node is asked once for all of them. What is known from lists before needs no replica
that tells it, only the majority that vouches, or tells the same changes of it (INV-40). Where the bucket holds still,
that has vouched already (INV-32); else many lists may share its answers (INV-41).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from enum import Enum
from functools import partial
from typing import NamedTuple, TypeAlias

import xxhash

from objstore.engine.known import Known
from objstore.engine.peers import Peers
from objstore.engine.still import Poll, Still
from objstore.engine.tasks import Bell
from objstore.model import limits
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import Space
from objstore.placement.topology import MetaView
from objstore.register.quorum import is_quorum, majority_of, members, moving
from objstore.register.scan import FLAT, Rollup, after, agreed, vouches
from objstore.register.trail import brought_up
from objstore.wire.messages import Page, PageAsk, RegPaged, RegPages, Reply

HEDGE_S = 0.1  # then other replicas are asked too,
BUSY_S = 1.0  # ... or up to this where most are late: see `_seem_busy`

Starts: TypeAlias = Mapping[int, bytes]  # partition -> first name


class Want(Enum):
    PAGE = "names, listings and both digests"
    DIGEST = "both digests"
    WHOLE = "the digest of the whole partition"


Asks: TypeAlias = dict[NodeId, dict[int, Want]]  # of each node of which partition what


class Range(NamedTuple):
    bucket: BucketId
    space: Space
    end: bytes  # b"" = no end
    limit: int  # names of one page, for each shard of the bucket in its partition
    shards: Mapping[int, int] = {}  # by partition; else one
    rollup: Rollup = FLAT

    def limit_of(self, partition: int) -> int:
        return min(self.limit * self.shards.get(partition, 1), limits.SCAN_RECORDS_MAX)


async def agreed_pages(
    peers: Peers, what: Range, starts: Starts, deadline: float, memory: Known | None = None, still: Still | None = None
) -> dict[int, Page]:
    """The pages that a majority of their replicas agrees on; of other partitions, none. Never raises for what a node
    does, nor later than the deadline."""
    memory = memory or Known()
    known = _recalled(memory, what, starts)
    pages = await _by_poll(peers, what, starts, known, memory, still) if still else {}
    if len(pages) == len(starts):
        return pages
    left = {partition: start for partition, start in starts.items() if partition not in pages}
    is_tried = memory.is_worth_trying(what.bucket, what.space, what.rollup)
    known = {partition: page for partition, page in known.items() if partition in left and is_tried}
    if len(known) == len(left) and not _short(what, known):
        kind, wish = (what.bucket, what.space, what.rollup, *left), _Wish(what, left, known, deadline)
        pages |= await memory.vouching.get(kind, wish, partial(_vouched, peers, memory))
    else:
        pages |= (await _asked(peers, what, left, known, memory, deadline)).agreed
    if changed := {partition: starts[partition] for partition in known if partition not in pages}:
        memory.note_outdated(what.bucket, what.space, what.rollup)
        pages |= (await _asked(peers, what, changed, {}, memory, deadline)).agreed
    return pages


def _recalled(memory: Known, what: Range, starts: Starts) -> dict[int, Page]:
    return {
        p: page
        for p, at in starts.items()
        if (page := memory.find(what.bucket, what.space, p, at, what.end, what.limit_of(p), what.rollup))
    }


async def _by_poll(
    peers: Peers, what: Range, starts: Starts, known: Mapping[int, Page], memory: Known, still: Still
) -> dict[int, Page]:
    """Pages of a majority that holds still: those that are known under its digest, and those that one of it tells in
    time. None is told if all are known under some digest: their changes cost less than their rows."""
    poll = still.of_range(what.bucket, what.space, min(starts.values(), default=b""), what.end)
    if poll is None:
        return {}
    wholes = {partition: alike.whole for partition, alike in poll.alike.items()}
    pages = {partition: page for partition, page in known.items() if page.whole == wholes.get(partition)}
    begun = {partition: pages.pop(partition) for partition in _short(what, pages)}
    unread = {p: after(begun[p]) if p in begun else at for p, at in starts.items() if p in wholes and p not in pages}
    if unread.keys() <= known.keys() - begun.keys():
        return pages
    end = memory.end_of_gaps(what.bucket, what.space, what.end, unread, wholes) if what.rollup == FLAT else what.end
    since = memory.wholes(what.bucket, what.space, unread, what.rollup)
    told, late = await _told(peers, what._replace(end=end), unread, since, poll)
    still.note_slow(late)
    has_held = still.holds(poll)
    read = {p: page for p, page in told.items() if page.whole == wholes[p] or (has_held and page.digest)}
    memory.add(what.bucket, what.space, end, unread, read, since, what.rollup)
    closed = {p: starts[p] for p, page in read.items() if end != what.end and not page.more}  # a gap, not the range
    pages |= {p: page for p, page in _recalled(memory, what, closed).items() if page.whole == wholes[p]}
    return pages | {p: _joined(begun[p], page) if p in begun else page for p, page in read.items() if p not in closed}


async def _told(
    peers: Peers, what: Range, starts: Starts, since: Mapping[int, bytes], poll: Poll
) -> tuple[dict[int, Page], list[NodeId]]:
    """By their tellers; and who of these is late, when none has answered in time."""
    asks: dict[NodeId, list[PageAsk]] = {}
    for partition, start in starts.items():
        tag = poll.topology.meta_view(partition).tag
        ask = PageAsk(partition, tag, start, True, True, what.limit_of(partition), since.get(partition, b""))
        asks.setdefault(poll.alike[partition].teller, []).append(ask)
    pages: dict[int, Page] = {}
    answered = Bell()

    def hear(node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        its = asks.pop(node)
        if isinstance(reply, RegPaged):
            pages.update(zip([ask.partition for ask in its], reply.pages, strict=True))
        answered.ring()

    for node, its in tuple(asks.items()):
        peers.send(node, RegPages(what.bucket, what.space, what.end, what.limit, its, *what.rollup), b"", hear)
    awaited, asked, now = 0, len(asks), asyncio.get_running_loop().time
    began = now()
    while asks and len(asks) != awaited:
        awaited = len(asks)
        await answered.wait(_patience_s(peers, awaited, asked, now() - began))
    return pages, list(asks)


def _seem_busy(peers: Peers, owing: int, asked: int) -> bool:
    """Nodes that owe an answer. So many seldom hang at once: they have much to read, tombstones or a cold index, and to
    ask others too would double that."""
    return 2 * owing > asked and owing > peers.topology.code.m


def _patience_s(peers: Peers, owing: int, asked: int, waited_s: float) -> float:
    """For the next answer. The last ones may take as long again as those before."""
    return max(HEDGE_S, min(BUSY_S - waited_s, BUSY_S if _seem_busy(peers, owing, asked) else waited_s))


def _short(what: Range, known: Mapping[int, Page]) -> set[int]:
    """Partitions of which less than a page is known."""
    return {p for p, page in known.items() if page.more and len(page.names) < what.limit_of(p)}


class _Wish(NamedTuple):
    what: Range
    starts: Starts
    known: Mapping[int, Page]
    deadline: float


async def _vouched(peers: Peers, memory: Known, wishes: list[_Wish]) -> list[dict[int, Page]]:
    """By one round, that of the first: digests and changes are of whole partitions. All recall anew, as they came
    under different digests."""
    if len(wishes) > 1:
        wishes = [wish._replace(known=_recalled(memory, wish.what, wish.starts)) for wish in wishes]
    first, *others = wishes
    asking = await _asked(peers, first.what, first.starts, first.known, memory, first.deadline)
    return [asking.agreed, *map(asking.vouched_for, others)]


async def _asked(
    peers: Peers, what: Range, starts: Starts, known: Mapping[int, Page], memory: Known, deadline: float
) -> _Asking:
    since = memory.wholes(what.bucket, what.space, starts, what.rollup) | {p: page.whole for p, page in known.items()}
    asking = _Asking(peers, what, starts, known, since)
    await asking.run(deadline)
    memory.add(what.bucket, what.space, what.end, asking.starts, asking.read, since, what.rollup)
    for partition, whole in since.items():
        said = asking.pages[partition].values()
        has_failed = partition in known and partition not in asking.agreed
        if has_failed and any([page.whole != whole and page.changes is None for page in said]):
            memory.forget(what.bucket, what.space, partition, whole, what.rollup)
        elif changes := next((page.changes for page in said if page.changes), None):
            memory.follow(what.bucket, what.space, partition, changes, what.rollup)
    return asking


class _Asking:
    """Each partition under one layout view (INV-1). What is `known` and too short is read on where it ends.
    `since`: the digests from which changes are wanted: of all for what is known, else of who tells the page."""

    def __init__(
        self, peers: Peers, what: Range, starts: Starts, known: Mapping[int, Page], since: Mapping[int, bytes]
    ) -> None:
        self._peers = peers
        self._what = what
        self._since = since
        self._firsts = starts
        self._salt = xxhash.xxh3_64_intdigest(what.bucket + min(starts.values(), default=b""))
        self._short = _short(what, known)
        self.starts = {p: after(known[p]) if p in self._short else start for p, start in starts.items()}
        self._views = {partition: peers.topology.meta_view(partition) for partition in starts}
        self._known = known
        self._unread = known.keys() - self._short
        self.pages: dict[int, dict[NodeId, Page]] = {partition: {} for partition in starts}
        self._told: dict[int, list[NodeId]] = {partition: [] for partition in starts}
        self._asked: dict[int, dict[NodeId, Want]] = {partition: {} for partition in starts}
        self._open = set(starts)  # not settled
        self._patient = True
        self.agreed: dict[int, Page] = {}
        self.read: dict[int, Page] = {}  # of these what was told by replicas, from `starts`

    async def run(self, deadline: float) -> None:
        loop = asyncio.get_running_loop()
        tasks: set[asyncio.Task[None]] = set()
        began, probes = loop.time(), self._peers.probes
        asks = first_asks(self._views, self._peers.is_up, self._salt, self._unread, probes.behind())
        try:
            while asks:
                tasks |= self._ask(asks)
                done, tasks = await asyncio.wait(tasks, timeout=HEDGE_S)
                _check(done)
                is_busy = _seem_busy(self._peers, len(tasks), len(asks))
                while is_busy and tasks and (left_s := min(deadline, began + BUSY_S) - loop.time()) > 0:
                    left_s = min(left_s, _patience_s(self._peers, len(tasks), len(asks), loop.time() - began))
                    done, tasks = await asyncio.wait(tasks, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                    _check(done)
                    is_busy = bool(done)
                asks = self._those_that_differ()
            probes.note(loop.time() - began)
            if self._open:
                tasks |= self._ask(self._rest())
            while self._open and tasks and (left_s := deadline - loop.time()) > 0:
                done, tasks = await asyncio.wait(tasks, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                _check(done)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    def vouched_for(self, wish: _Wish) -> dict[int, Page]:
        """Of what another list knows of these partitions, by the same answers."""
        end, rollup = wish.what.end, wish.what.rollup
        return {
            p: page
            for p, known in wish.known.items()
            if (page := brought_up(self._views[p].sets, self.pages[p], known, wish.starts[p], end, rollup))
        }

    def _those_that_differ(self) -> Asks:
        """Who does not vouch for what was told, and was not asked of the page itself yet."""
        asks: Asks = {}
        for partition in sorted(self._open - self._unread):
            pages = self.pages[partition]
            for teller in self._told[partition]:
                for node, page in pages.items():
                    if self._asked[partition][node] is Want.WHOLE and not vouches(page, pages[teller]):
                        asks.setdefault(node, {})[partition] = Want.DIGEST
        return asks

    def _rest(self) -> Asks:
        """Whom else to ask of what is not settled, because somebody failed or is late: everybody; and for the page
        itself if nobody has told it."""
        self._patient = False
        asks: Asks = {}
        for partition in sorted(self._open):
            self._look(partition)
            if partition in self._open:
                want = Want.WHOLE if partition in self._unread else Want.DIGEST if self._told[partition] else Want.PAGE
                for node in members(self._views[partition].sets):
                    if node not in self._asked[partition]:
                        asks.setdefault(node, {})[partition] = want
        return asks

    def _ask(self, asks: Asks) -> set[asyncio.Task[None]]:
        for node, partitions in asks.items():
            for partition, want in partitions.items():
                self._asked[partition][node] = want
        return {asyncio.create_task(self._one(node, partitions)) for node, partitions in asks.items()}

    async def _one(self, node: NodeId, partitions: Mapping[int, Want]) -> None:
        what, asks = self._what, []
        for p, want in partitions.items():
            since = self._since.get(p, b"") if want is Want.PAGE or p in self._known else b""
            how = want is Want.PAGE, want is not Want.WHOLE, what.limit_of(p), since
            asks.append(PageAsk(p, self._views[p].tag, self.starts[p], *how))
        request = RegPages(what.bucket, what.space, what.end, what.limit, asks, *what.rollup)
        try:
            reply, _ = await self._peers.call(node, request)
        except ObjstoreError:
            return
        assert isinstance(reply, RegPaged) and len(reply.pages) == len(asks), reply
        for ask, page in zip(asks, reply.pages, strict=True):
            self.pages[ask.partition][node] = page
            if ask.tell:
                self._told[ask.partition].append(node)
            self._look(ask.partition)

    def _look(self, partition: int) -> None:
        """Agreed, or a majority has answered and does not agree: then whole pages are compared rather than waited
        for those that are late."""
        if partition not in self._open:
            return
        if is_quorum(self._views[partition].sets, self.pages[partition]):
            if (page := self._settled(partition)) is not None:
                self.agreed[partition] = page
            elif self._patient:
                return
            self._open.discard(partition)

    def _settled(self, partition: int) -> Page | None:
        """What is known of it and what was read, each by a majority."""
        sets, pages, known = self._views[partition].sets, self.pages[partition], self._known.get(partition)
        if known is not None:
            known = brought_up(sets, pages, known, self._firsts[partition], self._what.end, self._what.rollup)
            if known is None or partition in self._unread:
                return known
        if (page := agreed(sets, pages, self._told[partition])) is None:
            return None
        self.read[partition] = page
        return _joined(known, page) if known else page


def _joined(page: Page, rest: Page) -> Page:
    return Page(page.digest, page.names + rest.names, page.listings + rest.listings, rest.more, page.whole)


def _check(tasks: set[asyncio.Task[None]]) -> None:
    for task in tasks:
        task.result()


def first_asks(
    views: Mapping[int, MetaView],
    is_up: Callable[[NodeId], bool],
    salt: int,
    known: Collection[int] = (),
    slow: Collection[NodeId] = (),
) -> Asks:
    """For each node its partitions, and of which it tells the page: of none that is `known`. Of each partition a
    majority is asked, nodes that are up before others and the `slow` last of those; in one order for all partitions, so
    that few nodes are asked in all, which `salt` turns, so that it is not always the same ones."""
    nodes = sorted({node for view in views.values() for node in members(view.sets)})
    fitness = {node: (not is_up(node), node in slow) for node in nodes}
    nodes.sort(key=lambda node: (fitness[node], xxhash.xxh3_64_intdigest(node.encode(), salt)))
    rank = {node: i for i, node in enumerate(nodes)}
    asks: Asks = {}
    tells = dict.fromkeys(nodes, 0)
    for partition, view in views.items():
        ranked = sorted(members(view.sets), key=rank.__getitem__)
        if last := moving(view.sets):
            ranked.sort(key=lambda node: (fitness[node], node in last))
        first = majority_of(view.sets, ranked)
        teller = None if partition in known else min(first, key=lambda node: (tells[node], rank[node]))
        if teller:
            tells[teller] += 1
        for node in first:
            asks.setdefault(node, {})[partition] = Want.PAGE if node == teller else Want.WHOLE
    return asks
