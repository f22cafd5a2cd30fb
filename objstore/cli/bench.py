"""`objstore bench`: how fast an S3 endpoint is, ours or any other, and one beside another.

An endpoint is a cluster of this machine (its data folder; none: the one that `objstore env` would name), or
http://ACCESS_KEY:SECRET@HOST:PORT; with temporary credentials, ACCESS_KEY:SECRET:TOKEN. Only a bucket of its own is
touched, and that is removed afterwards.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import platform
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

import msgspec

from objstore.adapters.process import open_more_files
from objstore.bench import limits, picture, report
from objstore.bench.model import OPERATIONS, Endpoint, Measured, Phase, Result, decode_result, encode_result
from objstore.bench.processes import Workers, matching
from objstore.bench.rebuild import measure_repair
from objstore.bench.session import Ended, Happening, Progress, Session
from objstore.cli.benchcluster import OwnCluster
from objstore.cli.benchline import LiveLine
from objstore.cli.main import EXIT_INTERRUPTED
from objstore.cli.values import duration
from objstore.config.kinds import parse_size
from objstore.local.folder import locate
from objstore.model.errors import InvalidRequest, ObjstoreError
from objstore.model.limits import MIB

RATE_MAX = 1_000_000
_USUAL = "put,get,range,head,list,delete"
_HEADER = re.compile(r"(?ai)(?!x-amz-|(host|user-agent|content-length|transfer-encoding):)[0-9a-z-]+: [ -~]+")
_WITH_KEYS = re.compile(r"[^/:]+:.*@")
_NO_ENDPOINT = (
    "an endpoint is http://ACCESS_KEY:SECRET@HOST:PORT, with the secret percent-encoded (%2F for /, %3A for :), "
    "or the data folder of a cluster"
)
_KILL = re.compile(r"([a-z]\d+)@(\d+(?:\.\d+)?)s?")


@dataclass(frozen=True, slots=True)
class Place:
    """Where load goes, and what is known of who serves it."""

    endpoint: Endpoint
    cluster: OwnCluster | None
    pids: Callable[[], Sequence[int]] | None


class Kill(NamedTuple):
    """`name` is killed `at_s` seconds into each phase of `operation`."""

    operation: str
    name: str
    at_s: float


def configure(parser: argparse.ArgumentParser) -> None:
    parser.epilog = __doc__.partition("\n\n")[2]
    parts = parser.add_subparsers(dest="what", required=True, metavar="what")
    part = parts.add_parser("run", help="measure one endpoint")
    part.add_argument("endpoint", nargs="?", metavar="ENDPOINT", help="a data folder or a URL with keys")
    part.add_argument("--server", metavar="REGEX", help="its processes here, by command line: their CPU is counted")
    part.add_argument("--kill", action="append", default=[], metavar="NAME@S",
                      help="kill a process S seconds into every phase (if one is `degraded`: into those alone), and "
                      "start it again after it; may be given several times")  # fmt: skip
    part.add_argument("--plot", action="store_true", help="throughput over time of every phase, not only of those with "
                      "something to mark")  # fmt: skip
    part.add_argument("--json", action="store_true", help="the result as JSON on stdout instead of a table")
    part.add_argument("--output", type=Path, metavar="FILE", help="write the result here (JSON), for `report`")
    _add_load_flags(part)
    part = parts.add_parser("compare", help="measure two endpoints in turn, A B A B, and print ratios")
    part.add_argument("endpoints", nargs=2, metavar="ENDPOINT")
    part.add_argument("--rounds", type=int, default=3, metavar="N", help="of each (default: 3)")
    part.add_argument("--server-a", metavar="REGEX", help="processes of A, by command line")
    part.add_argument("--server-b", metavar="REGEX", help="processes of B")
    part.add_argument("--output", type=Path, metavar="FILE", help="write both results here (JSON lines), for `report`")
    _add_load_flags(part)
    part = parts.add_parser("report", help="show results that were written to files")
    part.add_argument("files", nargs="+", type=Path, metavar="FILE")
    part.add_argument("--plot", action="store_true", help="throughput over time of every phase as text")
    part.add_argument("--picture", type=Path, metavar="FILE", help="draw them (svg, png, pdf)")


def _add_load_flags(part: argparse.ArgumentParser) -> None:
    part.add_argument("--operations", default=_USUAL, metavar="LIST",
                      help=f"of {','.join(OPERATIONS)} (default: {_USUAL})")  # fmt: skip
    part.add_argument("--size", default="4KiB", metavar="LIST", help="of objects, such as 4KiB,1MiB (default: 4KiB)")
    part.add_argument("--concurrency", default="16", metavar="LIST", help="connections (default: 16)")
    part.add_argument("--duration", type=duration, default=10.0, metavar="TIME", help="of each phase (default: 10s)")
    part.add_argument("--warmup", type=partial(duration, may_be_zero=True), default=2.0, metavar="TIME",
                      help="before it, not counted (default: 2s)")  # fmt: skip
    part.add_argument("--range", default="0", metavar="SIZE", help="of range reads (default: an eighth)")
    part.add_argument("--processes", type=int, default=2, metavar="N", help="that make the load (default: 2)")
    part.add_argument("--objects", type=int, default=0, metavar="N",
                      help="that a phase finds at least, or replaces (default: 256 MiB of them)")  # fmt: skip
    part.add_argument("--rate", type=float, default=0.0, metavar="N",
                      help="operations per second, begun when they are due, and measured from then (default: as many "
                      "as the connections can); of repair: GETs beside it (default: none)")  # fmt: skip
    part.add_argument("--header", action="append", default=[], metavar="'NAME: VALUE'",
                      help="for each request, such as 'Connection: close'; may be given several times")  # fmt: skip
    part.add_argument("--verify", action="store_true", help="compare the digest of every object and range that is read")
    part.add_argument("--picture", type=Path, metavar="FILE", help="draw the result (svg, png, pdf)")


def run(arguments: argparse.Namespace) -> int:
    if arguments.picture is not None:
        picture.check(arguments.picture)
    for path in filter(None, (arguments.picture, getattr(arguments, "output", None))):
        if path.is_dir() or not os.access(path if path.exists() else path.parent, os.W_OK):
            raise InvalidRequest(f"{path} cannot be written: name a file in a folder that is there, and yours")
    match arguments.what:
        case "run" | "compare":
            open_more_files()  # for the processes of the load
            try:
                return asyncio.run(_run(arguments) if arguments.what == "run" else _compare(arguments))
            except asyncio.CancelledError:
                return EXIT_INTERRUPTED
        case _:
            return _report(arguments)


async def _run(arguments: argparse.Namespace) -> int:
    phases = _phases(arguments)
    place = _place(arguments.endpoint, arguments.server)
    kills = _kills(arguments.kill, phases, place.cluster)
    if place.cluster is not None and any(phase.operation == "repair" for phase in phases):
        await place.cluster.to_repair()  # a refusal comes before all else is measured
    limits = _limits(place, phases)
    measured: list[Measured] = []
    line = LiveLine()
    failure: ObjstoreError | None = None
    async with Workers(arguments.processes) as workers:
        session = Session(place.endpoint, workers, arguments.processes, place.pids)
        try:
            with _interruptible(session), contextlib.suppress(Ended):
                async with session:
                    for phase in phases:
                        measured.append(await measure_harmed(session, phase, line.show, place.cluster, kills))
                        line.end()
        except ObjstoreError as error:  # what was measured is shown first
            if not measured:
                raise
            failure = error
    result = _result(place, measured, limits, partial=session.is_over or len(measured) < len(phases))
    try:
        print(
            encode_result(result).decode() if arguments.json else "\n".join(report.whole(result, plots=arguments.plot))
        )
    finally:  # the reader of a pipe may be gone
        _write([result], arguments.output)
    if arguments.picture is not None and measured:
        picture.draw([result], arguments.picture)
    if failure is not None:
        raise failure
    return _verdict(measured)


async def measure_harmed(
    session: Session, phase: Phase, show: Progress, cluster: OwnCluster | None, kills: Sequence[Kill]
) -> Measured:
    """With what happens to the cluster meanwhile, which is whole again afterwards."""
    now = [one for one in kills if one.operation == phase.operation]
    if cluster is None or not (now or phase.operation == "repair"):
        return await session.measure(phase, show)
    async with cluster.harmed(lambda: session.is_over) as kill:
        if phase.operation == "repair":
            name = await cluster.to_repair()
            return await measure_repair(session, phase, show, partial(kill, name), await cluster.repair_of(name))
        happenings = [Happening(one.at_s, partial(kill, one.name), f"kill {one.name}") for one in now]
        return await session.measure(phase, show, happenings)


async def _compare(arguments: argparse.Namespace) -> int:
    phases = _phases(arguments)
    places = [
        _place(given, server) for given, server in zip(
            arguments.endpoints, (arguments.server_a, arguments.server_b), strict=True
        )
    ]  # fmt: skip
    if alone := [phase.operation for phase in phases if phase.operation in ("degraded", "repair")]:
        raise InvalidRequest(f"{alone[0]} is measured by `objstore bench run`, on one cluster")
    if arguments.rounds < 1:
        raise InvalidRequest("--rounds must be above 0")
    limits = _limits(places[0], phases)
    found: tuple[list[Measured], list[Measured]] = ([], [])
    line = LiveLine()
    failure: ObjstoreError | None = None
    async with Workers(arguments.processes) as workers:
        a, b = (Session(place.endpoint, workers, arguments.processes, place.pids) for place in places)
        try:
            with _interruptible(a, b), contextlib.suppress(Ended):
                async with a, b:
                    for phase, _, side in product(phases, range(arguments.rounds), (0, 1)):
                        found[side].append(await (a, b)[side].measure(phase, line.show))
                        line.end()
        except ObjstoreError as error:  # what was measured is shown first
            if not all(found):
                raise
            failure = error
    results = [
        _result(place, list(measured), limits, partial=a.is_over or len(measured) < len(phases) * arguments.rounds)
        for place, measured in zip(places, found, strict=True)
    ]  # fmt: skip
    try:
        print(_ratios(*results))
    finally:
        _write(results, arguments.output)
    if arguments.picture is not None and all(found):
        picture.draw(results, arguments.picture)
    if failure is not None:
        raise failure
    return _verdict([*found[0], *found[1]])


def _write(results: Sequence[Result], path: Path | None) -> None:
    if path is not None:
        path.write_bytes(b"".join(encode_result(one) + b"\n" for one in results))


def _ratios(a: Result, b: Result) -> str:
    return "\n".join((f"A {a.endpoint}", f"B {b.endpoint}", "", *report.compared(a.measured, b.measured)))


@contextlib.contextmanager
def _interruptible(*sessions: Session) -> Iterator[None]:
    """Ctrl-C ends the phase under way and what would follow; what was measured is shown. A second one breaks off at
    once. Buckets are removed in both cases; only a third one can prevent it."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None

    def interrupted() -> None:
        if all(session.is_over for session in sessions):
            task.cancel()
            return
        for session in sessions:
            session.end_early()
        with contextlib.suppress(OSError):  # the terminal may be gone
            print(f"\nending early; removing {' '.join(session.bucket for session in sessions)} ...", file=sys.stderr)

    signals: tuple[signal.Signals, ...] = (signal.SIGINT, signal.SIGTERM)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as under nohup
        signals += (signal.SIGHUP,)
    try:
        for one in signals:
            loop.add_signal_handler(one, interrupted)
    except (ValueError, NotImplementedError, RuntimeError):  # not in a main thread, or not on this system
        signals = ()
    try:
        yield
    finally:
        for one in signals:
            loop.remove_signal_handler(one)


