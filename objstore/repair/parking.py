"""Segments that cannot be helped now, and why. Pure.

While a node is waited for that is most of what it held, and every report tells of them: so they are counted as they
come and go.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from enum import Enum

from objstore.repair.tally import Flaw, Harm, Left


class Parked(Enum):
    WAITING = "for a node that may come back"
    BLOCKED = "no node for a shard"
    NO_ROOM = "no room on a node"
    HOPELESS = "too few readable shards"


class Parking:
    def __init__(self) -> None:
        self._parked: dict[bytes, tuple[Parked, Flaw]] = {}
        self.counts: Counter[Parked] = Counter()
        self._segments = self._to_write = self._traffic = 0

    @property
    def left(self) -> Left:
        """What would be to be done about those that are damaged."""
        return Left(self._segments, self._to_write, self._traffic)

    def why(self, segment: bytes) -> Parked | None:
        return self._parked[segment][0] if segment in self._parked else None

    def park(self, segment: bytes, why: Parked, flaw: Flaw) -> None:
        self.unpark(segment)
        self._parked[segment] = why, flaw
        self._count(why, flaw, +1)

    def unpark(self, segment: bytes) -> None:
        if (parked := self._parked.pop(segment, None)) is not None:
            self._count(*parked, -1)

    def judged(self, segment: bytes, flaw: Flaw | None) -> None:
        """Anew, whether it is parked or not."""
        if flaw is None:
            self.unpark(segment)
        elif (why := self.why(segment)) is not None:
            self.park(segment, why, flaw)

    def release(self) -> Iterable[bytes]:
        """All, which are parked no longer."""
        parked, self._parked, self.counts = self._parked, {}, Counter()
        self._segments = self._to_write = self._traffic = 0
        return parked

    def _count(self, why: Parked, flaw: Flaw, sign: int) -> None:
        self.counts[why] += sign
        if flaw.harm is Harm.DAMAGED:
            self._segments += sign
            self._to_write += sign * flaw.to_write
            self._traffic += sign * flaw.traffic
