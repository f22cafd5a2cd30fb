"""Buckets as gateways know them: what one remembers never stands against what another has changed (INV-8)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from objstore.engine import buckets
from objstore.engine.buckets import CACHE_S
from objstore.engine.engine import Engine
from objstore.engine.peers import ToldBy
from objstore.model.errors import BucketNotEmpty, NoSuchBucket, NoSuchUpload, QuorumLost
from objstore.model.ids import BucketId, NodeId
from objstore.model.records import Value
from objstore.wire.messages import RegRead, RegReads, Request
from tests.sim.boards import SimBoards
from tests.sim.cluster import SimCluster
from tests.sim.loop import run
from tests.unit.repair.rig import body


async def made_anew(one: Engine, two: Engine) -> None:
    """`one` deletes the bucket that `two` remembers, makes it anew and writes keys, one of which was there."""
    await one.create_bucket("b")
    await two.put_object("b", "k", body(b"x"), 1, {})
    await two.delete_object("b", "k")
    await one.delete_bucket("b")
    await one.create_bucket("b")
    for key in ("k", "l"):
        await one.put_object("b", key, body(b"new"), 3, {})


@pytest.mark.parametrize("key", ["k", "l"])
def test_an_object_of_a_bucket_that_was_made_anew_elsewhere_is_found(key: str) -> None:
    """A gateway that looked only where the bucket used to be would say that an acknowledged object does not exist."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await made_anew(one, two)
            assert (await two.head_object("b", key)).size == 3

    run(main, 4)


def test_a_deletion_in_a_bucket_that_was_made_anew_elsewhere_deletes_there() -> None:
    """A gateway that deleted in the bucket that it remembers would say so, and the object would stay."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await made_anew(one, two)
            assert (await two.delete_object("b", "k")).version_id == "null"
            assert (await one.list_objects("b")).keys == ["l"]

    run(main, 4)


@pytest.mark.parametrize("size", [100, 100_000])
def test_a_write_to_a_bucket_that_was_made_anew_elsewhere_is_taken(size: int) -> None:
    """A gateway that wrote to the bucket that it remembers would say that there is none, for as long as it does."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await made_anew(one, two)
            await two.put_object("b", "m", body(bytes(size)), size, {})
            assert (await one.head_object("b", "m")).size == size

    run(main, 4)


@pytest.mark.parametrize("operation", ["put", "list", "abort"])
def test_an_upload_to_a_bucket_that_was_made_anew_elsewhere_is_found(operation: str) -> None:
    """That a gateway finds nothing where the bucket used to be proves nothing: a Complete would go on without the
    checksums of its parts."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await made_anew(one, two)
            upload = await one.create_upload("b", "m", {})
            match operation:
                case "put":
                    await two.put_part("b", "m", upload, 1, body(b"part"), 4)
                    assert [part.size for part in (await one.list_parts("b", "m", upload)).parts] == [4]
                case "list":
                    assert not (await two.list_parts("b", "m", upload)).parts
                case "abort":
                    await two.abort_upload("b", "m", upload)
                    assert not (await one.list_uploads("b")).uploads

    run(main, 4)


@pytest.mark.parametrize("what", ["objects", "versions", "uploads", "parts", "after a miss"])
def test_what_is_read_beside_the_look_at_a_bucket_is_of_the_one_that_has_the_name(what: str) -> None:
    """INV-37, whether the read in the one that is gone finds something or fails."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await made_anew(one, two)
            upload = await one.create_upload("b", "k", {})
            assert two.peek_bucket("b") not in (None, one.peek_bucket("b"))
            two._objects._to_miss = 1
            read = {
                "objects": lambda engine: engine.list_objects("b"),
                "versions": lambda engine: engine.list_versions("b"),
                "uploads": lambda engine: engine.list_uploads("b"),
                "parts": lambda engine: engine.list_parts("b", "k", upload),
                "after a miss": lambda engine: engine.head_object("b", "k"),
            }[what]
            assert await read(two) == await read(one)
            for key in ("k", "l"):
                await one.delete_object("b", key)
            await one.delete_bucket("b")
            with pytest.raises(NoSuchBucket):
                await read(two)

    run(main, 4)


def test_a_look_is_shared_by_those_who_asked_before_it_began_and_waits_for_no_other() -> None:
    """Who joined a read that was already running could be told of a bucket what was true before its own write, and
    would not see the mark of a deleter (INV-8)."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            engine, now, looks = sim.engines[0], asyncio.get_running_loop().time, []

            async def read(*_: object, **__: object) -> Value:
                looks.append(now())
                await asyncio.sleep(5.0)
                raise QuorumLost("nobody answers")

            async def ask(delay_s: float) -> None:
                await asyncio.sleep(delay_s)
                asked = now()
                found = await asyncio.gather(*[engine.get_bucket("b") for _ in range(3)], return_exceptions=True)
                assert {type(one) for one in found} == {QuorumLost} and now() - asked == pytest.approx(5.0)

            engine.registers.read = read  # type: ignore[method-assign]
            await asyncio.gather(*[ask(number * 0.7) for number in range(10)])
            assert len(looks) == 10
            for asked in [engine._buckets.ask("b") for _ in range(2)]:
                await asyncio.sleep(0.1)
                assert engine._buckets._looks and asked.cancel()
            await asyncio.sleep(0.1)
            assert not engine._buckets._looks, "it ends with the last who waits"

    run(main, 4)


def test_a_look_that_had_to_wait_serves_what_came_before_it_and_nothing_later() -> None:
    async def main() -> None:
        async with SimCluster(4, nodes=6, boards=None) as sim:
            engine, now = sim.engines[0], asyncio.get_running_loop().time
            await engine.create_bucket("b")
            began = now()
            await engine.get_bucket("b")
            assert engine._buckets.ask("b", began - 1e-6).done() and not engine._buckets.ask("b", began).done()

    run(main, 4)


def test_buckets_that_others_delete_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(buckets, "CACHED_MAX", 5)

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            for number in range(9):
                await one.create_bucket(f"b{number}")
                await two.delete_bucket(f"b{number}")
            assert len(one._buckets._cache) == 5

    run(main, 4)


def test_names_of_buckets_that_somebody_asked_for_are_not_kept() -> None:
    """Whoever does not even sign may ask for any name, again and again."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            buckets = sim.engines[0]._buckets
            for number in range(20):
                asked = (sim.engines[0].get_bucket(f"b{number}", fresh=False) for _ in range(3))
                found = await asyncio.gather(*asked, return_exceptions=True)
                assert all(isinstance(one, NoSuchBucket) for one in found)
            assert not buckets._waiting and not buckets._looks and not buckets._cache

    run(main, 4)


