"""A plain request that comes whole is never parsed: it is done once, answered and logged as any other."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import logging
import random
import re
import socket
import struct
import threading
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from gateway.app import BODY_BYTES_MAX
from gateway.handlers.responses import Whole
from tests.s3.local_gateway import ACCESS_KEY, SECRET_KEY
from tests.s3.rig import Heard, Rig, X, set_policy
from tests.s3.rig import rig as rig
from tests.s3.test_ready import RULES
from tests.s3.wire import Wire

LARGE = random.Random(1).randbytes(12 << 20)  # more than sockets hold
PART = b"a part"
DELETION = b"<Delete><Object><Key>x</Key></Object></Delete>"
OF_THE_MOMENT = re.compile(rb"<(UploadId|LastModified)>[^<]*")


def write(rig: Rig, method: str = "PUT", path: str = "/mine/x", body: bytes = b"two", **more: str) -> bytes:
    headers = {name.replace("_", "-"): value for name, value in more.items()}
    body = body if method in ("PUT", "POST") else b""
    with Wire(rig.gateway.host, rig.gateway.port, ACCESS_KEY, SECRET_KEY) as wire:
        head, _ = wire.head(
            method, path, {"content-length": str(len(body)), **headers}, hashlib.sha256(body).hexdigest()
        )
    return head + body


@contextlib.contextmanager
def at_one_moment(rig: Rig) -> Iterator[None]:
    """The gateway reads nothing of what is sent in here before all of it is there."""
    stands, sent = threading.Event(), threading.Event()
    rig.gateway.loop.call_soon_threadsafe(lambda: (stands.set(), sent.wait(30)))
    assert stands.wait(30)
    yield
    sent.set()


def eventually(holds: Callable[[], object]) -> bool:
    until = time.monotonic() + 30
    while not holds() and time.monotonic() < until:
        time.sleep(0.002)
    return bool(holds())


def stored(rig: Rig) -> bytes:
    return bytes(rig.s3.get_object(**X)["Body"].read())


def hold_puts(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> tuple[list[str], Callable[[], object]]:
    """Their keys as they begin, and what lets them go on."""
    put, gate, begun = rig.engine.put_object, asyncio.Event(), list[str]()

    async def slow(bucket: str, key: str, *rest: Any, **more: Any) -> Any:
        begun.append(key)
        await gate.wait()
        return await put(bucket, key, *rest, **more)

    monkeypatch.setattr(rig.engine, "put_object", slow)
    return begun, lambda: rig.gateway.loop.call_soon_threadsafe(gate.set)


def copy(rig: Rig, path: str = "/mine/y", source: str = "/mine/x", **more: str) -> bytes:
    return write(rig, path=path, body=b"", x_amz_copy_source=source, **more)


def upload(rig: Rig) -> str:
    """The query of a new one, with PART as its first."""
    made = rig.s3.create_multipart_upload(**X)["UploadId"]
    rig.s3.upload_part(**X, UploadId=made, PartNumber=1, Body=PART)
    return f"uploadId={made}"


def complete(rig: Rig, part: bytes = PART) -> bytes:
    named = b"<Part><PartNumber>1</PartNumber><ETag>%b</ETag></Part>" % hashlib.md5(part).hexdigest().encode()
    return write(
        rig, "POST", f"/mine/x?{upload(rig)}", b"<CompleteMultipartUpload>%b</CompleteMultipartUpload>" % named
    )


def delete_many(rig: Rig, digested: bytes = DELETION, **more: str) -> bytes:
    digest = b64encode(hashlib.md5(digested).digest()).decode()
    return write(rig, "POST", "/mine?delete", DELETION, content_md5=digest, **more)


REQUESTS: dict[str, tuple[int, Callable[[Rig], bytes]]] = {
    "put": (200, write),
    "empty": (200, lambda rig: write(rig, body=b"")),
    "in fragments": (200, lambda rig: write(rig, body=bytes(40_000))),
    "described": (200, lambda rig: write(rig, x_amz_meta_of="mine", x_amz_checksum_crc32="EcqKZg==")),
    "presigned": (200, lambda rig: rig.request(method="PUT", more="Content-Length: 2\r\n") + b"ab"),
    "delete": (204, lambda rig: write(rig, "DELETE")),
    "encrypted": (200, lambda rig: write(rig, x_amz_server_side_encryption="AES256")),
    "encrypted by a service": (501, lambda rig: write(rig, x_amz_server_side_encryption="aws:kms")),
    "copy": (200, copy),
    "copy of nothing": (404, lambda rig: copy(rig, source="/mine/z")),
    "copy of what is no more": (412, lambda rig: copy(rig, x_amz_copy_source_if_match="other")),
    "copy to a part": (200, lambda rig: copy(rig, f"/mine/x?partNumber=2&{upload(rig)}")),
    "begin an upload": (200, lambda rig: write(rig, "POST", "/mine/x?uploads", b"")),
    "complete": (200, complete),
    "complete with another part": (400, lambda rig: complete(rig, b"other")),
    "abort": (204, lambda rig: write(rig, "DELETE", f"/mine/x?{upload(rig)}")),
    "delete many": (200, delete_many),
    "delete many by another digest": (400, lambda rig: delete_many(rig, b"other")),
    "delete many of other bytes": (400, lambda rig: delete_many(rig).replace(b">x<", b">y<")),
    "other bytes": (400, lambda rig: write(rig)[:-1] + b"!"),
    "condition": (412, lambda rig: write(rig, if_none_match="*")),
    "no bucket": (404, lambda rig: write(rig, path="/other/x")),
    "no length": (411, lambda rig: rig.request(method="PUT")),
    "head of what is no more": (412, lambda rig: rig.request(method="HEAD", more="If-Match: other\r\n")),
    "head of nothing": (404, lambda rig: write(rig, "HEAD", "/mine/y")),
    "get of nothing": (404, lambda rig: write(rig, "GET", "/mine/y")),
    "get of fragments": (200, lambda rig: rig.request()),
    "get of a range": (206, lambda rig: rig.request(more="Range: bytes=7-99999\r\n")),
    "get of a few bytes": (206, lambda rig: rig.request(more="Range: bytes=7-9\r\n")),
    "get of what is no more": (412, lambda rig: rig.request(more="If-Match: other\r\n")),
}


@pytest.mark.parametrize("kind", REQUESTS)
def test_answer_and_log_are_those_of_a_request_that_was_parsed(
    rig: Rig, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    def seen(heard: Heard) -> tuple[object, ...]:
        assert eventually(lambda: not rig.gateway.running.traffic.in_flight)  # a download is logged after its last byte
        line = vars(caplog.records[-1])
        assert line["request_id"] == rig.ids[-1]
        fields = ("msg", "remote", "access_key", "operation", "status", "error", "bytes_in", "bytes_out")
        body = OF_THE_MOMENT.sub(b"", heard.body.replace(rig.ids[-1].encode(), b""))
        return heard._replace(body=body), *map(line.get, fields)

    rig.s3.put_bucket_lifecycle_configuration(Bucket="mine", LifecycleConfiguration=RULES)
    rig.s3.put_object(**X, Body=LARGE[:200_000])
    rig.s3.head_object(**X)
    caplog.set_level(logging.INFO, "gateway.access")
    status, make = REQUESTS[kind]
    request, parsed = make(rig), rig.parsed
    with at_one_moment(rig):
        rig.line.sendall(request)
    heard = rig.hear(head=kind.startswith("head"))
    assert (heard.status, rig.parsed) == (status, parsed)
    unparsed = seen(heard)
    request, parsed = make(rig), rig.parsed
    assert unparsed == seen(rig.ask_handler(request)) and rig.parsed == parsed + 1


@pytest.mark.parametrize("more", [{}, {"expect": "100-continue"}])
def test_a_document_that_comes_after_its_head_is_waited_for(rig: Rig, more: dict[str, str]) -> None:
    request = delete_many(rig, **more)
    rig.line.sendall(request.removesuffix(DELETION))
    assert not more or rig.file.readline() + rig.file.readline() == b"HTTP/1.1 100 Continue\r\n\r\n"
    rig.let_gateway_read()
    parsed = rig.parsed
    assert b"<Deleted><Key>x</Key>" in rig.ask(DELETION).body and rig.ask(rig.request()).status == 404
    assert rig.parsed == parsed


def test_a_download_whose_object_had_to_be_looked_up_is_not_parsed(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    rig.s3.put_object(**X, Body=LARGE)
    release = rig.hold_reads(monkeypatch)
    parsed = rig.parsed
    rig.line.sendall(rig.request())
    assert eventually(lambda: rig.waiting)
    release()
    assert (rig.hear().body == LARGE, rig.parsed, rig.reads) == (True, parsed, 1)


@pytest.mark.parametrize("meanwhile", ["the next request", "the end of requests", "the stop of the gateway"])
def test_a_download_is_sent_once_and_whole_whatever_comes(rig: Rig, meanwhile: str) -> None:
    rig.s3.put_object(**X, Body=LARGE)
    rig.line.sendall(rig.request())
    assert rig.line.recv(1, socket.MSG_PEEK) and rig.gateway.running.traffic.in_flight == 1
    if meanwhile == "the stop of the gateway":
        rig.gateway.close(30)
    else:
        if meanwhile == "the next request":
            rig.line.sendall(rig.request(more="Range: bytes=0-9\r\n"))
        rig.line.shutdown(socket.SHUT_WR)
        rig.let_gateway_read()
    assert rig.hear().body == LARGE
    assert meanwhile != "the next request" or rig.hear().body == LARGE[:10]
    assert rig.file.read() == b""


def test_a_signature_is_of_one_method(rig: Rig) -> None:
    assert rig.ask(b"DELETE" + rig.request()[3:]).status == 403 and stored(rig) == b"one"


@pytest.mark.parametrize("how", ["with the next", "long", "odd answer"])
def test_any_other_is_parsed(rig: Rig, how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    inner = write(rig, "DELETE")
    body = inner + bytes(BODY_BYTES_MAX if how == "long" else 0)
    request, parsed = write(rig, body=body), rig.parsed
    if how == "odd answer":
        monkeypatch.setattr(Whole, "render", lambda *_: None)
    assert rig.ask(request + (rig.request() if how == "with the next" else b"")).status == 200
    assert how != "with the next" or rig.hear().body == body
    assert (rig.parsed > parsed or how == "odd answer") and stored(rig) == body


def test_one_that_waits_is_in_flight_is_not_overtaken_and_is_done_once(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    for one in (write(rig), rig.request(), write(rig, path="/mine/y")):
        rig.line.sendall(one)
        rig.let_gateway_read()
        assert eventually(lambda: begun) and (begun, rig.gateway.running.traffic.in_flight) == (["x"], 1)
    release()
    assert [rig.hear().body for _ in range(3)] == [b"", b"two", b""] and begun == ["x", "y"]


def test_a_client_that_has_closed_its_direction_is_answered(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    rig.line.sendall(write(rig))
    rig.line.shutdown(socket.SHUT_WR)
    rig.let_gateway_read()
    release()
    assert (rig.hear().status, rig.file.read(), begun) == (200, b"", ["x"])


def test_so_is_one_whose_body_is_longer_than_the_parser_takes_at_once(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, release = hold_puts(rig, monkeypatch)
    (connection,) = [
        one
        for one in rig.gateway.running._server.connections
        if one.transport is not None and one.transport.get_extra_info("peername") == rig.line.getsockname()
    ]
    # In one read, which a socket gives only when its window has grown.
    rig.gateway.loop.call_soon_threadsafe(connection.data_received, write(rig, body=bytes(BODY_BYTES_MAX)))
    rig.let_gateway_read()
    rig.line.shutdown(socket.SHUT_WR)
    rig.let_gateway_read()
    release()
    assert (rig.hear().status, rig.file.read()) == (200, b"")


def test_one_whose_client_is_gone_is_finished_and_logged(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "gateway.access")
    begun, release = hold_puts(rig, monkeypatch)
    with socket.create_connection((rig.gateway.host, rig.gateway.port)) as line:
        line.sendall(write(rig))
        assert eventually(lambda: begun)
        line.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    rig.let_gateway_read()
    release()
    asyncio.run_coroutine_threadsafe(rig.gateway.running._server.gateway.wait_idle(), rig.gateway.loop).result(30)
    assert stored(rig) == b"two" and "PUT /mine/x 200" in caplog.messages


def test_a_gateway_that_stops_answers_it_and_closes(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    _, release = hold_puts(rig, monkeypatch)
    rig.line.sendall(write(rig))
    rig.let_gateway_read()
    closing = asyncio.run_coroutine_threadsafe(rig.gateway.running.close(), rig.gateway.loop)
    asyncio.run_coroutine_threadsafe(asyncio.sleep(0.05), rig.gateway.loop).result()
    release()
    heard = rig.hear()
    assert (heard.status, heard.headers["Connection"], rig.file.read()) == (200, "close", b"")
    closing.result()


def test_a_gateway_whose_grace_is_over_cuts_it_off(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    hold_puts(rig, monkeypatch)
    rig.line.sendall(write(rig))
    rig.let_gateway_read()
    rig.gateway.close(0.05).result(30)
    asyncio.run_coroutine_threadsafe(rig.gateway.running._server.gateway.wait_idle(), rig.gateway.loop).result(10)


def test_it_is_done_once_though_its_connection_ends_between_parser_and_handler(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    rig.line.sendall(write(rig))
    assert eventually(lambda: begun)
    (connection,) = rig.gateway.running._server.gateway._busy
    rig.gateway.loop.call_soon_threadsafe(connection.force_close)
    rig.let_gateway_read()
    release()
    assert begun == ["x"]


@pytest.mark.parametrize("rig", [{"requests_max": 4}], indirect=True)
def test_strangers_of_the_same_moment_do_not_take_its_place(rig: Rig) -> None:
    with contextlib.ExitStack() as stack:
        lines = [stack.enter_context(socket.create_connection((rig.gateway.host, rig.gateway.port))) for _ in range(6)]
        rig.let_gateway_read()
        with at_one_moment(rig):
            rig.line.sendall(write(rig))
            for line in lines:
                line.sendall(b"DELETE /mine/x HTTP/1.1\r\nHost: here\r\n\r\n")
        assert rig.hear().status == 200


@pytest.mark.parametrize("rig", [{"proxies": ["127.0.0.1"]}], indirect=True)
def test_what_cannot_be_parsed_is_refused_behind_a_proxy_too(rig: Rig) -> None:
    assert rig.ask(b"PUT /mine/x HTTP/1.1\r\nno header\r\n\r\n").status == 400


@pytest.mark.parametrize("rig", [{"requests_max": 1}], indirect=True)
def test_it_takes_a_place(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    begun, release = hold_puts(rig, monkeypatch)
    with Wire(rig.gateway.host, rig.gateway.port, ACCESS_KEY, SECRET_KEY) as wire:
        wire.send(write(rig, path="/mine/y"))
        assert eventually(lambda: begun) and rig.ask(write(rig, "DELETE", "/mine/z")).status == 503
        release()
        assert wire.answer().status == 200


@pytest.mark.parametrize(("rig", "status"), [({"proxies": ["127.0.0.1"]}, 200), ({}, 403)], indirect=["rig"])
@pytest.mark.parametrize(
    "condition", [{"Bool": {"aws:SecureTransport": "false"}}, {"NotIpAddress": {"aws:SourceIp": "10.0.0.7"}}]
)
def test_policies_believe_only_a_proxy_of_ours(rig: Rig, status: int, condition: object) -> None:
    denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::mine/*"}
    policy = {"Version": "2012-10-17", "Statement": [denial | {"Condition": condition}]}
    rig.s3.put_bucket_policy(Bucket="mine", Policy=json.dumps(policy))
    parsed = rig.parsed
    assert rig.ask(write(rig)).status == 403
    assert rig.ask(write(rig, x_forwarded_for="10.0.0.7", x_forwarded_proto="https")).status == status
    assert rig.parsed == parsed


@pytest.mark.parametrize(
    "operation", ["list_objects", "list_objects_v2", "list_object_versions", "head_bucket", "get_bucket_location"]
)
def test_lists_need_no_parser_and_are_authorised_all_the_same(rig: Rig, operation: str) -> None:
    method = "HEAD" if operation == "head_bucket" else "GET"
    request = rig.request(rig.s3.generate_presigned_url(operation, Params={"Bucket": "mine"}), method)
    parsed, before = rig.ask_handler(request), rig.parsed
    assert parsed.status == 200 and (rig.ask(request), rig.parsed) == (parsed, before)
    set_policy(rig.s3, "Deny", Action=["s3:List*", "s3:GetBucketLocation"], Resource="arn:aws:s3:::mine")
    assert rig.ask(request).status == 403


def test_a_form_that_named_an_object_says_nothing_of_its_bucket(rig: Rig) -> None:
    set_policy(rig.s3, "Allow", Action="s3:*")
    for method, status in (("GET", 200), ("DELETE", 204)):
        asked = [rig.request(f"{rig.world.url}/mine/{key}", method) for key in ("x", "", "x")]
        assert [rig.ask(request).status for request in asked] == [status, 403, status]


def test_a_long_list_is_in_flight_until_its_client_has_taken_it(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gateway.s3.answers.list_objects", lambda *_: LARGE)
    rig.line.sendall(rig.request(rig.s3.generate_presigned_url("list_objects_v2", Params={"Bucket": "mine"})))
    rig.line.recv(1, socket.MSG_PEEK)
    rig.let_gateway_read()
    assert rig.gateway.running.traffic.in_flight == 1
    heard = rig.hear()
    assert heard.body == LARGE and heard.headers["Content-Type"] == "application/xml"
    assert rig.ask(rig.request()).body == b"one"
