"""What lists have read before, each partition by the digest of all that it held then (INV-4).

While a majority of its replicas reports that digest, nothing in the partition has changed, so what is known of it need
not be read again. Where replicas tell what has changed since, it follows them (INV-40). A digest that nobody knows any
more makes it worthless, never wrong.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple, TypeAlias

from objstore.engine.together import Together
from objstore.model.ids import BucketId
from objstore.model.limits import MIB, SCAN_BOUND_BYTES_MAX, SCAN_RECORDS_MAX
from objstore.model.records import Space
from objstore.register.scan import FLAT, Rollup, after
from objstore.register.trail import lay_over
from objstore.wire.messages import Changes, Page

BYTES_MAX = 32 * MIB  # some 150,000 keys, unless whoever makes it has more to spare
WALK_PAGES = 2  # so much was read of a partition up to where a list begins: it walks,
AHEAD_PAGES = 8  # ... and as much as it has behind it is read ahead, up to this
UNTRIED = 32  # lists with a delimiter, after one that has lost a round
_UNTRIED_KINDS_MAX = 1024
_ROW_BYTES = 100  # of the objects that hold a name and its listing, or the two ends of a range
_PARTITION_BYTES = 600  # ... and a partition of which nothing is known
_LAST = b"\xff" * (SCAN_BOUND_BYTES_MAX + 1)  # above every name

_Key: TypeAlias = tuple[BucketId, Space, int, Rollup]


class Sequel(NamedTuple):
    """The page that follows what is known, and ends where more is known."""

    key: _Key
    start: bytes
    end: bytes
    limit: int
    since: bytes  # the digest of what is known


class Known:
    """One per process. Partitions used last are kept, for each `Rollup` apart: its pages lack names."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._partitions: dict[_Key, Stretches] = {}  # those used last come last
        self._bytes = 0
        self._untried: dict[tuple[BucketId, Space, Rollup], int] = {}
        self.vouching = Together[Any, dict[int, Page]]()  # lists that need no more than a majority's word for it

    def find(
        self,
        bucket: BucketId,
        space: Space,
        partition: int,
        start: bytes,
        end: bytes,
        limit: int,
        rollup: Rollup = FLAT,
    ) -> Page | None:
        """The first names from `start` below `end`, as far as they are known: fewer than `limit`, or some more.
        `whole` is the digest that has to hold still."""
        if rollup.prefix_of(start):
            return None  # its witness may lie before (INV-33)
        key = bucket, space, partition, rollup
        held = self._partitions.pop(key, None)
        if held is None:
            return None
        self._partitions[key] = held
        return held.find(start, end or _LAST, limit)

    def end_of_gaps(
        self, bucket: BucketId, space: Space, end: bytes, starts: Mapping[int, bytes], wholes: Mapping[int, bytes]
    ) -> bytes:
        """The name by which a flat list from these starts has come to something known in each partition; else `end`.
        It is mostly the same in all, as another list began there."""
        ends = []
        for partition, start in starts.items():
            held = self._partitions.get((bucket, space, partition, FLAT))
            if held is None or held.whole != wholes[partition]:
                return end
            ends.append(held.end_of_gap(start, end))
        return end if end in ends else max(ends)

    def note_outdated(self, bucket: BucketId, space: Space, rollup: Rollup) -> None:
        """A list has lost a round by it. With a delimiter it gains little, as nodes keep such pages (INV-35); and under
        a folder that is a queue each delete is of a witness."""
        if rollup != FLAT:
            if len(self._untried) >= _UNTRIED_KINDS_MAX:
                self._untried.clear()
            self._untried[bucket, space, rollup] = UNTRIED

    def is_worth_trying(self, bucket: BucketId, space: Space, rollup: Rollup) -> bool:
        """For a list that has to ask a majority. Counts it."""
        left = self._untried.pop((bucket, space, rollup), 0)
        if left > 1:
            self._untried[bucket, space, rollup] = left - 1
        return not left

    def wholes(self, bucket: BucketId, space: Space, partitions: Iterable[int], rollup: Rollup) -> dict[int, bytes]:
        """The digests under which something is known of these."""
        return {p: held.whole for p in partitions if (held := self._partitions.get((bucket, space, p, rollup)))}

    def follow(self, bucket: BucketId, space: Space, partition: int, changes: Changes, rollup: Rollup) -> None:
        """As any one replica has told them. Nothing happens unless they begin where this is."""
        key = bucket, space, partition, rollup
        held = self._partitions.get(key)
        if held is not None and held.whole == changes.since:
            self._bytes -= held.bytes
            if not held.follow(changes, rollup):
                held = self._partitions[key] = _nothing(changes.whole, rollup)
            self._bytes += held.bytes
            self._make_room()

    def forget(self, bucket: BucketId, space: Space, partition: int, whole: bytes, rollup: Rollup) -> None:
        """Some replica does not know that digest."""
        key = bucket, space, partition, rollup
        if key in self._partitions and self._partitions[key].whole == whole:
            self._bytes -= self._partitions.pop(key).bytes

    def add(
        self,
        bucket: BucketId,
        space: Space,
        end: bytes,
        starts: Mapping[int, bytes],
        pages: Mapping[int, Page],
        since: Mapping[int, bytes],
        rollup: Rollup = FLAT,
    ) -> None:
        """Pages just read; `since`: the `wholes` as they were asked for. Of a partition that cannot be followed from
        one list to the next nothing is kept: a page that is outdated here costs a round."""
        for partition, page in pages.items():
            if page.changes is not None:
                self.follow(bucket, space, partition, page.changes, rollup)
            if not page.whole:
                continue
            key = bucket, space, partition, rollup
            held = self._partitions.pop(key, None)
            self._bytes -= held.bytes if held else 0
            if held is not None and held.whole == page.whole:
                held.add(starts[partition], after(page) or end, page)
            elif held is None or held.whole == since.get(partition, held.whole):  # else another list has followed it
                held = _nothing(page.whole, rollup)
            self._bytes += held.bytes
            self._partitions[key] = held
        self._make_room()

    def sequel(
        self,
        bucket: BucketId,
        space: Space,
        partition: int,
        start: bytes,
        end: bytes,
        limit: int,
        rollup: Rollup = FLAT,
    ) -> Sequel | None:
        """What is worth to be read ahead of a list that takes `limit` names from `start`. It is never more than was
        read before under the same digest, so a partition that changes wastes little. The next one is named only after
        `add_sequel`: where a replica fails or differs, nothing more is read ahead until the partition has changed."""
        key = bucket, space, partition, rollup
        held = self._partitions.get(key)
        if held is None or held.awaits:
            return None
        begin, until = held.range_of(start)
        if until >= (end or _LAST):
            return None
        first, here, last = map(held.count_below, (begin, start, until))
        behind, ahead = here - first, last - here
        wanted = min(behind, AHEAD_PAGES * limit, SCAN_RECORDS_MAX)
        if behind < WALK_PAGES * limit or ahead >= wanted + limit:
            return None
        held.awaits = Sequel(key, until, held.end_of_gap(until, end), wanted, held.whole)
        return held.awaits

    def add_sequel(self, sequel: Sequel, page: Page) -> None:
        """As one replica told it."""
        held = self._partitions.get(sequel.key)
        if held is None or held.awaits is not sequel:
            return
        if page.changes is not None:
            bucket, space, partition, rollup = sequel.key
            self.follow(bucket, space, partition, page.changes, rollup)
        if held is self._partitions.get(sequel.key) and page.whole == held.whole:
            self._bytes -= held.bytes
            held.add(sequel.start, after(page) or sequel.end, page)
            self._bytes += held.bytes
            held.awaits = None
            self._make_room()

    def _make_room(self) -> None:
        while self._bytes > self._bytes_max:
            self._bytes -= self._partitions.pop(next(iter(self._partitions))).bytes


