"""The fragment index: rows of the key-value store that say which fragment lies in which extent.

    frag        fragment id                -> partition, extent, header length, creation time
    part        partition, fragment id     -> length: the fragments of a partition in order
    extent      volume, offset             -> length: what lives in the volumes, in the order of the medium
    quarantine  fragment id, time          -> the frag row, then the reason: kept for people to look at

Rows and ranges only; who writes them when is `objstore.node.fragments`. A quarantined fragment has no frag and
no part row, and keeps its extent row. One whose bytes the medium lost has no extent row either, and length 0 in its
quarantine row: its place may belong to another by now.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

import xxhash

from objstore.model.errors import Corrupt
from objstore.node.overlaid import NONE_AHEAD, Ahead, row_of
from objstore.node.volumes import Extent
from objstore.ports import KV, Scans, Write, padded

FRAG = "frag"
PART = "part"
EXTENT = "extent"
QUARANTINE = "quarantine"
TABLES = (FRAG, PART, EXTENT, QUARANTINE)

FRAGMENT_BYTES = 21
_FORMAT = 1
_ROW = struct.Struct(">BHIQQIQ")  # format, partition, volume, offset, length, header length, created
_PLACE = struct.Struct(">IQ")
_NUMBER = struct.Struct(">Q")
_PARTITION = struct.Struct(">H")
PAGE = 1024  # rows read at a time


class Held(NamedTuple):
    """One stored envelope."""

    partition: int
    extent: Extent
    header_length: int
    created_ms: int


class StoredCopy(NamedTuple):
    """Of a fragment, in use or in quarantine: a row of FRAG or QUARANTINE."""

    table: str
    key: bytes
    row: bytes
    held: Held

    @property
    def fragment(self) -> bytes:
        return self.key[:FRAGMENT_BYTES]


def pack(held: Held) -> bytes:
    return _ROW.pack(_FORMAT, held.partition, *held.extent, held.header_length, held.created_ms)


def unpack(row: bytes) -> Held:
    if len(row) < _ROW.size or row[0] != _FORMAT:
        raise Corrupt(f"a row of the fragment index has format {row[:1].hex()}, which this release does not know")
    _, partition, volume, offset, length, header_length, created_ms = _ROW.unpack_from(row)
    return Held(partition, Extent(volume, offset, length), header_length, created_ms)


def partition_of(fragment: bytes, partitions: int) -> int:
    """The data partition of a fragment, as `placement.topology` counts it: all shards of a segment share one."""
    return xxhash.xxh3_64_intdigest(fragment[:20]) * partitions >> 64


def find(kv: KV, fragment: bytes, ahead: Ahead = NONE_AHEAD) -> Held | None:
    row = row_of(kv, ahead, FRAG, fragment)
    return None if row is None else unpack(row)


def adding(fragment: bytes, held: Held) -> list[Write]:
    length = _NUMBER.pack(held.extent.length)
    return [
        (FRAG, fragment, pack(held)),
        (PART, _PARTITION.pack(held.partition) + fragment, length),
        (EXTENT, _PLACE.pack(held.extent.volume, held.extent.offset), length),
    ]


def removing(fragment: bytes, held: Held) -> list[Write]:
    return [*_forgetting(fragment, held), _freeing(held.extent)]


def free_ms(kv: KV, fragment: bytes, now_ms: int, ahead: Ahead) -> int:
    """The time under which a copy goes to quarantine: not that of another, whose extent nothing would name any more."""
    while row_of(kv, ahead, QUARANTINE, fragment + _NUMBER.pack(now_ms)) is not None:
        now_ms += 1
    return now_ms


def quarantining(fragment: bytes, held: Held, reason: str, now_ms: int) -> list[Write]:
    row = pack(held) + reason.encode()[:1024]
    return [*_forgetting(fragment, held), (QUARANTINE, fragment + _NUMBER.pack(now_ms), row)]


def losing(stray: StoredCopy, reason: str, now_ms: int) -> list[Write]:
    """Its extent is no more. To quarantine without it; what lay in quarantine stays there."""
    held = stray.held
    bare = held._replace(extent=held.extent._replace(length=0))
    if stray.table == FRAG:
        return [*quarantining(stray.key, bare, reason, now_ms), _freeing(held.extent)]
    return [(QUARANTINE, stray.key, pack(bare) + stray.row[_ROW.size :]), _freeing(held.extent)]


def copies_of(kv: Scans, fragments: Iterable[bytes]) -> Iterator[StoredCopy]:
    """All there are of these. One search for each segment and table: most of what is asked for is on other nodes."""
    tables = (FRAG, QUARANTINE) if kv.scan(QUARANTINE, b"", limit=1) else (FRAG,)
    for segment, shards in groupby(sorted(fragments), key=itemgetter(slice(20))):
        wanted = frozenset(shards)
        for table in tables:
            for key, row in kv.scan(table, segment, successor(segment)):
                if key[:FRAGMENT_BYTES] in wanted:
                    yield StoredCopy(table, key, row, unpack(row))


def removal_of(copy: StoredCopy) -> list[Write]:
    if copy.table == FRAG:
        return removing(copy.key, copy.held)
    extent = copy.held.extent
    return [(QUARANTINE, copy.key, None), *([_freeing(extent)] if extent.length else [])]


def shards_of(kv: Scans, segment: bytes) -> list[int]:
    """`segment`: what the ids of its fragments begin with."""
    return [key[20] for key, _ in kv.scan(FRAG, segment, successor(segment))]


def list_partition(kv: Scans, partition: int, after: bytes, limit: int) -> tuple[list[bytes], list[int], bool]:
    """Fragments of a partition after one, with their lengths; and whether there are more."""
    prefix = _PARTITION.pack(partition)
    rows = kv.scan(PART, prefix + after + b"\x00" if after else prefix, successor(prefix), limit=limit + 1)
    page = rows[:limit]
    return [key[2:] for key, _ in page], [_NUMBER.unpack(value)[0] for _, value in page], len(rows) > limit


def list_further(kv: Scans, partitions: Iterable[int], taken: int, limit: int) -> Iterator[bytes]:
    """All fragments of each of the first of these, while an answer that has `taken` stays within `limit`. None is
    begun in its second half: partitions are about equal, so what is read there might not fit."""
    for partition in partitions:
        if 2 * taken >= limit:
            return
        found, _, more = list_partition(kv, partition, b"", limit - taken)
        if more:
            return
        taken += len(found)
        yield b"".join(found)


def extents(kv: Scans) -> Iterator[Extent]:
    """Everything that lives in the volumes, in the order of the medium."""
    for key, value in rows_of(kv, EXTENT):
        volume, offset = _PLACE.unpack(key)
        yield Extent(volume, offset, _NUMBER.unpack(value)[0])


class Occupied:
    """The `extents`, neighbours as one, and how many `fragments` are held: all that a start has to know, from one
    reading, as the node is down meanwhile."""

    def __init__(self, kv: Scans) -> None:
        self._numbers = numbers = array("Q")  # three for each: there may be millions
        count = 0
        last, begin, end = -1, 0, 0
        for volume, offset, length in extents(kv):
            if offset == end and volume == last:
                numbers[-1] = offset + length - begin
            else:
                numbers.extend((volume, offset, length))
                last, begin = volume, offset
            end = offset + padded(length)
            count += 1
        self.fragments = count - sum(1 for _, row in rows_of(kv, QUARANTINE) if unpack(row).extent.length)

    def __iter__(self) -> Iterator[Extent]:
        numbers = iter(self._numbers)
        return map(Extent, numbers, numbers, numbers)


def strays(kv: Scans, is_lost: Callable[[Extent], bool]) -> Iterator[StoredCopy]:
    """Everything that lies, in quarantine too, where nothing is left. Looks at every fragment. May be changed while
    it runs."""
    for table in (QUARANTINE, FRAG):  # in this order: what is lost goes from FRAG to QUARANTINE
        for key, row in rows_of(kv, table):
            held = unpack(row)
            if held.extent.length and is_lost(held.extent):
                yield StoredCopy(table, key, row, held)


def rows_of(
    kv: Scans, table: str, start: bytes = b"", end: bytes | None = None, *, page: int = PAGE
) -> Iterator[tuple[bytes, bytes]]:
    """A range in pages: each page is one moment, the whole is not."""
    while rows := kv.scan(table, start, end, limit=page):
        yield from rows
        if len(rows) < page:
            return
        start = rows[-1][0] + b"\x00"


def successor(prefix: bytes) -> bytes | None:
    """The first byte string after all that begin with `prefix`; None: there is none."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


def _forgetting(fragment: bytes, held: Held) -> list[Write]:
    return [(FRAG, fragment, None), (PART, _PARTITION.pack(held.partition) + fragment, None)]


def _freeing(extent: Extent) -> Write:
    return EXTENT, _PLACE.pack(extent.volume, extent.offset), None
