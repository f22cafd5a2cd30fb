"""Writing one segment: windows of stripes -> shards on distinct nodes, or on those that stand in for them.

It counts as stored when at least k+1 shards are durable; all k+m of them whenever enough nodes live (INV-5).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from math import ceil, inf
from typing import TypeAlias

from msgspec.structs import replace

from objstore.codec.envelope import EnvelopeHeader, encode_header, shape_of
from objstore.codec.erasure import INLINE_BYTES_MAX, Codec
from objstore.codec.stripes import SegmentShape
from objstore.codec.windows import Outgoing
from objstore.engine.admission import Ticket
from objstore.engine.convoys import Convoys
from objstore.engine.peers import LAST_TRY_S, Peers
from objstore.engine.placing import Placer
from objstore.engine.rebuilding import Job, Rebuilder
from objstore.engine.sinks import OPENING_S, PUT_TIMEOUT_S, Busy, OneShot, Route, Sink, Stream
from objstore.engine.types import Placed
from objstore.model import limits
from objstore.model.errors import DeadlineExceeded, InsufficientStorage, ObjstoreError, QuorumLost
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Buffer
from objstore.wire.messages import Ping

# Up to here an envelope is kept and sent whole, so that a handoff needs no rebuild: with k = 4, parts of 8 MiB.
ONE_SHOT_BYTES_MAX = 2 * limits.MIB + 64 * limits.KIB
HASH_INLINE_BYTES_MAX = 64 * limits.KIB  # up to here a thread costs more than the hashing itself
WINDOW_BYTES = 4 * limits.MIB  # of the body that are coded and sent at once, in whole stripes
WIDE_S = 0.25  # a window is wider as long as one passes in this time,
WIDE_SHARD_BYTES = 4 * limits.MIB  # ... up to so much for each node
CONVOY_BYTES_MAX = 2 * limits.MIB  # a larger segment waits for no others: it is worth a sync of its own
SECOND_CHANCE_S = 2.0  # how long a write looks for a node for a shard that found none, while members have leases
SECOND_CHANCE_PAUSE_S = 0.1
PROBE_S = 1.0  # a node that just failed shows first that it answers
LATE_S = 0.1  # it is noticed after twice this that the answer of a node is late
LEAST_S = 0.001  # is no time left: a timer need not move the clock by so little
SILENT_S = 0.3  # for an answer to the question whether it lives; on a busy machine that takes a while
PLACE_S = 20.0  # for one shard on one node: an answer that was lost is waited for much longer by repair

# Without enough nodes the error comes in time; with m that hang there is time for those that stand in.
assert max(OPENING_S, PUT_TIMEOUT_S) + SECOND_CHANCE_S <= limits.OPERATION_TIMEOUT_S

Digest: TypeAlias = Callable[[Buffer], object]  # is given the body, piece by piece


@dataclass(frozen=True, slots=True)
class BlobLabel:
    """What every envelope of the blob says of it, so that the index can be rebuilt from fragments alone."""

    cluster_id: str
    bucket: bytes
    bucket_name: str
    key: bytes
    created_ms: int
    about: dict[str, str]


def hash_into(cells: Iterable[Buffer], digest: Digest) -> None:
    for cell in cells:
        digest(cell)


class SegmentWriter:
    """One segment on its way to its nodes: add all its windows in order, and finish; close if any of it fails.

    `is_narrow`: memory is short; its first window is one stripe, and no shard of more than that is kept whole."""

    def __init__(
        self, peers: Peers, ref: BlobRef, segment: int, codec: Codec, label: BlobLabel, *, is_narrow: bool
    ) -> None:
        topology = peers.topology
        self._began = asyncio.get_running_loop().time()
        self._peers = peers
        self._ref = ref
        self._segment = segment
        self._codec = codec
        self._is_narrow = is_narrow
        self.partition = topology.partition_of_blob(ref.id, segment)
        self._header = EnvelopeHeader(
            cluster_id=label.cluster_id,
            bucket=label.bucket,
            bucket_name=label.bucket_name,
            key=label.key,
            blob=ref.id,
            blob_size=ref.size,
            segment=segment,
            shard=0,
            epoch=topology.epoch,
            codec=ref.codec,
            k=ref.k,
            m=ref.m,
            cell_size=ref.cell_size,
            segment_length=ref.segment_length(segment),
            created_ms=label.created_ms,
            about=label.about,
        )
        self.shape: SegmentShape = shape_of(self._header)
        self.stripe_bytes = ref.k * ref.cell_size
        owners, handoff = topology.data_owners(self.partition), partial(topology.handoff, self.partition)
        self._fits = partial(topology.fits, self.partition)
        placer = Placer(owners, handoff, peers.takes_data, peers.is_full, self._fits)
        if placer.owners_usable <= ref.k and sum(map(peers.takes_data, topology.node_ids)) <= ref.k:
            # So many do not die at once: more likely they cannot renew their leases.
            placer = Placer(owners, handoff, peers.may_take_data, peers.is_full, self._fits)
        if slow := peers.stragglers.writes.left_out(self._began):
            placer.relieve(slow)
        self.relieved = placer.relieved
        self._busy = Busy()
        self._fragments = [FragmentId(ref.id, segment, shard) for shard in range(ref.k + ref.m)]
        self._took_s: dict[NodeId, float] = {}
        route = Route(peers, placer, self.partition, self._busy, self._took_s)
        self._sinks = [self._sink(route, fragment) for fragment in self._fragments]
        self._adding: asyncio.Task[None] | None = None
        self._hashing: asyncio.Future[None] | None = None

    def _sink(self, route: Route, fragment: FragmentId) -> Sink:
        encoded = encode_header(replace(self._header, shard=fragment.shard))
        length = len(encoded) + self.shape.body_length(fragment.shard)
        is_kept = length <= ONE_SHOT_BYTES_MAX and not (self._is_narrow and self.shape.stripes > 1)
        return (OneShot if is_kept else Stream)(route, fragment, encoded, length)

    def windows(self, share: Callable[[], int | None]) -> Iterator[Outgoing]:
        """One after the other, to be filled with the body and added. `share`: bytes that a wide one may have now;
        None: no more than a stripe."""
        shape, sinks, now = self.shape, self._sinks, asyncio.get_running_loop().time
        prefixes = [sink.prefix for sink in sinks]
        first, width = 0, self.stripe_bytes if self._is_narrow else shape.length if all(prefixes) else WINDOW_BYTES
        while first < shape.stripes:
            stripes = range(first, min(first + ceil(width / self.stripe_bytes), shape.stripes))
            began = now()
            yield Outgoing(shape, stripes, prefixes, lambda shard, length: sinks[shard].buffer(length))
            first, prefixes = stripes.stop, [b""] * len(sinks)
            in_time = int(width * WIDE_S / max(now() - began, LEAST_S))
            if (most := share()) is None:
                width = self.stripe_bytes
            else:
                width = max(WINDOW_BYTES, min(in_time, most, shape.k * WIDE_SHARD_BYTES))

    async def add(self, windows: Outgoing, digest: Digest | None) -> None:
        """Hash, encode and queue what is in them. Returns while that is under way, once those before are through.

        QuorumLost when so few nodes are left that what they lack could not even be rebuilt, InsufficientStorage when
        it is for lack of room and too few are left to acknowledge: why take what cannot be stored?"""
        if self._adding is not None:
            await self._adding
        if self._hashing is not None:
            await self._hashing
        left = [sink.gave_up for sink in self._sinks].count(False)
        if left < self._ref.k or (left == self._ref.k and self._lacks_room()):
            raise self._too_few(left)
        if digest is not None and windows.size <= HASH_INLINE_BYTES_MAX:
            hash_into(windows.cells, digest)
        elif digest is not None:  # nodes need not wait for it
            self._hashing = asyncio.get_running_loop().run_in_executor(None, hash_into, windows.cells, digest)
        if windows.is_last:
            await self._queue(windows)
        else:
            self._adding = asyncio.create_task(self._queue(windows))

    async def _queue(self, windows: Outgoing) -> None:
        fragment = self._fragments.__getitem__
        if windows.size <= INLINE_BYTES_MAX[self._codec.name]:
            windows.seal(self._codec, fragment)
        else:
            await asyncio.get_running_loop().run_in_executor(None, windows.seal, self._codec, fragment)
        for sink, window in zip(self._sinks, windows.windows, strict=True):
            sink.put(window)
        if self._busy.sinks:
            await self._hurry(inf)

    async def drain(self) -> None:
        """Until the nodes have all that was added, or are given up."""
        if self._adding is not None:
            await self._adding
        for sink in self._sinks:
            sink.drain()
        await self._hurry(inf)

    async def finish(self, convoys: Convoys, ticket: Ticket) -> list[int]:
        """Make every shard durable; returns those that could not be. Raises when fewer than k+1 are, and in time."""
        loop = asyncio.get_running_loop()
        streams = Stream in map(type, self._sinks)  # those have taken their time already
        deadline = loop.time() + (SECOND_CHANCE_S if streams else limits.OPERATION_TIMEOUT_S)
        with convoys if self.shape.length <= CONVOY_BYTES_MAX else nullcontext() as leaving:
            if leaving is not None:
                await leaving
            absent = await self._finish_sinks(deadline)
        self._peers.stragglers.writes.compare(self._took_s, self._began, loop.time())
        if self._is_short(absent):  # those in line would learn it too late
            ticket.give_back()
        if absent:
            await self._second_chances(absent, deadline)
        if self._is_short(absent):
            raise self._too_few(len(self._sinks) - len(absent))
        used = [sink.node for shard, sink in enumerate(self._sinks) if shard not in absent]
        assert len(set(used)) == len(used) > self._ref.k, "INV-5: too few distinct nodes"
        if self._hashing is not None:
            await self._hashing
        return absent

    async def _finish_sinks(self, deadline: float) -> list[int]:
        """Shards that are not durable. From the deadline on nobody waits for stand-ins if they cannot save it;
        one that has answered, or a straggler, is waited for as he would have been with a shard of his own."""
        sinks, busy = self._sinks, self._busy.sinks
        for sink in sinks:
            sink.finish()
        await self._hurry(deadline)
        if busy:
            alive = (*self._took_s, *self.relieved)
            hoped = [shard for shard in busy if not sinks[shard].error or sinks[shard].node in alive]
            lost = [
                shard
                for shard, sink in enumerate(sinks)
                if shard not in hoped and (shard in busy or not sink.is_durable)
            ]
            if not self._is_short(lost):
                await self._busy.wait()
            for shard in sorted(busy):
                sinks[shard].stop()
        return [shard for shard, sink in enumerate(sinks) if not sink.is_durable]

    async def _hurry(self, deadline: float) -> None:
        """Returns when no sink is busy, or at the deadline.

        Where no more than m are left, and have taken twice as long as the others, their nodes may hang: those that do
        not say that they live are left, long before the time for a slow disk is over."""
        loop, late = asyncio.get_running_loop(), self._busy.sinks
        began, pause_s, were_few = loop.time(), LATE_S, False
        while (left_s := deadline - loop.time()) > LEAST_S:
            await self._busy.wait(min(pause_s, left_s))
            if not late:
                return
            are_few = len(late) <= self._ref.m
            if are_few and were_few and deadline - loop.time() > SILENT_S:
                asked = {sink.asked: sink for shard, sink in enumerate(self._sinks) if shard in late and sink.asked}
                patience_s = min(max(SILENT_S, pause_s), PROBE_S, deadline - loop.time())
                answering = await self._answering(list(asked), patience_s)
                for node, sink in asked.items():
                    if node not in answering and sink.asked == node:
                        sink.leave()
                        began = loop.time()  # the next one that it asks may hang too
            were_few, pause_s = are_few, max(LATE_S, loop.time() - began)

    def _is_short(self, absent: list[int]) -> bool:
        """Without these shards there would be too few to acknowledge."""
        return len(self._sinks) - len(absent) < self._ref.k + 1

    def _lacks_room(self) -> bool:
        return any(isinstance(sink.error, InsufficientStorage) for sink in self._sinks)

    def _too_few(self, durable: int) -> ObjstoreError:
        for sink in self._sinks:
            if isinstance(sink.error, InsufficientStorage):
                return sink.error
        return QuorumLost(
            f"{durable} of {len(self._sinks)} shards could be stored, {self._ref.k + 1} are needed; "
            f"last reason: {next((sink.error for sink in self._sinks if sink.error), 'no node is left')}"
        )

    async def _second_chances(self, absent: list[int], deadline: float) -> None:
        """Place shards that found no node, on any member that has a lease and holds none of this segment yet.

        A node that is back after a failure is not known to be at once; an acknowledged write must not lack a shard
        for that. Takes what it places out of `absent`; ends when no member is left to try, or in time: at the
        deadline while there are too few shards, else once this has been tried for SECOND_CHANCE_S."""
        loop = asyncio.get_running_loop()
        patience, last_try = loop.time() + SECOND_CHANCE_S, loop.time() + LAST_TRY_S

        def left_s() -> float:
            if self._is_short(absent) and all(map(self._peers.is_gone, self._free(absent))):
                return min(deadline, patience, last_try) - loop.time()
            return (min(deadline, patience) if self._is_short(absent) else patience) - loop.time()

        while (free := self._free(absent)) and left_s() > 0:
            holding, is_short = self._holding(absent), self._is_short(absent)
            fitting = [node for node in free if self._fits(node, holding)]
            awaited = free if is_short else fitting or free
            free = await self._answering(free, min(PROBE_S, left_s()), len(absent), awaited)
            free.sort(key=fitting.__contains__, reverse=True)
            owners = self._peers.topology.data_owners(self.partition)
            for shard in tuple(absent):
                free.sort(key=owners[shard].__ne__)  # its own node first; the order of the rest stays
                while free and shard in absent and left_s() > 0:
                    if await self._place(shard, free.pop(0), absent):
                        absent.remove(shard)
            if all(isinstance(self._sinks[shard].error, InsufficientStorage) for shard in absent):
                return
            await asyncio.sleep(SECOND_CHANCE_PAUSE_S)

    async def _answering(
        self, nodes: list[NodeId], timeout_s: float, enough: int = 0, among: Collection[NodeId] = ()
    ) -> list[NodeId]:
        """Those that answer now: making a shard anew on one that hangs would take far too long. Without waiting for
        others where `enough` of those `among` them do."""

        async def ask(node: NodeId) -> NodeId | None:
            try:
                await self._peers.call(node, Ping(), timeout_s=timeout_s)
            except ObjstoreError:
                return None
            return node

        tasks = [asyncio.create_task(ask(node)) for node in nodes]
        found: set[NodeId | None] = set()
        try:
            for answer in asyncio.as_completed(tasks):
                found.add(await answer)
                if among and len(found.intersection(among)) == min(enough, len(among)):
                    break
        finally:
            for task in tasks:
                task.cancel()
        return [node for node in nodes if node in found]

    def _holding(self, absent: list[int]) -> list[NodeId]:
        return [sink.node for shard, sink in enumerate(self._sinks) if shard not in absent and sink.node]

    def _free(self, absent: list[int]) -> list[NodeId]:
        """Members that hold no shard of this segment, in handoff order: those with a lease; while there are too few
        shards all of them, since on a machine out of breath a lease ends before its holder does."""
        topology = self._peers.topology
        holding = self._holding(absent)
        order = (*topology.data_owners(self.partition), *topology.handoff(self.partition, holding))
        everybody = self._is_short(absent)
        peers = self._peers
        free = [
            node
            for node in order
            if node not in holding and (everybody or (peers.has_lease(node) and not peers.is_full(node)))
        ]
        return free if absent else []

    async def _place(self, shard: int, node: NodeId, absent: list[int]) -> bool:
        """One shard on one node: sent again if it was kept, else made anew from those that are durable."""
        sink = self._sinks[shard]
        holders = {s: (other.node,) for s, other in enumerate(self._sinks) if s not in absent and other.node}
        job = Job(self._ref, self._segment, self.partition, holders, rebuild=(Placed(shard, node),))
        try:
            async with asyncio.timeout(PLACE_S):
                if isinstance(sink, OneShot):
                    await sink.offer(node)
                else:
                    peers = self._peers
                    await Rebuilder(peers, peers.buffer_for, peers.stragglers.reads, backfill=False).run(job)
        except TimeoutError:
            sink.error = DeadlineExceeded(f"node {node} did not take a shard within {PLACE_S:g} s")
            return False
        except ObjstoreError as error:
            sink.error = error
            return False
        sink.node = node
        return True

    def forget_errors(self) -> None:
        """They hold frames that hold them, and windows: those would stay until somebody looks for cycles."""
        for sink in self._sinks:
            sink.error = None

    async def close(self) -> None:
        """Drop whatever is not durable; never raises for a node's failure."""
        for sink in self._sinks:
            sink.stop()
        if self._hashing is not None:
            self._hashing.cancel()
        if self._adding is not None:
            self._adding.cancel()
            await asyncio.gather(self._adding, return_exceptions=True)
            self._adding = None  # its error holds this
