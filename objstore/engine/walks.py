"""Reading ahead for whoever reads objects in the order of their keys: a copy of a folder, a backup, `ls -l` on a mount.

Many registers in one message cost a fraction of as many first reads. What comes are copies like any other (INV-26): a
wrong guess here wastes work and room, and changes no answer.

Where first reads are many, the names that follow one of them are looked up now and then: a *probe*. They make a *walk*,
in *blocks*. Registers are read only when clients have asked for a good part of one block, and not for much else
meanwhile; for each such block no more than two. So nothing is read for who picks a few, or reads at random among more
than some thousand.

All this only where boards vouch for copies: between machines each takes a round all the same.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from itertools import compress
from math import inf
from typing import Final

from objstore.engine.listing import Pair
from objstore.engine.registers import Registers
from objstore.model.errors import ObjstoreError
from objstore.model.ids import BucketId
from objstore.model.limits import MIB, REGISTERS_AT_ONCE_MAX
from objstore.model.records import ListEntry, RegisterKey, Space, decode_entries

MANY: Final = 16  # first reads in a second
PROBING_SHARE: Final = 0.01  # of the time, for probes that lead nowhere
SCAN_S_MAX: Final = 0.5  # there may be a million deleted keys in the way
PAUSE_S: Final = 10.0  # without probes, after a walk was given up
IN_VAIN_MAX: Final = 16  # of `_Walk.in_vain`: eight blocks in a row
BLOCK: Final = REGISTERS_AT_ONCE_MAX  # keys
DENSE: Final = 28  # reads of one block, which cost more than to read all of it ahead,
AMONG: Final = 1024  # ... among so many first reads of this process
LEAD_MAX: Final = 4  # blocks that are read ahead of that one
PROBED: Final = 4  # blocks that are named by a probe,
SCANNED: Final = 12  # ... and at a time after that
BLOCKS_MAX: Final = 256  # of all walks; some 10 KB each
SIZE_MAX: Final = 4 * MIB  # for a larger object one round does not count, and its register may name 10,000 parts
VERSIONS_MAX: Final = 4  # they are all in the register


@dataclass(slots=True)
class _Walk:
    bucket: BucketId
    last: bytes | None  # name that it has; None: no more follow
    named: int = 0  # blocks
    unread: dict[int, _Block] = field(default_factory=dict)  # by number
    dense: list[_Block] = field(default_factory=list)  # for which nothing has been read yet
    in_vain: int = 0  # rises where more than a third of its clients' reads ask nodes all the same
    is_reading: bool = False

    def take_due(self) -> list[_Block]:
        """Those that follow the dense ones. Clients may be at several places."""
        due: list[_Block] = []
        for block in self.dense:
            near = range(block.number, block.number + 1 + LEAD_MAX)
            due += map(self.unread.pop, [number for number in near if number in self.unread][:2])
        self.dense.clear()
        return due


@dataclass(slots=True)
class _Block:
    walk: _Walk
    number: int
    keys: list[bytes]  # packed: so many tuples would be looked through for cycles, for 20 ms
    light: list[bytes]  # those that are worth it
    reads: int = 0
    since: int = 0  # `Walks._reads` at the first of these


class Walks:
    """Of one process."""

    def __init__(self, registers: Registers) -> None:
        self._registers = registers
        self._expected: dict[bytes, _Block] = {}  # each until it is read
        self._blocks: deque[_Block] = deque()  # the oldest first
        self._reads = 0  # first ones
        self._unexpected: deque[float] = deque([-inf], MANY)  # when the last of these came, by the clock of the loop
        self._probe_at = -inf  # not before; inf: one is under way
        self._paused_until = -inf
        self._tasks: set[asyncio.Task[None]] = set()

    def note(self, key: RegisterKey, *, is_known: bool) -> None:
        """A client reads that object. `is_known`: no node has to be asked."""
        block = self._expected.pop(packed := key.pack(), None)
        if block is not None:
            self._reads += 1
            block.reads += 1
            block.since = block.since or self._reads
            if block.reads == DENSE and self._reads - block.since < AMONG:
                self._advance(block, has_missed=not is_known and packed in block.light)
        elif not is_known and (still := self._registers.still) is not None:
            self._reads += 1
            self._unexpected.append(now := asyncio.get_running_loop().time())
            is_due = now >= self._probe_at and now >= self._paused_until and now - self._unexpected[0] < 1
            if is_due and still.is_polled(key.bucket, key.space):
                self._probe_at = inf
                self._start(self._probe(key))

    async def close(self) -> None:
        self._paused_until = inf
        self._expected.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _start(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work, context=Context())  # of no request
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _probe(self, key: RegisterKey) -> None:
        now = asyncio.get_running_loop().time
        began = now()
        await self._name(_Walk(key.bucket, key.name), PROBED)
        self._probe_at = began + (now() - began) / PROBING_SHARE
        self._unexpected.extend([-inf] * MANY)

    def _advance(self, block: _Block, *, has_missed: bool) -> None:
        walk = block.walk
        if walk.named <= PROBED and self._probe_at < inf:
            self._probe_at = -inf  # that one has paid, and there may be more who walk
        walk.in_vain = max(0, walk.in_vain + (2 if has_missed else -1))
        walk.dense.append(block)
        if not walk.is_reading:
            walk.is_reading = True
            self._start(self._read_ahead(walk))

    async def _read_ahead(self, walk: _Walk) -> None:
        while walk.dense:
            furthest, due = max([block.number for block in walk.dense]), walk.take_due()
            keys = [RegisterKey.unpack(key) for block in due for key in block.light if key in self._expected]
            if keys and (walk.in_vain >= IN_VAIN_MAX or not await self._registers.read_ahead(keys)):
                self._give_up(walk)
            if walk.last is not None and furthest and walk.named <= furthest + LEAD_MAX + 2:
                await self._name(walk, SCANNED)
        walk.is_reading = False

    def _give_up(self, walk: _Walk) -> None:
        """Nodes fail or are late, or its clients are so many that they outrun this."""
        walk.last = None
        walk.unread.clear()
        self._paused_until = asyncio.get_running_loop().time() + PAUSE_S

    async def _name(self, walk: _Walk, blocks: int) -> None:
        """Up to so many more; where that fails, none ever."""
        assert walk.last is not None
        start, walk.last, pairs = walk.last + b"\0", None, []
        with suppress(ObjstoreError, TimeoutError):
            async with asyncio.timeout(SCAN_S_MAX):
                pairs = await self._registers.scan_all(walk.bucket, Space.OBJECT, start=start, limit=blocks * BLOCK)
        for at in range(0, len(pairs), BLOCK):
            self._expect(walk, pairs[at : at + BLOCK])

    def _expect(self, walk: _Walk, pairs: Sequence[Pair]) -> None:
        kind = RegisterKey(walk.bucket, Space.OBJECT, b"").pack()
        keys = [kind + name for name, _ in pairs]
        entries = decode_entries([listing for _, listing in pairs])
        block = walk.unread[walk.named] = _Block(walk, walk.named, keys, list(compress(keys, map(_is_light, entries))))
        walk.named, walk.last = walk.named + 1, pairs[-1][0]
        self._expected.update(dict.fromkeys(keys, block))
        self._blocks.append(block)
        if len(self._blocks) > BLOCKS_MAX:
            oldest = self._blocks.popleft()
            oldest.walk.unread.pop(oldest.number, None)
            for key in oldest.keys:
                if self._expected.get(key) is oldest:
                    del self._expected[key]


def _is_light(entry: ListEntry) -> bool:
    return not entry.hidden and entry.size <= SIZE_MAX and entry.versions <= VERSIONS_MAX
