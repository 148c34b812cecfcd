"""
A node as its faces see it: what they ask is answered from the peer and the store.

``NodeMembership`` is the half about members, which the library has, too; ``ChatNode``
adds rooms and users. What each method does is said in ``node.api``.
"""

from __future__ import annotations

import secrets
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred, execute
from twisted.internet.interfaces import IReactorFromThreads, IReactorTime
from twisted.internet.task import deferLater
from zope.interface import implementer

from gossipchat.chat.directory import Directory
from gossipchat.chat.events import (
    Kicked,
    Line,
    OwnerRenamed,
    PrivateRoom,
    PrivateRoomChanged,
    Receipt,
    ReceiptAsked,
    ReceiptChanged,
    RoomMember,
    SayAsked,
    SessionClosed,
    SessionOpened,
    User,
    UserChanged,
    Watched,
)
from gossipchat.chat.messages import EDITABLE, REDACTABLE, SHOWN, folded
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.presence import Presence
from gossipchat.chat.rules import RoomRules, UserId
from gossipchat.errors import GossipChatError, Refused, UsageError
from gossipchat.log.feed import MAX_BRANCHES
from gossipchat.membership.events import (
    EventAsked,
    ForgetAsked,
    KeysAsked,
    KeysOutcome,
    Member,
    MemberChanged,
    QueryAsked,
    QueryEnd,
    QueryReply,
    Reachability,
    ReachabilityAsked,
    RttAsked,
    Status,
    TagsAsked,
    UserEventHeard,
)
from gossipchat.node.api import (
    MOST_UNREAD,
    IChatNode,
    IMembership,
    ISession,
    NodeStatus,
    Room,
    Stop,
    Unread,
    UserEvent,
)
from gossipchat.node.arguments import public
from gossipchat.node.driver import Driver
from gossipchat.node.invitations import Invitations
from gossipchat.node.log_events import Troubles
from gossipchat.node.log_output import LogOutput
from gossipchat.node.settings import check_tags
from gossipchat.node.status_watch import StatusWatch
from gossipchat.node.user_files import UserFiles
from gossipchat.node.watchers import Watchers
from gossipchat.peer import Peer
from gossipchat.replication.events import Hole, PageWanted
from gossipchat.store.reader import Conversation, Reader
from gossipchat.store.search import search
from gossipchat.types import (
    AuthorKey,
    EntryId,
    FeedId,
    NodeName,
    Reference,
    RoomName,
    any_room_name,
    new_private_room,
    private_name,
    room_name,
)

if TYPE_CHECKING:
    from gossipchat.store.store import Store

Result = TypeVar("Result")

MAX_EVENTS = 128
"""User events that are remembered, each at most a packet long."""

MAX_QUERY_SECONDS = 3600.0

KEY_OPERATIONS = ("list", "install", "use", "remove")


FEEDS_AT_ONCE = 256
"""Looked at in one turn of the reactor for ``status``: some 2 ms."""

STORE_FAILS = "; until then what is said here is refused, and nothing of others is kept"
TOO_MANY_AUTHORS = (
    "more authors (or starts of them) than this node may know have spoken, and what"
    " they say is not taken: raise max_authors, max_vouched and max_feeds in"
    " [replication] of its --config FILE"
)
SILENCED = (
    "so many copies of {} have run at once (more than {} branches of what it said) that"
    " what it says is passed on no longer: give it a new identity"
)
MAX_SILENCED = 8
"""So many are named."""


