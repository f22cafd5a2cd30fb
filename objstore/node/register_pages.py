"""Pages of registers: scans for lists, pulls for sync and repair. Blocking; run in an executor.

Each page is bounded by count and by bytes, and always makes progress: one record, or the end. Registers that were
only promised appear to those who ask for promises, and nowhere else: nobody accepted anything there.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import accumulate, compress
from operator import add
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from objstore.model import limits
from objstore.model.errors import InvalidRequest
from objstore.node import register_rows as rows
from objstore.node.index import successor
from objstore.node.register_changes import Totals
from objstore.node.register_rows import Held
from objstore.ports import KV, Buffer, Scans
from objstore.register.acceptor import NONE
from objstore.register.scan import FLAT, Rollup, digest_of, is_witness
from objstore.wire.messages import (
    Page,
    PageAsk,
    RegBlank,
    RegBlanks,
    RegLook,
    RegLooked,
    RegPages,
    RegPull,
    RegPulled,
    RegRead,
    RegReads,
    RegScan,
    RegScanned,
    RegState,
    RegStates,
    Reply,
)

LATER_MAX = 512  # changes told unasked: they are read on the event loop. Who lacks some sees it by the digest
NO_PAGE = Page(b"")
MILESTONES = 512  # one tombstone in so many is a milestone (`_length`)
PASSED_MAX = 4096  # tombstones of one page, where there is no milestone
_GROWTH = 3  # rows read next, for each that was of use
_AHEAD = 8  # read that many more rows than asked for, since some do not count


class Question(NamedTuple):
    """All that a page depends on, beside the rows."""

    kind: bytes  # what its places begin with: partition, bucket and space
    start: bytes
    end: bytes  # b"": none
    limit: int
    rollup: Rollup

    @classmethod
    def of(cls, request: RegPages, ask: PageAsk) -> Question:
        kind = rows.place_of(ask.partition, request.bucket + bytes((request.space,)))
        return cls(kind, ask.start, request.end, ask.limit or request.limit, Rollup(request.delimiter, request.depth))

    @property
    def span(self) -> tuple[bytes, bytes | None]:
        """Of places."""
        return self.kind + self.start, self.kind + self.end if self.end else successor(self.kind)


class Read(NamedTuple):
    page: Page
    is_dear: bool = False  # it took far more reading than it is long, and has its names so that it can be kept


UNREAD = Read(NO_PAGE)


def scan_page(kv: Scans, values: KV, request: RegScan) -> RegScanned:
    """`values`: where states that are asked for and long are read."""
    kind = rows.place_of(request.partition, request.bucket + bytes((request.space,)))
    end = kind + request.end if request.end else successor(kind)
    if not request.with_state:  # as lists ask where something is being written: column by column
        places, found, shown = rows.written(kv, kind + request.start, end, limit=request.limit + 1)
        sizes = [*accumulate(map(add, map(len, places), map(len, shown)))]
        count = max(1, min(request.limit, bisect_right(sizes, limits.SCAN_BYTES_MAX)))
        told = [place[len(kind) :] for place in places[:count]]
        return RegScanned(told, b"".join(found[:count]), shown[:count], [], len(places) > count)
    names: list[bytes] = []
    ballots = bytearray()
    listings: list[bytes] = []
    states: list[bytes] = []
    size = 0
    page = min(rows.PAGE, request.limit + _AHEAD)
    for row in rows.ordered(kv, kind + request.start, end, page=page):
        if not row.is_written:
            continue
        weight = len(row.place) + len(row.listing) + row.state_length
        if names and (len(names) == request.limit or size + weight > limits.SCAN_BYTES_MAX):
            return RegScanned(names, bytes(ballots), listings, states, True)
        held = rows.complete(values, row, None)
        if held.acceptor.accepted == NONE:
            continue  # dropped since
        names.append(row.place[len(kind) :])
        ballots += held.acceptor.accepted
        listings.append(held.listing)
        states.append(held.state)
        size += weight
    return RegScanned(names, bytes(ballots), listings, states, False)


def read_many(
    read: Callable[[RegRead, Buffer], tuple[Reply, Buffer] | None], request: RegReads, payload: Buffer
) -> tuple[RegStates, bytes]:
    """`read`: as a node answers one at once. Those behind which the reply would be too long are left out."""
    states: list[RegState | None] = []
    datas: list[Buffer] = []
    size = 0
    for one in request.reads:
        state, data = (read(one, b"") if size < limits.SCAN_BYTES_MAX else None) or (None, b"")
        if isinstance(state, RegState):
            size += len(state.listing) + len(state.state) + len(data)
        else:
            state = None
        states.append(state)
        datas.append(data)
    return RegStates(states, list(map(len, datas))), b"".join(datas)


def look_at(request: RegLook, totals: Totals, find: Callable[[bytes], Held], changed: Iterable[bytes]) -> RegLooked:
    """`find`: by place, as it is durable. `changed`: places, after the mark of the request. InvalidRequest when the
    answer would be too long."""
    if len(request.partitions) != len(request.keys):
        raise InvalidRequest("RegLook: its lists differ in length")
    by_partition: dict[int, set[bytes]] = {partition: set() for partition in request.partitions}
    starts = tuple([rows.place_of(partition, b"") for partition in by_partition])
    for place in [place for place in changed if place.startswith(starts)][:LATER_MAX]:
        by_partition[int.from_bytes(place[:2])].add(place[2:])
    later: list[list[bytes]] = []
    ballots = bytearray()
    states: list[bytes] = []
    for partition, keys in zip(request.partitions, request.keys, strict=True):
        later.append(sorted(by_partition[partition].difference(keys)))
        for key in keys + later[-1]:
            held = find(rows.place_of(partition, key))
            ballots += held.acceptor.accepted
            states.append(held.state)
    if sum(map(len, states)) > limits.SCAN_BYTES_MAX:
        raise InvalidRequest("RegLook: these registers are too long to be told at once")
    counts = [totals.counts[partition] for partition in request.partitions]
    digests = [totals.digests[partition] for partition in request.partitions]
    return RegLooked(counts, digests, bytes(ballots), states, tuple(later))


def list_pages(kv: Scans, request: RegPages, asks: Sequence[PageAsk | None]) -> list[Read]:
    """One page per ask; none for those that are None, and for those behind which the reply would be too long. What
    is held as a whole is the caller's to say."""
    reads: list[Read] = []
    size = 0
    for ask in asks:
        is_wanted = ask is not None and size <= limits.SCAN_BYTES_MAX
        reads.append(_page(kv, Question.of(request, ask), ask.tell) if ask and is_wanted else UNREAD)
        size += size_of(reads[-1].page)
    return reads


