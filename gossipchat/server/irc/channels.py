"""
Keep a client in the channels of its person's rooms.

The node decides who is in a room. This module remembers what the client has been told,
and sends the difference, so a change looks the same whichever client has made it.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from gossipchat.api import schema
from gossipchat.api.private_room_text import (
    describe_continuation,
)
from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.server.irc.api_client import ApiClient
from gossipchat.server.irc.output import STATUS_NICK, Output
from gossipchat.server.irc.people import IrcPerson, KnownPeople
from gossipchat.server.irc.protocol import SERVER_NAME, Numeric, Reply
from gossipchat.server.irc.rendering import source_of, wrap


@dataclass(kw_only=True)
class Channel:
    """A room, in IRC's terms."""

    name: str
    topic: str
    members: set[PersonId]
    admins: set[PersonId] = field(default_factory=set)
    """A private room's admins, who are shown as operators."""
    notes: list[str] = field(default_factory=list)
    """What a private room's members should know, such as who else can read it."""
    closed_because: str | None = None
    """Why the person is not in the channel, or None if they are."""
    is_archived: bool = False
    """Whether the person would be in the channel if the room were not archived."""

    def prefix_of(self, person: PersonId) -> str:
        """Return the symbol that precedes a member's nick in lists."""
        return "@" if person in self.admins else ""


class Channels:
    """
    The channels of one client.

    Attributes:
        joined: The channels that the client is in, as it knows them, by name.
        archived: The names of the person's rooms that are archived.
        closed: The names of the rooms that the client knows it has left.
    """

    def __init__(self, api: ApiClient, output: Output, people: KnownPeople) -> None:
        self._api = api
        self._output = output
        self._people = people
        self.joined: dict[str, Channel] = {}
        self.archived: set[str] = set()
        self.closed: set[str] = set()
        self._invitations: set[str] = set()

    async def look_up(self, name: str) -> Channel:
        """Return a room's current state, or raise ``UsageError``."""
        room = await self._api.request(schema.RoomRequest(room=name, members=True))
        if room.private is not None:
            channel = _private_channel(room.private, room.topic)
        else:
            members = set(room.members)
            channel = Channel(name=room.room, topic=room.topic, members=members)
            if self._people.own_id not in members:
                channel.closed_because = "You have left the room"
        if room.is_archived and channel.closed_because is None:
            channel.is_archived = True
            channel.closed_because = "The room has been archived"
        return channel

    async def refresh(self, name: str, source: str = SERVER_NAME) -> None:
        """Bring the client up to date. A new topic is attributed to ``source``."""
        try:
            channel = await self.look_up(name)
        except RefusedError as exc:
            self.close(name, str(exc))
        else:
            self.show(channel, source)

    def show(self, channel: Channel, source: str = SERVER_NAME) -> None:
        """Do the same as ``refresh``, given the result of ``look_up``."""
        if channel.is_archived:
            self.archived.add(channel.name)
        else:
            self.archived.discard(channel.name)
        if channel.closed_because is not None:
            self.close(channel.name, channel.closed_because)
            return
        previous = self.joined.get(channel.name)
        self.joined[channel.name] = channel
        if previous is None:
            self._announce_join(channel)
        else:
            self._announce_changes(previous, channel, source)
        for note in channel.notes:
            if previous is None or note not in previous.notes:
                self._output.notice(note, channel.name)

    def show_topic(self, name: str, topic: str, source: str) -> None:
        """Update only a channel's topic, which saves listing all of its members."""
        if channel := self.joined.get(name):
            self.show(replace(channel, topic=topic), source)

    def close(self, name: str, reason: str) -> None:
        """Take the client out of a channel, if it is in it."""
        if self.joined.pop(name, None) is not None:
            self.closed.add(name)
            self._output.send(Reply("PART", [name, reason], self._people.own_source))

    def members_of(self, channel: Channel) -> list[IrcPerson]:
        """Return a channel's members, sorted by nick."""
        known = filter(None, map(self._people.get, channel.members))
        return sorted(known, key=lambda person: person.nick)

    def send_names(self, channel: Channel) -> None:
        """List a channel's members."""
        output = self._output
        visibility = "@" if channel.name.startswith("&") else "="
        line = Reply(Numeric.RPL_NAMREPLY, [output.nick, visibility, channel.name])
        names = " ".join(
            channel.prefix_of(person.id) + person.nick
            for person in self.members_of(channel)
        )
        output.send(*wrap(line, names))
        output.numeric(Numeric.RPL_ENDOFNAMES, channel.name, "End of /NAMES list")

    # --- The API's streams ------------------------------------------------------------

    def handle_new_person(self, person: PersonId) -> None:
        """Announce a person whose name has arrived after they were added to a room."""
        for channel in self.joined.values():
            if person in channel.members:
                self._announce_member(channel, person)

    async def handle_membership(self, change: schema.RoomMembership) -> None:
        """Handle an item of ``room_members``."""
        channel = self.joined.get(change.room)
        if change.person == self._people.own_id:
            await self.refresh(change.room)
        elif channel and change.is_member != (change.person in channel.members):
            channel.members ^= {change.person}
            self._announce_member(channel, change.person)

    async def handle_private_room(self, room: schema.PrivateRoomInfo) -> None:
        """Handle an item of ``private_rooms``."""
        # Like a direct conversation, a group gets a window only when it is used.
        if room.is_group and room.room not in self.joined:
            return
        await self.refresh(room.room)
        if room.state is not schema.MembershipState.INVITED:
            self._invitations.discard(room.room)
        elif room.invited_by and room.room not in self._invitations:
            self._invitations.add(room.room)
            source = source_of(room.invited_by.id, room.invited_by.nick)
            self._output.send(Reply("INVITE", [self._output.nick, room.room], source))

    # --- Announcements ----------------------------------------------------------------

    def _announce_join(self, channel: Channel) -> None:
        self._output.send(Reply("JOIN", [channel.name], self._people.own_source))
        if channel.topic:
            self._output.numeric(Numeric.RPL_TOPIC, channel.name, channel.topic)
        self.send_names(channel)

    def _announce_changes(self, old: Channel, new: Channel, source: str) -> None:
        if new.topic != old.topic:
            self._output.send(Reply("TOPIC", [new.name, new.topic], source))
        for member in sorted(old.members ^ new.members):
            self._announce_member(new, member)
        for member in sorted((old.admins ^ new.admins) & new.members):
            if person := self._people.get(member):
                change = "+o" if member in new.admins else "-o"
                self._output.send(Reply("MODE", [new.name, change, person.nick]))

    def _announce_member(self, channel: Channel, member: PersonId) -> None:
        """Say that another person has joined or left."""
        person = self._people.get(member)
        if person is None:
            return
        source = source_of(member, person.nick)
        if member not in channel.members:
            self._output.send(Reply("PART", [channel.name, "Left the room"], source))
            return
        self._output.send(Reply("JOIN", [channel.name], source))
        if person.absence:
            self._people.announce_absence(person)


