"""What objects of a bench consist of: bytes that do not compress, different in each, known without keeping them.

An object is its own name's hash followed by one pattern of the run, which each key and each round of the pattern enters
at another place: so a mixed-up, cut or damaged answer has another digest, also a range or parts in the wrong order.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

import xxhash

PATTERN_BYTES = 4 << 20
WRITE_BYTES = 1 << 20  # given to the connection at a time


class Content:
    """Of all objects of one run. `seed`: equal in all its processes."""

    def __init__(self, seed: int) -> None:
        self._pattern = memoryview(random.Random(seed).randbytes(PATTERN_BYTES))

    def pieces(self, key: str, size: int, *, start: int = 0, step: int = WRITE_BYTES) -> Iterator[memoryview]:
        """The bytes from `start` to below `size`: a longer object of that name begins with the shorter one."""
        name = key.encode()
        own = memoryview(xxhash.xxh3_128_digest(name))[start:size]
        yield own
        at = start + len(own)
        while at < size:
            round, within = divmod(at, PATTERN_BYTES)
            place = (within + xxhash.xxh3_64_intdigest(name, round)) % PATTERN_BYTES
            piece = self._pattern[place : place + min(step, size - at, PATTERN_BYTES - within)]
            yield piece
            at += len(piece)

    def digest(self, key: str, size: int, *, start: int = 0) -> bytes:
        """16 bytes: XXH3-128 of those `pieces`."""
        found = xxhash.xxh3_128()
        for piece in self.pieces(key, size, start=start, step=PATTERN_BYTES):
            found.update(piece)
        return found.digest()
