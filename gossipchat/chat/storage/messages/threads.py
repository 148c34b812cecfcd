"""
Find threads, and the ones that a person follows.

A thread is identified by the reference to its first message that every reply carries.
Nothing here needs that message, which may be late, expired, unreadable or void.
Triggers keep the ``followers`` table current, in whichever order the messages arrive. A
person's own choice, in ``follows``, overrides that table.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from hashlib import sha256

from gossipchat.base.types import MAX_SEQ, EntryId, PersonId, Reference
from gossipchat.chat.model.bodies import MessageKind, Void, Written
from gossipchat.chat.model.conversation import Conversation, is_direct, is_group
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.storage.engine.columns import (
    pack_reference,
    to_signed,
    to_unsigned,
)
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.messages.amendments import read_message, summarize_thread
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.rows import conversation_from_id
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    Readable,
    Thread,
    conversations_in,
)
from gossipchat.chat.storage.schema.rules import IS_MEMBER
from gossipchat.chat.storage.schema.threads import EVERYONE

MAX_EXAMINED_THREADS = 1000
"""Number of the most recently active threads that are checked for a first message."""

_IS_FOLLOWER = f"""person IN (:person, '{EVERYONE}') AND (
    person = :person OR (
        SELECT {IS_MEMBER} FROM conversations
        WHERE conversations.id = followers.conversation
    )
)"""

HAS_CHOSEN = "FROM follows WHERE person = :person AND follows.thread = threads.key"
"""The SQL clauses that select the choice of ``:person`` about a row of ``threads``."""

IS_FOLLOWED = f"""coalesce(
    (
        SELECT is_followed OR EXISTS (
            SELECT 1 FROM entries AS later
            WHERE later.thread = threads.id
                AND later.conversation = threads.conversation
                AND later.order_key > follows.order_key
                AND (later.sender = :person OR instr(later.mentions, :person))
        ) {HAS_CHOSEN}
    ),
    EXISTS (
        SELECT 1 FROM followers WHERE followers.thread = threads.id AND {_IS_FOLLOWER}
    )
)"""
"""An SQL condition on ``threads`` for those that ``:person`` follows. Someone who has
unfollowed a thread follows it again once they write or are mentioned in it."""

_RECENT = f"SELECT id FROM threads ORDER BY newest DESC LIMIT {MAX_EXAMINED_THREADS}"

_MAY_BE_FOLLOWED = f"""
    SELECT thread FROM followers WHERE {_IS_FOLLOWER}
    UNION SELECT id FROM follows CROSS JOIN threads ON key = thread
    WHERE person = :person
"""

_SELECT_THREADS = """
    SELECT threads.id, name, author, epoch, seq, order_key FROM threads
    CROSS JOIN conversations ON conversations.id = conversation
