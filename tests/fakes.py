"""
An in-memory node for testing frontends and clients without a cluster.

    node = FakeNode()
    frontend = MyFrontend(node)
    node.receive_message("#lobby", "bob", "hello")
    node.update_member(FakeNode.member("bob", Status.DEAD))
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
from gossipchat.memory import MemoryUsage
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
from gossipchat.routing.events import Route, RouteKind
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

MAX_STORED = 10_000
"""Number of messages and of events that a fake node retains."""

MAX_EVENT_BYTES = 512
EPOCH = 7
RTT_SECONDS = 0.0125
TEXT_KINDS = {"say", "emote", "notice", "topic", "private"}

_TEMP_DIR = TemporaryDirectory()
atexit.register(_TEMP_DIR.cleanup)


def key_of(name: str) -> AuthorKey:
    """Derive a fake identity key from the name of a remote node."""
    return AuthorKey(name.encode()[:32].ljust(32, b"\0"))


class FakeNode(ChatNode):
    """
    A ``ChatNode`` that keeps its state in memory and responds synchronously.

    It has no network, no room modes and no private rooms. Its clock is ``wall_ms``,
    which changes only when a test sets it.
    """

    name = NodeName("")

    def __init__(self, name: str = "alice", nick: str = "alice") -> None:
        self.name = NodeName(name)
        self.nick = nick
        self.account = nick
        self.key = AuthorKey(bytes(31) + b"\x01")
        self.wall_ms = 1_700_000_000_000
        self.has_chat = True
        self.frontends: dict[str, str] = {"irc": "none", "web": "none"}
        self.memory_sources: list[Callable[[], MemoryUsage]] = []
        self.web_token = "secret-web-token"
        self.log = LogOutput(None)

        data_dir = Path(mkdtemp(dir=_TEMP_DIR.name))
        self.muted = MutedConversations(data_dir)
        self.accounts = Accounts(data_dir)
        self.read_marks = ReadMarks(Clock(), data_dir, 0)

        self._seqs: dict[AuthorKey, int] = {}
        self._next_n = 1
        self._tokens: dict[str, EntryId] = {}
        self._users: dict[tuple[str, str], User] = {}
        self._members: dict[str, Member] = {name: self.member(name)}
        self._watching = {kind: Watchers() for kind in WATCHABLE_TYPES}
        self._event_watchers: Watchers[UserEvent] = Watchers()
        self._member_watchers: Watchers[Member] = Watchers()

        # Attributes that tests use to control the node.
        self.next_error: GossipChatError | None = None
        """If set, the next call to ``say`` fails with this error."""
        self.replies: list[QueryReply] = []
        """The replies that every query receives."""
        self.member_listings = 0
        self.ambiguous_nicks: set[tuple[AuthorKey, str]] = set()
        """The authors and nicks that are displayed as ``nick~abcd``."""
        self.receipt_watchers = self._watching[ReceiptChanged]
        """Notify these watchers to simulate a delivery receipt."""
        self.invites = self.make_invitations(NodeSettings(NO_DATA_DIR))

        # Attributes that tests inspect.
        self.stored_messages: deque[ChatMessage] = deque(maxlen=MAX_STORED)
        self.received_events: deque[UserEvent] = deque(maxlen=MAX_STORED)
        self.query_filters: deque[tuple[tuple[str, ...], dict[str, str]]] = deque(
            maxlen=99
        )
        """The member names and tag patterns that recent queries were limited to."""
        self.ring = KeyRing([bytes(16)])
        self.restarts = 0
        """The number of times that a real node would have restarted."""
        self.has_left = False

    # --- Helpers for tests ------------------------------------------------------------

    @staticmethod
    def member(name: str, status: Status = Status.ALIVE, **tags: str) -> Member:
        """Build a member whose address and key are derived from its name."""
        return Member(
            name=NodeName(name),
            address=Address("127.0.0.1", 1024 + sum(name.encode()) % 60_000),
            status=status,
            incarnation=1,
            key=key_of(name),
            tags=tags,
            rtt=RTT_SECONDS,
        )

    @property
    def watchers(self) -> int:
        """The number of active subscriptions, which should be 0 after cleanup."""
        groups = [*self._watching.values(), self._member_watchers, self._event_watchers]
        return sum(map(len, groups))

    def receive_message(
        self, room: str, nick: str, text: str, kind: str = "say", late: bool = False
    ) -> ChatMessage:
        """Simulate a message from a remote user, whose node is named after the nick."""
        return self._store(key_of(nick), room, nick, text, kind, late=late)

    def receive_late_message(
        self, room: str, nick: str, text: str, after: ChatMessage
    ) -> ChatMessage:
        """Simulate a delayed message that sorts immediately after an older one."""
        return self._store(
            key_of(nick), room, nick, text, "say", late=True, hlc=after.hlc
        )

    def receive_event(self, name: str, payload: bytes = b"") -> UserEvent:
        """Simulate a user event from another member."""
        event = UserEvent(
            ltime=len(self.received_events) + 1,
            name=name,
            payload=payload,
            received_ms=self.wall_ms,
        )
        self.received_events.append(event)
        self._event_watchers.notify(event)
        return event

    def update_member(self, member: Member) -> None:
        """Add or replace a member, and notify the watchers."""
        self._members[member.name] = member
        self._member_watchers.notify(member)

    def add_user(
        self, nick: str, node: str, *rooms: str, away: str | None = None
    ) -> User:
        """Add or replace a user who is logged in on a remote node."""
        room_names = tuple(room_name(room) for room in rooms)
        user = User(
            account=nick,
            nick=nick,
            rooms=room_names,
            away=away,
            author=key_of(node),
            node=NodeName(node),
        )
        return self.update_user(user)

    def update_user(self, user: User) -> User:
        """Store a user, or remove one who is offline, and notify the watchers."""
        if user.here:
            self._users[user.node, user.account] = user
        else:
            self._users.pop((user.node, user.account), None)
        self._watching[User].notify(user)
        return user

    def make_invitations(
        self, settings: NodeSettings, keyring: KeyRing | None = None
    ) -> InviteManager:
        """Build the invite manager that a node with the given settings would have."""

        def restart() -> None:
            self.restarts += 1

        return InviteManager(
            settings=settings,
            reload_settings=partial(build_settings, {"data": str(settings.data)}, {}),
            keyring=keyring,
            members=self.members,
            restart=restart,
        )

    # --- Sending messages -------------------------------------------------------------

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        return execute(self._store_local_message, room, text, kind, nick, token)

    def refer(
        self,
        target: EntryId,
        kind: str,
        text: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """Edit, redact or react to a message, without checking who wrote it."""
        ids = [message.id for message in self.stored_messages]
        if target not in ids:
            return fail(RefusedError(f"unknown message {target}"))
        index = ids.index(target)
        message = self.stored_messages[index]
        if kind == "edit":
            self.stored_messages[index] = replace(message, edited=text)
        elif kind == "redact":
            self.stored_messages[index] = replace(message, text="", redacted=True)
        return self.say(str(message.room), text or " ", kind, nick, token)

    def receipt(self, target: EntryId) -> Deferred[Receipt]:
        """Report that this node has the message and is the only member."""
        return succeed(Receipt(have=(NodeName(self.name),), of=1, members=1))

    def _store_local_message(
        self, room: str, text: str, kind: str, nick: str | None, token: str | None
    ) -> EntryId:
        error = self.next_error
        self.next_error = None
        if error is not None:
            raise error
        if token in self._tokens:
            return self._tokens[token]
        if not text and kind != "topic":
            raise UsageError("the message is empty")
        if room.startswith("@") and kind == "say":
            kind = "private"
        message = self._store(self.key, room, nick or self.nick, text, kind, late=False)
        if token is not None:
            self._tokens[token] = message.id
        return message.id

    def _store(
        self,
        author: AuthorKey,
        room: str,
        nick: str,
        text: str,
        kind: str,
        *,
        late: bool,
        hlc: int | None = None,
    ) -> ChatMessage:
        seq = self._seqs.get(author, 0) + 1
        message = ChatMessage(
            n=self._next_n,
            id=EntryId(author, EPOCH, seq),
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
        self.stored_messages.append(message)
        self._watching[ChatMessage].notify(message)
        return message

    # --- Reading messages -------------------------------------------------------------

    def message(self, target: EntryId) -> Deferred[ChatMessage | None]:
        matches = (message for message in self.stored_messages if message.id == target)
        return succeed(next(matches, None))

    def messages(
        self, room: str | None, since: int | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        messages = self._messages_in(room)
        if since is None:
            return succeed(messages[-limit:])
        return succeed([message for message in messages if message.n > since][:limit])

    def history(
        self,
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None = None,
    ) -> Deferred[list[ChatMessage]]:
        """Return a page of messages. Unlike a real node, this uses arrival order."""
        messages = [
            message
            for message in self._messages_in(room)
            if all_kinds or message.kind in TEXT_KINDS
        ]
        ids = [message.id for message in messages]
        if after in ids:
            return succeed(messages[ids.index(after) + 1 :][:limit])
        end = ids.index(before) if before in ids else len(ids)
        return succeed(messages[:end][-limit:])

    def span(
        self,
        conversation: str | DirectConversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[ChatMessage]]:
        """Return the oldest or latest messages, ignoring ``after`` and ``before``."""
        messages = [
            message
            for message in self.stored_messages
            if message.room == conversation and message.kind in kinds
        ]
        return succeed(messages[:limit] if oldest else messages[-limit:])

    def search(
        self, words: str, room: str | None, limit: int
    ) -> Deferred[list[ChatMessage]]:
        """Search for the words as case-sensitive substrings."""
        matches = [
            message
            for message in self._messages_in(room)
            if message.kind in TEXT_KINDS
            and all(word in (message.edited or message.text) for word in words.split())
        ]
        return succeed(matches[-limit:])

    def belongs(self, message: ChatMessage, room: str) -> bool:
        return message.room == conversation_name(room)

    def direct_conversations(
        self, nick: str
    ) -> Deferred[list[tuple[DirectConversation, int]]]:
        return succeed([])

    def unread(self, account: str, nick: str) -> Deferred[list[Unread]]:
        marks = self.read_marks.of(account)
        newest_by_room = {
            message.room: message.n
            for message in self.stored_messages
            if message.room is not None
        }
        result = []
        for room, newest in sorted(newest_by_room.items()):
            mark = marks.get(room, 0)
            count = sum(
                message.n > mark
                and (message.id.author, message.nick) != (self.key, nick)
                for message in self._messages_in(room)
            )
            result.append(Unread(room=room, mark=mark, count=count, newest=newest))
        return succeed(result)

    def _messages_in(self, room: str | None) -> list[ChatMessage]:
        name = None if room is None else conversation_name(room)
        return [
            message for message in self.stored_messages if name in (None, message.room)
        ]

    # --- Rooms ------------------------------------------------------------------------

    def rooms(self) -> Deferred[list[Room]]:
        """List the rooms that have messages, counting each sender as a user."""
        names = {message.room for message in self.stored_messages if message.room}
        rooms = []
        for name in sorted(names):
            messages = self._messages_in(name)
            topics = [message.text for message in messages if message.kind == "topic"]
            room = Room(
                name=name,
                users=len({message.nick for message in messages}),
                topic=topics[-1] if topics else "",
                last_ms=messages[-1].wall_ms,
            )
            rooms.append(room)
        return succeed(rooms)

    def topic(self, room: str) -> Deferred[str]:
        def find_topic(rooms: list[Room]) -> str:
            return next((known.topic for known in rooms if known.name == room), "")

        return self.rooms().addCallback(find_topic)

    def rules(self, room: str) -> RoomRules:
        return RoomRules()

    def invitations(self, user: UserId) -> list[str]:
        return []

    def create_private_room(self, name: str, nick: str | None) -> Deferred[str]:
        return fail(RefusedError("the fake node does not support private rooms"))

    def private_rooms(self, account: str | None) -> list[str]:
        return []

    def private_room(self, name: str, account: str) -> PrivateRoom | None:
        return None

    def room_member(self, name: str, account: str, who: str) -> RoomMember:
        raise RefusedError(f"you are not a member of {name}")

    def may_read(self, name: str | None, account: str) -> bool:
        return not (name or "").startswith("&")

    # --- Users ------------------------------------------------------------------------

    def login(
        self, nick: str | None, account: str | None, real: str = "", bot: bool = False
    ) -> FakeSession:
        """Log a user in. Unlike on a real node, a user's sessions are not merged."""
        nick = nick or self.nick
        user = User(
            account=account or nick,
            nick=nick,
            real=real,
            bot=bot,
            author=self.key,
            node=self.name,
        )
        return FakeSession(self, user)

    def rename(self, nick: str) -> None:
        """Change the node's nick, without renaming any sessions."""
        self.nick = validate_nick(nick)

    def users(self) -> list[User]:
        return [self._users[key] for key in sorted(self._users)]

    def display_nick(self, author: AuthorKey, nick: str) -> str:
        is_ambiguous = (author, nick) in self.ambiguous_nicks
        return f"{nick}~{author.hex()[:4]}" if is_ambiguous else nick

    def exact_conversation(self, author: AuthorKey, nick: str) -> None:
        return None

    # --- Members ----------------------------------------------------------------------

    def members(self) -> list[Member]:
        return [self._members[name] for name in sorted(self._members)]

    def names(self) -> list[NodeName]:
        self.member_listings += 1
        return sorted(map(NodeName, self._members))

    def member_named(self, name: str) -> Member | None:
        return self._members.get(name)

    def watch_members(self, watcher: Callable[[Member], None]) -> Unsubscribe:
        return self._member_watchers.add(watcher)

    def route_to(self, member: Member) -> Route:
        return Route(RouteKind.DIRECT)

    def changed_ms(self, member: Member) -> int:
        """Interpret ``member.changed_at`` as seconds relative to ``wall_ms``."""
        return self.wall_ms + round(member.changed_at * 1000)

    def forget(self, name: str) -> Deferred[None]:
        if name not in self._members:
            return fail(RefusedError(f"no member named {name}"))
        if self._members[name].status is not Status.DEAD:
            return fail(RefusedError(f"{name} is not dead"))
        del self._members[name]
        return succeed(None)

    def set_tags(
        self, put: Mapping[str, str], drop: Sequence[str]
    ) -> Deferred[dict[str, str]]:
        local = self._members[self.name]
        retained = {key: value for key, value in local.tags.items() if key not in drop}
        self.update_member(replace(local, tags={**retained, **put}))
        return succeed(self._members[self.name].tags)

    def reachability(self) -> Deferred[Reachability]:
        """Report live members as having acked, and suspect members as unresponsive."""
        result = Reachability(
            acked=self._names_with(Status.ALIVE),
            unresponsive=self._names_with(Status.SUSPECT),
        )
        return succeed(result)

    def rtt(self, name: str, other: str | None = None) -> Deferred[float]:
        for member_name in (name, other or self.name):
            if member_name not in self._members:
                return fail(RefusedError(f"no member named {member_name}"))
        return succeed(RTT_SECONDS)

    def _names_with(self, status: Status) -> tuple[NodeName, ...]:
        return tuple(
            member.name for member in self.members() if member.status is status
        )

    # --- Events, queries and keys -----------------------------------------------------

    def event(
        self, name: str, payload: bytes, coalesce: bool = True
    ) -> Deferred[UserEvent]:
        if len(name.encode() + payload) > MAX_EVENT_BYTES:
            return fail(RefusedError(f"the event exceeds {MAX_EVENT_BYTES} bytes"))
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
        """Deliver ``replies`` immediately, filtered by name but not by tag."""
        self.query_filters.append((tuple(names), dict(tags or {})))
        replies = [
            reply for reply in self.replies if not names or reply.sender in names
        ]
        for reply in replies:
            on_reply(reply)
        acks = sum(reply.ack for reply in replies)
        return succeed(QueryResult(acks=acks, responses=len(replies) - acks))

    def keys(self, operation: str, key: bytes | None = None) -> Deferred[KeysResult]:
        return execute(self._apply_key_operation, operation, key)

    def _apply_key_operation(self, operation: str, key: bytes | None) -> KeysResult:
        if key is not None:
            getattr(self.ring, operation)(key)
        return KeysResult(
            primary=format_key(self.ring.primary),
            keys={format_key(installed): 1 for installed in self.ring.keys},
            members=1,
            answered=1,
            problems={},
        )

    # --- The node itself --------------------------------------------------------------

    def status(self) -> Deferred[NodeStatus]:
        alive = self._names_with(Status.ALIVE)
        status = NodeStatus(
            members={status: len(self._names_with(status)) for status in Status},
            unreachable=self._names_with(Status.DEAD),
            linked=tuple(name for name in alive if name != self.name),
            entries=self._next_n - 1,
            behind={},
            store_ok=True,
            store_bytes=4096,
            memory=tuple(source() for source in self.memory_sources),
            warnings=(),
            uptime_s=1.5,
        )
        return succeed(status)

    def watch_status(self, watcher: Callable[[NodeStatus], None]) -> Unsubscribe:
        """Report the status now and whenever a member changes."""

        def report(_: object = None) -> None:
            self.status().addCallback(watcher)

        report()
        return self.watch_members(report)

    def info(self) -> dict[str, object]:
        return {"agent": {"name": self.name}}

    def join_any(self, seeds: Sequence[str]) -> Deferred[int]:
        """Pretend that every seed responds, except for those on port 1."""
        count = sum(not seed.endswith(":1") for seed in seeds)
        return succeed(count) if count else fail(RefusedError("no seed responded"))

    def leave(self) -> Deferred[None]:
        self.has_left = True
        return succeed(None)


