"""The node that frontends use: a running member with rooms, messages and users."""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable, Sequence
from functools import partial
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
from gossipchat.chat.rules import RoomRules
from gossipchat.chat.users import UserId
from gossipchat.effects import BackfillRequest, Gap
from gossipchat.errors import RefusedError
from gossipchat.node.async_utils import Signal, Unsubscribe, Watchers, deferred
from gossipchat.node.data_dir import read_json, write_json
from gossipchat.node.invites import InviteManager
from gossipchat.node.log_events import LogOutput
from gossipchat.node.member import RunningMember
from gossipchat.node.settings import NodeSettings
from gossipchat.node.user_files import Accounts, MutedConversations, ReadMarks
from gossipchat.store.reader import DirectConversation, Reader
from gossipchat.store.search import search
from gossipchat.store.startup import StoredState
from gossipchat.types import AuthorKey, EntryId, FeedId, RoomName, any_room_name

T = TypeVar("T")

WATCHABLE_TYPES = (
    ChatMessage,
    events.User,
    events.PrivateRoomChanged,
    events.ReceiptChanged,
)

MAX_PAGE_SIZE = 10_000
"""Maximum number of messages that one request returns."""

MAX_UNREAD_COUNT = 100
"""Number of unread messages in a conversation at which counting stops."""

BACKFILL_TIMEOUT = 2.0
"""Maximum seconds that ``history`` waits for messages that are missing from a page."""

BACKFILL_STALL_TIMEOUT = 0.7
"""Seconds without progress after which ``history`` returns an incomplete page."""

CATCH_UP_TIMEOUT = 30.0
"""Maximum seconds that a removal from a private room waits for the members' entries.
Without a limit, a member could postpone its removal by announcing entries and then
withholding them."""

CATCH_UP_STALL_TIMEOUT = 6.0
"""Seconds without progress after which a removal stops waiting for entries."""

POLL_INTERVAL = 0.05
"""Seconds between progress checks while waiting for missing entries."""

INVENTORY_DELAY = 2.0
"""Seconds that a new neighbor is given to send its inventory."""

NICK_FILE = "nick.json"
"""The file in the data directory that stores a nick chosen at run time."""


class Room(Struct, frozen=True):
    """A summary of a room that has messages or users."""

    name: str
    users: int
    """The number of reachable users in the room, or of members in a private room."""
    topic: str
    last_ms: int | None
    """The time of the last message in Unix milliseconds, or None if there is none."""


class Unread(Struct, frozen=True):
    """A user's unread messages in one room or direct conversation."""

    room: str
    mark: int
    """The arrival number of the last message read, or 0 if none has been read."""
    count: int
    """The number of later messages from other users, up to ``MAX_UNREAD_COUNT``."""
    newest: int
    """The arrival number of the conversation's last message."""


