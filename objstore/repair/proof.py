"""What the looks so far prove: which partitions of the registers are still to be read before they do (INV-39). Pure.

A partition that changes all the time is read only now and then, so a look may not know the objects of the last seconds.
That matters after a change of nodes, when these may lack shards; to an operator who is about to take a node away; and
when a damaged blob has gone from one register to another.
"""

from __future__ import annotations


class Proof:
    def __init__(self) -> None:
        self._epoch = 0
        self._since_change: set[int] = set()  # not read since the layout changed or a node came back
        self._order = self._order_before = 0
        self._since_order: set[int] = set()
        self._lost: set[int] = set()  # levels of blobs that went out of sight since the search began,
        self._sought: set[int] = set()  # ... and before
        self._since_loss: set[int] = set()

    @property
    def epoch(self) -> int:
        """As `Survey.epoch`."""
        return 0 if self._since_change else self._epoch

    @property
    def order(self) -> int:
        """As `Survey.read_for`."""
        return self._order_before if self._since_order else self._order

    @property
    def unseen(self) -> int | None:
        """The lowest level (`redundancy.py`) that an object may have which is in no register that was read."""
        return min(self._lost | self._sought if self._since_loss else self._lost, default=None)

    def begin(self, epoch: int, partitions: int, order: int, *, is_back: bool) -> bool:
        """Of a look that began after `order` was given. `is_back`: it hears a node that the last did not. True: every
        partition is due now. An order or a search waits for the one before it, so that each comes to an end."""
        is_changed, is_ordered = is_back or epoch != self._epoch, order != self._order and not self._since_order
        is_lost = bool(self._lost) and not self._since_loss
        if is_changed:
            self._epoch, self._since_change = epoch, set(range(partitions))
        if is_ordered:
            self._order_before, self._order, self._since_order = self._order, order, set(range(partitions))
        if is_lost:
            self._sought, self._lost, self._since_loss = self._lost, set(), set(range(partitions))
        return is_changed or is_ordered or is_lost

    def note_lost(self, levels: set[int]) -> None:
        """As `Inventory.lost_sight`."""
        self._lost |= levels

    def awaits(self, partition: int) -> bool:
        return partition in self._since_change or partition in self._since_order

    def note_read(self, partition: int) -> None:
        """In this look, as far as it can be with the owners that answer."""
        for unread in (self._since_change, self._since_order, self._since_loss):
            unread.discard(partition)
