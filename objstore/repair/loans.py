"""Which registers have lent blobs that the borrower does not seem to name. Pure.

A loan lasts as long as its clone or renamed object does, and there may be millions. So they are not gone through: a
home is looked at when it or a borrower changes. That is by the survey, and proves nothing (engine/moving.py does).
"""

from __future__ import annotations

from collections.abc import Callable

from objstore.model.records import Lent
from objstore.repair.record import Record

_PLACE_BYTES = 17  # of a key: its bucket and space


class Loans:
    def __init__(self, record_of: Callable[[bytes], Record | None]) -> None:
        self._record_of = record_of
        self._homes: dict[bytes, tuple[bytes, ...]] = {}  # by borrower

    def turn(self, key: bytes, old: Record | None, new: Record | None) -> tuple[bytes, ...]:
        """A register has changed. Returns those that have lent to it."""
        if (old is not None and old.moves) or (new is not None and new.moves):
            before, after = _borrowers(key, old), _borrowers(key, new)
            for borrower in before - after:
                if left := tuple([home for home in self._homes.pop(borrower) if home != key]):
                    self._homes[borrower] = left
            for borrower in after - before:
                self._homes[borrower] = (*self._homes.get(borrower, ()), key)
        return self._homes.get(key, ())

    def is_unsettled(self, key: bytes, record: Record) -> bool:
        """A rename from or to it is on its way, or a loan seems to be over."""
        if (moves := record.moves) is None:
            return False
        return bool(moves.leaving or moves.arrived) or any(self.seems_over(key, one) for one in moves.lent)

    def seems_over(self, home: bytes, lent: Lent) -> bool:
        record = self._record_of(home[:_PLACE_BYTES] + lent.to)
        if record is None:
            return True
        return record.blobs != lent.blobs and bool({one.id for one in lent.blobs} - {one.id for one in record.blobs})


def _borrowers(home: bytes, record: Record | None) -> set[bytes]:
    lent = record.moves.lent if record is not None and record.moves else ()
    return {home[:_PLACE_BYTES] + one.to for one in lent}
