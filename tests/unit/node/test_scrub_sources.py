"""What a round of the scrub reads."""

from __future__ import annotations

from objstore.model.manifest import FragmentId
from objstore.node.scrub_sources import Fragments
from objstore.wire.messages import FragPut
from tests.sim.loop import run
from tests.unit.node.rig import Rig, ask, blob_in, whole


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
