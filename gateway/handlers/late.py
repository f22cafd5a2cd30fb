"""Answers that may take long: those of copies, and of the completion of an upload.

Clients and proxies give up on a silent connection. So after `patience_s` the answer begins, as that of AWS does: 200,
white space while the work lasts, then the document or an Error document. It is written to the connection itself, so
its request need not have been parsed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Mapping
from typing import NamedTuple

from aiohttp import HttpVersion11, web

from gateway.handlers.call import Call, Trace
from gateway.handlers.responses import XML_TYPE, Sent, as_s3_error, close_if_unread, xml
from gateway.s3.errors import render_error
from gateway.s3.xml import DECLARATION


class Document(NamedTuple):
    """An XML document, and headers for it if they have not left yet."""

    body: bytes
    headers: Mapping[str, str]


class _Late(Sent):
    """In chunks. HTTP/1.0 has none: there it ends with its connection."""

    _has_length = False

    def __init__(self, call: Call, transport: asyncio.Transport) -> None:
        super().__init__(headers={"Content-Type": XML_TYPE})
        self._transport = transport
        self._in_chunks = call.manner.version >= HttpVersion11
        if self._in_chunks:
            self.headers["Transfer-Encoding"] = "chunked"
        else:
            self.force_close()
        if not isinstance(call.source, bytes):
            close_if_unread(call.source, call.trace, self)
        transport.write(self.begin(call))
        self.say(DECLARATION)

    def say(self, text: bytes) -> None:
        """Empty: that was all."""
        self.length += len(text)
        self._transport.write(b"%x\r\n%b\r\n" % (len(text), text) if self._in_chunks else text)


class _Patience:
    """Keeps a client waiting; when he has gone, `work` is cut short."""

    def __init__(self, call: Call, work: asyncio.Timeout) -> None:
        self.response: _Late | None = None
        self._call = call
        self._work = work
        self._wind()

    def _wind(self) -> None:
        self.timer = asyncio.get_running_loop().call_later(self._call.settings.patience_s, self._ring)

    def _ring(self) -> None:
        transport = _open_transport(self._call)
        if transport is None:
            self._work.reschedule(0.0)
            return
        self.response = self.response or _Late(self._call, transport)
        self.response.say(b" ")
        self._wind()


def _open_transport(call: Call) -> asyncio.Transport | None:
    transport = call.connection.transport
    return None if transport is None or transport.is_closing() else transport


def _error_document(trace: Trace, error: Exception) -> bytes:
    """Not in the frame that has caught the error: that would hold it, and it the frame."""
    mapped = as_s3_error(error, trace)
    trace.error = mapped.code
    return render_error(mapped, resource=trace.path, request_id=trace.request_id)


async def answer_in_time(call: Call, work: Awaitable[Document]) -> web.StreamResponse:
    """The XML document that `work` returns. Raises what that does before the answer has begun; ConnectionError."""
    limit = asyncio.timeout(None)
    patience = _Patience(call, limit)
    try:
        async with limit:
            body, headers = await work
    except Exception as error:
        if limit.expired():
            raise ConnectionResetError from None
        if patience.response is None:
            raise
        body = _error_document(call.trace, error)
    finally:
        patience.timer.cancel()
    if patience.response is None:
        return xml(body, headers)
    if _open_transport(call) is None:
        raise ConnectionResetError
    patience.response.say(body.removeprefix(DECLARATION))
    patience.response.say(b"")
    return patience.response
