"""Make the changes to private rooms that need no request from a user."""

from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import EntryDraft
from gossipchat.chat.protocol.core.room_roster import RoomStatement
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.protocol.private_rooms.room_signer import (
    RoomSigner,
    change_entry,
    snapshot_entries,
)
from gossipchat.chat.team.person import OWNER
from gossipchat.chat.team.roster.statements import StatementId, TeamRank


class RoomUpkeep:
    """Follow up on removed accounts, departed admins, and new or removed devices."""

    def __init__(
        self, state: ChatState, access: RoomAccess, signer: RoomSigner
    ) -> None:
        self._state = state
        self._people = state.people
        self._device_of = state.devices.writer_for
        self._access = access
        self._signer = signer
        self._queued: set[Hashable] = set()
        """Identifiers of the changes already queued, so that none is queued twice."""

    def changes_for(self, known: KnownRoom) -> Iterator[tuple[EntryDraft, AuthorKey]]:
        """
        Yield the changes that this node makes by itself when a room has changed.

        Each comes with the local device that has to publish it.
        """
        # A stranger must not be able to make us write entries by inviting us.
        if known.name is None or not known.is_joined or known.is_stale:
            return
        room = PrivateRoom(known.name)
        discarded = sorted(known.roster.roster.counting.keys() - known.replicated)
        for person, grant in known.roster.local_grants.items():
            if person not in known.roster.members or self._is_ordinary_bot(grant):
                continue
            # A change that exceeds a limit is left to the room's admins.
            with suppress(RefusedError, UsageError):
                for draft in self._changes_for_member(room, known, grant, discarded):
                    yield draft, self._device_of(person).key

    def handle_write_failed(self) -> None:
        """Forget the queued changes, which might not be on disk."""
        self._queued.clear()

    def _is_ordinary_bot(self, grant: RoomStatement) -> bool:
        """Return whether a member has one device for good, and can remove nobody."""
        host = grant.terms.host
        is_bot = host is not None and host.account != OWNER
        if not is_bot or grant.grant.role is not TeamRank.MEMBER:
            return False
        return self._people.devices.local_account(grant.person) is not None

    def _changes_for_member(
        self,
        room: PrivateRoom,
        known: KnownRoom,
        grant: RoomStatement,
        discarded: Sequence[StatementId],
    ) -> Iterator[EntryDraft]:
        person = grant.person
        if self._people.devices.local_account(person) is None:
            yield from self._leave_of_removed_account(known, grant)
            return
        if len(self._people.devices.of(person)) > 1:
            yield from self._snapshot_for_new_devices(room, grant)
        if grant.grant.role is TeamRank.OWNER:
            yield from self._removals_of_departed_admins(known, person)
        if grant.grant.role is not TeamRank.MEMBER:
            yield from self._copies_of_discarded(known, discarded)
        yield from self._removals_that_lapsed(known, person)

    def _copies_of_discarded(
        self, known: KnownRoom, ids: Sequence[StatementId]
    ) -> Iterator[EntryDraft]:
        """
        Yield copies of the statements that count, although their entries are discarded.

        These are an admin's changes that the founder had declared valid before the
        admin's device was removed. Other nodes can no longer fetch the originals.
        """
        for id in ids:
            if self._queue_once(("copy", id)):
                yield change_entry(known.roster.roster.counting[id], is_copy=True)

    def _leave_of_removed_account(
        self, known: KnownRoom, grant: RoomStatement
    ) -> Iterator[EntryDraft]:
        """
        Make a removed local account leave a room, so this node gets no new keys for it.
        """
        if self._people.get(grant.person).is_removed and self._queue_once(grant.id):
            yield from self._signer.leave_entries(known, grant)

    def _removals_of_departed_admins(
        self, known: KnownRoom, founder: PersonId
    ) -> Iterator[EntryDraft]:
        """
        Yield removals of the admins who have left a room, to end their authority.

        Leaving does not end that authority by itself. If it did, the admin would be the
        one to list which of their membership changes stay valid. They could then undo
        the removals that they had signed, or withhold invitations for later.
        """
        roster = known.roster
        for person, decision in roster.decisions.items():
            is_admin = decision.grant.role is TeamRank.ADMIN
            has_left = decision.membership in roster.leaves
            if is_admin and has_left and self._queue_once(decision.id):
                yield from self._signer.removal_entries(known, founder, person)

    def _removals_that_lapsed(
        self, known: KnownRoom, remover: PersonId
    ) -> Iterator[EntryDraft]:
        """
        Yield new removals to replace those signed by a device that has left the team.

        Other nodes cannot fetch the originals, and would otherwise still count the
        removed people as members.
        """
        roster = known.roster
        for membership in roster.lapsed_endings:
            person, _ = membership
            if roster.outranks(remover, person) and self._queue_once(membership):
                yield from self._signer.removal_entries(known, remover, person)

    def _snapshot_for_new_devices(
        self, room: PrivateRoom, grant: RoomStatement
    ) -> Iterator[EntryDraft]:
        """
        Yield the entries that a member's newly linked device needs to learn of a room.

        This is a snapshot, encrypted for the member's devices. If the device can fetch
        an earlier snapshot, it needs only the keys, which ``RoomSharing`` sends.
        """
        known = self._access.known(room)
        devices = self._people.devices.of(grant.person)
        snapshots = {
            record.id: room_key.envelope
            for record, room_key in known.snapshots.get(grant.person, {}).items()
        }
        informed = (envelope.readers_among(devices) for envelope in snapshots.values())
        local_key = self._device_of(grant.person).key
        new = set(devices).difference([local_key], *informed)
        if not new:
            return
        is_incomplete = not snapshots or any(
            self._state.is_trimmed(id) or self._state.discarded.has_entry(id)
            for id in snapshots
        )
        if is_incomplete and self._queue_once((known.id, frozenset(new))):
            _, topic = self._access.snapshot_topic(room)
            parts = self._signer.snapshots(room, topic)
            envelopes = self._signer.encrypt_snapshots(
                known.id, parts, by=grant.person, to=grant.person
            )
            yield from snapshot_entries(known.id, grant.id, envelopes)

    def _queue_once(self, reason: Hashable) -> bool:
        is_new = reason not in self._queued
        self._queued.add(reason)
        return is_new
