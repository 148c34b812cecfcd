"""A correct program for ``TwistedCluster``."""

from typing import assert_type

from twisted.internet.defer import Deferred

from gossipchat import (
    ClusterService,
    KeyChange,
    NodeStatus,
    TwistedCluster,
    TwistedKeyValueStore,
)


def create_service() -> ClusterService:
    return ClusterService(TwistedCluster(seeds=["127.0.0.1"]))


async def main() -> None:
    cluster = await TwistedCluster(seeds=["127.0.0.1"]).start()
    assert_type(cluster.status(), Deferred[NodeStatus])
    await cluster.broadcast(b"hello")

    store = assert_type(await cluster.kv(), TwistedKeyValueStore)
    await store.put("key", b"value").addCallback(lambda _: store.flush())
    assert_type(await store.delete("key"), bool)
    async for change in store.watch():
        assert_type(change, KeyChange)
