"""Which objects are hurt, where, why, and what will happen: the worst of them, in words for people."""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence
from itertools import islice

from objstore.cluster.port import DAMAGE, Coordinator
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import RegisterKey, Space, split_upload_name
from objstore.model.survey import Damage, DamageKind, DamagePage, HurtShard, Why, encode_damage
from objstore.repair.dispatcher import Dispatcher
from objstore.repair.inventory import Inventory, segments_of
from objstore.repair.parking import Parked
from objstore.repair.record import blobs_of
from objstore.repair.slices import give_way, has_time, sliced
from objstore.repair.tally import Harm

LISTED_MAX = 500
PER_PAGE = 100
SHARDS_LISTED = 8  # per object
AT_ONCE = 2000  # in a slice


class DamageBoard:
    """The keys `damage/0`, `damage/1` ... of the coordinator."""

    def __init__(self, coordinator: Coordinator) -> None:
        self._coordinator = coordinator
        self._shown: list[tuple[int, list[Damage]]] = []  # empty: not known

    async def publish(self, found: Sequence[DamagePage]) -> None:
        """Unless they are there; pages that are not needed any more go. Raises what the coordinator raises."""
        wanted = [(page.total, page.items) for page in found]
        if wanted == self._shown:
            return
        self._shown = []  # a put that fails may have happened
        keys = [f"{DAMAGE}{number}" for number in range(len(found))]
        for key, page in zip(keys, found, strict=True):
            await self._coordinator.put(key, encode_damage(page))
        for entry in (await self._coordinator.range(DAMAGE))[0]:
            if entry.key not in keys:
                await self._coordinator.delete(entry.key)
        self._shown = wanted


def printable(raw: bytes) -> str:
    """What is not UTF-8, or not to be printed, is escaped."""
    text = raw.decode(errors="backslashreplace")
    return "".join(one if one.isprintable() else one.encode("unicode_escape").decode() for one in text)


def name_of(inventory: Inventory, raw: bytes) -> tuple[str, str]:
    """(bucket, key) of a register."""
    key = RegisterKey.unpack(raw)
    bucket = inventory.bucket_names.get(BucketId(key.bucket), f"bucket {key.bucket.hex()}")
    if key.space is Space.PART:
        number = int.from_bytes(key.name[16:], "big")
        return bucket, f"part {number} of upload {key.name[:16].hex()}"
    if key.space is Space.UPLOAD:
        name, upload = split_upload_name(key.name)
        return bucket, f"{printable(name)} (upload {upload.hex()})"
    return bucket, printable(key.name)


def item_name(inventory: Inventory, segment: bytes) -> str:
    """ "bucket/key" of the object that a segment belongs to."""
    blob = inventory.blob(segment)
    users = inventory.users_of(blob.id) if blob is not None else ()
    return "/".join(name_of(inventory, users[0])) if users else segment.hex()


async def pages(inventory: Inventory, dispatcher: Dispatcher, as_of_ms: int, now: float) -> list[DamagePage]:
    """At least one; together the LISTED_MAX worst."""
    harmed, worst = inventory.tally.harmed(inventory.records, LISTED_MAX), list[tuple[int, bytes]]()
    total = inventory.tally.count(Harm.DAMAGED) + inventory.tally.count(Harm.MISPLACED)
    async for some in sliced(zip(harmed.values(), harmed, strict=True), AT_ONCE):
        worst = heapq.nsmallest(LISTED_MAX, worst + some)
    items = []
    for place, (_, key) in enumerate(worst, 1):
        if not inventory.tally.is_harmed(key):  # since the last turn of the event loop
            continue
        items.append(_describe(inventory, dispatcher, key, place, now))
        if items[-1].hurt_total > SHARDS_LISTED or not has_time():  # it may have thousands of segments
            await give_way()
    groups = [items[first : first + PER_PAGE] for first in range(0, max(1, len(items)), PER_PAGE)]
    return [DamagePage(as_of_ms, total, group) for group in groups]


