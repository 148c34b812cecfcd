"""
Measure the library's features: ``library_program.py SCENARIO SIZE``.

It prints a line of JSON for each feature. It imports nothing from ``bench``, so that it
can run in another checkout's environment, and skips the features which that one lacks.
All members are in this process, so the costs include both ends of a request.
"""

import asyncio
import json
import logging
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from gossipchat import AsyncCluster

CALLS = 100
"""Number of calls that a feature's cost for one item is averaged over."""

ROUNDS = 5
"""Number of such averages, of which the median counts. One full garbage collection, or
the timers of the other members, can cost more than all calls of a round."""

HAS_REQUESTS = hasattr(AsyncCluster, "request")

HAS_HANDOVER = hasattr(AsyncCluster, "request_all")

FOLLOWED_KEYS = 300
"""Number of keys that are followed when the number of followers grows."""

WORKER = {"role": "worker"}


class Members(AsyncExitStack):
    """The members of one scenario."""

    first: AsyncCluster | None = None

    async def add(self, **options: Any) -> AsyncCluster:
        """Start a member, and wait until it has joined."""
        seeds = [] if self.first is None else [str(self.first.address)]
        member = await AsyncCluster(seeds=seeds, **options).start()
        self.push_async_callback(member.abort)
        self.first = self.first or member
        await member.joined()
        return member


@contextmanager
def measure(feature: str, job: str, calls: int = 1) -> Iterator[None]:
    """Print the CPU time per call of a ``with`` block, and its peak of memory."""
    memory_before = _reset_peak()
    cpu_before = time.process_time()
    yield
    cpu_s = (time.process_time() - cpu_before) / calls
    print(json.dumps([feature, job, cpu_s, _peak_bytes() - memory_before]))


async def measure_calls(
    feature: str, job: str, call: Callable[[], object], calls: int = CALLS
) -> None:
    """Print the average cost of a function, and await its results if necessary."""
    await _resolve(call())
    memory_before = _reset_peak()
    totals = []
    for _ in range(ROUNDS):
        cpu_before = time.process_time()
        for _ in range(calls):
            await _resolve(call())
        totals.append(time.process_time() - cpu_before)
    cpu_s = statistics.median(totals) / calls
    print(json.dumps([feature, job, cpu_s, _peak_bytes() - memory_before]))


async def _keys(members: Members, size: int) -> None:
    store = await (await members.add(data=Path("store"))).kv()
    with measure("put all", "ALL"):
        await asyncio.gather(*(store.put(f"key/{i}", b"x") for i in range(size)))
    await measure_calls("put", "ONE", lambda: store.put("other", b"x"))
    await measure_calls("get", "ONE", lambda: store.get("other"))
    await measure_calls("items of a prefix", "ONE", lambda: store.items("other"))
    await measure_calls("all items", "ALL", store.items)
    with measure("load on a new member", "ALL"):
        await (await members.add()).kv()


async def _watches(members: Members, size: int) -> None:
    store = await (await members.add()).kv()
    with measure("watch all", "ALL"):
        watches = [store.watch(f"key/{index}/") for index in range(size)]
        await store.put("other", b"x")
    await measure_calls("an unrelated put", "ONE", lambda: store.put("other", b"x"))
    with measure("a put for each", "ALL"):
        for index, watch in enumerate(watches):
            await store.put(f"key/{index}/", b"x")
            await anext(watch)


async def _broadcasts(members: Members, size: int) -> None:
    sender = await members.add(data=Path("sender"), broadcasts=True)
    with measure("send all", "ALL"):
        await asyncio.gather(*(sender.broadcast(b"x" * 100) for _ in range(size)))
    with measure("read all", "ALL"):
        await _take(sender.broadcasts(since=0), size)
    with measure("fetch all on a new member", "ALL"):
        receiver = await members.add(data=Path("receiver"), broadcasts=True)
        await _take(receiver.broadcasts(since=0), size)
    await measure_calls("broadcast", "ONE", lambda: sender.broadcast(b"x"))


async def _subscribers(members: Members, size: int) -> None:
    member = await members.add(data=Path("member"), broadcasts=True)
    streams = [member.broadcasts() for _ in range(size)]
    with measure("broadcasts to all", "ALL"):
        await member.broadcast_many([b"x"] * CALLS)
        await asyncio.gather(*(_take(stream, CALLS) for stream in streams))
    events = [member.events() for _ in range(size)]
    with measure("events to all", "ALL"):
        for index in range(CALLS):
            await member.event(f"event{index}")
        await asyncio.gather(*(_take(stream, CALLS) for stream in events))


