"""From the state of a key to what clients are told of one of its versions, or why there is none. Pure."""

from __future__ import annotations

from objstore.engine.keystate import (
    find,
    inline_piece,
    newest,
    shown_id,
)
from objstore.engine.types import ObjectInfo
from objstore.model.errors import (
    DeletedHere,
    IsDeleteMarker,
    NoSuchKey,
    NoSuchVersion,
)
from objstore.model.records import (
    KeyState,
    ObjectVersion,
)


def wanted_version(state: KeyState, bucket: str, key: str, version_id: str | None) -> ObjectVersion:
    """The newest version, or the one that is named."""
    if version_id is None:
        found = newest(state)
        if found is None:
            text = f"there is no object {key!r} in bucket {bucket!r}"
            raise DeletedHere(text, state.gone) if state.gone else NoSuchKey(text)
        if found.marker:
            raise IsDeleteMarker(f"the object {key!r} in bucket {bucket!r} was deleted", shown_id(found))
        return found
    found = find(state, version_id)
    if found is None:
        raise NoSuchVersion(f"the object {key!r} in bucket {bucket!r} has no version {version_id}")
    if found.marker:
        text = f"version {version_id} of {key!r} is a delete marker; it can only be deleted"
        raise IsDeleteMarker(text, version_id, named=True, modified_ms=found.modified_ms)
    return found


def info_in(
    state: KeyState, data: bytes, bucket: str, key: str, version_id: str | None, *, versioned: bool
) -> ObjectInfo:
    """`data`: of the register. Raises as `Objects.head`."""
    found = wanted_version(state, bucket, key, version_id)
    at, length = inline_piece(state, found)
    return info_of(bucket, key, found, data[at : at + length], latest=found is state.versions[0], versioned=versioned)


def info_of(
    bucket: str, key: str, version: ObjectVersion, data: bytes, *, latest: bool = True, versioned: bool = False
) -> ObjectInfo:
    return ObjectInfo(
        bucket,
        key,
        shown_id(version),
        version.size,
        version.etag,
        version.modified_ms,
        version.headers,
        version.parts,
        version.blobs,
        data,
        version.tags,
        version.lock,
        latest,
        versioned,
        version.sealed,
        version.part_checksums,
        version.version_id,
        version.borrowed,
    )
