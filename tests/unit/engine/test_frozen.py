"""Frozen bytes stay what they are for as long as anybody has them, and hold nothing afterwards."""

from __future__ import annotations

import asyncio
import os
import random
import resource
import socket

import pytest

from objstore.engine.cache import BlobCache, cut
from objstore.engine.frozen import BYTES_MIN, freeze, frozen_of
from objstore.model.ids import BlobId

DATA = random.Random(1).randbytes(BYTES_MIN + 1)
PIECES = [DATA[:5], DATA[5:]]


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


def test_the_cache_gives_what_is_large_frozen_and_a_short_range_of_it_as_any_other_bytes() -> None:
    cache, batch = BlobCache(2 * BYTES_MIN), (BlobId(bytes(16)), 0, 0)
    for _ in range(2):
        asyncio.run(cache.add(batch, PIECES, 0))
    held = cache.find(batch, 0) or ()
    (whole,), (part,) = cut(held, 0, len(DATA)), cut(held, 1, 99)
    assert whole == DATA and frozen_of(whole) is not None
    assert part == DATA[1:100] and frozen_of(part) is None


def test_what_a_socket_has_taken_outlives_it() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        before = descriptors()
        ours.setblocking(False)
        frozen = frozen_of(freeze(PIECES)[0])
        assert frozen is not None
        taken = frozen.send(ours.fileno(), memoryview(frozen)[3:])
        with pytest.raises(PermissionError):
            os.pwrite(frozen.descriptor, b"other", 3)
        del frozen
        assert descriptors() <= before
        freeze([bytes(len(DATA))])
        assert taken and theirs.recv(taken, socket.MSG_WAITALL) == DATA[3 : 3 + taken]


@pytest.mark.parametrize("scarce", ["descriptors", "memory"])
def test_they_are_copied_when_something_is_scarce(scarce: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if scarce == "descriptors":
        monkeypatch.setattr(resource, "getrlimit", lambda _: (8, 8))
    else:
        monkeypatch.setattr(os, "writev", lambda descriptor, pieces: os.write(descriptor, pieces[0]))
    before = descriptors()
    assert freeze(PIECES) == [DATA]
    assert descriptors() <= before
