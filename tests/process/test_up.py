"""The command line on a real cluster: up, env, status, watch, chaos, down; and whatever one does to it by hand."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from objstore.local.folder import Folder, State, is_alive
from objstore.local.launch import HOST
from objstore.testing.s3client import S3Client
from tests.meta.source import ROOT
from tests.process.conftest import Objstore

FEW = ("--nodes", "4", "--ec", "2+1")
UP = ("up", "--detach", "--port", "0", "--out-after", "3", "--down-after", "1")
UP_FEW = (*UP, *FEW, "--repairers", "1")


def state_of(tmp_path: Path) -> State:
    return Folder(tmp_path / "data").running()


@contextlib.contextmanager
def client_of(tmp_path: Path) -> Iterator[S3Client]:
    state = state_of(tmp_path)
    client = S3Client(state.endpoints[0], state.access_key, state.secret_key, state.region)
    yield client
    client.close()


def status_of(objstore: Objstore) -> dict[str, Any]:
    return dict(json.loads(objstore("status", "--json").stdout))


def wait_healthy(objstore: Objstore) -> None:
    run = objstore("watch", "--until", "healthy", "--timeout", "60")
    assert run.returncode == 0, run.stdout + run.stderr


def test_a_day_with_the_command_line(objstore: Objstore, tmp_path: Path) -> None:
    up = objstore(*UP)
    assert up.returncode == 0, up.stderr
    exports = objstore("env").stdout
    assert exports.splitlines()[0] in up.stdout
    assert {line.partition("=")[0] for line in exports.splitlines()} == {
        "export AWS_ACCESS_KEY_ID",
        "export AWS_SECRET_ACCESS_KEY",
        "export AWS_ENDPOINT_URL",
        "export AWS_DEFAULT_REGION",
        "export AWS_REGION",
    }
    wait_healthy(objstore)
    healthy = objstore("status")
    assert healthy.returncode == 0 and "HEALTHY" in healthy.stdout
    with client_of(tmp_path) as client:
        client.create_bucket("bkt")
        client.put("bkt", "k", b"x" * 100_000)

    again = objstore(*UP)
    assert again.returncode != 0 and "already runs" in again.stderr

    assert objstore("chaos", "kill", "n3").returncode == 0
    status = status_of(objstore)
    assert [node["state"] for node in status["nodes"] if node["name"] == "n3"] == ["down"]
    assert objstore("status").returncode == 3
    with client_of(tmp_path) as client:
        assert client.get("bkt", "k") == b"x" * 100_000
    assert objstore("chaos", "kill", "n3").returncode == 2  # it is dead already
    assert objstore("chaos", "kill", "n33").returncode == 2
    assert objstore("chaos", "start", "n3").returncode == 0
    wait_healthy(objstore)

    assert objstore("down").returncode == 0
    assert objstore("status").returncode == 4
    wrong = objstore("up", "--detach", "--nodes", "9")
    assert wrong.returncode == 2 and "contradicts" in wrong.stderr


@pytest.mark.long
def test_a_node_killed_by_its_pid_stays_dead_until_it_is_started(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW).returncode == 0
    wait_healthy(objstore)
    [pid] = [member.pid for member in state_of(tmp_path).members if member.name == "n3"]
    os.kill(pid, signal.SIGKILL)
    assert "n3" in [node["name"] for node in status_of(objstore)["nodes"] if node["state"] == "down"]
    start = objstore("chaos", "start", "n3")
    assert start.returncode == 0, start.stderr
    wait_healthy(objstore)
    assert "n3 was ended by SIGKILL" in (tmp_path / "data/logs/up.log").read_text()


@pytest.mark.long
def test_after_kill_9_of_all_processes_up_starts_the_same_cluster(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW, "--gateways", "2").returncode == 0
    before = state_of(tmp_path)
    with client_of(tmp_path) as client:
        client.create_bucket("bkt")
        client.put("bkt", "k", b"x" * 100_000)
    for pid in (before.pid, *(member.pid for member in before.members)):
        with contextlib.suppress(ProcessLookupError):  # it followed the supervisor into death
            os.kill(pid, signal.SIGKILL)
    up = objstore("up", "--detach")
    assert up.returncode == 0, up.stderr
    after = state_of(tmp_path)
    assert after.endpoints[0] == before.endpoints[0]
    assert [member.name for member in after.members] == [member.name for member in before.members]
    assert (after.access_key, after.secret_key) == (before.access_key, before.secret_key)
    with client_of(tmp_path) as client:
        assert client.get("bkt", "k") == b"x" * 100_000
    wait_healthy(objstore)


@pytest.mark.long
def test_a_gateway_that_died_is_not_missed_once_up_was_asked_for_fewer(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW, "--gateways", "2").returncode == 0
    os.kill(state_of(tmp_path).pid, signal.SIGKILL)  # all others follow
    assert objstore("up", "--detach", "--gateways", "1").returncode == 0
    assert [gateway["name"] for gateway in status_of(objstore)["gateways"]] == ["g1"]


@pytest.mark.long
def test_a_remembered_port_that_is_busy_is_passed_over_and_said(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW).returncode == 0
    port = int(state_of(tmp_path).endpoints[0].rpartition(":")[2])
    assert objstore("down").returncode == 0
    with socket.create_server((HOST, port)):
        up = objstore("up", "--detach")
    assert up.returncode == 0, up.stderr
    assert f"port {port} is busy" in up.stdout + up.stderr
    assert state_of(tmp_path).endpoints != [f"http://{HOST}:{port}"]


@pytest.mark.long
def test_a_wiped_node_is_said_to_start_empty(objstore: Objstore) -> None:
    assert objstore(*UP_FEW).returncode == 0
    wipe = objstore("chaos", "wipe", "n3")
    assert wipe.returncode == 0 and "undo" not in wipe.stderr
    assert "n3 started as a new, empty node" in objstore("chaos", "start", "n3").stdout
    assert "n3 started with its old data" in objstore("chaos", "restart", "n3").stdout
    assert "g1 started (pid" in objstore("chaos", "restart", "g1").stdout
    wait_healthy(objstore)


def test_mistakes_are_said_before_harm_is_done(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW).returncode == 0
    wait_healthy(objstore)
    before = [member.pid for member in state_of(tmp_path).members]
    config = tmp_path / "data" / "cluster.toml"
    right = config.read_text()
    config.write_text(right.replace("[node]", "[node]\nfull = 'very'"))
    restart = objstore("chaos", "restart", "n1")
    assert restart.returncode == 2 and "n1 was not restarted" in restart.stderr and "node.full" in restart.stderr
    config.write_text(right)
    retire = objstore("chaos", "retire", "n1")
    assert retire.returncode == 2 and "objstore node drain n1" in retire.stderr
    assert [member.pid for member in state_of(tmp_path).members] == before


@pytest.mark.long
def test_a_coordinator_whose_folder_was_removed_stops_and_comes_back_as_that_of_its_cluster(
    objstore: Objstore, tmp_path: Path
) -> None:
    assert objstore(*UP_FEW).returncode == 0
    wait_healthy(objstore)
    shutil.rmtree((tmp_path / "data" / "data" / "c1").rename(tmp_path / "gone"))  # at once: it goes on writing there
    deadline = time.monotonic() + 30
    while next(member for member in state_of(tmp_path).members if member.name == "c1").condition != "ended":
        assert time.monotonic() < deadline, "it goes on without its data"
        time.sleep(0.1)
    assert "folder of the coordinator was removed" in (tmp_path / "data" / "logs" / "c1.log").read_text()
    assert objstore("chaos", "start", "c1").returncode == 0
    wait_healthy(objstore)
    assert objstore("chaos", "restart", "n1").returncode == 0  # it would refuse the coordinator of another cluster
    wait_healthy(objstore)


def test_children_die_with_a_supervisor_that_is_killed(objstore: Objstore, tmp_path: Path) -> None:
    assert objstore(*UP_FEW).returncode == 0
    state = state_of(tmp_path)
    os.kill(state.pid, signal.SIGKILL)
    deadline = time.monotonic() + 10
    while any(is_alive(member.pid, member.ticks) for member in state.members):
        assert time.monotonic() < deadline, "orphans are left"
        time.sleep(0.05)


def test_a_start_in_the_background_that_is_killed_is_said(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with subprocess.Popen(
        [sys.executable, "-m", "objstore", "up", "--data", str(data), "--port", "0", "--detach", *FEW],
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path), "PYTHONPATH": str(ROOT)},
        cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    ) as up:  # fmt: skip
        deadline = time.monotonic() + 30
        while (state := Folder(data).read_state()) is None:
            assert time.monotonic() < deadline, "it does not start"
            time.sleep(0.01)
        os.kill(state.pid, signal.SIGKILL)
        _, said = up.communicate(timeout=30)
    assert up.returncode == 1 and "the start was ended by SIGKILL" in said


@pytest.mark.long
def test_ctrl_c_ends_a_cluster_in_the_foreground_without_a_traceback(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with subprocess.Popen(
        [sys.executable, "-m", "objstore", "up", "--data", str(data), "--port", "0", *FEW],
        env={**os.environ, "XDG_STATE_HOME": str(tmp_path), "PYTHONPATH": str(ROOT)},
        cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # a shell's background jobs ignore it
    ) as up:  # fmt: skip
        assert up.stdout is not None and up.stderr is not None
        for line in up.stdout:
            if line.startswith("Ctrl-C"):
                break
        state = Folder(data).running()
        up.send_signal(signal.SIGINT)
        errors = up.stderr.read()
        assert up.wait(30) == 0
    assert "Traceback" not in errors and "stopped; the data stay" in errors
    assert not any(is_alive(member.pid, member.ticks) for member in state.members)


def test_the_log_that_tells_the_keys_is_for_its_owner_only(objstore: Objstore, tmp_path: Path) -> None:
    log = Folder(tmp_path / "data").log_of("up")
    log.parent.mkdir(parents=True)  # as with --data . in a project that has logs of its own
    assert objstore(*UP_FEW).returncode == 0
    assert state_of(tmp_path).secret_key in log.read_text()
    assert log.stat().st_mode & 0o077 == 0
