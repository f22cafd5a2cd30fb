"""Plain reads: understood as parser and handler would, and worth what their key is worth now."""

from __future__ import annotations

import asyncio
import http.client
import re
import time
from base64 import b64encode
from collections.abc import Iterator
from functools import cache
from hashlib import md5, sha256
from typing import Any, NamedTuple, NoReturn
from unittest.mock import Mock
from urllib.parse import urlsplit

import boto3
import pytest
from aiohttp.http import HttpRequestParser
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from hypothesis import given
from hypothesis import settings as examples
from hypothesis import strategies as st

from gateway import plain
from gateway.handlers.callers import Callers
from gateway.s3.router import route
from gateway.s3.target import collect_headers, effective_headers, parse_target
from objstore.adapters.clock import SystemClock
from objstore.adapters.randomness import SystemRandom
from objstore.engine.identities import Identities
from tests.s3.local_gateway import ACCESS_KEY, REGION, SECRET_KEY, local_gateway, settings
from tests.s3.memory_engine import MemoryEngine
from tests.s3.wire import Wire

DESCRIBED = {"content-length": "3", "content-md5": "uKn3Fdu2T9XFbneDxoIKYQ==", "x-amz-meta-made_at": "1"}


class MovedClock(SystemClock):
    ahead_s = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.ahead_s

    def wall_ms(self) -> int:
        return super().wall_ms() + round(1000 * self.ahead_s)


class World(NamedTuple):
    url: str
    clock: MovedClock
    keys: dict[str, str]
    identities: Identities

    def client(
        self, access_key: str = ACCESS_KEY, secret: str = SECRET_KEY, token: str | None = None, version: str = "s3v4"
    ) -> Any:
        return boto3.client(
            "s3", endpoint_url=self.url, region_name=REGION,
            aws_access_key_id=access_key, aws_secret_access_key=secret, aws_session_token=token,
            config=Config(s3={"addressing_style": "path"}, signature_version=version),
        )  # fmt: skip


@pytest.fixture
def world() -> Iterator[World]:
    engine, clock, keys = MemoryEngine(), MovedClock(), {ACCESS_KEY: SECRET_KEY}
    identities = Identities(engine.registers, clock, SystemRandom(), b"the secret of a cluster")
    with local_gateway(engine, settings(identities=identities, clock=clock, keys=keys)) as gateway:
        made = World(gateway.url, clock, keys, identities)
        made.client().create_bucket(Bucket="mine")
        made.client().put_object(Bucket="mine", Key="x", Body=b"one")
        yield made


def signed(client: Any, seconds: int = 3600, **more: object) -> str:
    url = client.generate_presigned_url("get_object", Params={"Bucket": "mine", "Key": "x", **more}, ExpiresIn=seconds)
    assert isinstance(url, str)
    return url


def fetch(url: str, method: str = "GET", **headers: str) -> tuple[int, bytes]:
    place = urlsplit(url)
    connection = http.client.HTTPConnection(place.netloc, timeout=10)
    try:
        connection.request(method, f"{place.path}?{place.query}", headers=headers)
        answer = connection.getresponse()
        return answer.status, answer.read()
    finally:
        connection.close()


def refuse(*_: object) -> NoReturn:
    raise AssertionError("it was read again")


