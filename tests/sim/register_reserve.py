"""A process of the explorer that reserves the partition, as engine/reserving.py does: a majority promises for all
absent registers, then it tells which there are. If ours is absent the next write of it takes one round.

A generator like the mover: each step touches one acceptor, and what was reserved may be used long after.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from random import Random
from typing import TYPE_CHECKING

from objstore.model.clock import RESERVED, ZERO, Ballot
from objstore.model.ids import NodeId
from objstore.register.proposer import Promised, forgotten
from objstore.wire.messages import Reply

if TYPE_CHECKING:
    from tests.sim.register_world import World

COMMIT_STEPS = 20


class Reserver:
    def __init__(self, world: World, dice: Random) -> None:
        self._world = world
        self._dice = dice

    def run(self) -> Generator[None, None, None]:
        """For ever: one process after the other."""
        while True:
            yield
            if self._world.published % 2 == 0:
                yield from self._reserve(self._world.published)

    def _reserve(self, at: int) -> Generator[None, None, None]:
        world = self._world
        actor = self._dice.choice(world.actors)
        clock = actor.clock
        ballot = Ballot(clock.next(world.wall_ms(actor.number)).time, clock.proposer | RESERVED)
        tag, (owners,) = world.views[at]
        enough = len(owners) // 2 + (world.bug != "half of the owners reserve")
        nodes = self._dice.sample(owners, enough)
        done: set[NodeId] = set()
        for node in nodes:
            yield
            if not world.reach(node):
                return
            world.acceptors[node].reserve(tag, ballot, partial(_confirm, done, node))
        for _ in range(COMMIT_STEPS):
            if len(done) == len(nodes):
                break
            yield
        else:
            return
        floor = ZERO
        for node in nodes:
            yield
            held = world.acceptors[node].durable
            if held.state.accepted != ZERO and world.bug != "a reservation takes all registers for absent":
                return
            floor = max(floor, held.floor)
        if actor.clock is clock:  # else the process has died
            world.seen["reserved"] += 1
            world.tell("%d has reserved %s at %s", actor.number, nodes, ballot)
            actor.reserved = at, Promised(ballot, forgotten(floor.pack()))


def _confirm(done: set[NodeId], node: NodeId, reply: Reply | None, payload: bytes) -> None:
    if reply is None:  # else it is refused
        done.add(node)
