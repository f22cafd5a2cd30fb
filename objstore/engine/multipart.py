"""Multipart uploads: one register per upload, one per part, and one change on the object's key to complete.

Parts never contend with each other. A Complete lists an *attempt* in the object's own register, then fixes its parts
in the upload's register under it; the attempt's id is the operation that commits the object, and whoever finds it can
finish it. Before another attempt or an abort takes its place it is taken off the list, and one that is not listed
cannot commit: so at most one attempt ever makes the object, and an upload that says `aborted` never made one (INV-9).
What a part has named is collected only after the upload has ended, so a part that is uploaded again never takes away
bytes that a concurrent Complete has chosen. Long after its end an upload is forgotten: an id that is not there any more
means the same as one that has ended (NoSuchUpload), and comes never back.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from functools import partial
from itertools import pairwise

import msgspec

from objstore.engine.announcing import announcement
from objstore.engine.buckets import Buckets
from objstore.engine.infos import info_of
from objstore.engine.keystate import attempt_of, born_of, made_by, state_of, turned, with_attempt, without_attempts
from objstore.engine.objects import BecameVersioned, Objects
from objstore.engine.sealing import Unseal
from objstore.engine.tasks import both, meanwhile
from objstore.engine.types import (
    ALWAYS,
    ObjectInfo,
    PartInfo,
    WriteCondition,
)
from objstore.engine.uploads import Uploads, no_upload, parse_id
from objstore.engine.uploadstate import ENDED, REFUSABLE, ended_as, listing_of_part, part_key, upload_key
from objstore.engine.uses import Storing
from objstore.engine.writing import BlobWriter
from objstore.model import bucketconfig, limits, notification
from objstore.model.context import current_origin
from objstore.model.errors import (
    InvalidPart,
    InvalidPartOrder,
    NoSuchUpload,
    PartTooSmall,
)
from objstore.model.ids import BucketId, uuid7
from objstore.model.locking import BucketLock, with_default
from objstore.model.records import (
    NO_LOCK,
    Attempt,
    BucketState,
    ListEntry,
    Lock,
    ObjectVersion,
    PartState,
    RegisterKey,
    Retired,
    Space,
    UploadState,
    decode,
    encode,
)
from objstore.model.sealed import Sealed
from objstore.ports import Buffer, Clock, Random
from objstore.register.change import Outcome, body_of

ATTEMPTS_MAX = 16  # of one Complete among rivals


class Multipart:
    def __init__(
        self,
        registers: Storing,
        buckets: Buckets,
        uploads: Uploads,
        objects: Objects,
        writer: BlobWriter,
        clock: Clock,
        random: Random,
    ) -> None:
        self._registers = registers
        self._buckets = buckets
        self._uploads = uploads
        self._objects = objects
        self._writer = writer
        self._clock = clock
        self._random = random

    async def create(
        self,
        bucket_name: str,
        key: str,
        headers: dict[str, str],
        *,
        tags: Mapping[str, str] | None = None,
        lock: Lock = NO_LOCK,
        sealed: Sealed | None = None,
    ) -> str:
        bucket = await self._buckets.get(bucket_name, fresh=True)
        now = self._clock.wall_ms()
        upload = uuid7(now, self._random.bytes(10))
        state = UploadState(key.encode(), now, headers, tags=dict(tags or {}), lock=lock, sealed=sealed)
        new = Outcome(b"", encode(state), encode(ListEntry(0, "", now)))
        await self._registers.change(upload_key(bucket.id, key.encode(), upload), lambda _: new)
        await self._buckets.still(bucket_name, bucket.id)
        return upload.hex()

    async def put_part(
        self,
        bucket_name: str,
        key: str,
        upload_id: str,
        number: int,
        body: AsyncIterator[Buffer],
        size: int,
        *,
        content_md5: bytes | None = None,
        finish: Callable[[], dict[str, str]] | None = None,
        unseal: Unseal | None = None,
        admit: Callable[[Mapping[str, str]], None] | None = None,
    ) -> PartInfo:
        """Before the first byte is taken, `admit` may refuse the headers of the upload that the part belongs to, and
        `unseal` is asked for its key."""
        bucket, upload, state = await self._open(bucket_name, key, upload_id)
        if admit is not None:
            admit(state.headers)
        sealing = unseal(state.sealed) if unseal is not None else None
        assert sealing is not None or state.sealed is None, "a part of an encrypted upload needs its key"
        about = {"upload-id": upload_id, "part-number": str(number), REFUSABLE: ""}
        stored = await self._objects.store(
            bucket, bucket_name, key, body, size, about, content_md5, inline=False, sealing=sealing
        )
        try:
            headers = finish() if finish is not None else {}
        except BaseException:
            self._writer.discard(stored.blobs)
            raise
        now = self._clock.wall_ms()
        part = PartState(number, size, stored.md5.hex(), now, headers, stored.blobs, key=key.encode())
        await self._registers.change(part_key(bucket.id, upload, number), _replace_part(part), born=born_of(part.blobs))
        # if either has ended meanwhile the part does not count
        await both(self._uploads.open_state(bucket.id, key, upload), self._buckets.still(bucket_name, bucket.id))
        return PartInfo(number, size, part.etag, now, headers, state.sealed)

    async def _open(self, bucket_name: str, key: str, upload_id: str) -> tuple[BucketState, bytes, UploadState]:
        """NoSuchUpload unless it is."""
        bucket, state = await self._buckets.reading(
            bucket_name, lambda bucket: self._uploads.open_state(bucket, key, parse_id(upload_id))
        )
        return bucket, parse_id(upload_id), state

    async def complete(
        self,
        bucket_name: str,
        key: str,
        upload_id: str,
        parts: Sequence[tuple[int, str]],
        *,
        condition: WriteCondition = ALWAYS,
        headers: dict[str, str] | None = None,
        part_checksums: bytes = b"",
    ) -> ObjectInfo:
        """Join the named (part number, ETag) pairs. A repeat after success gives the same answer.

        Several may run at once: those that name the same parts share one attempt, and its operation is applied
        once; others give the attempt before up first. After a condition failed the upload stays as it is."""
        look = partial(self._look, key, upload_id, parts)
        bucket, (state, stored) = await self._buckets.reading(bucket_name, look)
        upload, etag = parse_id(upload_id), _joint_etag(parts)
        for _ in range(ATTEMPTS_MAX):
            if state is None:
                made = await self._made(bucket.id, key, upload)
                if made is None or made.etag != etag:
                    break
                await self._buckets.confirm(bucket_name, bucket.id)  # it was forgotten long after it made the object
                return info_of(bucket_name, key, made, b"", versioned=bool(bucket.versioning))
            if state.status == "aborted":
                break
            version = self._objects.new_version(
                sum(state.parts),
                state.etag,
                state.headers,
                state.blobs,
                mode=bucket.versioning,
                parts=state.parts,
                upload_id=upload,
                tags=state.tags,
                lock=with_default(state.lock, bucketconfig.get(bucket.config, BucketLock), self._clock.wall_ms()),
                sealed=state.sealed,
                part_checksums=state.part_checksums,
            )
            if state.status == "completed":
                if state.etag != etag:
                    raise InvalidPart("this upload was completed already, with other parts")
                await self._buckets.confirm(bucket_name, bucket.id)  # who ended it may not have (INV-8)
                return await self._result(bucket_name, bucket, key, upload, version)
            if state.status == "completing" and state.etag == etag:
                try:
                    await self._objects.commit(
                        bucket.id,
                        key,
                        version,
                        b"",
                        condition,
                        announcement(bucket.config, bucket_name, key, current_origin(), bucket.versioning),
                        notification.COMPLETE,
                        mode=bucket.versioning,
                        op=state.attempt,
                    )
                except BecameVersioned:
                    bucket = await self._buckets.get(bucket_name, fresh=True)
                    state, stored = await look(bucket.id)
                    continue
                except NoSuchUpload:
                    before, (state, stored) = state, await look(bucket.id)
                    if state is None or state != before:
                        continue
                    # given up by somebody who has not put another in its place, or made and then replaced
                    stored = await self._uploads.named(bucket.id, upload, [number for number, _ in parts])
                else:
                    await self._buckets.confirm(bucket_name, bucket.id)
                    ending = self._end(bucket.id, key, upload, state, "completed")
                    return (await both(ending, self._result(bucket_name, bucket, key, upload, version)))[1]
            chosen = _checked(stored, parts)
            state = await self._choose(bucket.id, key, upload, state, chosen, etag, headers or {}, part_checksums)
            if state is None:
                state, stored = await look(bucket.id)
        raise no_upload(upload_id)

    async def _look(
        self, key: str, upload_id: str, parts: Sequence[tuple[int, str]], bucket: BucketId
    ) -> tuple[UploadState | None, list[PartState]]:
        """The upload; and what is stored of these parts, if they have yet to be chosen."""
        upload, etag = parse_id(upload_id), _joint_etag(parts)
        with meanwhile(self._uploads.named(bucket, upload, [number for number, _ in parts])) as stored:
            state = await self._uploads.find(bucket, key, upload)
            return state, [] if state is None or state.status in ENDED or state.etag == etag else await stored()

    async def _result(
        self, bucket_name: str, bucket: BucketState, key: str, upload: bytes, made: ObjectVersion
    ) -> ObjectInfo:
        """The version that this upload made, as it stands in the register if the key still has it."""
        found = await self._made(bucket.id, key, upload) or made
        return info_of(bucket_name, key, found, b"", versioned=bool(bucket.versioning))

    async def _made(self, bucket: BucketId, key: str, upload: bytes) -> ObjectVersion | None:
        """The version that this upload made, while the key has it."""
        body = body_of(await self._registers.read(RegisterKey(bucket, Space.OBJECT, key.encode())))
        return made_by(state_of(body), upload)

    async def _give_up(
        self, bucket: BucketId, key: str, upload: bytes, state: UploadState, instead: Attempt | None = None
    ) -> bool:
        """Make sure that the attempt of `state`, if there is one, will never make the object (INV-9), and list another.

        False: it has made it already; then the upload is completed here, whoever was about to do so."""
        if state.status != "completing" and instead is None:
            return True

        def change(body: bytes) -> Outcome:
            known = state_of(body)
            old = attempt_of(known, state.attempt)
            if made_by(known, upload) is not None or (old is not None and old.made):
                return Outcome(b"made")
            new = without_attempts(known, frozenset((state.attempt,)))
            new = with_attempt(new, instead) if instead is not None else new
            return turned(known, new)

        if await self._registers.change(RegisterKey(bucket, Space.OBJECT, key.encode()), change) == b"made":
            if state.status == "completing":
                await self._end(bucket, key, upload, state, "completed")
            return False
        return True

    async def _withdraw(self, bucket: BucketId, key: str, attempt: Attempt) -> None:
        """Off the list: no upload names it."""

        def change(body: bytes) -> Outcome:
            known = state_of(body)
            return turned(known, without_attempts(known, frozenset((attempt.id,))))

        await self._registers.change(RegisterKey(bucket, Space.OBJECT, key.encode()), change)

    async def _choose(
        self,
        bucket: BucketId,
        key: str,
        upload: bytes,
        before: UploadState,
        chosen: Sequence[PartState],
        etag: str,
        headers: dict[str, str],
        part_checksums: bytes,
    ) -> UploadState | None:
        """Fix the parts in the upload's register under a new attempt, the one of `before` given up.

        No effect when that one has made the object, or when the upload has changed since `before`. Returns the
        upload as this has left it; None: it has to be read."""
        attempt = Attempt(uuid7(self._clock.wall_ms(), self._random.bytes(10)), upload)
        if not await self._give_up(bucket, key, upload, before, attempt):
            return None

        def fixed(state: UploadState) -> UploadState:
            return UploadState(
                state.key,
                state.created_ms,
                {**state.headers, **headers},
                "completing",
                tuple(blob for part in chosen for blob in part.blobs),
                tuple(part.size for part in chosen),
                etag,
                attempt.id,
                tags=state.tags,
                lock=state.lock,
                sealed=state.sealed,
                part_checksums=part_checksums,
            )

        def change(body: bytes) -> Outcome:
            if not body:
                raise no_upload(upload.hex())
            state = decode(body, UploadState)
            if (state.status, state.attempt) != (before.status, before.attempt):
                return Outcome(b"other")
            found = b"same" if state == before else b""  # its data key may have been wrapped anew
            return Outcome(found, encode(fixed(state)), encode(ListEntry(0, "", state.created_ms)))

        found = await self._registers.change(upload_key(bucket, key.encode(), upload), change)
        if found == b"other":
            await self._withdraw(bucket, key, attempt)
        return fixed(before) if found == b"same" else None

    async def abort(self, bucket_name: str, key: str, upload_id: str) -> None:
        """NoSuchUpload when it has ended already, also when a Complete wins while this runs."""
        bucket, upload, state = await self._open(bucket_name, key, upload_id)
        while await self._give_up(bucket.id, key, upload, state):
            if await self._end(bucket.id, key, upload, state, "aborted"):
                return
            state = await self._uploads.open_state(bucket.id, key, upload)
        raise no_upload(upload_id)

    async def _end(self, bucket: BucketId, key: str, upload: bytes, before: UploadState, becomes: str) -> bool:
        """End the upload if it is still as in `before`; it is not listed any more."""
        now = self._clock.wall_ms()

        def change(body: bytes) -> Outcome:
            state = decode(body, UploadState) if body else None  # it ended long ago
            if state is None or (state.status, state.attempt) != (before.status, before.attempt):
                return Outcome(b"other")
            return Outcome(b"done", encode(ended_as(state, becomes, now)))

        return await self._registers.change(upload_key(bucket, key.encode(), upload), change) == b"done"


def _checked(stored: Sequence[PartState], named: Sequence[tuple[int, str]]) -> list[PartState]:
    """The parts that are named, as they are stored. Raises InvalidPart and PartTooSmall."""
    numbered = {part.number: part for part in stored}
    chosen: list[PartState] = []
    for number, etag in named:
        part = numbered.get(number)
        if part is None or part.etag != etag.strip('"'):
            raise InvalidPart(f"part {number} was not uploaded with ETag {etag}; list the parts to see what is there")
        chosen.append(part)
    for part in chosen[:-1]:
        if part.size < limits.PART_SIZE_MIN:
            raise PartTooSmall(f"part {part.number} has {part.size} bytes; all but the last need 5 MiB")
    return chosen


def _joint_etag(named: Sequence[tuple[int, str]]) -> str:
    """MD5 of the parts' MD5s, and their number. Raises InvalidPart and InvalidPartOrder."""
    if not named:
        raise InvalidPart("CompleteMultipartUpload names no part")
    numbers = [number for number, _ in named]
    if any(b <= a for a, b in pairwise(numbers)):
        raise InvalidPartOrder("part numbers must rise")
    digest = hashlib.md5(usedforsecurity=False)
    for number, etag in named:
        try:
            digest.update(bytes.fromhex(etag.strip('"')))
        except ValueError:
            raise InvalidPart(f"part {number} cannot have the ETag {etag}") from None
    return f"{digest.hexdigest()}-{len(named)}"


def _replace_part(part: PartState) -> Callable[[bytes], Outcome]:
    def change(body: bytes) -> Outcome:
        old = decode(body, PartState) if body else None
        retired = (*old.retired, *(Retired(blob, part.modified_ms) for blob in old.blobs)) if old else ()
        new = msgspec.structs.replace(part, retired=retired, size_before=old.counted if old else 0)
        return Outcome(b"", encode(new), listing_of_part(part))

    return change
