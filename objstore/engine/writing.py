"""Writing a blob: body -> segments (`scattering`), in turns with other writes and with bounded memory.

Nothing here makes anything visible: the caller commits the returned BlobRef in a register, or not at all.
Shards that found no node are listed in `BlobRef.absent`: the repair debt, committed with the object (INV-5).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from itertools import product

from cryptography.hazmat.primitives.hashes import MD5, Hash

from objstore.codec.erasure import get_codec
from objstore.engine.admission import Ticket
from objstore.engine.calls import in_parallel
from objstore.engine.convoys import Convoys
from objstore.engine.exact import ExactReader
from objstore.engine.peers import Peers
from objstore.engine.scattering import BlobLabel, Digest, SegmentWriter
from objstore.engine.tasks import Bell
from objstore.model import limits
from objstore.model.cores import Starved, never_starved
from objstore.model.errors import InsufficientStorage, ObjstoreError
from objstore.model.ids import BlobId, NodeId
from objstore.model.manifest import BlobRef, FragmentId
from objstore.wire.messages import FragErase, FragLocate, FragLocated, Reply

log = logging.getLogger(__name__)

WIDE_BYTES = 64 * limits.MIB  # the writes of a process share so much for wider windows, which take fewer messages
# Windows that wait for their clients or their turn have a stripe each, and together so much more. Tickets let in less
# than that, so it is slow clients who use it up; the rest is kept for those who have shown that they are quick.
FILLING_BYTES = 192 * limits.MIB
FILLING_BYTES_QUICK = 256 * limits.MIB
CLIENT_S = 0.1  # a window that takes longer to come is of a slow client, for whom others need not wait
FEW_SEGMENTS = 4  # see `Convoys`
WAITING_TIMES = 4
ERASE_PAUSES_S = (0.0, 0.1, 0.5, 2.0)  # before each try
ASKED_SEGMENTS = 16  # at a time, whether they are whole
ASKED_S = 0.5  # as long as a write waits for an owner


class BlobWriter:
    """Writes blobs under the newest layout. One per process."""

    def __init__(self, peers: Peers, starved_s: Starved = never_starved) -> None:
        self._peers = peers
        self._convoys = Convoys(FEW_SEGMENTS, WAITING_TIMES, starved_s)
        self._discards: set[asyncio.Task[None]] = set()
        self._writing = 0  # segments
        self._filling = 0  # bytes, as in FILLING_BYTES
        self.diverted: dict[str, int] = {}  # by the name of a straggler: shards that others were given in its place

    @property
    def cluster_id(self) -> str:
        return self._peers.topology.map.cluster_id

    def need_room(self) -> None:
        """InsufficientStorage when a write could not be stored."""
        self._peers.need_room()

    async def write(
        self, body: ExactReader, size: int, blob: BlobId, label: BlobLabel, *, hashed: bool = True
    ) -> tuple[BlobRef, bytes]:
        """Store `size` > 0 bytes; returns the reference to commit and the MD5 digest of the bytes, if it is wanted.

        Raises what the body raises, QuorumLost when too few nodes take shards, InsufficientStorage.
        """
        topology = self._peers.topology
        code, codec_name = topology.map.code, topology.map.codec
        ref = BlobRef(blob, size, codec_name, code.k, code.m, limits.CELL_SIZE, limits.SEGMENT_SIZE)
        codec = get_codec(codec_name, code.k, code.m)
        md5 = Hash(MD5())  # its OpenSSL is newer than most that hashlib finds, and a twentieth faster
        update = md5.update if hashed else None
        absent: list[tuple[int, int]] = []
        for segment in range(ref.segments):
            self._writing += 1
            try:
                with self._peers.admission.to_write(ref.segment_length(segment)) as ticket:
                    await ticket.borrow(CLIENT_S, body.arrived)
                    is_narrow = self._filling >= FILLING_BYTES
                    writer = SegmentWriter(self._peers, ref, segment, codec, label, is_narrow=is_narrow)
                    for node in writer.relieved:
                        self._note_diverted(node)
                    absent += [(segment, shard) for shard in await self._store(body, writer, ticket, update)]
            except BaseException:
                self.discard((ref,))
                raise
            finally:
                self._writing -= 1
        if absent:
            ref = BlobRef(ref.id, size, codec_name, code.k, code.m, ref.cell_size, ref.segment_size, tuple(absent))
        return ref, md5.finalize()

    def _note_diverted(self, node: NodeId) -> None:
        name = self._peers.topology.node(node).name
        count = self.diverted[name] = self.diverted.get(name, 0) + 1
        if str(count).rstrip("0") == "1":  # ever more seldom
            log.warning(
                "node %s is much slower than the others, which take its shards (%d so far); look at its disk and its "
                "link, and if it stays so: objstore node drain %s",
                name,
                count,
                name,
            )

    async def _store(
        self, body: ExactReader, writer: SegmentWriter, ticket: Ticket, digest: Digest | None
    ) -> list[int]:
        """One segment; returns the shards that are absent. While others wait it takes turns with them, window by
        window: a quick client stands in line before he fills one, a slow one afterwards."""
        now, is_quick = asyncio.get_running_loop().time, False

        def share() -> int | None:
            is_spent = self._filling >= (FILLING_BYTES_QUICK if is_quick else FILLING_BYTES)
            return None if is_spent else WIDE_BYTES // self._writing

        try:
            self._peers.need_room()
            for windows in writer.windows(share):
                had_turn, began = ticket.is_held, now()
                self._filling += (more := max(0, windows.size - writer.stripe_bytes))
                try:
                    await body.fill(windows.cells)
                    is_quick = ticket.is_held or now() - began < CLIENT_S
                    await ticket.take(again=had_turn)
                finally:
                    self._filling -= more
                await writer.add(windows, digest)
                if windows.is_last:
                    break
                del windows  # else it would stand in line too
                if is_wanted := ticket.is_wanted:
                    await writer.drain()
                ticket.note_progress()
                if is_wanted:
                    ticket.give_back()
                if is_quick or ticket.is_held:
                    await ticket.borrow(CLIENT_S, body.arrived)
            return await writer.finish(self._convoys, ticket)
        except BaseException:
            await writer.close()
            raise
        finally:
            writer.forget_errors()

    async def are_whole(self, blobs: Sequence[BlobRef]) -> bool:
        """Whether they are as safe as if they were written now: every owner says that it has its shard."""
        is_whole = True

        async def ask(segment: tuple[BlobRef, int]) -> None:
            nonlocal is_whole
            if is_whole and not await self._is_whole(*segment):
                is_whole = False

        await in_parallel(ASKED_SEGMENTS, [(ref, number) for ref in blobs for number in range(ref.segments)], ask)
        return is_whole

    async def _is_whole(self, ref: BlobRef, segment: int) -> bool:
        topology = self._peers.topology
        owners = topology.data_owners(topology.partition_of_blob(ref.id, segment))
        if not all(self._peers.are_up(owners)):
            return False
        bell, lacking, request = Bell(), set(range(len(owners))), FragLocate(ref.id, segment)

        def told(node: NodeId, reply: Reply | ObjstoreError, payload: bytes | memoryview) -> None:
            has_it = isinstance(reply, FragLocated) and owners.index(node) in reply.shards
            if has_it:
                lacking.discard(owners.index(node))
            if not (has_it and lacking):
                bell.ring()

        for node in owners:
            self._peers.send(node, request, b"", told)
        await bell.wait(ASKED_S)
        return not lacking

    def discard(self, blobs: tuple[BlobRef, ...]) -> None:
        """Begin to delete fragments of blobs that were never offered to a register, or finally refused by it.

        Best effort, in the background; what it misses is found as an orphan later."""
        for ref in blobs:
            task = asyncio.create_task(self._discard(ref))
            self._discards.add(task)
            task.add_done_callback(self._discards.discard)

    async def _discard(self, ref: BlobRef) -> None:
        places = product(range(ref.segments), range(ref.k + ref.m))
        request = FragErase(b"".join([FragmentId(ref.id, segment, shard).pack() for segment, shard in places]))
        await asyncio.gather(*(self._erase(node, request) for node in self._written_to(ref)), return_exceptions=True)

    def _written_to(self, ref: BlobRef) -> Sequence[NodeId]:
        """Nodes that are up and may have been given a shard."""
        topology, likely = self._peers.topology, set[NodeId]()
        for segment in range(ref.segments):
            nodes = topology.likely_holders(topology.partition_of_blob(ref.id, segment))
            if sum(map(self._peers.takes_data, nodes)) < ref.k + ref.m:
                return self._peers.live()
            likely.update(nodes)
        return [node for node in self._peers.live() if node in likely]

    async def _erase(self, node: NodeId, request: FragErase) -> None:
        """A disk that this very write has filled takes no erase until the room of its aborted streams is back."""
        for pause_s in ERASE_PAUSES_S:
            await asyncio.sleep(pause_s)
            with suppress(InsufficientStorage):
                await self._peers.call(node, request)
                return

    async def close(self) -> None:
        await asyncio.gather(*self._discards, return_exceptions=True)
