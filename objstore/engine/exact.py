"""A body that comes in chunks of any size, read in lengths of our own, into places of our own."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import AsyncIterator, Sequence

from objstore.model.buffers import fresh_buffer
from objstore.model.errors import IncompleteBody
from objstore.ports import Buffer


class Filling(AsyncIterator[Buffer]):
    """A body that can, between two of its chunks, put its next bytes where they are wanted: that spares a copy."""

    @abstractmethod
    def can_fill(self, length: int) -> bool:
        """Whether `fill` would take so many bytes now."""

    @abstractmethod
    async def fill(self, places: Sequence[memoryview]) -> bool:
        """All of them, one after the other. False: what is in them is of no use, and these bytes will come as chunks.
        Raises what asking for a chunk would.

        It may go on reading them until the body has ended: they must not be written to again."""

    @abstractmethod
    def filled(self) -> int:
        """Bytes that have come for the `fill` that is under way, if any."""


async def whole(body: AsyncIterator[Buffer], length: int) -> bytes:
    """All of a short body, to its end. IncompleteBody unless it has `length` bytes."""
    chunks, taken = [], 0
    async for chunk in body:
        chunks.append(chunk)
        taken += len(chunk)
        if taken > length:
            raise _too_long(length)
    if taken < length:
        raise IncompleteBody(f"the body ended after {taken} of {length} bytes")
    return b"".join(chunks)


def _too_long(length: int) -> IncompleteBody:
    return IncompleteBody(f"the body goes on after the announced {length} bytes")


class ExactReader:
    """Turns an iterator of chunks of any size into reads of exact length."""

    def __init__(self, body: AsyncIterator[Buffer]) -> None:
        self._body = body
        self._rest = memoryview(b"")
        self.taken = 0

    def arrived(self) -> int:
        """About so many bytes, also in the middle of a read."""
        return self.taken + (self._body.filled() if isinstance(self._body, Filling) else 0)

    async def read(self, length: int) -> bytearray:
        """Exactly `length` bytes. IncompleteBody when the body ends before."""
        out = fresh_buffer(length)
        await self.fill([memoryview(out)])
        return out

    async def view(self, length: int) -> Buffer:
        """As `read`, for who only looks: no copy is made of what has come, and lies in one piece."""
        if length > len(self._rest):
            return await self.read(length)
        found, self._rest = self._rest[:length], self._rest[length:]
        self.taken += length
        return found

    async def fill(self, places: Sequence[memoryview]) -> None:
        """The next bytes of the body into these places, one after the other. IncompleteBody as above."""
        body, end = self._body, self.taken + sum(map(len, places))
        empty = [place for place in reversed(places) if place]  # the next one last
        while empty:
            if self._rest:
                place = empty.pop()
                step = min(len(place), len(self._rest))
                place[:step] = self._rest[:step]
                self._rest = self._rest[step:]
                self.taken += step
                if step < len(place):
                    empty.append(place[step:])
            elif isinstance(body, Filling) and body.can_fill(end - self.taken):
                if await body.fill(empty[::-1]):
                    self.taken = end
                    return
            elif (chunk := await anext(body, None)) is not None:
                self._rest = memoryview(chunk)
            else:
                short = end - self.taken
                raise IncompleteBody(f"the body ended after {self.taken} bytes, {short} short of this stripe")

    async def expect_end(self) -> None:
        """IncompleteBody when more bytes come. Also runs the checks that a body makes at its end."""
        while True:
            if self._rest:
                raise _too_long(self.taken)
            chunk = await anext(self._body, None)
            if chunk is None:
                return
            self._rest = memoryview(chunk)
