"""One seed from its draw to its judgement."""

from __future__ import annotations

import asyncio
import contextlib
import traceback
from collections.abc import Iterator
from random import Random
from typing import Any, NamedTuple

import pytest

from objstore.engine import buckets
from objstore.engine.engine import Operations
from objstore.model import limits
from objstore.model.errors import BucketAlreadyExists, NoSuchBucket, ObjstoreError
from tests.s3.memory_engine import MemoryRegisters
from tests.sim.cluster import SimClock, SimRandom
from tests.sim.interleaved.clients import BUCKET, Clients
from tests.sim.interleaved.collecting import Collector
from tests.sim.interleaved.registers import DistantRegisters, LabelledBlobs
from tests.sim.interleaved.steps import NOTHING, Step, with_late_writes
from tests.sim.linearize import check
from tests.sim.loop import SimLoop, run

CLIENTS = 4
SKEWS_MS = (0, 0, -90_000, 60_000)  # of the gateways' clocks
ENDLESS_S = 3000.0  # virtual


class Mood(NamedTuple):
    weights: dict[str, int]
    drop_pause_s: float  # how long nobody tries to delete the bucket, at most


MOODS = (
    Mood({"put": 1, "get": 2, "delete": 1, "rename": 2, "append": 2, "complete": 2, "repeat": 1, "copy": 2}, 0.6),
    Mood({"rename": 4, "put": 1}, 0.03),
    Mood({"complete": 3, "repeat": 1, "put": 2, "get": 1}, 0.6),
    Mood({"clone": 6, "put": 2, "complete": 1, "delete": 2, "rename": 2, "append": 1, "copy": 1}, 0.6),
)


def interleaved(seed: int) -> list[str]:
    """What is wrong, then how to see it again."""
    try:
        with _small_limits():
            wrong, _ = run(lambda: _story(seed), seed, within_s=ENDLESS_S)
    except Exception:  # noqa: BLE001 - whatever it is, this seed is bad
        wrong = [traceback.format_exc()]
    return wrong and [*wrong, f"again: python -m tests.sim.interleaved --start {seed} --seeds 1"]


async def _story(seed: int) -> list[str]:
    loop: Any = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    random, clock, blobs = Random(seed), SimClock(loop), LabelledBlobs()
    near = MemoryRegisters(clock)
    gateways = [DistantRegisters(near, random) for _ in range(2)]
    engines = [_engine(registers, blobs, SimClock(loop, random.choice(SKEWS_MS)), random) for registers in gateways]
    await engines[0].create_bucket(BUCKET)
    mood = MOODS[seed % len(MOODS)]
    clients = Clients(engines, random, mood.weights)
    collector = Collector(DistantRegisters(near, random), blobs, clock, BUCKET)
    over = asyncio.Event()
    _set_faulty(gateways, True)
    async with asyncio.TaskGroup() as others:
        others.create_task(collector.run(random, over))
        others.create_task(_drop(engines, random, mood.drop_pause_s, clients.steps, over))
        await asyncio.gather(*(clients.client() for _ in range(CLIENTS)))
        over.set()
    _set_faulty(gateways, False)
    await clients.look()
    await collector.round(orphans=True)
    await clients.look()
    if not (check(clients.steps, NOTHING) or check(with_late_writes(clients.steps), NOTHING)):  # the cheap one first
        shown = "\n  ".join(str(step) for step in sorted(clients.steps, key=lambda step: step.start))
        clients.wrong.append(f"no order of the steps explains what was answered:\n  {shown}")
    return clients.wrong


def _engine(registers: Any, blobs: Any, clock: SimClock, random: Random) -> Operations:
    return Operations(registers, blobs, blobs, clock, SimRandom(random.getrandbits(32)))


def _set_faulty(gateways: list[DistantRegisters], faulty: bool) -> None:
    for registers in gateways:
        registers.faulty = faulty


async def _drop(
    engines: list[Operations], random: Random, pause_s: float, steps: list[Step], over: asyncio.Event
) -> None:
    """Delete the bucket again and again, which must be empty for that; and make it anew."""
    loop = asyncio.get_running_loop()
    while not over.is_set():
        await asyncio.sleep(random.uniform(0, pause_s))
        start = loop.time()
        try:
            await random.choice(engines).delete_bucket(BUCKET)
        except NoSuchBucket:
            pass
        except ObjstoreError:
            continue
        else:
            steps.append(Step("drop", start, loop.time()))
        await _make_again(engines[0])


async def _make_again(engine: Operations) -> None:
    while True:
        try:
            await engine.create_bucket(BUCKET)
        except BucketAlreadyExists:
            return
        except ObjstoreError:
            continue
        return


@contextlib.contextmanager
def _small_limits() -> Iterator[None]:
    """Nothing is remembered for long, and small bodies lie in blobs and are cloned."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(buckets, "CACHE_S", 0.0)
        patch.setattr(limits, "OPS_KEPT_MAX", 2)
        patch.setattr(limits, "INLINE_SIZE_MAX", 2000)
        patch.setattr(limits, "CLONE_SIZE_MIN", 0)
        patch.setattr(limits, "PART_SIZE_MIN", 1)
        yield
