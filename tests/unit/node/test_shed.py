"""A former owner gives up its registers step by step, behind a fence, and never what it has been given since."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random

import pytest

from objstore.node import registers
from objstore.node.pace import Pace
from objstore.node.register_pages import NO_PAGE
from objstore.node.service import NodeService
from objstore.wire.messages import (
    Ok,
    PageAsk,
    RegDigested,
    RegDigests,
    RegDrop,
    RegForget,
    RegLeft,
    RegPaged,
    RegPages,
    RegRead,
    RegScan,
    RegShed,
    RegStale,
    RegState,
)
from tests.unit.node.rig import Rig, ask, ballot, level, run, with_node
from tests.unit.node.test_registers import EMPTY, P, accept, accepting, key, pull

NAMES = [b"%d" % number for number in range(9)] + [b"long" * 200]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registers, "SHED_REGISTERS_MAX", 4)


async def fill(node: NodeService) -> None:
    for number, name in enumerate(NAMES):
        await accept(node, name, 5, bytes(number * 200))  # none, inline, and in the journal alone


def test_steps_are_bounded_and_the_last_leaves_nothing() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await fill(node)
        await accept(node, b"small", 1, partition=5)
        await accept(node, b"its own", 1, partition=4)
        await ask(node, RegForget(P, 0, ballot(2), [], b""))
        assert [await ask(node, RegShed([5, P, 6], 6)) for _ in range(5)] == [*map(RegLeft, (10, 6, 2, 0, 0))]
        assert await ask(node, RegRead(P, 6, key(NAMES[0]))) == EMPTY, "nor a floor"
        assert await ask(node, RegDigests([P, 5])) == RegDigested([0, 0], [0, 0])
        assert len(rig.sim_kv.scan("reg", b"")) == 1 and not rig.sim_kv.scan("inline", b"")

    with_node(check)


def test_what_is_there_in_part_is_told_under_no_older_tag_and_goes_after_a_crash_too() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        await fill(node)
        assert await ask(node, RegShed([P], 6)) == RegLeft(6)
        counted, live = await ask(node, RegDigests([P])), node._registers.live_bytes
        rig.crash(Random(1))
        again = await rig.open()
        assert (await ask(again, RegDigests([P])), again._registers.live_bytes) == (counted, live)
        assert await ask(again, RegRead(P, 5, key(NAMES[0]))) == RegStale(6)
        assert [await ask(again, RegShed([P], 6)) for _ in range(2)] == [RegLeft(2), RegLeft(0)]
        await node.close()
        await again.close()

    run(main())


def test_who_becomes_an_owner_again_meanwhile_forgets_the_rest_and_keeps_what_is_new() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await fill(node)
        requests = [RegShed([P], 6), RegDrop([P], 7), accepting(b"0", 1, tag=7), RegShed([P], 6)]
        await asyncio.gather(*(ask(node, request) for request in requests))
        assert await ask(node, RegShed([P], 6)) == RegLeft(0), "a late one"
        assert await ask(node, RegDrop([P], 7)) == Ok()
        assert (await pull(node))[0].keys == [key(b"0")]
        assert await ask(node, RegRead(P, 7, key(b"0"))) == RegState(ballot(1), b"l", b"state1")

    with_node(check)


def test_two_leaders_at_once_leave_nothing_either() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await fill(node)
        await ask(node, RegForget(P, 0, ballot(2), [], b""))
        while RegLeft(0) not in await asyncio.gather(*(ask(node, RegShed([P], 6)) for _ in range(3))):
            pass
        assert not rig.sim_kv.scan("floor", b"") and not rig.sim_kv.scan("reg", b"")

    with_node(check)


@pytest.mark.parametrize("kind", ["pages", "scan"])
def test_a_partition_that_goes_while_a_thread_reads_it_is_not_told_as_empty(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With one more owner who lacks a key, that would be a majority for a list without it (INV-4)."""

    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"k", 5)
        await level(node)
        loop, reached, shed = asyncio.get_running_loop(), asyncio.Event(), asyncio.Event()

        async def slowly(_: object, read: Callable[..., object], *arguments: object) -> object:
            reached.set()
            await shed.wait()
            return read(*arguments)

        monkeypatch.setattr(Pace, "is_quick", False)
        bucket, space = key(b"")[:16], key(b"")[16]
        pages = RegPages(bucket, space, b"", 10, [PageAsk(P, 2, b"", True, True, 10)])
        scan = RegScan(P, 2, bucket, space, b"", b"", 10)
        with monkeypatch.context() as patch:
            patch.setattr(loop, "run_in_executor", slowly)
            asking = asyncio.ensure_future(ask(node, pages if kind == "pages" else scan))
            await reached.wait()
        assert await ask(node, RegShed([P], 6)) == RegLeft(0)
        shed.set()
        assert await asking == (RegPaged([NO_PAGE], 0) if kind == "pages" else RegStale(6))

    with_node(check)
