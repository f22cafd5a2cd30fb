"""The listening sockets of a gateway: who waits there is taken, however many they are.

libuv accepts one connection in each turn of the event loop, and a turn takes as long as all connections keep it busy.
So the time to take n busy ones would grow with the square of n: of a thousand most would wait for many seconds.
Whenever the loop accepts one, the others are therefore taken here.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from typing import Final

from objstore.model.limits import LISTEN_BACKLOG

TAKEN_AT_ONCE: Final = 1024  # then those that are connected get their turn


class Listener:
    """`serve` makes the protocol of a connection."""

    address: tuple[str, int]  # the first one; the real port when 0 was asked for
    _server: asyncio.Server

    def __init__(self, serve: Callable[[], asyncio.Protocol], ssl_context: ssl.SSLContext | None) -> None:
        self._serve = serve
        self._ssl_context = ssl_context
        self._sockets: list[socket.socket] = []  # duplicates of those of the loop
        self._taking: set[asyncio.Task[None]] = set()

    async def listen(self, host: str, port: int) -> None:
        """Raises OSError."""
        loop = asyncio.get_running_loop()
        self._server = await loop.create_server(
            self._accepted, host, port, backlog=LISTEN_BACKLOG, ssl=self._ssl_context
        )
        self._sockets = [one.dup() for one in self._server.sockets]
        for one in self._sockets:
            one.setblocking(False)
        self.address = self._sockets[0].getsockname()[:2]

    def close(self) -> None:
        """No more connections; those that there are stay."""
        self._server.close()
        while self._sockets:
            self._sockets.pop().close()

    async def wait_closed(self) -> None:
        """After the connections have ended."""
        for task in self._taking:  # in a handshake
            task.cancel()
        await asyncio.gather(*self._taking, return_exceptions=True)
        await self._server.wait_closed()

    def _accepted(self) -> asyncio.Protocol:
        for listening in self._sockets:
            with contextlib.suppress(OSError):  # nobody waits; or no file is left, which the loop deals with
                for _ in range(TAKEN_AT_ONCE):
                    task = asyncio.create_task(self._take(listening.accept()[0]))
                    self._taking.add(task)
                    task.add_done_callback(self._taking.discard)
        return self._serve()

    async def _take(self, connection: socket.socket) -> None:
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self._serve, connection, ssl=self._ssl_context)
        except OSError:  # the client has gone, or speaks no TLS
            connection.close()
