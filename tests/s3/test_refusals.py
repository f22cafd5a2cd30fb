"""Who has no secret gets little of a gateway's work and memory for a request."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest

from gateway.s3 import sigv4
from gateway.s3.signature_faults import NOT_SEARCHED, SEARCHES_PER_S, explain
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