@implementer(IMembership)
class NodeMembership:
    """
    See ``IMembership``.

    Args:
        wall_ms: the machine's clock, in milliseconds since 1970.
        store: where the log is kept, if it is; the status tells of that then.
    """

    def __init__(
        self,
        reactor: IReactorTime,
        peer: Peer,
        driver: Driver,
        wall_ms: Callable[[], int],
        store: Store | None = None,
    ) -> None:
        self.key: AuthorKey = peer.membership.me.key
        self._reactor = reactor
        self._peer = peer
        self._driver = driver
        self._wall_ms = wall_ms
        self._log_store = store
        self._asks = count(1)
        self._members: Watchers[Member] = Watchers()
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._events: deque[UserEvent] = deque(maxlen=MAX_EVENTS)
        self._troubles = Troubles(reactor.seconds)
        self._up_since = reactor.seconds()
        self._started_ms = wall_ms()
        self._status_watch = StatusWatch(reactor, self.status)

    @property
    def name(self) -> str:
        """See ``IChatNode``; another one while somebody else has our own."""
        return self._peer.membership.name

    # --- members ------------------------------------------------------------

    def members(self) -> list[Member]:
        """See ``IMembership``."""
        return self._peer.membership.members()

    def names(self) -> list[NodeName]:
        """See ``IMembership``."""
        return self._peer.membership.names()

    @public
    def member_named(self, name: str) -> Member | None:
        """See ``IMembership``."""
        return self._peer.membership.member(NodeName(name))

    @public
    def watch_members(self, watcher: Callable[[Member], None]) -> Stop:
        """See ``IMembership``."""
        return self._members.add(watcher)

    def changed_ms(self, member: Member) -> int:
        """See ``IMembership``."""
        return self._wall_ms() - round((self._reactor.seconds() - member.changed) * 1e3)

    @public
    def forget(self, name: str) -> Deferred[None]:
        """See ``IMembership``."""
        return execute(self._forget, NodeName(name))

    def _forget(self, name: NodeName) -> None:
        member = self._peer.membership.member(name)
        if name == self.name:
            raise Refused("a node can't forget itself; `gossipchat leave` ends it")
        if member is not None and member.status in (Status.ALIVE, Status.SUSPECT):
            raise Refused(
                f"{name} is {member.status.value}: only the dead are forgotten"
            )
        if member is None:
            raise Refused(f"nobody here is called {name}; see `gossipchat members`")
        self._driver.feed(ForgetAsked(name))

    @public
    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        """See ``IMembership``."""
        asked = TagsAsked(next(self._asks), dict(put), tuple(drop))
        return execute(check_tags, put).addCallback(lambda _: self._driver.ask(asked))

    @public
    def rtt(self, one: str, other: str | None = None) -> Deferred[float]:
        """See ``IMembership``."""
        to = None if other is None else NodeName(other)
        return self._driver.ask(RttAsked(next(self._asks), NodeName(one), to))

    @public
    def reachability(self) -> Deferred[Reachability]:
        """See ``IMembership``."""
        return self._driver.ask(ReachabilityAsked(next(self._asks)))

    @public
    def status(self) -> Deferred[NodeStatus]:
        """See ``IChatNode``."""
        return Deferred.fromCoroutine(self._look())

    def metrics(self) -> Deferred[str]:
        """See ``IChatNode``."""
        from gossipchat.node.metrics import StatusMetrics

        return self.status().addCallback(
            lambda status: StatusMetrics(status, self._log_store is not None).text()
        )

    def watch_status(self, watcher: Callable[[NodeStatus], None]) -> Stop:
        """See ``IChatNode``."""
        return self._status_watch.add(watcher)

    async def _look(self) -> NodeStatus:
        store = self._log_store
        if store is None:
            return self._status()
        behind = await self._behind()
        try:
            store_bytes = await _ask_store(
                self._reactor, store, lambda reader: reader.bytes_on_disk()
            )
            store_ok = store.ok
        except GossipChatError:
            store_ok, store_bytes = False, 0
        replication = self._peer.replication
        return replace(
            self._status(
                *[store.failure + STORE_FAILS] * bool(store.failure),
                *[TOO_MANY_AUTHORS] * replication.turned_away,
                *map(self._silenced, replication.silenced[:MAX_SILENCED]),
            ),
            behind=behind,
            store_ok=store_ok,
            store_bytes=store_bytes,
        )

    async def _behind(self) -> dict[AuthorKey, int]:
        """A few feeds a turn: a node that has just joined may lack thousands."""
        behind: Counter[AuthorKey] = Counter()
        feeds = self._peer.replication.offered()
        for first in range(0, len(feeds), FEEDS_AT_ONCE):
            if first:
                await deferLater(self._reactor, 0)
            some = feeds[first : first + FEEDS_AT_ONCE]
            behind.update(self._peer.replication.behind(some))
        return dict(behind)

    def _silenced(self, author: AuthorKey) -> str:
        if author == self.key:
            return SILENCED.format("this node", MAX_BRANCHES)
        name = self._peer.name_of(author) or f"the node {author.hex()[:8]}"
        return SILENCED.format(name, MAX_BRANCHES)

    def _status(self, *troubles: str) -> NodeStatus:
        """What is known without the log; *troubles*: what else is wrong."""
        members = self._peer.membership.statuses()
        dead = [name for name, status in members.items() if status is Status.DEAD]
        return NodeStatus(
            members={**dict.fromkeys(Status, 0), **Counter(members.values())},
            cut=tuple(sorted(dead)),
            linked=self._linked(),
            entries=self._peer.replication.entries,
            warnings=self._troubles.list(*troubles),
            uptime_s=self._reactor.seconds() - self._up_since,
            counts=dict(sorted(self._driver.counts.items())),
            refused_name=self._peer.membership.refused_name,
            is_leaving=self._peer.membership.is_leaving,
            started_ms=self._started_ms,
            health_score=self._peer.membership.health_score,
            traffic=self._driver.traffic,
            probes=self._peer.membership.probe_durations,
            commits=self._driver.commits,
        )

    def _linked(self) -> tuple[NodeName, ...]:
        names = map(self._peer.name_of, self._peer.replication.links())
        return tuple(sorted(name for name in names if name is not None))

    # --- events and queries -------------------------------------------------

    @public
    def event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """See ``IMembership``."""
        asked = EventAsked(next(self._asks), name, payload, coalesce)
        return self._driver.ask(asked).addCallback(
            lambda ltime: UserEvent(ltime, name, payload, self._wall_ms())
        )

    def events(self) -> list[UserEvent]:
        """See ``IMembership``."""
        return list(self._events)

    @public
    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Stop:
        """See ``IMembership``."""
        return self._event_watchers.add(watcher)

    @public
    def query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> Deferred[QueryEnd]:
        """See ``IMembership``."""
        return execute(_check_timeout, timeout).addCallback(
            lambda _: self._driver.ask(
                QueryAsked(
                    next(self._asks),
                    name,
                    payload,
                    timeout,
                    tuple(map(NodeName, names)),
                    tuple((tags or {}).items()),
                    acks=True,
                ),
                on_reply,
            )
        )

    # --- keys ---------------------------------------------------------------

    @public
    def keys(self, operation: str, key: bytes | None = None) -> Deferred[KeysOutcome]:
        """See ``IMembership``."""
        return Deferred.fromCoroutine(self._keys(operation, key))

    async def _keys(self, operation: str, key: bytes | None) -> KeysOutcome:
        self._check_keys(operation, key)
        done: KeysOutcome = await self._driver.ask(
            KeysAsked(next(self._asks), operation, key)
        )
        if operation == "list":
            return done
        with suppress(Refused):  # it is done, whether or not all can say what they have
            held = await self._driver.ask(KeysAsked(next(self._asks), "list"))
            return replace(done, primary=held.primary, keys=held.keys)
        return done

    def _check_keys(self, operation: str, key: bytes | None) -> None:
        if operation not in KEY_OPERATIONS:
            raise UsageError(f"keys: want one of {', '.join(KEY_OPERATIONS)}")
        if (key is None) != (operation == "list"):
            wants = "takes no key" if key is not None else "needs a key"
            raise UsageError(f"keys {operation} {wants}")
        if not self._driver.has_keys:
            raise Refused(
                "this node has no keys, so its cluster is open: to close it, give every"
                " node one key ring (`gossipchat keygen --write`) and restart them all"
            )

    # --- what happens -------------------------------------------------------

    def happened(self, happening: object) -> None:
        """Remember it, and tell those who watch."""
        self._troubles.note(happening)
        self._status_watch.happened()
        match happening:
            case MemberChanged(member, was):
                if member.status is not was:
                    self._driver.counts[f"members.{member.status.value}"] += 1
                self._members.tell(member)
            case UserEventHeard(ltime, name, payload):
                event = UserEvent(ltime, name, payload, self._wall_ms())
                self._events.append(event)
                self._event_watchers.tell(event)


