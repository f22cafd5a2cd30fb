"""Pages of registers for sync and repair. Each shows all that was queued before it was asked for, or something newer.

They are read from the store alone. Rows that wait behind the journal are committed first only where they belong on the
page: clients wait behind such a commit, and a partition that moves beside them is read in many small pages.
"""

from __future__ import annotations

import asyncio
from functools import partial

from objstore.node import register_rows as rows
from objstore.node.commit import GroupCommit
from objstore.node.overlaid import LOOKED_THROUGH_MAX
from objstore.node.register_pages import pull_page
from objstore.ports import KV
from objstore.wire.messages import RegPull, RegPulled


async def pull(kv: KV, journal: rows.Values, commits: GroupCommit, request: RegPull) -> tuple[RegPulled, bytes]:
    """OSError of the store or the journal."""
    read = partial(asyncio.get_running_loop().run_in_executor, None, pull_page, kv, journal, request)
    if commits.is_busy:
        await commits.submit()
    if len(commits.ahead) <= LOOKED_THROUGH_MAX:
        first = _first_waiting(commits, request)
        page, data = await read()
        if first is None or (page.more and first > rows.place_of(request.partition, page.keys[-1])[: rows.CUT]):
            return page, data
    await commits.flush()
    return await read()


def _first_waiting(commits: GroupCommit, request: RegPull) -> bytes | None:
    """Of the places from this page on, cut as the store orders them. Every page tells the reservation."""
    reservation = rows.place_of(request.partition, b"")
    start = (reservation + request.after)[: rows.CUT]
    places = [key for table, key in commits.ahead if table == rows.REG and key.startswith(reservation)]
    return min([place[: rows.CUT] for place in places if place >= start or place == reservation], default=None)
