"""Keys that are written again after the repairer has tidied up lose no round to what the gateway recalls."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

import pytest

from objstore.engine.registers import Registers
from objstore.model.limits import GARBAGE_DELAY_S, INLINE_SIZE_MAX
from objstore.placement import topology
from objstore.register.proposer import Done, ShortWrite, WriteRound
from objstore.register.written import Written
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

KEYS = range(100)
AGE_S = 10.0  # of tombstones


class Client:
    """The bucket has one partition."""

    def __init__(self, sim: SimCluster) -> None:
        self.engine = sim.engines[0]
        self.rounds: Counter[str] = Counter()

    async def put(self, keys: Iterable[int], size: int = 1) -> Counter[str]:
        """How many writes took "one" round, "two", or one "in vain"."""
        self.rounds.clear()
        for key in keys:
            await self.engine.put_object("b", str(key), body(bytes(size)), size, {})
        return Counter(self.rounds)

    async def delete(self, keys: Iterable[int]) -> None:
        for key in keys:
            await self.engine.delete_object("b", str(key))


Script = Callable[[Client], Awaitable[None]]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[[Script], None]:
    monkeypatch.setattr(topology, "BUCKET_SHARDS", 1)
    monkeypatch.setattr(topology, "_partitions_of", topology._partitions_of.__wrapped__)  # others' stay as they are
    run_round = Registers._run

    async def main(script: Script) -> None:
        times = {"tombstone_age_s": AGE_S, "garbage_delay_s": GARBAGE_DELAY_S}
        async with SimCluster(9, nodes=6, gateways=1, repairer_count=1, repair=times) as sim:
            client = Client(sim)

            async def counted(registers: Registers, machine: Any, *rest: Any, **named: Any) -> Any:
                outcome = await run_round(registers, machine, *rest, **named)
                if registers is client.engine.registers and isinstance(machine, ShortWrite):
                    client.rounds["one" if isinstance(outcome, Done) else "in vain"] += 1
                elif registers is client.engine.registers and isinstance(machine, WriteRound):
                    client.rounds["two"] += 1
                return outcome

            monkeypatch.setattr(Registers, "_run", counted)
            await client.engine.create_bucket("b")
            await script(client)

    return lambda script: run(lambda: main(script), 9)


def test_keys_whose_tombstones_are_forgotten_are_as_new_ones(play: Callable[[Script], None]) -> None:
    async def script(client: Client) -> None:
        new = await client.put(KEYS)
        await client.delete(KEYS)
        await asyncio.sleep(3 * AGE_S)
        again = await client.put(KEYS)
        assert again["in vain"] == 1 and again["one"] >= new["one"] - 5 > len(KEYS) / 2

    play(script)


def test_a_tombstone_above_the_floor_is_still_built_on(play: Callable[[Script], None]) -> None:
    """Its ballot is that of the reservation, far below."""

    async def script(client: Client) -> None:
        await client.put(KEYS)
        await client.delete(KEYS[:10])
        await asyncio.sleep(3 * AGE_S)
        assert (await client.put(KEYS[:1]))["in vain"] == 1
        await client.delete(KEYS[-10:])
        assert await client.put(KEYS[-10:]) == {"one": 10}

    play(script)


def test_of_more_keys_than_are_recalled_those_that_are_take_one_round_to_delete(play: Callable[[Script], None]) -> None:
    async def script(client: Client) -> None:
        client.engine.registers._written = Written(55_000)  # for three quarters
        await client.put(KEYS)
        client.rounds.clear()
        await client.delete(KEYS)
        assert client.rounds["one"] > 2 * client.rounds["two"] > 0

    play(script)


@pytest.mark.parametrize(("pause_s", "rounds"), [(GARBAGE_DELAY_S - 5, "one"), (GARBAGE_DELAY_S + 5, "two")])
def test_a_register_whose_garbage_is_due_is_asked_for_a_promise(
    play: Callable[[Script], None], pause_s: float, rounds: str
) -> None:
    async def script(client: Client) -> None:
        await client.put([0, 0, 1], INLINE_SIZE_MAX + 1)
        await asyncio.sleep(pause_s)
        assert await client.put([0]) == {rounds: 1}
        assert await client.put([1]) == {"one": 1}, "it has no garbage"

    play(script)
