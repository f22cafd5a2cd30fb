"""Short-circuit reads (the term is that of HDFS): cells straight from the volumes of nodes on this machine.

To ask four nodes for a few cells costs several times as much as to read them. Nodes show where their fragments lie
(`objstore.model.places`), and nothing rests on that: a cell verifies only as that of its fragment and stripe (INV-10),
and blobs never change. Nothing is read of a node that has ended, or is not up.

Only data shards are read, and at their owners. Whatever is missing, late or wrong, nodes are asked (`gathering`):
they alone go round a failure, and report damage. Such a *miss* has cost time, so the more there are, the more reads
pass by here; and all do while a disk owes one that was given up. Small shards are looked for in the page cache, and
those that pass by that are read from the medium, as large ones are.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from objstore.codec.envelope import open_cell
from objstore.codec.stripes import shape_for
from objstore.engine.gathering import HEDGE_S
from objstore.engine.peers import Peers
from objstore.engine.tasks import Bell
from objstore.model import places
from objstore.model.errors import Corrupt
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Boards, Buffer, Files, Span

SLOW_S: Final = HEDGE_S / 3  # from the medium: counts as a miss, before reads are given up and made twice
PASSED_MAX: Final = 64  # reads after a miss


class _Cell(NamedTuple):
    shard: int
    stripe: int
    offset: int  # behind the first of its shard
    length: int  # with its checksum
    wanted: slice


class _Node(NamedTuple):
    """In one of its lives."""

    board: memoryview
    table: memoryview  # the same, as bytes
    folder: bytes


class ShortCircuit:
    """Of one process. `tables`: the boards that have places."""

    def __init__(self, peers: Peers, tables: Boards, files: Files) -> None:
        self._peers = peers
        self._tables = tables
        self._files = files
        self._nodes: dict[NodeId, _Node] = {}
        self._owed: set[Bell] = set()  # of reads that were given up
        self._cached = _Backoff()  # of reads that count on the page cache
        self._direct = _Backoff()

    async def read(self, blob: BlobRef, segment: int, start: int, end: int) -> list[Buffer] | None:
        """Verified bytes [start, end) of a segment, a buffer for each cell. None: nodes have to be asked."""
        topology, now = self._peers.topology, asyncio.get_running_loop().time
        cells = _cells(blob.segment_length(segment), blob.k, blob.cell_size, start, end)
        owners = topology.data_owners(topology.partition_of_blob(blob.id, segment))
        nodes, began = tuple([owners[cell.shard] for cell in cells]), now()
        if not self._are_here(nodes) or self._owed or not self._are_fit(nodes, began):
            return None
        fragments = [FragmentId(blob.id, segment, cell.shard) for cell in cells]
        spans: list[Span] = []
        is_direct = False
        for node, fragment, cell in zip(nodes, fragments, cells, strict=True):
            here = self._nodes[node]
            if (place := places.find(here.table, fragment.pack())) is None:
                return None
            volume, offset, is_large = place
            is_direct |= is_large
            spans.append((_path(here.folder, volume), offset + cell.offset, cell.length))
        is_direct = is_direct or self._cached.passes()
        if is_direct and self._direct.passes():
            return None
        found = _verified(fragments, cells, await self._fetch(nodes, spans, began, is_direct=is_direct))
        if is_direct:
            self._direct.note(is_hit=found is not None and now() - began <= SLOW_S)
        else:
            self._cached.note(is_hit=found is not None)
        return found

    def _are_here(self, nodes: Sequence[NodeId]) -> bool:
        living = self._tables.living()
        for ended in [node for node, here in self._nodes.items() if living.get(node) is not here.board]:
            del self._nodes[ended]
            self._owed.clear()  # that may have been the disk
        for node in nodes:
            if node not in self._nodes:
                if (board := living.get(node)) is None:
                    self._tables.look_for(nodes)
                    return False
                self._nodes[node] = _Node(board, board.cast("B"), places.folder_of(board.cast("B")))
        return True

    def _are_fit(self, nodes: tuple[NodeId, ...], now: float) -> bool:
        """None of them is better gone round."""
        return all(self._peers.are_up(nodes)) and set(self._peers.stragglers.reads.left_out(now)).isdisjoint(nodes)

    async def _fetch(
        self, nodes: Sequence[NodeId], spans: Sequence[Span], began: float, *, is_direct: bool
    ) -> Sequence[memoryview] | None:
        bell = Bell()
        came: list[Sequence[memoryview] | None] = []

        def told(sealed: Sequence[memoryview] | None, ended_at: Sequence[float]) -> None:
            came.append(sealed)
            bell.ring()
            self._owed.discard(bell)
            stragglers = self._peers.stragglers.reads
            if sealed and (stragglers.suspects or max(ended_at) > min(ended_at)):
                took_s = {node: at - began for node, at in zip(nodes, ended_at, strict=True)}
                stragglers.compare(took_s, began, max(ended_at))

        self._files.read(spans, told, is_direct=is_direct)
        await bell.wait(HEDGE_S)
        if not came:
            self._owed.add(bell)
        return came[0] if came else None


class _Backoff:
    _length = 0  # doubles with a miss, and halves with a hit
    _left = 0

    def passes(self) -> bool:
        """Whether this read goes another way."""
        self._left -= 1
        return self._left >= 0

    def note(self, *, is_hit: bool) -> None:
        if is_hit:
            self._length //= 2
        else:
            self._left = self._length = min(2 * self._length + 1, PASSED_MAX)


@lru_cache(maxsize=1024)
def _path(folder: bytes, volume: int) -> bytes:
    return folder + b"/" + places.volume_path(volume).encode()


@lru_cache(maxsize=64)
def _cells(size: int, k: int, cell_size: int, start: int, end: int) -> list[_Cell]:
    shape = shape_for(size, k, 0, cell_size)
    return [
        _Cell(shard, stripe, shape.cell_offset(stripe), shape.sealed_length(shard, stripe), slice(at, at + length))
        for stripe, shard, at, length in shape.covering(start, end - start)
    ]


def _verified(
    fragments: Sequence[FragmentId], cells: Sequence[_Cell], sealed: Sequence[memoryview] | None
) -> list[Buffer] | None:
    if sealed is None:
        return None
    try:
        return [
            open_cell(fragment, cell.stripe, one)[cell.wanted]
            for fragment, cell, one in zip(fragments, cells, sealed, strict=True)
        ]
    except Corrupt:
        return None
