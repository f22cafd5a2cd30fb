"""Events whose target fails or refuses them, or whose register cannot be read: they wait, and hold up no others."""

from __future__ import annotations

import asyncio
import hashlib
from typing import Any

import pytest
from aiohttp import web

from objstore.model import limits
from objstore.model.errors import QuorumLost
from objstore.model.notification import Rule, Waiting
from objstore.model.records import RegisterKey
from objstore.notify.outbox import deliver
from objstore.notify.sender import Sender, Target
from objstore.notify.sweeper import Sweeper
from tests.s3.webhook import Webhook
from tests.unit.notify.test_delivery import ALL, Clock, Store, play


def test_the_backlog_of_a_dead_target_holds_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PER_ROUND", "LOOKED_PER_ROUND"):
        monkeypatch.setattr(f"objstore.notify.sweeper.{name}", 4)

    async def script(store: Store) -> None:
        await store.begin(courier=False)
        pending = {store.register(f"k{n}").pack(): (Waiting("dead", 1, store.clock.wall_ms()),) for n in range(99)}
        sweeper = Sweeper(store.engine.registers, store.sender, pending, grace_s=60)
        await sweeper.sweep(lambda: True)
        await store.put("new")
        pending |= await store.pending("new")
        for messages in (0, 1):
            await sweeper.sweep(lambda: True)
            assert len(store.hook.messages) == messages
            store.clock.ahead_s += 61

    play(script)


def test_a_target_that_fails_is_left_alone_then_tried_once_and_all_is_told_in_the_end() -> None:
    async def script(store: Store) -> None:
        await store.begin(courier=False)
        keys = [f"k{number}" for number in range(20)]
        for key in keys:
            await store.put(key)
        store.hook.status = 500
        sweeper = Sweeper(store.engine.registers, store.sender, await store.pending(*keys), grace_s=0)
        await sweeper.sweep(lambda: True)
        after_first = len(store.hook.messages)
        await sweeper.sweep(lambda: True)
        assert len(store.hook.messages) == after_first, "it is left alone"
        report = next(one for one in sweeper.report if one.name == "hook")
        assert (report.pending, report.delivered, report.reason) == (20, 0, "it answered 500")
        assert report.failing_since_ms and report.oldest_ms
        store.clock.ahead_s += 2
        await sweeper.sweep(lambda: True)
        assert len(store.hook.messages) == after_first + 1, "one tries it"
        store.hook.status = 200
        store.clock.ahead_s += 10
        await sweeper.sweep(lambda: True)
        await sweeper.sweep(lambda: True)
        assert len(store.hook.records) == 20
        assert store.sender.health["hook"].failing_since_ms == 0
        assert not any([await store.events(key) for key in keys])

    play(script)


def test_one_failing_target_holds_up_no_other_and_only_its_deliveries_stay() -> None:
    async def script(store: Store) -> None:
        await store.begin(Rule("r1", "hook", ("ObjectCreated:*",)), Rule("r2", "dead", ("ObjectCreated:Put",)))
        await store.put("k")
        await store.hook.wait_for(1)
        async with asyncio.timeout(20):
            while len((await store.events("k"))[0].open) == 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        (event,) = await store.events("k")
        assert [one.target for one in event.open] == ["dead"]

    play(script)


def test_past_the_bound_the_oldest_events_of_a_key_go_and_the_next_says_how_many() -> None:
    async def script(store: Store) -> None:
        await store.begin(courier=False)
        over = 7
        for number in range(limits.EVENTS_PER_KEY_MAX + over):
            await store.put("k", b"%d" % number)
        events = await store.events("k")
        assert len(events) == limits.EVENTS_PER_KEY_MAX
        assert [event.omitted for event in events] == [over] + [0] * (limits.EVENTS_PER_KEY_MAX - 1)
        assert await deliver(store.engine.registers, store.sender, store.register("k"))
        things = [record["s3"]["object"] for record in store.hook.records]
        assert things[0]["objstore:omittedBefore"] == over
        last = hashlib.md5(b"%d" % (limits.EVENTS_PER_KEY_MAX + over - 1)).hexdigest()
        assert things[-1]["eTag"] == last, "what became of the key is told"

    play(script)


