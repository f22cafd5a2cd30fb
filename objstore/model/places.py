"""Where the fragments of a node lie in its files: a table that it shows to the gateways of its machine. Pure.

These are *hints* (Lampson 1983, "Hints for Computer System Design"): one may be missing, out of date, or torn by a
write beside the read. Who follows it verifies what he finds (INV-10), so there is no lock.

    one page   the path of the node's folder, then zeros
    sets       of WAYS entries, the newest first; the oldest of a full set gives way
    an entry   hash of the fragment's id (8 bytes), volume (4), offset of its first cell (4; top bit: `is_direct`)
"""

from __future__ import annotations

import struct
from typing import Final

from xxhash import xxh3_64_digest

FORMAT: Final = "places1"  # processes that differ in it do not find each other's tables
FOLDER: Final = "volumes"  # of volumes, within that of a node
PAGE_BYTES: Final = 4096
WAYS: Final = 16
ENTRIES_MIN: Final = 1 << 17
ENTRIES_MAX: Final = 1 << 22
_DIRECT: Final = 1 << 31
_ENTRY: Final = struct.Struct("<8sII")
_SET_BYTES: Final = WAYS * _ENTRY.size


def volume_path(number: int) -> str:
    return f"{FOLDER}/{number:08d}.vol"


def table_bytes(fragments: int) -> int:
    """For so many, and as many again."""
    return PAGE_BYTES + min(max(2 * fragments, ENTRIES_MIN), ENTRIES_MAX) // WAYS * _SET_BYTES


def post_folder(table: memoryview, path: bytes) -> None:
    assert len(path) < PAGE_BYTES
    table[: len(path)] = path


def folder_of(table: memoryview) -> bytes:
    return table[:PAGE_BYTES].tobytes().partition(b"\0")[0]


def post(table: memoryview, fragment: bytes, volume: int, offset: int, *, is_direct: bool) -> None:
    """`is_direct`: it was written past the page cache."""
    assert offset < _DIRECT
    name, at, entries = _set_of(table, fragment)
    entry = _ENTRY.pack(name, volume, offset | _DIRECT * is_direct)
    table[at : at + _SET_BYTES] = entry + _without(entries, name)[: -_ENTRY.size]


def withdraw(table: memoryview, fragment: bytes) -> None:
    name, at, entries = _set_of(table, fragment)
    table[at : at + _SET_BYTES] = _without(entries, name)


def find(table: memoryview, fragment: bytes) -> tuple[int, int, bool] | None:
    """Volume, offset and `is_direct`, as they were posted."""
    name, _, entries = _set_of(table, fragment)
    if (at := entries.find(name)) % _ENTRY.size:
        return None
    _, volume, offset = _ENTRY.unpack_from(entries, at)
    return volume, offset % _DIRECT, offset >= _DIRECT


def _set_of(table: memoryview, fragment: bytes) -> tuple[bytes, int, bytes]:
    """Its hash, where its set is, and a copy of that."""
    name = xxh3_64_digest(fragment)
    at = PAGE_BYTES + int.from_bytes(name) * _SET_BYTES % (len(table) - PAGE_BYTES)
    return name, at, table[at : at + _SET_BYTES].tobytes()


def _without(entries: bytes, name: bytes) -> bytes:
    at = entries.find(name)
    return entries if at % _ENTRY.size else entries[:at] + entries[at + _ENTRY.size :] + bytes(_ENTRY.size)
