"""
The terminal UI's copy of the node's state: messages, users, members and receipts.

Each view consumes one of the API's streams (see docs/reference/api.md). It updates its
state from each item and returns the lines to display for that item.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple, Protocol

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_availability,
    format_message,
    format_private_room,
    format_quit_reason,
    format_room_member,
    format_time,
    format_voided_changes,
)
from gossipchat.tui.notices import JOINED, PresenceNotice, notice
from gossipchat.tui.requests import PendingRequest, PendingRequests
from gossipchat.types import BoundedDict, escape_invisible

MAX_FORMER_NICKS = 8
"""Maximum number of the user's former nicks that are still recognized as theirs."""

BACKLOG_SIZE = 20
"""Number of recent messages that the plain mode displays when a room is opened."""

MAX_BUFFERED_MESSAGES = 1000
"""Maximum number of live messages that are buffered while the backlog is loading."""

MAX_RECENT_MESSAGES = 200
"""Maximum number of messages that the plain mode remembers, so that edits, deletions
and reactions can refer to them."""

MAX_QUOTE_LENGTH = 40
"""Maximum number of characters that are quoted from the target of a reaction."""

MAX_RECEIPTS = 200
"""Maximum number of messages whose delivery count the plain mode remembers."""

TEXT_KINDS = ("say", "emote", "notice", "private")
"""The kinds of message that contain ordinary text. They can be edited and deleted, and
they count as unread."""

REACTABLE_KINDS = (*TEXT_KINDS, "topic")

ALIVE = "alive"
SUSPECT = "suspect"
DEAD = "dead"
LEFT = "left"

MEMBER_STATUS_LABELS = {
    ALIVE: "Nodes online",
    SUSPECT: "Nodes not responding",
    DEAD: "Nodes offline",
    LEFT: "Nodes that left",
}


class Sender(NamedTuple):
    """The sender of a message, identified by a node key (in hex) and a nick."""

    author: str | None
    nick: str


class ConversationView(Protocol):
    """
    The interface through which slash commands access conversations.

    Both plain mode and full-screen mode implement it.
    """

    @property
    def current_name(self) -> str:
        """The name of the conversation that the user is viewing and sending to."""

    def open(self, name: str) -> None:
        """Switch to a conversation."""

    def handle_message(self, message: JsonObject) -> list[str]:
        """Handle a new message in any conversation and return the lines to display."""

    def last_editable_message(self, sender: Sender) -> JsonObject | None:
        """Return a sender's latest undeleted message in the current conversation."""

    def last_message_from(self, nick: str) -> JsonObject | None:
        """
        Return the latest message from a nick, or from anyone if ``nick`` is empty.
        """


