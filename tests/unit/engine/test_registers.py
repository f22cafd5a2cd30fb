"""Operations over several rounds: what a client is told holds, whatever its earlier rounds left behind (INV-3)."""

from __future__ import annotations

import asyncio
import contextlib
import gc
from unittest.mock import Mock

import pytest

from objstore.engine import batching
from objstore.engine.registers import Registers
from objstore.engine.turns import _Waiting
from objstore.model.clock import Ballot
from objstore.model.errors import InsufficientStorage, NotFound, PreconditionFailed, Unreachable
from objstore.model.ids import NodeId
from objstore.model.records import Register, RegisterKey, encode
from objstore.node.service import NodeService
from objstore.placement.topology import Topology
from objstore.register.change import Outcome
from objstore.register.proposer import ReadRound, ShortWrite, WriteRound
from objstore.wire import messages as m
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.acceptors import World, append, key_of, make_world, words

A, B, C = map(NodeId, "ABC")


def reach_a_alone(world: World, key: RegisterKey, partition: int, promised: tuple[NodeId, ...]) -> None:
    """A write appends "x", and its value arrives nowhere else."""
    stray = Ballot(10 << 16, 77).pack()
    for node in promised:
        world.acceptors.answer(node, m.RegPrepare(partition, 2, key.pack(), stray), b"")
    value = encode(Register(b"w x "))
    world.acceptors.answer(A, m.RegAccept(partition, 2, key.pack(), stray, b"l", value), b"")


def test_a_refusal_is_not_told_while_an_earlier_accept_may_still_win() -> None:
    """The first round adopts a value that only A holds, applies the operation to it and reaches A alone; a rival stops
    it at B. The second round finds B and C, without that value, where the operation has nothing to apply to. A plain
    read agrees with that; but the accept on A stands above it and would be adopted when A is back: a refusal told now
    would become untrue (INV-3)."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        partition = Topology(world.coordinator.now().map).partition_of_register(key)
        await append(world.registers(1, wall_ms=5), key, b"w")
        reach_a_alone(world, key, partition, promised=(A, B))
        away = [C]

        def before(node: NodeId, request: m.Request) -> None:
            if node in away:
                raise Unreachable("away")
            if away == [C] and node == B and isinstance(request, m.RegAccept):
                rival = Ballot(Ballot.unpack(request.ballot).time + 1, 88).pack()
                world.acceptors.answer(B, m.RegPrepare(partition, 2, key.pack(), rival), b"")
                asyncio.get_running_loop().call_later(0.0001, away.__setitem__, 0, A)

        def change(body: bytes) -> Outcome:
            if b"x" not in body:
                raise NotFound("no x")
            return Outcome(b"", body + b"mine ", b"l")

        world.acceptors.before_call = before
        try:
            await world.registers(3).change(key, change)
            done = True
        except NotFound:
            done = False
        assert away == [A], "the second round never came"
        away.clear()
        found = await words(world.registers(4, wall_ms=9_000_000), key)
        assert (b"mine" in found) == done, (done, found)

    run(main, 5)


def test_a_lost_race_is_run_again_while_others_are_silent() -> None:
    """A does not answer and B has promised more to a rival: C alone is no majority, and A need not be waited for."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        partition = Topology(world.coordinator.now().map).partition_of_register(key)
        await append(world.registers(1), key, b"w")
        rival = Ballot(2_000_000 << 16, 88).pack()
        world.acceptors.answer(B, m.RegPrepare(partition, 2, key.pack(), rival), b"")
        world.acceptors.silent = {A}
        began = asyncio.get_running_loop().time()
        await append(world.registers(3), key, b"x")
        assert asyncio.get_running_loop().time() - began < 1
        assert await words(world.registers(4), key) == [b"w", b"x"]

    run(main, 5)


