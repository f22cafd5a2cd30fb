"""Walks a bucket by its ordered index, in byte order of its keys, and never holds more than a batch of it.

Each key is shown as it was at some moment between begin and end of the walk; what was acknowledged before the walk
began is in it. It is no snapshot: of two keys the one may be shown before, the other after a change of both.
"""

from __future__ import annotations

from collections.abc import AsyncIterator

from objstore.engine.keystate import state_of
from objstore.engine.many import READS_AT_ONCE, bodies_of
from objstore.engine.registers import Registers
from objstore.inventory.rows import Row, rows_of
from objstore.model.ids import BucketId
from objstore.model.records import ListEntry, RegisterKey, Space, after_prefix, decode


async def walk(
    registers: Registers, bucket: BucketId, *, prefix: str = "", start_after: str = ""
) -> AsyncIterator[tuple[bytes, ListEntry]]:
    """Every key that has a version, delete markers too, with its entry in the index."""
    lead = prefix.encode()
    start = max(lead, start_after.encode() + b"\x00") if start_after else lead
    scan = registers.scan(bucket, Space.OBJECT, start=start, end=after_prefix(lead))
    while (pair := await scan.next()) is not None:
        entry = decode(pair[1], ListEntry)
        if entry.versions:  # else it is the mark of a migration: `KeyState.gone`
            yield pair[0], entry


async def inventory(
    registers: Registers,
    name: str,
    bucket: BucketId,
    *,
    prefix: str = "",
    start_after: str = "",
    versions: bool = False,
) -> AsyncIterator[list[Row]]:
    """Batches of whole keys: after each of them one can go on behind its last key."""
    batch: list[bytes] = []

    async def rows() -> list[Row]:
        bodies = await bodies_of(registers, [RegisterKey(bucket, Space.OBJECT, key) for key in batch])
        states = zip(batch, map(state_of, bodies), strict=True)
        return [row for key, state in states for row in rows_of(name, key.decode(), state, versions=versions)]

    async for key, entry in walk(registers, bucket, prefix=prefix, start_after=start_after):
        if entry.hidden and not versions:
            continue
        batch.append(key)
        if len(batch) == READS_AT_ONCE:
            yield await rows()
            batch.clear()
    if batch:
        yield await rows()