def test_urls_that_were_signed_together_are_read_once_and_each_is_verified(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3 = world.client()
    s3.put_object(Bucket="mine", Key="y", Body=b"two")
    while True:  # until both are of one second
        of_x, of_y = signed(s3), signed(s3, Key="y")
        if of_x[:-64].replace("/x?", "/y?") == of_y[:-64]:
            break
    assert fetch(of_x) == (200, b"one")
    assert fetch(of_x[:-64] + of_y[-64:])[0] == fetch(of_y[:-64] + of_x[-64:])[0] == fetch(of_x, "HEAD")[0] == 403
    monkeypatch.setattr("gateway.app.parse_target", refuse)
    monkeypatch.setattr(plain, "route", refuse)
    assert fetch(of_y) == (200, b"two")


def test_ranges_etags_and_clients_of_a_proxy_share_a_form(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    url, etag = signed(world.client()), f'"{md5(b"one").hexdigest()}"'
    assert fetch(url, **{"Range": "bytes=0-", "If-None-Match": "x", "X-Forwarded-For": "::1"}) == (206, b"one")
    monkeypatch.setattr("gateway.app.parse_target", refuse)
    monkeypatch.setattr(plain, "_form", refuse)
    assert fetch(url, **{"Range": "bytes=1-", "If-None-Match": "y", "X-Forwarded-For": "::2"}) == (206, b"ne")
    assert fetch(url, **{"Range": "bytes=0-0", "If-None-Match": etag, "X-Forwarded-For": "::3, ::4"}) == (304, b"")


@pytest.mark.parametrize(
    ("more", "whom"),
    [
        ("X-Forwarded-For: a, b\r\nAccept: */*\r\nx-forwarded-for: c\r\n\r\n", "a, b,c"),
        ("X-Forwarded-For: a\r\nX-Forwarded-For: - \r\n\r\n", None),
        ("X-Forwarded-For: a\r\nX-Forwarded-For: b  c\r\nX-Forwarded-For: d\r\n\r\n", None),
        ("X-Forwarded-For: a\r\nX-Forwarded-For: b\r\nRange: bytes=0-\r\nRange: bytes=0-\r\n\r\n", None),
        ("X-Forwarded-For: a\r\n\r\nX-Forwarded-For: b\r\n", None),
    ],
)
def test_only_proxies_may_send_a_header_twice(more: str, whom: str | None) -> None:
    head = f"GET /mine/x HTTP/1.1\r\nHost: here\r\n{more}".encode()
    said = plain.PlainRequests(Callers({}, None), None).read(head, time.time())
    assert (said and said.headers["x-forwarded-for"]) == whom


def test_referers_and_dates_share_a_form_and_no_gist() -> None:
    reads = plain.PlainRequests(Callers({}, None), None)
    lines = [f"Accept-Encoding: \r\nReferer: {a}\r\nIf-Modified-Since: {b}\r\n" for a in "ab" for b in "12"]
    said = [reads.read(raw("http://here/mine/x", more), 0.0) for more in lines]
    assert len({one.gist for one in said if one}) == 4 and len(reads._forms) == 1


def test_uploads_of_one_second_share_a_form_and_each_is_held_to_what_it_has_signed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    def put(key: str, body: bytes) -> bytes:
        digest = b64encode(md5(body).digest()).decode()
        said = {"content-length": str(len(body)), "content-md5": digest, "x-amz-meta-of": key}
        return wire.head("PUT", f"/mine/{key}", said, sha256(body).hexdigest())[0] + body

    def ask(request: bytes) -> str:
        wire.send(request)
        return wire.answer().code

    with Wire.to(world.url, ACCESS_KEY, SECRET_KEY) as wire:
        while True:  # until both are of one second
            first, second = put("y", b"two"), put("z", b"three")
            if len({one.partition(b"x-amz-date")[2][:20] for one in (first, second)}) == 1:
                break
        assert ask(first) == ""
        assert ask(second.replace(b"of: z", b"of: y")) == "SignatureDoesNotMatch"
        hashes = [sha256(body).hexdigest().encode() for body in (b"three", b"other")]
        assert ask(second.replace(*hashes)) == "SignatureDoesNotMatch"
        with monkeypatch.context() as patch:
            patch.setattr("gateway.app.parse_target", refuse)
            patch.setattr(plain, "_form", refuse)
            assert ask(second.replace(b"three", b"other")) == "XAmzContentSHA256Mismatch"
            assert ask(second) == ""
        found = wire.request("GET", "/mine/z")
        assert (found.body, found.headers["x-amz-meta-of"]) == (b"three", "z")


def test_lists_of_one_second_share_a_form_and_each_is_of_the_place_that_it_has_signed(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    s3 = world.client()
    s3.put_object(Bucket="mine", Key="y", Body=b"two")
    while True:  # until both are of one second
        of_x, of_y = (s3.generate_presigned_url("list_objects_v2", {"Bucket": "mine", "Prefix": key}) for key in "xy")
        if of_x[:-64].replace("prefix=x", "prefix=y") == of_y[:-64]:
            break
    assert b"<Key>x</Key>" in fetch(of_x)[1] and fetch(of_x.replace("prefix=x", "prefix=y"))[0] == 403
    monkeypatch.setattr("gateway.app.parse_target", refuse)
    monkeypatch.setattr(plain, "_form", refuse)
    assert re.findall(b"<Key>(.*?)</Key>", fetch(of_y)[1]) == [b"y"]


@pytest.mark.parametrize("query", ["uploadId=a{0}&partNumber={0}", "partNumber={0}&uploadId=a{0}"])
def test_parts_share_a_form(query: str) -> None:
    reads = plain.PlainRequests(Callers({}, None), None)
    for number in "12":
        said = reads.read(b"PUT" + raw("http://here/mine/x?" + query.format(number))[3:], 0.0)
        assert said is not None and said.target.query == {"uploadId": f"a{number}", "partNumber": number}
    assert len(reads._forms) == 1


def test_the_part_that_a_read_wants_is_of_its_gist() -> None:
    reads = plain.PlainRequests(Callers({}, None), None)
    first, second = (reads.read(raw(f"http://here/mine/x?partNumber={number}"), 0.0) for number in (1, 2))
    assert first is not None and second is not None and first.gist != second.gist


def test_a_hash_that_a_url_has_signed_is_not_replaced_by_a_header(world: World) -> None:
    """Not even where it looks like the gap of a form."""
    reads, place = plain.PlainRequests(Callers(world.keys, world.identities), None), urlsplit(world.url)
    claimed = {"X-Amz-Content-Sha256": "0" * 64}
    request = AWSRequest("PUT", f"{world.url}/mine/x", params=claimed)
    auth = S3SigV4QueryAuth(Credentials(ACCESS_KEY, SECRET_KEY), "s3", REGION)
    auth.payload = lambda _: "a" * 64  # type: ignore[method-assign]
    auth.add_auth(request)
    head = f"PUT /mine/x?{urlsplit(request.url).query} HTTP/1.1\r\nHost: {place.netloc}\r\n"
    assert reads.read(f"{head}x-amz-content-sha256: {'a' * 64}\r\n\r\n".encode(), time.time()) is None


def test_urls_of_the_older_version_share_a_form_and_each_is_verified(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads, s3, now = plain.PlainRequests(Callers(world.keys, None), None), world.client(version="s3"), time.time()
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: now)
        urls = [signed(s3, Key=f"k{number}") for number in range(100)]  # some have "+" and "/" in their signatures
    assert all([reads.read(raw(url), now) for url in urls]) and len(reads._forms) == 1
    assert reads.read(raw(urls[0].replace("/k0?", "/k1?")), now) is None
    assert reads.read(raw(urls[0]), now + 3601) is None


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_a_signature_that_is_spelled_otherwise_is_left_to_the_handler(world: World, version: str) -> None:
    """Else its copy would be the gap of the form, and be verified in its place."""
    reads, url = plain.PlainRequests(Callers(world.keys, None), None), signed(world.client(version=version))
    (copy,) = re.findall("&[^&]*Signature=[^&]*", url)
    odd = url.replace("Signature=", "Sign%61ture=")
    for request in (raw(odd, f"X-Copy: {copy}\r\n"), raw(odd + copy)):
        assert reads.read(request, time.time()) is None
    assert reads.read(raw(url), time.time()) is not None


def test_a_place_hides_no_sub_resource_from_the_older_version(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    reads, s3, now = plain.PlainRequests(Callers(world.keys, None), None), world.client(version="s3"), time.time()
    monkeypatch.setattr(time, "time", lambda: now)
    for upload, is_taken in (("a", True), ("b", True), ("a&versionId=1", False)):
        url = s3.generate_presigned_url(
            "upload_part", {"Bucket": "mine", "Key": "x", "UploadId": upload, "PartNumber": 1}
        )
        assert (reads.read(b"PUT" + raw(url)[3:], now) is not None) == is_taken


def test_it_ends_when_it_says(world: World) -> None:
    url = signed(world.client(), seconds=60)
    assert fetch(url)[0] == fetch(url)[0] == 200
    world.clock.ahead_s = 61
    status, body = fetch(url)
    assert status == 403 and b"Request has expired" in body
    world.clock.ahead_s = -3600
    status, body = fetch(url)
    assert status == 403 and b"not yet valid" in body


def test_it_is_worth_what_the_key_behind_it_is_worth_now(world: World) -> None:
    of_root = signed(world.client())
    assert fetch(of_root)[0] == fetch(of_root)[0] == 200
    world.keys[ACCESS_KEY] = "another secret"
    status, body = fetch(of_root)
    assert status == 403 and b"SignatureDoesNotMatch" in body
    del world.keys[ACCESS_KEY]
    assert b"InvalidAccessKeyId" in fetch(of_root)[1]

    asyncio.run(world.identities.create_user("eve"))
    asyncio.run(world.identities.attach("eve", "readonly"))
    key, secret = asyncio.run(world.identities.create_key("eve"))
    of_eve = signed(world.client(key.id, secret))
    assert fetch(of_eve)[0] == fetch(of_eve)[0] == 200
    asyncio.run(world.identities.detach("eve", "readonly"))
    world.clock.ahead_s = 3
    assert b"AccessDenied" in fetch(of_eve)[1]
    asyncio.run(world.identities.set_key_disabled(key.id, disabled=True))
    world.clock.ahead_s = 6
    assert b"InvalidAccessKeyId" in fetch(of_eve)[1]


def raw(url: str, more: str = "") -> bytes:
    place = urlsplit(url)
    return f"GET {place.path}?{place.query} HTTP/1.1\r\nHost: {place.netloc}\r\n{more}\r\n".encode()


def test_forms_are_bounded_and_hold_no_secret_of_a_client(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    reads = plain.PlainRequests(Callers(world.keys, world.identities), None)
    key = b"a key of the client, 32 bytes!!!"
    sse = {"algorithm": "AES256", "key": b64encode(key).decode(), "key-md5": b64encode(md5(key).digest()).decode()}
    named = "".join(f"x-amz-server-side-encryption-customer-{name}: {value}\r\n" for name, value in sse.items())
    of_key = signed(world.client(), SSECustomerAlgorithm="AES256", SSECustomerKey=key)
    with_token = signed(world.client(token="any"))
    of_source = "x-amz-copy-source: /mine/y\r\n" + named.replace("x-amz-", "x-amz-copy-source-")
    writes = [b"PUT" + raw("http://here/mine/x", more)[3:] for more in (named, of_source)]
    for request in (raw("http://here/mine/x?X-Amz-Security-Token=any"), raw(with_token), raw(of_key, named), *writes):
        assert reads.read(request, time.time()) is None and not reads._forms
    wordy = raw("http://here/mine/x?" + "&".join(map(str, range(200))))
    assert reads.read(wordy, time.time()) and not reads._forms
    monkeypatch.setattr(plain, "FORMS_MAX", 4)
    url = signed(world.client())
    for number in range(10):
        assert reads.read(raw(url, f"X-Number: {number}\r\n"), time.time()) and len(reads._forms) <= 4


@cache
def plain_requests() -> tuple[bytes, ...]:
    url = signed(World("http://here:1", MovedClock(), {}, Mock()).client(), Key="a b/ü", VersionId="null")
    start, _, signature = url.partition("&X-Amz-Signature=")
    sorted_url = start.replace("&X-Amz-SignedHeaders", f"&X-Amz-Signature={signature}&X-Amz-SignedHeaders")
    with local_gateway(MemoryEngine(), settings()) as gateway:
        with Wire(gateway.host, gateway.port, ACCESS_KEY, SECRET_KEY) as wire:
            of_sdk = wire.head("HEAD", "/mine/x", {"amz-sdk-invocation-id": "12-ab", "range": "bytes=1-"})[0]
            upload = wire.head("PUT", "/mine/x", DESCRIBED, sha256(b"two").hexdigest())[0]
            listing = wire.head("GET", "/mine?list-type=2&prefix=a%2F&start-after=a%2Fb", {})[0]
            part = wire.head("PUT", "/mine/x?partNumber=2&uploadId=ab", {"content-length": "0"})[0]
            copy = wire.head("PUT", "/mine/y", {"x-amz-copy-source": "/mine/x", "content-length": "0"})[0]
    older = World("http://here:1", MovedClock(), {}, Mock()).client(version="s3").generate_presigned_url
    name = {"Bucket": "mine", "Key": "a b/ü"}
    reads = raw(url), raw(sorted_url, "Connection: keep-alive\r\n"), raw("http://here/mine/x?v=1"), of_sdk
    return (
        *reads,
        raw(older("get_object", name | {"VersionId": "null"}), "Range: bytes=1-\r\n"),
        b"PUT" + raw(older("upload_part", name | {"UploadId": "ab", "PartNumber": 2}), "Content-Length: 2\r\n")[3:],
        raw(older("list_objects", {"Bucket": "mine", "Prefix": "a/"})),
        upload,
        copy,
        listing,
        part,
        raw("http://here/mine?marker=b&prefix="),
        b"PUT" + raw("http://here/mine/x?x-amz-meta-a=b?prefix=c")[3:],
        b"PUT /mine/x HTTP/1.1\r\nHost: here\r\nX-Amz-Meta-A: 1\r\nX-Amz-Content-SHA256: %b\r\n\r\n" % (b"a" * 64),
        b"PUT /mine/x HTTP/1.1\r\nHost: here\r\nContent-Length: 2\r\n\r\n",
        b"POST /mine/x?uploadId=1 HTTP/1.1\r\nHost: here\r\nContent-Length: 2\r\n\r\n",
        b"DELETE" + raw("http://here/mine/x")[3:],
        raw(url, "Origin: https://a.example\r\nX-Request-Id: 1\r\n").replace(b"HTTP/1.1", b"HTTP/1.0"),
    )


PIECES = (
    *(bytes([one]) for one in b"\0\t\n\r #%&+,/0:=?A_a\x7f\xe4"),
    *(b"", b"\r\n", b"\r\n\r\n", b"Signature=", b"&X-Amz-Signature=", b"&acl", b"&response-expires=1"),
    *(b"?content-length=1", b"\r\nExpect: 100-continue", b"\r\nConnection: Keep-Alive", b"\r\ntraceparent: 0"),
    *(b"\r\nContent-Length: 1", b"\r\nTransfer-Encoding: chunked", b"\r\nConnection: close", b"\r\nHost: there"),
    *(b"\r\nProxy-Connection: close", b"\r\nx-amz-acl: private", b"\r\namz-sdk-invocation-id: 7"),
    *(b"\r\nRange: bytes=2-3", b"\r\nRANGE: -", b'\r\nIf-Match: "a"', b'\r\nif-none-match: "Signature=", *'),
    *(b"\r\nX-Forwarded-For: ::1", b"\r\nx-forwarded-for: a, b\r\nX-Forwarded-For: c", b"\r\nCookie: a=Signature="),
    *(b"&prefix=Signature=", b"&uploadId=%", b"?marker=", b"&partNumber=1"),
    *(b"%26acl", b"%2b", b"&Expires=1", b"&AWSAccessKeyId=a"),
    *(b"\r\nAccept-Encoding: ", b"\r\nAccept-Encoding:  ", b"\r\nReferer: a?Signature=", b"\r\nIf-Range: a b"),
    *(b"\r\nx-amz-meta-a: 2", b"\r\nX-Amz-Meta-B: a  b", b"\r\nx-amz-content-sha256: " + b"0" * 64),
)


@examples(max_examples=4500, deadline=None)
@given(st.integers(0, 17), st.lists(st.tuples(st.integers(), st.integers(0, 2), st.sampled_from(PIECES)), max_size=2))
def test_what_is_taken_for_plain_says_the_same_to_parser_and_handler(
    which: int, edits: list[tuple[int, int, bytes]]
) -> None:
    request, callers = plain_requests()[which], Callers(settings().keys, None)
    reads, now = plain.PlainRequests(callers, None), time.time()
    assert reads.read(request, now) is not None
    for place, length, piece in edits:  # every other one at the end of a line, or of all
        ends = [at for at in range(len(request) + 1) if request[at : at + 1] in (b"\r", b"")]
        at = ends[place // 2 % len(ends)] if place % 2 else place // 2 % len(request)
        request = request[:at] + piece + request[at + length :]
    said = reads.read(request, now)
    if said is None:
        return
    parser = HttpRequestParser(Mock(), Mock(), 1 << 16)
    length = int(said.headers.get("content-length", 0))
    following = raw("http://here/next") * said.manner.stays
    [(message, body), *behind], is_upgrade, _ = parser.feed_data(request + b"b" * length + following)
    assert body.is_eof() and body.total_bytes == length and not is_upgrade
    assert [one.path for one, _ in behind] == ["/next?"] * said.manner.stays
    assert said.manner == (message.version, not message.should_close)
    headers = collect_headers(message.raw_headers)
    target = parse_target(message.path, headers["host"], None)
    auth, caller = asyncio.run(callers.authenticate(message.method, target, headers, now))
    all_headers = effective_headers(headers, target.query)
    operation = route(
        message.method, target.bucket, target.key, target.query, all_headers, signed=bool(auth.access_key)
    )
    assert (said.method, said.auth, said.caller, said.operation) == (message.method, auth, caller, operation)
    assert (said.target.bucket, said.target.key) == (target.bucket, target.key)
    shown = [re.sub("&Signature=[^&]*", "", one.query.canonical) for one in (said.target, target)]  # that of its form
    assert shown[0] == shown[1]
    own = dict.fromkeys(("authorization", *plain.CALL_IDS))  # of each request of a form, and of no use to a handler
    assert {**said.headers, **own} == all_headers | own
