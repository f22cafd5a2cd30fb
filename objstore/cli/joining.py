"""How a process becomes a part of the cluster: it connects, follows the map, listens, and says that it is there.

The roles (`objstore.cli.roles`) are put together with these."""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import msgspec

from objstore import __version__
from objstore.adapters.clock import SystemClock
from objstore.adapters.randomness import SystemRandom
from objstore.cli.coordination import WAITING_RETRY_S, Waiting, cluster_id_of, coordinator_of
from objstore.cli.exporter import Exporter
from objstore.cluster.directory import Directory
from objstore.cluster.lease import Heartbeat
from objstore.cluster.lookout import Lookout, SlowNodes
from objstore.cluster.port import KNOWN, Coordinator
from objstore.config import Config
from objstore.config.digests import digests
from objstore.model.cluster import GatewayLease, encode_lease
from objstore.model.errors import Fatal
from objstore.ports import Clock, Random, Service
from objstore.rpc.client import TcpTransport
from objstore.rpc.server import serve
from objstore.rpc.sockets import split_address

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Context:
    """One process, as its roles see it."""

    config: Config
    role: str
    name: str
    clock: Clock
    random: Random
    fatal: asyncio.Future[Fatal]
    exporter: Exporter
    worker: bool = False  # of a gateway that another process speaks for
    pool: Path | None = None  # where it and the other processes of its gateway put together what they count
    argv: Sequence[str] = ()

    @classmethod
    def of_this_process(
        cls, config: Config, role: str, name: str, *, worker: bool, argv: Sequence[str], pool: Path | None = None
    ) -> Context:
        fatal: asyncio.Future[Fatal] = asyncio.get_running_loop().create_future()
        clock = SystemClock()
        exporter = Exporter(config, role, clock)
        return cls(config, role, name, clock, SystemRandom(), fatal, exporter, worker, pool, argv)

    @property
    def secret(self) -> bytes:
        return self.config.cluster.secret.encode()

    def fail(self, error: Fatal) -> None:
        if not self.fatal.done():
            self.fatal.set_result(error)


@dataclass(frozen=True, slots=True)
class Link:
    """The way to the rest of the cluster."""

    cluster_id: str
    transport: TcpTransport
    coordinator: Coordinator


async def join(stack: AsyncExitStack, context: Context, *, cluster_id: str = "", founding: str = "") -> Link:
    """Connect, and learn which cluster this is unless that is known; waits for the coordinator then."""
    transport = TcpTransport(context.secret, cluster_id)
    stack.push_async_callback(transport.close)
    coordinator = coordinator_of(context.config, transport)
    stack.push_async_callback(coordinator.close)
    if not cluster_id:
        cluster_id = await cluster_id_of(coordinator, context.config, context.clock, founding=founding)
        transport.cluster_id = cluster_id
    return Link(cluster_id, transport, coordinator)


async def follow_map(stack: AsyncExitStack, context: Context, link: Link, *, with_nodes: bool = True) -> Directory:
    directory = Directory(link.coordinator, context.clock, with_nodes=with_nodes)
    stack.push_async_callback(directory.close)
    directory.start()
    context.exporter.add_directory(directory)
    return directory


async def wait_for_map(directory: Directory, context: Context) -> None:
    waiting = Waiting("the first cluster map", context.clock)
    while directory.topology is None:
        if directory.is_lost:  # it serves when the map is back; whoever waits for this process can go on meanwhile
            log.error("no request can be answered: %s", directory.missing())
            return
        await directory.wait_change(WAITING_RETRY_S)
        waiting.say(directory.missing())


async def listen(
    stack: AsyncExitStack, context: Context, service: Service, at: str, cluster_id: str, stop_s: float = 1.0
) -> str:
    """`stop_s`: what requests at work get to end, once this process is asked to."""
    host, port = split_address(at)
    server = await serve(service, host, port, context.secret, cluster_id)
    stack.push_async_callback(server.close, stop_s)
    return server.address


def look_out(stack: AsyncExitStack, context: Context, link: Link, directory: Directory, slow: SlowNodes) -> Lookout:
    lookout = Lookout(directory, link.transport, context.clock, slow)
    stack.callback(asyncio.create_task(lookout.run(), name="lookout").cancel)
    return lookout


async def register(
    stack: AsyncExitStack, context: Context, link: Link, lookout: Lookout, prefix: str, address: str
) -> None:
    """Under a new random id: such a process has nothing that would outlive it."""
    id = context.random.bytes(8).hex()
    settings = digests(context.config, context.role)
    lease = GatewayLease(id, context.name, address, context.clock.wall_ms(), __version__, os.getpid(), settings)

    def value() -> bytes:
        return encode_lease(msgspec.structs.replace(lease, **lookout.found()))

    await announce(stack, context, link, prefix + id, value, KNOWN + prefix + context.name)


async def announce(
    stack: AsyncExitStack,
    context: Context,
    link: Link,
    key: str,
    make_value: Callable[[], bytes],
    record: str = "",
    ailment: Callable[[], str] = str,
) -> None:
    heartbeat = Heartbeat(link.coordinator, key, make_value, context.config.lease_ttl_s, record, ailment)
    stack.push_async_callback(heartbeat.close)
    heartbeat.start()
    context.exporter.heartbeat = heartbeat
