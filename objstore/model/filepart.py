"""Answers that lie in a file: a socket takes them from the page cache, without a copy in the memory of the process."""

from __future__ import annotations

import errno
from typing import Protocol

import msgspec


class _File(Protocol):
    """What is needed of `ports.File`."""

    def pread(self, length: int, offset: int) -> bytes: ...

    def is_cached(self, length: int, offset: int) -> bool: ...

    def cache(self, length: int, offset: int) -> bool: ...

    def send(self, socket: int, length: int, offset: int) -> int: ...


class FilePart(msgspec.Struct, frozen=True):
    """The bytes are those of the moment at which they are sent: for what has checksums that the receiver compares."""

    file: _File
    offset: int
    length: int

    def __len__(self) -> int:
        return self.length

    def is_cached(self) -> bool:
        """As `ports.File`."""
        return self.file.is_cached(self.length, self.offset)

    def cache(self) -> bool:
        """As `ports.File`. Blocking."""
        return self.file.cache(self.length, self.offset)

    def send(self, socket: int) -> int:
        """To a socket that does not block; how many bytes it took. BlockingIOError: none now. OSError: none ever."""
        return self.file.send(socket, self.length, self.offset)

    def after(self, count: int) -> FilePart:
        return FilePart(self.file, self.offset + count, self.length - count)

    def read(self) -> bytes:
        """All of it. OSError if the file ends before."""
        data = self.file.pread(self.length, self.offset)
        if len(data) != self.length:
            raise OSError(errno.EIO, f"the file was cut: {len(data)} of {self.length} bytes are there")
        return data
