"""Deleting the fragments of a blob, and of orphans no more than allowed. Who calls has the proof (INV-7).

Nodes are asked that have listed a copy or are likely to have one: in a small cluster that is all. Copies may lie
anywhere, so where a shard is not listed the first try goes to everybody. A copy that is missed is an orphan later.
So that this does not cost a message for each node and blob, what is deleted side by side goes together.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from statistics import median_low

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model.errors import InvalidRequest, ObjstoreError
from objstore.model.ids import BlobId, NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Clock
from objstore.repair.inventory import SEGMENT_BYTES, Inventory, segments_of
from objstore.wire.messages import FragDelete, FragErase, Ok

log = logging.getLogger(__name__)

DELETE_TIMEOUT_S = 10.0
BLOBS_AT_ONCE = 32  # of one object, which may have 10,000; nodes free their space before they answer
FRAGMENTS_PER_CALL = 4096
SLOW_TIMES = 2  # as long as most nodes of its batch has one taken that is slow,
SLOW_S = 0.05  # ... and so much on top
HOUR_S = 3600.0


class Breaker:
    """At most `limit` fragments within an hour. In memory: the next leader begins with an empty hour."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._done: deque[tuple[float, int]] = deque()
        self._sum = 0

    def allows(self, now: float, count: int) -> bool:
        while self._done and self._done[0][0] <= now - HOUR_S:
            self._sum -= self._done.popleft()[1]
        if self._sum + count > self._limit:
            return False
        self._done.append((now, count))
        self._sum += count
        return True


@dataclass(slots=True)
class _Batch:
    fragments: defaultdict[NodeId, list[bytes]] = field(default_factory=lambda: defaultdict(list))
    confirmed: set[NodeId] = field(default_factory=set)
    took_s: dict[NodeId, float] = field(default_factory=dict)
    is_over: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class _Lane:
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    next: _Batch | None = None


class Together:
    """One batch at a time; what is asked for meanwhile goes with the next. All of a batch hear of it in one turn of the
    loop, so that what they do next shares its messages too (`objstore.engine.batching`). As a batch waits for its
    last node, those who need one that was slow last time have batches of their own."""

    def __init__(self, calls: Calls, partition_of: Callable[[bytes], int]) -> None:
        """partition_of: a fragment."""
        self._calls = calls
        self._partition_of = partition_of
        self._fast_lane, self._slow_lane = _Lane(), _Lane()
        self._slow: set[NodeId] = set()

    async def erase(self, owed: Mapping[NodeId, Iterable[bytes]]) -> set[NodeId]:
        """Those of these nodes that have none of their fragments any more. The first of a batch sends it: if he is
        cancelled, the others hear of what was confirmed until then."""
        if not owed:
            return set()
        lane = self._fast_lane if self._slow.isdisjoint(owed) else self._slow_lane
        is_first = lane.next is None
        batch = lane.next = lane.next or _Batch()
        for node, fragments in owed.items():
            batch.fragments[node] += fragments
        if is_first:
            await self._send(lane, batch)
            await asyncio.sleep(0)  # as the others
        await batch.is_over.wait()
        return batch.confirmed.intersection(owed)

    async def _send(self, lane: _Lane, batch: _Batch) -> None:
        try:
            async with lane.turn:
                await asyncio.sleep(0)  # for others of this turn
                lane.next = None
                await in_parallel(len(batch.fragments), batch.fragments, partial(self._send_to, batch))
            limit_s = SLOW_TIMES * median_low(batch.took_s.values()) + SLOW_S
            self._slow.difference_update(batch.took_s)
            self._slow.update([node for node, took_s in batch.took_s.items() if took_s > limit_s])
        finally:
            lane.next = None if lane.next is batch else lane.next
            batch.is_over.set()

    async def _send_to(self, batch: _Batch, node: NodeId) -> None:
        fragments, now = batch.fragments[node], asyncio.get_running_loop().time
        began = now()
        try:
            for first in range(0, len(fragments), FRAGMENTS_PER_CALL):
                await self._erase(node, fragments[first : first + FRAGMENTS_PER_CALL])
        except ObjstoreError as error:
            log.info("node %s did not delete blobs, %s among them: %s", node, fragments[0][:16].hex(), error)
        else:
            batch.confirmed.add(node)
        batch.took_s[node] = now() - began

    async def _erase(self, node: NodeId, fragments: list[bytes]) -> None:
        try:
            await ask(self._calls, node, FragErase(b"".join(fragments)), Ok, timeout_s=DELETE_TIMEOUT_S)
        except InvalidRequest:  # an earlier release, which knows only of fragments of one partition
            parts: dict[int, list[bytes]] = {}
            for fragment in fragments:
                parts.setdefault(self._partition_of(fragment), []).append(fragment)
            for partition, some in parts.items():
                request = FragDelete(partition, b"".join(some))
                await ask(self._calls, node, request, Ok, timeout_s=DELETE_TIMEOUT_S)


