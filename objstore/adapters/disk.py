"""The real disk: one folder of a local file system.

Durability rests on three calls and nothing else: fdatasync for contents, fsync of the folder for names, and
rename for atomic replacement. Not a cache and not a retry layer: every OSError goes to the caller, because a
failed fsync says nothing about which pages were lost (design, section 6).

A file closes with its last reference, so one that a thread still reads or writes never loses its descriptor.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import logging
import os
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import PurePosixPath

from objstore import linux
from objstore.model.buffers import address_of, aligned_buffer
from objstore.model.errors import Fatal
from objstore.ports import BLOCK, Buffer, padded

_KEEP_SIZE = 0x01
_PUNCH_HOLE = 0x02
_BEGIN_TO_WRITE = 0x02  # SYNC_FILE_RANGE_WRITE
_NO_HOLES = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)  # the file system cannot; harmless
_DIRECT: int = getattr(os, "O_DIRECT", 0)
_SAMPLED_BYTES = 128 * 1024  # what Linux reads ahead at a time, and so has in the cache together
_Move = Callable[[int, list[memoryview], int], int]
_libc = ctypes.CDLL(None, use_errno=True)


def make_folder(path: str, mode: int = 0o777) -> None:
    """Also its parents; the names of all that were missing are durable on return, and so is that of the folder itself
    when it existed: whoever made it may not have come to that."""
    unsure = [path]
    while not os.path.isdir(parent := os.path.dirname(unsure[-1])):
        unsure.append(parent)
    os.makedirs(path, mode, exist_ok=True)
    for folder in reversed(unsure):
        try:
            sync_folder(os.path.dirname(folder))
        except PermissionError:
            if folder != path:
                raise
            # a folder prepared by somebody else, where we may not read beside it: the name is theirs to keep


def sync_folder(path: str) -> None:
    """The names in it are durable on return."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


class LocalFile:
    """Positions are explicit, so threads may share it."""

    __slots__ = ("_direct", "_fd")

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._direct: LocalFile | None = None  # the same file once more, for what passes the page cache

    def pread(self, length: int, offset: int) -> bytes:
        data = os.pread(self._fd, length, offset)
        if len(data) == length or not data:
            return data
        pieces = [data]
        have = len(data)
        while have < length:
            data = os.pread(self._fd, length - have, offset + have)
            if not data:
                break
            pieces.append(data)
            have += len(data)
        return b"".join(pieces)

    def is_cached(self, length: int, offset: int) -> bool:
        if not linux.READS_CACHED:
            return False
        sample = bytearray(1)
        try:
            for at in (*range(offset, offset + length - 1, _SAMPLED_BYTES), offset + length - 1):
                if linux.read_cached(self._fd, sample, at) != 1:
                    return False
        except OSError:  # it is not in the page cache, or this file system cannot say; `pread` tells more
            return False
        return True

    def cache(self, length: int, offset: int) -> bool:
        if not linux.READS_CACHED:
            return False
        nowhere = os.open(os.devnull, os.O_WRONLY | os.O_CLOEXEC)
        try:
            end = offset + length
            while offset < end:  # the pages are read and handed on, and nobody copies what is in them
                sent = os.sendfile(nowhere, self._fd, offset, end - offset)
                if not sent:
                    return False
                offset += sent
        finally:
            os.close(nowhere)
        return True

    def send(self, socket: int, length: int, offset: int) -> int:
        return os.sendfile(socket, self._fd, offset, length)

    def pwrite(self, data: Buffer, offset: int) -> None:
        done = os.pwrite(self._fd, data, offset)
        if done == len(data):
            return
        rest = memoryview(data)[done:]
        while rest:
            offset += done
            done = os.pwrite(self._fd, rest, offset)
            rest = rest[done:]

    def write_direct(self, pieces: Sequence[Buffer], offset: int) -> None:
        assert offset % BLOCK == 0
        blocks = _in_blocks(pieces)
        done, length = self._directly(os.pwritev, blocks, offset) or 0, sum(map(len, blocks))
        if done < length:  # a disk that is full says so now
            self.pwrite(memoryview(b"".join(blocks))[done:], offset + done)
            self._write_out(offset, length)

    def read_direct(self, length: int, offset: int, room: memoryview | None = None) -> Buffer:
        skip = offset % BLOCK
        span = padded(skip + length)
        blocks = room[:span] if room is not None and len(room) >= span else aligned_buffer(span, BLOCK)
        done = self._directly(os.preadv, [blocks], offset - skip)
        if done is not None and done >= skip + length:
            return blocks[skip : skip + length]
        self.uncache(offset - skip, span)
        return self.pread(length, offset)

    def read_cached(self, place: memoryview, offset: int) -> bool:
        try:
            return linux.READS_CACHED and linux.read_cached(self._fd, place, offset) == len(place)
        except OSError:  # as in `is_cached`
            return False

    def _directly(self, move: _Move, blocks: list[memoryview], offset: int) -> int | None:
        """Bytes moved; None: not on this file system, or not now."""
        try:
            direct = self._direct = self._direct or self._opened_directly()
        except OSError as error:
            _say_not_direct(error.strerror)
            return None
        try:
            return move(direct._fd, blocks, offset)
        except OSError as error:
            if error.errno != errno.EINVAL:  # it wants larger blocks
                raise
            _say_not_direct(f"it takes no blocks of {BLOCK} bytes")
            return None

    def _opened_directly(self) -> LocalFile:
        """O_DIRECT is a matter of the descriptor, and others use ours meanwhile."""
        if not _DIRECT:
            raise OSError(errno.EINVAL, "this system has no O_DIRECT")
        return LocalFile(os.open(f"/proc/self/fd/{self._fd}", os.O_RDWR | os.O_CLOEXEC | _DIRECT))

    def _write_out(self, offset: int, length: int) -> None:
        """Else the disk rests until the sync, and then everybody waits for it."""
        if hasattr(_libc, "sync_file_range"):
            begin, size, how = ctypes.c_int64(offset), ctypes.c_int64(length), ctypes.c_uint(_BEGIN_TO_WRITE)
            _libc.sync_file_range(ctypes.c_int(self._fd), begin, size, how)

    def sync(self) -> None:
        os.fdatasync(self._fd)

    def punch(self, offset: int, length: int) -> None:
        if length <= 0 or not hasattr(_libc, "fallocate"):
            return
        mode = ctypes.c_int(_PUNCH_HOLE | _KEEP_SIZE)
        while _libc.fallocate(ctypes.c_int(self._fd), mode, ctypes.c_int64(offset), ctypes.c_int64(length)) != 0:
            code = ctypes.get_errno()
            if code in _NO_HOLES:
                return
            if code != errno.EINTR:
                raise OSError(code, os.strerror(code))

    def uncache(self, offset: int, length: int) -> None:
        if length > 0 and hasattr(os, "posix_fadvise"):
            with contextlib.suppress(OSError):  # advice only
                os.posix_fadvise(self._fd, offset, length, os.POSIX_FADV_DONTNEED)

    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def close(self) -> None:
        self._direct = None
        if self._fd >= 0:
            fd, self._fd = self._fd, -1
            os.close(fd)

    def __del__(self) -> None:
        with contextlib.suppress(OSError):
            self.close()


