"""Short-circuit reads for a gateway or a repairer, put together from what this system has."""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack, closing

from objstore.adapters import aio, boards
from objstore.engine.peers import Peers
from objstore.engine.short_circuit import ShortCircuit
from objstore.model import places
from objstore.rpc.arena import Arena

log = logging.getLogger(__name__)


def short_circuit(stack: AsyncExitStack, peers: Peers) -> ShortCircuit | None:
    """None: not here."""
    if not (aio.IS_POSSIBLE and boards.IS_POSSIBLE):
        return None
    try:
        arena = stack.enter_context(closing(Arena()))  # for its huge pages; it is shared with nobody
        files = stack.enter_context(closing(aio.AioFiles(arena.take)))
    except OSError as error:
        text = "No short-circuit reads (%s): they would save CPU, and need io_setup(2) and room in fs.aio-max-nr."
        log.info(text, error)
        return None
    return ShortCircuit(peers, stack.enter_context(closing(boards.LocalBoards(places.FORMAT))), files)
