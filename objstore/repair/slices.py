"""The work of a leader takes each turn of the event loop for a limited time, however many tasks it has.

To prolong a lease takes a dozen turns, and a leader that loses his begins anew. If every task did a slice in every
turn, a turn would be as long as all of them together, and ten times that where the process has a tenth of a core.
So they stand in one line, which stops when the turn has lasted TURN_S by the clock. Heartbeats stand in none.

A turn is then TURN_S and one slice long. Keep slices to a few ms of CPU.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Final, TypeVar

TURN_S: Final = 0.02  # shorter ones send fewer requests together

_T = TypeVar("_T")


class _Line:
    def __init__(self) -> None:
        self._waiting: deque[object] = deque()
        self._ends_at: float | None = None  # None: nobody has worked in this turn

    async def wait(self) -> None:
        self._waiting.append(me := object())
        try:
            while self._waiting[0] is not me or not self.has_time():  # noqa: ASYNC110  only the clock can tell
                await asyncio.sleep(0)
        finally:
            self._waiting.remove(me)

    def has_time(self) -> bool:
        loop = asyncio.get_running_loop()
        if self._ends_at is None:
            self._ends_at = loop.time() + TURN_S
            loop.call_soon(self._end_turn)
            return True
        return loop.time() < self._ends_at

    def _end_turn(self) -> None:
        self._ends_at = None


_line: ContextVar[_Line | None] = ContextVar("line", default=None)


@contextmanager
def in_one_line() -> Iterator[None]:
    """For this task and all that it starts meanwhile. Outside of it nobody waits for another."""
    token = _line.set(_Line())
    try:
        yield
    finally:
        _line.reset(token)


async def my_turn() -> None:
    """Before a slice that follows some other waiting. Returns at once if the turn has time left and nobody waits."""
    if (line := _line.get()) is not None:
        await line.wait()


def has_time() -> bool:
    """Whether who is at work in his turn may do one more slice in it."""
    return (line := _line.get()) is None or line.has_time()


async def give_way() -> None:
    """Between two slices."""
    await asyncio.sleep(0)
    await my_turn()


async def sliced(items: Iterable[_T], size: int) -> AsyncIterator[list[_T]]:
    """So many at a time; gives way after each slice that is full."""
    rest = iter(items)
    while some := list(islice(rest, size)):
        yield some
        if len(some) == size:
            await give_way()
