"""
Tell the other people in a conversation that someone is typing.

A hint is a datagram that goes straight to the devices of the people who are online in
the conversation. It is never stored, retried or forwarded, and there is no message that
ends it: a client shows the indicator for a few seconds after each hint.

Every member can read and forge ordinary datagrams, and relays carry them. A hint is
therefore encrypted with a key that only its sender and its recipient can derive, and is
padded to a fixed size.
"""

from collections.abc import Callable, Collection
from functools import lru_cache
from math import inf

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec import Struct, msgpack
from msgspec.structs import replace
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519
from nacl.exceptions import CryptoError

from gossipchat.chat.bodies import Say
from gossipchat.chat.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.encryption import KEY_BYTES, NONCE_BYTES
from gossipchat.chat.entries import try_decode
from gossipchat.chat.events import Effect, LocalTyping, PersonTyping, SendRequest
from gossipchat.chat.moderation import Moderation
from gossipchat.chat.presence import PresenceTable
from gossipchat.chat.private_rooms import PrivateRooms
from gossipchat.chat.room_access import RoomAccess
from gossipchat.chat.state import ChatState
from gossipchat.effects import Notify
from gossipchat.errors import UsageError
from gossipchat.identity.person import PersonId
from gossipchat.types import AuthorKey, BoundedDict
from gossipchat.wire.datagrams import SendDatagram, TypingDatagram

KEY_DOMAIN = b"gossipchat typing 1\0"

MAX_RECIPIENTS = 32
"""Maximum number of devices that are sent a typing hint. A conversation with more
devices has no typing indicator."""

MIN_HINT_INTERVAL = 1.0
"""Minimum seconds between two typing hints from one person. More frequent hints are
dropped."""

MAX_AGE_MS = 30_000
"""Maximum difference between a hint's time and ours. This limits replay attacks, while
allowing for clocks that disagree."""

MAX_TRACKED = 256
"""Maximum number of people whose last hint is remembered, and of cached keys."""

PLAINTEXT_BYTES = 256


class _Hint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The plaintext of a typing hint. Exactly one of the last three fields is set."""

    person: PersonId
    sent_ms: int
    public_room: str | None = None
    private_room: bytes | None = None
    """The room's ID, because each node chooses its own name for a private room."""
    recipient: PersonId | None = None


