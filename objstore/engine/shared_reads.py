"""The first try of a read: in messages that it shares with others (`batching.py`), and of one acceptor alone where a
majority is known to hold the same (INV-32). What has no result here takes a round of its own.

Only what was read with its data is kept (INV-26): a copy without them would pass for an empty object.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping

from objstore.engine.batching import Agreed, ReadBatches
from objstore.engine.still import Alike, Still
from objstore.engine.vouching import Vouching
from objstore.model.ids import NodeId
from objstore.model.records import RegisterKey, Space, Value
from objstore.register.proposer import Target


class SharedReads:
    """`majority`: whom to ask, if not one."""

    def __init__(
        self,
        batches: ReadBatches,
        still: Still | None,
        vouching: Vouching | None,
        majority: Callable[[Target], tuple[NodeId, ...]],
    ) -> None:
        self._batches = batches
        self._still = still
        self._vouching = vouching
        self._majority = majority

    async def one(self, key: RegisterKey, target: Target) -> Value | None:
        """With its data."""
        alike = self._alike(key, target)
        value = self._value(target, alike, await self._ask(target, alike, with_data=True))
        if value is None and alike is not None:
            return self._value(target, None, await self._ask(target, None, with_data=True))
        return value

    async def many(
        self, wanted: Mapping[RegisterKey, Target], *, with_data: bool, is_ahead: bool = False
    ) -> list[Value | None]:
        """Without a task for each, which would cost more than all the rest. `is_ahead`: see `Copies.keep`."""
        whom = [(target, self._alike(key, target)) for key, target in wanted.items()]
        asked = [(target, alike, self._ask(target, alike, with_data=with_data)) for target, alike in whom]
        return [self._value(target, alike, await told, is_ahead) for target, alike, told in asked]

    def _alike(self, key: RegisterKey, target: Target) -> Alike | None:
        if self._still is None or key.space != Space.OBJECT:
            return None
        alike = self._still.of_register(key, target.partition)
        return None if alike is None or alike.teller in self._batches.late else alike

    def _ask(self, target: Target, alike: Alike | None, *, with_data: bool) -> asyncio.Future[Agreed | None]:
        nodes = self._majority(target) if alike is None else (alike.teller,)
        return self._batches.read(target, nodes, with_data=with_data)

    def _value(self, target: Target, alike: Alike | None, told: Agreed | None, is_ahead: bool = False) -> Value | None:
        if told is None or (alike is not None and not (self._still and self._still.holds_for(alike, target.key))):
            return None
        if told.marks and self._vouching is not None:
            if alike is None:
                self._vouching.keep(target.key, target.tag, told.value, told.marks, is_ahead=is_ahead)
            else:
                self._vouching.keep_unchanged(target.key, target.tag, told.value, alike.marks, is_ahead)
        return told.value
