"""Buckets: one register each in the system bucket, and how a bucket is deleted without losing an object.

INV-8: an object whose write was acknowledged is never in a deleted bucket. DeleteBucket marks the bucket, then
looks whether it is empty, then removes it if the mark is still there. A writer commits its object, then reads
the bucket: no mark, then the deleter's look comes after the commit and finds the object; a mark, then the
writer takes it away (its object proves the bucket not empty) and the deleter gives up; gone or another id,
then the write is refused. No clocks are compared. The writer's reads are shared by all writes that wait, or
were committed before they began: that order within one process is told by its monotonic clock.
A rename looks in the same way before the old key lets go of the object (objstore/engine/moving.py): the deleter's look
is not one moment, and could come to the new key too early and to the old one too late.

Uploads die with their bucket, and a refused write leaves its object behind. The change that removes the bucket puts
its id on the name's list of ended ones: that is the proof by which garbage collection takes all of it away
(objstore/repair/endings.py), whoever has the name next.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from typing import Generic, TypeVar

import msgspec

from objstore.engine.many import bodies_of
from objstore.engine.registers import Registers
from objstore.engine.types import BucketEntry, BucketInfo
from objstore.model.errors import BucketAlreadyExists, BucketNotEmpty, NoSuchBucket
from objstore.model.ids import SYSTEM_BUCKET, BucketId, uuid7
from objstore.model.limits import BUCKET_SHARDS
from objstore.model.records import BucketState, ListEntry, RegisterKey, Space, Value, decode, encode
from objstore.ports import Clock, Random
from objstore.register.change import Outcome, body_of

ENABLED = "Enabled"  # of a bucket whose versions are kept
CACHE_S = 2.0  # how long a bucket is taken from memory; commits are checked against the register all the same


@dataclass(slots=True)
class _Known:
    until: float  # monotonic seconds; CACHE_S after the look began that found it so
    state: BucketState
    info: BucketInfo
    raw: bytes | None  # the register that says so: most reads find it again
    answer: asyncio.Future[BucketState | None] | None = None  # of the last look that had nothing to wait for,
    asked_at: float = -inf  # ... and when that began


class Buckets:
    def __init__(self, registers: Registers, clock: Clock, random: Random) -> None:
        self._registers = registers
        self._clock = clock
        self._random = random
        self._cache: dict[str, _Known] = {}
        # Only of those who wait: anybody may ask for any name.
        self._confirmations: dict[str, _Shared[BucketState | None]] = {}

    async def create(
        self, name: str, *, owner: str = "", versioning: str = "", config: Mapping[str, bytes] | None = None
    ) -> BucketInfo:
        now = self._clock.wall_ms()
        id = BucketId(uuid7(now, self._random.bytes(10)))
        new = BucketState(id, now, BUCKET_SHARDS, versioning=versioning, owner=owner, config=dict(config or {}))

        def change(body: bytes) -> Outcome:
            if living(body) is not None:
                raise BucketAlreadyExists(f"bucket {name!r} exists already")
            return _written(msgspec.structs.replace(new, ended=ended_in(body)))

        began = self._clock.monotonic()
        await self._registers.change(bucket_key(name), change)
        self._remember(name, began, new)
        return bucket_info(name, new)

    async def configure(self, name: str, edit: Callable[[BucketState], BucketState]) -> BucketInfo:
        """Change what is configured. `edit` is pure and may raise what a change function may."""

        def change(body: bytes) -> Outcome:
            state = living(body)
            if state is None:
                raise NoSuchBucket(f"bucket {name!r} does not exist")
            after = edit(state)
            assert (after.id, after.created_ms, after.shards) == (state.id, state.created_ms, state.shards)
            return _written(after) if after != state else Outcome()

        await self._registers.change(bucket_key(name), change)
        return bucket_info(name, await self.get(name, fresh=True))

    async def get(self, name: str, *, fresh: bool = False) -> BucketState:
        """NoSuchBucket if there is none. Without `fresh` the answer may be CACHE_S old."""
        known = None if fresh else self.cached(name)
        return known or await self.told(name, self.ask(name))

    def cached(self, name: str) -> BucketState | None:
        """As `get` without `fresh`. None: it would have to be read."""
        known = self._cache.get(name)
        return known.state if known is not None and self._clock.monotonic() < known.until else None

    async def info(self, name: str, *, fresh: bool = True) -> BucketInfo:
        """As `get`, for who is not of the engine."""
        known = None if fresh else self.peek(name)
        return known or bucket_info(name, await self.told(name, self.ask(name)))

    def peek(self, name: str) -> BucketInfo | None:
        """At most CACHE_S old, and the same object for as long as it is unchanged. None: it would have to be read."""
        known, now = self._cache.get(name), self._clock.monotonic()
        if known is not None and now >= known.until:  # of many buckets most are, whenever they are asked for
            value = self._registers.peek(bucket_key(name))
            if value is None:
                return None
            self._learn(name, now, value)
            known = self._cache.get(name)
        return None if known is None else known.info

    def is_current(self, bucket: BucketInfo, since: float = inf) -> bool:
        """True: it is so now, or was at some moment after `since` (see `ask`). False: that cannot be told at once."""
        known = self._cache.get(bucket.name)
        if known is not None and known.until > since + CACHE_S:
            return known.info is bucket
        now, value = self._clock.monotonic(), self._registers.peek(bucket_key(bucket.name))
        if value is None:
            return False
        self._learn(bucket.name, now, value)
        return self.peek(bucket.name) is bucket

    def ask(self, name: str, since: float = inf) -> asyncio.Future[BucketState | None]:
        """For the bucket as it is at some moment from now on, or after `since` (monotonic seconds) if that is past: one
        look then serves all writes that came, or were committed, together. See `told` and `leave`."""
        known = self._cache.get(name)
        if known is not None and known.answer is not None and known.asked_at > since:
            return known.answer
        now = self._clock.monotonic()
        if (value := self._registers.peek(bucket_key(name))) is not None:
            answer: asyncio.Future[BucketState | None] = asyncio.get_running_loop().create_future()
            answer.set_result(self._learn(name, now, value))
            if (known := self._cache.get(name)) is not None:
                known.answer, known.asked_at = answer, now
            return answer
        shared = self._confirmations.get(name)
        if shared is None:
            shared = _Shared(lambda: self._read(name), lambda: self._confirmations.pop(name))
            self._confirmations[name] = shared
        return shared.run()

    async def told(self, name: str, asked: asyncio.Future[BucketState | None]) -> BucketState:
        state = await asked
        if state is None:
            raise NoSuchBucket(f"bucket {name!r} does not exist")
        return state

    async def confirm(self, name: str, bucket: BucketId, *, is_own: bool = False) -> BucketState:
        """After a commit: the bucket must still be the one that was written to. `is_own`: a change by this process has
        made it, or has found it made; so it was there when the last round ended."""
        state = await self.ask(name, self._registers.ended_at if is_own else inf)
        if state is not None and state.id == bucket and state.deleting:
            state = await self._keep(name, bucket)
        if state is None or state.id != bucket:
            self._cache.pop(name, None)
            raise NoSuchBucket(f"bucket {name!r} was deleted while this request ran")
        return state

    async def still(self, name: str, bucket: BucketId) -> None:
        """After a change that no deleter has to see (of an upload): the bucket must still be there."""
        state = await self.ask(name)
        if state is None or state.id != bucket:
            self._cache.pop(name, None)
            raise NoSuchBucket(f"bucket {name!r} was deleted while this request ran")

    async def _keep(self, name: str, bucket: BucketId) -> BucketState | None:
        """Take a deleter's mark away."""
        await self._registers.change(bucket_key(name), lambda body: unmarked(body, bucket))
        return await self._read(name)

    async def delete(self, name: str) -> None:
        """NoSuchBucket, or BucketNotEmpty when an object is in it (open multipart uploads die with it)."""
        token = self._random.bytes(8)

        def mark(body: bytes) -> Outcome:
            state = living(body)
            if state is None:
                raise NoSuchBucket(f"bucket {name!r} does not exist")
            return _written(msgspec.structs.replace(state, deleting=token), state.id)

        bucket = BucketId(await self._registers.change(bucket_key(name), mark))
        if await self._holds_something(bucket):
            await self._keep(name, bucket)
            raise BucketNotEmpty(f"bucket {name!r} is not empty; delete its objects first")

        def remove(body: bytes) -> Outcome:
            state = living(body)
            if state is None or state.id != bucket:
                raise NoSuchBucket(f"bucket {name!r} does not exist")
            if state.deleting != token:
                raise BucketNotEmpty(f"bucket {name!r} is being written to; it was kept")
            return Outcome(b"", encode(nobody((*state.ended, bucket))))

        self._cache.pop(name, None)
        await self._registers.change(bucket_key(name), remove)

    async def _holds_something(self, bucket: BucketId) -> bool:
        scan = self._registers.scan(bucket, Space.OBJECT, expect=1)
        while (pair := await scan.next()) is not None:
            if decode(pair[1], ListEntry).versions:
                return True
        return False

    async def entries(self) -> list[BucketEntry]:
        """All buckets by name. None has to be read for that."""
        found = await self._registers.scan_all(SYSTEM_BUCKET, Space.BUCKET)
        return [BucketEntry(name.decode(), decode(listing, ListEntry).modified_ms) for name, listing in found]

    async def list(self) -> list[BucketInfo]:
        """The same, with all that is configured."""
        names = [entry.name for entry in await self.entries()]
        states = map(living, await bodies_of(self._registers, [bucket_key(name) for name in names], with_data=True))
        return [bucket_info(name, state) for name, state in zip(names, states, strict=True) if state is not None]

    async def _read(self, name: str) -> BucketState | None:
        """It has no data; but only what is read with them is kept, and each write asks for it twice."""
        began = self._clock.monotonic()
        return self._learn(name, began, await self._registers.read(bucket_key(name), with_data=True))

    def _learn(self, name: str, began: float, value: Value) -> BucketState | None:
        known = self._cache.get(name)
        if known is not None and known.raw == value.state:
            known.until = max(known.until, began + CACHE_S)
            return known.state
        state = living(body_of(value))
        self._remember(name, began, state, value.state)
        return state

    def _remember(self, name: str, began: float, state: BucketState | None, raw: bytes | None = None) -> None:
        """An answer is as old as its question: one that comes late must not bring back a policy that was revoked."""
        known, until = self._cache.get(name), began + CACHE_S
        if known is not None and known.until > until:
            return
        if state is None:
            self._cache.pop(name, None)
        else:
            self._cache[name] = _Known(until, state, bucket_info(name, state), raw)


