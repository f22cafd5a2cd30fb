"""What the conditions of policies can ask of a request: its condition keys, in lower case, and their values. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from functools import lru_cache

from gateway.s3 import locks, tags
from gateway.s3.errors import S3Error
from gateway.s3.router import copy_source
from gateway.s3.sigv4 import TOKEN, Auth
from gateway.s3.target import Query
from objstore.model.identity import ACCOUNT, Principal, Session

_OF_QUERY = ("prefix", "delimiter", "max-keys", "versionId")
_OF_HEADERS = {
    "if-match": "s3:if-match",
    "referer": "aws:referer",
    "user-agent": "aws:useragent",
    "x-amz-object-lock-legal-hold": "s3:object-lock-legal-hold",
    "x-amz-object-lock-mode": "s3:object-lock-mode",
}
_OF_CONNECTION = frozenset(("aws:sourceip", "aws:securetransport"))
_STEADY = _OF_CONNECTION | {
    *("aws:principalarn", "aws:principalaccount", "aws:principaltype", "aws:userid", "aws:username"),
    *("aws:referer", "aws:useragent"),
}


class Unsteady(Exception):
    """A policy asks for what may be different when the request comes again: the time, the tags of an object."""


class SteadyContext(Mapping[str, tuple[str, ...]]):
    """Only what is the same whenever this request comes from the same client, however it is signed. Raises Unsteady for
    all other keys: so a decision that was reached holds whatever their values are. `make`: the whole context."""

    def __init__(self, make: Callable[[], Mapping[str, tuple[str, ...]]]) -> None:
        self._make = make
        self._whole: Mapping[str, tuple[str, ...]] | None = None
        self.was_asked_of_connection = False

    def __getitem__(self, key: str) -> tuple[str, ...]:
        if key not in _STEADY:
            raise Unsteady
        if self._whole is None:
            self._whole = self._make()
        self.was_asked_of_connection |= key in _OF_CONNECTION
        return self._whole[key]

    def __iter__(self) -> Iterator[str]:
        raise Unsteady

    def __len__(self) -> int:
        raise Unsteady


def request_context(
    query: Query,
    headers: Mapping[str, str],
    auth: Auth,
    principal: Principal | None,
    *,
    remote: str,
    secure: bool,
    now_ms: int,
    session: Session | None = None,
) -> dict[str, tuple[str, ...]]:
    found = {
        "aws:sourceip": remote,
        "aws:securetransport": "true" if secure else "false",
        "aws:currenttime": _date(now_ms // 1000),
        "aws:epochtime": str(now_ms // 1000),
        **_who(auth, principal, now_ms),
    }
    if session is not None:
        found |= {"aws:tokenissuetime": _date(session.issued_s), "aws:multifactorauthpresent": "false"}
    for name in _OF_QUERY:
        if (value := query.get(name)) is not None:
            found["s3:" + name.lower()] = value
    for name, value in headers.items():
        if name in _OF_HEADERS:
            found[_OF_HEADERS[name]] = value
        elif name == "if-none-match":  # policies ask for it so that nothing is overwritten, which an ETag would allow
            found["s3:if-none-match"] = "*" if value in ("*", '"*"') else ""
        elif name == locks.UNTIL_HEADER:
            found["s3:object-lock-retain-until-date"] = locks.condition_date(value)
        elif name == "x-amz-copy-source":
            found["s3:x-amz-copy-source"] = _copied(value)
        elif name.startswith("x-amz-") and name != TOKEN:
            found["s3:" + name] = value
    context: dict[str, tuple[str, ...]] = {name: (value,) for name, value in found.items() if value != ""}
    for name in ("s3:prefix", "s3:delimiter"):
        if found.get(name) == "":
            context[name] = ("",)  # said, unlike one that is missing
    if "x-amz-tagging" in headers:
        with contextlib.suppress(S3Error):  # the handler refuses it
            context.update(tag_context(tags.from_header(headers)))
    return context


@lru_cache(maxsize=64)
def _date(seconds: int) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _copied(header: str) -> str:
    """As policies name it. The header may encode any letter, which must not lead past a Deny. S3Error."""
    source = copy_source(header)
    return f"{source.bucket}/{source.key}" + (f"?versionId={source.version_id}" if source.version_id else "")


def _who(auth: Auth, principal: Principal | None, now_ms: int) -> dict[str, str]:
    if principal is None:
        return {"aws:principaltype": "Anonymous", "aws:userid": "anonymous"}
    found = {
        "aws:principalarn": principal.issuer_arn,
        "aws:principalaccount": ACCOUNT,
        "aws:principaltype": "AssumedRole" if principal.role else "User" if principal.user else "Account",
        "aws:userid": principal.id,
        "s3:authtype": "POST" if auth.of_form else "REST-QUERY-STRING" if auth.presigned else "REST-HEADER",
        "s3:signatureversion": "AWS4-HMAC-SHA256" if auth.scope else "AWS",
    }
    if principal.user:
        found["aws:username"] = principal.user
    if auth.presigned and auth.date:  # the older signature does not say when it was made
        found["s3:signatureage"] = str(max(0, now_ms - 1000 * int(datetime.fromisoformat(auth.date).timestamp())))
    return found


def tag_context(given: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Of tags that a request wants to give."""
    found = tag_values("s3:requestobjecttag/", given)
    return {**found, "s3:requestobjecttagkeys": tuple(given)} if given else found


def tag_values(prefix: str, tags: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """The names of condition keys have no case, those of tags do: tags that differ in nothing else all count, so that
    none can hide another from a Deny."""
    found: dict[str, tuple[str, ...]] = {}
    for name, value in tags.items():
        key = prefix + name.lower()
        found[key] = (*found.get(key, ()), value)
    return found
