"""Ready answers: a GET or HEAD that comes again is answered without parser, task or handler.

Presigned and public URLs come again byte for byte. So do requests of SDKs, but for date, signature and the id of the
call; their signature is verified each time. Kept is only what one register tells: headers, and small objects.

INV-30: a ready answer is the one that the handler would make now. An answer follows from the request, from who is
behind its key, from bucket and object, and from circumstances. The first is the name under which it is kept; the next
are its `Grounds`, which are taken before it is made and looked at each time before it is sent. Of circumstances only
whether the signature is valid may count: what a policy with conditions has allowed is not kept, nor what is encrypted.
"""

from __future__ import annotations

import re
from collections import OrderedDict
from typing import Final, TypeAlias

import msgspec
from aiohttp import HttpVersion11, web
from xxhash import xxh3_64_intdigest

from gateway.handlers.callers import NOBODY, Caller, known_caller
from gateway.handlers.repeats import BYTES_MAX as REQUEST_BYTES_MAX
from gateway.handlers.repeats import Reading, may_repeat
from gateway.handlers.responses import Whole, resource
from gateway.port import Engine
from gateway.s3.answers import http_date
from gateway.s3.canonical import ALGORITHM
from gateway.s3.errors import S3Error
from gateway.s3.operations import Operation
from gateway.s3.sigv4 import Auth, SigningKeys, check_claim, check_time, read_claim
from gateway.s3.target import Target, collect_headers
from gateway.settings import GatewaySettings
from objstore.engine.watching import Watch
from objstore.model.limits import MIB
from objstore.model.turnover import Turnover

BYTES_MAX: Final = 64 * MIB  # where the settings allow no more
SEEN_MAX: Final = 1 << 16  # requests of which it is known that they came; some 70 bytes each
UNUSED_MS: Final = 30_000  # then an answer makes room for any other: most URLs are signed anew some time
_WANTED_MAX: Final = 1024
_OBJECTS_BYTES: Final = 1200  # what Python needs for an answer besides the bytes in it
_PIECE_BYTES: Final = 200  # ... and for a parameter, or a piece of a name
_OPERATIONS: Final = (Operation.GET_OBJECT, Operation.HEAD_OBJECT)
_OF_EACH: Final = ("x-amz-request-id", "Date")
_FRESH: Final = re.compile(
    rb"(\r\n(?:(?i:x-amz-date|amz-sdk-invocation-id): |[Aa]uthorization: [^\r]*Signature=))[0-9A-Za-z-]+"
)

_Name: TypeAlias = bytes | tuple[bytes, ...]  # a request; of one that is signed in its headers, all but what is _FRESH


class Grounds(msgspec.Struct, frozen=True, gc=False):
    operation: str
    auth: Auth
    caller: Caller
    watch: Watch
    signed_anew: Target | None  # what each request signs in its headers; None: it is a URL
    taken_ms: int


class Answer(msgspec.Struct, gc=False):
    grounds: Grounds
    head: str  # without _OF_EACH and the empty line
    body: bytes
    weight: int
    method: str  # from here on for log and metrics
    path: str
    status: int
    length: int
    used_ms: int

    def render(self, request_id: str, now_ms: int) -> bytes:
        return f"{self.head}x-amz-request-id: {request_id}\r\nDate: {http_date(now_ms)}\r\n\r\n".encode() + self.body


