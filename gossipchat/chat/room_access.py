"""Decide what local people can see of private rooms, and describe the rooms to them."""

from collections.abc import Iterable
from itertools import chain, islice

from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.known_room import KnownRoom, RoomSnapshot
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.room_roster import MAX_MEMBERS, RoomStatement
from gossipchat.chat.room_view import PrivateRoomView, RoomMember, RoomState
from gossipchat.chat.rules import RoomRules
from gossipchat.chat.state import ChatState
from gossipchat.errors import NotAdmittedError, RefusedError
from gossipchat.identity.person import AccountId, PersonId
from gossipchat.identity.roster.statements import TeamRank
from gossipchat.types import AuthorKey, EntryId

MAX_LISTED_VOID_CHANGES = 10
"""Maximum number of invalidated invitations, and of invalidated removals, that are
listed when a room is described to a client."""

MAX_SNAPSHOT_RULES = 4 * MAX_MEMBERS
"""Maximum number of rules that are sent with an invitation, or accepted from one."""


class RoomAccess:
    """A read-only view of private rooms: their members, rules and access rights."""

    def __init__(self, state: ChatState, rooms: PrivateRooms) -> None:
        self._state = state
        self._rooms = rooms
        self._unknown = KnownRoom(b"", state.local_key, state.people, state.local_key)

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
    ) -> tuple[KnownRoom, RoomStatement]:
        """
        Return an up-to-date room and the statement that makes a local person a member.

        Raises:
            NotAdmittedError: The person is not a member.
            RefusedError: The account has been removed, or the room is still loading.
        """
        self.require_account(person)
        known = self.known(room)
        self._rooms.refresh(known)
        if known.is_loading:
            raise RefusedError(f"{room.name} is still being read from disk; try again")
        if person in known.roster.members:
            return known, known.roster.members[person]
        namesake = self.readable_namesake(room, person)
        hint = "ask an operator to invite you"
        if namesake is not None:
            hint = f"did you mean {namesake.name}?"
        raise NotAdmittedError(f"you are not a member of {room.name}; {hint}", "i")

    def may_read(self, room: PrivateRoom, person: PersonId) -> bool:
        """Return whether a local person may read a private room."""
        is_local = self._state.people.local_account(person) is not None
        return is_local and self.known(room).roster.may_read(person)

    def history_start(self, room: PrivateRoom, person: PersonId) -> int:
        """
        Return the hybrid timestamp from which a local member may read a room's history.
        """
        return self.known(room).roster.history_start(person)

    def readable_rooms(self, person: PersonId) -> list[PrivateRoom]:
        """Return the private rooms that a local person may read, sorted by name."""
        rooms = map(PrivateRoom, sorted(self._rooms.by_name))
        return [room for room in rooms if self.may_read(room, person)]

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

    # --- Rooms ------------------------------------------------------------------------

    def known(self, room: PrivateRoom) -> KnownRoom:
        """
        Return a private room's state, or an empty placeholder if the room is unknown.
        """
        return self._rooms.by_name.get(room.name) or self._unknown

    def room_created_by(self, id: EntryId) -> PrivateRoom:
        """Return the room that the local entry ``id`` created."""
        return next(
            PrivateRoom(name)
            for name, known in reversed(self._rooms.by_name.items())
            if any(record.id == id for record in known.snapshots)
        )

    def member_nodes(self, room: PrivateRoom) -> frozenset[AuthorKey]:
        """Return the nodes of a room's members."""
        return frozenset(self.known(room).roster.readers)

    # --- Rules and the topic ----------------------------------------------------------

    def rules(self, room: PrivateRoom) -> RoomRules:
        """Return a private room's rules. Its operators come from its member list."""
        known = self.known(room)
        operators = [
            person
            for person, grant in known.roster.members.items()
            if grant.grant.role is not TeamRank.MEMBER
        ]
        hlc, snapshots = self._trusted_snapshots(known)
        changes = chain.from_iterable(snapshot.rules for snapshot in snapshots)
        return self._state.rules.for_room(room.name).for_private_room(
            operators, islice(changes, MAX_SNAPSHOT_RULES), hlc
        )

    def has_rules(self, room: PrivateRoom) -> bool:
        """Return whether a private room has any rules that could restrict sending."""
        if self._state.rules.for_room(room.name).created_ms is not None:
            return True
        return any(
            snapshot.rules
            for snapshots in self.known(room).opened_snapshots.values()
            for snapshot in snapshots.values()
        )

    def snapshot_topic(self, room: PrivateRoom) -> tuple[int, str]:
        """Return the hybrid timestamp and text of the topic in our invitation."""
        hlc, snapshots = self._trusted_snapshots(self.known(room))
        topic = max((snapshot.topic for snapshot in snapshots), default="")
        return (hlc, topic) if topic else (0, "")

    def _trusted_snapshots(self, known: KnownRoom) -> tuple[int, list[RoomSnapshot]]:
        """
        Return the timestamp of our invitation, and the topic and rules sent with it.

        Of the invitations of the room's current local members, only the earliest is
        trusted. A timestamp in the future is replaced with 0, because the invitation's
        rules would otherwise override every change that an operator makes.
        """
        roster = known.roster
        invitations = [
            known.statements.get(grant.invitation, grant)
            for person, grant in roster.local_grants.items()
            if person in roster.members
        ]
        if not invitations:
            return 0, []
        invitation = min(invitations, key=lambda grant: (grant.terms.hlc, grant.id))
        snapshots = known.opened_snapshots.get(invitation.membership, {})
        is_plausible = invitation.terms.hlc <= self._state.clock.value
        hlc = invitation.terms.hlc if is_plausible else 0
        return hlc, [snapshots[id] for id in sorted(snapshots)]

    # --- Views ------------------------------------------------------------------------

    def view(self, room: PrivateRoom, person: PersonId) -> PrivateRoomView | None:
        """Describe a room as a local person sees it, or return None without access."""
        if not self.may_read(room, person):
            return None
        known = self.known(room)
        roster = known.roster
        grant = roster.local_grants[person]
        (inviter,) = _describe(known, [roster.inviter_of(grant)])
        if person not in roster.members:
            has_left = grant.membership in roster.leaves
            state = RoomState.LEFT if has_left else RoomState.REMOVED
            return PrivateRoomView(
                room=room, id=known.id, state=state, invited_by=inviter
            )

        void = [known.statements[item.statement.id] for item in roster.roster.void]
        not_invited = [item.person for item in void if _is_void_invitation(known, item)]
        not_removed = [
            item.person
            for item in void
            if _is_void_removal(known, item) and roster.outranks(person, item.person)
        ]
        members = sorted(roster.members, key=lambda id: _seniority(known, id))
        return PrivateRoomView(
            room=room,
            id=known.id,
            state=RoomState.JOINED if known.has_joined(grant) else RoomState.INVITED,
            invited_by=inviter,
            members=_describe(known, members),
            not_invited=_describe(known, not_invited[:MAX_LISTED_VOID_CHANGES]),
            not_removed=_describe(known, not_removed[:MAX_LISTED_VOID_CHANGES]),
        )


