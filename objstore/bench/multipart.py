"""The requests of one multipart upload, each made of the answers before it. Knows no sockets and no signatures."""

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
    """Its body is a `document`, or the bytes of the object that `span` names."""

    method: str
    query: tuple[tuple[str, str], ...]
    document: bytes = b""
    span: range = range(0)


class BadAnswer(Exception):
    """It has the status of success and not what belongs to that."""


Upload = Generator[Exchange, Answer, None]


def upload(size: int) -> Upload:
    """Is sent each answer, with head and body, and ends when the object is there. Raises BadAnswer."""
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
    completed = yield Exchange("POST", (named,), document)
    if not texts_of("ETag", completed):  # the status may have left before the outcome was known
        raise BadAnswer(" ".join(texts_of("Code", completed)) or "no ETag of the object")


def texts_of(tag: str, answer: Answer) -> list[str]:
    """Of all elements of that name."""
    return [html.unescape(text) for text in re.findall(f"<{tag}>([^<]*)</{tag}>", answer.body.decode(errors="replace"))]
