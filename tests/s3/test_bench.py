"""The load of `objstore bench` against a gateway: it counts what happened, sees wrong bytes, leaves nothing behind."""

from __future__ import annotations

import asyncio
import dataclasses
import math
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from typing import Any
from unittest.mock import AsyncMock, Mock
from urllib.parse import quote, urlsplit

import boto3
import msgspec
import pytest
from botocore.config import Config

from gateway.s3.bodies import parse_create_bucket
from objstore.bench.exchanges import PART_BYTES
from objstore.bench.model import OPERATIONS, TICK_S, Endpoint, Measured, Phase, Tick
from objstore.bench.processes import Broken, Workers, with_children
from objstore.bench.rebuild import Rebuilt, _Seen, measure_repair
from objstore.bench.report import notes
from objstore.bench.session import Ended, Happening, Session
from objstore.cli.main import main
from objstore.model.errors import InsufficientStorage, InvalidPart, InvalidRequest, Unavailable
from tests.s3 import sessions
from tests.s3.local_gateway import ACCESS_KEY, REGION, SECRET_KEY, SETTINGS, local_gateway
from tests.s3.memory_engine import MemoryEngine

PHASE = Phase("put", 20_000, 4, 0.4, 0.1, verify=True)


@pytest.fixture(autouse=True)
def _few_objects(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.bench.session.FILL_BYTES", 2 << 20)


@pytest.fixture
def engine() -> MemoryEngine:
    return MemoryEngine()


@pytest.fixture
def url(engine: MemoryEngine) -> Iterator[str]:
    with local_gateway(engine) as gateway:
        yield gateway.url


def endpoint(url: str) -> Endpoint:
    where = urlsplit(url)
    return Endpoint("here", where.hostname or "", where.port or 0, ACCESS_KEY, SECRET_KEY, REGION)


def buckets(url: str) -> list[str]:
    client = boto3.client(
        "s3", endpoint_url=url, aws_access_key_id=ACCESS_KEY, aws_secret_access_key=SECRET_KEY, region_name=REGION,
        config=Config(s3={"addressing_style": "path"}),
    )  # fmt: skip
    return [one["Name"] for one in client.list_buckets()["Buckets"]]


def test_every_operation_is_measured_and_nothing_is_left(engine: MemoryEngine, url: str) -> None:
    async def run() -> list[Measured]:
        found = []
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            for name in (one for one in OPERATIONS if one not in ("multipart", "degraded", "repair")):
                phase = msgspec.structs.replace(PHASE, operation=name)
                happenings = [Happening(0.1, happen, "happen")] if name == "get" else []
                found.append(await session.measure(phase, lambda *_: None, happenings))
        return found

    async def happen() -> str:
        return "something happened"

    found = asyncio.run(run())
    for one in found:
        assert one.ops > 0 and not one.errors and not one.mismatches, one
        assert one.latency.p50 <= one.latency.p99 <= one.latency.longest
    by_name = {one.phase.operation: one for one in found}
    put, get, part = by_name["put"], by_name["get"], by_name["range"]
    assert put.bytes == put.ops * 20_000 and get.bytes == get.ops * 20_000 and part.bytes == part.ops * 2_500
    assert get.verified >= get.ops and [mark.text for mark in get.marks] == ["something happened"]
    assert by_name["copy"].bytes == by_name["copy"].ops * 20_000
    assert by_name["list"].keys > 0 and by_name["folders"].keys >= by_name["folders"].ops
    assert buckets(url) == [] and engine.stored == {}


def test_fewer_objects_than_processes_are_written_and_no_more(engine: MemoryEngine, url: str) -> None:
    async def run() -> list[int]:
        counts = []
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            for wanted in (1, 4, 5, 5):
                async with asyncio.timeout(20):
                    await session.fill(Phase("get", 10, 4, 0.1, 0.0, prepared=wanted), lambda *_: None)
                counts.append(len((await engine.list_objects(session.bucket)).keys))
        return counts

    assert asyncio.run(run()) == [1, 4, 5, 5]


def test_as_many_objects_are_deleted_as_were_asked_for_also_by_fewer_processes(url: str) -> None:
    async def run() -> Measured:
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            await session.measure(Phase("put", 10, 2, 60.0, 0.0, objects=4), lambda *_: None)
            return await session.measure(Phase("delete", 10, 1, 60.0, 0.0, prepared=20), lambda *_: None)

    found = asyncio.run(run())
    assert found.ops == 20 and "20 objects were gone after" in "".join(notes(found))


def test_a_phase_counts_though_what_it_has_left_can_be_removed_only_later(
    engine: MemoryEngine, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As when the gateway was killed in it."""

    async def run() -> list[Measured]:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            with monkeypatch.context() as meanwhile:
                meanwhile.setattr(session, "_ask", AsyncMock(side_effect=Unavailable("gone")))
                deletes = await session.measure(Phase("delete", 10, 1, 60.0, 0.0, prepared=4), lambda *_: None)
            return [deletes, await session.measure(Phase("get", 10, 1, 0.1, 0.0, prepared=4), lambda *_: None)]

    assert all(one.ops and not one.errors for one in asyncio.run(run()))


def test_the_bucket_is_named_that_a_dead_server_keeps(engine: MemoryEngine) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            with local_gateway(engine) as gateway:
                await stack.enter_async_context(Session(endpoint(gateway.url), Workers(0), 0))

    with pytest.raises(Unavailable, match=r"bucket objstore-bench-\w+ is left: .* does not answer"):
        asyncio.run(run())


def test_objects_to_read_are_written_in_spite_of_some_errors_and_given_up_where_there_are_only_those(
    engine: MemoryEngine, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    put, refusals = engine.put_object, list(range(12))

    async def failing(*given: Any, **more: Any) -> Any:
        if refusals:
            refusals.pop()
            raise InsufficientStorage("it is full")
        return await put(*given, **more)

    async def run() -> None:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            await session.fill(Phase("get", 10, 4, 0.1, 0.0, prepared=3), lambda *_: None)
            assert len((await engine.list_objects(session.bucket)).keys) == 3 and not refusals
            refusals.extend(range(100_000))
            monkeypatch.setattr("objstore.bench.session.FILL_PATIENCE_S", 0.0)
            with pytest.raises(Unavailable, match=r"does not take the objects to read: .*507"):
                await session.fill(Phase("get", 10, 4, 0.1, 0.0, prepared=5), lambda *_: None)

    monkeypatch.setattr(engine, "put_object", failing)
    asyncio.run(run())


def test_no_operation_is_counted_without_all_of_its_time(
    engine: MemoryEngine, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Those of one connection follow each other, so they fit into the phase; also if one outlasts the warm-up."""
    put = engine.put_object

    async def slow(*given: Any, **more: Any) -> Any:
        await asyncio.sleep(0.3)
        return await put(*given, **more)

    async def run() -> Measured:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            return await session.measure(Phase("put", 10, 1, 0.4, 0.2), lambda *_: None)

    monkeypatch.setattr(engine, "put_object", slow)
    found = asyncio.run(run())
    assert 0 < found.ops * found.latency.mean / 1000 <= found.seconds


@pytest.mark.parametrize("warmup_s", [0.0, 60.0])
def test_wrong_bytes_are_seen_also_in_a_warm_up_that_is_ended(engine: MemoryEngine, url: str, warmup_s: float) -> None:
    async def run() -> Measured:
        phase = msgspec.structs.replace(PHASE, size=200_000)
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            await session.measure(phase, lambda *_: None)
            for blob, data in engine.stored.items():
                engine.stored[blob] = data[:-1] + bytes([data[-1] ^ 1])
            gets = msgspec.structs.replace(phase, operation="get", warmup_s=warmup_s)
            await session.fill(gets, lambda *_: None)
            return await session.measure(gets, lambda *_: session.end_early())

    found = asyncio.run(run())
    assert found.ops > 0 and 0 < found.mismatches <= found.verified


def test_a_phase_that_is_ended_early_says_what_it_has_measured_and_nothing_follows(url: str) -> None:
    async def run() -> Measured:
        phase = msgspec.structs.replace(PHASE, seconds=60.0, warmup_s=0.0)
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            found = await session.measure(phase, lambda *_: session.end_early())
            with pytest.raises(Ended):
                await session.measure(phase, lambda *_: None)
            with pytest.raises(Ended):  # nor is anything written for it
                await session.measure(Phase("get", 10, 1, 1.0, 0.0), Mock(side_effect=AssertionError))
        return found

    found = asyncio.run(run())
    assert found.early and found.ops > 0 and found.seconds < 60
    assert buckets(url) == []


def test_a_phase_that_is_broken_off_leaves_no_load_behind(engine: MemoryEngine, url: str) -> None:
    async def run() -> None:
        phase = msgspec.structs.replace(PHASE, seconds=60.0, warmup_s=0.0)
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            task = asyncio.current_task()
            assert task is not None
            await session.measure(phase, lambda *_: task.cancel())

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(run())
    assert buckets(url) == [] and engine.stored == {}


def test_what_was_begun_in_a_phase_is_marked_and_so_is_what_came_too_late(url: str) -> None:
    async def run() -> Measured:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            both = asyncio.Barrier(2)

            async def slow() -> str:
                await both.wait()
                session.end_phase()
                await asyncio.sleep(1.0)
                return "done"

            happenings = [Happening(at_s, slow, "kill n1") for at_s in (0.1, 0.1, 50.0)]
            return await session.measure(Phase("put", 10, 1, 60.0, 0.0), lambda *_: None, happenings)

    assert [mark.text for mark in asyncio.run(run()).marks] == ["done", "done", "the phase ended before: kill n1"]


@pytest.mark.parametrize("is_at_work", [True, False])
def test_a_process_of_the_load_that_dies_is_named_and_nothing_is_left(is_at_work: bool, url: str) -> None:
    async def run() -> None:
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            victim = workers._processes[1]

            def kill(*_: object) -> None:
                with suppress(ProcessLookupError):
                    victim.kill()

            if not is_at_work:
                kill()
                await victim.wait()
            await session.measure(Phase("put", 10, 2, 60.0, 0.0), kill)

    with pytest.raises(Broken, match="has ended"):
        asyncio.run(run())
    assert buckets(url) == []


def test_operations_at_a_rate_begin_when_they_are_due(url: str) -> None:
    async def run() -> Measured:
        phase = msgspec.structs.replace(PHASE, operation="head", rate=40.0, seconds=1.0)
        async with Workers(2) as workers, Session(endpoint(url), workers, 2) as session:
            return await session.measure(phase, lambda *_: None)

    found = asyncio.run(run())
    assert 0 < found.ops < 100 and not found.errors  # as fast as it can it makes thousands


@pytest.mark.long
def test_the_speed_of_repair_is_what_the_cluster_says_and_gets_count_from_before_it_says_so(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each tick is given a latency that tells when it came."""
    said: list[Rebuilt] = []
    ticked, add_gets, latency_us = asyncio.Event(), _Seen.add_gets, 100

    def marked(seen: _Seen, phase: Phase, at_s: float, tick: Tick) -> None:
        add_gets(seen, phase, at_s, Tick(at_s, 1, 0, 0, [(latency_us, 1)], latency_us, latency_us))
        if tick.latency.count:
            ticked.set()

    async def go_on(with_us: int) -> None:
        nonlocal latency_us
        latency_us = with_us
        ticked.clear()
        await asyncio.wait_for(ticked.wait(), 30)

    async def harm() -> str:
        await go_on(100)
        started_ms = math.ceil(time.time() * 1000)
        await go_on(50)
        await go_on(10)
        seconds = time.time() - started_ms / 1000
        await asyncio.sleep(2 * TICK_S)
        await go_on(100)
        said.extend(Rebuilt("working", n, n << 20) for n in range(4))
        said.append(Rebuilt("done", 5, 5 << 20, seconds, "full redundancy", started_ms))
        return "n8 killed"

    async def look() -> Rebuilt:
        return said.pop(0) if said[1:] else said[0]

    async def run() -> Measured:
        phase = msgspec.structs.replace(PHASE, operation="repair", rate=100.0)
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            return await measure_repair(session, phase, lambda *_: None, harm, look)

    monkeypatch.setattr(_Seen, "add_gets", marked)
    found = asyncio.run(run())
    assert (found.ops, found.bytes, found.seconds) == (5, 5 << 20, said[0].seconds)
    assert sum(one.bytes for one in found.series) == 5 << 20
    assert [mark.text for mark in found.marks] == ["n8 killed", "repair begins", "full redundancy"]
    assert found.before is not None and found.before.p50 > 0 and found.latency.p999 == 0.05
    assert "GETs beside it" in "\n".join(notes(found)) and buckets(url) == []


def test_no_node_is_ended_for_a_bench_that_was(url: str) -> None:
    harm = AsyncMock(side_effect=AssertionError)

    async def run() -> Measured:
        phase = msgspec.structs.replace(PHASE, operation="repair", rate=100.0, seconds=60.0, warmup_s=0.0)
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            await session.fill(phase, lambda *_: None)
            return await measure_repair(session, phase, lambda *_: session.end_early(), harm, harm)

    assert asyncio.run(run()).early


def test_an_endpoint_that_refuses_is_said_so(url: str) -> None:
    async def run() -> None:
        wrong = msgspec.structs.replace(endpoint(url), secret="not it")
        async with Workers(1) as workers, Session(wrong, workers, 1):
            pass

    with pytest.raises(InvalidRequest, match="SignatureDoesNotMatch"):
        asyncio.run(run())


@pytest.mark.long
def test_the_command(url: str, tmp_path, capsys: pytest.CaptureFixture[str]) -> None:  # type: ignore[no-untyped-def]
    with_keys = url.replace("://", f"://{ACCESS_KEY}:{quote(SECRET_KEY, safe='')}@")
    load = ["--operations", "put,get", "--size", "32KiB", "--concurrency", "2", "--duration", "0.3s", "--warmup", "0",
            "--processes", "1"]  # fmt: skip
    path = tmp_path / "result.json"
    assert main(["bench", "run", with_keys, *load, "--verify", "--output", str(path)]) == 0
    shown = capsys.readouterr().out
    assert "0 mismatches" in shown and SECRET_KEY not in shown + path.read_text()
    assert main(["bench", "report", str(path)]) == 0
    assert capsys.readouterr().out == shown
    assert main(["bench", "compare", with_keys, with_keys, *load, "--rounds", "2", "--output", str(path)]) == 0
    assert "A/B" in (shown := capsys.readouterr().out)
    assert main(["bench", "report", str(path)]) == 0
    assert capsys.readouterr().out.endswith(shown)
    assert buckets(url) == []


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["run", "http://127.0.0.1:1"], "ACCESS_KEY:SECRET@"),
        (["run", "http://a:b@127.0.0.1:1", "--header", "close"], "NAME: VALUE"),
        (["run", "http://a:b@127.0.0.1:1", "--header", "X-Amz-Acl: private"], "signed"),
        (["run", "http://a:b@127.0.0.1:1", "--operations", "frob"], "no 'frob'"),
        (["run", "http://a:b@127.0.0.1:1", "--size", "big"], "sizes such as"),
        (["run", "http://a:b@127.0.0.1:1", "--kill", "n1@3"], "data folder"),
        (["run", "http://a:b@127.0.0.1:1", "--operations", "repair"], "data folder"),
        (["compare", *["http://a:b@127.0.0.1:1"] * 2, "--operations", "degraded"], "objstore bench run"),
        (["run", "http://a:b@127.0.0.1:1", "--rate", "-1"], "below 0"),
        (["run", "http://a:b@127.0.0.1:1", "--rate", "inf"], "above"),
        (["run", "http://a:b@127.0.0.1:1", "--server", "("], "no regular expression"),
        (["run", "a:hush@127.0.0.1:1"], "ACCESS_KEY:SECRET@"),
        (["run", "http://a:hush[@127.0.0.1:1"], "percent-encoded"),
        (["run", "http://a:hush@127.0.0.1:9o"], "HOST:PORT"),
        (["run", "http://a:hush@a..b:1"], "HOST:PORT"),
        (["run", "http://a:hush@127.0.0.1:1/mine"], "a bucket of its own"),
        (["run", "http://a:b@127.0.0.1:1", "--picture", "x.gif"], ".svg"),
        (["run", "http://a:b@127.0.0.1:1", "--server", "^no such server$"], "no process"),
        (["run", "http://a:b@127.0.0.1:1", "--output", "nowhere/x.json"], "cannot be written"),
        (["compare", *["http://a:b@127.0.0.1:1"] * 2, "--rounds", "0"], "above 0"),
        (["report", os.devnull], "nothing in it"),
        (["report", "pyproject.toml"], "not the result of a bench"),
    ],
)  # fmt: skip
def test_bad_input_is_said_what_to_do_about(words: list[str], said: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["bench", *words]) == 2
    shown = capsys.readouterr().err
    assert said in shown and "hush" not in shown


def failing(engine: MemoryEngine, monkeypatch: pytest.MonkeyPatch, name: str, error: Exception, times: int) -> None:
    works, left = getattr(engine, name), list(range(times))

    async def instead(*given: Any, **more: Any) -> Any:
        if left:
            left.pop()
            raise error
        return await works(*given, **more)

    monkeypatch.setattr(engine, name, instead)


@pytest.mark.parametrize("refusals", [1, 9])
def test_a_bucket_is_removed_in_spite_of_a_refusal_and_figures_are_shown_though_it_is_not(
    engine: MemoryEngine, url: str, refusals: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("objstore.bench.session.PAUSES_S", (0.0, 0.0))
    failing(engine, monkeypatch, "delete_bucket", Unavailable("busy"), refusals)
    with_keys = url.replace("//", f"//{ACCESS_KEY}:{quote(SECRET_KEY, safe='')}@")
    code = main(["bench", "run", with_keys, "--operations", "put", "--duration", "0.1s", "--warmup", "0s"])
    shown = capsys.readouterr()
    assert "op/s" in shown.out
    assert (code, len(buckets(url)), "is left" in shown.err) == ((0, 0, False) if refusals == 1 else (4, 1, True))


def test_a_comparison_is_shown_though_a_server_goes_on_listing_what_was_deleted(
    url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("objstore.bench.session.PAUSES_S", (0.0, 0.0))
    monkeypatch.setattr("gateway.handlers.objects._delete_all", AsyncMock(return_value=[]))
    with_keys = url.replace("//", f"//{ACCESS_KEY}:{quote(SECRET_KEY, safe='')}@")
    load = ["--operations", "put", "--duration", "0.1s", "--warmup", "0s", "--rounds", "1"]
    assert main(["bench", "compare", with_keys, with_keys, *load]) == 4
    shown = capsys.readouterr()
    assert "A/B" in shown.out and "is listed though deleted" in shown.err


@pytest.mark.parametrize(("region", "named"), [("us-east-1", ""), ("eu-west-1", "eu-west-1")])
def test_the_bucket_is_made_in_the_region_as_s3_wants_it(
    engine: MemoryEngine, region: str, named: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.handlers.buckets.parse_create_bucket", parse := Mock(wraps=parse_create_bucket))

    async def run(where: Endpoint) -> None:
        async with Workers(1) as workers, Session(where, workers, 1):
            pass

    with local_gateway(engine, dataclasses.replace(SETTINGS, region=region)) as gateway:
        asyncio.run(run(msgspec.structs.replace(endpoint(gateway.url), region=region)))
    assert parse_create_bucket(*parse.call_args.args).location == named


def test_errors_of_the_warm_up_count_and_a_comparison_shows_them(
    engine: MemoryEngine, url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    failing(engine, monkeypatch, "put_object", InvalidRequest("no"), 1)
    with_keys = url.replace("//", f"//{ACCESS_KEY}:{quote(SECRET_KEY, safe='')}@")
    load = ["--operations", "put", "--duration", "0.1s", "--warmup", "0.5s", "--rounds", "1"]
    assert main(["bench", "compare", with_keys, with_keys, *load]) == 1
    assert re.search(r"A, put 4KiB, 16 connections: 1 x 400 \w+ \(in the warm-up\)\n", capsys.readouterr().out)


def test_nobody_there(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["bench", "run", "http://a:b@127.0.0.1:1"]) == 4
    assert "does not answer" in capsys.readouterr().err


@pytest.mark.skipif(sys.platform != "linux", reason="/proc is a thing of Linux")
def test_what_a_process_started_counts_as_its_own() -> None:
    script = "import subprocess, sys; subprocess.run([sys.executable, '-c', 'print(1, flush=True); input()'])"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdin is not None and parent.stdout is not None
        parent.stdout.readline()
        first, *others = with_children([parent.pid])
        assert first == parent.pid and len(others) == 1
        assert {first, *others} < set(with_children([os.getpid()]))
        parent.stdin.write(b"\n")
        parent.stdin.close()


@pytest.mark.parametrize("size", [0, PART_BYTES + 5])
def test_what_was_uploaded_in_parts_is_read_by_the_next_phase(engine: MemoryEngine, url: str, size: int) -> None:
    async def run() -> None:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            up = await session.measure(Phase("multipart", size, 2, 60.0, 0.0, objects=2), lambda *_: None)
            assert (up.ops, up.bytes, up.errors) == (2, 2 * size, {})
            assert (await engine.head_object(session.bucket, f"{size}/00/0000000/01")).etag.endswith(
                "-2" if size else "-1"
            )
            down = await session.measure(Phase("get", size, 1, 0.4, 0.0, verify=True, prepared=2), lambda *_: None)
            assert down.verified and not down.mismatches and not down.errors

    asyncio.run(run())


def test_uploads_that_failed_are_counted_and_aborted(
    engine: MemoryEngine, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "complete_upload", AsyncMock(side_effect=InvalidPart("no")))
    monkeypatch.setattr(engine, "abort_upload", aborts := AsyncMock(wraps=engine.abort_upload))

    async def run() -> Measured:
        async with Workers(1) as workers, Session(endpoint(url), workers, 1) as session:
            return await session.measure(Phase("multipart", 10, 2, 1.0, 0.0), lambda *_: None)

    found = asyncio.run(run())
    assert (found.ops, found.errors, buckets(url)) == (0, {"400 InvalidPart": aborts.await_count}, [])


def test_the_load_may_be_of_a_session_and_have_headers(capsys: pytest.CaptureFixture[str]) -> None:
    with sessions.running() as world:
        keys = sessions.of(world.sts(sessions.ROOT).get_session_token())
        url = world.url.replace("://", "://" + ":".join(quote(one or "", safe="") for one in keys) + "@")
        words = ["bench", "run", url, "--operations", "get", "--objects", "4", "--duration", "0.3s", "--warmup", "0"]
        assert main([*words, "--header", "Connection: close", "--verify"]) == 0
        shown = capsys.readouterr().out
        assert "with Connection: close" in shown and "0 mismatches" in shown and "retried" not in shown
        assert main([*words, "--header", "If-Match: other"]) == 1
        assert "412 PreconditionFailed" in capsys.readouterr().out
