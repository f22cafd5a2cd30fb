"""One round of a proposer on one register, as a machine: replies in, requests out. Pure.

Protocol and proof sketch: DESIGN.md beside this file. A shell (objstore/engine/registers.py) sends what
`start` and `receive` return, feeds every reply and failure back, and looks at `outcome`. A machine lives for
one attempt under one pinned layout view; retries are new machines with higher ballots (INV-1: a view is
pinned from start to end).

    WriteRound:  prepare --majority--> [fetch data] --> [room] --> accept --majority--> Done
    ShortWrite:  accept --majority--> Done      where the promise is there already (INV-27, INV-28)
    ReadRound:   read --majority, one ballot--> Done
                 read --majority, ballots differ--> [fetch] --> accept (same ballot, same value) --> Done
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

import msgspec

from objstore.model.clock import ZERO, Ballot
from objstore.model.errors import Conflict, NotFound
from objstore.model.ids import NodeId
from objstore.model.records import ABSENT, Register, Value, encode
from objstore.register.change import Decision
from objstore.register.quorum import QuorumTracker, is_quorum, majority_first, members
from objstore.wire.messages import (
    RegAccept,
    RegAccepted,
    RegPrepare,
    RegRead,
    RegRefused,
    RegStale,
    RegState,
    Reply,
    Request,
)


class Target(NamedTuple):
    """Which register, where, under which layout tag."""

    key: bytes  # RegisterKey.pack()
    partition: int
    tag: int
    sets: tuple[tuple[NodeId, ...], ...]


class Send(msgspec.Struct, frozen=True):
    node: NodeId
    request: Request
    payload: bytes = b""


class Done(msgspec.Struct, frozen=True):
    value: Value  # as it is chosen now; `data` is complete only where the round asked for it
    result: bytes = b""
    error: NotFound | Conflict | None = None


class Retry(Enum):
    CONTENDED = "a higher ballot was met"
    STALE = "the layout has changed"
    LOST = "no majority answers"
    UNKNOWN = "the operation may or may not have happened"
    FULL = "too few replicas have room"


_NOTHING: Final = ZERO.pack()  # ballots are compared packed: it is the same order


class Promised(NamedTuple):
    """A majority refuses lower ballots, and this process knows what it has accepted below: `value`."""

    ballot: Ballot
    value: Value
    has_data: bool = True  # False: `value` has some, which is left out


class _Accepted(msgspec.Struct, frozen=True):
    """What an acceptor said it has. `has_data`: it was asked for the data too."""

    state: RegState
    data: bytes | memoryview
    has_data: bool

    @property
    def value(self) -> Value:
        return Value(self.state.listing, self.state.state, bytes(self.data))


class _Round:
    """What the machines share: counting answers, remembering why not, and the accept phase.

    `marked`: ask for marks (`copies.py`). `marks` are then those of a majority that has reported, or accepted, the
    value of the outcome; none if that is no value, or was found so by a write that changes nothing.
    """

    def __init__(self, target: Target, *, marked: bool) -> None:
        self.target = target
        self.marks: dict[NodeId, int] = {}
        self._marked = marked
        self.outcome: Done | Retry | None = None
        self.highest = ZERO  # the highest ballot seen anywhere, for the proposer's clock
        self._tracker = QuorumTracker(target.sets)
        self._phase = ""
        self._late_in = self._denied_in = ""  # the last phase in which `late` was called, and somebody refused
        self._refused = self._stale = False
        self._done: Done | None = None  # becomes the outcome when the accept phase succeeds

    def fail(self, node: NodeId) -> list[Send]:
        """No answer will come from this node in this phase."""
        self._tracker.failure(node)
        return self._check()

    def more(self) -> list[Send]:
        """Ask everyone not asked yet."""
        raise NotImplementedError

    def late(self) -> list[Send]:
        """Call it when a majority has usually answered, and again after the same time.

        All are asked then. If somebody has refused, the second call ends the round: without him it may need those that
        are silent, and another round does not."""
        if self.outcome is None and self._late_in == self._phase == self._denied_in:
            self.outcome = Retry.STALE if self._stale else Retry.CONTENDED
            return []
        self._late_in = self._phase
        return self.more()

    def _check(self) -> list[Send]:
        if self.outcome is None and self._tracker.hopeless:
            self.outcome = Retry.STALE if self._stale else Retry.CONTENDED if self._refused else Retry.LOST
        return []

    def _negative(self, node: NodeId, reply: Reply) -> bool:
        if isinstance(reply, RegRefused):
            self.highest = max(self.highest, Ballot.unpack(reply.ballot))
            self._refused = True
        elif isinstance(reply, RegStale):
            self._stale = True
        else:
            return False
        self._denied_in = self._phase
        self._tracker.failure(node)
        return True

    def _accept(self, ballot: bytes, value: Value, done: Done, without: Collection[NodeId] = ()) -> list[Send]:
        self._phase = "accept"
        self._done = done
        self._tracker.begin_anew()
        for node in without:
            self._tracker.failure(node)
        key, partition, tag, sets = self.target
        request = RegAccept(partition, tag, key, ballot, value.listing, value.state, self._marked)
        data = value.data
        return [Send(node, request, data) for node in members(sets) if node not in without]

    def _accept_reply(self, node: NodeId, reply: Reply) -> list[Send]:
        if not isinstance(reply, RegAccepted):
            negative = self._negative(node, reply)
            assert negative, reply
            return self._check()
        self._tracker.success(node)
        if self._marked:
            self.marks[node] = reply.mark
        if self._tracker.met:
            self.outcome = self._done
        return []


def _absent(replies: Iterable[_Accepted]) -> Value:
    """What a majority holds that accepted nothing, or forgot it: a tombstone that remembers no operation up to the
    floor (INV-11). One whose first accept is not above it may have been applied, and must not be again (INV-3)."""
    return forgotten(max(reply.state.floor for reply in replies))


def forgotten(floor: bytes) -> Value:
    """An absent register, of which anything up to the floor may have been forgotten."""
    return ABSENT if floor == _NOTHING else Value(b"", encode(Register(b"", (), Ballot.unpack(floor).time)), b"")


class ReadRound(_Round):
    """A linearizable read: one round trip when a majority agrees (models: 300,000 reads, no violation).

    With `with_data` the inline data comes from the first node asked; when that node turns out to be behind,
    it is fetched from one that is not. `preferred` and `asker`: see `majority_first`.
    """

    def __init__(
        self, target: Target, *, with_data: bool, preferred: Sequence[bool], marked: bool = False, asker: int = 0
    ) -> None:
        super().__init__(target, marked=marked)
        self._with_data = with_data
        self._first, self._rest = majority_first(target.sets, tuple(preferred), asker)
        self._replies: dict[NodeId, _Accepted] = {}
        self._fetching: NodeId | None = None
        self._asked_for_data: set[NodeId] = set()  # only their answers bring it, whatever is wanted by now
        self._phase = "read"

    def start(self) -> list[Send]:
        return [self._ask(node, self._with_data and i == 0) for i, node in enumerate(self._first)]

    def _ask(self, node: NodeId, with_data: bool) -> Send:
        key, partition, tag, _ = self.target
        if with_data:
            self._asked_for_data.add(node)
        return Send(node, RegRead(partition, tag, key, with_data, self._marked))

    def more(self) -> list[Send]:
        if self._phase != "read" or self.outcome is not None:
            return []
        rest, self._rest = self._rest, ()
        return [self._ask(node, self._with_data) for node in rest]

    def fail(self, node: NodeId) -> list[Send]:
        if self.outcome is not None:
            return []
        if self._phase == "accept":
            self._tracker.failure(node)
            return self._check()
        return self._without(node)

    def _without(self, node: NodeId) -> list[Send]:
        """Go on with what the others say: this one does not answer, or no longer."""
        if node == self._fetching:
            self._fetching = None
            del self._replies[node]
            self._tracker.withdraw(node)
        self._tracker.failure(node)
        self._check()
        return [] if self.outcome is not None else self.more() or self._settle()

    def receive(self, node: NodeId, reply: Reply, payload: bytes | memoryview) -> list[Send]:
        if self.outcome is not None:
            return []
        if isinstance(reply, RegState):
            if self._phase == "accept":
                return []  # a late answer of the other phase
            if node == self._fetching:
                self._fetching = None
            elif node in self._replies:
                return self._settle()
            self._replies[node] = _Accepted(reply, payload, node in self._asked_for_data)
            self._tracker.success(node)
            return self._settle()
        if self._phase == "accept":
            return self._accept_reply(node, reply)
        if isinstance(reply, RegAccepted):
            return []
        negative = self._negative(node, reply)
        assert negative, reply
        return self._without(node)

    def _settle(self) -> list[Send]:
        """A majority has answered: agree, fetch what is missing, or write back the highest."""
        if self._fetching is not None or not self._tracker.met:
            return []
        replies = self._replies
        top = max([reply.state.accepted for reply in replies.values()])
        holders = [node for node, reply in replies.items() if reply.state.accepted == top]
        best = next((replies[node] for node in holders if replies[node].has_data), replies[holders[0]])
        if (top == _NOTHING or best.has_data or not self._with_data) and self._is_majority(holders):
            self.outcome = Done(best.value if top != _NOTHING else _absent(replies.values()))
            if self._marked and top != _NOTHING:
                self.marks = {node: replies[node].state.mark for node in holders}
            return []
        if top != _NOTHING and not best.has_data:
            # writing back needs the whole value, and so does a caller who asked for it
            self._fetching = holders[0]
            self._with_data = True
            return [self._ask(holders[0], True)]
        return self._accept(top, best.value, Done(best.value))

    def _is_majority(self, holders: Sequence[NodeId]) -> bool:
        """Of those who have answered, who are one."""
        return len(holders) == len(self._replies) or is_quorum(self.target.sets, holders)


class WriteRound(_Round):
    """Prepare, decide, accept under one ballot. `decide` is called at most once.

    `first`: the operation has sent no accept before. Only then may a decision to change nothing rest on a
    majority that agrees; otherwise an accept of an earlier round may still sit on one acceptor above that
    majority's ballot and be adopted later, so the value is written again under this round's ballot (INV-3).

    A promise costs its acceptor a write, so only a majority is asked for one: those that are `preferred` (as in
    ReadRound), the rest when one of them fails, refuses or is late (`more`). The value is sent to all. With an `asker`
    the promises of one process come from few nodes, which sync more of them at a time.

    Who is full says so with his promise, and is sent no new value. When one is, all are asked, and nothing is sent
    unless a majority has room: of an operation that ends as FULL nobody holds anything. What gives room back (as a
    tombstone), what settles what is there, and what an earlier round may have begun goes to everybody.
    """

    def __init__(
        self,
        target: Target,
        ballot: Ballot,
        decide: Callable[[Value], Decision],
        *,
        first: bool,
        preferred: Sequence[bool] = (),
        marked: bool = False,
        asker: int = 0,
    ) -> None:
        super().__init__(target, marked=marked)
        preferred = tuple(preferred) or (True,) * len(members(target.sets))
        self._first_asked, self._rest = majority_first(target.sets, preferred, asker)
        self.ballot = ballot
        self._packed = ballot.pack()
        self._first = first
        self.accept_sent = False
        self._decide = decide
        self._replies: dict[NodeId, _Accepted] = {}
        self._decision: Decision | None = None
        self._waiting: list[NodeId] = []  # holders of the highest value still to be asked for its data
        self._changes = False  # the decision is for another value than the one that is there
        self._new: Value | None = None  # while room for it is looked for
        self._room = QuorumTracker(target.sets)  # of the first answer of each
        self.full: set[NodeId] = set()  # promised, and have no room
        self.found = _NOTHING  # the highest ballot of the majority that promised
        self.floor = _NOTHING  # ... and its highest floor, if there was none
        self._phase = "prepare"

    def start(self) -> list[Send]:
        return self._prepare(self._first_asked)

    @property
    def may_have_happened(self) -> bool:
        """The operation, though this round has not ended well: it has sent an accept, now or earlier."""
        return self.accept_sent or not self._first

    def _prepare(self, nodes: Sequence[NodeId]) -> list[Send]:
        key, partition, tag, _ = self.target
        request = RegPrepare(partition, tag, key, self._packed)
        return [Send(node, request) for node in nodes]

    def more(self) -> list[Send]:
        """Ask everyone for a promise who was not asked yet: somebody is slow or failed, or full."""
        if self._phase not in ("prepare", "room") or self.outcome is not None:
            return []
        rest, self._rest = self._rest, ()
        return self._prepare(rest)

    def fail(self, node: NodeId) -> list[Send]:
        if self.outcome is not None:
            return []
        self._room.failure(node)
        if self._phase == "fetch":
            return self._fetch() if self._waiting and node == self._waiting[0] else []
        if self._phase == "room":
            return self._look_for_room()
        return super().fail(node) or self.more()

    def receive(self, node: NodeId, reply: Reply, payload: bytes | memoryview) -> list[Send]:
        if self.outcome is not None:
            return []
        if self._phase == "accept":
            late = isinstance(reply, RegState)  # of an earlier phase
            return [] if late else self._accept_reply(node, reply)
        if node not in self._replies:
            self._hear_of_room(node, reply)
        if self._phase == "fetch":
            return self._fetched(node, reply, payload)
        if self._negative(node, reply):
            return self._look_for_room() if self._phase == "room" else self._check() or self.more()
        assert isinstance(reply, RegState), reply
        if self._phase == "room":
            return self._look_for_room()
        self._replies[node] = _Accepted(reply, payload, False)
        self._tracker.success(node)
        return self._decided() if self._tracker.met else []

    def _decided(self) -> list[Send]:
        top = max([reply.state.accepted for reply in self._replies.values()])
        assert top < self._packed, "INV-3: nobody promises below what he has accepted"
        holders = [node for node, reply in self._replies.items() if reply.state.accepted == top]
        self.found = top
        if top == _NOTHING:
            self.floor = max([reply.state.floor for reply in self._replies.values()])
        value = self._replies[holders[0]].value if top != _NOTHING else _absent(self._replies.values())
        self._decision = decision = self._decide(value)
        self._changes = decision.value is not None and decision.value != value
        if decision.unknown:
            self.outcome = Retry.UNKNOWN
            return []
        if decision.above:
            self.highest = max(self.highest, Ballot(decision.above, 0))
            self.outcome = Retry.CONTENDED
            return []
        if decision.value is None:
            chosen = QuorumTracker(self.target.sets)
            for node in holders:
                chosen.success(node)
            if chosen.met and self._first:
                self.outcome = Done(value, decision.result, decision.error)
                return []
        if top != _NOTHING and (decision.value is None or decision.keep_data):
            self._waiting = [holders[0], *holders]  # _fetch drops the first
            return self._fetch()
        return self._write(decision.value if decision.value is not None else value)

    def _fetch(self) -> list[Send]:
        self._phase = "fetch"
        self._waiting = self._waiting[1:]
        if not self._waiting:
            self.outcome = Retry.LOST
            return []
        key, partition, tag, _ = self.target
        return [Send(self._waiting[0], RegRead(partition, tag, key, True))]

    def _fetched(self, node: NodeId, reply: Reply, payload: bytes | memoryview) -> list[Send]:
        if not self._waiting or node != self._waiting[0]:
            return []
        if self._negative(node, reply):
            self.outcome = Retry.STALE if self._stale else Retry.CONTENDED
            return []
        assert isinstance(reply, RegState) and self._decision is not None, reply
        if reply.accepted != self._replies[node].state.accepted:
            self.outcome = Retry.CONTENDED  # it accepted a ballot above ours since it promised
            return []
        value = _Accepted(reply, payload, True).value
        new = self._decision.value
        return self._write(value if new is None else new._replace(data=self._decision.joined(value.data)))

    def _write(self, value: Value) -> list[Send]:
        assert self._decision is not None
        if self._changes and self._first and (value.listing or value.data) and not self._decision.frees:
            self._new = value
            return self._look_for_room()
        return self._send_value(value)

    def _hear_of_room(self, node: NodeId, reply: Reply) -> None:
        if not isinstance(reply, RegState):
            self._room.failure(node)
        elif reply.full:
            self._room.failure(node)
            self.full.add(node)
        else:
            self._room.success(node)

    def _look_for_room(self) -> list[Send]:
        assert self._new is not None
        if self._room.met:
            return self._send_value(self._new, without=self.full)
        self._phase = "room"
        if self._room.hopeless:
            self.outcome = Retry.STALE if self._stale else Retry.CONTENDED if self._refused else Retry.FULL
        return self.more()

    def _send_value(self, value: Value, without: Collection[NodeId] = ()) -> list[Send]:
        assert self._decision is not None
        self.accept_sent = True
        return self._accept(self._packed, value, Done(value, self._decision.result, self._decision.error), without)


class ShortWrite(_Round):
    """Writes in one round: nobody is asked for a promise, as a majority has given it already. Either for all absent
    registers of the partition (INV-27), or with the last value, which this process wrote (INV-28).

    At most once for each `promised`. Where the register is not as it was then, a majority refuses. `decide` is called
    at most once; what it decides other than to write, or what needs old data that is not at hand, takes a WriteRound.
    """

    def __init__(
        self, target: Target, promised: Promised, decide: Callable[[Value], Decision], *, marked: bool = False
    ) -> None:
        super().__init__(target, marked=marked)
        self.accept_sent = False
        self.promised = promised
        self._decide = decide

    def start(self) -> list[Send]:
        ballot, old, has_data = self.promised
        decision = self._decide(old)
        if decision.value is None or (decision.keep_data and not has_data):
            self.outcome = Retry.CONTENDED
            return []
        new = decision.value._replace(data=decision.joined(old.data)) if decision.keep_data else decision.value
        self.accept_sent = True
        return self._accept(ballot.pack(), new, Done(new, decision.result))

    def more(self) -> list[Send]:
        return []

    def receive(self, node: NodeId, reply: Reply, payload: bytes | memoryview) -> list[Send]:
        return self._accept_reply(node, reply) if self.outcome is None else []
