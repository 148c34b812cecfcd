"""Tests for ``Cluster`` and ``AsyncCluster``, and for their use after forks."""

import asyncio
import logging
import os
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from functools import partial
from logging.handlers import QueueHandler
from pathlib import Path
from queue import Queue
from typing import Any
from unittest import skipUnless

import pytest
from packaging.version import Version
from twisted.logger import LogEvent, globalLogPublisher

from gossipchat import AsyncCluster, Change, ChangeKind, Cluster, IncomingQuery
from gossipchat.base.errors import RefusedError, UsageError, WaitTimeoutError
from gossipchat.cluster.membership.events import PacketReceived
from gossipchat.cluster.wire.memberlist import Suspect
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase, wait_until
from tests.modes import InChildProcesses
from twisted import __version__ as twisted_version

EXAMPLES = Path(__file__).resolve().parents[2] / "docs" / "examples"

IGNORE_SPARE_DESCRIPTOR = "ignore:unclosed file <_io.TextIOWrapper name='/dev/null'"
"""Twisted reserves a file descriptor for handling EMFILE, and never closes it."""

WELL_BEHAVED_PROGRAM = """
import asyncio, signal, sys
from twisted.python import threadable
from gossipchat import AsyncCluster, ChangeKind, Cluster, IncomingQuery
from gossipchat.base.errors import UsageError

async def upper(query: IncomingQuery) -> bytes:
    await asyncio.sleep(0.01)
    return query.payload.upper()

async def main() -> None:
    async with AsyncCluster(name="alice") as alice:
        changes = alice.changes()
        bob = AsyncCluster(seeds=[str(alice.address)], name="bob")
        await bob.start()
        await asyncio.wait_for(bob.joined(), 60)

        bob.answer("upper", upper)
        replies = await alice.query("upper", b"abc", timeout=60, names=["bob"])
        print([reply.payload for reply in replies if not reply.ack])

        try:
            async with asyncio.timeout(0.1):
                await alice.gone()
        except TimeoutError:
            print("still running")

        conflicting = AsyncCluster(listen=str(alice.address))
        try:
            await conflicting.start()
        except UsageError:
            print("port in use", await conflicting.gone() is not None)
        await conflicting.leave()

        await bob.leave()
        async for change in changes:
            print(change.member.name, change.kind.value)
            if change.kind is ChangeKind.LEFT:
                break

def handlers():
    return [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]

before = handlers()
asyncio.run(main())
asyncio.run(main())
with Cluster():
    assert handlers() == before
    assert "twisted.internet.reactor" not in sys.modules
    assert threadable.ioThread is None
"""

PROGRAM_THAT_EXITS_WITHOUT_LEAVING = """
import asyncio
from gossipchat import AsyncCluster, Cluster

async def main():
    first = AsyncCluster(name="first")
    await first.start()
    for _ in range(5):
        other = AsyncCluster(seeds=[str(first.address)])
        await other.start()
        await other.joined()
    first.answer("slow", lambda query: asyncio.sleep(3600))
    await first.query("slow", timeout=0.01)
    raise SystemExit("application error")

asyncio.run(main())
"""

PROGRAM_THAT_JOINS_AND_EXITS = """
import sys
from gossipchat import AsyncCluster, Cluster

cluster = Cluster(seeds=[sys.argv[1]], name="bob", data=sys.argv[2], broadcasts=True)
cluster.start()
cluster.joined()
cluster.broadcast(b"hello")
"""

PROGRAM_THAT_FORKS = """
import os, sys
from gossipchat import AsyncCluster, Cluster
from gossipchat.base.errors import ForkedError

cluster = Cluster(seeds=[sys.argv[1]], name="parent", data=sys.argv[2]).start()
cluster.joined()
address = cluster.address
changes = cluster.changes()
unstarted = Cluster(seeds=[sys.argv[1]], name="child")

def is_refused(call):
    try:
        call()
    except ForkedError as error:
        return "after the fork" in str(error)

if os.fork() == 0:
    calls = [cluster.members, cluster.start, cluster.joined, cluster.leave]
    calls += [cluster.changes, changes.__next__, lambda: cluster.owner("job")]
    print(all(map(is_refused, [*calls, lambda: cluster.name])), flush=True)
    unstarted.start().joined()
    sys.exit()
os.wait()

if os.fork() == 0:
    print(address, flush=True)
sys.stdin.read()
"""

