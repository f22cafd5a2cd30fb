"""Registers that move while clients are under way do so in small pages, one at a time.

A node is held for tens of ms by a full page, and those of a transition come by the dozen. Small ones cost a round trip
each: so they grow where calls take long anyway, for distance, load or a slow node, to keep their rows per second.
Nothing rests on the length of a page: who pulls goes on behind the last key, and each register is installed for itself.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from typing import Final

from msgspec.structs import replace

from objstore.engine.calls import Calls
from objstore.model.cluster import ClusterMap
from objstore.model.ids import NodeId
from objstore.ports import Buffer, Clock
from objstore.wire.messages import (
    Ok,
    RegAccepts,
    RegBlanks,
    RegDrop,
    RegFence,
    RegInstall,
    RegPull,
    RegReads,
    Reply,
    Request,
)

ROWS: Final = {"ballots": 256, "values": 64, "install": 32}  # that take a node 1 or 2 ms
CALL_S: Final = 0.004  # where calls take longer, pages are as many times longer
GROWTH_MAX: Final = 8  # a slow node takes the longer for a page, the longer that is
ALONE_S: Final = 0.015  # then the next call begins beside it: its node may be far, or hang
RECENT: Final = 3  # calls, of which the quickest counts: one slow sync is no reason

_IN_TURNS: Final = (RegPull, RegInstall, RegReads, RegAccepts, RegDrop, RegFence, RegBlanks)

_Answer = tuple[Reply, bytes | memoryview]


def has_margin(cluster_map: ClusterMap, calls: Calls) -> bool:
    """Whether all registers would have a majority if one more of those who own them so far were lost."""
    owners = set(cluster_map.current.layout.nodes).difference(cluster_map.current.out)
    replicas = cluster_map.code.replicas
    fewest = min(replicas, len(owners)) - sum([not calls.is_up(node) for node in owners])
    return fewest - 1 > replicas // 2


class Trickle:
    """Calls. While it `is_wanted` pulls and installs are cut. They take turns with the pages of anti-entropy, which are
    small as they come, and with what begins a change, for which all nodes would want a core at once; others pass."""

    def __init__(self, calls: Calls, clock: Clock, is_wanted: Callable[[], bool]) -> None:
        self._calls = calls
        self._clock = clock
        self._is_wanted = is_wanted
        self._turn = asyncio.Lock()
        self._took: defaultdict[Hashable, deque[float]] = defaultdict(lambda: deque([0.0], RECENT))
        self.is_up = calls.is_up

    async def call(self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float = 4.0) -> _Answer:
        if not isinstance(request, _IN_TURNS) or not self._is_wanted():
            return await self._calls.call(node, request, payload, timeout_s=timeout_s)
        if isinstance(request, RegInstall):
            return await self._install(node, request, memoryview(payload), timeout_s)
        if not isinstance(request, RegPull):
            return await self._alone(node, "as it comes", request, payload, timeout_s)
        kind = "ballots" if request.ballots_only else "values"
        page = replace(request, limit=min(request.limit, self._rows(node, kind)))
        return await self._alone(node, kind, page, payload, timeout_s)

    async def _install(self, node: NodeId, rest: RegInstall, data: memoryview, timeout_s: float) -> _Answer:
        while True:
            first, rest = _cut(rest, self._rows(node, "install"))
            size = sum(first.data_lengths)
            answer = await self._alone(node, "install", first, data[:size], timeout_s)
            if not rest.keys or not isinstance(answer[0], Ok):
                return answer
            data = data[size:]

    def _rows(self, node: NodeId, kind: str) -> int:
        return round(ROWS[kind] * min(GROWTH_MAX, max(1.0, min(self._took[node, kind]) / CALL_S)))

    async def _alone(self, node: NodeId, kind: str, request: Request, payload: Buffer, timeout_s: float) -> _Answer:
        await self._turn.acquire()
        loop, began = asyncio.get_running_loop(), self._clock.monotonic()
        turn = loop.create_future()  # ends once, by whatever comes first
        turn.add_done_callback(lambda _: self._turn.release())
        timer = loop.call_later(ALONE_S, turn.cancel)
        try:
            answer = await self._calls.call(node, request, payload, timeout_s=timeout_s)
        finally:
            timer.cancel()
            turn.cancel()
        self._took[node, kind].append(self._clock.monotonic() - began)
        return answer


def _cut(whole: RegInstall, count: int) -> tuple[RegInstall, RegInstall]:
    """So many registers, and the others."""

    def part(rows: slice, ballots: slice) -> RegInstall:
        columns = whole.listings[rows], whole.states[rows], whole.data_lengths[rows]
        return RegInstall(whole.partition, whole.tag, whole.keys[rows], whole.ballots[ballots], *columns)

    return part(slice(count), slice(16 * count)), part(slice(count, None), slice(16 * count, None))
