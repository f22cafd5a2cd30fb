"""A page that repair pulls shows all that was queued before, and costs a commit only for rows that belong on it."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from objstore.node.journal_format import encode_promise
from objstore.node.register_rows import CUT, reservation
from objstore.node.service import NodeService
from objstore.register.acceptor import NONE
from objstore.wire.messages import RegAccept, RegPrepare, RegPull, RegPulled, RegReserve
from tests.unit.node.rig import Rig, ask, ballot, level, with_node
from tests.unit.node.test_ahead import TAG, P, accept
from tests.unit.node.test_registers import key


async def pulled(node: NodeService, request: RegPull) -> tuple[RegPulled, bytes]:
    reply, data = await node.handle(request, b"")
    assert isinstance(reply, RegPulled) and isinstance(data, bytes)
    return reply, data


@pytest.mark.parametrize(
    ("partition", "name", "limit", "commits"),
    [(P, b"a", 2, 0), (P, b"cc", 2, 1), (P, b"d", 2, 1), (P, b"dd", 2, 0), (P, b"z", 9, 1), (P + 1, b"c", 9, 0)],
)
def test_only_rows_of_the_page_are_committed_for_it(partition: int, name: bytes, limit: int, commits: int) -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        for one in (b"b", b"c", b"d", b"e"):
            await accept(node, one, 1)
        await level(node)
        before = rig.sim_kv.commits
        await ask(node, RegAccept(partition, TAG, key(name), ballot(2), b"l", b"s"), b"new")
        _, data = await pulled(node, RegPull(P, key(b"b"), limit))
        assert (rig.sim_kv.commits - before, data.count(b"new")) == (commits, commits)

    with_node(test)


@pytest.mark.parametrize("stem", [b"", b"x" * CUT], ids=["short", "cut"])
@pytest.mark.parametrize("seed", range(4))
def test_a_page_is_the_same_as_after_a_commit_of_all_that_waits_or_is_queued(seed: int, stem: bytes) -> None:
    chance = Random(seed)

    def some_key() -> bytes:
        return key(chance.choice([b"a", b"m" + stem, b"z"]) + b"%d" % chance.randrange(6))

    async def test(rig: Rig, node: NodeService) -> None:
        for time in range(1, 150):
            prepare, data = RegPrepare(P, TAG, some_key(), ballot(time)), chance.randbytes(chance.choice([9, 900]))
            changes = [
                (prepare, b""),
                (RegReserve(P, TAG, ballot(time)), b""),
                *[(RegAccept(P, TAG, some_key(), ballot(time), b"l", b"s"), data)] * 3,
            ]
            changing = asyncio.create_task(ask(node, *chance.choice(changes)))
            await (changing if chance.random() < 0.5 else asyncio.sleep(0))
            bare, promises = chance.random() < 0.5, chance.random() < 0.7
            request = RegPull(P, chance.choice([b"", some_key()]), chance.randint(1, 5), bare, promises)
            page, data = await pulled(node, request)
            await changing
            await level(node)
            then, its_data = await pulled(node, request)
            assert (page, data) == (then, its_data)

    with_node(test)


def test_a_reservation_that_waits_is_told_with_every_page() -> None:
    """One does after a start without room in the index."""

    async def test(rig: Rig, node: NodeService) -> None:
        await accept(node, b"a", 1)
        await level(node)
        await node._commits.submit(reservation(P, ballot(5)), records=[encode_promise(P, b"", ballot(5))], light=True)
        assert (await pulled(node, RegPull(P, key(b"a"), 1)))[0].reserved == ballot(5)

    with_node(test)


@pytest.mark.parametrize("stem", [b"", b"x" * CUT], ids=["short", "cut"])
@pytest.mark.parametrize("limit", [1, 3, 99])
def test_pages_of_promises_have_every_register_once_and_in_order(limit: int, stem: bytes) -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        expected = []
        for time, name in enumerate([one + b"%d" % n for one in (b"a", b"m" + stem, b"z") for n in range(6)], 10):
            if time % 3:
                await accept(node, name, time)
            if time % 3 != 1:
                await ask(node, RegPrepare(P, TAG, key(name), ballot(time + 50)))
            expected.append((key(name), ballot(time) if time % 3 else NONE, ballot(time + 50 * (time % 3 != 1))))
        await ask(node, RegReserve(P, TAG, ballot(5)))
        await ask(node, RegPrepare(P + 1, TAG, key(b"of the next partition"), ballot(1)))
        found: list[tuple[bytes, bytes, bytes]] = []
        while len(found) < len(expected):
            page, _ = await pulled(node, RegPull(P, found[-1][0] if found else b"", limit, True, True))
            ballots = [(page.ballots[at : at + 16], page.promises[at : at + 16]) for at in range(0, 16 * limit, 16)]
            found += [(one, *its) for one, its in zip(page.keys, ballots, strict=False)]
            assert page.keys and page.more is (len(found) < len(expected))
        assert found == expected

    with_node(test)
