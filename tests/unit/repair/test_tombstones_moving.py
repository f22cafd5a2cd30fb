"""What was forgotten does not come back through a change of the layout."""

from __future__ import annotations

import asyncio
import random

import pytest

from objstore.model.clock import Ballot
from objstore.model.errors import Unavailable
from objstore.model.ids import NodeId
from objstore.model.records import Register, Value, encode
from objstore.register.change import Decision, Outcome, apply
from objstore.register.proposer import Send, Target, WriteRound
from objstore.wire import messages as m
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.acceptors import (
    World,
    append,
    key_of,
    layout_of,
    make_world,
    words,
)
from tests.unit.repair.test_tombstones import (
    A,
    B,
    C,
    Collector,
    D,
    E,
    deleted,
    heal_all,
    held,
    partition_of,
    take,
    topology_of,
)


def floors(world: World, partition: int) -> dict[str, bool]:
    return {str(node): (node, partition) in world.acceptors.floors for node in world.acceptors.names}


@pytest.mark.parametrize("rows", [["ADE"], ["ABD"], ["CBA"]])
def test_new_owners_know_what_old_ones_have_forgotten(rows: list[str]) -> None:
    async def main() -> None:
        world = await deleted()
        await append(world.registers(2), key_of(9), b"live")
        await Collector(world).collect()
        assert await world.change_layout(3, layout_of("ABCDE", rows)) == ""
        known = floors(world, partition_of(world, key_of(0)))
        assert sum(known[name] for name in rows[0]) >= 2
        assert await words(world.registers(4), key_of(9)) == [b"live"]
        assert await words(world.registers(4), key_of(0)) == []
        assert {name for _, name in held(world)} == {b"key9"}, "nothing was written to move what is not there"

    run(main, 10)


@pytest.mark.parametrize("is_over", [False, True])
def test_who_wrote_a_register_before_it_was_forgotten_brings_nothing_back(is_over: bool) -> None:
    """D is a new owner without a floor: the change is under way, or D was away when the others took the floor over. It
    would accept the next value of the deleted one (INV-28)."""

    async def main() -> None:
        world = make_world("ABCDE", ["ABC"])
        key = key_of(0)
        writer = world.registers(1, copying=True)
        await append(writer, key, b"old")
        assert await take(world.registers(2, 1_000_001), key) == [b"old"]
        assert await Collector(world).collect() == 1
        layout = layout_of("ABCDE", ["ABD"])
        assert (await world.transition(3).begin(world.coordinator.now(), layout, ())).held_up == ""
        if is_over:
            world.acceptors.down = {D: None}
            assert await world.change_layout(4, layout) == ""
            world.acceptors.down = {}
        await writer._peers.refresh()
        writer._clock.now_ms = 3_000_000  # type: ignore[attr-defined]
        await append(writer, key, b"new")
        assert await words(world.registers(5, 4_000_000), key) == [b"new"]

    run(main, 15)


def test_a_floor_does_not_shut_live_registers_out_of_the_sync() -> None:
    """Values go first, then the floor: no register had to be written under a new ballot."""

    async def main() -> None:
        world = make_world("ABCDE", ["ABC"])
        registers = world.registers(1)
        for number in range(12):
            await append(registers, key_of(number), b"live")
        for number in range(12, 24):
            await append(registers, key_of(number), b"old")
            await take(registers, key_of(number))
        assert await Collector(world).collect() == 12
        before = {key: one.acceptor.accepted for p in range(4) for key, one in world.acceptors.written(A, p).items()}
        assert await world.change_layout(3, layout_of("ABCDE", ["CDE"])) == ""
        after = {key: one.acceptor.accepted for p in range(4) for key, one in world.acceptors.written(D, p).items()}
        assert before == after and len(before) == 12

    run(main, 11)


