"""Strangers leave a quarter of each kind of place to those who have signed."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from gateway.places import Places
from gateway.s3.errors import S3Error


def begin(places: Places, stack: ExitStack, connection: int, *, is_signed: bool) -> None:
    """A transfer that comes as a stranger, as a form does."""
    places.taken.add(connection)
    stack.callback(places.leave, connection)
    stack.enter_context(places.as_stranger(connection))
    places.as_transfer(connection, is_signed=is_signed)


def test_transfers_of_strangers_take_three_quarters_of_both_kinds() -> None:
    places = Places(4, 8)
    for _ in range(2):  # all are given back
        with ExitStack() as stack:
            for connection in range(6 + 3):
                begin(places, stack, connection, is_signed=False)
            assert places.free == 1
            with pytest.raises(S3Error, match="Too many requests"):
                begin(places, stack, 9, is_signed=False)
        assert places.free == 4


def test_a_form_that_turns_out_to_be_signed_is_no_stranger_any_more() -> None:
    places = Places(4, 8)
    with ExitStack() as stack:
        for connection in range(8):
            begin(places, stack, connection, is_signed=True)
        assert places.free == 4