PROGRAM_WITH_A_FORKED_WORKER = """
import multiprocessing, sys, threading
from gossipchat import AsyncCluster, Cluster

def finish(cluster):
    threading.main_thread().join()
    cluster.set_tags({"done": "yes"})

def work():
    cluster = Cluster(seeds=[sys.argv[1]], name="worker").start()
    cluster.joined()
    threading.Thread(target=finish, args=[cluster]).start()

worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
sys.exit(worker.exitcode)
"""

PROGRAM_THAT_IS_INTERRUPTED = """
import faulthandler, itertools, sys
from gossipchat import Cluster, UsageError

def interrupt(step):
    # Like a signal handler, a profile function runs in the middle of other code.
    steps = itertools.count()

    def handler(frame, event, arg):
        if next(steps) == step:
            interrupted.append(step)
            cluster.abort()
            cluster.gone()

    sys.setprofile(handler)

faulthandler.dump_traceback_later(100, exit=True)
interrupted = []
for step in itertools.count(0, int(sys.argv[1])):
    with Cluster() as cluster:
        events = cluster.events()
        cluster.event("deploy")
        interrupt(step)
        try:
            cluster.joined()
        except UsageError:
            assert step in interrupted
        next(events, None)
        sys.setprofile(None)
    if step not in interrupted:
        break
print(len(interrupted))
"""


def next_change(changes: "Queue[Change]", name: str) -> ChangeKind:
    """Wait for the next change to the member with the given name."""
    while True:
        change = changes.get(timeout=WAIT_TIMEOUT)
        if change.member.name == name:
            return change.kind


def watch(cluster: Cluster) -> "Queue[Change]":
    changes: Queue[Change] = Queue()
    cluster.subscribe(changes.put)
    return changes


def unused_port() -> int:
    with Cluster() as cluster:
        return cluster.address.port


def run_python(*args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *args], capture_output=True, text=True, timeout=120
    )


class ThreadedTestCase(IntegrationTestCase):
    query_timeout = 0.25
    """Seconds within which a member's own handler begins."""
    point_stride = 1
    """The distance between the points at which a call is interrupted."""

    def start(self, name: str, *seeds: Cluster, **options: Any) -> Cluster:
        """Start a member on its own thread, and wait until it has joined."""
        addresses = [str(seed.address) for seed in seeds]
        cluster = Cluster(seeds=addresses, name=name, **options).start()
        self.addCleanup(cluster.abort)
        cluster.joined()
        return cluster

    def capture_warnings(self) -> "Queue[logging.LogRecord]":
        records: Queue[logging.LogRecord] = Queue()
        handler = QueueHandler(records)
        handler.setLevel(logging.WARNING)
        logging.getLogger("gossipchat").addHandler(handler)
        self.addCleanup(logging.getLogger("gossipchat").removeHandler, handler)
        return records

    def call_from_log_observer(
        self, calls: Sequence[Callable[[], object]]
    ) -> Queue[object]:
        """
        Run ``calls`` from a log observer, on the thread of the next member to start.

        Returns:
            A queue that receives each call's result or exception.
        """
        results: Queue[object] = Queue()
        remaining = list(calls)
        earlier_threads = threading.enumerate()

        def observe(event: LogEvent) -> None:
            while remaining and threading.current_thread() not in earlier_threads:
                try:
                    results.put(remaining.pop(0)())
                except Exception as exc:
                    results.put(exc)

        observer: Any = observe
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        return results


