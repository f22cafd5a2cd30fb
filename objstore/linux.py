"""Calls of Linux that some builds of Python leave out.

An interpreter that is to run on old systems too, such as conda's, is compiled against an old C library, and so `os`
and `fcntl` lack what came later. The C library of the machine has it all the same, and is asked here.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import sys
from typing import Final

from objstore.model.buffers import address_of

_libc = ctypes.CDLL(None, use_errno=True)

HAS_MEMORY_FILES: Final = sys.platform == "linux" and hasattr(_libc, "memfd_create")
READS_CACHED: Final = hasattr(os, "RWF_NOWAIT") or hasattr(_libc, "preadv64v2")

SEAL_SHRINK: Final = 2
SEAL_WRITE: Final = 8
_ADD_SEALS, _GET_SEALS = 1033, 1034
_CLOSE_ON_EXEC, _ALLOW_SEALING = 1, 2
NO_WAIT = 8  # RWF_NOWAIT
_Span = ctypes.c_size_t * 2  # struct iovec


def memory_file(name: str) -> int:
    """The descriptor of a new, empty file in memory, which may be sealed: memfd_create(2). Raises OSError."""
    return checked(_libc.memfd_create(name.encode(), _CLOSE_ON_EXEC | _ALLOW_SEALING))


def seal(descriptor: int, seals: int) -> None:
    fcntl.fcntl(descriptor, _ADD_SEALS, seals)


def seals_of(descriptor: int) -> int:
    return fcntl.fcntl(descriptor, _GET_SEALS)


def read_cached(descriptor: int, place: bytearray | memoryview, offset: int) -> int:
    """Bytes read, of those that are in the page cache. OSError: none is, or the file system cannot say."""
    if hasattr(os, "RWF_NOWAIT"):  # a third of the time
        return os.preadv(descriptor, [place], offset, NO_WAIT)
    span = _Span(address_of(place) if place else 0, len(place))
    return checked(_libc.preadv64v2(descriptor, span, 1, ctypes.c_int64(offset), NO_WAIT))


def checked(result: int) -> int:
    """Of a call that sets errno. Raises OSError."""
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
