"""What one process of the load counts, against a server that answers with given bytes."""

from __future__ import annotations

import asyncio
import time

import msgspec
import pytest

from objstore.bench import worker
from objstore.bench.content import Content
from objstore.bench.model import Done, Endpoint, Job, Phase, Tick
from objstore.bench.steps import Steps, key_of
from objstore.model.limits import MIB
from tests.unit.bench.test_connection import serving, waiting

SEED, SIZE = 7, 100
GOOD = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % SIZE + b"".join(Content(SEED).pieces(key_of(0, 0), SIZE))
PHASE = Phase("get", SIZE, 1, 60.0, 0.0, verify=True)


@pytest.fixture(autouse=True)
def ticks(monkeypatch: pytest.MonkeyPatch) -> list[Tick]:
    said: list[Tick] = []
    monkeypatch.setattr(worker, "say", said.append)
    monkeypatch.setattr(worker, "TICK_S", 0.02)
    return said


def load(phase: Phase, answers: list[tuple[float, bytes]]) -> Done:
    """`answers`: (not before so many seconds since the beginning, what is sent). The load ends with the last."""
    left = answers[::-1]
    running: list[worker.Load] = []

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while left and await reader.read(4096):
            at_s, raw = left.pop()
            await asyncio.sleep(running[0].job.begin_s + at_s - time.monotonic())
            if not left:
                running[0].end_early()
            writer.write(raw)

    async def run() -> Done:
        async with serving(talk) as (host, port):
            job = Job(Endpoint("x", host, port, "key", "secret"), "b", "", phase, SEED, 0, 1, [1], 0, time.monotonic())
            running.append(worker.Load(job))
            return await waiting(running[0].run)

    return asyncio.run(run())


@pytest.mark.parametrize("folded", [3, 1000])
def test_all_answers_are_counted_once(folded: int, ticks: list[Tick], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "FOLDED", folded)
    monkeypatch.setattr(worker, "TICK_S", 0.6)
    done = load(PHASE, [(0, GOOD)] * 4 + [(1.0, GOOD)] * 7)
    assert (done.ops, done.bytes, done.verified) == (11, 11 * SIZE, 11)
    assert sum(count for _, count in done.counts) == sum(count for _, count in done.first_counts) == 11
    assert (ticks[0].ops, ticks[0].bytes) == (4, 4 * SIZE) and sum(tick.ops for tick in ticks) == 11


def test_bytes_of_a_large_object_are_in_the_ticks_in_which_they_move(ticks: list[Tick]) -> None:
    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(4096)
        running.end_early()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (4 * MIB))
        for told in range(4):
            for _ in range(1000):
                if sum(tick.bytes for tick in ticks) < told * MIB:
                    await asyncio.sleep(0.01)
            writer.write(bytes(MIB))
        await writer.drain()

    async def run() -> Done:
        nonlocal running
        async with serving(talk) as (host, port):
            at, phase = Endpoint("x", host, port, "key", "secret"), Phase("get", 4 * MIB, 1, 60.0, 0.0)
            running = worker.Load(Job(at, "b", "", phase, SEED, 0, 1, [1], 0, time.monotonic()))
            return await waiting(running.run)

    running: worker.Load
    done = asyncio.run(run())
    assert done.bytes == sum(tick.bytes for tick in ticks) == 4 * MIB and max(tick.bytes for tick in ticks) < 2 * MIB


def test_who_gets_no_connection_says_why() -> None:
    job = Job(Endpoint("x", "127.0.0.1", 1, "key", "secret"), "b", "", Phase("get", 1, 1, 0.3, 0.0), SEED, 0, 1, [1])
    done = worker.Load(msgspec.structs.replace(job, begin_s=time.monotonic() + 0.5)).run()
    assert list(done.errors) == ["no connection (Connection refused)"]


def test_ticks_bear_the_times_at_which_they_were_due(ticks: list[Tick], monkeypatch: pytest.MonkeyPatch) -> None:
    """One that is a little late would count for the next second."""
    monkeypatch.setattr(worker, "TICK_S", 0.125)
    load(PHASE, [(0.6, GOOD)])
    *due, last = [tick.at_s for tick in ticks]
    assert due == [0.125 * number for number in range(1, len(ticks))] and last <= 0.125 * len(ticks)


def test_half_an_answer_times_out_and_is_no_part_of_what_is_verified(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "TIMEOUT_S", 0.5)
    done = load(PHASE, [(0, GOOD[:-10]), (0, GOOD)])
    assert (done.ops, done.retried, done.errors, done.verified, done.mismatches) == (1, 1, {}, 1, 0)
    assert done.longest_us >= 500_000


def test_what_times_out_after_the_end_is_not_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "TIMEOUT_S", 0.5)
    done = load(Phase("get", SIZE, 1, 0.4, 0.0), [(0, GOOD[:-10]), (0, GOOD)])
    assert (done.ops, done.retried, done.errors) == (0, 0, {"TimeoutError": 1})


def test_an_upload_whose_end_says_200_and_then_an_error_has_failed() -> None:
    bodies = (b"<UploadId>u</UploadId>", b"", b" <Error><Code>InternalError</Code></Error>")
    answers = [b'HTTP/1.1 200 OK\r\nEtag: "e"\r\nContent-Length: %d\r\n\r\n%b' % (len(body), body) for body in bodies]
    done = load(Phase("multipart", 0, 1, 60.0, 0.0), [(0, answer) for answer in answers])
    assert (done.ops, done.retried, done.errors) == (0, 0, {"200 InternalError": 1})


def test_a_copy_that_says_200_and_then_an_error_has_failed() -> None:
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 31\r\n\r\n<Error><Code>Bad</Code></Error>"
    done = load(Phase("copy", SIZE, 1, 60.0, 0.0), [(0, answer)])
    assert (done.ops, done.errors) == (0, {"200 Bad": 1})


@pytest.mark.parametrize("operation", ["get", "range", "list"])
def test_an_answer_that_is_something_else_is_a_mismatch_also_without_digests(operation: str) -> None:
    wrong = b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\n<Error/>"
    assert load(Phase(operation, SIZE, 1, 60.0, 0.0), [(0, wrong)]).mismatches == 1


def test_at_a_rate_what_never_began_is_counted_and_the_end_waits_for_no_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker, "TICK_S", 30.0)
    done = load(Phase("get", SIZE, 1, 60.0, 0.0, rate=1000), [(0.2, GOOD)])
    assert done.ops == 1 and done.overdue > 100 and done.seconds < 30


def test_no_round_asks_for_what_the_one_before_has_left_in_caches() -> None:
    def keys(begin_s: float) -> set[str]:
        job = Job(Endpoint("x", "host", 1, "key", "secret"), "b", "", PHASE, SEED, 0, 1, [100_000], 0, begin_s)
        steps = Steps(job, "20260131T235959Z")
        return {request.key for _ in range(20) if (request := steps.next())}

    assert len(keys(1.0) | keys(2.0)) == 40