class BlockingTests(ThreadedTestCase):
    def test_blocking_cluster_methods_finish_their_work_before_they_return(
        self,
    ) -> None:
        alice = self.start("alice", tags={"role": "seed"})
        changes = alice.changes()
        bob = self.start("bob", alice)
        self.assertEqual([member.name for member in bob.members()], ["alice", "bob"])
        self.assertIs(next(changes).kind, ChangeKind.JOINED)

        bob.set_tags({"role": "worker"})
        self.assertIs(next(changes).kind, ChangeKind.UPDATED)
        jobs = [f"job-{number}" for number in range(20)]
        for job in jobs:
            self.assertNotEqual(alice.owns(job), bob.owns(job))
            self.assertEqual(alice.owner(job, {"role": "worker"}), "bob")
        self.assertFalse(alice.owns("job", {"role": "db"}))
        with self.raises(RefusedError, "no live member"):
            alice.owner("job", {"role": "db"})
        with self.raises(UsageError, "512"):
            bob.set_tags({"role": "x" * 600})
        with self.raises(RefusedError, "only dead members"):
            alice.forget("bob")
        with self.raises(UsageError, "in use"):
            Cluster(listen=str(alice.address)).start()

        bob.leave()
        self.assertIs(next(changes).kind, ChangeKind.LEFT)
        self.assertTrue(all(alice.owns(job) for job in jobs))
        self.assertIsNone(bob.gone())
        self.assertEqual({bob.owner(job) for job in jobs}, {alice.name})
        self.assertFalse(any(bob.owns(job) for job in jobs))
        alice.leave()
        self.assertEqual(list(changes), [])

    def test_abort_stops_the_member_without_announcing_a_leave(self) -> None:
        alice = self.start("alice")
        bob = self.start("bob", alice)
        carol = AsyncCluster(name="carol", seeds=[str(alice.address)])
        asyncio.run(carol.start())
        asyncio.run(carol.joined())
        changes = watch(alice)

        for name, member, abort in [
            ("bob", bob, bob.abort),
            ("carol", carol, lambda: asyncio.run(carol.abort())),
        ]:
            address = member.address
            abort()

            with self.raises(UsageError, "has stopped"):
                member.members()
            with self.assertRaises(ConnectionRefusedError):
                socket.create_connection((address.host, address.port)).close()
            self.assertIs(next_change(changes, name), ChangeKind.FAILED)

    def test_member_keeps_working_while_a_callback_blocks(self) -> None:
        """The query handler also shows that a handler can use the blocking API."""
        alice = self.start("alice")
        is_blocked = threading.Event()
        release = threading.Event()
        self.addCleanup(release.set)
        queries: Queue[int] = Queue()

        def block(change: Change) -> None:
            is_blocked.set()
            release.wait()

        def count_members(query: IncomingQuery) -> None:
            queries.put(alice.status().members["alive"])

        alice.subscribe(block)
        alice.answer("count", count_members)
        bob = self.start("bob", alice)
        self.assertTrue(is_blocked.wait(WAIT_TIMEOUT))

        self.assertEqual(bob.join(), 1)
        alice.query("count", timeout=0.5 + self.query_timeout)
        self.assertEqual(queries.get(timeout=WAIT_TIMEOUT), 2)

    def test_waiting_to_join_succeeds_if_a_member_has_only_itself_as_a_seed(
        self,
    ) -> None:
        for listen, seed in [
            ("127.0.0.1", "127.0.0.1"),
            ("127.0.0.1", "localhost"),
            ("0.0.0.0", "127.0.0.1"),  # noqa: S104
        ]:
            port = unused_port()
            with Cluster(
                listen=f"{listen}:{port}",
                seeds=[f"{seed}:{port}"],
                advertise="192.0.2.1:7946",
                open=True,
            ) as cluster:
                cluster.joined()

    def test_waiting_to_join_times_out_if_no_seed_but_the_member_itself_responds(
        self,
    ) -> None:
        own = unused_port()
        other = unused_port()
        seeds = [f"localhost:{own}", f"127.0.0.1:{other}"]
        with Cluster(listen=f"127.0.0.1:{own}", seeds=seeds) as cluster:
            with self.raises(WaitTimeoutError, f"after 0.5 s: .*127.0.0.1:{other}"):
                cluster.joined(timeout=0.5)

            self.start("late", listen=f"127.0.0.1:{other}")
            cluster.joined()
            self.assertEqual(len(cluster.members()), 2)

    def test_waiting_for_a_member_that_was_never_started_is_an_error(self) -> None:
        cluster = Cluster()
        with self.raises(UsageError, "not been started"):
            cluster.joined()

        cluster.leave()

        with self.raises(UsageError, "has stopped"):
            cluster.joined()
        with self.raises(UsageError, "only once"):
            cluster.start()

    def test_blocking_calls_from_a_log_observer_raise_instead_of_deadlocking(
        self,
    ) -> None:
        cluster = Cluster(name="alice")
        changes = cluster.changes()
        calls = [cluster.leave, cluster.status, cluster.joined, changes.__next__]
        errors = self.call_from_log_observer(calls)

        cluster.start()
        self.addCleanup(cluster.abort)

        for _ in calls:
            error = errors.get(timeout=WAIT_TIMEOUT)
            self.assertIsInstance(error, UsageError)
            self.assertIn("would deadlock", str(error))
        self.assertEqual([member.name for member in cluster.members()], ["alice"])

    def test_properties_raise_a_usage_error_while_the_member_is_starting(self) -> None:
        """The first log event comes from binding the port, early in the start."""
        cluster = Cluster()
        calls = [lambda: cluster.name, lambda: cluster.address, lambda: cluster.key]
        errors = self.call_from_log_observer(calls)

        cluster.start()
        self.addCleanup(cluster.abort)

        for _ in calls:
            error = errors.get(timeout=WAIT_TIMEOUT)
            self.assertIsInstance(error, UsageError)
            self.assertIn("still starting", str(error))

    def test_member_is_told_when_it_loses_and_regains_its_name(self) -> None:
        seed = self.start("seed")
        first = self.start("web", seed)
        second = Cluster(seeds=[str(seed.address)], name="web")
        self.addCleanup(second.abort)
        changes = watch(second)

        def next_name() -> str:
            while True:
                change = changes.get(timeout=WAIT_TIMEOUT)
                if change.kind is ChangeKind.RENAMED:
                    return change.member.name

        second.start()
        fallback = next_name()
        self.assertNotEqual(fallback, "web")
        self.assertEqual(second.name, fallback)

        first.leave()
        self.assertEqual(next_name(), "web")
        self.assertEqual([each.name for each in second.members()], ["seed", "web"])
        owners = {second.owner(str(number)) for number in range(100)}
        self.assertEqual(owners, {"seed", "web"})

    @pytest.mark.full
    def test_member_leaves_when_its_program_exits(self) -> None:
        alice = self.start("alice")
        changes = watch(alice)
        data = str(self.make_directory())

        result = run_python(
            "-c", PROGRAM_THAT_JOINS_AND_EXITS, str(alice.address), data
        )

        self.assertEqual(result.returncode, 0)
        # Alice has no chat, so Bob leaves with the only copy of his broadcast.
        self.assertRegex(result.stderr, r"\Aleaving before any member has .*\n\Z")
        self.assertIs(next_change(changes, "bob"), ChangeKind.JOINED)
        self.assertIs(next_change(changes, "bob"), ChangeKind.LEFT)

    @pytest.mark.full
    @skipUnless(hasattr(os, "fork"), "this platform cannot fork")
    def test_forked_worker_leaves_after_its_last_thread_has_ended(self) -> None:
        alice = self.start("alice")
        changes = watch(alice)

        result = run_python("-c", PROGRAM_WITH_A_FORKED_WORKER, str(alice.address))

        self.assertEqual((result.returncode, result.stderr), (0, ""))
        kind = ChangeKind.JOINED
        while kind in (ChangeKind.JOINED, ChangeKind.UPDATED):
            kind = next_change(changes, "worker")
        self.assertIs(kind, ChangeKind.LEFT)

    @pytest.mark.full
    def test_signal_handler_can_stop_the_member_at_any_point_of_a_call(self) -> None:
        """The member's thread must never need a lock that the caller is holding."""
        result = run_python("-c", PROGRAM_THAT_IS_INTERRUPTED, str(self.point_stride))

        self.assertEqual((result.returncode, result.stderr), (0, ""))
        self.assertGreater(int(result.stdout), 20)

    @pytest.mark.full
    @skipUnless(hasattr(os, "fork"), "this platform cannot fork")
    def test_forked_child_cannot_use_or_stop_the_inherited_member_or_hold_its_port(
        self,
    ) -> None:
        """
        The first child tries to use the parent's member, starts its own, and exits. The
        second child outlives the parent, which is killed.
        """
        alice = self.start("alice")
        changes = watch(alice)
        data = str(self.make_directory())
        command = [sys.executable, "-c", PROGRAM_THAT_FORKS, str(alice.address), data]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as parent:
            assert parent.stdout is not None
            self.assertEqual(parent.stdout.readline(), "True\n")
            host, port = parent.stdout.readline().strip().split(":")
            self.assertIs(next_change(changes, "child"), ChangeKind.JOINED)
            self.assertIs(next_change(changes, "child"), ChangeKind.LEFT)
            self.assertEqual(alice.join(f"{host}:{port}"), 1)

            parent.kill()
            parent.wait()

            self.assertIs(next_change(changes, "parent"), ChangeKind.FAILED)
            with self.assertRaises(ConnectionRefusedError):
                socket.create_connection((host, int(port))).close()
            # The port and the lock on the data directory are free.
            self.start("parent", listen=f"{host}:{port}", data=data)


