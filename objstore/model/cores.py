"""Whether a process is short of cores. Then the work that it is spared counts, and not how much it does at a time."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias

STARVED_SHARE: Final = 0.1  # of the time without a core: from there on they are short
LOOK_S: Final = 0.25

Starved: TypeAlias = Callable[[], float]
"""Seconds, so far, in which this process could have run but others had all cores."""


def never_starved() -> float:
    return 0.0


class Cores:
    def __init__(self, starved_s: Starved) -> None:
        self._starved_s = starved_s
        self._looked_at, self._starved_then = float("-inf"), 0.0
        self._are_short = False

    def are_short(self, now: float) -> bool:
        """As it was between the last two looks. `now`: monotonic seconds."""
        if now - self._looked_at >= LOOK_S:
            starved_s = self._starved_s()
            self._are_short = starved_s - self._starved_then > STARVED_SHARE * (now - self._looked_at)
            self._looked_at, self._starved_then = now, starved_s
        return self._are_short
