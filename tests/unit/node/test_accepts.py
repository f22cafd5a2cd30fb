"""Accepts, or prepares, in one message: each is decided as it would be alone, and all are durable together."""

from __future__ import annotations

import asyncio
import errno
from random import Random

import pytest

from objstore.model import limits
from objstore.model.errors import InsufficientStorage, InvalidRequest
from objstore.node.service import NodeService
from objstore.wire.messages import (
    RegAccept,
    RegAccepts,
    RegChanged,
    RegChanges,
    RegDigests,
    RegFence,
    RegPrepare,
    RegPrepares,
    RegRead,
    RegRefused,
    RegState,
    RegStates,
    RegTaken,
)
from tests.unit.node.rig import Rig, ask, ballot, fetch, with_node
from tests.unit.node.test_registers import EMPTY, P, accept, accepting, key


async def together(node: NodeService, *accepts: RegAccept) -> RegTaken:
    """The data of each are its key and its state."""
    datas = [one.key + one.state for one in accepts]
    reply = await ask(node, RegAccepts(list(accepts), list(map(len, datas))), b"".join(datas))
    assert isinstance(reply, RegTaken)
    return reply


def test_they_leave_what_they_would_alone_also_after_a_power_cut() -> None:
    accepts = [accepting(b"k" * length, length, partition=length % 3) for length in (1, 2, 3, 4, 1000)]
    found, rig = [], Rig()

    async def look(rig: Rig, node: NodeService) -> None:
        for one in accepts:
            assert await fetch(node, RegRead(one.partition, 0, one.key)) == one.key + one.state
        found.append(await ask(node, RegDigests([0, 1, 2])))

    async def alone(rig: Rig, node: NodeService) -> None:
        for one in accepts:
            await ask(node, one, one.key + one.state)
        await look(rig, node)

    async def at_once(rig: Rig, node: NodeService) -> None:
        assert all((await together(node, *accepts)).taken)
        await look(rig, node)
        rig.crash(Random(1))
        await look(rig, await rig.open())

    with_node(alone)
    with_node(at_once, rig)
    assert found == [found[0]] * 3


def test_what_is_refused_or_comes_twice_is_not_taken() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegPrepare(P, 0, key(b"promised"), ballot(9)))
        await ask(node, RegFence([P + 1], 2))
        others = accepting(b"promised", 1), accepting(b"stale", 1, partition=P + 1)
        assert await together(node, *others) == RegTaken([False] * 2)
        reply = await together(node, accepting(b"twice", 1), *others, accepting(b"twice", 2), accepting(b"new", 1))
        assert reply.taken == [True, False, False, False, True]
        assert await ask(node, RegRead(P, 0, key(b"promised"))) == EMPTY
        assert await fetch(node, RegRead(P, 0, key(b"twice"))) == key(b"twice") + b"state1"

    with_node(check)


def test_a_repeat_is_taken_only_if_it_is_durable_and_still_so_at_the_mark() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        first, second = accepting(b"a", 1), accepting(b"a", 2)
        one, beside = await asyncio.gather(together(node, first), together(node, first))
        assert sorted([one.taken, beside.taken]) == [[False], [True]]
        assert (await together(node, first, second, accepting(b"b", 1))).taken == [True, False, True]
        assert (await together(node, second, first)).taken == [True, False]

    with_node(check)


def test_their_mark_is_behind_all_of_them_and_before_whatever_follows() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        reply = await together(node, accepting(b"a", 1), accepting(b"b", 1))
        await accept(node, b"a", 2)
        assert await ask(node, RegChanges(reply.mark)) == RegChanged([key(b"a")])

    with_node(check)


@pytest.mark.parametrize("where", ["index", "disk"])
def test_none_is_told_or_kept_that_found_no_room(where: str) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        if where == "index":
            rig.sim_kv.fail_commit = OSError(errno.ENOSPC, "full")
        else:
            rig.sim_disk.used = rig.sim_disk.capacity - limits.MIB // 2 + 1
        with pytest.raises(InsufficientStorage):
            await together(node, accepting(b"a", 1), accepting(b"b", 1))
        assert await ask(node, RegRead(P, 0, key(b"a"))) == EMPTY

    with_node(check)


@pytest.mark.parametrize(
    ("second", "lengths"),
    [
        (accepting(b"b", 1), [2]),
        (accepting(b"b", 1), [1, 2]),
        (accepting(b"b", 1, partition=60_000), [1, 1]),
        (accepting(b"b", 1, listing=bytes(5000)), [1, 1]),
    ],
)
def test_of_a_message_that_is_wrong_nothing_is_done(second: RegAccept, lengths: list[int]) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        with pytest.raises(InvalidRequest):
            await ask(node, RegAccepts([accepting(b"a", 2), second], lengths), b"ab")
        await accept(node, b"a", 1)

    with_node(check)


async def promised(node: NodeService, *prepares: RegPrepare) -> list[RegState | None]:
    reply = await ask(node, RegPrepares(list(prepares)))
    assert isinstance(reply, RegStates)
    return reply.states


def preparing(name: bytes, number: int, *, partition: int = P, tag: int = 0) -> RegPrepare:
    return RegPrepare(partition, tag, key(name), ballot(number))


def test_promises_tell_what_is_accepted_and_hold_after_a_power_cut() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await together(node, accepting(b"old", 1))
        old = await ask(node, RegRead(P, 0, key(b"old")))
        assert await promised(node, preparing(b"new", 5), preparing(b"old", 5)) == [EMPTY, old]
        rig.crash(Random(1))
        node = await rig.open()
        assert [await ask(node, accepting(name, 4)) for name in (b"new", b"old")] == [RegRefused(ballot(5))] * 2
        assert await fetch(node, RegRead(P, 0, key(b"old"))) == key(b"old") + b"state1"

    with_node(check)


def test_a_prepare_that_is_not_plainly_granted_is_left_to_be_asked_alone() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, preparing(b"promised", 9))
        await ask(node, RegFence([P + 1], 2))
        denied = [preparing(b"promised", 1), preparing(b"stale", 1, partition=P + 1)]
        odd = [RegPrepare(P, 0, key(b"data"), ballot(1), with_data=True), preparing(b"joint", 1, tag=1)]
        assert await promised(node, *denied, *odd) == [None] * 4
        assert await promised(node, preparing(b"twice", 3), preparing(b"twice", 2)) == [EMPTY, None]
        assert await ask(node, accepting(b"twice", 2)) == RegRefused(ballot(3))
        assert [await ask(node, one) for one in odd] == [EMPTY] * 2

    with_node(check)


def test_promises_say_that_the_disk_is_full_and_end_with_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.node.registers.SCAN_BYTES_MAX", 1)

    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"long", 1)
        node._space._plenty_until = float("-inf")  # it looks at the disk again
        rig.sim_disk.used = rig.sim_disk.capacity - limits.MIB // 2 + 1
        states = await promised(node, *[preparing(name, 2) for name in (b"absent", b"long", b"behind")])
        assert [state and state.full for state in states] == [True, True, None]

    with_node(check)
