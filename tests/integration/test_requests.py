"""Test requests and handlers in the three kinds of cluster, over real sockets."""

import asyncio
import contextlib
import gc
import sys
import threading
import tracemalloc
from collections.abc import Callable
from typing import Any, TypeVar

import pytest
from twisted.internet.defer import CancelledError, Deferred, gatherResults
from twisted.internet.threads import deferToThreadPool
from twisted.logger import capturedLogs, formatEvent
from twisted.python.threadpool import ThreadPool

from gossipchat import (
    AsyncCluster,
    Cluster,
    GossipChatError,
    IncomingQuery,
    RefusedError,
    RemoteError,
    RequestLostError,
    TwistedCluster,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import QueryReceived
from gossipchat.cluster.requests.messages import MAX_PAYLOAD_BYTES
from gossipchat.library.queries import MAX_CONCURRENT_QUERIES
from tests.integration.support import WAIT_TIMEOUT, IntegrationTestCase, wait_until
from tests.modes import InChildProcesses
from tests.reactors import reactor

T = TypeVar("T")


def echo(query: IncomingQuery) -> bytes:
    return query.payload


class Gate:
    """A Twisted handler whose calls last until the test ends them."""

    def __init__(self) -> None:
        self.calls: list[tuple[IncomingQuery, Deferred[bytes]]] = []

    def __call__(self, query: IncomingQuery) -> Deferred[bytes]:
        self.calls.append((query, Deferred()))
        return self.calls[-1][1]


class TwistedRequestTests(IntegrationTestCase):
    async def start_pair(self) -> tuple[TwistedCluster, TwistedCluster]:
        caller = await self.start_member("caller")
        return caller, await self.start_member("worker", caller, tags={"role": "w"})

    async def test_loop_of_requests_to_the_member_itself_lets_timers_run(self) -> None:
        member = await self.start_member("alone")
        member.answer("echo", echo)
        await member.request("echo")
        timer = reactor.callLater(0.05, lambda: None)

        for _ in range(1_000_000):
            await member.request("echo")
            if not timer.active():
                break

        self.assertFalse(timer.active())

    async def test_largest_payload_arrives_with_its_source_and_time(self) -> None:
        caller, worker = await self.start_pair()
        gate = Gate()
        worker.answer("work", gate)
        payload = bytes(range(256)) * (MAX_PAYLOAD_BYTES // 256)

        reply = caller.request("work", payload, tags={"role": "w"}, timeout=1000)
        await wait_until(lambda: gate.calls)
        query, response = gate.calls[0]
        response.callback(query.payload[::-1])

        self.assertTrue(await reply == payload[::-1])
        self.assertEqual((query.name, query.source), ("work", "caller"))
        self.assertTrue(900 < query.remaining <= 1000)
        self.assertIn('requests_sent_total{outcome="ok"} 1', await caller.metrics())
        self.assertIn('requests_served_total{outcome="ok"} 1', await worker.metrics())

    async def test_each_kind_of_failure_has_its_own_error(self) -> None:
        caller, worker = await self.start_pair()

        def refuse(query: IncomingQuery) -> bytes:
            raise RefusedError("warming up")

        wrong_type: Any = id
        worker.answer("none", lambda query: None)
        worker.answer("refuse", refuse)
        worker.answer("raise", lambda query: {b"a": b""}[query.payload])
        worker.answer("wrong", wrong_type)
        worker.answer("large", lambda query: bytes(MAX_PAYLOAD_BYTES + 1))
        worker.answer("stuck", Gate())

        self.assertEqual(await caller.request("none", member="worker"), b"")
        failures: list[tuple[str, type[Exception], str]] = [
            ("missing", RefusedError, "no handler for 'missing'"),
            ("refuse", RefusedError, "worker refused it: warming up"),
            ("raise", RemoteError, "failed on worker: KeyError"),
            ("wrong", RemoteError, "must return bytes or None"),
            ("large", RemoteError, "the reply has 4,194,305 bytes"),
        ]
        for name, error, pattern in failures:
            with self.raises(error, pattern):
                await caller.request(name, member="worker")
        with self.raises(WaitTimeoutError, "no reply within 0.05 s"):
            await caller.request("stuck", member="worker", timeout=0.05)
        self.assertEqual(len(self.flushLoggedErrors(KeyError, UsageError)), 2)

    async def test_refusal_of_a_handlers_own_call_does_not_run_it_elsewhere(
        self,
    ) -> None:
        caller, worker = await self.start_pair()
        calls: dict[bytes, Callable[[], Any]] = {
            b"request": lambda: worker.request("bill", tags={"role": "none"}),
            b"owner": lambda: worker.owner("key", {"role": "none"}),
            b"forget": lambda: worker.forget("caller"),
        }
        runs: list[bytes] = []

        def order(query: IncomingQuery) -> Any:
            runs.append(query.payload)
            return calls[query.payload]()

        for member in (caller, worker):
            member.answer("order", order)

        for payload in calls:
            with self.raises(RemoteError, "RefusedError"):
                await caller.request("order", payload)

        self.assertEqual(runs, list(calls))
        self.assertEqual(len(self.flushLoggedErrors(RefusedError)), len(calls))

    async def test_invalid_arguments_fail_through_the_deferred(self) -> None:
        caller: Any = await self.start_member("caller")
        invalid: list[dict[str, Any]] = [
            {"name": ""},
            {"name": "\ud800"},
            {"payload": "text"},
            {"payload": bytes(MAX_PAYLOAD_BYTES + 1)},
            {"member": "a", "key": "k"},
            {"member": "a", "tags": {"role": "w"}},
            {"key": 3},
            {"tags": {"role": 3}},
            {"timeout": -1},
            {"timeout": None},
            {"timeout": float("nan")},
            {"retry": 1},
        ]
        for arguments in invalid:
            self.failureResultOf(
                caller.request(**{"name": "a", **arguments}), UsageError
            )
        with self.raises(UsageError, "at least 1"):
            caller.answer("a", echo, concurrency=0)

    async def test_aborted_worker_loses_its_request_and_a_stopped_caller_ends(
        self,
    ) -> None:
        caller, worker = await self.start_pair()
        gate = Gate()
        for member in (caller, worker):
            member.answer("work", gate)
        remote = caller.request("work", member="worker")
        local = caller.request("work", member="caller")
        await wait_until(lambda: len(gate.calls) == 2)

        await worker.abort()
        with self.assertRaises(RequestLostError) as lost:
            await remote
        await caller.abort()

        self.assertEqual(lost.exception.member, "worker")
        self.assertIs(self.failureResultOf(local).type, GossipChatError)
        self.failureResultOf(caller.request("work"), UsageError)

    async def test_leave_waits_for_the_running_handler_and_refuses_the_queue(
        self,
    ) -> None:
        caller, worker = await self.start_pair()
        gate = Gate()
        worker.answer("work", gate, concurrency=1)
        running, queued = (caller.request("work", member="worker") for _ in range(2))
        await wait_until(lambda: gate.calls)

        leaving = worker.leave()
        with self.raises(RefusedError, "worker is leaving"):
            await queued
        self.assertNoResult(leaving)
        gate.calls[0][1].callback(bytes(MAX_PAYLOAD_BYTES))
        await leaving

        self.assertEqual(len(await running), MAX_PAYLOAD_BYTES)
        self.assertEqual(len(gate.calls), 1)

    async def test_request_that_a_stopping_member_has_not_read_goes_elsewhere(
        self,
    ) -> None:
        caller, worker = await self.start_pair()
        worker.answer("work", echo)
        await caller.request("work", member="worker")
        key = next(key for key in map(str, range(99)) if caller.owner(key) == "worker")
        caller.answer("work", lambda query: b"rerouted")

        reply = caller.request("work", key=key)
        await worker.abort()

        self.assertEqual(await reply, b"rerouted")

    async def test_canceled_request_and_expired_query_are_never_started(self) -> None:
        member = await self.start_member("member")
        gate = Gate()
        member.answer("work", gate, concurrency=1)
        first = member.request("work", b"first")
        canceled = member.request("work", b"canceled")
        await wait_until(lambda: gate.calls)
        await member.query("work", b"expired", timeout=0.05)
        canceled.cancel()
        last = member.request("work", b"last")

        gate.calls[0][1].callback(b"1")
        await wait_until(lambda: len(gate.calls) == 2)
        gate.calls[1][1].callback(b"2")

        self.assertEqual(await gatherResults([first, last]), [b"1", b"2"])
        self.assertEqual(gate.calls[1][0].payload, b"last")
        self.failureResultOf(canceled, CancelledError)

    async def test_name_has_one_handler_at_a_time(self) -> None:
        member = await self.start_member("member")
        unregister_first = member.answer("ping", lambda query: b"1")
        with self.raises(UsageError, "already"):
            member.answer("ping", lambda query: b"2")

        unregister_first()
        with self.raises(RefusedError, "no handler"):
            await member.request("ping")
        member.answer("ping", lambda query: b"3")
        unregister_first()  # This must not affect the new handler.

        self.assertEqual(await member.request("ping"), b"3")

    async def test_stuck_handler_misses_queries_and_does_not_starve_others(
        self,
    ) -> None:
        member = await self.start_member("member")
        gate = Gate()
        member.answer("stuck", gate)
        member.answer("ping", echo)
        running = member._running()
        deadline = running.reactor.seconds() + 1000

        with capturedLogs() as events:
            for number in range(MAX_CONCURRENT_QUERIES + 5):
                running.observers.notify(
                    QueryReceived((number, 1), "stuck", b"", NodeName("bob"), deadline)
                )

        self.assertEqual(await member.request("ping", b"pong"), b"pong")
        self.assertEqual(len(gate.calls), MAX_CONCURRENT_QUERIES)
        self.assertEqual(
            [formatEvent(event) for event in events if "name" in event],
            ["the handler for query 'stuck' is too slow, so it is missing queries"],
        )

    async def test_request_before_joining_waits_no_longer_than_its_timeout(
        self,
    ) -> None:
        seed = await self.start_member("seed")
        worker = TwistedCluster(seeds=[str(seed.address)])
        await seed.abort()
        self.addCleanup(worker.abort)
        worker.answer("echo", echo)
        await worker.start()

        with self.raises(WaitTimeoutError, "has not joined"):
            await worker.request("echo", key="k", timeout=0.05)


@pytest.mark.filterwarnings("ignore:unclosed file <_io.TextIOWrapper name='/dev/null'")
class ThreadedRequestTests(IntegrationTestCase):
    async def in_thread(self, function: Callable[[], T]) -> T:
        pool = ThreadPool(minthreads=1, maxthreads=1)
        pool.start()
        self.addCleanup(pool.stop)
        result: T = await deferToThreadPool(reactor, pool, function)
        return result

    async def test_handler_runs_on_as_many_threads_as_its_concurrency(self) -> None:
        barrier = threading.Barrier(3, timeout=WAIT_TIMEOUT)
        threads: dict[str, set[threading.Thread]] = {"wide": set(), "serial": set()}

        def handle(query: IncomingQuery) -> None:
            threads[query.name].add(threading.current_thread())
            if query.name == "wide":
                barrier.wait()

        caller = await self.start_member("caller")
        worker = Cluster(name="worker", seeds=[str(caller.address)])
        worker.answer("wide", handle, concurrency=3)
        worker.answer("serial", handle)
        await self.in_thread(lambda: worker.start().joined())
        self.addCleanup(worker.abort)
        await wait_until(lambda: len(caller.members()) == 2)

        names = ["wide", "serial"] * 30
        await gatherResults([caller.request(name, member="worker") for name in names])

        self.assertEqual((len(threads["wide"]), len(threads["serial"])), (3, 1))
        await self.in_thread(worker.leave)
        self.assertFalse(any(each.is_alive() for each in threads["wide"]))

    def test_handler_can_request_itself_and_survives_sys_exit(self) -> None:
        with Cluster(name="a") as member:

            def count_down(query: IncomingQuery) -> bytes:
                if query.payload == b"exit":
                    sys.exit()
                return query.payload and b"+" + member.request("n", query.payload[1:])

            member.answer("n", count_down)

            with self.raises(RemoteError, "SystemExit"):
                member.request("n", b"exit")
            self.assertEqual(member.request("n", b"abc"), b"+++")
            with self.raises(RemoteError, "wait for each other"):
                member.request("n", bytes(100))
        self.flushLoggedErrors(RefusedError, RemoteError)
        self.assertEqual(len(self.flushLoggedErrors(SystemExit)), 1)

    async def test_request_canceled_during_a_short_stall_is_not_started(self) -> None:
        """The request and its cancellation wait in the socket as separate frames."""
        caller = await self.start_member("caller")
        worker = Cluster(name="worker", seeds=[str(caller.address)], process=False)
        payloads: list[bytes] = []
        worker.answer("work", lambda query: payloads.append(query.payload))
        await self.in_thread(lambda: worker.start().joined())
        self.addCleanup(worker.abort)
        await wait_until(lambda: len(caller.members()) == 2)
        await caller.request("work", b"first", member="worker")
        is_stalled, may_resume = threading.Event(), threading.Event()
        self.addCleanup(may_resume.set)

        def stall() -> None:
            is_stalled.set()
            may_resume.wait()

        async def flush() -> None:
            """Wait until the caller has written what was submitted before."""
            with self.raises(RefusedError, "no member"):
                await caller.request("work", member="nobody")

        worker._lifecycle.reactor.callFromThread(stall)
        await wait_until(is_stalled.is_set)
        canceled = caller.request("work", b"canceled", member="worker")
        await flush()
        canceled.cancel()
        await flush()
        await flush()
        may_resume.set()

        await caller.request("work", b"last", member="worker")
        self.assertEqual(payloads, [b"first", b"last"])
        self.failureResultOf(canceled, CancelledError)

    async def test_request_canceled_while_the_loop_is_busy_is_not_started(self) -> None:
        caller = await self.start_member("caller")
        payloads: list[bytes] = []
        is_busy, may_resume, is_done = (threading.Event() for _ in range(3))
        self.addCleanup(may_resume.set)

        async def serve() -> None:
            worker = AsyncCluster(name="worker", seeds=[str(caller.address)])
            worker.answer("work", lambda query: payloads.append(query.payload))
            async with worker:
                await worker.joined()
                is_busy.set()
                may_resume.wait()
                await asyncio.to_thread(is_done.wait, WAIT_TIMEOUT)

        async def flush() -> None:
            """Wait until the worker's member has read what was sent before."""
            with self.raises(RefusedError, "no handler"):
                await caller.request("other", member="worker")

        served = Deferred.fromCoroutine(self.in_thread(lambda: asyncio.run(serve())))
        await wait_until(lambda: is_busy.is_set() and len(caller.members()) == 2)
        canceled = caller.request("work", b"canceled", member="worker")
        await flush()
        canceled.cancel()
        await flush()
        may_resume.set()

        await caller.request("work", b"last", member="worker")
        is_done.set()
        await served
        self.assertEqual(payloads, [b"last"])
        self.failureResultOf(canceled, CancelledError)

    def test_replies_are_freed_without_a_garbage_collection(self) -> None:
        with Cluster(name="a") as member:
            member.answer("get", lambda query: bytes(1 << 20))
            gc.disable()
            self.addCleanup(gc.enable)
            tracemalloc.start()
            self.addCleanup(tracemalloc.stop)

            for _ in range(30):
                member.request("get")

            self.assertLess(tracemalloc.get_traced_memory()[0], 10 << 20)

    async def test_coroutines_send_and_serve_requests_on_their_loop(self) -> None:
        async def main() -> list[bytes]:
            loop = asyncio.get_running_loop()
            async with AsyncCluster(name="a") as a:

                async def upper(query: IncomingQuery) -> bytes:
                    assert asyncio.get_running_loop() is loop
                    if len(query.payload) > 1:
                        return await a.request("upper", query.payload[1:], member="a")
                    return query.payload.upper()

                a.answer("upper", upper, concurrency=1)
                async with AsyncCluster(seeds=[str(a.address)]) as b:
                    calls = [b.request("upper", each) for each in (b"x", b"xy", b"xyz")]
                    return await asyncio.gather(*calls)

        replies = await self.in_thread(lambda: asyncio.run(main()))

        self.assertEqual(replies, [b"X", b"Y", b"Z"])

    async def test_runs_that_return_the_same_future_all_end(self) -> None:
        async def main() -> list[bytes]:
            async with AsyncCluster() as member:
                shared = asyncio.get_running_loop().create_future()
                runs = []

                def join_load(query: IncomingQuery) -> asyncio.Future[bytes]:
                    runs.append(query)
                    if len(runs) == 2:
                        shared.set_result(b"row")
                    return shared

                member.answer("load", join_load)
                return await asyncio.gather(*(member.request("load") for _ in "12"))

        replies = await self.in_thread(lambda: asyncio.run(main()))

        self.assertEqual(replies, [b"row", b"row"])

    async def test_failed_call_frees_its_payload_without_a_garbage_collection(
        self,
    ) -> None:
        payload = bytes(100_000)
        references = sys.getrefcount(payload)
        self.addCleanup(gc.enable)
        gc.disable()
        member = Cluster().start()
        self.addCleanup(member.abort)

        member.request_all("missing", payload)
        with contextlib.suppress(RefusedError):
            member.request_all("missing", payload, tags={"role": "none"})
        with contextlib.suppress(UsageError):
            member.kv().put("key", payload)

        await wait_until(lambda: sys.getrefcount(payload) == references)


class ChildThreadedRequestTests(InChildProcesses, ThreadedRequestTests):
    pass
