"""Where a multipart upload and its parts are kept, and how an upload ends. Pure; shared by engine and repair."""

from __future__ import annotations

import msgspec

from objstore.model.ids import BucketId
from objstore.model.manifest import BlobRef
from objstore.model.records import ListEntry, PartState, RegisterKey, Space, UploadState, encode, part_name, upload_name

ENDED = ("completed", "aborted")
# In the envelopes of a part whose commit says when its blob was born, and so is refused once that is given up (INV-7).
# Gateways of earlier releases do not say it.
REFUSABLE = "refusable"


def upload_key(bucket: BucketId, key: bytes, upload: bytes) -> RegisterKey:
    return RegisterKey(bucket, Space.UPLOAD, upload_name(key, upload))


def part_key(bucket: BucketId, upload: bytes, number: int) -> RegisterKey:
    return RegisterKey(bucket, Space.PART, part_name(upload, number))


def listing_of_part(part: PartState) -> bytes:
    return encode(ListEntry(part.size, part.etag, part.modified_ms))


def blobs_of_part(part: PartState) -> tuple[BlobRef, ...]:
    """Also those that were replaced: a Complete that is under way may have chosen them."""
    return (*part.blobs, *(old.blob for old in part.retired))


def ended_as(state: UploadState, becomes: str, now_ms: int) -> UploadState:
    """A completed one keeps the names of the blobs that were chosen: all others are garbage."""
    assert becomes in ENDED and state.status not in ENDED
    blobs = state.blobs if becomes == "completed" else ()
    return msgspec.structs.replace(state, status=becomes, blobs=blobs, ended_ms=now_ms)
