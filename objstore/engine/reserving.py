"""Partitions in which this process may write absent registers without asking for a promise of each (INV-27).

That takes a round from every new key. Its price is a look at all keys of the partition, so a partition is reserved only
where many keys are made, and the more it has the more of them. Of several processes that write there one has it. A
reservation that ends before it has paid for itself doubles what it takes to ask for the next one.
"""

from __future__ import annotations

import asyncio
import logging
from array import array
from dataclasses import dataclass, field
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from objstore.engine.calls import ask
from objstore.engine.peers import Peers
from objstore.model import limits
from objstore.model.clock import RESERVED, Ballot, BallotClock
from objstore.model.errors import ObjstoreError, StaleEpoch
from objstore.model.ids import NodeId
from objstore.model.limits import MIB
from objstore.ports import Clock
from objstore.register.proposer import Promised, Target, forgotten
from objstore.register.quorum import majority_first, members
from objstore.wire.messages import RegDigested, RegDigests, RegPull, RegPulled, RegRefused, RegReserve, RegState

log = logging.getLogger(__name__)

CREATIONS = 8  # in a partition, one after the other, before it is worth a thought
LOOKED_AT = 32  # registers that may be looked at for each one that was created
CREDITED = 8  # so many that were created under the last reservation count as one for the next
BEHIND_MAX = 64  # registers that one acceptor may have fewer than another: what it lacks it could not be sent again
AGE_MAX_S = 3600.0  # registers that look as old as its ballot may hold up the forgetting of younger tombstones
ASKED_AT_ONCE = 4  # partitions
NAMES_BYTES_MAX = 32 * MIB  # of all partitions
BACK_MS = 2000  # a reserved ballot is so much below those of now: what is being written need not begin anew
_CROWDED = 8  # names in a word of 64 bits: one in 25 is taken for another by then


class Names:
    """Which keys a partition has, perhaps: some that it does not have look as if it had them. A Bloom filter with three
    bits of one word for each key, and at first a word for each."""

    def __init__(self, count: int) -> None:
        self._words = array("Q", bytes(8 * (count + limits.SCAN_RECORDS_MAX)))
        self.count = 0

    @property
    def size(self) -> int:
        return 8 * len(self._words)

    @property
    def is_crowded(self) -> bool:
        return self.count > _CROWDED * len(self._words)

    def add(self, key: bytes) -> bool:
        """Whether it may have been there."""
        digest = xxh3_64_intdigest(key)
        at = (digest >> 18) % len(self._words)
        bits = 1 << (digest & 63) | 1 << (digest >> 6 & 63) | 1 << (digest >> 12 & 63)
        if self._words[at] & bits == bits:
            return True
        self._words[at] |= bits
        self.count += 1
        return False


class _Held(NamedTuple):
    tag: int
    reserved: Promised
    names: Names
    until_s: float  # monotonic
    looked_at: int  # registers
    floor: bytes  # as it was then


@dataclass(slots=True)
class _Partition:
    created: int = 0  # in two rounds, since it was last thought about
    enough: int = field(default_factory=lambda: CREATIONS)
    credit: int = 0  # keys that count beside these: created before a try in vain, or under the last reservation
    asking: asyncio.Task[None] | None = None
    held: _Held | None = None
    served: int = 0  # first writes under the last one that was


