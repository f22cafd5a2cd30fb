"""What is acknowledged is stored as INV-5 says: every shard on a node of its own, and what is missing on a list."""

from __future__ import annotations

import asyncio
import gc
import random
import weakref
from array import array
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Any

import pytest
from msgspec.structs import replace

from objstore.codec.windows import Outgoing
from objstore.engine import scattering, writing
from objstore.engine.peers import Peers
from objstore.model.errors import IncompleteBody, ObjstoreError, Overloaded, Unreachable
from objstore.model.ids import NodeId
from objstore.model.limits import MIB
from objstore.model.manifest import BlobRef
from objstore.node.streams import IDLE_S
from objstore.placement.topology import Topology
from objstore.ports import Buffer, Payload
from objstore.wire.messages import FragLocate, FragLocated, FragPut, FragWrite, Reply
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.runner import small_sizes
from tests.sim.seeds import first_of
from tests.unit.repair.rig import body

DATA = 4  # shards, of 6: no segment is acknowledged with less than one more


async def shards_of(peers: Peers, blob: BlobRef, segment: int) -> dict[NodeId, list[int]]:
    """By node, on all that are up."""
    found: dict[NodeId, list[int]] = {}
    for node in peers.live():
        with suppress(Unreachable):  # its lease outlasts it
            located, _ = await peers.call(node, FragLocate(blob.id, segment))
            assert isinstance(located, FragLocated)
            found[node] = list(located.shards)
    return found


