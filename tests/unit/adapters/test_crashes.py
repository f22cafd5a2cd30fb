"""The next process knows whether the last one ended by a fault."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from objstore.adapters.crashes import FILE, may_have_crashed

LIFE = """
import os, resource, sys
from objstore.adapters.crashes import may_have_crashed, noted_in
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
print(not may_have_crashed(sys.argv[1]), flush=True)
with noted_in(sys.argv[1]):
    os.kill(os.getpid(), int(sys.argv[2]))
"""


def live(folder: Path, end: int = 0) -> tuple[bool, str]:
    """What it thinks of the one before, and its log. `end`: a signal."""
    run = subprocess.run([sys.executable, "-c", LIFE, folder, str(end)], capture_output=True, text=True, check=False)
    assert run.returncode == -end
    return run.stdout == "True\n", run.stderr


@pytest.mark.parametrize("fault", [signal.SIGSEGV, signal.SIGBUS, signal.SIGABRT])
def test_a_fault_is_told_until_a_process_has_begun_anew(tmp_path: Path, fault: int) -> None:
    live(tmp_path, fault)
    assert may_have_crashed(str(tmp_path)), "to one that gets no further"
    ended_well, log = live(tmp_path)
    assert not ended_well and "has crashed" in log and 'File "<string>", line 7' in log
    assert live(tmp_path) == (True, "")


def test_a_kill_is_no_fault_and_without_a_file_nothing_is_known(tmp_path: Path) -> None:
    assert live(tmp_path, signal.SIGKILL) == (False, "")
    assert live(tmp_path) == (True, "")
    for length in (0, 4096):  # the power went before it was written out
        (tmp_path / FILE).write_bytes(bytes(length))
        assert live(tmp_path) == (False, "")


def test_who_can_leave_no_note_goes_on(tmp_path: Path) -> None:
    (tmp_path / FILE).mkdir()
    for _ in range(2):
        ended_well, log = live(tmp_path)
        assert not ended_well and "could not be noted" in log
