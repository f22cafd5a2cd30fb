"""Registers that this process wrote last: their next value needs one round (INV-28, DESIGN.md). Pure.

A majority has accepted that value under a ballot of ours, and so refuses all below it. The ballot that follows has the
same promise, as no other lies between. Only under the same layout tag: a new owner would take it for a register that
was forgotten since, as he may not know the floor yet.

A try that is refused costs a round. So a tombstone is not built on once its partition has a floor that stands for it.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import msgspec

from objstore.model.clock import Ballot
from objstore.model.limits import MIB
from objstore.model.records import Register, Value, decode
from objstore.register.forgetting import tombstone
from objstore.register.proposer import Promised, Target

BYTES_MAX: Final = 32 * MIB
DATA_SHARE: Final = 4  # data get one part in so many on top: tags or a further version mostly come soon
_OBJECTS_BYTES: Final = 500  # what Python needs for an entry besides the bytes in it


class _Last(msgspec.Struct, frozen=True, gc=False):  # there are many, and none is to be looked through for cycles
    tag: int
    ballot: bytes
    listing: bytes
    state: bytes
    is_bare: bool  # it has no data
    weight: int


class Written:
    """Up to `bytes_max`, and the data of the latest."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._last: OrderedDict[bytes, _Last] = OrderedDict()  # the oldest first
        self._data_bytes = 0
        self._data: OrderedDict[bytes, bytes] = OrderedDict()  # of some of these, in the same order
        self._floors: dict[int, bytes] = {}  # by partition

    def keep(self, target: Target, ballot: Ballot, value: Value, *, is_stranger: bool = False) -> None:
        """A majority has accepted `value` under `ballot`, which is ours. `is_stranger`: it took two rounds. Such a
        tombstone takes nobody's room, or who deletes more keys than fit would push out each before its turn."""
        if target.key in self._last:
            self.take(target)
        weight = len(target.key) + len(value.listing) + len(value.state) + _OBJECTS_BYTES
        if is_stranger and not value.listing and self._bytes + weight > self._bytes_max:
            return
        self._last[target.key] = _Last(target.tag, bytes(ballot), value.listing, value.state, not value.data, weight)
        self._bytes += weight
        if value.data:
            self._data[target.key] = value.data
            self._data_bytes += len(value.data)
            while self._data_bytes * DATA_SHARE > self._bytes_max:
                self._data_bytes -= len(self._data.popitem(last=False)[1])
        while self._bytes > self._bytes_max:
            key, oldest = self._last.popitem(last=False)
            self._bytes -= oldest.weight
            self._data_bytes -= len(self._data.pop(key, b""))

    def take(self, target: Target) -> Promised | None:
        """What the next value may be written under. It is gone then: a value that fails may be with some acceptor."""
        taken = self._last.pop(target.key, None)
        if taken is None:
            return None
        self._bytes -= taken.weight
        data = self._data.pop(target.key, b"")
        self._data_bytes -= len(data)
        ballot = Ballot.unpack(taken.ballot)
        following = ballot.following
        if following is None or (not taken.listing and self._seems_forgotten(taken, target.partition)):
            return None
        promised = Promised(following, Value(taken.listing, taken.state, data), taken.is_bare or bool(data))
        return promised if taken.tag == target.tag else None

    def note_floor(self, partition: int, floor: bytes) -> None:
        self._floors[partition] = floor

    def _seems_forgotten(self, last: _Last, partition: int) -> bool:
        floor = self._floors.get(partition, b"")
        dead = tombstone(last.ballot, decode(last.state, Register)) if last.state and last.ballot <= floor else None
        return dead is not None and dead.floor <= floor

    def give_back(self, target: Target, promised: Promised, found: Value) -> None:
        """What `take` gave, and nothing was sent under. It is of use if the register was `found` as it was left."""
        if found.state == promised.value.state:
            self.keep(target, Ballot(promised.ballot.time, promised.ballot.proposer - 1), found)

    def clear(self) -> None:
        self._last.clear()
        self._data.clear()
        self._bytes = self._data_bytes = 0
