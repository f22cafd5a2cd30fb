"""So many requests of a process are in flight at a time; the next is told SlowDown.

Most requests are work, of which more at once only makes each slower. A *transfer* of a long body mostly waits for its
client, for minutes if that is slow; it takes memory, and its turn with nodes in a line (`objstore.engine.admission`).
So transfers have places of their own, and keep no others out until those are taken too.

To be slow costs a client nothing: of both kinds some places are left for those who have signed.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from contextlib import contextmanager

from gateway.s3.errors import S3Error

STRANGERS_PERCENT = 75
TRANSFER_BYTES_MIN = 256 << 10  # a shorter body passes in seconds, and may stand in no line


class Places:
    """A connection has one request in flight, and stands for it."""

    def __init__(self, requests_max: int, transfers_max: int) -> None:
        self.taken: set[Hashable] = set()  # of both kinds
        self._requests_max, self._transfers_max = requests_max, transfers_max
        self._transfers: set[Hashable] = set()
        self._strangers: set[Hashable] = set()  # that are no transfers,
        self._strange_transfers: set[Hashable] = set()  # ... and that are

    @property
    def free(self) -> int:
        """For requests; below 0 while some have still to be refused."""
        return self._requests_max - len(self.taken) + len(self._transfers)

    @contextmanager
    def as_stranger(self, connection: Hashable) -> Iterator[None]:
        """Nobody knows who sends its request, though the body may say so later. S3Error SlowDown."""
        if len(self._strangers) >= max(1, self._requests_max * STRANGERS_PERCENT // 100):
            raise S3Error("SlowDown")
        self._strangers.add(connection)
        try:
            yield
        finally:
            self._strangers.discard(connection)

    def as_transfer(self, connection: Hashable, *, is_signed: bool) -> None:
        """From now on, if there is such a place; else it keeps the one that it has."""
        if len(self._transfers) >= self._transfers_max:
            return
        if not is_signed:
            if len(self._strange_transfers) >= self._transfers_max * STRANGERS_PERCENT // 100:
                return
            self._strange_transfers.add(connection)
        self._transfers.add(connection)
        self._strangers.discard(connection)

    def leave(self, connection: Hashable) -> None:
        self.taken.discard(connection)
        if connection in self._transfers:
            self._transfers.remove(connection)
            self._strange_transfers.discard(connection)
