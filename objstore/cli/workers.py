"""The other processes of a gateway with several workers, each with an engine and caches of its own. They get
connections of the first one when it has too much to do (`gateway/sharing.py`). It starts them, starts them again when
they end, and takes them along. The standard input of each is the line to it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Callable, Sequence
from pathlib import Path

from objstore.adapters.handover import Line, pair
from objstore.adapters.process import cores, memory_bytes
from objstore.model.cluster import ErasureCode
from objstore.model.limits import CELL_SIZE, GIB, KIB

log = logging.getLogger(__name__)

RESTART_PAUSE_S = 1.0
CLOSE_MARGIN_S = 5.0  # that a worker gets beyond what it gives its requests
USUAL_MAX = 4
SOCKET_BYTES = 512 * KIB  # that wait for a slow client, or of one
USUAL_TRANSFERS_MAX = 8192


def workers_of_this_machine() -> int:
    """Half of the cores, as nodes need some too. With two of them a second worker serves a tenth more reads, and each
    costs more."""
    return max(1, min(USUAL_MAX, int(cores() // 2))) if sys.platform == "linux" else 1


def transfers_of_each(code: ErasureCode, workers: int) -> int:
    """As many as fit into a quarter of the memory, each with a stripe and its parity."""
    each = (code.k + code.m) * CELL_SIZE + SOCKET_BYTES
    return min(USUAL_TRANSFERS_MAX, memory_bytes() // 4 // each // workers)


def cache_of_each(cache: int, workers: int) -> tuple[int, int]:
    """Bytes that each worker may keep: of data, and of each of registers, lists and answers. The second grows more
    slowly, as it is never given back."""
    cache = min(cache, memory_bytes() // 8)
    return cache // workers, max(min(cache, GIB) // 4, cache // 16) // workers


class Workers:
    """`argv`: the arguments of this process; `address`: where it listens, so that port 0 becomes a real one; `pool`:
    where all put together what they count; `meet` gets this end of the line to each worker."""

    def __init__(
        self, argv: Sequence[str], address: str, count: int, pool: Path | None, meet: Callable[[Line], None]
    ) -> None:
        self._command = [
            *(sys.executable, "-m", "objstore", *argv),
            *("--worker", str(pool or ""), "--listen", address, f"--die-with-parent={os.getpid()}"),
        ]
        self._count = count
        self._meet = meet
        self._running: dict[int, Process] = {}
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        self._tasks = [asyncio.create_task(self._keep(n), name=f"worker {n}") for n in range(1, self._count + 1)]

    async def close(self, grace_s: float) -> None:
        """`grace_s`: what a worker may take to stop."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for process in self._running.values():
            with contextlib.suppress(ProcessLookupError):
                process.send_signal(signal.SIGTERM)
        for process in self._running.values():
            try:
                async with asyncio.timeout(grace_s + CLOSE_MARGIN_S):
                    await process.wait()
            except TimeoutError:
                process.kill()

    async def _keep(self, number: int) -> None:
        while True:
            try:
                here, there = pair()
                with there:
                    process = await asyncio.create_subprocess_exec(*self._command, stdin=there.fileno(), stdout=DEVNULL)
            except OSError as error:
                log.error("worker %d cannot be started: %s", number, error)
            else:
                self._meet(Line(here))
                self._running[number] = process
                code = await process.wait()
                del self._running[number]
                log.error("worker %d (pid %d) ended with exit code %d; starting another", number, process.pid, code)
            await asyncio.sleep(RESTART_PAUSE_S)
