"""A correct program for ``AsyncCluster``."""

import asyncio
from typing import assert_type

from gossipchat import (
    AsyncCluster,
    AsyncKeyValueStore,
    BroadcastId,
    IncomingQuery,
    KeyChange,
    NodeStatus,
    OwnershipChange,
)


async def echo(query: IncomingQuery) -> bytes:
    assert_type(query.key, bytes | None)
    return query.payload


async def save(change: OwnershipChange[str]) -> None:
    assert_type(change.taken, frozenset[str])


async def main() -> None:
    async with AsyncCluster(seeds=["127.0.0.1"], profile="wan") as cluster:
        await cluster.joined(timeout=5)
        assert_type(await cluster.status(), NodeStatus)
        assert_type(await asyncio.create_task(cluster.broadcast(b"a")), BroadcastId)
        assert_type(cluster.owns("job"), bool)
        async for moved in cluster.ownership(["job"], min_members=2):
            assert_type(moved.gained, frozenset[str])
        cluster.subscribe_ownership(save, ["job"])
        cluster.answer("echo", echo)

        store = assert_type(await cluster.kv(), AsyncKeyValueStore)
        await store.put("key", b"value", owned=True)
        assert_type(store.get("key", b""), bytes)
        async for change in store.watch():
            assert_type(change, KeyChange)
