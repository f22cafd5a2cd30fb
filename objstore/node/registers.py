"""The acceptor side of the key registers: `objstore.register.acceptor` over durable rows.

Decisions are taken on the event loop, one at a time, against the committed rows overlaid with what is still in the
commit queue. A reply that promises anything leaves only when its rows are durable (INV-2); refusals may leave at
once, because refusing is always safe. Reads answer from committed rows only.

Not here: rounds, majorities and layouts (the proposer's), how rows look (`register_rows`), lists (`register_lists`).

What is refused for its tag is in `objstore.node.fences`, what absent registers refuse in `objstore.node.absent`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import accumulate, islice

from msgspec.structs import replace

from objstore.model.errors import InvalidRequest, ObjstoreError
from objstore.model.limits import SCAN_BYTES_MAX
from objstore.node import register_rows as rows
from objstore.node.absent import AbsentRegisters
from objstore.node.changed import KEPT, Changed
from objstore.node.commit import GroupCommit, Planned
from objstore.node.fences import Fences
from objstore.node.journal_format import encode_drop, encode_forget
from objstore.node.names import Names
from objstore.node.recent import Recent
from objstore.node.register_changes import Step, Totals, is_dead, stored
from objstore.node.register_pages import blank_ones, look_at
from objstore.node.register_pulls import pull
from objstore.node.register_requests import accepts_in, check_value, checked_ballot, values_in
from objstore.node.register_rows import NOTHING, Held
from objstore.node.space import Space
from objstore.ports import KV, Buffer, Later
from objstore.register import acceptor
from objstore.register.acceptor import NONE
from objstore.wire.messages import (
    Ok,
    RegAccept,
    RegAccepted,
    RegAccepts,
    RegBlanks,
    RegChanged,
    RegChanges,
    RegDigested,
    RegDigests,
    RegDrop,
    RegFence,
    RegForget,
    RegInstall,
    RegLeft,
    RegLook,
    RegPrepare,
    RegPrepares,
    RegPull,
    RegRead,
    RegRefused,
    RegReserve,
    RegShed,
    RegStale,
    RegState,
    RegStates,
    RegTaken,
    Reply,
)

DROP_REGISTERS_MAX = 50_000  # forgotten in one commit, unless one partition alone has more
SHED_REGISTERS_MAX = 2048  # writes of clients wait for that commit

_Answer = tuple[Reply, Buffer]


class RegisterStore:
    names: Names  # from `recover` on

    def __init__(
        self, kv: KV, journal: rows.Values, commits: GroupCommit, space: Space, partitions: int, changed: Changed
    ) -> None:
        self._kv = kv
        self._journal = journal
        self._commits = commits
        self._space = space
        self.partitions = partitions
        self._queued: dict[bytes, Held] = {}  # place -> newest state that is not durable yet
        self._recent = Recent()
        self.changed = changed
        self._places: deque[bytes] = deque(maxlen=KEPT)  # of the last of these changes
        self._dropping: dict[int, int] = {}  # partition -> drops and steps of shedding not durable yet
        self._fences = Fences(kv, commits, partitions)
        self._fence = self._fences.of
        self._absent = AbsentRegisters(kv, commits)
        self.totals = Totals(partitions)
        self.queued, self.dropping = self._queued.keys(), self._dropping.keys()

    def recover(self) -> None:
        """Blocking, once, at start: what is kept in memory, from the rows."""
        self._fences.recover()
        self._absent.recover()
        self.names = Names(self._recalled(), self._fences.highest)

    def _recalled(self) -> Iterator[tuple[int, list[bytes]]]:
        """Takes note of every row, and yields their partitions and keys."""
        for found in rows.briefs(self._commits.laid_over()):
            if not found.keys[0]:
                self._absent.recall(found.partition)
            self.totals.find(found)
            yield found.partition, found.keys

    @property
    def count(self) -> int:
        return sum(self.totals.counts)

    @property
    def is_fenced(self) -> bool:
        return self._fences.highest > 0

    @property
    def live_bytes(self) -> int:
        return sum(self.totals.live)

    # --- one register --------------------------------------------------------------------------------------

    async def read_later(self, request: RegRead, payload: Buffer) -> _Answer:
        """Once the fence is durable that this read asks for, or that another has."""
        if request.tag > self._fence(request.partition):
            self._raise_fence([request.partition], request.tag)
        await self._commits.submit()
        return self._read(request)

    def read(self, request: RegRead, payload: Buffer) -> _Answer | None:
        """None: it has to wait (`read_later`)."""
        tag, partition = request.tag, request.partition
        if acceptor.is_joint(tag) and (tag > self._fence(partition) or partition in self._fences.rising):
            return None
        return self._read(request)

    def _read(self, request: RegRead) -> _Answer:
        partition = request.partition
        if request.tag < self._fence(partition):
            return self._stale(partition), b""
        place = rows.place_of(partition, request.key)
        held = self._durable(place, with_data=request.with_data)
        mark = self.changed.mark if request.marked and place not in self._queued else 0
        return self._report(partition, held, mark), held.data if request.with_data else b""

    def tell_changes(self, request: RegChanges, payload: Buffer) -> _Answer:
        """A register counts as changed from the moment a change is queued, before a read can show it. What is read
        until that is durable has no mark, so nobody keeps it (INV-26)."""
        since = self.changed.hints_since if request.hints else self.changed.since
        return RegChanged(since(request.mark)), b""

    def prepare(self, request: RegPrepare, payload: Buffer) -> _Answer | Later:
        step = self._promising(request)
        if not isinstance(step, Step):
            return step, b""
        if self._raises_fence(request):
            self._raise_fence([request.partition], request.tag)
        done, held = self._put([step]), step.before
        if request.with_data and held.unread:  # so no other value is queued
            held = self._durable(step.place, with_data=True)
        report = self._report(request.partition, held, full=not self._space.has_room_for_register())
        return Later(done, (report, held.data if request.with_data else b""))

    def prepare_many(self, request: RegPrepares, payload: Buffer) -> _Answer | Later:
        """Each register once. None raises a fence: that would be durable ahead of promises that it did not refuse."""
        steps: dict[bytes, Step] = {}
        states: list[RegState | None] = [None] * len(request.prepares)
        size, full = 0, not self._space.has_room_for_register()
        for at, one in enumerate(request.prepares):
            if size >= SCAN_BYTES_MAX or one.with_data or self._raises_fence(one):
                continue
            step = self._promising(one)
            if isinstance(step, Step) and steps.setdefault(step.place, step) is step:
                size += len(step.before.listing) + len(step.before.state)
                states[at] = self._report(one.partition, step.before, full=full)
        answer = RegStates(states, [0] * len(states)), b""
        return Later(self._put(list(steps.values())), answer) if steps else answer

    def _raises_fence(self, request: RegPrepare) -> bool:
        return acceptor.is_joint(request.tag) and request.tag > self._fence(request.partition)

    def _promising(self, request: RegPrepare) -> Step | RegStale | RegRefused:
        """What is to be stored, or why not."""
        partition = request.partition
        if request.tag < self._fence(partition):
            return self._stale(partition)
        place = rows.place_of(partition, request.key)
        held, floor = self._current(partition, place), self._absent.floor(partition)
        before = self._absent.state(partition, held.acceptor)
        state, granted = acceptor.prepare(before, checked_ballot(request.ballot), floor)
        if not granted:
            return RegRefused(acceptor.refusal(before, floor))
        return Step(partition, request.tag, place, held, replace(held, acceptor=state))

    def accept(self, request: RegAccept, payload: Buffer) -> _Answer | Later:
        step = self._accepting(request, bytes(payload))
        if isinstance(step, Step):
            done = self._put([step])
            return Later(done, (RegAccepted(self.changed.mark if request.marked else 0), b""))
        if step is not None:
            return step, b""
        place, answer = rows.place_of(request.partition, request.key), (RegAccepted(), b"")
        return Later(self._commits.submit(), answer) if place in self._queued else answer

    def accept_many(self, request: RegAccepts, payload: Buffer) -> _Answer | Later:
        """Each register once, so that all are as they were accepted at the mark of the last. Durable repeats count."""
        steps: dict[bytes, Step] = {}
        repeated: set[bytes] = set()
        taken: list[bool] = []
        for one, data in accepts_in(request, payload):
            step = self._accepting(one, data)
            if step is None:
                repeated.add(place := rows.place_of(one.partition, one.key))
                taken.append(place not in self._queued and place not in steps)
            elif isinstance(step, Step) and step.place not in repeated:
                taken.append(steps.setdefault(step.place, step) is step)
            else:
                taken.append(False)
        if not steps:
            return RegTaken(taken), b""
        done = self._put(list(steps.values()))
        return Later(done, (RegTaken(taken, self.changed.mark), b""))

    def _accepting(self, request: RegAccept, data: bytes) -> Step | RegStale | RegRefused | None:
        """What is to be stored, or why not. None: a repeat, of which the first may still be on its way to the disk."""
        partition = request.partition
        if request.tag < self._fence(partition):
            return self._stale(partition)
        check_value(request.listing, request.state, data)
        place = rows.place_of(partition, request.key)
        held, floor = self._current(partition, place), self._absent.floor(partition)
        before = self._absent.state(partition, held.acceptor)
        state, granted = acceptor.accept(before, checked_ballot(request.ballot), floor)
        if not granted:
            return RegRefused(acceptor.refusal(before, floor))
        if state == held.acceptor:
            return None
        # Tombstones are let through: deletes must work on a full disk. So is the value of a ballot that was promised:
        # its proposer was told then how full the disk is, and may only want to settle what is there (`full`).
        if (request.listing or data) and held.acceptor.promised != state.accepted:
            self._space.need_for_register()
        return Step(partition, request.tag, place, held, Held(state, request.listing, request.state, data))

    def reserve(self, request: RegReserve, payload: Buffer) -> _Answer | Later:
        partition = request.partition
        if request.tag < self._fence(partition):
            return self._stale(partition), b""
        known = max(self._absent.reserved(partition), self._absent.floor(partition))
        if checked_ballot(request.ballot) <= known:
            return Later(self._commits.submit(), (RegRefused(known), b""))  # new owners count it as the promise
        full = not self._space.has_room_for_register()
        answer = RegState(NONE, b"", b"", self._absent.floor(partition), full)
        return Later(self._absent.reserve(partition, request.ballot), (answer, b""))

    # --- many registers ------------------------------------------------------------------------------------

    async def install(self, request: RegInstall, payload: Buffer) -> _Answer:
        if request.tag < self._fence(request.partition):
            return self._stale(request.partition), b""
        self._space.need_for_register()
        steps: dict[bytes, Step] = {}
        wait = False
        for key, ballot, listing, state, data in values_in(request, payload):
            check_value(listing, state, data)
            place = rows.place_of(request.partition, key)
            if place in steps:
                raise InvalidRequest("RegInstall: a key appears twice")
            held = self._current(request.partition, place)
            before = self._absent.state(request.partition, held.acceptor)
            ballots, taken = acceptor.install(before, ballot, self._absent.floor(request.partition))
            if taken:
                steps[place] = Step(request.partition, request.tag, place, held, Held(ballots, listing, state, data))
            wait = wait or place in self._queued
        if steps:
            self.changed.forget()  # named, they would crowd out what clients change, and be read by the survey in vain
            await self._put(list(steps.values()), is_named=False)
        elif wait:
            await self._commits.submit()
        return Ok(), b""

    async def pull(self, request: RegPull, payload: Buffer) -> _Answer:
        self._fence(request.partition)
        try:
            return await pull(self._kv, self._journal, self._commits, request)
        except OSError as error:
            raise self._commits.failed(error) from error

    async def blanks(self, request: RegBlanks, payload: Buffer) -> _Answer:
        await self._commits.flush()
        return await asyncio.get_running_loop().run_in_executor(None, blank_ones, self._kv, request), b""

    async def digests(self, request: RegDigests, payload: Buffer) -> _Answer:
        for partition in request.partitions:
            self._fence(partition)
        counts = [self.totals.counts[partition] for partition in request.partitions]
        return RegDigested(counts, [self.totals.digests[partition] for partition in request.partitions]), b""

    def look(self, request: RegLook, payload: Buffer) -> _Answer:
        for partition in request.partitions:
            self._fence(partition)
        changed = islice(reversed(self._places), len(self.changed.hints_since(request.since) or ()))
        return look_at(request, self.totals, partial(self._durable, with_data=False), changed), b""

    def places_since(self, mark: int) -> list[bytes] | None:
        """See `kept_pages.Since`."""
        keys = self.changed.since(mark)
        if keys is None or len(keys) > len(self._places):
            return None
        return sorted(islice(reversed(self._places), len(keys)))

    # --- forgetting (INV-11) -------------------------------------------------------------------------------

    async def forget(self, request: RegForget, payload: Buffer) -> _Answer:
        partition = request.partition
        if request.tag < self._fence(partition):
            return self._stale(partition), b""
        if len(request.ballots) != 16 * len(request.keys):
            raise InvalidRequest("RegForget: its lists differ in length")
        if request.tag > self._fence(partition):
            # A late round of joint owners would bring back what the old ones still hold. (Copies ended with its fence.)
            self._raise_fence([partition], request.tag, ends_copies=False)
        if (asked := checked_ballot(request.floor)) > self._absent.floor(partition):
            self._absent.raise_floor(partition, asked)
        floor = self._absent.floor(partition)
        gone: dict[bytes, Step] = {}
        for index, key in enumerate(request.keys):
            place = rows.place_of(partition, key)
            held = self._current(partition, place)
            ballot = request.ballots[16 * index : 16 * index + 16]
            if held != NOTHING and acceptor.may_forget(held.acceptor, ballot, floor) and is_dead(held, floor):
                gone[place] = Step(partition, request.tag, place, held, replace(NOTHING))  # each its own: `_settled`
        if gone:
            written = [place[2:] for place, step in gone.items() if step.before.acceptor.accepted != NONE]
            told = [encode_forget(partition, floor, written)] if written else []
            await self._put(list(gone.values()), told)
        else:
            await self._commits.submit()  # a repeat: the first one may still be on its way to the disk
        return Ok(), b""

    # --- fences --------------------------------------------------------------------------------------------

    def fence_of(self, partition: int) -> int:
        return self._fence(partition)

    async def fence(self, request: RegFence, payload: Buffer) -> _Answer:
        await self._raise_fence([p for p in request.partitions if self._fence(p) < request.tag], request.tag)
        return Ok(), b""

    def _raise_fence(self, partitions: Sequence[int], tag: int, *, ends_copies: bool = True) -> asyncio.Future[None]:
        done = self._fences.raise_to(partitions, tag)
        if ends_copies:
            self.changed.forget()  # who knows the older layout is to hear of the new one
        self.names.fence(tag)
        return done

    async def drop(self, request: RegDrop, payload: Buffer) -> _Answer:
        below = [p for p in dict.fromkeys(request.partitions) if self._fence(p) < request.tag]
        waiting = [self._drop(group, request.tag) for group in self._drop_groups(below)]
        waiting.append(self._commits.submit())  # a drop asked for earlier may still be on its way
        for done in waiting:
            await done
        return Ok(), b""

    async def shed(self, request: RegShed, payload: Buffer) -> _Answer:
        """Nobody asks this node under that tag, and lower ones are refused before a row goes: so it does no harm that
        a partition is here in part, also after a crash. To become an owner again takes a drop under a higher tag."""
        counts, tag = self.totals.counts, request.tag
        held = [p for p in dict.fromkeys(request.partitions) if self._fence(p) <= tag and counts[p]]
        sums = accumulate([counts[partition] for partition in held])
        if self._dropping:
            await self._commits.submit()  # else two steps could take all, and neither be the last
        elif whole := [partition for partition, size in zip(held, sums, strict=True) if size <= SHED_REGISTERS_MAX]:
            await self._drop(whole, tag)
        elif held:
            await self._shed_some(held[0], tag)
        return RegLeft(sum([counts[partition] for partition in held])), b""

    def _shed_some(self, partition: int, tag: int) -> asyncio.Future[None]:
        gone: list[rows.Row] = []

        def plan() -> Planned:
            writes, gone[:] = rows.shedding(self._kv, partition, SHED_REGISTERS_MAX)
            return Planned(writes)

        def settled(error: ObjstoreError | None) -> None:
            self._note_dropping(partition, -1)
            if error is None:
                self._recent.clear()
                self.totals.shed(partition, gone)

        if self._fence(partition) < tag:
            self._raise_fence([partition], tag)
        done = self._commits.submit(plan=plan, settled=settled)
        self._note_dropping(partition, +1)  # a page that is being read there must not pass for all of it (INV-4)
        return done

    def _note_dropping(self, partition: int, step: int) -> None:
        if count := self._dropping.pop(partition, 0) + step:
            self._dropping[partition] = count

    def _drop_groups(self, partitions: Sequence[int]) -> list[list[int]]:
        groups: list[list[int]] = []
        size = 0
        for partition in partitions:
            count = self.totals.counts[partition]
            if not groups or size + count > DROP_REGISTERS_MAX:
                groups.append([])
                size = 0
            groups[-1].append(partition)
            size += count
        return groups

    def _drop(self, partitions: list[int], tag: int) -> asyncio.Future[None]:
        """Each partition: fence and removal in one commit, planned when everything queued before is in the rows."""

        def plan() -> Planned:
            writes = [rows.fence_write(partition, tag) for partition in partitions]
            for partition in partitions:
                writes.extend(rows.removing(self._kv, partition))
            return Planned(writes, [encode_drop(partition, tag) for partition in partitions])

        def settled(error: ObjstoreError | None) -> None:
            self.changed.forget()
            for partition in partitions:
                self._note_dropping(partition, -1)
                if error is None:
                    self._recent.clear()
                    self.totals.drop(partition)
                else:
                    self._fences.reread([partition])
                    self._absent.reread(partition)

        done = self._commits.submit(plan=plan, settled=settled)
        self.changed.forget()
        self.names.fence(tag)
        for partition in partitions:
            self._fences.note(partition, tag)
            self._absent.drop(partition)
            self._note_dropping(partition, +1)
        gone = {rows.place_of(partition, b"") for partition in partitions}
        for place in [place for place in self._queued if place[:2] in gone]:
            del self._queued[place]
        return done

    # --- inside --------------------------------------------------------------------------------------------

    def _stale(self, partition: int) -> RegStale:
        return RegStale(self._fence(partition))

    def _report(self, partition: int, held: Held, mark: int = 0, *, full: bool = False) -> RegState:
        if held.acceptor.accepted == NONE:
            return RegState(NONE, b"", b"", self._absent.floor(partition), full)
        return RegState(held.acceptor.accepted, held.listing, held.state, full=full, mark=mark)

    def _durable(self, place: bytes, *, with_data: bool) -> Held:
        """Without `with_data` its data may be missing."""
        held = self._recent.get(place, with_data=with_data)
        if held is None:
            try:
                held = rows.load(self._kv, place, self._journal if with_data else None, ahead=self._commits.ahead)
            except OSError as error:
                raise self._commits.failed(error) from error
            if held is not NOTHING:
                self._recent.keep(place, held)
        return held

    def _current(self, partition: int, place: bytes) -> Held:
        """What every change begins with, so that no row lacks its name. Its data may be unread: most changes replace
        them, and they would come from the disk for nothing."""
        if self.names.add(partition, place):
            return NOTHING
        held = self._queued.get(place)
        if held is not None:
            return held
        return NOTHING if partition in self._dropping else self._durable(place, with_data=False)

    def _put(self, steps: list[Step], told: Sequence[bytes] = (), *, is_named: bool = True) -> asyncio.Future[None]:
        """Queue them; `told`: the records of those that forget. Counts and digests follow once they are durable."""
        writes, pointing, records, light = stored(steps, told)
        done = self._commits.submit(
            writes, records=records, pointing=pointing, light=light, settled=partial(self._settled, steps)
        )
        for step in steps:
            self._queued[step.place] = step.after
            if is_named and step.before.acceptor.accepted != step.after.acceptor.accepted:
                self.changed.add(step.place[2:])
                self._places.append(step.place)
        return done

    def _settled(self, steps: list[Step], error: ObjstoreError | None) -> None:
        for step in steps:
            if self._queued.get(step.place) is step.after:
                del self._queued[step.place]
            if error is None:
                self._recent.keep(step.place, step.after)
                self.totals.add(step)
