"""What is read ahead of who walks a tree, in stretches that begin and end anywhere. With nodes: test_trees.py."""

from __future__ import annotations

import asyncio
from itertools import product
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from objstore.engine import folders
from objstore.engine.listing import Rows
from objstore.model.errors import QuorumLost
from objstore.model.ids import BucketId
from objstore.model.records import after_prefix

BUCKET = BucketId(bytes(16))
PATHS = [bytes(letters) for depth in range(1, 6) for letters in product(b"ab/", repeat=depth)]


class Bucket:
    """As `Registers` and `Still`: it holds still, and its scans give a few rows at a time, or fail."""

    def __init__(self, random: Random, failing: float = 0.1) -> None:
        self.names = sorted(random.sample(PATHS, 120))
        self._random = random
        self._failing = failing

    def between(self, start: bytes, end: bytes) -> list[bytes]:
        return [name for name in self.names if start <= name and (name < end or not end)]

    def around(self, *_: object) -> Any:
        return SimpleNamespace(contents=b"digests"), b""

    def holds(self, poll: object) -> bool:
        return True

    def scan(self, *_: object, start: bytes, end: bytes, expect: int) -> Any:
        left = self.between(start, end)

        async def batch() -> Rows:
            await asyncio.sleep(0)
            if self._random.random() < self._failing:
                raise QuorumLost("no")
            names = [left.pop(0) for _ in left[: self._random.randint(1, 5)]]
            return Rows(names, [name.upper() for name in names])

        return SimpleNamespace(batch=batch)


@pytest.mark.parametrize("seed", range(10))
def test_a_folder_is_found_whole_or_not_at_all(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> int:
        random, hits = Random(seed), 0
        bucket = Bucket(random)
        ahead = folders.Folders(cast(Any, bucket), cast(Any, bucket))
        for prefix in random.choices(PATHS, k=1000):
            if (rows := ahead.find(BUCKET, prefix, after_prefix(prefix))) is not None:
                names = bucket.between(prefix, after_prefix(prefix))
                assert rows == (names, [name.upper() for name in names])
                hits += 1
            await asyncio.sleep(0)
        await ahead.close()
        return hits

    monkeypatch.setattr(folders, "ROWS_MIN", 8)
    monkeypatch.setattr(folders, "ROWS_MAX", 16)
    monkeypatch.setattr(folders, "PATIENCE_MAX", 8)
    assert asyncio.run(main()) > 500


def test_a_read_that_fails_is_not_begun_again_and_again_for_the_hits_on_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> int:
        bucket, hits = Bucket(Random(1), failing=0), 0
        ahead = folders.Folders(cast(Any, bucket), cast(Any, bucket))
        for _ in range(100):
            ahead.find(BUCKET, b"b", b"c")
            await asyncio.sleep(0)
        monkeypatch.setattr(bucket, "scan", lambda *what, **how: scans.append(how) or SimpleNamespace(batch=never))
        for prefix in [b"b", b"a"] * folders.PATIENCE_MAX:
            hits += ahead.find(BUCKET, prefix, after_prefix(prefix)) is not None
            await asyncio.sleep(0)
        return hits

    async def never() -> Rows:
        raise TimeoutError

    scans: list[object] = []
    assert asyncio.run(main()) == folders.PATIENCE_MAX and len(scans) == 1
