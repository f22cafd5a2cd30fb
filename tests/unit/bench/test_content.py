"""Objects of a bench: what is written is what the digest is of, and no two are alike."""

from __future__ import annotations

import pytest
import xxhash

from objstore.bench.content import PATTERN_BYTES, WRITE_BYTES, Content


@pytest.mark.parametrize("size", [0, 1, 15, 16, 17, 4096, WRITE_BYTES + 5, PATTERN_BYTES - 1, 2 * PATTERN_BYTES + 123])
def test_pieces_have_the_size_and_the_digest(size: int) -> None:
    content = Content(7)
    data = b"".join(content.pieces("a/b", size))
    assert len(data) == size and xxhash.xxh3_128_digest(data) == content.digest("a/b", size)
    assert data == b"".join(Content(7).pieces("a/b", size))


def test_other_keys_and_other_runs_are_other_bytes() -> None:
    digests = {Content(seed).digest(key, 4096) for seed in (1, 2) for key in ("a", "b")}
    assert len(digests) == 4


def test_no_range_is_that_of_another_key_or_another_part() -> None:
    starts = (100, 100 + PATTERN_BYTES, 100 + 2 * PATTERN_BYTES)
    assert len({Content(1).digest(key, start + 64, start=start) for key in "ab" for start in starts}) == 6


@pytest.mark.parametrize("start", [3, 16, PATTERN_BYTES - 1, PATTERN_BYTES + 9])
def test_a_range_is_a_piece_of_the_whole(start: int) -> None:
    content, size = Content(7), 2 * PATTERN_BYTES + 123
    assert b"".join(content.pieces("a", size, start=start)) == b"".join(content.pieces("a", size))[start:]
