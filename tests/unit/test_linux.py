"""The quick ways are open also to a Python that was built without the newer calls of Linux."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
from pathlib import Path

import pytest

from objstore import linux

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="these are calls of Linux")

_AS_OF_CONDA = """
import asyncio, fcntl, os
for module in os, fcntl:
    for name in dir(module):
        if name.startswith(("memfd_", "MFD_", "RWF_")) or "SEAL" in name:
            delattr(module, name)

from objstore.adapters import boards
from objstore.engine import frozen
from objstore.rpc import arena

async def main():
    with boards.offered(os.urandom(8).hex(), 0, 8, 0) as board:
        assert board is not None
    assert arena.IS_POSSIBLE
    ours = arena.Arena()
    ours.take(5)[:] = b"hello"
    assert arena.Attached(os.getpid(), ours.offer).view(0, 5) == b"hello"
    assert frozen.frozen_of(frozen.freeze([bytes(frozen.BYTES_MIN)])[0]) is not None

asyncio.run(main())
"""


def test_memory_is_shared_whatever_python_has_left_out() -> None:
    subprocess.run([sys.executable, "-c", _AS_OF_CONDA], stdin=subprocess.DEVNULL, check=True, timeout=60)


def test_a_file_in_memory_keeps_its_seals_and_is_not_inherited() -> None:
    with open(linux.memory_file("test"), "wb", 0) as file:
        assert not os.get_inheritable(file.fileno()) and linux.seals_of(file.fileno()) == 0
        file.write(b"ab")
        linux.seal(file.fileno(), linux.SEAL_SHRINK)
        file.write(b"c")
        with pytest.raises(PermissionError):
            file.truncate(1)
        linux.seal(file.fileno(), linux.SEAL_WRITE)
        with pytest.raises(PermissionError):
            os.pwrite(file.fileno(), b"x", 0)
    with pytest.raises(OSError, match="Invalid argument"):
        linux.memory_file("long" * 100)


@pytest.mark.parametrize("is_left_out", [False, True])
def test_what_is_cached_is_read_and_nothing_is_waited_for(
    is_left_out: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_left_out:
        if not hasattr(linux._libc, "preadv64v2"):
            pytest.skip("only the GNU C library is asked")
        monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)
        monkeypatch.delattr(os, "preadv")  # it would take no flags
    place, far = memoryview(bytearray(b"......")), 5 << 30
    reader, writer = os.pipe()
    with open(tmp_path / "file", "w+b", 0) as file, open(reader, "rb"), open(writer, "wb"):
        with pytest.raises(OSError):  # to read an empty pipe in any other way takes for ever
            linux.read_cached(reader, place, -1)
        os.pwrite(file.fileno(), b"0123456789", far)
        try:
            assert linux.read_cached(file.fileno(), place[1:5], far + 2) == 4 and place == b".2345."
        except OSError as error:
            assert error.errno == errno.EOPNOTSUPP
            return  # this file system cannot say
        assert linux.read_cached(file.fileno(), place, far + 8) == 2
        assert linux.read_cached(file.fileno(), place[:0], far) == 0
