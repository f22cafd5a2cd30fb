"""A real gateway reads the files of real nodes, unless they say no; and not what is rotten there."""

from __future__ import annotations

import os

import pytest

from objstore.testing import LocalCluster
from tests.process.test_metrics import gateway_metrics, wait_for
from tests.unit.adapters.test_aio import need_short_circuits
from tests.unit.admin.test_metrics import samples

pytestmark = pytest.mark.process


@pytest.mark.parametrize("setting", ["on", "off"])
def test_from_where_small_objects_come(setting: str) -> None:
    settings = {"NODE__SHORT_CIRCUIT": setting, "GATEWAY__CACHE": "off", "GATEWAY__WORKERS": "1"}
    environment = {f"OBJSTORE_{key}": value for key, value in settings.items()}
    with LocalCluster(nodes=6, ec="4+2", repairers=1, environment=environment) as cluster:
        need_short_circuits(cluster.folder / "cluster.toml")
        s3, objects = cluster.boto3_client(), {str(size): os.urandom(size) for size in (40_001, 1 << 20, 4 << 20)}
        s3.create_bucket(Bucket="small")
        for key, data in objects.items():
            s3.put_object(Bucket="small", Key=key, Body=data)

        def from_volumes() -> float:
            return sum(value for _, labels, value in samples(gateway_metrics(cluster)) if "volumes" in labels.values())

        def needs_no_node(length: int | None = None) -> bool:
            before, part = from_volumes(), {"Range": f"bytes=0-{length - 1}"} if length else {}
            for key, data in objects.items():
                assert s3.get_object(Bucket="small", Key=key, **part)["Body"].read() == data[:length]
            return from_volumes() - before == sum(len(data[:length]) for data in objects.values())

        if setting == "off":
            assert not any([needs_no_node() for _ in range(5)]) and not from_volumes()
            return
        wait_for(needs_no_node)
        cluster.kill("n1", "n2")
        wait_for(needs_no_node)
        cluster.start("n1", "n2")
        cluster.wait_healthy(60)
        for key in objects:
            cluster.corrupt("small", key, 0)
        wait_for(lambda: needs_no_node(100))  # once they are repaired: so few bytes are not decoded
