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
from objstore.register.change import floor_needed

_ZERO = ZERO.pack()
_NEVER = (_ZERO, _ZERO)
_LAST = (1 << 64) - 1
WORTH = 4  # tombstones that must go for each register that the floor passes while an owner lacks it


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
    or refuse ids (INV-7), and whoever wrote it may go on under the next numbers (INV-28)."""
    if register.body:
        return None
    return Tombstone(ballot, Ballot(max(Ballot.unpack(ballot).time, floor_needed(register)), _LAST).pack())


_NONE = Tombstone(_ZERO, _ZERO)


class Forgetting(NamedTuple):
    floor: bytes
    registers: list[tuple[bytes, bytes]]  # (key, the ballot it was last accepted at; ZERO: it was only promised)


class Candidates:
    """looks: of all owners of the partition. tombstones: those that are known, by key.

    Ballots from `before` on are left alone. So is whatever would put the floor above registers that some owner lacks,
    which would have to be written anew; unless they are few, as those are that were being made during the looks: their
    ballots may be as old as a reservation (INV-27). (None of this is needed for safety.)
    """

    def __init__(self, looks: Sequence[Look], tombstones: Mapping[bytes, Tombstone], *, before: bytes) -> None:
        self._looks = looks
        self._tombstones = tombstones
        self._before = before
        self._lacking: list[bytes] = []  # their ballots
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
            elif min(accepted) == _ZERO != top and top < self._before:
                self._lacking.append(top)

    def chosen(self) -> Forgetting | None:
        """In the order in which they were weighed."""
        chosen = [one for one in self._found if one[0] < self._before]
        if len(chosen) < WORTH * len(self._lacking):
            bound = min(self._lacking)
            chosen = [one for one in chosen if one[0] < bound]
        return Forgetting(max(chosen)[0], [(key, top) for _, key, top in chosen]) if chosen else None
