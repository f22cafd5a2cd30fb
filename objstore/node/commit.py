"""Group commit: one sync per volume, one of the record journal, and one key-value commit for all that waits.

Whoever has changes queues them and waits; a single background task takes everything queued, makes the volumes
durable, then the journal, then commits all rows at once, while newcomers queue behind it. Order is the order of
`submit`, in the journal too, so a later entry may build on an earlier one that is not durable yet.

Entries that are `light` (what registers promise and accept, new fragments: most of what a node writes) are told in
the journal so that their rows can be made again from it. A batch of these alone is durable with the sync of the
journal. Its rows wait in memory, where `ahead` shows them, for the next batch that is not light, or for FLUSH_S: then
they follow in one commit, which takes long, and light batches go on beside it. Only one writes rows at a time: a batch
that has to, waits until these have followed. Whoever walks over tables calls `flush` before, or reads `laid_over`.

Where the disk syncs quickly small batches of light entries are stored on the event loop (`objstore.node.pace`),
and gather meanwhile.

Failure rules
- A full volume fails the entries that wrote to it, and only them.
- A full index or journal fails the whole batch *and everything queued behind it*: those may have been decided on
  rows that now never come. Nothing of them is stored; what the journal has of them is cut off before anyone hears.
- Rows that wait and find no room hold up nobody who needs none: light entries and urgent ones go on in batches of their
  own, without them.
- Any other error of the disk is final (an fsync that failed once says nothing about the pages it dropped): every
  entry fails, all later ones are refused, and `on_fatal` is told so that the process ends.

`settled` of an entry runs exactly once, in order, also when its waiter has been cancelled. It does the book-keeping;
the future only wakes the waiter.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from objstore.model.errors import Fatal, InsufficientStorage, ObjstoreError, Overloaded, Unavailable
from objstore.node.journal import Batch, Journal
from objstore.node.overlaid import Ahead, Overlaid, row_of
from objstore.node.pace import Pace
from objstore.node.spots import Change, Pointing, completed
from objstore.node.sync_times import SyncTimes
from objstore.node.volumes import Volumes
from objstore.ports import KV, NO_ROOM, SHORTAGES, DamagedKV, Scans, Write

logger = logging.getLogger(__name__)

BATCH_WRITES_MAX = 8192
BATCH_BYTES_MAX = 16 * 1024 * 1024  # of rows and what they point to, here and below
QUEUE_ENTRIES_MAX = 16384
QUEUE_BYTES_MAX = 32 * 1024 * 1024
FLUSH_S = 5.0  # rows wait so long, or until they are FLUSH_BYTES: the more follow together, the fewer pages they change
FLUSH_BYTES = 8 * 1024 * 1024
AHEAD_BYTES_MAX = 2 * FLUSH_BYTES  # what is read again at a start; then batches wait until rows have followed
SMALL_BYTES = 2 * 1024 * 1024  # on their way into volumes: more are never synced on the event loop

Settled = Callable[[ObjstoreError | None], None]


class IndexLost(Fatal):
    """The index is damaged, or a record that it needs, so this acceptor may have forgotten a promise: it must never
    speak again. `why`: what was found."""

    why: str

    @classmethod
    def by(cls, damage: DamagedKV) -> IndexLost:
        lost = cls(
            f"The index or the record journal of this node is damaged: {damage.strerror}. The node stops; started "
            "again it sets both aside, indexes its volumes anew and takes its old place under a new id. Check the disk "
            "and the memory."
        )
        lost.why = str(damage.strerror)
        return lost


class Planned(NamedTuple):
    writes: Sequence[Write]
    records: Sequence[bytes] = ()
    pointing: Sequence[Pointing] = ()


Plan = Callable[[], Planned]


class _Entry(msgspec.Struct, eq=False):
    writes: Sequence[Write]
    records: Sequence[bytes]
    pointing: Sequence[Pointing]
    volumes: Sequence[int]
    plan: Plan | None
    light: bool
    urgent: bool
    settled: Settled | None
    done: asyncio.Future[None]
    weight: int


class _Stored(msgspec.Struct, frozen=True):
    full: dict[int, OSError]  # volumes, whose entries are not in the commit
    appended: Batch | None  # the end of the journal
    indexed: bool  # rows that waited are in the store
    waiting: Sequence[Write] = ()  # rows of this batch, which are not


class GroupCommit:
    """`pace`: of batches that are light and small."""

    def __init__(
        self, kv: KV, volumes: Volumes, journal: Journal, on_fatal: Callable[[Fatal], None], pace: Pace
    ) -> None:
        self._kv = kv
        self._volumes = volumes
        self._journal = journal
        self._on_fatal = on_fatal
        self.pace = pace
        self._queue: deque[_Entry] = deque()
        self._queued_bytes = 0
        self._batch: deque[_Entry] = deque()  # taken from the queue, not settled yet
        self._begin: asyncio.Handle | None = None  # of the next batch
        self._task: asyncio.Task[None] | None = None
        self._ahead: dict[tuple[str, bytes], bytes | None] = {}  # rows that wait; never changed while a batch reads it
        self._ahead_bytes = 0
        self._flushing: asyncio.TimerHandle | None = None
        self._following: asyncio.Task[None] | None = None  # rows that waited are on their way into the store
        self.is_short = False  # the index had no room for them
        self._is_waiting = False  # rows of the batch that was taken will wait
        self.batches = 0
        self.times = SyncTimes()
        self.fatal: Fatal | None = None

    def catch_up(self, rows: Sequence[Write]) -> None:
        """Blocking, once, at start: rows that only the journal had. Without room for them in the index they wait on."""
        try:
            self._kv.commit([*rows, self._journal.end_row])
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            self._ahead = {(table, key): row for table, key, row in rows}
            self._ahead_bytes, self.is_short = _size(self._ahead), True

    def store_all(self, writes: Sequence[Write]) -> None:
        """Blocking, at start: the rows that wait since `catch_up`, and then these."""
        self._kv.commit([*_writes(self._ahead), *writes, self._journal.end_row])
        self._ahead, self._ahead_bytes, self.is_short = {}, 0, False

    def submit(
        self,
        writes: Sequence[Write] = (),
        *,
        records: Sequence[bytes] = (),
        pointing: Sequence[Pointing] = (),
        volumes: Sequence[int] = (),
        plan: Plan | None = None,
        light: bool | None = None,
        urgent: bool = False,
        settled: Settled | None = None,
    ) -> asyncio.Future[None]:
        """Queue, and get a future for "durable". Raises when nothing was queued (`settled` is then not called).

        No writes: done as soon as everything submitted before is. `records` tell in the journal what `writes` and
        `pointing` do to the store. `plan` makes these when its turn comes, in an executor, alone in its batch, with all
        earlier entries committed, and their rows. `light`: the rows can be made from the records; so it is where there
        is nothing to commit. `urgent`: it gives space back or says what is damaged, and has nothing to do with rows
        that wait.
        """
        if self.fatal is not None:
            raise self.refusal()
        weight = 0
        for _, key, value in writes:
            weight += len(key) + len(value or b"")
        for _, key, row, record in pointing:
            weight += len(key) + len(row) + (0 if record is None else len(records[record]))
        if len(self._queue) >= QUEUE_ENTRIES_MAX or self._queued_bytes + weight > QUEUE_BYTES_MAX:
            raise Overloaded("The commit queue of this node is full because its disk is slower than its work; retry.")
        loop = asyncio.get_running_loop()
        if light is None:
            light = not (writes or pointing or volumes or plan)
        entry = _Entry(writes, records, pointing, volumes, plan, light, urgent, settled, loop.create_future(), weight)
        self._queue.append(entry)
        self._queued_bytes += weight
        if self._task is None and self._begin is None:
            self._begin = loop.call_soon(self._begin_now)
        return entry.done

    def flush(self) -> asyncio.Future[None]:
        """Done when the rows of everything that was submitted before are in the store."""
        if self._ahead or self.is_busy:
            return self.submit(light=False)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        done.set_result(None)
        return done

    def laid_over(self) -> Scans:
        return Overlaid(self._kv, dict(self._ahead)) if self._ahead else self._kv

    @property
    def ahead(self) -> Ahead:
        """Rows that are durable and wait, by table and key. While a commit runs, the store may have these or newer."""
        return self._ahead

    def failed(self, error: OSError) -> ObjstoreError:
        """What to answer after an OSError of a write; ends the node unless the disk is not to blame, or merely full."""
        if isinstance(error, DamagedKV):
            self._fail_for_good(IndexLost.by(error))
            return self.refusal()
        if error.errno in SHORTAGES:
            return shortage(error)
        if error.errno in NO_ROOM:
            return InsufficientStorage(f"The disk of this node is full ({error}); free space or add nodes.")
        self._fail_for_good(Fatal(f"The disk of this node failed ({error}); the node stops. Check or replace it."))
        return self.refusal()

    def refusal(self) -> ObjstoreError:
        """What callers hear after a fatal error; Fatal itself is for this process only."""
        return Unavailable(f"This node has stopped serving. {self.fatal}")

    @property
    def is_busy(self) -> bool:
        return self._task is not None or self._begin is not None

    async def close(self) -> None:
        """Waits until everything queued is durable or has failed, and all rows are in the store. The last call."""
        if self.fatal is None and (self._journal.may_lead or self.is_busy):
            with contextlib.suppress(Overloaded):
                self.submit([self._journal.level_row()])
        while self.is_busy or self._following is not None:
            task = self._task or self._following
            await (asyncio.wait([task]) if task is not None else asyncio.sleep(0))
        self._end_flushing()

    def _end_flushing(self) -> None:
        if self._flushing is not None:
            self._flushing.cancel()
            self._flushing = None

    def _flush_soon(self) -> None:
        if self._flushing is None:
            self._flushing = asyncio.get_running_loop().call_later(FLUSH_S, self._flush_now)

    def _flush_now(self) -> None:
        self._flushing = None
        if not self._ahead or self.fatal is not None:
            return
        if self._following is None and (self._is_waiting or not self._batch):  # else the batch takes them along
            self._following = asyncio.get_running_loop().create_task(self._follow())
        self._flush_soon()  # until it has succeeded: the index may be full

    async def _follow(self) -> None:
        """Rows of all that is settled by now."""
        rows, end, self._ahead = self._ahead, self._journal.end_row, dict(self._ahead)
        try:
            try:
                await asyncio.get_running_loop().run_in_executor(None, lambda: self._kv.commit([*_writes(rows), end]))
            except OSError as error:
                refusal = self.failed(error)
                if not self.is_short:
                    logger.warning("Rows stay in the journal until the index takes them: %s", refusal)
                self.is_short = True
                return
            self.is_short = False
            newer = {at: row for at, row in self._ahead.items() if at not in rows or row is not rows[at]}
            self._ahead, self._ahead_bytes = newer, _size(newer)
        except Exception as error:  # noqa: BLE001  it is logged there
            self._fail_by_bug(error)
        finally:
            self._following = None

    def _begin_now(self) -> None:
        self._begin = None
        try:
            while self._queue and self.pace.is_quick and self._may_wait(self._queue) and self._is_small(self._queue):
                self._take()
                self._commit_inline()
        except Exception as error:  # noqa: BLE001  it is logged there
            self._fail_by_bug(error)
        if self._queue:
            self._task = asyncio.get_running_loop().create_task(self._run())

    def _may_wait(self, entries: Iterable[_Entry]) -> bool:
        """Whether these are durable with the journal alone, and their rows follow later."""
        if self._journal.is_full or not self._journal.may_lead or self._ahead_bytes > AHEAD_BYTES_MAX:
            return False
        return all([entry.light for entry in entries])

    def _is_small(self, entries: Iterable[_Entry]) -> bool:
        """Whether little has to be synced for these. That of a volume takes along all that others write there."""
        return self._volumes.reserved_bytes <= SMALL_BYTES or not any([entry.volumes for entry in entries])

    async def _run(self) -> None:
        try:
            while self._queue:
                if self._following is not None and not self._may_wait([self._queue[0]]):
                    await asyncio.wait([self._following])
                    continue
                self._take()
                await self._commit()
        except Exception as error:  # noqa: BLE001  it is logged there
            self._fail_by_bug(error)
        finally:
            self._task = None

    def _fail_by_bug(self, error: Exception) -> None:
        """Without a committer nobody would ever be answered."""
        logger.error("The commit task failed", exc_info=error)
        self._fail_for_good(Fatal(f"The commit task failed: {error!r}"))

    def _take(self) -> None:
        writes = size = 0
        while self._queue:
            entry = self._queue[0]
            writes += len(entry.writes) + len(entry.pointing)
            if self._batch and (entry.plan or writes > BATCH_WRITES_MAX or size >= BATCH_BYTES_MAX):
                return
            if self._batch and self._following is not None and not entry.light:
                return
            if self._batch and self.is_short and _way(entry) != _way(self._batch[0]):
                return
            self._batch.append(self._queue.popleft())
            self._queued_bytes -= entry.weight
            size += entry.weight
            if entry.plan:
                return

    async def _commit(self) -> None:
        loop = asyncio.get_running_loop()
        began = self.times.began_at = loop.time()
        try:
            stored = await loop.run_in_executor(None, self._storing())
        except OSError as error:
            self.is_short |= error.errno in NO_ROOM and bool(self._ahead)
            self._fail_all(self.failed(error))
            return
        finally:
            self.times.began_at = None
        self._settle_batch(stored, loop.time(), loop.time() - began)

    def _commit_inline(self) -> None:
        began = self.pace.now()
        try:
            stored = self._storing()()
        except OSError as error:
            self._fail_all(self.failed(error))
            return
        self._settle_batch(stored, asyncio.get_running_loop().time(), self.pace.now() - began)

    def _settle_batch(self, stored: _Stored, now: float, seconds: float) -> None:
        self.batches += 1
        self.times.note(now, seconds)
        if stored.appended is not None:
            self._journal.keep(stored.appended)
        if stored.waiting:
            for table, key, row in stored.waiting:
                self._ahead[table, key] = row
            self._ahead_bytes += sum([entry.weight for entry in self._batch])
            if self._ahead_bytes > FLUSH_BYTES and not self.is_short:  # else it is tried again by the timer alone
                self._end_flushing()
                self._flush_now()
            self._flush_soon()
        elif stored.indexed:
            self._ahead.clear()
            self._ahead_bytes = 0
            self.is_short = False
            self._end_flushing()
        while self._batch:
            entry = self._batch.popleft()
            lost = [stored.full[number] for number in entry.volumes if number in stored.full]
            _settle(entry, self.failed(lost[0]) if lost else None)

    def _storing(self) -> Callable[[], _Stored]:
        """The job that stores the batch. Whether its rows wait, or go `alone`, without those that do, and whether it
        begins a file, is decided here."""
        waits = self._is_waiting = self._may_wait(self._batch)
        alone = self.is_short and self._batch[0].urgent  # and so do all others of it
        numbers = sorted({number for entry in self._batch for number in entry.volumes})
        syncers = {number: self._volumes.syncer(number) for number in numbers}
        timed = self._is_small(self._batch)
        how = partial(self._store, waits=waits, alone=alone, anew=self._journal.is_full, timed=timed)
        return partial(how, list(self._batch), syncers)

    def _store(
        self,
        batch: Sequence[_Entry],
        syncers: Mapping[int, Callable[[], None]],
        *,
        waits: bool,
        alone: bool,
        anew: bool,
        timed: bool,
    ) -> _Stored:
        """Blocking."""
        began = self.pace.now()
        journal = self._journal
        full: dict[int, OSError] = {}
        for number, sync in syncers.items():
            try:
                sync()
            except OSError as error:
                if error.errno not in NO_ROOM:
                    raise
                full[number] = error
        changes: list[Change] = []
        records: list[bytes] = []
        indexed = False
        if batch[0].plan and self._ahead:
            self._kv.commit([*_writes(self._ahead), journal.end_row])
            indexed = True
        for entry in batch:
            if full.keys().isdisjoint(entry.volumes):
                changes.append(entry.plan() if entry.plan else entry)
                records += changes[-1].records
        ahead = [] if indexed or waits or alone else _writes(self._ahead)
        if not records:
            writes = completed(changes, (), self._row)
            assert not (waits and writes), "INV-12: rows without records"
            if writes or ahead:
                self._kv.commit([*ahead, *writes, *([journal.end_row] if ahead else [])])
                indexed = not alone
            return _Stored(full, None, indexed)
        appended = journal.prepare(records, anew=anew)
        writes = completed(changes, appended.spots, self._row)
        try:
            journal.append(appended)
            if waits:
                if timed:
                    self.pace.note(began)
                return _Stored(full, appended, indexed, writes)
            self._kv.commit([*ahead, *writes, *appended.rows, *([] if journal.may_lead else [journal.ahead_row()])])
            journal.may_lead = True
        except OSError as error:
            if error.errno in NO_ROOM or error.errno in SHORTAGES:
                journal.undo(appended)
            raise  # any other error ends the node; whether the row came through is seen at the next start
        return _Stored(full, appended, indexed=True)

    def _row(self, table: str, key: bytes) -> bytes | None:
        return row_of(self._kv, self._ahead, table, key)

    def _fail_for_good(self, fatal: Fatal) -> None:
        if self.fatal is None:
            self.fatal = fatal
            logger.critical("%s", fatal)
            self._end_flushing()
            self._on_fatal(fatal)
        self._fail_all(self.refusal())

    def _fail_all(self, error: ObjstoreError) -> None:
        self._queued_bytes = 0
        while self._batch:
            _settle(self._batch.popleft(), error)
        while self._queue:
            _settle(self._queue.popleft(), error)


def _way(entry: _Entry) -> tuple[bool, bool]:
    return entry.light, entry.urgent


def _writes(rows: Ahead) -> list[Write]:
    return [(table, key, row) for (table, key), row in rows.items()]


def _size(rows: Ahead) -> int:
    return sum(len(key) + len(row or b"") for (_, key), row in rows.items())


def shortage(error: OSError) -> Overloaded:
    return Overloaded(f"This node is short of open files or memory ({error.strerror}); retry, or raise its limits.")


def _settle(entry: _Entry, error: ObjstoreError | None) -> None:
    if entry.settled is not None:
        entry.settled(error)
    if not entry.done.done():
        if error is None:
            entry.done.set_result(None)
        else:
            entry.done.set_exception(error)
            entry.done.exception()  # `settled` was told too: a waiter that left must not make it a warning
