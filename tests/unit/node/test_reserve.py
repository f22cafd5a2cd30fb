"""What is reserved on a node: a promise of all absent registers of a partition (INV-27)."""

from __future__ import annotations

import asyncio
import errno
from random import Random

import pytest

from objstore.model.clock import ZERO
from objstore.model.errors import InsufficientStorage, Unavailable
from objstore.node.service import NodeService
from objstore.wire.messages import (
    Ok,
    RegAccept,
    RegAccepted,
    RegBlank,
    RegBlanks,
    RegDigested,
    RegDigests,
    RegDrop,
    RegFence,
    RegForget,
    RegInstall,
    RegPrepare,
    RegPull,
    RegPulled,
    RegRefused,
    RegReserve,
    RegStale,
    RegState,
)
from tests.unit.node.rig import Rig, ask, ballot, with_node
from tests.unit.node.test_forget import P, absent, key, pull

NOTHING = RegState(ZERO.pack(), b"", b"")


def test_absent_registers_refuse_lower_ballots_and_take_the_reserved_one() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        there = RegAccept(P, 0, key(b"there"), ballot(2), b"l", b"s")
        assert await ask(node, there) == RegAccepted()
        assert await ask(node, RegReserve(P, 0, ballot(5))) == NOTHING
        assert await ask(node, RegPrepare(P, 0, key(b"a"), ballot(5))) == RegRefused(ballot(5))
        assert await ask(node, RegAccept(P, 0, key(b"a"), ballot(4), b"l", b"s")) == RegRefused(ballot(5))
        assert await ask(node, RegInstall(P, 0, [key(b"a")], ballot(4), [b"l"], [b"s"], [0])) == Ok()
        assert (await pull(node)).keys == [key(b"there")]
        assert await ask(node, RegAccept(P, 0, key(b"a"), ballot(5), b"l", b"s")) == RegAccepted()
        assert await ask(node, RegPrepare(P, 0, key(b"b"), ballot(6))) == NOTHING
        assert await ask(node, RegPrepare(P, 0, key(b"there"), ballot(3))) == RegState(ballot(2), b"l", b"s")
        assert await ask(node, RegPrepare(P + 1, 0, key(b"a"), ballot(1))) == NOTHING

    with_node(check)


def test_it_only_rises_and_stands_above_the_floor() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegReserve(P, 0, ballot(5)))
        for low in (4, 5):
            assert await ask(node, RegReserve(P, 0, ballot(low))) == RegRefused(ballot(5))
        await ask(node, RegForget(P, 0, ballot(8)))
        assert await ask(node, RegReserve(P, 0, ballot(8))) == RegRefused(ballot(8))
        assert await ask(node, RegReserve(P, 0, ballot(9))) == absent(8)
        await ask(node, RegFence([P], 6))
        assert await ask(node, RegReserve(P, 5, ballot(10))) == RegStale(6)

    with_node(check)


def test_a_refusal_is_no_sooner_than_what_it_rests_on_is_durable() -> None:
    """Whoever moves the partition takes it for a promise."""

    async def check(rig: Rig, node: NodeService) -> None:
        rig.sim_kv.fail_commit = OSError(errno.ENOSPC, "full")
        asked = [ask(node, RegReserve(P, 0, ballot(5))) for _ in range(2)]
        results = await asyncio.gather(*asked, return_exceptions=True)
        assert all(isinstance(result, InsufficientStorage) for result in results)
        rig.sim_kv.fail_commit = None

    with_node(check)


def test_it_is_told_and_is_no_register() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegReserve(P, 0, ballot(5)))
        for request in (RegPull(P, b"", 100), RegPull(P, b"", 100, ballots_only=True, promises=True)):
            reply = await ask(node, request)
            assert isinstance(reply, RegPulled) and reply.keys == [] and reply.reserved == ballot(5)
        assert await ask(node, RegDigests([P])) == RegDigested([0], [0])

    with_node(check)


def test_it_outlives_a_power_cut_and_ends_with_the_membership() -> None:
    rig = Rig()

    async def before(rig: Rig, node: NodeService) -> None:
        await ask(node, RegReserve(P, 0, ballot(5)))
        rig.crash(Random(1))

    async def after(rig: Rig, node: NodeService) -> None:
        assert await ask(node, RegPrepare(P, 0, key(b"a"), ballot(5))) == RegRefused(ballot(5))
        assert await ask(node, RegDrop([P], 6)) == Ok()
        assert (await pull(node)).reserved == ZERO.pack()
        assert await ask(node, RegPrepare(P, 6, key(b"a"), ballot(1))) == NOTHING

    with_node(before, rig)
    with_node(after, rig)


def test_a_commit_that_fails_leaves_it_as_it_was() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegReserve(P, 0, ballot(5)))
        rig.sim_kv.fail_commit = OSError(errno.ENOSPC, "full")
        with pytest.raises(InsufficientStorage):
            await ask(node, RegReserve(P, 0, ballot(9)))
        rig.sim_kv.fail_commit = None
        assert (await pull(node)).reserved == ballot(5)
        asked = [ask(node, RegPrepare(P, 0, key(b"a"), ballot(time))) for time in (5, 6)]
        assert await asyncio.gather(*asked) == [RegRefused(ballot(5)), NOTHING]

    with_node(check)


def test_a_commit_that_fails_leaves_one_that_only_the_journal_has() -> None:
    async def test(rig: Rig, node: NodeService) -> None:
        await ask(node, RegAccept(P, 2, key(b"a"), ballot(1), b"l", b"s"))
        rig.sim_kv.fail_commit = OSError(errno.EIO, "it dies between journal and index")
        with pytest.raises(Unavailable):
            await ask(node, RegReserve(P, 2, ballot(100)))
        rig.crash(Random(1))
        rig.sim_kv.fail_commit = OSError(errno.ENOSPC, "full")
        node = await rig.open()
        assert await ask(node, RegReserve(P, 2, ballot(100))) == RegRefused(ballot(100))  # counts as its promise
        with pytest.raises(InsufficientStorage):
            await ask(node, RegReserve(P, 2, ballot(200)))
        rig.sim_kv.fail_commit = None
        assert await ask(node, RegAccept(P, 2, key(b"b"), ballot(50), b"l", b"s")) == RegRefused(ballot(100))
        await node.close()

    with_node(test)


def test_a_partition_is_blank_only_behind_its_fence_and_with_nothing_to_hand_on() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await ask(node, RegForget(1, 0, ballot(8)))
        await ask(node, RegReserve(2, 0, ballot(5)))
        await ask(node, RegPrepare(3, 0, key(b"a"), ballot(5)))
        await ask(node, RegFence([0, 1, 2, 3, 4, 5], 3))
        await ask(node, RegFence([6], 2))
        await ask(node, RegAccept(5, 3, key(b"a"), ballot(2), b"l", b"s"))
        assert await ask(node, RegBlanks([*range(8)], 3)) == RegBlank([0, 4])

    with_node(check)
