"""RenameObject: another key in the same bucket, and no byte is moved."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from gateway.handlers.access import acl_of
from gateway.handlers.call import Call
from gateway.handlers.responses import empty
from gateway.s3 import acls, actions
from gateway.s3.conditions import check_source, write_condition
from gateway.s3.errors import S3Error
from gateway.s3.rename import SOURCE, client_token, rename_source
from objstore.engine.rekeying import renewed
from objstore.engine.types import ALWAYS, ObjectInfo, WriteCondition
from objstore.model.errors import NoSuchKey


async def rename_object(call: Call) -> web.StreamResponse:
    source = rename_source(call.headers, call.bucket)
    if source == call.key:
        raise S3Error("InvalidRequest", "The source and the destination of a rename are the same key.")
    condition, token = write_condition(call.headers), client_token(call.headers)
    try:
        info = await call.engine.head_object(call.bucket, source)
    except NoSuchKey:
        source_condition = ALWAYS  # the engine knows whether this request was done before
    else:
        await _check_what_comes_along(call, info)
        source_condition = _source_condition(call, info)
    await call.engine.rename_object(
        call.bucket,
        source,
        call.key,
        condition=condition,
        source_condition=source_condition,
        token=token,
        renew=partial(renewed, call.settings.encryption, call.bucket, call.settings.random),
    )
    return empty()


async def _check_what_comes_along(call: Call, info: ObjectInfo) -> None:
    """Tags and an ACL need leave under the new key. S3Error AccessDenied."""
    if info.tags:
        await call.access.check_tags_along(info.tags, call.bucket, info.key)
    if info.headers.get(acls.STORED) and acl_of(await call.engine.get_bucket(call.bucket, fresh=False)) is not None:
        await call.access.check(actions.of_object("PutObjectAcl", call.bucket, call.key))


def _source_condition(call: Call, info: ObjectInfo) -> WriteCondition:
    """What was looked at when the conditions were judged is what is renamed."""
    if not any(name.startswith(f"{SOURCE}-if-") for name in call.headers):
        return ALWAYS
    check_source(call.headers, f"{SOURCE}-if-", info.etag, info.modified_ms)
    return WriteCondition(if_match=info.etag)
