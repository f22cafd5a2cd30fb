"""Owners under a cluster map: the layout's table with out nodes replaced by their handoffs.

A view keeps two things apart. Its layout says who should own a partition (the base owners). Its `out` nodes are
gone for now; in each row an out owner is substituted by the first node in handoff order that is not out and owns
nothing there; for data by the first whose zone has room, if any has. The handoff order of a partition depends on the
base owners alone, not on who is out, and writers choose from it by the same rule. So a fragment handed off while its
owner was merely down is at home once the owner is declared out, and an owner that comes back finds its old slots.

A Topology is immutable and cheap to build: owners and orders are computed when first asked for, per partition, and
kept. Nothing here knows which nodes are alive: who wants only live ones filters.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from copy import copy
from functools import lru_cache
from typing import NamedTuple

import xxhash

from objstore.model.cluster import ClusterMap, Node, View
from objstore.model.ids import SYSTEM_BUCKET, BucketId, NodeId
from objstore.model.limits import BUCKET_SHARDS, SYSTEM_SHARDS
from objstore.model.records import RegisterKey, Space, after_prefix

Owners = tuple[NodeId, ...]

HANDOFFS_KEPT_MAX = 4096  # partitions; 32 MB with 1,000 nodes

# The part of a name that tells its shard. Registers that are scanned or changed together share one: the parts of an
# upload, and the upload.
_SHARD_BY = {Space.UPLOAD: slice(-16, None), Space.PART: slice(16)}
_WHOLE = slice(None)


class MetaView(NamedTuple):
    """Under what tag an operation on a metadata partition runs, and of which sets it needs a majority each."""

    tag: int
    sets: tuple[Owners, ...]


class Topology:
    """All questions of place, answered from one ClusterMap. Data uses the newest view."""

    def __init__(self, cluster_map: ClusterMap, before: Topology | None = None) -> None:
        """`before`: what it has computed is taken over where it is the same, and what was `hastened` there; one change
        of layout takes many maps."""
        self.map = cluster_map
        self.code = cluster_map.code
        self.epoch = cluster_map.newest.epoch
        self.node_ids: tuple[NodeId, ...] = tuple(node.id for node in cluster_map.nodes)
        self._nodes = {node.id: node for node in cluster_map.nodes}
        self._shift = 64 - cluster_map.partition_bits
        views = [view for view in (cluster_map.current, cluster_map.next) if view is not None]
        self._data: dict[int, _Placement] = {
            view.epoch: _Placement(b"data", view, view.layout.data, self._nodes) for view in views
        }
        self._meta: dict[int, _Placement] = {
            view.epoch: _Placement(b"meta", view, view.layout.meta, self._nodes) for view in views
        }
        self._meta_views: dict[int, MetaView] = {}
        self._hastened: frozenset[int] = frozenset()
        self._former: _Placement | None = None  # of data, under the last other layout that was seen
        if before is not None:
            is_same = before.epoch == self.epoch or before.map.newest.layout.data == cluster_map.newest.layout.data
            self._former = before._former if is_same else before._data[before.epoch]
        if before is not None and before._hastened and before.map.next == cluster_map.next:
            self._hastened = before._hastened
        if before is not None and before.map.nodes == cluster_map.nodes:
            for epoch in [view.epoch for view in views if view in (before.map.current, before.map.next)]:
                self._data[epoch], self._meta[epoch] = before._data[epoch], before._meta[epoch]

    def places_data_as(self, other: Topology) -> bool:
        return (self.map.newest, self.map.nodes) == (other.map.newest, other.map.nodes)

    def node(self, node_id: NodeId) -> Node:
        """A member; KeyError for others."""
        return self._nodes[node_id]

    def partition_of_blob(self, blob_id: bytes, segment: int) -> int:
        """Segments of one blob spread over all partitions."""
        return xxhash.xxh3_64_intdigest(blob_id + segment.to_bytes(4, "big")) >> self._shift

    def partition_of_register(self, key: RegisterKey) -> int:
        bucket, space, name = key
        shard = xxhash.xxh3_64_intdigest(name[_SHARD_BY.get(space, _WHOLE)]) % _shards(bucket)
        return _partition_of_shard(bucket, shard, self._shift)

    def partitions_of(self, bucket: BucketId) -> Mapping[int, int]:
        """Where a scan of the bucket must look, in ascending order; and how many of its shards are there. Of 16 shards
        in 1,024 partitions two meet in one bucket of nine."""
        return _partitions_of(bucket, self._shift)

    def partitions_between(self, start: RegisterKey, end: bytes) -> Collection[int]:
        """Of these, where names from `start` to below `end` can be: the parts of one upload are in one."""
        upload = start.name[_SHARD_BY[Space.PART]]
        if start.space == Space.PART and len(upload) == 16 and b"" < end <= after_prefix(upload):
            return (self.partition_of_register(start),)
        return self.partitions_of(start.bucket)

    def data_owners(self, partition: int, view: View | None = None) -> Owners:
        """By slot = shard index. A slot of an out node for which there is no substitute keeps it.

        `view`: one of the map's; the newest by default."""
        return self._data[view.epoch if view else self.epoch].owners(partition)

    def handoff(self, partition: int, beside: Sequence[NodeId] = ()) -> Owners:
        """Every member that owns no data there, in the order in which they stand in for an owner.

        `beside`: where the other shards of the segment are. Those come first whose zone then has no more shards than
        the fullest has at home, as they do for an owner that is out."""
        placement = self._data[self.epoch]
        return placement.by_zone(partition, placement.handoff(partition), beside)

    def likely_holders(self, partition: int) -> Owners:
        """The owners of data and as many stand-ins: where shards are written, unless these are away or full. In a large
        cluster that is few nodes, in a small one all."""
        placement = self._data[self.epoch]
        return (*placement.owners(partition), *placement.handoff(partition)[: self.code.shards])

    def former_holders(self, partition: int) -> Owners:
        """Its owners before the last change of the layout, if this process saw that; they may be members no more."""
        return self._former.owners(partition) if self._former is not None else ()

    def fits(self, partition: int, node: NodeId, beside: Sequence[NodeId]) -> bool:
        """Is it one of those that come first in `handoff`? Then a shard is as safe there as at home."""
        return self._data[self.epoch].fitting(partition, beside)(node)

    def meta_owners(self, partition: int, view: View) -> Owners:
        """By slot = replica index; substituted as data owners are."""
        return self._meta[view.epoch].owners(partition)

    def meta_view(self, partition: int) -> MetaView:
        """Tags rise from map to map: 2e under epoch e alone, 2e-1 while a partition moves to e."""
        known = self._meta_views.get(partition)
        if known is None:
            known = self._meta_views[partition] = self._meta_view(partition)
        return known

    def tag_of(self, key: RegisterKey) -> int:
        """That of its `meta_view`, which is the same for all unless the layout is changing."""
        return 2 * self.epoch if self.map.next is None else self.meta_view(self.partition_of_register(key)).tag

    def _meta_view(self, partition: int) -> MetaView:
        if self.map.is_waiting(partition) and partition not in self._hastened:
            return MetaView(2 * self.map.current.epoch, (self.meta_owners(partition, self.map.current),))
        return self.coming_view(partition)

    def hastened(self, partition: int) -> Topology:
        """The same, but that this partition waits no more. That is always safe: its newcomers are prepared."""
        if self.meta_view(partition) == self.coming_view(partition):
            return self
        other = copy(self)
        other._meta_views, other._hastened = {}, self._hastened | {partition}
        return other

    def coming_view(self, partition: int) -> MetaView:
        """As `meta_view`; of a partition that waits for its turn, the one that it has then."""
        current, new = self.map.current, self.map.next
        old_set = self.meta_owners(partition, current)
        if new is None:
            return MetaView(2 * current.epoch, (old_set,))
        new_set = self.meta_owners(partition, new)
        if self.map.is_synced(partition):
            return MetaView(2 * new.epoch, (new_set,))
        sets = (new_set,) if sorted(old_set) == sorted(new_set) else (old_set, new_set)
        return MetaView(2 * new.epoch - 1, sets)


