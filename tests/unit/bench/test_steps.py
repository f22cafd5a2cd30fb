"""What the load asks, without anybody who answers."""

from __future__ import annotations

from collections import Counter
from itertools import islice

import msgspec
import pytest

from objstore.bench.connection import Answer
from objstore.bench.content import Content
from objstore.bench.model import Endpoint, Job, Phase
from objstore.bench.steps import Steps, key_of

NOW = "20260131T235959Z"
JOB = Job(
    Endpoint("x", "127.0.0.1", 9000, "key", "secret"), "bucket", "20000/", Phase("get", 20_000, 4, 1.0, 0.0), seed=7,
    process=0, connections=4, written=[3, 5], begin_s=1.0,  # a part of the seed
)  # fmt: skip


def steps(**phase: object) -> Steps:
    return Steps(msgspec.structs.replace(JOB, phase=msgspec.structs.replace(JOB.phase, **phase)), NOW)


def test_reads_are_of_all_objects_of_all_processes() -> None:
    found = steps()
    asked = Counter(request.key for _ in range(2000) if (request := found.next()))
    assert set(asked) == {key_of(p, n) for p, count in enumerate(JOB.written) for n in range(count)}
    assert min(asked.values()) > 2000 / 8 / 2


@pytest.mark.parametrize(("prepared", "keys"), [(1, 1), (0, 8), (99, 8)])
def test_no_more_objects_are_replaced_than_were_asked_for_and_none_is_added(prepared: int, keys: int) -> None:
    found = steps(operation="replace", prepared=prepared)
    asked = [request for _ in range(300) if (request := found.next())]
    assert len({request.key for request in asked}) == keys and found.written == 3
    assert all(request.head.startswith(b"PUT ") and request.size == 20_000 for request in asked)


def test_each_copy_has_a_new_key_that_no_list_comes_to() -> None:
    found = steps(operation="copy")
    asked = [request for _ in range(100) if (request := found.next())]
    assert len({request.key for request in asked}) == 100 and max(request.key for request in asked) < key_of(0, 0)
    assert all(b"\r\nx-amz-copy-source: /bucket/20000/0" in request.head for request in asked)


@pytest.mark.parametrize("operation", ["degraded", "repair"])
def test_degraded_ones_are_gets(operation: str) -> None:
    request = steps(operation=operation).next()
    assert request is not None and request.operation == "get" and request.head.startswith(b"GET /bucket/20000/")


@pytest.mark.parametrize(
    ("phase", "shared"),
    [({}, 5), ({"operation": "head"}, 5), ({"verify": True}, 0), ({"operation": "range"}, 0)],
)
def test_so_many_reads_are_shared_and_only_those_that_are_always_the_same(
    phase: dict[str, object], shared: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.bench.steps.REMEMBERED", 5)
    found = steps(**phase)
    asked = [found.next() for _ in range(500)]
    assert sum(times > 1 for times in Counter(map(id, asked)).values()) == shared


def test_first_reads_end_when_each_object_has_had_one() -> None:
    asked = islice(iter(steps(once=True).next, None), 10)
    assert sorted(request.key for request in asked) == [key_of(0, number) for number in range(3)]


def test_a_walk_reads_them_in_order() -> None:
    asked = islice(iter(steps(once=True, in_order=True).next, None), 10)
    assert [request.key for request in asked] == [key_of(0, number) for number in range(3)]


def test_a_range_lies_inside_of_its_object() -> None:
    found = steps(operation="range", range_size=500)
    for _ in range(200):
        request = found.next()
        assert request is not None and request.head.endswith(b"\r\n\r\n")
        line = next(line for line in request.head.split(b"\r\n") if line.startswith(b"Range:"))
        first, last = map(int, line.removeprefix(b"Range: bytes=").split(b"-"))
        assert 0 <= first and last == first + 499 < 20_000


def test_a_put_that_failed_is_asked_again_and_a_bound_is_kept() -> None:
    found = Steps(
        msgspec.structs.replace(JOB, objects=2, phase=msgspec.structs.replace(JOB.phase, operation="put")), NOW
    )
    one, two = found.next(), found.next()
    assert one is not None and two is not None and (one.number, two.number) == (3, 4) and found.next() is None
    found.give_up(one)
    assert found.written == 3  # nobody is to read it
    again = found.next()
    assert again is not None and again.number == 3 and found.next() is None
    assert found.written == 5


@pytest.mark.parametrize("operation", ["list", "folders"])
def test_an_empty_page_is_a_mismatch_unless_it_follows_the_last_key(operation: str) -> None:
    found, right = steps(operation=operation), 0
    for _ in range(100):
        request = found.next()
        assert request is not None
        found.take(request, Answer(200, body=bytearray(b"<ListBucketResult/>")))
        right += operation == "list" and request.key == key_of(1, 4)
    assert found.mismatches == 100 - right


def test_wrong_bytes_of_the_right_length_are_a_mismatch() -> None:
    found = steps(verify=True)
    for damage in (b"", b"!"):
        request = found.next()
        assert request is not None and request.sink is not None
        body = b"".join(Content(JOB.seed).pieces(request.key, 20_000))
        request.sink(memoryview(body[: len(body) - len(damage)] + damage))
        assert found.take(request, Answer(200, size=20_000)) == 20_000
    assert (found.verified, found.mismatches) == (2, 1)


@pytest.mark.parametrize("shift", [0, 1])
def test_a_range_from_another_place_is_a_mismatch(shift: int) -> None:
    found = steps(operation="range", range_size=500, verify=True)
    request = found.next()
    assert request is not None and request.sink is not None
    start = int(request.head.partition(b"bytes=")[2].partition(b"-")[0]) + shift
    request.sink(memoryview(b"".join(Content(JOB.seed).pieces(request.key, 20_001))[start : start + 500]))
    found.take(request, Answer(206, size=500))
    assert (found.verified, found.mismatches) == (1, shift)


def test_a_mixed_load_reads_what_nobody_else_uses() -> None:
    found = steps(operation="mixed")
    under_way: dict[int, str] = {}
    for turn in range(500):
        request = found.next()
        assert request is not None and request.number not in under_way
        under_way[request.number] = request.operation
        if turn % 3 == 0:
            found.take(request, Answer(200))
            del under_way[request.number]


def test_what_a_mixed_load_has_given_up_is_read_again() -> None:
    found, asked = steps(operation="mixed"), Counter[int]()
    for _ in range(20):
        request = found.next()
        assert request is not None
        asked[request.number] += request.operation in ("get", "head")
        found.give_up(request)
    assert max(asked.values()) > 1