class ChatNode(RunningMember):
    """
    A running cluster member that provides the chat API for frontends.

    If ``has_chat`` is false, only ``info`` and the inherited methods may be called.

    A ``room`` argument can name any conversation. ``#NAME`` is a public room and
    ``&NAME`` is a private room. ``@NICK``, ``@NODE`` and ``@NICK@NODE`` all refer to
    the direct conversation with a user, whose messages have the room ``@nick``. A
    ``nick`` argument of None refers to the node's owner.

    Methods that read messages return those of every local account. A frontend must
    check ``may_read`` before showing them.

    Attributes:
        nick: The current nick of the node's owner.
        account: The owner's account name, which does not change with the nick.
        frontends: The address of each frontend by name, or ``none`` if it is off.
        web_token: The secret that admits a browser whose user cannot be identified.
        sessions: The sessions of all users who are logged in on this node.
        invites: Creates and accepts invite codes. The service sets this.
        log: The process's log. The service sets this.
    """

    invites: InviteManager
    log: LogOutput

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        on_event: Callable[[object], None],
        on_crash: Callable[[], None],
    ) -> None:
        super().__init__(settings, reactor, on_event, on_crash)
        self.nick = settings.nick
        self.account = casefold_name(self.nick)
        self.frontends = {"irc": "none", "web": "none"}
        self.web_token = secrets.token_urlsafe(16)
        self.sessions: list[UserSession] = []
        self._watching: dict[type, Watchers[Any]] = {
            event_type: Watchers() for event_type in WATCHABLE_TYPES
        }
        # Messages that are being sent, by idempotency token.
        self._sends_in_progress: dict[str, Signal[EntryId]] = {}
        # Changes to the members of private rooms that are in progress, by room name.
        self._member_changes: dict[str, Signal[None]] = {}

    def watch(self, kind: type[T], watcher: Callable[[T], None]) -> Unsubscribe:
        """
        Call a watcher with every chat event of one type.

        Args:
            kind: One of ``WATCHABLE_TYPES``. A ``ChatMessage`` is reported when it
                becomes visible, in order of arrival number.
            watcher: The function to call.
        """
        return self._watching[kind].add(watcher)

    def info(self) -> dict[str, Any]:
        """Describe the node's configuration in the sections used by ``serf info``."""
        settings = self.settings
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
            "event_handlers": [str(handler) for handler in settings.event_handlers],
            "runtime": {
                "os": sys.platform,
                "arch": os.uname().machine,
                "version": f"python{sys.version.split()[0]}",
                "pid": os.getpid(),
            },
            "serf": {
                "encrypted": self.keyring is not None,
                **self.peer.membership.stats(),
            },
            "tags": self.tags,
        }

    def _open_chat(self, stored: StoredState) -> None:
        super()._open_chat(stored)
        data_dir = self.settings.data
        self.accounts = Accounts(data_dir)
        self.muted = MutedConversations(data_dir)
        self.read_marks = ReadMarks(self._reactor, data_dir, newest=stored.last_n)
        self._closers.append(self.read_marks.flush)
        # A nick chosen at run time applies only until the configured nick changes.
        saved = read_json(data_dir / NICK_FILE, dict) or {}
        if saved.get("in_place_of") == self.nick:
            self.nick = str(saved.get("nick", self.nick))
        self.driver.feed(events.OwnerRenamed(self.nick))

    def _handle_event(self, event: object) -> None:
        watchers = self._watching.get(type(event))
        if watchers is not None:
            is_hidden = isinstance(event, ChatMessage) and event.room is None
            if not is_hidden:
                watchers.notify(event)
        elif isinstance(event, events.Kicked):
            for session in self.sessions_of(event.account):
                session.state = session.state.without_room(event.room)
            # An update that still lists the room may be queued, so send a newer one.
            self.publish_sessions(event.account)
        else:
            super()._handle_event(event)

    # --- Sending ----------------------------------------------------------------------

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
        Send a message.

        Args:
            room: The conversation to send to.
            text: The text. For ``mode`` this is an IRC mode change (``+mo bert``), for
                ``invite`` a nick, and for ``kick`` a nick and an optional reason.
            kind: ``say``, ``emote`` or ``notice``. Rooms also accept ``topic``,
                ``mode``, ``invite`` and ``kick``.
            nick: The sender.
            token: An idempotency token. If it has been used before, nothing is sent and
                the result is the ID of the earlier message.
            tags: See ``ChatMessage.tags``.

        Returns:
            A Deferred that fires with the message's ID once it is on the local disk, or
            fails with ``RateLimitError`` if the user is sending too fast.
        """
        request = SayRequest(
            request_id=object(),
            kind=kind,
            room=room,
            nick=self._nick_or_owner(nick),
            text=text,
            token=token,
            tags=tags,
        )
        return self._send(request)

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
        Edit, redact or react to a message. The result is the same as for ``say``.

        A message can be edited or redacted only with the nick and on the node that sent
        it, except that a room operator can redact any message in the room. Every node
        enforces these rules again when it displays the message (see ``store.reader``).

        Args:
            target: The ID of the message.
            kind: ``edit``, ``redact`` or ``react``.
            text: The new text of an edit, or the emoji of a reaction.
            nick: The user who makes the change.
            token: An idempotency token, as for ``say``.
            tags: See ``ChatMessage.tags``.
        """
        sender = self._nick_or_owner(nick)
        message = await self.message(target)
        account = self.peer.chat.room_actions.account_of(sender)
        # An unreadable message gets the same error as a missing one. A more specific
        # error would reveal its room and sender to a non-member.
        if not (message and message.room and self.may_read(message.room, account)):
            raise RefusedError(
                f"message {target} was not found on this node; it may not have arrived"
                " yet"
            )
        if message.redacted:
            # This may be a retry of the request that redacted the message.
            earlier_id = await self._find_by_token(token) if token else None
            if earlier_id:
                return earlier_id
            raise RefusedError(f"message {target} has been deleted")

        _check_target_kind(target, message, kind)
        is_own_message = message.id.author == self.key and message.nick == sender
        if kind != "react" and not is_own_message:
            is_operator = not message.peer and self.peer.chat.moderation.is_operator(
                message.room, sender
            )
            if kind != "redact" or not is_operator:
                raise RefusedError(
                    f"message {target} was sent by {message.nick}; only that user can"
                    f" {kind} it, on the node that sent it"
                )
            kind = "hide"

        request = SayRequest(
            request_id=object(),
            kind=kind,
            room=message.room,
            nick=sender,
            text=text,
            token=token,
            target=types.Reference(id=message.id, hlc=message.hlc),
            peer=message.peer,
            tags=tags,
        )
        return await self._send(request)

    @deferred
    async def receipt(self, target: EntryId) -> Receipt:
        """Find out which members have stored a message. This takes up to 2 seconds."""
        message = await self.message(target)
        request = events.ReceiptRequest(
            request_id=object(),
            id=message.id if message else target,
            room=message.room if message else None,
        )
        receipt: Receipt = await self.driver.request(request)
        return receipt

    def _nick_or_owner(self, nick: str | None) -> str:
        return self.nick if nick is None else nick

    def _send(self, request: SayRequest) -> Deferred[EntryId]:
        if request.room.startswith("&"):
            # A message that follows a removal must wait for it. Otherwise the removed
            # member could still decrypt the message.
            change = self._member_changes.get(casefold_name(request.room))
            if change is not None:
                return change.wait().addCallback(lambda _: self._send(request))
            if request.kind in ("invite", "kick", "mode", "leave"):
                return self._change_members(request)
        return self._send_once(request)

    def _send_once(self, request: SayRequest) -> Deferred[EntryId]:
        """
        Send a message unless another with its idempotency token is stored or pending.
        """
        token = request.token
        if token is None:
            return self.driver.request(request)
        result = self._sends_in_progress.get(token)
        if result is None:
            result = Signal()
            self._sends_in_progress[token] = result
            sent = self._find_by_token(token).addCallback(
                lambda earlier_id: earlier_id or self.driver.request(request)
            )
            sent.addBoth(
                lambda outcome: self._sends_in_progress.pop(token).fire(outcome)
            )
        return result.wait()

    def _find_by_token(self, token: str) -> Deferred[EntryId | None]:
        return self._read(lambda reader: reader.find_by_token(self.key, token))

    # --- Reading ----------------------------------------------------------------------

    def message(self, target: EntryId) -> Deferred[ChatMessage | None]:
        """Look up a message by ID. The result is None if this node does not have it."""
        return self._read(lambda reader: reader.message(target))

    @deferred
    async def messages(
        self, room: str | None, since: int | None, limit: int
    ) -> list[ChatMessage]:
        """
        Return messages in the order in which they arrived at this node.

        Args:
            room: The conversation, or None for all conversations.
            since: Return the first messages after this arrival number. With None,
                return the most recent messages.
            limit: The maximum number of messages.
        """
        name, peer = self._resolve_conversation(room)
        limit = min(limit, MAX_PAGE_SIZE)
        return await self._read(
            lambda reader: reader.messages(name, since, limit, peer)
        )

    def belongs(self, message: ChatMessage, room: str) -> bool:
        """Return whether a message is part of the given conversation."""
        name, peer = self._resolve_conversation(room)
        return name in (None, message.room) and peer in (None, message.peer)

    @deferred
    async def search(
        self, words: str, room: str | None, limit: int
    ) -> list[ChatMessage]:
        """Return the newest messages that contain all the words, oldest first."""
        name, peer = self._resolve_conversation(room)
        limit = min(limit, MAX_PAGE_SIZE)
        return await self._read(lambda reader: search(reader, words, name, limit, peer))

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
        Return the stored messages between two exclusive bounds, oldest first.

        A bound is a message ID, a time in Unix milliseconds according to the senders'
        clocks, or None for no bound. Unlike ``history``, this never waits for backfill.

        Args:
            conversation: A room name or a direct conversation.
            after: The lower bound.
            before: The upper bound.
            limit: The maximum number of messages.
            oldest: Whether to return the oldest messages in the range or the newest.
            kinds: The kinds of message to include.
        """
        source = (
            conversation
            if isinstance(conversation, DirectConversation)
            else any_room_name(conversation)
        )
        limit = min(limit, MAX_PAGE_SIZE)
        return self._read(
            lambda reader: reader.history(source, after, before, limit, oldest, kinds)
        )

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
        Return a page of history, waiting briefly to backfill any gaps in it.

        Messages are returned oldest first, in the total order that all nodes share: by
        hybrid logical clock, author, epoch and sequence number. If neither bound is
        given, the newest page is returned.

        Args:
            room: The conversation.
            before: Return the messages just before this one.
            limit: The maximum number of messages.
            all_kinds: Whether to include every kind of entry, not just those with text.
            after: Return the messages just after this one. This overrides ``before``.
        """
        name, peer = self._resolve_conversation(room)
        limit = min(limit, MAX_PAGE_SIZE)
        kinds = None if all_kinds else HISTORY_KINDS
        if after:
            before = None

        def read_page(
            known_gaps: Sequence[Gap], reader: Reader
        ) -> tuple[list[ChatMessage], list[Gap]]:
            page = reader.history(name, after, before, limit, bool(after), kinds, peer)
            return page, reader.gaps_in(page, before, limit, known_gaps, after)

        started_at = self._reactor.seconds()
        progress_at = started_at
        previous_gaps: list[Gap] = []
        initial_ends: dict[FeedId, int] = {}
        while True:
            known_gaps = self.peer.replication.gaps()
            page, gaps = await self._read(partial(read_page, known_gaps))
            now = self._reactor.seconds()
            initial_ends = initial_ends or _gap_ends(gaps)
            gaps = _gaps_up_to(gaps, initial_ends)
            if gaps != previous_gaps:
                progress_at = now
                previous_gaps = gaps
            is_stalled = now - progress_at >= BACKFILL_STALL_TIMEOUT
            if not gaps or is_stalled or now - started_at >= BACKFILL_TIMEOUT:
                return page
            self.driver.feed(BackfillRequest(tuple(gaps)))
            await deferLater(self._reactor, POLL_INTERVAL)

    def direct_conversations(
        self, nick: str
    ) -> Deferred[list[tuple[DirectConversation, int]]]:
        """Return a local user's direct conversations and their last message times."""
        return self._read(lambda reader: reader.direct_conversations(nick))

    @deferred
    async def unread(self, account: str, nick: str) -> list[Unread]:
        """
        Count an account's unread messages in each conversation.

        Args:
            account: The account whose read marks apply.
            nick: The user's nick. Messages sent with it from this node are not counted.
        """
        marks = self.read_marks.of(account)
        sender = (self.key, nick)
        counts = await self._read(
            lambda reader: reader.unread_counts(marks, sender, MAX_UNREAD_COUNT)
        )
        return [
            Unread(room=room, mark=marks.get(room, 0), count=count, newest=newest)
            for room, count, newest in counts
        ]

    def _resolve_conversation(
        self, room: str | None
    ) -> tuple[RoomName | None, AuthorKey | None]:
        """
        Convert a conversation name to ``room`` and ``peer`` filters for the store.

        A filter that is None matches every message.
        """
        if room is None:
            return None, None
        if not room.startswith("@"):
            return any_room_name(room), None

        directory = self.peer.chat.directory
        recipient = directory.expand_nick_suffix(types.direct_conversation_name(room))
        nick, _, node = recipient.removeprefix("@").partition("@")
        peer = directory.peer_of(recipient)
        if node and peer is None:
            raise RefusedError(f"no node named {node}; see `gossipchat members`")
        if not node and peer is not None:
            return None, peer  # ``@NODE`` covers every user of that node.
        return RoomName("@" + nick), peer

    # --- Rooms ------------------------------------------------------------------------

    @deferred
    async def rooms(self) -> list[Room]:
        """Return all rooms that have messages or users, sorted by name."""
        private_rooms = dict(self.peer.chat.private_rooms.by_name)
        user_counts = dict(self.peer.chat.presence.room_sizes())
        for name, private_room in private_rooms.items():
            user_counts[name] = len(private_room.members.members)

        def read_rooms(reader: Reader) -> dict[RoomName, Room]:
            rooms = {
                name: Room(name=name, users=count, topic="", last_ms=None)
                for name, count in user_counts.items()
            }
            for name, topic, last_ms in reader.rooms():
                users = user_counts.get(name, 0)
                rooms[name] = Room(name=name, users=users, topic=topic, last_ms=last_ms)
            return rooms

        rooms = await self._read(read_rooms)
        for name, private_room in private_rooms.items():
            if private_room.opened_welcomes:
                rooms[name] = replace(rooms[name], topic=await self.topic(name))
        return [rooms[name] for name in sorted(rooms)]

    @deferred
    async def topic(self, room: str) -> str:
        """
        Return a room's topic, or an empty string if it has none.

        A new member of a private room may be unable to read the message that set the
        topic, so the topic that came with the invitation is also considered.
        """
        candidates = [self.peer.chat.room_actions.welcome_topic(any_room_name(room))]
        latest = await self.span(
            room, after=None, before=None, limit=1, oldest=False, kinds=["topic"]
        )
        candidates += [(message.hlc, message.text) for message in latest]
        _, topic = max(candidates)
        return topic

    def rules(self, room: str) -> RoomRules:
        """Return a room's modes, operators and ban lists."""
        return self.peer.chat.moderation.rules(room)

    def invitations(self, user: UserId) -> list[str]:
        """Return the public rooms to which a user has been invited."""
        return self.peer.chat.rules.invitations(user)

    # --- Private rooms ----------------------------------------------------------------

    @deferred
    async def create_private_room(self, name: str, nick: str | None) -> str:
        """
        Create a private room with the given user as its founder.

        Use ``say`` to manage the room afterward, with the kinds ``join``, ``leave``,
        ``mode``, ``kick`` and ``invite``. The text of an invitation is ``NICK``, or
        ``NICK history`` to share the keys for earlier messages too.

        Returns:
            The room's name on this node: ``&name``, or ``&name~abcd`` if another room
            already has that name.
        """
        room = types.new_private_room_name(name)
        entry_id = await self.say(room, text="", kind="found", nick=nick, token=None)
        return str(self.peer.chat.room_actions.room_created_by(entry_id))

    def private_rooms(self, account: str | None) -> list[str]:
        """
        Return the private rooms that an account can read.

        If ``account`` is None, all private rooms on this node are returned.
        """
        names = sorted(self.peer.chat.private_rooms.by_name)
        return [
            name for name in names if account is None or self.may_read(name, account)
        ]

    def private_room(self, name: str, account: str) -> events.PrivateRoom | None:
        """Return an account's view of a private room, or None if it has none."""
        return self.peer.chat.room_actions.view(name, account)

    def room_member(self, name: str, account: str, who: str) -> events.RoomMember:
        """Find a member of a private room by nick, on behalf of a local account."""
        return self.peer.chat.room_actions.find_member(name, account, who)

    def may_read(self, name: str | None, account: str) -> bool:
        """Return whether an account may read a room. Anyone may read a public room."""
        return self.peer.chat.room_actions.may_read(name, account)

    @deferred
    async def _change_members(self, request: SayRequest) -> EntryId:
        """
        Change a private room's membership, delaying later messages until it is done.
        """
        room_key = casefold_name(request.room)
        self._member_changes[room_key] = Signal()
        try:
            is_removal = request.kind != "mode" or "-" in request.text
            if request.kind == "invite":
                request = replace(request, topic=await self.topic(request.room))
            elif is_removal:
                room = any_room_name(request.room)
                nodes = self.peer.chat.room_actions.member_nodes(room) or frozenset()
                await self._wait_for_inventories(nodes)
                await self._wait_for_entries(nodes)
            return await self._send_once(request)
        finally:
            self._member_changes.pop(room_key).fire(None)

    async def _wait_for_inventories(self, authors: frozenset[AuthorKey]) -> None:
        """
        Give neighbors time to announce their entries after startup or a partition.
        """
        if not authors - {self.key}:
            return
        replication = self.peer.replication
        deadline = self._reactor.seconds() + CATCH_UP_STALL_TIMEOUT
        while True:
            if replication.last_linked is None:
                expected_at = self._opened_at + CATCH_UP_STALL_TIMEOUT
            else:
                expected_at = replication.last_linked + INVENTORY_DELAY
            if self._reactor.seconds() >= min(expected_at, deadline):
                return
            await deferLater(self._reactor, POLL_INTERVAL)

    async def _wait_for_entries(self, authors: frozenset[AuthorKey]) -> None:
        """
        Wait for all entries by these authors that neighbors have announced so far.

        When a member is removed from a private room, the removal lists which of that
        member's entries remain valid. Entries that had not arrived yet would be left
        out, and so become invalid.
        """
        replication = self.peer.replication
        gaps = [gap for gap in replication.gaps() if gap.feed.author in authors]
        initial_ends = _gap_ends(gaps)
        now = self._reactor.seconds()
        deadline = now + CATCH_UP_TIMEOUT
        stall_deadline = now + CATCH_UP_STALL_TIMEOUT
        while gaps and now < min(deadline, stall_deadline):
            entry_count = replication.entries
            await deferLater(self._reactor, POLL_INTERVAL)
            now = self._reactor.seconds()
            if replication.entries != entry_count:
                stall_deadline = now + CATCH_UP_STALL_TIMEOUT
            gaps = _gaps_up_to(replication.gaps(), initial_ends)

    # --- Users ------------------------------------------------------------------------

    def users(self) -> list[events.User]:
        """Return the users who are logged in anywhere in the cluster."""
        return self.peer.chat.presence.users()

    def display_nick(self, author: AuthorKey, nick: str) -> str:
        """Return the nick to display, with a ``~abcd`` suffix if it is ambiguous."""
        return self.peer.chat.presence.display_nick(author, nick)

    def exact_conversation(self, author: AuthorKey, nick: str) -> RoomName | None:
        """Return the unambiguous ``@NICK@NODE`` name of a user, if it is known."""
        return self.peer.chat.directory.qualified_conversation(author, nick)

    def login(
        self, nick: str | None, account: str | None, real: str = "", bot: bool = False
    ) -> UserSession:
        """
        Log in a local user, and announce the user to the cluster.

        Args:
            nick: The user's nick.
            account: The user's account, or None to derive it from the nick.
            real: The user's real name.
            bot: Whether the user is a program.

        Raises:
            UsageError: An argument is invalid.
            RefusedError: Another user on this node has the nick.
        """
        nick = self._nick_or_owner(nick)
        if account is None:
            is_owner = casefold_name(nick) == casefold_name(self.nick)
            account = self.account if is_owner else casefold_name(nick)
        profile = Profile(account=account, nick=nick, real=real, bot=bot)
        return UserSession(self, profile)

    def sessions_of(self, account: str) -> list[UserSession]:
        """Return the open sessions of an account."""
        return [session for session in self.sessions if session.account == account]

    def publish_sessions(
        self, account: str, nick: str = "", reason: str | None = None
    ) -> None:
        """Pass the current sessions of an account to the chat state machine."""
        profiles = tuple(session.state for session in self.sessions_of(account))
        self.driver.feed(
            events.SessionsChanged(
                account=account, sessions=profiles, nick=nick, reason=reason
            )
        )

    def rename(self, nick: str) -> None:
        """
        Change the owner's nick in all of their sessions, and persist it.

        Raises:
            UsageError: The nick is invalid, or another user on this node has it.
            StoreError: The nick could not be saved. It has not been changed.
        """
        profile = Profile(account=self.account, nick=nick)
        nick = self.peer.chat.presence.validate_session(profile).nick
        saved = {"nick": nick, "in_place_of": self.settings.nick}
        write_json(self.settings.data / NICK_FILE, saved)
        self.nick = nick
        self.driver.feed(events.OwnerRenamed(nick))
        sessions = self.sessions_of(self.account)
        if sessions:
            sessions[0].rename(nick)


