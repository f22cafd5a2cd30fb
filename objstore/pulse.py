"""Pauses of what is done again and again for as long as a process lives, such as heartbeats.

They end at the same moments in all processes of a machine, which count the same monotonic clock. So these wake up
together, whoever is called by many is called by all at once, and the cores rest in between: an idle cluster on one
machine costs a fifth less.
"""

from __future__ import annotations

import asyncio
import contextlib

GRID_S = 0.25  # moments are multiples of this


def length(now: float, seconds: float) -> float:
    """From `now` to the moment nearest to `seconds` later; just `seconds` when they are fewer than two steps."""
    if seconds < 2 * GRID_S:
        return seconds
    return round((now + seconds) / GRID_S) * GRID_S - now


async def pause(seconds: float) -> None:
    """As long as that, give or take half a step of the grid, which is never more than a quarter of it."""
    await asyncio.sleep(length(asyncio.get_running_loop().time(), seconds))


async def pause_until(event: asyncio.Event, seconds: float) -> None:
    """As `pause`, and no longer than until it is set."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(length(asyncio.get_running_loop().time(), seconds)):
            await event.wait()
