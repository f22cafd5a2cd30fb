"""Who walks the folders of a bucket that holds still (INV-32) finds them read ahead, and misses no write."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from itertools import product
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from objstore.engine.buckets import ENABLED
from objstore.engine.folders import PATIENCE_MIN, Folders
from objstore.wire.messages import RegPages
from tests.unit.engine.lister import Lister, Script


async def _tree(lister: Lister) -> list[str]:
    """Its folders, once it holds still. Some keys are deleted, others have two versions or are under a marker."""
    writer, folders = lister.sim.engines[1], [f"t/{one}/{two}/" for one in "abcd" for two in ("a", "a.b", "b", "ü")]
    for folder in folders:
        for name in ("", "gone", "x", "y"):
            await lister.put(folder + name)
        await writer.delete_object("b", folder + "gone")
    await writer.configure_bucket("b", lambda state: replace(state, versioning=ENABLED))
    await lister.put("t/b/b/x")
    for name in ("", "x", "y"):
        await writer.delete_object("b", "t/c/a/" + name)
    await lister.settle()
    return ["t/", *[f"t/{one}/" for one in "abcd"], *folders]


async def _walk(lister: Lister, folders: list[str]) -> int:
    """How many of these lists ask nodes."""
    count = 0
    for folder in folders:
        await lister.look()  # polls go on
        await asyncio.sleep(0.02)
        lister.asked.clear()
        await lister.engine.list_objects("b", prefix=folder, delimiter="/")
        count += any(isinstance(one, RegPages) and one.delimiter for one in lister.asked)
    return count


@pytest.mark.parametrize("rows", [3, 1000])
def test_a_tree_is_read_ahead_of_who_walks_it_and_is_listed_as_by_nodes(
    rows: int, play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        folders, engine = await _tree(lister), lister.engine
        assert await _walk(lister, sorted(folders)) == PATIENCE_MIN
        plain = engine.lists_over(engine.registers)
        prefixes = [*folders, "t", "t/a/a", "t/a/a/x", "t/a/a/gone", "t/e/", "k0", "u"]
        for prefix, delimiter, limit in product(Random(1).sample(prefixes, len(prefixes)), ("", "/", "a"), (1, 1000)):
            how = {"prefix": prefix, "delimiter": delimiter, "limit": limit}
            assert await engine.list_objects("b", **how) == await plain.objects("b", **how)
            assert await engine.list_versions("b", **how) == await plain.versions("b", **how)

    monkeypatch.setattr("objstore.engine.folders.LIST_PAGE_MAX", rows)
    monkeypatch.setattr("objstore.engine.listing.PAGE_MIN", 1)
    play(script)


def test_a_folder_that_was_read_ahead_shows_each_write_now_and_when_the_bucket_holds_still_again(
    play: Callable[[Script], None],
) -> None:
    async def script(lister: Lister) -> None:
        folders = await _tree(lister)
        await _walk(lister, folders)
        await lister.put(new := folders[-1] + "new")
        for _ in range(2):
            assert new in (await lister.engine.list_objects("b", prefix=folders[-1])).keys
            await lister.settle()

    play(script)


def test_a_tree_is_read_ahead_beside_writes_to_another(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.engine.still.CREDIT_MAX", 0)

    async def script(lister: Lister) -> None:
        folders = await _tree(lister)
        await lister.put("u/new")
        assert await _walk(lister, sorted(folders)[:10]) == PATIENCE_MIN
        (known,) = lister.engine._folders._buckets.values()
        assert known.rows.range_of(b"t/d/")[1] == b"t0", "no further than what holds still"
        await lister.put(new := "t/d/a/new")
        assert new in (await lister.engine.list_objects("b", prefix="t/d/a/")).keys

    play(script)


def test_rows_that_met_a_change_are_not_kept(play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(lister: Lister) -> None:
        folders, read = await _tree(lister), Folders._read

        async def late(*what: Any) -> None:
            await lister.put("t/z")
            await read(*what)

        monkeypatch.setattr(Folders, "_read", late)
        await _walk(lister, folders[: PATIENCE_MIN + 1])
        await (ahead := lister.engine._folders)._reading
        assert not any(one.rows.count_below(b"z") for one in ahead._buckets.values()), "those digests may come back"

    play(script)


def test_reads_ahead_that_serve_nobody_become_rare_and_take_bounded_room(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        folders, read, reads = await _tree(lister), Folders._read, []
        monkeypatch.setattr(Folders, "_read", lambda *what: reads.append(None) or read(*what))
        monkeypatch.setattr("objstore.engine.folders.ROWS_MAX", 1)  # each folder is too large
        await _walk(lister, sorted(folders, reverse=True))
        assert len(reads) == 2  # after 4 lists, and 8 more
        monkeypatch.setattr("objstore.engine.folders.BYTES_MAX", 1000)
        await _walk(lister, folders[:1])
        assert lister.engine._folders._bytes <= 1000

    play(script)
