"""What the machine itself can do, in the same run: copying, MD5, using its disk, talking to itself.

A figure of ours means little on a machine that nobody knows and that does other work too; its ratio to these does. Most
are the best of several short rounds on memory that was touched before, since disturbance can only slow a round down.
"""

from __future__ import annotations

import fcntl
import hashlib
import mmap
import os
import random
import shutil
import socket
import tempfile
import threading
import time
from array import array
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

BLOCK = 256 * 1024
ARENA = 64 << 20  # more than the caches of a core hold
CHASED = 8 << 20  # more than one core has to itself, less than the cache that those of a server share
_LINE = 64
ROUNDS = 5
DISK_BYTES, DISK_BLOCK, DISK_AT_ONCE = 256 << 20, 2 << 20, 4


def rate(
    call: Callable[[], object], amount: float, seconds: float, clock: Callable[[], float] = time.perf_counter
) -> float:
    """`amount` per second of calls that each do so much: the best of ROUNDS, together about `seconds` long. What only
    computes is best measured by `time.thread_time`: as if the core did nothing else."""
    call()  # tables, page faults
    best = 0.0
    for _ in range(ROUNDS):
        calls, begin = 0, clock()
        while (spent := clock() - begin) < seconds / ROUNDS or not calls:
            call()
            calls += 1
        best = max(best, calls * amount / spent)
    return best


def memcpy(seconds: float = 0.3, block: int = BLOCK, arena: int = ARENA) -> float:
    """Bytes per second of copying blocks between two places that do not fit the caches of one core."""
    block = min(block, arena)
    source = memoryview(bytearray(b"\x01") * arena)
    target = memoryview(bytearray(b"\x02") * arena)
    places = range(0, arena - block + 1, block)

    def copy() -> None:
        for at in places:
            target[at : at + block] = source[at : at + block]

    return rate(copy, len(places) * block, seconds, time.thread_time)


