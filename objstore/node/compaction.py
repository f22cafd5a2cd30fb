"""Keeps the record journal short: what still counts of the oldest file is written again at its end, then the file goes.

A ring, so that little space is needed at a time. A value is moved by an entry of the commit queue that is planned in
its turn: everything before it is in the rows then, so what the row still holds is what counts, and what follows in
the journal happened later; a row that points gets its new spot in the same commit (INV-36). Of the other records of a
file only the highest tag of each partition is carried on, and its floor as it is now: a drop or a forget kills what
lies before it, and nothing older than the oldest file is left.

Writers of the node wait for each step, and replicas are due at much the same time. So beside clients it rests between
its steps, and a majority is mostly free; but only while it is well ahead of what they write, and there is room.
Clients that have just come may soon pause: it waits for that a while, and begins no file.

A journal that has lost records (`Journal.incomplete`) is written again from the rows instead, whole. The tags under
which values were accepted are not in the rows; there the fence stands for them. Data that rows point to come from the
old files: if some of these are lost, so is the acceptor (`Journal.value_at`). On a full node there is no room for two
journals: old files go as the new ones grow, without what is pointed to, and for so long the rest is in the rows alone.

So is one that has many values twice, from partitions that left and came back or from moves that a restart cut short. A
row that does not point cannot tell its records apart, so the ring would carry all of them round for ever.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from objstore.model.errors import Corrupt, ObjstoreError
from objstore.model.limits import MIB
from objstore.node import journal_format as form
from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit, Planned
from objstore.node.index import rows_of
from objstore.node.journal import Journal
from objstore.node.journal_format import SPOT, Damage, Drop, Fence, Found, Value
from objstore.node.spots import Pointing
from objstore.ports import KV
from objstore.pulse import pause_until
from objstore.register.acceptor import NONE

logger = logging.getLogger(__name__)

STEP_BYTES = MIB  # moved by one entry
LOOK_BYTES = 8 * MIB  # looked at for it, of a file
LOOK_ROWS = 16_384  # ... or of the index
PAUSE_S = 2.0
REST_TIMES = 7  # as long as a step has taken,
REST_S_MAX = 2.0  # ... unless that met a machine which stood still
NAP_S = 0.05  # of a rest, between two looks at the journal
LEAST_S = 0.001  # is no rest: a timer need not move the clock by so little
CALLED_S = 2.0  # for so long a call means clients
WAIT_S = 120.0  # for a pause of clients, from their last one on;
WAIT_FILES = 4  # ... with so much more garbage at most
AHEAD_TIMES = 4  # bytes are passed for each that others write: so rests let the journal grow by a quarter at most

_Moved = list[tuple[Value, bytes]]


class _Stored(NamedTuple):
    key: bytes
    raw: bytes
    row: rows.Row


@dataclass(slots=True)
class _Move:
    """How far the oldest file is moved. Kept over a failure, so that nothing is written twice."""

    number: int
    is_whole: bool  # else only values that are pointed to
    own_bytes: int  # what the journal would have if nobody else had written since
    passed_bytes: int = 0  # of the file
    tags: dict[int, int] = field(default_factory=dict)  # of every partition that it speaks of
    damage: Damage = field(default_factory=Damage)
    pieces: Iterator[_Moved] = field(init=False)
    piece: _Moved = field(default_factory=list)  # the one that is being moved


@dataclass(slots=True)
class _Lap:
    """Once round the ring."""

    last: int  # the number of the newest file when it began
    bytes_max: int  # more cannot be moved in it, unless values are there twice
    moved_bytes: int = 0


@dataclass(slots=True)
class _Pass:
    """How far the rows are gone through."""

    at: bytes | None = b""  # next row; None: there are no more
    following: bytes | None = None  # `at` once the step that was planned last is durable


@dataclass(slots=True)
class _Rewrite:
    """How far the rows are written again."""

    begin: int  # number of the first file that holds them
    size_bytes: int  # of the journal before that
    is_begun: bool = False  # fences and floors are written
    rows: _Pass = field(default_factory=_Pass)


class Compactor:
    """`live_bytes`: of what still counts in the journal. `is_full`: whether there is little room on the node.
    `calls`: of clients, so far."""

    def __init__(
        self,
        kv: KV,
        journal: Journal,
        commits: GroupCommit,
        live_bytes: Callable[[], int],
        is_full: Callable[[], bool],
        calls: Callable[[], int],
    ) -> None:
        self._kv = kv
        self._journal = journal
        self._commits = commits
        self._live_bytes = live_bytes
        self._is_full = is_full
        self._calls = calls
        self._calls_seen, self._called_at = 0, float("-inf")
        self._alone_at = float("-inf")  # when there were no clients last
        self._move: _Move | None = None
        self._lap = _Lap(0, 0)
        self._rewrite: _Rewrite | None = None
        self._is_tidy = True  # files that count no more are gone, and so is the one that shows a gap
        self._stopping = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_due(self) -> bool:
        """The more garbage there may be, the less is written again: half of the journal, or a fifth on a full node."""
        return self._is_due(files=1)

    def _is_due(self, files: int) -> bool:
        """If so many do not count."""
        journal, live = self._journal, self._live_bytes()
        garbage = journal.size_bytes - files * journal.file_bytes - live
        is_bloated = garbage > live or (garbage > live // 4 and self._is_full())
        return journal.incomplete or self._rewrite is not None or not self._is_tidy or is_bloated

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def distrust(self) -> None:
        """Records were found damaged: all is written again."""
        await self._commits.submit([self._journal.incomplete_row()])
        await asyncio.get_running_loop().run_in_executor(None, self._journal.lament, "records of it are damaged")
        self._move = None

    async def close(self) -> None:
        """Ends with the current step; no file is touched after that."""
        self._stopping.set()
        if self._task is not None:
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while self._commits.fatal is None and not self._stopping.is_set():
            try:
                while self.is_due and not self._may_wait() and not self._stopping.is_set():
                    await self._compact()
            except (OSError, ObjstoreError) as error:
                logger.warning("The record journal cannot be compacted now: %s", error)
            self._has_clients()  # so that calls of long ago do not pass for new ones
            await pause_until(self._stopping, PAUSE_S)

    def _may_wait(self) -> bool:
        is_early = self._has_clients() and asyncio.get_running_loop().time() < self._alone_at + WAIT_S
        return is_early and not self._is_full() and not self._is_due(files=1 + WAIT_FILES)

    async def _compact(self) -> None:
        """Get rid of the oldest file, or of all that there are. After a failure, again: it goes on."""
        if not self._is_tidy:
            await self._drop_before(self._journal.first)
        elif self._journal.incomplete or self._rewrite is not None or self._lap.moved_bytes > self._lap.bytes_max:
            await self._write_again()
        else:
            await self._move_oldest()

    # --- the oldest file -----------------------------------------------------------------------------------

    async def _move_oldest(self) -> None:
        journal = self._journal
        if journal.first > self._lap.last:  # of that last file all is moved, also what comes into it later
            self._lap = _Lap(journal.number, self._live_bytes() * 9 // 8 + journal.file_bytes)
        move = await self._moved(is_whole=True)
        if move is None:
            return
        if move.damage.places:
            await self.distrust()
            return
        await self._commits.submit(plan=partial(self._plan_end, move))
        self._move = None
        await self._drop_before(move.number + 1)

    async def _moved(self, *, is_whole: bool) -> _Move | None:
        """The values of the oldest file. None: the node stops before that is done."""
        journal, move = self._journal, self._move
        if move is None or (move.number, move.is_whole) != (journal.first, is_whole):
            if journal.first == journal.number:
                journal.close_file()
            await self._commits.flush()  # a batch may be on its way into the file, and rows of it may wait
            move = self._move = _Move(journal.first, is_whole, journal.size_bytes)
            move.pieces = self._pieces(move, journal.walk(move.number, move.damage))
        now = asyncio.get_running_loop().time
        began = now()
        while move.piece or await self._next_piece(move):
            if move.piece:
                await self._commits.submit(plan=partial(self._plan_move, move))
                move.own_bytes += sum([len(record) for _, record in move.piece])
                self._lap.moved_bytes += sum([form.framed_length(record) for _, record in move.piece])
                move.piece = []
            until = now() + min(REST_TIMES * (now() - began), REST_S_MAX)
            while (left_s := until - now()) > LEAST_S and self._may_rest(move):
                await pause_until(self._stopping, min(NAP_S, left_s))
            if self._stopping.is_set():
                return None
            began = now()
        return move

    async def _next_piece(self, move: _Move) -> bool:
        """False: the file has no more. A piece may be empty."""
        try:
            piece = await asyncio.get_running_loop().run_in_executor(None, next, move.pieces, None)
        except OSError:
            self._move = None  # the walk is over; begin again
            raise
        move.piece = piece or []
        return piece is not None

    def _may_rest(self, move: _Move) -> bool:
        is_ahead = move.passed_bytes > AHEAD_TIMES * (self._journal.size_bytes - move.own_bytes)
        is_urgent = self._stopping.is_set() or self._journal.incomplete or self._is_full()
        return self._has_clients() and is_ahead and not is_urgent

    def _has_clients(self) -> bool:
        now = asyncio.get_running_loop().time()
        if (calls := self._calls()) != self._calls_seen:
            self._calls_seen, self._called_at = calls, now
        elif now - self._called_at >= CALLED_S:
            self._alone_at = now
            return False
        return True

    def _pieces(self, move: _Move, records: Iterator[Found]) -> Iterator[_Moved]:
        """Blocking. The values of the file that were still in the rows when they were looked at."""
        piece: _Moved = []
        moved = looked = 0
        for found in records:
            move.passed_bytes += len(found.record)
            try:
                record = form.decode(found.record)
            except Corrupt:
                move.damage.places += 1
                continue
            if isinstance(record, form.Passing):
                continue  # the rows of an old file are in the index, promises too
            tag = record.tag if isinstance(record, (Value, Drop, Fence)) else 0
            move.tags[record.partition] = max(move.tags.get(record.partition, 0), tag)
            looked += len(found.record)
            if isinstance(record, Value) and self._to_move(record, move):
                piece.append((record, found.record))
                moved += len(found.record)
            if moved >= STEP_BYTES or looked >= LOOK_BYTES:
                yield piece
                piece, moved, looked = [], 0, 0
        yield piece

    def _plan_move(self, move: _Move) -> Planned:
        return _again([(now, record) for value, record in move.piece if (now := self._to_move(value, move))])

    def _plan_end(self, move: _Move) -> Planned:
        """The file is no longer needed: what it said of whole partitions is said again, as it is now."""
        records = [form.encode_fence(partition, tag) for partition, tag in sorted(move.tags.items())]
        floors = [(partition, rows.read_floor(self._kv, partition)) for partition in sorted(move.tags)]
        records += [form.encode_floor(partition, floor) for partition, floor in floors if floor != NONE]
        return Planned(self._journal.first_rows(move.number + 1), self._or_any(records))

    def _or_any(self, records: list[bytes]) -> list[bytes]:
        """Of promises alone there are none; but the newest file may go, and only a record begins the next one."""
        return records or [form.encode_fence(0, rows.read_fence(self._kv, 0))]

    def _to_move(self, value: Value, move: _Move) -> _Stored | None:
        """Its row, if that still holds it, and does not point to a later copy."""
        place = rows.place_of(value.partition, value.key)
        key = rows.stored_key(place)
        raw = self._kv.get(rows.REG, key)
        if raw is None:
            return None
        row = rows.unpack(key, raw)
        is_needed = not _points_from(row, move.number + 1) if row.spot else move.is_whole
        return _Stored(key, raw, row) if is_needed and row.place == place and row.accepted == value.ballot else None

    # --- all of them ---------------------------------------------------------------------------------------

    async def _write_again(self) -> None:
        rewrite = self._rewrite
        if rewrite is None:
            rewrite = self._rewrite = _Rewrite(self._journal.number + 1, self._journal.size_bytes)
            self._journal.close_file()
        await self._make_room(rewrite)
        if not rewrite.is_begun:
            await self._commits.submit(plan=self._plan_state)
            rewrite.is_begun = True
        while rewrite.rows.at is not None:
            await self._next_rows(rewrite.rows, lambda row: not _points_from(row, rewrite.begin))
            await self._make_room(rewrite)
            if self._stopping.is_set():
                return
        await self._commits.submit([*self._journal.first_rows(rewrite.begin), self._journal.complete_row()])
        self._journal.incomplete = False
        self._rewrite, self._lap = None, _Lap(0, 0)
        await self._drop_before(rewrite.begin)
        logger.info("The record journal was written again, and is complete")

    async def _make_room(self, rewrite: _Rewrite) -> None:
        """The newest file stays: the index knows how far it goes."""
        journal = self._journal
        while journal.first < min(rewrite.begin, journal.number):
            if journal.size_bytes < rewrite.size_bytes or not self._is_full():
                return
            if not await self._emptied():
                return
            await self._commits.submit([journal.incomplete_row()])
            journal.incomplete = True
            await asyncio.get_running_loop().run_in_executor(None, journal.show_gap)
            await self._commits.submit(journal.first_rows(journal.first + 1))
            await self._drop_before(journal.first + 1)

    async def _emptied(self) -> bool:
        """No row points into the oldest file any more. False: the node stops before."""
        move = await self._moved(is_whole=False)
        if move is None:
            return False
        missed = _Pass()  # a walk cannot tell what lay where it met damage, and ends at a bad sector
        while move.damage.places and missed.at is not None:
            await self._next_rows(missed, lambda row: bool(row.spot) and not _points_from(row, move.number + 1))
            if self._stopping.is_set():
                return False
        return True

    async def _next_rows(self, done: _Pass, is_wanted: Callable[[rows.Row], bool]) -> None:
        await self._commits.submit(plan=partial(self._plan_rows, done, is_wanted))
        done.at = done.following

    def _plan_state(self) -> Planned:
        state = [form.encode_fence(partition, tag) for partition, tag in rows.fences(self._kv)]
        state += [form.encode_floor(partition, floor) for partition, floor in rows.floors(self._kv)]
        return Planned((), self._or_any(state))

    def _plan_rows(self, done: _Pass, is_wanted: Callable[[rows.Row], bool]) -> Planned:
        assert done.at is not None
        done.following = None
        values: list[tuple[_Stored, bytes]] = []
        size = 0
        for looked, (key, raw) in enumerate(rows_of(self._kv, rows.REG, done.at)):
            if size >= STEP_BYTES or looked >= LOOK_ROWS:
                done.following = key
                break
            row = rows.unpack(key, raw)
            if not row.is_written or not is_wanted(row):
                continue
            held = rows.complete(self._kv, row, self._journal)
            partition = int.from_bytes(row.place[:2], "big")
            tag = rows.read_fence(self._kv, partition)
            ballot = held.acceptor.accepted
            record = form.encode_value(partition, tag, row.place[2:], ballot, held.listing, held.state, held.data)
            values.append((_Stored(key, raw, row), record))
            size += len(record)
        return _again(values)

    async def _drop_before(self, number: int) -> None:
        self._journal.begin_at(number)
        self._is_tidy = False
        await asyncio.get_running_loop().run_in_executor(None, self._journal.remove_old)
        self._is_tidy = True


def _points_from(row: rows.Row, number: int) -> bool:
    """Into this file or a later one."""
    return bool(row.spot) and SPOT.unpack(row.spot)[0] >= number


def _again(values: list[tuple[_Stored, bytes]]) -> Planned:
    """These records at the end of the journal, and their rows pointing there."""
    pointing: list[Pointing] = [
        (rows.REG, now.key, now.raw[: -SPOT.size], index) for index, (now, _) in enumerate(values) if now.row.spot
    ]
    return Planned((), [record for _, record in values], pointing)
