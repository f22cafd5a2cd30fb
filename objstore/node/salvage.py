"""Reading what is left of a file when the index is gone: one bad sector must not cost all that lies beside it.

A disk that gives nothing back for a while has many, and then it is not the time to look: what is not found is given up.
"""

from __future__ import annotations

import errno
from collections.abc import Callable

from objstore.ports import BLOCK, File

BAD_BLOCKS_MAX = 64  # of a file


def reader(file: File) -> Callable[[int, int], bytes]:
    """Its `pread`, with 0xff in the place of blocks that the medium does not give: no checksum fits these, and no
    walk takes them for a part that was never written. Blocking. OSError when they are too many."""
    bad: set[int] = set()

    def read(length: int, offset: int) -> bytes:
        try:
            return file.pread(length, offset)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
        end = min(offset + length, file.size())
        pieces = []
        while offset < end:
            following = min(end, (offset // BLOCK + 1) * BLOCK)
            try:
                pieces.append(file.pread(following - offset, offset))
            except OSError as error:
                bad.add(offset // BLOCK)
                if error.errno != errno.EIO or len(bad) > BAD_BLOCKS_MAX:
                    raise
                pieces.append(b"\xff" * (following - offset))
            offset = following
        return b"".join(pieces)

    return read
