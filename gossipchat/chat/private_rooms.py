"""
Track the members and keys of private rooms, and decrypt their messages.

Membership changes and keys can arrive in any order (``PrivateRooms.add_records``). A
message is decoded with whatever is known when it arrives. If its key or its author's
removal arrives later, the store decodes that part of the feed again (``Reread``).

The membership rules are in ``room_members``, the ciphers in ``encryption``, and the
actions of local users in ``room_actions``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import chain
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct, field, msgpack
from msgspec.structs import replace

from gossipchat.chat import events, messages, room_members
from gossipchat.chat.encryption import MessageCipher, NodeCipher, RoomKey, key_seq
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
from gossipchat.log.batch import Batch
from gossipchat.types import AuthorKey, EntryId, FeedId, RoomName, new_private_room_name

MAX_RECORD_BYTES = 8 << 20
"""Memory limit per author and kind of record. Above it, the author's oldest keys and
welcomes are evicted, and its further changes are ignored."""

RECORD_OVERHEAD_BYTES = 800
"""Approximate memory that a record uses in addition to its body."""

OPENED = "opened"
"""The kind under which decrypted welcomes are accounted. Their contents stay in memory
after the records are evicted."""

MAX_CACHED_KEYS = 4096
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


class KnownRoom(Struct, eq=False):
    """Everything that this node knows about one private room."""

    id: bytes
    name: RoomName | None = None
    """The room's permanent name on this node, or None if no local user was invited."""
    has_local_invitation: bool = False
    """Whether an invitation names this node. If not, the members are not computed."""
    changes: dict[bytes, RoomChange] = {}
    records: dict[bytes, RoomRecord] = {}
    """The latest entry that carried each change."""
    keys: dict[tuple[bytes, AuthorKey], dict[RoomRecord, RoomKey]] = {}
    """The published keys, by invitation ID and author."""
    welcomes: dict[RoomRecord, RoomKey] = {}
    """Welcomes for this node that have not been decrypted yet."""
    members: MemberList = field(default_factory=lambda: MemberList({}))
    secrets: dict[bytes, bytes] = {}
    """Older keys that arrived in welcomes, by their SHA-256."""
    notes: dict[bytes, SeatNote | None] = {}
    """A cache of the identity of each seat."""
    people: dict[bytes, SeatNote] = {}
    """The identities that arrived in welcomes."""
    opened_welcomes: dict[bytes, dict[EntryId, RoomWelcome]] = {}
    """The welcomes that contained a topic or rules, by invitation ID."""

    def keys_of(self, seat: Seat) -> dict[RoomRecord, RoomKey]:
        """Return the keys that a member has published."""
        return self.keys.get((seat.id, seat.node), {})

    def has_joined(self, seat: Seat) -> bool:
        """Return whether an invitation was accepted. Joining publishes a key."""
        return seat.is_founder or bool(self.keys_of(seat))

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
        self.by_name = {
            room.name: KnownRoom(room.id, room.name) for room in stored.room_names
        }
        """The rooms to which a local user has ever been invited."""
        self._rooms = {room.id: room for room in self.by_name.values()}
        self._keys: dict[EntryId, list[RoomKey]] = {}
        """Keys by the ID they were signed with. A forked feed can have several per
        ID."""
        self._key_cache: dict[EntryId, list[ReadableKey]] = {}
        """The recently used keys, decrypted."""
        self._requested_keys: dict[FeedId, list[int]] = {}
        self._records_by_age: dict[tuple[bytes, str], dict[RoomRecord, RoomKey]] = {}
        self.stored_bytes: Counter[tuple[bytes, str]] = Counter()
        """Memory in use, by author and kind of record."""
        self._removed: dict[FeedId, tuple[int, set[int]]] = {}
        """For each feed named in a removal, the last entry named and the affected
        keys."""
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """Rooms with new records since ``apply_changes``. True if members may
        change."""
        self._stale: dict[FeedId, tuple[set[int], Reread | None]] = {}
        """By feed, the keys whose messages need a reread, and the step to resume at."""
        self._rereading: tuple[FeedId, set[int]] | None = None
        for record in stored.records:
            self._add(record, is_verified=True)
        self.unpersisted_names = [
            effect
            for effect in self.apply_changes()
            if isinstance(effect, RememberRoom)
        ]
        """Room names that were not yet on disk at startup."""
        if not stored.needs_reread and not self.unpersisted_names:
            self._stale.clear()

    # --- Changes and keys -------------------------------------------------------------

    def add_records(self, batch: Batch) -> tuple[RoomRecord, ...]:
        """
        Add a batch's records and return those to store. Call ``apply_changes`` next.
        """
        records = map(self._add, records_in(batch))
        return tuple(record for record in records if record is not None)

    def _add(self, record: RoomRecord, is_verified: bool = False) -> RoomRecord | None:
        if record.kind == ROOM_CHANGE:
            return self._add_change(record, is_verified)
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        room_key = replace(
            room_key, envelope=room_key.envelope.for_reader(self._local_key)
        )
        if record.kind == ROOM_WELCOME and not room_key.envelope.keys:
            return None
        record = record._replace(body=msgpack.encode(room_key))
        quota = record.id.author, record.kind
        by_age = self._records_by_age.setdefault(quota, {})
        if record in by_age:
            return record
        by_age[record] = room_key
        room = self._mark_dirty(room_key.room)
        if record.kind == ROOM_WELCOME:
            room.welcomes[record] = room_key
        else:
            room.keys.setdefault((room_key.by, record.id.author), {})[record] = room_key
            self._keys.setdefault(record.id, []).append(room_key)
            room.notes.pop(room_key.by, None)
            self._schedule_reread(room, record.id, room_key)
        self.stored_bytes[quota] += len(record.body) + RECORD_OVERHEAD_BYTES
        while self.stored_bytes[quota] > MAX_RECORD_BYTES:
            oldest = next(iter(by_age))
            self.stored_bytes[quota] -= len(oldest.body) + RECORD_OVERHEAD_BYTES
            self._forget(oldest, by_age.pop(oldest))
        return record

    def _add_change(self, record: RoomRecord, is_verified: bool) -> RoomRecord | None:
        change = room_members.decode_change(record.body, is_verified)
        id = room_members.change_id(record.body)
        if change is None:
            return None
        room = self._rooms.get(change.room)
        known, publisher = room.records.get(id) if room else None, record.id.author
        if room and known and publisher not in (change.author, *room.members.nodes):
            return known  # New members must not depend on a copy in an outsider's feed.
        if not known or known.id.author != publisher:
            # Charge the feed's author, not the signer of the change. Signing keys are
            # free to create, whereas the number of authors is limited.
            size = len(record.body) + RECORD_OVERHEAD_BYTES
            if (
                self.stored_bytes[publisher, ROOM_CHANGE] > MAX_RECORD_BYTES
                and not is_verified
            ):
                return known
            self.stored_bytes[publisher, ROOM_CHANGE] += size
            if known:
                self.stored_bytes[known.id.author, ROOM_CHANGE] -= size
        if room is None or not known:
            room = self._mark_dirty(change.room)
            note = change.note and change.note.for_reader(self._local_key)
            room.changes[id] = replace(change, note=note)
            room.has_local_invitation |= change.to == self._local_key
            # A change signed by an outsider has no effect, so it must not trigger a
            # rebuild of the member list.
            seat = room.members.seats.get(change.by)
            insiders = (room.id[:32], seat and seat.node)
            self._dirty_rooms[room] |= (
                change.author in insiders or not room.members.seats
            )
        room.records[id] = record
        return record

    def _mark_dirty(self, id: bytes) -> KnownRoom:
        room = self._rooms.get(id) or self._rooms.setdefault(id, KnownRoom(id))
        self._dirty_rooms.setdefault(room, False)
        return room

    def _forget(self, record: RoomRecord, room_key: RoomKey) -> None:
        """Evict a key or welcome. Messages that it already decrypted stay readable."""
        room = self._mark_dirty(room_key.room)
        room.welcomes.pop(record, None)
        if record.kind == ROOM_KEY:
            owner = room_key.by, record.id.author
            del room.keys[owner][record]
            self._keys[record.id].remove(room_key)
            if not self._keys[record.id]:
                del self._keys[record.id]
            self._key_cache.pop(record.id, None)
            if not room.keys[owner]:
                del room.keys[owner]
        if not (room.changes or room.keys or room.welcomes or room.name):
            del self._rooms[room.id]

    def apply_changes(self) -> list[events.Effect]:
        """Update members and open welcomes in the rooms that have new records."""
        effects: list[events.Effect] = []
        dirty, self._dirty_rooms = self._dirty_rooms, {}
        for room, has_changes in dirty.items():
            if room.has_local_invitation and has_changes:
                effects += self._update_members(room)
            if room.name is not None:
                self._open_welcomes(room)
                effects.append(Notify(events.PrivateRoomChanged(room.name)))
        return effects

    def _update_members(self, room: KnownRoom) -> list[events.Effect]:
        effects: list[events.Effect] = []
        before, room.members = room.members.seats, MemberList(room.changes)
        if room.name is None and (name := self._choose_name(room)):
            room.name, self.by_name[name], before = name, room, {}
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
                    for candidate in (
                        name,
                        f"{name}~{suffix[:4]}",
                        f"{name}~{suffix[:15]}",
                    ):
                        if candidate not in self.by_name:
                            return RoomName(candidate)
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
            self.stored_bytes[author, OPENED] += (
                len(record.body) + RECORD_OVERHEAD_BYTES
            )
            if welcome is None or self.stored_bytes[author, OPENED] > MAX_RECORD_BYTES:
                continue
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
                wanted = self._requested_keys[batch.feed] = [*wanted, seq]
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
        return not self._stale and self._rereading is None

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
            room_members.is_in_spans(batch, tip, removal_spans, chains)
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
