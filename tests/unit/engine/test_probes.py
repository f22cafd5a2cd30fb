"""One node that is late, with everything or with its disk, sets the pace of nothing that a majority can do."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from objstore.engine.probes import PINGS_PER_S, Probes
from objstore.engine.stragglers import PROBED_PAUSE_S, ByWork
from objstore.model.ids import NodeId
from objstore.node.sync_times import HUNG_S
from objstore.register.quorum import sparing
from objstore.wire.messages import Pong
from tests.sim.cluster import SimCluster, SimNode
from tests.sim.loop import PROCESS, run
from tests.sim.seeds import first_of
from tests.unit.repair.rig import body, get

LATE_S = 0.04  # no hedge helps
KEYS = [f"k{number}" for number in range(8)]


def make_late(machine: SimNode, monkeypatch: pytest.MonkeyPatch) -> None:
    assert machine.service is not None
    handle = machine.service.handle

    async def late(*arguments: Any) -> Any:
        await asyncio.sleep(LATE_S)
        return await handle(*arguments)

    monkeypatch.setattr(machine.service, "handle", late)


@pytest.mark.parametrize("what", ["all", "disk"])
@pytest.mark.parametrize("late", first_of(1, range(5)))
def test_requests_stop_waiting_for_it(late: int, what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(2, nodes=6, repairer_count=1) as sim:
            (one, two), now = sim.engines[:2], asyncio.get_running_loop().time
            await one.create_bucket("b")
            work: dict[str, Callable[[str], Awaitable[object]]] = {
                "put": lambda key: one.put_object("b", key, body(b"data"), 4, {}),
                "known": lambda key: get(one, "b", key),
                "changed": lambda key: get(two, "b", key),
                "list": lambda key: two.list_objects("b", after=key),
                "delete": lambda key: two.delete_object("b", key),
            }

            async def slowest() -> dict[str, float]:
                found = dict.fromkeys(work, 0.0)
                for key in KEYS:
                    for name, do in work.items():
                        began = now()
                        await do(key)
                        found[name] = max(found[name], now() - began)
                return found

            if what == "all":
                make_late(sim.machines[late], monkeypatch)
            else:
                sim.loop.slow_jobs[sim.machines[late].name] = 10 * LATE_S
            began = now()
            while now() - began < 3:
                await slowest()
            assert {name: took_s for name, took_s in (await slowest()).items() if took_s >= LATE_S} == {}

    run(main, 2)


def test_it_is_asked_before_one_that_is_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(2, nodes=6, repairer_count=1) as sim:
            engine, now = sim.engines[0], asyncio.get_running_loop().time
            await engine.create_bucket("b")
            for key in KEYS:
                await engine.put_object("b", key, body(b"data"), 4, {})
            sim.loop.kill("repairer1")
            make_late(sim.machines[0], monkeypatch)
            for machine in sim.machines[1:3]:
                sim.kill(machine, dark=True)
            await asyncio.sleep(10)
            for key in KEYS * 8:
                began = now()
                await get(engine, "b", key)
                assert now() - began < 2 * LATE_S + 0.01  # the bucket, and the key
            assert engine.peers.probes.slow()

    run(main, 2)


def test_a_node_whose_disk_hangs_is_asked_last_then_replaced_for_as_long(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(2, nodes=7, repairer_count=1) as sim:
            (one, two), machine, job_s = sim.engines[:2], sim.machines[0], sim.loop.job_s
            assert machine.service is not None
            await one.create_bucket("b")
            sim.loop.slow_jobs[machine.name] = 1.0
            monkeypatch.setattr(sim.loop, "job_s", lambda: 3 * HUNG_S if PROCESS.get() == machine.name else job_s())
            for key in KEYS * 3:
                await one.put_object("b", key, body(b"data"), 4, {})
                await two.put_object("b", key, body(b"more"), 4, {})
                two.peers.probes.note(1.0)
                await asyncio.sleep(0.1)
            assert two.peers.probes.behind() == [machine.service.id]
            await asyncio.sleep(2 * HUNG_S)
            assert one.peers.topology.map.current.out == (machine.service.id,)
            del sim.loop.slow_jobs[machine.name]
            monkeypatch.undo()
            assert await sim.converged(10 * HUNG_S) == ""

    run(main, 2)


def test_it_is_spared_only_where_every_set_has_a_majority_without_it() -> None:
    a, b, c, d = map(NodeId, "abcd")
    assert sparing(((a, b, c),), (True, True, True), [a]) == (False, True, True)
    assert sparing(((a, b, c),), (True, False, True), [a]) == (True, False, True)
    assert sparing(((a, b, c), (a, b, d)), (True, True, True, False), [a]) == (True, True, True, False)


class Nodes:
    """`late_s`: of the first, by the time when it is asked."""

    def __init__(self, count: int, late_s: Callable[[float], float]) -> None:
        self.ids, self.late_s, self.pings = [NodeId(f"n{number}") for number in range(count)], late_s, 0
        self.probes = Probes(self._send, lambda: self.ids, ByWork())

    def _send(self, node: NodeId, request: object, payload: bytes, told: Callable[..., None]) -> None:
        loop, self.pings = asyncio.get_running_loop(), self.pings + 1
        loop.call_later(self.late_s(loop.time()) * (node == "n0"), told, node, Pong("", "node", node, 0), b"")

    async def complain(self, for_s: float, every_s: float) -> None:
        for _ in range(round(for_s / every_s)):
            self.probes.note(1.0)
            await asyncio.sleep(every_s)


def test_a_node_that_runs_in_bursts_is_found_by_who_is_in_step_with_it_and_is_cleared_when_that_ends() -> None:
    async def main() -> None:
        start = asyncio.get_running_loop().time()
        nodes = Nodes(8, lambda now: 0.0 if (at := (now - start + 0.001) % 0.05) < 0.005 else 0.05 - at)
        await nodes.complain(3, 0.05)
        assert nodes.probes.slow() == ["n0"]
        nodes.late_s = lambda now: 0.0
        await nodes.complain(PROBED_PAUSE_S / 3, 0.05)
        assert not nodes.probes.slow()

    run(main, 1)


def test_pings_are_few_and_none_while_nothing_takes_long() -> None:
    async def main() -> None:
        nodes = Nodes(100, lambda now: 0.0)
        nodes.probes.note(0.001)
        await asyncio.sleep(60)
        assert not nodes.pings
        await nodes.complain(60, 0.1)
        assert 0 < nodes.pings <= 61 * PINGS_PER_S

    run(main, 1)
