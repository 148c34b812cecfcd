"""
Private rooms as this node knows them: their members, their keys, what can be read.

Changes and keys are taken in as they come, in any order (``PrivateRooms.take``). A line
is read by what is known at that moment. When more is known, because its key or its
author's removal has come, the store reads that part of the feed again (``Reread``).

``room_members`` has the rules, ``encryption`` the ciphers, and ``room_actions`` what
users of this node do.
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
"""Of each kind of entry by one author that are remembered. Beyond that its oldest keys
and welcomes are forgotten, and its further changes are not taken."""

RECORD_OVERHEAD_BYTES = 800
"""About what one takes in memory beside its body."""

OPENED = "opened"
"""Counted as a kind of its own: what was in welcomes stays when they are forgotten."""

MAX_CACHED_KEYS = 4096
"""Keys that are kept ready for use."""

MAX_KEYS_WANTED = 3
"""Of one feed that are asked for out of turn: each leaves a gap, and few gaps fit."""

OPERATOR_KINDS = ("mode", "kick", "hide")
"""Lines that don't count unless their author is, or was, an operator."""

_Short = Annotated[str, Meta(max_length=256)]


class SeatNote(Struct, frozen=True, omit_defaults=True):
    """What is sealed in an invitation, or beside a key: who that member is."""

    nick: _Short = ""
    account: _Short = ""
    """Empty: the user who runs that node."""
    name: _Short = ""
    """Of the room."""


class RoomWelcome(Struct, frozen=True, omit_defaults=True):
    """What a new member is told by who invites them, in one or several entries."""

    topic: str = ""
    rules: str = ""
    """As the text of a ``mode``."""
    people: dict[bytes, SeatNote] = {}
    keys: tuple[messages.Bytes32, ...] = ()


class KnownRoom(Struct, eq=False):
    """All that is known of one private room."""

    id: bytes
    name: RoomName | None = None
    """What it is called on this node, for ever; None: nobody here was invited."""
    has_local_invitation: bool = False
    """Whether an invitation names this node. If not, nothing is worked out."""
    changes: dict[bytes, RoomChange] = {}
    records: dict[bytes, RoomRecord] = {}
    """The entry in which each of those came last."""
    keys: dict[tuple[bytes, AuthorKey], dict[RoomRecord, RoomKey]] = {}
    """By the invitation that they name, and their author."""
    welcomes: dict[RoomRecord, RoomKey] = {}
    """Those for this node that were not opened yet."""
    members: MemberList = field(default_factory=lambda: MemberList({}))
    secrets: dict[bytes, bytes] = {}
    """Older keys that welcomes have brought, by their SHA-256."""
    notes: dict[bytes, SeatNote | None] = {}
    """What was found out about each seat."""
    people: dict[bytes, SeatNote] = {}
    """As welcomes have told of them."""
    opened_welcomes: dict[bytes, dict[EntryId, RoomWelcome]] = {}
    """The welcomes that have brought topic and rules, by their invitation."""

    def keys_of(self, seat: Seat) -> dict[RoomRecord, RoomKey]:
        """The keys that this member has made."""
        return self.keys.get((seat.id, seat.node), {})

    def has_joined(self, seat: Seat) -> bool:
        """Whether that invitation was taken: who joins makes a key."""
        return seat.is_founder or bool(self.keys_of(seat))

    def precedence(self, seat: Seat) -> tuple[bool, ...]:
        """Sorts the seat in use first: no mere member can put another before it."""
        return not seat.is_founder, not seat.is_operator, not self.has_joined(seat)


class ReadableKey(NamedTuple):
    """A key that this node has, and the member whose it is."""

    room: RoomName
    cipher: MessageCipher
    seat: Seat


