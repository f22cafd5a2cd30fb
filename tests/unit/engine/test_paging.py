"""Pages of a list, of any size, join to what a sorted list of names would give (INV-4)."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from objstore.engine import listing, lists
from objstore.engine.engine import Engine
from objstore.engine.many import bodies_of
from objstore.engine.pages import Range, Starts, agreed_pages
from objstore.engine.peers import Peers
from objstore.engine.types import VersionEntry
from objstore.model.limits import KEY_BYTES_MAX
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body

NAMES = ["a", "a!", "a/", "a/b", "a/b/c", "a/c", "a0", "ab", "abc", "b", "b/", "b//", "b/x", "b0", "b0/y", "ba"]
NAMES += ["é", "é/", "é/x", "éz"]
DELETED = "a/c"
LIMITS = (1, 2, 3, 7, 100)


def naive(names: list[str], prefix: str, delimiter: str) -> list[str]:
    """Names, and what names have in common up to the delimiter; each once, in the order of their bytes."""
    items: dict[str, None] = {}
    for name in sorted(names, key=str.encode):
        if name.startswith(prefix):
            cut = name.find(delimiter, len(prefix)) if delimiter else -1
            items[name if cut < 0 else name[: cut + len(delimiter)]] = None
    return list(items)


async def paged(engine: Engine, prefix: str, delimiter: str, limit: int) -> list[str]:
    items: list[str] = []
    after = ""
    while True:
        page = await engine.list_objects("b", prefix=prefix, delimiter=delimiter, after=after, limit=limit)
        found = [*page.keys, *page.prefixes]
        assert len(found) <= limit
        items += sorted(found, key=str.encode)
        assert len(items) <= len(NAMES), f"a list without an end: {items}"
        if not page.truncated:
            return items
        assert page.next_after.encode() > after.encode(), "a page that leads nowhere"
        after = page.next_after


@pytest.mark.parametrize("prefix", ["", "a", "a/", "b", "é"])
def test_pages_of_any_size_join_to_the_whole_list(prefix: str) -> None:
    """A page that resumes one name too far, or skips what a name has in common with the last one, would hide objects
    that are there; one that resumes too early would show some twice."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            for name in NAMES:
                await engine.put_object("b", name, body(b"x"), 1, {})
            await engine.delete_object("b", DELETED)
            there = [name for name in NAMES if name != DELETED]
            for delimiter, limit in itertools.product(("", "/", "b", "//"), LIMITS):
                assert await paged(engine, prefix, delimiter, limit) == naive(there, prefix, delimiter), (
                    delimiter,
                    limit,
                )

    run(main, 4)


def test_a_partition_with_several_shards_of_the_bucket_is_not_asked_again_and_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """By chance one with a single shard may be: in one list of four some partition has more keys than a page."""
    asked: list[int] = []

    def counted(peers: Peers, what: Range, starts: Starts, *more: Any) -> Any:
        asked.extend(starts)
        return agreed_pages(peers, what, starts, *more)

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            engine = sim.engines[0]
            for number in itertools.count():
                name = f"b{number}"
                shards = engine.peers.topology.partitions_of((await engine.create_bucket(name)).id)
                if crowded := [partition for partition, count in shards.items() if count >= 4]:
                    break
            for number in range(400):
                await engine.put_object(name, f"k{number:03d}", body(b""), 0, {})
            monkeypatch.setattr(listing, "agreed_pages", counted)
            assert (await engine.list_objects(name, limit=200)).keys == [f"k{number:03d}" for number in range(200)]
            assert asked.count(crowded[0]) == 1

    run(main, 4)


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_a_short_list_passes_many_delete_markers_in_few_rounds(delimiter: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rounds = Mock(wraps=agreed_pages)

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b", versioning="Enabled")
            await asyncio.gather(*[engine.delete_object("b", f"gone/{number}") for number in range(400)])
            await engine.put_object("b", "there", body(b""), 0, {})
            monkeypatch.setattr(listing, "PAGE_MIN", 2)
            monkeypatch.setattr(listing, "agreed_pages", rounds)
            page = await engine.list_objects("b", delimiter=delimiter, limit=2)
            assert (page.keys, page.prefixes) == (["there"], []) and 2 < rounds.call_count < 15

    run(main, 4)


def test_a_prefix_or_a_marker_may_be_longer_than_any_name() -> None:
    """Nodes refuse such bounds, and a list took that for their failure."""

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, longest = sim.engines[0], "b" * KEY_BYTES_MAX
            await engine.create_bucket("b")
            for name in ("a", longest, "c"):
                await engine.put_object("b", name, body(b"x"), 1, {})
            assert (await engine.list_objects("b", prefix="b" * 3000)).keys == []
            assert (await engine.list_objects("b", after="b" * 3000)).keys == ["c"]
            assert (await engine.list_objects("b", after="b" * 1023 + "a" * 2000)).keys == [longest, "c"]
            assert [one.key for one in (await engine.list_versions("b", after_key="b" * 3000)).entries] == ["c"]
            assert not (await engine.list_uploads("b", prefix="b" * 3000)).uploads

    run(main, 1)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_who_deletes_each_page_of_versions_sees_all_that_were_written_at_once(seed: int) -> None:
    """Versions stand in the order of their commits, which is not that of their times."""

    async def main() -> None:
        async with SimCluster(seed, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b", versioning="Enabled")

            async def write(number: int) -> str:
                await asyncio.sleep(number / 1000)
                writer = sim.engines[number % len(sim.engines)]
                return (await writer.put_object("b", "k", body(b"x"), 1, {})).version_id

            made = await asyncio.gather(*map(write, range(12)))
            seen: list[str] = []
            key = version = ""
            while True:
                page = await engine.list_versions("b", after_key=key, after_version=version, limit=2)
                for entry in page.entries:
                    seen.append(entry.version_id)
                    await engine.delete_object("b", entry.key, entry.version_id)
                if not page.truncated:
                    break
                key, version = page.next_key, page.next_version
            assert sorted(seen) == sorted(made)

    run(main, seed)


@given(st.permutations(["null", *(f"{ms:012x}7" for ms in range(1, 6))]), st.integers(0, 5), st.sets(st.integers(0, 5)))
def test_a_marker_leads_to_the_rest_whatever_was_deleted_of_the_versions_before(
    ids: list[str], place: int, deleted: set[int]
) -> None:
    versions = [VersionEntry("k", id, False, False, 0, "", 3 if id == "null" else int(id[:12], 16), "") for id in ids]
    kept = [version for at, version in enumerate(versions) if at > place or at not in deleted]
    assert lists._older(kept, lists._marker(versions, versions[place])) == versions[place + 1 :]


@pytest.mark.parametrize(("limit", "keys"), [(1, 1), (3, 2), (7, 3), (15, 5)])
def test_a_page_of_versions_reads_no_more_keys_than_it_needs(
    limit: int, keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lists, "bodies_of", reads := Mock(wraps=bodies_of))

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine, writer = sim.engines[:2]
            await writer.create_bucket("b")
            await writer.configure_bucket("b", lambda it: replace(it, versioning="Enabled"))
            for name in "abcde" * 3:
                await writer.put_object("b", name, body(b""), 0, {})
            page = await engine.list_versions("b", limit=limit)
            assert [one.key for one in page.entries] == sorted("abcde" * 3)[:limit] and page.truncated == (limit < 15)

    run(main, 1)
    assert sum(len(read.args[1]) for read in reads.call_args_list) == keys
