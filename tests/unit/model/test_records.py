"""What is told of a listing without decoding it is what decoding would tell."""

from __future__ import annotations

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st

from objstore.model.limits import VERSIONS_MAX
from objstore.model.records import ListEntry, are_plain, encode, is_hidden

LIKE_THE_END = b"\xc2\x01"


def test_every_count_of_versions_hidden_or_not() -> None:
    for hidden in (False, True):
        for versions in range(VERSIONS_MAX + 1):
            listing = encode(ListEntry(1, "e", 2, hidden=hidden, versions=versions))
            assert (is_hidden(listing), are_plain([listing])) == (hidden, not hidden and versions == 1)


@given(st.integers(0, 1 << 48), st.binary(max_size=16), st.integers(3, 7), st.booleans())
@example(int.from_bytes(LIKE_THE_END), b"", 3, True)
@example(0, LIKE_THE_END, 5, True)
@example(0, LIKE_THE_END, 6, True)
def test_also_where_later_fields_are_left_out(modified_ms: int, version: bytes, fields: int, hidden: bool) -> None:
    listing = msgspec.msgpack.encode([1, "e", modified_ms, "", version, hidden, 1][:fields])
    assert is_hidden(listing) == (hidden and fields >= 6)
    assert not (is_hidden(listing) and are_plain([encode(ListEntry(1, "e", 2)), listing]))
