"""A forecast against the decoder: where it has held, the places have the data, however the chunks are cut or forged."""

from __future__ import annotations

import random
from itertools import accumulate, pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.s3.errors import S3Error
from gateway.s3.forecast import CHUNK_BYTES_MIN, Forecast
from gateway.s3.sigv4 import PayloadMode
from tests.unit.gateway_s3.test_chunked import CRC, SIGNED, SIGNED_TRAILER, UNSIGNED, decoder, encoded

SIZE = CHUNK_BYTES_MIN + 0xAB
MODES = [SIGNED, SIGNED_TRAILER, UNSIGNED]


def receive(buffers: list[memoryview], stream: bytes) -> bytes:
    """What is left of the stream."""
    for buffer in buffers:
        buffer[:], stream = stream[: len(buffer)], stream[len(buffer) :]
    return stream


@settings(max_examples=300, deadline=None)
@given(
    mode=st.sampled_from(MODES),
    sizes=st.lists(st.sampled_from([SIZE] * 6 + [1, SIZE - 1, SIZE + 1, 2 * SIZE, 0x10000]), max_size=5),
    first=st.integers(90, SIZE),
    lengths=st.lists(st.sampled_from([0, 1, 100, SIZE - 1, SIZE, 2 * SIZE]), max_size=5),
    forged=st.none() | st.tuples(st.integers(0, 95), st.sampled_from(b"\r\n;0aA ")),
)
def test_the_decoder_finds_in_the_places_what_was_foreseen_or_raises(
    mode: PayloadMode, sizes: list[int], first: int, lengths: list[int], forged: tuple[int, int] | None
) -> None:
    data = random.Random(1).randbytes(SIZE + sum(sizes))
    chunks = [data[begin:end] for begin, end in pairwise(accumulate([SIZE, *sizes], initial=0))]
    body = bytearray(encoded(mode, chunks, {CRC: "x"}))
    if forged is not None:  # in or behind the second frame
        body[min(body.index(b"\n") + 1 + SIZE + forged[0], len(body) - 1)] = forged[1]
    target = decoder(mode, len(data), *[CRC] * mode.trailer)
    target.feed(body[:first])
    forecast, stream = target.forecast(), bytes(body[first:])
    assert forecast is not None
    for length in lengths:
        if not forecast.fits(2 * length, len(stream)):
            return
        places = [memoryview(bytearray(length)) for _ in range(2)]
        buffers = forecast.spread(places)
        stream = receive(buffers, stream)
        if not forecast.has_held():
            assert forged is not None or set(sizes[:-1]) - {SIZE} or sizes[-1] > SIZE
            return
        try:
            found = [piece for buffer in buffers for piece in target.feed(buffer)]
        except S3Error:
            assert forged is not None
            return
        assert b"".join(found) == b"".join(places)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("last", [1, SIZE])
def test_all_of_a_body_is_foreseen_and_no_more(mode: PayloadMode, last: int) -> None:
    body = encoded(mode, [bytes(SIZE), bytes(SIZE), bytes(last)], {CRC: "x"})
    target = decoder(mode, 2 * SIZE + last, *[CRC] * mode.trailer)
    remaining = 2 * SIZE + last - sum(map(len, target.feed(body[:100])))
    forecast = target.forecast()
    assert forecast is not None and forecast.fits(remaining, len(body) - 100)
    assert not forecast.fits(remaining + 1, 2 * len(body)) and not forecast.fits(remaining, remaining)


def test_there_is_none_within_a_frame() -> None:
    body, target = encoded(SIGNED, [bytes(SIZE)] * 2, {}), decoder(SIGNED, 2 * SIZE)
    frame = body.index(b"\n") + 1
    known = []
    for at in range(len(body)):
        if target.forecast() is not None:
            known.append(at)
        target.feed(body[at : at + 1])
    assert known == [*range(frame, frame + SIZE + 1), *range(2 * frame + SIZE + 2, 2 * (frame + SIZE) + 3)]


def test_a_body_without_frames_is_received_in_its_places() -> None:
    forecast, places = Forecast(10, 7, 7), [memoryview(bytearray(3)), memoryview(bytearray(4))]
    assert forecast.fits(7, 7) and not forecast.fits(8, 100) and not forecast.fits(7, 6)
    assert receive(forecast.spread(places), b"abcdefgh") == b"h" and forecast.has_held()
    assert b"".join(places) == b"abcdefg"
