"""Rows that end with a *spot*: where in the record journal the record lies that has their data (INV-36).

Where a record comes to lie is known only when its batch is put together, and compaction moves it. So such a row is
queued without its end, and gets that in the order of the commit: from its own record, or, where only a promise changes,
from the row that it replaces. Nobody keeps a spot in memory. Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Protocol, TypeAlias

from objstore.node.journal_format import SPOT
from objstore.ports import Write

Pointing: TypeAlias = tuple[str, bytes, bytes, int | None]
"""Table, key, the row without its spot, and which record of the same change it points to. None: as it did before."""


class Change(Protocol):
    """It names no row twice."""

    @property
    def writes(self) -> Sequence[Write]: ...
    @property
    def records(self) -> Sequence[bytes]: ...
    @property
    def pointing(self) -> Sequence[Pointing]: ...


def completed(
    changes: Iterable[Change], spots: Sequence[bytes], before: Callable[[str, bytes], bytes | None]
) -> list[Write]:
    """All their rows, in order. `spots`: of all their records. `before`: a row as it was before the first change."""
    writes: list[Write] = []
    latest: dict[tuple[str, bytes], bytes] = {}
    first = 0
    for change in changes:
        writes += change.writes
        for table, key, row, record in change.pointing:
            if record is not None:
                spot = latest[table, key] = spots[first + record]
            else:
                spot = latest.get((table, key)) or spot_of(before(table, key))
            writes.append((table, key, row + spot))
        first += len(change.records)
    return writes


def spot_of(row: bytes | None) -> bytes:
    assert row is not None, "INV-36: a row that points is missing"
    return row[-SPOT.size :]
