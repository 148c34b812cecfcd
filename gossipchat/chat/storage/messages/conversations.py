"""Summarize conversations: their topics, their members and their latest messages."""

from __future__ import annotations

import json
from collections.abc import Sequence

from msgspec import Struct

from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import HISTORY_KINDS
from gossipchat.chat.model.conversation import Conversation, DirectConversation, Room
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.rules import Rule
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.reader import MAX_INTEGER, NEWEST_FIRST, Reader
from gossipchat.chat.storage.messages.rows import conversation_from_id
from gossipchat.chat.storage.messages.scopes import (
    Scope,
    conversations_in,
    scope_filter,
)
from gossipchat.chat.storage.schema.messages import IS_TOPIC, kind_in

MAX_CONVERSATIONS = 10_000
"""Maximum number of conversations that are listed. That is more than two new rooms a
day for ten years, but a malicious member can create hundreds of thousands per day."""

MAX_LISTED_TOPIC_CHARACTERS = 500
"""Length at which topics are truncated in the list of rooms, which has all of them."""

_TOPIC_NUMBER = f"""coalesce(
    (
        SELECT n FROM actions CROSS JOIN feeds USING (author, epoch)
        CROSS JOIN entries ON feed = feeds.id AND entries.seq = actions.seq
        WHERE is_current AND rule = '{Rule.TOPIC}' AND subject = ''
            AND room = conversations.name
    ),
    (
        SELECT n FROM entries INDEXED BY topics CROSS JOIN feeds ON feeds.id = feed
        WHERE conversation = conversations.id AND {IS_TOPIC} {NEWEST_FIRST} LIMIT 1
    )
)"""
"""An SQL expression on ``conversations`` for the arrival number of the current topic.
It chooses as ``amendments`` does for pins, without reading earlier topics."""


class ConversationSummary(Struct, frozen=True, kw_only=True):
    """What is stored about one conversation, for a list of conversations."""

    conversation: Conversation
    topic: str = ""
    newest: int = 0
    """The arrival number of the last message with text, or 0 if there is none."""
    last_ms: int | None = None
    """The wall time of the last such message in display order."""


def summarize_conversations(reader: Reader, scope: Scope) -> list[ConversationSummary]:
    """
    Summarize the conversations that have messages.

    If there are more than ``MAX_CONVERSATIONS``, the public rooms that have been
    quiet the longest are left out first.
    """
    condition, parameters = conversations_in(scope)
    in_conversation = """
        CROSS JOIN feeds ON feeds.id = feed WHERE conversation = conversations.id
    """
    has_text = kind_in(HISTORY_KINDS)
    rows = reader.database.execute(
        f"""
        SELECT name, {_TOPIC_NUMBER},
            (SELECT n FROM entries {in_conversation}
             AND {has_text} ORDER BY n DESC LIMIT 1),
            (SELECT wall FROM entries INDEXED BY entries_by_order {in_conversation}
             AND {has_text} {NEWEST_FIRST} LIMIT 1)
        FROM conversations WHERE id IN (
            SELECT id FROM conversations WHERE {condition}
            ORDER BY type = '{ConversationKind.PUBLIC}',
                (SELECT max(n) FROM entries WHERE conversation = conversations.id)
                DESC
            LIMIT {MAX_CONVERSATIONS}
        ) ORDER BY id
        """,
        parameters,
    ).fetchall()
    numbers = [topic_n for _, topic_n, _, _ in rows if topic_n]
    is_listed = "n IN (SELECT value FROM json_each(:numbers))"
    topics = {
        topic.n: topic.text[:MAX_LISTED_TOPIC_CHARACTERS]
        for topic in reader.select(is_listed, len(numbers), numbers=json.dumps(numbers))
    }
    summaries = [
        ConversationSummary(
            conversation=conversation_from_id(name),
            topic=topics.get(topic_n, ""),
            newest=newest or 0,
            last_ms=last_ms,
        )
        for name, topic_n, newest, last_ms in rows
    ]
    for summary in summaries:
        if isinstance(summary.conversation, DirectConversation):
            reader.people_in_results.update(summary.conversation.people)
    return summaries


def read_topic(reader: Reader, room: Room) -> ChatMessage | None:
    """Return the message that has set a room's current topic, if there is one."""
    where = f"n = (SELECT {_TOPIC_NUMBER} FROM conversations WHERE name = :room)"
    found = list(reader.select(where, 1, room=room.id))
    return found[0] if found else None


def count_room_members(
    reader: Reader, people: Sequence[PersonId]
) -> dict[RoomName, int]:
    """Count how many of some people have joined each public room or been added."""
    rows = reader.database.execute(
        f"""
        SELECT room, count(*) FROM actions
        WHERE is_current AND rule = '{Rule.MEMBER}' AND is_set
            AND subject IN (SELECT value FROM json_each(?))
        GROUP BY room LIMIT {MAX_CONVERSATIONS}
        """,
        (json.dumps(people),),
    )
    return dict(rows)


def last_arrival(
    reader: Reader, conversation: Conversation, max_n: int = MAX_INTEGER
) -> int:
    """Return the highest arrival number of a text message up to ``max_n``, or 0."""
    in_conversation, parameters = scope_filter(conversation)
    row = reader.database.execute(
        f"""
        SELECT n FROM entries
        WHERE {in_conversation} AND n <= :n AND {kind_in(HISTORY_KINDS)}
        ORDER BY n DESC LIMIT 1
        """,
        {**parameters, "n": max_n},
    ).fetchone()
    return int(row[0]) if row else 0
