"""
Track the members and keys of private rooms, and decrypt their messages.

Membership changes and keys can arrive in any order (``PrivateRooms.add_records``). A
message is decoded with whatever is known when it arrives. If its key or its author's
removal arrives later, the store decodes that part of the feed again (``Reread``).

Every node stores the records of every room, but keeps in memory only those that can
matter to it: the records of rooms that it was invited to, signed by the founder or by
someone who was invited. If an invitation makes stored records relevant, they are read
back from disk (``LoadRoom``). A room that exceeds its memory budget is unloaded as a
whole, because a room that lacked one removal would encrypt for the removed member.

Every restart of every member adds a key, so most rooms eventually have more keys than
fit in memory. An evicted key is read back when a message needs it (``LoadKeys``).

The membership rules are in ``room_members``, the ciphers in ``encryption``, and the
actions of local users in ``room_actions``.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain, islice
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct, field, msgpack
from msgspec.structs import replace

from gossipchat.chat import events, messages, room_members
from gossipchat.chat.encryption import (
    MessageCipher,
    NodeCipher,
    RoomId,
    RoomKey,
    key_seq,
)
from gossipchat.chat.events import ChatMessage, RememberRoom, Reread, RoomRecord
from gossipchat.chat.messages import (
    ROOM_CHANGE,
    ROOM_KEY,
    ROOM_WELCOME,
    MessageBody,
    try_decode,
)
from gossipchat.chat.room_members import Chains, MemberList, RoomChange, Seat
from gossipchat.effects import BackfillRequest, Gap, Notify
from gossipchat.errors import UsageError
from gossipchat.log.batch import SIGNATURE_BYTES, Batch
from gossipchat.memory import MIB, Budget, MemoryUsage
from gossipchat.types import (
    AuthorKey,
    BoundedDict,
    EntryId,
    FeedId,
    RoomName,
    new_private_room_name,
)

MAX_JOINED_BYTES = 24 * MIB
"""Memory for the changes and welcomes of all rooms that a local user has joined. An
invitation takes 2 kB, plus 80 bytes for each member of the room."""

MAX_ROOM_BYTES = 8 * MIB
"""Size at which a room is unloaded, because its members are computed in one turn."""

MAX_INVITED_BYTES = 3 * MIB
"""Memory for the changes and welcomes of all other rooms that invite this node. It is
separate because anyone can send an invitation."""

MAX_KEY_BYTES = 6 * MIB
"""Memory for the keys of all rooms."""

MAX_WELCOME_BYTES = 4 * MIB
"""Memory for the encrypted welcomes of all rooms. It is separate because an inviter's
keys would otherwise evict a welcome before it has been opened."""

MAX_WANTED_KEYS = 1024
"""Maximum number of keys that wait to be read from disk."""

KEYS_PER_LOAD = 8

MAX_MEMBER_BYTES = 2 * MIB
"""The budget, within one room, for the members other than the founder. It stops them
from making the room so large that it is unloaded."""

ROOM_BYTES = 4096
"""Approximate memory for a room without any records."""

RECORD_OVERHEAD_BYTES = 1200
"""Approximate memory that a record uses in addition to its body."""

SPAN_BYTES = 200
HASH_BYTES = 80
"""Approximate memory for each decoded span or hash in a change."""

WELCOME_EXPANSION = 8
"""Approximate memory for each byte of a decrypted welcome."""

MAX_ROOM_NAMES = 4096
"""Maximum number of names that are remembered as taken. Further rooms get a suffix that
is long enough to be unique."""

MAX_CACHED_KEYS = 1024
"""Maximum number of decrypted keys in the cache."""

MAX_KEYS_WANTED = 3
"""Maximum number of keys per feed that are backfilled ahead of the surrounding entries.
Each one adds a gap to the feed, and a feed can have only a few gaps."""

OPERATOR_KINDS = ("mode", "kick", "hide")
"""Kinds of message that are void unless their author is, or was, an operator."""

_Short = Annotated[str, Meta(max_length=256)]


class SeatNote(Struct, frozen=True, omit_defaults=True):
    """A member's identity, encrypted in an invitation or in the envelope of a key."""

    nick: _Short = ""
    account: _Short = ""
    """Empty for the user who runs the node."""
    name: _Short = ""
    """The name of the room."""


