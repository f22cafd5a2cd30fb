"""How long this node's group commits take: all of them as a histogram, the usual time of late, and the present one."""

from __future__ import annotations

from collections import deque
from itertools import islice
from statistics import median

from objstore.model.histogram import Histogram

RECENT_S = 60.0
RECENT_COUNT = 100
PRESENT_S = 5.0
PRESENT_COUNT = 3
STUCK_S = 0.5  # one that is under way for longer is the present time
HUNG_S = 30.0  # ... and then Linux gives up on a command to a disk
SAMPLE_MIN = 5  # fewer say nothing


class SyncTimes:
    def __init__(self) -> None:
        self.histogram = Histogram()
        self._recent: deque[tuple[float, float]] = deque(maxlen=RECENT_COUNT)
        self.began_at: float | None = None  # of the one that is under way, unless it keeps the loop from running

    def note(self, now: float, seconds: float) -> None:
        self.histogram.observe(seconds)
        self._recent.append((now, seconds))

    def hangs(self, now: float) -> bool:
        return self.began_at is not None and now - self.began_at > HUNG_S

    def present_s(self, now: float) -> float:
        """The quickest of the last few, so that a large one or a hiccup does not count; 0 when they are long ago."""
        if self.began_at is not None and now - self.began_at > STUCK_S:
            return now - self.began_at
        if not self._recent or now - self._recent[-1][0] > PRESENT_S:
            return 0.0
        return min([seconds for _, seconds in islice(reversed(self._recent), PRESENT_COUNT)])

    def usual_s(self, now: float) -> float:
        """The median of the last minute; 0 when there was too little to tell."""
        recent = [seconds for at, seconds in self._recent if now - at <= RECENT_S]
        return median(recent) if len(recent) >= SAMPLE_MIN else 0.0
