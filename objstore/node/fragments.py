"""The fragments of a node: envelopes in volumes, found through the index.

A fragment is immutable. It becomes visible with one commit, after its envelope was verified and made durable; it
goes with one commit, and its space is given back afterwards. Between request and commit an extent belongs to the
request, then to the `settled` call of the commit, so a cancelled request leaks nothing.

Changes of one fragment follow each other (`objstore.node.claims`); different fragments never wait for each other.
Their bytes are read in `objstore.node.reads`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, TypeVar

from objstore.codec.envelope import EnvelopeHeader, fragment_of, shape_of
from objstore.model import limits
from objstore.model.errors import Corrupt, InvalidRequest, NotFound, ObjstoreError, Unavailable
from objstore.model.manifest import FragmentId
from objstore.model.places import volume_path
from objstore.node import index
from objstore.node.budget import PayloadBudget
from objstore.node.claims import Claim, Claims
from objstore.node.commit import GroupCommit, shortage
from objstore.node.fragment_changes import FragmentChanges
from objstore.node.fragment_rows import FragmentRows
from objstore.node.index import FRAGMENT_BYTES, Held, StoredCopy
from objstore.node.quarantine import Bounds, Overdue
from objstore.node.shown import Shown
from objstore.node.space import Space
from objstore.node.stored import AS_IT_IS, READ_BYTES, Damage, How, find_damage
from objstore.node.toll import Toll
from objstore.node.trimming import TrimFence
from objstore.node.volumes import DIRECT_BYTES_MIN, Extent, Volumes, is_beyond
from objstore.ports import KV, SHORTAGES, Buffer, Clock, Write
from objstore.wire.messages import (
    FragDelete,
    FragErase,
    FragList,
    FragListed,
    FragLocate,
    FragLocated,
    FragVerify,
    Ok,
    Reply,
)

logger = logging.getLogger(__name__)

INLINE_IO_MAX = 64 * limits.KIB  # below, a read or write of the page cache is cheaper than a thread
WRITES_MAX = 2  # that wait for the disk at a time: commits need threads too
DELETE_BATCH = 512
LOST_BATCH = 512

T = TypeVar("T")


class Before(NamedTuple):
    """What was stored under the id of an arriving fragment."""

    held: Held | None
    damage: Damage | None  # why it is not sound, as far as that was looked at
    is_same: bool  # sound, and as long as the new one


NOTHING = Before(None, None, False)

_Answer = tuple[Reply, Buffer]


class FragmentStore:
    def __init__(
        self,
        kv: KV,
        volumes: Volumes,
        commits: GroupCommit,
        space: Space,
        clock: Clock,
        cluster_id: str,
        partitions: int,
        life: int,
    ) -> None:
        self._volumes = volumes
        self._commits = commits
        self._rows = FragmentRows(kv, commits, space)
        self._clock = clock
        self._cluster_id = cluster_id
        self._trims = TrimFence(kv, commits)
        self.claims = Claims()
        self.space = space
        self._writing = asyncio.Semaphore(WRITES_MAX)
        self.toll = Toll()
        self._overdue = Overdue()
        self._replaced = 0  # damaged copies that went to quarantine as a sound one came: the toll knows of all others
        self.budget = PayloadBudget()
        self.partitions = partitions
        self.changes = FragmentChanges(partitions, life)
        self.shown = Shown(self._rows, lambda: self.count)
        self.count = 0
        self._lost: dict[int, int | None] = {}  # what is left of volumes whose fragments are not looked through yet

    def recover(self) -> None:
        """Blocking, once, at start: what is kept in memory, from the index.

        Fragments whose volume is gone or cut short go to quarantine first, so that nobody counts on them.
        """
        self._trims.recover()
        self._rows.recover()
        sizes = self._volumes.sizes()

        def is_lost(extent: Extent) -> bool:
            return is_beyond(extent, sizes.get(extent.volume))

        occupied = index.Occupied(self._rows.whole())
        if any(map(is_lost, occupied)):
            lost = 0
            strays = index.strays(self._rows.whole(), is_lost)
            while batch := list(islice(strays, LOST_BATCH)):
                self._rows.remove_now(self._losing(batch, sizes))
                for stray in batch:
                    if stray.table == index.FRAG:
                        self.changes.went(stray.held.partition, stray.fragment)
                        lost += 1
            logger.error("%d fragments lay in volumes that are gone or cut short, and are now in quarantine", lost)
            occupied = index.Occupied(self._rows.whole())
        self.count = occupied.fragments
        self.toll.recover(self._rows.whole())
        self._volumes.recover(occupied)

    # --- adding --------------------------------------------------------------------------------------------

    def check_partition(self, partition: int, fragment: bytes = b"") -> None:
        if partition >= self.partitions:
            raise InvalidRequest(f"partition {partition} does not exist: this cluster has {self.partitions}")
        if fragment and (home := index.partition_of(fragment, self.partitions)) != partition:
            raise InvalidRequest(f"{name_of(fragment)} belongs to partition {home}, the request says {partition}")

    def check_header(self, header: EnvelopeHeader, header_length: int, fragment: bytes, length: int) -> None:
        """The envelope is what the request says it is, and as long as its own header says."""
        if header.cluster_id != self._cluster_id:
            raise Corrupt(f"the envelope belongs to cluster {header.cluster_id}, this node to {self._cluster_id}")
        if fragment_of(header).pack() != fragment:
            held = name_of(fragment_of(header).pack())
            raise Corrupt(f"the envelope holds {held}, the request says {name_of(fragment)}")
        expected = header_length + shape_of(header).body_length(header.shard)
        if expected != length:
            raise Corrupt(f"the envelope should have {expected} bytes by its header, but {length} were announced")

    def has(self, fragment: bytes) -> bool:
        return self._rows.find(fragment) is not None

    async def examine(self, fragment: bytes, length: int) -> Before:
        """What is stored under that id, and whether it makes a new envelope of that length needless."""
        held = self._rows.find(fragment)
        if held is None:
            return NOTHING
        if held.extent.length != length:
            return Before(held, None, False)
        damage = await self._damage(fragment, held)
        return Before(held, damage, damage is None)

    def add(self, fragment: bytes, held: Held, before: Before, claim: Claim) -> asyncio.Future[None]:
        """Queue the commit that makes an envelope visible, written or to be written by `write_later`. One that it
        replaces is freed, or goes to quarantine if it was damaged."""
        old = before.held
        writes: list[Write] = []
        if old is not None and before.damage is not None:
            logger.error("%s was %s (%s) and is replaced", name_of(fragment), *before.damage)
            at_ms = self._rows.free_ms(fragment, self._clock.wall_ms())
            writes += index.quarantining(fragment, old, before.damage.text, at_ms)
        elif old is not None:
            writes += index.removing(fragment, old)
        writes += index.adding(fragment, held)

        def settled(error: ObjstoreError | None) -> None:
            claim.release()
            if error is not None:
                self.abandon(held.extent)
                return
            self._volumes.keep(held.extent)
            self.toll.settle([fragment])
            self.changes.came(held.partition, fragment)
            self.shown.came(fragment, held)
            if old is None:
                self.count += 1
            elif before.damage is None:
                self._give_back([old.extent], kept=True)
            else:
                self._replaced += 1

        done = self._rows.add(writes, held.extent.volume, settled)
        claim.hand_over()
        return done

    def abandon(self, extent: Extent) -> None:
        """Free an extent that was reserved and never became visible. After a failure of the disk only the next start
        knows whether it did."""
        if self._commits.fatal is None:
            self._give_back([extent], kept=False)

    def reserve(self, length: int, *, backfill: bool = False) -> Extent:
        self.space.need_for_fragment(length, backfill=backfill)
        try:
            return self._volumes.reserve(length)
        except OSError as error:  # a new volume could not be created
            raise self._commits.failed(error) from error

    def write_later(self, extent: Extent, data: Buffer) -> None:
        """The commit that `add` has just queued writes it: a thread of its own would cost more."""
        self._volumes.write_later(extent, data)

    async def write(self, extent: Extent, pieces: Sequence[Buffer], offset: int, check: Callable[[], None]) -> None:
        """Verify with `check`, then write into the extent, as `File.write_direct` does: to find memory in the page
        cache takes many times the CPU of the write, for bytes that have to go to the disk at once anyway."""
        try:
            file = self._volumes.file(extent.volume)

            def job() -> None:
                check()
                file.write_direct(pieces, extent.offset + offset)

            async with self._writing:
                await asyncio.get_running_loop().run_in_executor(None, job)
        except OSError as error:
            raise self._commits.failed(error) from error

    def sync_early(self, extent: Extent) -> None:
        """Begin to make durable what is written of it, unless a commit is at work. By the commit queue, as the kernel
        tells of a lost write once: any other sync could take that news from the one that an answer rests on."""
        if not self._commits.is_busy:
            self._commits.submit(volumes=[extent.volume], light=True)

    # --- looking -------------------------------------------------------------------------------------------

    async def locate(self, request: FragLocate, payload: Buffer) -> _Answer:
        if request.segment >= 1 << 32:
            raise InvalidRequest(f"segment {request.segment} is not a segment number")
        segment = request.blob + request.segment.to_bytes(4, "big")
        return FragLocated(index.shards_of(self._rows.of_segments([segment]), segment)), b""

    async def list(self, request: FragList, payload: Buffer) -> _Answer:
        for partition in (request.partition, *request.further):
            self.check_partition(partition)
        rows = self._rows.whole()

        def read() -> FragListed:
            found, lengths, more = index.list_partition(rows, request.partition, request.after, request.limit)
            further = index.list_further(rows, request.further, len(found), request.limit)
            return FragListed(b"".join(found), lengths, more, tuple(further))

        return await asyncio.get_running_loop().run_in_executor(None, read), b""

    async def verify(self, request: FragVerify, payload: Buffer) -> _Answer:
        await self._trims.raise_to(request.epoch)
        await self.check(request.fragment)
        return Ok(), b""

    def lengths_after(self, fragment: bytes, limit: int) -> Sequence[tuple[bytes, int]]:
        """(id, bytes) of fragments behind one, in order."""
        start = fragment + b"\x00" if fragment else b""
        rows = self._rows.whole().scan(index.FRAG, start, limit=limit)
        return [(key, index.unpack(row).extent.length) for key, row in rows]

    async def check(self, fragment: bytes) -> None:
        """Read it back. Raises Corrupt if it is damaged, and then it is in quarantine; NotFound if it is not here."""
        if damage := await self.inspect(fragment):
            raise Corrupt(f"{name_of(fragment)} was damaged on the disk and is now in quarantine: {damage.text}")

    async def inspect(self, fragment: bytes, how: How = AS_IT_IS) -> Damage | None:
        """Read it back. What is found damaged is in quarantine on return. Raises NotFound if it is not here."""
        async with self.budget.hold(READ_BYTES), self.claims.hold(fragment) as claim:
            held = self.find(fragment)
            damage = await self._damage(fragment, held, how)
            if damage is not None:
                await self._quarantine(fragment, held, damage, claim)
            return damage

    def find(self, fragment: bytes) -> Held:
        held = self._rows.find(fragment)
        if held is None:
            raise NotFound(f"{name_of(fragment)} is not on this node")
        return held

    async def _damage(self, fragment: bytes, held: Held, how: How = AS_IT_IS) -> Damage | None:
        """Why the stored envelope is not what it should be; None: it is sound."""

        def look() -> Damage | None:
            file = self._volumes.look_up(held.extent.volume)
            return find_damage(file, held.extent, held.header_length, fragment, self._cluster_id, how)

        try:
            volume, offset, length = held.extent
            if not how.fresh and length < DIRECT_BYTES_MIN and self._volumes.file(volume).is_cached(length, offset):
                return look()  # as after a repair: a thread would cost more
            return await asyncio.get_running_loop().run_in_executor(None, look)
        except FileNotFoundError:
            number = held.extent.volume  # nothing more goes into it; `quarantine_lost` sees to the rest of what it had
            self._lost |= self._volumes.close_lost({number: self._volumes.expected([number]).get(number, 0)}, {})
            return Damage("missing", f"{volume_path(number)} is gone")
        except PermissionError as error:  # says nothing of the bytes, and nothing comes back from quarantine
            raise Unavailable(f"This node may not read its volumes ({error}); give them back to its user.") from error
        except OSError as error:
            if error.errno in SHORTAGES:
                raise shortage(error) from error
            return Damage("corrupt", f"it cannot be read: {error}")

    # --- removing ------------------------------------------------------------------------------------------

    async def delete(self, request: FragDelete | FragErase, payload: Buffer) -> _Answer:
        partition, epoch = (request.partition, request.epoch) if isinstance(request, FragDelete) else (None, 0)
        if partition is not None:
            self.check_partition(partition)
        raw = request.fragments
        if len(raw) % FRAGMENT_BYTES:
            raise InvalidRequest(f"{type(request).__name__}: a fragment id has 21 bytes")
        fragments = {raw[at : at + FRAGMENT_BYTES] for at in range(0, len(raw), FRAGMENT_BYTES)}
        # Those whose rows wait need room in the journal: others go first, which makes some.
        waiting = set(filter(self._rows.is_waiting, fragments))
        for group in (sorted(fragments - waiting), sorted(waiting)):
            for start in range(0, len(group), DELETE_BATCH):
                await self._delete(partition, group[start : start + DELETE_BATCH], epoch)
        return Ok(), b""

    async def _delete(self, partition: int | None, fragments: Sequence[bytes], epoch: int) -> None:
        """Also removes quarantined copies: the proof that nobody needs the fragment covers them."""
        async with self.claims.hold(*fragments) as claim:
            if epoch:
                self._trims.check(epoch)
            copies = index.copies_of(self._rows.of_segments(fragments), fragments)
            gone = [copy for copy in copies if partition in (None, copy.held.partition)]
            if not gone:
                return
            given_back: list[asyncio.Future[None]] = []

            def settled(error: ObjstoreError | None) -> None:
                claim.release()
                if error is None:
                    self.toll.settle(fragments)
                    for copy in gone:
                        if copy.table == index.FRAG:
                            self._went(copy.held.partition, copy.fragment)
                    freed = [copy.held.extent for copy in gone if copy.held.extent.length]
                    given_back.append(self._give_back(freed, kept=True))

            writes = [write for copy in gone for write in index.removal_of(copy)]
            done = self._rows.remove(writes, settled)
            claim.hand_over()
            await done
            await asyncio.wait(given_back)

    async def _quarantine(self, fragment: bytes, held: Held, damage: Damage, claim: Claim) -> None:
        logger.error("%s is %s and goes to quarantine: %s", name_of(fragment), damage.kind, damage.text)
        now_ms = self._clock.wall_ms()

        def settled(error: ObjstoreError | None) -> None:
            claim.release()
            if error is None:
                self.toll.note(fragment, damage.kind, now_ms)
                self._went(held.partition, fragment)

        writes = index.quarantining(fragment, held, damage.text, self._rows.free_ms(fragment, now_ms))
        done = self._rows.remove(writes, settled)
        claim.hand_over()
        await done

    async def quarantine_lost(self) -> None:
        """Periodic: what lay in volumes that vanished or were cut since their last look is no longer held."""
        loop = asyncio.get_running_loop()
        await self._close_lost(self._volumes.next_to_check())
        if not self._lost:
            return
        await self._close_lost(None)  # they seldom go alone, and each search below reads the whole index
        lost, self._lost = self._lost, {}  # others may be found meanwhile
        strays = index.strays(self._rows.whole(), lambda at: at.volume in lost and is_beyond(at, lost[at.volume]))
        before = self.count
        try:
            while batch := await loop.run_in_executor(None, lambda: [*islice(strays, LOST_BATCH)]):
                await self._quarantine_lost(batch, lost)
        except (OSError, ObjstoreError):
            self._lost = lost | self._lost
            raise
        logger.error("Fragments of lost volumes are now in quarantine; %d of %d are left", self.count, before)

    async def _close_lost(self, numbers: Sequence[int] | None) -> None:
        expected = self._volumes.expected(numbers)
        sizes = await asyncio.get_running_loop().run_in_executor(None, self._volumes.sizes, expected)
        self._lost |= self._volumes.close_lost(expected, sizes)

    async def _quarantine_lost(self, strays: Sequence[StoredCopy], sizes: Mapping[int, int | None]) -> None:
        names = sorted({stray.fragment for stray in strays})
        async with self.claims.hold(*names) as claim:
            current = self._rows.unchanged(strays)
            if not current:
                return
            now_ms = self._clock.wall_ms()

            def settled(error: ObjstoreError | None) -> None:
                claim.release()
                if error is not None:
                    return
                for stray in current:
                    if stray.table == index.FRAG:
                        self.toll.note(stray.fragment, "missing", now_ms)
                        self._went(stray.held.partition, stray.fragment)
                self._give_back([stray.held.extent for stray in current], kept=True)

            done = self._rows.remove(self._losing(current, sizes), settled)
            claim.hand_over()
            await done

    async def purge_quarantine(self, bounds: Bounds) -> None:
        """Periodic: damaged copies that were kept long enough, or are too many, go."""
        now, loop = self._clock.wall_ms(), asyncio.get_running_loop()
        came = self.toll.found.total() + self._replaced
        copies = await loop.run_in_executor(None, self._overdue.find, self._rows.whole(), came, bounds, now)
        for start in range(0, len(copies), DELETE_BATCH):
            await self._purge(copies[start : start + DELETE_BATCH])
        if copies:
            logger.warning("%d damaged copies left quarantine for good, the oldest first", len(copies))

    async def _purge(self, copies: Sequence[StoredCopy]) -> None:
        async with self.claims.hold(*sorted({copy.fragment for copy in copies})) as claim:
            current = self._rows.unchanged(copies)
            if not current:
                return

            def settled(error: ObjstoreError | None) -> None:
                claim.release()
                if error is None:
                    self._give_back([copy.held.extent for copy in current if copy.held.extent.length], kept=True)

            self.toll.settle(copy.fragment for copy in current)
            writes = [write for copy in current for write in index.removal_of(copy)]
            done = self._rows.remove(writes, settled)
            claim.hand_over()
            await done

    def _went(self, partition: int, fragment: bytes) -> None:
        self.count -= 1
        self.changes.went(partition, fragment)
        self.shown.went(fragment)

    def _losing(self, strays: Sequence[StoredCopy], sizes: Mapping[int, int | None]) -> Sequence[Write]:
        now = self._clock.wall_ms()
        writes: list[Write] = []
        for stray in strays:
            volume, offset, length = stray.held.extent
            size = sizes.get(volume)
            what = "is gone" if size is None else f"was cut to {size} bytes"
            reason = f"{volume_path(volume)} {what}; it had {length} bytes at {offset}"
            writes += index.losing(stray, reason, self._rows.free_ms(stray.fragment, now))
        return writes

    def _give_back(self, extents: Sequence[Extent], *, kept: bool) -> asyncio.Future[None]:
        job = self._volumes.release(extents, kept=kept)
        return asyncio.get_running_loop().run_in_executor(None, job)


async def on_disk(length: int, job: Callable[[], T]) -> T:
    """Run a job that touches `length` bytes: at once when that is little, else in a thread."""
    if length < INLINE_IO_MAX:
        return job()
    return await asyncio.get_running_loop().run_in_executor(None, job)


def name_of(fragment: bytes) -> str:
    blob, segment, shard = FragmentId.unpack(fragment)
    return f"fragment {blob.hex()} segment {segment} shard {shard}"
