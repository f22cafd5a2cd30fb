"""Delivers what no gateway has: the pending events of all registers, as the survey has found them.

A look goes through all that is pending, and after a long outage of a target that is millions. So the more there is, the
more rounds live on one look; else to deliver a backlog would take the square of its length. Those between take
the newest besides, so that a target that works need not wait for a look.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from heapq import merge
from itertools import islice
from math import inf

from objstore.engine.calls import in_parallel
from objstore.engine.uses import Changing
from objstore.model.errors import ObjstoreError
from objstore.model.limits import EVENT_KEPT_MS
from objstore.model.notification import Waiting
from objstore.model.records import RegisterKey
from objstore.model.survey import TargetReport
from objstore.notify.outbox import deliver
from objstore.notify.sender import UNKNOWN, Sender

log = logging.getLogger(__name__)

WIDTH = 32
PER_ROUND = 2048  # registers
LOOKED_PER_ROUND = 4096  # registers, on average: some 30 ms
YIELD_EVERY = 1024
GRACE_S = 5.0  # from when an event is first seen here: so long it is left to the gateway that wrote it


Pending = dict[bytes, tuple[Waiting, ...]]
_Place = tuple[float, float, bytes]  # in the line: when a register last failed, since when it waits, its key


class Sweeper:
    """`pending`: packed register keys with what waits there, as last seen; the newest last."""

    def __init__(self, registers: Changing, sender: Sender, pending: Pending, grace_s: float = GRACE_S) -> None:
        self._registers = registers
        self._sender = sender
        self._pending = pending
        self._grace_s = grace_s
        self._seen: dict[bytes, tuple[int, float]] = {}  # of registers: their oldest event, since when it is known here
        self._failed_at: dict[bytes, float] = {}  # when they were last tried in vain
        self._due: Iterator[bytes] = iter(())  # what is left of the last look
        self._rounds = inf  # since then
        self._counts: dict[str, tuple[int, int]] = {}  # by target, as of then: events, and the time of the oldest
        self.report: list[TargetReport] = []

    async def sweep(self, may_act: Callable[[], bool]) -> None:
        """One round."""
        await self._look_if_due()
        due = list(dict.fromkeys([*islice(self._due, PER_ROUND), *(self._newest() if self._rounds else ())]))

        async def one(key: bytes) -> None:
            if not may_act() or not any(self._is_due(key, one) for one in self._pending.get(key, ())):
                return
            try:
                await deliver(self._registers, self._sender, RegisterKey.unpack(key), partial(self._failed, key))
            except ObjstoreError as error:
                log.info("events of register %s wait: %s", key.hex(), error)
                self._failed(key)

        probes = self._probes(due)
        await in_parallel(WIDTH, probes, one)
        await in_parallel(WIDTH, [key for key in due if key not in probes], one)
        await self._look_if_due()
        self._rounds += 1
        self.report = [self._report(name, *self._counts[name]) for name in sorted(self._counts)]

    def _probes(self, due: list[bytes]) -> list[bytes]:
        """Of each target that fails, the register whose turn it is to try it. They go ahead: side by side with others
        it would be whichever is read fastest, and that may be the same one every time."""
        first: dict[str, bytes] = {}
        for key in due:
            for one in self._pending.get(key, ()):
                if self._sender.may_try(one.target) and self._sender.health[one.target].failures:
                    first.setdefault(one.target, key)
        return list(dict.fromkeys(first.values()))

    def _failed(self, key: bytes) -> None:
        self._failed_at[key] = self._sender.monotonic()

    async def _look_if_due(self) -> None:
        """Count what is pending, and line up what can be delivered now, those that wait longest first. Who has failed
        goes last: a target that fails is tried with one event, which must not always be the one that it refuses."""
        if self._rounds < len(self._pending) // LOOKED_PER_ROUND:
            return
        counts: dict[str, tuple[int, int]] = dict.fromkeys(self._sender.health, (0, 0))
        before, self._seen, now = self._seen, {}, self._sender.monotonic()
        self._failed_at = {key: at for key, at in self._failed_at.items() if key in self._pending}
        due: list[list[_Place]] = [[]]  # each sorted by itself
        for number, (key, waiting) in enumerate(list(self._pending.items()), 1):
            if number % YIELD_EVERY == 0:
                due[-1].sort()
                due.append([])
                await asyncio.sleep(0)
            if place := self._see(key, waiting, before.get(key), now):
                due[-1].append(place)
            for one in waiting:
                events, oldest = counts.get(one.target, (0, 0))
                counts[one.target] = (events + one.events, min(oldest or one.oldest_ms, one.oldest_ms))
        due[-1].sort()
        self._due, self._rounds, self._counts = (key for *_, key in merge(*due)), 0, counts

    def _newest(self) -> list[bytes]:
        """Those of them that can be delivered now."""
        keys, now = islice(reversed(self._pending), PER_ROUND), self._sender.monotonic()
        places = [self._see(key, self._pending[key], self._seen.get(key), now) for key in keys]
        return [key for *_, key in sorted(filter(None, places))]

    def _see(
        self, key: bytes, waiting: tuple[Waiting, ...], known: tuple[int, float] | None, now: float
    ) -> _Place | None:
        """None: it is not due. `known`: what was seen of it before."""
        oldest_ms = min(one.oldest_ms for one in waiting)
        self._seen[key] = known if known is not None and known[0] == oldest_ms else (oldest_ms, now)
        is_due = any(self._is_due(key, one) for one in waiting)
        return (self._failed_at.get(key, -inf), self._seen[key][1], key) if is_due else None

    def _is_due(self, key: bytes, waiting: Waiting) -> bool:
        """Its target can be tried, or it has been tried for long enough. How long an event is left to its gateway goes
        by our own clock: that of the gateway, which the event bears, may be wrong."""
        if waiting.oldest_ms < self._sender.now_ms() - EVENT_KEPT_MS:
            return True
        _, since = self._seen.get(key, (0, inf))
        return self._sender.monotonic() - since >= self._grace_s and self._sender.may_try(waiting.target)

    def _report(self, name: str, events: int, oldest_ms: int) -> TargetReport:
        known = self._sender.targets.get(name)
        health = self._sender.health_of(name)
        since_ms = health.failing_since_ms
        if known is None and events:
            since_ms, health.reason = oldest_ms, UNKNOWN
        return TargetReport(
            name,
            known.url.partition("?")[0] if known is not None else "",  # the rest may be a secret
            events,
            oldest_ms,
            health.delivered,
            health.failed,
            health.given_up,
            since_ms,
            health.reason if since_ms else "",
        )
