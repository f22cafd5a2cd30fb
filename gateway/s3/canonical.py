"""The canonical form of a request, which is what Signature Version 4 signs, and the keys that sign it.

Its fields are those of "Authenticating Requests (AWS Signature Version 4)", in that order. As S3 does it, the path is
decoded and encoded once and never normalised.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import NamedTuple

from gateway.s3.target import canonical_query

ALGORITHM = "AWS4-HMAC-SHA256"
_SHA256 = hashlib.sha256()
_SPACE = re.compile("[ \t\r\n\v\f]+")  # not U+00A0 and its like: to HTTP they are letters


class Canonical(NamedTuple):
    method: str
    path: str  # encoded
    query: tuple[tuple[str, str], ...]  # decoded, in any order
    headers: Mapping[str, str]  # all that came; names in lower case
    signed: tuple[str, ...]  # names of those that count
    payload: str  # its hash, or what stands for it

    def text(self) -> str:
        query = canonical_query(self.query)
        return canonical_text(self.method, self.path, query, self.headers, self.signed, self.payload)


def canonical_text(
    method: str, path: str, query: str, headers: Mapping[str, str], signed: tuple[str, ...], payload: str
) -> str:
    """Method, path, query, signed headers, their names and the payload hash, each on its line."""
    lines = [f"{name}:{headers.get(name, '')}" for name in signed]
    text = " ".join([*lines, ""])
    if "  " in text or ": " in text or not text.isprintable():  # single spaces within a value stay: most SDKs sign one
        lines = [f"{name}:{_SPACE.sub(' ', headers.get(name, '')).strip(' ')}" for name in signed]
    return "\n".join((method, path, query, *lines, "", ";".join(signed), payload))


def string_to_sign(date: str, scope: str, canonical: str) -> str:
    digest = _SHA256.copy()  # half the price of a new one
    digest.update(canonical.encode("utf-8", "surrogateescape"))
    return f"{ALGORITHM}\n{date}\n{scope}\n{digest.hexdigest()}"


def signing_key(secret: str, date: str, region: str, service: str = "s3") -> bytes:
    key = ("AWS4" + secret).encode("utf-8", "surrogateescape")
    for part in (date, region, service, "aws4_request"):
        key = hmac.digest(key, part.encode("utf-8", "surrogateescape"), "sha256")
    return key


def signed_by(key: bytes, text: str, signature: str) -> bool:
    """Whether `signature` (lower-case hex, or anything a client may send) is that of `text`; in constant time."""
    inner, outer = _keyed(key)
    inner, outer = inner.copy(), outer.copy()
    inner.update(text.encode("utf-8", "surrogateescape"))
    outer.update(inner.digest())
    return hmac.compare_digest(outer.hexdigest().encode(), signature.encode("utf-8", "surrogateescape"))


@lru_cache(maxsize=1024)
def _keyed(key: bytes) -> tuple[hashlib._Hash, hashlib._Hash]:
    """The two hashes of HMAC (RFC 2104) that have taken in the key: OpenSSL needs four times as long to begin anew."""
    assert len(key) <= 64, "a longer one would be hashed first"
    block = key.ljust(64, b"\0")
    return hashlib.sha256(bytes(one ^ 0x36 for one in block)), hashlib.sha256(bytes(one ^ 0x5C for one in block))
