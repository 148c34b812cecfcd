"""
The network as IRC clients see it: one server, with the users and rooms of all nodes.

``Network`` watches the node, and tells each client of what it can see: who comes, goes
and changes in its rooms, and what is said there or to it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred, DeferredLock, succeed
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool

from gossipchat.frontends.irc.config import IrcSettings
from gossipchat.frontends.irc.lines import SPOKEN, Speech, heading, iso_time, speech_of
from gossipchat.frontends.irc.message import Reply
from gossipchat.frontends.irc.private_rooms import PrivateChannels
from gossipchat.node.api import (
    AuthorKey,
    ChatMessage,
    ChatNode,
    EntryId,
    Member,
    NodeName,
    PrivateRoom,
    PrivateRoomChanged,
    Status,
    User,
    UserId,
    UserSession,
    casefold_name,
    host_of,
    login_of,
    parse_mode_entry,
    parse_target,
    user_id,
)

if TYPE_CHECKING:
    from gossipchat.frontends.irc.client import Call, IrcClient
    from gossipchat.frontends.irc.history import Replay
    from gossipchat.frontends.irc.read_marker import ReadMarkers

Answer = TypeVar("Answer")

SPLIT = "*.net *.split"
"""The reason of a QUIT by which clients know a netsplit."""

MAX_NEWS_MS = 30_000
"""Who has said something longer ago may have left since."""

EARLY_SECONDS = 10.0
"""So long may the news of who is in a room come after a line, or a kick."""

JUST_COME_MS = 2_000
"""So long after a login the news of the user's first rooms may still be held back."""

CUT_SECONDS = 30.0
"""So long may a node be away before people are told; its users leave then, too."""

MAX_SENT = 10_000
MAX_PAST = 1_000
MAX_NAMES = 20_000
"""Of nodes: twice as many as there may be members."""

PRIVATE = "@"
"""The place of all private messages to a user."""


class IrcUser:
    """A user of this node who is here by one or several IRC clients."""

    def __init__(
        self, network: Network, session: UserSession, login: str | None, now_ms: int
    ) -> None:
        self.network = network
        self.session = session
        self.id = UserId(network.node.key, session.account)
        self.login = login
        """The account that they have proven, as it is written; None: none."""
        self.clients: list[IrcClient] = []
        self.rooms: dict[str, None] = {}
        """Those that they have joined by IRC."""
        self.told: dict[str, PrivateRoom] = {}
        """The private ones among these, as their clients were told last."""
        self.invited: set[str] = set()
        self.quit: set[UserId] = set()
        """Of private rooms: invitations, and QUITs of members, that they were told."""
        self.modes: set[str] = set()
        self.since_ms = now_ms
        self.active = network.now()
        """When they last said something."""

    @property
    def shown(self) -> User:
        """As all see them."""
        known = self.network.users.get(self.id)
        if known is not None:
            return known
        node = self.network.node
        nick, account = self.session.nick, self.session.account
        return User(account, nick, author=node.key, node=node.name)

    @property
    def is_proven(self) -> bool:
        """Whether no stranger could log in as this user: private rooms need that."""
        is_guest = self.id.account.startswith("~")
        return not is_guest or all(client.wire.trusted for client in self.clients)

    def set_mode(self, letter: str, on: bool) -> None:
        """Other nodes hear of those that concern them."""
        (self.modes.add if on else self.modes.discard)(letter)
        self.session.describe(None, "B" in self.modes, "".join(sorted(self.modes)))

    def tell(self, reply: Reply, capability: str = "") -> None:
        """Send *reply* to all clients of the user that have *capability*."""
        for client in list(self.clients):
            if not capability or capability in client.capabilities:
                client.send(reply)


class Sent(NamedTuple):
    """Whose request an entry on its way came from."""

    client: IrcClient
    call: Call


