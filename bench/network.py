"""Members on machines of their own, of which one is held back: by a narrow or a long link, or by a quota of CPU.

The machines are network namespaces, so it takes root, `ip` and `tc`. Clients come over the same link as the shards of
the gateway, which has no cache. With the gateway's link narrow a figure stands beside what that carries of objects: a
PUT sends one and a half times its size. Else it stands beside the same cluster just before, without the brake. Each
is one run on a new cluster; a request that fails ends the bench.

`repair` is of what is written: after the death of another node than the one with the narrow link, and when that one is
drained. Each stands beside another cluster without the brake.

`distance` has the gateway and its clients far from all others, and gives mean latencies beside a round trip.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path

from bench.figures import Figure, as_command, parser, show
from bench.namespaces import ACCESS_KEY, CLIENT, GATEWAY_PORT, SECRET_KEY, NetCluster, Network, NoNamespaces
from bench.servers import WITHOUT_CACHE, Server, checked, quiet, sessions
from objstore.bench.model import WRITES, Endpoint, Phase
from objstore.bench.report import size_text
from objstore.model.limits import KIB, MIB

NODES, K, M = 8, 4, 2
NAMES = ("c1", *(f"n{number + 1}" for number in range(NODES)), "g1", "r1")
PREPARED_BYTES, PREPARED_MIN = 4 * MIB, 16
PAYLOAD = 1448 / 1514  # of a packet of TCP over Ethernet
STOPPED_S, RUNNING_S = 0.03, 0.005
ROUND_TRIP_MS, ROUND_TRIP_MS_MAX = 20.0, 250.0
REPAIRED_BYTES = 2048 * MIB
REPAIR_S_MAX = 600.0
SOON_OUT = {"OBJSTORE_REPAIR__DOWN_AFTER_S": "2", "OBJSTORE_REPAIR__OUT_AFTER_S": "6"}  # clients are forgotten by then
BRAKES = {
    "gateway": "the gateway has {mbit} Mbit/s",
    "node": "one node has {mbit} Mbit/s",
    "repair": "repair, where one node has {mbit} Mbit/s",
    "stalls": f"one node stands still for {STOPPED_S * 1000:g} of {(STOPPED_S + RUNNING_S) * 1000:g} ms",
    "distance": "the gateway is {ms:g} ms from its nodes, there and back",
}
LOADS = {
    "gateway": ((MIB, 256), (8 * MIB, 32), (64 * MIB, 8)),
    "node": ((MIB, 16), (8 * MIB, 1), (8 * MIB, 16), (64 * MIB, 4)),
    "repair": ((8 * MIB, 8),),
    "stalls": ((4 * KIB, 1), (4 * KIB, 16)),
    "distance": ((4 * KIB, 1), (4 * KIB, 16), (MIB, 16), (64 * MIB, 1)),
}  # size and connections


def braked(cluster: NetCluster, brake: str, mbit_per_s: int) -> AbstractContextManager[None]:
    if brake == "stalls":
        return cluster.stalling("n1", STOPPED_S, RUNNING_S)
    return cluster.network.narrowed("g1" if brake == "gateway" else "n1", mbit_per_s)


@contextmanager
def new_cluster(settings: Mapping[str, str]) -> Iterator[NetCluster]:
    with Network(NAMES) as network, tempfile.TemporaryDirectory(prefix="objstore-bench-") as folder:
        with NetCluster(network, Path(folder), NODES, f"{K}+{M}", 1, 1, settings) as cluster:
            cluster.wait_healthy()
            yield cluster


def server_of(cluster: NetCluster) -> Server:
    return Server(Endpoint("objstore", cluster.network.address("g1"), GATEWAY_PORT, ACCESS_KEY, SECRET_KEY), tuple)


async def fill(cluster: NetCluster, phase: Phase) -> None:
    async with sessions([server_of(cluster)]) as (session,):
        await session.fill(phase, quiet)


def repaired_mb_s(work: str, mbit_per_s: int | None, size: int, connections: int) -> float:
    phase = Phase("get", size, connections, 1, 0, prepared=REPAIRED_BYTES // size)
    with new_cluster(SOON_OUT) as cluster:
        cluster.network.inside(lambda: asyncio.run(fill(cluster, phase)))
        cluster.wait(lambda status: status.objects is not None and status.objects.total == phase.prepared, REPAIR_S_MAX)
        before = cluster.wait_healthy().receipt
        with cluster.network.narrowed("n1", mbit_per_s) if mbit_per_s else nullcontext():
            if work == "rebuild":
                cluster.kill("n2")
            else:
                cluster.objstore("node", "drain", "n1")
                revision = json.loads(cluster.objstore("plan", "show", "--json"))["revision"]
                cluster.objstore("plan", "apply", f"--if-rev={revision}")
            receipt = cluster.wait(lambda status: status.receipt not in (before, None), REPAIR_S_MAX).receipt
    assert receipt is not None
    return receipt.bytes / receipt.worked_s / 1e6


async def measure(cluster: NetCluster, brake: str, mbit_per_s: int, phases: Sequence[Phase]) -> list[Figure]:
    figures = []
    async with sessions([server_of(cluster)]) as (session,):

        async def per_s(phase: Phase) -> float:
            """By the latency: large operations end in waves, of which few are counted."""
            return phase.connections * 1000 / checked(session, await session.measure(phase, quiet)).latency.mean

        for phase in phases:
            if phase.operation not in WRITES:
                await session.fill(phase, quiet)
            size = phase.range_size or phase.size
            if brake == "gateway":
                sent = size * ((K + M) / K if phase.operation in WRITES else 1)
                limit, of = "the link", mbit_per_s * 1e6 / 8 * PAYLOAD / sent
            else:
                limit, of = "without", await per_s(phase)
            with braked(cluster, brake, mbit_per_s):
                found = await per_s(phase)
            unit, each = ("MB/s", size / 1e6) if size >= MIB else ("op/s", 1.0)
            what = f"{phase.operation} {size_text(size)} x {phase.connections}"
            figures.append(Figure(what, found * each, unit, limit, of * each))
    return figures


async def latencies(cluster: NetCluster, phases: Sequence[Phase], round_trip_ms: float) -> list[Figure]:
    figures = []
    async with sessions([server_of(cluster)]) as (session,):
        for phase in phases:
            if phase.operation not in WRITES:
                await session.fill(phase, quiet)
            mean_ms = checked(session, await session.measure(phase, quiet)).latency.mean
            what = f"{phase.operation} {size_text(phase.size)} x {phase.connections}"
            figures.append(Figure(what, mean_ms, "ms", "a round trip", round_trip_ms))
    return figures


def far_away(round_trip_ms: float, size: int, connections: int, seconds: float) -> list[Figure]:
    """From the first request on: TCP would go by what it has learnt of a short link."""
    operations = ("get", "put") if size >= MIB else ("get", "missing", "list", "put", "multipart")
    phases = [Phase(one, size, connections, seconds, seconds, prepared=PREPARED_MIN) for one in operations]
    with new_cluster(WITHOUT_CACHE) as cluster, cluster.network.apart(("g1", CLIENT), round_trip_ms / 1000):
        return cluster.network.inside(lambda: asyncio.run(latencies(cluster, phases, round_trip_ms)))


def on_new_cluster(brake: str, mbit_per_s: int, size: int, connections: int, seconds: float) -> list[Figure]:
    if brake == "repair":
        found = {
            work: [repaired_mb_s(work, mbit, size, connections) for mbit in (mbit_per_s, None)]
            for work in ("rebuild", "drain")
        }
        return [
            Figure(f"{work} {size_text(size)}", slow, "MB/s", "without", wide) for work, (slow, wide) in found.items()
        ]
    operations = ("get", "put") if size >= MIB else ("get", "list", "put")
    prepared = max(PREPARED_MIN, PREPARED_BYTES // size)
    phases = [Phase(one, size, connections, seconds, seconds, prepared=prepared) for one in operations]
    if brake == "gateway" and size == 8 * MIB:
        phases.insert(1, Phase("range", size, connections, seconds, seconds, range_size=MIB, prepared=prepared))
    with new_cluster(WITHOUT_CACHE) as cluster:
        return cluster.network.inside(lambda: asyncio.run(measure(cluster, brake, mbit_per_s, phases)))


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=10.0)
    found.add_argument(
        "brake", choices=BRAKES, help="the link of the gateway or of a node, repair beside that, stalls, or distance"
    )
    found.add_argument("--mbit", type=int, help="that the link carries a second (default: gateway 1000, else 100)")
    found.add_argument("--ms", type=float, help=f"of a round trip, for distance (default: {ROUND_TRIP_MS:g})")
    found.add_argument("--only", default="", metavar="TEXT", help="loads that have this in their size, such as 8MiB")
    arguments = found.parse_args(words)
    brake = arguments.brake
    if arguments.mbit is not None and (brake in ("stalls", "distance") or arguments.mbit <= 0):
        found.error("--mbit: a number above 0, and not for stalls or distance")
    if arguments.ms is not None and (brake != "distance" or not 0 < arguments.ms <= ROUND_TRIP_MS_MAX):
        found.error(f"--ms: a number above 0 and up to {ROUND_TRIP_MS_MAX:g}, and only for distance")
    ms = arguments.ms or ROUND_TRIP_MS
    mbit_per_s = arguments.mbit or (1000 if brake == "gateway" else 100)
    loads = [(size, connections) for size, connections in LOADS[brake] if arguments.only in size_text(size)]
    if not loads:
        found.error(f"--only: there are {', '.join(size_text(size) for size, _ in LOADS[brake])}")
    measured = partial(far_away, ms) if brake == "distance" else partial(on_new_cluster, brake, mbit_per_s)
    try:
        figures = [one for load in loads for one in measured(*load, arguments.seconds)]
    except NoNamespaces as error:
        raise SystemExit(str(error)) from None
    show(f"{BRAKES[brake].format(mbit=mbit_per_s, ms=ms)}; {NODES} nodes, {K}+{M}", figures, as_json=arguments.json)
    return 0


if __name__ == "__main__":
    as_command(main)
