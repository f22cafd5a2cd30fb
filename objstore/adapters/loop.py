"""The event loop of a serving process: uvloop's, with a shorter way to its threads.

`run_in_executor(None, ...)` of the standard library makes two futures, a condition and a work item for each call, and
takes several locks: dozens of calls in Python, more than most of what is handed over here. This one has a queue and
one future. What callers see is the same: work that is cancelled before it begins is not done, work that has begun runs
to its end, and the loop waits for that before it closes.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, Final, TypeAlias

import uvloop

THREADS_MAX: Final = min(32, (os.cpu_count() or 1) + 4)  # as the standard library

_Job: TypeAlias = tuple[asyncio.Future[Any], Callable[..., Any], tuple[Any, ...]]


class Loop(uvloop.Loop):
    """For `asyncio.Runner(loop_factory=Loop)`."""

    def __init__(self) -> None:
        super().__init__()
        self._jobs: SimpleQueue[_Job | None] = SimpleQueue()  # None ends a thread
        self._threads: list[threading.Thread] = []
        self._unfinished = 0

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> Any:  # type: ignore[override]
        if executor is not None:
            return super().run_in_executor(executor, func, *args)
        if len(self._threads) <= self._unfinished < THREADS_MAX:
            thread = threading.Thread(target=self._work, daemon=True)
            thread.start()
            self._threads.append(thread)
        done: asyncio.Future[Any] = self.create_future()
        self._unfinished += 1
        self._jobs.put((done, func, args))
        return done

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Waits for all work, however long it takes: it may be writing to a data folder."""
        for _ in self._threads:
            self._jobs.put(None)
        while self._threads:
            self._threads.pop().join()

    def _work(self) -> None:
        while (job := self._jobs.get()) is not None:
            self.call_soon_threadsafe(self._finish, job[0], *_outcome(*job))
            del job  # it may hold megabytes

    def _finish(self, done: asyncio.Future[Any], result: Any, error: BaseException | None) -> None:
        self._unfinished -= 1
        if done.cancelled():
            return
        if error is None:
            done.set_result(result)
        else:
            done.set_exception(error)


def _outcome(
    done: asyncio.Future[Any], func: Callable[..., Any], args: tuple[Any, ...]
) -> tuple[Any, BaseException | None]:
    if done.cancelled():
        return None, None
    del done  # an error holds this frame, and the future will hold the error
    try:
        return func(*args), None
    except BaseException as error:  # noqa: BLE001  it is the caller's
        return None, error
