"""AWS Signature Version 4 (AWS4-HMAC-SHA256), verified: Authorization header and presigned query.

Source: AWS, "Authenticating Requests (AWS Signature Version 4)", Amazon S3 API reference. As S3 does it: the path is
decoded and encoded once and never normalised, any region is accepted as long as the scope is consistent, and every
x-amz-* header must be signed, because an unsigned one is how a presigned URL is turned into another request.
Signatures of chunks and trailers go on from the result, in `chunked`. A refusal says what did not fit
(`signature_faults`); what may be told is only what the client sent or could compute itself.
"""

from __future__ import annotations

import hashlib
import re
from collections import OrderedDict
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from enum import Enum
from functools import lru_cache
from typing import NamedTuple

import msgspec

from gateway.s3.canonical import ALGORITHM, Canonical, canonical_text, signed_by, signing_key, string_to_sign
from gateway.s3.errors import S3Error
from gateway.s3.signature_faults import NOT_SEARCHED, Signature, explain
from gateway.s3.target import ALGORITHM_PARAMETER, FIELDS_MAX, SIGNATURE, Target, canonical_path

SKEW_S = 15 * 60
EXPIRES_MAX_S = 7 * 24 * 3600
EMPTY_SHA256 = hashlib.sha256(b"").hexdigest()

_AUTHORIZATION = re.compile(r"AWS4-HMAC-SHA256\s+(?P<fields>.+)")
_OLD_AUTHORIZATION = re.compile("AWS [^: ]+:[^ ]+")  # Signature Version 2
_DATE = re.compile(r"[0-9]{8}T[0-9]{6}Z", re.ASCII)
_HEX_SHA256 = re.compile(r"[0-9a-fA-F]{64}", re.ASCII)
DATE_FORMAT = "%Y%m%dT%H%M%SZ"
_OF_PRESIGNED = (
    ALGORITHM_PARAMETER,
    "X-Amz-Credential",
    "X-Amz-SignedHeaders",
    SIGNATURE,
    "X-Amz-Date",
    "X-Amz-Expires",
)
_OF_SIGNED_URLS = frozenset((ALGORITHM_PARAMETER, SIGNATURE, "X-Amz-Credential", "AWSAccessKeyId"))
_MEMO_CHARS_MAX = 1024  # of an Authorization header
CLOUDFRONT_ID = "x-amz-cf-id"  # added on the way, after most clients have signed; nobody reads it
TOKEN = "x-amz-security-token"
_CONTENT_SHA256 = "x-amz-content-sha256"
TOKEN_IN_QUERY = "X-Amz-Security-Token"


class PayloadMode(Enum):
    """What x-amz-content-sha256 says of the body."""

    HASHED = "hex sha256"
    UNSIGNED = "UNSIGNED-PAYLOAD"
    SIGNED_CHUNKS = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
    SIGNED_CHUNKS_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
    UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"

    @property
    def chunked(self) -> bool:
        return self not in (PayloadMode.HASHED, PayloadMode.UNSIGNED)

    @property
    def signed(self) -> bool:
        """Whether each chunk carries a signature."""
        return self in (PayloadMode.SIGNED_CHUNKS, PayloadMode.SIGNED_CHUNKS_TRAILER)

    @property
    def trailer(self) -> bool:
        return self in (PayloadMode.SIGNED_CHUNKS_TRAILER, PayloadMode.UNSIGNED_TRAILER)


_UNSIGNED = PayloadMode.UNSIGNED.value
_MODES = {mode.value: mode for mode in PayloadMode if mode is not PayloadMode.HASHED}


class Auth(msgspec.Struct, frozen=True):
    """A verified request: who, and what the body must still prove."""

    access_key: str
    mode: PayloadMode
    payload_sha256: str  # as it came, in any case, when HASHED; else ""
    date: str  # 20130524T000000Z
    scope: str  # 20130524/us-east-1/s3/aws4_request
    signature: str  # the seed of chunk signatures
    signing_key: bytes
    presigned: bool = False
    expires_s: int | None = None  # after `date`; set: a presigned URL of this version
    of_form: bool = False
    ends_at: int | None = None  # Unix seconds; set: a presigned URL of the older version

    def __repr__(self) -> str:
        return f"<{self.access_key} {self.scope}>"  # never the key


