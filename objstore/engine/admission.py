"""So much work is on its way to nodes at a time; other requests wait in line before that.

Without a bound all requests share the machine alike, until each takes longer than a node may: then healthy nodes count
as failed, and what was done is thrown away. Who waits here has no call under way, and its body stays in the socket.

Whatever can ask much more of nodes than one round has a line: bodies, lists, deletes of many keys. What is small has
one of its own, so that it does not wait behind what is large. Tickets *lapse* when their line stands still: their
holders wait for nodes that do not answer, and keep nothing busy. While it moves, however slowly, none does: to let in
more would make each slower still. When one finds no quorum and nothing has moved in all that time, those who have long
waited get the same answer: one after the other would take minutes, and all at once would overrun nodes that return.

How many bytes are too many depends on network and disks, and on who else uses them. So the room of their lines follows
the time for which tickets are held, as the window of TCP does its round trips: in each round it changes by the factor
that would have made that take AIM_S. It grows only while others wait, and no more than twofold.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from objstore.engine.stile import Stile
from objstore.model.errors import QuorumLost
from objstore.model.limits import KIB, MIB

SMALL_BYTES_MAX: Final = 2 * MIB
WEIGHT_MIN: Final = 256 * KIB  # the messages of a smaller body cost as much
WEIGHT_MAX: Final = 8 * MIB  # a larger one goes in pieces
SMALL_DELETE_BYTES_MAX: Final = 1 * KIB  # of the document that names the keys
DELETES_AT_ONCE: Final = 128  # of one request: they share messages and syncs, and take a third less CPU than with 32
_ENTRY_BYTES_MIN: Final = len("<Object><Key>k</Key></Object>")
AIM_S: Final = 0.75  # a quarter of the time that a node has for a write
TURN_BYTES: Final = 64 * KIB  # a quick client hands over more in a turn of a busy event loop


class Rules(NamedTuple):
    least: int  # room: the weight of all tickets that may be held at a time; it begins with so much
    most: int
    still_s: float = 2.0  # after the line has not moved for so long, or twice that at most, they lapse
    pauses: bool = False  # who need not wait lets the event loop turn all the same: he may never wait for a node


LINES: Final = {
    "small_writes": Rules(8 * MIB, 64 * MIB),
    "large_writes": Rules(16 * MIB, 128 * MIB),
    "small_reads": Rules(8 * MIB, 64 * MIB),
    "large_reads": Rules(16 * MIB, 128 * MIB),
    "lists": Rules(16, 16, 0.5, pauses=True),  # with more a turn of the loop is so long that nodes seem late
    "small_deletes": Rules(2 * DELETES_AT_ONCE, 2 * DELETES_AT_ONCE, 0.5, pauses=True),
    "large_deletes": Rules(2 * DELETES_AT_ONCE, 2 * DELETES_AT_ONCE, 0.5, pauses=True),
}


class Admission:
    """The lines of a process. The tickets that it makes are not held yet. `waiting`: how many do, by line."""

    def __init__(self) -> None:
        self.waiting = dict.fromkeys(LINES, 0)
        self.lines = {name: Line(name, rules, self.waiting) for name, rules in LINES.items()}
        self.stile = Stile()

    def to_write(self, size: int) -> Ticket:
        """A body of so many bytes."""
        return Ticket(self.lines["small_writes" if size <= SMALL_BYTES_MAX else "large_writes"], _weight(size))

    def to_read(self, size: int) -> Ticket:
        return Ticket(self.lines["small_reads" if size <= SMALL_BYTES_MAX else "large_reads"], _weight(size))

    def to_list(self) -> Ticket:
        """A page of each partition, or the registers that a list names."""
        return Ticket(self.lines["lists"], 1)

    def to_delete(self, size: int) -> Ticket:
        """The keys that a document of so many bytes names. Its weight is how many may be under way."""
        line = self.lines["small_deletes" if size <= SMALL_DELETE_BYTES_MAX else "large_deletes"]
        return Ticket(line, min(size // _ENTRY_BYTES_MIN + 1, DELETES_AT_ONCE))


def _weight(size: int) -> int:
    return min(max(size, WEIGHT_MIN), WEIGHT_MAX)


class _Waiting(NamedTuple):
    ticket: Ticket
    turn: asyncio.Future[None]
    borrows: bool
    since: float  # by the clock of the loop


class Line:
    def __init__(self, name: str, rules: Rules, waiting: dict[str, int]) -> None:
        self.rules = rules
        self.room = rules.least
        self.taken = 0
        self.borrowed = 0  # these ask nothing of nodes yet, and are bounded for their memory alone
        self.moves = 0  # pieces of work that have succeeded
        self.again: deque[_Waiting] = deque()  # go on with what they have begun
        self.new: deque[_Waiting] = deque()
        self._name = name
        self._waiting = waiting

    def let_in(self) -> None:
        while waiting := self.again or self.new:
            ticket, turn, borrows, _ = waiting[0]
            if not turn.done():
                free = self.rules.most - self.borrowed if borrows else self.room
                if self.taken + ticket.weight > free:
                    break
                ticket.hold(borrowed=borrows)
                turn.set_result(None)
            waiting.popleft()
        self._waiting[self._name] = len(self.again) + len(self.new)

    def refuse(self, why: str) -> None:
        long_ago = asyncio.get_running_loop().time() - self.rules.still_s
        for one in (*self.again, *self.new):
            if one.since <= long_ago and not one.turn.done():
                one.turn.set_exception(QuorumLost(f"requests ahead of this one have failed: {why}"))

    def move(self, weight: int, took_s: float) -> None:
        self.moves += 1
        if took_s > AIM_S or self.again or self.new:  # room that nobody needs is not known to be there
            more = int(weight * (AIM_S / max(took_s, AIM_S / 2) - 1))
            self.room = min(max(self.room + more, self.rules.least), self.rules.most)


class Ticket:
    """Use it in a `with`, at the end of which it is given back."""

    def __init__(self, line: Line, weight: int) -> None:
        self.weight = weight
        self.is_held = False
        self._is_borrowed = False  # while it is held
        self._line = line
        self._since: float | None = None  # when the present piece of work began, by the clock of the loop
        self._lapsed_at: int | None = None  # moves of the line, when it stood still
        self._lapse: asyncio.Handle | None = None

    def __enter__(self) -> Ticket:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None:
            self.note_progress()
        elif isinstance(error, QuorumLost) and self._lapsed_at == self._line.moves:
            self._line.refuse(str(error))
        self.give_back()

    @property
    def is_wanted(self) -> bool:
        """Others wait."""
        return bool(self._line.again or self._line.new)

    async def take(self, *, again: bool = False) -> None:
        """Wait for it, unless it is taken already. `again`: for more of what was begun; that goes first.
        QuorumLost where those ahead have found none."""
        if self._is_borrowed:
            self._release()
        await self._wait(again=again, borrows=False)
        self._since = asyncio.get_running_loop().time()
        self._keep_if_moved(-1)

    def take_if_free(self) -> bool:
        """For a short try with a time limit of its own: it never lapses, and says nothing of the line's speed."""
        if not self.is_wanted and self._line.taken + self.weight <= self._line.room:
            self.hold(borrowed=False)
        return self.is_held

    async def borrow(self, for_s: float, arrived: Callable[[], int]) -> None:
        """For who is going to wait for a client before he takes it. It lapses so long after, whatever others do, and
        one turn of the event loop later for each TURN_BYTES that have `arrived` since.

        Turns take no time unless the process is busy. Then all clients look slow, and to let in more would make them
        slower still, until every one that waits has a window in memory."""
        await self._wait(again=False, borrows=True)
        self._lapse = asyncio.get_running_loop().call_later(for_s, self._keep_if_earned, arrived, arrived())

    def _keep_if_earned(self, arrived: Callable[[], int], spent: int) -> None:
        if arrived() - spent >= TURN_BYTES:
            self._lapse = asyncio.get_running_loop().call_soon(self._keep_if_earned, arrived, spent + TURN_BYTES)
        else:
            self.give_back()

    def hold(self, *, borrowed: bool) -> None:
        """By its line."""
        self.is_held, self._is_borrowed = True, borrowed
        self._count(self.weight)

    def lighten(self, weight: int) -> None:
        """No more than that will be needed."""
        spare = max(0, self.weight - weight)
        self.weight -= spare
        if self.is_held:
            self._count(-spare)
            self._line.let_in()

    def note_progress(self) -> None:
        """Nodes have done a piece of work, since it was taken or since the last."""
        if self._since is not None:
            began, self._since = self._since, asyncio.get_running_loop().time()
            self._line.move(self.weight, self._since - began)

    def give_back(self) -> None:
        self._release()
        self._line.let_in()

    def _release(self) -> None:
        if self._lapse is not None:
            self._lapse.cancel()
            self._lapse = None
        if self.is_held:
            self._count(-self.weight)
            self.is_held = self._is_borrowed = False

    def _count(self, weight: int) -> None:
        if self._is_borrowed:
            self._line.borrowed += weight
        else:
            self._line.taken += weight

    async def _wait(self, *, again: bool, borrows: bool) -> None:
        line = self._line
        if self._lapse is not None:
            self._lapse.cancel()
        if not self.is_held:
            loop = asyncio.get_running_loop()
            turn: asyncio.Future[None] = loop.create_future()
            (line.again if again else line.new).append(_Waiting(self, turn, borrows, loop.time()))
            line.let_in()
            await (asyncio.sleep(0) if turn.done() and line.rules.pauses else turn)

    def _keep_if_moved(self, since: int) -> None:
        line = self._line
        if line.moves != since:
            self._lapse = asyncio.get_running_loop().call_later(line.rules.still_s, self._keep_if_moved, line.moves)
        else:
            self._lapsed_at = since
            self.give_back()
