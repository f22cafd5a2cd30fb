"""Open connections change hands between two processes of one machine, together with what was read from them
(SCM_RIGHTS)."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import time
from collections.abc import Callable
from typing import Final, TypeAlias

log = logging.getLogger(__name__)

MESSAGE_BYTES_MAX: Final = 64 << 10

Heard: TypeAlias = Callable[[bytes], None]
Take: TypeAlias = Callable[[bytes], asyncio.Protocol]


def pair() -> tuple[socket.socket, socket.socket]:
    """The two ends of a line, which keeps messages apart."""
    return socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)


class Line:
    """One end. `of_stdin`: the other one is with the process that started this one."""

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        self._end = end
        self._loop = asyncio.get_running_loop()
        self._taking: set[asyncio.Task[None]] = set()
        self._take: Take | None = None
        self.is_open = True

    @classmethod
    def of_stdin(cls) -> Line:
        return cls(socket.socket(fileno=0))

    def used_s(self) -> float:
        """CPU that the event loop of this process has used."""
        return time.thread_time()

    def listen(self, heard: Heard, take: Take) -> None:
        """`heard` gets messages, and b"" when the other end is gone. `take` makes the protocol of a connection of which
        these bytes were read already."""
        self._take = take
        self._loop.add_reader(self._end, self._receive, heard)

    def say(self, message: bytes) -> None:
        """It is lost if the other process has much to read, or is gone."""
        try:
            self._end.send(message)
        except OSError:
            return

    def give(self, transport: asyncio.Transport, begin: bytes) -> bool:
        """Hand a connection over. False: it cannot be, and is as it was."""
        try:
            socket.send_fds(self._end, [begin], [transport.get_extra_info("socket").fileno()])
        except OSError:
            return False
        transport.abort()  # closes this end of it alone: the other process has the connection open
        return True

    def close(self) -> None:
        """Connections that are on their way here are still taken: who gave them has let go of them."""
        if self.is_open:
            self.is_open = False
            self._loop.remove_reader(self._end)
            with contextlib.suppress(OSError):
                self._end.shutdown(socket.SHUT_RD)
                while self._take is not None and self._next() != b"":
                    pass
            self._end.close()

    def _receive(self, heard: Heard) -> None:
        try:
            message = self._next()
        except BlockingIOError:
            return
        except OSError:
            message = b""
        if message == b"":
            self.close()
        if message is not None:
            heard(message)

    def _next(self) -> bytes | None:
        """A message; None: it was a connection, which is served now."""
        message, files, _, _ = socket.recv_fds(self._end, MESSAGE_BYTES_MAX, 1)
        if not files:
            return message
        assert self._take is not None
        task = self._loop.create_task(self._serve(socket.socket(fileno=files[0]), message, self._take))
        self._taking.add(task)
        task.add_done_callback(self._taking.discard)
        return None

    async def _serve(self, connection: socket.socket, begin: bytes, take: Take) -> None:
        connection.setblocking(False)
        try:
            await self._loop.connect_accepted_socket(lambda: take(begin), connection)
        except OSError as error:
            log.info("a connection ended while it changed hands: %s", error)
            connection.close()
