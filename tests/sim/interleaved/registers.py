"""Registers and blobs in memory as one gateway reaches them: each call takes its time, and some get no answer."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from contextvars import ContextVar
from random import Random

from objstore.engine.admission import Admission
from objstore.engine.exact import ExactReader
from objstore.engine.listing import Rows
from objstore.engine.scattering import BlobLabel
from objstore.model.errors import QuorumLost
from objstore.model.ids import BlobId, BucketId
from objstore.model.manifest import BlobRef
from objstore.model.records import RegisterKey, Space, Value
from objstore.ports import Buffer
from objstore.register.change import Change
from tests.s3.memory_engine import MemoryBlobs, MemoryRegisters
from tests.sim.interleaved.steps import KEYS

DELAYS_S = (0.0, 0.001, 0.005)
STALLS = 0.03  # so many calls in one take very long
STALL_S = (0.5, 3.0)
LOST = 0.01  # so many changes in one are not made, and as many are made without an answer

_calls_left: ContextVar[list[int] | None] = ContextVar("calls_left", default=None)


@contextlib.contextmanager
def cut_off_after(calls: int | None) -> Iterator[None]:
    """An operation that runs in this reaches no register after so many calls, as if its gateway had died."""
    token = _calls_left.set(None if calls is None else [calls])
    try:
        yield
    finally:
        _calls_left.reset(token)


class DistantRegisters:
    """As `Registers`, of one gateway."""

    ended_at = float("inf")  # nothing is seen without waiting, so no look is shared
    still = None

    def __init__(self, near: MemoryRegisters, random: Random) -> None:
        self.near = near
        self.admission = Admission()
        self.faulty = False
        self._random = random

    async def pause(self) -> None:
        stalls = self._random.random() < STALLS
        await asyncio.sleep(self._random.uniform(*STALL_S) if stalls else self._random.choice(DELAYS_S))

    def peek(self, key: RegisterKey) -> None:
        """Every read has to wait."""

    def is_absent(self, key: RegisterKey) -> bool:
        return False

    async def read_all(self, keys: Sequence[RegisterKey], *, with_data: bool = False) -> list[Value]:
        return await asyncio.gather(*[self.read(key, with_data=with_data) for key in keys])

    async def read(self, key: RegisterKey, *, with_data: bool = False) -> Value:
        await self._call()
        value = await self.near.read(key)
        await self.pause()
        return value

    async def change(
        self, key: RegisterKey, change: Change, *, op: bytes | None = None, born: int | None = None
    ) -> bytes:
        await self._call()
        self._perhaps_lost()
        try:
            return await self.near.change(key, change, op=op, born=born)
        finally:
            await self.pause()
            self._perhaps_lost()

    def id_ms(self) -> int:
        return self.near.id_ms()

    def scan(
        self,
        bucket: BucketId,
        space: Space,
        *,
        start: bytes = b"",
        end: bytes = b"",
        expect: int = 0,
        rollup: object = None,
    ) -> _SlowScan:
        return _SlowScan(self, bucket, space, start, end)

    async def scan_all(
        self, bucket: BucketId, space: Space, *, start: bytes = b"", end: bytes = b"", limit: int | None = None
    ) -> list[tuple[bytes, bytes]]:
        scan = self.scan(bucket, space, start=start, end=end)
        found: list[tuple[bytes, bytes]] = []
        while (limit is None or len(found) < limit) and (pair := await scan.next()) is not None:
            found.append(pair)
        return found

    async def _call(self) -> None:
        left = _calls_left.get()
        if left is not None and self.faulty:
            left[0] -= 1
            if left[0] < 0:
                raise QuorumLost("this gateway reaches nothing any more")
        await self.pause()

    def _perhaps_lost(self) -> None:
        if self.faulty and self._random.random() < LOST:
            raise QuorumLost("a message was lost")


class _SlowScan:
    """Comes to one name after the other, also to those without an object: it sees no single moment."""

    def __init__(self, registers: DistantRegisters, bucket: BucketId, space: Space, start: bytes, end: bytes) -> None:
        self._registers = registers
        self._bucket, self._space = bucket, space
        self._at, self._end = start, end

    async def next(self) -> tuple[bytes, bytes] | None:
        values = self._registers.near.values
        while True:
            await self._registers.pause()
            names = {key.name for key in values if (key.bucket, key.space) == (self._bucket, self._space)}
            if self._space is Space.OBJECT:
                names.update(key.encode() for key in KEYS)
            name = min((name for name in names if name >= self._at), default=None)
            if name is None or (self._end and name >= self._end):
                return None
            self._at = name + b"\0"
            value = values.get(RegisterKey(self._bucket, self._space, name))
            if value is not None and value.listing:
                return name, value.listing

    async def batch(self) -> Rows:
        pair = await self.next()
        return Rows([], []) if pair is None else Rows([pair[0]], [pair[1]])

    def skip_to(self, name: bytes) -> None:
        self._at = max(self._at, name)


class LabelledBlobs(MemoryBlobs):
    """They know of which object they are, as fragments do, and may be collected while somebody reads."""

    def __init__(self) -> None:
        super().__init__()
        self.labels: dict[BlobId, BlobLabel] = {}

    async def write(
        self, body: ExactReader, size: int, blob: BlobId, label: BlobLabel, *, hashed: bool = True
    ) -> tuple[BlobRef, bytes]:
        self.labels[blob] = label
        return await super().write(body, size, blob, label, hashed=hashed)

    async def read(self, blobs: tuple[BlobRef, ...], offset: int, length: int) -> AsyncIterator[Buffer]:
        try:
            async for buffer in super().read(blobs, offset, length):
                yield buffer
        except KeyError:
            raise QuorumLost("its fragments are gone") from None
