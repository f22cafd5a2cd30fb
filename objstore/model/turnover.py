"""Which of those that come to a cache get in: those that come again, and to a full one only some."""

from __future__ import annotations

from typing import Final

ADMITTED: Final = 8  # one of so many
COMERS_MAX: Final = 1 << 16  # of which it is known that they came; some 70 bytes each


class Comers:
    """What comes only once is to take nobody's room."""

    def __init__(self) -> None:
        self._seen: set[int] = set()

    def came_before(self, digest: int) -> bool:
        if digest in self._seen:
            return True
        if len(self._seen) >= COMERS_MAX:
            self._seen.clear()
        self._seen.add(digest)
        return False


class Turnover:
    """Most of what is there stays: else who asks for more things than there is room for, one after the other, would
    always find that the next one has just gone."""

    def __init__(self) -> None:
        self._draw = 1

    def admits(self) -> bool:
        """By a generator of its own (Lehmer's, with the factor of Park and Miller): chance, and the same each time."""
        self._draw = self._draw * 48271 % 0x7FFFFFFF
        return self._draw % ADMITTED == 0
