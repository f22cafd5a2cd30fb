"""The benches that start clusters run to their end and leave nothing behind. How fast that is, no test knows."""

from __future__ import annotations

import asyncio
import json
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from bench import (
    bulk,
    busy,
    choices,
    idle,
    neighbours,
    network,
    profile,
    repair,
    rivals,
    scale,
    servers,
    signed,
    slow,
    targets,
)
from objstore.cli.benchcluster import OwnCluster
from objstore.cli.main import main
from objstore.local.launch import Options
from tests.process.machine import own_network

SHORT = ["--seconds", "1", "--rounds", "1"]


@pytest.fixture(autouse=True)
def _nothing_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    yield
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_targets_are_measured_while_nodes_are_killed(capsys: pytest.CaptureFixture[str]) -> None:
    assert targets.main([*SHORT, "--parts", "degraded", "--json"]) == 0
    found = {one["what"]: one for one in json.loads(capsys.readouterr().out)["figures"]}
    for name in ("uncached", "degraded"):
        assert found[targets.TARGETS[name].what]["ratio"] > 0


@pytest.mark.long
def test_a_row_is_measured_on_each_server(capsys: pytest.CaptureFixture[str]) -> None:
    assert rivals.main([*SHORT, "--servers", "objstore,uncached", "--only", "get 1MiB"]) == 0
    head, row, first, *_ = capsys.readouterr().out.splitlines()
    assert first.startswith("first get 1MiB") and first.count("(") == 2
    assert head.split()[-2:] == ["objstore", "uncached"] and row.startswith("get 1MiB") and row.count("(") == 2


@pytest.mark.long
def test_signed_bodies_are_stored_with_their_md5(capsys: pytest.CaptureFixture[str]) -> None:
    assert signed.main([*SHORT, "--servers", "objstore", "--only", "16MiB, 4"]) == 0
    lines = capsys.readouterr().out.splitlines()[1 : 1 + len(signed.CLAIMS)]
    assert all(line.startswith(f"{how} 16MiB") and "(" in line for line, how in zip(lines, signed.CLAIMS, strict=True))


@pytest.mark.long
def test_buckets_of_two_pages_are_listed_and_emptied_by_a_new_gateway(capsys: pytest.CaptureFixture[str]) -> None:
    assert bulk.main(["--seconds", "1.2", "--rounds", "1", "--servers", "objstore"]) == 0
    lines = capsys.readouterr().out.splitlines()[1 : 1 + len(bulk.ROWS)]
    assert all(line.startswith(row.name) and "(" in line for line, row in zip(lines, bulk.ROWS, strict=True))


@pytest.mark.long
def test_neighbours_are_measured_beside_a_load(capsys: pytest.CaptureFixture[str]) -> None:
    assert neighbours.main(["--seconds", "2", "--rounds", "1", "--servers", "objstore", "--only", "list"]) == 0
    _, load, get, put, *_ = capsys.readouterr().out.splitlines()
    assert load.startswith("beside list") and "GET" in get and "PUT" in put
    assert float(get.split()[-1]) > 0 and float(put.split()[-1]) > 0


