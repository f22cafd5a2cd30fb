"""For how long each node has owed this process a shard, and how long its last ones took.

Any k shards will do. Who asks those with the shortest backlog goes round a node that is slow, and evens out the queues
on a network that is full. There all are late, and to ask for more shards for that would take a third of it.
Who has one read at a time never sees a backlog: for him `stragglers` tell.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from objstore.engine.stragglers import Stragglers
from objstore.model.ids import NodeId

_LEARNING = 0.25  # weight of one shard in what is usual


class Backlog:
    """Times are monotonic seconds."""

    def __init__(self, stragglers: Stragglers) -> None:
        self._asked: defaultdict[NodeId, dict[int, float]] = defaultdict(dict)  # oldest first
        self._usual_s: defaultdict[NodeId, float] = defaultdict(float)
        self._last = 0
        self.stragglers = stragglers

    def begin(self, node: NodeId, now: float) -> int:
        """Returns what `end` has to be given, whatever the answer."""
        self._last += 1
        self._asked[node][self._last] = now
        return self._last

    def end(self, node: NodeId, number: int, now: float, *, came: bool) -> float:
        """Returns how long it took."""
        took_s = now - self._asked[node].pop(number)
        if came:
            self._usual_s[node] += _LEARNING * (took_s - self._usual_s[node])
        return took_s

    def seconds(self, node: NodeId, now: float) -> float:
        return now - next(iter(self._asked[node].values()), now)

    def usual_s(self, nodes: Iterable[NodeId], k: int) -> float:
        """For a shard of each of the k quickest of them: so the others, however slow, make nobody more patient."""
        return sorted([self._usual_s[node] for node in nodes])[k - 1]
