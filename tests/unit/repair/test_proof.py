"""When a survey is proof that nothing is missing after a change of nodes (INV-39).

Operators take the next node away on its word, so an object that it has not seen may be lost by it.
"""

from __future__ import annotations

import asyncio
from itertools import count

import msgspec
import pytest

from objstore.cluster import topology
from objstore.cluster.surveys import give_order
from objstore.engine.tasks import meanwhile
from objstore.model.errors import Unreachable
from objstore.model.ids import NodeId
from objstore.repair import last_read
from objstore.repair.proof import Proof
from objstore.repair.tally import Harm
from objstore.wire.messages import RegDigests, Request
from tests.sim.loop import run
from tests.unit.repair.looker import Looker, put
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, get, machine_of

SHARDED = 50_000
OBJECTS = 40


@pytest.fixture(autouse=True)
def _busy_partitions_wait_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_read, "BUSY_S", 1000)  # as large ones do


async def fill(sim: MappedCluster) -> None:
    await asyncio.gather(*[put(sim, f"k{number}", SHARDED) for number in range(OBJECTS)])


async def keep_busy(sim: MappedCluster) -> None:
    """No partition of the bucket rests from one look to the next, and few keys change in each."""
    for turn in count():
        await asyncio.gather(*[put(sim, f"busy{number}", turn % 9) for number in range(100)])
        await asyncio.sleep(0.2)


@pytest.mark.parametrize("how", ["restarted", "restarted between two looks", "paused"])
def test_the_first_look_that_hears_a_node_again_knows_all_that_it_has_missed(how: str) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            looker, away = Looker(sim), sim.machines[0]
            await looker.look(3)
            sim.pause(away) if how == "paused" else sim.kill(away)
            await fill(sim)
            await asyncio.gather(*[put(sim, f"small{number}", 9) for number in range(OBJECTS)])  # no shards: replicas
            await looker.look(how != "restarted between two looks")
            sim.resume(away) if how == "paused" else await sim.start_node(away)
            await asyncio.sleep(3)
            await asyncio.gather(*[put(sim, f"later{number}", 9) for number in range(100)])
            await looker.look()
            assert len(looker.surveyor.stats) == 6 and looker.surveyor.proof.epoch
            assert sum(looker.inventory.tally.histogram) == 2 * OBJECTS + 100
            assert how == "paused" or looker.inventory.tally.count(Harm.DAMAGED) > OBJECTS  # a paused one catches up

    run(main, 3)


def test_a_restart_in_the_middle_of_a_look_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            looker = Looker(sim)
            await looker.look(3)
            read = looker.surveyor._read_registers

            async def slowly(counters: last_read.Counters) -> dict[int, None]:
                needed = await read(counters)
                sim.kill(sim.machines[0])
                await fill(sim)
                await sim.start_node(sim.machines[0])
                await asyncio.sleep(3)
                return needed

            await put(sim, "first", 9)
            with monkeypatch.context() as patch:
                patch.setattr(looker.surveyor, "_read_registers", slowly)
                await looker.look()
            await looker.look()
            assert looker.surveyor.proof.epoch and looker.inventory.tally.count(Harm.DAMAGED) >= OBJECTS

    run(main, 3)


def test_what_is_shown_as_whole_without_a_node_survives_the_loss_of_two_more() -> None:
    async def main() -> None:
        async with MappedCluster(4) as sim:
            await sim.engines[0].create_bucket("b")
            repaired = Repaired(sim, SETTINGS)
            await repaired.start("r1")
            first = await repaired.until(lambda survey: survey.epoch > 0)
            with meanwhile(keep_busy(sim)):
                await asyncio.sleep(2)
                await fill(sim)
                sim.kill(sim.machines[0])
                await repaired.until(lambda s: s.epoch > first.epoch and s.objects.full == s.objects.total)
                await repaired.until(lambda survey: survey.repair.state == "idle")
                assert (await repaired.map()).next is None
            repaired.kill("r1")
            sim.kill(sim.machines[1])
            sim.kill(sim.machines[2])
            for number in range(OBJECTS):
                assert len(await get(sim.engines[0], "b", f"k{number}")) == SHARDED

    run(main, 4)


def test_a_look_that_could_not_read_a_partition_proves_nothing_unless_its_owners_are_gone() -> None:
    def refuse(node: NodeId, request: Request) -> None:
        if isinstance(request, RegDigests):
            raise Unreachable("for a moment")

    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            looker = Looker(sim)
            await looker.look(3)
            for machine in sim.machines[:4]:
                sim.kill(machine)
            await sim.start_node(sim.machines[0])
            await asyncio.sleep(3)
            answer, looker.calls.instead = looker.calls.instead, refuse
            await looker.look(2)
            assert looker.surveyor.proof.epoch == 0
            looker.calls.instead = answer
            await looker.look()
            assert len(looker.surveyor.stats) == 3 and looker.surveyor.proof.epoch == looker.inventory.topology.epoch

    run(main, 3)


def test_who_is_about_to_stop_nodes_hears_of_objects_that_went_without_a_shard_just_now() -> None:
    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            repaired, coordinator = Repaired(sim, SETTINGS), sim.coordinator("")
            await repaired.start("r1")
            await give_order(coordinator, lambda control: msgspec.structs.replace(control, paused=True))
            await repaired.until(lambda survey: survey.epoch > 0)
            with meanwhile(keep_busy(sim)):
                await asyncio.sleep(2)
                sim.network.blocked.add(("gateway1", sim.machines[0].name))  # the repairer hears all
                await put(sim, "short of a shard", SHARDED)
                sim.network.blocked.clear()
                seen = await topology.fresh(coordinator, await topology.look(coordinator))
            assert seen.survey is not None and seen.survey.can_lose == 1
            assert sum(held.missing for held in seen.survey.nodes.values()) == 1

    run(main, 3)


def test_a_survey_says_whom_it_has_not_heard_also_where_no_object_misses_him() -> None:
    async def main() -> None:
        async with MappedCluster(3) as sim:
            repaired = Repaired(sim, SETTINGS)
            await repaired.start("r1")
            await repaired.until(lambda survey: survey.epoch > 0 and not survey.unheard)
            sim.network.blocked.add(("r1", sim.machines[0].name))
            survey = await repaired.until(lambda survey: bool(survey.unheard))
            assert [machine_of(sim, node) for node in survey.unheard] == [sim.machines[0]]

    run(main, 3)


def test_orders_that_keep_coming_do_not_keep_the_first_waiting() -> None:
    proof = Proof()
    assert proof.begin(1, 2, 7, is_back=False)
    proof.note_read(0)
    assert not proof.begin(1, 2, 8, is_back=False) and (proof.epoch, proof.order) == (0, 0)
    proof.note_read(1)
    assert (proof.epoch, proof.order) == (1, 7)
    assert proof.begin(1, 2, 9, is_back=False) and (proof.epoch, proof.order) == (1, 7)  # status stays as it is
