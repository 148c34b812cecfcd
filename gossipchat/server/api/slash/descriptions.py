"""The text that slash commands show."""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from gossipchat.api import schema
from gossipchat.base.wording import join_with_and, pluralize
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    NotifyLevel,
)

MAX_LISTED = 200
"""Maximum number of rooms or people that a command lists."""


def describe_rooms(rooms: Sequence[schema.RoomInfo]) -> list[str]:
    """Describe each room in one line."""
    lines = []
    for room in rooms[:MAX_LISTED]:
        people = pluralize(room.users, "member")
        topic = f": {room.topic}" if room.topic else ""
        lines.append(f"{room.room} ({people}){topic}")
    if len(rooms) > MAX_LISTED:
        lines.append(f"… and {len(rooms) - MAX_LISTED} more")
    return lines or ["There are no such rooms."]


def describe_notifications(conversation: Conversation, level: NotifyLevel) -> str:
    """Say which of a conversation's messages cause a notification."""
    if level is NotifyLevel.NONE:
        return "You won't be notified about this conversation."
    # Every direct message counts as a mention.
    if level is NotifyLevel.ALL or isinstance(conversation, DirectConversation):
        return "You'll be notified about all messages in this conversation."
    return "You'll be notified about mentions and replies in this conversation."


def describe_presence(room: str, people: Iterable[schema.PersonInfo]) -> list[str]:
    """List the members of a public room, starting with those who are online."""
    nicks: dict[schema.Absence | None, list[str]] = defaultdict(list)
    for person in people:
        nicks[person.absence].append(person.nick)
    lines = [f"Nobody is online in {room}."]
    if nicks[None]:
        lines = [f"Online in {room}: {_list_nicks(nicks[None])}"]
    for absence in schema.Absence:
        if nicks[absence]:
            lines.append(f"{absence.capitalize()}: {_list_nicks(nicks[absence])}")
    return lines


def _list_nicks(nicks: Sequence[str]) -> str:
    listed = sorted(nicks, key=str.casefold)[:MAX_LISTED]
    if len(nicks) > MAX_LISTED:
        listed.append(f"{len(nicks) - MAX_LISTED} more")
    return join_with_and(listed, limit=None)


def describe_person(person: schema.PersonInfo) -> list[str]:
    """Describe a person and their presence."""
    label = f"{person.nick} ({person.name})" if person.name else person.nick
    if person.is_removed:
        lines = [f"{label} is no longer here."]
    elif person.absence:
        lines = [f"{label} is {person.absence}."]
    else:
        lines = [f"{label} is online on {person.node}."]
    if person.kind is schema.PersonKind.BOT:
        lines.append("  This is a bot.")
    if person.role is not None:
        lines.append(f"  Role: {person.role}")
        lines.append(f"  Devices: {person.describe_devices() or 'none'}")
    if person.host is not None:
        lines.append(f"  Their host, {person.host}, can read what you write to them.")
    if person.admin_sign_ins > 1:
        count = person.admin_sign_ins - 1  # They joined with the first.
        links = "a new sign-in link" if count == 1 else f"{count} new sign-in links"
        lines.append(f"  Admins have created {links} for them.")
    if person.away is not None:
        lines.append(f"  Away: {person.away}")
    if person.rooms:
        lines.append(f"  Rooms: {' '.join(person.rooms)}")
    if person.has_changed_key:
        lines.append(f"  Their key has changed. Check it with /verify {person.nick}")
    return lines


def describe_verification(verification: schema.Verification) -> list[str]:
    """Show two safety numbers, and explain what to do with them."""
    person = verification.person
    lines = [
        f"Safety number of {person.nick}: {verification.safety_number}",
        f"Your safety number: {verification.own_safety_number}",
        f"Compare them with {person.handle} in person or on a call.",
    ]
    if person.has_changed_key:
        lines.append(
            f"This key is new. If the numbers match, type /verify {person.nick} accept"
        )
    return lines


def describe_sessions(sessions: Sequence[schema.SessionInfo]) -> list[str]:
    """Describe each session in one line."""
    if not sessions:
        return ["No browsers or IRC clients are signed in."]
    lines = []
    for session in sessions:
        date = session.last_used.partition("T")[0]
        use = "this session" if session.is_current else f"last used {date}"
        if session.is_expired:
            use = f"expired, {use}"
        lines.append(f"{session.id}  {session.label} ({use})")
    return [*lines, "To sign one out, type /sessions revoke ID"]
