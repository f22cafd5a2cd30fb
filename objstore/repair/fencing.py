"""Fencing the old owners of metadata in a transition, and finding the partitions in which they have nothing to hand on,
and those whose turn it is; and having them shed it afterwards.

A bucket lies in 16 partitions, so with few buckets most are blank. To sync one would take a message to each owner, and
change nothing.
"""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.register.quorum import has_majority
from objstore.repair import comparing
from objstore.wire.messages import Ok, RegBlank, RegBlanks, RegDigested, RegDigests, RegFence, RegLeft, RegShed

log = logging.getLogger(__name__)

WIDTH = 16  # nodes at a time
WAVE_MIN = 2  # partitions that move at a time; more while together they are no larger than so many LARGE ones
TIMEOUT_S = 10.0  # up to 2^16 partitions in one commit

Fenced = Mapping[NodeId, Collection[int]]
"""Nodes that have confirmed, each with its partitions that it has then found blank."""


async def fence(calls: Calls, owners: Mapping[int, Sequence[NodeId]], tag: int) -> Fenced:
    """Ask the owners of these partitions to refuse older tags."""
    wanted: dict[NodeId, list[int]] = {}
    for partition, nodes in owners.items():
        for node in nodes:
            wanted.setdefault(node, []).append(partition)
    done: dict[NodeId, Collection[int]] = {}

    async def one(node: NodeId) -> None:
        try:
            await ask(calls, node, RegFence(wanted[node], tag), Ok, timeout_s=TIMEOUT_S)
            done[node] = ()  # an earlier release does not know the next question
            blank, _ = await ask(calls, node, RegBlanks(wanted[node], tag), RegBlank, timeout_s=TIMEOUT_S)
            done[node] = frozenset(blank.partitions)
        except ObjstoreError as error:
            what = "names no blank partitions" if node in done else "is not fenced"
            log.info("transition: node %s %s: %s", node, what, error)

    await in_parallel(WIDTH, [node for node in sorted(wanted) if calls.is_up(node)], one)
    return done


async def sizes_of(calls: Calls, owners: Mapping[int, Sequence[NodeId]]) -> dict[int, int]:
    """In registers, by what the first of these owners counts who is up. Without those of which he says nothing."""
    wanted: dict[NodeId, list[int]] = {}
    for partition, nodes in owners.items():
        if node := next(filter(calls.is_up, nodes), None):
            wanted.setdefault(node, []).append(partition)
    found: dict[int, int] = {}

    async def one(node: NodeId) -> None:
        try:
            told, _ = await ask(calls, node, RegDigests(wanted[node]), RegDigested, timeout_s=limits.RPC_TIMEOUT_S)
        except ObjstoreError as error:
            log.info("transition: node %s does not count its registers: %s", node, error)
        else:
            found.update(zip(wanted[node], told.counts, strict=True))

    await in_parallel(WIDTH, wanted, one)
    return found


def next_wave(sizes: Mapping[int, int]) -> list[int]:
    """Of partitions that wait, by their sizes, those whose turn it is: the smallest, so that one large bucket does not
    hold up all others."""
    ranked = sorted(sizes, key=sizes.__getitem__)
    fitting = bisect_right([*accumulate(map(sizes.__getitem__, ranked))], WAVE_MIN * comparing.LARGE)
    return ranked[: max(fitting, WAVE_MIN)]


async def shed(calls: Calls, node: NodeId, partitions: list[int], tag: int) -> int:
    """One step, of partitions that the node does not own under that tag. Returns how many registers are left; 0 also
    where it does not answer, as they only take room."""
    if not calls.is_up(node):
        return 0
    try:
        left, _ = await ask(calls, node, RegShed(partitions, tag), RegLeft, timeout_s=TIMEOUT_S)
    except ObjstoreError as error:
        log.info("transition: node %s may still hold registers of others: %s", node, error)
        return 0
    return left.registers


def is_blank(partition: int, owners: Sequence[NodeId], fenced: Fenced) -> bool:
    """With all that a sync would read from."""
    return has_majority(owners, fenced) and all(partition in fenced[node] for node in owners if node in fenced)
