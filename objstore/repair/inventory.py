"""What nodes hold and what registers refer to, joined and judged incrementally. Pure: no I/O, no clock.

The surveyor feeds it; the planner and the report read it. A change marks what it touches; `judge` works marks
off in bounded steps, so that the loop never waits long. Invariants:

- a node that does not answer holds nothing, at once; what it was last seen with is kept to tell "silent" from
  "gone", and counts again only when it answers;
- a listing tells what a node lacks only of blobs that were known when it was read: of others it may hold any shard;
- so a blob that a look has met is judged only when that look has read the listings, whoever wants it judged before;
- only segments of blobs that a live register refers to are judged; all others are garbage, not damage;
- the histogram has every object exactly once.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from objstore.model.cluster import ErasureCode
from objstore.model.ids import BlobId, BucketId, NodeId
from objstore.model.manifest import BlobRef
from objstore.model.notification import Waiting
from objstore.placement.topology import Topology
from objstore.register.forgetting import Tombstone
from objstore.repair.holdings import Holdings
from objstore.repair.loans import Loans
from objstore.repair.parking import Parking
from objstore.repair.planner import Agenda, SegmentView
from objstore.repair.record import Record, blobs_of, is_part
from objstore.repair.redundancy import Copy, Shortfall, replica_level, shortfall_of
from objstore.repair.tally import Flaw, FlawSummary, Harm, Tally, Verdict
from objstore.repair.usage import UsageTally

SEGMENT_BYTES = 20
SHORTFALLS_MAX = 1 << 16
SUMMED_SEGMENTS_MIN = 64
_FLAWLESS = FlawSummary(())
_UNHEARD: tuple[int, Mapping[bytes, int]] = (0, {})
_NODES = 1 << 16  # a copy is kept as shard * _NODES + node number


class _Home(NamedTuple):
    owners: tuple[NodeId, ...]
    perfect: tuple[int, ...]  # the copies of a segment that is complete, each shard at home
    live: bool  # every owner answers


class Inventory:
    def __init__(self, code: ErasureCode) -> None:
        self.code = code
        self.agenda = Agenda()
        self.parking = Parking()
        self.garbage: dict[bytes, Record] = {}  # registers that name something to be collected
        self.loans = Loans(self.record)
        self.ended_uploads: dict[bytes, Record] = {}
        self.ended_buckets: dict[BucketId, bytes] = {}  # and the register that says so
        self._uploads: dict[bytes, bool] = {}  # by the id of an upload that has a register: whether it has ended
        self._parts: dict[bytes, int] = {}  # registers of its parts
        self.pending: dict[bytes, tuple[Waiting, ...]] = {}  # registers with events that are to be delivered
        self.tombstones: dict[int, dict[bytes, Tombstone]] = {}  # by metadata partition
        self.flaws: dict[bytes, Flaw] = {}
        self.records: dict[int, dict[bytes, Record]] = {}  # by metadata partition
        self._of_parts: dict[int, dict[bytes, Record]] = {}  # those of them that are parts
        self.tally = Tally(code)
        self.usage = UsageTally()
        self.generation = 0  # rises when liveness or layout changes: parked work is worth another look
        self._topology: Topology | None = None
        self._live: dict[NodeId, None] = {}
        self._numbers: dict[NodeId, int] = {}
        self._nodes: list[NodeId] = []
        self.holdings = Holdings(self._add, self._remove)
        self._known_at: dict[BlobId, int] = {}
        self._copies: dict[bytes, tuple[int, ...]] = {}  # by segment
        self._users: dict[BlobId, tuple[bytes, ...]] = {}  # keys of the registers that refer to a blob
        self._blobs: dict[BlobId, BlobRef] = {}
        self._partition_of_key: dict[bytes, int] = {}
        self._replicas: dict[int, tuple[int, Mapping[bytes, int]]] = {}
        self.bucket_names: dict[BucketId, str] = {}
        self.node_names: dict[NodeId, str] = {}  # also of those that were members before
        self._homes: dict[int, _Home] = {}
        # By partition, copies, k and m: the segments of a partition lack the same when a node dies.
        self._shortfalls: dict[tuple[int, tuple[int, ...], int, int], Shortfall | None] = {}
        self._sweep: Iterator[BlobRef] | None = None  # blobs whose segments are still to be marked
        self._marked_segments: dict[bytes, None] = {}
        self._marked_keys: dict[bytes, None] = {}
        self._summaries: dict[bytes, FlawSummary] = {}  # of `flaws`, by large object: it is judged after each job
        self._unlisted: dict[BlobId, None] | None = None  # while a look reads: blobs that it has met
        self._met: list[BlobId] = []  # ... and afterwards, until they are marked: a first look meets all
        self._left: dict[BlobId, int] = {}  # for `lost_sight`

    # --- what is told ---

    def set_cluster(self, topology: Topology, live: Collection[NodeId]) -> None:
        """The layout, and the members that answer. Marks everything when either has changed."""
        alive = dict.fromkeys(node for node in topology.node_ids if node in live)
        before, self._topology = self._topology, topology
        if before is not None and topology.places_data_as(before) and alive.keys() == self._live.keys():
            return
        self.node_names.update((node.id, node.name) for node in topology.map.nodes)
        self._live = alive
        self._homes.clear()
        self._shortfalls.clear()
        self.generation += 1
        self._sweep = iter(list(self._blobs.values()))

    def begin_look(self) -> None:
        """Registers are read now, and after them the listings."""
        self._unlisted = {} if self._unlisted is None else self._unlisted

    def end_look(self) -> None:
        """The listings are read, as far as nodes answered."""
        self._met += self._unlisted or ()
        self._unlisted = None

    def set_record(self, partition: int, key: bytes, record: Record | None) -> None:
        """The newest state of a register; None: it is gone from this partition."""
        table = self.records.setdefault(partition, {})
        old = table.pop(key, None)
        if record is not None:
            table[key] = record
            self._partition_of_key[key] = partition
        elif self._partition_of_key.get(key) == partition:
            del self._partition_of_key[key]
        if old is not None and old.upload and is_part(key):
            del self._of_parts[partition][key]
        if record is not None and record.upload and is_part(key):
            self._of_parts.setdefault(partition, {})[key] = record
        before = blobs_of(old)
        after = blobs_of(record)
        for blob in before:
            if blob not in after:
                self._drop_user(blob, key)
        if self.flaws and (dropped := before.keys() - after.keys()):
            dropped.difference_update(one.blob.id for one in (record.retired if record is not None else ()))
            for blob in dropped:
                self._note_left(before[blob])
        for blob, ref in after.items():
            if blob not in before or self._blobs[blob] != ref:
                self._add_user(blob, ref, key)
        self._marked_keys[key] = None
        self._summaries.pop(key, None)
        if record is not None and record.dead is not None:
            self.tombstones.setdefault(partition, {})[key] = record.dead
        elif old is not None and old.dead is not None:
            del self.tombstones[partition][key]
        self._note_endings(key, old, record)
        for home in self.loans.turn(key, old, record):
            lender = self.record(home)
            self._note_endings(home, lender, lender)
        self.usage.turn(key, old, record)

    def _note_left(self, ref: BlobRef) -> None:
        """Not what cannot be read: it was collected, or all is read anew when its nodes return."""
        flaws = filter(None, map(self.flaws.get, segments_of(ref)))
        if self.code.k <= (level := min([flaw.level for flaw in flaws], default=0)) < self.code.shards:
            self._left[ref.id] = level

    def _note_endings(self, key: bytes, old: Record | None, new: Record | None) -> None:
        """Keep what garbage collection looks at."""
        for record, step in ((old, -1), (new, +1)):
            if record is not None and record.upload and is_part(key):
                self._parts[record.upload] = self._parts.get(record.upload, 0) + step
                if not self._parts[record.upload]:
                    del self._parts[record.upload]
        if old is not None and old.upload and not is_part(key):
            self._uploads.pop(old.upload, None)
        if new is not None and new.upload and not is_part(key):
            self._uploads[new.upload] = new.ended
        for bucket in old.ended_buckets if old is not None else ():
            self.ended_buckets.pop(bucket, None)
        self.garbage.pop(key, None)
        self.pending.pop(key, None)
        self.ended_uploads.pop(key, None)
        if old is not None and old.bucket:
            self.bucket_names.pop(BucketId(old.bucket), None)
        if new is not None and new.bucket:
            self.bucket_names[BucketId(new.bucket)] = key[17:].decode(errors="replace")
        if new is None:
            return
        if new.waiting:
            self.pending[key] = new.waiting
        self.ended_buckets.update(dict.fromkeys(new.ended_buckets, key))
        if new.ended and not is_part(key):
            self.ended_uploads[key] = new
        elif new.ended or new.attempts or (new.retired and not is_part(key)) or self.loans.is_unsettled(key, new):
            self.garbage[key] = new

    def end_parts(self, partition: int) -> None:
        """Parts of uploads that are over refer to nothing; the object that was made of them does. An upload is open
        again when the only node that had accepted its end is no owner any more."""
        table = self._of_parts.get(partition, {})
        is_over = {one.upload: True for one in table.values() if one.ended}
        is_over |= {one.upload: self._uploads[one.upload] for one in table.values() if one.upload in self._uploads}
        for key, part in [(key, one) for key, one in table.items() if one.ended != is_over.get(one.upload, False)]:
            turned = msgspec.structs.replace(part, blobs=part.aside, aside=part.blobs, ended=not part.ended)
            self.set_record(partition, key, turned)

    def lost_sight(self) -> set[int]:
        """Levels of damaged blobs that have left their registers since the last call, and are neither retired nor in
        another: a rename or a completed upload may have handed them to one that is not read yet."""
        left, self._left = self._left, {}
        return {level for blob, level in left.items() if not self.knows(blob)}

    def set_replicas(self, partition: int, answering: int, lagging: Mapping[bytes, int]) -> None:
        """How many owners answer, and by how many the registers named in `lagging` are short of that."""
        answered, lagged = self._replicas.get(partition, (None, {}))
        self._replicas[partition] = (answering, lagging)
        if answered != answering:
            self.tally.set_partition(partition, self._verdict(replica_level(answering, self.code)), apart=lagging)
            self._marked_keys |= {key: None for key, one in self.records.get(partition, {}).items() if one.blobs}
        if answered != answering or lagged != lagging:
            self._marked_keys.update(dict.fromkeys([*lagged, *lagging]))

    def _add(self, node: NodeId, fragment: bytes) -> None:
        segment = fragment[:SEGMENT_BYTES]
        copy = fragment[SEGMENT_BYTES] * _NODES + self._number(node)
        have = self._copies.get(segment, ())
        if copy not in have:
            self._copies[segment] = tuple(sorted((*have, copy)))
            self._marked_segments[segment] = None

    def _remove(self, node: NodeId, fragment: bytes) -> None:
        segment = fragment[:SEGMENT_BYTES]
        copy = fragment[SEGMENT_BYTES] * _NODES + self._number(node)
        left = tuple(one for one in self._copies.get(segment, ()) if one != copy)
        if left:
            self._copies[segment] = left
        else:
            self._copies.pop(segment, None)
        self._marked_segments[segment] = None

    def _number(self, node: NodeId) -> int:
        number = self._numbers.get(node)
        if number is None:
            number = self._numbers[node] = len(self._nodes)
            self._nodes.append(node)
        return number

    def _add_user(self, blob: BlobId, ref: BlobRef, key: bytes) -> None:
        if self._unlisted is not None and blob not in self._blobs:
            self._unlisted[blob] = None
        users = self._users.get(blob, ())
        self._users[blob] = users if key in users else (*users, key)
        self._blobs[blob] = ref
        self._known_at.setdefault(blob, self.holdings.reads)
        for segment in segments_of(ref):
            self._marked_segments[segment] = None

    def _drop_user(self, blob: BlobId, key: bytes) -> None:
        users = tuple(user for user in self._users.get(blob, ()) if user != key)
        if users:
            self._users[blob] = users
            return
        self._users.pop(blob, None)
        self._known_at.pop(blob, None)
        ref = self._blobs.pop(blob, None)
        for segment in segments_of(ref) if ref else ():
            self._marked_segments[segment] = None

    # --- judging ---

    @property
    def is_judged(self) -> bool:
        return self._sweep is None and not self._met and not self._marked_segments and not self._marked_keys

    def judge(self, steps: int) -> None:
        """Work off up to `steps` marks: segments first, then the objects they belong to."""
        while steps > 0 and self._mark_more():
            segment, _ = self._marked_segments.popitem()
            self._judge_segment(segment)
            steps -= 1
        while steps > 0 and self._marked_keys:
            key, _ = self._marked_keys.popitem()
            steps -= self._judge_key(key)
        if self.is_judged:  # an emptied dict keeps the room that it had at its fullest
            self._marked_segments, self._marked_keys = {}, {}

    def _mark_more(self) -> bool:
        """False when no segment is left to judge."""
        while self._met and not self._marked_segments:
            if (blob := self._met.pop()) in self._blobs:
                self._marked_segments.update(dict.fromkeys(segments_of(self._blobs[blob])))
                self._marked_keys.update(dict.fromkeys(self._users[blob]))
        while self._sweep is not None and not self._marked_segments:
            ref = next(self._sweep, None)
            if ref is None:
                self._sweep = None
            else:
                self._marked_segments.update(dict.fromkeys(segments_of(ref)))
        return bool(self._marked_segments)

    def _judge_segment(self, segment: bytes) -> None:
        if self._unlisted and segment[:16] in self._unlisted:
            return
        ref = self._blobs.get(BlobId(segment[:16]))
        flaw = self._find_flaw(segment, ref) if ref is not None and self._topology is not None else None
        old = self.flaws.pop(segment, None)
        if old is not None:
            self.tally.count_flaw(old, -1)
        if flaw is not None:
            self.flaws[segment] = flaw
            self.tally.count_flaw(flaw, +1)
        if flaw is not None and self._has_work(segment, flaw):
            self.agenda.push(segment, flaw.rank)
        else:
            self.agenda.discard(segment)
        if old != flaw:
            self.parking.judged(segment, flaw)
            for key in self._users.get(BlobId(segment[:16]), ()):
                self._marked_keys[key] = None
                if key in self._summaries:
                    self._summaries[key].turn(old, flaw)

    def _has_work(self, segment: bytes, flaw: Flaw) -> bool:
        return flaw.debt or len(self._live_copies(segment)) > flaw.readable

    def _find_flaw(self, segment: bytes, ref: BlobRef) -> Flaw | None:
        partition = self.partition_of(segment)
        home = self._home(partition)
        have = self._copies.get(segment, ())
        if home.live and have == home.perfect:
            self._copies[segment] = home.perfect  # one tuple for all that are complete
            return None
        case = partition, have, ref.k, ref.m
        if case not in self._shortfalls:
            if len(self._shortfalls) >= SHORTFALLS_MAX:
                self._shortfalls.clear()
            homes = [self._number(owner) for owner in home.owners[: ref.k + ref.m]]
            live = [self._number(owner) for owner in home.owners if owner in self._live]
            self._shortfalls[case] = shortfall_of(self._live_copies(segment), homes, live, ref.k, ref.m, self.code)
        if (short := self._shortfalls[case]) is None:
            return None
        level, readable, harm, absent, misplaced, hurt = short
        lost = ref.k + ref.m - readable
        length = -(-ref.segment_length(int.from_bytes(segment[16:], "big")) // ref.k)
        traffic = ((ref.k + lost if lost else 0) + 2 * misplaced) * length
        return Flaw(level, readable, harm, absent, (lost + misplaced) * length, traffic, hurt)

    def _judge_key(self, key: bytes) -> int:
        """Returns the steps that it took."""
        record, partition = self.record(key), self._partition_of_key.get(key)
        summary, steps = self._summaries.get(key), 1
        if summary is None and record is not None and record.blobs:
            blobs = blobs_of(record)
            if self._unlisted and not self._unlisted.keys().isdisjoint(blobs):
                return steps
            flaws = [self.flaws.get(segment) for ref in blobs.values() for segment in segments_of(ref)]
            if (steps := len(flaws)) >= SUMMED_SEGMENTS_MIN:
                summary = self._summaries[key] = FlawSummary(flaws)
            elif any(flaws):
                summary = FlawSummary(flaws)
        level, harm, at_home = (summary or _FLAWLESS).worst(self.code.shards)
        if record is not None and record.counted and partition is not None:
            level = min(level, self._replica_level(key))
            shared = None if record.blobs or key in self._replicas.get(partition, _UNHEARD)[1] else partition
            self.tally.set_verdict(key, self._verdict(level, harm), at_home=at_home, partition=shared)
        else:
            self.tally.set_verdict(key, None)
        self.tally.set_part(key, harm if record is not None and not record.counted else Harm.NONE)
        return steps

    def _replica_level(self, key: bytes) -> int:
        answering, lagging = self._replicas.get(self._partition_of_key[key], _UNHEARD)
        return replica_level(answering - lagging.get(key, 0), self.code)

    def _verdict(self, level: int, harm: Harm = Harm.NONE) -> Verdict:
        return level, Harm.DAMAGED if level < self.code.shards else harm

    # --- what is asked ---

    @property
    def topology(self) -> Topology:
        assert self._topology is not None, "asked before the first look"
        return self._topology

    @property
    def live(self) -> Collection[NodeId]:
        return self._live.keys()

    def blob(self, segment: bytes) -> BlobRef | None:
        """None: no live register refers to it."""
        return self._blobs.get(BlobId(segment[:16]))

    def record(self, key: bytes) -> Record | None:
        partition = self._partition_of_key.get(key)
        return self.records[partition].get(key) if partition is not None else None

    def knows(self, blob: BlobId) -> bool:
        return blob in self._blobs

    def users_of(self, blob: BlobId) -> tuple[bytes, ...]:
        return self._users.get(blob, ())

    def partition_of(self, segment: bytes) -> int:
        return self.topology.partition_of_blob(segment[:16], int.from_bytes(segment[16:], "big"))

    def fragments_on(self, node: NodeId) -> int:
        return self.holdings.count(node) if node in self._live else 0

    def needed_on(self, node: NodeId) -> int:
        """Fragments on a node that a register refers to, or may yet: all but those of blobs that were retired.
        Not where an owner of that register is silent or differs: the change may never be chosen."""
        sure = [record for key, record in self.garbage.items() if self._replica_level(key) == self.code.shards]
        retired = {one.blob.id: one.blob for record in sure for one in record.retired}
        segments = [segment for id, ref in retired.items() if id not in self._blobs for segment in segments_of(ref)]
        number = self._number(node)
        unneeded = sum([copy % _NODES == number for segment in segments for copy in self._copies.get(segment, ())])
        return self.holdings.count(node) - unneeded

    def missing_on(self, node: NodeId) -> int:
        return self.tally.missing_on(self._numbers.get(node, -1))

    def has_parts(self, upload: bytes) -> bool:
        return upload in self._parts

    def stray_parts(self) -> dict[bytes, Record]:
        """Parts of uploads that are not there (any more)."""
        stray = self._parts.keys() - self._uploads.keys()
        if not stray:
            return {}
        return {key: one for table in self._of_parts.values() for key, one in table.items() if one.upload in stray}

    def listed(self) -> Iterator[bytes]:
        """Every segment that some node holds a fragment of."""
        return iter(self._copies)

    def shards_listed(self, segment: bytes) -> list[tuple[int, NodeId]]:
        """Every known copy, also on nodes that do not answer now."""
        return [(copy // _NODES, self._nodes[copy % _NODES]) for copy in self._copies.get(segment, ())]

    def view(
        self,
        segment: bytes,
        silent: Collection[NodeId],
        late: Collection[NodeId],
        full: Collection[NodeId] = (),
        closed: Collection[NodeId] = (),
    ) -> SegmentView | None:
        """What the planner needs to know of a segment. None when nothing refers to it any more."""
        ref = self.blob(segment)
        if ref is None:
            return None
        holders: dict[int, list[NodeId]] = {}
        with_silent: dict[int, NodeId] = {}
        for shard, node in self.shards_listed(segment):
            if node in self._live:
                holders.setdefault(shard, []).append(node)
            elif node in silent:
                with_silent[shard] = node
        partition = self.partition_of(segment)
        owners = self._home(partition).owners[: ref.k + ref.m]
        number = int.from_bytes(segment[16:], "big")
        for shard, home in enumerate(owners):
            is_silent = home in silent and home not in self._live
            if is_silent and not self._told(home, partition, ref) and (number, shard) not in ref.absent:
                with_silent.setdefault(shard, home)
        out = self.topology.map.newest.out
        return SegmentView(ref.k, owners, holders, self._live.keys(), late, with_silent, out, full, closed)

    def rescuers(self, segment: bytes) -> frozenset[NodeId]:
        """Members that do not answer and may make an unreadable segment readable when they return; none if all of
        them together cannot."""
        ref = self.blob(segment)
        if ref is None:
            return frozenset()
        partition = self.partition_of(segment)
        away = [node for node in self.topology.node_ids if node not in self._live]
        copies = self.shards_listed(segment)
        readable = {shard for shard, node in copies if node in self._live}
        lost = {(shard, node) for shard, node in copies if shard not in readable and node in away}
        untold = {node for node in away if not self._told(node, partition, ref)}
        if len(readable) + len({shard for shard, _ in lost}) + len(untold) < ref.k:
            return frozenset()
        return frozenset(untold.union(node for _, node in lost))

    def _told(self, node: NodeId, partition: int, ref: BlobRef) -> bool:
        """Whether the node's listing says what it holds of this blob."""
        return self.holdings.read_at(node, partition) > self._known_at[ref.id]

    def _live_copies(self, segment: bytes) -> Sequence[Copy]:
        copies = (Copy(copy // _NODES, copy % _NODES) for copy in self._copies.get(segment, ()))
        return [copy for copy in copies if self._nodes[copy.node] in self._live]

    def _home(self, partition: int) -> _Home:
        home = self._homes.get(partition)
        if home is None:
            owners = self.topology.data_owners(partition)
            perfect = tuple(shard * _NODES + self._number(owner) for shard, owner in enumerate(owners))
            live = all(owner in self._live for owner in owners)
            home = self._homes[partition] = _Home(owners, perfect, live)
        return home


def segments_of(ref: BlobRef) -> Iterator[bytes]:
    for number in range(ref.segments):
        yield ref.id + number.to_bytes(4, "big")
