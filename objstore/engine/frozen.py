"""Bytes that a socket takes without a copy: a sealed file in memory (memfd of Linux), mapped for all other readers.

A socket goes on referring to the pages after `send` has returned, until its client has them. So they must never be
written again, or used for something else: each is a file of its own, sealed, and the kernel frees a page only when the
last socket has let go of it.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import resource
import weakref
from collections.abc import Sequence
from typing import Final

from objstore import linux
from objstore.model.buffers import address_of_any
from objstore.model.limits import KIB
from objstore.ports import Buffer

BYTES_MIN: Final = 512 * KIB  # less is not worth two descriptors
PART_BYTES_MIN: Final = 256 * KIB  # less is copied, and leaves in one write with what comes before it


class Frozen(mmap.mmap):
    descriptor: int
    address: int

    def send(self, socket: int, part: memoryview) -> int:
        """A view of it, to a socket that does not block; how many bytes it took. 0 also if it is broken: whoever
        writes to it next is told why."""
        assert part.obj is self
        offset = 0 if len(part) == len(self) else address_of_any(part) - self.address
        try:
            return os.sendfile(socket, self.descriptor, offset, len(part))
        except OSError:
            return 0


def freeze(buffers: Sequence[Buffer]) -> Sequence[Buffer]:
    """The same bytes: as one view of a `Frozen`, or of a copy where that is not worth it or cannot be. What they were
    read into is needed for other reads."""
    length = sum(map(len, buffers))
    if length < BYTES_MIN or not linux.HAS_MEMORY_FILES:
        return [b"".join(buffers)]
    with contextlib.suppress(OSError), contextlib.ExitStack() as closing:
        descriptor = linux.memory_file("objstore-cache")
        closing.callback(os.close, descriptor)
        if _is_to_spare(descriptor) and os.writev(descriptor, buffers) == length:
            linux.seal(descriptor, linux.SEAL_WRITE | linux.SEAL_SHRINK)
            frozen = Frozen(descriptor, length, mmap.MAP_PRIVATE, mmap.PROT_READ)
            frozen.descriptor, frozen.address = descriptor, address_of_any(memoryview(frozen))
            weakref.finalize(frozen, closing.pop_all().close)
            return [memoryview(frozen)]
    return [b"".join(buffers)]


def _is_to_spare(descriptor: int) -> bool:
    """The lowest free number is given out. Three quarters stay for connections, and most of the 65,530 mappings that
    Linux allows for the heap."""
    return descriptor < min(resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 4, 1 << 15)


def frozen_of(buffer: Buffer) -> Frozen | None:
    """That of which it is a long view."""
    whole = buffer.obj if isinstance(buffer, memoryview) else None
    return whole if isinstance(whole, Frozen) and len(buffer) >= PART_BYTES_MIN else None
