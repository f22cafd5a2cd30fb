"""What lists have read outlasts writes, and is still what a majority holds (INV-40)."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import reduce
from operator import xor
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from objstore.engine import pages
from objstore.engine.known import Known
from objstore.engine.pages import agreed_pages
from objstore.engine.peers import Peers
from objstore.engine.probes import Probes
from objstore.engine.stragglers import ByWork
from objstore.model.ids import NodeId
from objstore.model.records import ListEntry, encode
from objstore.register import trail
from objstore.register.scan import FLAT, Rollup, after, digest_of, hash_of, is_witness
from objstore.register.trail import Trail
from objstore.wire.messages import Changes, Page, PageAsk, RegPaged, RegPages
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.engine.test_known import add, find, read
from tests.unit.engine.test_pages import ALL, VIEWS, WHAT
from tests.unit.repair.rig import body

NAMES = [folder + leaf for folder in (b"a", b"b/", b"c", b"d/") for leaf in (b"0", b"1", b"2", b"3")]
Held = Mapping[bytes, tuple[bytes, bytes]]  # name -> ballot, listing


class Replica:
    """Answers as a node does, with the trail of one."""

    def __init__(self) -> None:
        self.held: dict[bytes, tuple[bytes, bytes]] = {}
        self.queued: set[bytes] = set()
        self.trail = Trail()

    @property
    def digest(self) -> int:
        return reduce(xor, [hash_of(name, ballot) for name, (ballot, _) in self.held.items()], 0)

    def accept(self, name: bytes, ballot: bytes, listing: bytes) -> None:
        before = self.digest
        self.held[name] = ballot, listing
        self.trail.add(1, before, (self.digest, name, ballot, listing))

    def page(self, request: RegPages, ask: PageAsk) -> Page:
        now, changes = self.digest.to_bytes(8), None
        whole = b"" if self.queued else now
        if ask.since not in (b"", whole):
            rows = self.trail.between(1, int.from_bytes(ask.since), self.digest, b"")
            changes = None if rows is None else Changes(ask.since, now, rows, sorted(self.queued))
        if not ask.read:
            return Page(b"", whole=whole, changes=changes)
        rollup, names, witnessed = Rollup(request.delimiter, request.depth), [], {b""}
        for name in sorted(_within(self.held, ask.start, request.end)):
            if not (common := rollup.prefix_of(name)) or common not in witnessed:
                names.append(name)
            if is_witness(self.held[name][1]):
                witnessed.add(common)
        more, names = len(names) > ask.limit, names[: ask.limit]
        digest = digest_of(names, [self.held[name][0] for name in names], more)
        return Page(digest, names, [self.held[name][1] for name in names], more, whole, changes)


class Replicas:
    def __init__(self, chance: Random) -> None:
        self.topology = SimpleNamespace(code=SimpleNamespace(m=2), meta_view=VIEWS.__getitem__)
        self.probes = Probes(print, tuple, ByWork())
        self.of = {node: Replica() for node in ALL}
        self._chance = chance

    def is_up(self, node: NodeId) -> bool:
        return True

    async def call(self, node: NodeId, request: RegPages) -> tuple[RegPaged, bytes]:
        reply = RegPaged([self.of[node].page(request, ask) for ask in request.asks])
        await asyncio.sleep(self._chance.random() / 100)
        return reply, b""


def _within(held: Held, start: bytes, until: bytes) -> Held:
    return {name: row for name, row in held.items() if start <= name and (not until or name < until)}


def _shown(rows: Mapping[bytes, bytes], rollup: Rollup) -> Mapping[bytes, bytes]:
    found = {name: listing for name, listing in rows.items() if listing and not rollup.prefix_of(name)}
    return found | {common: b"" for name in rows if (common := rollup.prefix_of(name)) and is_witness(rows[name])}


@pytest.mark.parametrize("rollup", [FLAT, Rollup(b"/")], ids=["flat", "delimiter"])
@pytest.mark.parametrize("seed", range(12))
def test_a_page_is_what_a_majority_holds(seed: int, rollup: Rollup, monkeypatch: pytest.MonkeyPatch) -> None:
    """Writes miss some replicas, or reach a minority alone; trails are short or lost; lists race for one memory."""
    monkeypatch.setattr(trail, "LINKS", 3 + seed)
    monkeypatch.setattr("objstore.engine.known.UNTRIED", 0)
    chance, memory = Random(seed), Known()
    replicas, chosen = Replicas(chance), dict[bytes, tuple[bytes, bytes]]()

    def write(time: int) -> None:
        name, entry = chance.choice(NAMES), ListEntry(time, "", 0, hidden=chance.random() < 0.2)
        row = time.to_bytes(16), b"" if chance.random() < 0.3 else encode(entry)
        takers = chance.sample(ALL, chance.choice((5, 5, 5, 5, 5, 5, 4, 3, 1)))
        if len(takers) >= 3:
            chosen[name] = row
        for node in takers:
            replicas.of[node].accept(name, *row)

    def heal(time: int) -> None:
        for name in NAMES:
            if len({one.held.get(name) for one in replicas.of.values()}) > 1:
                chosen[name] = time.to_bytes(16), chosen.get(name, (b"", b""))[1]
                for one in replicas.of.values():
                    one.accept(name, *chosen[name])

    async def check() -> bool:
        """Whether changes were laid over its page."""
        start, end = chance.choice((b"", b"", b"a2", b"b/2", b"c1")), chance.choice((b"", b"", b"c2"))
        what = WHAT._replace(limit=chance.choice((3, 6, 30)), end=end, rollup=rollup)
        page = (await agreed_pages(cast(Peers, replicas), what, {1: start}, 1e9, memory)).get(1)
        if page is not None:
            right = {name: listing for name, (_, listing) in _within(chosen, start, after(page) or end).items()}
            assert page.names == sorted(set(page.names))
            assert _shown(dict(zip(page.names, page.listings, strict=True)), rollup) == _shown(right, rollup)
        return page is not None and not page.digest

    async def main() -> int:
        laid_over = 0
        for time in range(1, 600, 5):
            for later in range(chance.choice((0, 1, 1, 3))):
                write(time + later)
            if chance.random() < 0.5:
                heal(time + 4)
            if chance.random() < 0.05:
                replicas.of[chance.choice(ALL)].trail = Trail()
            laid_over += sum(await asyncio.gather(*[check() for _ in range(chance.choice((1, 3)))]))
        return laid_over

    assert run(main, seed)[0] > 3


def test_nobody_vouches_for_a_name_of_which_more_is_on_its_way_to_his_disk() -> None:
    async def main() -> None:
        replicas, memory = Replicas(Random(1)), Known()

        async def is_known(queued: bytes) -> bool:
            for one in replicas.of.values():
                one.queued = {queued} - {b""}
            page = (await agreed_pages(cast(Peers, replicas), WHAT._replace(end=b"m"), {1: b"c"}, 1e9, memory))[1]
            return page.digest == page.whole

        for one in replicas.of.values():
            one.accept(b"k", bytes(16), encode(ListEntry(1, "", 0)))
        found = [await is_known(queued) for queued in (b"", b"", b"b", b"m", b"c", b"k", b"")]
        assert found == [False, False, True, True, False, False, True]

    run(main, 1)


@pytest.mark.parametrize("trouble", ["writes behind a witness", "a queue"])
def test_what_is_known_costs_few_lists_a_second_round(trouble: str, monkeypatch: pytest.MonkeyPatch) -> None:
    replicas, memory, asked, rounds = Replicas(Random(1)), Known(), pages._asked, list[object]()
    what, shown = WHAT._replace(rollup=Rollup(b"/")), encode(ListEntry(1, "", 0))

    def accept(name: bytes, time: int, listing: bytes = shown) -> None:
        for one in replicas.of.values():
            one.accept(name, time.to_bytes(16), listing)

    async def counted(*arguments: Any) -> object:
        rounds.append(arguments)
        return await asked(*arguments)

    async def main() -> None:
        for name in (b"q/00", b"z"):
            accept(name, 0)
        for time in range(1, 31):
            accept(b"q/%02d" % time, time)
            if trouble == "a queue":
                accept(b"q/%02d" % (time - 1), time, b"")
            for one in replicas.of.values():
                one.queued = {b"q/99"} if trouble == "writes behind a witness" and time > 5 else set()
            await agreed_pages(cast(Peers, replicas), what, {1: b""}, 1e9, memory)

    monkeypatch.setattr(pages, "_asked", counted)
    if trouble == "writes behind a witness":
        monkeypatch.setattr("objstore.engine.known.UNTRIED", 0)
    run(main, 1)
    assert len(rounds) <= 31


def test_what_a_replica_cannot_follow_is_forgotten_though_others_can() -> None:
    """Else each list would lose a round by it until that replica is repaired."""

    async def main() -> None:
        replicas, memory, shown = Replicas(Random(1)), Known(), encode(ListEntry(1, "", 0))
        peers = cast(Peers, replicas)
        for one in replicas.of.values():
            one.accept(b"a", bytes(16), shown)
        for _ in range(2):
            await agreed_pages(peers, WHAT, {1: b""}, 1e9, memory)
        known = pages._recalled(memory, WHAT, {1: b""})
        for one in replicas.of.values():
            one.accept(b"b", bytes(16), shown)
        replicas.of[ALL[0]].trail = Trail()
        replicas.is_up = ALL[:3].__contains__  # type: ignore[method-assign, assignment]
        assert known and not (await pages._asked(peers, WHAT, {1: b""}, known, memory, 1e9)).agreed
        assert not memory.wholes(WHAT.bucket, WHAT.space, [1], FLAT)

    run(main, 1)


def test_memory_follows_only_from_where_it_is_and_keeps_no_tombstones() -> None:
    known, where = Known(), (WHAT.bucket, WHAT.space, 1)
    for _ in range(2):
        add(known, b"", b"", read(b"", b"", 3))
    before = known._bytes
    known.follow(*where, Changes(b"other", b"x", [(b"01", b"", b"wrong")], []), FLAT)
    known.follow(
        *where, Changes(b"w", b"v", [(b"02", b"", b""), (b"03", b"", b"of 03"), (b"09", b"", b"far")], []), FLAT
    )
    late = read(b"", b"", 3)
    known.add(*where[:2], b"", {1: b""}, {1: late}, {1: b"w"})
    assert find(known, b"") == Page(b"v", [b"00", b"03", b"04"], [b"of 00", b"of 03", b"of 04"], True, b"v")
    assert known._bytes == before


@pytest.mark.parametrize("delimiter", ["", "/"])
def test_beside_writes_a_list_takes_one_round_and_no_rows(delimiter: str, monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[PageAsk] = []

    def counted(*fields: Any) -> RegPages:
        request = RegPages(*fields)
        asked.extend(request.asks)
        return request

    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            lister, writer = sim.engines[:2]
            bucket = await writer.create_bucket("b")
            keys: dict[str, int] = {}
            for step in range(20):
                for key in (f"k{step % 7}", f"n{step}", f"dir/{step:02}"):
                    keys[key] = step
                    await writer.put_object("b", key, body(bytes(step)), step, {})
                if keys.pop(f"n{step - 3}", None) is not None:
                    await writer.delete_object("b", f"n{step - 3}")
                await asyncio.sleep(0.1)
                asked.clear()
                page = await lister.list_objects("b", delimiter=delimiter)
                sizes = {key: entry.size for key, entry in zip(page.keys, page.entries, strict=True)}
                assert sizes == {key: size for key, size in keys.items() if not delimiter or "/" not in key}
                assert page.prefixes == ["dir/"] * bool(delimiter)
                if step >= 2:
                    assert len(asked) == 3 * len(lister.peers.topology.partitions_of(bucket.id))
                    assert not any(ask.read for ask in asked)

    monkeypatch.setattr(pages, "RegPages", counted)
    run(main, 1)
