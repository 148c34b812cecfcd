"""
The library: a program of Twisted or asyncio as a member of a cluster, by ``Cluster``.

    cluster = Cluster("10.0.0.2:7946", seeds=["10.0.0.1:7946"], tags={"role": "web"})
    await cluster.start()
    async for change in cluster.changes():
        ...

It installs no signal handlers, prints nothing (it logs through ``twisted.logger``) and
never stops the reactor. docs/library.md has it all.
"""

from __future__ import annotations

import asyncio
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from importlib import import_module
from inspect import isawaitable
from itertools import count
from pathlib import Path
from typing import Any, Generic, Self, TypeVar, cast

from msgspec import Struct
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.threads import deferToThreadPool
from twisted.logger import Logger
from twisted.python.failure import Failure

from gossipchat.chat.events import Line, SayAsked
from gossipchat.chat.messages import CAST
from gossipchat.effects import MemberForgotten
from gossipchat.errors import FellBehind, Refused, UsageError, shortened
from gossipchat.membership.events import (
    Joined,
    MemberChanged,
    QueryAnswered,
    QueryCame,
    QueryReply,
)
from gossipchat.membership.events import Member as Member
from gossipchat.membership.events import Status as Status
from gossipchat.net.addresses import resolve
from gossipchat.net.transport import wall_ms
from gossipchat.node.api import NodeStatus as NodeStatus
from gossipchat.node.api import Stop
from gossipchat.node.api import UserEvent as UserEvent
from gossipchat.node.arguments import AwaitableByAll, public
from gossipchat.node.asyncio_support import (
    LoopReactor,
    current_reactor,
)
from gossipchat.node.chat_node import NodeMembership
from gossipchat.node.member import RunningMember
from gossipchat.node.news import Change as Change
from gossipchat.node.news import News as News
from gossipchat.node.news import NewsFilter
from gossipchat.node.settings import NO_FOLDER, NodeSettings, is_loopback
from gossipchat.node.watchers import Watchers
from gossipchat.types import Address, AuthorKey, EntryId, NodeName, split_host_port
from gossipchat.wire.keyring import KeyRing, parse_key

log = Logger()

Item = TypeVar("Item")

MAX_UNREAD = 1000
"""Items that are held for an ``async for`` whose reader is busy elsewhere."""

