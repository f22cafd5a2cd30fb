"""A board: what an acceptor shows to the other processes of its machine, in memory that they share.

It answers two questions without a message, each with "no" or "ask him":

    has this register changed since mark n, or any of this folder or bucket?   by slots, which they share (INV-29)
    has anything been accepted for this key, or in this folder?                by a Bloom filter of names (INV-34)

Pure: a board is a view of 64-bit words; who shares it, and knows that its acceptor lives, is
`objstore.adapters.boards`.

The acceptor writes while others read. Each word only rises and is written in one piece, and a change is on the board
before anybody can learn of it otherwise: who sees a part of it is concurrent with it, and may take it or leave it.
"""

from __future__ import annotations

import zlib
from functools import lru_cache
from typing import Final

from xxhash import xxh3_64_intdigest

FORMAT: Final = 5  # of all below; processes that differ in it do not find each other's boards
_NOW: Final = 0  # the word with the newest mark,
_ALL: Final = 1  # that with the one at which all registers may have changed,
_FENCE: Final = 2  # and that with one more than the highest fence of any partition; 0: the names are not there yet
_FIRST: Final = 3  # slots follow
SLOTS: Final = 8189  # several for each change that a gateway may not have heard of
_FOLDERS_AT: Final = _FIRST + SLOTS  # as many for folders: a key may have several to itself
NAMES_AT: Final = _FOLDERS_AT + SLOTS  # and then the filter, to the end: two bits of one word for each name
DEPTH_MAX: Final = 16  # of the folders that have a name: a key may lie in a thousand, those of Spark lie in some ten
_SPACE_BYTES: Final = 17  # of a key: its bucket and space
_FOLDER: Final = 1 << 32  # above all partitions


def slot_of(key: bytes) -> int:
    return _FIRST + zlib.crc32(key) % SLOTS


def slot_of_space(key: bytes) -> int:
    """Of all keys that have the bucket and space of this one."""
    return _FIRST + zlib.crc32(key[:_SPACE_BYTES]) % SLOTS


def slot_of_folder(folder: bytes) -> int:
    """Of all keys in one of `folders_of`."""
    return _FOLDERS_AT + zlib.crc32(folder) % SLOTS


@lru_cache(256)  # most writes go where others went
def _slots_around(folder: bytes) -> list[int]:
    return [slot_of_folder(one) for one in folders_of(folder)]


def post(board: memoryview, mark: int, key: bytes | None) -> None:
    """The change with this mark is of `key`; None: of all."""
    if key is None:
        board[_ALL] = mark
    else:
        board[slot_of(key)] = board[slot_of_space(key)] = mark
        for slot in _slots_around(key[: key.rfind(b"/") + 1]):
            board[slot] = mark
    board[_NOW] = mark


def is_unchanged(board: memoryview, slot: int, mark: int) -> bool:
    """No register of that slot was changed after `mark`. Never so for a mark of another life."""
    return board[_ALL] <= mark <= board[_NOW] and board[slot] <= mark


def name_of(partition: int, key: bytes) -> int:
    return xxh3_64_intdigest(key, partition)


def name_of_folder(partition: int, folder: bytes) -> int:
    return xxh3_64_intdigest(folder, _FOLDER + partition)


def folders_of(key: bytes) -> list[bytes]:
    """Its beginnings that end with a slash and have a name, the shortest first."""
    found: list[bytes] = []
    end = _SPACE_BYTES
    while len(found) < DEPTH_MAX and (end := key.find(b"/", end) + 1):
        found.append(key[:end])
    return found


def folder_around(start: bytes, end: bytes) -> bytes:
    """The longest one with a name that has all keys from `start` to below `end`; b"": none has."""
    for folder in reversed(folders_of(start)):
        if start < end <= folder[:-1] + b"0":  # which follows the slash
            return folder
    return b""


def post_name(board: memoryview, name: int) -> bool:
    """True: it was lacking."""
    at = NAMES_AT + (name >> 12) % (len(board) - NAMES_AT)
    before = board[at]
    board[at] = after = before | 1 << (name & 63) | 1 << (name >> 6 & 63)
    return after != before


def post_fence(board: memoryview, tag: int) -> None:
    """Some partition refuses lower tags. The first one says that all names are there."""
    board[_FENCE] = max(board[_FENCE], tag + 1)


def lacks(board: memoryview, name: int, tag: int) -> bool:
    """Asked under this tag, its acceptor would say that he has accepted nothing of that name."""
    if not 0 < board[_FENCE] <= tag + 1:
        return False
    word = board[NAMES_AT + (name >> 12) % (len(board) - NAMES_AT)]
    return not word >> (name & 63) & word >> (name >> 6 & 63) & 1
