"""Merging scans of the replicas of a partition into what is certain, and what must be read. Pure.

INV-4: a name is settled by a scan only when a majority of every acceptor set reports the same accepted ballot
for it. Tombstones take part like values. Everything else is disputed and gets a linearizable read.

Where nothing is being written replicas hold the same, so a page is first asked of one, and of others only a digest
(`agreed`): of all that the partition holds, which each acceptor knows without reading a row, or of the page. Digests
that are equal are as good as pages that are, name by name; if they are not, pages are merged.
"""

from __future__ import annotations

import hashlib
import struct
from bisect import bisect_left
from collections.abc import Collection, Mapping, Sequence
from operator import itemgetter
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from objstore.model.ids import NodeId
from objstore.model.records import is_hidden
from objstore.register.quorum import Sets, is_quorum
from objstore.wire.messages import Page, RegScanned


class Merged(NamedTuple):
    """Ascending by name; `listing` None = disputed. All names below `until` are covered (b"" = to the end)."""

    names: list[tuple[bytes, bytes | None]]
    until: bytes


class Rollup(NamedTuple):
    """How a list makes common prefixes: a name stands under one if it has `delimiter` behind its first `depth` bytes.

    One object under a common prefix, its *witness*, is enough to show it. So a page may leave out the names that follow
    a witness in that very page under the same prefix (INV-33). A tombstone is none, nor a key under a delete marker."""

    delimiter: bytes = b""
    depth: int = 0

    def prefix_of(self, name: bytes) -> bytes:
        """b"": it stands for itself."""
        at = name.find(self.delimiter, self.depth) if self.delimiter else -1
        return name[: at + len(self.delimiter)] if at >= 0 else b""


FLAT = Rollup()


def is_witness(listing: bytes) -> bool:
    return bool(listing) and not is_hidden(listing)


def digest_of(places: Sequence[bytes], ballots: Sequence[bytes], more: bool) -> bytes:
    """Of a page: 16 bytes. Cryptographic, as clients choose the names; with their lengths, so that nothing that was
    cut otherwise has the same."""
    lengths = struct.pack(f">?{len(places)}H", more, *map(len, places))
    return hashlib.sha256(b"".join((lengths, *ballots, *places))).digest()[:16]


def hash_of(key: bytes, ballot: bytes) -> int:
    """The share of one register in the digest of its partition, which is the xor of all."""
    return xxh3_64_intdigest(key + ballot)


def vouches(page: Page, told: Page) -> bool:
    """Whoever answered `page` holds what was `told`: of that page the same, or of all the partition."""
    return bool(told.digest) and (page.digest == told.digest or (bool(told.whole) and page.whole == told.whole))


def agreed(sets: Sets, pages: Mapping[NodeId, Page], told: Collection[NodeId]) -> Page | None:
    """The page of one of those who told theirs for which a majority of every set vouches, or None."""
    for teller in told:
        same = {node for node, page in pages.items() if vouches(page, pages[teller])}
        if is_quorum(sets, same):
            return pages[teller]
    return None


def after(page: Page | RegScanned) -> bytes:
    """The name where the range goes on behind a page; b"": it ended."""
    if not page.more:
        return b""
    return page.names[-1] + b"\x00" if page.names else b"\x00"


def merge(sets: Sets, pages: Mapping[NodeId, RegScanned]) -> Merged:
    """Pages of one range, from at least a majority of every set, all beginning at the same name."""
    until = b""
    for page in pages.values():
        if bound := after(page):
            until = min(until, bound) if until else bound
    ballots = {node: _ballots_below(page, until) for node, page in pages.items()}
    node, page = next(iter(pages.items()))
    listings: dict[bytes, bytes | None] = dict(zip(ballots[node], page.listings, strict=False))
    differing = {name for theirs in ballots.values() for name, _ in theirs.items() ^ ballots[node].items()}
    for name in differing:
        listings[name] = _settled(sets, name, pages, ballots)
    return Merged(sorted(listings.items()), until)


def missed(pages: Mapping[NodeId, RegScanned], merged: Merged) -> dict[NodeId, int]:
    """Of how many names that these pages have settled each has not the ballot."""
    ballots = {node: _ballots_below(page, merged.until) for node, page in pages.items()}
    settled = [name for name, listing in merged.names if listing is not None]
    tops = {name: max([theirs.get(name, b"") for theirs in ballots.values()]) for name in settled}
    return {node: len(tops.items() - theirs.items()) for node, theirs in ballots.items()}


def _ballots_below(page: RegScanned, until: bytes) -> dict[bytes, bytes]:
    """By name, in their order."""
    names = page.names[: bisect_left(page.names, until)] if until else page.names
    return dict(zip(names, map(itemgetter(0), struct.iter_unpack("16s", page.ballots)), strict=False))


def _settled(
    sets: Sets, name: bytes, pages: Mapping[NodeId, RegScanned], ballots: Mapping[NodeId, Mapping[bytes, bytes]]
) -> bytes | None:
    top = max([theirs.get(name, b"") for theirs in ballots.values()])
    holders = {node for node, theirs in ballots.items() if theirs.get(name) == top}
    if not is_quorum(sets, holders):
        return None
    page = pages[min(holders)]
    return page.listings[bisect_left(page.names, name)]
