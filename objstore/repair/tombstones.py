"""Forgetting deleted keys: tombstones that every owner of their partition holds alike become absent registers.

Two passes over *all* owners, under the tag of a partition that is not moving: first each raises the floor of the
partition and refuses older layouts, durably; only when all have done so is any register removed.
`objstore.register.forgetting` decides what may go, the acceptors check it again, `objstore/register/DESIGN.md` (INV-11)
tells why it is safe. A pass that breaks off leaves nothing wrong: what is held by some and forgotten by others is
forgotten by all in a later round.

How old a tombstone must be is a matter of pace alone. A floor ends older reservations, and refuses gateways whose
clocks lag as much. But each list has to pass the tombstones, which also take memory here: so many go soon.
That costs a third of what it did to delete them, so it waits a while for clients to pause.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from math import inf

from objstore.engine.calls import Calls, ask, in_parallel
from objstore.model import limits
from objstore.model.clock import Ballot
from objstore.model.errors import ObjstoreError, StaleEpoch
from objstore.model.ids import NodeId
from objstore.placement.topology import MetaView, Topology
from objstore.ports import Clock
from objstore.register.acceptor import NONE
from objstore.register.forgetting import Candidates, Forgetting, Tombstone
from objstore.repair.comparing import LARGE, differing, in_turns
from objstore.repair.inventory import Inventory
from objstore.repair.reading import look_at
from objstore.wire.messages import Ok, RegForget

log = logging.getLogger(__name__)

PARTITIONS_MAX = 8  # looked at in one round, or one that is large
AGAIN_S = 60.0  # until a partition is looked at again,
REGISTERS_PER_S = 25  # ... and as long as this takes for its other registers: a look reads all of them on every owner
MANY = 1024  # tombstones of a partition; they go when a repeat of their operation is no longer owed its result
WAIT_S = 120.0  # for a pause of clients, from their last one on
AT_ONCE = 256  # of one message: they hold the event loop of a node for 10 ms


class Tombstones:
    def __init__(self, calls: Calls, clock: Clock, inventory: Inventory, age_s: float) -> None:
        self._calls = calls
        self._clock = clock
        self._inventory = inventory
        self._age_s = age_s
        self._due: dict[int, float] = {}  # partition -> when it is worth another look, were it small
        self._others: dict[int, int] = {}  # partition -> registers that were no tombstones when that was set
        self._broken_off: set[int] = set()  # partitions in which some owners may have forgotten what others have not
        self._alone_at = -inf  # when a round without clients last left nothing due: shorter pauses do not count
        self.forgotten = 0  # registers, ever

    async def collect(self, topology: Topology, may_act: Callable[[], bool], *, gives_way: bool = False) -> None:
        """Some partitions, those that are due for longest first: there are more than get a turn within AGAIN_S."""
        now = self._clock.monotonic()
        if gives_way and now < self._alone_at + min(WAIT_S, self._age_s) and not self._broken_off:
            return
        looked = registers = 0
        for partition, tombstones in sorted(self._inventory.tombstones.items(), key=self._due_at):
            if not tombstones:
                continue
            count = len(self._inventory.records[partition])
            others = count - len(tombstones)
            # The fewer of then and now: else the turn of one that grows would never come.
            if now < self._due.get(partition, -inf) + min(others, self._others.get(partition, 0)) / REGISTERS_PER_S:
                continue
            if looked == PARTITIONS_MAX or registers > LARGE or not may_act():
                return
            is_urgent = len(tombstones) >= MANY or partition in self._broken_off
            age_s = min(self._age_s, limits.OPS_KEPT_MS / 1000) if is_urgent else self._age_s
            young_s, wait_s = age_s - self._oldest_age_s(tombstones.values()), min(AGAIN_S, age_s)
            view = topology.meta_view(partition)
            if young_s > 0:
                wait_s = min(wait_s, young_s)  # others may come, and go sooner
            elif len(view.sets) == 1 and all(map(self._calls.is_up, view.sets[0])):
                looked, registers, left = looked + 1, registers + count, len(tombstones)
                try:
                    left -= await self._collect(view, partition, dict(tombstones), age_s)
                except ObjstoreError as error:
                    log.info("deleted keys of partition %d are kept for now: %s", partition, error)
                wait_s = max(wait_s, min(left / REGISTERS_PER_S, age_s))
            self._due[partition], self._others[partition] = now + wait_s, others
        if not gives_way:
            self._alone_at = now

    def _due_at(self, entry: tuple[int, object]) -> float:
        return self._due.get(entry[0], -inf)

    def _oldest_age_s(self, tombstones: Iterable[Tombstone]) -> float:
        oldest = min(one.floor for one in tombstones)
        return (self._clock.wall_ms() - (Ballot.unpack(oldest).time >> 16)) / 1000

    async def _collect(self, view: MetaView, partition: int, tombstones: dict[bytes, Tombstone], age_s: float) -> int:
        """Returns how many. One look serves for all: what every owner held alike none has in an older state later."""
        owners = view.sets[0]
        found = await self._plan(view, partition, tombstones, age_s)
        if found is None:
            self._broken_off.discard(partition)
            return 0
        self._broken_off.add(partition)
        await self._tell(owners, RegForget(partition, view.tag, found.floor))
        for first in range(0, len(found.registers), AT_ONCE):
            page = found.registers[first : first + AT_ONCE]
            keys, ballots = [key for key, _ in page], b"".join(ballot for _, ballot in page)
            await self._tell(owners, RegForget(partition, view.tag, found.floor, keys, ballots))
        self._broken_off.remove(partition)
        self.forgotten += len(found.registers)
        return len(found.registers)

    async def _plan(
        self, view: MetaView, partition: int, tombstones: dict[bytes, Tombstone], age_s: float
    ) -> Forgetting | None:
        looks = []
        for node in view.sets[0]:
            look = await look_at(self._calls, node, partition)
            if look.fence > view.tag:
                raise StaleEpoch(f"it is fenced at {look.fence} on node {node}")
            looks.append(look)
        keys = await differing([look.ballots for look in looks]) | tombstones.keys()  # others are alive on all owners
        async for some in in_turns(looks[0].ballots.items()):
            keys.update([key for key, (accepted, _) in some if accepted == NONE])
        horizon_ms = max(0, self._clock.wall_ms() - int(age_s * 1000))
        candidates = Candidates(looks, tombstones, before=Ballot(horizon_ms << 16, 0).pack())
        async for some_keys in in_turns(sorted(keys)):
            candidates.weigh(some_keys)
        return candidates.chosen()

    async def _tell(self, owners: Sequence[NodeId], request: RegForget) -> None:
        """Returns when every owner has done it; raises when one has not, after all were asked."""
        errors: list[ObjstoreError] = []

        async def one(node: NodeId) -> None:
            try:
                await ask(self._calls, node, request, Ok, timeout_s=limits.RPC_TIMEOUT_S)
            except ObjstoreError as error:
                errors.append(error)

        await in_parallel(len(owners), owners, one)
        if errors:
            raise errors[0]