class UserSession:
    """
    One login of a local user, such as an IRC connection or a browser tab.

    Other users see the combined state of all of an account's sessions. A method that
    raises ``UsageError`` changes nothing.

    Attributes:
        state: The session's nick, rooms and other presence information.
        account: Identifies the user on this node. It is not displayed.
    """

    def __init__(self, node: ChatNode, state: Profile) -> None:
        self._node = node
        self.state = node.peer.chat.presence.validate_session(state)
        self.account = state.account
        node.sessions.append(self)
        node.publish_sessions(self.account, self.nick)

    @property
    def nick(self) -> str:
        """The user's current nick."""
        return self.state.nick

    def rename(self, nick: str) -> None:
        """Change the nick in all sessions of this account."""
        self._update(replace(self.state, nick=nick))
        for session in self._node.sessions_of(self.account):
            session.state = replace(session.state, nick=self.nick)

    def describe(
        self, real: str | None, bot: bool | None, modes: str | None = None
    ) -> None:
        """Set the real name, bot flag and user modes. None leaves a value unchanged."""
        values = {"real": real, "bot": bot, "modes": modes}
        changes = {name: value for name, value in values.items() if value is not None}
        self._update(replace(self.state, **changes))

    def join(self, room: str, key: str | None = None) -> None:
        """
        Join a room, supplying its key if it has one.

        Raises:
            NotAdmittedError: The room's modes do not allow this user to join.
        """
        if any_room_name(room) not in self.state.rooms:
            self._node.peer.chat.moderation.check_join(self.state, room, key)
        # Presence is public, so it never lists private rooms.
        if not room.startswith("&"):
            self._update(replace(self.state, rooms=(*self.state.rooms, RoomName(room))))

    def part(self, room: str, reason: str | None = None) -> None:
        """Leave a room. The reason is shown to other users."""
        self._update(self.state.without_room(any_room_name(room)), reason)

    def away(self, reason: str | None) -> None:
        """
        Mark this session as away, or as back if the reason is None.

        The user appears away only when all of their sessions are.
        """
        self._update(replace(self.state, away=reason))

    def end(self, reason: str | None = None) -> None:
        """Log out, showing the reason to other users. Repeated calls have no effect."""
        if self in self._node.sessions:
            self._node.sessions.remove(self)
            self._node.publish_sessions(self.account, reason=reason)

    def _update(self, state: Profile, reason: str | None = None) -> None:
        if self in self._node.sessions:
            self.state = self._node.peer.chat.presence.validate_session(state)
            self._node.publish_sessions(self.account, self.nick, reason)


def _check_target_kind(target: EntryId, message: ChatMessage, action: str) -> None:
    """Check that an edit, redaction or reaction can apply to this kind of message."""
    allowed_kinds = {"react": HISTORY_KINDS, "edit": EDITABLE_KINDS}
    if message.kind not in allowed_kinds.get(action, REDACTABLE_KINDS):
        verb = "react to" if action == "react" else action
        raise RefusedError(
            f"cannot {verb} {target}: '{message.kind}' messages do not support that"
        )


def _gap_ends(gaps: Sequence[Gap]) -> dict[FeedId, int]:
    """Return the last missing sequence number of each feed."""
    return {gap.feed: gap.last for gap in gaps}


def _gaps_up_to(gaps: Sequence[Gap], ends: dict[FeedId, int]) -> list[Gap]:
    """
    Return only the gaps that already existed when ``ends`` was recorded.

    In a busy cluster some newer entry is always in transit, so waiting for all gaps to
    close could take forever.
    """
    return [gap for gap in gaps if gap.first <= ends.get(gap.feed, 0)]
