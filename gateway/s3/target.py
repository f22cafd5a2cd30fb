"""The request line and the header list, decoded once: path, bucket, key, query, headers.

Decoding is exact. In the path a `+` is a `+`, and `//`, `.` and `..` are parts of the key. In the query a `+` is a
space, as HTML forms write it. What is not UTF-8 after decoding is refused, never repaired.

Percent signs are not left to urllib: it goes byte by byte in Python, which is dear for keys in a non-Latin script.
"""

from __future__ import annotations

import re
from binascii import a2b_qp
from collections.abc import Iterable, Mapping
from functools import cached_property, lru_cache
from typing import Literal, NamedTuple

from gateway.s3.errors import S3Error

_BAD_ESCAPE = re.compile(r"%(?![0-9A-Fa-f]{2})")
_UNRESERVED_OR_SLASH = re.compile(r"[A-Za-z0-9._~/-]*")
_UNRESERVED_OR_SLASH_BYTES = bytes(code for code in range(128) if _UNRESERVED_OR_SLASH.fullmatch(chr(code)))
_APART = b"\xff"  # in no UTF-8
_FORMS = [b"%c\0\0" % code if code in _UNRESERVED_OR_SLASH_BYTES + _APART else b"%%%02X" % code for code in range(256)]
_FIRST, _SECOND, _THIRD = map(bytes, zip(*_FORMS, strict=True))  # byte of each, as tables for `translate`
_FEW = 8  # where at most one byte in so many needs encoding, a `replace` for each kind is the faster way
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")  # token, RFC 9110 section 5.6.2
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_MEMO = lru_cache(maxsize=1024)  # of the same few words that signatures bring with each request
HEADERS_BYTES_MAX = 32 * 1024  # names and values together; AWS takes 8 KB
FIELDS_MAX = 256  # headers of a request, and parameters
_QUERY_MEMO_CHARS_MAX = 512
ALGORITHM_PARAMETER, SIGNATURE = "X-Amz-Algorithm", "X-Amz-Signature"
_AUTH_PARAMETERS = frozenset(
    ("x-amz-algorithm", "x-amz-credential", "x-amz-date", "x-amz-expires", "x-amz-signedheaders", "x-amz-signature")
)


class Query(dict[str, str]):
    """Decoded query parameters: the first of each name, and all `pairs` in order. One without '=' has the value "".
    Never changed, for requests share it."""

    def __init__(self, pairs: Iterable[tuple[str, str]] = ()) -> None:
        self.pairs = tuple(pairs)
        super().__init__(reversed(self.pairs))
        self.names = tuple(self)

    @staticmethod
    def parse(raw: str) -> Query:
        """The part of the request target after '?'. S3Error InvalidURI."""
        if len(raw) <= _QUERY_MEMO_CHARS_MAX:
            return _parsed(raw)
        if raw.count("&") >= FIELDS_MAX:
            raise S3Error("InvalidURI", f"The query has more than the {FIELDS_MAX} parameters that are allowed.")
        return Query(map(_pair, filter(None, raw.split("&"))))

    def __repr__(self) -> str:
        return f"Query({self.pairs!r})"

    @cached_property
    def canonical(self) -> str:
        """As Signature Version 4 signs it: encoded and sorted, without the signature."""
        return canonical_query(pair for pair in self.pairs if pair[0] != SIGNATURE)

    @cached_property
    def headers(self) -> Mapping[str, str]:
        """What a presigned URL carries in place of headers: see `effective_headers`. S3Error InvalidArgument."""
        found: dict[str, str] = {}
        for name, value in self.pairs:
            lower = name.lower()
            if lower.startswith("x-amz-") and lower not in _AUTH_PARAMETERS and not _is_checksum(lower):
                check_header(lower, value, f"parameter {name!r}")
                found.setdefault(lower, value)
        return found


def _pair(field: str) -> tuple[str, str]:
    name, _, value = field.replace("+", " ").partition("=")
    return percent_decode(name), percent_decode(value)


_known_pair = _MEMO(_pair)


@_MEMO
def _parsed(raw: str) -> Query:
    return Query(map(_known_pair, filter(None, raw.split("&"))))


class Target(NamedTuple):
    path: str  # undecoded, as signed
    query: Query
    bucket: str | None  # decoded; None: the service itself
    key: str | None  # decoded; None: the bucket itself; never ""
    virtual_host: bool = False
    signature: str = ""  # of a presigned URL, and then not in `query`: all else is the same for many URLs


_NO_QUERY = Query()


def percent_decode(text: str) -> str:
    """S3Error InvalidURI when an escape is broken or the result is not UTF-8."""
    if "%" not in text and text.isascii():
        return text
    if _BAD_ESCAPE.search(text):
        raise S3Error("InvalidURI", "The request target has a % that two hexadecimal digits do not follow.")
    try:
        raw = text.encode("utf-8", "surrogateescape")
        return a2b_qp(raw.replace(b"=", b"=3D").replace(b"%", b"=")).decode()  # quoted-printable has such escapes
    except UnicodeError as error:
        raise S3Error("InvalidURI", "The request target is not valid UTF-8 after decoding.") from error


def canonical_path(path: str) -> str:
    """Decoded and encoded once."""
    return path if _UNRESERVED_OR_SLASH.fullmatch(path) else percent_encode(percent_decode(path), keep="/")


def percent_encode(text: str, *, keep: Literal["", "/"] = "") -> str:
    """UriEncode of AWS: everything but A-Z a-z 0-9 - . _ ~ and `keep`."""
    encoded = text if _UNRESERVED_OR_SLASH.fullmatch(text) else _encoded(text.encode())
    return encoded if keep else encoded.replace("/", "%2F")


