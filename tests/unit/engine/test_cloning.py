"""A clone names the blobs of its source, and never any that are garbage or may become that (INV-7, INV-24)."""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from objstore.engine import cloning
from objstore.engine.movestate import FOR_CLONES, moves_of
from objstore.engine.moving import take_back
from objstore.engine.types import ObjectInfo, WriteCondition
from objstore.model import limits
from objstore.model.errors import InsufficientStorage, NoSuchBucket, PreconditionFailed, QuorumLost, Superseded
from objstore.model.manifest import BlobRef
from objstore.model.records import RegisterKey, register_of
from tests.s3.memory_engine import MemoryBlobs, MemoryEngine
from tests.unit.engine.test_renaming import (
    BIG,
    NEW,
    SMALL,
    get,
    is_gone,
    pieces,
    put,
    register,
    stand_before,
    state,
    with_engine,
)

MD5 = hashlib.md5(BIG).digest()


@pytest.fixture(autouse=True)
def any_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLONE_SIZE_MIN", 0)


async def source_at(engine: MemoryEngine, key: str) -> ObjectInfo:
    await put(engine, key, BIG)
    return await engine.head_object("b", key)


async def clone(engine: MemoryEngine, source: ObjectInfo | str, key: str, **more: Any) -> ObjectInfo | None:
    info = await engine.head_object("b", source) if isinstance(source, str) else source
    return await engine.clone_object("b", key, info, {}, known_md5=MD5, **more)


async def garbage(engine: MemoryEngine, home: str) -> tuple[BlobRef, ...]:
    """When it has taken back all that it can."""
    for lent in moves_of(await state(engine, home)).lent:
        await take_back(engine.registers, await register(engine, home), lent, 1)
    return tuple(one.blob for one in (await state(engine, home)).retired)


@pytest.mark.parametrize("order", ["abc", "bca", "cab", "acb"])
def test_blobs_are_retired_once_at_their_home_when_the_last_name_has_gone(order: str) -> None:
    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "a")
        made = await clone(engine, "a", "b")
        assert made == await engine.head_object("b", "b") and made.blobs == source.blobs
        assert await clone(engine, "b", "c") and await clone(engine, "c", "c") and await clone(engine, "c", "a")
        for key in order:
            assert await garbage(engine, "a") == () and await get(engine, key) == BIG
            await engine.delete_object("b", key)
        assert [await garbage(engine, key) for key in "abc"] == [source.blobs, (), ()]
        for key in "bc":  # or their tombstones would stay for a day
            assert not register_of((await engine.registers.read(await register(engine, key))).state).ids_floor

    with_engine(work)


def test_versions_of_a_key_share_blobs_until_the_last_has_gone() -> None:
    async def work(engine: MemoryEngine) -> None:
        await engine.configure_bucket("b", lambda it: msgspec.structs.replace(it, versioning="Enabled"))
        first = await source_at(engine, "k")
        await put(engine, "k", SMALL)
        back = await clone(engine, first, "k")
        assert back is not None and back.versioned and (await state(engine, "k")).moves is None
        await engine.delete_object("b", "k", first.version_id)
        assert await garbage(engine, "k") == () and await get(engine, "k") == BIG
        await engine.delete_object("b", "k", back.version_id)
        assert await garbage(engine, "k") == first.blobs and await get(engine, "k") == SMALL

    with_engine(work)


@pytest.mark.parametrize("key", ["k", "other"])
@pytest.mark.parametrize("meanwhile", ["write", "delete", "bucket"])
def test_what_has_become_garbage_meanwhile_is_not_named_again(meanwhile: str, key: str) -> None:
    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "k")
        await (put(engine, "k", BIG) if meanwhile == "write" else engine.delete_object("b", "k"))
        if meanwhile == "bucket":
            await engine.delete_bucket("b")
            await engine.create_bucket("b")
        before = await state(engine, "k"), await state(engine, "other")
        assert await clone(engine, source, key) is None
        with pytest.raises(Superseded):
            await clone(engine, source, "k", condition=WriteCondition(if_still=source))
        assert (await state(engine, "k"), await state(engine, "other")) == before

    with_engine(work)


def test_a_copy_back_to_the_home_finds_out_that_the_loan_has_ended() -> None:
    async def work(engine: MemoryEngine) -> None:
        borrowed = await clone(engine, await source_at(engine, "home"), "away")
        assert borrowed is not None
        for key in ("home", "away"):
            await engine.delete_object("b", key)
        assert await garbage(engine, "home") == borrowed.blobs
        assert await clone(engine, borrowed, "home") is None and await is_gone(engine, "home")

    with_engine(work)


