"""Buckets that hold still, by the boards of their acceptors: lists of what is known of them need no message (INV-32).

A majority of each partition has reported a digest, each acceptor at a mark. While their boards show no change in the
bucket after these marks, the same majorities hold of it what they held then.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import NamedTuple

from objstore.engine.peers import Peers
from objstore.engine.vouching import TRUSTED_S
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import Space
from objstore.placement.topology import Topology
from objstore.ports import Boards
from objstore.register.board import is_unchanged, slot_of_space
from objstore.wire.messages import Page

BUCKETS_MAX = 1024  # that were listed within TRUSTED_S


class Reported(NamedTuple):
    """`marks`: of all who answered, so of a majority of each partition with its digest in `wholes`."""

    topology: Topology
    asked_at: float  # by the clock of the loop
    marks: Mapping[NodeId, int]
    wholes: Mapping[int, bytes]


class Still:
    """One per process that has boards."""

    def __init__(self, peers: Peers, boards: Boards) -> None:
        self._peers = peers
        self._boards = boards
        self._reported: dict[tuple[BucketId, Space], Reported] = {}

    def keep(self, bucket: BucketId, space: Space, reported: Reported) -> None:
        if reported.topology.map.next is not None or not all(reported.marks.values()):
            return
        if len(self._reported) >= BUCKETS_MAX:
            self._reported.clear()
        self._reported[bucket, space] = reported
        self._boards.look_for(reported.marks)

    def vouches(self, bucket: BucketId, space: Space, pages: Mapping[int, Page]) -> bool:
        """Whether majorities hold now what these pages show. False: they have to be asked."""
        reported = self._reported.get((bucket, space))
        if reported is None or reported.topology is not self._peers.topology:
            return False
        if asyncio.get_running_loop().time() >= reported.asked_at + TRUSTED_S:
            return False
        if any([page.whole != reported.wholes.get(partition) for partition, page in pages.items()]):
            return False
        boards, slot = self._boards.living(), slot_of_space(bucket + bytes((space,)))
        return all([node in boards and is_unchanged(boards[node], slot, mark) for node, mark in reported.marks.items()])
