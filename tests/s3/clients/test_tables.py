"""Formats of tables and arrays: nothing but conditional writes keeps the commits of several writers apart."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.s3.clients.programs import Client, finished, library, python_jobs, start_python_job

pytestmark = pytest.mark.long

WRITERS = 3


def _commit_at_once(
    client: Client, script: str, folder: Path, kill_a_node_during: Callable[..., None], committed: str
) -> None:
    """A node dies once `committed`, what the first commit of a writer stores, is there. Writers hold back their last
    commit until then."""
    job = python_jobs(client, script, folder)
    job("create", str(WRITERS))
    writers = [start_python_job(client, script, folder, "append", str(number)) for number in range(WRITERS)]
    try:
        kill_a_node_during(writers[-1], committed)
    finally:
        (client.home / "killed").touch()
        for writer in writers:
            finished(writer)
    job("check", str(WRITERS))


def test_delta_lake(client: Client, kill_a_node_during: Callable[..., None]) -> None:
    log = "table/_delta_log/00000000000000000001"
    _commit_at_once(client, "deltalake_jobs.py", library("deltalake"), kill_a_node_during, log)


def test_icechunk(client: Client, kill_a_node_during: Callable[..., None]) -> None:
    _commit_at_once(client, "icechunk_jobs.py", library("icechunk"), kill_a_node_during, "array/manifests/")
