"""One client lists a whole bucket, walks it folder by folder, or empties it by DeleteObjects: entries a second.

Such work mostly meets old keys, and a gateway of objstore is much faster with those that it has just written. So it is
started anew after each bucket is filled; our nodes, and all rivals, keep what they have in memory. A bucket has 1,000
entries for each of --seconds: objects, or two versions of half as many. Ten keys share a folder, and ten folders the
next. In brackets: milliseconds of CPU for each entry.
Only the time of the requests counts, not that in which the client reads their answers.
"""

from __future__ import annotations

import base64
import hashlib
import secrets
import sys
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPException
from statistics import median
from typing import NamedTuple
from xml.etree.ElementTree import Element, fromstring

from bench import rivals
from bench.figures import as_command, number
from bench.rivals import Row
from bench.servers import Server
from objstore.bench.processes import Meter
from objstore.bench.report import aligned
from objstore.model.limits import DELETES_MAX, KIB
from objstore.testing.s3client import S3Client, S3Error

ROWS = [Row(f"{verb} {what}", KIB, 1) for what in ("objects", "versions") for verb in ("list", "delete")]
ROWS.insert(1, Row("walk objects", KIB, 1))
WRITERS = 16
TIMEOUT_S = 180.0  # Garage takes 20 s and more to delete 1,000 keys
WITHOUT_VERSIONS = ("garage",)
_ENABLED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
_NEXT = {
    "NextContinuationToken": "continuation-token",
    "NextKeyMarker": "key-marker",
    "NextVersionIdMarker": "version-id-marker",
}


class Round(NamedTuple):
    per_s: float
    cpu_ms: float


class Bucket:
    """A new one. SystemExit if a request fails. `waited_s`: for all of them but the PUTs of objects."""

    def __init__(self, client: S3Client, *, is_versioned: bool) -> None:
        self._client, self._name, self._is_versioned = client, f"bulk-{secrets.token_hex(6)}", is_versioned
        self.waited_s = 0.0
        self.ask("PUT", {})
        if is_versioned:
            self.ask("PUT", {"versioning": ""}, _ENABLED)

    def fill(self, count: int, size: int) -> None:
        keys, data = count // 2 if self._is_versioned else count, secrets.token_bytes(size)
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(lambda at: self._client.put(self._name, _key(at % keys), data), range(count)))

    def entries(self, folder: str | None = None) -> list[Element]:
        """`folder`: those under it, by a list for each folder."""
        query, kind = ({"versions": ""}, "Version") if self._is_versioned else ({"list-type": "2"}, "Contents")
        if folder is not None:
            query |= {"prefix": folder, "delimiter": "/"}
        found: list[Element] = []
        while True:
            page = fromstring(self.ask("GET", query))
            found += page.findall("{*}" + kind)
            for below in page.iterfind("{*}CommonPrefixes/{*}Prefix"):
                found += self.entries(below.text)
            if page.findtext("{*}IsTruncated") != "true":
                return found
            query |= {name: text for told, name in _NEXT.items() if (text := page.findtext("{*}" + told))}

    def delete(self, entries: Sequence[Element]) -> None:
        fields = ("Key", "VersionId") if self._is_versioned else ("Key",)
        named = ["".join(f"<{name}>{one.findtext('{*}' + name)}</{name}>" for name in fields) for one in entries]
        for at in range(0, len(named), DELETES_MAX):
            some = "".join(f"<Object>{one}</Object>" for one in named[at : at + DELETES_MAX])
            self.ask("POST", {"delete": ""}, f"<Delete>{some}</Delete>".encode())

    def ask(self, method: str, query: Mapping[str, str], body: bytes = b"") -> bytes:
        digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
        began = time.monotonic()
        answer = self._client.request(method, f"/{self._name}", query, body, {"content-md5": digest})
        self.waited_s += time.monotonic() - began
        if answer.status != 200 or answer.code:
            raise SystemExit(f"{method} {self._client.endpoint} {query}: {answer.status} {answer.code}")
        return answer.body


def _key(number: int) -> str:
    return f"{number // 100:06}/{number // 10 % 10}/{number % 10}"


async def _round(server: Server, row: Row, count: int) -> Round:
    at, (verb, what) = server.endpoint, row.operation.split()
    with closing(
        S3Client(f"http://{at.authority}", at.access_key, at.secret, at.region, timeout_s=TIMEOUT_S)
    ) as client:
        bucket = Bucket(client, is_versioned=what == "versions")
        bucket.fill(count, row.size)
        entries = bucket.entries()
        client.close()
        await server.forget()
        bucket.ask("GET", {"uploads": ""})  # connections are made
        bucket.waited_s, meter = 0.0, Meter(server.pids)
        meter.look()
        if verb == "delete":
            bucket.delete(entries)
        else:
            entries = bucket.entries("" if verb == "walk" else None)
        meter.look()
        found = Round(count / bucket.waited_s, 1000 * meter.cpu_s / count)
        if len(entries) != count or (verb == "delete" and bucket.entries()):
            raise SystemExit(f"{at.name}: {row.operation}: not all of {count:,}, each once")
    print(f"{at.name}: {row.operation}: {found.per_s:,.0f} a second", file=sys.stderr)
    return found


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Mapping[str, Sequence[Round]]:
    found: dict[str, list[Round]] = {server.endpoint.name: [] for server in servers}
    able = [one for one in servers if "objects" in row.operation or one.endpoint.name not in WITHOUT_VERSIONS]
    for turn in range(rounds):
        for server in able[:: -1 if turn % 2 else 1]:
            try:
                found[server.endpoint.name].append(await _round(server, row, max(2, round(1000 * seconds))))
            except (OSError, HTTPException, S3Error) as error:
                raise SystemExit(f"{server.endpoint.name}: {row.operation}: {error}. Try fewer --seconds.") from None
    return found


def table(found: Mapping[str, Mapping[str, Sequence[Round]]], unit: str = "entries/s") -> list[str]:
    """`found`: by the name of a row, and of a server."""
    head = [f"{unit} (ms CPU)", *next(iter(found.values()))]
    return aligned([head, *[[row, *map(_cell, its.values())] for row, its in found.items()]])


def _cell(rounds: Sequence[Round]) -> str:
    if not rounds:
        return "-"
    return f"{number(median(one.per_s for one in rounds))} ({number(median(one.cpu_ms for one in rounds))})"


def main(words: Sequence[str] | None = None) -> int:
    return rivals.compare(__doc__, ROWS, measure, table, words)


if __name__ == "__main__":
    as_command(main)
