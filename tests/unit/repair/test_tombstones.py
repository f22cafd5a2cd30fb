"""Deleted keys are forgotten by all owners, and nothing comes back, whatever breaks off or moves meanwhile."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from objstore.engine.registers import Registers
from objstore.model import limits
from objstore.model.clock import ZERO, Ballot
from objstore.model.ids import NodeId
from objstore.model.records import Register, RegisterKey, encode, register_of
from objstore.placement.topology import Topology
from objstore.ports import Buffer
from objstore.register.change import Outcome, apply
from objstore.register.forgetting import tombstone
from objstore.register.proposer import Retry, Target, WriteRound
from objstore.repair import comparing, tombstones
from objstore.repair.antientropy import AntiEntropy
from objstore.repair.inventory import Inventory
from objstore.repair.reading import look_at
from objstore.repair.record import Record
from objstore.repair.surveyor import Dispute
from objstore.repair.tombstones import Tombstones
from objstore.wire import messages as m
from tests.sim.loop import run
from tests.unit.repair.acceptors import (
    CODE,
    StillClock,
    World,
    append,
    key_of,
    layout_of,
    make_world,
    words,
)

A, B, C, D, E = map(NodeId, "ABCDE")
LATE_MS = 100_000_000  # every ballot of the tests is old by then


async def take(registers: Registers, key: RegisterKey) -> list[bytes]:
    """Delete the key; returns the words that were in it."""

    def change(body: bytes) -> Outcome:
        return Outcome(body, b"") if body else Outcome()

    return (await registers.change(key, change)).split()


def topology_of(world: World) -> Topology:
    return Topology(world.coordinator.now().map)


def partition_of(world: World, key: RegisterKey) -> int:
    return topology_of(world).partition_of_register(key)


def beside(world: World, key: RegisterKey) -> RegisterKey:
    """Another key of its partition."""
    return next(one for one in map(key_of, range(100, 999)) if partition_of(world, one) == partition_of(world, key))


class Collector:
    """With an inventory that knows of every tombstone, as the surveyor tells it."""

    def __init__(self, world: World, wall_ms: int = LATE_MS, age_s: float = 0.0) -> None:
        self.world = world
        self.inventory = Inventory(CODE)
        clock = StillClock(wall_ms)
        self.tombstones = Tombstones(world.acceptors, clock, self.inventory, age_s)

    def survey(self) -> None:
        world = self.world
        for partition in range(world.coordinator.now().map.partitions):
            newest: dict[bytes, tuple[Ballot, bytes]] = {}
            for node in world.acceptors.names:
                for key, held in world.acceptors.written(node, partition).items():
                    newest[key] = max(newest.get(key, (ZERO, b"")), (held.acceptor.accepted, held.state))
            for key in set(self.inventory.records.get(partition, {})) - set(newest):
                self.inventory.set_record(partition, key, None)
            for key, (ballot, state) in newest.items():
                accepted = ballot.pack()
                dead = tombstone(accepted, register_of(state))
                self.inventory.set_record(partition, key, Record(accepted, dead=dead))

    async def collect(self, topology: Topology | None = None) -> int:
        """One round over everything. How many registers are forgotten so far."""
        self.tombstones._due.clear()
        return await self.if_due(topology)

    async def if_due(self, topology: Topology | None = None) -> int:
        self.survey()
        await self.tombstones.collect(topology or topology_of(self.world), lambda: True)
        return self.tombstones.forgotten


def held(world: World) -> set[tuple[str, bytes]]:
    """(node, name) of all registers that are written somewhere."""
    return {
        (str(node), key[17:])
        for node, partition in world.acceptors.registers
        for key in world.acceptors.written(node, partition)
    }


async def deleted(names: str = "ABCDE", keys: int = 4) -> World:
    """Keys written and deleted again, on A B C."""
    world = make_world(names, ["ABC"])
    registers = world.registers(1)
    for number in range(keys):
        await append(registers, key_of(number), b"old%d" % number)
        assert await take(registers, key_of(number)) == [b"old%d" % number]
    return world


def test_deleted_keys_leave_nothing_behind_and_can_be_written_again() -> None:
    async def main() -> None:
        world = await deleted()
        await append(world.registers(2), key_of(9), b"live")
        assert len(held(world)) == 15
        assert await Collector(world).collect() == 4
        assert held(world) == {(node, b"key9") for node in "ABC"}
        again = world.registers(3, wall_ms=5)  # its clock is behind every floor
        for number in (0, 1, 9):
            await append(again, key_of(number), b"new")
        assert [await words(again, key_of(n)) for n in (0, 1, 2, 9)] == [[b"new"], [b"new"], [], [b"live", b"new"]]

    run(main, 1)


def test_one_look_at_each_owner_serves_for_all_of_a_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    """A look reads all registers there: with one for each few thousand, a million deletes would take many millions."""
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 3)
    monkeypatch.setattr(comparing, "AT_ONCE", 5)
    monkeypatch.setattr(tombstones, "AT_ONCE", 3)

    async def main() -> None:
        world = await deleted(keys=400)
        assert await Collector(world).collect() == 400 and not held(world)

    run(main, 3)


def test_what_is_young_is_left_alone() -> None:
    async def main() -> None:
        world = await deleted()
        assert await Collector(world, 1_000_000 + 59_000, age_s=60.0).collect() == 0
        assert not world.acceptors.floors and len(held(world)) == 12
        assert await Collector(world, 1_000_000 + 61_000, age_s=60.0).collect() == 4

    run(main, 2)


@pytest.mark.parametrize(("many", "seconds", "gone"), [(2, 59, 0), (2, 61, 2), (3, 899, 0), (3, 901, 2)])
def test_they_go_after_a_minute_where_they_are_many(
    many: int, seconds: int, gone: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tombstones, "MANY", many)

    async def main() -> None:
        world = await deleted(keys=1)
        registers, other = world.registers(2), beside(world, key_of(0))
        await append(registers, other, b"brief")
        await take(registers, other)
        assert await Collector(world, 1_000_000 + 1000 * seconds, age_s=900.0).collect() == gone

    run(main, 2)


def test_a_tombstone_that_has_given_ids_up_stays_for_a_day_and_holds_up_no_others() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        registers = world.registers(1)
        await registers.change(key_of(0), lambda _: Outcome(b"", b"", ids_floor=1_000_000 << 16))
        collector = Collector(world, 1_000_000 + 61_000, age_s=60.0)
        assert await collector.collect() == 0
        await append(registers, beside(world, key_of(0)), b"brief")
        await take(registers, beside(world, key_of(0)))
        await asyncio.sleep(61)
        await collector.if_due()
        assert held(world) == {(node, b"key0") for node in "ABC"}
        assert await Collector(world, 1_000_000 + limits.WRITE_TIME_MAX_MS + 61_000, age_s=60.0).collect() == 1

    run(main, 2)


def test_looks_are_as_rare_as_their_partition_is_large_now(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also after one that failed; and a bucket that was emptied since does not wait as if it were full."""
    monkeypatch.setattr(tombstones, "REGISTERS_PER_S", 0.001)

    async def main() -> None:
        world = await deleted(keys=1)
        registers, other = world.registers(2), beside(world, key_of(0))
        await append(registers, other, b"live")
        collector = Collector(world)
        stop_after(world, 0, C)
        assert await collector.collect() == 0
        world.acceptors.before_call, world.acceptors.down = lambda node, request: None, {}
        await asyncio.sleep(900)
        assert await collector.if_due() == 0
        await take(registers, other)
        assert await collector.if_due() == 2

    run(main, 2)


