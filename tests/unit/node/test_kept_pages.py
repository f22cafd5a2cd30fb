"""A page that a node has kept is the one that it would read (INV-35)."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from objstore.model.records import ListEntry, Space, encode
from objstore.node import kept_pages, register_pages, registers
from objstore.node.kept_pages import KeptPages
from objstore.node.register_pages import Question
from objstore.node.service import NodeService
from objstore.register.scan import Rollup, after
from objstore.wire.messages import Page, PageAsk, RegDrop, RegPaged, RegPages
from tests.unit.node.rig import BUCKET, Rig, ask, with_node
from tests.unit.node.test_registers import P, accept, accepting

SHOWN = encode(ListEntry(1, "e", 1))
LISTINGS = (SHOWN, SHOWN, b"", encode(ListEntry(1, "e", 1, hidden=True)))
NAMES = [folder + leaf for folder in (b"a", b"a/", b"a/b/", b"c/") for leaf in (b"", b"1", b"2", b"3")]
ROOT = RegPages(BUCKET, Space.OBJECT, b"", 50, [PageAsk(P, 9, b"", True)], b"/")
REQUESTS = (
    ROOT,
    replace(ROOT, limit=5),
    replace(ROOT, asks=[PageAsk(P, 9, b"a/2", True)]),
    replace(ROOT, asks=[PageAsk(P, 9, b"a/", True)], end=b"a0", depth=2),
    replace(ROOT, asks=[PageAsk(P, 9, b"a/", False)], end=b"a0"),
    replace(ROOT, delimiter=b"", limit=1),
    replace(ROOT, delimiter=b"", asks=[PageAsk(P, 9, b"a/b/", False)]),
)


async def page(node: NodeService, request: RegPages = ROOT) -> Page:
    reply = await ask(node, request)
    assert isinstance(reply, RegPaged)
    return reply.pages[0]


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    seen: list[object] = []
    read = register_pages._rows

    def counted(*arguments: Any) -> object:
        seen.append(arguments)
        return read(*arguments)

    monkeypatch.setattr(register_pages, "_rows", counted)
    return seen


@pytest.mark.parametrize("seed", range(8))
def test_whatever_is_written_while_it_is_read_and_afterwards(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    random, listings = Random(seed), (*LISTINGS, *[b""] * (seed % 2 * 12))
    monkeypatch.setattr(register_pages, "MILESTONES", 4)

    async def check(rig: Rig, node: NodeService) -> None:
        async def soon(request: Any) -> None:
            await asyncio.sleep(random.choice((0, random.random() / 1000)))
            await ask(node, request)

        for time in range(1, 120, 2):
            writes = [accepting(random.choice(NAMES), time + i, listing=random.choice(listings)) for i in range(2)]
            await asyncio.gather(*map(soon, [writes[0], *REQUESTS, writes[1]]))
            told = [await page(node, request) for request in REQUESTS]
            with monkeypatch.context() as patch:
                patch.setattr(KeptPages, "_find", lambda *_: None)
                patch.setattr(KeptPages, "keep", lambda *_: None)
                assert told == [await page(node, request) for request in REQUESTS]

    with_node(check)


def test_writes_behind_a_witness_or_elsewhere_cost_no_reading(reads: list[object]) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"a/1", 1, listing=SHOWN)
        first = await page(node)
        await accept(node, b"a/2", 2, listing=SHOWN)
        await accept(node, b"b", 3, listing=SHOWN, partition=P + 1)
        again = await page(node)
        assert again.whole != first.whole and replace(again, whole=first.whole) == first
        unread = await page(node, replace(ROOT, asks=[PageAsk(P, 9, b"", False, False)]))
        assert unread == Page(first.digest, whole=again.whole) and len(reads) == 1
        await ask(node, RegDrop([P], 9))
        assert not (await page(node)).names
        assert await page(node, replace(ROOT, asks=[PageAsk(P, 8, b"", True)])) == Page(b"")

    with_node(check)


async def walk(node: NodeService, request: RegPages) -> list[Page]:
    pages = [await page(node, request)]
    while start := after(pages[-1]):
        pages.append(await page(node, replace(request, asks=[replace(request.asks[0], start=start)])))
    return pages


@pytest.mark.parametrize("delimiter", [b"", b"/"])
def test_a_change_among_tombstones_costs_the_reading_of_its_page_alone(
    delimiter: bytes, reads: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(register_pages, "MILESTONES", 16)
    request = replace(ROOT, delimiter=delimiter, limit=2)

    async def check(rig: Rig, node: NodeService) -> None:
        await asyncio.gather(*[accept(node, b"q/%03d" % number, 1, listing=b"") for number in range(300)])
        first = await walk(node, request)
        assert 5 < len(first) == len(reads) < 50 and max(len(one.names) for one in first) == 1
        for time, name in enumerate((b"a", b"q/200", b"q/150x"), 2):
            reads.clear()
            await accept(node, name, time, listing=SHOWN)
            found = await walk(node, request)
            assert len(reads) == 1 and any(name in one.names for one in found)

    with_node(check)


def test_a_change_that_is_no_longer_remembered_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registers, "KEPT", 2)

    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"a/1", 1, listing=SHOWN)
        await page(node)
        for name in (b"b", b"a/2", b"a/3"):
            await accept(node, name, 2, listing=SHOWN)
        assert (await page(node)).names == [b"a/1", b"b"]

    with_node(check)


def test_those_used_last_stay_and_none_in_which_something_was_queued(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept_pages, "BYTES_MAX", 2500)
    kept, empty = KeptPages(lambda mark: []), Page(b"digest")
    questions = [Question(b"kind", b"", b"", limit, Rollup(b"/")) for limit in range(4)]
    for question in questions:
        kept.find(questions[:1], 1)
        kept.keep(question, empty, 1, [b"kindred"] if question.limit == 3 else [])
    assert kept.find(questions, 1) == [empty, None, empty, None]


def test_behind_a_very_long_key_every_name_shows() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        for name in (b"a/" + b"x" * 500, b"b/1", b"b/2"):
            await accept(node, name, 1, listing=SHOWN)
            assert (await page(node)).names[-1] == name

    with_node(check)
