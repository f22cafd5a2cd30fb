"""One raw connection to a gateway, and a count of the ways that its requests take: ready, unparsed, parsed."""

from __future__ import annotations

import asyncio
import http.client
import json
import socket
import uuid
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO, NamedTuple
from urllib.parse import urlsplit

import pytest

from gateway.app import Gateway
from objstore.adapters.randomness import SystemRandom
from objstore.engine.identities import Identities
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, LocalGateway, local_gateway, settings
from tests.s3.memory_engine import MemoryEngine
from tests.s3.test_plain import MovedClock, World
from tests.s3.wire import Wire

X = {"Bucket": "mine", "Key": "x"}


class Heard(NamedTuple):
    status: int
    headers: dict[str, str]  # but for id and date
    body: bytes
    version: bytes


class Rig:
    """One connection to a gateway whose registers need no waiting."""

    def __init__(self, engine: MemoryEngine, gateway: LocalGateway, world: World, line: socket.socket) -> None:
        self.engine, self.gateway, self.world, self.line = engine, gateway, world, line
        line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file: BinaryIO = line.makefile("rb")
        self.s3 = world.client()
        self.parsed = self.handled = self.reads = self.waiting = 0
        self.ids: list[str] = []

    def request(self, url: str = "", method: str = "GET", more: str = "") -> bytes:
        place = urlsplit(url or self.s3.generate_presigned_url(f"{method.lower()}_object", Params=X))
        return f"{method} {place.path}?{place.query} HTTP/1.1\r\nHost: {place.netloc}\r\n{more}\r\n".encode()

    def of_sdk(self, *, ahead_s: int = 0, secret: str = SECRET_KEY, **headers: str) -> bytes:
        """A GET that is signed in its headers."""
        with Wire(self.gateway.host, self.gateway.port, ACCESS_KEY, secret) as wire:
            wire.ahead_s = ahead_s
            return wire.head("GET", "/mine/x", {"amz-sdk-invocation-id": str(uuid.uuid4()), **headers})[0]

    def hear(self, *, head: bool = False) -> Heard:
        version, status, *_ = self.file.readline().split()
        headers = dict(http.client.parse_headers(self.file))  # type: ignore[arg-type]
        self.ids.append(headers.pop("x-amz-request-id"))
        del headers["Date"]
        body = b"" if head else self.file.read(int(headers.get("Content-Length", 0)))
        return Heard(int(status), headers, body, version)

    def ask(self, request: bytes) -> Heard:
        self.line.sendall(request)
        return self.hear(head=request.startswith(b"HEAD"))

    def ask_handler(self, request: bytes) -> Heard:
        """A header that comes twice is not plain."""
        return self.ask(request.replace(b"\r\n", b"\r\nX-Twice: 1\r\nX-Twice: 2\r\n", 1))

    def hold_reads(self, monkeypatch: pytest.MonkeyPatch) -> Callable[[], object]:
        """No board vouches, and nodes answer only after what is returned was called. Reads count from now on."""
        head, gate = self.engine.head_object, asyncio.Event()

        async def slow(*name: Any) -> Any:
            self.reads += 1
            self.waiting += 1
            try:
                await gate.wait()
            finally:
                self.waiting -= 1
            return await head(*name)

        monkeypatch.setattr(self.engine.registers, "boards", False)
        monkeypatch.setattr(self.engine, "head_object", slow)
        return lambda: self.gateway.loop.call_soon_threadsafe(gate.set)

    def becomes_ready(self, request: bytes) -> bool:
        first = self.ask_handler(request)
        assert first.status < 400, first
        for _ in range(6):  # the bucket is read anew now and then
            before = self.handled
            assert self.ask(request) == first
            if self.handled == before:
                return True
        return False

    def let_gateway_read(self) -> None:
        """All that was sent so far: it has answered another connection since."""
        self.s3.list_buckets()


@pytest.fixture
def rig(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Rig]:
    engine, clock, keys = MemoryEngine(boards=True), MovedClock(), {ACCESS_KEY: SECRET_KEY}
    identities = Identities(engine.registers, clock, SystemRandom(), b"the secret of a cluster")
    handle, unparsed = Gateway.handle, Gateway.unparsed

    def counted(way: Callable[..., Any], *arguments: Any) -> Any:
        made.handled += 1
        made.parsed += way is handle
        return way(*arguments)

    monkeypatch.setattr(Gateway, "handle", lambda *arguments: counted(handle, *arguments))
    monkeypatch.setattr(Gateway, "unparsed", lambda *arguments: counted(unparsed, *arguments))
    chosen = settings(identities=identities, clock=clock, keys=keys, **getattr(request, "param", {}))
    with local_gateway(engine, chosen) as gateway, socket.create_connection((gateway.host, gateway.port), 30) as line:
        made = Rig(engine, gateway, World(gateway.url, clock, keys, identities), line)
        with made.file:
            made.s3.create_bucket(Bucket="mine")
            made.s3.put_object(**X, Body=b"one", Metadata={"of": "mine"})
            yield made


def set_policy(s3: Any, effect: str, **more: object) -> None:
    statement = {"Effect": effect, "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::mine/*"}
    s3.put_bucket_policy(Bucket="mine", Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement | more]}))
