"""What the looks so far prove: which partitions of the registers are still to be read before they do (INV-39). Pure.

A partition that changes all the time is read only now and then, so a look may not know the objects of the last seconds.
That matters after a change of nodes, when these may lack shards, and to an operator who is about to take a node away.
"""

from __future__ import annotations


class Proof:
    def __init__(self) -> None:
        self._epoch = 0  # 0: the proof begins anew with the next look
        self._since_change: set[int] = set()  # not read since the layout changed or a node came back
        self._order = self._order_before = 0
        self._since_order: set[int] = set()

    @property
    def epoch(self) -> int:
        """As `Survey.epoch`."""
        return 0 if self._since_change else self._epoch

    @property
    def order(self) -> int:
        """As `Survey.read_for`."""
        return self._order_before if self._since_order else self._order

    def begin(self, epoch: int, partitions: int, order: int, *, is_back: bool) -> bool:
        """Of a look that began after `order` was given. `is_back`: it hears a node that the last did not. True: every
        partition is due now. An order waits for the one before it, so that many cannot keep each other waiting."""
        is_changed, is_ordered = is_back or epoch != self._epoch, order != self._order and not self._since_order
        if is_changed:
            self._epoch, self._since_change = epoch, set(range(partitions))
        if is_ordered:
            self._order_before, self._order, self._since_order = self._order, order, set(range(partitions))
        return is_changed or is_ordered

    def void(self) -> None:
        """Something damaged is known to be in a register that was not read: as after a change of nodes."""
        self._epoch = 0

    def awaits(self, partition: int) -> bool:
        return partition in self._since_change or partition in self._since_order

    def note_read(self, partition: int) -> None:
        """In this look, as far as it can be with the owners that answer."""
        self._since_change.discard(partition)
        self._since_order.discard(partition)
