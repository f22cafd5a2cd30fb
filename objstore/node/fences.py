"""The fence of each partition: a request with a tag below it is answered RegStale.

A fence counts from the moment it is asked for. What others are told of it (RegPull) is the durable one, read before the
rows, so that nothing accepted below it can appear after it.
"""

from __future__ import annotations

import asyncio
from array import array
from collections.abc import Sequence

from objstore.model.errors import InvalidRequest, ObjstoreError
from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit
from objstore.node.journal_format import encode_fence
from objstore.ports import KV


class Fences:
    def __init__(self, kv: KV, commits: GroupCommit, partitions: int) -> None:
        self._kv = kv
        self._commits = commits
        self._tags = array("Q", bytes(8 * partitions))
        self._rising: dict[int, int] = {}  # partition -> fences not durable yet
        self.rising = self._rising.keys()

    def recover(self) -> None:
        """Blocking, at start."""
        for partition, tag in rows.fences(self._kv):
            self._tags[partition] = tag

    @property
    def highest(self) -> int:
        return max(self._tags)

    def of(self, partition: int) -> int:
        if partition >= len(self._tags):
            raise InvalidRequest(f"partition {partition} does not exist: this cluster has {len(self._tags)}")
        return self._tags[partition]

    def raise_to(self, partitions: Sequence[int], tag: int) -> asyncio.Future[None]:
        """Done when it is durable."""
        raised = list(dict.fromkeys(partitions))

        def settled(error: ObjstoreError | None) -> None:
            if error is not None:
                self.reread(raised)
            for partition in raised:
                self._rising[partition] -= 1
                if not self._rising[partition]:
                    del self._rising[partition]

        writes = [rows.fence_write(partition, tag) for partition in raised]
        records = [encode_fence(partition, tag) for partition in raised]
        done = self._commits.submit(writes, records=records, settled=settled)
        for partition in raised:
            self.note(partition, tag)
            self._rising[partition] = self._rising.get(partition, 0) + 1
        return done

    def note(self, partition: int, tag: int) -> None:
        """Its row is queued."""
        self._tags[partition] = tag

    def reread(self, partitions: Sequence[int]) -> None:
        """Something that was asked for did not become durable."""
        for partition in partitions if self._commits.fatal is None else ():
            self._tags[partition] = rows.read_fence(self._kv, partition)
