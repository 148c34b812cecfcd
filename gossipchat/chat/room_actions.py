"""
Carry out the actions of local people in private rooms.

Decisions are made when a request is signed, not when it is queued. At that point,
``LocalFeed`` calls this module to check who is a member, whether the action is allowed,
and whether the current key was shared with exactly the current members.
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from itertools import islice
from typing import NamedTuple

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.chat import room_members
from gossipchat.chat.bodies import Invitation, Kick, ModeChange, ModeChanges
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.encryption import NONCE_BYTES, MessageCipher, RoomKey
from gossipchat.chat.entries import EntryDraft, EntryKind
from gossipchat.chat.events import (
    CreateRoomRequest,
    InviteRequest,
    JoinRoomRequest,
    LeaveRoomRequest,
    RoomRequest,
    SendRequest,
)
from gossipchat.chat.known_room import (
    RECORD_OVERHEAD_BYTES,
    KnownRoom,
    RoomWelcome,
    SeatNote,
)
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.room_access import MAX_WELCOME_RULES, RoomAccess
from gossipchat.chat.room_members import MAX_MEMBERS, Act, HeldSpan, RoomChange, Seat
from gossipchat.chat.state import ChatState
from gossipchat.errors import RefusedError
from gossipchat.identity.person import OWNER, PersonId
from gossipchat.memory import MIB
from gossipchat.types import AuthorKey, EntryId, FeedId, batched, new_private_room_name

MAX_LOCAL_CHANGE_BYTES = 8 * MIB
"""Limit on the changes that this node publishes, which every node has to store."""

ADDITION_SHARE = 0.5
REMOVAL_SHARE = 0.9
AUTOMATIC_SHARE = 1 / 3
"""How much of that limit can be in use before each type of change is refused. Removals
have the largest share, so that a node at its limit can still remove members."""

HOSTED_SHARE = 0.5
"""The fraction of those shares that applies to everyone but the node's owner. An
account could otherwise use up the limit, and so prevent its own removal from a room."""

MAX_RETAINED_CHANGES = 400
MAX_REMOVAL_BYTES = 30_000
"""A removal must fit in one entry, so it retains at most ``MAX_RETAINED_CHANGES``
changes and as many of the newest epochs as fit in this size."""

MAX_WELCOMES = 400
"""Maximum number of welcomes per invitation, which lists the hash of each."""

WELCOME_TOPIC_BYTES = 16_384
RULES_PER_WELCOME = 8
MEMBERS_PER_WELCOME = 12
KEYS_PER_WELCOME = 800
"""The amounts that keep each welcome small enough for an entry."""


Step = EntryDraft | SendRequest | JoinRoomRequest
"""One entry to write. A message is passed to ``encrypt``, and a join to ``new_key``,
once the entry's ID is known."""


class _SenderKey(NamedTuple):
    cipher: MessageCipher
    generation: object
    """The ``MemberList.key_generation`` that the key was created for."""


def changes_members(request: SendRequest) -> bool:
    """Return whether a message may change a private room's members or operators."""
    if not isinstance(request.conversation, PrivateRoom):
        return False
    return isinstance(request.body, Invitation | Kick | ModeChanges)


