"""Short-circuit reads (the term is that of HDFS): cells straight from the volumes of nodes on this machine.

To ask four nodes for a few cells costs several times as much as to read them. Nodes show where their fragments lie
(`objstore.model.places`), and nothing rests on that: a cell verifies only as that of its fragment and stripe (INV-10),
and blobs never change. Nothing is read of a node that has ended, is not up, or straggles.

There is one try, with shards that are chosen beforehand. If any is late or wrong, nodes are asked (`gathering`,
`rebuilding`): they alone report damage. Such a *miss* has cost time, so the more there are, the more reads pass by
here; and all do while a disk owes one that was given up. Small shards are looked for in the page cache, and those that
pass by that are read from the medium, as large ones are.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import compress
from typing import Final, NamedTuple, TypeVar

import msgspec

from objstore.codec.envelope import EnvelopeHeader, decode_header, fragment_of, open_cell
from objstore.codec.erasure import available
from objstore.codec.stripes import CellRange, SegmentShape, shape_for
from objstore.codec.windows import open_window
from objstore.engine.gathering import HEDGE_S, NARROW_SHARE, Cells, decoded
from objstore.engine.peers import Peers
from objstore.engine.tasks import Bell
from objstore.model import places
from objstore.model.errors import Corrupt
from objstore.model.ids import NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import BLOCK, Boards, Buffer, Files, Span

log = logging.getLogger(__name__)

SLOW_S: Final = HEDGE_S / 3  # from the medium: counts as a miss, before reads are given up and made twice
HUNG_S: Final = 10.0  # that a read is owed, before the log says so
PASSED_MAX: Final = 64  # reads after a miss

T = TypeVar("T")


class Shards(NamedTuple):
    """Of one segment, whole and verified."""

    header: EnvelopeHeader | None  # of one of them; None: it is longer than a block, or damaged
    bodies: dict[int, tuple[NodeId, memoryview]]  # by shard


class _Node(NamedTuple):
    """In one of its lives."""

    board: memoryview
    table: memoryview  # the same, as bytes
    folder: bytes


class _Place(msgspec.Struct, frozen=True, gc=False):
    node: NodeId
    fragment: FragmentId
    path: bytes
    offset: int  # of its first cell
    is_direct: bool


_Cell = tuple[int, int, int, int]  # shard, stripe, offset behind the first of its shard, length with its checksum


class ShortCircuit:
    """Of one process. `tables`: the boards that have places."""

    def __init__(self, peers: Peers, tables: Boards, files: Files) -> None:
        self._peers = peers
        self._tables = tables
        self._files = files
        self._now = asyncio.get_running_loop().time
        self._nodes: dict[NodeId, _Node] = {}
        self._owed: dict[Bell, None] = {}  # of reads that were given up, the oldest first
        self._cached = _Backoff()  # of reads that count on the page cache
        self._direct = _Backoff()

    async def read(self, blob: BlobRef, segment: int, start: int, end: int) -> list[Buffer] | None:
        """Verified bytes [start, end) of a segment, a buffer for each cell. None: nodes have to be asked.

        A data shard that is not to be had here is decoded, where that takes no more cells than nodes would read."""
        topology = self._peers.topology
        owners = topology.data_owners(topology.partition_of_blob(blob.id, segment))
        if not (usable := self._usable(owners)):
            return None
        shape, ranges, wanted, asked = _plan(blob.segment_length(segment), blob.k, blob.m, blob.cell_size, start, end)
        holders = [(shard, owners[shard]) for shard in wanted]
        found = self._find(blob, segment, holders, usable, len(wanted))
        if missing := sorted(wanted - found.keys()):
            stripes = range(ranges[0].stripe, ranges[-1].stripe + 1)
            is_narrow = len(ranges) <= NARROW_SHARE * blob.k * len(stripes)
            if is_narrow and all([self._peers.is_up(owners[shard]) for shard in missing]):
                return None
            spares = [(shard, node) for shard, node in enumerate(owners) if shard not in wanted]
            found |= self._find(blob, segment, spares, usable, blob.k - len(found))
            if len(found) < blob.k or blob.codec not in available():
                return None
            asked = [_cell(shape, shard, stripe) for shard in found for stripe in stripes]
        spans = [(shard, offset, length) for shard, _, offset, length in asked]
        if (cells := await self._try(found, spans, partial(_open_cells, found, asked))) is None:
            return None
        if missing:
            cells |= await decoded(blob, shape, cells, missing, stripes)
        return [cells[shard][stripe][at : at + length] for stripe, shard, at, length in ranges]

    async def shards(
        self, blob: BlobRef, segment: int, holders: Sequence[tuple[int, NodeId]], need: int
    ) -> Shards | None:
        """So many of these (shard, node), the first ones if it can be. None: nodes have to be asked."""
        found = self._find(blob, segment, holders, self._usable(tuple([node for _, node in holders])), need)
        suspects = self._peers.stragglers.reads.suspects  # only a read clears one
        if len(found) < need or any([node in suspects and shard not in found for shard, node in holders[:need]]):
            return None
        shape = shape_for(blob.segment_length(segment), blob.k, blob.m, blob.cell_size)
        heads = {shard: place.offset % BLOCK for shard, place in found.items()}  # envelopes begin with a block
        spans = [(shard, -head, head + shape.body_length(shard)) for shard, head in heads.items()]
        return await self._try(found, spans, partial(_open_shards, found, shape))

    def _usable(self, nodes: tuple[NodeId, ...]) -> set[NodeId]:
        """Those of them that are on this machine, and not better gone round."""
        living = self._tables.living()
        for ended in [node for node, here in self._nodes.items() if living.get(node) is not here.board]:
            del self._nodes[ended]
            self._owed.clear()  # that may have been the disk
        if unknown := set(nodes).difference(self._nodes):
            self._tables.look_for(unknown)
            for node in unknown.intersection(living):
                table = living[node].cast("B")
                self._nodes[node] = _Node(living[node], table, places.folder_of(table))
        if self._owed or not self._nodes:
            return set()
        up = self._nodes.keys() & compress(nodes, self._peers.are_up(nodes))
        return up.difference(self._peers.stragglers.reads.left_out(self._now()))

    def _find(
        self, blob: BlobRef, segment: int, holders: Iterable[tuple[int, NodeId]], usable: set[NodeId], most: int
    ) -> dict[int, _Place]:
        """By shard."""
        found: dict[int, _Place] = {}
        for shard, node in holders:
            if node in usable and shard not in found:
                (_, table, folder), fragment = self._nodes[node], FragmentId(blob.id, segment, shard)
                if place := places.find(table, fragment.pack()):
                    volume, offset, is_direct = place
                    found[shard] = _Place(node, fragment, _path(folder, volume), offset, is_direct)
                    if len(found) == most:
                        break
        return found

    async def _try(
        self,
        found: Mapping[int, _Place],
        wanted: Iterable[tuple[int, int, int]],
        verify: Callable[[Sequence[memoryview]], T],
    ) -> T | None:
        """`wanted`: (shard, offset from its first cell, length). `verify`: of these bytes; raises Corrupt."""
        nodes: list[NodeId] = []
        spans: list[Span] = []
        is_direct = False
        for shard, offset, length in wanted:
            place = found[shard]
            nodes.append(place.node)
            spans.append((place.path, place.offset + offset, length))
            is_direct |= place.is_direct
        is_direct = is_direct or self._cached.passes()
        if is_direct and self._direct.passes():
            return None
        began = self._now()
        came = await self._fetch(nodes, spans, began, is_direct=is_direct)
        try:
            result = None if came is None else verify(came)
        except Corrupt:
            result = None
        if is_direct:
            self._direct.note(is_hit=result is not None and self._now() - began <= SLOW_S)
        else:
            self._cached.note(is_hit=result is not None)
        return result

    async def _fetch(
        self, nodes: Sequence[NodeId], spans: Sequence[Span], began: float, *, is_direct: bool
    ) -> Sequence[memoryview] | None:
        bell = Bell()
        came: list[Sequence[memoryview] | None] = []

        def told(sealed: Sequence[memoryview] | None, ended_at: Sequence[float]) -> None:
            came.append(sealed)
            bell.ring()
            self._owed.pop(bell, None)
            stragglers = self._peers.stragglers.reads
            if sealed and (stragglers.suspects or max(ended_at) > min(ended_at)):
                took_s = {node: at - began for node, at in zip(nodes, ended_at, strict=True)}
                stragglers.compare(took_s, began, max(ended_at))

        self._files.read(spans, told, is_direct=is_direct)
        await bell.wait(HEDGE_S)
        if came:
            return came[0]
        self._owed[bell] = None
        asyncio.get_running_loop().call_later(HUNG_S, self._tell_if_hung, bell, nodes)
        return None

    def _tell_if_hung(self, bell: Bell, nodes: Sequence[NodeId]) -> None:
        if next(iter(self._owed), None) is bell:
            text = (
                "A read from the files of %s has not ended in %.0f s: a disk of this machine may hang; see the log of "
                "the kernel. Until it ends nodes are asked instead, and this process cannot end."
            )
            log.warning(text, self._peers.topology.map.names_of(nodes), HUNG_S)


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
def _plan(
    size: int, k: int, m: int, cell_size: int, start: int, end: int
) -> tuple[SegmentShape, list[CellRange], set[int], list[_Cell]]:
    """Where these bytes of a segment are: their pieces, shards and cells."""
    shape = shape_for(size, k, m, cell_size)
    ranges = shape.covering(start, end - start)
    return shape, ranges, {one.shard for one in ranges}, [_cell(shape, one.shard, one.stripe) for one in ranges]


def _cell(shape: SegmentShape, shard: int, stripe: int) -> _Cell:
    return shard, stripe, shape.cell_offset(stripe), shape.sealed_length(shard, stripe)


def _open_cells(found: Mapping[int, _Place], asked: Sequence[_Cell], came: Sequence[memoryview]) -> Cells:
    cells: Cells = {}
    for (shard, stripe, _, _), sealed in zip(asked, came, strict=True):
        cells.setdefault(shard, {})[stripe] = open_cell(found[shard].fragment, stripe, sealed)
    return cells


def _open_shards(found: Mapping[int, _Place], shape: SegmentShape, came: Sequence[memoryview]) -> Shards:
    bodies = {}
    for (shard, place), envelope in zip(found.items(), came, strict=True):
        body = envelope[place.offset % BLOCK :]
        open_window(place.fragment, shape, range(shape.stripes), body)
        bodies[shard] = place.node, body
    first = next(iter(found.values()))
    with suppress(Corrupt):
        header, length = decode_header(came[0])
        if fragment_of(header) == first.fragment and length == first.offset % BLOCK:
            return Shards(header, bodies)
    return Shards(None, bodies)