class PlainRoomView:
    """The plain mode's view of a room. It displays each message once, as it arrives."""

    def __init__(self, requests: PendingRequests) -> None:
        self._room = ""
        self._requests = requests
        self._backlog_request: PendingRequest | None = None
        self._last_number = 0
        self._buffered: deque[JsonObject] | None = None
        """Live messages that are waiting for the backlog. None once it has loaded."""
        self._recent: deque[JsonObject] = deque(maxlen=MAX_RECENT_MESSAGES)

    @property
    def current_name(self) -> str:
        """The name of the current room."""
        return self._room

    def open(self, name: str) -> None:
        """Switch to a room and request its most recent messages."""
        self._room = name
        self._last_number = 0
        self._buffered = deque(maxlen=MAX_BUFFERED_MESSAGES)
        self._recent.clear()
        self._requests.discard(self._backlog_request)
        self._backlog_request = self._requests.stream(
            "tail",
            "Could not load recent messages",
            on_item=self._display,
            on_end=self._flush_buffered,
            room=name,
            last=BACKLOG_SIZE,
        )

    def handle_message(self, message: JsonObject) -> list[str]:
        """
        Format a new message, including the room name unless it is the current room.
        """
        if message["room"] != self._room:
            if "muted" in message:
                return []
            text = format_message(message, show_room=True)
            return [text] if text else []
        if self._buffered is not None:
            self._buffered.append(message)
            return []
        return self._display(message)

    def last_editable_message(self, sender: Sender) -> JsonObject | None:
        """Return a sender's latest undeleted message in the current room."""
        for message in reversed(self._recent):
            is_editable = message["kind"] in TEXT_KINDS and not message.get("redacted")
            if is_editable and sender_of(message) == sender:
                return message
        return None

    def last_message_from(self, nick: str) -> JsonObject | None:
        """
        Return the latest message from a nick, or from anyone if ``nick`` is empty.
        """
        for message in reversed(self._recent):
            matching_nicks = ("", message["nick"], message.get("display_nick"))
            if message["kind"] in REACTABLE_KINDS and nick in matching_nicks:
                return message
        return None

    def _display(self, message: JsonObject) -> list[str]:
        if message["n"] <= self._last_number:
            return []  # The backlog and the live stream can overlap.
        self._last_number = message["n"]

        target = self._find_target(message)
        target_summary = _quote(target)
        if message["kind"] in ("redact", "hide") and target is not None:
            if message["kind"] == "redact" and sender_of(target) != sender_of(message):
                return []  # Only the sender of a message can redact it.
            target_summary = f"the message sent at {format_time(target['time'])}"
            target.update(redacted=True, text="", edited=None)

        # Muted users are always hidden, but a muted room is visible while it is open.
        if message.get("muted", self._room) != self._room:
            return []
        text = format_message(message, target_summary=target_summary)
        self._recent.append(message)
        return [text] if text else []

    def _flush_buffered(self, response: JsonObject) -> list[str]:
        buffered = self._buffered or ()
        self._buffered = None
        return [line for message in buffered for line in self._display(message)]

    def _find_target(self, message: JsonObject) -> JsonObject | None:
        """Return the recent message that an edit, deletion or reaction refers to."""
        for candidate in self._recent:
            if candidate["id"] == message.get("target"):
                return candidate
        return None


