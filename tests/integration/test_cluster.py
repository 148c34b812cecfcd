"""Tests for the library API, with several members in one process."""

import asyncio
import os
import signal
import socket
from collections.abc import Callable
from typing import Any

import pytest
from twisted.application.service import MultiService
from twisted.internet.defer import gatherResults
from twisted.logger import LogLevel, capturedLogs, formatEvent

from gossipchat import (
    BroadcastMessage,
    Change,
    ChangeKind,
    ClusterService,
    IncomingQuery,
    Status,
    TwistedCluster,
    UserEvent,
)
from gossipchat.base.errors import (
    GossipChatError,
    PositionError,
    RefusedError,
    UsageError,
)
from gossipchat.cluster.log.feed import PAGE_ENTRIES
from gossipchat.library.broadcasts.log import MAX_JOIN_WAIT
from tests.integration.support import IntegrationTestCase, alive_names, wait_until

KEY = "AAECAwQFBgcICQoLDA0ODw=="
OTHER_KEY = "EBESExQVFhcYGRobHB0eHw=="


async def wait_for_status(
    member: TwistedCluster, condition: Callable[[Any], bool]
) -> None:
    statuses: list[Any] = []

    def is_met() -> bool:
        member.status().addCallback(statuses.append)
        return any(map(condition, statuses))

    await wait_until(is_met)


def signal_handlers() -> list[object]:
    return [signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)]


class MembershipTests(IntegrationTestCase):
    async def test_change_iterator_reports_joins_updates_and_leaves(self) -> None:
        """
        The iterator ends when the member that created it leaves.

        Running a member must also leave the process's signal handlers unchanged.
        """
        handlers_before = signal_handlers()
        alice = await self.start_member("alice", tags={"role": "web"})
        changes = alice.changes()
        gone = alice.gone()

        bob = await self.start_member("bob", alice, tags={"role": "db", "zone": "b"})
        self.assertEqual(await bob.join(), 1)
        self.assertEqual(await bob.join("no..name:1", str(alice.address)), 1)
        roles = [member.tags["role"] for member in bob.members()]
        self.assertEqual(roles, ["web", "db"])

        tags = await bob.set_tags({"role": "spare"}, drop=["zone"])
        self.assertEqual(tags["role"], "spare")
        with self.raises(UsageError, "512"):
            await bob.set_tags({"role": "x" * 600})
        for name in ("gc", "gc-kind", "gc-store", "gc-later"):
            with self.raises(UsageError, "reserved"):
                await bob.set_tags({name: "x"})
            with self.raises(UsageError, "reserved"):
                await bob.set_tags({}, drop=[name])
        await wait_until(lambda: "zone" not in alice.members()[1].tags)

        await bob.leave()
        await wait_until(lambda: alice.members()[1].status is Status.LEFT)
        self.assertEqual(signal_handlers(), handlers_before)
        self.assertNoResult(gone)

        await alice.leave()
        kinds = [change.kind async for change in changes if change.member.name == "bob"]
        self.assertEqual(
            kinds, [ChangeKind.JOINED, ChangeKind.UPDATED, ChangeKind.LEFT]
        )
        self.assertIsNone(await gone)

    async def test_stopped_member_is_reported_as_failed_and_unreachable(self) -> None:
        alice = await self.start_member("alice", profile="local")
        bob = await self.start_member("bob", alice)
        self.assertTrue((await alice.status()).healthy)
        kinds: list[ChangeKind] = []
        alice.subscribe(lambda change: kinds.append(change.kind))

        await bob.abort()

        await wait_until(lambda: kinds == [ChangeKind.FAILED])
        status = await alice.status()
        self.assertEqual(status.unreachable, ("bob",))
        self.assertFalse(status.healthy)

    async def test_subscriber_that_leaves_gets_no_further_change(self) -> None:
        """Bob's member list brings three changes at once."""
        bob = await self.start_member("bob")
        for name in ("carol", "dave"):
            await self.start_member(name, bob)
        alice = await self.start_member("alice")
        kinds: list[ChangeKind] = []

        def leave(change: Change) -> None:
            kinds.append(change.kind)
            alice.leave()

        alice.subscribe(leave)
        alice.join(str(bob.address)).addErrback(lambda _: None)

        await alice.gone()
        self.assertEqual(kinds, [ChangeKind.JOINED])

    async def test_forget_rejects_live_and_unknown_members(self) -> None:
        alice = await self.start_member("alice")
        await self.start_member("bob", alice)

        with self.raises(UsageError, "itself"):
            await alice.forget("alice")
        for name, message in [
            ("bob", "only dead members"),
            ("unknown", "no member"),
        ]:
            with self.raises(RefusedError, message):
                await alice.forget(name)

    async def test_leave_completes_during_a_join_even_if_the_caller_cancels(
        self,
    ) -> None:
        alice = await self.start_member("alice")
        bob = TwistedCluster(seeds=[str(alice.address)], name="bob")
        await bob.start()

        bob.leave().addErrback(lambda failure: None).cancel()
        await bob.gone()

        # Alice may never have learned of Bob. If she did, she must not see a failure.
        await wait_until(
            lambda: all(member.status is Status.LEFT for member in alice.members()[1:])
        )

    async def test_data_directory_persists_identity_members_and_event_clock(
        self,
    ) -> None:
        """
        After a restart, Bob rejoins without a seed and does not replay old events.
        """
        data_dir = self.make_directory()
        alice = await self.start_member("alice")
        bob = await self.start_member("bob", alice, data=data_dir)
        original_key = bob.key
        await bob.event("deploy")
        await bob.leave()
        self.assertEqual(
            set(os.listdir(data_dir)),
            {"lock", "homes.json", "identity.json", "members.json", "outages.json"},
        )

        events: list[UserEvent] = []
        restarted = await self.start_member(
            "bob",
            before_start=lambda member: member.subscribe_events(events.append),
            data=data_dir,
        )

        await wait_until(lambda: alive_names(restarted) == {"alice", "bob"})
        self.assertEqual(restarted.key, original_key)
        self.assertEqual(events, [])


