"""One round of a register on its way: sends what its machine says, and tells it of answers, or that they are late."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import TypeAlias

from objstore.engine.alarms import Alarms
from objstore.engine.batching import Asking
from objstore.engine.peers import ToldBy
from objstore.model.errors import InsufficientStorage, ObjstoreError
from objstore.model.ids import NodeId
from objstore.register.proposer import ReadRound, Send, ShortWrite, WriteRound
from objstore.wire.messages import RegAccepted, Reply

Machine: TypeAlias = ReadRound | WriteRound | ShortWrite
Sender: TypeAlias = Callable[[Sequence[Send], ToldBy, Asking], None]
Keeper: TypeAlias = Callable[[Machine, NodeId, int], None]


class Running:
    """A round on its way, without a task for each call or a timer of its own: most of the work of a small request is
    here. What it leaves has no cycles (`cli/serve.py`)."""

    __slots__ = (
        "_alarms", "_ended", "_is_stopped", "_keep", "_loop", "_machine", "_patience_s", "_send", "_until", "finished",
        "full",
    )  # fmt: skip

    def __init__(self, machine: Machine, send: Sender, keep: Keeper, alarms: Alarms, ended: Callable[[], None]) -> None:
        """keep: told of who accepts after `stop`, and his mark. ended: called before whoever waits can go on."""
        self._loop = asyncio.get_running_loop()
        self._machine = machine
        self._send = send
        self._keep = keep
        self._alarms = alarms
        self._ended = ended
        self._is_stopped = False
        self.finished: asyncio.Future[None] = self._loop.create_future()
        self.full: InsufficientStorage | None = None

    def begin(self, patience_s: float, left_s: float) -> None:
        """patience_s: how long a majority may take."""
        self._patience_s = patience_s
        now = self._loop.time()
        self._until = now + left_s
        self._advance(self._machine.start())
        self._alarms.set(self, min(now + patience_s, self._until))

    def stop(self) -> None:
        self._is_stopped = True
        self._alarms.clear(self)

    def _advance(self, sends: Sequence[Send]) -> None:
        if sends:
            self._send(sends, self._told, self._is_asking)
        if self._machine.outcome is not None:
            self._end()

    def _is_asking(self) -> bool:
        return isinstance(self._machine, WriteRound) and not self._machine.accept_sent and not self.finished.done()

    def _told(self, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        if self.finished.done():
            if isinstance(reply, RegAccepted) and reply.mark:
                if self._is_stopped:
                    self._keep(self._machine, node, reply.mark)
                elif self._machine.marks:
                    self._machine.marks[node] = reply.mark
            return
        try:
            if isinstance(reply, ObjstoreError):
                if isinstance(reply, InsufficientStorage):
                    self.full = reply
                self._advance(self._machine.fail(node))
            elif (sends := self._machine.receive(node, reply, payload)) or self._machine.outcome is not None:
                self._advance(sends)
        except Exception as bug:
            if self.finished.done():
                raise
            self.finished.set_exception(bug)

    def wake(self, now: float) -> None:
        """A majority is late."""
        if now >= self._until:
            self._end()
            return
        self._alarms.set(self, min(now + self._patience_s, self._until))
        self._advance(self._machine.late())

    def _end(self) -> None:
        if not self.finished.done():
            self._ended()
            self.finished.set_result(None)