def leave(asked: asyncio.Future[BucketState | None]) -> None:
    """Nobody waits for it any more; an error that it has is nobody's."""
    if not asked.cancel() and not asked.cancelled():
        asked.exception()


def bucket_info(name: str, state: BucketState) -> BucketInfo:
    return BucketInfo(name, state.id, state.created_ms, state.versioning, state.owner, state.config)


def living(body: bytes) -> BucketState | None:
    """The bucket that has the name, from the body of the name's register."""
    state = decode(body, BucketState) if body else None
    return state if state is not None and state.id else None


def ended_in(body: bytes) -> tuple[BucketId, ...]:
    return decode(body, BucketState).ended if body else ()


def nobody(ended: tuple[BucketId, ...]) -> BucketState:
    """A name that no bucket has."""
    return BucketState(BucketId(b""), 0, 0, b"", ended)


def unmarked(body: bytes, bucket: BucketId) -> Outcome:
    """Without the mark of a deleter, if that bucket has one."""
    state = living(body)
    if state is None or state.id != bucket or not state.deleting:
        return Outcome()
    return _written(msgspec.structs.replace(state, deleting=b""))


def without_ended(body: bytes, bucket: BucketId) -> Outcome:
    """Nothing is left of that bucket: forget that it was."""
    if bucket not in ended_in(body):
        return Outcome()
    state = decode(body, BucketState)
    left = msgspec.structs.replace(state, ended=tuple(one for one in state.ended if one != bucket))
    if state.id:
        return _written(left)
    return Outcome(b"", encode(left) if left.ended else b"")


