"""Who can be reached: addresses from the directory, health from what calls experience.

Two sources are joined: a lease in the coordinator says that a node lives, a failed call says that it does not
answer us. The second matters while a lease has not run out yet and while the coordinator is away.
Nothing here decides correctness; it only orders whom to ask first, and says for whom it is of no use to wait.

A node is *gone* when it has had no lease for GONE_S, and was asked in vain for as long. Each step of a request has
patience of its own, to ride out a restart. But patience with those who are gone is used up for all: else a request that
stood in line would wait twice, and the few keys without a quorum would keep all connections of a client from the rest.
They are still asked, briefly, and by one ping at a time that may take long: any answer brings them back.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import TypeAlias

from objstore.cluster.directory import Directory
from objstore.engine.admission import Admission
from objstore.engine.calls import ask
from objstore.engine.probes import Probes
from objstore.engine.stragglers import ByWork
from objstore.model import limits
from objstore.model.errors import (
    DeadlineExceeded,
    InsufficientStorage,
    ObjstoreError,
    QuorumLost,
    StaleEpoch,
    Unreachable,
)
from objstore.model.ids import NodeId
from objstore.placement.topology import Topology
from objstore.ports import Buffer, Clock, Transport
from objstore.register.quorum import Sets, has_majority, members
from objstore.wire.messages import (
    MapFound,
    MapRead,
    Named,
    Ping,
    Reply,
    Request,
    answer_bytes,
    encode_message,
    is_sealed,
)

log = logging.getLogger(__name__)

SUSPECT_S = 0.5  # after a failed call a node is asked last for this long, doubled per failure in a row
SUSPECT_MAX_S = 4.0
REFRESH_S = 1.0  # how long is waited for a later map at a time
REFRESH_NODES = 3  # asked at a time
GONE_S = 2.5  # with the time of a lease and a last try that is within OPERATION_TIMEOUT_S
LAST_TRY_S = 0.5  # that a call to who is gone still gets, and a step that needs him


ToldBy: TypeAlias = Callable[[NodeId, Reply | ObjstoreError, bytes | memoryview], None]
"""Who answered, or did not; and what. As `ports.Told`."""


@dataclass(slots=True)
class _Health:
    pause_s: float = SUSPECT_S / 2
    suspect_until: float = 0.0
    silent_since: float = inf  # when the first call was made that it has not answered


class Peers:
    """Calls to nodes by id. One per process."""

    def __init__(self, directory: Directory, transport: Transport, clock: Clock) -> None:
        self.directory = directory
        self.admission = Admission()
        self.stragglers = ByWork()
        self.probes = Probes(self.send, self.live, self.stragglers)
        self._transport = transport
        self._clock = clock
        self._health: dict[NodeId, _Health] = {}
        self._addresses: dict[NodeId, str] = {}
        self._unlisted: set[NodeId] = set()  # have no lease, and answered the last call all the same
        self._pinged: set[NodeId] = set()  # who are gone, and may yet answer
        self._refreshing: asyncio.Task[None] | None = None
        self._asked = 0  # nodes, for the map
        self.told_map: set[NodeId] = set()  # nodes that have said which map they remember
        self._encoded_request: Request | None = None  # the last one, and
        self._encoded: tuple[bytes, bool, int] = b"", False, 0
        self._closed = False
        self._look_after = 0.0  # when the leases may be read again for a node that does not answer

    @property
    def topology(self) -> Topology:
        topology = self.directory.topology
        if topology is None:
            raise QuorumLost(f"this process has no cluster map: {self.directory.missing()}")
        return topology

    async def refresh(self, known: Topology | None = None, partition: int | None = None) -> None:
        """After a stale answer: read the map again, in the coordinator and at a few nodes; who asks meanwhile waits for
        the same. Returns with a later map at once, without one when all have answered or REFRESH_S are over; and at
        once if the map is not the `known` one any more, by which the stale question was asked.

        The nodes are asked because the data path needs no coordinator; next time it will be other nodes.

        `partition`: whose owners have refused. If it still waits for its turn, that has come all the same: by a map
        that nobody shows, or by a release that knows no turns."""
        if known is None or self.topology.map is known.map:
            await asyncio.shield(self._begin_refresh())
        if known is not None and partition is not None and self.topology.epoch == known.epoch:
            self.directory.hasten(partition)

    def _begin_refresh(self) -> asyncio.Task[None]:
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = asyncio.create_task(self._read_map(), name="refresh of the map")
        return self._refreshing

    async def _read_map(self) -> None:
        before = self.topology
        nodes = self.live() or before.node_ids
        some = [nodes[(self._asked + i) % len(nodes)] for i in range(min(REFRESH_NODES, len(nodes)))]
        self._asked += len(some)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + REFRESH_S
        asking = [asyncio.create_task(self._ask_coordinator()), *(asyncio.create_task(self._ask(n)) for n in some)]
        try:
            while asking and self.topology.map is before.map and (left_s := deadline - loop.time()) > 0:
                done, _ = await asyncio.wait(asking, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
                asking = [task for task in asking if task not in done]
        finally:
            for task in asking:
                task.cancel()
            await asyncio.gather(*asking, return_exceptions=True)

    async def _ask_coordinator(self) -> None:
        try:
            await self.directory.refresh()
        except ObjstoreError as error:
            log.debug("the coordinator does not show the map: %s", error)

    async def ask_everybody(self) -> None:
        """Read the map of every node that has a lease; those that do not answer soon are not waited for."""
        nodes = list(self.directory.nodes)
        await asyncio.gather(*(self._ask(node, timeout_s=limits.CONNECT_TIMEOUT_S) for node in nodes))

    async def _ask(self, node: NodeId, timeout_s: float = limits.RPC_TIMEOUT_S) -> None:
        try:
            _, raw = await ask(self, node, MapRead(), MapFound, timeout_s=timeout_s)
        except ObjstoreError as error:
            log.debug("node %s does not show the map: %s", node, error)
            return
        self.told_map.add(node)
        if raw:
            self.directory.offer(bytes(raw))

    async def call(
        self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float = limits.RPC_TIMEOUT_S
    ) -> tuple[Reply, bytes | memoryview]:
        """One request to one node. Errors as Transport.call; they are remembered for `is_up`."""
        address = self._address_of(node)
        if node not in self.directory.nodes:
            timeout_s = self._shortened(node, timeout_s)
        try:
            answer = await self._transport.call(address, self._named(node, request), payload, timeout_s=timeout_s)
        except ObjstoreError as error:
            self._failed(node, error, timeout_s)
            raise
        self._answered(node)
        return answer

    def send(
        self,
        node: NodeId,
        request: Request,
        payload: Buffer,
        told: ToldBy,
        *,
        timeout_s: float = limits.RPC_TIMEOUT_S,
    ) -> None:
        """As `call`, for many at once: see Transport.send."""
        try:
            address = self._address_of(node)
        except Unreachable as error:
            asyncio.get_running_loop().call_soon(told, node, error, b"")
            return
        if node not in self.directory.nodes:
            timeout_s = self._shortened(node, timeout_s)
        heard = partial(self._heard, node, timeout_s, told)
        self._transport.send(address, self._named(node, request), payload, timeout_s=timeout_s, told=heard)

    def buffer_for(self, node: NodeId | None, length: int, offset: int) -> memoryview:
        """As Transport.buffer_for; any node, or none, may get it in the end."""
        return self._transport.buffer_for(self._addresses.get(node, "") if node else "", length, offset)

    def _heard(
        self, node: NodeId, timeout_s: float, told: ToldBy, reply: Reply | ObjstoreError, data: bytes | memoryview
    ) -> None:
        if isinstance(reply, ObjstoreError):
            self._failed(node, reply, timeout_s)
        elif self._health or node not in self.directory.nodes:
            self._answered(node)
        told(node, reply, data)

    def _named(self, node: NodeId, request: Request) -> Named:
        """The address may be another node's by now. The same request often goes to several nodes."""
        if request is not self._encoded_request:
            self._encoded_request = request
            self._encoded = encode_message(request), is_sealed(request), answer_bytes(request)
        return Named(node, *self._encoded)

    def _address_of(self, node: NodeId) -> str:
        lease, address = self.directory.nodes.get(node), self._addresses.get(node)
        if lease is not None and address != lease.address:
            address = self._addresses[node] = lease.address
            self._health.pop(node, None)  # it was started again: what it did before says nothing
        if address is None:
            self._note_asked(node)
            self._look_again()
            raise Unreachable(f"node {node} has never been seen by this process")
        return address

    def _failed(self, node: NodeId, error: ObjstoreError, timeout_s: float) -> None:
        if isinstance(error, Unreachable | DeadlineExceeded):
            health = self._health.setdefault(node, _Health())
            health.pause_s = min(health.pause_s * 2, SUSPECT_MAX_S)
            health.suspect_until = self._clock.monotonic() + health.pause_s
            waited_s = timeout_s if isinstance(error, DeadlineExceeded) and node not in self._unlisted else 0.0
            health.silent_since = min(health.silent_since, self._clock.monotonic() - waited_s)
            self._unlisted.discard(node)
            self._look_again()
            if waited_s and self.is_gone(node):
                self._ping(node)
            return
        if node in self._health:
            self._health[node].silent_since = inf
        if isinstance(error, StaleEpoch):
            self._begin_refresh()  # nobody waits for it: what was asked of this node others can do

    def _answered(self, node: NodeId) -> None:
        if self._health:
            self._health.pop(node, None)
        if not self.directory.lease(node):
            self._unlisted.add(node)

    def close(self) -> None:
        """Connections are about to end, and what is still under way on them: that says nothing of the nodes."""
        self._closed = True
        self.probes.close()

    def _look_again(self) -> None:
        """A node does not answer where it is looked for. That it registered anew may not have reached us yet: the
        answer to a watch can be lost, and the next one is far away. Nobody waits; once per REFRESH_S is enough."""
        if self._closed:
            return
        if self.directory.topology is not None and self._clock.monotonic() >= self._look_after:
            self._look_after = self._clock.monotonic() + REFRESH_S
            self._begin_refresh()

    def is_up(self, node: NodeId) -> bool:
        """Has a lease and did not just fail; or answers us, while nobody can say who has a lease."""
        lease = self.directory.lease(node)
        if lease is None:
            return bool(self.directory.problem) and node in self._unlisted
        return not self._just_failed(node) or self._addresses.get(node) != lease.address  # started again since

    def _just_failed(self, node: NodeId) -> bool:
        health = self._health.get(node)
        return health is not None and self._clock.monotonic() < health.suspect_until

    def is_gone(self, node: NodeId) -> bool:
        return self._gone_at(node) <= self._clock.monotonic()

    def is_hopeless(self, sets: Sets, tried_s: float) -> bool:
        """Of a step that needs a majority of each of these, and has asked all in vain for so long."""
        left = [node for node in members(sets) if not self.is_gone(node)]
        return tried_s >= LAST_TRY_S and not all(has_majority(one, left) for one in sets)

    def _gone_at(self, node: NodeId) -> float:
        health = self._health.get(node)
        return inf if health is None else max(self.directory.lost_at(node), health.silent_since) + GONE_S

    def _shortened(self, node: NodeId, timeout_s: float) -> float:
        """Of a call to one without a lease: it ends when he is gone."""
        if node in self._unlisted:
            return timeout_s
        self._note_asked(node)
        return min(timeout_s, max(LAST_TRY_S, self._gone_at(node) - self._clock.monotonic()))

    def _note_asked(self, node: NodeId) -> None:
        health = self._health.setdefault(node, _Health())
        health.silent_since = min(health.silent_since, self._clock.monotonic())

    def _ping(self, node: NodeId) -> None:
        """On a machine out of breath a lease ends before its holder does, and no answer comes in LAST_TRY_S."""

        def told(reply: Reply | ObjstoreError, data: bytes | memoryview) -> None:
            self._pinged.remove(node)
            if not isinstance(reply, ObjstoreError):
                self._answered(node)

        if node not in self._pinged and not self._closed:
            self._pinged.add(node)
            ping = self._named(node, Ping())
            self._transport.send(self._addresses[node], ping, b"", timeout_s=limits.RPC_TIMEOUT_S, told=told)

    def are_up(self, nodes: tuple[NodeId, ...]) -> tuple[bool, ...]:
        """`is_up` of each."""
        if not self._health and all(map(self.directory.nodes.__contains__, nodes)):
            return (True,) * len(nodes)
        return tuple(self.is_up(node) for node in nodes)

    def is_full(self, node: NodeId) -> bool:
        """Says in its lease that it takes no new data. Not believed while nobody can say it anew."""
        return node in self.directory.full and not self.directory.problem

    def takes_data(self, node: NodeId) -> bool:
        return self.is_up(node) and not self.is_full(node)

    def may_take_data(self, node: NodeId) -> bool:
        """Perhaps, whatever its lease says of its life."""
        return not self._just_failed(node) and not self.is_full(node)

    def need_room(self) -> None:
        """Before new data is taken from a client. InsufficientStorage when so many nodes are full that the rest could
        not hold it. Nodes that are missing and not given up may be back in a moment: the write itself finds out, and
        its client may try again."""
        topology = self.topology
        full = [node for node in topology.node_ids if self.is_full(node)] if self.directory.full else []
        if not full:
            return
        out = topology.map.newest.out
        roomy = sum(node not in out and not self.is_full(node) for node in topology.node_ids)
        if roomy <= topology.code.k:
            names = topology.map.names_of(full)
            raise InsufficientStorage(
                f"The cluster is full: {names} take no new data, and {topology.code.k + 1} nodes with room are needed. "
                "Delete objects, or add nodes. What was deleted gives its space back soon: objstore status says when."
            )

    def has_lease(self, node: NodeId) -> bool:
        """Not given up by the coordinator, though it may just have failed a call."""
        return self.directory.lease(node) is not None

    def live(self) -> tuple[NodeId, ...]:
        """Members that are up, in the order of the map."""
        return tuple(node for node in self.topology.node_ids if self.is_up(node))

    def slow_nodes(self) -> dict[str, tuple[str, ...]]:
        """As `GatewayLease.slow`."""
        lasting = self.stragglers.lasting(asyncio.get_running_loop().time())
        return {lease.name: works for node, works in sorted(lasting.items()) if (lease := self.directory.lease(node))}

    def up_first(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        return sorted(nodes, key=lambda node: not self.is_up(node))
