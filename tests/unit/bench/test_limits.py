"""What a machine can do is measured at all; how much it is, nobody can say."""

from __future__ import annotations

import errno
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from objstore.bench import limits

SHORT = {"seconds": 0.01}


@pytest.mark.parametrize(
    "measure",
    [
        partial(limits.memcpy, block=4096, arena=1 << 16, **SHORT),
        partial(limits.chase, arena=4096, **SHORT),
        partial(limits.md5, block=4096, **SHORT),
        partial(limits.loopback, **SHORT),
        partial(limits.loopback_stream, block=4096, **SHORT),
    ],
)
def test_a_limit_is_a_figure(measure: Callable[[], float]) -> None:
    assert measure() > 0


@pytest.mark.parametrize("extend", [True, False])
def test_syncing_leaves_nothing_behind(tmp_path: Path, extend: bool) -> None:
    assert limits.fdatasync(tmp_path, 512, 0.01, extend=extend) > 0
    assert list(tmp_path.iterdir()) == []


def test_the_disk_is_measured_and_left_as_it_was(tmp_path: Path) -> None:
    try:
        assert min(limits.disk(tmp_path, 10 * 4096, 4096)) > 0
    except OSError as error:
        assert error.errno == errno.EINVAL, "a file system without O_DIRECT says so"
    assert list(tmp_path.iterdir()) == []


def test_a_disk_with_little_room_is_not_measured(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "DISK_BYTES", 1 << 60)
    assert limits.of_disk(tmp_path) == {}


def test_steal_is_a_share_of_the_time_since_it_was_begun(tmp_path: Path) -> None:
    counters = tmp_path / "stat"
    assert limits.Steal(counters).share() == 0
    counters.write_text("cpu  10 0 10 10 0 0 0 900 0 0\ncpu0 1")
    steal = limits.Steal(counters)
    counters.write_text("cpu  60 0 20 25 0 0 0 925 40 0\ncpu0 1")
    assert steal.share() == 0.25
