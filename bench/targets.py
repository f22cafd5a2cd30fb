"""What objstore is to reach on two cores, each beside what it does reach here; below them what the machine can do.

Each part has a new cluster, that of `objstore up` without arguments. A figure is the median of the rounds; those that
are compared with each other are measured in turn. Most of the time goes to writing the keys that are listed.
"""

from __future__ import annotations

import argparse
import asyncio
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from bench import idle
from bench.figures import Figure, above_0, as_command, parser, show
from bench.servers import WITHOUT_CACHE, Server, checked, cpu_us, in_turn, objstore, per_s, quiet, sessions
from objstore.bench import limits
from objstore.bench.model import Measured, Phase
from objstore.bench.session import Session
from objstore.cli.bench import Kill, measure_harmed
from objstore.config.kinds import parse_size
from objstore.local.launch import Options
from objstore.model.limits import KIB, MIB

WARMUP_S = 1.0
LARGE = 64 * MIB
LARGE_OBJECTS = 8
FEW_KEYS = 10_000
REPAIRED = 8 * MIB  # the size of objects
REPAIR_READS = 5  # for each byte that it writes, one after the other: four shards, and the new one back
GETS_PER_S = 20  # beside repair
OUT_AFTER_S = 2.0


class Target(NamedTuple):
    what: str
    unit: str
    bound: str
    value: float


TARGETS: Mapping[str, Target] = {
    "put": Target("PUT 4 KiB, 16 connections", "op/s", "at least", 2000),
    "put 64": Target("PUT 4 KiB, 64 connections", "op/s", "at least", 4000),
    "get": Target("GET 4 KiB, 16 connections", "op/s", "at least", 8000),
    "head": Target("HEAD", "op/s", "at least", 9000),
    "put CPU": Target("CPU of a PUT of 4 KiB", "µs", "at most", 700),
    "get CPU": Target("CPU of a GET of 4 KiB", "µs", "at most", 150),
    "put 1MiB": Target("PUT 1 MiB", "op/s", "at least", 350),
    "put large": Target("PUT 64 MiB, over MD5 on one core", "x", "at least", 0.45),
    "get large": Target("GET 64 MiB", "MB/s", "at least", 1500),
    "uncached": Target("GET 64 MiB without the gateway's cache", "MB/s", "at least", 1500),
    "degraded": Target("the same with two nodes dead, over healthy", "x", "at least", 0.7),
    "list": Target("LIST, pages of 1,000 of many keys", "keys/s", "at least", 260_000),
    "list many": Target("the same, over that of 10,000 keys", "x", "at least", 1),
    "repair": Target("repair while idle", "MB/s", "at least", 250),
    "repair p99": Target("p99 of GETs during repair, over before", "x", "at most", 2),
    "memory": Target("idle cluster, memory", "MiB", "at most", 600),
    "idle": Target("idle cluster, CPU of one core", "%", "at most", 3),
    "status": Target("objstore status", "ms", "at most", 150),
}

Reached = dict[str, float]  # as TARGETS


def _phase(arguments: argparse.Namespace, operation: str, size: int, connections: int, objects: int = 0) -> Phase:
    return Phase(operation, size, connections, arguments.seconds, min(WARMUP_S, arguments.seconds), prepared=objects)


def _rounds(server: Server, phases: Sequence[Phase], rounds: int) -> list[list[Measured]]:
    """Of each phase, in a bucket of its own."""

    async def run() -> list[list[Measured]]:
        async with sessions([server] * len(phases)) as opened:
            return await in_turn(list(zip(opened, phases, strict=True)), rounds)

    return asyncio.run(run())


def small(arguments: argparse.Namespace) -> Reached:
    kinds = (("put", 16), ("put", 64), ("get", 16), ("head", 16))
    with objstore() as server:
        phases = [_phase(arguments, operation, 4 * KIB, connections) for operation, connections in kinds]
        put, many, get, head = _rounds(server, phases, arguments.rounds)
    rates = {"put": per_s(put), "put 64": per_s(many), "get": per_s(get), "head": per_s(head)}
    return {**rates, "put CPU": cpu_us(put), "get CPU": cpu_us(get)}


def large(arguments: argparse.Namespace) -> Reached:
    phases = [_phase(arguments, "put", MIB, 16), _phase(arguments, "put", LARGE, 4)]
    with objstore() as server:
        [get] = _rounds(server, [_phase(arguments, "get", LARGE, 4, LARGE_OBJECTS)], arguments.rounds)
        md5 = limits.md5()
        middle, put = _rounds(server, phases, arguments.rounds)
    return {"put 1MiB": per_s(middle), "put large": per_s(put) * LARGE / md5, "get large": per_s(get) * LARGE / 1e6}


