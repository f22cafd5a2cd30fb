"""Claims: changes of one fragment follow each other, changes of different fragments do not wait.

A claim belongs to the request until its commit is queued; from then on to the `settled` call of that commit, so
that a cancelled request cannot let the next one in before its rows are decided.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

_Busy = dict[bytes, asyncio.Event | None]  # by name: that it is free again, once somebody waits for that


class Claim:
    __slots__ = ("_busy", "_handed_over", "_names")

    def __init__(self, busy: _Busy) -> None:
        self._busy = busy
        self._names: list[bytes] = []
        self._handed_over = False

    async def take(self, names: Sequence[bytes]) -> None:
        """`names` ascending, so that two claims on several fragments never wait for each other."""
        for name in names:
            while name in self._busy:
                freed = self._busy[name] = self._busy[name] or asyncio.Event()
                await freed.wait()
            self.take_free(name)

    def take_free(self, name: bytes) -> None:
        """One that nobody has."""
        self._busy[name] = None
        self._names.append(name)

    def hand_over(self) -> None:
        """From now on only `release` ends it."""
        self._handed_over = True

    def release(self) -> None:
        for name in self._names:
            if (freed := self._busy.pop(name)) is not None:
                freed.set()
        self._names.clear()

    def leave(self) -> None:
        if not self._handed_over:
            self.release()


class Claims:
    def __init__(self) -> None:
        self._busy: _Busy = {}

    def is_busy(self, name: bytes) -> bool:
        return name in self._busy

    def take_free(self, name: bytes) -> Claim:
        """Of one that is not busy. The caller ends it as `hold` does: by `leave`."""
        claim = Claim(self._busy)
        claim.take_free(name)
        return claim

    @asynccontextmanager
    async def hold(self, *names: bytes) -> AsyncIterator[Claim]:
        claim = Claim(self._busy)
        try:
            await claim.take(names)
            yield claim
        finally:
            claim.leave()