class Deletion:
    def __init__(self, calls: Calls, inventory: Inventory, clock: Clock, per_hour: int) -> None:
        self.tripped = False
        self._calls = calls
        self._together = Together(calls, self._partition_of)
        self._inventory = inventory
        self._clock = clock
        self._breaker = Breaker(per_hour)
        self._gone_from: dict[BlobId, dict[NodeId, None]] = {}  # members that confirmed, of blobs not finished

    def _partition_of(self, fragment: bytes) -> int:
        found = FragmentId.unpack(fragment)
        return self._inventory.topology.partition_of_blob(found.blob, found.segment)

    def begun(self, blob: BlobId) -> bool:
        """Some node has confirmed."""
        return bool(self._gone_from.get(blob))

    def done(self, blob: BlobId) -> None:
        """Nothing names it any more."""
        self._gone_from.pop(blob, None)

    async def all(self, refs: Sequence[BlobRef]) -> bool:
        """Whether `blobs` names them all."""
        return len(await self.blobs(refs)) == len({ref.id for ref in refs})

    async def blobs(self, refs: Sequence[BlobRef]) -> set[BlobId]:
        """Those of which every node that is asked and not out has confirmed that it holds nothing."""
        gone: set[BlobId] = set()
        for first in range(0, len(refs), BLOBS_AT_ONCE):
            some = refs[first : first + BLOBS_AT_ONCE]
            gone |= await self._erase({ref.id: (list(segments_of(ref)), ref.k + ref.m) for ref in some})
        return gone

    async def orphan(self, blob: BlobId, segments: Sequence[bytes], shards: int) -> None:
        """Of which nobody has said that it may go: so if they are many, something may be wrong here."""
        if self._breaker.allows(self._clock.monotonic(), len(segments) * shards):
            await self._erase({blob: (segments, shards)})
        else:
            self.tripped = True

    async def _erase(self, wanted: Mapping[BlobId, tuple[Sequence[bytes], int]]) -> set[BlobId]:
        """As `blobs`. `wanted`: the segments of each, and how many shards these have."""
        confirmed = {blob: self._gone_from.setdefault(blob, {}) for blob in wanted}
        topology = self._inventory.topology
        known = set(topology.node_ids)
        members = known.difference(topology.map.newest.out)
        holders = {blob: self._holders(*what, is_first=not confirmed[blob]) for blob, what in wanted.items()}
        owed: dict[NodeId, list[BlobId]] = {}
        for blob, nodes in holders.items():
            for node in sorted(nodes.difference(confirmed[blob])):
                owed.setdefault(node, []).append(blob)
        fragments = {blob: _fragments(*what) for blob, what in wanted.items()}
        asked = {
            node: [fragment for blob in blobs for fragment in fragments[blob]]
            for node, blobs in owed.items()
            if node in known and self._calls.is_up(node)
        }
        for node in await self._together.erase(asked):
            for blob in owed[node]:
                confirmed[blob][node] = None
        return {blob for blob, nodes in confirmed.items() if holders[blob] & members <= nodes.keys()}

    def _holders(self, segments: Sequence[bytes], shards: int, *, is_first: bool) -> set[NodeId]:
        inventory, nodes = self._inventory, set[NodeId]()
        for segment in segments:
            copies = inventory.shards_listed(segment)
            if is_first and len({shard for shard, _ in copies}) < shards:
                return set(inventory.topology.node_ids)
            nodes.update(inventory.topology.likely_holders(inventory.partition_of(segment)))
            nodes.update([node for _, node in copies])
        return nodes


def _fragments(segments: Sequence[bytes], shards: int) -> list[bytes]:
    assert all(len(segment) == SEGMENT_BYTES for segment in segments)
    return [segment + bytes((shard,)) for segment in segments for shard in range(shards)]
