"""Moving the metadata from one view to the next: fence, sync, switch. Everything needed to go on is in the map.

    begin     newcomers forget what they knew of the partition (INV-6) and the map gets `next`: from its turn on every
              operation needs majorities of both owner sets, under the joint tag. Partitions take turns, in waves
    fence     a majority of the old owners refuses older tags for good: no old-only operation can commit any more
    sync      per register the highest ballot of a majority of fenced old owners goes to a majority of the new ones
    mark      the partition's bit in the map; its operations need the new owners alone, and the next wave begins
    finish    all marked: `next` becomes `current`, and former owners forget

Three things sync must respect, or an acknowledged write could vanish (tests/unit/repair/test_transition.py):

- an old owner outside the majority may hold a ballot that was never chosen. Whoever made it had a majority of
  promises, so one of the majority here promised it. Where a promise is above the highest accepted ballot, copying
  is not enough: the register is *settled*, by a full round under the joint tag, above that promise;
- RegInstall keeps promises like an accept does. A register that could not be installed on a majority is settled;
- what old owners have forgotten, new ones must know as forgotten: a majority of them takes over the floor (INV-11),
  after the values, which it would shut out; and what was reserved there (INV-27), for the same reason as a promise of
  one register. Where one of the old majority has forgotten what another still holds, the floor is a promise above that
  ballot like any other, and the register is settled.

Every step is safe to repeat, and to be done by two leaders at once: tags and ballots only rise, and the map is
changed by compare-and-swap.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import itemgetter

import msgspec

from objstore.cluster.port import MAP_KEY, Coordinator
from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.cluster import ClusterMap, Layout, Node, NodeLease, View, encode_map
from objstore.model.errors import ObjstoreError, QuorumLost, StaleEpoch
from objstore.model.ids import NodeId
from objstore.model.records import RegisterKey
from objstore.placement.topology import Topology
from objstore.register.forgetting import Look
from objstore.register.quorum import has_majority, is_quorum
from objstore.repair import comparing
from objstore.repair.comparing import differing, in_turns
from objstore.repair.controller import room_for_out
from objstore.repair.fencing import fence, is_blank, next_wave, shed, sizes_of
from objstore.repair.ports import Settle
from objstore.repair.reading import Whole, installing, look_at, pull_whole
from objstore.repair.slices import give_way
from objstore.wire.messages import (
    Ok,
    RecDone,
    RegDrop,
    RegForget,
    RegRefused,
    RegReserve,
    RegState,
)

log = logging.getLogger(__name__)

WIDTH = 16  # partitions synced at a time
BATCH = 128  # partitions per change of the map,
LARGE_BATCH = 2  # ... or large ones: each takes memory, and so long that a leader should not lose many
DROP_TIMEOUT_S = 30.0
SHEDDING_ONE_OF = 32  # nodes at a time: its writers wait for each step, and clients need a majority that is free

_ZERO = bytes(16)

Best = Mapping[bytes, tuple[bytes, NodeId]]  # by key: the highest accepted ballot, and who holds it
Keys = Mapping[NodeId, Collection[bytes]]


@dataclass(frozen=True, slots=True)
class Versioned:
    """A map as it is in the coordinator."""

    map: ClusterMap
    revision: int


@dataclass(frozen=True, slots=True)
class Step:
    """What became of a step: the map as it is now, and why it went no further ("" = nothing holds it up)."""

    now: Versioned
    held_up: str = ""


class Transition:
    def __init__(self, calls: Calls, coordinator: Coordinator, settle: Settle) -> None:
        self._calls = calls
        self._coordinator = coordinator
        self._settle = settle
        self._last: Topology | None = None
        self._sizes: dict[int, int] = {}  # of partitions, from before their turn

    def _topology_of(self, cluster_map: ClusterMap) -> Topology:
        self._last = Topology(cluster_map, self._last)
        return self._last

    # --- begin ---

    async def begin(
        self,
        start: Versioned,
        layout: Layout,
        out: Collection[NodeId],
        *,
        newcomers: Sequence[Node] = (),
        leaving: Collection[NodeId] = (),
    ) -> Step:
        """Publish the view after the current one: a new layout, or the same with other nodes out.

        Nodes that cannot be prepared are left out of it as well, as far as others can stand in for them. `newcomers`
        become members with it, `leaving` are none any more once it holds."""
        now = start.map
        widened = msgspec.structs.replace(now, nodes=(*now.nodes, *newcomers), leaving=tuple(sorted(leaving)))
        return await self.publish(start, widened, layout, out)

    async def publish(
        self,
        start: Versioned,
        draft: ClusterMap,
        layout: Layout,
        out: Collection[NodeId],
        agreed: Callable[[], Awaitable[bool]] | None = None,
    ) -> Step:
        """As `begin`. `draft`: the map to be, but for its next view. `agreed`: asked when all is prepared."""
        assert start.map.next is None
        room = room_for_out(draft.code, layout)
        left_out = sorted(set(out))
        why = ""
        while True:
            view = View(start.map.current.epoch + 1, layout, tuple(left_out))
            planned = msgspec.structs.replace(draft, next=view)
            silent = await self._prepare(planned)
            if not silent:
                break
            nobody_else = set(silent) <= set(left_out)  # they keep their slots though they are out
            left_out = sorted({*left_out, *silent})
            why = f"{draft.names_of(silent)} cannot be prepared to take metadata: no answer"
            if nobody_else or sum(node in layout.nodes for node in left_out) > room:
                return Step(start, why)
        if draft == start.map and layout == start.map.current.layout and view.out == start.map.current.out:
            return Step(start, why)
        if agreed is not None and not await agreed():
            return Step(start)
        topology = self._topology_of(planned)
        same = [p for p in range(planned.partitions) if _same_owners(topology, p)]
        up = set(filter(self._calls.is_up, topology.node_ids))
        waiting = await self._behind_next_wave(topology, set(range(planned.partitions)).difference(same), up)
        counted = msgspec.structs.replace(planned, to_move=sum(self._sizes.values()), moved=0)
        return await self._put(start, counted.marked(same, waiting))

    async def replace(self, start: Versioned, old: NodeId, new: Node) -> Step:
        """Publish a layout in which `new`, not a member yet, has every slot of `old`; `old` leaves when it holds."""
        current = start.map.current
        nodes = tuple(new.id if node == old else node for node in current.layout.nodes)
        layout = msgspec.structs.replace(current.layout, nodes=nodes)
        out = [node for node in current.out if node != old]
        return await self.begin(start, layout, out, newcomers=(new,), leaving=(old,))

    async def drop(self, start: Versioned, gone: NodeId) -> Step:
        """Let go of a member without a share."""
        current = start.map.current
        assert gone not in current.layout.nodes
        out = [node for node in current.out if node != gone]
        return await self.begin(start, current.layout, out, leaving=(gone,))

    async def _prepare(self, planned: ClusterMap) -> list[NodeId]:
        """Make every newcomer forget. Returns those that did not confirm. The dead are hardly waited for, as others may
        be back that are needed; but who only failed a call just now is asked, or it would be left out for that."""
        assert planned.next is not None
        topology = self._topology_of(planned)
        newcomers: dict[NodeId, list[int]] = {}
        for partition in range(planned.partitions):
            old = topology.meta_owners(partition, planned.current)
            for node in topology.meta_owners(partition, planned.next):
                if node not in old:
                    newcomers.setdefault(node, []).append(partition)
        silent: list[NodeId] = []

        async def drop(node: NodeId) -> None:
            while await shed(self._calls, node, newcomers[node], 2 * planned.current.epoch):
                pass
            try:
                request = RegDrop(newcomers[node], _joint_tag(planned))
                timeout_s = DROP_TIMEOUT_S if self._calls.is_up(node) else limits.CONNECT_TIMEOUT_S
                await ask(self._calls, node, request, Ok, timeout_s=timeout_s)
            except ObjstoreError as error:
                log.warning("transition: node %s is not ready to take metadata: %s", node, error)
                silent.append(node)

        await in_parallel(WIDTH, sorted(newcomers), drop)
        return silent

    # --- go on ---

    async def advance(self, now: Versioned) -> Step:
        """Sync up to BATCH partitions and mark them, and all blank ones, and after the last begin the next wave; or
        finish. Call it again until the map has no `next`."""
        assert now.map.next is not None
        topology = self._topology_of(now.map)
        waiting = set(filter(now.map.is_waiting, range(now.map.partitions)))
        left = [p for p in range(now.map.partitions) if not now.map.is_synced(p) and p not in waiting]
        if not left and not waiting:
            return await self._finish(now)
        old = {p: topology.meta_owners(p, now.map.current) for p in left}
        fenced = await fence(self._calls, old, _joint_tag(now.map))
        ready = [p for p in left if has_majority(old[p], fenced)]
        reasons: dict[str, None] = {}
        if unfenced := next((old[p] for p in left if not has_majority(old[p], fenced)), None):
            reasons[_majority_lost(topology, "old", unfenced, fenced)] = None
        up = set(filter(self._calls.is_up, topology.node_ids))
        blank = {
            p for p in ready if is_blank(p, old[p], fenced) and has_majority(topology.meta_owners(p, now.map.next), up)
        }
        ready, synced = [p for p in ready if p not in blank], sorted(blank)

        async def sync(partition: int) -> None:
            try:
                await self._sync(topology, partition, fenced)
            except ObjstoreError as error:
                log.info("transition: partition %d waits: %s", partition, error)
                reasons[str(error)] = None
            else:
                synced.append(partition)

        sizes = await sizes_of(self._calls, {p: [node for node in old[p] if node in fenced] for p in ready})
        large = {p for p in ready if p not in sizes or sizes[p] > comparing.LARGE}
        batches = _cut([p for p in ready if p not in large], BATCH) + _cut(sorted(large), LARGE_BATCH)
        while batches:
            await in_parallel(WIDTH, batches.pop(0), sync)
            if synced:
                break
        moved = sum([self._sizes.get(p, sizes.get(p, 0)) for p in synced])  # as they were counted in `to_move`
        if batches:
            return await self._put(now, now.map.marked(synced, waiting, moved))
        why = next(iter(reasons), "")
        up = set(filter(self._calls.is_up, topology.node_ids))  # anew: the syncs may have taken long
        behind = await self._behind_next_wave(topology, waiting, up)  # those that are stuck hold up no others
        if not synced and behind == waiting:
            return Step(now, why or _why_stuck(topology, min(waiting), up))
        step = await self._put(now, now.map.marked(synced, behind, moved))
        return Step(step.now, step.held_up or why)

    async def _behind_next_wave(self, topology: Topology, waiting: set[int], up: Collection[NodeId]) -> set[int]:
        """Also those that could not move: their old owners may go on alone.

        Sizes are asked for once in a change, and not in each wave: a node may hang."""
        able = [p for p in sorted(waiting) if is_quorum(topology.coming_view(p).sets, up)]
        sizes = self._sizes = self._sizes if topology.map.waiting else {}
        old = {p: topology.meta_owners(p, topology.map.current) for p in able if p not in sizes}
        sizes |= await sizes_of(self._calls, old)
        return waiting.difference(next_wave({p: sizes.get(p, comparing.LARGE + 1) for p in able}))

    async def _finish(self, now: Versioned) -> Step:
        assert now.map.next is not None
        view = now.map.next
        assert not set(now.map.leaving) & set(view.layout.nodes)
        members = tuple(node for node in now.map.nodes if node.id not in now.map.leaving)
        done = msgspec.structs.replace(now.map, nodes=members, current=view, next=None, synced=b"", leaving=())
        return await self._put(now, msgspec.structs.replace(done, to_move=0, moved=0))

    async def forget(self, cluster_map: ClusterMap) -> bool:
        """Former owners shed some of what they still hold; only where the map has no `next`. True: there is more."""
        assert cluster_map.next is None
        topology, view = self._topology_of(cluster_map), cluster_map.current
        owners = [topology.meta_owners(partition, view) for partition in range(cluster_map.partitions)]
        left: list[int] = []

        async def one(node: NodeId) -> None:
            foreign = [partition for partition, some in enumerate(owners) if node not in some]
            left.append(await shed(self._calls, node, foreign, 2 * view.epoch))

        await in_parallel(1 + len(topology.node_ids) // SHEDDING_ONE_OF, topology.node_ids, one)
        return any(left)

    # --- sync of one partition ---

    async def _sync(self, topology: Topology, partition: int, fenced: Collection[NodeId]) -> None:
        """Returns when the partition is safe with its new owners; raises Unavailable when it cannot be now."""
        assert topology.map.next is not None
        tag = _joint_tag(topology.map)
        old = topology.meta_owners(partition, topology.map.current)
        new = topology.meta_owners(partition, topology.map.next)
        _need_majority(topology, "new", new, list(filter(self._calls.is_up, new)))  # before all is read in vain
        looks = await self._look(partition, dict.fromkeys((*(node for node in old if node in fenced), *new)))
        sources = {node: looks[node] for node in old if node in looks and looks[node].fence >= tag}
        targets = {node: looks[node] for node in new if node in looks}
        _need_majority(topology, "old", old, sources)
        _need_majority(topology, "new", new, targets)

        best, unsettled = await _decide(sources)
        lacking = await _lacking(targets, best)
        await self._copy(partition, tag, best, sources, lacking)
        lacking |= await _lacking(await self._look(partition, [node for node in lacking if lacking[node]]), best)
        without = Counter(chain.from_iterable(lacking.values()))
        unsettled += [key for key, count in without.items() if len(lacking) - count <= len(new) // 2]
        await self._settle_all(unsettled)
        await self._shut(topology, partition, sources, lacking)

    async def _settle_all(self, keys: Sequence[bytes]) -> None:
        """Many at a time: each that clients wrote between two of the looks may be among them."""
        errors: list[ObjstoreError] = []

        async def one(key: bytes) -> None:
            try:
                if not errors:
                    await self._settle(RegisterKey.unpack(key))
            except ObjstoreError as error:
                errors.append(error)

        await in_parallel(WIDTH, keys, one)
        if errors:
            raise errors[0]

    async def _shut(self, topology: Topology, partition: int, sources: Mapping[NodeId, Look], lacking: Keys) -> None:
        """What absent registers refused at the old owners they refuse at the new ones: up to the floor, and below what
        was reserved. Those that lack a register come last: it would then have to be written anew to get there."""
        assert topology.map.next is not None
        tag = _joint_tag(topology.map)
        floor = max(look.floor for look in sources.values())
        reserved = max(look.reserved for look in sources.values())
        if floor == reserved == _ZERO:
            return
        new = topology.meta_owners(partition, topology.map.next)
        knowing: dict[NodeId, None] = {}

        async def one(node: NodeId) -> None:
            try:
                if floor != _ZERO:
                    await ask(self._calls, node, RegForget(partition, tag, floor), Ok, timeout_s=limits.RPC_TIMEOUT_S)
                if reserved != _ZERO:
                    await self._reserve(node, RegReserve(partition, tag, reserved))
            except ObjstoreError as error:
                log.info("transition: node %s did not shut partition %d: %s", node, partition, error)
            else:
                knowing[node] = None

        whole = [node for node in lacking if not lacking[node]]
        await in_parallel(max(1, len(whole)), whole, one)
        if not has_majority(new, knowing):
            rest = [node for node in lacking if node not in knowing]
            await in_parallel(max(1, len(rest)), rest, one)
        _need_majority(topology, "new", new, knowing)

    async def _reserve(self, node: NodeId, request: RegReserve) -> None:
        """Who refuses has promised as much already, durably."""
        reply, _ = await self._calls.call(node, request, timeout_s=limits.RPC_TIMEOUT_S)
        if not isinstance(reply, RegState | RegRefused):
            raise StaleEpoch(f"partition {request.partition} is fenced")

    async def _look(self, partition: int, nodes: Collection[NodeId]) -> dict[NodeId, Look]:
        """What these nodes hold; those that do not answer are missing from the result."""
        found: dict[NodeId, Look] = {}

        async def one(node: NodeId) -> None:
            try:
                found[node] = await look_at(self._calls, node, partition)
            except ObjstoreError as error:
                log.info("transition: partition %d on node %s: %s", partition, node, error)

        asked = [node for node in nodes if self._calls.is_up(node)]
        await in_parallel(max(1, len(asked)), asked, one)
        return {node: found[node] for node in nodes if node in found}

    async def _copy(self, partition: int, tag: int, best: Best, sources: Mapping[NodeId, Look], lacking: Keys) -> None:
        by_source: dict[NodeId, list[bytes]] = {}
        for key in sorted(dict.fromkeys(chain.from_iterable(lacking.values()))):
            by_source.setdefault(best[key][1], []).append(key)
        for source, keys in by_source.items():
            await give_way()
            held = sorted([key for key, (accepted, _) in sources[source].ballots.items() if accepted != _ZERO])
            async for page in pull_whole(self._calls, source, partition, held, keys):
                await in_parallel(WIDTH, lacking, partial(self._install, partition, tag, page, lacking))

    async def _install(self, partition: int, tag: int, page: Sequence[Whole], lacking: Keys, node: NodeId) -> None:
        """Best effort: whether it arrived is seen by looking again."""
        records = [one for one in page if one.key in lacking[node]]
        if not records or not self._calls.is_up(node):
            return
        request, data = installing(partition, tag, records)
        try:
            await ask(self._calls, node, request, Ok, data, timeout_s=limits.RPC_TIMEOUT_S)
        except ObjstoreError as error:
            log.info("transition: node %s did not take %d registers: %s", node, len(records), error)

    # --- the map ---

    async def _put(self, before: Versioned, after: ClusterMap) -> Step:
        assert after.progress > before.map.progress, "INV-15"
        revision = await self._coordinator.put(MAP_KEY, encode_map(after), expected=before.revision)
        if revision is None:
            return Step(before, "the map was changed by someone else; reading it again")
        return Step(Versioned(after, revision))


async def release_journals(calls: Calls, cluster_map: ClusterMap, leases: Mapping[NodeId, NodeLease]) -> None:
    """Members that lost their index were synced by their peers before this layout held: nobody needs what they have
    of their former lives. Only where the map has no `next` and no recovery goes on. Best effort."""
    assert cluster_map.next is None and not cluster_map.recovering
    for node in cluster_map.nodes:
        lease = leases.get(node.id)
        if lease is not None and lease.lost:
            try:
                await ask(calls, node.id, RecDone(), Ok, timeout_s=limits.RPC_TIMEOUT_S)
            except ObjstoreError as error:
                log.info("node %s still has the journal of its former life: %s", node.name, error)
            else:
                log.info("node %s is whole again: the journal of its former life is removed", node.name)


async def _decide(sources: Mapping[NodeId, Look]) -> tuple[Best, list[bytes]]:
    """Registers that can be copied; and those with a promise above their highest accepted ballot.

    Promises of absent registers up to the floor are kept by the floor itself, and those that they share by `_shut`."""
    floor = max(look.floor for look in sources.values())
    first, one = next(iter(sources.items()))
    doubtful = await differing([look.ballots for look in sources.values()])
    best: dict[bytes, tuple[bytes, NodeId]] = {}
    async for some in in_turns(one.ballots.items()):
        for key, (accepted, promise) in some:
            if accepted == _ZERO or promise > accepted:
                doubtful.add(key)
            elif key not in doubtful:
                best[key] = accepted, first
    unsettled: list[bytes] = []
    async for keys in in_turns(sorted(doubtful)):
        for key in keys:
            accepted, node = max([(look.accepted(key), node) for node, look in sources.items()], key=itemgetter(0))
            if accepted == _ZERO:
                if any([look.ballots[key][1] > floor for look in sources.values() if key in look.ballots]):
                    unsettled.append(key)
            elif any([look.promised(key) > accepted for look in sources.values()]):
                unsettled.append(key)
            else:
                best[key] = accepted, node
    return best, unsettled


async def _lacking(looks: Mapping[NodeId, Look], best: Best) -> dict[NodeId, dict[bytes, None]]:
    """Registers of which each has accepted less."""
    found: dict[NodeId, dict[bytes, None]] = {node: {} for node in looks}
    async for some in in_turns(best.items()):
        for node, look in looks.items():
            held = look.ballots
            found[node] |= {key: None for key, (ballot, _) in some if key not in held or held[key][0] < ballot}
    return found


def _cut(partitions: Sequence[int], most: int) -> list[Sequence[int]]:
    return [partitions[at : at + most] for at in range(0, len(partitions), most)]


def _joint_tag(cluster_map: ClusterMap) -> int:
    assert cluster_map.next is not None
    return 2 * cluster_map.next.epoch - 1


def _same_owners(topology: Topology, partition: int) -> bool:
    """Nothing moves, and majorities of before and after meet: such a partition needs neither fence nor sync."""
    assert topology.map.next is not None
    old = topology.meta_owners(partition, topology.map.current)
    return sorted(old) == sorted(topology.meta_owners(partition, topology.map.next))


def _need_majority(topology: Topology, which: str, owners: Sequence[NodeId], nodes: Collection[NodeId]) -> None:
    if not has_majority(owners, nodes):
        raise QuorumLost(_majority_lost(topology, which, owners, nodes))


def _why_stuck(topology: Topology, partition: int, up: Collection[NodeId]) -> str:
    old, new = topology.coming_view(partition).sets
    which, owners = ("new", new) if has_majority(old, up) else ("old", old)
    return _majority_lost(topology, which, owners, up)


def _majority_lost(topology: Topology, which: str, owners: Sequence[NodeId], nodes: Collection[NodeId]) -> str:
    silent = [node for node in owners if node not in nodes]
    return (
        f"metadata cannot move: of {len(owners)} {which} owners of a partition only {len(owners) - len(silent)} "
        f"answer; bring back one of {topology.map.names_of(silent)}"
    )
