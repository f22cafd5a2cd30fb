"""The gateway's HTTP server: aiohttp's low-level `web.Server`, one pipeline for every request.

request id -> bound on requests in flight -> authentication -> route -> authorisation -> handler -> response, log.
Whatever goes wrong becomes an S3 error document; once the headers of a response have left, it becomes a broken
connection instead, so that no client ever takes a short body for a whole one.
Health and metrics are beside it (`gateway.pages`).
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from gateway import access_log, pages
from gateway.handlers import HANDLERS, cors
from gateway.handlers.access import Access
from gateway.handlers.call import Call, Trace
from gateway.handlers.callers import Caller, authenticate
from gateway.handlers.repeats import Reading, Repeats
from gateway.handlers.responses import Whole, as_s3_error, close_if_unread, empty, failure, resource, stamp
from gateway.handlers.sts import answer as answer_sts
from gateway.port import Engine
from gateway.proxies import Proxies
from gateway.s3 import sts
from gateway.s3.answers import http_date
from gateway.s3.cors import ORIGIN
from gateway.s3.errors import S3Error
from gateway.s3.owners import check_expected_owner
from gateway.s3.router import route
from gateway.s3.sigv4 import SigningKeys
from gateway.s3.target import collect_headers, effective_headers, parse_target
from gateway.settings import GatewaySettings
from gateway.sharing import LOST, Line, Sharing, left_of_request
from objstore.model.context import begin_request
from objstore.model.errors import ConfigError, NoSuchKey
from objstore.model.traffic import Traffic

LINE_BYTES_MAX = 16 * 1024  # request line: a key of 1024 bytes, percent-encoded, and a presigned query
HEADER_BYTES_MAX = 16 * 1024  # one header
HEADERS_MAX = 256
READ_BUFFER_BYTES = 256 * 1024  # of one connection
BACKLOG = 1024
STRANGERS_PERCENT = 75  # of the requests in flight, at most, are of clients that have not signed
CLIENT_GONE = "ClientGone"  # in the log only


class Gateway:
    """Serves requests of one process and counts them, so that there are not too many and none is cut off at the end."""

    def __init__(self, engine: Engine, settings: GatewaySettings) -> None:
        self.engine = engine
        self.settings = settings
        self.draining = False
        self.traffic = Traffic()
        self._signing_keys = SigningKeys()
        self._repeats = Repeats()
        self._proxies = Proxies(settings.proxies)
        self._request_numbers = count(int.from_bytes(settings.random.bytes(8)))
        self._busy: set[web.RequestHandler] = set()  # connections with a request in flight; one each
        self._strangers = 0  # requests in flight of whoever has not signed
        self._idle: asyncio.Event | None = None  # that there are none; None: nobody waits for it
        self.sharing: Sharing | None = None  # with other processes; None: there are none

    def is_busy(self, connection: web.RequestHandler) -> bool:
        return connection in self._busy

    async def wait_idle(self) -> None:
        self._idle = asyncio.Event()
        if self._busy:
            await self._idle.wait()

    def new_trace(self, source: str) -> Trace:
        """Of a client at this address. Ids go on from a random number: unique among all gateways, and no secret."""
        number = next(self._request_numbers) & 0xFFFF_FFFF_FFFF_FFFF
        request_id = f"{number:016X}"
        return Trace(request_id, begin_request(request_id, source), self.settings.clock.monotonic(), self._is_draining)

    def _is_draining(self) -> bool:
        return self.draining

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Never raises, except cancellation."""
        request = self._proxies.client_of(request)
        connection, busy, traffic = request.protocol, self._busy, self.traffic
        trace = self.new_trace(request.remote or "")
        busy.add(connection)
        traffic.in_flight = len(busy)
        try:
            try:
                response = await self._serve(request, trace)
            except Exception as error:  # noqa: BLE001  the root of the request: everything unforeseen is logged there
                response = self._failed(request, trace, error)
            clock = self.settings.clock
            ended, now_ms = clock.monotonic(), clock.wall_ms()
            if trace.stream is None:
                trace.first_byte = ended
                stamp(response, trace)
                response.headers["Date"] = http_date(now_ms)
                close_if_unread(request, trace, response)
                if self.draining:  # where the headers have left, they may have promised that the connection stays
                    response.force_close()
            self._note(request, response, trace, ended, now_ms)
            return response
        finally:
            trace.mark.request_id = ""
            busy.discard(connection)
            traffic.in_flight = len(busy)
            if self._idle is not None and not busy:
                self._idle.set()

    async def _serve(self, request: web.BaseRequest, trace: Trace) -> web.StreamResponse:
        settings, method = self.settings, request.method
        now_ms = settings.clock.wall_ms()
        if len(self._busy) <= settings.requests_max:
            known = await self._repeats.find(request, settings.keys, settings.identities, now_ms / 1000)
            if known is not None:
                return await self._answer(request, trace, *known, now_ms)
        headers = collect_headers(request.raw_headers)
        if "expect" in headers:
            trace.awaits_continue = request.version >= (1, 1) and request.headers["Expect"].lower() == "100-continue"
        target = parse_target(request.raw_path, headers.get("host", ""), settings.domain)
        if target.bucket == pages.NAME:
            trace.operation = pages.NAME
            return await pages.answer(method, target.key or "", headers, self.engine, settings, stopping=self.draining)
        if len(self._busy) > settings.requests_max:
            raise S3Error("SlowDown")
        if target.bucket is None and sts.is_for_sts(method, target, headers):
            with self._stranger():
                return await answer_sts(request, trace, target, headers, settings, self._signing_keys)
        if method == "OPTIONS":
            trace.operation = cors.PREFLIGHT
            return await cors.preflight(self.engine, target, headers)
        if ORIGIN in headers:
            trace.cors = await cors.headers_for(self.engine, target, method, headers)
        auth, caller = await authenticate(
            method,
            target,
            headers,
            root=settings.keys,
            identities=settings.identities,
            keys=self._signing_keys,
            now=now_ms / 1000,
        )
        trace.mark.principal = auth.access_key
        all_headers = effective_headers(headers, target.query)
        signed = caller.principal is not None
        operation = route(method, target.bucket, target.key, target.query, all_headers, signed=signed)
        reading = Reading(target, all_headers, auth, operation)
        if not signed:
            with self._stranger():
                return await self._answer(request, trace, reading, caller, now_ms)
        self._repeats.keep(request, reading, caller)
        return await self._answer(request, trace, reading, caller, now_ms)

    @contextmanager
    def _stranger(self) -> Iterator[None]:
        """A request of which nobody knows who sends it, though its body may say so later. To be slow costs a client
        nothing: some places are left for those who have signed. S3Error SlowDown."""
        if self._strangers >= max(1, self.settings.requests_max * STRANGERS_PERCENT // 100):
            raise S3Error("SlowDown")
        self._strangers += 1
        try:
            yield
        finally:
            self._strangers -= 1

    async def _answer(
        self, request: web.BaseRequest, trace: Trace, asked: Reading, caller: Caller, now_ms: int
    ) -> web.StreamResponse:
        target, headers, auth, operation = asked.target, asked.headers, asked.auth, asked.operation
        trace.mark.principal = auth.access_key
        trace.operation = operation.value
        check_expected_owner(headers)
        access = Access(self.engine, request, target, headers, auth, caller, now_ms)
        await access.check_operation(operation)
        call = Call(self.engine, self.settings, request, trace, target, headers, auth, operation, access)
        try:
            return await HANDLERS[operation](call)
        except NoSuchKey:
            await access.may_know(operation)
            raise

    def _failed(self, request: web.BaseRequest, trace: Trace, error: Exception) -> web.StreamResponse:
        """An error document, or a broken connection when a response is already on its way."""
        transport = request.transport
        if isinstance(error, ConnectionError) and (transport is None or transport.is_closing()):
            trace.error = CLIENT_GONE
            return trace.stream or empty(400)  # nobody will see it
        if trace.stream is None:
            return failure(request, trace, as_s3_error(error, trace))
        trace.error = CLIENT_GONE if isinstance(error, TimeoutError) else as_s3_error(error, trace).code
        if transport is not None:
            transport.abort()
        trace.stream.force_close()
        return trace.stream

    def _note(
        self, request: web.BaseRequest, response: web.StreamResponse, trace: Trace, ended: float, now_ms: int
    ) -> None:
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
        if not access_log.LOG.isEnabledFor(level):
            return
        path = resource(request)
        method, status = request.method, response.status
        line = access_log.Access(
            ts=access_log.timestamp(now_ms),
            level="info" if level == logging.INFO else "debug",
            event=f"{method} {path} {status}",
            logger=access_log.LOG.name,
            request_id=trace.request_id,
            remote=request.remote,
            access_key=trace.mark.principal,
            method=method,
            path=path,
            operation=trace.operation,
            status=status,
            error=trace.error,
            bytes_in=trace.bytes_in,
            bytes_out=bytes_out,
            duration_ms=round((ended - trace.started) * 1000, 3),
        )
        access_log.write(level, line)


class _Connection(web.RequestHandler):
    """What aiohttp refuses before there is a request (a bad request line, header or length) is an S3 error too.

    `begin`: the first bytes of a request that another process has read."""

    __slots__ = ("_begin", "_gateway", "_has_begun", "_left")

    def __init__(self, gateway: Gateway, manager: web.Server, begin: bytes, **options: Any) -> None:
        super().__init__(manager, **options)
        self._gateway = gateway
        self._begin = begin
        self._left = 0  # bytes of the request that are still to come, or LOST
        self._has_begun = False  # to wait for requests

    async def start(self) -> None:
        self._has_begun = True
        if self._keepalive_handle is None:  # a busy process came to this so late that the time to wait was over before
            self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
            self._keepalive_handle = self._loop.call_at(self._next_keepalive_close_time, self._process_keepalive)
        await super().start()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if self._begin:
            self._left = left_of_request(self._begin)
            super().data_received(self._begin)

    def data_received(self, data: bytes) -> None:
        sharing = self._gateway.sharing
        if sharing is not None and data and self.transport is not None:
            if self._left:
                self._left = max(LOST, self._left - len(data)) if self._left > 0 else LOST
            elif self._is_waiting() and sharing.gives(self.transport, data):
                return
            else:
                self._left = left_of_request(data)
        super().data_received(data)

    def eof_received(self) -> bool:  # type: ignore[override]  # aiohttp always closes
        """True: the client has closed its direction after a whole request, and still gets its answer (RFC 9112, 9.6).
        TLS has no such half."""
        if self.transport is None or self.transport.get_extra_info("ssl_object") is not None:
            return False
        if self._is_waiting() or not (self._has_begun or self._messages):
            return False
        bodies = [body for _, body in self._messages]
        if self._current_request is not None:
            bodies.append(self._current_request.content)
        if not all(body.is_eof() for body in bodies):
            return False
        if len(self._messages) + self._request_in_progress <= 1:  # else requests that wait would get no answer
            self.close()  # after this one
        return True

    def _is_waiting(self) -> bool:
        """For a request: the last one is answered."""
        return self._waiter is not None and not self._waiter.done() and not self._messages

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        if request.writer.output_size > 0:
            raise ConnectionError("a response is already on its way")
        if isinstance(exc, LineTooLong):  # its own message repeats the line
            error = S3Error("RequestHeaderSectionTooLarge", extra={"MaxSizeAllowed": str(HEADER_BYTES_MAX)})
        elif status == 400:
            code = "InvalidArgument" if "content-length" in (message or "").lower() else "InvalidRequest"
            text = "The HTTP request is malformed: " + (message or "").strip().partition("\n")[0]
            error = S3Error(code, text)
        else:
            self.log_exception("unexpected error of a connection", exc_info=exc)
            error = S3Error("InternalError")
        trace = self._gateway.new_trace(request.remote or "")
        response = failure(request, trace, error)
        stamp(response, trace)
        response.headers["Date"] = http_date(self._gateway.settings.clock.wall_ms())
        response.force_close()
        return response


class _Server(web.Server):
    def __init__(self, gateway: Gateway, **options: Any) -> None:
        super().__init__(gateway.handle, **options)
        self.gateway = gateway

    def __call__(self, begin: bytes = b"") -> web.RequestHandler:
        return _Connection(self.gateway, self, begin, loop=self._loop, **self._kwargs)


def make_server(engine: Engine, settings: GatewaySettings) -> _Server:
    """The protocol factory for `loop.create_server`. Call it inside a running loop."""
    return _Server(
        Gateway(engine, settings),
        access_log=None,  # `gateway.access_log` says more
        auto_decompress=False,  # an object may be gzip; its bytes are nobody's business here
        keepalive_timeout=settings.keep_alive_s,
        lingering_time=settings.linger_s,
        max_line_size=LINE_BYTES_MAX,
        max_field_size=HEADER_BYTES_MAX,
        max_headers=HEADERS_MAX,
        read_bufsize=READ_BUFFER_BYTES,
    )


@dataclass(frozen=True, slots=True)
class RunningGateway:
    address: str  # host:port, the real port when 0 was asked for
    _server: _Server
    _listener: asyncio.Server | None  # None: another process gives it its connections

    @property
    def traffic(self) -> Traffic:
        return self._server.gateway.traffic

    def share(self, line: Line, *, helps: bool = False) -> None:
        """Give connections to the process at the other end, and take them back. See `Sharing`."""
        gateway = self._server.gateway
        if gateway.sharing is None:
            gateway.sharing = Sharing(self._server, helps=helps)
        gateway.sharing.add(line)

    async def close(self, grace_s: float = 30.0, notice_s: float = 0.0) -> None:
        """For `notice_s` all is served, but health/ready says 503 and each response is the last of its connection, so
        that balancers go elsewhere. Then: no new connections, idle ones end; requests in flight get `grace_s` to end,
        then their connections are cut."""
        gateway = self._server.gateway
        gateway.draining = True
        if gateway.sharing is not None:
            gateway.sharing.close()
        await asyncio.sleep(notice_s)
        if self._listener is not None:
            self._listener.close()
        for connection in self._server.connections:
            if not gateway.is_busy(connection):
                connection.force_close()
        try:
            async with asyncio.timeout(grace_s):
                await gateway.wait_idle()
        except TimeoutError:
            logging.getLogger("gateway").warning("requests still in flight after %.0f s are cut off", grace_s)
        await self._server.shutdown(1.0)
        if self._listener is not None:
            await self._listener.wait_closed()


async def serve_gateway(
    engine: Engine, settings: GatewaySettings, host: str, port: int, *, ssl_context: ssl.SSLContext | None = None
) -> RunningGateway:
    """Listen on host:port (0: any free one). ConfigError if that cannot be."""
    server = make_server(engine, settings)
    loop = asyncio.get_running_loop()
    try:
        listener = await loop.create_server(server, host, port, backlog=BACKLOG, ssl=ssl_context)
    except OSError as error:
        raise ConfigError(f"cannot listen on {_address(host, port)} ({error.strerror or error})") from error
    return RunningGateway(_address(*listener.sockets[0].getsockname()[:2]), server, listener)


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def help_gateway(engine: Engine, settings: GatewaySettings, address: str, line: Line) -> RunningGateway:
    """Serve connections of the gateway at `address`, whose process gives them away over `line`."""
    running = RunningGateway(address, make_server(engine, settings), None)
    running.share(line, helps=True)
    return running
