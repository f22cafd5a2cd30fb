"""PUTs as SDKs send them: signed in their headers, with a proof of the body. Those of other benches are presigned.

*Hashed*: one SHA-256 of the whole body, as the AWS CLI, rclone and s5cmd make it without TLS. *Chunked*: a signature
for each 64 KiB, as restic does; the SDKs for Java and .NET have somewhat longer chunks. *Streamed*: what is left of an
upload of boto3 or the AWS CLI behind a proxy that ends TLS: unsigned chunks and a CRC, within chunks of HTTP.
Each connection replaces one object again and again, by requests that were signed beforehand; small ones differ in bytes
and length, as those of real clients do. Every ETag is compared.
A cell is PUTs a second, and in brackets the milliseconds of CPU for each.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import secrets
import sys
import time
import zlib
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from itertools import cycle
from typing import NamedTuple

from bench import rivals
from bench.bulk import TIMEOUT_S, Round, table
from bench.figures import as_command
from bench.rivals import OURS, WARMUP_S, Row
from bench.servers import Server
from gateway.s3.canonical import canonical_text, signing_key, string_to_sign
from gateway.s3.sigv4 import EMPTY_SHA256, PayloadMode
from objstore.bench.model import Endpoint
from objstore.bench.processes import Meter
from objstore.model.limits import KIB, MIB

CLAIMS = {"hashed": "", "chunked": PayloadMode.SIGNED_CHUNKS.value, "streamed": PayloadMode.UNSIGNED_TRAILER.value}
ROWS = [Row(how, *what) for what in ((4 * KIB, 16), (MIB, 16), (16 * MIB, 1), (16 * MIB, 4)) for how in CLAIMS]
SIGNED_CHUNK, UNSIGNED_CHUNK, HTTP_CHUNK = 64 * KIB, MIB, 128 * KIB
BODIES_BYTES = MIB  # of the different ones that a connection sends in turn
_CRC = "x-amz-checksum-crc32"


class Put(NamedTuple):
    path: str
    body: bytes
    headers: Mapping[str, str]
    md5: str


def signed(at: Endpoint, path: str, data: bytes, how: str = "hashed") -> Put:
    """`how`: one of CLAIMS. Good for a quarter of an hour."""
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope, key = f"{date[:8]}/{at.region}/s3/aws4_request", signing_key(at.secret, date[:8], at.region)
    claim = CLAIMS[how] or hashlib.sha256(data).hexdigest()
    headers = {"host": at.authority, "x-amz-content-sha256": claim, "x-amz-date": date}
    if how != "hashed":
        headers |= {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": str(len(data))}
    if how == "streamed":
        headers["x-amz-trailer"] = _CRC

    def sign(text: str) -> str:
        return hmac.digest(key, text.encode(), "sha256").hex()

    names = tuple(sorted(headers))
    last = sign(string_to_sign(date, scope, canonical_text("PUT", path, "", headers, names, claim)))
    credential = f"Credential={at.access_key}/{scope},SignedHeaders={';'.join(names)}"
    headers["authorization"] = f"AWS4-HMAC-SHA256 {credential},Signature={last}"
    body = data
    if how == "chunked":
        pieces = []
        for chunk in (*_cut(data, SIGNED_CHUNK), b""):
            lines = ("AWS4-HMAC-SHA256-PAYLOAD", date, scope, last, EMPTY_SHA256, hashlib.sha256(chunk).hexdigest())
            last = sign("\n".join(lines))
            pieces.append(b"%x;chunk-signature=%b\r\n%b\r\n" % (len(chunk), last.encode(), chunk))
        body = b"".join(pieces)
    elif how == "streamed":
        headers["transfer-encoding"] = "chunked"
        trailer = b"%b:%b\r\n" % (_CRC.encode(), base64.b64encode(zlib.crc32(data).to_bytes(4)))
        body = _in_chunks(_in_chunks(data, UNSIGNED_CHUNK, trailer), HTTP_CHUNK)
    return Put(path, body, headers, hashlib.md5(data, usedforsecurity=False).hexdigest())


def _cut(data: bytes, size: int) -> list[bytes]:
    return [data[begin : begin + size] for begin in range(0, len(data), size)]


def _in_chunks(data: bytes, size: int, trailer: bytes = b"") -> bytes:
    return b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in _cut(data, size)) + b"0\r\n%b\r\n" % trailer


def _repeat(at: Endpoint, puts: Sequence[Put], until: float) -> int:
    """Once at least; how often it was stored. A rival may fail with 5xx, which is said and not counted."""
    count = 0
    with closing(HTTPConnection(at.host, at.port, timeout=TIMEOUT_S)) as connection:
        for put in cycle(puts):
            connection.request("PUT", put.path, put.body, dict(put.headers))
            answer = connection.getresponse()
            text, etag = answer.read(), answer.headers.get("etag", "")
            if answer.status >= 500 and at.name not in OURS:
                print(f"not counted: {answer.status} of {at.name}", file=sys.stderr)
            elif answer.status != 200 or (put.body and etag.strip('"') != put.md5):
                raise SystemExit(f"{at.name}: PUT {put.path}: {answer.status}, ETag {etag} for {put.md5}: {text!r}")
            else:
                count += 1
            if time.monotonic() >= until:
                break
    return count


def _others(size: int, count: int) -> list[bytes]:
    """Of that size on average."""
    return [secrets.token_bytes(size - size // 8 + secrets.randbelow(size // 4 + 1)) for _ in range(count)]


def _round(server: Server, bucket: str, row: Row, seconds: float) -> Round:
    at, data = server.endpoint, secrets.token_bytes(row.size)
    more = BODIES_BYTES // row.size - 1
    puts = [
        [signed(at, f"{bucket}/{number}", body, row.operation) for body in (data, *_others(row.size, more))]
        for number in range(row.connections)
    ]
    meter = Meter(server.pids)
    meter.look()
    began = time.monotonic()
    with ThreadPoolExecutor(row.connections) as pool:
        count = sum(pool.map(lambda own: _repeat(at, own, began + seconds), puts))
    per_s = count / (time.monotonic() - began)
    meter.look()
    print(f"{at.name}: {row.name}: {per_s:,.1f} a second", file=sys.stderr)
    return Round(per_s, 1000 * meter.cpu_s / max(1, count))


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Mapping[str, Sequence[Round]]:
    found: dict[str, list[Round]] = {server.endpoint.name: [] for server in servers}
    bucket = f"/signed-{secrets.token_hex(6)}"
    try:
        for server in servers:
            _repeat(server.endpoint, [signed(server.endpoint, bucket, b"")], until=0.0)
            _round(server, bucket, row, min(WARMUP_S, seconds))
        for turn in range(rounds):
            for server in servers[:: -1 if turn % 2 else 1]:
                found[server.endpoint.name].append(_round(server, bucket, row, seconds))
    except (OSError, HTTPException) as error:
        raise SystemExit(f"{server.endpoint.name}: {row.name}: {error!r}") from None
    return found


def main(words: Sequence[str] | None = None) -> int:
    return rivals.compare(__doc__, ROWS, measure, partial(table, unit="op/s"), words)


if __name__ == "__main__":
    as_command(main)
