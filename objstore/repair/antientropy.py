"""Metadata replicas that fell behind, outside of a layout change: the newest accept, sent again to who lacks it.

That is what its proposer would have done had it lived, under the rules of any accept: an acceptor that has promised
a higher ballot, or has a floor above this one, refuses. Then a full round writes anew what it finds, which may be
another value: the newest accept can be one that a minority has and nobody chose. Not so a tombstone that the other one
has forgotten already: it is forgotten by all in a later round (`objstore.repair.tombstones`). A partition that is
between two owner sets is left to the transition.

A node that was away lacks thousands, and a message costs more than the accept in it. So they travel in pages, as those
of a gateway do; whatever is not simply taken there is sent again alone.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from itertools import accumulate, compress
from typing import NamedTuple

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.errors import ObjstoreError, StaleEpoch
from objstore.model.ids import NodeId
from objstore.model.records import RegisterKey, register_of
from objstore.placement.topology import Topology
from objstore.register.acceptor import NONE
from objstore.register.forgetting import tombstone
from objstore.repair.comparing import in_turns
from objstore.repair.ports import Settle
from objstore.repair.surveyor import Dispute
from objstore.wire.messages import (
    RegAccept,
    RegAccepted,
    RegAccepts,
    RegRead,
    RegReads,
    RegRefused,
    RegStale,
    RegState,
    RegStates,
    RegTaken,
)

log = logging.getLogger(__name__)

WIDTH = 16  # registers that go alone, at a time; so few of a partition all do
PAGE = 32  # registers, for which a node takes 1 or 2 ms
PAGES_AT_ONCE = 4


class _Page(NamedTuple):
    source: NodeId
    lagging: NodeId
    disputes: Sequence[Dispute]


class AntiEntropy:
    def __init__(self, calls: Calls, settle: Settle) -> None:
        self._calls = calls
        self._settle = settle

    async def heal(self, topology: Topology, partition: int, disputes: Sequence[Dispute]) -> int:
        """Returns how many registers could not be brought up to date now."""
        view = topology.coming_view(partition)
        if len(view.sets) > 1:
            return 0
        failed = 0
        alone = dict.fromkeys(disputes if len(disputes) <= WIDTH else ())

        async def many(page: _Page) -> None:
            alone.update(dict.fromkeys(await self._send_page(partition, view.tag, page)))

        async def one(dispute: Dispute) -> None:
            nonlocal failed
            if not all(map(self._calls.is_up, (dispute.source, *dispute.lagging))):
                failed += 1  # each would wait for its time-out; the next look has disputes without that node
                return
            try:
                await self._send_again(partition, view.tag, dispute)
            except ObjstoreError as error:
                failed += 1
                log.info("metadata repair, partition %d: %s", partition, error)

        if not alone:
            await in_parallel(PAGES_AT_ONCE, await _pages(disputes), many)
        await in_parallel(WIDTH, alone, one)
        return failed

    async def _send_page(self, partition: int, tag: int, page: _Page) -> Sequence[Dispute]:
        """Returns those that have to be sent alone. What has arrived since the look is not sent."""
        if not (self._calls.is_up(page.source) and self._calls.is_up(page.lagging)):
            return page.disputes
        try:
            held, _ = await self._read(page.lagging, partition, tag, page.disputes, with_data=False)
            pairs = zip(page.disputes, held.states, strict=True)
            lacking = [one for one, state in pairs if state is None or state.accepted < one.ballot]
            if not lacking:
                return ()
            held, data = await self._read(page.source, partition, tag, lacking, with_data=True)
            found = zip(lacking, held.states, held.data_lengths, accumulate(held.data_lengths), strict=True)
            values = [
                (RegAccept(partition, tag, one.key, state.accepted, state.listing, state.state), data[end - size : end])
                for one, state, size, end in found
                if state is not None and state.accepted != NONE
            ]
            accepts = RegAccepts([accept for accept, _ in values], [len(its) for _, its in values])
            payload = b"".join([its for _, its in values])
            told, _ = await ask(self._calls, page.lagging, accepts, RegTaken, payload, timeout_s=limits.RPC_TIMEOUT_S)
        except ObjstoreError:  # may be of one of them, or of the kind of message
            return page.disputes
        taken = {accept.key for accept in compress(accepts.accepts, told.taken)}
        return [one for one in lacking if one.key not in taken]

    async def _read(
        self, node: NodeId, partition: int, tag: int, disputes: Sequence[Dispute], *, with_data: bool
    ) -> tuple[RegStates, bytes | memoryview]:
        request = RegReads([RegRead(partition, tag, one.key, with_data) for one in disputes])
        return await ask(self._calls, node, request, RegStates, timeout_s=limits.RPC_TIMEOUT_S)

    async def _send_again(self, partition: int, tag: int, dispute: Dispute) -> None:
        request = RegRead(partition, tag, dispute.key)
        held, data = await self._calls.call(dispute.source, request, timeout_s=limits.RPC_TIMEOUT_S)
        if not isinstance(held, RegState) or not any(held.accepted):
            raise StaleEpoch(f"node {dispute.source} no longer holds the register it reported")
        accept = RegAccept(partition, tag, dispute.key, held.accepted, held.listing, held.state)
        refused = False
        for node in dispute.lagging:
            if await self._accept(node, accept, bytes(data)):
                refused = not await self._forgot(node, accept) or refused
        if refused:
            await self._settle(RegisterKey.unpack(dispute.key))

    async def _accept(self, node: NodeId, accept: RegAccept, data: bytes) -> bool:
        """True if the node refuses."""
        reply, _ = await self._calls.call(node, accept, data, timeout_s=limits.RPC_TIMEOUT_S)
        if isinstance(reply, RegStale):
            raise StaleEpoch(f"partition {accept.partition} is fenced at {reply.tag} on node {node}")
        if not isinstance(reply, (RegAccepted, RegRefused)):
            raise StaleEpoch(f"node {node} answered an accept with {type(reply).__name__}")
        return isinstance(reply, RegRefused)

    async def _forgot(self, node: NodeId, accept: RegAccept) -> bool:
        dead = None if accept.listing else tombstone(accept.ballot, register_of(accept.state))
        if dead is None:
            return False
        request = RegRead(accept.partition, accept.tag, accept.key, with_data=False)
        held, _ = await self._calls.call(node, request, timeout_s=limits.RPC_TIMEOUT_S)
        return isinstance(held, RegState) and not any(held.accepted) and held.floor >= dead.floor


async def _pages(disputes: Sequence[Dispute]) -> list[_Page]:
    between: dict[tuple[NodeId, NodeId], list[Dispute]] = {}
    async for some in in_turns(disputes):
        for one in some:
            for node in one.lagging:
                between.setdefault((one.source, node), []).append(one)
    return [_Page(*nodes, its[at : at + PAGE]) for nodes, its in between.items() for at in range(0, len(its), PAGE)]
