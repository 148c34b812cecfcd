"""
What users of this node do in private rooms, and what they see of them.

Nothing is decided when it is typed. ``LocalFeed`` asks here when something gets its
number: then it is looked who is a member, who may do it, and whether the last key went
to exactly these members.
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
from gossipchat.chat.private_rooms import MAX_RECORD_BYTES, KnownRoom, RoomWelcome
from gossipchat.chat.room_members import MAX_MEMBERS, Act, HeldSpan, RoomChange, Seat
from gossipchat.chat.rules import RoomRules, parse_mode_entry, parse_target
from gossipchat.chat.state import ChatState
from gossipchat.chat.users import UserId
from gossipchat.errors import NotAdmittedError, RefusedError
from gossipchat.types import AuthorKey, EntryId, FeedId, NodeName, RoomName

ACTIONS = ("found", "join", "leave", "invite", "kick", "mode")
"""Kinds of ``SayRequest`` that may be more, or less, than a line."""

WITH_HISTORY = "history"
"""Behind the nick in an ``invite``: the older keys go along."""

MAX_RETAINED_CHANGES = 400
MAX_REMOVAL_BYTES = 30_000
"""A removal is one entry: it keeps so many changes, and the newest epochs that fit."""

MAX_LISTED_VOID_CHANGES = 10
MAX_WELCOME_RULES = 4 * MAX_MEMBERS

Body = tuple[str, bytes]
"""Kind and body of an entry."""
Steps = list[Body | SayRequest]
"""Entries, and lines that are still to be sealed."""


class RoomActions:
    """A method that raises UsageError or Refused, with a sentence, changes nothing."""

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
        """The account of the user who runs this node, and their nick."""
        self._keys: dict[bytes, tuple[MessageCipher, object]] = {}
        """Of each seat here, with ``MemberList.readers`` of the time when it was made.
        None is kept from one start to the next."""
        self._in_flight: set[EntryId | bytes] = set()
        """Changes that were repeated, and seats that were closed."""
        self._automatic_change_bytes = rooms.stored_bytes[self._local_key, ROOM_CHANGE]

    # --- who is who -----------------------------------------------------------------

    def account_of(self, nick: str) -> str:
        """Of who speaks at this node as *nick*."""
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
        """Two members may have invited the same user; the seat in use is first."""
        among = room.members.seats.values() if ever else room.members.members
        there = (seat for seat in among if seat.node == user.author)
        seats = [seat for seat in there if self._user(room, seat) == user]
        return sorted(seats, key=room.precedence) if len(seats) > 1 else seats

    def _local_seat(self, room: KnownRoom, joined: bool = False) -> Seat | None:
        """The first of the seats at this node, or of those that have *joined*."""
        here = (seat for seat in room.members.members if seat.node == self._local_key)
        seats = filter(room.has_joined, here) if joined else here
        return min(seats, key=room.precedence, default=None)

    def _room(self, name: str) -> KnownRoom:
        """One that is not known here has no members."""
        return self._rooms.by_name.get(RoomName(name)) or KnownRoom(b"")

    def require_member(self, name: str, account: str) -> tuple[KnownRoom, Seat]:
        """The room *name*, and the seat of the local *account* there."""
        room = self._room(name)
        if seats := self._seats(room, UserId(self._local_key, account)):
            return room, seats[0]
        same = self._room_with_same_name(name, account)
        hint = f"did you mean {same}?" if same else "ask a member to invite you"
        raise NotAdmittedError(f"you are not a member of {name}; {hint}", "i")

    def _room_with_same_name(self, name: str, account: str) -> RoomName | None:
        """The newest room that is called *name*, too, with a mark behind it."""
        same = [one for one in self._rooms.by_name if one.startswith(name + "~")]
        return next((one for one in same[::-1] if self.may_read(one, account)), None)

    def _check_unambiguous(
        self, room: KnownRoom, seat: Seat, asked: SayRequest
    ) -> None:
        """Anybody can take a name first, by inviting to a room that is called so."""
        if room.has_joined(seat) or asked.kind in ("join", "leave"):
            return
        if other := self._room_with_same_name(asked.room, asked.account):
            (host,) = self._room_members(room, [room.members.seats[seat.invitation.by]])
            raise RefusedError(
                f"{host.nick} has invited you to {asked.room}, but you also have"
                f" access to {other}; use that name, or join {asked.room} first"
            )

    def may_read(self, name: str | None, account: str) -> bool:
        """
        Members may; and who runs the node keeps what was said while they were one,
        unless it goes on for another account here. All may what is no private room.
        """
        if name is None or not name.startswith("&"):
            return True
        room = self._room(name)
        ever = account == self._owner and self._local_key not in room.members.nodes
        return bool(self._seats(room, UserId(self._local_key, account), ever))

    def member_nodes(self, name: str | None) -> frozenset[AuthorKey] | None:
        """The nodes of the members of *name*; None: that is no private room."""
        room = self._rooms.by_name.get(RoomName(name or ""))
        return None if room is None else room.members.nodes

    def room_created_by(self, id: EntryId) -> RoomName:
        """The name of the room that the own entry *id* has made."""
        return next(
            name
            for name, room in reversed(self._rooms.by_name.items())
            if any(record.id == id for record in room.records.values())
        )

    def rules(self, name: RoomName) -> RoomRules:
        """What holds in *name*; its operators are those whom the founder has made."""
        room = self._room(name)
        operators = [seat for seat in room.members.members if seat.is_operator]
        users = (self._user(room, one) for one in operators)
        hlc, welcomes = self._trusted_welcomes(room)
        told = (change for one in welcomes for change in parse_mode_entry(one.rules))
        said = self._state.rules.for_room(name)
        return said.for_private_room(users, islice(told, MAX_WELCOME_RULES), hlc)

    def has_rules(self, name: RoomName) -> bool:
        """False: nothing keeps a member of *name* from speaking."""
        told = self._room(name).opened_welcomes.values()
        is_told = any(one.rules for some in told for one in some.values())
        return is_told or self._state.rules.for_room(name).created_ms is not None

    def welcome_topic(self, name: RoomName) -> tuple[int, str]:
        """Hybrid time and text of the topic that came with an invitation."""
        hlc, welcomes = self._trusted_welcomes(self._room(name))
        topic = max((one.topic for one in welcomes), default="")
        return hlc if topic else 0, topic

    def _trusted_welcomes(self, room: KnownRoom) -> tuple[int, list[RoomWelcome]]:
        """
        When this node was invited, and what came with that. Only the invitation in use
        is believed, and no date ahead: or anybody could set rules by inviting again.
        """
        if not room.opened_welcomes or not (seat := self._local_seat(room)):
            return 0, []
        hlc, told = seat.invitation.hlc, room.opened_welcomes.get(seat.id, {})
        return hlc if hlc <= self._clock.value else 0, [told[id] for id in sorted(told)]

    def view(self, name: str, account: str) -> PrivateRoom | None:
        """*name* as *account* sees it; None: not at all."""
        if name not in self._rooms.by_name or not self.may_read(name, account):
            return None
        room, name = self._room(name), RoomName(name)
        listed, me = room.members, UserId(self._local_key, account)
        own = self._seats(room, me, ever=True)
        seat = max(own, key=lambda one: (one.is_member, one.invitation.hlc))
        (host,) = self._room_members(room, [listed.seats.get(seat.invitation.by, seat)])
        if not seat.is_member:
            state = "left" if seat.leaves else "removed"
            return PrivateRoom(name, room.id, state, host)
        members = self._room_members(room, listed.members)
        has_joined = any(one.joined for one in members if one.id == me)
        state = "joined" if has_joined else "invited"
        counted = {one.node for one in listed.seats.values() if one.is_valid}
        void = [one for one in listed.seats.values() if one.node not in counted]
        spared = [
            it for it in filter(seat.may_remove, listed.not_removed) if it.is_member
        ]
        undone = (
            self._room_members(room, some[-MAX_LISTED_VOID_CHANGES:])
            for some in (void, spared)
        )
        return PrivateRoom(name, room.id, state, host, members, *undone)

    def _room_members(
        self, room: KnownRoom, seats: Iterable[Seat]
    ) -> tuple[RoomMember, ...]:
        users: dict[UserId, list[Seat]] = {}
        for seat in seats:
            users.setdefault(self._user(room, seat), []).append(seat)
        nicks = {id: self._nick(room, id, its[0]) for id, its in users.items()}
        taken = Counter(map(casefold_name, nicks.values()))
        return tuple(
            RoomMember(
                id,
                disambiguated_nick(nick, id.author)
                if taken[casefold_name(nick)] > 1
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

    def find_member(self, name: str, account: str, who: str) -> RoomMember:
        """The member of *name* whom *who* means: a nick, a node, or NICK@NODE."""
        room, _ = self.require_member(name, account)
        id, wanted = parse_target(who)[1], casefold_name(who.removeprefix("@"))
        found = []
        for one in self._room_members(room, room.members.members):
            nick = one.nick.partition("~")[0]
            names = map(casefold_name, (one.nick, nick, f"{nick}@{one.node}"))
            if one.id == id or wanted in names or wanted == casefold_name(one.node):
                found.append(one)
        if len({one.id.author for one in found}) == 1:  # a node is named as its user
            found = [one for one in found if casefold_name(one.nick) == wanted] or found
        if len(found) > 1:
            ways = [f"{one.nick.partition('~')[0]}@{one.node}" for one in found[:8]]
            if len(set(ways)) < len(ways):
                ways = [one.qualified_nick for one in found[:8]]
            raise RefusedError(f"{who} is ambiguous; use one of {', '.join(ways)}")
        if not found:
            raise RefusedError(f"{who} is not a member of {name}")
        return found[0]

    def _resolve_invitee(self, who: str) -> tuple[str, UserId]:
        """Whom a private message to *who* would reach, be they here or not."""
        nick, id, _ = parse_target(who)
        if id is not None and len(id.author) == 32 and len(id.account) <= 256:
            return clean_nick(nick.partition("~")[0]), id
        place = self._directory.expand_nick_suffix(types.direct_conversation_name(who))
        node, nick = self._directory.resolve(place), place[1:].partition("@")[0]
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

    # --- lines ----------------------------------------------------------------------

    def encrypt(self, asked: SayRequest, plain: bytes, id: EntryId) -> list[Body]:
        """
        The line *plain*, and before it a new key if one is needed; the first of them
        will be the entry *id*. Without *plain*, a key alone.
        """
        room, seat = self.require_member(asked.room, asked.account)
        (key, readers), bodies = self._keys.get(seat.id, (None, None)), []
        if key is None:
            self._check_unambiguous(room, seat, asked)
        is_old = not plain or readers != room.members.key_generation
        if not key or is_old or key.id.feed != id.feed or self._is_trimmed(key.id):
            if len(room.members.nodes) > MAX_MEMBERS:
                raise RefusedError(
                    f"{room.name} has more than {MAX_MEMBERS} members; no messages can"
                    " be sent until an operator removes some members"
                )
            note = self._note(asked.nick, UserId(self._local_key, asked.account))
            secret, envelope = self.cipher.make_envelope(
                room.id, room.members.nodes, note
            )
            told = RoomKey(room.id, seat.id, envelope)
            key = MessageCipher(secret, id, told)
            self._keys[seat.id] = key, room.members.key_generation
            bodies.append((messages.ROOM_KEY, msgpack.encode(told)))
        if plain:
            nonce = self.cipher.random_bytes(NONCE_BYTES)
            bodies.append((messages.ROOM_MESSAGE, key.encrypt(plain, nonce)))
        return bodies

    def handle_write_failed(self) -> None:
        """What was made last is not on disk, and nobody will have it."""
        self._keys.clear()
        self._in_flight.clear()

    def changes_to_republish(self, name: str) -> Iterator[Body]:
        """Changes that newcomers can't fetch from here, for retention has had them."""
        room = self._rooms.by_name[RoomName(name)]
        for id in room.members.required_changes():
            record = room.records[id]
            is_due = record.id not in self._in_flight and self._is_trimmed(record.id)
            if is_due and self._reserve_automatic_change(record.body):
                self._in_flight.add(record.id)
                yield ROOM_CHANGE, record.body

    def _reserve_automatic_change(self, body: bytes) -> bool:
        """
        Whether to write a change that no user has asked for: others must not use up
        what this node needs for its own removals.
        """
        self._automatic_change_bytes += len(body) + private_rooms.RECORD_OVERHEAD_BYTES
        return self._automatic_change_bytes <= MAX_RECORD_BYTES // 3

    def _is_trimmed(self, id: EntryId) -> bool:
        feeds = self._state.log.feeds_of(id.feed)
        if id.feed == self._author.feed:  # replication hears of the last run later
            return any(id.seq <= feed.floor for feed in feeds)
        # a database that was set aside has left no floors
        return not any(id.seq > feed.floor and feed.holds(id.seq) for feed in feeds)

    # --- changes --------------------------------------------------------------------

    def plan(self, asked: SayRequest) -> Steps:
        """What *asked*, one of ``ACTIONS``, consists of: entries, and lines to seal."""
        self._state.tick()
        used = self._rooms.stored_bytes[self._local_key, ROOM_CHANGE]
        may = MAX_RECORD_BYTES * (0.9 if asked.kind in ("kick", "leave") else 0.5)
        if used > may and asked.kind != "join":
            raise RefusedError(
                "this node has reached its limit on membership changes in private rooms"
            )
        me = UserId(self._local_key, asked.account)
        if asked.kind == "found":
            id = self._local_key + self.cipher.random_bytes(16)
            note = self._note(asked.nick, me, types.new_private_room_name(asked.room))
            _, envelope = self.cipher.make_envelope(id, [self._local_key], note)
            hlc = self._clock.value
            found = RoomChange(
                id, self._local_key, "found", hlc, self._local_key, note=envelope
            )
            return [self._signed(found)]
        room, seat = self.require_member(asked.room, asked.account)
        self._check_unambiguous(room, seat, asked)
        match asked.kind:
            case "invite":
                return self._invite(room, seat, asked)
            case "kick":
                return self._kick(room, seat, asked)
            case "mode":
                return [*self._operator_changes(room, seat, asked.text), asked]
            case "leave":
                own = self._seats(room, me)
                return [body for one in own for body in self._leave(room, one)]
        return [asked]

    def _change(self, room: KnownRoom, by: Seat, act: Act, to: bytes) -> RoomChange:
        return RoomChange(room.id, self._local_key, act, self._clock.value, to, by.id)

    def _signed(self, change: RoomChange) -> Body:
        return ROOM_CHANGE, room_members.encode_change(self._author, change)

    def _invite(self, room: KnownRoom, by: Seat, asked: SayRequest) -> Steps:
        who, _, more = asked.text.partition(" ")
        (nick, guest), members = self._resolve_invitee(who), room.members.members
        if self._seats(room, guest):
            raise RefusedError(f"{nick} is already a member of {room.name}")
        if len(members) >= MAX_MEMBERS:
            raise RefusedError(f"{room.name} is full ({MAX_MEMBERS} members)")
        readers = [*room.members.nodes, guest.author]
        plain = self._note(nick, guest, asked.room)
        _, note = self.cipher.make_envelope(room.id, readers, plain)
        told = islice(
            self._welcomes(room, asked, more == WITH_HISTORY), MAX_RETAINED_CHANGES
        )
        packed = map(msgpack.encode, told)
        welcomes = [
            self.cipher.make_envelope(room.id, [guest.author], one)[1] for one in packed
        ]
        hashes = tuple(sha256(sealed.box).digest() for sealed in welcomes)
        change = self._change(room, by, "invite", guest.author)
        invitation = self._signed(replace(change, note=note, welcomes=hashes))
        id = room_members.change_id(invitation[1])
        bodies = (msgpack.encode(RoomKey(room.id, id, sealed)) for sealed in welcomes)
        line = replace(asked, text=guest.to_token(nick))
        return [invitation, *((messages.ROOM_WELCOME, one) for one in bodies), line]

    def _welcomes(
        self, room: KnownRoom, asked: SayRequest, with_history: bool
    ) -> Iterator[RoomWelcome]:
        """Each is small enough for an entry, whatever members have made of the room."""
        if topic := asked.topic.encode()[:16384].decode(errors="ignore"):
            yield RoomWelcome(topic=topic)
        rules = self.rules(RoomName(asked.room)).as_changes()
        for changes in types.batched(rules[:MAX_WELCOME_RULES], 8):
            yield RoomWelcome(rules=" ".join(map(str, changes)))
        for seats in types.batched(room.members.members, 12):
            notes = {seat.id: self._rooms.note_of(room, seat) for seat in seats}
            people = {id: replace(one, name="") for id, one in notes.items() if one}
            yield RoomWelcome(people=people)
        secrets = [
            secret
            for seat in (room.members.seats.values() if with_history else ())
            for record, told in room.keys_of(seat).items()
            if (secret := self._rooms.secret_of(room, record.id, told))
        ]
        for keys in types.batched(secrets, 800):
            yield RoomWelcome(keys=keys)

    def _kick(self, room: KnownRoom, by: Seat, asked: SayRequest) -> Steps:
        if not by.is_operator:
            raise RefusedError(f"you are not an operator of {room.name}")
        who, _, why = asked.text.partition(" ")
        member = self.find_member(asked.room, asked.account, who)
        seats = self._seats(room, member.id)
        if member.founder:
            raise RefusedError(f"the founder of {room.name} cannot be removed")
        if not all(map(by.may_remove, seats)):
            raise RefusedError(
                f"only the founder of {room.name} can remove {member.nick}"
            )
        node = member.id.author
        if node != self._local_key and member.id.account == self._owner_of(node):
            # who runs a node would read on as any account that it has invited itself
            for one in filter(by.may_remove, room.members.members):
                if one.node == one.invitation.author == node and one not in seats:
                    seats.append(one)
        # the line goes first, so that who is removed reads why
        line = replace(asked, text=f"{member.qualified_nick} {why}".rstrip())
        lines = [line] if len(room.members.nodes) <= MAX_MEMBERS else []
        ends = [
            self._signed(self._ending_change(room, by, "remove", seat))
            for seat in seats
        ]
        return [*lines, *ends]

    def _leave(self, room: KnownRoom, seat: Seat) -> Iterator[Body]:
        """What the member has changed goes along, so that ``closings`` has it all."""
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
        Operators remove who has left, keeping all that they have seen. Leaving can't
        draw that line itself, or who leaves could undo what they did; and without one
        they could go on to speak and to invite.
        """
        room = self._rooms.by_name[name]
        # not in a stranger's room, which would use up what ``_reserve_automatic_change``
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
        """A change that names all that this node holds of what *seat* has done."""
        done = dict(room.members.changes_by(seat, "remove", "invite"))
        kept = list(done)
        if (
            len(kept) > MAX_RETAINED_CHANGES
        ):  # those that came first: dates can be made up
            kept = [id for id in room.changes if id in done]
        feeds = dict.fromkeys(one.id.feed for one in reversed(room.keys_of(seat)))
        spans = [span for feed in feeds for span in self._held_spans(feed)]
        for leave in seat.leaves[:1]:
            spans += [span for span in leave.spans if span.tip]
        del kept[MAX_RETAINED_CHANGES:]
        left, fitting = MAX_REMOVAL_BYTES - len(msgpack.encode(kept)), []
        for span in dict.fromkeys(spans):
            left -= len(msgpack.encode(span))
            if left >= 0:
                fitting.append(span)
        change = self._change(room, by, act, seat.id)
        rank = min(by.ranks, default=b"")
        return replace(change, rank=rank, kept=tuple(kept), spans=tuple(fitting))

    def _held_spans(self, signed: FeedId) -> Iterator[HeldSpan]:
        size = room_members.TIP_BYTES
        if signed == self._author.feed:  # replication hears of the last run later
            last, tip = self._author.next_seq - 1, self._author.tip
            yield HeldSpan(signed.epoch, 1, last, tip[:size])
            return
        for feed in self._state.log.feeds_of(signed):
            if feed.floor and not feed.holds(feed.floor + 1):
                yield HeldSpan(signed.epoch, 1, feed.floor, b"")
            for one in feed.segments:
                first = 1 if one.first == feed.floor + 1 else one.first
                yield HeldSpan(signed.epoch, first, one.last, one.tip[:size])