_CLOSED_BECAUSE = {
    schema.MembershipState.INVITED: "You have not accepted the invitation",
    schema.MembershipState.LEFT: "You have left the room",
    schema.MembershipState.REMOVED: "You have been removed from the room",
}


def _private_channel(room: schema.PrivateRoomInfo, topic: str) -> Channel:
    channel = Channel(
        name=room.room,
        topic=topic,
        members={member.id for member in room.members},
        notes=list(_notes_on(room)),
        closed_because=_CLOSED_BECAUSE.get(room.state),
    )
    if not room.is_group:
        channel.admins = {
            member.id
            for member in room.members
            if member.rank is not schema.Rank.MEMBER
        }
    elif room.state is schema.MembershipState.INVITED:
        channel.closed_because = None  # Nobody has to accept a group.
    return channel


def _notes_on(room: schema.PrivateRoomInfo) -> Iterator[str]:
    if len(room.members) == 1:
        # A client that rejoins a room after its person's removal creates a new one.
        yield f"You are the only member. To add someone: /invite NICK {room.room}"
    for member in room.members:
        if member.host is not None:
            yield f"{member.host} hosts {member.nick}, and can read this room too."
    for member in room.voided_invites:
        yield f"{member.nick} was invited by someone who no longer had permission."
    for member in room.voided_removals:
        yield (
            f"{member.nick} is still a member, because whoever removed them no longer"
            " had permission."
        )
    yield from describe_continuation(room, f"/msg {STATUS_NICK} {room.room} continue")
