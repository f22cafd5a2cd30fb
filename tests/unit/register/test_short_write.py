"""A register is written in one round where a majority has promised it already: an absent one that was reserved
(INV-27), and one that the same process wrote last (INV-28)."""

from __future__ import annotations

import pytest

from objstore.model.clock import RESERVED as RESERVED_NUMBERS
from objstore.model.clock import ZERO, Ballot, BallotClock
from objstore.model.ids import NodeId
from objstore.model.records import ABSENT, OpRecord, Register, Value, decode, encode
from objstore.register import acceptor
from objstore.register.acceptor import EMPTY, AcceptorState
from objstore.register.change import Decision, Outcome, apply
from objstore.register.proposer import Done, Promised, Retry, ShortWrite, Target, forgotten
from objstore.register.written import Written
from objstore.wire.messages import RegAccept, RegAccepted, RegRefused, RegStale

NODES = tuple(map(NodeId, "ABCDE"))
TARGET = Target(b"key", 0, 2, (NODES,))
RESERVED, LATER = Ballot(9, 9), Ballot(12, 7)
NEW = Value(b"l", encode(Register(b"body")), b"d")


def new_round(decision: Decision, floor: Ballot = ZERO, met: list[Value] | None = None) -> ShortWrite:
    def decide(value: Value) -> Decision:
        if met is not None:
            met.append(value)
        return decision

    return ShortWrite(TARGET, Promised(RESERVED, forgotten(floor.pack())), decide)


def test_the_value_goes_to_all_owners_at_once_and_a_majority_is_enough() -> None:
    machine = new_round(Decision(NEW, b"result"))
    sends = machine.start()
    assert [send.node for send in sends] == list(NODES) and {send.payload for send in sends} == {b"d"}
    assert all(isinstance(send.request, RegAccept) and send.request.ballot == RESERVED for send in sends)
    for node in NODES[:3]:
        assert machine.outcome is None and machine.accept_sent
        machine.receive(node, RegAccepted(), b"")
    assert machine.outcome == Done(NEW, b"result")


def test_a_majority_that_refuses_ends_it() -> None:
    machine = new_round(Decision(NEW))
    machine.start()
    machine.receive(NODES[0], RegAccepted(), b"")
    for node in NODES[1:4]:
        assert machine.outcome is None
        machine.receive(node, RegRefused(LATER.pack()), b"")
    assert machine.outcome is Retry.CONTENDED and machine.highest == LATER and not machine.more()


def test_an_older_layout_ends_it() -> None:
    machine = new_round(Decision(NEW))
    machine.start()
    for node in NODES[:3]:
        machine.receive(node, RegStale(4), b"")
    assert machine.outcome is Retry.STALE


@pytest.mark.parametrize("decision", [Decision(None), Decision(NEW, keep_data=True)])
def test_what_writes_nothing_or_needs_data_that_are_not_at_hand_is_not_written_so(decision: Decision) -> None:
    machine = ShortWrite(TARGET, Promised(RESERVED, NEW._replace(data=b""), has_data=False), lambda _: decision)
    assert not machine.start() and machine.outcome is Retry.CONTENDED and not machine.accept_sent


@pytest.mark.parametrize(("kept", "data"), [((), b"older"), (((3, 2),), b"der")])
def test_data_that_are_at_hand_go_into_the_next_value(kept: tuple[tuple[int, int], ...], data: bytes) -> None:
    decision = Decision(NEW, keep_data=True, kept=kept)
    machine = ShortWrite(TARGET, Promised(RESERVED, NEW._replace(data=b"older")), lambda _: decision)
    assert {send.payload for send in machine.start()} == {data}
    for node in NODES[:3]:
        machine.receive(node, RegAccepted(), b"")
    assert machine.outcome == Done(NEW._replace(data=data), b"")


def test_what_may_have_been_forgotten_is_known_to_the_decision() -> None:
    met: list[Value] = []
    new_round(Decision(NEW), met=met).start()
    new_round(Decision(NEW), Ballot(5, 5), met).start()
    assert met[0] == ABSENT and decode(met[1].state, Register).ops_floor == 5


