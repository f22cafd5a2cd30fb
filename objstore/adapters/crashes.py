"""A process that ends by a fault (SIGSEGV, SIGBUS, SIGABRT, SIGFPE, SIGILL) leaves a note for the next one.

Nobody can catch such a signal and go on, but `faulthandler` can still write where each thread was. Whoever is killed,
or loses power, writes nothing. There is one such file for each process.
"""

from __future__ import annotations

import contextlib
import faulthandler
import logging
import os
from collections.abc import Iterator
from typing import Final

log = logging.getLogger(__name__)

FILE: Final = "crash.txt"
_BLANK: Final = b"\n" * 4096  # written before, so that a full disk has room for the note, unless it copies on write


def may_have_crashed(folder: str) -> bool:
    """The last process there. A note that it left goes to the log, and stays until `noted_in`."""
    try:
        with open(os.path.join(folder, FILE), "rb") as file:
            found = file.read(16 * len(_BLANK))
    except OSError:  # none has been here that could tell
        return True
    if note := found.strip(b"\n\0"):
        log.critical("The last process in this folder has crashed:\n%s", note.decode(errors="replace"))
    return found != _BLANK


@contextlib.contextmanager
def noted_in(folder: str) -> Iterator[None]:
    """Notes a crash within the block. It wipes the last note: enter it when all is done that this one calls for."""
    with contextlib.ExitStack() as stack:
        try:
            descriptor = os.open(os.path.join(folder, FILE), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
            stack.callback(os.close, descriptor)
            os.pwrite(descriptor, _BLANK, 0)
            os.ftruncate(descriptor, len(_BLANK))
        except OSError as error:
            log.warning("A crash of this process could not be noted in %s: %s", FILE, error)
        else:
            faulthandler.enable(descriptor)
            stack.callback(faulthandler.disable)
        yield