class ReadyAnswers:
    """Of one process."""

    def __init__(self, engine: Engine, settings: GatewaySettings, keys: SigningKeys) -> None:
        self._engine = engine
        self._settings = settings
        self._keys = keys
        self._seen: set[int] = set()  # hashes of names
        self._wanted: set[str] = set()  # paths of requests that came again, on their way to a handler
        self._answers: OrderedDict[_Name, Answer] = OrderedDict()  # the oldest first
        self._bytes = 0
        self._is_full = False
        self._turnover = Turnover()

    def find(self, request: bytes, now_ms: int) -> Answer | None:
        """`request`: all that has come since the last one ended."""
        if len(request) > REQUEST_BYTES_MAX or not request.startswith((b"GET ", b"HEAD ")):
            return None
        name = request if request in self._answers else _name(request)
        answer = self._answers.get(name)
        if answer is None:
            self._missed(request, name)
            return None
        if self._hold(answer.grounds) and self._is_valid(request, answer, now_ms / 1000):
            answer.used_ms = now_ms
            return answer
        self._drop(name)
        self._want(request)
        return None

    def _missed(self, request: bytes, name: _Name) -> None:
        """To keep the answer to what comes only once would cost a tenth, in vain."""
        digest = xxh3_64_intdigest(name if isinstance(name, bytes) else b"".join(name))
        if digest in self._seen:
            self._want(request)
            return
        if len(self._seen) >= SEEN_MAX:
            self._seen.clear()
        self._seen.add(digest)

    def _want(self, request: bytes) -> None:
        if len(self._wanted) >= _WANTED_MAX:  # those that were refused are left here
            self._wanted.clear()
        self._wanted.add(request.split(b" ", 2)[1].decode(errors="surrogateescape"))

    def _hold(self, grounds: Grounds) -> bool:
        if grounds.caller is not NOBODY:
            caller = known_caller(grounds.auth.access_key, self._settings.keys, self._settings.identities)
            if caller is not grounds.caller:
                return False
        return self._engine.is_unchanged(grounds.watch)

    def _is_valid(self, request: bytes, answer: Answer, now: float) -> bool:
        """Its signature. If not, the handler says why."""
        grounds = answer.grounds
        try:
            if (target := grounds.signed_anew) is not None:
                headers = collect_headers([line.partition(b": ")[::2] for line in request.split(b"\r\n")[1:-2]])
                claim = read_claim(target, headers, now)
                auth = check_claim(answer.method, target, headers, claim, grounds.caller.secret, self._keys)
                return auth.access_key == grounds.auth.access_key
            if grounds.caller is not NOBODY:
                check_time(grounds.auth, now)
        except S3Error:
            return False
        return True

    def grounds(self, request: web.BaseRequest, asked: Reading, caller: Caller, now_ms: int) -> Grounds | None:
        """Before the request is authorised. None: its answer is not to be kept."""
        if request.raw_path not in self._wanted:
            return None
        self._wanted.remove(request.raw_path)
        is_url = caller is NOBODY or asked.auth.expires_s is not None
        if not (is_url or asked.headers.get("authorization", "").startswith(ALGORITHM)):
            return None
        if asked.operation not in _OPERATIONS or not may_repeat(asked, caller):
            return None
        if self._is_full and not self._has_unused(now_ms) and not self._turnover.admits():
            return None
        if request.version != HttpVersion11 or request.body_exists or "upgrade" in asked.headers:
            return None
        assert asked.target.bucket is not None and asked.target.key is not None
        watch = self._engine.watch(asked.target.bucket, asked.target.key)
        if watch is None:
            return None
        return Grounds(asked.operation.value, asked.auth, caller, watch, None if is_url else asked.target, now_ms)

    def _has_unused(self, now_ms: int) -> bool:
        """Whether nobody has wanted for long the answer that would go next."""
        oldest = next(iter(self._answers.values()), None)
        return oldest is None or now_ms - oldest.used_ms >= UNUSED_MS

    def keep(self, grounds: Grounds, request: web.BaseRequest, response: Whole) -> None:
        """A response that was sent, on a connection that stays. A name has gaps only if what fills them is verified."""
        spelled = _spelled(request)
        name = _name(spelled)
        if name in self._answers or isinstance(name, bytes) != (grounds.signed_anew is None):
            return
        lines = [f"{header}: {value}\r\n" for header, value in response.headers.items() if header not in _OF_EACH]
        head = f"HTTP/1.1 {response.status} {response.reason}\r\n{''.join(lines)}"
        if len(spelled) > REQUEST_BYTES_MAX or not head.isascii():
            return
        body, path = response.body, resource(request)
        weight = len(spelled) + len(head) + len(body) + 2 * len(path) + grounds.watch.weight + _OBJECTS_BYTES
        if grounds.signed_anew is not None:
            weight += 4 * len(request.raw_path) + _PIECE_BYTES * (len(grounds.signed_anew.query.pairs) + len(name))
        self._answers[name] = Answer(
            grounds, head, body, weight, request.method, path, response.status, response.length, grounds.taken_ms
        )
        self._bytes += weight
        room = max(BYTES_MAX, self._settings.cache_bytes // 4)
        self._is_full = self._bytes + weight > room
        while self._bytes > room:
            self._drop(next(iter(self._answers)))

    def _drop(self, name: _Name) -> None:
        self._bytes -= self._answers.pop(name).weight


def _name(request: bytes) -> _Name:
    return tuple(_FRESH.split(request)) if b"uthorization: AWS4" in request else request


def _spelled(request: web.BaseRequest) -> bytes:
    """As clients write it. From what was understood, not from what came: so no trick with the bounds of requests can
    put one's answer under the name of another."""
    line = f"{request.method} {request.raw_path} HTTP/1.1".encode(errors="surrogateescape")
    return b"\r\n".join([line, *map(b": ".join, request.raw_headers), b"", b""])
