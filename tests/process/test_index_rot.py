"""The databases of nodes and coordinator rot on a real disk: no wrong byte is served, and all is well in the end."""

from __future__ import annotations

import os
import random
import signal
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from objstore.admin.status import Status
from objstore.cli.store import SMALL_BYTES
from objstore.testing.cluster import LocalCluster
from objstore.testing.s3client import S3Client
from tests.process.load import content

PAGE = 4096
SIZES = (0, 10, 3000, 20_000, 32_000, 100_000, 700_000)
OBJECTS = {f"k{number}": content(f"k{number}", SIZES[number % len(SIZES)]) for number in range(70)}


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    few = {"OBJSTORE_CLUSTER__PARTITION_BITS": "6"}
    with LocalCluster(8, "4+2", environment=few) as running:
        running.wait_healthy(60)
        client = running.s3_client()
        client.create_bucket("rot")
        for key, data in OBJECTS.items():
            client.put("rot", key, data)
        yield running


def rot(file: Path, chance: random.Random, flips: int) -> None:
    """Bits anywhere; every other one where a page says what is on it."""
    size = file.stat().st_size
    with file.open("r+b") as database:
        for number in range(flips):
            at = chance.randrange(size) if number % 2 else chance.randrange(0, size, PAGE) + chance.randrange(64)
            database.seek(at)
            old = database.read(1)[0]
            database.seek(at)
            database.write(bytes((old ^ 1 << chance.randrange(8),)))


def read_everything(client: S3Client) -> None:
    assert sorted(client.keys("rot")) == sorted(OBJECTS)
    for key, data in OBJECTS.items():
        assert client.get("rot", key) == data, key


def heal(cluster: LocalCluster) -> None:
    """With somebody who starts what ended because it met damage."""

    def is_healthy(status: Status) -> bool:
        ended = [name for name in cluster.node_names if cluster.member(name).condition == "ended"]
        if ended:
            cluster.start(*ended)
        return not ended and status.verdict == "HEALTHY"

    cluster.wait(is_healthy, 60, "HEALTHY")


@pytest.mark.long
@pytest.mark.parametrize("flips", [4, 60, 600])
def test_the_indexes_of_two_stopped_nodes_rot(cluster: LocalCluster, flips: int) -> None:
    client, chance = cluster.s3_client(), random.Random(flips)
    two = chance.sample(cluster.node_names, 2)

    def aside(name: str) -> list[Path]:
        return list((cluster.folder / "data" / name).glob("index.damaged-*"))

    def restart_with_rot(names: Sequence[str], flips: int) -> None:
        cluster.stop(*names)
        for name in names:
            rot(cluster.folder / "data" / name / "index" / "data.mdb", chance, flips)
        cluster.start(*names)

    before = {name: len(aside(name)) for name in two}
    restart_with_rot(two, flips)
    read_everything(client)
    client.put("rot", "k0", OBJECTS["k0"])
    heal(cluster)
    unmet = [name for name in two if len(aside(name)) == before[name]]
    assert not unmet or flips < 600, "few may all miss what is in use"
    if unmet:  # whoever meets damage ends, perhaps only when others are away; so no such is left behind
        restart_with_rot(unmet, 600)
        heal(cluster)
    cluster.kill(*[name for name in cluster.node_names if name not in two][:2])  # what the two have must be real
    read_everything(client)
    heal(cluster)


@pytest.mark.long
def test_the_store_of_the_coordinator_rots(cluster: LocalCluster) -> None:
    client, data = cluster.s3_client(), cluster.folder / "data" / "c1"
    cluster.stop("c1")
    rot(data / "kv" / "data.mdb", random.Random(1), 600)
    cluster.start("c1")
    assert list(data.glob("kv.damaged-*"))
    cluster.wait_healthy(60)
    read_everything(client)


@pytest.mark.long
def test_a_large_index_is_read_whole_only_after_a_crash() -> None:
    with LocalCluster(3, "1+1") as cluster:
        cluster.wait_healthy(60)
        client, data, body = cluster.s3_client(), cluster.folder / "data" / "n1", b"body"
        header = "w" * 7000  # it makes the state long: that has pages of its own in the index
        client.create_bucket("rot")
        headed = cluster.boto3_client()
        for number in range(SMALL_BYTES // (2 * PAGE) + 1):
            headed.put_object(Bucket="rot", Key=f"k{number}", Body=body, ContentDisposition=header)
        cluster.stop("n1")
        raw = bytearray((data / "index" / "data.mdb").read_bytes())
        raw[raw.index(header.encode()) // PAGE * PAGE + 14] = 1  # the value has 65,536 pages more, says its first
        (data / "index" / "data.mdb").write_bytes(raw)
        cluster.start("n1")
        cluster.kill("n1")
        cluster.start("n1")
        assert not list(data.glob("index.damaged*")), "neither a stop nor a kill is a crash"
        os.kill(cluster.member("n1").pid, signal.SIGBUS)
        cluster.wait(lambda _: cluster.member("n1").condition == "ended", 30, "n1 has ended")
        heal(cluster)
        assert (data / "index.damaged-1").exists()
        assert "Bus error" in (cluster.folder / "logs" / "n1.log").read_text()
        assert client.get("rot", "k0") == body
