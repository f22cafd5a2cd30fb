"""S3 servers on this machine, new and empty, and load on several of them in turn.

Each rival is set up to survive the loss of two disks and to sync before it answers, as far as it can; where it cannot,
that is in its favour. Their programs are looked for in PATH (conda-forge has minio-server, garage and seaweedfs).
All listen on the loopback alone, have their data in a temporary folder (TMPDIR), and end with this process.
"""

from __future__ import annotations

import http.client
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import (
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

from objstore.adapters.process import die_with_parent
from objstore.bench.model import WRITES, Endpoint, Measured, Phase
from objstore.bench.processes import Workers
from objstore.bench.report import title
from objstore.bench.session import Session
from objstore.cli.benchcluster import OwnCluster
from objstore.local import commands, members
from objstore.local.folder import Folder
from objstore.local.launch import Options, ignore, launch

HOST = "127.0.0.1"
START_S = 60.0
PROCESSES = 1  # of the load
WITHOUT_CACHE = {"OBJSTORE_GATEWAY__CACHE": "off"}
_TICK_S = 0.1
_GRPC_ABOVE = 10_000  # where SeaweedFS has its second port; told another, its S3 server does not find the filer
_LOG_TAIL_BYTES = 1500


@dataclass(frozen=True)
class Server:
    endpoint: Endpoint
    pids: Callable[[], Sequence[int]]
    cluster: OwnCluster | None = None  # if it is ours

    async def forget(self) -> None:
        """Our gateway is started anew. Our nodes, and all rivals, keep what they have in memory."""
        if self.cluster is not None:
            await self.cluster.act("restart", "g1")


# --- load -------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def sessions(servers: Sequence[Server]) -> AsyncIterator[list[Session]]:
    """A new bucket on each. They stay: to remove them would be work beside what is measured next."""
    async with Workers(PROCESSES) as workers, AsyncExitStack() as stack:
        made = [Session(one.endpoint, workers, PROCESSES, one.pids, removes=False) for one in servers]
        yield [await stack.enter_async_context(one) for one in made]


async def in_turn(
    turns: Sequence[tuple[Session, Phase]],
    rounds: int,
    may_fail: Collection[str] = (),
    before: Callable[[Session], Awaitable[None]] | None = None,
) -> list[list[Measured]]:
    """The rounds of each. A B C, C B A: what one leaves to be done in the background does not always meet the same.

    `may_fail`: the names of servers whose failed requests do not end the bench. `before`: each round."""
    for session, phase in turns:
        if phase.operation not in WRITES:
            await session.fill(phase, quiet)
    found: list[list[Measured]] = [[] for _ in turns]
    for number in range(rounds):
        for (session, phase), into in list(zip(turns, found, strict=True))[:: -1 if number % 2 else 1]:
            if before is not None:
                await before(session)
            into.append(checked(session, await session.measure(phase, quiet), session.endpoint.name in may_fail))
    return found


def checked(session: Session, one: Measured, may_fail: bool = False) -> Measured:
    """SystemExit if its figures are not to be trusted; else whoever waits is told that it goes on."""
    what = f"{session.endpoint.name}: {title(one.phase)}"
    if not one.ops or (one.errors and not may_fail):
        free_gb = shutil.disk_usage(tempfile.gettempdir()).free / 1e9
        raise SystemExit(f"{what}: {one.errors or 'no operation ended in time'}. In TMPDIR {free_gb:,.1f} GB are free.")
    print(f"{what}: {one.ops_per_s:,.1f} op/s", file=sys.stderr)
    return one


def per_s(rounds: Sequence[Measured]) -> float:
    return median(one.ops_per_s for one in rounds)


def cpu_us(rounds: Sequence[Measured]) -> float:
    """Of all processes of the server, for one operation."""
    return median((one.server_cpu_s or 0.0) / one.ops for one in rounds) * 1e6


def quiet(*_: object) -> None:
    """Progress that nobody sees."""


# --- ours -------------------------------------------------------------------------------------------------------


@contextmanager
def objstore(name: str = "objstore", options: Options | None = None) -> Iterator[Server]:
    """Without options: as `objstore up` without arguments, on any free port."""
    with tempfile.TemporaryDirectory(prefix="objstore-bench-") as path:
        folder = Folder(path)
        running = launch(folder, options or Options(port=0), kind="test", report=ignore, start_timeout_s=START_S)
        is_over = threading.Event()

        def supervise() -> None:
            while not is_over.wait(_TICK_S):
                running.supervisor.poll()
                commands.answer_all(folder, partial(members.act, running))

        supervisor = threading.Thread(target=supervise)
        supervisor.start()
        try:
            state, cluster = running.state, OwnCluster(folder)
            port = urlsplit(state.endpoints[0]).port or 0
            yield Server(Endpoint(name, HOST, port, state.access_key, state.secret_key), cluster.pids, cluster)
        finally:
            is_over.set()
            supervisor.join()
            running.close(force=True)


# --- rivals -----------------------------------------------------------------------------------------------------


class _Rival:
    """The processes of one program, and their folder."""

    def __init__(self, stack: ExitStack, name: str, program: str) -> None:
        if shutil.which(program) is None:
            raise SystemExit(f"{name}: there is no `{program}` in PATH; install it, or leave {name} out of --servers")
        self._stack = stack
        self._program = program
        self._children: list[subprocess.Popen[bytes]] = []
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix=f"objstore-bench-{name}-")))
        self._log = stack.enter_context((self.folder / "log").open("ab"))
        self._ports: set[int] = set()
        key, secret = "GK" + secrets.token_hex(12), secrets.token_hex(32)  # as Garage wants them
        self.endpoint = Endpoint(name, HOST, self.port(), key, secret)

    def port(self, and_above: int = 0) -> int:
        """One that is free now and was not given out before; so is the one that is so much above it."""
        while True:
            with socket.create_server((HOST, 0)) as probe, suppress(OSError, OverflowError):
                port: int = probe.getsockname()[1]
                if and_above:
                    socket.create_server((HOST, port + and_above)).close()
                if self._ports.isdisjoint(wanted := {port, port + and_above}):
                    self._ports |= wanted
                    return port

    def start(self, *words: str, environment: Mapping[str, str] | None = None) -> None:
        child = subprocess.Popen(
            [self._program, *words], stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log, cwd=self.folder,
            env={**os.environ, **(environment or {})}, preexec_fn=die_with_parent,
        )  # fmt: skip
        self._children.append(child)
        self._stack.enter_context(child)
        self._stack.callback(child.kill)

    def ask(self, *words: str, typed: str = "") -> str:
        """What a command of the program prints, once it succeeds: its servers may still be starting."""
        for _ in self._tries(" ".join(words)):
            done = subprocess.run(
                [self._program, *words], input=typed.encode(), stdout=subprocess.PIPE, stderr=self._log,
                cwd=self.folder, timeout=START_S, check=False,
            )  # fmt: skip
            if done.returncode == 0:
                break
        return done.stdout.decode().strip()

    def serving(self) -> Server:
        """Once it has stored an object."""
        at, now = self.endpoint, time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        signer = at.signer(now)

        def put(path: str, body: bytes) -> int:
            with closing(http.client.HTTPConnection(HOST, at.port, timeout=START_S)) as connection:
                try:
                    connection.request("PUT", signer.target("PUT", path), body)
                    return connection.getresponse().status
                except (OSError, http.client.HTTPException):
                    return 0

        for _ in self._tries("a first PUT"):
            if put("/first", b"") and put("/first/object", bytes(1 << 16)) == 200:
                break
        return Server(at, lambda: [child.pid for child in self._children])

    def _tries(self, what: str) -> Iterator[None]:
        deadline = time.monotonic() + START_S
        while time.monotonic() < deadline and all(child.poll() is None for child in self._children):
            yield
            time.sleep(_TICK_S)
        tail = (self.folder / "log").read_bytes()[-_LOG_TAIL_BYTES:].decode(errors="replace")
        raise SystemExit(f"{self.endpoint.name} does not start: {what} fails. The end of its log:\n{tail}")


