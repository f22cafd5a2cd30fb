"""A small object whose register is full of the bytes of other versions goes into shards, if known without asking."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from objstore.engine.buckets import ENABLED
from objstore.model import limits
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

SIZE = limits.INLINE_KEPT_MAX // 4


def test_who_wrote_it_last_needs_one_change_and_others_two(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with SimCluster(1) as sim:
            one, two = sim.engines[:2]
            await one.create_bucket("b")
            await one.configure_bucket("b", lambda bucket: replace(bucket, versioning=ENABLED))
            changes: list[object] = []
            for engine in (one, two):

                def counted(key: object, *rest: Any, change: Any = engine.registers.change, **options: Any) -> Any:
                    changes.append(key)
                    return change(key, *rest, **options)

                monkeypatch.setattr(engine.registers, "change", counted)

            async def put(engine: Any) -> tuple[bool, int]:
                changes.clear()
                info = await engine.put_object("b", "k", body(bytes(SIZE)), SIZE, {})
                return bool(info.blobs), len(changes)

            assert [await put(one) for _ in range(6)] == [(False, 1)] * 4 + [(True, 1)] * 2
            assert await put(two) == (True, 2)
            listed = (await two.list_versions("b")).entries
            await two.purge_versions("b", "k", [entry.version_id for entry in listed[1:]])
            assert await put(two) == (False, 1)

    run(main, 1)
