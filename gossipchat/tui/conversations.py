"""
The full-screen mode's model of the open conversations.

For each conversation, the model holds a window of its timeline, in the order that all
nodes agree on. It also tracks unread counts and the delivery status of the user's
messages. It knows nothing about the screen; see ``render`` for that.

Messages have two orders. The timeline uses the cluster-wide ``SortKey``. Read marks and
unread counts use the *arrival number*, which the local node assigns to each message as
it receives it (the ``n`` field in the API).
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import NamedTuple

from msgspec import Struct, field

from gossipchat.client.connection import JsonObject
from gossipchat.tui.drafts import Drafts
from gossipchat.tui.notices import JOINED, PresenceNotice, notice, pluralize
from gossipchat.tui.requests import PendingRequest, PendingRequests
from gossipchat.tui.views import (
    REACTABLE_KINDS,
    TEXT_KINDS,
    Sender,
    UsersView,
    as_sender,
    conversation_of,
    conversation_with,
    format_delivery_count,
    sender_of,
)
from gossipchat.types import BoundedDict

PAGE_SIZE = 100
"""Number of messages that are loaded at a time, on opening and when scrolling."""

MAX_TIMELINE_ITEMS = 600
"""Number of items per conversation above which off-screen items are evicted."""

SHORTCUT_COUNT = 10
"""Number of conversations that have a keyboard shortcut, Alt-1 to Alt-0."""

MAX_OPEN_CONVERSATIONS = 200
"""Number of open conversations at which no more are opened automatically."""

MAX_FORMER_NAMES = 8
"""Maximum number of former names per direct conversation. This is the API's limit on
``extra_rooms`` in a ``history`` request."""

MAX_UNDELIVERED = 1000
"""Maximum number of the user's messages whose delivery status is tracked."""

JOIN_NOTICE_WINDOW = timedelta(seconds=5)
"""A notice that a user joined is placed above any messages that they sent this close to
the time of joining."""

AMENDMENT_KINDS = ("edit", "redact", "react", "hide")
"""The kinds of message that modify another message instead of being displayed."""

SENDING = "…"
DELIVERED_TO_EVERYONE = "✓"
NOT_DELIVERED = "Not delivered yet"

LATE_NOTICE_PATTERN = re.compile(r"-- (\d+) delayed messages? inserted above")

Row = list[tuple[str, str]]
"""One row of the screen, as a list of ``(style, text)`` spans."""


class SortKey(NamedTuple):
    """
    The position of an item in a timeline.

    All nodes sort messages by the first four fields. A notice copies them from the item
    before it and increments ``notice_number``, which is zero for a message.
    """

    hybrid_time: int
    author: str = ""
    epoch: int = 0
    seq: int = 0
    notice_number: int = 0


TIMELINE_START = SortKey(hybrid_time=0)
"""A key that sorts before every message."""

PENDING_TIME = 1 << 64
"""The hybrid time of a message that is still being sent, so that it sorts last."""


class RenderedItem(NamedTuple):
    """The cached rows of an item, which are valid for one screen width and date."""

    columns: int
    today: str
    day: str
    """The date of the message. This is empty for today's messages and for notices."""
    rows: list[Row]


class TimelineItem(Struct, eq=False, kw_only=True):
    """A message or a notice in a conversation's timeline."""

    key: SortKey
    message: JsonObject = field(default_factory=dict)
    """The API's message object, which is empty if the item is a notice."""
    notice: str = ""
    is_error: bool = False
    delivery_status: str = ""
    """The label after one of the user's messages, such as ``…``, ``7/9`` or ``✓``."""
    rendered: RenderedItem | None = None


