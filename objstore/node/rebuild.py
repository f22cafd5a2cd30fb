"""Rebuilds the fragment index from the volumes alone, when the key-value store was lost.

Envelopes begin on block borders, name themselves and carry checksums of every byte, so a scan finds each whole one
and steps over holes, torn writes, rot and what the medium does not give. What it cannot know: which fragments had been
deleted without their space being punched yet (garbage collection asks about those again) and what lay in quarantine (it
does not verify, or is found sound). Registers are not rebuilt: an acceptor that forgot must not answer under its old
name, which is why `objstore.node.identity` gives the node a new one; `objstore.node.lost` reads the journal of the old
one.

What lies within the length of an envelope that does not verify may be a fragment, written there after a crash had cut
the first one short; or bytes of a client, such as a copy of volumes. So it replaces no other, and proves no cluster.

Interrupted, it simply starts over.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from objstore.codec.envelope import HEADER_BYTES_MAX, MAGIC, EnvelopeHeader, decode_header, fragment_of, shape_of
from objstore.model import limits
from objstore.model.errors import Corrupt, Fatal
from objstore.model.places import FOLDER, volume_path
from objstore.node import index, salvage
from objstore.node.index import Held
from objstore.node.stored import check_body
from objstore.node.volumes import Extent, volume_numbers
from objstore.ports import BLOCK, KV, Disk, File, Write, padded

logger = logging.getLogger(__name__)

_READ = limits.MIB
_BATCH = 4096  # rows of a commit: they lie at random, so a small one writes a page for each

assert HEADER_BYTES_MAX < _READ and _READ % BLOCK == 0


@dataclass(slots=True)
class Rebuilt:
    volumes: int = 0
    fragments: int = 0
    bytes: int = 0
    damaged: int = 0  # places that begin like an envelope and do not verify


def rebuild_index(disk: Disk, kv: KV, cluster_id: str, partitions: int) -> Rebuilt:
    """Blocking. Fatal when the volumes belong to another cluster."""
    result = Rebuilt()
    if not disk.exists(FOLDER):
        return result
    batch: dict[bytes, Held] = {}
    numbers = volume_numbers(disk)
    for number in numbers:
        result.volumes += 1
        logger.info(
            "Reading volume %d of %d to make the index anew; %d fragments so far",
            result.volumes,
            len(numbers),
            result.fragments + len(batch),
        )
        file = disk.open(volume_path(number))
        for held, header, is_within in _envelopes(file, number, result):
            fragment = fragment_of(header).pack()
            if is_within and (header.cluster_id != cluster_id or fragment in batch or index.find(kv, fragment)):
                continue
            if header.cluster_id != cluster_id:
                raise Fatal(
                    f"The volumes in this data folder belong to cluster {header.cluster_id}, not to {cluster_id}; "
                    "give the node another folder."
                )
            batch[fragment] = held._replace(partition=index.partition_of(fragment, partitions))
            if len(batch) == _BATCH:
                _store(kv, batch, result)
        file.close()
    _store(kv, batch, result)
    return result


def _store(kv: KV, batch: dict[bytes, Held], result: Rebuilt) -> None:
    writes: list[Write] = []
    for fragment, held in batch.items():
        older = index.find(kv, fragment)  # the later copy wins: it replaced the other
        if older is not None:
            writes += index.removing(fragment, older)
        else:
            result.fragments += 1
            result.bytes += held.extent.length
        writes += index.adding(fragment, held)
    if writes:
        kv.commit(writes)
    batch.clear()


def _envelopes(file: File, number: int, result: Rebuilt) -> Iterator[tuple[Held, EnvelopeHeader, bool]]:
    """Every whole envelope of a volume, in order; and whether it begins within one that is not whole."""
    read, size = _ReadAhead(salvage.reader(file)), file.size()
    offset = damaged_until = 0
    while (start := _next_magic(read, offset, size)) is not None:
        length = 0
        try:
            header, header_length = decode_header(read(HEADER_BYTES_MAX, start))
            length = header_length + shape_of(header).body_length(header.shard)
            if start + length > size:
                raise Corrupt("it goes beyond the end of the volume")
            check_body(read, start + header_length, header)
        except Corrupt as error:
            result.damaged += 1
            logger.warning("Volume %d at %d: %s; skipped", number, start, error)
            offset, damaged_until = start + BLOCK, max(damaged_until, start + length)
            continue
        yield Held(0, Extent(number, start, length), header_length, header.created_ms), header, start < damaged_until
        offset = start + padded(length)


def _next_magic(read: _ReadAhead, offset: int, size: int) -> int | None:
    """The first block at or after `offset` that begins like an envelope."""
    return next((at for at in range(offset, size, BLOCK) if read(len(MAGIC), at) == MAGIC), None)


class _ReadAhead:
    """As `File.pread`, for who goes forward in small steps: one read serves many."""

    def __init__(self, read: Callable[[int, int], bytes]) -> None:
        self._read = read
        self._held = memoryview(b"")
        self._begin = self._end = 0  # of what was asked for: the file may end before

    def __call__(self, length: int, offset: int) -> memoryview:
        if offset < self._begin or offset + length > self._end:
            wanted = length if length > HEADER_BYTES_MAX else _READ
            self._held, self._begin, self._end = memoryview(self._read(wanted, offset)), offset, offset + wanted
        return self._held[offset - self._begin :][:length]
