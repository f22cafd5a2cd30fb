"""Nodes leave out what a common prefix stands for, and lists are what they would be without that (INV-33)."""

from __future__ import annotations

import random
from typing import Any

import pytest
from msgspec.structs import replace

from objstore.engine import listing
from objstore.engine.buckets import ENABLED
from objstore.node import register_lists, register_pages
from objstore.node.register_pages import Read, list_pages
from objstore.wire.messages import Page, RegPages
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.engine.test_paging import naive
from tests.unit.repair.rig import body


@pytest.mark.parametrize(
    ("versioning", "lead", "ignored"),
    [("", "", 0.0), (ENABLED, "", 0.0), ("", "é" * 250, 0.0), (ENABLED, "", 0.5)],
    ids=["tombstones", "delete markers", "long names", "nodes of an earlier release"],
)
def test_lists_are_those_of_a_sorted_set_of_names(
    versioning: str, lead: str, ignored: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    chance = random.Random(1)
    names = [
        f"{lead}{top}{middle}{end}" for top in ("a/", "a0", "b/", "c/") for middle in ("x/", "y") for end in range(15)
    ]
    there = set(names)

    def pages(kv: Any, request: RegPages, asks: Any) -> list[Read]:
        return list_pages(kv, replace(request, delimiter=b"") if chance.random() < ignored else request, asks)

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b", versioning=versioning)
            for name in names:
                await engine.put_object("b", name, body(b""), 0, {})
            for gone in ([], sorted(names)[:29], sorted(names)[60:119]):  # of a prefix all, or all but the last
                for name in gone:
                    await engine.delete_object("b", name)
                there.difference_update(gone)
                for prefix, delimiter in ((lead, "/"), (lead + "a/", "/"), (lead, "x/"), (lead, "")):
                    for after in ("", "", "", lead + "a/y8", lead + "c/y8"):  # from the third on it is known
                        page = await engine.list_objects("b", prefix=prefix, delimiter=delimiter, after=after)
                        wanted = naive([name for name in there if name > after], prefix, delimiter)
                        assert sorted(page.keys + page.prefixes) == wanted, (prefix, delimiter, after)
            versions = await engine.list_versions("b", prefix=lead, delimiter="/")
            assert (lead + "b/" in versions.prefixes) == bool(versioning)

    monkeypatch.setattr(register_lists, "list_pages", pages)
    monkeypatch.setattr(register_pages, "MILESTONES", 3)
    monkeypatch.setattr(listing, "_page_size", lambda *_: 2)
    run(main, 1)


def test_each_partition_tells_one_name_of_each_common_prefix_in_one_page(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[Page] = []

    def pages(*arguments: Any) -> list[Read]:
        found = list_pages(*arguments)
        told.extend(page for page, _ in found if page.names)
        return found

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            engine = sim.engines[0]
            await engine.create_bucket("b")
            for number in range(150):
                await engine.put_object("b", f"{number % 3}/{number}", body(b""), 0, {})
            assert (await engine.list_objects("b", delimiter="/")).prefixes == ["0/", "1/", "2/"]

    monkeypatch.setattr(register_lists, "list_pages", pages)
    run(main, 1)
    assert max(len(page.names) for page in told) == 3 and not any(page.more for page in told)
