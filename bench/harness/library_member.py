"""
A library member for the ``loop`` workload, which runs under any version's interpreter.

Usage: library_member.py DATA_DIR listen SEED
       library_member.py DATA_DIR send

Each line of output is a JSON value. A listener reports what it has received after each
loop. The sender first reports its address, and then carries out one command for each
line of its input: ``threads COUNT SECONDS``, ``tasks COUNT SECONDS`` or
``ask SECONDS``.
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from functools import partial

from gossipchat import Cluster

PAYLOAD = b"x" * 200

END_TOPIC = "end"

Send = Callable[[], object]
"""Sends ``PAYLOAD``, and returns once it has been acknowledged."""


def run_loops(
    connect: Callable[[], AbstractContextManager[Send]], senders: int, seconds: float
) -> list[float]:
    """Send in a loop on each of several threads, and return each call's duration."""

    def loop() -> list[float]:
        with connect() as send:
            return time_calls(send, seconds)

    with ThreadPoolExecutor(senders) as pool:
        loops = [pool.submit(loop) for _ in range(senders)]
    return [duration for each in loops for duration in each.result()]


async def run_tasks(
    send: Callable[[], Awaitable[object]], tasks: int, seconds: float
) -> list[float]:
    """Send in a loop in each of several tasks, and return each call's duration."""
    durations = []
    deadline = time.monotonic() + seconds

    async def loop() -> None:
        while (started_at := time.monotonic()) < deadline:
            await send()
            durations.append(time.monotonic() - started_at)

    await asyncio.gather(*(loop() for _ in range(tasks)))
    return durations


def time_calls(function: Callable[[], object], seconds: float) -> list[float]:
    """Call a function again and again for some time, and return each duration."""
    durations = []
    deadline = time.monotonic() + seconds
    while (started_at := time.monotonic()) < deadline:
        function()
        durations.append(time.monotonic() - started_at)
    return durations


def _listen(data_dir: str, seed: str) -> None:
    with Cluster(seeds=[seed], data=data_dir, broadcasts=True) as cluster:
        cluster.answer("lookup", lambda _: PAYLOAD)
        cluster.joined()
        broadcasts = cluster.broadcasts()
        _report("ready")
        count = 0
        cpu_before = time.process_time()
        for broadcast in broadcasts:
            if broadcast.topic != END_TOPIC:
                count += 1
                continue
            _report({"count": count, "cpu_s": time.process_time() - cpu_before})
            count = 0
            cpu_before = time.process_time()


def _send(data_dir: str) -> None:
    with Cluster(data=data_dir, broadcasts=True) as cluster:
        _report(str(cluster.address))
        for command, *args in map(str.split, sys.stdin):
            if command == "ask":
                _report(_ask_owner(cluster, seconds=float(args[0])))
            else:
                _report(_broadcast(cluster, command, int(args[0]), float(args[1])))


def _broadcast(cluster: Cluster, kind: str, count: int, seconds: float) -> list[float]:
    send = partial(cluster.broadcast, PAYLOAD)
    if kind == "tasks":
        durations = asyncio.run(run_tasks(send, count, seconds))
    else:
        durations = run_loops(lambda: nullcontext(send), count, seconds)
    cluster.broadcast(b"", topic=END_TOPIC)
    return durations


def _ask_owner(cluster: Cluster, seconds: float) -> list[float]:
    key = next(key for key in map(str, range(1000)) if not cluster.owns(key))

    def ask() -> None:
        replies = cluster.query("lookup", names=[cluster.owner(key)]).result()
        assert PAYLOAD in [reply.payload for reply in replies], replies

    return time_calls(ask, seconds)


def _report(value: object) -> None:
    print(json.dumps(value), flush=True)


if __name__ == "__main__":
    if sys.argv[2] == "listen":
        _listen(sys.argv[1], seed=sys.argv[3])
    else:
        _send(sys.argv[1])