@contextmanager
def minio() -> Iterator[Server]:
    """One process with six folders, EC 4+2. As six processes it is slower."""
    with ExitStack() as stack:
        rival = _Rival(stack, "minio", "minio")
        at = rival.endpoint
        settings = {
            "MINIO_ROOT_USER": at.access_key, "MINIO_ROOT_PASSWORD": at.secret, "MINIO_STORAGE_CLASS_STANDARD": "EC:2",
            "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_CI_CD": "1",  # the last: folders may share a disk
        }  # fmt: skip
        rival.start("server", "--address", at.authority, f"{rival.folder}/d{{1...6}}", environment=settings)
        yield rival.serving()


_GARAGE = """\
metadata_dir = "{folder}/meta"
data_dir = "{folder}/data"
db_engine = "lmdb"
metadata_fsync = true
data_fsync = true
replication_factor = 3
compression_level = "none"
rpc_bind_addr = "{rpc}"
rpc_public_addr = "{rpc}"
rpc_secret = "{at.secret}"

[s3_api]
s3_region = "{at.region}"
api_bind_addr = "{s3}"
"""


@contextmanager
def garage() -> Iterator[Server]:
    """Three nodes with a copy each. It answers when two have it."""
    with ExitStack() as stack:
        rival = _Rival(stack, "garage", "garage")
        at, configs = rival.endpoint, [f"n{number}.toml" for number in range(3)]
        for config, port in zip(configs, (at.port, rival.port(), rival.port()), strict=True):
            path, rpc, s3 = rival.folder / config, f"{HOST}:{rival.port()}", f"{HOST}:{port}"
            path.write_text(_GARAGE.format(folder=path.with_suffix(""), at=at, rpc=rpc, s3=s3))
            rival.start("-c", config, "server", environment={"RUST_LOG": "warn"})
        ask = partial(rival.ask, "-c", configs[0])
        for config in configs:
            node = rival.ask("-c", config, "node", "id", "--quiet")
            if config != configs[0]:
                ask("node", "connect", node)
            ask("layout", "assign", "--zone", config, "--capacity", "100G", node.partition("@")[0])
        ask("layout", "apply", "--version", "1")
        ask("key", "import", "--yes", at.access_key, at.secret)
        ask("key", "allow", "--create-bucket", at.access_key)
        yield rival.serving()


