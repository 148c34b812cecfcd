"""
Test that a followed key is handed over in order, in the three kinds of cluster.

With ``FOREVER`` as the grace, a test times out if a member waits where it must not.
"""

import gc
import re
from collections.abc import Awaitable, Callable
from threading import Event
from typing import Any

import pytest
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from gossipchat import (
    Cluster,
    ClusterService,
    IncomingQuery,
    OwnershipChange,
    RefusedError,
    Status,
    TwistedCluster,
    UsageError,
    owner_of,
)
from tests.integration.support import (
    POLL_INTERVAL,
    IntegrationTestCase,
    alive_names,
    wait_until,
)
from tests.integration.workers import AsyncWorker, BlockingWorker, Worker, resolve
from tests.modes import InChildProcesses
from tests.reactors import reactor

FOREVER = 3600
MOMENT = 0.05

WORKER = {"role": "worker"}

KEY = next(
    key for key in map(str, range(100)) if owner_of(key, ["first", "second"]) == "first"
)
"""A key that belongs to the member ``first`` whenever that is a candidate."""

NOTHING: frozenset[str] = frozenset()
GAIN = OwnershipChange(gained=frozenset([KEY]), lost=NOTHING)
LOSS = OwnershipChange(gained=NOTHING, lost=frozenset([KEY]))
TAKEN = OwnershipChange(gained=NOTHING, lost=LOSS.lost, taken=LOSS.lost)


class Counter:
    """
    The obvious program, which counts requests, saves on a loss and loads on a gain.

    Attributes:
        changes: The items that have had the key.
        steps: The steps that it has begun, each with the result of ``owns``.
    """

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.cluster = worker.cluster
        self.changes: list[OwnershipChange[str]] = []
        self.steps: list[tuple[str, bool]] = []
        self._count = 0
        self._gates: dict[str, Event] = {}
        self.cluster.answer("count", worker.callback(self._handle))

    def hold(self, step: str) -> Event:
        """Make the program wait in a step until the returned event is set."""
        self._gates[step] = Event()
        return self._gates[step]

    def subscribe(self) -> Callable[[], None]:
        callback = self.worker.callback(self.apply)
        unsubscribe: Callable[[], None]
        unsubscribe = self.cluster.subscribe_ownership(callback, [KEY], WORKER)
        return unsubscribe

    def iterate(self) -> None:
        async def read() -> None:
            while change := await self.worker.next(changes):
                await self.apply(change)

        changes = self.cluster.ownership([KEY], WORKER)
        self.worker.run(read())

    async def apply(self, change: OwnershipChange[str]) -> None:
        if change.gained or change.lost:
            self.changes.append(change)
        if change.gained:
            # This read does not wait, so the handover must have brought the row.
            store = await resolve(self.cluster.kv(stale=True))
            self._count = int(store.get(KEY, b"0"))
            await self._begin("gain")
        elif change.lost and not change.taken:
            await self._begin("loss")
            if self.worker.is_closed:
                return
            store = await resolve(self.cluster.kv())
            await resolve(store.put(KEY, b"%d" % self._count))

    async def _handle(self, request: IncomingQuery) -> bytes:
        await self._begin("request")
        self._count += 1
        return b"%d" % self._count

    async def _begin(self, step: str) -> None:
        self.steps.append((step, self.cluster.owns(KEY, WORKER)))
        if step in self._gates:
            await self.worker.wait(self._gates[step])


