"""A long body on its way to a client: as fast as that takes it, and with little waiting in between."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Mapping

from aiohttp import web

from gateway.handlers.call import Call
from gateway.handlers.responses import XML_TYPE, Sent, Whole, xml
from objstore.engine.frozen import Frozen, frozen_of
from objstore.ports import Buffer

SEND_BYTES = 256 << 10  # may wait for the client while more is fetched; a cell, so that chunks are rarely cut
WRITE_BYTES = 1 << 20  # leave together
WHOLE_BYTES_MAX = 64 << 10  # of a body that is handed over at once: what a connection buffers anyway
_NUDGE_BYTES = 16 << 10  # see `_hand_over`


async def stream(
    call: Call, status: int, headers: Mapping[str, str], body: AsyncIterator[Buffer], length: int
) -> web.StreamResponse:
    """Send `length` bytes. The headers leave with the first WRITE_BYTES, so that what fails before is a clean error.
    ConnectionError, TimeoutError: the client's."""
    call.begin_transfer(length)
    try:
        chunk = await anext(body, None)
        if len(chunk or b"") == length <= WHOLE_BYTES_MAX:
            whole = Whole(status, headers, bytes(chunk or b""))
            await anext(body, None)  # generators that are broken off take a task each to be closed
            return whole
        response = Sent(status, headers, length=length)
        download = _Download(call, response)
        while chunk is not None:
            await download.send(chunk)
            chunk = await anext(body, None)
        if download.left:
            raise RuntimeError(f"the engine returned {length - download.left} bytes of an object's {length}")
        return response
    finally:
        await close_iterator(body)


async def long_xml(call: Call, document: bytes) -> web.StreamResponse:
    """As `xml`, for a request that may be unparsed: it stays in flight while its client is slow. Raises as `stream`."""
    if len(document) <= WHOLE_BYTES_MAX:
        return xml(document)
    response = Sent(200, {"Content-Type": XML_TYPE}, length=len(document))
    await _Download(call, response).send(document)
    return response


class _Download:
    """Writes a response to its connection, and gives up on a client that takes nearly nothing."""

    def __init__(self, call: Call, response: Sent) -> None:
        transport = call.connection.transport
        if transport is None:
            raise ConnectionResetError
        self.left = response.length
        self._call = call
        self._response = response
        self._transport = transport
        self._gathered: list[Buffer] = []
        self._gathered_bytes = 0

    async def send(self, chunk: Buffer) -> None:
        self.left -= len(chunk)
        if self.left < 0:
            raise RuntimeError("the engine returned more bytes than were asked for")
        frozen = frozen_of(chunk)
        if frozen is not None and self._call.connection.ssl_context is None:
            await self._write()
            await self._hand_over(frozen, memoryview(chunk))
            return
        for piece in (chunk,) if len(chunk) <= SEND_BYTES else _pieces(chunk):
            self._gathered.append(piece)
            self._gathered_bytes += len(piece)
            if self._gathered_bytes >= WRITE_BYTES:
                await self._write()
        if not self.left and self._gathered:
            await self._write()

    async def _write(self) -> None:
        """In one system call: each wakes the client."""
        self._let_wait(SEND_BYTES if self.left else WHOLE_BYTES_MAX)  # at the end it waits with nobody looking
        pieces, self._gathered, self._gathered_bytes = self._gathered, [], 0
        if self._call.trace.stream is None:
            pieces.insert(0, self._response.begin(self._call))
        self._transport.writelines(pieces)
        del pieces
        # Who takes nothing at all is dropped sooner, by its connection (`gateway.server`).
        cells = max(1, self._transport.get_write_buffer_size() // SEND_BYTES)
        await self._drain(cells * self._call.settings.send_idle_s)
        self._need_client()

    async def _hand_over(self, frozen: Frozen, part: memoryview) -> None:
        """Past the transport, whenever that holds nothing. It alone can wait for a full socket, and tell of a broken
        one: so it gets the next few bytes then."""
        transport, now = self._transport, asyncio.get_running_loop().time
        sent, noted, deadline = 0, -SEND_BYTES, 0.0
        self._let_wait(0)
        while sent < len(part):
            if sent - noted >= SEND_BYTES:
                noted, deadline = sent, now() + self._call.settings.send_idle_s
            await self._drain(deadline - now())
            self._need_client()
            taken = 0
            if not transport.get_write_buffer_size():
                taken = frozen.send(transport.get_extra_info("socket").fileno(), part[sent:])
            if not taken:
                piece = bytes(part[sent : sent + _NUDGE_BYTES])
                transport.write(piece)
                taken = len(piece)
            sent += taken
        self._let_wait(WHOLE_BYTES_MAX)

    async def _drain(self, timeout_s: float) -> None:
        """A timer only where there is a wait: it costs as much as all else there is to do for a write."""
        if self._call.connection.writing_paused:
            async with asyncio.timeout(timeout_s):
                await self._call.connection._drain_helper()

    def _let_wait(self, bytes_max: int) -> None:
        self._need_client()
        self._transport.set_write_buffer_limits(high=bytes_max)

    def _need_client(self) -> None:
        if self._transport.is_closing():
            raise ConnectionResetError


def _pieces(chunk: Buffer) -> list[Buffer]:
    view = memoryview(chunk)
    return [view[start : start + SEND_BYTES] for start in range(0, len(view), SEND_BYTES)]


async def close_iterator(body: AsyncIterator[Buffer]) -> None:
    """Let an abandoned generator release what it holds now, not when it is collected."""
    if isinstance(body, AsyncGenerator):
        await body.aclose()
