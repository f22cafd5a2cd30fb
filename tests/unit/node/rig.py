"""A node on a simulated disk, with what its tests need: envelopes, ballots, power cuts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from random import Random
from typing import Any, TypeVar

from objstore.codec.envelope import EnvelopeHeader, encode_header, seal, shape_of
from objstore.model import limits
from objstore.model.clock import Ballot
from objstore.model.errors import Fatal
from objstore.model.filepart import FilePart
from objstore.model.ids import BlobId
from objstore.model.manifest import FragmentId
from objstore.node.index import QUARANTINE, Held, copies_of, find, pack, partition_of
from objstore.node.journal import FOLDER, Journal
from objstore.node.register_rows import INLINE
from objstore.node.sealed import SealedKV
from objstore.node.service import COUNTED, TABLES, NodeService, open_node
from objstore.node.volumes import padded
from objstore.ports import KV, Buffer, Disk, Scans
from objstore.wire.messages import Reply, Request
from tests.sim.disk import SimDisk
from tests.sim.kv import SimKV

CLUSTER = "c" * 32
BUCKET = bytes(range(16))
BITS = 4
T = TypeVar("T")


class InlineLoop(asyncio.SelectorEventLoop):
    """Runs jobs at once, and tells of them in its next turn: one order of events, with any release of Python, and no
    threads around the simulated stores."""

    untold: list[Callable[[], None]] | None = None  # while it is set, whoever took it tells

    def run_in_executor(self, executor: object, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        done: asyncio.Future[T] = self.create_future()
        try:
            end = partial(done.set_result, func(*args))
        except Exception as error:  # noqa: BLE001 - handed to whoever waits, like a real executor does
            end = partial(done.set_exception, error)

        def tell() -> None:
            if not done.cancelled():
                end()

        (self.call_soon if self.untold is None else self.untold.append)(tell)
        return done


def run(main: Coroutine[Any, Any, T]) -> T:
    with asyncio.Runner(loop_factory=InlineLoop) as runner:
        return runner.run(main)


class FakeClock:
    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        return self.now

    def wall_ms(self) -> int:
        return int(self.now * 1000)


class SeededRandom:
    def __init__(self, seed: int) -> None:
        self._random = Random(seed)

    def bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)


class Rig:
    """The parts that outlive a process: disk, store, clock."""

    def __init__(self, disk: Disk | None = None, kv: KV | None = None) -> None:
        self.sim_disk = SimDisk()
        self.sim_kv = SimKV(TABLES)
        self.disk: Disk = disk or self.sim_disk
        self.kv: KV = kv or self.sim_kv
        self.clock = FakeClock()
        self.random = SeededRandom(1)
        self.fatal: list[Fatal] = []

    @property
    def rows(self) -> SealedKV:
        """What is in the store, to look at."""
        return SealedKV(self.kv, COUNTED)

    @property
    def durable_rows(self) -> Scans:
        """With those that wait for the store, in the node that was opened last."""
        return self._node._commits.laid_over()

    @property
    def journal(self) -> Journal:
        """Of the node that was opened last."""
        return self._node._commits._journal

    @property
    def journal_bytes(self) -> int:
        """What its files take of the disk."""
        return sum(padded(self.disk.open(f"{FOLDER}/{name}").size()) for name in self.disk.list_dir(FOLDER))

    def held(self, fragment: bytes) -> Held | None:
        return find(self.rows, fragment, self._node._commits.ahead)

    async def open(self, **changes: Any) -> NodeService:
        self.rows.check(also=[INLINE])
        settings: dict[str, Any] = {
            "cluster_id": CLUSTER,
            "name": "n1",
            "zone": "z1",
            "capacity_bytes": 1 << 40,
            "reserve_bytes": limits.MIB,
            "partition_bits": BITS,
            "volume_bytes": 4 * limits.MIB,
            "on_fatal": self.fatal.append,
        }
        self._node = await open_node(self.disk, self.kv, self.clock, self.random, **(settings | changes))
        return self._node

    def crash(self, random: Random) -> None:
        self.sim_disk.crash(random)
        self.sim_kv.crash(random)


def with_node(test: Callable[[Rig, NodeService], Awaitable[None]], rig: Rig | None = None, **settings: Any) -> None:
    """Run one test on a fresh node, and close it."""
    rig = rig or Rig()

    async def main() -> None:
        node = await rig.open(**settings)
        try:
            await test(rig, node)
        finally:
            await node.close()

    run(main())


async def ask(node: NodeService, request: Request, payload: Buffer = b"") -> Reply:
    reply, _ = await node.handle(request, bytes(payload))
    return reply


async def level(node: NodeService) -> None:
    """All rows are in the store that may wait for it."""
    await node._commits.flush()


async def fetch(node: NodeService, request: Request) -> bytes:
    _, payload = await node.handle(request, b"")
    return payload.read() if isinstance(payload, FilePart) else bytes(payload)


def ballot(time: int, proposer: int = 7) -> bytes:
    return Ballot(time, proposer).pack()


def blob_in(partition: int, salt: int = 0) -> BlobId:
    """A blob whose segment 0 belongs to that partition."""
    number = salt << 32
    while True:
        blob = BlobId(number.to_bytes(16, "big"))
        if partition_of(FragmentId(blob, 0, 0).pack(), 1 << BITS) == partition:
            return blob
        number += 1


def envelope(
    fragment: FragmentId, size: int = 10_000, *, cluster: str = CLUSTER, fill: int = 1, cell_size: int = 4096
) -> tuple[bytes, list[bytes]]:
    """Header and sealed cells of a shard of a 2+1 segment of `size` bytes, filled from a seed."""
    header = EnvelopeHeader(
        cluster_id=cluster,
        bucket=BUCKET,
        bucket_name="photos",
        key=b"cat.jpg",
        blob=fragment.blob,
        blob_size=size,
        segment=fragment.segment,
        shard=fragment.shard,
        epoch=1,
        codec="zfec",
        k=2,
        m=1,
        cell_size=cell_size,
        segment_length=size,
        created_ms=1_700_000_000_000,
        about={},
    )
    shape = shape_of(header)
    random = Random(fill)
    cells = []
    for stripe in range(shape.stripes):
        cell = random.randbytes(shape.cell_length(fragment.shard, stripe))
        cells.append(cell + seal(fragment, stripe, cell))
    return encode_header(header), cells


def whole(fragment: FragmentId, size: int = 10_000, **how: Any) -> bytes:
    header, cells = envelope(fragment, size, **how)
    return b"".join((header, *cells))


def in_quarantine(kv: Scans, fragment: bytes) -> list[tuple[bytes, Held, str]]:
    """(row key, what lies there, reason) of every damaged copy of one fragment, oldest first."""
    copies = [copy for copy in copies_of(kv, [fragment]) if copy.table == QUARANTINE]
    return [(copy.key, copy.held, copy.row[len(pack(copy.held)) :].decode()) for copy in copies]
