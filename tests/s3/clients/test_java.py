"""The AWS SDK for Java, version 2."""

from __future__ import annotations

import os

import pytest

from tests.s3.clients.prepare import JAVA
from tests.s3.clients.programs import Client, Job, compile_jobs, library, program

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def class_path(tmp_path_factory: pytest.TempPathFactory) -> str:
    javac, folder = program("javac"), tmp_path_factory.mktemp("java")
    found = f"{folder}{os.pathsep}{library(JAVA)}/lib/*"
    compile_jobs(javac, "-encoding", "UTF-8", "-proc:none", "-cp", found, "-d", str(folder), "JavaJobs.java")
    return found


@pytest.fixture
def java(client: Client, class_path: str) -> Job:
    jobs = client.with_options("-cp", class_path, "JavaJobs")
    return lambda *arguments: jobs.run(program("java"), *arguments)


def test_objects(java: Job) -> None:
    java("objects")


def test_transfer_manager(java: Job) -> None:
    java("transfer")


def test_presigned_urls(java: Job) -> None:
    java("presign")


def test_listing(java: Job) -> None:
    java("listing")


def test_conditions_and_copies(java: Job) -> None:
    java("conditions")
