"""Where the windows of one shard go: a node, or whoever stands in for it.

A small shard is kept until it is stored, so that it can be offered to one node after the other. A large one leaves as
it comes; when its node fails it is given up, and made anew from the others at the end.
"""

from __future__ import annotations

import asyncio

from objstore.engine.peers import Peers
from objstore.engine.placing import Placer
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


class Sink:
    """Where the windows of one shard go. `error` is the last reason why a node did not take it."""

    has_prefix = False  # the buffer of the first window begins with the header

    def __init__(
        self, peers: Peers, placer: Placer, partition: int, fragment: FragmentId, header: bytes, length: int
    ) -> None:
        self._peers = peers
        self._placer = placer
        self._partition = partition
        self._fragment = fragment
        self._header = header
        self.prefix = header if self.has_prefix else b""
        self._length = length  # of the whole envelope
        self.node: NodeId | None = placer.first(fragment.shard)
        self.error: ObjstoreError | None = None if self.node else placer.why_none()
        self._buffered = len(header) - len(self.prefix)  # where in it the next buffer begins
        self.gave_up = False  # it will not take another window
        self.asked: NodeId | None = None  # whose answer is waited for
        self._waiting: asyncio.Timeout | None = None

    async def _ask(self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float) -> Reply:
        """As `Peers.call`, until `leave`."""
        self.asked = node
        try:
            async with asyncio.timeout(None) as self._waiting:
                reply, _ = await self._peers.call(node, request, payload, timeout_s=timeout_s)
                return reply
        except TimeoutError:
            raise DeadlineExceeded(f"node {node} is silent") from None
        finally:
            self.asked = self._waiting = None

    def buffer(self, length: int) -> memoryview:
        """For the next window."""
        offset, self._buffered = self._buffered, self._buffered + length
        return self._peers.buffer_for(self.node, length, offset)

    def leave(self) -> None:
        """Whoever is `asked` counts as failed now."""
        if self._waiting is not None:
            self._waiting.reschedule(0.0)

    @property
    def is_full(self) -> bool:
        """`put` would wait."""
        return False

    async def put(self, window: memoryview) -> None:
        raise NotImplementedError

    async def finish(self) -> bool:
        """True once the shard is durable on `node`."""
        raise NotImplementedError

    async def close(self) -> None:
        return None


class OneShot(Sink):
    """Keeps the whole small envelope, so that it can be offered to one node after the other."""

    has_prefix = True

    def __init__(
        self, peers: Peers, placer: Placer, partition: int, fragment: FragmentId, header: bytes, length: int
    ) -> None:
        super().__init__(peers, placer, partition, fragment, header, length)
        self._pieces: list[memoryview] = []

    async def put(self, window: memoryview) -> None:
        self._pieces.append(window)

    async def finish(self) -> bool:
        while self.node is not None:
            try:
                await self.offer(self.node)
            except ObjstoreError as error:
                self.error = error
                self.node = self._placer.after_failure(self.node)
            else:
                return True
        return False

    async def offer(self, node: NodeId) -> None:
        """Store the envelope on this node, or raise why not."""
        envelope = self._pieces[0] if len(self._pieces) == 1 else b"".join(self._pieces)
        assert len(envelope) == self._length
        request = FragPut(self._partition, self._fragment.pack())
        await self._ask(node, request, envelope, timeout_s=PUT_TIMEOUT_S)


class Stream(Sink):
    """Sends windows as they come; a node that fails is given up and the shard is rebuilt at the end."""

    def __init__(
        self, peers: Peers, placer: Placer, partition: int, fragment: FragmentId, header: bytes, length: int
    ) -> None:
        super().__init__(peers, placer, partition, fragment, header, length)
        self._queue: asyncio.Queue[memoryview | None] = asyncio.Queue(WINDOWS_QUEUED)
        self._stream: int | None = None
        self._ended = False  # the last window has been taken from the queue
        self._pump = asyncio.create_task(self._run())

    async def put(self, window: memoryview) -> None:
        await self._queue.put(window)

    @property
    def is_full(self) -> bool:
        return self._queue.full()

    async def finish(self) -> bool:
        await self._queue.put(None)
        return await self._pump

    async def _run(self) -> bool:
        try:
            await self._send_all()
        except ObjstoreError as error:
            self.error = error
        else:
            return True
        self.gave_up = True
        while not self._ended:
            await self._next()  # given up: let the writer go on without this shard
        return False

    async def _next(self) -> memoryview | None:
        window = await self._queue.get()
        self._ended = window is None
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
        assert offset == self._length
        await self._ask(self.node, FragCommit(self._stream), timeout_s=COMMIT_TIMEOUT_S)
        self._stream = None

    async def _open_somewhere(self) -> None:
        """On the shard's own node or on a stand-in; raises why it could not be."""
        loop = asyncio.get_running_loop()
        until = loop.time() + OPENING_S
        while self.node is not None and (left_s := until - loop.time()) > 0:
            try:
                self._stream = await self._open(self.node, min(OPEN_TIMEOUT_S, left_s))
                return
            except ObjstoreError as error:
                self.error = error
                self.node = self._placer.after_failure(self.node)
        raise self.error or QuorumLost("no node is left for this shard")

    async def _open(self, node: NodeId, timeout_s: float) -> int:
        request = FragOpen(self._partition, self._fragment.pack(), self._length)
        reply = await self._ask(node, request, timeout_s=timeout_s)
        assert isinstance(reply, FragOpened), reply
        await self._ask(node, FragWrite(reply.stream, 0), self._header, timeout_s=timeout_s)
        return reply.stream

    async def close(self) -> None:
        if not self._pump.done():
            self._pump.cancel()
            await asyncio.gather(self._pump, return_exceptions=True)
        if self._stream is not None and self.node is not None and self._peers.is_up(self.node):
            try:
                await self._peers.call(self.node, FragAbort(self._stream), timeout_s=OPEN_TIMEOUT_S)
            except ObjstoreError:
                return  # the node forgets the stream by itself
