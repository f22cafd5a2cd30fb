"""The gateway's HTTP server: listening, connections and their end, on aiohttp's low-level `web.Server`.

Where a request begins (`gateway.framing`), its connection may go to another process (`gateway.sharing`), or it may be
plain (`gateway.plain`): then it is held back from the parser while its answer is made. Whatever else happens on the
connection meanwhile has it parsed after all, and its handler takes over what was begun. All others go to `gateway.app`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Awaitable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, cast

from aiohttp import web
from aiohttp.http_exceptions import LineTooLong

from gateway import coming
from gateway.accepting import Listener
from gateway.app import READS, Begun, Gateway, Last
from gateway.coming import Coming
from gateway.framing import Framed
from gateway.handlers.callers import Client
from gateway.handlers.responses import Whole, failure, stamp
from gateway.port import Engine
from gateway.s3.errors import S3Error
from gateway.s3.target import FIELDS_MAX
from gateway.settings import GatewaySettings
from gateway.sharing import Line, Sharing
from gateway.turn import Turn
from objstore.model.errors import ConfigError
from objstore.model.traffic import Traffic

_log = logging.getLogger("gateway")

LINE_BYTES_MAX = 16 * 1024  # request line: a key of 1024 bytes, percent-encoded, and a presigned query
HEADER_BYTES_MAX = 16 * 1024  # one header
READ_BUFFER_BYTES = 64 * 1024  # twice this is read of a body that nobody has asked for yet
_BUG = "a bug: no ready answer could be made, so the request takes the slower way; please report this"
_LOOPBACK = ("127.0.0.1", "::1")

# The parser may get a body that is `Coming` too (`_catch_up`), where nobody reads it: that must not stop the socket.
assert coming.BYTES_MAX <= 2 * READ_BUFFER_BYTES


class _Connection(Framed):
    """What aiohttp refuses before there is a request (a bad request line, header or length) is an S3 error too.

    `begin`: the first bytes of a request that another process has read."""

    __slots__ = (
        "_begin",
        "_begun",
        "_coming",
        "_gateway",
        "_handling",
        "_has_begun",
        "_has_ended",
        "_held",
        "_peer",
        "_turn",
        "_unread",
        "_unsent",
        "_watch",
    )

    def __init__(self, manager: _Server, begin: bytes, **options: Any) -> None:
        super().__init__(manager, **options)
        self._gateway = manager.gateway
        self._turn = manager.turn
        self._begin = begin
        self._has_begun = False  # to wait for requests
        self._has_ended = False  # the client has closed its direction
        self._unread = b""  # the beginning of a request, until all others of this turn of the loop have come
        self._begun: Begun | None = None  # the next request to be handled
        self._held: bytes | bytearray = b""  # that one, while it is kept from the parser: it may be answered without
        self._coming: Coming | None = None  # its body, until that is whole
        self._handling: asyncio.Task[Whole] | None = None  # the last one that was begun with its body
        self._peer = Client("", secure=False)
        self._watch: asyncio.TimerHandle | None = None  # over a client that has to take what waits for it
        self._unsent = 0.0  # bytes, when that was set; inf: it has taken some since

    async def start(self) -> None:
        self._has_begun = True
        if self._keepalive_handle is None:  # a busy process came to this so late that the time to wait was over before
            self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout
            self._keepalive_handle = self._loop.call_at(self._next_keepalive_close_time, self._process_keepalive)
        await super().start()
        self._watch_reader(self.transport)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        remote = (transport.get_extra_info("peername") or ("",))[0]
        self._peer = Client(remote, secure=transport.get_extra_info("sslcontext") is not None)
        if remote in _LOOPBACK:
            _send_unpaced(transport)
        if self._begin:
            self._parse_begin(self._begin)

    def data_received(self, data: bytes) -> None:
        if self._coming is not None and data and self._holds_more(self._coming, data):
            return
        sharing, transport = self._gateway.sharing, self.transport
        self._catch_up()
        if not data or transport is None:
            self._parse(data)
        elif self._left:
            self._parse_more(data)
        elif sharing is not None and self._is_waiting() and sharing.gives(transport, data):
            return
        elif data.startswith(READS) and self._turn.defers(transport, self._read):
            self._unread = data
        elif not self._answers_at_once(transport, data, self._gateway.settings.clock.monotonic()):
            self._parse_begin(data)

    def _read(self, came_at: float) -> None:
        begin, self._unread, transport = self._unread, b"", self.transport
        if not begin or transport is None:
            return
        try:
            if not self._answers_at_once(transport, begin, came_at):
                self._parse_begin(begin)
        except Exception:  # noqa: BLE001  as the loop does for `data_received`: the others of this turn go on
            _log.exception("a bug: a request could not be read, so its connection is cut; please report this")
            transport.abort()

    def _holds_more(self, body: Coming, data: bytes) -> bool:
        """False: the parser has to get them, too. It sees all of a request or nothing, so takes no body for one."""
        body.add(data)
        if not body.left:
            self._coming = None
        if not self._held or len(data) > self._left:
            return False
        self._held += data
        self._left = body.left
        return True

    def _answers_at_once(self, transport: asyncio.Transport, request: bytes, came_at: float) -> bool:
        """Not before earlier ones are answered, nor to a client that does not read."""
        if self._answered != self._request_count or self._paused or self._close:
            return False
        try:
            outcome = self._gateway.at_once(self, request, self._peer, came_at)
        except Exception:  # noqa: BLE001  else the client would wait for ever
            _log.exception(_BUG)
            return False
        if isinstance(outcome, bytes):
            self._send(transport, outcome)
            return True
        self._begun = outcome
        if outcome is None:
            return False
        if outcome.body is not None:
            self._handling = self._loop.create_task(self._handle_unparsed(outcome))
            if isinstance(outcome.body, Coming) and outcome.body.left:
                self._coming, self._left = outcome.body, outcome.body.left
        elif outcome.looking is not None and not outcome.looking.task.done():
            outcome.looking.task.add_done_callback(partial(self._looked, outcome))
        else:
            return False
        self._held = request if self._coming is None else bytearray(request)
        return True

    async def _handle_unparsed(self, begun: Begun) -> Whole:
        """To its end, and into the log, also when the client has gone."""
        response = await self._gateway.unparsed(self, self._peer, begun)
        if self._held and self.transport is not None:
            is_whole = self._coming is None  # else aiohttp waits for the rest, and drops it
            self._release(self.transport, response.render(begun.asked.method, begun.asked.manner) if is_whole else None)
            if response.keep_alive is False and self._begun is None:
                self.force_close()
        return response

    def _looked(self, begun: Begun, task: asyncio.Future[Any]) -> None:
        if not task.cancelled():
            task.exception()  # is the handler's to tell, if there will be one
        if self._begun is not begun or not self._held or self.transport is None:
            return
        try:
            response = self._gateway.looked(self, begun, self._peer)
        except Exception:  # noqa: BLE001  else the client would wait for ever
            _log.exception(_BUG)
            response = None
        if isinstance(response, Begun):
            self._begun, self._handling = response, self._loop.create_task(self._handle_unparsed(response))
        else:
            self._release(self.transport, response)

    def _release(self, transport: asyncio.Transport, response: bytes | None) -> None:
        """The request that is held. None: it has to be parsed."""
        if response is None:
            self._catch_up()
        else:
            self._begun, self._held = None, b""
            self._send(transport, response)

    def _send(self, transport: asyncio.Transport, response: bytes) -> None:
        if type(response) is Last:
            transport.write(response)
            self.force_close()
        elif response:
            self._turn.answer(transport, response)
        self._next_keepalive_close_time = self._loop.time() + self._keepalive_timeout

    def _catch_up(self) -> None:
        """Before anything else happens here, all is as if there were no ready answers: what was answered is written,
        and what was not is parsed."""
        if self._unread:
            begin, self._unread = self._unread, b""
            self._parse_begin(begin)
        elif self._held:
            request, self._held = self._held, b""
            self._parse(bytes(request))
            self._parse(b"")  # the parser pauses in a long body, and sees its end only when it is fed again
        elif self.transport in self._turn.unsent:
            self._turn.send()

    def _process_keepalive(self) -> None:
        self._catch_up()
        super()._process_keepalive()

    async def shutdown(self, timeout: float | None = 15.0) -> None:
        self._catch_up()
        await super().shutdown(timeout)

    def force_close(self) -> None:
        self._catch_up()
        transport = self.transport
        super().force_close()
        self._watch_reader(transport)

    def pause_writing(self) -> None:
        super().pause_writing()
        self._watch_reader(self.transport)

    def resume_writing(self) -> None:
        self._unsent = inf
        super().resume_writing()

    def _watch_reader(self, transport: asyncio.Transport | None) -> None:
        """A full buffer, and the end of a connection, wait for the client: not for ever, if it takes nothing."""
        if self._watch is None and transport is not None and (unsent := self._waits_for_reader(transport)):
            self._unsent = unsent
            self._watch = self._loop.call_later(self._gateway.settings.send_idle_s, self._look_at_reader, transport)

    def _look_at_reader(self, transport: asyncio.Transport) -> None:
        self._watch = None
        if self._waits_for_reader(transport) >= self._unsent:
            transport.abort()
        else:
            self._watch_reader(transport)

    def _waits_for_reader(self, transport: asyncio.Transport) -> int:
        """Bytes. The end of TLS has a time limit of its own."""
        waits = not self._peer.secure if transport.is_closing() else self._paused
        return transport.get_write_buffer_size() if waits else 0

    def connection_lost(self, exc: BaseException | None) -> None:
        """One at work stays begun: if it was parsed too, `handle` is still to come, and must not do it again."""
        begun, self._held, self._unread = self._begun, b"", b""
        if begun is not None and begun.looking is not None and begun.body is None:
            self._begun = None
            begun.looking.task.cancel()
            self._gateway.let_go(self)
        if self._coming is not None:
            self._coming.lose()
        super().connection_lost(exc)
        if self._watch is not None:
            self._watch.cancel()

    def handle(self, request: web.BaseRequest) -> Awaitable[web.StreamResponse]:
        begun, self._begun = self._begun, None
        if begun is not None and begun.body is not None:
            handling, self._handling = self._handling, None  # its response will hold this connection
            assert handling is not None
            return handling
        return self._gateway.handle(request, begun)

    async def finish_response(
        self, request: web.BaseRequest, resp: web.StreamResponse, start_time: float | None
    ) -> tuple[web.StreamResponse, bool]:
        self.drop_rest()
        resp, is_gone = await super().finish_response(request, resp, start_time)
        if resp.keep_alive and not is_gone:
            self._answered += 1
            self._close_after_last()
        return resp, is_gone

    def eof_received(self) -> bool:  # type: ignore[override]  # aiohttp always closes
        """True: the client has closed its direction after a whole request, and still gets its answer (RFC 9112, 9.6).
        TLS has no such half: there only a ready answer is in time."""
        self._read(self._gateway.settings.clock.monotonic())
        self._catch_up()
        if self.transport is None or self.transport.get_extra_info("ssl_object") is not None:
            return False
        if self._is_waiting() or not (self._has_begun or self._messages) or not self._is_behind_body():
            return False
        self._has_ended = True
        self._close_after_last()
        return True

    def _close_after_last(self) -> None:
        """No sooner: aiohttp would leave requests that wait without an answer."""
        if self._has_ended and self._answered == self._request_count:
            self.close()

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
        trace = self._gateway.new_trace(self._peer, request.method, request.raw_path.partition("?")[0])
        response = failure(trace, error)
        stamp(response, trace, self._gateway.settings.clock.wall_ms())
        response.force_close()
        return response


def _send_unpaced(transport: asyncio.BaseTransport) -> None:
    """Where BBR is the default, its timers take a quarter of the CPU of a download, with no link to spare."""
    if hasattr(socket, "TCP_CONGESTION"):
        with contextlib.suppress(OSError):
            transport.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")


class _Server(web.Server):
    def __init__(self, gateway: Gateway, **options: Any) -> None:
        super().__init__(lambda request: cast(_Connection, request.protocol).handle(request), **options)
        self.gateway = gateway
        self.turn = Turn(gateway.settings.clock)

    def __call__(self, begin: bytes = b"") -> web.RequestHandler:
        return _Connection(self, begin, loop=self._loop, **self._kwargs)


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
        max_headers=FIELDS_MAX,
        read_bufsize=READ_BUFFER_BYTES,
    )


@dataclass(frozen=True, slots=True)
class RunningGateway:
    address: str  # host:port, the real port when 0 was asked for
    _server: _Server
    _listener: Listener | None  # None: another process gives it its connections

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
        self._server.turn.end()  # a read that waits for it is not in flight yet
        for connection in self._server.connections:
            if not gateway.is_busy(connection):
                connection.force_close()
        try:
            async with asyncio.timeout(grace_s):
                await gateway.wait_idle()
        except TimeoutError:
            _log.warning("requests still in flight after %.0f s are cut off", grace_s)
        await self._server.shutdown(1.0)
        if self._listener is not None:
            await self._listener.wait_closed()


async def serve_gateway(
    engine: Engine, settings: GatewaySettings, host: str, port: int, *, ssl_context: ssl.SSLContext | None = None
) -> RunningGateway:
    """Listen on host:port (0: any free one). ConfigError if that cannot be."""
    server = make_server(engine, settings)
    listener = Listener(server, ssl_context)
    try:
        await listener.listen(host, port)
    except OSError as error:
        raise ConfigError(f"cannot listen on {_address(host, port)} ({error.strerror or error})") from error
    return RunningGateway(_address(*listener.address), server, listener)


def _address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def help_gateway(engine: Engine, settings: GatewaySettings, address: str, line: Line) -> RunningGateway:
    """Serve connections of the gateway at `address`, whose process gives them away over `line`."""
    running = RunningGateway(address, make_server(engine, settings), None)
    running.share(line, helps=True)
    return running
