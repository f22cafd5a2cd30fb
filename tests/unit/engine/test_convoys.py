"""Who waits for whom, and for how long."""

from __future__ import annotations

import asyncio

import pytest

from objstore.engine.convoys import WAIT_S_MAX, Convoys
from objstore.model.cores import LOOK_S, STARVED_SHARE
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.rig import body

FEW = 2


class Rig:
    """Writes that are under way until they are ended."""

    def __init__(self, starved_share: float = 1.0, times: int = 4) -> None:
        loop = asyncio.get_running_loop()
        self.convoys = Convoys(FEW, times, lambda: starved_share * loop.time())
        self.writes: list[asyncio.Task[None]] = []
        self.left: list[int] = []

    async def warm(self) -> Rig:
        """What it knows of the cores is from between two looks."""
        await self.begin(FEW + 1)
        await self.end(*range(FEW + 1))
        await asyncio.sleep(LOOK_S + 0.01)
        self.writes, self.left = [], []
        return self

    async def begin(self, count: int) -> None:
        for _ in range(count):
            self.writes.append(asyncio.create_task(self._write(len(self.writes))))
            await asyncio.sleep(0.001)

    async def end(self, *numbers: int) -> None:
        for number in numbers:
            self.writes[number].cancel()
            await asyncio.sleep(0.001)

    async def _write(self, number: int) -> None:
        with self.convoys as leaving:
            if leaving is not None:
                await leaving
            self.left.append(number)
            await asyncio.sleep(100)


def test_many_wait_until_few_are_under_way_and_leave_together() -> None:
    async def main() -> None:
        rig = await Rig().warm()
        await rig.begin(9)
        assert rig.left == [0, 1]
        await rig.begin(1)
        await rig.end(0)
        assert sorted(rig.left) == list(range(10))
        await rig.begin(4)
        await rig.end(*range(1, 8))
        assert len(rig.left) == 10, "two are under way, four wait"
        await rig.end(8)
        assert len(rig.left) == 14
        await rig.end(*range(9, 14))

    run(main, 1)


def test_where_as_many_have_to_wait_as_are_under_way_two_convoys_take_turns() -> None:
    async def main() -> None:
        rig = await Rig(times=1).warm()
        await rig.begin(8)
        await rig.end(*range(4))
        for first in range(4, 20, 4):
            await rig.begin(3)
            assert len(rig.left) == first + 4
            await rig.begin(1)
            assert len(rig.left) == first + 8, "while the convoy before it is still under way"
            await rig.end(*range(first, first + 4))
        await rig.end(*range(20, 24))

    run(main, 1)


def test_with_cores_to_spare_nobody_waits() -> None:
    async def main() -> None:
        rig = await Rig(STARVED_SHARE / 2).warm()
        await rig.begin(10)
        assert len(rig.left) == 10
        await rig.end(*range(10))

    run(main, 1)


def test_nobody_waits_long_for_those_that_hang_and_who_gives_up_is_in_no_way() -> None:
    async def main() -> None:
        rig = await Rig().warm()
        await rig.begin(5)
        await rig.end(3)
        assert rig.left == [0, 1]
        await asyncio.sleep(WAIT_S_MAX)
        assert sorted(rig.left) == [0, 1, 2, 4]
        await rig.end(0, 1, 2, 4)
        await rig.begin(FEW)
        assert rig.left[-FEW:] == [5, 6]
        await rig.end(5, 6)

    run(main, 1)


@pytest.mark.parametrize("size", first_of(1, [100, 40_000]))
def test_all_arrive_while_a_node_hangs(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    convoys: list[int] = []
    leave = Convoys._leave

    def counted(self: Convoys) -> None:
        convoys.append(len(self._waiting))
        leave(self)

    monkeypatch.setattr(Convoys, "_leave", counted)

    async def main() -> None:
        async with SimCluster(3) as sim:
            one, two = sim.engines  # the second one is short of cores
            await one.create_bucket("b")

            async def client(name: int) -> None:
                for number in range(4):
                    await two.put_object("b", f"{name}/{number}", body(bytes([name]) * size), size, {})
                    await asyncio.sleep(LOOK_S)

            sim.pause(sim.machines[0])
            await asyncio.gather(*map(client, range(40)))
            assert len((await one.list_objects("b")).keys) == 160

    run(main, 3)
    assert max(convoys) > 4
