"""Beside clients registers move in small pages, one at a time; all arrive, and no slow node stops them."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import pytest
from msgspec import structs

from objstore.model.clock import Ballot
from objstore.model.errors import DeadlineExceeded, ObjstoreError
from objstore.model.ids import NodeId
from objstore.node.registers import RegisterStore
from objstore.ports import Buffer
from objstore.repair import throttle, trickle
from objstore.repair.fencing import fence
from objstore.repair.reading import Whole, installing, look_at, pull_whole
from objstore.repair.surveyor import Surveyor
from objstore.repair.transition import Transition
from objstore.repair.trickle import ALONE_S, CALL_S, GROWTH_MAX, RECENT, Trickle, has_margin
from objstore.wire import messages as m
from tests.sim.cluster import SimClock
from tests.sim.loop import run
from tests.unit.repair.acceptors import make_world
from tests.unit.repair.looker import put
from tests.unit.repair.rig import SETTINGS, MappedCluster, Repaired, get, is_full

A, B = NodeId("A"), NodeId("B")
RECORDS = [
    Whole(b"k%03d" % n, Ballot(n + 1, 1).pack(), b"l%d" % n, b"s%d" % n, bytes([n]) * (n % 7)) for n in range(100)
]
KEYS = [one.key for one in RECORDS]


@pytest.fixture(autouse=True)
def tiny_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trickle, "ROWS", {"ballots": 7, "values": 3, "install": 2})


class Nodes:
    """Two acceptors, each call to which takes `seconds`."""

    def __init__(self, seconds: float = CALL_S / 2, *, is_wanted: bool = True) -> None:
        self.acceptors = make_world("ABC", ["ABC"]).acceptors
        self.is_up = self.acceptors.is_up
        self.seconds = seconds
        self.rows: list[int] = []  # of each page
        self.under_way = self.most_under_way = 0
        self.trickle = Trickle(self, SimClock(asyncio.get_running_loop()), lambda: is_wanted)

    async def call(
        self, node: NodeId, request: m.Request, payload: Buffer = b"", *, timeout_s: float = 4.0
    ) -> tuple[m.Reply, bytes]:
        if isinstance(request, m.RegPull | m.RegInstall):
            self.rows.append(request.limit if isinstance(request, m.RegPull) else len(request.keys))
        self.under_way += 1
        self.most_under_way = max(self.most_under_way, self.under_way)
        try:
            await asyncio.sleep(self.seconds)
            return await self.acceptors.call(node, request, payload, timeout_s=timeout_s)
        finally:
            self.under_way -= 1

    async def install(self, node: NodeId = A) -> m.Reply:
        return (await self.trickle.call(node, *installing(0, 2, RECORDS)))[0]


@pytest.mark.parametrize("every", [1, 3, 11])
@pytest.mark.parametrize("is_wanted", [True, False])
def test_what_is_installed_in_pieces_is_pulled_in_pieces_as_it_was(is_wanted: bool, every: int) -> None:
    async def main() -> None:
        nodes = Nodes(is_wanted=is_wanted)
        assert await asyncio.gather(nodes.install(A), nodes.install(B)) == [m.Ok(), m.Ok()]
        assert (nodes.rows, nodes.most_under_way) == (([2] * 100, 1) if is_wanted else ([100, 100], 2))
        assert [*(await look_at(nodes.trickle, B, 0)).ballots] == KEYS
        pulled = [one async for page in pull_whole(nodes.trickle, B, 0, KEYS, KEYS[::every]) for one in page]
        assert pulled == RECORDS[::every]
        assert (max(nodes.rows) == 7) is is_wanted

    run(main, 1)


@pytest.mark.parametrize(("is_wanted", "at_once"), [(True, 1), (False, 2)])
def test_nodes_are_prepared_and_fenced_one_after_the_other(is_wanted: bool, at_once: int) -> None:
    async def main() -> None:
        nodes = Nodes(is_wanted=is_wanted)
        await asyncio.gather(*[nodes.trickle.call(node, m.RegDrop([0], 3)) for node in (A, B)])
        assert await fence(nodes.trickle, {1: (A, B)}, 3) == {A: {1}, B: {1}}
        assert nodes.most_under_way == at_once

    run(main, 1)


def test_pages_grow_as_calls_take_longer_but_not_for_one_that_is_slow() -> None:
    async def main() -> None:
        nodes = Nodes()
        slower = [(CALL_S, 7)] * RECENT + [(3 * CALL_S, 7)] * RECENT + [(1.0, 21)] * RECENT
        for seconds, rows in [*slower, (CALL_S, 7 * GROWTH_MAX), (CALL_S, 7)]:
            nodes.seconds = seconds
            await nodes.trickle.call(A, m.RegPull(0, b"", 1000, ballots_only=True))
            assert nodes.rows[-1] == rows

    run(main, 1)


def test_an_install_ends_with_the_first_piece_that_is_refused() -> None:
    async def main() -> None:
        nodes = Nodes()
        nodes.acceptors.answer = lambda node, request, payload: (m.RegStale(9), b"")  # type: ignore[method-assign]
        assert (await nodes.install(), nodes.rows) == (m.RegStale(9), [2])

    run(main, 1)


def test_calls_that_hang_or_are_cancelled_hold_up_no_others() -> None:
    async def main() -> None:
        nodes, loop = Nodes(), asyncio.get_running_loop()
        nodes.acceptors.silent.add(B)
        began, hanging = loop.time(), [asyncio.create_task(nodes.install(B)) for _ in range(16)]
        await asyncio.sleep(ALONE_S / 2)
        for task in hanging[::2]:
            task.cancel()
        await nodes.install(A)
        assert loop.time() - began < 16 * ALONE_S + 50 * CALL_S
        ends = await asyncio.gather(*hanging, return_exceptions=True)
        assert Counter(map(type, ends)) == {asyncio.CancelledError: 8, DeadlineExceeded: 8}

    run(main, 1)


@pytest.mark.parametrize(
    ("case", "is_cut"),
    [(case, True) for case in ("clients", "a long look", "a first look")]
    + [(case, False) for case in ("no clients", "two dead", "unlimited")],
)
def test_a_leader_gives_way_to_clients_while_one_more_node_may_be_lost(
    case: str, is_cut: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    installed: list[int] = []
    install, read = RegisterStore.install, Surveyor._read

    async def counted(self: RegisterStore, request: m.RegInstall, payload: Buffer) -> object:
        installed.append(len(request.keys))
        return await install(self, request, payload)

    async def read_for_long(self: Surveyor, topology: object) -> None:
        await asyncio.sleep(3 * throttle.CLIENTS_AGE_S)
        await read(self, topology)  # type: ignore[arg-type]

    async def client(sim: MappedCluster) -> None:
        while case != "no clients":
            with suppress(ObjstoreError):
                await put(sim, "k0", 1)
            await asyncio.sleep(0.1)

    async def main() -> None:
        async with MappedCluster(1) as sim:
            await sim.engines[0].create_bucket("b")
            await asyncio.gather(*[put(sim, f"k{number}", 1) for number in range(160)])
            budget = "unlimited" if case == "unlimited" else "auto"
            repaired = Repaired(sim, replace(SETTINGS, budget=budget, out_after_s=2 * throttle.CLIENTS_AGE_S))
            await repaired.start("r1")
            writing = asyncio.create_task(client(sim))
            if case != "a first look":
                await repaired.until(is_full)
            if case.endswith("look"):
                monkeypatch.setattr(Surveyor, "_read", read_for_long)
            for machine in sim.machines[: 1 + (case == "two dead")]:
                sim.kill(machine)
            await repaired.until(lambda s: s.epoch == 2 and is_full(s))
            writing.cancel()
            assert all([await get(sim.engines[1], "b", f"k{number}") for number in range(160)])

    monkeypatch.setattr(RegisterStore, "install", counted)
    run(main, 1)
    assert sum(installed) > 50 and (max(installed) <= 3) is is_cut


@pytest.mark.parametrize(
    ("out", "down", "has"),
    [("", "", True), ("", "A", True), ("", "AB", False), ("A", "AB", True), ("AB", "AB", True), ("AB", "ABC", False)],
)
def test_the_margin_is_that_of_the_register_with_fewest_replicas(out: str, down: str, has: bool) -> None:
    """Of six nodes only one can stand in for another."""
    world = make_world("ABCDEF", ["ABCDE"])
    cluster_map = world.coordinator.now().map
    current = structs.replace(cluster_map.current, out=tuple(map(NodeId, out)))
    world.acceptors.down = dict.fromkeys(map(NodeId, down))
    assert has_margin(structs.replace(cluster_map, code=SETTINGS.code, current=current), world.acceptors) is has


def test_a_node_that_dies_during_a_long_step_is_found_out_in_time(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with MappedCluster(1) as sim:
            stepping = asyncio.Event()

            async def endless(self: Transition, now: object) -> None:
                stepping.set()
                await asyncio.Event().wait()

            monkeypatch.setattr(Transition, "advance", endless)
            await Repaired(sim).start("r1")
            sim.kill(sim.machines[0])
            await stepping.wait()
            sim.kill(sim.machines[1])
            await asyncio.sleep(3 * SETTINGS.out_after_s)

    with caplog.at_level("INFO", "objstore.repair.term"):
        run(main, 1)
    assert caplog.text.count(" is out") == 2
