"""
The library API, which makes a Twisted or asyncio program a member of a cluster.

Example::

    cluster = Cluster("10.0.0.2:7946", seeds=["10.0.0.1:7946"], keyring=[key])
    await cluster.start()
    async for change in cluster.changes():
        print(change.member.name, change.kind.value)

The library does not install signal handlers, print anything or stop the reactor. It
logs through ``twisted.logger``. See docs/reference/library.md.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from importlib import import_module
from pathlib import Path
from threading import Thread
from typing import Any, Generic, Self, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.application.service import Service
from twisted.internet.asyncioreactor import AsyncioSelectorReactor
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.posixbase import PosixReactorBase
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.python.threadpool import ThreadPool

from gossipchat.chat.events import Broadcast, BroadcastRequest
from gossipchat.errors import (
    GossipChatError,
    RefusedError,
    SlowConsumerError,
    UsageError,
    short_repr,
)
from gossipchat.membership.events import Joined, QueryReceived, QueryReply
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import Status as Status
from gossipchat.net.addresses import resolve
from gossipchat.node.async_utils import (
    PortableDeferred,
    Signal,
    Unsubscribe,
    Watchers,
    deferred,
    public_api,
)
from gossipchat.node.driver import use_monotonic_clock
from gossipchat.node.member import Change as Change
from gossipchat.node.member import ChangeKind as ChangeKind
from gossipchat.node.member import RunningMember
from gossipchat.node.member import UserEvent as UserEvent
from gossipchat.node.settings import NodeSettings, is_valid_unicode
from gossipchat.node.status import NodeStatus as NodeStatus
from gossipchat.types import Address, AuthorKey, EntryId, NodeName, split_host_port
from gossipchat.wire.keyring import KeyRing, parse_key

log = Logger()

T = TypeVar("T")

MAX_UNREAD = 1000
"""Maximum number of items that a ``Subscription`` buffers for a slow consumer."""

MAX_CONCURRENT_QUERIES = 256
"""Maximum number of query handlers that can be running at the same time. Further
queries get no response."""


class Cluster:
    """
    A cluster member that runs inside this program.

    Methods that return a Deferred can be awaited from both Twisted and asyncio. Used as
    an async context manager, the member starts on entry and leaves on exit.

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
        reactor: The Twisted reactor to use. The default is the global reactor or, in an
            asyncio program, a reactor on the running event loop.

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
        reactor: Any = None,
    ) -> None:
        if data == "":  # This usually comes from an unset environment variable.
            raise UsageError("Cluster: data is empty: specify a directory, or omit it")
        if chat and data is None:
            raise UsageError("Cluster: chat=True requires a data directory: pass data=")
        if reactor is not None and not IReactorTime.providedBy(reactor):
            raise UsageError(
                f"Cluster: reactor is {short_repr(reactor)}, but must be a Twisted"
                " reactor; omit it in an asyncio program"
            )

        self._settings = NodeSettings(
            data_dir=Path(os.path.expanduser(data)).absolute() if data else None,
            listen=split_host_port(listen),
            advertise=None if advertise is None else split_host_port(advertise),
            reachable=reachable,
            name=name,
            seeds=tuple(split_host_port(seed) for seed in seeds),
            keyring=keyring.absolute() if isinstance(keyring, Path) else None,
            open=open,
            replay=replay,
            discover=discover,
            label=label,
            profile=profile,
            no_chat=not chat,
            tags=dict(tags or {}),
            overrides=dict(overrides or {}),
        )
        self._keyring: KeyRing | None = None
        if keyring is not None and not isinstance(keyring, Path):
            self._keyring = KeyRing([parse_key(key) for key in keyring])
        elif self._settings.lacks_key:
            raise RefusedError(
                f"{self._settings.listen[0]} is reachable from other hosts, but there"
                " is no cluster key: pass keyring=, or pass open=True to let anyone"
                " join and read the traffic"
            )
        elif discover and not self._settings.keyring_file:
            raise RefusedError(
                "Cluster: discover=True requires a cluster key: pass keyring="
            )

        self._reactor: Any = reactor
        self._seeds = tuple(seeds)
        self._member: RunningMember | None = None
        self._is_started = False
        self._is_stopping = False
        self._failure_reason: str | None = None
        self._joined: Signal[None] = Signal()
        self._gone: Signal[str | None] = Signal()
        self._changes: Watchers[Change] = Watchers()
        self._events: Watchers[UserEvent] = Watchers()
        self._broadcasts: Watchers[BroadcastMessage] = Watchers()
        self._queries = QueryDispatcher()

    # --- Lifecycle --------------------------------------------------------------------

    @public_api
    @deferred
    async def start(self) -> None:
        """
        Start listening and begin to contact the seeds.

        This does not wait for a seed to respond. Use ``joined`` for that.

        Raises:
            GossipChatError: The member could not start, for example because its port or
                data directory is in use. Nothing is left open.
        """
        if self._is_started or self._is_stopping:
            raise UsageError("a Cluster can be started only once: create a new one")
        self._is_started = True
        if self._reactor is None:
            self._reactor = _default_reactor()
        try:
            await self._start_member()
        except BaseException as exc:
            if isinstance(exc, GossipChatError):
                exc.args = (_options_to_arguments(str(exc)),)
            self._failure_reason = str(exc) or "startup was canceled"
            await self._shut_down(graceful=False)
            raise
        if not self._seeds:
            self._joined.fire(None)

    @public_api
    def joined(self) -> Deferred[None]:
        """
        Wait until this member has joined, so that ``members`` lists the other members.

        A member without seeds has joined as soon as it has started. The Deferred fails
        with ``RefusedError`` if the member stops before it has joined.
        """
        return self._joined.wait()

    @public_api
    def gone(self) -> Deferred[str | None]:
        """
        Wait until this member has stopped and released its resources.

        Returns:
            A Deferred that fires with None after ``leave`` or ``stop``, or with an
            error message if the member crashed or failed to start.
        """
        return self._gone.wait()

    @public_api
    @deferred
    async def join(self, *seeds: str) -> int:
        """
        Make one immediate attempt to join through the given seeds.

        Args:
            *seeds: The HOST:PORT of members. The default is the constructor's seeds.

        Returns:
            The number of seeds that responded.

        Raises:
            RefusedError: No seed responded.
        """
        seeds = seeds or self._seeds
        if not seeds:
            raise UsageError("join: no seeds were given")
        return await self.membership.join_any(seeds)

    @public_api
    def leave(self) -> Deferred[None]:
        """
        Leave the cluster gracefully and shut down. Other members see the status "left".

        The Deferred fires within five seconds. Calling this again waits for the same
        shutdown.
        """
        return self._shut_down(graceful=True)

    @public_api
    def stop(self) -> Deferred[None]:
        """Shut down without leaving the cluster, so other members detect a failure."""
        return self._shut_down(graceful=False)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        await self.leave()

    async def _start_member(self) -> None:
        settings = self._settings
        listen = (await resolve(self._reactor, *settings.listen))[0]
        advertise = None
        if settings.advertise is not None:
            advertise = (await resolve(self._reactor, *settings.advertise))[0]
        if self._is_stopping:
            raise UsageError("this Cluster was stopped while it was starting")
        self._member = RunningMember(
            settings,
            self._reactor,
            self._handle_event,
            self._handle_crash,
            self._keyring,
        )
        self._member.open(listen, advertise)
        self._member.start()

    def _shut_down(self, *, graceful: bool) -> Deferred[None]:
        if not self._is_stopping:
            self._is_stopping = True
            # This Deferred is not returned, so a caller cannot cancel the shutdown.
            self._close(graceful=graceful)
        return self._gone.wait().addCallback(lambda _: None)

    @deferred
    async def _close(self, *, graceful: bool) -> None:
        member = self._member
        if member is not None:
            if graceful:
                await member.driver.settled()
                await member.leave()
            elif self._failure_reason:
                # The member may be only partly initialized, so reject calls right away.
                self._member = None
            await member.close()
            self._member = None
        if isinstance(self._reactor, AsyncioLoopReactor):
            self._reactor.close()
        self._joined.fire(Failure(RefusedError("this member has stopped")))
        self._gone.fire(self._failure_reason)

    def _handle_crash(self) -> None:
        self._failure_reason = "this member stopped because of a bug in gossipchat"
        log.critical(self._failure_reason)
        if not self._is_stopping:
            self._reactor.callLater(0, self._shut_down, graceful=False)

    # --- Membership -------------------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """This member's name. It is available once the member has started."""
        return self.membership.name

    @property
    def key(self) -> AuthorKey:
        """This member's public key. It is available once the member has started."""
        return self.membership.key

    @property
    def address(self) -> Address:
        """This member's advertised address, available once the member has started."""
        return self.membership.address

    @property
    def membership(self) -> RunningMember:
        """
        The lower-level membership API, for operations such as key rotation.

        Raises:
            UsageError: The member is not running.
        """
        if self._member is None:
            state = "has stopped" if self._is_stopping else "has not been started"
            raise UsageError(f"this Cluster {state}")
        return self._member

    def members(self) -> list[Member]:
        """
        Return all known members, including this one and dead ones, sorted by name.
        """
        return self.membership.members()

    @public_api
    @deferred
    async def status(self) -> NodeStatus:
        """Return this member's health, including warnings and unreachable members."""
        status = await self.membership.status()
        warnings = tuple(
            replace(warning, text=_options_to_arguments(warning.text))
            for warning in status.warnings
        )
        return replace(status, warnings=warnings)

    @public_api
    def metrics(self) -> Deferred[str]:
        """
        Return this member's metrics in the Prometheus text format.

        Every metric name starts with ``gossipchat_``, so the text can be appended to
        the program's own metrics.
        """
        member = self.membership
        # The first import takes about 0.1 s, which is too long to block the reactor.
        imported = member.transport.in_thread(import_module, "gossipchat.node.metrics")
        return imported.addCallback(lambda _: member.metrics())

    @public_api
    def subscribe(self, callback: Callable[[Change], None]) -> Unsubscribe:
        """
        Call a function whenever a member joins, fails, leaves or is updated.

        Returns:
            A function that cancels the subscription.
        """
        return self._changes.add(callback)

    def changes(self) -> Subscription[Change]:
        """Return an async iterator over all membership changes from now on."""
        return Subscription(self._changes, self._gone)

    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str] = ()
    ) -> Deferred[dict[str, str]]:
        """
        Update this member's tags.

        Args:
            put: The tags to add or change.
            drop: The names of the tags to remove.

        Returns:
            A Deferred that fires with all of the member's tags, or fails with
            ``RefusedError`` if they would exceed the size limit.
        """
        return self.membership.set_tags(put, drop)

    # --- User events ------------------------------------------------------------------

    def event(
        self, name: str, payload: bytes = b"", coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """
        Gossip a Serf user event to the members that are online, including Serf agents.

        Args:
            name: The event's name.
            payload: The event's data. The whole event must fit in one packet.
            coalesce: Whether Serf agents may merge it with other events of that name.

        Returns:
            A Deferred that fires with the event once it has been queued for sending.
        """
        return self.membership.event(name, payload, coalesce)

    @public_api
    def subscribe_events(self, callback: Callable[[UserEvent], None]) -> Unsubscribe:
        """
        Call a function with every user event, including those that this member sends.

        Returns:
            A function that cancels the subscription.
        """
        return self._events.add(callback)

    def events(self) -> Subscription[UserEvent]:
        """Return an async iterator over all user events from now on."""
        return Subscription(self._events, self._gone)

    # --- Queries ----------------------------------------------------------------------

    @public_api
    def query(
        self, name: str, payload: bytes = b"", timeout: float | None = None
    ) -> Deferred[list[QueryReply]]:
        """
        Send a Serf query to all members, and collect their acks and responses.

        To process replies as they arrive, use ``membership.query`` instead.

        Args:
            name: The query's name.
            payload: The query's data. The whole query must fit in one packet.
            timeout: Seconds to wait for replies. None uses Serf's default.
        """
        replies: list[QueryReply] = []
        finished = self.membership.query(name, payload, timeout, replies.append)
        return finished.addCallback(lambda _: replies)

    @public_api
    def answer(self, name: str, handler: QueryHandler) -> Unsubscribe:
        """
        Register the handler for queries with the given name.

        Args:
            name: The name of the queries to handle.
            handler: Takes an ``IncomingQuery`` and returns the response as bytes, or
                None to send no response. It may also return an awaitable of either.

        Returns:
            A function that unregisters the handler.

        Raises:
            UsageError: The name already has a handler, or is reserved by Serf.
        """
        return self._queries.register(name, handler)

    # --- Broadcasts -------------------------------------------------------------------

    @public_api
    def broadcast(self, payload: bytes, topic: str = "") -> Deferred[EntryId]:
        """
        Send a message through the replicated log to every member that has chat enabled.

        Each member receives the message once, even if it is offline now. This requires
        ``chat=True``.

        Returns:
            A Deferred that fires with the message's ID once it has been written to
            disk.
        """
        self._require_chat()
        if not payload and not topic:
            raise UsageError("a broadcast needs a payload or a topic")
        if not is_valid_unicode(topic):
            raise UsageError("the topic must be valid Unicode")
        request = BroadcastRequest(
            request_id=object(), topic=topic, payload=bytes(payload)
        )
        return self.membership.driver.request(request)

    @public_api
    def subscribe_broadcasts(
        self, callback: Callable[[BroadcastMessage], None]
    ) -> Unsubscribe:
        """
        Call a function with every broadcast, including those that this member sends.

        Returns:
            A function that cancels the subscription.
        """
        self._require_chat()
        return self._broadcasts.add(callback)

    def broadcasts(self) -> Subscription[BroadcastMessage]:
        """Return an async iterator over all broadcasts that arrive from now on."""
        self._require_chat()
        return Subscription(self._broadcasts, self._gone)

    def _require_chat(self) -> None:
        if self._settings.no_chat:
            raise RefusedError(
                "broadcasts require the replicated log: create the member with"
                " Cluster(…, chat=True, data=DIR)"
            )

    # --- Events from the running member -----------------------------------------------

    def _handle_event(self, event: object) -> None:
        local = self._member
        if local is None:
            return
        match event:
            case Broadcast():
                self._handle_broadcast(local, event)
            case Change(member=member):
                if member.name != local.name and member.status is Status.ALIVE:
                    self._joined.fire(None)
                self._changes.notify(event)
            case Joined():
                self._joined.fire(None)
            case UserEvent():
                self._events.notify(event)
            case QueryReceived():
                self._queries.dispatch(
                    IncomingQuery(
                        name=event.name, payload=event.payload, source=event.source
                    ),
                    respond=partial(local.respond, event),
                    use_asyncio=isinstance(self._reactor, AsyncioLoopReactor),
                )

    def _handle_broadcast(self, local: RunningMember, broadcast: Broadcast) -> None:
        self._broadcasts.notify(
            BroadcastMessage(
                id=broadcast.id,
                topic=broadcast.topic,
                payload=broadcast.payload,
                sender=local.peer.name_of(broadcast.id.author),
                sent_ms=broadcast.wall_ms,
            )
        )


class ClusterService(Service):
    """
    A Twisted service that runs a cluster member.

    Example::

        ClusterService(cluster).setServiceParent(application)

    If the member cannot start, the error is logged and ``cluster.gone()`` fires with
    it.
    """

    @public_api
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def startService(self) -> None:
        """Start the member."""
        super().startService()  # type: ignore[no-untyped-call]
        self.cluster.start().addErrback(self._log_startup_failure)

    def stopService(self) -> Deferred[None]:
        """Leave the cluster. The Deferred fires when the member has shut down."""
        super().stopService()  # type: ignore[no-untyped-call]
        return self.cluster.leave()

    def _log_startup_failure(self, failure: Failure) -> None:
        log.critical(
            "the cluster member failed to start: {reason}",
            reason=failure.getErrorMessage(),
        )


class BroadcastMessage(Struct, frozen=True):
    """A message that a member sent with ``Cluster.broadcast``."""

    id: EntryId
    topic: str
    payload: bytes
    sender: NodeName | None
    """The sender's name, or None if this member does not know it yet."""
    sent_ms: int
    """The time of sending by the sender's clock, in milliseconds since the Unix
    epoch."""

    @property
    def key(self) -> AuthorKey:
        """The sender's public key, which has been verified against its signature."""
        return self.id.author


class IncomingQuery(Struct, frozen=True):
    """A query that this member has received."""

    name: str
    payload: bytes
    source: NodeName
    """The name of the member that sent the query."""


QueryHandler = Callable[[IncomingQuery], bytes | Awaitable[bytes | None] | None]


class QueryDispatcher:
    """Route incoming queries to the application's handlers."""

    def __init__(self) -> None:
        self._handlers: dict[str, QueryHandler] = {}
        self._running = 0

    def register(self, name: str, handler: QueryHandler) -> Unsubscribe:
        """Register a handler, and return a function that unregisters it."""
        if name in self._handlers:
            raise UsageError(f"query {name!r} already has a handler")
        if name.startswith("_serf_"):
            raise UsageError(f"the query name {name!r} is reserved by Serf")
        self._handlers[name] = handler

        def unregister() -> None:
            if self._handlers.get(name) is handler:
                del self._handlers[name]

        return unregister

    @deferred
    async def dispatch(
        self,
        query: IncomingQuery,
        respond: Callable[[bytes], object],
        *,
        use_asyncio: bool = False,
    ) -> None:
        """
        Run the handler for a query, if there is one. Errors are logged, not raised.

        Args:
            query: The query.
            respond: Sends the handler's response.
            use_asyncio: Whether to run an asynchronous handler as an asyncio task.
        """
        handler = self._handlers.get(query.name)
        if handler is None or self._running >= MAX_CONCURRENT_QUERIES:
            return
        self._running += 1
        try:
            response = handler(query)
            if isinstance(response, Awaitable):
                if use_asyncio:
                    response = Deferred.fromFuture(asyncio.ensure_future(response))
                response = await response
            if isinstance(response, bytes):
                respond(response)
            elif response is not None:
                raise UsageError(
                    f"the handler must return bytes or None, not {short_repr(response)}"
                )
        except asyncio.CancelledError:
            pass  # The event loop is shutting down.
        except Exception:
            log.failure("the handler for query {name!r} failed", name=query.name)
        finally:
            self._running -= 1


class Subscription(Generic[T]):
    """
    An async iterator over the items that arrive after it is created, for one consumer.

    Iteration ends when ``stop`` is called or the member shuts down. Up to 1,000 items
    are buffered. If the buffer overflows, the consumer receives the buffered items and
    then ``SlowConsumerError``.
    """

    def __init__(self, source: Watchers[T], gone: Signal[Any]) -> None:
        self._buffer: deque[T] = deque()
        self._waiter: Deferred[None] | None = None
        self._has_overflowed = False
        self._unsubscribe = source.add(self._append)
        self._finished = gone.wait()
        self._finished.addBoth(self._handle_finished)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._waiter is not None:
            raise UsageError(
                "another task is already reading this subscription: create one"
                " subscription per reader"
            )
        while not self._buffer:
            if self._has_overflowed:
                raise SlowConsumerError(
                    f"more than {MAX_UNREAD} items were left unread, so some were"
                    " dropped: subscribe again and reload the current state"
                )
            if self._finished.called:
                raise StopAsyncIteration
            self._waiter = PortableDeferred()
            try:
                await self._waiter
            finally:
                self._waiter = None
        return self._buffer.popleft()

    def stop(self) -> None:
        """Stop receiving items. Items that are already buffered can still be read."""
        self._finished.cancel()

    def _append(self, item: T) -> None:
        if len(self._buffer) < MAX_UNREAD:
            self._buffer.append(item)
            self._wake_consumer()
        else:
            self._has_overflowed = True
            self.stop()

    def _handle_finished(self, result: object) -> None:
        self._unsubscribe()
        self._wake_consumer()

    def _wake_consumer(self) -> None:
        if self._waiter is not None and not self._waiter.called:
            self._waiter.callback(None)


class AsyncioLoopReactor(AsyncioSelectorReactor):
    """A reactor that borrows the running asyncio loop and never starts or stops it."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        super().__init__(self._loop)
        use_monotonic_clock(self)
        self.startRunning(installSignalHandlers=False)

    def getThreadPool(self) -> ThreadPool:  # noqa: N802
        """Return a pool of daemon threads, so a program can exit without ``leave``."""
        pool = super().getThreadPool()
        pool.threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]
        return pool

    def callFromThread(  # type: ignore[override]  # noqa: N802
        self, function: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> None:
        """Schedule a call from another thread, or drop it if the loop has closed."""
        if not self._loop.is_closed():
            super().callFromThread(function, *args, **kwargs)  # type: ignore[no-untyped-call]

    def crash(self) -> None:
        """Stop the reactor. Unlike the base class, leave the asyncio loop running."""
        PosixReactorBase.crash(self)

    def close(self) -> None:
        """Release the reactor's sockets and threads."""
        self.fireSystemEvent("shutdown")
        self.removeReader(self.waker)  # type: ignore[no-untyped-call]
        self.waker.connectionLost(None)


def _options_to_arguments(message: str) -> str:
    """Rewrite an error message to name ``Cluster`` arguments instead of CLI options."""
    # The suggested command `gossipchat leave --data DIR` must stay as it is.
    option = r"(?<!\S)(?<!`gossipchat leave )--(listen|advertise|data)\b ?"
    return re.sub(option, r"\1=", message).replace("--config FILE", "overrides")


def _default_reactor() -> Any:
    """Return the global reactor, or a new one on the current asyncio task's loop."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # No asyncio loop is running.
        task = None
    if task is not None and not _global_reactor_runs_on(task.get_loop()):
        return AsyncioLoopReactor()
    return import_module("twisted.internet.reactor")


def _global_reactor_runs_on(loop: asyncio.AbstractEventLoop) -> bool:
    # Importing the reactor would install one. Twisted also has no public way to get the
    # loop of an asyncio reactor.
    installed: Any = sys.modules.get("twisted.internet.reactor")
    return getattr(installed, "_asyncioEventloop", None) is loop and installed.running
