"""
Carry out the actions of local users in private rooms, and describe the rooms to them.

Decisions are made when a request is signed, not when it is queued. At that point,
``LocalFeed`` calls this module to check who is a member, whether the action is allowed,
and whether the current key was shared with exactly the current members.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from hashlib import sha256
from itertools import islice

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat import types
from gossipchat.chat import messages, private_rooms, room_members
from gossipchat.chat.directory import disambiguated_nick
from gossipchat.chat.encryption import NONCE_BYTES, MessageCipher, RoomKey
from gossipchat.chat.events import PrivateRoom, RoomMember, SayRequest
from gossipchat.chat.messages import ROOM_CHANGE, casefold_name, clean_nick
from gossipchat.chat.presence import Presence
from gossipchat.chat.private_rooms import KnownRoom, RoomWelcome
from gossipchat.chat.room_members import MAX_MEMBERS, Act, HeldSpan, RoomChange, Seat
from gossipchat.chat.rules import RoomRules, parse_mode_entry, parse_target
from gossipchat.chat.state import ChatState
from gossipchat.chat.users import UserId
from gossipchat.errors import NotAdmittedError, RefusedError
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName

ACTIONS = ("found", "join", "leave", "invite", "kick", "mode")
"""Kinds of ``SayRequest`` that need not result in exactly one message."""

WITH_HISTORY = "history"
"""The word after the nick in an ``invite`` that shares the older keys with the
invitee."""

MAX_LOCAL_CHANGE_BYTES = 8 << 20
"""Limit on the changes that this node publishes, which every node has to store."""

MAX_RETAINED_CHANGES = 400
MAX_REMOVAL_BYTES = 30_000
"""A removal must fit in one entry, so it retains at most ``MAX_RETAINED_CHANGES``
changes and as many of the newest epochs as fit in this size."""

MAX_LISTED_VOID_CHANGES = 10
MAX_WELCOME_RULES = 4 * MAX_MEMBERS

Body = tuple[str, bytes]
"""The kind and body of an entry."""
Steps = list[Body | SayRequest]
"""Finished entries, and messages that have yet to be encrypted."""


class RoomActions:
    """
    The actions of local users in private rooms.

    A method that raises UsageError or RefusedError leaves the room unchanged.
    """

    def __init__(
        self, state: ChatState, rooms: private_rooms.PrivateRooms, presence: Presence
    ) -> None:
        self._state, self._rooms, self._presence = state, rooms, presence
        self._author, self._local_key, self.cipher = (
            state.author,
            state.local_key,
            rooms.cipher,
        )
        self._directory, self._clock = state.directory, state.clock
        self._owner = self.owner_nick = casefold_name(state.introduction.nick)
        """The account and the current nick of the user who runs this node."""
        self._keys: dict[bytes, tuple[MessageCipher, object]] = {}
        """The current key of each local seat, with the ``MemberList.key_generation``
        that it was created for. A restart always creates new keys."""
        self._in_flight: set[EntryId | bytes] = set()
        """Changes that we have republished, and seats that we have queued a removal
        for."""
        self._automatic_change_bytes = rooms.local_change_bytes

    # --- Members ----------------------------------------------------------------------

    def account_of(self, nick: str) -> str:
        """Return the account of the local user who sends with this nick."""
        if casefold_name(nick) == casefold_name(self.owner_nick):
            return self._owner
        return self._presence.account_of(nick) or casefold_name(nick)

    def _user(self, room: KnownRoom, seat: Seat) -> UserId:
        note = self._rooms.note_of(room, seat)
        account = note.account if note else ""
        if seat.node != self._local_key:
            return UserId(seat.node, account or self._owner_of(seat.node))
        is_owner = account in ("", casefold_name(self.owner_nick))
        return UserId(self._local_key, self._owner if is_owner else account)

    def _owner_of(self, node: AuthorKey) -> str:
        return casefold_name(self._directory.owner_nick(node))

    def _seats(self, room: KnownRoom, user: UserId, ever: bool = False) -> list[Seat]:
        """
        Return a user's seats, the one in use first. Each invitation creates a seat.
        """
        candidates = room.members.seats.values() if ever else room.members.members
        on_node = (seat for seat in candidates if seat.node == user.author)
        seats = [seat for seat in on_node if self._user(room, seat) == user]
        return sorted(seats, key=room.precedence) if len(seats) > 1 else seats

    def _local_seat(self, room: KnownRoom, joined: bool = False) -> Seat | None:
        """Return the first local seat, optionally only among those that have joined."""
        local_seats = (
            seat for seat in room.members.members if seat.node == self._local_key
        )
        seats = filter(room.has_joined, local_seats) if joined else local_seats
        return min(seats, key=room.precedence, default=None)

    def _room(self, name: str) -> KnownRoom:
        """Return the named room, or an empty room if the name is unknown."""
        return self._rooms.by_name.get(RoomName(name)) or KnownRoom(b"")

    def require_member(self, name: str, account: str) -> tuple[KnownRoom, Seat]:
        """Return a room and a local account's seat in it, or raise NotAdmittedError."""
        room = self._room(name)
        if seats := self._seats(room, UserId(self._local_key, account)):
            return room, seats[0]
        if room.is_loading:
            raise RefusedError(f"{name} is still being read from disk; try again")
        namesake = self._room_with_same_name(name, account)
        hint = f"did you mean {namesake}?" if namesake else "ask a member to invite you"
        raise NotAdmittedError(f"you are not a member of {name}; {hint}", "i")

    def _room_with_same_name(self, name: str, account: str) -> RoomName | None:
        """
        Return the newest readable room that is named ``name`` plus a suffix, if any.
        """
        namesakes = [
            room for room in self._rooms.by_name if room.startswith(name + "~")
        ]
        return next(
            (room for room in namesakes[::-1] if self.may_read(room, account)), None
        )

    def _check_unambiguous(
        self, room: KnownRoom, seat: Seat, request: SayRequest
    ) -> None:
        """Guard against an attacker who takes a room's name by inviting us first."""
        if room.has_joined(seat) or request.kind in ("join", "leave"):
            return
        if other := self._room_with_same_name(request.room, request.account):
            (inviter,) = self._room_members(
                room, [room.members.seats[seat.invitation.by]]
            )
            raise RefusedError(
                f"{inviter.nick} has invited you to {request.room}, but you also have"
                f" access to {other}; use that name, or join {request.room} first"
            )

    def may_read(self, name: str | None, account: str) -> bool:
        """
        Return whether a local account may read a conversation.

        Only private rooms are restricted, and their members can read them. The node's
        owner keeps access after leaving or being removed, unless another local account
        is still a member, in which case the node still decrypts new messages.
        """
        if name is None or not name.startswith("&"):
            return True
        room = self._room(name)
        ever = account == self._owner and self._local_key not in room.members.nodes
        return bool(self._seats(room, UserId(self._local_key, account), ever))

    def member_nodes(self, name: str | None) -> frozenset[AuthorKey] | None:
        """Return the nodes of a private room's members, or None for any other room."""
        room = self._rooms.by_name.get(RoomName(name or ""))
        return None if room is None else room.members.nodes

    def room_created_by(self, id: EntryId) -> RoomName:
        """Return the name of the room that the local entry ``id`` created."""
        return next(
            name
            for name, room in reversed(self._rooms.by_name.items())
            if any(record.id == id for record in room.records.values())
        )

    def rules(self, name: RoomName) -> RoomRules:
        """Return a private room's rules. Its operators come from its member list."""
        room = self._room(name)
        operators = [seat for seat in room.members.members if seat.is_operator]
        users = (self._user(room, seat) for seat in operators)
        hlc, welcomes = self._trusted_welcomes(room)
        changes = (
            change for welcome in welcomes for change in parse_mode_entry(welcome.rules)
        )
        room_rules = self._state.rules.for_room(name)
        return room_rules.for_private_room(
            users, islice(changes, MAX_WELCOME_RULES), hlc
        )

    def has_rules(self, name: RoomName) -> bool:
        """Return whether a private room has any rules that could restrict sending."""
        by_invitation = self._room(name).opened_welcomes.values()
        in_welcome = any(
            welcome.rules for welcomes in by_invitation for welcome in welcomes.values()
        )
        return in_welcome or self._state.rules.for_room(name).created_ms is not None

    def welcome_topic(self, name: RoomName) -> tuple[int, str]:
        """
        Return the hybrid timestamp and text of the topic sent with our invitation.
        """
        hlc, welcomes = self._trusted_welcomes(self._room(name))
        topic = max((welcome.topic for welcome in welcomes), default="")
        return hlc if topic else 0, topic

    def _trusted_welcomes(self, room: KnownRoom) -> tuple[int, list[RoomWelcome]]:
        """
        Return the timestamp of this node's invitation and the welcomes sent with it.

        Only the invitation in use is trusted, and a timestamp in the future counts as
        0. Otherwise, any member could set the rules by inviting this node again.
        """
        if not room.opened_welcomes or not (seat := self._local_seat(room)):
            return 0, []
        hlc, welcomes = seat.invitation.hlc, room.opened_welcomes.get(seat.id, {})
        return hlc if hlc <= self._clock.value else 0, [
            welcomes[id] for id in sorted(welcomes)
        ]

    def view(self, name: str, account: str) -> PrivateRoom | None:
        """
        Describe a room as a local account sees it, or return None if it has no access.
        """
        if name not in self._rooms.by_name or not self.may_read(name, account):
            return None
        room, name = self._room(name), RoomName(name)
        member_list, local_user = room.members, UserId(self._local_key, account)
        own_seats = self._seats(room, local_user, ever=True)
        seat = max(own_seats, key=lambda own: (own.is_member, own.invitation.hlc))
        (inviter,) = self._room_members(
            room, [member_list.seats.get(seat.invitation.by, seat)]
        )
        if not seat.is_member:
            state = "left" if seat.leaves else "removed"
            return PrivateRoom(name, room.id, state, inviter)
        members = self._room_members(room, member_list.members)
        has_joined = any(member.joined for member in members if member.id == local_user)
        state = "joined" if has_joined else "invited"
        valid_nodes = {
            other.node for other in member_list.seats.values() if other.is_valid
        }
        not_invited = [
            other
            for other in member_list.seats.values()
            if other.node not in valid_nodes
        ]
        not_removed = [
            other
            for other in filter(seat.may_remove, member_list.not_removed)
            if other.is_member
        ]
        void_changes = (
            self._room_members(room, seats[-MAX_LISTED_VOID_CHANGES:])
            for seats in (not_invited, not_removed)
        )
        return PrivateRoom(name, room.id, state, inviter, members, *void_changes)

    def _room_members(
        self, room: KnownRoom, seats: Iterable[Seat]
    ) -> tuple[RoomMember, ...]:
        users: dict[UserId, list[Seat]] = {}
        for seat in seats:
            users.setdefault(self._user(room, seat), []).append(seat)
        nicks = {
            id: self._nick(room, id, user_seats[0]) for id, user_seats in users.items()
        }
        nick_counts = Counter(map(casefold_name, nicks.values()))
        return tuple(
            RoomMember(
                id,
                disambiguated_nick(nick, id.author)
                if nick_counts[casefold_name(nick)] > 1
                else nick,
                NodeName(self._directory.node_name(id.author)),
                any(seat.is_founder for seat in users[id]),
                any(seat.is_operator for seat in users[id]),
                any(map(room.has_joined, users[id])),
            )
            for id, nick in nicks.items()
        )

    def _nick(self, room: KnownRoom, id: UserId, seat: Seat) -> str:
        if user := self._presence.user(*id):
            return user.nick
        note = self._rooms.note_of(room, seat)
        nick = clean_nick(note.nick if note else self._directory.owner_nick(id.author))
        return self._presence.display_nick(id.author, nick)

    def find_member(self, name: str, account: str, target: str) -> RoomMember:
        """Find a room member by nick, node or ``NICK@NODE``, or raise RefusedError."""
        room, _ = self.require_member(name, account)
        id, wanted = parse_target(target)[1], casefold_name(target.removeprefix("@"))
        found = []
        for member in self._room_members(room, room.members.members):
            nick = member.nick.partition("~")[0]
            names = map(casefold_name, (member.nick, nick, f"{nick}@{member.node}"))
            if (
                member.id == id
                or wanted in names
                or wanted == casefold_name(member.node)
            ):
                found.append(member)
        # If all matches are on one node, prefer the user whose nick matches over those
        # that match only by node name.
        if len({member.id.author for member in found}) == 1:
            found = [
                member for member in found if casefold_name(member.nick) == wanted
            ] or found
        if len(found) > 1:
            alternatives = [
                f"{member.nick.partition('~')[0]}@{member.node}" for member in found[:8]
            ]
            if len(set(alternatives)) < len(alternatives):
                alternatives = [member.qualified_nick for member in found[:8]]
            raise RefusedError(
                f"{target} is ambiguous; use one of {', '.join(alternatives)}"
            )
        if not found:
            raise RefusedError(f"{target} is not a member of {name}")
        return found[0]

    def _resolve_invitee(self, target: str) -> tuple[str, UserId]:
        """Resolve an invitee, who may be offline, like a direct message's recipient."""
        nick, id, _ = parse_target(target)
        if id is not None and len(id.author) == 32 and len(id.account) <= 256:
            return clean_nick(nick.partition("~")[0]), id
        conversation = self._directory.expand_nick_suffix(
            types.direct_conversation_name(target)
        )
        node, nick = (
            self._directory.resolve(conversation),
            conversation[1:].partition("@")[0],
        )
        for user in self._presence.users():
            if (user.author, casefold_name(user.nick.partition("~")[0])) == (
                node,
                nick,
            ):
                return user.nick.partition("~")[0], UserId(node, user.account)
        if nick == casefold_name(self._directory.node_name(node)):
            nick = self._directory.owner_nick(node)
        return clean_nick(nick), UserId(node, casefold_name(nick))

    def _note(self, nick: str, user: UserId, name: str = "") -> bytes:
        is_owner = user.account == self._owner_of(user.author)
        account = "" if is_owner else user.account[:256]
        note = private_rooms.SeatNote(nick, account, name.partition("~")[0])
        return msgpack.encode(note)

    # --- Messages ---------------------------------------------------------------------

    def encrypt(self, request: SayRequest, plaintext: bytes, id: EntryId) -> list[Body]:
        """
        Encrypt a message, and return its entry, preceded by a new key if needed.

        ``id`` is the ID that the first returned entry will get. If ``plaintext`` is
        empty, only a new key is returned.
        """
        room, seat = self.require_member(request.room, request.account)
        (key, generation), bodies = self._keys.get(seat.id, (None, None)), []
        if key is None:
            self._check_unambiguous(room, seat, request)
        is_stale = not plaintext or generation != room.members.key_generation
        if not key or is_stale or key.id.feed != id.feed or self._is_trimmed(key.id):
            if len(room.members.nodes) > MAX_MEMBERS:
                raise RefusedError(
                    f"{room.name} has more than {MAX_MEMBERS} members; no messages can"
                    " be sent until an operator removes some members"
                )
            note = self._note(request.nick, UserId(self._local_key, request.account))
            secret, envelope = self.cipher.make_envelope(
                room.id, room.members.nodes, note
            )
            room_key = RoomKey(room.id, seat.id, envelope)
            key = MessageCipher(secret, id, room_key)
            self._keys[seat.id] = key, room.members.key_generation
            bodies.append((messages.ROOM_KEY, msgpack.encode(room_key)))
        if plaintext:
            nonce = self.cipher.random_bytes(NONCE_BYTES)
            bodies.append((messages.ROOM_MESSAGE, key.encrypt(plaintext, nonce)))
        return bodies

    def handle_write_failed(self) -> None:
        """
        Discard the current keys and queued changes, which may not have been written.
        """
        self._keys.clear()
        self._in_flight.clear()

    def changes_to_republish(self, name: str) -> Iterator[Body]:
        """
        Yield the changes that new members need but that retention has deleted here.
        """
        room = self._room(name)
        for id in room.members.required_changes():
            record = room.records[id]
            is_due = record.id not in self._in_flight and self._is_trimmed(record.id)
            if is_due and self._reserve_automatic_change(record.body):
                self._in_flight.add(record.id)
                yield ROOM_CHANGE, record.body

    def _reserve_automatic_change(self, body: bytes) -> bool:
        """
        Charge an automatic change to its quota, and return whether it may be written.

        The quota stops other members from using up the space that this node needs for
        its own removals.
        """
        self._automatic_change_bytes += len(body) + private_rooms.RECORD_OVERHEAD_BYTES
        return self._automatic_change_bytes <= MAX_LOCAL_CHANGE_BYTES // 3

    def _is_trimmed(self, id: EntryId) -> bool:
        feeds = self._state.log.feeds_of(id.feed)
        # Replication may not know of our latest batch yet.
        if id.feed == self._author.feed:
            return any(id.seq <= feed.floor for feed in feeds)
        # Check `holds` too, because floors are lost when a database is replaced.
        return not any(id.seq > feed.floor and feed.holds(id.seq) for feed in feeds)

    # --- Membership changes -----------------------------------------------------------

    def plan(self, request: SayRequest) -> Steps:
        """Expand a request of one of the ``ACTIONS`` kinds into the steps to sign."""
        self._state.tick()
        used = self._rooms.local_change_bytes
        quota = MAX_LOCAL_CHANGE_BYTES * (
            0.9 if request.kind in ("kick", "leave") else 0.5
        )
        if used > quota and request.kind != "join":
            raise RefusedError(
                "this node has reached its limit on membership changes in private rooms"
            )
        local_user = UserId(self._local_key, request.account)
        if request.kind == "found":
            id = self._local_key + self.cipher.random_bytes(16)
            note = self._note(
                request.nick, local_user, types.new_private_room_name(request.room)
            )
            _, envelope = self.cipher.make_envelope(id, [self._local_key], note)
            hlc = self._clock.value
            found = RoomChange(
                id, self._local_key, "found", hlc, self._local_key, note=envelope
            )
            return [self._signed(found)]
        room, seat = self.require_member(request.room, request.account)
        self._check_unambiguous(room, seat, request)
        match request.kind:
            case "invite":
                return self._invite(room, seat, request)
            case "kick":
                return self._kick(room, seat, request)
            case "mode":
                return [*self._operator_changes(room, seat, request.text), request]
            case "leave":
                own_seats = self._seats(room, local_user)
                return [
                    body
                    for own_seat in own_seats
                    for body in self._leave(room, own_seat)
                ]
        return [request]

    def _change(self, room: KnownRoom, by: Seat, act: Act, to: bytes) -> RoomChange:
        return RoomChange(room.id, self._local_key, act, self._clock.value, to, by.id)

    def _signed(self, change: RoomChange) -> Body:
        return ROOM_CHANGE, room_members.encode_change(self._author, change)

    def _invite(self, room: KnownRoom, by: Seat, request: SayRequest) -> Steps:
        target, _, option = request.text.partition(" ")
        (nick, invitee), members = self._resolve_invitee(target), room.members.members
        if self._seats(room, invitee):
            raise RefusedError(f"{nick} is already a member of {room.name}")
        if len(members) >= MAX_MEMBERS:
            raise RefusedError(f"{room.name} is full ({MAX_MEMBERS} members)")
        readers = [*room.members.nodes, invitee.author]
        plaintext = self._note(nick, invitee, request.room)
        _, note = self.cipher.make_envelope(room.id, readers, plaintext)
        contents = islice(
            self._welcomes(room, request, option == WITH_HISTORY), MAX_RETAINED_CHANGES
        )
        packed = map(msgpack.encode, contents)
        welcomes = [
            self.cipher.make_envelope(room.id, [invitee.author], data)[1]
            for data in packed
        ]
        hashes = tuple(sha256(envelope.box).digest() for envelope in welcomes)
        change = self._change(room, by, "invite", invitee.author)
        invitation = self._signed(replace(change, note=note, welcomes=hashes))
        id = room_members.change_id(invitation[1])
        bodies = (
            msgpack.encode(RoomKey(room.id, id, envelope)) for envelope in welcomes
        )
        message = replace(request, text=invitee.to_token(nick))
        return [
            invitation,
            *((messages.ROOM_WELCOME, body) for body in bodies),
            message,
        ]

    def _welcomes(
        self, room: KnownRoom, request: SayRequest, with_history: bool
    ) -> Iterator[RoomWelcome]:
        """
        Yield the room's state as welcomes that are each small enough for an entry.
        """
        if topic := request.topic.encode()[:16384].decode(errors="ignore"):
            yield RoomWelcome(topic=topic)
        rules = self.rules(RoomName(request.room)).as_changes()
        for changes in types.batched(rules[:MAX_WELCOME_RULES], 8):
            yield RoomWelcome(rules=" ".join(map(str, changes)))
        for seats in types.batched(room.members.members, 12):
            notes = {seat.id: self._rooms.note_of(room, seat) for seat in seats}
            people = {id: replace(note, name="") for id, note in notes.items() if note}
            yield RoomWelcome(people=people)
        secrets = [
            secret
            for seat in (room.members.seats.values() if with_history else ())
            for record, room_key in room.keys_of(seat).items()
            if (secret := self._rooms.secret_of(room, record.id, room_key))
        ]
        for keys in types.batched(secrets, 800):
            yield RoomWelcome(keys=keys)

    def _kick(self, room: KnownRoom, by: Seat, request: SayRequest) -> Steps:
        if not by.is_operator:
            raise RefusedError(f"you are not an operator of {room.name}")
        target, _, reason = request.text.partition(" ")
        member = self.find_member(request.room, request.account, target)
        seats = self._seats(room, member.id)
        if member.founder:
            raise RefusedError(f"the founder of {room.name} cannot be removed")
        if not all(map(by.may_remove, seats)):
            raise RefusedError(
                f"only the founder of {room.name} can remove {member.nick}"
            )
        node = member.id.author
        if node != self._local_key and member.id.account == self._owner_of(node):
            # Also remove any account that the node invited itself, or its owner could
            # keep reading through that account.
            for other in filter(by.may_remove, room.members.members):
                if other.node == other.invitation.author == node and other not in seats:
                    seats.append(other)
        # Send the message first, so that the removed member can read the reason.
        message = replace(request, text=f"{member.qualified_nick} {reason}".rstrip())
        announcements = [message] if len(room.members.nodes) <= MAX_MEMBERS else []
        removals = [
            self._signed(self._ending_change(room, by, "remove", seat))
            for seat in seats
        ]
        return [*announcements, *removals]

    def _leave(self, room: KnownRoom, seat: Seat) -> Iterator[Body]:
        """
        Republish the member's changes and then leave, so that a removal retains them.
        """
        leave = self._ending_change(room, seat, "leave", seat)
        yield from ((ROOM_CHANGE, room.records[id].body) for id in leave.kept)
        yield self._signed(replace(leave, kept=()))

    def _operator_changes(self, room: KnownRoom, by: Seat, text: str) -> Iterator[Body]:
        for mode in parse_mode_entry(text):
            user = mode.user
            if mode.mode != "o" or user is None:
                continue
            if not by.is_founder:
                raise RefusedError(
                    f"only the founder of {room.name} can change its operators"
                )
            for seat in self._seats(room, user):
                if seat.is_founder and not mode.on:
                    raise RefusedError(
                        f"the founder of {room.name} is always an operator"
                    )
                if mode.on and not seat.is_operator:
                    yield self._signed(self._change(room, by, "op", seat.id))
                for rank in () if mode.on else seat.ranks:
                    end = self._ending_change(room, by, "deop", seat)
                    yield self._signed(replace(end, to=rank, spans=()))

    def removals_for_departed(self, name: RoomName) -> Iterator[Body]:
        """
        Yield removals for members who have left, if a local user is an operator.

        A removal fixes which of the member's entries remain valid. Without one, the
        member could go on sending and inviting. The leave itself cannot fix that,
        because members could then undo their own actions by leaving.
        """
        room = self._room(name)
        # Act only in rooms that we joined, so that a stranger cannot use up the quota
        # for automatic changes by inviting us.
        by = self._local_seat(room, joined=True)
        for seat in room.members.seats.values():
            is_due = seat.leaves and seat.is_valid and not seat.removals
            if is_due and by and by.may_remove(seat) and seat.id not in self._in_flight:
                self._in_flight.add(seat.id)
                kind, body = self._signed(self._ending_change(room, by, "remove", seat))
                if not self._reserve_automatic_change(body):
                    return
                yield kind, body

    def _ending_change(
        self, room: KnownRoom, by: Seat, act: Act, seat: Seat
    ) -> RoomChange:
        """
        Build a change that ends a seat or rank and retains all its known activity.
        """
        changes = dict(room.members.changes_by(seat, "remove", "invite"))
        retained = list(changes)
        if len(retained) > MAX_RETAINED_CHANGES:
            retained = [id for id in room.changes if id in changes]
        feeds = dict.fromkeys(record.id.feed for record in reversed(room.keys_of(seat)))
        if act == "remove":
            feeds |= dict.fromkeys(self._feeds_with_lost_keys(room, seat))
        spans = [span for feed in feeds for span in self._held_spans(feed)]
        for leave in seat.leaves[:1]:
            spans += [span for span in leave.spans if span.tip]
        del retained[MAX_RETAINED_CHANGES:]
        bytes_left, fitting = MAX_REMOVAL_BYTES - len(msgpack.encode(retained)), []
        for span in dict.fromkeys(spans):
            bytes_left -= len(msgpack.encode(span))
            if bytes_left >= 0:
                fitting.append(span)
        change = self._change(room, by, act, seat.id)
        rank = min(by.ranks, default=b"")
        return replace(change, rank=rank, kept=tuple(retained), spans=tuple(fitting))

    def _feeds_with_lost_keys(self, room: KnownRoom, seat: Seat) -> Iterator[FeedId]:
        """
        Yield the feeds in which a member may have keys that are not in memory.

        A removal that omitted them would void the member's earlier messages.
        """
        has_evicted_keys = seat.id in room.seats_with_evicted_keys
        if room.has_joined(seat):
            for feed in reversed(self._state.log.feeds_by(seat.node)):
                # Retention deletes the keys of empty feeds.
                if has_evicted_keys or not feed.segments:
                    yield feed.signed

    def _held_spans(self, signed: FeedId) -> Iterator[HeldSpan]:
        size = room_members.TIP_BYTES
        # Replication may not know of our latest batch yet.
        if signed == self._author.feed:
            last, tip = self._author.next_seq - 1, self._author.tip
            yield HeldSpan(signed.epoch, 1, last, tip[:size])
            return
        for feed in self._state.log.feeds_of(signed):
            if feed.floor and not feed.holds(feed.floor + 1):
                yield HeldSpan(signed.epoch, 1, feed.floor, b"")
            for segment in feed.segments:
                first = 1 if segment.first == feed.floor + 1 else segment.first
                yield HeldSpan(signed.epoch, first, segment.last, segment.tip[:size])
