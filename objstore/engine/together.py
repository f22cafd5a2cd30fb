"""Lists that want the same at the same time get it by one piece of work, begun after the last of them came (INV-41).

Nobody joins what is under way: that may have looked before a write of which he knows. He waits for its end, and the
more come meanwhile, the less each costs. But not for long, or where nodes are far each would take two round trips.
A few do not wait at all: they would only take turns. They pay for no task and no timer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Generic, TypeAlias, TypeVar

FEW: Final = 3
WAIT_S: Final = 0.008  # for the end of one under way

Wish = TypeVar("Wish")
Answer = TypeVar("Answer")
Work: TypeAlias = Callable[[list[Wish]], Coroutine[Any, Any, Sequence[Answer]]]


@dataclass(slots=True)
class _Group(Generic[Wish, Answer]):
    work: Work[Wish, Answer]
    going: asyncio.TimerHandle | asyncio.Task[Sequence[Answer]]  # until it begins, and from then on
    members: dict[asyncio.Future[Answer], Wish] = field(default_factory=dict)


class Together(Generic[Wish, Answer]):
    def __init__(self) -> None:
        self._kinds: dict[Hashable, _Kind[Wish, Answer]] = {}

    async def get(self, name: Hashable, wish: Wish, work: Work[Wish, Answer]) -> Answer:
        """`work` gives an answer to each wish, in their order, and is the same for all of that name. What it raises,
        all raise. It goes on whoever is cancelled, unless all are."""
        kind = self._kinds.get(name) or self._kinds.setdefault(name, _Kind())
        kind.callers += 1
        try:
            return await (kind.join if kind.callers > FEW and kind.under_way else kind.go_alone)(wish, work)
        finally:
            kind.callers -= 1
            if not kind.callers:
                del self._kinds[name]


class _Kind(Generic[Wish, Answer]):
    def __init__(self) -> None:
        self.callers = 0
        self.under_way = 0  # pieces of work
        self._next: _Group[Wish, Answer] | None = None

    async def go_alone(self, wish: Wish, work: Work[Wish, Answer]) -> Answer:
        self.under_way += 1
        try:
            return (await work([wish]))[0]
        finally:
            self._end()

    async def join(self, wish: Wish, work: Work[Wish, Answer]) -> Answer:
        loop = asyncio.get_running_loop()
        group = self._next = self._next or _Group(work, loop.call_later(WAIT_S, self._begin))
        answer: asyncio.Future[Answer] = loop.create_future()
        group.members[answer] = wish
        try:
            return await answer
        finally:
            del group.members[answer]
            if not group.members:
                group.going.cancel()
                self._next = None if self._next is group else self._next
            del answer, group  # they hold the error that was raised, and that one this frame

    def _begin(self) -> None:
        group, self._next = self._next, None
        if group is not None:
            group.going.cancel()
            self.under_way += 1
            group.going = task = asyncio.create_task(group.work(list(group.members.values())), name="lists together")
            task.add_done_callback(partial(self._tell, list(group.members)))

    def _tell(self, members: list[asyncio.Future[Answer]], task: asyncio.Task[Sequence[Answer]]) -> None:
        error = None if task.cancelled() else task.exception()
        for at, answer in enumerate(members):
            if task.cancelled() or answer.done():
                answer.cancel()
            elif error is not None:
                answer.set_exception(error)
            else:
                answer.set_result(task.result()[at])
        self._end()

    def _end(self) -> None:
        self.under_way -= 1
        self._begin()
