"""Which node takes which shard of one segment: its owner, or the first handoff that lives, has room and has none.
Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from objstore.model.errors import InsufficientStorage, ObjstoreError, QuorumLost
from objstore.model.ids import NodeId


class Placer:
    """Hands out distinct nodes for the shards of one segment.

    owners: by shard index. handoff(beside): who stands in, in order, while the other shards are on these nodes.
    fits(node, beside): is a shard as safe there as at home?
    usable(node): is it worth asking now? is_full(node): if not, is that for lack of room?
    A node that failed is never given again; no node gets two shards (losing it would cost two).
    """

    def __init__(
        self,
        owners: Sequence[NodeId],
        handoff: Callable[[Sequence[NodeId]], Sequence[NodeId]],
        usable: Callable[[NodeId], bool],
        is_full: Callable[[NodeId], bool] = lambda node: False,
        fits: Callable[[NodeId, Sequence[NodeId]], bool] = lambda node, beside: True,
    ) -> None:
        self._owners = owners
        self._handoff = handoff
        self._usable = usable
        self._is_full = is_full
        self._fits = fits
        self._taken: set[NodeId] = {node for node in owners if usable(node)}
        self.owners_usable = len(self._taken)  # at first
        self._places = list(owners)  # by shard: who was last meant to take it
        self.relieved: list[NodeId] = []
        self._first = [owner if owner in self._taken else self._stand_in(owner) for owner in owners]

    def relieve(self, slow: Collection[NodeId]) -> None:
        """Before `first`: others take the shards of these, where that costs no safety. They stand in themselves then,
        so that as many failures are borne as without this."""
        for shard, node in enumerate(self._first):
            if node is not None and node in slow:
                beside = self._beside(node)
                able = [one for one in self._handoff(beside) if one not in slow and self._fits(one, beside)]
                if other := self._take(able, node):
                    self._first[shard] = other
                    self._taken.remove(node)
                    self.relieved.append(node)

    def first(self, shard: int) -> NodeId | None:
        return self._first[shard]

    def after_failure(self, failed: NodeId) -> NodeId | None:
        """Another node for the shard that `failed` should have taken; None when nobody is left."""
        return self._stand_in(failed)

    def why_none(self) -> ObjstoreError:
        """When no node was found for a shard."""
        if full := sum(self._is_full(node) for node in (*self._owners, *self._handoff(()))):
            return InsufficientStorage(f"No room: {full} nodes are full, and no other is left. Add nodes, or delete.")
        return QuorumLost("no node is left for this shard")

    def _stand_in(self, replaced: NodeId) -> NodeId | None:
        beside = self._beside(replaced)
        nodes = self._handoff(beside)
        if self.relieved:
            nodes = sorted((*nodes, *self.relieved), key=lambda node: not self._fits(node, beside))
        return self._take(nodes, replaced)

    def _beside(self, node: NodeId) -> list[NodeId]:
        return [other for other in self._places if other != node]

    def _take(self, nodes: Sequence[NodeId], replaced: NodeId) -> NodeId | None:
        for node in nodes:
            if node not in self._taken and self._usable(node):
                self._taken.add(node)
                self._places[self._places.index(replaced)] = node
                return node
        return None
