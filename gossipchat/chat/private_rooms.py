"""
Track the members of private rooms, and whose keys are valid in them.

A room is described by three kinds of log entry, together called its *records*: signed
membership statements, message keys, and *room snapshots*, the encrypted entries that
give an invitee the room's name, topic and rules. They can arrive in any order
(``PrivateRooms.add_records``).

Every node stores the records of every room. In memory, it has the statements and
snapshots of the rooms that it was invited to, signed by someone who once had the right
to. If a new statement makes stored records relevant, they are read back from disk
(``LoadRoom``). Only a flood can make the rooms exceed their memory limits. A room is
then unloaded as a whole, because a room that lacked one removal would encrypt for the
removed member.

The membership rules are in ``room_roster``, the ciphers in ``encryption``, the cache of
keys in ``room_keys``, the actions of local people in ``room_actions``, and their access
rights in ``room_access``.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import chain
from math import inf

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.chat import events
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.encryption import NodeCipher, RoomId, RoomKey, open_with_key
from gossipchat.chat.entries import EntryKind, try_decode
from gossipchat.chat.events import (
    KeyOwner,
    RememberRoom,
    Reread,
    RoomRecord,
    RoomSender,
)
from gossipchat.chat.known_room import (
    OPENED_SNAPSHOT_BYTES,
    RECORD_OVERHEAD_BYTES,
    VOUCHED_BYTES,
    KnownRoom,
    RoomSnapshot,
)
from gossipchat.chat.room_keys import RoomKeys
from gossipchat.chat.room_roster import RoomChange, RoomStatement
from gossipchat.chat.state import ChatState
from gossipchat.effects import Notify
from gossipchat.errors import UsageError
from gossipchat.identity.roster.statements import TeamRank
from gossipchat.log.batch import Batch
from gossipchat.memory import MIB, MemoryCap, MemoryUsage
from gossipchat.types import AuthorKey, RoomName, new_private_room_name

RECORD_KINDS = (EntryKind.ROOM_CHANGE, EntryKind.ROOM_KEY, EntryKind.ROOM_SNAPSHOT)
"""The kinds of entry that are stored as ``RoomRecord``."""

MAX_JOINED_BYTES = 128 * MIB
"""Memory limit for all rooms that a local person has joined, which is enough for about
30,000 invitations and removals."""

MAX_ROOM_BYTES = 24 * MIB
"""Size in bytes above which a private room is dropped from memory. It limits how long
computing the room's members can block the reactor. A room of 200 people reaches about
a quarter of it in ten years."""

MAX_INVITED_BYTES = 16 * MIB
"""Memory limit for all rooms that no local person has joined yet. It is separate from
``MAX_JOINED_BYTES`` because anyone can send an invitation."""

MAX_KEY_BOX_BYTES = 64
"""Maximum size of the encrypted payload in a key's envelope, which is only padding."""

MAX_SENDERS_FOR_COPIES = 10_000
"""Number of a room's senders above which copies of keys add no further ones. Anyone can
publish copies, and could otherwise make the room exceed ``MAX_ROOM_BYTES``. A room of
200 people has about 4,000 senders after ten years."""

CHECKS_PER_TURN = 32
"""Number of signatures that are verified, or snapshots that are decrypted, for the
records of one event. Any further records are read back from disk in pages."""

CHECKS_PER_ADMIN = 4
"""Number of signatures per turn that are verified for each admin's device beyond
``CHECKS_PER_TURN``, so that a flood from other members cannot delay a removal."""

STATEMENT_STEPS_PER_TURN = 1500
"""Limit on the work of computing room members per reactor turn, in steps times
statements. A computation has about eight steps, each of which takes a few microseconds
per statement."""

LOAD_PASSES = 4
"""Maximum number of passes over a room's records at startup. A record is accepted only
after the statement that authorizes its signer, so there is one pass for each rank that
signs statements, and one for the records of members."""

SNAPSHOT_EXPANSION = 10
"""Approximate bytes of memory for each byte of a room snapshot."""

BYTES_PER_CHECK = 2048
"""Number of bytes of a snapshot that take about as long to process as
verifying one signature."""

