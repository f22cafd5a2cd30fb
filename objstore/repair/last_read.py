"""When a partition of a node, or of the registers, is worth to be read again: its change counters tell. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import compress
from operator import ne

from objstore.model.ids import NodeId
from objstore.model.survey import UNREAD_S
from objstore.placement.topology import Topology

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
