"""SealedKV: whatever rots in the store below, what is read is what was written, or the store is damaged for good."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from objstore.node import presence, sealed
from objstore.node.sealed import SealedKV
from objstore.ports import DamagedKV, Rows, Write
from tests.sim.kv import SimKV

TABLES = ("a", "b", "large", sealed.TABLE)
COUNTED = ("a", "b")


def filled() -> tuple[SimKV, dict[bytes, bytes]]:
    raw = SimKV(TABLES)
    rows = {bytes((65 + 2 * i, i)): bytes((i,)) * (i % 4) for i in range(9)}
    SealedKV(raw, COUNTED).commit([(table, key, value) for table in ("a", "large") for key, value in rows.items()])
    return raw, rows


def questions(rows: dict[bytes, bytes]) -> list[bytes]:
    """Keys that are there, and some between, before and behind them."""
    return sorted({*rows, *(bytes((at,)) for at in range(60, 90))})


@pytest.mark.long
def test_every_byte_of_every_row_may_rot() -> None:
    _, rows = filled()
    keys = questions(rows)
    noticed = 0
    for (table, key, at), mask in product(filled()[0].places(), (0x01, 0x80)):
        for asked in keys:
            raw, _ = filled()
            try:
                kv = SealedKV(raw, COUNTED)
                assert raw.flip(table, key, at, mask)
                assert kv.get("a", asked) == rows.get(asked)
                assert kv.get("large", asked) == rows.get(asked)
                found = kv.scan("a", asked, asked + b"\x7f", limit=3)
                wanted = [(one, rows[one]) for one in sorted(rows) if asked <= one < asked + b"\x7f"]
                assert found == wanted[:3]
            except DamagedKV:
                noticed += 1
        raw, _ = filled()
        raw.flip(table, key, at, mask)
        with pytest.raises(DamagedKV):
            SealedKV(raw, COUNTED).check(also=["large"])
    assert noticed > len(keys)


def test_rows_that_are_missing_or_old_are_noticed_at_start() -> None:
    for harm in ("gone", "old", "twice"):
        raw, rows = filled()
        kv = SealedKV(raw, COUNTED)
        kv.check()
        key = sorted(rows)[4]
        before = raw.get("a", key)
        kv.commit([("a", key, b"newer"), ("b", b"k", b"v")])
        kv.check()
        if harm == "gone":
            raw.commit([("a", key, None)])
        elif harm == "old":
            raw.commit([("a", key, before)])
        else:
            raw.commit([("a", b"A", raw.get("a", key))])
        with pytest.raises(DamagedKV):
            SealedKV(raw, COUNTED).check()


def test_a_row_in_the_place_of_another_is_not_believed() -> None:
    raw, rows = filled()
    kv = SealedKV(raw, COUNTED)
    one, other = sorted(rows)[:2]
    for table, key in (("a", other), ("b", one)):
        raw.commit([(table, key, raw.get("a", one))])
        with pytest.raises(DamagedKV):
            SealedKV(raw, COUNTED).get(table, key)
    assert kv.get("large", other) == rows[other]


def test_after_the_first_damage_nothing_is_answered_and_one_is_told_once() -> None:
    raw, rows = filled()
    told: list[str] = []
    kv = SealedKV(raw, COUNTED, on_damage=lambda damage: told.append(str(damage.strerror)))
    key, sound = sorted(rows)[:2]
    raw.flip("a", key, len(key))
    assert kv.get("a", sound) == rows[sound]
    for _ in range(2):
        with pytest.raises(DamagedKV, match="not what was written"):
            kv.get("a", key)
        with pytest.raises(DamagedKV):
            kv.get("large", sound)
        with pytest.raises(DamagedKV):
            kv.scan("b", b"")
        with pytest.raises(DamagedKV):
            kv.commit([("b", b"k", b"v")])
    assert len(told) == 1 and raw.get("b", b"k") is None


def test_a_commit_that_failed_changes_nothing() -> None:
    raw, _ = filled()
    kv = SealedKV(raw, COUNTED)
    raw.fail_commit = OSError(28, "full")
    with pytest.raises(OSError, match="full"):
        kv.commit([("a", b"k", b"v")])
    raw.fail_commit = None
    kv.commit([("a", b"l", b"v")])
    kv.check()
    SealedKV(raw, COUNTED).check()


class Watched(SimKV):
    """Tells what is looked for."""

    def __init__(self) -> None:
        super().__init__(TABLES)
        self.looks: list[bytes] = []

    def near(self, table: str, key: bytes) -> Rows:
        self.looks.append(key)
        return super().near(table, key)


def test_once_all_rows_were_seen_only_those_that_were_ever_there_are_looked_for() -> None:
    raw = Watched()
    SealedKV(raw, COUNTED).commit([("a", b"c", b"1"), ("a", b"z", b"2"), ("b", b"e", b"3"), ("b", b"z", b"4")])
    kv = SealedKV(raw, COUNTED)
    kv.check(remember=True)
    raw.looks.clear()
    kv.commit([("a", b"m", b"5"), ("large", b"d", b"6")])
    assert [kv.get("a", key) for key in (b"b", b"c", b"d", b"e", b"m", b"n")] == [None, b"1", None, None, b"5", None]
    assert raw.looks == [b"c", b"m"]
    assert (kv.get("b", b"e"), kv.get("large", b"d")) == (b"3", b"6")


def test_a_row_that_the_check_has_missed_is_not_taken_for_absent() -> None:
    raw, rows = filled()
    kv, key = SealedKV(raw, COUNTED), sorted(rows)[4]
    raw.commit([("a", key, None)])
    with pytest.raises(DamagedKV):
        kv.check(remember=True)
    with pytest.raises(DamagedKV):
        kv.get("a", key)


def test_few_absent_rows_are_looked_for_however_many_there_were_at_the_start(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(presence, "BYTES_MIN", 1)
    chance = Random(0)
    there = [chance.getrandbits(64) for _ in range(10_000)]
    seen = presence.Presence(there)
    assert not any(map(seen.lacks, there))
    assert sum(seen.lacks(chance.getrandbits(64)) for _ in range(10_000)) > 9_600


@pytest.mark.parametrize("ends_at", [b"b", b"n"])
def test_a_search_that_ends_between_other_rows_is_damage(ends_at: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """A key in a branch of the tree has rotted; the rows in its leaves are sound."""
    raw = SimKV(TABLES)
    kv, near = SealedKV(raw, COUNTED), raw.near
    kv.commit([("a", key, b"v") for key in (b"a", b"c", b"k", b"m", b"z")])
    monkeypatch.setattr(raw, "near", lambda table, key: near(table, ends_at))
    with pytest.raises(DamagedKV, match="astray"):
        kv.get("a", b"k")


def test_a_row_is_there_as_soon_as_the_store_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a scan would show it, and a later look would not."""
    raw = Watched()
    kv, commit, seen = SealedKV(raw, COUNTED), raw.commit, []
    kv.commit([("a", b"z", b"")])
    kv.check(remember=True)

    def slowly(writes: list[Write]) -> None:
        seen.append(kv.get("a", b"k"))
        commit(writes)
        seen.append(kv.get("a", b"k"))

    monkeypatch.setattr(raw, "commit", slowly)
    kv.commit([("a", b"k", b"new")])
    assert seen == [None, b"new"]


