"""Request bodies: from the socket, through `gateway.s3.payload`, to the engine, with nothing kept in between.

A client that sent `Expect: 100-continue` is told to go on when its body is first wanted, so never before
authentication and the checks of headers. Nothing may be committed unless `Payload.finish` has returned.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import aclosing

from aiohttp import StreamReader, web

from gateway.coming import Coming, PlainBody
from gateway.handlers.call import Call, Trace
from gateway.intake import Intake, Lender, patience
from gateway.s3.errors import S3Error
from gateway.s3.forecast import Forecast
from gateway.s3.payload import Payload, read_small_body
from gateway.settings import GatewaySettings
from objstore.engine.exact import Filling
from objstore.engine.tasks import leave
from objstore.model.buffers import fresh_buffer
from objstore.model.limits import PUT_SIZE_MAX
from objstore.ports import Buffer

INTAKE_BYTES_MIN = 128 << 10  # less is not worth taking the socket from its parser
BUFFER_BYTES = 512 << 10  # of a body that is being read, in memory before its handler has it
PASSED_BYTES_MAX = 2 * PUT_SIZE_MAX  # of the longest body with its frames
_FIRST_BYTES = 256  # that an intake reads for the decoder: with these it is behind the next frame
_THREAD_BYTES_MIN = 128 << 10  # of which a SHA is worth a thread
_TURN_BYTES = 1 << 20  # are fed before others get a turn
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"


def upload(call: Call, payload: Payload) -> AsyncIterator[Buffer]:
    """The bytes of one object or part. `payload.finish` then vouches for them, or raises."""
    call.begin_transfer(payload.length)
    if isinstance(call.source, PlainBody) or (call.source.content_length or 0) < INTAKE_BYTES_MIN:
        return _small(call, payload)
    return _LargeUpload(call, payload)


def _small(call: Call, payload: Payload) -> AsyncIterator[Buffer]:
    if isinstance(call.source, PlainBody):
        return _Unparsed(call.source, call, payload)
    return _decoded(received(call), payload)


class _Unparsed(AsyncIterator[Buffer]):
    """As `_decoded`, in one piece. No generator: the loop keeps account of each of those."""

    def __init__(self, body: PlainBody, call: Call, payload: Payload) -> None:
        self._body: PlainBody | None = body  # until it is taken
        self._call = call
        self._payload = payload

    async def __anext__(self) -> Buffer:
        body, self._body = self._body, None
        if body is not None:
            data = body if isinstance(body, bytes) else await _waited_for(body, self._call)
            self._call.trace.bytes_in = len(data)
            return b"".join(self._payload.feed(data))
        if self._payload.is_whole:
            self._payload.check_hash()
        raise StopAsyncIteration


async def _waited_for(body: Coming, call: Call) -> bytearray:
    _tell_to_continue(call.connection.transport, call.trace)
    try:
        await body.wait(call.settings.body_idle_s)
    except (TimeoutError, ConnectionError) as error:
        call.trace.bytes_in = len(body.data)
        raise S3Error("RequestTimeout" if isinstance(error, TimeoutError) else "IncompleteBody") from None
    return body.data


async def _decoded(buffers: AsyncIterator[Buffer], payload: Payload) -> AsyncIterator[Buffer]:
    async for data in buffers:
        for piece in payload.feed(data):
            yield piece
    if payload.is_whole:  # else the engine says that it is not
        payload.check_hash()


class _LargeUpload(Filling):
    """What the connection has read already comes as that of a small one, the rest by an `Intake`.

    A SHA of what was filled is computed while the engine codes and stores it. Nothing else is fed before that is done,
    and the body does not end: so nothing is committed unverified."""

    def __init__(self, call: Call, payload: Payload) -> None:
        self._call = call
        self._payload = payload
        self._length = call.request.content_length or 0
        self._intake: Intake | None = None
        self._parsed = received(call)
        self._pieces: deque[memoryview] = deque()  # no generator of its own: that is a cycle, with all these buffers
        self._feeding: asyncio.Future[int] | None = None
        self._forecast: Forecast | None = None  # from one fill to the next: the payload may be behind them
        self._has_erred = False  # a forecast has: there is no other
        self._unfed: memoryview | None = None  # of what was received by that one
        self._buffer_bytes = _FIRST_BYTES

    async def __anext__(self) -> Buffer:
        self._forecast = None
        await self._catch_up()
        while not self._pieces:
            self._pieces.extend(await self._more())
        return self._pieces.popleft()

    def can_fill(self, length: int) -> bool:
        if self._pieces or self._has_erred or (intake := self._borrowed()) is None:
            return False
        self._forecast = self._forecast or self._payload.forecast()
        return self._forecast is not None and self._forecast.fits(length, intake.left)

    async def fill(self, places: Sequence[memoryview]) -> bool:
        assert self._forecast is not None
        buffers = self._forecast.spread(places)
        await self._receive(buffers)
        await self._catch_up()
        if not self._forecast.has_held():
            self._unfed = memoryview(b"".join(buffers))
            self._has_erred = True
            return False
        steps = self._payload.feed_foreseen(buffers, places)
        if self._is_slow(sum(map(len, places))):
            self._feeding = asyncio.get_running_loop().run_in_executor(None, sum, steps)
            self._feeding.add_done_callback(leave)  # the upload may fail of something else first
        else:
            await _in_turns(steps)
        return True

    def filled(self) -> int:
        return 0 if self._intake is None else self._length - self._intake.left - self._call.trace.bytes_in

    async def _catch_up(self) -> None:
        """Until all that was filled is fed. Raises what that has."""
        try:
            if self._feeding is not None:
                await self._feeding
        finally:
            self._feeding = None  # its error holds this, and a window

    async def _more(self) -> list[memoryview]:
        payload = self._payload
        if self._unfed is not None:  # not all at once: chunks of one byte would be millions of views
            buffer, self._unfed = self._unfed[:BUFFER_BYTES], self._unfed[BUFFER_BYTES:] or None
            return await self._fed(buffer)
        if (intake := self._borrowed()) is None and (data := await anext(self._parsed, None)):
            return payload.feed(data)  # in no thread: the parser would read on, and never be drained
        await self._parsed.aclose()
        if intake is not None and intake.left:
            buffer = memoryview(fresh_buffer(min(intake.left, self._buffer_bytes)))
            self._buffer_bytes = BUFFER_BYTES
            await self._receive([buffer])
            return await self._fed(buffer)
        if payload.is_whole:
            payload.check_hash()
        raise StopAsyncIteration

    async def _fed(self, buffer: memoryview) -> list[memoryview]:
        if self._is_slow(len(buffer)):
            return await asyncio.get_running_loop().run_in_executor(None, self._payload.feed, buffer)
        return self._payload.feed(buffer)

    def _is_slow(self, length: int) -> bool:
        return length >= _THREAD_BYTES_MIN and self._payload.takes_sha

    def _borrowed(self) -> Intake | None:
        request, trace = self._call.request, self._call.trace
        left, connection = self._length - trace.bytes_in, request.protocol
        is_drained = request.content.total_bytes == trace.bytes_in
        if self._intake is None and left >= INTAKE_BYTES_MIN and is_drained and isinstance(connection, Lender):
            _tell_to_continue(request.transport, trace)
            self._intake = connection.lend(request.content, left, self._call.settings.body_idle_s)
        return self._intake

    async def _receive(self, places: Sequence[memoryview]) -> None:
        assert self._intake is not None
        try:
            await self._intake.fill(places)
        except TimeoutError:
            raise S3Error("RequestTimeout") from None
        except ConnectionError as error:
            raise S3Error("IncompleteBody") from error
        finally:
            self._call.trace.bytes_in = self._length - self._intake.left


async def _in_turns(steps: Iterator[int]) -> None:
    done = 0
    for length in steps:
        if (done := done + length) > _TURN_BYTES:
            done = 0
            await asyncio.sleep(0)


async def read_document(call: Call, *, has_checksum: bool = True) -> bytes:
    """A whole (XML) body of bounded size, verified. `has_checksum`: that of the headers, if any, is of this body."""
    headers = call.headers
    if not has_checksum:
        headers = {name: value for name, value in headers.items() if not name.startswith("x-amz-checksum-")}
    payload = read_small_body(headers, call.auth)
    body = bytearray()
    async for piece in _small(call, payload):
        body += piece
    payload.finish()
    return bytes(body)


async def pass_over(call: Call) -> None:
    """Of a body that is on its way, and of which nothing was wanted. Many clients look for an answer only when they
    have sent all; if the connection is closed before that, they never learn what it was."""
    if not isinstance(call.source, PlainBody) and not call.trace.awaits_continue and not call.trace.bytes_in:
        async with aclosing(received(call)) as buffers:
            async for _ in buffers:
                if call.trace.bytes_in > PASSED_BYTES_MAX:
                    return


def received(call: Call) -> AsyncGenerator[bytes, None]:
    return incoming(call.request, call.trace, call.settings)


async def incoming(request: web.BaseRequest, trace: Trace, settings: GatewaySettings) -> AsyncGenerator[bytes, None]:
    """Network buffers as they come. Waiting for too long, or a lost connection, is an S3Error.

    What the engine takes to write does not count against the `patience`.
    """
    content = request.content
    content.set_read_chunk_size(BUFFER_BYTES // 2)
    read = _first_buffer if request.content_length else type(content).readany  # HTTP chunks may be tiny
    now = settings.clock.monotonic
    patience_s = settings.body_idle_s
    _tell_to_continue(request.transport, trace)
    while True:
        try:
            if content.total_bytes > trace.bytes_in or content.is_eof():
                data = await read(content)  # does not wait: a timer would be wasted
            elif request.transport is None:  # it was lost before the handler began, so the stream was not told
                raise ConnectionResetError
            else:
                began = now()
                async with asyncio.timeout(patience_s):
                    data = await read(content)
                patience_s = patience(patience_s - (now() - began), len(data), settings.body_idle_s)
        except TimeoutError:
            raise S3Error("RequestTimeout") from None
        except (ConnectionError, web.RequestPayloadError, web.PayloadAccessError) as error:
            raise S3Error("IncompleteBody") from error
        if not data:
            return
        trace.bytes_in += len(data)
        yield data
        if content.at_eof():
            return


async def _first_buffer(content: StreamReader) -> bytes:
    """Of a body without HTTP chunks; empty at its end. `readany` would copy all that wait into one."""
    data, _ = await content.readchunk()
    return data


def _tell_to_continue(transport: asyncio.Transport | None, trace: Trace) -> None:
    if trace.awaits_continue and transport is not None:
        trace.awaits_continue = False
        transport.write(_CONTINUE)
