"""One HTTP/1.1 connection that spends as little as possible: a request is bytes, an answer a status and a count.

No event loop stands behind it: whoever has it waits for its socket and calls `send` and `receive`, which never wait.
A small exchange is then one `send`, one `recv` and one match. The body of an answer is not kept but
counted, given to `sink` as it comes, or kept if it is small and asked for. Chunked answers are read too; anything else
than HTTP/1.1 with a length or chunks is a broken connection.
"""

from __future__ import annotations

import re
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterable, Iterator

import msgspec

Sink = Callable[[memoryview], None]

BUFFER_BYTES = 256 * 1024  # stays in the cache of a core
HEAD_BYTES_MAX = 64 * 1024
CONNECT_TIMEOUT_S = 10.0
TURNS = 16  # reads or writes in a row of one connection, while others wait
_WAITS = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)
# The whole head in one call, with all that says where the answer ends. Atomic: it fails fast on half a head.
_HEAD = re.compile(
    rb"""HTTP/1\.\d[ ](\d{3}) [^\r]*+ \r\n
    (?> content-length: [ \t]*+ ([^\r]*+) \r\n
      | transfer-encoding: [ \t]*+ (chunked) [ \t]*+ \r\n
      | connection: [ \t]*+ (close) [ \t]*+ \r\n
      | [^\r]++ \r\n
    )* \r\n""",
    re.IGNORECASE | re.VERBOSE,
)


class Question(msgspec.Struct, gc=False):
    """What is sent, and what becomes of the answer. A connection does not change it."""

    head: bytes
    pieces: Callable[[], Iterable[bytes | memoryview]] = tuple  # of the body
    sink: Sink | None = None
    keep: bool = False  # head and body of the answer; the body of a refusal is kept in any case
    bodyless: bool = False  # the answer to HEAD


class Answer(msgspec.Struct, gc=False):
    status: int
    first_byte_s: float = 0.0  # since the request was sent
    size: int = 0  # bytes of the body
    body: bytearray = msgspec.field(default_factory=bytearray)  # if it was kept
    head: bytes = b""  # likewise


