"""Nodes that answer, but again and again much later than the others: a failing disk, a link that fell back. Pure.

A node is only ever compared with those that had the same work at the same moment, so a gateway, a network or a client
that is slow makes nobody a straggler. Each round in which it is late is a strike, each in which it is not takes one
back; what was under way together is one round, as one hiccup delays all of that. With STRIKES it is left out for a
while, where others can do its part. Then it gets work as usual, and one strike sends it off again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf

from objstore.model.ids import NodeId

LATE_TIMES = 3.0  # as long as the median
STRIKES = 3
PAUSE_TIMES = 20.0  # its delay: so it costs a twentieth of the time to see whether it is still slow
PAUSE_MAX_S = 60.0
PROBED_PAUSE_S = 5.0  # for so long at least a straggler is asked last, unless later pings clear it
LASTING_S = 10.0  # who is a straggler for less is not worth a word,
REMEMBERED_S = 30.0  # nor so long after his last pause


@dataclass(slots=True)
class _Record:
    strikes: int = 0
    struck_at: float = -inf
    counted_at: float = -inf  # for or against it
    left_out_since: float = -inf  # again and again
    left_out_until: float = -inf


class Stragglers:
    """Times are monotonic seconds. `delay_s`: a shorter one is not worth the way round. `pause_s`: the shortest."""

    def __init__(self, delay_s: float, pause_s: float = 0.0) -> None:
        self._pause_s = pause_s
        self._delay_s = delay_s
        self._records: dict[NodeId, _Record] = {}
        self.suspects = self._records.keys()  # who has a strike; mostly nobody

    def compare(self, took_s: Mapping[NodeId, float], began: float, now: float) -> None:
        """For their equal parts of one piece of work. Of those that failed only who was waited for in vain."""
        if len(took_s) < 2:
            return
        median_s = sorted(took_s.values())[(len(took_s) - 1) // 2]
        in_time_s = max(LATE_TIMES * median_s, median_s + self._delay_s)
        for node, seconds in took_s.items():
            if seconds > in_time_s:
                self._strike(self._records.setdefault(node, _Record()), seconds - median_s, began, now)
            elif (record := self._records.get(node)) and began >= record.counted_at:
                record.strikes, record.counted_at = record.strikes - 1, now
                if not record.strikes:
                    del self._records[node]

    def doubt(self, node: NodeId, now: float) -> None:
        """It took long for work that it had alone: a suspect, until rounds that begin from now on have told."""
        self._records.setdefault(node, _Record(1, now, now))

    def _strike(self, record: _Record, delay_s: float, began: float, now: float) -> None:
        if began >= record.struck_at:
            record.strikes = min(record.strikes + 1, STRIKES)
            record.struck_at = record.counted_at = now
        if record.strikes == STRIKES:
            pause_s = min(max(PAUSE_TIMES * delay_s, self._pause_s), PAUSE_MAX_S)
            if began > record.left_out_until + REMEMBERED_S:
                record.left_out_since = now
            record.left_out_until = max(record.left_out_until, now + pause_s)

    def left_out(self, now: float) -> list[NodeId]:
        return [node for node, record in self._records.items() if now < record.left_out_until]

    def lasting(self, now: float) -> list[NodeId]:
        """Those that somebody should have a look at."""
        return [
            node
            for node, record in self._records.items()
            if record.left_out_since + LASTING_S <= record.struck_at and now < record.left_out_until + REMEMBERED_S
        ]


class ByWork:
    """All that a process knows of them."""

    def __init__(self) -> None:
        self.reads = Stragglers(0.01)  # of shards; to decode in its place costs less
        self.writes = Stragglers(0.1)  # of shards; repair has to carry home what others take
        self.pings = Stragglers(0.005, PROBED_PAUSE_S)  # less is the noise of a busy machine
        self.syncs = Stragglers(0.01, PROBED_PAUSE_S)

    def lasting(self, now: float) -> dict[NodeId, tuple[str, ...]]:
        """With what each is slow. Of their syncs nodes tell themselves."""
        found: dict[NodeId, tuple[str, ...]] = {}
        for work, stragglers in (("reads", self.reads), ("writes", self.writes), ("pings", self.pings)):
            for node in stragglers.lasting(now):
                found[node] = (*found.get(node, ()), work)
        return found
