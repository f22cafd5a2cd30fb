"""The rest of a large request body, from the socket straight into the places where it is wanted.

On its way through the event loop, the parser and a stream each byte is copied three times, and each packet wakes a
task. A body of known length needs no parser: an `Intake` borrows the socket from its connection, and gives it back
with the last byte.

Invariant: the bytes of a body are never parsed, and those behind it never taken for it. So the socket is lent only when
all that came so far has been read, for exactly what is missing; and what nobody wants of that is read and dropped.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from typing import Final

from aiohttp import StreamReader, web
from aiohttp.http import HttpRequestParser

from objstore.model.buffers import fresh_buffer

BYTES_PER_S_MIN: Final = 256  # of a body, while the gateway waits for it: a byte now and then holds no connection
_DROPPED_BYTES: Final = 64 << 10  # at a time
_PLACES_AT_ONCE: Final = 16  # of one read


def patience(left_s: float, received: int, idle_s: float) -> float:
    """How long a body may stand still from now on. Every wait takes from that, every byte gives a little back."""
    return min(left_s + received / BYTES_PER_S_MIN, idle_s)


class Lender(web.RequestHandler):
    """A connection that lends its socket. Subclasses count in `_left` what is still to come of the last request."""

    __slots__ = ("_intake", "_left")
    _intake: Intake | None
    _left: int

    def lend(self, content: StreamReader, left: int, idle_s: float) -> Intake | None:
        """For the `left` bytes that `content` lacks; all others have been taken from it. None: not now."""
        transport = self.transport
        if left != self._left or transport is None or transport.is_closing() or self.ssl_context is not None:
            return None
        self._parser = HttpRequestParser(  # the old one would wait for the rest for ever
            self,
            self._loop,
            self._read_bufsize,
            max_line_size=self.max_line_size,
            max_field_size=self.max_field_size,
            max_headers=self.max_headers,
            payload_exception=web.RequestPayloadError,
            auto_decompress=False,
            max_msg_queue_size=self._max_msg_queue_size,
        )

        def ended() -> None:
            self._intake, self._left = None, 0
            if not transport.is_closing():
                transport.set_protocol(self)
                transport.resume_reading()
            content.feed_eof()

        self._intake = Intake(self, transport, left, idle_s, ended)
        transport.pause_reading()
        transport.set_protocol(self._intake)
        return self._intake

    def drop_rest(self) -> None:
        """Of a body that its handler has not read to the end."""
        if self._intake is not None:
            self._intake.drop_rest()


class Intake(asyncio.BufferedProtocol):
    """Reads only while it has places. `left`: bytes that have not come yet."""

    def __init__(
        self, lender: Lender, transport: asyncio.Transport, left: int, idle_s: float, ended: Callable[[], None]
    ) -> None:
        self.left = left
        self._lender = lender
        self._transport = transport
        self._socket: int = transport.get_extra_info("socket").fileno()
        self._ended = ended
        self._loop = asyncio.get_running_loop()
        self._places: list[memoryview] = []  # the next one last
        self._filled: asyncio.Future[None] | None = None  # None: nobody waits
        self._idle_s = self._patience_s = idle_s
        self._deadline = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def fill(self, places: Sequence[memoryview]) -> None:
        """With the next bytes; `left` at most. ConnectionError. TimeoutError: see `patience`."""
        assert 0 < sum(map(len, places)) <= self.left and not self._places
        if self._transport.is_closing():
            raise ConnectionResetError
        self._places = [place for place in reversed(places) if place]
        self._filled = self._loop.create_future()
        self._deadline = self._loop.time() + self._patience_s
        self._timer = self._loop.call_at(self._deadline, self._look_at_time)
        self._transport.resume_reading()
        try:
            await self._filled
        finally:
            self._timer.cancel()
            self._patience_s = self._deadline - self._loop.time()
            self._filled = None
            self._rest()
            if not self.left:
                self._ended()

    def drop_rest(self) -> None:
        assert self._filled is None
        if self.left and not self._transport.is_closing():
            self._transport.resume_reading()

    def _rest(self) -> None:
        self._places = []
        if not self._transport.is_closing():
            self._transport.pause_reading()

    def _read_on(self) -> int:
        """Bytes that went into the next places. The loop would make a call for each, and each may send an
        acknowledgement. Only from `buffer_updated`: then the socket is open, and nobody else has taken bytes of it."""
        try:
            return os.readv(self._socket, self._places[: -_PLACES_AT_ONCE - 1 : -1])
        except OSError:  # nothing has come; or the connection has ended, which the loop finds by itself
            return 0

    def _pass(self, count: int) -> None:
        """So many bytes are in their places."""
        while count:
            place = self._places.pop()
            if count < len(place):
                self._places.append(place[count:])
                return
            count -= len(place)

    def _look_at_time(self) -> None:
        if self._loop.time() < self._deadline:
            self._timer = self._loop.call_at(self._deadline, self._look_at_time)
        else:
            self._fail(TimeoutError())

    def _fail(self, error: Exception) -> None:
        if self._filled is not None and not self._filled.done():
            self._filled.set_exception(error)

    # --- called by the loop ---------------------------------------------------------------------------------

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._places[-1] if self._places else memoryview(fresh_buffer(min(self.left, _DROPPED_BYTES)))

    def buffer_updated(self, nbytes: int) -> None:
        self.left -= nbytes
        if self._filled is None:
            if not self.left:
                self._rest()
                self._loop.call_soon(self._ended)  # the loop is not through with this protocol yet
            return
        may_have_more = nbytes == len(self._places[-1])
        self._pass(nbytes)
        more = self._read_on() if may_have_more and self._places else 0
        self._pass(more)
        self.left -= more
        now = self._loop.time()
        self._deadline = now + patience(self._deadline - now, nbytes + more, self._idle_s)
        if not self._places:
            self._rest()
            if not self._filled.done():
                self._filled.set_result(None)

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(ConnectionResetError())
        self._lender.connection_lost(exc)

    def pause_writing(self) -> None:
        self._lender.pause_writing()

    def resume_writing(self) -> None:
        self._lender.resume_writing()