class JoiningTests(ThreadedTestCase):
    def test_member_without_a_key_is_told_about_both_shared_keys_and_teams(
        self,
    ) -> None:
        seed = self.start("seed", keyring=["AAECAwQFBgcICQoLDA0ODw=="])

        with (
            Cluster(seeds=[str(seed.address)]) as stranger,
            self.raises(RefusedError, "keyring=.*team.*invite"),
        ):
            stranger.join()

    def test_member_without_other_seeds_owns_every_key_once_started(self) -> None:
        address = f"127.0.0.1:{unused_port()}"
        for seeds in ([], [address]):
            with Cluster(listen=address, seeds=seeds) as cluster:
                self.assertTrue(cluster.owns("job"))

    @pytest.mark.full
    def test_member_owns_nothing_and_says_so_until_its_seed_is_up(self) -> None:
        records = self.capture_warnings()
        seed = f"127.0.0.1:{unused_port()}"
        tags = {"role": "worker"}
        with Cluster(seeds=[seed], tags=tags) as worker:
            owned_at_change: Queue[bool] = Queue()
            worker.subscribe(lambda _: owned_at_change.put(worker.owns("job", tags)))

            self.assertFalse(worker.owns("job", tags))
            with self.raises(RefusedError, f"event was not sent.*{seed}"):
                worker.event("deploy")
            with self.raises(RefusedError, "query was not sent"):
                worker.query("load")
            while "owns nothing" not in records.get(timeout=WAIT_TIMEOUT).getMessage():
                pass
            self.assertFalse(worker.status().healthy)

            self.start("seed", listen=seed)
            self.assertTrue(owned_at_change.get(timeout=WAIT_TIMEOUT))

    @pytest.mark.full
    def test_seed_starts_the_cluster_if_the_other_seed_is_down_but_not_if_refused(
        self,
    ) -> None:
        """Both contact the stranger: one as a seed, one at a remembered address."""
        data = self.make_directory()
        with (
            Cluster() as former,
            Cluster(seeds=[str(former.address)], data=data) as ran,
        ):
            ran.joined()
            address = str(former.address)
        key = "AAECAwQFBgcICQoLDA0ODw=="
        stranger = self.start("stranger", listen=address, keyring=[key])
        first = f"127.0.0.1:{unused_port()}"
        second = f"127.0.0.1:{unused_port()}"
        with (
            Cluster(listen=first, seeds=[first, str(stranger.address)]) as refused,
            Cluster(
                listen=second, seeds=[second, f"127.0.0.1:{unused_port()}"], data=data
            ) as alone,
        ):
            changes = watch(alone)

            self.assertIs(next_change(changes, alone.name), ChangeKind.JOINED)

            self.assertTrue(alone.owns("job"))
            self.assertFalse(refused.owns("job"))
            status = alone.status()
            self.assertFalse(status.healthy)
            self.assertIn("owns every key", " ".join(w.text for w in status.warnings))

    def test_event_that_is_sent_right_after_the_start_reaches_the_cluster(self) -> None:
        alice = self.start("alice")
        names: Queue[str] = Queue()
        alice.subscribe_events(lambda event: names.put(event.name))

        with Cluster(seeds=[str(alice.address)]) as bob:
            bob.event("deploy")

        self.assertEqual(names.get(timeout=WAIT_TIMEOUT), "deploy")


