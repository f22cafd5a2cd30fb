"""The way of a request through the gateway: one pipeline for all.

request id -> bound on requests in flight -> authentication -> route -> authorisation -> handler -> response, log.
Whatever goes wrong becomes an S3 error document; once the headers of a response have left, it becomes a broken
connection instead, so that no client ever takes a short body for a whole one.
A plain request (`at_once`) enters it authenticated: a read with its object looked up, unless it is answered before. A
read, and a write that has come whole, need never be parsed (`unparsed`).
Health and metrics are beside it (`gateway.pages`).
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import nullcontext
from itertools import count

import msgspec
from aiohttp import web

from gateway import access_log, coming, pages
from gateway.coming import Coming, PlainBody
from gateway.handlers import HANDLERS, cors
from gateway.handlers.access import Access
from gateway.handlers.call import Call, Manner, Trace
from gateway.handlers.callers import Callers, Client
from gateway.handlers.responses import Whole, as_s3_error, close_if_unread, empty, failure, shown_path, stamp
from gateway.handlers.sts import answer as answer_sts
from gateway.leave import Leaves
from gateway.places import Places
from gateway.plain import PlainRequests, Reading
from gateway.port import Engine
from gateway.proxies import Proxies
from gateway.ready import Answer, Looking, ReadyAnswers
from gateway.s3 import sts
from gateway.s3.cors import ORIGIN
from gateway.s3.errors import S3Error
from gateway.s3.owners import check_expected_owner
from gateway.s3.router import route
from gateway.s3.target import collect_headers, effective_headers, parse_target
from gateway.settings import GatewaySettings
from gateway.sharing import Sharing
from objstore.model.context import begin_request
from objstore.model.errors import NoSuchKey, NoSuchVersion
from objstore.model.traffic import Traffic

PLAIN_BYTES_MAX = 4096  # a longer head is left to the parser,
BODY_BYTES_MAX = 256 * 1024  # ... and a longer body
READS = (b"GET ", b"HEAD ")  # how they begin
CLIENT_GONE = "ClientGone"  # in the log only
_KNOWN = nullcontext()

_Source = web.BaseRequest | PlainBody  # see `Call`


class Last(bytes):
    """A whole response after which its connection ends."""


class Begun(msgspec.Struct, frozen=True):
    """A plain request that has no answer yet."""

    asked: Reading
    began: float  # monotonic seconds
    looking: Looking | None = None  # one that waits is in flight until `looked` or `handle` answer it, or `let_go`
    body: PlainBody | None = None  # of one that needs no parser: it is in flight, and has to be given to `unparsed`


class Gateway:
    """Serves requests of one process and counts them, so that there are not too many and none is cut off at the end."""

    def __init__(self, engine: Engine, settings: GatewaySettings) -> None:
        self.engine = engine
        self.settings = settings
        self.draining = False
        self.traffic = Traffic(waiting=engine.admission.waiting)
        self._callers = Callers(settings.keys, settings.identities)
        self._plain = PlainRequests(self._callers, settings.domain)
        self._proxies = Proxies(settings.proxies)
        self._ready = ReadyAnswers(engine, settings, self._callers, Leaves(self._proxies))
        self._request_numbers = count(int.from_bytes(settings.random.bytes(8)))
        self._places = Places(settings.requests_max, settings.transfers_max)
        self._busy = self._places.taken  # connections with a request in flight
        self._idle: asyncio.Event | None = None  # that there are none; None: nobody waits for it
        self.sharing: Sharing | None = None  # with other processes; None: there are none

    def is_busy(self, connection: web.RequestHandler) -> bool:
        return connection in self._busy

    async def wait_idle(self) -> None:
        self._idle = asyncio.Event()
        if self._busy:
            await self._idle.wait()

    def _trace_of(self, request: web.BaseRequest) -> Trace:
        client, headers = Client(request.remote or "", request.secure), request.headers
        if self.settings.proxies:
            protocols = headers.getall("X-Forwarded-Proto", (None,))
            client = self._proxies.client_of(client, ",".join(headers.getall("X-Forwarded-For", ())), protocols[-1])
        trace = self.new_trace(client, request.method, request.raw_path.partition("?")[0])
        if "Upgrade" in headers:  # the parser has dropped what came with it, and could take a body for a request
            trace.is_last = lambda: True
        return trace

    def new_trace(self, client: Client, method: str, path: str) -> Trace:
        request_id, now = self._new_id(), self.settings.clock.monotonic()
        mark = begin_request(request_id, client.remote)
        return Trace(request_id, client, method, shown_path(path), mark, now, self._is_draining)

    def _new_id(self) -> str:
        """Ids go on from a random number: unique among all gateways, and no secret."""
        return f"{next(self._request_numbers) & 0xFFFF_FFFF_FFFF_FFFF:016X}"

    def _is_draining(self) -> bool:
        return self.draining

    def at_once(
        self, connection: web.RequestHandler, request: bytes, peer: Client, began: float
    ) -> bytes | Begun | None:
        """The whole response, counted and logged. Else this request has to be handled, unless `looked` answers it.
        `began`: monotonic seconds, by which it had come."""
        if not request.startswith(READS):
            if request.startswith(b"OPTIONS "):
                return self._preflight(request, peer, began)
            return self._begin_write(connection, request, began)
        if len(request) > PLAIN_BYTES_MAX:
            return None
        now_ms = self.settings.clock.wall_ms()
        answer = None if self.draining else self._ready.find(request, peer, now_ms, began)
        if answer is not None:
            return self._render(answer, peer.remote, began, now_ms)
        asked = self._plain.read(request, now_ms / 1000)
        if asked is None:
            return None
        may_wait = self._may_wait(asked)
        made = None if self.draining else self._ready.make(request, asked, peer, now_ms, began, may_wait=may_wait)
        if isinstance(made, Answer):
            return self._render(made, peer.remote, began, now_ms)
        if made is not None and not made.task.done():
            self._take_on(connection)
            return Begun(asked, began, made)
        if not may_wait:
            return Begun(asked, began, made)
        self._take_on(connection)
        return Begun(asked, began, made, b"")

    def _preflight(self, request: bytes, peer: Client, began: float) -> bytes | None:
        asked = None if self.draining or len(request) > PLAIN_BYTES_MAX else self._plain.preflight(request)
        answer = None if asked is None else self._ready.of_preflight(asked)
        return None if answer is None else self._render(answer, peer.remote, began, self.settings.clock.wall_ms())

    def _begin_write(self, connection: web.RequestHandler, request: bytes, began: float) -> Begun | None:
        end = request.find(b"\r\n\r\n", 0, PLAIN_BYTES_MAX) + 4
        asked = self._plain.read(request[:end], self.settings.clock.wall_ms() / 1000)
        if asked is None:
            return None
        length, has_come = int(asked.headers.get("content-length", 0)), len(request) - end
        is_at_hand = has_come == length <= BODY_BYTES_MAX and "expect" not in asked.headers
        if not ((is_at_hand or has_come <= length <= coming.BYTES_MAX) and self._may_wait(asked)):
            return Begun(asked, began)
        self._take_on(connection)
        return Begun(asked, began, body=request[end:] if is_at_hand else Coming(request[end:], length))

    def _may_wait(self, asked: Reading) -> bool:
        """Whether it gets a place at once. Those of strangers are counted where they are handled."""
        return asked.caller.principal is not None and self._places.free > 0

    def looked(self, connection: web.RequestHandler, begun: Begun, peer: Client) -> bytes | Begun | None:
        """As `at_once`, when its task is done. None: it has to be handled as it was begun."""
        looking = begun.looking
        assert looking is not None
        if self.draining or looking.task.cancelled():
            return None
        if self.engine.peek_bucket(looking.bucket.name) is not looking.bucket:
            answer = None  # it was read anew, and its policy with it; it may even be another of that name
        elif (missing := looking.task.exception()) is not None:
            answer = self._ready.of_missing(begun.asked, peer, looking.bucket, missing)
        else:
            answer = self._ready.of(begun.asked, looking.bucket, looking.task.result())
        if answer is None:
            return msgspec.structs.replace(begun, body=b"")
        self.let_go(connection)
        return self._render(answer, peer.remote, begun.began, self.settings.clock.wall_ms())

    def _take_on(self, connection: web.RequestHandler) -> None:
        self._busy.add(connection)
        self.traffic.in_flight = len(self._busy)

    def let_go(self, connection: web.RequestHandler) -> None:
        """Its request is in flight no more."""
        self._places.leave(connection)
        self.traffic.in_flight = len(self._busy)
        if self._idle is not None and not self._busy:
            self._idle.set()

    def _render(self, answer: Answer, remote: str, began: float, now_ms: int) -> bytes:
        if answer.forwarded_for:
            remote = self._proxies.behind(remote, answer.forwarded_for)
        request_id, seconds = self._new_id(), self.settings.clock.monotonic() - began
        response = answer.render(request_id, now_ms)
        self.traffic.count(answer.operation, answer.status, seconds, seconds, 0, answer.length)
        access_log.write(
            logging.INFO, now_ms, request_id, remote, answer.auth.access_key, answer.method, answer.path,
            answer.operation, answer.status, seconds=seconds, bytes_out=answer.length,
            error=answer.error.code if answer.error is not None else "",
        )  # fmt: skip
        return response if answer.stays else Last(response)

    async def handle(self, request: web.BaseRequest, begun: Begun | None = None) -> web.StreamResponse:
        """`begun`: what `at_once` has made of this request. Never raises, except cancellation."""
        return await self._pass(request.protocol, request, self._trace_of(request), begun)

    async def unparsed(self, connection: web.RequestHandler, peer: Client, begun: Begun) -> Whole:
        """As `handle`, of one with its `body`."""
        asked = begun.asked
        assert begun.body is not None
        trace = self.new_trace(self._proxies.client_in(peer, asked.headers), asked.method, asked.target.path)
        response = await self._pass(connection, begun.body, trace, begun)
        assert isinstance(response, Whole), "aiohttp streams no answer of `plain.OPERATIONS`"
        return response

    async def _pass(
        self, connection: web.RequestHandler, source: _Source, trace: Trace, begun: Begun | None
    ) -> web.StreamResponse:
        clock = self.settings.clock
        self._take_on(connection)
        try:
            try:
                if begun is None:
                    assert not isinstance(source, PlainBody)
                    response = await self._serve(source, trace)
                else:
                    asked, looking = begun.asked, begun.looking
                    trace.started, trace.awaits_continue = begun.began, "expect" in asked.headers
                    await self._admit()
                    if ORIGIN in asked.headers:
                        trace.cors = await cors.headers_for(self.engine, asked.target, asked.method, asked.headers)
                    response = await self._answer(connection, source, trace, asked, clock.wall_ms(), looking)
            except Exception as error:  # noqa: BLE001  the root of the request: everything unforeseen is logged there
                response = self._failed(connection, trace, error)
            ended, now_ms = clock.monotonic(), clock.wall_ms()
            if trace.stream is None:
                trace.first_byte = ended
                stamp(response, trace, now_ms)
                if not isinstance(source, bytes):
                    close_if_unread(source, trace, response)
                if trace.is_last():  # where the headers have left, they may have promised that the connection stays
                    response.force_close()
            self._note(response, trace, ended, now_ms)
            return response
        finally:
            trace.mark.request_id = ""
            self.let_go(connection)

    async def _admit(self) -> None:
        if self._places.free < 0:
            raise S3Error("SlowDown")
        await self.engine.look_for_map()

    async def _serve(self, request: web.BaseRequest, trace: Trace) -> web.StreamResponse:
        settings, method = self.settings, request.method
        now_ms = settings.clock.wall_ms()
        if "Expect" in request.headers:
            trace.awaits_continue = request.version >= (1, 1) and request.headers["Expect"].lower() == "100-continue"
        headers = collect_headers(request.raw_headers)
        target = parse_target(request.raw_path, headers.get("host", ""), settings.domain)
        if target.bucket == pages.NAME:
            trace.operation = pages.NAME
            return await pages.answer(method, target.key or "", headers, self.engine, settings, stopping=self.draining)
        await self._admit()
        if target.bucket is None and sts.is_for_sts(method, target, headers):
            with self._places.as_stranger(request.protocol):
                return await answer_sts(request, trace, target, headers, settings, self._callers)
        if method == "OPTIONS":
            trace.operation = cors.PREFLIGHT
            return await cors.preflight(self.engine, target, headers)
        if ORIGIN in headers:
            trace.cors = await cors.headers_for(self.engine, target, method, headers)
        auth, caller = await self._callers.authenticate(method, target, headers, now_ms / 1000)
        trace.mark.principal = auth.access_key
        all_headers = effective_headers(headers, target.query)
        signed = caller.principal is not None
        operation = route(method, target.bucket, target.key, target.query, all_headers, signed=signed)
        asked = Reading(
            method, target, all_headers, auth, caller, operation, Manner(request.version, request.keep_alive)
        )
        return await self._answer(request.protocol, request, trace, asked, now_ms)

    async def _answer(
        self,
        connection: web.RequestHandler,
        source: _Source,
        trace: Trace,
        asked: Reading,
        now_ms: int,
        looking: Looking | None = None,
    ) -> web.StreamResponse:
        target, headers, auth, operation = asked.target, asked.headers, asked.auth, asked.operation
        with self._places.as_stranger(connection) if asked.caller.principal is None else _KNOWN:
            trace.mark.principal = auth.access_key
            trace.operation = operation.value
            check_expected_owner(headers)
            access = Access(self.engine, trace.client, target, headers, auth, asked.caller, now_ms)
            if looking is None:
                await access.check_operation(operation)
            else:
                access.was_checked(operation, looking.bucket, looking.result)
            call = Call(
                self.engine,
                self.settings,
                connection,
                source,
                trace,
                target,
                headers,
                auth,
                operation,
                access,
                asked.manner,
                self._places,
            )
            try:
                return await HANDLERS[operation](call)
            except (NoSuchKey, NoSuchVersion):
                await access.may_know(operation)
                raise

    def _failed(self, connection: web.RequestHandler, trace: Trace, error: Exception) -> web.StreamResponse:
        """An error document, or a broken connection when a response is already on its way."""
        transport = connection.transport
        if isinstance(error, ConnectionError) and (transport is None or transport.is_closing()):
            trace.error = CLIENT_GONE
            return trace.stream or empty(400)  # nobody will see it
        if trace.stream is None:
            return failure(trace, as_s3_error(error, trace))
        trace.error = CLIENT_GONE if isinstance(error, TimeoutError) else as_s3_error(error, trace).code
        if transport is not None:
            transport.abort()
        trace.stream.force_close()
        return trace.stream

    def _note(self, response: web.StreamResponse, trace: Trace, ended: float, now_ms: int) -> None:
        """Metrics and the access log. Checks of health come every second: only at level debug."""
        level = logging.INFO
        bytes_out = response.length if isinstance(response, Whole) else response.content_length or 0
        if trace.operation == pages.NAME:
            level = logging.DEBUG
        else:
            status = response.status
            if trace.error == CLIENT_GONE:
                status = 499  # nobody saw another
            elif trace.error and trace.stream is not None:
                status = 500  # it had said 200 already
            began = trace.started
            self.traffic.count(
                trace.operation, status, ended - began, trace.first_byte - began, trace.bytes_in, bytes_out
            )
        access_log.write(
            level, now_ms, trace.request_id, trace.client.remote, trace.mark.principal, trace.method, trace.path,
            trace.operation, response.status, seconds=ended - trace.started, bytes_out=bytes_out,
            bytes_in=trace.bytes_in, error=trace.error,
        )  # fmt: skip
