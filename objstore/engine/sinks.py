"""Where the windows of one shard go: a node, or whoever stands in for it.

A small shard is kept until it is stored, so that it can be offered to one node after the other. A large one leaves as
it comes; when its node fails it is given up, and made anew from the others at the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

import msgspec

from objstore.engine.peers import Peers
from objstore.engine.placing import Placer
from objstore.engine.tasks import Bell
from objstore.model.errors import DeadlineExceeded, ObjstoreError, QuorumLost
from objstore.model.ids import NodeId
from objstore.model.manifest import FragmentId
from objstore.ports import Buffer
from objstore.wire.messages import FragAbort, FragCommit, FragOpen, FragOpened, FragPut, FragWrite, Reply, Request

WINDOWS_QUEUED = 1  # per shard: bounds a request's memory to a few windows
PUT_TIMEOUT_S = 3.0
OPEN_TIMEOUT_S = 2.0
OPENING_S = 3.0  # for one stream to find a node that takes it
COMMIT_TIMEOUT_S = 10.0
SILENT_S_MAX = 30.0  # between two messages of a stream


class Busy:
    """The sinks of one segment that its writer has to wait for."""

    def __init__(self) -> None:
        self.sinks: set[int] = set()  # by shard
        self._bell = Bell()

    def end(self, shard: int) -> None:
        self.sinks.discard(shard)
        if not self.sinks:
            self._bell.ring()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Until there is none, or that long."""
        if self.sinks:
            await self._bell.wait(timeout_s)


class Route(msgspec.Struct, frozen=True):
    """What the sinks of one segment share."""

    peers: Peers
    placer: Placer
    partition: int
    busy: Busy
    took_s: dict[NodeId, float]  # for how long each node was waited for, unless it refused

    def waited(self, node: NodeId, since: float, error: ObjstoreError | None = None) -> None:
        """`since`: by the clock of the loop."""
        before_s = self.took_s.pop(node, 0.0)
        if error is None or isinstance(error, DeadlineExceeded):
            self.took_s[node] = before_s + asyncio.get_running_loop().time() - since


class Sink:
    """Where the windows of one shard go. `length`: of the whole envelope."""

    prefix = b""  # what the buffer of the first window begins with
    gave_up = False  # it will not take another window
    asked: NodeId | None = None  # whose answer is waited for

    def __init__(self, route: Route, fragment: FragmentId, length: int) -> None:
        self._route = route
        self._fragment = fragment
        self._length = length
        self._buffered = 0  # where in the envelope the next buffer begins
        self.node: NodeId | None = route.placer.first(fragment.shard)
        self.error: ObjstoreError | None = None if self.node else route.placer.why_none()  # the last one

    def buffer(self, length: int) -> memoryview:
        """For the next window."""
        offset, self._buffered = self._buffered, self._buffered + length
        return self._route.peers.buffer_for(self.node, length, offset)

    def put(self, window: memoryview) -> None:
        """It is `busy` while it holds too many."""
        raise NotImplementedError

    def drain(self) -> None:
        """It is `busy` until it holds no window that could be sent."""

    def finish(self) -> None:
        """That was all. It is `busy` until the shard is durable, or no node is left for it."""
        raise NotImplementedError

    @property
    def is_durable(self) -> bool:
        """On `node`."""
        raise NotImplementedError

    def leave(self) -> None:
        """Whoever is `asked` counts as failed now."""
        raise NotImplementedError

    def stop(self) -> None:
        """It asks nobody any more, and is not durable unless it is by now. Nodes drop what they have begun."""
        raise NotImplementedError


class OneShot(Sink):
    """Keeps the whole small envelope, so that it can be offered to one node after the other. It needs no task."""

    is_durable = False

    def __init__(self, route: Route, fragment: FragmentId, header: bytes, length: int) -> None:
        super().__init__(route, fragment, length)
        self.prefix = header
        self._request = FragPut(route.partition, fragment.pack())
        self._envelope: Buffer = b""
        self._sent_at = 0.0

    def put(self, window: memoryview) -> None:
        self._envelope = b"".join((self._envelope, window)) if self._envelope else window

    def finish(self) -> None:
        assert len(self._envelope) == self._length
        self._route.busy.sinks.add(self._fragment.shard)
        self._send()

    def _send(self) -> None:
        self.asked, self._sent_at = self.node, asyncio.get_running_loop().time()
        if self.node is None:
            self._route.busy.end(self._fragment.shard)
        else:
            self._route.peers.send(self.node, self._request, self._envelope, self._told, timeout_s=PUT_TIMEOUT_S)

    def _told(self, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview = b"") -> None:
        if node != self.asked:  # it was left, and is never asked again
            return
        if isinstance(reply, ObjstoreError):
            self._route.waited(node, self._sent_at, reply)
            self.error, self.node = reply, self._route.placer.after_failure(node)
            self._send()
        else:
            self._route.waited(node, self._sent_at)
            self.asked, self.is_durable = None, True
            self._route.busy.end(self._fragment.shard)

    def leave(self) -> None:
        if self.asked is not None:
            self._told(self.asked, _silent(self.asked))

    def stop(self) -> None:
        self.asked = None

    async def offer(self, node: NodeId) -> None:
        """A second chance: store the envelope on this node, or raise why not."""
        await self._route.peers.call(node, self._request, self._envelope, timeout_s=PUT_TIMEOUT_S)


