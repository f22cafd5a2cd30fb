"""Members on machines of their own, of which one is held back: by a narrow link, or as by a quota of CPU.

The machines are network namespaces, so it takes root, `ip` and `tc`. Clients come over the same link as the shards of
the gateway, which has no cache. With the gateway's link narrow a figure stands beside what that carries of objects: a
PUT sends one and a half times its size. Else it stands beside the same cluster just before, without the brake. Each
is one run on a new cluster; a request that fails ends the bench.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from bench.figures import Figure, parser, show
from bench.namespaces import ACCESS_KEY, GATEWAY_PORT, SECRET_KEY, NetCluster, Network, NoNamespaces
from bench.servers import WITHOUT_CACHE, Server, checked, quiet, sessions
from objstore.bench.model import WRITES, Endpoint, Phase
from objstore.bench.report import size_text
from objstore.model.limits import KIB, MIB

NODES, K, M = 8, 4, 2
NAMES = ("c1", *(f"n{number + 1}" for number in range(NODES)), "g1", "r1")
PREPARED_BYTES, PREPARED_MIN = 4 * MIB, 16
PAYLOAD = 1448 / 1514  # of a packet of TCP over Ethernet
STOPPED_S, RUNNING_S = 0.03, 0.005
BRAKES = {
    "gateway": "the gateway has {mbit} Mbit/s",
    "node": "one node has {mbit} Mbit/s",
    "stalls": f"one node stands still for {STOPPED_S * 1000:g} of {(STOPPED_S + RUNNING_S) * 1000:g} ms",
}
LOADS = {
    "gateway": ((MIB, 256), (8 * MIB, 32), (64 * MIB, 8)),
    "node": ((MIB, 16), (8 * MIB, 1), (8 * MIB, 16), (64 * MIB, 4)),
    "stalls": ((4 * KIB, 1), (4 * KIB, 16)),
}  # size and connections


def braked(cluster: NetCluster, brake: str, mbit_per_s: int) -> AbstractContextManager[None]:
    if brake == "stalls":
        return cluster.stalling("n1", STOPPED_S, RUNNING_S)
    return cluster.network.narrowed("g1" if brake == "gateway" else "n1", mbit_per_s)


async def measure(cluster: NetCluster, brake: str, mbit_per_s: int, phases: Sequence[Phase]) -> list[Figure]:
    endpoint = Endpoint("objstore", cluster.network.address("g1"), GATEWAY_PORT, ACCESS_KEY, SECRET_KEY)
    figures = []
    async with sessions([Server(endpoint, tuple)]) as (session,):

        async def per_s(phase: Phase) -> float:
            """By the latency: large operations end in waves, of which few are counted."""
            return phase.connections * 1000 / checked(session, await session.measure(phase, quiet)).latency.mean

        for phase in phases:
            if phase.operation not in WRITES:
                await session.fill(phase, quiet)
            if brake == "gateway":
                sent = phase.size * ((K + M) / K if phase.operation in WRITES else 1)
                limit, of = "the link", mbit_per_s * 1e6 / 8 * PAYLOAD / sent
            else:
                limit, of = "without", await per_s(phase)
            with braked(cluster, brake, mbit_per_s):
                found = await per_s(phase)
            unit, each = ("MB/s", phase.size / 1e6) if phase.size >= MIB else ("op/s", 1.0)
            what = f"{phase.operation} {size_text(phase.size)} x {phase.connections}"
            figures.append(Figure(what, found * each, unit, limit, of * each))
    return figures


def on_new_cluster(brake: str, mbit_per_s: int, size: int, connections: int, seconds: float) -> list[Figure]:
    operations = ("get", "put") if size >= MIB else ("get", "list", "put")
    prepared = max(PREPARED_MIN, PREPARED_BYTES // size)
    phases = [Phase(one, size, connections, seconds, seconds, prepared=prepared) for one in operations]
    with Network(NAMES) as network, tempfile.TemporaryDirectory(prefix="objstore-bench-") as folder:
        with NetCluster(network, Path(folder), NODES, f"{K}+{M}", 1, 1, WITHOUT_CACHE) as cluster:
            cluster.wait_healthy()
            return network.inside(lambda: asyncio.run(measure(cluster, brake, mbit_per_s, phases)))


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=10.0)
    found.add_argument("brake", choices=BRAKES, help="the link of the gateway or of a node, or a node that stalls")
    found.add_argument("--mbit", type=int, help="that the link carries a second (default: gateway 1000, node 100)")
    found.add_argument("--only", default="", metavar="TEXT", help="loads that have this in their size, such as 8MiB")
    arguments = found.parse_args(words)
    brake = arguments.brake
    if arguments.mbit is not None and (brake == "stalls" or arguments.mbit <= 0):
        found.error("--mbit: a number above 0, and only for gateway or node")
    mbit_per_s = arguments.mbit or (1000 if brake == "gateway" else 100)
    loads = [(size, connections) for size, connections in LOADS[brake] if arguments.only in size_text(size)]
    if not loads:
        found.error(f"--only: there are {', '.join(size_text(size) for size, _ in LOADS[brake])}")
    try:
        figures = [one for load in loads for one in on_new_cluster(brake, mbit_per_s, *load, arguments.seconds)]
    except NoNamespaces as error:
        raise SystemExit(str(error)) from None
    show(f"{BRAKES[brake].format(mbit=mbit_per_s)}; {NODES} nodes, {K}+{M}", figures, as_json=arguments.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
