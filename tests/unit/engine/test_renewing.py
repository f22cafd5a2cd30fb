"""A copy to itself takes over the blobs of what it replaces, and never any that are garbage (INV-7, INV-24)."""

from __future__ import annotations

import pytest

from objstore.engine.types import ALWAYS
from objstore.model.errors import Superseded
from tests.s3.memory_engine import MemoryEngine
from tests.unit.engine.test_append import look, pieces, put, state, with_engine

DATA = bytes(range(256)) * 400


@pytest.mark.parametrize("home", ["k", "other"])
def test_its_blobs_are_retired_once_when_it_goes_and_only_if_they_are_its_own(home: str) -> None:
    async def work(engine: MemoryEngine) -> None:
        await engine.put_object("photos", home, pieces(DATA), len(DATA), {})
        if home != "k":
            await engine.rename_object("photos", home, "k")
        base, _ = await look(engine)
        made = await engine.renew_object(base, {"x-amz-meta-a": "1"}, {"b": "2"}, ALWAYS)
        assert made is not None and (made.blobs, made.etag) == (base.blobs, base.etag) and made.id != base.id
        assert await look(engine) == (made, DATA) and not (await state(engine)).retired
        await engine.delete_object("photos", "k")
        assert tuple(one.blob for one in (await state(engine)).retired) == (base.blobs if home == "k" else ())

    with_engine(work)


@pytest.mark.parametrize("meanwhile", ["write", "delete", "rename"])
def test_what_has_gone_meanwhile_does_not_come_back(meanwhile: str) -> None:
    async def work(engine: MemoryEngine) -> None:
        await put(engine, DATA)
        base, _ = await look(engine)
        match meanwhile:
            case "write":
                await put(engine, DATA)
            case "delete":
                await engine.delete_object("photos", "k")
            case "rename":
                await engine.rename_object("photos", "k", "other")
        before = await state(engine)
        with pytest.raises(Superseded):
            await engine.renew_object(base, {}, {}, ALWAYS)
        assert await state(engine) == before

    with_engine(work)
