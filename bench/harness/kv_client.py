"""
A program that uses one node of a key-value store, for ``bench/key_value.py``.

Usage: python -m bench.harness.kv_client gossipchat DATA_DIR [SEED]
       python -m bench.harness.kv_client etcd PORT
       python -m bench.harness.kv_client nats PORT

A gossipchat member runs inside this program, and the other stores are servers. The same
asyncio code drives all three. Each line of input is a JSON list with the name of a
method of ``Commands`` and its arguments, and each line of output is the JSON result.
The first line of output comes unasked, once the store can be used.
"""

import asyncio
import json
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from itertools import count
from typing import Any, Protocol

import gossipchat
from bench.harness.brokers import HOST
from bench.harness.stats import percentile

BUCKET = "bench"

VALUE_BYTES = 100

WORKING_SET = 1000
"""Number of keys that the timed loops use in turn."""

WATCHED_PREFIX = "watched."
"""It ends with a dot, because NATS can only watch whole tokens."""

BULK_WRITERS = 500
"""Number of concurrent writers when only the resulting contents matter."""

CHURN_STEP = 0.1
"""Seconds between two groups of keys with a ttl."""

TIMEOUT = 120.0
"""Seconds to wait for anything that should succeed."""


class Store(Protocol):
    """What the three stores have in common."""

    async def get(self, key: str) -> bytes | None:
        """Read a key in the store's usual way."""

    async def put(self, key: str, value: bytes) -> None:
        """Write a key, and wait for the store's usual acknowledgment."""

    async def flush(self) -> None:
        """Wait until a second node has the acknowledged writes."""

    async def watch(self, prefix: str) -> AsyncIterator[str]:
        """Start a watch, and return an iterator over the keys that change."""


class Member:
    """A gossipchat member with a data directory."""

    async def open(self, data_dir: str, *seeds: str) -> dict[str, Any]:
        """Start the member, and say how long it took until its store was loaded."""
        started_at = time.monotonic()
        # In an older checkout, the calls of Cluster can be awaited.
        cluster_type: Any = getattr(gossipchat, "AsyncCluster", gossipchat.Cluster)
        cluster = await cluster_type(seeds=seeds, data=data_dir).start()
        self.store = await cluster.kv(TIMEOUT)
        return {
            "load_time": time.monotonic() - started_at,
            "keys": len(self.store.items()),
            "address": str(cluster.address),
        }

    async def get(self, key: str) -> bytes | None:
        """Read this member's copy."""
        value: bytes | None = self.store.get(key)
        return value

    async def put(self, key: str, value: bytes) -> None:
        """Write to this member's disk."""
        await self.store.put(key, value)

    async def put_owned(self, key: str, value: bytes) -> str:
        """Write a value that ends with this program, and say what kind it is."""
        await self.store.put(key, value, owned=True)
        return "owned value"

    async def put_and_flush(self, key: str, value: bytes) -> None:
        """Write to this member's disk and to another's."""
        await self.store.put(key, value)
        await self.flush()

    async def flush(self) -> None:
        """Wait until another member has stored this member's writes."""
        await self.store.flush(TIMEOUT)

    async def watch(self, prefix: str) -> AsyncIterator[str]:
        """Start a watch, and return an iterator over the keys that change."""
        return (change.key async for change in self.store.watch(prefix))


