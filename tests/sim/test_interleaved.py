"""Whatever two gateways do to the same keys at once, some order of it explains all answers (INV-8, INV-24, INV-25)."""

from __future__ import annotations

import pytest

from tests.sim.interleaved.story import interleaved
from tests.sim.seeds import first_of

TOGETHER = 100


@pytest.mark.parametrize("first", first_of(1, range(0, 3000, TOGETHER)))
def test_interleaved_operations(first: int) -> None:
    for seed in range(first, first + TOGETHER):
        wrong = interleaved(seed)
        assert not wrong, "\n".join(wrong)
