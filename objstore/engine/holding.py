"""What reads have fetched and their clients have not taken yet: a stripe for each, and a fixed amount besides.

A read holds two fetches, so that a quick client never waits for nodes. Slow clients would keep them for seconds or
minutes, 8 MiB each. So once reads that wait for their clients hold ROOMY_BYTES, a read is *narrow* unless its client
has just been quick: it fetches one stripe at a time, and none ahead.

That cannot foresee a crowd that comes at once, or clients that stop. So beyond HELD_BYTES those that have waited
longest are *shed*: they let go of what they hold, and fetch it again when their clients go on.

Batches of the cache are not counted: one that a client is taking stays until it has, even if the cache forgets it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from objstore.model.limits import MIB
from objstore.ports import Buffer

ROOMY_BYTES = 128 * MIB
HELD_BYTES = 256 * MIB
QUICK_BYTES_PER_S = 10 * MIB  # slower clients leave the process time for the further messages of narrow reads
SHED_S = 0.25  # nobody is shed who has waited less


class Fetch(NamedTuple):
    buffers: asyncio.Future[Sequence[Buffer]]
    own_bytes: int = 0  # of its first batch; none if it is narrow, of single cells, or out of the cache
    wide_bytes: int = 0  # beyond its first batch


class Hold:
    """Of one read. Nothing else may refer to its fetches while it waits for its client."""

    def __init__(self) -> None:
        self.fetches: Iterator[Fetch] | None = None  # that have not begun. None: to be planned, from where the read is
        self.coming: list[Fetch] = []  # the first one is handed out,
        self.buffers: deque[Buffer] = deque()  # ... and this is left of it
        self.is_narrow = False
        self.was_shed = False


class Holdings:
    """Of all reads of a process."""

    def __init__(self) -> None:
        self.wide_bytes = 0
        self._bytes = 0  # of those that are handing out
        self._handing: dict[Hold, tuple[float, int]] = {}  # since when, and how many of these; the oldest first
        self._later: asyncio.TimerHandle | None = None

    @property
    def is_crowded(self) -> bool:
        return self._bytes > ROOMY_BYTES

    def fill(self, hold: Hold) -> None:
        """Begins as many of its fetches as it is to have."""
        assert hold.fetches is not None
        while len(hold.coming) < 2 - hold.is_narrow and (fetch := next(hold.fetches, None)):
            hold.coming.append(fetch)
            self.wide_bytes += fetch.wide_bytes

    def begin_handing(self, hold: Hold, now: float) -> None:
        if own := sum([fetch.own_bytes for fetch in hold.coming]):
            self._handing[hold] = now, own
            self._bytes += own
            self._make_room()

    def _make_room(self) -> None:
        loop = asyncio.get_running_loop()
        while self._bytes > HELD_BYTES:
            oldest, (since, _) = next(iter(self._handing.items()))
            if loop.time() - since < SHED_S:
                self._later = self._later or loop.call_later(SHED_S, self._look_again)
                return
            self.shed(oldest)

    def _look_again(self) -> None:
        self._later = None
        self._make_room()

    def end_handing(self, hold: Hold) -> None:
        """Its first fetch is through, or it was shed."""
        self._stop_counting(hold)
        if hold.coming:
            self.wide_bytes -= hold.coming.pop(0).wide_bytes

    def shed(self, hold: Hold) -> list[asyncio.Future[Any]]:
        """Returns its fetches, which are cancelled."""
        self._stop_counting(hold)
        futures: list[asyncio.Future[Any]] = [fetch.buffers for fetch in hold.coming]
        self.wide_bytes -= sum([fetch.wide_bytes for fetch in hold.coming])
        hold.fetches, hold.coming, hold.was_shed = None, [], True
        hold.buffers.clear()
        for future in futures:
            if not (future.cancel() or future.cancelled()):
                future.exception()  # whoever needs these bytes will meet it again
        return futures

    def _stop_counting(self, hold: Hold) -> None:
        if hold in self._handing:
            self._bytes -= self._handing.pop(hold)[1]