@pytest.mark.parametrize("boards", [None, SimBoards()])
def test_writes_do_not_read_a_bucket_again_that_another_gateway_has_made(
    boards: SimBoards | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each asks for it before and after its commit: as rounds of their own, these would be two thirds of its time."""

    async def main() -> None:
        async with SimCluster(4, nodes=6, boards=boards) as sim:
            one, two = sim.engines
            await one.create_bucket("b")
            await two.put_object("b", "first", body(b"x"), 1, {})
            sent: list[type] = []
            send = two.peers.send

            def noting(node: NodeId, request: Request, payload: bytes, told: ToldBy) -> None:
                sent.append(type(request))
                send(node, request, payload, told)

            monkeypatch.setattr(two.peers, "send", noting)
            for number in range(5):
                await two.put_object("b", f"k{number}", body(b"x"), 1, {})
            assert sent and RegRead not in sent and RegReads not in sent

    run(main, 4)


@pytest.mark.parametrize("through", [0, 1])
def test_a_late_answer_does_not_bring_back_what_was_configured_before(through: int) -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            one, now = sim.engines[0], asyncio.get_running_loop().time
            await sim.engines[1].create_bucket("b", config={"policy": b"allow"})
            read, delays = one.registers.read, [3.0]

            async def late(*what: Any, **how: Any) -> Value:
                delay_s = delays.pop() if delays else 0.0
                value = await read(*what, **how)
                await asyncio.sleep(delay_s)
                return value

            one.registers.read = late  # type: ignore[method-assign]
            first = asyncio.ensure_future(one.get_bucket("b", fresh=False))
            await asyncio.sleep(0.1)
            await sim.engines[through].configure_bucket("b", lambda state: replace(state, config={"policy": b"deny"}))
            end = now() + 6
            while now() < end:
                assert (await one.get_bucket("b", fresh=False)).config == {"policy": b"deny"}
                await asyncio.sleep(0.05)
            assert (await first).config == {"policy": b"allow"}

    run(main, 1)


def test_a_bucket_is_as_old_as_the_question_for_it() -> None:
    async def main() -> None:
        async with SimCluster(1, nodes=6) as sim:
            one, two = sim.engines
            await two.create_bucket("b")
            read = one.registers.read

            async def late(*what: Any, **how: Any) -> Value:
                value = await read(*what, **how)
                await two.configure_bucket("b", lambda state: replace(state, config={"policy": b"deny"}))
                await asyncio.sleep(CACHE_S)
                return value

            one.registers.read = late  # type: ignore[method-assign]
            assert (await one.get_bucket("b", fresh=False)).config == {}
            assert (await one.get_bucket("b", fresh=False)).config == {"policy": b"deny"}

    run(main, 1)


def test_a_complete_that_is_repeated_keeps_the_bucket_of_its_object() -> None:
    """INV-8: the first made the object behind a deleter's look and failed; another request ended the upload for it."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines
            await two.create_bucket("b")
            upload = await two.create_upload("b", "k", {})
            parts = [(1, (await two.put_part("b", "k", upload, 1, body(b"part"), 4)).etag)]
            look = one._buckets._holds_something

            async def overtaken(bucket: BucketId) -> bool:
                found = await look(bucket)
                with patch.object(two._buckets, "confirm", side_effect=QuorumLost("")), pytest.raises(QuorumLost):
                    await two.complete_upload("b", "k", upload, parts)
                with pytest.raises(NoSuchUpload):
                    await two.abort_upload("b", "k", upload)
                assert (await two.complete_upload("b", "k", upload, parts)).size == 4
                return found

            one._buckets._holds_something = overtaken  # type: ignore[method-assign]
            with pytest.raises(BucketNotEmpty):
                await one.delete_bucket("b")
            assert (await one.head_object("b", "k")).size == 4

    run(main, 4)


def test_a_write_that_finds_versions_in_a_bucket_that_is_gone_ends() -> None:
    """A refused write has left them. The bucket that has the name now is not versioned, however often it is asked."""

    async def main() -> None:
        async with SimCluster(4, nodes=6) as sim:
            one, two = sim.engines

            async def slow(delay_s: float) -> AsyncIterator[bytes]:
                await asyncio.sleep(delay_s)
                yield b"x"

            await one.create_bucket("b")
            early = asyncio.ensure_future(two.put_object("b", "k", slow(0.8), 1, {}))
            await asyncio.sleep(0.1)
            await one.configure_bucket("b", lambda state: replace(state, versioning="Enabled"))
            late = asyncio.ensure_future(one.put_object("b", "k", slow(0.4), 1, {}))
            await asyncio.sleep(0.1)
            await one.delete_bucket("b")
            await one.create_bucket("b")
            for write in (late, early):
                with pytest.raises(NoSuchBucket):
                    await asyncio.wait_for(write, 5.0)

    run(main, 4)
