"""Test that a program can follow the keys that its member owns."""

import asyncio
import threading
from collections.abc import Iterable
from queue import Queue
from typing import Any

import pytest
from twisted.application.service import Service
from twisted.internet.defer import Deferred

from gossipchat import (
    AsyncCluster,
    Cluster,
    ClusterService,
    OwnershipChange,
    TwistedCluster,
    UsageError,
    owner_of,
)
from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.wire.memberlist import Dead
from gossipchat.testing import partition
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase, wait_until
from tests.modes import both_modes

JOBS = frozenset(f"job-{number}" for number in range(40))
WORKER = {"role": "worker"}


def share(name: str, *others: str) -> frozenset[str]:
    return frozenset(job for job in JOBS if owner_of(job, [name, *others]) == name)


def gain(keys: Iterable[Any] = ()) -> OwnershipChange[Any]:
    return OwnershipChange(gained=frozenset(keys), lost=frozenset())


def loss(keys: Iterable[Any]) -> OwnershipChange[Any]:
    return OwnershipChange(gained=frozenset(), lost=frozenset(keys))


def taken(keys: Iterable[Any]) -> OwnershipChange[Any]:
    lost = frozenset(keys)
    return OwnershipChange(gained=frozenset(), lost=lost, taken=lost)


def follow(cluster: TwistedCluster, min_members: int = 1) -> set[str]:
    """Return a set that always holds the member's jobs."""
    owned: set[str] = set()

    def apply(change: OwnershipChange[str]) -> None:
        owned.difference_update(change.lost)
        owned.update(change.gained)

    cluster.subscribe_ownership(apply, JOBS, min_members=min_members)
    return owned


class TwistedOwnershipTests(IntegrationTestCase):
    async def test_keys_move_to_a_newcomer_and_back(self) -> None:
        alice = await self.start_member("alice")
        changes = alice.ownership(iter(JOBS))
        self.assertEqual(await anext(changes), gain(JOBS))

        bob = await self.start_member("bob", alice)

        self.assertEqual(await anext(changes), loss(share("bob", "alice")))
        await bob.leave()
        self.assertEqual(await anext(changes), gain(share("bob", "alice")))

    async def test_keys_come_back_as_they_were_given(self) -> None:
        alice = await self.start_member("alice")
        keys: list[str | bytes] = ["text", b"\xff", "text"]
        changes = alice.ownership(keys)
        keys.clear()

        self.assertEqual(await anext(changes), gain(["text", b"\xff"]))

    async def test_member_owns_nothing_until_it_has_joined(self) -> None:
        alice = await self.start_member("alice")
        bob = TwistedCluster(name="bob", seeds=[str(alice.address)])
        self.addCleanup(bob.abort)
        changes = bob.ownership(JOBS)
        first = Deferred.fromCoroutine(changes.__anext__())

        await bob.start()

        self.assertEqual(await first, gain())
        self.assertEqual(await anext(changes), gain(share("bob", "alice")))

    async def test_slow_reader_learns_once_that_its_keys_were_away(self) -> None:
        alice = await self.start_member("alice", tags=WORKER)
        changes = alice.ownership(JOBS, WORKER)
        await anext(changes)

        for _ in range(3):
            await alice.set_tags({}, drop=["role"])
            await alice.set_tags(WORKER)

        self.assertEqual(await anext(changes), loss(JOBS))
        self.assertEqual(await anext(changes), gain(JOBS))
        await alice.leave()
        self.assertEqual([change async for change in changes], [taken(JOBS)])

    async def test_member_owns_nothing_among_too_few_candidates(self) -> None:
        alice = await self.start_member("alice", tags=WORKER)
        bob = await self.start_member("bob", alice)
        changes = alice.ownership(JOBS, WORKER, min_members=2)

        def owned() -> set[str]:
            return {job for job in JOBS if alice.owns(job, WORKER, min_members=2)}

        self.assertEqual(await anext(changes), gain())
        self.assertEqual(owned(), set())
        await bob.set_tags(WORKER)
        self.assertEqual(await anext(changes), gain(share("alice", "bob")))
        self.assertEqual(owned(), share("alice", "bob"))
        await bob.leave()
        self.assertEqual(await anext(changes), loss(share("alice", "bob")))
        self.assertEqual(owned(), set())

    async def test_false_verdict_costs_no_keys_that_nobody_has_gained(self) -> None:
        bob = await self.start_member("bob")
        alice = await self.start_member("alice", bob)
        follow(bob)
        calls: list[OwnershipChange[str]] = []
        alice.subscribe_ownership(calls.append, JOBS)
        await wait_until(lambda: calls)
        incarnation = alice.members()[0].incarnation
        verdict = Dead(incarnation=incarnation, node=alice.name, by=bob.name)

        alice._running().driver.feed(PacketReceived(bob.address, (verdict,)))

        owned = share("alice", "bob")
        await wait_until(lambda: alice.members()[0].incarnation > incarnation)
        await alice.leave()
        self.assertEqual(calls, [gain(owned), loss(owned)])

    @pytest.mark.full
    async def test_keys_follow_the_member_to_a_fallback_name_and_back(self) -> None:
        seed = await self.start_member("seed")
        first = await self.start_member("web", seed)
        second = TwistedCluster(name="web", seeds=[str(seed.address)])
        self.addCleanup(second.abort)
        owned = follow(second)

        await second.start()

        await wait_until(lambda: second.name != "web")
        await wait_until(lambda: owned == share(second.name, "seed", "web"))
        await first.leave()
        await wait_until(lambda: second.name == "web" and owned == share("web", "seed"))

    @pytest.mark.full
    async def test_smaller_side_of_a_partition_gives_up_its_keys_until_the_heal(
        self,
    ) -> None:
        a = await self.start_member("a", profile="local")
        b = await self.start_member("b", a, profile="local")
        c = await self.start_member("c", a, b, profile="local")
        owned = [follow(member, min_members=2) for member in (a, b, c)]
        together = [share(name, "a", "b", "c") for name in "abc"]
        await wait_until(lambda: owned == together)

        with partition([a, b], [c]):
            await wait_until(lambda: owned == [share("a", "b"), share("b", "a"), set()])

        await wait_until(lambda: owned == together)

    async def test_draining_member_loses_its_keys_while_it_still_runs(self) -> None:
        alice = TwistedCluster()
        self.addCleanup(alice.abort)
        service = ClusterService(alice)
        child: Any = Service()
        child.stopService = Deferred
        service.addService(child)
        service.startService()
        await alice.joined()
        changes = alice.ownership(JOBS)
        await anext(changes)

        service.stopService()

        self.assertEqual(await anext(changes), loss(JOBS))
        self.assertEqual(await anext(alice.ownership(JOBS)), gain())

    async def test_member_that_fails_loses_its_keys(self) -> None:
        alice = await self.start_member("alice")
        changes = alice.ownership(JOBS)
        unread = alice.ownership(JOBS)
        await anext(changes)

        alice._running().fail()
        await alice.gone()

        self.assertEqual([each async for each in changes], [taken(JOBS)])
        self.assertEqual([each async for each in unread], [gain()])

    async def test_readers_that_stop_the_member_get_the_loss_afterward(self) -> None:
        alice = await self.start_member("alice")
        calls: list[OwnershipChange[str]] = []

        def stop(change: OwnershipChange[str]) -> None:
            alice.abort()
            calls.append(change)

        alice.subscribe_ownership(stop, JOBS)
        self.assertEqual(calls, [])
        await alice.gone()
        self.assertEqual(calls, [gain(JOBS), taken(JOBS)])

        bob = await self.start_member("bob")
        calls.clear()
        async for change in bob.ownership(JOBS):
            bob.abort()
            calls.append(change)
        self.assertEqual(calls, [gain(JOBS), taken(JOBS)])

    async def test_canceled_subscription_gets_no_more_calls(self) -> None:
        alice = await self.start_member("alice")
        calls: list[OwnershipChange[str]] = []
        unsubscribe = alice.subscribe_ownership(calls.append, JOBS)
        await wait_until(lambda: calls)

        unsubscribe()
        await alice.leave()

        self.assertEqual(calls, [gain(JOBS)])


