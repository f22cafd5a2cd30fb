"""One write of a key at a time, so that the many of one process do not outbid each other. Those that have waited go on
together: changes as one (`register/combining.py`), and all who only write again what is there in one round (INV-38).

The turn is no more than a courtesy: what holds between gateways, the ballots, holds here too. Most writes are alone
with their key, and pay for no lock, no timer and no task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import copy_context
from functools import partial
from itertools import islice
from math import inf
from typing import Final, TypeAlias

from objstore.model.errors import InsufficientStorage, PerhapsWritten, QuorumLost
from objstore.model.records import RegisterKey
from objstore.register.change import Operation
from objstore.register.combining import Alone, Combined
from objstore.register.proposer import Done

TURN_S: Final = 1.0  # how long a write waits while none of those before it succeeds; then it races with them
TOGETHER_MAX: Final = 64
LATE_S: Final = 0.1  # a group has the deadline of its first: up to so much after that of another, or TURN_S before it

Write: TypeAlias = Callable[[RegisterKey, Operation | None, float], Coroutine[None, None, Done]]
"""(key, operation, deadline): does it, without asking for the turn."""


class _Waiting:
    __slots__ = ("came_at", "context", "deadline", "end", "goes_alone", "group", "operation", "woken")

    def __init__(self, operation: Operation | None, deadline: float) -> None:
        loop = asyncio.get_running_loop()
        self.operation = operation
        self.deadline = deadline
        self.goes_alone = operation is not None and (operation.id is not None or isinstance(operation.change, Alone))
        self.came_at = loop.time()
        self.context = copy_context()
        self.woken: asyncio.Future[None] = loop.create_future()
        self.group: _Group | None = None
        self.end: Done | BaseException | None = None  # None, once it is woken: it has the turn

    def result(self) -> Done | bool:
        end, self.end = self.end, None
        try:
            if isinstance(end, BaseException):
                raise end
            return end or self.woken.done()
        finally:
            del end  # an error holds this frame


class _Group:
    """Who go on together. They keep their places in line, as not all may be done."""

    def __init__(self, members: list[_Waiting]) -> None:
        self.members = members
        operations = {one: one.operation for one in members if one.operation is not None}
        self._combined = Combined({one: operation.change for one, operation in operations.items()})
        born = min((one.born for one in operations.values() if one.born is not None), default=None)
        self.operation = Operation(self._combined, None, born) if operations else None
        for one in members:
            one.group = self

    def leave(self, one: _Waiting) -> None:
        self.members.remove(one)
        self._combined.changes.pop(one, None)
        one.group = None

    def end_of(self, one: _Waiting, done: Done) -> Done | Exception | None:
        """None: it was not done."""
        if self.operation is None:
            return done
        answer = self._combined.answers(done.result).get(one)
        return Done(done.value, answer) if isinstance(answer, bytes) else answer


class Turns:
    """Who has got the turn, by `take` or else by `wait`, calls `pass_on` once."""

    def __init__(self, write: Write) -> None:
        self._write = write
        self._waiting: dict[RegisterKey, dict[_Waiting, None]] = {}  # of keys whose turn somebody has
        self._moved_at: dict[RegisterKey, float] = {}  # when a write of it succeeded that others waited for
        self._writing: dict[RegisterKey, asyncio.Task[Done]] = {}  # for groups

    def take(self, key: RegisterKey) -> bool:
        if key in self._waiting:
            return False
        self._waiting[key] = {}
        return True

    async def wait(self, key: RegisterKey, operation: Operation | None, deadline: float) -> Done | bool:
        """At once after `take` has failed. Whether it has the turn: not if that took too long. Or its end, if it was
        done with others; raises what that did. Who is cancelled is in no further try."""
        now, line, one = asyncio.get_running_loop().time, self._waiting[key], _Waiting(operation, deadline)
        line[one] = None
        try:
            since, moved_at = -inf, one.came_at
            while not one.woken.done() and (moved_at > since or one.group is not None):
                since = moved_at
                await asyncio.wait([one.woken], timeout=TURN_S if one.group else since + TURN_S - now())
                moved_at = self._moved_at.get(key, since)
        except asyncio.CancelledError:
            if one.woken.done() and one.end is None:
                self.pass_on(key)
            raise
        finally:
            line.pop(one, None)
            if one.group is not None:
                one.group.leave(one)
        return one.result()

    def credit_s(self, key: RegisterKey, came_at: float) -> float:
        """For the deadline of who has waited since then, by the loop's clock: the time behind writes that succeeded."""
        beyond_s = asyncio.get_running_loop().time() - came_at - TURN_S
        return max(0.0, min(beyond_s, self._moved_at.get(key, came_at) - came_at))

    def pass_on(self, key: RegisterKey, *, has_succeeded: bool = False) -> None:
        if not (line := self._waiting[key]):
            del self._waiting[key]
            if self._moved_at:
                self._moved_at.pop(key, None)
            return
        loop, first = asyncio.get_running_loop(), next(iter(line))
        if has_succeeded:
            self._moved_at[key] = loop.time()
        deadline = first.deadline + self.credit_s(key, first.came_at)

        def fits(one: _Waiting) -> bool:
            spare_s = one.deadline + self.credit_s(key, one.came_at) - deadline
            is_alike = (one.operation is None) == (first.operation is None)
            return is_alike and not one.goes_alone and -LATE_S < spare_s <= TURN_S

        members = [] if first.goes_alone else list(islice(filter(fits, line), TOGETHER_MAX))
        if len(members) < 2:
            self._wake(key, first, None)
            return
        group = _Group(members)  # its task has the turn, and goes on whoever of them is cancelled
        write = self._write(key, group.operation, deadline)
        self._writing[key] = loop.create_task(write, name="writes of one key", context=first.context)
        self._writing[key].add_done_callback(partial(self._tell, key, group))

    async def close(self) -> None:
        while writing := list(self._writing.values()):
            for task in writing:
                task.cancel()
            await asyncio.wait(writing)

    def _tell(self, key: RegisterKey, group: _Group, task: asyncio.Task[Done]) -> None:
        del self._writing[key]
        error = QuorumLost("this process ends; the write may have happened") if task.cancelled() else task.exception()
        is_full = isinstance(error, InsufficientStorage) and not isinstance(error, PerhapsWritten)
        for one in list(group.members):
            group.leave(one)
            if is_full or (error is None and task.result().error is not None):
                one.goes_alone = True  # nothing was done, as room was short or an id too old: perhaps not for each
            elif (end := error or group.end_of(one, task.result())) is not None:
                self._wake(key, one, end)
        self.pass_on(key, has_succeeded=error is None)

    def _wake(self, key: RegisterKey, one: _Waiting, end: Done | BaseException | None) -> None:
        del self._waiting[key][one]
        one.end = end
        one.woken.set_result(None)
