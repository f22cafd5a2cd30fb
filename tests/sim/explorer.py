"""Message-level explorer of the pure register code: random schedules, one register, checked results.

Drives the real machines of objstore/register with a network that loses, repeats, delays and reorders, acceptors that
crash, proposers that stall, die and come back, and leaders that move the register from one set of acceptors to the
next. Every seed draws a *personality* (which trouble, how much of it), and lives through *phases* in which some
messages do not get through: most bugs need an order that even dice never throw. At the end the network heals, the
layout change must end, and reads must agree with all that was said. No asyncio, no clock: one schedule is one seed.

    python -m tests.sim.explorer --schedules 100000 --jobs 2      explore; exit 1 and how to replay on a failure
    python -m tests.sim.explorer --seed 4711                      one schedule, told step by step
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import time
from collections import Counter
from functools import partial

from tests.sim.register_moods import Draw, draw, draw_sharp
from tests.sim.register_world import World

PART = 500  # schedules that a process takes at a time


def explore(seeds: range, bug: str = "", *, sharp: bool = False) -> tuple[int, str] | None:
    """The first failing seed with its reason; None when all pass. `sharp`: one kind of trouble only."""
    failures, _ = _explore(bug, seeds, draw_sharp if sharp else draw)
    return failures[0] if failures else None


def _explore(bug: str, seeds: range, draw: Draw = draw) -> tuple[list[tuple[int, str]], Counter[str]]:
    """(the first failure, if any; how often what was seen)"""
    seen: Counter[str] = Counter()
    for seed in seeds:
        world = World(seed, bug, draw=draw)
        wrong = world.run()
        seen.update(world.seen)
        seen["schedules"] += 1
        if wrong:
            return [(seed, wrong)], seen
    return [], seen


def show(seed: int, bug: str) -> int:
    world = World(seed, bug, told=True)
    wrong = world.run()
    print(world.mood, *(world.told or []), wrong or "nothing is wrong", sep="\n")
    return int(bool(wrong))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.explorer", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--schedules", type=int, default=10_000)
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--bug", default="", help="plant this one: see tests/unit/register/test_explorer.py")
    parser.add_argument("--seed", type=int, help="one schedule, told step by step")
    options = parser.parse_args(arguments)
    if options.seed is not None:
        return show(options.seed, options.bug)
    end = options.start + options.schedules
    parts = [range(first, min(first + PART, end)) for first in range(options.start, end, PART)]
    began = time.perf_counter()
    seen: Counter[str] = Counter()
    failures: list[tuple[int, str]] = []
    with multiprocessing.get_context("spawn").Pool(options.jobs) as pool:
        for found, counts in pool.imap_unordered(partial(_explore, options.bug), parts):
            seen.update(counts)
            failures += found
    took = time.perf_counter() - began
    print(f"{seen.pop('schedules')} schedules in {took:.0f} s, {options.schedules / took:.0f} per second")
    print(", ".join(f"{name} {count}" for name, count in sorted(seen.items())))
    bug = f" --bug '{options.bug}'" if options.bug else ""
    for seed, wrong in sorted(failures):
        print(f"WRONG: {wrong}\n  python -m tests.sim.explorer --seed {seed}{bug}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
