"""What clients do to the keys, through either gateway, and what they were answered."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager
from itertools import groupby
from math import inf
from random import Random
from typing import Any

from objstore.engine.engine import Operations
from objstore.engine.types import ALWAYS, ObjectInfo, WriteCondition
from objstore.model.errors import (
    Conflict,
    GivenUp,
    InvalidWriteOffset,
    NoSuchBucket,
    NoSuchKey,
    NotFound,
    ObjstoreError,
    PreconditionFailed,
    QuorumLost,
    Superseded,
    Unavailable,
)
from tests.sim.interleaved.registers import cut_off_after
from tests.sim.interleaved.steps import KEYS, Content, Step
from tests.sim.workload import body, store

BUCKET = "b"
ONLY_IF_NEW = WriteCondition(if_none_match="*")
SIZES = (5, 300, 5000)  # inline, inline until something is appended, in a blob
OPERATIONS = 8  # of each client
PAUSE_S = 0.05
TRIES = 4  # of requests that clients repeat
READS = 6  # of an object whose blobs are collected while it is read


class Clients:
    """`weights`: how often which of the operations below is chosen."""

    def __init__(self, engines: Sequence[Operations], random: Random, weights: dict[str, int]) -> None:
        self.steps: list[Step] = []
        self.wrong: list[str] = []
        self._engines = engines
        self._random = random
        self._weights = weights
        self._bodies = 0
        self._completed: list[tuple[str, str, str]] = []  # key, upload, ETag of its part

    async def client(self) -> None:
        for _ in range(OPERATIONS):
            await asyncio.sleep(self._random.uniform(0, PAUSE_S))
            kind = self._random.choices([*self._weights], [*self._weights.values()])[0]
            await getattr(self, f"_{kind}")(self._random.randrange(len(KEYS)))

    async def look(self) -> None:
        """At every key through every gateway, when all of them work."""
        for engine in self._engines:
            for at, key in enumerate(KEYS):
                start = _now()
                try:
                    value = await self._content(engine, key)
                except NoSuchBucket:
                    value = None
                except ObjstoreError as error:
                    self.wrong.append(f"{key} cannot be read in the end: {error!r}")
                    continue
                self.steps.append(Step("get", start, _now(), at, value))

    # --- operations ---

    async def _get(self, at: int) -> None:
        start = _now()
        try:
            with self._trouble(0.12):
                value = await self._content(self._engine(), KEYS[at])
        except (NoSuchBucket, Unavailable):
            return
        self.steps.append(Step("get", start, _now(), at, value))

    async def _put(self, at: int) -> None:
        engine, (number, data), only_new = self._engine(), self._new_body(), self._is_only_new()
        condition = ONLY_IF_NEW if only_new else ALWAYS
        await self._write(
            lambda: engine.put_object(BUCKET, KEYS[at], body(data), len(data), {}, condition=condition),
            kind="put",
            at=at,
            value=(number,),
            only_new=only_new,
        )

    async def _delete(self, at: int) -> None:
        engine = self._engine()
        await self._write(lambda: engine.delete_object(BUCKET, KEYS[at]), kind="delete", at=at)

    async def _rename(self, at: int) -> None:
        engine, only_new = self._engine(), self._is_only_new()
        to = self._random.choice([other for other in range(len(KEYS)) if other != at])
        condition = ONLY_IF_NEW if only_new else ALWAYS
        token = self._random.randbytes(4).hex() if self._random.random() < 0.5 else ""
        await self._write(
            lambda: engine.rename_object(BUCKET, KEYS[at], KEYS[to], condition=condition, token=token),
            kind="rename",
            at=at,
            to=to,
            only_new=only_new,
        )

    async def _append(self, at: int) -> None:
        engine, (number, data) = self._engine(), self._new_body()
        seen: ObjectInfo | None = None
        base: Content = None
        try:
            seen, before = await _fetch(engine, KEYS[at])
            base = _numbers(before)
        except NoSuchKey:
            pass
        except ObjstoreError:
            return
        await self._write(
            lambda: engine.append_object(BUCKET, KEYS[at], seen, body(data), len(data), {}),
            kind="append",
            at=at,
            value=(number,),
            base=base,
        )

    async def _copy(self, at: int) -> None:
        """To itself, as CopyObject does that replaces metadata: it changes no content, so no step tells of it."""
        engine = self._engine()
        for _ in range(TRIES):
            try:
                info, data = await _fetch(engine, KEYS[at])
                await store(engine, BUCKET, KEYS[at], data, info, WriteCondition(if_still=info))
            except Superseded:
                continue
            except ObjstoreError:
                pass
            return

    async def _clone(self, at: int) -> None:
        """A read, and a write of what it found, to any key."""
        engine, only_new, to = self._engine(), self._is_only_new(), self._random.randrange(len(KEYS))
        try:
            info, data = await _fetch(engine, KEYS[at])
        except ObjstoreError:
            return
        await self._write(
            lambda: store(engine, BUCKET, KEYS[to], data, info, ONLY_IF_NEW if only_new else ALWAYS),
            kind="put",
            at=to,
            value=_numbers(data),
            only_new=only_new,
        )

    async def _complete(self, at: int) -> None:
        """An upload of one part. The client repeats its request until it is answered, through any gateway."""
        engine, (number, data), only_new = self._engine(), self._new_body(), self._is_only_new()
        try:
            upload = await engine.create_upload(BUCKET, KEYS[at], {})
            part = await engine.put_part(BUCKET, KEYS[at], upload, 1, body(data), len(data))
        except ObjstoreError:
            return
        condition = ONLY_IF_NEW if only_new else ALWAYS
        start, end, answer = _now(), inf, ""
        for attempt in range(TRIES):
            engine = self._engine()
            try:
                with self._trouble(0.3):
                    await engine.complete_upload(BUCKET, KEYS[at], upload, [(1, part.etag)], condition=condition)
                end = _now()
                self._completed.append((KEYS[at], upload, part.etag))
            except Unavailable:
                await asyncio.sleep(self._random.uniform(0, 1.0))
                continue
            except PreconditionFailed:
                if attempt == 0:
                    end, answer = _now(), "refused"
            except (NotFound, Conflict) as error:
                if attempt == 0 and not isinstance(error, NoSuchBucket):
                    return
            break
        self.steps.append(Step("put", start, end, at, (number,), only_new=only_new, answer=answer, failed_at=_now()))

    async def _repeat(self, at: int) -> None:
        """A request to complete an upload that comes once more when it is long done, and changes nothing."""
        if self._completed:
            key, upload, etag = self._random.choice(self._completed)
            with contextlib.suppress(ObjstoreError):
                await self._engine().complete_upload(BUCKET, key, upload, [(1, etag)])

    # --- how they do it ---

    async def _write(self, work: Callable[[], Awaitable[object]], **step: Any) -> None:
        start, end, answer = _now(), inf, ""
        try:
            with self._trouble(0.12):
                await work()
            end = _now()
        except NoSuchKey:
            end, answer = _now(), "missing"
        except PreconditionFailed:
            end, answer = _now(), "refused"
        except (GivenUp, InvalidWriteOffset):
            return  # nothing was done
        except (NoSuchBucket, Unavailable):
            pass  # done or not; in a bucket that is no more it may have been seen until then
        except Conflict as error:
            if type(error) is not Conflict:  # what an append says to which something came in between
                self.wrong.append(f"unexpected: {error!r} for {step}")
            return
        self.steps.append(Step(start=start, end=end, answer=answer, failed_at=_now(), **step))

    async def _content(self, engine: Operations, key: str) -> Content:
        try:
            return _numbers((await _fetch(engine, key))[1])
        except NoSuchKey:
            return None

    def _engine(self) -> Operations:
        return self._random.choice(self._engines)

    def _is_only_new(self) -> bool:
        return self._random.random() < 0.3

    def _trouble(self, share: float) -> AbstractContextManager[None]:
        """So many operations in one are cut off in the middle."""
        return cut_off_after(self._random.randrange(1, 12) if self._random.random() < share else None)

    def _new_body(self) -> tuple[int, bytes]:
        """A number of its own, and bytes that tell it."""
        self._bodies += 1
        return self._bodies, bytes((self._bodies,)) * self._random.choice(SIZES)


async def _fetch(engine: Operations, key: str) -> tuple[ObjectInfo, bytes]:
    for _ in range(READS):
        info = await engine.head_object(BUCKET, key)
        try:
            return info, b"".join([bytes(buffer) async for buffer in engine.read(info, 0, info.size)])
        except QuorumLost:
            continue
    raise QuorumLost(f"no bytes of {key} can be read")


def _numbers(data: bytes) -> tuple[int, ...]:
    return tuple(number for number, _ in groupby(data))


def _now() -> float:
    return asyncio.get_running_loop().time()
