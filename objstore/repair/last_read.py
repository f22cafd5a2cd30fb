"""When a partition of a node, or of the registers, is worth to be read again: its change counters tell. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from objstore.model.survey import UNREAD_S

BUSY_S = UNREAD_S  # how often a partition that never rests is read,
BUSY_SHARE = 0.025  # but it is not being read for more of the time than this


@dataclass(slots=True)
class LastRead:
    """How a partition looked when it was last read, and at the previous look."""

    signature: tuple[object, ...] | None = None
    seen: tuple[object, ...] | None = None
    at: float = 0.0
    took_s: float = 0.0

    @property
    def rests(self) -> bool:
        """It was read as it looked when it was last looked at."""
        return self.seen is not None and self.signature == self.seen

    def due(self, signature: tuple[object, ...], now: float) -> bool:
        """Whether it is to be read now that it looks like this: once it rests, or has not rested for long."""
        rests = signature == self.seen
        self.seen = signature
        if signature == self.signature:
            return False
        return rests or self.signature is None or now - self.at >= max(BUSY_S, self.took_s / BUSY_SHARE)
