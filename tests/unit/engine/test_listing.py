"""Scans: whom they wait for, and how many rounds deleted keys take, and those that a replica has missed."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from objstore.engine import listing
from objstore.engine.listing import _Asking
from objstore.engine.pages import agreed_pages
from objstore.engine.probes import LACKING_S, Probes
from objstore.engine.registers import Registers
from objstore.engine.stragglers import ByWork
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import RegisterKey, Space, Value
from objstore.wire.messages import RegScan, RegStale
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.rig import MappedCluster, body

OWNERS = tuple(NodeId(f"n{i}") for i in range(5))
REQUEST = RegScan(1, 2, BucketId(bytes(16)), Space.OBJECT, b"", b"", 100)


class Fenced:
    """Peers that all know a newer layout, but those who say nothing."""

    def __init__(self, silent: set[NodeId]) -> None:
        self._silent = silent
        self.probes = Probes(print, tuple, ByWork())  # of nobody

    def is_hopeless(self, sets: object, tried_s: float) -> bool:
        return False

    def is_up(self, node: NodeId) -> bool:
        return True

    async def call(self, node: NodeId, request: Any) -> tuple[RegStale, bytes]:
        if node in self._silent:
            await asyncio.sleep(1000)
        return RegStale(3), b""


@pytest.mark.parametrize("silent", [*({node} for node in OWNERS), {OWNERS[0], OWNERS[1]}])
def test_who_is_silent_is_not_waited_for_when_the_others_know_a_newer_layout(silent: set[NodeId]) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        asking = _Asking(Fenced(silent), (OWNERS,), REQUEST)  # type: ignore[arg-type]
        assert not await asking.run(began + 5.0)
        assert asking.stale and loop.time() - began < 0.5

    run(main, 1)


@pytest.mark.parametrize("how", first_of(1, ["agreed", "compared", "cut"]))
def test_a_list_passes_many_tombstones_in_few_rounds(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = 0

    async def counted(*arguments: Any) -> dict[int, Any]:
        nonlocal rounds
        rounds += 1
        return await agreed_pages(*arguments) if how != "compared" else {}

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, keys = sim.engines[0], [f"{number:0{500 if how == 'cut' else 3}}" for number in range(500)]
            await engine.create_bucket("b")
            await asyncio.gather(*[engine.put_object("b", key, body(b""), 0, {}) for key in keys])
            await asyncio.gather(*[engine.delete_object("b", key) for key in keys[:-5]])
            monkeypatch.setattr(listing, "agreed_pages", counted)
            monkeypatch.setattr(listing, "PAGE_MIN", 1)
            assert (await engine.list_objects("b", limit=3)).keys == keys[-5:-2]

    run(main, 1)
    assert rounds < 12


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("away", first_of(2, range(6)))
def test_what_a_replica_has_missed_is_settled_by_the_pages_of_the_others(
    away: int, hangs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """To read each such name would take a hundred times as long. `hangs`: another replica does."""
    read, asked = Registers.read, list[RegisterKey]()

    async def counted(self: Registers, key: RegisterKey, *, with_data: bool = False) -> Value:
        asked.extend([key] * (key.space is Space.OBJECT))
        return await read(self, key, with_data=with_data)

    async def main() -> None:
        async with MappedCluster(1, nodes=6) as sim:
            (writer, reader), keys = sim.engines, [f"{number:03}" for number in range(120)]
            await writer.create_bucket("b")
            await asyncio.gather(*[writer.put_object("b", key, body(b""), 0, {}) for key in keys[:40]])
            sim.kill(sim.machines[away])
            await asyncio.gather(*[writer.put_object("b", key, body(b""), 0, {}) for key in keys[40:]])
            await asyncio.gather(*[writer.delete_object("b", key) for key in keys[:20]])
            await sim.start_node(sim.machines[away])
            await asyncio.sleep(3)
            monkeypatch.setattr(Registers, "read", counted)
            if hangs:
                sim.pause(sim.machines[away - 1])
            began = sim.loop.time()
            for start in range(10):
                assert (await reader.list_objects("b", after=keys[start])).keys == keys[20:]
            assert sim.loop.time() - began < 3 and not asked
            if not hangs:
                probes, service = reader.registers._peers.probes, sim.machines[away].service
                assert service is not None and probes.behind() == [service.id], "so it is asked last"
                await asyncio.sleep(LACKING_S)
                assert not probes.behind()

    monkeypatch.setattr(listing, "DISPUTED_MAX", 0)  # partitions are small here
    run(main, 1)