class HandoverTestCase(IntegrationTestCase):
    worker_type = Worker

    async def setUp(self) -> None:  # type: ignore[override]
        self.caller = await self.start_member("caller")

    def create(self, name: str, **options: Any) -> Counter:
        options = {"tags": WORKER, "grace": FOREVER, **options}
        seeds = [str(self.caller.address)]
        worker = self.worker_type(name=name, seeds=seeds, **options)
        self.addCleanup(worker.close)
        return Counter(worker)

    async def start(self, counter: Counter) -> None:
        cluster = counter.cluster
        await counter.worker.call(cluster.start)
        await counter.worker.call(cluster.joined)
        await wait_until(lambda: cluster.name in alive_names(self.caller))

    async def start_holder(self, name: str, **options: Any) -> Counter:
        """Start a counter that has counted one request."""
        counter = await self.start_follower(name, **options)
        self.assertEqual(await self.count(), b"1")
        return counter

    async def start_follower(self, name: str, **options: Any) -> Counter:
        counter = self.create(name, **options)
        counter.subscribe()
        await self.start(counter)
        return counter

    def count(self, *, retry: bool = False) -> Deferred[bytes]:
        return self.caller.request(
            "count", key=KEY, tags=WORKER, timeout=60, retry=retry
        )

    async def let_others_proceed(self, *counters: Counter) -> None:
        """Give the members several turns, in which a step that is early would begin."""
        for _ in range(5):
            for counter in counters:
                await counter.worker.call(counter.cluster.status)


class OrderTests(HandoverTestCase):
    async def check_steps(
        self,
        old: Counter,
        new: Counter,
        move: Callable[[], Awaitable[object]],
        *,
        retry: bool = False,
    ) -> None:
        """Hold up each step of a move, and check that the next one waits for it."""
        self.assertEqual(await self.count(), b"1")
        old.steps.clear()
        may_reply = old.hold("request")
        may_save = old.hold("loss")
        may_serve = new.hold("gain")
        running = self.count(retry=retry)
        await wait_until(lambda: old.steps)

        moving = move()
        await wait_until(lambda: not old.cluster.owns(KEY, WORKER))
        waiting = self.count(retry=retry)
        await wait_until(lambda: self.caller.owner(KEY, WORKER) != old.cluster.name)
        await self.let_others_proceed(old, new)
        self.assertEqual((old.steps, new.steps), ([("request", True)], []))

        may_reply.set()
        self.assertEqual(await running, b"2")
        await wait_until(lambda: ("loss", False) in old.steps)
        await self.let_others_proceed(old, new)
        self.assertEqual(new.steps, [])
        self.assertFalse(new.cluster.owns(KEY, WORKER))

        may_save.set()
        await wait_until(lambda: new.steps)
        await self.let_others_proceed(new)
        self.assertEqual(new.steps, [("gain", True)])

        may_serve.set()
        self.assertEqual(await waiting, b"3")
        await moving
        self.assertEqual(old.steps, [("request", True), ("loss", False)])
        self.assertEqual(new.steps, [("gain", True), ("request", True)])
        self.assertEqual((old.changes, new.changes), ([GAIN, LOSS], [GAIN]))

    async def start_pair(
        self, follow: Callable[[Counter], object]
    ) -> tuple[Counter, Counter]:
        first = self.create("first")
        second = self.create("second")
        for counter in (first, second):
            follow(counter)
            await self.start(counter)
        return first, second

    async def test_newcomer_takes_over_in_order(self) -> None:
        old = self.create("second")
        new = self.create("first")
        old.subscribe()
        new.iterate()
        await self.start(old)

        await self.check_steps(
            old, new, lambda: Deferred.fromCoroutine(self.start(new))
        )

    async def test_leaver_hands_over_in_order_and_keeps_a_running_retry(self) -> None:
        old, new = await self.start_pair(Counter.subscribe)

        await self.check_steps(
            old, new, lambda: old.worker.call(old.cluster.leave), retry=True
        )

    async def test_member_that_drops_its_tag_hands_over_in_order(self) -> None:
        old, new = await self.start_pair(Counter.iterate)

        await self.check_steps(
            old, new, lambda: old.worker.call(old.cluster.set_tags, {}, ["role"])
        )


