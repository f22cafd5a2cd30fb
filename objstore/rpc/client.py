"""The client side of RPC: one pipelined connection per address, made when it is first needed; by the local socket of a
process on this machine where it has one (`sockets`). To another machine shards have two more, one for each way: they
fill a network for a second or more, and behind them rounds on registers would be late, a node that is asked whether it
lives would seem dead, and the few bytes that ask for a shard, or say that one is stored, would wait for megabytes.

A call is one entry in the table of its connection: no task, no timer of its own (a connection has one timer, set
to its earliest deadline). Nothing is retried here; whoever calls knows whether a repetition is safe.

Invariants: every call ends, by its deadline at the latest, or GRACE_S after it where shards queue on a full network;
when a connection breaks all its calls end at once; a reply that comes after its call has ended is dropped, and the
connection goes on; a request that has not left when its time is over never does, unless it lies in shared memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
from collections import deque
from functools import partial
from math import inf
from typing import Final, cast

from objstore.model.buffers import fresh_buffer
from objstore.model.errors import CODES, DeadlineExceeded, ObjstoreError, Overloaded, Unreachable
from objstore.model.limits import CONNECT_TIMEOUT_S, KIB
from objstore.ports import BLOCK, Told
from objstore.rpc import arena
from objstore.rpc.link import Link, keep_freed_blocks
from objstore.rpc.sockets import connect_locally, flow_of, is_local, split_address
from objstore.wire.connection import NONCE_BYTES, Connection, Established, Event, NotUnderstood, ReplyReceived, Side
from objstore.wire.frames import Buffer, id_of
from objstore.wire.messages import ErrorReply, InRoom, Named, Ok, Reply, Request, Shared

BULK_BYTES_MIN: Final = 32 * KIB  # of a shard in one message, from which on it takes a connection for shards
LOOK_S: Final = 0.5  # between looks at whether they queue there
QUEUED_S: Final = 3.0  # for so long after such a look none is late,
GRACE_S: Final = 20.0  # unless it is so long over its deadline
CALLS_MAX: Final = 16_384  # waiting on one connection
_TIMER_SLACK_S: Final = 0.001  # timers of some loops fire up to a millisecond early
_OFFER_S: Final = 60.0  # nobody waits for it

logger = logging.getLogger(__name__)

_Answer = tuple[Reply, bytes | memoryview]


class TcpTransport:
    """Implements ports.Transport. Belongs to one event loop.

    `cluster_id` may be "" and set later, when it is known; it takes effect with the next connection.
    """

    def __init__(
        self,
        secret: bytes,
        cluster_id: str,
        *,
        connect_timeout_s: float = CONNECT_TIMEOUT_S,
        calls_max: int = CALLS_MAX,
    ) -> None:
        self.cluster_id = cluster_id
        self._secret = secret
        self._connect_timeout_s = connect_timeout_s
        self._calls_max = calls_max
        self._links: dict[str, _ClientLink] = {}  # by lane; those that can take calls
        self._attempts: dict[str, asyncio.Task[_ClientLink | Unreachable]] = {}
        self._waiting: set[asyncio.Task[None]] = set()  # requests of `send` for whom a connection is being made
        self._closed = False
        keep_freed_blocks()

    async def call(
        self, address: str, request: Request, payload: Buffer = b"", *, timeout_s: float
    ) -> tuple[Reply, bytes | memoryview]:
        """See ports.Transport. The bytes of `payload` must not be changed any more, even after an error."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        lane = _lane(address, request, payload)
        link = self._links.get(lane) or await self._connect(lane, deadline)
        return await link.start(request, payload, deadline)

    def send(self, address: str, request: Request, payload: Buffer, *, timeout_s: float, told: Told) -> None:
        """See ports.Transport."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        lane = _lane(address, request, payload)
        link = self._links.get(lane)
        if link is None:
            waiting = loop.create_task(self._send_later(lane, request, payload, deadline, told))
            self._waiting.add(waiting)
            waiting.add_done_callback(self._waiting.discard)
            return
        try:
            link.send(request, payload, deadline, told)
        except ObjstoreError as error:
            loop.call_soon(told, error, b"")

    async def _send_later(self, lane: str, request: Request, payload: Buffer, deadline: float, told: Told) -> None:
        """To whom there is no connection yet."""
        try:
            (await self._connect(lane, deadline)).send(request, payload, deadline, told)
        except ObjstoreError as error:
            told(error, b"")

    def buffer_for(self, address: str, length: int, offset: int) -> memoryview:
        """See ports.Transport."""
        link = self._links.get(address)
        return (link.shared(length, offset % BLOCK) if link else None) or memoryview(fresh_buffer(length))

    def connected(self, address: str) -> bool:
        """Is there a live connection to this address now? (For displays: it may break before the next call.)"""
        return address in self._links

    async def close(self) -> None:
        """Break every connection. Waiting calls, and later ones, end with Unreachable."""
        self._closed = True
        attempts = list(self._attempts.values())
        links = list(self._links.values())
        for attempt in attempts:
            attempt.cancel()
        for link in links:
            link.abort("this side was closed")
        await asyncio.gather(*attempts, *(link.ended for link in links), return_exceptions=True)

    async def _connect(self, lane: str, deadline: float) -> _ClientLink:
        """A new connection, by an attempt that all calls in this lane share."""
        address, _, _ = lane.partition(" ")
        if self._closed:
            raise Unreachable(f"{address} was not asked: this side was closed")
        loop = asyncio.get_running_loop()
        attempt = self._attempts.get(lane)
        if attempt is None:
            attempt = self._attempts[lane] = loop.create_task(self._attempt(lane, address))
        await asyncio.wait((attempt,), timeout=max(0.0, deadline - loop.time()))
        if not attempt.done():
            raise DeadlineExceeded(f"{address}: no connection before the deadline of this call")
        if attempt.cancelled():
            raise Unreachable(f"{address} was not asked: this side was closed")
        outcome = attempt.result()
        if isinstance(outcome, Unreachable):
            raise Unreachable(str(outcome))  # one exception object per call
        return outcome

    async def _attempt(self, lane: str, address: str) -> _ClientLink | Unreachable:
        try:
            async with asyncio.timeout(self._connect_timeout_s):
                return await self._open(lane, address, connect_locally(address))
        except TimeoutError:
            return Unreachable(f"{address}: no answer within {self._connect_timeout_s:g} s of connecting")
        except OSError as error:
            # asyncio puts the address once more where others have the reason
            why = os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror or error
            return Unreachable(f"{address}: no connection ({why})")
        except ObjstoreError as error:
            return Unreachable(str(error))
        finally:
            del self._attempts[lane]

    async def _open(self, lane: str, address: str, sock: socket.socket | None) -> _ClientLink:
        """By TCP, or over the connected `sock`."""
        loop = asyncio.get_running_loop()
        host, port = split_address(address)
        connection = Connection(Side.CLIENT, self._secret, self.cluster_id, os.urandom(NONCE_BYTES))
        kind = _ClientLink if lane == address else _ShardLink
        link = kind(lane, connection, self._links, self._calls_max, is_local=sock is not None)
        try:
            if sock is not None:
                await loop.create_unix_connection(lambda: link, sock=sock)
            else:
                await loop.create_connection(lambda: link, host, port)
            await link.established
        finally:
            if not link.connection.is_open:
                link.abort("the attempt to connect was given up")
        return link


def _lane(address: str, request: Request, payload: Buffer) -> str:
    """The name of a connection: the address, and after a space the way of its shards."""
    has_shard = type(request) is Named and request.sealed and (request.answer_bytes or len(payload)) >= BULK_BYTES_MIN
    return f"{address} {'out' if payload else 'in'}" if has_shard and not is_local(address) else address


class _ClientLink(Link):
    """A connection and the calls that wait on it. It is in `links` exactly while it can take calls."""

    def __init__(
        self, lane: str, connection: Connection, links: dict[str, _ClientLink], calls_max: int, *, is_local: bool
    ) -> None:
        super().__init__(connection)
        self.established: asyncio.Future[None] = self.loop.create_future()
        self._lane = lane
        self._address, _, self._way = lane.partition(" ")
        self._links = links
        self._calls_max = calls_max
        self._calls: dict[int, tuple[Told, float]] = {}  # by request id, with the deadline
        self._last_id = 0
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._may_offer = is_local and arena.IS_POSSIBLE  # once, when there is first a use for it
        self._arena: arena.Arena | None = None  # that the server has
        self._lent: dict[int, memoryview] = {}  # by request id: places in it that the server may be using (INV-31)

    def shared(self, length: int, lead: int = 0) -> memoryview | None:
        """As `Arena.take`; None also where that is not worth it, or not to be had yet."""
        if length < arena.BYTES_MIN:
            return None
        if self._may_offer:
            self._may_offer = False
            with contextlib.suppress(OSError):
                self._offer(arena.Arena())
        return self._arena.take(length, lead) if self._arena else None

    def _offer(self, memory: arena.Arena) -> None:
        def told(reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
            if isinstance(reply, Ok):
                self._arena = memory
                return
            memory.close()
            if self.lost is None:
                logger.info(
                    "%s shares no memory with this process, so large objects take more CPU (%s). That needs the same "
                    "release, user and PID namespace for both.",
                    self._address,
                    reply,
                )

        try:
            self.send(memory.offer, b"", self.loop.time() + _OFFER_S, told)
        except ObjstoreError as error:
            told(error, b"")

    def _place_for(self, request: Named, payload: Buffer) -> tuple[memoryview, int] | None:
        """In the arena, with its offset: the payload, or room for the answer."""
        if request.answer_bytes:
            place = self.shared(request.answer_bytes + 2 * BLOCK) if request.answer_bytes >= arena.BYTES_MIN else None
        elif self._arena is not None and payload and (offset := self._arena.offset_of(payload)) is not None:
            return memoryview(payload), offset
        elif (place := self.shared(len(payload))) is not None:
            place[:] = payload
        return None if place is None or self._arena is None else (place, self._arena.offset_of(place) or 0)

    def start(self, request: Request, payload: Buffer, deadline: float) -> asyncio.Future[_Answer]:
        """Queue a request; the future ends with its answer. It is not sent any more if the future ended before."""
        future: asyncio.Future[_Answer] = self.loop.create_future()
        self.send(request, payload, deadline, partial(_end, future), future)
        return future

    def send(
        self,
        request: Request,
        payload: Buffer,
        deadline: float,
        told: Told,
        owner: asyncio.Future[_Answer] | None = None,
    ) -> None:
        """Queue a request; `told` hears what becomes of it, unless this raises."""
        if self.lost is not None:
            raise Unreachable(f"{self._address}: {self.lost}")
        if len(self._calls) >= self._calls_max:
            raise Overloaded(f"{self._address}: {self._calls_max} calls are waiting already; try again later")
        found = self._place_for(request, payload) if type(request) is Named and request.sealed else None
        self._last_id += 1
        if found is None:
            frame = self.connection.send_request(self._last_id, request, payload)
        else:
            assert isinstance(request, Named)
            place, offset = found
            frame = self.connection.send_request(self._last_id, Shared(request, offset, len(place)))
            self._lent[self._last_id], owner = place, None  # sent in any case: only its answer gives the place back
        self._calls[self._last_id] = (told, deadline)
        if deadline < self._timer_at:
            self._set_timer(deadline)
        self.enqueue(frame, owner)

    def received(self, event: Event) -> None:
        if isinstance(event, ReplyReceived):
            told, _ = self._calls.pop(event.id, _NOBODY)
            reply, place = event.reply, self._lent.pop(event.id, None)
            if isinstance(reply, ErrorReply):
                told(CODES.get(reply.code, ObjstoreError)(reply.text), b"")
            elif place is not None and isinstance(reply, InRoom):
                told(Ok(), place[reply.offset : reply.offset + reply.length])
            else:
                told(reply, event.payload)
        elif isinstance(event, Established):
            self._links[self._lane] = self
            self.established.set_result(None)
        else:
            assert isinstance(event, NotUnderstood)
            told, _ = self._calls.pop(event.id, _NOBODY)
            self._lent.pop(event.id, None)
            told(Unreachable(f"{self._address}: the answer is {event.reason}"), b"")

    def on_lost(self, reason: str) -> None:
        if self._links.get(self._lane) is self:
            del self._links[self._lane]
        if self._timer is not None:
            self._timer.cancel()
        if self._arena is not None:
            self._arena.close()
        self._arena, self._lent = None, {}
        if not self.established.done():
            self.established.set_exception(Unreachable(f"{self._address}: {reason}"))
            self.established.exception()  # nobody may be waiting for it
        calls, self._calls = self._calls, {}
        for told, _ in calls.values():
            told(Unreachable(f"{self._address}: {reason} before the answer came"), b"")

    def _set_timer(self, at: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = at
        self._timer = self.loop.call_at(at, self._expire)

    def _expire(self) -> None:
        self._timer, self._timer_at = None, inf
        now = self.loop.time() + _TIMER_SLACK_S
        for id in [id for id, (_, deadline) in self._calls.items() if self._due(deadline) <= now]:
            told, _ = self._calls.pop(id)
            told(DeadlineExceeded(f"{self._address}: no answer before the deadline of this call"), b"")
        if self.paused:  # who does not read would find all of them later, and they would take memory until then
            wanted = self._calls.keys() | self._lent.keys()
            self.queue = deque([one for one in self.queue if id_of(cast(bytes, one[0][0])) in wanted])
        if self._calls:
            self._set_timer(self._due(min(deadline for _, deadline in self._calls.values())))

    def _due(self, deadline: float) -> float:
        return deadline


class _ShardLink(_ClientLink):
    """Beside a hundred downloads a connection gets a hundredth of a full network, however little is sent on it. Shards
    that queue there are not late; to give them up would waste what has arrived, and send it again the same way.

    So they have more time while their bytes are seen to move and a call has waited from one look to the next, here and
    at another node too: one that is slow alone is better gone round. To one that is cut off nothing moves, and to one
    that hangs only until its buffers are full."""

    _passed: int | None = None  # bytes, at the last look; None: no others were under way
    _looked_id = 0  # of the last call before that look
    _queued_until = _spared_until = 0.0  # by the clock of the loop

    def _set_timer(self, at: float) -> None:
        super()._set_timer(min(at, self.loop.time() + LOOK_S))

    def _expire(self) -> None:
        now, before, self._passed = self.loop.time(), self._passed, self._look()
        has_waited, self._looked_id = min(self._calls, default=inf) <= self._looked_id, self._last_id
        if has_waited and before is not None and self._passed is not None and self._passed > before:
            self._queued_until = now + QUEUED_S
            others = [link for link in self._links.values() if link._address != self._address]
            if any([isinstance(link, _ShardLink) and now < link._queued_until for link in others]):
                self._spared_until = self._queued_until
        super()._expire()

    def _look(self) -> int | None:
        assert self.transport is not None
        flow = flow_of(self.transport.get_extra_info("socket"))
        if self._way == "in":
            return flow.received if self.connection.mid_frame else None
        return flow.delivered if flow.is_sending else None

    def _due(self, deadline: float) -> float:
        return max(deadline, min(self._spared_until, deadline + GRACE_S))


def _end(future: asyncio.Future[_Answer], reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
    if future.done():
        return  # the caller has given up
    if isinstance(reply, ObjstoreError):
        future.set_exception(reply)
    else:
        future.set_result((reply, payload))


def _nobody(reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
    """The call has ended before."""


_NOBODY: Final = (_nobody, 0.0)
