"""Test what a program learns when its member leaves with the only copy of a write."""

import asyncio
import logging
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossipchat import (
    AsyncCluster,
    Cluster,
    GossipChatError,
    IncomingQuery,
    RequestLostError,
    Status,
    TwistedCluster,
    TwistedKeyValueStore,
    UsageError,
    WriteLostError,
)
from tests.integration.support import IntegrationTestCase, wait_until
from tests.modes import both_modes


@pytest.fixture
def down() -> Iterator[list[str]]:
    """Return seeds that refuse connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield [f"127.0.0.1:{reserved.getsockname()[1]}"]


def logged_errors(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.message for each in caplog.records if each.levelno >= logging.ERROR]


def test_error_derives_only_from_the_base_class() -> None:
    assert WriteLostError.__bases__ == (GossipChatError,)


@both_modes
def test_leave_completes_and_raises_once(down: list[str]) -> None:
    with Cluster(seeds=down, grace=0.1) as cluster:
        cluster.kv(stale=True).put("key", b"value")

        with pytest.raises(WriteLostError, match=r"has not joined.*flush\(\)"):
            cluster.leave()

        assert cluster.gone() is None


@pytest.mark.parametrize("status", [None, 0])
@both_modes
def test_block_that_ends_in_success_raises(down: list[str], status: int | None) -> None:
    def job() -> None:
        with Cluster(seeds=down, grace=0.1) as cluster:
            cluster.kv(stale=True).put("key", b"value")
            if status is not None:
                sys.exit(status)

    with pytest.raises(WriteLostError):
        job()


@both_modes
def test_block_that_fails_keeps_its_exception_and_logs_the_loss(
    down: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(seeds=down, grace=0.1)

    def job() -> None:
        with cluster:
            cluster.kv(stale=True).put("key", b"value")
            raise KeyError

    with pytest.raises(KeyError):
        job()

    (error,) = logged_errors(caplog)
    assert "are lost" in error
    with pytest.raises(WriteLostError):
        cluster.leave()


@both_modes
def test_async_block_raises(down: list[str]) -> None:
    async def job() -> None:
        async with AsyncCluster(seeds=down, grace=0.1) as cluster:
            store = await cluster.kv(stale=True)
            await store.put("key", b"value")

    with pytest.raises(WriteLostError):
        asyncio.run(job())


@both_modes
def test_values_that_would_not_outlive_the_member_do_not_count(
    down: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    with Cluster(seeds=down, grace=0.1) as cluster:
        store = cluster.kv(stale=True)
        store.put("owned", b"", owned=True)
        store.put("released", b"", owned=True)
        store.delete("released")
        store.put("expired", b"", ttl=0.001)
        while store.get("expired") is not None:
            cluster.status()

    assert not logged_errors(caplog)


@both_modes
def test_abort_and_a_member_without_a_seed_raise_nothing(
    down: list[str], caplog: pytest.LogCaptureFixture
) -> None:
    with Cluster(seeds=down) as aborted, Cluster() as alone:
        aborted.kv(stale=True).put("key", b"value")
        alone.kv().put("key", b"value")
        aborted.abort()

    assert not logged_errors(caplog)


class SeedGoesTests(IntegrationTestCase):
    async def start_job(self, **seed_options: Any) -> TwistedKeyValueStore:
        self.seed = await self.start_member("seed", **seed_options)
        self.job = await self.start_member("job", self.seed, grace=0.1)
        return await self.job.kv()

    async def wait_until_seed_is(self, status: Status) -> None:
        await wait_until(lambda: self.job.members()[1].status is status)

    async def test_deletion_is_lost_after_the_seed_crashed_and_was_forgotten(
        self,
    ) -> None:
        store = await self.start_job()
        await store.put("key", b"value")
        await store.flush()
        await self.seed.abort()
        await self.wait_until_seed_is(Status.DEAD)
        await self.job.forget("seed")
        await store.delete("key")

        with self.assertRaises(WriteLostError):
            await self.job.leave()

    async def test_write_is_lost_after_a_seed_with_a_disk_has_left(self) -> None:
        store = await self.start_job(data=self.make_directory())
        await self.seed.leave()
        await self.wait_until_seed_is(Status.LEFT)
        await store.put("key", b"value")

        with self.assertRaises(WriteLostError):
            await self.job.leave()

    async def test_last_member_of_a_cluster_without_disks_leaves_normally(self) -> None:
        store = await self.start_job()
        await self.seed.leave()
        await self.wait_until_seed_is(Status.LEFT)
        await store.put("key", b"value")

        await self.job.leave()

        self.assertIsNone(await self.job.gone())

    async def test_address_given_to_join_counts_as_a_seed(self) -> None:
        self.seed = await self.start_member("seed")
        with self.assertRaises(WriteLostError):
            async with TwistedCluster(name="job", grace=0.1) as self.job:
                await self.job.join(str(self.seed.address))
                store = await self.job.kv()
                await self.seed.abort()
                await self.wait_until_seed_is(Status.DEAD)
                await store.put("key", b"value")


class GraceTests(IntegrationTestCase):
    """The grace is longer than the tests' timeout, so none of them waits it out."""

    async def strand_write(
        self, grace: float, data: Path
    ) -> tuple[TwistedCluster, TwistedCluster]:
        """Return a seed that kept ``data`` and left, and a member that wrote later."""
        seed = await self.start_member("seed", data=data)
        job = await self.start_member("job", seed, grace=grace)
        store = await job.kv()
        await seed.leave()
        await store.put("key", b"value")
        return seed, job

    async def test_write_reaches_a_seed_that_returns_during_the_leave(self) -> None:
        data = self.make_directory()
        seed, job = await self.strand_write(grace=600, data=data)

        leaving = job.leave()
        seed = await self.start_member("seed", data=data, listen=str(seed.address))
        await leaving

        self.assertEqual((await seed.kv(stale=True)).get("key"), b"value")

    async def test_each_member_waits_for_its_own_grace(self) -> None:
        """The patient member starts to leave first, and outwaits the hasty one."""
        seed, patient = await self.strand_write(grace=600, data=self.make_directory())
        _, hasty = await self.strand_write(grace=0.1, data=self.make_directory())

        leaving = patient.leave()
        with self.assertRaises(WriteLostError):
            await hasty.leave()
        seed = await self.start_member("replacement", listen=str(seed.address))
        await leaving

        self.assertEqual((await seed.kv(stale=True)).get("key"), b"value")

    async def test_write_reaches_a_returning_member_that_was_given_to_join(
        self,
    ) -> None:
        seed = await self.start_member("seed", data=self.make_directory())
        job = await self.start_member("job", grace=600)
        await job.join(str(seed.address))
        store = await job.kv()
        await seed.leave()
        await store.put("key", b"value")

        leaving = job.leave()
        seed = await self.start_member("replacement", listen=str(seed.address))
        await leaving

        self.assertEqual((await seed.kv(stale=True)).get("key"), b"value")

    async def test_member_with_a_disk_stops_waiting_when_its_neighbor_dies(
        self,
    ) -> None:
        seed = await self.start_member("seed")
        job = await self.start_member(
            "job", seed, data=self.make_directory(), grace=600
        )
        store = await job.kv()
        await seed.abort()
        await store.put("key", b"value")

        await job.leave()

    async def test_handler_that_is_running_at_the_leave_can_save_its_work(self) -> None:
        seed = await self.start_member("seed")
        worker = await self.start_member("worker", seed, grace=600)
        store = await worker.kv()
        leaving = []

        async def work(query: IncomingQuery) -> None:
            leaving.append(worker.leave())
            await wait_until(lambda: seed.members()[1].status is Status.LEFT)
            await store.put("key", b"value")

        worker.answer("work", work)
        await seed.request("work", member="worker")
        await leaving[0]

        self.assertEqual((await seed.kv()).get("key"), b"value")

    async def test_member_without_any_grace_is_still_seen_to_leave(self) -> None:
        seed = await self.start_member("seed")
        worker = await self.start_member("worker", seed, grace=0)

        await worker.leave()

        await wait_until(lambda: seed.members()[1].status is Status.LEFT)

    async def test_handler_that_hangs_does_not_outlast_the_grace(self) -> None:
        seed = await self.start_member("seed")
        worker = await self.start_member("worker", seed, grace=0.1)
        worker.answer("work", lambda query: worker.leave())

        with self.assertRaises(RequestLostError):
            await seed.request("work", member="worker", timeout=600)


@pytest.mark.parametrize("grace", [-1, float("nan"), 1e9, "8", True, None])
def test_invalid_grace_is_refused(grace: Any) -> None:
    with pytest.raises(UsageError, match="grace"):
        Cluster(grace=grace)