@cache
def _say_not_direct(why: str) -> None:
    """Once for each reason."""
    text = (
        "The system refuses O_DIRECT (%s): large fragments go through the page cache, as safely but for more CPU. "
        "To avoid it, keep the data folder on ext4 or XFS, with /proc mounted and open files to spare."
    )
    logging.getLogger(__name__).warning(text, why)


def _in_blocks(pieces: Sequence[Buffer]) -> list[memoryview]:
    """The same bytes and zeros behind, in whole blocks at the borders of pages. What lies so already is not copied."""
    kept: list[tuple[int, memoryview]] = []  # each behind so many of the loose bytes
    loose: list[Buffer] = []
    length = 0  # of those
    for piece in pieces:
        head = -length % BLOCK  # of it, in the block that those before have begun
        end = head + (len(piece) - head) // BLOCK * BLOCK
        if end <= head or not isinstance(piece, memoryview) or piece.readonly or (address_of(piece) + head) % BLOCK:
            loose.append(piece)
            length += len(piece)
        else:
            kept.append((length + head, piece[head:end]))
            loose += piece[:head], piece[end:]
            length += len(piece) - end + head
    copied, at = aligned_buffer(padded(length), BLOCK), 0
    for piece in (*loose, bytes(-length % BLOCK)):
        copied[at : (at := at + len(piece))] = piece
    blocks: list[memoryview] = []
    at = 0
    for behind, piece in kept:
        blocks += copied[at:behind], piece
        at = behind
    return list(filter(None, [*blocks, copied[at:]]))


class LocalDisk:
    """Disk below `root`, which is created when it is missing. Paths that would leave it are refused."""

    def __init__(self, root: str | os.PathLike[str]) -> None:
        self.root = os.path.abspath(root)
        self._lock = -1
        make_folder(self.root)

    def lock(self) -> int:
        """Claim the folder for this process; Fatal when another one has it. Until it ends, and with it the threads that
        may still write there when everything else was closed. Returns the descriptor that holds the claim."""
        if self._lock >= 0:
            return self._lock
        fd = os.open(self.root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(fd)
            raise Fatal(
                f"The data folder {self.root} is in use by another process; stop it, or give this one another folder."
            ) from error
        self._lock = fd
        return fd

    def open(self, path: str, *, create: bool = False) -> LocalFile:
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT if create else 0)
        return LocalFile(os.open(self._path(path), flags, 0o644))

    def make_dir(self, path: str) -> None:
        parts = PurePosixPath(path).parts
        for depth in range(1, len(parts) + 1):
            folder = "/".join(parts[:depth])
            with contextlib.suppress(FileExistsError):
                os.mkdir(self._path(folder))
            self.sync_dir("/".join(parts[: depth - 1]))  # also when it existed: a crash may have cut an earlier call
        if not os.path.isdir(self._path(path)):
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), path)

    def list_dir(self, path: str) -> list[str]:
        return sorted(os.listdir(self._path(path)))

    def exists(self, path: str) -> bool:
        return os.path.exists(self._path(path))

    def unlink(self, path: str) -> None:
        os.unlink(self._path(path))

    def rename(self, old: str, new: str) -> None:
        os.replace(self._path(old), self._path(new))

    def sync_dir(self, path: str) -> None:
        sync_folder(self._path(path))

    def read_file(self, path: str) -> bytes:
        with open(self._path(path), "rb") as file:
            return file.read()

    def write_file(self, path: str, data: bytes) -> None:
        temporary = f"{path}.tmp"
        file = LocalFile(os.open(self._path(temporary), os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o644))
        try:
            file.pwrite(data, 0)
            file.sync()
        finally:
            file.close()
        self.rename(temporary, path)
        self.sync_dir(path.rpartition("/")[0])

    def space(self) -> tuple[int, int]:
        found = os.statvfs(self.root)
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize

    def _path(self, path: str) -> str:
        parts = path.split("/")
        if path.startswith("/") or ".." in parts:
            raise ValueError(f"the path {path!r} leaves the data folder")
        return os.path.join(self.root, *parts)
