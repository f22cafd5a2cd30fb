"""When a partition of a node, or of the registers, is worth to be read again: its change counters tell. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import compress
from operator import ne

from objstore.model.ids import NodeId
from objstore.model.survey import UNREAD_S
from objstore.placement.topology import MetaView, Topology

BUSY_S = UNREAD_S  # how often a partition that never rests is read,
BUSY_SHARE = 0.025  # but it is not being read for more of the time than this

Counters = tuple[Topology, Mapping[NodeId, tuple[int, Sequence[int]]]]  # of each node: its start, changes by partition


@dataclass(slots=True)
class LastRead:
    """How a partition looked when it was last read, and at the previous look."""

    signature: tuple[object, ...] | None = None
    seen: tuple[object, ...] | None = None
    at: float = 0.0
    took_s: float = 0.0
    is_waiting: bool = False  # for repair that will change it: until then it is read only every BUSY_S

    @property
    def rests(self) -> bool:
        """It was read as it looked when it was last looked at."""
        return self.seen is not None and self.signature == self.seen

    def due(self, signature: tuple[object, ...], now: float) -> bool:
        """Whether it is to be read now that it looks like this: once it rests, or has not rested for long."""
        rests = signature == self.seen
        self.seen = signature
        if signature == self.signature:
            return False
        if self.is_waiting:
            return now - self.at >= BUSY_S
        return rests or self.signature is None or now - self.at >= max(BUSY_S, self.took_s / BUSY_SHARE)


@dataclass(slots=True)
class RegistersRead(LastRead):
    """The same of a partition of registers, with what its owners have told."""

    digest: tuple[int, int] | None = None  # of what is loaded; None: nobody knows
    suspects: dict[bytes, bytes] = field(default_factory=dict)  # key -> newest ballot that somebody lacked
    is_early: bool = False  # for a reading of all of it; what is known to have changed may be read
    is_guessed: bool = False  # owners count as lagging only because they were not heard before
    heard: tuple[NodeId, ...] = ()  # owners that answered in the last look
    known_at: float = float("-inf")  # what is loaded is not older: a majority said so then
    refused_in: int = 0  # the epoch in which an owner has last refused its tag

    def view(self, topology: Topology, partition: int) -> MetaView:
        """As `Topology.hastened`, where it waits for its turn and was refused."""
        return topology.coming_view(partition) if self.refused_in == topology.epoch else topology.meta_view(partition)


def moved(before: Counters | None, now: Counters) -> Collection[int]:
    """Partitions that may look otherwise than before."""
    topology, nodes = now
    everything = range(topology.map.partitions)
    if before is None or before[0] is not topology or before[1].keys() != nodes.keys():
        return everything
    found: set[int] = set()
    for node, (boot, changes) in nodes.items():
        boot_then, changes_then = before[1][node]
        if (boot, len(changes)) != (boot_then, len(changes_then)):
            return everything
        found.update(compress(everything, map(ne, changes, changes_then)))
    return found
