"""How the registers of an acceptor lie in the key-value store: rows, keys, and exact byte order over them.

    reg      place of the register  -> ballots, listing, small state; for long data their spot in the record journal
    inline   place of the register  -> ballot, large state, short data: whatever a scan should not have to read
    fence    partition              -> tag
    floor    partition              -> ballot

A *place* is the partition and the packed key; without a key it holds what all absent registers of the partition have
promised. A key that is too long for the store is cut and hashed, and then its row holds all of it. Cut keys sort by
hash, so `ordered` puts the group that shares a cut back into byte order.
Reads only, and pure packing: decisions are in `objstore.node.registers`.
"""

from __future__ import annotations

import hashlib
import heapq
import struct
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from objstore.model.errors import Corrupt
from objstore.node.index import PAGE as PAGE
from objstore.node.index import rows_of, successor
from objstore.node.journal_format import SPOT, Promise, Record, Value, value_length
from objstore.node.overlaid import NONE_AHEAD, Ahead, row_of
from objstore.node.sealed import SealedKV
from objstore.node.spots import spot_of
from objstore.ports import KV, DamagedKV, Rows, Scans, Write
from objstore.register.acceptor import EMPTY, NONE, AcceptorState

REG = "reg"
INLINE = "inline"
FENCE = "fence"
FLOOR = "floor"
TABLES = (REG, INLINE, FENCE, FLOOR)

STATE_IN_ROW_MAX = 1024  # above, the state moves to `inline`: scans and promises then skip it
DATA_IN_INDEX_MAX = 512  # longer data stay in the journal alone: in the index 4 KiB would take two pages more
CUT = 480  # places up to here are stored as they are
_HASH = 16  # of a longer one follow this many bytes of hash: 496 bytes, so never equal to a whole place
_WHOLE, _POINTING = _FORMATS = 1, 2  # of a row: the second ends with a spot
_ROW = struct.Struct(">B16s16sIIIH")  # format, promised, accepted, lengths of listing, state, data, and long place
_HEAD = struct.Struct(">B16x16sI")  # of a row: format, accepted, length of listing
_PROMISED, _ACCEPTED = slice(1, 17), slice(17, 33)  # of a row
_PARTITION = struct.Struct(">H")
_TAG = struct.Struct(">Q")
_GROUP_PAGE = 256
_AHEAD = 2  # rows read beyond those asked for, since some do not count


class Held(msgspec.Struct, frozen=True, gc=False):
    """One register: the acceptor's ballots and the accepted value (model.records.Value)."""

    acceptor: AcceptorState
    listing: bytes
    state: bytes
    data: bytes
    unread: int = 0  # bytes of data, if these were left on the disk
    is_former: bool = False  # long data that are in `inline`, as in a data folder of format 1

    @property
    def points(self) -> bool:
        """Its data are in the journal alone."""
        return (self.unread or len(self.data)) > DATA_IN_INDEX_MAX and not self.is_former

    @property
    def has_inline(self) -> bool:
        return len(self.state) > STATE_IN_ROW_MAX or (bool(self.data or self.unread) and not self.points)


NOTHING = Held(EMPTY, b"", b"", b"")


class Values(Protocol):
    """The record journal."""

    def value_at(self, spot: bytes, length: int) -> Value | None: ...


class Row(NamedTuple):
    """What `reg` alone says of a register."""

    place: bytes
    promised: bytes
    accepted: bytes  # packed ballot
    listing: bytes
    state: bytes  # b"" when it is in `inline`
    state_length: int
    data_length: int
    spot: bytes  # b"" when it has no data, or those are in `inline`

    @property
    def is_written(self) -> bool:
        return self.accepted != NONE

    @property
    def record_length(self) -> int:
        """Of its value in the record journal."""
        return value_length(len(self.place) - 2, len(self.listing), self.state_length, self.data_length)

    @property
    def has_inline(self) -> bool:
        return (self.data_length > 0 and not self.spot) or self.state_length > STATE_IN_ROW_MAX


def place_of(partition: int, key: bytes) -> bytes:
    return _PARTITION.pack(partition) + key


def stored_key(place: bytes) -> bytes:
    """A cryptographic hash: keys are chosen by clients, and two of them must never meet in one row."""
    if len(place) <= CUT:
        return place
    return place[:CUT] + hashlib.blake2b(place, digest_size=_HASH).digest()


