"""How another process asks the supervisor of a cluster to disturb it: one file per request, one per answer.

Files instead of a socket: they work at any path length, need no port and leave nothing to clean up but
themselves. A request counts once its file has its final name; the supervisor takes each exactly once.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable

import msgspec

from objstore.local.folder import Folder, is_alive
from objstore.model.errors import DeadlineExceeded, InvalidRequest, ObjstoreError

_TICK_S = 0.02
_OURS = re.compile(r"[0-9-]+\.(draft|request|part|reply)")


class Command(msgspec.Struct, frozen=True):
    action: str
    name: str
    zone: str = ""  # of a node to be added
    capacity: str = ""


class Answer(msgspec.Struct, frozen=True):
    done: bool
    text: str


def send(folder: Folder, command: Command, *, timeout_s: float) -> str:
    """What the supervisor did, in one sentence; InvalidRequest with its reason if it refused.

    `timeout_s` does not run while that member starts: the supervisor knows how long that may take."""
    state = folder.running()
    request = folder.commands / f"{time.time_ns():020d}-{os.getpid()}.request"
    draft = request.with_suffix(".draft")
    draft.write_bytes(msgspec.json.encode(command))
    draft.replace(request)
    reply = request.with_suffix(".reply")
    deadline = time.monotonic() + timeout_s
    while not reply.exists():
        now = time.monotonic()
        if (seen := folder.read_state()) and any(
            (m.name, m.condition) == (command.name, "starting") for m in seen.members
        ):
            deadline = now + timeout_s
        if now > deadline or not is_alive(state.pid, state.ticks):
            request.unlink(missing_ok=True)
            raise DeadlineExceeded(f"the supervisor (pid {state.pid}) did not answer; look at: objstore status")
        time.sleep(_TICK_S)
    answer = msgspec.json.decode(reply.read_bytes(), type=Answer)
    reply.unlink()
    if not answer.done:
        raise InvalidRequest(answer.text)
    return answer.text


def answer_all(folder: Folder, act: Callable[[Command], str]) -> None:
    """Carry out what waits, oldest first. `act`: what is asked -> what was done."""
    names = os.listdir(folder.commands)  # often: no glob
    waiting = sorted(name for name in names if name.endswith(".request") and _OURS.fullmatch(name))
    for request in map(folder.commands.joinpath, waiting):
        try:
            command = msgspec.json.decode(request.read_bytes(), type=Command)
            request.unlink()
            answer = Answer(True, act(command))
        except FileNotFoundError:
            continue  # its sender gave up
        except (ObjstoreError, OSError, msgspec.MsgspecError) as error:
            answer = Answer(False, str(error))
        part = request.with_suffix(".part")
        with contextlib.suppress(OSError):  # a full disk: the sender will say that it got no answer
            part.write_bytes(msgspec.json.encode(answer))
            part.replace(request.with_suffix(".reply"))


def discard_all(folder: Folder) -> None:
    """Forget what an earlier run left: nobody waits for it. Files of others may lie there too."""
    for path in folder.commands.iterdir():
        if _OURS.fullmatch(path.name):
            path.unlink(missing_ok=True)
