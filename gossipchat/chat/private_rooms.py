"""
Track the members and keys of private rooms, and decrypt their messages.

A room is described by three kinds of log entry, together called its *records*: signed
membership statements, message keys, and *room snapshots*, the encrypted entries that
give an invitee the room's name, topic, rules and earlier keys.

Membership changes and keys can arrive in any order (``PrivateRooms.add_records``). A
message is decoded with whatever is known when it arrives. If its key or its author's
removal arrives later, the store decodes that part of the feed again (``Reread``).

Every node stores the records of every room, but keeps in memory only those that can
matter to it: the records of rooms that it was invited to, signed by someone who once
had the right to. If a new statement makes stored records relevant, they are read back
from disk (``LoadRoom``). A room that exceeds its memory budget is unloaded as a whole,
because a room that lacked one removal would encrypt for the removed member.

Every restart of every member adds a key, so most rooms eventually have more keys than
fit in memory. An evicted key is read back when a message needs it (``LoadKeys``).

The membership rules are in ``room_roster``, the ciphers in ``encryption``, the actions
of local people in ``room_actions``, and their access rights in ``room_access``.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from itertools import chain, islice
from math import inf

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.chat import events
from gossipchat.chat.conversation import PrivateRoom
from gossipchat.chat.encryption import MessageCipher, NodeCipher, RoomId, RoomKey
from gossipchat.chat.entries import EntryKind, try_decode
from gossipchat.chat.events import RememberRoom, Reread, RoomRecord
from gossipchat.chat.handovers import Handovers
from gossipchat.chat.known_room import (
    HASHES_PER_SNAPSHOT,
    OPENED_SNAPSHOT_BYTES,
    RECORD_OVERHEAD_BYTES,
    KnownRoom,
    RoomSnapshot,
)
from gossipchat.chat.message import ChatMessage
from gossipchat.chat.room_decryption import (
    CutoffCheck,
    ReadableKey,
    decrypt_entry,
    key_seq_of,
)
from gossipchat.chat.room_rereads import RereadQueue
from gossipchat.chat.room_roster import RoomChange, RoomStatement, Standing
from gossipchat.chat.state import ChatState
from gossipchat.effects import BackfillRequest, Gap, Notify
from gossipchat.errors import UsageError
from gossipchat.identity.roster.statements import TeamRank
from gossipchat.log.batch import Batch
from gossipchat.memory import MIB, Budget, MemoryUsage
from gossipchat.types import (
    AuthorKey,
    BoundedDict,
    EntryId,
    FeedId,
    RoomName,
    new_private_room_name,
)

RECORD_KINDS = (EntryKind.ROOM_CHANGE, EntryKind.ROOM_KEY, EntryKind.ROOM_SNAPSHOT)
"""The kinds of entry that are stored as ``RoomRecord``."""

MAX_JOINED_BYTES = 24 * MIB
"""Memory limit for the membership statements and decrypted invitation data of all rooms
that a local person has joined. An invitation takes about 3 kB."""

MAX_ROOM_BYTES = 8 * MIB
"""Size in bytes above which a private room is dropped from memory. It limits how long
computing the room's members can block the reactor."""

MAX_INVITED_BYTES = 3 * MIB
"""Memory limit for the membership statements and decrypted invitation data of all rooms
that no local person has joined yet. It is separate from ``MAX_JOINED_BYTES`` because
anyone can send an invitation."""

MAX_KEY_BYTES = 6 * MIB
"""Memory for the keys of all rooms."""

MAX_SNAPSHOT_BYTES = 4 * MIB
"""Memory limit for the encrypted snapshots (the entries that give an invitee a room's
name and keys) of all rooms. It is separate from ``MAX_KEY_BYTES`` because an inviter's
keys would otherwise evict a snapshot before it has been decrypted."""

MAX_WANTED_KEYS = 1024
"""Maximum number of keys that wait to be read from disk."""

KEYS_PER_LOAD = 8
"""Number of keys in one read from disk, which are added in one reactor turn."""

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

SNAPSHOT_EXPANSION = 8
"""Approximate bytes of memory for each byte of a decrypted room snapshot."""

BYTES_PER_CHECK = 16 * 1024
"""Number of bytes of a decrypted snapshot that take about as long to process as
verifying one signature."""

