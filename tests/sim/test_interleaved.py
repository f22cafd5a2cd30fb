"""Whatever two gateways do to the same keys at once, some order of it explains all answers (INV-8, INV-24, INV-25)."""

from __future__ import annotations

from math import inf

import pytest

from tests.sim.interleaved.steps import NOTHING, Step, with_late_writes
from tests.sim.interleaved.story import interleaved
from tests.sim.linearize import check
from tests.sim.seeds import first_of

TOGETHER = 100


@pytest.mark.parametrize("first", first_of(1, range(0, 3000, TOGETHER)))
def test_interleaved_operations(first: int) -> None:
    for seed in range(first, first + TOGETHER):
        wrong = interleaved(seed)
        assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(("end", "failed_at", "may_go"), [(inf, 9.0, True), (9.0, 9.0, False), (inf, 1.0, False)])
def test_only_a_write_that_failed_beside_it_may_go_with_its_bucket(end: float, failed_at: float, may_go: bool) -> None:
    put = Step("put", 0.0, end, value=(1,), failed_at=failed_at)
    steps = [put, Step("drop", 2.0, 5.0), Step("get", 3.0, 4.0, value=(1,)), Step("get", 6.0, 7.0)]
    assert bool(check(with_late_writes(steps), NOTHING)) == may_go
