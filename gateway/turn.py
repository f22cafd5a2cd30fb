"""One turn of the loop, for all connections: first all that has come is received, then reads are answered, then ready
answers are sent. Whatever the interpreter does after a call to a socket finds its caches cold, and each write wakes a
client. Reads that came together also share one look at their bucket. A client that is alone does not wait.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import copy_context

from objstore.ports import Clock


class Turn:
    def __init__(self, clock: Clock) -> None:
        self.unsent: dict[asyncio.Transport, bytes] = {}
        self._clock = clock
        self._context = copy_context()  # of no connection
        self._reads: list[Callable[[float], None]] = []
        self._last: asyncio.Transport | None = None  # that had an answer
        self._will_end = False

    def defers(self, transport: asyncio.Transport, read: Callable[[float], None]) -> bool:
        """True: `read` will be called with a time by which all had come (monotonic seconds). It must not raise."""
        if not self._will_end and not self._waits(transport):
            return False
        self._reads.append(read)
        return True

    def answer(self, transport: asyncio.Transport, response: bytes) -> None:
        """Whoever does anything else with this transport has to `send` first, if it is among the `unsent`."""
        if self._will_end or self._waits(transport):
            self._last = transport
            self.unsent[transport] = response
        else:
            transport.write(response)

    def send(self) -> None:
        unsent, self.unsent = self.unsent, {}
        for transport, response in unsent.items():
            if not transport.is_closing():
                transport.write(response)

    def end(self) -> None:
        """Comes by itself, and may be called sooner."""
        while self._reads:
            reads, self._reads, came_at = self._reads, [], self._clock.monotonic()
            for read in reads:
                read(came_at)
        self._will_end = False
        self.send()

    def _waits(self, transport: asyncio.Transport) -> bool:
        """For others, as the first of this turn."""
        if transport is not self._last:
            self._will_end = True
            asyncio.get_running_loop().call_soon(self.end, context=self._context)
        return self._will_end
