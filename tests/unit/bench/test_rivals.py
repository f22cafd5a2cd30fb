"""The table of several servers: medians, and ours over the best of the others."""

from __future__ import annotations

from bench.rivals import table
from objstore.bench.model import Measured, Phase, Quantiles


def measured(ops: int, cpu_s: float) -> Measured:
    return Measured(Phase("put", 1, 1, 1.0, 0.0), 1.0, ops, 0, {}, 0, Quantiles(), Quantiles(), [], 0.0, 1, cpu_s)


def test_the_fastest_rival_and_the_cheapest_need_not_be_the_same_and_ours_are_none() -> None:
    rounds = {
        "objstore": [measured(100, 1.0), measured(400, 0.8), measured(1000, 1.0)],
        "uncached": [measured(900, 0.18)],
        "fast": [measured(200, 2.0)],
        "cheap": [measured(100, 0.1)],
    }
    _, row = table({"put": rounds})
    assert " ".join(row.split()) == "put 400 (2.00) 900 (0.20) 200 (10.0) 100 (1.00) 2.00 (2.00)"
