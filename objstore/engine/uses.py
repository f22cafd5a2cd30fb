"""What others use of `objstore.engine.registers.Registers`, where each method is described. Something else may stand in
for it there: what counts writes (`metering`), or shows the origin of a migration too (`objstore.migrate.union`)."""

from __future__ import annotations

from collections.abc import Awaitable, Sequence
from typing import Protocol

from objstore.engine.admission import Admission
from objstore.engine.listing import Pair, Rows
from objstore.model.ids import BucketId
from objstore.model.records import RegisterKey, Space, Value
from objstore.register.change import Change
from objstore.register.scan import Rollup


class Cursor(Protocol):
    """Over names in byte order, as `objstore.engine.listing.BucketScan`."""

    async def next(self) -> Pair | None: ...

    def skip_to(self, name: bytes) -> None: ...


class Scan(Cursor, Protocol):
    async def batch(self) -> Rows: ...


class Changing(Protocol):
    async def read(self, key: RegisterKey, *, with_data: bool = False) -> Value: ...

    def change(
        self, key: RegisterKey, change: Change, *, op: bytes | None = None, born: int | None = None
    ) -> Awaitable[bytes]: ...


class Scanning(Protocol):
    admission: Admission

    async def read_all(self, keys: Sequence[RegisterKey], *, with_data: bool = False) -> list[Value]: ...

    def scan(
        self, bucket: BucketId, space: Space, *, start: bytes, end: bytes, expect: int, rollup: Rollup = ...
    ) -> Scan: ...


class Storing(Changing, Scanning, Protocol):
    """For objects and uploads."""

    def id_ms(self) -> int: ...

    def recall(self, key: RegisterKey) -> Value | None: ...

    def is_absent(self, key: RegisterKey) -> bool: ...

    async def scan_all(
        self, bucket: BucketId, space: Space, *, start: bytes, end: bytes, limit: int | None = None
    ) -> list[Pair]: ...
