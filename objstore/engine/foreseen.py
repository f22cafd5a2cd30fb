"""Blobs of one stripe that a walk is coming to (`walks`), fetched many at a time before they are wanted.

To gather one costs more than to move its bytes. Here there is one try, at the owners of its data shards: whatever is
missing, late or wrong, the blob is read as if nothing had been foreseen. Cells are verified as they are taken (INV-10).

Those that one client is coming to are a *run*. Its *window*, how many are fetched ahead, grows with each that is read
whole and shrinks faster with each that is passed over. So nothing is fetched for who only looks at headers.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final

from objstore.codec.stripes import SegmentShape, shape_for
from objstore.codec.windows import open_window
from objstore.engine.gathering import HEDGE_S, READ_TIMEOUT_S
from objstore.engine.peers import Peers
from objstore.engine.stragglers import Stragglers
from objstore.engine.tasks import Bell
from objstore.model.errors import Corrupt, ObjstoreError
from objstore.model.ids import BlobId, NodeId
from objstore.model.limits import MIB
from objstore.model.manifest import BlobRef, FragmentId
from objstore.ports import Buffer
from objstore.wire.messages import FragRead, Reply

WINDOW_MIN: Final = 4  # blobs; so many in a row may be chance
WINDOW_MAX: Final = 32
PASSED: Final = 3  # times as fast
BLOBS_MAX: Final = 8192  # that are foreseen; some 500 bytes each
SIZE_MAX: Final = MIB
FETCHES_MAX: Final = 48  # that are not taken yet: each may hold one of the 64 slots of an arena,
KEEP_S: Final = 1.0  # ... for so long
QUEUE_S: Final = 0.05  # a fetch that takes longer halves its window: others wait for the same disks
PAUSE_S: Final = 5.0  # after one was waited for in vain
_STRIPES: Final = range(1)


@dataclass(slots=True)
class Run:
    unfetched: dict[int, BlobRef] = field(default_factory=dict)  # by number
    length: int = 0
    at: int = 0  # behind the furthest that was read
    until: int = 0  # ... that was fetched
    window: int = 0
    since: int = 0  # where that was used up: those before have cost it less than they would make up for


@dataclass(slots=True)
class _Fetch:
    shape: SegmentShape
    began: float  # by the clock of the loop
    stragglers: Stragglers
    shards: dict[FragmentId, Buffer] = field(default_factory=dict)  # empty ones of who has failed
    took_s: dict[NodeId, float] = field(default_factory=dict)
    bell: Bell = field(default_factory=Bell)

    def has_come(self) -> bool:
        return len(self.shards) == self.shape.k

    def told(self, fragment: FragmentId, node: NodeId, reply: Reply | ObjstoreError, payload: Buffer) -> None:
        self.shards[fragment], now = payload, asyncio.get_running_loop().time()
        if payload:
            self.took_s[node] = now - self.began
        if self.has_come():
            self.stragglers.compare(self.took_s, self.began, now)
            self.bell.ring()


class Foreseen:
    """Of one process. `is_kept`: such a blob needs no nodes."""

    def __init__(self, peers: Peers, is_kept: Callable[[BlobRef], bool]) -> None:
        self._peers = peers
        self._is_kept = is_kept
        self._places: OrderedDict[BlobId, tuple[Run, int]] = OrderedDict()  # the oldest first
        self._fetches: dict[BlobId, _Fetch] = {}
        self._paused_until = -inf

    def add(self, run: Run, blobs: Iterable[BlobRef]) -> None:
        """They follow those that it has."""
        for blob in blobs:
            if blob.size <= min(SIZE_MAX, blob.k * blob.cell_size, blob.segment_size) and not self._is_kept(blob):
                self._forget(blob.id)
                self._places[blob.id], run.unfetched[run.length] = (run, run.length), blob
                run.length += 1
        while len(self._places) > BLOBS_MAX:
            self._forget(next(iter(self._places)))

    async def take(self, blob: BlobRef) -> Sequence[Buffer] | None:
        """For who reads all of it: its verified cells. None: it has to be read."""
        if (place := self._forget(blob.id)) is None:
            return None
        run, number = place
        self._advance(run, number)
        if (fetch := self._fetches.get(blob.id)) is None:
            return None
        now = asyncio.get_running_loop().time
        if not fetch.has_come() and now() >= self._paused_until:
            await fetch.bell.wait(HEDGE_S)
            if not fetch.has_come():
                self._paused_until = now() + PAUSE_S
            elif now() - fetch.began > QUEUE_S:
                run.window //= 2
        self._fetches.pop(blob.id, None)
        cells = _verified(fetch) if fetch.has_come() else None
        if cells is None:
            run.window = 0
        return cells

    def _forget(self, blob: BlobId) -> tuple[Run, int] | None:
        place = self._places.pop(blob, None)
        if place is not None:
            place[0].unfetched.pop(place[1], None)
        return place

    def _advance(self, run: Run, number: int) -> None:
        """Who was passed over and comes after all, by another connection, makes up for it."""
        if number < run.at - 2 * WINDOW_MAX:  # it was somebody else who read so far on
            run.since = run.at = run.until = number
            run.window = 0
        if number < run.since:
            return
        steps = max(0, number + 1 - run.at)
        run.at += steps
        run.window = max(0, min(run.window + 1 + PASSED * (1 - steps), WINDOW_MAX))
        if not run.window:
            run.since = number
        elif run.window >= max(WINDOW_MIN, 2 * (run.until - run.at)):
            run.until = min(run.at + run.window, run.length)
            self._fetch([blob for n in range(run.at, run.until) if (blob := run.unfetched.pop(n, None))])

    def _fetch(self, blobs: Sequence[BlobRef]) -> None:
        loop, peers, topology = asyncio.get_running_loop(), self._peers, self._peers.topology
        now, waiting = loop.time(), peers.admission.waiting
        if now < self._paused_until or waiting["small_reads"] or waiting["large_reads"]:
            return
        slow = {*peers.stragglers.reads.left_out(now), *peers.probes.slow()}
        for blob in blobs[: FETCHES_MAX - len(self._fetches)]:
            owners = tuple(topology.data_owners(topology.partition_of_blob(blob.id, 0))[: blob.k])
            if blob.id not in self._fetches and slow.isdisjoint(owners) and all(peers.are_up(owners)):
                self._ask(blob, owners, now)
        if blobs:
            loop.call_later(KEEP_S, self._expire, now)

    def _ask(self, blob: BlobRef, owners: Sequence[NodeId], now: float) -> None:
        shape = shape_for(blob.size, blob.k, blob.m, blob.cell_size)
        fetch = self._fetches[blob.id] = _Fetch(shape, now, self._peers.stragglers.reads)
        for shard, node in enumerate(owners):
            fragment = FragmentId(blob.id, 0, shard)
            request = FragRead(fragment.pack(), 0, shape.body_length(shard))
            self._peers.send(node, request, b"", partial(fetch.told, fragment), timeout_s=READ_TIMEOUT_S)

    def _expire(self, begun_by: float) -> None:
        for blob in [blob for blob, fetch in self._fetches.items() if fetch.began <= begun_by]:
            del self._fetches[blob]
            if (place := self._places.get(blob)) is not None and place[1] >= place[0].at:
                place[0].window //= 2  # its clients are too slow for it


def _verified(fetch: _Fetch) -> list[Buffer] | None:
    try:
        cells = [open_window(one, fetch.shape, _STRIPES, fetch.shards[one])[0] for one in sorted(fetch.shards)]
    except Corrupt:  # who gathers it will find that too, and report it
        return None
    return [cell for cell in cells if cell]
