"""Waiting for several things: by a group of tasks that leaves no trace in a task that outlives it, or without tasks."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

T = TypeVar("T")
U = TypeVar("U")


async def apart(work: Coroutine[Any, Any, T]) -> T:
    """Do it in a task of its own; whoever is cancelled here waits until that has ended too.

    For what opens an `asyncio.TaskGroup` in a task that goes on after the group has failed. When one of the tasks fails
    while the others are waited for, asyncio before 3.13 asks the surrounding task to cancel itself and never takes it
    back (`cancelling()` stays 1). From then on, before 3.11.4, the first `asyncio.timeout` that expires lets
    CancelledError through instead of TimeoutError, and ends a task that nobody has cancelled.
    """
    return await asyncio.create_task(work)


async def both(first: Awaitable[T], second: Coroutine[Any, Any, U]) -> tuple[T, U]:
    """At the same time. Errors are raised as if one came after the other: the second is given up if the first fails."""
    with meanwhile(second) as result:
        return await first, await result()


@contextmanager
def meanwhile(work: Coroutine[Any, Any, T]) -> Iterator[Callable[[], Awaitable[T]]]:
    """It goes on beside the block, and no longer. Gives what to call for its result, if that is needed."""
    held = [asyncio.create_task(work)]  # by no frame: it would hold the error that it raised, and that the frame
    try:
        yield lambda: held[0]
    finally:
        leave(held.pop())


def leave(awaited: asyncio.Future[Any]) -> None:
    """Nobody waits for it any more; an error that it has is nobody's."""
    if not awaited.cancel() and not awaited.cancelled():
        awaited.exception()


class Bell:
    """One task waits, callbacks ring. A ring that nobody waits for is lost: look at what it would tell, then wait."""

    _rung: asyncio.Future[None] | None = None

    def ring(self) -> None:
        if self._rung is not None and not self._rung.done():
            self._rung.set_result(None)

    async def wait(self, timeout_s: float | None = None) -> None:
        """Until it rings, or that long."""
        loop = asyncio.get_running_loop()
        self._rung = loop.create_future()
        timer = None if timeout_s is None else loop.call_later(timeout_s, self.ring)
        try:
            await self._rung
        finally:
            if timer is not None:
                timer.cancel()