class UsersView:
    """
    The users who are online, from the ``users`` stream.

    Args:
        local_user: The user of this terminal. Changes to this user are not announced.
    """

    def __init__(self, local_user: Sender) -> None:
        self.local_user = local_user
        self.former_identities: deque[Sender] = deque(maxlen=MAX_FORMER_NICKS)
        """The values that ``local_user`` had before the user changed their nick."""
        self._users: dict[tuple[str, str], JsonObject] = {}

    @property
    def nicks(self) -> list[str]:
        """The nicks of all users, sorted."""
        return sorted({user["nick"] for user in self._users.values()})

    def clear(self) -> None:
        """Forget all users. The node lists them again after a reconnect."""
        self._users.clear()

    def names_in(self, room: str) -> list[str]:
        """List the users in a room, noting any who are away or unreachable."""
        users = sorted(self._users.values(), key=lambda user: str(user["nick"]))
        return [
            escape_invisible(user["nick"]) + _availability_suffix(user)
            for user in users
            if room in user["rooms"]
        ]

    def is_online(self, nick: str) -> bool:
        """Return whether any user matches ``NICK`` or ``NICK@NODE``."""
        return bool(self._matching(nick))

    def is_reachable(self, nick: str) -> bool:
        """Return whether a user who matches ``NICK`` or ``NICK@NODE`` is reachable."""
        return any(user["reachable"] for user in self._matching(nick))

    def direct_conversation(self, nick: str) -> str:
        """
        Return the name of the direct conversation with a user.

        ``NICK~abcd`` and ``NICK@NODE`` are resolved here. A bare nick is left for the
        node to resolve, because the node also knows the users who are offline.
        """
        is_qualified = "~" in nick or "@" in nick
        matches = self._matching(nick) if is_qualified else []
        if len(matches) != 1:
            return f"@{nick}"
        return conversation_with(matches[0])

    def previous_state(self, user: JsonObject) -> JsonObject | None:
        """Return the previously recorded state of a user, or None if there is none."""
        return self._users.get((user["id"], user["account"]))

    def whois(self, nick: str) -> list[str]:
        """Describe each user who matches a nick: their node, status and rooms."""
        lines = []
        for user in self._matching(nick):
            name = escape_invisible(user["nick"]) + _availability_suffix(user)
            node = escape_invisible(user["node"])
            since = format_time(user["since"])
            rooms = ", ".join(user["rooms"]) or "none"
            lines.append(
                notice(
                    f"{name} has been online on {node} since {since}. Rooms: {rooms}"
                )
            )
        return lines

    def handle_update(self, user: JsonObject, current_room: str) -> list[str]:
        """Record a change to a user, and announce it if it affects the current room."""
        # Items without a timestamp belong to the initial listing and are not changes.
        is_change = "time" in user
        key = (user["id"], user["account"])
        previous = self._users.pop(key, None)
        if is_change and "conversation" in user:
            self._qualify_shared_nick(as_sender(user).nick)
        if user.get("online", True):
            self._users[key] = user
            if previous is not None:
                self._track_local_nick(as_sender(previous), as_sender(user))

        if not is_change or as_sender(user) == self.local_user:
            return []
        action = _describe_user_change(previous, user, current_room)
        if action is None:
            return []
        name = f"{escape_invisible(user['nick'])} (on {escape_invisible(user['node'])})"
        return [PresenceNotice(user, (name,), action)]

    def _qualify_shared_nick(self, nick: str) -> None:
        """
        Qualify the conversation names of users whose nick is no longer unique.

        Each name takes the form ``@nick@node``.
        """
        for user in self._matching(nick):
            user.setdefault("conversation", f"@{nick}@{user['node']}".casefold())

    def _track_local_nick(self, old: Sender, new: Sender) -> None:
        if old == self.local_user and new != old:
            self.former_identities.append(old)
            self.local_user = new

    def _matching(self, nick: str) -> list[JsonObject]:
        """Return the users who match ``NICK``, ``NICK~abcd`` or ``NICK@NODE``."""
        name, _, node = nick.casefold().partition("@")
        return [
            user
            for user in self._users.values()
            if name in (user["nick"].casefold(), as_sender(user).nick.casefold())
            and node in ("", user["node"].casefold())
        ]


class MembersView:
    """
    The members of the cluster, from the ``members`` stream.

    Args:
        local_name: The local node's name. Changes to its status are not announced.
    """

    def __init__(self, local_name: str) -> None:
        self._local_name = local_name
        self.by_name: dict[str, JsonObject] = {}
        self._announced_status: dict[str, str] = {}

    @property
    def names(self) -> list[str]:
        """The sorted names of all members, except for those that have left."""
        return sorted(
            name for name, member in self.by_name.items() if member["status"] != LEFT
        )

    @property
    def suspect_names(self) -> list[str]:
        """The sorted names of the members that are not responding but not yet dead."""
        members = self.by_name.items()
        return sorted(name for name, member in members if member["status"] == SUSPECT)

    @property
    def dead_names(self) -> list[str]:
        """The sorted names of the dead members."""
        return sorted(
            name for name, member in self.by_name.items() if member["status"] == DEAD
        )

    def list_by_status(self) -> list[str]:
        """List the members by status, as in ``-- Nodes online: desk, laptop``."""
        lines = []
        for status, label in MEMBER_STATUS_LABELS.items():
            names = [
                escape_invisible(name)
                for name, member in sorted(self.by_name.items())
                if member["status"] == status
            ]
            if names:
                lines.append(notice(f"{label}: {', '.join(names)}"))
        return lines

    def split_recipient(self, arguments: str) -> tuple[str, str]:
        """
        Split ``NICK TEXT`` into the recipient and the text.

        The recipient can also be ``NODE``, ``@NODE`` or ``NICK@NODE``. Node names can
        contain spaces, so names with spaces are tried first, longest first.
        """
        names_with_spaces = [name for name in self.by_name if " " in name]
        for name in sorted(names_with_spaces, key=len, reverse=True):
            prefix, found, text = arguments.partition(f"{name} ")
            is_nick_prefix = prefix.endswith("@") and " " not in prefix
            if found and (not prefix or is_nick_prefix):
                return prefix + name, text
        # A pasted line break or tab also ends the nick.
        nick, *rest = arguments.split(maxsplit=1) or [""]
        return nick, "".join(rest)

    def is_reachable(self, name: str) -> bool:
        """Return whether the named member's status is alive or suspect."""
        member = self.by_name.get(name)
        return member is not None and member["status"] in (ALIVE, SUSPECT)

    def handle_update(self, member: JsonObject) -> list[str]:
        """Record a change to a member, and announce it if its status has changed."""
        name = member["name"]
        status = member["status"]
        self.by_name[name] = member

        # Most suspicions are refuted quickly, so they are not worth announcing.
        previous_status = self._announced_status.get(name)
        if status in (SUSPECT, previous_status):
            return []
        self._announced_status[name] = status
        if name == self._local_name or "time" not in member:
            return []
        action = _describe_member_change(member, is_new=previous_status is None)
        return [PresenceNotice(member, (escape_invisible(name),), action)]


