"""The server side of RPC: accepts connections, runs the service's `handle` once per request, sends its answer.

A request that needs no task of its own (`Service.begin`) has none; any other has one, so replies leave in the order in
which they are ready. A connection has at most
`in_flight_max` requests at work, and starts none while their payloads exceed `bytes_max` or while its reader is slow;
meanwhile it is not read from, and TCP tells the client to wait. A handler whose client has gone runs to its end, so
that a service need not expect to be cut short; only `Server.close` cancels. While it closes every new request is
refused at once, as if nobody listened any more, so that its caller goes to somebody else without waiting.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from objstore.model.errors import CODES, ConfigError, InvalidRequest, ObjstoreError, Unreachable
from objstore.model.limits import LISTEN_BACKLOG, MIB
from objstore.ports import Later, Payload, Service
from objstore.rpc.arena import IS_POSSIBLE, Attached
from objstore.rpc.link import Link, keep_freed_blocks
from objstore.rpc.sockets import join_address, listen_locally, peer_of
from objstore.wire.connection import NONCE_BYTES, Connection, Established, Event, NotUnderstood, RequestReceived, Side
from objstore.wire.frames import Buffer
from objstore.wire.messages import ErrorReply, InRoom, Named, Ok, Reply, Share, Shared

HANDSHAKE_TIMEOUT_S: Final = 5.0
CLOSE_GRACE_S: Final = 1.0
COMPLAINT_S: Final = 60.0  # between two lines in the log about the same
_COMPLAINTS_MAX: Final = 256
_ERROR_TEXT_MAX: Final = 4000
_OF_ARENA: Final = (Share, Shared)
_STOPPING: Final = "this process is stopping and did nothing of the request"

logger = logging.getLogger(__name__)


class Complaints:
    """About connections, to the log: who is refused tries again, several times a second."""

    def __init__(self) -> None:
        self._said: dict[tuple[str, str], tuple[float, int]] = {}  # when last, and how often not since

    def say(self, host: str, reason: str, now: float) -> None:
        said_at, unsaid = self._said.get((host, reason), (float("-inf"), 0))
        if now - said_at < COMPLAINT_S:
            self._said[host, reason] = said_at, unsaid + 1
            return
        if len(self._said) >= _COMPLAINTS_MAX:
            self._said.clear()
        self._said[host, reason] = now, 0
        more = f" (and {unsaid} more since that was last said)" if unsaid else ""
        logger.warning("connection from %s dropped: %s%s", host, reason, more)


@dataclass(slots=True)
class _Common:
    """What the connections of one server have in common."""

    service: Service
    secret: bytes
    cluster_id: str
    in_flight_max: int
    bytes_max: int
    connections_max: int
    handshake_timeout_s: float
    links: dict[_ServerLink, None] = field(default_factory=dict)
    tasks: dict[int, asyncio.Future[None]] = field(default_factory=dict)  # by number, of requests at work
    last_task: int = 0
    closing: bool = False
    complaints: Complaints = field(default_factory=Complaints)


async def serve(
    service: Service,
    host: str,
    port: int,
    secret: bytes,
    cluster_id: str,
    *,
    in_flight_max: int = 256,
    bytes_max: int = 64 * MIB,
    connections_max: int = 2048,  # a process of another machine has three
    handshake_timeout_s: float = HANDSHAKE_TIMEOUT_S,
) -> Server:
    """Listen and answer until `close`. Port 0: any free one, see `Server.address`."""
    common = _Common(service, secret, cluster_id, in_flight_max, bytes_max, connections_max, handshake_timeout_s)
    keep_freed_blocks()
    loop = asyncio.get_running_loop()
    try:
        listener = await loop.create_server(lambda: _ServerLink(common), host, port, backlog=LISTEN_BACKLOG)
    except OSError as error:
        raise ConfigError(
            f"cannot listen on {join_address(host, port)} ({error.strerror or error}): "
            "choose another address, or stop the process that uses this one"
        ) from error
    address = join_address(host, listener.sockets[0].getsockname()[1])
    listeners = [listener]
    if (sock := listen_locally(address)) is not None:
        listeners.append(await loop.create_unix_server(lambda: _ServerLink(common), sock=sock))
    return Server(listeners, common, address)


class Server:
    """A listening server. `address` is host:port with the port that was really bound."""

    def __init__(self, listeners: list[asyncio.Server], common: _Common, address: str) -> None:
        self._listeners = listeners
        self._common = common
        self.address = address

    @property
    def connections(self) -> int:
        return len(self._common.links)

    async def close(self, grace_s: float = CLOSE_GRACE_S) -> None:
        """Refuse what is new, give requests at work `grace_s` to answer, then cancel them and hang up."""
        for listener in self._listeners:
            listener.close()
        self._common.closing = True
        links = list(self._common.links)
        for link in links:
            link.stop()
        if self._common.tasks:
            await asyncio.wait(list(self._common.tasks.values()), timeout=grace_s)
        cut = list(self._common.tasks.values())
        for task in cut:
            task.cancel()
        await asyncio.gather(*cut, return_exceptions=True)
        for link in links:
            link.hang_up()
        if links:
            await asyncio.wait([link.ended for link in links], timeout=grace_s)
        for link in links:
            link.abort("the server was closed")
        await asyncio.gather(*(link.ended for link in links))
        for listener in self._listeners:
            await listener.wait_closed()


class _ServerLink(Link):
    def __init__(self, common: _Common) -> None:
        super().__init__(Connection(Side.SERVER, common.secret, common.cluster_id, os.urandom(NONCE_BYTES)))
        self._common = common
        self._backlog: deque[RequestReceived] = deque()  # received before reading could be stopped
        self._running = 0
        self._running_bytes = 0  # of payloads of running requests
        self._reading = True
        self._hanging_up = False
        self._arena: Attached | None = None
        self._handshake_timer: asyncio.TimerHandle | None = None

    def stop(self) -> None:
        """Start no further request; `common.closing` is set."""
        for event in self._backlog:
            self._refuse(event)
        self._backlog.clear()
        self._throttle()

    def hang_up(self) -> None:
        """Close as soon as everything queued is sent."""
        self._hanging_up = True
        self.flush()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        common = self._common
        common.links[self] = None
        self._handshake_timer = self.loop.call_later(
            common.handshake_timeout_s, self.abort, "it did not introduce itself in time"
        )
        if common.closing:
            self.abort("the server was closed")
        elif len(common.links) > common.connections_max:
            self.connection.refuse(f"too many connections (at most {common.connections_max} at a time)")
            self.fail("too many connections")

    def connection_lost(self, exc: Exception | None) -> None:
        self._common.links.pop(self, None)
        super().connection_lost(exc)

    def received(self, event: Event) -> None:
        if isinstance(event, RequestReceived):
            if isinstance(event.request, _OF_ARENA):
                self._received_of_arena(event.id, event.request)
            elif self._common.closing:
                self._refuse(event)
            elif self._backlog or self._full():
                self._backlog.append(event)
                self._throttle()
            else:
                self._start(event)
        elif isinstance(event, NotUnderstood):
            self.enqueue(self._error_frame(event.id, "InvalidRequest", f"the request is {event.reason}"))
            self._throttle()
        else:
            assert isinstance(event, Established) and self._handshake_timer is not None
            self._handshake_timer.cancel()

    def _received_of_arena(self, id: int, request: Share | Shared) -> None:
        try:
            if isinstance(request, Share):
                self._attach(request)
                self.enqueue(self.connection.send_reply(id, Ok()))
            elif self._arena and (place := self._arena.view(request.offset, request.length)):
                self.received(RequestReceived(id, request.request, place))
            else:
                raise InvalidRequest("the request names memory that this connection does not share")
        except InvalidRequest as error:
            self.enqueue(self._error_frame(id, InvalidRequest.__name__, str(error)))
        self._throttle()

    def _attach(self, offer: Share) -> None:
        assert self.transport is not None
        sock = self.transport.get_extra_info("socket")
        if self._arena is not None or not IS_POSSIBLE or sock.family != socket.AF_UNIX:
            raise InvalidRequest("memory is shared once, and by local connections only")
        try:
            self._arena = Attached(peer_of(sock)[0], offer)
        except OSError as error:
            raise InvalidRequest(f"its memory cannot be opened ({error})") from error

    def _reply_frame(self, event: RequestReceived, reply: Reply, payload: Payload) -> Sequence[Payload]:
        if self._arena is not None and (offset := self._arena.offset_of(payload)) is not None:
            room = self._arena.offset_of(event.payload)
            assert (
                isinstance(reply, Ok) and room is not None and 0 <= offset - room <= len(event.payload) - len(payload)
            )
            return self.connection.send_reply(event.id, InRoom(offset - room, len(payload)))
        return self.connection.send_reply(event.id, reply, payload, sealed=_may_seal(event))

    def flushed(self) -> None:
        if self._backlog or self.paused or not self._reading:
            self._pump()
        if self._hanging_up and not self.queue:
            self.connection.refuse("the server is shutting down")
            super().fail("the server was closed")

    def fail(self, reason: str) -> None:
        assert self.transport is not None
        peer = self.transport.get_extra_info("peername")
        self._common.complaints.say(peer[0] if peer else "this machine", reason, self.loop.time())
        super().fail(reason)

    def on_lost(self, reason: str) -> None:
        self._backlog.clear()
        self._arena = None
        if self._handshake_timer is not None:
            self._handshake_timer.cancel()

    def _full(self) -> bool:
        return (
            self._running >= self._common.in_flight_max or self._running_bytes >= self._common.bytes_max or self.paused
        )

    def _pump(self) -> None:
        """Start what may be started, then read on only if nothing is left over."""
        while self._backlog and not self._full():
            self._start(self._backlog.popleft())
        self._throttle()

    def _start(self, event: RequestReceived) -> None:
        common = self._common
        try:
            begun = common.service.begin(event.request, event.payload)
            if begun is not None and not isinstance(begun, Later):
                self.enqueue(self._reply_frame(event, *begun))
                return
        except Exception as error:  # noqa: BLE001  as in `_answer`
            self.enqueue(self._failure(event, error))
            return
        self._running += 1
        self._running_bytes += len(event.payload)
        common.last_task += 1
        number = common.last_task
        if begun is None:
            common.tasks[number] = self.loop.create_task(self._answer(number, event))
        else:
            common.tasks[number] = begun.done
            begun.done.add_done_callback(partial(self._settled, number, event, begun.answer))
        if self._full():
            self._throttle()

    def _settled(
        self, number: int, event: RequestReceived, answer: tuple[Reply, Buffer], done: asyncio.Future[None]
    ) -> None:
        del self._common.tasks[number]
        if done.cancelled():
            if self._common.closing:
                self._ended(event)
                return
            error: BaseException | None = asyncio.CancelledError()
        else:
            error = done.exception()
        frame = self._failure(event, error) if error is not None else self.connection.send_reply(event.id, *answer)
        self._reply(event, frame)

    def _throttle(self) -> None:
        wanted = not (self.paused if self._common.closing else self._backlog or self._full())
        if wanted == self._reading or self.lost is not None:
            return
        assert self.transport is not None
        if self.transport.is_closing():
            return
        self._reading = wanted
        if wanted:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()

    def _refuse(self, event: RequestReceived) -> None:
        self.enqueue(self._error_frame(event.id, Unreachable.__name__, _STOPPING))
        self._throttle()

    async def _answer(self, number: int, event: RequestReceived) -> None:
        try:
            reply, payload = await self._common.service.handle(event.request, event.payload)
            frame = self._reply_frame(event, reply, payload)
        except asyncio.CancelledError as error:
            if self._common.closing:
                self._ended(event)
                raise
            frame = self._failure(event, error)
        except Exception as error:  # noqa: BLE001  the root of the request: everything unforeseen is logged there
            frame = self._failure(event, error)
        finally:
            del self._common.tasks[number]
        self._reply(event, frame)

    def _reply(self, event: RequestReceived, frame: Sequence[Payload]) -> None:
        self._ended(event)
        self.enqueue(frame)

    def _ended(self, event: RequestReceived) -> None:
        self._running -= 1
        self._running_bytes -= len(event.payload)

    def _failure(self, event: RequestReceived, error: BaseException) -> Sequence[Payload]:
        if isinstance(error, ObjstoreError):
            return self._error_frame(event.id, _code(error), str(error))
        name = type(event.request).__name__
        if isinstance(error, asyncio.CancelledError):
            text = f"{name} was cut short on the server; try again later"
            return self._error_frame(event.id, "Unavailable", text)
        logger.error("a bug: %s failed", name, exc_info=error)
        return self._error_frame(event.id, "ObjstoreError", f"{name} failed by a bug; the log of the server says more")

    def _error_frame(self, id: int, code: str, text: str) -> Sequence[Payload]:
        return self.connection.send_reply(id, ErrorReply(code, text[:_ERROR_TEXT_MAX]))


def _may_seal(event: RequestReceived) -> bool:
    """Who does not say so may not know such frames."""
    return isinstance(event.request, Named) and event.request.sealed


def _code(error: ObjstoreError) -> str:
    """The nearest class that the other side knows."""
    return next(cls.__name__ for cls in type(error).__mro__ if cls.__name__ in CODES)
