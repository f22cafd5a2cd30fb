"""GetObjectAttributes."""

from __future__ import annotations

from aiohttp import web

from gateway.handlers.call import Call
from gateway.handlers.encryption import sealing_of, shown
from gateway.handlers.responses import xml
from gateway.s3 import answers, attributes
from gateway.s3.reads import version_headers


async def get_attributes(call: Call) -> web.StreamResponse:
    wanted = attributes.wanted(call.headers)
    info = await call.access.look_up(call.bucket, call.key, call.version_id)
    sealing = sealing_of(call, info)
    headers = {"Last-Modified": answers.http_date(info.modified_ms), **version_headers(info), **shown(call, sealing)}
    return xml(attributes.document(info, wanted), headers)
