"""
Convert messages to and from the rows of the ``entries`` table.

A body is split between two columns. ``text`` holds what a person wrote, and ``body``
holds the other fields as MessagePack. Most messages have no other fields and no
formatting, so reading them decodes nothing.

After a rollback, a row can have a later release's kind of message or of span. It is
read as if this release had received the message, and is kept for the next upgrade.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Any, NamedTuple
from zlib import crc32

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import AuthorKey, EntryId, PersonId
from gossipchat.chat.model.bodies import (
    Addition,
    Body,
    Invitation,
    Kick,
    LaterBody,
    Reaction,
    Say,
    Void,
    WithText,
)
from gossipchat.chat.model.conversation import (
    Conversation,
    DirectConversation,
    parse_conversation,
)
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.model.entries import try_decode
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import Spans, mentioned_people, mentions_here
from gossipchat.chat.protocol.core.decoding import formatting_of
from gossipchat.chat.protocol.core.deletions import empty_body
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.schema.threads import EVERYONE

DAMAGED_TEXT = "[This text is damaged on disk]"
"""The text of a damaged message. Unlike a flag, it reaches every client and quote."""

_CHECKED_COLUMNS = slice(9, -1)
"""The columns of ``select_messages`` that say who wrote what, when and where."""

_BODY_DECODER: msgpack.Decoder[Body] = msgpack.Decoder(Body)
_SPANS_DECODER: msgpack.Decoder[Spans] = msgpack.Decoder(Spans)


class Level(StrEnum):
    """The two parts of a conversation, as SQL conditions on ``entries``."""

    TOP = "thread IS NULL"
    """The conversation's timeline, including the first messages of threads."""
    REPLIES = "thread IS NOT NULL"

    @classmethod
    def of(cls, message: ChatMessage) -> Level:
        """Return the level that a message is on."""
        return cls.TOP if message.thread is None else cls.REPLIES


class ContentColumns(NamedTuple):
    """The columns of ``entries`` that are derived from a message's body."""

    text: str
    body: bytes | None
    spans: bytes | None
    mentions: str | None


def content_columns(message: ChatMessage) -> ContentColumns:
    """Encode a message's body and formatting."""
    body = message.body
    if not isinstance(body, WithText):
        named = body.person if isinstance(body, Addition | Invitation) else None
        return ContentColumns(
            text="", body=msgpack.encode(body), spans=None, mentions=named
        )
    is_text_only = isinstance(body, Say) and body == Say(text=body.text)
    formatting = message.formatting
    if is_text_only and formatting is None:
        return ContentColumns(text=body.text, body=None, spans=None, mentions=None)
    return ContentColumns(
        text=body.text,
        body=None if is_text_only else msgpack.encode(replace(body, text="")),
        spans=None if formatting is None else msgpack.encode(formatting),
        mentions=_mentions_column(message),
    )


def conversation_columns(
    conversation: Conversation,
) -> tuple[str, str, PersonId | None, PersonId | None]:
    """Return the name, the type and the two people for a row of ``conversations``."""
    kind = ConversationKind.of(conversation)
    if isinstance(conversation, DirectConversation):
        return conversation.id, kind, *conversation.people
    return conversation.id, kind, None, None


def select_messages(index: str | None = None) -> str:
    """
    Build the start of a query for the columns that ``message_from_row`` takes.

    Args:
        index: The index on ``entries`` to use. By default, SQLite chooses one.
    """
    entries = "entries" if index is None else f"entries INDEXED BY {index}"
    return f"""
        SELECT n, epoch, signed, arrived, late, gap, news_number, overtaken, outage,
            author, seq, order_key, wall, claimed, waited, erased, name, sender,
            text, body, spans, checksum
        FROM {entries} CROSS JOIN feeds ON feeds.id = feed
        CROSS JOIN conversations ON conversations.id = conversation
        LEFT JOIN checksums ON entry = n
    """


def message_from_row(row: Sequence[Any]) -> ChatMessage:
    """
    Convert a row of ``select_messages`` to a message, without checking its checksum.

    Raises:
        DecodeError: The name of the row's conversation is corrupt.
    """
    n, epoch, signed_epoch, arrived_ms, late, gap, news_number, overtaken = row[:8]
    outage, author, seq, order_key, wall_ms, claimed_ms, waited_ms, erased = row[8:16]
    conversation_id, sender, text, encoded_body, spans, _ = row[16:]
    try:
        body = body_from_columns(text, encoded_body, is_erased=bool(erased))
        formatting = None if spans is None else _decode_spans(spans, body)
    except DecodeError:
        return as_damaged(message_from_row((*row[:-3], None, None, None)))
    return ChatMessage(
        n=n,
        id=EntryId(author=author, epoch=to_unsigned(epoch), seq=seq),
        order_key=to_unsigned(order_key),
        wall_ms=wall_ms,
        claimed_ms=claimed_ms,
        waited_ms=waited_ms,
        arrived_ms=arrived_ms,
        conversation=conversation_from_id(conversation_id),
        sender=sender,
        body=body,
        formatting=formatting,
        news_number=news_number,
        is_overtaken=bool(overtaken),
        outage=outage,
        late=bool(late),
        gap=bool(gap),
        fork=signed_epoch != epoch,
        redacted=bool(erased),
    )