class _Placement:
    """One table (data or meta) of one view: base owners, handoff order, owners."""

    def __init__(self, kind: bytes, view: View, rows: Sequence[Sequence[int]], members: Mapping[NodeId, Node]) -> None:
        self._layout_nodes = view.layout.nodes
        self._rows = rows
        self._out = view.out
        self._members = members
        self._seed = xxhash.xxh3_64_intdigest(kind)
        self._minds_zones = kind == b"data"  # owners of metadata must stay what other releases compute
        self._placed = frozenset(view.layout.nodes)
        self._owners: dict[int, Owners] = {}
        self._handoffs: dict[int, Owners] = {}

    def owners(self, partition: int) -> Owners:
        known = self._owners.get(partition)
        if known is None:
            known = self._owners[partition] = self._substituted(partition)
        return known

    def handoff(self, partition: int) -> Owners:
        known = self._handoffs.get(partition)
        if known is None:
            if len(self._handoffs) >= HANDOFFS_KEPT_MAX:
                self._handoffs.clear()
            known = self._handoffs[partition] = self._ordered(partition)
        return known

    def by_zone(self, partition: int, nodes: Sequence[NodeId], beside: Sequence[NodeId]) -> Owners:
        """Of `nodes` first those that are `fitting`."""
        return tuple(sorted(nodes, key=self.fitting(partition, beside), reverse=True))  # stable all the same

    def fitting(self, partition: int, beside: Sequence[NodeId]) -> Callable[[NodeId], bool]:
        """Could a node be an owner, and has its zone room for a shard more than `beside`?"""
        used, most = self._zones(beside), max(self._zones(self._base(partition)).values(), default=0)
        able = self._placed.difference(self._out)
        return lambda node: node in able and used[self._members[node].zone] < most

    def _base(self, partition: int) -> Owners:
        return tuple(self._layout_nodes[node] for node in self._rows[partition])

    def _substituted(self, partition: int) -> Owners:
        """Out owners are dealt with in the order of `View.out`; each goes to the next node that is not out. Of data
        to the next whose zone then has no more shards than the fullest had, if there is one.

        Only nodes of the view's layout stand in: owners follow from the view alone. A member that joins the map
        must not become an owner without a new epoch, or two majorities of one epoch would not meet.
        """
        owners = list(self._base(partition))
        lost = [node for node in self._out if node in owners]
        if lost:
            free = [n for n in self._stand_ins(partition) if n in self._placed and n not in self._out]
            for node in lost[: len(free)]:
                others = [owner for owner in owners if owner != node]
                substitute = (self.by_zone(partition, free, others) if self._minds_zones else free)[0]
                free.remove(substitute)
                owners[owners.index(node)] = substitute
        return tuple(owners)

    def _zones(self, nodes: Sequence[NodeId]) -> Counter[str]:
        return Counter(self._members[node].zone for node in nodes if node in self._members)

    def _ordered(self, partition: int) -> Owners:
        owners = self.owners(partition)
        replaced = (node for node in self._base(partition) if node in self._members)
        others = [node for node in (*self._stand_ins(partition), *replaced) if node not in owners]
        return tuple(sorted(others, key=lambda node: node in self._out))  # stable: only moves out nodes to the end

    def _stand_ins(self, partition: int) -> list[NodeId]:
        """All members but the base owners: in pseudo-random order, nodes of the least used zones first.

        A zone is used by base owners and by stand-ins before, so that several substitutes spread over the zones
        too. Members outside the layout (just joined, or on their way out) come last. Who is out plays no part.
        """
        members, base = self._members, self._base(partition)
        seed = self._seed ^ partition
        drawn = sorted((xxhash.xxh3_64_intdigest(node.encode(), seed), node) for node in members if node not in base)
        used = Counter(members[node].zone for node in base if node in members)
        ranked = []
        for position, (_, node) in enumerate(drawn):
            zone, placed = members[node].zone, node in self._placed
            ranked.append((not placed, used[zone], position, node))
            used[zone] += placed
        return [node for *_, node in sorted(ranked)]


@lru_cache(1024)
def _partitions_of(bucket: BucketId, shift: int) -> Mapping[int, int]:
    return Counter(sorted([_partition_of_shard(bucket, shard, shift) for shard in range(_shards(bucket))]))


def _partition_of_shard(bucket: BucketId, shard: int, shift: int) -> int:
    return xxhash.xxh3_64_intdigest(bucket + shard.to_bytes(2, "big")) >> shift


def _shards(bucket: BucketId) -> int:
    return SYSTEM_SHARDS if bucket == SYSTEM_BUCKET else BUCKET_SHARDS
