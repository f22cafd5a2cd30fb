"""A read goes round a node that hangs, and leaves nothing with it; where all are slow it asks no more of them."""

from __future__ import annotations

import asyncio
import gc
import weakref
from array import array
from typing import Any

import pytest

from objstore.codec.windows import open_window
from objstore.engine import gathering
from objstore.model.errors import QuorumLost
from objstore.model.limits import OPERATION_TIMEOUT_S
from objstore.wire.messages import FragRead
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.engine.test_admission import nodes_of, slow_down
from tests.unit.repair.rig import body, get


@pytest.mark.parametrize("shard", range(4))
def test_no_cell_outlives_a_read_for_which_a_node_is_late(shard: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """They may be slots of an arena, which are few; and a gateway seldom looks for cycles."""
    windows: list[weakref.ref[array[int]]] = []

    def watched(fragment: Any, shape: Any, stripes: range, window: bytes) -> list[memoryview]:
        windows.append(weakref.ref(memory := array("B", bytes(window))))
        return open_window(fragment, shape, stripes, memoryview(memory))

    monkeypatch.setattr(gathering, "open_window", watched)

    async def main() -> None:
        async with SimCluster(5, nodes=6, repairer_count=1) as sim:
            engine, data = sim.engines[0], sim.random.randbytes(300_000)
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", body(data), len(data), {})
            topology, loop = engine.peers.topology, asyncio.get_running_loop()
            owner = topology.data_owners(topology.partition_of_blob(info.blobs[0].id, 0))[shard]
            [late] = [machine for machine in sim.machines if machine.service and machine.service.id == owner]
            sim.pause(late)
            began = loop.time()
            gc.disable()
            try:
                assert b"".join([bytes(piece) async for piece in engine.read(info, 0, len(data), None)]) == data
                assert gathering.HEDGE_S <= loop.time() - began < 2 * gathering.HEDGE_S
                await asyncio.sleep(0.1)
                assert len(windows) == 4 and not any(window() is not None for window in windows)
            finally:
                gc.enable()
                sim.resume(late)

    run(main, 5)


def test_shards_that_queue_are_not_waited_for_where_they_would_be_too_few(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gathering, "READ_TIMEOUT_S", 24.0)  # as on a full network

    async def main() -> None:
        async with SimCluster(5, nodes=8, repairer_count=1) as sim:
            engine, data = sim.engines[0], sim.random.randbytes(300_000)
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", body(data), len(data), {})
            topology, loop = engine.peers.topology, asyncio.get_running_loop()
            owners = topology.data_owners(topology.partition_of_blob(info.blobs[0].id, 0))
            for node in nodes_of(sim):
                slow_down(node, 20.0)
            for machine in [one for one in sim.machines if one.service and one.service.id in owners[:3]]:
                sim.kill(machine)
            began = loop.time()
            with pytest.raises(QuorumLost):
                await anext(engine.read(info, 0, len(data), None))
            assert loop.time() - began < OPERATION_TIMEOUT_S + 1

    run(main, 5)


@pytest.mark.parametrize("slow", ["one", "all"])
def test_slow_nodes_make_no_more_shards_be_read(slow: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(5, nodes=6, repairer_count=1) as sim:
            engine, data, loop = sim.engines[0], sim.random.randbytes(300_000), asyncio.get_running_loop()
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", body(data), len(data), {})
            sim.loop.kill("repairer1")
            topology, send, asked = engine.peers.topology, engine.peers.send, list[bool]()
            first = topology.data_owners(topology.partition_of_blob(info.blobs[0].id, 0))[0]
            for node in nodes_of(sim):
                if slow == "all" or node.id == first:
                    slow_down(node, 3.0 if slow == "one" else 0.5 if node.id == first else 0.2)

            def counted(node: Any, request: Any, *rest: Any, **options: Any) -> None:
                asked.append(isinstance(request, FragRead))
                send(node, request, *rest, **options)

            for _ in range(1 if slow == "one" else 8):
                await get(engine, "b", "k")
                await asyncio.sleep(0 if slow == "one" else 1)
            monkeypatch.setattr(engine.peers, "send", counted)
            began = loop.time()
            assert await get(engine, "b", "k") == data and sum(asked) == 4
            assert slow == "all" or loop.time() - began < gathering.HEDGE_S

    run(main, 5)


def test_range_reads_do_not_get_used_to_a_slow_node() -> None:
    async def main() -> None:
        async with SimCluster(5, nodes=6, repairer_count=1) as sim:
            engine, data, loop = sim.engines[0], sim.random.randbytes(300_000), asyncio.get_running_loop()
            await engine.create_bucket("b")
            info = await engine.put_object("b", "k", body(data), len(data), {})
            topology = engine.peers.topology
            first = topology.data_owners(topology.partition_of_blob(info.blobs[0].id, 0))[0]
            slow_down(next(node for node in nodes_of(sim) if node.id == first), 0.5)
            for _ in range(10):
                began = loop.time()
                assert [bytes(piece) async for piece in engine.read(info, 0, 10, None)] == [data[:10]]
                assert loop.time() - began < 2 * gathering.HEDGE_S

    run(main, 5)