def _nothing(whole: bytes, rollup: Rollup) -> Stretches:
    held = Stretches(whole)
    held.bytes += len(rollup.delimiter)
    return held


class Stretches:
    """Names in their order, and the ranges (from `starts[i]`, below `untils[i]`) in which these are all there are."""

    def __init__(self, whole: bytes) -> None:
        self.whole = whole
        self.bytes = _PARTITION_BYTES
        self.awaits: Sequel | None = None
        self._names: list[bytes] = []
        self._listings: list[bytes] = []
        self._starts: list[bytes] = []
        self._untils: list[bytes] = []

    def find(self, start: bytes, end: bytes, limit: int) -> Page | None:
        at = bisect_right(self._starts, start) - 1
        if at < 0 or self._untils[at] <= start:
            return None
        until = min(self._untils[at], end)
        first = bisect_left(self._names, start)
        enough = first + limit + limit // 8  # what costs no reading may spare the list another round
        last = bisect_left(self._names, until, first, min(enough + 1, len(self._names)))
        if first == last and until < end:
            return None
        rows = slice(first, min(last, enough))
        more = last > enough or until < end
        return Page(self.whole, self._names[rows], self._listings[rows], more, self.whole)

    def range_of(self, name: bytes) -> tuple[bytes, bytes]:
        """The one that it is in, or ends at it; else an empty one."""
        at = bisect_right(self._starts, name) - 1
        return (name, name) if at < 0 or self._untils[at] < name else (self._starts[at], self._untils[at])

    def end_of_gap(self, name: bytes, end: bytes) -> bytes:
        """Where the next range behind that name starts, or `end` (b"": none) if that is sooner."""
        at = bisect_right(self._starts, name)
        return self._starts[at] if at < len(self._starts) and self._starts[at] < (end or _LAST) else end

    def count_below(self, name: bytes) -> int:
        return bisect_left(self._names, name)

    def add(self, start: bytes, until: bytes, page: Page) -> None:
        """`until` b"": no end."""
        until = until or _LAST
        rows = slice(bisect_left(self._names, start), bisect_left(self._names, until))
        self.bytes += _size(page.names, page.listings) - _size(self._names[rows], self._listings[rows])
        self._names[rows], self._listings[rows] = page.names, page.listings
        ranges = slice(bisect_left(self._untils, start), bisect_right(self._starts, until))  # that it touches
        starts, untils = self._starts[ranges], self._untils[ranges]
        joined = [min([start, *starts])], [max([until, *untils])]
        self.bytes += _size(*joined) - _size(starts, untils)
        self._starts[ranges], self._untils[ranges] = joined

    def follow(self, changes: Changes, rollup: Rollup) -> bool:
        """False: as of `lay_over`. Who is deleted goes, as a queue would leave no end of tombstones."""
        for row in changes.rows:
            name = row[0]
            if self.range_of(name)[1] > name:
                at = bisect_left(self._names, name)
                rows = slice(max(0, at - 1), at + 1)  # with the one before, which may be its witness
                names, listings = self._names[rows], self._listings[rows]
                self.bytes -= _size(names, listings)
                if not lay_over(names, listings, [row], rollup):
                    return False
                if not row[2] and name in names:
                    del listings[names.index(name)], names[names.index(name)]
                self.bytes += _size(names, listings)
                self._names[rows], self._listings[rows] = names, listings
        self.whole, self.awaits = changes.whole, None
        return True


def _size(names: list[bytes], listings: list[bytes]) -> int:
    return sum(map(len, names)) + sum(map(len, listings)) + _ROW_BYTES * len(names)