def checksum_of(message: ChatMessage, content: ContentColumns) -> int:
    """Return the ``row_checksum`` of the row that a message is about to get."""
    columns = (
        message.id.author,
        message.id.seq,
        to_signed(message.order_key),
        message.wall_ms,
        message.claimed_ms,
        message.waited_ms,
        int(message.redacted),
        message.conversation.id,
        message.sender,
        content.text,
        content.body,
        content.spans,
    )
    return crc32(msgpack.encode(columns))


def row_checksum(row: Sequence[Any]) -> int:
    """Compute the checksum that an intact row of ``select_messages`` ends with."""
    return crc32(msgpack.encode(row[_CHECKED_COLUMNS]))


def as_damaged(message: ChatMessage) -> ChatMessage:
    """Return a message with a notice in place of everything that its sender wrote."""
    body = empty_body(message.body)
    if isinstance(body, WithText):
        body = replace(body, text=DAMAGED_TEXT)
    elif isinstance(body, Kick):
        body = replace(body, reason=DAMAGED_TEXT)
    elif isinstance(body, Reaction):
        body = replace(body, emoji="\N{REPLACEMENT CHARACTER}")
    return replace(message, body=body, formatting=None, is_damaged=True)


def try_decode_message(encoded: bytes) -> ChatMessage | None:
    """Decode a message that was stored whole, or return None if it is corrupt."""
    if message := try_decode(encoded, ChatMessage):
        return message
    fields = try_decode(encoded, dict) or {}
    body_fields = fields.get("body")
    if not isinstance(body_fields, dict):
        return None
    text = str(body_fields.get("text", ""))
    try:
        body = body_from_columns(text, msgpack.encode(body_fields), is_erased=False)
    except DecodeError:
        return None
    readable = fields | {"body": body, "formatting": formatting_of(body)}
    return try_decode(msgpack.encode(readable), ChatMessage)


def body_from_columns(text: str, encoded: bytes | None, *, is_erased: bool) -> Body:
    """
    Rebuild a message body from its columns, or raise ``DecodeError`` if it is corrupt.
    """
    if encoded is None:
        return Say(text=text)
    try:
        body = _BODY_DECODER.decode(encoded)
    except (ValueError, RecursionError):
        body = _decode_later_body(encoded, has_text=bool(text), is_erased=is_erased)
    return replace(body, text=text) if isinstance(body, WithText) else body


@lru_cache(maxsize=1024)
def conversation_from_id(conversation_id: str) -> Conversation:
    """Parse a stored conversation ID, or raise ``DecodeError`` if it is corrupt."""
    try:
        conversation = parse_conversation(conversation_id)
    except UsageError:
        raise DecodeError("conversations.name", conversation_id, "a room") from None
    if isinstance(conversation, str):
        raise DecodeError("conversations.name", conversation_id, "a conversation ID")
    return conversation


def reply_marker(device: AuthorKey) -> str:
    """
    Return the token in the ``mentions`` column for a reply to a device's message.

    The token identifies a device rather than a person, because the person is unknown
    until the replied-to message arrives.
    """
    return f">{device[:8].hex()}"


def _mentions_column(message: ChatMessage) -> str | None:
    mentioned: list[str] = []
    if message.formatting is not None:
        mentioned += sorted(mentioned_people(message.formatting))
        if mentions_here(message.formatting):
            mentioned.append(EVERYONE)
    if message.reply_to is not None:
        mentioned.append(reply_marker(message.reply_to.id.author))
    return " ".join(mentioned) or None


def _decode_later_body(encoded: bytes, *, has_text: bool, is_erased: bool) -> Body:
    """Decode a later release's kind. This must agree with ``database.kind_in``."""
    later = try_decode(encoded, LaterBody)
    if later is None:
        raise DecodeError("entries.body", len(encoded), "a valid body")
    is_placeholder = is_erased and "target" not in msgpack.decode(encoded)
    return later.as_say() if has_text or is_placeholder else Void()


def _decode_spans(encoded: bytes, body: Body) -> Spans | None:
    try:
        return _SPANS_DECODER.decode(encoded)
    except (ValueError, RecursionError):
        if not try_decode(encoded, list):
            raise DecodeError("entries.spans", len(encoded), "valid spans") from None
    # A later release has stored a type of span that this one lacks.
    return formatting_of(body)
