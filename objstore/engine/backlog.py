"""For how long each node has owed this process a shard: about so long the next one would take.

Any k shards will do. Who asks those with the shortest backlog goes round a node that is slow, and evens out the queues
on a network that is full, where to ask for more shards later would take a third of it.
"""

from __future__ import annotations

from collections import defaultdict

from objstore.model.ids import NodeId


class Backlog:
    """Times are monotonic seconds."""

    def __init__(self) -> None:
        self._asked: defaultdict[NodeId, dict[int, float]] = defaultdict(dict)  # oldest first
        self._last = 0

    def begin(self, node: NodeId, now: float) -> int:
        """Returns what `end` has to be given, whatever the answer."""
        self._last += 1
        self._asked[node][self._last] = now
        return self._last

    def end(self, node: NodeId, number: int) -> None:
        del self._asked[node][number]

    def seconds(self, node: NodeId, now: float) -> float:
        return now - next(iter(self._asked[node].values()), now)
