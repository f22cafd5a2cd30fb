"""The brakes of repair: operations in flight (adaptive, `throttle`), bytes per second (the budget), and its eyes:
how long nodes take to answer. One per term; jobs get a `Work` each.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from math import inf

from objstore.engine.calls import Calls
from objstore.engine.rebuilding import WINDOW_BYTES, Held
from objstore.engine.short_circuit import Shards, ShortCircuit
from objstore.model.errors import DeadlineExceeded, Unreachable
from objstore.model.ids import NodeId
from objstore.model.limits import MIB
from objstore.model.manifest import BlobRef
from objstore.model.survey import Budget
from objstore.ports import Buffer, Clock
from objstore.repair.slices import my_turn
from objstore.repair.throttle import FLOOR, WEIGHT_MIN, Throttle
from objstore.wire.messages import FragHead, FragPut, FragRead, FragWrite, NodeStats, NodeStatsReply, Reply, Request

BURST_S = 0.25  # over which the budget is averaged
UNLIMITED = 1e9
OPERATION_S = 5  # of the budget, at most, are read by one operation
PAUSE_MAX_S = 60.0  # within a job, as a node drops a stream that is silent for long; the next ones wait for the rest
PASSED_S = 5.0  # a job that waits may be more urgent, or have a stream open
STUCK_S = 0.5  # an operation that takes longer may wait for a node that hangs: small ones pass it
SMALL_WINDOW_BYTES = MIB
WHOLE_BYTES = SMALL_WINDOW_BYTES // 4  # written: an operation that counts as one among clients; smaller ones as less
ALONE_WHOLE_BYTES = MIB  # the same without clients
TIMED = (FragHead, FragPut, FragRead, FragWrite, NodeStats)
"""Calls whose time depends on their size and on what else is going on, and on nothing else."""


class Pace:
    def __init__(self, clock: Clock, budget: Budget) -> None:
        self._budget = budget
        self._budget_changed = asyncio.Event()
        self._clock = clock
        self._throttle = Throttle()
        self._paid_until = 0.0
        self._in_flight = 0.0  # weight of the operations
        self.began: dict[Work, float] = {}  # ... and since when each goes on, the oldest first
        self._most_in_flight = 0.0  # since the last step
        self._waiting: list[tuple[float, int, float, asyncio.Future[None]]] = []  # a heap: since, number, weight
        self._numbers = count()

    # --- what is told ---

    @property
    def budget(self) -> Budget:
        return self._budget

    @budget.setter
    def budget(self, budget: Budget) -> None:
        """Who waits for the old one pays by the new one."""
        if budget != self._budget:
            self._budget, self._paid_until = budget, 0.0
            self._budget_changed.set()
            self._budget_changed = asyncio.Event()

    def observe(self, node: NodeId, request: Request, size: int, seconds: float) -> None:
        self._throttle.observe(self._clock.monotonic(), (type(request), size.bit_length()), seconds, node)

    def observe_file(self, size: int, seconds: float) -> None:
        """A read by a short circuit, which says nothing of how far its node is."""
        self._throttle.observe(self._clock.monotonic(), (Shards, size.bit_length()), seconds)

    def hear(self, node: NodeId, stats: NodeStatsReply) -> None:
        self._throttle.hear(self._clock.monotonic(), (node, stats.boot), stats.client_calls)

    def step(self, margin: int | None) -> None:
        """Call it often. margin: as in Throttle.step."""
        self._throttle.step(self._clock.monotonic(), margin=margin, in_use=self._most_in_flight)
        self._most_in_flight = self._in_flight
        self._let_in()

    # --- what is asked ---

    @property
    def window(self) -> float:
        if self.budget == "unlimited":
            return UNLIMITED
        is_stuck = next(iter(self.began.values()), inf) < self._clock.monotonic() - STUCK_S
        return max(self._throttle.window, FLOOR if is_stuck else 0)

    @property
    def window_bytes(self) -> int:
        """What an operation may read: a client that comes while it goes on waits for most of it."""
        most = SMALL_WINDOW_BYTES if self.gives_way else WINDOW_BYTES
        return min(most, self.budget * OPERATION_S) if isinstance(self.budget, int) else most

    def weight_of_job(self, size: int) -> float:
        """As what part of a job one counts that writes so many bytes. Where repair is held back, more jobs would only
        wait, and keep a pause or what is more urgent waiting."""
        return 1.0 if self.gives_way or isinstance(self.budget, int) else self._weight(size)

    @property
    def why_slow(self) -> str:
        """Why it goes slower than it could, or ""."""
        if isinstance(self.budget, int) and self._paid_until - self._clock.monotonic() > BURST_S:
            return f"at the budget of {_size(self.budget)}/s"
        return "" if self.budget == "unlimited" else self._throttle.why

    def work(self, on_written: Callable[[int], None]) -> Work:
        return Work(self, self._clock, on_written)

    async def pay(self, size: int, patience_s: float = inf) -> None:
        """Wait until the budget has so many bytes, and all that was taken before; or go on in debt."""
        while isinstance(self._budget, int):
            now, changed = self._clock.monotonic(), self._budget_changed
            self._paid_until = max(now, self._paid_until) + size / self._budget
            if (pause := self._paid_until - now - BURST_S) <= 0:
                return
            try:
                async with asyncio.timeout(min(pause, patience_s)):
                    await changed.wait()
            except TimeoutError:
                return

    # --- operations ---

    async def enter(self, size: int, since: float = inf, written: int = 0) -> float:
        """Wait until an operation that writes so many bytes may begin; returns its weight.

        The job that began first (`since`, monotonic seconds) goes first: if they took turns all would end together, and
        clients would wait for a disk that has all their syncs to do. But none is passed for longer than PASSED_S.

        The one that ends a job has no size; but clients notice that it syncs and reads all that was `written`."""
        weight = self._weight(size or written * self.gives_way)
        if self._waiting or not self._has_room(weight):
            turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            now = self._clock.monotonic()
            heapq.heappush(self._waiting, (min(max(since, now - PASSED_S), now), next(self._numbers), weight, turn))
            self._let_in()
            try:
                await turn
            except asyncio.CancelledError:
                if turn.done() and not turn.cancelled():
                    self.leave(weight)
                raise
        else:
            self._take(weight)
        return weight

    def leave(self, weight: float) -> None:
        self._in_flight -= weight
        self._let_in()

    def _weight(self, size: int) -> float:
        """A multiple of WEIGHT_MIN, so that sums are exact."""
        whole = WHOLE_BYTES if self.gives_way else ALONE_WHOLE_BYTES
        return min(1.0, WEIGHT_MIN * max(1, round(size / whole / WEIGHT_MIN)))

    @property
    def gives_way(self) -> bool:
        return self.budget != "unlimited" and self._throttle.among_clients

    def _has_room(self, weight: float) -> bool:
        return self._in_flight + weight <= self.window or not self._in_flight

    def _take(self, weight: float) -> None:
        self._in_flight += weight
        self._most_in_flight = max(self._most_in_flight, self._in_flight)

    def _let_in(self) -> None:
        while self._waiting and self._has_room(self._waiting[0][2]):
            *_, weight, turn = heapq.heappop(self._waiting)
            if not turn.done():
                self._take(weight)
                turn.set_result(None)


class Work:
    """One job: how long it has held the machines, and how much of it is written."""

    def __init__(self, pace: Pace, clock: Clock, on_written: Callable[[int], None]) -> None:
        self._since = clock.monotonic()
        self.held_s = 0.0
        self.written = 0
        self._pace = pace
        self._clock = clock
        self._on_written = on_written

    @asynccontextmanager
    async def slot(self, size: int) -> AsyncIterator[None]:
        if size:
            await self._pace.pay(size, PAUSE_MAX_S)
        weight = await self._pace.enter(size, self._since, self.written)
        self._pace.began[self] = self._clock.monotonic()
        try:
            yield
        finally:
            self.held_s += self._clock.monotonic() - self._pace.began.pop(self)
            self._pace.leave(weight)
        if size:
            self.written += size
            self._on_written(size)


class Timed:
    """Calls and short-circuit reads, and the pace sees how long they take."""

    def __init__(self, calls: Calls, pace: Pace, clock: Clock, short: ShortCircuit | None) -> None:
        self._calls = calls
        self._short = short
        self._pace = pace
        self._clock = clock
        self.is_up = calls.is_up

    async def call(
        self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float = 4.0
    ) -> tuple[Reply, bytes | memoryview]:
        if not isinstance(request, TIMED):
            return await self._calls.call(node, request, payload, timeout_s=timeout_s)
        began = self._clock.monotonic()
        try:
            reply, data = await self._calls.call(node, request, payload, timeout_s=timeout_s)
        except DeadlineExceeded:
            self._pace.observe(node, request, len(payload), self._clock.monotonic() - began)
            raise
        except Unreachable:
            raise  # at once, or when a connection broke: says nothing of how busy it is
        self._pace.observe(node, request, len(payload) + len(data), self._clock.monotonic() - began)
        if isinstance(reply, NodeStatsReply):
            self._pace.hear(node, reply)
        return reply, data

    async def shards(self, blob: BlobRef, segment: int, holders: Sequence[Held], need: int) -> Shards | None:
        """Each counts as the call that it saves: writes alone wait for a sync, which hides short queues."""
        began = self._clock.monotonic()
        found = await self._short.shards(blob, segment, holders, need) if self._short else None
        seconds = self._clock.monotonic() - began
        for _, body in found.bodies.values() if found else ():
            self._pace.observe_file(len(body), seconds)
        await my_turn()
        return found


def _size(size: float) -> str:
    for unit in ("B", "KiB", "MiB"):
        if size < 1024:
            return f"{size:.4g} {unit}"
        size /= 1024
    return f"{size:.4g} GiB"
