"""What is asked of acceptors in one turn of the loop, with one message to each of them for all reads and one for all
accepts: a message costs both sides more than what it asks for.

Of reads this is the usual course of a `ReadRound` and no other: a majority is asked after the read began, and all of it
reports one ballot. Whatever else happens (ballots differ, somebody refuses, fails, is late, or is of a release without
such messages) the read has no result here, and takes a round of its own.

Accepts only travel together. Their rounds hear of each what they would have heard of it alone: what was not simply
accepted is sent again by itself, as the network might have done.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from objstore.engine.peers import Peers, ToldBy
from objstore.model.errors import InsufficientStorage, InvalidRequest, ObjstoreError
from objstore.model.ids import NodeId
from objstore.model.limits import KIB, REGISTERS_AT_ONCE_MAX
from objstore.model.records import Value
from objstore.register.acceptor import NONE
from objstore.register.proposer import Send, Target, forgotten
from objstore.wire.messages import (
    RegAccept,
    RegAccepted,
    RegAccepts,
    RegRead,
    RegReads,
    RegState,
    RegStates,
    RegTaken,
    Reply,
)

ACCEPTS_BYTES_MAX: Final = 512 * KIB  # of the values of a batch, unless it is one


class Agreed(msgspec.Struct, frozen=True):
    value: Value
    marks: dict[NodeId, int]  # as of a `ReadRound`


class _Read:
    __slots__ = ("data", "ended", "nodes", "states")

    def __init__(self, nodes: tuple[NodeId, ...], ended: asyncio.Future[Agreed | None]) -> None:
        self.nodes = nodes
        self.ended = ended
        self.states: dict[NodeId, RegState] = {}
        self.data = b""

    def hear(self, node: NodeId, state: RegState | None, data: bytes | memoryview) -> None:
        if self.ended.done():
            return
        if state is None:
            self.ended.set_result(None)
            return
        self.states[node] = state
        if node == self.nodes[0]:
            self.data = bytes(data)
        if len(self.states) == len(self.nodes):
            self.ended.set_result(_agreed(self.states, self.data))


def _agreed(states: dict[NodeId, RegState], data: bytes) -> Agreed | None:
    one, *others = states.values()
    for other in others:
        if other.accepted != one.accepted:
            return None
    if one.accepted == NONE:
        return Agreed(forgotten(max([state.floor for state in states.values()])), {})
    return Agreed(Value(one.listing, one.state, data), {node: state.mark for node, state in states.items()})


class _Batch:
    """By acceptor, until he has answered: what he is asked, and for whom."""

    __slots__ = ("asked", "count", "timer")
    timer: asyncio.TimerHandle

    def __init__(self) -> None:
        self.asked: dict[NodeId, tuple[list[RegRead], list[_Read]]] = {}
        self.count = 0


class ReadBatches:
    """`late`: who has not answered a batch that is over. Others are better asked until he has."""

    def __init__(self, peers: Peers, patience_s: Callable[[], float]) -> None:
        self.late: set[NodeId] = set()
        self._peers = peers
        self._patience_s = patience_s
        self._next: _Batch | None = None

    def read(self, target: Target, majority: tuple[NodeId, ...]) -> asyncio.Future[Agreed | None]:
        """With the data, which the first of `majority` sends."""
        loop, batch = asyncio.get_running_loop(), self._next
        if batch is None or batch.count == REGISTERS_AT_ONCE_MAX:
            batch = self._next = _Batch()
            loop.call_soon(self._begin, batch)
        batch.count += 1
        read = _Read(majority, loop.create_future())
        key, partition, tag, _ = target
        for node in majority:
            requests, reads = batch.asked.get(node) or batch.asked.setdefault(node, ([], []))
            requests.append(RegRead(partition, tag, key, node == majority[0], True))
            reads.append(read)
        return read.ended

    def _begin(self, batch: _Batch) -> None:
        if batch is self._next:
            self._next = None
        batch.timer = asyncio.get_running_loop().call_later(self._patience_s(), self._give_up, batch)
        told = partial(self._told, batch)
        for node, (requests, _) in tuple(batch.asked.items()):
            self._peers.send(node, RegReads(requests), b"", told)

    def _told(self, batch: _Batch, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        _, reads = batch.asked.pop(node)
        self.late.discard(node)
        if not batch.asked:
            batch.timer.cancel()
        if not isinstance(reply, RegStates):
            for read in reads:
                read.hear(node, None, b"")
            return
        at = 0
        for read, state, length in zip(reads, reply.states, reply.data_lengths, strict=True):
            read.hear(node, state, payload[at : at + length])
            at += length

    def _give_up(self, batch: _Batch) -> None:
        self.late.update(batch.asked)
        for node, (_, reads) in batch.asked.items():
            for read in reads:
                read.hear(node, None, b"")


_Accepts = list[tuple[RegAccept, bytes, ToldBy]]


class AcceptBatches:
    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._next: defaultdict[NodeId, _Accepts] = defaultdict(list)
        self._count = self._bytes = 0

    def send(self, sends: Sequence[Send], told: ToldBy) -> None:
        """As `Peers.send` of each. They are one step of one round: one accept for several, or no accept."""
        accept, data = sends[0].request, sends[0].payload
        if not isinstance(accept, RegAccept):
            for send in sends:
                self._peers.send(send.node, send.request, send.payload, told)
            return
        size = len(accept.listing) + len(accept.state) + len(data)
        if self._count == REGISTERS_AT_ONCE_MAX or self._bytes + size > ACCEPTS_BYTES_MAX:
            self._leave()
        if not self._count:
            asyncio.get_running_loop().call_soon(self._leave)
        self._count += 1
        self._bytes += size
        one = accept, data, told
        for send in sends:
            self._next[send.node].append(one)

    def _leave(self) -> None:
        batch, self._next, self._count, self._bytes = self._next, defaultdict(list), 0, 0
        for node, many in batch.items():
            if len(many) == 1:
                self._peers.send(node, *many[0])
                continue
            accepts, datas, _ = zip(*many, strict=True)
            request = RegAccepts(list(accepts), list(map(len, datas)))
            self._peers.send(node, request, b"".join(datas), partial(self._told, many))

    def _told(self, many: _Accepts, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        if isinstance(reply, RegTaken):
            accepted = RegAccepted(reply.mark)
            for one, is_taken in zip(many, reply.taken, strict=True):
                if is_taken:
                    one[2](node, accepted, b"")
                else:
                    self._peers.send(node, *one)
        elif isinstance(reply, InvalidRequest | InsufficientStorage):  # it may be of one of them, or of the message
            for one in many:
                self._peers.send(node, *one)
        else:
            for _, _, told in many:
                told(node, reply, b"")
