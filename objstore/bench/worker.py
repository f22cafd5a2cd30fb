"""One process of the load: `python -m objstore.bench.worker`. Reads jobs as lines, writes ticks and results as lines.

Every connection asks, waits for the answer, and asks again; or, at a given rate, when the next operation is due. What
is measured is from the first byte sent (or from when it was due, so that waiting for a slow server counts) to the last
byte received, with the one other attempt that a refusal or a broken connection gets.

There is no event loop and there are no tasks: what the load spends on the machine of the server is taken away from what
it measures, and one `epoll` over plain sockets spends the least. SIGTERM ends a phase early, with what was measured.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import os
import random
import resource
import select
import signal
import sys
import time
from collections.abc import Callable
from types import FrameType

from objstore.bench.connection import BUFFER_BYTES, Answer, Connection, open_connection
from objstore.bench.exchanges import BadAnswer
from objstore.bench.histogram import Histogram
from objstore.bench.model import READS, TICK_S, WRITES, Done, Job, Tick, decode_job, encode_line
from objstore.bench.steps import Request, Steps
from objstore.model.limits import MIB

RETRY_PAUSE_S = 0.05
TIMEOUT_S = 60.0
FOLDED = 1000  # answers that are counted at a time: more would hold up those that wait meanwhile
_READABLE, _WRITABLE = select.POLLIN, select.POLLOUT  # equal to those of epoll


class _Line:
    """One connection and what it is about."""

    __slots__ = ("again", "began", "connection", "descriptor", "moved", "request", "writing")

    def __init__(self) -> None:
        self.connection: Connection | None = None
        self.descriptor = -1
        self.request: Request | None = None
        self.began = 0.0
        self.moved = 0  # bytes of its exchanges before the present one
        self.again = False  # it is the second attempt
        self.writing = False  # the socket is watched for room


class Load:
    """One job, from the begin of its first operation to the end of its last. `warm_up`: whose steps it goes on with."""

    def __init__(self, job: Job, warm_up: Load | None = None) -> None:
        self.job, self.phase = job, job.phase
        self._steps: Steps = warm_up._steps if warm_up else Steps(job, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()))
        self._steps.forget_counts()
        self._poller = Poller(is_punctual=self.phase.rate > 0)
        self._buffer = bytearray(BUFFER_BYTES)
        self._lines: dict[int, _Line] = {}  # by descriptor
        self._idle: list[_Line] = []  # until an operation is due
        self._pausing: list[tuple[float, int, _Line]] = []  # (until, number, line), a heap
        self._numbers = itertools.count()
        self._end = job.begin_s + self.phase.seconds
        self._busy = 0  # lines that are not over
        rate = self.phase.rate * job.connections / max(1, self.phase.connections)
        self._gap_s = 1 / rate if rate else 0.0  # between operations that are due, on average
        self._overdue = 0  # operations that were due before the end, and never began
        self._chance = random.Random(f"{job.seed} {job.process} {job.begin_s}")  # other moments in each round
        self._due = job.begin_s + (self._chance.expovariate(rate) if rate else 0.0)
        self._unreachable = ""  # why no connection was made the last time
        self.bytes = self.retried = 0
        self.errors: dict[str, int] = {}
        self.latency, self.first_byte, self._recent = Histogram(), Histogram(), Histogram()
        self._told_bytes = self._tick_errors = 0
        self._latencies_us: list[float] = []  # these three: since the last `_fold`
        self._first_bytes_us: list[float] = []
        self._moved = 0

    def end_early(self) -> None:
        """What is under way ends, nothing else begins."""
        self._end = time.monotonic()

    # --- the whole ---

    def run(self) -> Done:
        lines = [_Line() for _ in range(self.job.connections)]
        for line in lines:
            self._connect(line)
        time.sleep(max(0.0, self.job.begin_s - time.monotonic()))
        began, cpu = time.monotonic(), _cpu_s()
        self._busy = len(lines)
        for line in lines:
            self._proceed(line)
        tick, tick_at = 1, self.job.begin_s + TICK_S
        while self._busy:
            now = time.monotonic()
            if now >= tick_at:
                self._tick(tick * TICK_S)
                self._give_up(now)
                tick += 1
                tick_at += TICK_S
            until = tick_at
            if self._pausing or self._idle:
                self._wake(now)
                if not self._busy:
                    break
                until, now = min(until, self._next_wake()), time.monotonic()
            for descriptor, events in self._poller.wait(until - now if until > now else 0.0):
                if descriptor in self._lines:
                    self._event(self._lines[descriptor], events)
        seconds = time.monotonic() - began
        self._tick(min(tick * TICK_S, time.monotonic() - self.job.begin_s))
        for line in lines:
            self._hang_up(line)
        self._poller.close()
        steps = self._steps
        return Done(
            ops=self.latency.count, bytes=self.bytes, errors=self.errors, retried=self.retried,
            verified=steps.verified, mismatches=steps.mismatches, seconds=seconds, cpu_s=_cpu_s() - cpu,
            written=steps.written, counts=self.latency.counts, total_us=self.latency.total_us,
            longest_us=self.latency.longest_us, first_counts=self.first_byte.counts,
            first_total_us=self.first_byte.total_us, first_longest_us=self.first_byte.longest_us, keys=steps.keys,
            overdue=self._overdue,
        )  # fmt: skip

    def _fold(self) -> None:
        """Before any count is read. An answer only notes its figures: counting many at once costs less."""
        found = Histogram()
        found.record(self._latencies_us)
        self.latency.merge(found)
        self._recent.merge(found)
        self.first_byte.record(self._first_bytes_us)
        self.bytes += self._moved
        self._latencies_us, self._first_bytes_us, self._moved = [], [], 0

    def _tick(self, at_s: float) -> None:
        self._fold()
        latency = self._recent.counts, self._recent.total_us, self._recent.longest_us
        moved = max(0, self.bytes + self._under_way() - self._told_bytes)
        try:
            say(Tick(at_s, self._recent.count, moved, self._tick_errors, *latency))
        except BrokenPipeError:
            os._exit(1)  # nobody is left who would end this
        self._recent = Histogram()
        self._told_bytes, self._tick_errors = self._told_bytes + moved, 0

    def _under_way(self) -> int:
        """Bytes of large objects count as they move: none of them may end for many seconds."""
        if self.phase.size < MIB or self.phase.operation not in (*WRITES, *READS, "replace", "range"):
            return 0
        moving = [
            line.moved + line.connection.moved for line in self._lines.values() if line.request and line.connection
        ]
        return sum([min(moved, self.phase.size) for moved in moving])

    # --- when something is to be done without a socket that says so ---

    def _next_wake(self) -> float:
        found = self._pausing[0][0] if self._pausing else float("inf")
        return min(found, self._due if self._idle else found, self._end if self._idle else found)

    def _wake(self, now: float) -> None:
        while self._pausing and self._pausing[0][0] <= now:
            line = heapq.heappop(self._pausing)[2]
            if line.request is not None:
                self._ask(line, line.request)
            else:
                self._proceed(line)
        while self._gap_s and self._due < self._end <= now:
            self._overdue += 1
            self._due += self._chance.expovariate(1 / self._gap_s)
        while self._idle and (self._due <= now or now >= self._end):
            self._proceed(self._idle.pop(), self._due)
            self._due += self._chance.expovariate(1 / self._gap_s)

    def _pause(self, line: _Line) -> None:
        heapq.heappush(self._pausing, (time.monotonic() + RETRY_PAUSE_S, next(self._numbers), line))

    def _give_up(self, now: float) -> None:
        for line in list(self._lines.values()):
            if line.request is not None and line.connection is not None and now >= line.connection.began + TIMEOUT_S:
                line.again |= now >= self._end  # nobody waits for a second one
                self._failed(line, "TimeoutError")

    # --- one line ---

    def _proceed(self, line: _Line, due: float | None = None) -> None:
        """With the next operation; at a rate, only once it is `due`."""
        if self._gap_s and due is None:
            self._idle.append(line)
            return
        now = time.monotonic()
        request = self._steps.next() if now < self._end else None
        if request is None:
            self._busy -= 1
            return
        line.request, line.began, line.again, line.moved = request, now if due is None else due, False, 0
        self._ask(line, request)

    def _ask(self, line: _Line, request: Request) -> None:
        connection = line.connection or self._connect(line)
        if connection is None:
            self._failed(line, f"no connection ({self._unreachable})")
            return
        try:
            sent = connection.begin(request)
        except OSError as error:
            self._failed(line, type(error).__name__)
            return
        if sent == line.writing:
            self._watch(line, writing=not sent)

    def _event(self, line: _Line, events: int) -> None:
        connection, request = line.connection, line.request
        if connection is None:
            return
        try:
            if events != _WRITABLE:
                if request is None:
                    self._hang_up(line)  # the server has closed it, or says what was not asked
                    return
                if answer := connection.receive():
                    if not connection.is_open:
                        self._hang_up(line)
                    self._answered(line, connection, request, answer)
                    return
            if events & _WRITABLE and line.writing and connection.send():
                self._watch(line, writing=False)
        except OSError as error:
            self._failed(line, type(error).__name__)

    def _answered(self, line: _Line, answered: Connection, request: Request, answer: Answer) -> None:
        if answer.status != request.refusal if request.refusal else answer.status >= 300:
            self._failed(line, f"{answer.status} {_code(answer)}", keeps=True)
            return
        try:
            if request.exchanges is not None and self._steps.goes_on(request, answer):
                line.again, line.moved = False, line.moved + answered.moved
                self._ask(line, request)
                return
        except BadAnswer as error:
            line.again = True  # its exchanges have ended
            self._failed(line, f"{answer.status} {error}", keeps=True)
            return
        self._latencies_us.append((time.monotonic() - line.began) * 1e6)
        if request.operation in ("get", "range"):
            self._first_bytes_us.append(answer.first_byte_s * 1e6)
        self._moved += self._steps.take(request, answer)
        if len(self._latencies_us) >= FOLDED:
            self._fold()
        line.request = None
        self._proceed(line)

    def _failed(self, line: _Line, problem: str, *, keeps: bool = False) -> None:
        """Asked once more, but for what the request itself is to blame for. `keeps`: the connection can be used on."""
        if not keeps:
            self._hang_up(line)
        request = line.request
        assert request is not None
        if not line.again and not problem.startswith("4"):
            line.again = True
            self.retried += 1
            if request.hashed is not None:
                request.hashed.reset()
            self._pause(line)
            return
        self.errors[problem] = self.errors.get(problem, 0) + 1
        self._tick_errors += 1
        line.request = None
        self._steps.give_up(request)
        self._pause(line)

    # --- its socket ---

    def _connect(self, line: _Line) -> Connection | None:
        endpoint = self.job.endpoint
        try:
            connection = open_connection(endpoint.host, endpoint.port, tls=endpoint.tls, buffer=self._buffer)
        except OSError as error:
            self._unreachable = error.strerror or type(error).__name__
            return None
        line.connection, line.descriptor, line.writing = connection, connection.fileno(), False
        self._lines[line.descriptor] = line
        self._poller.watch(line.descriptor, _READABLE, known=False)
        return connection

    def _hang_up(self, line: _Line) -> None:
        connection, line.connection = line.connection, None
        if connection is None:
            return
        del self._lines[line.descriptor]
        self._poller.forget(line.descriptor)
        connection.close()

    def _watch(self, line: _Line, *, writing: bool) -> None:
        line.writing = writing
        self._poller.watch(line.descriptor, _READABLE | _WRITABLE if writing else _READABLE, known=True)


class Poller:
    """epoll; where there is none, poll. `is_punctual`: epoll alone sleeps to the next whole millisecond, which would
    count as the latency of what was due before."""

    def __init__(self, *, is_punctual: bool = False) -> None:
        self._is_punctual = is_punctual
        self._epoll = select.epoll() if hasattr(select, "epoll") else None
        self._poll = select.poll() if self._epoll is None else None

    def watch(self, descriptor: int, events: int, *, known: bool) -> None:
        watched = self._epoll or self._poll
        assert watched is not None
        if known:
            watched.modify(descriptor, events)
        else:
            watched.register(descriptor, events)

    def forget(self, descriptor: int) -> None:
        """It may be closed already."""
        watched = self._epoll or self._poll
        assert watched is not None
        with contextlib.suppress(OSError):
            watched.unregister(descriptor)

    def wait(self, seconds: float) -> list[tuple[int, int]]:
        if self._epoll is not None and self._is_punctual:
            return self._epoll.poll(0) if select.select([self._epoll], [], [], seconds)[0] else []
        if self._epoll is not None:
            return self._epoll.poll(seconds)
        assert self._poll is not None
        return self._poll.poll(seconds * 1000)

    def close(self) -> None:
        if self._epoll is not None:
            self._epoll.close()


def _code(answer: Answer) -> str:
    _, _, rest = bytes(answer.body).partition(b"<Code>")
    return rest.partition(b"</Code>")[0].decode(errors="replace")[:60] if rest else ""


def _cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def say(line: Tick | Done) -> None:
    sys.stdout.buffer.write(encode_line(line) + b"\n")
    sys.stdout.buffer.flush()


def main() -> None:
    """One job per line of standard input, until it ends. An empty line says that it is ready for the first."""
    load = None
    os.write(sys.stdout.fileno(), b"\n")
    for job in map(decode_job, sys.stdin.buffer):
        load = Load(job, load if job.resumes else None)
        signal.signal(signal.SIGTERM, _ending(load))
        say(load.run())
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # it was for the phase that has just ended


def _ending(load: Load) -> Callable[[int, FrameType | None], None]:
    return lambda _signal, _frame: load.end_early()


if __name__ == "__main__":
    main()