class OpenConversation(Struct, eq=False, kw_only=True):
    """An open room, such as ``#lobby``, or direct conversation, such as ``@bert``."""

    name: str
    number: int
    """The number in the status bar, which is fixed while the conversation is open."""
    items: list[TimelineItem] = field(default_factory=list)
    topic: str = ""
    member_count: int = 0
    """The number of members of a private room, or zero for any other conversation."""
    peer: str | None = None
    """The key of the other user's node, if this is a direct conversation."""
    former_names: tuple[str, ...] = ()
    """The names that a direct conversation had before the other user changed nicks. The
    node stores each message under the name that applied when it was sent."""

    unread_count: int = 0
    mention_count: int = 0
    """The number of unread messages that are direct messages or mention the user."""
    counted_through: int = 0
    """The highest arrival number that the node's last unread count covered."""
    locally_counted: deque[int] = field(default_factory=lambda: deque(maxlen=PAGE_SIZE))
    """The arrival numbers of recent unread messages. A count from the node can be stale
    by the time it arrives, so the later messages are added to it."""
    latest_number: int = 0
    """The highest arrival number seen in this conversation."""
    read_mark: int = 0
    """The arrival number of the last message that the user has read in any client."""
    divider_after: int | None = None
    """The arrival number after which the "New messages" divider appears, if any."""

    is_loaded: bool = False
    has_older: bool = True
    """Whether the node may have messages before the first item."""
    has_newer: bool = False
    """Whether the node may have messages after the last item."""
    page_request: PendingRequest | None = None
    scroll_anchor: tuple[SortKey, int] | None = None
    """The last visible row, as an item's key and a row index within that item. This is
    None while the view follows the latest message."""
    highlighted: SortKey | None = None
    """A search result that stays highlighted and centered until the user scrolls."""

    @property
    def is_direct(self) -> bool:
        """Whether this is a direct conversation."""
        return self.name.startswith("@")

    def messages_newest_first(self) -> Iterator[JsonObject]:
        """Iterate over the loaded messages in reverse order, skipping notices."""
        return (item.message for item in reversed(self.items) if item.message)

    def find(self, key: SortKey) -> TimelineItem | None:
        """Return the item with the given key, if it is loaded."""
        index = bisect_left(self.items, key, key=_item_key)
        if index < len(self.items) and self.items[index].key == key:
            return self.items[index]
        return None

    def insert(self, item: TimelineItem) -> None:
        """Insert an item in sorted order, replacing any item with the same key."""
        index = bisect_left(self.items, item.key, key=_item_key)
        if self.find(item.key) is None:
            self.items.insert(index, item)
        else:
            self.items[index] = item

    def remove(self, item: TimelineItem) -> None:
        """Remove an item if it is still in the timeline."""
        if self.find(item.key) is item:
            self.items.remove(item)

    def add_notice(self, text: str, *, is_error: bool = False) -> None:
        """Append a notice, keeping it above any messages that are still being sent."""
        index = bisect_left(self.items, SortKey(PENDING_TIME), key=_item_key)
        while index and _belongs_before(text, self.items[index - 1].message):
            index -= 1
        previous = self.items[index - 1] if index else TimelineItem(key=TIMELINE_START)

        if isinstance(text, PresenceNotice):
            merged = text.merged_with(previous.notice)
            if merged is not None:
                previous.notice = merged
                previous.rendered = None
                return
        key = previous.key._replace(notice_number=previous.key.notice_number + 1)
        self.insert(TimelineItem(key=key, notice=text, is_error=is_error))
        _trim(self, keep_newest=self.scroll_anchor is None)


