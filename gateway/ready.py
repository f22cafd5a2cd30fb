"""Ready answers: a GET or HEAD that comes again, byte for byte, is answered without parser, task or handler.

That is what presigned and public URLs do. Kept is only what one register tells: headers, and small objects.

INV-30: a ready answer is the one that the handler would make now. An answer follows from the request, from who is
behind its key, from bucket and object, and from circumstances. The first is the name under which it is kept; the next
are its `Grounds`, which are taken before it is made and looked at each time before it is sent. Of circumstances only
the end of a signature may count: what a policy with conditions has allowed is not kept, nor what is encrypted.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import msgspec
from aiohttp import HttpVersion11, web

from gateway.handlers.callers import NOBODY, Caller, known_caller
from gateway.handlers.repeats import BYTES_MAX as REQUEST_BYTES_MAX
from gateway.handlers.repeats import Reading, may_repeat
from gateway.handlers.responses import Whole, resource
from gateway.port import Engine
from gateway.s3.answers import http_date
from gateway.s3.errors import S3Error
from gateway.s3.operations import Operation
from gateway.s3.sigv4 import Auth, check_time
from gateway.settings import GatewaySettings
from objstore.engine.watching import Watch
from objstore.model.limits import MIB
from objstore.model.turnover import Turnover

BYTES_MAX: Final = 64 * MIB
_OBJECTS_BYTES: Final = 1200  # what Python needs for an answer besides the bytes in it
_OPERATIONS: Final = (Operation.GET_OBJECT, Operation.HEAD_OBJECT)
_OF_EACH: Final = ("x-amz-request-id", "Date")


class Grounds(msgspec.Struct, frozen=True, gc=False):
    operation: str
    auth: Auth
    caller: Caller
    watch: Watch


class Answer(msgspec.Struct, frozen=True, gc=False):
    grounds: Grounds
    head: str  # without _OF_EACH and the empty line
    body: bytes
    weight: int
    method: str  # from here on for log and metrics
    path: str
    status: int
    length: int

    def render(self, request_id: str, now_ms: int) -> bytes:
        return f"{self.head}x-amz-request-id: {request_id}\r\nDate: {http_date(now_ms)}\r\n\r\n".encode() + self.body


class ReadyAnswers:
    """Of one process."""

    def __init__(self, engine: Engine, settings: GatewaySettings) -> None:
        self._engine = engine
        self._settings = settings
        self._answers: OrderedDict[bytes, Answer] = OrderedDict()  # the oldest first
        self._bytes = 0
        self._is_full = False
        self._turnover = Turnover()

    def find(self, request: bytes, now_ms: int) -> Answer | None:
        """`request`: all that has come since the last one ended."""
        answer = self._answers.get(request) if len(request) <= REQUEST_BYTES_MAX else None
        if answer is None or self._hold(answer.grounds, now_ms):
            return answer
        self._drop(request)
        return None

    def _hold(self, grounds: Grounds, now_ms: int) -> bool:
        if grounds.caller is not NOBODY:
            try:
                check_time(grounds.auth, now_ms / 1000)
            except S3Error:
                return False
            caller = known_caller(grounds.auth.access_key, self._settings.keys, self._settings.identities)
            if caller is not grounds.caller:
                return False
        return self._engine.is_unchanged(grounds.watch)

    def grounds(self, request: web.BaseRequest, asked: Reading, caller: Caller) -> Grounds | None:
        """Before the request is authorised. None: its answer is not to be kept."""
        if asked.operation not in _OPERATIONS or not may_repeat(asked, caller):
            return None
        if self._is_full and not self._turnover.admits():
            return None
        if request.version != HttpVersion11 or request.body_exists or "upgrade" in asked.headers:
            return None
        assert asked.target.bucket is not None and asked.target.key is not None
        watch = self._engine.watch(asked.target.bucket, asked.target.key)
        return None if watch is None else Grounds(asked.operation.value, asked.auth, caller, watch)

    def keep(self, request: web.BaseRequest, response: Whole, grounds: Grounds) -> bool:
        """A response that was sent, on a connection that stays. False: it is not kept, or there is one already, which
        this request could not be given (it came by a proxy, or in pieces)."""
        name = _spelled(request)
        if name in self._answers:
            return False
        lines = [f"{header}: {value}\r\n" for header, value in response.headers.items() if header not in _OF_EACH]
        head = f"HTTP/1.1 {response.status} {response.reason}\r\n{''.join(lines)}"
        if len(name) > REQUEST_BYTES_MAX or not head.isascii():
            return False
        body, path = response.body, resource(request)
        weight = len(name) + len(head) + len(body) + 2 * len(path) + grounds.watch.weight + _OBJECTS_BYTES
        self._answers[name] = Answer(
            grounds, head, body, weight, request.method, path, response.status, response.length
        )
        self._bytes += weight
        self._is_full = self._bytes + weight > BYTES_MAX
        while self._bytes > BYTES_MAX:
            self._drop(next(iter(self._answers)))
        return True

    def _drop(self, name: bytes) -> None:
        self._bytes -= self._answers.pop(name).weight


def _spelled(request: web.BaseRequest) -> bytes:
    """As clients write it. From what was understood, not from what came: so no trick with the bounds of requests can
    put one's answer under the name of another."""
    line = f"{request.method} {request.raw_path} HTTP/1.1".encode(errors="surrogateescape")
    return b"\r\n".join([line, *map(b": ".join, request.raw_headers), b"", b""])
