"""RenameObject: an object gets another key of its bucket, and none of its bytes is touched.

Four changes of registers, in this order (what they write is said in engine/movestate.py):

    1  source    if the conditions hold: this version is leaving; lent are its blobs that were stored under this key
       homes     likewise those that an earlier rename brought from elsewhere
    2  target    if the conditions hold: the version, and that it has arrived. This is the moment of the rename.
    3  source    lets go of the version, after a look at the bucket
    4  target    forgets the arrival

A refusal before or at 2 undoes what is there. After any other end 2 may have happened: whoever reads or writes the
source next, or collects garbage, finds out and goes on from there (engine/moving.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib

import msgspec

from objstore.engine.announcing import announcement
from objstore.engine.buckets import Buckets
from objstore.engine.conditions import check
from objstore.engine.keystate import (
    beside,
    check_unlocked,
    current,
    floor_above,
    inline_piece,
    placed,
    settled_state,
    state_of,
    written,
)
from objstore.engine.movestate import (
    FOR_RENAMES,
    NotCovered,
    arrived,
    borrowed_from,
    by_home,
    homes_of,
    leaving,
    lending,
    moves_of,
)
from objstore.engine.moving import ObjectKeys, abandon, finish, lend, note_made, object_key, take_back
from objstore.engine.objects import Objects
from objstore.engine.registers import Registers
from objstore.engine.sealing import Renew
from objstore.engine.types import ALWAYS, WriteCondition
from objstore.model import notification
from objstore.model.bucketconfig import migration_of
from objstore.model.context import current_origin
from objstore.model.errors import Conflict, GivenUp, NoSuchKey, NotFound, NotRenamable, ObjstoreError, Unavailable
from objstore.model.ids import uuid7
from objstore.model.manifest import BlobRef
from objstore.model.records import BucketState, KeyState, Leaving, ObjectVersion
from objstore.ports import Clock, Random
from objstore.register.change import Outcome, body_of

ATTEMPTS = 8
PAUSE_S = 0.05
_NOT_YET = b"not yet"


class Renames:
    """`keys`: of objects, counting nothing."""

    def __init__(
        self, registers: Registers, keys: ObjectKeys, buckets: Buckets, objects: Objects, clock: Clock, random: Random
    ) -> None:
        self._registers = registers
        self._keys = keys
        self._buckets = buckets
        self._objects = objects
        self._clock = clock
        self._random = random

    async def rename(
        self,
        bucket_name: str,
        source: str,
        target: str,
        *,
        condition: WriteCondition = ALWAYS,
        source_condition: WriteCondition = ALWAYS,
        token: str = "",
        renew: Renew = lambda sealed: sealed,
    ) -> None:
        """`condition`: of what the target has now. `token`: the same for all repeats of a request, so that one that
        comes after it was done is told so. `renew`: see engine/rekeying.py.
        NoSuchKey, PreconditionFailed, NotRenamable (versioned), TooManyRenames."""
        assert source != target
        bucket = await self._buckets.get(bucket_name, fresh=True)
        if bucket.versioning:
            raise NotRenamable(_VERSIONED)
        one = _Rename(bucket_name, bucket, source, target, condition, source_condition, token, renew)
        for _ in range(ATTEMPTS):
            try:
                await self._try(one)
            except (GivenUp, NotCovered, _Changed):
                await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))
                continue
            except NoSuchKey:
                if not (token and await self._was_made(one)):
                    raise
            await self._buckets.confirm(bucket_name, bucket.id)
            return
        raise Unavailable(f"the object {source!r} is written or renamed again and again; try later")

    async def _was_made(self, one: _Rename) -> bool:
        """By an earlier request with this token. If its gateway died before the source let go, lists show that."""
        target = object_key(one.bucket.id, one.target)
        if await self._keys.change(target, lambda _: Outcome(_NOT_YET), op=one.op) == _NOT_YET:
            return False
        await self._keys.change(object_key(one.bucket.id, one.source), _settled)
        return True

    async def _try(self, one: _Rename) -> None:
        key = object_key(one.bucket.id, one.source)
        value, state = await self._keys.look(key)
        version = _wanted(state, one)
        at, length = inline_piece(state, version)
        id = uuid7(self._registers.id_ms(), self._random.bytes(10))
        now = self._clock.wall_ms()
        tell = announcement(one.bucket.config, one.bucket_name, one.source.decode(), current_origin(), "")
        removal = tell.of(KeyState(), notification.REMOVED, version, now).events
        migration = migration_of(one.bucket.config)
        going = Leaving(id, one.target, version.version_id, removal, migration, one.bucket_name)
        lent = by_home(version, one.source)
        own = lent.pop(one.source, [])
        lent.pop(one.target, None)

        def depart(body: bytes) -> Outcome:
            now_there = settled_state(body)
            if _wanted(now_there, one) != version:
                raise _Changed
            check_unlocked(version.lock, now, bypass=False)
            after = lending(now_there, id, one.target, own, FOR_RENAMES) if own else now_there
            return beside(leaving(after, going))

        await self._keys.change(key, depart, op=id)
        begun: list[bytes] = []
        try:
            for home, blobs in lent.items():
                begun.append(home)
                await lend(self._registers, object_key(one.bucket.id, home), id, one.target, blobs, FOR_RENAMES)
            made = await self._arrive(one, id, version, value.data[at : at + length], now)
        except (NotFound, Conflict):
            # Only a refusal is a proof that it has not arrived, and will not.
            await abandon(self._registers, key, id, begun, self._clock.wall_ms())
            raise
        if made != id:  # by an earlier request with this token: what is at the source now is none of it
            await abandon(self._registers, key, id, begun, self._clock.wall_ms())
            return
        await finish(self._registers, key, going, self._clock.wall_ms())
        if removal:
            self._objects.on_event(key)
        for home, blobs in by_home(version, one.source).items():
            if home != one.source:
                with contextlib.suppress(ObjstoreError):  # the rename is made
                    if home in lent:  # else the end of that loan would leave a fence on the target
                        await note_made(self._registers, object_key(one.bucket.id, home), id)
                    await self._give_back(one, home, blobs)

    async def _give_back(self, one: _Rename, home: bytes, blobs: list[BlobRef]) -> None:
        """Earlier loans of these blobs to the source. Should they return there soon, garbage collection never would."""
        key, ids = object_key(one.bucket.id, home), {blob.id for blob in blobs}
        lent = moves_of(state_of(body_of(await self._registers.read(key)))).lent
        loans = [loan for loan in lent if loan.to == one.source and any(blob.id in ids for blob in loan.blobs)]
        for loan in loans[:-1]:
            await take_back(self._registers, key, loan, self._clock.wall_ms())

    async def _arrive(self, one: _Rename, id: bytes, version: ObjectVersion, data: bytes, now: int) -> bytes:
        """The id of the rename that this operation has made."""
        key = object_key(one.bucket.id, one.target)
        tell = announcement(one.bucket.config, one.bucket_name, one.target.decode(), current_origin(), "")
        made = msgspec.structs.replace(
            version,
            version_id=uuid7(now, self._random.bytes(10)),
            upload_id=b"",
            sealed=one.renew(version.sealed),
            borrowed=borrowed_from(homes_of(version, one.source), one.target),
        )

        def arrive(body: bytes) -> Outcome:
            state = settled_state(body)
            _check_never_versioned(state)
            check(one.condition, current(state))
            after = arrived(placed(state, made, now), id, one.source)
            return written(state, tell.of(after, notification.COPY, made, now), data, id)

        done = await self._keys.change(key, arrive, op=one.op or id, born=floor_above(id))
        if tell.may_want(notification.COPY):
            self._objects.on_event(key)
        return done


class _Rename:
    """What is asked for."""

    def __init__(
        self,
        bucket_name: str,
        bucket: BucketState,
        source: str,
        target: str,
        condition: WriteCondition,
        source_condition: WriteCondition,
        token: str,
        renew: Renew,
    ) -> None:
        self.bucket_name = bucket_name
        self.bucket = bucket
        self.source = source.encode()
        self.target = target.encode()
        self.condition = condition
        self.source_condition = source_condition
        self.renew = renew
        asked = b"\0".join((token.encode(), self.source, self.target))
        self.op = hashlib.blake2b(asked, digest_size=16).digest() if token else None


class _Changed(Conflict):
    """The source is another one than a moment ago."""


_VERSIONED = "an object of a bucket that is or was versioned cannot be renamed; copy it, and delete it"


def _settled(body: bytes) -> Outcome:
    """Changes nothing, but for a rename that is on its way."""
    settled_state(body)
    return Outcome()


def _check_never_versioned(state: KeyState) -> None:
    if any(not one.null for one in state.versions):
        raise NotRenamable(_VERSIONED)


def _wanted(state: KeyState, one: _Rename) -> ObjectVersion:
    _check_never_versioned(state)
    found = current(state)
    check(one.source_condition, found)
    if found is None:
        raise NoSuchKey(f"there is no object {one.source.decode()!r} in bucket {one.bucket_name!r}")
    return found