def test_a_partition_that_grows_gets_its_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tombstones, "REGISTERS_PER_S", 0.001)

    async def main() -> None:
        world = await deleted(keys=1)
        collector = Collector(world)
        stop_after(world, 0, C)
        assert await collector.collect() == 0
        world.acceptors.before_call, world.acceptors.down = lambda node, request: None, {}
        await append(world.registers(2), beside(world, key_of(0)), b"live")
        await asyncio.sleep(900)
        assert await collector.if_due() == 1

    run(main, 2)


def test_nobody_is_looked_at_while_an_owner_is_down() -> None:
    """Garbage collection would wait behind each such look."""

    async def main() -> None:
        world, calls = await deleted(), []
        world.acceptors.before_call, world.acceptors.down = lambda node, request: calls.append(node), {C: None}
        assert await Collector(world).collect() == 0 and not calls

    run(main, 2)


def test_the_rest_of_many_does_not_wait_as_few_would(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replicas would differ for all that time."""

    async def main() -> None:
        world = await deleted(keys=1)
        collector = Collector(world, 1_000_000 + 61_000, age_s=900.0)
        stop_after(world, 1, C)
        with monkeypatch.context() as patched:
            patched.setattr(tombstones, "MANY", 1)
            assert await collector.collect() == 0
        world.acceptors.before_call, world.acceptors.down = lambda node, request: None, {}
        assert await collector.collect() == 1

    run(main, 2)


@pytest.mark.parametrize("do_pause", [False, True])
def test_it_waits_for_clients_to_pause_but_not_for_ever(do_pause: bool) -> None:
    async def main() -> None:
        world = await deleted(keys=1)
        collector = Collector(world, age_s=900.0)
        collect = partial(collector.tombstones.collect, topology_of(world), lambda: True)
        await collect()  # before they come
        collector.survey()
        await asyncio.sleep(tombstones.WAIT_S - 1)
        await collect(gives_way=True)
        assert collector.tombstones.forgotten == 0
        await asyncio.sleep(0 if do_pause else 2)
        await collect(gives_way=not do_pause)
        assert collector.tombstones.forgotten == 1

    run(main, 2)


def test_a_collector_looks_again_when_the_oldest_tombstone_is_due() -> None:
    async def main() -> None:
        world = await deleted()
        collector = Collector(world, 1_000_000, age_s=60.0)
        calls: list[NodeId] = []
        world.acceptors.before_call = lambda node, request: calls.append(node)
        collector.survey()
        for _ in range(60):
            await collector.tombstones.collect(topology_of(world), lambda: True)
            await asyncio.sleep(1)
            collector.tombstones._clock.now_ms += 1000  # type: ignore[attr-defined]
        assert not calls
        await asyncio.sleep(1)
        collector.tombstones._clock.now_ms += 1000  # type: ignore[attr-defined]
        await collector.tombstones.collect(topology_of(world), lambda: True)
        assert not held(world)

    run(main, 3)


@pytest.mark.parametrize("lost", "ABC")
def test_without_every_owner_nothing_is_forgotten_and_no_floor_rises(lost: str) -> None:
    async def main() -> None:
        world = await deleted()
        world.acceptors.down = {NodeId(lost): None}
        assert await Collector(world).collect() == 0
        assert len(held(world)) == 12 and not world.acceptors.floors

    run(main, 4)


def test_a_replica_that_missed_the_deletion_keeps_the_tombstones() -> None:
    """Else the value that it holds would be the newest one."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        registers = world.registers(1)
        await append(registers, key_of(0), b"old")
        world.acceptors.down = {C: None}
        assert await take(registers, key_of(0)) == [b"old"]
        world.acceptors.down = {}
        assert await Collector(world).collect() == 0
        world.acceptors.down = {A: None}
        assert await words(world.registers(2), key_of(0)) == []

    run(main, 5)


def stop_after(world: World, passes: int, node: NodeId) -> None:
    """`node` goes down once it has answered so many requests to forget."""
    seen = 0

    def count(to: NodeId, request: m.Request) -> None:
        nonlocal seen
        if to == node and isinstance(request, m.RegForget):
            seen += 1
            if seen > passes:
                world.acceptors.down = {node: None}

    world.acceptors.before_call = count


@pytest.mark.parametrize("passes", [0, 1])
def test_passes_that_break_off_are_finished_later(passes: int) -> None:
    async def main() -> None:
        world = await deleted(keys=1)
        stop_after(world, passes, C)
        collector = Collector(world)
        assert await collector.collect() == 0
        assert {node for node, _ in held(world)} == ({"A", "B", "C"} if passes == 0 else {"C"})
        world.acceptors.before_call = lambda node, request: None
        assert await words(world.registers(7), key_of(0)) == []
        assert await collector.collect() == 0
        world.acceptors.down = {}
        assert await collector.collect() == 1
        assert not held(world)

    run(main, 6)


def test_a_tombstone_that_others_have_forgotten_is_not_brought_back_by_repair() -> None:
    async def main() -> None:
        world = await deleted(keys=1)
        stop_after(world, 1, C)
        await Collector(world).collect()
        world.acceptors.before_call = lambda node, request: None
        world.acceptors.down = {}
        assert held(world) == {("C", b"key0")}
        partition, key = partition_of(world, key_of(0)), key_of(0).pack()
        ballot = bytes(world.acceptors.table(C, partition)[key].acceptor.accepted)
        assert await heal(world, partition, Dispute(key, ballot, C, (A, B))) == []
        assert held(world) == {("C", b"key0")}

    run(main, 7)


async def heal(world: World, partition: int, *disputes: Dispute) -> list[RegisterKey]:
    """What had to be written anew."""
    rewritten: list[RegisterKey] = []

    async def rewrite(key: RegisterKey) -> None:
        rewritten.append(key)

    healer = AntiEntropy(world.acceptors, rewrite)
    assert await healer.heal(topology_of(world), partition, disputes) == 0
    return rewritten


@pytest.mark.parametrize("body", [b"live", b""])
def test_a_register_below_the_floor_of_who_lacks_it_is_written_anew(body: bytes) -> None:
    """A live value, or a tombstone above what the other one has forgotten for certain."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        partition, key, five = partition_of(world, key_of(0)), key_of(0).pack(), Ballot(5, 7)
        accept = m.RegAccept(partition, 2, key, five.pack(), b"", encode(Register(body)))
        for node in (A, B):
            world.acceptors.answer(node, accept, b"")
        world.acceptors.floors[C, partition] = Ballot(9, 7)
        world.acceptors.answer(C, m.RegPrepare(partition, 2, key, Ballot(10, 7).pack()), b"")
        if body:
            assert await heal(world, partition, Dispute(key, five.pack(), A, (C,))) == [key_of(0)]
        else:
            assert await heal(world, partition, Dispute(key, five.pack(), A, (C,))) == []
            world.acceptors.floors[C, partition] = Ballot(4, 7)
            assert await heal(world, partition, Dispute(key, five.pack(), A, (C,))) == [key_of(0)]

    run(main, 8)


def test_a_tombstone_that_refuses_more_than_the_floor_of_who_lacks_it_is_written_anew() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        partition, key, five = partition_of(world, key_of(0)), key_of(0).pack(), Ballot(5, 7).pack()
        world.acceptors.answer(A, m.RegAccept(partition, 2, key, five, b"", encode(Register(b"", ids_floor=3))), b"")
        world.acceptors.floors[C, partition] = Ballot(9, 7)
        assert await heal(world, partition, Dispute(key, five, A, (C,))) == [key_of(0)]

    run(main, 8)


async def heal_all(world: World, registers: Registers) -> None:
    topology = topology_of(world)
    healer = AntiEntropy(world.acceptors, registers.settle)
    for partition in range(topology.map.partitions):
        owners = topology.meta_view(partition).sets[0]
        tables = {node: world.acceptors.written(node, partition) for node in owners}
        for key in {key for table in tables.values() for key in table}:
            ballots = {node: table[key].acceptor.accepted if key in table else ZERO for node, table in tables.items()}
            newest = max(owners, key=lambda node: ballots[node])
            lagging = tuple(node for node in owners if ballots[node] < ballots[newest])
            if lagging:
                dispute = Dispute(key, ballots[newest].pack(), newest, lagging)
                assert await healer.heal(topology, partition, [dispute]) == 0


# --- operations that may have been forgotten ---------------------------------------------------------------------


def one_round(world: World, round_: WriteRound, missing: NodeId | None = None) -> object:
    """All messages of a round at once; none reach `missing`."""
    sends = list(round_.start())
    while sends:
        send = sends.pop(0)
        if send.node == missing:
            sends += round_.fail(send.node)
        else:
            sends += round_.receive(send.node, *world.acceptors.answer(send.node, send.request, send.payload))
    return round_.outcome


@pytest.mark.parametrize("rows", [["ABC"], ["ADE"], ["CDE"]])
def test_an_operation_whose_result_was_forgotten_is_unknown_and_not_applied_twice(rows: list[str]) -> None:
    """Its answers were lost; others deleted what it had written; the tombstone with its result is no more. Then, maybe,
    the owners change, and one of the new ones is away meanwhile."""

    async def main() -> None:
        world = make_world("ABCDE", ["ABC"])
        key = key_of(0)
        target = Target(key.pack(), partition_of(world, key), 2, ((A, B, C),))
        first = Ballot(1_000_000 << 16, 99)

        def decide_at(ballot: Ballot, first_accept: int | None) -> object:
            change = lambda body: Outcome(b"", body + b"word ", b"l")  # noqa: E731
            return lambda value: apply(value, change, b"o" * 16, ballot, first_accept)

        assert one_round(world, WriteRound(target, first, decide_at(first, None), first=True))  # type: ignore[arg-type]
        assert await take(world.registers(2, 1_000_001), key) == [b"word"]
        assert await Collector(world).collect() == 1 and not held(world)
        if rows != ["ABC"]:
            layout = layout_of("ABCDE", rows)
            assert (await world.transition(2).begin(world.coordinator.now(), layout, ())).held_up == ""
            world.acceptors.down = {E: None}
            assert await world.change_layout(3, layout) == ""
            view = topology_of(world).meta_view(target.partition)
            target = target._replace(tag=view.tag, sets=view.sets)
        later = Ballot(LATE_MS << 16, 99)
        retry = WriteRound(target, later, decide_at(later, first.time), first=False)  # type: ignore[arg-type]
        assert one_round(world, retry, missing=NodeId(rows[0][0])) is Retry.UNKNOWN

    run(main, 9)


def test_a_look_counts_as_made_when_it_began() -> None:
    """A fence or a floor that came between two pages says nothing about the registers of the first."""

    class Pages:
        """Implements engine.calls.Calls."""

        def __init__(self) -> None:
            self.left = [
                m.RegPulled([b"a"], bytes(16), [], [], [], True, 2, bytes(16), b"\x01" * 16),
                m.RegPulled([b"b"], bytes(16), [], [], [], False, 3, bytes(16), b"\x02" * 16),
            ]

        def is_up(self, node: NodeId) -> bool:
            return True

        async def call(
            self, node: NodeId, request: m.Request, payload: Buffer = b"", *, timeout_s: float = 4.0
        ) -> tuple[m.Reply, bytes]:
            return self.left.pop(0), b""

    look = run(lambda: look_at(Pages(), A, 0), 20)[0]
    assert (list(look.ballots), look.fence, look.floor) == ([b"a", b"b"], 2, b"\x01" * 16)
