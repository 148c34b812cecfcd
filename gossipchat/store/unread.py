"""
Find a person's unread messages and mentions in a conversation.

Counts are derived from the stored messages each time, instead of being incremented as
messages arrive. They are therefore right however edits, deletions, mutes and backfilled
messages interleave. Two things keep that cheap: counting stops at ``MAX_COUNT``, and a
count can resume from the previous one.
"""

from __future__ import annotations

import heapq
import json
from collections.abc import Iterator
from itertools import groupby, islice

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.model.bodies import (
    WRITTEN_KINDS,
    Edit,
    MarkedUp,
    MessageKind,
    Written,
)
from gossipchat.chat.model.conversation import Conversation, DirectConversation
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import mentioned_people, mentions_here
from gossipchat.identity.person import PersonId
from gossipchat.store.database import kind_in
from gossipchat.store.read_positions import IS_UNREAD_ELSEWHERE
from gossipchat.store.reader import (
    PageLimiter,
    PartialRoom,
    Readable,
    Reader,
    scope_filter,
)
from gossipchat.store.rows import EVERYONE, ConversationType, reply_marker
from gossipchat.types import AuthorKey, batched

MAX_COUNT = 100
"""Number of unread messages or mentions in a conversation at which counting stops."""

MAX_CANDIDATES = 10 * MAX_COUNT
"""Maximum number of messages that are loaded for one count. A candidate is rejected
only if it has been hidden, if an edit has removed the mention, or if it replies to
someone else on the same device."""

MAX_EDIT_LEAD = 1000
"""Number of entries before the read marker that are searched for edits with a mention.
Backfill can deliver an edit before its message, and the read marker may pass the edit
before the message arrives."""

_FROM_OTHERS = "NOT erased AND sender NOT IN (SELECT value FROM json_each(:ignored))"

_UNREAD_KINDS = kind_in(WRITTEN_KINDS)


class UnreadQuery(Struct, frozen=True, kw_only=True):
    """The inputs for counting a person's unread messages in one conversation."""

    person: PersonId
    conversation: Conversation
    read_marker: int
    """The arrival number of the last message that the person has read."""
    read_positions: str | None = None
    """What the person's other devices have read, from ``positions_parameter``."""
    muted_people: frozenset[PersonId] = frozenset()
    devices: tuple[AuthorKey, ...] = ()
    """The person's devices, by which the replies to the person are found."""
    part: PartialRoom | None = None
    """The part of the conversation that the person may read, if not all of it."""


class Unread(Struct, frozen=True, kw_only=True):
    """A person's unread messages and mentions, as arrival numbers, newest first."""

    query: UnreadQuery
    newest: int
    """The arrival number up to which the messages have been examined."""
    messages: tuple[int, ...] = ()
    mentions: tuple[int, ...] = ()


def count_unread(
    reader: Reader, query: UnreadQuery, newest: int, previous: Unread | None = None
) -> Unread:
    """
    Find the unread messages from other people, and those that mention the person.

    Deleted messages and messages from muted people do not count. Every direct message
    counts as a mention.

    Args:
        reader: The reader to query.
        query: What to count.
        newest: The arrival number of the conversation's last message.
        previous: An earlier result. Unless the mutes have changed, the messages that it
            skipped are not examined again. A muted bot may have sent a million
            messages.
    """
    if newest <= query.read_marker:
        return Unread(query=query, newest=newest)
    if previous is not None and not _can_resume(previous.query, query):
        previous = None
    messages = _find_unread(reader, query, newest, previous)
    if previous is not None and len(messages) < len(previous.messages) == MAX_COUNT:
        # A deletion may have made room for a message that the last count never reached.
        messages = _find_unread(reader, query, newest, previous=None)

    if isinstance(query.conversation, DirectConversation) or not messages:
        mentions = messages
    else:
        mentions = _find_mentions(reader, query)
    return Unread(query=query, newest=newest, messages=messages, mentions=mentions)


def recent_mentions(
    reader: Reader,
    readable: Readable,
    *,
    devices: tuple[AuthorKey, ...],
    muted: frozenset[PersonId],
    limit: int,
) -> list[ChatMessage]:
    """
    Return the latest room messages that mention a person or reply to them.

    Both read and unread messages are included.

    Args:
        reader: The reader to query.
        readable: The person and their rooms.
        devices: The person's devices, by which the replies to the person are found.
        muted: The people whose messages are left out.
        limit: The maximum number of messages. They are returned in order of arrival.
    """
    person = readable.person
    is_readable, parameters = scope_filter(readable)
    in_rooms = _select_mentioning(
        reader,
        _mention_words(person, devices),
        f"{is_readable} AND type != '{ConversationType.DIRECT}' AND {_FROM_OTHERS}",
        {"ignored": json.dumps([person, *muted]), **parameters},
    )
    limiter = PageLimiter()
    found: dict[int, ChatMessage] = {}
    targets = _edits_as_targets(reader, None, in_rooms)
    for message in _still_visible(reader, targets):
        if message.n not in found and is_mention(message, person):
            found[message.n] = limiter.fit(message)
        if len(found) == limit:
            break
    return [found[n] for n in sorted(found)]


