"""Foreground first, idle capacity used: the controller against a shared queue, and the brakes around it."""

from __future__ import annotations

import asyncio
import heapq
import random
from itertools import pairwise
from unittest.mock import Mock

import msgspec
import pytest

from objstore.engine.rebuilding import WINDOW_BYTES
from objstore.model.ids import NodeId
from objstore.model.limits import KIB, MIB
from objstore.node.streams import IDLE_S
from objstore.repair.pace import PASSED_S, SMALL_WINDOW_BYTES, STUCK_S, WHOLE_BYTES, Pace
from objstore.repair.throttle import FLOOR, OPEN_FLOOR, WEIGHT_MIN, WINDOW_MAX, WINDOW_START, Throttle
from objstore.wire.messages import NodeStats, NodeStatsReply
from tests.sim.loop import run
from tests.unit.repair.acceptors import StillClock

SERVERS = 4
SERVICE_S = 0.005  # of one operation, at rest


class Machines:
    """A queue in front of a few servers. Clients come at a rate of their own, whatever happens; repair keeps as many
    operations in it as its window allows."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.throttle = Throttle()
        self.now = 0.0
        self.margin: int | None = 2
        self._free = [0.0] * SERVERS  # when each server is free again
        self._ends: list[float] = []  # of repair's operations in flight
        self._next_client = 0.0

    def _serve(self, at: float) -> float:
        begin = max(at, heapq.heappop(self._free))
        end = begin + self.random.expovariate(1 / SERVICE_S) * 0.5 + SERVICE_S * 0.5
        heapq.heappush(self._free, end)
        return end

    def run(self, seconds: float, load: float) -> tuple[float, float]:
        """(share of the capacity that repair got, mean seconds that clients waited in the queue)."""
        until, done, waits = self.now + seconds, 0, [0.0]
        self._next_client = max(self._next_client, self.now)
        while self.now < until:
            self.now += 0.001
            while self._ends and self._ends[0] <= self.now:
                heapq.heappop(self._ends)
                done += 1
            while load and self._next_client <= self.now:
                at = self._next_client
                waits.append(max(0.0, self._free[0] - at))
                self._serve(at)
                self._next_client += self.random.expovariate(load * SERVERS / SERVICE_S)
            self.throttle.step(self.now, margin=self.margin, in_use=len(self._ends))
            while len(self._ends) < int(self.throttle.window):
                end = self._serve(self.now)
                heapq.heappush(self._ends, end)
                self.throttle.observe(self.now, "op", end - self.now)
        return done * SERVICE_S / SERVERS / seconds, sum(waits) / len(waits)


@pytest.mark.parametrize("trips_s", [(0.0003,) * 3, (0.0003, 0.02, 0.02), (0.002, 0.02, 0.08), (0.02,) * 3])
@pytest.mark.parametrize("is_queued", [False, True])
def test_distance_is_no_queue_and_hides_none(trips_s: tuple[float, ...], is_queued: bool) -> None:
    throttle = Throttle()
    for node, trip_s in enumerate(trips_s):
        throttle.observe(0, "stats", trip_s, node)
        throttle.observe(0, "read", trip_s + 0.001, node)
    for now in range(30):
        throttle.hear(now, "n1", 1000 * now)
        for node, trip_s in enumerate(trips_s):
            throttle.observe(now, "read", 2 * trip_s + 0.003 if is_queued else 1.5 * trip_s + 0.001, node)
        throttle.step(now, margin=2, in_use=throttle.window)
    assert throttle.window <= FLOOR if is_queued else throttle.window == WINDOW_MAX


@pytest.mark.parametrize("seed", range(5))
def test_repair_alone_uses_what_there_is_and_gives_way_to_clients(seed: int) -> None:
    machines = Machines(seed)
    machines.run(10, load=0)
    alone, _ = machines.run(20, load=0)
    assert alone > 0.85 and not machines.throttle.why
    machines.run(10, load=0.5)
    beside, wait_s = machines.run(30, load=0.5)
    assert beside > 0.3, "what clients leave is used"
    assert wait_s < 0.03
    machines.run(10, load=1.1)
    crowded, _ = machines.run(10, load=1.1)
    assert 0 < crowded < 0.25 * alone
    assert "at rest" in machines.throttle.why
    machines._free = [machines.now] * SERVERS  # the clients have given up
    machines.run(10, load=0)
    assert machines.run(10, load=0)[0] > 0.85, "and comes back"


@pytest.mark.parametrize(("took", "held_back"), [(0.06, 2), (0.5, 3)])
def test_the_fewer_losses_are_survived_the_less_it_gives_way(took: float, held_back: int) -> None:
    found = []
    for margin in (None, 2, 1, 0):
        throttle = Throttle()
        for tick in range(200):
            throttle.observe(tick * 0.1, "op", 0.005 if tick < 5 else took)
            throttle.step(tick * 0.1, margin=margin, in_use=20)
        found.append(throttle.window)
    assert found[:held_back] == [FLOOR] * held_back and min(found[held_back:]) >= OPEN_FLOOR


def test_a_window_that_is_not_used_does_not_grow_and_one_slow_node_of_many_is_no_reason() -> None:
    throttle = Throttle()
    before = throttle.window
    for tick in range(100):
        throttle.observe(tick * 0.1, "op", 0.005)
        throttle.step(tick * 0.1, margin=2, in_use=1)
    assert throttle.window == before
    for tick in range(100, 200):
        for answer in (0.005, 0.005, 0.005, 2.0):
            throttle.observe(tick * 0.1, "op", answer)
        throttle.step(tick * 0.1, margin=2, in_use=20)
    assert throttle.window == WINDOW_MAX and not throttle.why


def test_calls_of_different_kinds_are_compared_with_their_own_best() -> None:
    throttle = Throttle()
    for tick in range(100):
        throttle.observe(tick * 0.1, "small", 0.002)
        throttle.observe(tick * 0.1, "large", 0.5)
        throttle.step(tick * 0.1, margin=2, in_use=20)
    assert throttle.window == WINDOW_MAX


async def _operations(pace: Pace, count: int, size: int, seconds: float) -> tuple[float, int]:
    """(how long they took, how many were in flight at most)."""
    loop = asyncio.get_running_loop()
    begin = loop.time()
    now = most = 0

    async def one() -> None:
        nonlocal now, most
        async with pace.work(lambda written: None).slot(size):
            now += 1
            most = max(most, now)
            await asyncio.sleep(seconds)
            now -= 1

    await asyncio.gather(*(one() for _ in range(count)))
    return loop.time() - begin, most


def test_a_budget_holds_the_mean_rate_whatever_the_window() -> None:
    async def main() -> None:
        pace = Pace(StillClock(), 1000)
        for _ in range(5):
            took, _ = await _operations(pace, 10, 100, 0.0)
        assert 4.4 <= took + 4 <= 5.1
        assert pace.why_slow == ""
        begun = asyncio.gather(*(pace.pay(500) for _ in range(3)))
        await asyncio.sleep(0)
        assert pace.why_slow == "at the budget of 1000 B/s"
        await begun

    run(main, 4)


def test_operations_wait_for_their_turn_and_cancelled_ones_leave_no_gap() -> None:
    async def main() -> None:
        pace = Pace(StillClock(), "auto")
        took, most = await _operations(pace, 12, MIB, 1.0)
        assert (most, took) == (4, 3.0)
        holders = [asyncio.create_task(_operations(pace, 1, MIB, 10.0)) for _ in range(4)]
        await asyncio.sleep(1)
        waiting = [asyncio.create_task(pace.enter(MIB)) for _ in range(5)]
        await asyncio.sleep(1)
        waiting[1].cancel()
        await asyncio.gather(*holders)
        waiting[0].cancel()  # it may have been given its turn just now
        await asyncio.gather(*waiting, return_exceptions=True)
        for task in waiting:
            if not task.cancelled():
                pace.leave(task.result())
        assert (await _operations(pace, 8, MIB, 1.0))[1] == 4
        free = Pace(StillClock(), "unlimited")
        assert (await _operations(free, 50, 0, 1.0)) == (1.0, 50)

    run(main, 5)


@pytest.mark.parametrize("each_s", [0.01, 1.0])
def test_jobs_that_wait_for_one_slot_do_not_end_together_and_none_waits_for_long(each_s: float) -> None:
    async def main() -> None:
        now = asyncio.get_running_loop().time
        pace, waits = Pace(Mock(monotonic=now), "auto"), []
        pace._throttle.window = 1.0

        async def job(number: int) -> float:
            await asyncio.sleep(number / 1000)
            work = pace.work(lambda written: None)
            for _ in range(16):
                began = now()
                async with work.slot(MIB):
                    waits.append(now() - began)
                    await asyncio.sleep(each_s)
            return now()

        ends = await asyncio.gather(*map(job, range(8)))
        assert max(waits) < PASSED_S + 8 * each_s
        assert ends[-1] - ends[0] > 64 * each_s or each_s > STUCK_S

    run(main, 5)


@pytest.mark.parametrize(("has_clients", "weight"), [(False, WEIGHT_MIN), (True, 1.0)])
def test_the_end_of_a_large_job_counts_as_large_beside_clients(has_clients: bool, weight: float) -> None:
    async def main() -> None:
        pace = Pace(StillClock(), "auto")
        pace._throttle.among_clients = has_clients
        assert await pace.enter(0, written=MIB) == weight

    run(main, 5)


def among_clients(
    throttle: Throttle, begin: float, end: float, *, took: float, best: float = 0.005, margin: int = 2
) -> None:
    """Steps with repair always at work; a node tells of ten more calls of clients each time."""
    throttle.observe(begin, "op", best)
    for tick in range(round(begin * 10), round(end * 10)):
        throttle.hear(tick * 0.1, "n1", tick * 10)
        throttle.observe(tick * 0.1, "op", took)
        throttle.step(tick * 0.1, margin=margin, in_use=20)


def test_a_delay_that_nobody_minds_is_too_much_while_clients_are_under_way() -> None:
    throttle = Throttle()
    for tick in range(100):
        throttle.observe(tick * 0.1, "op", 0.008 if tick else 0.005)
        throttle.step(tick * 0.1, margin=2, in_use=20)
    assert throttle.window == WINDOW_MAX and not throttle.among_clients
    among_clients(throttle, 10, 20, took=0.008)
    assert throttle.window == WEIGHT_MIN
    assert "clients come first" in throttle.why
    for tick in range(200, 400):  # they have gone
        throttle.hear(tick * 0.1, "n1", 2000)
        throttle.observe(tick * 0.1, "op", 0.008)
        throttle.step(tick * 0.1, margin=2, in_use=20)
    assert throttle.window == WINDOW_MAX and not throttle.why


@pytest.mark.parametrize(("calls", "margin", "window"), [(10, 1, 1 / 8), (160, 1, 1 / 2), (5000, 1, 1), (10, 0, 4)])
def test_it_keeps_as_many_calls_under_way_as_clients_do(calls: int, margin: int, window: float) -> None:
    throttle = Throttle()
    for tick in range(200):
        throttle.hear(tick * 0.1, "n1", tick * calls)
        throttle.observe(tick * 0.1, "op", 0.01 if tick else 0.001)
        throttle.step(tick * 0.1, margin=margin, in_use=20)
    assert throttle.window == pytest.approx(window, rel=0.05)


def test_a_repair_after_clients_have_gone_begins_as_if_there_had_been_none() -> None:
    throttle = Throttle()
    for tick in range(200):
        throttle.hear(tick * 0.1, "n1", min(tick, 100) * 10)
        throttle.step(tick * 0.1, margin=None, in_use=0)
        if tick == 100:
            assert throttle.window == WEIGHT_MIN
    assert throttle.window == WINDOW_START
    for tick in range(200, 212):
        throttle.observe(tick * 0.1, "op", 0.005)
        throttle.step(tick * 0.1, margin=2, in_use=20)
    assert throttle.window == WINDOW_MAX, "within a second"


def test_where_clients_are_not_delayed_either_repair_goes_on_beside_them() -> None:
    throttle = Throttle()
    among_clients(throttle, 0, 20, took=0.005)
    assert throttle.window == WINDOW_MAX and throttle.among_clients


@pytest.mark.parametrize(
    ("best_ms", "took_ms", "margin", "window"),
    [(0.4, 1.0, 1, WEIGHT_MIN), (0.4, 0.6, 1, WINDOW_MAX), (0.4, 1.0, 0, WINDOW_MAX), (0.0, 0.1, 1, WINDOW_MAX)],
)
def test_on_a_fast_machine_calls_may_take_twice_as_long_as_at_rest(
    best_ms: float, took_ms: float, margin: int, window: float
) -> None:
    throttle = Throttle()
    among_clients(throttle, 0, 20, took=took_ms / 1000, best=best_ms / 1000, margin=margin)
    assert throttle.window == window


def test_repair_begins_slowly_among_clients_and_a_node_that_was_started_again_is_no_client() -> None:
    throttle = Throttle()
    for tick in range(20):
        throttle.hear(tick * 0.1, ("n1", 1), tick * 10)
        throttle.step(tick * 0.1, margin=None, in_use=0)
    assert throttle.window == WEIGHT_MIN
    quiet = Throttle()
    before = quiet.window
    for tick, (boot, calls) in enumerate([(1, 100), (1, 100), (1, 101), (2, 5000), (2, 5000)]):
        quiet.hear(float(tick), ("n1", boot), calls)
        quiet.step(float(tick), margin=None, in_use=0)
    assert not quiet.among_clients and quiet.window == before


def test_operations_are_small_while_clients_are_under_way_unless_the_operator_wants_all() -> None:
    async def main() -> None:
        pace = Pace(StillClock(), "auto")
        stats = NodeStatsReply("n1", "n1", 0, 0, 0, 0, 0, 7)
        assert pace.window_bytes == WINDOW_BYTES
        pace.hear(NodeId("n1"), stats)
        pace.hear(NodeId("n1"), msgspec.structs.replace(stats, client_calls=100_000))
        for _ in range(6):
            pace.observe(NodeId("n1"), NodeStats(), 0, 0.01)
            pace.step(2)
            await asyncio.sleep(0.5)
        assert pace.weight_of_job(100) == 1
        assert pace.window_bytes == SMALL_WINDOW_BYTES
        for size, most in ((WHOLE_BYTES, 1), (WHOLE_BYTES // 4, 4), (100, 8)):
            assert (await _operations(pace, 20, size, 1.0))[1] == most, "small ones go together, up to one large"
        pace.budget = "unlimited"
        assert pace.window_bytes == WINDOW_BYTES

    run(main, seed=1)


def test_where_one_operation_goes_at_a_time_one_that_hangs_is_passed() -> None:
    async def main() -> None:
        pace = Pace(StillClock(), "auto")
        for calls in (0, 10):
            pace.hear(NodeId("n1"), NodeStatsReply("n1", "n1", 0, 0, 0, 0, 0, 7, client_calls=calls))
        pace.step(2)
        assert (await _operations(pace, 5, 100, 0.01))[1] == 1
        hanging, others = (asyncio.create_task(_operations(pace, *how)) for how in ((3, 100, 10.0), (20, 100, 0.01)))
        for _ in range(10):
            await asyncio.sleep(0.1)
            pace.step(2)
        assert others.done()
        await hanging

    run(main, 1)


def test_a_budget_that_is_set_meanwhile_lets_no_stream_go_silent() -> None:
    """Eight jobs rebuild a shard of 16 MiB each under 4+2, as the dispatcher and the rebuilder run them."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        pace = Pace(StillClock(), "unlimited")

        async def job() -> float:
            work, times = pace.work(lambda written: None), []
            await pace.pay(0)
            piece = pace.window_bytes // 4
            for _ in range(16 * MIB // piece):
                async with work.slot(piece):
                    times.append(loop.time())
                    await asyncio.sleep(0.1)
            return max(later - earlier for earlier, later in pairwise(times))

        jobs = asyncio.gather(*(job() for _ in range(8)))
        await asyncio.sleep(0.05)
        pace.budget = 100 * KIB
        assert max(await jobs) < IDLE_S
        await pace.pay(0)
        assert loop.time() - began > 7 * 14 * MIB / (100 * KIB), "and later jobs wait for what these took"

    run(main, 1)
