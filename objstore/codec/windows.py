"""Windows: the sealed cells of some stripes of one shard, in one piece, as they lie in its envelope.

Bodies are written, and shards made again, a window at a time. Pure and blocking, and nearly all of it without the GIL:
for a thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from objstore.codec.envelope import CHECKSUM, open_cell, seal
from objstore.codec.erasure import Codec
from objstore.codec.stripes import SegmentShape, pad
from objstore.model.errors import Corrupt
from objstore.model.manifest import FragmentId
from objstore.ports import Buffer


def window_length(shape: SegmentShape, shard: int, stripes: range) -> int:
    """Bytes of a window, checksums included."""
    return shape.cell_offset(len(stripes) - 1) + shape.sealed_length(shard, stripes[-1])


def cell_in(window: memoryview, shape: SegmentShape, shard: int, stripes: range, stripe: int) -> memoryview:
    """Without its checksum."""
    begin = shape.cell_offset(stripe - stripes.start)
    return window[begin : begin + shape.cell_length(shard, stripe)]


class Outgoing:
    """The windows of all k+m shards for some stripes, in the buffers that are sent: what is received goes straight to
    its place in `cells`, and is not moved again. Fill them, then `seal`, then send `windows`.

    `prefixes`: what each shard's buffer begins with, before its window (the header of an envelope, or nothing).
    `buffer`: gives one for a shard, of so many bytes.
    """

    def __init__(
        self, shape: SegmentShape, stripes: range, prefixes: Sequence[bytes], buffer: Callable[[int, int], memoryview]
    ) -> None:
        assert len(prefixes) == shape.k + shape.m
        self._shape = shape
        self._stripes = stripes
        self.windows: list[memoryview] = []
        self._bare: list[memoryview] = []  # without prefixes
        for shard, prefix in enumerate(prefixes):
            window = buffer(shard, len(prefix) + window_length(shape, shard, stripes))
            window[: len(prefix)] = prefix
            self.windows.append(window)
            self._bare.append(window[len(prefix) :])
        self.cells = [cell_in(self._bare[j], shape, j, stripes, stripe) for stripe in stripes for j in range(shape.k)]
        self.size = sum(map(len, self.cells))  # bytes of the body in it
        self.is_last = stripes.stop == shape.stripes

    def seal(self, codec: Codec, fragment: Callable[[int], FragmentId]) -> None:
        """Make the parity cells, and the checksums of all. `fragment`: the id of a shard."""
        shape, shards = self._shape, list(enumerate(self._bare))
        decode(codec, shape, self._stripes, dict(shards[: shape.k]), dict(shards[shape.k :]))
        for shard, window in shards:
            _seal_cells(fragment(shard), shape, self._stripes, window)


def decode(
    codec: Codec, shape: SegmentShape, stripes: range, have: Mapping[int, memoryview], want: Mapping[int, memoryview]
) -> None:
    """Fill the cells of the windows `want`, data or parity, from k others. Their checksums are left arbitrary.

    Each byte is coded with those at the same place in the other shards, and with nothing else. So all stripes whose
    cells are equally long take one call, with whatever stands between their cells."""
    last = stripes[-1]
    length = shape.coding_length(last)
    is_ragged = shape.cell_length(shape.k - 1, last) < length
    begin = shape.cell_offset(len(stripes) - 1)
    if even := begin if is_ragged else begin + length:
        codec.rebuild_into({j: window[:even] for j, window in have.items()}, {j: to[:even] for j, to in want.items()})
    if is_ragged:
        cells = {shard: pad(cell_in(window, shape, shard, stripes, last), length) for shard, window in have.items()}
        for shard, cell in codec.rebuild(cells, list(want)).items():
            place = cell_in(want[shard], shape, shard, stripes, last)
            place[:] = memoryview(cell)[: len(place)]


def _seal_cells(fragment: FragmentId, shape: SegmentShape, stripes: range, window: memoryview) -> None:
    begin = 0
    for stripe in stripes:
        end = begin + shape.cell_length(fragment.shard, stripe)
        window[end : end + CHECKSUM] = seal(fragment, stripe, window[begin:end])
        begin = end + CHECKSUM


def open_window(fragment: FragmentId, shape: SegmentShape, stripes: range, window: Buffer) -> list[memoryview]:
    """One verified cell per stripe. Raises Corrupt."""
    view = memoryview(window)
    if view.nbytes != (length := window_length(shape, fragment.shard, stripes)):
        raise Corrupt(f"{view.nbytes} bytes came where {length} were asked for")
    step = shape.cell_size + CHECKSUM  # only the last cell can be shorter
    return [open_cell(fragment, stripe, view[i * step : (i + 1) * step]) for i, stripe in enumerate(stripes)]


def remake(
    codec: Codec,
    shape: SegmentShape,
    fragment: Callable[[int], FragmentId],
    stripes: range,
    read: Mapping[int, Buffer],
    wanted: Mapping[int, memoryview],
) -> dict[int, Corrupt]:
    """Fill the windows `wanted`: as they were read, or decoded from k others. `fragment`: the id of a shard.

    Returns why those that were read do not verify, by shard; then nothing was made."""
    bad: dict[int, Corrupt] = {}
    for shard, window in read.items():
        try:
            open_window(fragment(shard), shape, stripes, window)
        except Corrupt as error:
            bad[shard] = error
    if bad:
        return bad
    if made := {shard: window for shard, window in wanted.items() if shard not in read}:
        decode(codec, shape, stripes, {shard: memoryview(window) for shard, window in read.items()}, made)
    for shard, place in wanted.items():
        if shard in made:
            _seal_cells(fragment(shard), shape, stripes, place)
        else:
            place[:] = read[shard]
    return {}
