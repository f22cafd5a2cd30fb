"""Large fragments are read past the page cache, until bringing them in gains something."""

from __future__ import annotations

from itertools import cycle
from typing import Any

import pytest

from objstore.model.filepart import FilePart
from objstore.model.manifest import FragmentId
from objstore.node.reads import MISSES, SLOW_READS, SLOW_S_PER_MIB
from objstore.node.service import NodeService
from objstore.ports import BLOCK, Buffer
from objstore.wire.messages import FragPut, FragRead
from tests.sim.disk import SimFile
from tests.unit.node.rig import Rig, ask, blob_in, envelope, with_node

ONE = FragmentId(blob_in(3), 0, 1)
LENGTH = 100_000
READS = SLOW_READS + MISSES + 2
QUICK, SLOW = SLOW_S_PER_MIB / 4, SLOW_S_PER_MIB * 2


@pytest.mark.parametrize(
    ("size", "takes_s", "has_room", "backfill", "from_medium"),
    [
        (1_000_000, [QUICK], True, False, READS),
        (1_000_000, [SLOW], True, False, SLOW_READS + MISSES),
        (1_000_000, [100 * SLOW] * (SLOW_READS - 1) + [QUICK], True, False, READS),  # it is the machine that is busy
        (1_000_000, [QUICK], False, False, MISSES),  # a gateway of another machine
        (1_000_000, [SLOW], False, True, READS),  # repair
        (300_000, [QUICK], True, False, 0),
        (300_000, [SLOW], False, False, 0),
    ],
)
def test_how_often_the_medium_is_asked(
    size: int, takes_s: list[float], has_room: bool, backfill: bool, from_medium: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rig, times, read_direct = Rig(), cycle(takes_s), SimFile.read_direct

    def timed(*arguments: Any) -> Buffer:
        rig.clock.now += next(times)
        return read_direct(*arguments)

    monkeypatch.setattr(SimFile, "is_cached", lambda *_: True)
    monkeypatch.setattr(SimFile, "read_direct", timed)

    async def check(rig: Rig, node: NodeService) -> None:
        header, cells = envelope(ONE, size)
        body = b"".join(cells)
        await ask(node, FragPut(3, ONE.pack()), header + body)
        assert bool(rig.sim_disk.direct) == bool(from_medium)
        before = rig.sim_disk.uncached
        for _ in range(READS):
            room = bytearray(LENGTH + 2 * BLOCK if has_room else 0)
            _, data = await node.handle(FragRead(ONE.pack(), 77, LENGTH, backfill), memoryview(room))
            assert (data.read() if isinstance(data, FilePart) else data) == body[77 : 77 + LENGTH]
            assert (getattr(data, "obj", None) is room) == has_room
        assert rig.sim_disk.uncached - before == from_medium * LENGTH

    with_node(check, rig, quick_s=SLOW_S_PER_MIB)