class PrivateRoomsView:
    """The user's private rooms and their members, from the ``private_rooms`` stream."""

    def __init__(self) -> None:
        self.by_name: dict[str, JsonObject] = {}

    def describe(self, name: str) -> list[str]:
        """List the users who can read a private room."""
        if name not in self.by_name:
            return [notice(f"No private room named {name}. Create one with /private.")]
        lines = format_private_room(self.by_name[name], _private_room_commands(name))
        return [f" {line}" if line.startswith(" ") else notice(line) for line in lines]

    def handle_update(self, room: JsonObject) -> list[str]:
        """Record a change to a room, and announce invites and membership changes."""
        name = room["room"]
        previous = self.by_name.get(name)
        self.by_name[name] = room

        # The member list is empty if the user is not in the room.
        if previous is None or not previous["members"]:
            is_invited = room["members"] and room["state"] == "invited"
            return [_describe_invite(room)] if is_invited else []
        if not room["members"]:
            return self.describe(name)
        return _describe_private_room_changes(previous, room)


class ReceiptsView:
    """
    Delivery counts for the plain mode's prompt, from the ``receipts`` stream.

    A receipt can arrive before the response that gives us the ID of our message, so the
    counts of all recent messages are stored.
    """

    def __init__(self) -> None:
        self._counts: BoundedDict[str, str] = BoundedDict(MAX_RECEIPTS)
        self._last_sent_id = ""

    @property
    def last_sent_count(self) -> str:
        """The delivery count of the user's last message, or ``""`` if it is unknown."""
        return self._counts.get(self._last_sent_id, "")

    def handle_sent(self, result: JsonObject) -> list[str]:
        """Record the ID of a message that the node has accepted."""
        self._last_sent_id = str(result.get("id", self._last_sent_id))
        return []

    def handle_receipt(self, receipt: JsonObject) -> list[str]:
        """Update the delivery count of a message."""
        self._counts.put(receipt["id"], format_delivery_count(receipt))
        return []


def sender_of(message: JsonObject) -> Sender:
    """Return the user who sent a message."""
    return Sender(author=message.get("author"), nick=message["nick"])


def as_sender(user: JsonObject) -> Sender:
    """
    Convert a user object to the ``Sender`` that appears in that user's messages.

    This removes the ``~abcd`` suffix that distinguishes users who have the same nick.
    """
    nick = user["nick"].removesuffix(f"~{user['id'][:4]}")
    return Sender(author=user["id"], nick=nick)


def conversation_of(message: JsonObject) -> str:
    """
    Return the name of the conversation that a message belongs to.

    This is usually the message's room. If several users share a nick, each of them has
    a separate direct conversation named ``@nick@node``.
    """
    return str(message.get("conversation") or message["room"] or "")


def conversation_with(user: JsonObject) -> str:
    """Return the name of the direct conversation with a user."""
    return str(user.get("conversation") or f"@{as_sender(user).nick}".casefold())