class ReadTests(ThreadedTestCase):
    def test_plain_calls_return_while_the_members_thread_is_blocked(self) -> None:
        """The thread waits for a log handler's lock, as it does for a `__repr__`."""
        alice = self.start("alice", data=self.make_directory(), broadcasts=True)
        store = alice.kv()
        is_blocked = threading.Event()
        release = threading.Event()
        self.addCleanup(release.set)

        def block() -> None:
            is_blocked.set()
            release.wait(WAIT_TIMEOUT)
            is_blocked.clear()

        alice._call_soon(block)
        self.assertTrue(is_blocked.wait(WAIT_TIMEOUT))

        self.assertEqual([each.name for each in alice.members()], [alice.name])
        self.assertEqual(alice.owner("job"), "alice")
        self.assertTrue(alice.owns("job"))
        self.assertEqual((store.get("key"), store.items()), (None, []))
        for iterate in (alice.changes, alice.events, store.watch):
            iterate().stop()
        alice.broadcasts(since=0).stop()
        for subscribe in (alice.subscribe, alice.subscribe_broadcasts, store.subscribe):
            subscribe(print)()
        self.assertTrue(is_blocked.is_set())

    def test_members_shows_new_tags_at_once_and_before_the_callback(self) -> None:
        alice = self.start("alice")
        shown: Queue[str] = Queue()
        alice.subscribe(lambda _: shown.put(alice.members()[0].tags["n"]))

        for number in map(str, range(20)):
            alice.set_tags({"n": number})

            self.assertEqual(alice.members()[0].tags["n"], number)
            self.assertEqual(shown.get(timeout=WAIT_TIMEOUT), number)

    def test_changing_the_result_of_members_does_not_affect_the_next(self) -> None:
        alice = self.start("alice", tags={"role": "web"})

        alice.members()[0].tags.clear()

        self.assertEqual(alice.members()[0].tags["role"], "web")

    async def test_members_follows_what_is_not_reported_as_a_change(self) -> None:
        """These are round-trip times, incarnations, and the members of the last run."""
        data = self.make_directory()
        fast = {"membership": {"probe_interval": 0.1, "probe_timeout": 0.05}}
        alice = await self.start_member("alice", data=data, overrides=fast)
        bob = await self.start_member("bob", alice, data=self.make_directory())
        await wait_until(lambda: alice.members()[1].rtt is not None)
        incarnation = bob.members()[1].incarnation

        running = bob._running()
        rumor = Suspect(incarnation=incarnation, node=bob.name, by=alice.name)
        running.driver.feed(PacketReceived(source=alice.address, messages=(rumor,)))

        for member in (bob, alice):
            await wait_until(
                lambda member=member: member.members()[1].incarnation > incarnation  # type: ignore[misc]
            )
        await bob.abort()
        await alice.leave()
        restarted = await self.start_member("alice", data=data)
        self.assertEqual([each.name for each in restarted.members()], ["alice", "bob"])


