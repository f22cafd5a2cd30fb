"""Which acceptors of a register are asked first. Any majority is right, so all here is for speed alone."""

from __future__ import annotations

from collections.abc import Collection

from objstore.engine.peers import Peers
from objstore.model.ids import NodeId
from objstore.register.proposer import Target
from objstore.register.quorum import Sets, majority_first, members, sparing


class Choosing:
    """Of one process. `asker`: see `majority_first`. `late`: who keeps reads waiting, at any moment."""

    def __init__(self, peers: Peers, asker: int, late: Collection[NodeId]) -> None:
        self._peers = peers
        self._asker = asker
        self._late = late

    def best(self, sets: Sets) -> tuple[NodeId, ...]:
        """Whom this process asks for changes if it can: the fewer they are for all keys, the less it costs."""
        return majority_first(sets, self.preferred(sets, self._peers.probes.slow()), self._asker)[0]

    def preferred(self, sets: Sets, slow: Collection[NodeId]) -> tuple[bool, ...]:
        """Of each of their `members`."""
        return sparing(sets, self._peers.are_up(members(sets)), slow)

    def spared(self, sets: Sets, slow: Collection[NodeId]) -> list[NodeId]:
        """Those that are down, or slow and not needed for a majority."""
        return [node for node, is_asked in zip(members(sets), self.preferred(sets, slow), strict=True) if not is_asked]

    def quick(self, target: Target) -> tuple[bool, ...]:
        """Of each of its acceptors, whether he is preferred and has kept no read waiting."""
        nodes, late = members(target.sets), self._late
        up = self.preferred(target.sets, self._peers.probes.behind())
        return tuple([is_up and node not in late for is_up, node in zip(up, nodes, strict=True)]) if late else up

    def quickest(self, target: Target) -> tuple[NodeId, ...]:
        return majority_first(target.sets, self.quick(target), self._asker)[0]
