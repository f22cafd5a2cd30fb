"""Lists of a bucket that is being written, on each server.

Those of `bench.rivals` find it at rest, which most buckets in use are not. Here 50 objects a second are put into it
meanwhile, at random moments: new ones into a folder *elsewhere*, or in place of some *among* those that are listed.
The CPU in brackets has that of these PUTs in it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from bench import rivals
from bench.figures import as_command
from bench.rivals import OURS, Rounds, Row
from bench.servers import Server, checked, quiet, sessions
from objstore.bench.model import Measured, Phase
from objstore.bench.session import Session
from objstore.model.limits import KIB

ROWS = [Row(operation, KIB, connections, 5000) for operation in ("list", "folders") for connections in (1, 16)]
WRITES = {"elsewhere": Row("put", 2 * KIB, 4), "among": Row("put", KIB, 4)}  # each size has its folder
RATE = 50  # op/s: what every rival can take
LONGER_S = 120.0  # than lists can go on

Found = Mapping[str, Rounds]  # as WRITES


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Found:
    phase = row.phase(seconds)
    found: dict[str, dict[str, list[Measured]]] = {where: {} for where in WRITES}
    async with sessions(servers) as readers, sessions(servers) as writers:
        for reader, writer in zip(readers, writers, strict=True):
            writer.bucket = reader.bucket
            await reader.fill(phase, quiet)
        for where, writes in WRITES.items():
            writing = replace(writes.phase(seconds + LONGER_S), warmup_s=0, rate=RATE)
            for turn in range(rounds):
                for reader, writer in list(zip(readers, writers, strict=True))[:: -1 if turn % 2 else 1]:
                    name = reader.endpoint.name
                    listed, put = await asyncio.gather(_list(reader, phase, writer), writer.measure(writing, quiet))
                    checked(writer, put, may_fail=name not in OURS)
                    found[where].setdefault(name, []).append(checked(reader, listed, may_fail=name not in OURS))
    return found


async def _list(reader: Session, phase: Phase, writer: Session) -> Measured:
    """The writer stops after it: a tenth of a second at rest may have more lists than all the others."""
    try:
        return await reader.measure(phase, quiet)
    finally:
        writer.end_phase()


def table(found: Mapping[str, Found]) -> list[str]:
    """`found`: by the name of a row."""
    return rivals.table({f"{row}, {where}": its[where] for where in WRITES for row, its in found.items()})


def main(words: Sequence[str] | None = None) -> int:
    return rivals.compare(__doc__, ROWS, measure, table, words)


if __name__ == "__main__":
    as_command(main)
