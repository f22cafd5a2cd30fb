"""Lists at the same time share their work, and none gets what was begun before it came (INV-41)."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest

from objstore.engine import pages
from objstore.engine.together import FEW, WAIT_S, Together
from objstore.model.errors import QuorumLost
from objstore.wire.messages import RegPages
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.network import NetworkFaults
from tests.unit.repair.rig import body


class Work:
    """Takes so long, and answers each wish with itself and the time at which it began."""

    def __init__(self, takes_s: float) -> None:
        self.takes_s = takes_s
        self.together = Together[object, tuple[object, float]]()
        self.begun: list[list[object]] = []
        self.under_way = 0

    async def __call__(self, wishes: list[object]) -> list[tuple[object, float]]:
        began = asyncio.get_running_loop().time()
        self.begun.append(wishes)
        self.under_way += 1
        try:
            await asyncio.sleep(self.takes_s)
        finally:
            self.under_way -= 1
        if "fails" in wishes:
            raise QuorumLost("nobody answers")
        return [(wish, began) for wish in wishes]

    def ask(self, wish: object, kind: str = "") -> asyncio.Task[tuple[object, float]]:
        return asyncio.create_task(self.together.get(kind, wish, self))

    async def in_order(self, *wishes: object) -> list[Any]:
        """Their answers or errors. The loop of simulations would shuffle them."""
        tasks = []
        for wish in wishes:
            tasks.append(self.ask(wish, "other" * (wish == "other")))
            await asyncio.sleep(WAIT_S / 1000)
        return await asyncio.gather(*tasks, return_exceptions=True)

    @property
    def is_idle(self) -> bool:
        return not (self.under_way or self.together._kinds)


def test_a_few_go_alone_and_so_do_other_kinds_but_more_go_together_when_one_ends() -> None:
    async def main() -> None:
        work, now = Work(WAIT_S / 2), asyncio.get_running_loop().time()
        found = (await work.in_order(*range(FEW), "a", "other", "b"))[FEW:]
        assert work.begun[FEW:] == [["other"], ["a", "b"]] and work.is_idle
        assert [wish for wish, _ in found] == ["a", "other", "b"]
        assert [began - now for _, began in found] == pytest.approx([WAIT_S / 2, 0, WAIT_S / 2], abs=WAIT_S / 10)

    run(main, 1)


def test_behind_work_that_hangs_each_waits_little_and_still_many_go_together() -> None:
    async def main() -> None:
        work, now, came = Work(100 * WAIT_S), asyncio.get_running_loop().time, {}
        for wish in range(1000):
            came[work.ask(wish)] = now()
            await asyncio.sleep(WAIT_S / 5)
        assert all([0 <= (await task)[1] - at < 1.01 * WAIT_S for task, at in came.items()])
        assert len(work.begun) < len(came) / 4

    run(main, 1)


def test_an_error_is_that_of_its_group_alone() -> None:
    async def main() -> None:
        work = Work(WAIT_S / 2)
        for wishes, failed in ((["fails", 1, 2], [True, False, False]), ([0, 1, "fails"], [False, True, True])):
            found = (await work.in_order(*range(FEW - 1), *wishes))[FEW - 1 :]
            assert [isinstance(one, QuorumLost) for one in found] == failed and work.is_idle

    run(main, 1)


@pytest.mark.parametrize("seed", range(5))
def test_whoever_is_cancelled_the_others_get_their_answers_and_nothing_is_left(seed: int) -> None:
    async def main() -> None:
        work, chance, now = Work(WAIT_S * (0.5 + seed)), Random(seed), asyncio.get_running_loop().time
        for _ in range(100):
            came: dict[asyncio.Task[tuple[object, float]], float] = {}
            cancelled = set()
            for wish in range(chance.randrange(1, 16)):
                came[work.ask(wish)] = now()
                await asyncio.sleep(chance.choice((0, 0, WAIT_S / 2, WAIT_S)))
                cancelled |= {task for task in came if chance.random() < 0.2 and task.cancel()}
            await asyncio.wait(came)
            for wish, (task, at) in enumerate(came.items()):
                assert task in cancelled or (task.result()[0] == wish and task.result()[1] >= at)
            await asyncio.sleep(WAIT_S / 100)
            assert work.is_idle

    run(main, seed)


@pytest.mark.parametrize("boards", [False, True], ids=["between machines", "with boards"])
@pytest.mark.parametrize("are_equal", [False, True], ids=["different lists", "equal lists"])
def test_many_lists_ask_less_and_each_has_all_that_was_written_before_it(
    are_equal: bool, boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts, written = Counter[str](), dict[str, int]()

    def counted(*fields: Any) -> RegPages:
        request = RegPages(*fields)
        counts["asks"] += len(request.asks)
        return request

    async def write(sim: SimCluster, steps: range) -> None:
        for step in steps:
            await sim.engines[1].put_object("b", key := f"k{step * 5 % 12:02}", body(bytes(step)), step, {})
            written[key] = step

    async def look(sim: SimCluster, after: str, writing: asyncio.Task[None]) -> None:
        async def make() -> bytes:
            page = await sim.engines[0].list_objects("b", after=after)
            return bytes([entry.size for entry in page.entries])

        while not writing.done():
            least = [size for key, size in sorted(written.items()) if key > after]
            sizes = await sim.engines[0].listed("b", "", after, make)
            assert all([size >= before for size, before in zip(sizes, least, strict=True)])
            counts["lists"] += 1
            await asyncio.sleep(sim.random.uniform(0, 0.004))

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards() if boards else None) as sim:
            bucket = await sim.engines[1].create_bucket("b")
            await write(sim, range(12))
            sim.network.faults = NetworkFaults(slow=0.02, slow_s=0.03)
            writing = asyncio.create_task(write(sim, range(12, 100)))
            await asyncio.gather(*[look(sim, "" if are_equal else f"k{at:02}", writing) for at in range(10)])
            alone = 3 * len(sim.engines[0].peers.topology.partitions_of(bucket.id))
            assert counts["lists"] > 100 and counts["asks"] < 0.7 * alone * counts["lists"]

    monkeypatch.setattr(pages, "RegPages", counted)
    run(main, 1)
