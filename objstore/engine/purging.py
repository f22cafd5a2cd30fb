"""Many versions of one key are taken away for good by one change.

A register is written whole, so to delete its versions one by one takes the square of their number. Only what is plain
goes so: a version with an id, which is not locked and of whose end nobody is to be told, as an event is named by the
ballot of its change. All others are left to `Objects.delete`, which says why not or makes the event.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from math import inf

from objstore.engine.announcing import announcement
from objstore.engine.buckets import Buckets
from objstore.engine.keystate import NULL, check_unlocked, removed_all, settled_state, shown_id, written
from objstore.engine.moving import ObjectKeys, object_key
from objstore.engine.registers import Registers
from objstore.engine.types import Deleted
from objstore.model import limits, notification
from objstore.model.bucketconfig import migration_of
from objstore.model.context import current_origin
from objstore.model.errors import ObjectLocked
from objstore.model.records import ObjectVersion
from objstore.ports import Clock
from objstore.register.change import Outcome


class _Fate(IntEnum):
    """Two bits of the result, which the register remembers for retries."""

    STAYS = 0
    ABSENT = 1
    REMOVED = 2
    REMOVED_MARKER = 3


class Purges:
    def __init__(self, registers: Registers, keys: ObjectKeys, buckets: Buckets, clock: Clock) -> None:
        self._registers = registers
        self._keys = keys
        self._buckets = buckets
        self._clock = clock

    async def purge(
        self, bucket_name: str, key: str, version_ids: Sequence[str], *, bypass: bool = False, came_at: float = inf
    ) -> dict[str, Deleted]:
        """By their ids, what `Objects.delete` would say of those that are gone now; nothing has happened to the others.
        At most DELETES_MAX. `bypass`: governance retention does not count."""
        assert len(version_ids) <= limits.DELETES_MAX
        bucket = await self._buckets.told(bucket_name, self._buckets.ask(bucket_name, came_at))
        tell = announcement(bucket.config, bucket_name, key, current_origin(), bucket.versioning)
        ids = [id for id in dict.fromkeys(version_ids) if id != NULL]  # an origin of a migration may have that one
        if not ids or tell.may_want(notification.REMOVED):
            return {}
        register, now = object_key(bucket.id, key.encode()), self._clock.wall_ms()
        if self._registers.is_absent(register):
            return dict.fromkeys(ids, Deleted())

        def change(body: bytes) -> Outcome:
            state = settled_state(body)
            versions = {shown_id(one): one for one in state.versions}
            fates = [_fate(versions.get(id), now, bypass=bypass) for id in ids]
            gone = [versions[id] for id, fate in zip(ids, fates, strict=True) if fate >= _Fate.REMOVED]
            if not gone:
                return Outcome(_packed(fates))
            return written(state, removed_all(state, gone, now, migration_of(bucket.config)), result=_packed(fates))

        fates = _unpacked(await self._keys.change(register, change), len(ids))
        return {
            id: Deleted() if fate == _Fate.ABSENT else Deleted(id, was_marker=fate == _Fate.REMOVED_MARKER)
            for id, fate in zip(ids, fates, strict=True)
            if fate != _Fate.STAYS
        }


def _packed(fates: Sequence[_Fate]) -> bytes:
    return sum([fate << 2 * place for place, fate in enumerate(fates)]).to_bytes(-(-len(fates) // 4))


def _unpacked(result: bytes, count: int) -> list[_Fate]:
    bits = int.from_bytes(result)
    return [_Fate(bits >> 2 * place & 3) for place in range(count)]


def _fate(version: ObjectVersion | None, now_ms: int, *, bypass: bool) -> _Fate:
    if version is None:
        return _Fate.ABSENT
    try:
        check_unlocked(version.lock, now_ms, bypass=bypass)
    except ObjectLocked:
        return _Fate.STAYS
    return _Fate.REMOVED_MARKER if version.marker else _Fate.REMOVED
