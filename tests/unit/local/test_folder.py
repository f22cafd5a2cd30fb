"""Data folders: private, found again, never blocked by what a killed run left."""

from __future__ import annotations

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from objstore.local import folder as folders
from objstore.local.folder import Folder, MemberState, Shape, State, is_alive, locate, process_ticks, remember
from objstore.local.supervisor import end_leftovers
from objstore.model.errors import ConfigError, Unavailable


def make(path: Path) -> Folder:
    folder = Folder(path)
    folder.create()
    return folder


def state_of(pid: int, ticks: int) -> State:
    return State(kind="up", pid=pid, ticks=ticks, shape=Shape(8, "4+2", 8), members=[MemberState("n1", "node")])


def test_files_with_secrets_are_for_their_owner_only(tmp_path: Path) -> None:
    old = os.umask(0)
    try:
        folder = make(tmp_path / "data")
        folder.write_state(state_of(1, 1))
        modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in (folder.path, folder.path / "state.json")}
    finally:
        os.umask(old)
    assert modes == {"data": 0o700, "state.json": 0o600}


def test_a_state_whose_supervisor_is_gone_does_not_count_as_running(tmp_path: Path) -> None:
    folder = make(tmp_path)
    folder.write_shape(Shape(8, "4+2", 8))
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as child:
        folder.write_state(state_of(child.pid, process_ticks(child.pid)))
        assert folder.running().pid == child.pid
        child.kill()
    with pytest.raises(Unavailable, match="not running; start it again with: objstore up"):
        folder.running()


@pytest.mark.parametrize(
    ("conditions", "port"), [(("ready", "ready"), 1), (("ended", "ready"), 2), (("ended", "paused"), 1)]
)
def test_clients_are_sent_to_a_gateway_that_runs(conditions: tuple[str, str], port: int) -> None:
    members = [MemberState(f"g{i}", "gateway", one, address=f"h:{i}") for i, one in enumerate(conditions, 1)]
    state = State("up", 1, 1, Shape(8, "4+2", 8), endpoints=["http://h:1", "http://h:2"], members=members)
    assert state.endpoint == f"http://h:{port}"


def test_a_pid_used_again_by_a_stranger_is_not_taken_for_ours() -> None:
    mine = os.getpid()
    assert is_alive(mine, process_ticks(mine))
    assert not is_alive(mine, process_ticks(mine) + 1)
    assert not is_alive(0, 0)


def test_a_zombie_is_not_alive() -> None:
    child = subprocess.Popen([sys.executable, "-c", "pass"])
    ticks = process_ticks(child.pid)
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)  # ended, but not yet reaped
    assert not is_alive(child.pid, ticks)
    child.wait()


def test_a_torn_state_file_is_as_good_as_none(tmp_path: Path) -> None:
    folder = make(tmp_path)
    (tmp_path / "state.json").write_text('{"kind": "up", "pi')
    assert folder.read_state() is None


def test_only_one_supervisor_gets_the_lock_and_a_closed_one_leaves_none(tmp_path: Path) -> None:
    folder = make(tmp_path)
    first = folder.lock()
    assert first is not None and folder.lock() is None
    os.close(first)
    second = folder.lock()
    assert second is not None
    os.close(second)


def test_a_cluster_is_found_by_flag_then_variable_then_the_last_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.delenv(folders.POINTER_VARIABLE, raising=False)
    with pytest.raises(ConfigError, match="objstore up"):
        locate(None)
    remember(Folder(tmp_path / "last"))
    assert locate(None).path == tmp_path / "last"
    monkeypatch.setenv(folders.POINTER_VARIABLE, str(tmp_path / "variable"))
    assert locate(None).path == tmp_path / "variable"
    assert locate(str(tmp_path / "flag")).path == tmp_path / "flag"


def test_a_folder_that_cannot_be_used_is_an_error_that_says_what_to_do(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(ConfigError, match="give another --data"):
        make(tmp_path / "file")


def test_a_copy_of_a_folder_does_not_take_the_processes_of_the_original_for_its_own(tmp_path: Path) -> None:
    folder = make(tmp_path / "original")
    folder.write_shape(Shape(8, "4+2", 8))
    with subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE) as child:
        state = state_of(os.getpid(), process_ticks(os.getpid()))
        state.members[0].pid, state.members[0].ticks = child.pid, process_ticks(child.pid)
        folder.write_state(state)
        copy = Folder(shutil.copytree(folder.path, tmp_path / "copy"))
        assert end_leftovers(copy, patience_s=0) == [] and child.poll() is None  # as `up` does
        with pytest.raises(Unavailable, match="not running"):
            copy.running()  # as `down` does
        (tmp_path / "link").symlink_to(folder.path)
        assert Folder(tmp_path / "link").running().pid == os.getpid()
        moved = Folder(folder.path.rename(tmp_path / "moved"))
        folder.create()
        assert end_leftovers(moved, patience_s=0) == ["n1"]


def test_a_state_file_of_another_program_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "state.json").write_text('{"mine": 1}')
    with pytest.raises(ConfigError, match="is not of objstore"):
        make(tmp_path)
    assert os.listdir(tmp_path) == ["state.json"]
    Folder(tmp_path).write_shape(Shape(8, "4+2", 8))
    make(tmp_path)  # in the folder of a cluster it is ours, torn by a power cut
