"""Reads by io_submit: the right bytes or none, each is told, and a disk that hangs holds only the thread."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from pathlib import Path

import pytest

from objstore import linux
from objstore.adapters import aio
from objstore.adapters.aio import AioFiles
from objstore.ports import Span

DATA = random.Random(1).randbytes(300_001)

Scene = Callable[[AioFiles], Awaitable[None]]


def need_short_circuits(path: Path) -> None:
    """Where that file is, which was just written."""
    with path.open("rb") as file, suppress(OSError):
        if aio.IS_POSSIBLE and linux.read_cached(file.fileno(), bytearray(1), 0):
            return
    pytest.skip("this system, or the file system of temporary folders, has no reads that do not wait")


@pytest.fixture
def path(tmp_path: Path) -> bytes:
    with (tmp_path / "file").open("wb", 0) as file:
        file.write(DATA)
        os.fsync(file.fileno())
    need_short_circuits(tmp_path / "file")
    return bytes(tmp_path / "file")


def play(scene: Scene) -> None:
    async def main() -> None:
        with closing(AioFiles(lambda _: None)) as files:
            await asyncio.wait_for(scene(files), 60)

    asyncio.run(main())


def read(files: AioFiles, *spans: Span, is_direct: bool = False) -> asyncio.Future[list[bytes] | None]:
    done = asyncio.get_running_loop().create_future()
    files.read(spans, lambda views, _: done.set_result(views and [*map(bytes, views)]), is_direct=is_direct)
    assert not done.done()
    return done


@pytest.mark.parametrize("is_direct", [False, True])
def test_those_that_fail_leave_the_others_of_their_batch_alone(path: bytes, is_direct: bool) -> None:
    good = [(path, 0, 1), (path, 4095, 2), (path, 4096, 4096), (path, 77, 270_000), (path, len(DATA) - 5, 5)]
    bad = [(path + b"-gone", 0, 1), (path, len(DATA) - 5, 6), (path, 1 << 30, 1), (os.path.dirname(path), 0, 1)]
    wanted = [DATA[offset : offset + length] for _, offset, length in good]

    async def scene(files: AioFiles) -> None:
        for one in bad:
            groups = [one], good, [good[0], one, good[1]], good
            found = await asyncio.gather(*[read(files, *spans, is_direct=is_direct) for spans in groups])
            assert found == [None, wanted, None, wanted]

    play(scene)


def test_behind_a_file_that_hangs_the_loop_goes_on_and_reads_are_bounded(path: bytes) -> None:
    os.mkfifo(pipe := path + b"-pipe")  # to open it waits for a writer

    async def scene(files: AioFiles) -> None:
        hung = read(files, (pipe, 0, 1))
        behind = [read(files, (path, at, 1)) for at in range(aio.READS_MAX - 1)]
        assert await read(files, (path, 0, 1)) is None
        assert not (await asyncio.wait([hung, *behind], timeout=0.1))[0]
        os.close(await asyncio.to_thread(os.open, pipe, os.O_WRONLY))
        assert await hung is None
        assert await asyncio.gather(*behind) == [[DATA[at : at + 1]] for at in range(len(behind))]

    play(scene)


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_deleted_file_is_let_go(path: bytes, is_busy: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(aio, "OPEN_S", 0.2)

    async def scene(files: AioFiles) -> None:
        assert await read(files, (path, 0, 1))
        os.unlink(path)
        while files._files:
            await (read(files, (path, 0, 1)) if is_busy else asyncio.sleep(0.01))
        assert await read(files, (path, 0, 1)) is None

    play(scene)
