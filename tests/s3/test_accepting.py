"""Connections that wait are taken together, not one in each turn of the event loop."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from pathlib import Path
from typing import Any

import pytest
import uvloop

from gateway.accepting import Listener
from tests.s3.local_gateway import self_signed
from tests.unit.rpc.scripted import knock

CROWD = 60


class Greeter(asyncio.Protocol):
    def connection_made(self, transport: Any) -> None:
        transport.write(b"hello")
        transport.close()


@pytest.mark.parametrize("tls", [False, True])
def test_a_crowd_is_taken_in_a_few_turns_and_nobody_after_the_close(tls: bool, tmp_path: Path) -> None:
    context, certificate = self_signed(tmp_path) if tls else (None, None)
    made: list[Greeter] = []

    def serve() -> Greeter:
        made.append(Greeter())
        return made[-1]

    async def greeting(connection: socket.socket) -> bytes:
        trust = ssl.create_default_context(cafile=certificate) if tls else None
        name = "127.0.0.1" if tls else None
        reader, writer = await asyncio.open_connection(sock=connection, ssl=trust, server_hostname=name)
        with contextlib.closing(writer):
            return await reader.read()

    async def main() -> None:
        listener = Listener(serve, context)
        await listener.listen("127.0.0.1", 0)
        try:
            *crowd, silent, gone = [socket.create_connection(listener.address) for _ in range(CROWD)]
            gone.close()
            for _ in range(CROWD // 4):
                await asyncio.sleep(0)
            taken = len(made)
            assert set(await asyncio.gather(*map(greeting, crowd))) == {b"hello"}
        finally:
            listener.close()
        await listener.wait_closed()
        silent.close()
        assert taken == CROWD
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(listener.address)

    uvloop.run(main())


def test_thousands_may_come_in_one_turn() -> None:
    async def main() -> None:
        listener = Listener(asyncio.Protocol, None)
        await listener.listen("127.0.0.1", 0)
        try:
            knock(listener.address, 2000)
        finally:
            listener.close()

    uvloop.run(main())
