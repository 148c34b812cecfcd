"""
Load a private room from its stored records.

Anyone can publish records for any room, so the loader never scans them all. It follows
authority downward instead: it reads the statement that founded the room, then those
that the founder signed, then those of the admins, and then the members' leaves and
keys. What outsiders publish is never read, and what one person can make it read is
limited by ``MemoryCap.admits_from``.

When records arrive, loading resumes where it stopped, and evaluates only the people
whom they can affect. A room is loaded anew if the order of reading might matter.

Storage has verified every signature. Whether a statement is valid also depends on the
team's roster, which can change, so that is decided here each time.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from hashlib import sha256

from gossipchat.base.memory import MIB, MemoryCap
from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.entries import EntryKind, try_decode
from gossipchat.chat.protocol.core.encryption import RoomKey, open_with_key
from gossipchat.chat.protocol.core.events import (
    NO_GRANT,
    UNKNOWN_GRANT,
    RoomRecord,
    RoomSource,
    StoredRecord,
)
from gossipchat.chat.protocol.core.room_roster import (
    MAX_CONTINUATIONS,
    RoomChange,
    RoomRoster,
    RoomStatement,
    evaluate_room,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom, RoomSnapshot
from gossipchat.chat.team.roster.statements import TeamRank, statement_signer

MAX_UNAUTHORIZED_BYTES = 16 * MIB
"""Memory limit for the records that have to be read before their authority is known:
the statements that claim to found the room, and the snapshots that were sent to us."""

RECORD_OVERHEAD_BYTES = 2000
RECORD_EXPANSION = 8
"""A decoded record takes up to this overhead, plus this multiple of its stored size."""

MAX_UNKNOWN_GRANTS = 8
"""Number of unknown grants, such as discarded promotions, up to which a device's keys
under them are read."""

DECRYPTION_STEPS = 4
"""Number of steps that decrypting a snapshot counts as."""

Steps = Iterator[None]
"""Work that can be paused at each item. A step takes about as long as one record."""


class RoomLoader:
    """
    The work of filling in one ``KnownRoom``.

    Args:
        room: A room that is empty, or that an earlier loader has filled in.
        source: The stored records.
        state: The shared chat state.
        opened: The snapshots that the previous version of the room has decrypted.
    """

    def __init__(
        self,
        room: KnownRoom,
        source: RoomSource,
        state: ChatState,
        opened: Mapping[RoomRecord, RoomSnapshot],
    ) -> None:
        self._room = room
        self._opened = opened
        self._source = source
        self._people = state.people
        self._is_discarded = state.discarded.has_record
        self._devices = state.devices
        self._unauthorized = MemoryCap[str]("room_snapshots", MAX_UNAUTHORIZED_BYTES)

        self._added: list[bytes] = []
        self._lapsed: set[bytes] = set()
        """The statements from devices since removed from the team that can still end a
        membership, but have no other effect."""
        self._ratified: dict[bytes, None] = {}
        """The IDs of the admins' statements that the founder has declared valid."""

    def run(self, authorities: Iterable[bytes] = ()) -> Steps:
        """
        Load the room, or raise ``StorageError`` if the disk cannot be read.

        ``authorities`` are the grants with new statements since an earlier loader ran.
        """
        room = self._room
        yield from self._read_statements(authorities)
        yield from self._read_snapshots()
        if affected := room.statements_around(self._added):
            yield from self._evaluate(affected)
            yield from self._read_keys(affected)
        # While half of a cap is free, ``admits_from`` admits everyone in any order.
        is_crowded = (
            room.memory.overflows
            or 2 * room.memory.used > room.memory.limit
            or 2 * room.unauthorized_bytes > MAX_UNAUTHORIZED_BYTES
        )
        kind = EntryKind.ROOM_CHANGE
        if is_crowded or self._source.creators(room.id, kind, UNKNOWN_GRANT, None):
            room.is_resumable = False

    def _unread(
        self, kind: EntryKind, grant: bytes, creator: AuthorKey
    ) -> Iterator[StoredRecord]:
        room = self._room
        after = room.read_up_to.get((kind, grant, creator), 0)
        for stored in self._source.records(room.id, kind, grant, creator, after):
            room.read_up_to[kind, grant, creator] = stored.position
            yield stored

    def _read_unauthorized(self, kind: EntryKind) -> Iterator[StoredRecord]:
        id = self._room.id
        for publisher in self._source.creators(id, kind, NO_GRANT, among=None):
            payer = self._people.devices.person_on(publisher)
            for stored in self._unread(kind, NO_GRANT, publisher):
                self._room.unauthorized_bytes += _size_of(stored.record)
                if not _charge(self._unauthorized, payer, stored.record):
                    break
                yield stored

    # --- Snapshots --------------------------------------------------------------------

    def _read_snapshots(self) -> Steps:
        room = self._room
        opened = []
        for stored in self._read_unauthorized(EntryKind.ROOM_SNAPSHOT):
            room_key = try_decode(stored.record.body, RoomKey)
            snapshot = None if room_key is None else self._decrypt(stored, room_key)
            if room_key and snapshot:
                opened.append((stored.position, stored.record, room_key, snapshot))
            yield from [None] * DECRYPTION_STEPS
        for _, record, room_key, snapshot in sorted(opened, key=lambda row: row[0]):
            if self._is_trusted_snapshot(record, room_key):
                room.note_publisher(record)
                person = room.statements[room_key.by].person
                room.snapshots.setdefault(person, {})[record] = room_key
                room.opened_snapshots[record] = snapshot
                room.snapshot_bytes += _size_of(record)
            elif room_key.by not in room.statements:
                room.is_resumable = False  # Its invitation may yet arrive.

    def _decrypt(self, stored: StoredRecord, room_key: RoomKey) -> RoomSnapshot | None:
        # A server has a snapshot for each hosted member, and every change to the team
        # loads the room again. The device that opened one may have been removed since.
        if stored.record in self._opened and self._devices.reader_of(room_key.envelope):
            return self._opened[stored.record]
        author = stored.record.id.author
        secret = stored.secret or self._devices.unwrap_room_key(author, room_key)
        plaintext = open_with_key(room_key.room, author, room_key.envelope, secret)
        return try_decode(plaintext, RoomSnapshot)

    def _is_trusted_snapshot(self, record: RoomRecord, room_key: RoomKey) -> bool:
        """Return whether a snapshot is from a local person's inviter or own device."""
        grant = self._room.statements.get(room_key.by)
        if grant is None:
            return False
        devices = grant.all_devices(self._people)
        if not any(map(self._devices.get, devices)):
            return False
        author = record.id.author
        if author in devices:
            return not self._is_discarded(record)
        if grant.terms.invitation:
            # Trust only the invitation itself. Anyone who could ever sign, even a
            # removed admin, can make a statement that refers to someone else's
            # invitation.
            return False
        is_listed = sha256(room_key.envelope.box).digest() in grant.terms.snapshots
        return is_listed and author == grant.signed.signer

    # --- Statements -------------------------------------------------------------------

    def _read_statements(self, authorities: Iterable[bytes]) -> Steps:
        """Read the statements from the top rank down."""
        room = self._room
        named = [id for id in authorities if id in room.statements]
        for stored in self._read_unauthorized(EntryKind.ROOM_CHANGE):
            self._add(stored)
            yield
        yield from self._read_signed_as(TeamRank.OWNER, named)
        # These come first, so that the same admin's flood cannot displace them.
        for id in list(self._ratified):
            for stored in self._source.statement_records(room.id, id):
                self._add(stored)
            yield
        yield from self._read_signed_as(TeamRank.ADMIN, named)
        yield from self._read_signed_as(TeamRank.MEMBER, named)
        by_arrival = sorted(room.statements, key=room.positions.__getitem__)
        room.statements = {id: room.statements[id] for id in by_arrival}

    def _read_signed_as(self, role: TeamRank, named: list[bytes]) -> Steps:
        statements = self._room.statements
        holders = [
            statements[id]
            for id in dict.fromkeys([*named, *self._added])
            if statements[id].gives_role and statements[id].grant.role is role
        ]
        for holder in holders:
            # A member signs nothing but a leave and its continuations.
            limit = len(statements) + 1 + MAX_CONTINUATIONS
            for records in self._records_under(holder, EntryKind.ROOM_CHANGE):
                for stored in records:
                    is_excess = role is TeamRank.MEMBER and len(statements) >= limit
                    if is_excess or not self._add(stored):
                        break
                    yield
            yield
        # A member cannot remove anyone else, and must not be able to stop the room.
        if role is not TeamRank.MEMBER:
            yield from self._read_unknown(holders)

    def _read_unknown(self, holders: Iterable[RoomStatement]) -> Steps:
        """Read the statements that were unreadable when they arrived."""
        id = self._room.id
        kind = EntryKind.ROOM_CHANGE
        devices = {key for each in holders for key in each.all_devices(self._people)}
        for device in self._source.creators(id, kind, UNKNOWN_GRANT, among=devices):
            for stored in self._source.records(id, kind, UNKNOWN_GRANT, device):
                # If an upgrade has made it readable, it has yet to be checked.
                if not self._add(stored, decode=RoomStatement.parse):
                    break
                yield from [None] * DECRYPTION_STEPS

    def _records_under(
        self, grant: RoomStatement, kind: EntryKind
    ) -> Iterator[Iterable[StoredRecord]]:
        """Yield the records under a grant from each device of its person."""
        id = self._room.id
        devices = grant.all_devices(self._people)
        for device in self._source.creators(id, kind, grant.id, among=devices):
            yield self._unread(kind, grant.id, device)

    def _add(
        self,
        stored: StoredRecord,
        decode: Callable[[RoomChange], RoomStatement | None] = RoomStatement.load,
    ) -> bool:
        """Add a record's statement if it is valid. Return False if it does not fit."""
        room = self._room
        record = stored.record
        change = try_decode(record.body, RoomChange)
        if change is None:
            return True
        statement = decode(change)
        if statement is None:
            signer = statement_signer(change.statement)
            room.unreadable_signers.add(signer)
            person = self._people.devices.person_on(signer)
            return _charge(room.memory, f"invalid {person}", record)
        holder = room.statements.get(statement.grant.authority or b"", statement)
        is_authorized = self._is_authorized(statement, holder)
        is_valid = is_authorized and self._is_valid(statement, holder, record)
        is_new = statement.id not in room.statements
        is_known_copy = change.is_copy and not is_new
        is_original = record.id.author == statement.signed.signer and not is_known_copy

        # Anyone can publish a copy, so copies are charged only if they add a statement.
        is_charged = is_original or (is_new and is_valid)
        if is_charged and not self._charge_holder(holder, record, is_valid=is_valid):
            return False

        # A later ratification can make a statement valid, and only a few of a member's
        # leaves and their continuations are read.
        has_left = statement.membership in room.roster.leaves
        is_further = statement.terms.is_continuation or has_left
        if not is_valid or (statement.terms.is_leave and is_further):
            room.is_resumable = False
        if is_valid:
            self._accept(statement, stored)
        elif is_new and is_authorized and self._has_lapsed(statement, holder, record):
            self._lapsed.add(statement.id)
            self._store(statement, stored)
        return True

    def _charge_holder(
        self, holder: RoomStatement, record: RoomRecord, *, is_valid: bool
    ) -> bool:
        """Count a record toward its signer's space. Return False if it does not fit."""
        room = self._room
        if not is_valid:
            # What a thief has signed must not use up the space of the device's owner.
            return _charge(room.memory, f"invalid {holder.person}", record)
        fits = _charge(room.memory, holder.person, record)
        if not fits:
            room.overflowing.add(holder.person)
        return fits

    def _accept(self, statement: RoomStatement, stored: StoredRecord) -> None:
        room = self._room
        record = stored.record
        is_known = statement.id in room.statements and statement.id not in self._lapsed
        if not is_known:
            self._store(statement, stored)
            self._lapsed.discard(statement.id)
        if statement.grant.rank >= TeamRank.OWNER:
            self._ratified.update(dict.fromkeys(statement.grant.ratified))
        if not self._is_discarded(record):
            room.replicated.add(statement.id)
        room.note_publisher(record)

    def _store(self, statement: RoomStatement, stored: StoredRecord) -> None:
        self._room.statements[statement.id] = statement
        self._room.graph.add(statement)
        self._room.positions[statement.id] = stored.position
        self._added.append(statement.id)

    def _is_authorized(self, statement: RoomStatement, holder: RoomStatement) -> bool:
        """
        Return whether ``holder`` gave a statement's signer the right to sign it.

        This does not check that the signer still has that role, which is up to
        ``evaluate_room``.
        """
        grant = statement.grant
        if grant.rank is TeamRank.ROOT:
            # Only the creator can be the owner.
            is_allowed = statement.terms.is_grant and statement.creates(
                self._room.id, self._people
            )
        elif holder is statement:
            is_allowed = False
        elif statement.terms.is_leave:
            is_own = holder.membership == statement.membership
            is_allowed = is_own and grant.role is None
        else:
            is_allowed = holder.grant.role is grant.rank
        signer = statement.signed.signer
        return is_allowed and signer in holder.all_devices(self._people)

    def _is_valid(
        self, statement: RoomStatement, holder: RoomStatement, record: RoomRecord
    ) -> bool:
        """
        Return whether an authorized statement has survived any removal of its device.

        If the signing device has left the team, ``record`` must be an entry of that
        device's own log that the device's removal lists as still valid. Otherwise, an
        accomplice could publish new statements for the device.
        """
        signer = statement.signed.signer
        if signer in holder.devices(self._people):
            return True
        is_by_founder = statement.grant.rank >= TeamRank.OWNER
        if statement.id in self._ratified and not is_by_founder:
            # The founder has approved the statement. A removed admin must not be
            # able to undo it by unlinking the device that signed it.
            return True
        return record.id.author == signer and not self._is_discarded(record)

    def _has_lapsed(
        self, statement: RoomStatement, holder: RoomStatement, record: RoomRecord
    ) -> bool:
        """
        Return whether an invalidated statement can still end a membership.

        Such a statement has *lapsed*: the device's removal from the team invalidated
        it, so it gives nobody any rights, but a member whom it removed stays removed.

        By unlinking a device, a person cancels the changes that it made. Leaving a room
        is the exception, because the person could otherwise return whenever they liked.
        """
        # A node accepts entries of the signer's own log only until it learns of the
        # device's removal, whereas an accomplice could publish a copy at any time.
        if record.id.author != statement.signed.signer:
            return False
        if statement.terms.is_leave:
            return holder.grant.role is not TeamRank.OWNER
        return not self._people.devices.has_disowned(holder.person, record.id)

    # --- Members and keys -------------------------------------------------------------

    def _evaluate(self, statements: dict[bytes, RoomStatement]) -> Steps:
        with_lapsed = None
        if self._lapsed:
            with_lapsed = yield from self._compute_roster(statements, None)
        valid = {id: item for id, item in statements.items() if id not in self._lapsed}
        part = yield from self._compute_roster(valid, with_lapsed)
        self._room.update(part, statements)

    def _compute_roster(
        self, statements: dict[bytes, RoomStatement], with_lapsed: RoomRoster | None
    ) -> Generator[None, None, RoomRoster]:
        steps = evaluate_room(self._room.id, statements, self._people)
        while (roster := next(steps)) is None:
            # Each part of the evaluation takes a few microseconds per statement.
            yield from [None] * (len(statements) // 8)
        own_key = self._devices.own.key
        return RoomRoster(roster, statements, self._people, own_key, with_lapsed)

    def _read_keys(self, statements: dict[bytes, RoomStatement]) -> Steps:
        for records in self._key_records(statements.values()):
            for stored in records:
                room_key = try_decode(stored.record.body, RoomKey)
                if room_key is not None:
                    self._room.add_key(stored.record, room_key)
            yield

    def _key_records(
        self, statements: Iterable[RoomStatement]
    ) -> Iterator[Iterable[StoredRecord]]:
        """Yield the keys that each invited person's devices have under each grant."""
        room = self._room
        grants: dict[AuthorKey, set[bytes]] = {}
        for grant in statements:
            for device in grant.all_devices(self._people) if grant.gives_role else ():
                grants.setdefault(device, set()).add(grant.id)
        for device, known in grants.items():
            limit = len(known) + MAX_UNKNOWN_GRANTS
            used = self._source.key_grants(room.id, device, limit)
            if len(used) == limit:
                # Invented grants must not displace the real ones.
                used = sorted(known)
            for id in used:
                yield self._source.records(room.id, EntryKind.ROOM_KEY, id, device)
            yield ()


def _size_of(record: RoomRecord) -> int:
    return RECORD_OVERHEAD_BYTES + RECORD_EXPANSION * len(record.body)


def _charge(memory: MemoryCap[str], payer: str, record: RoomRecord) -> bool:
    """Count a record toward a limit, or return False if it does not fit."""
    size = _size_of(record)
    if not memory.admits_from(payer, size):
        return False
    memory.grow(payer, size)
    return True