def _ask_store(
    reactor: IReactorTime, store: Store, question: Callable[[Reader], Result]
) -> Deferred[Result]:
    """Ask the store; fires in the reactor's thread."""
    fires: Deferred[Result] = Deferred()

    def answered(outcome: Result | GossipChatError) -> None:
        if isinstance(outcome, GossipChatError):
            fires.errback(outcome)
        else:
            fires.callback(outcome)

    threads = IReactorFromThreads(reactor)
    store.ask(question, partial(threads.callFromThread, answered))
    return fires


def _check_timeout(timeout: float | None) -> None:
    if timeout is not None and not 0 < timeout <= MAX_QUERY_SECONDS:
        raise UsageError(
            f"a query may wait for up to {MAX_QUERY_SECONDS:.0f} seconds, not {timeout}"
        )


class MemberNode(NodeMembership):
    """
    A node without chat: what its faces ask of members is answered. They look at
    ``has_chat`` before they ask for more.

    Args:
        leave: leaves gracefully, then ends the process.
    """

    has_chat = False
    entrance: Invitations
    join_any: Callable[[Sequence[str]], Deferred[int]]
    info: Callable[[], dict[str, Any]]
    log: LogOutput
    is_used = False
    """Whether somebody is logged in here, by whatever face."""

    def __init__(
        self,
        reactor: IReactorTime,
        peer: Peer,
        driver: Driver,
        nick: str,
        leave: Callable[[], Deferred[None]],
        wall_ms: Callable[[], int],
    ) -> None:
        super().__init__(reactor, peer, driver, wall_ms)
        self.nick = nick
        self.faces: dict[str, str] = {"irc": "none", "web": "none"}
        self._leave = leave

    def leave(self) -> Deferred[None]:
        """See ``IChatNode``."""
        return self._leave()


