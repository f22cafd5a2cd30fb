"""All ballots of a partition as its owners hold them, and where they differ from each other or from what is known.

A partition may have a hundred thousand registers, and the repairer has a lease to keep: so whatever goes through all of
them is done by sets, or in slices (`slices`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Hashable, Iterable, Mapping, Sequence
from typing import TypeAlias, TypeVar

from objstore.engine.calls import Calls, ask
from objstore.model import limits
from objstore.model.errors import StaleEpoch, Unreachable
from objstore.model.ids import NodeId
from objstore.placement.topology import MetaView
from objstore.register.acceptor import NONE
from objstore.register.quorum import has_majority
from objstore.register.scan import hash_of
from objstore.repair.following import Digest
from objstore.repair.record import Record
from objstore.repair.slices import give_way, sliced
from objstore.wire.messages import RegPull, RegPulled

AT_ONCE = 2000  # registers in a slice
LARGE = 4096  # registers of a partition: few of such are read whole at a time, for memory and for clients

Ballots: TypeAlias = Mapping[NodeId, Mapping[bytes, bytes]]
"""Of each owner, by key: what it has accepted."""

_T = TypeVar("_T")


async def ballots_on(calls: Calls, node: NodeId, partition: int, tag: int) -> dict[bytes, bytes]:
    """StaleEpoch if the node knows a newer layout, under which it may have dropped everything."""
    if not calls.is_up(node):
        raise Unreachable(f"node {node} has fallen silent during this look")
    found: dict[bytes, bytes] = {}
    after = b""
    while True:
        request = RegPull(partition, after, limits.SCAN_RECORDS_MAX, ballots_only=True)
        page, _ = await ask(calls, node, request, RegPulled, timeout_s=limits.RPC_TIMEOUT_S)
        if page.fence > tag:
            raise StaleEpoch(f"partition {partition} is fenced at {page.fence} on node {node}")
        for i, key in enumerate(page.keys):
            if (ballot := page.ballots[16 * i : 16 * i + 16]) != NONE:  # else it was promised only
                found[key] = ballot
        if not page.more or not page.keys:
            return found
        after = page.keys[-1]


async def ballots_of(calls: Calls, digests: Mapping[NodeId, Digest], partition: int, view: MetaView) -> Ballots:
    """Of the owners that have told these digests. Where all had the same, or a majority of the owners had, one of those
    is read for the others: what such a majority lacked then was not chosen, and a later change moves a counter."""
    common = Counter(digests.values()).most_common(1)[0][0]
    alike = [node for node, digest in digests.items() if digest == common]
    spared = alike[1:] if len(alike) == len(digests) or has_majority(view.sets[0], alike) else ()
    found: dict[NodeId, dict[bytes, bytes]] = {}
    for node in digests:
        found[node] = found[alike[0]] if node in spared else await ballots_on(calls, node, partition, view.tag)
    return found


def newest(ballots: Ballots) -> dict[bytes, tuple[bytes, NodeId]]:
    """By key: the highest ballot, and the first who has it."""
    found: dict[bytes, tuple[bytes, NodeId]] = {}
    for node, held in ballots.items():
        for key, ballot in held.items():
            if key not in found or ballot > found[key][0]:
                found[key] = (ballot, node)
    return found


async def differing(tables: Sequence[Mapping[bytes, Hashable]]) -> set[bytes]:
    """Keys that not all have, or not with the same value."""
    found: set[bytes] = set()
    for at, other in enumerate(tables[1:], 1):
        if all([other is not earlier for earlier in tables[:at]]):  # one may stand for several owners
            found.update([key for key, _ in tables[0].items() ^ other.items()])
            await give_way()
    return found


async def disputed(ballots: Ballots) -> Ballots:
    """Without the registers that all hold alike."""
    keys = sorted(await differing(list(ballots.values())))
    return {node: {key: held[key] for key in keys if key in held} for node, held in ballots.items()}


def gone(known: Mapping[bytes, Record], ballots: Ballots) -> list[bytes]:
    """Known, and held by none of them."""
    first, *others = ballots.values()
    return sorted([key for key in known.keys() - first.keys() if not any([key in held for held in others])])


async def unread(
    known: Mapping[bytes, Record], ballots: Ballots, unlike: Ballots, *, is_everybody: bool
) -> dict[NodeId, list[bytes]]:
    """Registers whose newest ballot is not the one that is known, by who has it. A lower one only if all owners answer:
    then the higher was never chosen, and is gone with whoever had it. `unlike`: those that are `disputed`."""
    wanted: dict[NodeId, list[bytes]] = {}

    def want(key: bytes, ballot: bytes, source: NodeId) -> None:
        record = known.get(key)
        if record is None or record.ballot < ballot or (is_everybody and record.ballot > ballot):
            wanted.setdefault(source, []).append(key)

    first, others = next(iter(ballots)), newest(unlike)
    async for some in in_turns(ballots[first].items()):
        for key, ballot in some:
            if key not in others:
                want(key, ballot, first)
    for key, (ballot, source) in others.items():
        want(key, ballot, source)
    return wanted


async def digest_of(known: Mapping[bytes, Record]) -> Digest:
    """Of a partition that holds these. They must not change meanwhile."""
    digest = 0
    async for some in in_turns(known.items()):
        for key, record in some:
            digest ^= hash_of(key, record.ballot)
    return len(known), digest


def in_turns(items: Iterable[_T]) -> AsyncIterator[list[_T]]:
    return sliced(items, AT_ONCE)
