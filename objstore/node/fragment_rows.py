"""The fragment index as it is durable: the rows of the store, and those that wait behind the record journal.

Rows of a new fragment stand in the journal as they are, and a start stores them again without a look. So no change of
a row that waits may pass it by (INV-12): it takes all that wait along into the store, or is told in the journal too.
Changes of one fragment follow each other (`objstore.node.claims`): the one before is settled when the next comes here.

Rows wait only while there is ample room, so that deletes on a node that fills up need nothing but its store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence

from objstore.model.errors import ObjstoreError
from objstore.node import index
from objstore.node.commit import GroupCommit, Settled
from objstore.node.index import Held, StoredCopy
from objstore.node.journal_format import encode_indexed
from objstore.node.overlaid import Overlaid, row_of
from objstore.node.space import Space
from objstore.ports import KV, Scans, Write

_SEGMENT = slice(index.FRAGMENT_BYTES - 1)  # of the id of a fragment


class FragmentRows:
    def __init__(self, kv: KV, commits: GroupCommit, space: Space) -> None:
        self._kv = kv
        self._commits = commits
        self._space = space
        self._told: dict[bytes, set[tuple[str, bytes]]] = {}  # by segment: rows of copies that wait, or did so lately

    def recover(self) -> None:
        """At start: those for which the store had no room."""
        self._note(self._commits.ahead)

    def find(self, fragment: bytes) -> Held | None:
        return index.find(self._kv, fragment, self._commits.ahead)

    def free_ms(self, fragment: bytes, now_ms: int) -> int:
        return index.free_ms(self._kv, fragment, now_ms, self._commits.ahead)

    def is_waiting(self, fragment: bytes) -> bool:
        return (index.FRAG, fragment) in self._commits.ahead

    def unchanged(self, copies: Iterable[StoredCopy]) -> list[StoredCopy]:
        return [copy for copy in copies if row_of(self._kv, self._commits.ahead, copy.table, copy.key) == copy.row]

    def whole(self) -> Scans:
        """For any thread. It costs a look at all that waits."""
        return self._commits.laid_over()

    def of_segments(self, ids: Iterable[bytes]) -> Scans:
        """Right only for the copies of these segments, or of the segments of these fragments."""
        ahead = self._commits.ahead
        told = (at for one in ids for at in self._told.get(one[_SEGMENT], ()))
        return Overlaid(self._kv, {at: ahead[at] for at in told if at in ahead})

    def add(self, writes: Sequence[Write], volume: int, settled: Settled) -> asyncio.Future[None]:
        """Rows that name what was written to a volume. As `GroupCommit.submit`."""
        if self._space.is_ample and not self._commits.is_short:
            return self._tell(writes, (volume,), settled)
        return self._commits.submit(writes, volumes=(volume,), settled=settled)

    def remove(self, writes: Sequence[Write], settled: Settled) -> asyncio.Future[None]:
        """Rows that give space back, or say what is damaged."""
        if self._any_waits(writes):
            return self._tell(writes, (), settled)
        return self._commits.submit(writes, urgent=True, settled=settled)

    def remove_now(self, writes: Sequence[Write]) -> None:
        """Blocking, at start."""
        if self._any_waits(writes):
            self._commits.store_all(writes)
        else:
            self._kv.commit(writes)

    def _any_waits(self, writes: Sequence[Write]) -> bool:
        return any((table, key) in self._commits.ahead for table, key, _ in writes)

    def _tell(self, writes: Sequence[Write], volumes: Sequence[int], settled: Settled) -> asyncio.Future[None]:
        def noted(error: ObjstoreError | None) -> None:
            if len(self._told) > len(self._commits.ahead):  # most have followed
                self._told.clear()
                self._note(self._commits.ahead)
            self._note([write[:2] for write in writes])
            settled(error)

        records = [encode_indexed(writes)]
        return self._commits.submit(writes, records=records, volumes=volumes, light=True, settled=noted)

    def _note(self, rows: Iterable[tuple[str, bytes]]) -> None:
        for table, key in rows:
            if table in (index.FRAG, index.QUARANTINE):
                self._told.setdefault(key[_SEGMENT], set()).add((table, key))
