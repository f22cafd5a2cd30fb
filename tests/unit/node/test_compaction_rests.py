"""Compaction rests beside clients, and never so that the journal gets out of hand. Time is simulated."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from objstore.model.limits import KIB
from objstore.node import compaction
from objstore.node.service import NodeService
from objstore.wire.messages import RegAccept, RegDrop, RegRead
from tests.sim.loop import run
from tests.unit.node.rig import Rig, ask, ballot
from tests.unit.node.test_journal import check
from tests.unit.node.test_registers import key

KEYS = 200
FILE_BYTES = 64 * KIB


@pytest.fixture(autouse=True)
def _small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "STEP_BYTES", 4 * KIB)
    monkeypatch.setattr(compaction, "PAUSE_S", 0.01)
    monkeypatch.setattr(compaction, "WAIT_S", 0.0)


async def write(node: NodeService, partition: int, number: int) -> None:
    await ask(node, RegAccept(partition, 2, key(b"%d" % (number % KEYS)), ballot(number + 1), b"l", b"s"), bytes(1000))


async def bloated(rig: Rig) -> NodeService:
    """Its oldest files are needed, and two thirds of all have just become garbage. Clients were there long ago."""
    node = await rig.open(record_file_bytes=FILE_BYTES)
    for partition in range(3):
        for number in range(KEYS):
            await write(node, partition, number)
    await asyncio.sleep(2 * compaction.CALLED_S)
    await ask(node, RegDrop([1, 2], 3))
    assert node._compactor.is_due
    return node


def seconds_to_compact(*, has_clients: bool, before: Callable[[NodeService], object] = id) -> float:
    async def main() -> float:
        rig, now = Rig(), asyncio.get_running_loop().time
        node = await bloated(rig)
        before(node)
        began = now()
        while rig.journal.first < 4:
            if has_clients:
                await ask(node, RegRead(0, 2, key(b"0")))
            await asyncio.sleep(0.005)
        took_s = now() - began
        await node.close()
        check(rig, node)
        return took_s

    return run(main, 1, within_s=100)[0]


def test_it_rests_beside_clients_unless_the_node_is_full() -> None:
    def fill(node: NodeService) -> None:
        node._compactor._is_full = lambda: True

    alone_s = seconds_to_compact(has_clients=False)
    assert seconds_to_compact(has_clients=True) > 4 * alone_s
    assert seconds_to_compact(has_clients=True, before=fill) < 2 * alone_s


@pytest.mark.parametrize("until", ["they pause", "it is late", "it is much", "the node is full"])
def test_it_waits_for_clients_that_have_just_come(until: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "WAIT_S", 30.0)

    async def read_for(node: NodeService, seconds: int) -> None:
        for _ in range(seconds):
            await ask(node, RegRead(0, 2, key(b"0")))
            await asyncio.sleep(1)

    async def main() -> None:
        rig = Rig()
        node = await bloated(rig)
        await read_for(node, 10)
        assert rig.journal.first == 1
        if until == "they pause":
            await asyncio.sleep(2 * compaction.CALLED_S)
        elif until == "it is late":
            await read_for(node, 25)
        elif until == "it is much":
            for number in range(KEYS, 3 * KEYS):
                await write(node, 0, number)
        else:
            monkeypatch.setattr(compaction, "WAIT_FILES", 1000)  # on a full node less is much
            node._compactor._is_full = lambda: True
        await read_for(node, 3)
        assert rig.journal.first > 1
        await node.close()
        check(rig, node)

    run(main, 1)


def test_it_keeps_up_with_writers_however_long_it_may_rest(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compaction, "REST_TIMES", 1000)
    monkeypatch.setattr(compaction, "NAP_S", 0.005)

    async def main() -> None:
        rig, largest = Rig(), 0
        node = await rig.open(record_file_bytes=FILE_BYTES)
        for number in range(KEYS):
            await write(node, 1, number)  # these stay, and are moved in each lap
        for number in range(15 * KEYS):
            await write(node, 0, number)
            await asyncio.sleep(0.005)
            largest = max(largest, rig.journal.size_bytes)
        assert largest < 1.25 * (2 * node._registers.live_bytes + 2 * FILE_BYTES)
        await node.close()
        check(rig, node)

    run(main, 1)


@pytest.mark.parametrize("is_damaged", [False, True])
def test_neither_damage_nor_the_end_of_the_node_waits_for_a_rest(
    is_damaged: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compaction, "REST_TIMES", 10_000)

    async def main() -> None:
        rig, now = Rig(), asyncio.get_running_loop().time
        node = await bloated(rig)
        await ask(node, RegRead(0, 2, key(b"0")))
        await asyncio.sleep(0.2)
        assert rig.journal.first == 1
        if is_damaged:
            await node._compactor.distrust()
            await asyncio.sleep(0.5)
            assert not rig.journal.incomplete
        began = now()
        await node.close()
        assert now() - began < 2 * compaction.NAP_S

    run(main, 1)
