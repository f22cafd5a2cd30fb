"""What is done on the event loop, and what in a thread."""

from __future__ import annotations

import asyncio
import threading

import pytest

from objstore.model.cores import LOOK_S
from objstore.node.pace import READER_S, STARVED_TIMES, Pace


class Watch:
    """A clock that work sets forward."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now

    def work(self, seconds: float) -> int:
        self.now += seconds
        return threading.get_ident()


def test_quick_work_stays_on_the_loop_and_slow_work_has_a_thread_until_it_is_quick_again() -> None:
    watch = Watch()
    pace = Pace(0.003, watch)
    here = threading.get_ident()

    async def places(seconds: float, count: int) -> list[bool]:
        return [await pace.run(watch.work, seconds) == here for _ in range(count)]

    async def main() -> None:
        assert all(await places(0.002, 50))
        assert await places(0.5, 1) == [True]  # nobody could know
        assert not any(await places(0.5, 5))
        later = await places(0.001, 100)
        assert not later[0] and later[-1] and later == sorted(later)

    asyncio.run(main())


@pytest.mark.parametrize(
    ("times", "starved_share", "is_quick"), [(2, 0.0, False), (2, 0.5, True), (STARVED_TIMES + 1, 0.5, False)]
)
def test_more_is_put_up_with_while_cores_are_short_and_nobody_reads(
    times: int, starved_share: float, is_quick: bool
) -> None:
    watch = Watch()
    pace = Pace(0.003, watch, lambda: starved_share * watch.now)
    for _ in range(50):
        pace.timed(watch.work, times * 0.003)
    assert not pace.is_quick, "nothing is known of the cores yet"
    watch.work(2 * LOOK_S)
    assert pace.is_quick == is_quick
    pace.note_reader()
    assert not pace.is_quick
    watch.work(2 * READER_S)
    assert pace.is_quick == is_quick


def test_without_a_limit_everything_has_a_thread() -> None:
    watch = Watch()

    async def main() -> None:
        pace = Pace(0.0, watch)
        assert await pace.run(watch.work, 0.0) != threading.get_ident()

    asyncio.run(main())


def test_work_that_fails_fails_alike_in_both_places() -> None:
    def broken() -> None:
        raise OSError("a broken disk")

    async def main() -> list[BaseException | None]:
        return await asyncio.gather(*(Pace(s).run(broken) for s in (0.0, 1.0)), return_exceptions=True)

    assert [str(error) for error in asyncio.run(main())] == ["a broken disk"] * 2


def test_work_that_fails_slowly_is_slow_too() -> None:
    times = iter((0.0, 30.0))
    pace = Pace(0.003, lambda: next(times))
    with pytest.raises(ZeroDivisionError):
        pace.timed(divmod, 1, 0)
    assert not pace.is_quick