def test_a_read_settles_what_full_replicas_lack() -> None:
    """A write reached A alone. B and C, which are full, refuse it from a read; a round of its own they let pass."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        partition = Topology(world.coordinator.now().map).partition_of_register(key)
        await append(world.registers(1, wall_ms=5), key, b"w")
        reach_a_alone(world, key, partition, promised=(A,))
        world.acceptors.full = {B, C}
        asked: list[str] = []
        world.acceptors.before_call = lambda node, request: asked.append(type(request).__name__)
        world.acceptors.down = {C: None}  # so that A is among those who are asked
        assert await words(world.registers(3), key) == [b"w", b"x"] and "RegPrepare" in asked

    run(main, 5)


def test_a_write_without_room_on_a_majority_is_refused_and_nowhere() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        await append(world.registers(1, wall_ms=5), key, b"w")
        world.acceptors.full = {B, C}
        with pytest.raises(InsufficientStorage, match="No room for new metadata: B C keep this key and are full"):
            await append(world.registers(2), key, b"x")
        for absent in ("", "A", "B", "C"):
            world.acceptors.down = {NodeId(node): None for node in absent}
            assert await words(world.registers(4), key) == [b"w"]
        world.acceptors.down = {}
        world.acceptors.full = {B}
        await append(world.registers(5), key, b"y")
        assert await words(world.registers(6), key) == [b"w", b"y"]
        world.acceptors.full = {A, B, C}
        await world.registers(7).change(key, lambda body: Outcome(b"", b""))
        assert await words(world.registers(8), key) == []

    run(main, 5)


def asked(world: World) -> list[str]:
    """What the acceptors are asked from now on, by kind; several of a kind in a row count once."""
    kinds: list[str] = []

    def before(node: NodeId, request: m.Request) -> None:
        if kinds[-1:] != [type(request).__name__]:
            kinds.append(type(request).__name__)

    world.acceptors.before_call = before
    return kinds


def test_who_wrote_a_register_last_writes_it_again_in_one_round() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        one, other = world.registers(1, copying=True), world.registers(2, copying=True)
        kinds = asked(world)

        async def add(registers: Registers, word: bytes) -> list[str]:
            """And what that took."""
            for each in (one, other):
                each._clock.now_ms += 1000  # type: ignore[attr-defined]
            kinds.clear()
            await append(registers, key, word)
            return list(kinds)

        one_round, two_rounds = ["RegAccept"], ["RegPrepare", "RegAccept"]
        assert await add(one, b"a") == two_rounds
        assert await add(one, b"b") == one_round
        await one.change(key, lambda body: Outcome(b"", b""))
        assert kinds == one_round
        assert await add(one, b"c") == one_round
        assert await add(other, b"d") == two_rounds
        assert await add(one, b"e") == one_round + two_rounds, "it did not know of the other one"
        for registers, word in ((other, b"f"), (one, b"g")):
            assert await add(registers, word) == two_rounds, "while they take turns nobody tries"
        assert await add(one, b"h") == two_rounds
        assert await add(one, b"i") == one_round
        assert await words(world.registers(3), key) == [b"c", b"d", b"e", b"f", b"g", b"h", b"i"]

    run(main, 5)


@pytest.mark.parametrize("boards", [False, True])
def test_a_change_that_writes_nothing_asks_for_no_promise_and_costs_none(
    boards: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards() if boards else None) as sim:
            writer, reader = [engine.registers for engine in sim.engines]
            key, kinds, begin = key_of(0), set[type](), NodeService.begin

            def noting(service: NodeService, request: m.Request, payload: bytes) -> object:
                kinds.add(type(m.decode_request(request.request) if isinstance(request, m.Named) else request))
                return begin(service, request, payload)

            def unless_there(body: bytes) -> Outcome:
                if body:
                    raise PreconditionFailed("taken")
                return Outcome(b"", b"mine ", b"l")

            await append(writer, key, b"a")
            await asyncio.sleep(0.1)
            await reader.read(key, with_data=True)
            monkeypatch.setattr(NodeService, "begin", noting)
            for registers in (writer, reader, writer):
                with pytest.raises(PreconditionFailed):
                    await registers.change(key, unless_there)
            await writer.change(key, lambda body: Outcome(b"", b""))
            assert m.RegAccept in kinds and m.RegPrepare not in kinds
            await reader.change(key, unless_there)  # whatever its copy says
            assert await words(writer, key) == [b"mine"]

    run(main, 1)


def test_a_repeat_that_finds_its_result_is_not_tried_on_an_old_copy() -> None:
    """A quota goes by the last try."""

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            one, other = [engine.registers for engine in sim.engines]
            key, change = key_of(0), Mock(return_value=Outcome(b"done", b"new", b"l"))
            await append(one, key, b"a")
            await other.read(key, with_data=True)
            for registers in (one, other):
                assert await registers.change(key, change, op=b"o" * 16) == b"done"
            assert change.call_count == 1

    run(main, 1)


def test_a_next_value_that_failed_is_neither_lost_nor_written_twice() -> None:
    """It reached A alone, whose answer is lost; the operation goes on in two rounds, which B and C settle among
    themselves. What A has lies below that."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        registers = world.registers(1, copying=True)
        await append(registers, key, b"a")
        kinds = asked(world)
        note = world.acceptors.before_call

        def before(node: NodeId, request: m.Request) -> None:
            note(node, request)
            if "RegPrepare" not in kinds and node != A:
                raise Unreachable("away")
            if "RegPrepare" in kinds and node == A:
                raise Unreachable("away")

        world.acceptors.before_call = before
        await append(registers, key, b"b")
        assert kinds == ["RegAccept", "RegPrepare", "RegAccept"]
        world.acceptors.before_call = lambda node, request: None
        for absent in "ABC":
            world.acceptors.down = {NodeId(absent): None}
            assert await words(world.registers(4), key) == [b"a", b"b"]

    run(main, 5)


