"""Who is asked for the pages of a list: of each partition a majority, of which one tells; and what else is done when
replicas differ, fail, or are late."""

from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from objstore.engine.known import Known
from objstore.engine.pages import Range, Want, agreed_pages, first_asks
from objstore.engine.peers import Peers
from objstore.engine.probes import Probes
from objstore.engine.stragglers import ByWork
from objstore.model.errors import Unreachable
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import Space
from objstore.placement.topology import MetaView
from objstore.register.scan import digest_of
from objstore.wire.messages import Page, RegPaged, RegPages
from tests.sim.loop import run

A, B, C, D, E, F, G, H = (NodeId(name) for name in "abcdefgh")
WHAT = Range(BucketId(bytes(16)), Space.OBJECT, b"", 10)
VIEWS = {
    1: MetaView(2, ((A, B, C, D, E),)),
    2: MetaView(2, ((D, E, F, G, H),)),
    3: MetaView(3, ((A, B, C), (C, D, E))),
}


@pytest.mark.parametrize("salt", range(20))
def test_of_each_partition_a_majority_is_asked_and_one_tells(salt: int) -> None:
    down = {A, D}
    asks = first_asks(VIEWS, lambda node: node not in down, salt)
    for partition, view in VIEWS.items():
        asked = {node for node, partitions in asks.items() if partition in partitions}
        assert all(len(asked & set(one)) > len(one) // 2 for one in view.sets)
        assert [asks[node][partition] for node in asked].count(Want.PAGE) == 1
        assert not asked & down
    assert max(list(partitions.values()).count(Want.PAGE) for partitions in asks.values()) <= 2


def test_those_that_are_down_are_asked_where_there_is_no_majority_without_them() -> None:
    asks = first_asks({1: VIEWS[1]}, lambda node: node in (A, B), 0)
    assert {A, B} < set(asks) and len(asks) == 3 and Want.PAGE in (asks[A][1], asks[B][1])


@pytest.mark.parametrize("salt", range(10))
def test_in_a_layout_change_those_who_stay_are_asked_as_long_as_they_are_a_majority(salt: int) -> None:
    joint = {1: MetaView(3, ((A, B, C, D, E), (F, B, C, D, E)))}
    assert set(first_asks(joint, lambda node: node != B, salt)) == {C, D, E}
    assert set(first_asks(joint, lambda node: node not in (B, C), salt)) == {A, D, E, F}


def test_asking_turns_so_that_not_always_the_same_nodes_have_the_work() -> None:
    tellers = {
        node
        for salt in range(50)
        for node, parts in first_asks(VIEWS, lambda _: True, salt).items()
        if parts[min(parts)] is Want.PAGE
    }
    assert len(tellers) >= 7


class _Nodes:
    """Peers that answer by node: digests of the page and the partition, one for both, an error, or nothing for ever."""

    def __init__(self, answers: dict[NodeId, Any], views: dict[int, MetaView]) -> None:
        self.topology = SimpleNamespace(meta_view=views.__getitem__, code=SimpleNamespace(m=2))
        self.answers = answers
        self.asked: list[NodeId] = []
        self.read = 0  # pages told
        self.probes = Probes(print, tuple, ByWork())  # of nobody

    def is_up(self, node: NodeId) -> bool:
        return True

    async def call(self, node: NodeId, request: RegPages) -> tuple[RegPaged, bytes]:
        self.asked.append(node)
        answer = self.answers[node]
        if answer is None:
            await asyncio.sleep(3600)
        if isinstance(answer, Exception):
            raise answer
        digest, whole = answer if isinstance(answer, tuple) else (answer, answer)
        (ask,) = request.asks
        if not ask.read:
            return RegPaged([Page(b"", whole=whole)]), b""
        self.read += ask.tell
        names = ([b"k"], [b"l"]) if ask.tell else ([], [])
        return RegPaged([Page(digest, *names, whole=whole)]), b""


def _asked(answers: dict[NodeId, Any]) -> tuple[dict[int, Page], list[NodeId], float]:
    nodes = _Nodes(answers, {1: VIEWS[1]})

    async def main() -> tuple[dict[int, Page], float]:
        loop = asyncio.get_running_loop()
        begin = loop.time()
        pages = await agreed_pages(cast(Peers, nodes), WHAT, {1: b""}, begin + 5)
        return pages, loop.time() - begin

    (pages, took_s), _ = run(main, seed=1)
    return pages, nodes.asked, took_s


def test_one_round_of_a_majority_is_enough_where_all_hold_the_same() -> None:
    pages, asked, took_s = _asked(dict.fromkeys((A, B, C, D, E), b"x"))
    assert pages[1].names == [b"k"] and len(asked) == 3 and took_s < 0.1


def test_where_they_differ_elsewhere_in_the_partition_they_are_asked_of_the_page_itself() -> None:
    wholes = (b"1", b"", b"3", b"4", b"5")  # one has something on its way to the disk
    answers = dict(zip((A, B, C, D, E), ((b"x", whole) for whole in wholes), strict=True))
    pages, asked, took_s = _asked(answers)
    assert pages[1].names == [b"k"] and took_s < 0.1
    assert len(set(asked)) == 3 and len(asked) <= 5  # of the two that do not tell the page, each twice at most


def test_only_those_that_differ_are_asked_again() -> None:
    for odd in (A, B, C, D, E):
        pages, asked, _ = _asked({node: (b"x", b"odd" if node is odd else b"w") for node in (A, B, C, D, E)})
        assert pages[1].names == [b"k"] and len(set(asked)) == 3
        again = {node for node in asked if asked.count(node) == 2}
        assert again in ([{odd}, set(asked) - {odd}] if odd in asked else [set()])  # the latter if it told the page


def test_where_replicas_differ_nobody_waits_for_others() -> None:
    pages, _, took_s = _asked(dict(zip((A, B, C, D, E), (b"v", b"w", b"x", b"y", b"z"), strict=True)))
    assert pages == {} and took_s < 0.1


@pytest.mark.parametrize("bad", [Unreachable("it is away"), None], ids=["fails", "hangs"])
@pytest.mark.parametrize("pair", [(A, B), (B, C), (C, D), (D, E), (A, E), (B, D)])
def test_a_minority_that_fails_or_hangs_is_made_up_for_by_the_others(bad: Any, pair: tuple[NodeId, NodeId]) -> None:
    pages, asked, took_s = _asked(dict.fromkeys((A, B, C, D, E), b"x") | dict.fromkeys(pair, bad))
    assert pages[1].names == [b"k"] and took_s < 0.5
    assert len(asked) in (3, 5)


def test_without_a_majority_there_is_no_page_when_the_time_is_over() -> None:
    pages, _, took_s = _asked(dict.fromkeys((A, B, C, D, E), b"x") | dict.fromkeys((A, B, C)))
    assert pages == {} and took_s <= 5


def test_a_node_that_hangs_does_not_hold_up_what_is_decided() -> None:
    pages, _, took_s = _asked({A: b"v", B: b"w", C: b"x", D: b"y", E: None})
    assert pages == {} and took_s < 0.5


def _lists(*rounds: dict[NodeId, Any]) -> list[tuple[dict[int, Page], list[NodeId], float, int]]:
    """The same page again and again with one memory: (pages, who was asked, how long it took, how many read rows)."""

    async def main() -> list[tuple[dict[int, Page], list[NodeId], float, int]]:
        loop, memory, seen = asyncio.get_running_loop(), Known(), []
        for answers in rounds:
            nodes = _Nodes(answers, {1: VIEWS[1]})
            begin = loop.time()
            pages = await agreed_pages(cast(Peers, nodes), WHAT, {1: b""}, begin + 5, memory)
            seen.append((pages, nodes.asked, loop.time() - begin, nodes.read))
        return seen

    return run(main, seed=1)[0]


ALL = (A, B, C, D, E)


def test_what_is_known_is_not_read_again_while_a_majority_vouches_for_it() -> None:
    same = dict.fromkeys(ALL, (b"x", b"w"))
    *_, (pages, asked, took_s, read) = _lists(same, same, same)
    assert pages[1].names == [b"k"] and len(asked) == 3 and read == 0 and took_s < 0.1


def test_what_is_known_and_has_changed_is_read_again() -> None:
    before, now = dict.fromkeys(ALL, (b"x", b"w")), dict.fromkeys(ALL, (b"y", b"v"))
    *_, (pages, _, took_s, read) = _lists(before, before, now)
    assert pages[1].digest == b"y" and read == 1 and took_s < 0.1


def test_what_a_minority_still_holds_is_not_what_is_known() -> None:
    before = dict.fromkeys(ALL, (b"x", b"w"))
    for old in ((A, B), (C, D), (A, E), (B, D)):
        now = dict.fromkeys(ALL, (b"y", b"v")) | dict.fromkeys(old, (b"x", b"w"))
        *_, (pages, _, _, read) = _lists(before, before, now)
        assert read and (not pages or pages[1].digest == b"y")


@pytest.mark.parametrize("bad", [Unreachable("it is away"), None], ids=["fails", "hangs"])
@pytest.mark.parametrize("pair", [(A, B), (B, C), (C, D), (D, E), (A, E), (B, D)])
def test_others_vouch_for_what_is_known_where_some_fail_or_hang(bad: Any, pair: tuple[NodeId, NodeId]) -> None:
    same = dict.fromkeys(ALL, (b"x", b"w"))
    *_, (pages, _, took_s, _) = _lists(same, same, same | dict.fromkeys(pair, bad))
    assert pages[1].names == [b"k"] and took_s < 0.5


class _Replicas(_Nodes):
    """Each holds names with ballots of its own, and answers as a node does."""

    def __init__(self) -> None:
        super().__init__({}, {1: VIEWS[1]})
        self.held: dict[NodeId, dict[bytes, bytes]] = {node: {} for node in ALL}

    async def call(self, node: NodeId, request: RegPages) -> tuple[RegPaged, bytes]:
        held = self.held[node]
        (ask,) = request.asks
        whole = digest_of(sorted(held), [held[name] for name in sorted(held)], False)
        if not ask.read:
            return RegPaged([Page(b"", whole=whole)]), b""
        names = [name for name in sorted(held) if name >= ask.start and (not request.end or name < request.end)]
        more = len(names) > request.limit
        del names[request.limit :]
        ballots = [held[name] for name in names]
        return RegPaged([Page(digest_of(names, ballots, more), names, ballots, more, whole)]), b""


@pytest.mark.parametrize("seed", range(60))
def test_a_list_shows_what_a_majority_holds_whatever_is_known(seed: int) -> None:
    chance = random.Random(seed)
    replicas, memory = _Replicas(), Known()
    names = [b"%02d" % number for number in range(40)]

    async def main() -> int:
        agreed = 0
        truth: dict[bytes, bytes] = {}
        for step in range(60):
            if step < 5 or chance.random() < 0.15:
                truth[chance.choice(names)] = b"%016d" % step
                late = chance.sample(ALL, chance.choice((0, 0, 1, 2)))  # what these miss they get with the next change
                for node in ALL:
                    if node not in late:
                        replicas.held[node] = dict(truth)
            start, end = chance.choice((b"", *names)), chance.choice((b"", b"", b"30"))
            if end and start >= end:
                continue
            what = WHAT._replace(limit=chance.choice((2, 5, 12)), end=end)
            found = await agreed_pages(cast(Peers, replicas), what, {1: start}, 1e9, memory)
            if page := found.get(1):
                right = [name for name in sorted(truth) if name >= start and (not end or name < end)]
                assert page.names == right[: len(page.names)]
                assert page.listings == [truth[name] for name in page.names]
                assert page.more or len(right) == len(page.names)
                agreed += 1
        return agreed

    assert run(main, seed=seed)[0] > 20
