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
        self._phase: Phase | None = None
        self._ticks: list[Tick] = []  # that were not shown yet,
        self._since_s = self._until_s = 0.0  # ... and their span; up to 0 it is of the warm-up
        self._errors = 0

    def show(self, phase: Phase, at_s: float, tick: Tick) -> None:
        """A `Progress`."""
        if phase != self._phase:
            self._phase, self._ticks = phase, []
            self._since_s, self._until_s = at_s - TICK_S, at_s
        if at_s > self._until_s >= self._since_s + TICK_S:
            self._write(self._text(phase))
            self._ticks, self._since_s = [], self._until_s
        self._until_s = max(self._until_s, at_s)
        self._ticks.append(tick)
        self._errors += tick.errors

    def end(self) -> None:
        self._write("")
        self._phase, self._errors = None, 0

    def _text(self, phase: Phase) -> str:
        seconds, latency = self._until_s - self._since_s, Histogram()
        for tick in self._ticks:
            latency.merge(tick.latency)
        ops, moved = sum(tick.ops for tick in self._ticks), sum(tick.bytes for tick in self._ticks)
        text = f"{phase.operation} {report.size_text(phase.size)}, {_where(phase, self._until_s)}:"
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
    return "warming up" if at_s <= 0 else f"{at_s:.1f} of {phase.seconds:g} s"
