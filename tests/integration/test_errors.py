"""Provoke each exception in the library's reference, through each of its classes."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from typing import Any
from unittest import skipUnless

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThreadPool
from twisted.python.threadpool import ThreadPool

from gossipchat import (
    AsyncCluster,
    BroadcastLostError,
    Cluster,
    GossipChatError,
    PartialBroadcastError,
    PositionError,
    RefusedError,
    SlowConsumerError,
    StorageError,
    TwistedCluster,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.cluster.member.async_utils import deferred
from gossipchat.cluster.membership.core.members import TAG_BYTES
from gossipchat.library.subscriptions import MAX_UNREAD_BYTES
from tests.integration.support import IntegrationTestCase, wait_until
from tests.modes import InChildProcesses
from tests.reactors import reactor

KEY = "AAECAwQFBgcICQoLDA0ODw=="
DEAD_SEED = "127.0.0.1:1"

PROGRAM_THAT_FORKS = """
import asyncio, inspect, os, sys
import gossipchat

cluster = getattr(gossipchat, sys.argv[1])()
if inspect.iscoroutine(starting := cluster.start()):
    asyncio.run(starting)
if os.fork() == 0:
    try:
        cluster.members()
    except gossipchat.ForkedError:
        print("forked", flush=True)
    os._exit(0)
