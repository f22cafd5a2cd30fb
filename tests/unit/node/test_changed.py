"""What a node says of its changes, so that gateways may keep copies of registers (INV-26)."""

from __future__ import annotations

import pytest

from objstore.model.ids import BucketId
from objstore.model.records import RegisterKey, Space
from objstore.node.service import NodeService
from objstore.ports import Later
from objstore.wire.messages import (
    Ok,
    RegAccept,
    RegChanged,
    RegChanges,
    RegDrop,
    RegFence,
    RegForget,
    RegPrepare,
    RegRead,
    RegState,
)
from tests.unit.node.rig import BUCKET, Rig, ask, ballot, with_node
from tests.unit.node.test_registers import installing

P, TAG = 3, 4
KEY = RegisterKey(BucketId(BUCKET), Space.OBJECT, b"a").pack()


async def read(node: NodeService, tag: int = TAG) -> RegState:
    reply = await ask(node, RegRead(P, tag, KEY, marked=True))
    assert isinstance(reply, RegState)
    return reply


async def changed(node: NodeService, mark: int) -> list[bytes] | None:
    reply = await ask(node, RegChanges(mark))
    assert isinstance(reply, RegChanged)
    return reply.keys


def accept(time: int) -> RegAccept:
    return RegAccept(P, TAG, KEY, ballot(time), b"l", b"s%d" % time)


def test_a_new_value_is_a_change_and_a_promise_is_none() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegFence([P], TAG))
        await ask(node, accept(1))
        mark = (await read(node)).mark
        assert mark and await changed(node, mark) == []
        await ask(node, RegPrepare(P, TAG, KEY, ballot(2)))
        assert await changed(node, mark) == []
        await ask(node, accept(2))
        assert await changed(node, mark) == [KEY]
        await ask(node, RegAccept(P, TAG, KEY, ballot(3), b"", b""))
        mark = (await read(node)).mark
        await ask(node, RegForget(P, TAG, ballot(4), [KEY], ballot(3)))
        assert await changed(node, mark) == [KEY], "a tombstone that was forgotten"

    with_node(check)


def test_a_change_is_told_before_it_is_durable_and_what_is_read_meanwhile_has_no_mark() -> None:
    """The store may show the new value early: whoever reads after one who saw it must not be told the old one."""

    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, accept(1))
        mark = (await read(node)).mark
        begun = node.begin(accept(2), b"")
        assert isinstance(begun, Later) and not begun.done.done()
        assert await changed(node, mark) == [KEY]
        found = node.begin(RegRead(P, TAG, KEY, marked=True), b"")
        assert isinstance(found, tuple) and isinstance(found[0], RegState) and found[0].mark == 0
        await begun.done
        after = await read(node)
        assert after.mark and after.state == b"s2"
        assert await changed(node, after.mark) == []

    with_node(check)


@pytest.mark.parametrize("fencing", [RegFence([P], TAG + 1), RegDrop([P], TAG + 2), RegRead(P, TAG + 1, KEY)])
def test_who_refuses_a_layout_vouches_for_nothing_read_under_it(
    fencing: RegFence | RegDrop | RegRead,
) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, accept(1))
        mark = (await read(node)).mark
        await ask(node, fencing)
        assert await changed(node, mark) is None

    with_node(check)


def test_what_is_installed_ends_all_copies_and_crowds_no_change_out_of_the_hints() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, accept(1))
        mark = (await read(node)).mark
        await ask(node, accept(2))
        for page in range(9):
            names = [b"%d %d" % (page, number) for number in range(1000)]
            assert await ask(node, *installing(names, [5] * 1000, [b""] * 1000, TAG)) == Ok()
        assert await changed(node, mark) is None
        hinted = await ask(node, RegChanges(mark, hints=True))
        assert isinstance(hinted, RegChanged) and set(hinted.keys or ()) == {KEY}

    with_node(check)


def test_another_life_vouches_for_nothing() -> None:
    rig = Rig()
    marks: list[int] = []

    async def first(rig: Rig, node: NodeService) -> None:
        await ask(node, accept(1))
        marks.append((await read(node)).mark)

    async def second(rig: Rig, node: NodeService) -> None:
        assert await changed(node, marks[0]) is None
        assert (await read(node)).mark != marks[0]

    with_node(first, rig)
    with_node(second, rig)
