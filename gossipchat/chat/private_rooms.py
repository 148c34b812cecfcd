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

The membership rules are in ``room_members``, the ciphers in ``encryption``, the actions
of local people in ``room_actions``, and their access rights in ``room_access``.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import chain, islice

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.chat import events, room_members
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.encryption import (
    Envelope,
    MessageCipher,
    NodeCipher,
    RoomId,
    RoomKey,
)
from gossipchat.chat.entries import EntryKind, try_decode
from gossipchat.chat.events import RememberRoom, Reread, RoomRecord
from gossipchat.chat.known_room import (
    RECORD_OVERHEAD_BYTES,
    KnownRoom,
    RoomWelcome,
    SeatNote,
)
from gossipchat.chat.message import ChatMessage
from gossipchat.chat.room_decryption import (
    ReadableKey,
    SenderOf,
    decrypt_entry,
    key_seq_of,
)
from gossipchat.chat.room_members import Act, MemberList, RoomChange, Seat
from gossipchat.chat.room_rereads import RereadQueue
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

RECORD_KINDS = (EntryKind.ROOM_CHANGE, EntryKind.ROOM_KEY, EntryKind.ROOM_WELCOME)
"""The kinds of entry that are stored as ``RoomRecord``."""

MAX_JOINED_BYTES = 24 * MIB
"""Memory for the changes and welcomes of all rooms that a local person has joined. An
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
"""Number of keys in one read from disk, which are added in one reactor turn."""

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

MAX_BACKFILLED_KEYS = 3
"""Maximum number of keys per feed that are backfilled ahead of the surrounding entries.
Each one adds a gap to the feed, and a feed can have only a few gaps."""


class _RoomField(Struct):
    """The one field that changes, keys and welcomes have in common."""

    room: RoomId


class PrivateRooms:
    """
    The private rooms that this node knows of, and the keys that it has for them.

    Args:
        cipher: This node's cipher.
        stored: The state that was loaded from disk.
        sender_of: Identifies the senders of messages.
    """

    def __init__(
        self, cipher: NodeCipher, stored: events.StoredChat, sender_of: SenderOf
    ) -> None:
        self.cipher = cipher
        self._local_key = cipher.local_key
        self._sender_of = sender_of
        self.by_name: dict[RoomName, KnownRoom] = {}
        """The rooms in memory to which a local person has ever been invited."""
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
        """Keys by the ID they were signed with, which is not unique after a fork."""
        self._key_cache: dict[EntryId, list[ReadableKey]] = {}
        """The recently used keys, decrypted."""
        self._requested_keys = BoundedDict[FeedId, list[int]]()
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """For each room with new records, whether its members may have changed."""
        self._rereads = RereadQueue(self._readable_keys, sender_of)
        self._restore(stored)
        self.unpersisted_names = [
            effect
            for effect in self.apply_changes()
            if isinstance(effect, RememberRoom)
        ]
        """Room names that were not yet on disk at startup."""
        if not stored.needs_reread and not self.unpersisted_names:
            self._rereads.clear()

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
                room.has_skipped = False
                room.needs_load = False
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
        """Add records that were read from disk, if their rooms are in memory."""
        for record in records:
            if room_of(record) in self._rooms:
                self._add(record, is_verified=True)

    def _add(
        self, record: RoomRecord, *, is_verified: bool = False, is_local: bool = False
    ) -> RoomRecord | None:
        """Add a record, and return the form in which to store it, or None."""
        if record.kind != EntryKind.ROOM_CHANGE:
            return self._add_key(record)
        change = room_members.decode_change(record.body, is_verified=is_verified)
        if change is None:
            return None
        room = self._rooms.get(change.room)
        if room is None and change.to == self._local_key:
            room = self._track(change.room, record.id.author)
            # A room that this process has just created has no earlier records.
            if not (is_local and change.act is Act.FOUND):
                room.is_loading = True
                self._loads[room] = 0
        if room is None:
            return record
        stored = self._add_change(room, record, change)
        self._charge_room(room, record.id.author)
        return stored

    def _add_key(self, record: RoomRecord) -> RoomRecord | None:
        """Add a key or a welcome, and return the part of it to store, or None."""
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        envelope = room_key.envelope.for_reader(self._local_key)
        room_key = replace(room_key, envelope=envelope)
        if record.kind == EntryKind.ROOM_WELCOME and not envelope.keys:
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
        if record.kind == EntryKind.ROOM_WELCOME:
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
        if record.kind == EntryKind.ROOM_KEY:
            return self._key_budget
        return self._welcome_budget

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
        is_new_copy = known is None or known.id.author != publisher
        if publisher == self._local_key and is_new_copy:
            self.local_change_bytes += len(record.body) + RECORD_OVERHEAD_BYTES
        room.records[id] = record
        return record

    def _admit_change(
        self, room: KnownRoom, id: bytes, change: RoomChange, body_bytes: int
    ) -> bool:
        """Add a new change to its room, unless it has to stay on disk."""
        if change.note is not None:
            change = replace(change, note=change.note.for_reader(self._local_key))
        size = body_bytes + _decoded_size(change)
        is_ours = change.author == self._local_key and change.author in room.invitees
        if not is_ours and not room.admits(change.author, size, seat=change.by):
            return False
        room.changes[id] = change
        room.charge(change.author, id, size)

        widens_access = _record_signers(room, id, change)
        if widens_access and room.has_skipped:
            # Records that were left on disk because of their signer may matter now.
            room.needs_load = True
            self._loads.setdefault(room, 0)

        # A change that is not signed by its seat's node has no effect, so it must not
        # trigger a rebuild of the member list.
        seat = room.members.seats.get(change.by)
        is_from_seat = seat is not None and change.author == seat.node
        is_effective = is_from_seat or change.author == room.founder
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
        if record.kind != EntryKind.ROOM_KEY:
            return
        id = record.id
        invitation = room.changes.get(room_key.by)
        if invitation is not None and invitation.to == id.author:
            room.seats_with_evicted_keys.add(room_key.by)
        owner = (room_key.by, id.author)
        del room.keys[owner][record]
        if not room.keys[owner]:
            del room.keys[owner]
        self._key_cache.pop(id, None)
        self._keys[id].remove(room_key)
        if self._keys[id]:
            return
        del self._keys[id]
        self._rereads.forget_key(id)

    # --- Loading and unloading rooms --------------------------------------------------

    def _track(self, id: bytes, inviter: AuthorKey) -> KnownRoom:
        """Start keeping a room's records in memory."""
        room = KnownRoom(id=id, name=self._names.get(id), inviter=inviter)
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
            room.has_skipped = False
            room.needs_load = False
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
        dirty = self._dirty_rooms
        self._dirty_rooms = {}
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
        previous_seats = room.members.seats
        room.members = MemberList(room.changes)
        name = self._choose_name(room) if room.name is None else None
        if name is not None:
            effects.append(self._assign_name(room, name))
            previous_seats = {}  # No message could be shown while the room had no name.
        for seat in room.members.seats.values():
            if seat != previous_seats.get(seat.id):
                for record, room_key in room.keys_of(seat).items():
                    self._schedule_reread(room, record.id, room_key)
        return effects

    # --- Names ------------------------------------------------------------------------

    def _choose_name(self, room: KnownRoom) -> RoomName | None:
        """
        Choose a room's local name, adding a suffix if the name is taken.

        The first room to arrive keeps a name, whatever its date and even after we leave
        it. A message to ``&family`` therefore never goes to a different group.
        """
        digest = sha256(room.id).hexdigest()
        suffixes = ["", f"~{digest[:4]}", f"~{digest[:15]}"]
        if len(self._names) >= MAX_ROOM_NAMES:
            suffixes = suffixes[-1:]
        for name in self._names_in_invitations(room):
            for suffix in suffixes:
                candidate = RoomName(name + suffix)
                if candidate not in self._taken_names and candidate not in self.by_name:
                    return candidate
        return None

    def _names_in_invitations(self, room: KnownRoom) -> Iterator[RoomName]:
        """Yield the valid names that a room has in the invitations to this node."""
        for seat in room.members.seats.values():
            is_local = seat.node == self._local_key
            note = self._invitation_note(room, seat) if is_local else None
            if note is not None:
                with suppress(UsageError):
                    yield new_private_room_name(note.name)

    def _assign_name(self, room: KnownRoom, name: RoomName) -> RememberRoom:
        room.name = name
        self.by_name[name] = room
        if len(self._names) < MAX_ROOM_NAMES:
            self._names[room.id] = name
            self._taken_names.add(name)
        return RememberRoom(id=room.id, name=name)

    # --- Welcomes and identities ------------------------------------------------------

    def _open_welcomes(self, room: KnownRoom) -> None:
        """Apply the pending welcomes whose invitations have arrived."""
        secrets: dict[bytes, bytes] = {}
        for record, room_key in list(room.welcomes.items()):
            seat = room.members.seats.get(room_key.by)
            if seat is None:
                continue
            del room.welcomes[record]
            welcome = self._admit_welcome(room, seat, record.id, room_key)
            if welcome is None:
                continue
            if welcome.topic or welcome.rules:
                room.opened_welcomes.setdefault(seat.id, {})[record.id] = welcome
            for id, note in welcome.people.items():
                room.people.setdefault(id, note)
                room.notes.pop(id, None)
            secrets |= {sha256(key).digest(): key for key in welcome.keys}
        if secrets:
            self._add_secrets(room, secrets)

    def _admit_welcome(
        self, room: KnownRoom, seat: Seat, id: EntryId, room_key: RoomKey
    ) -> RoomWelcome | None:
        """Decrypt a welcome, if its invitation lists it and it fits in memory."""
        envelope = room_key.envelope
        is_from_inviter = id.author == seat.invitation.author
        is_listed = sha256(envelope.box).digest() in seat.invitation.welcomes
        if seat.node != self._local_key or not is_from_inviter or not is_listed:
            return None
        _, plaintext = self.cipher.open_envelope(room.id, id.author, envelope)
        welcome = try_decode(plaintext, RoomWelcome)
        size = RECORD_OVERHEAD_BYTES + WELCOME_EXPANSION * len(plaintext)
        if welcome is None or not room.admits(id.author, size, seat=seat.invitation.by):
            return None
        room.charge(id.author, (id, envelope.sum), size)
        return welcome

    def _add_secrets(self, room: KnownRoom, secrets: dict[bytes, bytes]) -> None:
        """Add older keys from a welcome, and reread the messages that they decrypt."""
        room.secrets |= secrets
        for keys in room.keys.values():
            for record, room_key in keys.items():
                if room_key.envelope.sum in secrets:
                    self._schedule_reread(room, record.id, room_key)

    def _invitation_note(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        invitation = seat.invitation
        if invitation.note is None:
            return None
        return self._open_note(room, invitation.author, invitation.note)

    def _open_note(
        self, room: KnownRoom, author: bytes, envelope: Envelope
    ) -> SeatNote | None:
        _, plaintext = self.cipher.open_envelope(room.id, author, envelope)
        return try_decode(plaintext, SeatNote)

    def note_of(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        """
        Return the identity of a seat's member, or None if it is unknown.

        The note comes from the invitation, a welcome or the member's newest key. The
        key's note takes priority for a local member, and is the last resort for a
        remote one.
        """
        if seat.id not in room.notes:
            note = self._invitation_note(room, seat) or room.people.get(seat.id)
            keys = room.keys_of(seat)
            if keys and (note is None or seat.node == self._local_key):
                newest_key = next(reversed(keys.values()))
                note = self._open_note(room, seat.node, newest_key.envelope) or note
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
        """Decrypt entry ``seq`` of a batch, or return None if that is not possible."""
        key_seq = key_seq_of(batch.entries()[seq - batch.first])
        if key_seq is None:
            return None
        key = batch.signed.entry(key_seq)
        # The cache also remembers missing keys, such as those of other people's rooms.
        is_unknown = key not in self._key_cache and key not in self._keys
        if is_unknown and self._key_budget.usage().overflows:
            self._wanted_keys.put(key, None)
        keys = self._readable_keys(key)
        return decrypt_entry(
            keys, self._sender_of, batch, tip=batch.tip, chains={}, seq=seq
        )

    def _readable_keys(self, id: EntryId) -> Sequence[ReadableKey]:
        if id not in self._key_cache:
            if len(self._key_cache) >= MAX_CACHED_KEYS:
                self._key_cache.clear()
            self._key_cache[id] = list(self._decrypt_keys(id))
        return self._key_cache[id]

    def _decrypt_keys(self, id: EntryId) -> Iterator[ReadableKey]:
        # After a fork, every node must try the keys in the same order.
        for room_key in sorted(self._keys.get(id, ()), key=msgpack.encode):
            room = self._rooms[room_key.room]
            seat = room.members.seats.get(room_key.by)
            if room.name is None or seat is None or seat.node != id.author:
                continue
            secret = self.secret_of(room, id, room_key)
            if secret:
                cipher = MessageCipher(secret, id, room_key)
                yield ReadableKey(room=PrivateRoom(room.name), cipher=cipher, seat=seat)

    def request_missing_keys(
        self, batch: Batch, contiguous_end: int
    ) -> list[BackfillRequest]:
        """
        Request the keys that a batch needs, ahead of the rest of its feed's history.

        Args:
            batch: A batch that has just arrived.
            contiguous_end: The sequence number up to which its feed is complete.
        """
        if contiguous_end >= batch.first or not self.by_name:
            return []  # The common case.
        requested = self._requested_keys.get(batch.feed, ())
        pending = [seq for seq in requested if seq > contiguous_end]
        requests = []
        for entry in reversed(batch.entries()):
            seq = key_seq_of(entry)
            if not seq or seq >= batch.first or batch.signed.entry(seq) in self._keys:
                continue
            if seq not in pending and len(pending) < MAX_BACKFILLED_KEYS:
                pending.append(seq)
                self._requested_keys.put(batch.feed, pending)
                gap = Gap(feed=batch.feed, first=seq, last=seq)
                requests.append(BackfillRequest((gap,)))
        return requests

    # --- Rereading stored messages ----------------------------------------------------

    def _schedule_reread(self, room: KnownRoom, id: EntryId, room_key: RoomKey) -> None:
        """Schedule a reread for a key that is new, or whose member's status changed."""
        self._key_cache.pop(id, None)
        seat = room.members.seats.get(room_key.by)
        if room.name is not None and seat is not None and seat.node == id.author:
            self._rereads.add(id, seat)

    def may_validate_removed_messages(self, batch: Batch) -> bool:
        """Return whether a batch may prove that a removed member's messages count."""
        return self._rereads.may_validate_removed_messages(batch)

    def handle_write_done(self, batch: Batch) -> None:
        """Restart a feed's reread if the persisted batch could change its result."""
        self._rereads.handle_write_done(batch)

    @property
    def is_up_to_date(self) -> bool:
        """Whether no stored message is waiting to be decoded again."""
        return self._rereads.is_idle and not self._loads

    def next_reread(self, wall_ms: int, reference_ms: int) -> Reread | None:
        """Return the next reread step, unless one is in progress."""
        return self._rereads.next_step(wall_ms, reference_ms)

    def handle_reread_done(self, remaining: Reread | None) -> None:
        """Finish a reread step, and queue what remains of its feed."""
        self._rereads.handle_step_done(remaining)


def records_in(batch: Batch) -> tuple[RoomRecord, ...]:
    """Return the changes, keys and welcomes in a batch."""
    # A record is permanent. If its author could erase it, a node that received it late
    # would compute different members.
    return tuple(
        RoomRecord(id=batch.signed.entry(seq), kind=entry.kind, body=entry.body)
        for seq, entry in enumerate(batch.entries(), batch.first)
        if entry.kind in RECORD_KINDS and not entry.is_erasable
    )


def room_of(record: RoomRecord) -> bytes | None:
    """Return the ID of a record's room, or None if the record is malformed."""
    is_signed = record.kind == EntryKind.ROOM_CHANGE
    body = record.body[SIGNATURE_BYTES:] if is_signed else record.body
    decoded = try_decode(body, _RoomField)
    return decoded.room if decoded else None


def _record_signers(room: KnownRoom, id: bytes, change: RoomChange) -> bool:
    """Record whom a change invites or promotes, and return whether that is new."""
    if change.act is Act.INVITE:
        is_new = change.to not in room.invitees or id in room.promoted
        room.invitees.add(change.to)
        return is_new
    if change.act is Act.OP and change.author == room.founder:
        is_new = change.to not in room.promoted
        room.promoted.add(change.to)
        return is_new
    return False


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