class Stream(Sink):
    """Sends windows as they come; a node that fails is given up and the shard is rebuilt at the end."""

    def __init__(self, route: Route, fragment: FragmentId, header: bytes, length: int) -> None:
        super().__init__(route, fragment, length)
        self._header = header
        self._buffered = len(header)
        self._queue: asyncio.Queue[memoryview | None] = asyncio.Queue()
        self._stream: int | None = None
        self._is_finishing = self._is_draining = False
        self._unsent = 0  # windows that were put, and not answered yet
        self._waiting: asyncio.Timeout | None = None
        self._pump: asyncio.Task[bool] | None = asyncio.create_task(self._run())  # None: it was stopped

    def put(self, window: memoryview) -> None:
        if not self.gave_up:
            self._queue.put_nowait(window)
            self._unsent, self._is_draining = self._unsent + 1, False
            if self._queue.qsize() > WINDOWS_QUEUED:
                self._route.busy.sinks.add(self._fragment.shard)

    def drain(self) -> None:
        if self._unsent and not self.gave_up:
            self._is_draining = True
            self._route.busy.sinks.add(self._fragment.shard)

    def finish(self) -> None:
        if not self.gave_up:
            self._is_finishing = True
            self._queue.put_nowait(None)
            self._route.busy.sinks.add(self._fragment.shard)

    @property
    def is_durable(self) -> bool:
        """Raises what was not foreseen."""
        return self._pump is not None and self._pump.done() and self._pump.result()

    def leave(self) -> None:
        if self._waiting is not None:
            self._waiting.reschedule(0.0)

    def stop(self) -> None:
        """A task that was cancelled holds its frames, and these this sink and a window: that would be a cycle."""
        if self._pump is not None and self._pump.cancel():
            self._pump = None

    async def _ask(self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float) -> None:
        await self._wait_for(node, self._route.peers.call(node, request, payload, timeout_s=timeout_s))

    async def _wait_for(self, node: NodeId, call: Awaitable[object]) -> None:
        """Until `leave`."""
        self.asked, since = node, asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(None) as self._waiting:
                await call
        except TimeoutError:
            self._route.waited(node, since)
            raise _silent(node) from None
        except ObjstoreError as error:
            self._route.waited(node, since, error)
            raise
        finally:
            self.asked = self._waiting = None
        self._route.waited(node, since)

    async def _run(self) -> bool:
        try:
            await self._send_all()
        except ObjstoreError as error:
            self.error = error
            return False
        finally:
            self.gave_up = True  # if that was not the end, the writer goes on without this shard
            self._queue = asyncio.Queue()
            self._let_go()
            self._route.busy.end(self._fragment.shard)
        return True

    async def _next(self) -> memoryview | None:
        window = await self._queue.get()
        if not (self._is_finishing or self._is_draining):
            self._route.busy.end(self._fragment.shard)
        return window

    async def _next_or_empty(self) -> memoryview | None:
        """A slow client takes longer for a window than a node keeps a silent stream."""
        try:
            async with asyncio.timeout(SILENT_S_MAX):
                return await self._next()
        except TimeoutError:
            return memoryview(b"")

    async def _send_all(self) -> None:
        await self._open_somewhere()
        assert self.node is not None and self._stream is not None
        offset = len(self._header)
        while (window := await self._next_or_empty()) is not None:
            await self._ask(self.node, FragWrite(self._stream, offset), window, timeout_s=PUT_TIMEOUT_S)
            offset += len(window)
            self._unsent -= bool(window)
            if self._is_draining and not self._unsent:
                self._is_draining = False
                self._route.busy.end(self._fragment.shard)
            del window  # its writer may stand in line for long
        assert offset == self._length
        await self._ask(self.node, FragCommit(self._stream), timeout_s=COMMIT_TIMEOUT_S)
        self._stream = None

    async def _open_somewhere(self) -> None:
        """On the shard's own node or on a stand-in; raises why it could not be."""
        loop = asyncio.get_running_loop()
        until = loop.time() + OPENING_S
        while self.node is not None and (left_s := until - loop.time()) > 0:
            try:
                await self._open(self.node, min(OPEN_TIMEOUT_S, left_s))
                return
            except ObjstoreError as error:
                self._let_go()
                self.error = error
                self.node = self._route.placer.after_failure(self.node)
        raise self.error or QuorumLost("no node is left for this shard")

    async def _open(self, node: NodeId, timeout_s: float) -> None:
        await self._wait_for(node, self._begin(node, timeout_s))
        assert self._stream is not None
        await self._ask(node, FragWrite(self._stream, 0), self._header, timeout_s=timeout_s)

    async def _begin(self, node: NodeId, timeout_s: float) -> None:
        """The answer is heard also when nobody waits for it any more: the node has set the whole shard's room aside."""
        answer: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        errors: list[ObjstoreError] = []

        def told(node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
            if isinstance(reply, ObjstoreError):
                errors.append(reply)
            else:
                assert isinstance(reply, FragOpened), reply
                if answer.cancelled():
                    _abort(self._route.peers, node, reply.stream)
                else:
                    self._stream = reply.stream
            if not answer.cancelled():
                answer.set_result(None)

        request = FragOpen(self._route.partition, self._fragment.pack(), self._length)
        self._route.peers.send(node, request, b"", told, timeout_s=timeout_s)
        await answer
        if errors:
            raise errors.pop()

    def _let_go(self) -> None:
        """Of a stream that was not committed."""
        stream, self._stream = self._stream, None
        if stream is not None and self.node is not None:
            _abort(self._route.peers, self.node, stream)


def _abort(peers: Peers, node: NodeId, stream: int) -> None:
    """Best effort: after minutes the node forgets the stream by itself."""
    peers.send(node, FragAbort(stream), b"", lambda *_: None, timeout_s=OPEN_TIMEOUT_S)


def _silent(node: NodeId) -> DeadlineExceeded:
    return DeadlineExceeded(f"node {node} is silent")
