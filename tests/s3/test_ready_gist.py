"""An answer that was kept serves requests that are signed anew, and none that differs in anything else (INV-30)."""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Any

import pytest

from gateway.ready import ReadyAnswers
from tests.s3.rig import Rig, X
from tests.s3.rig import rig as rig
from tests.s3.test_ready import FORGED


def presigned(rig: Rig, number: int, method: str = "GET", more: str = "", **parameters: str) -> bytes:
    """Another URL for each number, which is valid for so many seconds more than 100."""
    url = rig.s3.generate_presigned_url(f"{method.lower()}_object", Params=X | parameters, ExpiresIn=100 + number)
    return rig.request(url, method, more)


def keep(rig: Rig, make: Callable[[int], bytes], monkeypatch: pytest.MonkeyPatch) -> None:
    """Until nobody has had to make the answer."""
    of, made = ReadyAnswers.of, list[Any]()
    monkeypatch.setattr(ReadyAnswers, "of", lambda *arguments: made.append(arguments) or of(*arguments))
    for number in range(0, 100, 5):
        before = rig.handled, len(made)
        assert rig.ask(make(number)).body == b"one"
        if (rig.handled, len(made)) == before:
            return
    raise AssertionError("it is never kept")


@pytest.mark.parametrize("forged", FORGED)
def test_it_is_not_for_who_cannot_sign(rig: Rig, forged: str, monkeypatch: pytest.MonkeyPatch) -> None:
    keep(rig, lambda number: rig.of_sdk(ahead_s=number), monkeypatch)
    assert rig.ask(FORGED[forged](rig)).status in (400, 403)


def test_a_url_has_its_own_time_and_not_that_of_an_earlier_one(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    keep(rig, lambda number: presigned(rig, 1000 + number), monkeypatch)
    brief = presigned(rig, 0)
    assert [rig.ask(brief).status for _ in range(3)] == [200] * 3
    rig.world.clock.ahead_s = 200
    assert rig.ask(brief).status == 403


def test_each_question_has_its_own_answer(rig: Rig) -> None:
    rig.s3.put_object(Bucket="mine", Key="y", Body=b"other")
    headers, parameters = (
        ("", "Range: bytes=1-\r\n", "Range: bytes=2-\r\n"),
        ({}, {"Key": "y"}, {"ResponseContentType": "a/b"}),
    )
    for number, method, more, named in product(range(3), ("GET", "HEAD"), headers, parameters):
        request = presigned(rig, number, method, more, **named)
        assert rig.ask(request) == rig.ask_handler(request)