class Connection:
    """Use `open_connection`. One request at a time. `buffer`: may be that of all connections of a thread."""

    __slots__ = (
        "_answer", "_buffer", "_chunks", "_closes", "_head", "_left", "_out", "_pieces", "_question", "_sent", "_sink",
        "_socket", "began",
    )  # fmt: skip

    def __init__(self, sock: socket.socket, buffer: bytearray | None = None) -> None:
        self._socket: socket.socket | None = sock
        self._buffer = memoryview(bytearray(BUFFER_BYTES) if buffer is None else buffer)
        self._question = Question(b"")
        self.began = 0.0  # when it was asked, by time.monotonic
        self._head = b""  # of an answer that did not come at once
        self._answer: Answer | None = None  # whose body is not whole yet
        self._left = 0  # of the body
        self._chunks: _Chunks | None = None
        self._sink: Sink | None = None
        self._closes: bytes | None = None  # the server says so
        self._out: memoryview | bytes = b""
        self._sent = 0  # of this question
        self._pieces: Iterator[bytes | memoryview] = iter(())

    @property
    def is_open(self) -> bool:
        return self._socket is not None

    @property
    def moved(self) -> int:
        """Bytes of the last question that were sent, and of an answer of known length that is still coming."""
        return self._sent + (self._answer.size - self._left if self._answer is not None else 0)

    def fileno(self) -> int:
        """-1 once it is closed."""
        return self._socket.fileno() if self._socket is not None else -1

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    # --- for whoever waits for the socket ---

    def begin(self, question: Question) -> bool:
        """As `send`."""
        self._question, self._out, self._sent = question, question.head, 0
        self._pieces = filter(None, question.pieces())  # an empty one would be taken for the end
        self.began = time.monotonic()
        return self.send()

    def send(self) -> bool:
        """Whether all is sent; else it is to be called again when the socket takes more. Raises OSError."""
        sock = self._socket
        if sock is None:
            raise ConnectionResetError("the connection is closed")
        try:
            for _ in range(TURNS):
                sent = sock.send(out := self._out)
                self._sent += sent
                self._out = memoryview(out)[sent:] if sent < len(out) else next(self._pieces, b"")
                if not self._out:
                    return True
            return False
        except _WAITS:
            return False
        except OSError:
            self.close()
            raise

    def receive(self) -> Answer | None:
        """The answer once it is whole. To be called when there is something to read. Raises OSError."""
        sock = self._socket
        if sock is None:
            raise ConnectionResetError("the connection is closed")
        turns = 0
        try:
            while count := sock.recv_into(self._buffer):
                if answer := self._take(self._buffer[:count]):
                    return answer
                turns += 1
                decrypts = isinstance(sock, ssl.SSLSocket)  # what it has decrypted no longer waits in the socket
                if not decrypts and (count < BUFFER_BYTES // 2 or turns > TURNS):
                    return None
            raise ConnectionResetError("the server closed the connection")
        except _WAITS:
            return None
        except ValueError as error:
            self.close()
            raise ConnectionError(f"not HTTP: {error}") from None
        except OSError:
            self.close()
            raise

    def ask(
        self,
        head: bytes,
        body: Iterable[bytes | memoryview] = (),
        *,
        sink: Sink | None = None,
        keep: bool = False,
        bodyless: bool = False,
        timeout_s: float = 60.0,
    ) -> Answer:
        """The whole exchange, waiting. Raises OSError, of which TimeoutError is one; the connection is closed then."""
        deadline = time.monotonic() + timeout_s
        sent = self.begin(Question(head, lambda: body, sink, keep, bodyless))
        while True:
            waits = select.POLLIN if sent else select.POLLIN | select.POLLOUT
            poll = select.poll()
            poll.register(self.fileno(), waits)
            found = poll.poll(max(0.0, deadline - time.monotonic()) * 1000)
            if not found:
                self.close()
                raise TimeoutError(f"no answer in {timeout_s:g} s")
            events = found[0][1]
            if events & ~select.POLLOUT and (answer := self.receive()) is not None:
                return answer
            if events & select.POLLOUT:
                sent = self.send()

    # --- reading ---

    def _take(self, data: memoryview) -> Answer | None:
        """What has come next; the answer if that was its end."""
        answer = self._answer
        if answer is None:
            if self._head:
                data, self._head = memoryview(self._head + data), b""
            found = _HEAD.match(data)
            if found is None:
                self._head = bytes(data)
                if b"\r\n\r\n" in self._head or len(data) > HEAD_BYTES_MAX:
                    raise ValueError(f"no head in {self._head[:20]!r}")
                return None
            code, length, chunked, self._closes = found.groups()
            status, data, question = int(code), data[found.end() :], self._question
            if status == 100:
                return self._take(data)
            answer = Answer(status, time.monotonic() - self.began)
            if question.keep:
                answer.head = found[0]
            self._sink = answer.body.extend if question.keep or status >= 300 else question.sink
            if not question.bodyless and status not in (204, 304):
                if length:
                    self._left = answer.size = int(length)
                elif chunked:
                    self._chunks = _Chunks()
        if self._chunks is not None:
            if not self._chunks.take(data, self._sink):
                self._answer = answer
                return None
            answer.size, self._chunks = self._chunks.size, None
        else:
            self._left -= len(data)
            if self._sink is not None:
                self._sink(data)
            if self._left:
                if self._left < 0:
                    raise ValueError("more than one answer to one request")
                self._answer = answer
                return None
        self._answer = None
        if self._closes or self._out:  # ... it was refused before all was sent
            self.close()
        return answer


class _Chunks:
    """Chunked transfer coding, RFC 9112 §7.1, without trailers."""

    def __init__(self) -> None:
        self.size = 0  # of all data so far
        self._line = bytearray()
        self._left = 0
        self._state = "size"  # "size" | "data" | "gap" | "last"

    def take(self, data: memoryview, sink: Sink | None) -> bool:
        """Whether that was the end."""
        at = 0
        while at < len(data):
            if self._state == "data":
                part = data[at : at + self._left]
                if sink is not None:
                    sink(part)
                self.size += len(part)
                at += len(part)
                self._left -= len(part)
                if not self._left:
                    self._state = "gap"
                continue
            self._line += data[at : at + 1]
            at += 1
            if not self._line.endswith(b"\r\n"):
                continue
            line, self._line = bytes(self._line[:-2]), bytearray()
            if self._state == "size":
                self._left = int(line.split(b";")[0], 16)
                self._state = "data" if self._left else "last"
            elif self._state == "gap":
                self._state = "size"
            elif not line:
                return True
        return False


def open_connection(host: str, port: int, *, tls: bool = False, buffer: bytearray | None = None) -> Connection:
    """Waits for it. Raises OSError."""
    sock = socket.create_connection((host, port), CONNECT_TIMEOUT_S)
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            sock = ssl.create_default_context().wrap_socket(sock, server_hostname=host)
        sock.setblocking(False)
    except OSError:
        sock.close()
        raise
    return Connection(sock, buffer)
