"""Shards that queue on a full network get more time; those of a node that hangs, or is slow alone, do not."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from typing import cast

import pytest

from objstore.model.errors import DeadlineExceeded
from objstore.model.limits import MIB
from objstore.rpc import client
from objstore.rpc.client import BULK_BYTES_MIN, GRACE_S, LOOK_S, QUEUED_S, TcpTransport
from objstore.rpc.sockets import Flow, flow_of, split_address
from objstore.wire.connection import RequestReceived
from objstore.wire.messages import Named, Ok
from tests.unit.rpc.scripted import CLUSTER, PATIENCE_S, SECRET, Peer

TIMEOUT_S, STOPS_S = 3.0, 5.0
SHARD = bytes(BULK_BYTES_MIN)
WAYS = {"in": (Named("n1", b"read", True, len(SHARD)), b""), "out": (Named("n1", b"write", True), SHARD)}

Node = Callable[[float], tuple[float, bool]]  # by the time: how far its bytes have come, and whether more are under way


def moves(now: float) -> tuple[float, bool]:
    return now, True


def hangs(now: float) -> tuple[float, bool]:
    return 0, True


def stops(now: float) -> tuple[float, bool]:
    return min(now, STOPS_S), True


def owes(now: float) -> tuple[float, bool]:
    """The network is not what it is late for."""
    return now, False


def is_busy(now: float) -> tuple[float, bool]:
    """Its calls are answered at once, and there is always a new one."""
    return moves(now)


class SteppedLoop(asyncio.SelectorEventLoop):
    now = 0.0

    def time(self) -> float:
        return self.now


async def given_up_at(way: str, nodes: Sequence[Node], monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """A call to each that is never answered."""
    loop, transport = cast(SteppedLoop, asyncio.get_running_loop()), TcpTransport(SECRET, CLUSTER)
    by_port: dict[int, Node] = {}
    ended: dict[int, float] = {}

    def flow(sock: socket.socket) -> Flow:
        passed, is_under_way = by_port[sock.getpeername()[1]](loop.now)
        counted, other = int(1000 * passed), int(1000 * loop.now)  # requests and answers go the other way
        return Flow(counted, other, is_under_way) if way == "out" else Flow(other, counted, True)

    def told(port: int, reply: object, payload: object) -> None:
        if isinstance(reply, DeadlineExceeded):
            ended[port] = loop.now

    def renew(link: client._ClientLink) -> None:
        link._calls.clear()
        link.send(*WAYS[way], loop.now + TIMEOUT_S, lambda *_: None)

    monkeypatch.setattr(client, "flow_of", flow)
    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            peer = Peer()
            _, port = split_address(await stack.enter_async_context(peer.listening()))
            by_port[port], address = node, f"localhost:{port}"  # a name is taken for another machine
            transport.send(address, *WAYS[way], timeout_s=TIMEOUT_S, told=partial(told, port))
            while not isinstance(event := (await peer.events.get())[0], RequestReceived):
                pass
            if way == "in" and node is not owes:
                peer.write([b"".join(peer.connection.send_reply(event.id, Ok(), SHARD))[:-1]])
                while not transport._links[f"{address} in"].connection.mid_frame:  # noqa: ASYNC110  the clock stands
                    await asyncio.sleep(0)
        busy = [port for port, node in by_port.items() if node is is_busy]
        while len(ended) + len(busy) < len(nodes) and loop.now < 2 * GRACE_S:
            for port in busy:
                renew(transport._links[f"localhost:{port} {way}"])
            loop.now += LOOK_S
            for _ in range(3):
                await asyncio.sleep(0)
        await transport.close()
    return [ended.get(port, inf) for port in by_port]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    "expected",
    [
        [(moves, TIMEOUT_S + GRACE_S), (moves, TIMEOUT_S + GRACE_S), (hangs, TIMEOUT_S), (owes, TIMEOUT_S)],
        [(moves, TIMEOUT_S), (is_busy, inf), (hangs, TIMEOUT_S), (owes, TIMEOUT_S)],
        [(stops, STOPS_S + QUEUED_S), (stops, STOPS_S + QUEUED_S)],
    ],
    ids=["full network", "slow alone", "cut"],
)
def test_when_a_shard_is_given_up(
    way: str, expected: list[tuple[Node, float]], monkeypatch: pytest.MonkeyPatch
) -> None:
    with asyncio.Runner(loop_factory=SteppedLoop) as runner:
        found = runner.run(given_up_at(way, [node for node, _ in expected], monkeypatch))
    assert found == [seconds for _, seconds in expected]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells how a connection moves")
def test_a_flow_is_what_the_kernel_counts() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as near:
        with listener.accept()[0] as far:
            far.settimeout(PATIENCE_S)
            before = flow_of(near)
            near.sendall(bytes(1000))
            far.recv(1000, socket.MSG_WAITALL)
            far.sendall(bytes(7))
            near.recv(7, socket.MSG_WAITALL)
            assert flow_of(near) == Flow(before.delivered + 1000, before.received + 7, is_sending=False)
            near.setblocking(False)
            with contextlib.suppress(BlockingIOError):
                while True:
                    near.send(bytes(MIB))
            assert flow_of(near).is_sending
    assert flow_of(near) == flow_of(None) == Flow()
