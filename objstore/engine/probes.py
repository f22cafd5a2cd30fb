"""Which nodes are *slow* whatever they are asked (short of cores or memory, or at the end of a long queue), and which
are *behind*: these, those whose disks are slow, and those of which a list has just found that they lack much.

Reads of registers, promises and lists ask no more than a majority, and so wait for the slowest of it; the rest is asked
only after a tenth of a second or so. Their own times do not tell who that is, as each node has other work. So when one
has taken long all nodes get a ping, and `Stragglers` compares how long the answers took, and what they say of
syncs. That only orders whom to ask first.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from objstore.engine.stragglers import ByWork
from objstore.model.errors import DeadlineExceeded, ObjstoreError
from objstore.model.ids import NodeId
from objstore.wire.messages import Ping, Pong, Reply

LONG_S = 0.005
AFTER_S = 0.25  # in the mean
LACKING_S = 2.0  # then a list finds out anew, and is several times as slow for it
PINGS_PER_S = 32  # at most
_GOLDEN = 0.6180339887  # its multiples are spread most evenly between 0 and 1


class Probes:
    """`send`, `live`, `stragglers`: as of `Peers`."""

    def __init__(self, send: Callable[..., None], live: Callable[[], Sequence[NodeId]], stragglers: ByWork) -> None:
        self._send = send
        self._live = live
        self._answering = stragglers.pings
        self._syncing = stragglers.syncs
        self._timer: asyncio.TimerHandle | None = None  # until the pings that it sends are answered
        self._lacking_until: dict[NodeId, float] = {}
        self._phase = 0.0
        self._is_closed = False

    def slow(self) -> list[NodeId]:
        return self._answering.left_out(asyncio.get_running_loop().time()) if self._answering.suspects else []

    def behind(self) -> list[NodeId]:
        """Better not asked for a promise, nor of what was written just now."""
        if not self._syncing.suspects and not self._lacking_until:
            return self.slow()
        now = asyncio.get_running_loop().time()
        self._lacking_until = {node: until for node, until in self._lacking_until.items() if now < until}
        # Stragglers first: where too many are named, none is spared.
        return self.slow() + self._syncing.left_out(now) or list(self._lacking_until)

    def note_lacking(self, nodes: Sequence[NodeId]) -> None:
        self._lacking_until |= dict.fromkeys(nodes, asyncio.get_running_loop().time() + LACKING_S)

    def note(self, waited_s: float) -> None:
        """For a majority that had little to do. The pings follow after an uneven time: a node that runs in bursts, as
        under a quota of CPU, has just begun one, and would begin another after any fixed time that fits its beat."""
        if waited_s > LONG_S and self._timer is None and not self._is_closed:
            self._phase = (self._phase + _GOLDEN) % 1
            after_s = max(AFTER_S, len(self._live()) / PINGS_PER_S) * (0.5 + self._phase)
            self._timer = asyncio.get_running_loop().call_later(after_s, self._ping)

    def close(self) -> None:
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()

    def _ping(self) -> None:
        now, nodes = asyncio.get_running_loop().time, self._live()
        began, owed, took_s, sync_s = now(), set(nodes), dict[NodeId, float](), dict[NodeId, float]()

        def told(node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
            owed.remove(node)
            if not isinstance(reply, ObjstoreError) or isinstance(reply, DeadlineExceeded):
                took_s[node] = now() - began
            if isinstance(reply, Pong) and reply.sync_us:
                sync_s[node] = reply.sync_us / 1e6
            if not owed:
                self._answering.compare(took_s, began, now())
                self._syncing.compare(sync_s, began, now())
                self._timer = None

        if not nodes:
            self._timer = None
        for node in nodes:
            self._send(node, Ping(), b"", told)
