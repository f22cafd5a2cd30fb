"""The body of an object on its way to a client: as fast as that takes it, and with little waiting in between."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

from aiohttp import web

from gateway.handlers.call import Call
from gateway.handlers.responses import Whole, begin
from objstore.engine.frozen import Frozen, frozen_of
from objstore.ports import Buffer

SEND_BYTES = 256 << 10  # may wait for the client while more is fetched; a cell, so that chunks are rarely cut
WRITE_BYTES = 1 << 20  # leave together, and have `send_idle_s` for it
WHOLE_BYTES_MAX = 64 << 10  # of a body that is handed over at once: what a connection buffers anyway
_NUDGE_BYTES = 16 << 10  # see `_hand_over`


async def stream(
    call: Call, status: int, headers: Mapping[str, str], body: AsyncIterator[Buffer], length: int
) -> web.StreamResponse:
    """Send `length` bytes. The first are fetched before the headers leave, so that an object that cannot be read at all
    is a clean error. A short body leaves together with its headers. ConnectionError, TimeoutError: the client's."""
    try:
        chunk: Buffer | None = await anext(body, None)
        if chunk is not None and len(chunk) == length <= WHOLE_BYTES_MAX:
            return Whole(status, headers, bytes(chunk))
        response = web.StreamResponse(status=status, headers=headers)
        response.content_length = length
        await begin(call, response)
        async with asyncio.timeout(None) as limit:
            download = _Download(call, length, limit)
            while chunk is not None:
                await download.send(chunk)
                chunk = await anext(body, None)
        if download.left:
            raise RuntimeError(f"the engine returned {length - download.left} bytes of an object's {length}")
        await response.write_eof()
        return response
    finally:
        await close_iterator(body)


class _Download:
    """What follows the headers. `limit` is moved while it goes on, and ends it when the client takes nearly nothing."""

    def __init__(self, call: Call, length: int, limit: asyncio.Timeout) -> None:
        transport = call.request.transport
        if transport is None:
            raise ConnectionResetError
        self.left = length
        self._transport = transport
        self._writer = call.request.writer
        self._limit = limit
        self._idle_s = call.settings.send_idle_s
        self._now = asyncio.get_running_loop().time
        self._next = 0.0
        self._gathered: list[memoryview] = []
        self._gathered_bytes = 0

    async def send(self, chunk: Buffer) -> None:
        self.left -= len(chunk)
        if self.left < 0:
            raise RuntimeError("the engine returned more bytes than were asked for")
        frozen = frozen_of(chunk)
        if frozen is not None and self._transport.get_extra_info("sslcontext") is None:
            await self._write()
            await self._hand_over(frozen)
            return
        view = memoryview(chunk)
        for start in range(0, len(view), SEND_BYTES):
            self._went_on()
            self._gathered.append(piece := view[start : start + SEND_BYTES])
            self._gathered_bytes += len(piece)
            if self._gathered_bytes >= WRITE_BYTES:
                await self._write()
        if not self.left:
            await self._write()

    async def _write(self) -> None:
        """In one system call: each wakes the client."""
        if not self._gathered:
            return
        if self._transport.is_closing():
            raise ConnectionResetError
        self._let_wait(SEND_BYTES if self.left else WHOLE_BYTES_MAX)  # at the end it waits with nobody looking
        pieces, self._gathered, self._gathered_bytes = self._gathered, [], 0
        self._transport.writelines(pieces)
        await self._writer.drain()

    async def _hand_over(self, frozen: Frozen) -> None:
        """Past the transport, whenever that holds nothing. It alone can wait for a full socket, and tell of a broken
        one: so it gets the next few bytes then."""
        transport, sent, noted = self._transport, 0, -SEND_BYTES
        self._let_wait(0)
        while sent < len(frozen):
            if sent - noted >= SEND_BYTES:
                noted = sent
                self._went_on()
            await self._writer.drain()
            taken = 0
            if not transport.is_closing() and not transport.get_write_buffer_size():
                taken = frozen.send(transport.get_extra_info("socket").fileno(), sent)
            if not taken:
                piece = frozen[sent : sent + _NUDGE_BYTES]
                await self._writer.write(piece)
                taken = len(piece)
            sent += taken
        self._let_wait(WHOLE_BYTES_MAX)

    def _let_wait(self, bytes_max: int) -> None:
        if not self._transport.is_closing():
            self._transport.set_write_buffer_limits(high=bytes_max)

    def _went_on(self) -> None:
        """Not each time: a timer set anew costs as much as all else there is to do for a piece."""
        now = self._now()
        if now >= self._next:
            slack = self._idle_s / 8
            self._next = now + slack
            self._limit.reschedule(now + self._idle_s + slack)


async def close_iterator(body: AsyncIterator[Buffer]) -> None:
    """Let an abandoned generator release what it holds now, not when it is collected."""
    if isinstance(body, AsyncGenerator):
        await body.aclose()
