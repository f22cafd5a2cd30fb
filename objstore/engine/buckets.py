"""Buckets: one register each in the system bucket, and how a bucket is deleted without losing an object.

INV-8: an object whose write was acknowledged is never in a deleted bucket. DeleteBucket marks the bucket, then
looks whether it is empty, then removes it if the mark is still there. A writer commits its object, then reads
the bucket: no mark, then the deleter's look comes after the commit and finds the object; a mark, then the
writer takes it away (its object proves the bucket not empty) and the deleter gives up; gone or another id,
then the write is refused. No clocks are compared. The writer's reads are shared by writes that
were committed before they began: that order within one process is told by its monotonic clock.
A rename looks in the same way before the old key lets go of the object (objstore/engine/moving.py): the deleter's look
is not one moment, and could come to the new key too early and to the old one too late.

INV-37: what is read in a bucket need not wait for the look at it. No id comes back: so one that had the name before a
request came, and has it at a look afterwards, had it all the time between. A read that comes later still is as one
that has waited.

Uploads die with their bucket, and a refused write leaves its object behind. The change that removes the bucket puts
its id on the name's list of ended ones: that is the proof by which garbage collection takes all of it away
(objstore/repair/endings.py), whoever has the name next.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache, partial
from math import inf
from typing import TypeAlias, TypeVar

import msgspec

from objstore.engine.many import bodies_of
from objstore.engine.registers import Registers
from objstore.engine.tasks import leave
from objstore.engine.types import BucketEntry, BucketInfo
from objstore.model.errors import BucketAlreadyExists, BucketNotEmpty, NoSuchBucket, ObjstoreError
from objstore.model.ids import SYSTEM_BUCKET, BucketId, uuid7
from objstore.model.limits import BUCKET_SHARDS
from objstore.model.records import BucketState, ListEntry, RegisterKey, Space, Value, decode, encode
from objstore.ports import Clock, Random
from objstore.register.change import Outcome, body_of

ENABLED = "Enabled"  # of a bucket whose versions are kept
CACHED_MAX = 20_000  # buckets
CACHE_S = 2.0  # how long a bucket is taken from memory; commits are checked against the register all the same

T = TypeVar("T")
Asked: TypeAlias = asyncio.Future[BucketState | None]


@dataclass(slots=True)
class _Known:
    until: float  # monotonic seconds; CACHE_S after the look began that found it so
    state: BucketState
    info: BucketInfo
    raw: bytes | None  # the register that says so: most reads find it again
    answer: Asked  # that has `state`


class Buckets:
    def __init__(self, registers: Registers, clock: Clock, random: Random) -> None:
        self._registers = registers
        self._clock = clock
        self._random = random
        self._cache: dict[str, _Known] = {}
        self._waiting: dict[str, list[Asked]] = {}  # for a look that has not begun
        self._looks: set[asyncio.Task[None]] = set()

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

    def ask(self, name: str, since: float = inf) -> Asked:
        """For the bucket as it is at some moment from now on, or after `since` (monotonic seconds) if that is past: one
        look then serves all writes that came, or were committed, together. See `told` and `leave`."""
        known = self._cache.get(name)
        if known is not None and known.until > since + CACHE_S:
            return known.answer
        now, answer = self._clock.monotonic(), _new_answer()
        if (value := self._registers.peek(bucket_key(name))) is not None:
            answer.set_result(self._learn(name, now, value))
        elif name in self._waiting:
            self._waiting[name].append(answer)
        else:
            self._waiting[name] = [answer]
            self._looks.add(look := asyncio.create_task(self._look(name)))
            look.add_done_callback(self._looks.remove)
        return answer

    async def _look(self, name: str) -> None:
        """For all who have asked until it begins, and no longer than one of them waits."""
        waiting, look = self._waiting.pop(name), asyncio.current_task()
        assert look is not None
        asyncio.gather(*waiting, return_exceptions=True).add_done_callback(partial(_give_up, look))
        del look  # if it is cancelled it holds this frame
        try:
            state = await self._read(name)
        except Exception as error:  # noqa: BLE001  it is theirs
            for one in waiting:
                if not one.done():
                    one.set_exception(error)
        else:
            for one in waiting:
                if not one.done():
                    one.set_result(state)
        finally:
            for one in waiting:
                one.cancel()  # unless it has its answer

    async def reading(self, name: str, read: Callable[[BucketId], Awaitable[T]]) -> tuple[BucketState, T]:
        """As `get` with `fresh` and then `read`, in the time of one of them (INV-37). `read` changes nothing, and may
        run twice."""
        guess, asked = self.cached(name), self.ask(name)
        try:
            if guess is not None and not asked.done():
                try:
                    found = await read(guess.id)
                except ObjstoreError:
                    if (await self.told(name, asked)).id == guess.id:
                        raise
                else:
                    if (bucket := await self.told(name, asked)).id == guess.id:
                        return bucket, found
            bucket = await self.told(name, asked)
        finally:
            leave(asked)
            del asked  # it holds the error that it raised, and that one this frame
        return bucket, await read(bucket.id)

    async def told(self, name: str, asked: Asked) -> BucketState:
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
            if known is None and len(self._cache) >= CACHED_MAX:  # nobody tells of those that others delete
                del self._cache[next(iter(self._cache))]
            known = self._cache[name] = _Known(until, state, bucket_info(name, state), raw, _new_answer())
            known.answer.set_result(state)


def _give_up(look: asyncio.Task[None], _: object) -> None:
    look.cancel()


def _new_answer() -> Asked:
    return asyncio.get_running_loop().create_future()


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
