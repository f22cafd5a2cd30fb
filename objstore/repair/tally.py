"""What is not as it should be, counted: flaws of segments and verdicts on objects, each exactly once. Pure.

Most objects that have no shards are as well off as their partition, and are counted with it (`_Shared`): that a node
goes or comes changes one verdict for each partition, and not one for each of its million objects.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import IntEnum
from itertools import islice
from typing import NamedTuple, TypeAlias

from objstore.model.cluster import ErasureCode


class Harm(IntEnum):
    """NONE: nothing to do but to remove surplus copies. MISPLACED: whole, but not where it belongs. DAMAGED: a shard
    is missing, two are on one node, or a metadata replica lags: fewer losses are survived than should be."""

    NONE = 0
    MISPLACED = 1
    DAMAGED = 2


Verdict: TypeAlias = tuple[int, Harm]
"""On an object: its level (`redundancy`) and its harm."""


class Flaw(NamedTuple):
    """A judged segment that is not perfect."""

    level: int
    readable: int
    harm: Harm
    absent_at: tuple[int, ...]  # numbers of home nodes without their shard
    to_write: int = 0  # bytes of fragments
    traffic: int = 0  # bytes read and written to put it right
    hurt: int = 0  # shards: see `Shortfall`

    @property
    def debt(self) -> bool:
        return self.harm is not Harm.NONE

    @property
    def rank(self) -> int:
        """Its place on the agenda: fewest losses survived first, what only has to move last."""
        return self.level + (self.harm is Harm.MISPLACED)


class FlawSummary:
    """What the flaws of its segments mean for one object. None: a segment without."""

    def __init__(self, flaws: Iterable[Flaw | None]) -> None:
        self._counts: dict[tuple[int, Harm, bool], int] = {}  # by level, harm, and whether all shards are at home
        for flaw in filter(None, flaws):
            self._count(flaw, +1)

    def turn(self, old: Flaw | None, new: Flaw | None) -> None:
        """Of one segment."""
        if old is not None:
            self._count(old, -1)
        if new is not None:
            self._count(new, +1)

    def _count(self, flaw: Flaw, step: int) -> None:
        kind = flaw.level, flaw.harm, not flaw.absent_at
        if count := self._counts.pop(kind, 0) + step:
            self._counts[kind] = count

    def worst(self, full: int) -> tuple[int, Harm, bool]:
        """Level, harm, and whether all shards are at home. `full`: the level without flaws."""
        if not self._counts:
            return full, Harm.NONE, True
        levels, harms, at_home = zip(*self._counts, strict=True)
        return min(levels), max(harms), all(at_home)


class Left(NamedTuple):
    """What is still to be done about one kind of harm."""

    segments: int = 0
    to_write: int = 0
    traffic: int = 0

    def without(self, other: Left) -> Left:
        return Left(*(max(0, mine - theirs) for mine, theirs in zip(self, other, strict=True)))


@dataclass(slots=True)
class _Shared:
    """A verdict on all objects that point to this."""

    verdict: Verdict
    count: int = 0


class Tally:
    def __init__(self, code: ErasureCode) -> None:
        self.histogram = [0] * (code.shards + 1)  # objects by level
        self.objects = [0, 0, 0]  # by harm
        self.parts: dict[bytes, Harm] = {}  # harmed parts of open uploads: repaired like objects, but not counted
        self.restored = 0  # objects that were damaged and are not any more, ever
        self.rehomed = 0  # objects that were misplaced and are where they belong, ever
        self._segments = [0, 0, 0]
        self._to_write = [0, 0, 0]
        self._traffic = [0, 0, 0]
        self._missing: dict[int, int] = {}  # segments whose shard is not at its home, by number of the node
        self._verdicts: dict[bytes, _Shared] = {}  # by object
        self._alike: dict[Verdict, _Shared] = {}  # of objects that are judged one by one: these never change
        self._partitions: dict[int, _Shared] = {}
        self._harmed: dict[bytes, int] = {}  # objects that are judged one by one, each with its rank

    def count_flaw(self, flaw: Flaw, sign: int) -> None:
        self._segments[flaw.harm] += sign
        self._to_write[flaw.harm] += sign * flaw.to_write
        self._traffic[flaw.harm] += sign * flaw.traffic
        for number in flaw.absent_at:
            self._missing[number] = self._missing.get(number, 0) + sign

    def set_verdict(
        self, key: bytes, verdict: Verdict | None, *, at_home: bool = True, partition: int | None = None
    ) -> None:
        """None: there is no such object (any more). Not at_home: a home that is away lacks its shard, and it waits.
        `partition`: the verdict is that of this partition, and is to change with it."""
        old = self._verdicts.pop(key, None)
        self._harmed.pop(key, None)
        if old is not None:
            old.count -= 1
        if verdict is not None:
            if partition is not None:
                new = self._partitions.get(partition) or self._partitions.setdefault(partition, _Shared(verdict))
            else:
                new = self._alike.get(verdict) or self._alike.setdefault(verdict, _Shared(verdict))
                if verdict[1] is not Harm.NONE:
                    self._harmed[key] = _rank(verdict)
            assert new.verdict == verdict
            new.count += 1
            self._verdicts[key] = new
        self._turn(old.verdict if old else None, verdict, 1, at_home=at_home)

    def set_partition(self, partition: int, verdict: Verdict, apart: Iterable[bytes]) -> None:
        """Of all objects that share its verdict. Those `apart` keep what they have, until they are judged."""
        shared = self._partitions.get(partition)
        if shared is None or shared.verdict == verdict:
            return
        for key in apart:
            if self._verdicts.get(key) is shared:
                self.set_verdict(key, shared.verdict)
        self._turn(shared.verdict, verdict, shared.count, at_home=True)
        shared.verdict = verdict

    def _turn(self, old: Verdict | None, new: Verdict | None, count: int, *, at_home: bool) -> None:
        if old is not None:
            self.histogram[old[0]] -= count
            self.objects[old[1]] -= count
        if new is None:
            return
        self.histogram[new[0]] += count
        self.objects[new[1]] += count
        if old is not None and old[1] is Harm.DAMAGED > new[1]:
            self.restored += count
        if old is not None and old[1] is Harm.MISPLACED > new[1] and at_home:
            self.rehomed += count

    def set_part(self, key: bytes, harm: Harm) -> None:
        if harm is Harm.NONE:
            self.parts.pop(key, None)
        else:
            self.parts[key] = harm

    def verdict(self, key: bytes) -> Verdict | None:
        shared = self._verdicts.get(key)
        return shared.verdict if shared else None

    def harmed(self, keys: Mapping[int, Iterable[bytes]], enough: int) -> dict[bytes, int]:
        """Objects and parts with something to do, each with its rank as that of a `Flaw`; parts last. Of those that
        share the verdict of their partition only as many as it takes to have the `enough` worst: so the search in
        `keys`, by partition, is short, as other objects there are no better off."""
        found: dict[bytes, int] = {}
        for partition, shared in sorted(self._partitions.items(), key=lambda one: one[1].verdict):
            if shared.verdict[1] is Harm.NONE:
                break
            rank = _rank(shared.verdict)
            ahead = len(found) + sum([one.count for one in self._alike.values() if _rank(one.verdict) <= rank])
            if (wanted := min(shared.count, enough - ahead)) > 0:
                its = (key for key in keys[partition] if self._verdicts.get(key) is shared)
                found |= dict.fromkeys(islice(its, wanted), rank)
        return self._harmed | found | dict.fromkeys(self.parts, len(self.histogram) - 1)

    def is_harmed(self, key: bytes) -> bool:
        return key in self.parts or (key in self._verdicts and self._verdicts[key].verdict[1] is not Harm.NONE)

    def count(self, harm: Harm) -> int:
        """Objects and parts."""
        return self.objects[harm] + sum(one is harm for one in self.parts.values())

    def left(self, harm: Harm) -> Left:
        return Left(self._segments[harm], self._to_write[harm], self._traffic[harm])

    def missing_on(self, number: int) -> int:
        return self._missing.get(number, 0)


def _rank(verdict: Verdict) -> int:
    return verdict[0] + (verdict[1] is Harm.MISPLACED)