MAX_PAGE = 10_000
"""The most lines that one question brings; who wants more asks again."""

PAGE_TIMEOUT = 2.0
"""Seconds that ``history`` fetches what a page lacks; then what is here is shown."""

PAGE_STALLED = 0.7
"""Seconds without anything new after which it gives up."""

PAGE_INTERVAL = 0.05
"""Seconds from one look at the page to the next."""

TOLD_WITHIN = 2.0
"""Seconds in which a new neighbour tells what it has."""

CATCH_UP_TIMEOUT = 30.0
CATCH_UP_STALLED = 6.0
"""Seconds that a removal waits for the log of who is removed: in all, and while nothing
comes. Not for ever, or they could put it off by telling of entries and keeping them."""


@implementer(IChatNode)
class ChatNode(MemberNode):
    """
    See ``IChatNode``.

    Args:
        user: what is kept for the users of this node.
        leave: leaves gracefully, then ends the process.
        wall_ms: the machine's clock, in milliseconds since 1970.
    """

    has_chat = True

    def __init__(
        self,
        reactor: IReactorTime,
        peer: Peer,
        driver: Driver,
        store: Store,
        user: UserFiles,
        leave: Callable[[], Deferred[None]],
        wall_ms: Callable[[], int],
    ) -> None:
        super().__init__(reactor, peer, driver, user.nick, leave, wall_ms)
        self.account = folded(user.given)
        self.page_key = secrets.token_urlsafe(16)
        self.muted = user.muted
        self.accounts = user.accounts
        self.read_marks = user.read_marks
        self._user = user
        self._sessions: list[UserSession] = []
        self._store = self._log_store = store
        self._lines: Watchers[Line] = Watchers(self._tell_who_watches)
        self._users: Watchers[User] = Watchers()
        self._receipts: Watchers[ReceiptChanged] = Watchers(self._tell_who_watches)
        self._tell_who_watches()
        self._private_rooms: Watchers[str] = Watchers()
        self._behind_change: dict[str, list[Deferred[None]]] = {}
        """Private rooms whose members are being changed, and what waits for that."""
        driver.feed(OwnerRenamed(self.nick))

    def _tell_who_watches(self) -> None:
        self._driver.feed(Watched(len(self._lines) > 0, len(self._receipts) > 0))

    @property
    def is_used(self) -> bool:  # type: ignore[override]
        """See ``MemberNode``."""
        return bool(self._sessions)

    # --- what is said -------------------------------------------------------

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """See ``IChatNode``."""
        ask, who = next(self._asks), self._who(nick)
        return self._say(SayAsked(ask, kind, room, who, text, token, tags=tags))

    def refer(
        self,
        target: EntryId,
        kind: str,
        text: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """See ``IChatNode``."""
        ask, who = next(self._asks), self._who(nick)

        def refer(line: Line | None) -> Deferred[EntryId]:
            account = self._peer.chat.room_actions.account_of(who)
            if line and not self.may_read(line.room, account):
                line = None  # a refusal would tell its room, and who has said it
            hides = kind == "redact" and line and self._may_hide(line, who)
            what = "hide" if hides else kind
            room, peer = place_to_refer(self.key, target, what, who, line)
            meant = Reference(line.id, line.hlc) if line else None
            asked = SayAsked(ask, what, room, who, text, token, meant, peer, tags)
            return self._say(asked)

        return self._read(lambda reader: reader.line(target)).addCallback(refer)

    def _may_hide(self, line: Line, nick: str) -> bool:
        """Whether *line* is somebody else's, and *nick* operator where it stands."""
        if (
            line.room is None
            or line.peer
            or (line.id.author, line.nick)
            == (
                self.key,
                nick,
            )
        ):
            return False
        return self._peer.chat.moderation.is_operator(line.room, nick)

    def _say(self, asked: SayAsked) -> Deferred[EntryId]:
        """What is typed after a removal waits with it, or the removed would read it."""
        if not asked.room.startswith("&"):
            return self._say_once(asked)
        room = folded(asked.room)
        if room in self._behind_change:
            turn: Deferred[None] = Deferred()
            self._behind_change[room].append(turn)
            return turn.addCallback(lambda _: self._say(asked))
        if asked.kind not in ("invite", "kick", "mode", "leave"):
            return self._say_once(asked)

        async def change() -> EntryId:
            self._behind_change[room] = []
            try:
                return await self._change_members(asked)
            finally:
                for turn in self._behind_change.pop(room):
                    turn.callback(None)

        return Deferred.fromCoroutine(change())

    def _say_once(self, asked: SayAsked) -> Deferred[EntryId]:
        token = asked.token
        if token is None:
            return self._driver.say(asked)
        # it may have been said before this node was started again
        known = self._read(lambda reader: reader.token(self.key, token))
        return known.addCallback(lambda id: id or self._driver.say(asked))

    def lines(
        self, room: str | None, since: int | None, limit: int
    ) -> Deferred[list[Line]]:
        """See ``IChatNode``."""
        most = min(limit, MAX_PAGE)
        return self._read_room(
            room, lambda reader, name, peer: reader.lines(name, since, most, peer)
        )

    def span(
        self,
        place: str | Conversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[Line]]:
        """See ``IChatNode``."""
        most = min(limit, MAX_PAGE)
        where = place if isinstance(place, Conversation) else any_room_name(place)
        return self._read(
            lambda reader: reader.span(where, after, before, most, oldest, kinds)
        )

    def line(self, target: EntryId) -> Deferred[Line | None]:
        """See ``IChatNode``."""
        return self._read(lambda reader: reader.line(target))

    def correspondents(self, nick: str) -> Deferred[list[tuple[Conversation, int]]]:
        """See ``IChatNode``."""
        return self._read(lambda reader: reader.correspondents(nick))

    def search(self, words: str, room: str | None, limit: int) -> Deferred[list[Line]]:
        """See ``IChatNode``."""
        most = min(limit, MAX_PAGE)
        return self._read_room(
            room, lambda reader, name, peer: search(reader, words, name, most, peer)
        )

    def history(
        self,
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None = None,
    ) -> Deferred[list[Line]]:
        """See ``IChatNode``."""
        most = min(limit, MAX_PAGE)
        page = self._history(room, before, most, all_kinds, after)
        return Deferred.fromCoroutine(page)

    async def _history(
        self,
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None,
    ) -> list[Line]:
        """What the page lacks is fetched from others while whoever asked waits."""

        def look(
            reader: Reader, name: RoomName | None, peer: AuthorKey | None
        ) -> tuple[list[Line], list[Hole]]:
            lines = reader.history(name, before, limit, all_kinds, peer, after)
            return lines, reader.holes_in(lines, before, limit, holes, after)

        began = changed = self._reactor.seconds()
        lacking: list[Hole] = []
        ends: dict[FeedId, int] = {}
        while True:
            holes = self._peer.replication.holes()
            lines, found = await self._read_room(room, look)
            now = self._reactor.seconds()
            ends = ends or {hole.feed: hole.last for hole in found}
            # where people talk, something newer is always on its way
            found = [hole for hole in found if hole.first <= ends.get(hole.feed, 0)]
            if found != lacking:
                changed, lacking = now, found
            stalled = now - changed >= PAGE_STALLED
            if not lacking or stalled or now - began >= PAGE_TIMEOUT:
                return lines
            self._driver.feed(PageWanted(tuple(lacking)))
            await deferLater(self._reactor, PAGE_INTERVAL)

    def belongs(self, line: Line, room: str) -> bool:
        """See ``IChatNode``."""
        name, peer = place_of(self._peer.chat.directory, room)
        return name in (None, line.room) and peer in (None, line.peer)

    def rules(self, room: str) -> RoomRules:
        """See ``IChatNode``."""
        return self._peer.chat.moderation.rules(room)

    def invitations(self, user: UserId) -> list[str]:
        """See ``IChatNode``."""
        return self._peer.chat.rules.invitations(user)

    def rooms(self) -> Deferred[list[Room]]:
        """See ``IChatNode``."""
        private = self._peer.chat.private_rooms.named
        counts = dict(self._peer.chat.presence.counts())
        counts |= {name: len(room.members.members) for name, room in private.items()}
        topic = self._peer.chat.room_actions.told_topic
        told = {name: topic(name) for name, room in private.items() if room.told}
        return self._read(lambda reader: _rooms(reader, counts, told))

    def topic(self, room: str) -> Deferred[str]:
        """See ``IChatNode``."""
        name = any_room_name(room)
        told = self._peer.chat.room_actions.told_topic(name)
        return self._read(lambda reader: _topic(reader, name, told))

    def watch_lines(self, watcher: Callable[[Line], None]) -> Stop:
        """See ``IChatNode``."""
        return self._lines.add(watcher)

    def _who(self, nick: str | None) -> str:
        """Who speaks; an empty nick is nobody, and refused as any that can't be one."""
        return self.nick if nick is None else nick

    # --- private rooms ------------------------------------------------------

    def make_private_room(self, name: str, nick: str | None) -> Deferred[str]:
        """See ``IChatNode``."""
        room = execute(new_private_room, name)
        said = room.addCallback(self.say, "", "found", nick, None)
        return said.addCallback(
            lambda id: str(self._peer.chat.room_actions.founded(id))
        )

    def private_rooms(self, account: str | None) -> list[str]:
        """See ``IChatNode``."""
        names = sorted(self._peer.chat.private_rooms.named)
        return [
            name for name in names if account is None or self.may_read(name, account)
        ]

    def private_room(self, room: str, account: str) -> PrivateRoom | None:
        """See ``IChatNode``."""
        return self._peer.chat.room_actions.view(RoomName(room), account)

    def room_member(self, room: str, account: str, who: str) -> RoomMember:
        """See ``IChatNode``."""
        return self._peer.chat.room_actions.find(room, account, who)

    def may_read(self, room: str | None, account: str) -> bool:
        """See ``IChatNode``."""
        if room is None or not room.startswith("&"):
            return True
        return self._peer.chat.room_actions.may_read(room, account)

    def watch_private_rooms(self, watcher: Callable[[str], None]) -> Stop:
        """See ``IChatNode``."""
        return self._private_rooms.add(watcher)

    async def _change_members(self, asked: SayAsked) -> EntryId:
        if asked.kind == "invite":
            asked = replace(asked, topic=await self.topic(asked.room))
        elif asked.kind != "mode" or "-" in asked.text:
            nodes = self._peer.chat.room_actions.nodes(any_room_name(asked.room))
            await self._catch_up(nodes or frozenset())
        return await self._say_once(asked)

    async def _catch_up(self, authors: frozenset[AuthorKey]) -> None:
        """
        Until all is here that neighbours have of *authors* now: what a removal does not
        name counts no more.
        """
        replication = self._peer.replication
        limit = self._reactor.seconds() + CATCH_UP_STALLED
        while authors - {self.key}:  # just after a start or a cut, nobody has told us
            linked = replication.last_linked
            told = (
                self._up_since + CATCH_UP_STALLED
                if linked is None
                else linked + TOLD_WITHIN
            )
            if self._reactor.seconds() >= min(told, limit):
                break
            await deferLater(self._reactor, PAGE_INTERVAL)
        holes = [hole for hole in replication.holes() if hole.feed.author in authors]
        ends = {hole.feed: hole.last for hole in holes}
        began = changed = now = self._reactor.seconds()
        while holes and now < min(began + CATCH_UP_TIMEOUT, changed + CATCH_UP_STALLED):
            entries = replication.entries
            await deferLater(self._reactor, PAGE_INTERVAL)
            now = self._reactor.seconds()
            changed = changed if replication.entries == entries else now
            holes = [h for h in replication.holes() if h.first <= ends.get(h.feed, 0)]

    # --- who is there -------------------------------------------------------

    def login(
        self,
        nick: str | None,
        account: str | None,
        real: str = "",
        bot: bool = False,
    ) -> UserSession:
        """See ``IChatNode``."""
        nick = self._who(nick)
        if account is None:
            is_own = folded(nick) == folded(self.nick)
            account = self.account if is_own else folded(nick)
        session = SessionOpened(object(), account, nick, real=real, bot=bot)
        chat, feed = self._peer.chat, self._driver.feed
        return UserSession(
            chat.presence, chat.moderation, feed, session, self._sessions
        )

    def rename(self, nick: str) -> None:
        """See ``IChatNode``."""
        presence = self._peer.chat.presence
        now = presence.check(SessionOpened(object(), self.account, nick)).nick
        self._user.keep_nick(now)
        self.nick = now
        self._driver.feed(OwnerRenamed(now))
        own = [one for one in self._sessions if one.account == self.account]
        for session in own[:1]:
            session.rename(now)

    def unread(self, account: str, nick: str) -> Deferred[list[Unread]]:
        """See ``IChatNode``."""
        marks = self.read_marks.of(account)
        return self._read(
            lambda reader: [
                Unread(room, marks.get(room, 0), count, newest)
                for room, count, newest in reader.unread(
                    marks, (self.key, nick), MOST_UNREAD
                )
            ]
        )

    def users(self) -> list[User]:
        """See ``IChatNode``."""
        return self._peer.chat.presence.users()

    def watch_users(self, watcher: Callable[[User], None]) -> Stop:
        """See ``IChatNode``."""
        return self._users.add(watcher)

    def receipt(self, target: EntryId) -> Deferred[Receipt]:
        """See ``IChatNode``."""

        def ask(line: Line | None) -> Deferred[Receipt]:
            id, room = (line.id, line.room) if line else (target, None)
            return self._driver.ask(ReceiptAsked(next(self._asks), id, room))

        return self.line(target).addCallback(ask)

    def watch_receipts(self, watcher: Callable[[ReceiptChanged], None]) -> Stop:
        """See ``IChatNode``."""
        return self._receipts.add(watcher)

    def shown_nick(self, author: AuthorKey, nick: str) -> str:
        """See ``IChatNode``."""
        return self._peer.chat.presence.shown_nick(author, nick)

    def exact_place(self, author: AuthorKey, nick: str) -> str | None:
        """See ``IChatNode``."""
        return self._peer.chat.directory.exact_place(author, nick)

    # --- what happens -------------------------------------------------------

    def happened(self, happening: object) -> None:
        """Something happened in the peer, or a line became visible."""
        if isinstance(happening, Line):
            if happening.room is not None:
                self._lines.tell(happening)
        elif isinstance(happening, UserChanged):
            self._users.tell(happening.user)
        elif isinstance(happening, Kicked):
            for session in self._sessions:
                if session.account == happening.account:
                    session.kicked(happening.room)
        elif isinstance(happening, PrivateRoomChanged):
            self._private_rooms.tell(happening.room)
        elif isinstance(happening, ReceiptChanged):
            self._receipts.tell(happening)
        else:
            super().happened(happening)

    # --- the store ----------------------------------------------------------

    def _read(self, question: Callable[[Reader], Result]) -> Deferred[Result]:
        return _ask_store(self._reactor, self._store, question)

    def _read_room(
        self,
        room: str | None,
        question: Callable[[Reader, RoomName | None, AuthorKey | None], Result],
    ) -> Deferred[Result]:
        """The same about the lines of *room*; fails when that is no room."""
        place = execute(place_of, self._peer.chat.directory, room)
        return place.addCallback(
            lambda place: self._read(lambda reader: question(reader, *place))
        )


def _rooms(
    reader: Reader,
    counts: Mapping[RoomName, int],
    told: Mapping[RoomName, tuple[int, str]],
) -> list[Room]:
    """Those that somebody has spoken in, and those that somebody is in."""
    rooms = {
        room.name: Room(room.name, counts.get(room.name, 0), room.topic, room.last_ms)
        for room in reader.rooms()
    }
    for name, users in counts.items():
        rooms.setdefault(name, Room(name, users, "", None))
    for name, topic in told.items():
        rooms[name] = replace(rooms[name], topic=_topic(reader, name, topic))
    return [rooms[name] for name in sorted(rooms)]


def _topic(reader: Reader, room: RoomName, told: tuple[int, str]) -> str:
    """*told*: hybrid time and text of the topic that an invitation has brought."""
    lines = reader.span(room, None, None, 1, False, ["topic"])
    return max([told, *((line.hlc, line.text) for line in lines)])[1]


@implementer(ISession)
class UserSession:
    """
    A local user who is logged in.

    Args:
        feed: lets the peer handle an event.
        sessions: all that there are at this node; this one is there until it ends.
    """

    def __init__(
        self,
        presence: Presence,
        moderation: Moderation,
        feed: Callable[[SessionOpened | SessionClosed], None],
        session: SessionOpened,
        sessions: list[UserSession],
    ) -> None:
        self._presence = presence
        self._moderation = moderation
        self._feed = feed
        self._ended = False
        self._session = session
        self._put(session)
        self._sessions = sessions
        sessions.append(self)

    @property
    def nick(self) -> str:
        """See ``ISession``."""
        return self._session.nick

    @property
    def account(self) -> str:
        """See ``ISession``."""
        return self._session.account

    def rename(self, nick: str) -> None:
        """See ``ISession``."""
        self._put(replace(self._session, nick=nick))
        for other in self._sessions:
            if other.account == self.account and other is not self:
                other._session = replace(other._session, nick=self.nick)

    def describe(
        self, real: str | None, bot: bool | None, modes: str | None = None
    ) -> None:
        """See ``ISession``."""
        real = self._session.real if real is None else real
        bot = self._session.bot if bot is None else bot
        modes = self._session.modes if modes is None else modes
        self._put(replace(self._session, real=real, bot=bot, modes=modes))

    def join(self, room: str, key: str | None = None) -> None:
        """See ``ISession``."""
        if any_room_name(room) not in self._session.rooms:
            self._moderation.check_join(self._session, room, key)
        if room.startswith("&"):
            return  # presence never names a private room
        rooms = dict.fromkeys([*self._session.rooms, room_name(room)])
        self._put(replace(self._session, rooms=tuple(rooms)))

    def part(self, room: str, reason: str | None = None) -> None:
        """See ``ISession``."""
        rooms = tuple(one for one in self._session.rooms if one != any_room_name(room))
        self._put(replace(self._session, rooms=rooms), reason)

    def away(self, why: str | None) -> None:
        """See ``ISession``."""
        self._put(replace(self._session, away=why))

    def end(self, reason: str | None = None) -> None:
        """See ``ISession``."""
        if not self._ended:
            self._ended = True
            self._sessions.remove(self)
            self._feed(SessionClosed(self._session.session, reason))

    def kicked(self, room: RoomName) -> None:
        """Somebody has put the user out of *room*."""
        rooms = tuple(one for one in self._session.rooms if one != room)
        self._session = replace(self._session, rooms=rooms)

    def _put(self, session: SessionOpened, reason: str | None = None) -> None:
        if not self._ended:
            self._session = self._presence.check(session)
            self._feed(replace(self._session, reason=reason))


def place_of(
    directory: Directory, room: str | None
) -> tuple[RoomName | None, AuthorKey | None]:
    """
    The room, and the node at the other end, that lines for *room* have; None: any.

    Raises UsageError for what is no room's name, Refused for an unknown ``@NODE``.
    """
    if room is None or not room.startswith("@"):
        return (None if room is None else any_room_name(room)), None
    place = directory.spelled_out(private_name(room))
    nick, _, node = place.removeprefix("@").partition("@")
    peer = directory.peer_of(place)
    if node and peer is None:
        raise Refused(f"no node is known as {node}; see `gossipchat members`")
    return (RoomName("@" + nick) if node or peer is None else None), peer


def place_to_refer(
    own: AuthorKey, target: EntryId, kind: str, nick: str, line: Line | None
) -> tuple[RoomName, AuthorKey | None]:
    """
    Where *line* (what *target* names) stands, and its peer if that is private.

    Raises Refused unless *nick*, at the node *own*, may do *kind* to it (who ``hide``
    it was looked at before). Every node
    goes by the same rule when it shows the line (``store.reader``).
    """
    if line is None or line.room is None:
        raise Refused(f"{target} is not here (yet): take the id of a line shown here")
    if line.redacted:
        raise Refused(f"{target} has been taken back")
    if kind == "react":
        if line.kind not in SHOWN:
            raise Refused(f"{target} is a {line.kind}: there is nothing to react to")
        return line.room, line.peer
    if line.kind not in (EDITABLE if kind == "edit" else REDACTABLE):
        raise Refused(f"{target} is a {line.kind}: there is nothing to {kind}")
    if kind != "hide" and (line.id.author != own or line.nick != nick):
        raise Refused(
            f"{target} was said by {line.nick}: only that user may {kind} it, on the"
            " node where it was said"
        )
    return line.room, line.peer
