"""Ready answers: a plain read (`gateway.plain`) of headers, of an object in its register, or of a few bytes that the
engine has in its cache, is answered without parser and handler. Where boards vouch for the register that is done in the
turn of the loop in which it came. If the register tells all, the answer to what comes again is kept: under its very
bytes, which then need not be read, or under gist and path where it is signed anew each time, as by SDKs.

INV-30: a ready answer is the one that the handler would make now. It is made by the same functions, and follows from
the request, from who is behind its key, from bucket and object, and from circumstances. The first is the name under
which it is kept; the next are looked at each time before it is sent. Of circumstances only two may count, and are
looked at too: whether the signature is valid, and the peer. What a policy decides by others (`gateway.leave`) is left
to the handler, as are encrypted fragments, what needs a client's key, and every error but two: that there is no such
key, and that a private bucket is not for strangers. The latter is never kept, nor is the answer to a preflight: they
follow from the bucket alone. One that was decrypted is: this memory has the keys of the cluster anyway. What is
answered at once is never in flight, so it is not told to slow down.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from functools import cache
from http import HTTPStatus
from sys import getsizeof
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from gateway.handlers.access import is_private, not_for_strangers, policy_of
from gateway.handlers.call import Manner
from gateway.handlers.callers import NOBODY, Caller, Callers, Client
from gateway.handlers.cors import PREFLIGHT, rules_of
from gateway.handlers.downloads import WHOLE_BYTES_MAX
from gateway.handlers.encryption import opened
from gateway.handlers.lifecycle import expiration_in
from gateway.handlers.responses import SERVER, XML_TYPE, shown_path
from gateway.leave import Leave, Leaves
from gateway.plain import Preflight, Reading
from gateway.port import Engine
from gateway.s3 import acls, cors, encryption, sigv2
from gateway.s3.answers import http_date
from gateway.s3.errors import S3Error, from_model, render_error
from gateway.s3.ranges import Slice
from gateway.s3.reads import describe
from gateway.s3.sigv4 import Auth, anonymous, check_time
from gateway.settings import GatewaySettings
from objstore.engine.sealing import Sealing, unsealed_inline
from objstore.engine.types import BucketInfo, ObjectInfo
from objstore.engine.watching import Watch
from objstore.model.errors import Corrupt, NoSuchKey, NotFound
from objstore.model.limits import MIB
from objstore.model.records import NO_LOCK
from objstore.model.turnover import Comers, Turnover

BYTES_MAX: Final = 64 * MIB  # where the settings allow no more
UNUSED_MS: Final = 30_000  # then an answer makes room for any other: most URLs are signed anew some time
_OBJECTS_BYTES: Final = 1200  # what Python needs for an answer besides the bytes in it,
_ERROR_BYTES: Final = 600  # ... and for an error besides its message
_UNSIGNED: Final = anonymous({})
_SHORTENING: Final = frozenset(("range", "if-none-match", "if-modified-since"))


class Answer(msgspec.Struct, gc=False):
    auth: Auth
    caller: Caller
    head: str  # without id, date and the empty line
    body: bytes
    stays: bool  # its connection
    operation: str  # from here on for log and metrics
    forwarded_for: str
    method: str
    path: str
    status: int
    length: int
    error: S3Error | None = None  # its document has the id, so `render` makes it, and sets `length`

    def render(self, request_id: str, now_ms: int) -> bytes:
        head, body = self.head, self.body
        if self.error is not None and self.method == "GET":
            body = render_error(self.error, resource=self.path, request_id=request_id)
            self.length = len(body)
            head += f"Content-Length: {self.length}\r\n"
        return f"{head}x-amz-request-id: {request_id}\r\nDate: {http_date(now_ms)}\r\n\r\n".encode() + body


class _Kept(msgspec.Struct, gc=False):
    answer: Answer
    watch: Watch
    peer: Client | None  # None: it is for any
    weight: int
    used_ms: int


class Looking:
    """A read that is allowed, by this bucket, and its object: one that is there at once is for the handler."""

    __slots__ = ("bucket", "task")

    def __init__(self, bucket: BucketInfo, task: asyncio.Future[ObjectInfo]) -> None:
        self.bucket = bucket
        self.task = task

    async def result(self) -> ObjectInfo:
        """Once."""
        try:
            return await self.task
        finally:
            del self.task  # it holds the error that it raised, and that the frames which hold this


class ReadyAnswers:
    """Of one process. A `request` is all that has come since the last one ended. `came_at`: see `Engine.watch`."""

    def __init__(self, engine: Engine, settings: GatewaySettings, callers: Callers, leaves: Leaves) -> None:
        self._engine = engine
        self._settings = settings
        self._callers = callers
        self._leaves = leaves
        self._comers = Comers()
        self._gists = Comers()
        self._answers: OrderedDict[bytes | str, _Kept] = OrderedDict()  # the oldest first
        self._bytes = 0
        self._turnover = Turnover()

    def find(self, request: bytes, peer: Client, now_ms: int, came_at: float) -> Answer | None:
        """One that was kept."""
        kept = self._answers.get(request)
        if kept is None:
            return None
        if self._may_ask(kept.answer, now_ms) and self._holds(kept, peer, came_at):
            kept.used_ms = now_ms
            return kept.answer
        self._drop(request)
        return None

    def _holds(self, kept: _Kept, peer: Client, came_at: float) -> bool:
        return (kept.peer is None or kept.peer == peer) and self._engine.is_unchanged(kept.watch, came_at)

    def _may_ask(self, answer: Answer, now_ms: int) -> bool:
        """Still. If not, the handler says why."""
        if answer.caller is NOBODY:
            return True
        try:
            if answer.auth.ends_at is None:
                check_time(answer.auth, now_ms / 1000)
            else:
                sigv2.check_end(answer.auth.ends_at, now_ms / 1000)
        except S3Error:
            return False
        return self._callers.peek(answer.auth.access_key, answer.caller.token, now_ms / 1000) is answer.caller

    def make(
        self, request: bytes, asked: Reading, peer: Client, now_ms: int, came_at: float, *, may_wait: bool
    ) -> Answer | Looking | None:
        """`asked`: what the request says. None: it has to be handled."""
        bucket, key, version_id = asked.target.bucket, asked.target.key, asked.target.query.get("versionId")
        if asked.caller is NOBODY and (known := self._engine.peek_bucket(bucket or "")) and is_private(known):
            return _refusal(asked, known, not_for_strangers())
        if bucket is None or key is None:
            return None
        name = asked.gist + asked.target.path
        if (kept := self._answers.get(name)) is not None:
            if kept.answer.caller is asked.caller and self._holds(kept, peer, came_at):
                kept.used_ms = now_ms
                if self._came_before(request, asked):
                    own = msgspec.structs.replace(kept.answer, auth=asked.auth)
                    self._keep(request, own, kept.watch, kept.peer, now_ms)
                return kept.answer
            self._drop(name)
        watched = self._engine.watch(bucket, key, version_id, came_at)
        if watched is None:
            known = self._engine.peek_bucket(bucket) if may_wait else None
            if known is None or self._leaves.to_read(asked, peer, known, "") is Leave.NONE:
                return None
            return Looking(known, asyncio.create_task(self._engine.head_object(bucket, key, version_id)))
        info, watch = watched
        acl = "" if isinstance(info, NotFound) else info.headers.get(acls.STORED, "")
        leave = self._leaves.to_read(asked, peer, watch.bucket, acl)
        if leave is Leave.NONE:
            return None
        if isinstance(info, NotFound):
            if (answer := self.of_missing(asked, peer, watch.bucket, info)) is None:
                return None
            if not asked.caller.is_root:  # his leave to know it may be for this peer alone
                leave = Leave.THIS_PEER
        elif (answer := self.of(asked, watch.bucket, info)) is None:
            found: asyncio.Future[ObjectInfo] = asyncio.get_running_loop().create_future()
            found.set_result(info)
            return Looking(watch.bucket, found)
        elif answer.body and info.blobs:  # the cache has these bytes, and decides for how long
            return answer
        only = peer if leave is Leave.THIS_PEER else None
        if self._came_before(request, asked):
            self._keep(request, answer, watch, only, now_ms)
        elif self._gists.came_before(xxh3_64_intdigest(name.encode())):
            self._keep(name, answer, watch, only, now_ms)
        return answer

    def _came_before(self, request: bytes, asked: Reading) -> bool:
        return (asked.auth.presigned or asked.caller is NOBODY) and self._comers.came_before(xxh3_64_intdigest(request))

    def of(self, asked: Reading, bucket: BucketInfo, info: ObjectInfo) -> Answer | None:
        """To a read that is allowed. None: it has to be handled."""
        target, is_get = asked.target, asked.method == "GET"
        if is_get and "content-type" not in info.headers:
            return None
        if is_get and info.blobs and info.sealed is not None:
            return None
        if is_get and info.size > WHOLE_BYTES_MAX and info.blobs and _SHORTENING.isdisjoint(asked.headers):
            return None  # nearly always too long: that is not worth finding out
        if info.lock != NO_LOCK and not (asked.caller.is_root and policy_of(bucket)[0] is None):
            return None  # to see that needs leave of its own
        expiration = expiration_in(bucket, info, self._settings.lifecycle_day_ms)
        try:
            sealing = opened(self._settings.encryption, info.sealed, None, info.bucket)
            status, headers, wanted = describe(info, asked.headers, target.query, expiration)
            body = self._body(info, wanted, sealing) if is_get and wanted is not None else b""
        except (S3Error, Corrupt):
            return None
        if body is None or not "".join([*headers, *headers.values()]).isprintable():
            return None
        if sealing is not None:
            headers |= encryption.shown(info.sealed, None)
        return _answer(asked, bucket, status, headers, body, None if wanted is None else wanted.length)

    def _body(self, info: ObjectInfo, wanted: Slice, sealing: Sealing | None) -> bytes | None:
        """None: it is not at hand, or so long that a slow client has to stay in flight for it."""
        if sealing is not None:
            return unsealed_inline(info.data, info.size, sealing)[wanted.offset :][: wanted.length]
        if info.blobs and wanted.length > WHOLE_BYTES_MAX:
            return None
        return self._engine.peek_data(info, wanted.offset, wanted.length)

    def of_missing(self, asked: Reading, peer: Client, bucket: BucketInfo, missing: BaseException) -> Answer | None:
        """As `of`, where `head_object` has raised."""
        if type(missing) is not NoSuchKey or not self._leaves.to_know(asked, peer, bucket):
            return None
        return _refusal(asked, bucket, from_model(missing))

    def of_preflight(self, asked: Preflight) -> Answer | None:
        """That the rules of its bucket allow. None: it has to be handled."""
        target, manner = asked.target, asked.manner
        bucket = self._engine.peek_bucket(target.bucket or "")
        if bucket is None:
            return None
        try:
            headers = cors.preflight(rules_of(bucket), asked.headers, of_object=target.key is not None)
        except S3Error:
            return None
        return Answer(
            _UNSIGNED, NOBODY, _head(manner, 200, headers, 0), b"", manner.stays, PREFLIGHT,
            asked.headers.get("x-forwarded-for", ""), "OPTIONS", shown_path(target.path), 200, 0,
        )  # fmt: skip

    def _keep(self, name: bytes | str, answer: Answer, watch: Watch, peer: Client | None, now_ms: int) -> None:
        weight = len(name) + len(answer.head) + len(answer.body) + len(answer.path) + watch.weight + _OBJECTS_BYTES
        if answer.error is not None:
            weight += getsizeof(answer.error.message) + _ERROR_BYTES
        room = max(BYTES_MAX, self._settings.room_bytes)
        if self._bytes + weight > room and not self._has_unused(now_ms) and not self._turnover.admits():
            return
        self._answers[name] = _Kept(answer, watch, peer, weight, now_ms)
        self._bytes += weight
        while self._bytes > room:
            self._drop(next(iter(self._answers)))

    def _has_unused(self, now_ms: int) -> bool:
        """Whether nobody has wanted for long the answer that would go next."""
        oldest = next(iter(self._answers.values()), None)
        return oldest is None or now_ms - oldest.used_ms >= UNUSED_MS

    def _drop(self, name: bytes | str) -> None:
        self._bytes -= self._answers.pop(name).weight


def _refusal(asked: Reading, bucket: BucketInfo, error: S3Error) -> Answer:
    length = 0 if asked.method == "HEAD" else None
    answer = _answer(asked, bucket, error.status, {"Content-Type": XML_TYPE}, b"", length)
    answer.error = error
    return answer


def _answer(
    asked: Reading, bucket: BucketInfo, status: int, headers: dict[str, str], body: bytes, length: int | None
) -> Answer:
    if cors.ORIGIN in asked.headers:
        headers |= cors.actual(rules_of(bucket), asked.method, asked.headers)
    head = _head(asked.manner, status, headers, length)
    return Answer(
        asked.auth, asked.caller, head, body, asked.manner.stays, asked.operation.value,
        asked.headers.get("x-forwarded-for", ""), asked.method, shown_path(asked.target.path), status, length or 0,
    )  # fmt: skip


def _head(manner: Manner, status: int, headers: dict[str, str], length: int | None) -> str:
    """`length` None: it does not say one."""
    head = _beginning(manner, status) + "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    return head if length is None else f"{head}Content-Length: {length}\r\n"


@cache
def _beginning(manner: Manner, status: int) -> str:
    connection = f"Connection: {manner.connection}\r\n" if manner.connection else ""
    return f"{manner.line(status, HTTPStatus(status).phrase)}\r\n{connection}Server: {SERVER}\r\n"
