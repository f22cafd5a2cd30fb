"""What HAProxy sends again when a gateway ends without an answer, by a stand-in that does so with each new request."""

from __future__ import annotations

import http.client
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from objstore.deploy.site import READY_PATH
from tests.process.balancer import balancer

seen: Counter[str] = Counter()  # by target


class Breaks(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self) -> None:
        if "transfer-encoding" in self.headers:
            while self.rfile.read(int(self.rfile.readline(), 16) + 2) != b"\r\n":
                pass
        self.rfile.read(int(self.headers.get("content-length", 0)))
        seen[self.path] += 1
        self.close_connection = True
        if seen[self.path] > 1 or self.path == READY_PATH:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    do_GET = do_PUT = do_POST = do_DELETE = answer


@pytest.fixture(scope="module")
def front(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Breaks) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{server.server_port}"
        try:
            with balancer(tmp_path_factory.mktemp("balancer"), {"g1": address, "g2": address}) as running:
                yield running.url.removeprefix("http://")
        finally:
            server.shutdown()


STREAMED = {"Transfer-Encoding": "chunked", "Expect": "100-continue", "x-amz-decoded-content-length": "3"}


@pytest.mark.parametrize(
    ("method", "target", "headers", "is_repeated"),
    [
        ("PUT", "/b/plain", {}, True),
        ("PUT", "/b/streamed", STREAMED, True),
        ("DELETE", "/b/deleted", {}, True),
        ("PUT", "/b/token?renameObject", {"x-amz-rename-source": "a", "x-amz-client-token": "t"}, True),
        ("PUT", "/b/renamed?renameObject", {"x-amz-rename-source": "a"}, False),
        ("PUT", "/b/empty?renameObject", {"x-amz-rename-source": "a", "x-amz-client-token": ""}, False),
        ("PUT", "/b/created", {"If-None-Match": "*"}, False),
        ("PUT", "/b/appended", {"x-amz-write-offset-bytes": "3"}, False),
        ("PUT", "/b/both", {**STREAMED, "x-amz-write-offset-bytes": "3"}, False),
        ("PUT", "/b/presigned?X-Amz-Write-Offset-Bytes=3", {}, False),
        ("POST", "/b/begun?uploads", {}, False),
    ],
)
def test_writes_are_sent_again_but_not_those_that_depend_on_what_is_there(
    front: str, method: str, target: str, headers: dict[str, str], is_repeated: bool
) -> None:
    with closing(http.client.HTTPConnection(front, timeout=20)) as connection:
        body = b"abc" if method == "PUT" else None  # HAProxy waits for no other: it would be a race
        connection.request(method, target, body, headers, encode_chunked=True)
        status = connection.getresponse().status
    assert (status, seen[target]) == ((200, 2) if is_repeated else (502, 1))