def _page(kv: Scans, question: Question, is_told: bool) -> Read:
    """Tombstones are in its digest. Where they make it longer than `limit` they are not among its names, but for the
    last one: there the next page begins."""
    kind, _, _, limit, (delimiter, depth) = question
    if not is_told and not delimiter:
        found = rows.vouched(kv, *question.span, limit=limit + 1)
        if len(found.places) <= limit or _length(found, limit, 0) == limit:
            return Read(Page(digest_of(found.places[:limit], found.ballots[:limit], len(found.places) > limit)))
    (places, ballots, listings), more = _rows(kv, *question.span, limit, Rollup(delimiter, len(kind) + depth))
    digest, count = digest_of(places, ballots, more), len(places)
    if count > limit:
        shown = [*listings[:-1], listings[-1] or more]
        places, listings = list(compress(places, shown)), list(compress(listings, shown))
    skipped = len(kind)
    page = Page(digest, [place[skipped:] for place in places], listings, more)
    return Read(page, bool(delimiter) or count > 2 * len(places))


def _rows(kv: Scans, start: bytes, end: bytes | None, limit: int, rollup: Rollup) -> tuple[rows.Written, bool]:
    """Those of a page, and whether there are more."""
    read = partial(_rolled_up, rollup=rollup) if rollup.delimiter else rows.written
    page, count = rows.Written([], [], []), limit + 1
    while end is None or start < end:
        before = len(page.places)
        for column, more in zip(page, read(kv, start, end, limit=count), strict=True):
            column += more
        length = _length(page, limit, before)
        if length < len(page.places):
            return rows.Written(*[column[:length] for column in page]), True
        if len(page.places) < before + count:
            break
        start = _behind(page.places[-1], page.listings[-1], rollup)
        count = min(page.listings.count(b""), MILESTONES // 4) + 1
    return page, False


def _length(page: rows.Written, limit: int, known: int) -> int:
    """How many rows make the page that begins with these; their number at least, if they do not show that. `known`:
    of so many that was said before.

    It has `limit` that are no tombstones. Where that takes more rows, it ends at a *milestone*, a tombstone that is
    chosen by its place alone: what is added to one page, or forgotten, then leaves the following ones as they are.
    Among places that are cut it does not go on: each search reads their whole group."""
    places, _, listings = page
    if all(listings) or max(map(len, places)) > rows.CUT:
        return max(limit, known - 1)
    alive = list(compress(range(1, len(places) + 1), listings))
    most = min([*alive[limit - 1 : limit], limit + PASSED_MAX])
    for at in range(max(limit, known - 1), min(most, len(places))):
        if not listings[at] and xxh3_64_intdigest(places[at]) % MILESTONES == 0:
            return at + 1
    return most


def size_of(page: Page) -> int:
    return sum(map(len, page.names)) + sum(map(len, page.listings))


def _rolled_up(kv: Scans, start: bytes, end: bytes | None, *, limit: int, rollup: Rollup) -> rows.Written:
    """As `rows.written`, without what follows a witness (INV-33). It reads the more rows at a time, the more of the
    last ones were of use. Behind a place that is cut it leaves nothing out: each search reads its whole group."""
    page, count = rows.Written([], [], []), 1
    while len(page.places) < limit:
        before = len(page.places)
        count = min(count, limit - before)
        found = rows.written(kv, start, end, limit=count)
        for place, ballot, listing in zip(*found, strict=True):
            if place < start:
                continue
            page.places.append(place)
            page.ballots.append(ballot)
            page.listings.append(listing)
            start = _behind(place, listing, rollup)
        if len(found.places) < count or (end is not None and start >= end):
            break
        if max(map(len, found.places)) > rows.CUT:
            rollup = FLAT
        count = limit if rollup is FLAT else _GROWTH * (len(page.places) - before)
    return page


def _behind(place: bytes, listing: bytes, rollup: Rollup) -> bytes:
    """The first place that a page must not leave out after this one."""
    common = rollup.prefix_of(place) if listing else b""
    return (common and is_witness(listing) and successor(common)) or place + b"\x00"


def blank_ones(kv: KV, request: RegBlanks) -> RegBlank:
    """Fences first, as in `pull_page`. Floors last: a row that is forgotten meanwhile leaves one."""
    fenced = {partition for partition, tag in rows.fences(kv) if tag >= request.tag}
    blank = fenced.difference(rows.used_partitions(kv), (partition for partition, _ in rows.floors(kv)))
    return RegBlank([partition for partition in request.partitions if partition in blank])


def pull_page(kv: KV, journal: rows.Values, request: RegPull) -> tuple[RegPulled, bytes]:
    """With `ballots_only` the lists of listings, states and lengths stay empty; only then are promises given."""
    fence = rows.read_fence(kv, request.partition)  # before the floor and the rows, see objstore.node.registers
    floor = rows.read_floor(kv, request.partition)
    reserved = rows.read_reserved(kv, request.partition)
    start = rows.place_of(request.partition, request.after + b"\x00")
    end = successor(rows.place_of(request.partition, b""))
    if request.ballots_only:  # whole partitions are read so: column by column
        limit = request.limit
        promised: list[bytes] = []
        if request.promises:
            places, accepted, promised = rows.ballots(kv, start, end, limit=limit + 1)
        else:
            places, accepted, _ = rows.written(kv, start, end, limit=limit + 1)
        names, told, promises = [place[2:] for place in places[:limit]], accepted[:limit], promised[:limit]
        more = len(places) > limit
        return RegPulled(names, b"".join(told), [], [], [], more, fence, b"".join(promises), floor, reserved), b""
    keys, values, more = _values(kv, journal, start, end, request.limit)
    reply = RegPulled(
        keys,
        b"".join([held.acceptor.accepted for held in values]),
        [held.listing for held in values],
        [held.state for held in values],
        [len(held.data) for held in values],
        more,
        fence,
        b"",
        floor,
        reserved,
    )
    return reply, b"".join([held.data for held in values])


def _values(
    kv: KV, journal: rows.Values, start: bytes, end: bytes | None, limit: int
) -> tuple[list[bytes], list[Held], bool]:
    """A page of keys and of what they hold, and whether there are more."""
    keys: list[bytes] = []
    values: list[Held] = []
    size = 0
    for row in rows.ordered(kv, start, end, page=min(rows.PAGE, limit + _AHEAD)):
        if not row.is_written:
            continue
        size += len(row.place) + len(row.listing) + row.state_length + row.data_length
        if keys and (len(keys) == limit or size > limits.SCAN_BYTES_MAX):
            return keys, values, True
        held = rows.complete(kv, row, journal)
        if held.acceptor.accepted != NONE:  # else dropped since
            keys.append(row.place[2:])
            values.append(held)
    return keys, values, False
