"""
The library: a program of Twisted or asyncio as a member of a cluster, by ``Cluster``.

    cluster = Cluster("10.0.0.2:7946", seeds=["10.0.0.1:7946"], tags={"role": "web"})
    await cluster.start()
    async for change in cluster.changes():
        ...

It installs no signal handlers, prints nothing (it logs through ``twisted.logger``) and
never stops the reactor. docs/reference/library.md has it all.
"""

from __future__ import annotations

import asyncio
import os
import re
import sys
from base64 import b64decode, b64encode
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

from gossipchat.chat.events import ChatMessage, SayRequest
from gossipchat.chat.messages import BROADCAST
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
from gossipchat.node import async_utils
from gossipchat.node.async_utils import (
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
from gossipchat.node.settings import NO_DATA_DIR, NodeSettings, is_valid_unicode
from gossipchat.node.status import NodeStatus as NodeStatus
from gossipchat.types import Address, AuthorKey, EntryId, NodeName, split_host_port
from gossipchat.wire.keyring import KeyRing, parse_key

log = Logger()
Item = TypeVar("Item")

MAX_UNREAD = 1000
"""Items that are held for an ``async for`` whose reader is busy elsewhere."""
MAX_CONCURRENT_QUERIES = 256
"""Queries that are being answered; more at once are left unanswered."""


class Cluster:
    """
    This program as a member of a cluster.

    Args:
        listen: HOST:PORT of UDP and TCP, port 0 for any free one.
        seeds: HOST:PORT of any members; tried for ever, names looked up each time.
        name: unique in the cluster; None: HOST-xxxx.
        keyring: the cluster's keys, primary first, as base64; or the path of a key
            ring file, which is kept up to date; None: the cluster is open.
        tags: what all members can read of this one, 350 bytes in all.
        data: a folder for identity and the members known; None: nothing is on disk, and
            this member is somebody new each time.
        chat: keep what people and programs say, in *data*, and pass it on. Without it
            there are no broadcasts.
        advertise: HOST:PORT that others are told, if not *listen*.
        discover: find members of the same key on the LAN, without seeds.
        label: memberlist's label.
        profile: timings: ``lan``, ``wan`` or ``local``.
        overrides: single settings by table and name (docs/reference/settings.md).
        open: beyond loopback without keys.
        reactor: None: the global one; or in a program of asyncio one on its loop.

    Raises UsageError for what cannot be so, before anything is opened.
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
        discover: bool = False,
        label: str = "",
        profile: str = "lan",
        overrides: Mapping[str, Mapping[str, object]] | None = None,
        open: bool = False,
        reactor: Any = None,
    ) -> None:
        if data == "":  # as from a variable that is not set
            raise UsageError("Cluster: data is empty: name a folder, or leave it out")
        if chat and data is None:
            raise UsageError("Cluster: chat=True needs a folder: give data as well")
        if reactor is not None and not IReactorTime.providedBy(reactor):
            raise UsageError(
                f"Cluster: reactor is {short_repr(reactor)}, but must be one of Twisted;"
                " programs of asyncio leave it out"
            )
        changes = {**(overrides or {})}
        # a program paces itself; the limit is for people who paste
        changes["chat"] = {"say_rate": 0.0, **changes.get("chat", {})}
        self._settings = NodeSettings(
            data=Path(os.path.expanduser(data or NO_DATA_DIR)).absolute(),
            listen=split_host_port(listen),
            advertise=None if advertise is None else split_host_port(advertise),
            name=name,
            seeds=tuple(map(split_host_port, seeds)),
            keyring=keyring.absolute() if isinstance(keyring, Path) else None,
            open=open,
            discover=discover,
            label=label,
            profile=profile,
            no_chat=not chat,
            tags=dict(tags or {}),
            overrides=changes,
        )
        self._keyring: KeyRing | None = None
        if keyring is not None and not isinstance(keyring, Path):
            self._keyring = KeyRing([parse_key(key) for key in keyring])
        elif self._settings.lacks_key:
            raise RefusedError(
                f"{self._settings.listen[0]} can be reached from other machines, and"
                " there are no keys: give the cluster's keyring, or open=True to let"
                " anyone join and read"
            )
        elif discover and not self._settings.keyring_file:
            raise RefusedError(
                "Cluster: discover=True needs a key: give keyring as well"
            )
        self._reactor: Any = reactor
        self._seeds = tuple(seeds)
        self._member: RunningMember | None = None
        self._is_started = self._is_ending = False
        self._why_gone: str | None = None
        self._joined: Signal[None] = Signal()
        self._gone: Signal[str | None] = Signal()
        self._changes: Watchers[Change] = Watchers()
        self._events: Watchers[UserEvent] = Watchers()
        self._casts: Watchers[BroadcastMessage] = Watchers()
        self._answerers: dict[str, QueryHandler] = {}
        self._answering = 0

    # --- start and end ------------------------------------------------------

    @public_api
    @deferred
    async def start(self) -> None:
        """
        Fires when this member can be reached and looks for its seeds. Fails with a
        GossipChatError (a port that is taken, a folder in use); nothing is open then.
        """
        if self._is_started or self._is_ending:
            raise UsageError("a Cluster is started once: make another")
        self._is_started = True
        reactor = self._reactor = self._reactor or _current_reactor()
        settings, advertise = self._settings, None
        try:
            (listen, *_) = await resolve(reactor, *settings.listen)
            if settings.advertise is not None:
                (advertise, *_) = await resolve(reactor, *settings.advertise)
            if self._is_ending:
                raise UsageError("this Cluster was ended before it was up")
            self._member = RunningMember(
                settings, reactor, self._happened, self._crashed, self._keyring
            )
            self._member.open(listen, advertise)
            self._member.start()
        except BaseException as problem:
            if isinstance(problem, GossipChatError):
                problem.args = (_with_arguments(str(problem)),)
            self._why_gone = str(problem) or "its start was cancelled"
            await self._end()
            raise
        if not self._seeds:
            self._joined.fire(None)

    @public_api
    def joined(self) -> Deferred[None]:
        """
        Fires when this member is in the cluster and ``members`` has who is there: once
        one of them answers; without seeds, when it is started. Fails with Refused when
        the member is gone before.
        """
        return self._joined.wait()

    @public_api
    def gone(self) -> Deferred[str | None]:
        """
        Fires when this member is gone, and all is closed. It tells why in a sentence;
        None: ``leave`` or ``stop`` was called.
        """
        return self._gone.wait()

    @public_api
    @deferred
    async def join(self, *seeds: str) -> int:
        """
        Ask *seeds* (none: those of the start) to let us join, now and once.
        Fires with how many have answered; fails with Refused when none did.
        """
        if not (seeds := seeds or self._seeds):
            raise UsageError("join: there are no seeds")
        return await self.membership.join_any(seeds)

    @public_api
    def leave(self) -> Deferred[None]:
        """
        Say goodbye, then close all: others see us as left. Fires when all is closed,
        5 s at most; a second call fires with the first.
        """
        return self._end(say_goodbye=True)

    @public_api
    def stop(self) -> Deferred[None]:
        """Close all without a word: others will find that we have failed."""
        return self._end()

    def _end(self, say_goodbye: bool = False) -> Deferred[None]:
        if not self._is_ending:
            self._is_ending = True
            self._close(say_goodbye)  # goes on though whoever waits is cancelled
        return self._gone.wait().addCallback(lambda _: None)

    @deferred
    async def _close(self, say_goodbye: bool) -> None:
        if (member := self._member) is not None:
            if say_goodbye:
                await member.driver.settled()
                await member.leave()
            elif self._why_gone:
                self._member = None  # it may be half open, and can't be asked
            await member.close()
            self._member = None
        if isinstance(self._reactor, AsyncioLoopReactor):
            self._reactor.end()
        self._joined.fire(Failure(RefusedError("this member is gone")))
        self._gone.fire(self._why_gone)

    def _crashed(self) -> None:
        self._why_gone = "this member ends because of a mistake in gossipchat"
        log.critical(self._why_gone)
        if not self._is_ending:
            self._reactor.callLater(0, self._end)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leave()

    # --- who is here --------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """What this member is called, once it is started."""
        return self.membership.name

    @property
    def key(self) -> AuthorKey:
        """Its identity, once it is started."""
        return self.membership.key

    @property
    def address(self) -> Address:
        """Where others reach it, once it is started."""
        return self.membership.address

    @property
    def membership(self) -> RunningMember:
        """All that can be asked: keys, reachability, round trips, forgetting, too."""
        if self._member is None:
            state = "gone" if self._is_ending else "not started"
            raise UsageError(f"this Cluster is {state}")
        return self._member

    def members(self) -> list[Member]:
        """All that are known, this one and the dead included, by name."""
        return self.membership.members()

    @public_api
    @deferred
    async def status(self) -> NodeStatus:
        """How this member is doing: whom it can't reach, and what is wrong."""
        status = await self.membership.status()
        told = (replace(one, text=_with_arguments(one.text)) for one in status.warnings)
        return replace(status, warnings=tuple(told))

    @public_api
    def metrics(self) -> Deferred[str]:
        """
        The same in Prometheus' text format, as a node's ``--metrics`` has it. All names
        begin with ``gossipchat_``, so it can follow what the program itself serves.
        """
        us = self.membership
        # the first import takes a tenth of a second
        loaded = us.transport.in_thread(import_module, "gossipchat.node.metrics")
        return loaded.addCallback(lambda _: us.metrics())

    @public_api
    def subscribe(self, watcher: Callable[[Change], None]) -> Unsubscribe:
        """Call *watcher* with each join, failure, leave and update from now on."""
        return self._changes.add(watcher)

    def changes(self) -> Subscription[Change]:
        """The same for ``async for``."""
        return Subscription(self._changes, self._gone)

    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str] = ()
    ) -> Deferred[dict[str, str]]:
        """Change our tags. Fires with all of them; fails when they are too long."""
        return self.membership.set_tags(put, drop)

    # --- what is told and asked ---------------------------------------------

    def event(
        self, name: str, payload: bytes = b"", coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """
        Tell all members, Serf agents too: fast, to whoever is there now, and no more
        than fits into a packet. Fires once it is on its way.
        """
        return self.membership.event(name, payload, coalesce)

    @public_api
    def subscribe_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        """Call *watcher* with each user event from now on, our own included."""
        return self._events.add(watcher)

    def events(self) -> Subscription[UserEvent]:
        """The same for ``async for``."""
        return Subscription(self._events, self._gone)

    @public_api
    def query(
        self, name: str, payload: bytes = b"", timeout: float | None = None
    ) -> Deferred[list[QueryReply]]:
        """
        Ask all members. Fires with all acks and answers after *timeout* seconds
        (None: Serf's default); ``membership.query`` tells each as it comes.
        """
        replies: list[QueryReply] = []
        asked = self.membership.query(name, payload, timeout, replies.append)
        return asked.addCallback(lambda _: replies)

    @public_api
    def answer(self, name: str, answerer: QueryHandler) -> Unsubscribe:
        """
        Answer the query *name*: *answerer* gets an ``Asked``, and returns bytes or
        None (no answer), or something to await that gives them.
        """
        if name in self._answerers:
            raise UsageError(f"query {name!r} has an answerer already")
        if name.startswith("_serf_"):
            raise UsageError(f"query {name!r} is Serf's own")
        self._answerers[name] = answerer

        def stop() -> None:
            if self._answerers.get(name) is answerer:
                del self._answerers[name]

        return stop

    @public_api
    def broadcast(self, payload: bytes, topic: str = "") -> Deferred[EntryId]:
        """
        Tell all members that are gossipchat, through the log: each gets it once,
        even one that is away now. Fires once it is on our disk. Needs ``chat=True``.
        """
        self._require_chat()
        if not (payload or topic):
            raise UsageError("a broadcast needs a payload or a topic")
        if not is_valid_unicode(topic):
            raise UsageError("a topic is text in proper Unicode")
        text = b64encode(payload).decode("ascii")
        return self.membership.driver.request(
            SayRequest(object(), BROADCAST, topic, "", text)
        )

    @public_api
    def subscribe_broadcasts(
        self, watcher: Callable[[BroadcastMessage], None]
    ) -> Unsubscribe:
        """Call *watcher* with each broadcast from now on, our own included."""
        self._require_chat()
        return self._casts.add(watcher)

    def broadcasts(self) -> Subscription[BroadcastMessage]:
        """The same for ``async for``."""
        self._require_chat()
        return Subscription(self._casts, self._gone)

    def _require_chat(self) -> None:
        if self._settings.no_chat:
            raise RefusedError(
                "broadcasts travel in the log, which this member does not keep: make it"
                " with Cluster(…, chat=True, data=FOLDER)"
            )

    # --- what happens -------------------------------------------------------

    def _happened(self, happening: object) -> None:
        if (us := self._member) is None:
            return
        match happening:
            case ChatMessage() as line if line.kind == BROADCAST and (
                line.text or line.nick
            ):
                data, sender = b64decode(line.text), us.peer.name_of(line.id.author)
                self._casts.notify(
                    BroadcastMessage(line.id, line.nick, data, sender, line.wall_ms)
                )
            case Change(_, member):
                if member.name != us.name and member.status is Status.ALIVE:
                    self._joined.fire(None)
                self._changes.notify(happening)
            case Joined():
                self._joined.fire(None)
            case UserEvent():
                self._events.notify(happening)
            case QueryReceived() if self._answering < MAX_CONCURRENT_QUERIES:
                if answerer := self._answerers.get(happening.name):
                    self._answer(us, answerer, happening)

    @deferred
    async def _answer(
        self, us: RunningMember, by: QueryHandler, came: QueryReceived
    ) -> None:
        self._answering += 1
        try:
            answer = by(IncomingQuery(came.name, came.payload, came.source))
            if isinstance(answer, Awaitable):
                if isinstance(self._reactor, AsyncioLoopReactor):
                    answer = Deferred.fromFuture(asyncio.ensure_future(answer))
                answer = await answer
            if isinstance(answer, bytes):
                us.respond(came, answer)
            elif answer is not None:
                raise UsageError(f"it gave {short_repr(answer)}, want bytes or None")
        except asyncio.CancelledError:
            pass  # the program ends
        except Exception:
            log.failure("the answerer of query {name!r} failed", name=came.name)
        finally:
            self._answering -= 1


class ClusterService(Service):
    """
    A member that lives as long as its service runs.

        ClusterService(cluster).setServiceParent(application)

    What keeps it from starting is logged, and told by ``cluster.gone()``.
    """

    @public_api
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    def startService(self) -> None:
        """Start the member."""
        super().startService()  # type: ignore[no-untyped-call]
        self.cluster.start().addErrback(
            lambda why: log.critical("no member: {why}", why=why.getErrorMessage())
        )

    def stopService(self) -> Deferred[None]:
        """Leave; fires when all is closed."""
        super().stopService()  # type: ignore[no-untyped-call]
        return self.cluster.leave()


class BroadcastMessage(Struct, frozen=True):
    """What one member told all others through the log."""

    id: EntryId
    topic: str
    payload: bytes
    sender: NodeName | None
    """Who tells; None while its name is not known here."""
    sent_ms: int
    """Wall time of its author, in milliseconds since 1970."""

    @property
    def key(self) -> AuthorKey:
        """The identity of who tells: proven by its signature."""
        return self.id.author


class IncomingQuery(Struct, frozen=True):
    """A query that came from *source*."""

    name: str
    payload: bytes
    source: NodeName


QueryHandler = Callable[[IncomingQuery], bytes | Awaitable[bytes | None] | None]


class Subscription(Generic[Item]):
    """
    All that comes from its making on, in order, for one ``async for``.

    It ends when the member is *gone*, or at ``stop``. It holds 1,000 items for a reader
    that is busy elsewhere; if more came, the reader gets those, then SlowConsumerError.
    """

    def __init__(self, source: Watchers[Item], gone: Signal[Any]) -> None:
        self._unread: deque[Item] = deque()
        self._waiting: Deferred[None] | None = None
        self._missed = False
        self._unsubscribe = source.add(self._put)
        self._over = gone.wait()
        self._over.addBoth(self._ended)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        if self._waiting is not None:
            raise UsageError("somebody waits here already: make one for each reader")
        while not self._unread:
            if self._missed:
                raise SlowConsumerError(
                    f"more than {MAX_UNREAD} things came that were not read: read"
                    " faster, or look at all again"
                )
            if self._over.called:
                raise StopAsyncIteration
            self._waiting = async_utils.PortableDeferred()
            try:
                await self._waiting
            finally:
                self._waiting = None
        return self._unread.popleft()

    def stop(self) -> None:
        """Nothing comes any more; what has come may still be read."""
        self._over.cancel()

    def _put(self, item: Item) -> None:
        if len(self._unread) < MAX_UNREAD:
            self._unread.append(item)
            self._wake()
        else:
            self._missed = True
            self.stop()

    def _ended(self, why: object) -> None:
        self._unsubscribe()
        self._wake()

    def _wake(self) -> None:
        if self._waiting is not None and not self._waiting.called:
            self._waiting.callback(None)


class AsyncioLoopReactor(AsyncioSelectorReactor):
    """A reactor on the asyncio loop that runs now, which it neither starts nor ends."""

    def __init__(self) -> None:
        super().__init__(asyncio.get_running_loop())
        use_monotonic_clock(self)
        self.startRunning(installSignalHandlers=False)

    def getThreadPool(self) -> ThreadPool:  # noqa: N802
        """Its threads keep no program alive that ends without ``leave``."""
        pool = super().getThreadPool()
        pool.threadFactory = partial(Thread, daemon=True)  # type: ignore[assignment]
        return pool

    def callFromThread(  # type: ignore[override]  # noqa: N802
        self, call: Callable[..., Any], *args: Any, **kwargs: Any
    ) -> None:
        """A loop that has ended is told nothing more."""
        if not self._asyncioEventloop.is_closed():
            super().callFromThread(call, *args, **kwargs)  # type: ignore[no-untyped-call]

    def crash(self) -> None:
        """End what is the reactor's own; asyncio's would end the loop, too."""
        PosixReactorBase.crash(self)

    def end(self) -> None:
        """Close all that it has open, its threads included."""
        self.fireSystemEvent("shutdown")
        self.removeReader(self.waker)  # type: ignore[no-untyped-call]
        self.waker.connectionLost(None)


def _with_arguments(advice: str) -> str:
    """A node's *advice*, with the arguments of ``Cluster`` in place of its options."""
    option = r"(?<!\S)(?<!`gossipchat leave )--(listen|advertise|data)\b ?"
    return re.sub(option, r"\1=", advice).replace("--config FILE", "overrides")


def _current_reactor() -> Any:
    """In a task of asyncio a ``AsyncioLoopReactor``, unless Twisted's own runs on its loop."""
    try:
        task = asyncio.current_task()
    except RuntimeError:  # no loop runs
        task = None
    installed: Any = sys.modules.get("twisted.internet.reactor")
    loop = getattr(installed, "_asyncioEventloop", None)
    if task and not (loop is task.get_loop() and installed.running):
        return AsyncioLoopReactor()
    return import_module("twisted.internet.reactor")
