"""Which fragments nodes hold: their lists of partitions, and from then on what they tell of changes."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.ports import Clock
from objstore.repair.holdings import Holdings
from objstore.repair.last_read import LastRead
from objstore.wire.messages import FragChanged, FragChanges, FragList, FragListed, NodeStatsReply

log = logging.getLogger(__name__)

WIDTH = 16  # calls in flight
LIST_LIMIT = 8192


class FragmentSurvey:
    def __init__(self, calls: Calls, clock: Clock, holdings: Holdings) -> None:
        self._calls = calls
        self._clock = clock
        self._holdings = holdings
        self._looks: dict[tuple[NodeId, int], LastRead] = {}
        self._marks: dict[NodeId, tuple[int, bool]] = {}  # up to where, and whether all since lists were read

    def hurry(self) -> None:
        """Partitions that change all the time are due, too."""
        for look in self._looks.values():
            look.at = float("-inf")

    def rests(self, nodes: Collection[NodeId], partitions: int) -> bool:
        """All was read as it looked then."""
        looks = (self._looks.get((node, partition)) for node in nodes for partition in range(partitions))
        return all(look is not None and look.rests for look in looks)

    async def read(self, stats: Mapping[NodeId, NodeStatsReply], partitions: int, needed: Collection[int]) -> bool:
        """What has changed until these `stats`. `needed`: partitions of which something must be known now. False if a
        node did not tell all that was asked of it."""
        now = self._clock.monotonic()
        told = await self._hear(stats)
        due: list[tuple[NodeId, int]] = []
        for node, counters in stats.items():
            is_told = told.get(node)
            for partition in range(partitions):
                changes = counters.data_changes[partition] if partition < len(counters.data_changes) else 0
                signature = (counters.boot, changes)
                look = self._looks.setdefault((node, partition), LastRead())
                if is_told and look.signature is not None:
                    look.signature = look.seen = signature
                elif is_told is False and look.signature != signature:
                    look.signature = None  # read now, whatever else: later changes are told
                if look.due(signature, now) or (partition in needed and signature != look.signature):
                    due.append((node, partition))
            await asyncio.sleep(0)
        due.sort(key=lambda one: one[1])  # all nodes of a partition close together in time
        missing = 0

        async def one(what: tuple[NodeId, int]) -> None:
            nonlocal missing
            try:
                fragments = await self._list(*what)
            except ObjstoreError as error:
                log.debug("survey: fragments of partition %d on %s: %s", what[1], what[0], error)
                missing += 1
                return
            self._holdings.set_list(*what, fragments)
            look = self._looks[what]
            look.signature, look.at = look.seen, now

        await in_parallel(WIDTH, due, one)
        return not missing

    async def _hear(self, nodes: Collection[NodeId]) -> dict[NodeId, bool]:
        """Take over what came and went on nodes since the last time.

        True: that is all. False: it is all since the last look began, from where on changes are told; the counters of
        this look are later, so what was read under other counters has to be read once more. A node that is not named
        did not tell: its lists do."""
        told: dict[NodeId, bool] = {}

        async def one(node: NodeId) -> None:
            mark, follows = self._marks.get(node, (0, False))
            noted = self._holdings.notes(node)
            try:
                reply, _ = await ask(self._calls, node, FragChanges(mark), FragChanged, timeout_s=limits.RPC_TIMEOUT_S)
            except ObjstoreError as error:
                log.debug("survey: changes of fragments on node %s: %s", node, error)
                return
            if reply.changes is None:
                self._marks[node] = reply.mark, False
            elif noted == self._holdings.notes(node):  # else they may be older than that: they come again
                self._holdings.change(node, reply.changes)
                self._marks[node] = reply.mark, True
                told[node] = follows

        await in_parallel(WIDTH, nodes, one)
        return told

    async def _list(self, node: NodeId, partition: int) -> bytes:
        """Not older than what repair has noted."""
        while True:
            noted = self._holdings.notes(node, partition)
            pages: list[bytes] = []
            after, more = b"", True
            while more:
                request = FragList(partition, after, LIST_LIMIT)
                page, _ = await ask(self._calls, node, request, FragListed, timeout_s=limits.RPC_TIMEOUT_S)
                pages.append(page.fragments)
                after, more = page.fragments[-21:], page.more and bool(page.fragments)
            if noted == self._holdings.notes(node, partition):
                return b"".join(pages)
