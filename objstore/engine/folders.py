"""Reading ahead for whoever walks a tree folder by folder: `rclone sync`, a mount, a planner of queries.

A list of five keys asks and merges as many partitions as one of a thousand. So when several folders have been listed,
the rows that follow one of them are read flat and kept merged; a folder that lies within them is a slice. Nobody waits
for that. Reads that lists do not repay become rare, and those that they do become longer.

Rows are kept only if the bucket, or a folder that has them all, held still while they were read, under the digests that
the partitions had then. They count only while their own folder holds still under the same (INV-32).
"""

from __future__ import annotations

import asyncio
from contextvars import Context
from dataclasses import dataclass
from typing import Final

from objstore.engine.known import Stretches
from objstore.engine.listing import Rows
from objstore.engine.still import Poll, Still
from objstore.engine.uses import Scanning
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BucketId
from objstore.model.limits import LIST_PAGE_MAX, MIB
from objstore.model.records import Space, after_prefix
from objstore.register.scan import after
from objstore.wire.messages import Page

BYTES_MAX: Final = 32 * MIB  # some 150,000 keys
ROWS_MIN: Final = 1000  # that are read at a time,
ROWS_MAX: Final = 8000  # ... and that a folder may have under it: nothing interrupts a look through them
ROWS_PER_LIST: Final = 300  # to read so many costs what a short list does
PATIENCE_MIN: Final = 4  # lists that ask nodes before rows are read,
PATIENCE_MAX: Final = 256  # ... twice as many each time that the last read has not paid
READ_S_MAX: Final = 1.0  # there may be a million deleted keys in the way


@dataclass(slots=True)
class _Bucket:
    rows: Stretches
    patience: int = PATIENCE_MIN
    read: int = ROWS_MIN  # rows that were asked for the last time; and lists since then:
    hits: int = 0
    misses: int = 0  # below 0: it has failed, and so many are to pass whatever the hits

    def rows_due(self) -> int:
        """After a list that was not in the rows: how many to read now."""
        self.misses += 1
        has_paid = self.hits * ROWS_PER_LIST > self.read
        if self.misses < (1 if has_paid else self.patience):
            return 0
        self.patience = PATIENCE_MIN if has_paid else min(2 * self.patience, PATIENCE_MAX)
        self.read = min(2 * self.read, ROWS_MAX) if has_paid else ROWS_MIN
        self.hits = self.misses = 0
        return self.read


class Folders:
    """Of one process. `still` None: it has no boards, and finds nothing."""

    def __init__(self, registers: Scanning, still: Still | None) -> None:
        self._registers = registers
        self._still = still
        self._buckets: dict[BucketId, _Bucket] = {}
        self._bytes = 0
        self._reading: asyncio.Task[None] | None = None

    def find(self, bucket: BucketId, start: bytes, end: bytes) -> Rows | None:
        """All that a scan of the objects with the prefix `start`, which are below `end`, would give now. None: it takes
        one."""
        if self._still is None or (still := self._still.around(bucket, Space.OBJECT, start)) is None:
            return None
        poll, folder = still
        known = self._known(bucket, poll)
        page = known.rows.find(start, end, ROWS_MAX)
        if page is not None and not page.more:
            known.hits += 1
            return Rows(page.names, page.listings)
        _, until = known.rows.range_of(start)
        if until < end and (self._reading is None or self._reading.done()) and (count := known.rows_due()):
            work = self._read(bucket, poll, until, known.rows.end_of_gap(until, after_prefix(folder)), count)
            self._reading = asyncio.create_task(work, context=Context())  # of no request
        return None

    async def close(self) -> None:
        self._still = None
        if self._reading is not None:
            self._reading.cancel()
            await asyncio.gather(self._reading, return_exceptions=True)

    def _known(self, bucket: BucketId, poll: Poll) -> _Bucket:
        """With rows of what it holds now. A walk does not come back, so when room is short all go."""
        if self._bytes > BYTES_MAX:
            self._buckets, self._bytes = {}, 0
        known = self._buckets.get(bucket)
        if known is None:
            known = self._buckets[bucket] = _Bucket(Stretches(poll.contents))
            self._bytes += known.rows.bytes
        elif known.rows.whole != poll.contents:
            self._bytes -= known.rows.bytes
            known.rows = Stretches(poll.contents)
            self._bytes += known.rows.bytes
        return known

    async def _read(self, bucket: BucketId, poll: Poll, start: bytes, end: bytes, count: int) -> None:
        """Some `count` rows, or as many as come in time. Each batch serves lists at once."""
        scan = self._registers.scan(bucket, Space.OBJECT, start=start, end=end, expect=LIST_PAGE_MAX)
        try:
            async with asyncio.timeout(READ_S_MAX):
                while count > 0:
                    names, listings = await scan.batch()
                    if self._still is None or not self._still.holds(poll):
                        return
                    rows, page = self._known(bucket, poll).rows, Page(b"", names, listings, bool(names), poll.contents)
                    self._bytes -= rows.bytes
                    rows.add(start, after(page) or end, page)
                    self._bytes += rows.bytes
                    start, count = after(page), count - len(names) if names else 0
        except (ObjstoreError, TimeoutError):
            if known := self._buckets.get(bucket):
                known.misses = -PATIENCE_MAX
