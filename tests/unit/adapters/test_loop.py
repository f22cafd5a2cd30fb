"""The threads of a serving process do what those of the standard library do: each test runs on both."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator

import pytest

from objstore.adapters.loop import THREADS_MAX, Loop


@pytest.fixture(params=[Loop, asyncio.new_event_loop])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    with asyncio.Runner(loop_factory=request.param) as running:
        yield running


def test_results_and_errors_come_from_another_thread(runner: asyncio.Runner) -> None:
    async def main() -> None:
        assert await asyncio.to_thread(threading.get_ident) != threading.get_ident()
        for _ in range(2 * THREADS_MAX):  # no thread ends by one
            with pytest.raises(ZeroDivisionError):
                await runner.get_loop().run_in_executor(None, divmod, 1, 0)

    runner.run(main())


def test_work_that_blocks_holds_up_no_other(runner: asyncio.Runner) -> None:
    async def main() -> None:
        for count in (1, 2, 4, 3):
            together = threading.Barrier(count, timeout=30)
            await asyncio.gather(*(asyncio.to_thread(together.wait) for _ in range(count)))

    runner.run(main())


def test_what_is_cancelled_does_not_begin_or_ends_before_the_loop_does(runner: asyncio.Runner) -> None:
    began, go_on, ended = threading.Event(), threading.Event(), []

    def work(number: int) -> None:
        began.set()
        go_on.wait(30)
        time.sleep(0.05)
        ended.append(number)

    async def main() -> None:
        jobs = [runner.get_loop().run_in_executor(None, work, number) for number in range(THREADS_MAX + 1)]
        began.wait(30)
        for job in jobs:
            job.cancel()
        await asyncio.sleep(0)
        go_on.set()

    runner.run(main())
    runner.close()
    assert ended and THREADS_MAX not in ended
