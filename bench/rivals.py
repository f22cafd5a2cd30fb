"""objstore beside other S3 servers: all are started on this machine, and each row is measured on one after the other.

A cell is the median of the rounds: operations a second, and in brackets the milliseconds of CPU of all processes for
each. The last column is the first server over the best rival of that row, in both. `uncached` is no rival but objstore
with `gateway.cache = "off"`. Each row has a bucket of its own, and reads find the same objects on all servers. How
these are set up: bench/servers.py. A request that fails ends the bench if it was ours; those of rivals are named.
However it ends, the rows that are done are shown.

In the rows of *first* reads each round reads no object twice, and our gateway is started anew before it. A *walk* is
the same in the order of the keys, as who copies a folder reads. A range is an eighth of its object, from any byte on.

What is written stays as long as its server, tens of GB: so objects below, of and above 1 MiB each have new ones,
and so has a row that takes longer than others.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import groupby
from typing import NamedTuple, TypeVar

import msgspec

from bench.figures import above_0, as_command, number, parser
from bench.servers import SERVERS, Server, cpu_us, in_turn, per_s, quiet, sessions
from objstore.bench import limits
from objstore.bench.model import Measured, Phase
from objstore.bench.report import aligned, size_text
from objstore.bench.session import Session
from objstore.model.errors import ObjstoreError
from objstore.model.limits import KIB, MIB

T = TypeVar("T")

WARMUP_S = 1.0
SETTLE_S = 0.1  # in which a new gateway connects to its nodes
OURS = ("objstore", "uncached")


class Row(NamedTuple):
    operation: str
    size: int
    connections: int
    objects: int = 0  # that it finds
    times: int = 1  # as long as others: in a crowd each request takes seconds
    once: bool = False
    in_order: bool = False

    @property
    def name(self) -> str:
        of = f" of {self.objects:,}" if self.objects else ""
        how = "walk " if self.in_order else "first " * self.once
        return f"{how}{self.operation} {size_text(self.size)}{of}, {self.connections} at once"

    def phase(self, seconds: float) -> Phase:
        warmup_s = 0.0 if self.once else min(WARMUP_S, seconds) * self.times
        return Phase(
            self.operation,
            self.size,
            self.connections,
            seconds * self.times,
            warmup_s,
            prepared=self.objects,
            once=self.once,
            in_order=self.in_order,
        )


ROWS = (
    Row("put", 4 * KIB, 16),
    Row("put", 4 * KIB, 64),
    Row("replace", 4 * KIB, 16, 1),
    Row("get", 4 * KIB, 16, 2000),
    Row("head", 4 * KIB, 16, 2000),
    Row("get", 4 * KIB, 16, 4000, once=True),
    Row("head", 4 * KIB, 16, 4000, once=True),
    Row("head", 4 * KIB, 16, 4000, once=True, in_order=True),
    Row("missing", 4 * KIB, 16, 2000),
    Row("list", KIB, 16, 5000),
    Row("folders", KIB, 16, 5000),
    Row("copy", 4 * KIB, 16, 2000),
    Row("put", 128 * KIB, 16),
    Row("get", 128 * KIB, 16, 2000, once=True),
    Row("get", 128 * KIB, 4, 2000, once=True, in_order=True),
    Row("put", MIB, 16),
    Row("put", MIB, 256, times=4),
    Row("get", MIB, 16, 256),
    Row("get", MIB, 16, 512, once=True),
    Row("copy", MIB, 16, 256),
    Row("put", 64 * MIB, 4),
    Row("multipart", 16 * MIB, 4),
    Row("copy", 16 * MIB, 4, 64),  # objstore clones each a hundred times at most
    Row("get", 64 * MIB, 4, 8),
    Row("range", 16 * MIB, 16, 16),
    Row("mixed", 4 * KIB, 16, 500),
    Row("delete", 4 * KIB, 16, 1000),
)

Rounds = Mapping[str, Sequence[Measured]]  # by server


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Rounds:
    phase = row.phase(seconds)
    async with sessions(servers) as opened:

        async def before(session: Session) -> None:
            if row.once:
                await servers[opened.index(session)].forget()
                await session.measure(row._replace(operation="missing", once=False).phase(SETTLE_S), quiet)

        found = await in_turn([(session, phase) for session in opened], rounds, SERVERS.keys() - OURS, before)
    return {server.endpoint.name: one for server, one in zip(servers, found, strict=True)}


def table(found: Mapping[str, Rounds]) -> list[str]:
    """`found`: by the name of a row."""
    names = list(next(iter(found.values())))
    rivals = [name for name in names[1:] if name not in OURS]
    lines = [["op/s (ms CPU)", *names, "over the best rival" if rivals else ""]]
    for row, rounds in found.items():
        rate = {name: per_s(rounds[name]) for name in names}
        cpu_ms = {name: cpu_us(rounds[name]) / 1000 for name in names}
        ratios = ""
        if rivals and (least_ms := min(cpu_ms[name] for name in rivals)):
            ratios = f"{rate[names[0]] / max(rate[name] for name in rivals):.2f} ({cpu_ms[names[0]] / least_ms:.2f})"
        lines.append([row, *(f"{number(rate[name])} ({number(cpu_ms[name])})" for name in names), ratios])
    return [*aligned(lines), *failures(found)]


def failures(found: Mapping[str, Rounds]) -> Iterator[str]:
    for row, servers in found.items():
        for name, rounds in servers.items():
            for problem, count in sum((Counter(one.errors) for one in rounds), Counter[str]()).items():
                yield f"not counted in {row}: {count:,} times {problem} of {name}"


def compare(
    about: str | None,
    all_rows: Sequence[Row],
    measure: Callable[[Sequence[Server], Row, float, int], Coroutine[None, None, T]],
    table: Callable[[Mapping[str, T]], list[str]],
    words: Sequence[str] | None,
    shared: Callable[[Row], object] = lambda row: (row.size < MIB, row.size > MIB, row.times),
) -> int:
    """The command: starts the servers that `words` name, measures each row on them, and prints the table.

    Rows that follow each other and are equal in `shared` have the same servers."""
    found = parser(about, seconds=3.0)
    found.add_argument("--rounds", type=above_0(int), default=3, help="of each (default: 3)")
    found.add_argument("--servers", default=",".join(SERVERS), metavar="LIST", help="(default: %(default)s)")
    found.add_argument("--only", default="", metavar="TEXT", help="rows that have this in their name, such as 64MiB")
    arguments = found.parse_args(words)
    names, rows = arguments.servers.split(","), [row for row in all_rows if arguments.only in row.name]
    if not SERVERS.keys() >= set(names):
        found.error(f"--servers: there are {', '.join(SERVERS)}")
    if not rows:
        found.error(f"--only: there are {'; '.join(row.name for row in all_rows)}")
    machine = limits.of_machine() | limits.of_disk()
    steal = limits.Steal()
    measured: dict[str, T] = {}
    try:
        for _, alike in groupby(rows, shared):
            with ExitStack() as stack:
                servers = [stack.enter_context(SERVERS[name]()) for name in names]
                for row in alike:
                    measured[row.name] = asyncio.run(measure(servers, row, arguments.seconds, arguments.rounds))
    except ObjstoreError as error:
        raise SystemExit(f"{error}. If TMPDIR was full, name another, or fewer --seconds or --servers.") from None
    finally:
        machine["cores stolen by the host %"] = 100 * steal.share()
        if arguments.json:
            print(msgspec.json.encode({"rows": measured, "limits": machine}).decode())
        elif measured:
            print(*table(measured), "", "  ".join(f"{name} {value:,.0f}" for name, value in machine.items()), sep="\n")
    return 0


def main(words: Sequence[str] | None = None) -> int:
    return compare(__doc__, ROWS, measure, table, words)


if __name__ == "__main__":
    as_command(main)
