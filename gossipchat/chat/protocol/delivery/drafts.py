"""
Validate and encode the requests of local people, before they wait to be signed.

A public or direct message is encoded immediately. A request for a private room is left
unfinished, because it depends on the members that the room has at the time of signing.
"""

from collections.abc import Hashable, Iterable, Iterator

from msgspec import Struct, msgpack
from msgspec.structs import replace

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import AuthorKey, PersonId
from gossipchat.chat.model.bodies import MarkedUp, Redaction, Trait, alert_of
from gossipchat.chat.model.conversation import (
    DirectConversation,
    PrivateRoom,
    PublicRoom,
)
from gossipchat.chat.model.entries import (
    MAX_TEXT_BYTES,
    BroadcastPayload,
    EntryDraft,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.model.markup import find_mentions
from gossipchat.chat.model.spans import Spans
from gossipchat.chat.model.validation import validate_body, validate_token
from gossipchat.chat.protocol.core.decoding import formatting_of
from gossipchat.chat.protocol.core.deletions import check_target
from gossipchat.chat.protocol.core.events import (
    BroadcastRequest,
    JoinRoomRequest,
    RevokeRequest,
    RoomRequest,
    SendRequest,
    WriteRequest,
)
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.protocol.private_rooms.room_actions import Step, changes_members
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.person import OWNER, Person, PersonKind


class _Pending(Struct, frozen=True, kw_only=True):
    """The fields that all items in the signing queue share."""

    request_id: Hashable = None
    """The request that completes once this item is on disk, or None."""
    size: int = 0
    """The size in bytes of the encoded body, if it is known yet."""
    formatting: Spans | None = None
    """The parsed text of a message. Parsing it on arrival keeps signing fast."""
    device: AuthorKey | None = None
    """The local device that signs the item. None stands for the node's own."""


class ReadyEntry(_Pending, frozen=True, kw_only=True):
    """An entry that can be signed as it is."""

    draft: EntryDraft
    content: SendRequest | None = None
    """The message in the entry, which is also delivered locally."""
    broadcast_count: int = 0


class PackedEntries(_Pending, frozen=True, kw_only=True):
    """Entries that must go into the same batch, such as a request's broadcasts."""

    entries: list[ReadyEntry]


class UnencryptedMessage(_Pending, frozen=True, kw_only=True):
    """A message that has yet to be encrypted for a private room."""

    room: PrivateRoom
    request: SendRequest
    plaintext: bytes


class UnplannedChange(_Pending, frozen=True, kw_only=True):
    """
    A requested change to a private room's members, not yet turned into log entries.
    """

    request: RoomRequest | SendRequest


class KeylessJoin(_Pending, frozen=True, kw_only=True):
    """A queued request to join a private room. The joiner's key is not created yet."""

    request: JoinRoomRequest


Signable = ReadyEntry | PackedEntries | UnencryptedMessage | KeylessJoin
"""An item that can be added to a batch."""

Pending = Signable | UnplannedChange
"""An item in the signing queue."""


class Drafter:
    """Turn requests into items for the signing queue. This changes no state."""

    def __init__(self, state: ChatState) -> None:
        self._people = state.people
        self._max_text_bytes = state.config.max_text_bytes
        self._devices = state.devices

    def prepare(self, request: WriteRequest) -> Pending:
        """
        Validate a request, and encode as much of it as possible.

        Raises:
            UsageError: The request is invalid.
            RefusedError: The sender is not local, or the recipient is unavailable.
        """
        if isinstance(request, SendRequest):
            valid = self._validate(request)
            pending = self._prepare_message(valid)
            device = self._devices.writer_for(request.sender).key
            return replace(pending, formatting=formatting_of(valid.body), device=device)
        if isinstance(request, BroadcastRequest):
            return self._pack_broadcasts(request)
        if isinstance(request, RevokeRequest):
            body = msgpack.encode(Revocation(ids=request.ids))
            entry = ready_entry(EntryDraft(EntryKind.REVOCATION, body))
            return replace(entry, request_id=request.request_id)
        return UnplannedChange(
            request_id=request.request_id,
            device=self._devices.writer_for(request.sender).key,
            request=request,
        )

    def prepare_step(self, step: Step) -> Pending:
        """
        Turn one step of a change to a private room into an item for the signing queue.

        The item has no request ID, so writing it does not complete a client's request.
        """
        if isinstance(step, EntryDraft):
            return ready_entry(step)
        if isinstance(step, JoinRoomRequest):
            return KeylessJoin(request=step)
        room = step.conversation
        if not isinstance(room, PrivateRoom):
            raise TypeError(f"{room.id} is not a private room")
        return self._prepare_room_message(replace(step, request_id=None), room)

    def _validate(self, request: SendRequest) -> SendRequest:
        """Return the request with its text normalized and its mentions filled in."""
        validate_token(request.token)
        check_target(request.body)
        body = validate_body(request.body, self._max_text_bytes)
        if isinstance(body, MarkedUp):
            mentions = find_mentions(body.text, self._people.nicks.ids, alert_of(body))
            body = replace(body, mentions=mentions)
        return replace(request, body=body)

    def _prepare_message(self, request: SendRequest) -> Pending:
        conversation = request.conversation
        if isinstance(conversation, PublicRoom):
            return self._prepare_public_message(request, conversation)
        if isinstance(conversation, DirectConversation):
            return self._prepare_direct_message(request, conversation)
        if changes_members(request):
            return UnplannedChange(request_id=request.request_id, request=request)
        return self._prepare_room_message(request, conversation)

    def _prepare_public_message(
        self, request: SendRequest, room: PublicRoom
    ) -> ReadyEntry:
        # Other nodes normalize the name, so the message would be in a different room.
        if room_name(room.name) != room.name:
            raise UsageError(f"{room.name!r} is not the canonical name of a room")
        payload = self._encode_payload(request, room=room.name)
        return ready_entry(EntryDraft(EntryKind.MESSAGE, payload), content=request)

    def _prepare_direct_message(
        self, request: SendRequest, conversation: DirectConversation
    ) -> ReadyEntry:
        if request.body.kind.has(Trait.ROOM_ONLY):
            raise UsageError(f"cannot use '{request.body.kind}' in a direct message")
        if request.sender not in conversation.people:
            raise RefusedError("cannot write to a conversation between other people")
        recipient = self._people.get(conversation.other(request.sender))
        # A deletion discloses nothing, and must remain possible in any conversation.
        if not isinstance(request.body, Redaction):
            self._require_available(recipient)
            self._people.trust.require(recipient.id, request.sender)
        body = self._devices.writer_for(request.sender).cipher.encrypt(
            self._encode_payload(request, to=recipient.id),
            readers=self._people.devices.encryption_keys_of(
                request.sender, recipient.id
            ),
        )
        return ready_entry(EntryDraft(EntryKind.DIRECT_MESSAGE, body), content=request)

    def _require_available(self, recipient: Person) -> None:
        if recipient.is_removed:
            if recipient.kind is PersonKind.OWNER:
                raise RefusedError(f"{recipient.nick} is no longer in the team")
            raise RefusedError(f"the account of {recipient.nick} has been removed")
        if not self._people.devices.encryption_keys_of(recipient.id):
            raise RefusedError(
                f"no key is known for {recipient.nick} yet; try again later"
            )

    def _prepare_room_message(
        self, request: SendRequest, room: PrivateRoom
    ) -> UnencryptedMessage:
        plaintext = self._encode_payload(request)
        return UnencryptedMessage(
            request_id=request.request_id,
            size=len(plaintext),
            room=room,
            request=request,
            plaintext=plaintext,
        )

    def _encode_payload(
        self, request: SendRequest, room: str = "", to: PersonId | None = None
    ) -> bytes:
        account = self._people.local.require_account(request.sender)
        is_hosted = self._people.devices.hosted_device(request.sender) is not None
        payload = MessagePayload(
            account=OWNER if is_hosted else account,
            person=request.sender if is_hosted else self._people.local.linked_to,
            body=request.body,
            room=room,
            to=to,
            token=request.token,
            waited_ms=request.waited_ms,
        )
        return msgpack.encode(payload)

    def _pack_broadcasts(self, request: BroadcastRequest) -> PackedEntries:
        for topic, payload in request.messages:
            size = len(topic.encode()) + len(payload)
            check_broadcast_size(size, self._max_text_bytes)

        entries = []
        for body, count in pack_broadcasts(request.messages):
            entry = ready_entry(EntryDraft(EntryKind.BROADCAST, body))
            entries.append(replace(entry, broadcast_count=count))
        entries[-1] = replace(entries[-1], request_id=request.request_id)
        return PackedEntries(
            request_id=request.request_id,
            size=sum(entry.size for entry in entries),
            entries=entries,
        )


def pack_broadcasts(
    messages: Iterable[tuple[str, bytes]],
) -> Iterator[tuple[bytes, int]]:
    """
    Fill entries up to the size that a single broadcast can have.

    Yields:
        The body of each entry, and the number of broadcasts in it.
    """
    groups: list[list[tuple[str, bytes]]] = [[]]
    room = MAX_TEXT_BYTES
    for topic, payload in messages:
        size = len(topic.encode()) + len(payload)
        if size > room:
            groups.append([])
            room = MAX_TEXT_BYTES
        groups[-1].append((topic, payload))
        room -= size
    for group in groups:
        yield msgpack.encode(BroadcastPayload(messages=tuple(group))), len(group)


def check_broadcast_size(size: int, limit: int) -> None:
    """Raise ``UsageError`` if a broadcast's topic and payload have too many bytes."""
    if size > limit:
        raise UsageError(
            f"topic and payload are too long: {size} bytes (at most {limit})"
        )


def ready_entry(draft: EntryDraft, content: SendRequest | None = None) -> ReadyEntry:
    """Build a queue item for a finished entry and the request that it came from."""
    return ReadyEntry(
        request_id=None if content is None else content.request_id,
        size=len(draft.body),
        draft=draft,
        content=content,
    )