class FakeSession(UserSession):
    """A login session that applies each change directly to a ``FakeNode``."""

    nick = ""
    _node: FakeNode

    def __init__(self, node: FakeNode, user: User) -> None:
        self._node = node
        self._user = user
        self.nick = user.nick
        self.account = user.account
        self._apply(since_ms=node.wall_ms)

    def rename(self, nick: str) -> None:
        self.nick = nick
        self._apply(nick=nick)

    def describe(
        self, real: str | None, bot: bool | None, modes: str | None = None
    ) -> None:
        """Update the profile. User modes are ignored."""
        self._apply(
            real=self._user.real if real is None else real,
            bot=self._user.bot if bot is None else bot,
        )

    def join(self, room: str, key: str | None = None) -> None:
        if not room.startswith("&"):
            self._apply(rooms=tuple(sorted({*self._user.rooms, room_name(room)})))

    def part(self, room: str, reason: str | None = None) -> None:
        remaining = set(self._user.rooms) - {room_name(room)}
        self._apply(reason, rooms=tuple(sorted(remaining)))

    def away(self, reason: str | None) -> None:
        self._apply(away=reason)

    def end(self, reason: str | None = None) -> None:
        if self._user.here:
            self._apply(reason, here=False)

    def _apply(self, reason: str | None = None, **changes: object) -> None:
        self._user = replace(self._user, reason=reason, **changes)
        self._node.update_user(self._user)