class RoomWelcome(Struct, frozen=True, omit_defaults=True):
    """The room state that an inviter sends to a new member, in one or more entries."""

    topic: str = ""
    rules: str = ""
    """The rules, in the format of a ``mode`` entry."""
    people: dict[bytes, SeatNote] = {}
    keys: tuple[messages.Bytes32, ...] = ()


class _RoomField(Struct):
    """The one field that changes, keys and welcomes have in common."""

    room: RoomId


class KnownRoom(Struct, eq=False):
    """Everything that this node knows about one private room."""

    id: bytes
    name: RoomName | None = None
    """The room's permanent name on this node, or None if no local user was invited."""
    inviter: AuthorKey = AuthorKey(b"")
    """The node that published our invitation. Until we join, it pays for the room."""
    is_joined: bool = False
    """Whether this node has published a record in the room."""
    is_loading: bool = False
    """Whether stored changes may be missing. If so, the members are not computed."""
    invitees: set[bytes] = set()
    """The nodes that the founder or another invitee has invited."""
    promoted: set[bytes] = set()
    """The seats that the founder has ever made operators."""
    has_skipped: bool = False
    """Whether a record was left on disk because of who signed it."""
    needs_load: bool = False
    """Whether such a record may have become relevant since the latest load began."""
    usage: Budget[bytes, object] = field(
        default_factory=lambda: Budget("room", MAX_MEMBER_BYTES)
    )
    """The size of the changes and opened welcomes of each member but the founder."""
    founder_items: set[object] = set()
    founder_bytes: int = 0
    changes: dict[bytes, RoomChange] = {}
    records: dict[bytes, RoomRecord] = {}
    """The latest entry that carried each change."""
    keys: dict[tuple[bytes, AuthorKey], dict[RoomRecord, RoomKey]] = {}
    """The published keys, by invitation ID and author."""
    seats_with_evicted_keys: set[bytes] = set()
    """The seats that have published more keys than those in ``keys``."""
    welcomes: dict[RoomRecord, RoomKey] = {}
    """Welcomes for this node that have not been decrypted yet."""
    key_records: dict[RoomRecord, None] = {}
    """Every key and welcome of the room that is in memory, as an ordered set."""
    members: MemberList = field(default_factory=lambda: MemberList({}))
    secrets: dict[bytes, bytes] = {}
    """Older keys that arrived in welcomes, by their SHA-256."""
    notes: dict[bytes, SeatNote | None] = {}
    """A cache of the identity of each seat."""
    people: dict[bytes, SeatNote] = {}
    """The identities that arrived in welcomes."""
    opened_welcomes: dict[bytes, dict[EntryId, RoomWelcome]] = {}
    """The welcomes that contained a topic or rules, by invitation ID."""

    @property
    def founder(self) -> AuthorKey:
        """The key of the node that created the room."""
        return AuthorKey(self.id[:32])

    @property
    def size(self) -> int:
        """An estimate of the room's bytes in memory, without its keys."""
        return ROOM_BYTES + self.founder_bytes + self.usage.used

    def admits(self, signer: bytes, size: int, *, seat: bytes = b"") -> bool:
        """
        Return whether to keep a member's record in memory, and remember if not.

        Only the founder and the operators can remove members, so a flood by anyone else
        never causes their changes to be refused.
        """
        if signer == self.founder:
            return True
        invitation = self.changes.get(seat)
        if seat in self.promoted and invitation and invitation.to == signer:
            fits = self.usage.used_by(signer) + size <= MAX_MEMBER_BYTES // 2
        else:
            fits = signer in self.invitees and self.usage.admits(signer, size)
        self.has_skipped |= not fits
        return fits

    def charge(self, signer: bytes, item: object, size: int) -> None:
        """Count a change or an opened welcome toward the room's size."""
        if signer != self.founder:
            self.usage.charge(signer, item, size)
        elif item not in self.founder_items:
            self.founder_items.add(item)
            self.founder_bytes += size

    def keys_of(self, seat: Seat) -> dict[RoomRecord, RoomKey]:
        """Return the keys that a member has published."""
        return self.keys.get((seat.id, seat.node), {})

    def has_joined(self, seat: Seat) -> bool:
        """Return whether an invitation was accepted. Joining publishes a key."""
        has_key = bool(self.keys_of(seat)) or seat.id in self.seats_with_evicted_keys
        return seat.is_founder or has_key

    def precedence(self, seat: Seat) -> tuple[bool, ...]:
        """
        Return a sort key for a user's seats, with the seat in use first.

        An ordinary member cannot displace that seat by inviting the user again.
        """
        return not seat.is_founder, not seat.is_operator, not self.has_joined(seat)