def test_who_wrote_a_register_last_is_refused_like_others_when_all_are_full() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        key = key_of(0)
        registers = world.registers(1, copying=True)
        await append(registers, key, b"a")
        world.acceptors.full = {A, B, C}
        await append(registers, key, b"b")  # nobody was asked for room, so that its first try could be somewhere
        with pytest.raises(InsufficientStorage, match="No room"):
            await append(registers, key, b"c")

    run(main, 5)


def test_who_was_refused_for_one_register_asks_for_room_for_all() -> None:
    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        registers = world.registers(1, copying=True)
        await append(registers, key_of(0), b"a")
        world.acceptors.full = {A, B, C}
        for key in (key_of(1), key_of(0)):
            with pytest.raises(InsufficientStorage, match="No room"):
                await append(registers, key, b"b")

    run(main, 5)


def test_rounds_leave_no_cycles() -> None:
    """Or the gateway stops for some milliseconds again and again to look for them."""

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        registers = world.registers(1, copying=True)
        for word in (b"a", b"b"):
            await append(registers, key_of(0), word)
        await words(registers, key_of(0))
        with pytest.raises(PreconditionFailed):
            await registers.change(key_of(0), refuse)
        await asyncio.gather(*[refused(registers) for _ in range(3)])  # two of them together
        world.acceptors.full = {A, B, C}
        with pytest.raises(InsufficientStorage):
            await append(world.registers(2, 2_000_000), key_of(0), b"c")

    async def refused(registers: Registers) -> None:
        with contextlib.suppress(PreconditionFailed):
            await registers.change(key_of(0), refuse)

    def refuse(body: bytes) -> Outcome:
        raise PreconditionFailed("it is there")

    def rounds() -> list[object]:
        return [one for one in gc.get_objects() if isinstance(one, ReadRound | ShortWrite | WriteRound | _Waiting)]

    gc.collect()
    gc.disable()
    try:
        before = rounds()  # of other tests
        run(main, 5)
        assert len(rounds()) == len(before)
    finally:
        gc.enable()


def test_first_tries_share_their_messages_and_those_that_lost_go_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    joined = Mock(wraps=batching._joined)
    monkeypatch.setattr(batching, "_joined", joined)

    async def main() -> None:
        world = make_world("ABC", ["ABC"])
        keys = [key_of(0)._replace(name=b"%d" % number) for number in range(8)]
        ahead, behind = world.registers(1, wall_ms=1_001_000), world.registers(2)
        monkeypatch.setattr("objstore.engine.retries.PAUSE_S_MAX", 0)  # they try again in one turn
        for key in keys:
            await append(ahead, key, b"a")
        await asyncio.gather(*[append(behind, key, b"b") for key in keys])
        assert [await words(ahead, key) for key in keys] == [[b"a", b"b"]] * len(keys)

    run(main, 5)
    assert {type(call.args[0][0][0]) for call in joined.call_args_list} == {m.RegPrepare, m.RegRead}
