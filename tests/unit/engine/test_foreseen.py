"""Blobs that are fetched ahead: few in vain, within bounds, and no read is the worse for one that fails."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import pytest

from objstore.engine import foreseen
from objstore.engine.foreseen import WINDOW_MAX, WINDOW_MIN, Foreseen, Run, _Fetch
from objstore.engine.gathering import HEDGE_S, SegmentSource
from objstore.engine.reading import BlobReader
from objstore.model.errors import NotFound
from objstore.model.manifest import BlobRef
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

COUNT = 100


class Rig:
    """Blobs of 1 to COUNT bytes, all foreseen. `fetched` ahead, and `gathered`: by their numbers."""

    def __init__(self, sim: SimCluster, blobs: list[BlobRef], datas: list[bytes]) -> None:
        self.blobs, self.datas = blobs, datas
        self.peers = sim.engines[0].peers
        self.reader = BlobReader(self.peers, 1 << 20)
        self.reader.foresee(Run(), blobs)
        self.fetched: list[int] = []
        self.gathered: list[int] = []

    async def read(self, numbers: Iterable[int], skipped: int = 0, left: int = 0) -> None:
        for number in numbers:
            wanted = self.datas[number][skipped : number + 1 - left]
            pieces = [piece async for piece in self.reader.read((self.blobs[number],), skipped, len(wanted))]
            assert all(pieces) and b"".join(pieces) == wanted


Scene = Callable[[Rig], Awaitable[None]]
Play = Callable[[Scene], None]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Play:
    monkeypatch.setattr("objstore.model.limits.CELL_SIZE", getattr(request, "param", 4096))
    monkeypatch.setattr("objstore.model.limits.INLINE_SIZE_MAX", 0)
    ask, read = Foreseen._ask, SegmentSource.read

    async def main(scene: Scene) -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, datas = sim.engines[0], [sim.random.randbytes(number + 1) for number in range(COUNT)]
            await engine.create_bucket("b")
            infos = await asyncio.gather(*[engine.put_object("b", one.hex(), body(one), len(one), {}) for one in datas])
            rig = Rig(sim, [info.blobs[0] for info in infos], datas)

            def asked(self: Foreseen, blob: BlobRef, *rest: Any) -> None:
                rig.fetched.append(blob.size - 1)
                ask(self, blob, *rest)

            def gathered(self: SegmentSource, *rest: Any) -> Any:
                rig.gathered.append(self.ref.size - 1)
                return read(self, *rest)

            monkeypatch.setattr(Foreseen, "_ask", asked)
            monkeypatch.setattr(SegmentSource, "read", gathered)
            await scene(rig)
            await rig.reader.close()

    return lambda scene: run(lambda: main(scene), 1)


@pytest.mark.parametrize("connections", [1, 8])
def test_each_comes_from_nodes_once_until_the_cache_has_it(play: Play, connections: int) -> None:
    async def scene(rig: Rig) -> None:
        for _ in range(3):
            await asyncio.gather(*map(rig.read, [iter(range(COUNT))] * connections))
            rig.reader.foresee(Run(), rig.blobs)
        assert len(rig.gathered) <= 2 * WINDOW_MIN and sorted(rig.gathered + rig.fetched) == sorted([*range(COUNT)] * 2)
        assert rig.reader.sources["nodes"] == 2 * rig.reader.sources["cache"] == COUNT * (COUNT + 1)

    play(scene)


def test_nothing_is_fetched_for_who_passes_over_many_or_takes_ranges(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read(number for number in range(50) if number % 3)
        await rig.read(range(50, 75), skipped=1)
        await rig.read(range(75, COUNT), left=1)
        assert not rig.fetched

    play(scene)


def test_what_nobody_takes_is_little_and_goes(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read(range(40))
        assert 50 < max(rig.fetched) < 40 + WINDOW_MAX
        await asyncio.sleep(foreseen.KEEP_S + 0.1)
        monkeypatch.setattr(foreseen, "FETCHES_MAX", 5)
        rig.fetched.clear()
        await asyncio.gather(*map(rig.read, [iter(range(40, COUNT))] * COUNT))
        assert 40 in rig.gathered and len(rig.fetched) == 5, "also what readers wait for takes room"

    play(scene)


@pytest.mark.parametrize("fault", ["wrong", "missing", "never", "slow"])
def test_where_a_shard_does_not_come_well_fewer_are_fetched(
    play: Play, fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    told = _Fetch.told

    def faulty(fetch: _Fetch, fragment: Any, node: Any, reply: Any, payload: bytes) -> None:
        if fragment.shard != 1 or fetch.shape.length <= 40:
            told(fetch, fragment, node, reply, payload)
        elif fault == "wrong":
            told(fetch, fragment, node, reply, bytes([payload[0] ^ 1]) + payload[1:])
        elif fault == "missing":
            told(fetch, fragment, node, NotFound("planted"), b"")
        elif fault == "slow":
            asyncio.get_running_loop().call_later(2 * foreseen.QUEUE_S, told, fetch, fragment, node, reply, payload)

    async def scene(rig: Rig) -> None:
        monkeypatch.setattr(_Fetch, "told", faulty)
        now = asyncio.get_running_loop().time
        began = now()
        await rig.read(range(75))
        assert max(rig.fetched) < 90 and now() - began < 5 * HEDGE_S
        assert fault == "slow" or rig.gathered[WINDOW_MIN:] == [*range(40, 75)]

    play(scene)


@pytest.mark.parametrize("why", ["down", "slow", "straggler"])
def test_nodes_that_reads_go_round_are_not_asked(play: Play, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(rig: Rig) -> None:
        topology = rig.peers.topology
        node = topology.node_ids[0]
        if why == "down":
            monkeypatch.setattr(rig.peers, "are_up", lambda nodes: tuple(one != node for one in nodes))
        elif why == "straggler":
            monkeypatch.setattr(rig.peers.stragglers.reads, "left_out", lambda now: [node])
        else:
            monkeypatch.setattr(rig.peers.probes, "slow", lambda: [node])
        await rig.read(range(COUNT))
        owners = [topology.data_owners(topology.partition_of_blob(blob.id, 0))[: blob.k] for blob in rig.blobs]
        assert rig.fetched == [number for number in range(WINDOW_MIN, COUNT) if node not in owners[number]] != []

    play(scene)


def test_a_slow_node_is_found_out_by_fetches_alone(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(foreseen, "WINDOW_MAX", 8)
    told = _Fetch.told

    async def scene(rig: Rig) -> None:
        loop, slow = asyncio.get_running_loop(), rig.peers.topology.node_ids[0]
        monkeypatch.setattr(_Fetch, "told", lambda *all: loop.call_later(0.03 * (all[2] == slow), told, *all))
        await rig.read(range(60))
        assert rig.peers.stragglers.reads.left_out(loop.time()) == [slow]

    play(scene)


def test_nothing_is_fetched_while_reads_wait_in_line(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        rig.peers.admission.waiting["large_reads"] = 1
        await rig.read(range(20))
        assert not rig.fetched

    play(scene)


def test_one_read_far_ahead_does_not_end_a_run(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read([COUNT - 1, *range(50)])
        assert len(rig.gathered) == 1 + WINDOW_MIN

    play(scene)


@pytest.mark.parametrize("play", [10], indirect=True)
def test_blobs_of_several_stripes_are_gathered(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read(range(COUNT))
        assert rig.fetched == [*range(WINDOW_MIN, 10 * rig.blobs[0].k)]

    play(scene)


def test_next_to_nothing_is_fetched_for_who_reads_at_random(play: Play) -> None:
    async def scene(rig: Rig) -> None:
        await rig.read(random.Random(1).sample(range(COUNT), COUNT // 2))
        assert len(rig.fetched) <= 2 * WINDOW_MIN

    play(scene)
