"""The record journal: every accepted register value in plain append-only files beside the volumes.

The key-value store is what a node works with; the journal is what is left of its registers when the store is lost.
The bytes of small objects are here alone, and rows point to them (`objstore.node.spots`).

It is also the write-ahead log of registers and of new fragments (INV-12): records are durable before the rows of their
batch are committed, rows may follow many batches later (`objstore.node.commit`), and the end up to which they have
followed is a row of the same commit. At the next start the rows are brought up to what lies beyond that end. A batch
whose commit failed is cut off before anybody hears of it: an acceptor must not appear to have accepted what it has
denied since.

Files belong to a life of the node, which ends with the loss of its store: `records/<node id>-<number>.rec`. Those of
other ids are former lives (`objstore.node.lost`). What the bytes mean is in `objstore.node.journal_format`, how old
files are got rid of in `objstore.node.compaction`.

Threads: `prepare`, `append` and `undo` are called by the commit alone, in its executor job; everything else belongs
to the event loop, except what is said to block.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import struct
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from objstore.model.errors import Corrupt, Fatal
from objstore.model.limits import KIB, MIB
from objstore.node import journal_format as form
from objstore.node import salvage
from objstore.node.journal_format import HEADER_BYTES, SPOT, Damage, Found, Header, Record, Value
from objstore.ports import KV, NO_ROOM, SHORTAGES, DamagedKV, Disk, File, Write, padded

logger = logging.getLogger(__name__)

FOLDER = "records"
TABLE = "journal"
FILE_BYTES = 64 * MIB  # a file that is longer takes no more batches
_SUFFIX = ".rec"
GAP = 0  # number of an empty file that says: records are missing, though it may not show
OPEN_MAX = 128  # files that are kept open for reading
_END = b"end"  # row: number of the newest file, bytes of it that count
_ENDED = b"ended"  # rows, with the number of an older file: bytes of it that count
_FIRST = b"first"  # row: number of the oldest file
_INCOMPLETE = b"incomplete"  # row: there while `Journal.incomplete`
_AHEAD = b"ahead"  # row: there while the files may hold what the rows do not
_END_ROW = struct.Struct(">IQ")
_FIRST_ROW = struct.Struct(">I")
_LOST = (errno.EIO, errno.ENOENT)
_ZEROS = bytes(MIB)
ALLOCATE_BYTES = MIB  # zeros written behind the end: a sync of blocks that are there is up to three times as fast,
ALLOCATE_BELOW_BYTES = 128 * KIB  # ... but for a longer batch the zeros take longer than they save


class Batch(NamedTuple):
    """Records on their way into a file. They count once `rows` are committed (`keep`)."""

    file: File
    salt: bytes
    number: int
    start: int
    data: bytes
    spots: list[bytes]  # of its records
    ended: Sequence[Write]  # of the file before, if this one is new

    @property
    def end(self) -> int:
        return self.start + len(self.data)

    @property
    def rows(self) -> list[Write]:
        return [(TABLE, _END, _END_ROW.pack(self.number, self.end)), *self.ended]


class Ahead(NamedTuple):
    """Records that are not in the rows yet."""

    records: Sequence[Record] = ()
    spots: Sequence[bytes] = ()


def path_of(node_id: str, number: int) -> str:
    return f"{FOLDER}/{node_id}-{number:08d}{_SUFFIX}"


def files_in(disk: Disk) -> dict[str, list[int]]:
    """Node id -> numbers of its files, ascending. Files of other names are not ours and stay untouched."""
    found: dict[str, list[int]] = {}
    for name in disk.list_dir(FOLDER) if disk.exists(FOLDER) else ():
        node_id, _, number = name.removesuffix(_SUFFIX).rpartition("-")
        if name.endswith(_SUFFIX) and node_id and len(number) == 8 and number.isdigit():
            found.setdefault(node_id, []).append(int(number))
    return found


class Journal:
    def __init__(
        self,
        disk: Disk,
        cluster_id: str,
        node_id: str,
        make_salt: Callable[[], bytes],
        *,
        file_bytes: int = FILE_BYTES,
        reserve_bytes: int = 0,
    ) -> None:
        """`reserve_bytes`: so much of the disk is left to those who give space back."""
        self._disk = disk
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._make_salt = make_salt
        self.file_bytes = file_bytes
        self._reserve_bytes = reserve_bytes
        self._file: File | None = None  # the newest one
        self._salt = b""
        self._closed = True  # the newest file takes no more batches
        self._end = 0
        self._allocated = 0  # of the newest file: what is behind the end, up to there, are zeros
        self._old: dict[int, int] = {}  # bytes of all files that are needed, but of the newest
        self._old_bytes = 0
        self._unsure: set[int] = set()  # of those, the ones whose end the index does not know: they may end in zeros
        self._open: dict[int, tuple[File, bytes]] = {}  # with their salts; any thread changes it
        self.first = 1
        self.number = 0  # of the newest file; 0: there is none yet
        self.may_lead = False  # the index knows that files may hold what its rows do not
        self.incomplete = False  # records of the rows are missing from the files

    @property
    def size_bytes(self) -> int:
        return self._old_bytes + self._end

    @property
    def end_row(self) -> Write:
        """Rows have followed up to what was kept last."""
        return TABLE, _END, _END_ROW.pack(self.number, self._end)

    def recover(self, kv: KV) -> Ahead:
        """Blocking, once, at start. Whoever calls commits the rows of what is ahead, with `end_row`. `incomplete` says
        that records are missing which the rows may replace. DamagedKV: what is missing is nowhere."""
        self._disk.make_dir(FOLDER)
        row, first = kv.get(TABLE, _END), kv.get(TABLE, _FIRST)
        self.number, self._end = (0, 0) if row is None else _END_ROW.unpack(row)
        self.first = 1 if first is None else _FIRST_ROW.unpack(first)[0]
        present = files_in(self._disk).get(self._node_id, [])
        if kv.get(TABLE, _INCOMPLETE) is not None:
            present = [number for number in present if number != GAP]
        outside = [number for number in present if not self.first <= number <= self.number]
        for number in outside:  # begun and never committed, or compacted and not removed yet
            self._unlink(number)
        missing = set(range(self.first, self.number + 1)).difference(present)
        for number in present:
            if number not in outside and number != self.number:
                self._recall(number, kv.get(TABLE, _ended_key(number)))
        if missing:
            self.lament(f"{len(missing)} of its files are gone")
        self.may_lead = kv.get(TABLE, _AHEAD) is not None
        ahead = Ahead()
        if self.number in present:
            ahead = self._reopen()
        else:
            self._end = 0
        if self.number and self._file is None and self.may_lead:
            raise DamagedKV(
                "the newest file of the record journal is gone or cut, and may have had more in it than the index"
            )
        if kv.get(TABLE, _INCOMPLETE) is not None:
            self.incomplete = True
        elif self.incomplete:
            kv.commit([self.incomplete_row()])
        if self.number == 0:
            self._begin()
        return ahead

    def _recall(self, number: int, ended: bytes | None) -> None:
        size = self._size(number)
        end = size if ended is None else _END_ROW.unpack(ended)[1]
        if ended is None:
            self._unsure.add(number)
        elif size < end:
            self.lament(f"{self._path(number)} was cut to {size} of {end} bytes")
        self._grow_old(number, end)

    def _begin(self) -> None:
        """The first file, empty: who finds none later knows that the journal is gone, not that nothing was accepted."""
        self._disk.open(self._path(1), create=True)
        self._disk.sync_dir(FOLDER)

    def _reopen(self) -> Ahead:
        """Take up the newest file; what stands in it beyond the last commit of rows."""
        file = self._disk.open(self._path(self.number))
        size = file.size()
        try:
            tail, is_clean = self._tail_of(file, size)
        except (Corrupt, OSError) as error:
            if isinstance(error, OSError) and not self._gives_up(file, error):
                raise
            self.lament(str(error))
            return Ahead()
        if tail.is_lost:
            raise DamagedKV(f"the record journal is damaged at byte {tail.end} of {self._path(self.number)}")
        if not is_clean:
            _cut(file, tail.end, size - tail.end)
        elif tail.records:
            file.sync()  # whoever wrote them may have been killed before that
        self._end, self._allocated = tail.end, size
        self._file = file
        self._closed = False
        return Ahead(tail.records, [SPOT.pack(self.number, offset) for offset in tail.offsets])

    def _tail_of(self, file: File, size: int) -> tuple[form.Tail, bool]:
        """... and whether there are only zeros behind it."""
        self._salt = form.decode_header(file.pread(HEADER_BYTES, 0)).salt
        if size < self._end:
            raise Corrupt(f"{self._path(self.number)} was cut to {size} of {self._end} bytes")
        try:
            tail = form.read_tail(file.pread, self._end, size, self._salt)
        except Corrupt as error:
            raise Fatal(f"{self._path(self.number)}: {error}. Start the release that wrote it.") from error
        return tail, form.is_zero(file.pread, tail.end, size)

    def _gives_up(self, file: File, error: OSError) -> bool:
        """Where that costs the index, only for what no further start would read either."""
        return error.errno == errno.EIO and (not self.may_lead or _has_bad_sector(file))

    def lament(self, why: str) -> None:
        """Blocking. Records are missing: should the index be lost before they are there again, recovery must see it."""
        logger.error("The record journal is not complete: %s. It is written again, if the node still has all.", why)
        self.incomplete = True
        with contextlib.suppress(OSError):  # where no empty file can be made, no index is marked as lost either
            self.show_gap()

    # --- appending -----------------------------------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        """The next batch begins a new file, which the index has to know."""
        return self._closed or self._end >= self.file_bytes

    def prepare(self, records: Sequence[bytes], *, anew: bool) -> Batch:
        """Blocking. The next batch, not written yet. anew: `is_full`, as it was when the batch was put together."""
        if anew:
            number, start, salt = self.number + 1, 0, self._make_salt()
            file: File = self._disk.open(self._path(number), create=True)
            pieces = [form.encode_header(Header(self._cluster_id, self._node_id, number, salt))]
            self._allocated = 0
        else:
            assert self._file is not None
            number, start, salt, file, pieces = self.number, self._end, self._salt, self._file, []
        ended = [(TABLE, _ended_key(self.number), self.end_row[2])] if anew and self.number else []
        pieces += form.frame(form.encode_synced(start), salt)
        at, spots = start + sum(map(len, pieces)), []
        for record in records:
            pieces += form.frame(record, salt)
            spots.append(SPOT.pack(number, at))
            at += form.framed_length(record)
        return Batch(file, salt, number, start, b"".join(pieces), spots, ended)

    def append(self, batch: Batch) -> None:
        """Blocking. Durable on return."""
        batch.file.pwrite(batch.data, batch.start)
        if batch.end > self._allocated and len(batch.data) < ALLOCATE_BELOW_BYTES:
            self._allocate(batch)
        batch.file.sync()
        if batch.number != self.number:
            self._disk.sync_dir(FOLDER)

    def _allocate(self, batch: Batch) -> None:
        """For the batches to come. Whether there is room for them is not this one's concern; but the index needs some
        to let go of what is deleted, and would find none where a journal has filled the disk with zeros."""
        length = min(ALLOCATE_BYTES, self.file_bytes - batch.end, self._disk.space()[0] - self._reserve_bytes)
        try:
            batch.file.pwrite(_ZEROS[: max(0, length)], batch.end)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
        self._allocated = max(batch.end, batch.file.size())

    def undo(self, batch: Batch) -> None:
        """Blocking: the batch failed, wholly or its rows, and the node goes on: nothing of it may be read."""
        _cut(batch.file, batch.start, len(batch.data))

    def keep(self, batch: Batch) -> None:
        is_new = batch.number != self.number
        assert batch.start == (0 if is_new else self._end), "INV-12"
        if is_new:
            self._grow_old(self.number, self._end)
            self._closed = False
        self._file, self._salt, self.number, self._end = batch.file, batch.salt, batch.number, batch.end

    def ahead_row(self) -> Write:
        """Committed before a batch is durable here alone."""
        return TABLE, _AHEAD, b"\x01"

    def level_row(self) -> Write:
        """Committed with the last rows, when no more batches come."""
        return TABLE, _AHEAD, None

    def close_file(self) -> None:
        """The next batch begins a new file."""
        self._closed = True

    # --- reading -------------------------------------------------------------------------------------------

    def value_at(self, spot: bytes, length: int) -> Value | None:
        """Blocking; any thread. `length`: with its frame. None: its file was compacted since the spot was read.
        DamagedKV: this acceptor has lost a value. Another OSError says nothing of that."""
        number, offset = SPOT.unpack(spot)
        for _ in range(2):  # one read that fails costs no index
            try:
                file, salt = self._open.get(number) or self._keep_open(number)
                value = form.decode(form.unframe(file.pread(length, offset), salt))
                assert isinstance(value, Value), "INV-36"
                return value
            except (Corrupt, OSError) as error:
                if isinstance(error, OSError) and error.errno not in _LOST:
                    raise
                if number < self.first:
                    return None
                self._open.pop(number, None)
                why = str(error)
        self.lament(f"a record in {self._path(number)} cannot be read")
        raise DamagedKV(f"the bytes of a small object are lost, at {offset} of {self._path(number)} ({why})")

    def _keep_open(self, number: int) -> tuple[File, bytes]:
        file = self._disk.open(self._path(number))
        opened = self._open[number] = file, form.decode_header(file.pread(HEADER_BYTES, 0)).salt
        for old in list(self._open)[:-OPEN_MAX]:
            self._open.pop(old, None)
        if number < self.first:  # `begin_at` has passed; an open file would keep its room
            self._open.pop(number, None)
        return opened

    def walk(self, number: int, damage: Damage, start: int = HEADER_BYTES, *, fresh: bool = False) -> Iterator[Found]:
        """The records of a file, as far as it is kept now. To go through them blocks, in any thread; OSError only for a
        shortage. `fresh`: from the medium, past the page cache, which keeps what clients read."""
        return self._walk(number, start, self.size_of(number), damage, fresh=fresh)

    def _walk(self, number: int, reached: int, end: int, damage: Damage, *, fresh: bool) -> Iterator[Found]:
        def read(length: int, offset: int) -> bytes:
            return bytes(file.read_direct(length, offset)) if fresh else file.pread(length, offset)

        before = damage.places
        try:
            file = self._disk.open(self._path(number))
            salt = form.decode_header(read(HEADER_BYTES, 0)).salt
            for found in form.walk(read, min(end, file.size()), salt, damage, reached):
                reached = found.end
                yield found
        except (OSError, Corrupt) as error:
            if isinstance(error, OSError) and error.errno in SHORTAGES:
                raise
            logger.info("file %d of the record journal cannot be read: %s", number, error)
            damage.places += 1
        if reached < end and damage.places == before and number not in self._unsure:
            damage.places += 1  # cut between two records, or zeros from there on

    def size_of(self, number: int) -> int:
        return self._end if number == self.number else self._old.get(number, 0)

    # --- old files -----------------------------------------------------------------------------------------

    def first_rows(self, number: int) -> list[Write]:
        """Committed once nothing older than this file is needed."""
        gone = [(TABLE, _ended_key(old), None) for old in range(self.first, number)]
        return [(TABLE, _FIRST, _FIRST_ROW.pack(number)), *gone]

    def incomplete_row(self) -> Write:
        return TABLE, _INCOMPLETE, b"\x01"

    def complete_row(self) -> Write:
        return TABLE, _INCOMPLETE, None

    def begin_at(self, number: int) -> None:
        """After `first_rows` were committed: older files do not count any more, whether they are still there or not."""
        self.first = number
        for old in [old for old in self._old if old < number]:
            self._old_bytes -= self._old.pop(old)
            self._open.pop(old, None)

    def remove_old(self) -> None:
        """Blocking. Those before the first, oldest first. What fails is made good by the next call, or at a start."""
        for old in [old for old in files_in(self._disk).get(self._node_id, []) if old < self.first]:
            if old == GAP and self.incomplete:
                continue
            with contextlib.suppress(FileNotFoundError):
                self._unlink(old)

    def show_gap(self) -> None:
        """Blocking. Who reads a former life sees no file that is gone from either end, and no cut between records."""
        self._disk.open(self._path(GAP), create=True)
        self._disk.sync_dir(FOLDER)

    def _grow_old(self, number: int, size: int) -> None:
        self._old[number] = size
        self._old_bytes += size

    def _unlink(self, number: int) -> None:
        """Durably before the next: a drop that is read kills only what lies before it, so it goes after that."""
        self._disk.unlink(self._path(number))
        self._disk.sync_dir(FOLDER)

    def _size(self, number: int) -> int:
        try:
            return self._disk.open(self._path(number)).size()
        except FileNotFoundError:
            return 0

    def _path(self, number: int) -> str:
        return path_of(self._node_id, number)


def _ended_key(number: int) -> bytes:
    return _ENDED + _FIRST_ROW.pack(number)


def _has_bad_sector(file: File) -> bool:
    """Reading fails once more, and at a few blocks only. OSError when the disk gives nothing."""
    try:
        file.pread(file.size(), 0)
    except OSError:
        salvage.reader(file)(file.size(), 0)
        return True
    return False


def _cut(file: File, start: int, length: int) -> None:
    """Zeros over what is there of a range: in place, so that a full disk does not matter. Blocks of zeros are left
    alone: a power cut may have left them without a place on the disk."""
    end = min(start + length, file.size())
    try:
        at = start
        while at < end:
            following = min(end, padded(at + 1))
            if any(file.pread(following - at, at)):
                file.pwrite(memoryview(_ZEROS)[: following - at], at)
            at = following
        file.sync()
    except OSError as error:  # whatever it says: what must not be read stays there, so nothing may go on
        raise OSError(errno.EIO, f"the end of the record journal could not be cut: {error}") from error
