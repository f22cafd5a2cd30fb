"""One term of the leading repairer: its loops, and what they share.

    govern   leases -> health -> the map: who is out, transitions
    survey   what is there -> inventory; then trims (only here: no listing may run meanwhile)
    obey     what operators ask: pause, budget, now
    work     the dispatcher: rebuilds and moves
    expire   what rules of buckets end: lifecycle
    report   inventories that buckets ask for
    tend     metadata replicas that fell behind; deleted keys; garbage
    publish  the survey, for every screen; the list of what is hurt

Each loop outlives what an unreachable node or coordinator does to it; only a bug or lost leadership ends the term.
Whoever writes or deletes asks `is_leader` right before.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass

import msgspec

from objstore.cluster.detector import FailureDetector, Health, Status
from objstore.cluster.port import MAP_KEY, SURVEY_KEY
from objstore.cluster.topology import read_leases
from objstore.engine.rebuilding import Rebuilder
from objstore.engine.tasks import meanwhile
from objstore.inventory.worker import InventoryWorker
from objstore.lifecycle.worker import LifecycleWorker
from objstore.model.cluster import ClusterMap, Level, NodeLease, decode_map, is_at_least
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BlobId, NodeId
from objstore.model.plan import describe
from objstore.model.survey import Survey, decode_survey, encode_survey
from objstore.notify.sweeper import Sweeper
from objstore.pulse import pause, pause_until
from objstore.repair.account import Account, Picture, take_picture
from objstore.repair.antientropy import AntiEntropy
from objstore.repair.controller import Begin, CarryOut, Continue, Drop, Replace, decide, more_out_soon, waiting_for
from objstore.repair.damage import DamageBoard, pages
from objstore.repair.dispatcher import Dispatcher, Silence
from objstore.repair.findings import Findings
from objstore.repair.garbage import Garbage
from objstore.repair.office import Office
from objstore.repair.orders import Orders
from objstore.repair.pace import Pace, Timed
from objstore.repair.planning import Planning
from objstore.repair.remembering import put_back
from objstore.repair.report import Ledger
from objstore.repair.surveyor import Surveyor
from objstore.repair.tombstones import Tombstones
from objstore.repair.transition import Step, Transition, Versioned, release_journals
from objstore.repair.trickle import Trickle, has_margin
from objstore.repair.usage import UsageBoard

log = logging.getLogger(__name__)

PUBLISH_S = 0.5
FRESH_S = 2.0  # the survey is put, and the map looked at, at least this often, changed or not
RESTING = 2  # times as long between two looks at a cluster in which nothing changes
FORGET_S = 30.0  # between two looks for registers on nodes that no longer own them
TEND_S = 1.0
OBEY_S = 1.0
DAMAGE_S = 3.0
NOTIFY_S = 1.0
USAGE_S = 2.0
REPORT_S = 5.0


@dataclass(frozen=True, slots=True)
class _Rest:
    """Nothing is to be done about the map while all that the directory follows is as it was `seen`, but not for ever:
    it follows no plans."""

    seen: tuple[int, ...]
    leases: Mapping[NodeId, NodeLease]
    until: float  # monotonic


class Term:
    """One leadership. Make it with `begin`, then run all of `loops` until leadership is lost."""

    def __init__(self, office: Office, cluster_map: ClusterMap, last: Survey | None) -> None:
        self._office = office
        self._coordinator = office.coordinator
        self._directory = office.directory
        self._clock = clock = office.clock
        self._settings = settings = office.settings
        self._map = cluster_map
        self._orders = Orders(office.coordinator, clock, settings.budget)
        self._pace = Pace(clock, settings.budget)
        self._detector = FailureDetector(
            down_after_s=settings.down_after_s, out_after_s=settings.out_after_s, steady_s=settings.steady_s
        )
        self._health: Mapping[NodeId, Health] = {}
        self._silent_since: dict[NodeId, float] = {}  # members that do not answer the survey
        self._hurried: dict[NodeId, None] = {}  # silent nodes whose return is not waited for: an operator said so
        timed = Timed(office.peers, self._pace, clock, office.short)
        self._surveyor = Surveyor(timed, clock, cluster_map.code)
        self._inventory = inventory = self._surveyor.inventory
        ledger = Ledger()
        ledger.take_over(last)
        self._account = account = Account(clock, ledger, inventory, self._pace, self._orders)
        rebuilder = Rebuilder(timed, office.peers.buffer_for, office.peers.stragglers.reads, timed.shards)
        self._dispatcher = Dispatcher(
            rebuilder, inventory, clock, office.random, settings, self._pace, account, self._silence
        )
        self._tombstones = Tombstones(office.peers, clock, inventory, settings.tombstone_age_s)
        self._garbage = Garbage(office.peers, office.registers, inventory, clock, settings)
        trickle = Trickle(office.peers, clock, lambda: self._pace.gives_way and has_margin(self._map, office.peers))
        self._antientropy = AntiEntropy(trickle, office.registers.settle)
        self._transition = Transition(trickle, office.coordinator, office.registers.settle)
        self._planning = Planning(office.coordinator, self._transition, clock)
        office.peers.told_map.clear()  # they may have heard of later maps since the last term
        self._held_up = ""  # why the transition does not go on
        self._rest: _Rest | None = None
        self._forgot_at = float("-inf")
        self._findings = Findings()
        self._usage_board = UsageBoard(office.coordinator)
        self._sweeper = Sweeper(office.registers, office.sender, inventory.pending) if office.sender else None
        operations = office.operations()
        self._lifecycle = LifecycleWorker(operations, office.coordinator, clock, office.random, settings.lifecycle)
        self._reports = InventoryWorker(
            operations, office.coordinator, clock, office.random, day_ms=settings.lifecycle.day_ms
        )
        self._looked = asyncio.Event()
        self._picture: Picture | None = None

    @classmethod
    async def begin(cls, office: Office, cluster_map: ClusterMap) -> Term:
        entry = await office.coordinator.get(SURVEY_KEY)
        return cls(office, cluster_map, _last_survey(entry.value) if entry is not None else None)

    @property
    def loops(self) -> tuple[Callable[[], Coroutine[None, None, None]], ...]:
        shown = self.publish, self.publish_damage, self.publish_usage, self.report
        return self.govern, self.survey, self.obey, self.work, self.tend, self.notify, self.expire, *shown

    def _may_act(self) -> bool:
        return self._office.is_leader()

    def _note(self, text: str) -> None:
        log.info("%s", text)
        self._account.ledger.note(self._clock.wall_ms(), text)

    # --- the map ---

    async def govern(self) -> None:
        while True:
            goes_on = False
            try:
                goes_on = await self._govern()
            except ObjstoreError as error:
                log.warning("the map cannot be looked after now: %s", error)
            if not goes_on:
                await pause(self._settings.interval_s)

    async def _govern(self) -> bool:
        """One step. True: there is more to do at once."""
        rest = self._rest
        if rest is not None and rest.seen == self._directory.seen and self._clock.monotonic() < rest.until:
            self._observe(rest.leases)
            return False
        self._rest = None
        seen = self._directory.seen
        leases = await read_leases(self._coordinator)
        entry = await self._coordinator.get(MAP_KEY)
        if not self._may_act():
            return False
        shown = self._decoded(entry.value) if entry is not None else None
        peers = self._office.peers
        if entry is None or shown is None or shown.progress < self._map.progress:
            await put_back(self._coordinator, self._directory, peers, entry)
            return False
        known = self._directory.topology
        untold = leases.keys() - peers.told_map  # they may know a later map than anybody whom this process has met
        if untold or (known is not None and shown.progress < known.map.progress):
            is_put = await put_back(self._coordinator, self._directory, peers, entry)
            if is_put or 2 * len(leases.keys() - peers.told_map) > len(leases):
                return False
        now = Versioned(shown, entry.revision)
        self._map = now.map
        self._observe(leases)
        for line in self._findings.news(leases.values()):
            self._note(line)
        if self._directory.map_revision < now.revision:
            await self._directory.refresh()
        plan = await self._planning.read(now.map)
        action = decide(now.map, self._judged(), leases.values(), plan)
        if isinstance(action, Begin) and more_out_soon(self._health, action.out, self._settings.out_after_s):
            return False
        held_up = ""
        if isinstance(action, Begin):
            step = await self._transition.begin(now, now.map.current.layout, action.out)
            if not step.held_up or plan is None or plan.state == "staged":
                return await self._took(now, step)
            held_up, action = step.held_up, CarryOut(plan)  # it may bring the nodes that are missing
        if isinstance(action, Replace):
            lease = action.new
            step = await self._transition.replace(now, action.old, lease.as_member())
            if step.now.revision != now.revision:
                self._note(f"node {lease.name} is back with an empty disk and takes its old place under a new identity")
            return await self._took(now, step)
        if isinstance(action, Drop):
            return await self._took(now, await self._transition.drop(now, action.gone))
        if isinstance(action, CarryOut):
            step = await self._planning.carry_out(now, action.plan, leases, self._survey_since)
            if step.now.revision != now.revision:
                self._note(f"the plan begins: {', '.join(map(describe, action.plan.changes))}")
            else:
                step = Step(now, step.held_up or held_up)
            return await self._took(now, step)
        if isinstance(action, Continue):
            with meanwhile(self._keep_observing()):
                step = await self._transition.advance(now)
            return await self._took(now, step)
        self._held_up = ""
        if not now.map.recovering and self._clock.monotonic() - self._forgot_at >= FORGET_S:
            self._forgot_at = self._clock.monotonic()
            with meanwhile(self._keep_observing()):
                has_more = await self._transition.forget(now.map)
            if has_more:
                self._forgot_at, seen = float("-inf"), None  # the next step soon, but clients have a turn between
            await release_journals(self._office.peers, now.map, leases)
        if seen is not None and plan is None and all(one.status is Status.UP for one in self._health.values()):
            self._rest = _Rest(seen, leases, self._clock.monotonic() + FRESH_S)
        return False

    def _decoded(self, raw: bytes) -> ClusterMap:
        known = self._directory.topology
        return known.map if known is not None and raw == self._directory.raw_map else decode_map(raw)

    async def _took(self, before: Versioned, step: Step) -> bool:
        if step.held_up != self._held_up and step.held_up:
            self._note(step.held_up)
        self._held_up = step.held_up
        if step.now.revision == before.revision:
            return False
        self._map = after = step.now.map
        if before.map.next is None and after.next is not None:
            self._note(f"layout {after.next.epoch} begins; out: {after.names_of(after.next.out) or 'none'}")
        elif after.next is None:
            self._note(f"layout {after.current.epoch} holds")
            self._forgot_at = float("-inf")
        await self._directory.refresh()
        return not step.held_up

    def _observe(self, leases: Mapping[NodeId, NodeLease]) -> None:
        members = [node.id for node in self._map.nodes]
        before = self._health
        now = self._clock.monotonic()
        self._health = self._detector.observe(now, members, leases, self._map.newest.out)
        for node, health in self._health.items():
            known = before.get(node)
            if known is not None and _is_news(known.status, health.status):
                self._note(f"node {self._map.names_of([node])} is {health.status.value}")

    async def _keep_observing(self) -> None:
        """A step may take minutes, and the detector counts only time in which it has looked."""
        while True:
            await pause(self._settings.interval_s)
            with contextlib.suppress(ObjstoreError):  # the next step tells of it
                self._observe(await read_leases(self._coordinator))

    def _judged(self) -> dict[NodeId, Health]:
        """The health of members; those whose return an operator does not wait for are out."""
        given_up = {
            node: found._replace(status=Status.OUT)
            for node, found in self._health.items()
            if node in self._hurried and found.status is not Status.UP
        }
        return {**self._health, **given_up}

    def _silent(self) -> dict[NodeId, float]:
        """Members that may come back by themselves, and for how long that is waited for."""
        now = self._clock.monotonic()
        silent = [node.id for node in self._map.nodes if node.id not in self._surveyor.stats]
        self._silent_since = {node: self._silent_since.get(node, now) for node in silent}
        unanswered_s = {node: now - since for node, since in self._silent_since.items()}
        return waiting_for(self._map, self._health, unanswered_s, self._settings.out_after_s)

    def _silence(self) -> Silence:
        silent = {node: left for node, left in self._silent().items() if node not in self._hurried}
        not_down_s = self._settings.out_after_s - self._settings.down_after_s
        late = frozenset(node for node, left in silent.items() if left > not_down_s)
        return Silence(frozenset(silent), late, self._at_least("full"), self._at_least("backfill"))

    def _at_least(self, level: Level) -> frozenset[NodeId]:
        """Members that say that they are that full."""
        return frozenset(id for id, lease in self._directory.nodes.items() if is_at_least(lease.level, level))

    # --- the data ---

    async def survey(self) -> None:
        while True:
            try:
                topology = self._directory.topology
                if topology is not None and topology.code == self._map.code:
                    began, began_ms = self._clock.monotonic(), self._clock.wall_ms()  # later changes may be missed
                    if await self._surveyor.look(topology, self._orders.followed):
                        self._picture = take_picture(
                            self._inventory,
                            began,
                            began_ms,
                            proof=self._surveyor.proof,
                            listed=self._surveyor.listed,
                            told=self._surveyor.has_told_all,
                        )
                        self._looked.set()
                        await self._dispatcher.trim(self._may_act)
            except ObjstoreError as error:
                log.warning("the survey was interrupted: %s", error)
            await pause(self._settings.interval_s * (RESTING if self._surveyor.rests else 1))

    async def obey(self) -> None:
        """Follow what operators ask. Before that is known nothing is repaired: it may be paused."""
        while True:
            try:
                hurry = await self._orders.read()
                if hurry is not None:
                    self._hurry(hurry)
            except ObjstoreError as error:
                log.warning("what operators ask of repair cannot be read now: %s", error)
            self._dispatcher.paused = self._orders.paused
            self._dispatcher.rebalance_paused = self._orders.rebalance_paused
            self._pace.budget = self._orders.budget
            await pause(OBEY_S)

    def _hurry(self, blobs: frozenset[BlobId]) -> None:
        self._note("repair tries everything at once: an operator asked for it")
        self._hurried = dict.fromkeys(self._silent())
        self._surveyor.hurry()
        self._dispatcher.hurry(blobs)

    async def work(self) -> None:
        while not self._looked.is_set():
            self._pace.step(None)  # metadata may move already
            await pause_until(self._looked, self._settings.interval_s)
        await self._dispatcher.work()

    async def tend(self) -> None:
        while True:
            try:
                if self._picture is not None:
                    await self._garbage.sweep()
                    await self._tend()
            except ObjstoreError as error:
                log.warning("metadata repair and garbage collection wait: %s", error)
            await pause(TEND_S)

    async def _tend(self) -> None:
        """A pause holds up what is repaired. What clients deleted goes: a full cluster has no other way to get room."""
        for partition in list(self._surveyor.disputes):
            topology, disputes = self._directory.topology, self._surveyor.disputes.get(partition)
            if disputes and topology is not None and not self._orders.paused and self._may_act():
                await self._antientropy.heal(topology, partition, disputes)
                self._surveyor.note_mended(partition)
        topology, is_full = self._directory.topology, bool(self._at_least("full"))
        if topology is not None:
            await self._tombstones.collect(topology, self._may_act, gives_way=self._pace.gives_way and not is_full)
        is_quiet = not (self._pace.gives_way or self._inventory.flaws or self._map.next)
        await self._garbage.collect(self._may_act, hurry=is_quiet or is_full)

    async def expire(self) -> None:
        while True:
            goes_on = False
            try:
                goes_on = await self._lifecycle.step(self._may_act)
            except ObjstoreError as error:
                log.info("lifecycle waits: %s", error)
            if not goes_on:
                await pause(self._settings.interval_s)

    # --- what everybody sees ---

    async def publish(self) -> None:
        put: Survey | None = None
        put_at = float("-inf")
        await self._looked.wait()
        while True:
            survey = self._report()
            now = self._clock.monotonic()
            if self._may_act() and (put is None or now - put_at >= FRESH_S or not _same(put, survey)):
                try:
                    await self._coordinator.put(SURVEY_KEY, encode_survey(survey))
                    put, put_at = survey, now
                except ObjstoreError as error:
                    log.info("the survey cannot be published now: %s", error)
            await pause(PUBLISH_S)

    async def notify(self) -> None:
        """Event notifications that no gateway has delivered."""
        await self._looked.wait()
        while self._sweeper is not None:
            await self._sweeper.sweep(self._may_act)
            await pause(NOTIFY_S)

    async def publish_damage(self) -> None:
        board = DamageBoard(self._coordinator)
        await self._looked.wait()
        while True:
            assert self._picture is not None
            found = await pages(self._inventory, self._dispatcher, self._picture.as_of_ms, self._clock.monotonic())
            try:
                if self._may_act():
                    await board.publish(found)
            except ObjstoreError as error:
                log.info("the list of damage cannot be published now: %s", error)
            await pause(DAMAGE_S)

    async def report(self) -> None:
        """Inventories that configurations of buckets ask for."""
        await self._looked.wait()
        while True:
            try:
                if self._may_act() and self._surveyor.known_at > float("-inf"):
                    await self._reports.step(dict(self._inventory.usage.reporting), self._may_act)
            except ObjstoreError as error:
                log.info("inventory reports wait: %s", error)
            await pause(REPORT_S)

    async def publish_usage(self) -> None:
        await self._looked.wait()
        while True:
            known_at = self._surveyor.known_at
            if self._may_act() and known_at > float("-inf"):
                age_ms = round(1000 * (self._clock.monotonic() - known_at))
                try:
                    await self._usage_board.publish(self._inventory.usage.found(), self._clock.wall_ms() - age_ms)
                except ObjstoreError as error:
                    log.info("what is in each bucket cannot be published now: %s", error)
            await pause(USAGE_S)

    def _survey_since(self, moment: float) -> Survey | None:
        """By a look that began later and was judged by the present layout."""
        picture = self._picture
        if picture is None or picture.began <= moment or picture.epoch != self._map.newest.epoch:
            return None
        return picture.evidence(self._office.name)

    def _report(self) -> Survey:
        assert self._picture is not None, "a look has ended"
        silent = self._silent()
        self._hurried = {node: None for node in self._hurried if node in silent}
        situation = self._account.situation(
            self._map,
            self._dispatcher,
            self._picture,
            {node: left for node, left in silent.items() if node not in self._hurried},
            self._at_least("reserve"),
            self._held_up,
            breaker_tripped=self._garbage.tripped,
        )
        told = self._account.survey(self._office.name, self._picture, situation, self._dispatcher)
        notify = self._sweeper.report if self._sweeper is not None else []
        lifecycle, returning = self._lifecycle.shown, self._garbage.returning
        return msgspec.structs.replace(told, notify=notify, lifecycle=lifecycle, returning=returning)


def _last_survey(raw: bytes) -> Survey | None:
    try:
        return decode_survey(raw)
    except msgspec.DecodeError as error:
        log.error("the last survey cannot be read and is left aside: %s", error)
        return None


def _same(one: Survey, other: Survey) -> bool:
    return msgspec.structs.replace(one, as_of_ms=0) == msgspec.structs.replace(other, as_of_ms=0)


def _is_news(before: Status, now: Status) -> bool:
    """Late and back again is no event."""
    return before is not now and now is not Status.LATE and (before, now) != (Status.LATE, Status.UP)
