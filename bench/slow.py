"""Hundreds of slow clients at once, as from the Internet: the memory that each server takes for them, and its CPU.

Each client uploads or downloads an object of its own, evenly, in ten times --seconds; all begin within --seconds.
Their sockets have small buffers and segments, as on a real link: those of the loopback would take in megabytes.
A cell is the most memory that the server's processes had together, in MiB (PSS: what they share counts once), and
in brackets their milliseconds of CPU for each MiB. Each row has new servers. All ETags and bytes are compared.
"""

from __future__ import annotations

import asyncio
import hashlib
import secrets
import socket
import sys
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench import rivals
from bench.figures import as_command, number
from bench.rivals import OURS, Row
from bench.servers import Server
from objstore.bench.model import Endpoint
from objstore.bench.processes import Meter
from objstore.bench.report import aligned
from objstore.model.limits import KIB, MIB

ROWS = [Row(operation, 8 * MIB, 400, times=10) for operation in ("put", "get")]  # a part of the AWS CLI
PIECE_BYTES = 64 * KIB
SEGMENT_BYTES = 1400
FILLERS = 4  # quick clients that store what is to be downloaded
LOOK_S = 0.5  # between two looks at the memory
PATIENCE_S = 120.0  # beyond the time that a client wants to take


class Round(NamedTuple):
    peak_mib: float
    cpu_ms: float  # for each MiB
    failed: int


class Wrong(Exception):
    """An answer."""


def _memory(pids: Sequence[int]) -> int:
    """Bytes. Source: Pss in proc_pid_smaps(5)."""
    return KIB * sum(int(Path(f"/proc/{pid}/smaps_rollup").read_text().split("Pss:")[1].split()[0]) for pid in pids)


async def _pieces(size: int, seconds: float) -> AsyncIterator[slice]:
    """Each at its time; who is late catches up."""
    began = time.monotonic()
    for at in range(0, size, PIECE_BYTES):
        await asyncio.sleep(began + seconds * at / size - time.monotonic())
        yield slice(at, min(size, at + PIECE_BYTES))


async def _move(at: Endpoint, method: str, path: str, data: bytes, md5: str, seconds: float) -> None:
    sock = socket.socket()
    sock.setblocking(False)
    if seconds:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, PIECE_BYTES)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, PIECE_BYTES)
    with closing(sock):
        await asyncio.get_running_loop().sock_connect(sock, (at.host, at.port))
        reader, writer = await asyncio.open_connection(sock=sock.dup())
    target = at.signer(time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())).target(method, path)
    sent, wanted = (data, b"") if method == "PUT" else (b"", data)
    with closing(writer):
        async with asyncio.timeout(seconds + PATIENCE_S):
            head = f"{method} {target} HTTP/1.1\r\nHost: {at.authority}\r\nContent-Length: {len(sent)}\r\n\r\n"
            writer.write(head.encode())
            async for piece in _pieces(len(sent), seconds):
                writer.write(sent[piece])
                await writer.drain()
            answer = (await reader.readuntil(b"\r\n\r\n")).decode()
            if not answer.startswith("HTTP/1.1 200") or md5 not in answer:
                raise Wrong(answer)
            async for piece in _pieces(len(wanted), seconds):
                if await reader.readexactly(piece.stop - piece.start) != wanted[piece]:
                    raise Wrong(f"other bytes from {piece.start} on")


async def _round(server: Server, paths: Sequence[str], row: Row, data: bytes, md5: str, seconds: float) -> Round:
    at, meter = server.endpoint, Meter(server.pids)

    async def client(number: int) -> bool:
        await asyncio.sleep(seconds * number / len(paths))
        try:
            await _move(at, row.operation.upper(), paths[number], data, md5, seconds * row.times)
        except (Wrong, OSError, EOFError) as error:
            if at.name in OURS:
                raise
            print(f"not counted: {error!r:.80} of {at.name}", file=sys.stderr)
            return False
        return True

    clients, peak = asyncio.gather(*map(client, range(len(paths)))), 0
    while not clients.done():
        meter.look()
        peak = max(peak, await asyncio.to_thread(_memory, server.pids()))
        await asyncio.wait([clients], timeout=LOOK_S)
    meter.look()
    done = sum(clients.result())
    print(f"{at.name}: {row.name}: {peak / MIB:,.0f} MiB", file=sys.stderr)
    return Round(peak / MIB, 1000 * meter.cpu_s / max(1, done) / (row.size / MIB), len(paths) - done)


async def measure(servers: Sequence[Server], row: Row, seconds: float, rounds: int) -> Mapping[str, Sequence[Round]]:
    found: dict[str, list[Round]] = {server.endpoint.name: [] for server in servers}
    bucket, data = f"/slow-{secrets.token_hex(6)}", secrets.token_bytes(row.size)
    paths = [f"{bucket}/{number}" for number in range(row.connections)]
    md5 = hashlib.md5(data, usedforsecurity=False).hexdigest()

    async def fill(at: Endpoint, some: Sequence[str]) -> None:
        for path in some:
            await _move(at, "PUT", path, data, md5, 0.0)

    try:
        for server in servers:
            await _move(server.endpoint, "PUT", bucket, b"", "", 0.0)
            if row.operation == "get":
                await asyncio.gather(*[fill(server.endpoint, paths[one::FILLERS]) for one in range(FILLERS)])
        for turn in range(rounds):
            for server in servers[:: -1 if turn % 2 else 1]:
                found[server.endpoint.name].append(await _round(server, paths, row, data, md5, seconds))
    except (Wrong, OSError, EOFError) as error:
        raise SystemExit(f"{server.endpoint.name}: {row.name}: {error!r}") from None
    return found


def table(found: Mapping[str, Mapping[str, Sequence[Round]]]) -> list[str]:
    """`found`: by the name of a row, then of a server."""

    def cell(rounds: Sequence[Round]) -> str:
        failed = sum(one.failed for one in rounds)
        cpu_ms = number(median(one.cpu_ms for one in rounds))
        return f"{max(one.peak_mib for one in rounds):,.0f} ({cpu_ms})" + f", {failed:,} failed" * bool(failed)

    names = list(next(iter(found.values())))
    return aligned([["MiB (ms CPU)", *names], *([row, *map(cell, its.values())] for row, its in found.items())])


def main(words: Sequence[str] | None = None) -> int:
    return rivals.compare(__doc__, ROWS, measure, table, words, shared=lambda row: row)


if __name__ == "__main__":
    as_command(main)
