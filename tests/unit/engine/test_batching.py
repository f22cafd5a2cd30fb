"""Reads and writes that begin together share their messages. A read has a result only where a whole majority agrees;
of a prepare or an accept its round hears what it would have heard of it alone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import cast
from unittest.mock import Mock, call

import pytest

from objstore.engine.batching import ACCEPTS_BYTES_MAX, Agreed, ReadBatches, RoundBatches
from objstore.engine.moving import object_key
from objstore.engine.peers import Peers
from objstore.engine.running import Running
from objstore.model.clock import Ballot
from objstore.model.errors import InsufficientStorage, InvalidRequest, ObjstoreError, Unreachable
from objstore.model.ids import NodeId
from objstore.model.limits import REGISTERS_AT_ONCE_MAX, SCAN_BYTES_MAX
from objstore.model.records import Value
from objstore.node.register_pages import read_many
from objstore.node.register_requests import accepts_in
from objstore.register.acceptor import NONE
from objstore.register.change import Decision
from objstore.register.proposer import Send, Target, WriteRound, forgotten
from objstore.wire.messages import (
    RegAccept,
    RegAccepted,
    RegAccepts,
    RegPrepare,
    RegPrepares,
    RegRead,
    RegReads,
    RegRefused,
    RegStale,
    RegState,
    RegStates,
    RegTaken,
    Reply,
    Request,
)
from tests.sim.ambush.bodies import fetch, put
from tests.sim.cluster import SimCluster
from tests.sim.loop import run

A, B = NodeId("A"), NodeId("B")
OLD, NEW = Ballot(1, 1).pack(), Ballot(2, 1).pack()


class Acceptors:
    """As `Peers`. Each holds every key at OLD, with the key as its data, but for what is `odd`."""

    def __init__(self) -> None:
        self.odd: dict[tuple[NodeId, bytes], Reply | None] = {}
        self.failing: dict[NodeId, ObjstoreError] = {}
        self.slow: set[NodeId] = set()
        self.answers: list[Callable[[], None]] = []
        self.asked: list[int] = []
        self.batches = ReadBatches(cast(Peers, self), lambda: 1.0)

    def send(self, node: NodeId, request: RegReads, payload: bytes, told: Callable[..., None]) -> None:
        self.asked.append(len(request.reads))
        reply = (self.failing[node], b"") if node in self.failing else read_many(partial(self.one, node), request, b"")
        later = self.answers.append if node in self.slow else asyncio.get_running_loop().call_soon
        later(partial(told, node, *reply))

    def one(self, node: NodeId, request: RegRead, payload: object) -> tuple[Reply, bytes] | None:
        if (node, request.key) in self.odd:
            odd = self.odd[node, request.key]
            return None if odd is None else (odd, b"")
        return RegState(OLD, b"l", b"s", mark=ord(node)), request.key if request.with_data else b""

    def read(self, key: bytes, majority: tuple[NodeId, ...] = (A, B)) -> asyncio.Future[Agreed | None]:
        return self.batches.read(Target(key, 3, 4, ((A, B, NodeId("C")),)), majority)


def agreed(key: bytes) -> Agreed:
    return Agreed(Value(b"l", b"s", key), {A: ord(A), B: ord(B)})


def test_each_read_gets_its_own_value_and_none_shares_a_message_that_has_left() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        keys = [b"k" * number for number in range(1, REGISTERS_AT_ONCE_MAX + 4)]
        reads = [acceptors.read(key, (A, B) if len(key) % 3 else (B, A)) for key in keys]
        acceptors.read(b"given up").cancel()
        await asyncio.sleep(0)
        assert await asyncio.gather(*reads, acceptors.read(b"later")) == [*map(agreed, keys), agreed(b"later")]
        assert sorted(acceptors.asked) == [1, 1, 4, 4, REGISTERS_AT_ONCE_MAX, REGISTERS_AT_ONCE_MAX]

    run(main, 1)


@pytest.mark.parametrize("node", [A, B])
@pytest.mark.parametrize("odd", [RegState(NEW, b"l", b"s"), RegState(NONE, b"", b""), RegStale(6), None])
def test_one_who_says_anything_else_leaves_that_read_without_a_result(node: NodeId, odd: Reply | None) -> None:
    async def main() -> None:
        acceptors = Acceptors()
        acceptors.odd[node, b"odd"] = odd
        assert await asyncio.gather(acceptors.read(b"odd"), acceptors.read(b"even")) == [None, agreed(b"even")]

    run(main, 1)


def test_what_is_absent_has_the_highest_floor_and_no_marks() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        acceptors.odd = {(A, b"k"): RegState(NONE, b"", b"", OLD), (B, b"k"): RegState(NONE, b"", b"", NEW)}
        assert await acceptors.read(b"k") == Agreed(forgotten(NEW), {})

    run(main, 1)


def test_nobody_waits_for_one_who_fails_or_is_late() -> None:
    async def main() -> None:
        acceptors = Acceptors()
        acceptors.failing[B] = InvalidRequest("the request inside cannot be read")
        assert await acceptors.read(b"k") is None and not acceptors.batches.late
        acceptors.failing, acceptors.slow = {}, {B}
        assert await acceptors.read(b"k") is None and acceptors.batches.late == {B}
        acceptors.answers.pop()()
        assert not acceptors.batches.late

    run(main, 1)


def test_an_answer_does_not_grow_beyond_a_page() -> None:
    large = RegState(OLD, b"", bytes(SCAN_BYTES_MAX // 2))
    reply, _ = read_many(lambda *_: (large, b""), RegReads([RegRead(3, 4, b"k")] * 3), b"")
    assert reply.states == [large, large, None]


@pytest.mark.parametrize("hanging", range(6))
def test_a_node_that_hangs_holds_up_one_read_and_not_those_after_it(hanging: int) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            one, two = cluster.engines[:2]
            await one.create_bucket("b")
            for number in range(20):
                await put(one, "b", f"k{number}", b"%d" % number)
            await two.get_bucket("b")
            cluster.pause(cluster.machines[hanging])
            now, slow = asyncio.get_running_loop().time, 0
            for number in range(20):
                began = now()
                assert await fetch(two, "b", f"k{number}") == b"%d" % number
                slow += now() - began > 0.04
            cluster.resume(cluster.machines[hanging])
            assert slow <= 1

    run(main, 1)


@pytest.mark.parametrize("hanging", range(6))
def test_of_many_registers_each_is_read_as_it_would_be_alone(hanging: int) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            one, two = cluster.engines[:2]
            await one.create_bucket("b")
            for name in "abcdefgh":
                await put(two if name in "ce" else one, "b", name, name.encode())
            await put(one, "b", "c", b"C")  # the other has a copy of what it was
            bucket = await two.get_bucket("b")
            cluster.pause(cluster.machines[hanging])
            found = await two.registers.read_all(
                [object_key(bucket.id, b"%c" % c) for c in b"abcd-efghac"], with_data=True
            )
            cluster.resume(cluster.machines[hanging])
            assert b"".join(value.data or b"-" for value in found) == b"abCd-efghaC"

    run(main, 1)


class Takers:
    """As `Peers`. Each accepts all but b"refused", under the mark 7; or fails with `failure` what comes together."""

    def __init__(self, failure: ObjstoreError | None = None) -> None:
        self.failure = failure
        self.messages: list[tuple[NodeId, list[bytes]]] = []
        self.heard: dict[tuple[NodeId, bytes], Reply | ObjstoreError] = {}
        self.batches = RoundBatches(cast(Peers, self))

    def send(self, node: NodeId, request: Request, payload: bytes, told: Callable[..., None]) -> None:
        reply: Reply | ObjstoreError
        if isinstance(request, RegAccepts):
            came = list(accepts_in(request, payload))
            reply = self.failure or RegTaken([one.key != b"refused" for one, _ in came], 7)
        else:
            assert isinstance(request, RegAccept)
            came, reply = [(request, payload)], RegRefused(NEW) if request.key == b"refused" else RegAccepted(7)
        assert all(data.rstrip(b"\0") == one.key for one, data in came)
        self.messages.append((node, [one.key for one, _ in came]))
        asyncio.get_running_loop().call_soon(told, node, reply, b"")

    def accept(self, key: bytes, nodes: tuple[NodeId, ...] = (A, B), size: int = 0) -> None:
        def told(node: NodeId, reply: Reply | ObjstoreError, payload: object) -> None:
            assert (node, key) not in self.heard
            self.heard[node, key] = reply

        request = RegAccept(3, 4, key, OLD, b"l", b"s")
        self.batches.send([Send(node, request, key.ljust(size, b"\0")) for node in nodes], told, lambda: False)


@pytest.mark.parametrize("failure", [None, InvalidRequest("not known"), InsufficientStorage("full")])
def test_a_round_hears_what_it_would_have_heard_alone(failure: ObjstoreError | None) -> None:
    async def main() -> None:
        takers = Takers(failure)
        takers.accept(b"one", (A,))
        takers.accept(b"refused", (A,))
        takers.accept(b"three")
        await asyncio.sleep(1)
        assert takers.messages[:2] == [(A, [b"one", b"refused", b"three"]), (B, [b"three"])]
        assert len(takers.messages) == (5 if failure else 3)
        assert takers.heard.pop((A, b"refused")) == RegRefused(NEW)
        assert takers.heard == dict.fromkeys([(A, b"one"), (A, b"three"), (B, b"three")], RegAccepted(7))

    run(main, 1)


@pytest.mark.parametrize("is_known", [True, False])
def test_prepares_leave_together_and_before_accepts(is_known: bool) -> None:
    async def main() -> None:
        peers, rounds = Mock(), [Mock(), Mock(), Mock()]
        accept, prepares = RegAccept(3, 4, b"a", NEW, b"", b""), [RegPrepare(3, 4, key, NEW) for key in (b"b", b"c")]
        batches = RoundBatches(peers)
        for send, told in zip([Send(A, accept), *[Send(A, one) for one in prepares]], rounds, strict=True):
            batches.send([send], told, lambda: True)
        await asyncio.sleep(1)
        sent, state = peers.send.call_args_list, RegState(OLD, b"l", b"s")
        assert [one.args[1] for one in sent] == [RegPrepares(prepares), accept]
        sent[0].args[3](A, RegStates([state, None], [0, 0]) if is_known else InvalidRequest("not known"), b"")
        alone = [call(A, prepare, b"", told) for prepare, told in zip(prepares, rounds[1:], strict=True)]
        assert sent[2:] == (alone[1:] if is_known else alone)
        assert [told.call_args for told in rounds] == [None, call(A, state, b"") if is_known else None, None]

    run(main, 1)


def test_reads_of_rounds_leave_together_and_each_hears_of_its_own_data() -> None:
    async def main() -> None:
        peers, rounds, state = Mock(), [Mock(), Mock(), Mock()], RegState(OLD, b"l", b"s")
        batches, reads = RoundBatches(peers), [RegRead(3, 4, key, True) for key in (b"a", b"b", b"c")]
        bare = [RegRead(3, 4, one.key, False) for one in reads]
        for with_data, without, told in zip(reads, bare, rounds, strict=True):
            batches.send([Send(A, with_data), Send(B, without)], told, lambda: False)
        await asyncio.sleep(1)
        sent = peers.send.call_args_list
        assert [one.args[:2] for one in sent] == [(A, RegReads(reads)), (B, RegReads(bare))]
        sent[0].args[3](A, RegStates([state, None, state], [2, 0, 3]), b"aaccc")
        assert [told.call_args for told in rounds] == [call(A, state, b"aa"), None, call(A, state, b"ccc")]
        assert sent[2:] == [call(A, reads[1], b"", rounds[1])]

    run(main, 1)


def test_a_prepare_is_not_sent_again_once_its_round_has_gone_on_or_ended() -> None:
    async def main() -> None:
        peers, rounds, third = Mock(), dict[bytes, Running](), NodeId("C")
        batches, absent = RoundBatches(peers), RegState(NONE, b"", b"")
        for key in (b"accepting", b"given up", b"asking"):
            target = Target(key, 3, 4, ((A, B, third),))
            machine = WriteRound(target, Ballot(2, 1), lambda _: Decision(Value(b"l", b"s", b"")), first=True)
            rounds[key] = Running(machine, batches.send, Mock(), Mock(), Mock())
            rounds[key].begin(1.0, 60.0)
        rounds[b"accepting"].wake(asyncio.get_running_loop().time())  # so it asks the third too
        await asyncio.sleep(1)
        told = {one.args[0]: partial(one.args[3], one.args[0]) for one in peers.send.call_args_list}
        told[A](RegStates([absent] * 3, [0] * 3), b"")
        told[third](absent, b"")
        rounds[b"given up"].finished.cancel()
        peers.send.reset_mock()
        told[B](InvalidRequest("not known"), b"")
        assert [one.args[1].key for one in peers.send.call_args_list] == [b"asking"]

    run(main, 1)


def test_what_did_not_arrive_fails_for_each_and_is_not_sent_again() -> None:
    async def main() -> None:
        takers = Takers(Unreachable("away"))
        takers.accept(b"one", (A,))
        takers.accept(b"two", (A,))
        await asyncio.sleep(1)
        assert len(takers.messages) == 1 and list(takers.heard.values()) == [takers.failure] * 2

    run(main, 1)


@pytest.mark.parametrize(
    ("sizes", "counts"),
    [
        ([0] * (REGISTERS_AT_ONCE_MAX + 2), [REGISTERS_AT_ONCE_MAX, 2]),
        ([ACCEPTS_BYTES_MAX // 3] * 5, [2, 2, 1]),
        ([0, 2 * ACCEPTS_BYTES_MAX, 0, 0], [1, 1, 2]),
    ],
)
def test_a_message_of_accepts_is_bounded(sizes: list[int], counts: list[int]) -> None:
    async def main() -> None:
        takers = Takers()
        for number, size in enumerate(sizes):
            takers.accept(b"%d" % number, (A,), size)
        await asyncio.sleep(1)
        assert [len(keys) for _, keys in takers.messages] == counts and len(takers.heard) == len(sizes)

    run(main, 1)


def test_writes_of_one_moment_outlive_a_power_cut_of_all(monkeypatch: pytest.MonkeyPatch) -> None:
    came = Mock(wraps=accepts_in)
    monkeypatch.setattr("objstore.node.registers.accepts_in", came)

    async def main() -> None:
        async with SimCluster(1, nodes=6, repairer_count=1) as cluster:
            one, two = cluster.engines[:2]
            await one.create_bucket("b")
            for again in range(2):  # the second time in one round, and so all in one turn
                await asyncio.gather(*(put(one, "b", f"k{n}", b"%d" % (n + again)) for n in range(40)))
            for machine in cluster.machines:
                cluster.kill(machine, power=True)
            for machine in cluster.machines:
                await cluster.start_node(machine)
            assert [await fetch(two, "b", f"k{n}") for n in range(40)] == [b"%d" % (n + 1) for n in range(40)]

    run(main, 1)
    assert came.called
