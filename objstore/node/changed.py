"""What was changed here lately: registers, for gateways that keep copies of them (INV-26) and for the survey;
fragments, for the survey alone.

Each change has a number, its *mark*. Who knows something as of one mark, and none of the keys since then is its own,
knows it still. Pure.
"""

from __future__ import annotations

from typing import Final

from objstore.register.board import post
from objstore.register.copies import COUNT_BITS, LIFE_BITS

KEPT: Final = 4096  # keys at least; who asks for more has to read anew


class Changed:
    """`life`: a random number."""

    def __init__(self, life: int) -> None:
        self.mark = (life % (1 << LIFE_BITS)) << COUNT_BITS | 1
        self._keys: list[bytes] = []  # of the last changes, up to `mark`
        self._forgot = 0  # the mark of the last `forget`
        self._board: memoryview | None = None

    def show_on(self, board: memoryview) -> None:
        """From now on every change is on this new board too (INV-29)."""
        self._board = board
        self._post(None)

    def add(self, key: bytes) -> None:
        self.mark += 1
        self._post(key)
        self._keep([key])

    def forget(self) -> None:
        """All registers may have changed, or nobody is to be told of some any more."""
        self.mark += 1
        self._post(None)
        self._forgot = self.mark
        self._keep(self._keys[-1:])  # so that there is a key for each mark

    def _keep(self, keys: list[bytes]) -> None:
        self._keys += keys
        if len(self._keys) > 2 * KEPT:
            del self._keys[:KEPT]

    def _post(self, key: bytes | None) -> None:
        if self._board is not None:
            post(self._board, self.mark, key)

    def since(self, mark: int) -> list[bytes] | None:
        """The keys of the changes after `mark`, in their order; None: not known any more."""
        return self.hints_since(mark) if mark >= self._forgot else None

    def hints_since(self, mark: int) -> list[bytes] | None:
        """As `since`, but across a `forget`: others may have changed too. For who checks by a digest."""
        count = self.mark - mark
        if count == 0:
            return []
        return self._keys[-count:] if 0 < count <= len(self._keys) else None