def _encoded(raw: bytes) -> str:
    """But for slashes and `_APART`. Each byte gets three places, and those that it does not need are taken out."""
    wide = bytearray(3 * len(raw))
    wide[0::3], wide[1::3], wide[2::3] = raw.translate(_FIRST), raw.translate(_SECOND), raw.translate(_THIRD)
    return wide.translate(None, b"\0").decode("latin-1")


def percent_encode_paths(texts: list[str]) -> list[str]:
    """`percent_encode` of each, slashes kept. A list has a thousand, mostly with little or nothing to encode."""
    reserved = "".join(texts).encode().translate(None, _UNRESERVED_OR_SLASH_BYTES)
    if not reserved:
        return texts
    joined, apart = _APART.join(map(str.encode, texts)), _APART.decode("latin-1")
    if len(reserved) * _FEW > len(joined):
        return _encoded(joined).split(apart)
    joined = joined.replace(b"%", b"%25")
    for byte in set(reserved).difference(b"%"):
        joined = joined.replace(b"%c" % byte, _FORMS[byte])
    return joined.decode("latin-1").split(apart)


def canonical_query(pairs: Iterable[tuple[str, str]]) -> str:
    encoded = sorted([(percent_encode(name), percent_encode(value)) for name, value in pairs])
    return "&".join([f"{name}={value}" for name, value in encoded])


def parse_target(target: str, host: str, domain: str | None) -> Target:
    """`target` undecoded, as in the request line; `host` the Host header. S3Error InvalidURI.

    Virtual-host style when the host is a name below `domain`, else path style.
    """
    if not target.startswith("/"):
        scheme, found, rest = target.partition("://")  # absolute form, RFC 9112 section 3.2.2
        if not found or scheme.lower() not in ("http", "https"):
            raise S3Error("InvalidURI", "The request target must begin with '/'.")
        authority = re.match(r"[^/?]*", rest)
        host = authority[0] if authority else ""
        target = "/" + rest[len(host) :].removeprefix("/")
    path, _, raw_query = target.partition("?")
    query, signature = _query_and_signature(raw_query) if raw_query else (_NO_QUERY, "")
    if domain and (bucket := _bucket_of_host(host, domain)):
        return Target(path, query, bucket, percent_decode(path[1:]) or None, True, signature)
    raw_bucket, slash, raw_key = path[1:].partition("/")
    if not raw_bucket and not slash:
        return Target(path, query, None, None, False, signature)
    return Target(path, query, percent_decode(raw_bucket), percent_decode(raw_key) or None, False, signature)


def _query_and_signature(raw: str) -> tuple[Query, str]:
    """The signature apart where it stands last, as all clients write it."""
    common, found, signature = raw.rpartition(f"&{SIGNATURE}=")
    if found and signature.isalnum() and signature.isascii():
        query = Query.parse(common)
        if ALGORITHM_PARAMETER in query and SIGNATURE not in query:
            return query, signature
    return Query.parse(raw), ""


def _bucket_of_host(host: str, domain: str) -> str | None:
    name = _without_port(host.lower())
    suffix = "." + _without_port(domain.lower().strip("."))
    return name.removesuffix(suffix) if name.endswith(suffix) else None


def _without_port(host: str) -> str:
    name, colon, port = host.rpartition(":")
    return name if colon and port.isdigit() else host


def collect_headers(raw: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Lower-case names; repeated headers joined by ","; bytes kept (UTF-8 with surrogateescape).

    S3Error RequestHeaderSectionTooLarge: much is done with them before anybody knows who asks."""
    headers: dict[str, str] = {}
    size = 0
    for raw_name, raw_value in raw:
        size += len(raw_name) + len(raw_value)
        if size > HEADERS_BYTES_MAX:
            raise S3Error("RequestHeaderSectionTooLarge", extra={"MaxSizeAllowed": str(HEADERS_BYTES_MAX)})
        name = _header_name(raw_name)
        value = raw_value.strip().decode("utf-8", "surrogateescape")  # as bytes: U+00A0 is no space of HTTP
        headers[name] = f"{headers[name]},{value}" if name in headers else value
    return headers


@lru_cache(maxsize=256)
def _header_name(raw: bytes) -> str:
    return raw.decode("ascii", "replace").lower()


def effective_headers(headers: dict[str, str], query: Query) -> dict[str, str]:
    """The headers plus those that a presigned URL carries as parameters (x-amz-acl=..., x-amz-meta-...).

    Everything but `sigv4.verify` works with these. A header that really came wins. Checksums are left out:
    SDKs put the checksum of an empty body into a presigned PUT, where it can only be wrong.

    S3Error InvalidArgument for a parameter that no header could be.
    """
    if "AWSAccessKeyId" in query:  # the older signature takes these two for headers
        for name in ("content-md5", "content-type"):
            if query.get(name) and not headers.get(name):
                check_header(name, query[name], f"parameter {name!r}")
                headers = {**headers, name: query[name]}
    carried = query.headers
    if not carried:
        return headers
    return {**headers, **{name: value for name, value in carried.items() if name not in headers}}


def check_header(name: str, value: str, what: str) -> None:
    """S3Error InvalidArgument for what stands in the place of a header and could be none: unlike one it can hold a line
    end, and stored as metadata that would make every later response of the object unsendable."""
    if not _HEADER_NAME.fullmatch(name) or _CONTROL.search(value):
        raise S3Error("InvalidArgument", f"The {what} cannot be a header: it has forbidden characters.")


def _is_checksum(name: str) -> bool:
    return name == "x-amz-sdk-checksum-algorithm" or name.startswith("x-amz-checksum-")
