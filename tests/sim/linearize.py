"""Linearizability of one history (Wing & Gong search with Lowe's memo of visited configurations).

The object is whatever the operations say (`apply`); `Op` is a register of values (None = absent) with conditional
writes. An operation whose outcome is unknown may take effect at any time after its start, or never.

Two things keep the search small. What never changes anything (`reads`) is taken at once where it answers truly: if any
order explains the history, one with it here does too. (A write that happens to change nothing here may still be the one
that changes something later.) And orders that spend fewer operations of unknown outcome are tried first: who comes to
the same point having spent these and more can do nothing new, as none of them has to take effect. An outage leaves
dozens on one key, too many to try their subsets.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Literal, Protocol


class Operation(Protocol):
    @property
    def start(self) -> float: ...

    @property
    def end(self) -> float:
        """inf: no answer, or an answer that leaves the outcome open."""

    @property
    def reads(self) -> bool:
        """It changes nothing in any state in which it is possible."""

    def apply(self, state: object) -> tuple[bool, object]:
        """(is this op possible in `state`, the state after it)"""


@dataclass(frozen=True)
class Op:
    """`condition`: what a write demanded: "" nothing, "absent" (If-None-Match: *), "present" (If-Match: *), else the
    value that must be there (If-Match: an ETag)."""

    kind: Literal["write", "read"]
    start: float
    end: float
    value: object = None  # written (None: deleted), or read
    condition: str = ""
    ok: bool = True  # False: refused by its condition; unknown outcomes have end == inf
    found: bool | None = None  # a delete that told whether there was something

    @property
    def reads(self) -> bool:
        return self.kind == "read" or not self.ok or self.found is False

    def apply(self, state: object) -> tuple[bool, object]:
        if self.kind == "read":
            return state == self.value, state
        plain = {"": True, "absent": state is None, "present": state is not None}
        holds = plain.get(self.condition, state == self.condition)
        after = self.value if holds else state
        if self.end == inf:
            return True, after
        truly = self.found is None or self.found == (state is not None)
        return holds == self.ok and truly, after


def check(ops: Sequence[Operation], initial: object = None) -> bool:
    """True if some order of the operations explains every answer and respects real time."""
    answered = sorted((op for op in ops if op.end != inf), key=lambda op: (op.start, op.end))
    unknown = [op for op in ops if op.end == inf]
    seen: defaultdict[tuple[int, object], list[int]] = defaultdict(list)
    # A configuration: bits for the answered operations that are left, the state, bits for the unknown that are spent.
    line: deque[tuple[int, object, int]] = deque([((1 << len(answered)) - 1, initial, 0)])
    while line:
        left, state, spent = line.popleft()
        if not left:
            return True
        if any(not earlier & ~spent for earlier in seen[left, state]):
            continue
        seen[left, state].append(spent)
        steps, horizon = _next(answered, left, state)
        line.extendleft((rest, after, spent) for rest, after in reversed(steps))
        for index, op in enumerate(unknown):
            if op.start <= horizon and not spent >> index & 1:
                possible, after = op.apply(state)
                if possible:
                    line.append((left, after, spent | 1 << index))
    return False


def _next(answered: Sequence[Operation], left: int, state: object) -> tuple[list[tuple[int, object]], float]:
    """Where one more of these leads, the most promising first; and by when any other must have begun to be tried."""
    found: list[tuple[int, object]] = []
    horizon = inf
    pending = left
    while pending:
        lowest = pending & -pending
        pending ^= lowest
        op = answered[lowest.bit_length() - 1]
        if op.start > horizon:
            break
        horizon = min(horizon, op.end)
        possible, after = op.apply(state)
        if possible and op.reads:
            return [(left ^ lowest, state)], -inf
        if possible:
            found.append((left ^ lowest, after))
    return found, horizon