def test_the_next_write_is_later_than_the_first_one_was_made() -> None:
    """The first value may remember an operation that is younger than its ballot (that was reserved before). A tombstone
    of a ballot between the two would be forgotten up to that, and a repetition of the operation applied anew."""
    value = Value(b"l", encode(Register(b"body", (OpRecord(b"o" * 16, LATER.time, b""),))), b"")
    between = apply(value, lambda body: Outcome(b"", b""), b"p" * 16, Ballot(LATER.time - 1, 1), None)
    assert between == Decision(None, above=LATER.time)
    assert apply(value, lambda body: Outcome(b"", b""), b"p" * 16, Ballot(LATER.time + 1, 1), None).value is not None


def test_absent_registers_share_a_promise_and_others_do_not() -> None:
    low, high = Ballot(3, 3).pack(), Ballot(20, 3).pack()
    reserved = RESERVED.pack()
    assert acceptor.sharing(EMPTY, reserved).promised == reserved
    assert acceptor.sharing(AcceptorState(high, ZERO.pack()), reserved).promised == high
    assert acceptor.sharing(AcceptorState(low, low), reserved) == AcceptorState(low, low)
    shared = acceptor.sharing(EMPTY, reserved)
    assert not acceptor.prepare(shared, low)[1] and not acceptor.accept(shared, low)[1]
    assert acceptor.accept(shared, reserved)[1] and not acceptor.prepare(shared, reserved)[1]


# --- the next value ----------------------------------------------------------------------------------------------


def test_no_ballot_lies_between_one_and_the_next() -> None:
    ballots = BallotClock(7)
    ballot = ballots.next(3)
    following = ballot.following
    assert following is not None and int.from_bytes(following) - int.from_bytes(ballot) == 1
    assert following.time == ballot.time and following.is_of(ballots.proposer)
    assert not following.is_of(BallotClock(8).proposer) and following < ballots.next(3)


@pytest.mark.parametrize("first", [0, RESERVED_NUMBERS])
def test_numbers_are_used_up_before_they_are_those_of_something_else(first: int) -> None:
    proposer = BallotClock(7).proposer | first
    last = Ballot(3, proposer + RESERVED_NUMBERS - 1)
    assert last.following is None and Ballot(3, proposer + RESERVED_NUMBERS - 2).following == last


def test_the_next_value_takes_the_next_ballot_once() -> None:
    written, ballot = Written(), BallotClock(7).next(3)
    written.keep(TARGET, ballot, NEW)
    assert written.take(TARGET._replace(key=b"other")) is None
    assert written.take(TARGET) == Promised(Ballot(ballot.time, ballot.proposer + 1), NEW)
    assert written.take(TARGET) is None, "what failed may be with some acceptor"
    written.keep(TARGET, ballot, NEW)
    assert written.take(TARGET._replace(tag=3)) is None and written.take(TARGET) is None


def test_data_go_before_the_rest_and_are_then_said_to_be_missing() -> None:
    written, ballots = Written(4000), BallotClock(7)
    sizes = {b"bare": 0, b"old": 600, b"new": 600, b"replaced": 400}
    for key, size in (*sizes.items(), (b"replaced", 0)):
        written.keep(TARGET._replace(key=key), ballots.next(3), NEW._replace(data=bytes(size)))
    taken = [written.take(TARGET._replace(key=key)) for key in sizes]
    assert [(len(one.value.data), one.has_data) for one in taken if one] == [
        (0, True), (0, False), (600, True), (0, True)
    ]  # fmt: skip


def test_what_was_written_longest_ago_makes_room() -> None:
    written, ballots = Written(3000), BallotClock(7)
    a, b, c = (TARGET._replace(key=key) for key in (b"a", b"b", b"c"))
    for one in (a, b, a, c):
        written.keep(one, ballots.next(3), NEW._replace(state=bytes(900)))
    assert [written.take(one) is not None for one in (a, b, c)] == [True, False, True]
    for one in (a, b):  # nothing is counted that is not there
        written.keep(one, ballots.next(3), NEW._replace(state=bytes(900)))
    written.clear()
    for one in (a, b):
        written.keep(one, ballots.next(3), NEW._replace(state=bytes(900)))
    assert written.take(a) is not None and written.take(b) is not None