@pytest.mark.parametrize("meanwhile", ["collected", "versioned", "written", "bucket"])
def test_one_that_stands_still_with_its_loan(meanwhile: str) -> None:
    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "old")
        stands, goes_on = stand_before(engine, await register(engine, "new"))
        cloning = asyncio.create_task(
            clone(engine, source, "new", **{"condition": NEW} if meanwhile == "written" else {})
        )
        await stands.wait()
        await engine.delete_object("b", "old")
        assert not (await state(engine, "old")).retired
        match meanwhile:
            case "collected":
                assert await garbage(engine, "old") == source.blobs
            case "versioned":  # INV-18
                await engine.configure_bucket("b", lambda it: msgspec.structs.replace(it, versioning="Enabled"))
                await put(engine, "new", SMALL)
            case "written":
                await put(engine, "new", SMALL)
            case "bucket":  # INV-8
                await engine.delete_bucket("b")
        goes_on.set()
        if meanwhile in ("written", "bucket"):
            with pytest.raises(PreconditionFailed if meanwhile == "written" else NoSuchBucket):
                await cloning
        else:
            assert await cloning is None
        if meanwhile != "bucket":
            left = await state(engine, "old")
            assert left.moves is None and tuple(one.blob for one in left.retired) == source.blobs

    with_engine(work)


@pytest.mark.parametrize("is_made", [False, True])
def test_a_loan_stays_while_nobody_knows_what_became_of_its_clone(is_made: bool) -> None:
    async def work(engine: MemoryEngine) -> None:
        source, target, real = await source_at(engine, "old"), await register(engine, "new"), engine.registers.change

        async def unanswered(key: RegisterKey, *rest: Any, **more: Any) -> bytes:
            result = await real(key, *rest, **more) if is_made or key != target else b""
            if key == target:
                raise QuorumLost("no answer")
            return result

        engine.registers.change = unanswered  # type: ignore[method-assign]
        with pytest.raises(QuorumLost):
            await clone(engine, source, "new")
        engine.registers.change = real  # type: ignore[method-assign]
        await engine.delete_object("b", "old")
        assert await garbage(engine, "old") == (() if is_made else source.blobs)

    with_engine(work)


def test_a_much_copied_object_is_not_read_in_vain_and_can_still_be_renamed() -> None:
    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "k")
        made = await asyncio.gather(*(clone(engine, source, f"{n}") for n in range(FOR_CLONES.loans + 5)))
        assert made.count(None) == 5
        body = pieces(BIG)
        assert await clone(engine, source, "more", body=body) is None and await anext(body) == BIG
        await engine.rename_object("b", "k", "renamed")

    with_engine(work)


def test_versions_of_many_parts_do_not_fill_their_register(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cloning, "FOR_CLONES", FOR_CLONES._replace(blobs=6))

    async def work(engine: MemoryEngine) -> None:
        source = await engine.append_object("b", "k", await source_at(engine, "k"), pieces(SMALL), len(SMALL), {})
        await engine.configure_bucket("b", lambda it: msgspec.structs.replace(it, versioning="Enabled"))
        assert [bool(await clone(engine, source, "k")) for _ in range(3)] == [True, True, False]
        body = pieces(BIG)
        assert await clone(engine, source, "k", body=body) is None and await anext(body) == BIG

    with_engine(work)


@pytest.mark.parametrize("what", ["full", "damaged"])
def test_only_a_change_of_metadata_asks_nothing_of_nodes(what: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def need_room(_: object) -> None:
        if what == "full":
            raise InsufficientStorage("the cluster is full")

    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "k")
        monkeypatch.setattr(MemoryBlobs, "need_room", need_room)
        monkeypatch.setattr(MemoryBlobs, "are_whole", AsyncMock(return_value=False))
        assert await clone(engine, source, "k")
        await engine.configure_bucket("b", lambda it: msgspec.structs.replace(it, versioning="Enabled"))
        for key in ("k", "other"):
            with pytest.raises(InsufficientStorage) if what == "full" else nullcontext():
                assert await clone(engine, source, key) is None

    with_engine(work)


def test_a_copy_does_not_fail_with_a_key_that_it_does_not_name(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work(engine: MemoryEngine) -> None:
        source = await clone(engine, await source_at(engine, "home"), "x")
        home, real = await register(engine, "home"), engine.registers.read
        lost = AsyncMock(side_effect=QuorumLost("its owners are away"))
        monkeypatch.setattr(engine.registers, "read", lambda key, **how: (lost if key == home else real)(key, **how))
        assert source is not None and await clone(engine, source, "y") is None

    with_engine(work)


def test_the_etag_is_of_all_bytes_however_they_come(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cloning, "HASHED_BYTES", 100_000)

    async def work(engine: MemoryEngine) -> None:
        source = await source_at(engine, "k")
        made = await engine.clone_object("b", "other", source, {}, body=engine.read(source, 0, source.size))
        assert made is not None and made.etag == MD5.hex()

    with_engine(work)
