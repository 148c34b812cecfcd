"""Test ``request_all`` in the three kinds of cluster, over real sockets."""

import asyncio
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from gossipchat import (
    IncomingQuery,
    RefusedError,
    RemoteError,
    Status,
    UsageError,
    WaitTimeoutError,
)
from gossipchat.cluster.requests.messages import MAX_PAYLOAD_BYTES
from gossipchat.library import request_all
from tests.integration.support import IntegrationTestCase, wait_until
from tests.integration.workers import AsyncWorker, BlockingWorker, Worker, resolve
from tests.modes import InChildProcesses

WEB = {"role": "web"}


def echo(query: IncomingQuery) -> bytes:
    return query.payload


class TwistedRequestAllTests(IntegrationTestCase):
    """The subclasses repeat these tests for the other kinds of cluster and modes."""

    worker_type = Worker

    def create_caller(self, seed: object) -> Worker:
        caller = self.worker_type(name="caller", seeds=[str(seed)], tags=WEB)
        self.addCleanup(caller.close)
        return caller

    async def test_each_candidate_has_its_reply_or_its_error(self) -> None:
        seed = await self.start_member("untagged")
        names = ("good", "failing", "idle", "draining")
        web = {name: await self.start_member(name, seed, tags=WEB) for name in names}
        for member in (seed, web["good"], web["draining"]):
            member.answer("work", echo)
        web["failing"].answer("work", lambda query: {b"": b""}[query.payload])
        web["draining"]._lifecycle.drain()
        await wait_until(lambda: Status.LEFT in [m.status for m in seed.members()])
        caller = self.create_caller(seed.address)
        cluster = caller.cluster
        cluster.answer("work", echo)

        async def ask() -> Any:
            await resolve(cluster.start())
            # Nothing has waited for the join.
            return await resolve(cluster.request_all("work", b"x", tags=WEB))

        outcomes = await caller.run(ask())

        self.assertEqual(
            [(name, type(each)) for name, each in outcomes.items()],
            [
                ("caller", bytes),
                ("failing", RemoteError),
                ("good", bytes),
                ("idle", RefusedError),
            ],
        )
        self.assertEqual(outcomes["good"], b"x")
        self.assertEqual(outcomes["failing"].member, "failing")
        self.flushLoggedErrors(KeyError)
        with self.raises(RefusedError, "no live member with the tags {'role': 'db'}"):
            await caller.call(lambda: cluster.request_all("work", tags={"role": "db"}))
        with self.raises(UsageError, "at most 4,194,304"):
            await caller.call(cluster.request_all, "work", bytes(MAX_PAYLOAD_BYTES + 1))

    async def test_handler_that_asks_everybody_is_not_blocked_by_itself(self) -> None:
        seed = await self.start_member("seed")
        seed.answer("count", echo)
        caller = self.create_caller(seed.address)
        cluster = caller.cluster

        async def count(query: IncomingQuery) -> bytes:
            if query.payload:
                return query.payload
            outcomes = await resolve(cluster.request_all("count", b"+"))
            return b"".join(outcomes.values())

        cluster.answer("count", caller.callback(count), concurrency=1)
        await caller.call(cluster.start)
        await wait_until(lambda: len(seed.members()) == 2)

        self.assertEqual(await seed.request("count", member="caller"), b"++")

    async def test_member_that_has_not_joined_does_not_ask_only_itself(self) -> None:
        seed = await self.start_member("seed")
        caller = self.create_caller(seed.address)
        await seed.abort()
        caller.cluster.answer("work", echo)
        await caller.call(caller.cluster.start)

        with self.raises(WaitTimeoutError, "has not joined"):
            await caller.call(lambda: caller.cluster.request_all("work", timeout=0.05))


class BlockingRequestAllTests(TwistedRequestAllTests):
    worker_type = BlockingWorker


class AsyncRequestAllTests(TwistedRequestAllTests):
    worker_type = AsyncWorker

    async def test_canceling_cancels_every_request(self) -> None:
        seed = await self.start_member("seed")
        other = await self.start_member("other", seed)
        runs: list[Deferred[bytes]] = []

        def hang(query: IncomingQuery) -> Deferred[bytes]:
            runs.append(Deferred())
            return runs[-1]

        for member in (seed, other):
            member.answer("work", hang)
        caller = self.create_caller(seed.address)
        await caller.call(caller.cluster.start)

        async def ask_and_cancel() -> None:
            task = asyncio.create_task(caller.cluster.request_all("work", timeout=600))
            while len(runs) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.005)
            task.cancel()
            expected = 'requests_sent_total{outcome="canceled"} 2'
            while expected not in await caller.cluster.metrics():  # noqa: ASYNC110
                await asyncio.sleep(0.005)

        await caller.run(ask_and_cancel())


class ChildRequestAllTests(InChildProcesses, AsyncRequestAllTests):
    pass


class LargeClusterTests(IntegrationTestCase):
    async def test_later_members_wait_for_a_turn_and_canceling_skips_them(self) -> None:
        self.patch(request_all, "MAX_IN_FLIGHT", 2)
        first = await self.start_member("a")
        members = [first, *[await self.start_member(name, first) for name in "bcd"]]
        runs: list[Deferred[bytes]] = []

        def hang(query: IncomingQuery) -> Deferred[bytes]:
            runs.append(Deferred())
            return runs[-1]

        for member in members:
            member.answer("echo", echo)
            member.answer("hang", hang)

        hanging = first.request_all("hang")
        await wait_until(lambda: len(runs) == 2)
        hanging.cancel()

        self.failureResultOf(hanging, CancelledError)
        self.assertEqual(await first.request_all("echo"), dict.fromkeys("abcd", b""))
        self.assertEqual(len(runs), 2)
        late = await first.request_all("hang", timeout=0.05)
        self.assertEqual(list(map(type, late.values())), [WaitTimeoutError] * 4)
