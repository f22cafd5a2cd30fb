"""Scans: whom they wait for, and how many rounds deleted keys take."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from objstore.engine import listing
from objstore.engine.listing import _Asking
from objstore.engine.pages import agreed_pages
from objstore.engine.probes import Probes
from objstore.engine.stragglers import ByWork
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import Space
from objstore.wire.messages import RegScan, RegStale
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.rig import body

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
        assert await asking.run(began + 5.0) is None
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
