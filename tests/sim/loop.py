"""An asyncio event loop with virtual time, a seeded order of ready callbacks, and inline executor jobs.

Nothing waits: when no callback is ready the clock jumps to the next timer. The same seed gives the same run.
Callbacks belong to processes (`in_process`). One that is paused runs nothing at all until it goes on; of one that was
killed, what still unwinds can neither start tasks nor reach disks or network.
It keeps callbacks and timers itself, as asyncio's way of that was a quarter of the time of a simulation. Of the private
parts of BaseEventLoop it relies on `_run_once` and `_stopping`, and on `_exception` of tasks;
tests/unit/sim/test_loop.py holds what is relied on.
"""

from __future__ import annotations

import asyncio
import contextvars
import gc
import heapq
import random
import struct
from collections.abc import Callable, Coroutine
from functools import partial
from itertools import count
from math import inf
from typing import Any, TypeVar

import msgspec
import xxhash

T = TypeVar("T")

PROCESS: contextvars.ContextVar[str] = contextvars.ContextVar("process", default="")
LIFE: contextvars.ContextVar[int] = contextvars.ContextVar("life", default=0)  # of the process; killed, it has another
_TURN = struct.Struct("<dI")
_RESOLUTION_S = 1e-9
_JUMP_S_MAX = 86_400  # of the clock in one turn
_FEW_TIMERS = 100  # among so many, those that were cancelled stay until they are due


class Deadlock(AssertionError):
    """Nothing is ready and no timer is set, yet the main coroutine has not ended."""


class Endless(AssertionError):
    """The run goes on and on."""


class _Handle(msgspec.Struct, eq=False):
    """As `asyncio.Handle`, and as `TimerHandle`."""

    callback: Callable[..., object] | None  # None: it was cancelled
    args: tuple[Any, ...]
    context: contextvars.Context
    at: float = 0.0
    waits_in: SimLoop | None = None  # among its timers

    def cancel(self) -> None:
        if self.callback is not None and self.waits_in is not None:
            self.waits_in.cancelled_timers += 1
        self.callback, self.args = None, ()

    def cancelled(self) -> bool:
        return self.callback is None

    def when(self) -> float:
        return self.at

    def __lt__(self, other: _Handle) -> bool:
        return False  # of timers for the same moment none comes first


class _Task(asyncio.Task[T]):
    """Hashed by its number, not its address: asyncio keeps tasks in sets, and a TaskGroup cancels in their order."""

    def __init__(self, number: int, coro: Coroutine[Any, Any, T], **kwargs: Any) -> None:
        self._number = number
        super().__init__(coro, **kwargs)

    def __hash__(self) -> int:
        return self._number


