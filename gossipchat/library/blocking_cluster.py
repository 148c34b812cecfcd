"""A cluster member for synchronous programs."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Literal, ParamSpec, Self, TypeVar

from twisted.internet.defer import Deferred

from gossipchat.base.broadcast_id import BroadcastId
from gossipchat.base.errors import GossipChatError, UsageError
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
from gossipchat.library.queries import IncomingQuery, Response
from gossipchat.library.request_all import send_to_all
from gossipchat.library.requests import REQUEST_TIMEOUT, make_call, reply_of
from gossipchat.library.runners import ThreadRunner
from gossipchat.library.subscriptions import PagedSource, ReadObserver, Subscription
from gossipchat.library.threaded_cluster import ThreadedCluster
from gossipchat.library.threads.futures import LockFreeFuture, wait_for_result
from gossipchat.library.threads.member_thread import check_may_block

P = ParamSpec("P")
T = TypeVar("T")


class Cluster(ThreadedCluster):
    """
    A cluster member that runs on its own thread, and whose calls block.

    Its methods can be called from any thread. In a coroutine, call those that wait with
    ``asyncio.to_thread``, or use ``AsyncCluster`` instead.

    Used in a ``with`` statement, the member starts on entry and leaves on exit.
    Otherwise it leaves when the program exits. After a fork, the member stays in the
    process that started it, and using it in the child raises ``ForkedError``.

    Each callback and handler has threads of its own. The member logs to the
    ``gossipchat`` logger of Python's ``logging``.
    """

    # --- Lifecycle --------------------------------------------------------------------

    def start(self) -> Self:
        """
        Start listening and begin to contact the seeds, and return this object.

        This does not wait for a seed to respond. Use ``joined`` for that. A member
        without seeds tries the members of its last run for up to two seconds.

        Raises:
            GossipChatError: The member could not start, for example because its port or
                data directory is in use. Nothing is left open.
        """
        self._wait_for(self._start())
        return self

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, kind: object, error: BaseException | None, _: object) -> None:
        # A forked child that unwinds through the block has no member to shut down.
        if not self._thread.is_inherited:
            self._wait_for(self._leave(is_blocking=True))
            self._lifecycle.raise_loss(error)

    @public_api
    def joined(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """
        Wait until this member has joined, so that ``members`` lists the other members.

        A member that has no seed other than itself has joined once it has started. One
        that is among its own seeds starts the cluster if no other seed has answered
        after ten seconds.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Raises:
            WaitTimeoutError: No other member was reached in time. The member keeps
                trying.
            UsageError: The member has stopped.
        """
        self._call(self._operations.joined, timeout)

    def gone(self) -> str | None:
        """
        Wait until this member has stopped, and its threads have ended.

        Under ``leave_on_sigterm``, it returns on SIGTERM, while the member still runs.

        Returns:
            An error message if the member crashed or failed to start, or else None.
        """
        return self._call(self._lifecycle.wait_until_released)

    @public_api
    def join(self, *seeds: str) -> int:
        """
        Make one immediate attempt to join through the given seeds.

        Args:
            *seeds: The HOST:PORT of members. The default is the constructor's seeds.

        Returns:
            The number of seeds that responded.

        Raises:
            RefusedError: No seed responded.
        """
        return self._call(self._operations.join, *seeds)

    def leave(self) -> None:
        """
        Leave the cluster gracefully and shut down. Other members see the status "left".

        The member owns nothing from now on. Within its ``grace``, it waits for its
        running requests, hands over the keys that it follows, and waits for the others
        to store its broadcasts and writes. Call ``flush`` first, here or on the
        key-value store, to wait longer. It does not wait for an ``ownership`` iterator
        that nothing is reading, or that the caller has read last.

        The shutdown takes up to two seconds more. It continues if the caller is
        canceled, and calling this again waits for the same shutdown.

        Raises:
            WriteLostError: The member has left, and no other member has its latest
                writes to the store. It has a seed and no data directory, and was not
                draining. The normal end of a ``with`` block raises this too. Unless the
                program catches this error, it cannot end with status 0.
        """
        self._wait_for(self._leave(is_blocking=True))
        self._lifecycle.raise_loss()

    def abort(self) -> None:
        """Shut down without telling the cluster, so other members detect a failure."""
        self._wait_for(self._submit(self._lifecycle.abort))

    # --- Membership -------------------------------------------------------------------

    def status(self) -> NodeStatus:
        """Return this member's health, including warnings and unreachable members."""
        return self._call(self._operations.status)

    def metrics(self) -> str:
        """
        Return this member's metrics in the Prometheus text format.

        Every metric name starts with ``gossipchat_``, so the text can be appended to
        the program's own metrics.
        """
        return self._call(self._operations.metrics)

    def changes(self) -> Subscription[Change]:
        """Return an iterator over all membership changes from now on."""
        return self._iterate(self._view.changes)

    @public_api
    def ownership(
        self,
        keys: Iterable[Key],
        tags: Mapping[str, str] | None = None,
        *,
        min_members: int = 1,
    ) -> Subscription[OwnershipChange[Key]]:
        """
        Return an iterator over the keys that this member gains and loses.

        Keys are handed over in order: a key's running requests end, the old owner
        finishes with its loss, the new owner gets that member's writes to the store and
        finishes with the gain, and only then do the key's requests go on. The program
        has finished with an item when it asks for the next, so keep reading the
        iterator, or stop it. ``grace`` bounds each wait.

        The first item gains the keys that the member owns, even if there are none. A
        slow reader gets merged changes, in which a key that was away is still lost, and
        then gained. A member that drains or stops loses all its keys before the
        iterator ends.

        This name is provisional.

        Args:
            keys: The keys to follow. They are copied.
            tags: If given, only members that have all of these tags are candidates.
            min_members: The member owns nothing while it sees fewer live candidates
                than this, including itself.
        """
        watch = self._watch_ownership(keys, tags, min_members)
        return self._iterate(watch, observer=watch)

    @public_api
    def subscribe_ownership(
        self,
        callback: Callable[[OwnershipChange[Key]], None],
        keys: Iterable[Key],
        tags: Mapping[str, str] | None = None,
        *,
        min_members: int = 1,
    ) -> Unsubscribe:
        """
        Call a function with each change that ``ownership`` would yield.

        The program has finished with a change when the function has returned. Subscribe
        before ``start``, so that no request arrives before its key has been gained.

        Returns:
            A function that cancels the subscription, and releases its keys at once.
        """
        return self._subscribe_ownership(callback, keys, tags, min_members)

    @public_api
    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str] = ()
    ) -> dict[str, str]:
        """
        Update this member's tags.

        Args:
            put: The tags to add or change.
            drop: The names of the tags to remove.

        Returns:
            All of the member's tags.

        Raises:
            UsageError: The tags would exceed the size limit.
        """
        return self._call(self._operations.set_tags, put, drop)

    @public_api
    def forget(self, name: str) -> None:
        """Remove a member that is dead or has left from every node's member list."""
        self._call(self._operations.forget, name)

    @public_api
    def rtt(self, name: str, other: str | None = None) -> float:
        """
        Estimate the round-trip time in seconds between two members.

        ``name`` is one of them. The second is ``other``, or this member by default.
        """
        return self._call(self._operations.rtt, name, other)

    def reachability(self) -> Reachability:
        """
        Request an ack from every member, and report the live ones that do not reply.

        Raises:
            RefusedError: This member cannot join.
        """
        return self._call(self._operations.reachability)

    @public_api
    def keyring(
        self,
        operation: Literal["list", "install", "use", "remove"],
        key: str | None = None,
        *,
        force: bool = False,
    ) -> KeysResult:
        """
        List or change the encryption keys of all members.

        Args:
            operation: What every member is to do.
            key: The key to operate on, in base64, or None for ``list``.
            force: Whether to use or remove the key even if that could lock a member
                out.

        Raises:
            ConfirmationNeededError: The change needs ``force``, and nothing has
                changed. The message names the members.
            UsageError: The key is invalid, or the cluster has no shared key.
        """
        return self._call(self._operations.keyring, operation, key, force=force)

    # --- User events, queries and requests --------------------------------------------

    @public_api
    def event(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        coalesce: bool = True,
    ) -> UserEvent:
        """
        Gossip a Serf user event to the members that are online, including Serf agents.

        Args:
            name: The event's name.
            payload: The event's data. The whole event must fit in one packet.
            coalesce: Whether Serf agents may merge it with other events of that name.

        Returns:
            The event, once it has been accepted. In a burst, that waits until the
            cluster has spread the earlier events. Events arrive in no particular order.

        Raises:
            UsageError: The event is too large.
            RefusedError: This member cannot join, or too many events are waiting.
        """
        return self._call(self._operations.event, name, payload, coalesce=coalesce)

    def events(self) -> Subscription[UserEvent]:
        """Return an iterator over all user events from now on."""
        return self._iterate(self._events)

    @public_api
    def query(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        timeout: float | None = None,
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> list[QueryReply]:
        """
        Send a Serf query to all members, and collect their acks and responses.

        Args:
            name: The query's name.
            payload: The query's data. The whole query must fit in one packet.
            timeout: Seconds to wait for replies. A query always has a time limit: None
                selects Serf's default, which is 3.2 seconds for up to nine members.
            names: If not empty, only the members with these names are queried, and the
                query returns as soon as all of them have responded.
            tags: If given, only members whose tags match all of these regular
                expressions (in Go's syntax) are queried.

        Raises:
            UsageError: The query is too large, or a filter is invalid.
            RefusedError: This member cannot join, or has too many queries in progress.
        """
        return self._call(
            self._operations.query,
            name,
            payload,
            timeout=timeout,
            names=names,
            tags=tags,
        )

    def request(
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
        """
        Run a handler on one member, and return its reply.

        The target is ``member``, or the ``owner`` of ``key``, or else any responding
        member with the ``tags``. It can be this member. If the target fails or leaves
        before the handler may have begun, the request goes to the next one.

        Args:
            name: The name under which the target has called ``answer``.
            payload: Up to 4 MiB, like the reply.
            member: The only member to ask. It excludes ``key`` and ``tags``.
            key: What decides the target, such as the ID of a job, in up to 16 KiB. The
                request starts only on the key's owner, and waits while the key moves.
            tags: If given, only members that have all of these tags are candidates.
            timeout: Seconds to wait for the reply, over all attempts.
            retry: Whether any candidate may run the handler, also twice at once. The
                request then moves on as soon as its target fails, refuses or stops
                responding. Otherwise the handler runs at most once.

        Raises:
            UsageError: An argument is invalid, or the payload is too large.
            RefusedError: No handler has run, or each that did has raised this.
            RemoteError: The handler raised another exception, or returned too much.
            RequestLostError: The target failed after the handler may have begun.
            WaitTimeoutError: The time is up. The handler may have begun.
        """
        future: LockFreeFuture[CallResult] = LockFreeFuture()
        call = make_call(
            self._lifecycle,
            name,
            payload,
            member=member,
            key=key,
            tags=tags,
            timeout=timeout,
            retry=retry,
            token=future.set_result,
        )
        if not self._lifecycle.has_joined:
            return self._call(self._member.send_call, call)
        check_may_block()
        self._check_running()
        try:
            self._member.submit_call(call, may_block=True)
            return reply_of(self._wait_for(future))
        finally:
            future.cancel()
            if future.cancelled():
                self._member.submit_call(CancelCall(call.token), may_block=True)

    @public_api
    def request_all(
        self,
        name: str,
        payload: bytes | bytearray | memoryview = b"",
        *,
        tags: Mapping[str, str] | None = None,
        timeout: float = REQUEST_TIMEOUT,
    ) -> dict[NodeName, bytes | GossipChatError]:
        """
        Run a handler on every member with the tags, and return each outcome.

        The candidates are the live members that are not draining, including this one
        and any Serf agents, which refuse. Each is asked once, as by
        ``request(member=...)``, and up to 128 at a time. This name is provisional.

        Args:
            name: The name under which the members have called ``answer``.
            payload: Up to 4 MiB, like each reply.
            tags: If given, only members that have all of these tags are candidates.
            timeout: Seconds to wait for all replies.

        Returns:
            Each candidate's reply, or the exception that ``request`` would have raised
            for it, in the order of their names.

        Raises:
            UsageError: An argument is invalid, or the payload is too large.
            RefusedError: There is no candidate, or this member cannot join.
            WaitTimeoutError: This member has not joined in time, and has sent nothing.
        """
        call = make_call(self._lifecycle, name, payload, tags=tags, timeout=timeout)
        return self._call(send_to_all, self._member, call)

    @public_api
    def answer(
        self,
        name: str,
        handler: Callable[[IncomingQuery], Response],
        *,
        concurrency: int = 1,
    ) -> Unsubscribe:
        """
        Register the handler for the requests and queries with the given name.

        Args:
            name: The name to handle.
            handler: Takes an ``IncomingQuery`` and returns bytes. None is an empty
                reply to a request, and no response to a query. Raising ``RefusedError``
                tells a request to try elsewhere. It cannot be a coroutine function.
            concurrency: How many calls may run at once, each on a thread. The others
                wait, and are dropped when their time is up.

        Returns:
            A function that unregisters the handler.

        Raises:
            UsageError: The name already has a handler, or is reserved by Serf.
        """
        self._check_may_subscribe()
        runner = ThreadRunner(self._lifecycle.stop_notice)
        return self._handlers.register(name, handler, runner, concurrency)

    # --- The key-value store ----------------------------------------------------------

    @public_api
    def kv(
        self,
        timeout: float | None = WAIT_TIMEOUT,
        *,
        require: Sequence[str] = (),
        stale: bool = False,
    ) -> KeyValueStore:
        """
        Wait until the key-value store is loaded, and return it.

        It is loaded once this member has tried its seeds and has what its neighbors
        had, or at once if there is no other gossipchat member. It then stays loaded,
        also in a partition. This name is provisional in 1.0.

        Args:
            timeout: Seconds to wait. With None, there is no limit, and the member logs
                what it is waiting for.
            require: Keys that must also have a value. New members cannot know about a
                copy that none of them reaches, so name the keys that you depend on.
            stale: Whether this member's own copy is enough, however old or empty it is.

        Raises:
            WaitTimeoutError: The store is not loaded in time, or lacks a required key.
                The error says why.
            UsageError: This member is in a team.
        """
        store = self._call(self._member.load_store, timeout, require, stale=stale)
        return KeyValueStore(self, store)

    # --- Broadcasts -------------------------------------------------------------------

    @public_api
    def broadcast(
        self, payload: bytes | bytearray | memoryview, *, topic: str = ""
    ) -> BroadcastId:
        """
        Send a durable message to every member that stores broadcasts.

        Each member receives the message once, even if it is offline now. This requires
        ``broadcasts=True``. In its first two seconds, a member waits for a seed to
        respond.

        Returns:
            The message's ID, once the message has been written to disk.
        """
        ids = self._broadcast((bytes(payload),), topic)
        return ids[0]

    @public_api
    def broadcast_many(
        self, payloads: Iterable[bytes | bytearray | memoryview], *, topic: str = ""
    ) -> list[BroadcastId]:
        """
        Send any number of broadcasts in order, much faster than a loop would.

        If any payload is invalid, none is sent. A crash, a full disk or ``leave`` can
        end the call after only the first few, but never leaves a gap.

        Returns:
            The messages' IDs, once all of them have been written to disk.

        Raises:
            PartialBroadcastError: Only some were sent. ``sent_count`` says how many.
        """
        return self._broadcast(checked_payloads(payloads), topic)

    @public_api
    def flush(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """
        Wait until another member has stored every broadcast made before this call.

        That includes the broadcasts of earlier runs with the same data directory.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Raises:
            WaitTimeoutError: No member has confirmed them in time. They stay on disk,
                and are delivered while this member runs.
            BroadcastLostError: Retention has deleted one that no member had confirmed.
                Every call raises this until the program broadcasts again.
        """
        self._call(self._operations.flush, timeout)

    @public_api
    def caught_up(self, timeout: float | None = WAIT_TIMEOUT) -> int:
        """
        Compare logs with the neighbors, and wait until this member has what they had.

        A neighbor that is still fetching proves nothing. A member is caught up alone
        only if it has no seed but itself, and knows no other member, alive or dead,
        that stores broadcasts.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Returns:
            The position of the last readable broadcast, or 0 if there is none. A reader
            at or past that position has nothing to wait for.

        Raises:
            WaitTimeoutError: This member has not caught up in time. The error says why.
        """
        return self._call(self._operations.caught_up, timeout)

    @public_api
    def broadcasts(self, since: int | None = None) -> Subscription[BroadcastMessage]:
        """
        Return an iterator over the broadcasts, including those that this member sends.

        Each sender's broadcasts come once and in order, except those marked ``late``.
        They are read from disk, so a slow reader misses none unless they expire.

        Args:
            since: Resume after the broadcast with this ``position``. With 0, start at
                the oldest one, after waiting for a new member to fetch its history. The
                default is to start with the next broadcast to arrive, and to leave out
                history. A reused directory first receives what it has missed.

        Raises:
            PositionError: Broadcasts may be missing after the position, because of
                retention or a restore. If the member has not started yet, ``start``
                raises this instead. The iterator raises it too, when it reaches a place
                at which entries expired before they could be read.
        """
        return self._iterate(self._cursor(since))

    # --- Waiting ----------------------------------------------------------------------

    def _call(
        self, operation: Callable[P, Deferred[T]], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        return self._wait_for(self._begin(operation, *args, **kwargs))

    def _wait_for(self, future: LockFreeFuture[T]) -> T:
        try:
            return wait_for_result(future)
        finally:
            self._thread.wait_if_finished()

    def _broadcast(self, payloads: Sequence[bytes], topic: str) -> list[BroadcastId]:
        check_may_block()
        future: LockFreeFuture[list[BroadcastId]] = LockFreeFuture()
        self._queue_broadcasts(
            BroadcastCall(topic=topic, payloads=payloads, future=future), may_block=True
        )
        return wait_for_result(future)

    def _await(
        self,
        awaitable: Awaitable[object],
        on_end: Callable[[BaseException | None], None],
    ) -> None:
        raise UsageError("the callback returned an awaitable: use AsyncCluster")

    def _iterate(
        self, source: Watchers[T] | PagedSource[T], observer: ReadObserver | None = None
    ) -> Subscription[T]:
        return Subscription(
            partial(self._follow_until_sigterm, source),
            self._lifecycle.stop_notice,
            self._requester(source),
            self._check_process,
            observer,
        )


class KeyValueStore(BaseStore):
    """
    A small map from text to bytes, of which every member has a copy.

    Reads are local, and can be made from any thread. Writes succeed on both sides of a
    partition. A write beats every write of its key that this member has received. Of
    two concurrent writes, one wins everywhere, and not necessarily the later one.

    After ``leave``, ``get`` and ``items`` return the member's last copy, and the other
    methods raise ``UsageError``. After a failure or ``abort``, all of them raise it.

    These names are provisional in 1.0. See docs/reference/stability.md.
    """

    _cluster: Cluster

    @public_api
    def watch(self, prefix: str = "") -> Subscription[KeyChange]:
        """
        Return an iterator over the current values under a prefix, and their changes.

        Each key's changes come in order. A slow reader may skip intermediate values,
        but always gets the last. Writing the value that a key already has is no change.
        """
        return self._cluster._iterate(self._watch(prefix))

    @public_api
    def put(
        self,
        key: str,
        value: bytes | bytearray | memoryview,
        *,
        ttl: float | None = None,
        owned: bool = False,
    ) -> None:
        """
        Set a key's value.

        The call finishes once the write is on this member's disk, or in its memory if
        it has no data directory. Use ``flush`` to wait until another member has it.

        Args:
            key: Text of 1 to 512 bytes in UTF-8.
            value: Up to 30,000 bytes.
            ttl: Seconds after which the value expires, give or take the difference
                between the members' clocks. A key that has always had one leaves
                nothing behind.
            owned: Whether the value lives as long as this run of the member. Each
                member shows it only while it lists this one as alive or suspect. Any
                later write of the key ends that. It cannot be combined with ``ttl``.

        Raises:
            UsageError: An argument is invalid.
            RefusedError: The store or the disk is full. Nothing has changed.
        """
        self._write(checked_write(key, bytes(value), ttl, is_owned=owned))

    @public_api
    def delete(self, key: str) -> bool:
        """
        Delete a key. This finishes and fails like ``put``.

        It does nothing if this member has never received the key. A key that ever
        had a permanent value, or whose value another run owns, leaves a tombstone,
        which counts toward ``kv.max_bytes``.

        Returns:
            Whether this member had a value to delete.
        """
        return self._write(checked_write(key, None))

    @public_api
    def flush(self, timeout: float | None = WAIT_TIMEOUT) -> None:
        """
        Wait until another member has stored the writes made before this call.

        That includes the writes of earlier runs with the same data directory. A later
        write of the same key counts, and a value that has expired needs no copy.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Raises:
            WaitTimeoutError: No member has confirmed them in time. They are delivered
                later, if this member keeps running or has a data directory.
        """
        self._cluster._call(self._cluster._operations._flush_store, timeout)

    def _write(self, write: Write) -> bool:
        check_may_block()
        future: LockFreeFuture[WriteResult] = LockFreeFuture()
        self._queue_write(write, future.set_result)
        return had_value(self._cluster._wait_for(future))
