"""How long small requests take beside clients that never pause, on each server.

Beside PUTs, GETs and lists of `bench.rivals`, a neighbour in a bucket of its own GETs a few objects of 4 KiB, which
every server has in memory, and another PUTs such. Each asks 20 times a second, at random moments. A cell has their p50
and p90 in milliseconds, from when a request was due; medians of the rounds, so of some 60 requests each by default.
What the load itself got done is shown too: a server that does less of it has more left for others.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from statistics import median

from msgspec.structs import replace

from bench import rivals
from bench.figures import as_command, number
from bench.rivals import OURS, Rounds, Row
from bench.servers import Server, checked, per_s, quiet, sessions
from objstore.bench.model import WRITES, Measured, Phase
from objstore.bench.report import aligned
from objstore.bench.session import Session
from objstore.model.limits import KIB

CONNECTIONS = 64  # of each: what is due and has found none by the end is not counted
NEIGHBOURS = {"GET": Row("get", 4 * KIB, CONNECTIONS, 20), "PUT": Row("put", 4 * KIB, CONNECTIONS)}
RATE = 20  # op/s of each
# First reads end when all objects are read: neighbours would have the rest of the round to themselves.
ROWS = [row for row in rivals.ROWS if row.operation in ("put", "get", "list") and row.times == 1 and not row.once]

Found = Mapping[str, Rounds]  # of the load, and of each neighbour


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Found:
    phases = {"load": row.phase(seconds)}
    phases |= {who: replace(one.phase(seconds), rate=RATE) for who, one in NEIGHBOURS.items()}
    found: dict[str, dict[str, list[Measured]]] = {who: {} for who in phases}

    async def run(who: str, session: Session) -> None:
        name, measured = session.endpoint.name, await session.measure(replace(phases[who], warmup_s=0), quiet)
        found[who].setdefault(name, []).append(checked(session, measured, may_fail=name not in OURS))

    async with AsyncExitStack() as stack:
        clients = {who: await stack.enter_async_context(sessions(servers)) for who in phases}
        for who, phase in phases.items():
            for session in clients[who] if phase.operation not in WRITES else ():
                await session.fill(phase, quiet)
        for turn in range(rounds):
            for at in range(len(servers))[:: -1 if turn % 2 else 1]:
                await asyncio.gather(*[_warm_up(opened[at], phases[who]) for who, opened in clients.items()])
                await asyncio.gather(*[run(who, opened[at]) for who, opened in clients.items()])
    return found


async def _warm_up(session: Session, phase: Phase) -> None:
    """Apart from what is measured: that of the load ends later than the others, and all have to begin together."""
    await session.measure(replace(phase, seconds=phase.warmup_s, warmup_s=0), quiet)


def table(found: Mapping[str, Found]) -> list[str]:
    """`found`: by the name of a row."""
    lines = [["", *next(iter(found.values()))["load"]]]
    for row, its in found.items():
        lines.append([f"beside {row}, op/s", *[number(per_s(rounds)) for rounds in its["load"].values()]])
        lines += [[f"  a {who}, p50 / p90 ms", *map(_waits, its[who].values())] for who in NEIGHBOURS]
    each = {f"{row} ({who})": rounds for row, its in found.items() for who, rounds in its.items()}
    return [*aligned(lines), *rivals.failures(each)]


def _waits(rounds: Sequence[Measured]) -> str:
    return f"{median(one.latency.p50 for one in rounds):.1f} / {median(one.latency.p90 for one in rounds):.1f}"


def main(words: Sequence[str] | None = None) -> int:
    return rivals.compare(__doc__, ROWS, measure, table, words)


if __name__ == "__main__":
    as_command(main)
