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

from msgspec import msgpack
from msgspec.structs import replace

from gossipchat.base.errors import DecodeError, UsageError
from gossipchat.base.types import AuthorKey, EntryId
from gossipchat.chat.core.decoding import formatting_of
from gossipchat.chat.model.bodies import (
    Addition,
    Body,
    Invitation,
    LaterBody,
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
from gossipchat.storage.engine.database import EVERYONE, to_unsigned
from gossipchat.team.person import PersonId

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
        SELECT n, author, epoch, signed, seq, order_key, wall, arrived, late, gap,
            erased, name, sender, text, body, spans, claimed, news_number,
            overtaken, outage, waited
        FROM {entries} CROSS JOIN feeds ON feeds.id = feed
        CROSS JOIN conversations ON conversations.id = conversation
    """


def message_from_row(row: Sequence[Any]) -> ChatMessage:
    """
    Convert a row of ``select_messages`` to a message.

    Raises:
        DecodeError: The row is corrupt.
    """
    n, author, epoch, signed_epoch, seq, order_key, wall_ms, arrived_ms = row[:8]
    late, gap, erased, conversation_id, sender, text, encoded_body, spans = row[8:16]
    claimed_ms, news_number, overtaken, outage, waited_ms = row[16:]
    body = body_from_columns(text, encoded_body, is_erased=bool(erased))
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
        formatting=None if spans is None else _decode_spans(spans, body),
        news_number=news_number,
        is_overtaken=bool(overtaken),
        outage=outage,
        late=bool(late),
        gap=bool(gap),
        fork=signed_epoch != epoch,
        redacted=bool(erased),
    )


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
