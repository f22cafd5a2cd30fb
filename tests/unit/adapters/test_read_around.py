"""An index that fits comes back in large pieces; one that does not is soon read page by page, and stays so."""

from __future__ import annotations

import asyncio
import mmap
import sys
from contextlib import closing
from pathlib import Path

import pytest

from objstore.adapters import read_around
from objstore.adapters.kv import LmdbKV
from objstore.adapters.read_around import REFILL_S, TIMES, Allowance, Waited
from objstore.model.limits import GIB, KIB, MIB

PIECE = 512 * KIB
QUIET = Waited(0, 0)


def in_pieces(size: int) -> Waited:
    return Waited(size // PIECE, size)


def answers(allowance: Allowance, each_second: Waited, seconds: float) -> list[bool]:
    return [allowance.allows(GIB, each_second, 1) for _ in range(int(seconds))]


def test_one_that_fits_may_be_lost_and_read_again_and_again() -> None:
    allowance = Allowance(8 * GIB)
    for _ in range(10):
        assert all(answers(allowance, in_pieces(GIB // 4), 4) + answers(allowance, QUIET, REFILL_S / TIMES))


def test_one_that_is_too_large_is_not_tried() -> None:
    assert not any(answers(Allowance(GIB - 1), QUIET, 3))


@pytest.mark.parametrize("rate", [GIB // 2, 20 * MIB])
def test_pieces_that_push_each_other_out_end_it_however_slowly(rate: int) -> None:
    assert answers(Allowance(8 * GIB), in_pieces(rate), REFILL_S).index(False) * rate < 1.25 * TIMES * GIB


def test_it_is_tried_again_only_when_single_pages_have_become_few() -> None:
    allowance = Allowance(8 * GIB)
    assert not allowance.allows(GIB, in_pieces(100 * GIB), 1)
    assert not any(answers(allowance, Waited(2000, 2000 * mmap.PAGESIZE), 3 * REFILL_S))
    beside_fragments = Waited(10, GIB)
    assert REFILL_S <= answers(allowance, beside_fragments, 2 * REFILL_S).index(True) < 1.5 * REFILL_S


def test_fragments_that_are_read_do_not_count() -> None:
    assert all(answers(Allowance(8 * GIB), Waited(0, GIB), 100))


def is_read_around(file: str | Path, pid: int | str = "self") -> bool:
    """As the kernel says."""
    mapping = Path(f"/proc/{pid}/smaps").read_text().split(f" {Path(file).resolve()}\n")[1]
    return "rr" not in next(line for line in mapping.splitlines() if line.startswith("VmFlags")).split()


@pytest.mark.skipif(sys.platform != "linux", reason="mappings are found on Linux alone")
def test_the_kernel_is_told_of_this_index_and_no_other(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "my disk").mkdir()
    (tmp_path / "link").symlink_to("my disk")
    totals = iter([QUIET, QUIET, in_pieces(MIB), *[in_pieces(GIB)] * 2])
    seen: list[tuple[bool, bool]] = []

    async def pause(seconds: float) -> None:
        seen.append((is_read_around(kv.file), is_read_around(other.file)))
        if len(seen) == 4:
            raise asyncio.CancelledError

    monkeypatch.setattr(read_around, "_waited", totals.__next__)
    monkeypatch.setattr("objstore.pulse.pause", pause)
    with closing(LmdbKV(tmp_path / "link/kv", ["a"])) as kv, closing(LmdbKV(tmp_path / "kv", ["a"])) as other:
        with pytest.raises(asyncio.CancelledError):
            asyncio.run(read_around.steer(kv.file, GIB))
    assert seen == [(True, False), (True, False), (False, False), (False, False)]
