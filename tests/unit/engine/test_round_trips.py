"""How many round trips to nodes each operation waits for, alone and beside others: as `ARCHITECTURE.md` says."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import Awaitable
from contextlib import suppress
from pathlib import Path
from statistics import median
from typing import TypeVar

import pytest

import objstore
from objstore.engine.engine import Engine
from objstore.model.errors import NoSuchKey, NoSuchUpload
from objstore.model.limits import INLINE_SIZE_MAX
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.network import NetworkFaults
from tests.unit.repair.rig import body

T = TypeVar("T")

TRIP_S = 0.04
LARGE = INLINE_SIZE_MAX + 1


async def client(engine: Engine, number: int, trips: dict[str, list[float]]) -> None:
    """In a folder of its own; all clients do the same at about the same time."""
    now, folder = asyncio.get_running_loop().time, f"{number}/"
    key = folder + "k"

    async def timed(name: str, work: Awaitable[T]) -> T:
        await asyncio.sleep(1 - now() % 1 + number * TRIP_S / 7)
        began = now()
        try:
            return await work
        finally:
            trips[name].append((now() - began) / TRIP_S)

    await timed("PUT of a small object", engine.put_object("b", key, body(b"x"), 1, {}))
    await timed("the same, in one round", engine.put_object("b", key, body(b"y"), 1, {}))
    await timed("HEAD, GET of a small object", engine.head_object("b", key))
    await timed("list", engine.list_objects("b", prefix=folder))
    await timed("DELETE, in one round", engine.delete_object("b", key))
    for name in ("HEAD of a missing key", "the same, after another"):
        with pytest.raises(NoSuchKey):
            await timed(name, engine.head_object("b", folder + name))
    await timed("PUT of up to 8 MiB", engine.put_object("b", key + "2", body(bytes(LARGE)), LARGE, {}))
    key += "3"
    upload = await timed("CreateMultipartUpload", engine.create_upload("b", key, {}))
    part = await timed("UploadPart of up to 8 MiB", engine.put_part("b", key, upload, 1, body(b"x"), 1))

    async def complete() -> None:
        await engine.named_parts("b", key, upload, [1])  # as the gateway does
        await engine.complete_upload("b", key, upload, [(1, part.etag)])

    await timed("CompleteMultipartUpload", complete())


@pytest.mark.parametrize("clients", [1, 7])
def test_round_trips_are_as_documented(clients: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.engine.buckets.CACHE_S", 60.0)
    monkeypatch.setattr("objstore.engine.reserving.CREATIONS", 1000)  # or ids that meet by chance would save a round
    trips: dict[str, list[float]] = defaultdict(list)

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=None) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            sim.network.faults = NetworkFaults(delay_s=(TRIP_S / 2, TRIP_S / 2))
            await asyncio.gather(*[client(engine, number, trips) for number in range(clients)])

    run(main, 1)
    section = (Path(objstore.__path__[0]) / "ARCHITECTURE.md").read_text().split("| round trips |")[1].split("\n\n")[0]
    documented = {name: int(count) for name, count in re.findall(r"^\| (.+?) \| (\d+) \|", section, re.MULTILINE)}
    counted = {name: median(found) for name, found in trips.items()}
    assert counted == pytest.approx(documented, rel=0.11)  # disks take their time too


@pytest.mark.parametrize("key", ["k", "missing"])
def test_many_who_want_one_register_do_not_keep_each_other_from_its_copy(key: str) -> None:
    """That of the key, or of its bucket."""

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=None) as sim:
            (one, two), now = sim.engines, asyncio.get_running_loop().time
            await one.create_bucket("b")
            await one.put_object("b", "k", body(b"x"), 1, {})
            sim.network.faults = NetworkFaults(delay_s=(TRIP_S / 2, TRIP_S / 2))

            async def trips(number: int) -> float:
                await asyncio.sleep(number * TRIP_S / 10)
                began = now()
                with suppress(NoSuchKey):
                    await two.head_object("b", key)
                return (now() - began) / TRIP_S

            assert max((await asyncio.gather(*map(trips, range(200))))[100:]) < 1.5

    run(main, 1)


def test_a_complete_waits_for_no_parts_that_it_does_not_need(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            upload = await engine.create_upload("b", "k", {})
            parts = [(1, (await engine.put_part("b", "k", upload, 1, body(b"x"), 1)).etag)]
            made = await engine.complete_upload("b", "k", upload, parts)
            monkeypatch.setattr(engine.registers, "read_all", lambda *_, **__: asyncio.Future())
            async with asyncio.timeout(1):
                assert await engine.complete_upload("b", "k", upload, parts) == made
                with pytest.raises(NoSuchUpload):
                    await engine.complete_upload("b", "k", "00" * 16, parts)

    run(main, 1)