class TypingHints:
    """
    Send typing hints for local people, and notify clients of anyone who is typing.
    """

    def __init__(
        self,
        state: ChatState,
        *,
        presence: PresenceTable,
        moderation: Moderation,
        rooms: PrivateRooms,
        access: RoomAccess,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._state = state
        self._people = state.people
        self._presence = presence
        self._moderation = moderation
        self._rooms = rooms
        self._access = access
        self._random_bytes = random_bytes
        self._last_hint_at = BoundedDict[PersonId, float](MAX_TRACKED)
        self._cipher = lru_cache(maxsize=MAX_TRACKED)(self._derive_cipher)

    def handle_local(self, typing: LocalTyping) -> list[Effect]:
        """Send a typing hint, unless the person may not write in the conversation."""
        person = typing.person
        conversation = typing.conversation
        if not self._is_due(person) or not self._may_send(person, conversation):
            return []
        effects: list[Effect] = [Notify(PersonTyping(person, conversation))]
        recipients = set(self._devices_in(conversation)) - {self._state.local_key}
        if len(recipients) > MAX_RECIPIENTS:
            return effects

        encoded = msgpack.encode(self._hint_for(person, conversation))
        plaintext = (encoded + b"\x80").ljust(PLAINTEXT_BYTES, b"\0")
        for recipient in sorted(recipients):
            cipher = self._cipher(self._state.local_key, recipient)
            if cipher is not None:
                nonce = self._random_bytes(NONCE_BYTES)
                box = nonce + cipher.encrypt(nonce, plaintext, None)
                effects.append(SendDatagram(recipient, TypingDatagram(box=box)))
        return effects

    def handle_datagram(
        self, sender: AuthorKey, datagram: TypingDatagram
    ) -> list[Effect]:
        """
        Notify clients of a typing hint, if it is recent and from the typist's device.
        """
        hint = self._decrypt(sender, datagram.box)
        if hint is None or abs(hint.sent_ms - self._state.reference_ms) > MAX_AGE_MS:
            return []
        is_known = hint.person in self._people
        if not is_known or sender not in self._people.devices_of(hint.person):
            return []
        if not self._is_due(hint.person):
            return []
        conversation = self._conversation_of(hint)
        if conversation is None:
            return []
        return [Notify(PersonTyping(hint.person, conversation))]

    def _is_due(self, person: PersonId) -> bool:
        """
        Return whether the rate limit allows a typing hint from a person now.

        An allowed hint counts toward the limit.
        """
        now = self._state.now
        if now - self._last_hint_at.get(person, -inf) < MIN_HINT_INTERVAL:
            return False
        self._last_hint_at.put(person, now)
        return True

    def _may_send(self, person: PersonId, conversation: Conversation) -> bool:
        request = SendRequest(
            request_id=None,
            sender=person,
            conversation=conversation,
            body=Say(text="."),
        )
        try:
            self._moderation.authorize(request)
            if isinstance(conversation, DirectConversation):
                self._people.require_trusted(conversation.other(person))
        except UsageError:
            return False
        return True

    def _devices_in(self, conversation: Conversation) -> Collection[AuthorKey]:
        if isinstance(conversation, PrivateRoom):
            return self._access.member_nodes(conversation)
        if isinstance(conversation, PublicRoom):
            present = self._presence.in_room(conversation.name)
            people = [presence.person for presence in present if presence.reachable]
        else:
            people = list(conversation.people)
        return [device for id in people for device in self._people.devices_of(id)]

    def _hint_for(self, person: PersonId, conversation: Conversation) -> _Hint:
        hint = _Hint(person=person, sent_ms=self._state.reference_ms)
        match conversation:
            case PublicRoom():
                return replace(hint, public_room=conversation.name)
            case PrivateRoom():
                return replace(hint, private_room=self._access.known(conversation).id)
            case DirectConversation():
                return replace(hint, recipient=conversation.other(person))

    def _conversation_of(self, hint: _Hint) -> Conversation | None:
        """
        Return the conversation that a typing hint is about.

        Returns None for an unknown private room, or a public room that the typist is
        not in.
        """
        if hint.recipient is not None:
            return DirectConversation.between(hint.person, hint.recipient)
        if hint.private_room is not None:
            for name, known in self._rooms.by_name.items():
                if known.id == hint.private_room:
                    # Room membership is not checked here. ``PersonView`` checks it for
                    # each reader.
                    return PrivateRoom(name)
            return None
        presence = self._presence.get(hint.person)
        for name in presence.rooms if presence else ():
            if name == hint.public_room:
                return PublicRoom(name)
        return None

    def _decrypt(self, sender: AuthorKey, box: bytes) -> _Hint | None:
        cipher = self._cipher(sender, self._state.local_key)
        if cipher is None:
            return None
        try:
            padded = cipher.decrypt(box[:NONCE_BYTES], box[NONCE_BYTES:], None)
        except (InvalidTag, ValueError):
            return None
        return try_decode(padded.rstrip(b"\0")[:-1], _Hint)

    def _derive_cipher(
        self, sender: AuthorKey, recipient: AuthorKey
    ) -> ChaCha20Poly1305 | None:
        """
        Derive the cipher for typing hints from one device to another.

        Returns None if the other device's public key is invalid.
        """
        other = recipient if sender == self._state.local_key else sender
        try:
            converted = crypto_sign_ed25519_pk_to_curve25519(other)
            public_key = X25519PublicKey.from_public_bytes(converted)
            shared = self._state.author.exchange_key().exchange(public_key)
        except (CryptoError, ValueError):
            return None
        roster = self._people.roster
        team = roster.team.id if roster else b""
        purpose = KEY_DOMAIN + sender + recipient + team
        return ChaCha20Poly1305(HKDF(SHA256(), KEY_BYTES, None, purpose).derive(shared))
