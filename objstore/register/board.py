"""A board: when an acceptor last changed which registers, in memory that other processes of its machine see (INV-29).

It answers "has this register changed since mark n?" without a message, and the same of all registers of a bucket and
space. These share slots, so the answer is "no" or "ask him". Pure: a board is a view of 64-bit words; who shares it,
and knows that its acceptor lives, is `objstore.adapters.boards`.

The acceptor writes while others read. Each word only rises and is written in one piece, and a change is on the board
before anybody can learn of it otherwise: who sees a part of it is concurrent with it, and may take it or leave it.
"""

from __future__ import annotations

import zlib
from typing import Final

FORMAT: Final = 2  # of all below; processes that differ in it do not find each other's boards
_NOW: Final = 0  # the word with the newest mark,
_ALL: Final = 1  # and that with the one at which all registers may have changed;
_FIRST: Final = 2  # slots follow
SLOTS: Final = 8190  # several for each change that a gateway may not have heard of
WORDS: Final = _FIRST + SLOTS
_SPACE_BYTES: Final = 17  # of a key: its bucket and space


def slot_of(key: bytes) -> int:
    return _FIRST + zlib.crc32(key) % SLOTS


def slot_of_space(key: bytes) -> int:
    """Of all keys that have the bucket and space of this one."""
    return _FIRST + zlib.crc32(key[:_SPACE_BYTES]) % SLOTS


def post(board: memoryview, mark: int, key: bytes | None) -> None:
    """The change with this mark is of `key`; None: of all."""
    if key is None:
        board[_ALL] = mark
    else:
        board[slot_of(key)] = board[slot_of_space(key)] = mark
    board[_NOW] = mark


def is_unchanged(board: memoryview, slot: int, mark: int) -> bool:
    """No register of that slot was changed after `mark`. Never so for a mark of another life."""
    return board[_ALL] <= mark <= board[_NOW] and board[slot] <= mark
