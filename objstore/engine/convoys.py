"""Writes that leave for the nodes together, while this machine is short of cores.

A node pays for each time that it wakes up and syncs, nearly whatever it then has to store. Where writes leave one by
one as they come, nodes spend the cores on many small batches, and keep the gateway from making larger ones. So new
writes wait until they are enough beside those that are still under way: a group commit, one step earlier.

With cores to spare that would only add to the latency of disk and network; then nobody waits. Nothing here decides
what becomes of a write.
"""

from __future__ import annotations

import asyncio
from typing import Final

from objstore.model.cores import Cores, Starved

WAIT_S_MAX: Final = 0.1  # those under way may be waiting for a node that hangs


class Convoys:
    """Of one kind of write. Each of them: `with convoys as leaving`, and await that if it is not None.

    `few`: so many at a time do not wait for each other, as the cores would be idle meanwhile. They leave when
    `times` as many wait as are under way."""

    def __init__(self, few: int, times: int, starved_s: Starved) -> None:
        self._few = few
        self._times = times
        self._cores = Cores(starved_s)
        self._writes = 0  # those that wait too
        self._waiting: list[asyncio.Future[None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def __enter__(self) -> asyncio.Future[None] | None:
        self._writes += 1
        if self._writes <= self._few:
            return None
        loop = asyncio.get_running_loop()
        if not self._cores.are_short(loop.time()):
            return None
        if self._timer is None:
            self._timer = loop.call_later(WAIT_S_MAX, self._leave)
        leaving: asyncio.Future[None] = loop.create_future()
        self._waiting.append(leaving)
        self._leave_if_enough()
        return leaving

    def __exit__(self, *_: object) -> None:
        self._writes -= 1
        if self._waiting:
            self._leave_if_enough()

    def _leave_if_enough(self) -> None:
        waiting = len(self._waiting)
        if self._writes <= self._few or (self._writes - waiting) * self._times <= waiting:
            self._leave()

    def _leave(self) -> None:
        assert self._timer is not None
        self._timer.cancel()
        waiting, self._waiting, self._timer = self._waiting, [], None
        for one in waiting:
            if not one.done():
                one.set_result(None)