@pytest.mark.long
def test_slow_clients_move_every_byte_when_memory_is_short(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """So many that windows are narrow and reads are shed."""
    monkeypatch.setattr(slow, "ROWS", [row._replace(connections=48) for row in slow.ROWS])
    assert slow.main(["--seconds", "0.4", "--rounds", "1", "--servers", "objstore"]) == 0
    _, put, get, *_ = capsys.readouterr().out.splitlines()
    assert put.startswith("put 8MiB, 48") and get.startswith("get 8MiB, 48")


@pytest.mark.long
def test_lists_are_measured_beside_writes(capsys: pytest.CaptureFixture[str]) -> None:
    assert busy.main([*SHORT, "--servers", "objstore", "--only", "folders 1KiB of 5,000, 1 at"]) == 0
    _, elsewhere, among, *_ = capsys.readouterr().out.splitlines()
    assert "once, elsewhere" in elsewhere and "once, among" in among


@pytest.mark.long
@pytest.mark.timeout(600)  # 35,000 PUTs alone take one to two minutes
def test_a_bucket_goes_through_deaths_and_deletes_and_no_request_fails(capsys: pytest.CaptureFixture[str]) -> None:
    """So many that former owners shed them in several steps."""
    assert scale.main(["--small", "35000", "--sharded", "300", "--json"]) == 0
    rates = [one["value"] for one in json.loads(capsys.readouterr().out)["figures"] if one["unit"] == "op/s"]
    assert len(rates) == 4 and all(rates)


@pytest.mark.long
def test_a_narrow_link_is_measured_beside_what_it_carries(capsys: pytest.CaptureFixture[str]) -> None:
    with own_network([]):
        pass  # or it is skipped
    assert network.main(["gateway", "--only", "8MiB", "--seconds", "5", "--json"]) == 0
    figures = json.loads(capsys.readouterr().out)["figures"]
    assert [(one["what"][:3], round(one["of"])) for one in figures] == [("get", 120), ("ran", 120), ("put", 80)]
    assert all(one["value"] > 0 for one in figures)


@pytest.mark.long
def test_nothing_crosses_a_long_link_sooner_than_it_can(capsys: pytest.CaptureFixture[str]) -> None:
    with own_network([]) as own, own.apart([], 0.001):
        pass  # or it is skipped
    assert network.main(["distance", "--ms", "50", "--only", "1MiB", "--seconds", "2", "--json"]) == 0
    get, put = json.loads(capsys.readouterr().out)["figures"]
    assert get["ratio"] > 2 and put["ratio"] > 4


@pytest.mark.long
@pytest.mark.parametrize(
    ("bench", "words"),
    [
        (choices, ["inline", "--size", "4KiB", *SHORT]),
        (idle, ["--seconds", "1"]),
        (profile, ["put", "--seconds", "2"]),
        (repair, ["--size", "1MiB", "--total", "64MiB"]),
    ],
    ids=["choices", "idle", "profile", "repair"],
)
def test_the_other_benches_of_clusters_have_figures(
    bench: ModuleType, words: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    if bench is profile and os.geteuid() != 0:
        pytest.skip("only root may look at other processes")
    assert bench.main([*words, "--json"]) == 0
    assert sum(one["value"] > 0 for one in json.loads(capsys.readouterr().out)["figures"]) >= 2


@pytest.fixture
def cluster() -> Iterator[OwnCluster]:
    with servers.objstore(options=Options(nodes=4, code="2+1", port=0, out_after_s=3.0)) as server:
        assert server.cluster is not None
        yield server.cluster


def _bench(cluster: OwnCluster, operation: str, *more: str) -> int:
    load = ["--size", "128KiB", "--objects", "8", "--duration", "2s", "--warmup", "0", "--operations", operation]
    return main(["bench", "run", str(cluster.folder.path), *load, *more])


@pytest.mark.long
def test_with_a_node_dead_before_no_health_is_waited_for_and_no_repair_measured(
    cluster: OwnCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert _bench(cluster, "repair", "--kill", "n1@0") == 2 and "leave out --kill" in capsys.readouterr().err
    asyncio.run(cluster.act("kill", "n1"))
    assert _bench(cluster, "degraded", "--kill", "r1@1") == 0
    out, err = capsys.readouterr()
    assert "r1 killed" in out and "not healthy" not in err
    assert _bench(cluster, "repair") == 2 and re.search("n1 is down|more --nodes", capsys.readouterr().err)


@pytest.mark.long
def test_a_repair_that_is_stuck_is_not_waited_for(
    cluster: OwnCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.cli.benchcluster._STUCK_S", 1.0)
    monkeypatch.setattr("objstore.cli.benchcluster._WHOLE_S", 0.0)
    assert main(["repair", "pause", "--data", str(cluster.folder.path)]) == 0
    assert _bench(cluster, "repair") != 0 and "repair is paused" in capsys.readouterr().err


def test_a_rival_that_is_not_installed_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "")
    with pytest.raises(SystemExit, match="no `weed` in PATH"):
        rivals.main(["--servers", "seaweedfs"])
