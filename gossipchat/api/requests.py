"""
The requests of the client API, which are documented in docs/reference/api.md.

To add a request called NAME, add a ``do_NAME`` method to ``ClientRequests``. Its
parameters are the request's fields and must be annotated with the types in ``fields``.
A parameter with a default value is optional. The method returns a JSON object, a
Deferred that fires with one, or an ``ItemStream``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from functools import partial
from typing import Annotated, Any, TypeVar

from msgspec.structs import asdict
from twisted.internet.defer import Deferred

from gossipchat import __version__
from gossipchat.api.fields import (
    ConversationName,
    Flag,
    Key,
    MemberName,
    MemberNames,
    MessageId,
    Number,
    Payload,
    Seconds,
    Text,
    TextList,
    TextMap,
    integer_between,
    parse_arguments,
)
from gossipchat.api.objects import (
    displayed_message_object,
    event_object,
    id_object,
    keys_object,
    member_object,
    message_object,
    private_room_object,
    query_reply_object,
    reachability_object,
    receipt_object,
    room_object,
    rules_object,
    status_object,
    unread_object,
    user_object,
)
from gossipchat.api.protocol import API_VERSION, JsonObject
from gossipchat.api.streams import ItemStream, Listing, MessagePage, MessageTotals, Tail
from gossipchat.errors import UnsupportedError
from gossipchat.node.api import (
    ChatMessage,
    ChatNode,
    EntryId,
    Member,
    PrivateRoomChanged,
    QueryReply,
    ReadMark,
    Receipt,
    ReceiptChanged,
    RefusedError,
    Room,
    Unread,
    Unsubscribe,
    UsageError,
    User,
    UserSession,
    any_room_name,
    new_private_room_name,
)
from gossipchat.types import conversation_name, log_level

Response = JsonObject | Deferred[JsonObject]
RoomItem = TypeVar("RoomItem", ChatMessage, Unread)
PageLimit = Annotated[int, integer_between(1, 1000)]
TailLength = Annotated[int, integer_between(0, 1000)]

NO_CHAT_REQUESTS = (
    *("members", "status", "leave", "forget", "event", "events", "query", "keys"),
    *("tags", "reachability", "rtt", "version", "stop", "invite", "accept"),
    *("join_cluster", "info", "monitor"),
)
"""The requests that a node accepts when it runs with ``--no-chat``."""

WEB_REQUESTS = frozenset(
    (
        *("say", "me", "notice", "topic", "edit", "react", "redact"),
        *("mode", "kick", "invite_to", "room", "private_rooms"),
        *("tail", "history", "search", "rooms", "read", "marks", "receipt", "receipts"),
        *("login", "logout", "nick", "join", "part", "away", "mute", "unmute"),
        *("users", "members", "status", "version", "stop"),
    )
)
"""The requests that the web UI may send. It can chat and view the cluster, but not
administer it. A new request is unavailable to the web UI until it is added here."""

OWNER_WEB_REQUESTS = WEB_REQUESTS | {"invite", "accept"}
"""The requests that the web UI may send if the kernel confirms that the browser belongs
to the node's own user. A sign-in link is not enough, because it expires when the node
stops, whereas an invite code contains the cluster key."""

DEFAULT_TAIL_LENGTH = 20

MAX_EXTRA_ROOMS = 8
"""Maximum number of additional rooms that one ``history`` request can merge."""

# Limits on the items that a stream queues for a client that is not reading.
MAX_QUEUED_EVENTS = 1024
MAX_QUEUED_RECEIPTS = 256
MAX_QUEUED_REPLIES = 16_384  # An ack and a response from each of 8,192 members.


class ClientRequests:
    """
    Handle the requests of one connection, and track the user who is logged in on it.

    Args:
        node: The node that carries out the requests.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        totals: Limits the messages that the frontend's streams hold.
        stop_stream: Stops the stream with the given request ID, and returns whether it
            existed.
        allowed_requests: The names of the requests that the client may send, or None
            to allow all of them.
    """

    def __init__(
        self,
        node: ChatNode,
        wall_ms: Callable[[], int],
        totals: MessageTotals,
        stop_stream: Callable[[int], bool],
        allowed_requests: frozenset[str] | None = None,
    ) -> None:
        self._node = node
        self._wall_ms = wall_ms
        self._totals = totals
        self._stop_stream = stop_stream
        self._allowed_requests = allowed_requests
        self._session: UserSession | None = None

    def dispatch(self, name: str, request: JsonObject) -> Response | ItemStream:
        """
        Validate a request and call its handler.

        Raises:
            UsageError: The request is unknown, invalid or not allowed.
        """
        handler = getattr(ClientRequests, f"do_{name}", None)
        if handler is None:
            raise UnsupportedError(
                f"unknown request {name!r}; the node may be older than this client"
            )
        if self._allowed_requests is not None and name not in self._allowed_requests:
            raise RefusedError(
                f"this request is not available in the web UI; use `gossipchat {name}`"
            )
        if not self._node.has_chat and name not in NO_CHAT_REQUESTS:
            raise RefusedError(
                "chat is disabled because this node was started with --no-chat; use"
                " another node, or restart this one without that option"
            )
        arguments = parse_arguments(handler, request)
        if "room" in arguments and not arguments.get("private"):
            self._reject_ambiguous_room(request["room"])
        response: Response | ItemStream = handler(self, **arguments)
        return response

    def _reject_ambiguous_room(self, room: str) -> None:
        """
        Reject a bare name such as ``family`` if the user has joined ``&family``.

        A bare name means the public room, so a private message could leak by accident.
        """
        if room.startswith(("#", "&", "@")):
            return
        bare_name = any_room_name(room)[1:]
        for name in reversed(self._node.private_rooms(self._account)):
            if bare_name not in (name[1:], name[1:].partition("~")[0]):
                continue
            # An invitation is not enough. Otherwise anyone could break a user's scripts
            # by inviting them to a room called &lobby.
            if self._has_joined(name):
                raise UsageError(
                    f"ambiguous room name; use '{name}' for your private room or"
                    f" '#{bare_name}' for the public room"
                )

    @property
    def _account(self) -> str:
        """The logged-in user's account, or the node owner's if nobody is logged in."""
        return (self._session or self._node).account

    @property
    def _nick(self) -> str:
        """The logged-in user's nick, or the node owner's if nobody is logged in."""
        return (self._session or self._node).nick

    # --- Sending messages -------------------------------------------------------------

    def do_say(
        self,
        room: ConversationName,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Send a message to a room or a user."""
        return self._send("say", room, text, nick, token)

    def do_me(
        self,
        room: ConversationName,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Send an action, like IRC's ``/me``."""
        return self._send("emote", room, text, nick, token)

    def do_notice(
        self,
        room: ConversationName,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Send a notice, which is an automated message that expects no reply."""
        return self._send("notice", room, text, nick, token)

    def do_topic(
        self,
        room: ConversationName,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Set a room's topic, or remove it if ``text`` is empty."""
        return self._send("topic", room, text, nick, token)

    def do_mode(
        self,
        room: ConversationName,
        text: Text | None = None,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Return a room's modes, after applying any changes in ``text``."""
        if text is None:
            self._require_read_access(room)
            return rules_object(self._node, room)
        sent = self._node.say(room, text, "mode", self._sender(nick), token)
        return sent.addCallback(lambda _: rules_object(self._node, room))

    def do_kick(
        self,
        room: ConversationName,
        user: Text,
        text: Text = "",
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Remove a user from a room, with ``text`` as the reason."""
        return self._send("kick", room, f"{user} {text}".rstrip(), nick, token)

    def do_invite_to(
        self,
        room: ConversationName,
        user: Text,
        nick: Text | None = None,
        token: Text | None = None,
        history: Flag = False,
    ) -> Response:
        """
        Invite a user to a room.

        If ``history`` is set, the user also receives the keys to a private room's
        earlier messages.
        """
        if " " in user:
            raise UsageError(f"invalid user {user!r}: expected a single nick")
        text = f"{user} history" if history else user
        return self._send("invite", room, text, nick, token)

    def do_edit(
        self,
        target: MessageId,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Replace the text of one of the user's messages."""
        return self._amend("edit", target, text, nick, token)

    def do_react(
        self,
        target: MessageId,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """React to a message with the emoji in ``text``."""
        return self._amend("react", target, text, nick, token)

    def do_redact(
        self, target: MessageId, nick: Text | None = None, token: Text | None = None
    ) -> Response:
        """Redact one of the user's messages or reactions."""
        return self._amend("redact", target, "", nick, token)

    def _send(
        self, kind: str, room: str, text: str, nick: str | None, token: str | None
    ) -> Response:
        sent = self._node.say(room, text, kind, self._sender(nick), token)
        return sent.addCallback(id_object)

    def _amend(
        self, kind: str, target: EntryId, text: str, nick: str | None, token: str | None
    ) -> Response:
        sent = self._node.refer(target, kind, text, self._sender(nick), token)
        return sent.addCallback(id_object)

    def _sender(self, nick: str | None) -> str | None:
        """
        Return the nick to send as, which defaults to that of the logged-in user.

        A result of None stands for the node's owner.
        """
        return self._session.nick if nick is None and self._session else nick

    # --- Creating rooms and managing private rooms ------------------------------------

    def do_room(
        self,
        room: Text,
        private: Flag = False,
        topic: Text | None = None,
        join: Flag = False,
        leave: Flag = False,
        recreate: TextList | None = None,
    ) -> Response:
        """Create a room, or describe, join, leave or recreate a private room."""
        action_count = private + join + leave + (recreate is not None)
        if action_count > 1:
            raise UsageError("private, join, leave and recreate are mutually exclusive")
        name: str = new_private_room_name(room) if private else any_room_name(room)
        if room.startswith("@") or (action_count and not name.startswith("&")):
            raise UsageError(
                f"{room} is not a private room; private room names start with &"
            )
        nick = self._nick

        async def run(name: str) -> JsonObject:
            if private:
                name = await self._create_private_room(name)
            elif recreate is not None:
                name = await self._recreate_private_room(name, recreate)
            elif join or leave:
                await self._node.say(name, "", "join" if join else "leave", nick, None)
            elif name.startswith("&"):
                self._require_read_access(name)
            elif not await self._node.history(name, None, 1, True):
                # The room is new, so its creator becomes its first operator.
                await self._node.say(name, f"+o {nick}", "mode", nick, None)
            if topic is not None:
                await self._node.say(name, topic, "topic", nick, None)
            return await self._describe_room(name)

        return Deferred.fromCoroutine(run(name))

    def do_private_rooms(self, follow: Flag = False) -> ItemStream:
        """List the user's private rooms, and optionally follow changes to them."""
        known_rooms = dict.fromkeys(self._node.private_rooms(self._account))

        def watch(callback: Callable[[str], None]) -> Unsubscribe:
            def handle_change(change: PrivateRoomChanged) -> None:
                if change.room in known_rooms or self._may_read(change.room):
                    known_rooms[change.room] = None
                    callback(change.room)

            return self._node.watch(PrivateRoomChanged, handle_change)

        return Listing(
            lambda: list(known_rooms),
            self._describe_private_room,
            watch=watch if follow else None,
            key=str,
        )

    async def _create_private_room(self, name: str) -> str:
        if self._has_joined(name):
            raise RefusedError(
                f"you already have a room named {name}; choose a different name"
            )
        return await self._node.create_private_room(name, self._nick)

    async def _recreate_private_room(
        self, old_name: str, members: tuple[str, ...]
    ) -> str:
        """Move the given members to a new private room, and return its name."""
        node = self._node
        account = self._account
        nick = self._nick
        old_room = node.private_room(old_name, account)
        if old_room is None or not old_room.members:
            raise RefusedError(f"you are not a member of {old_name}")
        invitees = dict.fromkeys(
            node.room_member(old_name, account, member) for member in members
        )
        new_name = await node.create_private_room(old_name.partition("~")[0], nick)
        if topic := await node.topic(old_name):
            await node.say(new_name, topic, "topic", nick, None)
        for invitee in invitees:
            if invitee.id != (node.key, account):
                await node.say(new_name, invitee.qualified_nick, "invite", nick, None)
        # Leave the old room, so that the user does not keep posting there out of habit.
        await node.say(old_name, "", "leave", nick, None)
        return new_name

    async def _describe_room(self, name: str) -> JsonObject:
        is_private = name.startswith("&")
        room = self._describe_private_room(name) if is_private else {"room": name}
        topic = await self._node.topic(name) if self._may_read(name) else ""
        return {**room, "topic": topic}

    def _describe_private_room(self, name: str) -> JsonObject:
        room = self._node.private_room(name, self._account)
        if room is None:
            # The user was removed, but another account on this node is still a member.
            return {
                "room": name,
                "state": "removed",
                "members": (),
                "voided_invites": (),
                "voided_removals": (),
            }
        return private_room_object(room)

    def _has_joined(self, name: str) -> bool:
        room = self._node.private_room(name, self._account)
        return room is not None and room.state == "joined"

    def _may_read(self, room: str | None) -> bool:
        return self._node.may_read(room, self._account)

    def _require_read_access(self, room: str | None) -> None:
        if not self._may_read(room):
            raise RefusedError(
                f"you are not a member of {room}; ask a member to invite you"
            )

    def _only_readable(self, items: list[RoomItem]) -> list[RoomItem]:
        return [item for item in items if self._may_read(item.room)]

    # --- Reading messages -------------------------------------------------------------

    def do_tail(
        self,
        room: ConversationName | None = None,
        since: Number | None = None,
        last: TailLength | None = None,
        follow: Flag = False,
    ) -> ItemStream:
        """Stream messages in the order in which they arrived at this node."""
        if last is None:
            last = 0 if follow else DEFAULT_TAIL_LENGTH
        return Tail(self._node, self._totals, room, since, last, follow, self._may_read)

    def do_history(
        self,
        room: ConversationName,
        before: MessageId | None = None,
        after: MessageId | None = None,
        limit: PageLimit = 50,
        all: Flag = False,
        display: Flag = False,
        extra_rooms: TextList = (),
    ) -> ItemStream:
        """Stream a page of messages in the order that all nodes agree on."""
        if before is not None and after is not None:
            raise UsageError("specify before or after, not both")
        if len(extra_rooms) > MAX_EXTRA_ROOMS:
            raise UsageError(f"extra_rooms is limited to {MAX_EXTRA_ROOMS} rooms")
        conversations = [room, *map(conversation_name, extra_rooms)]
        for conversation in conversations:
            self._require_read_access(conversation)

        async def fetch() -> list[ChatMessage]:
            messages: list[ChatMessage] = []
            for name in conversations:
                page = await self._node.history(name, before, limit, all, after)
                messages = _merge(messages, page) if extra_rooms else page
                messages = messages[:limit] if after else messages[-limit:]
            return messages

        render = self._message_renderer(display=display)
        return MessagePage(
            self._node, self._totals, lambda: Deferred.fromCoroutine(fetch()), render
        )

    def do_search(
        self,
        words: Text,
        room: ConversationName | None = None,
        limit: PageLimit = 50,
        display: Flag = False,
    ) -> ItemStream:
        """Stream the latest messages that contain all of the given words."""

        def fetch() -> Deferred[list[ChatMessage]]:
            found = self._node.search(words, room, limit)
            return found.addCallback(lambda messages: self._only_readable(messages))

        return MessagePage(
            self._node, self._totals, fetch, self._message_renderer(display=display)
        )

    def do_rooms(self) -> ItemStream:
        """List the rooms that the user can read."""

        def only_readable(rooms: list[Room]) -> list[Room]:
            return [room for room in rooms if self._may_read(room.name)]

        def fetch() -> Deferred[list[Room]]:
            return self._node.rooms().addCallback(only_readable)

        return Listing(fetch, room_object)

    def do_read(self, room: ConversationName, n: Number) -> Response:
        """Mark a conversation as read up to arrival number ``n``."""
        mark = self._node.read_marks.mark_read(self._account, room, n)
        return {"room": room, "n": mark}

    def do_marks(self, follow: Flag = False) -> ItemStream:
        """
        List the user's read marks and unread counts, and optionally follow changes.
        """
        account = self._account
        nick = self._nick

        def watch(callback: Callable[[ReadMark], None]) -> Unsubscribe:
            def handle_mark(mark: ReadMark) -> None:
                if mark.account == account:
                    callback(mark)

            return self._node.read_marks.watch(handle_mark)

        return Listing[Any](
            lambda: self._node.unread(account, nick).addCallback(self._only_readable),
            unread_object,
            watch=watch if follow else None,
            render_change=lambda mark: {"room": mark.room, "n": mark.n},
            key=lambda mark: mark.room,
        )

    def do_receipt(self, target: MessageId) -> Response:
        """Report which members have written a message to disk."""
        return self._node.receipt(target).addCallback(self._render_receipt)

    def do_receipts(self) -> ItemStream:
        """Stream delivery receipts for the messages that are sent from this node."""

        def render(change: ReceiptChanged) -> JsonObject:
            return {"id": str(change.id), **self._render_receipt(change.receipt)}

        return Listing(
            _no_items,
            render,
            watch=partial(self._node.watch, ReceiptChanged),
            key=lambda change: change.id,
            max_queued=MAX_QUEUED_RECEIPTS,
        )

    def _message_renderer(
        self, *, display: bool
    ) -> Callable[[ChatMessage], JsonObject]:
        if display:
            return partial(displayed_message_object, self._node)
        return message_object

    def _render_receipt(self, receipt: Receipt) -> JsonObject:
        # Do not reveal the name of a private room that the user cannot read.
        room = receipt.room if self._may_read(receipt.room) else "&"
        return receipt_object(receipt) | ({"room": room} if room else {})

    # --- Users ------------------------------------------------------------------------

    def do_login(
        self,
        nick: Text | None = None,
        account: Text | None = None,
        real_name: Text | None = None,
        bot: Flag | None = None,
    ) -> Response:
        """Log a user in until the connection closes, or update the user's profile."""
        if self._session is None:
            self._session = self._node.login(nick, account, real_name or "", bool(bot))
            return {"nick": self._session.nick}
        if account not in (None, self._session.account):
            raise RefusedError(
                "another account is logged in on this connection; log out first"
            )
        if nick is not None:
            self._session.rename(nick)
        if real_name is not None or bot is not None:
            self._session.describe(real_name, bot)
        return {"nick": self._session.nick}

    def do_logout(self, text: Text | None = None) -> Response:
        """Log out the connection's user, with ``text`` as the quit message."""
        session = self._session
        self._session = None
        if session is not None:
            session.end(text)
        return {"nick": None}

    def do_nick(self, nick: Text) -> Response:
        """Change the nick of the node's own user, and save it for future restarts."""
        self._node.rename(nick)
        return {"nick": self._node.nick}

    def do_join(self, room: ConversationName) -> Response:
        """Add the logged-in user to a room."""
        return self._update_session(lambda session: session.join(room))

    def do_part(self, room: ConversationName, text: Text | None = None) -> Response:
        """Remove the logged-in user from a room, with ``text`` as the reason."""
        return self._update_session(lambda session: session.part(room, text))

    def do_away(self, text: Text | None = None) -> Response:
        """Set the logged-in user's away message, or clear it if there is no text."""
        return self._update_session(lambda session: session.away(text))

    def do_users(self, follow: Flag = False) -> ItemStream:
        """List the users who are online, and optionally follow changes."""
        render = partial(user_object, self._node)

        def render_change(user: User) -> JsonObject:
            presence = {"online": user.here, "reason": user.reason}
            return render(user) | presence

        def key(user: User) -> Hashable:
            return user.author, user.account

        return Listing(
            self._node.users,
            render,
            watch=partial(self._node.watch, User) if follow else None,
            render_change=render_change,
            wall_ms=self._wall_ms,
            key=key,
        )

    def do_mute(self, room: ConversationName | None = None) -> Response:
        """
        Mute the given room or ``@nick``, if any, and list the muted rooms and users.
        """
        if room is not None:
            self._node.muted.add(room)
        return {"muted": sorted(self._node.muted.names)}

    def do_unmute(self, room: ConversationName) -> Response:
        """
        Unmute a room or ``@nick``, and list the rooms and users that remain muted.
        """
        self._node.muted.remove(room)
        return {"muted": sorted(self._node.muted.names)}

    def _update_session(self, update: Callable[[UserSession], None]) -> Response:
        if self._session is None:
            raise RefusedError("no user is logged in on this connection; log in first")
        update(self._session)
        return {"nick": self._session.nick}

    # --- The node and the cluster -----------------------------------------------------

    def do_members(self, follow: Flag = False) -> ItemStream:
        """List the members of the cluster, and optionally follow changes."""
        render = partial(member_object, self._node)

        def fetch() -> Iterator[Member]:
            # Look each member up lazily, so that a slow reader gets its current state.
            members = map(self._node.member_named, self._node.names())
            return (member for member in members if member is not None)

        return Listing(
            fetch,
            render,
            watch=self._node.watch_members if follow else None,
            wall_ms=self._wall_ms,
            key=lambda member: member.name,
        )

    def do_status(self, follow: Flag = False) -> Response | ItemStream:
        """
        Return the node's status, or with ``follow``, stream it whenever it changes.
        """
        render = partial(status_object, self._node)
        if not follow:
            return self._node.status().addCallback(render)
        # All updates share one key, so a slow reader receives only the latest status.
        watch = self._node.watch_status
        return Listing(_no_items, render, watch=watch, key=lambda _: None)

    def do_info(self) -> Response:
        """Return the node's configuration and internal state, like ``serf info``."""
        return self._node.info()

    def do_monitor(self, level: Text = "info", follow: Flag = False) -> ItemStream:
        """List the node's recent log records, and optionally follow the log."""
        log = self._node.log
        min_level = log_level(level)
        return Listing(
            partial(log.recent, min_level),
            asdict,
            watch=partial(log.watch, min_level) if follow else None,
            max_queued=MAX_QUEUED_EVENTS,
        )

    def do_link(self) -> Response:
        """Return a sign-in link for the web UI, which is valid until the node stops."""
        url = self._node.frontends["web"]
        if url == "none":
            raise RefusedError(
                "the web UI is disabled; restart the node without --web none"
            )
        return {"url": f"{url}#{self._node.web_token}"}

    def do_invite(self, open: Flag = False) -> Response:
        """
        Create an invite code that lets another host join the cluster.

        If ``open`` is set and other hosts cannot reach the node yet, the node restarts
        to listen on the network instead. The client must then repeat the request.
        """
        invites = self._node.invites
        if open and not invites.is_open:
            invites.open()
            return {"code": None, "restarting": True}
        return {"code": invites.create(self._node.name), "restarting": False}

    def do_accept(self, code: Text) -> Response:
        """Accept an invite code, which restarts the node in the new cluster."""
        self._node.invites.accept(code)
        return {"restarting": True}

    def do_leave(self) -> Response:
        """Leave the cluster gracefully and stop the node."""
        return self._node.leave().addCallback(lambda _: {})

    def do_join_cluster(self, seeds: TextList) -> Response:
        """Make one attempt to join the cluster through each of the given seeds."""
        if not seeds:
            raise UsageError("seeds must contain at least one HOST:PORT")
        return self._node.join_any(seeds).addCallback(lambda count: {"joined": count})

    def do_forget(self, name: MemberName) -> Response:
        """Remove a dead member from the member list of every node."""
        return self._node.forget(name).addCallback(lambda _: {})

    def do_event(self, name: Text, payload: Payload = b"") -> Response:
        """Broadcast a Serf user event."""
        return self._node.event(name, payload).addCallback(event_object)

    def do_events(self, follow: Flag = False) -> ItemStream:
        """List recent user events, or with ``follow``, stream only new events."""
        if not follow:
            return Listing(self._node.recent_events, event_object)
        return Listing(
            _no_items,
            event_object,
            watch=self._node.watch_events,
            max_queued=MAX_QUEUED_EVENTS,
        )

    def do_query(
        self,
        name: Text,
        payload: Payload = b"",
        timeout: Seconds | None = None,
        nodes: MemberNames = (),
        tags: TextMap | None = None,
    ) -> ItemStream:
        """Send a Serf query, and stream the acks and responses as they arrive."""

        def run_query() -> Deferred[list[QueryReply]]:
            # Replies are queued as changes. The empty result ends the stream.
            finished = self._node.query(
                name, payload, timeout, replies.queue_change, nodes, tags or {}
            )
            return finished.addCallback(lambda _: [])

        replies = Listing(run_query, query_reply_object, max_queued=MAX_QUEUED_REPLIES)
        return replies

    def do_keys(self, operation: Text, key: Key | None = None) -> Response:
        """List the cluster keys, or install, use or remove a key on all members."""
        if operation not in ("list", "install", "use", "remove"):
            raise UsageError("operation must be list, install, use or remove")
        if operation == "list" and key is not None:
            raise UsageError("the list operation does not take a key")
        if operation != "list" and key is None:
            raise UsageError(f"the {operation} operation requires a key")
        return self._node.keys(operation, key).addCallback(keys_object)

    def do_tags(self, set: TextMap | None = None, remove: TextList = ()) -> Response:
        """Set or remove tags on this node, and return the resulting tags."""
        if not set and not remove:
            raise UsageError("specify at least one tag to set or remove")
        updated = self._node.set_tags(set or {}, remove)
        return updated.addCallback(lambda tags: {"tags": tags})

    def do_reachability(self) -> Response:
        """Request an ack from every live member, and report which ones responded."""
        return self._node.reachability().addCallback(reachability_object)

    def do_rtt(self, a: MemberName, b: MemberName | None = None) -> Response:
        """Estimate the round-trip time from ``a`` to ``b`` (by default, this node)."""

        def render(seconds: float) -> JsonObject:
            destination = b or self._node.name
            return {"from": a, "to": destination, "ms": round(seconds * 1000, 3)}

        return self._node.rtt(a, b).addCallback(render)

    # --- The connection ---------------------------------------------------------------

    def do_version(self) -> Response:
        """Return the versions of gossipchat and of the API."""
        return {"gossipchat": __version__, "v": API_VERSION}

    def do_stop(self, stream: Number) -> Response:
        """Stop the stream with the given request ID."""
        return {"stopped": self._stop_stream(stream)}


def _merge(first: list[ChatMessage], second: list[ChatMessage]) -> list[ChatMessage]:
    """Combine two pages of history in the agreed order, without duplicates."""
    unique = {(message.hlc, message.id): message for message in (*first, *second)}
    return [unique[key] for key in sorted(unique)]


def _no_items() -> list[Any]:
    """Return no initial items, for a ``Listing`` that streams only changes."""
    return []
