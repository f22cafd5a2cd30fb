"""How fast a cluster makes again what a dead node held, and what its clients notice of it meanwhile."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from math import inf
from typing import Literal

import msgspec

from objstore.bench.histogram import Histogram
from objstore.bench.model import TICK_S, Mark, Measured, Phase, Second, Tick
from objstore.bench.processes import Meter
from objstore.bench.session import Act, Ended, Progress, Series, Session, quantiles, summary
from objstore.model.errors import Unavailable

LOOK_S = 0.25
REPAIR_S = 3600.0
QUIET_S = 5.0  # for so long after the last client repair holds back: the cluster is not idle yet


@dataclass(frozen=True, slots=True)
class Rebuilt:
    """Of the present repair. `seconds`: what it took, once it is done."""

    state: Literal["waiting", "working", "done"]
    objects: int
    bytes: int
    seconds: float = 0.0
    text: str = ""
    started_ms: int = 0  # by the wall clock; 0: it has not


Look = Callable[[], Awaitable[Rebuilt]]


async def measure_repair(session: Session, phase: Phase, progress: Progress, harm: Act, look: Look) -> Measured:
    """`harm`: ends a node for good. With `phase.rate` GETs go on at that rate, for `phase.seconds` before it and from
    then on: a repair that begins without clients does not hold back. Their latency is that from the repair's begin to
    its end, both of which `look` learns only later; their first bytes and errors are of all since the harm.

    Where the first GETs are ended early or find wrong bytes, they are the result, and no node is ended. Unavailable if
    the repair does not end."""
    await session.fill(phase, progress)
    calm: Measured | None = None
    gets = msgspec.structs.replace(phase, operation="get")
    if phase.rate:
        calm = await session.measure(gets, progress)
        if session.is_over or calm.mismatches:
            return calm
    elif not session.is_over:
        await asyncio.sleep(QUIET_S)
    if session.is_over:
        raise Ended("it was ended before the node was")
    meter = _begun_meter(session)
    seen = _Seen(phase, progress)
    readers: asyncio.Task[Measured] | None = None
    if phase.rate:
        endless = msgspec.structs.replace(gets, seconds=REPAIR_S, warmup_s=0.0)
        readers = asyncio.create_task(session.measure(endless, seen.add_gets))
    try:
        seen.mark(await harm())
        while (found := await look()).state != "done" and not session.is_over:
            if found.state == "working" and not seen.works:
                seen.works = True
                seen.mark("repair begins")
            elif not seen.works:  # it may be well under way at the next look, or over
                meter = _begun_meter(session)
            seen.add(found)
            if seen.passed > REPAIR_S:
                raise Unavailable(f"the cluster is not whole after {REPAIR_S:.0f} s: {found.text}")
            await asyncio.sleep(LOOK_S)
        seen.add(found)
        if meter is not None:
            meter.look()
        seen.mark(found.text or "whole again")
        reads = None
        if readers is not None:
            await asyncio.sleep(TICK_S)  # for that of the last moments
            session.end_phase()
            reads = await readers
    finally:
        if readers is not None:
            readers.cancel()
            await asyncio.gather(readers, return_exceptions=True)  # before anybody else needs their processes
    result = summary(phase, [], seen.series, seen.marks, meter if found.objects else None)
    result = msgspec.structs.replace(
        result, ops=found.objects, bytes=found.bytes, seconds=found.seconds, early=session.is_over
    )
    if calm is None or reads is None:
        return result
    during = seen.gets_during(found)
    return msgspec.structs.replace(
        result, before=calm.latency, latency=quantiles(during), first_byte=reads.first_byte, errors=reads.errors,
        retried=reads.retried, verified=reads.verified, mismatches=reads.mismatches, processes=reads.processes,
        client_cpu_s=reads.client_cpu_s * during.count / max(1, reads.ops),
    )  # fmt: skip


def _begun_meter(session: Session) -> Meter | None:
    if session.pids is None:
        return None
    meter = Meter(session.pids)
    meter.look()
    return meter


class _Seen:
    """What was rebuilt and read, over time."""

    def __init__(self, phase: Phase, progress: Progress) -> None:
        self._phase = phase
        self._series = Series(phase, progress)
        self._began = time.monotonic()
        self._objects = self._bytes = 0
        self._gets: list[tuple[float, Tick]] = []  # and when each came, by the wall clock
        self.works = False
        self.marks: list[Mark] = []

    @property
    def passed(self) -> float:
        return time.monotonic() - self._began

    def mark(self, text: str) -> None:
        self.marks.append(Mark(round(self.passed, 2), text))

    def add(self, found: Rebuilt) -> None:
        objects, moved = max(0, found.objects - self._objects), max(0, found.bytes - self._bytes)
        self._objects, self._bytes = max(found.objects, self._objects), max(found.bytes, self._bytes)
        self._series.add(0, Tick(self.passed, objects, moved, 0))

    def add_gets(self, _phase: Phase, _at_s: float, tick: Tick) -> None:
        self._gets.append((time.time(), tick))

    def gets_during(self, repair: Rebuilt) -> Histogram:
        """Of all ticks that overlap with it."""
        found, began = Histogram(), repair.started_ms / 1000 or inf
        ended = began + repair.seconds if repair.state == "done" else inf
        for at, tick in self._gets:
            if began < at < ended + TICK_S:
                found.merge(tick.latency)
        return found

    @property
    def series(self) -> list[Second]:
        return self._series.until(int(self.passed) + 1)
