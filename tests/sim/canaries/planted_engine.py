"""Bugs in the operations across nodes (objstore/engine) and in the merge of scans."""

from __future__ import annotations

from tests.sim.canaries.canary import Canary, Edit

SCATTERING = "objstore.engine.scattering"
GATHERING = "objstore.engine.gathering"
OBJECTS = "objstore.engine.objects"
BUCKETS = "objstore.engine.buckets"
MULTIPART = "objstore.engine.multipart"
REBUILDING = "objstore.engine.rebuilding"
WINDOWS = "objstore.codec.windows"
PEERS = "objstore.engine.peers"
DIRECTORY = "objstore.cluster.directory"
PEERS = "objstore.engine.peers"
CHANGE = "objstore.register.change"
SCAN = "objstore.register.scan"

CANARIES = (
    Canary(
        "acknowledged at k",
        SCATTERING,
        (
            Edit(
                "return len(self._sinks) - len(absent) < self._ref.k + 1",
                "return len(self._sinks) - len(absent) < self._ref.k",
            ),
        ),
        "ambush thin",
        "INV-5: a write is acknowledged with k shards, so that the next loss is one too many",
        limit=20,
        quick=True,
    ),
    Canary(
        "handoff forgotten",
        GATHERING,
        (Edit("likely = {*topology.likely_holders(", "return\n        likely = {*topology.likely_holders("),),
        "ambush handoff",
        "a read looks for shards where they belong only, not where they were handed off",
        limit=20,
        quick=True,
    ),
    Canary(
        "hedge not verified",
        GATHERING,
        (
            Edit(
                "open_window(fragment, source.shape, stripes, payload)",
                "open_window(fragment, source.shape, stripes, payload) if shard < source.ref.k else ["
                "memoryview(payload)[source.shape.cell_offset(s) - source.shape.cell_offset(stripes.start) :]"
                "[: source.shape.cell_length(shard, s)] for s in stripes]",
            ),
        ),
        "ambush rot",
        "INV-10: cells of parity shards, which replace a late or failed one, are decoded without being verified",
        limit=30,
        quick=True,
    ),
    Canary(
        "asked by address alone",
        PEERS,
        (Edit("return Named(node, *self._encoded)", "return request"),),
        "ambush amnesia",
        "a request does not say which node it is for: who lost its disk answers for the acceptor that had promised",
        limit=20,
        quick=True,
    ),
    Canary(
        "batch believes the first",
        "objstore.engine.batching",
        (Edit("        if other.accepted != one.accepted:\n", "        if False:\n"),),
        "sim",
        "a read in a batch returns what one acceptor of its majority reports, whatever the others do",
        limit=30,
    ),
    Canary(
        "discarded after an unknown outcome",
        OBJECTS,
        (
            Edit(
                "        except (NotFound, Conflict):\n            # Only a refusal is a proof.",
                "        except Exception:\n            # Only a refusal is a proof.",
            ),
        ),
        "ambush unknown",
        "INV-7: fragments are deleted although the write may have happened",
        limit=5,
    ),
    Canary(
        "condition outside the change",
        OBJECTS,
        (
            Edit(
                "        born = None if version.upload_id else born_of(version.blobs)\n",
                "        born = None if version.upload_id else born_of(version.blobs)\n"
                "        check(condition, current((await self._keys.look(_key(bucket, key)))[1]))\n",
            ),
            Edit(
                "            check(condition, current(state))\n            if not mode and",
                "            if not mode and",
            ),
        ),
        "ambush races",
        "the condition of a write is looked at before its change, so that two writers may both hold it true",
        limit=20,
        quick=True,
    ),
    Canary(
        "late write of what was given up",
        CHANGE,
        (Edit("if born is not None and born <= ids_floor:", "if born is not None and born < 0:"),),
        "ambush slow_put",
        "INV-7: an object is committed though garbage collection has given its fragments up",
        limit=5,
    ),
    Canary(
        "what was given up is forgotten",
        CHANGE,
        (Edit(" if register.ids_floor else newest", " if False else newest"),),
        "ambush slow_put",
        "INV-7: a register goes under a floor that does not refuse the ids which it has given up",
        limit=5,
    ),
    Canary(
        "floors refuse long uploads",
        CHANGE,
        (Edit("register.ops_floor - (limits.WRITE_TIME_MAX_MS << 16)", "register.ops_floor"),),
        "ambush slow_put",
        "an upload is refused because a key of its partition was deleted and forgotten while it ran",
        limit=5,
    ),
    Canary(
        "bucket deleted without a second look",
        BUCKETS,
        (Edit("if state.deleting != token:", "if not state.deleting and not token:"),),
        "ambush buckets",
        "INV-8: a bucket is removed although a writer took the mark of the deletion away",
        limit=100,
        quick=True,
    ),
    Canary(
        "look from before the commit",
        "objstore.engine.running",
        (Edit("self._ended()", "pass"),),
        "pytest tests/unit/engine/test_shared_looks.py",
        "INV-8: a look at the bucket that began before the commit confirms it",
        limit=1,
    ),
    Canary(
        "look from before the request",
        BUCKETS,
        (
            Edit(
                "known.until > since + CACHE_S:\n            return known.answer",
                "since < inf:\n            return known.answer",
            ),
        ),
        "pytest tests/unit/engine/test_shared_looks.py",
        "INV-18: a write goes by a look at its bucket that began before the write was asked for",
        limit=1,
    ),
    Canary(
        "read in a bucket that is gone",
        BUCKETS,
        (Edit("(bucket := await self.told(name, asked)).id == guess.id", "bucket := await self.told(name, asked)"),),
        "pytest tests/unit/engine/test_buckets.py",
        "INV-37: a list is of the bucket that a gateway remembers, though another has its name",
        limit=1,
    ),
    Canary(
        "bucket not confirmed",
        OBJECTS,
        (
            Edit(
                "confirmed = await self._buckets.confirm(bucket_name, bucket.id, is_own=True)\n        data =",
                "confirmed = bucket\n        data =",
            ),
        ),
        "ambush buckets",
        "INV-8: a writer does not look at its bucket again after the commit",
        limit=100,
        quick=True,
    ),
    Canary(
        "attempt not abandoned",
        MULTIPART,
        (Edit("without_attempts(known, frozenset((state.attempt,)))", "without_attempts(known, frozenset())"),),
        "pytest tests/sim/test_cluster.py::test_one_attempt_at_most_makes_the_object_and_garbage_spares_it",
        "INV-9: an upload is aborted or completed anew while an earlier attempt may still make its object",
        limit=1,
    ),
    Canary(
        "scan does not compare",
        SCAN,
        (
            Edit(
                "for name, _ in theirs.items() ^ ballots[node].items()",
                "for name in theirs.keys() ^ ballots[node].keys()",
            ),
        ),
        "ambush lists",
        "INV-4: a list shows what the first replica reports of a name, though another has a newer ballot for it",
        limit=20,
    ),
    Canary(
        "a witness before the page",
        "objstore.engine.known",
        (Edit("if rollup.prefix_of(start):", "if False:"),),
        "pytest tests/unit/engine/test_rollup.py",
        "INV-33: a list that begins under a common prefix is made of a known page that has left those names out",
        limit=1,
    ),
    Canary(
        "read ahead of another state",
        "objstore.engine.known",
        (Edit(" and page.whole == held.whole:", ":"),),
        "pytest tests/unit/engine/test_ahead.py",
        "INV-4: what one replica has read ahead counts as known under a digest that it does not have",
        limit=1,
    ),
    Canary(
        "pages are not vouched for",
        SCAN,
        (Edit("same = {node for node, page in pages.items() if vouches(page, pages[teller])}", "same = set(pages)"),),
        "ambush lists",
        "INV-4: a list shows the page that one replica tells, whatever the digests of the others",
        limit=20,
    ),
    Canary(
        "shards mixed up",
        WINDOWS,
        (
            Edit(
                "            _seal_cells(fragment(shard), shape, stripes, place)\n",
                "            place[:] = bytes(made[min(made)]).ljust(len(place))[: len(place)]\n"
                "            _seal_cells(fragment(shard), shape, stripes, place)\n",
            ),
        ),
        "ambush rebuilt",
        "when two shards are rebuilt together, both get the bytes of the first, sealed with good checksums",
        limit=20,
        quick=True,
    ),
    Canary(
        "rebuilt from unverified cells",
        WINDOWS,
        (Edit("            open_window(fragment(shard), shape, stripes, window)\n", "            pass\n"),),
        "ambush rot",
        "INV-10: a rotten cell goes into a new shard, where it gets a good checksum",
        limit=20,
        quick=True,
    ),
    Canary(
        "rebuilt shard not verified",
        REBUILDING,
        (
            Edit(
                "            await self._verify(writer.target, writer.fragment.pack())\n",
                "            pass\n",
            ),
        ),
        "pytest tests/unit/engine/test_rebuilding.py",
        "a rebuilt shard counts although it was not read back from its disk",
        limit=1,
    ),
    Canary(
        "small shard not read back",
        "objstore.node.puts",
        (Edit("await store.check(request.fragment)", "pass"),),
        "pytest tests/unit/engine/test_rebuilding.py",
        "a node says of a rebuilt shard that it is sound, and has not read it",
        limit=1,
    ),
    Canary(
        "deleted before verified",
        REBUILDING,
        (Edit("await self._verify(trimmed.home, fragment, epoch, WRITE_TIMEOUT_S)", "pass"),),
        "pytest tests/unit/engine/test_rebuilding.py",
        "INV-7: a surplus copy goes although nobody has read the one at home",
        limit=1,
    ),
    Canary(
        "map from the coordinator alone",
        PEERS,
        (Edit("self.directory.offer(bytes(raw))", "pass"),),
        "pytest tests/sim/test_no_coordinator.py",
        "a gateway that missed a layout change and is cut off from the coordinator alone answers 503",
        limit=1,
    ),
    Canary(
        "map goes back",
        DIRECTORY,
        (Edit("known is None or found.progress > known.map.progress", "known is None or known.map != found"),),
        "pytest tests/unit/cluster/test_directory.py::test_a_map_that_another_process_has_seen_is_taken_if_it_is_later",
        "INV-15: a map that a node remembers replaces a later one",
        limit=1,
    ),
)