class RoomActions:
    """
    The actions of local people in private rooms.

    A method that raises UsageError or RefusedError leaves the room unchanged.

    Attributes:
        access: Answers who is in a room and who may read it.
        cipher: This node's cipher.
    """

    def __init__(self, state: ChatState, rooms: PrivateRooms) -> None:
        self.access = RoomAccess(state, rooms)
        self.cipher = rooms.cipher
        self._state = state
        self._rooms = rooms
        self._author = state.author
        self._local_key = state.local_key
        self._keys: dict[bytes, _SenderKey] = {}
        """The current key of each local seat. A restart always creates new keys."""
        self._republished: set[EntryId] = set()
        self._ending_seats: set[tuple[Act, bytes]] = set()
        """The automatic leaves and removals that have already been queued."""
        self._automatic_change_bytes = rooms.local_change_bytes

    # --- Messages ---------------------------------------------------------------------

    def encrypt(
        self, room: PrivateRoom, sender: PersonId, plaintext: bytes, id: EntryId
    ) -> list[EntryDraft]:
        """
        Encrypt a message, and return its entry, preceded by a new key if needed.

        ``id`` is the ID that the first returned entry will get.
        """
        known, seat = self.access.require_member(room, sender)
        entries = []
        if seat.id not in self._keys:
            self._check_unambiguous(room, sender)
        if not self._has_current_key(known, seat, id.feed):
            entries.append(self.new_key(room, sender, id))
        nonce = self.cipher.random_bytes(NONCE_BYTES)
        body = self._keys[seat.id].cipher.encrypt(plaintext, nonce)
        return [*entries, EntryDraft(kind=EntryKind.ROOM_MESSAGE, body=body)]

    def new_key(self, room: PrivateRoom, sender: PersonId, id: EntryId) -> EntryDraft:
        """Create a member's next key, which is to be published as entry ``id``."""
        known, seat = self.access.require_member(room, sender)
        if len(known.members.nodes) > MAX_MEMBERS:
            raise RefusedError(
                f"{room.name} has more than {MAX_MEMBERS} members; no messages can be"
                " sent until an operator removes some members"
            )
        note = SeatNote(account=self.access.require_account(sender))
        secret, envelope = self.cipher.make_envelope(
            known.id, known.members.nodes, msgpack.encode(note)
        )
        room_key = RoomKey(room=known.id, by=seat.id, envelope=envelope)
        self._keys[seat.id] = _SenderKey(
            cipher=MessageCipher(secret, id, room_key),
            generation=known.members.key_generation,
        )
        return EntryDraft(kind=EntryKind.ROOM_KEY, body=msgpack.encode(room_key))

    def handle_write_failed(self) -> None:
        """Discard the current keys and queued changes, which may not be on disk."""
        self._keys.clear()
        self._republished.clear()
        self._ending_seats.clear()

    def _has_current_key(self, known: KnownRoom, seat: Seat, feed: FeedId) -> bool:
        """Return whether all members, and nobody else, can get the seat's last key."""
        key = self._keys.get(seat.id)
        return (
            key is not None
            and key.generation == known.members.key_generation
            and key.cipher.id.feed == feed
            and not self._is_trimmed(key.cipher.id)
        )

    def _check_unambiguous(self, room: PrivateRoom, sender: PersonId) -> None:
        """Guard against an attacker who takes a room's name by inviting us first."""
        known, seat = self.access.require_member(room, sender)
        if known.has_joined(seat):
            return
        other = self.access.readable_namesake(room, sender)
        if other is not None:
            inviter_seat = known.members.seats[seat.invitation.by]
            inviter = self.access.person_in(known, inviter_seat)
            raise RefusedError(
                f"{self._nick(inviter)} has invited you to {room.name}, but you also"
                f" have access to {other.name}; use that name, or join {room.name}"
                " first"
            )

    def _is_trimmed(self, id: EntryId) -> bool:
        """Return whether retention has deleted an entry from this node."""
        feeds = self._state.log.feeds_of(id.feed)
        # Replication may not know of our latest batch yet.
        if id.feed == self._author.feed:
            return any(id.seq <= feed.floor for feed in feeds)
        # Check ``holds`` too, because floors are lost when a database is replaced.
        return not any(id.seq > feed.floor and feed.holds(id.seq) for feed in feeds)

    def _nick(self, person: PersonId) -> str:
        return self._state.people.get(person).nick

    # --- Requested changes ------------------------------------------------------------

    def plan(self, request: RoomRequest | SendRequest) -> list[Step]:
        """Expand a room request, or a message that ``changes_members``, into steps."""
        self._state.tick()
        match request:
            case CreateRoomRequest():
                return [self._create(request)]
            case JoinRoomRequest():
                return [request]
            case LeaveRoomRequest():
                return self._leave_all_seats(request)
            case InviteRequest():
                message = SendRequest(
                    request_id=request.request_id,
                    sender=request.sender,
                    conversation=request.room,
                    body=request.invitation,
                    token=request.token,
                )
                return self._invite(message, request.invitation, request.topic)
            case SendRequest():
                return self._plan_message(request)

    def _plan_message(self, message: SendRequest) -> list[Step]:
        match message.body:
            case Invitation():
                return self._invite(message, message.body, topic="")
            case Kick():
                return self._kick(message, message.body.person)
            case ModeChanges():
                return self._change_operators(message, message.body.changes)
            case _:
                return [message]

    def _begin_change(
        self, message: SendRequest, share: float
    ) -> tuple[PrivateRoom, KnownRoom, Seat]:
        """Check that the sender can change a room, and return it with their seat."""
        room = message.conversation
        if not isinstance(room, PrivateRoom):
            raise TypeError(f"expected a private room, not {room!r}")
        self._check_quota(message.sender, share)
        known, seat = self.access.require_member(room, message.sender)
        self._check_unambiguous(room, message.sender)
        return room, known, seat

    def _check_quota(self, person: PersonId, share: float) -> None:
        if person != self._state.people.owner:
            share *= HOSTED_SHARE
        if self._rooms.local_change_bytes > share * MAX_LOCAL_CHANGE_BYTES:
            raise RefusedError(
                "this node has reached its limit on membership changes in private rooms"
            )

    def _create(self, request: CreateRoomRequest) -> EntryDraft:
        self._check_quota(request.sender, ADDITION_SHARE)
        note = SeatNote(
            account=self.access.require_account(request.sender),
            name=new_private_room_name(request.name),
        )
        id = self._local_key + self.cipher.random_bytes(16)
        _, envelope = self.cipher.make_envelope(
            id, [self._local_key], msgpack.encode(note)
        )
        change = RoomChange(
            room=id,
            author=self._local_key,
            act=Act.FOUND,
            hlc=self._state.clock.value,
            to=self._local_key,
            note=envelope,
        )
        return self._signed(change)

    def _invite(
        self, message: SendRequest, invitation: Invitation, topic: str
    ) -> list[Step]:
        room, known, by = self._begin_change(message, ADDITION_SHARE)
        invitee = invitation.person
        self._check_invitee(room, known, invitee)
        # The node's keys would include some that were not meant for the inviter.
        is_history_limited = self.access.history_start(room, message.sender) > 0
        if invitation.shares_history and is_history_limited:
            raise RefusedError(
                f"you cannot share the history of {room.name}, because you were invited"
                " without it; invite without history, or ask an earlier member"
            )
        welcomes = list(islice(self._welcomes(room, invitation, topic), MAX_WELCOMES))
        steps: list[Step] = []
        for device in self._state.people.devices_of(invitee):
            account = self._state.people.account_on(invitee, device)
            if account is not None:
                note = SeatNote(account=account, name=room.name.partition("~")[0])
                change = replace(
                    self._change(known, by, Act.INVITE, device),
                    shares_history=invitation.shares_history,
                )
                steps += self._invite_device(known, change, note, welcomes)
        if not steps:
            raise RefusedError(
                f"cannot invite {self._nick(invitee)}: none of their devices is known"
                " yet; try again later"
            )
        return [*steps, message]

    def _check_invitee(
        self, room: PrivateRoom, known: KnownRoom, invitee: PersonId
    ) -> None:
        person = self._state.people.get(invitee)
        members = known.members.members
        if self.access.seats_of(known, invitee, members):
            raise RefusedError(f"{person.nick} is already a member of {room.name}")
        if person.is_removed:
            raise RefusedError(f"cannot invite {person.nick}: the account was removed")
        # An invitation hands over the topic, the members and possibly all of history.
        self._state.people.require_trusted(invitee)
        if len(members) >= MAX_MEMBERS:
            raise RefusedError(f"{room.name} is full ({MAX_MEMBERS} members)")
        if self.access.rules(room).is_archived:
            raise RefusedError(f"{room.name} is archived; restore it to invite people")

    def _invite_device(
        self,
        known: KnownRoom,
        change: RoomChange,
        note: SeatNote,
        welcomes: Iterable[RoomWelcome],
    ) -> Iterator[EntryDraft]:
        """Yield the signed invitation for one device, followed by its welcomes."""
        device = AuthorKey(change.to)
        readers = [*known.members.nodes, device]
        _, encrypted_note = self.cipher.make_envelope(
            known.id, readers, msgpack.encode(note)
        )
        envelopes = [
            self.cipher.make_envelope(known.id, [device], msgpack.encode(welcome))[1]
            for welcome in welcomes
        ]
        change = replace(
            change,
            note=encrypted_note,
            welcomes=tuple(sha256(envelope.box).digest() for envelope in envelopes),
        )
        invitation = self._signed(change)
        yield invitation
        seat_id = room_members.change_id(invitation.body)
        for envelope in envelopes:
            welcome = RoomKey(room=known.id, by=seat_id, envelope=envelope)
            yield EntryDraft(kind=EntryKind.ROOM_WELCOME, body=msgpack.encode(welcome))

    def _welcomes(
        self, room: PrivateRoom, invitation: Invitation, topic: str
    ) -> Iterator[RoomWelcome]:
        """Yield the room's state, in parts that are each small enough for an entry."""
        known = self.access.known(room)
        if topic:
            truncated = topic.encode()[:WELCOME_TOPIC_BYTES].decode(errors="ignore")
            yield RoomWelcome(topic=truncated)
        rules = self.access.rules(room).as_changes()[:MAX_WELCOME_RULES]
        for changes in batched(rules, RULES_PER_WELCOME):
            yield RoomWelcome(rules=changes)
        for seats in batched(known.members.members, MEMBERS_PER_WELCOME):
            notes = {seat.id: self._rooms.note_of(known, seat) for seat in seats}
            people = {id: replace(note, name="") for id, note in notes.items() if note}
            yield RoomWelcome(people=people)
        if invitation.shares_history:
            for keys in batched(self._known_secrets(known), KEYS_PER_WELCOME):
                yield RoomWelcome(keys=keys)

    def _known_secrets(self, known: KnownRoom) -> Iterator[bytes]:
        for seat in known.members.seats.values():
            for record, room_key in known.keys_of(seat).items():
                secret = self._rooms.secret_of(known, record.id, room_key)
                if secret:
                    yield secret

    def _kick(self, message: SendRequest, person: PersonId) -> list[Step]:
        room, known, by = self._begin_change(message, REMOVAL_SHARE)
        if not by.is_operator:
            raise RefusedError(f"you are not an operator of {room.name}")
        seats = self._require_seats(known, person)
        if any(seat.is_founder for seat in seats):
            raise RefusedError(f"the founder of {room.name} cannot be removed")
        if not all(map(by.may_remove, seats)):
            raise RefusedError(
                f"only the founder of {room.name} can remove {self._nick(person)}"
            )
        seats += [
            seat
            for seat in self._seats_invited_by_own_node(known, person)
            if by.may_remove(seat) and seat not in seats
        ]
        # Send the message first, so that the removed member can read the reason. A room
        # that is over its limit cannot have messages, but must allow removals.
        steps: list[Step] = [message] if len(known.members.nodes) <= MAX_MEMBERS else []
        for seat in seats:
            steps.append(self._signed(self._ending_change(known, by, Act.REMOVE, seat)))
        return steps

    def _seats_invited_by_own_node(
        self, known: KnownRoom, owner: PersonId
    ) -> Iterator[Seat]:
        """
        Yield the seats that a remote node's owner has given to accounts on that node.

        They are removed with the owner, who could otherwise keep reading through them.
        """
        for seat in known.members.members:
            is_remote = seat.node != self._local_key
            is_self_invited = seat.node == seat.invitation.author
            if is_remote and is_self_invited and self._owner_of(seat.node) == owner:
                yield seat

    def _owner_of(self, node: AuthorKey) -> PersonId:
        return self._state.people.person_on(node, OWNER)

    def _require_seats(self, known: KnownRoom, person: PersonId) -> list[Seat]:
        seats = self.access.seats_of(known, person, known.members.members)
        if not seats:
            raise RefusedError(f"{self._nick(person)} is not a member of {known.name}")
        return seats

    def _change_operators(
        self, message: SendRequest, changes: Iterable[ModeChange]
    ) -> list[Step]:
        room, known, by = self._begin_change(message, ADDITION_SHARE)
        steps: list[Step] = []
        for change in changes:
            if change.mode != "o" or change.person is None:
                continue
            if not by.is_founder:
                raise RefusedError(
                    f"only the founder of {room.name} can change its operators"
                )
            for seat in self._require_seats(known, change.person):
                if not change.is_set:
                    steps += self._demote(known, by, seat)
                elif not seat.is_operator:
                    steps.append(self._signed(self._change(known, by, Act.OP, seat.id)))
        return [*steps, message]

    def _demote(self, known: KnownRoom, by: Seat, seat: Seat) -> Iterator[EntryDraft]:
        if seat.is_founder:
            raise RefusedError(f"the founder of {known.name} is always an operator")
        for rank in seat.ranks:
            ending = self._ending_change(known, by, Act.DEOP, seat)
            yield self._signed(replace(ending, to=rank, spans=()))

    def _leave_all_seats(self, request: LeaveRoomRequest) -> list[Step]:
        self._check_quota(request.sender, REMOVAL_SHARE)
        known, _ = self.access.require_member(request.room, request.sender)
        local_seats = self.access.local_seats(known)
        seats = self.access.seats_of(known, request.sender, local_seats)
        return [entry for seat in seats for entry in self._leave(known, seat)]

    def _leave(self, known: KnownRoom, seat: Seat) -> Iterator[EntryDraft]:
        """Republish a member's changes, so that a removal retains them, then leave."""
        leave = self._ending_change(known, seat, Act.LEAVE, seat)
        for id in leave.kept:
            yield EntryDraft(kind=EntryKind.ROOM_CHANGE, body=known.records[id].body)
        yield self._signed(replace(leave, kept=()))

    # --- Automatic changes ------------------------------------------------------------

    def automatic_changes(self, room: PrivateRoom) -> Iterator[EntryDraft]:
        """
        Yield the changes that this node makes in a room without being asked.

        Call this at startup, when the room changes and when a local account is removed.
        """
        known = self.access.known(room)
        # A stranger must not be able to use up the quota by inviting us.
        if known.is_joined:
            yield from self._leaves_of_removed_accounts(known)
            yield from self._removals_of_departed(known)

    def changes_to_republish(self, room: PrivateRoom) -> Iterator[EntryDraft]:
        """Yield the changes that new members need but that retention has deleted."""
        known = self.access.known(room)
        for id in known.members.required_changes():
            record = known.records[id]
            if record.id in self._republished or not self._is_trimmed(record.id):
                continue
            entry = EntryDraft(kind=EntryKind.ROOM_CHANGE, body=record.body)
            if self._reserve_quota(entry):
                self._republished.add(record.id)
                yield entry

    def _leaves_of_removed_accounts(self, known: KnownRoom) -> Iterator[EntryDraft]:
        """Give up the seats of removed accounts, so that this node gets no new keys."""
        for seat in self.access.local_seats(known):
            person = self._state.people.get(self.access.person_in(known, seat))
            if person.is_removed and (Act.LEAVE, seat.id) not in self._ending_seats:
                self._ending_seats.add((Act.LEAVE, seat.id))
                entries = list(self._leave(known, seat))
                if not all(map(self._reserve_quota, entries)):
                    return
                yield from entries

    def _removals_of_departed(self, known: KnownRoom) -> Iterator[EntryDraft]:
        """
        Yield removals for members who have left, if a local person is an operator.

        A removal determines which of the member's entries remain valid. Without one,
        the member could go on sending and inviting. The leave itself cannot determine
        that, because members could then undo their own actions by leaving.
        """
        joined = filter(known.has_joined, self.access.local_seats(known))
        by = min(joined, key=known.precedence, default=None)
        if by is None:
            return
        for seat in known.members.seats.values():
            has_departed = seat.leaves and seat.is_valid and not seat.removals
            is_queued = (Act.REMOVE, seat.id) in self._ending_seats
            if has_departed and not is_queued and by.may_remove(seat):
                self._ending_seats.add((Act.REMOVE, seat.id))
                entry = self._signed(self._ending_change(known, by, Act.REMOVE, seat))
                if not self._reserve_quota(entry):
                    return
                yield entry

    def _reserve_quota(self, entry: EntryDraft) -> bool:
        """
        Charge an automatic change to its quota, and return whether it may be written.

        The quota stops other members from using up the space that this node needs for
        its own removals.
        """
        self._automatic_change_bytes += len(entry.body) + RECORD_OVERHEAD_BYTES
        return self._automatic_change_bytes <= AUTOMATIC_SHARE * MAX_LOCAL_CHANGE_BYTES

    # --- Building changes -------------------------------------------------------------

    def _change(self, known: KnownRoom, by: Seat, act: Act, to: bytes) -> RoomChange:
        return RoomChange(
            room=known.id,
            author=self._local_key,
            act=act,
            hlc=self._state.clock.value,
            to=to,
            by=by.id,
        )

    def _signed(self, change: RoomChange) -> EntryDraft:
        body = room_members.encode_change(self._author, change)
        return EntryDraft(kind=EntryKind.ROOM_CHANGE, body=body)

    def _ending_change(
        self, known: KnownRoom, by: Seat, act: Act, seat: Seat
    ) -> RoomChange:
        """Build a change that ends a seat or rank and retains its known activity."""
        changes = dict(known.members.changes_by(seat, Act.REMOVE, Act.INVITE))
        retained = list(changes)
        if len(retained) > MAX_RETAINED_CHANGES:
            # Prefer the changes that arrived first, which a flood cannot displace.
            by_arrival = [id for id in known.changes if id in changes]
            retained = by_arrival[:MAX_RETAINED_CHANGES]

        bytes_left = MAX_REMOVAL_BYTES - len(msgpack.encode(retained))
        spans = []
        for span in dict.fromkeys(self._spans_to_retain(known, act, seat)):
            bytes_left -= len(msgpack.encode(span))
            if bytes_left < 0:
                break
            spans.append(span)
        return replace(
            self._change(known, by, act, seat.id),
            rank=min(by.ranks, default=b""),
            kept=tuple(retained),
            spans=tuple(spans),
        )

    def _spans_to_retain(
        self, known: KnownRoom, act: Act, seat: Seat
    ) -> Iterator[HeldSpan]:
        """Yield the spans in which a member may have sent messages, newest first."""
        feeds = [record.id.feed for record in reversed(known.keys_of(seat))]
        if act is Act.REMOVE:
            feeds += self._feeds_with_lost_keys(known, seat)
        for feed in dict.fromkeys(feeds):
            yield from self._held_spans(feed)
        if seat.leaves:
            yield from (span for span in seat.leaves[0].spans if span.tip)

    def _feeds_with_lost_keys(self, known: KnownRoom, seat: Seat) -> Iterator[FeedId]:
        """
        Yield the feeds in which a member may have keys that are not in memory.

        A removal that omitted them would void the member's earlier messages.
        """
        has_evicted_keys = seat.id in known.seats_with_evicted_keys
        if known.has_joined(seat):
            for feed in reversed(self._state.log.feeds_by(seat.node)):
                # Retention deletes the keys of empty feeds.
                if has_evicted_keys or not feed.segments:
                    yield feed.signed

    def _held_spans(self, signed: FeedId) -> Iterator[HeldSpan]:
        """Yield the ranges of a feed that this node has, or that retention deleted."""

        def span(first: int, last: int, tip: bytes) -> HeldSpan:
            prefix = tip[: room_members.TIP_BYTES]
            return HeldSpan(epoch=signed.epoch, first=first, last=last, tip=prefix)

        # Replication may not know of our latest batch yet.
        if signed == self._author.feed:
            yield span(1, self._author.next_seq - 1, self._author.tip)
            return
        for feed in self._state.log.feeds_of(signed):
            if feed.floor and not feed.holds(feed.floor + 1):
                yield span(1, feed.floor, b"")
            for segment in feed.segments:
                first = 1 if segment.first == feed.floor + 1 else segment.first
                yield span(first, segment.last, segment.tip)
