"""How many long bodies a worker takes on, if nobody says."""

from __future__ import annotations

import pytest

from objstore.cli import workers
from objstore.model.cluster import ErasureCode
from objstore.model.limits import GIB


@pytest.mark.parametrize(
    ("memory_gib", "code", "count", "each"),
    [(8, "4+2", 1, 1024), (8, "4+2", 4, 256), (8, "10+4", 1, 512), (512, "4+2", 4, 8192)],
)
def test_they_fit_into_a_quarter_of_the_memory(
    memory_gib: int, code: str, count: int, each: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(workers, "memory_bytes", lambda: memory_gib * GIB)
    assert workers.transfers_of_each(ErasureCode.parse(code), count) == each
