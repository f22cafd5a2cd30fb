"""Where the fragments of a node lie in its files: a table that it shows to other processes of its machine. Pure.

These are *hints* (Lampson 1983, "Hints for Computer System Design"): one may be missing, out of date, or torn by a
write beside the read. Who follows it verifies what he finds (INV-10), so there is no lock.

    one page   the number of the last set in use (4 bytes), the path of the node's folder, zeros
    sets       of WAYS entries, the newest first; the oldest of a full set gives way
    an entry   hash of the fragment's id (8 bytes), volume (4), offset of its first cell (4; top bit: `is_direct`)

It grows a set at a time, by linear hashing (Litwin 1980). What is behind the last one is untouched, and no memory.
"""

from __future__ import annotations

import struct
from typing import Final

from xxhash import xxh3_64_digest

FORMAT: Final = "places2"  # processes that differ in it do not find each other's tables
FOLDER: Final = "volumes"  # of volumes, within that of a node
PAGE_BYTES: Final = 4096
WAYS: Final = 16
LOAD: Final = 5  # fragments for each set, on average; those that are split last have twice as many
ENTRIES_MAX: Final = 1 << 22
_DIRECT: Final = 1 << 31
_ENTRY: Final = struct.Struct("<8sII")
_SET_BYTES: Final = WAYS * _ENTRY.size
_SET: Final = struct.Struct(f"{_ENTRY.size}s" * WAYS)
_LAST: Final = struct.Struct("<I")
WORDS: Final = (PAGE_BYTES + ENTRIES_MAX * _ENTRY.size) // 8


def volume_path(number: int) -> str:
    return f"{FOLDER}/{number:08d}.vol"


def post_folder(table: memoryview, path: bytes) -> None:
    assert _LAST.size + len(path) < PAGE_BYTES
    table[_LAST.size : _LAST.size + len(path)] = path


def folder_of(table: memoryview) -> bytes:
    return table[_LAST.size : PAGE_BYTES].tobytes().partition(b"\0")[0]


def grow(table: memoryview, fragments: int) -> None:
    """By one set, if so many need it and there is room. It takes half of the entries of an old one."""
    new = _LAST.unpack_from(table)[0] + 1
    if fragments <= new * LOAD or (to := PAGE_BYTES + new * _SET_BYTES) >= len(table):
        return
    bit = 1 << new.bit_length() - 1
    at, halves = to - bit * _SET_BYTES, [b"", b""]
    for entry in _SET.unpack_from(table, at):
        halves[int.from_bytes(entry[:8]) & bit > 0] += entry
    table[to : to + len(halves[1])] = halves[1]
    table[: _LAST.size] = _LAST.pack(new)
    table[at : at + _SET_BYTES] = halves[0].ljust(_SET_BYTES, b"\0")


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
    name, (last,) = xxh3_64_digest(fragment), _LAST.unpack_from(table)
    sets = 1 << last.bit_length()
    number = int.from_bytes(name) % sets
    at = PAGE_BYTES + (number if number <= last else number - sets // 2) * _SET_BYTES
    return name, at, table[at : at + _SET_BYTES].tobytes()


def _without(entries: bytes, name: bytes) -> bytes:
    at = entries.find(name)
    return entries if at % _ENTRY.size else entries[:at] + entries[at + _ENTRY.size :] + bytes(_ENTRY.size)
