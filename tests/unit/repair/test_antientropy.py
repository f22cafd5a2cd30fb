"""How a replica that was away is brought up to date, and what is written anew when replicas disagree."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from objstore.model import limits
from objstore.model.clock import Ballot
from objstore.model.errors import InsufficientStorage, InvalidRequest
from objstore.model.ids import NodeId
from objstore.model.records import Register, RegisterKey, encode
from objstore.repair import antientropy, last_read, surveyor, trickle
from objstore.repair.antientropy import AntiEntropy
from objstore.repair.surveyor import Dispute
from objstore.wire import messages as m
from tests.sim.cluster import SimClock
from tests.sim.loop import run
from tests.unit.repair.acceptors import append, key_of, make_world, words
from tests.unit.repair.looker import Looker, put
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, is_full, machine_of
from tests.unit.repair.test_tombstones import A, B, C, partition_of, topology_of


def test_what_is_written_anew_is_what_is_there_and_nothing_that_was_replaced() -> None:
    """Else it would undo an operation whose success was told (INV-3)."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        registers, key = world.registers(1), key_of(0)
        await append(registers, key, b"one")
        await append(registers, key, b"two")
        await world.registers(2, wall_ms=9_000_000).settle(key)
        assert await words(registers, key) == [b"one", b"two"]

    run(main, 1)


