"""Fresh buffers whose bytes are not cleared first, for whoever fills every one of them before anybody looks.

`bytearray(n)` writes n zeros: with the caches of a busy machine that costs nearly as much as receiving the bytes that
replace them.
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Callable

# A prototype of our own, as in `codec.isal`: it runs with the GIL held and raises MemoryError.
_new_bytearray: Callable[[None, int], bytearray] = ctypes.PYFUNCTYPE(
    ctypes.py_object, ctypes.c_void_p, ctypes.c_ssize_t
)(("PyByteArray_FromStringAndSize", ctypes.pythonapi))

_SMALL = 4096  # below this the call costs more than clearing


def address_of(buffer: bytearray | memoryview) -> int:
    """Of the first byte of one that is writable and not empty."""
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


def aligned_buffer(length: int, border: int) -> memoryview:
    """As `fresh_buffer`, at an address that is a multiple of `border`."""
    whole = fresh_buffer(length + border)
    skip = -address_of(whole) % border
    return memoryview(whole)[skip : skip + length]


def fresh_buffer(length: int) -> bytearray:
    """Its contents are arbitrary, and may be those of anything that this process held: overwrite all of it."""
    return bytearray(length) if length < _SMALL else _new_bytearray(None, length)


def untouched_zeros(length: int) -> memoryview:
    """Only pages that are written take memory, and all of it goes back to the system with the last view."""
    return memoryview(mmap.mmap(-1, length, mmap.MAP_PRIVATE))
