"""What one process of the load asks next, and whether what comes back is right. Knows no sockets and no time."""

from __future__ import annotations

import bisect
import math
import random
from functools import partial

import xxhash

from objstore.bench.connection import Answer, Question
from objstore.bench.content import Content
from objstore.bench.exchanges import Exchange, Exchanges, copy, upload
from objstore.bench.model import READS, WRITES, Job
from objstore.bench.presign import COPY_SOURCE

MIXED = {"get": 45, "head": 30, "put": 15, "delete": 10}  # of 100
JOINED_BYTES_MAX = 64 * 1024  # of a body that goes out together with its head
REMEMBERED = 100_000
COPIES = "-copies/"  # sorts before all other keys, so later phases list none of them
ROOT_BYTES = 1024  # of a document, within which its root element begins
_LISTED = {"list": b"<Key>", "folders": b"<CommonPrefixes>"}


def key_of(process: int, number: int) -> str:
    """A hundred share a folder."""
    return f"{process:02d}/{number // 100:07d}/{number % 100:02d}"


class Request(Question, kw_only=True):
    """One operation, to be asked as often as is needed."""

    operation: str
    number: int  # of our object, or -1: any of any process
    key: str
    refusal: int = 0  # the status that it is to get; 0: one of success
    size: int = 0  # bytes of an object that are sent
    hashed: xxhash.xxh3_128 | None = None  # what `sink` was given
    span: range | None = None  # the bytes that are read, if not all
    exchanges: Exchanges | None = None  # of which it is one


