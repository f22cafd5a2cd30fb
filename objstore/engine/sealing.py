"""Encrypting bodies on their way to the blobs, and decrypting them on their way back: codec/sealing.py as streams.

The engine is handed an open `Sealing` by whoever has the keys; it keeps nothing of it but the record.
The cipher runs on the event loop, chunk by chunk, each of which is passed on while it is in the processor's cache: a
thread would have to get the interpreter's lock back after each.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

from objstore.codec import sealing as codec
from objstore.codec.sealing import CHUNK, INLINE, KEY, SALT, TAG, Unit, plain_size, sealed_range
from objstore.engine.exact import ExactReader
from objstore.engine.reading import BlobReader
from objstore.engine.scattering import HASH_INLINE_BYTES_MAX
from objstore.model.manifest import BlobRef, skipped_to
from objstore.model.sealed import Sealed
from objstore.ports import Buffer, Random

BATCH = 16 * CHUNK  # received and hashed at once; opened before others have their turn


@dataclass(frozen=True, slots=True)
class Sealing:
    """How an object is encrypted, and its data key."""

    record: Sealed
    data_key: bytes = field(repr=False)


Unseal: TypeAlias = Callable[[Sealed | None], Sealing | None]
"""From the record of an upload to its data key; raises what is to be answered when the key is not the right one."""

Renew: TypeAlias = Callable[[Sealed | None], Sealed | None]
"""The record of an object with the same data key, wrapped as that of a new object would be."""


def new_sealing(kind: str, key_id: str, under: bytes, bucket: str, random: Random) -> Sealing:
    """For a new object: a fresh data key, wrapped under the key `under`."""
    data_key, salt = random.bytes(KEY), random.bytes(SALT)
    return Sealing(Sealed(kind, key_id, salt, codec.wrap(data_key, under, salt, bucket)), data_key)


def open_sealing(record: Sealed, under: bytes, bucket: str) -> Sealing | None:
    """None: it is the wrong key."""
    try:
        return Sealing(record, codec.unwrap(record, under, bucket))
    except codec.WrongKey:
        return None


def rewrapped(sealing: Sealing, key_id: str, under: bytes, bucket: str, random: Random) -> Sealed:
    """The record with the same data key under another key of the cluster: no byte of the body changes."""
    salt = random.bytes(SALT)
    return Sealed(sealing.record.kind, key_id, salt, codec.wrap(sealing.data_key, under, salt, bucket))


class SealedBody:
    """A body of `size` plain bytes, sealed as it is read; at its end `md5` is that of the plain bytes, if it was asked
    for (`hashed`)."""

    def __init__(self, body: AsyncIterator[Buffer], size: int, sealing: Sealing, unit: bytes, *, hashed: bool) -> None:
        self._plain = ExactReader(body)
        self._size = size
        self._unit = Unit(sealing.data_key, unit, size)
        self.md5 = hashlib.md5(usedforsecurity=False)
        self._hashed = hashed
        self._hashing: asyncio.Future[None] | None = None

    async def chunks(self) -> AsyncIterator[Buffer]:
        for offset in range(0, self._size, BATCH):
            plain = memoryview(await self._plain.read(min(BATCH, self._size - offset)))
            if self._hashed:
                await self._begin_to_hash(plain)
            for at in range(0, len(plain), CHUNK):
                yield self._unit.seal((offset + at) // CHUNK, plain[at : at + CHUNK])
        if self._hashing is not None:
            await self._hashing
        await self._plain.expect_end()

    async def _begin_to_hash(self, plain: Buffer) -> None:
        """It goes on while these are sealed and the next come in."""
        if self._hashing is not None:
            await self._hashing
        if len(plain) <= HASH_INLINE_BYTES_MAX:
            self.md5.update(plain)
        else:
            self._hashing = asyncio.get_running_loop().run_in_executor(None, self.md5.update, plain)


async def unsealed(
    reader: BlobReader, blobs: tuple[BlobRef, ...], sealing: Sealing, offset: int, length: int
) -> AsyncIterator[Buffer]:
    """Plain bytes [offset, offset + length) of sealed blobs, none before it is verified. Corrupt."""
    if not (spans := _spans(blobs, offset, length)):
        return
    # one read of all, which goes ahead also from one part to the next
    stream = reader.read(tuple([span.blob for span in spans]), spans[0].start, sum([span.size for span in spans]))
    source = ExactReader(stream)
    try:
        for blob, first, _, count, skip, left in spans:
            unit = Unit(sealing.data_key, blob.id, plain_size(blob.size))
            for number, at in enumerate(range(0, count, CHUNK + TAG), first):
                if at and not number % (BATCH // CHUNK):
                    await asyncio.sleep(0)  # out of the cache, to a quick client, nothing else would wait
                chunk = await source.view(min(count - at, CHUNK + TAG))
                shown = memoryview(unit.open(number, chunk))[skip : skip + left]
                skip, left = 0, left - len(shown)
                yield shown
    finally:
        if isinstance(stream, AsyncGenerator):
            await stream.aclose()


class _Span(NamedTuple):
    """What a range takes of one blob."""

    blob: BlobRef
    first: int  # chunk
    start: int  # of the sealed bytes,
    size: int  # ... and how many
    skip: int  # plain bytes of these before the range,
    length: int  # ... and in it


def _spans(blobs: tuple[BlobRef, ...], offset: int, length: int) -> list[_Span]:
    """The sealed bytes of one follow those of the other without a gap."""
    spans = []
    blobs, offset = skipped_to(blobs, offset, plain_size)
    for blob in blobs:
        if not length:
            break
        size = plain_size(blob.size)
        if offset >= size:
            offset -= size
            continue
        here = min(length, size - offset)
        first, start, count = sealed_range(size, offset, here)
        spans.append(_Span(blob, first, start, count, offset - first * CHUNK, here))
        offset, length = 0, length - here
    return spans


def unsealed_inline(data: bytes, size: int, sealing: Sealing) -> bytes:
    """The plain bytes of an inline body. Corrupt."""
    unit, starts = Unit(sealing.data_key, INLINE, size), range(0, len(data), CHUNK + TAG)
    return b"".join([unit.open(number, data[at : at + CHUNK + TAG]) for number, at in enumerate(starts)])
