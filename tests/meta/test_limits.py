"""Limits that the docs name are those of the code."""

from __future__ import annotations

import pytest

from gateway.framing import UNENDED_BYTES_MAX
from gateway.s3.cors import ASKED_MAX
from gateway.s3.target import FIELDS_MAX, HEADERS_BYTES_MAX
from objstore.engine.movestate import FOR_CLONES
from objstore.model.limits import CLONE_SIZE_MIN, KIB, MIB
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


def test_the_readme_says_which_copies_are_written() -> None:
    readme = (ROOT / "README.md").read_text()
    assert f"a copy of less than {CLONE_SIZE_MIN // MIB} MiB to another key" in readme
    assert f"once {FOR_CLONES.loans} copies, or {FOR_CLONES.blobs:,} parts of such" in readme