def _is_void_invitation(known: KnownRoom, void: RoomStatement) -> bool:
    """
    Return whether an invalidated statement invited someone who is still not a member.

    The result is False if the person has been removed by a later statement.
    """
    if void.grant.role is None or void.person in known.roster.members:
        return False
    decision = known.roster.decisions.get(void.person)
    if decision is None:
        return True
    return decision.grant.role is None and decision.terms.hlc < void.terms.hlc


def _is_void_removal(known: KnownRoom, void: RoomStatement) -> bool:
    """Return whether an invalidated statement would have removed a current member."""
    grant = known.roster.members.get(void.person)
    if grant is None or void.grant.role is not None:
        return False
    return void.membership == grant.membership


def _seniority(known: KnownRoom, person: PersonId) -> tuple[bool, int, PersonId]:
    """Return a sort key that puts the founder first, then the earliest invited."""
    grant = known.roster.members[person]
    invitation = known.statements.get(grant.invitation, grant)
    return grant.grant.role is not TeamRank.OWNER, invitation.terms.hlc, person


def _describe(known: KnownRoom, people: Iterable[PersonId]) -> tuple[RoomMember, ...]:
    members = []
    for person in dict.fromkeys(people):
        grant = known.roster.members.get(person)
        role = known.roster.role_of(person)
        member = RoomMember(
            person=person,
            is_founder=role is TeamRank.OWNER,
            is_operator=role in (TeamRank.OWNER, TeamRank.ADMIN),
            has_joined=grant is not None and known.has_joined(grant),
        )
        members.append(member)
    return tuple(members)