class CallbackThreadTests(ThreadedTestCase):
    def test_each_callback_keeps_one_thread_until_its_member_stops(self) -> None:
        alice = self.start("alice", data=self.make_directory(), broadcasts=True)
        store = alice.kv()
        sources: list[tuple[Callable[[Any], object], Callable[[str], object]]] = [
            (alice.subscribe, lambda text: alice.set_tags({"n": text})),
            (alice.subscribe_events, alice.event),
            (alice.subscribe_broadcasts, lambda text: alice.broadcast(text.encode())),
            (store.subscribe, lambda text: store.put(text, b"")),
            (
                partial(alice.answer, "load"),
                lambda _: alice.query("load", timeout=self.query_timeout),
            ),
        ]
        calls: Queue[threading.Thread] = Queue()
        threads = set()

        for subscribe, trigger in sources:
            subscribe(lambda _: calls.put(threading.current_thread()))
            for text in "abc":
                trigger(text)
                threads.add(calls.get(timeout=WAIT_TIMEOUT))
        alice.leave()

        self.assertEqual(len(threads), len(sources))
        self.assertTrue(all(thread.daemon for thread in threads))
        self.assertFalse(any(thread.is_alive() for thread in threads))

    def test_thread_ends_with_its_subscription_or_its_handler(self) -> None:
        alice = self.start("alice")
        calls: Queue[threading.Thread] = Queue()

        def note_thread(_: object) -> None:
            calls.put(threading.current_thread())

        ends = [alice.subscribe_events(note_thread), alice.answer("load", note_thread)]
        alice.event("deploy")
        alice.query("load", timeout=self.query_timeout)
        threads = [calls.get(timeout=WAIT_TIMEOUT) for _ in ends]

        for end in ends:
            end()

        for thread in threads:
            thread.join(WAIT_TIMEOUT)
            self.assertFalse(thread.is_alive())

    def test_busy_callback_gets_its_queued_items_after_the_member_has_left(
        self,
    ) -> None:
        alice = self.start("alice")
        release = threading.Event()
        self.addCleanup(release.set)
        calls: Queue[threading.Thread] = Queue()

        def block(_: object) -> None:
            release.wait()
            calls.put(threading.current_thread())

        alice.subscribe_events(block)
        for name in "abc":
            alice.event(name)
        alice.leave()
        release.set()

        (thread,) = {calls.get(timeout=WAIT_TIMEOUT) for _ in "abc"}
        thread.join(WAIT_TIMEOUT)
        self.assertFalse(thread.is_alive())

    def test_exception_is_logged_as_an_error_and_does_not_end_the_thread(self) -> None:
        alice = self.start("alice")
        records = self.capture_warnings()
        threads = set()

        def misbehave(item: Any) -> None:
            threads.add(threading.current_thread())
            raise SystemExit if item.name == "exit" else ValueError

        alice.subscribe_events(misbehave)
        for name in ("exit", "fail"):
            alice.event(name)
        logged = [records.get(timeout=WAIT_TIMEOUT) for _ in range(2)]
        self.assertEqual(len(threads), 1)
        alice.answer("fail", misbehave)
        alice.query("fail", timeout=self.query_timeout)
        logged.append(records.get(timeout=WAIT_TIMEOUT))

        self.assertEqual([record.levelname for record in logged], ["ERROR"] * 3)
        self.assertIn("misbehave raised an exception", logged[0].getMessage())
        self.assertEqual(len(self.flushLoggedErrors(SystemExit, ValueError)), 3)


