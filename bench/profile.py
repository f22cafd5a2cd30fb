"""Where the processor time of one operation goes: for each kind of process, the parts of the code that were at work.

A cluster on this machine is put under load. Meanwhile py-spy (`pip install 'objstore[profile]'`) looks at the gateway
and at one of the nodes, a hundred times a second. How often each part of the code is seen at work is its share of the
time that the kernel counts for all processes of that kind. What C or the kernel does counts for the function that
called them; so does waiting for a core, which makes what sends or syncs look dearer on a busy machine than it is.

Looking at other processes needs root, or kernel.yama.ptrace_scope = 0.
"""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
import sysconfig
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from bench.figures import Figure, as_command, parser, show
from bench.servers import WITHOUT_CACHE, Server, checked, in_turn, objstore, quiet, sessions
from objstore.bench.model import OPERATIONS, WRITES, Phase
from objstore.bench.processes import usage, with_children
from objstore.config.kinds import parse_size
from objstore.local.launch import Options

KINDS = {"gateway": "gateway", "nodes": "node", "repairer": "repairer"}  # and their roles
WARMUP_S = 0.5
RATE = 100  # looks per second
LEAST = 0.02  # a part below this share of its process is named together with the others
# Threads without work, which each look wakes.
_RESTING = re.compile(r"\b(_work \(objstore/adapters/loop|_next \(objstore/adapters/aio)\.py:\d+\)$")
_FRAME = re.compile(r"(?P<function>.*) \((?P<path>[^()]*):\d+\)$")


def spy() -> str:
    """Where the program is."""
    found = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if found is None:
        raise SystemExit("py-spy is missing, which looks at running processes: pip install 'objstore[profile]'")
    return found


def parts(stacks: str, *, functions: bool) -> Counter[str]:
    """How often each part was at work. `stacks`: of py-spy, a line each, the innermost frame last, then how often."""
    found: Counter[str] = Counter()
    for line in stacks.splitlines():
        frames, _, count = line.rpartition(" ")
        if not _RESTING.search(frames):
            found[part_of(frames.split(";"), functions=functions)] += int(count)
    return found


def part_of(frames: Sequence[str], *, functions: bool) -> str:
    """The folder of the innermost function; of a library, its name."""
    frame = _FRAME.match(frames[-1])
    if frame is None:  # a thread that has no frame
        return "other"
    path = Path(frame["path"])
    if functions:
        return f"{frame['function']} ({path})"
    return "/".join(path.parts[:2]) if path.parts[0] in ("objstore", "gateway") else path.parts[0].removesuffix(".py")


def shares(kind: str, found: Counter[str], cpu_us: float) -> list[Figure]:
    """`cpu_us`: what all processes of the kind took for an operation."""
    looks = found.total() or 1
    named = [(part, count) for part, count in found.most_common() if count >= LEAST * looks]
    rest = looks - sum(count for _, count in named)
    rows = [(part, count) for part, count in (*named, ("all else", rest)) if count]
    return [
        Figure(kind, cpu_us, "µs CPU"),
        *(Figure(f"  {part}", cpu_us * count / looks, "µs CPU", kind, cpu_us) for part, count in rows),
    ]


async def measure(server: Server, phase: Phase, *, functions: bool) -> list[Figure]:
    assert server.cluster is not None
    members = server.cluster.folder.running().members
    pids = {kind: with_children(one.pid for one in members if one.role == role) for kind, role in KINDS.items()}
    async with sessions([server]) as (session,), AsyncExitStack() as stack:
        await in_turn([(session, phase)], 1)  # what only the first requests do
        if phase.operation not in WRITES:
            await session.fill(phase, quiet)  # again, where all was deleted
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="objstore-bench-")))
        looking = {
            kind: stack.enter_context(_record(pids[kind][0], folder / kind, phase)) for kind in ("gateway", "nodes")
        }
        before = {kind: usage(of).cpu_s for kind, of in pids.items()}
        measured = checked(session, await session.measure(phase, quiet))
        took = {kind: usage(of).cpu_s - before[kind] for kind, of in pids.items()}
        for kind, process in looking.items():
            _, problem = process.communicate()
            if process.returncode:
                raise SystemExit(f"py-spy could not look at the {kind}: {problem.strip()}")
        found = {kind: parts((folder / kind).read_text(), functions=functions) for kind in looking}
    whole = measured.server_cpu_s or 0.0
    each_us = {kind: whole / measured.ops * 1e6 * cpu_s / sum(took.values()) for kind, cpu_s in took.items()}
    return [
        *(figure for kind, looks in found.items() for figure in shares(kind, looks, each_us[kind])),
        Figure("repairer", each_us["repairer"], "µs CPU"),
    ]


def _record(pid: int, to: Path, phase: Phase) -> subprocess.Popen[str]:
    seconds = str(round(phase.warmup_s + phase.seconds))
    words = [spy(), "record", "--pid", str(pid), "--format", "raw", "--output", str(to), "--duration", seconds]
    words += ["--rate", str(RATE)]
    return subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=10.0)
    found.add_argument("operation", choices=[one for one in OPERATIONS if one not in ("degraded", "repair")])
    found.add_argument("--size", type=parse_size, default=4096, help="of objects (default: 4KiB)")
    found.add_argument("--concurrency", type=int, default=16)
    found.add_argument("--nodes", type=int, default=8)
    found.add_argument("--ec", default="4+2", metavar="K+M")
    found.add_argument("--functions", action="store_true", help="single functions in place of folders")
    found.add_argument("--uncached", action="store_true", help="the gateway keeps no bytes of shards")
    arguments = found.parse_args(words)
    spy()
    phase = Phase(arguments.operation, arguments.size, arguments.concurrency, arguments.seconds, WARMUP_S)
    environment = WITHOUT_CACHE if arguments.uncached else {}
    with objstore(options=Options(nodes=arguments.nodes, code=arguments.ec, port=0, environment=environment)) as server:
        figures = asyncio.run(measure(server, phase, functions=arguments.functions))
    show(
        f"one {phase.operation} of {phase.size} bytes, {phase.connections} connections", figures, as_json=arguments.json
    )
    return 0


if __name__ == "__main__":
    as_command(main)
