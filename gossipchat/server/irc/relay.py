"""Relay messages to one client, and warn it when messages may be missing."""

from collections.abc import Callable
from contextlib import suppress

from gossipchat.api import schema
from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import GossipChatError, RefusedError, UsageError
from gossipchat.base.status import NodeStatus, StatusWarning
from gossipchat.base.system.iso_times import iso_time
from gossipchat.base.warnings import MEMBERS_DEAD
from gossipchat.chat.model.bodies import WRITTEN_KINDS, MessageKind
from gossipchat.chat.model.conversation import DirectConversation
from gossipchat.chat.team.person import PersonKind
from gossipchat.server.irc.api_client import ApiClient
from gossipchat.server.irc.channels import Channels
from gossipchat.server.irc.output import STATUS_NICK, STATUS_SOURCE, Output
from gossipchat.server.irc.people import KnownPeople
from gossipchat.server.irc.positions import Cursor
from gossipchat.server.irc.protocol import SERVER_NAME, Capability, Reply, is_channel
from gossipchat.server.irc.rendering import (
    render_message,
    source_of,
    with_highlight,
    wrap,
)

MAX_ANNOUNCED_NICKS = 256

MAX_SKIPPED = 1024
"""Number of messages from other rooms that are remembered for ``handle_membership``."""

MAX_UNCONFIRMED = 1024
"""Number of relayed messages that are remembered for ``report_input``. Earlier ones
have probably scrolled away, and stay unread."""

MAX_MEMBERSHIP_DELAY_MS = 5 * 60 * 1000
"""How long after a room's messages the entry that adds the person may arrive."""

_AMENDMENT_VERBS = {
    MessageKind.REDACT: "deleted",
    MessageKind.HIDE: "hid",
    MessageKind.UNHIDE: "unhid",
}