def degraded(arguments: argparse.Namespace) -> Reached:
    """Out of its cache a gateway would not notice. The nodes die as the measured time begins."""
    phases = [_phase(arguments, operation, LARGE, 4, LARGE_OBJECTS) for operation in ("get", "degraded")]
    kills = [Kill("degraded", name, 0.0) for name in ("n3", "n5")]

    async def run(server: Server) -> list[list[Measured]]:
        async with sessions([server]) as [session]:
            return [[await _harmed(server, session, one, kills) for one in phases] for _ in range(arguments.rounds)]

    with objstore(options=Options(port=0, environment=WITHOUT_CACHE)) as server:
        pairs = asyncio.run(run(server))
    return {
        "uncached": per_s([healthy for healthy, _ in pairs]) * LARGE / 1e6,
        "degraded": median(hurt.ops_per_s / healthy.ops_per_s for healthy, hurt in pairs),
    }


def lists(arguments: argparse.Namespace) -> Reached:
    counts = (arguments.keys, min(arguments.keys, FEW_KEYS))
    with objstore() as server:
        found = _rounds(server, [_phase(arguments, "list", KIB, 16, count) for count in counts], arguments.rounds)
    many, few = (median(one.keys_per_s for one in rounds) for rounds in found)
    return {"list": many, "list many": many / few}


def repair(arguments: argparse.Namespace) -> Reached:
    """A node that comes back still has its shards, so each round needs a cluster of its own."""
    objects = max(1, arguments.total // REPAIRED)

    async def run(server: Server, rate: int) -> Measured:
        phase = Phase("repair", REPAIRED, 4, arguments.seconds, WARMUP_S, prepared=objects, rate=rate)
        async with sessions([server]) as [session]:
            return await _harmed(server, session, phase, ())

    def once(rate: int) -> Measured:
        with objstore(options=Options(port=0, out_after_s=OUT_AFTER_S, environment=WITHOUT_CACHE)) as server:
            return asyncio.run(run(server, rate))

    pairs = [(once(0), once(GETS_PER_S)) for _ in range(arguments.rounds)]
    return {
        "repair": median(alone.bytes_per_s for alone, _ in pairs) / 1e6,
        "repair p99": median(read.latency.p99 / read.before.p99 for _, read in pairs if read.before),
    }


def rest(arguments: argparse.Namespace) -> Reached:
    memory, cpu, status = idle.measure(4 * arguments.seconds, 8, "4+2")
    return {"memory": memory.value, "idle": cpu.value, "status": status.value}


async def _harmed(server: Server, session: Session, phase: Phase, kills: Sequence[Kill]) -> Measured:
    return checked(session, await measure_harmed(session, phase, quiet, server.cluster, kills))


PARTS: Mapping[str, Callable[[argparse.Namespace], Reached]] = {
    part.__name__: part for part in (small, large, degraded, lists, repair, rest)
}


def figures(reached: Reached) -> list[Figure]:
    found = [(target, reached[name]) for name, target in TARGETS.items() if name in reached]
    return [Figure(target.what, value, target.unit, target.bound, target.value) for target, value in found]


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=5.0)
    found.add_argument("--rounds", type=above_0(int), default=3, help="of each (default: 3)")
    found.add_argument("--parts", default=",".join(PARTS), metavar="LIST", help="(default: %(default)s)")
    found.add_argument("--keys", type=int, default=1_000_000, help="that are listed (default: 1000000)")
    found.add_argument("--total", type=parse_size, default="4GiB", help="of objects, for repair (default: 4GiB)")
    arguments = found.parse_args(words)
    parts = arguments.parts.split(",")
    if not PARTS.keys() >= set(parts):
        found.error(f"--parts: there are {', '.join(PARTS)}")
    disk = limits.of_disk()
    if disk:
        disk["disk, as repair uses it MB/s"] = 1 / (1 / disk["disk write MB/s"] + REPAIR_READS / disk["disk read MB/s"])
    machine = [Figure(name, value, "") for name, value in (limits.of_machine() | disk).items()]
    steal = limits.Steal()
    reached = {name: value for part in parts for name, value in PARTS[part](arguments).items()}
    machine.append(Figure("cores stolen by the host %", 100 * steal.share(), ""))
    show("8 nodes, EC 4+2, every write synced", [*figures(reached), *machine], as_json=arguments.json)
    return 0


if __name__ == "__main__":
    as_command(main)
