"""Reads of files that others write, many in one system call: the asynchronous I/O of Linux, io_submit(2).

The event loop touches no file: even a read that is told not to wait may do so for the metadata of its file system, and
a disk that hangs would stop every request. One thread opens, submits and closes. It needs the interpreter once for all
reads of a turn of the loop, and the kernel tells the loop of their ends.

The kernel writes to a buffer until it says that it has ended, however late: so long the buffer is held here.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import logging
import os
import struct
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from queue import Empty, SimpleQueue
from typing import Final, TypeAlias

from objstore.linux import NO_WAIT, checked
from objstore.model.buffers import address_of, aligned_buffer
from objstore.ports import BLOCK, Span, SpansTold, padded

READS_MAX: Final = 1024  # under way; all processes of a machine may ask for 65,536 (fs.aio-max-nr)
FILES_MAX: Final = 128  # with more, all are closed
OPEN_S: Final = 1.0  # ... and after so long: an open file keeps its space when it is deleted, and its disk mounted

_CALLS: Final = {"x86_64": (206, 207, 208, 209), "aarch64": (0, 1, 4, 2)}  # the C library has no names for them
IS_POSSIBLE: Final = sys.platform == "linux" and sys.maxsize > 1 << 32 and os.uname().machine in _CALLS
_SETUP, _DESTROY, _GET_EVENTS, _SUBMIT = _CALLS.get(os.uname().machine, (-1,) * 4)
_REQUEST: Final = struct.Struct("<Q4xI4xiQQq8xII")  # iocb: id, how, file, address, length, offset, flags, eventfd
_EVENT: Final = struct.Struct("<Q8xq8x")  # io_event: id, bytes or -errno
_RINGS: Final = 1  # IOCB_FLAG_RESFD

_libc = ctypes.CDLL(None, use_errno=True)
_syscall = ctypes.CFUNCTYPE(ctypes.c_long, *[ctypes.c_long] * 6, use_errno=True)(("syscall", _libc))
_quick_syscall = ctypes.PYFUNCTYPE(ctypes.c_long, *[ctypes.c_long] * 6)(("syscall", _libc))  # keeps the GIL

_Request: TypeAlias = tuple[int, tuple[bytes, bool], int, int, int]  # id, path and is_direct, address, length, offset


@dataclass(slots=True)
class _Group:
    told: SpansTold
    left: int
    views: list[memoryview]
    ended_at: list[float]
    is_whole: bool = True


class AioFiles:
    """Implements ports.Files, where IS_POSSIBLE. Belongs to one event loop. OSError: the system refuses it.

    `memory`: so many bytes at the border of a page that are better for direct reads than those of the heap, or None."""

    def __init__(self, memory: Callable[[int], memoryview | None]) -> None:
        self._memory = memory
        self._loop = asyncio.get_running_loop()
        context = ctypes.c_long()
        checked(_syscall(_SETUP, READS_MAX, ctypes.addressof(context), 0, 0, 0))
        self._context = context.value
        self._bell = checked(_libc.eventfd(0, os.O_CLOEXEC | os.O_NONBLOCK))
        self._events = memoryview(bytearray(READS_MAX * _EVENT.size))
        self._events_at = address_of(self._events)
        self._reads: dict[int, tuple[_Group, int, int]] = {}  # by id: which of its group, and the bytes it must bring
        self._last_id = 0
        self._batch: list[_Request] = []
        self._batches: SimpleQueue[list[_Request] | None] = SimpleQueue()  # None ends the thread
        self._files: dict[tuple[bytes, bool], int] = {}  # the thread's
        self._is_closed = False
        self._loop.add_reader(self._bell, self._reap)
        threading.Thread(target=self._work, name="aio", daemon=True).start()

    def read(self, spans: Sequence[Span], told: SpansTold, *, is_direct: bool) -> None:
        if self._is_closed or len(self._reads) + len(spans) > READS_MAX:
            self._loop.call_soon(told, None, ())
            return
        if not self._batch:
            self._loop.call_soon(self._hand_over)
        size = sum([offset % BLOCK + length + BLOCK for _, offset, length in spans])
        buffer = (self._memory(size) if is_direct else None) or aligned_buffer(size, BLOCK)
        group, address, at = _Group(told, len(spans), [], [0.0] * len(spans)), address_of(buffer), 0
        for number, (path, offset, length) in enumerate(spans):
            skip = offset % BLOCK
            blocks = padded(needed := skip + length)
            self._last_id = id = self._last_id + 1
            self._reads[id] = group, number, needed
            self._batch.append((id, (path, is_direct), address + at, blocks, offset - skip))
            group.views.append(buffer[at + skip : at + needed])
            at += blocks

    def close(self) -> None:
        """Nobody is told any more. Does not wait."""
        self._is_closed = True
        self._loop.remove_reader(self._bell)
        self._batches.put(None)

    def _hand_over(self) -> None:
        batch, self._batch = self._batch, []
        self._batches.put(batch)

    def _reap(self) -> None:
        os.read(self._bell, 8)
        count = _quick_syscall(_GET_EVENTS, self._context, 0, READS_MAX, self._events_at, 0)
        self._end([*_EVENT.iter_unpack(self._events[: max(0, count) * _EVENT.size])])

    def _end(self, results: Sequence[tuple[int, int]]) -> None:
        now = self._loop.time()
        for id, length in results:
            group, number, needed = self._reads.pop(id)
            group.ended_at[number] = now
            group.is_whole &= length >= needed
            group.left -= 1
            if not group.left:
                group.told(group.views if group.is_whole else None, group.ended_at)

    # --- the thread ---------------------------------------------------------------------------------------------

    def _work(self) -> None:
        close_at = 0.0
        while (batch := self._next()) is not None:
            if (now := time.monotonic()) >= close_at or len(self._files) > FILES_MAX:
                self._close_files()
                close_at = now + OPEN_S
            if batch and (refused := self._submit(batch)):
                with suppress(RuntimeError):  # the loop is closed
                    self._loop.call_soon_threadsafe(self._end, refused)
        self._close_files()
        _syscall(_DESTROY, self._context, 0, 0, 0, 0)  # waits for what is under way, and `self` holds its buffers
        os.close(self._bell)

    def _next(self) -> list[_Request] | None:
        try:
            return self._batches.get(timeout=OPEN_S if self._files else None)
        except Empty:
            return []

    def _submit(self, batch: Sequence[_Request]) -> list[tuple[int, int]]:
        """Returns results for those that the kernel has not taken. None waits for a lock, nor for what the page cache
        lacks: all others would wait behind it."""
        files, pack, bell, count = self._files, _REQUEST.pack, self._bell, len(batch)
        requests = bytearray().join([
            pack(id, NO_WAIT, files[file] if file in files else self._open(file), to, length, offset, _RINGS, bell)
            for id, file, to, length, offset in batch
        ])  # fmt: skip
        first = address_of(requests)
        pointers = bytearray(struct.pack(f"{count}Q", *range(first, first + len(requests), _REQUEST.size)))
        refused, done = [], 0
        while done < count:
            taken = _syscall(_SUBMIT, self._context, count - done, address_of(pointers) + 8 * done, 0, 0)
            if taken < 1:
                _say_refused(ctypes.get_errno())
                refused.append((batch[done][0], -1))
            done += max(1, taken)
        return refused

    def _open(self, file: tuple[bytes, bool]) -> int:
        """-1, which the kernel refuses: it cannot be."""
        path, is_direct = file
        try:
            self._files[file] = os.open(path, os.O_RDONLY | os.O_NOATIME | os.O_DIRECT * is_direct)
        except OSError as error:
            _say_refused(error.errno)
            return -1
        return self._files[file]

    def _close_files(self) -> None:
        """Reads that are under way go on."""
        while self._files:
            with suppress(OSError):
                os.close(self._files.popitem()[1])


@cache
def _say_refused(code: int) -> None:
    """Once for each reason."""
    if code not in (errno.EAGAIN, errno.EBADF):
        text = (
            "A file of a node on this machine cannot be read from here (%s): the node is asked, for more CPU. "
            "To avoid it, keep data folders on ext4 or XFS, where this process finds them by the same path."
        )
        logging.getLogger(__name__).info(text, os.strerror(code))
