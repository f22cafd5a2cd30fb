"""What is done for one object asks a few nodes, however many there are; and the others where these do not suffice."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs

from objstore.model import limits
from objstore.model.cluster import View, encode_map
from objstore.model.errors import IncompleteBody
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef
from objstore.node.service import NodeService
from objstore.repair.inventory import Inventory
from objstore.wire.messages import FragErase, FragLocate, FragRead, Named, Request, decode_request
from tests.sim.loop import run
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, body, get, machine_of

NODES = 24
LIKELY = 12
SIZE = 50_000


class Large:
    """`asked`: by the kind of a request, who got one."""

    def __init__(self, sim: MappedCluster) -> None:
        self.sim, self.engine = sim, sim.engines[0]
        self.peers = self.engine.peers
        self.data = sim.random.randbytes(SIZE)
        self.asked: defaultdict[type, set[NodeId]] = defaultdict(set)
        self.read_s = 0.0
        self.hanging: set[NodeId] = set()

    async def put(self, far: int = 0) -> BlobRef:
        """`far`: so many shards go past all likely holders, as if these were full."""
        topology, owners = self.peers.topology, self.peers.topology.data_owners

        def stand_ins(partition: int, *_: object) -> tuple[NodeId, ...]:
            return (*topology.handoff(partition)[-6:][:far], *owners(partition)[far:])

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(topology, "data_owners", stand_ins)
            return (await self.engine.put_object("b", "k", body(self.data), SIZE, {})).blobs[0]

    async def read(self) -> None:
        assert await get(self.engine, "b", "k") == self.data

    def in_order(self, ref: BlobRef, segment: int = 0) -> tuple[NodeId, ...]:
        """Owners, then stand-ins."""
        topology = self.peers.topology
        partition = topology.partition_of_blob(ref.id, segment)
        return (*topology.data_owners(partition), *topology.handoff(partition))

    def fragments(self) -> int:
        return sum(machine.service.stats().fragments for machine in self.sim.machines if machine.service)


Case = Callable[[Large], Coroutine[Any, Any, None]]


@pytest.fixture
def with_large(monkeypatch: pytest.MonkeyPatch) -> Callable[[Case], None]:
    handle = NodeService.handle

    async def main(case: Case) -> None:
        async with MappedCluster(3, nodes=NODES, gateways=1) as sim:
            large = Large(sim)

            async def watched(node: NodeService, request: Request, payload: Any) -> Any:
                kind = type(decode_request(request.request) if isinstance(request, Named) else request)
                large.asked[kind].add(node.id)
                if kind in (FragRead, FragLocate):
                    await asyncio.sleep(60 if node.id in large.hanging else large.read_s * (kind is FragRead))
                return await handle(node, request, payload)

            monkeypatch.setattr(NodeService, "handle", watched)
            await large.engine.create_bucket("b")
            await case(large)

    return lambda case: run(lambda: main(case), 3)


def test_shards_that_are_only_late_are_not_looked_for_everywhere(with_large: Callable[[Case], None]) -> None:
    async def case(large: Large) -> None:
        await large.put()
        large.read_s = 3.0
        await large.read()
        assert len(large.asked[FragLocate]) == LIKELY

    with_large(case)


@pytest.mark.parametrize(
    ("far", "hanging", "within_s"),
    [(6, [], 0.2), (3, [], 0.2), (6, [6, 12], 2.5), (6, range(6), 5.0)],
    ids=["all", "some", "beside a likely node and another that hang", "while their owners hang"],
)
def test_shards_that_are_far_are_found(
    with_large: Callable[[Case], None], far: int, hanging: Sequence[int], within_s: float
) -> None:
    async def case(large: Large) -> None:
        nodes = large.in_order(await large.put(far))
        large.hanging = {nodes[place] for place in hanging}
        began = large.sim.loop.time()
        await large.read()
        assert len(large.asked[FragLocate]) == NODES and large.sim.loop.time() - began < within_s  # virtual time

    with_large(case)


def test_shards_that_have_not_moved_yet_are_looked_for_where_they_were(with_large: Callable[[Case], None]) -> None:
    async def case(large: Large) -> None:
        await large.put()
        before = large.peers.topology
        layout, epoch = before.map.current.layout, before.epoch
        far = [tuple(map(layout.nodes.index, before.handoff(one)[-6:])) for one in range(len(layout.data))]
        moved = structs.replace(layout, data=tuple(far))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("objstore.placement.topology._Placement.handoff", lambda *_: ())  # none by chance
            for view in (View(epoch + 1, moved), View(epoch + 2, moved)):  # the second as when a node is out
                large.peers.directory.offer(encode_map(structs.replace(before.map, current=view)))
            assert large.peers.topology.epoch == epoch + 2
            await large.read()
        assert len(large.asked[FragLocate]) == 12  # old and new owners

    with_large(case)


@pytest.mark.parametrize("are_full", [False, True])
def test_a_write_that_fails_is_erased_where_it_may_be(with_large: Callable[[Case], None], are_full: bool) -> None:
    async def case(large: Large) -> None:
        async def broken() -> AsyncIterator[bytes]:
            yield large.data[1:]
            if are_full:
                large.peers.directory.full = frozenset(large.peers.topology.node_ids[5:])

        with pytest.raises(IncompleteBody):
            await large.engine.put_object("b", "k", broken(), SIZE, {})
        await asyncio.sleep(1)
        assert len(large.asked[FragErase]) == (NODES if are_full else LIKELY)

    with_large(case)


@pytest.mark.parametrize(("far", "asked"), [(0, LIKELY), (6, LIKELY + 6)])
def test_garbage_goes_from_its_holders_and_waits_for_no_others(
    with_large: Callable[[Case], None], far: int, asked: int
) -> None:
    async def case(large: Large) -> None:
        nodes = large.in_order(await large.put(far))
        await large.engine.delete_object("b", "k")
        await Repaired(large.sim, replace(SETTINGS, out_after_s=600.0)).start("r1")
        await asyncio.sleep(SETTINGS.garbage_delay_s - 1)
        likely, other = [machine_of(large.sim, node) for node in nodes[LIKELY - 1 : LIKELY + 1]]
        for machine in (likely, other):
            large.sim.kill(machine)
        assert large.fragments() == 6
        await asyncio.sleep(10)
        assert not large.fragments()
        for machine in (likely, other):
            await large.sim.start_node(machine)
            await asyncio.sleep(10)
        assert len(large.asked[FragErase]) == asked

    with_large(case)


def test_garbage_of_which_a_shard_is_not_listed_is_erased_everywhere(
    with_large: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def case(large: Large) -> None:
        await large.put(far=1)
        await large.engine.delete_object("b", "k")
        add = Inventory._add
        monkeypatch.setattr(Inventory, "_add", lambda it, node, fragment: fragment[-1] and add(it, node, fragment))
        await Repaired(large.sim).start("r1")
        await asyncio.sleep(SETTINGS.garbage_delay_s + 5)
        assert not large.fragments()

    with_large(case)


@pytest.mark.parametrize("is_garbage", [False, True])
def test_each_segment_is_erased_where_it_is(
    with_large: Callable[[Case], None], monkeypatch: pytest.MonkeyPatch, is_garbage: bool
) -> None:
    monkeypatch.setattr(limits, "SEGMENT_SIZE", SIZE // 5)

    async def case(large: Large) -> None:
        ref = await large.put()
        assert large.fragments() == 5 * 6
        if is_garbage:
            await large.engine.delete_object("b", "k")
            await Repaired(large.sim).start("r1")
        else:
            large.engine._writer.discard((ref,))
        await asyncio.sleep(SETTINGS.garbage_delay_s + 5)
        assert not large.fragments()

    with_large(case)