class ReaderTests(HandoverTestCase):
    """What depends on the thread, task or coroutine that reads the items."""

    async def test_leave_waits_for_an_iterator_that_another_reader_has(self) -> None:
        old = self.create("first")
        old.iterate()
        await self.start(old)
        await self.count()
        await self.start_follower("second")

        await old.worker.call(old.cluster.leave)

        self.assertEqual(await self.count(), b"2")

    async def test_leave_waits_for_no_iterator_that_is_unread_or_its_callers(
        self,
    ) -> None:
        counter = self.create("first")
        cluster = counter.cluster
        read = cluster.ownership([KEY], WORKER)
        unread = cluster.ownership([KEY], WORKER)
        await self.start(counter)

        async def read_and_leave() -> list[object]:
            first = await counter.worker.next(read)
            await resolve(cluster.leave())
            return [first, await counter.worker.next(read)]

        self.assertEqual(await counter.worker.run(read_and_leave()), [GAIN, TAKEN])
        only = await counter.worker.run(counter.worker.next(unread))
        self.assertEqual((only.gained, only.lost), (NOTHING, NOTHING))

    async def test_callback_can_leave(self) -> None:
        counter = self.create("first")
        cluster = counter.cluster
        await self.start(counter)
        calls = []

        async def leave(change: OwnershipChange[str]) -> None:
            await resolve(cluster.leave())
            calls.append((change, cluster.owns(KEY, WORKER)))

        cluster.subscribe_ownership(counter.worker.callback(leave), [KEY], WORKER)

        await wait_until(lambda: len(calls) == 2)
        self.assertEqual(calls, [(GAIN, False), (TAKEN, False)])

    async def test_callback_that_raises_has_finished(self) -> None:
        async def fail(change: OwnershipChange[str]) -> None:
            await resolve(old.cluster.status())
            raise ZeroDivisionError

        old = self.create("first")
        old.cluster.subscribe_ownership(old.worker.callback(fail), [KEY], WORKER)
        await self.start(old)

        self.assertEqual(await self.count(), b"1")
        await old.worker.call(old.cluster.leave)
        self.assertGreaterEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    async def test_callback_cannot_wait_for_a_key_of_its_own_item(self) -> None:
        counter = self.create("first")
        cluster = counter.cluster
        await self.start(counter)
        outcomes: list[object] = []

        async def ask(change: OwnershipChange[str]) -> None:
            for key in ("other", KEY) if change.gained else ():
                try:
                    reply = cluster.request("count", key=key, tags=WORKER)
                    outcomes.append(await resolve(reply))
                except RefusedError as error:
                    outcomes.append(str(error))

        cluster.subscribe_ownership(counter.worker.callback(ask), [KEY], WORKER)

        await wait_until(lambda: len(outcomes) == 2)
        self.assertEqual(outcomes[0], b"1")
        self.assertIn("until its caller has finished", outcomes[1])
        self.assertEqual(await self.count(), b"2")

    async def test_reader_can_request_a_key_once_it_has_stopped_its_iterator(
        self,
    ) -> None:
        counter = self.create("first")
        cluster = counter.cluster
        await self.start(counter)

        async def read_and_ask() -> object:
            changes = cluster.ownership([KEY], WORKER)
            await counter.worker.next(changes)
            with self.raises(RefusedError, "until its caller has finished"):
                await resolve(cluster.request("count", key=KEY, tags=WORKER))
            changes.stop()
            return await resolve(cluster.request("count", key=KEY, tags=WORKER))

        self.assertEqual(await counter.worker.run(read_and_ask()), b"1")