def test_what_lies_behind_all_rows_is_not_looked_for() -> None:
    raw = Watched()
    SealedKV(raw, COUNTED).commit([("a", b"k", b"old")])
    kv = SealedKV(raw, COUNTED)
    raw.looks.clear()
    assert kv.get("a", b"l") is None
    kv.commit([("a", b"m", b"new"), ("a", b"l", b"new")])
    assert not raw.looks
    assert [kv.get("a", key) for key in (b"k", b"l", b"m", b"n")] == [b"old", b"new", b"new", None]
    assert raw.looks == [b"k", b"l", b"m"]
    kv.check()


def test_no_key_is_too_high_to_be_found_after_a_start() -> None:
    raw, keys = SimKV(TABLES), [b"\xff" * length for length in (63, 64, 65, 511)]
    for key in keys:
        SealedKV(raw, COUNTED).commit([("a", key, b"v")])
        assert SealedKV(raw, COUNTED).get("a", key) == b"v"


WRITES = st.lists(
    st.tuples(st.sampled_from(TABLES[:3]), st.binary(min_size=1, max_size=2), st.none() | st.binary(max_size=3)),
    max_size=8,
)


@settings(max_examples=200, deadline=None)
@given(batches=st.lists(WRITES, max_size=6), seed=st.integers(0, 1000))
def test_it_is_a_store_like_any_other(batches: list[list[Write]], seed: int) -> None:
    raw, plain = SimKV(TABLES), SimKV(TABLES)
    kv, chance = SealedKV(raw, COUNTED), Random(seed)
    for batch in batches:
        for table, key, _ in batch:
            if chance.random() < 0.5:
                assert kv.get(table, key) == plain.get(table, key)
        kv.commit(batch)
        plain.commit(batch)
        if chance.random() < 0.5:
            kv = SealedKV(raw, COUNTED)
        kv.check(also=["large"], remember=chance.random() < 0.7)
    for table in TABLES[:3]:
        assert kv.scan(table, b"") == plain.scan(table, b"")
        assert kv.window(table, b"b", b"k", limit=2) == plain.window(table, b"b", b"k", limit=2)
        for key, value in plain.scan(table, b""):
            assert kv.get(table, key) == value
