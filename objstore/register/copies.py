"""Registers that this process has read, for as long as a majority of their acceptors vouches for them (INV-26). Pure.

A copy is what a majority reported at one ballot, with the *mark* at which each of them did. An acceptor counts its
changes in marks and names the registers that were changed since one (`RegChanged`); a copy that is named is dropped.
What is still here after each of its acceptors has answered a question that was sent after a read began is what that
read would have found there.

Marks go up while a process lives. The next one, which may have lost what was not durable yet, begins elsewhere: so that
no answer of the one is taken for the other's, the upper bits of a mark say whose it is.

Where an acceptor is lost track of, all that rests on it is *void* at once and for good. It is dropped little by little:
to look through all copies takes tenths of a second, in which the gateway would answer nobody.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

import msgspec

from objstore.model.ids import NodeId
from objstore.model.limits import MIB
from objstore.model.records import Value
from objstore.model.turnover import Turnover
from objstore.register.acceptor import is_joint
from objstore.register.board import is_unchanged, slot_of
from objstore.wire.messages import RegChanged

LIFE_BITS: Final = 38  # random ones, above
COUNT_BITS: Final = 24  # of changes; what is carried into the life makes copies useless, not wrong
BYTES_MAX: Final = 64 * MIB
GUEST_SHARE: Final = 4  # beyond one part in so many, guests take the place of each other
OLD_S: Final = 60.0  # then a copy makes room for the next of its kind, as clients go on to other keys
SWEPT: Final = 16  # copies that may be void are looked at for each one that is kept
_OBJECTS_BYTES: Final = 700  # what Python needs for a copy besides the bytes in it


class Copy(msgspec.Struct, frozen=True, gc=False):
    """There are many, and nothing in them is to be looked through for cycles: so the value lies here in its parts."""

    tag: int
    listing: bytes
    state: bytes
    data: bytes
    nodes: tuple[NodeId, ...]  # a majority
    marks: Mapping[NodeId, int]  # theirs; of more until it rests on the best
    weight: int
    is_written: bool  # by this process; else it was read
    losses: int  # `Copies._losses` when it was kept
    kept_at: float

    @property
    def value(self) -> Value:
        return Value(self.listing, self.state, self.data)


class Copies:
    """Up to `bytes_max`."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._turnover = Turnover()
        self._copies: OrderedDict[bytes, Copy] = OrderedDict()  # the oldest first
        self._guests: OrderedDict[bytes, int] = OrderedDict()  # the weights of some of these, in the same order
        self._guest_bytes = 0
        self._heard: dict[NodeId, int] = {}  # up to which mark: no copy has changed there before it, but for those gone
        self._losses = 0  # how often an acceptor was lost track of
        self._lost: dict[NodeId, int] = {}  # that count, when each last was
        self._swept = 0  # that count, when the last sweep began
        self._unswept: list[bytes] = []  # the keys that it has still to look at

    def find(self, key: bytes, tag: int) -> Copy | None:
        copy = self._copies.get(key)
        if copy is None or copy.tag != tag:
            return None
        return copy if copy.losses == self._losses else self._unless_void(key)

    def _unless_void(self, key: bytes) -> Copy | None:
        copy = self._copies.get(key)
        if copy is not None and copy.losses != self._losses:
            for node in copy.marks:
                if self._lost.get(node, 0) > copy.losses:
                    self.drop(key)
                    return None
        return copy

    def to_ask(self, key: bytes, copy: Copy, boards: Mapping[NodeId, memoryview]) -> Mapping[NodeId, int]:
        """The acceptors of a copy that was found just now, but for those whose boards vouch for it (INV-29)."""
        if not boards:
            return copy.marks
        slot, heard, left = slot_of(key), self._heard, {}
        for node, mark in copy.marks.items():
            board = boards.get(node)
            if board is None or not is_unchanged(board, slot, max(mark, heard[node])):
                left[node] = mark
        return left

    def keep(
        self,
        key: bytes,
        tag: int,
        value: Value,
        marks: dict[NodeId, int],
        best: tuple[NodeId, ...] = (),
        is_written: bool = False,
        is_ahead: bool = False,
        now: float = 0.0,
    ) -> None:
        """`value` was reported, or accepted, by all in `marks`, who are a majority; 0: by one who did not say when.
        `best`: a majority that would rather be asked for changes, as soon as all of them have the value.
        `is_ahead`: it is about to be wanted, so it gets in where others would not: as a *guest*.
        `now`: seconds of any clock that only goes on."""
        if self._unswept or self._swept != self._losses:
            self._sweep()
        if key in self._copies and (old := self._unless_void(key)) is not None:
            if not is_written and old.tag == tag and old.value == value and old.marks.keys() == marks.keys():
                return  # else all who wait for that one would read anew, and each replace it under the next
            self.drop(key)
        if is_joint(tag) or not all(marks.values()):
            return
        marks = _resting(marks, best)
        for node, mark in marks.items():
            if not self._follows(node, mark):
                return
        weight = len(key) + len(value.listing) + len(value.state) + len(value.data) + _OBJECTS_BYTES
        if self._bytes + weight > self._bytes_max and not self._admits(is_written, now):
            if not is_ahead:
                return
            self._guests[key] = weight
            self._guest_bytes += weight
        self._copies[key] = Copy(tag, *value, tuple(marks), marks, weight, is_written, self._losses, now)
        self._bytes += weight
        while self._bytes > self._bytes_max:
            self.drop(next(iter(self._guests if self._guest_bytes * GUEST_SHARE > self._bytes_max else self._copies)))

    def _sweep(self) -> None:
        if not self._unswept:  # the keys as a plain dict has them: in their own order each would be looked up
            self._swept, self._unswept = self._losses, list(dict.keys(self._copies))
        for key in self._unswept[-SWEPT:]:
            self._unless_void(key)
        del self._unswept[-SWEPT:]

    def _admits(self, is_written: bool, now: float) -> bool:
        """In place of the oldest. What was written is only a guess at what will be read, and gives way to that."""
        oldest = next(iter(self._copies.values()), None)
        if oldest is not None and oldest.is_written == is_written:
            return now - oldest.kept_at >= OLD_S or self._turnover.admits()
        return not is_written or self._turnover.admits()

    def add(self, key: bytes, marks: dict[NodeId, int], node: NodeId, mark: int, best: tuple[NodeId, ...]) -> None:
        """One more has accepted what `keep` got with these very `marks`, or is about to get."""
        if not mark or node not in best:
            return
        copy = self._unless_void(key)
        if copy is None or copy.marks is not marks:
            marks[node] = mark
        elif self._follows(node, mark):
            marks[node] = mark
            resting = _resting(marks, best)
            if resting is not marks:  # another copy: who waits for the old one has not asked all of these
                self._copies[key] = msgspec.structs.replace(copy, nodes=best, marks=resting)

    def _follows(self, node: NodeId, mark: int) -> bool:
        """Whether all that changed there after `mark` will still be heard of."""
        heard = self._heard.setdefault(node, mark)
        if mark >> COUNT_BITS != heard >> COUNT_BITS:
            self.forget(node)  # it was started again, and who knows which of the two is the later life
            return False
        return mark >= heard

    def drop(self, key: bytes) -> None:
        copy = self._copies.pop(key, None)
        if copy is not None:
            self._bytes -= copy.weight
            self._guest_bytes -= self._guests.pop(key, 0)

    def mark_of(self, node: NodeId) -> int:
        """Since when it has to be asked for changes."""
        return self._heard.get(node, 0)

    def caught_up(self, marks: Mapping[NodeId, int]) -> dict[NodeId, int]:
        """Each, or the later one of the same life up to which its acceptor was heard."""
        later = dict(marks)
        for node, mark in marks.items():
            heard = self._heard.get(node, 0)
            if heard > mark and heard >> COUNT_BITS == mark >> COUNT_BITS:
                later[node] = heard
        return later

    def lags(self, marks: Mapping[NodeId, int], by: int) -> bool:
        """Whether one of these acceptors, on whom copies rest, has made more changes than that since it was heard."""
        heard = self._heard
        for node in marks:  # noqa: SIM110  a generator costs more than all else here
            if node in heard and marks[node] - heard[node] > by:
                return True
        return False

    def hear(self, node: NodeId, since: int, answer: RegChanged) -> None:
        """What it says of the changes after the mark `since`, which was `mark_of` it. Answers may overlap, and come in
        any order; one that leaves a gap behind what was heard proves nothing."""
        heard = self._heard.get(node, 0)
        if answer.keys is None or since > heard or since >> COUNT_BITS != heard >> COUNT_BITS:
            self.forget(node)
            return
        mark = heard
        for key in answer.keys[heard - since :]:
            mark += 1
            copy = self._copies.get(key)
            if copy is not None and copy.marks.get(node, mark) < mark:
                self.drop(key)
        self._heard[node] = mark

    def forget(self, node: NodeId) -> None:
        """What rests on it is void: it does not say any more what it has changed."""
        if self._heard.pop(node, None) is not None:  # else nothing does
            self._losses = self._lost[node] = self._losses + 1


def _resting(marks: dict[NodeId, int], best: tuple[NodeId, ...]) -> dict[NodeId, int]:
    """Those of `best` if all are there."""
    if not best or not all(map(marks.__contains__, best)):
        return marks
    return {node: marks[node] for node in best}