class SigningKeys:
    """Derived keys of (secret, credential), the most recent `limit` of them. One per process."""

    def __init__(self, limit: int = 64) -> None:
        self._limit = limit
        self._keys: OrderedDict[tuple[str, ...], bytes] = OrderedDict()

    def derive(self, secret: str, date: str, region: str, service: str = "s3") -> bytes:
        name = (secret, date, region, service)
        if (key := self._keys.get(name)) is not None:
            self._keys.move_to_end(name)
            return key
        key = signing_key(secret, date, region, service)
        self._keys[name] = key
        if len(self._keys) > self._limit:
            self._keys.popitem(last=False)
        return key


class Service(NamedTuple):
    """What a request must be signed for."""

    name: str
    content_sha256: str = ""  # of the body, where the service finds it out itself; "": the request says it


S3 = Service("s3")


class Credential(NamedTuple):
    """access-key/20130524/us-east-1/s3/aws4_request."""

    access_key: str
    date: str
    region: str
    service: str = "s3"

    @property
    def scope(self) -> str:
        return f"{self.date}/{self.region}/{self.service}/aws4_request"


class Claim(msgspec.Struct, frozen=True):
    """What a request says of its own signature, before anything of it is believed."""

    credential: Credential
    signed_headers: tuple[str, ...]
    signature: str
    date: str
    payload: str  # of x-amz-content-sha256, as signed
    expires_s: int | None = None  # set: presigned
    token: str | None = None  # of a session, whose access key it is then

    @property
    def access_key(self) -> str:
        return self.credential.access_key


def verify(
    method: str,
    target: Target,
    headers: Mapping[str, str],
    *,
    secret_of: Callable[[str], str | None],
    keys: SigningKeys,
    now: float,
) -> Auth:
    """Of a permanent key. `secret_of(access_key)`: the secret, or None for an unknown key. `now`: Unix seconds.

    S3Error. `headers` as they came (`collect_headers`), without what a presigned URL carries as parameters.
    """
    claim = read_claim(target, headers, now)
    if claim.token is not None:  # the secret of a session stands in its token
        raise S3Error("InvalidToken")
    return check_claim(method, target, headers, claim, secret_of(claim.credential.access_key), keys, lambda: True)


def is_anonymous(target: Target, headers: Mapping[str, str]) -> bool:
    """Nothing in the request wants to be a signature."""
    return not headers.get("authorization") and _OF_SIGNED_URLS.isdisjoint(target.query.names)


def anonymous(headers: Mapping[str, str]) -> Auth:
    """Of a request without a signature: what its body must prove all the same. S3Error."""
    mode = payload_mode(headers.get(_CONTENT_SHA256, PayloadMode.UNSIGNED.value))
    if mode.signed:
        raise S3Error("AccessDenied", "Chunks are signed, but the request is not.")
    payload = headers[_CONTENT_SHA256] if mode is PayloadMode.HASHED else ""
    return Auth("", mode, payload, "", "", "", b"")


def read_claim(target: Target, headers: Mapping[str, str], now: float, service: Service = S3) -> Claim:
    """What the request says of its signature, as far as it can be judged without a secret. S3Error."""
    claim = _claim(target, headers, service)
    check_time(claim, now)
    _check_signed_headers(claim, headers)
    payload_mode(claim.payload, strict=claim.expires_s is None)
    return claim


def check_claim(
    method: str, target: Target, headers: Mapping[str, str], claim: Claim, secret: str | None, keys: SigningKeys,
    may_search: Callable[[], bool] | None = None,
) -> Auth:  # fmt: skip
    """`secret` None: the access key is not known. `may_search`: for the cause of a mismatch; None: nobody is told."""
    if secret is None:
        raise S3Error("InvalidAccessKeyId", extra={"AWSAccessKeyId": claim.credential.access_key})
    mode = _MODES.get(claim.payload, PayloadMode.HASHED)
    key = keys.derive(secret, claim.credential.date, claim.credential.region, claim.credential.service)
    path = canonical_path(target.path)
    canonical = canonical_text(method, path, target.query.canonical, headers, claim.signed_headers, claim.payload)
    scope = claim.credential.scope
    to_sign = string_to_sign(claim.date, scope, canonical)
    if not signed_by(key, to_sign, claim.signature):
        if may_search is None:
            raise S3Error("SignatureDoesNotMatch")
        query = tuple(pair for pair in target.query.pairs if pair[0] != SIGNATURE)
        request = Canonical(method, path, query, headers, claim.signed_headers, claim.payload)
        raise _mismatch(claim, request, to_sign, secret, target.path, may_search())
    return Auth(
        claim.credential.access_key,
        mode,
        claim.payload if mode is PayloadMode.HASHED else "",
        claim.date,
        scope,
        claim.signature,
        key,
        claim.expires_s is not None,
        claim.expires_s,
    )


