"""A process that runs operations on the explorer's register: the real rounds, retried as engine/registers.py does."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, TypeAlias

from objstore.model.clock import ZERO, Ballot
from objstore.model.errors import GivenUp
from objstore.model.ids import NodeId
from objstore.model.records import Value
from objstore.register.change import Decision, apply
from objstore.register.proposer import Done, Promised, ReadRound, Retry, Send, ShortWrite, Target, WriteRound
from objstore.register.quorum import Sets, majority_of, members
from objstore.register.written import Written
from objstore.wire.messages import Reply
from tests.sim import register_history as history
from tests.sim.register_history import APPEND, DELETE, EVEN, KEEP, NEW, READ, SETTLE, Op

if TYPE_CHECKING:
    from tests.sim.register_world import World

Machine: TypeAlias = ReadRound | WriteRound | ShortWrite

KEY = bytes(17) + b"list"
HEAL_PATIENCE = 40
LATE = (2, 5)  # ages at which the round is told that answers are overdue


class Call:
    """One request on its way; at most one answer comes back, or the word that none will."""

    __slots__ = ("actor", "data", "machine", "node", "open", "payload", "reply", "request")

    def __init__(self, actor: Proposer, machine: Machine, send: Send) -> None:
        self.actor, self.machine = actor, machine
        self.node, self.request, self.data = send.node, send.request, send.payload
        self.open = True
        self.reply: Reply | None = None
        self.payload = b""


class Proposer:
    """A process that serves one client after another; `world` is everything it cannot see."""

    def __init__(self, world: World, number: int, operations: int) -> None:
        self.world = world
        self.number = number
        self.left = operations
        self.kinds = world.mood.kinds
        self.clock = world.new_clock()
        self.view = world.published  # what it believes of the layout
        self.op: Op | None = None
        self.op_id = b""
        self.repeats: list[Op] = []  # operations of other proposers that the client sends here again
        self.ballot = ZERO  # of the newest write round
        self.first_accept: int | None = None
        self.reserved: tuple[int, Promised] | None = None  # under which view
        self.written = Written()
        self.machine: Machine | None = None
        self.calls: list[Call] = []  # of the machine
        self.began = self.age = 0
        self.with_data = self.settled = False
        self.met_full = False  # a replica has refused the machine's value for lack of room
        self.avoids: NodeId | None = None  # asked last when reading

    @property
    def is_done(self) -> bool:
        return self.machine is None and not self.left and not self.repeats

    def tick(self) -> None:
        machine, world = self.machine, self.world
        if machine is None:
            if self.repeats:
                self.begin(self.repeats.pop())
            elif self.left:
                self.left -= 1
                self.begin(world.new_op(self.kinds[int(world.dice.random() * len(self.kinds))]))
            return
        if machine.outcome is not None:
            self._again(machine)
            return
        self.age += 1
        if self.age in LATE:
            world.send(self, machine, machine.late())
            self.advance(machine)
        elif self.age > 2 and not any(call.open for call in self.calls):
            world.fault(f"{self.number} waits for an answer that nobody owes")
        elif self.age > (HEAL_PATIENCE if world.calm else world.mood.patience):
            if not world.calm and world.dice.random() < world.mood.quit:
                self._give_up()  # the client is told that the outcome is unknown; the round goes on by itself
            else:
                self.age = 0
                for call in self.calls:
                    world.fail(call)

    def begin(self, op: Op) -> None:
        self.op = op
        if op.kind != SETTLE and self.world.watching.random() < 0.7:  # else it hears of a new view when it is refused
            self.view = self.world.published
        self.op_id = bytes((op.number,)) * 16
        self.clock.observe(Ballot(self.world.born.get(op.number, 0), 0))
        self.first_accept = None
        self.began = self.world.now
        self._start(fresh=True)

    def _start(self, *, fresh: bool) -> None:
        world, op = self.world, self.op
        assert op is not None
        self.age = 0
        self.calls = []
        self.met_full = False
        tag, sets = world.views[self.view]
        target = Target(KEY, 0, tag, sets)
        reserved, self.reserved = self.reserved, None
        dice = world.dice.random
        if op.kind == READ and fresh:
            up = [node != self.avoids and dice() < 0.7 for node in members(sets)]
            self.with_data = dice() < 0.5
            self.machine = ReadRound(target, with_data=self.with_data, preferred=up)
            self.machine._first, self.machine._rest = _any_majority(sets, up)
        else:
            ballot = self.ballot = self.clock.next(world.wall_ms(self.number))
            first = self.first_accept is None or world.bug == "a shortcut after an accept"
            born = world.born.setdefault(op.number, ballot.time - 1)
            repeated = self.began > op.start  # what was forgotten of it, nobody can tell (see change.py)
            decide = partial(_decide, op, self.op_id, ballot, self.first_accept, born if repeated else None)
            up = [dice() < 0.7 for _ in members(sets)]
            self.machine = WriteRound(target, ballot, decide, first=first, preferred=up)
            self.machine._first_asked, self.machine._rest = _any_majority(sets, up)
            promised = self.written.take(target) if world.follows else None
            if promised is None and reserved is not None and reserved[0] == self.view:
                promised = reserved[1]
            if promised is not None and op.kind not in (READ, SETTLE):
                world.seen["short"] += 1
                self.machine = ShortWrite(target, promised, decide)
        world.send(self, self.machine, self.machine.start())

    def _again(self, machine: Machine) -> None:
        outcome = machine.outcome
        world, op = self.world, self.op
        assert op is not None
        self.clock.observe(machine.highest)
        if not isinstance(machine, ReadRound) and machine.accept_sent and self.first_accept is None:
            self.first_accept = self.ballot.time
        if outcome is Retry.STALE:
            self.view = world.published
        late = outcome is Retry.LOST and not world.calm and world.dice.random() < world.mood.quit
        if outcome is Retry.UNKNOWN or late:
            self._give_up()
            return
        late_word = world.bug == "a lack of room is told too late" and self.met_full and op.kind == APPEND
        if outcome is Retry.FULL or (late_word and outcome is Retry.LOST):
            self._refused_for_room()
            return
        if world.bug == "a retry with a new id":
            self.op_id = world.dice.randbytes(16)
        self._start(fresh=op.kind == READ and outcome is not Retry.CONTENDED and not self.met_full)

    def _refused_for_room(self) -> None:
        """Never for what takes none, and then nothing of it is anywhere."""
        world, op = self.world, self.op
        assert op is not None
        if op.kind in (READ, DELETE, SETTLE):
            world.fault(f"refused for lack of room: {op}")
        if self.began > op.start:  # what the client sent before may be there
            self._give_up()
            return
        self.op = self.machine = None
        world.note_never(op)

    def _give_up(self) -> None:
        """The client may send the operation again somewhere else, as the same one (a Complete of an upload)."""
        world, op = self.world, self.op
        assert op is not None
        self.op = self.machine = None
        world.tell("%d gives up %s", self.number, op)
        if op.kind in (APPEND, KEEP, EVEN, NEW) and world.remembers and world.dice.random() < 0.3:
            world.actors[int(world.dice.random() * len(world.actors))].repeats.append(op)

    def restart(self) -> None:
        """The process dies, and another takes its place: other ballots, nothing remembered, no call answered."""
        self.world.forget_calls(self)
        self.op = self.machine = None
        self.repeats.clear()
        self.reserved = None
        self.written = Written()
        self.clock = self.world.new_clock()
        self.view = self.world.published

    def advance(self, machine: Machine) -> None:
        done = machine.outcome
        if machine is not self.machine or not isinstance(done, Done):
            return
        op, world = self.op, self.world
        assert op is not None
        self.op = self.machine = None
        if not isinstance(machine, ReadRound) and machine.accept_sent:
            ballot = machine.ballot if isinstance(machine, WriteRound) else machine.promised.ballot
            self.written.keep(machine.target, ballot, done.value)
        if op.kind == SETTLE:
            self.settled = True
        elif op.kind == READ:
            world.note_read(op, done.value, whole=self.with_data or isinstance(machine, WriteRound))
        elif done.error is None:
            world.note(op, done.result)
        elif isinstance(done.error, GivenUp):
            world.tell("%d has to give up %s", self.number, op)
        else:
            if self.began > op.start:  # what the client sent before may still be applied
                op = world.another(op, self.began)
            else:
                world.check_refusal(op)
            world.note(op, bytes.fromhex(str(done.error)), refused=True)


def _decide(op: Op, op_id: bytes, ballot: Ballot, first_accept: int | None, born: int | None, value: Value) -> Decision:
    if op.kind == READ:
        return Decision(value, keep_data=True)
    return apply(value, history.change_of(op), op_id, ballot, first_accept, born)


def _any_majority(sets: Sets, up: list[bool]) -> tuple[tuple[NodeId, ...], tuple[NodeId, ...]]:
    """As `majority_first`, but who comes or goes is asked like the others: most bugs of joint rounds need him."""
    is_up = dict(zip(members(sets), up, strict=True))
    ranked = sorted(is_up, key=lambda node: not is_up[node])
    first = majority_of(sets, ranked)
    return tuple([node for node in ranked if node in first]), tuple([node for node in ranked if node not in first])