MAX_ROOM_NAMES = 4096
"""Maximum number of names that are remembered as taken. Further rooms get a suffix that
is long enough to be unique."""


class _RoomField(Struct):
    """The room ID, which is the one field that all private room records share."""

    room: RoomId


class PrivateRooms:
    """
    The private rooms that this node knows of, and the keys that it has for them.

    Args:
        state: The shared chat state.
        cipher: This node's cipher.
        stored: The state that was loaded from disk.
    """

    def __init__(
        self, state: ChatState, cipher: NodeCipher, stored: events.StoredChat
    ) -> None:
        self.cipher = cipher
        self._local_key = cipher.local_key
        self._people = state.people
        self._is_hidden = state.hidden.hides_record
        self.by_name: dict[RoomName, KnownRoom] = {}
        """The rooms in memory to which a local person has ever been invited."""
        self._rooms: dict[bytes, KnownRoom] = {}
        self._names = {room.id: room.name for room in stored.room_names}
        """The names that have been given out, including those of unloaded rooms."""
        self._taken_names = set(self._names.values())
        self._joined = MemoryCap[bytes]("private_rooms", MAX_JOINED_BYTES)
        self._invited = MemoryCap[bytes]("room_invitations", MAX_INVITED_BYTES)
        self.unloaded: set[bytes] = set()
        """The IDs of the joined rooms that have been dropped for lack of memory."""
        self.keys = RoomKeys(
            state, cipher, self._owner_of, has_due_messages=stored.has_due_room_messages
        )
        self._loads: dict[KnownRoom, int] = {}
        """The rooms that are being read from disk, each with its position there."""
        self._loading_room: KnownRoom | None = None
        """The room for which a read is in progress."""
        self.local_change_bytes = 0
        """The total size of the membership statements that this node has signed."""
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """For each room with new records, whether its members may have changed."""
        self._updates: dict[KnownRoom, Iterator[None]] = {}
        """The remaining steps for each room whose update has begun."""
        self._effects: list[events.Effect] = []
        self._checks_left = inf
        self._admin_checks = Counter[AuthorKey]()

        self._restore(stored)
        self.unpersisted_names = [
            effect for effect in self._effects if isinstance(effect, RememberRoom)
        ]
        """Room names that were not yet on disk at startup."""
        self._effects.clear()
        self._checks_left = CHECKS_PER_TURN

    def get(self, id: bytes) -> KnownRoom | None:
        """Return the room with an ID, or None if it is not in memory."""
        return self._rooms.get(id)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory that rooms, invitations and cached keys use."""
        return [self._joined.usage(), self._invited.usage(), self.keys.cache.usage()]

    def _restore(self, stored: events.StoredChat) -> None:
        by_room: dict[bytes | None, list[RoomRecord]] = {}
        for record in stored.records:
            by_room.setdefault(room_of(record), []).append(record)
        for summary in stored.private_rooms:
            room = self._track(summary.id, summary.inviter)
            room.is_joined = summary.is_joined
            self._charge_room(room)
            records = by_room.get(room.id, [])
            for _ in range(LOAD_PASSES):
                room.has_skipped = False
                room.needs_load = False
                self.add_stored(records, stored.secrets)
                if not room.needs_load:
                    break
            room.is_loading = room.needs_load or not records
            if room.is_loading and room.id in self._rooms:
                self._loads[room] = 0
            else:
                self._loads.pop(room, None)
            self.refresh(room)

    # --- Adding records ---------------------------------------------------------------

    def add_records(
        self, records: Iterable[RoomRecord], *, is_local: bool = False
    ) -> tuple[RoomRecord, ...]:
        """
        Add new membership changes, keys and snapshots, and return the records to store.

        Call ``apply_changes`` next.

        Args:
            records: Records from ``records_in``.
            is_local: Whether this process wrote the records.
        """
        to_store = self.to_store(records)
        for record in to_store:
            if record.kind == EntryKind.ROOM_SNAPSHOT:
                self._notice_snapshot(record, is_local=is_local)
        if is_local:
            # A local removal must apply before the next message is encrypted.
            self._checks_left = inf
        self.add_stored(to_store)
        return to_store

    def to_store(self, records: Iterable[RoomRecord]) -> tuple[RoomRecord, ...]:
        """
        Return private room records in the form in which this node persists them.

        Malformed records are dropped, as are the keys encrypted for other nodes.
        """
        return tuple(filter(None, map(self._stored_form, records)))

    def add_stored(
        self,
        records: Iterable[RoomRecord],
        secrets: Mapping[RoomRecord, bytes] | None = None,
    ) -> None:
        """
        Add membership changes, keys and snapshots to the rooms that are in memory.

        The records must come from ``to_store`` or from disk. ``secrets`` has the keys
        that other nodes have shared for them.
        """
        for record in records:
            room = self._rooms.get(room_of(record) or b"")
            if room is None:
                continue
            secret = secrets.get(record, b"") if secrets else b""
            if record.kind == EntryKind.ROOM_CHANGE:
                self._add_change(room, record)
            elif record.kind == EntryKind.ROOM_KEY:
                self._add_key(room, record, secret)
            else:
                self._add_snapshot(room, record, secret)
            if record.id.author in self._people.devices_of(self._people.owner):
                room.is_joined = True
            self._charge_room(room)

    def handle_persisted(self, done: events.Persisted) -> None:
        """Note the messages and snapshots that a completed write has made readable."""
        self.keys.has_due_messages |= done.has_due_room_messages
        for id in done.unlocked_rooms:
            if id in self._rooms:
                self._schedule_load(self._rooms[id])
            else:
                self._start_loading(id, self._local_key)

    def _stored_form(self, record: RoomRecord) -> RoomRecord | None:
        if record.kind == EntryKind.ROOM_CHANGE:
            return record if try_decode(record.body, RoomChange) else None
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        envelope = room_key.envelope
        people = self._people
        if room_key.copy_of is not None:
            copy = msgpack.encode(room_key.as_copy(record.id.author))
            return record._replace(kind=EntryKind.ROOM_KEY, body=copy)
        if record.kind == EntryKind.ROOM_KEY:
            if len(envelope.box) > MAX_KEY_BOX_BYTES:
                return None
            # The list shows which of the owner's devices have to be sent the key.
            listed = people.devices_of(people.owner)
            envelope = envelope.for_reader(self._local_key, listed)
        elif people.roster is not None:
            # Another of the owner's devices may send us the key of any snapshot.
            envelope = envelope.for_reader(self._local_key, listed=envelope.sealed)
        elif self.cipher.can_open(envelope):
            envelope = envelope.for_reader(self._local_key, listed=())
        else:
            return None
        body = msgpack.encode(replace(room_key, envelope=envelope))
        return record._replace(body=body)

    def _notice_snapshot(self, record: RoomRecord, *, is_local: bool) -> None:
        """
        Start tracking an unknown room if a record invites this node to it.

        The record is a *room snapshot*, the encrypted entry that gives an invitee the
        room's name and rules. It is ignored if this node cannot decrypt it.
        """
        snapshot = msgpack.decode(record.body, type=RoomKey)
        if snapshot.room in self._rooms or not self.cipher.can_open(snapshot.envelope):
            return
        if is_local and snapshot.room not in self._names:
            # A room that this process has just created has no earlier records.
            self._track(snapshot.room, self._local_key)
        else:
            self._start_loading(snapshot.room, record.id.author)

    def _add_change(self, room: KnownRoom, record: RoomRecord) -> None:
        """
        Add a record's membership statement to a room, if it is valid and memory allows.
        """
        change = try_decode(record.body, RoomChange)
        if change is None:
            return
        statement = room.by_encoding.get(change.statement)
        if statement is None or not room.counts(statement.id):
            statement = statement or self._verify(room, change, record.id.author)
            if statement is None or not self._admit(room, statement, record):
                return
            if statement.signed.signer == self._local_key:
                self.local_change_bytes += RECORD_OVERHEAD_BYTES + len(record.body)
            self._dirty_rooms[room] = True
            self._load_skipped(room)
        publisher = record.id.author
        is_original = publisher == statement.signed.signer
        is_known_from_copy = room.sources[statement.id].id.author != publisher
        if is_original and is_known_from_copy and self._counts(room, statement, record):
            room.sources[statement.id] = record
        if publisher == self._local_key:
            room.local_copies[statement.id] = record.id

    def _admit(
        self, room: KnownRoom, statement: RoomStatement, record: RoomRecord
    ) -> bool:
        """
        Add a membership statement to a room, and return whether it was added.

        The statement must fit in its signer's memory budget. It must also be
        authorized, or come from a removed device and still be able to end a membership.
        """
        if self._counts(room, statement, record) and room.has_space_for(statement):
            room.admit(statement, record)
            return True
        is_lapsed = (
            statement.id not in room.lapsed
            and self._has_lapsed(room, statement, record)
            and room.has_space_for_lapsed(statement)
        )
        if is_lapsed:
            room.admit(statement, record, is_lapsed=True)
        else:
            room.has_skipped = True
        return is_lapsed

    def _verify(
        self, room: KnownRoom, change: RoomChange, publisher: AuthorKey
    ) -> RoomStatement | None:
        signer = change.statement[: len(self._local_key)]
        if room.statements and signer not in room.devices:
            room.has_skipped = True
            return None
        is_admin = publisher in room.roster.admin_devices
        if is_admin and self._admin_checks[publisher] < CHECKS_PER_ADMIN:
            self._admin_checks[publisher] += 1
        elif not self._spend_check(room):
            return None
        return RoomStatement.parse(change)

    def _spend_check(self, room: KnownRoom) -> bool:
        """
        Count one signature check or decryption against this reactor turn's limit.

        Returns False if the limit has been reached. The room's records are then read
        from disk again later, so the caller can skip the current record.
        """
        if self._checks_left <= 0:
            self._schedule_load(room)
            return False
        self._checks_left -= 1
        return True

    def _counts(
        self, room: KnownRoom, statement: RoomStatement, record: RoomRecord
    ) -> bool:
        """
        Return whether a membership statement's signer was allowed to sign it.

        If the signing device has left the team, ``record`` must be an entry of that
        device's own log that the device's removal lists as still valid. Otherwise, an
        accomplice could publish new statements for the device. Once retention has
        deleted that entry, a new member relies on the inviter to vouch for the
        statement.
        """
        holder = room.holder_of(statement)
        if holder is None:
            return False
        signer = statement.signed.signer
        if signer in holder.devices(self._people):
            return True
        is_by_owner = statement.grant.rank >= TeamRank.OWNER
        if statement.id in room.ratified and not is_by_owner:
            # The room's owner has approved the statement. A removed admin must not be
            # able to undo it by unlinking the device that signed it.
            return True
        if record.id.author == signer:
            return not self._is_hidden(record)
        # The owner's statements determine who can invite, so any snapshot may vouch
        # for them. Other statements need a snapshot from a trusted inviter.
        short_id = statement.id[:VOUCHED_BYTES]
        return any(
            short_id in room.vouchers[snapshot] and not self._is_hidden(snapshot)
            for snapshot in (room.vouchers if is_by_owner else room.trusted_vouchers)
        )

    def _has_lapsed(
        self, room: KnownRoom, statement: RoomStatement, record: RoomRecord
    ) -> bool:
        """
        Return whether a statement from a removed device can still end a membership.

        Such a statement has *lapsed*: the device's removal from the team invalidated
        it, so it gives nobody any rights, but a member whom it removed stays removed.
        The statement must be in an entry of the signer's own log, which a node accepts
        only until it learns of the device's removal.

        By unlinking a device, a person cancels the changes that it made. Leaving a room
        is the exception, because the person could otherwise return whenever they liked.
        """
        holder = room.holder_of(statement)
        is_original = record.id.author == statement.signed.signer
        if holder is None or not is_original or not self._is_hidden(record):
            return False
        if statement.terms.is_leave:
            return holder.grant.role is not TeamRank.OWNER
        return not self._people.has_disowned(holder.person, record.id)

    def _add_key(self, room: KnownRoom, record: RoomRecord, secret: bytes) -> None:
        """Note a key and its sender, if a membership statement authorizes them."""
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return
        is_copy = room_key.copy_of is not None
        if is_copy and len(room.senders) >= MAX_SENDERS_FOR_COPIES:
            return
        creator = room_key.creator(record.id.author)
        grant = room.statements.get(room_key.by)
        if grant is None or creator not in grant.all_devices(self._people):
            room.has_skipped = True  # The statement or the device may yet arrive.
            return
        sender = RoomSender(room=room.id, grant=grant.id, author=creator)
        if sender not in room.senders:
            room.senders[sender] = None
            self._dirty_rooms.setdefault(room, False)
        if is_copy:
            return  # A copy may be invented, so it says nothing about its creator.
        self.keys.add(record.id, room_key, secret)
        if creator == self._local_key:
            room.own_keys[grant.id] = (record.id, room_key)
        if grant.membership not in room.accepted:
            room.accepted.add(grant.membership)
            self._dirty_rooms.setdefault(room, False)

    def _add_snapshot(self, room: KnownRoom, record: RoomRecord, secret: bytes) -> None:
        """Add a room snapshot, if this node can decrypt it and trusts its sender."""
        snapshot = try_decode(record.body, RoomKey)
        if snapshot is None or record in room.snapshots:
            return
        if not secret and not self.cipher.can_open(snapshot.envelope):
            return
        if not self._add_voucher(room, record, snapshot, secret):
            return
        grant = room.statements.get(snapshot.by)
        if grant is None or not self._is_trusted_snapshot(grant, record, snapshot):
            room.has_skipped = True
            return
        size = RECORD_OVERHEAD_BYTES + SNAPSHOT_EXPANSION * len(record.body)
        if room.snapshot_bytes + size > OPENED_SNAPSHOT_BYTES:
            return
        room.snapshot_bytes += size
        self._trust_voucher(room, record)
        room.snapshots[record] = snapshot
        room.unopened_snapshots[record] = secret
        self._dirty_rooms.setdefault(room, False)

    # --- Applying records -------------------------------------------------------------

    def handle_signers_changed(self, device: AuthorKey | None = None) -> None:
        """
        Mark rooms to have their statements validated again after a change to the team.

        A membership statement can become invalid when the device that signed it is
        removed from the team. Call ``apply_changes`` next.

        Args:
            device: The device whose set of hidden entries has changed, or None if the
                team's roster has changed.
        """
        for room in self._rooms.values():
            if device is None or device in room.devices or room.has_skipped:
                room.has_stale_signers = True
                self._dirty_rooms[room] = True

    @property
    def has_changes(self) -> bool:
        """Whether ``apply_changes`` has more to do."""
        return bool(self._dirty_rooms or self._updates or self._effects)

    def apply_changes(self) -> list[events.Effect]:
        """
        Update the rooms that have new records, up to the work limit of a reactor turn.
        """
        self._checks_left = CHECKS_PER_TURN
        work_left = STATEMENT_STEPS_PER_TURN
        while work_left > 0 and self._checks_left > 0:
            room = next(chain(self._updates, self._dirty_rooms), None)
            if room is None:
                break
            self._advance(room)
            # Even for a tiny room, a step costs as much as several statements.
            work_left -= 10 + len(room.statements)
        self._checks_left = CHECKS_PER_TURN
        self._admin_checks.clear()
        effects = self._effects
        self._effects = []
        return effects

    def refresh(self, room: KnownRoom) -> None:
        """
        Finish computing a room's members now, without waiting for ``apply_changes``.
        """
        while room in self._updates or self._dirty_rooms.get(room):
            self._advance(room)

    def _advance(self, room: KnownRoom) -> None:
        """
        Run the next step of applying a room's new records and computing its members.
        """
        if room not in self._updates:
            self._updates[room] = self._update(room, self._dirty_rooms.pop(room))
        try:
            next(self._updates[room])
        except StopIteration:
            self._updates.pop(room, None)

    def _update(self, room: KnownRoom, has_changes: bool) -> Iterator[None]:
        if room.has_stale_signers:
            yield from self._check_signers(room)
        if room.is_loading:
            return
        if has_changes:
            yield from room.evaluate()
        self._open_snapshots(room)
        self._update_senders(room, has_changes=has_changes)
        if room.name is not None:
            self._effects.append(Notify(events.PrivateRoomChanged(room.name)))
        self._charge_room(room)

    def _check_signers(self, room: KnownRoom) -> Iterator[None]:
        """
        Validate a room's membership statements again, after a change to the team.

        A statement is set aside if its signer's removal from the team has invalidated
        it. This generator yields wherever the work can be paused.
        """
        room.has_stale_signers = False
        previous = room.hidden | room.lapsed
        ratified = set(room.ratified)
        failed = {
            id
            for id, statement in room.statements.items()
            if not self._counts(room, statement, room.sources[id])
        }
        if failed - previous:
            # Another record on disk may still make such a statement valid. That matters
            # because the statement could be a removal.
            room.is_loading = True
            self._schedule_load(room)
        lapsed = {
            id
            for id in failed
            if self._has_lapsed(room, room.statements[id], room.sources[id])
        }
        room.hide(failed - lapsed, lapsed)
        self._load_skipped(room)
        yield
        if room.ratified != ratified:
            yield from self._check_signers(room)

    def _update_senders(self, room: KnownRoom, *, has_changes: bool) -> None:
        """Work out whose keys each sender publishes, and report what has changed."""
        if room.name is None:
            return
        conversation = PrivateRoom(room.name)
        for sender, previous in room.senders.items():
            is_stale = has_changes or previous is None
            if not is_stale or sender.grant not in room.evaluated:
                continue
            standing = room.roster.standing_of(room.statements[sender.grant])
            owner = KeyOwner(room=conversation, standing=standing)
            if owner != previous:
                room.senders[sender] = owner
                self.keys.report(sender)

    def _owner_of(self, sender: RoomSender) -> KeyOwner | None:
        room = self._rooms.get(sender.room)
        return None if room is None else room.senders.get(sender)

    def next_reread(self) -> Reread | None:
        """Return the next request to decrypt stored messages, if one is due."""
        # The store would not find the senders of a room that is still being loaded, and
        # would later have to decrypt their whole history again.
        return None if self.is_loading else self.keys.next_reread()

    # --- Loading and unloading rooms --------------------------------------------------

    def _track(self, id: bytes, inviter: AuthorKey) -> KnownRoom:
        """Start keeping a room's records in memory."""
        room = KnownRoom(id, inviter, self._people, self._local_key)
        room.name = self._names.get(id)
        self._rooms[id] = room
        self.unloaded.discard(id)
        if room.name is not None:
            self.by_name[room.name] = room
        return room

    def _start_loading(self, id: bytes, inviter: AuthorKey) -> None:
        room = self._track(id, inviter)
        room.is_loading = True
        self._loads[room] = 0
        self._charge_room(room)

    def _charge_room(self, room: KnownRoom) -> None:
        """Record a room's size, and unload rooms if that exceeds a memory limit."""
        if room.id not in self._rooms:
            return
        if room.size > MAX_ROOM_BYTES:
            self._unload(room)
        elif room.is_joined:
            self._invited.release(room.id)
            self._joined.charge(room.id, room.size)
            for id in self._joined.evict_largest():
                self._unload(self._rooms[id])
        else:
            self._invited.charge(room.id, room.size)
            while not self._invited.admits(0):
                self._unload(self._invitation_to_drop())

    def _invitation_to_drop(self) -> KnownRoom:
        """Return the oldest room of the inviter who uses the most memory."""
        by_inviter: dict[object, list[KnownRoom]] = {}
        for room in self._rooms.values():
            if self._invited.size_of(room.id):
                inviter = self._people.person_on(room.inviter) or room.inviter
                by_inviter.setdefault(inviter, []).append(room)
        largest = max(
            by_inviter.values(),
            key=lambda rooms: sum(self._invited.size_of(room.id) for room in rooms),
        )
        return largest[0]

    def _unload(self, room: KnownRoom) -> None:
        """
        Drop a room from memory until this node restarts or is invited to it again.
        """
        self._joined.release(room.id)
        self._invited.release(room.id)
        if room.is_joined:
            self.unloaded.add(room.id)
        for sender in room.senders:
            self.keys.forget(sender)
        del self._rooms[room.id]
        self._loads.pop(room, None)
        self._dirty_rooms.pop(room, None)
        self._updates.pop(room, None)
        if room.name is not None:
            del self.by_name[room.name]
            self._effects.append(Notify(events.PrivateRoomChanged(room.name)))

    def _load_skipped(self, room: KnownRoom) -> None:
        """
        Schedule a reload of a room if any of its records were skipped earlier.

        Call this after a change that could make those records valid.
        """
        if room.has_skipped:
            self._schedule_load(room)

    def _schedule_load(self, room: KnownRoom) -> None:
        room.needs_load = True
        self._loads.setdefault(room, 0)

    @property
    def is_loading(self) -> bool:
        """Whether a room that has a name on this node is still being read from disk."""
        return any(room.is_loading and room.name for room in self._loads)

    def is_settled(self, room: KnownRoom) -> bool:
        """Return whether all of a room's stored records have been applied."""
        is_updating = room in self._updates or self._dirty_rooms.get(room)
        return room not in self._loads and not is_updating

    def next_load(self) -> events.LoadRoom | None:
        """
        Return a request to read the next page of a private room's records from disk.

        Returns None if a read is in progress or no room needs one.
        """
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
        owner = self._people.owner
        own = (*self._people.devices_of(owner), *self._people.former_devices_of(owner))
        return events.LoadRoom(room=room.id, after=position, own_devices=frozenset(own))

    def handle_room_loaded(self, loaded: events.RoomLoaded) -> None:
        """
        Add a page of a room's records, read from disk. Call ``apply_changes`` next.
        """
        room = self._loading_room
        self._loading_room = None
        if room is None or room not in self._loads:
            return  # The room was unloaded during the read.
        if loaded.failed:
            return
        # The size of a page already limits the number of signature checks.
        self._checks_left = inf
        room.is_joined |= loaded.is_joined
        self.add_stored(loaded.records, loaded.secrets)
        if room not in self._loads:
            return
        del self._loads[room]  # If there is more to read, other rooms go first.
        if loaded.resume_after is not None:
            self._loads[room] = loaded.resume_after
        elif room.needs_load:
            self._loads[room] = 0
        else:
            was_loading = room.is_loading
            room.is_loading = False
            self._dirty_rooms[room] = was_loading or self._dirty_rooms.get(room, False)

    # --- Snapshots and names ----------------------------------------------------------

    def _add_voucher(
        self, room: KnownRoom, record: RoomRecord, room_key: RoomKey, secret: bytes
    ) -> bool:
        """
        Note which membership statements an inviter asserts to be valid.

        The inviter lists them in the *room snapshot*, the encrypted entry that
        accompanies an invitation, because their original log entries have expired. Only
        the first inviter and the owner's other devices may vouch for statements in this
        way. A later inviter therefore cannot change what this node believes. Until the
        first inviter is known, one list from each person is saved in case it is needed.

        Returns False if this reactor turn has no time left to decrypt the snapshot. The
        record is then read from disk again later.
        """
        people = self._people
        if people.roster is None:
            return True
        author = record.id.author
        is_own_device = people.account_on(people.owner, author) is not None
        authors = {other.id.author for other in room.vouchers}
        if author in authors or (room.trusted_vouchers and not is_own_device):
            return True
        if not is_own_device and people.person_on(author) in map(
            people.person_on, authors
        ):
            return True
        if not self._spend_check(room):
            return False
        snapshot = self._decrypt_snapshot(record, room_key, secret)
        if snapshot is not None and snapshot.name:
            room.vouchers[record] = frozenset(snapshot.vouched)
            if is_own_device:
                self._trust_voucher(room, record)
            self._load_skipped(room)
        return True

    def _trust_voucher(self, room: KnownRoom, record: RoomRecord) -> None:
        """
        Trust an inviter's list of which expired membership statements are valid.

        ``record`` is the snapshot (the encrypted entry sent with an invitation) that
        contains the list. The lists from other snapshots are discarded, unless they are
        already trusted.
        """
        if record not in room.vouchers or record in room.trusted_vouchers:
            return
        room.trusted_vouchers.add(record)
        for candidate in room.vouchers.keys() - room.trusted_vouchers:
            del room.vouchers[candidate]
            room.has_stale_signers = True
            self._dirty_rooms[room] = True
        self._load_skipped(room)

    def _is_trusted_snapshot(
        self, grant: RoomStatement, record: RoomRecord, room_key: RoomKey
    ) -> bool:
        """
        Return whether a room snapshot for a local person has a trusted sender.

        A *room snapshot* gives an invitee the room's name and rules, so it must
        come from their inviter or from one of their own devices.
        """
        devices = grant.all_devices(self._people)
        if self._local_key not in devices:
            return False
        author = record.id.author
        if author in devices:
            return not self._is_hidden(record)
        if grant.terms.invitation:
            # Trust only the invitation itself. Anyone who could ever sign, even a
            # removed admin, can make a statement that refers to someone else's
            # invitation.
            return False
        is_listed = sha256(room_key.envelope.box).digest() in grant.terms.snapshots
        return is_listed and author == grant.signed.signer

    def _decrypt_snapshot(
        self, record: RoomRecord, room_key: RoomKey, secret: bytes
    ) -> RoomSnapshot | None:
        """Decrypt a room snapshot, with ``secret`` if it is not addressed to us."""
        author = record.id.author
        secret = secret or self.cipher.unwrap_room_key(author, room_key)
        plaintext = open_with_key(room_key.room, author, room_key.envelope, secret)
        return try_decode(plaintext, RoomSnapshot)

    def _open_snapshots(self, room: KnownRoom) -> None:
        """
        Decrypt and apply the name, topic and rules that a room's inviters sent.

        Only a few entries are decrypted in each reactor turn.
        """
        while room.unopened_snapshots and self._checks_left > 0:
            record = next(iter(room.unopened_snapshots))
            secret = room.unopened_snapshots.pop(record)
            room_key = room.snapshots[record]
            snapshot = self._decrypt_snapshot(record, room_key, secret)
            self._checks_left -= 1 + len(record.body) // BYTES_PER_CHECK
            if snapshot is None:
                continue
            if room.name is None:
                self._assign_name(room, snapshot.name)
            if snapshot.topic or snapshot.rules:
                membership = room.statements[room_key.by].membership
                room.opened_snapshots.setdefault(membership, {})[record.id] = snapshot
        if room.unopened_snapshots:
            self._dirty_rooms.setdefault(room, False)

    def _assign_name(self, room: KnownRoom, wanted: str) -> None:
        """
        Choose a room's local name, adding a suffix if the name is taken.

        A name belongs to the first room that this node saw with it, even if another
        room is older or we have left the first. A message to ``&family`` therefore
        never goes to a different group.
        """
        try:
            base = new_private_room_name(wanted)
        except UsageError:
            return
        digest = sha256(room.id).hexdigest()
        suffixes = ["", f"~{digest[:4]}", f"~{digest[:15]}"]
        has_space = len(self._names) < MAX_ROOM_NAMES
        for suffix in suffixes if has_space else suffixes[-1:]:
            name = RoomName(base + suffix)
            if name not in self._taken_names and name not in self.by_name:
                break
        else:
            return
        room.name = name
        self.by_name[name] = room
        if has_space:
            self._names[room.id] = name
            self._taken_names.add(name)
        self._effects.append(RememberRoom(id=room.id, name=name))


def records_in(batch: Batch) -> tuple[RoomRecord, ...]:
    """
    Return a batch's private room records: membership changes, keys and invitation data.
    """
    # A record is permanent. If its author could erase it, a node that received it late
    # would compute different members.
    return tuple(
        RoomRecord(id=batch.signed.entry(seq), kind=entry.kind, body=entry.body)
        for seq, entry in enumerate(batch.entries(), batch.first)
        if entry.kind in RECORD_KINDS and not entry.is_erasable
    )


def room_of(record: RoomRecord) -> bytes | None:
    """Return the ID of a record's room, or None if the record is malformed."""
    decoded = try_decode(record.body, _RoomField)
    return decoded.room if decoded else None
