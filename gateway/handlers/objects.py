"""PutObject, GetObject, HeadObject, DeleteObject, DeleteObjects."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TypeAlias

from aiohttp import web

from gateway.handlers.acls import acl_for_write
from gateway.handlers.append import append_object
from gateway.handlers.bodies import pass_over, read_document, upload
from gateway.handlers.call import Call
from gateway.handlers.downloads import stream
from gateway.handlers.encryption import sealing_for_write, sealing_of, shown
from gateway.handlers.lifecycle import expiration_headers
from gateway.handlers.locks import lock_for_write
from gateway.handlers.responses import Whole, as_s3_error, empty, xml
from gateway.s3 import actions, answers, locks, tags
from gateway.s3.append import OFFSET_HEADER
from gateway.s3.bodies import DeleteEntry, parse_delete
from gateway.s3.checksums import declared
from gateway.s3.conditions import (
    delete_condition,
    entry_condition,
    write_condition,
)
from gateway.s3.errors import S3Error
from gateway.s3.metadata import checksum_headers, stored_headers
from gateway.s3.names import check_key
from gateway.s3.payload import Payload
from gateway.s3.reads import check_stranger, describe, version_headers
from gateway.s3.router import check_version_id
from objstore.engine.admission import Ticket
from objstore.engine.tasks import apart
from objstore.engine.types import Deleted
from objstore.model.errors import InvalidWriteOffset, NoSuchKey, ObjstoreError, PreconditionFailed
from objstore.model.records import NO_LOCK

_Result: TypeAlias = answers.Deleted | answers.DeleteFailure


def written_headers(etag: str, stored: Mapping[str, str]) -> dict[str, str]:
    """What a PUT answers: the ETag and the checksum that was verified and stored."""
    return {"ETag": f'"{etag}"', **checksum_headers(stored)}


async def put_object(call: Call) -> web.StreamResponse:
    try:
        return await (append_object if OFFSET_HEADER in call.headers else _put)(call)
    except (PreconditionFailed, NoSuchKey, InvalidWriteOffset):  # no mistakes: clients go on by what they are told
        await pass_over(call)
        raise


async def _put(call: Call) -> web.StreamResponse:
    headers = stored_headers(call.headers) | await acl_for_write(call)
    condition = write_condition(call.headers)
    payload = Payload(call.headers, call.auth, default_algorithm=call.settings.default_checksum)
    sealing = await sealing_for_write(call)
    info = await call.engine.put_object(
        call.bucket,
        call.key,
        upload(call, payload),
        payload.length,
        headers,
        condition=condition,
        content_md5=payload.content_md5,
        finish=payload.finish,
        tags=tags.from_header(call.headers),
        lock=await lock_for_write(call),
        sealing=sealing,
        came_at=call.trace.started,
    )
    answer = {**written_headers(info.etag, info.headers), **version_headers(info), **shown(call, sealing)}
    answer |= await expiration_headers(call, info)
    return empty(headers=answer)


async def get_object(call: Call) -> web.StreamResponse:
    """GET and HEAD: the same headers; only the body is missing from the latter."""
    if call.access.caller.principal is None:
        check_stranger(call.target.query)
    info = await call.access.look_up(call.bucket, call.key, call.version_id)
    sealing = sealing_of(call, info)
    status, headers, wanted = describe(info, call.headers, call.target.query, await expiration_headers(call, info))
    if sealing is not None:
        headers |= shown(call, sealing)
    if info.lock != NO_LOCK:
        await _hide_lock(call, headers)
    if wanted is None:
        return empty(status, headers)
    if call.trace.method == "HEAD":
        return Whole(status, headers, length=wanted.length)
    if sealing is None and len(info.data) == info.size:  # it came along
        return Whole(status, headers, info.data[wanted.offset : wanted.offset + wanted.length])
    body = call.engine.read(info, wanted.offset, wanted.length, sealing)
    return await stream(call, status, headers, body, wanted.length)


async def _hide_lock(call: Call, headers: dict[str, str]) -> None:
    """From who may not ask for it."""
    for action, names in locks.SHOWN_TO.items():
        decision, _ = await call.access.decide(actions.of_object(action, call.bucket, call.key, call.version_id))
        for name in () if decision.allowed else names:
            headers.pop(name, None)


async def delete_object(call: Call) -> web.StreamResponse:
    version_id = call.version_id
    did = await call.engine.delete_object(
        call.bucket,
        call.key,
        version_id,
        condition=delete_condition(call.headers),
        bypass=locks.bypasses(call.headers),
        came_at=call.trace.started,
    )
    headers = {}
    if did.marker or version_id is not None:
        headers["x-amz-version-id"] = did.version_id or version_id or ""
    if did.marker or did.was_marker:
        headers["x-amz-delete-marker"] = "true"
    return empty(204, headers)


async def delete_objects(call: Call) -> web.StreamResponse:
    if not _names_a_digest(call.headers):
        text = "Missing required header for this request: Content-MD5 OR x-amz-checksum-*"
        raise S3Error("InvalidRequest", text)
    await call.access.check_deletes(call.bucket)
    document = await read_document(call)
    await call.engine.get_bucket(call.bucket)
    with call.engine.admission.to_delete(len(document)) as ticket:
        await ticket.take()
        wanted = parse_delete(document)
        results = await apart(_delete_all(call, wanted.entries, ticket))
    return xml(answers.delete_result(results, wanted.quiet))


async def _delete_all(call: Call, entries: Sequence[DeleteEntry], ticket: Ticket) -> list[_Result]:
    """Versions of one key go together, or else one after the other: all are in one register, and many changes of it at
    once would only be in each other's way."""
    by_key: dict[str, list[int]] = {}
    for place, entry in enumerate(entries):
        by_key.setdefault(entry.key, []).append(place)
    ticket.lighten(len(by_key))
    left, began = iter(by_key.values()), call.settings.clock.monotonic()
    results: dict[int, _Result] = {}

    async def work() -> None:
        for places in left:
            together = await _purge(call, [entries[place] for place in places], began) if len(places) > 1 else {}
            for place in places:
                results[place] = together.get(entries[place]) or await _delete_one(call, entries[place], began)
                if isinstance(results[place], answers.Deleted):
                    ticket.note_progress()
                await asyncio.sleep(0)  # a key that never was takes no waiting

    async with asyncio.TaskGroup() as group:
        for _ in range(ticket.weight):
            group.create_task(work())
    return [results[place] for place in range(len(entries))]


