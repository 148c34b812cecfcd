"""
What can be asked of a node: to add a request, add a method to ``ClientRequests``.

The method ``do_NAME`` is the request NAME. Its parameters are the request's fields,
read as their types say (``fields.py``); those with a default may be left out. It
returns its one answer, a Deferred of that, or an ``ItemStream``. docs/reference/api.md
explains them all.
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
    iso_time,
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
from gossipchat.api.streams import ItemStream, Listing, Tail
from gossipchat.errors import UnsupportedError
from gossipchat.node.api import (
    ChatMessage,
    ChatNode,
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
InRoom = TypeVar("InRoom", ChatMessage, Unread)
Limit = Annotated[int, integer_between(1, 1000)]
Last = Annotated[int, integer_between(0, 1000)]

NO_CHAT_REQUESTS = (
    *("members", "status", "leave", "forget", "event", "events", "query", "keys"),
    *("tags", "reachability", "rtt", "version", "stop", "invite", "accept"),
    *("join_cluster", "info", "monitor"),
)
"""What a node without chat can be asked."""

WEB_REQUESTS = frozenset(
    (
        *("say", "me", "notice", "topic", "edit", "react", "redact"),
        *("mode", "kick", "invite_to", "room", "private_rooms"),
        *("tail", "history", "search", "rooms", "read", "marks", "receipt", "receipts"),
        *("login", "logout", "nick", "join", "part", "away", "mute", "unmute"),
        *("users", "members", "status", "version", "stop"),
    )
)
"""What a page in a browser can ask: to talk, and to look. A request that is added is
for commands alone until it stands here."""

OWNER_WEB_REQUESTS = WEB_REQUESTS | {"invite", "accept"}
"""What a page can ask whose user the kernel knows to be the node's own. An invitation
holds the cluster's key, which is good for longer than the link by which others come."""

MAX_EXTRA_ROOMS = 8
"""Rooms that ``history`` reads beside the first."""

MAX_QUEUED_EVENTS = 1024
MAX_QUEUED_REPLIES = 16_384
"""Answers held for one who does not read: two of each of 8,192 members."""
MAX_QUEUED_RECEIPTS = 256


