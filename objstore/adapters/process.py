"""What a process asks of its operating system about itself, and those that it started."""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

_PR_SET_PDEATHSIG = 1
_MADV_COLLAPSE = 25  # Linux 6.1
_HUGE_PAGE = 2 << 20
_OWN_GROUPS, _GROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
_MEMORY_LIMITS = {"": ["memory.max"], "memory": ["memory.limit_in_bytes"]}  # by controller; version 2 names none
_CPU_LIMITS = {"": ["cpu.max"], "cpu": ["cpu.cfs_quota_us", "cpu.cfs_period_us"]}


def die_with_parent(parent: int = 0) -> bool:
    """From now on the kernel kills this process (SIGKILL) when its parent ends, however that ends.

    `parent`: the pid that started us, if known; one that has ended before this call is noticed by it. False: the
    parent is gone already, or this system cannot do it. Linux counts the *thread* that started us as the
    parent, so a supervisor must start its children from a thread that lives as long as it does.
    """
    if sys.platform != "linux":
        return False
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0) != 0:
        return False
    return os.getppid() == parent if parent else os.getppid() != 1


def open_more_files() -> None:
    """As many as it may. Shells and systemd begin with 1024, for programs that are older than poll(). A server
    has one for each connection, and when there is none left for the next it is there for nobody."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):  # not every system means what it says
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


def starved_s(pid: int) -> float:
    """For how long the first thread of a process could have run, but others had all cores; 0 if nobody knows."""
    try:
        with open(f"/proc/{pid}/schedstat", "rb", buffering=0) as file:
            return int(file.read(128).split()[1]) / 1e9
    except (OSError, ValueError, IndexError):
        return 0.0


class MachineLoad:
    """Of all cores, whoever uses them. `counters`: as proc_stat(5)."""

    def __init__(self, counters: Path = Path("/proc/stat")) -> None:
        self._counters = counters
        self._worked = self._passed = 0  # ticks

    def is_high(self) -> bool:
        """They have worked for more than half of the time since the last call; False if nobody knows. Not counted is
        what runs `nice`: that gives way by itself."""
        try:
            with self._counters.open("rb") as lines:
                user, nice, system, idle, iowait = map(int, lines.readline().split()[1:6])
        except (OSError, ValueError):
            return False
        worked, passed = self._worked, self._passed
        self._worked, self._passed = user + system, user + nice + system + idle + iowait
        return 2 * (self._worked - worked) > self._passed - passed


def memory_bytes() -> int:
    """Of the machine, or less where a control group around this process says so: a container, a unit of systemd."""
    of_machine = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return min([of_machine, *(most for (most,) in _limits(_MEMORY_LIMITS))])


def cores() -> float:
    """Those that it may run on, or fewer where a control group gives it only the time of so many. Linux only."""
    return min([len(os.sched_getaffinity(0)), *(quota / period for quota, period in _limits(_CPU_LIMITS) if quota > 0)])


def _limits(files: dict[str, list[str]]) -> Iterator[list[int]]:
    """The numbers in these files, for each control group around this process."""
    for line in _OWN_GROUPS.read_text().splitlines() if os.access(_OWN_GROUPS, os.R_OK) else ():
        _, controllers, path = line.split(":", 2)
        own = Path(path.lstrip("/"))
        for controller in files.keys() & controllers.split(","):
            for group in (own, *own.parents):
                folder = _GROUPS / controller / group
                with contextlib.suppress(OSError, ValueError):  # it is not to be seen from here, or says "max"
                    text = " ".join((folder / name).read_text().strip() for name in files[controller])
                    yield [int(word) for word in text.split(" ")]


def use_huge_pages() -> None:
    """Put the memory that this process has taken so far into huge pages (2 MiB), where the kernel can.

    An interpreter reads a little here and there of tens of megabytes, and where a dozen take turns on a few cores,
    each finds its translations of addresses gone. Blocking: some milliseconds, or more where free memory is scattered.
    """
    if sys.platform != "linux":
        return
    madvise = ctypes.CDLL(None).madvise
    with open("/proc/self/maps") as lines:
        spans = [_span(line) for line in lines if _is_memory(line)]
    for begin, end in spans:
        for page in range(begin, end, _HUGE_PAGE):  # one at a time: other threads wait for that long to take memory
            madvise(ctypes.c_void_p(page), ctypes.c_size_t(_HUGE_PAGE), _MADV_COLLAPSE)


def _is_memory(line: str) -> bool:
    """Anonymous and private."""
    _, mode, _, _, inode, *name = line.split()
    return mode == "rw-p" and inode == "0" and name in ([], ["[heap]"])


def _span(line: str) -> tuple[int, int]:
    """The huge pages that lie in it."""
    begin, end = (int(address, 16) for address in line.split()[0].split("-"))
    return -(-begin // _HUGE_PAGE) * _HUGE_PAGE, end // _HUGE_PAGE * _HUGE_PAGE