def test_what_waited_for_too_long_is_given_up_and_counted() -> None:
    async def script(store: Store) -> None:
        await store.begin(Rule("r1", "nobody", ALL), courier=False)
        await store.put("k")
        sweeper = Sweeper(store.engine.registers, store.sender, await store.pending("k"), grace_s=0)
        await sweeper.sweep(lambda: True)
        report = next(one for one in sweeper.report if one.name == "nobody")
        assert (report.pending, report.url) == (1, "") and "no target" in report.reason
        store.clock.ahead_s = limits.EVENT_KEPT_MS / 1000 + 1
        await sweeper.sweep(lambda: True)
        assert not await store.events("k")
        assert store.sender.health["nobody"].given_up == 1

    play(script)


def test_what_is_old_only_by_the_clock_of_its_gateway_is_sent_all_the_same() -> None:
    async def script(store: Store) -> None:
        await store.begin(courier=False)
        await store.put("k")
        store.clock.ahead_s = limits.EVENT_KEPT_MS / 1000 + 1
        await Sweeper(store.engine.registers, store.sender, await store.pending("k")).sweep(lambda: True)
        assert len(store.hook.records) == 1 and not await store.events("k")
        assert store.sender.health["hook"].given_up == 0

    play(script)


@pytest.fixture
def refusing_poison(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = Webhook.answer

    async def picky(self: Webhook, request: web.BaseRequest) -> web.StreamResponse:
        self.status = 400 if b"poison" in await request.read() else 200
        return await answer(self, request)

    monkeypatch.setattr(Webhook, "answer", picky)


@pytest.mark.usefixtures("refusing_poison")
def test_an_event_that_the_target_refuses_does_not_hold_up_other_keys() -> None:
    async def script(store: Store) -> None:
        await store.begin(courier=False)
        pending: dict[bytes, Any] = {}
        sweeper = Sweeper(store.engine.registers, store.sender, pending, grace_s=0)

        async def sweep(*names: str) -> None:
            found = await store.pending(*names)
            pending.clear()
            pending.update({key: one for key, one in found.items() if one})
            await sweeper.sweep(lambda: True)

        await store.put("poison")
        await sweep("poison")
        good = [f"good{number}" for number in range(5)]
        for key in good:
            await store.put(key)
        for _ in range(3):
            store.clock.ahead_s += 3600
            await sweep("poison", *good)
        assert len(store.hook.records) == 5 and await store.events("poison")

    play(script)


def test_why_a_target_fails_is_said_without_the_query_of_its_url() -> None:
    """It goes to logs, to the status, and to whoever puts a notification configuration."""

    async def no_http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"{}")
        writer.write(b"SSH-2.0\r\n\r\n")
        writer.close()

    async def main() -> str:
        async with await asyncio.start_server(no_http, "127.0.0.1", 0) as server:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/events?token=hunter2"
            sender = Sender({"hook": Target(url)}, "us-east-1", Clock())
            try:
                return await sender.attempt("hook", b"{}", "id")
            finally:
                await sender.close()

    reason = asyncio.run(main())
    assert reason and "hunter2" not in reason


@pytest.mark.usefixtures("refusing_poison")
def test_an_event_that_is_refused_holds_up_no_key_whose_register_takes_longer_to_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def script(store: Store) -> None:
        await store.begin(courier=False)
        await store.put("poison")
        pending = await store.pending("poison")
        sweeper = Sweeper(store.engine.registers, store.sender, pending, grace_s=0)
        await sweeper.sweep(lambda: True)
        await store.put("good")
        pending.update(await store.pending("good"))
        read = store.engine.registers.read

        async def farther(key: RegisterKey, **options: Any) -> Any:
            if key.name == b"good":
                await asyncio.sleep(0.002)
            return await read(key, **options)

        monkeypatch.setattr(store.engine.registers, "read", farther)
        for _ in range(10):
            store.clock.ahead_s += 3600
            await sweeper.sweep(lambda: True)
        assert [record["s3"]["object"]["key"] for record in store.hook.records] == ["good"]

    play(script)


def test_registers_that_cannot_be_read_do_not_fill_every_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("objstore.notify.sweeper.PER_ROUND", 2)

    async def script(store: Store) -> None:
        await store.begin(courier=False)
        keys = "away1", "away2", "good"
        for key in keys:
            await store.put(key)
        sweeper = Sweeper(store.engine.registers, store.sender, await store.pending(*keys), grace_s=0)
        read = store.engine.registers.read

        async def without_majority(key: RegisterKey, **options: Any) -> Any:
            if key.name != b"good":
                raise QuorumLost("its owners are down")
            return await read(key, **options)

        monkeypatch.setattr(store.engine.registers, "read", without_majority)
        for _ in range(2):
            await sweeper.sweep(lambda: True)
        assert [record["s3"]["object"]["key"] for record in store.hook.records] == ["good"]

    play(script)