def writes_for(place: bytes, held: Held, previous: Held) -> list[Write]:
    """Rows that turn `previous` into `held`. If that `points`, the first of them lacks its spot. A new promise alone
    leaves `inline` as it is."""
    key, ballots, state, data = stored_key(place), held.acceptor, held.state, held.data
    long_place = place if len(place) > CUT else b""
    in_row, in_inline = (b"", state) if len(state) > STATE_IN_ROW_MAX else (state, b"")
    data_length = held.unread or len(data)
    row_format, data = (_POINTING, b"") if held.points else (_WHOLE, data)
    head = _ROW.pack(
        row_format, ballots.promised, ballots.accepted, len(held.listing), len(state), data_length, len(long_place)
    )
    writes: list[Write] = [(REG, key, b"".join((head, long_place, held.listing, in_row)))]
    if ballots.accepted != previous.acceptor.accepted:
        if in_inline or data:
            writes.append((INLINE, key, b"".join((ballots.accepted, in_inline, data))))
        elif previous.has_inline:
            writes.append((INLINE, key, None))
    return writes


def removal(place: bytes, held: Held) -> list[Write]:
    """Rows that forget one register."""
    key = stored_key(place)
    return [(REG, key, None), *([(INLINE, key, None)] if held.has_inline else [])]


def removing(kv: KV, partition: int) -> list[Write]:
    """Rows that forget every register of a partition, and its floor."""
    start = _PARTITION.pack(partition)
    return [(FLOOR, start, None), *_removals(rows_of(kv, REG, start, successor(start)))]


def shedding(kv: KV, partition: int, most: int) -> tuple[list[Write], list[Row]]:
    """Rows that forget the first registers of a partition, and these. What absent ones refuse stays."""
    start = _PARTITION.pack(partition)
    found = kv.scan(REG, start + b"\x00", successor(start), limit=most)
    return [*_removals(found)], [unpack(key, raw) for key, raw in found]


def _removals(found: Iterable[tuple[bytes, bytes]]) -> Iterator[Write]:
    for key, raw in found:
        yield REG, key, None
        if unpack(key, raw).has_inline:
            yield INLINE, key, None


def unpack(key: bytes, raw: bytes) -> Row:
    if len(raw) < _ROW.size or raw[0] not in _FORMATS:
        raise _unknown(raw)
    _, promised, accepted, listing_length, state_length, data_length, place_length = _ROW.unpack_from(raw)
    at = _ROW.size
    place = raw[at : at + place_length] if place_length else key
    at += place_length
    listing = raw[at : at + listing_length]
    end = len(raw) - SPOT.size if raw[0] == _POINTING else len(raw)
    return Row(place, promised, accepted, listing, raw[at + listing_length : end], state_length, data_length, raw[end:])


def _unknown(raw: bytes) -> Corrupt:
    return Corrupt(f"a register row has format {raw[:1].hex()}, which this release does not know")


class Written(NamedTuple):
    """Registers in byte order, column by column: an object for each row would cost more than reading it."""

    places: list[bytes]
    ballots: list[bytes]  # accepted
    listings: list[bytes]  # b"": a tombstone


def written(kv: Scans, start: bytes, end: bytes | None, *, limit: int) -> Written:
    """The first registers with start <= place < end of which something was accepted."""
    if len(start) <= CUT and (end is None or len(end) <= CUT):
        scan = kv.with_seals if isinstance(kv, SealedKV) else kv.scan
        found = scan(REG, start, end, limit=limit + _AHEAD)
        page = _columns(found, limit, is_all=len(found) < limit + _AHEAD)
        if page is not None:
            return page
    page = Written([], [], [])
    for row in ordered(kv, start, end, page=min(PAGE, limit + _AHEAD)):
        if row.is_written:
            page.places.append(row.place)
            page.ballots.append(row.accepted)
            page.listings.append(row.listing)
            if len(page.places) == limit:
                break
    return page


def vouched(kv: Scans, start: bytes, end: bytes | None, *, limit: int) -> Written:
    """As `written`, for nothing but a digest that is compared with one of verified rows."""
    if isinstance(kv, SealedKV) and len(start) <= CUT and (end is None or len(end) <= CUT):
        found = kv.unverified(REG, start, end, limit=limit + _AHEAD)
        page = _columns(found, limit, is_all=len(found) < limit + _AHEAD)
        if page is not None:
            return page
    return written(kv, start, end, limit=limit)


def _columns(found: Rows, limit: int, *, is_all: bool) -> Written | None:
    """Of rows with or without their seals, in one pass. None: there are places that were cut, too few rows, or rows of
    a kind that `unpack` should look at."""
    page = Written([], [], [])
    places, ballots, listings = page
    head, start = _HEAD.unpack_from, _ROW.size
    for place, raw in found:
        if len(place) > CUT or len(raw) < start:
            return None
        row_format, ballot, length = head(raw)
        if row_format not in _FORMATS:
            return None
        if ballot != NONE:
            places.append(place)
            ballots.append(ballot)
            listings.append(raw[start : start + length])
    if len(places) < limit and not is_all:
        return None
    for column in page:
        del column[limit:]
    return page


