"""What a look of the survey asks of nodes: little, and yet it misses nothing that they hold."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from objstore.model.errors import ObjstoreError, Unreachable
from objstore.model.ids import NodeId
from objstore.node import changed, index
from objstore.repair import fragment_survey
from objstore.wire.messages import (
    FragErase,
    FragList,
    FragListed,
    NodeStats,
    Reply,
    Request,
)
from tests.sim.checks import held_fragments
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.looker import Looker, check_records, put
from tests.unit.repair.rig import MappedCluster


def test_a_quiet_look_asks_for_counters_only_and_a_change_re_reads_only_its_partitions() -> None:
    async def main() -> None:
        async with MappedCluster(21) as sim:
            await sim.engines[0].create_bucket("b")
            for i in range(20):
                await put(sim, f"k{i}", 50_000)
            looker = Looker(sim)
            await looker.look(3)
            assert looker.inventory.tally.histogram == [0, 0, 0, 0, 0, 0, 20]
            looker.calls.count.clear()
            await looker.look(3)
            assert looker.calls.count == {"NodeStats": 3 * len(looker.surveyor.stats)}, "once each"
            await put(sim, "one more", 50_000)
            looker.calls.count.clear()
            await looker.look(3)
            assert looker.inventory.tally.histogram == [0, 0, 0, 0, 0, 0, 21]
            assert not looker.calls.count["FragList"], "nodes tell what came and went"
            assert looker.calls.count["RegPull"] + looker.calls.count["RegRead"] + looker.calls.count["RegScan"] <= 3
            looker.calls.count.clear()
            for number in range(10):
                await put(sim, f"more {number}", 50_000)
                clients = [machine.service.stats().client_calls for machine in sim.machines if machine.service]
                await looker.look()
                now = [machine.service.stats().client_calls for machine in sim.machines if machine.service]
                assert now == clients, "repair would take the survey for a client, and hold back"
            await looker.look()
            assert looker.inventory.tally.histogram == [0, 0, 0, 0, 0, 0, 31]
            assert not looker.calls.count["FragList"]
            assert not looker.calls.count["RegPull"] + looker.calls.count["RegRead"], "and which registers have changed"

    run(main, 21)


@pytest.mark.parametrize("limit", [1, 3, 8, 1000])
@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_a_first_look_reads_many_lists_with_one_call(
    limit: int, is_earlier_release: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fragment_survey, "LIST_LIMIT", limit)
    if is_earlier_release:
        monkeypatch.setattr(index, "list_further", lambda *_: ())

    async def main() -> None:
        async with MappedCluster(21) as sim:
            await sim.engines[0].create_bucket("b")
            for number in range(30):
                await put(sim, f"k{number}", 40_000)
            looker = Looker(sim)
            await looker.look()
            holdings, nodes = looker.inventory.holdings, looker.inventory.live
            assert looker.surveyor.listed
            assert {(node, one) for node in nodes for one in holdings.all_on(node)} == held_fragments(sim).keys()
            assert (looker.calls.count["FragList"] == len(nodes)) is (limit == 1000 and not is_earlier_release)

    run(main, 21)


def test_a_list_that_came_along_does_not_undo_what_repair_has_stored_meanwhile() -> None:
    async def main() -> None:
        async with MappedCluster(21) as sim:
            await sim.engines[0].create_bucket("b")
            for number in range(8):
                await put(sim, f"k{number}", 40_000)
            looker = Looker(sim)
            holdings, stored = looker.inventory.holdings, []

            def as_before_repair(node: NodeId, request: Request) -> Reply | None:
                if stored or not isinstance(request, FragList):
                    return None
                lists: dict[int, list[bytes]] = {one: [] for one in (request.partition, *request.further)}
                for holder, one in sorted(held_fragments(sim)):
                    if holder == node:
                        lists[index.partition_of(one, len(lists))].append(one)
                last = max(partition for partition, found in lists.items() if found)
                assert last in request.further
                stored.append(lists[last].pop())
                holdings.note_stored(node, last, stored[0])
                first, *further = map(b"".join, lists.values())
                return FragListed(first, [], False, tuple(further))

            looker.calls.instead = as_before_repair
            await looker.look()
            nodes = looker.inventory.live
            assert {(node, one) for node in nodes for one in holdings.all_on(node)} == held_fragments(sim).keys()
            assert looker.calls.count["FragList"] == len(nodes) + 1

    run(main, 21)


@pytest.mark.parametrize("late", [False, True])
def test_no_list_is_read_of_an_empty_node_and_nothing_missed_that_comes_meanwhile(late: bool) -> None:
    """`late`: after the node has said that it is empty, and before it is first asked for changes."""

    async def main() -> None:
        async with MappedCluster(21) as sim:
            await sim.engines[0].create_bucket("b")
            looker = Looker(sim)
            await looker.directory.wait_ready(10)
            empty = {
                machine.service.id: machine.service.stats(changes=True) for machine in sim.machines if machine.service
            }
            if late:
                await put(sim, "k", 50_000)
                looker.calls.instead = lambda node, request: empty[node] if isinstance(request, NodeStats) else None
            await looker.look()
            assert not looker.calls.count["FragList"] and looker.surveyor.listed
            looker.calls.instead = lambda node, request: None
            if not late:
                await put(sim, "k", 50_000)
            await looker.look(3)
            assert looker.inventory.tally.histogram == [0, 0, 0, 0, 0, 0, 1]
            assert looker.calls.count["FragList"] == 6

    run(main, 21)


@pytest.mark.parametrize("seed", first_of(1, range(8)))
def test_what_nodes_tell_of_changes_is_what_they_hold(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """While fragments and registers come and go, nodes restart, answers are lost, and more has changed than a node
    remembers."""
    monkeypatch.setattr(changed, "KEPT", 12)

    async def main() -> None:
        async with MappedCluster(seed) as sim:
            await sim.engines[0].create_bucket("b")
            looker = Looker(sim)
            done = False

            async def come_and_go() -> None:
                for number in range(40):
                    with suppress(ObjstoreError):
                        await put(sim, f"k{number % 30}", sim.random.choice((1000, 40_000, 300_000)))
                    with suppress(ObjstoreError):
                        await sim.engines[1].delete_object("b", f"k{sim.random.randrange(30)}")
                    node, fragment = sim.random.choice([*held_fragments(sim)] or [("", b"")])
                    if number % 2 and node:
                        with suppress(ObjstoreError):
                            await looker.calls.call(node, FragErase(fragment))
                    await asyncio.sleep(sim.random.uniform(0, 0.5))

            async def restart() -> None:
                while not done:
                    await asyncio.sleep(sim.random.uniform(1, 6))
                    machine = sim.random.choice(sim.machines)
                    sim.kill(machine)
                    await asyncio.sleep(sim.random.uniform(0, 2))
                    await sim.start_node(machine)

            def lossy(node: NodeId, request: Request) -> None:
                if sim.random.random() < 0.1:
                    raise Unreachable("lost")

            async def watch() -> None:
                while not done:
                    await looker.look()

            looker.calls.instead = lossy
            others = [asyncio.create_task(watch()), asyncio.create_task(restart())]
            await come_and_go()
            done = True
            await asyncio.gather(*others)
            looker.calls.instead = lambda node, request: None
            await asyncio.sleep(5)
            await looker.look(2)
            holdings, nodes = looker.inventory.holdings, looker.inventory.live
            assert {(node, one) for node in nodes for one in holdings.all_on(node)} == held_fragments(sim).keys()
            assert len(nodes) == len(sim.machines)
            await check_records(looker)

    run(main, seed)


@pytest.mark.parametrize("answering", [0, 2])
def test_what_a_first_look_could_not_ask_is_read_by_the_next_and_not_taken_for_nothing(answering: int) -> None:
    async def main() -> None:
        async with MappedCluster(25) as sim:
            await sim.engines[0].create_bucket("b")
            for i in range(20):
                await put(sim, f"k{i}", 50_000)
            looker = Looker(sim)
            await looker.directory.wait_ready(10)
            heard = sorted(looker.directory.nodes)[:answering]

            def deaf(node: NodeId, request: Request) -> None:
                if node not in heard:
                    raise Unreachable("it is not connected yet")

            looker.calls.instead = deaf
            await looker.look()
            looker.calls.instead = lambda node, request: None
            await looker.look()
            assert looker.inventory.tally.histogram == [0, 0, 0, 0, 0, 0, 20]

    run(main, 25)
