"""
A node in memory, for tests of what faces, commands and programs do with a node.

    node = FakeNode()
    face = MyFace(node)
    node.hear("#lobby", "bob", "hello")   # somebody else says something
    node.change(FakeNode.member("bob", Status.DEAD))
"""

from __future__ import annotations

import atexit
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp

from msgspec.structs import replace
from twisted.internet.defer import Deferred, execute, fail, succeed
from twisted.internet.task import Clock

from gossipchat.chat.events import ChatMessage, Receipt, ReceiptChanged, User
from gossipchat.chat.messages import validate_nick
from gossipchat.chat.rules import RoomRules
from gossipchat.errors import GossipChatError, RefusedError, UsageError
from gossipchat.membership.events import Member, QueryResult, Status
from gossipchat.node.api import (
    ChatNode,
    DirectConversation,
    KeysResult,
    NodeStatus,
    PrivateRoom,
    QueryReply,
    Reachability,
    Room,
    RoomMember,
    Unread,
    Unsubscribe,
    UserEvent,
    UserId,
    UserSession,
)
from gossipchat.node.async_utils import Watchers
from gossipchat.node.chat_node import WATCHABLE_TYPES
from gossipchat.node.invites import InviteManager
from gossipchat.node.log_events import LogOutput
from gossipchat.node.settings import NO_DATA_DIR, NodeSettings
from gossipchat.node.user_files import Accounts, MutedConversations, ReadMarks
from gossipchat.tap import build_settings
from gossipchat.types import (
    Address,
    AuthorKey,
    EntryId,
    NodeName,
    conversation_name,
    room_name,
)
from gossipchat.wire.keyring import KeyRing, format_key

FOLDERS = TemporaryDirectory()
atexit.register(FOLDERS.cleanup)

MAX_KEPT, MAX_EVENT_BYTES = 10_000, 512
TEXT_KINDS = {"say", "emote", "notice", "topic", "private"}


def key_of(name: str) -> AuthorKey:
    """The key of another node, made up of its name."""
    return AuthorKey(name.encode()[:32].ljust(32, b"\0"))


