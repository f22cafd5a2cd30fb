"""How long damaged copies are kept for people to look at: a while, and no more than so many bytes of them.

They serve no read and no repair; the shards that they should be are made anew from the others. Oldest first.
"""

from __future__ import annotations

from dataclasses import dataclass

from objstore.model import limits
from objstore.node.index import FRAGMENT_BYTES, QUARANTINE, StoredCopy, rows_of, unpack
from objstore.ports import Scans

DAY_S = 86_400.0


@dataclass(frozen=True, slots=True)
class Bounds:
    age_s: float = 30 * DAY_S
    bytes_max: int = limits.GIB


def since_ms(copy: StoredCopy) -> int:
    """When it came into quarantine."""
    return int.from_bytes(copy.key[FRAGMENT_BYTES:], "big")


class Overdue:
    """Finds those that are to go. That takes a look at all, and lost volumes leave many that weigh nothing and stay
    for their whole time: so after a look that found none, the next is when one has come, or the oldest is due."""

    def __init__(self) -> None:
        self._came = -1  # at the last look that found none
        self._oldest_ms = 0

    def find(self, kv: Scans, came: int, bounds: Bounds, now_ms: int) -> list[StoredCopy]:
        """Blocking. Oldest first. `came`: a count that has risen with each copy that came, as of `kv` or before."""
        horizon = now_ms - int(bounds.age_s * 1000)
        if came == self._came and self._oldest_ms > horizon:
            return []
        copies = [StoredCopy(QUARANTINE, key, row, unpack(row)) for key, row in rows_of(kv, QUARANTINE)]
        copies.sort(key=since_ms)
        over = sum(copy.held.extent.length for copy in copies) - bounds.bytes_max
        found: list[StoredCopy] = []
        for copy in copies:
            if over <= 0 and since_ms(copy) > horizon:
                break
            over -= copy.held.extent.length
            found.append(copy)
        if copies and not found:
            self._came, self._oldest_ms = came, since_ms(copies[0])
        return found
