"""Which blocking work belongs on the event loop: what takes less than handing it to a thread and back is worth.

A thread costs two changes of context, a wait for the interpreter and some futures, on a busy machine more than what it
is given: a read that the page cache has, a sync of a fast disk. So work goes on the loop while it is quick, and has a
thread as soon as it is not, in which it goes on being timed.

Where cores are short, most of that time is a wait for one. A thread waits as long, and for the interpreter besides, so
that work which has one would never again be found quick; and it makes cores shorter yet. So then more is put up with,
as long as nobody reads registers or fragments here: writers would wait for that work anyway, readers would not.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final, ParamSpec, TypeVar

from objstore.model.cores import Cores, Starved, never_starved

QUICK_S: Final = 0.003  # others may wait for the loop so long
STARVED_TIMES: Final = 8  # ... or so many times as long; from twice that on others would be asked instead of this node
READER_S: Final = 0.5  # after a read, another is expected
_WEIGHT: Final = 1 / 8  # of the newest

_P = ParamSpec("_P")
_T = TypeVar("_T")


class Pace:
    """Of one kind of work. `quick_s` 0: it always has a thread. `monotonic`: seconds, from an arbitrary origin."""

    def __init__(
        self, quick_s: float, monotonic: Callable[[], float] = time.monotonic, starved_s: Starved = never_starved
    ) -> None:
        self._cores = Cores(starved_s)
        self._quick_s = quick_s
        self._usual_s = 0.0
        self._read_at = float("-inf")
        self.now = monotonic

    @property
    def is_quick(self) -> bool:
        if self._usual_s < self._quick_s:
            return True
        if self._usual_s >= STARVED_TIMES * self._quick_s:
            return False
        now = self.now()
        return now - self._read_at > READER_S and self._cores.are_short(now)

    def note_reader(self) -> None:
        self._read_at = self.now()

    def note(self, began: float) -> None:
        """It began then, by `now`, and has just ended."""
        self._usual_s += (self.now() - began - self._usual_s) * _WEIGHT

    def timed(self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
        """Its result, from whichever thread this is."""
        began = self.now()
        try:
            return work(*args, **kwargs)
        finally:  # a disk takes longest for what it cannot read
            self.note(began)

    async def run(self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
        """Its result, from the event loop or from a thread."""
        timed = partial(self.timed, work, *args, **kwargs)
        return timed() if self.is_quick else await asyncio.get_running_loop().run_in_executor(None, timed)
