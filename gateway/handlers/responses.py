"""Responses: XML documents and empty ones. Bodies of objects are in `downloads`, answers that take long in `late`.

Once the first byte of a streamed response has left, a failure can only be shown by breaking the connection
(or, for long answers, by an Error document in a 200, as AWS does). `Trace.stream` says that this point is past.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping
from urllib.parse import quote

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter
from aiohttp.http_writer import _serialize_headers

from gateway.coming import Coming
from gateway.handlers.call import Call, Manner, Trace
from gateway.s3.answers import http_date
from gateway.s3.errors import S3Error, from_model, render_error
from objstore.model.errors import ObjstoreError

_log = logging.getLogger("gateway")

SERVER = "objstore"
XML_TYPE = "application/xml"
_SHOWN = "%/:!$&'()*+,;=@~"
_PLAIN_PATH = re.compile(r"[A-Za-z0-9_.~%/-]*")
_WITHOUT_BODY = (204, 304)
UNREAD_MAX = 1 << 20  # a longer rest of a refused body is not worth reading: the connection closes


class Whole(web.StreamResponse):
    """All of a response: head and body leave in one write, without what a stream has to find out on its way.

    `length`: of a body that is only told of, as HEAD does."""

    _has_length = True  # that its head can tell

    def __init__(
        self, status: int = 200, headers: Mapping[str, str] | None = None, body: bytes = b"", length: int | None = None
    ) -> None:
        super().__init__(status=status, headers=headers)
        self.length = len(body) if length is None else length
        self.body = body
        self._stays: bool | None = None  # the connection; None: as the request wants it

    @property
    def keep_alive(self) -> bool | None:
        return self._stays

    def force_close(self) -> None:
        self._stays = False

    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        line = self._complete(request.method == "HEAD", Manner(request.version, request.keep_alive))
        writer = self._writer = request.writer
        await writer.write_headers(line, self.headers)
        return writer

    def render(self, method: str, manner: Manner) -> bytes | None:
        """What is left to be sent, to a plain request. None: it has headers that are for `prepare` to judge."""
        try:
            return _serialize_headers(self._complete(method == "HEAD", manner), self.headers) + self.body
        except ValueError:
            return None

    def _complete(self, is_head: bool, manner: Manner) -> str:
        """Headers and body, for such a request. Returns the status line."""
        headers, status = self.headers, self.status
        if status in _WITHOUT_BODY or is_head:
            self.body = b""
        elif self.length:
            headers.setdefault("Content-Type", "application/octet-stream")
        if status not in _WITHOUT_BODY and self._has_length:  # HEAD too: else aiohttp, and so s3fs, hangs up
            headers["Content-Length"] = str(self.length)
        if self._stays is None:
            self._stays = manner.stays
        else:
            manner = Manner(manner.version, self._stays)
        if connection := manner.connection:
            headers["Connection"] = connection
        return manner.line(status, self.reason)

    async def write_eof(self, data: bytes = b"") -> None:
        await self._writer.write_eof(self.body)


class Sent(Whole):
    """One that its handler writes to the connection itself, so that nothing is left to be sent afterwards."""

    def begin(self, call: Call) -> bytes:
        """Its head, which has to leave now: from here on the response is committed."""
        _stamp_early(call, self)
        head = _serialize_headers(self._complete(False, call.manner), self.headers)
        call.trace.stream = self
        return head

    def render(self, method: str, manner: Manner) -> bytes:
        return b""

    async def prepare(self, request: web.BaseRequest) -> None:
        return None

    async def write_eof(self, data: bytes = b"") -> None:
        return None


def xml(body: bytes, headers: Mapping[str, str] | None = None) -> web.StreamResponse:
    return Whole(200, {**(headers or {}), "Content-Type": XML_TYPE}, body)


def empty(status: int = 200, headers: Mapping[str, str] | None = None) -> web.StreamResponse:
    return Whole(status, headers)


def stamp(response: web.StreamResponse, trace: Trace, now_ms: int) -> None:
    """The headers that every response has."""
    headers = response.headers
    headers["x-amz-request-id"] = trace.request_id
    headers["Server"] = SERVER
    headers["Date"] = http_date(now_ms)
    if trace.cors:
        headers.update(trace.cors)


def _stamp_early(call: Call, response: web.StreamResponse) -> None:
    """Its headers leave before its handler has ended."""
    clock, trace = call.settings.clock, call.trace
    stamp(response, trace, clock.wall_ms())
    if trace.is_last():
        response.force_close()
    trace.first_byte = clock.monotonic()


def failure(trace: Trace, error: S3Error) -> web.StreamResponse:
    """The error as a whole response; HEAD has no body, so there only the status tells."""
    trace.error = error.code
    body = b""
    if trace.method != "HEAD" and error.status != 304:
        body = render_error(error, resource=trace.path, request_id=trace.request_id)
    return Whole(error.status, {**error.headers, "Content-Type": XML_TYPE}, body)


def shown_path(path: str) -> str:
    """The path as it was sent, always printable. Never the query, which may hold a presigned signature."""
    return path if _PLAIN_PATH.fullmatch(path) else quote(path, safe=_SHOWN, errors="surrogateescape")


def close_if_unread(source: web.BaseRequest | Coming, trace: Trace, response: web.StreamResponse) -> None:
    """A body that nobody will read must not be taken for the next request: read a short rest, else close."""
    if trace.method == "CONNECT":  # the parser ignores its length
        response.force_close()
    length: int | None
    if isinstance(source, Coming):
        is_whole, length = not source.left, len(source.data) + source.left
    else:
        is_whole, length = source.content.is_eof(), source.content_length
    if not is_whole and (trace.awaits_continue or length is None or length - trace.bytes_in > UNREAD_MAX):
        response.force_close()


def as_s3_error(error: Exception, trace: Trace) -> S3Error:
    """Every exception has an S3 form; one that nobody foresaw is a bug, and logged."""
    if isinstance(error, S3Error):
        return error
    if isinstance(error, ObjstoreError):
        mapped = from_model(error)
        if mapped.status >= 500:
            _log.warning("%s: %s", type(error).__name__, error, extra={"request_id": trace.request_id})
        return mapped
    _log.error("unexpected %s", type(error).__name__, exc_info=error, extra={"request_id": trace.request_id})
    return S3Error("InternalError")
