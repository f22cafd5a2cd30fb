"""What nodes hold, against a plain set."""

from __future__ import annotations

from random import Random

import pytest

from objstore.model.ids import NodeId
from objstore.repair.holdings import Holdings

NODES = (NodeId("a"), NodeId("b"))


@pytest.mark.parametrize("seed", range(20))
def test_lists_changes_and_notes_add_up(seed: int) -> None:
    random = Random(seed)
    told: set[tuple[NodeId, bytes]] = set()
    held: dict[tuple[NodeId, int], set[bytes]] = {(node, partition): set() for node in NODES for partition in range(2)}

    def came(node: NodeId, fragment: bytes) -> None:
        assert (node, fragment) not in told
        told.add((node, fragment))

    def went(node: NodeId, fragment: bytes) -> None:
        told.remove((node, fragment))

    holdings = Holdings(came, went)
    for _ in range(300):
        node, partition = place = random.choice([*held])
        fragment = bytes((partition, random.randrange(12))) + bytes(19)
        match random.randrange(4):
            case 0:
                holdings.note_stored(node, partition, fragment)
                held[place].add(fragment)
            case 1:
                holdings.note_deleted(node, partition, fragment)
                held[place].discard(fragment)
            case 2:
                changes = [
                    (partition, bytes((partition, random.randrange(12))) + bytes(19), i % 2 == 0) for i in range(5)
                ]
                holdings.ask(node)
                assert holdings.change(node, changes)
                for _, one, is_here in changes:
                    (held[place].add if is_here else held[place].discard)(one)
            case _:
                held[place] = {bytes((partition, random.randrange(12))) + bytes(19) for _ in range(random.randrange(9))}
                holdings.set_list(node, partition, b"".join(sorted(held[place])))
        assert told == {(node, one) for (node, _), ones in held.items() for one in ones}
        for node in NODES:
            assert sorted(holdings.all_on(node)) == sorted(one for who, one in told if who == node)
            assert holdings.count(node) == sum(who == node for who, _ in told)


@pytest.mark.parametrize("is_here", [True, False])
def test_news_are_taken_during_repair_unless_they_contradict_what_it_did_meanwhile(is_here: bool) -> None:
    holdings, node = Holdings(lambda *_: None, lambda *_: None), NODES[0]
    rebuilt, other = b"r" * 21, b"o" * 21
    news = [(0, other, True), (0, rebuilt, is_here)]
    holdings.ask(node)
    holdings.note_stored(node, 0, rebuilt)
    assert holdings.change(node, news) is is_here
    assert set(holdings.all_on(node)) == ({other, rebuilt} if is_here else {rebuilt})
    holdings.ask(node)
    assert holdings.change(node, news)
    assert set(holdings.all_on(node)) == ({other, rebuilt} if is_here else {other})
