"""How a bench goes: one line, in place on a terminal. Elsewhere nothing: the table comes at the end."""

from __future__ import annotations

import shutil
import sys

from objstore.bench import report
from objstore.bench.histogram import Histogram
from objstore.bench.model import TICK_S, Phase, Tick
from objstore.cli.progress import is_terminal
from objstore.model.limits import MIB


class LiveLine:
    """Rates go by the times that ticks name, not by when they are heard. A span is shown when a later tick comes: by
    then all processes have told of it."""

    def __init__(self) -> None:
        self._shows = is_terminal(sys.stderr)
        self._job: tuple[Phase, bool] | None = None  # and whether it is the warm-up
        self._ticks: list[Tick] = []  # that were not shown yet,
        self._since_s = self._until_s = 0.0  # ... and their span
        self._errors = 0

    def show(self, phase: Phase, at_s: float, tick: Tick) -> None:
        """A `Progress`."""
        if (job := (phase, at_s <= 0)) != self._job:
            self._job, self._ticks = job, []
            self._since_s = self._until_s = 0.0
        if tick.at_s > self._until_s >= self._since_s + TICK_S:
            self._write(self._text(*job))
            self._ticks, self._since_s = [], self._until_s
        self._until_s = max(self._until_s, tick.at_s)
        self._ticks.append(tick)
        self._errors += tick.errors

    def end(self) -> None:
        self._write("")
        self._job, self._errors = None, 0

    def _text(self, phase: Phase, is_warmup: bool) -> str:
        seconds, latency = self._until_s - self._since_s, Histogram()
        for tick in self._ticks:
            latency.merge(tick.latency)
        ops, moved = sum(tick.ops for tick in self._ticks), sum(tick.bytes for tick in self._ticks)
        where = "warming up" if is_warmup else _where(phase, self._until_s)
        text = f"{phase.operation} {report.size_text(phase.size)}, {where}:"
        text += f" {ops / seconds:,.0f} op/s  {moved / seconds / MIB:,.1f} MiB/s"
        if self._errors:
            text += f"  errors {self._errors}"
        if latency.count:
            p50, p99 = (report.milliseconds(latency.quantile_us(share) / 1000) for share in (0.5, 0.99))
            text += f"  p50 {p50}  p99 {p99}"
        return text

    def _write(self, text: str) -> None:
        """Cut, since a line that wraps is not erased."""
        if self._shows:
            print(f"\r\x1b[2K{text[: shutil.get_terminal_size().columns - 1]}", end="", file=sys.stderr, flush=True)


def _where(phase: Phase, at_s: float) -> str:
    if phase.objects:
        return "preparing"
    if phase.operation == "repair":  # takes as long as it does
        return f"{at_s:.0f} s"
    return f"{at_s:.1f} of {phase.seconds:g} s"
