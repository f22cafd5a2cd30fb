"""The live line of a bench shows the rate of all processes, however their ticks are heard, and fits its terminal."""

from __future__ import annotations

import pytest

from objstore.bench.model import Phase, Tick
from objstore.cli.benchline import LiveLine


def test_a_steady_load_has_a_steady_rate(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("objstore.cli.benchline.is_terminal", lambda _: True)
    monkeypatch.setenv("COLUMNS", "35")
    line, phase = LiveLine(), Phase("get", 4096, 16, 2.0, 0.9)
    for _ in range(2):
        for at_s, of_job_s in ((-0.4, 0.5), (0.0, 1.0), (0.0, 1.5), (0.5, 0.5), (1.0, 1.0)):  # the warm-up overruns
            for ops in (100, 400):
                line.show(phase, at_s, Tick(of_job_s, ops, ops * 4096, 0))
        line.end()
        _, *shown, last = capsys.readouterr().err.split("\r\x1b[2K")
        assert [text.split(", ")[1][:22] for text in shown] == [
            f"{where}: 1,000 op/s" for where in ("warming up", "warming up", "0.5 of 2 s")
        ]
        assert not last and max(map(len, shown)) == 34
