"""Buckets that hold still, by the boards of their acceptors: one replica may then speak for a majority (INV-32).

A *poll* asks a majority of each partition of a bucket for its digest; each acceptor answers at a mark. Where they agree
they hold the same, and go on doing so wherever their boards show no change after these marks. Buckets are polled
while they are read often enough to pay for it. Nobody waits for a poll. A folder may hold still while others are
written.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final, NamedTuple

from objstore.engine.peers import Peers
from objstore.engine.vouching import TRUSTED_S
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import RegisterKey, Space
from objstore.placement.topology import Topology
from objstore.ports import Boards
from objstore.register.board import folder_around, folders_of, is_unchanged, slot_of, slot_of_folder, slot_of_space
from objstore.register.quorum import Sets
from objstore.wire.messages import PageAsk, RegPaged, RegPages, Reply

BUCKETS_MAX: Final = 1024
WORTH: Final = 16  # reads of registers that a poll is to serve,
LIST_WORTH: Final = 8  # ... a look of a list counts as so many
SLOW_S: Final = 10.0  # for which others tell in place of one who was late
TOLD_BY_ONE: Final = 5  # partitions
PAUSE_S: Final = TRUSTED_S / 2  # between polls, so that the next is there before the last has run out
EARLY: Final = 4  # looks of lists that polls have served pay for one before its time, after a write,
CREDIT_MAX: Final = 16 * EARLY  # ... and so many are saved up
BOARDS_S: Final = 0.01  # in which nodes of this machine hand theirs over

_Majorities = Mapping[int, tuple[NodeId, ...]]  # by partition


class Alike(NamedTuple):
    """A majority of one partition, at these marks."""

    whole: bytes  # their digest
    marks: Mapping[NodeId, int]
    teller: NodeId  # one of them


class Poll(NamedTuple):
    topology: Topology
    until: float  # by the clock of the loop
    slot: int  # of its bucket and space, or of the folder for which it is used
    marks: Mapping[NodeId, int]
    alike: Mapping[int, Alike]  # by partition; not those that differ, or were being written
    contents: bytes  # a name of all that the bucket holds; b"": not all partitions are alike


@dataclass(slots=True)
class _Bucket:
    poll: Poll | None = None
    complete: Poll | None = None  # the last in which all partitions were alike
    asked_at: float = -inf
    is_asking: bool = False
    lacks_boards: bool = False  # at the last try
    credit: int = 0
    wanted: int = 0  # in reads,
    wanted_since: float = -inf


class Still:
    """One per process that has boards. `majority`: whom it likes to ask."""

    def __init__(self, peers: Peers, boards: Boards, majority: Callable[[Sets], tuple[NodeId, ...]]) -> None:
        self._peers = peers
        self._boards = boards
        self._majority = majority
        self._buckets: dict[tuple[BucketId, Space], _Bucket] = {}
        self._slow_until: dict[NodeId, float] = {}

    def of_bucket(self, bucket: BucketId, space: Space, worth: int = LIST_WORTH) -> Poll | None:
        """One that `holds` now."""
        poll = self._last(bucket, space, worth)
        return poll if poll is not None and self.holds(poll) else None

    def of_range(self, bucket: BucketId, space: Space, start: bytes, end: bytes) -> Poll | None:
        """One that `holds` now for the names from `start` below `end`, and maybe for no others. Of a bucket that is
        being written only a complete one: to ask of some partitions first, and then of others, would take longer.
        Where lists are far more than writes, one that finds none begins the next."""
        poll, known = self.of_bucket(bucket, space), self._buckets[bucket, space]
        if poll is not None:
            known.credit = min(known.credit + 1, CREDIT_MAX)
            return poll
        kind = RegisterKey(bucket, space, b"").pack()
        folder = folder_around(kind + start, kind + end)
        poll = self._of_folder(bucket, space, folder) if folder else None
        if poll is None and known.credit >= EARLY and not known.is_asking:
            known.credit -= EARLY
            known.asked_at = asyncio.get_running_loop().time()
            self._ask(bucket, space, known)
        return poll

    def around(self, bucket: BucketId, space: Space, prefix: bytes) -> tuple[Poll, bytes] | None:
        """A complete one that `holds` now for the widest folder that has all names with this prefix, and that folder;
        b"": the bucket. It does not count towards the next."""
        if (poll := self.of_bucket(bucket, space, worth=0)) and poll.contents:
            return poll, b""
        for folder in folders_of(RegisterKey(bucket, space, prefix).pack()):
            if poll := self._of_folder(bucket, space, folder):
                return poll, RegisterKey.unpack(folder).name
        return None

    def _of_folder(self, bucket: BucketId, space: Space, folder: bytes) -> Poll | None:
        poll = self._trusted(self._buckets[bucket, space].complete, asyncio.get_running_loop().time())
        slot = slot_of_folder(folder)
        return poll._replace(slot=slot) if poll is not None and self._are_unchanged(poll.marks, slot) else None

    def is_polled(self, bucket: BucketId, space: Space) -> bool:
        """So it is read a lot, and its majorities have boards. It need not hold still."""
        return self._last(bucket, space, 0) is not None

    def holds(self, poll: Poll) -> bool:
        """Its majorities have changed nothing there since."""
        return self._are_unchanged(poll.marks, poll.slot)

    def of_register(self, key: RegisterKey, partition: int) -> Alike | None:
        """Who hold the same of it now. What one of them says counts if that `holds_for` it afterwards, too."""
        poll = self._last(key.bucket, key.space, 1)
        alike = poll.alike.get(partition) if poll is not None else None
        return alike if alike is not None and self.holds_for(alike, key.pack()) else None

    def holds_for(self, alike: Alike, key: bytes) -> bool:
        return self._are_unchanged(alike.marks, slot_of(key))

    def note_slow(self, tellers: Iterable[NodeId]) -> None:
        """Polls do not show that: they need no disk."""
        self._slow_until |= dict.fromkeys(tellers, asyncio.get_running_loop().time() + SLOW_S)

    def _are_unchanged(self, marks: Mapping[NodeId, int], slot: int) -> bool:
        boards = self._boards.living()
        for node, mark in marks.items():
            if node not in boards or not is_unchanged(boards[node], slot, mark):
                return False
        return True

    def _last(self, bucket: BucketId, space: Space, worth: int) -> Poll | None:
        """If it may still be trusted. Begins the next one when that is due."""
        known, now = self._buckets.get((bucket, space)), asyncio.get_running_loop().time()
        if known is None:
            if len(self._buckets) >= BUCKETS_MAX:
                self._buckets.clear()
            known = self._buckets[bucket, space] = _Bucket()
        if now >= known.wanted_since + TRUSTED_S:
            known.wanted, known.wanted_since = 0, now
        known.wanted += worth
        if now >= known.asked_at + PAUSE_S and known.wanted > WORTH and not known.is_asking:
            known.wanted, known.wanted_since, known.asked_at = 0, now, now
            self._ask(bucket, space, known)
        return self._trusted(known.poll, now)

    def _trusted(self, poll: Poll | None, now: float) -> Poll | None:
        return poll if poll is not None and now < poll.until and poll.topology is self._peers.topology else None

    def _ask(self, bucket: BucketId, space: Space, known: _Bucket) -> None:
        topology = self._peers.topology
        if topology.map.next is not None:
            return
        views = {partition: topology.meta_view(partition) for partition in topology.partitions_of(bucket)}
        majorities = {partition: self._majority(view.sets) for partition, view in views.items()}
        asks: dict[NodeId, list[PageAsk]] = {}
        for partition, nodes in majorities.items():
            for node in nodes:
                asks.setdefault(node, []).append(PageAsk(partition, views[partition].tag, b"", False, False))
        if not asks.keys() <= self._boards.living().keys():
            self._boards.look_for(asks)
            if not known.lacks_boards:  # else they are not of this machine
                known.asked_at -= PAUSE_S - BOARDS_S
            known.lacks_boards = True
            return
        known.lacks_boards = False
        slot = slot_of_space(RegisterKey(bucket, space, b"").pack())
        quick = {node for node in asks if self._slow_until.get(node, -inf) <= known.asked_at}
        tellers = _tellers({p: tuple(filter(quick.__contains__, nodes)) or nodes for p, nodes in majorities.items()})
        conclude = partial(_concluded, topology, known.asked_at + TRUSTED_S, slot, majorities, tellers)
        marks: dict[NodeId, int] = {}
        wholes: dict[tuple[NodeId, int], bytes] = {}

        def told(node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
            asked = asks.pop(node)
            if isinstance(reply, RegPaged):
                marks[node] = reply.mark
                wholes.update({(node, ask.partition): page.whole for ask, page in zip(asked, reply.pages, strict=True)})
            if not asks:
                poll = known.poll = conclude(marks, wholes)
                known.complete, known.is_asking = poll if poll.contents else known.complete, False

        known.is_asking = True
        for node, its in tuple(asks.items()):
            self._peers.send(node, RegPages(bucket, space, b"", 1, its), b"", told)


def _concluded(
    topology: Topology,
    until: float,
    slot: int,
    majorities: _Majorities,
    tellers: Mapping[int, NodeId],
    marks: Mapping[NodeId, int],
    wholes: Mapping[tuple[NodeId, int], bytes],
) -> Poll:
    alike: dict[int, Alike] = {}
    for partition, nodes in majorities.items():
        whole = wholes.get((tellers[partition], partition))
        if whole and all([wholes.get((node, partition)) == whole for node in nodes]):
            alike[partition] = Alike(whole, {node: marks[node] for node in nodes}, tellers[partition])
    contents = b"".join([one.whole for one in alike.values()]) if len(alike) == len(majorities) else b""
    return Poll(topology, until, slot, marks, alike, contents)


def _tellers(majorities: _Majorities) -> dict[int, NodeId]:
    """One of each, greedily: few, as a message costs more than what it asks for; but rows may have to come from their
    disks, so nobody gets more than TOLD_BY_ONE while another has fewer."""
    tellers: dict[int, NodeId] = {}
    while left := {partition: nodes for partition, nodes in majorities.items() if partition not in tellers}:
        has, could = Counter(tellers.values()), Counter([node for nodes in left.values() for node in nodes])
        *_, chosen = min([(has[node], -count, node) for node, count in could.items()])
        tellers |= dict.fromkeys([partition for partition in left if chosen in left[partition]][:TOLD_BY_ONE], chosen)
    return tellers
