"""What is asked of acceptors in one turn of the loop, with one message to each of them for all reads, one for all
prepares and one for all accepts: a message costs both sides more than what it asks for.

`ReadBatches` are the usual course of a `ReadRound`, no other: a majority is asked after the read began, and all of it
reports one ballot. Whatever else happens (ballots differ, somebody refuses, fails, is late, or is of a release without
such messages) the read has no result here, and takes a round of its own.

In `RoundBatches` the messages of rounds only travel together. A round hears what it would have heard alone: what was
not simply granted is sent again by itself, as the network might have done. But no prepare follows the
accept of its round: that would refuse it, and the round would take it for a rival.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate, pairwise, repeat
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
    RegPrepare,
    RegPrepares,
    RegRead,
    RegReads,
    RegState,
    RegStates,
    RegTaken,
    Reply,
    Request,
)

ACCEPTS_BYTES_MAX: Final = 512 * KIB  # of the values of a batch, unless it is one


class Agreed(msgspec.Struct, frozen=True):
    value: Value
    marks: dict[NodeId, int]  # as of a `ReadRound`; none where the data were not read


class _Read:
    __slots__ = ("data", "ended", "nodes", "states", "with_data")

    def __init__(self, nodes: tuple[NodeId, ...], ended: asyncio.Future[Agreed | None], with_data: bool) -> None:
        self.with_data = with_data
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
            self.ended.set_result(_agreed(self.states, self.data if self.with_data else None))


def _agreed(states: dict[NodeId, RegState], data: bytes | None) -> Agreed | None:
    one, *others = states.values()
    for other in others:
        if other.accepted != one.accepted:
            return None
    if one.accepted == NONE:
        return Agreed(forgotten(max([state.floor for state in states.values()])), {})
    if data is None:
        return Agreed(Value(one.listing, one.state, b""), {})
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

    def read(
        self, target: Target, majority: tuple[NodeId, ...], *, with_data: bool = True
    ) -> asyncio.Future[Agreed | None]:
        """The first of `majority` sends the data."""
        loop, batch = asyncio.get_running_loop(), self._next
        if batch is None or batch.count == REGISTERS_AT_ONCE_MAX:
            batch = self._next = _Batch()
            loop.call_soon(self._begin, batch)
        batch.count += 1
        read = _Read(majority, loop.create_future(), with_data)
        key, partition, tag, _ = target
        for node in majority:
            requests, reads = batch.asked.get(node) or batch.asked.setdefault(node, ([], []))
            requests.append(RegRead(partition, tag, key, with_data and node == majority[0], with_data))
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


Asking = Callable[[], bool]  # whether a round still has a use for promises
_Calls = list[tuple[Request, bytes, ToldBy, Asking]]


class RoundBatches:
    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._reads: defaultdict[NodeId, _Calls] = defaultdict(list)
        self._prepares: defaultdict[NodeId, _Calls] = defaultdict(list)
        self._accepts: defaultdict[NodeId, _Calls] = defaultdict(list)
        self._count = self._bytes = 0

    def send_alone(self, sends: Sequence[Send], told: ToldBy, is_asking: Asking) -> None:
        """For who is likely to be refused: in a batch he would hear of it only after the sync of the others."""
        for send in sends:
            self._peers.send(send.node, send.request, send.payload, told)

    def send(self, sends: Sequence[Send], told: ToldBy, is_asking: Asking) -> None:
        """As `Peers.send` of each. They are one step of one round: reads, or one prepare or accept for several."""
        request, data = sends[0].request, sends[0].payload
        size = len(request.listing) + len(request.state) + len(data) if isinstance(request, RegAccept) else 0
        if self._count == REGISTERS_AT_ONCE_MAX or self._bytes + size > ACCEPTS_BYTES_MAX:
            self._leave()
        if not self._count:
            asyncio.get_running_loop().call_soon(self._leave)
        self._count += 1
        self._bytes += size
        if isinstance(request, RegRead):
            for send in sends:
                self._reads[send.node].append((send.request, b"", told, is_asking))
            return
        one = request, data, told, is_asking
        batch = self._accepts if isinstance(request, RegAccept) else self._prepares
        for send in sends:
            batch[send.node].append(one)

    def _leave(self) -> None:
        """Prepares first: a round that has asked one more for a promise may have its majority in the same turn."""
        batches = [*self._reads.items(), *self._prepares.items(), *self._accepts.items()]
        self._reads.clear()
        self._prepares.clear()
        self._accepts.clear()
        self._count = self._bytes = 0
        for node, many in batches:
            if len(many) == 1:
                self._peers.send(node, *many[0][:3])
            else:
                self._peers.send(node, *_joined(many), partial(self._told, many))

    def _told(self, many: _Calls, node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
        datas = _cut(payload, reply.data_lengths) if payload and isinstance(reply, RegStates) else repeat(b"")
        for (request, data, told, is_asking), its in zip(many, _parted(reply, len(many)), strict=True):
            its_data = next(datas)
            if its is not None:
                told(node, its, its_data)
            elif not isinstance(request, RegPrepare) or is_asking():
                self._peers.send(node, request, data, told)


def _joined(many: _Calls) -> tuple[Request, bytes]:
    requests, datas, _, _ = zip(*many, strict=True)
    if isinstance(requests[0], RegRead):
        return RegReads(list(requests)), b""
    if isinstance(requests[0], RegPrepare):
        return RegPrepares(list(requests)), b""
    return RegAccepts(list(requests), list(map(len, datas))), b"".join(datas)


def _cut(payload: bytes | memoryview, lengths: Sequence[int]) -> Iterator[bytes | memoryview]:
    return (payload[start:end] for start, end in pairwise(accumulate(lengths, initial=0)))


def _parted(reply: Reply | ObjstoreError, count: int) -> Sequence[Reply | ObjstoreError | None]:
    """None: that one has to be asked alone."""
    if isinstance(reply, RegTaken):
        accepted = RegAccepted(reply.mark)
        return [accepted if is_taken else None for is_taken in reply.taken]
    if isinstance(reply, RegStates):
        return reply.states
    may_be_of_one = isinstance(reply, InvalidRequest | InsufficientStorage)  # or of the kind of message
    return [None if may_be_of_one else reply] * count
