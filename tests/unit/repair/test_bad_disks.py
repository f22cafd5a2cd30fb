"""Disks that fail under repair itself: it neither believes in what is gone nor waits for what cannot be read."""

from __future__ import annotations

import asyncio
import errno
from typing import Any

import pytest

from objstore.model.errors import Corrupt
from objstore.model.manifest import FragmentId
from objstore.model.places import volume_path
from objstore.wire.messages import FragDelete, FragPut, FragVerify, Named, decode_request
from tests.sim import layouts
from tests.sim.cluster import SimCluster
from tests.sim.disk import SimFile
from tests.sim.loop import run
from tests.unit.repair.looker import put
from tests.unit.repair.rig import MappedCluster, Repaired, is_full, machine_of
from tests.unit.repair.test_repairer import pause


async def one_object(sim: SimCluster) -> tuple[Repaired, int, list[Any], list[bytes]]:
    """Its partition; and by shard the machine and the fragment."""
    engine, repaired = sim.engines[0], Repaired(sim)
    await engine.create_bucket("b")
    await put(sim, "k", 400_000)
    await repaired.start("r1")
    await repaired.until(lambda survey: survey.objects.full == 1)
    blob, topology = (await engine.head_object("b", "k")).blobs[0].id, engine.peers.topology
    partition = topology.partition_of_blob(blob, 0)
    owners = [machine_of(sim, node) for node in topology.data_owners(partition)]
    return repaired, partition, owners, [FragmentId(blob, 0, shard).pack() for shard in range(6)]


def test_a_shard_that_rots_before_its_job_has_ended_is_made_again() -> None:
    async def main() -> None:
        async with MappedCluster(7) as sim:
            repaired, partition, (first, second, *_), names = await one_object(sim)
            await pause(sim)
            for machine, name in zip((first, second), names, strict=False):
                await machine.service.handle(FragDelete(partition, name), b"")
            await repaired.until(lambda survey: not is_full(survey))
            handle, reached = second.service.handle, asyncio.Event()

            async def slowly(request: Any, payload: bytes) -> Any:
                if isinstance(decode_request(request.request) if isinstance(request, Named) else request, FragPut):
                    reached.set()
                    await asyncio.sleep(5)
                return await handle(request, payload)

            second.service.handle = slowly
            resuming = asyncio.create_task(pause(sim, False))
            await reached.wait()
            volume, offset, length = first.service._fragments.find(names[0]).extent
            first.disk.flip(volume_path(volume), offset + length - 20)
            with pytest.raises(Corrupt):
                await first.service.handle(FragVerify(names[0]), b"")
            await resuming
            await repaired.until(is_full)
            assert sorted(name for machine in sim.machines for name, _ in machine.fragment_rows()) == names

    run(main, 7)


def test_a_drain_gets_past_a_bad_sector(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with MappedCluster(7) as sim:
            repaired, _, (source, *_), names = await one_object(sim)
            volume, offset, _ = source.service._fragments.find(names[0]).extent
            inode, sector, pread = source.disk._file(volume_path(volume)), offset + 50_000, SimFile.pread

            def bad(file: SimFile, length: int, at: int) -> bytes:
                if file._inode is inode and at <= sector < at + length:
                    raise OSError(errno.EIO, "bad sector")
                return pread(file, length, at)

            monkeypatch.setattr(SimFile, "pread", bad)
            monkeypatch.setattr(SimFile, "is_cached", lambda *_: False)
            monkeypatch.setattr(SimFile, "cache", lambda *_: False)
            await layouts.drain(sim, source)
            await repaired.until(lambda survey: is_full(survey) and survey.nodes[source.service.id].needed == 0)

    run(main, 7)