class EtcdClient:
    """A gRPC connection to one etcd server."""

    async def open(self, port: str) -> dict[str, Any]:
        """Connect to the server, and say which it is."""
        import aetcd

        self._client = aetcd.Client(HOST, int(port))
        await self._client.connect()
        return {"port": port}

    async def get(self, key: str) -> bytes | None:
        """Make a linearizable read, which a majority has to confirm."""
        found = await self._client.get(key.encode())
        return None if found is None else bytes(found.value)

    async def get_serializable(self, key: str) -> bytes | None:
        """Read this server's copy, which may be stale."""
        found = await self._client.get(key.encode(), serializable=True)
        return None if found is None else bytes(found.value)

    async def put(self, key: str, value: bytes) -> None:
        """Write to a majority."""
        await self._client.put(key.encode(), value)

    async def put_owned(self, key: str, value: bytes) -> str:
        """Write a value with the shortest lease, keep that alive, and describe it."""
        lease = await self._client.lease(1)  # The server raises this to its minimum.

        async def keep_alive() -> None:
            while True:
                await asyncio.sleep(lease.ttl / 3)  # This is what etcd's client does.
                await lease.refresh()

        self._keeping_alive = asyncio.create_task(keep_alive())
        await self._client.put(key.encode(), value, lease=lease)
        return f"lease of {lease.ttl} s"

    async def flush(self) -> None:
        """Do nothing, because a majority has every acknowledged write."""

    async def watch(self, prefix: str) -> AsyncIterator[str]:
        """Start a watch, and return an iterator over the keys that change."""
        events = await self._client.watch_prefix(prefix.encode())
        return (event.kv.key.decode() async for event in events)


class NatsClient:
    """A connection to one NATS server."""

    async def open(self, port: str) -> None:
        """Connect to the server, and look up the bucket."""
        import nats

        connection = await nats.connect(f"nats://{HOST}:{port}")
        self._bucket = await connection.jetstream(timeout=TIMEOUT).key_value(BUCKET)

    async def get(self, key: str) -> bytes | None:
        """Make a direct get, which any replica may answer."""
        from nats.js.errors import KeyNotFoundError

        try:
            entry = await self._bucket.get(key)
        except KeyNotFoundError:
            return None
        return bytes(entry.value or b"")

    async def put(self, key: str, value: bytes) -> None:
        """Write to a majority."""
        await self._bucket.put(key, value)

    async def flush(self) -> None:
        """Do nothing, because a majority has every acknowledged write."""

    async def watch(self, prefix: str) -> AsyncIterator[str]:
        """Start a watch, and return an iterator over the keys that change."""
        entries = await self._bucket.watch(f"{prefix}>")
        # None marks the end of the initial values.
        return (entry.key async for entry in entries if entry is not None)


