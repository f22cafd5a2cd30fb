"""Which pieces of which blobs hold a range of an object."""

from __future__ import annotations

import random

import pytest

from objstore.model.ids import BlobId
from objstore.model.manifest import BlobRef, segment_ranges, skipped_to


@pytest.mark.parametrize(("count", "least"), [(1, 1), (128, 1), (129, 1), (300, 1), (300, 9)])
def test_a_range_is_that_of_all_bytes_in_a_row_wherever_it_begins(count: int, least: int) -> None:
    chance = random.Random(count)
    blobs = tuple(BlobRef(BlobId(n.to_bytes(16)), chance.randint(least, 9), "zfec", 4, 2, 1, 4) for n in range(count))
    places = [(blob, *divmod(at, 4)) for blob in blobs for at in range(blob.size)]
    for offset in range(len(places) + 2):
        length = chance.randrange(12)
        pieces = segment_ranges(blobs, offset, length)
        found = [(one.blob, one.segment, one.offset + at) for one in pieces for at in range(one.length)]
        assert found == places[offset : offset + length]


def test_blobs_are_skipped_by_the_bytes_that_count() -> None:
    blobs = tuple(BlobRef(BlobId(n.to_bytes(16)), 4 if n == 200 else 3, "zfec", 4, 2, 1, 4) for n in range(1000))
    for offset in range(0, 2001, 7):
        rest, inner = skipped_to(blobs, offset, lambda size: size - 1)
        assert 0 <= inner <= 257 and sum(blob.size - 1 for blob in blobs[: len(blobs) - len(rest)]) + inner == offset
