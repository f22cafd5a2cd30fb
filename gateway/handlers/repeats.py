"""Signed URLs that are fetched again and again: what such a request says is read, and its signature verified, once.

The same bytes say the same. Everything else is found out each time: whether the URL is still valid, who stands behind
the key and what they may do, and what the answer is made of.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping

import msgspec
from aiohttp import web

from gateway.handlers.callers import Caller, secret_of
from gateway.port import IdentityStore
from gateway.s3.cors import ORIGIN
from gateway.s3.encryption import CUSTOMER_HEADERS
from gateway.s3.operations import Operation
from gateway.s3.sigv4 import Auth, check_time
from gateway.s3.target import Target
from objstore.model.turnover import Turnover

REQUESTS_MAX = 8192  # some 2 KB each
BYTES_MAX = 4096  # of a path and headers; who signs longer ones sees them read each time
_METHODS = frozenset(("GET", "HEAD"))
_APART = frozenset((ORIGIN, "expect", *CUSTOMER_HEADERS.split()))  # answered not for the request alone; secrets


class Reading(msgspec.Struct, frozen=True):
    """A request that is signed, and for what. All that say the same share it: nothing in it may change."""

    target: Target
    headers: Mapping[str, str]  # with those that the URL carries
    auth: Auth
    operation: Operation


class _Known(msgspec.Struct, frozen=True):
    reading: Reading
    secret: str


class Repeats:
    """Of one process."""

    def __init__(self) -> None:
        self._known: OrderedDict[tuple[object, ...], _Known] = OrderedDict()
        self._turnover = Turnover()

    async def find(
        self, request: web.BaseRequest, root: Mapping[str, str], identities: IdentityStore | None, now: float
    ) -> tuple[Reading, Caller] | None:
        """What was read when the same came before, and who asks now. None: it did not, or the key has another secret.
        S3Error: the URL is no longer valid."""
        known = self._known.get(_name(request))
        if known is None:
            return None
        auth = known.reading.auth
        check_time(auth, now)
        secret, caller = await secret_of(auth.access_key, None, root, identities, now)
        return (known.reading, caller) if secret == known.secret else None

    def keep(self, request: web.BaseRequest, reading: Reading, caller: Caller) -> None:
        """If it is a URL that was signed with a permanent key."""
        if request.method not in _METHODS or reading.auth.expires_s is None or not may_repeat(reading, caller):
            return
        if len(request.raw_path) + sum(len(name) + len(value) for name, value in request.raw_headers) > BYTES_MAX:
            return
        if len(self._known) >= REQUESTS_MAX:
            if not self._turnover.admits():
                return
            self._known.popitem(last=False)
        self._known[_name(request)] = _Known(reading, caller.secret)


def may_repeat(reading: Reading, caller: Caller) -> bool:
    """Whether anything may be kept of it: it is of no session, and holds no secret."""
    return caller.session is None and _APART.isdisjoint(reading.headers)


def _name(request: web.BaseRequest) -> tuple[object, ...]:
    """All that it says."""
    return request.method, request.raw_path, request.raw_headers