class Commands:
    """What the benchmark can tell this program to do."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._numbers = count()
        self._watching: asyncio.Task[dict[str, float]] | None = None

    async def fill(self, keys: int, writes: int) -> None:
        """Write to a number of keys in turn, until a second node has them all."""

        async def write(numbers: Iterator[int]) -> None:
            for number in numbers:
                await self._store.put(_key(number % keys), self._new_value())

        numbers = iter(range(writes))
        await asyncio.gather(*(write(numbers) for _ in range(BULK_WRITERS)))
        await self._store.flush()

    async def time_reads(self, method: str, seconds: float) -> dict[str, float]:
        """Time a loop of reads. ``fill`` must have written the working set."""
        get = getattr(self._store, method)
        keys = [_key(number) for number in range(WORKING_SET)]
        assert all([await get(key) for key in keys]), "a key has no value"
        return await self._time_loops(
            lambda number: get(keys[number % WORKING_SET]), 1, seconds
        )

    async def time_writes(
        self, method: str, writers: int, seconds: float
    ) -> dict[str, float]:
        """Time concurrent loops of writes, each of which changes its key's value."""
        put = getattr(self._store, method)
        return await self._time_loops(
            lambda number: put(_key(number % WORKING_SET), self._new_value()),
            writers,
            seconds,
        )

    async def start_watching(self, writes: int) -> None:
        """Start to note when each of the next watched writes arrives."""
        keys = await self._store.watch(WATCHED_PREFIX)

        async def note_arrivals() -> dict[str, float]:
            arrived_at: dict[str, float] = {}
            while len(arrived_at) < writes:
                key = await anext(keys)
                arrived_at[key] = time.monotonic()
            return arrived_at

        self._watching = asyncio.create_task(note_arrivals())

    async def write_watched(self, writes: int, pause: float) -> dict[str, float]:
        """Write new watched keys one at a time, and return when each call began."""
        started_at = {}
        for number in range(writes):
            await asyncio.sleep(pause)
            key = f"{WATCHED_PREFIX}{number}"
            started_at[key] = time.monotonic()
            await self._store.put(key, self._new_value())
        return started_at

    async def arrivals(self) -> dict[str, float]:
        """Wait for all watched writes, and return when each arrived."""
        assert self._watching is not None
        return await asyncio.wait_for(self._watching, TIMEOUT)

    async def own(self, keys: list[str]) -> str:
        """Write keys that end with this program, and say how the store does that."""
        assert isinstance(self._store, Member | EtcdClient)
        writes = [self._store.put_owned(key, self._new_value()) for key in keys]
        return (await asyncio.gather(*writes))[0]

    async def watch_removal(self, key: str) -> None:
        """Start to note when a key loses its value. ``arrivals`` gives the time."""
        changes = await self._store.watch(key)

        async def note_removal() -> dict[str, float]:
            while True:
                await anext(changes)
                changed_at = time.monotonic()
                if not await self.has(key):
                    return {key: changed_at}

        self._watching = asyncio.create_task(note_removal())

    async def try_calls(
        self, reads: list[str], writes: list[str], seconds: float
    ) -> dict[str, str]:
        """Call each of these methods once, and say how each call ended."""
        calls = {name: getattr(self._store, name)(_key(0)) for name in reads}
        for name in writes:
            calls[name] = getattr(self._store, name)(name, self._new_value())
        outcomes = [_outcome(call, seconds) for call in calls.values()]
        return dict(zip(calls, await asyncio.gather(*outcomes), strict=True))

    async def has(self, key: str) -> bool:
        """Return whether a key has a value."""
        return await self._store.get(key) is not None

    async def churn(self, keys: int, rate: float, ttl: float) -> None:
        """Write keys with a ttl that were never used before, at no more than a rate."""
        assert isinstance(self._store, Member)
        put = self._store.store.put
        group_size = max(1, round(rate * CHURN_STEP))
        for first in range(0, keys, group_size):
            group = [next(self._numbers) for _ in range(min(group_size, keys - first))]
            writes = [put(_key(each), bytes(VALUE_BYTES), ttl=ttl) for each in group]
            await asyncio.gather(asyncio.sleep(CHURN_STEP), *writes)

    async def _time_loops(
        self, call: Callable[[int], Awaitable[object]], loops: int, seconds: float
    ) -> dict[str, float]:
        durations: list[float] = []
        numbers = count()
        started_at = time.perf_counter()
        deadline = started_at + seconds

        async def loop() -> None:
            while (called_at := time.perf_counter()) < deadline:
                await call(next(numbers))
                durations.append(time.perf_counter() - called_at)

        await asyncio.gather(*(loop() for _ in range(loops)))
        # A store must not gain from writes that it has yet to replicate.
        await self._store.flush()
        return {
            "rate": len(durations) / (time.perf_counter() - started_at),
            "p50_ms": 1000 * percentile(durations, 0.5),
            "p99_ms": 1000 * percentile(durations, 0.99),
        }

    def _new_value(self) -> bytes:
        return b"%*d" % (VALUE_BYTES, next(self._numbers))


def _key(number: int) -> str:
    return f"key.{number}"


async def _outcome(call: Awaitable[object], seconds: float) -> str:
    try:
        await asyncio.wait_for(call, seconds)
    except TimeoutError:
        return f"no answer in {seconds:g} s"
    except Exception as exc:  # Each client has errors of its own.
        return f"fails with {type(exc).__name__}"
    return "succeeds"


async def _serve(kind: str, *args: str) -> None:
    store: Any = {"gossipchat": Member, "etcd": EtcdClient, "nats": NatsClient}[kind]()
    print(json.dumps(await store.open(*args)), flush=True)
    commands = Commands(store)
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        print(json.dumps(await getattr(commands, name)(*arguments)), flush=True)


if __name__ == "__main__":
    asyncio.run(_serve(*sys.argv[1:]))
