"""Bugs in copies that share the blobs of their source."""

from __future__ import annotations

from tests.sim.canaries.canary import Canary, Edit

CLONING = "objstore.engine.cloning"

CANARIES = (
    Canary(
        "a clone without a loan",
        CLONING,
        (Edit("await lend(self._registers, home, id, target.name, blobs, FOR_CLONES)", "pass"),),
        "interleaved",
        "INV-24: the bytes of a clone go with its source",
    ),
    Canary(
        "a clone of what its key had once",
        CLONING,
        (Edit("        check_held(state, held)\n", ""),),
        "interleaved",
        "INV-7: a copy to the same key, or back to the home, names blobs that were retired since it looked",
        quick=True,
    ),
    Canary(
        "a clone that comes late",
        CLONING,
        (Edit(", born=floor_above(id))", ")"),),
        "pytest tests/unit/engine/test_cloning.py",
        "INV-24: a clone is made after its loan was taken back",
        limit=1,
    ),
    Canary(
        "a loan given back without a refusal",
        CLONING,
        (Edit("except (NotFound, Conflict):", "except ObjstoreError:"),),
        "pytest tests/unit/engine/test_cloning.py",
        "INV-24: a clone that was made, but not answered, loses its bytes",
        limit=1,
    ),
    Canary(
        "no room to end a loan",
        "objstore.engine.moving",
        (Edit("(body), frees=True", "(body), frees=False"),),
        "pytest tests/unit/repair/test_clones.py",
        "INV-24: on a full disk what was lent is never taken back",
        limit=1,
    ),
    Canary(
        "a clone of a damaged object",
        "objstore.engine.writing",
        (Edit(" and owners.index(node) in reply.shards", ""),),
        "pytest tests/unit/repair/test_clones.py",
        "INV-5: a copy is acknowledged with fewer shards than a write would have",
        limit=1,
    ),
)
