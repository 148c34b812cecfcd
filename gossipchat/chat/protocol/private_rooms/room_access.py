"""Decide what local people can see of private rooms, and describe the rooms to them."""

from collections.abc import Iterator, Mapping

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId, Reference
from gossipchat.chat.model.conversation import PrivateRoom, is_group
from gossipchat.chat.model.room_view import PrivateRoomView, RoomReader, RoomState
from gossipchat.chat.protocol.core.room_roster import RoomStatement
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.room_names import RoomName


class RoomAccess:
    """
    A read-only view of private rooms: their members, rules and access rights.

    Only ``known``, and the ``require_`` and ``member_`` methods, load a room. The
    others use its summary, which can lag behind the disk by a few reactor turns.
    """

    def __init__(self, state: ChatState, rooms: PrivateRooms) -> None:
        self._state = state
        self._rooms = rooms
        self._unknown = KnownRoom(b"", state.people, state.local_key)

    # --- Access -----------------------------------------------------------------------

    def require_member(
        self, room: PrivateRoom, person: PersonId
    ) -> tuple[KnownRoom, RoomStatement]:
        """
        Return an up-to-date room and the statement that makes a local person a member.

        Raises:
            RefusedError: The person is not a member, or the disk cannot be read.
        """
        self._state.people.local.require_account(person)
        known = self.known(room)
        if person in known.roster.members:
            return known, known.roster.members[person]
        namesake = self.readable_namesake(room, person)
        hint = "ask an admin to invite you"
        if namesake is not None:
            hint = f"did you mean {namesake.name}?"
        raise RefusedError(f"you are not a member of {room.name}; {hint}")

    def require_unambiguous(self, room: PrivateRoom, sender: PersonId) -> None:
        """
        Raise RefusedError if the sender may mean another private room of the same name.

        An attacker could otherwise take over a room's name by inviting us first. The
        check applies only until the sender has joined ``room``.
        """
        known, grant = self.require_member(room, sender)
        # A group is chosen by its members, not by its name.
        if known.has_joined(grant) or is_group(room):
            return
        other = self.readable_namesake(room, sender)
        if other is not None:
            inviter = self._state.people.get(known.roster.inviter_of(grant))
            raise RefusedError(
                f"the name {room.name} is ambiguous: {inviter.nick} has invited"
                f" you to {room.name}, but you also have access to {other.name}; send"
                f" to {other.name} if you meant that room, or join {room.name} first"
            )

    def require_editable(self, room: PrivateRoom, target: Reference) -> None:
        """
        Raise ``RefusedError`` if editing a message would reveal it to a newer member.

        An edit holds the whole text, and is encrypted for the current members. The
        message's own key would instead reveal the edit to those who were removed since.
        """
        if target.order_key is None:
            return
        roster = self.known(room).roster
        for person, grant in roster.members.items():
            if target.order_key <= roster.granted_start(grant):
                nick = self._state.people.get(person).nick
                raise RefusedError(
                    f"cannot edit this message, because {nick} was invited later"
                    " without the history and could then read it; delete it or send a"
                    " new one"
                )

    def may_read(self, room: PrivateRoom, person: PersonId) -> bool:
        """Return whether a local person may read a private room."""
        is_local = self._state.people.devices.local_account(person) is not None
        return is_local and self._reader(room, person) is not None

    def history_start(self, room: PrivateRoom, person: PersonId) -> int:
        """
        Return the order key from which a local member may read a room's history.
        """
        reader = self._reader(room, person)
        return 0 if reader is None else reader.history_start

    def readable_rooms(self, person: PersonId) -> Mapping[PrivateRoom, int]:
        """
        Return the private rooms that a local person may read, with ``history_start``.

        The result changes along with the rooms, so a caller that keeps it must copy it.
        """
        is_local = self._state.people.devices.local_account(person) is not None
        return self._rooms.history_starts(person) if is_local else {}

    def readable_namesake(
        self, room: PrivateRoom, person: PersonId
    ) -> PrivateRoom | None:
        """
        Return the newest other room of the same name that a person may read, if any.

        Such a room has a ``~`` suffix on this node, because ``room`` had already taken
        the name.
        """
        for name in reversed(self._rooms.by_name):
            base, separator, _ = name.partition("~")
            is_namesake = bool(separator) and base == room.name
            if is_namesake and self.may_read(PrivateRoom(name), person):
                return PrivateRoom(name)
        return None

    def namesakes(self, name: RoomName, person: PersonId) -> list[PrivateRoomView]:
        """Describe the readable rooms that have a name, with or without a suffix."""
        names = (each for each in self._rooms.by_name if each.partition("~")[0] == name)
        views = (self.view(PrivateRoom(each), person) for each in names)
        return [view for view in views if view is not None]

    def _reader(self, room: PrivateRoom, person: PersonId) -> RoomReader | None:
        summary = self._rooms.by_name.get(room.name)
        return None if summary is None else summary.readers.get(person)

    # --- Rooms ------------------------------------------------------------------------

    def known(self, room: PrivateRoom) -> KnownRoom:
        """
        Return an up-to-date room, or an empty placeholder if the room is unknown.

        This raises ``RefusedError`` if the disk cannot be read.
        """
        summary = self._rooms.by_name.get(room.name)
        return self._unknown if summary is None else self._rooms.get(summary.id)

    def member_nodes(self, room: PrivateRoom) -> frozenset[AuthorKey]:
        """Return the nodes of a room's members."""
        readers = self.known(room).roster.readers
        return frozenset(map(self._state.people.devices.node_of, readers))

    def devices_in(self, room: PrivateRoom, person: PersonId) -> frozenset[AuthorKey]:
        """Return the devices from which a person may have written in a room."""
        grant = self.known(room).roster.members.get(person)
        return frozenset(() if grant is None else grant.devices(self._state.people))

    def view(self, room: PrivateRoom, person: PersonId) -> PrivateRoomView | None:
        """Describe a room as a local person sees it, or return None without access."""
        if not self.may_read(room, person):
            return None
        summary = self._rooms.by_name[room.name]
        reader = summary.readers[person]
        continues, _ = next(self.earlier_rooms(room, person), (None, 0))
        return PrivateRoomView(
            room=room,
            id=summary.id,
            state=reader.state,
            invited_by=reader.invited_by,
            members=summary.members,
            not_invited=summary.not_invited,
            not_removed=reader.not_removed,
            invited_by_removed=summary.invited_by_removed,
            is_stranded=summary.is_stranded,
            continued_in=self.successor(room, person),
            continues=continues,
        )

    # --- Stranded rooms ---------------------------------------------------------------

    def successor(self, room: PrivateRoom, person: PersonId) -> PrivateRoom | None:
        """
        Return the room in which a stranded room continues for a person, if any.

        Several members may have continued it at once. The room that the person has
        joined comes first, so that a later one cannot draw them away, and otherwise the
        oldest, so that the undecided members choose the same one.
        """
        old = self._rooms.by_name.get(room.name)
        if old is None or not old.is_stranded:
            return None
        candidates = [
            (
                reader.state is not RoomState.JOINED,
                new.continues.order_key,
                new.id,
                new.name,
            )
            for new in self._rooms.by_name.values()
            if new.continues and self._rooms.predecessor_of(new) is old
            if (reader := new.readers.get(person)) and reader.is_member
        ]
        return PrivateRoom(min(candidates)[-1]) if candidates else None

    def joined_successor(
        self, room: PrivateRoom, person: PersonId
    ) -> PrivateRoom | None:
        """Return the room in which a room continues, if the person has accepted it."""
        new = self.successor(room, person)
        reader = None if new is None else self._reader(new, person)
        return new if reader and reader.state is RoomState.JOINED else None

    def listed_name(self, room: PrivateRoom, person: PersonId) -> str:
        """
        Return a room's name in a person's list of conversations.

        Once the person has accepted a room that continues another, it is listed under
        the other room's name. Their IDs never change.
        """
        name = room.name
        later = room
        for earlier, _ in self.earlier_rooms(room, person):
            # Someone who has left the earlier room has no successor for it.
            is_replaced = self.successor(earlier, person) in (later, None)
            reader = self._reader(later, person)
            if not is_replaced or reader is None or reader.state is RoomState.INVITED:
                break
            name = earlier.name
            later = earlier
        return f"{name} (old room)" if self.joined_successor(room, person) else name

    def earlier_rooms(
        self, room: PrivateRoom, person: PersonId
    ) -> Iterator[tuple[PrivateRoom, int]]:
        """
        Yield the rooms that a room continues and that a person may read, latest first.

        Each comes with the order key at which it was continued.
        """
        new = self._rooms.by_name.get(room.name)
        seen = {room.name}
        while new is not None and new.continues is not None:
            old = self._rooms.predecessor_of(new)
            if old is None or old.name in seen or person not in old.readers:
                return
            seen.add(old.name)
            yield PrivateRoom(old.name), new.continues.order_key
            new = old

    def is_admin(self, room: PrivateRoom, person: PersonId) -> bool:
        """Return whether a person is a private room's founder or one of its admins."""
        summary = self._rooms.by_name.get(room.name)
        members = () if summary is None else summary.members
        return any(each.person == person and each.is_admin for each in members)

    def snapshot_topic(self, room: PrivateRoom) -> tuple[int, str]:
        """
        Return the order key and text of the topic in our invitation.

        A key beyond ours is replaced with 0, because that topic would otherwise
        override every later one.
        """
        summary = self._rooms.by_name.get(room.name)
        if summary is None or not summary.invited_topic.text:
            return 0, ""
        topic = summary.invited_topic
        is_plausible = topic.order_key <= self._state.clock.value
        return (topic.order_key if is_plausible else 0), topic.text
