"""Response bodies: one function per document, values in, bytes out.

Element names and their order are those of the Amazon S3 API reference. In lists every name is written as it is, or
URL-encoded when the client asks for it, or when a name has a character that XML cannot carry: the answer then says
EncodingType=url, so a client that looks can tell. Times are shown in whole seconds, like Last-Modified.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from email.utils import format_datetime
from functools import lru_cache
from itertools import chain, repeat
from typing import NamedTuple

from gateway.s3.acls import GROUPS, PRIVATE, Grants
from gateway.s3.checksums import ALGORITHMS, TYPE_HEADER, header_name
from gateway.s3.listing import (
    BucketsParams,
    ObjectsParams,
    PartsParams,
    UploadsParams,
    VersionsParams,
    encode_token,
)
from gateway.s3.owners import Owner
from gateway.s3.target import percent_encode, percent_encode_paths
from gateway.s3.xml import document, element, escape, escape_all, representable
from objstore.engine.types import BucketEntry, ObjectPage, PartPage, UploadPage, VersionEntry, VersionPage
from objstore.model.records import decode_entries

RUN = 128  # entries of a list that are decoded and written at a time
_STORAGE_CLASS = "<StorageClass>STANDARD</StorageClass>"
# Dates are put together from these and their day: a `datetime` for each key would be half the cost of a list.
_SECONDS = tuple(f"{second:02}" for second in range(60))
_MINUTES = tuple(f"{hour:02}:{minute:02}:" for hour in range(24) for minute in range(60))
_CHECKSUMS = tuple((header_name(algorithm), "Checksum" + algorithm.upper()) for algorithm in ALGORITHMS)
_XSI = "http://www.w3.org/2001/XMLSchema-instance"


class Deleted(NamedTuple):
    """version_id: as asked. marker_id: of the delete marker that was made, or that was itself deleted; else None."""

    key: str
    version_id: str | None = None
    marker_id: str | None = None


class DeleteFailure(NamedTuple):
    key: str
    code: str
    message: str
    version_id: str | None = None


def http_date(ms: int) -> str:
    """For the header Last-Modified: Fri, 24 May 2013 00:00:00 GMT."""
    return _http_date(ms // 1000)


@lru_cache(256)  # for now, and for what is asked for all the time
def _http_date(second: int) -> str:
    return f"{_http_day(second // 86400)}{_MINUTES[second // 60 % 1440]}{_SECONDS[second % 60]} GMT"


def iso_date(ms: int) -> str:
    """2013-05-24T00:00:00.000Z."""
    return _iso_second(ms // 1000)


def _iso_second(second: int) -> str:
    return f"{_iso_day(second // 86400)}{_MINUTES[second // 60 % 1440]}{_SECONDS[second % 60]}.000Z"


@lru_cache(4096)
def _http_day(day: int) -> str:
    return format_datetime(datetime.fromtimestamp(86400 * day, UTC))[:17]


@lru_cache(4096)
def _iso_day(day: int) -> str:
    return datetime.fromtimestamp(86400 * day, UTC).isoformat()[:11]


def list_buckets(buckets: Sequence[BucketEntry], token: str, params: BucketsParams, owner: Owner, region: str) -> bytes:
    where = element("BucketRegion", region)
    entries = [
        f"<Bucket><Name>{name}</Name><CreationDate>{iso_date(bucket.created_ms)}</CreationDate>{where}</Bucket>"
        for name, bucket in zip(escape_all([bucket.name for bucket in buckets]), buckets, strict=True)
    ]
    content = f"{_owner(owner)}<Buckets>{''.join(entries)}</Buckets>"
    if token:
        content += element("ContinuationToken", token)
    if params.prefix:
        content += element("Prefix", params.prefix)
    return document("ListAllMyBucketsResult", content)


def location(region: str) -> bytes:
    """us-east-1 is shown empty, as in AWS."""
    return document("LocationConstraint", "" if region == "us-east-1" else escape(region))


def versioning(status: str) -> bytes:
    """Never configured: no Status at all."""
    return document("VersioningConfiguration", element("Status", status) if status else "")


def acl(owner: Owner, grants: Grants = PRIVATE) -> bytes:
    listed = "".join(f"<Grant>{_grantee(owner, who)}{element('Permission', what)}</Grant>" for who, what in grants)
    return document("AccessControlPolicy", f"{_owner(owner)}<AccessControlList>{listed}</AccessControlList>")


def _grantee(owner: Owner, who: str) -> str:
    kind, inner = ("Group", element("URI", GROUPS[who])) if who in GROUPS else ("CanonicalUser", _identity(owner))
    return f'<Grantee xmlns:xsi="{_XSI}" xsi:type="{kind}">{inner}</Grantee>'


def list_objects(bucket: str, params: ObjectsParams, page: ObjectPage, owner: Owner) -> bytes:
    """Both versions."""
    shown = (params.prefix, params.delimiter, params.marker, params.start_after, page.next_after)
    names, url = _name_writer(params.url_encoding, shown, [b"".join(page.names).decode()], page.prefixes)
    head = element("Name", bucket) + names("Prefix", params.prefix)
    if params.version == 1:
        head += names("Marker", params.marker)
        if page.truncated and params.delimiter:  # without a delimiter clients go on from the last key
            head += names("NextMarker", page.next_after)
    else:
        head += _continuation(params, page, names)
    head += element("MaxKeys", params.limit)
    if params.delimiter:
        head += names("Delimiter", params.delimiter)
    head += _encoding(url) + element("IsTruncated", page.truncated)
    with_owner = _owner(owner) if params.version == 1 or params.fetch_owner else ""
    return document("ListBucketResult", head, *_contents(page, url, with_owner), _prefixes(page.prefixes, url))


def _contents(page: ObjectPage, url: bool, owner: str) -> Iterator[str]:
    """Column by column: no string is made for an entry, and nothing that many have in common is made for each.

    In runs, so that the objects of each take the places of those before. In a process that has run for a while free
    places lie all over its heap, and to reach ten thousand of them can take as long as all else that is done here."""
    begin, end = "<Contents><Key>", f"</Size>{owner}{_STORAGE_CLASS}</Contents>"
    for at in range(0, len(page.names), RUN):
        entries = decode_entries(page.listings[at : at + RUN])
        seconds, extras = [entry.modified_ms // 1000 for entry in entries], [entry.extra for entry in entries]
        dates = {one: f"</Key><LastModified>{_iso_second(one)}</LastModified><ETag>&quot;" for one in set(seconds)}
        kinds = {extra: f"&quot;</ETag>{_checksum_kind(extra)}<Size>" for extra in set(extras)}
        pieces = [end + begin] * (6 * len(entries) + 1)
        pieces[0], pieces[-1] = begin, end
        pieces[1::6] = _written(list(map(bytes.decode, page.names[at : at + RUN])), url)
        pieces[2::6] = map(dates.__getitem__, seconds)
        pieces[3::6] = escape_all([entry.etag for entry in entries])
        pieces[4::6] = map(kinds.__getitem__, extras)
        pieces[5::6] = [f"{entry.size}" for entry in entries]
        yield "".join(pieces)


def list_versions(bucket: str, params: VersionsParams, page: VersionPage, owner: Owner) -> bytes:
    shown = (params.prefix, params.delimiter, params.after_key, page.next_key)
    keys = [entry.key for entry in page.entries]
    names, url = _name_writer(params.url_encoding, shown, keys, page.prefixes)
    head = element("Name", bucket) + names("Prefix", params.prefix)
    head += names("KeyMarker", params.after_key) + element("VersionIdMarker", params.after_version)
    if page.truncated:
        head += names("NextKeyMarker", page.next_key)
        if page.next_version:
            head += element("NextVersionIdMarker", page.next_version)
    head += element("MaxKeys", params.limit)
    if params.delimiter:
        head += names("Delimiter", params.delimiter)
    head += _encoding(url) + element("IsTruncated", page.truncated)
    etags = escape_all([entry.etag for entry in page.entries])
    entries = map(_version, page.entries, _written(keys, url), etags, repeat(_owner(owner)))
    return document("ListVersionsResult", head, *entries, _prefixes(page.prefixes, url))


def _version(entry: VersionEntry, key: str, etag: str, owner: str) -> str:
    """The last three are markup already."""
    text = (
        f"<Key>{key}</Key><VersionId>{entry.version_id}</VersionId>"
        f"<IsLatest>{'true' if entry.latest else 'false'}</IsLatest>"
        f"<LastModified>{iso_date(entry.modified_ms)}</LastModified>"
    )
    if entry.marker:
        return f"<DeleteMarker>{text}{owner}</DeleteMarker>"
    text += f"<ETag>&quot;{etag}&quot;</ETag>{_checksum_kind(entry.extra)}<Size>{entry.size}</Size>"
    return f"<Version>{text}{owner}{_STORAGE_CLASS}</Version>"


@lru_cache(maxsize=64)
def _checksum_kind(extra: str) -> str:
    """Of "CRC64NVME FULL_OBJECT", as a list keeps it."""
    algorithm, _, kind = extra.partition(" ")
    text = element("ChecksumAlgorithm", algorithm) if algorithm else ""
    return text + (element("ChecksumType", kind) if kind else "")


def _continuation(params: ObjectsParams, page: ObjectPage, names: Callable[[str, str], str]) -> str:
    text = element("KeyCount", len(page.names) + len(page.prefixes))
    if params.token is not None:
        text += element("ContinuationToken", params.token)
    if page.truncated:
        text += element("NextContinuationToken", encode_token(page.next_after))
    if params.start_after:
        text += names("StartAfter", params.start_after)
    return text


def list_parts(bucket: str, key: str, params: PartsParams, page: PartPage, owner: Owner) -> bytes:
    names, url = _name_writer(params.url_encoding, (key,))
    head = element("Bucket", bucket) + names("Key", key) + element("UploadId", params.upload_id)
    head += _owner(owner, "Initiator") + _owner(owner) + _STORAGE_CLASS
    head += element("PartNumberMarker", params.after)
    if page.truncated:
        head += element("NextPartNumberMarker", page.next_after)
    head += element("MaxParts", params.limit) + _encoding(url) + element("IsTruncated", page.truncated)
    for name, header in (("ChecksumAlgorithm", "x-amz-checksum-algorithm"), ("ChecksumType", TYPE_HEADER)):
        if header in page.headers:
            head += element(name, page.headers[header])
    parts = [
        f"<Part><PartNumber>{part.number}</PartNumber><LastModified>{iso_date(part.modified_ms)}</LastModified>"
        f"<ETag>&quot;{etag}&quot;</ETag><Size>{part.size}</Size>{_checksums(part.headers, with_type=False)}</Part>"
        for part, etag in zip(page.parts, escape_all([part.etag for part in page.parts]), strict=True)
    ]
    return document("ListPartsResult", head, *parts)


def list_uploads(bucket: str, params: UploadsParams, page: UploadPage, owner: Owner) -> bytes:
    shown = (params.prefix, params.delimiter, params.after_key, page.next_key)
    keys = [upload.key for upload in page.uploads]
    names, url = _name_writer(params.url_encoding, shown, keys, page.prefixes)
    head = element("Bucket", bucket) + names("KeyMarker", params.after_key)
    head += element("UploadIdMarker", params.after_upload)
    if page.truncated:
        head += names("NextKeyMarker", page.next_key) + element("NextUploadIdMarker", page.next_upload)
    if params.delimiter:
        head += names("Delimiter", params.delimiter)
    head += names("Prefix", params.prefix) + _encoding(url)
    head += element("MaxUploads", params.limit) + element("IsTruncated", page.truncated)
    alike = _owner(owner, "Initiator") + _owner(owner) + _STORAGE_CLASS
    uploads = [
        f"<Upload><Key>{key}</Key><UploadId>{upload.upload_id}</UploadId>{alike}"
        f"<Initiated>{iso_date(upload.created_ms)}</Initiated></Upload>"
        for key, upload in zip(_written(keys, url), page.uploads, strict=True)
    ]
    return document("ListMultipartUploadsResult", head, *uploads, _prefixes(page.prefixes, url))


def create_multipart_upload(bucket: str, key: str, upload_id: str) -> bytes:
    content = element("Bucket", bucket) + element("Key", key) + element("UploadId", upload_id)
    return document("InitiateMultipartUploadResult", content)


def complete_multipart_upload(location: str, bucket: str, key: str, etag: str, checksums: Mapping[str, str]) -> bytes:
    """checksums: x-amz-checksum-* headers of the object."""
    content = element("Location", location) + element("Bucket", bucket) + element("Key", key)
    content += element("ETag", f'"{etag}"') + _checksums(checksums)
    return document("CompleteMultipartUploadResult", content)


def post_response(location: str, bucket: str, key: str, etag: str) -> bytes:
    """Of a browser upload that wants to know what it has made."""
    content = element("Location", location) + element("Bucket", bucket) + element("Key", key)
    return document("PostResponse", content + element("ETag", f'"{etag}"'), namespace=False)


def copy_object(etag: str, modified_ms: int, checksums: Mapping[str, str]) -> bytes:
    return document("CopyObjectResult", _copied(etag, modified_ms) + _checksums(checksums))


def copy_part(etag: str, modified_ms: int, checksums: Mapping[str, str]) -> bytes:
    return document("CopyPartResult", _copied(etag, modified_ms) + _checksums(checksums, with_type=False))


def _copied(etag: str, modified_ms: int) -> str:
    return element("ETag", f'"{etag}"') + element("LastModified", iso_date(modified_ms))


def delete_result(results: Sequence[Deleted | DeleteFailure], quiet: bool) -> bytes:
    """quiet: only the failures."""
    content = ""
    for result in results:
        version = element("VersionId", result.version_id) if result.version_id else ""
        if isinstance(result, DeleteFailure):
            failure = element("Code", result.code) + element("Message", result.message)
            content += f"<Error>{element('Key', result.key)}{version}{failure}</Error>"
        elif not quiet:
            if result.marker_id is not None:
                version += element("DeleteMarker", True) + element("DeleteMarkerVersionId", result.marker_id)
            content += f"<Deleted>{element('Key', result.key)}{version}</Deleted>"
    return document("DeleteResult", content)


def _name_writer(asked: bool, *groups: Iterable[str]) -> tuple[Callable[[str, str], str], bool]:
    """(how to write an element that holds a key or a part of one, whether that is URL-encoded)."""
    url = asked or not representable("".join(chain.from_iterable(groups)))
    if url:
        return lambda name, value: f"<{name}>{_in_url(value)}</{name}>", True
    return element, False


def _written(keys: list[str], url: bool) -> list[str]:
    """The text of their elements, all at once."""
    return percent_encode_paths(keys) if url else escape_all(keys)


def _in_url(name: str) -> str:
    return percent_encode(name, keep="/")


def _encoding(url: bool) -> str:
    return "<EncodingType>url</EncodingType>" if url else ""


def _prefixes(prefixes: list[str], url: bool) -> str:
    return "".join([f"<CommonPrefixes><Prefix>{one}</Prefix></CommonPrefixes>" for one in _written(prefixes, url)])


def _identity(owner: Owner) -> str:
    return element("ID", owner.id) + element("DisplayName", owner.name)


def _owner(owner: Owner, name: str = "Owner") -> str:
    return f"<{name}>{_identity(owner)}</{name}>"


def _checksums(headers: Mapping[str, str], *, with_type: bool = True) -> str:
    """ChecksumCRC32 and so on of x-amz-checksum-crc32."""
    text = "".join([element(name, headers[header]) for header, name in _CHECKSUMS if header in headers])
    if text and with_type and TYPE_HEADER in headers:
        text += element("ChecksumType", headers[TYPE_HEADER])
    return text
