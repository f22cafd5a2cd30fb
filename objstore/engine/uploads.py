"""Reading multipart uploads and their parts; `multipart` changes them.

Bucket, upload and parts are read at the same time. An upload ends only once, so for its parts it is what the bucket is
for all that is in it (INV-37).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from itertools import takewhile
from typing import TypeAlias

from objstore.engine.buckets import Buckets
from objstore.engine.many import bodies_of
from objstore.engine.tasks import both
from objstore.engine.types import (
    PartInfo,
    PartPage,
    UploadEntry,
    UploadPage,
)
from objstore.engine.uploadstate import ENDED, part_key, upload_key
from objstore.engine.uses import Storing
from objstore.model import limits
from objstore.model.errors import (
    NoSuchUpload,
)
from objstore.model.ids import BucketId
from objstore.model.records import (
    ListEntry,
    PartState,
    RegisterKey,
    Space,
    UploadState,
    after_prefix,
    decode,
    part_name,
    split_upload_name,
    upload_name,
)
from objstore.register.change import body_of

_Parts: TypeAlias = Callable[[BucketId, bytes], Coroutine[None, None, list[PartState]]]  # of an upload


class Uploads:
    def __init__(self, registers: Storing, buckets: Buckets) -> None:
        self._registers = registers
        self._buckets = buckets

    async def list_parts(
        self, bucket_name: str, key: str, upload_id: str, *, after: int = 0, limit: int = limits.LIST_PAGE_MAX
    ) -> PartPage:
        state, parts = await self._with_parts(
            bucket_name, key, upload_id, partial(self._parts, after=after, limit=limit + 1)
        )
        shown = [_shown(part) for part in parts[:limit]]
        truncated = len(parts) > limit and limit > 0
        return PartPage(state.headers, shown, truncated, shown[-1].number if shown else after, state.sealed)

    async def named_parts(self, bucket_name: str, key: str, upload_id: str, numbers: Sequence[int]) -> PartPage:
        """As `list_parts`, of these in their order, up to the first that is not there."""
        state, parts = await self._with_parts(bucket_name, key, upload_id, partial(self.named, numbers=numbers))
        return PartPage(state.headers, [_shown(part) for part in parts], False, 0, state.sealed)

    async def _with_parts(
        self, bucket_name: str, key: str, upload_id: str, parts: _Parts
    ) -> tuple[UploadState, list[PartState]]:
        async def read(bucket: BucketId) -> tuple[UploadState, list[PartState]]:
            upload = parse_id(upload_id)
            return await both(self.open_state(bucket, key, upload), parts(bucket, upload))

        _, found = await self._buckets.reading(bucket_name, read)
        return found

    async def list_uploads(
        self,
        bucket_name: str,
        *,
        prefix: str = "",
        delimiter: str = "",
        after_key: str = "",
        after_upload: str = "",
        limit: int = limits.LIST_PAGE_MAX,
    ) -> UploadPage:
        """Open uploads by key, then creation. after_key alone: keys above it; with after_upload: also later
        uploads of that key. A common prefix counts as a key."""
        read = partial(self._page, prefix.encode(), delimiter.encode(), after_key, after_upload, limit)
        _, page = await self._buckets.reading(bucket_name, read)
        return page

    async def _page(
        self, lead: bytes, cut: bytes, after_key: str, after_upload: str, limit: int, bucket: BucketId
    ) -> UploadPage:
        start, passed = lead, b""
        if after_key:
            name = after_key.encode()
            if after_upload:
                start = max(lead, upload_name(name, parse_id(after_upload)) + b"\x00")
            elif cut and name.startswith(lead) and name[len(lead) :].endswith(cut):
                start = after_prefix(name)
            else:
                start, passed = max(lead, name), name
        scan = self._registers.scan(bucket, Space.UPLOAD, start=start, end=after_prefix(lead), expect=limit + 1)
        page = UploadPage([], [], False, "", "")
        last = ("", "")
        while (pair := await scan.next()) is not None:
            raw_key, upload = split_upload_name(pair[0])
            if raw_key <= passed or not raw_key.startswith(lead):  # bounds cannot tell the NUL of a key from ours
                continue
            if len(page.uploads) + len(page.prefixes) >= limit:
                return UploadPage(page.uploads, page.prefixes, limit > 0, *last)
            at = raw_key.find(cut, len(lead)) if cut else -1
            if at >= 0:
                common = raw_key[: at + len(cut)]
                last = (common.decode(), "")
                page.prefixes.append(last[0])
                scan.skip_to(after_prefix(common))
            else:
                last = (raw_key.decode(), upload.hex())
                page.uploads.append(UploadEntry(*last, decode(pair[1], ListEntry).modified_ms))
        return page

    async def find(self, bucket: BucketId, key: str, upload: bytes) -> UploadState | None:
        """It has no data; but only what is read with them shares messages and is kept, and it will be read again."""
        body = body_of(await self._registers.read(upload_key(bucket, key.encode(), upload), with_data=True))
        return decode(body, UploadState) if body else None

    async def open_state(self, bucket: BucketId, key: str, upload: bytes) -> UploadState:
        state = await self.find(bucket, key, upload)
        if state is None or state.status in ENDED:
            raise no_upload(upload.hex())
        return state

    async def _parts(self, bucket: BucketId, upload: bytes, after: int, limit: int) -> list[PartState]:
        if limit <= 0 or after >= 0xFFFF:
            return []
        found = await self._registers.scan_all(
            bucket, Space.PART, start=part_name(upload, after + 1), end=after_prefix(upload), limit=limit
        )
        return await self._read_parts([RegisterKey(bucket, Space.PART, name) for name, _ in found])

    async def named(self, bucket: BucketId, upload: bytes, numbers: Sequence[int]) -> list[PartState]:
        """Without a scan, which always asks nodes: what this process has written it knows."""
        possible = takewhile(lambda number: 0 < number <= limits.PARTS_MAX, dict.fromkeys(numbers))
        return await self._read_parts([part_key(bucket, upload, number) for number in possible])

    async def _read_parts(self, keys: Sequence[RegisterKey]) -> list[PartState]:
        """Up to the first that is not there. None goes while its upload is open."""
        bodies = await bodies_of(self._registers, keys, with_data=True)
        return [decode(body, PartState) for body in takewhile(bool, bodies)]


def _shown(part: PartState) -> PartInfo:
    return PartInfo(part.number, part.size, part.etag, part.modified_ms, part.headers)


def no_upload(upload_id: str) -> NoSuchUpload:
    return NoSuchUpload(f"there is no open multipart upload {upload_id}; it was completed, aborted or never made")


def parse_id(upload_id: str) -> bytes:
    try:
        raw = bytes.fromhex(upload_id)
    except ValueError:
        raise no_upload(upload_id) from None
    if len(raw) != 16:
        raise no_upload(upload_id)
    return raw
