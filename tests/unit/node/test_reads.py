"""Large fragments are read past the page cache, until bringing them in gains something."""

from __future__ import annotations

import pytest

from objstore.model.filepart import FilePart
from objstore.model.manifest import FragmentId
from objstore.node.reads import MISSES
from objstore.node.service import NodeService
from objstore.ports import BLOCK
from objstore.wire.messages import FragPut, FragRead
from tests.sim.disk import SimFile
from tests.unit.node.rig import Rig, ask, blob_in, envelope, with_node

ONE = FragmentId(blob_in(3), 0, 1)
LENGTH = 100_000
READS = MISSES + 2


@pytest.mark.parametrize(
    ("size", "quick_s", "has_room", "backfill", "from_medium"),
    [
        (1_000_000, 1.0, True, False, READS),
        (1_000_000, 0.0, True, False, MISSES),  # a slow medium
        (1_000_000, 1.0, False, False, MISSES),  # a gateway of another machine
        (1_000_000, 0.0, False, True, READS),  # repair
        (300_000, 1.0, True, False, 0),
        (300_000, 0.0, False, False, 0),
    ],
)
def test_how_often_the_medium_is_asked(
    size: int, quick_s: float, has_room: bool, backfill: bool, from_medium: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(SimFile, "is_cached", lambda *_: True)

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

    with_node(check, quick_s=quick_s)
