"""
The terminal UI's copy of the node's people and private rooms.

Each view consumes one of the API's streams (see ``api.requests``). It updates
its state from each item and returns the notices to display for that item.
"""

from __future__ import annotations

from datetime import UTC, datetime

from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.private_room_text import (
    describe_continuation,
    describe_private_room,
    describe_voided_changes,
    slash_commands_for,
)
from gossipchat.apps.tui.notices import (
    CAME_ONLINE,
    JOINED,
    NO_LONGER_IN_CHAT,
    PresenceNotice,
    notice,
)
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import PersonId
from gossipchat.client.formatting.directory import format_availability
from gossipchat.client.formatting.text import escape_controls

ALIVE = "alive"
SUSPECT = "suspect"
DEAD = "dead"
LEFT = "left"

NOT_IN_TEAM = "is no longer in the team."


class PeopleView:
    """
    Everyone in the team, online or not, from the ``people`` stream.

    Attributes:
        by_id: The people.
        me: The user of this terminal, once the node has listed them.
        own_away_message: The user's away message, to restore after a reconnect.
    """

    def __init__(self) -> None:
        self.by_id: dict[PersonId, schema.PersonInfo] = {}
        self.me: schema.PersonInfo | None = None
        self.own_away_message: str | None = None
        self._unconfirmed: dict[PersonId, schema.PersonInfo] = {}
        """The people who were online before a reconnect, and have not been since."""

    @property
    def others(self) -> list[schema.PersonInfo]:
        """Everyone except the user, sorted by nick, with those who are online first."""
        others = [person for person in self.by_id.values() if not person.is_self]
        return sorted(others, key=lambda each: (not each.online, each.nick.casefold()))

    def record(self, person: schema.PersonInfo) -> None:
        """Store a person's latest details without producing a notice."""
        if person.is_removed:
            self.by_id.pop(person.id, None)
        else:
            self.by_id[person.id] = person
        if person.is_self:
            self.me = person
            if person.online:
                self.own_away_message = person.away

    def handle_reconnect(self) -> None:
        """Expect a restarted node to list everyone as offline until it reaches them."""
        self._unconfirmed |= {each.id: each for each in self.others if each.online}

    def handle_update(
        self, person: schema.PersonInfo, current: schema.ConversationInfo
    ) -> list[str]:
        """
        Record a change to a person, and return notices for the current conversation.
        """
        previous = self.by_id.get(person.id)
        self.record(person)
        if previous is not None and person.is_removed and previous.role is not None:
            return [] if person.is_self else [notice(f"{person.nick} {NOT_IN_TEAM}")]
        if previous is not None and person.id in self._unconfirmed:
            previous = self._discount_restart(previous, person)
        action = _describe_person_change(previous, person, current)
        if action is None or person.is_self:
            return []
        now = datetime.now(UTC).isoformat()
        names = (escape_invisible(person.nick),)
        return [PresenceNotice(time=now, names=names, action=action, person=person.id)]

    def _discount_restart(
        self, previous: schema.PersonInfo, person: schema.PersonInfo
    ) -> schema.PersonInfo:
        """Return what to compare a person with, so that our restart is not theirs."""
        if not person.online:
            return replace(previous, online=False)
        before = self._unconfirmed.pop(person.id)
        if before.since != person.since:
            return previous
        return replace(previous, online=True, away=before.away)


class PrivateRoomsView:
    """The user's private rooms and their members, from the ``private_rooms`` stream."""

    def __init__(self) -> None:
        self.by_name: dict[str, schema.PrivateRoomInfo] = {}

    def handle_update(self, room: schema.PrivateRoomInfo) -> list[str]:
        """Record a change to a room, and announce invites and membership changes."""
        previous = self.by_name.get(room.room)
        self.by_name[room.room] = room
        if room.is_group:
            return []  # A group needs no accepting, and its name lists its people.
        commands = slash_commands_for(room)

        # The member list is empty if the user is not in the room.
        if previous is None or not previous.members:
            if room.state is not schema.MembershipState.INVITED or not room.invited_by:
                return []
            text = (
                f"{room.invited_by.nick} invited you to a private room. Accept with"
                f" {commands.join} or decline with {commands.leave}"
            )
            return [notice(text)]
        if not room.members:
            return [notice(line) for line in describe_private_room(room, commands)]

        already_reported = describe_voided_changes(previous, commands)
        lines = _describe_membership_changes(previous, room)
        lines += [
            notice(line)
            for line in describe_continuation(room, commands.continue_room)
            if line not in describe_continuation(previous, commands.continue_room)
        ]
        return lines + [
            notice(f"In {room.room}, {change}")
            for change in describe_voided_changes(room, commands)
            if change not in already_reported
        ]


def _is_in(person: schema.PersonInfo, conversation: schema.ConversationInfo) -> bool:
    return conversation.id in person.rooms or conversation.person == person.id


def _describe_person_change(
    previous: schema.PersonInfo | None,
    person: schema.PersonInfo,
    conversation: schema.ConversationInfo,
) -> str | None:
    """
    Describe a change to a person, or return None if the conversation is unaffected.
    """
    is_member = _is_in(person, conversation)
    was_member = is_member if previous is None else _is_in(previous, conversation)
    if is_member != was_member and not conversation.is_archived:
        if is_member:
            # Someone who is out of reach was added, and does not know that yet.
            return JOINED if person.reachable else None
        return f"left {escape_controls(conversation.name)}"
    if not is_member or person.kind is schema.PersonKind.BOT:
        return None
    return _describe_presence_change(previous, person)


def _describe_presence_change(
    previous: schema.PersonInfo | None, person: schema.PersonInfo
) -> str | None:
    if previous is None or not previous.online:
        return _describe_arrival(person) if person.online else None
    if not person.online and not previous.reachable:
        # The person did not leave. Their presence expired because of a partition, or
        # because their laptop is asleep.
        return None
    if not person.online:
        is_receiving = person.absence is schema.Absence.NOT_IN_CHAT
        return NO_LONGER_IN_CHAT if is_receiving else "went offline"
    if previous.nick != person.nick:
        return f"changed their nick from {escape_invisible(previous.nick)}"
    if previous.away == person.away:
        return None
    if person.away is None:
        return "is back"
    return f"is away: {escape_controls(person.away)}"


def _describe_arrival(person: schema.PersonInfo) -> str:
    is_away = person.reachable and person.away is not None
    availability = escape_controls(format_availability(person))
    return f"{CAME_ONLINE} ({availability})" if is_away else CAME_ONLINE


def _describe_membership_changes(
    previous: schema.PrivateRoomInfo, room: schema.PrivateRoomInfo
) -> list[str]:
    old_ids = {member.id for member in previous.members}
    new_ids = {member.id for member in room.members}
    added = [
        notice(_describe_new_member(member, room.room))
        for member in room.members
        if member.id not in old_ids
    ]
    removed = [
        notice(f"{member.nick} is no longer a member of {room.room}.")
        for member in previous.members
        if member.id not in new_ids
    ]
    return added + removed


def _describe_new_member(member: schema.RoomMemberInfo, room: str) -> str:
    text = f"{member.nick} can now read {room}."
    if member.host is not None:
        text += f" So can their host, {member.host}."
    return text
