"""A correct program for ``Cluster``."""

from typing import assert_type

from gossipchat import (
    BroadcastId,
    Change,
    Cluster,
    KeyChange,
    KeyValueStore,
    NodeStatus,
    PartialBroadcastError,
)


def main() -> None:
    with Cluster(seeds=["127.0.0.1"], profile="local", reachable="no") as cluster:
        cluster.joined(timeout=5)
        assert_type(cluster.status(), NodeStatus)
        assert_type(cluster.broadcast(b"hello", topic="news"), BroadcastId)
        assert_type(next(cluster.changes()), Change)
        cluster.subscribe(lambda change: print(change.member.name))
        cluster.subscribe_broadcasts(lambda message: print(message.payload))
        cluster.answer("echo", lambda query: query.payload)
        try:
            cluster.broadcast_many([b"a", b"b"])
        except PartialBroadcastError as error:
            assert_type(error.sent_count, int)

        store = assert_type(cluster.kv(), KeyValueStore)
        store.put("key", b"value", ttl=60)
        assert_type(store.get("key"), bytes | None)
        assert_type(store.delete("key"), bool)
        for change in store.watch():
            assert_type(change, KeyChange)


async def follow(cluster: Cluster) -> None:
    async for change in cluster.changes():
        assert_type(change, Change)
