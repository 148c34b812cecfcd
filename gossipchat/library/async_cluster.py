"""A cluster member for asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Literal, ParamSpec, Self, TypeVar, cast

from twisted.internet.defer import Deferred

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import GossipChatError
from gossipchat.base.status import NodeStatus
from gossipchat.base.types import NodeName
from gossipchat.cluster.kv.events import Write, WriteResult
from gossipchat.cluster.kv.rows import checked_write
from gossipchat.cluster.member.async_utils import Unsubscribe, Watchers
from gossipchat.cluster.member.changes import Change, UserEvent
from gossipchat.cluster.member.kv_watch import KeyChange
from gossipchat.cluster.membership.events import KeysResult, QueryReply, Reachability
from gossipchat.cluster.requests.events import CallResult, CancelCall
from gossipchat.library.argument_checks import checked_payloads, public_api
from gossipchat.library.broadcasts.call import BroadcastCall
from gossipchat.library.broadcasts.message import BroadcastMessage
from gossipchat.library.key_value_store import BaseStore, had_value
from gossipchat.library.keys.ownership import Key, OwnershipChange
from gossipchat.library.operations import WAIT_TIMEOUT
from gossipchat.library.queries import MAX_CONCURRENT_QUERIES, IncomingQuery, Response
from gossipchat.library.request_all import send_to_all
from gossipchat.library.requests import REQUEST_TIMEOUT, make_call, reply_of
from gossipchat.library.runners import LoopRunner
from gossipchat.library.subscriptions import (
    AsyncSubscription,
    PagedSource,
    ReadObserver,
)
from gossipchat.library.threaded_cluster import ThreadedCluster
from gossipchat.library.threads.futures import (
    LockFreeFuture,
    LoopInbox,
    running_loop,
    start_task,
    to_asyncio,
)

P = ParamSpec("P")
T = TypeVar("T")


class AsyncCluster(ThreadedCluster):
    """
    A cluster member that runs on its own thread, and whose calls are awaited.

    It has the arguments and methods of ``Cluster``, which documents them in full. Those
    that wait are coroutines. Canceling one ends the wait, and undoes nothing.

    Used with ``async with``, the member starts on entry and leaves on exit. Otherwise
    it leaves when the program exits. Callbacks and query handlers run on the event loop
    that started the member.
    """

    # --- Lifecycle --------------------------------------------------------------------

    async def start(self) -> Self:
        """Start listening and begin to contact the seeds, and return this object."""
        await asyncio.shield(self._wait_for(self._start_on_this_loop()))
        return self

    async def __aenter__(self) -> Self:
        try:
            await self._wait_for(self._start_on_this_loop())
        except asyncio.CancelledError:
            # The member may have started already, and ``__aexit__`` will not run.
            self._thread.request_leave()
            raise
        return self

    async def __aexit__(
        self, kind: object, error: BaseException | None, _: object
    ) -> None:
        if self._thread.is_inherited:
            return
        if running_loop() is None:
            # Python is discarding a coroutine whose loop has stopped, as after Ctrl-C.
            self._thread.request_leave()
        else:
            await self._wait_for(self._leave(is_blocking=False))
            self._lifecycle.raise_loss(error)

    @public_api
    async def joined(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """
        Wait until this member has joined, so that ``members`` lists the other members.
        """
        await self._call(self._operations.joined, timeout)

    async def gone(self) -> str | None:
        """Wait until this member has stopped, or for SIGTERM as in ``Cluster``."""
        return await self._call(self._lifecycle.wait_until_released)

    @public_api
    async def join(self, *seeds: str) -> int:
        """Make one immediate attempt to join through the given seeds."""
        return await self._call(self._operations.join, *seeds)

    async def leave(self) -> None:
        """
        Leave the cluster gracefully and shut down. Other members see the status "left".
        """
        await self._wait_for(self._leave(is_blocking=False))
        self._lifecycle.raise_loss()

    async def abort(self) -> None:
        """Shut down without telling the cluster, so other members detect a failure."""
        await self._wait_for(self._submit(self._lifecycle.abort))

    # --- Membership -------------------------------------------------------------------

    async def status(self) -> NodeStatus:
        """Return this member's health, including warnings and unreachable members."""
        return await self._call(self._operations.status)

    async def metrics(self) -> str:
        """Return this member's metrics in the Prometheus text format."""
        return await self._call(self._operations.metrics)

    def changes(self) -> AsyncSubscription[Change]:
        """Return an iterator over all membership changes from now on."""
        return self._iterate(self._view.changes)

    @public_api
    def ownership(
        self,
        keys: Iterable[Key],
        tags: Mapping[str, str] | None = None,
        *,
        min_members: int = 1,
    ) -> AsyncSubscription[OwnershipChange[Key]]:
        """Return an iterator over the keys that this member gains and loses."""
        watch = self._watch_ownership(keys, tags, min_members)
        return self._iterate(watch, observer=watch)

    @public_api
    def subscribe_ownership(
        self,
        callback: Callable[[OwnershipChange[Key]], Awaitable[object] | None],
        keys: Iterable[Key],
        tags: Mapping[str, str] | None = None,
        *,
        min_members: int = 1,
    ) -> Unsubscribe:
        """Call a function with each change of ownership. It may return an awaitable."""
        return self._subscribe_ownership(callback, keys, tags, min_members)

    @public_api
    async def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str] = ()
    ) -> dict[str, str]:
        """Update this member's tags."""
        return await self._call(self._operations.set_tags, put, drop)

    @public_api
    async def forget(self, name: str) -> None:
        """Remove a member that is dead or has left from every node's member list."""
        await self._call(self._operations.forget, name)

    @public_api
    async def rtt(self, name: str, other: str | None = None) -> float:
        """Estimate the round-trip time in seconds between two members."""
        return await self._call(self._operations.rtt, name, other)

    async def reachability(self) -> Reachability:
        """
        Request an ack from every member, and report the live ones that do not reply.
        """
        return await self._call(self._operations.reachability)

    @public_api
    async def keyring(
        self,
        operation: Literal["list", "install", "use", "remove"],
        key: str | None = None,
        *,
        force: bool = False,
    ) -> KeysResult:
        """List or change the encryption keys of all members."""
        return await self._call(self._operations.keyring, operation, key, force=force)

    # --- User events, queries and requests --------------------------------------------

    @public_api
    async def event(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        coalesce: bool = True,
    ) -> UserEvent:
        """
        Gossip a Serf user event to the members that are online, including Serf agents.
        """
        return await self._call(
            self._operations.event, name, payload, coalesce=coalesce
        )

    def events(self) -> AsyncSubscription[UserEvent]:
        """Return an iterator over all user events from now on."""
        return self._iterate(self._events)

    @public_api
    async def query(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        timeout: float | None = None,
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> list[QueryReply]:
        """Send a Serf query, and collect acks and responses for a limited time."""
        return await self._call(
            self._operations.query,
            name,
            payload,
            timeout=timeout,
            names=names,
            tags=tags,
        )

    async def request(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        member: str | None = None,
        key: str | bytes | None = None,
        tags: Mapping[str, str] | None = None,
        timeout: float = REQUEST_TIMEOUT,
        retry: bool = False,
    ) -> bytes:
        """Run a handler on one member, and return its reply."""
        inbox = self._inbox_of(asyncio.get_running_loop())
        future: asyncio.Future[CallResult] = inbox.loop.create_future()

        def finish(result: CallResult) -> None:
            if not future.done():
                future.set_result(result)

        call = make_call(
            self._lifecycle,
            name,
            payload,
            member=member,
            key=key,
            tags=tags,
            timeout=timeout,
            retry=retry,
            token=partial(inbox.put, finish),
        )
        if not self._lifecycle.has_joined:
            return await self._call(self._member.send_call, call)
        self._check_running()
        self._member.submit_call(call)
        try:
            result = await future
        except asyncio.CancelledError:
            self._member.submit_call(CancelCall(call.token))
            raise
        return reply_of(result)

    @public_api
    async def request_all(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        tags: Mapping[str, str] | None = None,
        timeout: float = REQUEST_TIMEOUT,
    ) -> dict[NodeName, bytes | GossipChatError]:
        """Run a handler on every member with the tags, and return each outcome."""
        call = make_call(self._lifecycle, name, payload, tags=tags, timeout=timeout)
        return await self._call(send_to_all, self._member, call)

    @public_api
    def answer(
        self,
        name: str,
        handler: Callable[[IncomingQuery], Response | Awaitable[Response]],
        *,
        concurrency: int = MAX_CONCURRENT_QUERIES,
    ) -> Unsubscribe:
        """Register the handler for a name. It may be a coroutine function."""
        self._check_may_subscribe()
        runner = LoopRunner(self._handler_inbox)
        return self._handlers.register(name, handler, runner, concurrency)

    # --- The key-value store ----------------------------------------------------------

    @public_api
    async def kv(
        self,
        timeout: float | None = WAIT_TIMEOUT,
        *,
        require: Sequence[str] = (),
        stale: bool = False,
    ) -> AsyncKeyValueStore:
        """Wait until the key-value store is loaded, and return it."""
        store = await self._call(self._member.load_store, timeout, require, stale=stale)
        return AsyncKeyValueStore(self, store)

    # --- Broadcasts -------------------------------------------------------------------

    @public_api
    async def broadcast(
        self, payload: bytes | bytearray | memoryview, *, topic: str = ""
    ) -> BroadcastId:
        """Send a durable message to every member that stores broadcasts."""
        ids = await self._broadcast((bytes(payload),), topic)
        return ids[0]

    @public_api
    async def broadcast_many(
        self, payloads: Iterable[bytes | bytearray | memoryview], *, topic: str = ""
    ) -> list[BroadcastId]:
        """Send any number of broadcasts in order, much faster than a loop would."""
        return await self._broadcast(checked_payloads(payloads), topic)

    @public_api
    async def flush(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """
        Wait until another member has stored every broadcast made before this call.
        """
        await self._call(self._operations.flush, timeout)

    @public_api
    async def caught_up(self, timeout: float | None = WAIT_TIMEOUT) -> int:
        """
        Compare logs with the neighbors, and wait until this member has what they had.
        """
        return await self._call(self._operations.caught_up, timeout)

    @public_api
    def broadcasts(
        self, since: int | None = None
    ) -> AsyncSubscription[BroadcastMessage]:
        """
        Return an iterator over the broadcasts, including those that this member sends.
        """
        return self._iterate(self._cursor(since))

    # --- Waiting ----------------------------------------------------------------------

    def _start_on_this_loop(self) -> LockFreeFuture[None]:
        # A second start fails, and must not move the callbacks.
        self._loop = self._loop or asyncio.get_running_loop()
        self._inbox = self._inbox or LoopInbox(self._loop)
        return self._start()

    def _inbox_of(self, loop: asyncio.AbstractEventLoop) -> LoopInbox:
        inbox = self._inbox
        return inbox if inbox is not None and inbox.loop is loop else LoopInbox(loop)

    def _handler_inbox(self) -> LoopInbox:
        # A handler is due only after the start, which has chosen the loop.
        return self._inbox_of(cast(asyncio.AbstractEventLoop, self._callback_loop()))

    def _call(
        self, operation: Callable[P, Deferred[T]], *args: P.args, **kwargs: P.kwargs
    ) -> Awaitable[T]:
        return self._wait_for(self._begin(operation, *args, **kwargs))

    async def _wait_for(self, future: LockFreeFuture[T]) -> T:
        try:
            return await to_asyncio(future, asyncio.get_running_loop())
        finally:
            self._thread.wait_if_finished()

    def _broadcast(
        self, payloads: Sequence[bytes], topic: str
    ) -> Awaitable[list[BroadcastId]]:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[list[BroadcastId]] = loop.create_future()
        self._queue_broadcasts(
            BroadcastCall(topic=topic, payloads=payloads, future=future, loop=loop)
        )
        return future

    def _await(
        self,
        awaitable: Awaitable[object],
        on_end: Callable[[BaseException | None], None],
    ) -> None:
        def end(task: asyncio.Future[object]) -> None:
            self._callback_tasks.remove(task)
            on_end(None if task.cancelled() else task.exception())

        task = start_task(awaitable)
        self._callback_tasks.add(task)  # The loop does not keep a task alive.
        task.add_done_callback(end)

    def _set_up(self) -> None:
        super()._set_up()
        self._callback_tasks: set[asyncio.Future[object]] = set()

    def _iterate(
        self, source: Watchers[T] | PagedSource[T], observer: ReadObserver | None = None
    ) -> AsyncSubscription[T]:
        return AsyncSubscription(
            partial(self._follow_until_sigterm, source),
            self._lifecycle.stop_notice,
            self._requester(source),
            self._check_process,
            observer,
        )


class AsyncKeyValueStore(BaseStore):
    """The ``KeyValueStore`` of an ``AsyncCluster``. Its writes are coroutines."""

    _cluster: AsyncCluster

    @public_api
    def watch(self, prefix: str = "") -> AsyncSubscription[KeyChange]:
        """
        Return an iterator over the current values under a prefix, and their changes.
        """
        return self._cluster._iterate(self._watch(prefix))

    @public_api
    async def put(
        self,
        key: str,
        value: bytes | bytearray | memoryview,
        *,
        ttl: float | None = None,
        owned: bool = False,
    ) -> None:
        """Set a key's value."""
        write = checked_write(key, bytes(value), ttl, is_owned=owned)
        had_value(await self._write(write))

    @public_api
    async def delete(self, key: str) -> bool:
        """Delete a key. This finishes and fails like ``put``."""
        return had_value(await self._write(checked_write(key, None)))

    @public_api
    async def flush(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """Wait until another member has stored the writes made before this call."""
        await self._cluster._call(self._cluster._operations._flush_store, timeout)

    def _write(self, write: Write) -> Awaitable[WriteResult]:
        inbox = self._cluster._inbox_of(asyncio.get_running_loop())
        future: asyncio.Future[WriteResult] = inbox.loop.create_future()

        def finish(result: WriteResult) -> None:
            if not future.done():
                future.set_result(result)

        self._queue_write(write, partial(inbox.put, finish))
        return future
