"""Who gets a connection, and what a caller is told who gets none."""

from __future__ import annotations

import asyncio
import socket

import pytest

from objstore.model.errors import (
    DeadlineExceeded,
    Unreachable,
)
from objstore.rpc.client import TcpTransport
from objstore.rpc.server import serve
from objstore.wire.messages import (
    Ok,
    Ping,
)
from tests.unit.rpc.scripted import CLUSTER, PATIENCE_S, SECRET, Peer, Run, Scripted, both_loops, cluster_of_two
from tests.unit.rpc.test_client import free_address


@both_loops
@pytest.mark.parametrize(
    ("secret", "cluster_id", "why"),
    [(b"wrong", CLUSTER, "secrets of the two sides differ"), (SECRET, "c2", "cluster c2")],
)
def test_a_stranger_is_refused_with_the_reason(run: Run, secret: bytes, cluster_id: str, why: str) -> None:
    async def main() -> None:
        service = Scripted()
        server = await serve(service, "127.0.0.1", 0, SECRET, CLUSTER)
        transport = TcpTransport(secret, cluster_id)
        with pytest.raises(Unreachable, match=why):
            await transport.call(server.address, Ping(), timeout_s=PATIENCE_S)
        assert service.started == 0 and not transport.connected(server.address)
        await transport.close()
        await server.close()

    run(main())


def test_a_process_that_joins_needs_the_secret_only() -> None:
    async def main() -> None:
        async with cluster_of_two(Scripted()) as (_, server):
            newcomer = TcpTransport(SECRET, "")
            assert (await newcomer.call(server.address, Ping(), timeout_s=PATIENCE_S))[0] == Ok()
            await newcomer.close()

    asyncio.run(main())


@both_loops
def test_a_refused_connection_is_reported_and_the_next_call_tries_again_at_once(run: Run) -> None:
    async def main() -> None:
        address = free_address()
        transport = TcpTransport(SECRET, CLUSTER)
        for _ in range(2):
            with pytest.raises(Unreachable, match=rf"{address}: no connection \(Connection refused\)"):
                await transport.call(address, Ping(), timeout_s=PATIENCE_S)
        assert not transport.connected(address)
        host, _, port = address.rpartition(":")
        server = await serve(Scripted(), host, int(port), SECRET, CLUSTER)
        assert (await transport.call(address, Ping(), timeout_s=PATIENCE_S))[0] == Ok()
        assert transport.connected(address)
        await transport.close()
        await server.close()

    run(main())


@both_loops
def test_calls_that_find_no_connection_share_one_attempt(run: Run) -> None:
    async def main() -> None:
        peer = Peer()
        async with peer.listening() as address:
            transport = TcpTransport(SECRET, CLUSTER)
            calls = [asyncio.ensure_future(transport.call(address, Ping(), timeout_s=PATIENCE_S)) for _ in range(20)]
            for _ in range(21):
                await peer.events.get()
            assert peer.connections == 1
            await transport.close()
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert all(isinstance(result, Unreachable) for result in results)

    run(main())


@both_loops
def test_a_listener_that_never_shakes_hands_is_given_up(run: Run) -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as mute:
            address = f"127.0.0.1:{mute.getsockname()[1]}"
            transport = TcpTransport(SECRET, CLUSTER, connect_timeout_s=0.1)
            with pytest.raises(Unreachable, match=r"no answer within 0\.1 s"):
                await transport.call(address, Ping(), timeout_s=PATIENCE_S)
            patient = TcpTransport(SECRET, CLUSTER, connect_timeout_s=PATIENCE_S)
            with pytest.raises(DeadlineExceeded):
                await patient.call(address, Ping(), timeout_s=0.1)
            waiting = asyncio.ensure_future(patient.call(address, Ping(), timeout_s=PATIENCE_S))
            await asyncio.sleep(0)
            await patient.close()
            with pytest.raises(Unreachable, match="this side was closed"):
                await waiting
            await transport.close()

    run(main())


def test_something_else_that_listens_there_is_named() -> None:
    async def main() -> None:
        async def http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            await reader.read()
            writer.close()

        server = await asyncio.start_server(http, "127.0.0.1", 0)
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        transport = TcpTransport(SECRET, CLUSTER)
        with pytest.raises(Unreachable, match="does not speak the objstore protocol"):
            await transport.call(address, Ping(), timeout_s=PATIENCE_S)
        await transport.close()
        server.close()
        await server.wait_closed()

    asyncio.run(main())


@pytest.mark.parametrize("address", ["", "host", "host:", ":1", "host:x", "host:70000", "::1:80"])
def test_a_malformed_address_is_unreachable_and_says_how_to_write_one(address: str) -> None:
    async def main() -> None:
        transport = TcpTransport(SECRET, CLUSTER)
        with pytest.raises(Unreachable, match="write host:port"):
            await transport.call(address, Ping(), timeout_s=PATIENCE_S)
        await transport.close()

    asyncio.run(main())