def _report(arguments: argparse.Namespace) -> int:
    results: list[Result] = []
    texts: list[str] = []
    for path in arguments.files:
        try:
            found = [decode_result(raw) for raw in path.read_bytes().splitlines() if raw.strip()]
        except msgspec.MsgspecError as error:
            raise InvalidRequest(f"{path} is not the result of a bench: {error}") from None
        if not any(one.measured for one in found):
            raise InvalidRequest(f"{path} is not the result of a bench: nothing in it was measured")
        results += found
        texts += ["\n".join(report.whole(one, plots=arguments.plot)) for one in found]
        texts += [_ratios(*found)] if len(found) == 2 else []  # as `compare` writes them
    print("\n\n".join(texts))
    if arguments.picture is not None:
        picture.draw(results, arguments.picture)
    return 0


def _verdict(measured: Sequence[Measured]) -> int:
    """1 when an answer was wrong or missing: then the figures are not to be trusted."""
    return int(any(one.mismatches or one.errors for one in measured))


# --- what was asked for -----------------------------------------------------------------------------------------


def _phases(arguments: argparse.Namespace) -> list[Phase]:
    operations = arguments.operations.split(",")
    if unknown := [name for name in operations if name not in OPERATIONS]:
        raise InvalidRequest(f"--operations: there is no {unknown[0]!r}; there are {' '.join(OPERATIONS)}")
    try:
        sizes = [parse_size(text) for text in arguments.size.split(",")]
        range_size = parse_size(arguments.range)
        connections = [int(text) for text in arguments.concurrency.split(",")]
    except ValueError:
        raise InvalidRequest("--size and --range take sizes such as 4KiB, --concurrency takes numbers") from None
    if min(connections) < 1 or arguments.processes < 1:
        raise InvalidRequest("connections and processes must be above 0")
    if arguments.objects < 0 or not 0 <= arguments.rate <= RATE_MAX:
        raise InvalidRequest(f"--objects and --rate cannot be below 0, nor --rate above {RATE_MAX:,}")
    if any(range_size > size for size in sizes):
        raise InvalidRequest("--range is more than the size of an object")
    if wrong := [header for header in arguments.header if not _HEADER.fullmatch(header)]:
        raise InvalidRequest(
            f"--header {wrong[0]!r}: give 'NAME: VALUE' in ASCII. Host, User-Agent and the length of the body are set "
            "by the bench, and x-amz-* would have to be signed"
        )
    return [
        Phase(
            operation, size, count, arguments.duration, arguments.warmup, range_size, arguments.verify,
            prepared=arguments.objects, rate=arguments.rate, headers=tuple(arguments.header),
        )
        for size in sizes for count in connections for operation in operations
    ]  # fmt: skip