class MessagingTests(IntegrationTestCase):
    async def test_user_event_reaches_all_members_without_writing_any_files(
        self,
    ) -> None:
        directory = self.make_directory()
        self.patch(os, "environ", {**os.environ, "TMPDIR": str(directory)})
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(directory)
        alice = await self.start_member("alice")
        bob = await self.start_member("bob", alice)
        subscriptions = [alice.events(), bob.events()]

        await alice.event("deploy", b"\x00v1")

        for subscription in subscriptions:
            event = await anext(subscription)
            self.assertEqual((event.name, event.payload), ("deploy", b"\x00v1"))
        with self.assertRaises(UsageError):
            await alice.event("deploy", bytes(5000))
        self.assertEqual(os.listdir(directory), [])

    @pytest.mark.full
    async def test_restarted_member_receives_missed_events_only_with_replay(
        self,
    ) -> None:
        alice = await self.start_member("alice")
        for replay, expected in [(False, ["after"]), (True, ["missed", "after"])]:
            name = f"replay-{replay}"
            data = self.make_directory()
            member = await self.start_member(name, alice, data=data)
            await member.leave()
            await alice.event("missed", b"")

            member = TwistedCluster(name=name, data=data, replay=replay)
            self.addCleanup(member.abort)
            user_events = member.events()
            await member.start()
            await member.join(str(alice.address))
            await alice.event("after", b"")

            self.assertEqual(
                [(await anext(user_events)).name for _ in expected], expected
            )
            await member.leave()

    async def test_query_collects_acks_and_responses(self) -> None:
        """Every member acks the query, even if its handler sends no response."""
        alice = await self.start_member("alice")
        bob = await self.start_member("bob", alice)
        queries_at_alice: list[IncomingQuery] = []

        async def record_without_responding(query: IncomingQuery) -> None:
            queries_at_alice.append(query)

        alice.answer("upper", record_without_responding)
        bob.answer("upper", lambda query: query.payload.upper())

        with self.raises(UsageError, "3600 seconds"):
            await alice.query("upper", timeout=10**400)
        replies = await alice.query("upper", b"abc")

        responses = {reply.sender: reply.payload for reply in replies if not reply.ack}
        self.assertEqual(responses, {"bob": b"ABC"})
        acks = {reply.sender for reply in replies if reply.ack}
        self.assertEqual(acks, {"alice", "bob"})
        self.assertEqual([query.source for query in queries_at_alice], ["alice"])

    async def test_oversized_query_response_is_logged_and_not_sent(self) -> None:
        alice = await self.start_member("alice")
        alice.answer("dump", lambda query: bytes(1024))

        for _ in range(2):
            replies = await alice.query("dump", timeout=0.2)

            self.assertEqual([reply for reply in replies if not reply.ack], [])
            self.assertEqual(len(self.flushLoggedErrors(UsageError)), 1)

    async def test_broadcasts_wait_for_a_silent_seed_and_are_then_written(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            seed = f"127.0.0.1:{silent.getsockname()[1]}"
            job = TwistedCluster(
                seeds=[seed], broadcasts=True, data=self.make_directory()
            )
            async with job:
                sending = [job.broadcast(b"first"), job.broadcast(b"second")]
                first, second = await gatherResults(sending)
                status = await job.status()

        self.assertLess(first.seq, second.seq)
        self.assertGreaterEqual(status.uptime_s, MAX_JOIN_WAIT)

    @pytest.mark.full
    async def test_broadcasts_reach_a_late_joiner_once_and_in_order(self) -> None:
        """History arrives newest first, and only ``since=0`` asks for it."""
        alice = await self.start_member(
            "alice", broadcasts=True, data=self.make_directory()
        )
        history = [b"\xff%d" % number for number in range(16 * PAGE_ENTRIES)]
        for start in range(0, len(history), 4):
            await alice.broadcast_many(history[start : start + 4], topic="news")
        # A busy sender's last broadcasts are dated by its next event. If that were
        # Bob's join, they could count as news for him.
        without_chat = await self.start_member("without-chat", alice)

        received: list[BroadcastMessage] = []
        bob = await self.start_member(
            "bob",
            alice,
            before_start=lambda member: member.subscribe_broadcasts(
                received.append, since=0
            ),
            broadcasts=True,
            data=self.make_directory(),
        )
        news = bob.broadcasts()
        await alice.broadcast(b"question")
        await wait_until(lambda: len(received) == len(history) + 1)
        await bob.broadcast(b"answer")
        await wait_until(lambda: len(received) == len(history) + 2)

        self.assertEqual([await anext(news), await anext(news)], received[-2:])
        resumed = bob.broadcasts(since=received[9].position)
        self.assertEqual([await anext(resumed) for _ in received[10:]], received[10:])
        with self.raises(PositionError, "another member"):
            alice.broadcasts(since=received[9].position)
        self.assertEqual(received, sorted(received, key=lambda each: each.sort_key))
        self.assertEqual(
            [(message.key, message.topic, message.payload) for message in received],
            [
                *((alice.key, "news", payload) for payload in history),
                (alice.key, "", b"question"),
                (bob.key, "", b"answer"),
            ],
        )
        self.assertGreater((await alice.status()).entries, 0)
        self.assertEqual((await without_chat.status()).entries, 0)

    async def test_callback_is_told_of_expired_broadcasts_and_goes_on(
        self,
    ) -> None:
        retention = {"retention": {"max_age": 0.5, "trim_interval": 0.1}}
        alice = await self.start_member(
            "alice", broadcasts=True, data=self.make_directory(), overrides=retention
        )
        data = self.make_directory()
        bob = await self.start_member("bob", alice, broadcasts=True, data=data)
        own = bob.broadcasts()
        await bob.broadcast(b"read")
        position = (await anext(own)).position
        await bob.leave()
        await alice.broadcast(b"expired")
        await wait_for_status(alice, lambda status: not status.entries)

        bob = await self.start_member("bob", alice, broadcasts=True, data=data)
        gaps: list[PositionError] = []
        received: list[BroadcastMessage] = []

        def reload_state(error: PositionError) -> None:
            gaps.append(error)
            raise ValueError

        with capturedLogs() as events:
            bob.subscribe_broadcasts(
                received.append, since=position, on_gap=reload_state
            )
            with self.raises(PositionError, "may be missing"):
                await anext(bob.broadcasts(since=position))
            await wait_until(lambda: gaps)
        (logged,) = (event for event in events if "log_failure" in event)
        self.assertIn("reload_state raised an exception", formatEvent(logged))
        self.assertIs(logged["log_level"], LogLevel.error)
        self.flushLoggedErrors(ValueError)
        await alice.broadcast(b"later")

        await wait_until(lambda: received)
        self.assertEqual([each.payload for each in received], [b"later"])
        self.assertEqual(len(gaps), 1)
        self.assertTrue((await bob.status()).healthy)

    @pytest.mark.full
    async def test_reader_that_has_stored_nothing_of_others_is_told_of_an_expiry(
        self,
    ) -> None:
        """Everything had expired when it joined, and it left again at once."""
        retention = {"retention": {"max_age": 0.5, "trim_interval": 0.1}}
        alice = await self.start_member(
            "alice", broadcasts=True, data=self.make_directory(), overrides=retention
        )
        await alice.broadcast(b"before the join")
        await wait_for_status(alice, lambda status: not status.entries)
        data = self.make_directory()
        bob = await self.start_member("bob", alice, broadcasts=True, data=data)
        own = bob.broadcasts()
        await bob.broadcast(b"read")
        position = (await anext(own)).position
        await bob.leave()
        await alice.broadcast(b"expired")
        await wait_for_status(alice, lambda status: not status.entries)

        bob = await self.start_member("bob", alice, broadcasts=True, data=data)

        with self.raises(PositionError, "may be missing"):
            await anext(bob.broadcasts(since=position))

    async def test_empty_or_oversized_broadcast_is_rejected(self) -> None:
        alice = await self.start_member(
            "alice", broadcasts=True, data=self.make_directory()
        )

        with self.raises(UsageError, "30000"):
            await alice.broadcast(bytes(30_001))
        with self.raises(UsageError, "a payload or a topic"):
            await alice.broadcast(b"")

    async def test_broadcast_whose_topic_is_not_valid_unicode_is_rejected(self) -> None:
        alice = await self.start_member(
            "alice", broadcasts=True, data=self.make_directory()
        )

        with self.raises(UsageError, "topic must be valid Unicode"):
            await alice.broadcast(b"payload", topic="\ud800")

    async def test_broadcast_methods_require_chat(self) -> None:
        alice = await self.start_member("alice")

        with self.raises(UsageError, "broadcasts=True"):
            await alice.broadcast(b"")
        with self.raises(UsageError, "broadcasts=True"):
            alice.broadcasts()
        with self.raises(UsageError, "broadcasts=True"):
            alice.subscribe_broadcasts(print)


class EncryptionTests(IntegrationTestCase):
    async def test_key_rotation_updates_all_running_members(self) -> None:
        alice = await self.start_member("alice", keyring=[KEY])
        bob = await self.start_member("bob", alice, keyring=[KEY])

        for operation in ("install", "use"):
            result = await alice.keyring(operation, OTHER_KEY)
            self.assertFalse(result.problems)
        with self.raises(UsageError, "install"):
            await alice.keyring("unknown-operation")  # type: ignore[arg-type]
        with self.raises(UsageError, "requires a key"):
            await alice.keyring("use")
        with self.raises(UsageError, "does not take a key"):
            await alice.keyring("list", KEY)
        with self.raises(UsageError, "16, 24 or 32"):
            await alice.keyring("use", "c2hvcnQ=")

        listing = await bob.keyring("list")
        self.assertEqual(listing.keys, {KEY: 2, OTHER_KEY: 2})
        self.assertEqual(listing.primary, OTHER_KEY)

    async def test_member_with_a_different_key_cannot_join(self) -> None:
        alice = await self.start_member("alice", keyring=[KEY])

        async with TwistedCluster(
            seeds=[str(alice.address)], keyring=[OTHER_KEY]
        ) as outsider:
            with self.raises(RefusedError, "could not join"):
                await outsider.join()
            self.assertFalse((await outsider.status()).healthy)

            # Seeds can disappear forever, so meeting any other member is enough.
            await self.start_member("carol", outsider, keyring=[OTHER_KEY])
            self.assertTrue((await outsider.status()).healthy)

        self.assertEqual(alive_names(alice), {"alice"})


class LifecycleTests(IntegrationTestCase):
    async def test_startup_errors_refer_to_constructor_arguments_not_cli_options(
        self,
    ) -> None:
        parent = self.make_directory()
        # This path is too long for a Unix socket, which a library member does not need.
        data_dir = parent / ("x" * 110)
        running = await self.start_member("alice", data=data_dir)

        for member, message in [
            (
                TwistedCluster(listen=str(running.address)),
                "in use: choose another listen address",
            ),
            (
                TwistedCluster(advertise="0.0.0.0:1"),
                "^cannot advertise 0.0.0.0:1: other members",
            ),
            (
                TwistedCluster(data=data_dir),
                "stop --data .+`. or choose another data directory$",
            ),
            (
                TwistedCluster(listen="0.0.0.0:0", data=parent / ("x" * 300)),
                "cannot use the data dir",
            ),
        ]:
            with self.raises(GossipChatError, message):
                await member.start()
            with self.raises(GossipChatError, "only once"):
                await member.start()
            with self.raises(UsageError, "has stopped"):
                member.members()
            with self.raises(UsageError, "has stopped"):
                await member.joined()

    async def test_cluster_gone_method_reports_a_crash_that_happens_while_leaving(
        self,
    ) -> None:
        alice = await self.start_member("alice")

        alice.leave()
        alice._running().fail()

        self.assertIn("a bug in gossipchat", str(await alice.gone()))

    async def test_join_fails_if_the_member_stops_during_the_dns_lookup(self) -> None:
        alice = await self.start_member("alice")
        joining = alice.join("localhost:1")

        await alice.abort()

        with self.raises(UsageError, "has stopped"):
            await joining

    async def test_cluster_service_starts_and_stops_its_member(self) -> None:
        alice = TwistedCluster(name="alice")
        parent = MultiService()
        parent.addService(ClusterService(alice))

        parent.startService()
        self.assertEqual(alive_names(alice), {"alice"})

        conflicting = ClusterService(TwistedCluster(listen=str(alice.address)))
        conflicting.startService()
        self.assertIn("in use", str(await conflicting.cluster.gone()))

        await parent.stopService()
        self.assertIsNone(await alice.gone())

    async def test_invalid_argument_is_rejected_without_side_effects(self) -> None:
        """Each error message names the parameter that was invalid."""
        alice: Any = await self.start_member("alice", tags={"role": "web"})
        events: list[object] = []
        alice.subscribe_events(events.append)
        invalid_calls: list[tuple[Callable[[], Any], str]] = [
            (lambda: alice.set_tags({"http": 8080}), "put"),
            (lambda: alice.set_tags({1: "x"}), "put"),
            (lambda: alice.set_tags([("a", "b")]), "put"),
            (lambda: alice.set_tags({}, "role"), "drop"),
            (lambda: alice.set_tags({}, [7]), "drop"),
            (lambda: alice.event(b"deploy"), "name"),
            (lambda: alice.event("deploy", coalesce=1), "coalesce"),
            (lambda: alice.query("load", 5), "payload"),
            (lambda: alice.query("load", timeout=True), "timeout"),
            (lambda: alice.subscribe(asyncio.sleep), "callback"),
            (lambda: alice.subscribe(None), "callback"),
            (lambda: alice.answer("load", b"5"), "handler"),
            (lambda: alice.broadcast("text"), "payload"),
            (lambda: alice.join(7946), "seeds"),
            (lambda: alice.rtt([]), "name"),
            (lambda: alice.forget(5), "name"),
        ]

        for call, parameter in invalid_calls:
            with self.raises(UsageError, f": {parameter} is "):
                await call()
        with self.raises(UsageError, "^query: timeout is nan, "):
            await alice.query("load", timeout=float("nan"))
        with self.raises(TypeError, "unknown_argument"):
            await alice.query(unknown_argument=1)

        self.assertEqual(alice.members()[0].tags["role"], "web")
        self.assertEqual(events, [])
