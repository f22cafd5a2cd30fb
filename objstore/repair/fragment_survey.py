"""Which fragments nodes hold: their lists of partitions, and from then on what they tell of changes.

To read all lists takes longer than a node that is written to remembers its changes. If that were a reason to read them
again, it would never end: so nodes are heard while a look goes on, and a list with all changes since before it is all.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping, Sequence
from itertools import chain, islice, repeat
from typing import NamedTuple

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError, Unreachable
from objstore.model.ids import NodeId
from objstore.ports import Clock
from objstore.repair.holdings import Holdings
from objstore.repair.last_read import LastRead
from objstore.repair.slices import give_way
from objstore.wire.fragments import FRAGMENT_CHANGE
from objstore.wire.messages import FragChanged, FragChanges, FragList, FragListed, NodeStatsReply

log = logging.getLogger(__name__)

WIDTH = 16  # calls in flight
LIST_LIMIT = 8192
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
        due: list[tuple[NodeId, int]] = []
        behind = [node for node in stats if not (told.get(node) and node in self._level)]
        for node in behind:
            if not (node in self._looks or node in told or stats[node].fragments or self._holdings.has_notes(node)):
                self._begin_empty(node, stats[node], partitions)
                continue
            found = self._due_on(node, _signatures(stats[node], partitions), told.get(node), needed, now)
            due += [(node, partition) for partition in found]
            await give_way()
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
            self._listed.get(what[0], set()).add(what[1])
            look = self._looks[what[0]][what[1]]
            look.signature, look.at = look.seen, now

        await in_parallel(WIDTH, due, one)
        for node, counters in stats.items():
            if node in self._level or all(look.rests for look in self._looks[node]):
                self._level[node] = counters
        return not missing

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

    async def _list(self, node: NodeId, partition: int) -> bytes:
        """Not older than what repair has noted."""
        if not self._calls.is_up(node):
            raise Unreachable(f"node {node} has fallen silent during this look")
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


def _signatures(stats: NodeStatsReply, partitions: int) -> list[_Signature]:
    return list(zip(repeat(stats.boot), islice(chain(stats.data_changes, repeat(0)), partitions)))
