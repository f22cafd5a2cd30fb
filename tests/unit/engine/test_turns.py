"""Who has the turn of a key, and that it is never lost."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from objstore.engine.turns import TURN_S, Turns
from objstore.model import limits
from objstore.model.ids import BucketId
from objstore.model.records import RegisterKey, Space
from objstore.register.proposer import Done
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

KEY, OTHER = (RegisterKey(BucketId(bytes(16)), Space.OBJECT, name) for name in (b"key", b"other"))


async def in_line(turns: Turns, count: int) -> list[asyncio.Task[bool]]:
    """Behind one who has the turn."""
    assert turns.take(KEY)
    waiting = []
    for _ in range(count):
        assert not turns.take(KEY)
        waiting.append(asyncio.create_task(turns.wait(KEY)))
        await asyncio.sleep(0.001)
    return waiting


def test_writes_of_one_key_go_in_the_order_in_which_they_came() -> None:
    async def main() -> None:
        turns = Turns()
        first, second = await in_line(turns, 2)
        assert turns.take(OTHER)
        turns.pass_on(KEY)
        assert await first and not second.done() and not turns.take(KEY)
        turns.pass_on(KEY)
        assert await second
        turns.pass_on(KEY)
        assert turns.take(KEY)

    run(main, 0)


def test_who_has_waited_too_long_goes_on_without_it_and_never_gets_it() -> None:
    async def main() -> None:
        turns, loop = Turns(), asyncio.get_running_loop()
        began = loop.time()
        (late,) = await in_line(turns, 1)
        assert not await late and loop.time() - began == pytest.approx(TURN_S)
        turns.pass_on(KEY)
        assert turns.take(KEY)

    run(main, 0)


@pytest.mark.parametrize("has_succeeded", [True, False])
def test_a_line_is_waited_in_for_as_long_as_writes_succeed(has_succeeded: bool) -> None:
    async def main() -> None:
        turns = Turns()
        *_, last = await in_line(turns, 5)
        for _ in range(2):
            await asyncio.sleep(0.4 * TURN_S)
            turns.pass_on(KEY, has_succeeded=has_succeeded)
        await asyncio.sleep(0.4 * TURN_S)
        assert last.done() != has_succeeded
        assert not await last, "it stands still now"

    run(main, 0)


def test_more_writes_of_one_key_than_fit_into_the_time_of_one_all_succeed() -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, loop = sim.engines[0], asyncio.get_running_loop()
            await engine.create_bucket("b")
            race = engine.registers._race

            async def slowly(*arguments: Any, **options: Any) -> Done:
                await asyncio.sleep(0.1)
                return await race(*arguments, **options)

            engine.registers._race = slowly  # type: ignore[method-assign]
            began = loop.time()
            await asyncio.gather(*[engine.put_object("b", "k", body(b"x"), 1, {}) for _ in range(80)])
            assert loop.time() - began > limits.OPERATION_TIMEOUT_S

    run(main, 1)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("when", ["before", "as", "just after"])
def test_who_is_cancelled_leaves_the_turn_to_the_next(when: str, seed: int) -> None:
    async def main() -> None:
        turns = Turns()
        first, second = await in_line(turns, 2)
        if when != "just after":
            first.cancel()
        if when == "before":
            await asyncio.wait([first])
        turns.pass_on(KEY)
        first.cancel()
        assert await second and first.cancelled()
        turns.pass_on(KEY)
        assert turns.take(KEY)

    run(main, seed)