def _claim(target: Target, headers: Mapping[str, str], service: Service) -> Claim:
    header = headers.get("authorization") or None  # an empty one says nothing, as for AWS
    in_query = ALGORITHM_PARAMETER in target.query or SIGNATURE in target.query
    if header is not None and in_query:
        raise S3Error("InvalidArgument", "Only one auth mechanism allowed: the Authorization header or the query.")
    if in_query:
        return _claim_of_query(target, headers, service)
    if header is None:
        raise S3Error("AccessDenied", "Anonymous access is not allowed: the request has no signature.")
    return _claim_of_header(header, headers, service)


def old_signature() -> S3Error:
    """S3 clients with a fallback look for this code and these words; they compare the whole message."""
    message = "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256."
    return S3Error("InvalidRequest", message)


def _claim_of_header(header: str, headers: Mapping[str, str], service: Service) -> Claim:
    common, _, signature = header.rpartition("Signature=")
    if signature.isalnum() and common.endswith((",", ", ")) and len(common) <= _MEMO_CHARS_MAX:
        fields = _memo_fields(common)  # all but the signature is the same for many requests
    else:
        fields, signature = _fields(header), ""
    if fields is None:
        if _OLD_AUTHORIZATION.fullmatch(header):
            raise old_signature()
        if header.startswith("AWS4-ECDSA-P256-SHA256"):
            text = "Signature Version 4A (AWS4-ECDSA-P256-SHA256) is not supported; sign with AWS4-HMAC-SHA256."
            raise S3Error("NotImplemented", text)
        raise S3Error(
            "InvalidArgument",
            "Unsupported Authorization Type",
            extra={"ArgumentName": "Authorization", "ArgumentValue": header},
        )
    code = "AuthorizationHeaderMalformed"
    credential, names = _field(code, fields, "Credential"), _field(code, fields, "SignedHeaders")
    signature = signature or _field(code, fields, "Signature")
    payload = service.content_sha256 or headers.get(_CONTENT_SHA256)
    if payload is None:
        raise S3Error("InvalidRequest", "Missing required header for this request: x-amz-content-sha256")
    date = _header_date(headers)
    read = read_credential(code, credential, date, service.name)
    return Claim(read, _names(code, names), signature.lower(), date, payload, token=headers.get(TOKEN) or None)


def _fields(header: str) -> Mapping[str, str] | None:
    """Of an Authorization header; None: of another kind."""
    found = _AUTHORIZATION.fullmatch(header.strip())
    return dict(part.strip().partition("=")[::2] for part in found["fields"].split(",")) if found else None


_memo_fields = lru_cache(maxsize=256)(_fields)


def _claim_of_query(target: Target, headers: Mapping[str, str], service: Service) -> Claim:
    said = target.query.get
    signature, date = target.signature or said(SIGNATURE) or "", said("X-Amz-Date") or ""
    read, names, expires_s = _signer(
        service.name,
        said(ALGORITHM_PARAMETER) or "",
        said("X-Amz-Credential") or "",
        said("X-Amz-SignedHeaders") or "",
        bool(signature),
        date,
        said("X-Amz-Expires") or "",
    )
    payload = service.content_sha256 or said("X-Amz-Content-Sha256") or headers.get(_CONTENT_SHA256)
    token = said(TOKEN_IN_QUERY) or headers.get(TOKEN) or None
    return Claim(read, names, signature.lower(), date, payload or _UNSIGNED, expires_s, token)


