"""The keys that may have a row here, and their folders: for the board (INV-34), and to spare new keys a search. Pure.

No name is taken out while the process lives. After many more than there is room for, the board lacks none: gateways
then ask, which is slow and not wrong.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from typing import Final

from objstore.model.buffers import untouched_zeros
from objstore.register.board import NAMES_AT, folders_of, name_of, name_of_folder, post_fence, post_name

WORDS_MIN: Final = 1 << 18  # of the filter; with a million names one in sixty is asked for in vain
FOLDERS_KEPT: Final = 1024
_PAGE_WORDS: Final = 512


class Names:
    def __init__(self, keys: Iterable[tuple[int, Sequence[bytes]]], fence: int) -> None:
        """Blocking. `keys`: of all rows, some of a partition at a time. `fence`: the highest."""
        self._fence = fence
        self._folders: set[bytes] = set()  # places up to a slash, all of whose folders are there
        found = array("Q")
        for partition, some in keys:
            found.extend([name_of(partition, key) for key in some])
            for above in dict.fromkeys([key[: key.rfind(b"/") + 1] for key in some]):
                found.extend(self._new_folders(partition, partition.to_bytes(2) + above))
        self.board_words = NAMES_AT + max(WORDS_MIN, len(found))
        self._board = untouched_zeros(8 * self.board_words).cast("Q")
        for name in found:
            post_name(self._board, name)

    def show_on(self, board: memoryview) -> None:
        """A new one of `board_words`. Pages without a name are not touched, and so take no memory."""
        assert len(board) == self.board_words
        empty = bytes(8 * _PAGE_WORDS)
        for at in range(NAMES_AT, len(board), _PAGE_WORDS):
            if (page := self._board[at : at + _PAGE_WORDS]).tobytes() != empty:
                board[at : at + _PAGE_WORDS] = page
        self._board = board
        post_fence(board, self._fence)

    def add(self, partition: int, place: bytes) -> bool:
        """True: it was not there. False: it may have been."""
        if (above := place[: place.rfind(b"/") + 1]) not in self._folders:
            for name in self._new_folders(partition, above):
                post_name(self._board, name)
        return post_name(self._board, name_of(partition, place[2:]))

    def fence(self, tag: int) -> None:
        self._fence = max(self._fence, tag)
        post_fence(self._board, tag)

    def _new_folders(self, partition: int, above: bytes) -> list[int]:
        if len(self._folders) >= FOLDERS_KEPT:
            self._folders.clear()
        names: list[int] = []
        for folder in reversed(folders_of(above[2:])):
            if (place := above[:2] + folder) in self._folders:
                break
            self._folders.add(place)
            names.append(name_of_folder(partition, folder))
        self._folders.add(above)
        return names