class ConversationList:
    """
    The open conversations, one of which is the current conversation.

    Args:
        requests: Used to load messages and topics, and to update read marks.
        users: Identifies the local user, whose own messages never count as unread.
        drafts: Updated when a conversation is renamed.

    Attributes:
        by_name: The open conversations, in order of their numbers.
        current: The conversation that is on the screen.
        has_focus: Whether the terminal window has focus. This stays true on terminals
            that do not report focus changes.
        alerts: Mentions and direct messages that the user has yet to be notified of.
        last_sent: The user's most recent message.
    """

    def __init__(
        self, requests: PendingRequests, users: UsersView, drafts: Drafts
    ) -> None:
        self._drafts = drafts
        self._requests = requests
        self._users = users
        self.by_name: dict[str, OpenConversation] = {}
        self.current = OpenConversation(name="", number=0)
        self.has_focus = True
        self.alerts: list[JsonObject] = []
        self.last_sent: TimelineItem | None = None

        self._topic_refreshes = 0
        """The number of refreshes wanted since the pending topic request was sent."""
        self._member_counts: dict[str, int] = {}
        self._closed_by_user: set[str] = set()
        self._return_to: str | None = None
        """The conversation to return to after the user has visited the unread ones."""
        self._undelivered: BoundedDict[tuple[int, int], TimelineItem] = BoundedDict(
            MAX_UNDELIVERED
        )
        """The user's messages that some members lack, by epoch and sequence number."""
        self._earlier_mentions: dict[str, list[int]] = {}
        """For each room, the arrival numbers of the mentions from before startup."""
        self._placeholder_count = 0

    @property
    def current_name(self) -> str:
        """The name of the current conversation."""
        return self.current.name

    # --- Opening, closing and switching -----------------------------------------------

    def open(self, name: str) -> None:
        """Switch to a conversation, opening it if necessary."""
        self.reset_divider()
        self.current = self.by_name.get(name) or self._add(name)
        if not self.current.is_loaded:
            self._load_latest(self.current)
        self.mark_read_if_visible()

    def close(self, name: str) -> None:
        """Close a conversation. If it was current, switch to the first open one."""
        conversation = self.by_name.pop(name, None)
        if conversation is None:
            return
        self._requests.discard(conversation.page_request)
        self._closed_by_user.add(name)
        if conversation is self.current:
            self.current = OpenConversation(name="", number=0)
            self.open(next(iter(self.by_name), name))

    def find_by_number(self, number: int) -> OpenConversation | None:
        """Return the conversation that has the given number in the status bar."""
        for conversation in self.by_name.values():
            if conversation.number == number:
                return conversation
        return None

    def next_unread(self) -> str | None:
        """
        Choose the next conversation with unread messages.

        Direct conversations come first, followed by rooms that mention the user. Once
        everything has been read, this returns to the conversation where the user
        started.

        Returns:
            The name of the conversation, or None if there is none to switch to.
        """
        unread = [c for c in self.by_name.values() if c.unread_count]
        if unread:
            if self._return_to is None:
                self._return_to = self.current_name
            return max(unread, key=_unread_priority).name
        name = self._return_to
        self._return_to = None
        return name if name in self.by_name and name != self.current_name else None

    def adjacent(self, step: int) -> str:
        """
        Return the name of the next or previous conversation, wrapping around.

        Args:
            step: 1 for the next conversation, or -1 for the previous one.
        """
        names = list(self.by_name)
        return names[(names.index(self.current_name) + step) % len(names)]

    def _add(self, name: str) -> OpenConversation:
        """Add a conversation with the lowest unused number."""
        self._closed_by_user.discard(name)
        number = 1
        used_numbers = {conversation.number for conversation in self.by_name.values()}
        while number in used_numbers:
            number += 1
        added = OpenConversation(
            name=name, number=number, member_count=self._member_counts.get(name, 0)
        )
        ordered = sorted([*self.by_name.values(), added], key=lambda c: c.number)
        self.by_name = {conversation.name: conversation for conversation in ordered}
        return added

    def _has_shortcut_for(self, name: str) -> bool:
        """
        Return whether a room can be opened automatically.

        This requires an unused Alt-number shortcut. A room that the user has closed
        does not qualify.
        """
        return len(self.by_name) < SHORTCUT_COUNT and name not in self._closed_by_user

    # --- Changes to rooms and users ---------------------------------------------------

    def handle_private_room_update(self, room: JsonObject) -> None:
        """
        Update a private room's member count.

        The room is also opened if an Alt-number shortcut is available for it.
        """
        name = room["room"]
        member_count = len(room["members"])
        self._member_counts[name] = member_count
        if name in self.by_name:
            self.by_name[name].member_count = member_count
        elif member_count and self._has_shortcut_for(name):
            self._add(name)
        if room["state"] == "invited":
            self._refresh_topics()

    def handle_user_update(self, previous: JsonObject | None, user: JsonObject) -> None:
        """Rename a direct conversation if the other user has changed their nick."""
        name = conversation_with(user)
        self._release_former_name(name)
        if previous is None:
            return
        conversation = self.by_name.get(conversation_with(previous))
        if conversation is None or conversation.peer != user["id"]:
            return
        if conversation.name != name:
            self._rename(conversation, name)

    def _release_former_name(self, name: str) -> None:
        """Detach a reused nick from the conversation with its previous owner."""
        names = (_read_mark_name(name), name)
        holder = self._find_renamed(names[0]) or self._find_renamed(names[1])
        if holder is not None:
            holder.former_names = tuple(
                former for former in holder.former_names if former not in names
            )

    def _rename(self, conversation: OpenConversation, name: str) -> None:
        self._drafts.rename(conversation.name, name, self.current_name)

        # A message under the new nick can arrive before the nick change does, in which
        # case it has already opened a second conversation. Merge the two.
        duplicate = self.by_name.pop(name, None)
        if duplicate is not None:
            self._requests.discard(duplicate.page_request)
            conversation.unread_count += duplicate.unread_count
            conversation.mention_count += duplicate.mention_count
            conversation.latest_number = max(
                conversation.latest_number, duplicate.latest_number
            )
            if duplicate is self.current:
                self.current = conversation

        former_names = (*conversation.former_names, conversation.name)
        conversation.former_names = former_names[-MAX_FORMER_NAMES:]
        conversation.name = name
        self.by_name = {other.name: other for other in self.by_name.values()}
        if conversation.is_loaded or conversation is self.current:
            self._load_latest(conversation)

    def _find_renamed(self, former_name: str) -> OpenConversation | None:
        for conversation in self.by_name.values():
            if former_name in conversation.former_names:
                return conversation
        return None

    def _refresh_topics(self) -> None:
        """
        Request the current topics from the node, with at most one request in flight.

        The topic cannot be taken from the messages. After a partition, the topic change
        that arrives last is not necessarily the one that wins.
        """

        def update_topic(room: JsonObject) -> list[str]:
            if room["room"] in self.by_name:
                self.by_name[room["room"]].topic = room["topic"]
            return []

        def repeat_if_stale(response: JsonObject) -> list[str]:
            is_stale = self._topic_refreshes > 1
            self._topic_refreshes = 0
            if is_stale:
                self._refresh_topics()
            return []

        self._topic_refreshes += 1
        if self._topic_refreshes == 1:
            self._requests.stream(
                "rooms",
                "Could not load the topic",
                on_item=update_topic,
                on_end=repeat_if_stale,
            )

    # --- Unread counts and read marks -------------------------------------------------

    def reset_divider(self) -> None:
        """Move the "New messages" divider to the end if everything has been read."""
        if not self.current.unread_count:
            self.current.divider_after = self.current.latest_number

    def mark_read_if_visible(self) -> None:
        """Mark the current conversation as read if its last message is in view."""
        conversation = self.current
        is_at_end = conversation.scroll_anchor is None and not conversation.has_newer
        if not self.has_focus or not is_at_end:
            return
        conversation.unread_count = 0
        conversation.mention_count = 0
        if conversation.latest_number <= conversation.read_mark:
            return
        conversation.read_mark = conversation.latest_number
        for name in (conversation.name, *conversation.former_names):
            self._requests.call(
                "read",
                "Could not mark messages as read",
                room=_read_mark_name(name),
                n=conversation.read_mark,
            )

    def record_earlier_mention(self, message: JsonObject) -> list[str]:
        """Record a message that arrived before startup, if it mentions the user."""
        if "muted" not in message and self.mentions_user(message):
            self._earlier_mentions.setdefault(message["room"], []).append(message["n"])
        return []

    def handle_read_mark(self, mark: JsonObject) -> list[str]:
        """
        Apply an update to a read mark, which records how far the user has read.

        The node's ``marks`` stream starts with the read mark and unread count of every
        conversation. It then reports each change to a mark, including changes made by
        the user's other clients.
        """
        name = mark["room"]
        conversation = self.by_name.get(name)
        if conversation is None:
            if not self._should_open_for_mark(mark):
                return []
            conversation = self._add(name)

        # The node counts each nick separately, so its count is incomplete for a
        # conversation that has been renamed.
        if "unread" in mark and not conversation.former_names:
            self._apply_unread_count(conversation, mark)
        elif mark["n"] >= conversation.latest_number:
            conversation.unread_count = 0
            conversation.mention_count = 0
        conversation.read_mark = max(conversation.read_mark, mark["n"])
        return []

    def _should_open_for_mark(self, mark: JsonObject) -> bool:
        """
        Return whether a read mark update should open its conversation.

        A conversation is opened if it has unread messages and the user has either
        visited it before or been mentioned in it.
        """
        if self._find_renamed(mark["room"]) or not mark.get("unread"):
            return False
        is_relevant = mark["n"] > 0 or self._count_mentions_after(mark) > 0
        return is_relevant and len(self.by_name) < MAX_OPEN_CONVERSATIONS

    def _count_mentions_after(self, mark: JsonObject) -> int:
        unread_count: int = mark["unread"]
        if mark["room"].startswith("@"):
            return unread_count
        mentions = self._earlier_mentions.get(mark["room"], ())
        return min(unread_count, sum(1 for number in mentions if number > mark["n"]))

    def _apply_unread_count(
        self, conversation: OpenConversation, mark: JsonObject
    ) -> None:
        conversation.counted_through = mark["newest"]
        conversation.latest_number = max(conversation.latest_number, mark["newest"])

        covered = max(conversation.counted_through, conversation.read_mark)
        later_count = sum(number > covered for number in conversation.locally_counted)
        unread_count = mark["unread"] + later_count
        conversation.unread_count = unread_count
        conversation.mention_count = max(
            self._count_mentions_after(mark),
            min(conversation.mention_count, unread_count),
        )
        if unread_count and mark["n"]:
            conversation.divider_after = mark["n"]

    def _count_unread(
        self, conversation: OpenConversation, message: JsonObject
    ) -> None:
        is_in_view = conversation is self.current and self.has_focus
        is_for_user = self._is_addressed_to_user(message)
        if is_for_user and not is_in_view:
            self.alerts.append(message)
        if is_in_view and conversation.scroll_anchor is None:
            return

        if not conversation.unread_count and conversation.divider_after is None:
            conversation.divider_after = message["n"] - 1
        if message["n"] > conversation.counted_through:
            conversation.unread_count += 1
            conversation.locally_counted.append(message["n"])
        conversation.mention_count = min(
            conversation.mention_count + is_for_user, conversation.unread_count
        )

    # --- Incoming messages ------------------------------------------------------------

    def handle_message(self, message: JsonObject) -> list[str]:
        """Add a new message to its conversation, which is opened if appropriate."""
        name = conversation_of(message)
        if not name or _is_from_muted_user(message, name):
            return []
        conversation = self._find_for_message(name, message)
        if message["kind"] == "void":
            if conversation is not None:
                _remove_message(conversation, message)
            return []
        if conversation is None:
            if not self._should_open_for_message(message):
                return []
            conversation = self._add(name)

        conversation.latest_number = max(conversation.latest_number, message["n"])
        conversation.peer = message.get("peer")
        if message["kind"] in AMENDMENT_KINDS:
            self._reload_message(conversation, message.get("target"))
        else:
            self._add_live_message(conversation, message)
        return []

    def is_from_user(self, message: JsonObject) -> bool:
        """Return whether the local user sent a message, even under a former nick."""
        sender = sender_of(message)
        return (
            sender == self._users.local_user or sender in self._users.former_identities
        )

    def mentions_user(self, message: JsonObject) -> bool:
        """Return whether someone else's message contains the local user's nick."""
        local_user = self._users.local_user
        pattern = rf"(?<!\w){re.escape(local_user.nick)}(?!\w)"
        text = message.get("edited") or message["text"]
        contains_nick = re.search(pattern, text, re.IGNORECASE) is not None
        return contains_nick and sender_of(message) != local_user

    def _is_addressed_to_user(self, message: JsonObject) -> bool:
        return message["room"].startswith("@") or self.mentions_user(message)

    def _find_for_message(
        self, name: str, message: JsonObject
    ) -> OpenConversation | None:
        if name in self.by_name:
            return self.by_name[name]
        # A message that was sent before a nick change can arrive after it.
        renamed = self._find_renamed(name)
        if renamed is not None and renamed.peer == message.get("peer"):
            return renamed
        return None

    def _should_open_for_message(self, message: JsonObject) -> bool:
        """
        Return whether an incoming message should open its conversation.

        Every node receives the messages of every room, so opening all rooms would flood
        the status bar. Mentions and direct messages open a conversation, but other
        messages do so only if an Alt-number shortcut is still available.
        """
        if "muted" in message:
            return False
        if self._is_addressed_to_user(message):
            return len(self.by_name) < MAX_OPEN_CONVERSATIONS
        return self._has_shortcut_for(message["room"])

    def _add_live_message(
        self, conversation: OpenConversation, message: JsonObject
    ) -> None:
        if message["kind"] == "topic":
            self._refresh_topics()
        if conversation.is_loaded and not conversation.has_newer:
            self._insert(conversation, message, is_live=True)
            _trim(conversation, keep_newest=conversation.scroll_anchor is None)
        else:
            # The message itself will be loaded later, as part of a page.
            item = TimelineItem(key=sort_key(message), message=message)
            self._replace_placeholder(item, is_live=True)

        can_be_unread = message["kind"] in TEXT_KINDS and "muted" not in message
        if can_be_unread and sender_of(message) != self._users.local_user:
            self._count_unread(conversation, message)

    def _insert(
        self, conversation: OpenConversation, message: JsonObject, *, is_live: bool
    ) -> None:
        key = sort_key(message)
        existing = conversation.find(key)
        item = TimelineItem(key=key, message=message)
        if existing is not None:
            item.delivery_status = existing.delivery_status
        self._replace_placeholder(item, is_live=is_live)

        is_above_end = bool(conversation.items) and conversation.items[-1].key > key
        conversation.insert(item)
        if is_live and existing is None and message["late"] and is_above_end:
            _announce_late_message(conversation)

    def _reload_message(
        self, conversation: OpenConversation, message_id: str | None
    ) -> None:
        """Fetch a loaded message again after an edit, deletion or reaction."""
        # The API cannot fetch a message by ID, so request one message before the next.
        next_id = None
        for message in conversation.messages_newest_first():
            if message["id"] == message_id:
                self._fetch(conversation, 1, lambda count: None, before=next_id)
                return
            next_id = message["id"] or next_id

    # --- Outgoing messages ------------------------------------------------------------

    def resolve_send_target(self) -> str:
        """
        Return the name of the conversation to send to, normally the current one.

        The name ``@bob`` is ambiguous if several users have that nick. If all messages
        in the conversation were exchanged with just one of those users, this method
        switches to that user's conversation, ``@bob@node``.
        """
        conversation = self.current
        names = {
            conversation_of(message)
            for message in conversation.messages_newest_first()
            if message["id"]
        }
        if len(names) == 1:
            (exact_name,) = names
            if exact_name.startswith(f"{conversation.name}@"):
                self._drafts.rename(conversation.name, exact_name, self.current_name)
                self.open(exact_name)
                self.close(conversation.name)
        return self.current_name

    def add_placeholder(
        self, name: str, kind: str, text: str, time: str
    ) -> TimelineItem:
        """
        Display an outgoing message before the node has accepted it.

        The placeholder has an empty ID. It is replaced when the real message arrives.
        """
        self._placeholder_count += 1
        message = {
            "id": "",
            "n": 0,
            "room": name,
            "nick": self._users.local_user.nick,
            "kind": kind,
            "text": text,
            "time": time,
            "late": False,
        }
        placeholder = TimelineItem(
            key=SortKey(hybrid_time=PENDING_TIME, seq=self._placeholder_count),
            message=message,
            delivery_status=SENDING,
        )
        if name in self.by_name:
            self.by_name[name].insert(placeholder)
        return placeholder

    def confirm_placeholder(
        self, placeholder: TimelineItem, result: JsonObject
    ) -> None:
        """Record that the node has written an outgoing message to disk."""
        position = (int(result["epoch"]), int(result["seq"]))
        if position in self._undelivered:
            # The real message arrived before the response did.
            self.remove_item(placeholder)
        else:
            placeholder.delivery_status = ""
            placeholder.rendered = None
            self._track_delivery(position, placeholder)

    def remove_item(self, item: TimelineItem) -> None:
        """Remove a message or placeholder, provided that its conversation is open."""
        name = conversation_of(item.message)
        conversation = self.by_name.get(name) or self._find_renamed(name)
        if conversation is not None:
            conversation.remove(item)

    def handle_receipt(self, receipt: JsonObject) -> list[str]:
        """
        Update the delivery status of one of the user's messages.

        Receipts are cumulative, so earlier messages are updated too.
        """
        _, epoch, seq = receipt["id"].split("/")
        status = _delivery_status(receipt)
        for position, item in list(self._undelivered.items()):
            # Each private room has its own recipients, and therefore its own receipts.
            room = item.message["room"]
            private_room = room if room.startswith("&") else None
            is_covered = position[0] == int(epoch) and position[1] <= int(seq)
            if is_covered and receipt.get("room") == private_room:
                item.delivery_status = status
                item.rendered = None
                if status == DELIVERED_TO_EVERYONE:
                    del self._undelivered[position]
        return []

    @property
    def last_undelivered_id(self) -> str | None:
        """The ID of the user's latest message that has not reached every member."""
        for item in reversed(self._undelivered.values()):
            if item.message["id"]:
                return str(item.message["id"])
        return None

    def last_editable_message(self, sender: Sender) -> JsonObject | None:
        """Return a sender's latest undeleted message in the current conversation."""
        for message in self._current_messages(TEXT_KINDS):
            if sender_of(message) == sender and not message.get("redacted"):
                return message
        return None

    def last_message_from(self, nick: str) -> JsonObject | None:
        """
        Return the latest message from a nick, or from anyone if ``nick`` is empty.
        """
        for message in self._current_messages(REACTABLE_KINDS):
            if nick in ("", message["nick"], message.get("display_nick")):
                return message
        return None

    def _current_messages(self, kinds: Sequence[str]) -> Iterator[JsonObject]:
        """
        Yield the current conversation's messages of the given kinds, newest first.
        """
        for message in self.current.messages_newest_first():
            if message["id"] and message["kind"] in kinds:
                yield message

    def _replace_placeholder(self, item: TimelineItem, *, is_live: bool) -> None:
        """If the user sent this message, remove its placeholder and track delivery."""
        position = (item.key.epoch, item.key.seq)
        local_user = self._users.local_user
        tracked = self._undelivered.get(position)
        if tracked is not None and item.message["author"] == local_user.author:
            item.delivery_status = tracked.delivery_status
            self.remove_item(tracked)
            self._track_delivery(position, item)
        elif is_live and sender_of(item.message) == local_user:
            self._track_delivery(position, item)

    def _track_delivery(self, position: tuple[int, int], item: TimelineItem) -> None:
        self.last_sent = item
        if position in self._undelivered:
            self._undelivered[position] = item  # Preserve the order of sending.
        else:
            self._undelivered.put(position, item)

    # --- Loading history --------------------------------------------------------------

    def reload(self) -> None:
        """Reload the current conversation now, and the others when they are opened."""
        for conversation in self.by_name.values():
            conversation.is_loaded = False
        self._load_latest(self.current)

    def load_older(self) -> None:
        """Request the page before the first loaded message, if there is one."""
        conversation = self.current
        if not conversation.has_older or conversation.page_request is not None:
            return
        message_ids = _loaded_message_ids(conversation)
        if message_ids:
            on_loaded = partial(_handle_older_page, conversation)
            conversation.page_request = self._fetch(
                conversation, PAGE_SIZE, on_loaded, before=message_ids[0]
            )

    def load_newer(self) -> None:
        """Request the page after the last loaded message, if there is one."""
        conversation = self.current
        if not conversation.has_newer or conversation.page_request is not None:
            return
        message_ids = _loaded_message_ids(conversation)
        if message_ids:
            on_loaded = partial(_handle_newer_page, conversation)
            conversation.page_request = self._fetch(
                conversation, PAGE_SIZE, on_loaded, after=message_ids[-1]
            )

    def jump_to_message(self, message: JsonObject) -> None:
        """Scroll to a message and highlight it, loading its context if necessary."""
        conversation = self.current
        key = sort_key(message)
        if conversation.find(key) is None:
            self._requests.discard(conversation.page_request)
            conversation.page_request = None
            conversation.items = []
            conversation.has_newer = True
            conversation.has_older = True
            self._insert(conversation, message, is_live=False)
            self.load_newer()
            conversation.page_request = None  # Allow both pages to load concurrently.
            self.load_older()
        conversation.highlighted = key
        conversation.scroll_anchor = (key, 0)

    def jump_to_latest(self) -> None:
        """Scroll to the end of the current conversation."""
        if self.current.has_newer:
            self._load_latest(self.current)
        self.current.scroll_anchor = None
        self.current.highlighted = None
        self.mark_read_if_visible()

    def _load_latest(self, conversation: OpenConversation) -> None:
        """Replace the loaded messages with the latest page."""
        self._requests.discard(conversation.page_request)
        # Keep the placeholders, and any notices that do not follow a message.
        conversation.items = [
            item
            for item in conversation.items
            if item.key.hybrid_time in (PENDING_TIME, TIMELINE_START.hybrid_time)
        ]
        conversation.is_loaded = True
        conversation.has_older = True
        conversation.has_newer = False
        conversation.scroll_anchor = None
        on_loaded = partial(_handle_first_page, conversation)
        conversation.page_request = self._fetch(conversation, PAGE_SIZE, on_loaded)

    def _fetch(
        self,
        conversation: OpenConversation,
        limit: int,
        on_loaded: Callable[[int], None],
        **cursor: str | None,
    ) -> PendingRequest:
        """
        Request messages and insert them into a conversation.

        If a full page contains only messages from muted users, the next page is
        requested automatically.

        Args:
            conversation: The conversation to load.
            limit: The maximum number of messages to request.
            on_loaded: Called at the end with the number of messages in the last page.
            **cursor: A message ID as ``before`` or ``after``. Without one, the latest
                messages are requested.
        """
        message_ids: list[str] = []
        is_all_muted = True

        def on_item(message: JsonObject) -> list[str]:
            nonlocal is_all_muted
            message_ids.append(message["id"])
            if not _is_from_muted_user(message, conversation.name):
                is_all_muted = False
                conversation.latest_number = max(
                    conversation.latest_number, message["n"]
                )
                conversation.peer = conversation.peer or message.get("peer")
                self._insert(conversation, message, is_live=False)
            return []

        def on_end(response: JsonObject) -> list[str]:
            if not is_all_muted or len(message_ids) < PAGE_SIZE:
                on_loaded(len(message_ids))
            elif "after" in cursor:
                conversation.page_request = self._fetch(
                    conversation, limit, on_loaded, after=message_ids[-1]
                )
            else:
                conversation.page_request = self._fetch(
                    conversation, limit, on_loaded, before=message_ids[0]
                )
            return []

        fields: JsonObject = {
            "room": conversation.name,
            "limit": limit,
            "display": True,
        }
        fields.update(cursor)
        if conversation.former_names:
            fields["extra_rooms"] = conversation.former_names
        failure_text = f"Could not load the messages in {conversation.name}"
        return self._requests.stream("history", failure_text, on_item, on_end, **fields)


