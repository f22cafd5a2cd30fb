"""When a partition is reserved, for whom, and which registers are then taken for absent."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import cast

import pytest

from objstore.engine import reserving
from objstore.engine.peers import Peers
from objstore.engine.reserving import BEHIND_MAX, CREATIONS, LOOKED_AT, Names, Reservations
from objstore.model.clock import RESERVED, Ballot, BallotClock
from objstore.model.ids import NodeId
from objstore.model.records import ABSENT, Register, decode, encode
from objstore.placement.topology import Topology
from objstore.register.proposer import Target
from objstore.wire import messages as m
from tests.sim.loop import run
from tests.unit.repair.acceptors import Proposers, StillClock, World, append, key_of, layout_of, make_world

NODES = tuple(map(NodeId, "ABC"))
VALUE = encode(Register(b"body"))


def target(number: int, tag: int = 2) -> Target:
    return Target(key_of(number).pack(), 0, tag, (NODES,))


def reservations(world: World, proposer: int = 1) -> Reservations:
    peers = cast(Peers, Proposers(world.acceptors, world.coordinator))
    return Reservations(peers, BallotClock(proposer), StillClock())


def put(world: World, number: int, nodes: str = "ABC", time: int = 5) -> None:
    accept = m.RegAccept(0, 2, key_of(number).pack(), Ballot(time, 9).pack(), b"l", VALUE)
    for node in nodes:
        assert world.acceptors.answer(NodeId(node), accept, b"")[0] == m.RegAccepted()


async def create(some: Reservations, count: int = CREATIONS, first: int = 1000) -> None:
    for number in range(first, first + count):
        some.created(target(number))
    await asyncio.sleep(10.0)


def check(test: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        await test(make_world("ABCDE", ["ABC"]))

    run(main, 1)


def test_a_partition_is_reserved_once_enough_was_created() -> None:
    async def main(world: World) -> None:
        put(world, 1)
        put(world, 2, "BC")  # one of each majority has it
        some = reservations(world)
        await create(some, CREATIONS - 1)
        assert some.take(target(3)) is None and not world.acceptors.reserved
        await create(some, 1)
        reserved = some.take(target(3))
        assert reserved is not None and reserved.value == ABSENT
        assert list(world.acceptors.reserved.values()).count(reserved.ballot) == 2, "a majority of three"
        assert some.take(target(3)) is None, "once for each register"
        assert some.take(target(1)) is None and some.take(target(2)) is None, "these are there"
        assert some.take(target(4)) == reserved

    check(main)


def test_what_was_forgotten_is_known_by_the_floor() -> None:
    async def main(world: World) -> None:
        for node in NODES:
            world.acceptors.answer(node, m.RegForget(0, 2, Ballot(7, 7).pack()), b"")
        some = reservations(world)
        await create(some)
        reserved = some.take(target(3))
        assert reserved is not None and decode(reserved.value.state, Register).ops_floor == 7

    check(main)


def test_it_ends_with_the_layout() -> None:
    async def main(world: World) -> None:
        some = reservations(world)
        await create(some)
        assert some.take(target(3, tag=4)) is None
        assert some.take(target(4)) is None, "the way back is closed, too"

    check(main)


def test_who_loses_it_to_another_asks_for_it_less_often() -> None:
    async def main(world: World) -> None:
        one, other = reservations(world, 1), reservations(world, 2)
        await create(one)
        await create(other)
        tried = one.take(target(3))
        assert tried is not None and other.take(target(3)) is not None
        one.created(target(3), tried)
        assert one.take(target(4)) is None
        await create(one, CREATIONS)
        assert one.take(target(4)) is None
        await create(one, CREATIONS)
        assert one.take(target(4)) is not None
        one.created(target(3), tried)
        assert one.take(target(5)) is not None, "a late word of the one before ends no other"

    check(main)


def test_one_that_has_paid_for_itself_is_asked_for_as_soon_as_before() -> None:
    async def main(world: World) -> None:
        some = reservations(world)
        await create(some)
        for number in range(2 * CREATIONS):
            tried = some.take(target(number))
        assert tried is not None
        some.created(target(5000), tried)
        await create(some)
        assert some.take(target(6000)) is not None

    check(main)


def test_one_that_has_filled_a_partition_is_renewed_at_once() -> None:
    async def main(world: World) -> None:
        some = reservations(world)
        await create(some)
        number = 0
        while some._partitions[0].held is not None:
            number += 1
            some.take(target(number))
        for there in range(4 * LOOKED_AT * CREATIONS):
            put(world, there, time=StillClock().wall_ms() << 16)
        await create(some, first=number)
        assert some.take(target(2 * number)) is not None

    check(main)


def test_reserved_ballots_are_those_of_no_write_and_below_what_is_being_written() -> None:
    async def main(world: World) -> None:
        ballots = BallotClock(7)
        peers = cast(Peers, Proposers(world.acceptors, world.coordinator))
        some = Reservations(peers, ballots, StillClock())
        before = ballots.next(StillClock().wall_ms())
        await create(some)
        reserved = some.take(target(3))
        assert reserved is not None and reserved.ballot < before
        assert reserved.ballot.proposer == before.proposer | RESERVED
        await create(reservations(world, 9))  # another process has a later one, and this one gets above it
        some.created(target(3), reserved)
        await create(some, 4 * CREATIONS)
        again = some.take(target(4))
        assert again is not None and again.ballot == max(world.acceptors.reserved.values()) > reserved.ballot
        assert ballots.next(0) > again.ballot

    check(main)


def test_it_ends_after_an_hour_and_the_oldest_go_when_names_take_too_much(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main(world: World) -> None:
        some = reservations(world)
        await create(some)
        assert some.take(target(3)) is not None
        await asyncio.sleep(reserving.AGE_MAX_S)
        assert some.take(target(4)) is None
        monkeypatch.setattr(reserving, "NAMES_BYTES_MAX", 10_000)
        some = reservations(world)
        for partition in (1, 2):
            for number in range(CREATIONS):
                some.created(target(number)._replace(partition=partition))
            await asyncio.sleep(1.0)
        assert some.take(target(90)._replace(partition=1)) is None
        assert some.take(target(90)._replace(partition=2)) is not None

    check(main)


def test_names_of_an_owner_that_has_dropped_the_partition_since_are_none() -> None:
    """It promises, then the layout moves on while this process stands still. Another owner was away: it is not fenced,
    and would take a first value over the one that is there."""

    async def main(world: World) -> None:
        await append(world.registers(11, 900_000), key_of(1), b"precious")
        gateway = world.registers(5)
        partition = gateway._target(key_of(1)).partition
        some = reservations(world)
        moved = False

        def before(node: NodeId, request: m.Request) -> None:
            nonlocal moved
            if isinstance(request, m.RegPull) and not moved:
                moved = True
                for owner in "BC":
                    world.acceptors.answer(NodeId(owner), m.RegDrop([partition], 6), b"")

        world.acceptors.down = {NODES[0]: None}
        world.acceptors.before_call = before
        for number in range(CREATIONS):
            some.created(target(1000 + number)._replace(partition=partition))
        await asyncio.sleep(1.0)
        assert moved and some.take(gateway._target(key_of(1))) is None

    check(main)


def test_a_partition_with_many_registers_is_reserved_only_for_many_more() -> None:
    async def main(world: World) -> None:
        for number in range(CREATIONS * LOOKED_AT + 1):
            put(world, number)
        some = reservations(world)
        await create(some)
        assert not world.acceptors.reserved
        await create(some, 2 * CREATIONS)
        assert world.acceptors.reserved and some.take(target(5)) is None
        free = [number for number in range(5000, 5100) if some.take(target(number)) is not None]
        assert len(free) > 90, "hardly any name looks as if it were there"

    check(main)


def test_what_was_created_before_a_try_in_vain_counts_for_the_next() -> None:
    async def main(world: World) -> None:
        for number in range(3 * CREATIONS * LOOKED_AT):
            put(world, number)
        some = reservations(world)
        await create(some)
        assert not world.acceptors.reserved
        await create(some, 2 * CREATIONS)
        assert world.acceptors.reserved

    check(main)


def test_a_replica_that_is_behind_is_not_shut_off_from_what_it_lacks() -> None:
    async def main(world: World) -> None:
        for number in range(BEHIND_MAX + 1):
            put(world, number, "AB")
        world.acceptors.down = {NODES[0]: None}
        some = reservations(world)
        await create(some)
        assert not world.acceptors.reserved

    check(main)


def test_nobody_reserves_where_a_replica_is_full_silent_or_of_two_minds() -> None:
    async def main(world: World) -> None:
        world.acceptors.full = set(NODES)
        some = reservations(world)
        await create(some)
        assert some.take(target(3)) is None
        world.acceptors.full, world.acceptors.silent = set(), set(NODES)
        some = reservations(world)
        await create(some)
        assert some.take(target(3)) is None
        await some.close()
        world.acceptors.silent = set()
        some = reservations(world)
        joint = target(1)._replace(sets=(NODES, NODES))
        for _ in range(CREATIONS):
            some.created(joint)
        await asyncio.sleep(1.0)
        assert some.take(joint) is None

    check(main)


def test_a_lack_of_room_ends_all_reservations() -> None:
    async def main(world: World) -> None:
        some = reservations(world)
        await create(some)
        assert some.take(target(3)) is not None
        some.let_all_go()
        assert some.take(target(4)) is None

    check(main)


def test_names_say_when_they_are_too_many() -> None:
    names = Names(0)
    count = 0
    while not names.is_crowded:
        names.add(b"%d" % count)
        count += 1
    assert 8_000 < count < 9_000 and count - names.count < count / 50, "few were taken for others"
    assert all(names.add(b"%d" % number) for number in range(count))


def test_the_layout_of_these_tests_is_that_of_the_map() -> None:
    world = make_world("ABCDE", ["ABC"])
    view = Topology(world.coordinator.now().map).meta_view(0)
    assert (view.tag, view.sets) == (2, (NODES,)) and layout_of(
        "ABCDE", ["ABC"]
    ) == world.coordinator.now().map.current.layout
