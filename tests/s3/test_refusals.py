"""Who has no secret gets little of a gateway's work and memory for a request."""

from __future__ import annotations

import contextlib
import tracemalloc
from collections.abc import Callable
from unittest.mock import Mock

import pytest

from gateway.framing import UNENDED_BYTES_MAX
from gateway.s3 import sigv4
from gateway.s3.cors import ASKED_MAX
from gateway.s3.signature_faults import NOT_SEARCHED, SEARCHES_PER_S, explain
from gateway.s3.target import FIELDS_MAX
from tests.s3.local_gateway import SECRET_KEY
from tests.s3.rig import Rig
from tests.s3.rig import rig as rig


def test_causes_of_wrong_signatures_are_searched_a_few_times_a_second(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    request, now_ms, search = rig.of_sdk(secret=SECRET_KEY + " "), rig.world.clock.wall_ms(), Mock(wraps=explain)
    monkeypatch.setattr(sigv4, "explain", search)
    for later_ms in (0, 1000, -60_000):
        monkeypatch.setattr(rig.world.clock, "wall_ms", Mock(return_value=now_ms + later_ms))
        *first, last = (rig.ask(request).body.decode() for _ in range(SEARCHES_PER_S + 1))
        assert all("space or line end" in body for body in first)
        assert all(words in last for words in ("SignatureDoesNotMatch", "<CanonicalRequest>", NOT_SEARCHED))
    assert search.call_count == 3 * SEARCHES_PER_S


@pytest.mark.parametrize("make", [Rig.request, Rig.of_sdk])
def test_a_header_cannot_be_multiplied_by_signing_it_again_and_again(rig: Rig, make: Callable[[Rig], bytes]) -> None:
    request = make(rig).replace(b"SignedHeaders=", b"SignedHeaders=" + b"a;" * 500)
    heard = rig.ask(request[:-2] + b"a: " + b"b" * 1000 + b"\r\n\r\n")
    assert heard.status == 400 and b"more than once" in heard.body and len(heard.body) < len(request)


LONG = f"Cookie: {'a' * 16_000}\r\n"


def test_headers_are_bounded_together(rig: Rig) -> None:
    assert rig.ask(rig.request(more=LONG * 2)).status == 200
    heard = rig.ask(rig.request(method="PUT", more=LONG * 3 + "Content-Length: 1\r\nExpect: 100-continue\r\n"))
    assert b"RequestHeaderSectionTooLarge" in heard.body and heard.headers["Connection"] == "close"


def test_a_head_without_end_is_not_held_but_many_in_pieces_are_served(rig: Rig) -> None:
    request, times = rig.request(more=LONG), UNENDED_BYTES_MAX // len(LONG) + 1
    for _ in range(times):
        rig.line.sendall(request[:-2])
        rig.let_gateway_read()
        assert rig.ask(b"\r\n").status == 200
    with contextlib.suppress(ConnectionError):
        rig.line.sendall(rig.request(more=LONG * times)[:-2])
        assert rig.file.read() == b""


def test_nor_is_it_held_behind_a_request_that_waits(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    release = rig.hold_reads(monkeypatch)
    rig.line.sendall(rig.request())
    with contextlib.suppress(ConnectionError):
        rig.line.sendall(rig.request(more=LONG * 100)[:-2])
        assert rig.file.read() == b""
    release()


@pytest.mark.parametrize(("behind", "each"), [(b"?", b"a%d&"), (b"SignedHeaders=", b"a%d;")])
def test_parameters_and_signed_names_are_counted(rig: Rig, behind: bytes, each: bytes) -> None:
    heard = rig.ask(rig.request().replace(behind, behind + b"".join(each % number for number in range(FIELDS_MAX))))
    assert heard.status == 400 and b"more than the %d" % FIELDS_MAX in heard.body


def test_so_are_the_headers_that_a_page_asks_for(rig: Rig) -> None:
    rule = {"AllowedOrigins": ["*"], "AllowedMethods": ["GET"], "AllowedHeaders": ["*"]}
    rig.s3.put_bucket_cors(Bucket="mine", CORSConfiguration={"CORSRules": [rule]})
    for count, status in ((ASKED_MAX, 200), (ASKED_MAX + 1, 400)):
        more = f"Origin: a\r\nAccess-Control-Request-Method: GET\r\nAccess-Control-Request-Headers: {'a,' * count}\r\n"
        assert rig.ask(rig.request(f"{rig.world.url}/mine/x", "OPTIONS", more)).status == status
        assert ("Access-Control-Allow-Origin" in rig.ask(rig.request(more=more)).headers) == (status == 200)


WIDE = "\N{PACKAGE}" + "a" * 9000  # four bytes a letter in memory
ELEMENTS = "".join(f"<a{number}/>" for number in range(1000))
FORMS = {
    "KeyTooLongError": {"key": "${filename}" * 900, f'file; filename="{WIDE}"': ""},
    "MalformedXML": {"key": "k", "tagging": f'<Tagging xmlns="{WIDE}">{ELEMENTS}</Tagging>', "file": ""},
    "MaxPostPreDataLengthExceededError": {"long": "a" * 20_000, '""': "this part without a name is never seen"},
}


@pytest.mark.parametrize("code", FORMS)
def test_a_form_takes_little_more_memory_than_its_bytes(rig: Rig, code: str) -> None:
    parts = (
        f"--b\r\nContent-Disposition: form-data; name={name}\r\n\r\n{text}\r\n" for name, text in FORMS[code].items()
    )
    body = "".join([*parts, "--b--\r\n"]).encode()
    more = f"Content-Type: multipart/form-data; boundary=b\r\nContent-Length: {len(body)}\r\n"
    tracemalloc.start()
    try:
        heard = rig.ask(rig.request(f"{rig.world.url}/mine", "POST", more) + body)
        assert code.encode() in heard.body and tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()