def sort_key(message: JsonObject) -> SortKey:
    """Return the position of a message in its conversation's timeline."""
    return SortKey(
        hybrid_time=int(message["order"], 16),
        author=message["author"],
        epoch=int(message["epoch"]),
        seq=int(message["seq"]),
    )


def _item_key(item: TimelineItem) -> SortKey:
    return item.key


def _unread_priority(conversation: OpenConversation) -> tuple[bool, bool, int]:
    return conversation.is_direct, conversation.mention_count > 0, -conversation.number


def _read_mark_name(name: str) -> str:
    """
    Return the name under which the node stores a conversation's read mark.

    For example, the mark for ``@bob@desk`` is stored under ``@bob``.
    """
    return "@" + name.split("@")[1] if name.startswith("@") else name


def _is_from_muted_user(message: JsonObject, conversation_name: str) -> bool:
    """Return whether a message is muted because of its sender rather than its room."""
    return bool(message.get("muted", conversation_name) != conversation_name)


def _belongs_before(text: str, message: JsonObject) -> bool:
    """
    Return whether a notice is the join notice for the sender of a recent message.

    Presence travels separately from messages, so a user's first message can arrive
    before the update that says they have joined.
    """
    if not message or not isinstance(text, PresenceNotice):
        return False
    if text.action != JOINED or sender_of(message) != as_sender(text.update):
        return False
    joined_at = datetime.fromisoformat(text.update["time"])
    sent_at = datetime.fromisoformat(message["time"])
    return abs(joined_at - sent_at) < JOIN_NOTICE_WINDOW


