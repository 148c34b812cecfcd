"""A node as its faces see it: a running member with rooms, lines and users."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import replace
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from gossipchat import __version__, types
from gossipchat.chat import events
from gossipchat.chat.events import ChatMessage, Profile, Receipt, SayRequest
from gossipchat.chat.messages import (
    EDITABLE_KINDS,
    HISTORY_KINDS,
    REDACTABLE_KINDS,
    casefold_name,
)
from gossipchat.effects import BackfillRequest, Gap
from gossipchat.errors import RefusedError
from gossipchat.node.async_utils import Signal, Unsubscribe, Watchers, deferred
from gossipchat.node.data_dir import read_json, write_json
from gossipchat.node.invites import InviteManager
from gossipchat.node.log_events import LogOutput
from gossipchat.node.member import RunningMember
from gossipchat.node.user_files import Accounts, MutedConversations, ReadMarks
from gossipchat.store.reader import DirectConversation, Reader
from gossipchat.store.search import search
from gossipchat.store.startup import StoredState
from gossipchat.types import AuthorKey, EntryId, FeedId, RoomName, any_room_name

Seen = TypeVar("Seen")
WATCHABLE_TYPES = (
    ChatMessage,
    events.User,
    events.PrivateRoomChanged,
    events.ReceiptChanged,
)

MAX_PAGE_SIZE = 10_000
"""The most lines that one question brings; who wants more asks again."""
MAX_UNREAD_COUNT = 100
BACKFILL_TIMEOUT, BACKFILL_STALL_TIMEOUT = 2.0, 0.7
"""Seconds that ``history`` fetches what a page lacks: in all, and while nothing comes.
Then what is here is shown."""
CATCH_UP_TIMEOUT, CATCH_UP_STALL_TIMEOUT = 30.0, 6.0
"""The same for a removal, which waits for the log of who is removed. Not for ever, or
they could put it off by telling of entries and keeping them."""
POLL_INTERVAL = 0.05
"""Seconds from one look of either to the next."""
INVENTORY_DELAY = 2.0
"""Seconds in which a new neighbour tells what it has."""


class Room(Struct, frozen=True):
    """A room that somebody has spoken in, or is in."""

    name: str
    users: int
    """Who is in it, as far as they can be reached."""
    topic: str
    last_ms: int | None
    """Wall time of its last line."""


class Unread(Struct, frozen=True):
    """What is new to a user in one room, or in one private conversation."""

    room: str
    mark: int
    """The arrival number up to which it was read; 0: never."""
    count: int
    """Lines after it that others have said, ``MAX_UNREAD_COUNT`` at most."""
    newest: int
    """The arrival number of its last line."""


class ChatNode(RunningMember):
    """
    A running node. Unless it ``has_chat``, only what it has as a member may be asked.

    Where a *room* is asked for, ``@NICK``, ``@NODE`` and ``@NICK@NODE`` mean the
    private conversation with that user; its lines have the room ``@nick``.
    ``&NAME`` is a private room. What is read here has those of all accounts of this
    node: a face asks ``may_read`` before it shows them.
    A *nick* of None is that of this node's own user.
    """

    invites: InviteManager
    """How other machines come in; this and the next are given by the service."""
    log: LogOutput

    def __init__(self, *as_a_member: Any) -> None:
        super().__init__(*as_a_member)
        self.nick = self.settings.nick
        self.account = casefold_name(self.nick)
        """That of this node's own user, whatever their nick is."""
        self.frontends = {"irc": "none", "web": "none"}
        """What is open where."""
        self.web_token = secrets.token_urlsafe(16)
        """Opens the page to people who can't be recognized."""
        self.sessions: list[UserSession] = []
        self._watching: dict[type, Watchers[Any]] = {
            it: Watchers() for it in WATCHABLE_TYPES
        }
        self._saying: dict[str, Signal[EntryId]] = {}
        """By the tokens that are on their way; fires when the disk knows them."""
        self._changing: dict[str, Signal[None]] = {}
        """Private rooms whose members are being changed; fires when they are."""

    def _open_chat(self, stored: StoredState) -> None:
        super()._open_chat(stored)
        folder = self.settings.data
        self.accounts = Accounts(folder)
        self.muted = MutedConversations(folder)
        self.read_marks = ReadMarks(self._reactor, folder, stored.last_n)
        self._closers.append(self.read_marks.flush)
        chosen = read_json(folder / "nick.json", dict) or {}
        if chosen.get("in_place_of") == self.nick:  # who changes the setting means it
            self.nick = str(chosen.get("nick", self.nick))
        self.driver.feed(events.OwnerRenamed(self.nick))
        chat = self.peer.chat  # it answers these questions itself, and changes nothing
        self.users = chat.presence.users
        self.display_nick = chat.presence.display_nick
        self.exact_conversation = chat.directory.qualified_conversation
        self.rules = chat.moderation.rules
        self.invitations = chat.rules.invitations
        self.may_read = chat.room_actions.may_read
        self.private_room = chat.room_actions.view
        self.room_member = chat.room_actions.find_member

    def watch(self, kind: type[Seen], watcher: Callable[[Seen], None]) -> Unsubscribe:
        """
        Call *watcher* with each ``Line`` as it becomes visible, in order of ``n``; or
        with each ``User``, ``PrivateRoomChanged`` or ``ReceiptChanged``.
        """
        return self._watching[kind].add(watcher)

    def _happened(self, happening: object) -> None:
        if (watchers := self._watching.get(type(happening))) is not None:
            if not isinstance(happening, ChatMessage) or happening.room is not None:
                watchers.notify(happening)
        elif isinstance(happening, events.Kicked):
            for session in self.sessions_of(happening.account):
                session.state = session.state.without_room(happening.room)
            self.publish_sessions(happening.account)  # an older word may be on its way
        else:
            super()._happened(happening)

    def info(self) -> dict[str, Any]:
        """How this node is set up, in the sections of `serf info`; fit for JSON."""
        settings, stats = self.settings, self.peer.membership.stats()
        return {
            "agent": {
                "name": self.name,
                "address": str(self.address),
                "version": __version__,
                "data": str(settings.data),
                "chat": not settings.no_chat,
                "profile": settings.profile,
                "log_level": settings.log_level,
            },
            "event_handlers": list(map(str, settings.event_handlers)),
            "runtime": {
                "os": sys.platform,
                "arch": os.uname().machine,
                "version": f"python{sys.version.split()[0]}",
                "pid": os.getpid(),
            },
            "serf": {"encrypted": self.keyring is not None, **stats},
            "tags": self.tags,
        }

    # --- saying -------------------------------------------------------------

    def say(
        self,
        room: str,
        text: str,
        kind: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> Deferred[EntryId]:
        """
        Say *text*: *kind* ``say``, ``emote``, ``notice`` or, in a room, ``topic`` and
        what changes its rules: ``mode`` (``+mo bert``, as on IRC), ``invite``
        (``bert``), ``kick`` (``bert because``). Fires with the entry's id once it is on
        our own disk; fails with ``RateLimitError`` when *nick* has said more than one may.

        *token*: the same token again gives the first one's id and says nothing.
        *tags*: see ``Line``.
        """
        who = self.nick if nick is None else nick
        return self._say(SayRequest(object(), kind, room, who, text, token, tags=tags))

    @deferred
    async def refer(
        self,
        target: EntryId,
        kind: str,
        text: str,
        nick: str | None,
        token: str | None,
        tags: str = "",
    ) -> EntryId:
        """
        ``edit`` (put *text* in its place), ``redact`` (take it back) or ``react``
        (with the emoji *text*) the line *target*; fires as ``say`` does.

        Only who said a line, from this node and by the same nick, may edit or redact
        it; an operator of the room may redact it, too. Every node goes by the same rule
        when it shows the line (``store.reader``).
        """
        who, chat = self.nick if nick is None else nick, self.peer.chat
        line = await self.message(target)
        account = chat.room_actions.account_of(who)
        # another refusal would tell an outsider its room, and who has said it
        if not (line and line.room and self.may_read(line.room, account)):
            how = "take the id of a line shown here"
            raise RefusedError(f"{target} is not here (yet): {how}")
        if line.redacted:
            if token and (
                id := await self._read(lambda it: it.find_by_token(self.key, token))
            ):
                return id
            raise RefusedError(f"{target} has been taken back")
        if line.kind not in {"react": HISTORY_KINDS, "edit": EDITABLE_KINDS}.get(
            kind, REDACTABLE_KINDS
        ):
            do = "react to" if kind == "react" else kind
            raise RefusedError(f"{target} is a {line.kind}: there is nothing to {do}")
        if kind != "react" and (line.id.author, line.nick) != (self.key, who):
            may_hide = not line.peer and chat.moderation.is_operator(line.room, who)
            if kind != "redact" or not may_hide:
                raise RefusedError(
                    f"{target} was said by {line.nick}: only that user may {kind} it,"
                    " on the node where it was said"
                )
            kind = "hide"
        meant = types.Reference(line.id, line.hlc), line.peer
        asked = SayRequest(object(), kind, line.room, who, text, token, *meant, tags)
        return await self._say(asked)

    def _say(self, asked: SayRequest) -> Deferred[EntryId]:
        if asked.room.startswith("&"):
            # what is typed after a removal waits with it, or the removed would read it
            if change := self._changing.get(casefold_name(asked.room)):
                return change.wait().addCallback(lambda _: self._say(asked))
            if asked.kind in ("invite", "kick", "mode", "leave"):
                return self._change_members(asked)
        return self._say_once(asked)

    def _say_once(self, asked: SayRequest) -> Deferred[EntryId]:
        if (token := asked.token) is None:
            return self.driver.request(asked)
        if (said := self._saying.get(token)) is None:
            said = self._saying[token] = Signal()
            known = self._read(lambda reader: reader.find_by_token(self.key, token))
            done = known.addCallback(lambda id: id or self.driver.request(asked))
            done.addBoth(lambda outcome: self._saying.pop(token).fire(outcome))
        return said.wait()

    @deferred
    async def receipt(self, target: EntryId) -> Receipt:
        """Ask the members who has *target* on disk; fires within two seconds."""
        line = await self.message(target)
        meant = (line.id, line.room) if line else (target, None)
        receipt: Receipt = await self.driver.request(
            events.ReceiptRequest(object(), *meant)
        )
        return receipt

    # --- reading ------------------------------------------------------------

    def message(self, target: EntryId) -> Deferred[ChatMessage | None]:
        """The entry *target*; None: it is not here."""
        return self._read(lambda reader: reader.message(target))

    @deferred
    async def messages(
        self, room: str | None, since: int | None, limit: int
    ) -> list[ChatMessage]:
        """
        Lines in order of arrival: those with ``n > since``, the first *limit* of
        them; without *since* the last *limit*. *room* None: all rooms.
        """
        (name, peer), most = self._place(room), min(limit, MAX_PAGE_SIZE)
        return await self._read(lambda reader: reader.messages(name, since, most, peer))

    def belongs(self, message: ChatMessage, room: str) -> bool:
        """Whether *line* is one of those that ``lines`` brings for *room*."""
        name, peer = self._place(room)
        return name in (None, message.room) and peer in (None, message.peer)

    @deferred
    async def search(
        self, words: str, room: str | None, limit: int
    ) -> list[ChatMessage]:
        """The newest *limit* lines that hold all of *words* now, oldest first."""
        (name, peer), most = self._place(room), min(limit, MAX_PAGE_SIZE)
        return await self._read(lambda reader: search(reader, words, name, most, peer))

    def span(
        self,
        conversation: str | DirectConversation,
        after: EntryId | int | None,
        before: EntryId | int | None,
        limit: int,
        oldest: bool,
        kinds: Sequence[str],
    ) -> Deferred[list[ChatMessage]]:
        """
        Lines of *kinds* between *after* and *before*, both left out, in the one order,
        oldest first: the first *limit* of them (*oldest*), or the last. A bound is an
        entry, milliseconds since 1970 by the clocks of the authors, or None.
        """
        where = (
            conversation
            if isinstance(conversation, DirectConversation)
            else any_room_name(conversation)
        )
        which = after, before, min(limit, MAX_PAGE_SIZE), oldest, kinds
        return self._read(lambda reader: reader.history(where, *which))

    @deferred
    async def history(
        self,
        room: str,
        before: EntryId | None,
        limit: int,
        all_kinds: bool,
        after: EntryId | None = None,
    ) -> list[ChatMessage]:
        """
        A page in the one order (hlc, author, epoch, seq), oldest first: the last
        *limit* before *before*, the first after *after*, or the newest. Kinds that
        carry text, or all. What the page lacks is fetched from others meanwhile.
        """
        (name, peer), limit = self._place(room), min(limit, MAX_PAGE_SIZE)
        before, kinds = None if after else before, None if all_kinds else HISTORY_KINDS

        def look(reader: Reader) -> tuple[list[ChatMessage], list[Gap]]:
            lines = reader.history(name, after, before, limit, bool(after), kinds, peer)
            return lines, reader.gaps_in(lines, before, limit, holes, after)

        began = changed = self._reactor.seconds()
        lacking: list[Gap] = []
        ends: dict[FeedId, int] = {}
        while True:
            holes = self.peer.replication.gaps()
            lines, found = await self._read(look)
            now = self._reactor.seconds()
            ends = ends or {hole.feed: hole.last for hole in found}
            # where people talk, something newer is always on its way
            found = [hole for hole in found if hole.first <= ends.get(hole.feed, 0)]
            if found != lacking:
                changed, lacking = now, found
            stalled = now - changed >= BACKFILL_STALL_TIMEOUT
            if not lacking or stalled or now - began >= BACKFILL_TIMEOUT:
                return lines
            self.driver.feed(BackfillRequest(tuple(lacking)))
            await deferLater(self._reactor, POLL_INTERVAL)

    def direct_conversations(
        self, nick: str
    ) -> Deferred[list[tuple[DirectConversation, int]]]:
        """The private conversations of our *nick*, with and by their last wall ms."""
        return self._read(lambda reader: reader.direct_conversations(nick))

    @deferred
    async def unread(self, account: str, nick: str) -> list[Unread]:
        """What is new to *account*, by place; but not what was said here as *nick*."""
        marks, own = self.read_marks.of(account), (self.key, nick)
        found = await self._read(
            lambda reader: reader.unread_counts(marks, own, MAX_UNREAD_COUNT)
        )
        return [Unread(room, marks.get(room, 0), new, n) for room, new, n in found]

    def _place(self, room: str | None) -> tuple[RoomName | None, AuthorKey | None]:
        """The room and the other node that lines for *room* have; None: any."""
        if room is None or not room.startswith("@"):
            return (None if room is None else any_room_name(room)), None
        place = self.peer.chat.directory.expand_nick_suffix(
            types.direct_conversation_name(room)
        )
        nick, _, node = place.removeprefix("@").partition("@")
        peer = self.peer.chat.directory.peer_of(place)
        if node and peer is None:
            raise RefusedError(f"no node is known as {node}; see `gossipchat members`")
        return (RoomName("@" + nick) if node or peer is None else None), peer

    # --- rooms --------------------------------------------------------------

    @deferred
    async def rooms(self) -> list[Room]:
        """Those that somebody has spoken in, or is in, by name."""
        private = dict(self.peer.chat.private_rooms.by_name)
        users = dict(self.peer.chat.presence.room_sizes())
        users |= {name: len(room.members.members) for name, room in private.items()}

        def read(reader: Reader) -> dict[RoomName, Room]:
            return {name: Room(name, users[name], "", None) for name in users} | {
                name: Room(name, users.get(name, 0), topic, last_ms)
                for name, topic, last_ms in reader.rooms()
            }

        rooms = await self._read(read)
        for name, room in private.items():
            if room.opened_welcomes:
                rooms[name] = replace(rooms[name], topic=await self.topic(name))
        return [rooms[name] for name in sorted(rooms)]

    @deferred
    async def topic(self, room: str) -> str:
        """Of *room*, be it one that came with an invitation; empty: it has none."""
        told = self.peer.chat.room_actions.welcome_topic(any_room_name(room))
        said = await self.span(room, None, None, 1, False, ["topic"])
        return max([told, *((line.hlc, line.text) for line in said)])[1]

    @deferred
    async def create_private_room(self, name: str, nick: str | None) -> str:
        """
        A new private room of which *nick* is the founder. Fires with what it is called
        here: ``&name``, or ``&name~abcd`` if that is another one.

        ``say`` does the rest: ``join`` and ``leave`` (no text), ``mode``, ``kick``,
        and ``invite`` (``bert``, or with the older keys ``bert history``).
        """
        id = await self.say(types.new_private_room_name(name), "", "found", nick, None)
        return str(self.peer.chat.room_actions.room_created_by(id))

    def private_rooms(self, account: str | None) -> list[str]:
        """The names of those that *account* may read; None: all of this node."""
        names = sorted(self.peer.chat.private_rooms.by_name)
        return [one for one in names if account is None or self.may_read(one, account)]

    @deferred
    async def _change_members(self, asked: SayRequest) -> EntryId:
        self._changing[casefold_name(asked.room)] = Signal()
        try:
            if asked.kind == "invite":
                asked = replace(asked, topic=await self.topic(asked.room))
            elif asked.kind != "mode" or "-" in asked.text:
                nodes = self.peer.chat.room_actions.member_nodes(
                    any_room_name(asked.room)
                )
                await self._catch_up(nodes or frozenset())
            return await self._say_once(asked)
        finally:
            self._changing.pop(casefold_name(asked.room)).fire(None)

    async def _catch_up(self, authors: frozenset[AuthorKey]) -> None:
        """
        Until all is here that neighbours have of *authors* now: what a removal does not
        name counts no more.
        """
        replication = self.peer.replication
        limit = self._reactor.seconds() + CATCH_UP_STALL_TIMEOUT
        while authors - {self.key}:  # just after a start or a cut, nobody has told us
            told = self._up_since + CATCH_UP_STALL_TIMEOUT
            if replication.last_linked is not None:
                told = replication.last_linked + INVENTORY_DELAY
            if self._reactor.seconds() >= min(told, limit):
                break
            await deferLater(self._reactor, POLL_INTERVAL)
        holes = [hole for hole in replication.gaps() if hole.feed.author in authors]
        ends = {hole.feed: hole.last for hole in holes}
        began = changed = now = self._reactor.seconds()
        while holes and now < min(
            began + CATCH_UP_TIMEOUT, changed + CATCH_UP_STALL_TIMEOUT
        ):
            entries = replication.entries
            await deferLater(self._reactor, POLL_INTERVAL)
            now = self._reactor.seconds()
            changed = changed if replication.entries == entries else now
            holes = [h for h in replication.gaps() if h.first <= ends.get(h.feed, 0)]

    # --- who is there -------------------------------------------------------

    def login(
        self, nick: str | None, account: str | None, real: str = "", bot: bool = False
    ) -> UserSession:
        """
        Log a local user in, until the session is ended; others are told. *account*
        None: that nick. *real*: their real name; *bot*: whether it is a program.
        Raises ``UsageError``, or ``Refused`` when another user here has that nick.
        """
        nick = self.nick if nick is None else nick
        if account is None:
            is_own = casefold_name(nick) == casefold_name(self.nick)
            account = self.account if is_own else casefold_name(nick)
        return UserSession(self, Profile(account, nick, real=real, bot=bot))

    def sessions_of(self, account: str) -> list[UserSession]:
        return [one for one in self.sessions if one.account == account]

    def publish_sessions(
        self, account: str, nick: str = "", reason: str | None = None
    ) -> None:
        """Tell chat how the account *who* is logged in by now."""
        its = tuple(one.state for one in self.sessions_of(account))
        self.driver.feed(events.SessionsChanged(account, its, nick, reason))

    def rename(self, nick: str) -> None:
        """
        Call this node's own user *nick*, in all of their sessions, and at the next
        start. Raises as ``login``, or ``StoreError``, and changes nothing then.
        """
        nick = self.peer.chat.presence.validate_session(
            Profile(self.account, nick)
        ).nick
        chosen = {"nick": nick, "in_place_of": self.settings.nick}
        write_json(self.settings.data / "nick.json", chosen)
        self.nick = nick
        self.driver.feed(events.OwnerRenamed(nick))
        if own := self.sessions_of(self.account):
            own[0].rename(nick)


class UserSession:
    """
    One way in which a local user is logged in; others see what all of theirs have.
    What raises ``UsageError`` has changed nothing.
    """

    def __init__(self, node: ChatNode, state: Profile) -> None:
        self._node, self.state = node, node.peer.chat.presence.validate_session(state)
        self.account = state.account
        """Which user of this node it is; never shown."""
        node.sessions.append(self)
        node.publish_sessions(self.account, self.nick)

    @property
    def nick(self) -> str:
        return self.state.nick

    def rename(self, nick: str) -> None:
        """Go by another nick, in all sessions of this account."""
        self._put(replace(self.state, nick=nick))
        for other in self._node.sessions_of(self.account):
            other.state = replace(other.state, nick=self.nick)

    def describe(
        self, real: str | None, bot: bool | None, modes: str | None = None
    ) -> None:
        """Have *real*, *bot* and *modes*, as in ``User``. None: as before."""
        given = {"real": real, "bot": bot, "modes": modes}.items()
        self._put(replace(self.state, **{k: v for k, v in given if v is not None}))

    def join(self, room: str, key: str | None = None) -> None:
        """Be in *room*, which may need a *key*. Raises NotAdmittedError as its rules say."""
        if any_room_name(room) not in self.state.rooms:
            self._node.peer.chat.moderation.check_join(self.state, room, key)
        if not room.startswith("&"):  # presence never names a private room
            self._put(replace(self.state, rooms=(*self.state.rooms, RoomName(room))))

    def part(self, room: str, reason: str | None = None) -> None:
        """Be there no more; others are told the *reason*."""
        self._put(self.state.without_room(any_room_name(room)), reason)

    def away(self, reason: str | None) -> None:
        """Be away (others see it when all sessions of the user are), or back again."""
        self._put(replace(self.state, away=reason))

    def end(self, reason: str | None = None) -> None:
        """Log out; others are told the *reason*. A second call does nothing."""
        if self in self._node.sessions:
            self._node.sessions.remove(self)
            self._node.publish_sessions(self.account, reason=reason)

    def _put(self, state: Profile, reason: str | None = None) -> None:
        if self in self._node.sessions:
            self.state = self._node.peer.chat.presence.validate_session(state)
            self._node.publish_sessions(self.account, self.nick, reason)
