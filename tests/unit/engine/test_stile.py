"""Long lists leave turns of the event loop to requests for objects, and still get their share of it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from msgspec.structs import replace

from objstore.engine.stile import EXPECTED_S, SHARE_S, Stile
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body


async def per_turn(work: Callable[[], Awaitable[object]], each_turn: Callable[[], object] = bool) -> list[int]:
    """Of ten that begin together: how many end in each turn in which some do."""
    loop, ended = asyncio.get_running_loop(), [0]
    turn = loop._run_once  # type: ignore[attr-defined]  # a task could not count them: their order is shuffled

    async def counted() -> None:
        await work()
        ended[-1] += 1

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(loop, "_run_once", lambda: (ended.append(0), each_turn(), turn()))
        await asyncio.gather(*[counted() for _ in range(10)])
    return list(filter(None, ended))


@pytest.mark.parametrize("other", ["head", "put"])
def test_long_lists_go_one_by_one_while_objects_are_asked_for(other: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.engine.listing.MANY", 20)

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            engine, writer = sim.engines[:2]
            await writer.create_bucket("b")
            await writer.create_bucket("other")
            await asyncio.gather(*[writer.put_object("b", f"{at:02}", body(b""), 0, {}) for at in range(30)])

            async def lists_after(seconds: float, prefix: str = "") -> list[int]:
                for _ in range(int(seconds * 10)):  # then they need no node
                    await asyncio.sleep(0.1)
                    await engine.list_objects("b")
                return await per_turn(lambda: engine.list_objects("b", prefix=prefix))

            assert await lists_after(2) == [10]
            await (
                engine.head_object("b", "00") if other == "head" else engine.put_object("other", "k", body(b""), 0, {})
            )
            assert await lists_after(0.5) == [1] * 10
            assert await lists_after(0, prefix="1") == [10]
            assert await lists_after(EXPECTED_S) == [10]

    run(main, 1)


def test_so_do_lists_of_few_keys_with_many_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.engine.lists.LONG_BYTES", 500)

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            await engine.configure_bucket("b", lambda it: replace(it, versioning="Enabled"))
            for _ in range(20):
                await engine.put_object("b", "k", body(b""), 0, {})
            for _ in range(int(EXPECTED_S * 20)):
                await asyncio.sleep(0.1)
                await engine.list_versions("b")
            assert await per_turn(lambda: engine.list_versions("b")) == [10]
            await engine.head_object("b", "k")
            assert await per_turn(lambda: engine.list_versions("b")) == [1] * 10

    run(main, 1)


@pytest.mark.parametrize(("shares", "counts"), [(2.5, [1, 3, 3, 3]), (20, [1, 4, 4, 1])])
def test_more_go_in_turns_that_others_make_long(
    shares: float, counts: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        stile, turns = Stile(), list[float]()
        stile.has_seen_others = True
        with monkeypatch.context() as patch:
            patch.setattr(asyncio.get_running_loop(), "time", lambda: sum(turns))
            assert await per_turn(stile.cross, lambda: turns.append(shares * SHARE_S)) == counts

    asyncio.run(main())


def test_who_gives_up_holds_up_nobody() -> None:
    async def main() -> None:
        stile = Stile()
        stile.has_seen_others = True
        tasks = [asyncio.create_task(stile.cross()) for _ in range(4)]
        await asyncio.sleep(0)
        assert tasks[1].cancel() and tasks[2].cancel()
        await asyncio.wait_for(tasks[3], 60)

    asyncio.run(main())
