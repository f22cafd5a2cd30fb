"""Ambushes of objects: races for one key, writes with unknown ends, lists over replicas that are behind."""

from __future__ import annotations

import asyncio
from itertools import count

from objstore.engine.engine import Engine
from objstore.engine.types import WriteCondition
from objstore.model.errors import NoSuchKey, ObjstoreError, PreconditionFailed
from tests.sim.ambush.bodies import fetch, put
from tests.sim.ambush.quorums import both
from tests.sim.cluster import SimCluster
from tests.sim.loop import run

ONLY_IF_NEW = WriteCondition(if_none_match="*")


def races(seed: int) -> list[str]:
    """Many create the same key through two gateways, and one of them does; nothing else is wrong."""

    async def main() -> list[str]:
        async with SimCluster(seed, nodes=6, repairer_count=1) as cluster:
            await cluster.engines[0].create_bucket("b")
            wrong = []
            for key in ("one", "two", "three"):
                bodies = [b"%d" % number * 100 for number in range(8)]
                tries = [_create(cluster, cluster.random.choice(cluster.engines), key, body) for body in bodies]
                winners = [body for body, won in zip(bodies, await asyncio.gather(*tries), strict=True) if won]
                if len(winners) != 1 or await fetch(cluster.engines[0], "b", key) != winners[0]:
                    wrong.append(f"{len(winners)} of {len(bodies)} were told that they created {key}")
            return wrong

    return run(main, seed)[0]


async def _create(cluster: SimCluster, engine: Engine, key: str, body: bytes) -> bool:
    await asyncio.sleep(cluster.random.uniform(0, 0.01))
    try:
        await put(engine, "b", key, body, condition=ONLY_IF_NEW)
    except PreconditionFailed:
        return False
    return True


def unknown(seed: int) -> list[str]:
    """From some moment of a write on its requests get through and their answers do not: each write is cut later than
    the one before, until one has ended by then. What of them is there is there as a whole.

    One at a time: after many lost answers a gateway would take all nodes for dead, and send them nothing more."""

    async def main() -> list[str]:
        async with SimCluster(seed, nodes=6, repairer_count=1) as cluster:
            engine = cluster.engines[0]
            await engine.create_bucket("b")
            unanswered: dict[str, bytes] = {}
            for step in count():
                key, body = f"k{step}", cluster.random.randbytes(cluster.random.choice((40_000, 300_000)))
                writing = asyncio.ensure_future(put(engine, "b", key, body))
                if (await asyncio.wait([writing], timeout=0.001 * step))[0]:
                    writing.result()
                    break
                cluster.network.blocked = {(machine.name, "gateway1") for machine in cluster.machines}
                try:
                    await writing
                except ObjstoreError:
                    unanswered[key] = body
                cluster.network.blocked = set()
                await asyncio.sleep(10.0)
            wrong = []
            for key, body in unanswered.items():
                try:
                    if await fetch(engine, "b", key) != body:
                        wrong.append(f"{key} has wrong bytes")
                except NoSuchKey:
                    continue
                except ObjstoreError as error:
                    wrong.append(f"{key} is listed and cannot be read: {error}")
            return wrong

    return run(main, seed)[0]


def lists(seed: int) -> list[str]:
    """Keys are written and deleted while one node hears nothing of it. Lists that ask it are right all the same."""

    async def main() -> list[str]:
        async with SimCluster(seed, nodes=6, repairer_count=1) as cluster:
            random = cluster.random
            await cluster.engines[0].create_bucket("b")
            keys = [f"k{number:02}" for number in range(16)]
            for key in keys:
                await put(cluster.engines[0], "b", key, b"old")
            deaf = random.choice(cluster.machines).name
            cluster.network.blocked = both(*((name, deaf) for name in ("gateway1", "gateway2", "repairer1")))
            etags = {}
            for key in keys:
                engine = random.choice(cluster.engines)
                if random.random() < 0.5:
                    await engine.delete_object("b", key)
                else:
                    etags[key] = (await put(engine, "b", key, key.encode())).etag
            cluster.network.blocked = set()
            await asyncio.sleep(0.6)
            wrong = []
            for engine in cluster.engines:
                page = await engine.list_objects("b")
                listed = {key: entry.etag for key, entry in zip(page.keys, page.entries, strict=True)}
                if listed != etags:
                    differ = sorted(key for key in keys if listed.get(key) != etags.get(key))
                    wrong.append(f"the list is wrong about {differ}")
            return wrong

    return run(main, seed)[0]