def ballots(kv: Scans, start: bytes, end: bytes | None, *, limit: int) -> tuple[list[bytes], list[bytes], list[bytes]]:
    """Of the first rows with start <= place < end, also of those with a promise alone: places, accepted, promised."""
    if len(start) <= CUT and (end is None or len(end) <= CUT):
        scan = kv.with_seals if isinstance(kv, SealedKV) else kv.scan
        found, least = scan(REG, start, end, limit=limit), _ROW.size
        places = [place for place, raw in found if len(place) <= CUT and len(raw) >= least and raw[0] in _FORMATS]
        if len(places) == len(found):
            return places, [raw[_ACCEPTED] for _, raw in found], [raw[_PROMISED] for _, raw in found]
    some = list(islice(ordered(kv, start, end, page=min(PAGE, limit)), limit))
    return [row.place for row in some], [row.accepted for row in some], [row.promised for row in some]


def load(kv: KV, place: bytes, journal: Values | None, *, ahead: Ahead = NONE_AHEAD) -> Held:
    """The durable register; without `journal` its data stay unread. Rows of `ahead` pass those of the store."""
    return _held(kv, place, None, journal, ahead)


def caught_up(kv: KV, records: Iterable[Record], spots: Iterable[bytes]) -> list[Write]:
    """Rows that follow from promises and values of the journal, which are told in the order in which they were made."""
    before: dict[bytes, Held] = {}
    after: dict[bytes, Held] = {}
    lies: dict[bytes, bytes] = {}
    for record, spot in zip(records, spots, strict=True):
        if not isinstance(record, Promise | Value):
            continue
        place = place_of(record.partition, record.key)
        if place not in after:
            before[place] = after[place] = load(kv, place, None)
        promised, accepted, ballot = after[place].acceptor.promised, after[place].acceptor.accepted, record.ballot
        if isinstance(record, Value) and ballot > accepted:
            state = AcceptorState(max(promised, ballot), ballot)
            after[place], lies[place] = Held(state, record.listing, record.state, record.data), spot
        elif isinstance(record, Promise) and ballot > promised:
            after[place] = replace(after[place], acceptor=AcceptorState(ballot, accepted))
    writes: list[Write] = []
    for place, held in after.items():
        (table, key, row), *others = writes_for(place, held, before[place])
        if row and held.points:
            row += lies.get(place) or spot_of(kv.get(table, key))
        writes += (table, key, row), *others
    return writes


def complete(kv: KV, row: Row, journal: Values | None) -> Held:
    """As `load`, of a row that was read before; newer if it has changed since."""
    return _held(kv, row.place, row, journal, NONE_AHEAD)


def _held(kv: KV, place: bytes, row: Row | None, journal: Values | None, ahead: Ahead) -> Held:
    """A commit may come between the reads of the two tables, or compaction before that of the journal; then we read
    again.

    Without `ahead`: a promise that waits there goes with the inline row of the store, and when that is another one,
    a commit has put into the store what waits and more, though its news has not come yet.
    """
    key = stored_key(place)
    for _ in range(16):
        if row is None:
            raw = row_of(kv, ahead, REG, key)
            if raw is None:
                return NOTHING
            row = unpack(key, raw)
            if row.place != place:
                raise Corrupt("a register row holds another key than the one it is stored under")
        found = _rest_of(row, kv, key, journal, ahead)
        if found is not None:
            state, data = found
            ballots, unread = AcceptorState(row.promised, row.accepted), row.data_length - len(data)
            return Held(ballots, row.listing, state, data, unread, row.data_length > DATA_IN_INDEX_MAX and not row.spot)
        row, ahead = None, NONE_AHEAD
    raise DamagedKV("a register has lost its value: that is neither inline nor where its row points")


def _rest_of(row: Row, kv: KV, key: bytes, journal: Values | None, ahead: Ahead) -> tuple[bytes, bytes] | None:
    """Its state and data. None: what is found is not of this row."""
    if journal is not None and row.spot:
        value = journal.value_at(row.spot, row.record_length)
        is_right = value is not None and value.ballot == row.accepted and value.key == row.place[2:]
        return (value.state, value.data) if value is not None and is_right else None
    state_is_large = row.state_length > STATE_IN_ROW_MAX
    if not state_is_large and (journal is None or not row.data_length):
        return row.state, b""
    inline = row_of(kv, ahead, INLINE, key)
    if inline is None or not inline.startswith(row.accepted):
        return None
    end = 16 + row.state_length if state_is_large else 16
    return inline[16:end] if state_is_large else row.state, inline[end:] if journal is not None else b""