def _describe(inventory: Inventory, dispatcher: Dispatcher, key: bytes, place: int, now: float) -> Damage:
    bucket, name = name_of(inventory, key)
    code = inventory.code
    flawed = [
        segment
        for ref in blobs_of(inventory.record(key)).values()
        for segment in segments_of(ref)
        if segment in inventory.flaws and inventory.flaws[segment].debt
    ]
    if not flawed:
        return Damage(
            bucket, name, "metadata", code.shards, code.shards, next="metadata replicas are brought up to date"
        )
    worst = min(flawed, key=lambda segment: inventory.flaws[segment].rank)
    flaw = inventory.flaws[worst]
    blob = inventory.blob(worst)
    shards = blob.k + blob.m if blob is not None else code.shards
    names = inventory.node_names
    hurt = list(islice((one for segment in flawed for one in hurt_shards(inventory, segment, names)), SHARDS_LISTED))
    total = max(len(hurt), sum([inventory.flaws[segment].hurt for segment in flawed]))
    kind = _kind(flaw.readable, flaw.harm, blob.k if blob is not None else code.k)
    return Damage(bucket, name, kind, flaw.readable, shards, hurt, total, _next(dispatcher, worst, names, place, now))


def _kind(readable: int, harm: Harm, k: int) -> DamageKind:
    if readable < k:
        return "unreadable"
    if harm is Harm.MISPLACED:
        return "misplaced"
    return "minimum" if readable == k else "reduced"


def hurt_shards(inventory: Inventory, segment: bytes, names: Mapping[NodeId, str]) -> list[HurtShard]:
    """Shards that are not where they belong, or nowhere."""
    blob = inventory.blob(segment)
    if blob is None:
        return []
    number = int.from_bytes(segment[16:], "big")
    copies = inventory.shards_listed(segment)
    owners = inventory.topology.data_owners(inventory.partition_of(segment))[: blob.k + blob.m]
    found = []
    for shard, home in enumerate(owners):
        why = _why(inventory, shard, home, copies)
        if why is not None:
            found.append(HurtShard(number, shard, names.get(why[1], why[1]), why[0]))
    return found


def _why(
    inventory: Inventory, shard: int, home: NodeId, copies: Sequence[tuple[int, NodeId]]
) -> tuple[Why, NodeId] | None:
    """And the node that it is about."""
    holders = [node for one, node in copies if one == shard]
    readable = [node for node in holders if node in inventory.live]
    if not readable and holders:
        return "node down", holders[0]
    if not readable:
        return ("missing" if home in inventory.live else "node down"), home
    if home in readable or home not in inventory.live:
        others = {node for one, node in copies if one != shard and node in inventory.live}
        return ("crowded", readable[0]) if set(readable) <= others else None
    return "misplaced", home


def _next(dispatcher: Dispatcher, segment: bytes, names: Mapping[NodeId, str], place: int, now: float) -> str:
    failure = dispatcher.failures.get(segment)
    if failure is not None:
        times = "once" if failure.attempts == 1 else f"{failure.attempts} times"
        return f"failed {times}, again in {max(0.0, failure.again_at - now):.0f} s: {failure.error}"
    if dispatcher.is_running(segment):
        return "being repaired now"
    parked = dispatcher.why_parked(segment)
    if parked is Parked.HOPELESS:
        rescuers = sorted(names.get(node, node) for node in dispatcher.rescuers_of(segment))
        if rescuers:
            return f"{' '.join(rescuers)} must return"
        return "too many shards are gone: restore it from elsewhere, or delete it"
    if parked is Parked.BLOCKED:
        return "no node is left for a shard: start or add a node"
    if parked is Parked.NO_ROOM:
        full = " ".join(sorted(names.get(node, node) for node in dispatcher.full))
        return f"waits for room on {full}: delete objects or add nodes"
    if parked is Parked.WAITING:
        return "waits for its node to return; `objstore repair now` does not wait"
    return f"queued, position {place}"