class SubscriptionTests(HandoverTestCase):
    async def test_seed_never_lists_an_early_subscriber_as_following_no_keys(
        self,
    ) -> None:
        """A worker that joined at that moment would not ask it for its keys."""
        seed = await self.start_member("observer")
        changes = seed.changes()
        worker = TwistedCluster(name="worker", seeds=[str(seed.address)])
        self.addCleanup(worker.abort)
        worker.subscribe_ownership(lambda _: None, [KEY])

        await worker.start()

        self.assertIn("gc-keys", (await anext(changes)).member.tags)

    async def test_stopped_and_discarded_iterators_release_without_a_loss(self) -> None:
        old = self.create("second")
        stopped = old.cluster.ownership([KEY], WORKER)
        discarded = old.cluster.ownership([KEY], WORKER)
        await self.start(old)
        self.assertEqual([await anext(stopped), await anext(discarded)], [GAIN, GAIN])
        new = await self.start_follower("first")

        stopped.stop()
        await self.let_others_proceed(old, new)
        self.assertEqual(new.changes, [])
        del discarded
        gc.collect()

        await wait_until(lambda: new.changes == [GAIN])
        self.assertEqual([change async for change in stopped], [])

    async def test_every_subscription_to_a_key_must_finish_with_its_loss(self) -> None:
        old = await self.start_holder("second")
        changes = old.cluster.ownership([KEY], WORKER)
        self.assertEqual(await anext(changes), GAIN)

        new = await self.start_follower("first")

        self.assertEqual(await anext(changes), LOSS)
        await wait_until(lambda: old.changes == [GAIN, LOSS])
        await self.let_others_proceed(old, new)
        self.assertEqual(new.changes, [])
        Deferred.fromCoroutine(old.worker.next(changes))
        self.assertEqual(await self.count(), b"2")

    async def test_later_subscription_waits_for_the_old_holder(self) -> None:
        old = await self.start_holder("second")
        may_save = old.hold("loss")
        new = self.create("first")
        await self.start(new)
        await wait_until(lambda: old.changes == [GAIN, LOSS])

        first = new.worker.run(new.worker.next(new.cluster.ownership([KEY], WORKER)))

        await self.let_others_proceed(old, new)
        self.assertNoResult(first)
        may_save.set()
        self.assertEqual(await first, GAIN)
        self.assertEqual((await new.cluster.kv(stale=True)).get(KEY), b"1")

    async def test_write_that_a_callback_does_not_await_precedes_the_gain(self) -> None:

        def save(change: OwnershipChange[str]) -> None:
            if change.lost:
                store.put(KEY, b"41")

        old = self.create("second", data=self.make_directory())
        old.cluster.subscribe_ownership(save, [KEY], WORKER)
        await self.start(old)
        store = await old.cluster.kv()
        await self.count()

        await self.start_follower("first")

        self.assertEqual(await self.count(), b"42")

    async def test_first_call_of_kv_works_in_the_last_loss_under_a_service(
        self,
    ) -> None:
        async def save(change: OwnershipChange[str]) -> None:
            if change.lost:
                await (await old.cluster.kv()).put(KEY, b"41")

        old = self.create("first")
        old.cluster.subscribe_ownership(save, [KEY], WORKER)
        service = ClusterService(old.cluster)
        service.startService()
        await wait_until(lambda: "first" in alive_names(self.caller))
        await self.count()
        await self.start_follower("second")

        await service.stopService()

        self.assertEqual(await self.count(), b"42")


class GraceTests(HandoverTestCase):
    async def wait_for_overruns(self, counter: Counter, count: int) -> None:
        """Wait until the metric has reached a count, and check the warning."""
        pattern = re.compile(r"^gossipchat_grace_exceeded_total (\d+)", re.MULTILINE)
        while int(pattern.findall(await counter.cluster.metrics())[0]) < count:
            await deferLater(reactor, POLL_INTERVAL)
        status = await counter.cluster.status()
        self.assertIn("handover_incomplete", [each.code for each in status.warnings])

    async def test_hanging_handler_and_loss_end_with_the_holders_grace(self) -> None:
        old = await self.start_holder("second", grace=MOMENT)
        old.hold("request")
        old.hold("loss")
        self.count().addErrback(lambda _: None)
        await wait_until(lambda: len(old.steps) == 3)

        new = await self.start_follower("first")

        await wait_until(lambda: new.changes == [GAIN] and len(old.changes) == 2)
        await self.wait_for_overruns(old, 1)

    async def test_loss_behind_a_hanging_gain_is_taken(self) -> None:
        old = self.create("second", grace=MOMENT)
        may_serve = old.hold("gain")
        old.subscribe()
        await self.start(old)
        self.assertEqual(await self.count(), b"1")
        await self.wait_for_overruns(old, 1)

        new = await self.start_follower("first")

        await wait_until(lambda: new.changes == [GAIN])
        await self.wait_for_overruns(old, 2)
        may_serve.set()
        await wait_until(lambda: len(old.changes) == 2)
        self.assertEqual(old.changes, [GAIN, TAKEN])

    async def test_leave_ends_although_the_loss_hangs(self) -> None:
        old = self.create("first", grace=MOMENT)
        changes: list[OwnershipChange[str]] = []

        def hang(change: OwnershipChange[str]) -> Deferred[None] | None:
            changes.append(change)
            return Deferred() if change.lost else None

        old.cluster.subscribe_ownership(hang, [KEY], WORKER)
        await self.start(old)
        await self.count()

        await old.cluster.leave()

        self.assertEqual(changes[-1].lost, {KEY})

    async def test_successors_short_grace_does_not_cut_off_the_holder(self) -> None:
        old = await self.start_holder("second")
        may_save = old.hold("loss")
        new = await self.start_follower("first", grace=0.001)
        await wait_until(lambda: old.changes == [GAIN, LOSS])

        await self.let_others_proceed(old, new)

        self.assertEqual(new.changes, [])
        may_save.set()
        await wait_until(lambda: new.changes == [GAIN])