class PrivateRooms:
    """The rooms that this node has heard of, and the lines that it can open."""

    def __init__(self, cipher: NodeCipher, stored: events.StoredChat) -> None:
        self.cipher, self._local_key = cipher, cipher.local_key
        self.by_name = {it.name: KnownRoom(it.id, it.name) for it in stored.room_names}
        """Those that somebody here was ever invited to."""
        self._rooms = {room.id: room for room in self.by_name.values()}
        self._keys: dict[EntryId, list[RoomKey]] = {}
        """By the ids that they were signed under: several, where a feed has forked."""
        self._key_cache: dict[EntryId, list[ReadableKey]] = {}
        """Those of them that were needed lately."""
        self._requested_keys: dict[FeedId, list[int]] = {}
        self._records_by_age: dict[tuple[bytes, str], dict[RoomRecord, RoomKey]] = {}
        self.stored_bytes: Counter[tuple[bytes, str]] = Counter()
        """What is remembered, by author and kind of entry."""
        self._removed: dict[FeedId, tuple[int, set[int]]] = {}
        """Feeds that removals name: up to which entry, and the keys concerned."""
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """Rooms with news since ``settle``, and whether there are changes among it."""
        self._stale: dict[FeedId, tuple[set[int], Reread | None]] = {}
        """Keys whose lines are to be read again, and how far that has got."""
        self._rereading: tuple[FeedId, set[int]] | None = None
        for record in stored.records:
            self._add(record, is_checked=True)
        self.unpersisted_names = [
            e for e in self.apply_changes() if isinstance(e, RememberRoom)
        ]
        """Names that the disk lacked at start."""
        if not stored.needs_reread and not self.unpersisted_names:
            self._stale.clear()

    # --- changes and keys ---------------------------------------------------------

    def add_records(self, run: Batch) -> tuple[RoomRecord, ...]:
        """Learn what *run* has of them; what the store shall keep. Then ``settle``."""
        records = map(self._add, records_in(run))
        return tuple(record for record in records if record is not None)

    def _add(self, record: RoomRecord, is_checked: bool = False) -> RoomRecord | None:
        if record.kind == ROOM_CHANGE:
            return self._add_change(record, is_checked)
        told = try_decode(record.body, RoomKey)
        if told is None:
            return None
        told = replace(told, envelope=told.envelope.for_reader(self._local_key))
        if record.kind == ROOM_WELCOME and not told.envelope.keys:
            return None
        record = record._replace(body=msgpack.encode(told))
        share = record.id.author, record.kind
        oldest = self._records_by_age.setdefault(share, {})
        if record in oldest:
            return record
        oldest[record] = told
        room = self._mark_dirty(told.room)
        if record.kind == ROOM_WELCOME:
            room.welcomes[record] = told
        else:
            room.keys.setdefault((told.by, record.id.author), {})[record] = told
            self._keys.setdefault(record.id, []).append(told)
            room.notes.pop(told.by, None)
            self._schedule_reread(room, record.id, told)
        self.stored_bytes[share] += len(record.body) + RECORD_OVERHEAD_BYTES
        while self.stored_bytes[share] > MAX_RECORD_BYTES:
            first = next(iter(oldest))
            self.stored_bytes[share] -= len(first.body) + RECORD_OVERHEAD_BYTES
            self._forget(first, oldest.pop(first))
        return record

    def _add_change(self, record: RoomRecord, is_checked: bool) -> RoomRecord | None:
        change = room_members.decode_change(record.body, is_checked)
        id = room_members.change_id(record.body)
        if change is None:
            return None
        room = self._rooms.get(change.room)
        known, bringer = room.records.get(id) if room else None, record.id.author
        if room and known and bringer not in (change.author, *room.members.nodes):
            return known  # newcomers must not depend on the copy of an outsider
        if not known or known.id.author != bringer:
            # by who brings it: keys to sign with cost nothing, authors of logs do
            size = len(record.body) + RECORD_OVERHEAD_BYTES
            if (
                self.stored_bytes[bringer, ROOM_CHANGE] > MAX_RECORD_BYTES
                and not is_checked
            ):
                return known
            self.stored_bytes[bringer, ROOM_CHANGE] += size
            if known:
                self.stored_bytes[known.id.author, ROOM_CHANGE] -= size
        if room is None or not known:
            room = self._mark_dirty(change.room)
            note = change.note and change.note.for_reader(self._local_key)
            room.changes[id] = replace(change, note=note)
            room.has_local_invitation |= change.to == self._local_key
            # what strangers sign shall cost no new list: it changes none
            seat = room.members.seats.get(change.by)
            inside = (room.id[:32], seat and seat.node)
            self._dirty_rooms[room] |= change.author in inside or not room.members.seats
        room.records[id] = record
        return record

    def _mark_dirty(self, id: bytes) -> KnownRoom:
        room = self._rooms.get(id) or self._rooms.setdefault(id, KnownRoom(id))
        self._dirty_rooms.setdefault(room, False)
        return room

    def _forget(self, record: RoomRecord, told: RoomKey) -> None:
        """Lines that were read with it stay as they are."""
        room = self._mark_dirty(told.room)
        room.welcomes.pop(record, None)
        if record.kind == ROOM_KEY:
            place = told.by, record.id.author
            del room.keys[place][record]
            self._keys[record.id].remove(told)
            if not self._keys[record.id]:
                del self._keys[record.id]
            self._key_cache.pop(record.id, None)
            if not room.keys[place]:
                del room.keys[place]
        if not (room.changes or room.keys or room.welcomes or room.name):
            del self._rooms[room.id]

    def apply_changes(self) -> list[events.Effect]:
        """Work out what follows from all that was taken."""
        effects: list[events.Effect] = []
        touched, self._dirty_rooms = self._dirty_rooms, {}
        for room, has_changes in touched.items():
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
                for record, told in room.keys_of(seat).items():
                    self._schedule_reread(room, record.id, told)
        return effects

    def _choose_name(self, room: KnownRoom) -> RoomName | None:
        """
        The room that came here first keeps a name, whatever its date, and even when it
        is left: what somebody types into ``&family`` never goes to other people.
        """
        mark = sha256(room.id).hexdigest()
        for seat in room.members.seats.values():
            if seat.node == self._local_key and (
                note := self._invitation_note(room, seat)
            ):
                with suppress(UsageError):
                    name = new_private_room_name(note.name)
                    for one in (name, f"{name}~{mark[:4]}", f"{name}~{mark[:15]}"):
                        if one not in self.by_name:
                            return RoomName(one)
        return None

    def _open_welcomes(self, room: KnownRoom) -> None:
        """Only those that an invitation names are read."""
        secrets: dict[bytes, bytes] = {}
        for record, told in list(room.welcomes.items()):
            seat = room.members.seats.get(told.by)
            if seat is None:
                continue
            del room.welcomes[record]
            author = record.id.author
            if (seat.node, seat.invitation.author) != (self._local_key, author):
                continue
            if sha256(told.envelope.box).digest() not in seat.invitation.welcomes:
                continue
            _, plain = self.cipher.open_envelope(room.id, author, told.envelope)
            welcome = try_decode(plain, RoomWelcome)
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
            for one, key in keys.items():
                if key.envelope.sum in secrets:
                    self._schedule_reread(room, one.id, key)

    def _invitation_note(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        author, note = seat.invitation.author, seat.invitation.note
        plain = self.cipher.open_envelope(room.id, author, note)[1] if note else b""
        return try_decode(plain, SeatNote)

    def note_of(self, room: KnownRoom, seat: Seat) -> SeatNote | None:
        """
        Who has *seat*; None: nobody has told us. What members say of themselves counts
        last, unless they are at this node.
        """
        if seat.id not in room.notes:
            note = self._invitation_note(room, seat) or room.people.get(seat.id)
            keys = room.keys_of(seat)
            if keys and (note is None or seat.node == self._local_key):
                envelope = next(reversed(keys.values())).envelope
                _, own = self.cipher.open_envelope(room.id, seat.node, envelope)
                note = try_decode(own, SeatNote) or note
            room.notes[seat.id] = note
        return room.notes[seat.id]

    def secret_of(self, room: KnownRoom, id: EntryId, told: RoomKey) -> bytes | None:
        """The key of which the entry *id* has *told*; None: we were not given it."""
        key, _ = self.cipher.open_envelope(room.id, id.author, told.envelope)
        return key or room.secrets.get(told.envelope.sum)

    # --- lines --------------------------------------------------------------------

    def decrypt_message(self, run: Batch, seq: int) -> ChatMessage | None:
        """The sealed line number *seq* of *run*; None: it stays closed."""
        key = EntryId(*run.signed, key_seq(run.entries()[seq - run.first].body))
        return _decrypt_message(self._readable_keys(key), run, run.tip, {}, seq)

    def _readable_keys(self, id: EntryId) -> Sequence[ReadableKey]:
        found = self._key_cache.get(id)
        if found is None:
            if len(self._key_cache) >= MAX_CACHED_KEYS:
                self._key_cache.clear()
            found = self._key_cache[id] = []
            for told in sorted(self._keys.get(id, ()), key=msgpack.encode):
                room = self._rooms[told.room]
                seat = room.members.seats.get(told.by)
                if room.name is None or seat is None or seat.node != id.author:
                    continue
                if secret := self.secret_of(room, id, told):
                    cipher = MessageCipher(secret, id, told)
                    found.append(ReadableKey(room.name, cipher, seat))
        return found

    def request_missing_keys(self, run: Batch, reach: int) -> list[BackfillRequest]:
        """Ask for keys that *run* needs; its feed is here up to the entry *reach*."""
        if reach >= run.first or not self.by_name:
            return []  # as nearly always
        wanted = [seq for seq in self._requested_keys.get(run.feed, ()) if seq > reach]
        before = len(wanted)
        for entry in reversed(run.entries()):
            seq = key_seq(entry.body) if entry.kind == messages.ROOM_MESSAGE else 0
            lacks = 0 < seq < run.first and EntryId(*run.signed, seq) not in self._keys
            if lacks and seq not in wanted and len(wanted) < MAX_KEYS_WANTED:
                wanted = self._requested_keys[run.feed] = [*wanted, seq]
        return [BackfillRequest((Gap(run.feed, seq, seq),)) for seq in wanted[before:]]

    # --- lines that are on disk are read again --------------------------------------

    def _schedule_reread(self, room: KnownRoom, id: EntryId, told: RoomKey) -> None:
        """More is known of the key *id*, or of its author."""
        self._key_cache.pop(id, None)
        seat = room.members.seats.get(told.by)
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

    def may_validate_removed_messages(self, run: Batch) -> bool:
        """Whether *run* may show that lines of somebody who was removed count."""
        return run.signed in self._removed and run.first <= self._removed[run.signed][0]

    def handle_write_done(self, run: Batch) -> None:
        """*run* is on disk."""
        if self.may_validate_removed_messages(run):
            self._restart_reread(run.signed, self._removed[run.signed][1])

    @property
    def is_up_to_date(self) -> bool:
        """Whether all lines on disk are as they would be read now."""
        return not self._stale and self._rereading is None

    def next_reread(self, wall_ms: int) -> Reread | None:
        """The next step, unless one is under way; feeds take turns."""
        if self._rereading is not None or not self._stale:
            return None
        feed = next(iter(self._stale))
        seqs, begun = self._stale.pop(feed)
        self._rereading = feed, seqs
        keys = {seq: self._readable_keys(EntryId(*feed, seq)) for seq in sorted(seqs)}
        read = partial(_decrypt_batch, keys)
        if begun is not None:
            return replace(begun, read=read, wall_ms=wall_ms)
        seats = {key.seat.id: key.seat for some in keys.values() for key in some}
        spans = {span for seat in seats.values() for span in _spans(seat, feed.epoch)}
        return Reread(feed, min(seqs), tuple(sorted(spans)), read, wall_ms)

    def handle_reread_done(self, rest: Reread | None) -> None:
        """That step is over; *rest*: what is left of its feed."""
        if self._rereading is not None and rest is not None:
            feed, seqs = self._rereading
            if feed in self._stale:
                self._restart_reread(feed, seqs)
            else:
                self._stale[feed] = seqs, rest
        self._rereading = None


def records_in(run: Batch) -> tuple[RoomRecord, ...]:
    """The changes, keys and welcomes in *run*."""
    return tuple(
        RoomRecord(EntryId(*run.signed, seq), entry.kind, entry.body)
        for seq, entry in enumerate(run.entries(), run.first)
        if entry.kind in (ROOM_CHANGE, ROOM_KEY, ROOM_WELCOME)
    )


def _spans(seat: Seat, epoch: int) -> Iterator[room_members.HeldSpan]:
    return chain.from_iterable(seat.spans_in(epoch))


def _decrypt_batch(
    keys: Mapping[int, Sequence[ReadableKey]], run: Batch, tip: bytes, chains: Chains
) -> Iterator[ChatMessage]:
    """The lines of *run* that *keys* open. From any thread: nothing of it changes."""
    for seq, entry in enumerate(run.entries(), run.first):
        its = entry.kind == messages.ROOM_MESSAGE and keys.get(key_seq(entry.body))
        if its and (line := _decrypt_message(its, run, tip, chains, seq)):
            yield line


def _decrypt_message(
    keys: Iterable[ReadableKey], run: Batch, tip: bytes, chains: Chains, seq: int
) -> ChatMessage | None:
    """None: it can't be opened, or it is not known yet whether it counts."""
    id, entry = EntryId(*run.feed, seq), run.entries()[seq - run.first]
    for room, cipher, seat in keys:
        said = (
            try_decode(cipher.decrypt(entry.body), MessageBody)
            if cipher.id.seq < seq
            else None
        )
        if said is None or said.kind not in messages.ROOM_KINDS:
            continue
        spans = seat.spans_in(run.signed.epoch)
        kept = [room_members.is_in_spans(run, tip, some, chains) for some in spans]
        may = seat.was_operator or said.kind not in OPERATOR_KINDS
        if not seat.is_valid or not may or False in kept:
            return ChatMessage.from_entry(
                id, entry, room, messages.VOID, MessageBody(said.nick, said.text)
            )
        if None not in kept:
            return ChatMessage.from_entry(id, entry, room, said.kind, said)
    return None