os.wait()
"""


class TwistedErrorTests(IntegrationTestCase):
    """The subclasses repeat these tests for the other two kinds of cluster."""

    cluster_class: Any = TwistedCluster
    many = 100_000
    """More large broadcasts than a test waits for."""

    def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Begin a call that waits. An error that it raises at once fails the test."""
        try:
            return method(*args, **kwargs)
        except Exception as error:
            self.fail(f"the call raised {error!r} instead of returning a Deferred")

    @deferred
    async def read(self, subscription: Any) -> list[Any]:
        return [item async for item in subscription]

    async def start(self, **options: Any) -> Any:
        cluster = self.cluster_class(**options)
        self.addCleanup(self.call, cluster.abort)
        return await self.call(cluster.start)

    async def start_with_log(self, **options: Any) -> Any:
        return await self.start(data=self.make_directory(), broadcasts=True, **options)

    async def expect(
        self, error_class: type[Exception], pattern: str, result: Deferred[Any]
    ) -> Any:
        """Assert that a call fails with exactly this class, and return its error."""
        with self.assertRaises(error_class) as caught:
            await result
        self.assertIs(type(caught.exception), error_class)
        self.assertRegex(str(caught.exception), pattern)
        return caught.exception

    async def test_call_that_can_never_work_raises_a_usage_error(self) -> None:
        cluster = await self.start()
        store = await self.call(cluster.kv)
        calls = [
            ("broadcasts=True", partial(cluster.broadcast, b"a")),
            ("broadcasts=True", cluster.flush),
            ("must be a list", partial(cluster.broadcast_many, b"a")),
            ("too large", partial(cluster.event, "deploy", bytes(5000))),
            ("needs a name", partial(cluster.event, "")),
            ("too large", partial(cluster.query, "load", bytes(5000))),
            ("must not be empty", partial(cluster.query, "")),
            ("regular expression", partial(cluster.query, "load", tags={"a": "("})),
            ("512", partial(cluster.set_tags, {"role": "x" * 600})),
            ("itself", partial(cluster.forget, cluster.name)),
            ("not encrypted", partial(cluster.keyring, "list")),
            ("key is bytes", partial(cluster.keyring, "install", bytes(16))),
            ("30,001 bytes", partial(store.put, "key", bytes(30_001))),
            ("only once", cluster.start),
        ]

        for pattern, call in calls:
            await self.expect(UsageError, pattern, self.call(call))

    async def test_negative_timeout_raises_a_usage_error(self) -> None:
        cluster = await self.start_with_log()
        store = await self.call(cluster.kv)
        query = partial(cluster.query, "load")

        for wait in (cluster.joined, cluster.kv, cluster.flush, cluster.caught_up):
            await self.expect(UsageError, "negative", self.call(wait, timeout=-1))
        await self.expect(UsageError, "negative", self.call(store.flush, timeout=-1))
        await self.expect(UsageError, "positive", self.call(query, timeout=-1))

    async def test_timeout_that_no_float_can_hold_is_accepted(self) -> None:
        cluster = await self.start_with_log()

        self.assertEqual(await self.call(cluster.caught_up, timeout=10**400), 0)

    async def test_every_call_of_a_stopped_member_raises_a_usage_error(self) -> None:
        cluster = await self.start_with_log(keyring=[KEY])
        store = await self.call(cluster.kv)
        await self.call(cluster.abort)
        calls = [
            cluster.joined,
            partial(cluster.join, DEAD_SEED),
            cluster.status,
            cluster.metrics,
            partial(cluster.set_tags, {}),
            partial(cluster.forget, "bob"),
            partial(cluster.rtt, "bob"),
            cluster.reachability,
            partial(cluster.keyring, "list"),
            partial(cluster.event, "deploy"),
            partial(cluster.query, "load"),
            cluster.kv,
            partial(cluster.broadcast, b"a"),
            partial(cluster.broadcast_many, [b"a"]),
            cluster.flush,
            cluster.caught_up,
            partial(store.put, "key", b"value"),
            partial(store.delete, "key"),
            store.flush,
        ]

        for call in calls:
            await self.expect(UsageError, "has stopped", self.call(call))

    async def test_stopped_member_accepts_no_function_that_it_would_never_call(
        self,
    ) -> None:
        cluster = await self.start_with_log()
        store = await self.call(cluster.kv)
        await self.call(cluster.leave)
        registrations = [
            cluster.subscribe,
            cluster.subscribe_events,
            cluster.subscribe_broadcasts,
            partial(cluster.answer, "load"),
            store.subscribe,
        ]

        for register in registrations:
            # These tests close an AsyncCluster's loop after each call.
            with self.raises(UsageError, "has stopped|loop .* is closed"):
                register(print)

    async def test_call_that_may_work_later_raises_a_refused_error(self) -> None:
        cluster = await self.start(overrides={"kv": {"max_bytes": 1500}})
        store = await self.call(cluster.kv)
        calls = [
            ("could not join", partial(cluster.join, DEAD_SEED)),
            ("no member named", partial(cluster.rtt, "bob")),
            ("too full", partial(store.put, "key", bytes(2000))),
        ]

        for pattern, call in calls:
            await self.expect(RefusedError, pattern, self.call(call))
        self.assertEqual(store.items(), [])

    async def test_wait_that_runs_out_of_time_raises_a_wait_timeout_error(self) -> None:
        cluster = await self.start_with_log(seeds=[DEAD_SEED])
        store = await self.call(cluster.kv, stale=True)
        await self.call(store.put, "key", b"value")
        await self.call(cluster.broadcast, b"a")
        waits = [cluster.joined, cluster.kv, cluster.flush, cluster.caught_up]

        for wait in (*waits, store.flush):
            await self.expect(WaitTimeoutError, "after 0.01 s", self.call(wait, 0.01))

    async def test_query_that_a_stop_interrupts_does_not_claim_to_have_done_nothing(
        self,
    ) -> None:
        cluster = await self.start()
        bob = await self.start_member("bob", cluster)
        queries: list[object] = []
        bob.answer("restart", queries.append)
        query = self.call(cluster.query, "restart", timeout=60)
        await wait_until(lambda: queries)

        await self.call(cluster.abort)

        await self.expect(GossipChatError, "may have taken effect", query)

    @pytest.mark.full
    async def test_interrupted_batch_raises_a_partial_broadcast_error(self) -> None:
        cluster = await self.start_with_log()
        sending = self.call(cluster.broadcast_many, [bytes(30_000)] * self.many)
        while (await self.call(cluster.status)).entries < 3:
            pass

        await self.call(cluster.abort)

        error = await self.expect(PartialBroadcastError, "only the first", sending)
        self.assertGreater(error.sent_count, 0)
        self.assertIsInstance(error.__cause__, GossipChatError)

    @pytest.mark.full
    async def test_expiry_of_the_only_copy_raises_a_broadcast_lost_error(self) -> None:
        retention = {"max_age": 1, "trim_interval": 0.1}
        cluster = await self.start_with_log(overrides={"retention": retention})
        await self.call(cluster.broadcast, b"lost")

        with self.raises(BroadcastLostError, "retention has deleted"):
            while True:
                with contextlib.suppress(WaitTimeoutError):
                    await self.call(cluster.flush, 0.1)

    async def test_foreign_position_raises_a_position_error(self) -> None:
        cluster = await self.start_with_log()

        with self.assertRaises(PositionError) as caught:
            cluster.broadcasts(since=12345)

        self.assertEqual(caught.exception.position, 0)

    @pytest.mark.full
    async def test_unread_iterator_raises_a_slow_consumer_error(self) -> None:
        cluster = await self.start()
        changes = cluster.changes()
        tags = {f"{number:02}": "" for number in range(70)}
        await self.call(cluster.set_tags, tags)

        for number in range(MAX_UNREAD_BYTES // (len(tags) * TAG_BYTES)):
            await self.call(cluster.set_tags, {"n": str(number)})

        await self.expect(SlowConsumerError, "dropped", self.read(changes))

    async def test_locked_data_directory_raises_a_storage_error(self) -> None:
        data = self.make_directory()
        await self.start(data=data)

        second = self.cluster_class(data=data)

        await self.expect(StorageError, "in use", self.call(second.start))


class BlockingErrorTests(TwistedErrorTests):
    cluster_class: Any = Cluster

    def setUp(self) -> None:
        self.pool = ThreadPool(minthreads=0)
        self.pool.start()
        self.addCleanup(self.pool.stop)

    def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return deferToThreadPool(reactor, self.pool, method, *args, **kwargs)

    def read(self, subscription: Any) -> Any:
        return self.call(list, subscription)

    @pytest.mark.full
    @skipUnless(hasattr(os, "fork"), "this platform cannot fork")
    def test_use_in_a_forked_child_raises_a_forked_error(self) -> None:
        name = self.cluster_class.__name__
        command = [sys.executable, "-c", PROGRAM_THAT_FORKS, name]

        output = subprocess.check_output(command, text=True, timeout=120)

        self.assertEqual(output, "forked\n")


class AsyncErrorTests(BlockingErrorTests):
    cluster_class = AsyncCluster

    def call(self, method: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        return super().call(asyncio.run, method(*args, **kwargs))

    def read(self, subscription: Any) -> Any:
        async def read_all() -> list[Any]:
            return [item async for item in subscription]

        return self.call(read_all)


class ChildBlockingErrorTests(InChildProcesses, BlockingErrorTests):
    many = 4000  # The child gets a copy of each.


class ChildAsyncErrorTests(InChildProcesses, AsyncErrorTests):
    many = 4000  # The child gets a copy of each.
