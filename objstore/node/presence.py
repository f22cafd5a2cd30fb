"""Which rows are certainly not in the store: a Bloom filter (Bloom 1970) with one bit for each name. Pure.

Every new key is looked for before it is written, and a search that finds nothing is the dearest read there is. More
bits for each name would make for fewer searches, but the interpreter would pay for each, with every row.

Names are never taken out: after many more than it was made for it says "perhaps" to all, which is slow and not wrong.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

BYTES_MIN: Final = 2 << 20  # with a million names one in seventeen is looked for in vain
BYTES_PER_NAME: Final = 4  # of those that are there at the beginning


class Presence:
    """A name is a hash of 64 bits. One thread adds, any may ask."""

    def __init__(self, names: Collection[int]) -> None:
        self._length = max(BYTES_MIN, BYTES_PER_NAME * len(names))
        self._bits = bytearray(self._length)
        for name in names:
            self.add(name)

    def add(self, name: int) -> None:
        self._bits[name % self._length] |= 1 << (name >> 61)

    def lacks(self, name: int) -> bool:
        """True: it was never added. False: it may have been."""
        return not self._bits[name % self._length] & 1 << (name >> 61)
