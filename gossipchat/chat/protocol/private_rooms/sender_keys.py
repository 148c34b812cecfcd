"""
Encrypt the messages that local people send to private rooms.

Each member encrypts with a key of their own. When a message is signed, that key is
replaced unless it was shared with exactly the room's current devices.
"""

from msgspec import msgpack

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import EntryId, FeedId, PersonId
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.entries import EntryDraft, EntryKind
from gossipchat.chat.protocol.core.encryption import NONCE_BYTES, MessageCipher, RoomKey
from gossipchat.chat.protocol.core.room_roster import RoomStatement
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.known_room import KnownRoom
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess


class SenderKeys:
    """The current key of each local person in each private room."""

    def __init__(self, state: ChatState, access: RoomAccess) -> None:
        self._state = state
        self._people = state.people
        self._device_of = state.devices.writer_for
        self._access = access
        self._cipher = state.devices.own.cipher
        self._keys: dict[tuple[bytes, PersonId], MessageCipher] = {}
        """The latest key of each local member, which may not be on disk yet."""

    def encrypt(
        self, room: PrivateRoom, sender: PersonId, plaintext: bytes, id: EntryId
    ) -> list[EntryDraft]:
        """
        Encrypt a message, and return its entry, preceded by a new key if needed.

        ``id`` is the ID that the first returned entry will get.
        """
        known, grant = self._access.require_member(room, sender)
        entries = []
        if (known.id, sender) not in self._keys:
            self._access.require_unambiguous(room, sender)
            self._reopen_key(known, grant)
        if not self._has_current_key(known, sender, id.feed):
            entries.append(self.new_key(room, sender, id))
        nonce = self._cipher.random_bytes(NONCE_BYTES)
        body = self._keys[known.id, sender].encrypt(plaintext, nonce)
        return [*entries, EntryDraft(kind=EntryKind.ROOM_MESSAGE, body=body)]

    def new_key(self, room: PrivateRoom, sender: PersonId, id: EntryId) -> EntryDraft:
        """Create a member's next key, which is to be published as entry ``id``."""
        known, grant = self._access.require_member(room, sender)
        if problem := self.encryption_problem(known):
            raise RefusedError(problem)
        readers = known.roster.encryption_keys()
        cipher = self._device_of(sender).cipher
        secret, envelope = cipher.make_envelope(known.id, readers, b"")
        room_key = RoomKey(
            room=known.id,
            by=grant.id,
            envelope=envelope,
            order_key=self._state.clock.tick(),
            audience=known.roster.audience,
            seen=known.seen,
        )
        self._keys[known.id, sender] = MessageCipher(secret, id, room_key)
        return EntryDraft(kind=EntryKind.ROOM_KEY, body=msgpack.encode(room_key))

    def forget_keys_of(self, person: PersonId) -> None:
        """Discard a person's current room keys, because their device is gone."""
        self._keys = {id: key for id, key in self._keys.items() if id[1] != person}

    def handle_write_failed(self) -> None:
        """Discard the current keys, which might not be on disk."""
        self._keys.clear()

    def encryption_problem(self, known: KnownRoom) -> str:
        """Return why no key can be made for a room, or an empty string if one can."""
        limit = known.max_readers()
        if len(known.roster.readers) > limit:
            return (
                f"the members of {known.name} have more than {limit} devices; no"
                " messages can be sent until an admin removes some members"
            )
        if known.needs_upgrade:
            return (
                f"a newer release has changed the members of {known.name}, so this one"
                " cannot tell who may read it; upgrade gossipchat to send to it"
            )
        if known.overflowing_admins:
            # One of the statements that were not loaded could be a removal.
            nick = self._people.get(known.overflowing_admins[0]).nick
            return (
                f"{nick} has made more membership changes than {known.name} can hold;"
                f" no messages can be sent until {nick} is removed, or the members move"
                " to a new room"
            )
        return ""

    def _reopen_key(self, known: KnownRoom, grant: RoomStatement) -> None:
        """Recover the key that a local member last published, as after a restart."""
        if grant.id not in known.own_keys:
            return
        id, room_key = known.own_keys[grant.id]
        device = self._device_of(grant.person)
        secret = device.cipher.unwrap_room_key(device.key, room_key)
        if secret:
            self._keys[known.id, grant.person] = MessageCipher(secret, id, room_key)

    def _has_current_key(
        self, known: KnownRoom, sender: PersonId, feed: FeedId
    ) -> bool:
        """
        Return whether a sender's latest room key can still be used to encrypt.

        The room's members and their devices must not have changed. The key must also be
        in the current feed, where new nodes can still fetch it.
        """
        key = self._keys.get((known.id, sender))
        return (
            key is not None
            and not known.may_lack_removal
            and key.audience == known.roster.audience
            and key.id.entry.feed == feed
            and not self._state.is_trimmed(key.id.entry)
        )
