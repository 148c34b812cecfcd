"""Test the key-value store through the library, on real sockets and files."""

import asyncio
import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path
from queue import Queue
from typing import Any

import pytest
from twisted.internet.defer import gatherResults
from twisted.internet.task import deferLater
from twisted.logger import LogEvent, formatEvent, globalLogPublisher

from gossipchat import (
    AsyncCluster,
    Cluster,
    KeyChange,
    RefusedError,
    TwistedCluster,
    TwistedKeyValueStore,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.cluster.kv.events import Write, WriteResult
from gossipchat.cluster.member.key_value import MAX_QUEUED_WRITES
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase, wait_until
from tests.modes import InChildProcesses
from tests.reactors import reactor


async def warning_texts(member: TwistedCluster) -> dict[str, str]:
    status = await member.status()
    return {warning.code: warning.text for warning in status.warnings}


class KeyValueTestCase(IntegrationTestCase):
    async def open_store(
        self, name: str, *seeds: TwistedCluster, **options: Any
    ) -> tuple[TwistedCluster, TwistedKeyValueStore]:
        member = await self.start_member(name, *seeds, **options)
        return member, await member.kv()

    async def restart(self, name: str, data: Path) -> TwistedCluster:
        member = TwistedCluster(name=name, data=data)
        self.addCleanup(member.abort)
        await member.start()
        return member


class ReadingAndWritingTests(KeyValueTestCase):
    @pytest.mark.full
    async def test_members_of_every_kind_share_the_store(self) -> None:
        """The first member never opens the store, and still passes it on."""
        data = self.make_directory()
        unaware = await self.start_member("unaware", data=data)
        writer, store = await self.open_store("writer", unaware)
        self.assertFalse((data / "kv.db").exists())
        await store.put("flags/b", bytearray(b"on"))
        await store.put("flags/a", b"")
        await store.put("other", b"x")
        await store.delete("other")
        await writer.leave()

        _, copy = await self.open_store(
            "chatty", unaware, broadcasts=True, data=self.make_directory()
        )

        self.assertEqual(copy.items(), [("flags/a", b""), ("flags/b", b"on")])
        self.assertEqual(copy.items("flags/b"), [("flags/b", b"on")])
        self.assertEqual(copy.get("flags/a", "default"), b"")
        self.assertEqual(copy.get("other", "default"), "default")
        self.assertEqual(store.get("flags/b"), b"on")
        with self.raises(UsageError, "has stopped"):
            await store.put("flags/a", b"late")

    async def test_watch_and_callback_get_values_changes_and_expiry(self) -> None:
        member, store = await self.open_store("alice")
        await store.put("a/1", b"1")
        watch = store.watch("a/")
        called: list[KeyChange] = []
        store.subscribe(called.append, "a/")
        first = await anext(watch)
        self.assertEqual((first.key, first.value), ("a/1", b"1"))
        expected = [first, KeyChange("a/1", None)]
        await wait_until(lambda: called)

        await store.put("b", b"2")
        await store.put("a/1", b"1", ttl=0.05)

        self.assertEqual(await anext(watch), expected[1])
        await wait_until(lambda: called == expected)
        await member.leave()
        self.assertEqual([change async for change in watch], [])

    async def test_change_says_who_wrote_it_and_when_it_expires(self) -> None:
        alice, store = await self.open_store("alice")
        before_ms = int(time.time() * 1000)
        await store.put("a", b"", ttl=600)
        await store.put("b", b"", owned=True)
        await store.put("c", b"")
        after_ms = time.time() * 1000 + 1

        _, copy = await self.open_store("bob", alice)
        self.assertEqual(len(copy.items()), 3)
        watch = copy.watch()
        for _ in range(3):
            change = await anext(watch)
            assert change.written_ms is not None
            self.assertEqual(change.writer, "alice")
            self.assertTrue(before_ms <= change.written_ms <= after_ms)
            expires_ms = change.written_ms + 600_000 if change.key == "a" else None
            self.assertEqual(change.expires_ms, expires_ms)

    async def test_delete_returns_whether_there_was_a_value(self) -> None:
        """The calls overlap, so each must count the writes that are not saved yet."""
        _, store = await self.open_store("alice")

        calls: list[Any] = [store.delete("key"), store.put("key", b"")]
        calls += [store.delete("key"), store.delete("key")]

        self.assertEqual([await call for call in calls], [False, None, True, False])

    async def test_owned_value_of_an_earlier_run_does_not_count(self) -> None:
        data = self.make_directory()
        member, store = await self.open_store("alice", data=data)
        await store.put("key", b"", owned=True)
        await member.abort()

        member = await self.restart("alice", data)
        store = await member.kv()

        self.assertEqual(store.items(), [])
        with self.raises(WaitTimeoutError, "lacks required keys"):
            await member.kv(0.01, require=["key"])
        self.assertIs(await store.delete("key"), False)

    @pytest.mark.full
    async def test_restarted_member_without_seeds_opens_with_owned_values(self) -> None:
        """The worker has no data directory, so it is remembered as having left."""
        data = self.make_directory()
        founder = await self.start_member("founder", data=data)
        _, store = await self.open_store("worker", founder)
        await store.put("key", b"", owned=True)
        await founder.leave()

        founder = await self.restart("founder", data)
        copy = await founder.kv()

        self.assertEqual(copy.items(), [("key", b"")])

    async def test_value_expires_on_time_while_the_reactor_is_blocked(self) -> None:
        _, store = await self.open_store("alice")
        await store.put("key", b"value", ttl=0.02)

        expired_at = time.time() + 0.03
        while time.time() < expired_at:
            pass

        self.assertIsNone(store.get("key"))
        self.assertEqual(store.items(), [])

    async def test_write_without_a_disk_lets_the_reactor_run(self) -> None:
        _, store = await self.open_store("alice")
        turns: list[None] = []
        reactor.callLater(0, turns.append, None)

        await store.put("key", b"value")

        self.assertTrue(turns)

    async def test_key_may_be_of_a_subclass_of_str(self) -> None:
        class Markup(str):
            __slots__ = ()

        _, store = await self.open_store("alice")

        await store.put(Markup("key"), b"value")

        self.assertEqual(store.items(), [("key", b"value")])

    async def test_bad_input_is_explained_and_changes_nothing(self) -> None:
        member, typed = await self.open_store(
            "alice", overrides={"kv": {"max_bytes": 1500}}
        )
        store: Any = typed
        await store.put("key", bytes(600))
        calls = {
            "value is 'text', but must be bytes": lambda: store.put("key", "text"),
            "value is None": lambda: store.put("key", None),
            "key is bytes, but must be str": lambda: store.get(b"key"),
            "key is int": lambda: store.delete(1),
            "ttl is True": lambda: store.put("key", b"", ttl=True),
            "ttl is 0": lambda: store.put("key", b"", ttl=0),
            "cannot also have a ttl": lambda: store.put("key", b"", ttl=1, owned=True),
            "owned is 1": lambda: store.put("key", b"", owned=1),
            "30,001 bytes": lambda: store.put("key", bytes(30_001)),
            "513 bytes": lambda: store.delete("k" * 513),
            "timeout is -1": lambda: store.flush(-1),
            "require is 'key'": lambda: member.kv(require="key"),
        }

        for message, call in calls.items():
            with self.raises(UsageError, message):
                await call()
        with self.raises(RefusedError, "Raise kv.max_bytes"):
            await store.put("second", b"")

        self.assertEqual(store.items(), [("key", bytes(600))])
        self.assertIn("kv.max_bytes", (await warning_texts(member))["messages_refused"])

    async def test_store_that_fills_with_tombstones_warns_and_turns_unhealthy(
        self,
    ) -> None:
        member, store = await self.open_store(
            "alice", overrides={"kv": {"max_bytes": 20_000}}
        )
        codes: set[str] = set()

        with self.raises(RefusedError, "too full"):
            for number in range(100):
                await store.put(str(number), bytes(1000))
                await store.delete(str(number))
                codes.update(await warning_texts(member))

        self.assertEqual(codes, {"near_limit"})
        self.assertFalse((await member.status()).healthy)
        self.assertIn("100%", (await warning_texts(member))["messages_refused"])


class WaitingTests(KeyValueTestCase):
    async def test_opening_waits_for_required_keys(self) -> None:
        member, store = await self.open_store("alice")
        await store.put("a", b"1")
        with self.raises(WaitTimeoutError, "lacks required keys after 0 s: 'b'$"):
            await member.kv(0, require=["a", "b"], stale=True)
        opening = member.kv(None, require=["a", "b"])
        self.assertNoResult(opening)

        await store.put("b", b"2")

        self.assertEqual((await opening).get("b"), b"2")

    @pytest.mark.full
    async def test_member_without_seeds_loads_the_store_after_it_joins(self) -> None:
        alice, store = await self.open_store("alice")
        await store.put("key", b"value")
        bob = await self.start_member("bob")

        await bob.join(str(alice.address))

        self.assertEqual((await bob.kv()).get("key"), b"value")

    async def test_wait_ends_when_the_member_stops(self) -> None:
        member, _ = await self.open_store("alice")
        opening = member.kv(None, require=["never"])

        await member.leave()

        with self.raises(UsageError, "has stopped"):
            await opening

    @pytest.mark.full
    async def test_member_that_restarts_alone_needs_stale(self) -> None:
        data = self.make_directory()
        alice, _ = await self.open_store("alice", data=data)
        bob, store = await self.open_store("bob", alice, data=self.make_directory())
        await store.put("key", b"value")
        await store.flush()
        await alice.leave()
        await bob.abort()

        alice = await self.restart("alice", data)

        with self.raises(WaitTimeoutError, "not loaded .* unreachable: bob"):
            await alice.kv(0.2)
        self.assertEqual((await alice.kv(stale=True)).get("key"), b"value")

    @pytest.mark.full
    async def test_old_copy_does_not_satisfy_require_on_an_empty_member(self) -> None:
        data = self.make_directory()
        alice, store = await self.open_store("alice", data=data)
        bob = await self.start_member("bob", alice, data=self.make_directory())
        await store.put("key", b"old")
        await alice.abort()
        await bob.abort()
        worker, empty = await self.open_store("worker")

        alice = await self.restart("alice", data)
        await alice.join(str(worker.address))
        await wait_until(empty.items)

        with self.raises(WaitTimeoutError, "on the disk of bob"):
            await alice.kv(1.5)
        with self.raises(WaitTimeoutError, "the copy of alice may be old"):
            await worker.kv(0.05, require=["key"])
        await worker.kv(0)  # A store that was open stays open.
        directory = self.make_directory()
        for _ in range(2):  # The second run has the old value on its disk.
            job = await self.start_member("job", alice, data=directory, broadcasts=True)
            with self.raises(WaitTimeoutError, "the copy of alice may be old"):
                await job.kv(1.5)
            await job.leave()
        await alice.forget("bob")
        await worker.kv(require=["key"])

    @pytest.mark.full
    async def test_flush_and_leave_report_a_write_without_a_second_copy(self) -> None:
        events: list[LogEvent] = []
        observer: Any = events.append
        globalLogPublisher.addObserver(observer)
        self.addCleanup(globalLogPublisher.removeObserver, observer)
        data = self.make_directory()
        alice, store = await self.open_store("alice", data=data)
        await store.flush(0)
        unawaited = store.put("key", b"value")

        await alice.leave()

        await unawaited
        self.assertIn("wait for its next start", " ".join(map(formatEvent, events)))
        alice = await self.restart("alice", data)
        store = await alice.kv()
        with self.raises(WaitTimeoutError, "there is no other gossipchat member"):
            await store.flush(0.05)
        await self.start_member("bob", alice)
        await store.flush()


class FileTests(KeyValueTestCase):
    @pytest.mark.full
    async def test_write_fails_and_member_is_unhealthy_while_it_cannot_save(
        self,
    ) -> None:
        data = self.make_directory()
        member, store = await self.open_store("alice", data=data)
        (data / "kv.db").mkdir()

        with self.raises(RefusedError, "kv.db"):
            await store.put("key", b"value")

        self.assertIsNone(store.get("key"))
        self.assertIn("storage_failing", await warning_texts(member))
        (data / "kv.db").rmdir()
        await store.put("key", b"value")
        self.assertTrue((await member.status()).healthy)

    @pytest.mark.full
    async def test_damaged_file_is_reported_and_fetched_again(self) -> None:
        alice, store = await self.open_store("alice")
        await store.put("key", b"value")
        data = self.make_directory()
        (data / "kv.db").write_bytes(b"garbage" * 1000)

        bob, copy = await self.open_store("bob", alice, data=data)

        self.assertEqual(copy.get("key"), b"value")
        self.assertIn("kv.db.damaged-1", (await warning_texts(bob))["data_damaged"])


class QueueTests(KeyValueTestCase):
    """Each test's first write starts a transaction, behind which the others wait."""

    async def open_store(
        self, name: str, *seeds: TwistedCluster, **options: Any
    ) -> tuple[TwistedCluster, TwistedKeyValueStore]:
        opened = await super().open_store(name, *seeds, **options)
        await deferLater(reactor, 0)  # Inside an event, no transaction starts at once.
        return opened

    async def test_writes_during_a_transaction_wake_nobody_and_keep_their_order(
        self,
    ) -> None:
        member, store = await self.open_store("alice", data=self.make_directory())
        service = member._lifecycle.running().kv
        results: list[WriteResult] = []
        store.put("key", b"first")

        wakeups = [
            service.queue_write(Write(key="key", value=value), results.append)
            for value in (None, None, b"last")
        ]

        self.assertEqual(wakeups, [False] * 3)
        await wait_until(lambda: results)
        self.assertEqual(results, [True, False, False])
        self.assertEqual(store.get("key"), b"last")

    async def test_full_store_refuses_a_long_queue_without_waiting_for_the_disk(
        self,
    ) -> None:
        _, store = await self.open_store(
            "alice", overrides={"kv": {"max_bytes": 40_000}}
        )
        first = store.put("first", bytes(30_000))
        errors: list[object] = []

        for number in range(MAX_QUEUED_WRITES + 1):
            store.put(str(number), bytes(30_000)).addErrback(errors.append)

        self.assertEqual(len(errors), MAX_QUEUED_WRITES + 1)
        await first

    async def test_flush_and_leave_include_the_queued_writes(self) -> None:
        alice, copy = await self.open_store("alice")
        bob, store = await self.open_store("bob", alice, data=self.make_directory())

        for value, finish in ((b"flushed", store.flush), (b"left", bob.leave)):
            await deferLater(reactor, 0)
            writes = [store.put(key, value) for key in "ab"]
            await finish()
            self.assertEqual(copy.items(), [("a", value), ("b", value)])
            await gatherResults(writes)

    async def test_queued_write_precedes_a_command_for_the_handover(self) -> None:
        """Otherwise, a key could move before a write that its callback has begun."""
        data = self.make_directory()
        member, store = await self.open_store("alice", data=data)
        await store.put("key", b"old")
        await deferLater(reactor, 0)

        with closing(sqlite3.connect(data / "kv.db")) as other:
            other.execute("BEGIN IMMEDIATE")
            blocked = store.put("key", b"new")
            queued = store.delete("missing")
            member.subscribe_ownership(lambda _: None, ["key"])
            await queued

        await blocked  # The wait for the lock has not timed out.

    async def test_abort_ends_every_write_with_an_outcome_that_is_true(self) -> None:
        data = self.make_directory()
        member, store = await self.open_store("alice", data=data)
        outcomes: dict[str, Any] = {}
        for key in "ab":
            store.put(key, b"").addBoth(partial(outcomes.__setitem__, key))

        await member.abort()

        copy = await (await self.restart("alice", data)).kv()
        self.assertEqual(outcomes.keys(), {"a", "b"})
        if outcomes["b"] is None:
            self.assertEqual(copy.get("b"), b"")
        elif outcomes["b"].check(UsageError):
            self.assertIsNone(copy.get("b"))


class ThreadedTests(IntegrationTestCase):
    @pytest.mark.full
    def test_synchronous_and_asyncio_programs_share_the_store(self) -> None:
        async def follow(seed: str) -> list[KeyChange]:
            async with (
                AsyncCluster(seeds=[seed]) as cluster,
                asyncio.timeout(WAIT_TIMEOUT),
            ):
                store = await cluster.kv(require=["question"])
                watch = store.watch("question")
                changes = [await anext(watch)]
                await asyncio.gather(
                    store.put("answer", b"42"), store.delete("question")
                )
                await store.flush()
                return [*changes, await anext(watch)]

        with Cluster() as cluster:
            store = cluster.kv()
            answers: Queue[KeyChange] = Queue()
            store.subscribe(answers.put, "answer")
            store.put("question", b"?")

            changes = asyncio.run(follow(str(cluster.address)))

            self.assertEqual([change.value for change in changes], [b"?", None])
            self.assertEqual(store.items(), [("answer", b"42")])
            self.assertEqual(answers.get(timeout=WAIT_TIMEOUT).value, b"42")


class ChildThreadedTests(InChildProcesses, ThreadedTests):
    pass
