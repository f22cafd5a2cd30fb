"""The gateway as a service: bounds, time-outs, engines that fail, long answers, shutdown. In process only."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import logging
import socket
import threading
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from types import SimpleNamespace
from typing import Any
from xml.etree import ElementTree

import pytest
from botocore.exceptions import ClientError

from gateway.app import CLIENT_GONE
from gateway.handlers.call import Call
from gateway.handlers.downloads import WRITE_BYTES
from gateway.places import TRANSFER_BYTES_MIN
from gateway.port import Engine
from gateway.s3.errors import S3Error
from objstore.engine.admission import DELETES_AT_ONCE, LINES
from objstore.engine.sealing import Sealing
from objstore.engine.types import ObjectInfo
from objstore.model import errors
from objstore.ports import Buffer
from tests.s3.conftest import Endpoint, make_client
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY, LocalGateway, local_gateway, settings
from tests.s3.memory_engine import MemoryEngine
from tests.s3.test_unparsed import eventually
from tests.s3.wire import Wire

SIZE = 1 << 20
TWO_SPACES = b"1\r\n \r\n1\r\n \r\n"  # as they come in the chunked transfer encoding


@contextmanager
def serving(engine: Engine, **changes: Any) -> Iterator[tuple[LocalGateway, Wire]]:
    with local_gateway(engine, settings(**changes)) as gateway, connect(gateway) as wire:
        assert wire.request("PUT", "/bucket").status == 200
        yield gateway, wire


def connect(gateway: LocalGateway) -> Wire:
    return Wire(gateway.host, gateway.port, ACCESS_KEY, SECRET_KEY)


def begin_put(wire: Wire, size: int = 1000) -> None:
    """The head of a PUT, and one byte of its body."""
    head, _ = wire.head("PUT", "/bucket/k", {"content-length": str(size), "expect": "100-continue"}, "UNSIGNED-PAYLOAD")
    wire.send(head)
    assert wire.answer().status == 100
    wire.send(b"x")


class BreakingEngine(MemoryEngine):
    """Reads end after `good` bytes, with an error if there is one."""

    def __init__(self, good: int, error: Exception | None) -> None:
        super().__init__()
        whole = self.read

        async def read(
            info: ObjectInfo, offset: int, length: int, sealing: Sealing | None = None
        ) -> AsyncIterator[Buffer]:
            if good:
                async for buffer in whole(info, offset, good, sealing):
                    yield buffer
            if error is not None:
                raise error

        self.read = read


class GatedEngine(MemoryEngine):
    """Completions wait until `gate` is set (from any thread); then `error`, if any, is raised."""

    def __init__(self, error: Exception | None = None) -> None:
        super().__init__()
        self.gate = threading.Event()
        complete = self.complete_upload

        async def gated(*arguments: Any, **options: Any) -> ObjectInfo:
            await asyncio.get_running_loop().run_in_executor(None, self.gate.wait, 20)
            if error:
                raise error
            return await complete(*arguments, **options)

        self.complete_upload = gated


# --- reads that fail


@pytest.mark.parametrize("error", [errors.QuorumLost("shards are gone"), RuntimeError("a bug"), None])
@pytest.mark.parametrize("good", [WRITE_BYTES - 1, WRITE_BYTES, 2 * WRITE_BYTES - 1])
def test_a_read_that_ends_early_breaks_the_connection_once_bytes_have_left(error: Exception | None, good: int) -> None:
    with serving(BreakingEngine(good, error)) as (_, wire):
        wire.request("PUT", "/bucket/k", bytes(2 * WRITE_BYTES))
        answer = wire.request("GET", "/bucket/k")
        assert (answer.status // 100, answer.complete) == ((5, True) if good < WRITE_BYTES else (2, False))


@pytest.mark.parametrize(
    ("error", "status", "code"),
    [
        (errors.QuorumLost("3 of 6 shards answer, 4 are needed"), 503, "ServiceUnavailable"),
        (errors.Overloaded("full"), 503, "SlowDown"),
        (errors.Corrupt("rotten"), 500, "InternalError"),
        (RuntimeError("a bug"), 500, "InternalError"),
    ],
)
def test_a_read_that_cannot_begin_is_a_clean_error(error: Exception, status: int, code: str) -> None:
    with serving(BreakingEngine(0, error)) as (_, wire):
        wire.request("PUT", "/bucket/k", bytes(SIZE))
        answer = wire.request("GET", "/bucket/k")
        assert (answer.status, answer.code) == (status, code)
        assert ("retry-after" in answer.headers) is (status == 503)
        assert wire.request("HEAD", "/bucket/k").status == 200  # and the connection lives on


def test_boto3_pauses_for_a_second_after_a_503(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []
    monkeypatch.setattr("botocore.endpoint.time", SimpleNamespace(**vars(time) | {"sleep": pauses.append}))
    with serving(BreakingEngine(0, errors.QuorumLost("shards are gone"))) as (gateway, wire):
        wire.request("PUT", "/bucket/k", bytes(SIZE))
        s3 = make_client(Endpoint(gateway.url, ACCESS_KEY, SECRET_KEY), retries={"mode": "standard"})
        with closing(s3), pytest.raises(ClientError, match="ServiceUnavailable"):
            s3.get_object(Bucket="bucket", Key="k")
    assert pauses == [1.0, 1.0]


def test_an_unforeseen_error_is_logged_under_its_request_id(caplog: pytest.LogCaptureFixture) -> None:
    with serving(BreakingEngine(0, RuntimeError("what nobody foresaw"))) as (_, wire):
        wire.request("PUT", "/bucket/k", bytes(SIZE))
        answer = wire.request("GET", "/bucket/k")
    assert b"what nobody foresaw" not in answer.body
    said = [vars(record) for record in caplog.records if record.exc_info]
    assert [record["request_id"] for record in said] == [answer.headers["x-amz-request-id"]]
    assert "what nobody foresaw" in caplog.text


# --- bounds and time-outs


def test_a_body_that_stops_coming_times_out() -> None:
    with serving(MemoryEngine(), body_idle_s=0.2) as (_, wire):
        begin_put(wire)
        assert wire.answer().code == "RequestTimeout"
        assert wire.is_closed()


def test_beyond_the_bound_a_request_is_told_to_slow_down() -> None:
    with serving(MemoryEngine(), requests_max=1) as (gateway, wire):
        begin_put(wire, 2)
        with connect(gateway) as other:
            answer = other.request("GET", "/bucket")
            assert (answer.status, answer.code, answer.headers["retry-after"]) == (503, "SlowDown", "1")
            wire.send(b"y")
            assert wire.answer().status == 200
            assert other.request("GET", "/bucket").status == 200


def test_long_uploads_have_places_of_their_own_and_then_take_those_of_others() -> None:
    with serving(MemoryEngine(), requests_max=1, transfers_max=2) as (gateway, wire), ExitStack() as stack:
        wire.request("PUT", "/bucket")
        for _ in range(2):  # all are given back
            stuck = [stack.enter_context(connect(gateway)) for _ in range(3)]
            for one, status in zip(stuck, (200, 200, 503), strict=True):
                begin_put(one, TRANSFER_BYTES_MIN)
                assert wire.request("GET", "/bucket").status == status
            for one in stuck:
                one.send(bytes(TRANSFER_BYTES_MIN - 1))
                assert one.answer().status == 200


@pytest.mark.parametrize(
    ("path", "kind"), [("/bucket", "multipart/form-data; boundary=b"), ("/", "application/x-www-form-urlencoded")]
)
def test_forms_that_nobody_signed_and_that_do_not_come_leave_room_for_others(path: str, kind: str) -> None:
    """Until their fields are there nobody knows whose they are."""
    with serving(MemoryEngine(), requests_max=4) as (gateway, wire), ExitStack() as stack:
        wire.request("PUT", "/bucket")
        lines = (
            f"POST {path} HTTP/1.1",
            "host: x",
            f"content-type: {kind}",
            "content-length: 9",
            "expect: 100-continue",
        )
        for status in (100, 100, 100, 503):
            stuck = stack.enter_context(connect(gateway))
            stuck.send("\r\n".join((*lines, "\r\n")).encode())
            assert stuck.answer().status == status
        assert wire.request("GET", "/bucket").status == 200


def test_the_bucket_may_be_in_the_host_name() -> None:
    with serving(MemoryEngine(), domain="s3.test") as (gateway, wire):
        wire.request("PUT", "/bucket/_objstore/health/ready", b"an object")
        with connect(gateway) as other:
            other.host = "bucket.s3.test:9000"
            assert other.request("GET", "/_objstore/health/ready").body == b"an object"
            assert b"<Name>bucket</Name>" in other.request("GET", "/").body


# --- answers that take long


def complete_request(wire: Wire) -> bytes:
    """A ready completion of one part, as bytes to send."""
    upload = wire.request("POST", "/bucket/k?uploads").body.partition(b"<UploadId>")[2].partition(b"<")[0].decode()
    etag = wire.request("PUT", f"/bucket/k?partNumber=1&uploadId={upload}", b"data").headers["etag"]
    body = (
        f"<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    )
    headers = {"content-length": str(len(body))}
    return wire.head("POST", f"/bucket/k?uploadId={upload}", headers, "UNSIGNED-PAYLOAD")[0] + body.encode()


def test_a_long_completion_is_kept_alive_by_white_space() -> None:
    engine = GatedEngine()
    with serving(engine, patience_s=0.02) as (_, wire):
        wire.send(complete_request(wire))
        wire.wait_for(TWO_SPACES)
        engine.gate.set()
        answer = wire.answer()
        assert answer.status == 200
        assert answer.body.startswith(b"<?xml") and b"?>\n  " in answer.body
        assert answer.body.count(b"<?xml") == 1 and b"CompleteMultipartUploadResult" in answer.body


@pytest.mark.parametrize("how", ["plain", "parsed", "with the next behind it"])
def test_the_connection_goes_on_after_a_long_completion(how: str) -> None:
    engine = GatedEngine()
    with serving(engine, patience_s=0.02) as (_, wire):
        request, following = complete_request(wire), wire.head("GET", "/bucket/k", {})[0]
        wire.send(request.replace(b"\r\n", b"\r\nX-Twice: 1\r\nX-Twice: 2\r\n", how == "parsed"))
        wire.wait_for(TWO_SPACES)
        wire.send(following * (how == "with the next behind it"))
        wire.wait_for(2 * TWO_SPACES)
        engine.gate.set()
        assert wire.answer().body.endswith(b"</CompleteMultipartUploadResult>")
        wire.send(following * (how != "with the next behind it"))
        assert wire.answer().body == b"data"


def test_in_http_1_0_a_long_completion_has_no_chunks_and_ends_with_its_connection() -> None:
    engine = GatedEngine()
    with (
        serving(engine, patience_s=0.02) as (gateway, wire),
        socket.create_connection((gateway.host, gateway.port), 30) as line,
    ):
        line.sendall(complete_request(wire).replace(b"HTTP/1.1\r\n", b"HTTP/1.0\r\nConnection: keep-alive\r\n"))
        with line.makefile("rb") as said:
            head = b"".join(iter(said.readline, b"\r\n")).lower()
            engine.gate.set()
            assert b"transfer-encoding" not in head and b"content-length" not in head and b"keep-alive" not in head
            assert ElementTree.fromstring(said.read()).tag.endswith("CompleteMultipartUploadResult")


def test_a_long_completion_ends_when_its_client_has_gone(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    with serving(GatedEngine(), patience_s=0.02) as (gateway, wire):
        with connect(gateway) as leaving:
            leaving.send(complete_request(wire))
            leaving.wait_for(TWO_SPACES)
        assert eventually(lambda: not gateway.running.traffic.in_flight)
        assert vars(caplog.records[-1])["error"] == CLIENT_GONE


def test_a_long_completion_that_fails_says_so_in_its_body() -> None:
    engine = GatedEngine(errors.PreconditionFailed("exists"))
    with serving(engine, patience_s=0.02) as (_, wire):
        wire.send(complete_request(wire))
        wire.wait_for(TWO_SPACES)
        engine.gate.set()
        answer = wire.answer()
        assert (answer.status, answer.code) == (200, "PreconditionFailed")
        assert wire.request("HEAD", "/bucket/k").status == 404


def test_a_long_completion_that_is_refused_leaves_nothing_for_the_collector(monkeypatch: pytest.MonkeyPatch) -> None:
    engine, gate = MemoryEngine(), asyncio.Event()

    async def refuse(*_: object, **__: object) -> None:
        await gate.wait()
        raise S3Error("InvalidPart")

    monkeypatch.setattr(engine, "complete_upload", refuse)
    gc.collect()
    gc.disable()
    try:
        with serving(engine, patience_s=0.02) as (gateway, wire):
            wire.send(complete_request(wire))
            wire.wait_for(TWO_SPACES)
            gateway.loop.call_soon_threadsafe(gate.set)
            assert wire.answer().code == "InvalidPart"
        assert not any(type(one) is Call and one.engine is engine for one in gc.get_objects())
    finally:
        gc.enable()


def test_a_quick_completion_fails_with_its_status() -> None:
    engine = GatedEngine(errors.PreconditionFailed("exists"))
    engine.gate.set()
    with serving(engine) as (_, wire):
        wire.send(complete_request(wire))
        assert wire.answer().status == 412


# --- deletes of many keys


def begin_delete(wire: Wire, keys: Iterable[str]) -> None:
    body = f"<Delete>{''.join(f'<Object><Key>{key}</Key></Object>' for key in keys)}</Delete>".encode()
    headers = {"content-length": str(len(body)), "content-md5": b64encode(hashlib.md5(body).digest()).decode()}
    wire.send(wire.head("POST", "/bucket?delete", headers, "UNSIGNED-PAYLOAD")[0] + body)


def test_large_deletes_wait_in_line_by_how_many_keys_they_have_and_a_small_one_passes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(LINES, "large_deletes", LINES["large_deletes"]._replace(still_s=60.0))
    engine, gate, begun = MemoryEngine(), threading.Event(), list[str]()
    delete = engine.delete_object

    async def gated(bucket: str, key: str, *arguments: Any, **options: Any) -> Any:
        begun.append(key)
        while key != "small" and not gate.is_set():  # noqa: ASYNC110  it is set by another thread
            await asyncio.sleep(0.01)
        return await delete(bucket, key, *arguments, **options)

    monkeypatch.setattr(engine, "delete_object", gated)
    with serving(engine) as (gateway, small), ExitStack() as stack:
        stack.callback(gate.set)
        wires = [stack.enter_context(connect(gateway)) for _ in range(6)]
        for number, wire in enumerate(wires[:3]):
            begin_delete(wire, [f"versions{number}"] * 200)
        assert eventually(lambda: len(begun) == 3)
        for wire in wires[3:]:
            begin_delete(wire, map(str, range(200)))
        assert eventually(lambda: gateway.running.traffic.waiting["large_deletes"] == 2)
        begin_delete(small, ["small"])
        assert small.answer().body.count(b"<Deleted>") == 1 and len(begun) == 3 + DELETES_AT_ONCE + 1
        gate.set()
        assert [wire.answer().body.count(b"<Deleted>") for wire in wires] == [200] * 6


# --- shutdown


def test_shutdown_lets_a_request_in_flight_end() -> None:
    with serving(MemoryEngine()) as (gateway, wire), connect(gateway) as idle:
        begin_put(wire, 2)
        closing = gateway.close(10.0)
        assert idle.is_closed()
        with pytest.raises(ConnectionError):
            connect(gateway)
        wire.send(b"y")
        answer = wire.answer()
        assert (answer.status, answer.headers["connection"]) == (200, "close")
        assert wire.is_closed()
        closing.result(10)


def test_before_it_stops_it_serves_on_and_tells_balancers_to_go_elsewhere() -> None:
    """A request whose headers have left keeps its connection; every later answer is the last of its own."""
    with serving(MemoryEngine()) as (gateway, wire):
        wire.request("PUT", "/bucket/long", bytes(32 << 20))
        with connect(gateway) as streaming:
            streaming.send(streaming.head("GET", "/bucket/long", {})[0])
            streaming.wait_for(b"\r\n\r\n")
            closing = gateway.close(10.0, notice_s=60.0)
            with connect(gateway) as check:
                check.send(b"GET /_objstore/health/ready HTTP/1.1\r\nhost: x\r\n\r\n")
                assert check.answer().status == 503
            answer = wire.request("PUT", "/bucket/k", b"served")
            assert (answer.status, answer.headers["connection"]) == (200, "close")
            assert wire.is_closed()
            with connect(gateway) as fresh:
                answer = fresh.request("GET", "/bucket/k")
                assert (answer.body, answer.headers["connection"]) == (b"served", "close")
            assert streaming.answer().complete
            assert streaming.request("HEAD", "/bucket/k").headers["connection"] == "close"
            closing.cancel()


def test_shutdown_cuts_off_what_does_not_end() -> None:
    with serving(MemoryEngine()) as (gateway, wire):
        begin_put(wire)
        gateway.close(0.1).result(10)
        assert wire.is_closed()


# --- what answers say of themselves


@pytest.mark.parametrize(
    ("version", "asked", "told"),
    [(b"1.1", "", None), (b"1.1", "close", "close"), (b"1.0", "", None), (b"1.0", "keep-alive", "keep-alive")],
)
def test_an_answer_says_whether_its_connection_stays(version: bytes, asked: str, told: str | None) -> None:
    with serving(MemoryEngine()) as (_, wire):
        head, _ = wire.head("GET", "/bucket?location", {"connection": asked} if asked else {})
        wire.send(head.replace(b"HTTP/1.1", b"HTTP/" + version))
        answer = wire.answer()
        assert (answer.status, answer.headers.get("connection")) == (200, told)
        if told == "close" or (version, asked) == (b"1.0", ""):
            assert wire.is_closed()
        else:
            assert wire.request("HEAD", "/bucket").status == 200


def test_an_answer_without_a_body_has_the_length_that_http_wants() -> None:
    with serving(MemoryEngine()) as (_, wire):
        etag = wire.request("PUT", "/bucket/k", b"12345").headers["etag"]
        requests: list[tuple[str, str, dict[str, str], int, str | None]] = [
            ("PUT", "/bucket/l", {}, 200, "0"),
            ("HEAD", "/bucket/k", {}, 200, "5"),
            ("HEAD", "/bucket/k", {"range": "bytes=1-2"}, 206, "2"),
            ("HEAD", "/bucket/missing", {}, 404, "0"),
            ("HEAD", "/nobody/k", {}, 404, "0"),
            ("HEAD", "/bucket", {}, 200, "0"),
            ("GET", "/bucket/k", {"if_none_match": etag}, 304, None),
            ("DELETE", "/bucket/k", {}, 204, None),
        ]
        for method, path, headers, status, length in requests:
            answer = wire.request(method, path, **headers)
            assert (answer.status, answer.headers.get("content-length"), answer.body) == (status, length, b"")
            assert answer.headers["date"].endswith("GMT") and answer.headers["server"] == "objstore"


# --- access log


def test_the_access_log_has_a_record_per_request(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, logger="gateway.access")
    with serving(MemoryEngine()) as (_, wire):
        wire.request("PUT", "/bucket/k", b"12345")
        wire.request("GET", "/bucket/k?x-id=GetObject")
        wire.request("GET", "/bucket/missing")
    records = [vars(record) for record in caplog.records if record.name == "gateway.access"]
    columns = ("operation", "path", "status", "error", "bytes_in", "access_key")
    assert [tuple(record[column] for column in columns) for record in records[1:]] == [
        ("PutObject", "/bucket/k", 200, "", 5, ACCESS_KEY),
        ("GetObject", "/bucket/k", 200, "", 0, ACCESS_KEY),
        ("GetObject", "/bucket/missing", 404, "NoSuchKey", 0, ACCESS_KEY),
    ]
    assert records[2]["bytes_out"] == 5
