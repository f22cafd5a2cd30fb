"""Shell around the pure rounds of objstore/register: sends, waits, backs off, gives up in time.

Every operation ends within OPERATION_TIMEOUT_S, once other writes of its key no longer succeed ahead of it: with its
result, with the refusal of a condition at a value that is known to be chosen, or with Unavailable. A lost race is
retried, never reported as a condition.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from math import inf
from typing import TypeAlias

from objstore.engine.alarms import Alarms
from objstore.engine.batching import ReadBatches, RoundBatches
from objstore.engine.choosing import Choosing
from objstore.engine.convoys import Convoys
from objstore.engine.known import BYTES_MAX, Known
from objstore.engine.listing import BucketScan
from objstore.engine.peers import Peers
from objstore.engine.reserving import Reservations
from objstore.engine.retries import Retries
from objstore.engine.running import Machine, Running
from objstore.engine.shared_reads import SharedReads
from objstore.engine.still import Still
from objstore.engine.turns import Turns
from objstore.engine.vouching import Vouching
from objstore.model import limits
from objstore.model.clock import ZERO, Ballot, BallotClock
from objstore.model.cores import Starved, never_starved
from objstore.model.errors import GivenUp, InsufficientStorage, PerhapsWritten, QuorumLost
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import ABSENT, RegisterKey, Space, Value
from objstore.placement.topology import Topology
from objstore.ports import Boards, Clock, Random
from objstore.register.board import folder_around, name_of, name_of_folder
from objstore.register.change import Change, Decision, Operation, OwnIds, apply
from objstore.register.proposer import Done, Promised, ReadRound, Retry, ShortWrite, Target, WriteRound
from objstore.register.scan import FLAT, Rollup
from objstore.register.written import Written

HEDGE_S = 0.05  # the rest of the replicas is asked when a majority takes longer, and
HEDGE_USUAL = 3.0  # longer than so many usual rounds, as more questions are no help to a loaded cluster;
HEDGE_MAX_S = 0.5  # but not longer than this
SYNCS_S = 0.02  # a write may take so long for its disks alone
_LEARNING = 0.05  # weight of one round in what is usual
FEW_WRITES = 16  # see `Convoys`
WAITING_TIMES = 1  # two convoys take turns: nodes store one while the gateway, which has as much to do, makes the other
_OBJECT = Space.OBJECT  # for `peek`: a member of an enum is slow to look up

Decide: TypeAlias = Callable[[Value, Ballot, int | None], Decision]
"""(highest value, this round's ballot, ballot time of the operation's first accept) -> Decision"""


def _again(value: Value, *_: object) -> Decision:
    return Decision(value, keep_data=True)


class Registers:
    def __init__(
        self,
        peers: Peers,
        clock: Clock,
        random: Random,
        *,
        copying: bool = False,
        boards: Boards | None = None,
        room_bytes: int = 0,
        starved_s: Starved = never_starved,
        is_overdue: Callable[[Value, int], bool] = lambda value, now_ms: False,
    ) -> None:
        """`copying`: keep what is written, or read with its data, to tell it again while nothing changes; and what it
        takes to write in one round (`_write_short`). `boards`: by which nodes of this machine say that nothing has.
        `room_bytes`: for these copies, and as much for what lists have read, if that is more than they have anyway.
        `is_overdue`: of the value of an object, whether others will have written since; one round would be in vain."""
        self._is_overdue = is_overdue
        self._peers = peers
        self.admission = peers.admission
        self._stile = peers.admission.stile
        self._clock = clock
        self._retries = Retries(peers, clock, random)
        self._ballots = BallotClock(int.from_bytes(random.bytes(6), "big") | 1)
        self._ids_ms = 0
        self._usual_s: dict[type, float] = {ReadRound: 0.0, WriteRound: 0.0, ShortWrite: 0.0}
        self._known = Known(max(BYTES_MAX, room_bytes))  # to lists
        self._boards = boards
        patience_s = partial(self._patience_s, ReadRound)
        self._vouching = Vouching(peers, patience_s, boards, room_bytes) if copying else None
        self._batches = ReadBatches(peers, patience_s)
        self._choosing = Choosing(peers, self._ballots.proposer, self._batches.late)
        self.still = Still(peers, boards, self._choosing.best) if boards is not None else None
        self._shared = SharedReads(self._batches, self.still, self._vouching, self._choosing.quickest)
        self._rounds = RoundBatches(peers)
        self._reservations = Reservations(peers, self._ballots, clock) if copying else None
        self._written = Written()
        self._convoys = Convoys(FEW_WRITES, WAITING_TIMES, starved_s)
        self._turns = Turns(self._write_now)
        self._own = OwnIds(self._ballots.proposer)
        self._alarms = Alarms()
        self.ended_at = -inf  # monotonic seconds: when the last round had its outcome

    def peek(self, key: RegisterKey) -> Value | None:
        """As `read`, where there is nothing to wait for; else None."""
        self._stile.has_seen_others |= key.space == _OBJECT
        if self._vouching is None:
            return None
        copied = self._vouching.peek(key.pack(), self._peers.topology.tag_of(key))
        return ABSENT if copied is None and self.is_absent(key) else copied

    def recall(self, key: RegisterKey) -> Value | None:
        """What it was lately, if that is known: good for a guess, and for nothing that is promised."""
        if self._vouching is None:
            return None
        return self._vouching.recall(key.pack(), self._peers.topology.tag_of(key))

    def is_absent(self, key: RegisterKey) -> bool:
        """True: a read would find nothing, not even a tombstone (INV-34). False: it may."""
        if self._vouching is None or self._boards is None:
            return False
        topology = self._peers.topology
        partition = topology.partition_of_register(key)
        name = name_of(partition, key.pack())
        return self._vouching.is_absent(topology.meta_view(partition), name, self._boards.living())

    async def read(self, key: RegisterKey, *, with_data: bool = False) -> Value:
        """The value as chosen at some moment between call and return (linearizable).

        Without `with_data` the result's data may be empty; of an absent register the floor may be missing (INV-11).
        Raises QuorumLost when no majority answers in time.
        """
        self._stile.has_seen_others |= key.space == _OBJECT
        if self._vouching is not None:
            if (vouched := await self._vouched(key)) is not None:
                return vouched
            if self.is_absent(key):
                return ABSENT
        began = self._clock.monotonic()
        if self._vouching is not None and with_data and (told := await self._shared.one(key, self._target(key))):
            self._took(ReadRound, began)
            return told
        deadline = began + limits.OPERATION_TIMEOUT_S
        attempt = 0
        while True:
            topology = self._peers.topology
            outcome = await self._read_once(key, deadline, with_data=with_data)
            if isinstance(outcome, Done):
                return outcome.value
            if outcome is Retry.CONTENDED:  # a writer is between its rounds
                return (await self._write(key, None, deadline)).value
            attempt += 1
            await self._pause(outcome, attempt, deadline, key, topology)

    async def read_all(self, keys: Sequence[RegisterKey], *, with_data: bool = False) -> list[Value]:
        """As `read` of each, at the same time; they are not of one moment."""
        found: dict[RegisterKey, Value | None] = dict.fromkeys(keys)
        if self._vouching is not None:
            tag_of = self._peers.topology.tag_of
            found = {key: self._vouching.peek(key.pack(), tag_of(key)) for key in keys}
        unknown = {key: self._target(key) for key, value in found.items() if not value and not self.recall(key)}
        if unknown:
            began = self._clock.monotonic()
            found.update(zip(unknown, await self._shared.many(unknown, with_data=with_data), strict=True))
            self._took(ReadRound, began)
        alone = iter(await asyncio.gather(*[self.read(key, with_data=with_data) for key in keys if not found[key]]))
        return [found[key] or next(alone) for key in keys]

    async def read_ahead(self, keys: Sequence[RegisterKey]) -> bool:
        """One try to have copies of them. False: for most it has failed, or nodes were late."""
        unknown = {key: self._target(key) for key in keys if not self.recall(key)}
        return 2 * (await self._shared.many(unknown, with_data=True, is_ahead=True)).count(None) <= len(unknown)

    async def settle(self, key: RegisterKey) -> None:
        """Write again what is there, under a ballot above all others. Raises QuorumLost when no majority answers."""
        await self._write(key, None, self._clock.monotonic() + limits.OPERATION_TIMEOUT_S)

    async def change(
        self, key: RegisterKey, change: Change, *, op: bytes | None = None, born: int | None = None
    ) -> bytes:
        """Apply `change` exactly once; returns its result. `op`: 16 bytes, the same for all retries.

        born: when the oldest id was made that the change names (ballot time); GivenUp if garbage collection has
        given such ids up here.

        Raises what `change` raised (at a chosen value), InsufficientStorage when the replicas are full, or
        QuorumLost: then it may or may not have happened. (So it may after PerhapsWritten.)
        """
        self._stile.has_seen_others = True
        if born:
            self._ballots.go_beyond(born)
        deadline = self._clock.monotonic() + limits.OPERATION_TIMEOUT_S
        done = await self._write(key, Operation(change, op or None, born), deadline)
        if isinstance(done.error, GivenUp):
            self._ids_ms = max(self._ids_ms, (done.error.floor >> 16) + 1)
        try:
            if done.error is not None:
                raise done.error
            return done.result
        finally:
            del done  # it holds the error that it raised, and that this frame

    def scan(
        self,
        bucket: BucketId,
        space: Space,
        *,
        start: bytes = b"",
        end: bytes = b"",
        expect: int = limits.LIST_PAGE_MAX,
        rollup: Rollup = FLAT,
    ) -> BucketScan:
        """A cursor over the visible registers with start <= name < end (b"" = no end), in byte order.
        `rollup`: by which it may leave some out."""
        start, end = start[: limits.SCAN_BOUND_BYTES_MAX], end[: limits.SCAN_BOUND_BYTES_MAX]  # the same names between
        return BucketScan(
            self.read,
            self._peers,
            bucket,
            space,
            start=start,
            end=end,
            expect=expect,
            rollup=Rollup(rollup.delimiter[: limits.SCAN_BOUND_BYTES_MAX], rollup.depth),
            known=self._known,
            still=self.still if space in (Space.OBJECT, Space.BUCKET) else None,
            among=self._holding(bucket, space, start, end),
        )

    def _holding(self, bucket: BucketId, space: Space, start: bytes, end: bytes) -> Collection[int]:
        """The partitions that may have a register of this range."""
        topology, kind = self._peers.topology, RegisterKey(bucket, space, b"").pack()
        partitions = topology.partitions_between(RegisterKey(bucket, space, start), end)
        if self._vouching is None or self._boards is None or not (folder := folder_around(kind + start, kind + end)):
            return partitions
        is_absent, boards = self._vouching.is_absent, self._boards.living()
        return [p for p in partitions if not is_absent(topology.meta_view(p), name_of_folder(p, folder), boards)]

    async def scan_all(
        self, bucket: BucketId, space: Space, *, start: bytes = b"", end: bytes = b"", limit: int | None = None
    ) -> list[tuple[bytes, bytes]]:
        """The (name, listing) pairs of such a scan, at most `limit`."""
        scan = self.scan(bucket, space, start=start, end=end, expect=limit or limits.LIST_PAGE_MAX)
        out: list[tuple[bytes, bytes]] = []
        while limit is None or len(out) < limit:
            pair = await scan.next()
            if pair is None:
                break
            out.append(pair)
        return out

    def id_ms(self) -> int:
        """The time to make an id of, for what a change will name: by the clock, unless it is known to lag."""
        return max(self._clock.wall_ms(), self._ids_ms)

    async def close(self) -> None:
        await self._turns.close()
        if self._vouching is not None:
            self._vouching.close()
        if self._reservations is not None:
            await self._reservations.close()

    async def _write(self, key: RegisterKey, operation: Operation | None, deadline: float) -> Done:
        """Without an operation what is there is written again."""
        turn: Done | bool = self._turns.take(key)
        if not turn:
            came_at = asyncio.get_running_loop().time()
            if isinstance(turn := await self._turns.wait(key, operation, deadline), Done):
                return turn
            deadline += self._turns.credit_s(key, came_at)
        has_succeeded = False
        try:
            done = await self._write_now(key, operation, deadline)
            has_succeeded = True
            return done
        finally:
            if turn:
                self._turns.pass_on(key, has_succeeded=has_succeeded)

    async def _write_now(self, key: RegisterKey, operation: Operation | None, deadline: float) -> Done:
        with self._convoys as leaving:
            if leaving is not None:
                await leaving
            if operation is None:
                return await self._race(key, _again, deadline)
            change, op, born, own = operation.change, operation.id or self._own.begin(), operation.born, self._own

            def decide(value: Value, ballot: Ballot, first_accept: int | None) -> Decision:
                return apply(value, change, op, ballot, first_accept, born, own)

            try:
                return await self._race(key, decide, deadline, may_be_short=True, is_new=not operation.id)
            finally:
                own.end(op)

    async def _race(
        self, key: RegisterKey, decide: Decide, deadline: float, *, may_be_short: bool = False, is_new: bool = False
    ) -> Done:
        """`is_new`: no other call can have done it, so what is decided last is what happens."""
        first_accept: int | None = None
        attempt = lead_ms = 0
        reserved: Promised | None = None  # if it was tried
        if self._reservations is not None:
            target = self._target(key)
            promised = last = self._written.take(target)  # whatever is written now ends it
            if last and key.space == _OBJECT and self._is_overdue(last.value, self._clock.wall_ms()):
                promised = None
            elif may_be_short and promised is None:
                promised = reserved = self._reservations.take(target)
            if may_be_short and promised is not None:
                done, first_accept = await self._write_short(key, target, promised, decide, deadline)
                if done is not None:
                    return done
                if first_accept is None:
                    reserved = None
            if is_new and first_accept is None and (done := await self._told_by_a_copy(key, decide)):
                if last is not None:
                    self._written.give_back(target, last, done.value)
                return done
        while True:
            ballot = self._ballots.next(self._clock.wall_ms() + lead_ms)
            decision = partial(_swap, decide, ballot, first_accept)
            topology = self._peers.topology
            target = self._target(key)
            first = first_accept is None
            up = self._choosing.preferred(target.sets, self._peers.probes.behind())
            copying = self._vouching is not None
            machine = WriteRound(
                target, ballot, decision, first=first, preferred=up, marked=copying, asker=self._ballots.proposer
            )
            outcome = await self._run(machine, deadline, is_retry=attempt > 0)
            if machine.accept_sent and first_accept is None:
                first_accept = ballot.time
            if isinstance(outcome, Done):
                self._keep(machine, outcome)
                if machine.accept_sent and self._reservations is not None:
                    self._note_written(machine, outcome, reserved)
                return outcome
            if outcome is Retry.FULL:
                self._write_in_two_rounds()
                names = topology.map.names_of(machine.full)
                raise InsufficientStorage(
                    f"No room for new metadata: {names} keep this key and are full. Delete objects or add nodes."
                )
            if outcome is Retry.UNKNOWN:
                raise QuorumLost(
                    "this write was overtaken by many others and its outcome is unknown; look, then repeat"
                )
            attempt += 1
            await self._pause(outcome, attempt, deadline, key, topology)
            if outcome is Retry.CONTENDED and first_accept is None:
                told = await self._told_by_a_read(key, partial(_swap, decide, ballot, None), deadline)
                if told is not None:
                    return told
            lead_ms = self._retries.lead_ms(deadline) if outcome is Retry.CONTENDED else 0

    async def _write_short(
        self, key: RegisterKey, target: Target, promised: Promised, decide: Decide, deadline: float
    ) -> tuple[Done | None, int | None]:
        """In one round. Also the time of the accept, if one was sent."""
        now = self._ballots.next(self._clock.wall_ms())
        machine = ShortWrite(target, promised, partial(_swap, decide, now, None), marked=True)
        try:
            outcome = await self._run(machine, deadline)
        except InsufficientStorage:  # whoever is asked for a promise says whether he has room; nobody was asked
            self._write_in_two_rounds()
            return None, now.time
        if isinstance(outcome, Done):
            self._keep(machine, outcome)
            self._written.keep(target, promised.ballot, outcome.value)
            return outcome, now.time
        if machine.highest > now:  # a prepare would have lost, too: that rival is at work
            await self._pause(Retry.CONTENDED, 1, deadline, key, self._peers.topology)
        return None, now.time if machine.accept_sent else None

    def _write_in_two_rounds(self) -> None:
        """Until one is earned anew. Replicas are full, and the try after a single round does not look for room."""
        if self._reservations is not None:
            self._reservations.let_all_go()
            self._written.clear()

    def _note_written(self, machine: WriteRound, done: Done, reserved: Promised | None) -> None:
        """In two rounds. The next time one is enough, unless others write this register too: then it would be refused,
        and be the third. Nor where replicas are full: they say so with a promise only."""
        assert self._reservations is not None
        found = Ballot.unpack(machine.found)
        if found == ZERO:
            self._written.note_floor(machine.target.partition, machine.floor)
        if found == ZERO or (reserved is not None and found == reserved.ballot):
            self._reservations.created(machine.target, reserved, machine.floor)
        if not machine.full and (found == ZERO or found.is_of(machine.ballot.proposer)):
            self._written.keep(machine.target, machine.ballot, done.value, is_stranger=True)

    async def _told_by_a_read(
        self, key: RegisterKey, decide: Callable[[Value], Decision], deadline: float
    ) -> Done | None:
        """Of an operation that has sent no accept: its end, if it changes nothing at the value that is chosen now.

        Many who race to create one key need no ballot to learn that one of them has."""
        outcome = await self._read_once(key, deadline, with_data=False)
        if not isinstance(outcome, Done):
            return None
        decision = decide(outcome.value)
        return Done(outcome.value, decision.result, decision.error) if decision.is_read else None

    async def _told_by_a_copy(self, key: RegisterKey, decide: Decide) -> Done | None:
        """As `_told_by_a_read`, where a copy lets expect it. A promise would cost a sync on each of a majority, and its
        last writer a round."""
        if (copied := self.recall(key)) is None:
            return None
        decision = decide(copied, self._ballots.next(self._clock.wall_ms()), None)
        if not decision.is_read or await self._vouched(key) != copied:
            return None
        return Done(copied, decision.result, decision.error)

    def _vouched(self, key: RegisterKey) -> Awaitable[Value | None]:
        """As `read`, of a copy. None: there is none that holds."""
        assert self._vouching is not None
        slow = self._peers.probes.slow()
        avoided = self._choosing.spared(self._target(key).sets, slow) if slow else ()
        return self._vouching.read(key.pack(), self._peers.topology.tag_of(key), avoided)

    async def _read_once(self, key: RegisterKey, deadline: float, *, with_data: bool) -> Done | Retry:
        """A full replica refuses what a read writes back under a ballot that it did not promise. A round of its own
        asks for the promise, and may then settle what is there."""
        target = self._target(key)
        copying = self._vouching is not None and with_data
        asker = self._ballots.proposer if copying else 0  # as in `Choosing.best`
        quick = self._choosing.quick(target)
        machine = ReadRound(target, with_data=with_data, preferred=quick, marked=copying, asker=asker)
        try:
            outcome = await self._run(machine, deadline)
        except InsufficientStorage:
            return Retry.CONTENDED
        if isinstance(outcome, Done):
            self._keep(machine, outcome)
        return outcome

    def _keep(self, machine: Machine, done: Done) -> None:
        if machine.marks and self._vouching is not None:
            target, is_written = machine.target, not isinstance(machine, ReadRound)
            best = self._choosing.best(target.sets)
            self._vouching.keep(target.key, target.tag, done.value, machine.marks, best, is_written)

    def _keep_also(self, machine: Machine, node: NodeId, mark: int) -> None:
        """Who accepts after the round has returned may be one that other copies rest on."""
        if machine.marks and self._vouching is not None:
            target = machine.target
            self._vouching.add(target.key, machine.marks, node, mark, self._choosing.best(target.sets))

    def _target(self, key: RegisterKey) -> Target:
        topology = self._peers.topology
        partition = topology.partition_of_register(key)
        view = topology.meta_view(partition)
        return Target(key.pack(), partition, view.tag, view.sets)

    async def _pause(self, why: Retry, attempt: int, deadline: float, key: RegisterKey, topology: Topology) -> None:
        await self._retries.pause(why, attempt, deadline, key, topology, self._usual_s[WriteRound])

    def _patience_s(self, kind: type) -> float:
        """How long a majority may take."""
        return min(max(HEDGE_S, HEDGE_USUAL * self._usual_s[kind]), HEDGE_MAX_S)

    def _took(self, kind: type, began: float) -> None:
        took_s = self._clock.monotonic() - began
        self._usual_s[kind] += _LEARNING * (took_s - self._usual_s[kind])
        if kind is not ShortWrite:  # which asks all
            self._peers.probes.note(took_s - SYNCS_S * (kind is WriteRound))

    def _note_end(self) -> None:
        self.ended_at = self._clock.monotonic()

    async def _run(self, machine: Machine, deadline: float, *, is_retry: bool = False) -> Done | Retry:
        """Drive one round to its outcome. Of answers that come later only the marks of accepts count."""
        began, kind = self._clock.monotonic(), type(machine)
        send = self._rounds.send_alone if is_retry else self._rounds.send
        running = Running(machine, send, self._keep_also, self._alarms, self._note_end)
        running.begin(self._patience_s(kind), deadline - began)
        try:
            await running.finished
        finally:
            running.stop()
            self._took(kind, began)
            self._ballots.observe(machine.highest)
        if machine.outcome is Retry.LOST and running.full is not None:
            if isinstance(machine, WriteRound) and machine.may_have_happened:
                raise PerhapsWritten(f"It is not known whether this write happened. {running.full}")
            raise InsufficientStorage(str(running.full))  # that one would hold this frame, and the round
        return machine.outcome if machine.outcome is not None else Retry.LOST


def _swap(decide: Decide, ballot: Ballot, first_accept: int | None, value: Value) -> Decision:
    return decide(value, ballot, first_accept)
