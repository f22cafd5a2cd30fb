"""Which of the next bytes of a body are data and which frames of aws-chunked: so each can be received in its place.

SDKs make all chunks but the last equally long; nothing obliges them to. So a forecast is a guess, and verifies nothing:
all that was received by it still goes through the decoder (`chunked`), in the order in which it came.

Invariant: where the frames are as foreseen, the decoder raises, or finds just the bytes in the places to be data. For a
valid frame that begins as foreseen has the foreseen length, and says that as many bytes follow as were foreseen.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

CHUNK_BYTES_MIN: Final = 8 << 10  # as AWS asks for; frames between smaller ones would be too many
_BEHIND_SIZE: Final = {False: b"\r\n", True: b";chunk-signature="}  # by whether chunks are signed
_SIGNATURE_BYTES: Final = 64 + 2  # with the end of its line


class Forecast:
    """From within a chunk of `size` bytes, of which `left` are to come; `remaining` are of the whole object.
    A body without frames is one chunk."""

    def __init__(self, size: int, left: int, remaining: int, *, is_signed: bool = False) -> None:
        self._size = size
        self._left = left
        self._remaining = remaining
        self._behind_size = _BEHIND_SIZE[is_signed]
        self._unknown_bytes = _SIGNATURE_BYTES * is_signed
        self._frames: list[tuple[bytearray, bytes]] = []  # of the last `spread`, and how each has to begin

    def fits(self, length: int, body_left: int) -> bool:
        """Whether the object has so many bytes more, and these with their frames are within `body_left`."""
        if length <= self._left:
            return length <= body_left
        frames = (length - self._left - 1) // self._size + 1
        frame_bytes = len(self._begin(self._size)) + self._unknown_bytes
        return length <= self._remaining and length + frames * frame_bytes <= body_left

    def spread(self, places: Sequence[memoryview]) -> list[memoryview]:
        """Where to receive what comes next, for the data to be in these places. Their length `fits`."""
        buffers, self._frames = [], []
        for place in places:
            while place:
                if not self._left:
                    assert self._remaining
                    self._left = min(self._size, self._remaining)
                    begin = self._begin(self._left)
                    frame = bytearray(len(begin) + self._unknown_bytes)
                    self._frames.append((frame, begin))
                    buffers.append(memoryview(frame))
                piece, place = place[: self._left], place[self._left :]
                buffers.append(piece)
                self._left -= len(piece)
                self._remaining -= len(piece)
        return buffers

    def has_held(self) -> bool:
        """Once the buffers of `spread` are full. False: data and frames lie anywhere in them, and this is over."""
        return all(frame.lower().startswith(begin) for frame, begin in self._frames)

    def _begin(self, size: int) -> bytes:
        return b"\r\n%x%b" % (size, self._behind_size)