def is_mention(message: ChatMessage, person: PersonId) -> bool:
    """
    Return whether a message is a direct message to, mention of or reply to a person.

    The person's own messages and deleted messages never are.
    """
    if message.sender == person or message.redacted:
        return False
    if not isinstance(message.body, MarkedUp):
        return False
    if isinstance(message.conversation, DirectConversation):
        return True
    if message.parent is not None and message.parent.sender == person:
        return True
    spans = message.formatting
    if spans is None:
        return False
    return person in mentioned_people(spans) or mentions_here(spans)


def _can_resume(previous: UnreadQuery, query: UnreadQuery) -> bool:
    advanced = replace(
        previous, read_marker=query.read_marker, read_positions=query.read_positions
    )
    has_only_read_more = advanced == query
    return has_only_read_more and previous.read_marker <= query.read_marker


def _find_unread(
    reader: Reader, query: UnreadQuery, newest: int, previous: Unread | None
) -> tuple[int, ...]:
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    arrivals = reader.select(
        f"{in_conversation} AND n > :after AND n <= :newest AND {_UNREAD_KINDS}"
        f" AND {_FROM_OTHERS} AND {IS_UNREAD_ELSEWHERE} ORDER BY n DESC",
        MAX_CANDIDATES,
        after=max(query.read_marker, previous.newest if previous else 0),
        newest=newest,
        ignored=_ignored_senders(query),
        read_positions=query.read_positions,
        **parameters,
    )
    found = list(islice(_still_visible(reader, arrivals), MAX_COUNT))
    if previous is not None:
        still_unread = tuple(n for n in previous.messages if n > query.read_marker)
        known = _select_by_arrival(reader, query, still_unread)
        found += islice(_still_visible(reader, known), MAX_COUNT - len(found))
    return tuple(message.n for message in found)


def _find_mentions(reader: Reader, query: UnreadQuery) -> tuple[int, ...]:
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    candidates = _select_mentioning(
        reader,
        _mention_words(query.person, query.devices),
        f"{in_conversation} AND n > :after - {MAX_EDIT_LEAD}"
        f" AND (n > :after OR kind = '{MessageKind.EDIT}')"
        f" AND {_FROM_OTHERS} AND {IS_UNREAD_ELSEWHERE}",
        {
            "after": query.read_marker,
            "ignored": _ignored_senders(query),
            "read_positions": query.read_positions,
            **parameters,
        },
    )
    found: set[int] = set()
    targets = _edits_as_targets(reader, query.part, candidates)
    for message in _still_visible(reader, targets):
        if message.n > query.read_marker and is_mention(message, query.person):
            found.add(message.n)
        if len(found) == MAX_COUNT:
            break
    if found and query.read_positions is not None:
        # If an edit added the mention, the edited message may have been read on another
        # device.
        found = {each.n for each in _select_by_arrival(reader, query, tuple(found))}
    return tuple(sorted(found, reverse=True))


def _mention_words(person: PersonId, devices: tuple[AuthorKey, ...]) -> list[str]:
    """Return the words in ``entries.mentions`` that may refer to a person."""
    return [person, EVERYONE, *map(reply_marker, devices)]


def _select_mentioning(
    reader: Reader, words: list[str], condition: str, parameters: dict[str, object]
) -> Iterator[ChatMessage]:
    """Yield the entries that mention one of some words, last arrival first."""
    query = f"""
        SELECT n FROM mentioned CROSS JOIN entries USING (n, conversation)
        CROSS JOIN feeds ON feeds.id = feed
        CROSS JOIN conversations ON conversations.id = conversation
        WHERE word = :word AND {condition} ORDER BY n DESC
    """
    cursors = [
        reader.database.execute(query, {"word": word, **parameters}) for word in words
    ]
    merged = (n for (n,), _ in groupby(heapq.merge(*cursors, reverse=True)))
    where = "n IN (SELECT value FROM json_each(:numbers)) ORDER BY n DESC"
    for numbers in batched(islice(merged, MAX_CANDIDATES), MAX_COUNT):
        yield from reader.select(where, len(numbers), numbers=json.dumps(numbers))


def _edits_as_targets(
    reader: Reader, part: PartialRoom | None, messages: Iterator[ChatMessage]
) -> Iterator[ChatMessage]:
    """Replace each edit with its original message, for counting unread messages."""
    for message in messages:
        if isinstance(message.body, Edit):
            scope = part or message.conversation
            targets = reader.resolve(message.body.target, scope)
            yield from (
                target
                for target in targets
                if target.sender == message.sender and isinstance(target.body, Written)
            )
        else:
            yield message


def _select_by_arrival(
    reader: Reader, query: UnreadQuery, numbers: tuple[int, ...]
) -> Iterator[ChatMessage]:
    """Yield the messages with these arrival numbers, unless read on another device."""
    return reader.select(
        "n IN (SELECT value FROM json_each(:numbers))"
        f" AND {IS_UNREAD_ELSEWHERE} ORDER BY n DESC",
        len(numbers),
        numbers=json.dumps(numbers),
        read_positions=query.read_positions,
    )


def _still_visible(
    reader: Reader, messages: Iterator[ChatMessage]
) -> Iterator[ChatMessage]:
    """Yield the messages in their current state, skipping deleted and hidden ones."""
    while step := list(islice(messages, MAX_COUNT)):
        for message in reader.apply_amendments(step):
            if not message.redacted:
                yield message


def _ignored_senders(query: UnreadQuery) -> str:
    return json.dumps([query.person, *query.muted_people])
