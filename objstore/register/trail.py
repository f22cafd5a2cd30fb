"""How a partition came from one digest to another, so that what lists have read of it outlasts writes (INV-40). Pure.

An acceptor keeps a *trail*: for each digest that a partition had lately, the one change that led away from it. A link
says that these contents, with this change, are those contents. That is true for ever and of every replica, so nothing
has to be told to a trail but the changes, and where it is broken there is only no answer.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from objstore.model.ids import NodeId
from objstore.register.quorum import Sets, is_quorum
from objstore.register.scan import Rollup, after, is_witness
from objstore.wire.messages import Accepted, Page

LINKS: Final = 4096  # of all partitions together at least, and twice as many at most
CHANGES_MAX: Final = 128  # of one partition that are told: to read a page anew is cheaper than more

_Link = tuple[int, bytes, bytes, bytes]  # the digest afterwards; key, ballot and listing


class Trail:
    """Of one acceptor."""

    def __init__(self) -> None:
        self._new: dict[tuple[int, int], _Link] = {}  # by partition and the digest before
        self._old: dict[tuple[int, int], _Link] = {}

    def add(self, partition: int, before: int, link: _Link) -> None:
        if len(self._new) >= LINKS:
            self._old, self._new = self._new, {}
        self._new[partition, before] = link

    def between(self, partition: int, digest: int, now: int, kind: bytes) -> list[Accepted] | None:
        """The last change of each key that begins with `kind`, by the rest of it, in byte order. None: not known any
        more, or too many."""
        last: dict[bytes, Accepted] = {}
        for _ in range(CHANGES_MAX + 1):
            if digest == now:
                return sorted(last.values())
            link = self._new.get((partition, digest)) or self._old.get((partition, digest))
            if link is None:
                break
            digest, key, ballot, listing = link
            if key.startswith(kind):
                last[key] = key[len(kind) :], ballot, listing
        return None


def brought_up(
    sets: Sets, pages: Mapping[NodeId, Page], known: Page, start: bytes, end: bytes, rollup: Rollup
) -> Page | None:
    """A `known` page from `start` below `end`, as a majority of every set holds its range now, by their `pages`;
    without digests if it has changed. None: there is no such majority, or it takes reading."""
    holders: dict[tuple[Accepted, ...], list[NodeId]] = {}
    for node, page in pages.items():
        if (rows := _changed(page, known, start, after(known) or end, rollup)) is not None:
            holders.setdefault(rows, []).append(node)
    for rows, nodes in holders.items():
        if is_quorum(sets, nodes):
            if not rows:
                return known
            page = replace(known, digest=b"", names=[*known.names], listings=[*known.listings], whole=b"")
            return page if lay_over(page.names, page.listings, rows, rollup) else None
    return None


def _changed(page: Page, known: Page, start: bytes, until: bytes, rollup: Rollup) -> tuple[Accepted, ...] | None:
    """Of what may show in that range, at the replica that has answered so. None: it does not say."""

    def shows(name: bytes) -> bool:
        is_within = start <= name and (not until or name < until)
        return is_within and not _is_behind_witness(known.names, known.listings, name, rollup)

    if page.whole == known.whole:
        return ()
    changes = page.changes
    if changes is None or changes.since != known.whole or any(map(shows, changes.queued)):
        return None
    return tuple([row for row in changes.rows if shows(row[0])])


def lay_over(names: list[bytes], listings: list[bytes], rows: Iterable[Accepted], rollup: Rollup) -> bool:
    """In place; who is deleted stays as a tombstone. False: a witness has gone, and what it stood for was left out
    (INV-33), so these lists are of no use any more."""
    for name, _, listing in rows:
        at = bisect_left(names, name)
        if at < len(names) and names[at] == name:
            if rollup.prefix_of(name) and is_witness(listings[at]) and not is_witness(listing):
                return False
            listings[at] = listing
        elif listing and not _is_behind_witness(names, listings, name, rollup):
            names.insert(at, name)
            listings.insert(at, listing)
    return True


def _is_behind_witness(names: list[bytes], listings: list[bytes], name: bytes, rollup: Rollup) -> bool:
    common = rollup.prefix_of(name)
    at = bisect_left(names, name) if common else 0
    return at > 0 and names[at - 1].startswith(common) and is_witness(listings[at - 1])
