"""Large payloads of local connections travel in shared memory, and nobody's bytes are ever another's (INV-31)."""

from __future__ import annotations

import asyncio
import gc
import os
import random
from pathlib import Path

import pytest

from objstore import linux
from objstore.model.buffers import address_of
from objstore.model.errors import DeadlineExceeded, InvalidRequest, Unreachable
from objstore.ports import BLOCK
from objstore.rpc import arena
from objstore.rpc import server as server_module
from objstore.rpc.arena import ARENA_BYTES, BYTES_MIN, SLOT_BYTES_MAX, SLOTS_MAX, Arena, Attached
from objstore.rpc.client import TcpTransport
from objstore.wire.messages import Named, Ok, Ping, Request, Share, Shared
from tests.unit.rpc.scripted import PATIENCE_S, Answer, Run, Scripted, both_loops, cluster_of_two

pytestmark = pytest.mark.skipif(not arena.IS_POSSIBLE, reason="memory is shared on Linux only")

SIZE = 2 * BYTES_MIN + 5
WRITE = Named("n1", b"write", sealed=True)


def read(fill: int) -> Named:
    return Named("n1", bytes((fill,)), sealed=True, answer_bytes=SIZE)


class Node(Scripted):
    """Notes what is written, and answers reads with the byte that they name; each once `go` is set."""

    def __init__(self) -> None:
        super().__init__(self._serve)
        self.go = asyncio.Event()
        self.go.set()
        self.written: list[bytes] = []
        self.in_memory = 0  # requests whose payload, or room, did not come through the socket

    async def _serve(self, request: Request, payload: bytes | memoryview) -> Answer:
        if not isinstance(request, Named):
            return Ok(), b""
        await self.go.wait()
        is_shared = isinstance(payload, memoryview) and not payload.readonly
        self.in_memory += is_shared
        if not request.answer_bytes:
            self.written.append(bytes(payload))
            return Ok(), b""
        if not is_shared:
            return Ok(), request.request * SIZE
        place = memoryview(payload)[7 : 7 + SIZE]
        place[:] = request.request * SIZE
        return Ok(), place

    async def has_begun(self, count: int) -> None:
        while self.started < count:  # noqa: ASYNC110
            await asyncio.sleep(0.001)


async def acquaint(transport: TcpTransport, address: str) -> None:
    """The first large payload takes the socket, and makes the offer."""
    await transport.call(address, read(0), timeout_s=PATIENCE_S)
    await transport.call(address, Ping(), timeout_s=PATIENCE_S)


@both_loops
def test_payloads_and_answers_arrive_whole_also_when_there_are_more_than_slots(run: Run) -> None:
    async def main() -> None:
        async with cluster_of_two(node := Node()) as (transport, server):
            await acquaint(transport, server.address)
            held = await asyncio.gather(
                *(transport.call(server.address, read(n), timeout_s=PATIENCE_S) for n in range(SLOTS_MAX + 3))
            )
            assert node.in_memory == SLOTS_MAX
            assert [(reply, bytes(data)) for reply, data in held] == [
                (Ok(), bytes((n,)) * SIZE) for n in range(SLOTS_MAX + 3)
            ]
            del held
            await asyncio.sleep(0)
            own = transport.buffer_for(server.address, SIZE, 5 * BLOCK + 9)
            own[:] = os.urandom(SIZE)
            assert address_of(own) % BLOCK == 9
            sent = [own, os.urandom(SIZE), os.urandom(SLOT_BYTES_MAX + 1), b"small", b""]
            for payload in sent:
                await transport.call(server.address, WRITE, payload, timeout_s=PATIENCE_S)
            assert node.written == sent and node.in_memory == SLOTS_MAX + 2

    run(main())


@both_loops
@pytest.mark.parametrize("end", ["deadline", "cancelled"])
def test_a_node_that_is_late_finds_its_own_bytes_and_spoils_no_others(run: Run, end: str) -> None:
    async def main() -> None:
        async with cluster_of_two(node := Node()) as (transport, server):
            await acquaint(transport, server.address)
            node.go.clear()
            for request, payload in ((WRITE, b"a" * SIZE), (read(1), b"")):
                begun, timeout_s = node.started, 0.05 if end == "deadline" else PATIENCE_S
                call = asyncio.create_task(transport.call(server.address, request, payload, timeout_s=timeout_s))
                await node.has_begun(begun + 1)
                if end == "cancelled":
                    call.cancel()
                with pytest.raises(DeadlineExceeded if end == "deadline" else asyncio.CancelledError):
                    await call
            del call
            gc.collect()
            others = [transport.buffer_for(server.address, SIZE, 0) for _ in range(SLOTS_MAX)]
            for other in others:
                other[:] = b"b" * SIZE
            node.go.set()
            await transport.call(server.address, Ping(), timeout_s=PATIENCE_S)
            assert node.written == [b"a" * SIZE] and others == [b"b" * SIZE] * SLOTS_MAX
            await transport.call(server.address, read(2), timeout_s=PATIENCE_S)
            assert node.in_memory == 3, "the late answers gave their slots back"

    run(main())


