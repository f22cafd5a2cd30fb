"""Reads of all the registers that a list, or a request, names: some at a time, and in the line of lists."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from objstore.engine.uses import Scanning
from objstore.model.records import RegisterKey
from objstore.register.change import body_of

READS_AT_ONCE = 64


async def bodies_of(registers: Scanning, keys: Sequence[RegisterKey], *, with_data: bool = False) -> list[bytes]:
    """Each as `Registers.read` finds it, b"" where there is none; they are not of one moment. `with_data` also has them
    kept for the next time."""
    bodies: list[bytes] = []
    if not keys:
        return bodies
    with registers.admission.to_list() as ticket:
        for at in range(0, len(keys), READS_AT_ONCE):
            if at:
                await asyncio.sleep(0)  # those that are known take no waiting, and may be 10,000
            await ticket.take(again=True)
            bodies += map(body_of, await registers.read_all(keys[at : at + READS_AT_ONCE], with_data=with_data))
            ticket.note_progress()
    return bodies
