"""What each role consists of: its parts, built in order and closed in the opposite one.

A role is an async context manager: entered, it serves and yields its address; left (by cancellation), it closes.
What is fatal later is told to `Context.fail`. Parts are imported inside the roles: a gateway need not load LMDB,
nor a node aiohttp; and only here, in the gateway role, does objstore know the package `gateway`.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from objstore import __version__
from objstore.cli.advertised import WILDCARDS, out_of_reach, reached_by, with_port_of
from objstore.cli.coordination import cluster_id_of, wrong_cluster
from objstore.cli.exporter import token_of
from objstore.cli.joining import Context, Link, announce, follow_map, join, listen, look_out, register, wait_for_map
from objstore.cluster.follow import follow
from objstore.cluster.known import forget_in_time
from objstore.cluster.lease import refreshed_every
from objstore.cluster.port import GATEWAYS, NODES, REPAIRERS, SCRUB_CONTROL_KEY
from objstore.config import missing
from objstore.deploy.site import coordinator_hosts
from objstore.model.cluster import NodeLease, encode_lease
from objstore.model.errors import ConfigError, Fatal
from objstore.model.scrubbing import ScrubControl, decode_scrub
from objstore.rpc.sockets import split_address

if TYPE_CHECKING:
    from objstore.adapters.disk import LocalDisk
    from objstore.node.service import NodeService

log = logging.getLogger(__name__)

ELECTION_TTL_MIN_S = 2.0
CHECK_AGAIN_S = 10.0
NODE_STOP_S = 5.0  # writes and their syncs that are under way when a node is asked to stop
STATS_S = 2.0  # between two looks at how full a node is


Role = Callable[[Context], AbstractAsyncContextManager[str]]


# --- coordinator -----------------------------------------------------------------------------------------------


@asynccontextmanager
async def coordinator(context: Context) -> AsyncIterator[str]:
    from objstore.adapters.disk import LocalDisk
    from objstore.cli.store import open_store
    from objstore.cluster.embedded import TABLE, open_coordinator
    from objstore.cluster.mirror import FILE, refuse_later
    from objstore.node import sealed

    section = context.config.coordinator
    _refuse_etcd(context)
    if section.data is None:
        raise missing("coordinator.data", "coordinator")
    disk = LocalDisk(section.data)
    disk.lock()
    refuse_later(disk)
    tables = (TABLE, sealed.TABLE)
    opening = partial(open_store, disk, "kv", tables, (TABLE,), substitute=FILE)
    kv = sealed.SealedKV(await asyncio.get_running_loop().run_in_executor(None, opening), (TABLE,))
    service = await open_coordinator(
        kv,
        context.clock,
        context.random,
        name=context.config.cluster.name,
        disk=disk,
        cluster_id=section.cluster_id,
    )
    service.broken.add_done_callback(lambda broken: context.fail(broken.result()))
    async with AsyncExitStack() as stack:
        stack.push_async_callback(service.close)
        yield await listen(stack, context, service, section.listen, "")


def _refuse_etcd(context: Context) -> None:
    if context.config.coordinator.kind == "etcd":
        raise ConfigError(
            f'coordinator.kind = "etcd": the coordinator is etcd then, and role {context.role} has none of its own to '
            'run. Start the other roles; or write kind = "embedded"'
        )


# --- node ------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def node(context: Context) -> AsyncIterator[str]:
    from objstore.adapters.disk import LocalDisk
    from objstore.node.identity import peek

    section = context.config.node
    if section.data is None:
        raise missing("node.data", "node")
    if not section.advertise and split_address(section.listen)[0] in WILDCARDS:
        raise ConfigError(
            f"node.listen = {section.listen!r} is every address of this machine; "
            f"set node.advertise to the one that the other processes reach it by"
        )
    disk = LocalDisk(section.data)
    disk.lock()
    async with AsyncExitStack() as stack:
        link = await join(stack, context, cluster_id=peek(disk), founding=context.random.bytes(16).hex())
        checking = asyncio.create_task(_check_cluster(context, link), name="check of the cluster")
        stack.callback(checking.cancel)
        yield await _run_node(stack, context, link, disk)


def _share_memory(stack: AsyncExitStack, service: NodeService, disk: LocalDisk, *, with_places: bool) -> None:
    """With the gateways and repairers of this machine."""
    from objstore.adapters.boards import offered
    from objstore.model import places
    from objstore.register import board

    shared = stack.enter_context(offered(service.id, board.FORMAT, service.board_words, disk.lock()))
    if shared is not None:
        service.show_on(shared)
    if with_places and (table := stack.enter_context(offered(service.id, places.FORMAT, places.WORDS, disk.lock()))):
        service.show_places(table, os.fsencode(disk.root))


async def _run_node(stack: AsyncExitStack, context: Context, link: Link, disk: LocalDisk) -> str:
    from objstore.adapters import crashes, read_around
    from objstore.adapters.process import MachineLoad, memory_bytes, starved_s
    from objstore.cli.store import CACHED_SHARE, open_store
    from objstore.node.pace import QUICK_S
    from objstore.node.quarantine import DAY_S, Bounds
    from objstore.node.service import COUNTED, INDEX, TABLES, open_node
    from objstore.node.space import Thresholds

    section = context.config.node
    is_alone = context.role == "node"  # a process can leave its note in one folder only
    suspect = not is_alone or crashes.may_have_crashed(disk.root)
    opening = partial(open_store, disk, INDEX, TABLES, COUNTED, may_have_crashed=suspect)
    kv = await asyncio.get_running_loop().run_in_executor(None, opening)
    stack.callback(kv.close)
    stack.callback(asyncio.create_task(read_around.steer(kv.file, memory_bytes() * CACHED_SHARE)).cancel)
    if is_alone:
        stack.enter_context(crashes.noted_in(disk.root))
    capacity = section.capacity or disk.space()[1]
    directory = await follow_map(stack, context, link, with_nodes=False)  # for gateways that cannot ask the coordinator
    service = await open_node(
        disk,
        kv,
        context.clock,
        context.random,
        cluster_id=link.cluster_id,
        name=context.name,
        zone=section.zone,
        capacity_bytes=capacity,
        reserve_bytes=min(section.reserve, capacity // 20),  # on a small disk the default would leave nothing
        quarantine=Bounds(section.quarantine_days * DAY_S, min(section.quarantine, capacity // 20)),
        thresholds=Thresholds(section.nearfull / 100, section.full / 100, section.backfill_full / 100),
        scrub_rate=section.scrub,
        is_loaded=MachineLoad().is_high,
        quick_s=QUICK_S,
        starved_s=partial(starved_s, os.getpid()),
        partition_bits=context.config.cluster.partition_bits,
        on_fatal=context.fail,
        newest_map=lambda: directory.raw_map,
        has_share=directory.gives_share,
    )
    stack.push_async_callback(service.close)
    _share_memory(stack, service, disk, with_places=section.short_circuit == "on")
    context.exporter.add_node(service)
    service.coordinator_away_ms = lambda: directory.away_ms
    steering = asyncio.create_task(follow(link.coordinator, SCRUB_CONTROL_KEY, partial(_steer_scrub, service)))
    stack.callback(steering.cancel)
    listening = await listen(stack, context, service, section.listen, link.cluster_id, NODE_STOP_S)
    address = with_port_of(section.advertise, listening) if section.advertise else listening
    if warning := out_of_reach(listening, address):
        log.warning("%s", warning)
    started_ms = context.clock.wall_ms()

    def lease() -> bytes:
        stats = service.stats()
        return encode_lease(
            NodeLease(
                service.id,
                context.name,
                section.zone,
                address,
                stats.capacity_bytes,
                stats.used_bytes,
                stats.free_bytes,
                started_ms,
                __version__,
                os.getpid(),
                service.has_lost_records,
                service.is_written,
                **service.report()._asdict(),
            )
        )

    value = refreshed_every(STATS_S, context.clock, lease)
    await announce(stack, context, link, NODES + service.id, value, ailment=service.ailment)
    return address


def _steer_scrub(service: NodeService, raw: bytes) -> None:
    try:
        service.steer_scrub(decode_scrub(raw) if raw else ScrubControl())
    except msgspec.DecodeError as error:
        log.error("%s cannot be read and is ignored: %s", SCRUB_CONTROL_KEY, error)


async def _check_cluster(context: Context, link: Link) -> None:
    """A node of one cluster that registers with the coordinator of another would serve nobody, and not know why."""
    ours, config = link.cluster_id, context.config
    try:
        theirs = await cluster_id_of(link.coordinator, config, context.clock, founding=ours)
        if theirs != ours:
            raise wrong_cluster(config, ours, theirs)
    except Fatal as error:
        context.fail(error)
        return
    while config.coordinator.kind == "etcd":  # it may lose everything, and is told again then
        await asyncio.sleep(CHECK_AGAIN_S)
        try:
            theirs = await cluster_id_of(link.coordinator, config, context.clock, founding=ours)
            if theirs != ours:
                raise wrong_cluster(config, ours, theirs)
        except Fatal as error:
            log.error("%s", error)  # what this node serves is right all the same


# --- gateway ---------------------------------------------------------------------------------------------------


def policy_fault(document: bytes) -> str:
    """Why a gateway would not take this policy of users; "" if it does."""
    from gateway.s3.errors import S3Error
    from gateway.s3.policies import parse

    try:
        parse(document)
    except S3Error as error:
        return error.message
    return ""


@asynccontextmanager
async def gateway(context: Context) -> AsyncIterator[str]:
    from gateway.server import help_gateway, serve_gateway
    from gateway.settings import GatewaySettings
    from objstore.adapters.boards import IS_POSSIBLE, LocalBoards
    from objstore.adapters.handover import Line
    from objstore.adapters.process import starved_s
    from objstore.cli.migrating import read_through
    from objstore.cli.notifying import deliver_from
    from objstore.cli.short_circuit import short_circuit
    from objstore.cli.workers import Workers, cache_of_each, transfers_of_each, workers_of_this_machine
    from objstore.cluster.usage import UsageReader
    from objstore.codec.erasure import available
    from objstore.engine.engine import Engine
    from objstore.engine.identities import Identities
    from objstore.engine.peers import Peers
    from objstore.register import board

    section = context.config.gateway
    if not section.keys:
        raise ConfigError(
            "gateway.keys is empty, so nobody could sign in: write a pair under [[gateway.keys]] in the configuration "
            "file, or set OBJSTORE_GATEWAY__KEYS=ACCESS:SECRET"
        )
    available()  # loads libraries, for which no descriptor may be left at the first write
    async with AsyncExitStack() as stack:
        link = await join(stack, context)
        directory = await follow_map(stack, context, link)
        usage = UsageReader(link.coordinator, context.clock)
        stack.push_async_callback(usage.close)
        count = section.workers or workers_of_this_machine()
        cache_bytes, room_bytes = cache_of_each(section.cache, count)
        peers = Peers(directory, link.transport, context.clock)
        boards = stack.enter_context(closing(LocalBoards(board.FORMAT))) if IS_POSSIBLE else None
        starved = partial(starved_s, os.getpid())
        short = short_circuit(stack, peers)
        engine = Engine(peers, context.clock, context.random, usage, cache_bytes, boards, starved, room_bytes, short)
        stack.push_async_callback(engine.close)
        sender = deliver_from(stack, engine, context.config, context.clock)
        read_through(stack, engine, context.config, context.clock, context.random)
        settings = GatewaySettings(
            region=section.region,
            keys={pair.access_key: pair.secret_key for pair in section.keys},
            clock=context.clock,
            random=context.random,
            identities=Identities(engine.registers, context.clock, context.random, context.secret),
            encryption=context.config.encryption.keys,
            notify=sender,
            lifecycle_day_ms=round(1000 * context.config.lifecycle.day_s),
            domain=section.domain or None,
            proxies=section.proxies,
            room_bytes=room_bytes,
            transfers_max=section.transfers or transfers_of_each(context.config.cluster.code, count),
            metrics=None if context.config.metrics.gateway == "off" else context.exporter.text,
            metrics_token="" if context.config.metrics.gateway == "open" else token_of(context.config),
        )
        if context.worker:
            running = help_gateway(engine, settings, section.listen, Line.of_stdin())
        else:
            running = await serve_gateway(engine, settings, *split_address(section.listen))
        running.traffic.notified = sender.counts
        running.traffic.sources = engine.sources
        running.traffic.diverted = engine.diverted
        context.exporter.add_cluster(context.config)
        pool = context.exporter.add_traffic(stack, running.traffic, count, context.pool)
        workers = Workers(context.argv, running.address, 0 if context.worker else count - 1, pool, running.share)

        async def stop() -> None:  # together: a balancer may ask any of them whether it is ready
            limits_s = section.stop_timeout_s, section.stop_notice_s
            await asyncio.gather(running.close(*limits_s), workers.close(sum(limits_s)))

        stack.push_async_callback(stop)
        workers.start()
        await wait_for_map(directory, context)
        if not context.worker:
            finding = partial(reached_by, section.advertise, running.address, coordinator_hosts(context.config))
            address = await asyncio.get_running_loop().run_in_executor(None, finding)
            lookout = look_out(stack, context, link, directory, peers.slow_nodes)
            await register(stack, context, link, lookout, GATEWAYS, address)
        yield running.address


# --- repairer --------------------------------------------------------------------------------------------------


@asynccontextmanager
async def repairer(context: Context) -> AsyncIterator[str]:
    """It answers nobody, so its address is empty."""
    from objstore.cli.migrating import walk_from
    from objstore.cli.notifying import sender_of
    from objstore.cli.short_circuit import short_circuit
    from objstore.codec.erasure import chosen
    from objstore.lifecycle.settings import LifecycleSettings
    from objstore.repair.service import Repairer
    from objstore.repair.settings import RepairSettings

    cluster, repair, lifecycle = context.config.cluster, context.config.repair, context.config.lifecycle
    settings = RepairSettings(
        code=cluster.code,
        partition_bits=cluster.partition_bits,
        codec=chosen(cluster.codec),
        initial_nodes=cluster.initial_nodes,
        down_after_s=repair.down_after_s,
        out_after_s=repair.out_after_s,
        election_ttl_s=max(ELECTION_TTL_MIN_S, context.config.lease_ttl_s),
        budget=repair.bandwidth,
        garbage_delay_s=repair.garbage_delay_s,
        lifecycle=LifecycleSettings(lifecycle.interval_s, round(1000 * lifecycle.day_s)),
    )
    async with AsyncExitStack() as stack:
        link = await join(stack, context)
        directory = await follow_map(stack, context, link)
        sender = sender_of(stack, context.config, context.clock)
        lookout = look_out(stack, context, link, directory, lambda: working.slow_nodes())
        working: Repairer = Repairer(
            link.coordinator,
            directory,
            link.transport,
            context.clock,
            context.random,
            settings,
            context.name,
            sender,
            gives_way=partial(lookout.gives_way, link.coordinator, context.name),
            short_circuit=partial(short_circuit, stack),
        )
        stack.push_async_callback(working.close)
        working.start()
        reach = link.coordinator, directory, link.transport, context.clock, context.random
        walk_from(stack, context.config, *reach, lambda: working.is_leader)
        forgetting = asyncio.create_task(
            forget_in_time(link.coordinator, context.clock, lambda: working.is_leader), name="forgetting the gone"
        )
        stack.callback(forgetting.cancel)
        context.exporter.add_cluster(context.config)
        await register(stack, context, link, lookout, REPAIRERS, "")
        yield ""


# --- all -------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def everything(context: Context) -> AsyncIterator[str]:
    """A whole cluster for a trial: what survives here is the death of nothing but the process."""
    config = context.config
    data = config.node.data
    if data is None:
        raise missing("node.data", "all")
    _refuse_etcd(context)
    async with AsyncExitStack() as stack:
        section = replace(config.coordinator, data=data / "coordinator", listen="127.0.0.1:0")
        address = await stack.enter_async_context(
            coordinator(replace(context, config=replace(config, coordinator=section)))
        )
        config = replace(config, coordinator=replace(section, address=address))
        for number in range(1, (config.cluster.initial_nodes or config.cluster.code.nodes_min) + 1):
            name = f"n{number}"
            section_of_node = replace(config.node, name=name, data=data / name, listen="127.0.0.1:0", advertise="")
            member = replace(context, name=name, config=replace(config, node=section_of_node))
            await stack.enter_async_context(node(member))
        rest = replace(context, config=replace(config, gateway=replace(config.gateway, workers=1)))
        await stack.enter_async_context(repairer(rest))
        yield await stack.enter_async_context(gateway(rest))


ROLES: dict[str, Role] = {
    "coordinator": coordinator,
    "node": node,
    "gateway": gateway,
    "repairer": repairer,
    "all": everything,
}
