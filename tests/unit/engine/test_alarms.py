"""Each alarm rings once, at its time, whatever becomes of the others."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from objstore.engine.alarms import Alarms
from objstore.model.context import begin_request, current_request
from tests.sim.loop import Deadlock, run


class Sleeper:
    def __init__(self, then: Callable[[float], None] = lambda now: None) -> None:
        self.woken: list[float] = []
        self.then = then

    def wake(self, now: float) -> None:
        assert now == pytest.approx(asyncio.get_running_loop().time())
        self.woken.append(now)
        self.then(now)


def test_alarms_ring_at_their_own_times_unless_they_are_cleared() -> None:
    async def main() -> None:
        alarms, now = Alarms(), asyncio.get_running_loop().time()
        late, early, cleared, also_late = sleepers = [Sleeper() for _ in range(4)]
        for sleeper, after_s in zip(sleepers, (5, 2, 1, 5), strict=True):
            alarms.set(sleeper, now + after_s)
        alarms.clear(cleared)
        await asyncio.sleep(10)
        assert (early.woken, cleared.woken) == ([now + 2], [])
        assert late.woken == also_late.woken == [now + 5]

    run(main, 0)


def test_who_is_woken_may_set_and_clear_alarms() -> None:
    async def main() -> None:
        alarms, now = Alarms(), asyncio.get_running_loop().time()
        cleared, put_off = Sleeper(), Sleeper()

        def then(at: float) -> None:
            if at < now + 2:
                alarms.clear(cleared)
                alarms.set(put_off, now + 4)
                alarms.set(first, at + 1)

        first = Sleeper(then)
        for sleeper in (first, cleared, put_off):
            alarms.set(sleeper, now + 1)
        await asyncio.sleep(10)
        assert (first.woken, cleared.woken, put_off.woken) == ([now + 1, now + 2], [], [now + 4])

    run(main, 0)


def test_no_timer_is_left_without_an_alarm() -> None:
    async def main() -> None:
        alarms, sleeper, loop = Alarms(), Sleeper(), asyncio.get_running_loop()
        alarms.set(sleeper, loop.time() + 100)
        alarms.clear(sleeper)
        await loop.create_future()

    with pytest.raises(Deadlock):  # at once: a timer would have it run out of time
        run(main, 0, within_s=10)


def test_who_is_woken_does_not_log_for_the_request_that_wound_the_timer() -> None:
    async def main() -> None:
        alarms, now, seen = Alarms(), asyncio.get_running_loop().time(), []
        begin_request("the first")
        alarms.set(Sleeper(lambda now: seen.append(current_request())), now + 1)
        await asyncio.sleep(2)
        assert seen == [""]

    run(main, 0)
