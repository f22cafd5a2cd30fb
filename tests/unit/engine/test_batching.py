"""Reads that begin together share their messages, and have a result only where a whole majority agrees."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import cast

import pytest

from objstore.engine.batching import Agreed, ReadBatches
from objstore.engine.peers import Peers
from objstore.model.clock import Ballot
from objstore.model.errors import InvalidRequest, ObjstoreError
from objstore.model.ids import NodeId
from objstore.model.limits import READS_AT_ONCE_MAX, SCAN_BYTES_MAX
from objstore.model.records import Value
from objstore.node.register_pages import read_many
from objstore.register.acceptor import NONE
from objstore.register.proposer import Target, forgotten
from objstore.wire.messages import RegRead, RegReads, RegStale, RegState, Reply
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
        keys = [b"k" * number for number in range(1, READS_AT_ONCE_MAX + 4)]
        reads = [acceptors.read(key, (A, B) if len(key) % 3 else (B, A)) for key in keys]
        acceptors.read(b"given up").cancel()
        await asyncio.sleep(0)
        assert await asyncio.gather(*reads, acceptors.read(b"later")) == [*map(agreed, keys), agreed(b"later")]
        assert sorted(acceptors.asked) == [1, 1, 4, 4, READS_AT_ONCE_MAX, READS_AT_ONCE_MAX]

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
