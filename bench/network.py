"""Members on machines of their own, of which one has a narrow link: the gateway, or a node.

The machines are network namespaces, so it takes root, `ip` and `tc`. Clients come over the same link as the shards of
the gateway, which has no cache. With the gateway's link narrow a figure stands beside what that carries of objects: a
PUT sends one and a half times its size. With a node's it stands beside the same cluster just before, without that
brake. Each is one run on a new cluster; a request that fails ends the bench.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path

from bench.figures import Figure, parser, show
from bench.namespaces import ACCESS_KEY, GATEWAY_PORT, SECRET_KEY, NetCluster, Network, NoNamespaces
from bench.servers import WITHOUT_CACHE, Server, checked, quiet, sessions
from objstore.bench.model import Endpoint, Phase
from objstore.bench.report import size_text
from objstore.model.limits import MIB

NODES, K, M = 8, 4, 2
NAMES = ("c1", *(f"n{number + 1}" for number in range(NODES)), "g1", "r1")
PREPARED = 16
PAYLOAD = 1448 / 1514  # of a packet of TCP over Ethernet
LOADS = {
    "gateway": ((MIB, 256), (8 * MIB, 32), (64 * MIB, 8)),
    "node": ((MIB, 16), (8 * MIB, 1), (8 * MIB, 16), (64 * MIB, 4)),
}  # by whose link is narrow: size and connections


async def measure(network: Network, whose: str, mbit_per_s: int, phases: Sequence[Phase]) -> list[Figure]:
    server = Server(Endpoint("objstore", network.address("g1"), GATEWAY_PORT, ACCESS_KEY, SECRET_KEY), tuple)
    figures = []
    async with sessions([server]) as (session,):

        async def mb_per_s(phase: Phase, narrow: str | None) -> float:
            if phase.operation == "get":
                await session.fill(phase, quiet)
            with network.narrowed(narrow, mbit_per_s) if narrow else nullcontext():
                mean_ms = checked(session, await session.measure(phase, quiet)).latency.mean
            return phase.connections * phase.size / mean_ms / 1000  # large ones end in waves, of which few are counted

        for phase in phases:
            if whose == "gateway":
                sent = (K + M) / K if phase.operation == "put" else 1
                narrow, limit, of = "g1", "the link", mbit_per_s / 8 * PAYLOAD / sent
            else:
                narrow, limit, of = "n1", "all links wide", await mb_per_s(phase, None)
            what = f"{phase.operation} {size_text(phase.size)}, {phase.connections} at once"
            figures.append(Figure(what, await mb_per_s(phase, narrow), "MB/s", limit, of))
    return figures


def on_new_cluster(whose: str, mbit_per_s: int, phases: Sequence[Phase]) -> list[Figure]:
    with Network(NAMES) as network, tempfile.TemporaryDirectory(prefix="objstore-bench-") as folder:
        with NetCluster(network, Path(folder), NODES, f"{K}+{M}", 1, 1, WITHOUT_CACHE) as cluster:
            cluster.wait_healthy()
            return network.inside(lambda: asyncio.run(measure(network, whose, mbit_per_s, phases)))


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=15.0)
    found.add_argument("whose", choices=LOADS, help="link is narrow")
    found.add_argument("--mbit", type=int, help="that it carries a second (default: gateway 1000, node 100)")
    found.add_argument("--only", default="", metavar="TEXT", help="loads that have this in their size, such as 8MiB")
    arguments = found.parse_args(words)
    whose, seconds = arguments.whose, arguments.seconds
    mbit_per_s = arguments.mbit or (1000 if whose == "gateway" else 100)
    loads = [(size, connections) for size, connections in LOADS[whose] if arguments.only in size_text(size)]
    if not loads:
        found.error(f"--only: there are {', '.join(size_text(size) for size, _ in LOADS[whose])}")
    figures = []
    try:
        for size, connections in loads:
            phases = [Phase(one, size, connections, seconds, seconds / 2, prepared=PREPARED) for one in ("get", "put")]
            figures += on_new_cluster(whose, mbit_per_s, phases)
    except NoNamespaces as error:
        raise SystemExit(str(error)) from None
    show(f"one {whose} has {mbit_per_s} Mbit/s; {NODES} nodes, {K}+{M}", figures, as_json=arguments.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
