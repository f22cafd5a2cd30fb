"""What a cluster costs that nobody uses: memory and CPU of all its processes, and how soon `objstore status` answers.

The cluster is that of `objstore up` without arguments. Memory is compared with as many bare interpreters, the start of
a command with that of one that does nothing; CPU is in percent of one core.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from statistics import median
from tempfile import TemporaryDirectory

from bench.figures import Figure, as_command, parser, show
from objstore.bench.processes import usage, with_children
from objstore.local.folder import Folder

SETTLES_S = 5.0
STARTS = 7
MIB = 1 << 20
_BARE = "import sys; sys.stdin.read()"


def start_ms(words: Sequence[str], environment: dict[str, str]) -> float:
    """Median time of a whole run, with modules that are compiled, as pip leaves them."""
    took = []
    with TemporaryDirectory() as compiled:
        environment = {**environment, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": compiled}
        for _ in range(1 + STARTS):
            began = time.perf_counter()
            subprocess.run([sys.executable, *words], env=environment, stdout=subprocess.DEVNULL, check=True)
            took.append(time.perf_counter() - began)
    return median(took[1:]) * 1e3


def bare_bytes() -> int:
    """Resident, of an interpreter that has loaded nothing."""
    with subprocess.Popen([sys.executable, "-c", _BARE], stdin=subprocess.PIPE) as process:
        time.sleep(0.3)
        found = usage([process.pid]).rss_bytes
        process.communicate()
    return found


@contextmanager
def _up(nodes: int, code: str) -> Iterator[Folder]:
    """By the command: its own process stays, and counts."""
    with TemporaryDirectory(prefix="objstore-bench-") as path:
        command = [sys.executable, "-m", "objstore"]
        shape = ["--nodes", str(nodes), "--ec", code, "--port", "0"]
        if subprocess.run(
            [*command, "up", "--data", path, *shape, "--detach"], stdout=subprocess.DEVNULL, check=False
        ).returncode:
            raise SystemExit("the cluster does not start")
        try:
            yield Folder(path)
        finally:
            subprocess.run([*command, "down", "--data", path], capture_output=True, check=True)


def measure(seconds: float, nodes: int, code: str) -> list[Figure]:
    with _up(nodes, code) as folder:
        time.sleep(SETTLES_S)
        pids = with_children([folder.running().pid])
        before, began = usage(pids), time.perf_counter()
        time.sleep(seconds)
        after, passed = usage(pids), time.perf_counter() - began
        status = start_ms(["-m", "objstore", "status", "--data", str(folder.path)], dict(os.environ))
    nothing = start_ms(["-c", "pass"], dict(os.environ))
    memory = bare_bytes() * len(pids) / MIB
    return [
        Figure(f"memory of {len(pids)} processes", after.rss_bytes / MIB, "MiB", "bare interpreters", memory),
        Figure("CPU of all, of one core", (after.cpu_s - before.cpu_s) / passed * 100, "%"),
        Figure("objstore status", status, "ms", "a bare interpreter", nothing),
    ]


def main(words: Sequence[str] | None = None) -> int:
    found = parser(__doc__, seconds=20.0)
    found.add_argument("--nodes", type=int, default=8)
    found.add_argument("--ec", default="4+2", metavar="K+M")
    arguments = found.parse_args(words)
    figures = measure(arguments.seconds, arguments.nodes, arguments.ec)
    show(f"an idle cluster, {arguments.nodes} nodes, {arguments.ec}", figures, as_json=arguments.json)
    return 0


if __name__ == "__main__":
    as_command(main)
