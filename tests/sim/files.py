"""The files of nodes, as if all were on the gateway's machine."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence

from objstore.ports import Span, SpansTold
from tests.sim.disk import SimDisk

TABLE_WORDS = 1024  # of places: room for 256, so that some give way


class SimFiles:
    """ports.Files. A path begins with the name of a disk. Bytes are those at the end of a read."""

    def __init__(self, seed: int) -> None:
        self.disks: dict[str, SimDisk] = {}
        self.delay_s: dict[str, float] = {}  # by disk
        self.stalled = 0.03  # the chance that a read takes up to a second,
        self.uncached = 0.1  # ... and that the page cache lacks it
        self.asked: list[bool] = []  # `is_direct` of each
        self._random = random.Random(seed)

    def read(self, spans: Sequence[Span], told: SpansTold, *, is_direct: bool) -> None:
        loop, chance = asyncio.get_running_loop(), self._random.random
        wanted = [(*path.decode().split("/", 1), offset, length) for path, offset, length in spans]
        began = loop.time() + chance() * (chance() < self.stalled)
        ended_at = [began + self.delay_s.get(disk, 0.001) for disk, *_ in wanted]
        self.asked.append(is_direct)

        def end() -> None:
            found = [
                memoryview(data)
                for disk, path, offset, length in wanted
                if self.disks[disk].exists(path)
                and len(data := self.disks[disk].open(path).pread(length, offset)) == length
            ]
            told(found if len(found) == len(spans) and (is_direct or chance() >= self.uncached) else None, ended_at)

        loop.call_at(max(ended_at), end)