class ReadableKey(NamedTuple):
    """A key that this node can decrypt with, and the member it belongs to."""

    room: RoomName
    cipher: MessageCipher
    seat: Seat


class PrivateRooms:
    """The private rooms that this node knows of, and the keys that it has for them."""

    def __init__(self, cipher: NodeCipher, stored: events.StoredChat) -> None:
        self.cipher, self._local_key = cipher, cipher.local_key
        self.by_name: dict[RoomName, KnownRoom] = {}
        """The rooms in memory to which a local user has ever been invited."""
        self._rooms: dict[bytes, KnownRoom] = {}
        self._names = {room.id: room.name for room in stored.room_names}
        """The names that have been given out, including those of unloaded rooms."""
        self._taken_names = set(self._names.values())
        self._joined = Budget[AuthorKey, bytes]("private_rooms", MAX_JOINED_BYTES)
        self._invited = Budget[AuthorKey, bytes]("room_invitations", MAX_INVITED_BYTES)
        self._key_budget = Budget[AuthorKey, RoomRecord](
            "room_keys", MAX_KEY_BYTES, is_cache=True
        )
        self._welcome_budget = Budget[AuthorKey, RoomRecord](
            "room_welcomes", MAX_WELCOME_BYTES
        )
        self._key_records: dict[RoomRecord, RoomKey] = {}
        """The decoded form of each key and welcome that is charged to a budget."""
        self._wanted_keys = BoundedDict[EntryId, None](MAX_WANTED_KEYS)
        """The keys that messages refer to, and that may have been evicted."""
        self._is_loading_keys = False
        self._loads: dict[KnownRoom, int] = {}
        """The rooms that are being read from disk, each with its position there."""
        self._loading_room: KnownRoom | None = None
        """The room for which a read is in progress."""
        self._unloaded_names: list[RoomName] = []
        self.local_change_bytes = 0
        """The size of the changes that this node has published."""
        self._keys: dict[EntryId, list[RoomKey]] = {}
        """Keys by the ID they were signed with. A forked feed can have several per
        ID."""
        self._key_cache: dict[EntryId, list[ReadableKey]] = {}
        """The recently used keys, decrypted."""
        self._requested_keys = BoundedDict[FeedId, list[int]]()
        self._removed: dict[FeedId, tuple[int, set[int]]] = {}
        """For each feed named in a removal, the last entry named and the affected
        keys."""
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """Rooms with new records since ``apply_changes``. True if members may
        change."""
        self._stale: dict[FeedId, tuple[set[int], Reread | None]] = {}
        """By feed, the keys whose messages need a reread, and the step to resume at."""
        self._rereading: tuple[FeedId, set[int]] | None = None
        self._restore(stored)
        self.unpersisted_names = [
            effect
            for effect in self.apply_changes()
            if isinstance(effect, RememberRoom)
        ]
        """Room names that were not yet on disk at startup."""
        if not stored.needs_reread and not self.unpersisted_names:
            self._stale.clear()

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of the budgets for private rooms."""
        budgets = (self._joined, self._invited, self._key_budget, self._welcome_budget)
        return [budget.usage() for budget in budgets]

    def _restore(self, stored: events.StoredChat) -> None:
        by_room: dict[bytes | None, list[RoomRecord]] = {}
        for record in stored.records:
            by_room.setdefault(room_of(record), []).append(record)
        for summary in stored.private_rooms:
            room = self._track(summary.id, summary.inviter)
            room.is_joined = summary.is_joined
            self._charge_room(room)
            records = by_room.get(room.id, [])
            # Records are rarely far out of order. If they are, a load finds the rest.
            for _ in range(2):
                room.has_skipped = room.needs_load = False
                self.add_stored(records)
                if not room.needs_load:
                    break
            room.is_loading = room.needs_load or not records
            if room.is_loading and room.id in self._rooms:
                self._loads[room] = 0
            else:
                self._loads.pop(room, None)

    # --- Changes and keys -------------------------------------------------------------

    def add_records(
        self, records: Iterable[RoomRecord], *, is_local: bool = False
    ) -> tuple[RoomRecord, ...]:
        """
        Add new records and return those to store. Call ``apply_changes`` next.

        Args:
            records: Records from ``records_in``.
            is_local: Whether this process wrote the records.
        """
        added = (self._add(record, is_local=is_local) for record in records)
        return tuple(record for record in added if record is not None)

    def add_stored(self, records: Iterable[RoomRecord]) -> None:
        """Add records that ``add_records`` once returned, if they matter now."""
        for record in records:
            if room_of(record) in self._rooms:
                self._add(record, is_verified=True)

    def _add(
        self, record: RoomRecord, *, is_verified: bool = False, is_local: bool = False
    ) -> RoomRecord | None:
        if record.kind != ROOM_CHANGE:
            return self._add_key(record)
        change = room_members.decode_change(record.body, is_verified)
        if change is None:
            return None
        room = self._rooms.get(change.room)
        if room is None and change.to == self._local_key:
            room = self._track(change.room, record.id.author)
            # A room that this process has just created has no earlier records.
            if not (is_local and change.act == "found"):
                room.is_loading = True
                self._loads[room] = 0
        if room is None:
            return record
        stored = self._add_change(room, record, change)
        self._charge_room(room, record.id.author)
        return stored

    def _add_key(self, record: RoomRecord) -> RoomRecord | None:
        """Add a key or a welcome."""
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        envelope = room_key.envelope.for_reader(self._local_key)
        room_key = replace(room_key, envelope=envelope)
        if record.kind == ROOM_WELCOME and not envelope.keys:
            return None
        record = record._replace(body=msgpack.encode(room_key))
        author = record.id.author
        room = self._rooms.get(room_key.room)
        if room is None or record in self._key_records:
            return record
        if author != room.founder and author not in room.invitees:
            room.has_skipped = True
            return record

        self._key_records[record] = room_key
        room.key_records[record] = None
        self._dirty_rooms.setdefault(room, False)
        if record.kind == ROOM_WELCOME:
            room.welcomes[record] = room_key
        else:
            room.keys.setdefault((room_key.by, author), {})[record] = room_key
            self._keys.setdefault(record.id, []).append(room_key)
            room.notes.pop(room_key.by, None)
            self._schedule_reread(room, record.id, room_key)
        size = RECORD_OVERHEAD_BYTES + 2 * len(record.body)
        budget = self._budget_for(record)
        budget.charge(author, record, size)
        for _, evicted in budget.evict():
            self._forget_key(evicted)
        self._charge_room(room, author)
        return record

    def _budget_for(self, record: RoomRecord) -> Budget[AuthorKey, RoomRecord]:
        return self._key_budget if record.kind == ROOM_KEY else self._welcome_budget

    def _add_change(
        self, room: KnownRoom, record: RoomRecord, change: RoomChange
    ) -> RoomRecord:
        id = room_members.change_id(record.body)
        known = room.records.get(id)
        publisher = record.id.author
        if known and publisher not in (change.author, *room.members.nodes):
            return known  # New members must not depend on a copy in an outsider's feed.
        if not known and not self._admit_change(room, id, change, len(record.body)):
            return record
        if publisher == self._local_key and not (
            known and known.id.author == publisher
        ):
            self.local_change_bytes += len(record.body) + RECORD_OVERHEAD_BYTES
        room.records[id] = record
        return record

    def _admit_change(
        self, room: KnownRoom, id: bytes, change: RoomChange, body_bytes: int
    ) -> bool:
        """Add a new change to its room, unless it has to stay on disk."""
        note = change.note and change.note.for_reader(self._local_key)
        change = replace(change, note=note)
        size = body_bytes + _decoded_size(change)
        is_ours = change.author == self._local_key and change.author in room.invitees
        if not is_ours and not room.admits(change.author, size, seat=change.by):
            return False
        room.changes[id] = change
        room.charge(change.author, id, size)

        widens_access = False
        if change.act == "invite":
            widens_access = change.to not in room.invitees or id in room.promoted
            room.invitees.add(change.to)
        elif change.act == "op" and change.author == room.founder:
            widens_access = change.to not in room.promoted
            room.promoted.add(change.to)
        if widens_access and room.has_skipped:
            room.needs_load = True
            self._loads.setdefault(room, 0)

        # A change that is not signed by its seat's node has no effect, so it must not
        # trigger a rebuild of the member list.
        seat = room.members.seats.get(change.by)
        is_effective = change.author in (room.founder, seat and seat.node)
        if is_effective or not room.members.seats:
            self._dirty_rooms[room] = True
        return True

    def _forget_key(self, record: RoomRecord) -> None:
        """Evict a key or welcome. Messages that it already decrypted stay readable."""
        room_key = self._key_records.pop(record)
        self._budget_for(record).release(record.id.author, record)
        room = self._rooms[room_key.room]
        del room.key_records[record]
        room.welcomes.pop(record, None)
        if record.kind != ROOM_KEY:
            return
        id = record.id
        invitation = room.changes.get(room_key.by)
        if invitation is not None and invitation.to == id.author:
            room.seats_with_evicted_keys.add(room_key.by)
        owner = room_key.by, id.author
        del room.keys[owner][record]
        if not room.keys[owner]:
            del room.keys[owner]
        self._key_cache.pop(id, None)
        self._keys[id].remove(room_key)
        if self._keys[id]:
            return
        del self._keys[id]
        if id.feed in self._removed:
            _, seqs = self._removed[id.feed]
            seqs.discard(id.seq)
            if not seqs:
                del self._removed[id.feed]
        if id.feed in self._stale:
            seqs, _ = self._stale[id.feed]
            seqs.discard(id.seq)
            if not seqs:
                del self._stale[id.feed]

    # --- Loading and unloading rooms --------------------------------------------------

    def _track(self, id: bytes, inviter: AuthorKey) -> KnownRoom:
        """Start keeping a room's records in memory."""
        room = KnownRoom(id, name=self._names.get(id), inviter=inviter)
        self._rooms[id] = room
        if room.name is not None:
            self.by_name[room.name] = room
        return room

    def _charge_room(self, room: KnownRoom, publisher: AuthorKey | None = None) -> None:
        """Update a room's size after a new record, and unload rooms that do not fit."""
        if publisher == self._local_key:
            room.is_joined = True
        if room.size > MAX_ROOM_BYTES:
            self._joined.record_overflow()
            self._joined.release(room.founder, room.id)
            self._invited.release(room.inviter, room.id)
            self._unload(room)
            return
        if room.is_joined:
            self._invited.release(room.inviter, room.id)
            self._joined.charge(room.founder, room.id, room.size)
        else:
            self._invited.charge(room.inviter, room.id, room.size)
        for _, id in chain(self._joined.evict(), self._invited.evict()):
            self._unload(self._rooms[id])

    def _unload(self, room: KnownRoom) -> None:
        """Drop a room from memory until the next invitation to it or restart."""
        for record in list(room.key_records):
            self._forget_key(record)
        del self._rooms[room.id]
        self._loads.pop(room, None)
        self._dirty_rooms.pop(room, None)
        if room.name is not None:
            del self.by_name[room.name]
            self._unloaded_names.append(room.name)

    def next_load(self) -> events.LoadRoom | None:
        """Return the next read of stored records, unless one is in progress."""
        if self._loading_room is not None or not self._loads:
            return None
        # Strangers' invitations must not delay the rooms that are in use.
        joined = (room for room in self._loads if room.is_joined and room.is_loading)
        room = next(joined, None) or next(iter(self._loads))
        position = self._loads[room]
        if position == 0:
            room.has_skipped = room.needs_load = False
        self._loading_room = room
        return events.LoadRoom(room=room.id, after=position)

    def handle_room_loaded(self, loaded: events.RoomLoaded) -> None:
        """Add a page of stored records. Call ``apply_changes`` next."""
        room = self._loading_room
        self._loading_room = None
        if room is None or room not in self._loads:
            return  # The room was unloaded during the read.
        if loaded.failed:
            return
        self.add_stored(loaded.records)
        if room not in self._loads:
            return
        del self._loads[room]  # If there is more to read, other rooms go first.
        if loaded.resume_after is not None:
            self._loads[room] = loaded.resume_after
        elif room.needs_load:
            self._loads[room] = 0
        elif room.is_loading:
            room.is_loading = False
            self._dirty_rooms[room] = True

    def next_key_load(self) -> events.LoadKeys | None:
        """Return the next read of evicted keys, unless one is in progress."""
        if self._is_loading_keys or not self._wanted_keys:
            return None
        ids = tuple(islice(self._wanted_keys, KEYS_PER_LOAD))
        for id in ids:
            del self._wanted_keys[id]
        self._is_loading_keys = True
        return events.LoadKeys(ids)

    def handle_keys_loaded(self, loaded: events.KeysLoaded) -> None:
        """Add keys, and schedule rereads for them. Call ``apply_changes`` next."""
        self._is_loading_keys = False
        self.add_stored(loaded.records)

    def apply_changes(self) -> list[events.Effect]:
        """Update members and open welcomes in the rooms that have new records."""
        effects: list[events.Effect] = []
        dirty, self._dirty_rooms = self._dirty_rooms, {}
        for room, has_changes in dirty.items():
            if room.is_loading or room.id not in self._rooms:
                continue
            if has_changes:
                effects += self._update_members(room)
            if room.name is not None:
                self._open_welcomes(room)
                effects.append(Notify(events.PrivateRoomChanged(room.name)))
                self._charge_room(room)
        effects += [
            Notify(events.PrivateRoomChanged(name)) for name in self._unloaded_names
        ]
        self._unloaded_names.clear()
        return effects

    def _update_members(self, room: KnownRoom) -> list[events.Effect]:
        effects: list[events.Effect] = []
        before, room.members = room.members.seats, MemberList(room.changes)
        if room.name is None and (name := self._choose_name(room)):
            room.name, self.by_name[name], before = name, room, {}
            if len(self._names) < MAX_ROOM_NAMES:
                self._names[room.id] = name
                self._taken_names.add(name)
            effects.append(RememberRoom(room.id, name))
        for seat in room.members.seats.values():
            if seat != before.get(seat.id):
                for record, room_key in room.keys_of(seat).items():
                    self._schedule_reread(room, record.id, room_key)
        return effects

    def _choose_name(self, room: KnownRoom) -> RoomName | None:
        """
        Choose a room's local name, adding a suffix if the name is taken.

        The first room to arrive keeps a name, whatever its date and even after the user
        leaves it. A message to ``&family`` therefore never goes to a different group.
        """
        suffix = sha256(room.id).hexdigest()
        for seat in room.members.seats.values():
            if seat.node == self._local_key and (
                note := self._invitation_note(room, seat)
            ):
                with suppress(UsageError):
                    name = new_private_room_name(note.name)
                    candidates = [name, f"{name}~{suffix[:4]}", f"{name}~{suffix[:15]}"]
                    if len(self._names) >= MAX_ROOM_NAMES:
                        del candidates[:-1]
                    for candidate in map(RoomName, candidates):
                        is_taken = candidate in self._taken_names
                        if not is_taken and candidate not in self.by_name:
                            return candidate
        return None

    def _open_welcomes(self, room: KnownRoom) -> None:
        """Decrypt the pending welcomes, ignoring any that their invitation omits."""
        secrets: dict[bytes, bytes] = {}
        for record, room_key in list(room.welcomes.items()):
            seat = room.members.seats.get(room_key.by)
            if seat is None:
                continue
            del room.welcomes[record]
            author = record.id.author
            if (seat.node, seat.invitation.author) != (self._local_key, author):
                continue
            if sha256(room_key.envelope.box).digest() not in seat.invitation.welcomes:
                continue
            _, plaintext = self.cipher.open_envelope(room.id, author, room_key.envelope)
            welcome = try_decode(plaintext, RoomWelcome)
            size = RECORD_OVERHEAD_BYTES + WELCOME_EXPANSION * len(plaintext)
            if welcome is None or not room.admits(
                author, size, seat=seat.invitation.by
            ):
                continue
            room.charge(author, (record.id, room_key.envelope.sum), size)
            if welcome.topic or welcome.rules:
                room.opened_welcomes.setdefault(seat.id, {})[record.id] = welcome
            for id, note in welcome.people.items():
                room.people.setdefault(id, note)
                room.notes.pop(id, None)
            secrets |= {sha256(key).digest(): key for key in welcome.keys}
        room.secrets |= secrets
        for keys in room.keys.values() if secrets else ():
            for key_record, key in keys.items():
                if key.envelope.sum in secrets:
                    self._schedule_reread(room, key_record.id, key)

    def _invitation_note(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        author, note = seat.invitation.author, seat.invitation.note
        plaintext = self.cipher.open_envelope(room.id, author, note)[1] if note else b""
        return try_decode(plaintext, SeatNote)

    def note_of(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        """
        Return the identity of a seat's member, or None if it is unknown.

        A remote member's own description is used only if there is no other. A local
        member's own description takes priority.
        """
        if seat.id not in room.notes:
            note = self._invitation_note(room, seat) or room.people.get(seat.id)
            keys = room.keys_of(seat)
            if keys and (note is None or seat.node == self._local_key):
                envelope = next(reversed(keys.values())).envelope
                _, plaintext = self.cipher.open_envelope(room.id, seat.node, envelope)
                note = try_decode(plaintext, SeatNote) or note
            room.notes[seat.id] = note
        return room.notes[seat.id]

    def secret_of(
        self, room: KnownRoom, id: EntryId, room_key: RoomKey
    ) -> bytes | None:
        """Return the key published in entry ``id``, or None if we were not given it."""
        key, _ = self.cipher.open_envelope(room.id, id.author, room_key.envelope)
        return key or room.secrets.get(room_key.envelope.sum)

    # --- Messages ---------------------------------------------------------------------

    def decrypt_message(self, batch: Batch, seq: int) -> ChatMessage | None:
        """
        Decrypt entry ``seq`` of a batch, or return None if that is not possible yet.
        """
        key = EntryId(*batch.signed, key_seq(batch.entries()[seq - batch.first].body))
        # The cache also remembers missing keys, such as those of other people's rooms.
        is_unknown = key not in self._key_cache and key not in self._keys
        if is_unknown and self._key_budget.usage().overflows:
            self._wanted_keys.put(key, None)
        return _decrypt_message(self._readable_keys(key), batch, batch.tip, {}, seq)

    def _readable_keys(self, id: EntryId) -> Sequence[ReadableKey]:
        found = self._key_cache.get(id)
        if found is None:
            if len(self._key_cache) >= MAX_CACHED_KEYS:
                self._key_cache.clear()
            found = self._key_cache[id] = []
            for room_key in sorted(self._keys.get(id, ()), key=msgpack.encode):
                room = self._rooms[room_key.room]
                seat = room.members.seats.get(room_key.by)
                if room.name is None or seat is None or seat.node != id.author:
                    continue
                if secret := self.secret_of(room, id, room_key):
                    cipher = MessageCipher(secret, id, room_key)
                    found.append(ReadableKey(room.name, cipher, seat))
        return found

    def request_missing_keys(
        self, batch: Batch, contiguous_end: int
    ) -> list[BackfillRequest]:
        """
        Request a batch's missing keys. Its feed is complete up to ``contiguous_end``.
        """
        if contiguous_end >= batch.first or not self.by_name:
            return []  # The common case.
        wanted = [
            seq
            for seq in self._requested_keys.get(batch.feed, ())
            if seq > contiguous_end
        ]
        before = len(wanted)
        for entry in reversed(batch.entries()):
            seq = key_seq(entry.body) if entry.kind == messages.ROOM_MESSAGE else 0
            is_missing = (
                0 < seq < batch.first and EntryId(*batch.signed, seq) not in self._keys
            )
            if is_missing and seq not in wanted and len(wanted) < MAX_KEYS_WANTED:
                wanted = [*wanted, seq]
                self._requested_keys.put(batch.feed, wanted)
        return [
            BackfillRequest((Gap(batch.feed, seq, seq),)) for seq in wanted[before:]
        ]

    # --- Rereading stored messages ----------------------------------------------------

    def _schedule_reread(self, room: KnownRoom, id: EntryId, room_key: RoomKey) -> None:
        """Schedule a reread for a key that is new, or whose member's status changed."""
        self._key_cache.pop(id, None)
        seat = room.members.seats.get(room_key.by)
        if room.name is None or seat is None or seat.node != id.author:
            return
        self._restart_reread(id.feed, {id.seq})
        if ends := [span.last for span in _spans(seat, id.epoch)]:
            last, keys = self._removed.get(id.feed, (0, set()))
            keys.add(id.seq)
            self._removed[id.feed] = max(last, *ends), keys

    def _restart_reread(self, feed: FeedId, keys: set[int]) -> None:
        known, _ = self._stale.get(feed, (set(), None))
        known |= keys
        self._stale[feed] = known, None

    def may_validate_removed_messages(self, batch: Batch) -> bool:
        """
        Return whether a batch may prove that a removed member's messages are valid.
        """
        return (
            batch.signed in self._removed
            and batch.first <= self._removed[batch.signed][0]
        )

    def handle_write_done(self, batch: Batch) -> None:
        """Restart a feed's reread if the persisted batch could change its result."""
        if self.may_validate_removed_messages(batch):
            self._restart_reread(batch.signed, self._removed[batch.signed][1])

    @property
    def is_up_to_date(self) -> bool:
        """Whether no stored message is waiting to be decoded again."""
        return not self._stale and self._rereading is None and not self._loads

    def next_reread(self, wall_ms: int) -> Reread | None:
        """Return the next reread step, unless one is in progress. Feeds take turns."""
        if self._rereading is not None or not self._stale:
            return None
        feed = next(iter(self._stale))
        seqs, in_progress = self._stale.pop(feed)
        self._rereading = feed, seqs
        keys = {seq: self._readable_keys(EntryId(*feed, seq)) for seq in sorted(seqs)}
        read = partial(_decrypt_batch, keys)
        if in_progress is not None:
            return replace(in_progress, read=read, wall_ms=wall_ms)
        seats = {
            key.seat.id: key.seat for readable in keys.values() for key in readable
        }
        spans = {span for seat in seats.values() for span in _spans(seat, feed.epoch)}
        return Reread(feed, min(seqs), tuple(sorted(spans)), read, wall_ms)

    def handle_reread_done(self, remaining: Reread | None) -> None:
        """Finish a reread step, and queue what remains of its feed."""
        if self._rereading is not None and remaining is not None:
            feed, seqs = self._rereading
            if feed in self._stale:
                self._restart_reread(feed, seqs)
            else:
                self._stale[feed] = seqs, remaining
        self._rereading = None


def records_in(batch: Batch) -> tuple[RoomRecord, ...]:
    """Return the changes, keys and welcomes in a batch."""
    return tuple(
        RoomRecord(EntryId(*batch.signed, seq), entry.kind, entry.body)
        for seq, entry in enumerate(batch.entries(), batch.first)
        if entry.kind in (ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME)
    )


def room_of(record: RoomRecord) -> bytes | None:
    """Return the ID of a record's room, or None if the record is malformed."""
    body = record.body[SIGNATURE_BYTES:] if record.kind == ROOM_CHANGE else record.body
    decoded = try_decode(body, _RoomField)
    return decoded.room if decoded else None


def _decoded_size(change: RoomChange) -> int:
    """Estimate the memory for a change, in addition to its encoded body."""
    note_bytes = 3 * len(change.note.box) if change.note else 0
    return (
        RECORD_OVERHEAD_BYTES
        + len(change.by)
        + len(change.rank)
        + note_bytes
        + sum(SPAN_BYTES + len(span.tip) for span in change.spans)
        + HASH_BYTES * (len(change.kept) + len(change.welcomes))
    )


def _spans(seat: Seat, epoch: int) -> Iterator[room_members.HeldSpan]:
    return chain.from_iterable(seat.spans_in(epoch))


def _decrypt_batch(
    keys: Mapping[int, Sequence[ReadableKey]], batch: Batch, tip: bytes, chains: Chains
) -> Iterator[ChatMessage]:
    """
    Yield the messages that the keys decrypt. This is safe to call from any thread.
    """
    for seq, entry in enumerate(batch.entries(), batch.first):
        candidates = entry.kind == messages.ROOM_MESSAGE and keys.get(
            key_seq(entry.body)
        )
        if candidates and (
            message := _decrypt_message(candidates, batch, tip, chains, seq)
        ):
            yield message


def _decrypt_message(
    keys: Iterable[ReadableKey], batch: Batch, tip: bytes, chains: Chains, seq: int
) -> ChatMessage | None:
    """
    Decrypt a message. Return None if no key fits or its validity is still unknown.
    """
    id, entry = EntryId(*batch.feed, seq), batch.entries()[seq - batch.first]
    for room, cipher, seat in keys:
        body = (
            try_decode(cipher.decrypt(entry.body), MessageBody)
            if cipher.id.seq < seq
            else None
        )
        if body is None or body.kind not in messages.ROOM_KINDS:
            continue
        spans = seat.spans_in(batch.signed.epoch)
        retained = [
            room_members.is_in_spans(batch, seq, tip, removal_spans, chains)
            for removal_spans in spans
        ]
        is_allowed = seat.was_operator or body.kind not in OPERATOR_KINDS
        if not seat.is_valid or not is_allowed or False in retained:
            return ChatMessage.from_entry(
                id, entry, room, messages.VOID, MessageBody(body.nick, body.text)
            )
        if None not in retained:
            return ChatMessage.from_entry(id, entry, room, body.kind, body)
    return None
