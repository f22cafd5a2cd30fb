"""The survey of a bucket that is written all the time: it reads what has changed, and misses no replica that lags."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count
from typing import Any

import pytest

from objstore.model.ids import NodeId
from objstore.node import changed
from objstore.node.registers import RegisterStore
from objstore.register.acceptor import NONE
from objstore.repair import following, fragment_survey
from objstore.repair.following import Part, evened
from objstore.repair.reading import StateOf
from objstore.repair.record import Record
from objstore.repair.surveyor import Surveyor
from objstore.wire.messages import RegAccept, RegRefused
from tests.sim.checks import held_fragments
from tests.sim.cluster import SimClock, SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.looker import Looker, check_records, put
from tests.unit.repair.rig import MappedCluster

ONE, OTHER = NodeId("one"), NodeId("other")


@asynccontextmanager
async def busy(sim: SimCluster) -> AsyncIterator[Looker]:
    """Writers never pause; who looks has read everything once."""
    await sim.engines[0].create_bucket("b")
    for number in range(100):
        await put(sim, f"old {number}", 100)
    looker, numbers, is_over = Looker(sim), count(), False
    await looker.look(3)
    looker.calls.count.clear()

    async def load() -> None:
        while not is_over:
            await put(sim, f"k{next(numbers)}", 100)

    loads = [asyncio.create_task(load()) for _ in range(4)]
    yield looker
    is_over = True
    await asyncio.gather(*loads)
    await asyncio.sleep(1)
    await looker.look(3)
    await check_records(looker)
    assert sum(looker.inventory.tally.histogram) >= 100 + next(numbers)


@pytest.fixture(autouse=True)
def few_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """More than KEYS_MAX of a partition change between two times at which it is due."""
    monkeypatch.setattr(following, "PAGE_KEYS", 4)
    monkeypatch.setattr(following, "KEYS_MAX", 40)


@pytest.mark.long
def test_no_partition_is_read_whole_because_more_was_written_meanwhile() -> None:
    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            await looker.look(12)
            assert looker.calls.count["RegLook"] and not looker.calls.count["RegPull"]

    run(main, 23)


@pytest.mark.long
def test_nor_because_nodes_were_fenced() -> None:
    """As by each change of the layout. It ends what gateways keep; the survey has its digests."""

    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            for _ in range(4):
                await looker.look(2)
                for machine in sim.machines:
                    assert machine.service is not None
                    machine.service._registers.changed.forget()
        assert not looker.calls.count["RegPull"], "nor once the writers have ended, when all is due"

    run(main, 23)


@pytest.mark.long
def test_nor_because_one_look_took_longer_than_nodes_remember(monkeypatch: pytest.MonkeyPatch) -> None:
    """As the reading of a large partition does; then that would never end."""
    monkeypatch.setattr(changed, "KEPT", 150)
    monkeypatch.setattr(following, "LISTEN_S", 0.1)
    monkeypatch.setattr(following, "BACKLOG_KEYS", 16)

    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            read, known = looker.surveyor._fragments.read, sum(looker.inventory.tally.histogram)

            async def slowly(*arguments: Any) -> bool:
                await asyncio.sleep(8)
                return await read(*arguments)

            with monkeypatch.context() as slow:
                slow.setattr(looker.surveyor._fragments, "read", slowly)
                await looker.look(1)
            await looker.look(8)
            assert sum(looker.inventory.tally.histogram) > known + 4 * changed.KEPT
            assert not looker.calls.count["RegPull"]
            assert sum(looker.inventory.tally.histogram[:6]) == 0

    run(main, 23)


@pytest.mark.long
def test_lists_of_fragments_are_read_once_however_much_is_stored_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(changed, "KEPT", 20)
    monkeypatch.setattr(following, "LISTEN_S", 0.1)
    monkeypatch.setattr(fragment_survey, "TAKEN_AT_ONCE", 7)
    monkeypatch.setattr(fragment_survey, "NEIGHBOURS", 1)

    async def main() -> None:
        async with MappedCluster(23) as sim:
            await sim.engines[0].create_bucket("b")
            for number in range(20):
                await put(sim, f"old {number}", 40_000)
            looker, is_over = Looker(sim), False
            read = looker.surveyor._fragments._lists

            async def slowly(node: NodeId, partition: int) -> Sequence[bytes]:
                found = await read(node, partition)
                await asyncio.sleep(2)
                return found

            async def load() -> None:
                for number in count():
                    if is_over:
                        return
                    await put(sim, f"k{number}", 40_000)
                    await asyncio.sleep(0.04)  # between two looks nobody listens

            monkeypatch.setattr(looker.surveyor._fragments, "_lists", slowly)
            writer = asyncio.create_task(load())
            await looker.look(4)
            is_over = True
            await writer
            await looker.look(2)
            holdings, nodes = looker.inventory.holdings, looker.inventory.live
            assert min(map(holdings.count, nodes)) > 4 * changed.KEPT
            assert looker.calls.count["FragList"] == len(nodes) * looker.inventory.topology.map.partitions
            assert {(node, one) for node in nodes for one in holdings.all_on(node)} == held_fragments(sim).keys()

    run(main, 23)


@pytest.mark.parametrize("backlog_s", first_of(1, [0, 6]))
def test_a_write_that_one_replica_has_missed_is_found_among_the_others(
    backlog_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    accepting, deaf = RegisterStore._accepting, []

    def unless_deaf(store: RegisterStore, request: RegAccept, data: bytes) -> object:
        if request.key.endswith(b"missed") and not deaf:
            deaf.append(store)
        is_missed = request.key.endswith(b"missed") and store in deaf
        return RegRefused(NONE) if is_missed else accepting(store, request, data)

    monkeypatch.setattr(RegisterStore, "_accepting", unless_deaf)

    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            await put(sim, "missed", 100)
            await asyncio.sleep(backlog_s)
            await looker.look(6)
            disputes = [one for some in looker.surveyor.disputes.values() for one in some]
            assert [(one.key[17:], len(one.lagging)) for one in disputes] == [(b"missed", 1)]
            assert not looker.calls.count["RegPull"]

    run(main, 23)


def test_what_a_first_look_has_guessed_is_not_shown_though_nodes_forget_what_has_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(changed, "KEPT", 4)

    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            withheld = 0
            for _ in range(4):
                new = Surveyor(looker.calls, SimClock(sim.loop), sim.code)
                withheld += not await new.look(looker.inventory.topology)
                await asyncio.sleep(0.2)
                assert await new.look(looker.inventory.topology)
                assert sum(new.inventory.tally.histogram[:6]) == 0, new.inventory.tally.histogram
            assert withheld

    run(main, 23)


@pytest.mark.long
def test_nor_though_a_backlog_has_come_since_that_look(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(following, "BACKLOG_KEYS", 16)

    async def main() -> None:
        async with MappedCluster(23) as sim, busy(sim) as looker:
            new = Surveyor(looker.calls, SimClock(sim.loop), sim.code)
            assert not await new.look(looker.inventory.topology)
            await asyncio.sleep(8)
            looker.calls.count.clear()
            assert await new.look(looker.inventory.topology)
            assert sum(new.inventory.tally.histogram[:6]) == 0 and not looker.calls.count["RegPull"]

    run(main, 23)


def test_who_has_not_told_of_a_register_holds_it_as_it_is_known() -> None:
    ballot = bytes(15) + b"\x01"
    known = {b"old": Record(ballot)}
    told = [StateOf(b"old", NONE, b""), StateOf(b"new", ballot, b"state")]
    parts = evened({ONE: Part(told, (1, 1), [b"old", b"new"]), OTHER: Part([], (1, 2))}, known)
    assert parts[ONE].found == told
    assert parts[OTHER].found == [StateOf(b"new", NONE, b""), StateOf(b"old", ballot, b"")]
