"""The limits that gateway/s3/DESIGN.md names for what is read before anybody is known are those of the code."""

from __future__ import annotations

import pytest

from gateway.framing import UNENDED_BYTES_MAX
from gateway.s3.cors import ASKED_MAX
from gateway.s3.target import FIELDS_MAX, HEADERS_BYTES_MAX
from objstore.model.limits import KIB
from tests.meta.source import ROOT

DESIGN = " ".join((ROOT / "gateway/s3/DESIGN.md").read_text().split())


@pytest.mark.parametrize(
    "words",
    [
        f"Headers have {HEADERS_BYTES_MAX / KIB:g} KiB together",
        f"there are {FIELDS_MAX} of them, and of parameters, at most",
        f"a preflight names up to {ASKED_MAX}.",
        f"A head that goes on for {UNENDED_BYTES_MAX / KIB:g} KiB",
    ],
)
def test_it_says(words: str) -> None:
    assert words in DESIGN
