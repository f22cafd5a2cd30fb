"""What is deleted side by side goes to each node together, and each hears what became of its own."""

from __future__ import annotations

import asyncio
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest

from objstore.adapters.clock import SystemClock
from objstore.model.errors import InvalidRequest, Unreachable
from objstore.model.ids import BlobId, NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.repair.deletion import BLOBS_AT_ONCE, FRAGMENTS_PER_CALL, Deletion, Together
from objstore.wire.messages import FragDelete, FragErase, Ok
from tests.sim.loop import run

ONE, TWO = NodeId("1" * 16), NodeId("2" * 16)


class Nodes:
    """Each takes a second, and fails what begins while it is `broken`."""

    def __init__(self) -> None:
        self.asked: list[tuple[NodeId, int]] = []
        self.erased: dict[NodeId, set[bytes]] = {ONE: set(), TWO: set()}
        self.broken: set[NodeId] = set()
        self.slow: set[NodeId] = set()  # these take nine
        self.old: set[NodeId] = set()  # of an earlier release

    def is_up(self, node: NodeId) -> bool:
        return True

    async def call(self, node: NodeId, request: Any, payload: Any = b"", *, timeout_s: float = 1.0) -> Any:
        if node in self.old and isinstance(request, FragErase):
            raise InvalidRequest("the request inside cannot be read: Invalid value 'FragErase' - at `$[0]`")
        assert isinstance(request, FragDelete if node in self.old else FragErase)
        names = [request.fragments[at : at + 21] for at in range(0, len(request.fragments), 21)]
        self.asked.append((node, len(names)))
        broken = node in self.broken
        await asyncio.sleep(9.0 if node in self.slow else 1.0)
        if broken:
            raise Unreachable("it is away")
        if isinstance(request, FragDelete):
            names = [name for name in names if partition_of(name) == request.partition]  # it leaves others alone
        self.erased[node].update(names)
        return Ok(), b""


def partition_of(fragment: bytes) -> int:
    return fragment[-1] % 4


def fragments(blob: int, count: int = 6) -> list[bytes]:
    return [blob.to_bytes(16, "big") + number.to_bytes(5, "big") for number in range(count)]


def of_both(blob: int) -> dict[NodeId, list[bytes]]:
    return {ONE: fragments(blob), TWO: fragments(blob)}


def test_many_blobs_cost_each_node_one_call_and_all_hear_of_it_in_one_turn() -> None:
    async def main() -> None:
        nodes, loop = Nodes(), asyncio.get_running_loop()
        together = Together(nodes, partition_of)
        order: list[str] = []

        async def one(blob: int) -> None:
            assert await together.erase(of_both(blob)) == {ONE, TWO}
            order.append("heard")
            loop.call_soon(order.append, "next turn")

        await asyncio.gather(*map(one, range(30)))
        assert order == ["heard"] * 30 + ["next turn"] * 30
        assert sorted(nodes.asked) == [(ONE, 30 * 6), (TWO, 30 * 6)]
        assert nodes.erased[ONE] == nodes.erased[TWO] == {name for blob in range(30) for name in fragments(blob)}

    run(main, 1)


def test_a_call_has_its_bound_and_a_node_confirms_only_with_the_last() -> None:
    async def main() -> None:
        nodes = Nodes()
        half = FRAGMENTS_PER_CALL // 2 + 1
        together = Together(nodes, partition_of)
        asyncio.get_running_loop().call_later(0.5, nodes.broken.add, ONE)
        found = await asyncio.gather(*(together.erase({ONE: fragments(blob, half)}) for blob in range(3)))
        assert nodes.asked == [(ONE, FRAGMENTS_PER_CALL), (ONE, 3 * half - FRAGMENTS_PER_CALL)]
        assert found == [set()] * 3

    run(main, 1)


def test_each_hears_of_the_calls_that_had_its_own() -> None:
    async def main() -> None:
        nodes = Nodes()
        together = Together(nodes, partition_of)

        async def after(seconds: float, owed: dict[NodeId, list[bytes]]) -> set[NodeId]:
            await asyncio.sleep(seconds)
            return await together.erase(owed)

        nodes.broken.add(ONE)
        asyncio.get_running_loop().call_later(1.5, nodes.broken.clear)
        late = after(0.5, of_both(2)), after(0.6, {ONE: fragments(3)}), after(1.7, of_both(4))
        assert await asyncio.gather(after(0.0, of_both(1)), *late) == [{TWO}, {TWO}, set(), {ONE, TWO}]
        assert nodes.erased[ONE] == set(fragments(4))

    run(main, 1)


