"""Roles in the registers: what they may name, and what ends with what."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from objstore.adapters.clock import SystemClock
from objstore.adapters.randomness import SystemRandom
from objstore.engine.identities import Identities
from objstore.model.errors import Conflict, InvalidRequest, NotFound
from tests.s3.memory_engine import MemoryEngine


def over(job: Callable[[Identities], Awaitable[None]]) -> None:
    async def main() -> None:
        store = Identities(MemoryEngine().registers, SystemClock(), SystemRandom(), b"of the cluster")
        for name in ("ann", "bob"):
            await store.create_user(name)
        await store.put_policy("own", b"{}")
        await job(store)

    asyncio.run(main())


def test_a_role_names_users_and_policies_that_are_there_each_once() -> None:
    async def job(store: Identities) -> None:
        for trusted, policies in ((("eve",), ()), (("ann",), ("none",))):
            with pytest.raises(NotFound):
                await store.create_role("r", trusted, policies)
        with pytest.raises(InvalidRequest):
            await store.create_role("a/b")
        made = await store.create_role("r", ("ann", "ann"), ("own", "readonly", "own"))
        assert (made.trusted, made.policies) == (("ann",), ("own", "readonly"))
        assert await store.role("r") == made and await store.roles() == [made]
        with pytest.raises(Conflict):
            await store.create_role("r")
        with pytest.raises(NotFound):
            await store.trust("r", "eve")
        with pytest.raises(NotFound):
            await store.attach_to_role("r", "none")
        await store.trust("r", "bob")
        await store.trust("r", "bob")
        await store.attach_to_role("r", "own")
        found = await store.role("r")
        assert (found.trusted, found.policies, found.id) == (("ann", "bob"), ("own", "readonly"), made.id)
        await store.distrust("r", "ann")
        await store.detach_from_role("r", "own")
        for again in (store.distrust("r", "ann"), store.detach_from_role("r", "own"), store.distrust("none", "ann")):
            with pytest.raises(NotFound):
                await again
        found = await store.role("r")
        assert (found.trusted, found.policies) == (("bob",), ("readonly",))

    over(job)


def test_a_policy_of_a_role_stays_and_a_user_that_goes_is_trusted_no_longer() -> None:
    async def job(store: Identities) -> None:
        await store.create_role("r", ("ann", "bob"), ("own",))
        await store.create_role("other", ("bob",))
        with pytest.raises(Conflict, match="role r"):
            await store.delete_policy("own")
        await store.delete_user("bob")
        assert {role.name: role.trusted for role in await store.roles()} == {"r": ("ann",), "other": ()}
        await store.delete_role("r")
        await store.delete_policy("own")
        with pytest.raises(NotFound):
            await store.delete_role("r")

    over(job)


def test_a_role_of_the_same_name_is_another_one() -> None:
    async def job(store: Identities) -> None:
        first = await store.create_role("r")
        known = await store.find_role("r")
        assert known is not None and known.id == first.id and first.id.startswith("AROA")
        await store.delete_role("r")
        assert (await store.create_role("r")).id != first.id
        assert await store.find_role("none") is None and await store.find_role("no name/") is None

    over(job)


def before_next(store: Identities, step: str, meanwhile: Callable[[], Awaitable[None]]) -> None:
    """Another operator does that just before this step is next taken."""

    async def late(*arguments: Any) -> Any:
        delattr(store, step)
        await meanwhile()
        return await getattr(store, step)(*arguments)

    setattr(store, step, late)


async def give_while_bob_is_deleted(store: Identities) -> None:
    """A key and a trust, each written after he was seen and has gone."""
    await store.create_role("r", ("ann",))

    async def trust() -> None:
        before_next(store, "_edit", lambda: store.delete_user("bob"))
        await store.trust("r", "bob")

    before_next(store, "_create", trust)
    await store.create_key("bob")
    assert len(await store.keys("bob")) == 1 and (await store.role("r")).trusted == ("ann", "bob")


def test_a_user_inherits_nothing_from_a_former_one_of_that_name() -> None:
    async def job(store: Identities) -> None:
        of_ann, _ = await store.create_key("ann")
        await give_while_bob_is_deleted(store)
        await store.create_user("bob")
        assert await store.keys() == [of_ann] and (await store.role("r")).trusted == ("ann",)

    over(job)


@pytest.mark.parametrize("step", ["_given_to", "_read", "_take_back"])
def test_who_is_second_to_make_a_user_takes_nothing_from_him(step: str) -> None:
    async def job(store: Identities) -> None:
        await give_while_bob_is_deleted(store)
        (old,) = await store.keys()

        async def first() -> None:
            await store.create_user("bob")
            await store.create_key("bob")
            await store.trust("r", "bob")

        before_next(store, step, first)
        with pytest.raises(Conflict):
            await store.create_user("bob")
        (new,) = await store.keys()
        assert new != old and (await store.role("r")).trusted == ("ann", "bob")

    over(job)
