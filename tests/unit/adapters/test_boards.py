"""A gateway sees a node's memory while that lives, and not a moment longer (INV-29)."""

from __future__ import annotations

import asyncio
import fcntl
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from objstore.adapters import boards
from objstore.adapters.boards import LocalBoards, offered
from objstore.model.ids import NodeId

pytestmark = pytest.mark.skipif(not boards.IS_POSSIBLE, reason="boards need Linux with words of 64 bits")

NODE = """
import asyncio, sys
from objstore.adapters.boards import offered

async def main():
    with offered(sys.argv[1], 1, 4, sys.stdin.fileno()) as board:
        board[3] = 7
        await asyncio.sleep(120)

asyncio.run(main())
"""


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> NodeId:
    monkeypatch.setattr(boards, "AGAIN_S", 0.0)
    return NodeId(os.urandom(8).hex())


@pytest.fixture
def lock(tmp_path: Path) -> Iterator[int]:
    with (tmp_path / "lock").open("w") as file:
        yield file.fileno()


async def found(seen: LocalBoards, node: NodeId) -> memoryview:
    while node not in seen.living():
        seen.look_for([node])
        await asyncio.sleep(0.01)
    return seen.living()[node]


def test_each_life_is_seen_by_all_gateways_until_it_ends(node: NodeId, lock: int) -> None:
    async def main() -> None:
        with closing(LocalBoards(1)) as one, closing(LocalBoards(1)) as other:
            for life in (1, 2):
                with offered(node, 1, 4, lock) as board:
                    assert board is not None
                    views = [await found(one, node), await found(other, node)]
                    board[0] = life
                    assert all(view.readonly and view.tolist() == [life, 0, 0, 0] for view in views)
                assert not one.living() and not other.living()

    asyncio.run(main())


def test_a_killed_node_is_gone_before_the_loop_has_turned(node: NodeId) -> None:
    async def main(process: subprocess.Popen[bytes]) -> None:
        with closing(LocalBoards(1)) as seen:
            assert (await found(seen, node))[3] == 7
            process.kill()
            process.wait()
            assert not seen.living()

    with subprocess.Popen([sys.executable, "-c", NODE, node], stdin=subprocess.DEVNULL) as process:
        try:
            asyncio.run(main(process))
        finally:
            process.kill()


def test_the_folder_is_locked_as_long_as_the_board_counts_and_no_gateway_keeps_it_so(
    node: NodeId, tmp_path: Path
) -> None:
    async def main() -> None:
        with closing(LocalBoards(1)) as seen:
            fcntl.flock(first, fcntl.LOCK_EX)
            with offered(node, 1, 4, first.fileno()):
                await found(seen, node)
                first.close()
                with pytest.raises(BlockingIOError):
                    fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.flock(second, fcntl.LOCK_EX | fcntl.LOCK_NB)

    with (tmp_path / "lock").open("w") as first, (tmp_path / "lock").open() as second:
        asyncio.run(main())


@pytest.mark.parametrize("suspicious", ["gateway", "node"])
def test_nothing_is_shared_with_another_user(
    node: NodeId, lock: int, suspicious: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    user = os.geteuid()

    async def main() -> None:
        with offered(node, 1, 4, lock), closing(LocalBoards(1)) as seen:
            monkeypatch.setattr(os, "geteuid", lambda: user + (suspicious == "gateway"))
            seen.look_for([node])
            monkeypatch.setattr(os, "geteuid", lambda: user + (suspicious == "node"))
            for _ in range(10):
                await asyncio.sleep(0)
            assert not seen.living()

    asyncio.run(main())


def test_a_node_whose_name_is_taken_goes_without(node: NodeId, lock: int, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        with offered(node, 1, 4, lock), offered(node, 1, 4, lock) as second:
            assert second is None and "read more slowly" in caplog.text

    asyncio.run(main())
