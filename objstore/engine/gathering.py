"""Bytes of one segment: verified cells from the nodes that hold them, decoded where some are late, lost or wrong.

A byte leaves this module only after the checksum of its cell was verified (INV-10); a cell's checksum is bound to
its fragment and stripe, so bytes from a wrong place never verify. Data shards are read directly when they all
answer; the first failure or a late answer asks further shards, and any k of them decode. A node that is behind
with earlier reads is left out from the start (`backlog`).

A range that begins or ends within a stripe needs fewer cells of some shards than of others, and asks only for those.
Decoding takes all stripes of k shards: a shard that came *narrow* never counts for it, and is a spare like any other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from functools import partial

from objstore.codec.erasure import INLINE_BYTES_MAX, get_codec
from objstore.codec.stripes import CellRange, SegmentShape, pad, shape_for
from objstore.codec.windows import open_window, window_length
from objstore.engine.admission import Ticket
from objstore.engine.backlog import Backlog
from objstore.engine.peers import Peers
from objstore.engine.tasks import Bell
from objstore.model import limits
from objstore.model.errors import Corrupt, DeadlineExceeded, ObjstoreError, QuorumLost
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Buffer
from objstore.wire.messages import FragLocate, FragLocated, FragRead, Reply

HEDGE_S = 0.15  # a shard later than this gets company from parity; the first has so long for each HEDGE_BYTES
HEDGE_BYTES = 4 * limits.MIB  # of object data
HEDGE_USUAL = 3.0  # none is late before so many usual times, as on a full network more would come later still;
USUAL_MAX_S = 2.0  # but no longer than this
READ_TIMEOUT_S = 4.0
LOCATE_TIMEOUT_S = 2.0
LOOKS_MAX = 7  # times nodes are asked where the shards of a segment are, before it counts as unreadable
LOOKS_HOPELESS = 2  # ... where too many of them are on nodes that are gone
LOOK_AGAIN_S = 0.2  # pause before the second look, twice that before the third: 4.2 s in all
NARROW_SHARE = 0.8  # of the cells: a range that needs more of them saves too little to risk asking twice

Cells = dict[int, dict[int, memoryview]]  # by shard and stripe


class SegmentSource:
    """One segment as seen by one read: where its shards are, and which holders have failed."""

    def __init__(
        self,
        peers: Peers,
        backlog: Backlog,
        report_corrupt: Callable[[NodeId, FragmentId], None],
        ref: BlobRef,
        segment: int,
    ) -> None:
        topology = peers.topology
        self.backlog = backlog
        self._report_corrupt = report_corrupt
        self._peers = peers
        self.ref = ref
        self.segment = segment
        self.shape = shape_for(ref.segment_length(segment), ref.k, ref.m, ref.cell_size)
        self._partition = topology.partition_of_blob(ref.id, segment)
        owners = topology.data_owners(self._partition)
        self._holders: dict[int, list[NodeId]] = {shard: [node] for shard, node in enumerate(owners)}
        self.in_trouble: asyncio.Future[None] = asyncio.get_running_loop().create_future()  # it has to look for shards
        self._failed: set[tuple[int, NodeId]] = set()  # shards a holder did not give
        self._corrupt: set[tuple[int, NodeId]] = set()  # ... because they did not verify

    async def read(self, offset: int, length: int, ticket: Ticket) -> list[Buffer]:
        """Bytes [offset, offset+length) of the segment, as buffers in order. The ticket goes if shards lack."""
        ranges = self.shape.covering(offset, length)
        stripes = range(ranges[0].stripe, ranges[-1].stripe + 1)
        wanted = _wanted(ranges, stripes)
        got, narrow = await self._gather(wanted, stripes, ticket)
        cells = narrow | got
        if missing := [shard for shard in wanted if shard not in cells]:
            cells |= await decoded(self.ref, self.shape, got, missing, stripes)
        return [cells[shard][stripe][start : start + count] for stripe, shard, start, count in ranges]

    async def _gather(self, wanted: Mapping[int, range], stripes: range, ticket: Ticket) -> tuple[Cells, Cells]:
        """Shards with all `stripes`, and narrow ones: together what is wanted, or else there are k of the former."""
        k, loop = self.ref.k, asyncio.get_running_loop()
        asking = _Asking(self, self._peers, wanted, stripes)
        got, narrow, pending = asking.got, asking.narrow, asking.pending
        looks, deadline = 0, loop.time() + limits.OPERATION_TIMEOUT_S
        try:
            chosen = self._quickest(wanted, stripes, loop.time())
            up = {shard: nodes for shard in chosen if any(map(self._peers.is_up, nodes := self.candidates(shard)))}
            asking.is_degraded, is_direct = len(up) < len(chosen), up.keys() == wanted.keys()
            for shard, nodes in up.items():
                asking.launch(shard, nodes, wanted[shard] if is_direct else stripes)
            if asking.is_degraded:
                asking.launch_spares(k - len(pending))
            while not asking.has_enough:
                late = await asking.wait() if pending else False
                if asking.has_enough or not (late or asking.is_degraded or not pending):
                    continue
                short = asking.launch_spares(k - len(got) - (0 if late else len(pending)))
                if short > 0 and looks < self._looks_max() and loop.time() < deadline:
                    # shards are not where they should be, or are on the move: ask who has them, then again
                    if not self.in_trouble.done():
                        self.in_trouble.set_result(None)
                    if len(got) + sum([any(map(self._peers.is_up, self.candidates(s))) for s in pending]) < k:
                        ticket.give_back()  # they are not just late: reads of other objects need not wait for this
                    await asking.unless_enough(self._look(looks, asking))
                    looks += 1
                    asking.tried = {*got, *pending}
                elif not pending or (loop.time() >= deadline and asking.is_hopeless):
                    raise QuorumLost(self._why_unreadable(got))
        finally:
            asking.close()
        return got, narrow

    async def _look(self, looks: int, asking: _Asking) -> None:
        """After so many in vain. The first asks only who has a lease; what this process knows of leases may be out of
        date, above all while the coordinator is away. Nodes that are unlikely to have a shard may be hundreds: they are
        asked if the others have too few or are slow to say, never for shards that are only late."""
        if looks:
            await asyncio.sleep(LOOK_AGAIN_S * looks)
        topology = self._peers.topology
        nodes = [node for node in topology.node_ids if looks or self._peers.has_lease(node)]
        likely = {*topology.likely_holders(self._partition), *topology.former_holders(self._partition)}
        if looks and asking.is_degraded:
            likely.update(nodes)
        first = asyncio.create_task(self._locate_all([node for node in nodes if node in likely]))
        try:
            await asyncio.wait([first], timeout=HEDGE_S if asking.is_degraded else None)
            if asking.is_degraded and (not first.done() or len(first.result()) < self.ref.k):
                await self._locate_all([node for node in nodes if node not in likely])
            await first
        finally:
            first.cancel()

    def _looks_max(self) -> int:
        is_gone = self._peers.is_gone
        hoped = [shard for shard, nodes in self._holders.items() if not all(map(is_gone, nodes))]
        return LOOKS_MAX if len(hoped) >= self.ref.k else LOOKS_HOPELESS

    def _quickest(self, wanted: Mapping[int, range], stripes: range, now: float) -> Collection[int]:
        """Those, or where k are needed anyway, parity in place of such as would be later by more than HEDGE_S.
        Narrow ones must be unusually late besides: parity takes up to twice the bytes, of a network that is full."""
        k, slow = self.ref.k, self.slow(now)

        def owed_s(node: NodeId) -> float:
            return self.backlog.seconds(node, now) + 2 * HEDGE_S * (node in slow)

        if len(wanted) < k or all([owed_s(self._holders[shard][0]) <= HEDGE_S for shard in wanted]):
            return wanted
        parity_s = HEDGE_S + self.patience_s() * any([its != stripes for its in wanted.values()])
        waits = [
            (owed_s(nodes[0]) + parity_s * (shard >= k), shard)
            for shard in self._holders
            if (nodes := list(filter(self._peers.is_up, self.candidates(shard))))
        ]
        return [shard for _, shard in sorted(waits)[:k]] if len(waits) >= k else wanted

    def slow(self, now: float) -> list[NodeId]:
        """With shards, or with whatever they are asked."""
        return self.backlog.stragglers.left_out(now) + self._peers.probes.slow()

    def patience_s(self) -> float:
        """A shard that takes longer is unusual."""
        usual_s = self.backlog.usual_s([nodes[0] for nodes in self._holders.values()], self.ref.k)
        return min(HEDGE_USUAL * usual_s, USUAL_MAX_S)

    def candidates(self, shard: int) -> list[NodeId]:
        """Who may have it."""
        return [node for node in self._holders.get(shard, ()) if (shard, node) not in self._failed]

    def note_failure(self, shard: int, node: NodeId, error: ObjstoreError) -> None:
        self._failed.add((shard, node))
        if isinstance(error, Corrupt):
            self._report_corrupt(node, FragmentId(self.ref.id, self.segment, shard))
            self._corrupt.add((shard, node))

    async def _locate_all(self, nodes: Sequence[NodeId]) -> set[int]:
        """Ask which shards they have; returns these, but for such as did not verify."""
        request, found = FragLocate(self.ref.id, self.segment), set()
        answers = await asyncio.gather(*(self._locate(node, request) for node in nodes))
        for node, shards in zip(nodes, answers, strict=True):
            for shard in shards:
                holders = self._holders.setdefault(shard, [])
                if node not in holders:
                    holders.append(node)
                if (shard, node) not in self._corrupt:
                    self._failed.discard((shard, node))
                    found.add(shard)
        return found

    async def _locate(self, node: NodeId, request: FragLocate) -> list[int]:
        try:
            reply, _ = await self._peers.call(node, request, timeout_s=LOCATE_TIMEOUT_S)
        except ObjstoreError:
            return []
        assert isinstance(reply, FragLocated), reply
        return reply.shards

    def _why_unreadable(self, got: Mapping[int, object]) -> str:
        ref = self.ref
        return (
            f"segment {self.segment} of blob {ref.id.hex()}: {len(got)} of {ref.k + ref.m} shards are readable now, "
            f"{ref.k} are needed; bring nodes back (objstore status)"
        )


async def decoded(ref: BlobRef, shape: SegmentShape, got: Cells, want: Sequence[int], stripes: range) -> Cells:
    """These stripes of the wanted shards, from those of k others."""
    codec = get_codec(ref.codec, ref.k, ref.m)

    def work() -> Cells:
        out: Cells = {shard: {} for shard in want}
        for stripe in stripes:
            length = shape.coding_length(stripe)
            cells = {shard: pad(column[stripe], length) for shard, column in got.items()}
            for shard, cell in codec.rebuild(cells, want).items():
                out[shard][stripe] = memoryview(cell)[: shape.cell_length(shard, stripe)]
        return out

    if sum(map(shape.stripe_length, stripes)) <= INLINE_BYTES_MAX[codec.name]:
        return work()
    return await asyncio.get_running_loop().run_in_executor(None, work)


def _wanted(ranges: Sequence[CellRange], stripes: range) -> dict[int, range]:
    """By shard, the stripes to ask for."""
    shards = sorted({piece.shard for piece in ranges})
    if len(ranges) > NARROW_SHARE * len(shards) * len(stripes):
        return dict.fromkeys(shards, stripes)
    first, last = ranges[0].shard, ranges[-1].shard
    return {shard: range(stripes.start + (shard < first), stripes.stop - (shard > last)) for shard in shards}


class _Asking:
    """Cells of some stripes, shard by shard as they come. Answers are verified where they arrive, in no task."""

    def __init__(self, source: SegmentSource, peers: Peers, wanted: Collection[int], stripes: range) -> None:
        self._source = source
        self._peers = peers
        self._wanted = frozenset(wanted)
        self._stripes = stripes
        self._hedge_s = HEDGE_S * max(1, len(self._stripes) * source.ref.k * source.ref.cell_size // HEDGE_BYTES)
        self._bell = Bell()
        self._now = asyncio.get_running_loop().time
        self._began = self._now()
        self._unusual_at = self._began + source.patience_s()
        self._went_on = 0.0  # when the wait began, or a shard came since
        self._has_news = False  # there is something to decide: enough has come, or a shard failed
        self._owed = 0  # answers, also those that are no longer of use
        self._took_s: dict[NodeId, float] = {}
        self._lengths: set[int] = set()  # that were asked for: only about equal work tells who is slow
        self.got: Cells = {}
        self.narrow: Cells = {}
        self.pending: set[int] = set()  # answers for other shards are dropped
        self.tried: set[int] = set()
        self.is_degraded = False  # a shard was not to be had
        self.has_enough = False

    @property
    def is_hopeless(self) -> bool:
        """Even with all that are under way, which on a full network may take long."""
        hoped = {*self.got, *self.narrow, *self.pending}
        return len(hoped) < self._source.ref.k and not hoped >= self._wanted

    def launch(self, shard: int, nodes: list[NodeId], stripes: range) -> None:
        """Its candidates, one at least, are asked one after the other."""
        self.tried.add(shard)
        self.pending.add(shard)
        self._ask(shard, self._peers.up_first(nodes) if len(nodes) > 1 else nodes, stripes)

    def launch_spares(self, count: int) -> int:
        """Returns how many it lacks."""
        source = self._source
        left = [s for s in range(source.ref.k + source.ref.m) if s not in self.tried and source.candidates(s)]
        is_up, slow = self._peers.is_up, source.slow(self._now())
        first = {shard: source.candidates(shard)[0] for shard in left}
        chosen = sorted(left, key=lambda s: (not is_up(first[s]), first[s] in slow))[: max(0, count)]
        for shard in chosen:
            self.launch(shard, source.candidates(shard), self._stripes)
        return count - len(chosen)

    async def wait(self) -> bool:
        """Until something is to be decided. True: no shard has come in time."""
        self._went_on = self._now()
        while not self._has_news:
            pending = len(self.pending)
            await self._bell.wait(max(self._went_on + self._hedge_s, self._unusual_at) - self._now())
            if len(self.pending) == pending and not self._has_news:
                return True
        self._has_news = False
        return False

    async def unless_enough(self, work: Coroutine[None, None, None]) -> None:
        """It is given up when enough has come: it may be waiting for a node that hangs."""
        task = asyncio.create_task(work)
        task.add_done_callback(lambda _: self._bell.ring())
        try:
            while not task.done():
                if self.has_enough:
                    return
                await self._bell.wait()
            task.result()
        finally:
            task.cancel()

    def close(self) -> None:
        """A node that is late holds this until its time is over, and must not hold the cells of all others with it."""
        self.pending.clear()
        self.got, self.narrow = {}, {}

    def _ask(self, shard: int, nodes: list[NodeId], stripes: range) -> None:
        source = self._source
        fragment = FragmentId(source.ref.id, source.segment, shard)
        offset, length = source.shape.cell_offset(stripes.start), window_length(source.shape, shard, stripes)
        self._owed += 1
        self._lengths.add(length)
        told = partial(self._told, fragment, stripes, nodes[1:], source.backlog.begin(nodes[0], self._now()))
        self._peers.send(nodes[0], FragRead(fragment.pack(), offset, length), b"", told, timeout_s=READ_TIMEOUT_S)

    def _note_time(self, node: NodeId, number: int, reply: Reply | ObjstoreError) -> None:
        backlog, now, came = self._source.backlog, self._now(), not isinstance(reply, ObjstoreError)
        took_s = backlog.end(node, number, now, came=came)
        if came or isinstance(reply, DeadlineExceeded):
            self._took_s[node] = took_s
        self._owed -= 1
        if not self._owed and max(self._lengths) <= 2 * min(self._lengths):
            backlog.stragglers.compare(self._took_s, self._began, now)

    def _told(
        self,
        fragment: FragmentId,
        stripes: range,
        others: list[NodeId],
        number: int,
        node: NodeId,
        reply: Reply | ObjstoreError,
        payload: Buffer,
    ) -> None:
        shard, source = fragment.shard, self._source
        self._note_time(node, number, reply)
        if shard not in self.pending:
            return
        came = self.got if stripes == self._stripes else self.narrow
        if isinstance(reply, ObjstoreError):
            source.note_failure(shard, node, reply)
        else:
            try:
                came[shard] = dict(enumerate(open_window(fragment, source.shape, stripes, payload), stripes.start))
            except Corrupt as error:
                source.note_failure(shard, node, error)
        if shard not in came and others:
            self._ask(shard, others, stripes)
            return
        self.pending.remove(shard)
        if came is self.narrow:
            self.tried.remove(shard)
        self._went_on, hedge_s = self._now(), self._hedge_s
        if shard in came:  # so long it takes one that does not hang
            self._hedge_s = min(hedge_s, max(HEDGE_S, self._went_on - self._began))
        self.is_degraded |= shard not in came
        self.has_enough = len(self.got) >= source.ref.k or {*self.got, *self.narrow} >= self._wanted
        self._has_news |= self.has_enough or self.is_degraded or not self.pending
        if self._has_news or self._hedge_s < hedge_s:
            self._bell.ring()
