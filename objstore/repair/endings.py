"""What is left of uploads and buckets that are over, and the proofs that they are (INV-7).

    upload    its register says completed or aborted; or it was written once and is empty now, because it was forgotten
              long after it had ended. Nobody writes a part before having seen the upload open, so of a part that
              exists the upload was open once: empty means ended. Ids are never used again. Whose blobs the object
              took is then seen in the object's own register.
    part      that was stored and never committed, of an upload that is still open: given up in its own register, as
              the blob of a PUT is. Else a node could not be drained before some client has ended that upload.
    bucket    the register of its name lists its id among the ended ones, since the change that removed the bucket.
              Everything under that id goes: writes that come late are refused by whoever wrote them (INV-8).
    attempt   to complete an upload, listed in the object's register: goes when the upload has ended, or does not name
              it. One that has made its object, and whose gateway died then, is finished here. One that has not is the
              client's to repeat: what it wanted (a condition) is not known here.

A register that was never written, as far as its replicas know, proves nothing.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field

from objstore.engine.buckets import ended_in, without_ended
from objstore.engine.keystate import floor_above, state_of
from objstore.engine.movestate import lent_ids, moves_of
from objstore.engine.uploadstate import ENDED, REFUSABLE, blobs_of_part, ended_as, listing_of_part, part_key, upload_key
from objstore.engine.uses import Changing
from objstore.model.ids import BlobId, BucketId, uuid7_ms
from objstore.model.manifest import BlobRef
from objstore.model.records import Attempt, PartState, RegisterKey, Space, UploadState, decode, encode
from objstore.ports import Clock
from objstore.register.change import Change, Outcome, body_of
from objstore.repair.comparing import in_turns
from objstore.repair.deletion import Deletion
from objstore.repair.inventory import Inventory
from objstore.repair.record import Record
from objstore.repair.settings import RepairSettings
from objstore.repair.slices import give_way

log = logging.getLogger(__name__)


@dataclass(slots=True)
class _Proof:
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    was_sought: bool = False
    chosen: frozenset[BlobId] | None = None
    kept: frozenset[BlobId] | None = None


class Endings:
    def __init__(
        self, registers: Changing, inventory: Inventory, deletion: Deletion, clock: Clock, settings: RepairSettings
    ) -> None:
        self._registers = registers
        self._inventory = inventory
        self._deletion = deletion
        self._clock = clock
        self._settings = settings
        self._empty_since: dict[BucketId, float] = {}  # ended buckets of which nothing was found, by our own clock
        self._proofs: defaultdict[tuple[BucketId, bytes, bytes], _Proof] | None = None  # see `sharing_proofs`

    # --- uploads ---

    async def collect_part(self, name: bytes) -> None:
        """`name`: of its register, as all that garbage collection goes through."""
        key = RegisterKey.unpack(name)
        body = body_of(await self._registers.read(key))
        if not body:
            return
        part = decode(body, PartState)
        chosen = await self._chosen_of(key.bucket, part.key, key.name[:16])
        if chosen is None:
            return
        unchosen = [ref for ref in blobs_of_part(part) if ref.id not in chosen]
        if await self._deletion.all(unchosen):
            await self._bury(key, body)
            self._finish(unchosen)

    async def is_orphan(self, bucket: BucketId, key: bytes, about: Mapping[str, str], blob: BlobId) -> bool:
        """Whether nothing names this blob of a part, and nothing ever will. `about`: as its envelopes say."""
        upload, number = bytes.fromhex(about["upload-id"]), int(about["part-number"])
        chosen = await self._chosen_of(bucket, key, upload)
        if chosen is not None:
            return blob not in chosen or blob not in await self._kept_of(bucket, key, upload)
        if REFUSABLE not in about:
            return False
        if await self._registers.change(part_key(bucket, upload, number), _give_up_part(blob)) != b"dead":
            return False
        # Read afterwards: only while the upload is open do its parts keep all that they have ever named.
        body = body_of(await self._registers.read(upload_key(bucket, key, upload)))
        return bool(body) and decode(body, UploadState).status not in ENDED

    async def _chosen_of(self, bucket: BucketId, key: bytes, upload: bytes) -> frozenset[BlobId] | None:
        """Blobs that the object may have taken from an upload that has ended; None: it is not proven to have.

        Only for uploads of which a part or a fragment exists."""
        proof = self._proof_of(bucket, key, upload)
        async with proof.turn:
            if not proof.was_sought:
                proof.was_sought = True  # if that fails, the others do not wait as long again, one after the other
                proof.chosen = await self._read_chosen(bucket, key, upload)
        return proof.chosen

    async def _kept_of(self, bucket: BucketId, key: bytes, upload: bytes) -> frozenset[BlobId]:
        """What the object still names, of an upload that was seen completed: that is only after it was made."""
        proof = self._proof_of(bucket, key, upload)
        async with proof.turn:
            if proof.kept is None:
                proof.kept = await self._named_by(bucket, key)
        return proof.kept

    def _proof_of(self, bucket: BucketId, key: bytes, upload: bytes) -> _Proof:
        return self._proofs[bucket, key, upload] if self._proofs is not None else _Proof()

    @contextmanager
    def sharing_proofs(self) -> Iterator[None]:
        """Meanwhile each upload is read once: it names all its parts, and each of them asks. A proof holds for ever, as
        no object comes to name more of an upload that has ended."""
        self._proofs = defaultdict(_Proof)
        try:
            yield
        finally:
            self._proofs = None

    async def _read_chosen(self, bucket: BucketId, key: bytes, upload: bytes) -> frozenset[BlobId] | None:
        value = await self._registers.read(upload_key(bucket, key, upload))
        if body := body_of(value):
            state = decode(body, UploadState)
            return frozenset(ref.id for ref in state.blobs) if state.status in ENDED else None
        return await self._named_by(bucket, key) if value.state else None

    async def _named_by(self, bucket: BucketId, key: bytes) -> frozenset[BlobId]:
        known = state_of(body_of(await self._registers.read(RegisterKey(bucket, Space.OBJECT, key))))
        retired = {old.blob.id for old in known.retired}  # it is still read, and collected with its object
        return frozenset(ref.id for version in known.versions for ref in version.blobs) | lent_ids(known) | retired

    async def collect_upload(self, name: bytes) -> None:
        """Forget an upload that ended long ago, when none of its parts is left."""
        key = RegisterKey.unpack(name)
        body = body_of(await self._registers.read(key))
        if body and decode(body, UploadState).status in ENDED:
            await self._bury(key, body)

    async def settled(self, key: RegisterKey, attempts: tuple[Attempt, ...], horizon: int) -> frozenset[Attempt]:
        """Which of the attempts listed for an object need not be listed any longer, unless they have made it since."""
        done: set[Attempt] = set()
        for attempt in attempts:
            if uuid7_ms(attempt.id) <= horizon and await self._is_settled(key, attempt):
                done.add(attempt)
        return frozenset(done)

    async def _is_settled(self, key: RegisterKey, attempt: Attempt) -> bool:
        where = upload_key(key.bucket, key.name, attempt.upload)
        value = await self._registers.read(where)
        body = body_of(value)
        if not body:
            return bool(value.state)  # it was there once: the attempt was listed after a look at it
        upload = decode(body, UploadState)
        if upload.status in ENDED:
            return True
        if upload.attempt != attempt.id:
            return not attempt.made
        if attempt.made:
            ended = encode(ended_as(upload, "completed", self._clock.wall_ms()))
            await self._registers.change(where, lambda now: Outcome(b"", ended) if now == body else Outcome())
        return False

    # --- buckets ---

    async def is_gone(self, bucket: BucketId) -> bool:
        """Whether the register of its name says that this bucket was deleted."""
        name = self._inventory.ended_buckets.get(bucket)
        if name is None:
            return False
        return bucket in ended_in(body_of(await self._registers.read(RegisterKey.unpack(name))))

    def found_something_of(self, bucket: BucketId) -> None:
        self._empty_since.pop(bucket, None)

    async def left_of_buckets(self) -> list[bytes]:
        """Registers of ended buckets that still say something; buckets that have had none for long are forgotten."""
        ended = dict.fromkeys([one for one in list(self._inventory.ended_buckets) if await self.is_gone(one)])
        if not ended:
            return []
        left: dict[BucketId, list[bytes]] = {bucket: [] for bucket in ended}
        inventory = self._inventory
        for partition in sorted({one for bucket in ended for one in inventory.topology.partitions_of(bucket)}):
            table = inventory.records.get(partition, {})
            async for keys in in_turns(list(table)):
                for key in keys:
                    record = table.get(key) if (bucket := BucketId(key[:16])) in left else None
                    if record is not None and record != Record(record.ballot, dead=record.dead):
                        left[bucket].append(key)
            await give_way()
        for bucket, keys in left.items():
            await self._forget_bucket(bucket, bool(keys))
        return [key for keys in left.values() for key in keys]

    async def collect_of_bucket(self, name: bytes) -> None:
        key = RegisterKey.unpack(name)
        body = body_of(await self._registers.read(key))
        if not body or (key.space is Space.OBJECT and state_of(body).events):
            return  # what is still to be told goes first: it does not wait for ever
        refs = _blobs_of(key.space, body)
        if await self._deletion.all(refs):
            await self._bury(key, body)
            self._finish(refs)

    async def _forget_bucket(self, bucket: BucketId, something: bool) -> None:
        """Once nothing of it has shown up for long. Should something come later still, it stays: the safe side."""
        now = self._clock.monotonic()
        if something:
            self.found_something_of(bucket)
        elif now - self._empty_since.setdefault(bucket, now) >= self._settings.upload_age_s:
            name = self._inventory.ended_buckets.get(bucket)
            if name is not None:
                await self._registers.change(RegisterKey.unpack(name), lambda body: without_ended(body, bucket))
            self._empty_since.pop(bucket, None)

    # --- both ---

    async def _bury(self, key: RegisterKey, body: bytes) -> None:
        """Make it a tombstone, unless it has changed since it was read."""
        await self._registers.change(key, lambda now: Outcome(b"", b"") if now == body else Outcome())

    def _finish(self, refs: list[BlobRef]) -> None:
        for ref in refs:
            self._deletion.done(ref.id)


def _give_up_part(blob: BlobId) -> Change:
    """Commits of a part that name this blob, or one as old, are refused from now on; unless it is named already."""

    def change(body: bytes) -> Outcome:
        part = decode(body, PartState) if body else None
        if part is not None and any(ref.id == blob for ref in blobs_of_part(part)):
            return Outcome(b"alive")
        return Outcome(b"dead", body, listing_of_part(part) if part is not None else b"", ids_floor=floor_above(blob))

    return change


def _blobs_of(space: Space, body: bytes) -> list[BlobRef]:
    """All that a register of this kind keeps alive or has still to be collected."""
    if space is Space.PART:
        return list(blobs_of_part(decode(body, PartState)))
    if space is Space.OBJECT:
        state = state_of(body)
        lent = (ref for one in moves_of(state).lent for ref in one.blobs)
        named = (ref for version in state.versions for ref in version.blobs)
        return [*named, *lent, *(old.blob for old in state.retired)]
    return []