def _delivery_status(receipt: JsonObject) -> str:
    if receipt["members"] == 1:
        return NOT_DELIVERED
    if len(receipt["have"]) >= receipt["of"]:
        return DELIVERED_TO_EVERYONE
    return format_delivery_count(receipt)


def _remove_message(conversation: OpenConversation, message: JsonObject) -> None:
    item = conversation.find(sort_key(message))
    if item is not None:
        conversation.remove(item)


def _announce_late_message(conversation: OpenConversation) -> None:
    """Add or update a notice that delayed messages were inserted further up."""
    last_item = conversation.items[-1]
    match = LATE_NOTICE_PATTERN.match(last_item.notice)
    count = int(match[1]) + 1 if match else 1
    text = notice(f"{pluralize(count, 'delayed message')} inserted above")
    if match:
        last_item.notice = text
        last_item.rendered = None
    else:
        conversation.add_notice(text)


def _loaded_message_ids(conversation: OpenConversation) -> list[str]:
    """Return the IDs of the loaded messages, skipping notices and placeholders."""
    return [item.message["id"] for item in conversation.items if item.message.get("id")]


def _handle_first_page(conversation: OpenConversation, count: int) -> None:
    _handle_older_page(conversation, count)
    # Notices that were added to the empty timeline now sort before the whole page. Move
    # them to the end, where the user will see them.
    early_notices = [
        item
        for item in conversation.items
        if item.key._replace(notice_number=0) == TIMELINE_START
    ]
    for item in early_notices:
        conversation.remove(item)
        conversation.add_notice(item.notice, is_error=item.is_error)


def _handle_older_page(conversation: OpenConversation, count: int) -> None:
    conversation.page_request = None
    conversation.has_older = count >= PAGE_SIZE
    _trim(conversation, keep_newest=conversation.scroll_anchor is None)


def _handle_newer_page(conversation: OpenConversation, count: int) -> None:
    conversation.page_request = None
    conversation.has_newer = count >= PAGE_SIZE
    _trim(conversation, keep_newest=True)


def _trim(conversation: OpenConversation, *, keep_newest: bool) -> None:
    """Evict items from one end of a timeline that exceeds ``MAX_TIMELINE_ITEMS``."""
    excess = len(conversation.items) - MAX_TIMELINE_ITEMS
    if excess <= 0:
        return
    if keep_newest:
        del conversation.items[:excess]
        conversation.has_older = True
        return

    # Evict the newest items only if all of them are below the visible rows.
    last_visible, _ = conversation.scroll_anchor or (TIMELINE_START, 0)
    visible_end = bisect_right(conversation.items, last_visible, key=_item_key)
    if len(conversation.items) - visible_end > excess:
        del conversation.items[-excess:]
        conversation.has_newer = True