def test_what_a_minority_accepted_and_nobody_chose_gives_way_to_what_the_others_have() -> None:
    """They have promised more since, so they refuse it; and a round that asks them alone never hears of it."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        partition, key = partition_of(world, key_of(0)), key_of(0).pack()
        for node, time, body in ((A, 3, b"old"), (B, 3, b"old"), (C, 5, b"new")):
            accept = m.RegAccept(partition, 2, key, Ballot(time, 7).pack(), b"", encode(Register(body)))
            world.acceptors.answer(node, accept, b"")
        for node in (A, B):
            world.acceptors.answer(node, m.RegPrepare(partition, 2, key, Ballot(9, 7).pack()), b"")
        healer = AntiEntropy(world.acceptors, world.registers(1).settle)
        dispute = Dispute(key, Ballot(5, 7).pack(), C, (A, B))
        assert await healer.heal(topology_of(world), partition, [dispute]) == 0
        accepted = {world.acceptors.written(node, partition)[key].acceptor.accepted for node in (A, B, C)}
        assert len(accepted) == 1 and accepted.pop() > Ballot(9, 7)

    run(main, 2)


async def missed(sim: MappedCluster, count: int = 160) -> Looker:
    """The first node is back, and has missed new objects, replaced ones and deletes. The survey has not seen it yet."""
    await sim.engines[0].create_bucket("b")
    await asyncio.gather(*[put(sim, f"k{number}", 9) for number in range(count // 4)])
    sim.kill(sim.machines[0])
    await asyncio.gather(*[put(sim, f"k{number}", number * 7) for number in range(count // 8, count)])
    await asyncio.gather(*[sim.engines[0].delete_object("b", f"k{number}") for number in range(count // 16)])
    looker = Looker(sim)
    await looker.look(3)
    await sim.start_node(sim.machines[0])
    await asyncio.sleep(2)
    return looker


async def held_by(looker: Looker, node: NodeId, partition: int) -> list[object]:
    page, data = await looker.calls.call(node, m.RegPull(partition, b"", limits.SCAN_RECORDS_MAX))
    assert isinstance(page, m.RegPulled) and not page.more
    return [page.keys, page.ballots, page.listings, page.states, bytes(data)]


@pytest.mark.parametrize("case", ["plain", "long replies", "full", "earlier release", "some promised"])
def test_what_a_node_has_missed_comes_in_pages_and_alone_only_what_is_not_taken(
    case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    settled: list[bytes] = []

    async def settle(key: RegisterKey) -> None:
        settled.append(key.pack())

    def refuse(node: NodeId, request: m.Request) -> None:
        if case == "full" and isinstance(request, m.RegAccepts):
            raise InsufficientStorage("for one of them")
        if case == "earlier release" and isinstance(request, m.RegReads):
            raise InvalidRequest("unknown")

    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            looker = await missed(sim)
            await looker.look(2)
            partition, disputes = max(looker.surveyor.disputes.items(), key=lambda item: len(item[1]))
            (lagging,), source, topology = disputes[0].lagging, disputes[0].source, looker.inventory.topology
            promised = [one.key for one in disputes[1::5] if case == "some promised"]
            for key in promised:
                tag = topology.meta_view(partition).tag
                await looker.calls.call(lagging, m.RegPrepare(partition, tag, key, Ballot(2**63, 1).pack()))
            looker.calls.count, looker.calls.instead = (count := Counter[str]()), refuse
            healer = AntiEntropy(looker.calls, settle)
            with monkeypatch.context() as patch:
                if case == "long replies":
                    patch.setattr(limits, "SCAN_BYTES_MAX", 1500)
                assert await healer.heal(topology, partition, disputes) == 0
            alone = {"plain": [0], "long replies": range(1, len(disputes)), "some promised": [len(promised)]}
            assert len(disputes) > 12 and count["RegAccept"] in alone.get(case, [len(disputes)])
            assert sorted(settled) == sorted(promised)
            if not promised:
                assert await held_by(looker, lagging, partition) == await held_by(looker, source, partition)
            if case == "plain":
                count.clear()
                assert await healer.heal(topology, partition, disputes) == 0
                assert count == {"RegReads": -(-len(disputes) // 6)}, "nothing is sent twice"

    monkeypatch.setattr(antientropy, "WIDTH", 2)
    monkeypatch.setattr(antientropy, "PAGE", 6)
    run(main, 3)


def test_pages_take_turns_beside_clients() -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            looker = await missed(sim, 16)
            await looker.look()
            calls = trickle.Trickle(looker.calls, SimClock(sim.loop), lambda: True)
            node, looker.calls.count = next(iter(looker.surveyor.stats)), Counter()
            pages = [asyncio.create_task(calls.call(node, page)) for page in (m.RegReads([]), m.RegAccepts([], [])) * 2]
            await asyncio.sleep(1e-6)
            assert looker.calls.count.total() == 1
            await asyncio.gather(*pages)

    run(main, 3)


def test_a_node_that_is_back_is_compared_at_once_though_clients_write() -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            looker = await missed(sim, 32)
            for _ in range(3):
                await asyncio.gather(*[put(sim, f"new{number}", 1) for number in range(60)])
                await looker.look()
            found = {partition for partition, disputes in looker.surveyor.disputes.items() if disputes}
            await looker.look(4)
            assert found and found == {p for p, disputes in looker.surveyor.disputes.items() if disputes}

    run(main, 3)


@pytest.mark.parametrize("then", ["mended", "another dies", "nothing"])
def test_a_partition_with_many_disputes_is_not_read_again_and_again(then: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            looker = await missed(sim, 32)
            await looker.look(2)
            disputes = {partition: its for partition, its in looker.surveyor.disputes.items() if its}
            healer = AntiEntropy(looker.calls, sim.engines[0].registers.settle)
            for partition, its in disputes.items():
                await healer.heal(looker.inventory.topology, partition, its)
            await looker.look(2)
            assert disputes and disputes.items() <= looker.surveyor.disputes.items()
            if then == "mended":
                for partition in disputes:
                    looker.surveyor.note_mended(partition)
            elif then == "another dies":
                partition, (one, *_) = disputes.popitem()
                disputes = {partition: [one]}
                sim.kill(machine_of(sim, one.source))
            else:
                for partition in disputes:
                    looker.surveyor._meta[partition].took_s = 100  # however long it took to read
                await asyncio.sleep(last_read.BUSY_S)
            await looker.look(2)
            assert not any(map(looker.surveyor.disputes.get, disputes))

    monkeypatch.setattr(surveyor, "MANY_DISPUTES", 1)
    run(main, 3)


def test_a_leader_shows_at_once_what_it_has_mended(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            await missed(sim, 32)
            repaired = Repaired(sim, SETTINGS)
            await repaired.start("r1")
            await repaired.until(is_full, within_s=20)

    monkeypatch.setattr(surveyor, "MANY_DISPUTES", 1)
    monkeypatch.setattr(last_read, "BUSY_S", 1000)
    run(main, 3)
