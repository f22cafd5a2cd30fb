"""Where buffers lie; and fresh ones that are not cleared first, for whoever fills every byte before anybody looks.

`bytearray(n)` writes n zeros: with the caches of a busy machine that costs nearly as much as receiving the bytes that
replace them.
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Callable
from ctypes import c_int, c_ssize_t, c_void_p, py_object


class PyBuffer(ctypes.Structure):
    """Py_buffer, part of CPython's stable ABI since 3.11."""

    _fields_ = (
        ("buf", c_void_p),
        ("obj", c_void_p),
        ("len", c_ssize_t),
        ("itemsize", c_ssize_t),
        ("readonly", c_int),
        ("ndim", c_int),
        ("format", c_void_p),
        ("shape", c_void_p),
        ("strides", c_void_p),
        ("suboffsets", c_void_p),
        ("internal", c_void_p),
    )


# Prototypes of our own: setting argtypes on the shared ctypes.pythonapi functions would reach other users of them.
# They run with the GIL held and raise the Python exception that the C function set.
get_buffer = ctypes.PYFUNCTYPE(c_int, py_object, c_void_p, c_int)(("PyObject_GetBuffer", ctypes.pythonapi))
release_buffer = ctypes.PYFUNCTYPE(None, c_void_p)(("PyBuffer_Release", ctypes.pythonapi))
_new_bytearray: Callable[[None, int], bytearray] = ctypes.PYFUNCTYPE(py_object, c_void_p, c_ssize_t)(
    ("PyByteArray_FromStringAndSize", ctypes.pythonapi)
)

_SMALL = 4096  # below this the call costs more than clearing


def address_of(buffer: bytearray | memoryview) -> int:
    """Of the first byte of one that is writable and not empty."""
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


def address_of_any(view: memoryview) -> int:
    """As `address_of`, also of one that is read-only; it takes longer."""
    found = PyBuffer()
    get_buffer(view, ctypes.byref(found), 0)
    address: int = found.buf
    release_buffer(ctypes.byref(found))
    return address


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
