"""A copy within a bucket that writes no byte: the *clone* names the blobs of its source.

Their homes lend them, as for a rename (engine/movestate.py, INV-24). But the source stays, so it need not be held:

    1  homes     lend the blobs, if they still answer for them
    2  target    if the condition holds: the version. This is the moment of the copy, as of any write.
    3  homes     note that it was made, so that the target need not be told to refuse it when the loan ends

What the target itself has, or has lent, takes no loan: 2 finds it still there. So a copy to the same key, by which
clients change metadata and bring versions back, is one change.

A refusal gives the loans back. After any other end they stay until garbage collection has made sure that 2 was not made
and cannot be. Nothing rests on 3.

A clone is a write, and as safe as any (INV-5): it is made only of blobs whose shards are all at home. But one that
takes the place of its source leaves the object as safe as it was, and asks for nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, TypeAlias

from cryptography.hazmat.primitives.hashes import MD5, Hash
from msgspec.structs import replace

from objstore.engine.announcing import Announcement, announcement
from objstore.engine.buckets import Buckets
from objstore.engine.conditions import check
from objstore.engine.infos import info_of
from objstore.engine.keystate import current, floor_above, placed, settled_state, state_in, written
from objstore.engine.movestate import FOR_CLONES, NotCovered, borrowed_from, by_home, check_held, homes_of, lending
from objstore.engine.moving import ObjectKeys, give_back, lend, note_made, object_key
from objstore.engine.objects import BecameVersioned, Objects
from objstore.engine.registers import Registers
from objstore.engine.scattering import hash_into
from objstore.engine.tasks import both
from objstore.engine.types import ALWAYS, ObjectInfo, WriteCondition
from objstore.engine.writing import BlobWriter
from objstore.model import bucketconfig, limits, notification
from objstore.model.context import current_origin
from objstore.model.errors import Conflict, GivenUp, NotFound, ObjstoreError, TooManyRenames, Unavailable
from objstore.model.ids import uuid7
from objstore.model.locking import BucketLock, with_default
from objstore.model.manifest import BlobRef
from objstore.model.records import NO_LOCK, KeyState, Lock, ObjectVersion, RegisterKey
from objstore.ports import Buffer, Clock, Random
from objstore.register.change import Change, Outcome

HASHED_BYTES: Final = 2 * limits.MIB  # by a thread at a time

_Loans: TypeAlias = Mapping[RegisterKey, Sequence[BlobRef]]  # by home


class Clones:
    def __init__(
        self,
        registers: Registers,
        keys: ObjectKeys,
        buckets: Buckets,
        objects: Objects,
        writer: BlobWriter,
        clock: Clock,
        random: Random,
    ) -> None:
        self._registers = registers
        self._keys = keys
        self._buckets = buckets
        self._objects = objects
        self._writer = writer
        self._clock = clock
        self._random = random

    async def clone(
        self,
        bucket_name: str,
        key: str,
        source: ObjectInfo,
        headers: dict[str, str],
        *,
        body: AsyncIterator[Buffer] | None = None,
        known_md5: bytes | None = None,
        finish: Callable[[], dict[str, str]] = dict,
        condition: WriteCondition = ALWAYS,
        tags: Mapping[str, str] | None = None,
        lock: Lock = NO_LOCK,
    ) -> ObjectInfo | None:
        """See `gateway.port.Engine.clone_object`."""
        assert body is not None or known_md5 is not None
        if not is_clonable(source, bucket_name, key):
            return None
        bucket = await self._buckets.get(bucket_name, fresh=True)
        target, homes = object_key(bucket.id, key.encode()), homes_of(source, source.key.encode())
        lent = by_home(source, source.key.encode()) if source.key != key else {target.name: [*source.blobs]}
        held = lent.pop(target.name, [])
        loans = {object_key(bucket.id, home): blobs for home, blobs in lent.items()}
        if source.key != key or bucket.versioning:
            self._writer.need_room()  # what is left on a full cluster is for deletes
            if not all(await both(self._would_lend(loans, target), self._writer.are_whole(source.blobs))):
                return None
        if body is not None:  # the change decides; but for what is refused already nothing need be read
            state = (await self._keys.look(target))[1]
            check(condition, current(state))
            if bucket.versioning and _is_crowded(state, source.blobs):
                return None
            known_md5 = await _read_through(body, known_md5)
        assert known_md5 is not None
        mode = bucket.versioning
        lock = with_default(lock, bucketconfig.get(bucket.config, BucketLock), self._clock.wall_ms())
        version = self._objects.new_version(
            source.size, known_md5.hex(), headers | finish(), source.blobs, mode=mode, tags=dict(tags or {}), lock=lock
        )
        version = replace(version, borrowed=borrowed_from(homes, target.name))
        tell = announcement(bucket.config, bucket_name, key, current_origin(), mode)
        id = uuid7(self._registers.id_ms(), self._random.bytes(10))
        try:
            await self._commit(target, _making(version, held, condition, mode, tell), id, loans)
        except (NotCovered, TooManyRenames, GivenUp, BecameVersioned, _Crowded):
            return None
        if tell.may_want(notification.COPY):
            self._objects.on_event(target)
        confirmed, _ = await both(self._buckets.confirm(bucket_name, bucket.id), self._note_made(id, loans))
        return info_of(bucket_name, key, version, b"", versioned=bool(confirmed.versioning))

    async def _would_lend(self, loans: _Loans, target: RegisterKey) -> bool:
        """Else each copy of a much copied object would read it twice."""
        try:
            for home, blobs in loans.items():
                lending(state_in(await self._registers.read(home)), b"", target.name, blobs, FOR_CLONES)
        except (NotCovered, TooManyRenames, Unavailable):  # a home may be a key that the client has long forgotten
            return False
        return True

    async def _commit(self, target: RegisterKey, change: Change, id: bytes, loans: _Loans) -> None:
        try:
            for home, blobs in loans.items():
                await lend(self._registers, home, id, target.name, blobs, FOR_CLONES)
            await self._keys.change(target, change, born=floor_above(id))
        except (NotFound, Conflict):
            # Only a refusal is a proof that it was not made, and will not be.
            with suppress(ObjstoreError):
                await give_back(self._registers, loans, id, self._clock.wall_ms())
            raise

    async def _note_made(self, id: bytes, loans: _Loans) -> None:
        with suppress(ObjstoreError):
            for home in loans:
                await note_made(self._registers, home, id)


def is_clonable(source: ObjectInfo, bucket: str, key: str) -> bool:
    """Not across buckets: all that a deleted one has goes. Not what is encrypted: a copy has a data key of its own. And
    a loan keeps a register for as long as the clone lives, which lists have to pass: only many bytes are worth that."""
    is_worth_it = source.key == key or source.size >= limits.CLONE_SIZE_MIN
    return is_worth_it and bool(source.blobs) and source.sealed is None and source.bucket == bucket


def _making(
    version: ObjectVersion, held: Sequence[BlobRef], condition: WriteCondition, mode: str, tell: Announcement
) -> Change:
    """`held`: those of its blobs that were not lent for it. `mode`: as of `Objects.commit`."""

    def change(body: bytes) -> Outcome:
        state, now = settled_state(body), version.modified_ms
        check(condition, current(state))
        if not mode and any(not one.null for one in state.versions):
            raise BecameVersioned
        if mode and _is_crowded(state, version.blobs):
            raise _Crowded
        check_held(state, held)
        return written(state, tell.of(placed(state, version, now), notification.COPY, version, now))

    return change


def _is_crowded(state: KeyState, blobs: Sequence[BlobRef]) -> bool:
    """Each version has its own list of blobs in the register. Bytes that are written again are one blob."""
    return len(blobs) > 1 and len(blobs) + sum([len(one.blobs) for one in state.versions]) > FOR_CLONES.blobs


class _Crowded(Conflict):
    """The register names as many blobs as clones may bring it to."""


async def _read_through(body: AsyncIterator[Buffer], known_md5: bytes | None) -> bytes:
    """Its MD5."""
    md5 = Hash(MD5())
    some: list[Buffer] = []
    size = 0
    async for piece in body:
        if known_md5 is None:
            some.append(piece)
            if (size := size + len(piece)) >= HASHED_BYTES:
                await asyncio.get_running_loop().run_in_executor(None, hash_into, some, md5.update)
                some, size = [], 0
    await asyncio.get_running_loop().run_in_executor(None, hash_into, some, md5.update)
    return known_md5 or md5.finalize()
