"""Applying one operation to the value of a register, exactly once whatever is retried. Pure.

A value carries the results of its recent operations. A proposer that lost its answer runs the same operation
again under a higher ballot; if the first attempt took effect after all, its result is found here (INV-3).
Records are pruned by count and age. That is safe for any pruning: `ops_floor` is the highest ballot time that
was pruned, and an operation whose first accept was sent at or below it no longer knows its fate: UNKNOWN.
A process takes the records of its own operations out once these have ended, and that raises no floor: so it does not
push out those of others, however often it writes.

An operation may name things with ids of their own (fragments on disks), which garbage collection gives up when nobody
names them for long. `ids_floor` is how it makes sure that nobody will: operations with ids born at or below it are
refused, for ever (INV-7). A register that was forgotten refuses what was born WRITE_TIME_MAX_MS before its floor: so a
long upload outlasts the forgetting of other keys, and only a register that has given ids up must wait as long to go.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from objstore.model import limits
from objstore.model.clock import Ballot
from objstore.model.errors import Conflict, GivenUp, NotFound
from objstore.model.records import OpRecord, Register, Value, encode, register_of


class Outcome(msgspec.Struct, frozen=True):
    """What a change function decides. body None: the value stays as it is."""

    result: bytes = b""  # remembered for retries; small
    body: bytes | None = None  # new body of the Register; b"" is a tombstone
    listing: bytes = b""
    data: bytes | None = b""  # new inline data; None: keep
    kept: tuple[tuple[int, int], ...] = ()  # (offset, length) of pieces of the old inline data that follow `data`
    ids_floor: int = 0  # refuse operations with ids born up to this ballot time, from now on
    stamped: Callable[[bytes], bytes] | None = None  # makes `body` of the ballot of the round, if that is part of it
    frees: bool = False  # it is the way to give space back, so it needs no room, as a tombstone does not


Change = Callable[[bytes], Outcome]
"""(body, b"" if absent) -> Outcome. Raises NotFound or Conflict when the operation is refused by the state.
Pure and repeatable: it may run several times, also on a body that is out of date."""


class Operation(msgspec.Struct, frozen=True):
    change: Change
    id: bytes | None = None  # 16 bytes, the same for all retries of a client; None: nobody else will repeat it
    born: int | None = None  # as of `apply`


class OwnIds:
    """The ids that a process gives to operations which it alone retries."""

    def __init__(self, process: int) -> None:
        """process: 64 bits that no other has."""
        self._prefix = process.to_bytes(8, "big")
        self._count = 0
        self._open: set[bytes] = set()

    def begin(self) -> bytes:
        self._count += 1
        op = self._prefix + self._count.to_bytes(8, "big")
        self._open.add(op)
        return op

    def end(self, op: bytes) -> None:
        """It is never decided again, whatever has become of it."""
        self._open.discard(op)

    def has_ended(self, op: bytes) -> bool:
        return op.startswith(self._prefix) and op not in self._open


class Decision(msgspec.Struct, frozen=True):
    """`value` None: nothing to write, but the value read must be known to be chosen before `result` or
    `error` may be told. `keep_data`: the inline data of the value read goes into the new value, or what `joined`
    makes of both. `above`: nothing is decided yet, as the ballot has to be above this time."""

    value: Value | None
    result: bytes = b""
    error: NotFound | Conflict | None = None
    keep_data: bool = False
    unknown: bool = False
    above: int = 0
    kept: tuple[tuple[int, int], ...] = ()
    frees: bool = False

    @property
    def is_read(self) -> bool:
        """It is final and writes nothing: so it may be told of any value that is chosen."""
        return self.value is None and not self.unknown and not self.above

    def joined(self, old: bytes) -> bytes:
        """The new inline data, given the old."""
        assert self.value is not None
        if not self.kept:
            return old
        return b"".join((self.value.data, *(old[at : at + length] for at, length in self.kept)))


def apply(
    value: Value,
    change: Change,
    op: bytes,
    ballot: Ballot,
    first_accept: int | None,
    born: int | None = None,
    own: OwnIds | None = None,
) -> Decision:
    """Decide operation `op` on the highest accepted `value` under `ballot`. (What is written in one round is remembered
    as of `ballot`, which is above the one that it has. So the next ballot has to be above what is remembered.)

    first_accept: ballot time of the first accept this operation ever sent, or None if it sent none.
    born: ballot time at which the oldest id was made that the operation names; None: it names none.
    """
    time = ballot.time
    assert born is None or born < time, "the id was made before the round began"
    register = register_of(value.state)
    for record in register.ops:
        if record.op == op:
            return Decision(None, record.result)
    if register.ops and register.ops[-1].ballot_time >= time:
        return Decision(None, above=register.ops[-1].ballot_time)
    if first_accept is not None and register.ops_floor >= first_accept:
        return Decision(None, unknown=True)
    ids_floor = _ids_floor(register)
    if born is not None and born <= ids_floor:
        text = "this write took so long that what it had stored was given up; repeat it"
        return Decision(None, error=GivenUp(text, ids_floor))
    try:
        outcome = change(register.body)
    except (NotFound, Conflict) as refused:
        return Decision(None, error=refused.with_traceback(None))  # which leads to who keeps the decision: a cycle
    if outcome.body is None:
        return Decision(None, outcome.result)
    ops, floor = _pruned(register, OpRecord(op, time, outcome.result), own)
    body = outcome.stamped(ballot.pack()) if outcome.stamped is not None else outcome.body
    state = encode(Register(body, ops, floor, max(ids_floor, outcome.ids_floor)))
    new = Value(outcome.listing, state, outcome.data or b"")
    keep_data = outcome.data is None or bool(outcome.kept)
    return Decision(new, outcome.result, keep_data=keep_data, kept=outcome.kept, frees=outcome.frees)


def _ids_floor(register: Register) -> int:
    """A written register remembers an operation at least: without one it was forgotten, up to `ops_floor`."""
    if register.ops:
        return register.ids_floor
    return max(register.ids_floor, register.ops_floor - (limits.WRITE_TIME_MAX_MS << 16))


def floor_needed(register: Register) -> int:
    """The ballot time that a floor must reach before it stands for all that the register remembers and refuses."""
    newest = register.ops[-1].ballot_time if register.ops else 0
    return max(newest, register.ids_floor + (limits.WRITE_TIME_MAX_MS << 16)) if register.ids_floor else newest


def _pruned(register: Register, newest: OpRecord, own: OwnIds | None) -> tuple[tuple[OpRecord, ...], int]:
    if not register.ops:
        return (newest,), register.ops_floor
    horizon = newest.ballot_time - (limits.OPS_KEPT_MS << 16)
    ops = (*(r for r in register.ops if own is None or not own.has_ended(r.op)), newest)
    kept = tuple(r for r in ops[-limits.OPS_KEPT_MAX :] if r.ballot_time >= horizon)
    dropped = ops[: len(ops) - len(kept)]
    assert kept[-1] is newest, "ballots of one register rise"
    return kept, max([register.ops_floor, *(r.ballot_time for r in dropped)])


def body_of(value: Value) -> bytes:
    """The body of a value as read: b"" when absent or deleted."""
    return register_of(value.state).body
