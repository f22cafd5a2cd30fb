"""However slow a leader's work is, the turns of his event loop stay short, and so he keeps his lease."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from objstore.cluster.directory import Directory
from objstore.model.ids import NodeId
from objstore.repair import surveyor
from objstore.repair.inventory import Inventory
from objstore.repair.own_calls import OwnPeers
from objstore.repair.slices import TURN_S, give_way, in_one_line, my_turn
from objstore.wire.messages import NodeStats
from tests.sim.cluster import SimClock
from tests.sim.loop import SimLoop, run
from tests.sim.network import SimTransport
from tests.unit.repair.looker import put
from tests.unit.repair.rig import MappedCluster, Repaired, is_full


def work(seconds: float) -> int:
    """Holds the event loop for so long; returns the number of its turn."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    loop._now += seconds
    return loop.steps


@pytest.mark.parametrize("seed", range(5))
def test_tasks_share_turns_of_limited_length_and_none_is_passed_over(seed: int) -> None:
    done: list[tuple[int, int]] = []

    async def task(number: int) -> None:
        for _ in range(6):
            await give_way()
            done.append((number, work(0.3 * TURN_S)))

    async def main() -> None:
        with in_one_line():
            await asyncio.gather(*map(task, range(16)))

    run(main, seed)
    per_turn = Counter(turn for _, turn in done)
    assert 1 < max(per_turn.values()) <= 2 * 4, "a turn may have what is left of the one before"
    assert all(len({number for number, _ in done[at : at + 16]}) > 12 for at in range(0, len(done), 16))


def test_who_is_cancelled_leaves_the_line_and_others_never_stand_in_it() -> None:
    async def main() -> None:
        with in_one_line():
            await my_turn()
            before = work(TURN_S)
            first, second = asyncio.create_task(hog()), asyncio.create_task(hog())
        await my_turn()
        assert work(0) == before
        for task in (first, second):
            for _ in range(3):
                await asyncio.sleep(0)
            task.cancel()
            count = len(slices)
            await asyncio.sleep(10 * TURN_S)
            assert (len(slices) > count) == (task is first)

    async def hog() -> None:
        while True:
            await my_turn()
            slices.append(work(2 * TURN_S))

    slices: list[int] = []
    run(main, 1)


@pytest.mark.parametrize(
    ("owner", "step", "seconds"), [(surveyor, "read_record", 0.01), (Inventory, "_judge_key", 0.01)]
)
def test_a_slow_leader_ends_his_first_look_within_one_term(
    owner: object, step: str, seconds: float, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """`seconds`: for each register. All of them take longer than his lease."""
    objects = 1200
    quick: Callable[..., Any] = getattr(owner, step)
    monkeypatch.setattr(surveyor, "LOADED_AT_ONCE", 10)  # slices are short, but all of a turn together would not be
    monkeypatch.setattr(surveyor, "JUDGED_AT_ONCE", 5)
    monkeypatch.setattr(surveyor, "JUDGED_SLICES", 200)

    def slow(*arguments: Any) -> Any:
        work(seconds)
        return quick(*arguments)

    async def main() -> None:
        async with MappedCluster(1) as sim:
            await sim.engines[0].create_bucket("b")
            for first in range(0, objects, 100):
                await asyncio.gather(*[put(sim, f"k{first + number}", 1) for number in range(100)])
            monkeypatch.setattr(owner, step, slow)
            repaired = Repaired(sim)
            await repaired.start("r1")
            await repaired.until(lambda s: s.objects.total == objects and is_full(s), within_s=60)

    run(main, 1)
    assert "no longer leads" not in caplog.text


def test_answers_that_come_together_are_worked_on_in_several_turns() -> None:
    async def main() -> None:
        async with MappedCluster(1) as sim:
            clock = SimClock(sim.loop)
            directory = Directory(sim.coordinator("r1"), clock)
            directory.start()
            await directory.wait_ready(10)
            peers = OwnPeers(directory, SimTransport(sim.network, "r1"), clock)

            async def one(node: NodeId) -> int:
                await peers.call(node, NodeStats())
                return work(TURN_S)

            with in_one_line():
                turns = await asyncio.gather(*map(one, [*directory.nodes] * 3))
            assert max(Counter(turns).values()) <= 2

    run(main, 1)
