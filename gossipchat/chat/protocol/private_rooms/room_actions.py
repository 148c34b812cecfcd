"""
Check the requests of local people to create private rooms and change their members.

Decisions are made when a request is signed, not when it is queued. At that point,
``LocalFeed`` calls this module to check who is a member, and whether the action is
allowed.
"""

from collections.abc import Iterator
from hashlib import sha256
from typing import TypeGuard

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError
from gossipchat.base.memory import KIB
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.bodies import Invitation, Kick, RoleChange, RosterNotice
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import EntryDraft
from gossipchat.chat.protocol.core.events import (
    CreateRoomRequest,
    JoinRoomRequest,
    LeaveRoomRequest,
    RoomRequest,
    SendRequest,
)
from gossipchat.chat.protocol.core.room_roster import (
    MAX_MEMBERS,
    AccountHost,
    RoomTerms,
    new_room,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom, RoomSnapshot
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.protocol.private_rooms.room_signer import (
    RoomSigner,
    change_entry,
    has_space,
    snapshot_entries,
)
from gossipchat.chat.protocol.private_rooms.sender_keys import SenderKeys
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.room_names import new_private_room_name
from gossipchat.chat.team.person import OWNER, Person
from gossipchat.chat.team.roster.changes import sign_grant
from gossipchat.chat.team.roster.evaluation import evaluate
from gossipchat.chat.team.roster.statements import TeamRank

ROOM_RESERVE_BYTES = 64 * KIB
"""The memory for summaries that must be free before an account can create a room."""

MAX_EVALUATED_STATEMENTS = 5000
"""Number of statements that signing ``Additions`` may evaluate in one reactor turn, at
about 10 microseconds each. See ``KnownRoom.roster_for_signing``."""

Step = EntryDraft | SendRequest | JoinRoomRequest
"""One of the entries that make up a change to a private room. Messages and joins remain
requests until the entry's ID is known, which ``SenderKeys`` needs."""


def changes_members(request: SendRequest) -> bool:
    """Return whether a message may change a private room's members or admins."""
    if not isinstance(request.conversation, PrivateRoom):
        return False
    return isinstance(request.body, RosterNotice)


def is_addition(request: RoomRequest | SendRequest) -> TypeGuard[SendRequest]:
    """Return whether a request is an invitation or appoints an admin."""
    if not isinstance(request, SendRequest):
        return False
    body = request.body
    is_promotion = isinstance(body, RoleChange) and body.is_admin
    return is_promotion or isinstance(body, Invitation)


def are_alike(first: SendRequest, second: SendRequest) -> bool:
    """Return whether two requests have the same sender, room and kind."""
    return (
        first.sender == second.sender
        and first.conversation == second.conversation
        and first.body.kind is second.body.kind
    )


class Additions:
    """
    Consecutive invitations, or promotions, that are signed before any is on disk.

    The message of every change needs a new key for every member's devices. One by one,
    inviting everyone would thus take quadratic time.

    Changes are made together only if none affects whether or how another is signed.
    A removal never qualifies, because the removed person could read the later reasons.

    Attributes:
        people: The people whom the changes so far are about.
        devices: The devices of those people.
    """

    def __init__(self) -> None:
        self.people: set[PersonId] = set()
        self.devices: set[AuthorKey] = set()
        self._last: SendRequest | None = None
        self._evaluated = 0
        self._has_all_history = False

    def add(self, known: KnownRoom, request: SendRequest, person: Person) -> None:
        """Record that a change to a person has been planned."""
        self.people.add(person.id)
        self.devices.update(person.devices)
        self._last = request
        self._evaluated += len(known.statements_around([person.id], request.sender))
        grant = known.roster.members[request.sender]
        self._has_all_history = known.roster.granted_start(grant) == 0

    def can_take(self, request: RoomRequest | SendRequest) -> bool:
        """Return whether a request can be planned before the others are on disk."""
        if self._last is None or self._evaluated >= MAX_EVALUATED_STATEMENTS:
            return False
        if not is_addition(request) or not are_alike(self._last, request):
            return False
        body = request.body
        # Inviting a local person can cost the inviter the right to share the history.
        if isinstance(body, Invitation) and body.shares_history:
            return self._has_all_history and body.person not in self.people
        return isinstance(body, RosterNotice) and body.person not in self.people


class RoomActions:
    """
    Turn a request to change a private room into the entries that carry it out.

    A method that raises UsageError or RefusedError leaves the room unchanged.
    """

    def __init__(
        self,
        state: ChatState,
        rooms: PrivateRooms,
        access: RoomAccess,
        keys: SenderKeys,
        signer: RoomSigner,
    ) -> None:
        self._state = state
        self._people = state.people
        self._device_of = state.devices.writer_for
        self._rooms = rooms
        self._access = access
        self._keys = keys
        self._signer = signer

    def plan(
        self, request: RoomRequest | SendRequest, additions: Additions
    ) -> list[Step]:
        """
        Check a request that affects a private room, and return the entries to write.

        The request creates, joins or leaves a room, or changes its members or
        admins. ``additions`` has the changes that are planned but not yet on disk. An
        invitation or promotion is added to them.
        """
        self._state.clock.tick()
        match request:
            case CreateRoomRequest():
                return self._create(request)
            case JoinRoomRequest():
                return [request]
            case LeaveRoomRequest():
                return self._leave(request)
            case SendRequest():
                return self._plan_message(request, additions)

    def check_invitable(self, inviter: PersonId, invitee: PersonId) -> None:
        """Raise RefusedError if a person cannot be invited to any private room."""
        person = self._people.get(invitee)
        if person.is_removed:
            raise RefusedError(f"cannot invite {person.nick}, who is no longer here")
        if not self._people.devices.encryption_keys_of(invitee):
            raise RefusedError(
                f"cannot invite {person.nick}: none of their devices is known yet; try"
                " again later"
            )
        # An invitation hands over the topic, the members and possibly all of history.
        self._people.trust.require(invitee, inviter)

    def _plan_message(self, message: SendRequest, additions: Additions) -> list[Step]:
        match message.body:
            case Invitation():
                return self._invite(message, message.body, additions)
            case Kick():
                return self._kick(message, message.body.person)
            case RoleChange():
                return self._change_role(message, message.body, additions)
            case _:
                return [message]

    def _begin_change(self, message: SendRequest) -> tuple[PrivateRoom, KnownRoom]:
        """Check that the sender is an admin of a room, and return the room."""
        room = message.conversation
        if not isinstance(room, PrivateRoom):
            raise TypeError(f"expected a private room, not {room!r}")
        known, grant = self._access.require_member(room, message.sender)
        self._access.require_unambiguous(room, message.sender)
        if grant.grant.role is TeamRank.MEMBER:
            raise RefusedError(
                f"you are not an admin of {room.name}; only admins can invite"
                " and remove members"
            )
        return room, known

    def _create(self, request: CreateRoomRequest) -> list[Step]:
        creator = request.sender
        self._people.local.require_account(creator)
        device = self._device_of(creator)
        # Anyone who signs in here could otherwise fill the node's memory with rooms.
        if creator != self._people.owner and not has_space(
            self._rooms.memory, device.key, ROOM_RESERVE_BYTES
        ):
            raise RefusedError("the people on this node have created too many rooms")
        snapshot = RoomSnapshot(name=new_private_room_name(request.name))
        nonce = self._rooms.cipher.random_bytes(16)
        room = replace(
            new_room(self._people, creator, nonce),
            root_keys=frozenset([device.key]),
        )
        terms = RoomTerms(
            order_key=self._state.clock.value,
            host=self._host_of(creator),
            nonce=nonce,
            continues=request.continues,
        )
        grant = sign_grant(
            evaluate(room, ()),
            device.author.signing_key,
            signer=None,
            person=creator,
            role=TeamRank.OWNER,
            keep=(),
            terms=msgpack.encode(terms),
        )
        envelopes = self._signer.encrypt_snapshots(
            room.id, [snapshot], by=creator, to=creator
        )
        return [change_entry(grant), *snapshot_entries(room.id, grant.id, envelopes)]

    def _invite(
        self, message: SendRequest, invitation: Invitation, additions: Additions
    ) -> list[Step]:
        room, known = self._begin_change(message)
        inviter = message.sender
        invitee = invitation.person
        self._check_invitee(room, known, inviter, invitee, additions)
        start = self._state.clock.value
        if invitation.shares_history:
            # The node's keys would include some that were not meant for the inviter.
            if known.roster.history_start(inviter) > 0:
                raise RefusedError(
                    f"you cannot share the history of {room.name}, because you were"
                    " invited without it; invite without history, or ask a member who"
                    " has the whole history"
                )
            start = known.roster.granted_start(known.roster.members[inviter])

        snapshots = self._signer.snapshots(room, message.room_topic)
        envelopes = self._signer.encrypt_snapshots(
            known.id, snapshots, by=inviter, to=invitee
        )
        terms = RoomTerms(
            host=self._host_of(invitee),
            history_start=start,
            shares_history=invitation.shares_history,
            snapshots=tuple(sha256(envelope.box).digest() for envelope in envelopes),
        )
        (grant,) = self._signer.sign(known, inviter, invitee, TeamRank.MEMBER, terms)
        additions.add(known, message, self._people.get(invitee))
        return [
            change_entry(grant),
            *snapshot_entries(known.id, grant.id, envelopes),
            message,
        ]

    def _check_invitee(
        self,
        room: PrivateRoom,
        known: KnownRoom,
        inviter: PersonId,
        invitee: PersonId,
        additions: Additions,
    ) -> None:
        person = self._people.get(invitee)
        roster = known.roster
        if invitee in roster.members:
            raise RefusedError(f"{person.nick} is already a member of {room.name}")
        self.check_invitable(inviter, invitee)
        if roster.role_of(invitee) is TeamRank.OWNER:
            raise RefusedError(
                f"{person.nick} founded {room.name} and cannot return after leaving"
                " it; create a new room"
            )
        if not roster.outranks(inviter, invitee):
            raise RefusedError(
                f"{person.nick} left {room.name} as an admin, and cannot be invited"
                " back until the founder's device has been online to confirm the"
                " departure; try again later"
            )
        if len(roster.members) + len(additions.people) >= MAX_MEMBERS:
            raise RefusedError(f"{room.name} is full ({MAX_MEMBERS} members)")
        limit = known.max_readers(invitations=len(additions.people) + 1)
        if len(roster.readers.union(additions.devices, person.devices)) > limit:
            raise RefusedError(f"{room.name} is full ({limit} devices)")
        if self._state.rules.for_room(room).is_archived:
            raise RefusedError(f"{room.name} is archived; restore it to invite people")

    def _host_of(self, person: PersonId) -> AccountHost | None:
        """
        Return the node and account of a person who is not on a team's roster, or None.
        """
        for device in self._people.devices.of(person):
            account = self._people.devices.account_on(person, device)
            if account is not None and (
                self._people.roster is None or account != OWNER
            ):
                return AccountHost(
                    device=device,
                    account=account,
                    encryption_key=self._people.devices.published_key_of(person),
                )
        return None

    def _kick(self, message: SendRequest, person: PersonId) -> list[Step]:
        room, known = self._begin_change(message)
        roster = known.roster
        remover = message.sender
        nick = self._people.get(person).nick
        # Someone who has left is still on the roster, and can be removed from it.
        if roster.role_of(person) is None:
            raise RefusedError(f"{nick} is not a member of {room.name}")
        if roster.role_of(person) is TeamRank.OWNER:
            raise RefusedError(f"the founder of {room.name} cannot be removed")
        if not roster.outranks(remover, person):
            raise RefusedError(f"only the founder of {room.name} can remove {nick}")
        hosted = self._hosted_invitees(known, person)
        removed = [person, *(id for id in hosted if roster.outranks(remover, id))]
        # Send the message first, so that the removed member can read the reason. A room
        # that is over its limit cannot have messages, but must allow removals.
        steps: list[Step] = [] if self._keys.encryption_problem(known) else [message]
        for id in removed:
            steps += self._signer.removal_entries(known, remover, id, is_requested=True)
        return steps

    def _hosted_invitees(self, known: KnownRoom, host: PersonId) -> Iterator[PersonId]:
        """
        Yield the other people on a person's node that the same node invited to a room.

        They are removed along with the person, who could otherwise use them to keep
        reading the room. Those on the local node are not included.
        """
        devices = set(self._people.devices.of(host)) - {self._state.devices.own.key}
        for person, grant in known.roster.members.items():
            signer = known.statements.get(grant.invitation, grant).signed.signer
            if signer not in devices or person == host:
                continue
            nodes = map(self._people.devices.node_of, grant.devices(self._people))
            if signer in nodes and self._people.devices.person_on(signer) == host:
                yield person

    def _change_role(
        self, message: SendRequest, change: RoleChange, additions: Additions
    ) -> list[Step]:
        room, known = self._begin_change(message)
        founder = message.sender
        person = change.person
        if known.roster.role_of(founder) is not TeamRank.OWNER:
            raise RefusedError(f"only the founder of {room.name} can change its admins")
        if person == founder:
            raise RefusedError(f"the founder of {room.name} is always an admin")
        grant = known.roster.members.get(person)
        if grant is None:
            nick = self._people.get(person).nick
            raise RefusedError(f"{nick} is not a member of {room.name}")
        role = TeamRank.ADMIN if change.is_admin else TeamRank.MEMBER
        if grant.grant.role is role:
            return [message]
        terms = self._signer.continued_terms(known, grant)
        tips = self._signer.cutoff_tips(known, grant)
        signed = self._signer.sign(known, founder, person, role, terms, tips)
        if change.is_admin:
            additions.add(known, message, self._people.get(person))
        return [*map(change_entry, signed), message]

    def _leave(self, request: LeaveRoomRequest) -> list[Step]:
        known, grant = self._access.require_member(request.room, request.sender)
        return [*self._signer.leave_entries(known, grant, is_requested=True)]
