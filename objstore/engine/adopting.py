"""Taking over an object from the service that a bucket is migrated from, as it was there.

INV-21: an object of the origin comes to be here only while nothing is known here of its key: that is decided by the
change that commits it. A write here or a delete here during the migration wins, whichever is first, because the latter
leaves its mark (`KeyState.gone`). After the migration it leaves none. So a copy puts a mark of its own there, looks
whether the migration is still on, and commits only if its mark is still there: whoever writes or deletes the key takes
it away, and so does `forget`, after which no copy that was under way can come.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field

import msgspec

from objstore.engine.buckets import Buckets
from objstore.engine.keystate import born_of, placed, settled_state, written
from objstore.engine.moving import ObjectKeys
from objstore.engine.objects import Objects
from objstore.engine.sealing import Sealing
from objstore.engine.writing import BlobWriter
from objstore.model import bucketconfig
from objstore.model.bucketconfig import migration_of
from objstore.model.errors import Conflict, NotFound
from objstore.model.locking import BucketLock, with_default
from objstore.model.records import NO_LOCK, BucketState, KeyState, RegisterKey, Space
from objstore.ports import Buffer, Clock, Random
from objstore.register.change import Outcome


class AlreadyHere(Conflict):
    """Something is known of the key: nothing is to be copied."""


class MigrationOver(Conflict):
    """The bucket is not migrated any more, or from elsewhere."""


@dataclass(frozen=True, slots=True)
class Original:
    """What is kept of an object besides its bytes."""

    size: int
    etag: str
    modified_ms: int
    headers: dict[str, str]
    parts: tuple[int, ...] = ()
    tags: Mapping[str, str] = field(default_factory=dict)


class Adoption:
    def __init__(
        self, keys: ObjectKeys, buckets: Buckets, objects: Objects, writer: BlobWriter, clock: Clock, random: Random
    ) -> None:
        self._keys = keys
        self._buckets = buckets
        self._objects = objects
        self._writer = writer
        self._clock = clock
        self._random = random

    async def adopt(
        self,
        bucket_name: str,
        key: str,
        body: AsyncIterator[Buffer],
        original: Original,
        migration: bytes,
        *,
        verify: Callable[[bytes], None],
        sealing: Sealing | None = None,
    ) -> None:
        """AlreadyHere, MigrationOver, Conflict (deleted meanwhile). `verify` is told the MD5 of the bytes and raises if
        it is not the right one."""
        bucket = await self._still(bucket_name, migration)
        where = RegisterKey(bucket.id, Space.OBJECT, key.encode())
        stored = await self._objects.store(
            bucket, bucket_name, key, body, original.size, original.headers, None, sealing=sealing
        )
        try:
            verify(stored.md5)
            mark = await self._marked(where, migration)
            latest = await self._still(bucket_name, migration)
            version = self._objects.new_version(
                original.size,
                original.etag,
                original.headers,
                stored.blobs,
                mode="",  # the null version, as which it was listed and read before it came
                parts=original.parts,
                tags=dict(original.tags),
                lock=with_default(NO_LOCK, bucketconfig.get(latest.config, BucketLock), self._clock.wall_ms()),
            )
        except BaseException:
            self._writer.discard(stored.blobs)
            raise
        now_ms = version.modified_ms
        version = msgspec.structs.replace(version, modified_ms=original.modified_ms)
        if sealing is not None:
            version = msgspec.structs.replace(version, inline=len(stored.data), sealed=sealing.record)

        def change(body: bytes) -> Outcome:
            state = _unknown(body, where, migration)
            if state.gone != mark:
                raise Conflict(f"object {key!r} was deleted, or its migration ended, while it was copied")
            return written(state, placed(state, version, now_ms), stored.data)

        try:
            await self._keys.change(where, change, born=born_of(stored.blobs))
        except (NotFound, Conflict):
            self._writer.discard(stored.blobs)
            raise
        await self._buckets.confirm(bucket_name, bucket.id)

    async def _still(self, bucket_name: str, migration: bytes) -> BucketState:
        bucket = await self._buckets.get(bucket_name, fresh=True)
        if migration_of(bucket.config) != migration:
            raise MigrationOver(f"the migration of bucket {bucket_name!r} was ended")
        return bucket

    async def _marked(self, where: RegisterKey, migration: bytes) -> bytes:
        """The mark that is there until somebody writes or deletes the key. AlreadyHere."""
        mark = self._random.bytes(16)

        def change(body: bytes) -> Outcome:
            state = _unknown(body, where, migration)
            if state.gone:  # of another copy, or of a delete during an earlier migration
                return Outcome(state.gone)
            return written(state, msgspec.structs.replace(state, gone=mark), result=mark)

        return await self._keys.change(where, change)

    async def forget(self, bucket_name: str, key: str, migration: bytes) -> None:
        """What a migration that is over has left there: `migration`, or the mark of a copy."""
        bucket = await self._buckets.get(bucket_name, fresh=True)
        if migration_of(bucket.config) == migration:
            raise Conflict(f"the migration of bucket {bucket_name!r} is on")

        def change(body: bytes) -> Outcome:
            state = settled_state(body)
            if state.gone != migration:
                return Outcome()
            return written(state, msgspec.structs.replace(state, gone=b""))

        await self._keys.change(RegisterKey(bucket.id, Space.OBJECT, key.encode()), change)


def _unknown(body: bytes, where: RegisterKey, migration: bytes) -> KeyState:
    """AlreadyHere."""
    state = settled_state(body)
    if state.versions or state.gone == migration:
        raise AlreadyHere(f"object {where.name.decode()!r} was written or deleted here")
    return state
