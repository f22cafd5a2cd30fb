"""What was made of lists that come again, for as long as their bucket holds the same (INV-32).

It is kept only if its folder held still from before it was made until afterwards, under the digests that the partitions
had then. Other digests make it worthless, never wrong. Equal ones that come at the same time are made once (INV-41).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from xxhash import xxh3_64_intdigest

from objstore.engine.buckets import Buckets
from objstore.engine.still import Still
from objstore.engine.together import Together
from objstore.model.bucketconfig import migration_of
from objstore.model.ids import BucketId
from objstore.model.limits import MIB
from objstore.model.records import Space, after_prefix
from objstore.model.turnover import Comers, Turnover

BYTES_MAX: Final = 64 * MIB  # some 200 full pages
_OBJECTS_BYTES: Final = 1000  # what Python needs for one besides the bytes in it

Make: TypeAlias = Callable[[], Awaitable[bytes]]


class _Kept(NamedTuple):
    contents: bytes
    made: bytes
    weight: int


class Listed:
    def __init__(self, buckets: Buckets, still: Still | None) -> None:
        self._buckets = buckets
        self._still = still
        self._kept: OrderedDict[tuple[BucketId, Hashable], _Kept] = OrderedDict()  # used last, last
        self._bytes = 0
        self._comers = Comers()
        self._turnover = Turnover()
        self._together = Together[Make, bytes]()

    async def get(self, bucket_name: str, prefix: str, question: Hashable, make: Make) -> bytes:
        """See `gateway.port.Engine.listed`."""
        anew = partial(self._together.get, (bucket_name, question), make, _once)
        bucket = self._buckets.peek(bucket_name)
        if self._still is None or bucket is None or migration_of(bucket.config):
            return await anew()
        lead = prefix.encode()
        poll = self._still.of_range(bucket.id, Space.OBJECT, lead, after_prefix(lead))
        if poll is None or not poll.contents:
            return await anew()
        name = bucket.id, question
        kept = self._kept.get(name)
        if kept is not None and kept.contents == poll.contents and self._buckets.is_current(bucket):
            self._kept.move_to_end(name)
            return kept.made
        made = await anew()
        text = repr(name).encode()
        is_wanted = self._comers.came_before(xxh3_64_intdigest(text + poll.contents))
        if is_wanted and self._still.holds(poll) and self._buckets.is_current(bucket):
            self._keep(name, _Kept(poll.contents, made, len(made) + len(text) + _OBJECTS_BYTES))
        return made

    def _keep(self, name: tuple[BucketId, Hashable], kept: _Kept) -> None:
        if name in self._kept:
            self._bytes -= self._kept.pop(name).weight
        if self._bytes + kept.weight <= BYTES_MAX or self._turnover.admits():
            self._kept[name] = kept
            self._bytes += kept.weight
        while self._bytes > BYTES_MAX:
            self._bytes -= self._kept.popitem(last=False)[1].weight


async def _once(equal: list[Make]) -> list[bytes]:
    return [await equal[0]()] * len(equal)