async def _members(members: Members, size: int) -> None:
    workers: list[AsyncCluster] = []

    async def add_workers(count: int) -> None:
        workers.extend([await members.add(tags=WORKER) for _ in range(count)])
        for worker in workers:
            while len(worker.members()) < len(workers):  # noqa: ASYNC110
                await asyncio.sleep(0.02)

    await add_workers(size)
    with measure("one more joins", "ALL"):
        await add_workers(1)
    first = workers[0]
    await measure_calls("members", "ALL", first.members)
    await measure_calls("status", "ALL", first.status)
    keys = map(str, range(sys.maxsize))
    await measure_calls("owner", "ALL", lambda: first.owner(next(keys), WORKER))
    await measure_calls("owns, the same key", "ONE", lambda: first.owns("key", WORKER))
    if not HAS_REQUESTS:
        return
    for worker in workers:
        worker.answer("echo", lambda query: query.payload)
    last = workers[-1].name
    await measure_calls("request", "ONE", lambda: first.request("echo", member=last))
    by_key = partial(first.request, "echo", key="key", tags=WORKER)
    await measure_calls("request by key", "ONE", by_key)
    if HAS_HANDOVER:
        ask_all = partial(first.request_all, "echo")
        await measure_calls("request_all", "ALL", ask_all, calls=5)


async def _owned_keys(members: Members, size: int) -> None:
    if not HAS_REQUESTS:
        return
    first = await members.add()
    with measure("follow the ownership", "ALL"):
        changes = first.ownership(map(str, range(size)))
        await anext(changes)
    with measure("a member joins", "ALL"):
        second = await members.add()
        await anext(changes)
    with measure("a member leaves", "ALL"):
        await second.leave()
        await anext(changes)


async def _hand_over(members: Members, *, followers: int, keys: int) -> None:
    if not HAS_HANDOVER:
        return
    names = [str(index) for index in range(keys)]
    owners: dict[str, AsyncCluster] = {}
    has_changed = asyncio.Event()

    async def add_follower() -> AsyncCluster:
        def note(change: Any) -> None:
            owners.update(dict.fromkeys(change.gained, member))
            has_changed.set()

        member = await members.add(tags=WORKER)
        member.answer("echo", lambda query: query.payload)
        member.subscribe_ownership(note, names, WORKER)
        await wait_until(lambda: member in owners.values())
        return member

    async def wait_until(condition: Callable[[], bool]) -> None:
        while not condition():
            has_changed.clear()
            await has_changed.wait()

    first, *_ = [await add_follower() for _ in range(followers)]
    with measure("hand over to a new follower", "ALL"):
        last = await add_follower()
    key = next(key for key, owner in owners.items() if owner is last)
    request = partial(first.request, "echo", key=key, tags=WORKER)
    await measure_calls("request for a followed key", "ONE", request)
    await measure_calls("owns a followed key", "ONE", lambda: last.owns(key, WORKER))
    with measure("hand over and leave", "ALL"):
        await last.leave()
        await wait_until(lambda: last not in owners.values())


async def _handed_keys(members: Members, size: int) -> None:
    await _hand_over(members, followers=1, keys=size)


async def _followers(members: Members, size: int) -> None:
    await _hand_over(members, followers=size, keys=FOLLOWED_KEYS)


async def _requests(members: Members, size: int) -> None:
    if HAS_REQUESTS:
        request = await _start_echo(members)
        with measure("all at once", "ALL"):
            await asyncio.gather(*(request(b"x") for _ in range(size)))
        with measure("all at once, by key", "ALL"):
            await asyncio.gather(*(request(b"x", key=str(i)) for i in range(size)))
        await measure_calls("one more", "ONE", lambda: request(b"x"))


async def _request_size(members: Members, size: int) -> None:
    if HAS_REQUESTS:
        request = await _start_echo(members)
        payload = bytes(size * 1024)
        with measure("request", "ALL", calls=5):
            for _ in range(5):
                await request(payload)


async def _start_echo(members: Members) -> Callable[..., Awaitable[bytes]]:
    worker = await members.add(tags=WORKER)
    worker.answer("echo", lambda query: query.payload)
    caller = await members.add()
    await caller.request("echo", tags=WORKER)
    return partial(caller.request, "echo", tags=WORKER, timeout=300)


async def _take(stream: Any, count: int) -> None:
    for _ in range(count):
        await anext(stream)


async def _resolve(result: object) -> None:
    if isinstance(result, Awaitable):
        await result


def _reset_peak() -> int:
    Path("/proc/self/clear_refs").write_text("5", encoding="ascii")
    return _peak_bytes()


def _peak_bytes() -> int:
    status = Path("/proc/self/status").read_text(encoding="ascii")
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024


SCENARIOS = {
    "keys": _keys,
    "watches": _watches,
    "broadcasts": _broadcasts,
    "subscribers": _subscribers,
    "members": _members,
    "owned-keys": _owned_keys,
    "handed-keys": _handed_keys,
    "followers": _followers,
    "requests": _requests,
    "request-kib": _request_size,
}


async def _main(scenario: str, size: str) -> None:
    async with Members() as members:
        await SCENARIOS[scenario](members, int(size))


if __name__ == "__main__":
    # The members would warn of each other's deaths at the end.
    logging.basicConfig(level=logging.ERROR)
    asyncio.run(_main(*sys.argv[1:]))