def reservation(partition: int, ballot: bytes) -> list[Write]:
    """Rows for what all absent registers of the partition have promised."""
    return writes_for(place_of(partition, b""), replace(NOTHING, acceptor=AcceptorState(ballot, NONE)), NOTHING)


def read_reserved(kv: KV, partition: int) -> bytes:
    return load(kv, place_of(partition, b""), None).acceptor.promised


def read_fence(kv: KV, partition: int) -> int:
    raw = kv.get(FENCE, _PARTITION.pack(partition))
    return 0 if raw is None else int(_TAG.unpack(raw)[0])


def fence_write(partition: int, tag: int) -> Write:
    return FENCE, _PARTITION.pack(partition), _TAG.pack(tag)


def fences(kv: KV) -> Iterator[tuple[int, int]]:
    for key, value in rows_of(kv, FENCE):
        yield _PARTITION.unpack(key)[0], _TAG.unpack(value)[0]


def read_floor(kv: KV, partition: int) -> bytes:
    raw = kv.get(FLOOR, _PARTITION.pack(partition))
    return NONE if raw is None else raw


def floor_write(partition: int, floor: bytes) -> Write:
    return FLOOR, _PARTITION.pack(partition), floor


def floors(kv: KV) -> Iterator[tuple[int, bytes]]:
    for key, value in rows_of(kv, FLOOR):
        yield _PARTITION.unpack(key)[0], value


def used_partitions(kv: Scans) -> Iterator[int]:
    """Those that have any row, by one search each."""
    start: bytes | None = b""
    while start is not None and (found := kv.scan(REG, start, limit=1)):
        partition = found[0][0][: _PARTITION.size]
        yield int.from_bytes(partition)
        start = successor(partition)


class Briefs(NamedTuple):
    """Some rows of one partition, column by column: what is kept of them in memory."""

    partition: int
    keys: list[bytes]  # b"": the row of its absent registers
    accepted: list[bytes]
    record_bytes: int  # of the values in the record journal


def briefs(kv: Scans) -> Iterator[Briefs]:
    """Of all rows, in the order of the store, which is not exactly that of the places."""
    scan, empty = kv.with_seals if isinstance(kv, SealedKV) else kv.scan, value_length(0, 0, 0, 0)
    for partition in used_partitions(kv):
        start, end = place_of(partition, b""), successor(place_of(partition, b""))
        while found := scan(REG, start, end, limit=PAGE):
            keys, ballots, size = [], [], 0
            for place, raw in found:
                if len(raw) < _ROW.size or raw[0] not in _FORMATS:
                    raise _unknown(raw)
                _, _, accepted, listing, state, data, long = _ROW.unpack_from(raw)
                keys.append(key := raw[_ROW.size + 2 : _ROW.size + long] if long else place[2:])
                ballots.append(accepted)
                if accepted != NONE:
                    size += empty + len(key) + listing + state + data
            yield Briefs(partition, keys, ballots, size)
            if len(found) < PAGE:
                break
            start = found[-1][0] + b"\x00"


def ordered(kv: Scans, start: bytes, end: bytes | None, *, page: int = PAGE) -> Iterator[Row]:
    """Rows with start <= place < end, in byte order of the places; read `page` at a time."""
    at: bytes | None = start[:CUT]
    stop = end if end is None or len(end) <= CUT else successor(end[:CUT])
    while at is not None:
        cut: bytes | None = None
        for key, raw in rows_of(kv, REG, at, stop, page=page):
            if len(key) > CUT:
                cut = key[:CUT]
                break
            row = unpack(key, raw)
            if row.place >= start:
                if end is not None and row.place >= end:
                    return
                yield row
        if cut is None:
            return
        yield from _group(kv, cut, start, end)
        at = successor(cut)


def _group(kv: Scans, cut: bytes, start: bytes, end: bytes | None) -> Iterator[Row]:
    """The rows whose places share a cut: each pass finds the next few, so that memory stays small."""
    low = max(start, cut + b"\x00")
    while True:
        rows = (unpack(key, raw) for key, raw in rows_of(kv, REG, cut + b"\x00", successor(cut)))
        wanted = (row for row in rows if row.place >= low and (end is None or row.place < end))
        page = heapq.nsmallest(_GROUP_PAGE, wanted, key=_place)
        yield from page
        if len(page) < _GROUP_PAGE:
            return
        low = page[-1].place + b"\x00"


def _place(row: Row) -> bytes:
    return row.place