def _place(given: str | None, server: str | None) -> Place:
    try:
        by_pattern = partial(matching, re.compile(server).pattern) if server else None
    except re.error as error:
        raise InvalidRequest(f"--server {server!r} is no regular expression: {error}") from None
    if by_pattern is not None and not by_pattern():
        raise InvalidRequest(f"--server {server!r}: no process of this machine has that in its command line; see ps -e")
    if given is not None and ("://" in given or _WITH_KEYS.match(given)):
        try:
            where = urlsplit(given)
            port = where.port or (443 if where.scheme == "https" else 80)
            (where.hostname or "").encode("idna")
        except ValueError:  # its words may hold the secret
            raise InvalidRequest(_NO_ENDPOINT) from None
        if where.scheme not in ("http", "https") or not where.hostname or not where.username or not where.password:
            raise InvalidRequest(_NO_ENDPOINT)
        if where.path.strip("/") or where.query:
            raise InvalidRequest("an endpoint ends with its port: the bench makes a bucket of its own")
        secret, _, token = map(unquote, where.password.partition(":"))
        return Place(
            Endpoint(
                f"{where.scheme}://{where.hostname}:{port}", where.hostname, port, unquote(where.username),
                secret, os.environ.get("AWS_DEFAULT_REGION", "us-east-1"), where.scheme == "https", token,
            ),
            None, by_pattern,
        )  # fmt: skip
    folder = locate(given)
    state = folder.running()
    if not state.endpoint:
        raise InvalidRequest(f"{folder.path} has no gateway that serves; look at: objstore status")
    where = urlsplit(state.endpoint)
    endpoint = Endpoint(
        f"objstore {folder.path.name}", where.hostname or "", where.port or 80, state.access_key, state.secret_key,
        state.region,
    )  # fmt: skip
    cluster = OwnCluster(folder)
    return Place(endpoint, cluster, by_pattern or cluster.pids)


