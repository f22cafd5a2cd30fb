"""Operations whose answers have to be read: a multipart upload, a copy. Knows no sockets and no signatures."""

from __future__ import annotations

import html
import re
from collections.abc import Generator
from typing import NamedTuple

from objstore.bench.connection import Answer
from objstore.model.limits import MIB, PARTS_MAX

PART_BYTES = 8 * MIB  # as the AWS CLI and boto3 cut
_ETAG = re.compile(rb"\r\netag:[ \t]*([^\r]+)", re.IGNORECASE)


class Exchange(NamedTuple):
    """Its body is a `document`, or the bytes of the object that `span` names. `source`: the path of what is copied."""

    method: str
    query: tuple[tuple[str, str], ...]
    document: bytes = b""
    span: range = range(0)
    source: str = ""


class BadAnswer(Exception):
    """It has the status of success and not what belongs to that."""


# Is sent each answer, with head and body, and ends when the object is there. Raises BadAnswer.
Exchanges = Generator[Exchange, Answer, None]


def upload(size: int) -> Exchanges:
    created = yield Exchange("POST", (("uploads", ""),))
    if not (ids := texts_of("UploadId", created)):
        raise BadAnswer("no UploadId")
    named, step = ("uploadId", ids[0]), max(PART_BYTES, -(-size // PARTS_MAX))
    parts: list[bytes] = []
    for number, start in enumerate(range(0, size or 1, step), 1):
        stored = yield Exchange("PUT", (("partNumber", str(number)), named), span=range(start, min(start + step, size)))
        if (etag := _ETAG.search(stored.head)) is None:
            raise BadAnswer("no ETag of a part")
        parts.append(b"<Part><PartNumber>%d</PartNumber><ETag>%b</ETag></Part>" % (number, etag[1]))
    document = b"<CompleteMultipartUpload>%b</CompleteMultipartUpload>" % b"".join(parts)
    _check_made((yield Exchange("POST", (named,), document)))


def copy(source: str) -> Exchanges:
    _check_made((yield Exchange("PUT", (), source=source)))


def _check_made(answer: Answer) -> None:
    """The status may have left before the outcome was known."""
    if not texts_of("ETag", answer):
        raise BadAnswer(" ".join(texts_of("Code", answer)) or "no ETag of the object")


def texts_of(tag: str, answer: Answer) -> list[str]:
    """Of all elements of that name."""
    return [html.unescape(text) for text in re.findall(f"<{tag}>([^<]*)</{tag}>", answer.body.decode(errors="replace"))]