class MessageRelay:
    """
    Follow ``tail`` from the client's position, so that replay needs no code of its own.

    Args:
        api: The person's connection to the API.
        output: The lines to the client.
        people: The people that the client knows.
        channels: The client's channels.
        cursor: The client's position.
        wall_ms: Returns the wall-clock time in milliseconds since the Unix epoch.
        web_url: Returns the address of the web UI, if it is on.
    """

    def __init__(
        self,
        *,
        api: ApiClient,
        output: Output,
        people: KnownPeople,
        channels: Channels,
        cursor: Cursor,
        wall_ms: Callable[[], int],
        web_url: Callable[[], str | None],
    ) -> None:
        self._api = api
        self._output = output
        self._people = people
        self._channels = channels
        self._cursor = cursor
        self._wall_ms = wall_ms
        self._connected = iso_time(wall_ms())
        self._skipped = BoundedDict[schema.MessageId, str](MAX_SKIPPED)
        """The rooms of the latest messages that had no channel."""
        self._skipped_counts = BoundedDict[str, int](MAX_SKIPPED)
        """For each room, the number of all such messages, remembered or not."""
        self._unconfirmed = BoundedDict[int, str](MAX_UNCONFIRMED)
        """By arrival number, the conversation of each message that has been relayed
        since the user last wrote there."""
        self._web_url = web_url
        self._announced_nicks = BoundedDict[tuple[str, str], None](MAX_ANNOUNCED_NICKS)

    async def start(self) -> None:
        """Start with what the client has missed, unless it fetches history itself."""
        since = self._cursor.saved
        if since is None or Capability.CHATHISTORY in self._output.capabilities:
            latest = await self._api.fetch(schema.TailRequest(last=1))
            since = latest[-1].n if latest else 0
            self._cursor.advance(since, was_sent=False)
        elif self._cursor.is_lost:
            # What the new database has fetched is history, which no stream delivers.
            self._output.notice(
                "This node's database was repaired or replaced. Messages that you"
                " missed before that are not replayed; read them in the web UI."
            )
            since = 0
            self._cursor.advance(since, was_sent=True)
            self._cursor.request_confirmation()
        await self._api.follow(
            schema.TailRequest(since=since, follow=True), self._relay
        )

    async def handle_membership(self, change: schema.RoomMembership) -> None:
        """
        Handle an item of ``room_members``.

        Membership travels in another feed than messages do. After a partition, the
        entry that adds the person can thus arrive after the messages that followed it.
        """
        joined = self._channels.joined
        was_joined = change.room in joined
        await self._channels.handle_membership(change)
        fetches_history = Capability.CHATHISTORY in self._output.capabilities
        if change.room in joined and not was_joined and not fetches_history:
            await self._send_skipped(change.room)

    async def report_input(self, room: str) -> None:
        """
        Report that the user is writing in a conversation, and so has seen its messages.

        Nothing else tells a gateway that anyone is looking at an IRC client.
        """
        if self._is_bot:
            return
        person = None if is_channel(room) else self._people.find(room.removeprefix("@"))
        conversation = room.lower()
        if person is not None:
            conversation = DirectConversation.between(self._people.own_id, person.id).id
        shown = [n for n, each in self._unconfirmed.items() if each == conversation]
        for n in shown:
            del self._unconfirmed[n]
        seen = tuple(sorted(shown)[-schema.MAX_SEEN :])
        # A failure leaves messages unread, which must not look like a failure to send.
        with suppress(GossipChatError):
            await self._api.request(schema.ReadRequest(room=conversation, seen=seen))

    def is_in_history(self, message: schema.Message) -> bool:
        """Return whether a stored message belongs in a page of history."""
        is_hidden = message.redacted or message.is_sender_muted
        return message.kind in WRITTEN_KINDS and not is_hidden

    def send_stored(self, message: schema.Message, batch: str | None = None) -> None:
        """Send a message of a page of history, optionally as part of a batch."""
        tags = {"batch": batch} if batch else {}
        for reply in self._render_text(message, is_old=True):
            self._output.send(reply._replace(tags={**reply.tags, **tags}))
        self._unconfirmed.put(message.n, message.conversation)

    async def _relay(self, message: schema.Message) -> None:
        if message.is_expiry_notice:
            self._output.notice(message.text)
            self._cursor.advance(message.n, was_sent=True)
            return
        await self._refresh_channel(message)
        replies = [] if self._cursor.was_shown(message.id) else self._render(message)
        if replies:
            self._warn_of_new_holder(message)
            self._output.send(*replies)
            self._unconfirmed.put(message.n, message.conversation)
        elif self._is_elsewhere(message) and self.is_in_history(message):
            room = message.conversation
            self._skipped.put(message.id, room)
            self._skipped_counts.put(room, self._skipped_counts.get(room, 0) + 1)
        self._cursor.advance(message.n, was_sent=bool(replies))

    async def _send_skipped(self, room: str) -> None:
        earliest = iso_time(self._wall_ms() - MAX_MEMBERSHIP_DELAY_MS)
        omitted = self._skipped_counts.pop(room, 0)
        for id in [id for id, its_room in self._skipped.items() if its_room == room]:
            del self._skipped[id]
            await self._output.pace()
            try:
                message = await self._api.request(schema.MessageRequest(target=id))
            except (RefusedError, UsageError):
                omitted -= 1
                continue  # The message has expired or been discarded.
            if message.arrived < earliest:
                continue
            omitted -= 1
            if not self._cursor.was_shown(id):
                self._warn_of_new_holder(message)
                self.send_stored(message)
        if omitted:
            self._output.notice(
                f"{room} has earlier messages that are not shown here. The web UI and"
                " `gossipchat history` have them.",
                room,
            )

    async def _refresh_channel(self, message: schema.Message) -> None:
        room = message.conversation
        channels = self._channels
        if message.kind is MessageKind.TOPIC and room in channels.joined:
            # A topic that arrives late need not be the one that counts.
            topic = (await self._api.request(schema.RoomRequest(room=room))).topic
            is_current = topic == message.text
            sender = source_of(message.sender, message.nick)
            channels.show_topic(room, topic, sender if is_current else SERVER_NAME)
        elif self._archives_own_room(message) or self._may_open_channel(message):
            await channels.refresh(room)

    def _archives_own_room(self, message: schema.Message) -> bool:
        """Return whether a message archives or reopens a room that the person is in."""
        room = message.conversation
        is_member = room in self._channels.joined or room in self._channels.archived
        return message.kind is MessageKind.ARCHIVE and is_member

    def _may_open_channel(self, message: schema.Message) -> bool:
        is_private = message.conversation.startswith("&")
        return (is_private or message.is_own) and self._is_elsewhere(message)

    def _is_elsewhere(self, message: schema.Message) -> bool:
        """Return whether a message is in a channel that the client is not in."""
        room = message.conversation
        return is_channel(room) and room not in self._channels.joined

    def _render(self, message: schema.Message) -> list[Reply]:
        has_text = message.kind in (*WRITTEN_KINDS, MessageKind.EDIT)
        if self._is_elsewhere(message):
            if message.kind is MessageKind.ADD and message.is_mention:
                # The change of membership, which opens the channel, may follow.
                text = f"{message.nick} added you to {message.room}"
                notice = self._output.empty_notice(None)._replace(source=STATUS_SOURCE)
                return wrap(notice, with_highlight(text, self._highlight(message)))
            return self._render_elsewhere(message) if has_text else []
        if has_text:
            return self._render_text(message, is_old=message.arrived < self._connected)
        text = _describe_event(message)
        if not text or message.is_sender_muted:
            return []
        text = with_highlight(text, self._highlight(message))
        room = message.conversation
        notice = self._output.empty_notice(room if is_channel(room) else None)
        return wrap(notice._replace(tags={"time": message.time}), text)

    def _render_text(self, message: schema.Message, *, is_old: bool) -> list[Reply]:
        if message.redacted or message.is_sender_muted:
            return []
        if is_channel(message.conversation):
            target: str = message.conversation
        elif message.is_own:
            target = message.room.removeprefix("@")
        else:
            target = self._output.nick
        needs_time = is_old and Capability.SERVER_TIME not in self._output.capabilities
        note = _readable_time(message.time) if needs_time else ""
        return render_message(
            message,
            target,
            web_url=self._web_url(),
            note=note,
            highlight=self._highlight(message),
        )

    def _render_elsewhere(self, message: schema.Message) -> list[Reply]:
        """Render a message without a channel as a notice, if it concerns the person."""
        # A room can be archived before its last messages have reached the client.
        was_missed = message.conversation in self._channels.archived
        is_hidden = message.redacted or message.is_sender_muted
        if is_hidden or not (message.is_mention or was_missed):
            return []
        note = f"in {message.room}"
        replies = render_message(
            message,
            self._output.nick,
            web_url=self._web_url(),
            note=note,
            highlight=self._highlight(message),
        )
        return [reply._replace(command="NOTICE", is_action=False) for reply in replies]

    @property
    def _is_bot(self) -> bool:
        own = self._people.get(self._people.own_id)
        return own is not None and own.kind is PersonKind.BOT

    def _highlight(self, message: schema.Message) -> str:
        """Return the client's nick if a message has to be labeled as a mention."""
        # Every client draws attention to a PRIVMSG to its user.
        is_private = (
            not is_channel(message.conversation)
            and message.kind is not MessageKind.NOTICE
        )
        # A bot would no longer find its commands at the start of the text.
        needs_label = message.is_mention and not self._is_bot and not is_private
        return self._output.nick if needs_label else ""

    def _warn_of_new_holder(self, message: schema.Message) -> None:
        room = message.conversation
        key = (source_of(message.sender, message.nick), room)
        if message.is_new_holder and key not in self._announced_nicks:
            self._announced_nicks.put(key, None)
            self._output.notice(
                f"The nick {message.nick} used to be someone else's, or an admin has"
                " issued a sign-in link for it. Before you write to them in private,"
                f" confirm with /msg {STATUS_NICK} verify {message.nick} accept",
                room if room in self._channels.joined else None,
            )


