"""Typical mistakes, each of which a type checker must report."""

from gossipchat import (
    AsyncCluster,
    AsyncKeyValueStore,
    Change,
    Cluster,
    IncomingQuery,
    KeyValueStore,
    OwnershipChange,
    TwistedKeyValueStore,
)
from gossipchat import Clustr as Clustr  # type: ignore[attr-defined]


async def handle_change(change: Change) -> None: ...


async def handle_query(query: IncomingQuery) -> None: ...


async def handle_move(change: OwnershipChange[str]) -> None: ...


def create() -> None:
    Cluster("127.0.0.1:7946")  # type: ignore[call-arg]
    Cluster(seed=["127.0.0.1"])  # type: ignore[call-arg]
    Cluster(profile="lna")  # type: ignore[arg-type]
    AsyncCluster(reachable=False)  # type: ignore[arg-type]


async def use_blocking(cluster: Cluster, store: KeyValueStore) -> None:
    await cluster.status()  # type: ignore[misc]
    cluster.status().result()  # type: ignore[attr-defined]
    cluster.broadcast("text")  # type: ignore[arg-type]
    cluster.keyring("instal")  # type: ignore[arg-type]
    cluster.answer("load", handle_query)  # type: ignore[arg-type]
    cluster.subscribe(handle_change)  # type: ignore[arg-type]
    cluster.subscribe_ownership(handle_move, ["job"])  # type: ignore[arg-type]
    store.put("key", "text")  # type: ignore[arg-type]
    store.get("key").decode()  # type: ignore[union-attr]
    async with cluster:  # type: ignore[attr-defined]
        pass


async def use_async(cluster: AsyncCluster, store: AsyncKeyValueStore) -> None:
    cluster.start()  # type: ignore[unused-coroutine]
    cluster.broadcast(b"hello")  # type: ignore[unused-coroutine]
    store.put("key", b"value")  # type: ignore[unused-coroutine]
    cluster.kv().get("key")  # type: ignore[attr-defined]
    await cluster.members()  # type: ignore[misc]
    next(cluster.changes())  # type: ignore[call-overload]
    with cluster:  # type: ignore[attr-defined]
        pass


def use_twisted(store: TwistedKeyValueStore) -> bool:
    next(store.watch())  # type: ignore[call-overload]
    return store.delete("key")  # type: ignore[return-value]
