"""Bugs in a storage node (objstore/node) and in the format of what it stores (objstore/codec)."""

from __future__ import annotations

from tests.sim.canaries.canary import Canary, Edit

REGISTERS = "objstore.node.registers"
FENCES = "objstore.node.fences"
LISTS = "objstore.node.register_lists"
FRAGMENTS = "objstore.node.fragments"
FRAGMENT_ROWS = "objstore.node.fragment_rows"
PUTS = "objstore.node.puts"
VOLUMES = "objstore.node.volumes"
COMMIT = "objstore.node.commit"
REGISTER_ROWS = "objstore.node.register_rows"
SEALED = "objstore.node.sealed"
PARTS = "objstore.node.parts"
IDENTITY = "objstore.node.identity"
ENVELOPE = "objstore.codec.envelope"

CANARIES = (
    Canary(
        "witness behind itself",
        "objstore.node.kept_pages",
        (Edit("page.names[last] < name", "page.names[last] <= name"),),
        "pytest tests/unit/node/test_kept_pages.py",
        "INV-35: a folder stays in lists after its last key was deleted",
        limit=1,
    ),
    Canary(
        "last name of a kept page",
        "objstore.node.kept_pages",
        (Edit("question.kind + after(page)", "question.kind + page.names[-1]"),),
        "pytest tests/unit/node/test_kept_pages.py",
        "INV-35: a key that is written anew stays out of lists, as a page ends with its tombstone",
        limit=1,
    ),
    Canary(
        "digest without tombstones",
        "objstore.node.register_pages",
        (Edit("digest_of(places, ballots, more)", "digest_of(places, [*compress(ballots, listings)], more)"),),
        "pytest tests/unit/node/test_register_pages.py",
        "INV-4: who has an older tombstone vouches for a delete that only a minority has",
        limit=1,
    ),
    Canary(
        "kept as of its end",
        LISTS,
        (Edit("page, begun.mark, begun.queued", "page, self._store.changed.mark, ()"),),
        "pytest tests/unit/node/test_kept_pages.py",
        "INV-35: what was written while a page was read stays out of lists",
        limit=1,
    ),
    Canary(
        "promise before the disk",
        REGISTERS,
        (
            Edit(
                'return Later(done, (report, held.data if request.with_data else b""))',
                'return report, held.data if request.with_data else b""',
            ),
        ),
        "ambush counters",
        "INV-2: a promise is told before it is durable",
        limit=1500,
    ),
    Canary(
        "a promised value refused",
        REGISTERS,
        (
            Edit(
                "(request.listing or data) and held.acceptor.promised != state.accepted",
                "request.listing or data",
            ),
        ),
        "pytest tests/unit/node/test_registers.py",
        "a full disk refuses the value that settles what another replica holds, and reads fail",
        limit=1,
    ),
    Canary(
        "accept before the disk",
        REGISTERS,
        (
            Edit(
                'return Later(done, (RegAccepted(self.changed.mark if request.marked else 0), b""))',
                'return RegAccepted(self.changed.mark if request.marked else 0), b""',
            ),
        ),
        "ambush counters",
        "INV-2: an accept is told before it is durable",
        limit=50,
        quick=True,
    ),
    Canary(
        "accepts before the disk",
        REGISTERS,
        (
            Edit(
                'return Later(done, (RegTaken(taken, self.changed.mark), b""))',
                'return RegTaken(taken, self.changed.mark), b""',
            ),
        ),
        "pytest tests/unit/node/test_accepts.py",
        "INV-2: accepts that came together are told before they are durable",
        limit=1,
    ),
    Canary(
        "promises before the disk",
        REGISTERS,
        (Edit("Later(self._put(list(steps.values())), answer)", "(self._put(list(steps.values())), answer)[1]"),),
        "pytest tests/unit/node/test_accepts.py",
        "INV-2: prepares that came together are granted before they are durable",
        limit=1,
    ),
    Canary(
        "one register twice in a message",
        REGISTERS,
        (Edit("steps.setdefault(step.place, step) is step)", "steps.setdefault(step.place, step) is not None)"),),
        "pytest tests/unit/node/test_accepts.py",
        "INV-2: the second of two values for one register is told as accepted, and not stored",
        limit=1,
    ),
    Canary(
        "repeat before the disk",
        REGISTERS,
        (
            Edit(
                "return Later(self._commits.submit(), answer) if place in self._queued else answer",
                "return answer",
            ),
        ),
        "ambush glimpses",
        "INV-2: a repeated accept is granted while the first one is still on its way to the disk",
        limit=100,
    ),
    Canary(
        "fragments not caught up",
        PARTS,
        (Edit(", *indexed]", "]"),),
        "pytest tests/unit/node/test_fragments_ahead.py",
        "INV-12: a fragment whose rows were in the journal alone is gone after a power cut",
        limit=1,
    ),
    Canary(
        "a delete passes by",
        FRAGMENT_ROWS,
        (Edit("return self._tell(writes, (), settled)", "pass"),),
        "pytest tests/unit/node/test_fragments_ahead.py",
        "INV-12: a fragment is deleted from a full index, and its rows that wait bring it back",
        limit=1,
    ),
    Canary(
        "whole of rows that wait",
        LISTS,
        (Edit("list_pages, self._durable(span)", "list_pages, self._kv"),),
        "pytest tests/unit/node/test_register_pages.py",
        "INV-4: a page is told with the digest of a partition of which newer rows are durable and not in the store yet",
        limit=1,
    ),
    Canary(
        "page without rows that wait",
        LISTS,
        (Edit("low <= at[1][_KEPT] <= high", "low <= at[1][2:] < high"),),
        "pytest tests/unit/node/test_register_pages.py",
        "INV-4: a page lacks a long name whose row waits behind the journal",
        limit=1,
    ),
    Canary(
        "a delete marker as witness",
        "objstore.register.scan",
        (Edit(" and not is_hidden(listing)", ""),),
        "pytest tests/unit/engine/test_rollup.py",
        "INV-33: a common prefix is missing from a list because its first key is under a delete marker",
        limit=1,
    ),
    Canary(
        "whole of rows on their way",
        LISTS,
        (Edit("[None if ask.partition in moving else store.totals", "[store.totals"),),
        "pytest tests/unit/node/test_register_pages.py",
        "INV-4: a partition is vouched for as it was before what reads show of it already",
        limit=1,
    ),
    Canary(
        "whole of some other time",
        LISTS,
        (Edit("then is not None and then == now", "then is not None"),),
        "pytest tests/unit/node/test_register_pages.py",
        "INV-4: a page is told with the digest of a partition that changed while it was read",
        limit=1,
    ),
    Canary(
        "memory outlives a drop",
        REGISTERS,
        (Edit("self._recent.clear()\n                    self.totals.drop(", "self.totals.drop("),),
        "pytest tests/unit/node/test_recent.py",
        "INV-6: a register that was used lately is told although its partition was given up",
        limit=1,
    ),
    Canary(
        "read what is not durable",
        REGISTERS,
        (
            Edit(
                "held = self._durable(place, with_data=request.with_data)",
                "held = self._current(request.partition, place)",
            ),
        ),
        "ambush glimpses",
        "INV-2: a read reports a value that is still in the commit queue",
        limit=30,
    ),
    Canary(
        "no fence",
        FENCES,
        (Edit("            self.note(partition, tag)\n", ""),),
        "ambush split",
        "a fence is written, but until its next start the node goes on to serve the old layout",
        limit=300,
        quick=True,
    ),
    Canary(
        "fence not durable",
        REGISTERS,
        (Edit("        self._fences.recover()\n", ""),),
        "pytest tests/unit/node/test_crash_points.py",
        "a node forgets its fences at its next start",
    ),
    Canary(
        "the journal is not caught up with",
        PARTS,
        (Edit("*register_rows.caught_up(kv, *ahead), ", ""),),
        "pytest tests/unit/node/test_ahead.py",
        "INV-12: promises and values whose rows waited are gone after a power cut",
    ),
    Canary(
        "a promise takes the spot from before its batch",
        "objstore.node.spots",
        (Edit("latest.get((table, key)) or spot_of", "spot_of"),),
        "pytest tests/unit/node/test_spots.py",
        "INV-36: a row points to the bytes of the value before",
        limit=1,
    ),
    Canary(
        "moved without its row",
        "objstore.node.compaction",
        (Edit("for _, record in values], pointing)", "for _, record in values])"),),
        "pytest tests/unit/node/test_spots.py",
        "INV-36: a file of the journal goes while rows point into it",
        limit=1,
    ),
    Canary(
        "room made of what is pointed to",
        "objstore.node.compaction",
        (Edit("not await self._emptied()", "False"),),
        "pytest tests/unit/node/test_journal_faults.py",
        "INV-36: a full node that writes its journal again drops the only copy that it has of small objects",
        limit=1,
    ),
    Canary(
        "rows that wait hide those of a running commit",
        REGISTER_ROWS,
        (Edit("row, ahead = None, NONE_AHEAD", "row = None"),),
        "pytest tests/unit/node/test_ahead.py",
        "INV-12: a promise that waits is read with the inline row of a later value, and an index is called damaged",
    ),
    Canary(
        "rows that wait pass those that cannot",
        COMMIT,
        (Edit("self._kv.commit([*ahead, *writes, *appended.rows,", "self._kv.commit([*writes, *appended.rows,"),),
        "pytest tests/unit/node/test_ahead.py",
        "INV-12: the end of the journal is committed without the rows that waited before it",
    ),
    Canary(
        "what followed takes newer rows along",
        COMMIT,
        (Edit("if at not in rows or row is not rows[at]}", "if at not in rows}"),),
        "pytest tests/unit/node/test_ahead.py",
        "INV-12: a register that changes while its row is written is read as it was before",
    ),
    Canary(
        "two write rows at a time",
        COMMIT,
        (Edit("if self._following is not None and not self._may_wait([self._queue[0]]):", "if False:"),),
        "pytest tests/unit/node/test_ahead.py",
        "INV-12: rows that follow late are put over newer ones, with an older end of the journal",
    ),
    Canary(
        "no reset of joining acceptors",
        REGISTERS,
        (Edit("writes.extend(rows.removing(self._kv, partition))", "pass"),),
        "ambush ghost",
        "INV-6: a node that becomes an owner again keeps what it accepted in an earlier membership",
        limit=40,
    ),
    Canary(
        "digest not updated",
        "objstore.node.register_changes",
        (
            Edit("^= hash_of(key, old)", "^= hash_of(key, old) if new == NONE else 0"),
            Edit("^= hash_of(key, new)", "^= hash_of(key, new) if old == NONE else 0"),
        ),
        "ambush lag",
        "the digest by which replicas are compared follows new registers only, not new values of old ones",
        limit=20,
        quick=True,
    ),
    Canary(
        "index keeps its old name",
        IDENTITY,
        (
            Edit(
                "    identity = Identity(fresh_id,",
                "    identity = Identity(filed.node_id if filed else fresh_id,",
            ),
        ),
        "ambush amnesia",
        "a node that lost its index, and its promises and values with it, goes on as the same acceptor",
        limit=20,
        quick=True,
    ),
    Canary(
        "volume not synced",
        VOLUMES,
        (
            Edit(
                "                file.sync()\n                if not volume.named:",
                "                if not volume.named:",
            ),
        ),
        "ambush blackout",
        "shards are acknowledged while their bytes are in the page cache",
        limit=20,
        quick=True,
    ),
    Canary(
        "folder not synced",
        VOLUMES,
        (Edit("                if not volume.named:\n                    self._disk.sync_dir(FOLDER)\n", ""),),
        "ambush blackout",
        "the name of a new volume is not made durable",
        limit=20,
        quick=True,
    ),
    Canary(
        "index row before data",
        PUTS,
        (
            Edit(
                "        self._store.write_later(extent, payload)\n",
                "        file = self._store._volumes.file(extent.volume)\n"
                "        done.add_done_callback(lambda _: file.pwrite(payload, extent.offset))\n",
            ),
        ),
        "ambush blackout",
        "the bytes of a fragment are written after the commit of its row",
        limit=60,
    ),
    Canary(
        "commit names no volume",
        FRAGMENTS,
        (
            Edit(
                "self._volumes.write_later(extent, data)",
                "self._volumes.file(extent.volume).pwrite(data, extent.offset)",
            ),
            Edit(
                "_rows.add(writes, held.extent.volume, settled)",
                "_commits.submit(writes, settled=settled)",
            ),
        ),
        "ambush blackout",
        "the commit of a fragment does not wait for the sync of its volume",
        limit=20,
        quick=True,
    ),
    Canary(
        "forgotten by the new owners alone",
        REGISTERS,
        (
            Edit(
                "if request.tag > self._fence(partition):\n            # A late round",
                "if False:\n            # A late round",
            ),
        ),
        "pytest tests/unit/node/test_forget.py",
        "INV-11: a late round of joint owners brings back a deleted key that the old ones still hold",
        limit=1,
    ),
    Canary(
        "what was absent stays absent",
        SEALED,
        (
            Edit("self._presence.add(name)", "pass"),
            Edit(
                "        self._sum = total\n",
                "        self._sum = total\n"
                "        for at in weights if self._presence else ():\n"
                "            self._presence.add(_name(*at))\n",
            ),
        ),
        "pytest tests/unit/node/test_sealed.py",
        "INV-16: a row that a running commit has put into the store is told as absent",
        limit=1,
    ),
    Canary(
        "checksum not verified",
        ENVELOPE,
        (
            Edit(
                "    if seal(fragment, stripe, cell) != view[-CHECKSUM:]:",
                "    if len(seal(fragment, stripe, cell)) != len(view[-CHECKSUM:]):",
            ),
        ),
        "ambush rot",
        "INV-10: a cell leaves the reader though it does not match its checksum",
        limit=20,
        quick=True,
    ),
    Canary(
        "a drained node goes on taking",
        "objstore.node.service",
        (
            Edit(
                "        if not self._has_share():\n            raise StaleEpoch",
                "        if False:\n            raise StaleEpoch",
            ),
        ),
        "pytest tests/sim/test_topology.py::test_a_write_from_before_a_drain_stores_nothing_on_the_node_that_leaves",
        "INV-17: what a writer with an old map stores on a node that was drained leaves with it",
        limit=1,
        quick=True,
    ),
)
