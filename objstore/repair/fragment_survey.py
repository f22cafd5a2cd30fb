"""Which fragments nodes hold: their lists of partitions, and from then on what they tell of changes.

To read all lists takes longer than a node that is written to remembers its changes. If that were a reason to read them
again, it would never end: so nodes are heard while a look goes on, and a list with all changes since before it is all.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Container, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import NamedTuple

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError, Unreachable
from objstore.model.ids import NodeId
from objstore.placement.topology import Topology
from objstore.ports import Clock
from objstore.repair.holdings import Holdings
from objstore.repair.last_read import LastRead
from objstore.repair.slices import give_way, my_turn
from objstore.wire.fragments import FRAGMENT_CHANGE
from objstore.wire.messages import FragChanged, FragChanges, FragList, FragListed, NodeStatsReply

log = logging.getLogger(__name__)

WIDTH = 16  # calls in flight
LIST_LIMIT = 8192
NEIGHBOURS = 64  # partitions that a node is asked for at once: most lists are short, and a call costs more
FORGOTTEN_AT_ONCE = 16  # lists of a former member, in one look
TAKEN_AT_ONCE = 500  # changes in a slice

_Signature = tuple[int, int]  # of a partition on a node: the start of its process, and changes since


class _Heard(NamedTuple):
    mark: int = 0  # up to where
    follows: bool = False  # it is all since lists were read
    changes: bytes = b""  # that are not taken over yet, as `FragChanged` has them


class FragmentSurvey:
    def __init__(self, calls: Calls, clock: Clock, holdings: Holdings) -> None:
        self._calls = calls
        self._clock = clock
        self._holdings = holdings
        self._looks: dict[NodeId, list[LastRead]] = {}  # by partition
        # Nodes of which all is known as of these counters. Their looks are not kept up, as long as they tell changes.
        self._level: dict[NodeId, NodeStatsReply] = {}
        self._heard: dict[NodeId, _Heard] = {}
        self._listed: dict[NodeId, set[int]] = {}  # partitions that were read since a node began to tell changes
        self._forgotten = 0  # the partition whose turn it is

    def hurry(self) -> None:
        """Partitions that change all the time are due, too."""
        for look in chain.from_iterable(self._looks.values()):
            look.at = float("-inf")

    def rests(self, nodes: Collection[NodeId]) -> bool:
        """All was read as it looked then."""
        return all(node in self._level for node in nodes)

    async def read(self, stats: Mapping[NodeId, NodeStatsReply], partitions: int, needed: Collection[int]) -> bool:
        """What has changed until these `stats`. `needed`: partitions of which something must be known now. False if a
        node did not tell all that was asked of it."""
        now = self._clock.monotonic()
        told = await self._hear(stats)
        due: dict[tuple[int, NodeId], list[int]] = {}
        behind = [node for node in stats if not (told.get(node) and node in self._level)]
        for node in behind:
            if not (node in self._looks or node in told or stats[node].fragments or self._holdings.has_notes(node)):
                self._begin_empty(node, stats[node], partitions)
                continue
            for partition in self._due_on(node, _signatures(stats[node], partitions), told.get(node), needed, now):
                due.setdefault((partition // NEIGHBOURS, node), []).append(partition)
            await give_way()

        async def one(what: tuple[int, NodeId]) -> None:
            node, left = what[1], due[what]
            try:
                while left:
                    await self._read_first(node, left, now)
            except ObjstoreError as error:
                log.debug("survey: fragments of partition %d on %s: %s", left[0], node, error)

        await in_parallel(WIDTH, sorted(due), one)  # all nodes of a partition close together in time
        for node, counters in stats.items():
            if node in self._level or all(look.rests for look in self._looks[node]):
                self._level[node] = counters
        return not any(due.values())

    async def forget_former(self, topology: Topology, flawed: Container[bytes]) -> None:
        """Some lists of nodes that are members no more, or each replaced disk would stay in memory. Not while a segment
        of a list is `flawed`: people are told where its shards were."""
        holdings, first, partitions = self._holdings, self._forgotten, topology.map.partitions
        for node in sorted(set(holdings.nodes()).difference(topology.node_ids)):
            for table in (self._looks, self._level, self._heard, self._listed):
                table.pop(node, None)  # should it join again, all is read
            self._forgotten = (first + FORGOTTEN_AT_ONCE) % partitions
            for partition in range(first, min(first + FORGOTTEN_AT_ONCE, partitions)):
                if not any(fragment[:-1] in flawed for fragment in holdings.of_partition(node, partition)):
                    holdings.forget(node, partition)
                await give_way()

    def _begin_empty(self, node: NodeId, stats: NodeStatsReply, partitions: int) -> None:
        """Of a node that is new here and holds nothing no list is read. What has come since `stats` shows in the
        counters of the next look."""
        self._looks[node] = [LastRead() for _ in range(partitions)]
        self._level[node] = stats
        for partition in range(partitions):
            self._holdings.set_list(node, partition, b"")

    def _due_on(
        self, node: NodeId, signatures: Sequence[_Signature], is_told: bool | None, needed: Collection[int], now: float
    ) -> list[int]:
        """Partitions whose lists are to be read. `is_told`: see `_hear`."""
        looks = self._looks[node] = self._looks.get(node) or [LastRead() for _ in signatures]
        if (level := self._level.pop(node, None)) is not None:
            for look, signature in zip(looks, _signatures(level, len(looks)), strict=True):
                look.signature = look.seen = signature
        due, listed = [], self._listed.get(node, ())
        for partition, (look, signature) in enumerate(zip(looks, signatures, strict=True)):
            if look.signature is not None and (is_told or (is_told is False and partition in listed)):
                look.signature = look.seen = signature
            elif is_told is False and look.signature != signature:
                look.signature = None  # read now, whatever else: later changes are told
            if look.due(signature, now) or (partition in needed and signature != look.signature):
                due.append(partition)
        return due

    async def _hear(self, nodes: Collection[NodeId]) -> dict[NodeId, bool]:
        """Take over what came and went on nodes since the last time.

        True: that is all. False: it is all since the last look began, from where on changes are told; the counters of
        this look are later, so what was read before that, under other counters, has to be read once more. A node that
        is not named did not tell: its lists do."""
        told: dict[NodeId, bool] = {}

        async def one(node: NodeId) -> None:
            self._holdings.ask(node)
            before = self._heard.get(node, _Heard())
            if (reply := await self._ask(node, before.mark)) is None:
                return
            if reply.changes is None:
                self._heard[node], self._listed[node] = _Heard(reply.mark), set()
                return
            changes = before.changes + reply.changes
            self._heard[node] = _Heard(reply.mark, before.follows, changes)
            if await self._take(node, changes):  # else they come again
                now = self._heard[node]  # it was listened to meanwhile
                self._heard[node] = _Heard(now.mark, True, now.changes[len(changes) :])
                told[node] = before.follows

        await in_parallel(WIDTH, nodes, one)
        return told

    async def listen(self, node: NodeId) -> None:
        """Remember in its place. Nothing is taken over now: a list that is on its way may be older."""
        if (before := self._heard.get(node)) is None:
            return
        reply = await self._ask(node, before.mark)
        if reply is not None and reply.changes is not None and self._heard[node] is before:
            self._heard[node] = _Heard(reply.mark, before.follows, before.changes + reply.changes)

    async def _ask(self, node: NodeId, mark: int) -> FragChanged | None:
        try:
            reply, _ = await ask(self._calls, node, FragChanges(mark), FragChanged, timeout_s=limits.RPC_TIMEOUT_S)
        except ObjstoreError as error:
            log.debug("survey: changes of fragments on node %s: %s", node, error)
            return None
        return reply

    async def _take(self, node: NodeId, changes: bytes) -> bool:
        """As `Holdings.change`. Of each fragment the last change alone: repair goes on between two turns, and must not
        see what is over."""
        last = list({change[1]: change for change in FRAGMENT_CHANGE.iter_unpack(changes)}.values())
        for at in range(0, len(last), TAKEN_AT_ONCE):
            if at:
                await give_way()
            if not self._holdings.change(node, last[at : at + TAKEN_AT_ONCE]):
                return False
        return True

    async def _read_first(self, node: NodeId, left: list[int], now: float) -> None:
        """Of these partitions, and take them out. No list counts that may be older than what repair has noted."""
        noted = {partition: self._holdings.notes(node, partition) for partition in left}
        for partition, fragments in zip(noted, await self._lists(node, *left), strict=False):
            await my_turn()
            if noted[partition] == self._holdings.notes(node, partition):
                left.remove(partition)
                self._holdings.set_list(node, partition, fragments)
                self._listed.get(node, set()).add(partition)
                look = self._looks[node][partition]
                look.signature, look.at = look.seen, now

    async def _lists(self, node: NodeId, partition: int, *further: int) -> Sequence[bytes]:
        """Of the first, and of as many behind it as come along."""
        if not self._calls.is_up(node):
            raise Unreachable(f"node {node} has fallen silent during this look")
        pages: list[FragListed] = []
        request = FragList(partition, b"", LIST_LIMIT, further)
        while True:
            page, _ = await ask(self._calls, node, request, FragListed, timeout_s=limits.RPC_TIMEOUT_S)
            pages.append(page)
            if not (page.more and page.fragments):
                return [b"".join([one.fragments for one in pages]), *pages[0].further]
            request = FragList(partition, page.fragments[-21:], LIST_LIMIT)


def _signatures(stats: NodeStatsReply, partitions: int) -> list[_Signature]:
    return list(zip(repeat(stats.boot), islice(chain(stats.data_changes, repeat(0)), partitions)))
