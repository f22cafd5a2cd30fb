"""Changes that go as one leave what they would have left one after the other, and each is told its own (INV-38)."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import given
from hypothesis import strategies as st

from objstore.model.clock import Ballot
from objstore.model.errors import PreconditionFailed
from objstore.model.records import ABSENT, Value, register_of
from objstore.register.change import Change, Outcome, apply
from objstore.register.combining import BODIES_BYTES_MAX, Combined


def add(body: bytes) -> Outcome:
    return Outcome(b"%d" % len(body), body + b"x", b"listed %d" % len(body), b"data %d" % len(body))


def add_to_even(body: bytes) -> Outcome:
    if len(body) % 2:
        raise PreconditionFailed(str(len(body)))
    return add(body)


KINDS: dict[str, Change] = {
    "add": add,
    "add to even": add_to_even,
    "look": lambda body: Outcome(body),
    "delete": lambda body: Outcome(body, b""),
    "keep the data": lambda body: Outcome(b"", body + b"k", b"kept", None),
    "keep a piece": lambda body: Outcome(b"", body + b"p", b"piece", b"new", ((1, 5),)),
    "stamp": lambda body: Outcome(b"", body + b"?", b"stamped", stamped=lambda _: body + b"!"),
    "give ids up": lambda body: Outcome(b"", body, ids_floor=1 + len(body)),
}


def step(value: Value, change: Change, time: int) -> tuple[Value, object]:
    decision = apply(value, change, b"%d" % time, Ballot(time, 1), None)
    new = decision.value or value
    if decision.keep_data:
        new = new._replace(data=decision.joined(value.data))
    return new, decision.error or decision.result


def shown(value: Value, answers: Sequence[object]) -> object:
    register = register_of(value.state)
    return register.body, register.ids_floor, value.listing, value.data, list(map(repr, answers))


@given(st.lists(st.sampled_from(list(KINDS)), max_size=12))
def test_together_they_do_what_they_do_one_after_the_other(kinds: list[str]) -> None:
    alone, expected = ABSENT, []
    for time, kind in enumerate(kinds, 1):
        alone, answer = step(alone, KINDS[kind], time)
        expected.append(answer)
    value, told = ABSENT, list[object]()
    while len(told) < len(kinds):
        combined = Combined({number: KINDS[kinds[number]] for number in range(len(told), len(kinds))})
        value, result = step(value, combined, len(told) + 1)
        assert isinstance(result, bytes) and combined.answers(result), "one at least is done"
        told += combined.answers(result).values()
    assert shown(value, told) == shown(alone, expected)


def done_at_once(*kinds: str, body: bytes = b"") -> int:
    combined = Combined(dict(enumerate(KINDS[kind] for kind in kinds)))
    return len(combined.answers(combined(body).result))


def test_only_what_needs_the_old_value_or_the_round_goes_apart() -> None:
    assert done_at_once("add", "add to even", "look", "delete", "add") == 5
    for kind in ("keep the data", "keep a piece", "stamp", "give ids up"):
        assert done_at_once("add", kind) == done_at_once(kind, "add") == 1
        assert done_at_once("look", kind, "look") == 2


def test_of_a_large_body_few_changes_are_made_at_a_time() -> None:
    assert done_at_once(*["add"] * 9, body=bytes(BODIES_BYTES_MAX // 3)) == 3
    assert done_at_once("add", "add", body=bytes(2 * BODIES_BYTES_MAX)) == 1


def test_a_retry_tells_what_the_try_has_found_that_took_effect() -> None:
    combined = Combined({"one": add_to_even, "other": add})
    first = apply(ABSENT, combined, b"op", Ballot(1, 1), None).value
    rivals, _ = step(ABSENT, add, 2)
    assert first is not None and apply(rivals, combined, b"op", Ballot(3, 1), 1).value is not None
    found = apply(first, combined, b"op", Ballot(4, 1), 1)
    assert found.value is None and combined.answers(found.result) == {"one": b"0", "other": b"1"}
