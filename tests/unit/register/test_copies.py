"""A gateway tells what it has read before only while a majority vouches for it (INV-26)."""

from __future__ import annotations

from random import Random
from unittest.mock import patch

import pytest

from objstore.model.ids import NodeId
from objstore.model.records import Value
from objstore.node.changed import KEPT, Changed
from objstore.register.copies import COUNT_BITS, OLD_S, SWEPT, Copies
from objstore.wire.messages import RegChanged

A, B, C = map(NodeId, "ABC")
TAG = 4
KEY = b"key"
VALUE = Value(b"listing", b"state", b"data")


def vouched(copies: Copies, *nodes: tuple[NodeId, Changed]) -> Value | None:
    """As a read does it: what is told once all of them have answered."""
    copy = copies.find(KEY, TAG)
    for node, changed in nodes:
        since = copies.mark_of(node)
        copies.hear(node, since, RegChanged(changed.since(since)))
    return copy.value if copy is not None and copies.find(KEY, TAG) is copy else None


def test_a_copy_holds_until_one_of_its_acceptors_names_it() -> None:
    copies, a, b = Copies(), Changed(1), Changed(2)
    copies.keep(KEY, TAG, VALUE, {A: a.mark, B: b.mark})
    a.add(b"another")
    assert vouched(copies, (A, a), (B, b)) == VALUE
    b.add(KEY)
    assert vouched(copies, (A, a), (B, b)) is None
    assert copies.find(KEY, TAG) is None


def test_a_copy_moves_to_the_best_once_they_have_accepted_it() -> None:
    copies, a, b, c = Copies(), Changed(1), Changed(2), Changed(3)
    marks = {A: a.mark, B: b.mark}
    copies.keep(KEY, TAG, VALUE, marks, (B, C))
    before = copies.find(KEY, TAG)
    assert before is not None and before.nodes == (A, B)
    copies.add(KEY, marks, C, c.mark, (B, C))
    after = copies.find(KEY, TAG)
    assert after is not None and after.nodes == (B, C) and set(after.marks) == {B, C}
    assert after is not before, "a read that has asked A and B has not heard of C"
    a.add(KEY)
    assert vouched(copies, (A, a), (B, b), (C, c)) == VALUE
    c.add(KEY)
    assert vouched(copies, (B, b), (C, c)) is None


def test_who_accepted_before_the_copy_was_kept_counts_too() -> None:
    copies, a, b, c = Copies(), Changed(1), Changed(2), Changed(3)
    marks = {A: a.mark, B: b.mark}
    copies.add(KEY, marks, C, c.mark, (B, C))
    copies.keep(KEY, TAG, VALUE, marks, (B, C))
    copy = copies.find(KEY, TAG)
    assert copy is not None and copy.nodes == (B, C)


def test_nothing_rests_on_who_may_have_named_it_already_or_says_no_mark() -> None:
    copies, a, b, c = Copies(), Changed(1), Changed(2), Changed(3)
    marks = {A: a.mark, B: b.mark}
    copies.keep(KEY, TAG, VALUE, marks, (B, C))
    accepted_at = c.mark
    copies.keep(b"another", TAG, VALUE, {C: accepted_at})
    c.add(KEY)
    copies.hear(C, accepted_at, RegChanged(c.since(accepted_at)))
    copies.add(KEY, marks, C, accepted_at, (B, C))
    copies.add(KEY, marks, C, 0, (B, C))
    copy = copies.find(KEY, TAG)
    assert copy is not None and copy.nodes == (A, B)


def test_what_was_changed_before_it_was_read_does_not_matter() -> None:
    copies, a = Copies(), Changed(1)
    copies.keep(b"another", TAG, VALUE, {A: a.mark})
    a.add(KEY)
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert vouched(copies, (A, a)) == VALUE


def test_copies_are_of_one_layout() -> None:
    copies, a = Copies(), Changed(1)
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert copies.find(KEY, TAG + 2) is None
    copies.keep(KEY, TAG + 1, VALUE, {A: a.mark})
    assert copies.find(KEY, TAG + 1) is None, "while there are two sets of acceptors nothing is kept"


def test_what_has_no_mark_is_not_kept() -> None:
    copies, a = Copies(), Changed(1)
    copies.keep(KEY, TAG, VALUE, {A: a.mark, B: 0})
    assert copies.find(KEY, TAG) is None


