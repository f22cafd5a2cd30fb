"""What a process asks of its operating system about itself."""

from __future__ import annotations

import mmap
import random
import sys
from pathlib import Path

import pytest

from objstore.adapters import process
from objstore.adapters.process import use_huge_pages
from objstore.model.limits import MIB

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="huge pages are asked for on Linux alone")


def memory() -> mmap.mmap:
    taken = mmap.mmap(-1, 8 * MIB, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    taken.write(random.Random(1).randbytes(8 * MIB))
    return taken


def huge_kib() -> int:
    with open("/proc/self/smaps_rollup") as lines:
        return next(int(line.split()[1]) for line in lines if line.startswith("AnonHugePages"))


@pytest.mark.long
def test_memory_is_in_huge_pages_afterwards_and_holds_what_it_held() -> None:
    with memory() as one:
        try:
            one.madvise(process._MADV_COLLAPSE)
        except (OSError, ValueError):
            pytest.skip("this kernel has no huge pages on demand (Linux 6.1)")
    with memory() as taken:
        before = huge_kib()
        use_huge_pages()
        assert huge_kib() >= before + 6 * 1024  # of 8 MiB three pages at least are whole
        assert taken[:] == random.Random(1).randbytes(8 * MIB)


def test_only_private_memory_of_no_file_is_meant() -> None:
    is_memory = process._is_memory
    assert is_memory("7f0000000000-7f0000400000 rw-p 00000000 00:00 0 \n")
    assert is_memory("55d000000000-55d000400000 rw-p 00000000 00:00 0                          [heap]\n")
    assert not is_memory("7ffc00000000-7ffc00400000 rw-p 00000000 00:00 0                          [stack]\n")
    assert not is_memory(
        "7f0000000000-7f0000400000 rw-s 00000000 00:01 77                         /dev/zero (deleted)\n"
    )
    assert not is_memory(
        "7f0000000000-7f0000400000 r-xp 00000000 08:01 9                          /usr/lib/libc.so.6\n"
    )
    assert not is_memory("7f0000000000-7f0000400000 rw-p 00000000 08:01 9                          /a folder/lib.so\n")


def test_a_span_is_cut_to_whole_pages() -> None:
    assert process._span("1ff000-a00001 rw-p") == (0x200000, 0xA00000)
    begin, end = process._span("201000-3ff000 rw-p")
    assert begin >= end


@pytest.mark.parametrize(
    ("own", "limits"),
    [
        ("0::/", {"memory.max": 5000}),
        ("0::/slice/unit", {"slice/unit/memory.max": 5000, "slice/memory.max": 6000, "other/memory.max": 1}),
        ("0::/slice/unit", {"slice/unit/memory.max": "max", "slice/memory.max": 5000}),
        ("5:cpu,cpuacct:/\n4:memory:/docker/a:b", {"memory/memory.limit_in_bytes": 5000}),
    ],
)
def test_its_memory_is_the_least_that_a_group_around_it_allows(
    own: str, limits: dict[str, object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_into_groups(own, limits, tmp_path, monkeypatch)
    assert process.memory_bytes() == 5000


@pytest.mark.parametrize(
    ("own", "limits", "cores"),
    [
        ("0::/pod/it", {"pod/it/cpu.max": "max 100000"}, 64),
        ("0::/pod/it", {"pod/it/cpu.max": "800000 100000", "pod/cpu.max": "250000 100000"}, 2.5),
        ("5:cpu,cpuacct:/docker/a", {"cpu/cpu.cfs_quota_us": 100000, "cpu/cpu.cfs_period_us": 50000}, 2),
        ("0::/", {"cpu.max": ""}, 64),
        ("5:cpu:/", {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100000}, 64),
    ],
)
def test_its_cores_are_those_whose_time_it_gets(
    own: str, limits: dict[str, object], cores: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    put_into_groups(own, limits, tmp_path, monkeypatch)
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(64)), raising=False)
    assert process.cores() == cores


def put_into_groups(own: str, limits: dict[str, object], folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "_OWN_GROUPS", folder / "own")
    monkeypatch.setattr(process, "_GROUPS", folder)
    assert process.memory_bytes() > MIB and process.cores() >= 1, "where there are none"
    for name, text in {"own": own, **limits}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(f"{text}\n")


def test_a_machine_is_loaded_by_what_it_did_since_the_last_look(tmp_path: Path) -> None:
    load = process.MachineLoad(counters := tmp_path / "stat")
    assert not load.is_high()
    for ticks, is_high in (("0 0 0 9000 0", False), ("40 0 20 9040 0", True), ("60 40 20 9040 40", False)):
        counters.write_text(f"cpu  {ticks} 0 0 0 0 0\ncpu0 1 1 1 1 1\n")
        assert load.is_high() == is_high