MAX_ANSWERING = 256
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
        overrides: single settings by table and name (docs/settings.md).
        open: beyond loopback without keys.
        reactor: None: the global one; or in a program of asyncio one on its loop.

    Raises UsageError for what cannot be so, before anything is opened.
    """

    @public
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
                f"Cluster: reactor is {shortened(reactor)}, but must be one of Twisted;"
                " programs of asyncio leave it out"
            )
        changes = {**(overrides or {})}
        # a program paces itself; the limit is for people who paste
        changes["chat"] = {"say_rate": 0.0, **changes.get("chat", {})}
        keyring_file = keyring.absolute() if isinstance(keyring, Path) else None
        self._settings = NodeSettings(
            data=Path(NO_FOLDER if data is None else data).expanduser().absolute(),
            listen=split_host_port(listen),
            advertise=None if advertise is None else split_host_port(advertise),
            name=name,
            seeds=tuple(map(split_host_port, seeds)),
            keyring=keyring_file,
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
        self._require_key()
        self._reactor: Any = reactor
        self._seeds = tuple(seeds)
        self._member: RunningMember | None = None
        self._membership: NodeMembership | None = None
        self._started = False
        self._ended: Deferred[None] | None = None
        self._why_gone: str | None = None
        self._joined: Signal[None] = Signal()
        self._gone: Signal[str | None] = Signal()
        self._asks = count(1)
        self._news = NewsFilter()
        self._changes: Watchers[Change] = Watchers()
        self._events: Watchers[UserEvent] = Watchers()
        self._casts: Watchers[Cast] = Watchers()
        self._followings: dict[Following[Any], Stop] = {}
        self._answerers = Answerers(lambda answer: self._running.driver.feed(answer))

    def _require_key(self) -> None:
        settings = self._settings
        has_key = self._keyring is not None or settings.keyring_file is not None
        if not (settings.open or has_key or is_loopback(settings.listen[0])):
            raise Refused(
                f"{settings.listen[0]} can be reached from other machines, and there"
                " are no keys: give the cluster's keyring, or open=True to let anyone"
                " join and read"
            )

    # --- start and end ------------------------------------------------------

    @public
    def start(self) -> Deferred[None]:
        """
        Fires when this member can be reached and looks for its seeds. Fails with a
        GossipChatError (a port that is taken, a folder in use); nothing is open then.
        """
        return Deferred.fromCoroutine(self._start())

    async def _start(self) -> None:
        if self._started:
            raise UsageError("a Cluster is started once: make another")
        self._started = True
        if self._reactor is None:
            self._reactor = current_reactor()
        self._answerers.are_tasks = isinstance(self._reactor, LoopReactor)
        settings = self._settings
        try:
            (listen, *_) = await resolve(self._reactor, *settings.listen)
            advertise = None
            if settings.advertise is not None:
                (advertise, *_) = await resolve(self._reactor, *settings.advertise)
            if self._ended is not None:
                raise UsageError("this Cluster was ended before it was up")
            member = self._member = RunningMember(
                settings,
                self._reactor,
                self._happened,
                self._crashed,
                self._keyring,
            )
            member.open(listen, advertise)
            store = None if settings.no_chat else member.store
            self._membership = NodeMembership(
                self._reactor, member.peer, member.driver, wall_ms, store
            )
            self._membership.watch_events(self._events.tell)
            member.start()
            if not self._seeds:
                self._joined.fire(None)
        except BaseException as problem:
            self._why_gone = str(problem)
            await self._end(say_goodbye=False)
            raise

    @public
    def joined(self) -> Deferred[None]:
        """
        Fires when this member is in the cluster and ``members`` has who is there: once
        one of them answers; without seeds, when it is started. Fails with Refused when
        the member is gone before.
        """
        return self._joined.wait()

    @public
    def gone(self) -> Deferred[str | None]:
        """
        Fires when this member is gone, and all is closed. It tells why in a sentence;
        None: ``leave`` or ``stop`` was called.
        """
        return self._gone.wait()

    @public
    def join(self, *seeds: str) -> Deferred[int]:
        """
        Ask *seeds* (none: those of the start) to let us join, now and once.

        Fires with how many have answered; fails with Refused when none did.
        """
        return Deferred.fromCoroutine(self._join(seeds or self._seeds))

    async def _join(self, seeds: Sequence[str]) -> int:
        if not seeds:
            raise UsageError("join: there are no seeds")
        return await self._running.join_any(seeds)

    @public
    def leave(self) -> Deferred[None]:
        """
        Say goodbye, then close all: others see us as left. Fires when all is closed,
        5 s at most; a second call fires with the first.
        """
        return self._end_once(say_goodbye=True)

    @public
    def stop(self) -> Deferred[None]:
        """Close all without a word: others will find that we have failed."""
        return self._end_once(say_goodbye=False)

    def _end_once(self, say_goodbye: bool) -> Deferred[None]:
        if self._ended is None:
            self._started = True
            self._ended = Deferred.fromCoroutine(self._end(say_goodbye))
            return self._ended
        again: Deferred[None] = Deferred()
        self._ended.chainDeferred(again)
        return again

    async def _end(self, say_goodbye: bool) -> None:
        member = self._member
        if member is not None:
            if say_goodbye and self._membership is not None:
                await member.driver.settled()
                await member.leave()
            await member.close()
            self._member = None
        for following in list(self._followings):
            following.stop()
        if isinstance(self._reactor, LoopReactor):
            self._reactor.end()
        self._joined.fail("this member is gone")
        self._gone.fire(self._why_gone)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.leave()

    # --- who is here --------------------------------------------------------

    @property
    def name(self) -> NodeName:
        """What this member is called, once it is started."""
        return self._running.peer.membership.name

    @property
    def key(self) -> AuthorKey:
        """Its identity, once it is started."""
        return self._running.peer.membership.me.key

    @property
    def address(self) -> Address:
        """Where others reach it, once it is started."""
        return self._running.address

    @property
    def membership(self) -> NodeMembership:
        """All that can be asked: keys, reachability, round trips, forgetting, too."""
        return self._running_node[1]

    def members(self) -> list[Member]:
        """All that are known, this one and the dead included, by name."""
        return self.membership.members()

    def status(self) -> Deferred[NodeStatus]:
        """How this member is doing: whom it can't reach, and what is wrong."""
        return self.membership.status()

    @public
    def metrics(self) -> Deferred[str]:
        """
        The same in Prometheus' text format, as a node's ``--metrics`` has it. All names
        begin with ``gossipchat_``, so it can follow what the program itself serves.
        """
        membership, pool = self.membership, self._reactor.getThreadPool()
        # the first import takes a tenth of a second
        module = "gossipchat.node.metrics"
        loaded = deferToThreadPool(self._reactor, pool, import_module, module)
        return loaded.addCallback(lambda _: membership.metrics())

    @public
    def subscribe(self, watcher: Callable[[Change], None]) -> Stop:
        """Call *watcher* with each join, failure, leave and update from now on."""
        return self._changes.add(watcher)

    def changes(self) -> Following[Change]:
        """The same for ``async for``."""
        return self._follow(self._changes)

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

    @public
    def subscribe_events(self, watcher: Callable[[UserEvent], None]) -> Stop:
        """Call *watcher* with each user event from now on, our own included."""
        return self._events.add(watcher)

    def events(self) -> Following[UserEvent]:
        """The same for ``async for``."""
        return self._follow(self._events)

    @public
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

    @public
    def answer(self, name: str, answerer: Answerer) -> Stop:
        """
        Answer the query *name*: *answerer* gets an ``Asked``, and returns bytes or
        None (no answer), or something to await that gives them.
        """
        return self._answerers.add(name, answerer)

    @public
    def broadcast(self, payload: bytes, topic: str = "") -> Deferred[EntryId]:
        """
        Tell all members that are gossipchat, through the log: each gets it once,
        even one that is away now. Fires once it is on our disk. Needs ``chat=True``.
        """
        self._require_chat()
        try:
            topic.encode()
        except UnicodeEncodeError:
            raise UsageError("a topic is text in proper Unicode") from None
        ask, text = ("cast", next(self._asks)), b64encode(payload).decode("ascii")
        return self._running.driver.say(SayAsked(ask, CAST, topic, "", text))

    @public
    def subscribe_broadcasts(self, watcher: Callable[[Cast], None]) -> Stop:
        """Call *watcher* with each broadcast from now on, our own included."""
        self._require_chat()
        return self._casts.add(watcher)

    def broadcasts(self) -> Following[Cast]:
        """The same for ``async for``."""
        self._require_chat()
        return self._follow(self._casts)

    def _require_chat(self) -> None:
        if self._settings.no_chat:
            raise Refused(
                "broadcasts travel in the log, which this member does not keep: make it"
                " with Cluster(…, chat=True, data=FOLDER)"
            )

    # --- what happens -------------------------------------------------------

    def _happened(self, happening: object) -> None:
        if self._membership is None:
            return
        if isinstance(happening, Line):
            self._line_came(happening)
            return
        self._membership.happened(happening)
        match happening:
            case MemberChanged(member):
                if member.name != self.name and member.status is Status.ALIVE:
                    self._joined.fire(None)
                change = self._news.change(happening)
                if change is not None:
                    self._changes.tell(change)
            case MemberForgotten(name):
                change = self._news.forget(name)
                if change is not None:
                    self._changes.tell(change)
            case QueryCame():
                self._answerers.answer(happening)
            case Joined():
                self._joined.fire(None)

    def _line_came(self, line: Line) -> None:
        if line.kind == CAST and (line.text or line.nick):
            payload = b64decode(line.text)
            sender = self._running.peer.name_of(line.id.author)
            self._casts.tell(Cast(line.id, line.nick, payload, sender, line.wall_ms))

    def _crashed(self) -> None:
        self._fail("this member ends because of a mistake in gossipchat")

    def _fail(self, why: str) -> None:
        log.critical("{why}", why=why)
        self._why_gone = why
        self._reactor.callLater(0, self.stop)

    def _follow(self, watchers: Watchers[Item]) -> Following[Item]:
        def ended(one: Following[Item]) -> None:
            self._followings.pop(one, lambda: None)()

        following: Following[Item] = Following(MAX_UNREAD, ended)
        self._followings[following] = watchers.add(following.put)
        return following

    @property
    def _running(self) -> RunningMember:
        return self._running_node[0]

    @property
    def _running_node(self) -> tuple[RunningMember, NodeMembership]:
        if self._member is None or self._membership is None:
            gone = "is gone" if self._ended else "is not started"
            raise UsageError(f"this Cluster {gone}")
        return self._member, self._membership


