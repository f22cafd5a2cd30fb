"""What was looked up lately: answers that may be some time old, and are asked for once when many want them at once."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

from objstore.ports import Clock

V = TypeVar("V")


class Recent(Generic[V]):
    """`find`: by name. At most `names_max` answers are kept, those that say "there is none" among them."""

    def __init__(self, find: Callable[[str], Awaitable[V]], clock: Clock, age_s: float, names_max: int) -> None:
        self._find = find
        self._clock = clock
        self._age_s = age_s
        self._names_max = names_max
        self._known: OrderedDict[str, tuple[float, V]] = OrderedDict()
        self._finding: dict[str, tuple[float, asyncio.Task[V]]] = {}  # the latest, and until when it counts

    async def get(self, name: str) -> V:
        """At most `age_s` old."""
        known, now = self._known.get(name), self._clock.monotonic()
        if known is not None and now < known[0]:
            return known[1]
        finding = self._finding.get(name)
        if finding is None or now >= finding[0]:  # what that one has read by now may be too old
            until = now + self._age_s  # from before the reads: what changes while they run is seen in time
            finding = self._finding[name] = until, asyncio.ensure_future(self._ask(name, until))
        return await asyncio.shield(finding[1])

    def peek(self, name: str) -> V | None:
        """As `get`; None where that would have to wait."""
        known = self._known.get(name)
        return known[1] if known is not None and self._clock.monotonic() < known[0] else None

    async def _ask(self, name: str, until: float) -> V:
        try:
            found = await self._find(name)
        finally:
            is_latest = name in self._finding and self._finding[name][1] is asyncio.current_task()
            if is_latest:
                del self._finding[name]
        if not is_latest:
            return found
        self._known[name] = (until, found)
        self._known.move_to_end(name)
        while len(self._known) > self._names_max:
            self._known.popitem(last=False)
        return found

    def clear(self) -> None:
        self._known.clear()
