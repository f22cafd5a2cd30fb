"""Keeps an Inventory true to the cluster: asks nodes what changed, and re-reads only that.

One look: change counters of all nodes, registers that changed, counters again, fragments that came and went, then
judging. Registers come before fragments on purpose: whatever was committed when the registers were read has its
fragments on disk when nodes tell of them, so a fresh object never looks damaged. Partitions are read whole where nodes
cannot tell what has changed there. One that changes all the time is read when many of its registers have, or every
BUSY_S, and the rarer the longer that takes, unless an object just seen needs it. Where all counters are what they were
when nothing was left to read, a look is over with that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, nullcontext
from dataclasses import dataclass
from itertools import chain
from operator import attrgetter

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.cluster import ErasureCode
from objstore.model.errors import ObjstoreError, StaleEpoch
from objstore.model.ids import NodeId
from objstore.placement.topology import Topology
from objstore.ports import Clock
from objstore.register.acceptor import NONE
from objstore.repair import comparing, following
from objstore.repair.following import Digest, FollowedRegisters, Part, evened, turned
from objstore.repair.fragment_survey import FragmentSurvey
from objstore.repair.inventory import Inventory
from objstore.repair.last_read import Counters, RegistersRead, moved
from objstore.repair.proof import Proof
from objstore.repair.reading import StateOf, read_record, scan_states
from objstore.repair.slices import give_way, has_time
from objstore.wire.messages import (
    NodeStats,
    NodeStatsReply,
    RegDigested,
    RegDigests,
)

log = logging.getLogger(__name__)

STATS_TIMEOUT_S = 1.0
WIDTH = 16  # calls in flight
JUDGED_AT_ONCE = 50  # in a slice,
JUDGED_SLICES = 20  # ... and so many while a turn has time: with one, jobs and transitions leave the survey none
LOADED_AT_ONCE = 100  # registers in a slice
LARGE_AT_ONCE = 2
BACKLOGS_AT_ONCE = 4
BACKLOG_ROUNDS = 8  # each is a fraction of the one before, unless writers are faster than the survey
MANY_DISPUTES = 256  # of a partition: it waits for them to be mended, as to read it again and again costs as much
SPARSE = 4  # up to so many changed registers are read one by one instead of by a scan


@dataclass(frozen=True, slots=True)
class Dispute:
    """A settled register whose newest state some answering owners lack."""

    key: bytes
    ballot: bytes
    source: NodeId
    lagging: tuple[NodeId, ...]


class Surveyor:
    """`inventory` is complete once `look` has returned; before that its numbers mean nothing."""

    def __init__(self, calls: Calls, clock: Clock, code: ErasureCode) -> None:
        self.inventory = Inventory(code)
        self.complete = False
        self.listed = False  # in the last look every member that answers has told what it holds
        self.stats: dict[NodeId, NodeStatsReply] = {}  # of the members that answer
        self.disputes: dict[int, list[Dispute]] = {}
        self.rests = False  # the last look found all as it was read before
        self.known_at = float("-inf")  # of no partition is anything older loaded; -inf: not all were read yet
        self.proof = Proof()
        self._calls = calls
        self._clock = clock
        self._meta: dict[int, RegistersRead] = {}
        self._fragments = FragmentSurvey(calls, clock, self.inventory.holdings)
        self._registers = FollowedRegisters(calls)
        self._large = asyncio.Semaphore(LARGE_AT_ONCE)
        self._put_off: set[int] = set()  # partitions that the last look has left for the next one
        self._has_failed = False  # registers of some partition could not be read in this look
        # Counters under which all was read, of registers and of fragments.
        self._meta_rest: Counters | None = None
        self._data_rest: Counters | None = None
        self._meta_seen: Counters | None = None  # under which every partition was last looked at

    def hurry(self) -> None:
        """The next look reads whatever has changed, partitions that change all the time too."""
        for look in self._meta.values():
            look.at = float("-inf")
        self._fragments.hurry()

    def note_mended(self, partition: int) -> None:
        """Its disputes, as far as they could be: the next look reads it."""
        self._meta[partition].is_waiting = False

    async def look(self, topology: Topology, order: int = 0) -> bool:
        """`order`: the newest that operators have given (`RepairControl.orders`).

        False: it is not to be shown. Either no member answers, so it says nothing of the data. Or it is the first,
        and lacks a partition; or replicas differ, and only the next look tells a write on its way from a missed one."""
        is_first, self._has_failed = not self.stats, False
        self._begin(topology, await self._ask_all(topology), order)
        with following.listening(self.stats, self._registers.listen, self._fragments.listen, self._ask):
            await self._read(topology)
        self.complete = True
        is_unsure = is_first and (self._has_failed or any(look.suspects for look in self._meta.values()))
        return bool(self.stats) and not is_unsure

    def _begin(self, topology: Topology, stats: dict[NodeId, NodeStatsReply], order: int) -> None:
        """Any partition may have objects that lack a shard of a node that is back, or out: all are due then."""
        back = {node for node, told in stats.items() if node not in self.stats or self.stats[node].boot != told.boot}
        if self.proof.begin(topology.epoch, topology.map.partitions, order, is_back=bool(back)):
            self.hurry()
            self._meta_rest = self._meta_seen = None
            for look in self._meta.values():
                look.heard = tuple(node for node in look.heard if node not in back)
        self.stats = stats

    async def _read(self, topology: Topology) -> None:
        self.inventory.set_cluster(topology, self.stats)
        self.inventory.begin_look()
        needed: dict[int, None] = {}
        counters = (topology, {node: (stats.boot, stats.meta_changes) for node, stats in self.stats.items()})
        self.rests = counters == self._meta_rest
        if self.rests:
            self.known_at = self._clock.monotonic()
        else:
            needed = await self._read_registers(counters)
            self._meta_rest = counters if all(look.rests for look in self._meta.values()) else None
            self.proof.note_lost(self.inventory.lost_sight())
            late = await self._ask_all(topology)
            # Who has restarted meanwhile is left out, and so is back in the next look.
            self.stats = {n: late[n] for n, early in self.stats.items() if n in late and late[n].boot == early.boot}
            self.inventory.set_cluster(topology, self.stats)
        counters = (topology, {node: (stats.boot, stats.data_changes) for node, stats in self.stats.items()})
        self.listed = True
        if counters != self._data_rest:
            self.rests = False
            self.listed = await self._fragments.read(self.stats, topology.map.partitions, needed)
            self._data_rest = counters if self._fragments.rests(self.stats) else None
        self.inventory.end_look()
        await self._fragments.forget_former(topology, self.inventory.flaws)
        await self._judge()

    async def _judge(self) -> None:
        while not self.inventory.is_judged:
            for _ in range(JUDGED_SLICES):
                self.inventory.judge(JUDGED_AT_ONCE)
                if self.inventory.is_judged or not has_time():
                    break
            await give_way()

    async def _ask_all(self, topology: Topology) -> dict[NodeId, NodeStatsReply]:
        answers: dict[NodeId, NodeStatsReply | None] = {}

        async def one(node: NodeId) -> None:
            answers[node] = await self._ask(node, STATS_TIMEOUT_S)

        asked = [node for node in topology.node_ids if self._calls.is_up(node)]
        await in_parallel(len(asked), asked, one)
        return {node: stats for node in asked if (stats := answers[node]) is not None}

    async def _ask(self, node: NodeId, timeout_s: float = limits.RPC_TIMEOUT_S) -> NodeStatsReply | None:
        """Also while a look goes on: by these answers the pace knows of clients, and it soon forgets them."""
        try:
            return (await ask(self._calls, node, NodeStats(True), NodeStatsReply, timeout_s=timeout_s))[0]
        except ObjstoreError as error:
            log.debug("survey: node %s does not answer: %s", node, error)
            return None

    # --- registers ---

    async def _read_registers(self, counters: Counters) -> dict[int, None]:
        """Load what changed. Returns the data partitions that blobs not seen before are in."""
        topology, now = counters[0], self._clock.monotonic()
        await self._registers.hear(topology, self.stats)
        needed: dict[int, None] = {}
        await self._catch_up(topology, needed)
        due = await self._due(counters, now)
        digests = await self._digests(due)
        changed = await self._ask_for_changed(topology, due, digests)
        put_off, self._put_off = self._put_off, set()

        async def one(partition: int) -> None:
            look = self._meta[partition]
            parts = evened(changed.get(partition, {}), self.inventory.records.get(partition, {}))
            is_all = bool(parts) and self._is_all(partition, parts)
            if look.is_early and not is_all:
                return
            if parts and not is_all:
                if partition not in put_off and not look.is_guessed:
                    self._put_off.add(partition)
                    look.signature = None  # more has changed just now: the next look knows it
                    return
                parts = {}
            began = self._clock.monotonic()
            try:
                complete = await self._read_partition(topology, partition, due[partition], digests, parts, needed)
            except ObjstoreError as error:
                level = logging.INFO if self.proof.awaits(partition) else logging.DEBUG
                log.log(level, "survey: registers of partition %d: %s", partition, error)
                self._has_failed = True
                if isinstance(error, StaleEpoch) and topology.map.is_waiting(partition):
                    look.refused_in = topology.epoch
                return
            self._registers.follow(partition, look.suspects)
            look.signature, look.at = look.seen if complete else None, now
            look.took_s = self._clock.monotonic() - began
            if self._is_majority(topology, partition, [n for n in due[partition] if (n, partition) in digests]):
                look.known_at = now
                self.proof.note_read(partition)
            elif not self._is_majority(topology, partition, due[partition]):
                self.proof.note_read(partition)  # no more can be known before a node is back

        await in_parallel(WIDTH, due, one)
        self.known_at = max(self.known_at, min(look.known_at for look in self._meta.values()))
        return needed

    async def _catch_up(self, topology: Topology, needed: dict[int, None]) -> None:
        """Work off backlogs, and those of what was written meanwhile. Where one is left the partition is read whole."""
        hopeless: set[int] = set()

        async def one(partition: int) -> None:
            look = self._meta.get(partition)
            owners = tuple(node for node in topology.meta_view(partition).sets[0] if node in self.stats)
            hopeless.add(partition)
            if look is None or look.digest is None or not self._is_majority(topology, partition, owners):
                return
            try:
                if await self._work_off(topology, partition, owners, needed):
                    hopeless.remove(partition)
            except ObjstoreError as error:
                log.debug("survey: backlog of partition %d: %s", partition, error)

        for _ in range(BACKLOG_ROUNDS):
            if not (behind := [partition for partition in self._registers.behind() if partition not in hopeless]):
                return
            await in_parallel(BACKLOGS_AT_ONCE, behind, one)
            await self._registers.hear(topology, self.stats, until_now=True)

    async def _work_off(
        self, topology: Topology, partition: int, owners: Sequence[NodeId], needed: dict[int, None]
    ) -> bool:
        """False: owners differ in so many that all has to be compared."""
        known, left = self.inventory.records.get(partition, {}), 0
        async with aclosing(self._registers.backlog(partition, owners)) as pages:
            async for alike, differing in pages:
                # No digest vouches for a page: owners that lack more than a tombstone may have dropped the partition.
                sure = [one for one in alike if one.ballot != NONE or one.key not in known or known[one.key].dead]
                unchanged = self._take_changed(topology, partition, sure, needed, is_everybody=False)
                self._registers.caught_up(partition, [one.key for one in sure], unchanged)
                left += differing + len(alike) - len(sure)
                if left > following.KEYS_MAX:
                    return False
        return True

    async def _due(self, counters: Counters, now: float) -> dict[int, tuple[NodeId, ...]]:
        """Partitions that are to be read, with their owners that answer."""
        topology, touched, self._meta_seen = counters[0], moved(self._meta_seen, counters), None
        due: dict[int, tuple[NodeId, ...]] = {}
        for partition in range(topology.map.partitions):
            if partition and not partition % 1024:
                await give_way()
            look = self._meta.get(partition) or self._meta.setdefault(partition, RegistersRead())
            if partition not in touched and look.rests:
                look.known_at = now
                continue
            view = topology.meta_view(partition)
            answering = tuple(node for node in view.sets[0] if node in self.stats)
            signature = (view.tag, *((n, *self._meta_counter(n, partition)) for n in answering))
            look.is_waiting &= answering == look.heard
            is_back = not set(answering).issubset(look.heard)  # what he has missed is to be sent soon, busy or not
            look.is_early = not look.due(signature, now) and not is_back
            if signature == look.signature:
                look.known_at, look.heard = now, answering
                self.proof.note_read(partition)
            elif not look.is_early or self._registers.has_many(partition):
                due[partition] = answering
        self._meta_seen = counters
        return due

    async def _ask_for_changed(
        self, topology: Topology, due: Mapping[int, tuple[NodeId, ...]], digests: Mapping[tuple[NodeId, int], Digest]
    ) -> dict[int, dict[NodeId, Part]]:
        """Of partitions that were loaded before: the registers that have changed since, as one owner has them if all
        agree, else each. Not where no majority answers: such owners cannot say that a register was forgotten."""
        asked: dict[NodeId, list[int]] = {}
        for partition, owners in due.items():
            seen = {digests.get((node, partition)) for node in owners}
            if None in seen or self._meta[partition].digest in (None, *seen) or not self._registers.knows(partition):
                continue
            if not self._is_majority(topology, partition, owners):
                continue
            for node in owners if len(seen) > 1 else (owners[partition % len(owners)],):
                asked.setdefault(node, []).append(partition)
        found: dict[int, dict[NodeId, Part]] = {}
        failed: set[int] = set()

        async def one(question: tuple[NodeId, Sequence[int]]) -> None:
            node, partitions = question
            try:
                parts = await self._registers.read(node, partitions)
            except ObjstoreError as error:
                log.debug("survey: changed registers on node %s: %s", node, error)
                failed.update(partitions)
                return
            for partition, part in zip(partitions, parts, strict=True):
                found.setdefault(partition, {})[node] = part

        questions = [(node, page) for node, partitions in asked.items() for page in self._registers.pages(partitions)]
        await in_parallel(WIDTH, questions, one)
        return {partition: parts for partition, parts in found.items() if partition not in failed}

    def _meta_counter(self, node: NodeId, partition: int) -> tuple[int, int]:
        stats = self.stats[node]
        return stats.boot, stats.meta_changes[partition] if partition < len(stats.meta_changes) else 0

    async def _digests(self, due: Mapping[int, tuple[NodeId, ...]]) -> dict[tuple[NodeId, int], tuple[int, int]]:
        wanted: dict[NodeId, list[int]] = {}
        for partition, owners in due.items():
            for node in owners:
                wanted.setdefault(node, []).append(partition)
        found: dict[tuple[NodeId, int], tuple[int, int]] = {}

        async def one(node: NodeId) -> None:
            partitions = wanted[node]
            try:
                reply, _ = await ask(
                    self._calls, node, RegDigests(partitions), RegDigested, timeout_s=limits.RPC_TIMEOUT_S
                )
            except ObjstoreError as error:
                log.debug("survey: digests of node %s: %s", node, error)
                return
            for partition, count, digest in zip(partitions, reply.counts, reply.digests, strict=True):
                found[node, partition] = (count, digest)

        await in_parallel(WIDTH, wanted, one)
        return found

    async def _read_partition(
        self,
        topology: Topology,
        partition: int,
        owners: tuple[NodeId, ...],
        digests: Mapping[tuple[NodeId, int], Digest],
        changed: Mapping[NodeId, Part],
        needed: dict[int, None],
    ) -> bool:
        """`changed`: all that these owners hold otherwise than it was loaded.

        False if an owner did not answer just now, or no majority did: then the partition is read again next time, as
        who begins to answer may know of objects that nobody else does."""
        look = self._meta[partition]
        told = {node: digests[node, partition] for node in owners if (node, partition) in digests}
        answering, seen = list(told), list(told.values())
        heard, look.heard, look.is_guessed = look.heard, tuple(answering), False
        if not answering:
            self.disputes.pop(partition, None)
            self.inventory.set_replicas(partition, 0, {})
            return False
        agreed = seen[0] if all(one == seen[0] for one in seen) else None
        is_majority = self._is_majority(topology, partition, answering)
        lagging: dict[bytes, int] = {}
        if agreed is not None and agreed == look.digest:
            pass
        elif changed:
            ballots = {
                node: {key: ballot for key, ballot, _ in part.found if ballot != NONE} for node, part in changed.items()
            }
            lagging = self._load_lags(partition, ballots, heard)
            found = chain.from_iterable(part.found for part in changed.values())
            is_everybody = len(answering) == len(topology.meta_view(partition).sets[0])
            self._registers.loaded(partition, self._take_changed(topology, partition, found, needed, is_everybody))
        else:
            is_large = max(count for count, _ in seen) > comparing.LARGE
            async with self._large if is_large else nullcontext():
                lagging = await self._read_whole(topology, partition, told, heard, agreed, needed)
        if agreed is not None:
            self.disputes.pop(partition, None)
            look.suspects, look.is_waiting = {}, False
        self.inventory.set_replicas(partition, len(answering), lagging)
        return len(answering) == len(owners) and is_majority

    async def _read_whole(
        self,
        topology: Topology,
        partition: int,
        answering: Mapping[NodeId, Digest],
        heard: Collection[NodeId],
        agreed: Digest | None,
        needed: dict[int, None],
    ) -> dict[bytes, int]:
        """`agreed`: the digest of all. Returns as `_load_lags`."""
        look = self._meta[partition]
        view = look.view(topology, partition)
        ballots = await comparing.ballots_of(self._calls, answering, partition, view)
        look.digest = None  # whatever happens meanwhile, what is loaded no longer belongs to it
        differing = await comparing.disputed(ballots)
        lagging = self._load_lags(partition, differing, heard)
        known = self.inventory.records.get(partition, {})
        is_majority = self._is_majority(topology, partition, answering)  # fewer prove nothing: they may have been away
        for key in comparing.gone(known, ballots) if is_majority else ():
            self.inventory.set_record(partition, key, None)
        wanted = await comparing.unread(known, ballots, differing, is_everybody=len(answering) == len(view.sets[0]))
        await self._load(topology, partition, wanted, needed)
        look.digest = await comparing.digest_of(self.inventory.records.get(partition, {})) if is_majority else agreed
        return lagging

    def _is_all(self, partition: int, changed: Mapping[NodeId, Part]) -> bool:
        """Whether these owners hold what is loaded but for what has changed."""
        digest, known = self._meta[partition].digest, self.inventory.records.get(partition, {})
        return digest is not None and all(turned(digest, known, one.found) == one.whole for one in changed.values())

    def _take_changed(
        self, topology: Topology, partition: int, found: Iterable[StateOf], needed: dict[int, None], is_everybody: bool
    ) -> set[bytes]:
        """Returns the keys that were known so."""
        look, known = self._meta[partition], self.inventory.records.get(partition, {})
        newest = {one.key: one for one in sorted(found, key=attrgetter("ballot"))}
        held = {key: known[key].ballot if key in known else NONE for key in newest}
        # What only a silent owner has accepted stays known, until he is no owner any more; a register that all have
        # forgotten does not.
        other = [one for key, one in newest.items() if one.ballot != held[key]]
        new = [one for one in other if is_everybody or one.ballot > held[one.key] or one.ballot == NONE]
        assert look.digest is not None
        look.digest = turned(look.digest, known, new)
        if self._take(topology, partition, new, needed):
            self.inventory.end_parts(partition)
        return newest.keys() - {one.key for one in new}

    @staticmethod
    def _is_majority(topology: Topology, partition: int, answering: Collection[NodeId]) -> bool:
        return len(answering) > len(topology.meta_view(partition).sets[0]) // 2

    def _load_lags(self, partition: int, ballots: comparing.Ballots, heard: Collection[NodeId]) -> dict[bytes, int]:
        """Registers by the number of owners that lack their newest state, and did in the last look: else it may be on
        its way, as a ballot does not tell since when (INV-27). Of who was not heard then nothing good is assumed."""
        look = self._meta[partition]
        suspects: dict[bytes, bytes] = {}
        disputes: list[Dispute] = []
        lags: dict[bytes, int] = {}
        for key, (ballot, source) in comparing.newest(ballots).items():
            lagging = tuple(node for node, held in ballots.items() if held.get(key, b"") < ballot)
            if not lagging:
                continue
            suspects[key] = ballot
            if look.suspects.get(key) == ballot:
                disputes.append(Dispute(key, ballot, source, lagging))
                lags[key] = len(lagging)
            elif unheard := sum(node not in heard for node in lagging):
                lags[key], look.is_guessed = unheard, True
        look.is_waiting = len(disputes) >= MANY_DISPUTES
        if suspects:
            look.seen = None  # look again next time, changed or not
        look.suspects = suspects
        self.disputes[partition] = disputes
        return lags

    async def _load(
        self, topology: Topology, partition: int, wanted: Mapping[NodeId, Sequence[bytes]], needed: dict[int, None]
    ) -> None:
        tag = self._meta[partition].view(topology, partition).tag
        uploads = False
        try:
            for node, keys in wanted.items():
                async for page in scan_states(self._calls, node, partition, tag, keys, sparse=SPARSE):
                    found = [one for one in page if one.ballot != NONE]  # else it was forgotten since
                    for at in range(0, len(found), LOADED_AT_ONCE):
                        uploads |= self._take(topology, partition, found[at : at + LOADED_AT_ONCE], needed)
                        await give_way()
            self._registers.loaded(partition)
        finally:  # what was read before a call failed is not read again
            if uploads:
                self.inventory.end_parts(partition)

    def _take(self, topology: Topology, partition: int, found: Sequence[StateOf], needed: dict[int, None]) -> bool:
        """Whether uploads are among them."""
        uploads = False
        for one in found:
            record = read_record(*one) if one.ballot != NONE else None
            for ref in record.blobs if record is not None else ():
                if not self.inventory.knows(ref.id):
                    for segment in range(ref.segments):
                        needed[topology.partition_of_blob(ref.id, segment)] = None
            self.inventory.set_record(partition, one.key, record)
            uploads |= record is not None and bool(record.upload)
        return uploads

    def has_told_all(self, node: NodeId) -> bool:
        """Of a node without a share: it took nothing in any more when the last look began to read what nodes hold, and
        nothing had changed there that is not read yet."""
        is_closed = node in self.stats and self.stats[node].closed
        return is_closed and self.listed and self._fragments.rests((node,))
