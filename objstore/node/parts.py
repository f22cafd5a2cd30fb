"""The stores of a node, put together on its data folder and recovered, in the one order in which that is right."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from objstore.model.cluster import is_at_least
from objstore.model.ids import NodeId
from objstore.node import register_rows
from objstore.node.changed import Changed
from objstore.node.commit import GroupCommit
from objstore.node.compaction import Compactor
from objstore.node.fragments import FragmentStore
from objstore.node.identity import Identity
from objstore.node.journal import Journal
from objstore.node.journal_format import Indexed
from objstore.node.lost import LostRecords
from objstore.node.pace import Pace
from objstore.node.reads import Reads
from objstore.node.register_lists import RegisterLists
from objstore.node.registers import RegisterStore
from objstore.node.sealed import SealedKV
from objstore.node.space import Room, Space
from objstore.node.volumes import Volumes
from objstore.ports import Clock, Disk


@dataclass(slots=True)
class Demand:
    calls: int = 0  # for which somebody outside the cluster waited
    backfill: int = 0  # that made shards or replicas again, or moved them


class Parts(NamedTuple):
    node_id: NodeId
    kv: SealedKV
    volumes: Volumes
    records: Journal
    space: Space
    commits: GroupCommit
    registers: RegisterStore
    lists: RegisterLists
    fragments: FragmentStore
    reads: Reads
    lost: LostRecords
    compactor: Compactor
    demand: Demand

    @property
    def is_busy(self) -> bool:
        """Somebody waits for the disk."""
        return self.commits.is_busy or self.fragments.budget.is_used


def recover(
    found: Identity,
    disk: Disk,
    kv: SealedKV,
    clock: Clock,
    records: Journal,
    volumes: Volumes,
    commits: GroupCommit,
    room: Room,
    quick_s: float,
    life: int,
) -> Parts:
    """Blocking, once, at start. `quick_s`: see `Pace`. `life`: a large random number."""
    partitions = 1 << found.partition_bits
    lost = LostRecords(disk, found.cluster_id, found.node_id, partitions)
    space = Space(
        disk,
        clock,
        volumes,
        kv,
        lambda: records.size_bytes + lost.size_bytes,
        room,
        commits.failed,
    )
    registers = RegisterStore(kv, records, commits, space, partitions, Changed(life))
    lists = RegisterLists(registers, kv, commits, Pace(quick_s, clock.monotonic))
    fragments = FragmentStore(kv, volumes, commits, space, clock, found.cluster_id, partitions, life)
    reads = Reads(fragments, volumes, Pace(quick_s, clock.monotonic), Pace(quick_s, clock.monotonic))
    ahead = records.recover(kv)
    if ahead.records:
        indexed = [write for record in ahead.records if isinstance(record, Indexed) for write in record.writes]
        commits.catch_up([*register_rows.caught_up(kv, *ahead), *indexed])
    lost.recover()
    registers.recover()
    fragments.recover()
    demand = Demand()
    compactor = Compactor(
        kv,
        records,
        commits,
        lambda: registers.live_bytes,
        lambda: is_at_least(space.level(), "full"),
        lambda: demand.calls,
    )
    return Parts(
        found.node_id, kv, volumes, records, space, commits, registers, lists, fragments, reads, lost, compactor, demand
    )
