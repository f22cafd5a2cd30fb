"""Which segments are worked on, how many at once, and what becomes of those that fail.

Takes segments from the inventory's agenda in its order. One that fails waits longer each time and never holds up the
others; one that cannot be helped now (waiting for a node, no place for a shard, too few shards) is parked until nodes
or layout change, and is no failure meanwhile. Moves of what is whole (a rebalance) begin only when nothing is rebuilt
or about to be; what cannot be helped, or fails on and on, does not hold them up, or a drain would never end. Trims are
kept apart: they run between two looks of the surveyor only, so that no listing sees a copy gone before it has seen
the other one.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import NamedTuple, Protocol

from objstore.engine.calls import in_parallel
from objstore.engine.rebuilding import Job, Rebuilder, Stored
from objstore.engine.types import Trimmed
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BlobId, NodeId
from objstore.model.survey import Kind
from objstore.ports import Clock, Random
from objstore.pulse import pause_until
from objstore.repair.inventory import Inventory
from objstore.repair.pace import Pace, Work
from objstore.repair.parking import Parked
from objstore.repair.planner import SegmentPlan, plan_segment
from objstore.repair.settings import RepairSettings
from objstore.repair.slices import give_way
from objstore.repair.tally import Harm, Left

log = logging.getLogger(__name__)

TICK_S = 0.1
RESTING_TICK_S = 0.5  # while nothing is to be done
RETRY_S = 1.0  # after the first failure, doubled per failure
RETRY_MAX_S = 60.0
FAILED_AFTER = 8  # attempts, after which an item counts as failed (and is still retried)
REFILL_AT = 0.25  # of the small jobs are left when more begin: together, so that nodes wake and sync once for many
SET_ASIDE_MAX = 32  # segments passed over because their node has enough to do
PLANNED_AT_ONCE = 50  # in a slice
FAILURES_AT_ONCE = 1000  # looked at in a turn, which follows each job: a node that fails writes makes tens of thousands
TRIMS_PER_ROUND = 1024
TRIMS_PER_STEP = 32  # beside clients
TRIM_ALONE_S = 0.25  # then the next step begins beside it: a node that hangs holds up no others
TRIMS_S = 5.0  # after so long a round begins no more: the survey waits for it, and their node may hang
HOLDS_UP_MOVES = 3  # attempts: who failed more often no longer keeps a rebalance waiting


@dataclass(frozen=True, slots=True)
class Failure:
    attempts: int
    again_at: float
    error: str


class Silence(NamedTuple):
    """Members that do not answer but are not given up, and those of them that are not even down. And members that are
    full: nothing is moved there; and those of them that take no rebuilt shards either."""

    silent: frozenset[NodeId] = frozenset()
    late: frozenset[NodeId] = frozenset()
    full: frozenset[NodeId] = frozenset()
    closed: frozenset[NodeId] = frozenset()


class Hopeless(NamedTuple):
    """What has too few readable shards."""

    objects: int = 0  # and parts of uploads
    rescuers: frozenset[NodeId] = frozenset()  # nodes that do not answer now and may make some of them readable


class Books(Protocol):
    """Who is told of what was done."""

    def moved(self, kind: Kind, traffic: float, written: int) -> None: ...

    def finished(self, kind: Kind, traffic: float, held_s: float, stored: Sequence[Stored]) -> None: ...

    def failed(self, kind: Kind) -> None: ...


@dataclass(frozen=True, slots=True)
class _Running:
    job: Job
    kind: Kind
    work: Work
    scale: float  # bytes read and written per byte written
    margin: int  # losses that the segment survives now
    weight: float  # see Pace.weight_of_job


_Trim = tuple[bytes, Job, Trimmed, Callable[[], Awaitable[None]]]  # the segment, ..., what deletes the copy


class Dispatcher:
    def __init__(
        self,
        rebuilder: Rebuilder,
        inventory: Inventory,
        clock: Clock,
        random: Random,
        settings: RepairSettings,
        pace: Pace,
        books: Books,
        silence: Callable[[], Silence],
    ) -> None:
        self.failures: dict[bytes, Failure] = {}
        self.paused = False
        self.rebalance_paused = False
        self._rebuilder = rebuilder
        self._inventory = inventory
        self._clock = clock
        self._random = random
        self._settings = settings
        self._pace = pace
        self._books = books
        self._ask_silence = silence
        self._silence = Silence()  # as of the last turn of the event loop: the inventory's nodes may change in any
        self._seen: tuple[int, Silence] | None = None
        self._parking = inventory.parking
        self._first: dict[bytes, None] = {}  # segments that an operator asked for
        self._rescuers: dict[bytes, frozenset[NodeId]] = {}  # by hopeless segment
        self._unseen: list[bytes] = []  # failures whose turn to be looked at is still to come
        self._holding_up: set[bytes] = set()  # failures that keep a rebalance waiting
        self._running: dict[bytes, _Running] = {}
        self._trims: dict[bytes, NodeId] = {}  # by segment: one who has a surplus copy
        self._load = 0.0  # the weight of all jobs,
        self._writes: defaultdict[NodeId, float] = defaultdict(float)  # ... and of those that write to a node
        self._to_end = 0.0  # small jobs, before more begin
        self._wake = asyncio.Event()

    # --- what is told and asked ---

    @property
    def in_work(self) -> int:
        return len(self._running)

    @property
    def only_moves(self) -> bool:
        return bool(self._running) and all(one.kind == "rebalance" for one in self._running.values())

    @property
    def in_flight(self) -> Left:
        """What jobs that go on have done already."""
        written = [(one.work.written, one.scale) for one in self._running.values()]
        return Left(0, sum(size for size, _ in written), round(sum(size * scale for size, scale in written)))

    def parked(self) -> tuple[Counter[Parked], Left]:
        """How many of each, and what would be to be done about those that are damaged."""
        return +self._parking.counts, self._parking.left

    @property
    def full(self) -> frozenset[NodeId]:
        """Members that something may be parked for."""
        return self._silence.full

    def why_parked(self, segment: bytes) -> Parked | None:
        return self._parking.why(segment)

    def rescuers_of(self, segment: bytes) -> frozenset[NodeId]:
        return self._rescuers.get(segment, frozenset())

    def is_running(self, segment: bytes) -> bool:
        return segment in self._running

    def hurry(self, blobs: Collection[BlobId]) -> None:
        """Try everything again at once, segments of these blobs before all others."""
        now = self._clock.monotonic()
        for segment, failure in self.failures.items():
            self.failures[segment] = Failure(failure.attempts, now, failure.error)
        self._seen = None
        for segment in self._inventory.flaws if blobs else ():
            if BlobId(segment[:16]) in blobs:
                self._unpark(segment)
                self._first[segment] = None
                self._push(segment)
        self._wake.set()

    def hopeless(self) -> Hopeless:
        found = [segment for segment in self._rescuers if segment in self._inventory.flaws]
        users = {key for segment in found for key in self._inventory.users_of(BlobId(segment[:16]))}
        return Hopeless(len(users), frozenset().union(*{self._rescuers[segment] for segment in found}))

    # --- rebuilds and moves ---

    async def work(self) -> None:
        """Until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                self._wake.clear()
                await self._look_again()
                self._pace.step(self._margin())
                if not self.paused:
                    await self._fill(group)
                rests = not (self._running or self._inventory.flaws or self._unseen)
                await pause_until(self._wake, RESTING_TICK_S if rests else TICK_S)

    async def _look_again(self) -> None:
        """Bring back what was parked when nodes or layout have changed, and failures whose pause is over."""
        self._silence = self._ask_silence()
        seen = (self._inventory.generation, self._silence)
        if seen != self._seen:
            self._seen = seen
            self._rescuers = {}
            for done, segment in enumerate(self._parking.release()):
                self._push(segment)
                if done % 1000 == 999:
                    await give_way()
        now = self._clock.monotonic()
        self._unseen = self._unseen or list(self.failures)
        for segment in self._unseen[-FAILURES_AT_ONCE:]:
            failure = self.failures.get(segment) if segment in self._inventory.flaws else None
            self._note(segment, failure)
            if failure is not None and failure.again_at <= now and segment not in self._running:
                self._push(segment)
        del self._unseen[-FAILURES_AT_ONCE:]

    def _note(self, segment: bytes, failure: Failure | None) -> None:
        """None: it is no failure any more."""
        if failure is None:
            self.failures.pop(segment, None)
        else:
            self.failures[segment] = failure
        if failure is not None and failure.attempts < HOLDS_UP_MOVES and self._harm(segment) is Harm.DAMAGED:
            self._holding_up.add(segment)
        else:
            self._holding_up.discard(segment)

    def _push(self, segment: bytes) -> None:
        flaw = self._inventory.flaws.get(segment)
        if flaw is not None:
            self._inventory.agenda.push(segment, 0 if segment in self._first else flaw.rank)

    def _margin(self) -> int | None:
        """Losses that what is being repaired survives, at least; None: nothing is."""
        return min((one.margin for one in self._running.values() if one.kind == "repair"), default=None)

    def _may_move(self) -> bool:
        """Whether a rebalance may go on: nothing on the agenda comes before it, this is asked when it is next."""
        if self.rebalance_paused or self._parking.counts[Parked.WAITING] or self._holding_up:
            return False
        return (not self._running or self.only_moves) and self._load < max(1, self._settings.jobs // 2)

    def _harm(self, segment: bytes) -> Harm:
        flaw = self._inventory.flaws.get(segment)
        return flaw.harm if flaw is not None else Harm.NONE

    async def _fill(self, group: asyncio.TaskGroup) -> None:
        aside: list[bytes] = []
        planned = 0
        self._silence = self._ask_silence()
        while self._load < self._settings.jobs and len(aside) < SET_ASIDE_MAX:
            segment = self._inventory.agenda.pop()
            if segment is None:
                break
            planned += 1
            if planned % PLANNED_AT_ONCE == 0:
                await give_way()
                self._silence = self._ask_silence()
            failure = self.failures.get(segment)
            is_whole = segment not in self._inventory.flaws  # since a moment ago
            if is_whole or segment in self._running or (failure and failure.again_at > self._clock.monotonic()):
                continue
            if self._harm(segment) is Harm.MISPLACED and not self._may_move():
                is_first = segment in self._first
                self._first.pop(segment, None)
                self._push(segment)
                if is_first:
                    continue
                break  # behind it there are only others like it
            job = self._job(segment)
            if job is None:
                continue
            if any(self._writes[node] >= self._settings.jobs_per_node for node in _targets(job)):
                aside.append(segment)
                continue
            self._first.pop(segment, None)
            running = self._running[segment] = self._begin(segment, job)
            self._weigh(job, running.weight)
            group.create_task(self._run(segment, running))
        for segment in aside:
            self._push(segment)
        self._to_end = (1 - REFILL_AT) * sum([one.weight < 1 for one in self._running.values()])

    def _plan(self, segment: bytes) -> tuple[SegmentPlan, Job] | None:
        view = self._inventory.view(segment, *self._silence)
        blob = self._inventory.blob(segment)
        if view is None or blob is None:
            return None
        partition = self._inventory.partition_of(segment)
        plan = plan_segment(view, partial(self._inventory.topology.handoff, partition))
        number = int.from_bytes(segment[16:], "big")
        return plan, Job(blob, number, partition, view.holders, plan.rebuild, plan.move)

    def _job(self, segment: bytes) -> Job | None:
        """What to do now; None parks the segment, or leaves it to the trims."""
        self._unpark(segment)
        found = self._plan(segment)
        if found is None:
            return None
        plan, job = found
        if plan.trim:
            self._trims[segment] = plan.trim[0].extra
        if plan.rebuild:
            return replace(job, move=())  # redundancy comes first
        if plan.move:
            return job
        if plan.hopeless:
            self._rescuers[segment] = self._inventory.rescuers(segment)
        if (why := _why_not(plan)) is not None:
            self._parking.park(segment, why, self._inventory.flaws[segment])
            if self._seen != (self._inventory.generation, self._silence):
                self._seen = None  # it may be as before again by the next look, and nothing would bring this back
            if not plan.trim:
                self._note(segment, None)
        return None

    def _unpark(self, segment: bytes) -> None:
        self._parking.unpark(segment)
        self._rescuers.pop(segment, None)

    def _begin(self, segment: bytes, job: Job) -> _Running:
        flaw = self._inventory.flaws[segment]
        kind: Kind = "rebalance" if flaw.harm is Harm.MISPLACED else "repair"
        scale = (job.blob.k + len(job.rebuild)) / len(job.rebuild) if job.rebuild else 2.0
        work = self._pace.work(lambda written: self._books.moved(kind, written * scale, written))
        return _Running(job, kind, work, scale, flaw.readable - job.blob.k, self._pace.weight_of_job(flaw.to_write))

    def _weigh(self, job: Job, weight: float) -> None:
        self._load += weight
        for node in _targets(job):
            self._writes[node] += weight

    async def _run(self, segment: bytes, running: _Running) -> None:
        job, work = running.job, running.work
        try:
            await self._pace.pay(0)  # what earlier jobs owe
            with self._inventory.holdings.watching(segment) as went:
                stored = await self._rebuilder.run(job, work.slot, self._pace.window_bytes)
            for one in stored:
                if (one.node, one.fragment) not in went:
                    self._inventory.holdings.note_stored(one.node, job.partition, one.fragment)
            self._books.finished(running.kind, work.written * running.scale, work.held_s, stored)
        except ObjstoreError as error:
            self._fail(segment, str(error), running.kind)
        else:
            self._note(segment, None)
        finally:
            self._running.pop(segment, None)
            self._weigh(job, -running.weight)
        self._inventory.judge(PLANNED_AT_ONCE)
        self._push(segment)  # there may be more to do
        self._to_end -= 1
        if running.weight == 1 or self._to_end <= 0:
            self._wake.set()

    def _fail(self, segment: bytes, error: str, kind: Kind) -> None:
        known = self.failures.get(segment)
        attempts = known.attempts + 1 if known else 1
        pause = min(RETRY_MAX_S, RETRY_S * 2 ** min(attempts - 1, 16)) * self._random.uniform(0.5, 1.0)
        self._note(segment, Failure(attempts, self._clock.monotonic() + pause, error))
        self._books.failed(kind)
        log.warning("repair of segment %s failed %d times, again in %.0f s: %s", segment.hex(), attempts, pause, error)

    # --- trims ---

    async def trim(self, may_act: Callable[[], bool]) -> None:
        """Call between two looks. Deletes copies that are also at home, after home has read its own back; all of a
        round at once, as a node needs a commit of its index for them. But that holds up its clients: beside these it
        goes in small steps, and on one node at a time, so that they find a majority that is free."""
        if self.paused:
            return
        segments = list(islice((segment for segment in self._trims if segment not in self._running), TRIMS_PER_ROUND))
        until = self._clock.monotonic() + TRIMS_S
        if not self._pace.gives_way:
            await self._trim(segments, until, may_act)
            return
        async with asyncio.TaskGroup() as steps:
            for step in _steps(segments, self._trims):
                await asyncio.wait([steps.create_task(self._trim(step, until, may_act))], timeout=TRIM_ALONE_S)

    async def _trim(self, segments: Sequence[bytes], until: float, may_act: Callable[[], bool]) -> None:
        epoch = self._inventory.topology.epoch
        ready: list[_Trim] = []

        async def prepare(segment: bytes) -> None:
            if self._clock.monotonic() > until:
                return
            del self._trims[segment]
            if (found := self._plan(segment)) is None:
                return
            plan, job = found
            try:
                for trim in plan.trim:
                    ready.append((segment, job, trim, await self._rebuilder.prepare_trim(job, trim, epoch)))
            except ObjstoreError as error:
                self._fail(segment, str(error), "rebalance")

        async def finish(one: _Trim) -> None:
            segment, job, trim, delete = one
            if not may_act() or self._inventory.topology.epoch != epoch:
                self._trims[segment] = trim.extra
                return
            try:
                await delete()
            except ObjstoreError as error:
                self._fail(segment, str(error), "rebalance")
            else:
                self._inventory.holdings.note_deleted(trim.extra, job.partition, job.fragment(trim.shard).pack())

        await in_parallel(self._settings.jobs, segments, prepare)
        await in_parallel(len(ready), ready, finish)


def _steps(segments: Sequence[bytes], holders: Mapping[bytes, NodeId]) -> list[list[bytes]]:
    """Each of one holder; these take turns."""
    seen: Counter[NodeId] = Counter()
    steps: dict[tuple[int, NodeId], list[bytes]] = {}
    for segment in segments:
        node = holders[segment]
        steps.setdefault((seen[node] // TRIMS_PER_STEP, node), []).append(segment)
        seen[node] += 1
    return [steps[turn] for turn in sorted(steps)]


def _why_not(plan: SegmentPlan) -> Parked | None:
    """Of one that has nothing to rebuild or to move."""
    if plan.hopeless:
        return Parked.HOPELESS
    if plan.waiting:
        return Parked.WAITING
    if plan.no_room:
        return Parked.NO_ROOM
    return Parked.BLOCKED if plan.blocked else None


def _targets(job: Job) -> list[NodeId]:
    return [*(placed.target for placed in job.rebuild), *(moved.target for moved in job.move)]
