"""What the supervisor of a cluster on one machine does with the logs of its members."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from objstore.local import launch, supervisor
from objstore.local.folder import Folder, Shape, State, process_ticks
from objstore.local.supervisor import Member, Supervisor


def test_a_log_is_moved_aside_while_its_process_goes_on_writing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, shape = Folder(tmp_path), Shape(3, "2+1", 3)
    folder.create()
    launch._settle_config(folder, shape, "test", None)
    state = State("test", os.getpid(), process_ticks(os.getpid()), shape, "", "", "", "")
    one = Supervisor(folder, state, report=launch.ignore, start_timeout_s=60)
    log = folder.log_of("c1")
    monkeypatch.setattr(supervisor, "LOG_BYTES_MAX", 10_000)
    try:
        one.start_all([Member("c1", "coordinator")])
        begun = log.read_bytes()
        with log.open("ab") as lines:
            lines.write(b"a day later\n" * 1000)
        one.poll()
        assert log.read_bytes() == b""
        assert log.with_suffix(".log.1").read_bytes() == begun + b"a day later\n" * 1000
        one.act("stop", "c1")
        assert log.read_bytes().startswith(b'{"ts"') and "asked to stop" in one.tail("c1")
    finally:
        one.close(force=True)
