"""More requests than the nodes can serve in time wait in line, and none fails for it; nobody holds up that line."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from functools import partial
from typing import Any

import pytest

from objstore.engine import admission, listing, many, scattering, writing
from objstore.engine.admission import AIM_S, LINES, Admission
from objstore.engine.exact import ExactReader
from objstore.engine.pages import agreed_pages
from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.model.ids import BlobId
from objstore.model.limits import KIB, MIB
from objstore.node.service import NodeService, _Handler
from objstore.ports import Buffer, Payload
from objstore.wire.messages import FragPut, FragRead, FragWrite, Reply
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.repair.rig import body, get

STILL_S = LINES["large_writes"].still_s
WINDOW = 64 * KIB
SMALL, LARGE = 40_000, 5 * WINDOW + 1  # one message for each shard; a stream of six windows


@pytest.fixture
def short_lines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Four at a time in each."""
    monkeypatch.setattr(limits, "CELL_SIZE", WINDOW // 4)
    monkeypatch.setattr(scattering, "ONE_SHOT_BYTES_MAX", WINDOW // 4)
    monkeypatch.setattr(scattering, "WINDOW_BYTES", WINDOW)
    monkeypatch.setattr(writing, "WIDE_BYTES", 0)
    monkeypatch.setattr(admission, "SMALL_BYTES_MAX", WINDOW)
    for name in ("WEIGHT_MIN", "WEIGHT_MAX"):
        monkeypatch.setattr(admission, name, WINDOW)
    for name in ("small_writes", "large_writes", "small_reads", "large_reads"):
        monkeypatch.setitem(LINES, name, LINES[name]._replace(least=4 * WINDOW, most=4 * WINDOW))


def with_cluster(case: Callable[[SimCluster], Coroutine[Any, Any, None]]) -> None:
    async def main() -> None:
        async with SimCluster(2, nodes=8, repairer_count=1) as sim:
            await sim.engines[0].create_bucket("b")
            sim.loop.kill("repairer1")
            await case(sim)
            assert not any(line.taken or line.borrowed for line in sim.engines[0].admission.lines.values())

    run(main, 2)


def slow_down(node: NodeService, each_s: float) -> None:
    """Its disk does one thing at a time."""
    disk = asyncio.Lock()

    def slowly(handler: _Handler) -> _Handler:
        async def handle(request: Any, payload: Buffer) -> tuple[Reply, Payload]:
            if payload or isinstance(request, FragRead):
                async with disk:
                    await asyncio.sleep(each_s)
            return await handler(request, payload)

        return handle

    for kind in (FragPut, FragWrite, FragRead):
        node._quick.pop(kind, None)
        node._handlers[kind] = slowly(node._handlers[kind])


def nodes_of(sim: SimCluster) -> Iterator[NodeService]:
    return (machine.service for machine in sim.machines if machine.service is not None)


async def put(sim: SimCluster, key: str, data: bytes) -> None:
    info = await sim.engines[0].put_object("b", key, body(data), len(data), {})
    assert not info.blobs[0].absent


@pytest.mark.parametrize("size", first_of(1, [SMALL, LARGE]))
def test_more_writes_and_reads_than_the_nodes_could_serve_in_time_all_succeed(short_lines: None, size: int) -> None:
    async def case(sim: SimCluster) -> None:
        for node in nodes_of(sim):
            slow_down(node, 0.1)
        datas = [sim.random.randbytes(size) for _ in range(100)]
        await asyncio.gather(*[put(sim, str(number), data) for number, data in enumerate(datas)])
        assert await asyncio.gather(*[get(sim.engines[0], "b", str(number)) for number in range(100)]) == datas

    with_cluster(case)


def test_large_writes_take_turns_and_a_small_one_waits_for_none_of_them(short_lines: None) -> None:
    async def case(sim: SimCluster) -> None:
        for node in nodes_of(sim):
            slow_down(node, 0.05)
        taken: list[int] = []

        async def told(number: int) -> AsyncIterator[bytes]:
            async for chunk in body(bytes(LARGE), WINDOW):
                taken.append(number)
                yield chunk

        large = asyncio.gather(*[sim.engines[0].put_object("b", str(n), told(n), LARGE, {}) for n in range(20)])
        await asyncio.sleep(0.1)
        await put(sim, "small", bytes(SMALL))
        assert len(set(taken)) < 20
        await large
        assert len(set(taken[:25])) == 20

    with_cluster(case)


def test_clients_that_stand_still_hold_up_nobody(short_lines: None) -> None:
    async def case(sim: SimCluster) -> None:
        loop, go_on = asyncio.get_running_loop(), asyncio.Event()

        async def halting(after: int) -> AsyncIterator[bytes]:
            yield bytes(after)
            await go_on.wait()
            yield bytes(LARGE - after)

        halts = [1, WINDOW + 1] * 6
        slow = [sim.engines[0].put_object("b", str(n), halting(at), LARGE, {}) for n, at in enumerate(halts)]
        tasks, began = list(map(asyncio.ensure_future, slow)), loop.time()
        await asyncio.sleep(0.05)
        await put(sim, "quick", bytes(LARGE))
        assert loop.time() - began < STILL_S
        for task in tasks[:4]:
            task.cancel()
        go_on.set()
        await asyncio.gather(*tasks[4:])

    with_cluster(case)


def test_uploads_that_send_nothing_do_not_need_the_room_that_nodes_are_known_to_have() -> None:
    async def case(sim: SimCluster) -> None:
        loop = asyncio.get_running_loop()

        async def silent() -> AsyncIterator[bytes]:
            yield await loop.create_future()

        puts = [sim.engines[0].put_object("b", str(number), silent(), 8 * MIB, {}) for number in range(48)]
        stalled, began = asyncio.gather(*puts, return_exceptions=True), loop.time()
        await asyncio.sleep(0.05)
        await put(sim, "quick", bytes(3 * MIB))
        assert loop.time() - began < 1
        stalled.cancel()
        await asyncio.wait([stalled])
        stalled.exception()

    with_cluster(case)


@pytest.mark.parametrize("hangs", [False, True])
def test_a_node_that_fails_while_writes_take_turns_costs_none_of_them(short_lines: None, hangs: bool) -> None:
    async def case(sim: SimCluster) -> None:
        for node in nodes_of(sim):
            slow_down(node, 0.02)
        datas = [sim.random.randbytes(LARGE) for _ in range(12)]
        writes = asyncio.gather(*[put(sim, str(number), data) for number, data in enumerate(datas)])
        await asyncio.sleep(0.5)
        assert not writes.done()
        sim.kill(sim.machines[0], dark=hangs)
        await writes
        assert [await get(sim.engines[0], "b", str(number)) for number in range(12)] == datas

    with_cluster(case)


def test_uploads_that_were_slow_once_do_not_pass_new_ones(short_lines: None) -> None:
    async def case(sim: SimCluster) -> None:
        for node in nodes_of(sim):
            slow_down(node, 0.05)

        async def halting() -> AsyncIterator[bytes]:
            for _ in range(12):
                await asyncio.sleep(2 * writing.CLIENT_S)
                yield bytes(WINDOW)

        puts = [sim.engines[0].put_object("b", str(number), halting(), 12 * WINDOW, {}) for number in range(12)]
        slow = list(map(asyncio.ensure_future, puts))
        await asyncio.sleep(1.0)
        await put(sim, "new", bytes(2 * WINDOW))
        assert not any(task.done() for task in slow)
        await asyncio.gather(*slow)

    with_cluster(case)


@pytest.mark.parametrize("size", [WINDOW, 5 * WINDOW])
@pytest.mark.parametrize(("piece", "let_in"), [(4 * KIB, 4), (KIB // 2, 16)])
def test_a_busy_process_tells_quick_clients_from_slow_ones(
    short_lines: None, size: int, piece: int, let_in: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each that it lets in takes a window of memory, and each that it waits for holds up the others."""
    monkeypatch.setattr(admission, "TURN_BYTES", 2 * KIB)

    async def case(sim: SimCluster) -> None:
        filling: set[int] = set()
        most = 0

        async def turn_by_turn(number: int) -> AsyncIterator[bytes]:
            nonlocal most
            for end in range(piece, size + 1, piece):
                filling.add(number)
                most = max(most, len(filling))
                sim.loop._now += writing.CLIENT_S / 8 / len(filling)  # it is the turns that take the time
                await asyncio.sleep(0)
                if not end % WINDOW:
                    filling.remove(number)
                yield bytes(piece)

        await asyncio.gather(*[sim.engines[0].put_object("b", str(n), turn_by_turn(n), size, {}) for n in range(16)])
        assert most == let_in

    with_cluster(case)


def test_requests_that_lack_nodes_do_not_hold_up_the_line(short_lines: None) -> None:
    async def case(sim: SimCluster) -> None:
        engine, loop = sim.engines[0], asyncio.get_running_loop()
        blobs = (await engine.put_object("b", "k", body(bytes(SMALL)), SMALL, {})).blobs
        for machine in sim.machines[3:]:
            sim.kill(machine)
        label = scattering.BlobLabel(engine._writer.cluster_id, bytes(16), "b", b"k", 0, {})

        async def read() -> None:
            await anext(engine._reader.read(blobs, 0, SMALL))

        async def write() -> None:
            await engine._writer.write(ExactReader(body(bytes(SMALL))), SMALL, BlobId(sim.random.randbytes(16)), label)

        began = loop.time()
        ends = await asyncio.gather(*[one() for one in (read, write) * 40], return_exceptions=True)
        assert {type(end) for end in ends} == {QuorumLost} and loop.time() - began < limits.OPERATION_TIMEOUT_S + 1

    with_cluster(case)


class Crowd:
    """Counts who is in `work`, before which each has to pass something that takes one at a time."""

    def __init__(self, work: Callable[..., Awaitable[Any]], each_s: float) -> None:
        self.most = self._now = 0
        self._work, self._each_s, self._narrow = work, each_s, asyncio.Lock()

    async def __call__(self, *arguments: Any, **options: Any) -> Any:
        self._now += 1
        self.most = max(self.most, self._now)
        async with self._narrow:
            await asyncio.sleep(self._each_s)
        self._now -= 1
        return await self._work(*arguments, **options)


def test_few_lists_of_any_kind_are_made_at_a_time_however_long_they_take(monkeypatch: pytest.MonkeyPatch) -> None:
    crowd = Crowd(agreed_pages, 0.1)

    async def case(sim: SimCluster) -> None:
        engine = sim.engines[0]
        await put(sim, "k", bytes(SMALL))
        upload = await engine.create_upload("b", "k", {})
        monkeypatch.setattr(listing, "agreed_pages", crowd)
        kinds = [partial(one, "b") for one in (engine.list_objects, engine.list_versions, engine.list_uploads)]
        kinds += [partial(engine.list_parts, "b", "k", upload), partial(engine.bucket_entries)]
        lists = asyncio.gather(*[one() for one in kinds * 20])
        await asyncio.sleep(0.05)
        assert engine.admission.waiting["lists"] == 100 - LINES["lists"].most
        await lists
        assert not any(engine.admission.waiting.values())

    with_cluster(case)
    assert crowd.most == LINES["lists"].most


def test_lists_that_lack_nodes_do_not_fail_one_after_the_other() -> None:
    async def case(sim: SimCluster) -> None:
        loop = asyncio.get_running_loop()
        for machine in sim.machines[2:]:
            sim.kill(machine, dark=True)
        began = loop.time()
        ends = await asyncio.gather(*[sim.engines[0].bucket_entries() for _ in range(600)], return_exceptions=True)
        assert {type(end) for end in ends} == {QuorumLost} and loop.time() - began < limits.OPERATION_TIMEOUT_S + 1

    with_cluster(case)


@pytest.mark.parametrize("has_moved", [False, True])
def test_who_waits_shares_a_failure_only_if_nothing_has_succeeded_meanwhile(has_moved: bool) -> None:
    async def main() -> None:
        lines = Admission()

        async def use(seconds: float, error: Exception | None = None) -> None:
            with lines.to_write(8 * MIB) as ticket:
                await ticket.take()
                await asyncio.sleep(seconds)
                if error is not None:
                    raise error

        async def after(seconds: float, work: Awaitable[None]) -> None:
            await asyncio.sleep(seconds)
            await work

        failing = use(5, QuorumLost("no node"))
        others = [after(0.1, use(1 if has_moved else 10)) for _ in range(20)]
        _, *early, late = await asyncio.gather(failing, *others, after(4.9, use(1)), return_exceptions=True)
        assert late is None and any(early) != has_moved

    run(main, 0)


def test_what_lists_name_is_read_some_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(many, "READS_AT_ONCE", 2)

    async def case(sim: SimCluster) -> None:
        engine = sim.engines[0]
        for name in "cdef":
            await engine.create_bucket(name)
        crowd = Crowd(engine.registers.read, 0.02)
        monkeypatch.setattr(engine.registers, "read", crowd)
        monkeypatch.setattr(engine.registers, "peek", lambda _: None)
        for found in await asyncio.gather(*[engine.list_buckets() for _ in range(40)]):
            assert [bucket.name for bucket in found] == list("bcdef")
        assert 2 < crowd.most <= 2 * LINES["lists"].most

    with_cluster(case)


def test_those_who_never_wait_for_a_node_do_not_all_run_in_one_turn_of_the_loop() -> None:
    async def main() -> None:
        lines, done = Admission(), 0

        async def use() -> None:
            nonlocal done
            with lines.to_list() as ticket:
                await ticket.take()
                done += 1

        uses = asyncio.gather(*[use() for _ in range(100)])
        for _ in range(2):
            await asyncio.sleep(0)
        assert 0 < done <= LINES["lists"].most
        await uses

    run(main, 0)


def test_the_room_of_a_line_follows_the_speed_of_what_is_behind_it() -> None:
    async def main() -> None:
        lines, link, loop = Admission(), asyncio.Lock(), asyncio.get_running_loop()
        line, held_s = lines.lines["small_writes"], list[float]()

        async def send(mib_per_s: float) -> None:
            with lines.to_write(MIB) as ticket:
                await ticket.take()
                began = loop.time()
                async with link:
                    await asyncio.sleep(1 / mib_per_s)
            held_s.append(loop.time() - began)

        for _ in range(100):
            await send(1000)
        assert line.room == line.rules.least, "nobody has needed more"
        await asyncio.gather(*[send(20) for _ in range(300)])
        assert max(held_s) < 2 * AIM_S and line.room == pytest.approx(20 * MIB * AIM_S, rel=0.15)
        await asyncio.gather(*[send(1000) for _ in range(300)])
        assert line.room == line.rules.most
        await asyncio.gather(*[send(20) for _ in range(300)])
        assert max(held_s[-150:]) < 1.5 * AIM_S

    run(main, 0)


@pytest.mark.parametrize("when", ["in line", "as it gets its turn"])
def test_who_is_cancelled_leaves_his_place_to_the_next(when: str) -> None:
    async def main() -> None:
        line, loop = Admission(), asyncio.get_running_loop()
        holders = [line.to_write(64 * MIB) for _ in range(LINES["large_writes"].least // admission.WEIGHT_MAX)]
        for ticket in holders:
            await ticket.take()

        async def use() -> None:
            with line.to_write(64 * MIB) as ticket:
                await ticket.take()

        began, first = loop.time(), asyncio.create_task(use())
        await asyncio.sleep(0.01)
        second = asyncio.create_task(use())
        await asyncio.sleep(0.01)
        assert not first.done() and holders[0].is_wanted
        if when == "in line":
            first.cancel()
        holders[0].give_back()
        first.cancel()
        await second
        assert first.cancelled() and loop.time() - began < STILL_S and not holders[1].is_wanted
        await asyncio.sleep(2 * STILL_S)
        assert not line.lines["large_writes"].taken, "all have lapsed"

    run(main, 0)
