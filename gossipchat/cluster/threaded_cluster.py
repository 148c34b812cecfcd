"""A cluster member on its own thread, for synchronous and asyncio programs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Self, TypeVar

from twisted.internet.defer import Deferred

from gossipchat.cluster.broadcast_message import BroadcastMessage
from gossipchat.cluster.futures import (
    Finished,
    LockFreeFuture,
    Outcome,
    outcome_of,
    running_loop,
    wait_for_result,
)
from gossipchat.cluster.member_thread import MemberThread, check_may_block
from gossipchat.cluster.queries import HandlerRunner, QueryHandler
from gossipchat.cluster.subscriptions import CallbackQueue, StopNotice, Subscription
from gossipchat.cluster.twisted_cluster import JOIN_TIMEOUT, TwistedCluster
from gossipchat.errors import UsageError
from gossipchat.membership.events import KeysResult, Member, QueryReply, Reachability
from gossipchat.node.async_utils import Unsubscribe, public_api
from gossipchat.node.runtime.changes import Change, UserEvent
from gossipchat.status import NodeStatus
from gossipchat.types import Address, AuthorKey, EntryId, NodeName

T = TypeVar("T")


class Cluster:
    """
    A cluster member that runs on its own thread inside this program.

    Its methods can be called from any thread. Those that return an ``Outcome`` wait for
    the operation to finish, except inside an asyncio event loop, where they return a
    future to await::

        cluster = Cluster(seeds=["10.0.0.1"]).start()
        cluster.joined()          # in synchronous code
        await cluster.joined()    # in a coroutine

    Used with ``with`` or ``async with``, the member starts on entry and leaves on exit.
    Otherwise it leaves when the program exits. After a fork, the member stays in the
    process that started it, and using it in the child raises ``ForkedError``.

    Args:
        listen: The HOST:PORT to listen on for UDP and TCP. Port 0 selects a free port.
            In every address, the port is 7946 if it is omitted.
        seeds: The HOST:PORT of existing members to join through. They are retried
            indefinitely, and host names are resolved again for each attempt.
        name: The member's name, which must be unique in the cluster. The default is the
            host name with a short suffix.
        keyring: The cluster keys in base64, primary key first, or the path of a keyring
            file, which is updated when keys are rotated. None disables encryption of
            gossip and lets any node join.
        tags: Metadata that all members can read, up to about 350 bytes in total.
        data: A directory in which to persist the member's identity and the known
            members. Without one, the member has a new identity on every start.
        chat: Whether to store and replicate the log, which broadcasts need. This
            requires ``data``.
        advertise: The HOST:PORT at which other members reach this one, if it differs
            from ``listen``.
        reachable: Whether other members can connect to this one: ``yes``, ``no``, or
            ``auto`` to test it. If they cannot, it uses two of them as relays.
        discover: Whether to find members on the LAN by multicast. This requires a key.
        label: The memberlist label, which must be the same on all members.
        profile: The timing profile: ``lan``, ``wan`` or ``local``.
        overrides: Individual settings, by table and name. See
            docs/reference/settings.md.
        open: Whether to allow listening on a non-loopback address without a key.
        replay: Whether to also receive recent user events that were sent before this
            member joined, or while it was down.

    Raises:
        UsageError: An argument is invalid.
    """

    @public_api
    def __init__(
        self,
        listen: str = "127.0.0.1:0",
        seeds: Sequence[str] = (),
        name: str | None = None,
        keyring: Sequence[str] | Path | None = None,
        tags: Mapping[str, str] | None = None,
        data: Path | str | None = None,
        *,
        chat: bool = False,
        advertise: str | None = None,
        reachable: str = "auto",
        discover: bool = False,
        label: str = "",
        profile: str = "lan",
        overrides: Mapping[str, Mapping[str, object]] | None = None,
        open: bool = False,
        replay: bool = False,
    ) -> None:
        self._member = TwistedCluster(
            listen=listen,
            seeds=seeds,
            name=name,
            keyring=keyring,
            tags=tags,
            data=data,
            chat=chat,
            advertise=advertise,
            reachable=reachable,
            discover=discover,
            label=label,
            profile=profile,
            overrides=overrides,
            open=open,
            replay=replay,
        )
        self._thread = MemberThread(self._member.leave, self._open_files)
        self._stop_notice = StopNotice()
        self._member.gone().addCallback(self._handle_gone)

    # --- Lifecycle --------------------------------------------------------------------

    def start(self) -> Self:
        """
        Start listening and begin to contact the seeds.

        This blocks until the member is listening, even inside an event loop, so that it
        can be called while a module is imported. ``async with`` does not block. Neither
        waits for a seed to respond; use ``joined`` for that.

        Returns:
            This object. Awaiting it is allowed, and has no further effect.

        Raises:
            GossipChatError: The member could not start, for example because its port or
                data directory is in use. Nothing is left open.
        """
        wait_for_result(self._start())
        return self

    def joined(self, timeout: float | None = JOIN_TIMEOUT) -> Outcome[None]:
        """
        Wait until this member has joined, so that ``members`` lists the other members.

        A member that has no seed other than itself has joined once it has started.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Raises:
            JoinTimeoutError: No other member was reached in time. The member keeps
                trying.
            RefusedError: The member stopped before it had joined.
        """
        self._require_started()
        return self._run(lambda: self._member.joined(timeout))

    def gone(self) -> Outcome[str | None]:
        """
        Wait until this member has stopped and released its port and data directory.

        Returns:
            None after ``leave`` or ``stop``, or an error message if the member crashed
            or failed to start.
        """
        self._require_started()
        return self._run(self._member.gone)

    def join(self, *seeds: str) -> Outcome[int]:
        """
        Make one immediate attempt to join through the given seeds.

        Args:
            *seeds: The HOST:PORT of members. The default is the constructor's seeds.

        Returns:
            The number of seeds that responded.

        Raises:
            RefusedError: No seed responded.
        """
        return self._run(lambda: self._member.join(*seeds))

    def leave(self) -> Outcome[None]:
        """
        Leave the cluster gracefully and shut down. Other members see the status "left".

        This takes at most five seconds, and continues if the caller is canceled.
        Calling it again waits for the same shutdown.
        """
        return self._run(self._member.leave)

    def stop(self) -> Outcome[None]:
        """Shut down without leaving the cluster, so other members detect a failure."""
        return self._run(self._member.stop)

    def __await__(self) -> Generator[Any, None, Self]:
        return Finished(self).__await__()

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *exc_info: object) -> None:
        # A forked child that unwinds through the block has no member to shut down.
        if not self._thread.is_inherited:
            wait_for_result(self._submit(self._member.leave))

    async def __aenter__(self) -> Self:
        starting = outcome_of(self._start())
        try:
            await starting
        except asyncio.CancelledError:
            # The member may have started already, and ``__aexit__`` will not run.
            self._thread.request_leave()
            raise
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        if not self._thread.is_inherited:
            await self.leave()

    # --- Membership -------------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """This member's current name. A name conflict can change it to a fallback."""
        self._thread.check_process()
        return self._member.name

    @property
    def key(self) -> AuthorKey:
        """This member's public key. It is available once the member has started."""
        self._thread.check_process()
        return self._member.key

    @property
    def address(self) -> Address:
        """This member's advertised address, available once the member has started."""
        self._thread.check_process()
        return self._member.address

    def members(self) -> list[Member]:
        """
        Return all known members, including this one and dead ones, sorted by name.
        """
        members: list[Member] = wait_for_result(self._submit(self._member.members))
        return members

    def owner(
        self, key: str | bytes, tags: Mapping[str, str] | None = None
    ) -> NodeName:
        """
        Return the name of the live member that owns a key, by consistent hashing.

        A suspected member keeps its keys, because it may still be working on them.

        Args:
            key: What to assign, such as the ID of a job.
            tags: If given, only members that have all of these tags are candidates.

        Raises:
            RefusedError: No live member has the tags.
        """
        self._thread.check_process()
        return self._member.owner(key, tags)

    def owns(self, key: str | bytes, tags: Mapping[str, str] | None = None) -> bool:
        """
        Return whether this member is the ``owner`` of a key.

        A member owns nothing if it lacks the tags, or once it has begun to shut down.
        """
        self._thread.check_process()
        return self._member.owns(key, tags)

    def status(self) -> Outcome[NodeStatus]:
        """Return this member's health, including warnings and unreachable members."""
        return self._run(self._member.status)

    def metrics(self) -> Outcome[str]:
        """
        Return this member's metrics in the Prometheus text format.

        Every metric name starts with ``gossipchat_``, so the text can be appended to
        the program's own metrics.
        """
        return self._run(self._member.metrics)

    @public_api
    def subscribe(self, callback: Callable[[Change], None]) -> Unsubscribe:
        """
        Call a function with every change to the member list, and to this member.

        The function runs on the caller's asyncio event loop if one is running, and
        otherwise on a separate thread.

        Returns:
            A function that cancels the subscription.
        """
        return self._subscribe(self._member.subscribe, callback)

    def changes(self) -> Subscription[Change]:
        """Return a sync or async iterator over all membership changes from now on."""
        return self._iterate(self._member.subscribe)

    @public_api
    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str] = ()
    ) -> Outcome[dict[str, str]]:
        """
        Update this member's tags.

        Args:
            put: The tags to add or change.
            drop: The names of the tags to remove.

        Returns:
            All of the member's tags.

        Raises:
            RefusedError: The tags would exceed the size limit.
        """
        # Copy the arguments, because the caller may change them before they are used.
        return self._run(partial(self._member.set_tags, dict(put), tuple(drop)))

    def forget(self, name: str) -> Outcome[None]:
        """Remove a member that is dead or has left from every node's member list."""
        return self._run(lambda: self._member.membership.forget(name))

    def rtt(self, name: str, other: str | None = None) -> Outcome[float]:
        """
        Estimate the round-trip time in seconds between two members.

        ``name`` is one of them. The second is ``other``, or this member by default.
        """
        return self._run(lambda: self._member.membership.rtt(name, other))

    def reachability(self) -> Outcome[Reachability]:
        """
        Request an ack from every member, and report the live ones that do not reply.
        """
        return self._run(lambda: self._member.membership.reachability())

    def keys(self, operation: str, key: bytes | None = None) -> Outcome[KeysResult]:
        """
        List or change the encryption keys of all members.

        Args:
            operation: One of ``list``, ``install``, ``use`` and ``remove``.
            key: The key to operate on, or None for ``list``.
        """
        return self._run(lambda: self._member.membership.keys(operation, key))

    # --- User events and queries ------------------------------------------------------

    def event(
        self, name: str, payload: bytes = b"", coalesce: bool = True
    ) -> Outcome[UserEvent]:
        """
        Gossip a Serf user event to the members that are online, including Serf agents.

        Args:
            name: The event's name.
            payload: The event's data. The whole event must fit in one packet.
            coalesce: Whether Serf agents may merge it with other events of that name.

        Returns:
            The event, once it has been queued for sending.
        """
        return self._run(lambda: self._member.event(name, payload, coalesce))

    @public_api
    def subscribe_events(self, callback: Callable[[UserEvent], None]) -> Unsubscribe:
        """
        Call a function with every user event, including those that this member sends.

        The function runs on the caller's asyncio event loop if one is running, and
        otherwise on a separate thread.

        Returns:
            A function that cancels the subscription.
        """
        return self._subscribe(self._member.subscribe_events, callback)

    def events(self) -> Subscription[UserEvent]:
        """Return a sync or async iterator over all user events from now on."""
        return self._iterate(self._member.subscribe_events)

    def query(
        self, name: str, payload: bytes = b"", timeout: float | None = None
    ) -> Outcome[list[QueryReply]]:
        """
        Send a Serf query to all members, and collect their acks and responses.

        Args:
            name: The query's name.
            payload: The query's data. The whole query must fit in one packet.
            timeout: Seconds to wait for replies. None uses Serf's default.
        """
        return self._run(lambda: self._member.query(name, payload, timeout))

    @public_api
    def answer(self, name: str, handler: QueryHandler) -> Unsubscribe:
        """
        Register the handler for queries with the given name.

        The handler runs as a task on the caller's asyncio event loop if one is running,
        and otherwise on a separate thread.

        Args:
            name: The name of the queries to handle.
            handler: Takes an ``IncomingQuery`` and returns the response as bytes, or
                None to send no response. It may also return an awaitable of either.

        Returns:
            A function that unregisters the handler.

        Raises:
            UsageError: The name already has a handler, or is reserved by Serf.
        """
        self._thread.check_process()
        runner = HandlerRunner(handler, running_loop())
        return self._member.answer(
            name, lambda query: self._thread.to_deferred(runner.submit(query))
        )

    # --- Broadcasts -------------------------------------------------------------------

    def broadcast(self, payload: bytes, topic: str = "") -> Outcome[EntryId]:
        """
        Send a message through the replicated log to every member that has chat enabled.

        Each member receives the message once, even if it is offline now. This requires
        ``chat=True``.

        Returns:
            The message's ID, once the message has been written to disk.
        """
        return self._run(lambda: self._member.broadcast(payload, topic))

    @public_api
    def subscribe_broadcasts(
        self, callback: Callable[[BroadcastMessage], None]
    ) -> Unsubscribe:
        """
        Call a function with every broadcast, including those that this member sends.

        The function runs on the caller's asyncio event loop if one is running, and
        otherwise on a separate thread.

        Returns:
            A function that cancels the subscription.
        """
        return self._subscribe(self._member.subscribe_broadcasts, callback)

    def broadcasts(self) -> Subscription[BroadcastMessage]:
        """Return a sync or async iterator over all broadcasts from now on."""
        return self._iterate(self._member.subscribe_broadcasts)

    # --- Crossing threads -------------------------------------------------------------

    def _start(self) -> LockFreeFuture[None]:
        check_may_block()
        self._thread.start()
        return self._thread.submit(self._member.start, self._thread.reactor)

    def _run(self, operation: Callable[[], Deferred[T]]) -> Outcome[T]:
        return outcome_of(self._submit(operation))

    def _submit(self, operation: Callable[[], object]) -> LockFreeFuture[Any]:
        # The check comes first, so that a refused call has no effect.
        check_may_block()
        return self._thread.submit(operation)

    def _subscribe(
        self,
        subscribe: Callable[[Callable[[T], None]], Unsubscribe],
        callback: Callable[[T], None],
    ) -> Unsubscribe:
        self._thread.check_process()
        queue = CallbackQueue(callback, running_loop())
        stop_queueing = subscribe(queue.put)

        def unsubscribe() -> None:
            stop_queueing()
            queue.close()

        return unsubscribe

    def _iterate(
        self, subscribe: Callable[[Callable[[T], None]], Unsubscribe]
    ) -> Subscription[T]:
        self._thread.check_process()
        return Subscription(subscribe, self._stop_notice, self._thread.check_process)

    def _require_started(self) -> None:
        # A synchronous caller would wait forever for a start that it has yet to make.
        if self._thread.reactor is None and not self._stop_notice.is_given:
            raise UsageError("this Cluster has not been started: call start() first")

    def _open_files(self) -> list[int]:
        lock = self._member.lock_descriptor
        return [] if lock is None else [lock]

    def _handle_gone(self, reason: str | None) -> None:
        self._stop_notice.give()
        self._thread.finish()
