"""Alarms of which many are set and few ring, on one timer of the loop: each of those is dear to make and to cancel."""

from __future__ import annotations

import asyncio
from contextvars import Context
from math import inf
from typing import Protocol


class Sleeper(Protocol):
    def wake(self, now: float) -> None:
        """`now` is never before the time of its alarm, though a loop may be a little early."""


class Alarms:
    """One for each sleeper. Times are those of the loop. No timer is left while no alarm is set."""

    def __init__(self) -> None:
        self._set: dict[Sleeper, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._context = Context()  # of no request: who is woken need not be who wound the timer

    def set(self, sleeper: Sleeper, at: float) -> None:
        self._set[sleeper] = at
        if at < self._timer_at:
            self._wind(at)

    def clear(self, sleeper: Sleeper) -> None:
        self._set.pop(sleeper, None)
        if not self._set:
            self._wind(inf)

    def _wind(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = at
        self._timer = asyncio.get_running_loop().call_at(at, self._ring, context=self._context) if at < inf else None

    def _ring(self) -> None:
        now = max(self._timer_at, asyncio.get_running_loop().time())
        try:
            for sleeper in [sleeper for sleeper, at in self._set.items() if at <= now]:
                if self._set.get(sleeper, inf) <= now:
                    del self._set[sleeper]
                    sleeper.wake(now)
        finally:
            self._wind(min(self._set.values(), default=inf))
