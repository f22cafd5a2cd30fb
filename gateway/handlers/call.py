"""One request on its way through the gateway: what is known of it, and what has become of it so far."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

import msgspec
from aiohttp import HttpVersion, HttpVersion11, web

from gateway.coming import PlainBody
from gateway.handlers.access import Access
from gateway.handlers.callers import Client
from gateway.places import TRANSFER_BYTES_MIN, Places
from gateway.port import Engine
from gateway.s3.operations import Operation
from gateway.s3.sigv4 import Auth
from gateway.s3.target import Target
from gateway.settings import GatewaySettings
from objstore.model.context import Mark


class Manner(NamedTuple):
    """How a request wants to be answered."""

    version: HttpVersion = HttpVersion11
    stays: bool = True  # its connection

    def line(self, status: int, reason: str) -> str:
        return f"HTTP/{self.version[0]}.{self.version[1]} {status} {reason}"

    @property
    def connection(self) -> str:
        """That header of the answer. Empty: it is what this version does anyway."""
        return "" if self.stays == (self.version >= HttpVersion11) else "keep-alive" if self.stays else "close"


class Trace(msgspec.Struct):
    """What error handling and the access log need; filled in as the request proceeds."""

    request_id: str  # 16 hex digits, upper case
    client: Client
    method: str
    path: str  # see `responses.shown_path`
    mark: Mark  # for what works for this request; its principal is who has signed it
    started: float  # monotonic seconds
    is_last: Callable[[], bool]  # asked when headers leave: whether this connection is to take no other request
    first_byte: float = 0.0  # when headers left, in monotonic seconds
    awaits_continue: bool = False  # the client holds its body back until it is told to go on
    operation: str = ""
    error: str = ""  # S3 code
    cors: Mapping[str, str] | None = None  # headers for a browser, on whatever is answered
    bytes_in: int = 0
    stream: web.StreamResponse | None = None  # a response whose headers have left: no other can follow


class Call(msgspec.Struct):
    """An authenticated, routed request."""

    engine: Engine
    settings: GatewaySettings
    connection: web.RequestHandler
    source: web.BaseRequest | PlainBody  # as it was parsed; of one that needs no parser, its body
    trace: Trace
    target: Target
    headers: Mapping[str, str]  # lower-case names
    auth: Auth
    operation: Operation
    access: Access
    manner: Manner
    places: Places

    def begin_transfer(self, length: int) -> None:
        """It is allowed, and a body of so many bytes begins to come or go."""
        if length >= TRANSFER_BYTES_MIN:
            self.places.as_transfer(self.connection, is_signed=self.access.caller.principal is not None)

    @property
    def request(self) -> web.BaseRequest:
        assert not isinstance(self.source, PlainBody), "handlers of `plain.OPERATIONS` do without"
        return self.source

    @property
    def bucket(self) -> str:
        assert self.target.bucket is not None, "the router lets no operation on a bucket pass without its name"
        return self.target.bucket

    @property
    def key(self) -> str:
        assert self.target.key is not None, "the router lets no operation on an object pass without its key"
        return self.target.key

    @property
    def version_id(self) -> str | None:
        return self.target.query.get("versionId")

    @property
    def upload_id(self) -> str:
        return self.target.query.get("uploadId") or ""