@both_modes
def test_blocked_callback_learns_that_its_keys_were_away_and_that_they_end() -> None:
    calls: Queue[OwnershipChange[str]] = Queue()
    may_return = threading.Semaphore(0)

    def block(change: OwnershipChange[str]) -> None:
        calls.put(change)
        may_return.acquire(timeout=WAIT_TIMEOUT)

    with Cluster(tags=WORKER) as cluster:
        cluster.joined()
        cluster.subscribe_ownership(block, JOBS, WORKER)
        assert calls.get(timeout=WAIT_TIMEOUT) == gain(JOBS)
        for _ in range(3):
            cluster.set_tags({}, drop=["role"])
            cluster.set_tags(WORKER)
        may_return.release(4)
        assert calls.get(timeout=WAIT_TIMEOUT) == loss(JOBS)
        assert calls.get(timeout=WAIT_TIMEOUT) == gain(JOBS)
    assert calls.get(timeout=WAIT_TIMEOUT) == loss(JOBS)


@both_modes
def test_async_member_calls_back_on_its_loop_if_subscribed_before_the_start() -> None:
    async def main() -> None:
        cluster = AsyncCluster()
        threads: asyncio.Queue[threading.Thread] = asyncio.Queue()
        cluster.subscribe_ownership(
            lambda _: threads.put_nowait(threading.current_thread()), JOBS
        )
        changes = cluster.ownership(JOBS)
        async with cluster:
            assert await anext(changes) == gain(JOBS)
            assert await threads.get() is threading.current_thread()
        assert [change async for change in changes] == [taken(JOBS)]

    asyncio.run(asyncio.wait_for(main(), WAIT_TIMEOUT))


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"keys": "job"}, "keys is a single key"),
        ({"keys": 7}, "keys is int"),
        ({"keys": range(3)}, "must be str or bytes"),
        ({"keys": [["job"]]}, "must be str or bytes"),
        ({"keys": JOBS, "tags": {"zone": 1}}, "tags is"),
        ({"keys": JOBS, "min_members": 0}, "min_members is 0"),
        ({"keys": JOBS, "min_members": 1.5}, "min_members is 1.5"),
    ],
)
@both_modes
def test_invalid_arguments_are_refused(arguments: dict[str, Any], message: str) -> None:
    cluster = Cluster()
    with pytest.raises(UsageError, match=message):
        cluster.ownership(**arguments)
    with pytest.raises(UsageError, match=message):
        cluster.subscribe_ownership(print, **arguments)
    if "min_members" in arguments:
        with pytest.raises(UsageError, match=message):
            cluster.owns("job", min_members=arguments["min_members"])
