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
_BLANK: Final = b"\n" * 4096  # written before, so that a full disk has room for the note


@contextlib.contextmanager
def noted_in(folder: str) -> Iterator[bool]:
    """Whether the last process there is known to have ended by no fault. A note that it left goes to the log, once."""
    with contextlib.ExitStack() as stack:
        try:
            descriptor = os.open(os.path.join(folder, FILE), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
            stack.callback(os.close, descriptor)
            found = os.pread(descriptor, 16 * len(_BLANK), 0)
            if note := found.strip():
                log.critical("The last process in this folder has crashed:\n%s", note.decode(errors="replace"))
            if found != _BLANK:
                os.pwrite(descriptor, _BLANK, 0)
                os.ftruncate(descriptor, len(_BLANK))
        except OSError as error:
            log.warning("A crash of this process could not be noted in %s: %s", FILE, error)
            found = b""
        else:
            faulthandler.enable(descriptor)
            stack.callback(faulthandler.disable)
        yield found == _BLANK
