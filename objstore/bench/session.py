"""One endpoint under load: its own bucket, phase after phase, and the bucket removed whatever happens.

A phase that reads needs objects: those that an earlier phase of the same size wrote, or else some that are written
for it and not measured.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
import html
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf

import msgspec

from objstore.bench.connection import Answer, Connection, open_connection
from objstore.bench.exchanges import texts_of
from objstore.bench.histogram import Histogram
from objstore.bench.limits import Steal
from objstore.bench.model import DELETES, WRITES, Done, Endpoint, Job, Mark, Measured, Phase, Quantiles, Second, Tick
from objstore.bench.processes import BEGIN_AFTER_S, Meter, Told, Workers
from objstore.model.errors import InvalidRequest, ObjstoreError, Unavailable

PREFIX = "objstore-bench-"
FILL_BYTES = 256 << 20  # written for phases that read
FILL_OBJECTS = (16, 5000)  # at least, at most
FILL_CONNECTIONS = 16  # at least
FILL_S = 24 * 3600.0
FILL_PATIENCE_S = 10.0
PAUSES_S = (0.1, 0.5, 2.0)  # between the tries of what is not measured

Progress = Callable[[Phase, float, Tick], None]  # (phase, seconds since its begin, of one process)
Act = Callable[[], Awaitable[str]]  # does something to the cluster, says what


@dataclass(frozen=True, slots=True)
class Happening:
    """`act` is done `at_s` seconds after the measured time of a phase began, if that lasts so long."""

    at_s: float
    act: Act
    name: str


class Ended(ObjstoreError):
    """Somebody wanted no more of it."""


class Session:
    """`async with`: makes the bucket, and removes it with all that is in it."""

    def __init__(
        self,
        endpoint: Endpoint,
        workers: Workers,
        processes: int,
        pids: Callable[[], Sequence[int]] | None = None,
        *,
        removes: bool = True,
    ) -> None:
        """`pids`: of the server's processes, asked anew again and again. Not `removes`: the whole server will go."""
        self._removes = removes
        self.endpoint = endpoint
        self.bucket = PREFIX + secrets.token_hex(6)
        self.is_over = False  # nothing more is to be measured
        self.pids = pids
        self._workers, self._processes = workers, processes
        self._seed = secrets.randbits(48)
        self._connection: Connection | None = None
        self._written: dict[int, list[int]] = {}  # by size, then by process
        self._has_gaps = False  # among its objects, which readers would not know

    async def __aenter__(self) -> Session:
        answer = await self._ask("PUT", "", body=_located(self.endpoint.region))
        if answer.status != 200:
            self._hang_up()
            raise InvalidRequest(f"{self.endpoint.name} does not make a bucket: {_problem(answer)}")
        return self

    async def __aexit__(self, *_: object) -> None:
        try:
            if self._removes:
                await asyncio.shield(self._remove())
        except Unavailable as error:
            raise Unavailable(f"the bucket {self.bucket} is left: {error}") from None
        finally:
            self._hang_up()

    def _hang_up(self) -> None:
        if self._connection is not None:
            self._connection.close()

    def end_early(self) -> None:
        """The phase under way ends now, with what it has measured."""
        self.is_over = True
        self.end_phase()

    def end_phase(self) -> None:
        """As `end_early`; others may follow."""
        self._workers.end_early()

    async def measure(self, phase: Phase, progress: Progress, happenings: Sequence[Happening] = ()) -> Measured:
        await (self._close_gaps() if phase.operation in WRITES else self.fill(phase, progress))
        if phase.operation == "delete":  # each object once
            phase = msgspec.structs.replace(phase, warmup_s=0.0)
        warm = await self._warm_up(phase, progress) if phase.warmup_s and not self.is_over else []
        if self.is_over:
            if any(one.mismatches for one in warm):  # which the phase would have told with its own
                return msgspec.structs.replace(summary(phase, warm, [], [], None), early=True)
            raise Ended("it was ended before the phase began")
        series = Series(phase, progress)
        ended = asyncio.Event()
        happening = asyncio.gather(*[_happen(one, ended) for one in happenings])
        meter = Meter(self.pids) if self.pids is not None else None
        looking = asyncio.create_task(_look(meter))
        steal = Steal()
        try:
            done = await self._run(phase, series.add, resumes=phase.warmup_s > 0)
            stolen = steal.share()
            if meter is not None:
                meter.look()
        finally:
            ended.set()
            looking.cancel()
            marks = sorted(await happening, key=lambda mark: mark.at_s)
        await asyncio.gather(looking, return_exceptions=True)
        self._has_gaps = phase.operation in DELETES
        with suppress(Unavailable):  # the gateway may have been killed: then before the next phase
            await self._close_gaps()
        found = summary(phase, done, series.seconds, marks, meter)
        errors = found.errors | {f"{what} (in the warm-up)": count for what, count in _errors(warm).items()}
        return msgspec.structs.replace(found, errors=errors, early=self.is_over, stolen=stolen)

    async def _warm_up(self, phase: Phase, progress: Progress) -> list[Done]:
        """Until its last operation has ended. One that went on would be counted without all of its time and CPU."""
        shorter = msgspec.structs.replace(phase, seconds=phase.warmup_s)
        return await self._run(shorter, lambda _, tick: progress(phase, min(0.0, tick.at_s - phase.warmup_s), tick))

    async def fill(self, phase: Phase, progress: Progress) -> None:
        """Writes what a phase needs and nobody has written. What fails is tried again; Unavailable once errors have
        come for FILL_PATIENCE_S, and no object was stored meanwhile."""
        await self._close_gaps()
        processes = phase.connections if phase.operation in DELETES or phase.once else self._processes  # that count
        have = sum(self._written.get(phase.size, [])[:processes])
        wanted = phase.prepared or max(FILL_OBJECTS[0], min(FILL_OBJECTS[1], FILL_BYTES // max(1, phase.size)))
        if have >= wanted or self.is_over:
            return
        fill = msgspec.structs.replace(
            phase, operation="put", connections=max(phase.connections, FILL_CONNECTIONS), seconds=FILL_S, warmup_s=0.0,
            objects=wanted - have, verify=False, rate=0.0, headers=(),
        )  # fmt: skip
        series, failing_since, is_given_up = Series(fill, progress), inf, False

        def told(process: int, tick: Tick) -> None:
            nonlocal failing_since, is_given_up
            series.add(process, tick)
            if tick.ops:
                failing_since = inf
            elif tick.errors:
                failing_since = min(failing_since, tick.at_s)
                if tick.at_s - failing_since >= FILL_PATIENCE_S and not is_given_up:
                    is_given_up = True
                    self.end_phase()

        done = await self._run(fill, told, most=processes)
        if is_given_up:
            raise Unavailable(f"{self.endpoint.name} does not take the objects to read: {_errors(done)}")

    async def _close_gaps(self) -> None:
        if self._has_gaps and not self.is_over:
            self._written.clear()
            await self._remove_objects()
            self._has_gaps = False

    async def _run(self, phase: Phase, told: Told, *, most: int = 0, resumes: bool = False) -> list[Done]:
        """`most`: processes, if not all."""
        count = min(filter(None, (self._processes, most, phase.connections, phase.objects)))  # a share of 0 is no bound
        written = self._written.get(phase.size, [])
        jobs = [
            Job(
                endpoint=self.endpoint, bucket=self.bucket, prefix=f"{phase.size}/", phase=phase, seed=self._seed,
                process=number, connections=_share(phase.connections, count, number), written=written,
                objects=_share(phase.objects, count, number) if phase.objects else 0, resumes=resumes,
            )
            for number in range(count)
        ]  # fmt: skip
        done = await self._workers.do(jobs, told)
        if phase.operation in WRITES:
            self._written[phase.size] = [one.written for one in done] + written[count:]
        return done

    # --- the bucket ---

    async def _ask(
        self, method: str, path: str, query: tuple[tuple[str, str], ...] = (), body: bytes = b"", more: bytes = b""
    ) -> Answer:
        """Again where the server says 5xx, as one may that was just under load."""
        for pause_s in PAUSES_S:
            if (answer := await self._ask_once(method, path, query, body, more)).status < 500:
                return answer
            await asyncio.sleep(pause_s)
        return await self._ask_once(method, path, query, body, more)

    async def _ask_once(
        self, method: str, path: str, query: tuple[tuple[str, str], ...], body: bytes, more: bytes
    ) -> Answer:
        endpoint = self.endpoint
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = endpoint.signer(now).target(method, f"/{self.bucket}{path}", query)
        length = b"Content-Length: %d\r\n" % len(body)
        head = f"{method} {target} HTTP/1.1\r\nHost: {endpoint.authority}\r\n".encode() + length + more + b"\r\n"
        loop = asyncio.get_running_loop()
        for attempt in (0, 1):
            connection, self._connection = self._connection, None  # one that was given up is not used again
            try:
                if connection is None or not connection.is_open:
                    opened = partial(open_connection, endpoint.host, endpoint.port, tls=endpoint.tls)
                    connection = await loop.run_in_executor(None, opened)
                asked = partial(connection.ask, head, (body,) if body else (), keep=True)
                answer = await loop.run_in_executor(None, asked)
            except OSError as error:
                if attempt:
                    raise Unavailable(f"{endpoint.name} ({endpoint.authority}) does not answer: {error}") from None
            else:
                self._connection = connection
                return answer
        raise AssertionError

    async def _remove_objects(self) -> None:
        keys: list[str] = []
        repeats = 0
        while True:
            page = await self._ask("GET", "", (("list-type", "2"),))
            deleted, keys = keys, texts_of("Key", page)
            if page.status != 200 or not keys:
                return
            repeats = repeats + 1 if keys == deleted else 0
            if repeats > len(PAUSES_S):
                raise Unavailable(f"in {self.endpoint.name}, {keys[0]} is listed though deleted")
            if repeats:  # lists of some servers lag
                await asyncio.sleep(PAUSES_S[repeats - 1])
            named = "".join(f"<Object><Key>{html.escape(key)}</Key></Object>" for key in keys)
            body = f"<Delete><Quiet>true</Quiet>{named}</Delete>".encode()
            digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest())
            answer = await self._ask("POST", "", (("delete", ""),), body, b"Content-MD5: " + digest + b"\r\n")
            if answer.status != 200 or b"<Error>" in answer.body:
                raise Unavailable(f"{self.endpoint.name} does not delete objects: {_problem(answer)}")

    async def _abort_uploads(self) -> None:
        """Those that failed or were cut off: some servers keep a bucket for them, others their parts without it."""
        aborted: set[str] = set()
        while True:
            page = await self._ask("GET", "", (("uploads", ""),))
            keys = dict(zip(texts_of("UploadId", page), texts_of("Key", page), strict=False))
            if page.status != 200 or keys.keys() <= aborted:
                return
            for upload, key in keys.items():
                await self._ask("DELETE", f"/{key}", (("uploadId", upload),))
            aborted |= keys.keys()

    async def _remove(self) -> None:
        await self._abort_uploads()
        await self._remove_objects()
        answer = await self._ask("DELETE", "")
        if answer.status not in (204, 200, 404):
            raise Unavailable(f"{self.endpoint.name} does not delete it: {_problem(answer)}")


class Series:
    """The ticks of all processes, as seconds of the phase."""

    def __init__(self, phase: Phase, progress: Progress) -> None:
        self._phase, self._progress = phase, progress
        self._found: dict[int, list[int]] = {}
        self._last_s = 0.0

    def add(self, process: int, tick: Tick) -> None:
        del process
        self._progress(self._phase, tick.at_s, tick)
        self._last_s = max(self._last_s, tick.at_s)
        if tick.at_s > 0:
            second = self._found.setdefault(max(0, int(tick.at_s - 1e-3)), [0, 0, 0])
            for place, count in enumerate((tick.ops, tick.bytes, tick.errors)):
                second[place] += count

    @property
    def seconds(self) -> list[Second]:
        return self.until(int(min(self._phase.seconds, self._last_s)))  # a part of a second would look like a slow one

    def until(self, last: int) -> list[Second]:
        return [Second(float(at), *counts) for at, counts in sorted(self._found.items()) if at < last]


async def _look(meter: Meter | None) -> None:
    """From when the measured time begins."""
    await asyncio.sleep(BEGIN_AFTER_S)
    if meter is not None:
        await meter.watch()


async def _happen(one: Happening, ended: asyncio.Event) -> Mark:
    """What was begun is done, also if the phase ends meanwhile."""
    loop = asyncio.get_running_loop()
    begin = loop.time() + BEGIN_AFTER_S
    with suppress(TimeoutError):
        async with asyncio.timeout_at(begin + one.at_s):
            await ended.wait()
    at_s = round(loop.time() - begin, 2)
    try:
        return Mark(at_s, f"the phase ended before: {one.name}" if ended.is_set() else await one.act())
    except ObjstoreError as error:
        return Mark(at_s, f"failed: {one.name}: {error}")


def summary(
    phase: Phase, done: Sequence[Done], series: list[Second], marks: list[Mark], meter: Meter | None
) -> Measured:
    latency, first = Histogram(), Histogram()
    for one in done:
        latency.merge(Histogram(one.counts, one.total_us, one.longest_us))
        first.merge(Histogram(one.first_counts, one.first_total_us, one.first_longest_us))
    return Measured(
        phase=phase,
        seconds=max((one.seconds for one in done), default=0.0),
        ops=sum(one.ops for one in done),
        bytes=sum(one.bytes for one in done),
        errors=_errors(done),
        retried=sum(one.retried for one in done),
        latency=quantiles(latency),
        first_byte=quantiles(first),
        series=series,
        client_cpu_s=sum(one.cpu_s for one in done),
        processes=len(done),
        server_cpu_s=meter.cpu_s if meter is not None else None,
        server_rss_bytes=meter.rss_bytes if meter is not None else None,
        verified=sum(one.verified for one in done),
        mismatches=sum(one.mismatches for one in done),
        keys=sum(one.keys for one in done),
        marks=marks,
        overdue=sum(one.overdue for one in done),
    )


def quantiles(found: Histogram) -> Quantiles:
    p50, p90, p99, p999 = (found.quantile_us(share) / 1000 for share in (0.5, 0.9, 0.99, 0.999))
    return Quantiles(p50, p90, p99, p999, found.longest_us / 1000, found.mean_us / 1000)


def _errors(done: Sequence[Done]) -> dict[str, int]:
    found: dict[str, int] = {}
    for one in done:
        for name, count in one.errors.items():
            found[name] = found.get(name, 0) + count
    return found


def _share(whole: int, count: int, number: int) -> int:
    return whole // count + (number < whole % count)


def _located(region: str) -> bytes:
    """The body of CreateBucket: S3 wants it in every region but its first, and refuses it there."""
    if region == "us-east-1":
        return b""
    constraint = f"<LocationConstraint>{html.escape(region)}</LocationConstraint>"
    return f"<CreateBucketConfiguration>{constraint}</CreateBucketConfiguration>".encode()


def _problem(answer: Answer) -> str:
    return f"{answer.status} {bytes(answer.body)[:300].decode(errors='replace')}"
