"""
Tell the other people in a conversation that someone is typing.

A hint is a datagram that goes straight to the nodes of the people who are online in
the conversation. It is never stored, retried or forwarded, and there is no message that
ends it: a client shows the indicator for a few seconds after each hint.

The same datagram tells a person's own devices where the person is giving input, so
that their notifications can wait. If it is lost, a notification comes early.

Every member can read and forge ordinary datagrams, and relays carry them. A hint is
therefore padded to a fixed size, signed, and sealed for its recipient.
"""

from math import inf

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.containers import BoundedDict
from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.bodies import Say
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.protocol.core.events import (
    Effect,
    LocalInput,
    LocalTyping,
    PersonTyping,
    RemoteInput,
    SendRequest,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.delivery.moderation import Moderation
from gossipchat.chat.protocol.presence.tracker import PresenceTable
from gossipchat.chat.protocol.private_rooms.room_access import RoomAccess
from gossipchat.chat.protocol.private_rooms.tracker import PrivateRooms
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.encryption_keys import Readers
from gossipchat.cluster.effects import Notify
from gossipchat.cluster.log.batch import SIGNATURE_BYTES, is_valid_signature
from gossipchat.cluster.wire.datagrams import SendDatagram, TypingDatagram

DOMAIN = b"gossipchat typing 1\0"

MAX_RECIPIENTS = 32
"""Maximum number of devices that are sent a typing hint. A conversation with more
devices has no typing indicator."""

MIN_HINT_INTERVAL = 1.0
"""Minimum seconds between two typing hints from one person. More frequent hints are
dropped."""

MAX_TRACKED = 256
"""Maximum number of people whose last hint is remembered."""

PLAINTEXT_BYTES = 256


class _Hint(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The plaintext of a typing hint. Exactly one of the last three fields is set."""

    person: PersonId
    order_key: int
    """An order key, by which the recipient recognizes a replayed hint."""
    is_input: bool = False
    """Whether it reports any input to the person's own devices, instead of typing."""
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
    ) -> None:
        self._state = state
        self._people = state.people
        self._presence = presence
        self._moderation = moderation
        self._rooms = rooms
        self._access = access
        self._cipher = rooms.cipher
        self._last_hint_at = BoundedDict[PersonId, float](MAX_TRACKED)
        self._last_input_at = BoundedDict[LocalInput, float](MAX_TRACKED)
        self._last_hint_key = BoundedDict[AuthorKey, int](MAX_TRACKED)

    def handle_local(self, typing: LocalTyping) -> list[Effect]:
        """Send a typing hint, unless the person may not write in the conversation."""
        person = typing.person
        conversation = typing.conversation
        if not self._is_due(person) or not self._may_send(person, conversation):
            return []
        effects: list[Effect] = [Notify(PersonTyping(person, conversation))]
        recipients = self._nodes_of(self._readers_of(conversation))
        recipients.pop(self._state.local_key, None)
        if len(recipients) > MAX_RECIPIENTS:
            return effects

        return effects + self._send(self._hint_for(person, conversation), recipients)

    def handle_input(self, event: LocalInput) -> list[Effect]:
        """Tell only the person's own devices that they have given input."""
        now = self._state.now
        if now - self._last_input_at.get(event, -inf) < MIN_HINT_INTERVAL:
            return []
        self._last_input_at.put(event, now)
        devices = self._people.devices.encryption_keys_of(event.person)
        recipients = self._nodes_of(devices)
        recipients.pop(self._state.local_key, None)
        if not recipients:
            return []
        hint = self._hint_for(event.person, event.conversation)
        return self._send(replace(hint, is_input=True), recipients)

    def handle_datagram(
        self, sender: AuthorKey, datagram: TypingDatagram
    ) -> list[Effect]:
        """
        Notify clients of a typing hint, if it is new and from the typist's device.
        """
        hint = self._decrypt(sender, datagram.box)
        if hint is None or hint.order_key <= self._last_hint_key.get(sender, 0):
            return []
        self._last_hint_key.put(sender, hint.order_key)
        is_known = hint.person in self._people
        nodes = map(self._people.devices.node_of, self._people.devices.of(hint.person))
        if not is_known or sender not in nodes:
            return []
        if not hint.is_input and not self._is_due(hint.person):
            return []
        conversation = self._conversation_of(hint)
        if conversation is None:
            return []
        if hint.is_input:
            return [Notify(RemoteInput(hint.person, conversation))]
        return [Notify(PersonTyping(hint.person, conversation))]

    def _send(self, hint: _Hint, recipients: dict[AuthorKey, bytes]) -> list[Effect]:
        plaintext = (msgpack.encode(hint) + b"\x80").ljust(PLAINTEXT_BYTES, b"\0")
        effects: list[Effect] = []
        for recipient, public_key in sorted(recipients.items()):
            context = self._context(self._state.local_key, recipient)
            signature = self._state.author.signing_key.sign(context + plaintext)
            box = self._cipher.seal(public_key, context, signature + plaintext)
            if box is not None:
                effects.append(SendDatagram(recipient, TypingDatagram(box=box)))
        return effects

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
                self._people.trust.require(conversation.other(person), person)
        except (RefusedError, UsageError):
            return False
        return True

    def _readers_of(self, conversation: Conversation) -> Readers:
        if isinstance(conversation, PrivateRoom):
            return self._access.known(conversation).roster.encryption_keys()
        if isinstance(conversation, PublicRoom):
            people = [
                each.person
                for each in self._presence.all()
                if each.reachable and self._is_member(conversation, each.person)
            ]
        else:
            people = list(conversation.people)
        return self._people.devices.encryption_keys_of(*people)

    def _nodes_of(self, devices: Readers) -> dict[AuthorKey, bytes]:
        """Replace each hosted device with its host."""
        nodes = {}
        for device, public_key in devices.items():
            node = self._people.devices.node_of(device)
            if node == device:
                nodes[node] = public_key
            elif host_key := self._people.devices.encryption_key_of(
                node, published=None
            ):
                nodes[node] = host_key
        return nodes

    def _hint_for(self, person: PersonId, conversation: Conversation) -> _Hint:
        hint = _Hint(person=person, order_key=self._state.clock.tick())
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
            # ``PersonStreams`` checks room membership for each reader.
            summary = self._rooms.summary_of(hint.private_room)
            return None if summary is None else PrivateRoom(summary.name)
        room = PublicRoom(RoomName(hint.public_room or ""))
        return room if self._is_member(room, hint.person) else None

    def _is_member(self, room: PublicRoom, person: PersonId) -> bool:
        try:
            return self._state.rules.is_member(room, person)
        except RefusedError:
            return False  # The disk is failing, which the status reports.

    def _decrypt(self, sender: AuthorKey, box: bytes) -> _Hint | None:
        context = self._context(sender, self._state.local_key)
        signed = self._cipher.unseal(context, box)
        if signed is None:
            return None
        padded = signed[SIGNATURE_BYTES:]
        if not is_valid_signature(sender, signed[:SIGNATURE_BYTES], context + padded):
            return None
        return try_decode(padded.rstrip(b"\0")[:-1], _Hint)

    def _context(self, sender: AuthorKey, recipient: AuthorKey) -> bytes:
        roster = self._people.roster
        team = roster.team.id if roster else bytes(32)
        return DOMAIN + sender + recipient + team
