"""What decides the sizes of objstore/model/limits.py: inline objects and cells, each beside another choice.

    inline   objects of some sizes kept in their registers, beside the same ones as fragments
    cell     large objects in cells of other sizes, beside those of the default

For each choice a cluster of processes is started on this machine whose limits are set anew; both run at the same time
and are measured in turn. A figure is the CPU that all processes of one cluster use, and the median of the
rounds; a ratio below 1 means that it is cheaper than what stands beside it. The group-commit window is a flag of
bench/commit.py, the codec is decided by bench/codec.py.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.figures import Figure, above_0, as_command, several, show
from bench.servers import WITHOUT_CACHE, Server, cpu_us, in_turn, objstore, sessions
from objstore.bench.model import Measured, Phase
from objstore.bench.report import size_text
from objstore.config.kinds import parse_size
from objstore.local.launch import Options
from objstore.model import limits

WARMUP_S = 0.5
PREPARED = 256  # objects that reads find at least, or as many as make
PREPARED_BYTES = 512 << 20
OPERATIONS = ("put", "get")
_SETS = "import objstore.model.limits as limits\n"  # before anything else has read them

Choices = Mapping[str, Mapping[str, int]]  # by name: what is set


def started(stack: ExitStack, name: str, sets: Mapping[str, int], nodes: int, code: str) -> Server:
    """A cluster whose processes have these limits. Each GET asks its nodes."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="objstore-bench-")))
    (folder / "sitecustomize.py").write_text(_SETS + "".join(f"limits.{limit} = {at}\n" for limit, at in sets.items()))
    environment = {
        **WITHOUT_CACHE,
        "PYTHONPATH": os.pathsep.join((str(folder), str(Path(__file__).resolve().parents[1]))),
    }
    return stack.enter_context(objstore(name, Options(nodes=nodes, code=code, port=0, environment=environment)))


async def rounds_of(
    servers: Sequence[Server], phases: Sequence[Phase], rounds: int
) -> dict[tuple[str, str, int], list[Measured]]:
    """By choice, operation and size."""
    found = {}
    async with sessions(servers) as opened:
        for phase in phases:
            for session, one in zip(opened, await in_turn([(one, phase) for one in opened], rounds), strict=True):
                found[session.endpoint.name, phase.operation, phase.size] = one
    return found


def prepared(size: int) -> int:
    return max(4, min(PREPARED, PREPARED_BYTES // size))


def measure(arguments: argparse.Namespace, choices: Choices, sizes: Sequence[int]) -> list[Figure]:
    """The last choice is the one that the others are compared with."""
    phases = [
        Phase(operation, size, arguments.concurrency, arguments.seconds, WARMUP_S, prepared=prepared(size))
        for size in sizes for operation in OPERATIONS
    ]  # fmt: skip
    with ExitStack() as stack:
        servers = [started(stack, name, sets, arguments.nodes, arguments.ec) for name, sets in choices.items()]
        found = asyncio.run(rounds_of(servers, phases, arguments.rounds))
    *others, usual = choices
    figures = []
    for size in sizes:
        for name in others:
            for operation in OPERATIONS:
                cost, of = (cpu_us(found[choice, operation, size]) for choice in (name, usual))
                what = f"{operation} {size_text(size)}, {name}"
                figures.append(Figure(what, cost, "µs CPU", usual, of))
            both, of_both = (
                sum(cpu_us(found[choice, operation, size]) for operation in OPERATIONS) for choice in (name, usual)
            )
            figures.append(Figure("  both", both, "µs CPU", usual, of_both))
    return figures


def inline_choices() -> Choices:
    most = limits.CELL_SIZE - 1
    return {"inline": {"INLINE_SIZE_MAX": most, "INLINE_KEPT_MAX": most}, "as fragments": {"INLINE_SIZE_MAX": 0}}


def cell_choices(cells: Sequence[int]) -> Choices:
    found = {f"cells of {size_text(cell)}": {"CELL_SIZE": cell} for cell in cells if cell != limits.CELL_SIZE}
    return {**found, f"cells of {size_text(limits.CELL_SIZE)}": {}}


def main(words: Sequence[str] | None = None) -> int:
    about, _, rest = (__doc__ or "").partition("\n\n")
    found = argparse.ArgumentParser(
        description=about, epilog=rest, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parts = found.add_subparsers(dest="what", required=True)
    for name, help_, sizes in (
        ("inline", "in registers or as fragments", "1KiB,4KiB,16KiB,32KiB,64KiB,128KiB"),
        ("cell", "size of cells", "64MiB"),
    ):
        part = parts.add_parser(name, help=help_)
        part.add_argument(
            "--size", type=several(parse_size), default=sizes, metavar="LIST", help=f"of objects (default: {sizes})"
        )
        part.add_argument("--seconds", type=float, default=4.0, help="of each phase (default: 4)")
        part.add_argument("--rounds", type=above_0(int), default=3, help="of each (default: 3)")
        part.add_argument("--concurrency", type=int, default=16 if name == "inline" else 4)
        part.add_argument("--nodes", type=int, default=8)
        part.add_argument("--ec", default="4+2", metavar="K+M")
        part.add_argument("--json", action="store_true", help="as JSON")
        if name == "cell":
            part.add_argument(
                "--cell",
                type=several(above_0(parse_size)),
                default="64KiB,1MiB",
                metavar="LIST",
                help="beside the default",
            )
    arguments = found.parse_args(words)
    sizes_ = arguments.size
    if arguments.what == "inline":
        if max(sizes_) >= limits.CELL_SIZE:
            raise SystemExit(f"objects of {limits.CELL_SIZE} bytes and more are never kept in registers")
        title, choices = "small objects in registers, beside fragments", inline_choices()
    else:
        choices = cell_choices(arguments.cell)
        title = "large objects in cells of other sizes, beside the default"
    figures = measure(arguments, choices, sizes_)
    show(f"{title}; {arguments.nodes} nodes, {arguments.ec}", figures, as_json=arguments.json)
    return 0


if __name__ == "__main__":
    as_command(main)
