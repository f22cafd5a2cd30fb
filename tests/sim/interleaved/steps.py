"""What was done and answered, and what each step does to the bucket.

All keys are one object of the linearizability check: a rename changes two at once, and a bucket goes only when it is
empty. What a key has is a tuple of numbers, one for each write that it consists of; None: there is no such object.

One exception is known (objstore/ARCHITECTURE.md): a write that commits behind the deleter's look can be seen, is never
acknowledged, and goes with the bucket.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf
from typing import Literal, TypeAlias

KEYS = ("a", "b", "c")
NOTHING = (None,) * len(KEYS)

Content: TypeAlias = tuple[int, ...] | None
Kind: TypeAlias = Literal["get", "put", "delete", "append", "rename", "drop"]


@dataclass(frozen=True)
class Step:
    kind: Kind
    start: float
    end: float  # inf: nobody told how it ended
    at: int = 0  # place in KEYS
    value: Content = None  # read, written or appended
    to: int = 0
    base: Content = None  # what was there when an append began
    only_new: bool = False
    answer: str = ""  # "" done | "missing" | "refused"
    failed_at: float = -inf  # of a write without an end: when its client stopped waiting
    takes_along: frozenset[tuple[int, Content]] = frozenset()  # of a drop: places, with what may still be there

    @property
    def reads(self) -> bool:
        return (self.kind in ("get", "drop") and not self.takes_along) or bool(self.answer)

    def apply(self, state: object) -> tuple[bool, object]:
        assert isinstance(state, tuple)
        if self.kind == "get":
            return state[self.at] == self.value, state
        if self.kind == "drop":
            return all(has is None or (at, has) in self.takes_along for at, has in enumerate(state)), NOTHING
        would = self._answer(state)
        after = state if would else self._after(state)
        return self.end == inf or would == self.answer, after

    def _answer(self, state: tuple[Content, ...]) -> str:
        if self.kind == "rename" and state[self.at] is None:
            return "missing"
        if self.kind == "append" and state[self.at] != self.base:
            return "changed"
        written = self.to if self.kind == "rename" else self.at
        return "refused" if self.only_new and state[written] is not None else ""

    def _after(self, state: tuple[Content, ...]) -> tuple[Content, ...]:
        after = list(state)
        match self.kind:
            case "put":
                after[self.at] = self.value
            case "delete":
                after[self.at] = None
            case "append":
                after[self.at] = (*(self.base or ()), *(self.value or ()))
            case "rename":
                after[self.at], after[self.to] = None, state[self.at]
        return tuple(after)


def with_late_writes(steps: list[Step]) -> list[Step]:
    """Each drop may take along the writes that were under way at the same time and failed."""
    failed = [step for step in steps if step.kind in ("put", "append") and step.end == inf]

    def late(drop: Step) -> frozenset[tuple[int, Content]]:
        return frozenset((one.at, one.value) for one in failed if one.start <= drop.end and drop.start <= one.failed_at)

    return [replace(step, takes_along=late(step)) if step.kind == "drop" else step for step in steps]