@lru_cache(maxsize=256)
def _signer(
    service: str, algorithm: str, credential: str, names: str, signed: bool, date: str, expires: str
) -> tuple[Credential, tuple[str, ...], int]:
    """Credential, signed headers and seconds of a presigned URL, which many have in common. S3Error."""
    code = "AuthorizationQueryParametersError"
    for name, found in zip(_OF_PRESIGNED, (algorithm, credential, names, signed, date, expires), strict=True):
        if not found:
            raise _missing(code, name)
    if algorithm != ALGORITHM:
        raise S3Error(code, f"X-Amz-Algorithm only supports {ALGORITHM}, not {algorithm}.")
    if not _DATE.fullmatch(date):
        raise S3Error(code, "X-Amz-Date must be in the ISO 8601 basic format 20130524T000000Z.")
    if not (expires.isascii() and expires.isdigit() and len(expires) <= 6 and int(expires) <= EXPIRES_MAX_S):
        raise S3Error(code, f"X-Amz-Expires must be a number of seconds from 0 to {EXPIRES_MAX_S}, not {expires}.")
    return read_credential(code, credential, date, service), _names(code, names), int(expires)


def _field(code: str, fields: Mapping[str, str], name: str) -> str:
    if not (value := fields.get(name)):
        raise _missing(code, name)
    return value


def _missing(code: str, name: str) -> S3Error:
    return S3Error(code, f"{name} is missing from the authorization.")


@lru_cache(maxsize=256)
def _names(code: str, names: str) -> tuple[str, ...]:
    if names != names.lower():
        raise S3Error(code, "SignedHeaders must be lower case names separated by ';'.")
    found = tuple(names.split(";"))
    if len(set(found)) < len(found):  # 30 KB of a request could so make 100 MB of its canonical form
        raise S3Error(code, "SignedHeaders names a header more than once; name it once, and join its values by ','.")
    if len(found) > FIELDS_MAX:
        raise S3Error(code, f"SignedHeaders names more than the {FIELDS_MAX} headers that a request may have.")
    return found


@lru_cache(maxsize=256)
def read_credential(code: str, text: str, request_date: str, wanted: str = S3.name) -> Credential:
    """`code` of the S3Error that is raised; `request_date` must be of the same day."""
    parts = text.rsplit("/", 4)
    needs_region = wanted == S3.name  # for STS clients of MinIO sign without one
    if len(parts) != 5 or not all(parts[:2]) or (needs_region and not parts[2]) or not text.isascii():
        form = f"access-key/20130524/region/{wanted}/aws4_request"
        raise S3Error(code, f'The Credential must have the form "{form}".')
    access_key, date, region, service, terminator = parts
    if service != wanted or terminator != "aws4_request":
        raise S3Error(code, f'The Credential must end in "/{wanted}/aws4_request", not "/{service}/{terminator}".')
    if date != request_date[:8]:
        raise S3Error(code, f"The Credential has the date {date}, the request has {request_date[:8]}.")
    return Credential(access_key, date, region, service)


def _header_date(headers: Mapping[str, str]) -> str:
    """x-amz-date, or Date in the same format."""
    date = headers.get("x-amz-date")
    if date is None and (http_date := headers.get("date")):
        try:
            parsed = parsedate_to_datetime(http_date)
            date = (parsed.astimezone(UTC) if parsed.tzinfo else parsed).strftime(DATE_FORMAT)
        except (ValueError, OverflowError):  # the latter: in UTC it would be a year beyond 9999
            date = http_date
    if date is None or not _DATE.fullmatch(date):
        raise S3Error("AccessDenied", "AWS authentication requires a valid Date or x-amz-date header.")
    return date


def check_time(said: Claim | Auth, now: float) -> None:
    """S3Error unless the request is valid now (Unix seconds)."""
    signed_at = _moment(said.date)
    ahead = signed_at - now
    if said.expires_s is not None:
        if ahead > SKEW_S:
            message = f"Request is not yet valid: it was signed {ahead:.0f} s ahead of the time of this server."
            raise S3Error("AccessDenied", message, extra={"ServerTime": _shown(now)})
        if -ahead > said.expires_s or said.expires_s == 0:
            raise expired(signed_at + said.expires_s, now, **{"X-Amz-Expires": str(said.expires_s)})
    else:
        check_skew(signed_at, now, said.date)


