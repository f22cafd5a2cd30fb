"""Registers that were used lately, as they are durable: most rounds then read no row.

A register that is here is told from here until its next change is settled, even while the store has that change
already: what one acceptor says of a register never goes back. (All changes of a batch are settled before anybody can
read again, so the last of them is what stays.)
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from objstore.model.limits import MIB
from objstore.node.register_rows import NOTHING, Held

BYTES_MAX: Final = 8 * MIB
_OBJECTS_BYTES: Final = 600  # what Python needs for an entry besides the bytes in it


class Recent:
    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        # By place, the oldest entry first: the first one of a plain dict lies behind all that have gone before it.
        self._known: OrderedDict[bytes, Held] = OrderedDict()

    def get(self, place: bytes, *, with_data: bool) -> Held | None:
        held = self._known.get(place)
        return None if held is None or (with_data and held.unread) else held

    def keep(self, place: bytes, held: Held) -> None:
        """NOTHING is not kept: there is no end of names that are not taken."""
        if (old := self._known.pop(place, None)) is not None:
            self._bytes -= _weight(place, old)
        if held == NOTHING:
            return
        self._known[place] = held
        self._bytes += _weight(place, held)
        while self._bytes > self._bytes_max:
            self._bytes -= _weight(*self._known.popitem(last=False))

    def clear(self) -> None:
        self._known.clear()
        self._bytes = 0


def _weight(place: bytes, held: Held) -> int:
    return len(place) + len(held.listing) + len(held.state) + len(held.data) + _OBJECTS_BYTES
