"""One look at a bucket serves all writes that came, or were committed, before it began; and no others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from itertools import count

import pytest
from msgspec.structs import replace

from objstore.engine.buckets import CACHE_S, ENABLED, bucket_key
from objstore.engine.engine import Engine
from objstore.model.errors import NoSuchBucket
from objstore.model.records import RegisterKey, Value
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimClock, SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body


class Rig:
    """`looks`: at the bucket by the first gateway, without a wait."""

    def __init__(self, sim: SimCluster, monkeypatch: pytest.MonkeyPatch) -> None:
        self.one: Engine = sim.engines[0]
        self.two: Engine = sim.engines[1]
        self.now = sim.clock("gateway1").monotonic
        self.looks = 0
        peek = self.one.registers.peek

        def counted(key: RegisterKey) -> Value | None:
            found = peek(key)
            self.looks += key == bucket_key("b") and found is not None
            return found

        monkeypatch.setattr(self.one.registers, "peek", counted)


Story = Callable[[Rig], Awaitable[None]]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[[Story], None]:
    ticks, still = count(), SimClock.monotonic
    monkeypatch.setattr(SimClock, "monotonic", lambda self: still(self) + next(ticks) * 1e-9)  # as a real one goes on

    async def main(story: Story) -> None:
        async with SimCluster(1, boards=SimBoards(1)) as sim:
            rig = Rig(sim, monkeypatch)
            await rig.one.create_bucket("b")
            while not rig.looks:
                await rig.one.get_bucket("b")
            await story(rig)

    return lambda story: run(lambda: main(story), 1)


def test_writes_that_came_together_look_once(play: Callable[[Story], None]) -> None:
    async def story(rig: Rig) -> None:
        came_at, rig.looks = rig.now(), 0
        await asyncio.gather(*(rig.one.delete_object("b", f"k{number}", came_at=came_at) for number in range(10)))
        assert rig.looks == 1

    play(story)


def test_a_write_knows_what_was_configured_before_it_came(play: Callable[[Story], None]) -> None:
    async def story(rig: Rig) -> None:
        await rig.one.put_object("b", "k", body(b"kept"), 4, {}, came_at=rig.now())
        await rig.two.configure_bucket("b", lambda state: replace(state, versioning=ENABLED))
        await rig.one.put_object("b", "k", body(b"next"), 4, {}, came_at=rig.now())
        assert (await rig.two.head_object("b", "k", "null")).data == b"kept"

    play(story)


def test_no_look_from_before_its_commit_confirms_a_write(play: Callable[[Story], None]) -> None:
    async def story(rig: Rig) -> None:
        async def slow() -> AsyncIterator[bytes]:
            await rig.two.delete_bucket("b")
            yield b"late"

        rig.looks = 0
        with pytest.raises(NoSuchBucket):
            await rig.one.put_object("b", "k", slow(), 4, {}, came_at=rig.now())
        assert rig.looks == 1, "the first"

    play(story)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_bucket_stays_at_hand_only_while_boards_vouch_for_it(play: Callable[[Story], None], is_deleted: bool) -> None:
    async def story(rig: Rig) -> None:
        known = rig.one.peek_bucket("b")
        await asyncio.sleep(CACHE_S)
        await rig.one.registers.read(bucket_key("b"), with_data=True)  # as any read, it has nodes asked in time
        assert known is not None and rig.one.peek_bucket("b") is known
        versioned = partial(rig.two.configure_bucket, edit=lambda state: replace(state, versioning=ENABLED))
        await (rig.two.delete_bucket if is_deleted else versioned)("b")
        await asyncio.sleep(CACHE_S)
        assert rig.one.peek_bucket("b") is None
        while rig.one.registers.peek(bucket_key("b")) is None:
            await rig.one.registers.read(bucket_key("b"), with_data=True)
        found = rig.one.peek_bucket("b")
        assert (found and found.versioning) == (None if is_deleted else ENABLED)

    play(story)