def format_delivery_count(receipt: JsonObject) -> str:
    """
    Format the number of members that have a message, as in ``7/9``.

    In a large cluster, the node tracks only a sample of the members. The count is then
    followed by the size of the cluster, as in ``42/65 of 90``.
    """
    count = f"{len(receipt['have'])}/{receipt['of']}"
    if receipt["members"] > receipt["of"]:
        return f"{count} of {receipt['members']}"
    return count


def _quote(message: JsonObject | None) -> str | None:
    """Quote the start of a message, or return None if it is unknown or deleted."""
    if message is None or message.get("redacted"):
        return None
    text = message.get("edited") or message["text"]
    if len(text) > MAX_QUOTE_LENGTH:
        text = f"{text[:MAX_QUOTE_LENGTH]}…"
    nick = message.get("display_nick") or message["nick"]
    return escape_controls(f"<{nick}> {text}")


def _availability_suffix(user: JsonObject) -> str:
    availability = format_availability(user)
    return escape_controls(f" ({availability})") if availability else ""


def _describe_user_change(
    previous: JsonObject | None, user: JsonObject, room: str
) -> str | None:
    """Describe a change to a user, or return None if it does not affect the room."""
    is_present = user.get("online", True) and room in user["rooms"]
    if previous is not None and previous["nick"] != user["nick"]:
        stayed_in_room = is_present and room in previous["rooms"]
        if stayed_in_room or room == conversation_with(user):
            return f"changed their nick from {escape_invisible(previous['nick'])}"
    if previous is None or room not in previous["rooms"]:
        return JOINED + _availability_suffix(user) if is_present else None
    if not is_present:
        return _describe_departure(user, room) + format_quit_reason(user)
    if previous["away"] == user["away"]:
        return None
    if user["away"] is None:
        return "is back"
    return f"is away: {escape_controls(user['away'])}"


def _describe_departure(user: JsonObject, room: str) -> str:
    if user.get("online", True):
        return f"left {escape_controls(room)}"
    return "went offline" if user["reachable"] else "lost connection"


def _describe_member_change(member: JsonObject, *, is_new: bool) -> str:
    if member["status"] == LEFT:
        return "left the cluster"
    if member["status"] == DEAD:
        is_unresponsive = member.get("cause") == "unresponsive"
        return "is unreachable" if is_unresponsive else "went offline"
    return "is online" if is_new else "is back online"


def _describe_invite(room: JsonObject) -> str:
    inviter = format_room_member(room["invited_by"])
    commands = _private_room_commands(room["room"])
    return notice(
        f"{inviter} invited you to a private room. Accept with {commands['join']} or"
        f" decline with {commands['leave']}"
    )


def _describe_private_room_changes(previous: JsonObject, room: JsonObject) -> list[str]:
    """
    Return notices about changes to a private room's membership.

    The notices cover added members, removed members, and earlier changes that have
    since been invalidated.
    """
    name = room["room"]
    old_members = _members_by_user_id(previous)
    new_members = _members_by_user_id(room)
    lines = []
    for user_id, member in new_members.items():
        if user_id not in old_members:
            lines.append(notice(f"{member} can now read {name}."))
    for user_id, member in old_members.items():
        if user_id not in new_members:
            lines.append(notice(f"{member} is no longer a member of {name}."))

    commands = _private_room_commands(name)
    already_reported = format_voided_changes(previous, commands)
    for change in format_voided_changes(room, commands):
        if change not in already_reported:
            lines.append(notice(f"In {name}, {change}"))
    return lines


def _members_by_user_id(room: JsonObject) -> dict[str, str]:
    return {
        member["user"].rpartition("=")[2]: format_room_member(member)
        for member in room["members"]
    }


def _private_room_commands(room: str) -> dict[str, str]:
    """Return the slash commands that notices about a private room can suggest."""
    return {
        "join": f"/join {escape_controls(room)}",
        "leave": f"/leave-private {escape_controls(room)}",
        "invite": "/invite",
        "kick": "/kick",
    }
