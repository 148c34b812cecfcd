"""
The worker and the caller of ``bench/deploy.py``, each of which is a process.

    python deploy_programs.py KEYS call
    python deploy_programs.py KEYS work NAME SEED LOG [--fast-probes]

Other checkouts run this file too, so it imports nothing from ``bench``, and uses only
the API of commit 8f9126b1. All times are from ``time.monotonic``, which the processes
of one machine share.
"""

import asyncio
import json
import logging
import sys
import time
from functools import cache
from itertools import cycle
from pathlib import Path
from typing import NamedTuple

from gossipchat import (
    AsyncCluster,
    Cluster,
    GossipChatError,
    IncomingQuery,
    OwnershipChange,
    leave_on_sigterm,
)

WORKER = {"role": "worker"}

READ_BATCH = 100

FAST_PROBES = {"membership": {"probe_interval": 0.25, "probe_timeout": 0.2}}
"""Four times the usual number of probes, so that a short run has enough samples."""


class Callback(NamedTuple):
    """One run of a worker's ownership callback, which is a line in its log."""

    start: float
    end: float
    gained: list[str]
    lost: list[str]
    has_failed: bool = False


class Request(NamedTuple):
    """One increment, with either the counter's new value or the name of an error."""

    key: str
    start: float
    end: float
    value: int | None
    error: str | None


def key_names(count: int) -> list[str]:
    """Return the keys of the counters."""
    return [f"counter/{number}" for number in range(count)]


def work(keys: list[str], name: str, seed: str, log: str, *flags: str) -> None:
    """Keep counters in memory until SIGTERM. Print a line when ready."""
    overrides = FAST_PROBES if "--fast-probes" in flags else None
    cluster = Cluster(name=name, seeds=[seed], tags=WORKER, overrides=overrides)
    store = cache(cluster.kv)
    counters: dict[str, int] = {}

    def save_and_load(change: OwnershipChange[str]) -> None:
        taken = getattr(change, "taken", ())
        for key in change.lost:
            value = counters.pop(key, 0)
            if value and key not in taken:
                store().put(key, b"%d" % value)
        for key in change.gained:
            counters[key] = int(store().get(key) or 0)

    def on_change(change: OwnershipChange[str]) -> None:
        has_failed = False
        start = time.monotonic()
        try:
            save_and_load(change)
        except GossipChatError:
            has_failed = True
        entry = Callback(
            start=start,
            end=time.monotonic(),
            gained=list(change.gained),
            lost=list(change.lost),
            has_failed=has_failed,
        )
        with Path(log).open("a", encoding="utf-8") as file:
            print(json.dumps(entry), file=file)

    def add(query: IncomingQuery) -> bytes:
        key = query.payload.decode()
        value = counters.get(key, 0) + 1
        counters[key] = value
        return b"%d" % value

    cluster.answer("add", add)
    cluster.answer("get", lambda query: b"%d" % counters.get(query.payload.decode(), 0))
    cluster.answer("metrics", lambda query: cluster.metrics().encode())
    if keys:
        cluster.subscribe_ownership(on_change, keys, WORKER)
    leave_on_sigterm()
    with cluster:
        cluster.joined()
        store()
        print(json.dumps("ready"), flush=True)
        cluster.gone()


class Caller:
    """Send requests by key from a member that is not a worker."""

    def __init__(self, cluster: AsyncCluster) -> None:
        self.requests: list[Request] = []
        self.is_stopping = False
        self._cluster = cluster

    async def read_values(self, keys: list[str]) -> dict[str, int]:
        """Return the value that each counter has on its owner."""
        values: list[int] = []
        for first in range(0, len(keys), READ_BATCH):
            batch = keys[first : first + READ_BATCH]
            values += await asyncio.gather(*(self._ask("get", key) for key in batch))
        return dict(zip(keys, values, strict=True))

    async def keep_adding(self, keys: list[str], rate: float) -> None:
        """Increment the counters in turn, without waiting for the replies."""
        upcoming = cycle(keys)
        due = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            while not self.is_stopping:
                tasks.create_task(self._add(next(upcoming)))
                due += 1 / rate
                await asyncio.sleep(due - time.monotonic())

    async def _ask(self, name: str, key: str) -> int:
        """Send one request to a key's owner, and return the counter's value."""
        reply = await self._cluster.request(name, key.encode(), key=key, tags=WORKER)
        return int(reply)

    async def _add(self, key: str) -> None:
        value = None
        error = None
        start = time.monotonic()
        try:
            value = await self._ask("add", key)
        except GossipChatError as failure:
            error = type(failure).__name__
        end = time.monotonic()
        self.requests.append(
            Request(key=key, start=start, end=end, value=value, error=error)
        )


async def call(keys: list[str]) -> None:
    """
    Serve as the seed, and print its address. Then answer each command with JSON.

    ``start RATE`` starts the increments, and ``stop`` returns a ``Request`` for each.
    ``values`` returns every counter, and ``metrics NAME`` returns a worker's metrics.
    """
    async with AsyncCluster() as cluster:
        caller = Caller(cluster)
        print(json.dumps(str(cluster.address)), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            reply: object = None
            match line.split():
                case ["start", rate]:
                    adding = asyncio.create_task(caller.keep_adding(keys, float(rate)))
                case ["stop"]:
                    caller.is_stopping = True
                    await adding
                    reply = caller.requests
                case ["values"]:
                    reply = await caller.read_values(keys)
                case ["metrics", name]:
                    reply = (await cluster.request("metrics", member=name)).decode()
            print(json.dumps(reply), flush=True)


if __name__ == "__main__":
    # Every member would warn about every kill.
    logging.basicConfig(level=logging.ERROR)
    key_count, role, *arguments = sys.argv[1:]
    if role == "work":
        work(key_names(int(key_count)), *arguments)
    else:
        asyncio.run(call(key_names(int(key_count))))
