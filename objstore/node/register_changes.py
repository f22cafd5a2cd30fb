"""What changes of registers make of rows, of the record journal, and of what is counted in memory. Pure."""

from __future__ import annotations

import struct
from array import array
from collections.abc import Sequence
from functools import reduce
from operator import xor
from typing import Final, NamedTuple

import msgspec

from objstore.model.records import register_of
from objstore.node import register_rows as rows
from objstore.node.journal_format import encode_promise, encode_value, value_length
from objstore.node.register_rows import Held
from objstore.node.spots import Pointing
from objstore.ports import Write
from objstore.register.acceptor import EMPTY, NONE
from objstore.register.forgetting import tombstone
from objstore.register.scan import hash_of
from objstore.register.trail import Trail
from objstore.wire.messages import Accepted

_WHOLE: Final = struct.Struct(">QQ")  # count, digest


class Step(msgspec.Struct, frozen=True, gc=False):
    """Of one register, asked for under this tag. One that is forgotten is as NOTHING afterwards."""

    partition: int
    tag: int
    place: bytes
    before: Held
    after: Held


class Whole(NamedTuple):
    """A partition at one moment."""

    digest: bytes
    changes: int  # until then


class Totals:
    """Of each partition, of what is durable."""

    def __init__(self, partitions: int) -> None:
        self.counts = array("Q", bytes(8 * partitions))  # present registers
        self.digests = array("Q", bytes(8 * partitions))  # xor of their hashes
        self.live = array("Q", bytes(8 * partitions))  # their bytes in the record journal
        self.changes = array("Q", bytes(8 * partitions))
        self._trail = Trail()

    def find(self, found: rows.Briefs) -> None:
        """These were there at the start."""
        hashes = [
            hash_of(key, ballot) for key, ballot in zip(found.keys, found.accepted, strict=True) if ballot != NONE
        ]
        self.counts[found.partition] += len(hashes)
        self.digests[found.partition] ^= reduce(xor, hashes, 0)
        self.live[found.partition] += found.record_bytes

    def add(self, step: Step) -> None:
        partition, key = step.partition, step.place[2:]
        old, new = step.before.acceptor.accepted, step.after.acceptor.accepted
        if old == new:
            return
        self.changes[partition] += 1
        before = self.digests[partition]
        if old != NONE:
            self.counts[partition] -= 1
            self.digests[partition] ^= hash_of(key, old)
            self.live[partition] -= _length(key, step.before)
        if new != NONE:
            self.counts[partition] += 1
            self.digests[partition] ^= hash_of(key, new)
            self.live[partition] += _length(key, step.after)
        self._trail.add(partition, before, (self.digests[partition], key, new, step.after.listing))

    def shed(self, partition: int, gone: Sequence[rows.Row]) -> None:
        self.changes[partition] += 1
        for row in gone:
            if row.is_written:
                self.counts[partition] -= 1
                self.digests[partition] ^= hash_of(row.place[2:], row.accepted)
                self.live[partition] -= row.record_length

    def drop(self, partition: int) -> None:
        self.counts[partition] = self.digests[partition] = self.live[partition] = 0
        self.changes[partition] += 1

    def whole(self, partition: int) -> Whole:
        return Whole(_WHOLE.pack(self.counts[partition], self.digests[partition]), self.changes[partition])

    def since(self, partition: int, whole: bytes, kind: bytes) -> list[Accepted] | None:
        """As `Trail.between`, from when it had that `Whole.digest`."""
        if len(whole) != _WHOLE.size:
            return None
        return self._trail.between(partition, _WHOLE.unpack(whole)[1], self.digests[partition], kind)


def stored(steps: Sequence[Step], told: Sequence[bytes]) -> tuple[list[Write], list[Pointing], list[bytes], bool]:
    """Their rows, their records in the journal, and whether the rows can be made again from these. `told`: the records
    of those that are forgotten."""
    writes: list[Write] = []
    pointing: list[Pointing] = []
    records = list(told)
    is_light = True
    for step in steps:
        place, before, after = step.place, step.before, step.after
        ballots = after.acceptor
        if ballots == EMPTY:
            writes += rows.removal(place, before)
            is_light = False
            continue
        if ballots.accepted == before.acceptor.accepted:
            record, own = encode_promise(step.partition, place[2:], ballots.promised), None
        else:
            record = encode_value(
                step.partition, step.tag, place[2:], ballots.accepted, after.listing, after.state, after.data
            )
            own = len(records)
        records.append(record)
        made = rows.writes_for(place, after, before)
        if after.points:
            table, key, row = made.pop(0)
            pointing.append((table, key, row or b"", own))
        writes += made
    return writes, pointing, records, is_light


def is_dead(held: Held, floor: bytes) -> bool:
    """Nobody could tell it from a register that is absent below that floor: nothing accepted, or a tombstone."""
    if held.listing or held.data or held.unread:
        return False
    try:
        dead = tombstone(held.acceptor.accepted, register_of(held.state))
    except msgspec.DecodeError:
        return False
    return dead is not None and dead.floor <= floor


def _length(key: bytes, held: Held) -> int:
    return value_length(len(key), len(held.listing), len(held.state), held.unread or len(held.data))
