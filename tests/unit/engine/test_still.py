"""Of a bucket that holds still (INV-32), and of what is absent (INV-34), few nodes are asked or none; what others write
shows all the same."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from objstore.engine import pages
from objstore.engine.batching import ReadBatches
from objstore.engine.known import Known
from objstore.engine.listed import Listed
from objstore.engine.moving import object_key
from objstore.engine.pages import HEDGE_S
from objstore.engine.peers import Peers
from objstore.engine.still import BOARDS_S, CREDIT_MAX, EARLY, PAUSE_S, Poll, Still
from objstore.engine.types import Deleted, WriteCondition
from objstore.engine.vouching import TRUSTED_S
from objstore.model.clock import Ballot
from objstore.model.errors import NoSuchKey
from objstore.model.records import ListEntry, Space, encode
from objstore.wire.messages import RegAccept, RegPaged, RegPages, RegReads
from tests.sim.boards import SimBoards
from tests.sim.network import SimTransport
from tests.unit.engine.lister import KEYS, Lister, Script
from tests.unit.repair.rig import body


def test_each_write_of_another_gateway_is_in_the_next_list(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await lister.put("new")
        assert await lister.look() == ([*KEYS, "new"], True)
        await lister.settle()
        await lister.sim.engines[1].delete_object("b", KEYS[0])
        assert await lister.look() == ([*KEYS[1:], "new"], True)

    play(script)


def test_after_a_write_nodes_are_polled_at_once_for_as_long_as_that_pays(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        for _ in range(EARLY):
            await lister.look()
        for number in range(3):
            await lister.put(f"new{number}")
            await asyncio.sleep(0.01)
            asked = []
            for _ in range(EARLY + 2):
                asked.append((await lister.look())[1])
                await asyncio.sleep(0.002)
            assert asked[0] and not any(asked[2:])
        ask, polls, began = Still._ask, [], asyncio.get_running_loop().time()
        monkeypatch.setattr(Still, "_ask", lambda *what: polls.append(what[2]) or ask(*what))
        for _ in range(60):
            await lister.put("hot")
            assert (await lister.look())[0][0] == "hot"
        due = (asyncio.get_running_loop().time() - began) / PAUSE_S + 1
        assert polls.count(Space.OBJECT) <= due + CREDIT_MAX // EARLY

    play(script)


def test_writes_to_another_bucket_cost_no_question(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await lister.sim.engines[1].create_bucket("other")
        await lister.put("first", "other")
        await lister.settle()
        await lister.put("second", "other")
        assert await lister.look() == (KEYS, False)

    play(script)


def test_a_folder_holds_still_while_others_are_written(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        look, inside = partial(lister.look, "a/b/k"), [f"a/b/{key}" for key in KEYS]
        for key in inside:
            await lister.put(key)
        await lister.settle(look)
        for key in ("a/b", "a/b0", "a/c/k", "k"):
            await lister.put(key)
        assert await look() == (inside, False)
        assert [await lister.listed(prefix="a/b/") for _ in range(3)][-1] == (inside, True)
        lister.asked.clear()
        assert (await lister.engine.list_objects("b", prefix="a/b/", delimiter="1")).prefixes == ["a/b/k01", "a/b/k1"]
        partitions = [ask.partition for one in lister.asked if isinstance(one, RegPages) for ask in one.asks]
        assert len(partitions) == len(set(partitions)) > 1, "one replica tells what is not known"
        await lister.put("a/b/k/deep/er")
        assert await look() == (["a/b/k/deep/er", *inside], True)
        assert await lister.listed(prefix="a/b/") == (["a/b/k/deep/er", *inside], False)

    play(script)


def test_buckets_are_listed_without_a_question_until_another_gateway_makes_or_deletes_one(
    play: Callable[[Script], None],
) -> None:
    async def script(lister: Lister) -> None:
        async def look() -> tuple[list[str], bool]:
            lister.asked.clear()
            return [one.name for one in await lister.engine.bucket_entries()], bool(lister.asked)

        other = lister.sim.engines[1]
        for change, names in ((other.create_bucket, ["b", "c"]), (other.delete_bucket, ["b"])):
            await lister.settle(look)
            await change("c")
            assert await look() == (names, True)

    play(script)


def test_nodes_are_asked_again_after_a_while(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        await asyncio.sleep(TRUSTED_S)
        assert await lister.look() == (KEYS, True)

    play(script)


def test_a_poll_that_lacks_boards_is_tried_again_soon_but_only_once(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        still, tries = Still(lister.engine.peers, boards := SimBoards(), lister.engine.registers._choosing.best), []
        monkeypatch.setattr(boards, "look_for", tries.append)
        bucket = await lister.engine.get_bucket("b")
        for _ in range(20):
            still.of_bucket(bucket.id, Space.OBJECT)
            await asyncio.sleep(BOARDS_S)
        assert len(tries) == 2

    play(script)


@pytest.mark.parametrize("event", ["fence", "end", "next life"])
def test_boards_do_not_vouch_after(event: str, play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        sim = lister.sim
        assert sim.boards is not None
        for machine in sim.machines:
            assert machine.service is not None
            if event == "fence":
                machine.service._registers.changed.forget()
            elif event == "end":
                sim.boards.end(machine.name)
            else:
                sim.boards.offer(machine.name, machine.service.id)
        assert await lister.look() == (KEYS, True)

    play(script)


def test_what_is_not_known_is_asked_of_one_replica(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        assert (await lister.engine.list_objects("b", delimiter="1")).prefixes == ["k01", "k1"]
        partitions = [ask.partition for one in lister.asked if isinstance(one, RegPages) for ask in one.asks]
        bucket = await lister.engine.get_bucket("b")
        assert sorted(partitions) == list(lister.engine.peers.topology.partitions_of(bucket.id))
        assert [await lister.read(KEYS[0]) for _ in range(2)] == [(b"x", 1), (b"x", 0)]
        for key in KEYS[:2]:
            await lister.put(key, data=b"new")
            data, asked = await lister.read(key)
            assert data == b"new" and asked > 1

    play(script)


def test_many_are_read_of_one_replica_and_what_came_without_data_is_not_kept(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        bucket = await lister.engine.get_bucket("b")
        keys = [object_key(bucket.id, key.encode()) for key in KEYS]
        lister.asked.clear()
        assert all(value.state for value in await lister.engine.registers.read_all(keys))
        assert sum(len(one.reads) for one in lister.asked if isinstance(one, RegReads)) == len(KEYS)
        assert await lister.read(KEYS[0]) == (b"x", 1)

    play(script)


def test_one_replica_does_not_speak_for_what_it_alone_has_accepted_since(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        read, writes = ReadBatches.read, []

        async def late(batches: ReadBatches, target: Any, nodes: Any, *, with_data: bool) -> Any:
            if len(nodes) == 1:
                others = [one.name for one in lister.sim.machines if one.service and one.service.id not in nodes]
                lister.sim.network.blocked = {("gateway2", name) for name in others}
                writes.append(asyncio.create_task(lister.put(KEYS[0], data=b"not chosen")))
                await asyncio.sleep(0.1)
            return await read(batches, target, nodes, with_data=with_data)

        await lister.put("other")  # the writer knows the bucket without a question
        monkeypatch.setattr(ReadBatches, "read", late)
        _, asked = await lister.read(KEYS[0])
        assert writes and asked > 1
        writes[0].cancel()

    play(script)


def test_nor_does_it_in_a_page(play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(lister: Lister) -> None:
        told, alone = pages._told, list[bytes]()

        async def late(peers: Peers, what: Any, starts: Any, since: Any, poll: Poll) -> Any:
            key, ballot = object_key(what.bucket, b"alone"), Ballot(1 << 62, 1).pack()
            at = peers.topology.partition_of_register(key)
            accept = RegAccept(
                at, peers.topology.meta_view(at).tag, key.pack(), ballot, encode(ListEntry(1, "", 1)), b"s"
            )
            await peers.call(poll.alike[at].teller, accept)
            found, slow = await told(peers, what, starts, since, poll)
            alone.extend(found[at].names[:1])
            return found, slow

        bucket, registers = await lister.engine.get_bucket("b"), lister.engine.registers
        what = pages.Range(bucket.id, Space.OBJECT, b"", 50)
        starts = dict.fromkeys(lister.engine.peers.topology.partitions_of(bucket.id), b"")
        monkeypatch.setattr(pages, "_told", late)
        found = await pages._by_poll(lister.engine.peers, what, starts, {}, Known(), registers.still)
        assert alone == [b"alone"] and len(found) == len(starts) - 1

    play(script)


def test_a_list_that_comes_again_is_kept_until_the_bucket_changes(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        assert [await lister.listed() for _ in range(3)] == [(KEYS, False), (KEYS, False), (KEYS, True)]
        await lister.settle()
        assert await lister.listed() == (KEYS, True)
        await lister.put("new")
        assert await lister.listed() == ([*KEYS, "new"], False)
        await lister.settle()
        assert await lister.listed() == ([*KEYS, "new"], False)

    play(script)


def test_no_list_is_kept_that_met_a_change_nor_more_than_there_is_room_for(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(lister: Lister) -> None:
        listed = Listed(lister.engine._buckets, lister.engine.registers.still)
        lister.engine.listed = listed.get
        await lister.listed()
        await lister.listed(partial(lister.put, "new"))
        assert not listed._kept, "the bucket has those digests again when that key is deleted and forgotten"
        await lister.settle()
        for number in range(400):
            await listed.get("b", "", number // 2, partial(asyncio.sleep, 0, bytes(10_000)))
        assert 0 < len(listed._kept) < 10

    monkeypatch.setattr("objstore.engine.listed.BYTES_MAX", 100_000)
    play(script)


def test_what_is_absent_from_a_bucket_says_nothing_of_the_next_with_its_name(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        other = lister.sim.engines[1]
        for key in KEYS:
            await other.delete_object("b", key)
        await lister.settle()
        await lister.read("new")
        await asyncio.sleep(0.15)
        assert [await lister.listed() for _ in range(3)][-1] == ([], True)
        watched = lister.engine.watch("b", "new")
        assert watched is not None and lister.engine.is_unchanged(watched[1])
        await other.delete_bucket("b")
        await other.create_bucket("b")
        await lister.put("new")
        came_at = lister.engine.registers._clock.monotonic()
        assert lister.engine.watch("b", "new", None, came_at) is None
        assert not lister.engine.is_unchanged(watched[1], came_at)
        assert await lister.listed() == (["new"], False)

    play(script)


def test_nobody_is_asked_for_keys_and_folders_that_never_were(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        engine = lister.engine
        await engine.list_objects("b", prefix="other/")
        await asyncio.sleep(0.15)  # boards count once their nodes have answered
        assert await lister.read("dir/new") == (None, 0)
        assert await engine.delete_object("b", "dir/new") == Deleted()
        assert await engine.purge_versions("b", "dir/new", ["0" * 32]) == {"0" * 32: Deleted()}
        with pytest.raises(NoSuchKey):
            await engine.delete_object("b", "dir/new", condition=WriteCondition(if_match="*"))
        assert not (await engine.list_objects("b", prefix="dir/")).keys and not lister.asked
        await lister.put("dir/new")
        assert (await lister.read("dir/new"))[0] == b"x"
        assert (await engine.list_objects("b", prefix="dir/")).keys == ["dir/new"]
        await engine.configure_bucket("b", lambda bucket: replace(bucket, versioning="Enabled"))
        assert (await engine.delete_object("b", "never")).marker

    play(script)


def test_the_parts_of_an_upload_are_looked_for_in_one_partition(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        upload = await lister.engine.create_upload("b", "key", {})
        for number in (1, 2, 10_000):
            await lister.sim.engines[1].put_part("b", "key", upload, number, body(b"x"), 1)
        assert len((await lister.engine.list_parts("b", "key", upload)).parts) == 3
        assert len({ask.partition for one in lister.asked if isinstance(one, RegPages) for ask in one.asks}) == 1

    play(script)


@pytest.mark.parametrize("polls", [True, False])
def test_where_all_are_slow_to_read_rows_no_page_is_asked_for_twice(
    play: Callable[[Script], None], monkeypatch: pytest.MonkeyPatch, polls: bool
) -> None:
    monkeypatch.setattr("objstore.engine.still.TOLD_BY_ONE", 2)  # more than m tell, however few partitions there are

    async def script(lister: Lister) -> None:
        if not polls:
            monkeypatch.setattr(lister.engine.registers, "still", None)
        call = SimTransport.call

        async def slow(transport: SimTransport, address: str, *rest: Any, **named: Any) -> Any:
            answer = await call(transport, address, *rest, **named)
            if isinstance(answer[0], RegPaged):
                await asyncio.sleep(3 * HEDGE_S + 0.02 * int(address.partition(":")[0][-1]))
            return answer

        monkeypatch.setattr(SimTransport, "call", slow)
        lister.asked.clear()
        assert (await lister.engine.list_objects("b", delimiter="-")).keys == KEYS
        told = [ask.partition for one in lister.asked if isinstance(one, RegPages) for ask in one.asks if ask.tell]
        assert len(told) == len(set(told)) > 1

    play(script)


def test_who_is_slow_to_read_rows_tells_no_more_pages(play: Callable[[Script], None]) -> None:
    async def script(lister: Lister) -> None:
        still, loop = lister.engine.registers.still, lister.sim.loop
        assert still is not None
        poll = still.of_bucket((await lister.engine.get_bucket("b")).id, Space.OBJECT)
        assert poll is not None
        teller = next(iter(poll.alike.values())).teller
        loop.slow_jobs[lister.engine.peers.topology.node(teller).name] = 2.0
        took = []
        for number in range(20):
            began = loop.time()
            assert (await lister.engine.list_objects("b", delimiter=f"-{number}")).keys == KEYS
            took.append(loop.time() - began)
            await asyncio.sleep(0.1)
        assert max(took[10:]) < HEDGE_S < max(took) < 3 * HEDGE_S

    play(script)
