"""Windows: any k shards make what was lost, seals included; one that does not verify makes nothing."""

from __future__ import annotations

import random
from itertools import combinations

import pytest

from objstore.codec.envelope import seal
from objstore.codec.erasure import Codec, available, get_codec
from objstore.codec.stripes import SegmentShape, pad
from objstore.codec.windows import Outgoing, open_window, remake, window_length
from objstore.model.errors import Corrupt
from objstore.model.ids import BlobId
from objstore.model.manifest import FragmentId

K, M, CELL = 3, 2, 64
STRIPES = range(1, 4)


def fragment(shard: int) -> FragmentId:
    return FragmentId(BlobId(bytes(range(16))), 2, shard)


@pytest.fixture(params=available())
def codec(request: pytest.FixtureRequest) -> Codec:
    return get_codec(request.param, K, M)


def windows(codec: Codec, shape: SegmentShape) -> dict[int, bytes]:
    """Of all shards, over STRIPES, by the plain rules of the format."""
    made = {shard: b"" for shard in range(K + M)}
    rng = random.Random(shape.length)
    for stripe in STRIPES:
        data, length = rng.randbytes(shape.stripe_length(stripe)), shape.coding_length(stripe)
        cells = [data[j * length : (j + 1) * length] for j in range(K)]
        parity = codec.encode([pad(cell, length) for cell in cells])
        for shard, cell in enumerate(map(bytes, [*cells, *parity])):
            made[shard] += cell + seal(fragment(shard), stripe, cell)
    return made


# the last stripe: whole, short, and so short that a data cell of it is empty
@pytest.mark.parametrize("length", [4 * K * CELL, 3 * K * CELL + 100, 3 * K * CELL + 1])
def test_any_k_windows_give_all_others_as_they_were_written(codec: Codec, length: int) -> None:
    shape = SegmentShape(length, K, M, CELL)
    whole = windows(codec, shape)
    assert {shard: len(window) for shard, window in whole.items()} == {
        shard: window_length(shape, shard, STRIPES) for shard in whole
    }
    for have in combinations(whole, K):
        made = {shard: memoryview(bytearray(b"?") * len(window)) for shard, window in whole.items()}
        assert not remake(codec, shape, fragment, STRIPES, {shard: whole[shard] for shard in have}, made)
        assert {shard: bytes(window) for shard, window in made.items()} == whole


@pytest.mark.parametrize("prefix", [b"", b"header"])
@pytest.mark.parametrize("length", [4 * K * CELL, 3 * K * CELL + 100, 3 * K * CELL + 1])
def test_what_is_sent_is_what_the_format_says(codec: Codec, length: int, prefix: bytes) -> None:
    shape = SegmentShape(length, K, M, CELL)
    prefixes = [prefix + bytes((shard,)) * len(prefix) for shard in range(K + M)]
    out = Outgoing(shape, STRIPES, prefixes, lambda _, length: memoryview(bytearray(b"?") * length))
    rng = random.Random(length)
    assert out.size == length - K * CELL  # all but the first stripe
    body = b"".join(rng.randbytes(shape.stripe_length(stripe)) for stripe in STRIPES)
    at = 0
    for cell in out.cells:
        cell[:] = body[at : at + len(cell)]
        at += len(cell)
    assert at == len(body)
    out.seal(codec, fragment)
    expected = windows(codec, shape)
    for shard, window in enumerate(out.windows):
        assert bytes(window) == prefix + bytes((shard,)) * len(prefix) + expected[shard]


@pytest.mark.parametrize("harm", ["flipped", "cut short", "of another shard", "of other stripes"])
def test_of_a_window_that_does_not_verify_nothing_is_made_and_it_is_named(codec: Codec, harm: str) -> None:
    shape = SegmentShape(5 * K * CELL, K, M, CELL)
    read = {shard: window for shard, window in windows(codec, shape).items() if shard < K}
    sealed = CELL + 8
    read[1] = {
        "flipped": read[1][:CELL] + bytes((read[1][CELL] ^ 1,)) + read[1][CELL + 1 :],
        "cut short": read[1][:-1],
        "of another shard": read[2],
        "of other stripes": read[1][sealed : 2 * sealed] + read[1][:sealed] + read[1][2 * sealed :],
    }[harm]
    place = memoryview(bytearray(len(read[0])))
    bad = remake(codec, shape, fragment, STRIPES, read, {K: place})
    assert not any(place)
    assert list(bad) == [1] and isinstance(bad[1], Corrupt)
    with pytest.raises(Corrupt):
        open_window(fragment(1), shape, STRIPES, read[1])