def test_a_collector_that_slept_through_a_layout_change_does_no_harm() -> None:
    """Between its passes the owners change. The late ones forget, as they may; the fenced ones refuse."""

    async def main() -> None:
        world = await deleted(keys=1)
        key, partition = key_of(0), partition_of(world, key_of(0))
        stale = topology_of(world)
        gate, asked = asyncio.Event(), asyncio.Event()
        seen = 0
        call = world.acceptors.call

        async def slow(node: NodeId, request: m.Request, *rest: bytes, timeout_s: float = 4.0) -> object:
            nonlocal seen
            if isinstance(request, m.RegForget) and request.keys:
                seen += 1
                if seen == 3:
                    asked.set()
                await gate.wait()
            return await call(node, request, *rest, timeout_s=timeout_s)

        collector = Collector(world)
        world.acceptors.call = slow  # type: ignore[method-assign, assignment]
        passes = asyncio.create_task(collector.collect(stale))
        await asked.wait()
        world.acceptors.call = call  # type: ignore[method-assign]
        world.acceptors.down = {A: None}
        assert await world.change_layout(3, layout_of("ABCDE", ["ADE"])) == ""
        world.acceptors.down = {}
        gate.set()
        assert await passes == 0
        assert key.pack() not in world.acceptors.written(A, partition)
        for away in (A, D, E):
            world.acceptors.down = {away: None}
            assert await words(world.registers(4), key) == []
        world.acceptors.down = {}
        assert await Collector(world).collect() == 1
        assert not {name for name in held(world) if name[0] in "ADE"}

    run(main, 12)


async def joint_accept_that_is_late(joint_fences: bool) -> list[bytes]:
    """A gateway that knows the joint view writes "w": prepared by all, accepts delayed. One with the old map deletes
    the key meanwhile, and a collector with the old map forgets it before anybody is fenced. Then the owners change,
    and the late accept reaches a new one. Returns what is read then, by a majority that includes it."""
    world = make_world("ABCDE", ["ABC"], joint_fences=joint_fences)
    key = key_of(0)
    partition = partition_of(world, key)
    old = world.registers(1, wall_ms=10)
    await append(old, key, b"first")
    stale = topology_of(world)
    layout = layout_of("ABCDE", ["CDE"])
    step = await world.transition(2).begin(world.coordinator.now(), layout, ())
    assert step.held_up == ""
    view = topology_of(world).meta_view(partition)
    ballot = Ballot(20 << 16, 99)

    def decide(value: Value) -> Decision:
        return apply(value, lambda body: Outcome(b"", body + b"w ", b"l"), b"o" * 16, ballot, None)

    round_ = WriteRound(Target(key.pack(), partition, view.tag, view.sets), ballot, decide, first=True)
    accepts: list[Send] = []
    for send in round_.start():
        accepts += round_.receive(send.node, *world.acceptors.answer(send.node, send.request, b""))
    assert accepts

    deleter = world.registers(3, wall_ms=30)
    deleter._peers.topology = stale  # type: ignore[misc]
    deleter._peers.refresh = lambda *_: asyncio.Event().wait()  # type: ignore[method-assign, assignment, misc, return-value]
    deleting = asyncio.create_task(take(deleter, key))
    await asyncio.wait((deleting,), timeout=1.0)
    if joint_fences:
        assert not deleting.done(), "it has to learn of the new map first"
    deleting.cancel()
    await asyncio.gather(deleting, return_exceptions=True)
    await Collector(world).collect(stale)
    world.acceptors.down = {E: None}  # it has no floor then, and needs none
    assert await world.change_layout(4, layout) == ""
    late = next(send for send in accepts if send.node == E)
    world.acceptors.answer(E, late.request, late.payload)
    world.acceptors.down = {C: None}
    return await words(world.registers(5, wall_ms=5_000_000), key)


def test_a_joint_round_stops_a_collector_of_the_old_owners() -> None:
    assert run(lambda: joint_accept_that_is_late(True), 13)[0] in ([b"first"], [b"first", b"w"])


def test_canary_without_that_a_deleted_key_would_come_back() -> None:
    assert run(lambda: joint_accept_that_is_late(False), 13)[0] == [b"first", b"w"]


