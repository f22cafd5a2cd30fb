"""The table of places (`objstore.model.places`), kept in step with the fragment index."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from objstore.model import places
from objstore.model.errors import Corrupt
from objstore.node.fragment_rows import FragmentRows
from objstore.node.index import FRAG, Held, unpack
from objstore.node.volumes import DIRECT_BYTES_MIN

PAGE: Final = 256  # rows at a time,
PAUSE_S: Final = 0.01  # ... between which others have the loop and the cores


class Shown:
    """Told of what is durable. Until it has a table it does nothing."""

    def __init__(self, rows: FragmentRows, count: Callable[[], int]) -> None:
        self._count = count
        self._rows = rows
        self._table: memoryview | None = None

    def begin(self, table: memoryview, folder: bytes) -> asyncio.Task[None]:
        """On a new one. The task posts what is there already, which for millions takes minutes."""
        self._table = table
        places.post_folder(table, folder)
        return asyncio.create_task(self._fill())

    def came(self, fragment: bytes, held: Held) -> None:
        if self._table is not None:
            volume, offset, length = held.extent
            offset += held.header_length
            places.grow(self._table, self._count())
            places.post(self._table, fragment, volume, offset, is_direct=length >= DIRECT_BYTES_MIN)

    def went(self, fragment: bytes) -> None:
        if self._table is not None:
            places.withdraw(self._table, fragment)

    async def _fill(self) -> None:
        start = b""
        with suppress(OSError, Corrupt):  # of the index: that is for those to tell who need it
            for _ in range(places.ENTRIES_MAX // PAGE):
                rows = self._rows.whole().scan(FRAG, start, limit=PAGE)
                for fragment, row in rows:
                    self.came(fragment, unpack(row))
                if len(rows) < PAGE:
                    return
                start = rows[-1][0] + b"\0"
                await asyncio.sleep(PAUSE_S)
