"""Who walks through a bucket finds the next pages read already, and never anything that is not so any more."""

from __future__ import annotations

import asyncio
import random
from typing import Any

import pytest

from objstore.engine import pages
from objstore.engine.known import Known, Sequel
from objstore.model.records import Space
from objstore.wire.messages import RegPages
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.sim.seeds import first_of
from tests.unit.engine.test_known import BUCKET, NAMES, add, find, read
from tests.unit.repair.rig import body


def having_read(count: int) -> Known:
    known = Known()
    for _ in range(2):
        add(known, b"", b"", read(b"", b"", count))
    return known


def sequel(known: Known, start: bytes, end: bytes = b"") -> Sequel | None:
    return known.sequel(BUCKET, Space.OBJECT, 1, start, end, 3)


def test_as_much_is_read_ahead_as_lies_behind_and_only_once() -> None:
    known = having_read(10)
    assert sequel(known, NAMES[5]) is None, "that is no walk yet"
    assert sequel(known, NAMES[20]) is None, "nor is a jump"
    assert sequel(known, NAMES[7], end=NAMES[9]) is None, "all is known up to its end"
    wanted = sequel(known, NAMES[7])
    assert wanted is not None and (wanted.start, wanted.limit) == (NAMES[9] + b"\x00", 7)
    assert sequel(known, NAMES[8]) is None
    known.add_sequel(wanted, read(wanted.start, b"", wanted.limit))
    page = find(known, NAMES[7], limit=20)
    assert page is not None and page.names == NAMES[7:17] and page.more
    assert sequel(known, NAMES[7]) is None and sequel(known, NAMES[10]) is not None


@pytest.mark.parametrize(("end", "read_to"), [(b"", 13), (NAMES[15], 13), (NAMES[12], 12)])
def test_what_is_known_further_on_is_not_read_again(end: bytes, read_to: int) -> None:
    known = having_read(10)
    add(known, NAMES[13], b"", read(NAMES[13], b"", 5))
    wanted = sequel(known, NAMES[7], end)
    assert wanted is not None and wanted.end == NAMES[read_to]
    known.add_sequel(wanted, read(wanted.start, wanted.end, wanted.limit))
    page = find(known, NAMES[7], limit=20)
    assert page is not None and page.names == NAMES[7 : 18 if read_to == 13 else 12] and page.more


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_scattered_lists_and_what_is_read_between_them_fit_together(
    delimiter: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.engine.listing.PAGE_MIN", 2)

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            lister, writer = sim.engines[:2]
            await writer.create_bucket("b")
            keys = [f"{at // 20:02d}{'---/'[at // 20 % 4]}{at:03d}" for at in range(600)]
            for first in range(0, len(keys), 50):
                await asyncio.gather(*[writer.put_object("b", key, body(b""), 0, {}) for key in keys[first:][:50]])
            await asyncio.sleep(1)
            for after in random.Random(1).choices(keys, k=150):
                page = await lister.list_objects("b", after=after, delimiter=delimiter, limit=8)
                wanted = {key[:3] if key[2] == delimiter else key for key in keys if key > after}
                assert sorted(page.keys + page.prefixes) == sorted(wanted)[:8]
                await asyncio.sleep(0.02)

    run(main, 1)


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_a_list_reads_only_up_to_where_another_began(is_forgotten: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """And goes on there, also if that has left the memory meanwhile."""
    told, read_names = pages._told, set[bytes]()

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards()) as sim:
            lister, writer = sim.engines[:2]
            await writer.create_bucket("b")
            keys = [f"{at:02d}" for at in range(60)]
            await asyncio.gather(*[writer.put_object("b", key, body(b""), 0, {}) for key in keys])
            await writer.delete_object("b", keys.pop(29))
            for _ in range(20):
                await asyncio.sleep(0.1)
                await lister.list_objects("b", after="29")

            async def noted(*arguments: Any) -> object:
                found, late = await told(*arguments)
                read_names.update(*[page.names for page in found.values()])
                if is_forgotten:
                    monkeypatch.setattr(Known, "find", lambda *_: None)
                return found, late

            monkeypatch.setattr(pages, "_told", noted)
            assert (await lister.list_objects("b")).keys == keys
            assert max(read_names) == b"29"

    run(main, 1)


@pytest.mark.parametrize("whole", [b"", b"other"])
def test_a_page_of_a_replica_that_holds_something_else_is_left(whole: bytes) -> None:
    known = having_read(10)
    wanted = sequel(known, NAMES[7])
    assert wanted is not None
    known.add_sequel(wanted, read(wanted.start, b"", wanted.limit, whole))
    assert find(known, NAMES[12]) is None and find(known, NAMES[0]) is not None
    assert sequel(known, NAMES[8]) is None


@pytest.mark.parametrize("has_boards", first_of(1, [False, True]))
@pytest.mark.parametrize("delimiter", ["", "/"])
def test_a_walk_waits_for_no_rows_and_shows_what_is_written_ahead_of_it(
    has_boards: bool, delimiter: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("objstore.engine.listing.PAGE_MIN", 4)
    waited_for: list[int] = []

    def counted(*fields: object) -> RegPages:
        request = RegPages(*fields)  # type: ignore[arg-type]
        waited_for.extend([ask.partition for ask in request.asks if ask.tell])
        return request

    monkeypatch.setattr(pages, "RegPages", counted)

    async def main() -> None:
        async with SimCluster(1, nodes=6, boards=SimBoards() if has_boards else None) as sim:
            lister, writer = sim.engines[:2]
            await writer.create_bucket("b")
            keys = [f"{number:04d}" + "/x" * (number % 7 == 0) for number in range(800)]
            for first in range(0, len(keys), 50):
                await asyncio.gather(*[writer.put_object("b", key, body(b""), 0, {}) for key in keys[first:][:50]])
            await asyncio.sleep(1)
            shown: list[str] = []

            async def walk(until: str) -> None:
                while not shown or shown[-1] < until:
                    page = await lister.list_objects("b", after=max(["", *shown]), delimiter=delimiter, limit=20)
                    assert page.keys
                    shown.extend(sorted(page.keys + page.prefixes))
                    await asyncio.sleep(0.1)

            await walk("0299")
            waited_for.clear()
            await walk("0599")
            assert not waited_for
            keys[631] = "0632+"
            await writer.delete_object("b", "0631")
            await writer.put_object("b", "0632+", body(b""), 0, {})
            await walk("0799")
            assert shown == sorted([key.removesuffix("x") if delimiter else key for key in keys])

    run(main, 1)