class KeyedRequestTests(HandoverTestCase):
    async def test_handler_gets_the_key_as_bytes(self) -> None:
        keys = []
        worker = await self.start_member("worker", self.caller, tags=WORKER)
        worker.answer("note", lambda request: keys.append(request.key))
        longest = bytes(16 * 1024)

        for key in (None, "é", b"", longest):
            await self.caller.request("note", key=key, tags=WORKER)

        self.assertEqual(keys, [None, "é".encode(), b"", longest])
        with self.raises(UsageError, "at most 16,384"):
            await self.caller.request("note", key=longest + b"x")

    async def test_follower_that_lacks_its_min_members_refuses(self) -> None:
        counter = self.create("first")
        counter.cluster.subscribe_ownership(id, [KEY], WORKER, min_members=2)
        await self.start(counter)

        with self.raises(RefusedError, "min_members"):
            await self.count()

        await self.start_member("second", self.caller, tags=WORKER)
        await wait_until(lambda: counter.cluster.owns(KEY, WORKER))
        self.assertEqual(await self.count(), b"1")

    @pytest.mark.full
    async def test_reused_name_has_joined_once_another_member_lists_it(self) -> None:
        crashed = await self.start_member("worker", self.caller)
        await crashed.abort()
        seeds = [str(self.caller.address)]
        worker = TwistedCluster(name="worker", seeds=seeds, tags=WORKER)
        self.addCleanup(worker.abort)
        await worker.start()

        await worker.joined()

        listed = [(m.address, m.status) for m in self.caller.members()]
        self.assertIn((worker.address, Status.ALIVE), listed)


class BlockingCallbackTests(HandoverTestCase):
    worker_type = BlockingWorker

    async def test_awaitable_is_an_error_that_does_not_hold_up_the_key(self) -> None:
        counter = self.create("first")
        cluster: Cluster = counter.cluster
        coroutine_function: Any = counter.apply
        with self.raises(UsageError, "coroutine function"):
            cluster.subscribe_ownership(coroutine_function, [KEY], WORKER)
        returns_awaitable: Any = lambda change: Deferred()  # noqa: E731
        unsubscribe = cluster.subscribe_ownership(returns_awaitable, [KEY], WORKER)
        await self.start(counter)

        self.assertEqual(await self.count(), b"1")

        unsubscribe()
        errors = self.flushLoggedErrors(UsageError)
        self.assertIn("use AsyncCluster", errors[0].getErrorMessage())


@pytest.mark.full
class BlockingOrderTests(OrderTests):
    worker_type = BlockingWorker


@pytest.mark.full
class AsyncOrderTests(OrderTests):
    worker_type = AsyncWorker


@pytest.mark.full
class BlockingReaderTests(ReaderTests):
    worker_type = BlockingWorker


@pytest.mark.full
class AsyncReaderTests(ReaderTests):
    worker_type = AsyncWorker


class ChildBlockingOrderTests(InChildProcesses, BlockingOrderTests):
    pass


class ChildAsyncOrderTests(InChildProcesses, AsyncOrderTests):
    pass


class ChildBlockingReaderTests(InChildProcesses, BlockingReaderTests):
    pass