MAX_ROOM_NAMES = 4096
"""Maximum number of names that are remembered as taken. Further rooms get a suffix that
is long enough to be unique."""

MAX_CACHED_KEYS = 1024
"""Maximum number of decrypted keys in the cache."""

MAX_BACKFILLED_KEYS = 3
"""Maximum number of keys per feed that are backfilled ahead of the surrounding entries.
Each one adds a gap to the feed, and a feed can have only a few gaps."""


class _RoomField(Struct):
    """The room ID, which is the one field that all private room records share."""

    room: RoomId


class PrivateRooms:
    """
    The private rooms that this node knows of, and the keys that it has for them.

    Args:
        state: The shared chat state.
        cipher: This node's cipher.
        handovers: Passes keys to the owner's other devices.
        stored: The state that was loaded from disk.
    """

    def __init__(
        self,
        state: ChatState,
        cipher: NodeCipher,
        handovers: Handovers,
        stored: events.StoredChat,
    ) -> None:
        self.cipher = cipher
        self._local_key = cipher.local_key
        self._people = state.people
        self._is_hidden = state.hidden.hides_record
        self._handovers = handovers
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
        self._snapshot_budget = Budget[AuthorKey, RoomRecord](
            "room_snapshots", MAX_SNAPSHOT_BYTES
        )
        self._key_records: dict[RoomRecord, RoomKey] = {}
        """The decoded form of each key and snapshot that is charged to a budget."""
        self._wanted_keys = BoundedDict[EntryId, None](MAX_WANTED_KEYS)
        """The keys that messages refer to, and that may have been evicted."""
        self._is_loading_keys = False
        self._loads: dict[KnownRoom, int] = {}
        """The rooms that are being read from disk, each with its position there."""
        self._loading_room: KnownRoom | None = None
        """The room for which a read is in progress."""
        self.local_change_bytes = 0
        """The total size of the membership statements that this node has signed."""
        self._keys: dict[EntryId, list[RoomKey]] = {}
        """Keys by the ID they were signed with, which is not unique after a fork."""
        self._key_cache: dict[EntryId, list[ReadableKey]] = {}
        """The recently used keys, decrypted."""
        self._requested_keys = BoundedDict[FeedId, list[int]]()
        self._dirty_rooms: dict[KnownRoom, bool] = {}
        """For each room with new records, whether its members may have changed."""
        self._updates: dict[KnownRoom, Iterator[None]] = {}
        """The remaining steps for each room whose update has begun."""
        self._effects: list[events.Effect] = []
        self._checks_left = inf
        self._admin_checks = Counter[AuthorKey]()
        self._rereads = RereadQueue(
            self._readable_keys, state.people.sender_of, state.log.feeds_of
        )

        self._restore(stored)
        self.unpersisted_names = [
            effect for effect in self._effects if isinstance(effect, RememberRoom)
        ]
        """Room names that were not yet on disk at startup."""
        self._effects.clear()
        self._checks_left = CHECKS_PER_TURN
        if not stored.needs_reread and not self.unpersisted_names:
            self._rereads.clear()

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of the budgets for private rooms."""
        budgets = (self._joined, self._invited, self._key_budget, self._snapshot_budget)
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
            for _ in range(LOAD_PASSES):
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
            self.refresh(room)
        # The node may have stopped after receiving a snapshot's key from a linked
        # device, but before decrypting the snapshot.
        for id in sorted(self._handovers.room_keys().keys() - self._rooms.keys()):
            self._start_loading(id, self._local_key)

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

    def add_stored(self, records: Iterable[RoomRecord]) -> None:
        """
        Add membership changes, keys and snapshots to the rooms that are in memory.

        The records must come from ``to_store`` or from disk.
        """
        for record in records:
            room = self._rooms.get(room_of(record) or b"")
            if room is None:
                continue
            if record.kind == EntryKind.ROOM_CHANGE:
                self._add_change(room, record)
            else:
                self._add_key(room, record)
            if record.id.author in self._people.devices_of(self._people.owner):
                room.is_joined = True
            self._charge_room(room)

    def _stored_form(self, record: RoomRecord) -> RoomRecord | None:
        if record.kind == EntryKind.ROOM_CHANGE:
            return record if try_decode(record.body, RoomChange) else None
        room_key = try_decode(record.body, RoomKey)
        if room_key is None:
            return None
        is_team = self._people.roster is not None
        envelope = room_key.envelope.for_reader(self._local_key, keep=is_team)
        if record.kind == EntryKind.ROOM_SNAPSHOT and not envelope.keys:
            return None
        body = msgpack.encode(replace(room_key, envelope=envelope))
        return record._replace(body=body)

    def _notice_snapshot(self, record: RoomRecord, *, is_local: bool) -> None:
        """
        Start tracking an unknown room if a record invites this node to it.

        The record is a *room snapshot*, the encrypted entry that gives an invitee the
        room's name and keys. It is ignored if this node cannot decrypt it.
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
        return any(
            statement.id in room.vouchers[snapshot] and not self._is_hidden(snapshot)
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

    def _add_key(self, room: KnownRoom, record: RoomRecord) -> None:
        """
        Add a key or a snapshot to a room, if a membership statement authorizes it.

        A *room snapshot* is the encrypted entry that gives an invitee the room's name
        and keys.
        """
        room_key = try_decode(record.body, RoomKey)
        if room_key is None or record in self._key_records:
            return
        is_snapshot = record.kind == EntryKind.ROOM_SNAPSHOT
        if is_snapshot and not self.cipher.can_open(room_key.envelope):
            return
        if is_snapshot and not self._add_voucher(room, record, room_key):
            return
        author = record.id.author
        grant = room.statements.get(room_key.by)
        if grant is None:
            room.has_skipped = True
            return
        if is_snapshot:
            if not self._is_trusted_snapshot(grant, record, room_key):
                room.has_skipped = True
                return
            self._trust_voucher(room, record)
            room.unopened_snapshots[record] = room_key
        elif author in grant.all_devices(self._people):
            room.accepted.add(grant.membership)
            room.keys.setdefault((room_key.by, author), {})[record] = room_key
            self._keys.setdefault(record.id, []).append(room_key)
            self._schedule_reread(room, record.id, room_key)
        else:
            room.has_skipped = True  # The team's roster may yet add the device.
            return

        self._key_records[record] = room_key
        room.key_records[record] = room_key
        room.unoffered[record] = room_key
        self._dirty_rooms.setdefault(room, False)
        budget = self._budget_for(record)
        budget.charge(author, record, RECORD_OVERHEAD_BYTES + 2 * len(record.body))
        for _, evicted in budget.evict():
            self._forget_key(evicted)

    def _budget_for(self, record: RoomRecord) -> Budget[AuthorKey, RoomRecord]:
        if record.kind == EntryKind.ROOM_KEY:
            return self._key_budget
        return self._snapshot_budget

    def _forget_key(self, record: RoomRecord) -> None:
        """
        Evict a room key or an encrypted room snapshot from memory.

        Messages that were already decrypted with the key stay readable.
        """
        room_key = self._key_records.pop(record)
        self._budget_for(record).release(record.id.author, record)
        room = self._rooms[room_key.room]
        del room.key_records[record]
        room.unopened_snapshots.pop(record, None)
        room.unoffered.pop(record, None)
        if record.kind != EntryKind.ROOM_KEY:
            return
        id = record.id
        room.has_evicted_keys = True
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

    def handle_keys_handed(self, room_id: bytes, hashes: Collection[bytes]) -> None:
        """
        Decrypt a room's messages with keys that another of the owner's devices sent.

        ``hashes`` has the SHA-256 of each new key. Call ``apply_changes`` next.
        """
        room = self._rooms.get(room_id)
        if room is None:
            self._start_loading(room_id, self._local_key)
            return
        self._reread_keys(room, lambda room_key: room_key.envelope.sum in hashes)
        # The new keys may also decrypt snapshots, or key records that were evicted from
        # memory.
        self._schedule_load(room)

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
            yield from self._update_members(room)
        self._open_snapshots(room)
        self._offer_keys(room, room.key_records if has_changes else room.unoffered)
        room.unoffered.clear()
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

    def _update_members(self, room: KnownRoom) -> Iterator[None]:
        previous = room.roster
        was_evaluated = room.evaluated
        yield from room.evaluate()
        changed = {
            id
            for id, _ in room.keys
            if id not in was_evaluated
            or room.roster.standing_of(room.statements[id])
            != previous.standing_of(room.statements[id])
        }
        if changed:
            self._reread_keys(room, lambda room_key: room_key.by in changed)

    def _offer_keys(
        self, room: KnownRoom, records: Mapping[RoomRecord, RoomKey]
    ) -> None:
        """
        Queue a room's keys for sharing with the owner's other devices.

        Only the keys that the owner is entitled to are shared.
        """
        owner = self._people.owner
        if not self._handovers.other_devices or not room.roster.may_read(owner):
            return
        # Do not share keys from before the owner's membership, or snapshots for other
        # people. This node has those only for its other accounts.
        start = room.roster.history_start(owner)
        for record, room_key in records.items():
            if record.kind == EntryKind.ROOM_SNAPSHOT:
                is_for_owner = room.statements[room_key.by].person == owner
            else:
                is_for_owner = room_key.hlc >= start
            if is_for_owner and self.cipher.can_open(room_key.envelope):
                self._handovers.offer(room.id, record.id.author, room_key.envelope)

    # --- Loading and unloading rooms --------------------------------------------------

    def _track(self, id: bytes, inviter: AuthorKey) -> KnownRoom:
        """Start keeping a room's records in memory."""
        room = KnownRoom(id, inviter, self._people, self._local_key)
        room.name = self._names.get(id)
        self._rooms[id] = room
        if room.name is not None:
            self.by_name[room.name] = room
        return room

    def _start_loading(self, id: bytes, inviter: AuthorKey) -> None:
        room = self._track(id, inviter)
        room.is_loading = True
        self._loads[room] = 0
        self._charge_room(room)

    def _charge_room(self, room: KnownRoom) -> None:
        """
        Charge a room to the memory budget, and unload any rooms that exceed the budget.
        """
        if room.size > MAX_ROOM_BYTES:
            self._joined.record_overflow()
            self._joined.release(room.inviter, room.id)
            self._invited.release(room.inviter, room.id)
            self._unload(room)
            return
        if room.is_joined:
            self._invited.release(room.inviter, room.id)
            self._joined.charge(room.inviter, room.id, room.size)
        else:
            self._invited.charge(room.inviter, room.id, room.size)
        for _, id in chain(self._joined.evict(), self._invited.evict()):
            self._unload(self._rooms[id])

    def _unload(self, room: KnownRoom) -> None:
        """
        Drop a room from memory until this node restarts or is invited to it again.
        """
        for record in list(room.key_records):
            self._forget_key(record)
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
        return events.LoadRoom(room=room.id, after=position)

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
        self.add_stored(loaded.records)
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

    def next_key_load(self) -> events.LoadKeys | None:
        """
        Return a request to read room keys that were evicted from memory back from disk.

        Returns None if a read is in progress or no message needs such a key.
        """
        if self._is_loading_keys or not self._wanted_keys:
            return None
        ids = tuple(islice(self._wanted_keys, KEYS_PER_LOAD))
        for id in ids:
            del self._wanted_keys[id]
        self._is_loading_keys = True
        return events.LoadKeys(ids)

    def handle_keys_loaded(self, loaded: events.KeysLoaded) -> None:
        """
        Add room keys that were read from disk, and queue their messages for decryption.

        Call ``apply_changes`` next.
        """
        self._is_loading_keys = False
        self.add_stored(loaded.records)

    # --- Snapshots and names ----------------------------------------------------------

    def _add_voucher(
        self, room: KnownRoom, record: RoomRecord, room_key: RoomKey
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
        snapshot, _ = self._decrypt_snapshot(room, record, room_key)
        if snapshot is not None and snapshot.name:
            room.vouchers[record] = frozenset(snapshot.vouched[:HASHES_PER_SNAPSHOT])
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

        A *room snapshot* gives an invitee the room's name, rules and keys, so it must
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
        self, room: KnownRoom, record: RoomRecord, room_key: RoomKey
    ) -> tuple[RoomSnapshot | None, int]:
        """
        Decrypt the room state that an inviter sent, and estimate its size in memory.

        The state is None if it is invalid or would exceed the room's memory limit.
        """
        author = record.id.author
        _, plaintext = self.cipher.open_envelope(room.id, author, room_key.envelope)
        size = RECORD_OVERHEAD_BYTES + SNAPSHOT_EXPANSION * len(plaintext)
        if room.snapshot_bytes + size > OPENED_SNAPSHOT_BYTES:
            return None, size
        return try_decode(plaintext, RoomSnapshot), size

    def _open_snapshots(self, room: KnownRoom) -> None:
        """
        Decrypt and apply the name, topic, rules and keys that a room's inviters sent.

        Only a few entries are decrypted in each reactor turn.
        """
        secrets: dict[bytes, bytes] = {}
        while room.unopened_snapshots and self._checks_left > 0:
            record = next(iter(room.unopened_snapshots))
            room_key = room.unopened_snapshots.pop(record)
            snapshot, size = self._decrypt_snapshot(room, record, room_key)
            self._checks_left -= 1 + size // BYTES_PER_CHECK
            if snapshot is None:
                continue
            room.snapshot_bytes += size
            if room.name is None:
                self._assign_name(room, snapshot.name)
            if snapshot.topic or snapshot.rules:
                membership = room.statements[room_key.by].membership
                room.opened_snapshots.setdefault(membership, {})[record.id] = snapshot
            secrets |= {sha256(key).digest(): key for key in snapshot.keys}
        room.secrets |= secrets
        if secrets:
            self._reread_keys(room, lambda room_key: room_key.envelope.sum in secrets)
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
        # No message could be shown while the room had no name.
        self._reread_keys(room, lambda _: True)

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
        return decrypt_entry(keys, self._people.sender_of, batch, CutoffCheck(), seq)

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
            if room.name is None or room_key.by not in room.evaluated:
                continue
            secret = self.secret_of(room, id, room_key)
            if secret:
                standing = self._standing_of(room, room_key)
                yield ReadableKey(
                    room=PrivateRoom(room.name),
                    cipher=MessageCipher(secret, id, room_key),
                    person=standing.person,
                    was_admin=standing.was_admin,
                    cutoff=standing.cutoff_of(id.feed),
                )

    def _standing_of(self, room: KnownRoom, room_key: RoomKey) -> Standing:
        return room.roster.standing_of(room.statements[room_key.by])

    def request_missing_keys(
        self, batch: Batch, contiguous_end: int
    ) -> list[BackfillRequest]:
        """
        Request the keys that a batch needs, ahead of the rest of its feed's history.

        Args:
            batch: A batch that has just arrived.
            contiguous_end: The last sequence number before the feed's first gap.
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
        """
        Schedule the messages that were encrypted with a room key to be decoded again.

        This is needed when the key is new, or when its member's status has changed.
        """
        self._key_cache.pop(id, None)
        if room.name is not None and room_key.by in room.evaluated:
            cutoff = self._standing_of(room, room_key).cutoff_of(id.feed)
            self._rereads.add(id, cutoff or ())

    def _reread_keys(
        self, room: KnownRoom, is_affected: Callable[[RoomKey], bool]
    ) -> None:
        for keys in room.keys.values():
            for record, room_key in keys.items():
                if is_affected(room_key):
                    self._schedule_reread(room, record.id, room_key)

    def may_validate_removed_messages(self, batch: Batch) -> bool:
        """
        Return whether a batch may prove that a removed member's messages are valid.
        """
        return self._rereads.may_validate_removed_messages(batch)

    def handle_write_done(self, batch: Batch) -> None:
        """
        Decode a feed's room messages again if a new batch could change their validity.
        """
        self._rereads.handle_write_done(batch)

    @property
    def is_up_to_date(self) -> bool:
        """Whether no stored message is waiting to be decoded again."""
        return self._rereads.is_idle and not self._loads and not self.has_changes

    def next_reread(self, wall_ms: int, reference_ms: int) -> Reread | None:
        """
        Return the next request to decode stored messages again, unless one is running.
        """
        return self._rereads.next_step(wall_ms, reference_ms)

    def handle_reread_done(self, remaining: Reread | None) -> None:
        """
        Handle the store's response to a ``Reread``, and queue the rest of that feed.
        """
        self._rereads.handle_step_done(remaining)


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