def _speak(kind: str) -> Callable[..., Response]:
    """The request that says a line of *kind*."""

    def speak(
        self: ClientRequests,
        room: ConversationName,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        said = self._node.say(room, text, kind, self._speaker(nick), token)
        return said.addCallback(id_object)

    return speak


def _refer(kind: str) -> Callable[..., Response]:
    """The request that does *kind*, with a text, to the line *target*."""

    def refer(
        self: ClientRequests,
        target: MessageId,
        text: Text,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        said = self._node.refer(target, kind, text, self._speaker(nick), token)
        return said.addCallback(id_object)

    return refer


class ClientRequests:
    """
    What one client can ask, and the user who is logged in over its connection.

    Args:
        wall_ms: the machine's clock, in milliseconds since 1970.
        stop_stream: ends one of the client's streams; whether there was one.
        may_ask: names of requests; None: all.
    """

    def __init__(
        self,
        node: ChatNode,
        wall_ms: Callable[[], int],
        stop_stream: Callable[[int], bool],
        allowed_requests: frozenset[str] | None = None,
    ) -> None:
        self._node = node
        self._wall_ms = wall_ms
        self._stop_stream = stop_stream
        self._may_ask = allowed_requests
        self._session: UserSession | None = None

    def dispatch(self, do: str, given: JsonObject) -> Response | ItemStream:
        """What the request *do* with the fields *given* is answered with."""
        request = getattr(ClientRequests, f"do_{do}", None)
        if request is None:
            raise UnsupportedError(
                f"this node knows no request {do!r}: is it older than what asks?"
            )
        if self._may_ask is not None and do not in self._may_ask:
            raise RefusedError(f"a page can't ask for that: take `gossipchat {do}`")
        if not (self._node.has_chat or do in NO_CHAT_REQUESTS):
            raise RefusedError(
                "this node was started with --no-chat: it keeps nothing that people"
                " say; ask another one, or start it without that option"
            )
        fields = parse_arguments(request, given)
        if "room" in fields and not fields.get("private"):
            self._check_sign(given["room"])
        answer: Response | ItemStream = request(self, **fields)
        return answer

    def _check_sign(self, room: str) -> None:
        """``family`` is short for ``#family``, but not for who has a ``&family``."""
        if room.startswith(("#", "&", "@")):
            return
        bare, account = any_room_name(room)[1:], self._who()[0]
        for name in reversed(self._node.private_rooms(account)):
            is_same = bare in (name[1:], name[1:].partition("~")[0])
            known = self._node.private_room(name, account) if is_same else None
            # not for a mere invitation, or a stranger's &lobby would break scripts
            if known is not None and known.state == "joined":
                raise UsageError(
                    f"write '{name}' for your private room, or '#{bare}' for the one"
                    " that everybody reads"
                )

    # --- saying something ---------------------------------------------------

    do_say = _speak("say")
    do_me = _speak("emote")
    do_notice = _speak("notice")
    do_topic = _speak("topic")

    def do_mode(
        self,
        room: ConversationName,
        text: Text | None = None,
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Change the rules of *room* if there is a *text*; what holds there then."""
        if text is None:
            self._check_reader(room)
            return rules_object(self._node, room)
        said = self._node.say(room, text, "mode", self._speaker(nick), token)
        return said.addCallback(lambda _: rules_object(self._node, room))

    def do_kick(
        self,
        room: ConversationName,
        user: Text,
        text: Text = "",
        nick: Text | None = None,
        token: Text | None = None,
    ) -> Response:
        """Put *who* out of *room*."""
        words = f"{user} {text}".rstrip()
        said = self._node.say(room, words, "kick", self._speaker(nick), token)
        return said.addCallback(id_object)

    def do_invite_to(
        self,
        room: ConversationName,
        user: Text,
        nick: Text | None = None,
        token: Text | None = None,
        history: Flag = False,
    ) -> Response:
        """Let *who* into *room*; *history*: with the older keys of a private one."""
        if " " in user:
            raise UsageError(f"{user!r}: name one user, by their nick")
        words = f"{user} history" if history else user
        said = self._node.say(room, words, "invite", self._speaker(nick), token)
        return said.addCallback(id_object)

    do_edit = _refer("edit")
    do_react = _refer("react")

    def do_redact(
        self, target: MessageId, nick: Text | None = None, token: Text | None = None
    ) -> Response:
        said = self._node.refer(target, "redact", "", self._speaker(nick), token)
        return said.addCallback(id_object)

    def _speaker(self, nick: str | None) -> str | None:
        """Who speaks: *nick*, or who is logged in here. None: the node's user."""
        return self._session.nick if nick is None and self._session else nick

    # --- making rooms, and private ones -------------------------------------

    def do_room(
        self,
        room: Text,
        private: Flag = False,
        topic: Text | None = None,
        join: Flag = False,
        leave: Flag = False,
        recreate: TextList | None = None,
    ) -> Response:
        """
        Make *room*; or *join*, *leave* or look at a private one, or make it *again*
        with those of its members.
        """
        wishes = private + join + leave + (recreate is not None)
        if wishes > 1:
            raise UsageError("say one of private, join, leave and recreate")
        name: str = new_private_room_name(room) if private else any_room_name(room)
        if room.startswith("@") or (wishes and not name.startswith("&")):
            raise UsageError(f"{room} is no private room: those are written &NAME")
        node, (account, nick) = self._node, self._who()

        async def carry_out(name: str) -> JsonObject:
            if private:
                known = node.private_room(name, account)
                if known is not None and known.state == "joined":
                    raise RefusedError(
                        f"you have a room {name} already: take another name"
                    )
                name = await node.create_private_room(name, nick)
            elif recreate is not None:
                name = await self._make_again(name, recreate)
            elif join or leave:
                await node.say(name, "", "join" if join else "leave", nick, None)
            elif name.startswith("&"):
                self._check_reader(name)
            elif not await node.history(name, None, 1, True):
                await node.say(name, f"+o {nick}", "mode", nick, None)
            if topic is not None:
                await node.say(name, topic, "topic", nick, None)
            found = self._private_room(name) if name.startswith("&") else {"room": name}
            return {
                **found,
                "topic": await node.topic(name) if self._may_read(name) else "",
            }

        return Deferred.fromCoroutine(carry_out(name))

    async def _make_again(self, old: str, picked: tuple[str, ...]) -> str:
        """The old room is left, so that nothing more is typed into it by habit."""
        node, (account, nick) = self._node, self._who()
        known = node.private_room(old, account)
        if known is None or not known.members:
            raise RefusedError(f"you are no member of {old}")
        guests = dict.fromkeys(node.room_member(old, account, who) for who in picked)
        new = await node.create_private_room(old.partition("~")[0], nick)
        if topic := await node.topic(old):
            await node.say(new, topic, "topic", nick, None)
        for guest in guests:
            if guest.id != (node.key, account):
                await node.say(new, guest.qualified_nick, "invite", nick, None)
        await node.say(old, "", "leave", nick, None)
        return new

    def do_private_rooms(self, follow: Flag = False) -> ItemStream:
        """Those of the user, with their members; *follow*: then each that changes."""
        known = dict.fromkeys(self._node.private_rooms(self._who()[0]))

        def watch(watcher: Callable[[str], None]) -> Unsubscribe:
            def changed(room: str) -> None:
                if room in known or self._may_read(room):
                    known[room] = None
                    watcher(room)

            return self._node.watch(PrivateRoomChanged, lambda one: changed(one.room))

        return Listing(
            lambda: list(known),
            self._private_room,
            watch=watch if follow else None,
            key=str,
        )

    def _private_room(self, room: str) -> JsonObject:
        found = self._node.private_room(room, self._who()[0])
        if found is None:  # it goes on for another account of this node
            nobody: JsonObject = dict.fromkeys(
                ("members", "voided_invites", "voided_removals"), ()
            )
            return {"room": room, "state": "removed", **nobody}
        return private_room_object(found)

    def _may_read(self, room: str | None) -> bool:
        return self._node.may_read(room, self._who()[0])

    def _check_reader(self, room: str | None) -> None:
        if not self._may_read(room):
            raise RefusedError(
                f"you are no member of {room}: one of its members can invite you"
            )

    def _readable(self, found: list[InRoom]) -> list[InRoom]:
        return [one for one in found if self._may_read(one.room)]

    # --- reading what was said ----------------------------------------------

    def do_tail(
        self,
        room: ConversationName | None = None,
        since: Number | None = None,
        last: Last | None = None,
        follow: Flag = False,
    ) -> ItemStream:
        """Lines in order of arrival at this node; *follow*: those to come, too."""
        if last is None:
            last = 0 if follow else 20
        return Tail(self._node, room, since, last, follow, self._may_read)

    def do_history(
        self,
        room: ConversationName,
        before: MessageId | None = None,
        after: MessageId | None = None,
        limit: Limit = 50,
        all: Flag = False,
        display: Flag = False,
        extra_rooms: TextList = (),
    ) -> ItemStream:
        """A page in the one order that all nodes show; *extra_rooms*: of more rooms in one."""
        if before is not None and after is not None:
            raise UsageError("say before or after, not both")
        if len(extra_rooms) > MAX_EXTRA_ROOMS:
            raise UsageError(f"extra_rooms takes {MAX_EXTRA_ROOMS} rooms at most")
        places = [room, *map(conversation_name, extra_rooms)]
        for place in places:
            self._check_reader(place)

        async def fetch() -> list[ChatMessage]:
            lines: list[ChatMessage] = []
            for place in places:
                lines += await self._node.history(place, before, limit, all, after)
            if extra_rooms:
                once = {(line.hlc, line.id): line for line in lines}
                lines = [once[key] for key in sorted(once)]
            return lines[:limit] if after else lines[-limit:]

        return Listing(lambda: Deferred.fromCoroutine(fetch()), self._line(display))

    def do_search(
        self,
        words: Text,
        room: ConversationName | None = None,
        limit: Limit = 50,
        display: Flag = False,
    ) -> ItemStream:
        """The newest lines that hold all *words*."""

        def fetch() -> Deferred[list[ChatMessage]]:
            return self._node.search(words, room, limit).addCallback(
                lambda lines: self._readable(lines)
            )

        return Listing(fetch, self._line(display))

    def _line(self, shown: bool) -> Callable[[ChatMessage], JsonObject]:
        """How a line is put: alike on all nodes, or (*shown*) as this one shows it."""
        return (
            partial(displayed_message_object, self._node) if shown else message_object
        )

    def do_rooms(self) -> ItemStream:
        def readable(rooms: list[Room]) -> list[Room]:
            return [room for room in rooms if self._may_read(room.name)]

        return Listing(lambda: self._node.rooms().addCallback(readable), room_object)

    def do_read(self, room: ConversationName, n: Number) -> Response:
        """The user has read *room* up to line number *n*, whichever face shows it."""
        account, _ = self._who()
        return {"room": room, "n": self._node.read_marks.mark_read(account, room, n)}

    def do_marks(self, follow: Flag = False) -> ItemStream:
        """What is new to the user, by room; *follow*: then each mark that moves."""
        account, nick = self._who()

        def watch(watcher: Callable[[ReadMark], None]) -> Unsubscribe:
            def moved(mark: ReadMark) -> None:
                if mark.account == account:
                    watcher(mark)

            return self._node.read_marks.watch(moved)

        return Listing[Any](
            lambda: self._node.unread(account, nick).addCallback(self._readable),
            unread_object,
            watch=watch if follow else None,
            render_change=lambda mark: {"room": mark.room, "n": mark.n},
            key=lambda mark: mark.room,
        )

    def _who(self) -> tuple[str, str]:
        """Account and nick of who is logged in here, or of the node's own user."""
        user = self._session or self._node
        return user.account, user.nick

    def do_receipt(self, target: MessageId) -> Response:
        """Who has the line *target* on disk."""
        return self._node.receipt(target).addCallback(self._receipt)

    def _receipt(self, receipt: Receipt) -> JsonObject:
        room = receipt.room if self._may_read(receipt.room) else "&"
        return receipt_object(receipt) | ({"room": room} if room else {})

    def do_receipts(self) -> ItemStream:
        """How far what is said at this node gets, as it gets there."""

        def told(changed: ReceiptChanged) -> JsonObject:
            return {"id": str(changed.id), **self._receipt(changed.receipt)}

        return Listing(
            _nothing,
            told,
            watch=partial(self._node.watch, ReceiptChanged),
            key=lambda changed: changed.id,
            max_queued=MAX_QUEUED_RECEIPTS,
        )

    # --- who is logged in ---------------------------------------------------

    def do_login(
        self,
        nick: Text | None = None,
        account: Text | None = None,
        real_name: Text | None = None,
        bot: Flag | None = None,
    ) -> Response:
        """Be here until the connection ends; again: be renamed, or described anew."""
        if self._session is None:
            self._session = self._node.login(nick, account, real_name or "", bool(bot))
            return {"nick": self._session.nick}
        if account not in (None, self._session.account):
            raise RefusedError("somebody else is logged in here: log out first")
        if nick is not None:
            self._session.rename(nick)
        if real_name is not None or bot is not None:
            self._session.describe(real_name, bot)
        return {"nick": self._session.nick}

    def do_logout(self, text: Text | None = None) -> Response:
        session, self._session = self._session, None
        if session is not None:
            session.end(text)
        return {"nick": None}

    def do_nick(self, nick: Text) -> Response:
        """The node's own user is called *nick* from now on, and at the next start."""
        self._node.rename(nick)
        return {"nick": self._node.nick}

    def do_join(self, room: ConversationName) -> Response:
        return self._with_session(lambda session: session.join(room))

    def do_part(self, room: ConversationName, text: Text | None = None) -> Response:
        return self._with_session(lambda session: session.part(room, text))

    def do_away(self, text: Text | None = None) -> Response:
        return self._with_session(lambda session: session.away(text))

    def _with_session(self, change: Callable[[UserSession], None]) -> Response:
        if self._session is None:
            raise RefusedError("nobody is logged in over this connection: log in first")
        change(self._session)
        return {"nick": self._session.nick}

    def do_users(self, follow: Flag = False) -> ItemStream:
        def changed(user: User) -> JsonObject:
            news = {"online": user.here, "reason": user.reason}
            return self._now(show(user) | news)

        def key(user: User) -> Hashable:
            return user.author, user.account

        show = partial(user_object, self._node)
        watch = partial(self._node.watch, User) if follow else None
        return Listing(
            self._node.users, show, watch=watch, render_change=changed, key=key
        )

    def do_mute(self, room: ConversationName | None = None) -> Response:
        """Mute a room or ``@NICK``; all that is muted then."""
        if room is not None:
            self._node.muted.add(room)
        return {"muted": sorted(self._node.muted.names)}

    def do_unmute(self, room: ConversationName) -> Response:
        self._node.muted.remove(room)
        return {"muted": sorted(self._node.muted.names)}

    # --- the cluster --------------------------------------------------------

    def do_members(self, follow: Flag = False) -> ItemStream:
        def each() -> Iterator[Member]:
            found = map(self._node.member_named, self._node.names())
            return (member for member in found if member is not None)

        def changed(member: Member) -> JsonObject:
            return self._now(show(member))

        def key(member: Member) -> Hashable:
            return member.name

        show = partial(member_object, self._node)
        watch = self._node.watch_members if follow else None
        return Listing(each, show, watch=watch, render_change=changed, key=key)

    def _now(self, item: JsonObject) -> JsonObject:
        return {**item, "time": iso_time(self._wall_ms())}

    def do_status(self, follow: Flag = False) -> Response | ItemStream:
        """How the node is doing; *follow*: now, and whenever that changes."""
        show = partial(status_object, self._node)
        if not follow:
            return self._node.status().addCallback(show)
        watch = self._node.watch_status
        return Listing(_nothing, show, watch=watch, key=lambda _: None)

    def do_info(self) -> Response:
        return self._node.info()

    def do_monitor(self, level: Text = "info", follow: Flag = False) -> ItemStream:
        """The last lines of the node's log; *follow*: those to come, too."""
        log, least = self._node.log, log_level(level)
        watch = partial(log.watch, least) if follow else None
        recent = partial(log.recent, least)
        return Listing(recent, asdict, watch=watch, max_queued=MAX_QUEUED_EVENTS)

    def do_link(self) -> Response:
        """Opens the page to who can't be recognized, for as long as this node runs."""
        where = self._node.frontends["web"]
        if where == "none":
            raise RefusedError("this node shows no page: start it without --web none")
        return {"url": f"{where}#{self._node.web_token}"}

    def do_invite(self, open: Flag = False) -> Response:
        """
        The line that lets another machine in; *open*: have the node restart first, if
        other machines can't reach it yet.
        """
        invitations = self._node.invites
        if open and not invitations.is_open:
            invitations.open()
            return {"code": None, "restarting": True}
        return {"code": invitations.create(self._node.name), "restarting": False}

    def do_accept(self, code: Text) -> Response:
        """Join the cluster of that line: the node restarts."""
        self._node.invites.accept(code)
        return {"restarting": True}

    def do_leave(self) -> Response:
        return self._node.leave().addCallback(lambda _: {})

    def do_join_cluster(self, seeds: TextList) -> Response:
        """Ask each ``HOST:PORT`` of *seeds* to let this node join, once."""
        if not seeds:
            raise UsageError("say whom to join by: seeds needs HOST:PORT")
        return self._node.join_any(seeds).addCallback(lambda count: {"joined": count})

    def do_forget(self, name: MemberName) -> Response:
        return self._node.forget(name).addCallback(lambda _: {})

    def do_event(self, name: Text, payload: Payload = b"") -> Response:
        return self._node.event(name, payload).addCallback(event_object)

    def do_events(self, follow: Flag = False) -> ItemStream:
        if not follow:
            return Listing(self._node.recent_events, event_object)
        watch, most = self._node.watch_events, MAX_QUEUED_EVENTS
        return Listing(_nothing, event_object, watch=watch, max_queued=most)

    def do_query(
        self,
        name: Text,
        payload: Payload = b"",
        timeout: Seconds | None = None,
        nodes: MemberNames = (),
        tags: TextMap | None = None,
    ) -> ItemStream:
        """The acks and answers of all members, or of those that fit, as they come."""

        def ask() -> Deferred[list[QueryReply]]:
            asked = self._node.query(
                name, payload, timeout, replies.queue_change, nodes, tags or {}
            )
            return asked.addCallback(lambda _: [])

        replies = Listing(ask, query_reply_object, max_queued=MAX_QUEUED_REPLIES)
        return replies

    def do_keys(self, operation: Text, key: Key | None = None) -> Response:
        if operation not in ("list", "install", "use", "remove"):
            raise UsageError("operation must be list, install, use or remove")
        if (key is None) != (operation == "list"):
            needs = "takes no key" if operation == "list" else "needs a key"
            raise UsageError(f"{operation} {needs}")
        return self._node.keys(operation, key).addCallback(keys_object)

    def do_tags(self, set: TextMap | None = None, remove: TextList = ()) -> Response:
        if not set and not remove:
            raise UsageError("say what to set or to remove")
        changed = self._node.set_tags(set or {}, remove)
        return changed.addCallback(lambda tags: {"tags": tags})

    def do_reachability(self) -> Response:
        """Who acks, and who of the living does not."""
        return self._node.reachability().addCallback(reachability_object)

    def do_rtt(self, a: MemberName, b: MemberName | None = None) -> Response:
        """The round trip from *a* to *b*, or to this node."""

        def told(seconds: float) -> JsonObject:
            far = b or self._node.name
            return {"from": a, "to": far, "ms": round(seconds * 1000, 3)}

        return self._node.rtt(a, b).addCallback(told)

    # --- the connection itself ----------------------------------------------

    def do_version(self) -> Response:
        return {"gossipchat": __version__, "v": API_VERSION}

    def do_stop(self, stream: Number) -> Response:
        return {"stopped": self._stop_stream(stream)}


def _nothing() -> list[Any]:
    """What there is already, where only what comes is asked for."""
    return []
