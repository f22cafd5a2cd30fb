"""Measures what writes add to buckets with a quota, and refuses what goes beyond (objstore/engine/quotas.py).

Registers of objects and parts are changed through `Metered`, so that whatever changes one is counted, exactly and where
it is decided. `Guarded` takes the room of a write before its body is read. A completed upload adds nothing: its parts
were counted when they came.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, TypeVar, cast

from objstore.engine.buckets import ENABLED, Buckets
from objstore.engine.keystate import NULL, find, state_of
from objstore.engine.quotas import Quotas
from objstore.engine.registers import Registers
from objstore.engine.types import ObjectInfo
from objstore.engine.uploadstate import part_key
from objstore.model.quota import NOTHING, Need
from objstore.model.records import BucketState, KeyState, PartState, RegisterKey, Space, decode
from objstore.ports import Buffer
from objstore.register.change import Change, Outcome, body_of
from objstore.register.combining import Alone

Work = TypeVar("Work", bound=Callable[..., Awaitable[Any]])


def added(space: Space, before: bytes, after: bytes) -> Need:
    """What a change of a register adds to its bucket. Pure."""
    if space is Space.PART:
        old, new = (decode(body, PartState).counted if body else 0 for body in (before, after))
        return Need(new - old)
    old_state, new_state = state_of(before), state_of(after)
    known = {version.version_id for version in old_state.versions}
    made = sum(one.size for one in new_state.versions if one.upload_id and one.version_id not in known)
    return _use(new_state).minus(_use(old_state)).minus(Need(made))


def _use(state: KeyState) -> Need:
    sizes = [version.size for version in state.versions if not version.marker]
    return Need(sum(sizes), len(sizes))


class Metered:
    """Implements `uses.Storing`."""

    def __init__(self, registers: Registers, quotas: Quotas) -> None:
        self._registers = registers
        self._quotas = quotas
        self.read, self.is_absent, self.id_ms = registers.read, registers.is_absent, registers.id_ms
        self.scan, self.scan_all, self.read_all = registers.scan, registers.scan_all, registers.read_all
        self.recall, self.admission = registers.recall, registers.admission

    def change(
        self, key: RegisterKey, change: Change, *, op: bytes | None = None, born: int | None = None
    ) -> Awaitable[bytes]:
        counts = self._quotas.has_ledger(key.bucket) and key.space in (Space.OBJECT, Space.PART)
        return (self._counted if counts else self._registers.change)(key, change, op=op, born=born)

    async def _counted(
        self, key: RegisterKey, change: Change, *, op: bytes | None = None, born: int | None = None
    ) -> bytes:
        ledger = await self._quotas.ledger(key.bucket)
        if ledger is None:
            return await self._registers.change(key, change, op=op, born=born)
        more = NOTHING

        def watched(body: bytes) -> Outcome:
            nonlocal more
            outcome = change(body)
            more = added(key.space, body, outcome.body) if outcome.body is not None else NOTHING
            admit(more)
            return outcome

        with self._quotas.deciding(ledger) as admit:  # what a change has freed counts when it has ended
            result = await self._registers.change(key, Alone(watched), op=op, born=born)
        self._quotas.spend(ledger, more)
        return result


class Guarded:
    """Operations that add to a bucket, within its quota. Their arguments are those of what they guard."""

    def __init__(self, registers: Registers, buckets: Buckets, quotas: Quotas) -> None:
        self._registers = registers
        self._buckets = buckets
        self._quotas = quotas

    def put(self, work: Work) -> Work:
        def guarded(
            bucket_name: str, key: str, body: AsyncIterator[Buffer], size: int, *rest: Any, **options: Any
        ) -> Awaitable[Any]:
            known = self._buckets.cached(bucket_name)
            if known is not None and self._quotas.know(bucket_name, known) is None:
                return work(bucket_name, key, body, size, *rest, **options)
            return self._placing(bucket_name, key, size, partial(work, bucket_name, key, body, size, *rest, **options))

        return cast(Work, guarded)

    def clone(self, work: Work) -> Work:
        """It counts as any copy does, though it takes no room on the disks."""

        def guarded(bucket_name: str, key: str, source: ObjectInfo, *rest: Any, **options: Any) -> Awaitable[Any]:
            run = partial(work, bucket_name, key, source, *rest, **options)
            return self._placing(bucket_name, key, source.size, run)

        return cast(Work, guarded)

    def _placing(self, bucket_name: str, key: str, size: int, run: Callable[[], Awaitable[Any]]) -> Awaitable[Any]:
        async def exactly(bucket: BucketState) -> Need:
            if bucket.versioning == ENABLED:
                return Need(size, 1)
            found = await self._registers.read(RegisterKey(bucket.id, Space.OBJECT, key.encode()))
            old = find(state_of(body_of(found)), NULL)
            return Need(size - old.size, int(old.marker)) if old is not None else Need(size, 1)

        return self._within(bucket_name, Need(size, 1), exactly, run)

    def append(self, work: Work) -> Work:
        async def guarded(
            bucket_name: str,
            key: str,
            base: ObjectInfo | None,
            body: AsyncIterator[Buffer],
            size: int,
            *rest: Any,
            **options: Any,
        ) -> Any:
            need = Need(size, int(base is None))

            async def exactly(_: BucketState) -> Need:
                return need

            run = partial(work, bucket_name, key, base, body, size, *rest, **options)
            return await self._within(bucket_name, need, exactly, run)

        return cast(Work, guarded)

    def put_part(self, work: Work) -> Work:
        async def guarded(
            bucket_name: str,
            key: str,
            upload_id: str,
            number: int,
            body: AsyncIterator[Buffer],
            size: int,
            *rest: Any,
            **options: Any,
        ) -> Any:
            async def exactly(bucket: BucketState) -> Need:
                try:
                    register = part_key(bucket.id, bytes.fromhex(upload_id), number)
                except ValueError:
                    return NOTHING  # there is no such upload: it will be said
                found = body_of(await self._registers.read(register))
                return Need(max(0, size - decode(found, PartState).counted) if found else size)

            run = partial(work, bucket_name, key, upload_id, number, body, size, *rest, **options)
            return await self._within(bucket_name, Need(size), exactly, run)

        return cast(Work, guarded)

    async def _within(
        self,
        bucket_name: str,
        at_most: Need,
        exactly: Callable[[BucketState], Awaitable[Need]],
        run: Callable[[], Awaitable[Any]],
    ) -> Any:
        """Run what adds so much, with room for it if there is a quota."""
        bucket = await self._buckets.get(bucket_name)
        ledger = self._quotas.know(bucket_name, bucket)
        if ledger is None:
            return await run()
        room = await self._quotas.room(bucket.id, ledger, at_most, partial(exactly, bucket))
        with self._quotas.holding(ledger, room):
            return await run()

    def complete(self, work: Work) -> Work:
        async def guarded(bucket_name: str, *rest: Any, **options: Any) -> Any:
            self._quotas.know(bucket_name, await self._buckets.get(bucket_name))  # judged where it is decided
            return await work(bucket_name, *rest, **options)

        return cast(Work, guarded)