def test_a_promise_that_was_forgotten_is_still_kept_by_a_layout_change() -> None:
    """B has forgotten, under a floor at 20, that it promised 15; A still has the tombstone, without that promise. C
    accepted 15 and is away. Were A's tombstone simply copied, a write at 8 could pass below C's ballot, and be lost."""

    async def main() -> None:
        world = make_world("ABCDE", ["ABC"])
        key, partition = key_of(0), partition_of(world, key_of(0))
        await append(world.registers(1, wall_ms=4), key, b"old")
        await take(world.registers(2, wall_ms=5), key)
        await asyncio.sleep(1)  # until all have it
        fifteen = Ballot(15 << 16, 77).pack()
        for node in (B, C):
            world.acceptors.answer(node, m.RegPrepare(partition, 2, key.pack(), fifteen), b"")
        stray = m.RegAccept(partition, 2, key.pack(), fifteen, b"l", encode(Register(b"stray ")))
        dead = bytes(world.acceptors.table(A, partition)[key.pack()].acceptor.accepted)
        floor = Ballot(20 << 16, 77).pack()
        for node in (A, B, C):
            assert world.acceptors.answer(node, m.RegForget(partition, 2, floor), b"")[0] == m.Ok()
        world.acceptors.answer(C, stray, b"")
        world.acceptors.answer(B, m.RegForget(partition, 2, floor, [key.pack()], dead), b"")
        assert {node for node, _ in held(world)} == {"A", "C"}
        world.acceptors.down = {C: None}
        assert await world.change_layout(2, layout_of("ABCDE", ["CDE"])) == ""
        await append(world.registers(3, wall_ms=8), key, b"acked")
        world.acceptors.down = {D: None}
        assert b"acked" in await words(world.registers(4, wall_ms=3_000_000), key)

    run(main, 14)


# --- everything at once ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", first_of(15, range(60)))
def test_nothing_comes_back_and_nothing_is_lost_while_everything_moves(seed: int) -> None:
    """Two gateways write and delete, two collectors with lazy maps forget, nodes come and go, leaders die, layouts
    change. Who deletes is told what was there: every word must turn up once."""

    async def main() -> None:
        chance = random.Random(seed)
        world = make_world("ABCDEF", ["ABC"])
        keys = [key_of(number) for number in range(3)]
        acked: set[bytes] = set()
        found: list[bytes] = []
        unknown = 0
        over = False

        async def writer(name: int) -> None:
            nonlocal unknown
            registers = world.registers(100 + name, wall_ms=1_000_000 + 5000 * name * chance.randrange(2))
            for i in range(40):
                key, word = chance.choice(keys), b"g%d.%d" % (name, i)
                deletes = chance.random() < 0.5
                try:
                    if deletes:
                        found.extend(await take(registers, key))
                    else:
                        await append(registers, key, word)
                        acked.add(word)
                except Unavailable:
                    unknown += deletes
                await asyncio.sleep(chance.uniform(0, 0.05))

        async def collector() -> None:
            while not over:
                known = topology_of(world)
                await asyncio.sleep(chance.choice((0, 0, 0.2)))
                life = asyncio.create_task(Collector(world).collect(known))
                await asyncio.wait((life,), timeout=chance.choice((0.001, 0.02, 1.0)))
                life.cancel()
                await asyncio.gather(life, return_exceptions=True)

        async def trouble() -> None:
            while True:
                await asyncio.sleep(chance.uniform(0, 0.2))
                world.acceptors.down = {NodeId(chance.choice("ABCDEF")): None} if chance.random() < 0.4 else {}

        async def leader() -> None:
            for turn, rows in enumerate((["ADE"], ["DEF"], ["ABD"], ["ABC", "CDE"])):
                layout = layout_of("ABCDEF", rows)
                while (now := world.coordinator.now().map).current.layout != layout or now.next is not None:
                    life = asyncio.create_task(world.change_layout(chance.randrange(1 << 30), layout))
                    await asyncio.wait((life,), timeout=chance.uniform(0.001, 0.3))
                    life.cancel()
                    await asyncio.gather(life, return_exceptions=True)
                await asyncio.sleep(0.1 * turn)

        faults = asyncio.create_task(trouble())
        collectors = [asyncio.create_task(collector()) for _ in range(2)]
        await asyncio.gather(writer(0), writer(1), leader())
        faults.cancel()
        over = True
        await asyncio.gather(*collectors)
        world.acceptors.down = {}
        reader = world.registers(999, wall_ms=9_000_000)
        for key in keys:
            found.extend(await take(reader, key))
        assert len(set(found)) == len(found), "a word turned up twice: applied twice, or back from the dead"
        if not unknown:
            assert acked <= set(found), "acknowledged and lost"
        for _ in range(4):
            await heal_all(world, reader)
            await Collector(world).collect()
        await world.transition(1000).forget(world.coordinator.now().map)  # what former owners still hold
        assert not held(world)

    run(main, seed)
