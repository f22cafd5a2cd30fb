"""A node tells what has changed in a partition since it had a digest: all of it, or nothing (INV-40)."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from objstore.model.records import RegisterKey, Space
from objstore.node.service import NodeService
from objstore.ports import Later
from objstore.register import trail
from objstore.wire.messages import Changes, Page, PageAsk, RegDrop, RegFence, RegPaged, RegPages
from tests.unit.node.rig import BUCKET, Rig, ask, ballot, with_node
from tests.unit.node.test_registers import P, accept, accepting


async def said(node: NodeService, since: bytes = b"") -> Page:
    reply = await ask(node, RegPages(BUCKET, Space.OBJECT, b"", 9, [PageAsk(P, 9, b"", False, False, 0, since)]))
    assert isinstance(reply, RegPaged)
    return reply.pages[0]


def test_the_last_change_of_each_name_of_that_bucket_and_space_and_what_is_queued() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"a", 1)
        first = (await said(node)).whole
        assert await said(node, first) == Page(b"", whole=first)
        await accept(node, b"b", 2, listing=b"replaced")
        await accept(node, b"a", 3, listing=b"")
        await accept(node, b"b", 4, listing=b"new")
        await accept(node, b"c", 5, partition=P + 1)
        await ask(node, replace(accepting(b"", 6), key=RegisterKey(BUCKET, Space.UPLOAD, b"d").pack()))
        now = (await said(node)).whole
        changes = Changes(first, now, [(b"a", ballot(3), b""), (b"b", ballot(4), b"new")], [])
        assert await said(node, first) == Page(b"", whole=now, changes=changes)
        later = node.begin(accepting(b"e", 7), b"")
        assert await said(node, first) == Page(b"", changes=replace(changes, queued=[b"e"]))
        assert isinstance(later, Later)
        await later.done

    with_node(check)


@pytest.mark.parametrize("event", ["many", "many elsewhere", "fence", "drop", "dropped", "no digest", "never had"])
def test_nothing_is_told_after(event: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trail, "CHANGES_MAX", 3)
    monkeypatch.setattr(trail, "LINKS", 8)

    async def check(rig: Rig, node: NodeService) -> None:
        await accept(node, b"a", 1)
        since, dropping = (await said(node)).whole, None
        await accept(node, b"b", 2)
        assert (await said(node, since)).changes
        match event:
            case "many" | "many elsewhere":
                for time in range(3, 6 if event == "many" else 20):
                    await accept(node, b"c", time, partition=P + (event != "many"))
            case "fence":
                await ask(node, RegFence([P], 10))
            case "drop":
                dropping = asyncio.create_task(ask(node, RegDrop([P], 9)))
                await asyncio.sleep(0)
                assert node._registers.dropping
            case "dropped":
                await ask(node, RegDrop([P], 9))
            case _:
                since = b"?" * (3 if event == "no digest" else 16)
        assert (await said(node, since)).changes is None
        if dropping:
            await dropping

    with_node(check)
