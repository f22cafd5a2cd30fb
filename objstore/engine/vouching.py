"""Reads of registers that this process has read before: it asks their acceptors whether anything was changed since
(INV-26, `objstore.register.copies`).

Reads are vouched for in rounds. A round asks each acceptor once for all reads that came while the last one was under
way: the more there are, the less each costs. But where nodes are far it does not wait for the end of that one, or each
read would take two round trips. Whatever goes wrong here, the register is read anew.

An acceptor that is late vouches for nothing, and is not asked, until an answer has come. What rests on it is kept
meanwhile: that answer goes on where the one before ended, and a slow sync should not cost most of all copies.

An acceptor on this machine vouches by its board (INV-29), and no read waits for it. It is asked now and then all the
same: by that it knows that there are clients, to whom repair and scrub give way, and we know that it does not hang.
Boards also vouch that a register is absent, without any read before (INV-34).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from functools import partial

from objstore.engine.peers import Peers
from objstore.model.errors import ObjstoreError
from objstore.model.ids import NodeId
from objstore.model.records import Value
from objstore.placement.topology import MetaView
from objstore.ports import Boards
from objstore.register.acceptor import is_joint
from objstore.register.board import lacks
from objstore.register.copies import BYTES_MAX, Copies, Copy
from objstore.wire.messages import RegChanged, RegChanges, Reply

WAIT_S = 0.002  # of a read for the end of a round, times those under way: so these are few however long they take
BEHIND_MAX = 1000  # changes that a node may be ahead of what was heard of it; it does not remember many more
UNASKED_S = 0.1  # after its board has vouched, an acceptor is asked
TRUSTED_S = 1.0  # after its last answer, a board counts: a node that hangs may be replaced by a copy of its folder


class _Round:
    """`nodes`: who is asked, and then who has not answered. `passed`: who is not, as he is late for an earlier one."""

    __slots__ = ("began", "is_over", "nodes", "passed", "reads")

    def __init__(self) -> None:
        self.began = 0.0  # by the clock of the loop
        self.is_over = False
        self.nodes: dict[NodeId, int] = {}
        self.passed: frozenset[NodeId] = frozenset()
        self.reads: list[asyncio.Future[frozenset[NodeId]]] = []  # each is told who has not answered


class Vouching:
    def __init__(
        self, peers: Peers, patience_s: Callable[[], float], boards: Boards | None = None, room_bytes: int = 0
    ) -> None:
        """`room_bytes`: for copies, if that is more than they have anyway."""
        self._boards = boards
        self._trusted_until: dict[NodeId, float] = {}  # by the clock of the loop
        self._unasked: dict[NodeId, int] = {}
        self._asking: asyncio.TimerHandle | None = None  # them
        self._copies = Copies(max(BYTES_MAX, room_bytes))
        self._peers = peers
        self._patience_s = patience_s
        self._next: _Round | None = None
        self._late: set[NodeId] = set()  # have not answered a round that is over
        self._under_way = 0  # rounds
        self._beginning: asyncio.Handle | None = None  # of the next one, unless another ends before

    def keep(
        self,
        key: bytes,
        tag: int,
        value: Value,
        marks: dict[NodeId, int],
        best: tuple[NodeId, ...] = (),
        is_written: bool = False,
        is_ahead: bool = False,
    ) -> None:
        """See `Copies.keep`."""
        self._copies.keep(key, tag, value, marks, best, is_written, is_ahead, asyncio.get_running_loop().time())
        self._listen(marks)

    def add(self, key: bytes, marks: dict[NodeId, int], node: NodeId, mark: int, best: tuple[NodeId, ...]) -> None:
        """See `Copies.add`."""
        self._copies.add(key, marks, node, mark, best)
        self._listen({node: mark})

    def _listen(self, marks: Mapping[NodeId, int]) -> None:
        """Who writes much and reads nothing has to ask all the same; but not those on whom no copy rests."""
        if self._copies.lags(marks, BEHIND_MAX):
            self._join_unawaited({node: mark for node, mark in marks.items() if self._copies.mark_of(node)})

    def peek(self, key: bytes, tag: int) -> Value | None:
        """The value as chosen at some moment of this call, if boards alone can tell."""
        copy = self._find(key, tag)
        return None if copy is None or self._to_ask(key, copy) else copy.value

    def recall(self, key: bytes, tag: int) -> Value | None:
        """The copy, for which nobody has vouched."""
        copy = self._copies.find(key, tag)
        return None if copy is None else copy.value

    async def read(self, key: bytes, tag: int, avoided: Collection[NodeId] = ()) -> Value | None:
        """The value as chosen at some moment between call and return; None: it has to be read, also where one of the
        `avoided` would have to be asked."""
        copy = self._find(key, tag)
        if copy is None:
            return None
        nodes = self._to_ask(key, copy)
        if not nodes:
            return copy.value
        if avoided and not nodes.keys().isdisjoint(avoided):
            return None
        ended: asyncio.Future[frozenset[NodeId]] = asyncio.get_running_loop().create_future()
        self._join(nodes).reads.append(ended)
        if self._beginning is None:
            self._beginning = asyncio.get_running_loop().call_later(WAIT_S * self._under_way, self._begin)
        if not (await ended).isdisjoint(copy.nodes):
            return None
        return copy.value if self._copies.find(key, tag) is copy else None

    def is_absent(self, view: MetaView, name: int, boards: Mapping[NodeId, memoryview]) -> bool:
        """True: when these `boards` were found living, a majority had accepted nothing of that name (INV-34)."""
        tag, (owners, *_) = view
        if self._boards is None or is_joint(tag):  # a read under such a tag is a fence too (INV-11)
            return False
        now, needed = asyncio.get_running_loop().time(), len(owners) // 2 + 1
        for node in owners:
            board = boards.get(node)
            if board is None:
                continue
            if not lacks(board, name, tag):
                return False
            if node not in self._unasked:
                self._ask_later({node: 0})
            if now < self._trusted_until.get(node, now) and node not in self._late:
                needed -= 1
                if not needed:
                    return True
        self._boards.look_for(owners)
        return False

    def keep_unchanged(self, key: bytes, tag: int, value: Value, marks: Mapping[NodeId, int], is_ahead: bool) -> None:
        """As `keep`, where boards have just shown that it was not changed since these marks, however old they are."""
        now = asyncio.get_running_loop().time()
        self._copies.keep(key, tag, value, self._copies.caught_up(marks), is_ahead=is_ahead, now=now)

    def close(self) -> None:
        if self._asking is not None:
            self._asking.cancel()

    def _find(self, key: bytes, tag: int) -> Copy | None:
        copy = self._copies.find(key, tag)
        if copy is None or not self._late.isdisjoint(copy.nodes) or not all(self._peers.are_up(copy.nodes)):
            return None
        return copy

    def _to_ask(self, key: bytes, copy: Copy) -> Mapping[NodeId, int]:
        if self._boards is None:
            return copy.marks
        now = asyncio.get_running_loop().time()
        for node in copy.nodes:
            if self._trusted_until.get(node, now) <= now:
                return copy.marks
        nodes = self._copies.to_ask(key, copy, self._boards.living())
        if len(nodes) < len(copy.marks):
            self._ask_later(copy.marks)
        return nodes

    def _ask_later(self, nodes: Mapping[NodeId, int]) -> None:
        if not self._unasked:
            self._asking = asyncio.get_running_loop().call_later(UNASKED_S, self._ask_anyway)
        self._unasked.update(nodes)

    def _ask_anyway(self) -> None:
        self._join_unawaited(self._unasked)
        self._unasked.clear()

    def _join_unawaited(self, nodes: Mapping[NodeId, int]) -> None:
        """No read needs these, but all would wait for a straggler among them."""
        slow = self._peers.probes.slow()
        self._join({node: mark for node, mark in nodes.items() if node not in slow})

    def _join(self, nodes: Mapping[NodeId, int]) -> _Round:
        """The next round, which asks these too."""
        joined = self._next
        if joined is None:
            joined = self._next = _Round()
            if not self._under_way:
                self._beginning = asyncio.get_running_loop().call_soon(self._begin)
        joined.nodes.update(nodes)
        return joined

    def _begin(self) -> None:
        if self._beginning is not None:
            self._beginning.cancel()
        begun, self._next, self._beginning = self._next, None, None
        assert begun is not None
        self._under_way += 1
        if self._boards is not None:
            self._boards.look_for(begun.nodes)
        begun.began, begun.passed = asyncio.get_running_loop().time(), frozenset(self._late)
        for node in begun.passed:
            begun.nodes.pop(node, None)
        timer = asyncio.get_running_loop().call_later(self._patience_s() if begun.nodes else 0, self._end, begun)
        for node in tuple(begun.nodes):
            since = self._copies.mark_of(node)
            self._peers.send(node, RegChanges(since), b"", partial(self._told, begun, since, timer))

    def _told(
        self,
        begun: _Round,
        since: int,
        timer: asyncio.TimerHandle,
        node: NodeId,
        reply: Reply | ObjstoreError,
        payload: bytes | memoryview,
    ) -> None:
        if isinstance(reply, RegChanged):
            self._copies.hear(node, since, reply)
            self._trusted_until[node] = asyncio.get_running_loop().time() + TRUSTED_S
        else:
            self._copies.forget(node)
        del begun.nodes[node]
        self._late.discard(node)
        if not begun.nodes and not begun.is_over:
            timer.cancel()
            self._end(begun)

    def _end(self, begun: _Round) -> None:
        """Who is late is not waited for: what was copied from him is read from others meanwhile."""
        begun.is_over = True
        self._late.update(begun.nodes)
        if begun.reads:
            self._peers.probes.note(asyncio.get_running_loop().time() - begun.began)
        silent = begun.passed.union(begun.nodes)
        for ended in begun.reads:
            if not ended.done():
                ended.set_result(silent)
        self._under_way -= 1
        if self._next is not None:
            self._begin()
