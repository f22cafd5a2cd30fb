"""The small body of a plain request that did not come with its head: collected by its connection, without parser.

Clients that send `Expect: 100-continue` (boto3, the AWS CLI, the SDK for Java) hold every body back, and a network cuts
the others into packets.
"""

from __future__ import annotations

import asyncio
from typing import Final, TypeAlias

from gateway.intake import patience

BYTES_MAX: Final = 128 << 10


class Coming:
    """`data`: what has come; `left`: bytes that have not."""

    __slots__ = ("_is_lost", "_woken", "data", "left")

    def __init__(self, begin: bytes, length: int) -> None:
        assert len(begin) <= length <= BYTES_MAX
        self.data = bytearray(begin)
        self.left = length - len(begin)
        self._is_lost = False
        self._woken: asyncio.Future[None] | None = None

    def add(self, received: bytes) -> None:
        """Without what is behind its end."""
        own = received[: self.left]
        self.data += own
        self.left -= len(own)
        self._wake()

    def lose(self) -> None:
        """Nothing more will come."""
        self._is_lost = True
        self._wake()

    async def wait(self, idle_s: float) -> None:
        """Until it is whole. ConnectionError. TimeoutError: see `patience`."""
        loop, patience_s = asyncio.get_running_loop(), idle_s
        while left := self.left:
            if self._is_lost:
                raise ConnectionResetError
            self._woken, deadline = loop.create_future(), loop.time() + patience_s
            timer = loop.call_at(deadline, self._wake)
            try:
                await self._woken
            finally:
                timer.cancel()
            if self.left == left and not self._is_lost:
                raise TimeoutError
            patience_s = patience(deadline - loop.time(), left - self.left, idle_s)

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)


PlainBody: TypeAlias = bytes | Coming