class SimLoop(asyncio.BaseEventLoop):
    """`steps` counts loop turns; `trace` is a hash of all turns and of what `note` was told: equal for equal runs."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random = random.Random(seed)
        self.steps = 0
        self.ends_at = inf  # virtual time after which something must be wrong
        self.paused: set[str] = set()  # processes under SIGSTOP
        self.lives: dict[str, int] = {}  # process -> how often it was killed
        self.slow_jobs: dict[str, float] = {}  # process with a slow disk -> the longest that an executor job takes
        self._history = xxhash.xxh3_64()
        self.cancelled_timers = 0  # about so many of those that wait
        self._due: list[_Handle] = []  # in the next turn
        self._timers: list[tuple[float, _Handle]] = []  # a heap
        self._held: list[_Handle] = []  # callbacks of paused processes
        self._now = 1000.0
        self.tasks_of: dict[str, dict[asyncio.Task[Any], None]] = {}
        self._numbers = count()  # of tasks

    get_debug = bool  # never; each future asks

    def time(self) -> float:
        return self._now

    @property
    def trace(self) -> str:
        return self._history.hexdigest()

    def note(self, *parts: bytes) -> None:
        """Something that must be equal in equal runs."""
        for part in parts:
            self._history.update(part)

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        handle = _Handle(callback, args, contextvars.copy_context() if context is None else context)
        self._due.append(handle)
        return handle

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        handle = _Handle(callback, args, contextvars.copy_context() if context is None else context, when, self)
        heapq.heappush(self._timers, (when, handle))
        return handle

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def _run_once(self) -> None:
        self._advance()
        due, self._due = self._due, []
        if self.paused or self._held:  # what a process has missed comes first when it goes on
            handles = [*self._held, *due]
            self._held = [handle for handle in handles if handle.context.get(PROCESS) in self.paused]
            due = [handle for handle in handles if handle.context.get(PROCESS) not in self.paused]
            del handles
        if len(due) > 1:
            self.random.shuffle(due)
            due.reverse()
        self._history.update(_TURN.pack(self._now, len(due)))
        while due:
            handle = due.pop()
            if handle.callback is not None:
                try:
                    handle.context.run(handle.callback, *handle.args)
                except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - as every loop
                    self.call_exception_handler({"message": f"Exception in {handle.callback}", "exception": error})
            del handle  # since Python 3.12 the error of a task holds this frame, which would hold the task

    def _advance(self) -> None:
        """To the next timer, if nothing is due before. Makes due those of that moment."""
        self.steps += 1
        timers = self._timers
        if _FEW_TIMERS < len(timers) < 2 * self.cancelled_timers:
            timers[:] = [timer for timer in timers if timer[1].callback is not None]
            heapq.heapify(timers)
            self.cancelled_timers = 0
        while timers and timers[0][1].callback is None:
            self.cancelled_timers -= 1
            heapq.heappop(timers)
        if not self._due and not self._stopping:  # type: ignore[attr-defined]
            if not timers:
                raise Deadlock("every coroutine waits for something that nobody will do")
            if not self._held or all(handle.context.get(PROCESS) in self.paused for handle in self._held):
                self._now += min(max(0, timers[0][0] - self._now), _JUMP_S_MAX)
        if self._now > self.ends_at:
            raise Endless(f"not done after {self._now - 1000.0:.0f} s")
        while timers and timers[0][0] < self._now + _RESOLUTION_S:
            _, handle = heapq.heappop(timers)
            handle.waits_in = None
            self._due.append(handle)

    def is_dead(self) -> bool:
        """Does the running code belong to a process that was killed?"""
        process = PROCESS.get()
        return LIFE.get() != self.lives.get(process, 0)

    def create_task(self, coro: Coroutine[Any, Any, T], **kwargs: Any) -> asyncio.Task[T]:  # type: ignore[override]
        task = _Task(next(self._numbers), coro, loop=self, **kwargs)
        mine = self.tasks_of.setdefault(PROCESS.get(), {})
        mine[task] = None
        task.add_done_callback(partial(_ended, mine))
        if self.is_dead():
            task.cancel()
        return task

    def run_in_executor(self, executor: object, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        """Runs at once, on a slow disk some time later; the result comes after that, so that others get between."""
        if self.is_dead():
            raise asyncio.CancelledError
        future: asyncio.Future[T] = self.create_future()
        if PROCESS.get() in self.slow_jobs:
            self.call_later(self.job_s(), self._job, future, func, args)
        else:
            self._job(future, func, args)
        return future

    def _job(self, future: asyncio.Future[T], func: Callable[..., T], args: tuple[Any, ...]) -> None:
        if self.is_dead():
            return  # a killed process takes with it what its threads had not begun
        try:
            result = func(*args)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - handed to the waiter as it is
            self.call_later(self.job_s(), _fail, future, error)
        else:
            self.call_later(self.job_s(), _finish, future, result)

    def job_s(self) -> float:
        """How long the next executor job takes."""
        return self.random.uniform(0, self.slow_jobs.get(PROCESS.get(), 0.002))

    def kill(self, process: str) -> None:
        """SIGKILL: its tasks unwind, and nothing they do meanwhile leaves the process (`is_dead`)."""
        self.lives[process] = self.lives.get(process, 0) + 1
        for task in list(self.tasks_of.get(process, ())):
            task.cancel()


def _ended(tasks: dict[asyncio.Task[Any], None], task: asyncio.Task[Any]) -> None:
    """What is no `Exception`, as the timeout of pytest, ends the run, also where nobody awaits that task."""
    del tasks[task]
    error = task._exception  # type: ignore[attr-defined]  # `exception()` would count as retrieved
    if error is not None and not isinstance(error, Exception | asyncio.CancelledError):
        raise error


def _finish(future: asyncio.Future[T], result: T) -> None:
    if not future.done():
        future.set_result(result)


def _fail(future: asyncio.Future[Any], error: BaseException) -> None:
    if not future.done():
        future.set_exception(error)


def run(main: Callable[[], Coroutine[Any, Any, T]], seed: int, *, within_s: float = inf) -> tuple[T, SimLoop]:
    """Run `main()` to its end under a fresh loop.

    Without the cycle collector: it would end abandoned generators at moments that depend on what ran before."""
    loop = SimLoop(seed)
    loop.ends_at = loop.time() + within_s
    asyncio.set_event_loop(loop)
    collects = gc.isenabled()
    gc.disable()
    try:
        result = loop.run_until_complete(main())
        for task in sorted(asyncio.all_tasks(loop), key=hash):
            task.cancel()
        loop.run_until_complete(_settle())
        return result, loop
    finally:
        asyncio.set_event_loop(None)
        loop.close()
        if collects:
            gc.enable()


async def _settle() -> None:
    await asyncio.sleep(0.01)


def in_process(name: str, function: Callable[..., T], *args: Any) -> T:
    """Call `function` so that every task it starts belongs to process `name`, as it lives now."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, SimLoop)
    context = contextvars.copy_context()
    context.run(PROCESS.set, name)
    context.run(LIFE.set, loop.lives.get(name, 0))
    return context.run(function, *args)
