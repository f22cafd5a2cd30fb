"""What py-spy saw becomes shares of an operation's time."""

from __future__ import annotations

from collections import Counter
from types import FunctionType

import pytest

from bench.profile import parts, shares
from objstore.adapters.aio import AioFiles
from objstore.adapters.loop import Loop

SEEN = """main (runpy.py:2);run (objstore/engine/writing.py:10);call (objstore/rpc/link.py:33) 6
main (runpy.py:2);run (objstore/engine/writing.py:12) 1
main (runpy.py:2);run (objstore/engine/reading.py:9) 1
main (runpy.py:2);read (aiohttp/streams.py:4) 1
main (runpy.py:2);<lambda> (typing.py:7) 1
"""


def test_the_innermost_function_counts_for_its_part() -> None:
    assert parts(SEEN, functions=False) == {
        "objstore/rpc": 6, "objstore/engine": 2, "aiohttp": 1, "typing": 1,
    }  # fmt: skip
    found = parts(SEEN, functions=True)
    assert found["call (objstore/rpc/link.py)"] == 6 and found.total() == 10


def test_parts_have_their_share_of_the_time_and_small_ones_stand_together() -> None:
    figures = shares("nodes", Counter({"objstore/rpc": 97, "aiohttp": 1, "typing": 2}), 500.0)
    assert [(one.what, one.value, one.of) for one in figures] == [
        ("nodes", 500.0, 0.0), ("  objstore/rpc", 485.0, 500.0), ("  typing", 10.0, 500.0), ("  all else", 5.0, 500.0),
    ]  # fmt: skip


@pytest.mark.parametrize("waits_in", [Loop._work, AioFiles._next])
def test_a_thread_that_waits_for_work_counts_for_nothing(waits_in: FunctionType) -> None:
    thread = f"run (threading.py:9);{waits_in.__qualname__} ({waits_in.__module__.replace('.', '/')}.py:54)"
    assert parts(f"{thread} 9\n{thread};seal (objstore/codec/envelope.py:3) 2", functions=False) == {
        "objstore/codec": 2
    }
