"""Registers kept in memory say what the rows say, and take no more room than they may."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from objstore.model.ids import BucketId
from objstore.model.records import RegisterKey, Space
from objstore.node.recent import Recent
from objstore.node.register_rows import INLINE, NOTHING, Held
from objstore.node.service import NodeService
from objstore.register.acceptor import AcceptorState
from objstore.wire.messages import RegAccept, RegDrop, RegForget, RegPrepare, RegRead, RegState
from tests.unit.node.rig import BUCKET, Rig, ask, ballot, level, with_node

P = 3
HELD = Held(AcceptorState(ballot(2), ballot(1)), b"listing", b"state", b"data")


def key(number: int) -> bytes:
    return RegisterKey(BucketId(BUCKET), Space.OBJECT, b"%d" % number).pack()


def test_a_register_without_its_data_is_no_answer_to_who_wants_them() -> None:
    recent = Recent()
    recent.keep(b"a", replace(HELD, data=b"", unread=4))
    assert recent.get(b"a", with_data=True) is None
    assert recent.get(b"a", with_data=False) == replace(HELD, data=b"", unread=4)
    recent.keep(b"a", HELD)
    assert recent.get(b"a", with_data=True) == HELD


def test_the_oldest_go_when_there_are_too_many() -> None:
    recent = Recent(bytes_max=10_000)
    for number in range(100):
        recent.keep(b"%d" % number, HELD)
    kept = [number for number in range(100) if recent.get(b"%d" % number, with_data=True)]
    assert 0 < len(kept) < 20
    assert kept == list(range(100 - len(kept), 100))
    recent.keep(b"large", replace(HELD, data=bytes(20_000)))
    assert recent.get(b"large", with_data=False) is None


def test_what_is_not_there_takes_no_room() -> None:
    recent = Recent()
    recent.keep(b"a", HELD)
    recent.keep(b"a", NOTHING)
    assert recent.get(b"a", with_data=False) is None


@pytest.mark.parametrize("state", [b"s", bytes(5000)], ids=["small state", "large state"])
def test_data_that_were_not_read_outlive_promises_and_go_with_their_value(state: bytes) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        store, name = node._registers, key(1)
        await ask(node, RegAccept(P, 0, name, ballot(1), b"", b"gone"))
        live = store.live_bytes
        await ask(node, RegAccept(P, 0, name, ballot(2), b"l", state), b"data")
        await level(node)
        store._recent.clear()
        node.begin(RegPrepare(P, 0, name, ballot(3)), b"")
        assert [held.unread for held in store._queued.values()] == [4]
        assert (await node.handle(RegPrepare(P, 0, name, ballot(4), with_data=True), b""))[1] == b"data"
        assert (await node.handle(RegRead(P, 0, name, with_data=True), b""))[1] == b"data"
        store._recent.clear()
        await ask(node, RegAccept(P, 0, name, ballot(5), b"", b"gone"))
        await level(node)
        assert (store.live_bytes, rig.sim_kv.scan(INLINE, b"")) == (live, [])

    with_node(check)


def test_memory_and_rows_say_the_same_after_any_changes() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        random, tag = Random(7), 0
        for time in range(1, 400):
            name = key(random.randrange(12))
            match random.randrange(8):
                case 0:
                    await ask(node, RegPrepare(P, tag, name, ballot(time)))
                case 1:
                    await ask(node, RegAccept(P, tag, name, ballot(time), b"", b""))
                case 2:
                    found = await ask(node, RegRead(P, tag, name, with_data=False))
                    assert isinstance(found, RegState)
                    await ask(node, RegForget(P, tag, ballot(time), [name], found.accepted))
                case 3 if time % 50 == 0:
                    tag = 2 * time
                    await ask(node, RegDrop([P], tag))
                case _:
                    data = random.randbytes(random.choice((0, 9, 3000)))
                    await ask(node, RegAccept(P, tag, name, ballot(time), b"l", b"s%d" % time), data)
            for with_data in (random.random() < 0.5, True):
                reads = [RegRead(P, tag, key(number), with_data) for number in range(12)]
                known = [await node.handle(read, b"") for read in reads]
                node._registers._recent.clear()
                assert known == [await node.handle(read, b"") for read in reads]

    with_node(check)
