"""What `objstore bench` does to a cluster of this machine: ends nodes, brings them back, and asks how repair goes."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from typing import TypeVar

from objstore.admin.collect import observe
from objstore.admin.snapshot import build
from objstore.admin.status import Status
from objstore.bench.processes import with_children
from objstore.bench.rebuild import Look, Rebuilt
from objstore.local import commands
from objstore.local.folder import Folder
from objstore.model.cluster import ErasureCode
from objstore.model.errors import InvalidRequest, ObjstoreError, Unavailable

_CHAOS_TIMEOUT_S = 45.0
_WHOLE_S = 180.0
_NOTHING_S = 10.0  # that a dead node is given up for, and nothing is found to be repaired
_TICK_S = 0.25
_WORKING = ("running", "throttled")
_STUCK = ("paused", "blocked", "failed")
_STUCK_S = 30.0

T = TypeVar("T")


class OwnCluster:
    """A cluster of `objstore up`, by its data folder."""

    def __init__(self, folder: Folder) -> None:
        self.folder = folder

    def pids(self) -> list[int]:
        return with_children(member.pid for member in self.folder.running().members if member.pid)

    def nodes(self) -> list[str]:
        return [member.name for member in self.folder.running().members if member.role == "node"]

    def check(self, name: str) -> None:
        """InvalidRequest if it has no such process."""
        names = [member.name for member in self.folder.running().members]
        if name not in names:
            raise InvalidRequest(f"{self.folder.path} has no process {name!r}; there are {' '.join(names)}")

    async def act(self, action: str, name: str) -> str:
        """One of those of `objstore chaos`. What was done."""
        command = commands.Command(action, name)
        text = await _waiting(partial(commands.send, self.folder, command, timeout_s=_CHAOS_TIMEOUT_S))
        return text.partition(" (")[0]  # without signals and pids

    async def status(self, *, by_leases: bool = False) -> Status:
        state = self.folder.running()
        look = partial(observe, state.coordinator, state.cluster_secret, local=True, by_leases=by_leases)
        return await _waiting(lambda: build(look()))

    @asynccontextmanager
    async def harmed(self, is_over: Callable[[], bool]) -> AsyncIterator[Callable[[str], Awaitable[str]]]:
        """Gives what kills a process. Afterwards these are started again and the cluster is waited for, so that the
        next phase is not about this one; unless the bench `is_over`."""
        dead, killed = [member for member in self.folder.running().members if not member.pid], list[str]()

        def has_settled(status: Status) -> bool:
            if not dead:
                return status.verdict == "HEALTHY"
            are_back = all(node.state == "up" and node.share for node in status.nodes if node.name in killed)
            is_idle = status.repair is None or status.repair.state not in _WORKING
            return are_back and is_idle and (status.is_whole or any(member.role == "node" for member in dead))

        async def kill(name: str) -> str:
            killed.append(name)
            try:
                return await self.act("kill", name)
            except InvalidRequest:  # it did not run
                killed.remove(name)
                raise

        try:
            yield kill
        finally:
            for name in killed:
                try:
                    await self.act("start", name)
                except InvalidRequest as error:
                    print(f"{name}: {error}", file=sys.stderr)
            if killed:
                await self._wait(has_settled, is_over)

    async def _wait(self, has_settled: Callable[[Status], bool], is_over: Callable[[], bool]) -> None:
        deadline = time.monotonic() + _WHOLE_S
        while not is_over() and not has_settled(status := await self.status()):
            if time.monotonic() > deadline:
                print(f"not healthy after {_WHOLE_S:.0f} s: {status.summary}", file=sys.stderr)
                return
            await asyncio.sleep(_TICK_S)

    async def to_repair(self) -> str:
        """The node to end for that. InvalidRequest where its share could not be made again, or not that alone."""
        status = await self.status()
        owners = [node for node in status.nodes if node.share and node.state != "out"]
        code = ErasureCode.parse(status.code)
        if down := [node.name for node in owners if node.state == "down"]:
            raise InvalidRequest(
                f"repair is measured of one node, but {down[0]} is down: objstore chaos start {down[0]}"
            )
        if len(owners) <= code.nodes_min:
            raise InvalidRequest(
                f"repair needs a node to take the shards of the one that is killed: EC {code} has them on "
                f"{code.nodes_min}, and there are {len(owners)}. Start a cluster with more --nodes"
            )
        return [name for name in self.nodes() if name in {node.name for node in owners}][-1]

    async def repair_of(self, name: str) -> Look:
        """To be called before the node is ended: how its repair goes. That raises Unavailable once it is stuck."""
        before = (await self.status()).receipts
        idle_since, went_on_at = 0.0, inf

        async def look() -> Rebuilt:
            nonlocal idle_since, went_on_at
            try:
                status = await self.status(by_leases=True)  # handshakes with all would delay the GETs that are measured
            except ObjstoreError as error:
                return Rebuilt("waiting", 0, 0, text=str(error))
            receipt = next(
                (one for one in reversed(status.receipts) if one.kind == "repair" and one not in before), None
            )
            node, progress = status.node(name), status.repair
            if progress is None or progress.state not in _STUCK or went_on_at == inf:
                went_on_at = time.monotonic()
            elif time.monotonic() - went_on_at > _STUCK_S:
                raise Unavailable(f"repair is {progress.state}: {progress.reason}; look at: objstore status")
            if receipt is not None and status.is_whole and (node is None or node.state in ("down", "out")):
                seconds = (receipt.finished_ms - receipt.started_ms) / 1000
                return Rebuilt("done", receipt.objects, receipt.bytes, seconds, "full redundancy", receipt.started_ms)
            if progress is not None and progress.state in _WORKING and progress.kind == "repair":
                idle_since = 0.0
                return Rebuilt("working", progress.done, progress.bytes_done, 0.0, status.summary, progress.started_ms)
            if node is not None and node.state == "out" and status.is_whole:
                idle_since = idle_since or time.monotonic()
                if time.monotonic() - idle_since > _NOTHING_S:
                    return Rebuilt("done", 0, 0, text="it held nothing that had to be made again")
            return Rebuilt("waiting", 0, 0, text=status.summary)

        return look


async def _waiting(call: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(None, call)