class Network:
    """See the first lines of this file."""

    def __init__(
        self,
        node: ChatNode,
        settings: IrcSettings,
        reactor: Any,
        wall_ms: Callable[[], int],
    ) -> None:
        self.node = node
        self.settings = settings
        self.reactor = reactor
        self.wall_ms = wall_ms
        self.server = settings.server_name
        self.users: dict[UserId, User] = {}
        """All who are listed."""
        self.members: dict[str, dict[UserId, None]] = {}
        """Who is in each room."""
        self.own: dict[UserId, IrcUser] = {}
        self.clients: set[IrcClient] = set()
        self.started_ms = wall_ms()
        self.most_users = 0
        self.past: deque[User] = deque(maxlen=MAX_PAST)
        """Who has left, for WHOWAS."""
        self.private = PrivateChannels(self)
        self.replay: Replay
        self.read_markers: ReadMarkers
        self.monitors: dict[str, dict[IrcClient, None]] = {}
        """Who wants to hear when a nick (folded) comes and goes."""
        self.sent: dict[EntryId, Sent] = {}
        """What clients said that is on disk and not shown yet."""
        self._nicks: dict[str, UserId] = {}
        self._names: dict[AuthorKey, NodeName] = {}
        self._listeners: dict[str, dict[IrcUser, None]] = {}
        """The local users in each room."""
        self._cut: dict[NodeName, bool] = {}
        """Nodes that are held dead, and whether people were told."""
        self._split: dict[UserId, bool] = {}
        """Who has left in a netsplit."""
        self._early: dict[tuple[str, str], set[IrcUser]] = {}
        """By room and nick: who was told of a JOIN before the node knew of it."""
        self._topics: dict[str, tuple[int, EntryId]] = {}
        """Where in the one order the topics stand that clients have been told."""
        self._under_way: dict[Call, None] = {}
        self._waiting: list[tuple[dict[Call, None], Deferred[None]]] = []
        """Who waits until which of these are shown."""
        self._lock = DeferredLock()
        self._stops: list[Callable[[], None]] = []

    def start(self) -> None:
        """Watch the node from now on."""
        for member in self.node.members():
            self._name(member)
        for user in self.node.users():
            self._changed(user)
        self._stops = [
            self.node.watch_members(self._member_changed),
            self.node.watch(User, self._changed),
            self.node.watch(ChatMessage, self._said),
            self.node.watch(PrivateRoomChanged, lambda c: self.private.changed(c.room)),
        ]
        self.read_markers.start()

    def watch(self, stop: Callable[[], None]) -> None:
        """Call *stop* when the network stops."""
        self._stops.append(stop)

    def stop(self) -> None:
        """Let go of the node, and of all clients."""
        for client in list(self.clients):
            client.end("this node ends")
        for stop in self._stops:
            stop()

    # --- time -----------------------------------------------------------------

    def now(self) -> float:
        """Seconds of a clock that nobody sets."""
        return float(self.reactor.seconds())

    @property
    def started(self) -> str:
        """When this face was opened, for people."""
        return iso_time(self.started_ms).replace("T", " ")[:16] + " UTC"

    def later(self, seconds: float, what: Callable[[], object]) -> Any:
        """Call *what* after so many seconds."""
        return self.reactor.callLater(seconds, what)

    def in_thread(self, what: Callable[..., Answer], *given: str) -> Deferred[Answer]:
        """
        What *what* returns, which may take long. One at a time: whoever guesses
        passwords shall not have all of the machine.
        """
        pool = self.reactor.getThreadPool()
        return self._lock.run(deferToThreadPool, self.reactor, pool, what, *given)

    def turn(self) -> Deferred[None]:
        """Fires when others have had their turn."""
        return deferLater(self.reactor, 0)

    # --- who is there ---------------------------------------------------------

    def called(self, nick: str) -> User | None:
        """The user who is shown as *nick*."""
        id = self._nicks.get(casefold_name(nick))
        return None if id is None else self.users.get(id)

    def is_local(self, user: User) -> IrcUser | None:
        """*user*, if they are here by IRC."""
        return self.own.get(user_id(user))

    def account_of(self, user: User) -> str:
        """The account that *user* is logged in to; empty: none."""
        local = self.is_local(user)
        if local is not None and local.login:
            return local.login
        return "" if user.account.startswith("~") else login_of(user.account)

    def host(self, author: AuthorKey) -> str:
        """The host of those who are at the node *author*."""
        return host_of(self._names.get(author, NodeName("")), author)

    def source(self, user: User) -> str:
        """*user* as ``nick!user@host``."""
        return f"{user.nick}!{login_of(user.account)}@{host_of(user.node, user.author)}"

    def joining(
        self, client: IrcClient, source: str, user: User | None, room: str
    ) -> Reply:
        """The JOIN of *source* as *client* wants it; *user* None: not known yet."""
        if "extended-join" not in client.capabilities:
            return Reply(source, "JOIN", [room])
        account, real = (self.account_of(user), user.real) if user else ("", "")
        nick = source.partition("!")[0]
        return Reply(source, "JOIN", [room, account or "*", real or nick])

    def in_room(self, room: str) -> list[User]:
        """Who is in *room*."""
        if room.startswith("&"):
            listener = next(iter(self._listeners.get(room, ())), None)
            return self.private.readers(room, listener) if listener else []
        ids = self.members.get(room, ())
        return [self.users[id] for id in ids if id in self.users]

    def speaker(self, author: AuthorKey, nick: str) -> tuple[str, User | None]:
        """Who said something at *author* as *nick*: as its source, and the user."""
        shown = self.node.display_nick(author, nick)
        user = self.called(shown)
        if user is not None and user.author == author:
            return self.source(user), user
        return f"{shown}!{login_of(casefold_name(nick))}@{self.host(author)}", None

    def _name(self, member: Member) -> None:
        if member.key is not None:
            self._names.pop(member.key, None)  # the latest goes last
            self._names[member.key] = member.name
            if len(self._names) > MAX_NAMES:
                del self._names[next(iter(self._names))]

    def _member_changed(self, member: Member) -> None:
        """Tell people once whom they can't reach, and once that all are back."""
        self._name(member)
        if member.key is None:
            return
        if member.status is Status.DEAD:
            self._cut.setdefault(member.name, False)
            self.later(CUT_SECONDS, self._tell_cut)
        elif self._cut.pop(member.name, False) and not any(self._cut.values()):
            self._notice("All nodes can be reached again: what was missed comes now.")

    def _tell_cut(self) -> None:
        new = [name for name, is_told in self._cut.items() if not is_told]
        if new:
            self._cut = dict.fromkeys(self._cut, True)
            names = ", ".join(new[:8]) + (", ..." if len(new) > 8 else "")
            self._notice(f"Cut off from {names}: what is said there comes later.")

    def _notice(self, text: str) -> None:
        for user in list(self.own.values()):
            user.tell(Reply(self.server, "NOTICE", [user.shown.nick, text]))

    # --- clients --------------------------------------------------------------

    def add(self, user: IrcUser, client: IrcClient) -> None:
        """*client* is registered as *user*."""
        self.own[user.id] = user
        user.clients.append(client)
        client.user = user

    def drop(self, client: IrcClient, why: str) -> None:
        """*client* is gone; with the last one its user leaves."""
        self.clients.discard(client)
        for nick in client.watched:
            self.unmonitor(client, nick)
        user = client.user
        if user is None or client not in user.clients:
            return
        self.replay.note(client)
        user.clients.remove(client)
        if user.clients:
            return
        for room in list(user.rooms):
            self.leave(user, room)
        self.own.pop(user.id, None)
        user.session.end(why[:150])

    def enter(self, user: IrcUser, room: str) -> None:
        """*user* hears what happens in *room* from now on."""
        user.rooms[room] = None
        self._listeners.setdefault(room, {})[user] = None

    def leave(self, user: IrcUser, room: str) -> None:
        """*user* hears nothing of *room* any more."""
        for client in user.clients:
            self.replay.note(client)
        user.rooms.pop(room, None)
        listeners = self._listeners.get(room, {})
        listeners.pop(user, None)
        if not listeners:
            self._listeners.pop(room, None)
            self._topics.pop(room, None)

    def is_topic(self, line: ChatMessage) -> bool:
        """Whether no later topic is known than *line*; it is known from now on."""
        room, place = str(line.room), (line.hlc, line.id)
        if place < self._topics.get(room, place):
            return False
        if room in self._listeners:
            self._topics[room] = place
        return True

    def tell_room(
        self,
        room: str,
        reply: Reply,
        capability: str = "",
        but: IrcUser | None = None,
    ) -> None:
        """Send *reply* to all local users in *room*, without *but*."""
        for user in list(self._listeners.get(room, ())):
            if user is not but:
                user.tell(reply, capability)

    def monitor(self, client: IrcClient, nick: str) -> None:
        """Tell *client* when *nick* comes and goes."""
        self.monitors.setdefault(casefold_name(nick), {})[client] = None

    def unmonitor(self, client: IrcClient, nick: str) -> None:
        """Tell it no more."""
        watching = self.monitors.get(casefold_name(nick), {})
        watching.pop(client, None)
        if not watching:
            self.monitors.pop(casefold_name(nick), None)

    # --- what changes ---------------------------------------------------------

    def _changed(self, user: User) -> None:
        """*user* has come, changed, or is gone."""
        id = user_id(user)
        old = self.users.get(id)
        self.private.user_changed(old, user)
        if not user.here:
            if old is not None:
                self._gone(old, user)
            return
        self.users[id] = user
        self.most_users = max(self.most_users, len(self.users))
        if old is None or old.nick != user.nick:
            self._renamed(old, user)
        before = set(old.rooms) if old else set()
        batch = "netjoin" if self._split.pop(id, False) else ""
        for room in user.rooms:
            if room not in before:
                self._joined(user, room, batch)
        for room in before - set(user.rooms):
            self._parted(user, room)
        if old is not None and old.away != user.away:
            away = [] if user.away is None else [user.away or "away"]
            self.tell_peers(user, Reply(self.source(user), "AWAY", away), "away-notify")
        if old is not None and old.real != user.real:
            renamed = Reply(self.source(user), "SETNAME", [user.real])
            self.tell_peers(user, renamed, "setname", and_self=True)

    def _gone(self, old: User, now: User) -> None:
        id = user_id(old)
        self.past.append(old)
        batch, reason = "", now.reason or "gone"
        if not old.reachable:
            batch, reason = "netsplit", SPLIT
            self._split[id] = True
            if len(self._split) > MAX_NAMES:
                del self._split[next(iter(self._split))]
        for client in self.peers(old, monitors=False):
            client.send_in(batch, Reply(self.source(old), "QUIT", [reason]))
        for room in old.rooms:
            self._remove(id, room)
        del self.users[id]
        if self._nicks.get(casefold_name(old.nick)) == id:
            del self._nicks[casefold_name(old.nick)]
            self._tell_monitors(old.nick, None)

    def _renamed(self, old: User | None, user: User) -> None:
        id = user_id(user)
        if old is not None:
            for room in old.rooms:  # a line under the new nick was faster
                self._take_back_join(self.source(user), room)
            renamed = Reply(self.source(old), "NICK", [user.nick])
            self.tell_peers(old, renamed, and_self=True, monitors=False)
            if self._nicks.get(casefold_name(old.nick)) == id:
                del self._nicks[casefold_name(old.nick)]
        self._nicks[casefold_name(user.nick)] = id
        local = self.own.get(id)
        if local is not None and "~" in user.nick:
            text = (
                f"{local.session.nick} is somebody else's at another node since before:"
                f" others know you as {user.nick} until you take a free one"
            )
            local.tell(Reply(self.server, "NOTICE", [user.nick, text]))
        if old is None or casefold_name(old.nick) != casefold_name(user.nick):
            if old is not None:
                self._tell_monitors(old.nick, None)
            self._tell_monitors(user.nick, user)

    def _tell_monitors(self, nick: str, user: User | None) -> None:
        for client in list(self.monitors.get(casefold_name(nick), ())):
            if user is None:
                client.put(client.numeric("731", nick))
            else:
                client.put(client.numeric("730", self.source(user)))

    def _joined(self, user: User, room: str, batch: str = "") -> None:
        self.members.setdefault(room, {})[user_id(user)] = None
        told = self._early.pop((room, casefold_name(user.nick)), set())
        local, source = self.is_local(user), self.source(user)
        away = Reply(source, "AWAY", [user.away or "away"])
        # Here ranks outlast a PART and a split; clients forget them.
        ranks = [
            Reply(self.server, "MODE", [room, "+o" if sign == "@" else "+v", user.nick])
            for sign in self.node.rules(room).ranks(user_id(user))
        ]
        for other in list(self._listeners.get(room, ())):
            for client in () if other is local else list(other.clients):
                if other not in told:
                    client.send_in(batch, self.joining(client, source, user, room))
                if user.away is not None and "away-notify" in client.capabilities:
                    client.send_in(batch, away)
                for rank in ranks:
                    client.send_in(batch, rank)

    def _meet(self, line: ChatMessage, source: str) -> None:
        """
        Who speaks in a room joins it first: a line is faster than the news of who is
        where, which follow within a second.
        """
        room, nick = str(line.room), source.partition("!")[0]
        user, place = self.called(nick), (room, casefold_name(nick))
        is_in = user is not None and user_id(user) in self.members.get(room, ())
        age_ms = self.wall_ms() - line.wall_ms
        if is_in or place in self._early or line.late or abs(age_ms) > MAX_NEWS_MS:
            return
        if not (self.node.rules(room).has("n") or self._has_just_come(user, line)):
            return  # there, one may speak from outside
        listeners = list(self._listeners.get(room, ()))
        self._early[place] = set(listeners)
        for client in [client for one in listeners for client in one.clients]:
            client.send(self.joining(client, source, user, room))
        self.later(EARLY_SECONDS, partial(self._take_back_join, source, room))

    def _has_just_come(self, user: User | None, line: ChatMessage) -> bool:
        """Whether the rooms of who said *line* may not be known yet."""
        if user is not None:
            return abs(line.wall_ms - user.since_ms) < JUST_COME_MS
        there = self.members.get(str(line.room), ())  # one may have a new nick
        return all(id.author != line.id.author for id in there)

    def _take_back_join(self, source: str, room: str) -> None:
        """*source* has spoken in *room*, but no news followed that they came in."""
        for user in self._early.pop(
            (room, casefold_name(source.partition("!")[0])), ()
        ):
            if room in user.rooms:
                user.tell(Reply(source, "PART", [room]))

    def _parted(self, user: User, room: str) -> None:
        if user_id(user) not in self.members.get(room, ()):
            return  # they were kicked, and that has been told
        self._remove(user_id(user), room)
        params = [room, user.reason] if user.reason else [room]
        left = Reply(self.source(user), "PART", params)
        self.tell_room(room, left, but=self.is_local(user))

    def _remove(self, id: UserId, room: str) -> None:
        members = self.members.get(room, {})
        members.pop(id, None)
        if not members:
            self.members.pop(room, None)

    def peers(self, user: User, monitors: bool = True) -> Iterator[IrcClient]:
        """The clients that see *user*: in a room with them, or by extended MONITOR."""
        seen: dict[IrcClient, None] = {}
        for room in user.rooms:
            for other in self._listeners.get(room, ()):
                seen |= dict.fromkeys(other.clients)
        if monitors:
            for client in self.monitors.get(casefold_name(user.nick), ()):
                if "extended-monitor" in client.capabilities:
                    seen[client] = None
        local = self.is_local(user)
        return (client for client in seen if client.user is not local or local is None)

    def tell_peers(
        self,
        user: User,
        reply: Reply,
        capability: str = "",
        *,
        and_self: bool = False,
        monitors: bool = True,
    ) -> None:
        """Send *reply*, about *user*, to those who see them and have *capability*."""
        local = self.is_local(user)
        own: Iterable[IrcClient] = local.clients if and_self and local else ()
        for client in [*own, *self.peers(user, monitors)]:
            if not capability or capability in client.capabilities:
                client.send(reply)

    # --- what is on its way to the disk ---

    def begins(self, call: Call) -> None:
        """*call* has something said; it will be shown, or refused, in a moment."""
        self._under_way[call] = None

    def ends(self, call: Call) -> None:
        """That has happened."""
        self._under_way.pop(call, None)
        for waiting, shown in list(self._waiting):
            waiting.pop(call, None)
            if not waiting:
                self._waiting.remove((waiting, shown))
                self.later(0, partial(shown.callback, None))

    def shown(self) -> Deferred[None]:
        """Fires when all is shown that clients of this node have said until now."""
        if not self._under_way:
            return succeed(None)
        shown: Deferred[None] = Deferred()
        self._waiting.append((dict(self._under_way), shown))
        return shown

    # --- what is said ---------------------------------------------------------

    def on_its_way(self, id: EntryId, client: IrcClient, call: Call) -> None:
        """*id*, which *client* said, is on disk and will be shown in a moment."""
        self.sent[id] = Sent(client, call)
        if len(self.sent) > MAX_SENT:
            del self.sent[next(iter(self.sent))]

    def _said(self, line: ChatMessage) -> None:
        sent = self.sent.pop(line.id, None)
        self.replay.newest = max(self.replay.newest, line.n)
        try:
            if line.room is None or line.redacted:
                return
            if line.room.startswith("@"):
                self._tell_privately(line, sent)
            elif line.kind in ("kick", "invite") and line.room.startswith("&"):
                kick = line if line.kind == "kick" else None
                self.later(0, partial(self.private.tell, line.room, kick))
            elif line.kind == "kick":
                self._kicked(line, sent)
            elif line.kind == "invite":
                self._invited(line)
            elif line.room in self._listeners:
                self._tell_line(line, sent)
        finally:
            if sent is not None:
                self.ends(sent.call)
                sent.client.has_spoken()
                sent.call.release()

    def _still_holding(self, line: ChatMessage) -> str:
        """
        The changes of the ``mode`` *line* that count, with the nicks of today. Clients
        believe what came last, and after a split that is not what was said last.
        """
        room, changes = str(line.room), []
        for change in parse_mode_entry(line.text):
            if self.node.rules(room).is_overruled(change, line.id):
                continue
            if change.mode == "o" and room.startswith("&"):
                continue  # that is told when the members have changed
            if change.mode not in "ov":
                changes.append(change)
                continue
            changes += [
                change._replace(value=user.nick)
                for user in self.in_room(room)
                if change.value.endswith(f"={user_id(user)}")
            ]
        return " ".join(map(str, changes))

    def _tell_line(self, line: ChatMessage, sent: Sent | None) -> None:
        if line.kind == "topic" and not self.is_topic(line):
            return
        if line.kind == "mode" and sent is None:
            line = replace(line, text=self._still_holding(line))
        speech = speech_of(self, line, str(line.room))
        if speech is None:
            return
        if str(line.room).startswith("&"):
            self.private.meet(line)
        elif line.id.author != self.node.key and line.kind in SPOKEN:
            self._meet(line, speech.replies[0].source)
        always = speech.replies[0].command in ("TOPIC", "MODE")
        for user in list(self._listeners.get(str(line.room), ())):
            for client in list(user.clients):
                if sent is None or client is not sent.client:
                    speech.send(client.put, client)
                elif always or "echo-message" in client.capabilities:
                    speech.send(sent.call.add, client)

    def _tell_privately(self, line: ChatMessage, sent: Sent | None) -> None:
        me = self.node.key
        peer = line.peer or me
        _, addressee = self.speaker(peer if line.id.author == me else me, line.to)
        to = addressee.nick if addressee else line.to
        speech = speech_of(self, line, to)
        if speech is None:
            return
        if line.id.author == me:
            _, speaker = self.speaker(me, line.nick)
            local = self.is_local(speaker) if speaker is not None else None
            self._echo(speech, local, sent)
        if line.id.author != me or peer == me:
            for client in self._addressed(line, addressee):
                speech.send(client.put, client)

    def _echo(self, speech: Speech, user: IrcUser | None, sent: Sent | None) -> None:
        """To the clients of who said it; to the one that did only if it wants that."""
        for client in list(user.clients) if user else ():
            if sent is None or client is not sent.client:
                speech.send(client.put, client)
            elif "echo-message" in client.capabilities:
                speech.send(sent.call.add, client)

    def _addressed(self, line: ChatMessage, addressee: User | None) -> list[IrcClient]:
        if addressee is None and casefold_name(line.to) == casefold_name(
            self.node.name
        ):
            addressee = self.called(self.node.nick)  # to the node is to its owner
        local = self.is_local(addressee) if addressee is not None else None
        return list(local.clients) if local else []

    def _kicked(self, line: ChatMessage, sent: Sent | None) -> None:
        room = str(line.room)
        nick, id, why = parse_target(line.text)
        if id is None or id not in self.members.get(room, ()):
            return
        user = self.users.get(id)
        if user is not None and line.wall_ms < user.since_ms:
            return  # of an earlier visit: their node does not obey it either
        source, tags = heading(self, line)
        told = [room, user.nick if user else nick, why or line.nick]
        kick = Reply(source, "KICK", told, tags)
        for local in list(self._listeners.get(room, ())):
            for client in list(local.clients):
                put = sent.call.add if sent and client is sent.client else client.put
                put(kick)
        self._remove(id, room)
        if id in self.own:
            self.leave(self.own[id], room)
        self.later(EARLY_SECONDS, partial(self._check_kicked, id, room))

    def _check_kicked(self, id: UserId, room: str) -> None:
        """Of who comes back within a second, other nodes hear no change at all."""
        user = self.users.get(id)
        if user and room in user.rooms and id not in self.members.get(room, ()):
            self._joined(user, room)

    def _invited(self, line: ChatMessage) -> None:
        room = str(line.room)
        nick, id, _ = parse_target(line.text)
        _, speaker = self.speaker(line.id.author, line.nick)
        source, tags = heading(self, line)
        invitation = Reply(source, "INVITE", [nick, room], tags)
        user = None if id is None else self.own.get(id)
        if user is not None:
            for client in list(user.clients):
                client.put(invitation)
        but = self.is_local(speaker) if speaker is not None else None
        for local in list(self._listeners.get(room, ())):
            if local not in (user, but):
                for client in list(local.clients):
                    if "invite-notify" in client.capabilities:
                        client.put(invitation)
