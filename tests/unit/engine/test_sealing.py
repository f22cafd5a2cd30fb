"""Encrypted bodies as streams: whatever pieces they come in, and ranges of an object of many parts."""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock, patch

import pytest

from objstore.codec.sealing import CHUNK, TAG, Unit, plain_size
from objstore.engine.sealing import BATCH, SealedBody, Sealing, unsealed
from objstore.model.ids import BlobId
from objstore.model.manifest import BlobRef
from tests.sim.loop import run

KEY = bytes(32)


def test_a_range_is_right_is_one_read_and_takes_no_look_at_most_parts() -> None:
    """One read, as that fetches ahead."""
    chance = random.Random(1)
    parts = {BlobId(number.to_bytes(16)): chance.randbytes(3 if number == 200 else 5) for number in range(1000)}
    sealed = {id: Unit(KEY, id, len(part)).seal(0, part) for id, part in parts.items()}
    blobs = tuple(BlobRef(id, len(data), "zfec", 4, 2, 1, 64) for id, data in sealed.items())
    whole = b"".join(parts.values())

    async def read(refs: tuple[BlobRef, ...], offset: int, length: int) -> AsyncIterator[bytes]:
        yield b"".join(sealed[ref.id] for ref in refs)[offset : offset + length]

    async def main() -> None:
        for offset in (0, 639, 640, 1277, 1278, 4000, len(whole) - 12):
            reader: Any = Mock(read=Mock(wraps=read))
            with patch("objstore.engine.sealing.plain_size", wraps=plain_size) as looks:
                pieces = [bytes(piece) async for piece in unsealed(reader, blobs, Sealing(Mock(), KEY), offset, 12)]
            assert b"".join(pieces) == whole[offset : offset + 12] and looks.call_count < 300
            assert reader.read.call_count == 1

    asyncio.run(main())


@pytest.mark.parametrize("size", [CHUNK, 3 * BATCH, 3 * BATCH + 1])
@pytest.mark.parametrize("piece", [50_000, CHUNK + TAG, 4 * CHUNK, 4 * BATCH])
def test_a_body_is_hashed_in_order_and_comes_back_while_others_have_turns(size: int, piece: int) -> None:
    plain, blob, sealing = random.Random(size).randbytes(size), BlobId(bytes(16)), Sealing(Mock(), KEY)

    async def pieces(data: bytes) -> AsyncIterator[bytes]:
        for at in range(0, len(data), piece):
            yield data[at : at + piece]

    async def main() -> None:
        loop: Any = asyncio.get_running_loop()
        loop.slow_jobs[""] = 1.0  # threads end in any order
        body = SealedBody(pieces(plain), size, sealing, blob, hashed=True)
        sealed = b"".join([chunk async for chunk in body.chunks()])
        assert body.md5.digest() == hashlib.md5(plain).digest()
        reader: Any = Mock(read=lambda _, offset, length: pieces(sealed[offset : offset + length]))
        blobs = (BlobRef(blob, len(sealed), "zfec", 4, 2, 1, 64),)
        for offset, length in ((0, size), (size // 2 + 1, size // 3), (size - 1, 1)):
            before = loop.steps
            got = [bytes(chunk) async for chunk in unsealed(reader, blobs, sealing, offset, length)]
            assert b"".join(got) == plain[offset : offset + length]
            assert loop.steps - before >= length // BATCH - 1

    run(main, size + piece)
