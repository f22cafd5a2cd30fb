"""An upload of many parts is collected without a look at all of them for each, and without a call for each."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from typing import Any

import pytest

from objstore.engine.buckets import ENABLED
from objstore.engine.registers import Registers
from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.model.records import RegisterKey, Space
from objstore.repair.deletion import Together
from objstore.repair.throttle import Throttle
from tests.sim.loop import run
from tests.unit.repair.rig import MappedCluster, Repaired, body, get
from tests.unit.repair.test_endings import IMPATIENT, SHARDS, fragments, until, upload_of

PARTS = [bytes([number]) * 10 for number in range(40)]


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PART_SIZE_MIN", 1)


async def completed(sim: MappedCluster) -> None:
    """Of every second part of two uploads of one key."""
    engine = sim.engines[0]
    await engine.create_bucket("b")
    await engine.abort_upload("b", "k", (await upload_of(engine, "k", *PARTS[:2]))[0])
    upload, named = await upload_of(engine, "k", *PARTS)
    await engine.complete_upload("b", "k", upload, named[::2])


def test_parts_share_the_look_at_their_upload_and_blobs_the_calls_to_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    counts: Counter[object] = Counter()
    read, erase = Registers.read, Together._erase

    def reading(registers: Registers, key: RegisterKey, **how: Any) -> Any:
        counts[key.space] += 1
        return read(registers, key, **how)

    async def main() -> None:
        async with MappedCluster(71) as sim:
            await completed(sim)
            monkeypatch.setattr(Registers, "read", reading)
            monkeypatch.setattr(Together, "_erase", lambda *given: counts.update([given[1]]) or erase(*given))
            await Repaired(sim, IMPATIENT).start("r1")
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=len(PARTS[::2]) * SHARDS)
            assert counts[Space.UPLOAD] <= 10
            assert await get(sim.engines[0], "b", "k") == b"".join(PARTS[::2])
            counts.clear()
            await sim.engines[0].delete_object("b", "k")
            await until(sim, spaces_left=[Space.BUCKET], fragments_left=0)
            assert {counts[node] for node in sim.engines[0].peers.live()} == {1}

    run(main, 71)


def test_repair_does_not_take_its_own_collecting_for_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    heard: defaultdict[object, list[int]] = defaultdict(list)
    monkeypatch.setattr(Throttle, "hear", lambda _throttle, _now, node, calls: heard[node].append(calls))

    def rise() -> int:
        return sum(calls[-1] - calls[0] for calls in heard.values())

    async def main() -> None:
        async with MappedCluster(74) as sim:
            await completed(sim)
            await asyncio.sleep(5.0)
            await Repaired(sim, IMPATIENT).start("r1")
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=len(PARTS[::2]) * SHARDS)
            await asyncio.sleep(10.0)
            assert heard and rise() == 0
            await get(sim.engines[0], "b", "k")
            await asyncio.sleep(10.0)
            assert rise() >= len(PARTS[::2])

    run(main, 74)


def test_what_one_upload_has_chosen_says_nothing_of_another_of_the_same_key() -> None:
    async def main() -> None:
        async with MappedCluster(73) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b", versioning=ENABLED)
            made = [await engine.complete_upload("b", "k", *await upload_of(engine, "k", *PARTS[:2])) for _ in range(2)]
            await Repaired(sim, IMPATIENT).start("r1")
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=4 * SHARDS)
            for info in made:
                assert b"".join([bytes(piece) async for piece in engine.read(info, 0, 20)]) == b"".join(PARTS[:2])

    run(main, 73)


def test_an_upload_that_cannot_be_read_keeps_its_parts_and_other_garbage_goes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read = Registers.read

    async def reading(registers: Registers, key: RegisterKey, **how: Any) -> Any:
        if key.space is not Space.UPLOAD:
            return await read(registers, key, **how)
        await asyncio.sleep(5.0)
        raise QuorumLost("its replicas are away")

    async def main() -> None:
        async with MappedCluster(72) as sim:
            await completed(sim)
            monkeypatch.setattr(Registers, "read", reading)
            await Repaired(sim, IMPATIENT).start("r1")
            await asyncio.sleep(15.0)
            await sim.engines[0].put_object("b", "other", body(bytes(40_000)), 40_000, {})
            await sim.engines[0].delete_object("b", "other")
            await asyncio.sleep(40.0)
            assert fragments(sim) == (len(PARTS) + 2) * SHARDS
            monkeypatch.setattr(Registers, "read", read)
            await until(sim, spaces_left=[Space.OBJECT, Space.BUCKET], fragments_left=len(PARTS[::2]) * SHARDS)

    run(main, 72)
