"""Garbage collection that never waits: what it can prove to be dead goes at once (INV-7).

The proofs are those of objstore/repair. Only the delays are missing that spare what is under way, so a write may be
refused for it; but nothing that was acknowledged may be missing.
"""

from __future__ import annotations

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from objstore.codec.envelope import EnvelopeHeader
from objstore.engine.buckets import bucket_key, ended_in
from objstore.model.cluster import ErasureCode
from objstore.model.ids import BlobId, BucketId
from objstore.model.manifest import BlobRef
from objstore.model.records import RegisterKey, Space
from objstore.ports import Clock
from objstore.register.change import body_of
from objstore.repair.garbage import Garbage
from objstore.repair.loans import Loans
from objstore.repair.settings import RepairSettings
from tests.sim.interleaved.registers import DistantRegisters, LabelledBlobs

PAUSE_S = 0.3
ORPHANS = 0.1  # so many rounds in one look for orphans, too


class Collector:
    def __init__(self, registers: DistantRegisters, blobs: LabelledBlobs, clock: Clock, bucket: str) -> None:
        self._registers = registers
        self._blobs = blobs
        self._clock = clock
        self._bucket = bucket_key(bucket)
        self._ended: dict[BucketId, bytes] = {}
        nodes: Any = None
        inventory: Any = SimpleNamespace(
            ended_buckets=self._ended, loans=Loans(lambda key: None), knows=lambda blob: False
        )
        self._garbage = Garbage(nodes, registers, inventory, clock, RepairSettings(ErasureCode(4, 2)))
        self._endings = self._garbage._endings
        deletion: Any = _Deletion(blobs)
        self._garbage._deletion = self._endings._deletion = deletion

    async def run(self, random: Random, over: asyncio.Event) -> None:
        while not over.is_set():
            await asyncio.sleep(random.uniform(0, PAUSE_S))
            await self.round(orphans=random.random() < ORPHANS)

    async def round(self, *, orphans: bool) -> None:
        values = self._registers.near.values
        if self._bucket in values:
            self._ended.update(dict.fromkeys(ended_in(body_of(values[self._bucket])), self._bucket.pack()))
        with self._endings.sharing_proofs():
            for key in list(values):
                await self._collect(key)
            for blob in list(self._blobs.bytes) if orphans else ():
                header = cast(EnvelopeHeader, self._blobs.labels[blob])  # says the same of the object
                if await self._garbage._is_dead(blob, header):
                    self._blobs.bytes.pop(blob, None)

    async def _collect(self, key: RegisterKey) -> None:
        match key.space:
            case Space.OBJECT | Space.PART | Space.UPLOAD if key.bucket in self._ended:
                await self._endings.collect_of_bucket(key.pack())
            case Space.OBJECT:
                await self._garbage._collect_object(key, self._clock.wall_ms())
            case Space.PART:
                await self._endings.collect_part(key.pack())
            case Space.UPLOAD if not self._has_parts(key.name[-16:]):
                await self._endings.collect_upload(key.pack())

    def _has_parts(self, upload: bytes) -> bool:
        values = self._registers.near.values
        return any(key.space is Space.PART and key.name[:16] == upload and body_of(values[key]) for key in values)


class _Deletion:
    """As `Deletion`, of one node that always answers."""

    def __init__(self, blobs: LabelledBlobs) -> None:
        self._blobs = blobs

    async def blobs(self, refs: list[BlobRef]) -> set[BlobId]:
        await self.all(refs)
        return {ref.id for ref in refs}

    async def all(self, refs: list[BlobRef]) -> bool:
        self._blobs.discard(tuple(refs))
        return True

    def begun(self, blob: BlobId) -> bool:
        return False

    def done(self, blob: BlobId) -> None:
        return None
