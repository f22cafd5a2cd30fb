"""The AWS SDK for Go, version 2."""

from __future__ import annotations

import pytest

from tests.s3.clients.prepare import GO, GO_BUILD
from tests.s3.clients.programs import Client, Job, compile_jobs, library, program

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def jobs(tmp_path_factory: pytest.TempPathFactory) -> str:
    program("go")
    library(GO)
    made = str(tmp_path_factory.mktemp("go") / "jobs")
    compile_jobs(*GO_BUILD, made, ".")
    return made


@pytest.fixture
def go(client: Client, jobs: str) -> Job:
    return lambda *arguments: client.run(jobs, *arguments)


def test_objects(go: Job) -> None:
    go("objects")


def test_transfer_manager(go: Job) -> None:
    go("transfer")


def test_older_manager(go: Job) -> None:
    go("manager")


def test_presigned_urls(go: Job) -> None:
    go("presign")


def test_listing(go: Job) -> None:
    go("listing")


def test_conditions_and_copies(go: Job) -> None:
    go("conditions")