@pytest.mark.parametrize("later_life", [0, 7])
def test_a_read_that_ends_after_its_acceptor_was_started_again_is_not_kept(later_life: int) -> None:
    """Whichever of the two lives has the higher marks: it may have read what the new one has lost."""
    copies, a, again = Copies(), Changed(3), Changed(later_life)
    copies.keep(b"another", TAG, VALUE, {A: again.mark})
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert copies.find(KEY, TAG) is None


def test_a_node_that_was_started_again_vouches_for_nothing() -> None:
    copies, a = Copies(), Changed(1)
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert vouched(copies, (A, Changed(2))) is None


@pytest.mark.parametrize("order", [1, -1])
def test_answers_that_overlap_drop_what_either_names_and_no_more(order: int) -> None:
    copies, a, answers = Copies(), Changed(1), []
    for key in (KEY, b"early", b"late"):
        copies.keep(key, TAG, VALUE, {A: a.mark})
    since = copies.mark_of(A)
    for key in (b"early", b"late"):
        a.add(key)
        answers.append(RegChanged(a.since(since)))
    for answer in answers[::order]:
        copies.hear(A, since, answer)
    assert not copies.find(b"early", TAG) and not copies.find(b"late", TAG)
    assert copies.find(KEY, TAG) and copies.mark_of(A) == a.mark


@pytest.mark.parametrize("life", [1, 2])
def test_an_answer_that_leaves_a_gap_or_is_of_another_life_proves_nothing(life: int) -> None:
    copies, a = Copies(), Changed(2)
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    copies.hear(A, Changed(life).mark + 1, RegChanged([]))
    assert copies.find(KEY, TAG) is None


def test_one_who_was_not_asked_for_long_has_forgotten_what_it_changed() -> None:
    changed = Changed(1)
    begin = changed.mark
    for number in range(3 * KEPT):
        changed.add(b"%d" % number)
    assert changed.since(begin) is None
    assert changed.since(changed.mark - 2) == [b"%d" % (3 * KEPT - 2), b"%d" % (3 * KEPT - 1)]
    assert changed.since(changed.mark) == []
    assert changed.since(changed.mark + 1) is None
    changed.forget()
    assert changed.since(changed.mark - 1) is None


def test_a_count_that_runs_over_makes_copies_useless_and_not_wrong() -> None:
    copies, a = Copies(), Changed(1)
    a.mark = (2 << COUNT_BITS) - 1
    copies.keep(b"another", TAG, VALUE, {A: a.mark})
    a.add(b"x")
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert copies.find(KEY, TAG) is None


def test_copies_take_no_more_room_than_they_may() -> None:
    copies, a = Copies(bytes_max=100_000), Changed(1)
    for number in range(1000):
        copies.keep(b"%d" % number, TAG, VALUE._replace(data=bytes(1000)), {A: a.mark})
    kept = [number for number in range(1000) if copies.find(b"%d" % number, TAG)]
    assert 40 < len(kept) < 60 and kept[-1] > 900 > kept[0]


def test_who_reads_more_than_there_is_room_for_finds_some_of_it() -> None:
    copies, a = Copies(bytes_max=200_000), Changed(1)
    found = 0
    for number in [*range(200)] * 20:  # twice as many as there is room for, one after the other
        if copies.find(b"%d" % number, TAG):
            found += 1
        else:
            copies.keep(b"%d" % number, TAG, VALUE._replace(data=bytes(1000)), {A: a.mark})
    assert found > 0.35 * 20 * 200


def test_what_is_read_gets_in_at_once_in_place_of_what_was_written() -> None:
    copies, a, value = Copies(bytes_max=200_000), Changed(1), VALUE._replace(data=bytes(1000))
    for number in range(1000):
        copies.keep(b"w%03d" % number, TAG, value, {A: a.mark}, is_written=True)
    read = [b"r%03d" % number for number in range(100)]
    for key in read:
        copies.keep(key, TAG, value, {A: a.mark})
    assert all(copies.find(key, TAG) for key in read)


@pytest.mark.parametrize(
    ("was_written", "is_written", "now", "all_get_in"),
    [
        (False, False, OLD_S, True),
        (True, True, OLD_S, True),
        (False, True, OLD_S, False),
        (False, False, OLD_S - 1, False),
        (True, True, OLD_S - 1, False),
    ],
)
def test_old_copies_make_room_for_their_like(was_written: bool, is_written: bool, now: float, all_get_in: bool) -> None:
    copies, a, value = Copies(bytes_max=200_000), Changed(1), VALUE._replace(data=bytes(1000))
    for number in range(200):
        copies.keep(b"a%03d" % number, TAG, value, {A: a.mark}, is_written=was_written)
    later = [b"b%03d" % number for number in range(100)]
    for key in later:
        copies.keep(key, TAG, value, {A: a.mark}, is_written=is_written, now=now)
    assert all(copies.find(key, TAG) for key in later) == all_get_in


