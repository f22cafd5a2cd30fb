"""Beside requests for objects, long lists make their answers one in each turn of the event loop.

Each holds the loop for milliseconds, and many have their rows at the same moment. If all went on then, a turn would
take as long as all of them, and a PUT needs several turns. Where others make turns long, more lists go in each. Among
themselves they do not wait: together they take a fifteenth less CPU.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

EXPECTED_S: Final = 2.0  # after a request for an object, another is
SHARE_S: Final = 0.008  # one more for so much of the last turn,
AT_ONCE_MAX: Final = 4  # ... up to so many: it may have been long by slow lists alone


class Stile:
    def __init__(self) -> None:
        self.has_seen_others = False  # set by each such request: to look at a clock would cost it more
        self._others_until = float("-inf")
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._is_in_use = False

    async def cross(self) -> None:
        """Before an answer is made. In the order of the calls; who is alone does not wait."""
        loop = asyncio.get_running_loop()
        if self.has_seen_others:
            self.has_seen_others, self._others_until = False, loop.time() + EXPECTED_S
        if loop.time() >= self._others_until:
            return
        if not self._is_in_use:
            self._use()
            return
        self._waiting.append(turn := loop.create_future())
        await turn

    def _use(self) -> None:
        self._is_in_use, loop = True, asyncio.get_running_loop()
        loop.call_soon(self._let_through, loop.time())

    def _let_through(self, since: float) -> None:
        count = min(len(self._waiting), AT_ONCE_MAX, 1 + int((asyncio.get_running_loop().time() - since) / SHARE_S))
        for _ in range(count):
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(None)
        self._is_in_use = False
        if count:
            self._use()
