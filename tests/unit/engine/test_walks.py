"""Who reads objects in the order of their keys finds most of them read already; for others nothing is read in vain."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import pytest

from objstore.engine import walks
from objstore.engine.batching import ReadBatches
from objstore.engine.listing import BucketScan
from objstore.engine.registers import Registers
from objstore.engine.types import ObjectInfo
from objstore.model.errors import NoSuchKey, QuorumLost
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

KEYS = [f"k{number:03d}" for number in range(400)]
BLOCK = 16


class Reader:
    """At the first gateway; the second one has written. `ahead`: the keys that were read so."""

    def __init__(self, sim: SimCluster, ahead: list[str]) -> None:
        self.engine, self.other = sim.engines
        self.ahead = ahead
        self.waits = 0

    async def read(self, key: str) -> bytes:
        """As a gateway does."""
        await asyncio.sleep(0.005)
        info, _ = self.engine.watch("b", key) or (None, None)
        if not isinstance(info, ObjectInfo):
            self.waits += 1
            info = await self.engine.head_object("b", key)
        return b"".join([piece async for piece in self.engine.read(info, 0, info.size)])

    async def walk(self, keys: Iterable[str]) -> None:
        for key in keys:
            assert await self.read(key) == key.encode()


Play = Callable[..., None]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Play:
    for name, smaller in {"BLOCK": BLOCK, "DENSE": 7, "AMONG": 32, "BLOCKS_MAX": 40}.items():
        monkeypatch.setattr(walks, name, smaller)
    ahead: list[str] = []
    read_ahead = Registers.read_ahead

    def noted(self: Registers, keys: Any) -> Awaitable[bool]:
        ahead.extend(key.name.decode() for key in keys)
        return read_ahead(self, keys)

    monkeypatch.setattr(Registers, "read_ahead", noted)

    async def main(scene: Callable[[Reader], Awaitable[None]], has_boards: bool) -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards(missed=0 if has_boards else 1)) as sim:
            reader = Reader(sim, ahead)
            await reader.other.create_bucket("b")
            await asyncio.gather(*[reader.other.put_object("b", key, body(key.encode()), 4, {}) for key in KEYS])
            await scene(reader)

    return lambda scene, has_boards=True: run(lambda: main(scene, has_boards), 1)


@pytest.mark.parametrize("room", [1 << 20, 120_000])
def test_a_walk_waits_only_at_its_beginning(play: Play, room: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also where there is no room for all copies."""
    monkeypatch.setattr("objstore.engine.vouching.BYTES_MAX", room)
    monkeypatch.setattr(walks, "LEAD_MAX", 1)

    async def scene(reader: Reader) -> None:
        await reader.walk(KEYS)
        assert reader.waits < 60 and len(reader.ahead) == len(set(reader.ahead))

    play(scene)


def test_two_walks_by_several_connections_each(play: Play) -> None:
    async def scene(reader: Reader) -> None:
        await asyncio.gather(*map(reader.walk, [iter(KEYS[:200]), iter(KEYS[200:])] * 2))
        assert reader.waits < 100

    play(scene)


def test_what_is_changed_after_it_was_read_ahead_shows(play: Play) -> None:
    async def scene(reader: Reader) -> None:
        await reader.walk(KEYS[:200])
        assert KEYS[201] in reader.ahead and reader.ahead[-1] < KEYS[200 + (walks.LEAD_MAX + 1) * BLOCK]
        await reader.other.put_object("b", KEYS[200], body(b"new"), 3, {})
        await reader.other.delete_object("b", KEYS[201])
        assert await reader.read(KEYS[200]) == b"new"
        with pytest.raises(NoSuchKey):
            await reader.read(KEYS[201])

    play(scene)


@pytest.mark.parametrize("why", ["at random", "few", "no boards", "large"])
def test_nothing_is_read_ahead(play: Play, why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if why == "large":
        monkeypatch.setattr(walks, "SIZE_MAX", 3)

    async def scene(reader: Reader) -> None:
        await reader.walk({"at random": random.Random(1).sample(KEYS, 300), "few": KEYS[::3]}.get(why, KEYS[:150]))
        assert not reader.ahead

    play(scene, has_boards=why != "no boards")


@pytest.mark.parametrize("lasts_s", [0.1, 1000])
def test_a_probe_that_fails_or_hangs_is_not_made_again_soon(
    play: Play, lasts_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    probes: list[BucketScan] = []

    async def failing(scan: BucketScan) -> None:
        probes.append(scan)
        await asyncio.sleep(lasts_s)
        raise QuorumLost("planted")

    async def scene(reader: Reader) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(BucketScan, "next", failing)
            await reader.walk(KEYS[:200])
        assert len(probes) == 1
        await asyncio.sleep(walks.SCAN_S_MAX / walks.PROBING_SHARE)
        await reader.walk(KEYS[200:])
        assert reader.ahead

    play(scene)


def test_nodes_that_are_late_are_not_asked_for_more(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(reader: Reader) -> None:
        await reader.walk(KEYS[:120])
        before = len(reader.ahead)
        monkeypatch.setattr(walks, "PAUSE_S", 100)  # all reads are slow from here on
        monkeypatch.setattr(ReadBatches, "_told", lambda *_: None)
        await reader.walk(KEYS[120:])
        assert 0 < len(reader.ahead) - before <= BLOCK

    play(scene)


def test_a_walk_that_is_of_no_use_is_given_up(play: Play, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scene(reader: Reader) -> None:
        monkeypatch.setattr("objstore.register.copies.Copies.keep", lambda *_, **__: None)
        await reader.walk(KEYS)
        assert 0 < len(reader.ahead) < len(KEYS) // 2

    play(scene)