class Steps:
    """Of one job and its warm-up. `now`: "20260131T235959Z"."""

    def __init__(self, job: Job, now: str) -> None:
        self.job, self.phase = job, job.phase
        endpoint = job.endpoint
        self._content = Content(job.seed)
        self._signer = endpoint.signer(now)
        lines = (" HTTP/1.1", f"Host: {endpoint.authority}", "User-Agent: objstore-bench", *job.phase.headers, "")
        self._tail = "\r\n".join(lines).encode()
        self._random = random.Random(f"{job.seed} {job.process} {job.begin_s}")  # no round repeats another
        self._written = job.written[job.process] if job.process < len(job.written) else 0
        self._next = self._written
        self._again: list[int] = []  # numbers whose object could not be written
        self._unused = list(range(self._written))[::-1]  # that nobody uses now in a mixed load, or has read `once`
        self._uppers: list[int] = []  # how many objects there are up to each process
        for count in job.written:
            self._uppers.append(count + (self._uppers[-1] if self._uppers else 0))
        self._objects = sum(job.written)
        if job.phase.operation == "replace" and job.phase.prepared:
            self._objects = min(self._objects, job.phase.prepared)
        self._deleted = 0
        self._operation = "get" if job.phase.operation in READS else job.phase.operation
        self._digests: dict[str, bytes] = {}
        self._heads: dict[tuple[str, str], bytes] = {}  # of reads: the same objects are read again and again
        self._same: dict[int, Request] = {}  # by place: reads that any number of connections may share
        self.verified = self.mismatches = self.keys = 0

    @property
    def written(self) -> int:
        """Objects of this process that exist, up to the first whose write has failed."""
        return min(self._again, default=self._next)

    def forget_counts(self) -> None:
        """Of what was done before the measured time. What was verified stays: wrong bytes are wrong at any time."""
        self.keys = 0

    def next(self) -> Request | None:
        """None: there is nothing left."""
        operation = self._operation
        if operation not in ("put", "multipart", "delete", "mixed"):
            if self.phase.once:
                return self._request(operation, -1, key_of(self.job.process, self._take())) if self._unused else None
            place = math.floor(self._random.random() * self._objects)
            return self._same.get(place) or self._of_any(place)
        if operation == "mixed":
            operation = self._random.choices(list(MIXED), list(MIXED.values()))[0] if self._unused else "put"
            number = self._new() if operation == "put" else self._take()
        elif operation == "delete":
            if self._deleted >= self._written:
                return None
            number, self._deleted = self._deleted, self._deleted + 1
        else:
            if self.job.objects and self._next - self._written >= self.job.objects and not self._again:
                return None
            number = self._new()
        return self._request(operation, number, key_of(self.job.process, number))

    def goes_on(self, request: Request, answer: Answer) -> bool:
        """Before `take`, of one with `exchanges`. True: it has become the next of these. Raises BadAnswer."""
        assert request.exchanges is not None
        try:
            self._turn_into(request, request.exchanges.send(answer))
        except StopIteration:
            return False
        return True

    def give_up(self, request: Request) -> None:
        """Instead of `take`: it has failed for good."""
        if request.operation in WRITES:
            self._again.append(request.number)
        elif self._operation == "mixed":
            self._release(request)

    def take(self, request: Request, answer: Answer) -> int:
        """A good answer: how many bytes of objects it moved."""
        if self._operation == "mixed":
            self._release(request)
        if request.operation in WRITES or request.operation in ("replace", "copy"):
            return request.size
        if request.operation in _LISTED:
            self.keys += (count := answer.body.count(_LISTED[request.operation]))
            is_enough = count or (request.operation == "list" and request.key == self._key_at(self._objects - 1))
            self.mismatches += not is_enough or answer.body.find(b"ListBucketResult", 0, ROOT_BYTES) < 0
            return 0
        span = request.span
        if request.hashed is not None:
            self.verified += 1
            if span is not None:
                right = len(span), self._content.digest(request.key, span.stop, start=span.start)
            else:
                right = self.phase.size, self._digest(request.key, self.phase.size)
            if (answer.size, request.hashed.digest()) != right:
                self.mismatches += 1
        elif answer.size != (self.phase.size if span is None else len(span)) and request.operation in ("get", "range"):
            self.mismatches += 1
        return answer.size

    # --- one operation ---

    def _key_at(self, place: int) -> str:
        """`place`: among the objects of all processes."""
        process = bisect.bisect_right(self._uppers, place)
        return key_of(process, place - (self._uppers[process - 1] if process else 0))

    def _of_any(self, place: int) -> Request:
        found = self._request(self._operation, -1, self._key_at(place))
        if found.operation in ("get", "head") and found.hashed is None and len(self._same) < REMEMBERED:
            self._same[place] = found
        return found

    def _request(self, operation: str, number: int, key: str) -> Request:
        found = Request(b"", operation=operation, number=number, key=key)
        size = self.phase.size
        match operation:
            case "put" | "replace":
                found.head, found.size = self._head("PUT", self._path(key), more=b"Content-Length: %d\r\n" % size), size
                if size <= JOINED_BYTES_MAX:
                    found.head = b"".join((found.head, *self._content.pieces(key, size)))
                else:
                    found.pieces = partial(self._content.pieces, key, size)
            case "multipart":
                self._begin(found, upload(size))
            case "copy":
                found.key = COPIES + self._beside(key)
                self._begin(found, copy(self._path(key)))
            case "get":
                found.head = self._read("GET", key)
            case "range":
                length = self.phase.range_size or max(1, size // 8)
                start = self._random.randrange(max(1, size - length + 1))
                found.head = self._read("GET", key)[:-2] + b"Range: bytes=%d-%d\r\n\r\n" % (start, start + length - 1)
                found.span = range(start, start + length)
            case "head":
                found.head, found.bodyless = self._read("HEAD", key), True
            case "missing":
                path = self._path(self._beside(key))
                found.head, found.bodyless, found.refusal = self._head("HEAD", path), True, 404
            case "list":
                found.head, found.keep = self._list(("start-after", self.job.prefix + key)), True
            case "folders":
                above = f"{self.job.prefix}{key.partition('/')[0]}/"
                found.head, found.keep = self._list(("prefix", above), ("delimiter", "/")), True
            case _:
                found.head = self._head("DELETE", self._path(key))
        if self.phase.verify and operation in ("get", "range"):
            found.hashed = xxhash.xxh3_128()
            found.sink = found.hashed.update
        return found

    def _beside(self, key: str) -> str:
        """A key that nothing has."""
        return f"{key}.{self._random.getrandbits(48):x}"

    def _begin(self, request: Request, exchanges: Exchanges) -> None:
        request.exchanges, request.size, request.keep = exchanges, self.phase.size, True
        self._turn_into(request, next(exchanges))

    def _turn_into(self, request: Request, exchange: Exchange) -> None:
        method, query, document, span, source = exchange
        length = b"Content-Length: %d\r\n" % (len(document) + len(span))
        request.head = self._head(method, self._path(request.key), query, length, source) + document
        request.pieces = partial(self._content.pieces, request.key, span.stop, start=span.start)

    def _list(self, *query: tuple[str, str]) -> bytes:
        return self._head(
            "GET", f"/{self.job.bucket}", (("list-type", "2"), ("max-keys", str(self.phase.keys)), *query)
        )

    def _path(self, key: str) -> str:
        return f"/{self.job.bucket}/{self.job.prefix}{key}"

    def _read(self, method: str, key: str) -> bytes:
        head = self._heads.get((method, key))
        if head is None:
            if len(self._heads) >= REMEMBERED:
                self._heads.clear()
            head = self._heads[method, key] = self._head(method, self._path(key))
        return head

    def _head(
        self, method: str, path: str, query: tuple[tuple[str, str], ...] = (), more: bytes = b"", source: str = ""
    ) -> bytes:
        target = self._signer.target(method, path, query, source)
        if source:
            more += f"{COPY_SOURCE}: {source}\r\n".encode()
        return b"".join((f"{method} {target}".encode(), self._tail, more, b"\r\n"))

    def _new(self) -> int:
        if self._again:
            return self._again.pop()
        self._next += 1
        return self._next - 1

    def _take(self) -> int:
        """For one connection alone: what another deletes meanwhile could not be read."""
        place = -1 if self.phase.in_order else self._random.randrange(len(self._unused))
        self._unused[place], self._unused[-1] = self._unused[-1], self._unused[place]
        return self._unused.pop()

    def _release(self, request: Request) -> None:
        if request.operation != "delete":
            self._unused.append(request.number)

    def _digest(self, key: str, size: int) -> bytes:
        if len(self._digests) >= REMEMBERED:
            self._digests.clear()
        found = self._digests.get(key)
        if found is None:
            found = self._digests[key] = self._content.digest(key, size)
        return found
