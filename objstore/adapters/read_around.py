"""Whether the kernel reads around a page of the index that it has to get, or that page alone.

LMDB maps its file. What the page cache has lost comes back ten times as fast in large pieces; but where these push each
other out before they are used, a search takes twenty times as long. The size of the memory does not say which it is, as
others want it too. What is read does: an index that fits is read once. So it is read around until that has cost more.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import mmap
import os
import resource
from dataclasses import dataclass
from typing import Final, NamedTuple

from objstore import pulse
from objstore.model.limits import MIB

logger = logging.getLogger(__name__)

LOOK_S: Final = 1.0
TIMES: Final = 2  # its size may be read at once,
REFILL_S: Final = 600.0  # ... and as much again in this time
SMALL_BYTES: Final = 64 * MIB  # a smaller one counts as so large: the program's own code makes faults too
PIECE_BYTES_MAX: Final = 4 * MIB  # that one fault reads; how many it is depends on the device, mostly 128 KiB
_BLOCK_BYTES: Final = 512  # the unit of getrusage(2)


class Waited(NamedTuple):
    """What a process had to get from disks."""

    faults: int
    bytes: int  # by these and in any other way: fragments too


@dataclass(slots=True)
class Allowance:
    """A leaky bucket of the bytes that faults read. Once it is full nothing is read around until it is empty, and so
    never while single pages alone keep it filled. Pure."""

    room_bytes: float  # a larger index is not tried
    spent: float = 0.0
    is_used_up: bool = False

    def allows(self, size: int, waited: Waited, seconds: float) -> bool:
        """`size`: of the index now; `waited`: in the `seconds` since it was last asked."""
        most = TIMES * max(size, SMALL_BYTES)
        read = min(waited.bytes, waited.faults * (mmap.PAGESIZE if self.is_used_up else PIECE_BYTES_MAX))
        self.spent = min(most, max(0.0, self.spent + read - most * seconds / REFILL_S))
        self.is_used_up = self.spent > 0 if self.is_used_up else self.spent == most
        return size <= self.room_bytes and not self.is_used_up


async def steer(path: str, room_bytes: float) -> None:
    """Of this file, which is mapped and not read around so far. Until it is cancelled."""
    allowance, before, is_on = Allowance(room_bytes), _waited(), False
    while True:
        now = _waited()
        waited, before = Waited(now.faults - before.faults, now.bytes - before.bytes), now
        with contextlib.suppress(OSError):  # it is left as it is: without /proc, or short of open files
            if allowance.allows(os.path.getsize(path), waited, LOOK_S) != is_on:
                _advise(path, around=not is_on)
                is_on = not is_on
                if not is_on:
                    logger.info(
                        "The index is read page by page for now, as it seems not to stay in memory. If lists are slow, "
                        "give this node more memory."
                    )
        await pulse.pause(LOOK_S)


def _advise(path: str, *, around: bool) -> None:
    """Wherever this process has mapped that file; LMDB does not tell the address. Raises OSError."""
    madvise, ending = ctypes.CDLL(None).madvise, b" " + os.fsencode(os.path.realpath(path)) + b"\n"
    with open("/proc/self/maps", "rb") as lines:
        spans = [line.split()[0] for line in lines if line.endswith(ending)]
    for span in spans:
        begin, end = (int(address, 16) for address in span.split(b"-"))
        madvise(ctypes.c_void_p(begin), ctypes.c_size_t(end - begin), mmap.MADV_NORMAL if around else mmap.MADV_RANDOM)


def _waited() -> Waited:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return Waited(usage.ru_majflt, usage.ru_inblock * _BLOCK_BYTES)
