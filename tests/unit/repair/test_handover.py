"""Blobs on their way from one register to another, by an upload or a rename: they are repaired, moved and collected
like all others, and never lost sight of (INV-7, INV-39)."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from itertools import count
from typing import Any

import pytest

from objstore.engine import multipart
from objstore.engine.engine import Engine
from objstore.engine.tasks import meanwhile
from objstore.engine.uploadstate import REFUSABLE, ended_as, upload_key
from objstore.model.errors import GivenUp
from objstore.model.records import RegisterKey, Space, UploadState, decode, encode
from objstore.register.change import Outcome
from objstore.repair import last_read
from objstore.repair.account import take_picture
from objstore.repair.endings import Endings
from objstore.repair.tally import Harm
from tests.sim import layouts
from tests.sim.cluster import SimCluster, SimNode
from tests.sim.loop import run
from tests.unit.repair.looker import Looker, put
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body, get, machine_of
from tests.unit.repair.test_endings import IMPATIENT, SHARDS, Gate, fragments, objects_of, until, upload_of

DATA = bytes(range(250)) * 200


def holder(sim: SimCluster) -> SimNode:
    return next(machine for machine in sim.machines if machine.service and machine.service.stats().fragments)


async def partition_of(engine: Engine, key: str, upload: str = "") -> int:
    bucket, name = (await engine.get_bucket("b")).id, key.encode()
    register = upload_key(bucket, name, bytes.fromhex(upload)) if upload else RegisterKey(bucket, Space.OBJECT, name)
    return engine.peers.topology.partition_of_register(register)


@pytest.mark.parametrize("how", ["rename", "complete"])
def test_a_damaged_blob_counts_while_it_is_in_a_register_that_the_survey_has_not_read(
    how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(last_read, "BUSY_S", 1000)  # as for large partitions

    async def main() -> None:
        async with MappedCluster(3, nodes=6) as sim:
            one, looker = sim.engines[0], Looker(sim)
            await one.create_bucket("b")
            places = {f"k{number}": await partition_of(one, f"k{number}") for number in range(100)}
            upload, named = await upload_of(one, "k0", DATA)
            assert await partition_of(one, "k0", upload) != places["k0"]
            old = next(key for key in places if places[key] != places["k0"])
            hot = next(key for key in places if places[key] == places["k0"] and key != "k0")
            if how == "rename":
                await one.abort_upload("b", "k0", upload)
                await put(sim, old, len(DATA))

            async def keep_busy() -> None:
                for turn in count():
                    await put(sim, hot, turn % 9)
                    await asyncio.sleep(0.1)

            sim.kill(sim.machines[0])
            with meanwhile(keep_busy()):
                await asyncio.sleep(5)
                await looker.look(4)
                assert looker.inventory.flaws
                if how == "rename":
                    await one.rename_object("b", old, "k0")
                else:
                    await one.complete_upload("b", "k0", upload, named)
                for _ in range(4):
                    await looker.look()
                    proof = looker.surveyor.proof
                    picture = take_picture(looker.inventory, 0, 0, proof=proof, listed=True, told=bool)
                    assert picture.epoch and picture.redundancy[SHARDS - 1] + picture.damaged_parts == 2  # with `hot`
                assert looker.inventory.flaws and looker.surveyor.proof.unseen is None

    run(main, 3)


def test_parts_count_again_when_the_end_of_their_upload_was_never_chosen() -> None:
    """To the survey that is an end which is followed by the upload as it was before."""

    async def main() -> None:
        async with MappedCluster(6, nodes=6) as sim:
            one, looker = sim.engines[0], Looker(sim)
            bucket = await one.create_bucket("b")
            upload, _ = await upload_of(one, "k", DATA)
            key = upload_key(bucket.id, b"k", bytes.fromhex(upload))
            before = await one.registers.change(key, Outcome)
            sim.kill(holder(sim))
            for state, damaged in ((encode(ended_as(decode(before, UploadState), "aborted", 1)), 0), (before, 1)):
                await one.registers.change(key, lambda _, state=state: Outcome(b"", state))  # type: ignore[misc]
                await looker.look(4)
                assert list(looker.inventory.tally.parts.values()) == [Harm.DAMAGED] * damaged

    run(main, 6)


async def drained(sim: SimCluster, repaired: Repaired, machine: SimNode) -> None:
    assert machine.service is not None
    node = machine.service.id
    await layouts.drain(sim, machine)
    await repaired.until(lambda survey: survey.nodes[node].needed == 0, within_s=60)


@pytest.mark.parametrize("first", ["committed", "never committed"])
def test_a_drain_ends_beside_an_open_upload_whose_part_was_sent_again(first: str) -> None:
    async def main() -> None:
        async with MappedCluster(5) as sim:
            one, two = sim.engines
            await one.create_bucket("b")
            upload = await one.create_upload("b", "k", {})
            stored = Gate(objects_of(two), "store", after=True)
            sending = asyncio.ensure_future(two.put_part("b", "k", upload, 1, body(bytes(len(DATA))), len(DATA)))
            await stored.reached.wait()
            machine = holder(sim)
            if first == "committed":
                stored.open()
                await sending
            part = await one.put_part("b", "k", upload, 1, body(DATA), len(DATA))
            repaired = Repaired(sim, IMPATIENT)
            await repaired.start("r1")
            await drained(sim, repaired, machine)
            if first == "never committed":
                stored.open()
                with pytest.raises(GivenUp):
                    await sending
            assert [found.etag for found in (await one.list_parts("b", "k", upload)).parts] == [part.etag]
            await one.complete_upload("b", "k", upload, [(1, part.etag)])
            assert await get(one, "b", "k") == DATA

    run(main, 5)


def test_a_part_that_its_gateway_would_commit_all_the_same_is_not_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multipart, "born_of", lambda _: None)  # one of an earlier release
    monkeypatch.setattr(multipart, "REFUSABLE", "other")

    async def main() -> None:
        async with MappedCluster(5) as sim:
            one = sim.engines[0]
            await one.create_bucket("b")
            stored = Gate(objects_of(one), "store", after=True)
            sending = asyncio.ensure_future(upload_of(one, "k", DATA))
            await stored.reached.wait()
            await Repaired(sim, IMPATIENT).start("r1")
            await asyncio.sleep(20)
            stored.open()
            await one.complete_upload("b", "k", *await sending)
            assert await get(one, "b", "k") == DATA

    run(main, 5)


def test_what_a_change_has_retired_is_needed_while_an_owner_of_its_register_is_silent() -> None:
    """He may be the only one who has accepted it."""

    async def main() -> None:
        async with MappedCluster(5, nodes=6) as sim:
            one, looker = sim.engines[0], Looker(sim)
            await one.create_bucket("b")
            await put(sim, "k", len(DATA))
            await one.delete_object("b", "k")
            silent, other, *_ = one.peers.topology.meta_view(await partition_of(one, "k")).sets[0]
            await looker.look(3)
            assert looker.inventory.needed_on(other) == 0
            sim.kill(machine_of(sim, silent))
            await looker.look(3)
            assert looker.inventory.needed_on(other) == 1

    run(main, 5)


def test_a_drain_ends_of_a_node_that_was_out_when_an_object_of_parts_was_deleted() -> None:
    async def main() -> None:
        async with MappedCluster(5) as sim:
            one = sim.engines[0]
            await one.create_bucket("b")
            await one.complete_upload("b", "k", *await upload_of(one, "k", DATA))
            machine, repaired = holder(sim), Repaired(sim, replace(IMPATIENT, upload_age_s=SETTINGS.upload_age_s))
            await repaired.start("r1")
            first = await repaired.until(lambda survey: survey.epoch > 0)
            sim.kill(machine)
            out = await repaired.until(lambda survey: survey.epoch > first.epoch and survey.objects.full == 1)
            await one.delete_object("b", "k")
            await until(sim, spaces_left=[Space.UPLOAD, Space.BUCKET], fragments_left=0)
            await sim.start_node(machine)
            assert fragments(sim) == 1
            await repaired.until(lambda survey: survey.epoch > out.epoch and survey.repair.state == "idle")
            await drained(sim, repaired, machine)

    run(main, 5)


def test_a_part_is_no_orphan_because_its_register_was_emptied_after_its_upload_was_seen_open() -> None:
    async def main() -> None:
        async with MappedCluster(7) as sim:
            one, looker = sim.engines[0], Looker(sim)
            bucket = await one.create_bucket("b")
            upload, named = await upload_of(one, "k", DATA)
            await looker.look()
            (segment,) = looker.inventory.listed()
            blob = looker.inventory.blob(segment)
            nothing: Any = None
            assert blob is not None
            endings = Endings(sim.engines[1].registers, nothing, nothing, nothing, SETTINGS)
            arguments = bucket.id, b"k", {"upload-id": upload, "part-number": "1", REFUSABLE: ""}, blob.id
            assert not await endings.is_orphan(*arguments)
            seen_open = Gate(endings, "_chosen_of", after=True)
            asking = asyncio.ensure_future(endings.is_orphan(*arguments))
            await seen_open.reached.wait()
            await one.complete_upload("b", "k", upload, named)
            await Repaired(sim, replace(IMPATIENT, upload_age_s=SETTINGS.upload_age_s)).start("r1")
            await until(sim, spaces_left=[Space.OBJECT, Space.UPLOAD, Space.BUCKET], fragments_left=SHARDS)
            seen_open.open()
            assert not await asking and not await endings.is_orphan(*arguments)

    run(main, 7)
