"""What the scrub reads back, each thing with the checks that it has.

- Rows of the index: their seals (INV-16). One that does not verify ends the node, which comes back without the index.
  LMDB maps its file, so most of what is read comes from the page cache. Each start reads all but `inline` too.
- Records of the journal: their checksums, and that none is missing at the end of a file. A damaged journal is written
  again, as at a start; where it has lost the bytes of a small object, that ends the node as a damaged row does.
- Fragments: each one that the index names, from the medium as far as the system lets us: that it lies there, is the
  one it should be, and every checksum of it. What is wrong goes to quarantine, the survey misses it, and repair makes
  it anew.

The other way round, bytes in a volume that no row names, is for the next start: it punches them out.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence

from objstore.model.errors import NotFound
from objstore.model.limits import MIB
from objstore.model.scrubbing import ScrubFound, ScrubMode
from objstore.node.compaction import Compactor
from objstore.node.fragments import FragmentStore
from objstore.node.journal import Journal
from objstore.node.journal_format import HEADER_BYTES, SPOT, Damage, Found
from objstore.node.scrub import Step
from objstore.node.stored import How
from objstore.node.volumes import Volumes
from objstore.ports import BLOCK, KV, padded

ROWS = 1024  # looked at in one step
RECORD_BYTES = 4 * MIB  # ... and of the journal
FRAGMENTS = 64  # looked up at a time


class IndexRows:
    def __init__(self, kv: KV, tables: Sequence[str], used_bytes: Callable[[], int]) -> None:
        self._kv = kv
        self._tables = tables
        self._used_bytes = used_bytes

    def size(self, mode: ScrubMode) -> int:
        return self._used_bytes() if mode == "full" else 0

    async def step(self, at: bytes, mode: ScrubMode) -> Step | None:
        if mode == "quick":
            return None
        number, key = (at[0], at[1:]) if at else (0, b"")
        if number >= len(self._tables):
            return None
        start = key + b"\x00" if key else b""
        table = self._tables[number]
        rows = await asyncio.get_running_loop().run_in_executor(None, lambda: self._kv.scan(table, start, limit=ROWS))
        if len(rows) < ROWS:
            following = bytes((number + 1,))
        else:
            following = bytes((number,)) + rows[-1][0]
        return Step(following, sum(len(key) + len(row) for key, row in rows))


class JournalRecords:
    """A part of a file per step. Where it has got to is the spot of the next record, or the number of a whole file."""

    def __init__(self, journal: Journal, compactor: Compactor) -> None:
        self._journal = journal
        self._compactor = compactor

    def size(self, mode: ScrubMode) -> int:
        return self._journal.size_bytes if mode == "full" else 0

    async def step(self, at: bytes, mode: ScrubMode) -> Step | None:
        journal = self._journal
        following = SPOT.unpack(at) if len(at) == SPOT.size else (int.from_bytes(at) + 1, HEADER_BYTES)
        number, start = max(following, (journal.first, HEADER_BYTES))
        if mode == "quick" or journal.incomplete or number > journal.number:
            return None
        size, damage = journal.size_of(number), Damage()
        records = journal.walk(number, damage, start, fresh=True)
        end = await asyncio.get_running_loop().run_in_executor(None, _first_end, records, start + RECORD_BYTES)
        step = Step(SPOT.pack(number, end) if end else number.to_bytes(4), max(0, (end or size) - start))
        if not damage.places or number < journal.first:  # compaction removed it meanwhile
            return step
        await self._compactor.distrust()
        return step._replace(found=ScrubFound(records=damage.places))


def _first_end(records: Iterable[Found], least: int) -> int | None:
    """Blocking. Of the first one that ends there or later."""
    return next((found.end for found in records if found.end >= least), None)


class Fragments:
    """One per step."""

    def __init__(self, store: FragmentStore, volumes: Volumes) -> None:
        self._store = store
        self._volumes = volumes
        self._page: list[tuple[bytes, int]] = []  # last one first
        self._end: bytes | None = None  # of the round: ids rise with time, and what comes meanwhile is for the next

    def size(self, mode: ScrubMode) -> int:
        return self._volumes.kept_bytes if mode == "full" else self._store.count * BLOCK

    async def step(self, at: bytes, mode: ScrubMode) -> Step | None:
        if not at or self._end is None:  # a round begins, perhaps in the middle of another; or goes on after a start
            self._page, self._end = [], self._behind_all()
        while self._page and self._page[-1][0] <= at:
            self._page.pop()
        if not self._page:
            self._page = list(reversed(self._store.lengths_after(at, FRAGMENTS)))
            if not self._page:
                return None
        fragment, length = self._page[-1]
        if fragment > self._end:
            return None
        found = ScrubFound()
        try:
            damage = await self._store.inspect(fragment, How(body=mode == "full", fresh=True))
            if damage is not None:
                found = ScrubFound(**{damage.kind: 1})
        except NotFound:
            pass  # deleted since it was looked up
        return Step(fragment, padded(length) if mode == "full" else BLOCK, found)

    def _behind_all(self) -> bytes:
        """The first millisecond, as ids begin with it, from which on there is no fragment."""
        after = self._store.lengths_after
        return bisect_left(range((1 << 48) - 1), True, key=lambda ms: not after(ms.to_bytes(6), 1)).to_bytes(6)
