"""Tests that large payloads are not copied while they wait for a member's process."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from gossipchat import (
    AsyncCluster,
    Cluster,
    GossipChatError,
    IncomingQuery,
    RefusedError,
    UsageError,
    WaitTimeoutError,
)
from tests.e2e.usage.programs import TIMEOUT, member_processes_of

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

MIB = 2**20
BLOB = b"x" * 4 * MIB


@contextmanager
def growing_less_than(mebibytes: int, pid: int) -> Iterator[None]:
    def peak() -> int:
        status = Path(f"/proc/{pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) // 1024

    Path(f"/proc/{pid}/clear_refs").write_text("5")  # This resets the peak.
    before = peak()
    yield
    assert peak() - before < mebibytes


@contextmanager
def frozen(child: int) -> Iterator[None]:
    os.kill(child, signal.SIGSTOP)
    try:
        if sys.platform == "linux":
            os.waitid(os.P_PID, child, os.WSTOPPED)
        yield
    finally:
        os.kill(child, signal.SIGCONT)


class Member:
    """A member in a child process, whose handler for "hold" waits to be released."""

    def __init__(self, cluster: AsyncCluster, child: int) -> None:
        self.cluster = cluster
        self.child = child
        self.released = asyncio.Event()
        self.held: asyncio.Queue[bytes] = asyncio.Queue()
        cluster.answer("hold", self._hold, concurrency=100)

    async def _hold(self, query: IncomingQuery) -> bytes | None:
        self.held.put_nowait(query.payload[:1])
        await self.released.wait()
        return BLOB if query.payload == b"reply" else None

    def hold(self, payload: bytes, timeout: float = TIMEOUT) -> asyncio.Task[bytes]:
        request = self.cluster.request("hold", payload, member="me", timeout=timeout)
        return asyncio.create_task(request)

    async def fill(self) -> list[asyncio.Task[bytes]]:
        """Make as many large requests as a handler lets in, and one more."""
        calls = [self.hold(BLOB) for _ in range(8)]
        for _ in range(7):
            await self.held.get()
        return calls


@asynccontextmanager
async def member(*seeds: str) -> AsyncIterator[Member]:
    others = member_processes_of(os.getpid())
    cluster = AsyncCluster(name="me", seeds=seeds, process=True, grace=0.1)
    async with asyncio.timeout(TIMEOUT), cluster:
        await cluster.joined()
        (child,) = member_processes_of(os.getpid()) - others
        yield Member(cluster, child)


def test_waiting_calls_keep_no_copy_and_say_that_they_were_not_run() -> None:
    async def check() -> None:
        async with member() as me:
            running = await me.fill()
            payloads = [bytes([number]) * MIB for number in range(10)]
            with growing_less_than(40, os.getpid()), growing_less_than(40, me.child):
                calls = [me.hold(payload, timeout=0.5) for payload in payloads * 20]
                errors = await asyncio.gather(*calls, return_exceptions=True)

            for error in errors:
                assert isinstance(error, WaitTimeoutError)
                assert "within 0.5 s; it was not run" in str(error)
            me.released.set()
            await asyncio.gather(*running)

    asyncio.run(check())


def test_waiting_calls_can_be_canceled_and_hold_up_no_others() -> None:
    async def check(other: Cluster) -> None:
        async with member(str(other.address)) as me:
            running = await me.fill()
            canceled = [me.hold(b"c" * MIB) for _ in range(50)]
            last = me.hold(b"l" * MIB)
            small = me.hold(b"s")

            assert await me.held.get() == b"s"
            assert await me.cluster.request("hold", BLOB, member="other") == b"done"
            for call in canceled:
                call.cancel()
            await asyncio.wait(canceled)
            me.released.set()
            await asyncio.gather(*running, last, small)
            assert [me.held.get_nowait() for _ in range(me.held.qsize())] == [
                b"x",
                b"l",
            ]

    with Cluster(name="other") as other:
        other.answer("hold", lambda _: b"done")
        asyncio.run(check(other))


def test_waiting_call_does_not_count_as_interrupted_when_the_child_dies() -> None:
    async def check() -> None:
        async with member() as me:
            running = await me.fill()
            waiting = me.hold(BLOB)
            await me.cluster.status()

            os.kill(me.child, signal.SIGKILL)

            with pytest.raises(UsageError, match="has stopped"):
                await waiting
            with pytest.raises(GossipChatError, match="may have taken effect"):
                await running[0]
            await asyncio.gather(*running, return_exceptions=True)

    asyncio.run(check())


def test_handlers_can_call_themselves_although_their_queue_is_full() -> None:
    async def check() -> None:
        async with member() as me:
            everyone = asyncio.Barrier(7)

            async def recurse(query: IncomingQuery) -> None:
                if query.payload == BLOB:
                    await everyone.wait()
                    await me.cluster.request("recurse", BLOB[: 2 * MIB])

            me.cluster.answer("recurse", recurse, concurrency=7)
            calls = [me.cluster.request("recurse", BLOB) for _ in range(14)]
            await asyncio.gather(*calls)

    asyncio.run(check())


def test_child_keeps_one_copy_of_a_payload_for_many_destinations() -> None:
    async def check(address: str, pid: int) -> None:
        async with member(address) as me:
            with frozen(pid), growing_less_than(60, me.child):
                calls = [
                    me.cluster.request(
                        f"name {number}", BLOB, member="other", timeout=1
                    )
                    for number in range(50)
                ]
                await asyncio.gather(*calls, return_exceptions=True)

    others = member_processes_of(os.getpid())
    with Cluster(name="other", process=True) as other:
        (pid,) = member_processes_of(os.getpid()) - others
        asyncio.run(check(str(other.address), pid))


def test_large_replies_and_failed_calls_are_not_kept() -> None:
    async def check() -> None:
        async with member() as me:

            async def fetch() -> None:
                assert await me.hold(b"reply") == BLOB

            with growing_less_than(60, os.getpid()), growing_less_than(60, me.child):
                calls = asyncio.gather(*(fetch() for _ in range(40)))
                for _ in range(40):
                    await me.held.get()
                me.released.set()
                await calls
                for number in range(40):
                    with pytest.raises(RefusedError):
                        await me.cluster.request("unknown", bytes([number]) * 4 * MIB)

    asyncio.run(check())


def test_writes_keep_no_copy_and_requests_expire_while_the_child_is_frozen() -> None:
    async def check() -> None:
        async with member() as me:
            store = await me.cluster.kv()
            value = bytes(30_000)
            with frozen(me.child), growing_less_than(30, os.getpid()):
                expired = me.hold(b"expired", timeout=0.1)
                writes = asyncio.gather(*(store.put("k", value) for _ in range(1500)))
                with pytest.raises(WaitTimeoutError, match="not run"):
                    await me.hold(BLOB, timeout=0.5)

            await writes
            with pytest.raises(WaitTimeoutError):
                await expired
            assert me.held.empty()

    asyncio.run(check())
