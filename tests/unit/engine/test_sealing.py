"""Ranges of an encrypted object of many parts."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import Mock, patch

from objstore.codec.sealing import Unit, plain_size
from objstore.engine.sealing import Sealing, unsealed
from objstore.model.ids import BlobId
from objstore.model.manifest import BlobRef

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
