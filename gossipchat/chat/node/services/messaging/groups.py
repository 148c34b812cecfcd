"""
Group direct messages, which are private rooms that are known by their members.

The room's name is derived from the people, so every node finds the same room for the
same people. Both sides of a partition can start the same group. Both rooms then remain,
because they have different keys. The one with the lower ID becomes the group, and the
messages of the other, a *duplicate*, are shown and counted as part of it.
"""

from twisted.internet.defer import Deferred, succeed

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import PersonId
from gossipchat.chat.model.conversation import (
    Conversation,
    PrivateRoom,
    group_room_name,
    is_group,
)
from gossipchat.chat.model.room_view import PrivateRoomView
from gossipchat.chat.node.services.messaging.rooms import RoomService
from gossipchat.chat.team.identity.people import People
from gossipchat.cluster.member.async_utils import Signal


class Groups:
    """One local person's groups. Every set of people here includes that person."""

    def __init__(self, person: PersonId, people: People, rooms: RoomService) -> None:
        self._person = person
        self._people = people
        self._rooms = rooms
        self._starting: dict[frozenset[PersonId], Signal[PrivateRoom]] = {}

    def people_in(self, text: str) -> frozenset[PersonId]:
        """
        Resolve a list such as ``@anna,@bert``, and add the person.

        Raises:
            UsageError: A nick is unknown or ambiguous.
        """
        nicks = [each.strip().removeprefix("@") for each in text.split(",")]
        if not all(nicks):
            # In a shell, "@anna, @bert hi" would otherwise send "@bert hi" to Anna.
            raise RefusedError("list a group's people without spaces, as in @ann,@bob")
        others = {self._people.nicks.resolve(nick).id for nick in nicks}
        return frozenset({self._person, *others})

    def find(self, people: frozenset[PersonId]) -> PrivateRoom | None:
        """Return the group that has exactly these people, if there is one."""
        rooms = self._rooms_of(people)
        return rooms[0] if rooms else None

    def start(self, people: frozenset[PersonId]) -> Deferred[PrivateRoom]:
        """Return the group that has exactly these people, and create it if needed."""
        result = self._starting.get(people)
        if result is not None:
            return result.wait()
        if room := self.find(people):
            return succeed(room)
        # A script can send several messages at once, and they must share one room.
        result = Signal()
        self._starting[people] = result
        started = self._rooms.gather(self._person, group_room_name(people), people)
        started.addBoth(lambda outcome: self._starting.pop(people).fire(outcome))
        return result.wait()

    def name_of(self, room: PrivateRoom) -> str:
        """
        Name a group after the other people who can read it now, as in ``@anna,@bert``.

        A room that this name does not lead to has a note after it.
        """
        people = _members_of(self._rooms.access.view(room, self._person))
        nicks = [self._people.get(id).nick for id in people - {self._person}]
        name = "@" + (",@".join(sorted(nicks, key=str.casefold)) or "nobody")
        return name if room in self._rooms_of(people) else f"{name} (former group)"

    def shown_as(self, conversation: Conversation) -> Conversation:
        """Return the group that a room is a duplicate of, or else the conversation."""
        return self.same_group(conversation)[0]

    def with_duplicates(self, conversation: Conversation) -> list[Conversation]:
        """Return a conversation, followed by the rooms that are shown as part of it."""
        rooms = self.same_group(conversation)
        return rooms if rooms[0] == conversation else [conversation]

    def same_group(self, conversation: Conversation) -> list[Conversation]:
        """Return all rooms of the group that a room is in, or else the conversation."""
        if not isinstance(conversation, PrivateRoom) or not is_group(conversation):
            return [conversation]
        people = _members_of(self._rooms.access.view(conversation, self._person))
        rooms: list[Conversation] = list(self._rooms_of(people))
        return rooms if conversation in rooms else [conversation]

    def _rooms_of(self, people: frozenset[PersonId]) -> list[PrivateRoom]:
        """Return the rooms that could be a group, in an order that all nodes share."""
        if len(people) <= 2:
            return []  # Two people have a direct conversation instead.
        # Anyone can create a room with this name, so check who can read it. Its founder
        # must be among them, because the founder decides who can read it later.
        views = [
            view
            for view in self._rooms.access.namesakes(
                group_room_name(people), self._person
            )
            if _members_of(view) == people and not view.is_stranded
        ]
        return [view.room for view in sorted(views, key=lambda view: view.id)]


def _members_of(view: PrivateRoomView | None) -> frozenset[PersonId]:
    return frozenset(member.person for member in view.members) if view else frozenset()
