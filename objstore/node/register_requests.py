"""What requests to an acceptor have to be like, and the values in those that bring several. Pure.

All of it raises InvalidRequest.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Final

from objstore.model import limits
from objstore.model.errors import InvalidRequest
from objstore.ports import Buffer
from objstore.register.acceptor import NONE
from objstore.wire.messages import RegAccept, RegAccepts, RegInstall

LISTING_BYTES_MAX: Final = 4 * limits.KIB
VALUE_BYTES_MAX: Final = limits.SCAN_BYTES_MAX  # one register always fits a page


def checked_ballot(ballot: bytes) -> bytes:
    if ballot == NONE:
        raise InvalidRequest("the zero ballot means 'nothing'; a round needs a real one")
    return ballot


def check_value(listing: bytes, state: bytes, data: bytes) -> None:
    if len(listing) > LISTING_BYTES_MAX or len(listing) + len(state) + len(data) > VALUE_BYTES_MAX:
        raise InvalidRequest(
            f"a register value has at most {VALUE_BYTES_MAX} bytes, {LISTING_BYTES_MAX} of them listing; "
            f"this one has {len(listing)} + {len(state)} + {len(data)}"
        )


def accepts_in(request: RegAccepts, payload: Buffer) -> Iterator[tuple[RegAccept, bytes]]:
    """Each with its data."""
    if len(request.accepts) != len(request.data_lengths):
        raise InvalidRequest("RegAccepts: its lists differ in length")
    return zip(request.accepts, _cut(payload, request.data_lengths, "RegAccepts"), strict=True)


def values_in(request: RegInstall, payload: Buffer) -> Iterator[tuple[bytes, bytes, bytes, bytes, bytes]]:
    """Key, ballot, listing, state and data of each."""
    count = len(request.keys)
    lists = (request.listings, request.states, request.data_lengths)
    if len(request.ballots) != 16 * count or any(len(one) != count for one in lists):
        raise InvalidRequest("RegInstall: its lists differ in length")
    ballots = [checked_ballot(request.ballots[at : at + 16]) for at in range(0, 16 * count, 16)]
    datas = _cut(payload, request.data_lengths, "RegInstall")
    return zip(request.keys, ballots, request.listings, request.states, datas, strict=True)


def _cut(payload: Buffer, lengths: Sequence[int], name: str) -> list[bytes]:
    if min(lengths, default=0) < 0 or sum(lengths) != len(payload):
        raise InvalidRequest(f"{name}: the data lengths do not add up to the payload")
    return [bytes(payload[start:end]) for start, end in pairwise(accumulate(lengths, initial=0))]
