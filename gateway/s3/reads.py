"""What GetObject and HeadObject say of an object: status, headers, and which of its bytes. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from gateway.s3 import locks, tags
from gateway.s3.answers import http_date
from gateway.s3.attributes import part_headers
from gateway.s3.conditions import Verdict, check_read, range_applies
from gateway.s3.errors import S3Error
from gateway.s3.metadata import CHECKSUM_PREFIX, overrides, shown_headers
from gateway.s3.ranges import Slice, parse_range, part_slice
from gateway.s3.target import Query
from objstore.engine.types import ObjectInfo
from objstore.model.records import NO_LOCK


def check_stranger(query: Query) -> None:
    """Of a read that nobody has signed. Else anybody could have a public object shown as a page of this site."""
    if overrides(query):
        raise S3Error("InvalidRequest", "Request specific response headers cannot be used for anonymous GET requests.")


def version_headers(info: ObjectInfo) -> dict[str, str]:
    """Which version it is, of a bucket that has any."""
    return {"x-amz-version-id": info.version_id} if info.versioned else {}


def describe(
    info: ObjectInfo, asked: Mapping[str, str], query: Query, expiration: Mapping[str, str]
) -> tuple[int, dict[str, str], Slice | None]:
    """Status, headers but those of encryption, and the bytes that are wanted; None: the client has them (304).

    `asked`: the headers of the request. S3Error PreconditionFailed, InvalidRange, InvalidRequest, InvalidArgument."""
    headers = {"ETag": f'"{info.etag}"', "Last-Modified": http_date(info.modified_ms)}
    if info.versioned:
        headers |= version_headers(info)
    verdict = check_read(asked, info.etag, info.modified_ms)
    if verdict is not Verdict.PROCEED:
        if verdict is Verdict.NOT_MODIFIED:
            shown = shown_headers(info.headers, asked, query)
            return 304, headers | {name: shown[name] for name in ("cache-control", "expires") if name in shown}, None
        raise S3Error("PreconditionFailed")
    headers["Accept-Ranges"] = "bytes"
    headers |= shown_headers(info.headers, asked, query)
    if info.tags:
        headers |= tags.count_header(info.tags)
    if info.lock != NO_LOCK:
        headers |= locks.shown_headers(info.lock)
    headers |= expiration
    wanted = _part(info, asked, query, headers) if "range" in asked or "partNumber" in query else None
    if wanted is None:
        return 200, headers, Slice(0, info.size, info.size)
    headers["Content-Range"] = wanted.content_range
    return 206, headers, wanted


def _part(info: ObjectInfo, asked: Mapping[str, str], query: Query, headers: dict[str, str]) -> Slice | None:
    """The part of the object asked for; None for all of it. Adapts `headers` to a partial answer."""
    number = query.get("partNumber")
    if number is not None:
        if "range" in asked:
            raise S3Error("InvalidRequest", "Cannot specify both Range header and partNumber query parameter")
        wanted: Slice | None = part_slice(number, info.size, info.parts)
        if info.parts:
            headers["x-amz-mp-parts-count"] = str(len(info.parts))
        if info.size == 0:
            return None  # nothing that Content-Range could name
    else:
        applies = range_applies(asked, info.etag, info.modified_ms)
        wanted = parse_range(asked.get("range"), info.size) if applies else None
    of_whole = [name for name in headers if name.startswith(CHECKSUM_PREFIX)]
    if wanted is not None and wanted.length < info.size:
        for name in of_whole:
            del headers[name]
    if number is not None and of_whole:
        headers |= part_headers(info, int(number))
    return wanted
