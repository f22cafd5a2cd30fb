"""Who has the turn of a key, that it is never lost, and who goes on together."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from math import inf
from typing import Any

import pytest

from objstore.engine.engine import Operations
from objstore.engine.turns import TOGETHER_MAX, TURN_S, Turns
from objstore.model import bucketconfig, limits
from objstore.model.clock import Ballot
from objstore.model.errors import GivenUp, InsufficientStorage, PerhapsWritten, PreconditionFailed, QuorumLost
from objstore.model.ids import BucketId, NodeId
from objstore.model.quota import BucketQuota
from objstore.model.records import RegisterKey, Space, register_of
from objstore.placement.topology import Topology
from objstore.register.change import Change, Operation, Outcome
from objstore.register.proposer import Done
from objstore.wire import messages as m
from tests.sim.cluster import SimCluster, SimRandom
from tests.sim.loop import run
from tests.unit.engine.test_quotas import Board
from tests.unit.repair.acceptors import append, key_of, make_world, words
from tests.unit.repair.rig import body

KEY, OTHER = (RegisterKey(BucketId(bytes(16)), Space.OBJECT, name) for name in (b"key", b"other"))
ALONE = Operation(lambda _: Outcome(), b"named")


async def never(*_: object) -> Done:
    raise AssertionError("these go alone")


async def in_line(turns: Turns, count: int) -> list[asyncio.Task[Done | bool]]:
    """Behind one who has the turn."""
    assert turns.take(KEY)
    waiting = []
    for _ in range(count):
        assert not turns.take(KEY)
        waiting.append(asyncio.create_task(turns.wait(KEY, ALONE, inf)))
        await asyncio.sleep(0.001)
    return waiting


def test_writes_of_one_key_go_in_the_order_in_which_they_came() -> None:
    async def main() -> None:
        turns = Turns(never)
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
        turns, loop = Turns(never), asyncio.get_running_loop()
        began = loop.time()
        (late,) = await in_line(turns, 1)
        assert not await late and loop.time() - began == pytest.approx(TURN_S)
        turns.pass_on(KEY)
        assert turns.take(KEY)

    run(main, 0)


@pytest.mark.parametrize("has_succeeded", [True, False])
def test_a_line_is_waited_in_for_as_long_as_writes_succeed(has_succeeded: bool) -> None:
    async def main() -> None:
        turns = Turns(never)
        *_, last = await in_line(turns, 5)
        for _ in range(2):
            await asyncio.sleep(0.4 * TURN_S)
            turns.pass_on(KEY, has_succeeded=has_succeeded)
        await asyncio.sleep(0.4 * TURN_S)
        assert last.done() != has_succeeded
        assert not await last, "it stands still now"

    run(main, 0)


@pytest.mark.parametrize("together", [1, 3])
def test_more_writes_of_one_key_than_fit_into_the_time_of_one_all_succeed(
    together: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.engine.turns.TOGETHER_MAX", together)

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, loop = sim.engines[0], asyncio.get_running_loop()
            await engine.create_bucket("b")
            race = engine.registers._race

            async def slowly(*arguments: Any, **options: Any) -> Done:
                await asyncio.sleep(0.8)
                return await race(*arguments, **options)

            engine.registers._race = slowly  # type: ignore[method-assign]
            began = loop.time()
            await asyncio.gather(*[engine.put_object("b", "k", body(b"x"), 1, {}) for _ in range(10 * together)])
            assert loop.time() - began > limits.OPERATION_TIMEOUT_S

    run(main, 1)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("when", ["before", "as", "just after"])
def test_who_is_cancelled_leaves_the_turn_to_the_next(when: str, seed: int) -> None:
    async def main() -> None:
        turns = Turns(never)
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


# --- together (INV-38)


class Line:
    """Changes of one key by one gateway: they come in the order of the test, while the first is on its way."""

    def __init__(self) -> None:
        self.world = make_world("ABC", ["ABC"])
        self.accepts, self._ballots, self._begun = 0, set[bytes](), 0
        self.at_accept: dict[int, Callable[[], object]] = {}  # by its number, before any acceptor has it
        self.world.acceptors.before_call = self._count
        call = self.world.acceptors.call

        async def slowly(*arguments: Any, **options: Any) -> tuple[m.Reply, bytes]:
            await asyncio.sleep(0.01)
            return await call(*arguments, **options)

        self.world.acceptors.call = slowly  # type: ignore[method-assign]
        self.registers = self.world.registers(1, copying=True)
        self.first = self.add(b"first")

    def _count(self, node: NodeId, request: m.Request) -> None:
        if isinstance(request, m.RegAccept) and request.ballot not in self._ballots:
            self._ballots.add(request.ballot)
            self.accepts += 1
            self.at_accept.get(self.accepts, lambda: None)()

    def begin(self, change: Change, **options: Any) -> asyncio.Task[bytes]:
        async def after(delay_s: float) -> bytes:
            await asyncio.sleep(delay_s)
            return await self.registers.change(key_of(0), change, **options)

        self._begun += 1
        return asyncio.create_task(after(self._begun * 0.0001))

    def add(self, word: bytes, data: bytes | None = b"", **options: Any) -> asyncio.Task[bytes]:
        """Its result: how many words there were."""
        return self.begin(lambda body: Outcome(b"%d" % body.count(b" "), body + word + b" ", b"l", data), **options)

    def outbid(self) -> None:
        partition = Topology(self.world.coordinator.now().map).partition_of_register(key_of(0))
        prepare = m.RegPrepare(partition, 2, key_of(0).pack(), Ballot(2_000_000 << 16, 88).pack())
        for node in "ABC":
            self.world.acceptors.answer(NodeId(node), prepare, b"")

    async def words(self) -> list[bytes]:
        return await words(self.world.registers(9, 9_000_000), key_of(0))


def with_line(test: Callable[[Line], Awaitable[None]]) -> Callable[[], None]:
    async def main() -> None:
        await test(Line())

    def runs() -> None:
        run(main, 5)

    return runs


def refuse(body: bytes) -> Outcome:
    raise PreconditionFailed(body.decode())


@with_line
async def test_those_who_have_waited_take_one_round_and_each_is_told_its_own(line: Line) -> None:
    a, refused, b = await asyncio.gather(line.add(b"a"), line.begin(refuse), line.add(b"b"), return_exceptions=True)
    assert (a, repr(refused), b) == (b"1", "PreconditionFailed('first a ')", b"2")
    assert line.accepts == 2 and await line.words() == [b"first", b"a", b"b"]


@with_line
async def test_what_a_change_raises_that_is_no_refusal_is_its_own_too(line: Line) -> None:
    broken = line.begin(lambda body: Outcome(b"%d" % (1 // 0)))
    error, a = await asyncio.gather(broken, line.add(b"a"), return_exceptions=True)
    assert (type(error), a, line.accepts) == (ZeroDivisionError, b"1", 2)


@with_line
async def test_each_has_about_the_time_that_he_had(line: Line) -> None:
    """As reads that have tried for long before they write again what is there."""
    loop, acceptors = asyncio.get_running_loop(), line.world.acceptors
    line.at_accept[2] = lambda: acceptors.silent.update(acceptors.names)
    await asyncio.sleep(0.001)

    async def is_in_time(left_s: float) -> bool:
        deadline = loop.time() + left_s
        with pytest.raises(QuorumLost):
            await line.registers._write(key_of(0), None, deadline)
        return deadline - 1.2 * TURN_S < loop.time() < deadline + 0.2

    assert all(await asyncio.gather(*map(is_in_time, (1.5, 1.5, 5.0, 5.0))))


@with_line
async def test_who_does_not_fit_keeps_his_place(line: Line) -> None:
    count = TOGETHER_MAX + 9
    results = await asyncio.gather(*[line.add(b"w", None if number == 3 else b"") for number in range(count)])
    assert list(map(int, results)) == list(range(1, count + 1)) and line.accepts == 5


@with_line
async def test_who_names_his_operation_has_a_record_of_his_own(line: Line) -> None:
    _, result, _ = await asyncio.gather(line.add(b"a"), line.add(b"named", op=b"op"), line.add(b"b"))
    assert await line.add(b"named", op=b"op") == result and sorted(await line.words()) == b"a b first named".split()


def test_what_a_write_frees_of_a_quota_is_there_for_the_next() -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            own, race = sim.engines[0], sim.engines[0].registers._race
            engine = Operations(own.registers, own._writer, own._reader, sim.clocks["gateway1"], SimRandom(1), Board())
            await engine.create_bucket("b", config=bucketconfig.encoded(BucketQuota(bytes=1000)))

            async def put(size: int, after_s: float) -> None:
                await asyncio.sleep(after_s)
                await engine.put_object("b", "k", body(bytes(size)), size, {})

            async def slowly(*arguments: Any, **options: Any) -> Done:
                await asyncio.sleep(0.3)
                return await race(*arguments, **options)

            await put(1000, 0.0)
            own.registers._race = slowly  # type: ignore[method-assign]
            await asyncio.gather(put(1000, 0.0), put(10, 0.05), put(1000, 0.1))

    run(main, 1)


@with_line
async def test_who_is_cancelled_is_in_no_further_try_and_the_others_go_on(line: Line) -> None:
    gone, stays = line.add(b"gone"), line.add(b"stays")
    line.at_accept[2] = lambda: (line.outbid(), gone.cancel())
    assert await stays == b"1" and gone.cancelled() and await line.words() == [b"first", b"stays"]


@with_line
async def test_an_id_that_was_given_up_is_refused_and_no_other(line: Line) -> None:
    line.begin(lambda body: Outcome(b"", body, ids_floor=50))
    begun = line.add(b"young", born=51), line.add(b"old", born=50), line.add(b"none")
    _, old, _ = await asyncio.gather(*begun, return_exceptions=True)
    assert isinstance(old, GivenUp) and await line.words() == [b"first", b"young", b"none"]


@with_line
async def test_a_delete_is_not_refused_for_the_room_that_another_needs(line: Line) -> None:
    await line.first
    line.world.acceptors.full = set(line.world.acceptors.names)
    line.registers = line.world.registers(2, 2_000_000)
    begun = line.add(b"a"), line.begin(lambda _: Outcome(b"gone", b"")), line.add(b"b")
    a, deleted, b = await asyncio.gather(*begun, return_exceptions=True)
    assert (type(a), deleted, type(b)) == (InsufficientStorage, b"gone", InsufficientStorage)


@with_line
async def test_what_may_have_been_written_before_room_ended_is_not_done_again(line: Line) -> None:
    count = line.world.acceptors.before_call

    def refuse_values(node: NodeId, request: m.Request) -> None:
        count(node, request)
        if line.accepts > 1 and node != "A" and isinstance(request, m.RegAccept):
            raise InsufficientStorage("full")

    line.world.acceptors.before_call = refuse_values
    ended = await asyncio.gather(line.add(b"a"), line.add(b"b"), return_exceptions=True)
    line.world.acceptors.before_call = lambda *_: None
    assert list(map(type, ended)) == [PerhapsWritten] * 2
    assert await line.words() in ([b"first"], [b"first", b"a", b"b"])


@with_line
async def test_without_a_majority_all_are_told_in_time_and_none_is_done_twice(line: Line) -> None:
    loop, acceptors = asyncio.get_running_loop(), line.world.acceptors
    line.at_accept[2] = lambda: acceptors.silent.update(acceptors.names[1:])
    began = loop.time()
    ended = await asyncio.gather(line.add(b"a"), line.add(b"b"), return_exceptions=True)
    assert list(map(type, ended)) == [QuorumLost] * 2 and loop.time() - began < limits.OPERATION_TIMEOUT_S + 0.1
    acceptors.silent.clear()
    await line.add(b"c")
    assert await line.words() in ([b"first", b"c"], [b"first", b"a", b"b", b"c"])


@with_line
async def test_who_only_write_again_what_is_there_share_a_round(line: Line) -> None:
    await asyncio.sleep(0.001)
    await asyncio.gather(*[line.registers.settle(key_of(0)) for _ in range(9)])
    assert line.accepts == 2 and await line.words() == [b"first"]


@with_line
async def test_nobody_is_left_waiting_by_a_process_that_ends(line: Line) -> None:
    acceptors = line.world.acceptors
    line.at_accept[2] = lambda: acceptors.silent.update(acceptors.names)
    ended = asyncio.gather(line.add(b"a"), line.add(b"b"), return_exceptions=True)
    await asyncio.sleep(0.5)
    await line.registers.close()
    assert all("this process ends" in str(one) for one in await ended)


@with_line
async def test_a_gateway_does_not_push_out_what_others_may_still_look_for(line: Line) -> None:
    """INV-3."""
    await line.first
    busy = line.world.registers(2, 1_000_001, copying=True)
    for _ in range(limits.OPS_KEPT_MAX + 1):
        await append(busy, key_of(0), b"w")
    register = register_of((await busy.read(key_of(0))).state)
    assert (len(register.ops), register.ops_floor) == (2, 0)
