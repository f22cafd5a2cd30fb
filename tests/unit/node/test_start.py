"""What a start learns of fragments from the index, and how much of that it reads for it."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from objstore.model.manifest import FragmentId
from objstore.node import index
from objstore.node.index import Held, Occupied
from objstore.node.sealed import SealedKV
from objstore.node.service import NodeService
from objstore.node.volumes import Extent
from objstore.ports import BLOCK, Rows
from tests.sim.kv import SimKV
from tests.unit.node.rig import Rig, blob_in, level, whole, with_node
from tests.unit.node.test_fragments import BLOB, P, put


def test_neighbours_are_one_extent_and_what_is_in_quarantine_takes_room_but_is_not_held() -> None:
    places = [(1, 0, 5), (1, 1, BLOCK), (1, 2, 7), (1, 4, BLOCK + 1), (1, 6, 9), (2, 7, 3), (3, 0, 1)]
    copies = [
        (FragmentId(BLOB, number, 0).pack(), Held(P, Extent(volume, block * BLOCK, length), 1, 0))
        for number, (volume, block, length) in enumerate(places)
    ]
    kv = SimKV(index.TABLES)
    kv.commit([write for copy in copies for write in index.adding(*copy)])
    kv.commit(index.quarantining(*copies[1], "damaged", 1))
    (lost,) = index.strays(kv, lambda extent: extent.volume == 3)
    kv.commit(index.losing(lost, "gone", 1))
    occupied = Occupied(kv)
    assert list(occupied) == [(1, 0, 2 * BLOCK + 7), (1, 4 * BLOCK, 2 * BLOCK + 9), (2, 7 * BLOCK, 3)]
    assert occupied.fragments == len(kv.scan(index.FRAG, b"")) == 5


def test_after_the_check_of_the_store_one_row_is_read_for_each_fragment(monkeypatch: pytest.MonkeyPatch) -> None:
    read, scan = Counter[str](), SealedKV.scan

    def counted(kv: SealedKV, table: str, *range_: Any, **how: Any) -> Rows:
        rows = scan(kv, table, *range_, **how)
        read[table] += len(rows)
        return rows

    async def check(rig: Rig, node: NodeService) -> None:
        for salt in range(10):
            fragment = FragmentId(blob_in(P, salt), 0, 1)
            await put(node, fragment, whole(fragment))
        await level(node)
        monkeypatch.setattr(SealedKV, "scan", counted)
        again = await rig.open()
        assert sum(read[table] for table in index.TABLES) == again.stats().fragments == 10
        assert again.stats().used_bytes == node.stats().used_bytes
        await again.close()

    with_node(check)
