"""CopyObject and UploadPartCopy: a clone, or bytes that flow from the engine to the engine through bounded buffers."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import NamedTuple

from aiohttp import web

from gateway.handlers.acls import acl_for_write
from gateway.handlers.call import Call
from gateway.handlers.downloads import close_iterator
from gateway.handlers.encryption import sealing_for_write, sealing_of_source, shown, unseal_for
from gateway.handlers.late import Document, answer_in_time
from gateway.handlers.lifecycle import expiration_headers
from gateway.handlers.locks import lock_for_write
from gateway.s3 import answers, checksums, tags
from gateway.s3.conditions import check_source, write_condition
from gateway.s3.errors import S3Error
from gateway.s3.listing import part_number
from gateway.s3.metadata import checksum_headers, copied_headers
from gateway.s3.ranges import Slice, parse_copy_range
from gateway.s3.reads import version_headers
from gateway.s3.router import copy_source
from objstore.engine.cloning import is_clonable
from objstore.engine.sealing import Sealing
from objstore.engine.types import ObjectInfo, WriteCondition
from objstore.model import limits, notification
from objstore.model.errors import IsDeleteMarker, NoSuchKey, NoSuchVersion, Superseded, Unavailable
from objstore.model.records import Lock
from objstore.ports import Buffer

ATTEMPTS = 8  # to copy an object to itself while others change it
_MD5 = re.compile("[0-9a-f]{32}")  # the ETag of an object of parts ends with their number


class _Transfer:
    """The bytes of a slice on their way, with a checksum of them if one is to be stored with the copy."""

    def __init__(self, call: Call, info: ObjectInfo, wanted: Slice, algorithm: str | None) -> None:
        self._source = call.engine.read(info, wanted.offset, wanted.length, sealing_of_source(call, info))
        self._algorithm = algorithm
        self._hasher = checksums.hasher(algorithm) if algorithm else None

    async def chunks(self) -> AsyncGenerator[Buffer, None]:
        try:
            async for chunk in self._source:
                if self._hasher is not None:
                    self._hasher.update(chunk)
                yield chunk
        finally:
            await close_iterator(self._source)

    def finish(self) -> dict[str, str]:
        if self._hasher is None or self._algorithm is None:
            return {}
        value = checksums.encode(self._hasher.digest())
        return {checksums.header_name(self._algorithm): value, checksums.TYPE_HEADER: checksums.FULL_OBJECT}


class _Copy(NamedTuple):
    """What is copied, and what becomes of it."""

    info: ObjectInfo
    headers: dict[str, str]
    tags: Mapping[str, str]
    lock: Lock
    condition: WriteCondition
    sealing: Sealing | None


async def copy_object(call: Call) -> web.StreamResponse:
    """A copy of an object to itself is one change of it: what others write meanwhile is copied, and not undone."""
    first = await _prepared(call)

    async def work() -> Document:
        copy = first
        for _ in range(ATTEMPTS):
            try:
                return await _copied(call, copy)
            except Superseded:
                await call.access.check_operation(call.operation)  # the ACL of what is there by now may be another
                copy = await _prepared(call)
        raise Unavailable(f"the object {call.key!r} is changed again and again while it is copied to itself; try later")

    return await answer_in_time(call, work())


async def _prepared(call: Call) -> _Copy:
    info = await _source(call)
    if info.size > limits.PUT_SIZE_MAX:
        raise S3Error("InvalidRequest", "The source is larger than 5 GiB: copy it in parts with UploadPartCopy.")
    sealing = await sealing_for_write(call)
    to_itself = (info.bucket, info.key) == (call.bucket, call.key) and info.latest
    if to_itself and not _changes(call, sealing):
        raise S3Error(
            "InvalidRequest",
            "This copy request is illegal because it is trying to copy an object to itself without changing the "
            "object's metadata, storage class, website redirect location or encryption attributes.",
        )
    headers = copied_headers(call.headers, info.headers) | await acl_for_write(call)
    tagged = tags.of_copy(call.headers, info.tags)
    if tagged and not tags.are_replaced(call.headers):
        source = copy_source(call.headers["x-amz-copy-source"])
        await call.access.check_tags_along(tagged, source.bucket, source.key, source.version_id)
    lock = await lock_for_write(call)
    condition = write_condition(call.headers)
    if to_itself and copy_source(call.headers["x-amz-copy-source"]).version_id in (None, "null"):  # others never change
        condition = dataclasses.replace(condition, if_still=info)
    sealing_of_source(call, info)  # refused before a late answer has begun
    return _Copy(info, headers, tagged, lock, condition, sealing)


async def _copied(call: Call, copy: _Copy) -> Document:
    info, sealing = copy.info, copy.sealing
    algorithm = _named_algorithm(call.headers) or _stored_algorithm(info) or call.settings.default_checksum
    made = await _cloned(call, copy, algorithm) or await _transferred(call, copy, algorithm)
    body = answers.copy_object(made.etag, made.modified_ms, checksum_headers(made.headers))
    beside = {**version_headers(made), **_source_headers(info), **shown(call, sealing)}
    return Document(body, beside | await expiration_headers(call, made))


async def _cloned(call: Call, copy: _Copy, algorithm: str | None) -> ObjectInfo | None:
    """None: the bytes have to be written. They are read only for an ETag or a checksum that the source has not."""
    info = copy.info
    if copy.sealing is not None or not is_clonable(info, call.bucket, call.key):
        return None
    md5, known = _known(copy, algorithm)
    transfer = _Transfer(call, info, Slice(0, info.size, info.size), algorithm if known is None else None)
    async with aclosing(transfer.chunks()) as chunks:
        return await call.engine.clone_object(
            call.bucket,
            call.key,
            info,
            copy.headers | (known or {}),
            body=chunks if md5 is None or known is None else None,
            known_md5=md5,
            finish=transfer.finish,
            condition=copy.condition,
            tags=copy.tags,
            lock=copy.lock,
        )


async def _transferred(call: Call, copy: _Copy, algorithm: str | None) -> ObjectInfo:
    info = copy.info
    md5, known = _known(copy, algorithm)
    transfer = _Transfer(call, info, Slice(0, info.size, info.size), algorithm if known is None else None)
    return await call.engine.put_object(
        call.bucket,
        call.key,
        transfer.chunks(),
        info.size,
        copy.headers | (known or {}),
        condition=copy.condition,
        known_md5=md5,
        finish=transfer.finish,
        tags=copy.tags,
        lock=copy.lock,
        sealing=copy.sealing,
        event=notification.COPY,
    )


def _known(copy: _Copy, algorithm: str | None) -> tuple[bytes | None, dict[str, str] | None]:
    """The MD5 of the copy, and the headers that it gets by that algorithm; None: it takes the bytes to tell.
    Bytes that come out of verified cells (INV-10) are not hashed again: that would be half of a copy's work."""
    info = copy.info
    if not info.blobs or info.sealed is not None or copy.sealing is not None:
        return None, None
    known = checksum_headers(info.headers)
    is_same = algorithm == _stored_algorithm(info) and checksums.COMPOSITE not in known.values()
    return bytes.fromhex(info.etag) if _MD5.fullmatch(info.etag) else None, known if is_same else None


