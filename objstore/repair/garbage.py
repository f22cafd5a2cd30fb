"""Garbage collection: what nothing needs any more goes, and only on proof (INV-7).

    retired   a register says "no longer mine" since longer than the delay. A linearizable read confirms that this
              is chosen; then the fragments go from their nodes, and last the entry in the register. A node that is out
              is not waited for (the entries would pile up); what it brings back are orphans.
    lent      what a key has lent to others by renames and clones comes back when they do not name it, and is retired
              then; renames that were cut short are settled: objstore/engine/moving.py.
    over      uploads and buckets that have ended, with their parts, objects and registers: objstore/repair/endings.py.
    orphans   fragments that no register was ever seen to name, old enough that no upload can still be under way:
              first the key's register is made to refuse ids as old as theirs, so that a late commit is refused; then
              they go. The age spares writes that are under way; nothing is lost if a clock is wrong.

"Not found" proves nothing and deletes nothing. Of orphans no more than `deletions_per_hour` fragments go; what clients
have replaced or deleted goes as fast as they do that, or disks would fill up with it.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from functools import partial
from typing import TypeAlias

import msgspec

from objstore.codec.envelope import EnvelopeHeader, decode_header, fragment_of
from objstore.engine.calls import Calls, ask, in_parallel
from objstore.engine.keystate import beside, floor_above, state_of, turned, without_attempts
from objstore.engine.movestate import lent_ids
from objstore.engine.moving import forget_arrivals, settle, take_back
from objstore.engine.uses import Changing
from objstore.model import limits
from objstore.model.errors import Corrupt, ObjstoreError
from objstore.model.ids import BlobId, BucketId, uuid7_ms
from objstore.model.records import Attempt, KeyState, Lent, Moves, RegisterKey, Space
from objstore.model.survey import Returning
from objstore.ports import Clock
from objstore.register.change import Change, Outcome, body_of
from objstore.repair.comparing import in_turns
from objstore.repair.deletion import Deletion
from objstore.repair.endings import Endings
from objstore.repair.inventory import Inventory
from objstore.repair.record import Record
from objstore.repair.settings import RepairSettings
from objstore.repair.slices import give_way
from objstore.wire.messages import FragHead, Ok

log = logging.getLogger(__name__)

Collect: TypeAlias = Callable[[bytes], Awaitable[None]]

WIDTH = 32  # many at a time cost less, as nodes commit them together; and hold up clients for longer
WIDTH_IN_A_HURRY = 128
PER_ROUND = 512  # registers or orphans in one round
PER_ROUND_MIN = 32
ROUNDS = 60  # of a second each, over which what is due at once is spread
SWEPT_PER_ROUND = 4000  # registers with garbage that are looked at, on average: some 15 ms
DRAINED_AGE_S = 600.0  # orphans of which a drained node has a fragment: it is waited for to be empty
MOVES_AGAIN_S = 5.0  # by then the survey has mostly seen what a look at renames and loans has changed
RETIRED_MAX = 256  # a register that names more lets go of what is deleted on some nodes; the rest become orphans


def round_of(waiting: int, *, hurry: bool) -> int:
    """How many go at once. Clients need the machine too, and each costs it as much as a write. The more wait, the more,
    so that space comes back as fast as somebody deletes who never stops. `hurry`: as of `Garbage.collect`."""
    return PER_ROUND if hurry else min(PER_ROUND, max(PER_ROUND_MIN, waiting // ROUNDS))


def next_round(waiting: OrderedDict[bytes, None], *, hurry: bool = False) -> list[bytes]:
    """Takes the first. Those that cannot go now, as a node is away, are found again later, and hold up no others."""
    return [waiting.popitem(last=False)[0] for _ in range(min(len(waiting), round_of(len(waiting), hurry=hurry)))]


class Garbage:
    def __init__(
        self,
        calls: Calls,
        registers: Changing,
        inventory: Inventory,
        clock: Clock,
        settings: RepairSettings,
    ) -> None:
        self._calls = calls
        self._registers = registers
        self._inventory = inventory
        self._clock = clock
        self._settings = settings
        self._deletion = Deletion(calls, inventory, clock, settings.deletions_per_hour)
        self._endings = Endings(registers, inventory, self._deletion, clock, settings)
        self._slow_at: float | None = None
        self._late: list[tuple[Collect, list[bytes]]] = []  # what the last slow look has found, and is still to go
        self._waiting: OrderedDict[bytes, None] = OrderedDict()  # registers that were found due
        self._rounds_to_sweep = 0
        self._undecided: dict[bytes, float] = {}  # registers whose attempts and loans are looked at again later
        self.returning = Returning()

    @property
    def tripped(self) -> bool:
        return self._deletion.tripped

    async def sweep(self) -> None:
        """Before each round: find what is due, and how much is on its way back. What is gone from every node that
        answers does not count: only its entry waits for the others. The more there is the rarer that is done, or to
        collect a million would take a million looks at each."""
        if self._rounds_to_sweep:
            self._rounds_to_sweep -= 1
            return
        self._rounds_to_sweep = len(self._inventory.garbage) // SWEPT_PER_ROUND
        size = last_ms = 0
        now, horizon = self._clock.monotonic(), self._ms_ago(self._settings.garbage_delay_s)
        async for keys in in_turns(list(self._inventory.garbage)):
            for key in keys:
                if (record := self._inventory.garbage.get(key)) is None:
                    continue
                if key not in self._waiting and self._is_due(key, horizon, now):
                    self._waiting[key] = None
                for retired in record.retired:
                    if not self._deletion.begun(retired.blob.id):
                        size, last_ms = size + retired.blob.size, max(last_ms, retired.at_ms)
        recovering = self._inventory.topology.map.recovering
        until_ms = 0 if recovering else last_ms + round(1000 * self._settings.garbage_delay_s)
        self.returning = Returning(size, until_ms) if last_ms else Returning()

    async def collect(self, may_act: Callable[[], bool], *, hurry: bool = False) -> None:
        """One round; bounded. Call it only when the inventory is complete.

        hurry: neither clients nor repair want the machines now, as they may later; or nodes are full."""
        if self._inventory.topology.map.recovering:
            return
        now = self._clock.monotonic()
        horizon = self._ms_ago(self._settings.garbage_delay_s)

        async def one(key: bytes) -> None:
            if key[16] == Space.PART:
                await self._endings.collect_part(key)
            else:
                await self._collect_object(RegisterKey.unpack(key), horizon)

        turn = [key for key in next_round(self._waiting, hurry=hurry) if self._is_due(key, horizon, now)]
        await self._each(turn, one, may_act, hurry=hurry)
        if self._slow_at is None:
            self._slow_at = now  # a new leader has other things to do first
        elif self._late:
            await self._collect_late(may_act, hurry=hurry)
        elif now - self._slow_at >= self._settings.orphan_round_s:
            self._slow_at = now
            await self._look_slowly()

    async def _collect_late(self, may_act: Callable[[], bool], *, hurry: bool) -> None:
        """One round of what has time. What cannot go now the next look finds again."""
        run, keys = self._late[-1]
        first = max(0, len(keys) - round_of(len(keys), hurry=hurry))
        turn, keys[first:] = keys[first:], []
        if not keys:
            self._late.pop()
        await self._each(turn, run, may_act, hurry=hurry)
        if self.tripped:
            self._late.clear()

    async def _look_slowly(self) -> None:
        """For what is seldom, or has time: all of it at once, as each look goes through everything."""
        self._deletion.tripped = False
        self._undecided = {key: at for key, at in self._undecided.items() if key in self._inventory.garbage}
        horizon = self._ms_ago(self._settings.orphan_age_s)
        long_ago = self._ms_ago(self._settings.upload_age_s)
        stray = [key for key, part in self._inventory.stray_parts().items() if part.at_ms <= horizon]
        over = [
            key
            for key, upload in self._inventory.ended_uploads.items()
            if upload.at_ms <= long_ago and not self._inventory.has_parts(upload.upload)
        ]
        orphans = await self._find_orphans(horizon)
        found: list[tuple[Collect, list[bytes]]] = [
            (self._endings.collect_upload, over),
            (partial(self._collect_orphan, orphans), [*orphans]),
            (self._endings.collect_of_bucket, await self._endings.left_of_buckets()),
            (self._endings.collect_part, stray),
        ]
        self._late = [(run, keys) for run, keys in found if keys]

    def _ms_ago(self, seconds: float) -> int:
        return self._clock.wall_ms() - int(seconds * 1000)

    def _is_due(self, key: bytes, horizon: int, now: float) -> bool:
        if (record := self._inventory.garbage.get(key)) is None:
            return False
        if record.ended or any(retired.at_ms <= horizon for retired in record.retired):
            return True
        attempted = any(uuid7_ms(attempt.id) <= horizon for attempt in record.attempts)
        return self._undecided.get(key, now) <= now and (attempted or self._is_moved(key, record, horizon))

    def _is_moved(self, key: bytes, record: Record, horizon: int) -> bool:
        """Whether a rename from or to it, or a loan, is to be looked at."""
        moves = record.moves
        if moves is None:
            return False
        begun = [*moves.arrived, *((moves.leaving,) if moves.leaving is not None else ())]
        return any(uuid7_ms(one.id) <= horizon for one in begun) or any(
            self._seems_over(key, one, horizon) for one in moves.lent
        )

    def _seems_over(self, home: bytes, lent: Lent, horizon: int) -> bool:
        return uuid7_ms(lent.id) <= horizon and self._inventory.loans.seems_over(home, lent)

    async def _each(self, keys: Collection[bytes], run: Collect, may_act: Callable[[], bool], *, hurry: bool) -> None:
        async def one(key: bytes) -> None:
            if not may_act():
                return
            try:
                await run(key)
            except ObjstoreError as error:
                log.info("garbage of register %s stays for now: %s", key.hex(), error)

        with self._endings.sharing_proofs():
            await in_parallel(WIDTH_IN_A_HURRY if hurry else WIDTH, keys, one)

    # --- registers of objects ---

    async def _collect_object(self, key: RegisterKey, horizon: int) -> None:
        """Retired blobs, and attempts that are settled."""
        state = state_of(body_of(await self._registers.read(key)))
        if state.moves is not None:
            self._undecided[key.pack()] = self._clock.monotonic() + MOVES_AGAIN_S
            await self._collect_moves(key, state, state.moves, horizon)
        kept = lent_ids(state) | {blob.id for version in state.versions for blob in version.blobs}
        due = [retired.blob for retired in state.retired if retired.at_ms <= horizon and retired.blob.id not in kept]
        due = [ref for ref in due if not self._inventory.knows(ref.id)]  # a recovery may have lost a loan
        gone = await self._deletion.blobs(due)
        if len(state.retired) > RETIRED_MAX:
            gone.update(ref.id for ref in due if self._deletion.begun(ref.id))
        settled = await self._endings.settled(key, state.attempts, horizon)
        if len(settled) < len(state.attempts):
            self._undecided[key.pack()] = self._clock.monotonic() + self._settings.orphan_round_s
        if gone or settled:
            await self._registers.change(key, _without(gone, settled))
            for blob in gone:
                self._deletion.done(blob)

    async def _collect_moves(self, key: RegisterKey, state: KeyState, moves: Moves, horizon: int) -> None:
        now_ms = self._clock.wall_ms()
        leaving = moves.leaving
        if leaving is not None and uuid7_ms(leaving.id) <= horizon:
            await settle(self._registers, key, leaving, now_ms)
        await forget_arrivals(self._registers, key, state, horizon, now_ms)
        for lent in moves.lent:
            if self._seems_over(key.pack(), lent, horizon) and (leaving is None or leaving.id != lent.id):
                await take_back(self._registers, key, lent, now_ms)

    # --- orphans ---

    async def _find_orphans(self, horizon: int) -> dict[BlobId, list[bytes]]:
        """Their segments, as far as a node that answers has something of them."""
        found: dict[BlobId, list[bytes]] = {}
        inventory = self._inventory
        drained = set(inventory.topology.node_ids).difference(inventory.topology.map.newest.layout.nodes)
        younger = max(horizon, self._ms_ago(DRAINED_AGE_S)) if drained else horizon
        for seen, segment in enumerate(list(inventory.listed())):
            if seen % 2000 == 1999:
                await give_way()
            blob = BlobId(segment[:16])
            made_ms = uuid7_ms(blob)
            if made_ms > younger or inventory.knows(blob):
                continue
            holders = [node for _, node in inventory.shards_listed(segment) if node in inventory.live]
            if holders and (made_ms <= horizon or not drained.isdisjoint(holders)):
                found.setdefault(blob, []).append(segment)
        return found

    async def _collect_orphan(self, found: Mapping[BlobId, Sequence[bytes]], name: bytes) -> None:
        blob = BlobId(name)
        header = await self._header(found[blob])
        if header is not None and await self._is_dead(blob, header):
            await self._deletion.orphan(blob, found[blob], header.k + header.m)
            self._deletion.done(blob)  # a node that was away shows it again

    async def _header(self, segments: Sequence[bytes]) -> EnvelopeHeader | None:
        for segment in segments:
            for shard, node in self._inventory.shards_listed(segment):
                try:
                    fragment = segment + bytes((shard,))
                    _, raw = await ask(self._calls, node, FragHead(fragment), Ok, timeout_s=limits.RPC_TIMEOUT_S)
                    header, _ = decode_header(raw)
                except ObjstoreError as error:
                    log.debug("orphan %s: node %s: %s", segment.hex(), node, error)
                    continue
                if fragment_of(header).pack() != fragment:
                    raise Corrupt(f"node {node} has another fragment's header")
                return header
        return None

    async def _is_dead(self, blob: BlobId, header: EnvelopeHeader) -> bool:
        """Positive proof from a full round on the register that could name the blob."""
        bucket = BucketId(header.bucket)
        if await self._endings.is_gone(bucket):
            self._endings.found_something_of(bucket)
            return True
        if "upload-id" in header.about:
            return await self._endings.is_orphan(bucket, header.key, header.about, blob)
        key = RegisterKey(bucket, Space.OBJECT, header.key)
        return await self._registers.change(key, _give_up(blob)) == b"dead"


def _without(gone: Collection[BlobId], settled: frozenset[Attempt]) -> Change:
    def change(body: bytes) -> Outcome:
        state = state_of(body)
        assert not any(blob.id in gone for version in state.versions for blob in version.blobs), "INV-7"
        assert not any(blob in gone for blob in lent_ids(state)), "INV-24"
        left = tuple(retired for retired in state.retired if retired.blob.id not in gone)
        over = frozenset(attempt.id for attempt in state.attempts if attempt in settled)
        return turned(state, without_attempts(msgspec.structs.replace(state, retired=left), over))

    return change


def _give_up(blob: BlobId) -> Change:
    """Commits that name this blob, or one as old, are refused from now on; unless it is named already."""

    def change(body: bytes) -> Outcome:
        state: KeyState = state_of(body)
        named = [ref.id for version in state.versions for ref in version.blobs]
        named += [*lent_ids(state), *(retired.blob.id for retired in state.retired)]
        return Outcome(b"alive") if blob in named else beside(state, b"dead", ids_floor=floor_above(blob))

    return change