class Reservations:
    """One per process."""

    def __init__(self, peers: Peers, ballots: BallotClock, clock: Clock) -> None:
        self._peers = peers
        self._ballots = ballots
        self._clock = clock
        self._partitions: dict[int, _Partition] = {}
        self._held: dict[int, None] = {}  # those that are, the oldest first
        self._names_bytes = 0  # theirs
        self._slots = asyncio.Semaphore(ASKED_AT_ONCE)
        self._refused = 0  # the highest ballot time that stood in the way

    def take(self, target: Target) -> Promised | None:
        """What the register may be written under if it is absent, which it seems to be. Once for each."""
        partition = self._partitions.get(target.partition)
        if partition is None or partition.held is None:
            return None
        held = partition.held
        if held.tag != target.tag or held.names.is_crowded or self._clock.monotonic() >= held.until_s:
            self._let_go(target.partition)
            return None
        if held.names.add(target.key):
            return None
        partition.served += 1
        return held.reserved

    def created(self, target: Target, tried: Promised | None = None, floor: bytes = b"") -> None:
        """The register was absent, and was written in two rounds. `tried`: after one under this reservation, which was
        not enough: somebody else has reserved the partition, or does not answer. `floor`: of the partition; if that has
        risen, names that the reservation knows of are gone, and the keys that come are such."""
        partition = self._partitions.get(target.partition)
        if partition is None:
            partition = self._partitions[target.partition] = _Partition()
        if partition.held is not None:
            partition.held.names.add(target.key)
            if partition.held.reserved is tried or floor > partition.held.floor:
                self._let_go(target.partition)
            return
        partition.created += 1
        if partition.created >= partition.enough and partition.asking is None and len(target.sets) == 1:
            partition.created = 0
            partition.asking = asyncio.create_task(self._ask(target, partition), name="reservation")

    def let_all_go(self) -> None:
        for number in tuple(self._held):
            self._let_go(number)

    async def close(self) -> None:
        asking = [partition.asking for partition in self._partitions.values() if partition.asking is not None]
        for task in asking:
            task.cancel()
        await asyncio.gather(*asking, return_exceptions=True)

    def _let_go(self, number: int) -> None:
        partition = self._partitions[number]
        held, partition.held = partition.held, None
        assert held is not None
        del self._held[number]
        self._names_bytes -= held.names.size
        has_paid = partition.served >= 2 * CREATIONS + held.looked_at // LOOKED_AT
        partition.enough = CREATIONS if has_paid else 2 * partition.enough
        partition.credit = partition.served // CREDITED

    async def _ask(self, target: Target, partition: _Partition) -> None:
        held: _Held | None = None
        try:
            async with self._slots:
                held = await self._reserve(target, partition.enough + partition.credit)
        except ObjstoreError as error:
            log.info("partition %d is not reserved: %s", target.partition, error)
        finally:
            partition.asking = None
        partition.created = partition.served = 0
        if held is None:
            partition.credit += partition.enough
            partition.enough *= 2
            return
        partition.held = held
        self._held[target.partition] = None
        self._names_bytes += held.names.size
        while self._names_bytes > NAMES_BYTES_MAX:
            self._let_go(next(iter(self._held)))

    async def _reserve(self, target: Target, created: int) -> _Held | None:
        """First the promise, then the names: what was accepted below the promise is among them."""
        up = self._peers.are_up(members(target.sets))
        nodes, _ = majority_first(target.sets, up, self._ballots.proposer)
        counts = await asyncio.gather(*(self._count(node, target.partition) for node in nodes))
        if max(counts) > LOOKED_AT * created or max(counts) - min(counts) > BEHIND_MAX:
            return None
        names = Names(max(counts))
        ballot = self._ballot()
        request = RegReserve(target.partition, target.tag, ballot.pack())
        for reply, _ in await asyncio.gather(*(self._peers.call(node, request) for node in nodes)):
            if isinstance(reply, RegRefused):
                self._refused = max(self._refused, Ballot.unpack(reply.ballot).time)
            if not isinstance(reply, RegState) or reply.full:
                return None
        self._ballots.observe(ballot)  # what is written under it is later
        floors = await asyncio.gather(*(self._look(node, target, names) for node in nodes))
        until_s = self._clock.monotonic() + AGE_MAX_S
        return _Held(target.tag, Promised(ballot, forgotten(max(floors))), names, until_s, sum(counts), max(floors))

    def _ballot(self) -> Ballot:
        """One that no write has. (Twice the same is refused, by one of each majority.)"""
        time = self._ballots.next(self._clock.wall_ms()).time - (BACK_MS << 16)
        return Ballot(max(time, self._refused + 1), self._ballots.proposer | RESERVED)

    async def _count(self, node: NodeId, partition: int) -> int:
        request = RegDigests([partition])
        reply, _ = await ask(self._peers, node, request, RegDigested, timeout_s=limits.RPC_TIMEOUT_S)
        return reply.counts[0]

    async def _look(self, node: NodeId, target: Target, names: Names) -> bytes:
        """Add all names that it has. Returns the floor as it is then, which covers those that it had before. StaleEpoch
        if it may have dropped them. Both are told as they were before a page was read: so one more is, at the end."""
        after, is_end = b"", False
        while True:
            request = RegPull(target.partition, after, limits.SCAN_RECORDS_MAX, ballots_only=True)
            page, _ = await ask(self._peers, node, request, RegPulled, timeout_s=limits.RPC_TIMEOUT_S)
            if page.fence > target.tag:
                raise StaleEpoch(f"it is fenced at {page.fence} on node {node}")
            for key in page.keys:
                names.add(key)
            if is_end:
                return page.floor
            after, is_end = page.keys[-1] if page.keys else after, not page.more