class HealthNotices:
    """Tell a client of warnings, including those that it connects during."""

    def __init__(
        self, output: Output, channels: Channels, resumes_at: int | None
    ) -> None:
        self._output = output
        self._channels = channels
        self._status: NodeStatus | None = None
        self._rooms: set[str] = set()
        """The channels that have been told of the current warnings."""
        self._resumes_at = resumes_at or 0
        self._announced: set[int] = set()
        self._revisions: dict[str, int] = {}

    async def handle_status(self, status: NodeStatus) -> None:
        """Handle an item of ``watch_status``."""
        self._status = status
        self._warn_in_channels()

    async def handle_notice(self, notice: schema.WarningNotice) -> None:
        """Handle an item of ``watch_notices``."""
        self._output.notice(notice.text)
        # Few people watch server notices, so a channel's silence is explained there.
        for room in sorted(self._rooms):
            if room in self._channels.joined and _silences(notice.warning, room):
                self._output.notice(notice.text, room)

    def _warn_in_channels(self) -> None:
        """Give each channel that the user has just joined its current warnings."""
        joined = self._channels.joined.keys()
        if self._status is None or joined == self._rooms:
            return
        is_alone = self._status.members.get("alive", 0) <= 1
        for room in sorted(joined - self._rooms):
            for warning in self._status.warnings:
                is_last = is_alone and warning.code == MEMBERS_DEAD.code
                if is_last or _silences(warning, room):
                    self._output.notice(warning.line, room)
        self._rooms = set(joined)

    async def handle_conversation(self, conversation: schema.ConversationInfo) -> None:
        """Say that messages have been discarded, since IRC cannot take them back."""
        self._warn_in_channels()  # The user may have joined one.
        revision = conversation.revision
        previous = self._revisions.pop(conversation.id, revision)
        if conversation.is_listed and conversation.is_joined:
            self._revisions[conversation.id] = revision
        if revision > previous:
            self._output.notice(
                f"Some messages in {conversation.name} came from a device that has been"
                " removed from the team, and are no longer valid. The web UI and"
                " `gossipchat history` show the valid ones."
            )

    async def handle_partition(self, partition: schema.PartitionInfo) -> None:
        """
        Say once where the messages from the other side of a partition are.

        A client that sorts by time, or fetches only the history after its last message,
        would otherwise give no sign of them.
        """
        # A client that had already got to the messages has had the notice too.
        is_new = partition.first_n > self._resumes_at
        if not partition.is_listed:
            self._announced.discard(partition.id)
        elif is_new and partition.has_unread and partition.id not in self._announced:
            self._announced.add(partition.id)
            since = _readable_time(partition.since)
            until = _readable_time(partition.until)
            for each in partition.conversations:
                self._output.notice(
                    f"{partition.text} Their messages from {since} to {until} have now"
                    f" arrived in {each.name}.",
                    each.id if each.id in self._channels.joined else None,
                )


def _silences(warning: StatusWarning, room: str) -> bool:
    """Return whether a warning means that a channel may be missing messages."""
    if warning.is_quiet:
        return False
    return room in warning.rooms or (warning.is_outage and not warning.is_room_only)


def _describe_event(message: schema.Message) -> str:
    """Describe a message without text, or return an empty string to leave it out."""
    if message.kind is MessageKind.TOPIC:
        return ""
    if message.kind is MessageKind.VOID:
        return f"A message from {message.nick} is no longer valid"
    verb = _AMENDMENT_VERBS.get(message.kind)
    affected = message.updated
    # Withdrawing a reaction is a deletion too, but its target is the reaction.
    if verb is None or affected is None or affected.id != message.target:
        return message.summary
    sent = _readable_time(affected.time)
    return f"{message.nick} {verb} the message that {affected.nick} sent at {sent}"


def _readable_time(time: schema.IsoTime) -> str:
    date, _, clock = time.partition("T")
    return f"{date} {clock[:5]} UTC"
