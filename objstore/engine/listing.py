"""Ordered scans of a bucket: a merge of its metadata partitions, each a merge over a majority of its replicas.

The cost of a page follows its length, not the size of bucket or cluster: every partition keeps its names in
byte order and is read in pages as the merge consumes them. Common prefixes are jumped over, by the nodes already.
Nodes also pass over most tombstones; pages grow with those that they name. Those that are compared name all (INV-4).
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect_left
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from itertools import compress, islice
from typing import NamedTuple, TypeAlias

from objstore.engine.ahead import read_ahead
from objstore.engine.known import Known
from objstore.engine.pages import HEDGE_S, Range, agreed_pages
from objstore.engine.peers import Peers
from objstore.engine.still import Still
from objstore.model import limits
from objstore.model.errors import ObjstoreError, QuorumLost
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import RegisterKey, Space, Value
from objstore.register.quorum import QuorumTracker, Sets, majority_first, members, sparing
from objstore.register.scan import FLAT, Rollup, after, merge, missed
from objstore.wire.messages import RegScan, RegScanned, RegStale

DISPUTED_MAX = 4  # names of a page that are read each; for more the other replicas are asked for their pages first
READS_AT_ONCE = 64  # disputed names read at the same time
LOST_PAUSE_S = 0.1  # before another look for a majority
PAGE_MIN = 16  # names asked of one partition at least
GROWN_MAX = 4096  # names asked of all partitions together, where far fewer were expected
MANY = 300  # names: to merge and show so many holds up others
FEW = 8  # a partition of which less than this part of a page is left is read with those of which nothing is


Read: TypeAlias = Callable[[RegisterKey], Awaitable[Value]]
"""A linearizable read of one register, without its data."""

Pair: TypeAlias = tuple[bytes, bytes]  # name, listing


class Rows(NamedTuple):
    """Pairs in byte order, column by column: an object for each would cost more than to merge it."""

    names: list[bytes]
    listings: list[bytes]


class RowScan:
    """A cursor over these rows."""

    def __init__(self, rows: Rows) -> None:
        self._ready = rows
        self._at = 0  # of the next one in `_ready`

    async def next(self) -> Pair | None:
        """The next visible pair, or None at the end."""
        if self._at == len(self._ready.names):
            self._ready, self._at = await self._more(), 0
            if not self._ready.names:
                return None
        at = self._at
        self._at += 1
        return self._ready.names[at], self._ready.listings[at]

    async def batch(self) -> Rows:
        """As many of the next visible pairs as are known; none at the end."""
        ready = Rows(self._ready.names[self._at :], self._ready.listings[self._at :])
        self._ready, self._at = Rows([], []), 0
        return ready if ready.names else await self._more()

    def skip_to(self, name: bytes) -> None:
        """Go on at the first name >= `name`."""
        self._at = bisect_left(self._ready.names, name, self._at)

    async def _more(self) -> Rows:
        return Rows([], [])


class BucketScan(RowScan):
    """A cursor over the visible registers of one bucket and space, in byte order of their names."""

    def __init__(
        self,
        read: Read,
        peers: Peers,
        bucket: BucketId,
        space: Space,
        *,
        among: Collection[int],
        start: bytes = b"",
        end: bytes = b"",
        expect: int = limits.LIST_PAGE_MAX,
        rollup: Rollup = FLAT,
        known: Known | None = None,
        still: Still | None = None,
    ) -> None:
        """`among`: the partitions that may have something in this range."""
        super().__init__(Rows([], []))
        partitions = peers.topology.partitions_of(bucket)
        self._peers = peers
        self._shards = sum([partitions[partition] for partition in among]) or 1
        self._range = Range(bucket, space, end, _page_size(expect, self._shards), partitions, rollup)
        self._expect = expect
        self._known = known
        self._still = still
        self._has_begun = False
        self._given = 0  # pairs, so far
        self._tombstones = 0  # that took the room of keys in pages
        self._parts = [_PartitionScan(read, peers, self._range, partition, start) for partition in among]

    def skip_to(self, name: bytes) -> None:
        super().skip_to(name)
        if self._at == len(self._ready.names):  # else all that the partitions still have lies behind it
            for part in self._parts:
                part.skip_to(name)

    async def _more(self) -> Rows:
        """The names below all that is not read yet, once there are any; none at the end."""
        found: dict[bytes, bytes] = {}
        while not found:
            if any([part.is_dry for part in self._parts]):
                with self._peers.admission.to_list() as ticket:
                    await ticket.take(again=self._has_begun)
                    self._has_begun = True
                    await self._fill()
                    if sum([part.count for part in self._parts]) >= MANY:
                        await self._peers.admission.stile.cross()
            bound = min([part.start for part in self._parts if not part.finished], default=None)
            for part in self._parts:
                found.update(part.take(bound))
            if bound is None:
                break
        names = sorted(found)
        self._given += len(names)
        return Rows(names, list(map(found.__getitem__, names)))

    async def _fill(self) -> None:
        """Read the next page of each that is dry or soon will be; a short one when little more is expected, but of few
        lengths: nodes keep pages by what was asked (INV-35). They grow with what was given beyond that, as to a list
        that passes delete markers."""
        deadline = asyncio.get_running_loop().time() + limits.OPERATION_TIMEOUT_S
        missing = self._expect - self._given
        wanted = min(self._expect, 1 << missing.bit_length()) if missing > 0 else self._grown(-missing)
        limit = _page_size(wanted, self._shards) + self._tombstones // self._shards
        what = self._range._replace(limit=min(limit, limits.SCAN_RECORDS_MAX))
        parts = [part for part in self._parts if part.is_low(what.limit_of(part.partition))]
        starts = {part.partition: part.start for part in parts}
        pages = await agreed_pages(self._peers, what, starts, deadline, self._known, self._still)
        if self._known is not None:
            read_ahead(self._peers, self._known, self._range, starts)
        others = []
        for part in parts:
            page = pages.get(part.partition)
            if page is None:
                others.append(part)
            else:
                part.add(page.names, page.listings, after(page))
                if page.more and len(page.names) == what.limit_of(part.partition):
                    self._tombstones += page.listings[:-1].count(b"")
        if others:
            await asyncio.gather(*(part.compare(what.limit_of(part.partition), deadline) for part in others))

    def _grown(self, beyond: int) -> int:
        return max(self._expect, min(2 << beyond.bit_length(), GROWN_MAX))


def _page_size(expect: int, shards: int) -> int:
    """Names to ask of each shard so that all together mostly have the `expect` first ones of the bucket: how many of
    those are in one shard is spread like a Poisson number. With 2 standard deviations one list in three has to ask
    again, for a few; with 3 hardly any, but all read a tenth more."""
    mean = expect / shards
    return min(limits.SCAN_RECORDS_MAX, max(PAGE_MIN, int(mean + (2 * mean**0.5 if shards > 1 else 0)) + 1))


class _PartitionScan:
    def __init__(self, read: Read, peers: Peers, what: Range, partition: int, start: bytes) -> None:
        self._read = read
        self._peers = peers
        self._range = what
        self.partition = partition
        self.start = start  # all below was read; of no meaning when it is finished
        self.finished = bool(what.end) and start >= what.end
        self._is_among_tombstones = False  # the last page ended with one
        self._names: list[bytes] = []
        self._listings: list[bytes] = []

    @property
    def count(self) -> int:
        """Of names that are read and not taken."""
        return len(self._names)

    @property
    def is_dry(self) -> bool:
        return not self._names and not self.finished

    def is_low(self, page: int) -> bool:
        return len(self._names) * FEW < page and not self.finished

    def add(self, names: Sequence[bytes], listings: Sequence[bytes], until: bytes) -> None:
        """What was read up to `until`, b"" = to the end; tombstones have no listing."""
        self._names += compress(names, listings)
        self._listings += filter(None, listings)
        self._is_among_tombstones = not all(listings[-1:])
        self.start = until
        self.finished = not until

    def take(self, until: bytes | None) -> Iterator[Pair]:
        """What is below that name, out of here; all for None."""
        names, listings = self._names, self._listings
        at = len(names) if until is None else bisect_left(names, until)
        self._names, self._listings = names[at:], listings[at:]
        return islice(zip(names, listings, strict=True), at)

    def skip_to(self, name: bytes) -> None:
        self.take(name)
        if not self._names and not self.finished and self.start < name:
            self.start = name
            self.finished = bool(self._range.end) and name >= self._range.end

    async def compare(self, limit: int, deadline: float) -> None:
        """The next page, from whole pages of a majority."""
        ask = await self._asked(limits.SCAN_RECORDS_MAX if self._is_among_tombstones else limit, deadline)
        merged = merge(ask.sets, ask.pages)
        if sum([listing is None for _, listing in merged.names]) > DISPUTED_MAX:  # as where one of them was away
            await ask.widen(deadline)
            merged = merge(ask.sets, ask.pages)
            counts = missed(ask.pages, merged)
            self._peers.probes.note_lacking([node for node, count in counts.items() if count > DISPUTED_MAX])
        self.add([name for name, _ in merged.names], await self._resolve(merged.names), merged.until)

    async def _resolve(self, names: Sequence[tuple[bytes, bytes | None]]) -> list[bytes]:
        """Their listings."""
        disputed = [name for name, listing in names if listing is None]
        values: dict[bytes, bytes] = {}
        for i in range(0, len(disputed), READS_AT_ONCE):
            some = disputed[i : i + READS_AT_ONCE]
            found = await asyncio.gather(
                *(self._read(RegisterKey(self._range.bucket, self._range.space, name)) for name in some)
            )
            values.update((name, value.listing) for name, value in zip(some, found, strict=True))
        return [values[name] if listing is None else listing for name, listing in names]

    async def _asked(self, limit: int, deadline: float) -> _Asking:
        """One page from at least a majority of the replicas, under one layout view; QuorumLost when there is none
        by then, however slowly they fail to answer."""
        loop = asyncio.get_running_loop()
        while True:
            topology = self._peers.topology
            view = topology.meta_view(self.partition)
            ask = _Asking(self._peers, view.sets, self._request(view.tag, limit))
            if await ask.run(deadline):
                return ask
            left_s = deadline - loop.time()
            tried_s = 0.0 if ask.stale else limits.OPERATION_TIMEOUT_S - left_s
            if left_s <= LOST_PAUSE_S or self._peers.is_hopeless(view.sets, tried_s):
                raise QuorumLost(f"no majority of the replicas of metadata partition {self.partition} answers a scan")
            if ask.stale:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(deadline):
                        await self._peers.refresh(topology, self.partition)
            await asyncio.sleep(LOST_PAUSE_S)

    def _request(self, tag: int, limit: int) -> RegScan:
        what = self._range
        return RegScan(self.partition, tag, what.bucket, what.space, self.start, what.end, limit)


class _Asking:
    """One scan request to a majority, and to the rest when somebody fails or is late."""

    def __init__(self, peers: Peers, sets: Sets, request: RegScan) -> None:
        self.sets = sets
        self._peers = peers
        self._request = request
        self._tracker = QuorumTracker(sets)
        up = sparing(sets, tuple(peers.is_up(node) for node in members(sets)), peers.probes.behind())
        self._first, self._rest = majority_first(sets, up)
        self.pages: dict[NodeId, RegScanned] = {}
        self.stale = False
        self._failed = False

    async def run(self, deadline: float) -> bool:
        """Whether a majority has told its `pages` by then."""
        loop = asyncio.get_running_loop()
        tasks = {asyncio.create_task(self._one(node)) for node in self._first}
        try:
            while tasks and not self._is_decided and (left_s := deadline - loop.time()) > 0:
                before = len(self.pages)
                patience_s = min(HEDGE_S, left_s)
                done, tasks = await asyncio.wait(tasks, timeout=patience_s, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
                if (len(self.pages) == before or self._failed) and self._rest:
                    rest, self._rest = self._rest, ()
                    tasks |= {asyncio.create_task(self._one(node)) for node in rest}
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        return self._tracker.met

    async def widen(self, deadline: float) -> None:
        """Add the pages of all others who answer soon."""
        passed = {*self.pages, *self._peers.probes.slow()}
        others = [node for node in members(self.sets) if node not in passed and self._peers.is_up(node)]
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(min(deadline, asyncio.get_running_loop().time() + HEDGE_S)):
                await asyncio.gather(*map(self._one, others))

    @property
    def _is_decided(self) -> bool:
        """Who is silent is not waited for where so many have refused that he could not help."""
        return self._tracker.met or (self._tracker.hopeless and not self._rest)

    async def _one(self, node: NodeId) -> None:
        try:
            reply, _ = await self._peers.call(node, self._request)
        except ObjstoreError:
            self._failed = True
            self._tracker.failure(node)
            return
        if isinstance(reply, RegStale):
            self.stale = self._failed = True
            self._tracker.failure(node)
            return
        assert isinstance(reply, RegScanned), reply
        self.pages[node] = reply
        self._tracker.success(node)
