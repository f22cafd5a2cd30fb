"""Plain requests: those that come by the thousand (`OPERATIONS`, preflights), read and authenticated without parser.

Plain is a whole head of HTTP/1.1 or 1.0 in visible ASCII, with no header twice (but `X-Forwarded-For`) and none that
bears on body or connection, but for one word in `Connection`, and the length and the `Expect` of a PUT or POST: what
every parser reads alike. Nothing is refused here: whatever is not plain, or not in order, takes the way of all requests
(`gateway.app`), by the same functions.

Requests that one client has signed in one second often differ only in path, signature, ids of the call, range,
conditions, whom a proxy names, and the referer, in which Hadoop describes each call. All else, their *form*, is read
once. With the last four, and without the time of signing, it is their *gist*, which stays the same from second to
second. Writes also differ in what they say of their object: its length, digests, metadata and source are no part of a
form either. Nor is the *place* that a list or an upload is at.

Of Signature Version 2 only URLs are plain: boto3 and the AWS CLI make these unless they are told otherwise.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec
from aiohttp import HttpVersion10, HttpVersion11

from gateway.handlers.call import Manner
from gateway.handlers.callers import NOBODY, Caller, Callers
from gateway.s3 import checksums, encryption, sigv2
from gateway.s3.errors import S3Error
from gateway.s3.names import check_bucket_name, check_key
from gateway.s3.operations import Operation
from gateway.s3.owners import check_expected_owner
from gateway.s3.reads import check_stranger
from gateway.s3.router import route
from gateway.s3.sigv4 import (
    CLOUDFRONT_ID,
    TOKEN,
    TOKEN_IN_QUERY,
    Auth,
    Claim,
    anonymous,
    check_claim,
    check_time,
    is_anonymous,
    read_claim,
)
from gateway.s3.target import SIGNATURE, Query, Target, effective_headers, parse_target

OPERATIONS: Final = (
    Operation.GET_OBJECT, Operation.HEAD_OBJECT, Operation.PUT_OBJECT, Operation.DELETE_OBJECT, Operation.UPLOAD_PART,
    Operation.LIST_OBJECTS, Operation.LIST_OBJECTS_V2, Operation.LIST_OBJECT_VERSIONS, Operation.HEAD_BUCKET,
    Operation.GET_BUCKET_LOCATION, Operation.COPY_OBJECT, Operation.UPLOAD_PART_COPY, Operation.DELETE_OBJECTS,
    Operation.CREATE_MULTIPART_UPLOAD, Operation.COMPLETE_MULTIPART_UPLOAD, Operation.ABORT_MULTIPART_UPLOAD,
)  # fmt: skip
FORMS_MAX: Final = 1024  # some 3 KB each, 35 at most
# SDKs number their calls, and some sign the number; proxies, CDNs and tracers add their marks, browsers their
# cookies. Nobody reads one.
CALL_IDS: Final = (
    "amz-sdk-invocation-id", "x-request-id", "x-amzn-trace-id", "cf-ray", "x-real-ip", "traceparent", "tracestate",
    "baggage", "sentry-trace", "x-datadog-trace-id", "x-datadog-parent-id", "x-datadog-tags", CLOUDFRONT_ID, "cookie",
)  # fmt: skip

_WITH_BODY: Final = ("PUT", "POST")
_HASH: Final = "x-amz-content-sha256"
_PATH: Final = "/[!$->@-~]*"  # no space, '"', '#' or '?'
_QUERY: Final = re.compile(r"(?:\?[!$-~]*)?")
_PARTS: Final = re.compile(f"(GET|HEAD|PUT|POST|DELETE) ({_PATH})")
_PREFLIGHT: Final = re.compile(f"OPTIONS ({_PATH}{_QUERY.pattern}) ")
_FIELD: Final = "[0-9A-Za-z_-]+: [!-~][ -~]*|(?ai:accept-encoding): "  # the SDK for Ruby leaves that one empty
_FIELDS: Final = re.compile(rf"HTTP/(1\.[01])((?:\r\n(?:{_FIELD})){{1,64}})\r\n\r\n")
_LENGTH: Final = re.compile("[1-9][0-9]{0,17}")
# Headers whose values are *gaps* in a form. Of these it reads only length and hash: so they are gaps only where they
# are well-formed, and then one is to it as good as another.
_OF_ANY: Final = (
    *CALL_IDS, "range", "if-match", "if-none-match", "if-modified-since", "if-unmodified-since", "if-range",
    "x-forwarded-for", "referer",
)  # fmt: skip
_OF_WRITES: Final = (
    "content-md5", "x-amz-copy-source", "x-amz-meta-[0-9a-z_-]++", *map(checksums.header_name, checksums.ALGORITHMS),
    "x-amz-decoded-content-length", rf"content-length(?=: {_LENGTH.pattern}\r)", rf"{_HASH}(?=: [0-9a-f]{{64}}\r)",
)  # fmt: skip
_OWN, _OWN_OF_WRITES = (
    re.compile(rf"\r\n((?ai:{'|'.join(names)})): ([!-~]++(?: [!-~]++)*+)(?=\r)")
    for names in (_OF_ANY, _OF_ANY + _OF_WRITES)
)
_GAPS: Final = {"content-length": "1", _HASH: "0" * 64}  # what stands in them; else "-"
# Parameters whose values are gaps: of lists, and of uploads. No read of an object has one, so none is of a gist.
_PLACES, _PLACES_OF_WRITES = (
    re.compile(rf"((?:^\?|&)(?:{names})=)[!$%'-~]*")
    for names in ("prefix|continuation-token|start-after|marker|key-marker|version-id-marker", "uploadId|partNumber")
)
_FIELDS_MAX: Final = 40  # parameters and headers of a form that is kept: anybody can send many
_SIGNED: Final = "Signature="  # in a URL, and in an Authorization header
_SIGNATURE_CHARS: Final = 64
_OLD_SIGNATURE: Final = re.compile("(?:[0-9A-Za-z/=]|%2[BF]|%3D)*+")  # base64, as far as that is spelled plainly
# Parameters and headers that only authentication reads.
_OF_THE_MOMENT: Final = frozenset(
    ("X-Amz-Credential", "X-Amz-Date", "X-Amz-Expires", SIGNATURE, "Signature", "Expires")
)
_HEADERS_OF_THE_MOMENT: Final = frozenset(("authorization", "date", "x-amz-date"))
_NOT_PLAIN: Final = frozenset(("transfer-encoding", "upgrade", "proxy-connection", "sec-websocket-key1"))
_MANNERS: Final = {  # by version and `Connection`
    ("1.1", ""): Manner(HttpVersion11, stays=True),
    ("1.1", "keep-alive"): Manner(HttpVersion11, stays=True),
    ("1.1", "close"): Manner(HttpVersion11, stays=False),
    ("1.0", ""): Manner(HttpVersion10, stays=False),
    ("1.0", "keep-alive"): Manner(HttpVersion10, stays=True),
    ("1.0", "close"): Manner(HttpVersion10, stays=False),
}


class Reading(msgspec.Struct, frozen=True, gc=False):
    """A request that is authenticated and routed. Others may share its parts: nothing in it may change."""

    method: str
    target: Target
    headers: Mapping[str, str]  # with those that the URL carries
    auth: Auth
    caller: Caller
    operation: Operation
    manner: Manner
    gist: str = ""  # of a plain read


class Preflight(NamedTuple):
    """Others may share its headers: they must not change."""

    target: Target
    headers: Mapping[str, str]
    manner: Manner


class _Form(msgspec.Struct, frozen=True):
    query: Query
    headers: dict[str, str]  # as they came
    all_headers: dict[str, str]
    operations: dict[bool, Operation]  # as far as it was asked: whether the path names a key
    claim: Claim | sigv2.Claim | None  # None: not signed
    manner: Manner
    gist: str


class PlainRequests:
    """Of one process."""

    def __init__(self, callers: Callers, domain: str | None) -> None:
        self._callers = callers
        self._domain = domain
        self._forms: dict[tuple[str, ...], _Form] = {}

    def read(self, head: bytes, now: float) -> Reading | None:
        """`head`: begins where the last request ended, and is short. `now`: Unix seconds."""
        text = head.decode("latin-1")
        parts = _PARTS.match(text)
        if parts is None:
            return None
        try:
            return self._read(parts[1], parts[2], text[parts.end() :], now)
        except S3Error:
            return None

    def preflight(self, head: bytes) -> Preflight | None:
        """As `read`, of an OPTIONS: browsers sign none, whatever its URL says."""
        text = head.decode("latin-1")
        line = _PREFLIGHT.match(text)
        if line is None or (found := _shared_head("OPTIONS", text[line.end() :])) is None:
            return None
        headers, manner = found
        try:
            return Preflight(parse_target(line[1], headers["host"], self._domain), headers, manner)
        except S3Error:
            return None

    def _read(self, method: str, path: str, rest: str, now: float) -> Reading | None:
        common, own = _apart(rest, _OWN_OF_WRITES if method in _WITH_BODY else _OWN)
        name, signature = _named(method, common)
        known, query = self._forms.get(name), None
        if known is None:
            common, query = _without_places(common, _PLACES_OF_WRITES if method in _WITH_BODY else _PLACES)
        if query is not None:
            name, signature = _named(method, common)
            known = self._forms.get(name)
        form = known or _form(method, common, signature, now)
        if form is None:
            return None
        headers, claim = form.headers | own if own else form.headers, form.claim
        _, _, bucket, key, virtual_host, _ = parse_target(path, headers["host"], self._domain)
        if bucket is None:
            return None
        check_bucket_name(bucket)
        if key is not None:
            check_key(key)
        operation = form.operations.get(key is not None)
        if operation is None:
            operation = route(method, bucket, key, form.query, form.all_headers, signed=claim is not None)
            if operation not in OPERATIONS:
                return None
            form.operations[key is not None] = operation
        target = Target(path, query or form.query, bucket, key, virtual_host)
        if claim is None:
            auth, caller = anonymous(headers), NOBODY
        elif (found := self._callers.peek(claim.access_key, claim.token, now)) is None:
            return None
        elif isinstance(claim, Claim):
            check_time(claim, now)
            claim = msgspec.structs.replace(claim, signature=signature, payload=own.get(_HASH, claim.payload))
            auth, caller = check_claim(method, target, headers, claim, found.signing_secret, self._callers.keys), found
        else:
            claim = sigv2.read_claim(target, headers, now)._replace(signature=signature)  # it refuses some places
            auth, caller = sigv2.check_claim(method, target, headers, claim, found.signing_secret), found
        if known is None and len(form.query.pairs) + len(form.headers) <= _FIELDS_MAX:
            if len(self._forms) >= FORMS_MAX:
                self._forms.clear()
            self._forms[name] = form
        gist = form.gist
        if gist and own:  # a read
            own = {header: value for header, value in own.items() if header not in CALL_IDS}
            gist += repr(own) if own else ""
        headers = form.all_headers | own if own else form.all_headers
        return Reading(method, target, headers, auth, caller, operation, form.manner, gist)


def _named(method: str, common: str) -> tuple[tuple[str, ...], str]:
    """The name of its form, and what may be its signature."""
    before, signed, after = common.partition(_SIGNED)
    if before.endswith(("&", "?")) and (old := _OLD_SIGNATURE.match(after)):
        signature = old[0].replace("%2B", "+").replace("%2F", "/").replace("%3D", "=")
        return (method, before, signed, after[old.end() :]), signature
    return (method, before, signed, after[_SIGNATURE_CHARS:]), after[:_SIGNATURE_CHARS]


def _without_places(common: str, places: re.Pattern[str]) -> tuple[str, Query | None]:
    """And its query with them, if it has any. S3Error."""
    raw_query, space, fields = common.partition(" ")
    left, count = places.subn(lambda place: place[1], raw_query)
    return (left + space + fields, parse_target("/" + raw_query, "", None).query) if count else (common, None)


def _apart(rest: str, of_its_own: re.Pattern[str]) -> tuple[str, dict[str, str]]:
    """With gaps for what is its own; and that, by header."""
    pieces = of_its_own.split(rest)
    own: dict[str, str] = {}
    for at in range(1, len(pieces), 3):
        name = pieces[at].lower()
        own[name] = f"{own[name]},{pieces[at + 1]}" if name in own else pieces[at + 1]
        pieces[at], pieces[at + 1] = f"\r\n{pieces[at]}: ", _GAPS.get(name, "-")
    return "".join(pieces), own


def _form(method: str, rest: str, signature: str, now: float) -> _Form | None:
    """`rest`: all behind the path. `signature`: what was taken for that. S3Error."""
    raw_query, _, fields = rest.partition(" ")
    head = _head(method, fields)
    if head is None or not _QUERY.fullmatch(raw_query):
        return None
    headers, manner = head
    target = parse_target("/" + raw_query, "", None)
    query, all_headers = target.query, effective_headers(headers, target.query)
    if encryption.may_hold_key(all_headers):  # a form is kept for long
        return None
    if method not in _WITH_BODY and encryption.is_mentioned(all_headers):  # a ready answer would not refuse it
        return None
    if _HASH in headers and _HASH in query.headers:  # it is the URL's that is signed, and the header may be a gap
        return None
    claim: Claim | sigv2.Claim | None = None
    if is_anonymous(target, headers):
        if TOKEN in all_headers or TOKEN_IN_QUERY in query:
            return None
        check_stranger(query)
    elif not sigv2.is_signed(target, headers):
        claim = read_claim(target, headers, now)
    elif not (claim := sigv2.read_claim(target, headers, now)).presigned:
        return None
    if rest.count(_SIGNED) != (claim is not None) or (claim is not None and claim.signature != signature):
        return None
    if claim is not None and not headers.get("authorization") and not _is_signed_plainly(raw_query, target, claim):
        return None
    check_expected_owner(all_headers)
    access_key = claim.access_key if claim else None
    gist = _gist(method, manner, query, headers, access_key) if method in ("GET", "HEAD") else ""
    return _Form(query, headers, all_headers, {}, claim, manner, gist)


def _is_signed_plainly(raw_query: str, target: Target, claim: Claim | sigv2.Claim) -> bool:
    """What `_named` has cut out is the parameter itself, and no copy of one that is spelled otherwise."""
    name = SIGNATURE if isinstance(claim, Claim) else "Signature"
    count = [pair[0] for pair in target.query.pairs].count(name) + bool(target.signature)
    return count == 1 and f"&{name}=" in "&" + raw_query[1:]


def _gist(method: str, manner: Manner, query: Query, headers: Mapping[str, str], access_key: str | None) -> str:
    parameters = [pair for pair in query.pairs if pair[0] not in _OF_THE_MOMENT]
    fields = [pair for pair in headers.items() if pair[0] not in _HEADERS_OF_THE_MOMENT]
    return msgspec.json.encode((method, manner, access_key, parameters, fields)).decode()


def _head(method: str, fields: str) -> tuple[dict[str, str], Manner] | None:
    """`fields`: all behind the target and its space."""
    found = _FIELDS.fullmatch(fields)
    headers = _headers(method, found[2]) if found is not None else None
    if found is None or headers is None:
        return None
    manner = _MANNERS.get((found[1], headers.get("connection", "").lower()))
    if manner is None or (manner.version != HttpVersion11 and "expect" in headers):
        return None
    return headers, manner


_shared_head = lru_cache(maxsize=64)(_head)  # a page asks the same of each of its uploads


def _headers(method: str, block: str) -> dict[str, str] | None:
    lines = [line.partition(": ") for line in block[2:].split("\r\n")]
    headers = {name.lower(): value.rstrip() for name, _, value in lines}
    # HAProxy adds a line of its own to that of a proxy before it. As gaps they are joined by `_apart`.
    proxies = [(name.lower(), value) for name, _, value in lines].count(("x-forwarded-for", "-"))
    if len(headers) + max(0, proxies - 1) < len(lines) or "host" not in headers or not _NOT_PLAIN.isdisjoint(headers):
        return None
    if "expect" in headers and (method not in _WITH_BODY or headers["expect"].lower() != "100-continue"):
        return None
    length = headers.get("content-length", "0")
    return headers if length == "0" or (method in _WITH_BODY and _LENGTH.fullmatch(length)) else None
