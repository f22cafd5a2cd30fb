"""A copy of an object to itself that moves no byte: this is how clients change metadata.

The new version names the blobs of the one that it replaces, as their key's own or as borrowed ones alike (INV-24), in
the very change that finds that one still there: so they were never garbage (INV-7). Where versions are kept two would
share them, so there the bytes are copied.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from msgspec.structs import replace

from objstore.engine.announcing import announcement
from objstore.engine.buckets import Buckets
from objstore.engine.conditions import check
from objstore.engine.infos import info_of
from objstore.engine.keystate import current, placed, settled_state, written
from objstore.engine.moving import ObjectKeys, object_key
from objstore.engine.objects import Objects
from objstore.engine.types import ObjectInfo, WriteCondition
from objstore.model import notification
from objstore.model.context import current_origin
from objstore.register.change import Outcome


class Renewals:
    def __init__(self, keys: ObjectKeys, buckets: Buckets, objects: Objects) -> None:
        self._keys = keys
        self._buckets = buckets
        self._objects = objects

    async def renew(
        self, base: ObjectInfo, headers: dict[str, str], tags: Mapping[str, str], condition: WriteCondition
    ) -> ObjectInfo | None:
        """What a put of the bytes of `base` would make. None: it takes one; the copy of an object of parts has another
        ETag, that of an encrypted one another data key. Superseded unless `base` is still there; PreconditionFailed."""
        if not base.blobs or base.parts or base.sealed is not None:
            return None
        bucket = await self._buckets.get(base.bucket, fresh=True)
        if bucket.versioning:
            return None
        key, still = object_key(bucket.id, base.key.encode()), dataclasses.replace(condition, if_still=base)
        made = self._objects.new_version(base.size, base.etag, headers, base.blobs, mode="", tags=dict(tags))
        tell = announcement(bucket.config, base.bucket, base.key, current_origin(), bucket.versioning)

        def change(body: bytes) -> Outcome:
            state = settled_state(body)
            check(still, current(state))
            version, now = replace(made, borrowed=state.versions[0].borrowed), made.modified_ms
            return written(state, tell.of(placed(state, version, now), notification.COPY, version, now))

        await self._keys.change(key, change)
        if tell.may_want(notification.COPY):
            self._objects.on_event(key)
        await self._buckets.confirm(base.bucket, bucket.id)
        return info_of(base.bucket, base.key, made, b"")