class FakeNode(ChatNode):
    """Alone, answering at once. Time stands at ``wall_ms`` until it is set."""

    name = NodeName("")

    def __init__(self, name: str = "alice", nick: str = "alice") -> None:
        self.name = NodeName(name)
        self.nick = nick
        self.account = nick
        self.key = AuthorKey(bytes(31) + b"\x01")
        self.wall_ms = 1_700_000_000_000
        self.next_error: GossipChatError | None = None
        """What the next ``say`` fails with; None: it works."""
        folder = Path(mkdtemp(dir=FOLDERS.name))
        self.muted, self.accounts = MutedConversations(folder), Accounts(folder)
        self.read_marks = ReadMarks(Clock(), folder, 0)
        self.stored_messages: deque[ChatMessage] = deque(maxlen=MAX_KEPT)
        """All lines, in order of arrival."""
        self._seqs: dict[AuthorKey, int] = {}
        self._next_n = 1
        self._tokens: dict[str, EntryId] = {}
        self._watching = {kind: Watchers() for kind in WATCHABLE_TYPES}
        self._members: dict[str, Member] = {name: self.member(name)}
        self.ring = KeyRing([bytes(16)])
        """What ``keys`` changes; this member is the only one that has them."""
        self.replies: list[QueryReply] = []
        """What every query is answered with."""
        self.query_filters: deque[tuple[tuple[str, ...], dict[str, str]]] = deque(
            maxlen=99
        )
        """Of the last queries: whom they were put to, by names and by tags."""
        self.received_events: deque[UserEvent] = deque(maxlen=MAX_KEPT)
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._member_watchers: Watchers[Member] = Watchers()
        self.ambiguous_nicks: set[tuple[AuthorKey, str]] = set()
        """Authors and nicks that are shown as ``nick~abcd``."""
        self._users: dict[tuple[str, str], User] = {}
        self.receipt_watchers = self._watching[ReceiptChanged]
        """``tell`` them how far a line got."""
        self.frontends: dict[str, str] = {"irc": "none", "web": "none"}
        self.web_token = "the-key-of-the-page"
        self.restarts = 0
        """How often it would have been started again."""
        self.invites = self.make_invitations(NodeSettings(NO_DATA_DIR))
        self.has_chat = True
        self.log = LogOutput(None)
        self.has_left = False
        """Whether ``leave`` was called."""

    # --- lines

    def receive_message(
        self, room: str, nick: str, text: str, kind: str = "say", late: bool = False
    ) -> ChatMessage:
        """Somebody called *nick*, at a node of that name, said *text*."""
        return self._keep(key_of(nick), room, nick, text, kind, late)

    def receive_late_message(
        self, room: str, nick: str, text: str, after: ChatMessage
    ) -> ChatMessage:
        """What *nick* said right after the line *behind* comes only now."""
        return self._keep(key_of(nick), room, nick, text, "say", True, after.hlc)

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """Rules hold nobody."""
        return execute(self._said, room, text, kind, nick, token)

    def rules(self, room: str) -> RoomRules:
        return RoomRules()

    def invitations(self, user: UserId) -> list[str]:
        return []

    def create_private_room(self, name: str, nick: str | None) -> Deferred[str]:
        """Private rooms are tested with real nodes."""
        return fail(RefusedError("this node has no key for private rooms"))

    def private_rooms(self, account: str | None) -> list[str]:
        return []

    def private_room(self, name: str, account: str) -> PrivateRoom | None:
        return None

    def room_member(self, name: str, account: str, who: str) -> RoomMember:
        raise RefusedError(f"you are no member of {name}")

    def may_read(self, name: str | None, account: str) -> bool:
        return not (name or "").startswith("&")

    def topic(self, room: str) -> Deferred[str]:
        return self.rooms().addCallback(
            lambda rooms: next((one.topic for one in rooms if one.name == room), "")
        )

    def message(self, target: EntryId) -> Deferred[ChatMessage | None]:
        return succeed(
            next((one for one in self.stored_messages if one.id == target), None)
        )

    def direct_conversations(
        self, nick: str
    ) -> Deferred[list[tuple[DirectConversation, int]]]:
        """Nobody has written to anybody."""
        return succeed([])

    def span(
        self,
        conversation: str | DirectConversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[ChatMessage]]:
        """Bounds are not looked at."""
        found = [
            one
            for one in self.stored_messages
            if one.room == conversation and one.kind in kinds
        ]
        return succeed(found[:limit] if oldest else found[-limit:])

    def _said(
        self, room: str, text: str, kind: str, nick: str | None, token: str | None
    ) -> EntryId:
        failing, self.next_error = self.next_error, None
        if failing is not None:
            raise failing
        if token in self._tokens:
            return self._tokens[token]
        if not text and kind != "topic":
            raise UsageError("there is nothing to say: the text is empty")
        if room.startswith("@") and kind == "say":
            kind = "private"
        line = self._keep(self.key, room, nick or self.nick, text, kind, False)
        if token is not None:
            self._tokens[token] = line.id
        return line.id

    def refer(
        self,
        target: EntryId,
        kind: str,
        text: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """Whose line it is is not asked."""
        found = [
            number
            for number, line in enumerate(self.stored_messages)
            if line.id == target
        ]
        if not found:
            return fail(RefusedError(f"{target} is not here (yet)"))
        line = self.stored_messages[found[0]]
        if kind == "edit":
            self.stored_messages[found[0]] = replace(line, edited=text)
        elif kind == "redact":
            self.stored_messages[found[0]] = replace(line, text="", redacted=True)
        return self.say(str(line.room), text or " ", kind, nick, token)

    def search(
        self, words: str, room: str | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        """Words are looked for as they stand."""
        found = [
            line
            for line in self.stored_messages
            if line.kind in TEXT_KINDS
            and (room is None or self.belongs(line, room))
            and all(word in (line.edited or line.text) for word in words.split())
        ]
        return succeed(found[-limit:])

    def belongs(self, message: ChatMessage, room: str) -> bool:
        """Nodes have no names here."""
        return message.room == conversation_name(room)

    def messages(
        self, room: str | None, since: int | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        name = None if room is None else conversation_name(room)
        found = [line for line in self.stored_messages if name in (None, line.room)]
        if since is None:
            return succeed(found[-limit:])
        return succeed([line for line in found if line.n > since][:limit])

    def history(
        self,
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None = None,
    ) -> Deferred[list[ChatMessage]]:
        """Arrival is the order here."""
        found = [
            line
            for line in self.stored_messages
            if line.room == conversation_name(room)
            and (all_kinds or line.kind in TEXT_KINDS)
        ]
        ids = [line.id for line in found]
        if after in ids:
            return succeed(found[ids.index(after) + 1 :][:limit])
        end = ids.index(before) if before in ids else len(ids)
        return succeed(found[:end][-limit:])

    def unread(self, account: str, nick: str) -> Deferred[list[Unread]]:
        marks = self.read_marks.of(account)
        newest = {
            line.room: line.n for line in self.stored_messages if line.room is not None
        }
        found = []
        for room, last in sorted(newest.items()):
            mark = marks.get(room, 0)
            others = [
                line
                for line in self.stored_messages
                if line.room == room and line.n > mark
                if (line.id.author, line.nick) != (self.key, nick)
            ]
            found.append(Unread(room, mark, len(others), last))
        return succeed(found)

    def rooms(self) -> Deferred[list[Room]]:
        rooms: dict[str, Room] = {}
        nicks: dict[str, set[str]] = {}
        for line in self.stored_messages:
            if line.room is None:
                continue
            room = rooms.get(line.room, Room(line.room, 0, "", None))
            talking = nicks.setdefault(line.room, set())
            talking.add(line.nick)
            topic = line.text if line.kind == "topic" else room.topic
            rooms[line.room] = replace(
                room, users=len(talking), topic=topic, last_ms=line.wall_ms
            )
        return succeed([rooms[name] for name in sorted(rooms)])

    def _keep(
        self,
        author: AuthorKey,
        room: str,
        nick: str,
        text: str,
        kind: str,
        late: bool,
        hlc: int | None = None,
    ) -> ChatMessage:
        seq = self._seqs.get(author, 0) + 1
        line = ChatMessage(
            n=self._next_n,
            id=EntryId(author, 7, seq),
            room=conversation_name(room),
            nick=nick,
            kind=kind,
            text=text,
            wall_ms=self.wall_ms,
            arrived_ms=self.wall_ms,
            late=late,
            hlc=self._next_n if hlc is None else hlc,
            peer=author if room[0] == "@" and author != self.key else None,
        )
        self._seqs[author] = seq
        self._next_n += 1
        self.stored_messages.append(line)
        self._watching[ChatMessage].notify(line)
        return line

    # --- members, events, queries and keys

    @staticmethod
    def member(name: str, status: Status = Status.ALIVE, **tags: str) -> Member:
        """A member to ``change`` with. Its address is made up of its name."""
        address = Address("127.0.0.1", 1024 + sum(name.encode()) % 60_000)
        key = key_of(name)
        return Member(NodeName(name), address, status, 1, key, tags, 0.0125)

    def update_member(self, member: Member) -> None:
        """*member* is new, or changed: whoever watches is told."""
        self._members[member.name] = member
        self._member_watchers.notify(member)

    def members(self) -> list[Member]:
        return [self._members[name] for name in sorted(self._members)]

    def names(self) -> list[NodeName]:
        return sorted(map(NodeName, self._members))

    def member_named(self, name: str) -> Member | None:
        return self._members.get(name)

    def watch_members(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        return self._member_watchers.add(watcher)

    def changed_ms(self, member: Member) -> int:
        """*changed* counts from when the clock stands."""
        return self.wall_ms + round(member.changed_at * 1000)

    def forget(self, name: str) -> Deferred[None]:
        if name not in self._members:
            return fail(RefusedError(f"nobody here is called {name}"))
        if (status := self._members[name].status.value) != "dead":
            return fail(
                RefusedError(f"{name} is {status}: only the dead are forgotten")
            )
        del self._members[name]
        return succeed(None)

    def receive_event(self, name: str, payload: bytes = b"") -> UserEvent:
        """Some member sends a user event."""
        ltime = len(self.received_events) + 1
        event = UserEvent(ltime, name, payload, self.wall_ms)
        self.received_events.append(event)
        self._event_watchers.notify(event)
        return event

    def event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        """Names of more than 512 bytes are declined."""
        if len(name.encode() + payload) > MAX_EVENT_BYTES:
            return fail(RefusedError(f"an event has {MAX_EVENT_BYTES} bytes at most"))
        return succeed(self.receive_event(name, payload))

    def recent_events(self) -> list[UserEvent]:
        return list(self.received_events)

    def watch_events(self, watcher: Callable[[UserEvent], None]) -> Unsubscribe:
        return self._event_watchers.add(watcher)

    def query(
        self,
        name: str,
        payload: bytes,
        timeout: float | None,
        on_reply: Callable[[QueryReply], None],
        names: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
    ) -> Deferred[QueryResult]:
        """It is over at once. The tags of others are unknown."""
        self.query_filters.append((tuple(names), dict(tags or {})))
        replies = [one for one in self.replies if not names or one.sender in names]
        for reply in replies:
            on_reply(reply)
        acks = sum(reply.ack for reply in replies)
        return succeed(QueryResult(acks, len(replies) - acks))

    def keys(self, operation: str, key: bytes | None = None) -> Deferred[KeysResult]:
        return execute(self._keys, operation, key)

    def _keys(self, operation: str, key: bytes | None) -> KeysResult:
        if key is not None:
            getattr(self.ring, operation)(key)
        held = {format_key(one): 1 for one in self.ring.keys}
        return KeysResult(format_key(self.ring.primary), held, 1, 1, {})

    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        me = self._members[self.name]
        left = {key: me.tags[key] for key in me.tags if key not in drop}
        self.update_member(replace(me, tags={**left, **put}))
        return succeed(self._members[self.name].tags)

    def reachability(self) -> Deferred[Reachability]:
        """The living ack."""
        return succeed(Reachability(self._are(Status.ALIVE), self._are(Status.SUSPECT)))

    def _are(self, status: Status) -> tuple[NodeName, ...]:
        return tuple(one.name for one in self.members() if one.status is status)

    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        """As far as ``member`` says, whoever asks."""
        if name not in self._members or (other or self.name) not in self._members:
            return fail(RefusedError(f"nobody here is called {name}, or {other}"))
        return succeed(0.0125)

    # --- who is logged in

    def add_user(
        self, nick: str, node: str, *rooms: str, away: str | None = None
    ) -> User:
        """Somebody called *nick* is logged in at *node*, or has changed."""
        names = tuple(room_name(room) for room in rooms)
        user = User(nick, nick, names, away, author=key_of(node), node=NodeName(node))
        return self.update_user(user)

    def update_user(self, user: User) -> User:
        """*user* came, changed, or (``here`` false) is gone; watchers are told."""
        if user.here:
            self._users[user.node, user.account] = user
        else:
            self._users.pop((user.node, user.account), None)
        self._watching[User].notify(user)
        return user

    def login(
        self, nick: str | None, account: str | None, real: str = "", bot: bool = False
    ) -> FakeSession:
        """Two sessions of one user know nothing of each other."""
        nick = nick or self.nick
        user = User(account or nick, nick, author=self.key, node=self.name)
        return FakeSession(self, replace(user, real=real, bot=bot))

    def rename(self, nick: str) -> None:
        """Sessions stay as they are."""
        self.nick = validate_nick(nick)

    def users(self) -> list[User]:
        return [self._users[key] for key in sorted(self._users)]

    def receipt(self, target: EntryId) -> Deferred[Receipt]:
        """This node has everything, and is alone."""
        return succeed(Receipt((NodeName(self.name),), 1, 1))

    def display_nick(self, author: AuthorKey, nick: str) -> str:
        known = (author, nick) in self.ambiguous_nicks
        return f"{nick}~{author.hex()[:4]}" if known else nick

    def exact_conversation(self, author: AuthorKey, nick: str) -> None:
        """Nodes have no names here."""
        return None

    # --- the node itself

    @property
    def watchers(self) -> int:
        """How many watch something; 0 when everybody has cleaned up."""
        chat = sum(map(len, self._watching.values())) + len(self._member_watchers)
        return chat + len(self._event_watchers)

    def status(self) -> Deferred[NodeStatus]:
        status = NodeStatus(
            members={status: len(self._are(status)) for status in Status},
            unreachable=self._are(Status.DEAD),
            linked=tuple(name for name in self._are(Status.ALIVE) if name != self.name),
            entries=self._next_n - 1,
            behind={},
            store_ok=True,
            store_bytes=4096,
            warnings=(),
            uptime_s=1.5,
        )
        return succeed(status)

    def make_invitations(
        self, settings: NodeSettings, keyring: KeyRing | None = None
    ) -> InviteManager:
        """Invitations of this node, if it was started with *settings*."""

        def restart() -> None:
            self.restarts += 1

        reread = partial(build_settings, {"data": str(settings.data)}, {})
        return InviteManager(settings, reread, keyring, self.members, restart)

    def watch_status(self, watcher: Callable[[NodeStatus], None]) -> Unsubscribe:
        """At once, and with each change of a member."""

        def look(_: object = None) -> None:
            self.status().addCallback(watcher)

        look()
        return self.watch_members(look)

    def info(self) -> dict[str, object]:
        return {"agent": {"name": self.name}}

    def join_any(self, seeds: Sequence[str]) -> Deferred[int]:
        """All answer but those on port 1."""
        count = sum(not seed.endswith(":1") for seed in seeds)
        return succeed(count) if count else fail(RefusedError("nobody let us join"))

    def leave(self) -> Deferred[None]:
        """The process goes on."""
        self.has_left = True
        return succeed(None)


class FakeSession(UserSession):
    nick = ""
    _node: FakeNode

    def __init__(self, node: FakeNode, user: User) -> None:
        self._node, self._user = node, user
        self.nick, self.account = user.nick, user.account
        self._set(since_ms=node.wall_ms)

    def rename(self, nick: str) -> None:
        self.nick = nick
        self._set(nick=nick)

    def describe(
        self, real: str | None, bot: bool | None, modes: str | None = None
    ) -> None:
        """Nobody has modes."""
        real = self._user.real if real is None else real
        self._set(real=real, bot=self._user.bot if bot is None else bot)

    def join(self, room: str, key: str | None = None) -> None:
        if not room.startswith("&"):
            self._set(rooms=tuple(sorted({*self._user.rooms, room_name(room)})))

    def part(self, room: str, reason: str | None = None) -> None:
        self._set(reason, rooms=tuple(sorted({*self._user.rooms} - {room_name(room)})))

    def away(self, reason: str | None) -> None:
        self._set(away=reason)

    def end(self, reason: str | None = None) -> None:
        if self._user.here:
            self._set(reason, here=False)

    def _set(self, reason: str | None = None, **changes: object) -> None:
        self._user = replace(self._user, reason=reason, **changes)
        self._node.update_user(self._user)
