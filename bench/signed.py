"""PUTs whose bodies are signed, as SDKs send them without TLS; those of other benches take no SHA-256.

*Hashed*: one hash of the whole body, as the AWS CLI, rclone and s5cmd make it. *Chunked*: a signature for each 64 KiB,
as restic, mc and all else on minio-go do; the SDKs for Java and .NET have somewhat longer chunks.
Each connection sends one request again and again, so the load signs nothing while it is measured, and an object is
replaced. Every ETag is compared. A cell is PUTs a second, and in brackets the milliseconds of CPU for each.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection, HTTPException
from typing import NamedTuple

from bench import rivals
from bench.bulk import TIMEOUT_S, Round, table
from bench.rivals import OURS, WARMUP_S, Row
from bench.servers import Server
from gateway.s3.canonical import canonical_text, signing_key, string_to_sign
from gateway.s3.sigv4 import EMPTY_SHA256, PayloadMode
from objstore.bench.model import Endpoint
from objstore.bench.processes import Meter
from objstore.model.limits import KIB, MIB

ROWS = [Row(how, *what) for what in ((MIB, 16), (16 * MIB, 1), (16 * MIB, 4)) for how in ("hashed", "chunked")]
CHUNK = 64 * KIB


class Put(NamedTuple):
    path: str
    body: bytes
    headers: Mapping[str, str]
    md5: str


def signed(at: Endpoint, path: str, data: bytes, *, is_chunked: bool = False) -> Put:
    """Good for a quarter of an hour."""
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope, key = f"{date[:8]}/{at.region}/s3/aws4_request", signing_key(at.secret, date[:8], at.region)
    claim = PayloadMode.SIGNED_CHUNKS.value if is_chunked else hashlib.sha256(data).hexdigest()
    headers = {"host": at.authority, "x-amz-content-sha256": claim, "x-amz-date": date}
    if is_chunked:
        headers["x-amz-decoded-content-length"] = str(len(data))

    def sign(text: str) -> str:
        return hmac.digest(key, text.encode(), "sha256").hex()

    names = tuple(sorted(headers))
    last = sign(string_to_sign(date, scope, canonical_text("PUT", path, "", headers, names, claim)))
    credential = f"Credential={at.access_key}/{scope},SignedHeaders={';'.join(names)}"
    headers["authorization"] = f"AWS4-HMAC-SHA256 {credential},Signature={last}"
    md5 = hashlib.md5(data, usedforsecurity=False).hexdigest()
    if not is_chunked:
        return Put(path, data, headers, md5)
    pieces = []
    for chunk in (*(data[begin : begin + CHUNK] for begin in range(0, len(data), CHUNK)), b""):
        lines = ("AWS4-HMAC-SHA256-PAYLOAD", date, scope, last, EMPTY_SHA256, hashlib.sha256(chunk).hexdigest())
        last = sign("\n".join(lines))
        pieces.append(b"%x;chunk-signature=%b\r\n%b\r\n" % (len(chunk), last.encode(), chunk))
    return Put(path, b"".join(pieces), headers, md5)


def _repeat(at: Endpoint, put: Put, until: float) -> int:
    """Once at least; how often it was stored. A rival may fail with 5xx, which is said and not counted."""
    count = 0
    with closing(HTTPConnection(at.host, at.port, timeout=TIMEOUT_S)) as connection:
        while True:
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
                return count


def _round(server: Server, bucket: str, row: Row, seconds: float) -> Round:
    at, data = server.endpoint, secrets.token_bytes(row.size)
    is_chunked = row.operation == "chunked"
    puts = [signed(at, f"{bucket}/{number}", data, is_chunked=is_chunked) for number in range(row.connections)]
    meter = Meter(server.pids)
    meter.look()
    began = time.monotonic()
    with ThreadPoolExecutor(row.connections) as pool:
        count = sum(pool.map(lambda put: _repeat(at, put, began + seconds), puts))
    per_s = count / (time.monotonic() - began)
    meter.look()
    print(f"{at.name}: {row.name}: {per_s:,.1f} a second", file=sys.stderr)
    return Round(per_s, 1000 * meter.cpu_s / max(1, count))


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Mapping[str, Sequence[Round]]:
    found: dict[str, list[Round]] = {server.endpoint.name: [] for server in servers}
    bucket = f"/signed-{secrets.token_hex(6)}"
    try:
        for server in servers:
            _repeat(server.endpoint, signed(server.endpoint, bucket, b""), until=0.0)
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
    sys.exit(main())
