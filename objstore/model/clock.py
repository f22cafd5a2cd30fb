"""Ballots: totally ordered (hybrid logical clock, process, number) triples.

Safety needs only that no two values of a register ever share a ballot: processes have random ids, and the clock of
one only rises. Between a ballot and the next number there is no other: who may write under the one may go on under the
next. Wall time merely keeps ballots of idle proposers close together.
Source of the clock: Kulkarni et al., "Logical Physical Clocks", 2014 (one 64-bit word: 48 bits ms, 16 count).
"""

from __future__ import annotations

import struct

_BALLOT = struct.Struct(">QQ")
_NUMBER_BITS = 15
RESERVED = 1 << _NUMBER_BITS  # set in what is reserved for many registers: no write begins with it
_PROCESS = _NUMBER_BITS + 1


class Ballot(bytes):
    """A ballot as it lies on the wire and in rows: 16 bytes, which compare as (time, proposer) does, with each other
    and with the bytes that come from there."""

    __slots__ = ()

    def __new__(cls, time: int, proposer: int) -> Ballot:
        """time: hybrid logical clock, Unix ms << 16 | counter. proposer: 48 bits of the process, 16 of numbers."""
        return bytes.__new__(cls, _BALLOT.pack(time, proposer))

    @classmethod
    def unpack(cls, raw: bytes) -> Ballot:
        return cls(*_BALLOT.unpack(raw))

    def pack(self) -> bytes:
        """Of the very type that messages are made of."""
        return bytes(self)

    @property
    def time(self) -> int:
        return int(_BALLOT.unpack(self)[0])

    @property
    def proposer(self) -> int:
        return int(_BALLOT.unpack(self)[1])

    @property
    def following(self) -> Ballot | None:
        """The next one, with nothing between; None: the numbers are used up."""
        following = int.from_bytes(self, "big") + 1
        return Ballot.unpack(following.to_bytes(16, "big")) if following % RESERVED else None

    def is_of(self, proposer: int) -> bool:
        """Whether that process made it."""
        return self.proposer >> _PROCESS == proposer >> _PROCESS

    def __repr__(self) -> str:
        return f"Ballot({self.time}, {self.proposer})"


ZERO = Ballot(0, 0)  # "nothing promised, nothing accepted": below every real ballot


class BallotClock:
    """Makes the ballots of one process. `observe` keeps it ahead of every ballot it has seen."""

    def __init__(self, process: int) -> None:
        """process: 48 bits that no other has."""
        assert 0 < process < 1 << 64 - _PROCESS
        self.proposer = process << _PROCESS
        self._last = 0

    def next(self, now_ms: int) -> Ballot:
        self._last = max(self._last + 1, now_ms << 16)
        return Ballot(self._last, self.proposer)

    def observe(self, ballot: Ballot) -> None:
        if ballot is not ZERO:
            self.go_beyond(ballot.time)

    def go_beyond(self, time: int) -> None:
        """Ballots from now on are later than this ballot time."""
        self._last = max(self._last, time)
