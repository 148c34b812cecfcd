"""
Keep track of the private rooms that local people can read.

A room is described by three kinds of log entry, together called its *records*: signed
membership statements, message keys, and *room snapshots*, the encrypted entries that
give an invitee the room's name, topic and rules. Every node stores the records of every
room, and the database is their only copy. Memory has two things:

- A *summary* of each readable room, with its name and current members. That is all that
  clients need, and all that is read at startup.
- A cache of loaded rooms (``KnownRoom``), for sending, decrypting and changing members.

Storage numbers the changes to our rooms. In the background, this module *checks* each
changed room in that order: it loads the room, updates the summary, and tells storage
whose messages are valid. A change to the team starts the checks again from the first
room. Once they have caught up, their position is saved, so that a restart repeats none.

The membership rules are in ``core.room_roster``, the ciphers in ``core.encryption``,
the cache of keys in ``room_keys``, the actions of local people in ``room_actions``,
their own keys in ``sender_keys``, and their access rights in ``room_access``.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from hashlib import sha256
from itertools import islice, takewhile

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, StorageError, UsageError
from gossipchat.base.memory import MIB, LruCache, MemoryCap, MemoryUsage
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.base.warnings import Problem
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.model.room_view import PrivateRoomSummary
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.core.events import (
    MAX_ROOM_NAMES,
    CheckedRoom,
    Effect,
    KeyOwner,
    RememberRoom,
    RoomRecord,
    RoomsChecked,
    RoomSender,
)
from gossipchat.chat.protocol.core.room_roster import RoomChange, RoomStatement
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.room_decryption import decrypt_stored
from gossipchat.chat.protocol.private_rooms.room_keys import RoomKeys
from gossipchat.chat.protocol.private_rooms.room_loader import RoomLoader, Steps
from gossipchat.chat.room_names import RoomName, new_private_room_name
from gossipchat.chat.warnings import ROSTER_UNREADABLE
from gossipchat.cluster.effects import Notify

MAX_CACHE_BYTES = 48 * MIB
"""Memory for loaded rooms. A room of 200 people takes about 8 MiB after ten years."""

MAX_SUMMARY_BYTES = 16 * MIB
"""Memory limit for the summaries, which is enough for about 3,000 rooms. Anyone can
send an invitation, so a room that does not fit is ignored unless it has been joined."""

HOSTED_SUMMARY_BYTES = MIB
"""The amount by which each hosted device raises that limit."""

SUMMARY_OVERHEAD_BYTES = 3000
SUMMARY_EXPANSION = 4
"""A summary takes up to this overhead, plus this multiple of its encoded size."""

MAX_KEY_BOX_BYTES = 64
"""Maximum size of the encrypted payload in a key's envelope, which is only padding."""

STEPS_PER_TURN = 200
"""Number of steps of checking rooms in one reactor turn. See ``room_loader.Steps``."""

STEPS_PER_CHECK = 10
"""Number of steps that checking a room counts as, apart from loading it."""

MAX_UNSAVED_CHECKS = 32
"""Number of checked rooms at which the checks wait for storage to save them."""