class ClusterService(Service):
    """
    A member that lives as long as its service runs.

        ClusterService(cluster).setServiceParent(application)

    What keeps it from starting is logged, and told by ``cluster.gone()``.
    """

    @public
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


class Cast(Struct, frozen=True):
    """What one member told all others through the log."""

    id: EntryId
    topic: str
    payload: bytes
    sender: NodeName | None
    """Who tells; None while its name is not known here."""
    said_ms: int
    """Wall time of its author, in milliseconds since 1970."""

    @property
    def key(self) -> AuthorKey:
        """The identity of who tells: proven by its signature."""
        return self.id.author


class Asked(Struct, frozen=True):
    """A query that came from *source*."""

    name: str
    payload: bytes
    source: NodeName


Answerer = Callable[[Asked], bytes | Awaitable[bytes | None] | None]


class Signal(Generic[Item]):
    """Something that happens once, for all who wait for it, before and after."""

    def __init__(self) -> None:
        self._waiting: list[Deferred[Item]] = []
        self._outcome: Item | Failure | None = None
        self._is_over = False

    def wait(self) -> Deferred[Item]:
        """Fires when it has happened."""
        waits: Deferred[Item] = Deferred(self._waiting.remove)
        self._waiting.append(waits)
        if self._is_over:
            self._settle(self._outcome)
        return waits

    def fire(self, outcome: Item) -> None:
        """It happened; a second time means nothing."""
        self._settle(outcome)

    def fail(self, why: str) -> None:
        """It will never happen, unless it has."""
        self._settle(Failure(Refused(why)))

    def _settle(self, outcome: Item | Failure | None) -> None:
        if not self._is_over:
            self._is_over, self._outcome = True, outcome
        waiting, self._waiting = self._waiting, []
        for waits in waiting:
            waits.callback(cast(Item, self._outcome))


