"""Memory that the two ends of a local connection share, so that large payloads need not go through its socket.

The client owns it and cuts it into slots. A request names a place in one: where its payload is, or where that of its
answer may be put (`wire.messages.Shared`). The server opens the memory by the client's descriptor in /proc, which only
who could read that process anyway can do. Whenever anything of this fails, the socket takes the bytes.

INV-31: a slot is used for something else only when nobody can look at it or write to it any more. In the client that
is when its last view is gone. For the server the connection keeps one from the request to its answer, however late that
is; and when the connection ends, no slot is ever used again.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import mmap
import os
import sys
from typing import Final

from objstore import linux
from objstore.model.buffers import address_of
from objstore.model.limits import KIB, MIB
from objstore.ports import padded
from objstore.wire.messages import Share

IS_POSSIBLE: Final = linux.HAS_MEMORY_FILES and sys.maxsize > 1 << 32
BYTES_MIN: Final = 64 * KIB  # less comes with its message in one read
SLOT_BYTES_MAX: Final = 4 * MIB + 128 * KIB
SLOTS_MAX: Final = 64  # at a time
ARENA_BYTES: Final = 64 * MIB  # only what is used of it takes memory
KEEP_S: Final = 15.0  # memory that nobody wanted for so long, or twice as long, is given back

# Huge pages: a direct read takes a third of the CPU in them, a checksum two thirds.
_HUGE: Final = 2 * MIB
_MADV_COLLAPSE: Final = 25  # Linux 6.1
_MAP_FIXED: Final = 0x10
_libc = ctypes.CDLL(None, use_errno=True)
_map = _libc["mmap"]
_map.restype = ctypes.c_void_p


class _Slot(ctypes.c_char * SLOT_BYTES_MAX):  # type: ignore[misc]
    """What all views of a slot refer to; they show no more of it than was taken. The last may go in any thread."""

    offset: int
    freed: list[int]

    def __del__(self) -> None:
        self.freed.append(self.offset)


class Arena:
    """The client's side. OSError: it cannot be made."""

    def __init__(self) -> None:
        name = f"objstore-arena-{os.urandom(8).hex()}"
        self._file = open(linux.memory_file(name), "rb", 0)  # noqa: SIM115
        try:
            os.ftruncate(self._file.fileno(), ARENA_BYTES + SLOT_BYTES_MAX)
            linux.seal(self._file.fileno(), linux.SEAL_SHRINK)  # the server would die of that
            self._memory = _mapped(self._file.fileno())
        except OSError:
            self._file.close()
            raise
        self.offer = Share(self._file.fileno(), name)
        self._address = address_of(self._memory)
        self._slots: dict[int, int] = {}  # where each begins -> where it ends
        self._freed: list[int] = []  # of these
        self._backed = 0  # up to there it has memory behind it
        self._wanted = 0  # up to there it was used since memory was last given back
        self._timer: asyncio.TimerHandle | None = None

    def take(self, length: int, lead: int = 0) -> memoryview | None:
        """Arbitrary bytes, `lead` behind the border of a page, at the first place that is free. None: there is none."""
        size, slots, offset = padded(lead + length), self._taken(), 0
        if size > SLOT_BYTES_MAX or len(slots) >= SLOTS_MAX or self._file.closed:
            return None
        for begin in sorted(slots):
            if offset + size <= begin:
                break
            offset = slots[begin]
        end = offset + size
        if end > self._backed and not self._grow(end):
            return None
        slot = _Slot.from_buffer(self._memory, offset)
        slot.offset, slot.freed, slots[offset] = offset, self._freed, end
        self._wanted = max(self._wanted, end)
        return memoryview(slot).cast("B")[lead : lead + length]

    def offset_of(self, view: object) -> int | None:
        """None: it is not in here."""
        if isinstance(view, memoryview) and isinstance(view.obj, _Slot) and view.obj.freed is self._freed:
            return address_of(view) - self._address
        return None

    def close(self) -> None:
        """Views stay what they are; the memory goes with the last one, of both processes."""
        if self._timer is not None:
            self._timer.cancel()
        self._file.close()

    def _taken(self) -> dict[int, int]:
        while self._freed:
            del self._slots[self._freed.pop()]
        return self._slots

    def _grow(self, end: int) -> bool:
        """Now, as a lack of memory would be a signal at the first touch."""
        with contextlib.suppress(OSError):
            while self._backed < end <= ARENA_BYTES:
                os.posix_fallocate(self._file.fileno(), self._backed, 1)  # of nothing no huge page is made
                self._advise(_MADV_COLLAPSE, self._backed, _HUGE)
                os.posix_fallocate(self._file.fileno(), self._backed, _HUGE)
                self._backed += _HUGE
                self._give_back_later()
        return end <= self._backed

    def _give_back_later(self) -> None:
        if self._timer is None and self._backed:
            self._timer = asyncio.get_running_loop().call_later(KEEP_S, self._give_back)

    def _give_back(self) -> None:
        kept = -(-max([self._wanted, *self._taken().values()]) // _HUGE) * _HUGE
        if kept < self._backed:
            self._advise(mmap.MADV_REMOVE, kept, self._backed - kept)
            self._backed = kept
        self._wanted, self._timer = 0, None
        self._give_back_later()

    def _advise(self, advice: int, offset: int, length: int) -> None:
        _libc.madvise(ctypes.c_void_p(self._address + offset), ctypes.c_size_t(length), advice)


class Attached:
    """The server's side of what the process `pid` offers. OSError: it is not to be had."""

    def __init__(self, pid: int, offer: Share) -> None:
        path = f"/proc/{pid}/fd/{offer.descriptor}"
        expected = f"/memfd:{offer.name} (deleted)"
        if os.readlink(path) != expected:  # nothing else is even opened
            raise OSError(f"{path} is not the memory that was offered")
        with open(path, "r+b", 0) as file:
            if os.readlink(f"/proc/self/fd/{file.fileno()}") != expected:
                raise OSError(f"{path} is no longer the memory that was offered")
            if not linux.seals_of(file.fileno()) & linux.SEAL_SHRINK:
                raise OSError(f"{path} may be cut")
            self._memory = _mapped(file.fileno())
        self._address = address_of(self._memory)

    def view(self, offset: int, length: int) -> memoryview | None:
        """None: there is no such place."""
        return self._memory[offset : offset + length] if offset + length <= len(self._memory) else None

    def offset_of(self, view: object) -> int | None:
        """None: it is not in here."""
        if isinstance(view, memoryview) and view and view.obj is self._memory.obj:
            return address_of(view) - self._address
        return None


def _mapped(descriptor: int) -> memoryview:
    """All of the file, at the border of a huge page; until its last view is gone."""
    length = os.fstat(descriptor).st_size
    around = memoryview(mmap.mmap(-1, length + _HUGE, mmap.MAP_PRIVATE))
    skip = -address_of(around) % _HUGE
    at, size = ctypes.c_void_p(address_of(around) + skip), ctypes.c_size_t(length)
    how = mmap.PROT_READ | mmap.PROT_WRITE, mmap.MAP_SHARED | _MAP_FIXED
    if _map(at, size, *how, descriptor, ctypes.c_int64(0)) != at.value:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return around[skip : skip + length]