@contextmanager
def seaweedfs() -> Iterator[Server]:
    """Three volume servers with a copy each, and `fsync` for all buckets. The names of objects are on one filer, which
    does not sync them: so its deletes are not durable when they are answered."""
    with ExitStack() as stack:
        rival = _Rival(stack, "seaweedfs", "weed")
        at = rival.endpoint

        def start(role: str, *words: str) -> str:
            port = rival.port(and_above=_GRPC_ABOVE)
            rival.start("-logtostderr", role, f"-ip={HOST}", f"-port={port}", *words)
            return f"{HOST}:{port}"

        master = start("master", "-mdir=.", "-peers=none", "-defaultReplication=002", "-volumeSizeLimitMB=4096")
        for number in range(3):
            (rival.folder / f"v{number}").mkdir()
            start("volume", f"-dir=v{number}", f"-master={master}", "-max=1000")
        keys = [{"accessKey": at.access_key, "secretKey": at.secret}]
        identity = {"name": "bench", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}
        (rival.folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
        s3 = (f"-s3.port={at.port}", f"-s3.port.grpc={rival.port()}", "-s3.port.iceberg=0", "-s3.config=s3.json")
        sockets = (f"-localSocket={rival.folder}/filer.sock", f"-s3.localSocket={rival.folder}/s3.sock")
        filer = start("filer", f"-master={master}", "-s3", *s3, *sockets)
        server = rival.serving()
        rule = "fs.configure -locationPrefix=/buckets/ -fsync -apply\n"
        rules = rival.ask("shell", f"-master={master}", f"-filer={filer}", typed=rule)
        if '"fsync":true' not in "".join(rules.split()):
            raise SystemExit(f"seaweedfs does not take `{rule.strip()}`: it would be measured without syncs")
        yield server


SERVERS: Mapping[str, Callable[[], AbstractContextManager[Server]]] = {
    "objstore": objstore,
    "uncached": partial(objstore, "uncached", Options(port=0, environment=WITHOUT_CACHE)),
    "minio": minio,
    "garage": garage,
    "seaweedfs": seaweedfs,
}