def _names_a_digest(headers: Mapping[str, str]) -> bool:
    return "content-md5" in headers or "x-amz-trailer" in headers or declared(headers) is not None


async def _check_delete(call: Call, entry: DeleteEntry) -> None:
    """Each key of a DeleteObjects is decided alone. S3Error: AccessDenied, or that it cannot be."""
    check_key(entry.key)
    check_version_id(entry.version_id)
    need = actions.of_object("DeleteObject", call.bucket, entry.key, entry.version_id)
    await call.access.check(need)
    if locks.bypasses(call.headers):
        bypass = actions.of_object("BypassGovernanceRetention", call.bucket, entry.key, entry.version_id)
        await call.access.check(bypass)


async def _purge(call: Call, entries: Sequence[DeleteEntry], began: float) -> dict[DeleteEntry, _Result]:
    """Of those entries of one key that need no change of their own; empty where their order may matter."""
    key = entries[0].key
    if any(entry.version_id is None or entry != DeleteEntry(key, entry.version_id) for entry in entries):
        return {}
    allowed: dict[str, DeleteEntry] = {}
    for entry in entries:
        with suppress(S3Error, ObjstoreError):  # `_delete_one` says why
            await _check_delete(call, entry)
            allowed[entry.version_id or ""] = entry
        await asyncio.sleep(0)  # a policy that asks for tags has all versions searched, without any waiting
    if not allowed:
        return {}
    try:
        bypass = locks.bypasses(call.headers)
        done = await call.engine.purge_versions(call.bucket, key, list(allowed), bypass=bypass, came_at=began)
    except ObjstoreError as error:
        mapped = as_s3_error(error, call.trace)
        return {entry: _failure(entry, mapped) for entry in allowed.values()}
    return {allowed[id]: _deleted(allowed[id], did) for id, did in done.items()}


async def _delete_one(call: Call, entry: DeleteEntry, began: float) -> _Result:
    try:
        await _check_delete(call, entry)
        condition = entry_condition(entry.etag, entry.size, entry.modified)
        bypass = locks.bypasses(call.headers)
        did = await call.engine.delete_object(
            call.bucket, entry.key, entry.version_id, condition=condition, bypass=bypass, came_at=began
        )
    except (S3Error, ObjstoreError) as error:
        return _failure(entry, as_s3_error(error, call.trace))
    return _deleted(entry, did)


def _failure(entry: DeleteEntry, error: S3Error) -> answers.DeleteFailure:
    return answers.DeleteFailure(entry.key, error.code, error.message, entry.version_id)


def _deleted(entry: DeleteEntry, did: Deleted) -> answers.Deleted:
    marker_id = did.version_id if did.marker or did.was_marker else None
    return answers.Deleted(entry.key, entry.version_id, marker_id)