"""


def register_thread(
    database: sqlite3.Connection, message: ChatMessage, conversation_row: int, n: int
) -> int | None:
    """Find or create the row for the thread of a new entry, if it is in one."""
    if message.thread is None:
        return None
    (author, epoch, seq), order_key = message.thread
    row: int = fetch_value(
        database,
        """
        INSERT INTO threads VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?)
        ON CONFLICT DO UPDATE
        SET newest = max(newest, excluded.newest),
            changed = max(changed, excluded.changed)
        RETURNING id
        """,
        conversation_row,
        to_signed(order_key or 0),
        author,
        to_signed(epoch),
        seq,
        n if isinstance(message.body, Written) else 0,
        n,
        thread_key(message.thread),
        pack_reference(message.thread),
    )
    if is_group(message.conversation):
        # As in a direct conversation, which a trigger can recognize.
        database.execute(
            "INSERT OR IGNORE INTO followers VALUES (?, ?, ?)",
            (EVERYONE, conversation_row, row),
        )
    return row


def thread_key(first: Reference) -> int:
    """Return the positive number that stands for a thread on every node."""
    # The epoch is left out, because a fork changes it.
    (author, _, seq), order_key = first
    digest = sha256(author + seq.to_bytes(8) + (order_key or 0).to_bytes(8)).digest()
    return int.from_bytes(digest[:8]) >> 1 | 1


def is_followed(reader: Reader, thread: Thread, person: PersonId) -> bool:
    """Return whether a person follows a thread, or will once it has a reply."""
    parameters = {"person": person, "key": thread_key(thread.first), "id": thread.row}
    if thread.row is None:
        query = f"""
            SELECT (SELECT is_followed {HAS_CHOSEN}) FROM (SELECT :key AS key) threads
        """
    else:
        query = f"SELECT max({IS_FOLLOWED}) FROM threads WHERE id = :id"
    (answer,) = reader.database.execute(query, parameters).fetchone()
    if answer is not None:
        return bool(answer)
    query = "SELECT sender = ?1 OR instr(mentions, ?1) FROM entries WHERE n = ?2"
    is_named = fetch_value(reader.database, query, person, thread.first_n)
    return is_direct(thread.conversation) or bool(is_named)


def find_thread(
    reader: Reader, id: EntryId, scope: ConversationScope | Readable
) -> Thread | None:
    """
    Return the thread that a message starts or is in, or None if there is none.

    Raises:
        UsageError: The ID refers to several messages because the feed has forked.
    """
    message = read_message(reader, id, scope)
    if message is not None and not isinstance(message.body, Void):
        is_written = isinstance(message.body, Written)
        return thread_of(reader, message, scope) if is_written else None
    if id.seq > MAX_SEQ:
        return None
    in_scope, parameters = conversations_in(scope)
    where = f"author = :author AND seq = :seq AND epoch = :epoch AND {in_scope}"
    parameters.update(author=id.author, epoch=to_signed(id.epoch), seq=id.seq)
    for thread in select_threads(reader, scope, where, parameters):
        if summarize_thread(reader, thread.row, thread.scope).count:
            return thread
    return None


def thread_of(
    reader: Reader, message: ChatMessage, scope: ConversationScope | Readable
) -> Thread:
    """Return the thread that a stored message starts or is in."""
    first = message.thread or Reference(message.id, message.order_key)
    row = fetch_value(
        reader.database,
        f"{_SELECT_THREADS} WHERE (order_key, author, seq, name) = (?, ?, ?, ?)",
        to_signed(first.order_key or 0),
        first.id.author,
        first.id.seq,
        message.conversation.id,
    )
    return _build(reader, row, first, _part_of(message.conversation, scope))


def recent_threads(reader: Reader, readable: Readable, limit: int) -> list[Thread]:
    """
    Return the threads that a person follows, starting with the most recently active.

    Threads without a first message are listed for everyone, because no timeline leads
    to them.
    """
    is_readable, parameters = conversations_in(readable)
    lacks_first = f"""NOT EXISTS (
        SELECT 1 FROM first_messages CROSS JOIN entries USING (conversation, order_key)
        WHERE first_messages.thread = threads.id AND +kind != '{MessageKind.VOID}'
    )"""
    found: list[Thread] = []
    # Looking further back by activity would examine every thread for a person who
    # follows few, so the older threads are found through the person.
    for condition in (
        f"threads.id IN ({_RECENT}) AND ({IS_FOLLOWED} OR {lacks_first})",
        f"threads.id IN ({_MAY_BE_FOLLOWED} EXCEPT SELECT * FROM ({_RECENT}))"
        f" AND {IS_FOLLOWED}",
    ):
        where = f"{condition} AND {is_readable} ORDER BY +newest DESC LIMIT :limit"
        parameters.update(person=readable.person, limit=limit - len(found))
        found += select_threads(reader, readable, where, parameters)
        if len(found) >= limit:
            break
    return found


def select_threads(
    reader: Reader,
    scope: ConversationScope | Readable,
    where: str,
    parameters: dict[str, object],
) -> Iterator[Thread]:
    """Yield the threads that match an SQL condition, which must apply the scope."""
    rows = reader.database.execute(f"{_SELECT_THREADS} WHERE {where}", parameters)
    for row, name, author, epoch, seq, order_key in rows:
        id = EntryId(author=author, epoch=to_unsigned(epoch), seq=seq)
        part = _part_of(conversation_from_id(name), scope)
        yield _build(reader, row, Reference(id, to_unsigned(order_key)), part)


def _build(
    reader: Reader, row: int | None, first: Reference, scope: ConversationScope
) -> Thread:
    matches = reader.resolve(first, scope)
    if len(matches) != 1 or not isinstance(matches[0].body, Written):
        return Thread(scope=scope, first=first, first_n=None, row=row)
    (message,) = matches
    current = Reference(message.id, message.order_key)
    return Thread(scope=scope, first=current, first_n=message.n, row=row)


def _part_of(
    conversation: Conversation, scope: ConversationScope | Readable
) -> ConversationScope:
    if not isinstance(scope, Readable):
        return scope
    parts = (part for part in scope.partial_rooms if part.room == conversation)
    return next(parts, conversation)
