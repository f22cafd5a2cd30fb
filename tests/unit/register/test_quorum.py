"""Whom a round asks first."""

from __future__ import annotations

from itertools import combinations

from objstore.model.ids import NodeId
from objstore.register.quorum import majority_first

NODES = tuple(NodeId(f"node {i}") for i in range(8))
SETS = [((one,)) for one in combinations(NODES, 5)]  # the acceptors of many registers


def met(asker: int, down: NodeId | None = None) -> set[NodeId]:
    """By all of its reads."""
    asked: set[NodeId] = set()
    for sets in SETS:
        first, rest = majority_first(sets, tuple(node != down for node in sets[0]), asker)
        assert len(first) == 3 and sorted(first + rest) == sorted(sets[0])
        asked |= set(first)
    return asked


def test_a_reader_meets_the_same_few_acceptors_and_another_one_others() -> None:
    assert met(0) == set(NODES) - set(NODES[-2:])  # in the order of the sets, which placement draws
    few = [met(asker) for asker in range(1, 9)]
    assert {len(one) for one in few} == {6}, "a majority of five avoids two of eight, and no more"
    assert len(set(map(frozenset, few))) > 4


def test_who_does_not_answer_is_asked_last() -> None:
    for asker in range(4):
        assert NODES[2] not in met(asker, down=NODES[2])


def test_in_a_layout_change_those_who_stay_are_asked_before_who_comes_or_goes() -> None:
    goes, *stay, comes = NODES[:6]
    sets = (goes, *stay), (comes, *stay)
    for asker in range(20):
        first, _ = majority_first(sets, (True,) * 6, asker)
        assert len(first) == 3 and set(first) < set(stay)
        first, _ = majority_first(sets, (True, False, False, True, True, True), asker)
        assert first == (*stay[2:], goes, comes), "but not before who answers"
