"""
Decrypt the messages of private rooms, and decide whether each of them is valid.

These functions change nothing, so storage can call them from its own thread.
"""

from msgspec.structs import replace

from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.protocol.core.decoding import (
    Senders,
    build_message,
    decode_payload,
)
from gossipchat.chat.protocol.core.encryption import MessageCipher
from gossipchat.chat.protocol.core.events import KeyOwner
from gossipchat.cluster.log.batch import Batch


def decrypt_entry(
    senders: Senders,
    owner: KeyOwner,
    cipher: MessageCipher,
    batch: Batch,
    seq: int,
    is_valid: bool | None,
) -> ChatMessage | None:
    """
    Decrypt a room message, or return None if the message or its sender is invalid.

    Args:
        senders: Identifies the sender.
        owner: The member whom the key belongs to.
        cipher: The message's key.
        batch: The batch that contains the message.
        seq: The message's sequence number.
        is_valid: Whether the message is from before the end of the membership. If that
            is not known yet (None), the result is None unless the message is void for
            another reason.
    """
    if cipher.id.entry.seq >= seq:
        return None  # A key must be published before it is used.
    entry = batch.entries()[seq - batch.first]
    payload = decode_payload(cipher.decrypt(entry.body))
    if payload is None:
        return None
    sender = senders.sender_of(batch.feed.author, payload.account, payload.person)
    if sender is None:
        return None
    is_void = is_valid is False or sender != owner.standing.person
    if not is_void and is_valid is None:
        return None
    message = build_message(
        batch.feed.entry(seq),
        entry,
        payload,
        conversation=owner.room,
        sender=sender,
        senders=senders,
    )
    if is_void:
        return message.as_void()
    return message if owner.standing.is_admin else message.without_authority()


def decrypt_stored(
    senders: Senders,
    now_ms: int,
    owner: KeyOwner,
    cipher: MessageCipher,
    batch: Batch,
    seq: int,
    is_valid: bool | None,
) -> ChatMessage | None:
    """Call ``decrypt_entry``, then set the displayed time and the ``fork`` flag."""
    message = decrypt_entry(senders, owner, cipher, batch, seq, is_valid)
    if message is None:
        return None
    message = replace(message, fork=batch.feed != batch.signed)
    return message.with_displayed_time(now_ms)