@pytest.mark.parametrize("left", [6, 5, 4])
@pytest.mark.parametrize("size", [300_000, 3_000_000, 9_000_000])
@pytest.mark.parametrize("wait_s", [0.0, 6.0])
def test_no_node_has_two_shards_of_a_segment_when_it_is_acknowledged(left: int, size: int, wait_s: float) -> None:
    """A shard that fails is offered to another node; were that one of those that hold one already, the loss of a single
    node would cost two shards, and m losses more than the code can bear."""

    async def main() -> None:
        async with SimCluster(3, nodes=6, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            sim.loop.kill("repairer1")  # nobody corrects it afterwards
            for machine in sim.machines[left:]:
                sim.kill(machine)
            await asyncio.sleep(wait_s)  # they are known to be down, or not yet
            if left <= DATA:
                with pytest.raises(ObjstoreError):
                    await engine.put_object("b", "k", body(bytes(size)), size, {})
                return
            info = await engine.put_object("b", "k", body(bytes(size)), size, {})
            for blob in info.blobs:
                for segment in range(blob.segments):
                    found = await shards_of(engine.peers, blob, segment)
                    assert all(len(shards) <= 1 for shards in found.values()), found
                    assert len({shard for shards in found.values() for shard in shards}) > DATA

    run(main, 3)


@pytest.mark.parametrize("size", first_of(1, [300_000, 9_000_000]))
@pytest.mark.parametrize("wait_s", [0.0, 6.0])
def test_what_is_handed_off_survives_the_loss_of_a_zone_and_lies_where_it_will_be_at_home(
    size: int, wait_s: float
) -> None:
    async def main() -> None:
        async with SimCluster(3, nodes=9, zones=3, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            sim.loop.kill("repairer1")
            now = engine.peers.topology
            [dead] = [node.id for node in now.map.nodes if node.name == sim.machines[0].name]
            later = Topology(replace(now.map, current=replace(now.map.current, out=(dead,))))
            sim.kill(sim.machines[0])
            await asyncio.sleep(wait_s)  # it is known to be down, or not yet
            handed_off = 0
            for number in range(10):
                [blob] = (await engine.put_object("b", f"k{number}", body(bytes(size)), size, {})).blobs
                partition = now.partition_of_blob(blob.id, 0)
                found = {node: shards for node, shards in (await shards_of(engine.peers, blob, 0)).items() if shards}
                assert Counter(now.node(node).zone for node in found) == {"z1": 2, "z2": 2, "z3": 2}
                assert found == {node: [shard] for shard, node in enumerate(later.data_owners(partition))}
                handed_off += dead in now.data_owners(partition)
            assert handed_off

    run(main, 3)


@pytest.mark.parametrize("seed", range(3))
def test_what_an_acknowledged_blob_lacks_is_on_its_list(seed: int) -> None:
    """Of every segment, not only of the last: repair goes by that list, and what is not on it stays missing."""

    async def main() -> None:
        async with SimCluster(seed, nodes=6, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            sim.loop.kill("repairer1")
            sim.kill(sim.machines[seed])
            size = 700_000
            info = await engine.put_object("b", "k", body(bytes(size)), size, {})
            for blob in info.blobs:
                assert blob.segments > 1
                missing = set()
                for segment in range(blob.segments):
                    found = await shards_of(engine.peers, blob, segment)
                    there = {shard for shards in found.values() for shard in shards}
                    missing |= {(segment, shard) for shard in range(blob.k + blob.m) if shard not in there}
                assert set(blob.absent) == missing and missing

    with small_sizes():
        run(main, seed)


def test_a_client_may_take_longer_for_a_window_than_a_node_keeps_a_silent_stream() -> None:
    data = random.Random(1).randbytes(9_000_000)

    async def slowly() -> AsyncIterator[bytes]:
        for at in range(0, len(data), 1_000_000):
            await asyncio.sleep(IDLE_S / 3 if at < 5_000_000 else 0)
            yield data[at : at + 1_000_000]

    async def main() -> None:
        async with SimCluster(5, nodes=6, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", slowly(), len(data), {})
            assert not info.blobs[0].absent
            assert b"".join([piece async for piece in engine.read(info, 0, len(data))]) == data

    run(main, 5)


@pytest.mark.parametrize(
    ("writers", "pause_s", "widths"), [(1, 0.0, [4, 16, 2]), (1, 0.1, [4] * 5 + [2]), (3, 0.01, [4, 6, 6, 6] * 3)]
)
def test_windows_are_wide_only_for_few_clients_that_are_quick(
    writers: int, pause_s: float, widths: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Memory, and the time for which a node is waited for, grow with them."""
    monkeypatch.setattr(writing, "WIDE_BYTES", 16 * MIB)
    seen: list[int] = []
    add = scattering.SegmentWriter.add

    async def noting(self: scattering.SegmentWriter, windows: Outgoing, digest: Any) -> None:
        seen.append(windows.size // MIB)
        await add(self, windows, digest)

    monkeypatch.setattr(scattering.SegmentWriter, "add", noting)

    async def chunks() -> AsyncIterator[bytes]:
        for _ in range(22):
            await asyncio.sleep(pause_s)
            yield bytes(MIB)

    async def main() -> None:
        async with SimCluster(6, nodes=6, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            await asyncio.gather(*(engine.put_object("b", f"k{n}", chunks(), 22 * MIB, {}) for n in range(writers)))

    run(main, 6)
    assert sorted(seen) == sorted(widths)


Windows = list[weakref.ref["array[int]"]]


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> Iterator[Windows]:
    """All that are made. They may be slots of an arena, which are few; and a gateway seldom looks for cycles."""
    made: Windows = []

    def buffer_for(self: Peers, node: NodeId | None, length: int, offset: int) -> memoryview:
        made.append(weakref.ref(memory := array("B", bytes(length))))
        return memoryview(memory)

    monkeypatch.setattr(Peers, "buffer_for", buffer_for)
    gc.disable()
    yield made
    gc.enable()


@pytest.mark.parametrize("size", [MIB, 9 * MIB])
def test_no_window_outlives_a_write_of_which_a_shard_was_refused(size: int, windows: Windows) -> None:
    async def refusing(request: Any, payload: Buffer) -> tuple[Reply, Payload]:
        raise Overloaded("not now")

    async def main() -> None:
        async with SimCluster(7, nodes=6, repairer_count=1) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            service = sim.machines[0].service
            assert service is not None
            del service._quick[FragPut]
            service._handlers |= {FragPut: refusing, FragWrite: refusing}
            info = await engine.put_object("b", "k", body(bytes(size)), size, {})
            await asyncio.sleep(30)
            assert info.blobs[0].absent and windows and not any(window() is not None for window in windows)

    run(main, 7)


@pytest.mark.parametrize("sent", [5 * MIB, 20 * MIB])
def test_no_window_outlives_a_write_whose_body_broke(sent: int, windows: Windows) -> None:
    async def breaking() -> AsyncIterator[bytes]:
        yield bytes(sent)
        raise ConnectionResetError

    async def main() -> None:
        async with SimCluster(7, nodes=6, repairer_count=1) as sim:
            await sim.engines[0].create_bucket("b")
            with suppress(ConnectionResetError):
                await sim.engines[0].put_object("b", "k", breaking(), 40 * MIB, {})
            await asyncio.sleep(30)
            assert windows and not any(window() is not None for window in windows)

    run(main, 7)


def open_streams(sim: SimCluster) -> int:
    return sum(len(machine.service._streams) for machine in sim.machines if machine.service)


def test_an_upload_that_ends_while_its_streams_open_leaves_none() -> None:
    """Each has the room of its whole shard: some dozens would fill small nodes for minutes."""

    async def breaking(after_s: float) -> AsyncIterator[bytes]:
        await asyncio.sleep(after_s)
        yield b""

    async def main() -> None:
        async with SimCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")
            for ms in (0, 0.5, 1, 2, 4, 8, 50):
                with pytest.raises(IncompleteBody):
                    await sim.engines[0].put_object("b", "k", breaking(ms / 1000), 64 * MIB, {})
                await asyncio.sleep(1)
                assert not open_streams(sim), ms

    run(main, 3)


def test_a_stream_that_a_write_went_on_without_is_ended() -> None:
    async def main() -> None:
        async with SimCluster(3, nodes=6) as sim:
            await sim.engines[0].create_bucket("b")

            async def pieces() -> AsyncIterator[bytes]:
                await asyncio.sleep(0.05)
                sim.pause(sim.machines[0])
                sim.loop.call_later(1.0, sim.resume, sim.machines[0])
                yield bytes(12 * MIB)

            await sim.engines[0].put_object("b", "k", pieces(), 12 * MIB, {})
            await asyncio.sleep(5)
            assert not open_streams(sim)

    run(main, 3)
