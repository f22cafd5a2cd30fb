"""Which acceptors are asked whether copies still hold, and when; what if one is late, or has a board."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import cast

import pytest

from objstore.engine.peers import Peers
from objstore.engine.probes import Probes
from objstore.engine.stragglers import ByWork
from objstore.engine.vouching import BEHIND_MAX, TRUSTED_S, WAIT_S, Vouching
from objstore.model.ids import NodeId
from objstore.model.records import Value
from objstore.node.changed import Changed
from objstore.placement.topology import MetaView
from objstore.register.board import post_fence, post_name, slot_of
from objstore.register.copies import BYTES_MAX, OLD_S
from objstore.wire.messages import RegChanged, RegChanges
from tests.sim.boards import SimBoards
from tests.sim.loop import run

A, B, C, D = map(NodeId, "ABCD")
VALUE = Value(b"listing", b"state", b"data")


class Acceptors:
    """As `Peers`; they answer at once, but the `answers` of the `slow` come when they are called."""

    def __init__(self) -> None:
        self.changed = {node: Changed(number) for number, node in enumerate((A, B, C, D), start=1)}
        self.asked: list[NodeId] = []
        self.slow: set[NodeId] = set()
        self.probes = Probes(self.send, tuple, ByWork())  # of nobody
        self.answers: list[Callable[[], None]] = []

    def send(self, node: NodeId, request: RegChanges, payload: bytes, told: Callable[..., None]) -> None:
        self.asked.append(node)
        answer = partial(told, node, RegChanged(self.changed[node].since(request.mark)), b"")
        if node in self.slow:
            self.answers.append(answer)
        else:
            answer()

    def are_up(self, nodes: tuple[NodeId, ...]) -> tuple[bool, ...]:
        return (True,) * len(nodes)


def test_a_writer_listens_now_and_then_and_to_no_others() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        vouching = Vouching(cast(Peers, acceptors), lambda: 1.0)
        writes = 3 * BEHIND_MAX
        for number in range(writes):
            key = b"%d" % number
            for changed in acceptors.changed.values():
                changed.add(key)
            marks = {A: acceptors.changed[A].mark, B: acceptors.changed[B].mark}
            vouching.keep(key, 4, VALUE, marks, (B, C))
            for late in (C, D):
                vouching.add(key, marks, late, acceptors.changed[late].mark, (B, C))
            await asyncio.sleep(0)
        assert D not in acceptors.asked and 2 <= len(acceptors.asked) <= 12
        for number in range(writes - BEHIND_MAX // 2, writes):
            assert await vouching.read(b"%d" % number, 4) == VALUE

    run(main, 1)


@pytest.mark.parametrize("by_boards", [False, True])
def test_copies_of_earlier_work_give_way_after_a_pause(by_boards: bool) -> None:
    async def main() -> None:
        acceptors = Acceptors()
        vouching = Vouching(cast(Peers, acceptors), lambda: 1.0)
        keep = partial(vouching.keep_unchanged, is_ahead=False) if by_boards else vouching.keep
        value = VALUE._replace(data=bytes(BYTES_MAX // 101))

        def kept_of(name: bytes) -> int:
            keys = [name + bytes([number]) for number in range(100)]
            for key in keys:
                keep(key, 4, value, {A: acceptors.changed[A].mark})
            return sum(vouching.recall(key, 4) is not None for key in keys)

        assert kept_of(b"a") == 100 and kept_of(b"b") < 25
        await asyncio.sleep(OLD_S + 1)
        assert kept_of(b"c") == 100

    run(main, 1)


def test_who_is_late_vouches_for_nothing_until_he_has_answered_and_then_for_all_that_is_left() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        vouching = Vouching(cast(Peers, acceptors), lambda: 1.0)
        for key, nodes in ((b"same", (A, B)), (b"changed", (A, B)), (b"elsewhere", (B, C))):
            vouching.keep(key, 4, VALUE, {node: acceptors.changed[node].mark for node in nodes})
        acceptors.slow = {A}
        first = asyncio.create_task(vouching.read(b"same", 4))
        await asyncio.sleep(1.0 - WAIT_S / 2)
        acceptors.changed[A].add(b"changed")  # his answer, which is on its way, does not say so
        assert await vouching.read(b"changed", 4) is None and await first is None
        assert await vouching.read(b"changed", 4) is None and await vouching.read(b"elsewhere", 4) == VALUE
        (answer,), acceptors.slow = acceptors.answers, set()
        answer()
        assert await vouching.read(b"changed", 4) is None and await vouching.read(b"same", 4) == VALUE

    run(main, 1)


def test_rounds_that_take_long_overlap_but_are_few() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        vouching = Vouching(cast(Peers, acceptors), lambda: 1.0)
        vouching.keep(b"key", 4, VALUE, {A: acceptors.changed[A].mark})
        acceptors.slow, reads = {A}, []
        for _ in range(200):
            reads.append(asyncio.create_task(vouching.read(b"key", 4)))
            await asyncio.sleep(WAIT_S / 4)
        assert 8 <= len(acceptors.answers) <= 11
        acceptors.slow = set()
        for answer in reversed(acceptors.answers):
            answer()
        assert set(await asyncio.gather(*reads)) == {VALUE}

    run(main, 1)


@pytest.mark.parametrize("pause_s", [WAIT_S / 2, 0.1])
def test_a_read_does_not_count_an_answer_to_what_was_asked_before_it_began(pause_s: float) -> None:
    async def main() -> None:
        acceptors = Acceptors()
        vouching = Vouching(cast(Peers, acceptors), lambda: 1.0)
        vouching.keep(b"key", 4, VALUE, {node: acceptors.changed[node].mark for node in (A, B)})
        acceptors.slow = {A, B}
        before = asyncio.create_task(vouching.read(b"key", 4))
        await asyncio.sleep(0.1)
        for node in (A, B):
            acceptors.changed[node].add(b"key")
        after = asyncio.create_task(vouching.read(b"key", 4))
        for _ in range(2):  # the first answers are in time, and without that change
            await asyncio.sleep(pause_s)
            answers, acceptors.answers = acceptors.answers, []
            for answer in answers:
                answer()
        await before
        assert await after is None

    run(main, 1)


async def with_boards(*near: NodeId) -> tuple[Acceptors, SimBoards, Vouching]:
    """With a copy of b"key" that rests on A and B."""
    acceptors, boards = Acceptors(), SimBoards()
    for node in near:
        acceptors.changed[node].show_on(boards.offer(node, node))
    vouching = Vouching(cast(Peers, acceptors), lambda: 1.0, boards)
    vouching.keep(b"key", 4, VALUE, {node: acceptors.changed[node].mark for node in (A, B)})
    assert await vouching.read(b"key", 4) == VALUE
    acceptors.asked.clear()
    return acceptors, boards, vouching


def test_no_read_waits_for_who_has_a_board_and_yet_he_hears_that_there_are_clients() -> None:
    async def main() -> None:
        acceptors, _, vouching = await with_boards(A, B)
        acceptors.changed[A].add(b"another")
        assert vouching.peek(b"key", 4) == await vouching.read(b"key", 4) == VALUE and not acceptors.asked
        await asyncio.sleep(60)
        assert acceptors.asked == [A, B]

        acceptors, _, vouching = await with_boards(A)
        assert vouching.peek(b"key", 4) is None
        assert await vouching.read(b"key", 4) == VALUE and acceptors.asked == [B]

    run(main, 1)


@pytest.mark.parametrize("event", ["change", "fence", "lower life", "higher life", "silence"])
def test_a_board_does_not_vouch_after(event: str) -> None:
    async def main() -> None:
        acceptors, boards, vouching = await with_boards(A, B)
        if event == "change":
            acceptors.changed[B].add(b"key")
        elif event == "fence":
            acceptors.changed[B].forget()
        elif event == "silence":  # it hangs, and another process answers in its name
            await asyncio.sleep(2 * TRUSTED_S)
            acceptors.changed[B] = Changed(9)
        else:
            acceptors.changed[B] = Changed(0 if event == "lower life" else 9)
            acceptors.changed[B].show_on(boards.offer(B, B))
        assert vouching.peek(b"key", 4) is None and await vouching.read(b"key", 4) is None

    run(main, 1)


def test_a_change_of_another_key_in_the_same_slot_costs_one_question() -> None:
    neighbour = next(key for number in count() if slot_of(key := b"%d" % number) == slot_of(b"key"))

    async def main() -> None:
        acceptors, _, vouching = await with_boards(A, B)
        acceptors.changed[A].add(neighbour)
        assert await vouching.read(b"key", 4) == await vouching.read(b"key", 4) == VALUE and acceptors.asked == [A]

    run(main, 1)


@pytest.mark.parametrize("event", ["named", "fenced", "ended", "silent", "joint"])
def test_a_register_is_absent_by_a_majority_of_boards_whose_nodes_answer(event: str) -> None:
    async def main() -> None:
        acceptors, boards, view = Acceptors(), SimBoards(), MetaView(4, ((A, B, C),))
        vouching = Vouching(cast(Peers, acceptors), lambda: 10.0, boards)
        for node in (A, B, D):
            post_fence(boards.offer(node, node), 4)
        assert not vouching.is_absent(view, 7, boards.living())
        await asyncio.sleep(TRUSTED_S / 2)
        assert vouching.is_absent(view, 7, boards.living())
        if event == "named":
            post_name(boards.living()[B], 7)
        elif event == "fenced":
            post_fence(boards.living()[B], 5)
        elif event == "ended":
            boards.end(B)
        elif event == "silent":
            acceptors.slow = {B}
            await asyncio.sleep(TRUSTED_S)
        else:
            view = view._replace(tag=5)
        assert not vouching.is_absent(view, 7, boards.living())

    run(main, 1)
