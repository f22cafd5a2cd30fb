"""One write of a key at a time, so that the many of one process do not outbid each other.

No more than a courtesy: what holds between gateways, the ballots, holds here too. Most writes are alone with their key,
and pay for no lock and no timer.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import Final

from objstore.model.records import RegisterKey

TURN_S: Final = 1.0  # how long a write waits while none of those before it succeeds; then it races with them


class Turns:
    """Who has got the turn, by `take` or else by `wait`, calls `pass_on` once."""

    def __init__(self) -> None:
        self._waiting: dict[RegisterKey, list[asyncio.Future[None]]] = {}  # of keys whose turn somebody has
        self._moved_at: dict[RegisterKey, float] = {}  # when a write of it succeeded that others waited for

    def take(self, key: RegisterKey) -> bool:
        if key in self._waiting:
            return False
        self._waiting[key] = []
        return True

    async def wait(self, key: RegisterKey) -> bool:
        """At once after `take` has failed. False: it took too long."""
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        waiting = self._waiting[key]
        waiting.append(turn)
        try:
            since, moved_at = -inf, loop.time()
            while not turn.done() and moved_at > since:
                since = moved_at
                await asyncio.wait([turn], timeout=since + TURN_S - loop.time())
                moved_at = self._moved_at.get(key, since)
        except asyncio.CancelledError:
            if turn.done():
                self.pass_on(key)
            raise
        finally:
            if not turn.done():
                waiting.remove(turn)
        return turn.done()

    def pass_on(self, key: RegisterKey, *, has_succeeded: bool = False) -> None:
        if waiting := self._waiting[key]:
            waiting.pop(0).set_result(None)
            if has_succeeded:
                self._moved_at[key] = asyncio.get_running_loop().time()
        else:
            del self._waiting[key]
            if self._moved_at:
                self._moved_at.pop(key, None)