def _written(state: BucketState, result: bytes = b"") -> Outcome:
    return Outcome(result, encode(state), encode(ListEntry(0, "", state.created_ms)))


@lru_cache(1024)  # each write asks twice
def bucket_key(name: str) -> RegisterKey:
    return RegisterKey(SYSTEM_BUCKET, Space.BUCKET, name.encode())


HELD_UP_S = 0.5  # for how long a read of a bucket may keep the next one waiting
T = TypeVar("T")


class _Shared(Generic[T]):
    """Runs one coroutine at a time for all callers; who comes while it runs shares the run after it.

    So every answer comes from a run that began after its caller asked. A run that takes long, as one that fails for
    want of a majority, does not hold up the next: a request would have to wait for two time-outs.
    `ended` is called when nobody waits any more.
    """

    def __init__(self, work: Callable[[], Awaitable[T]], ended: Callable[[], object]) -> None:
        self._work = work
        self._ended = ended
        self._running: asyncio.Task[None] | None = None  # the latest
        self._waiting: list[asyncio.Future[T]] = []  # for the next
        self._patience: asyncio.TimerHandle | None = None

    def run(self) -> asyncio.Future[T]:
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[T] = loop.create_future()
        self._waiting.append(answer)
        if self._running is None:
            self._begin()
        elif self._patience is None:
            self._patience = loop.call_later(HELD_UP_S, self._begin)
        return answer

    def _begin(self) -> None:
        if self._patience is not None:
            self._patience.cancel()
            self._patience = None
        waiting, self._waiting = self._waiting, []
        self._running = asyncio.create_task(self._answer(waiting))

    async def _answer(self, waiting: list[asyncio.Future[T]]) -> None:
        """Whoever waited may have gone."""
        try:
            result = await self._work()
        except Exception as error:  # noqa: BLE001  it is theirs
            for one in waiting:
                if not one.done():
                    one.set_exception(error)
        else:
            for one in waiting:
                if not one.done():
                    one.set_result(result)
        finally:
            for one in waiting:
                one.cancel()  # unless it has its answer
            if self._running is asyncio.current_task():
                self._running = None
                if self._waiting:
                    self._begin()
                else:
                    self._ended()
