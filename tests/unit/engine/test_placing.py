from collections.abc import Sequence

from objstore.engine.placing import Placer
from objstore.model.errors import InsufficientStorage, QuorumLost
from objstore.model.ids import NodeId


def nodes(text: str) -> list[NodeId]:
    return [NodeId(name) for name in text.split()]


def test_owners_take_their_own_shards() -> None:
    placer = Placer(nodes("a b c"), lambda _: nodes("d e"), lambda _: True)
    assert [placer.first(i) for i in range(3)] == ["a", "b", "c"]


def test_first_live_handoff_stands_in_for_a_dead_owner() -> None:
    placer = Placer(nodes("a b c"), lambda _: nodes("d e f"), lambda node: node not in "bd")
    assert [placer.first(i) for i in range(3)] == ["a", "e", "c"]


def test_no_node_gets_two_shards() -> None:
    placer = Placer(nodes("a b c"), lambda _: nodes("d"), lambda node: node not in "ab")
    assert sorted(str(placer.first(i)) for i in range(3)) == ["None", "c", "d"]


def test_failed_node_is_never_given_again() -> None:
    placer = Placer(nodes("a b"), lambda _: nodes("c d"), lambda _: True)
    assert placer.first(0) == "a"
    assert placer.after_failure(NodeId("a")) == "c"
    assert placer.after_failure(NodeId("c")) == "d"
    assert placer.after_failure(NodeId("d")) is None


def test_when_no_node_is_left_it_is_said_whether_that_is_for_lack_of_room() -> None:
    placer = Placer(nodes("a b"), lambda _: nodes("c"), lambda node: node == "a", lambda node: node == "c")
    assert placer.first(1) is None
    assert isinstance(placer.why_none(), InsufficientStorage) and "1 nodes are full" in str(placer.why_none())
    assert isinstance(Placer(nodes("a b"), lambda _: nodes("c"), lambda node: node == "a").why_none(), QuorumLost)


def test_a_stand_in_is_chosen_beside_where_the_other_shards_are_by_then() -> None:
    asked: list[str] = []

    def handoff(beside: Sequence[NodeId]) -> list[NodeId]:
        asked.append("".join(beside))
        return nodes("d e f")

    placer = Placer(nodes("a b c"), handoff, lambda node: node != "a")
    assert [placer.first(i) for i in range(3)] == ["d", "b", "c"]
    assert placer.after_failure(NodeId("b")) == "e" and placer.after_failure(NodeId("d")) == "f"
    assert asked == ["bc", "dc", "ec"]


def test_a_slow_node_is_relieved_only_by_one_that_fits_and_is_left_over_and_not_slow_itself() -> None:
    def first(handoff: str, dead: str = "", unfit: str = "", slow: str = "a") -> list[NodeId | None]:
        placer = Placer(
            nodes("a b c"), lambda _: nodes(handoff), lambda node: node not in dead, fits=lambda n, _: n not in unfit
        )
        placer.relieve(nodes(slow))
        return [placer.first(i) for i in range(3)]

    assert first("d e") == ["d", "b", "c"]
    assert first("d e", unfit="d") == first("d e", slow="a d") == ["e", "b", "c"]
    assert first("d", unfit="d") == ["a", "b", "c"]
    assert first("d", dead="c") == ["a", "b", "d"]


def test_who_was_relieved_stands_in_once_after_others_that_fit_and_before_those_that_do_not() -> None:
    placer = Placer(nodes("a b c"), lambda _: nodes("d e f"), lambda _: True, fits=lambda node, _: node != "f")
    placer.relieve(nodes("a"))
    assert [placer.after_failure(failed) for failed in nodes("d e a f")] == ["e", "a", "f", None]
