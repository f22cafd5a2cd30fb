"""The scrub on a whole node: it finds what rotted without being asked, and nothing else."""

from __future__ import annotations

import asyncio
import errno

import pytest

from objstore.model.errors import Unavailable
from objstore.model.manifest import FragmentId
from objstore.model.scrubbing import ScrubControl, ScrubFound, ScrubMode
from objstore.node import index
from objstore.node.scrub_place import FILE
from objstore.node.scrub_sources import Fragments
from objstore.node.service import NodeService
from objstore.node.volumes import padded
from objstore.wire.messages import FragDelete, FragPut, FragRead, FragVerify, RegChanges
from tests.sim.loop import run
from tests.unit.node.rig import Rig, ask, blob_in, whole, with_node
from tests.unit.node.test_scrub import ROOM


class Stock:
    """A node with some fragments."""

    def __init__(self, rig: Rig, node: NodeService, count: int) -> None:
        self.rig, self.node = rig, node
        blob = blob_in(5)
        self.names = [FragmentId(blob, 0, shard).pack() for shard in range(count)]

    async def fill(self) -> None:
        await asyncio.sleep(1)  # the first round, of nothing, is over
        for name in self.names:
            await ask(self.node, FragPut(5, name), whole(FragmentId.unpack(name)))

    def extent(self, number: int) -> index.Extent:
        held = self.rig.held(self.names[number])
        assert held is not None
        return held.extent

    async def scrubbed(self, mode: ScrubMode = "full", start: int = 9) -> ScrubFound:
        before = self.node.report().scrub
        self.node.steer_scrub(ScrubControl(start=start, mode=mode, rate=ROOM))
        while self.node.report().scrub.obeyed != start:
            self.rig.clock.now += 1
            await asyncio.sleep(1)
        after = self.node.report().scrub.found_ever
        pairs = zip(_numbers(after), _numbers(before.found_ever), strict=True)
        return ScrubFound(*(late - early for late, early in pairs))


def _numbers(found: ScrubFound) -> tuple[int, int, int, int]:
    return found.corrupt, found.misplaced, found.missing, found.records


def _spoil(stock: Stock, kind: str) -> None:
    disk, extent = stock.rig.sim_disk, stock.extent(1)
    file = disk.open("volumes/00000001.vol")
    if kind == "corrupt":
        disk.flip("volumes/00000001.vol", extent.offset + extent.length - 30)
    elif kind == "misplaced":
        other = stock.extent(2)
        file.pwrite(file.pread(extent.length, other.offset), extent.offset)
    elif kind == "missing":
        file.punch(extent.offset, padded(extent.length))


@pytest.mark.parametrize(
    ("kind", "found"),
    [
        ("none", ScrubFound()),
        ("corrupt", ScrubFound(corrupt=1)),
        ("misplaced", ScrubFound(misplaced=1)),
        ("missing", ScrubFound(missing=1)),
    ],
)
@pytest.mark.parametrize("mode", ["full", "quick"])
def test_each_kind_of_damage_is_found_and_nothing_else(kind: str, found: ScrubFound, mode: ScrubMode) -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(scrub_rate=1 << 20)
        stock = Stock(rig, node, 3)
        await stock.fill()
        _spoil(stock, kind)
        unseen = mode == "quick" and kind == "corrupt"  # a quick round reads headers
        expected = ScrubFound() if unseen else found
        assert await stock.scrubbed(mode) == expected
        left = rig.held(stock.names[1])
        assert (left is None) == (expected.total == 1)
        assert node.stats().fragments == 3 - expected.total
        assert node.report().damaged == expected.total
        assert rig.sim_disk.uncached > 0, "it asked for what is on the medium"
        await node.close()

    run(main, 20)


def test_a_round_that_is_begun_anew_in_the_middle_leaves_no_fragment_out() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(scrub_rate=1)
        stock = Stock(rig, node, 3)
        await stock.fill()
        assert node._scrub is not None
        (source,) = (one for one in node._scrub._sources if isinstance(one, Fragments))
        first, second, third = sorted(stock.names)
        steps = [await source.step(at, "full") for at in (b"", first, second, b"")]
        assert [step.at for step in steps if step] == [first, second, third, first]
        await node.close()

    run(main, 21)


def test_it_gives_way_to_repair_and_not_to_the_survey() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(scrub_rate=1)
        stock = Stock(rig, node, 1)
        await stock.fill()
        assert node._scrub is not None
        before = node._scrub._calls()
        await ask(node, RegChanges(0, backfill=True))
        assert node._scrub._calls() == before
        await ask(node, FragRead(stock.names[0], 0, 1, backfill=True))
        assert node._scrub._calls() > before
        await node.close()

    run(main, 21)


def test_damage_counts_until_the_fragment_is_made_anew_or_not_needed_any_more() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open(scrub_rate=1 << 20)
        stock = Stock(rig, node, 3)
        await stock.fill()
        for number in (0, 1):
            rig.sim_disk.flip("volumes/00000001.vol", stock.extent(number).offset + 5000)
        assert (await stock.scrubbed()).corrupt == 2
        assert node.report().damaged == 2 and node.report().damaged_ms == rig.clock.wall_ms()
        await node.close()
        node = stock.node = await rig.open(scrub_rate=1 << 20)
        assert node.report().damaged == 2, "a restart forgets nothing"
        await ask(node, FragPut(5, stock.names[0]), whole(FragmentId.unpack(stock.names[0])))
        assert node.report().damaged == 1
        await ask(node, FragDelete(5, stock.names[1]))
        assert node.report().damaged == 0
        await ask(node, FragVerify(stock.names[0]))
        await node.close()

    run(main, 21)


def test_a_node_that_is_configured_not_to_scrub_says_so_and_does_not() -> None:
    async def main() -> None:
        rig = Rig()
        node = await rig.open()
        node.steer_scrub(ScrubControl(start=1))
        await asyncio.sleep(5)
        assert node.report().scrub.state == "off" and not rig.disk.exists(FILE)
        await node.close()

    run(main, 22)


def test_volumes_that_may_not_be_opened_are_not_taken_for_damaged(monkeypatch: pytest.MonkeyPatch) -> None:
    def denied(number: int) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    async def test(rig: Rig, node: NodeService) -> None:
        name = FragmentId(blob_in(3), 0, 0)
        await ask(node, FragPut(3, name.pack()), whole(name))
        with monkeypatch.context() as patch, pytest.raises(Unavailable, match="may not read"):
            patch.setattr(node._volumes, "look_up", denied)
            await ask(node, FragVerify(name.pack()))
        await ask(node, FragVerify(name.pack()))

    with_node(test)
