"""What a round of the scrub reads."""

from __future__ import annotations

import pytest

from objstore.model.manifest import FragmentId
from objstore.node import scrub_sources
from objstore.node.journal import path_of
from objstore.node.journal_format import HEADER_BYTES
from objstore.node.scrub_sources import Fragments, JournalRecords
from objstore.wire.messages import FragPut
from tests.sim.loop import run
from tests.unit.node.rig import Rig, ask, blob_in, whole
from tests.unit.node.test_spots import accept


def test_a_round_ends_though_fragments_come_as_fast_as_they_are_read() -> None:
    """Ids rise with time, so what is written lies ahead of the scrub."""

    async def main() -> None:
        rig = Rig()
        node = await rig.open(scrub_rate=1)
        assert node._scrub is not None
        (source,) = (one for one in node._scrub._sources if isinstance(one, Fragments))
        source = Fragments(source._store, source._volumes)

        async def put(ms: int) -> bytes:
            fragment = FragmentId(blob_in(5, ms << 48), 0, 0)
            await ask(node, FragPut(5, fragment.pack()), whole(fragment))
            return fragment.pack()

        old = [await put(ms) for ms in range(1, 4)]
        seen: list[bytes] = []
        while len(seen) < 50 and (step := await source.step(seen[-1] if seen else b"", "full")):
            seen.append(step.at)
            await put(100 + len(seen))
        await node.close()
        assert seen == old

    run(main, 1)


@pytest.mark.parametrize("rotten", [None, 500, 20_000, 40_000])
def test_a_file_of_the_journal_is_read_in_parts(rotten: int | None, monkeypatch: pytest.MonkeyPatch) -> None:
    """The scrub gives way to clients between steps only."""
    monkeypatch.setattr(scrub_sources, "RECORD_BYTES", 8000)

    async def main() -> None:
        rig = Rig()
        node = await rig.open(record_file_bytes=40_000)
        for number in range(25):
            await accept(node, number)
        if rotten is not None:
            rig.sim_disk.flip(path_of(node.id, 2), rotten)
        source, at = JournalRecords(rig.journal, node._compactor), b""
        read, found = list[int](), 0
        while step := await source.step(at, "full"):
            at, found = step.at, found + step.found.records
            read.append(step.read)
        assert found == (rotten is not None) and max(read) < 13_000
        assert found or sum(read) == rig.journal.size_bytes - rig.journal.number * HEADER_BYTES
        await node.close()

    run(main, 1)
