"""Tests for ``caught_up``, ``flush`` and the handover of keys, with real sockets."""

import socket
from pathlib import Path
from typing import Any

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.task import deferLater

from gossipchat import (
    BroadcastLostError,
    Change,
    ChangeKind,
    PositionError,
    TwistedCluster,
    UsageError,
    WaitTimeoutError,
)
from tests.integration.support import (
    POLL_INTERVAL,
    IntegrationTestCase,
    alive_names,
    wait_until,
)
from tests.reactors import reactor

pytestmark = pytest.mark.full

SHORT = 0.3
"""The timeout of a call that must not succeed, in seconds."""

EXPIRING = {"retention": {"max_age": 1, "trim_interval": 0.1}}


class WaitTestCase(IntegrationTestCase):
    async def start_with_log(
        self,
        name: str,
        *seeds: TwistedCluster,
        data: Path | None = None,
        **options: Any,
    ) -> TwistedCluster:
        data = data or self.make_directory()
        return await self.start_member(
            name, *seeds, broadcasts=True, data=data, **options
        )

    async def read_up_to(self, member: TwistedCluster, position: int) -> list[bytes]:
        payloads = []
        async for message in member.broadcasts(since=0):
            payloads.append(message.payload)
            if message.position >= position:
                break
        return payloads


class CaughtUpTests(WaitTestCase):
    async def test_only_member_is_caught_up_alone(self) -> None:
        alice = await self.start_with_log("alice")
        await self.start_member("without-chat", alice)
        self.assertEqual(await alice.caught_up(), 0)

        await alice.broadcast(bytearray(b"first"))

        position = await alice.caught_up()
        self.assertEqual(await self.read_up_to(alice, position), [b"first"])

    async def test_newcomer_gets_its_history_and_what_was_just_sent(self) -> None:
        """After a burst, the sender holds back its latest broadcasts for a moment."""
        alice = await self.start_with_log("alice")
        payloads = [b"%d" % number for number in range(1100)]
        await gatherResults([alice.broadcast(each) for each in payloads[:1000]])
        bob = await self.start_with_log("bob", alice)
        position = await bob.caught_up()
        self.assertEqual(await self.read_up_to(bob, position), payloads[:1000])

        for payload in payloads[1000:]:
            await alice.broadcast(payload)

        position = await bob.caught_up()
        self.assertEqual(await self.read_up_to(bob, position), payloads)

    async def test_members_that_start_together_do_not_wait_for_each_other(self) -> None:
        seed = await self.start_member("seed")
        members = await gatherResults(
            [self.start_in_background(f"worker-{number}", seed) for number in range(3)]
        )

        positions = await gatherResults([each.caught_up() for each in members])

        self.assertEqual(positions, [0, 0, 0])

    async def test_newcomers_prove_nothing_until_their_seed_has_answered(self) -> None:
        """They find each other sooner than the distant seed that has the log."""
        distant = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(distant.close)
        address = f"127.0.0.1:{distant.getsockname()[1]}"
        seed = await self.start_member("seed")
        first, second = await gatherResults(
            [self.start_in_background(name, seed, address) for name in ("a", "b")]
        )
        await gatherResults([first.joined(), second.joined()])

        with self.raises(WaitTimeoutError, "not caught up"):
            await second.caught_up(1)

        distant.close()
        self.assertEqual(await second.caught_up(), 0)

    async def test_what_expired_in_an_absence_is_known_on_return(self) -> None:
        """Otherwise the news would end a subscription that starts after the call."""
        alice = await self.start_with_log("alice", overrides=EXPIRING)
        data = self.make_directory()
        bob = await self.start_with_log("bob", alice, data=data)
        await bob.broadcast(b"read")
        await bob.caught_up()
        await bob.leave()
        await alice.broadcast(b"expired")
        while (await alice.status()).entries:
            await deferLater(reactor, POLL_INTERVAL)
        bob = await self.start_with_log("bob", alice, data=data)

        position = await bob.caught_up()

        with self.raises(PositionError, "may be missing"):
            bob.broadcasts(since=position)

    def start_in_background(self, name: str, seed: TwistedCluster, *others: str) -> Any:
        seeds = [str(seed.address), *others]
        data = self.make_directory()
        patient = {"membership": {"tcp_timeout": 120}}
        member = TwistedCluster(
            seeds=seeds, name=name, broadcasts=True, data=data, overrides=patient
        )
        self.addCleanup(member.abort)
        return member.start().addCallback(lambda _: member)

    async def test_member_with_a_seed_is_not_caught_up_alone(self) -> None:
        seed = await self.start_member("seed")
        worker = await self.start_with_log("worker", seed)

        with self.raises(
            WaitTimeoutError, "after 0.3 s: no other member stores broadcasts"
        ):
            await worker.caught_up(SHORT)

    async def test_seed_that_remembers_a_dead_member_is_not_caught_up(self) -> None:
        data = self.make_directory()
        alice = await self.start_with_log("alice", data=data)
        bob = await self.start_with_log("bob", alice)
        await bob.broadcast(b"hello")
        await bob.flush()
        await bob.abort()
        await alice.leave()
        alice = await self.start_with_log("alice", data=data)

        with self.raises(WaitTimeoutError, "stores broadcasts is dead: bob$"):
            await alice.caught_up(SHORT)

    async def test_wait_without_a_timeout_ends_when_the_member_stops(self) -> None:
        worker = await self.start_with_log("worker", await self.start_member("seed"))
        waiting = worker.caught_up(timeout=None)

        await worker.leave()

        with self.raises(UsageError, "has stopped"):
            await waiting


