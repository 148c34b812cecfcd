"""
Turn the payload of a log entry into a ``ChatMessage``.

These functions use no state, so storage can call them from its own thread.
"""

from typing import Protocol

from msgspec.structs import asdict, replace

from gossipchat.base.invisible import is_blank
from gossipchat.base.types import MAX_SEQ, AuthorKey, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import (
    Amendment,
    Body,
    Edit,
    MarkedUp,
    Redaction,
    Threaded,
    Trait,
    Void,
    Written,
    alert_of,
    text_of,
)
from gossipchat.chat.model.conversation import Conversation, DirectConversation
from gossipchat.chat.model.entries import (
    MAX_TEXT_BYTES,
    BroadcastPayload,
    EntryKind,
    LaterPayload,
    MessagePayload,
    try_decode,
)
from gossipchat.chat.model.markup import parse_markup
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import Spans
from gossipchat.chat.model.validation import clean_body, is_oversized
from gossipchat.chat.protocol.core.deletions import is_allowed_in
from gossipchat.chat.protocol.core.encryption import KeyId, key_id_in
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry

_AUTHOR_KEY_BYTES = 32


class Senders(Protocol):
    """The thread-safe methods of ``DeviceDirectory`` that say who uses a device."""

    def sender_of(
        self, device: AuthorKey, account: AccountId, person: PersonId | None
    ) -> PersonId | None:
        """Return the person on whose behalf a device wrote an entry."""

    def is_someone_elses(self, device: AuthorKey, person: PersonId) -> bool:
        """Return whether a device is known not to be one of a person's devices."""


def decode_broadcasts(entry: Entry) -> tuple[tuple[str, bytes], ...]:
    """Return the topics and payloads in an entry, or nothing if it is malformed."""
    content = try_decode(entry.body, BroadcastPayload)
    # An entry with a lock could be erased before a subscriber has read it.
    if content is None or entry.lock is not None:
        return ()
    return content.messages


def decode_payload(packed: bytes) -> MessagePayload | None:
    """
    Decode a message's payload, or return None if it is malformed.

    A kind that this release does not know becomes a ``Say`` if it has a text, and
    otherwise gives None.
    """
    payload = try_decode(packed, MessagePayload) or _decode_later_kind(packed)
    if payload is None:
        return None
    body = payload.body
    if len(packed) > MAX_TEXT_BYTES and len(text_of(body).encode()) > MAX_TEXT_BYTES:
        return None
    if isinstance(body, Written):
        return payload  # The other checks are for other kinds of body.
    if is_oversized(body):
        return None
    if isinstance(body, Amendment) and not _is_valid_reference(body.target):
        return None
    return payload


def build_message(
    id: EntryId,
    entry: Entry,
    payload: MessagePayload,
    *,
    conversation: Conversation,
    sender: PersonId,
    senders: Senders | None = None,
) -> ChatMessage:
    """
    Build a message from a remote entry, cleaning and parsing its text.

    Without ``senders``, the entry can edit or delete only messages that were signed
    by the same device.
    """
    body: Body = clean_body(payload.body)
    thread = body.thread if isinstance(body, Threaded) else None
    if thread is not None and not _can_precede(thread, entry):
        body = replace(body, thread=None)
    if isinstance(body, Written):
        if body.reply_to is not None and not _can_precede(body.reply_to, entry):
            # Show this as an ordinary message, because a reply cannot predate its
            # parent.
            body = replace(body, reply_to=None)
    elif not is_allowed_in(entry, body) or _is_forged(id, body, sender, senders):
        body = Void()
    return ChatMessage(
        id=id,
        order_key=entry.order_key,
        wall_ms=entry.wall_ms,
        conversation=conversation,
        sender=sender,
        body=body,
        formatting=formatting_of(body),
        token=payload.token,
        waited_ms=payload.waited_ms,
    )


def build_direct_message(
    id: EntryId, entry: Entry, plaintext: bytes, senders: Senders
) -> ChatMessage | None:
    """Build a direct message from its decrypted body, or return None if invalid."""
    payload = decode_payload(plaintext)
    if payload is None or payload.to is None or payload.body.kind.has(Trait.ROOM_ONLY):
        return None
    # The sender is derived from the signature, so a node can write only to the
    # conversations of the people who use that node.
    sender = senders.sender_of(id.author, payload.account, payload.person)
    if sender is None:
        return None
    direct = DirectConversation.between(sender, payload.to)
    return build_message(
        id, entry, payload, conversation=direct, sender=sender, senders=senders
    )


def key_id_of(batch: Batch, entry: Entry) -> KeyId | None:
    """Return the ID of an entry's key, or None if it is erased or no room message."""
    is_encrypted = entry.kind == EntryKind.ROOM_MESSAGE and not entry.is_erased
    return key_id_in(entry.body, batch.signed) if is_encrypted else None


def formatting_of(body: Body) -> Spans | None:
    """Parse the text of a body, or return None if it is plain or has no markup."""
    if isinstance(body, MarkedUp):
        return parse_markup(body.text, body.mentions, alert_of(body))
    return None


def _decode_later_kind(packed: bytes) -> MessagePayload | None:
    later = try_decode(packed, LaterPayload)
    if later is None or is_blank(later.body.text):
        return None
    return MessagePayload(**(asdict(later) | {"body": later.body.as_say()}))


def _is_forged(
    id: EntryId, body: Body, sender: PersonId, senders: Senders | None
) -> bool:
    """
    Return whether a body edits or deletes a message from someone else's device.

    Storage would not apply such a change, but IRC clients and scripts that follow new
    messages cannot tell, and would remove or replace the message.
    """
    if not isinstance(body, Edit | Redaction) or body.target.id.author == id.author:
        return False
    return senders is None or senders.is_someone_elses(body.target.id.author, sender)


def _can_precede(parent: Reference, reply: Entry) -> bool:
    """Return whether a reply's parent reference is valid and predates the reply."""
    is_earlier = parent.order_key is not None and parent.order_key < reply.order_key
    return is_earlier and _is_valid_reference(parent)


def _is_valid_reference(reference: Reference) -> bool:
    """Return whether an entry with this ID and timestamp could exist."""
    id = reference.id
    return (
        len(id.author) == _AUTHOR_KEY_BYTES
        and id.epoch >= 0
        and 1 <= id.seq <= MAX_SEQ
        and (reference.order_key is None or reference.order_key >= 0)
    )
