"""So many bytes of bodies are on their way to nodes, or from them, at a time; other requests wait in line before that.

Without a bound all requests share the machine alike, until each takes longer than a node may: then healthy nodes count
as failed, and what was done is thrown away. Who waits here has no call under way, and its body stays in the socket.

Small bodies have a line of their own, so that they do not wait behind large ones. A ticket *lapses*: who holds it for
long is waiting for a client, or for nodes that do not answer, and keeps nothing busy. Nothing here decides what becomes
of a request. Lists have a `Line` of their own (`engine/lists.py`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from objstore.model.limits import KIB, MIB

SMALL_BYTES_MAX: Final = 2 * MIB
SMALL_LINE_BYTES: Final = 64 * MIB
LARGE_LINE_BYTES: Final = 128 * MIB
WEIGHT_MIN: Final = 256 * KIB  # the messages of a smaller body cost as much
WEIGHT_MAX: Final = 8 * MIB  # a larger one goes in pieces
HELD_S: Final = 2.0


class Admission:
    """Of the writes of a process, or of its reads."""

    def __init__(self) -> None:
        self._small, self._large = Line(SMALL_LINE_BYTES), Line(LARGE_LINE_BYTES)

    def ticket(self, size: int) -> Ticket:
        """For a body of so many bytes. It is not held yet."""
        line = self._small if size <= SMALL_BYTES_MAX else self._large
        return Ticket(line, min(max(size, WEIGHT_MIN), WEIGHT_MAX))


class Line:
    """`free`: the weight that can still be let in; at first, that of all tickets that may be held at a time."""

    def __init__(self, free: int) -> None:
        self.free = free
        self.again: deque[tuple[Ticket, asyncio.Future[None]]] = deque()  # have had their turn, and lost it
        self.new: deque[tuple[Ticket, asyncio.Future[None]]] = deque()

    def let_in(self) -> None:
        while waiting := self.again or self.new:
            ticket, turn = waiting[0]
            if not turn.cancelled():
                if ticket.weight > self.free:
                    return
                self.free -= ticket.weight
                ticket.is_held = True
                turn.set_result(None)
            waiting.popleft()


class Ticket:
    """Use it in a `with`, at the end of which it is given back."""

    def __init__(self, line: Line, weight: int) -> None:
        self.weight = weight
        self.is_held = False
        self._line = line
        self._lapse: asyncio.TimerHandle | None = None

    def __enter__(self) -> Ticket:
        return self

    def __exit__(self, *_: object) -> None:
        self.give_back()

    @property
    def is_wanted(self) -> bool:
        """Others wait."""
        return bool(self._line.again or self._line.new)

    async def take(self, for_s: float = HELD_S, *, again: bool = False) -> None:
        """Wait for it, unless it is held; it lapses so long after that. `again`: it has lapsed, and goes first."""
        line, loop = self._line, asyncio.get_running_loop()
        if self._lapse is not None:
            self._lapse.cancel()
        if not self.is_held:
            turn: asyncio.Future[None] = loop.create_future()
            (line.again if again else line.new).append((self, turn))
            line.let_in()
            await turn
        self._lapse = loop.call_later(for_s, self.give_back)

    def give_back(self) -> None:
        if self._lapse is not None:
            self._lapse.cancel()
            self._lapse = None
        if self.is_held:
            self.is_held = False
            self._line.free += self.weight
        self._line.let_in()