def test_a_slow_node_holds_up_only_those_who_need_it_and_only_while_it_is_slow() -> None:
    async def main() -> None:
        nodes, now = Nodes(), asyncio.get_running_loop().time
        together = Together(nodes, partition_of)

        async def seconds(owed: dict[NodeId, list[bytes]]) -> int:
            began = now()
            assert await together.erase(owed) == set(owed)
            return round(now() - began)

        async def side_by_side() -> list[int]:
            nodes.asked.clear()
            return [*await asyncio.gather(seconds(of_both(1)), seconds(of_both(2)), seconds({TWO: fragments(3)}))]

        nodes.slow.add(ONE)
        await side_by_side()
        assert await side_by_side() == [9, 9, 1] and len(nodes.asked) == 3
        nodes.slow.clear()
        await side_by_side()
        assert await side_by_side() == [1, 1, 1] and len(nodes.asked) == 2

    run(main, 1)


@pytest.mark.parametrize(("cancelled", "after_s"), list(product(range(3), (0.2, 1.2))))
def test_who_gives_up_leaves_nobody_waiting_or_misled(cancelled: int, after_s: float) -> None:
    async def main() -> None:
        nodes = Nodes()
        together = Together(nodes, partition_of)
        tasks = []
        for blob in range(3):
            tasks.append(asyncio.create_task(together.erase({ONE: fragments(blob)})))
            await asyncio.sleep(0.1)
        await asyncio.sleep(after_s)  # the first call is under way, or the second
        tasks[cancelled].cancel()
        for blob, found in enumerate(await asyncio.gather(*tasks, return_exceptions=True)):
            if not isinstance(found, asyncio.CancelledError):
                assert found == ({ONE} if nodes.erased[ONE].issuperset(fragments(blob)) else set())
        assert await together.erase({ONE: fragments(3)}) == {ONE}

    run(main, 1)


def test_nodes_that_are_not_upgraded_yet_delete_as_well() -> None:
    """Repairers are upgraded first. What nodes do not delete is asked for again every second, for each blob."""

    async def main() -> None:
        nodes = Nodes()
        nodes.old.add(ONE)
        together = Together(nodes, partition_of)
        await asyncio.gather(*(together.erase(of_both(blob)) for blob in range(3)))
        assert nodes.erased[ONE] == nodes.erased[TWO] == {name for blob in range(3) for name in fragments(blob)}

    run(main, 1)


def test_a_blob_is_gone_when_every_member_has_said_so_and_nobody_is_asked_twice() -> None:
    topology = SimpleNamespace(node_ids=(ONE, TWO), map=SimpleNamespace(newest=SimpleNamespace(out=())))
    topology.likely_holders = lambda partition: (ONE, TWO)
    inventory: Any = SimpleNamespace(topology=topology, partition_of=len, shards_listed=lambda segment: [])
    refs = [BlobRef(BlobId(bytes([n]) * 16), 15, "zfec", 4, 2, 1, 10) for n in range(2 * BLOBS_AT_ONCE + 1)]

    async def main() -> None:
        nodes, loop = Nodes(), asyncio.get_running_loop()
        deletion = Deletion(nodes, inventory, SystemClock(), 0)
        loop.call_later(0.5, nodes.broken.add, TWO)
        loop.call_later(1.5, nodes.broken.clear)
        assert await deletion.blobs(refs) == {ref.id for ref in (*refs[:BLOBS_AT_ONCE], refs[-1])}
        assert all(deletion.begun(ref.id) for ref in refs) and len(nodes.asked) == 6
        assert await deletion.all(refs) and nodes.asked[6:] == [(TWO, BLOBS_AT_ONCE * 12)]
        places = list(product(range(2), range(6)))
        assert nodes.erased[ONE] == nodes.erased[TWO] == {FragmentId(r.id, *at).pack() for r in refs for at in places}

    run(main, 1)