class Following(Generic[Item]):
    """
    All that comes from its making on, in order; for one reader.

        following = cluster.changes()
        async for change in following:
            ...

    It ends when the member is gone, or at ``stop``. It holds *limit* items for a
    reader that is busy elsewhere; what came after them is lost, and said to be: the
    reader gets those, then FellBehind.
    """

    def __init__(self, limit: int, ended: Callable[[Following[Item]], None]) -> None:
        self._limit = limit
        self._ended = ended
        self._unread: deque[Item] = deque()
        self._waiting: Deferred[None] | None = None
        self._missed = False
        self._over = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        if self._waiting is not None:
            raise UsageError("somebody waits here already: make one for each reader")
        while not self._unread:
            if self._missed:
                self.stop()
                raise FellBehind(
                    f"more than {self._limit} things came that were not read: read"
                    " faster, or look at all again"
                )
            if self._over:
                raise StopAsyncIteration
            self._waiting = AwaitableByAll()
            try:
                await self._waiting
            finally:
                self._waiting = None
        return self._unread.popleft()

    def put(self, item: Item) -> None:
        """*item* came."""
        if self._over or self._missed:
            return
        if len(self._unread) >= self._limit:
            self._missed = True
        else:
            self._unread.append(item)
        self._wake()

    def stop(self) -> None:
        """Nothing comes any more; what has come may still be read."""
        if not self._over:
            self._over = True
            self._ended(self)
            self._wake()

    def _wake(self) -> None:
        waiting = self._waiting
        if waiting is not None and not waiting.called:
            waiting.callback(None)


class Answerers:
    """
    Who answers which query.

    Args:
        send: takes the answers, on their way to who asked.
    """

    def __init__(self, send: Callable[[QueryAnswered], None]) -> None:
        self._send = send
        self._answerers: dict[str, Answerer] = {}
        self._answering = 0
        self.are_tasks = False
        """Whether what they want awaited is for asyncio."""

    def add(self, name: str, answerer: Answerer) -> Callable[[], None]:
        """Let *answerer* answer *name*; what is returned ends it."""
        if name in self._answerers:
            raise UsageError(f"query {name!r} has an answerer already")
        if name.startswith("_serf_"):
            raise UsageError(f"query {name!r} is Serf's own")
        self._answerers[name] = answerer

        def stop() -> None:
            if self._answerers.get(name) is answerer:
                del self._answerers[name]

        return stop

    def answer(self, came: QueryCame) -> None:
        """Let whoever answers *came* do so."""
        answerer = self._answerers.get(came.name)
        if answerer is not None and self._answering < MAX_ANSWERING:
            self._answering += 1
            Deferred.fromCoroutine(self._answer(answerer, came))

    async def _answer(self, answerer: Answerer, came: QueryCame) -> None:
        try:
            answer = answerer(Asked(came.name, came.payload, came.source))
            if self.are_tasks and isawaitable(answer):
                answer = Deferred.fromFuture(asyncio.ensure_future(answer))
            if isinstance(answer, Awaitable):
                answer = await answer
            if not isinstance(answer, bytes | None):
                raise UsageError(f"it gave {shortened(answer)}, want bytes or None")
        except Exception:
            log.failure("the answerer of query {name!r} raised", name=came.name)
            return
        finally:
            self._answering -= 1
        if answer is not None:
            self._send(QueryAnswered(came.query, answer))
