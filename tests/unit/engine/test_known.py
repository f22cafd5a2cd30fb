"""What is known of partitions is what was read of them, in every order of reading, and only while they hold still."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from objstore.engine.known import Known
from objstore.model.ids import BucketId
from objstore.model.records import Space
from objstore.wire.messages import Page

BUCKET = BucketId(bytes(16))
NAMES = [b"%02d" % number for number in range(0, 60, 2)]


def read(start: bytes, end: bytes, limit: int, whole: bytes = b"w") -> Page:
    """What a replica that holds NAMES tells."""
    names = [name for name in NAMES if name >= start and (not end or name < end)]
    return Page(b"digest", names[:limit], [b"of " + name for name in names[:limit]], len(names) > limit, whole)


def add(known: Known, start: bytes, end: bytes, page: Page, partition: int = 1) -> None:
    known.add(BUCKET, Space.OBJECT, end, {partition: start}, {partition: page}, {})


def find(known: Known, start: bytes, end: bytes = b"", limit: int = 4, partition: int = 1) -> Page | None:
    return known.find(BUCKET, Space.OBJECT, partition, start, end, limit)


PLACES = st.sampled_from([b"", *(b"%02d" % number for number in range(62))])
RANGES = st.tuples(PLACES, PLACES, st.integers(1, 12))


@given(st.lists(RANGES, max_size=12), st.lists(RANGES, min_size=1, max_size=12))
def test_what_is_found_is_what_would_be_read(
    reads: list[tuple[bytes, bytes, int]], asked: list[tuple[bytes, bytes, int]]
) -> None:
    known = Known()
    add(known, b"", b"", read(b"", b"", 1))
    for start, end, limit in reads:
        if not end or start < end:
            add(known, start, end, read(start, end, limit))
            assert find(known, start, end, limit) is not None
    for start, end, limit in asked:
        page = find(known, start, end, limit) if not end or start < end else None
        if page is not None:
            right = read(start, end, len(page.names))
            assert (page.names, page.listings, page.whole) == (right.names, right.listings, b"w")
            assert page.names or not page.more
            assert page.more or not right.more  # it may not be known that nothing follows


def test_nothing_is_kept_of_a_partition_that_changes_or_says_nothing_of_itself() -> None:
    known = Known()
    for whole in (b"1", b"2", b"", b"3", b"2"):
        add(known, b"", b"", read(b"", b"", 99, whole))
        assert find(known, b"") is None
    add(known, b"", b"", read(b"", b"", 99, b"2"))
    assert find(known, b"") is not None
    add(known, b"", b"", read(b"", b"", 99, b"3"))
    assert find(known, b"") is None


def test_what_was_used_last_is_kept_when_there_is_too_much() -> None:
    page = read(b"", b"", 99)
    size = sum(map(len, page.names + page.listings)) + 100 * len(page.names)
    known = Known(bytes_max=4 * size)  # two, with their ranges
    for partition in (1, 2):
        for _ in range(2):
            add(known, b"", b"", page, partition)
    assert find(known, b"", partition=1) and find(known, b"", partition=2) and find(known, b"", partition=1)
    for _ in range(2):
        add(known, b"", b"", page, 3)
    assert find(known, b"", partition=1) and find(known, b"", partition=3) and not find(known, b"", partition=2)
    for _ in range(3):
        add(known, b"", b"", page, 3)  # the same again takes no more room
    assert find(known, b"", partition=1)


def test_ranges_in_which_there_is_nothing_take_room_too() -> None:
    known, nothing = Known(bytes_max=100_000), read(b"x", b"", 4)
    prefixes = [b"x%01000d" % number for number in range(100)]
    for prefix in prefixes:
        add(known, prefix, prefix + b"z", nothing)
    assert 0 < sum(find(known, prefix, prefix + b"z") is not None for prefix in prefixes) <= 50


def test_partitions_of_which_nothing_is_known_take_room_too() -> None:
    known = Known(bytes_max=100_000)
    for partition in range(1000):
        add(known, b"", b"", read(b"", b"", 4), partition)
    assert len(known._partitions) < 250
