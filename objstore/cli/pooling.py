"""The traffic of a gateway that is several processes, as one: each publishes what it has counted once a second, in a
file of its own, and whoever is asked adds up all that was published.

Nobody adds what it counted since then: sums would fall from one scrape to the next, depending on who is asked, and a
counter that falls looks like one that began again. A file stays when its process has died, for the same reason.
"""

from __future__ import annotations

import asyncio
import logging
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from objstore.local.folder import process_ticks
from objstore.model.errors import ConfigError
from objstore.model.traffic import Traffic

log = logging.getLogger(__name__)

PUBLISH_S = 1.0


@contextmanager
def meeting_place(data: Path | None) -> Iterator[Path]:
    """An empty folder for one life of a gateway, in its data folder `data` if it has one: what a gateway that is killed
    leaves there, the next one takes away."""
    if data is None:
        with TemporaryDirectory(prefix="objstore-gateway-") as made:
            yield Path(made)
        return
    folder = data / "traffic"
    shutil.rmtree(folder, ignore_errors=True)
    try:
        folder.mkdir(parents=True)
    except OSError as error:
        text = f"the workers of this gateway cannot put together what they count: {folder} cannot be made"
        raise ConfigError(f"{text} ({error.strerror}); make {data} writable, or give another --data") from error
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


class Pool:
    """`folder`: of this gateway alone, made by its first process. `own`: what this process has counted."""

    def __init__(self, folder: Path, own: Traffic) -> None:
        self._folder = folder
        self._own = own
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.create_task(self._run(), name="traffic of this process")

    async def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def total(self) -> Traffic:
        return await asyncio.get_running_loop().run_in_executor(None, self._read)

    def publish(self) -> None:
        path = self._folder / str(os.getpid())
        temporary = path.with_suffix(".new")
        temporary.write_bytes(msgspec.msgpack.encode(self._own))
        temporary.replace(path)

    def _read(self) -> Traffic:
        total = Traffic()
        for path in sorted(self._folder.iterdir()):
            if not path.suffix:
                found = msgspec.msgpack.decode(path.read_bytes(), type=Traffic)
                if not process_ticks(int(path.name)):  # it has died
                    found.in_flight, found.waiting = 0, {}
                total.add(found)
        return total

    async def _run(self) -> None:
        while True:
            try:
                self.publish()
            except OSError as error:
                log.warning("metrics of this process stay as they were: %s", error)
            await asyncio.sleep(PUBLISH_S)
