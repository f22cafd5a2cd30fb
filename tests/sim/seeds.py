"""Which seeds or other cases of a test run always, and which only where OBJSTORE_LONG=1 is set."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest


def first_of(always: int, cases: Sequence[object]) -> list[Any]:
    """For `parametrize`: all cases, of which those after the first few are marked `long`."""
    return [*cases[:always], *(pytest.param(case, marks=pytest.mark.long) for case in cases[always:])]