def chase(seconds: float = 0.2, arena: int = CHASED) -> float:
    """Reads per second of so many bytes, each of another cache line at the place that the one before has named, as an
    interpreter goes from object to object. Where neighbours use up the cache that cores share, each goes to memory."""
    places = list(range(0, arena // 8, _LINE // 8))
    random.Random(1).shuffle(places)
    words = array("q", bytes(arena))
    for place, following in zip(places, places[1:] + places[:1], strict=True):
        words[place] = following

    def walk() -> None:
        at = 0
        for _ in range(len(places) // 4):
            at = words[words[words[words[at]]]]

    return rate(walk, len(places), seconds, time.thread_time)


def md5(seconds: float = 0.3, block: int = BLOCK) -> float:
    """Bytes per second on one core: what an ETag costs whoever makes one."""
    data = random.Random(1).randbytes(block)
    return rate(lambda: hashlib.md5(data, usedforsecurity=False).digest(), block, seconds, time.thread_time)


def fdatasync(
    folder: Path | str | None = None, size: int = 4096, seconds: float = 0.5, *, extend: bool = True
) -> float:
    """Writes of `size` bytes per second, each followed by fdatasync. `extend`: behind the end of the file, so that its
    length is synced too; else over blocks that are there already."""
    data = random.Random(1).randbytes(size)
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
        number = file.fileno()
        room = max(size, 4 << 20)
        if not extend:
            os.pwrite(number, bytes(room), 0)
            os.fsync(number)
        at = 0

        def write() -> None:
            nonlocal at
            os.pwrite(number, data, at if extend else at % (room - size + 1) // size * size)
            os.fdatasync(number)
            at += size

        return rate(write, 1, seconds)


def disk(folder: Path | str | None = None, size: int = DISK_BYTES, block: int = DISK_BLOCK) -> tuple[float, float]:
    """Bytes per second of writing, and of reading, past the page cache as nodes do it, some blocks at a time. One pass
    each over `size` bytes and not the best of several: a disk that is quick for a moment only is not quick.
    OSError where the file system cannot do that."""
    buffers = [mmap.mmap(-1, block) for _ in range(DISK_AT_ONCE)]
    for buffer in buffers:
        buffer[:] = random.Random(1).randbytes(block)
    with tempfile.TemporaryFile(dir=folder, buffering=0) as file, ThreadPoolExecutor(DISK_AT_ONCE) as threads:
        fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)

        def timed(move: Callable[[int, list[mmap.mmap], int], int]) -> float:
            def share(first: int) -> int:
                places = range(first * block, size, DISK_AT_ONCE * block)
                return sum(move(file.fileno(), [buffers[first]], at) for at in places)

            begin = time.perf_counter()
            moved = sum(threads.map(share, range(DISK_AT_ONCE)))
            os.fdatasync(file)
            return moved / (time.perf_counter() - begin)

        return timed(os.pwritev), timed(os.preadv)


def loopback(seconds: float = 0.5, size: int = 1) -> float:
    """Round trips per second of `size` bytes each way between two threads of one core, over TCP. Left to the
    scheduler it is now that, now a third of it: a virtual machine takes long to wake a core."""
    with _on_one_core(), _echo(size) as (near, _):
        data = bytes(size)

        def turn() -> None:
            near.sendall(data)
            _read(near, size)

        return rate(turn, 1, seconds)


def loopback_stream(seconds: float = 0.5, block: int = BLOCK) -> float:
    """Bytes per second from one thread to another over TCP."""
    with _echo(0) as (near, _):
        data = bytes(block)
        return rate(lambda: near.sendall(data), block, seconds)


@contextmanager
def _on_one_core() -> Iterator[None]:
    """This thread, and those that it starts meanwhile."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, [min(cores)])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)


class _echo:
    """A pair of TCP sockets; the far one sends back `size` bytes for each `size` that it gets. 0: it only reads."""

    def __init__(self, size: int) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            self._near = socket.create_connection(server.getsockname())
            self._far, _ = server.accept()
        for one in (self._near, self._far):
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._thread = threading.Thread(target=self._serve, args=(size,), daemon=True)
        self._thread.start()

    def _serve(self, size: int) -> None:
        buffer = bytearray(1 << 20)
        if not size:
            while self._far.recv_into(buffer):
                pass
            return
        while _read(self._far, size):
            self._far.sendall(buffer[:size])

    def __enter__(self) -> tuple[socket.socket, socket.socket]:
        return self._near, self._far

    def __exit__(self, *_: object) -> None:
        self._near.close()
        self._thread.join()
        self._far.close()


def _read(sock: socket.socket, size: int) -> bool:
    left = size
    while left:
        count = len(sock.recv(left))
        if not count:
            return False
        left -= count
    return True


class Steal:
    """How much of the time of its cores the host of a virtual machine gives to others, from now on."""

    def __init__(self, counters: Path = Path("/proc/stat")) -> None:
        self._counters = counters
        self._before = self._ticks()

    def share(self) -> float:
        """From 0 to 1; 0 also where nobody says."""
        ticks = [now - then for now, then in zip(self._ticks(), self._before, strict=False)]
        return ticks[-1] / sum(ticks) if sum(ticks) > 0 else 0.0

    def _ticks(self) -> list[int]:
        """Of all cores, by what they did; steal is the last (proc_stat(5))."""
        try:
            return [int(word) for word in self._counters.read_text().split()[1:9]]
        except OSError:
            return []


def of_machine(folder: Path | str | None = None) -> dict[str, float]:
    """For results. Takes a second."""
    return {
        "md5 MB/s": md5(0.2) / 1e6,
        "memcpy MB/s": memcpy(0.2) / 1e6,
        "read in 256 KiB ns": 1e9 / chase(0.05, BLOCK),
        "read in 8 MiB ns": 1e9 / chase(0.1),
        "loopback MB/s": loopback_stream(0.2) / 1e6,
        "loopback round trips/s on a core": loopback(0.2),
        "fdatasync 4 KiB/s": fdatasync(folder, seconds=0.3),
    }


def of_disk(folder: Path | str | None = None) -> dict[str, float]:
    """For results about large objects; takes a second or some. Nothing where it cannot be measured, or would take much
    of the free space."""
    if not hasattr(os, "O_DIRECT") or shutil.disk_usage(folder or tempfile.gettempdir()).free < 8 * DISK_BYTES:
        return {}
    try:
        write, read = disk(folder)
    except OSError:
        return {}
    return {"disk write MB/s": write / 1e6, "disk read MB/s": read / 1e6}
