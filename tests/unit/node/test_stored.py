"""Checking what is stored reads the medium, and leaves in the page cache what was there before, and nothing else."""

from __future__ import annotations

import pytest

from objstore.node.stored import AS_IT_IS, How, find_damage
from objstore.node.volumes import Extent
from tests.sim.disk import SimDisk, SimFile


class _Cached(SimFile):
    in_memory = True

    def is_cached(self, length: int, offset: int) -> bool:
        return self.in_memory


@pytest.mark.parametrize(
    ("is_cached", "how", "from_medium"), [(True, AS_IT_IS, 0), (False, AS_IT_IS, 100), (True, How(fresh=True), 100)]
)
def test_the_cache_is_read_only_for_what_clients_get_from_it(is_cached: bool, how: How, from_medium: int) -> None:
    disk = SimDisk()
    file = _Cached(disk, disk.open("f", create=True)._inode)
    file.in_memory = is_cached
    file.pwrite(b"x" * 8192, 0)
    assert find_damage(file, Extent(1, 0, 8000), 100, bytes(21), "c", how)  # it is no envelope
    assert disk.uncached == from_medium
