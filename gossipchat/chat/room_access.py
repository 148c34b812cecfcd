"""
Map the seats of private rooms to people, and decide what local people can see.

A seat names a node and an account on it. The person's ID is derived from the two, so an
inviter cannot make a seat on one node pass for a person on another.
"""

from collections.abc import Iterable
from itertools import chain, islice

from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.known_room import KnownRoom, RoomWelcome
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.room_members import MAX_MEMBERS, Seat
from gossipchat.chat.room_view import PrivateRoomView, RoomMember, RoomState
from gossipchat.chat.rules import RoomRules
from gossipchat.chat.state import ChatState
from gossipchat.errors import NotAdmittedError, RefusedError
from gossipchat.identity.person import OWNER, AccountId, PersonId
from gossipchat.types import AuthorKey, EntryId

MAX_LISTED_VOID_CHANGES = 10
"""Maximum number of void invitations, and of void removals, in a room's view."""

MAX_WELCOME_RULES = 4 * MAX_MEMBERS
"""Maximum number of rules that are sent with an invitation, or accepted from one."""


class RoomAccess:
    """A read-only view of private rooms: their members, rules and access rights."""

    def __init__(self, state: ChatState, rooms: PrivateRooms) -> None:
        self._state = state
        self._rooms = rooms
        self._local_key = state.local_key

    # --- Access -----------------------------------------------------------------------

    def require_account(self, person: PersonId) -> AccountId:
        """Return a person's account on this node, or raise RefusedError."""
        account = self._state.people.local_account(person)
        if account is None:
            nick = self._state.people.get(person).nick
            raise RefusedError(f"{nick} has no account on this node; was it removed?")
        return account

    def require_member(
        self, room: PrivateRoom, person: PersonId
    ) -> tuple[KnownRoom, Seat]:
        """
        Return a room, and the seat that a local person uses in it.

        Raises:
            NotAdmittedError: The person is not a member.
            RefusedError: The account has been removed, or the room is still loading.
        """
        self.require_account(person)
        known = self.known(room)
        seats = self.seats_of(known, person, self.local_seats(known))
        if seats:
            return known, seats[0]
        if known.is_loading:
            raise RefusedError(f"{room.name} is still being read from disk; try again")
        namesake = self.readable_namesake(room, person)
        hint = "ask a member to invite you"
        if namesake is not None:
            hint = f"did you mean {namesake.name}?"
        raise NotAdmittedError(f"you are not a member of {room.name}; {hint}", "i")

    def may_read(self, room: PrivateRoom, person: PersonId) -> bool:
        """
        Return whether a local person may read a private room.

        Every member may read the room. The node's owner also keeps the history after
        leaving or being removed, unless someone else on this node has been in the room.
        The node may then have decrypted messages that were not meant for the owner.
        """
        if self._state.people.local_account(person) is None:
            return False
        known = self.known(room)
        if self.seats_of(known, person, self.local_seats(known)):
            return True
        ever_invited = {
            self.person_in(known, seat)
            for seat in known.members.seats.values()
            if seat.node == self._local_key
        }
        return person == self._state.people.owner and ever_invited == {person}

    def history_start(self, room: PrivateRoom, person: PersonId) -> int:
        """
        Return the hybrid timestamp before which a local member may read nothing.

        Encryption keeps a node from reading what was sent before its invitation. That
        does not separate the people on one node, because they share its keys and its
        database. The result is 0 unless the node may have decrypted earlier messages
        for someone else.
        """
        known = self.known(room)
        own_starts = []
        other_starts = []
        for seat in known.members.seats.values():
            if seat.node != self._local_key:
                continue
            if self.person_in(known, seat) != person:
                # Shared keys can be older than the seat of the member who shared them.
                has_old_keys = seat.invitation.shares_history
                other_starts.append(0 if has_old_keys else seat.history_start)
            elif seat.is_member:
                own_starts.append(seat.history_start)
        start = min(own_starts, default=0)
        return start if any(other < start for other in other_starts) else 0

    def readable_rooms(self, person: PersonId) -> list[PrivateRoom]:
        """Return the private rooms that a local person may read, sorted by name."""
        rooms = map(PrivateRoom, sorted(self._rooms.by_name))
        return [room for room in rooms if self.may_read(room, person)]

    def readable_namesake(
        self, room: PrivateRoom, person: PersonId
    ) -> PrivateRoom | None:
        """Return the newest readable room that has this room's name plus a suffix."""
        for name in reversed(self._rooms.by_name):
            base, separator, _ = name.partition("~")
            is_namesake = bool(separator) and base == room.name
            if is_namesake and self.may_read(PrivateRoom(name), person):
                return PrivateRoom(name)
        return None

    # --- Rooms and seats --------------------------------------------------------------

    def known(self, room: PrivateRoom) -> KnownRoom:
        """Return what is known about a room, which is nothing for an unknown name."""
        return self._rooms.by_name.get(room.name) or KnownRoom(id=b"")

    def room_created_by(self, id: EntryId) -> PrivateRoom:
        """Return the room that the local entry ``id`` created."""
        return next(
            PrivateRoom(name)
            for name, known in reversed(self._rooms.by_name.items())
            if any(record.id == id for record in known.records.values())
        )

    def member_nodes(self, room: PrivateRoom) -> frozenset[AuthorKey]:
        """Return the nodes of a room's members."""
        return self.known(room).members.nodes

    def person_in(self, known: KnownRoom, seat: Seat) -> PersonId:
        """
        Return the person who holds a seat.

        If this node does not know the seat's account, it assumes the owner of the
        seat's node.
        """
        note = self._rooms.note_of(known, seat)
        return self._state.people.person_on(seat.node, note.account if note else OWNER)

    def local_seats(self, known: KnownRoom) -> list[Seat]:
        """Return the seats of the current members who are on this node."""
        return [seat for seat in known.members.members if seat.node == self._local_key]

    def seats_of(
        self, known: KnownRoom, person: PersonId, among: Iterable[Seat]
    ) -> list[Seat]:
        """Return a person's seats, the one in use first. Each invitation adds one."""
        seats = [seat for seat in among if self.person_in(known, seat) == person]
        return sorted(seats, key=known.precedence) if len(seats) > 1 else seats

    # --- Rules and the topic ----------------------------------------------------------

    def rules(self, room: PrivateRoom) -> RoomRules:
        """Return a private room's rules. Its operators come from its member list."""
        known = self.known(room)
        operators = [
            self.person_in(known, seat)
            for seat in known.members.members
            if seat.is_operator
        ]
        hlc, welcomes = self._trusted_welcomes(known)
        changes = chain.from_iterable(welcome.rules for welcome in welcomes)
        return self._state.rules.for_room(room.name).for_private_room(
            operators, islice(changes, MAX_WELCOME_RULES), hlc
        )

    def has_rules(self, room: PrivateRoom) -> bool:
        """Return whether a private room has any rules that could restrict sending."""
        if self._state.rules.for_room(room.name).created_ms is not None:
            return True
        return any(
            welcome.rules
            for welcomes in self.known(room).opened_welcomes.values()
            for welcome in welcomes.values()
        )

    def welcome_topic(self, room: PrivateRoom) -> tuple[int, str]:
        """Return the hybrid timestamp and text of the topic in our invitation."""
        hlc, welcomes = self._trusted_welcomes(self.known(room))
        topic = max((welcome.topic for welcome in welcomes), default="")
        return (hlc, topic) if topic else (0, "")

    def _trusted_welcomes(self, known: KnownRoom) -> tuple[int, list[RoomWelcome]]:
        """
        Return the timestamp of this node's invitation and the welcomes sent with it.

        Only the invitation in use is trusted, and a timestamp in the future counts as
        0. Otherwise, any member could set the rules by inviting this node again.
        """
        seats = self.local_seats(known) if known.opened_welcomes else []
        if not seats:
            return 0, []
        seat = min(seats, key=known.precedence)
        welcomes = known.opened_welcomes.get(seat.id, {})
        is_plausible = seat.invitation.hlc <= self._state.clock.value
        hlc = seat.invitation.hlc if is_plausible else 0
        return hlc, [welcomes[id] for id in sorted(welcomes)]

    # --- Views ------------------------------------------------------------------------

    def view(self, room: PrivateRoom, person: PersonId) -> PrivateRoomView | None:
        """Describe a room as a local person sees it, or return None without access."""
        if not self.may_read(room, person):
            return None
        known = self.known(room)
        all_seats = known.members.seats
        own_seats = self.seats_of(known, person, all_seats.values())
        seat = max(own_seats, key=lambda own: (own.is_member, own.invitation.hlc))
        # The founder has no inviter, and is shown as having invited themselves.
        (inviter,) = self._members_in(known, [all_seats.get(seat.invitation.by, seat)])
        if not seat.is_member:
            state = RoomState.LEFT if seat.leaves else RoomState.REMOVED
            return PrivateRoomView(
                room=room, id=known.id, state=state, invited_by=inviter
            )

        has_joined = any(own.is_member and known.has_joined(own) for own in own_seats)
        return PrivateRoomView(
            room=room,
            id=known.id,
            state=RoomState.JOINED if has_joined else RoomState.INVITED,
            invited_by=inviter,
            members=self._members_in(known, known.members.members),
            not_invited=self._void_invitations(known),
            not_removed=self._void_removals(known, seat),
        )

    def _void_invitations(self, known: KnownRoom) -> tuple[RoomMember, ...]:
        seats = known.members.seats.values()
        valid_nodes = {seat.node for seat in seats if seat.is_valid}
        void = [seat for seat in seats if seat.node not in valid_nodes]
        return self._members_in(known, void[-MAX_LISTED_VOID_CHANGES:])

    def _void_removals(self, known: KnownRoom, viewer: Seat) -> tuple[RoomMember, ...]:
        """Return the members whose removal is void and can be repeated by a viewer."""
        void = [
            seat
            for seat in known.members.not_removed
            if seat.is_member and viewer.may_remove(seat)
        ]
        return self._members_in(known, void[-MAX_LISTED_VOID_CHANGES:])

    def _members_in(
        self, known: KnownRoom, seats: Iterable[Seat]
    ) -> tuple[RoomMember, ...]:
        """Describe the people in some seats, merging the seats of the same person."""
        by_person: dict[PersonId, list[Seat]] = {}
        for seat in seats:
            by_person.setdefault(self.person_in(known, seat), []).append(seat)
        return tuple(
            RoomMember(
                person=person,
                is_founder=any(seat.is_founder for seat in own_seats),
                is_operator=any(seat.is_operator for seat in own_seats),
                has_joined=any(map(known.has_joined, own_seats)),
            )
            for person, own_seats in by_person.items()
        )
