"""The table of several servers: medians, and ours over the best of the others."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from bench import rivals
from bench.rivals import table
from bench.servers import in_turn
from objstore.bench.model import Measured, Phase, Quantiles
from objstore.model.errors import Unavailable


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


def test_a_failed_request_of_a_rival_is_named_and_one_of_ours_ends_the_bench() -> None:
    failing = replace(measured(100, 1.0), errors={"500 InternalError": 2})

    async def measure(*_: object) -> Measured:
        return failing

    def rounds_of(name: str) -> list[Measured]:
        session: Any = SimpleNamespace(endpoint=SimpleNamespace(name=name), measure=measure)
        return asyncio.run(in_turn([(session, failing.phase)], 2, may_fail={"rival"}))[0]

    lines = table({"put": {"objstore": [measured(200, 1.0)], "rival": rounds_of("rival")}})
    assert lines[2:] == ["not counted in put: 4 times 500 InternalError of rival"]
    with pytest.raises(SystemExit, match="InternalError"):
        rounds_of("objstore")


def test_larger_objects_have_new_servers_and_a_failure_leaves_the_rows_before_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    used: set[object] = set()

    async def measure(servers: list[object], row: rivals.Row, *_: object) -> rivals.Rounds:
        if row == rivals.ROWS[-1]:
            raise Unavailable("it takes no more")
        used.update(servers)
        return {"objstore": [measured(100, 1.0)]}

    monkeypatch.setattr(rivals, "measure", measure)
    monkeypatch.setattr(rivals, "SERVERS", {"objstore": lambda: nullcontext(object())})
    monkeypatch.setattr("objstore.bench.limits.of_machine", dict)
    monkeypatch.setattr("objstore.bench.limits.of_disk", dict)
    with pytest.raises(SystemExit, match="it takes no more"):
        rivals.main([])
    shown = capsys.readouterr().out
    assert len(used) == 6 and all(row.name in shown for row in rivals.ROWS[:-1])
