"""The repairer's calls to nodes. It reads and changes registers as gateways do, for garbage above all, and nodes count
that among the calls of clients: here it is taken off again, or repair would give way to its own process.
And who has got an answer goes on with it in his turn (`slices`)."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from objstore.cluster.directory import Directory
from objstore.engine.peers import Peers, ToldBy
from objstore.model.ids import NodeId
from objstore.model.limits import RPC_TIMEOUT_S
from objstore.ports import Buffer, Clock, Transport
from objstore.repair.slices import my_turn
from objstore.wire.messages import NodeStatsReply, Reply, Request, is_of_clients


class OwnPeers(Peers):
    """Of `NodeStatsReply.client_calls` only the rise means anything: a node may have been started since."""

    def __init__(self, directory: Directory, transport: Transport, clock: Clock) -> None:
        super().__init__(directory, transport, clock)
        self._own: Counter[NodeId] = Counter()

    def send(
        self, node: NodeId, request: Request, payload: Buffer, told: ToldBy, *, timeout_s: float = RPC_TIMEOUT_S
    ) -> None:
        self._own[node] += is_of_clients(request)
        super().send(node, request, payload, told, timeout_s=timeout_s)

    async def call(
        self, node: NodeId, request: Request, payload: Buffer = b"", *, timeout_s: float = RPC_TIMEOUT_S
    ) -> tuple[Reply, bytes | memoryview]:
        before = self._own[node]  # these are ahead of it on the same connection
        self._own[node] += is_of_clients(request)
        reply, data = await super().call(node, request, payload, timeout_s=timeout_s)
        await my_turn()  # many pages may come at once
        if isinstance(reply, NodeStatsReply):
            reply = replace(reply, client_calls=reply.client_calls - before)
        return reply, data
