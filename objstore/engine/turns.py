"""One write of a key at a time, so that the many of one process do not outbid each other.

No more than a courtesy: what holds between gateways, the ballots, holds here too. Most writes are alone with their key,
and pay for no lock and no timer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from objstore.model.records import RegisterKey

TURN_S: Final = 1.0  # how long a write waits for those that came before it; then it races with them


class Turns:
    """Who has got the turn, by `take` or else by `wait`, calls `pass_on` once."""

    def __init__(self) -> None:
        self._waiting: dict[RegisterKey, list[asyncio.Future[None]]] = {}  # of keys whose turn somebody has

    def take(self, key: RegisterKey) -> bool:
        if key in self._waiting:
            return False
        self._waiting[key] = []
        return True

    async def wait(self, key: RegisterKey) -> bool:
        """At once after `take` has failed. False: it took too long."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiting = self._waiting[key]
        waiting.append(turn)
        try:
            await asyncio.wait([turn], timeout=TURN_S)
        except asyncio.CancelledError:
            if turn.done():
                self.pass_on(key)
            raise
        finally:
            if not turn.done():
                waiting.remove(turn)
        return turn.done()

    def pass_on(self, key: RegisterKey) -> None:
        if waiting := self._waiting[key]:
            waiting.pop(0).set_result(None)
        else:
            del self._waiting[key]