def _changes(call: Call, sealing: Sealing | None) -> bool:
    """Whether a copy of an object to itself is one. As in AWS a storage class that is merely named makes it one, and so
    does encryption, that of the bucket too: this is how objects are made new, or encrypted, in place."""
    replaced = call.headers.get("x-amz-metadata-directive", "COPY").upper() == "REPLACE"
    return replaced or "x-amz-storage-class" in call.headers or sealing is not None


async def copy_part(call: Call) -> web.StreamResponse:
    number = part_number(call.target.query)
    info = await _source(call)
    range_header = call.headers.get("x-amz-copy-source-range")
    wanted = parse_copy_range(range_header, info.size)
    if wanted.length > limits.PUT_SIZE_MAX:
        raise S3Error("InvalidRequest", "One part has at most 5 GiB: copy a range of the source.")
    upload = await call.engine.named_parts(call.bucket, call.key, call.upload_id, ())
    unseal = unseal_for(call)
    unseal(upload.sealed)  # refused before a late answer has begun
    sealing_of_source(call, info)
    algorithm = _named_algorithm(upload.headers) or call.settings.default_checksum

    async def work() -> Document:
        transfer = _Transfer(call, info, wanted, algorithm)
        part = await call.engine.put_part(
            call.bucket,
            call.key,
            call.upload_id,
            number,
            transfer.chunks(),
            wanted.length,
            finish=transfer.finish,
            unseal=unseal,
        )
        body = answers.copy_part(part.etag, part.modified_ms, checksum_headers(part.headers))
        return Document(body, {**_source_headers(info), **shown(call, upload.sealed)})

    return await answer_in_time(call, work())


async def _source(call: Call) -> ObjectInfo:
    source = copy_source(call.headers["x-amz-copy-source"])
    try:
        info = await call.access.look_up(source.bucket, source.key, source.version_id)
    except (NoSuchKey, NoSuchVersion) as missing:
        if isinstance(missing, IsDeleteMarker) and missing.named:
            raise S3Error("InvalidRequest", "The source of a copy may not be a delete marker.") from None
        await call.access.may_know_of(source.bucket)
        raise
    check_source(call.headers, "x-amz-copy-source-if-", info.etag, info.modified_ms)
    return info


def _source_headers(info: ObjectInfo) -> dict[str, str]:
    return {"x-amz-copy-source-version-id": info.version_id} if info.versioned else {}


def _named_algorithm(headers: Mapping[str, str]) -> str | None:
    """What x-amz-checksum-algorithm asks for."""
    name = headers.get(checksums.ALGORITHM_HEADER)
    return checksums.algorithm_named(checksums.ALGORITHM_HEADER, name) if name else None


def _stored_algorithm(info: ObjectInfo) -> str | None:
    """The checksum that the source has, if any: its copy gets the same kind."""
    return next((each for each in checksums.ALGORITHMS if checksums.header_name(each) in info.headers), None)