class FlushTests(WaitTestCase):
    async def test_flush_covers_broadcasts_that_are_not_written_yet(self) -> None:
        alice = await self.start_with_log("alice")
        job = await self.start_with_log("job", alice)
        payloads = [b"%d" % number for number in range(500)]
        sending = [job.broadcast(each) for each in payloads]

        await job.flush()
        await job.abort()

        await gatherResults(sending)
        received: list[bytes] = []
        alice.subscribe_broadcasts(lambda each: received.append(each.payload), since=0)
        await wait_until(lambda: received == payloads)

    async def test_flush_covers_an_earlier_run_and_remembers_its_result(self) -> None:
        data = self.make_directory()
        job = await self.start_with_log("job", data=data)
        await job.flush(timeout=0)
        await job.broadcast(b"earlier")
        await job.abort()

        job = await self.start_with_log("job", data=data)
        with self.raises(WaitTimeoutError, "no other member stores broadcasts"):
            await job.flush(SHORT)
        alice = await self.start_with_log("alice", job)
        await job.flush()
        await job.abort()
        await alice.abort()

        job = await self.start_with_log("job", data=data)
        await job.flush(timeout=0)

    async def test_flush_raises_for_an_expired_broadcast_until_the_next(self) -> None:
        job = await self.start_with_log("job", overrides=EXPIRING)
        await job.broadcast(b"lost")
        await self.wait_for_expiry(job)
        await self.start_with_log("alice", job)
        await job.broadcast(b"delivered")

        for _ in range(2):
            with self.raises(BroadcastLostError, "retention has deleted"):
                await job.flush()

        await job.broadcast(b"lost")
        await job.flush()

    async def test_loss_fails_only_one_run_of_a_job(self) -> None:
        data = self.make_directory()
        job = await self.start_with_log("job", data=data, overrides=EXPIRING)
        await job.broadcast(b"lost")
        await self.wait_for_expiry(job)
        with self.raises(BroadcastLostError, "retention has deleted"):
            await job.flush(timeout=0)
        await job.leave()

        alice = await self.start_with_log("alice")
        job = await self.start_with_log("job", alice, data=data)
        with self.raises(BroadcastLostError, "retention has deleted"):
            await job.flush(timeout=0)
        await job.broadcast(b"sent again")
        await job.flush()

    async def test_flush_ignores_an_expired_broadcast_that_a_member_has(self) -> None:
        alice = await self.start_with_log("alice")
        job = await self.start_with_log("job", alice, overrides=EXPIRING)
        await job.caught_up()
        await job.broadcast(b"delivered")
        await job.flush()
        await alice.abort()
        await self.wait_for_expiry(job)

        await job.flush(timeout=0)

    async def wait_for_expiry(self, member: TwistedCluster) -> None:
        """Wait until a member has no readable broadcast. The test has a timeout."""
        while (await member.status()).counts.get("storage.deleted.age", 0) < 2:
            await deferLater(reactor, POLL_INTERVAL)


class HandoverTests(WaitTestCase):
    async def test_keys_move_before_a_leaving_member_has_left(self) -> None:
        """The leaver still counts as alive, so that its links and relays work."""
        stayer = await self.start_member("stayer")
        leaver = await self.start_with_log("leaver", stayer)
        key = next(key for key in map(str, range(100)) if leaver.owns(key))
        seen: list[tuple[ChangeKind, bool, int]] = []

        def record(change: Change) -> None:
            status = self.successResultOf(stayer.status())
            seen.append((change.kind, stayer.owns(key), status.members["alive"]))

        stayer.subscribe(record)
        leaving = leaver.leave()
        await wait_until(lambda: seen)

        self.assertEqual(seen, [(ChangeKind.LEFT, True, 2)])
        self.assertEqual(alive_names(stayer), {"stayer"})
        await leaving
        self.assertEqual(seen, [(ChangeKind.LEFT, True, 2)])
