"""Which owners of a partition are read whole."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import pytest

from objstore.model.ids import NodeId
from objstore.placement.topology import MetaView
from objstore.repair import comparing

OWNERS = tuple(map(NodeId, "abcde"))


@pytest.mark.parametrize(
    ("digests", "read_for"),
    [
        ("11111", "aaaaa"),
        ("12222", "abbbb"),  # one is back
        ("12131", "abada"),
        ("11223", "abcde"),  # two alike may both lack what is chosen, and one of them get it before he is read
        ("112", "abc"),
        ("11", "aa"),
    ],
)
def test_one_is_read_for_a_majority_that_holds_the_same(
    digests: str, read_for: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = []

    async def ballots_on(calls: object, node: NodeId, partition: int, tag: int) -> dict[bytes, bytes]:
        asked.append(node)
        return {b"key": node.encode()}

    monkeypatch.setattr(comparing, "ballots_on", ballots_on)
    told = {node: (1, int(digest)) for node, digest in zip(OWNERS, digests, strict=False)}
    ballots = asyncio.run(comparing.ballots_of(Mock(), told, 0, MetaView(2, (OWNERS,))))
    assert "".join(ballots[node][b"key"].decode() for node in told) == read_for
    assert asked == sorted(set(read_for))