class PrivateRooms:
    """
    The private rooms that local people can read, and the keys for them.

    Args:
        state: The shared chat state.
        stored: The state that was loaded from disk.
        on_checked: Called with each readable room that has been checked, and returns
            the resulting effects.
    """

    def __init__(
        self,
        state: ChatState,
        stored: events.StoredChat,
        on_checked: Callable[[KnownRoom], list[Effect]],
    ) -> None:
        self.cipher = state.devices.own.cipher
        self._state = state
        self._people = state.people
        self._source = stored.room_source
        self._on_checked = on_checked
        self.keys = RoomKeys(state, self._owner_of)
        self.cache = LruCache[bytes, KnownRoom]("room_cache", MAX_CACHE_BYTES)
        self.by_name: dict[RoomName, PrivateRoomSummary] = {}
        """The rooms that a local person may read."""
        self._by_id: dict[bytes, PrivateRoomSummary] = {}
        self._by_reader: dict[PersonId, dict[PrivateRoom, int]] = {}
        self.memory = MemoryCap[AuthorKey](
            "private_rooms", MAX_SUMMARY_BYTES, is_loss_lasting=True
        )
        """The size of the summaries, by inviter."""
        self._names = {room.id: room.name for room in stored.room_names}
        """The names that have been given out, including those of unreadable rooms."""
        self._taken_names = set(self._names.values())
        for summary in stored.private_rooms:
            self._list(summary)
            self._take_name(summary.id, summary.name)

        self._effects: list[Effect] = []
        self._checks = self._check_rooms() if stored.has_unchecked_rooms else None
        self._loading: KnownRoom | None = None
        """The room that the checks are in the middle of loading."""
        self._position = stored.rooms_checked.position
        """The number of the last change that has been checked."""
        self._checked = stored.rooms_checked
        """The position from which a restart would have to resume."""
        self._saved = stored.rooms_checked
        self._exceptions: set[AuthorKey] = set()
        """The removed devices whose valid entries do not follow from the roster."""
        self._unsaved: list[CheckedRoom] = []
        self._has_due_messages = stored.has_due_room_messages
        self._reread: events.Reread | None = None
        """The request that storage is working on."""
        self._needed_room: bytes | None = None
        """A room that has to be loaded before storage can decrypt more messages."""
        self.handle_roster_changed()
        self.handle_account_removed()
        if self.needs_upgrade:
            self._check_all()  # This start may be the upgrade.

    @property
    def needs_upgrade(self) -> bool:
        """Whether a room has a membership change that this release cannot read."""
        return any(summary.needs_upgrade for summary in self.by_name.values())

    def warnings(self) -> Iterator[Problem]:
        """Warn if this release has had to stop encrypting for a room."""
        if self.needs_upgrade:
            # Everyone who uses the node sees this, so it does not name the room.
            yield ROSTER_UNREADABLE.problem(
                "a newer release has changed the members of a private room, so this"
                " device cannot tell who may read that room, and sends nothing to it",
                subject="private rooms",
            )

    def summary_of(self, id: bytes) -> PrivateRoomSummary | None:
        """Return the summary of a room, or None if no local person may read it."""
        return self._by_id.get(id)

    def history_starts(self, person: PersonId) -> Mapping[PrivateRoom, int]:
        """Return ``history_start`` of each room that lists a person as a reader."""
        return self._by_reader.get(person, {})

    def predecessor_of(self, summary: PrivateRoomSummary) -> PrivateRoomSummary | None:
        """
        Return the stranded room that a room continues, if its founder had that right.

        Anyone can claim to continue a room, in order to lure its members. The claim
        counts only if that room is stranded and has the claimant as a member.
        """
        claim = summary.continues
        old = None if claim is None else self._by_id.get(claim.room)
        if claim is None or old is None:
            return None
        is_member = any(member.person == claim.founder for member in old.members)
        return old if claim.is_confirmed or (old.is_stranded and is_member) else None

    def founded_by(self, devices: Iterable[AuthorKey]) -> list[bytes]:
        """Return the rooms that were created on some devices, even if not ours."""
        return [id for key in devices for id in self._source.rooms_founded_by(key)]

    def is_name_taken(self, name: RoomName) -> bool:
        """Return whether a new room with this name would get a suffix."""
        return name in self._taken_names or name in self.by_name

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory that summaries, cached rooms and cached keys use."""
        return [self.memory.usage(), self.cache.usage(), self.keys.cache.usage()]

    # --- Loading rooms ----------------------------------------------------------------

    def get(self, id: bytes) -> KnownRoom:
        """
        Return a room that reflects everything on disk, and load it first if necessary.

        Raises:
            RefusedError: The disk cannot be read.
        """
        room = self.cache.get(id)
        if room is not None and not room.is_stale:
            return room
        if self._loading is not None and self._loading.id == id:
            self._loading = None
        room = KnownRoom(id, self._people, self._state.local_key)
        try:
            for _ in self._load(room):
                pass
        except StorageError as exc:
            raise RefusedError(str(exc)) from exc
        self._update(room)
        return room

    def room_created_by(self, id: EntryId) -> PrivateRoom:
        """Return the room that the local entry ``id`` has just created."""
        for _, room in reversed(self.cache.items()):
            if room.name and any(record.id == id for record in room.opened_snapshots):
                return PrivateRoom(room.name)
        raise RefusedError("the room was created, but could not be read from disk")

    def _load(self, room: KnownRoom, authorities: Iterable[bytes] = ()) -> Steps:
        outdated = self.cache.get(room.id)
        opened = {} if outdated is None else outdated.opened_snapshots
        return RoomLoader(room, self._source, self._state, opened).run(authorities)

    def _load_in_steps(self, id: bytes) -> Steps:
        cached = self.cache.get(id)
        if cached is not None and not cached.is_stale:
            return
        room = self._loading = KnownRoom(id, self._people, self._state.local_key)
        yield from self._load(room)
        # Otherwise, ``get`` has loaded a newer version in the meantime.
        if self._loading is room:
            self._loading = None
            self._update(room)

    def _rooms_in_memory(self) -> list[KnownRoom]:
        rooms = [room for _, room in self.cache.items()]
        return rooms if self._loading is None else [*rooms, self._loading]

    # --- Summaries and names ----------------------------------------------------------

    def _update(self, room: KnownRoom) -> None:
        """Cache a room that is new or has changed, and replace its summary."""
        self.cache.put(room.id, room, room.size)
        previous = self._by_id.get(room.id)
        # Whether a continuation counts also depends on another room.
        if room.is_summarized and previous and not previous.continues:
            return
        if previous is not None:
            self._unlist(previous)
        name = self._names.get(room.id) or self._choose_name(room, previous)
        summary = room.summarize(name) if name else None
        if summary is not None and self._fits(summary):
            room.name = summary.name
            room.is_summarized = True
            self._list(self._with_confirmation(summary, previous))
            if self._take_name(room.id, summary.name):
                self._effects.append(RememberRoom(id=room.id, name=summary.name))
            return
        room.name = None
        # Storage forgets the senders of a room that nobody here may read.
        room.new_senders = list(room.senders)
        if previous is not None:
            del self.by_name[previous.name]
            self._effects.append(Notify(events.PrivateRoomChanged(previous.name)))

    def _with_confirmation(
        self, summary: PrivateRoomSummary, previous: PrivateRoomSummary | None
    ) -> PrivateRoomSummary:
        """Keep a continuation valid even if its founder later leaves the old room."""
        claim = summary.continues
        if claim is None:
            return summary
        confirmed = replace(claim, is_confirmed=True)
        was_confirmed = previous is not None and previous.continues == confirmed
        if was_confirmed or self.predecessor_of(summary):
            return replace(summary, continues=confirmed)
        return summary

    def _fits(self, summary: PrivateRoomSummary) -> bool:
        admits = self.memory.admits_from
        return summary.is_joined or admits(summary.inviter, _size_of(summary))

    def _list(self, summary: PrivateRoomSummary) -> None:
        self.by_name[summary.name] = summary
        self._by_id[summary.id] = summary
        self.memory.grow(summary.inviter, _size_of(summary))
        room = PrivateRoom(summary.name)
        for person, reader in summary.readers.items():
            self._by_reader.setdefault(person, {})[room] = reader.history_start

    def _unlist(self, summary: PrivateRoomSummary) -> None:
        """Undo ``_list``, except that the room keeps its place in ``by_name``."""
        del self._by_id[summary.id]
        self.memory.grow(summary.inviter, -_size_of(summary))
        room = PrivateRoom(summary.name)
        for person in summary.readers:
            rooms = self._by_reader.get(person, {})
            rooms.pop(room, None)
            if not rooms:
                self._by_reader.pop(person, None)

    def _choose_name(
        self, room: KnownRoom, previous: PrivateRoomSummary | None
    ) -> RoomName | None:
        """
        Choose a room's local name, adding a suffix if the name is taken.

        A name belongs to the first room that this node saw with it, even if another
        room is older or we have left the first. A message to ``&family`` therefore
        never goes to a different group.
        """
        if previous is not None:
            return previous.name
        digest = sha256(room.id).hexdigest()
        suffixes = ["", f"~{digest[:4]}", f"~{digest[:15]}"]
        if len(self._names) >= MAX_ROOM_NAMES:
            suffixes = suffixes[-1:]
        for snapshot in room.opened_snapshots.values():
            with suppress(UsageError):
                base = new_private_room_name(snapshot.name)
                names = (RoomName(base + suffix) for suffix in suffixes)
                return next((n for n in names if not self.is_name_taken(n)), None)
        return None

    def _take_name(self, id: bytes, name: RoomName) -> bool:
        """Reserve a name for good, and return whether that is a change."""
        if id in self._names or len(self._names) >= MAX_ROOM_NAMES:
            return False
        self._names[id] = name
        self._taken_names.add(name)
        return True

    # --- New records ------------------------------------------------------------------

    def receive(self, records: Iterable[RoomRecord]) -> tuple[RoomRecord, ...]:
        """
        Return new records in the form in which this node persists them.

        Malformed records are dropped, as are the keys encrypted for other nodes. The
        keys of loaded rooms are cached, for the messages that come with them.
        """
        to_store = tuple(filter(None, map(self._stored_form, records)))
        for record, room_key in _keys_among(to_store):
            if room_key.room in self.cache:
                self.keys.add(record.id, room_key)
        return to_store

    def _stored_form(self, record: RoomRecord) -> RoomRecord | None:
        if record.kind == EntryKind.ROOM_CHANGE:
            return record
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        envelope = room_key.envelope
        people = self._people
        devices = self._state.devices
        local_keys = [device.key for device in devices]
        if room_key.copy_of is not None:
            copy = msgpack.encode(room_key.as_copy(record.id.author))
            return record._replace(kind=EntryKind.ROOM_KEY, body=copy)
        if record.kind == EntryKind.ROOM_KEY:
            if len(envelope.box) > MAX_KEY_BOX_BYTES:
                return None
            # The list shows which devices of local people have to be sent the key.
            linked = (key for each in devices for key in people.devices.of(each.person))
            envelope = envelope.for_readers(local_keys, listed=linked)
        elif people.roster is not None:
            # A local person's other device may send us the key of any snapshot.
            envelope = envelope.for_readers(local_keys, listed=envelope.sealed)
        elif devices.reader_of(envelope):
            envelope = envelope.for_readers(local_keys, listed=())
        else:
            return None
        body = msgpack.encode(replace(room_key, envelope=envelope))
        return record._replace(body=body)

    def handle_persisted(self, write: events.Persist, done: events.Persisted) -> None:
        """Note what a completed write has changed. Call ``continue_checks`` next."""
        self._has_due_messages |= done.has_due_room_messages
        if not done.changed_rooms:
            return
        records = [record for stored in write.batches for record in stored.records]
        authorities = list(_authorities_among(records))
        shared = {keys.room for stored in write.batches for keys in stored.room_keys}
        for change in done.changed_rooms:
            if self._loading is not None and self._loading.id == change.id:
                self._loading.is_stale = True
            room = self.cache.get(change.id)
            if room is None:
                continue
            room.is_summarized = False
            if not room.is_stale and not change.has_only_keys:
                # A shared key can unlock a snapshot that the loader has passed.
                can_resume = room.is_resumable and room.id not in shared
                room.is_stale = not (can_resume and self._resume(room, authorities))
        for record, room_key in _keys_among(records):
            cached = self.cache.get(room_key.room)
            if cached is not None:
                cached.add_key(record, room_key)
        # The checks read the database directly, so they may have passed these changes.
        self._check_after(min(room.number for room in done.changed_rooms) - 1)
        if write.is_local:
            # Whoever asked for the change must see its result.
            for room_change in done.changed_rooms:
                self._refresh(room_change.id)

    def _resume(self, room: KnownRoom, authorities: Iterable[bytes]) -> bool:
        """Add a loaded room's new records, or return False if it needs a new load."""
        steps = takewhile(lambda _: room.is_resumable, self._load(room, authorities))
        with suppress(StorageError):
            count = sum(1 for _ in islice(steps, STEPS_PER_TURN))
            return count < STEPS_PER_TURN and room.is_resumable
        return False

    def _refresh(self, id: bytes) -> None:
        cached = self.cache.get(id)
        if cached is not None and not cached.is_stale:
            self._update(cached)
            return
        with suppress(RefusedError):
            self.get(id)

    # --- Changes to the team ----------------------------------------------------------

    def handle_roster_changed(self) -> None:
        """Check all rooms again, unless they were checked with the current roster."""
        hosted_count = sum(1 for _ in self._state.devices) - 1
        self.memory.limit = MAX_SUMMARY_BYTES + HOSTED_SUMMARY_BYTES * hosted_count
        roster = self._people.roster
        statement_ids = [] if roster is None else sorted(roster.retained)
        team = sha256(b"".join(statement_ids)).digest()
        if team != self._checked.team:
            self._checked = RoomsChecked(position=0, team=team)
            self._check_all()

    def handle_discarded_entries_changed(self, device: AuthorKey) -> None:
        """Check all rooms again if a removed device's records may affect any."""
        was_exception = device in self._exceptions
        if self._state.discarded.follows_from_roster(device):
            self._exceptions.discard(device)
            if not was_exception:
                return  # The usual case, which is reported at every start.
        else:
            self._exceptions.add(device)
        with suppress(StorageError):
            if not self._source.has_changes_by(device):
                return
        self._check_all()

    def handle_account_removed(self) -> None:
        """Check all rooms again if a removed local account has yet to leave one."""
        if any(
            reader.is_member and self._people.devices.local_account(person) is None
            for summary in self.by_name.values()
            if summary.is_joined
            for person, reader in summary.readers.items()
        ):
            self._check_all()

    def handle_hosted_devices_removed(self) -> None:
        """Forget all cached keys, and find out which rooms are still readable."""
        self.keys.clear()
        self._check_all()

    def _check_all(self) -> None:
        for room in self._rooms_in_memory():
            room.is_stale = True
        self._checked = self._checked._replace(position=0)
        self._check_after(0)

    # --- Checking rooms ---------------------------------------------------------------

    @property
    def is_checking(self) -> bool:
        """Whether a room may have changes that have not been checked yet."""
        return self._checks is not None

    @property
    def can_continue(self) -> bool:
        """Whether ``continue_checks`` has work that it can do now."""
        return self.is_checking and len(self._unsaved) < MAX_UNSAVED_CHECKS

    def continue_checks(self) -> list[Effect]:
        """
        Check the changed rooms, up to the work limit of a reactor turn.

        Raises:
            StorageError: The disk cannot be read. The next call tries again.
        """
        if self._checks is not None and self.can_continue:
            try:
                step_count = sum(1 for _ in islice(self._checks, STEPS_PER_TURN))
            except StorageError:
                self._position = self._checked.position
                self._checks = self._check_rooms()
                raise
            if step_count < STEPS_PER_TURN:
                self._checks = None
        effects = self._effects
        self._effects = []
        return effects

    def _check_after(self, position: int) -> None:
        self._position = min(self._position, position)
        if self._checks is None:
            self._checks = self._check_rooms()

    def _check_rooms(self) -> Steps:
        while True:
            if self._needed_room is not None:
                yield from self._load_in_steps(self._needed_room)
                self._needed_room = None
            change = self._source.next_change(after=self._position)
            if change is None:
                return
            self._position = change.number
            yield from self._load_in_steps(change.id)
            self._report(change.id)
            yield from [None] * STEPS_PER_CHECK

    def _report(self, id: bytes) -> None:
        """Tell storage, the clients and the rest of chat about a loaded room."""
        room = self.cache.get(id)
        if room is None:
            self._check_after(self._position - 1)
            return
        self._update(room)
        summary = self.summary_of(id)
        checked = CheckedRoom(id=id, summary=summary)
        if summary is None:
            self._unsaved.append(checked)
            return
        conversation = PrivateRoom(summary.name)
        owners = {
            sender: KeyOwner(room=conversation, standing=room.senders[sender])
            for sender in room.new_senders
        }
        self._unsaved.append(
            replace(checked, owners=owners, has_all_senders=not room.is_reported)
        )
        room.new_senders.clear()
        room.is_reported = True
        for changed in filter(None, [summary, self.predecessor_of(summary)]):
            self._effects.append(Notify(events.PrivateRoomChanged(changed.name)))
        self._effects += self._on_checked(room)

    def repeat_checks(self) -> None:
        """Repeat the recent checks next time, because what they led to has failed."""
        self._position = self._checked.position

    # --- Requests to storage ----------------------------------------------------------

    def next_reread(self, *, is_idle: bool) -> events.Reread | None:
        """
        Return the next request to save checks and decrypt messages, if one is due.

        Args:
            is_idle: Whether everything that the checks have led to is on disk.
        """
        if is_idle and not self.is_checking:
            self._checked = self._checked._replace(position=self._position)
        can_decrypt = self._has_due_messages and self._needed_room is None
        # At position 0, the roster does not matter.
        has_position = self._checked.position or self._saved.position
        has_progress = has_position and self._checked != self._saved
        has_work = can_decrypt or self._unsaved or has_progress
        if self._reread is not None or not has_work:
            return None
        state = self._state
        self._reread = events.Reread(
            checked_rooms=tuple(self._unsaved),
            checked=self._checked,
            owners={id: room.owner_of for id, room in self.cache.items()},
            unwrap=state.devices.unwrap_room_key,
            read=partial(decrypt_stored, state.people.devices, state.wall_ms),
            wall_ms=state.wall_ms,
        )
        self._unsaved.clear()
        self._has_due_messages = False
        return self._reread

    def handle_reread_done(self, done: events.RereadDone) -> None:
        """Handle the response to a ``Reread``. Call ``continue_checks`` next."""
        request = self._reread
        self._reread = None
        if request is None:
            return
        self._has_due_messages |= done.has_more or done.failed
        if done.failed:
            self._unsaved[:0] = request.checked_rooms
            return
        self._saved = request.checked
        for cipher in done.ciphers:
            self.keys.add_cipher(cipher)
        if done.needed_room is not None:
            self._needed_room = done.needed_room
            self._check_after(self._position)

    def _owner_of(self, sender: RoomSender) -> KeyOwner | None:
        """Return whose keys a sender publishes, or None to leave it to storage."""
        room = self.cache.get(sender.room)
        standing = None if room is None else room.standing_of(sender)
        if room is None or room.name is None or standing is None:
            return None
        return KeyOwner(room=PrivateRoom(room.name), standing=standing)


def _keys_among(records: Iterable[RoomRecord]) -> Iterable[tuple[RoomRecord, RoomKey]]:
    return (
        (record, msgpack.decode(record.body, type=RoomKey))
        for record in records
        if record.kind == EntryKind.ROOM_KEY
    )


def _authorities_among(records: Iterable[RoomRecord]) -> Iterator[bytes]:
    """Yield the grants under which some records claim to have been signed."""
    for record in records:
        is_statement = record.kind == EntryKind.ROOM_CHANGE
        change = try_decode(record.body, RoomChange) if is_statement else None
        statement = change and RoomStatement.load(change)
        if statement and statement.grant.authority:
            yield statement.grant.authority


def _size_of(summary: PrivateRoomSummary) -> int:
    return SUMMARY_OVERHEAD_BYTES + SUMMARY_EXPANSION * len(msgpack.encode(summary))
