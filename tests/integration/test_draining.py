"""Test what the services of a Twisted program can do while they stop."""

from collections.abc import Callable
from typing import Any

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred

from gossipchat import (
    ChangeKind,
    ClusterService,
    RefusedError,
    TwistedCluster,
    UsageError,
)
from tests.integration.support import IntegrationTestCase, alive_names, wait_until

JOBS = [f"job-{number}" for number in range(40)]


class Stopper(Service):
    def __init__(self, stop: Callable[[], Any]) -> None:
        self._stop = stop

    def stopService(self) -> Any:
        return self._stop()


class DrainingTests(IntegrationTestCase):
    def make_service(self, *seeds: TwistedCluster, **options: Any) -> ClusterService:
        addresses = [str(seed.address) for seed in seeds]
        cluster = TwistedCluster(seeds=addresses, name="worker", **options)
        self.addCleanup(cluster.abort)
        return ClusterService(cluster)

    async def test_child_keeps_a_member_that_owns_nothing_and_follows_the_list(
        self,
    ) -> None:
        seed = await self.start_member("seed")
        service = self.make_service(seed)
        worker = service.cluster
        finished: Deferred[None] = Deferred()
        service.addService(Stopper(lambda: finished))
        service.startService()
        await worker.joined()
        store = await worker.kv()
        changes = worker.changes()

        stopping = service.stopService()

        self.assertFalse(any(map(worker.owns, JOBS)))
        self.assertEqual(set(map(worker.owner, JOBS)), {"seed"})
        change = await anext(changes)
        self.assertEqual((change.member.name, change.kind), ("worker", ChangeKind.LEFT))
        await wait_until(lambda: all(map(seed.owns, JOBS)))

        late = await self.start_member("late", seed)
        await wait_until(lambda: alive_names(worker) == {"seed", "late"})
        for member in (worker, late):
            self.assertEqual(set(map(member.owner, JOBS)), {"seed", "late"})
        await store.put("last", b"words")
        await late.kv(require=["last"])
        self.assertNoResult(stopping)

        finished.callback(None)
        await stopping
        self.assertIsNone(await worker.gone())

    async def test_sibling_that_is_stopped_later_can_write_and_then_read(self) -> None:
        seed = await self.start_member("seed")
        service = self.make_service(seed)
        application = MultiService()
        application.addService(Stopper(lambda: store.put("last", b"words")))
        application.addService(service)
        application.startService()
        store = await service.cluster.kv()

        await application.stopService()

        self.assertEqual(store.items(), [("last", b"words")])
        worker = service.cluster
        self.assertEqual((await worker.kv()).get("last"), b"words")
        self.assertEqual(worker.name, "worker")
        self.assertEqual(alive_names(worker), {"seed"})
        self.assertEqual(set(map(worker.owner, JOBS)), {"seed"})
        await seed.kv(require=["last"])

    async def test_member_that_drains_before_it_has_started_never_owns_a_key(
        self,
    ) -> None:
        seed = await self.start_member("seed")
        # A host name needs a lookup, so the start does not finish at once.
        service = self.make_service(seed, listen="localhost:0")
        service.addService(Stopper(Deferred))
        service.startService()

        service.stopService()

        await service.cluster.joined()
        self.assertFalse(any(map(service.cluster.owns, JOBS)))
        await wait_until(lambda: len(seed.members()) == 2 and all(map(seed.owns, JOBS)))

    async def test_last_member_has_no_owner_to_name_while_it_drains(self) -> None:
        service = self.make_service()
        service.startService()

        stopping = service.stopService()

        with self.raises(RefusedError, "knows no other live member"):
            service.cluster.owner("job")
        await stopping

    async def test_reads_raise_after_a_failure_of_the_member(self) -> None:
        member = await self.start_member("alice")
        store = await member.kv()

        member._running().fail()
        await member.gone()

        with self.raises(UsageError, "has stopped"):
            store.get("key")
        with self.raises(UsageError, "has stopped"):
            member.members()