def test_what_is_read_ahead_always_gets_in_and_leaves_room_for_others() -> None:
    copies, a, value = Copies(bytes_max=200_000), Changed(1), VALUE._replace(data=bytes(1000))
    read, ahead = ([b"%c%03d" % (kind, number) for number in range(count)] for kind, count in ((1, 116), (2, 200)))
    for key in read:
        copies.keep(key, TAG, value, {A: a.mark})
    for at, key in enumerate(ahead):
        copies.keep(key, TAG, value, {A: a.mark}, is_ahead=True)
        assert copies.find(ahead[max(0, at - 25)], TAG)
    assert all(copies.find(key, TAG) for key in read[-50:])
    assert sum(bool(copies.find(key, TAG)) for key in read + ahead) < 120


def test_what_rested_on_a_lost_acceptor_stays_void_when_he_is_followed_again() -> None:
    copies, a, b, c = Copies(), Changed(1), Changed(2), Changed(3)
    marks = {A: a.mark, B: b.mark}
    copies.keep(b"before", TAG, VALUE, {B: b.mark})
    copies.keep(KEY, TAG, VALUE, marks, (B, C))
    copies.forget(A)
    copies.add(KEY, marks, C, c.mark, (B, C))
    assert copies.find(KEY, TAG) is None and copies.find(b"before", TAG)


def test_a_void_copy_is_replaced_by_the_same_read_anew() -> None:
    copies, a = Copies(), Changed(1)
    for key in (KEY, *(b"%d" % number for number in range(4 * SWEPT))):
        copies.keep(key, TAG, VALUE, {A: a.mark})
    copies.forget(A)
    copies.keep(KEY, TAG, VALUE, {A: a.mark})
    assert vouched(copies, (A, a)) == VALUE and copies.find(b"0", TAG) is None


def test_void_copies_give_their_room_back_a_few_at_a_time() -> None:
    copies, a, b, value = Copies(bytes_max=1_750_000), Changed(1), Changed(2), VALUE._replace(data=bytes(1000))
    for number in range(1000):
        copies.keep(b"%04d" % number, TAG, value, {A: a.mark} if number % 2 else {B: b.mark})
    with patch.object(copies, "drop", wraps=copies.drop) as drop:
        copies.forget(A)
        for number in range(1000, 1500):
            copies.keep(b"%04d" % number, TAG, value, {B: b.mark})
            assert drop.call_count <= SWEPT
            drop.reset_mock()
    assert all(copies.find(b"%04d" % number, TAG) for number in (*range(0, 1000, 2), *range(1000, 1500)))


def test_at_every_moment_copies_are_what_the_acceptors_hold() -> None:
    """Three acceptors of one register that change it at any time, answers that wait as long as they like."""
    for seed in range(300):
        random = Random(seed)
        nodes = {A: Changed(1), B: Changed(2), C: Changed(3)}
        held = dict.fromkeys(nodes, 0)
        copies = Copies()
        answers: list[tuple[NodeId, int, RegChanged]] = []
        for _ in range(200):
            node = random.choice((A, B, C))
            match random.randrange(7):
                case 0:
                    held[node] += 1
                    nodes[node].add(KEY)
                case 1:
                    nodes[node].add(b"another")
                case 2:
                    value = Value(b"", b"%d" % held[node], b"")
                    copies.keep(KEY, TAG, value, {node: nodes[node].mark})
                case 3:
                    since = copies.mark_of(node)
                    answers.append((node, since, RegChanged(nodes[node].since(since))))
                case 4 if answers:
                    copies.hear(*answers.pop(random.randrange(len(answers))))
                case 5 if (copy := copies.find(KEY, TAG)) is not None:
                    (holder,) = copy.nodes
                    since = copies.mark_of(holder)
                    copies.hear(holder, since, RegChanged(nodes[holder].since(since)))
                    if copies.find(KEY, TAG) is copy:
                        assert copy.value.state == b"%d" % held[holder], f"seed {seed}"
                case 6 if not random.randrange(4):
                    copies.forget(node)
