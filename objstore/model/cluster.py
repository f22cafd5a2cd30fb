"""The cluster map: who belongs to the cluster, which layout holds, and how far a change of it has come.

One record in the coordinator (key `map`), changed only by compare-and-swap. A *view* says who owns what:
a base layout (changed by operators) with some nodes declared out (changed by failures); out nodes are
substituted by the handoff order, so a node that comes back finds its old slots. `objstore.placement.topology`
computes the owners of a view. While `next` is set a partition is *joint* until it is marked synced.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import Literal, get_args

import msgspec

from objstore.model.errors import InvalidRequest
from objstore.model.formats import Buffer, msgpack_decoder
from objstore.model.ids import NodeId
from objstore.model.scrubbing import ScrubReport

Level = Literal["ok", "near", "full", "backfill", "reserve"]
"""How full a node says it is (objstore/node/space.py): from full on it takes no new data, from backfill on nothing from
repair either, and in the reserve only what gives space back."""

LEVELS: tuple[Level, ...] = get_args(Level)  # ascending
_NONE = msgspec.Raw(msgspec.msgpack.encode(None))


def is_at_least(level: Level, bound: Level) -> bool:
    return LEVELS.index(level) >= LEVELS.index(bound)


class ErasureCode(msgspec.Struct, frozen=True, order=True):
    """k data shards and m parity shards: any m may be lost."""

    k: int
    m: int

    def __post_init__(self) -> None:
        if not (1 <= self.k and 1 <= self.m and self.k + self.m <= 32):
            raise InvalidRequest(f"erasure code {self.k}+{self.m}: need k >= 1, m >= 1, k+m <= 32")

    @property
    def shards(self) -> int:
        return self.k + self.m

    @property
    def replicas(self) -> int:
        """Acceptors of a metadata partition: metadata survives the same m losses as data."""
        return 2 * self.m + 1

    @property
    def nodes_min(self) -> int:
        """Distinct nodes that a cluster needs to hold every shard and every replica."""
        return max(self.shards, self.replicas)

    def __str__(self) -> str:
        return f"{self.k}+{self.m}"

    @classmethod
    def parse(cls, text: str) -> ErasureCode:
        k, plus, m = text.strip().partition("+")
        if not (plus and k.isdigit() and m.isdigit()):
            raise InvalidRequest(f"erasure code {text!r} is not of the form k+m; for example 4+2")
        return cls(int(k), int(m))


class ClusterIdentity(msgspec.Struct, frozen=True):
    """Made once, when the cluster is."""

    id: str  # 32 hex digits
    name: str = ""  # for people


class Node(msgspec.Struct, frozen=True):
    """A member. Its address is not here: it comes with its lease and may change."""

    id: NodeId
    name: str
    zone: str
    capacity_bytes: int  # weight in the placement


class Layout(msgspec.Struct, frozen=True):
    """Owners per partition, as indexes into `nodes`; position = slot (shard index, replica index).

    data: 2**partition_bits rows of k+m entries; meta: as many rows of 2m+1. A row has no node twice.
    """

    nodes: tuple[NodeId, ...]
    data: tuple[tuple[int, ...], ...]
    meta: tuple[tuple[int, ...], ...]


class View(msgspec.Struct, frozen=True):
    epoch: int  # rises by one with every change of layout or out
    layout: Layout
    out: tuple[NodeId, ...] = ()  # sorted; substituted by the handoff order


class ClusterMap(msgspec.Struct, frozen=True):
    cluster_id: str  # 32 hex digits, in every envelope and handshake
    code: ErasureCode
    partition_bits: int
    codec: str  # name of the erasure codec for new objects
    nodes: tuple[Node, ...]
    current: View
    next: View | None = None  # epoch == current.epoch + 1
    synced: bytes = b""  # one bit per partition of `next`: metadata installed on a majority of the new owners
    recovering: int = 0  # the epoch that a recovery of lost metadata has taken; until it holds nobody else acts on this
    plan: str = ""  # id of the last plan of an operator that was carried out (model/plan.py)
    leaving: tuple[NodeId, ...] = ()  # members that are none any more once `next` holds
    waiting: bytes = b""  # as `synced`: still with the old owners alone, until its turn; safe to ignore
    to_move: int = 0  # registers of the partitions that change owners with `next`, as counted when it began; for people
    moved: int = 0  # ... and of those that are synced
    format: int = 1  # of the map, and of all that the processes of the cluster tell each other and keep

    @property
    def partitions(self) -> int:
        return 1 << self.partition_bits

    def is_synced(self, partition: int) -> bool:
        return _has_bit(self.synced, partition)

    def is_waiting(self, partition: int) -> bool:
        return _has_bit(self.waiting, partition)

    @property
    def synced_count(self) -> int:
        return int.from_bytes(self.synced, "big").bit_count()

    @property
    def how_far(self) -> tuple[int, int]:
        """Work that is done and all work, of the change to `next`. Most partitions are empty, so registers count; and
        each partition as one more, so that it is all only at the end, also where nobody has counted."""
        return self.moved + self.synced_count, self.to_move + self.partitions

    def marked(self, synced: Collection[int], waiting: Collection[int], moved: int = 0) -> ClusterMap:
        """With these partitions synced too, which have `moved` registers, and only those waiting."""
        none = bytes(-(-self.partitions // 8))
        done, later = _with_bits(self.synced or none, synced), _with_bits(none, waiting) if waiting else b""
        return msgspec.structs.replace(self, synced=done, waiting=later, moved=min(self.moved + moved, self.to_move))

    @property
    def newest(self) -> View:
        return self.next or self.current

    @property
    def progress(self) -> tuple[int, int, int]:
        """Rises with every change of who owns what: of two maps of a cluster the one with the higher is the later."""
        return self.newest.epoch, self.current.epoch, self.synced_count - int.from_bytes(self.waiting).bit_count()

    def names_of(self, nodes: Collection[NodeId]) -> str:
        """Of those that are members, for people."""
        return " ".join(sorted(node.name for node in self.nodes if node.id in nodes))


def _has_bit(bits: bytes, partition: int) -> bool:
    return bool(bits) and bool(bits[partition >> 3] >> (partition & 7) & 1)


def _with_bits(before: bytes, partitions: Collection[int]) -> bytes:
    bits = bytearray(before)
    for partition in partitions:
        bits[partition >> 3] |= 1 << (partition & 7)
    return bytes(bits)


class NodeLease(msgspec.Struct, frozen=True):
    """What a live node says of itself under `nodes/<id>` in the coordinator; gone with its lease."""

    id: NodeId
    name: str
    zone: str
    address: str  # host:port of its RPC
    capacity_bytes: int
    used_bytes: int  # of shards
    free_bytes: int
    started_ms: int
    version: str
    pid: int = 0
    lost: bool = False  # it holds journals of former lives, for recovery (objstore/node/lost.py)
    written: bool = False  # it holds registers, fragments or fences
    level: Level = "ok"
    room_bytes: int | None = None  # what it still takes of new data; None: it does not say
    index_used_bytes: int = 0
    index_size_bytes: int = 0  # what its index may grow to; 0: it does not say
    damaged: int = 0  # fragments that are in quarantine and were not made anew here since
    damaged_ms: int = 0  # when the last of them was found; 0 = none was
    scrub: ScrubReport = ScrubReport()
    sync_ms: int = 0  # what making a write durable usually took in the last minute; 0: too few to tell
    journal_bytes: int = 0  # of its record journal, with what compaction has not given back yet

    def as_member(self) -> Node:
        return Node(self.id, self.name, self.zone, self.capacity_bytes)

    @property
    def held_bytes(self) -> int:
        """What people call used: small objects are in the journal."""
        return self.used_bytes + self.index_used_bytes + self.journal_bytes

    @property
    def has_former_life(self) -> bool:
        """It was a member of a cluster map. Where there is none, that one was lost: no first map is made of it."""
        return self.lost or self.written or self.used_bytes > 0


class GatewayLease(msgspec.Struct, frozen=True):
    """Under `gateways/<id>` (and, with the same fields, `repairers/<id>`)."""

    id: str
    name: str
    address: str
    started_ms: int
    version: str
    pid: int = 0
    settings: dict[str, str] = {}  # digests of those that must be the same for all: config/digests.py
    unreached: tuple[str, ...] = ()  # names of nodes that do not answer this process, though they have a lease
    unreached_why: str = ""  # what becomes of a call to the first of them
    clock_ms: int = 0  # its clock minus the median of those of the nodes
    slow: dict[str, tuple[str, ...]] = {}  # names of nodes that it has long gone round: in "reads", "writes", "pings"


def who_died(known: Iterable[GatewayLease], alive: Iterable[GatewayLease]) -> list[GatewayLease]:
    """Of one role, by their names: a process that was started again has another id."""
    names = {lease.name for lease in alive}
    return [lease for lease in known if lease.name not in names]


class _Undecoded(ClusterMap, frozen=True):
    current: msgspec.Raw  # type: ignore[assignment]
    next: msgspec.Raw = _NONE  # type: ignore[assignment]


_decode_but_views = msgpack_decoder(_Undecoded, "the cluster map", known=1)
_decode_view = lru_cache(2)(msgspec.msgpack.Decoder(View).decode)


def decode_map(raw: Buffer) -> ClusterMap:
    """Raises Fatal for an unknown format, msgspec.DecodeError for what is no map.

    Its views are nearly all of it, and the same in the many maps of one change. Every process reads each of these at
    the same moment, while clients wait: so views are decoded once."""
    found = _decode_but_views(raw)
    fields = msgspec.structs.asdict(found)
    fields["current"] = _decode_view(bytes(found.current))
    fields["next"] = None if found.next == _NONE else _decode_view(bytes(found.next))
    return ClusterMap(**fields)


encode_identity = msgspec.json.Encoder().encode
decode_identity = msgspec.json.Decoder(ClusterIdentity).decode
encode_map = msgspec.msgpack.Encoder().encode
encode_lease = msgspec.msgpack.Encoder().encode
decode_node_lease = msgspec.msgpack.Decoder(NodeLease).decode
decode_gateway_lease = msgspec.msgpack.Decoder(GatewayLease).decode
