"""
Send a private room's earlier keys to the devices that they were not encrypted for.

There are two kinds of recipient: a person whom a local device has invited with history,
and the other devices of that device's own person. For each of them, storage goes
through the room's keys in order of arrival (``FindRoomKeys``), and each portion is sent
in one log entry. Storage remembers how far it got, so a transfer of any length
resumes after a restart, and keys that arrive late are sent too.

A key can outlive the entry that published it. If retention has deleted that entry but
not all of the key's messages, a copy of the entry is published as well.
"""

from collections.abc import Iterator
from hashlib import sha256

from msgspec import msgpack

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core.encryption import RoomKey
from gossipchat.chat.protocol.core.events import (
    Effect,
    FindRoomKeys,
    KeyRecipient,
    Persist,
    RoomKeysFound,
)
from gossipchat.chat.protocol.core.shared_items import write_room_keys
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.devices.handovers import (
    RETRY_DELAY,
    SEND_DELAY,
    Handovers,
)
from gossipchat.chat.protocol.devices.linked import Append, LinkedDevices
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.team.encryption_keys import Readers


class RoomSharing:
    """
    The transfers of room keys that this node is responsible for, one at a time.

    Args:
        state: The shared chat state.
        rooms: The private rooms.
        linked: Knows the other devices of local people.
        append: Queues entries for signing.
    """

    def __init__(
        self,
        state: ChatState,
        rooms: PrivateRooms,
        linked: LinkedDevices,
        append: Append,
    ) -> None:
        self._state = state
        self._rooms = rooms
        self._linked = linked
        self._append = append
        self._unchecked: dict[bytes, set[KeyRecipient]] = {}
        """The IDs of the rooms that may have keys to send, and who has had a turn since
        each room changed. A room forgets that if it is evicted from the cache."""
        self._request: FindRoomKeys | None = None
        """The step that is in progress, until its keys are on disk."""
        self._resume_after = 0

    @property
    def is_idle(self) -> bool:
        """Whether every key on disk has been sent to all who need it."""
        is_busy = self._request is not None or self._unchecked
        return not is_busy and not self._rooms.is_checking

    def check(self, room: KnownRoom) -> list[Effect]:
        """Look for keys to send in a room. Call this whenever the room changes."""
        if next(self._unserved(room), None) is None:
            return []
        self._unchecked[room.id] = set()
        return self._state.call_later(SEND_DELAY, self._advance)

    def handle_persisted(self, write: Persist) -> list[Effect]:
        """Note who may need the keys in a write, and continue after our own write."""
        result: list[Effect] = []
        for stored in write.batches:
            for record in stored.records:
                if record.kind == EntryKind.ROOM_KEY:
                    room_key = msgpack.decode(record.body, type=RoomKey)
                    self._notice_key(room_key.room, room_key)
            if not write.is_local:
                for shared in stored.room_keys:
                    self._notice_key(shared.room, room_key=None)
            elif any(e.kind == EntryKind.ROOM_HISTORY for e in stored.batch.entries()):
                result += self._continue(after=self._resume_after)
        return result

    def handle_write_failed(self) -> list[Effect]:
        """Repeat the current step later, because its entry has been discarded."""
        return self._retry_later() if self._resume_after else []

    def handle_keys_found(self, found: RoomKeysFound) -> list[Effect]:
        """Send the keys that one step has found, or go on to the next step."""
        request = self._request
        if request is None or found.failed:
            return self._retry_later()
        sender = self._state.devices.get(request.recipient.sender)
        if found.is_finished or sender is None or not self._is_still_wanted(request):
            self._request = None
            return self._advance()
        if not found.keys:
            return self._continue(after=None)
        self._resume_after = found.resume_after
        readers = self._encryption_keys(request, sender.person)
        entry = write_room_keys(sender.cipher, request.room, found.keys, readers)
        copies = [
            EntryDraft(EntryKind.ROOM_KEY, msgpack.encode(copy))
            for copy in found.copies
        ]
        return self._append([*copies, entry], sender.key)

    def _notice_key(self, room_id: bytes, room_key: RoomKey | None) -> None:
        """Serve again whoever needs a key. If it is None, any recipient may need it."""
        room = self._rooms.cache.get(room_id)
        if room is None:
            return
        room.served = {
            each
            for each in room.served
            if room_key is not None and not each.needs_late_key(room_key)
        }

    def _load(self, room_id: bytes) -> KnownRoom | None:
        try:
            return self._rooms.get(room_id)
        except RefusedError:
            self._rooms.repeat_checks()
            return None

    def _advance(self) -> list[Effect]:
        """Start the next transfer, unless one is in progress."""
        while self._request is None and self._unchecked:
            room_id = next(iter(self._unchecked))
            done = self._unchecked.pop(room_id)
            room = self._load(room_id)
            if room is None:
                continue
            waiting = (each for each in self._unserved(room) if each not in done)
            recipient = next(waiting, None)
            if recipient is not None:
                self._unchecked[room_id] = done | {recipient}  # The rooms take turns.
                room.served.intersection_update(self._recipients(room))
                room.served.add(recipient)
                return self._find_keys(room_id, recipient, after=None)
        return self._linked.announce_completion()

    def _continue(self, after: int | None) -> list[Effect]:
        self._resume_after = 0
        if self._request is None:
            return []
        return self._find_keys(self._request.room, self._request.recipient, after)

    def _find_keys(
        self, room_id: bytes, recipient: KeyRecipient, after: int | None
    ) -> list[Effect]:
        sender = self._state.devices.get(recipient.sender)
        if sender is None:
            self._request = None
            return self._advance()
        self._request = FindRoomKeys(
            room=room_id,
            recipient=recipient,
            after=after,
            unwrap=sender.cipher.unwrap_room_key,
        )
        return [self._request]

    def handle_roster_changed(self) -> list[Effect]:
        """
        Give up a step whose entry will not be signed, because its sender has left.
        """
        request = self._request
        if request is None or not self._resume_after:
            return []
        if self._sends_for_local_person(request.recipient.sender):
            return []
        self._resume_after = 0
        self._request = None
        return self._advance()

    def _retry_later(self) -> list[Effect]:
        self._resume_after = 0
        return self._state.call_later(RETRY_DELAY, self._continue, None)

    # --- Recipients -------------------------------------------------------------------

    def _is_still_wanted(self, request: FindRoomKeys) -> bool:
        """Return whether the recipient is unchanged since storage began its step."""
        room = self._load(request.room)
        if room is not None:
            if request.recipient in self._recipients(room):
                return True
            room.served.discard(request.recipient)
        self._unchecked[request.room].discard(request.recipient)
        return False

    def _encryption_keys(self, request: FindRoomKeys, person: PersonId) -> Readers:
        people = self._state.people
        room = self._rooms.get(request.room)
        # A person may still read a room after leaving it.
        known = people.devices.encryption_keys_of(person)
        known.update(room.roster.encryption_keys())
        return {
            device: known[device] for device in request.recipient.readers & known.keys()
        }

    def _unserved(self, room: KnownRoom) -> Iterator[KeyRecipient]:
        return (each for each in self._recipients(room) if each not in room.served)

    def _recipients(self, room: KnownRoom) -> Iterator[KeyRecipient]:
        if room.may_lack_removal:
            return
        for person in room.roster.local_grants:
            if self._state.people.devices.has_local_device(person):
                yield from self._own_devices(room, self._linked.of(person))
        yield from self._invitees(room)

    def _sends_for_local_person(self, key: AuthorKey) -> bool:
        device = self._state.devices.get(key)
        return device is not None and self._state.people.devices.has_local_device(
            device.person
        )

    def _own_devices(
        self, room: KnownRoom, handovers: Handovers
    ) -> Iterator[KeyRecipient]:
        person = handovers.device.person
        sender = handovers.device.key
        devices = handovers.other_devices
        if not devices or not room.roster.may_read(person):
            return
        # Do not share keys from before the person's membership, or snapshots for other
        # people. The node's own device has those for its bots.
        since = room.roster.history_start(person)
        room_keys = room.snapshots.get(person, {}).values()
        snapshots = frozenset(room_key.envelope.sum for room_key in room_keys)
        # If any of these changes, the search starts over. It repeats no key, because
        # storage knows which of the person's devices have been sent each one.
        description = msgpack.encode(
            [sender, sorted(devices), since, sorted(snapshots)]
        )
        yield KeyRecipient(
            id=sha256(description).digest(),
            sender=sender,
            devices=devices,
            readers=devices | {sender},
            since=since,
            snapshots=snapshots,
        )

    def _invitees(self, room: KnownRoom) -> Iterator[KeyRecipient]:
        roster = room.roster
        for invitation in roster.local_invitations_with_history():
            # Otherwise, the node's keys include some that the inviter may not read.
            may_share = not roster.history_start(roster.inviter_of(invitation))
            sender = invitation.signed.signer
            devices = frozenset(invitation.devices(self._state.people)) - {sender}
            if may_share and devices and self._sends_for_local_person(sender):
                yield KeyRecipient(
                    id=invitation.id,
                    sender=sender,
                    devices=devices,
                    readers=devices,
                    invitation=invitation.invitation_tags,
                )
