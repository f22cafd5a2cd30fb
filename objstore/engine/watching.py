"""What an object is, and whether it is still that, told without waiting: for who keeps what he makes of it (INV-30).

Bucket and register are compared by identity. What was changed and changed back is another object in memory, so "the
same as before" also means "the same all the time between". That is not so of an absent register, and need not be.

A key that is missing may be in a later bucket of the same name. So the bucket must be seen after the request came; it
may be before the register is. If it was deleted between the two it was empty then (INV-8), and the key was missing.
"""

from __future__ import annotations

from math import inf

import msgspec

from objstore.engine.buckets import Buckets
from objstore.engine.infos import info_in
from objstore.engine.keystate import state_in
from objstore.engine.movestate import moves_of
from objstore.engine.moving import object_key
from objstore.engine.registers import Registers
from objstore.engine.types import BucketInfo, ObjectInfo
from objstore.engine.walks import Walks
from objstore.model.bucketconfig import migration_of
from objstore.model.errors import NotFound
from objstore.model.records import RegisterKey


class Watch(msgspec.Struct, frozen=True, gc=False):
    """On all versions of one key, and on its bucket."""

    bucket: BucketInfo
    key: RegisterKey
    state: bytes
    is_missing: bool  # the key has no version

    @property
    def weight(self) -> int:
        """Bytes that it may be the last to hold."""
        return len(self.state) + sum(map(len, self.bucket.config.values()))


class Watching:
    def __init__(self, registers: Registers, buckets: Buckets, walks: Walks) -> None:
        self._registers = registers
        self._buckets = buckets
        self._walks = walks

    def begin(
        self, bucket_name: str, key: str, version_id: str | None = None, came_at: float = inf
    ) -> tuple[ObjectInfo | NotFound, Watch] | None:
        """With what `Objects.head` would say, or raise. None: it would have to ask nodes, or the register alone does
        not say what is there."""
        bucket = self._buckets.peek(bucket_name)
        if bucket is None or (bucket.config and migration_of(bucket.config)):
            return None
        register = object_key(bucket.id, key.encode())
        value = self._registers.peek(register)
        self._walks.note(register, is_known=value is not None)
        if value is None:
            return None
        state = state_in(value)
        if moves_of(state).leaving is not None:
            return None
        if not state.versions and not self._buckets.is_current(bucket, came_at):
            return None
        watch = Watch(bucket, register, value.state, not state.versions)
        try:
            return info_in(state, value.data, bucket_name, key, version_id, versioned=bool(bucket.versioning)), watch
        except NotFound as missing:
            return missing.with_traceback(None), watch

    def is_unchanged(self, watch: Watch, came_at: float = inf) -> bool:
        """True: a read that came then (monotonic seconds; else now) may be told what `begin` has found."""
        if watch.is_missing and not self._buckets.is_current(watch.bucket, came_at):
            return False
        if self._buckets.peek(watch.bucket.name) is not watch.bucket:
            return False
        value = self._registers.peek(watch.key)
        return value is not None and value.state is watch.state
