"""`objstore damage list` does not say that all is well when the status has said otherwise."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from objstore.cli import damage
from objstore.model.errors import Unavailable
from objstore.model.survey import DamagePage, Survey

OLD, NEW = [DamagePage(1000, 0)], [DamagePage(3000, 2)]


def listed(redundancy: list[int], published: list[list[DamagePage]], patch: pytest.MonkeyPatch) -> list[DamagePage]:
    access: Any = None
    patch.setattr(damage, "_LOOK_S", 0.0)
    patch.setattr(damage, "_read_pages", AsyncMock(side_effect=published))
    return asyncio.run(damage._pages_beside(Survey(2000, "r1", 1, "2+1", redundancy=redundancy), access))


def test_a_list_that_is_behind_the_survey_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    assert listed([0, 0, 0, 5], [OLD, NEW], monkeypatch) == OLD
    assert listed([0, 0, 2, 3], [OLD, OLD, NEW], monkeypatch) == NEW
    with pytest.raises(Unavailable, match="not there yet"):
        listed([0, 0, 2, 3], [OLD] * 100, monkeypatch)
