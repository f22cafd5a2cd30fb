"""Registers that changed lately, as nodes tell, so that the survey reads these alone and not all of their partitions.

Nothing depends on their being all: what was loaded must have the digest that its partition has, or all of it is read.
Under load more has always changed between the news and the reading, so a node tells of that too, with its digest.

To read a large partition whole takes so long that more changes meanwhile than can be read at one moment. That must not
be a reason to read it whole again: nodes are heard while a look goes on, and a *backlog* is worked off in pages.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain, islice
from typing import NamedTuple

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.model.records import RegisterKey
from objstore.placement.topology import Topology
from objstore.register.acceptor import NONE
from objstore.register.scan import hash_of
from objstore.repair.reading import StateOf
from objstore.repair.record import Record
from objstore.repair.slices import give_way
from objstore.wire.messages import (
    NodeStatsReply,
    RegChanged,
    RegChanges,
    RegLook,
    RegLooked,
)

log = logging.getLogger(__name__)

WIDTH = 16  # calls in flight
KEYS_MAX = 512  # of one partition: a node takes a few ms for them
PAGE_KEYS = 64  # ... and for so many a fraction of one
BACKLOG_KEYS = 128  # their rows may have to come from the disk
SORTED_AT_ONCE = 250  # keys in a slice
LISTEN_S = 1.0  # nodes remember a few thousand changes

Digest = tuple[int, int]
"""How many registers there are, and the xor of their hashes."""


class Part(NamedTuple):
    """Registers of a partition on one node, and the digest of all that it held there at that moment."""

    found: Sequence[StateOf]
    whole: Digest
    later: Sequence[bytes] = ()  # keys among them that it was not asked for


@contextmanager
def listening(nodes: Collection[NodeId], *listeners: Callable[[NodeId], Awaitable[object]]) -> Iterator[None]:
    """Around a look, which may take longer than nodes remember. Each for itself: one may hang."""

    async def again_and_again(listen: Callable[[NodeId], Awaitable[object]], node: NodeId) -> None:
        while True:
            await asyncio.sleep(LISTEN_S)
            await listen(node)

    tasks = [asyncio.create_task(again_and_again(listen, node)) for listen in listeners for node in nodes]
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()


class FollowedRegisters:
    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._heard: list[bytes] = []  # not among the changed yet
        self._heard_to: dict[NodeId, int] = {}
        self._marks: dict[NodeId, int] = {}  # up to which all is among the changed
        self._changed: dict[int, dict[bytes, bool]] = {}  # by partition: keys, and whether they were read in vain

    async def hear(
        self, topology: Topology, stats: Mapping[NodeId, NodeStatsReply], *, until_now: bool = False
    ) -> None:
        """What has changed until these `stats`, and perhaps a little later; or `until_now`."""

        async def one(node: NodeId) -> None:
            now = stats[node].mark
            if (self._heard_to.setdefault(node, now) != now or until_now) and not await self._ask(node):
                self._heard_to[node] = now

        await in_parallel(WIDTH, stats, one)
        heard, self._heard, self._marks = self._heard, [], dict(self._heard_to)
        for count, key in enumerate(dict.fromkeys(heard), 1):  # each is told by several
            self._changed.setdefault(topology.partition_of_register(RegisterKey.unpack(key)), {})[key] = False
            if not count % SORTED_AT_ONCE:
                await give_way()

    async def listen(self, node: NodeId) -> None:
        """The next `hear` has what it tells."""
        if node in self._heard_to:
            await self._ask(node)

    async def _ask(self, node: NodeId) -> bool:
        """False: it does not know any more."""
        request = RegChanges(mark := self._heard_to[node], backfill=True, hints=True)
        try:
            reply, _ = await ask(self._calls, node, request, RegChanged, timeout_s=limits.RPC_TIMEOUT_S)
        except ObjstoreError as error:
            log.debug("survey: changes of registers on node %s: %s", node, error)
            return True
        if reply.keys is not None and self._heard_to[node] == mark:  # else a later answer has had them
            self._heard_to[node] = mark + len(reply.keys)
            self._heard += reply.keys
        return reply.keys is not None

    def behind(self) -> list[int]:
        """Partitions of which too many have changed to be read at one moment."""
        return [partition for partition, keys in self._changed.items() if len(keys) > KEYS_MAX]

    async def backlog(
        self, partition: int, owners: Sequence[NodeId]
    ) -> AsyncGenerator[tuple[list[StateOf], int], None]:
        """What has changed there, page by page: registers that these owners hold alike, and how many they do not.
        Raises an ObjstoreError."""
        keys = sorted(self._changed[partition])
        for at in range(0, len(keys), BACKLOG_KEYS):
            request = RegLook([partition], [some := keys[at : at + BACKLOG_KEYS]])
            asked = (ask(self._calls, node, request, RegLooked, timeout_s=limits.RPC_TIMEOUT_S) for node in owners)
            first, *others = [(await one)[0] for one in asked]
            differing = {one.ballots for one in others} - {first.ballots}
            alike = []
            for i, key in enumerate(some):
                ballot = first.ballots[16 * i : 16 * i + 16]
                if all([ballots.startswith(ballot, 16 * i) for ballots in differing]):
                    alike.append(StateOf(key, ballot, first.states[i]))
            yield alike, len(some) - len(alike)

    def caught_up(self, partition: int, keys: Iterable[bytes], unchanged: Collection[bytes]) -> None:
        """As `loaded`, of these alone."""
        changed = self._changed[partition]
        for key in keys:
            if not changed.pop(key) and key in unchanged:
                changed[key] = True

    def knows(self, partition: int) -> bool:
        """Whether some registers are known to have changed, or were just caught up with, and not too many."""
        return partition in self._changed and len(self._changed[partition]) <= KEYS_MAX

    def has_many(self, partition: int) -> bool:
        """Whether they are worth a message, and better read before they are too many."""
        return PAGE_KEYS <= len(self._changed.get(partition, ())) <= KEYS_MAX

    def pages(self, partitions: Iterable[int]) -> Iterator[list[int]]:
        """So many at a time that it does not hold up a node."""
        page: list[int] = []
        keys = 0
        for partition in partitions:
            page.append(partition)
            keys += len(self._changed[partition])
            if keys >= PAGE_KEYS:
                yield page
                page, keys = [], 0
        if page:
            yield page

    async def read(self, node: NodeId, partitions: Sequence[int]) -> list[Part]:
        """What is known to have changed there; raises an ObjstoreError."""
        keys = [sorted(self._changed[partition]) for partition in partitions]  # a simulation is replayed by its seed
        request = RegLook([*partitions], keys, self._marks.get(node, 0))
        reply, _ = await ask(self._calls, node, request, RegLooked, timeout_s=limits.RPC_TIMEOUT_S)
        later = reply.later or ([],) * len(keys)  # an older release tells none
        keys = [asked + more for asked, more in zip(keys, later, strict=True)]
        ballots = (reply.ballots[at : at + 16] for at in range(0, len(reply.ballots), 16))
        states = map(StateOf, chain(*keys), ballots, reply.states)
        found = [[*islice(states, len(some))] for some in keys]
        return [*map(Part, found, zip(reply.counts, reply.digests, strict=True), later)]

    def loaded(self, partition: int, unchanged: Iterable[bytes] = ()) -> None:
        """`unchanged`: what was found as it was known. It may have been on its way to the disk, so it is read once
        more."""
        before = self._changed.pop(partition, {})
        again = {key: True for key in unchanged if not before.get(key, True)}
        if again:
            self._changed[partition] = again

    def follow(self, partition: int, keys: Iterable[bytes]) -> None:
        """Read these next time too: owners differ in them, and who never gets one will not tell of it."""
        for key in keys:
            self._changed.setdefault(partition, {}).setdefault(key, True)


def evened(parts: Mapping[NodeId, Part], known: Mapping[bytes, Record]) -> dict[NodeId, Part]:
    """All with the same keys: who has not told of one holds it as it is known, if his digest says so."""
    later = {key: known[key].ballot if key in known else NONE for part in parts.values() for key in part.later}
    alike: dict[NodeId, Part] = {}
    for node, part in parts.items():
        untold = sorted(later.keys() - part.later)
        alike[node] = Part([*part.found, *[StateOf(key, later[key], b"") for key in untold]], part.whole)
    return alike


def turned(digest: Digest, known: Mapping[bytes, Record], changed: Iterable[StateOf]) -> Digest:
    """Of a partition in which these have changed."""
    count, sum_of_hashes = digest
    for key, ballot, _ in changed:
        if (old := known.get(key)) is not None:
            count -= 1
            sum_of_hashes ^= hash_of(key, old.ballot)
        if ballot != NONE:
            count += 1
            sum_of_hashes ^= hash_of(key, ballot)
    return count, sum_of_hashes