@both_loops
def test_what_a_node_still_works_on_stays_when_the_connection_ends(run: Run) -> None:
    async def main() -> None:
        async with cluster_of_two(node := Node()) as (transport, server):
            await acquaint(transport, server.address)
            _, kept = await transport.call(server.address, read(3), timeout_s=PATIENCE_S)
            node.go.clear()
            begun = node.started
            call = asyncio.create_task(transport.call(server.address, WRITE, b"a" * SIZE, timeout_s=PATIENCE_S))
            await node.has_begun(begun + 1)
            transport._links[server.address].abort("cut")
            with pytest.raises(Unreachable):
                await call
            transport.buffer_for(server.address, SIZE, 0)[:] = b"b" * SIZE
            node.go.set()
            await acquaint(transport, server.address)
            await transport.call(server.address, WRITE, kept, timeout_s=PATIENCE_S)
            assert node.written == [b"a" * SIZE, b"\3" * SIZE]

    run(main())


@both_loops
@pytest.mark.parametrize("lack", ["the server cannot", "no memory"])
def test_the_socket_takes_the_bytes_where_memory_is_not_shared(
    run: Run, lack: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object) -> None:
        raise OSError(12, "Cannot allocate memory")

    if lack == "no memory":
        monkeypatch.setattr(os, "posix_fallocate", refuse)
    else:
        monkeypatch.setattr(server_module, "peer_of", lambda sock: (0, 0))  # of another namespace

    async def main() -> None:
        async with cluster_of_two(node := Node()) as (transport, server):
            await acquaint(transport, server.address)
            _, data = await transport.call(server.address, read(4), timeout_s=PATIENCE_S)
            await transport.call(server.address, WRITE, data, timeout_s=PATIENCE_S)
            assert node.written == [b"\4" * SIZE] and not node.in_memory

    run(main())


@both_loops
def test_a_place_that_is_not_shared_is_refused(run: Run) -> None:
    async def main() -> None:
        async with cluster_of_two(node := Node()) as (transport, server):
            for offset in (0, ARENA_BYTES + SLOT_BYTES_MAX - 1):  # before there is any memory, and beyond it
                with pytest.raises(InvalidRequest, match="does not share"):
                    await transport.call(server.address, Shared(WRITE, offset, 2), timeout_s=PATIENCE_S)
                await acquaint(transport, server.address)
            assert not node.written

    run(main())


def test_nothing_is_opened_but_the_memory_that_was_offered(tmp_path: Path) -> None:
    memory = Arena()
    with open(tmp_path / "file", "wb") as file, open(linux.memory_file("loose"), "wb") as loose:
        loose.truncate(BLOCK)
        for offer in (
            Share(file.fileno(), memory.offer.name),
            Share(memory.offer.descriptor, "another"),
            Share(loose.fileno(), "loose"),
        ):
            with pytest.raises(OSError, match=r"offered|cut"):
                Attached(os.getpid(), offer)
    assert Attached(os.getpid(), memory.offer).view(0, 1) == b"\0"
    memory.close()


def test_memory_goes_back_when_nobody_uses_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(arena, "KEEP_S", 0.001)

    async def main() -> None:
        memory = Arena()
        kept, dropped = memory.take(BLOCK), memory.take(SLOT_BYTES_MAX)
        assert kept is not None and dropped is not None
        kept[:] = b"k" * BLOCK
        del dropped
        async with asyncio.timeout(PATIENCE_S):
            while os.fstat(memory.offer.descriptor).st_blocks * 512 >= SLOT_BYTES_MAX:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        assert kept == b"k" * BLOCK
        memory.close()

    asyncio.run(main())


def test_slots_of_any_sizes_never_overlap_and_all_come_back() -> None:
    async def main() -> None:
        memory, rng = Arena(), random.Random(1)
        held: list[tuple[memoryview, int]] = []
        for number in range(400):
            if held and rng.random() < 0.4:
                view, mark = held.pop(rng.randrange(len(held)))
                assert bytes(view[:: BLOCK // 2]).count(mark) == len(view[:: BLOCK // 2])
            elif taken := memory.take(rng.randrange(1, SLOT_BYTES_MAX), rng.randrange(BLOCK)):
                taken[:] = bytes((number % 256,)) * len(taken)
                held.append((taken, number % 256))
        assert ARENA_BYTES // 2 < sum(len(view) for view, _ in held) <= ARENA_BYTES
        del held, view, taken
        assert memory.offset_of(memory.take(SLOT_BYTES_MAX)) == 0
        memory.close()

    asyncio.run(main())