def _kills(texts: Sequence[str], phases: Sequence[Phase], cluster: OwnCluster | None) -> list[Kill]:
    """Given for every operation; if there are degraded ones, for those alone."""
    operations = list(dict.fromkeys(phase.operation for phase in phases))
    for needs in ("degraded", "repair"):
        if needs in operations and cluster is None:
            raise InvalidRequest(f"{needs} is for a cluster of `objstore up` on this machine: give its data folder")
    if texts and cluster is None:
        raise InvalidRequest("--kill is for a cluster of `objstore up` on this machine: give its data folder")
    if "degraded" in operations:
        if not texts:
            raise InvalidRequest("degraded needs to know which nodes die, and when: --kill n3@5s, once for each")
        operations = ["degraded"]
    if texts and operations == ["repair"]:
        raise InvalidRequest("repair kills the last node by itself: leave out --kill")
    found: list[Kill] = []
    for text in texts:
        parts = _KILL.fullmatch(text)
        if parts is None:
            raise InvalidRequest(f"--kill {text!r}: give the name of a process and when, such as n3@5s")
        if float(parts[2]) >= phases[0].seconds:
            raise InvalidRequest(f"--kill {text!r}: a phase has only {phases[0].seconds:g} s (--duration)")
        assert cluster is not None
        cluster.check(parts[1])
        found += [Kill(operation, parts[1], float(parts[2])) for operation in operations]
    return found


def _limits(place: Place, phases: Sequence[Phase]) -> dict[str, float]:
    """Of this machine, if the server is on it too; of its disk, if that is known and may be what bounds a phase."""
    if place.cluster is None:
        return limits.of_machine() if place.pids is not None else {}
    folder = place.cluster.folder.path
    return limits.of_machine(folder) | (limits.of_disk(folder) if any(one.size >= MIB for one in phases) else {})


def _result(place: Place, measured: list[Measured], limits: dict[str, float], *, partial: bool) -> Result:
    environment = {
        "cpus": str(len(os.sched_getaffinity(0))),
        "machine": platform.machine(),
        "kernel": platform.release(),
        "python": platform.python_version(),
    }
    if place.cluster is not None:
        shape = place.cluster.folder.running().shape
        environment |= {"nodes": str(len(place.cluster.nodes())), "ec": str(shape.code)}
    at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    return Result(place.endpoint.name, at, environment, measured, partial, limits)
