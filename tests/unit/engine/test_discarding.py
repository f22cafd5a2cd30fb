"""Erasing the shards of a write that failed, where nodes refuse that."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import cast

import pytest

from objstore.engine import writing
from objstore.engine.peers import Peers
from objstore.model.errors import InsufficientStorage, ObjstoreError, Unreachable
from objstore.model.ids import BlobId
from objstore.model.manifest import BlobRef
from objstore.wire.messages import FragErase

TRIES = len(writing.ERASE_PAUSES_S)


class Refusing:
    """Nodes by their names, each with the errors that it answers first."""

    def __init__(self, **errors: list[ObjstoreError]) -> None:
        self._errors = errors
        self.asked: Counter[str] = Counter()

    async def call(self, node: str, request: FragErase) -> None:
        self.asked[node] += 1
        if self._errors[node]:
            raise self._errors[node].pop()


def test_only_a_full_node_is_asked_again_and_not_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(writing, "ERASE_PAUSES_S", (0.0,) * TRIES)
    full = InsufficientStorage("full")
    peers = Refusing(sound=[], dead=[Unreachable("gone")], relieved=[full, full], full=[full] * 100)

    async def run() -> None:
        writer = writing.BlobWriter(cast(Peers, peers))
        monkeypatch.setattr(writer, "_written_to", lambda ref: ["sound", "dead", "relieved", "full"])
        writer.discard((BlobRef(BlobId(bytes(16)), 1, "zfec", 4, 2, 4096, 1 << 20),))
        await writer.close()

    asyncio.run(run())
    assert peers.asked == {"sound": 1, "dead": 1, "relieved": 3, "full": TRIES}
