"""Registers that changed lately, as nodes tell, so that the survey reads these alone and not all of their partitions.

Nothing depends on their being all: what was loaded must have the digest that its partition has, or all of it is read.
Under load more has always changed between the news and the reading, so a node tells of that too, with its digest.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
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

Digest = tuple[int, int]
"""How many registers there are, and the xor of their hashes."""


class Part(NamedTuple):
    """Registers of a partition on one node, and the digest of all that it held there at that moment."""

    found: Sequence[StateOf]
    whole: Digest
    later: Sequence[bytes] = ()  # keys among them that it was not asked for


class FollowedRegisters:
    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._marks: dict[NodeId, int] = {}
        self._changed: dict[int, dict[bytes, bool]] = {}  # by partition: keys, and whether they were read in vain

    async def hear(self, topology: Topology, stats: Mapping[NodeId, NodeStatsReply]) -> None:
        """What has changed until these `stats`, and perhaps a little later."""
        heard: dict[bytes, None] = {}  # each by several owners

        async def one(node: NodeId) -> None:
            now = stats[node].mark
            mark = self._marks.setdefault(node, now)
            if mark == now:
                return
            self._marks[node] = now  # if it does not know any more
            try:
                reply, _ = await ask(
                    self._calls, node, RegChanges(mark, backfill=True), RegChanged, timeout_s=limits.RPC_TIMEOUT_S
                )
            except ObjstoreError as error:
                log.debug("survey: changes of registers on node %s: %s", node, error)
                return
            if reply.keys is not None:
                self._marks[node] = mark + len(reply.keys)
                heard.update(dict.fromkeys(reply.keys))

        await in_parallel(WIDTH, stats, one)
        for key in heard:
            partition = topology.partition_of_register(RegisterKey.unpack(key))
            self._changed.setdefault(partition, {})[key] = False

    def knows(self, partition: int) -> bool:
        """Whether some registers are known to have changed, and not too many."""
        return 0 < len(self._changed.get(partition, ())) <= KEYS_MAX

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


def digest_of(known: Mapping[bytes, Record]) -> Digest:
    """Of a partition that holds these."""
    return turned((0, 0), {}, [StateOf(key, record.ballot, b"") for key, record in known.items()])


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
