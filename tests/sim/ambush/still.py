"""Ambush of what boards tell of keys that are absent (INV-34) and of buckets that hold still (INV-32)."""

from __future__ import annotations

import asyncio
import json

from objstore.engine.engine import Engine
from tests.sim.ambush.quorums import SMALL, both, restart
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.linearize import Op
from tests.sim.loop import run
from tests.sim.network import NetworkFaults
from tests.sim.workload import UNKNOWN, Workload, make_bucket

KEYS = tuple(f"{folder}/{name}" for folder in ("a", "a/b", "c", "d") for name in "xy")
WRITER, READER = "gateway1", "gateway2"
SECONDS = 12.0


def still(seed: int) -> list[str]:
    """One gateway writes now and then, often without one of the owners; the other one looks and lists all the time.
    Nodes lose power, in one run of three for so long that the layout changes, which the reader is not told."""

    async def main() -> list[str]:
        async with SimCluster(seed, nodes=4, code=SMALL, repairer_count=1, boards=SimBoards(seed, 0.01)) as cluster:
            work = Workload(cluster)
            await make_bucket(cluster, work.bucket)
            cluster.network.faults = NetworkFaults(repeat=0.05, slow=0.03, slow_s=0.3)
            for machine in cluster.machines:
                cluster.loop.slow_jobs[machine.name] = (0.005, 0.05)[seed % 2]
            end = cluster.loop.time() + SECONDS
            away_s = (8.0, 0.0, 0.0)[seed % 3]
            await asyncio.gather(_write(work, end), _read(work, end), _read(work, end), _cut(cluster, end, away_s))
            return work.history.judge()

    return run(main, seed)[0]


async def _write(work: Workload, end: float) -> None:
    cluster, random = work.cluster, work.cluster.random
    while cluster.loop.time() < end:
        await asyncio.sleep(random.uniform(0, 1.0))
        missed = [(WRITER, machine.name) for machine in random.sample(cluster.machines, random.randrange(2))]
        cluster.network.blocked = both((READER, "coordinator"), *missed)
        if random.random() < 0.3:
            await work.delete(random.choice((WRITER, READER)), random.choice(KEYS))
        else:
            await work.put(WRITER, random.choice(KEYS), random.randbytes(10), "")


async def _read(work: Workload, end: float) -> None:
    cluster, random = work.cluster, work.cluster.random
    while cluster.loop.time() < end:
        await asyncio.sleep(random.uniform(0, 0.08))
        if random.random() < 0.6:
            await work.head(READER, random.choice(KEYS))
        else:
            await _list(work, random.choice(("", "a/", "a/b/", "c/", "d/x")))


async def _list(work: Workload, prefix: str) -> None:
    async def operation(engine: Engine) -> bytes:
        async def make() -> bytes:
            page = await engine.list_objects(work.bucket, prefix=prefix)
            return json.dumps({key: entry.etag for key, entry in zip(page.keys, page.entries, strict=True)}).encode()

        return await engine.listed(work.bucket, prefix, prefix, make)

    start = work.history.now()
    try:
        etags = json.loads(await work.history.run("list", READER, operation))
    except UNKNOWN:
        return
    for key in KEYS:
        if key.startswith(prefix):
            work.history.add(f"key {key}", Op("read", start, work.history.now(), etags.get(key)))


async def _cut(cluster: SimCluster, end: float, away_s: float) -> None:
    random = cluster.random
    while cluster.loop.time() < end:
        await asyncio.sleep(random.uniform(1.0, 5.0))
        for machine in random.sample(cluster.machines, 1 if away_s else random.choice((1, 2, 4))):
            cluster.kill(machine, power=True)
        await asyncio.sleep(away_s)
        await restart(cluster)
