"""Ambushes: situations that random faults meet too rarely, made likely. Seeded, and judged like any other run.

Each is a function from a seed to what is wrong; the product must come out of all of them with nothing wrong.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.sim.ambush.appends import appends
from tests.sim.ambush.buckets import buckets
from tests.sim.ambush.calm import calm
from tests.sim.ambush.firsts import firsts
from tests.sim.ambush.layouts import behind, forgetting, ghost, lag
from tests.sim.ambush.losses import amnesia, blackout, handoff, rebuilt, rot, slow_put, thin
from tests.sim.ambush.notifications import notifications
from tests.sim.ambush.objects import lists, races, unknown
from tests.sim.ambush.quorums import (
    clocks,
    copies,
    counters,
    crowds,
    forgotten,
    glimpses,
    lives,
    outdated,
    posted,
    split,
    unchanged,
    withdrawn,
)
from tests.sim.ambush.renames import renames
from tests.sim.ambush.still import still

AMBUSHES: dict[str, Callable[[int], list[str]]] = {
    "amnesia": amnesia,
    "appends": appends,
    "behind": behind,
    "blackout": blackout,
    "buckets": buckets,
    "clocks": clocks,
    "copies": copies,
    "posted": posted,
    "lives": lives,
    "counters": counters,
    "crowds": crowds,
    "firsts": firsts,
    "forgetting": forgetting,
    "forgotten": forgotten,
    "ghost": ghost,
    "glimpses": glimpses,
    "handoff": handoff,
    "lag": lag,
    "lists": lists,
    "notifications": notifications,
    "outdated": outdated,
    "races": races,
    "rebuilt": rebuilt,
    "renames": renames,
    "rot": rot,
    "slow_put": slow_put,
    "split": split,
    "still": still,
    "thin": thin,
    "unchanged": unchanged,
    "unknown": unknown,
    "withdrawn": withdrawn,
}

__all__ = ["AMBUSHES", "calm"]
