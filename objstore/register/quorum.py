"""Counting answers towards majorities of one set of acceptors, or of two during a layout change. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from objstore.model.ids import NodeId

Sets = tuple[tuple[NodeId, ...], ...]


@lru_cache(8192)  # as many as there are partitions in two layouts: each operation asks
def members(sets: Sets) -> tuple[NodeId, ...]:
    """All acceptors of the sets, each once, in order of first appearance."""
    return tuple(dict.fromkeys(node for one in sets for node in one))


@lru_cache(8192)
def moving(sets: Sets) -> frozenset[NodeId]:
    """Acceptors that come or go in a layout change. They are asked after the others: each counts in one set only, and
    who comes may have nothing yet, so that what he is asked for has to be written again to be read."""
    return frozenset(members(sets)).difference(set(sets[0]).intersection(*sets[1:]))


def has_majority(acceptors: Collection[NodeId], nodes: Collection[NodeId]) -> bool:
    """Of one set of acceptors."""
    return sum(map(nodes.__contains__, acceptors)) > len(acceptors) // 2


def is_quorum(sets: Sets, nodes: Collection[NodeId]) -> bool:
    """A majority of every set."""
    return all([has_majority(acceptors, nodes) for acceptors in sets])


class _Votes(NamedTuple):
    """Acceptors as bits: a set of them is a number."""

    bit: Mapping[NodeId, int]
    sets: tuple[tuple[int, int], ...]  # its members, and how many of them are a majority


@lru_cache(8192)
def _votes(sets: Sets) -> _Votes:
    assert sets and all(len(set(one)) == len(one) > 0 for one in sets)
    bit = {node: 1 << i for i, node in enumerate(members(sets))}
    return _Votes(bit, tuple((sum(bit[node] for node in one), len(one) // 2 + 1) for one in sets))


class QuorumTracker:
    """Fed with successes and failures of nodes; `met` when every set has a majority of successes."""

    __slots__ = ("_bad", "_bit", "_good", "_sets")

    def __init__(self, sets: Sets) -> None:
        self._bit, self._sets = _votes(sets)
        self._good = self._bad = 0

    def begin_anew(self) -> None:
        self._good = self._bad = 0

    def success(self, node: NodeId) -> None:
        bit = self._bit.get(node, 0)
        self._good |= bit
        self._bad &= ~bit

    def failure(self, node: NodeId) -> None:
        self._bad |= self._bit.get(node, 0) & ~self._good

    def withdraw(self, node: NodeId) -> None:
        """It answered, and that is of no use any more."""
        self._good &= ~self._bit.get(node, 0)

    @property
    def met(self) -> bool:
        good = self._good
        for everyone, majority in self._sets:  # noqa: SIM110  a generator costs more than all else here
            if (good & everyone).bit_count() < majority:
                return False
        return True

    @property
    def hopeless(self) -> bool:
        """Some set can no longer reach a majority."""
        bad = self._bad
        return bool(bad) and any((everyone & ~bad).bit_count() < majority for everyone, majority in self._sets)


@lru_cache(8192)
def majority_first(
    sets: Sets, preferred: tuple[bool, ...], asker: int = 0
) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
    """(nodes to ask first: a majority of every set, preferred ones before others, of each the `moving` last; the rest).

    `preferred[i]` belongs to `members(sets)[i]`. `asker`: any number; who asks under the same one for many registers
    meets as few nodes as possible, and another asker meets others.
    """
    rank = {node: (not is_so, node in moving(sets)) for node, is_so in zip(members(sets), preferred, strict=True)}
    chosen = ranked = sorted(rank, key=rank.__getitem__)
    if asker:
        chosen = sorted(ranked, key=lambda node: (rank[node], xxh3_64_intdigest(node.encode(), asker)))
    first = majority_of(sets, chosen)
    return tuple(node for node in ranked if node in first), tuple(node for node in ranked if node not in first)


def sparing(sets: Sets, up: tuple[bool, ...], slow: Collection[NodeId]) -> tuple[bool, ...]:
    """Whom to prefer: who is `up`, but for the `slow` if there is a majority of every set without them."""
    if not slow:
        return up
    quick = {node: is_up and node not in slow for node, is_up in zip(members(sets), up, strict=True)}
    are_enough = all([2 * sum([quick[node] for node in one]) > len(one) for one in sets])
    return tuple(quick.values()) if are_enough else up


def majority_of(sets: Sets, ranked: Sequence[NodeId]) -> list[NodeId]:
    """A majority of every set, of those that come first in `ranked`, which has all of them."""
    first: list[NodeId] = []
    for one in sets:
        have = sum(node in one for node in first)
        for node in ranked:
            if have > len(one) // 2:
                break
            if node in one and node not in first:
                first.append(node)
                have += 1
    return first
