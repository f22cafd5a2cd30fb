"""Checking an envelope where it lies: read in whole cells, compared with its checksums and with its name.

Blocking. It reads from the medium, so that reading everything once leaves in the page cache what
clients read, and nothing else. What is in that cache it reads there, as clients get it, unless `fresh` is asked for.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

from objstore.codec.envelope import CHECKSUM, BodyVerifier, EnvelopeHeader, decode_header, fragment_of, shape_of
from objstore.model import limits
from objstore.model.errors import Corrupt
from objstore.node.volumes import Extent
from objstore.ports import Buffer, File

READ_BYTES = limits.MIB  # at a time, in whole cells

DamageKind = Literal["corrupt", "misplaced", "missing"]
"""corrupt: bytes that do not verify, or that the medium does not give; misplaced: a sound envelope, but another one
than the index says; missing: the volume is gone or cut, or there is a hole in the place."""


class Damage(NamedTuple):
    kind: DamageKind
    text: str


class How(NamedTuple):
    body: bool = True  # False: the header alone
    fresh: bool = False


AS_IT_IS = How()


def find_damage(
    file: File, extent: Extent, header_length: int, fragment: bytes, cluster_id: str, how: How
) -> Damage | None:
    """None: it is sound. OSError when the medium does not even answer."""
    if (size := file.size()) < extent.offset + extent.length:
        text = f"it is cut short on the disk: its volume ends at {size}, it at {extent.offset + extent.length}"
        return Damage("missing", text)
    read = file.pread if not how.fresh and file.is_cached(extent.length, extent.offset) else file.read_direct
    raw = read(header_length, extent.offset)
    if not any(raw):
        return Damage("missing", "there is a hole in its place")
    try:
        header, length = decode_header(raw)
        if header.cluster_id != cluster_id or fragment_of(header).pack() != fragment:
            return Damage("misplaced", "another envelope lies in its place")
        if length != header_length or length + shape_of(header).body_length(header.shard) != extent.length:
            return Damage("corrupt", "its length is not the one in the index")
        if how.body:
            check_body(read, extent.offset + length, header)
    except Corrupt as error:
        return Damage("corrupt", str(error))
    return None


def check_body(read: Callable[[int, int], Buffer], offset: int, header: EnvelopeHeader) -> None:
    """Verify the sealed cells that begin at `offset` of a file; `read(length, offset)` gives its bytes."""
    verifier = BodyVerifier(header)
    rest = shape_of(header).body_length(header.shard)
    sealed = header.cell_size + CHECKSUM  # every cell but the last has this size
    chunk = max(1, READ_BYTES // sealed) * sealed
    while rest:
        length = min(chunk, rest)
        verifier.update(read(length, offset))
        offset += length
        rest -= length
    verifier.finish()
