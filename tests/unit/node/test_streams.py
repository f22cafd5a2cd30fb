"""Streamed fragments: pieces in order, verified as they come, visible after the commit only."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Sequence

import pytest

from objstore.model import limits
from objstore.model.errors import (
    Corrupt,
    IncompleteBody,
    InsufficientStorage,
    InvalidRequest,
    NotFound,
    Overloaded,
    Unavailable,
)
from objstore.model.manifest import FragmentId
from objstore.node import streams as streams_module
from objstore.node.service import NodeService
from objstore.node.streams import IDLE_S, SYNC_BYTES_MIN
from objstore.node.volumes import BLOCK, padded
from objstore.ports import Buffer
from objstore.wire.messages import (
    FragAbort,
    FragCommit,
    FragHead,
    FragOpen,
    FragOpened,
    FragPut,
    FragRead,
    FragVerify,
    FragWrite,
    NodeStats,
    NodeStatsReply,
    Ok,
)
from tests.sim.disk import SimFile
from tests.unit.node.rig import Rig, ask, blob_in, envelope, fetch, level, whole, with_node

P = 3
ONE = FragmentId(blob_in(P), 0, 1)


async def open_stream(node: NodeService, length: int, fragment: FragmentId = ONE) -> int:
    reply = await ask(node, FragOpen(P, fragment.pack(), length))
    assert isinstance(reply, FragOpened)
    return reply.stream


async def send(node: NodeService, stream: int, pieces: list[bytes]) -> None:
    offset = 0
    for piece in pieces:
        assert await ask(node, FragWrite(stream, offset), piece) == Ok()
        offset += len(piece)


def pieces_of(size: int = 50_000) -> list[bytes]:
    header, cells = envelope(ONE, size)
    return [header, *cells]


async def assert_nothing_left(rig: Rig, node: NodeService) -> None:
    stats = await ask(node, NodeStats())
    assert isinstance(stats, NodeStatsReply) and (stats.fragments, stats.used_bytes) == (0, 0)
    assert rig.sim_disk.used == BLOCK, "only identity.json"


@pytest.mark.parametrize("size", [1, 50_000, 1_000_000])
def test_a_stream_becomes_a_fragment_with_its_commit(size: int) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        header, cells = envelope(ONE, size)
        stream = await open_stream(node, len(whole(ONE, size)))
        await send(node, stream, [header, *cells])
        with pytest.raises(NotFound):
            await ask(node, FragHead(ONE.pack()))
        assert await ask(node, FragCommit(stream)) == Ok()
        body = b"".join(cells)
        assert await fetch(node, FragRead(ONE.pack(), 0, len(body))) == body
        assert await ask(node, FragVerify(ONE.pack())) == Ok()
        with pytest.raises(NotFound, match="not open"):
            await ask(node, FragCommit(stream))

    with_node(check)


def test_the_disk_does_not_wait_for_the_commit_to_begin() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        header, cells = envelope(ONE, 1_000_000)
        stream = await open_stream(node, len(whole(ONE, 1_000_000)))
        await send(node, stream, [header, body := b"".join(cells)])
        assert rig.sim_disk.direct == padded(len(header + body))

    with_node(check)


@pytest.mark.parametrize("cell_size", [100, BLOCK - 8, 3 * BLOCK + 1])
def test_no_block_is_written_twice_and_empty_pieces_keep_a_stream_open(cell_size: int) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        header, cells = envelope(ONE, 60_000, cell_size=cell_size)
        raw = b"".join([header, *cells])
        stream, offset = await open_stream(node, len(raw)), 0
        for piece in (header, *cells):
            await ask(node, FragWrite(stream, offset), piece)
            offset += len(piece)
            for _ in range(2):
                rig.clock.now += IDLE_S - 1
                node.tick()
                await ask(node, FragWrite(stream, offset))
        await ask(node, FragCommit(stream))
        assert await fetch(node, FragRead(ONE.pack(), 0, len(raw) - len(header))) == raw[len(header) :]
        assert rig.sim_disk.direct == padded(len(raw))

    with_node(check)


def test_pieces_sent_without_waiting_stay_in_order() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = pieces_of()
        stream = await open_stream(node, sum(map(len, pieces)))
        offset = 0
        requests = []
        for piece in pieces:
            requests.append(ask(node, FragWrite(stream, offset), piece))
            offset += len(piece)
        requests.append(ask(node, FragCommit(stream)))
        assert set(await asyncio.gather(*requests)) == {Ok()}
        assert await ask(node, FragVerify(ONE.pack())) == Ok()

    with_node(check)


def test_wrong_pieces_end_the_stream_and_free_its_space() -> None:
    header, *cells = pieces_of()
    length = len(header) + sum(map(len, cells))
    other = envelope(FragmentId(ONE.blob, 0, 2), 50_000)[0]
    cases: list[tuple[list[tuple[int, bytes]], type[Exception]]] = [
        ([(0, header[:-1])], Corrupt),
        ([(0, header + cells[0])], Corrupt),
        ([(0, other)], Corrupt),
        ([(0, header), (len(header), cells[1])], Corrupt),
        ([(0, header), (len(header), cells[0][:-1])], Corrupt),
        ([(0, header), (len(header) + 1, cells[0])], InvalidRequest),
        ([(0, header), (0, header)], InvalidRequest),
        ([(0, header), (len(header), bytes(length))], InvalidRequest),
    ]

    async def check(rig: Rig, node: NodeService) -> None:
        for writes, error in cases:
            stream = await open_stream(node, length)
            for offset, piece in writes[:-1]:
                await ask(node, FragWrite(stream, offset), piece)
            with pytest.raises(error):
                await ask(node, FragWrite(stream, writes[-1][0]), writes[-1][1])
            with pytest.raises(NotFound):
                await ask(node, FragWrite(stream, 0), header)
            await assert_nothing_left(rig, node)

    with_node(check)


def test_pieces_behind_a_wrong_one_are_not_written_any_more() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        header, cells = envelope(ONE, 2_000_000, cell_size=limits.CELL_SIZE)
        stream = await open_stream(node, len(header) + sum(map(len, cells)))
        await send(node, stream, [header])
        requests = []
        offset = len(header)
        for cell in (cells[1], cells[1], cells[2]):
            requests.append(ask(node, FragWrite(stream, offset), cell))
            offset += len(cell)
        results = await asyncio.gather(*requests, ask(node, FragAbort(stream)), return_exceptions=True)
        assert [type(result) for result in results] == [Corrupt, NotFound, NotFound, Ok]
        await assert_nothing_left(rig, node)

    with_node(check)


def test_the_announced_length_must_be_that_of_the_envelope() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        header, *cells = pieces_of()
        stream = await open_stream(node, len(header) + sum(map(len, cells)) + 1)
        with pytest.raises(Corrupt, match="should have"):
            await ask(node, FragWrite(stream, 0), header)
        await assert_nothing_left(rig, node)

    with_node(check)


def test_a_commit_of_an_unfinished_stream_is_refused_and_ends_it() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = pieces_of()
        for sent in (pieces[:0], pieces[:1], pieces[:-1]):
            stream = await open_stream(node, sum(map(len, pieces)))
            await send(node, stream, sent)
            with pytest.raises(IncompleteBody):
                await ask(node, FragCommit(stream))
            await assert_nothing_left(rig, node)

    with_node(check)


def test_abort_frees_the_space_and_may_be_repeated() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = pieces_of()
        stream = await open_stream(node, sum(map(len, pieces)))
        await send(node, stream, pieces[:3])
        for _ in range(2):
            assert await ask(node, FragAbort(stream)) == Ok()
        await assert_nothing_left(rig, node)

    with_node(check)


def test_silent_streams_are_dropped_and_busy_ones_are_not() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = pieces_of()
        length = sum(map(len, pieces))
        silent, busy = await open_stream(node, length), await open_stream(node, length)
        rig.clock.now += IDLE_S
        await send(node, busy, pieces[:1])
        rig.clock.now += 1
        node.tick()
        with pytest.raises(NotFound, match="silent"):
            await ask(node, FragWrite(silent, 0), pieces[0])
        await ask(node, FragWrite(busy, len(pieces[0])), pieces[1])
        await ask(node, FragAbort(busy))
        await assert_nothing_left(rig, node)

    with_node(check)


def test_streams_are_bounded_in_number_and_in_space(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams_module, "STREAMS_MAX", 2)

    async def check(rig: Rig, node: NodeService) -> None:
        with pytest.raises(InsufficientStorage):
            await open_stream(node, 3 * limits.MIB)
        with pytest.raises(InvalidRequest, match="does not fit"):
            await open_stream(node, 0)
        first = await open_stream(node, limits.MIB)
        with pytest.raises(InsufficientStorage):
            await open_stream(node, limits.MIB + BLOCK + 1)
        await open_stream(node, BLOCK)
        with pytest.raises(Overloaded):
            await open_stream(node, BLOCK)
        await ask(node, FragAbort(first))
        await open_stream(node, limits.MIB)

    with_node(check, capacity_bytes=3 * limits.MIB + BLOCK)


def test_a_stream_of_what_is_held_already_is_fine_and_stores_nothing() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = pieces_of()
        raw = b"".join(pieces)
        first, second = await open_stream(node, len(raw)), await open_stream(node, len(raw))
        await send(node, first, pieces)
        await send(node, second, pieces)
        await asyncio.gather(ask(node, FragCommit(first)), ask(node, FragCommit(second)))
        await ask(node, FragPut(P, ONE.pack()), raw)
        stats = await ask(node, NodeStats())
        assert isinstance(stats, NodeStatsReply)
        assert (stats.fragments, stats.used_bytes) == (1, padded(len(raw)))

    with_node(check)


def long_pieces(first_bytes: int = SYNC_BYTES_MIN) -> list[bytes]:
    """The header, so many bytes of cells, and the rest; two such envelopes do not fit one volume."""
    header, cells = envelope(ONE, 5 * limits.MIB, cell_size=BLOCK)
    return [header, b"".join(cells[: first_bytes // BLOCK]), b"".join(cells[first_bytes // BLOCK :])]


@pytest.mark.parametrize(
    ("length", "write_s", "is_synced"),
    [(SYNC_BYTES_MIN, 0.01, True), (SYNC_BYTES_MIN, 0.03, False), (SYNC_BYTES_MIN // 2, 0.01, False)],
)
def test_a_long_piece_is_synced_before_the_commit_if_the_disk_has_time(
    length: int, write_s: float, is_synced: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces, write, synced = long_pieces(length), SimFile.write_direct, list[SimFile]()

        def slowly(file: SimFile, pieces: Sequence[Buffer], offset: int) -> None:
            rig.clock.now += write_s
            write(file, pieces, offset)

        monkeypatch.setattr(SimFile, "write_direct", slowly)
        monkeypatch.setattr(SimFile, "sync", lambda file: synced.append(file))
        for _ in range(3):
            stream = await open_stream(node, sum(map(len, pieces)))
            rig.clock.now += 0.02
            await send(node, stream, pieces[:2])
            await level(node)
        assert len(synced) == 3 * is_synced

    with_node(check)


@pytest.mark.parametrize(("code", "refusal"), [(errno.ENOSPC, InsufficientStorage), (errno.EIO, Unavailable)])
def test_what_an_early_sync_has_lost_is_never_acknowledged(code: int, refusal: type[Exception]) -> None:
    """The kernel says so once: the next sync succeeds."""

    async def check(rig: Rig, node: NodeService) -> None:
        header, first, rest = long_pieces()
        stream = await open_stream(node, len(header + first + rest))
        rig.sim_disk.fail_sync = OSError(code, "lost")
        await send(node, stream, [header, first])
        await asyncio.wait([node._commits.flush()])
        rig.sim_disk.fail_sync = None
        with pytest.raises(refusal):
            await ask(node, FragWrite(stream, len(header + first)), rest)
            await ask(node, FragCommit(stream))
        assert rig.held(ONE.pack()) is None
        assert bool(rig.fatal) == (code == errno.EIO)

    with_node(check)


def test_a_stream_may_end_and_take_its_volume_along_before_its_early_sync() -> None:
    async def check(rig: Rig, node: NodeService) -> None:
        pieces = long_pieces()
        ended, other = [await open_stream(node, sum(map(len, pieces))) for _ in range(2)]
        await send(node, ended, pieces[:2])
        await ask(node, FragAbort(ended))
        await send(node, other, pieces)
        assert await ask(node, FragCommit(other)) == Ok()
        assert len(rig.disk.list_dir("volumes")) == 1 and not rig.fatal

    with_node(check)