def is_date(text: str) -> bool:
    """Like 20130524T000000Z, and there is such a moment."""
    try:
        return _DATE.fullmatch(text) is not None and datetime.fromisoformat(text) is not None
    except ValueError:
        return False


@lru_cache(maxsize=256)
def _moment(date: str) -> float:
    """Of a date like 20130524T000000Z."""
    try:
        return datetime.fromisoformat(date).timestamp()
    except ValueError as error:
        raise S3Error("AccessDenied", f"The request date {date} does not exist.") from error


def check_skew(signed_at: float, now: float, said: str) -> None:
    """S3Error RequestTimeTooSkewed. `said`: the date of the request as it came."""
    ahead = signed_at - now
    if abs(ahead) > SKEW_S:
        side = "ahead of" if ahead > 0 else "behind"
        message = (
            f"The time of the request is {abs(ahead):.0f} s {side} the time of this server; at most {SKEW_S} s are "
            "allowed. Set the clocks of both, for example with NTP."
        )
        extra = {"RequestTime": said, "ServerTime": _shown(now), "MaxAllowedSkewMilliseconds": str(SKEW_S * 1000)}
        raise S3Error("RequestTimeTooSkewed", message, extra=extra)


def expired(ended_at: float, now: float, **more: str) -> S3Error:
    """`more`: what else the answer shows."""
    message = f"Request has expired, {max(0, now - ended_at):.0f} s ago."
    return S3Error("AccessDenied", message, extra={**more, "Expires": _shown(ended_at), "ServerTime": _shown(now)})


def _shown(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _check_signed_headers(claim: Claim, headers: Mapping[str, str]) -> None:
    unsigned = [name for name in headers if name.startswith("x-amz-") and name not in claim.signed_headers]
    if _CONTENT_SHA256 in unsigned and headers[_CONTENT_SHA256] == claim.payload:
        unsigned.remove(_CONTENT_SHA256)  # its value is signed in any case, as the last line of the canonical request
    if CLOUDFRONT_ID in unsigned:
        unsigned.remove(CLOUDFRONT_ID)
    if "host" not in claim.signed_headers:
        unsigned.insert(0, "host")
    if unsigned:
        message = "There were headers present in the request which were not signed: " + ", ".join(unsigned) + "."
        raise S3Error("AccessDenied", message, extra={"HeadersNotSigned": ", ".join(unsigned)})


def payload_mode(payload: str, *, strict: bool = True) -> PayloadMode:
    """Not strict: what is none counts as a hash, which no body has. So does AWS, but for the Authorization header."""
    if (mode := _MODES.get(payload)) is not None:
        return mode
    if _HEX_SHA256.fullmatch(payload):
        return PayloadMode.HASHED
    if payload.startswith("STREAMING-"):
        raise S3Error("NotImplemented", f"The payload mode {payload} is not implemented.")
    if not strict:
        return PayloadMode.HASHED
    known = ", ".join(_MODES)
    extra = {"ArgumentName": "x-amz-content-sha256", "ArgumentValue": payload}
    raise S3Error("InvalidArgument", f"x-amz-content-sha256 must be {known}, or a valid sha256 value.", extra=extra)


def _mismatch(claim: Claim, canonical: Canonical, to_sign: str, secret: str, path: str, is_searched: bool) -> S3Error:
    credential, text = claim.credential, canonical.text()
    made = Signature(
        secret,
        claim.date,
        credential.date,
        credential.region,
        credential.scope,
        claim.signature,
        credential.service,
    )
    extra = {
        "AWSAccessKeyId": credential.access_key,
        "StringToSign": to_sign,
        "SignatureProvided": claim.signature,
        "StringToSignBytes": _hex(to_sign),
        "CanonicalRequest": text,
        "CanonicalRequestBytes": _hex(text),
        "Hint": explain(canonical, made, path) if is_searched else NOT_SEARCHED,
    }
    return S3Error("SignatureDoesNotMatch", extra=extra)


def _hex(text: str) -> str:
    return text.encode("utf-8", "surrogateescape").hex(" ")
