"""The engine: every operation of the store, for gateways and tools. A facade that wires its parts.

See engine/types.py for values and model/errors.py for what is raised. One per process; it holds no state that
another engine would need, so any number of gateways may run.
"""

from __future__ import annotations

from collections.abc import Callable

from objstore.engine.adopting import Adoption
from objstore.engine.append import Appends
from objstore.engine.buckets import Buckets
from objstore.engine.cloning import Clones
from objstore.engine.folders import Folders
from objstore.engine.keystate import seems_collected
from objstore.engine.listed import Listed
from objstore.engine.lists import Lists
from objstore.engine.metering import Guarded, Metered
from objstore.engine.moving import ObjectKeys
from objstore.engine.multipart import Multipart
from objstore.engine.objects import Objects
from objstore.engine.peers import Peers
from objstore.engine.purging import Purges
from objstore.engine.quotas import Quotas, UsageSource
from objstore.engine.reach import Reachability
from objstore.engine.reading import BlobReader
from objstore.engine.registers import Registers
from objstore.engine.renaming import Renames
from objstore.engine.short_circuit import ShortCircuit
from objstore.engine.uploads import Uploads
from objstore.engine.uses import Scanning, Storing
from objstore.engine.walks import Walks
from objstore.engine.watching import Watching
from objstore.engine.writing import BlobWriter
from objstore.model.cores import Starved, never_starved
from objstore.model.records import RegisterKey
from objstore.ports import Boards, Clock, Random


class Operations:
    """All that can be done with buckets and objects, given registers and a place for bytes."""

    def __init__(
        self,
        registers: Registers,
        writer: BlobWriter,
        reader: BlobReader,
        clock: Clock,
        random: Random,
        usage: UsageSource | None = None,
    ) -> None:
        """`usage`: by which quotas are held; None: they are not."""
        self.registers = registers
        self.admission = registers.admission
        quotas = Quotas(usage, clock)
        self._buckets = Buckets(registers, clock, random)
        guarded = Guarded(registers, self._buckets, quotas)
        metered: Storing = Metered(registers, quotas) if usage is not None else registers
        keys = ObjectKeys(metered, registers, clock)
        self._objects = objects = Objects(metered, keys, self._buckets, writer, reader, clock, random)
        appends = Appends(keys, self._buckets, objects, writer)
        clones = Clones(registers, keys, self._buckets, objects, writer, clock, random)
        self._folders = Folders(registers, registers.still)
        lists = Lists(registers, self._buckets, self._folders)
        self._walks = Walks(registers)
        watching = Watching(registers, self._buckets, self._walks)
        uploads = Uploads(registers, self._buckets)
        multipart = Multipart(metered, self._buckets, uploads, objects, writer, clock, random)

        self.create_bucket = self._buckets.create
        self.get_bucket = self._buckets.info
        self.peek_bucket = self._buckets.peek
        self.configure_bucket = self._buckets.configure
        self.delete_bucket = self._buckets.delete
        self.bucket_entries = self._buckets.entries
        self.list_buckets = self._buckets.list
        self.put_object = guarded.put(objects.put) if usage is not None else objects.put
        self.append_object = guarded.append(appends.append) if usage is not None else appends.append
        self.head_object = objects.head
        self.watch = watching.begin
        self.is_unchanged = watching.is_unchanged
        self.amend_object = objects.amend
        self.clone_object = guarded.clone(clones.clone) if usage is not None else clones.clone
        self.read = objects.read
        self.peek_data = objects.peek
        self.delete_object = objects.delete
        self.purge_versions = Purges(registers, keys, self._buckets, clock).purge
        self.listed = Listed(self._buckets, registers.still).get
        self.list_objects = lists.objects
        self.list_versions = lists.versions
        self.create_upload = multipart.create
        self.put_part = guarded.put_part(multipart.put_part) if usage is not None else multipart.put_part
        self.list_parts = uploads.list_parts
        self.named_parts = uploads.named_parts
        self.list_uploads = uploads.list_uploads
        self.complete_upload = guarded.complete(multipart.complete) if usage is not None else multipart.complete
        self.abort_upload = multipart.abort
        # what a rename adds under one name it takes away under the other: nothing is counted
        unmetered = ObjectKeys(registers, registers, clock)
        self.rename_object = Renames(registers, unmetered, self._buckets, objects, clock, random).rename
        adoption = Adoption(keys, self._buckets, objects, writer, clock, random)
        self.adopt_object = adoption.adopt
        self.forget_deleted = adoption.forget

    def lists_over(self, registers: Scanning) -> Lists:
        """Of the same buckets, with other registers of what is in them."""
        return Lists(registers, self._buckets)

    def on_event(self, hear: Callable[[RegisterKey], None]) -> None:
        """`hear` is told of each register in which a change of this engine has put an event (see `objstore.notify`)."""
        self._objects.on_event = hear


class Engine(Operations):
    """Over the nodes of a cluster."""

    def __init__(
        self,
        peers: Peers,
        clock: Clock,
        random: Random,
        usage: UsageSource | None = None,
        cache_bytes: int = 0,
        boards: Boards | None = None,
        starved_s: Starved = never_starved,
        room_bytes: int = 0,
        short: ShortCircuit | None = None,
    ) -> None:
        """`cache_bytes`: so much of the data that was read lately is kept in memory. `room_bytes`: see `Registers`."""
        self.peers = peers
        self._reader = BlobReader(peers, cache_bytes, short)
        self.sources = self._reader.sources
        self._writer = BlobWriter(peers, starved_s)
        self.diverted = self._writer.diverted
        registers = Registers(
            peers, clock, random, copying=True, boards=boards, room_bytes=room_bytes, starved_s=starved_s,
            is_overdue=seems_collected,
        )  # fmt: skip
        super().__init__(registers, self._writer, self._reader, clock, random, usage)
        self._reachability = Reachability(peers, clock)
        self.reach = self._reachability.check
        self.look_for_map = peers.directory.look_for_map

    async def close(self) -> None:
        await self._reachability.close()
        await self._walks.close()
        await self._folders.close()
        await self.registers.close()
        await self._writer.close()
        await self._reader.close()
        self.peers.close()
