"""A large bucket through what happens to a cluster: how long each step takes, and what clients and operators notice.

The bucket is filled with objects in registers and objects in shards. Then, beside clients that never pause, the leader
of repair is killed; a node dies, and comes back; and the objects in shards are deleted. What goes through all of a
bucket at once does not show with a few thousand objects: here it shows as a slow or failed request, a status that is
out of date, or a leader that loses its lease. The exit code is 1 if a request failed or the leader changed by itself.
"""

from __future__ import annotations

import argparse
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from random import Random

from xxhash import xxh3_64_hexdigest

from bench.figures import Figure, as_command, show
from objstore.admin.status import Status
from objstore.model.errors import DeadlineExceeded
from objstore.testing.cluster import LocalCluster
from objstore.testing.s3client import S3Client
from objstore.testing.traffic import FAILURES

BUCKET = "bench"
SMALL, SHARDED = os.urandom(1000), os.urandom(33_000)
FILLERS = 64
CLIENTS = 4
LOOK_S = 1.0
SETTLE_S = 3.0  # until heartbeats and the survey have told what is
STEP_S = 3600.0  # then it is given up
SETTINGS = {"OBJSTORE_REPAIR__GARBAGE_DELAY_S": "5"}


@dataclass
class Noticed:
    """During one step."""

    took: list[float] = field(default_factory=list)  # seconds of each request of the clients
    failed: list[str] = field(default_factory=list)
    stale_s: float = 0.0  # for so long `status` was out of date
    leaders: list[str] = field(default_factory=list)  # one after the other

    def attempt(self, request: Callable[[], object]) -> None:
        try:
            request()
        except FAILURES as error:
            self.failed.append(str(error))


def key_of(kind: str, number: int) -> str:
    """In no order, as those of most clients."""
    return f"{xxh3_64_hexdigest(f'{kind}{number}'.encode())}.{kind}"


def for_all(kind: str, count: int, request: Callable[[str], object]) -> None:
    def share(first: int) -> None:
        for number in range(first, count, FILLERS):
            request(key_of(kind, number))

    with ThreadPoolExecutor(FILLERS) as pool:
        list(pool.map(share, range(FILLERS)))


@contextmanager
def clients(client: S3Client, small: int, noticed: Noticed) -> Iterator[None]:
    """They replace small objects, so that the bucket stays as large as it is."""
    is_over = threading.Event()

    def work(random: Random) -> None:
        while not is_over.is_set():
            began = time.monotonic()
            noticed.attempt(partial(client.put, BUCKET, key_of("small", random.randrange(small)), SMALL))
            noticed.took.append(time.monotonic() - began)

    with ThreadPoolExecutor(CLIENTS) as pool:
        working = [pool.submit(work, Random()) for _ in range(CLIENTS)]
        try:
            yield
        finally:
            is_over.set()
    for one in working:
        one.result()


def watch(cluster: LocalCluster, is_done: Callable[[Status], bool], noticed: Noticed) -> None:
    began = last = time.monotonic()
    while last < began + STEP_S:
        time.sleep(LOOK_S)
        status, now = cluster.status(), time.monotonic()
        if any(reason.code == "VIEW_STALE" for reason in status.reasons):
            noticed.stale_s += now - last
        if status.leader and noticed.leaders[-1:] != [status.leader]:
            noticed.leaders.append(status.leader)
        if is_done(status):
            return
        last = now
    raise DeadlineExceeded(f"not done after {STEP_S:.0f} s: {status.repair}")


def steps(cluster: LocalCluster, sharded: int) -> Iterator[tuple[str, Callable[[Noticed], None]]]:
    client, first = cluster.s3_client(), cluster.wait_healthy(STEP_S)
    time.sleep(SETTLE_S)
    stored = cluster.shard_bytes()

    def new_leader(noticed: Noticed) -> None:
        assert first.leader is not None
        cluster.kill(first.leader)
        cluster.wait(lambda status: status.leader not in (None, first.leader), 60, "led by another")
        cluster.start(first.leader)
        time.sleep(SETTLE_S)  # until then the last survey of the old one may pass for current
        watch(cluster, lambda status: status.verdict == "HEALTHY", noticed)

    def death(noticed: Noticed) -> None:
        cluster.kill("n1")
        watch(cluster, lambda status: status.epoch > first.epoch and status.is_whole, noticed)

    def return_(noticed: Noticed) -> None:
        cluster.start("n1")
        watch(cluster, lambda status: status.verdict == "HEALTHY" and cluster.shard_bytes() <= stored, noticed)

    def deletion(noticed: Noticed) -> None:
        with ThreadPoolExecutor(1) as pool:
            pool.submit(for_all, "sharded", sharded, lambda key: noticed.attempt(partial(client.delete, BUCKET, key)))
            watch(cluster, lambda status: not cluster.shard_bytes() or bool(noticed.failed), noticed)

    yield "a new leader knows all", new_leader
    yield "a node dies, all is whole", death
    yield "it returns, no copy is surplus", return_
    yield "deleted shards are gone", deletion


def figures_of(step: str, seconds: float, noticed: Noticed) -> list[Figure]:
    return [
        Figure(step, seconds, "s"),
        Figure("  PUTs beside it", len(noticed.took) / seconds, "op/s"),
        Figure("  the slowest", 1000 * max(noticed.took, default=0), "ms"),
        Figure("  failed requests", len(noticed.failed), ""),
        Figure("  status out of date", noticed.stale_s, "s"),
        Figure("  changes of the leader", len(noticed.leaders[1:]), ""),
    ]


def main(words: Sequence[str] | None = None) -> int:
    about, _, more = __doc__.partition("\n\n")
    found = argparse.ArgumentParser(description=about, epilog=more)
    found.add_argument("--small", type=int, default=300_000, help="objects of 1 KB (default: 300000)")
    found.add_argument("--sharded", type=int, default=30_000, help="objects of 33 KB (default: 30000)")
    found.add_argument("--json", action="store_true", help="as JSON")
    arguments = found.parse_args(words)
    if min(arguments.small, arguments.sharded) < 1:
        found.error("--small and --sharded: at least one of each")
    figures: list[Figure] = []
    is_wrong = False
    with LocalCluster(repairers=2, heartbeat=0.5, down_after=2.0, out_after=5.0, environment=SETTINGS) as cluster:
        client = cluster.s3_client()
        client.create_bucket(BUCKET)
        for_all("sharded", arguments.sharded, lambda key: client.put(BUCKET, key, SHARDED))
        for_all("small", arguments.small, lambda key: client.put(BUCKET, key, SMALL))
        for name, step in steps(cluster, arguments.sharded):
            noticed, began = Noticed(), time.monotonic()
            with clients(client, arguments.small, noticed):
                step(noticed)
            figures += figures_of(name, seconds := time.monotonic() - began, noticed)
            print(f"{name}: {seconds:.0f} s", *noticed.failed[:3], sep="\n  ", file=sys.stderr)
            is_wrong = is_wrong or bool(noticed.failed or noticed.leaders[1:])
    title = f"8 nodes, EC 4+2; {arguments.small:,} objects in registers, {arguments.sharded:,} in shards"
    show(title, figures, as_json=arguments.json)
    return int(is_wrong)


if __name__ == "__main__":
    as_command(main)
