"""The processes of one gateway share its connections: who has too much to do gives some of them to another.

All connections come to the first process. As long as it keeps up it serves them alone: what many clients write then
reaches the nodes together, which costs least. When it does not, others help, and give back what they have once there is
less to do. A client notices nothing: its connection is handed over as an open file, with the first bytes of the request
that just begins on it.

Invariant: a connection is given away only where a request begins: none of its bytes are left in the parser, and none of
a response are left to be sent.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

WINDOW_S: Final = 0.1  # over which is measured how busy a process is
BELIEVED_S: Final = 0.5  # who has nothing to do says nothing
BUSY: Final = 0.7  # of a core, used by the event loop: beyond it requests wait for it
CALM: Final = 0.6  # what two do together, and one can do alone
MARGIN: Final = 0.2  # a smaller difference is none
BEGIN_BYTES_MAX: Final = 64 << 10  # of a request, that go with its connection


class Line(Protocol):
    """To another process of this gateway: `objstore.adapters.handover`."""

    def used_s(self) -> float: ...

    def listen(self, heard: Callable[[bytes], None], take: Callable[[bytes], asyncio.Protocol]) -> None: ...

    def say(self, message: bytes) -> None: ...

    def give(self, transport: asyncio.Transport, begin: bytes) -> bool: ...

    def close(self) -> None: ...


def surplus(mine: float, other: float, active: int, *, helps: bool) -> int:
    """How many of its `active` connections a process gives to another. `mine`, `other`: the part of a core that each
    uses; `helps`: this one serves only what it was given, and gives it back."""
    if helps:
        return active if mine + other < CALM else 0
    if mine < BUSY or mine - other < MARGIN:
        return 0
    return math.ceil(active * (mine - other) / (2 * mine))


class _Other:
    """Another process, and how busy it says that it is."""

    def __init__(self, line: Line) -> None:
        self.line = line
        self.busy = 0.0
        self.heard_at: float | None = None  # None: it is not ready


class Sharing:
    """`take(begin)` makes the protocol of a connection that comes with these bytes."""

    def __init__(self, take: Callable[[bytes], asyncio.Protocol], *, helps: bool) -> None:
        self._take = take
        self._helps = helps
        self._now = asyncio.get_running_loop().time
        self._others: list[_Other] = []
        self._active: set[asyncio.BaseTransport] = set()  # connections on which requests began in this window
        self._target: _Other | None = None
        self._surplus = 0  # that may still go there
        self._since = self._used_s = 0.0  # when it was last looked how much CPU was used, and how much that was

    def add(self, line: Line) -> None:
        if not self._others:
            self._since, self._used_s = self._now(), line.used_s()
        other = _Other(line)
        self._others.append(other)
        line.listen(partial(self._heard, other), self._take)
        line.say(b"\0")

    def close(self) -> None:
        """Nothing is given or taken any more."""
        for other in self._others:
            other.line.close()
        self._others, self._target = [], None

    def gives(self, transport: asyncio.Transport, begin: bytes) -> bool:
        """A request begins on this connection. True: it goes on elsewhere."""
        now = self._now()
        if now - self._since >= WINDOW_S:
            self._look(now)
        self._active.add(transport)
        if self._surplus <= 0 or self._target is None:
            return False
        if len(begin) > BEGIN_BYTES_MAX or transport.get_write_buffer_size():
            return False
        if not self._target.line.give(transport, begin):
            self._surplus = 0
            return False
        self._surplus -= 1
        self._active.discard(transport)
        return True

    def _look(self, now: float) -> None:
        self._target, self._surplus = None, 0
        active, self._active = len(self._active), set()
        if not self._others:
            return
        used_s = self._others[0].line.used_s()
        busy = (used_s - self._used_s) / (now - self._since)
        self._since, self._used_s = now, used_s
        for other in self._others:
            other.line.say(bytes((min(100, round(100 * busy)),)))
            if other.heard_at is not None and now - other.heard_at > BELIEVED_S:
                other.busy = 0.0
        ready = [other for other in self._others if other.heard_at is not None]
        if ready:
            self._target = min(ready, key=lambda other: other.busy)
            self._surplus = surplus(min(1.0, busy), self._target.busy, active, helps=self._helps)

    def _heard(self, other: _Other, message: bytes) -> None:
        if message:
            other.busy, other.heard_at = message[0] / 100, self._now()
            return
        self._others.remove(other)
        if other is self._target:
            self._target = None
