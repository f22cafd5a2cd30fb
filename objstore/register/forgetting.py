"""Which registers of a partition may become absent, and up to which floor (INV-11 in DESIGN.md). Pure.

A tombstone may be forgotten once *every* owner holds it at the same ballot, or has forgotten it already: then no
older value is left anywhere that could come back. Nothing else is proof of that.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from objstore.model.clock import ZERO, Ballot
from objstore.model.records import Register

_ZERO = ZERO.pack()
_NEVER = (_ZERO, _ZERO)
_LAST = (1 << 64) - 1


class Look(NamedTuple):
    """What one acceptor durably holds of a partition. Ballots are packed.

    `fence`, `floor` and `reserved` were there before any of the registers was looked at."""

    ballots: Mapping[bytes, tuple[bytes, bytes]]  # key -> (accepted, promised)
    fence: int = 0
    floor: bytes = _ZERO
    reserved: bytes = _ZERO  # promised by all absent registers (INV-27)

    def accepted(self, key: bytes) -> bytes:
        return self.ballots.get(key, _NEVER)[0]

    def promised(self, key: bytes) -> bytes:
        """Nothing is known of a register that was forgotten, but no promise was above the floor."""
        accepted, promised = self.ballots.get(key, _NEVER)
        return max(promised, self.floor, self.reserved) if accepted == _ZERO else promised


class Tombstone(msgspec.Struct, frozen=True, gc=False):
    ballot: bytes
    floor: bytes  # the lowest that stands for it and for all that it remembers


def tombstone(ballot: bytes, register: Register) -> Tombstone | None:
    """What was accepted under `ballot`, if its body is empty. It may remember an operation that is younger than that,
    and whoever wrote it may go on under the next numbers (INV-28)."""
    if register.body:
        return None
    newest = register.ops[-1].ballot_time if register.ops else 0
    return Tombstone(ballot, Ballot(max(Ballot.unpack(ballot).time, newest), _LAST).pack())


_NONE = Tombstone(_ZERO, _ZERO)


class Forgetting(NamedTuple):
    floor: bytes
    registers: list[tuple[bytes, bytes]]  # (key, the ballot it was last accepted at; ZERO: it was only promised)


class Candidates:
    """looks: of all owners of the partition. tombstones: those that are known, by key.

    Ballots from `before` on are left alone. So is whatever would put the floor above a register that some owner lacks:
    the accept that brings it there would be refused. (Neither is needed for safety.)
    """

    def __init__(self, looks: Sequence[Look], tombstones: Mapping[bytes, Tombstone], *, before: bytes) -> None:
        self._looks = looks
        self._tombstones = tombstones
        self._bound = before
        self._found: list[tuple[bytes, bytes, bytes]] = []  # the floor that it needs, key, ballot

    def weigh(self, keys: Iterable[bytes]) -> None:
        """Each once; those that all owners hold alike and alive may be left out."""
        looks = self._looks
        for key in keys:
            held = [look.ballots.get(key, _NEVER) for look in looks]
            accepted = [ballot for ballot, _ in held]
            top, promised = max(accepted), max([promise for _, promise in held])
            dead = self._tombstones.get(key, _NONE) if top != _ZERO else _NONE
            alike = all(one == top or (one == _ZERO and looks[i].floor >= top) for i, one in enumerate(accepted))
            if dead.ballot == top and alike:
                if any([key in look.ballots for look in looks]):
                    self._found.append((max(dead.floor, promised), key, top))
            elif min(accepted) != top:
                self._bound = min(self._bound, top)

    def chosen(self) -> Forgetting | None:
        """In the order in which they were weighed."""
        chosen = [one for one in self._found if one[0] < self._bound]
        return Forgetting(max(chosen)[0], [(key, top) for _, key, top in chosen]) if chosen else None
