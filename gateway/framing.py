"""Where requests begin on a connection, known beside its parser: only there may one be answered without that
(`gateway.plain`), or go to another process (`gateway.sharing`).

Invariant: `_left` is how many bytes of the last request are still to come, or LOST. It is never a guess: so no body is
taken for a request. What waits for the end of a turn (`gateway.turn`) is counted before any byte behind it.
"""

from __future__ import annotations

from typing import Any, Final

from aiohttp import StreamReader, web
from aiohttp.http import RawRequestMessage
from aiohttp.http_exceptions import BadHttpMessage
from aiohttp.web_protocol import _ErrInfo

from gateway.intake import Lender
from gateway.s3.target import HEADERS_BYTES_MAX

LOST: Final = -1  # nobody knows where the next request begins
UNENDED_BYTES_MAX: Final = 4 * HEADERS_BYTES_MAX  # of a head: so far its end is waited for, to say that it is too long
_METHODS: Final = (b"get ", b"head ", b"put ", b"post ", b"delete ", b"options ")  # CONNECT and PRI end otherwise
_DIGITS_MAX: Final = 20  # of a length; `int` refuses some thousands


def left_of_request(begin: bytes) -> int:
    """How many bytes of the request that begins so are still to come, or LOST."""
    end = begin.find(b"\r\n\r\n")
    head = begin[: end + 2].lower()
    if end < 0 or not head.startswith(_METHODS) or b"\r\ntransfer-encoding:" in head or b"\r\nupgrade:" in head:
        return LOST
    _, found, rest = head.partition(b"\r\ncontent-length:")
    length = rest[: rest.find(b"\r")].strip() if found else b"0"
    if not length.isdigit() or len(length) > _DIGITS_MAX:
        return LOST
    return max(LOST, end + 4 + int(length) - len(begin))  # more than one request: LOST, too


def _has_target(head: RawRequestMessage) -> bool:
    """Not a CONNECT without any; nor a URL whose host only looks like IDNA, as "xn--a" does."""
    try:
        return head.url is not None and (not head.url.absolute or head.url.host is not None)
    except ValueError:
        return False


class Framed(Lender):
    """Subclasses give the parser nothing but by `_parse_begin` and `_parse_more`, or by `_parse` what they have
    counted in `_left` themselves."""

    __slots__ = ("_answered", "_body", "_unended")

    def __init__(self, manager: web.Server, **options: Any) -> None:
        super().__init__(manager, **options)
        self._intake = None
        self._left = 0
        self._answered = 0  # of the requests that were parsed; not one after which the connection ends
        self._unended = 0  # bytes of a head that the parser holds
        self._body: StreamReader | None = None  # of the last that was parsed, until it has come

    def connection_lost(self, exc: BaseException | None) -> None:
        self._body = None
        super().connection_lost(exc)

    def _parse_begin(self, data: bytes) -> None:
        """Where nothing is left of the last request."""
        self._left = left_of_request(data)
        self._parse(data)

    def _parse_more(self, data: bytes) -> None:
        """Anywhere else."""
        if self._left != LOST:
            self._left = max(LOST, self._left - len(data))
        elif self._answered == self._request_count and self._is_behind_body():
            data = self._find_place(data)
        self._parse(data)

    def _parse(self, data: bytes) -> None:
        count, is_head = self._request_count, self._is_behind_body()
        super().data_received(data)
        if self._request_count > count:
            self._body, self._unended = self._messages[-1][1], 0
            for at in range(count - self._request_count, 0):
                self._refuse_unless_http1(at)
        elif is_head:
            self._unended += len(data)
            if self._unended > UNENDED_BYTES_MAX:
                self.force_close()
        if self._is_behind_body():
            self._body = None  # it may hold what nobody has read

    def _refuse_unless_http1(self, at: int) -> None:
        """The parser lets other versions pass, which aiohttp would answer in their name; and targets of which
        it can make no request, on which the task of the connection would die and leave it open."""
        head, body = self._messages[at]
        if isinstance(head, RawRequestMessage) and (head.version.major != 1 or not _has_target(head)):
            text = "its first line has to be a method, a target, and HTTP/1.1 or HTTP/1.0"
            self._messages[at] = _ErrInfo(status=400, exc=BadHttpMessage(text), message=text), body

    def _is_behind_body(self) -> bool:
        return self._body is None or self._body.is_eof()

    def _find_place(self, data: bytes) -> bytes:
        """After chunks, or requests that came in pieces or together: else a proxy's connection would be slow for ever.
        Only the parser knows where a head ends: at the one byte that makes a request. Returns what it has not got."""
        end = data.find(b"\r\n\r\n") + 4
        if end < 4:
            return data
        self._parse(data[: end - 1])
        if self._messages:
            return data[end - 1 :]
        self._parse(data[end - 1 : end])
        rest = data[end:]
        if self._messages and isinstance(head := self._messages[0][0], RawRequestMessage):
            lines = [head.method.encode() + b" ", *map(b": ".join, head.raw_headers), b"", rest]
            self._left = left_of_request(b"\r\n".join(lines))
        return rest