class AsyncioTests(ThreadedTestCase):
    def test_member_warns_once_that_its_callbacks_have_lost_their_loop(self) -> None:
        records = self.capture_warnings()
        cluster = AsyncCluster()
        cluster.subscribe_events(print)
        asyncio.run(cluster.start())

        for name in "ab":
            asyncio.run(cluster.event(name))
        asyncio.run(cluster.leave())

        self.assertIn("no callback would run", records.get_nowait().getMessage())
        self.assertTrue(records.empty())

    def test_cluster_behaves_the_same_inside_an_event_loop(self) -> None:
        """With several workers, uvicorn imports an application inside its loop."""

        async def use_inside_loop() -> None:
            cluster = self.start("alice")
            threads: Queue[threading.Thread] = Queue()
            cluster.subscribe_events(lambda _: threads.put(threading.current_thread()))
            events = cluster.events()
            store = cluster.kv()
            store.put("report", b"ready")
            self.assertEqual(store.get("report"), b"ready")
            self.assertEqual(cluster.event("deploy").name, "deploy")
            # This blocks the loop, so the callback cannot be running on it.
            threads.get(timeout=WAIT_TIMEOUT)
            self.assertEqual((await anext(events)).name, "deploy")

        asyncio.run(use_inside_loop())

    def test_cluster_refuses_a_coroutine_handler(self) -> None:
        handler: Any = asyncio.sleep
        with self.raises(UsageError, "handler is a coroutine function"):
            Cluster().answer("load", handler)

    def test_callbacks_run_on_the_loop_that_started_the_member(self) -> None:
        """They are registered before any loop exists, as at the top of a module."""
        cluster = AsyncCluster()
        loops: asyncio.Queue[asyncio.AbstractEventLoop] = asyncio.Queue()

        def note_loop(_: object) -> None:
            loops.put_nowait(asyncio.get_running_loop())

        cluster.subscribe_events(note_loop)
        cluster.answer("load", note_loop)

        async def trigger_callbacks() -> None:
            async with cluster, asyncio.timeout(WAIT_TIMEOUT):
                store = await cluster.kv()
                await asyncio.to_thread(store.subscribe, note_loop)
                await store.put("key", b"value")
                await cluster.event("deploy")
                await cluster.query("load", timeout=self.query_timeout)
                for _ in range(3):
                    self.assertIs(await loops.get(), asyncio.get_running_loop())

        asyncio.run(trigger_callbacks())
        with self.raises(UsageError, "no callback would run"):
            cluster.subscribe(note_loop)

    def test_member_leaves_when_its_coroutine_is_discarded_outside_the_loop(
        self,
    ) -> None:
        cluster = AsyncCluster()

        async def run_until_interrupted() -> None:
            async with cluster:
                loop.stop()
                await loop.create_future()

        loop = asyncio.new_event_loop()
        coroutine = run_until_interrupted()
        task = loop.create_task(coroutine)
        loop.run_forever()

        coroutine.close()

        self.assertIsNone(loop.run_until_complete(cluster.gone()))
        task.cancel()
        loop.run_until_complete(asyncio.gather(task, return_exceptions=True))
        loop.close()

    def test_canceling_start_does_not_stop_the_member(self) -> None:
        async def cancel_start() -> None:
            cluster = AsyncCluster(listen="localhost:0")
            starting = asyncio.create_task(cluster.start())
            await asyncio.sleep(0)  # Let the call begin.
            starting.cancel()
            await cluster.joined()
            await cluster.leave()
            self.assertIsNone(await cluster.gone())

        asyncio.run(cancel_start())

    def test_canceling_a_wait_loses_no_events_and_does_not_stop_the_member(
        self,
    ) -> None:
        async def cancel_and_continue() -> None:
            threads: asyncio.Queue[threading.Thread] = asyncio.Queue()
            seed = f"127.0.0.1:{port}"
            async with AsyncCluster(seeds=[seed], name="alice") as alice:
                events = alice.events()
                alice.subscribe_events(
                    lambda event: threads.put_nowait(threading.current_thread())
                )
                for waiting in (alice.joined(None), alice.gone(), anext(events)):
                    with self.assertRaises(TimeoutError):
                        await asyncio.wait_for(waiting, 0.01)

                self.addCleanup(Cluster(listen=seed).start().abort)
                await alice.joined()
                await alice.event("deploy")
                self.assertEqual((await anext(events)).name, "deploy")
                self.assertIs(await threads.get(), threading.current_thread())

                leaving = asyncio.create_task(alice.leave())
                await asyncio.sleep(0)  # Let the call begin.
                leaving.cancel()
                self.assertIsNone(await alice.gone())
                with self.raises(UsageError, "has stopped"):
                    await alice.event("deploy")

        port = unused_port()
        asyncio.run(asyncio.wait_for(cancel_and_continue(), WAIT_TIMEOUT))

    @pytest.mark.full
    def test_library_works_in_two_successive_event_loops_without_warnings(self) -> None:
        options = ["-W", "default", "-W", IGNORE_SPARE_DESCRIPTOR]
        if Version(twisted_version) < Version("26.10"):
            # These releases do not close the socket of a port that is in use.
            options += ["-W", "ignore:unclosed <socket.socket"]

        result = run_python(*options, "-c", WELL_BEHAVED_PROGRAM)

        one_run = "[b'ABC']\nstill running\nport in use True\nbob joined\nbob left\n"
        self.assertEqual(result.stderr, "")
        self.assertEqual(result.stdout, 2 * one_run)
        self.assertEqual(result.returncode, 0)

    @pytest.mark.full
    def test_program_exits_cleanly_even_if_its_members_never_leave(self) -> None:
        result = run_python("-c", PROGRAM_THAT_EXITS_WITHOUT_LEAVING)

        self.assertEqual(result.stderr, "application error\n")
        self.assertEqual(result.stdout, "")
        self.assertEqual(result.returncode, 1)

    @pytest.mark.full
    def test_documented_example_passes_with_default_pytest_settings(self) -> None:
        example = str(EXAMPLES / "test_registry.py")

        result = run_python(
            "-m", "pytest", "-p", "no:cacheprovider", "-c", "/dev/null", example
        )

        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)


class ChildTestCase(InChildProcesses):
    query_timeout = 2.0
    point_stride = 6


class ChildBlockingTests(ChildTestCase, BlockingTests):
    @pytest.mark.skip(reason="a child's first log event follows its start")
    def test_properties_raise_a_usage_error_while_the_member_is_starting(self) -> None:
        pass

    @pytest.mark.soak  # It starts a child for each point.
    def test_signal_handler_can_stop_the_member_at_any_point_of_a_call(self) -> None:
        super().test_signal_handler_can_stop_the_member_at_any_point_of_a_call()


class ChildJoiningTests(ChildTestCase, JoiningTests):
    pass


class ChildReadTests(ChildTestCase, ReadTests):
    pass


class ChildCallbackThreadTests(ChildTestCase, CallbackThreadTests):
    pass


class ChildAsyncioTests(ChildTestCase, AsyncioTests):
    pass
