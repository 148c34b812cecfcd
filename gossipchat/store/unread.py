"""
Find a person's unread messages and mentions in a conversation.

What a person has read is a *set* of messages, not a place in the conversation: they can
skip to the end, and a late message can sort among those that they have read. The set is
kept as ranges of arrival numbers, and the unread messages are in the gaps between them.

Counts are derived from the stored messages each time, instead of being incremented as
messages arrive. They are therefore right however edits, deletions, mutes and backfilled
messages interleave. Two things keep that cheap: counting stops at ``MAX_COUNT``, and a
count can resume from the previous one.
"""

from __future__ import annotations

import heapq
import json
from collections import defaultdict
from collections.abc import Collection, Iterator
from itertools import chain, groupby, islice
from operator import itemgetter

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.chat.model.bodies import (
    WRITTEN_KINDS,
    Edit,
    MarkedUp,
    MessageKind,
    Written,
)
from gossipchat.chat.model.conversation import Conversation, is_direct
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import mentioned_people, mentions_here
from gossipchat.identity.person import PersonId
from gossipchat.log.entry import MAX_SEQ
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.store.database import EVERYONE, kind_in, to_signed
from gossipchat.store.read_positions import IS_UNREAD_ELSEWHERE, MAX_GAPS, RANGE_BOUNDS
from gossipchat.store.reader import (
    PageLimiter,
    PartialRoom,
    Readable,
    Reader,
    ScopeFilter,
    Thread,
    in_display_order,
    scope_filter,
)
from gossipchat.store.rows import ConversationType, Level, reply_marker
from gossipchat.store.threads import IS_FOLLOWER, select_threads, thread_of
from gossipchat.types import AuthorKey, EntryId, Reference, SortPosition, batched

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

RECENT_REPLY_COUNT = 200
"""Number of a conversation's latest replies that can stay unread although the person
does not follow their threads. Every unread count may examine that many."""

_FROM_OTHERS = "NOT erased AND sender NOT IN (SELECT value FROM json_each(:ignored))"

_UNREAD_KINDS = kind_in(WRITTEN_KINDS)

_IS_IN_GAP = (
    f"NOT EXISTS (SELECT 1 FROM json_each(:read) WHERE n BETWEEN {RANGE_BOUNDS})"
)

_IS_LISTED = "n IN (SELECT value FROM json_each(:numbers))"

_IS_FOLLOWED = f"""EXISTS (
    SELECT 1 FROM followers WHERE followers.thread = entries.thread AND {IS_FOLLOWER}
)"""


class UnreadQuery(Struct, frozen=True, kw_only=True):
    """The inputs for counting a person's unread messages in one conversation."""

    person: PersonId
    conversation: Conversation
    within: Level | Thread = Level.TOP
    """What to count. Of all the replies, only those in the person's threads count."""
    read: Ranges = NO_RANGES
    """The arrival numbers of the messages on that level that the person has read."""
    marked: tuple[Reference, ...] = ()
    """The messages that the person has marked as unread, which overrides the rest."""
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
    read_marker: int = 0
    """The arrival number up to which every message has been read."""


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
    if newest <= query.read.prefix and not query.marked:
        return Unread(query=query, newest=newest, read_marker=query.read.prefix)
    if previous is not None and not _can_resume(previous.query, query):
        previous = None
    messages = _find_unread(reader, query, newest, previous)
    if previous is not None and len(messages) < len(previous.messages) == MAX_COUNT:
        # A deletion may have made room for a message that the last count never reached.
        messages = _find_unread(reader, query, newest, previous=None)

    marked = marked_messages(reader, query)
    messages = _newest_first([*messages, *(message.n for message in marked)])
    if is_direct(query.conversation) or not messages:
        mentions = messages
    else:
        marked_mentions = [each.n for each in marked if is_mention(each, query.person)]
        mentions = _newest_first([*_find_mentions(reader, query), *marked_mentions])
    return Unread(
        query=query,
        newest=newest,
        messages=messages,
        mentions=mentions,
        read_marker=min([query.read.prefix, *(message.n - 1 for message in marked)]),
    )


def count_unread_replies(reader: Reader, query: UnreadQuery) -> dict[EntryId, int]:
    """
    Count the unread replies in each of a conversation's threads that a person follows.

    Only threads with a reply in a gap of the read ranges are examined, the most recent
    first, and counting stops at ``MAX_CANDIDATES`` replies in all.
    """
    scope = query.part or query.conversation
    is_counted, parameters = _counted(query)
    parameters["gaps"] = json.dumps(span(1, MAX_SEQ).minus(query.read))
    where = f"""
        threads.id IN ({_followed_threads(query)}) AND newest > {query.read.prefix}
        AND EXISTS (
            SELECT 1 FROM json_each(:gaps)
            CROSS JOIN entries INDEXED BY thread_by_arrival
            CROSS JOIN feeds ON feeds.id = feed
            WHERE thread = threads.id AND n BETWEEN {RANGE_BOUNDS} AND {is_counted}
        ) ORDER BY newest DESC
    """
    unread: defaultdict[EntryId, set[int]] = defaultdict(set)
    for message in marked_messages(reader, query):
        unread[thread_of(reader, message, scope).first.id].add(message.n)
    remaining = MAX_CANDIDATES
    for thread in select_threads(reader, scope, where, parameters):
        found = _find_unread(reader, replace(query, within=thread), MAX_SEQ, None)
        unread[thread.first.id].update(found)
        remaining -= len(found)
        if remaining <= 0:
            break
    return {id: min(len(each), MAX_COUNT) for id, each in unread.items() if each}


def newest_followed_reply(reader: Reader, query: UnreadQuery) -> int:
    """Return the last arrival number in the threads that a person follows, or 0."""
    _, parameters = scope_filter(query.conversation)
    (newest,) = reader.database.execute(
        f"SELECT max(newest) FROM threads WHERE id IN ({_followed_threads(query)})",
        {"person": query.person, **parameters},
    ).fetchone()
    return newest or 0


def first_unread(
    reader: Reader, query: UnreadQuery, before: SortPosition | None, limit: int
) -> list[ChatMessage]:
    """
    Return the first unread messages in display order, optionally before a position.

    A message that is not late sorts after all that arrived before it. The result is
    therefore among the first arrivals and the late messages, and the other unread
    messages are never examined, however many there are.
    """
    in_gaps = span(1, MAX_SEQ).minus(query.read)
    is_counted, parameters = _counted(query)
    in_conversation, _ = scope_filter(query.conversation)
    first_arrivals = chain.from_iterable(
        reader.select(
            f"{is_counted} AND n BETWEEN :low AND :high ORDER BY n",
            MAX_CANDIDATES,
            low=low,
            high=high,
            **parameters,
        )
        for low, high in in_gaps
    )
    found = list(islice(_still_visible(reader, first_arrivals, limit), limit))
    if len(found) == limit:
        last_key = max(message.order_key for message in found)
        rows = reader.database.execute(
            f"""
            SELECT n FROM json_each(:gaps) CROSS JOIN entries INDEXED BY late_entries
            WHERE late AND {in_conversation} AND n BETWEEN {RANGE_BOUNDS}
                AND order_key <= :last_key AND {_within(query)}
            ORDER BY order_key LIMIT {MAX_CANDIDATES}
            """,
            {
                "gaps": json.dumps(in_gaps),
                "last_key": to_signed(last_key),
                **parameters,
            },
        )
        late = chain.from_iterable(
            in_display_order(_select_by_arrival(reader, query, numbers))
            for numbers in batched((n for (n,) in rows), limit)
        )
        found += islice(_still_visible(reader, late, limit), limit)
    unique = {each.n: each for each in [*found, *marked_messages(reader, query)]}
    ordered = in_display_order(unique.values())[:limit]
    return [each for each in ordered if before is None or each.position < before]


def marked_references(sort_keys: tuple[str, ...]) -> tuple[Reference, ...]:
    """Convert the stored form of ``UnreadQuery.marked``. Invalid keys are skipped."""
    positions = filter(None, map(SortPosition.parse, sort_keys))
    return tuple(Reference(each.id, each.order_key) for each in positions)


def marked_messages(reader: Reader, query: UnreadQuery) -> list[ChatMessage]:
    """Return those of ``all_marked_messages`` that a query is about."""
    marked = all_marked_messages(reader, query)
    return [message for message in marked if _is_within(message, query.within)]


def all_marked_messages(reader: Reader, query: UnreadQuery) -> list[ChatMessage]:
    """Return a conversation's messages that are marked as unread and can be shown."""
    scope = query.part or query.conversation
    resolved = (reader.resolve(reference, scope) for reference in query.marked)
    return list(_still_visible(reader, chain.from_iterable(resolved)))


def close_gaps(reader: Reader, query: UnreadQuery, newest: int) -> Ranges:
    """
    Extend the read ranges up to the messages that are still unread.

    The numbers in between belong to other conversations, to messages that never count,
    or to messages that were read on another device. Without them, there is one range
    for each stretch that the person has skipped, and usually just one in all.

    The latest replies in threads that the person does not follow stay unread, because
    an edit or a late message can yet show that they do.

    Args:
        reader: The reader to query.
        query: What has been read.
        newest: The arrival number up to which gaps are closed.
    """
    is_counted, parameters = _counted(query)
    select = f"""
        SELECT n FROM entries CROSS JOIN feeds ON feeds.id = feed
        WHERE {is_counted} AND n BETWEEN :low AND :high ORDER BY n
    """
    everything = span(1, max(newest, query.read.highest))
    gaps = []
    for low, high in everything.minus(query.read):
        bounds = {"low": low, "high": high, **parameters}
        first = reader.database.execute(f"{select} LIMIT 1", bounds).fetchone()
        if first is None:
            continue
        # The last gap stays open, or each of the person's own messages would split it.
        last = (high,)
        if high < query.read.highest:
            last = reader.database.execute(f"{select} DESC LIMIT 1", bounds).fetchone()
        gaps.append((first[0], last[0]))
    closed = everything.minus(Ranges(gaps))
    if query.within is not Level.REPLIES:
        return closed
    # With more gaps, linked devices would count replies that were read as unread.
    spare = MAX_GAPS - len(gaps)
    recent = _recent_unfollowed(reader, query, everything.minus(query.read))
    return closed.minus(Ranges(recent[-spare:])) if spare > 0 else closed


def stretches_of(reader: Reader, query: UnreadQuery, thread: Thread) -> Ranges:
    """Return ranges that cover a thread's replies, and no other unread reply."""
    is_unseen, parameters = _unseen(query)
    rows = reader.database.execute(
        f"""
        SELECT n, {thread.has_reply} FROM entries CROSS JOIN feeds ON feeds.id = feed
        WHERE {is_unseen} AND {_IS_IN_GAP} AND n > {query.read.prefix} ORDER BY n
        """,
        {"read": json.dumps(query.read), **parameters},
    )
    stretches = []
    for is_in_thread, run in groupby(rows, key=itemgetter(1)):
        numbers = [n for n, _ in run]
        if is_in_thread:
            stretches.append((numbers[0], numbers[-1]))
    marked = marked_messages(reader, replace(query, within=thread))
    return Ranges(stretches).union(Ranges((each.n, each.n) for each in marked))


def unread_filter(query: UnreadQuery) -> ScopeFilter:
    """Build an SQL condition for the unread messages among a few known ones."""
    is_counted, parameters = _counted(query)
    parameters["read"] = json.dumps(query.read)
    return ScopeFilter(f"{is_counted} AND {_IS_IN_GAP}", parameters)


def unread_among(
    reader: Reader, query: UnreadQuery, numbers: Collection[int]
) -> set[int]:
    """Return the arrival numbers, out of the given ones, of the unread messages."""
    in_gaps = [n for n in numbers if not query.read.covers(n)]
    unread = chain(
        _select_by_arrival(reader, query, in_gaps), marked_messages(reader, query)
    )
    return {message.n for message in unread}.intersection(numbers)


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
    if is_direct(message.conversation):
        return True
    if message.parent is not None and message.parent.sender == person:
        return True
    spans = message.formatting
    if spans is None:
        return False
    return person in mentioned_people(spans) or mentions_here(spans)


def _counted(query: UnreadQuery) -> ScopeFilter:
    """Build the SQL condition for the messages that are unread if they are in a gap."""
    is_unseen, parameters = _unseen(query)
    if query.within is not Level.REPLIES:
        return ScopeFilter(is_unseen, parameters)
    parameters["person"] = query.person
    return ScopeFilter(f"{is_unseen} AND {_IS_FOLLOWED}", parameters)


def _unseen(query: UnreadQuery) -> ScopeFilter:
    """Do the same as ``_counted``, but include the threads that are not followed."""
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    parameters["ignored"] = _ignored_senders(query)
    parameters["read_positions"] = query.read_positions
    conditions = [in_conversation, _UNREAD_KINDS, _FROM_OTHERS, IS_UNREAD_ELSEWHERE]
    conditions.append(_within(query))
    return ScopeFilter(" AND ".join(conditions), parameters)


def _recent_unfollowed(reader: Reader, query: UnreadQuery, gaps: Ranges) -> Ranges:
    """Narrow some gaps down to the recent replies in threads that are not followed."""
    is_unseen, parameters = _unseen(query)
    in_conversation, _ = scope_filter(query.conversation)
    rows = reader.database.execute(
        f"""
        SELECT min(n), max(n) FROM (
            SELECT n FROM entries INDEXED BY replies
            WHERE {in_conversation} AND {Level.REPLIES}
            ORDER BY n DESC LIMIT {RECENT_REPLY_COUNT}
        ) CROSS JOIN entries USING (n) CROSS JOIN feeds ON feeds.id = feed
        CROSS JOIN json_each(:gaps) AS gap
        WHERE {is_unseen} AND NOT {_IS_FOLLOWED} AND n BETWEEN {RANGE_BOUNDS}
        GROUP BY gap.key ORDER BY gap.key
        """,
        {"gaps": json.dumps(gaps), "person": query.person, **parameters},
    )
    return Ranges(rows)


def _within(query: UnreadQuery) -> str:
    return query.within.has_reply if isinstance(query.within, Thread) else query.within


def _followed_threads(query: UnreadQuery) -> str:
    """Build an SQL query for the IDs of a person's threads in one conversation."""
    in_conversation, _ = scope_filter(query.conversation)
    return f"SELECT thread FROM followers WHERE {IS_FOLLOWER} AND {in_conversation}"


def _is_within(message: ChatMessage, within: Level | Thread) -> bool:
    if isinstance(within, Level):
        return Level.of(message) is within
    return message.thread == within.first


def _newest_first(numbers: Collection[int]) -> tuple[int, ...]:
    return tuple(sorted(set(numbers), reverse=True)[:MAX_COUNT])


def _can_resume(previous: UnreadQuery, query: UnreadQuery) -> bool:
    advanced = replace(previous, read=query.read, read_positions=query.read_positions)
    return advanced == query and not previous.read.minus(query.read)


def _find_unread(
    reader: Reader, query: UnreadQuery, newest: int, previous: Unread | None
) -> tuple[int, ...]:
    is_counted, parameters = _counted(query)
    unexamined = span(previous.newest + 1 if previous else 1, newest)
    arrivals = chain.from_iterable(
        reader.select(
            f"{is_counted} AND n BETWEEN :low AND :high ORDER BY n DESC",
            MAX_CANDIDATES,
            low=low,
            high=high,
            **parameters,
        )
        for low, high in reversed(unexamined.minus(query.read))
    )
    found = list(islice(_still_visible(reader, arrivals), MAX_COUNT))
    if previous is not None:
        still_unread = [n for n in previous.messages if not query.read.covers(n)]
        known = _select_by_arrival(reader, query, still_unread)
        found += islice(_still_visible(reader, known), MAX_COUNT - len(found))
    return tuple(message.n for message in found)


def _find_mentions(reader: Reader, query: UnreadQuery) -> tuple[int, ...]:
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    candidates = _select_mentioning(
        reader,
        _mention_words(query.person, query.devices),
        f"{in_conversation} AND n > :after - {MAX_EDIT_LEAD}"
        f" AND ({_IS_IN_GAP} OR kind = '{MessageKind.EDIT}')"
        f" AND {_within(query)} AND {_FROM_OTHERS} AND {IS_UNREAD_ELSEWHERE}",
        {
            "after": query.read.prefix,
            "read": json.dumps(query.read),
            "ignored": _ignored_senders(query),
            "read_positions": query.read_positions,
            **parameters,
        },
    )
    found: set[int] = set()
    targets = _edits_as_targets(reader, query.part, candidates)
    for message in _still_visible(reader, targets):
        if not query.read.covers(message.n) and is_mention(message, query.person):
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
    where = f"{_IS_LISTED} ORDER BY n DESC"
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
    reader: Reader, query: UnreadQuery, numbers: Collection[int]
) -> Iterator[ChatMessage]:
    """Yield the messages with these arrival numbers that can count as unread."""
    is_counted, parameters = _counted(query)
    return reader.select(
        f"{_IS_LISTED} AND {is_counted} ORDER BY n DESC",
        len(numbers),
        numbers=json.dumps(list(numbers)),
        **parameters,
    )


def _still_visible(
    reader: Reader, messages: Iterator[ChatMessage], step_size: int = MAX_COUNT
) -> Iterator[ChatMessage]:
    """Yield the messages in their current state, skipping deleted and hidden ones."""
    while step := list(islice(messages, step_size)):
        for message in reader.apply_amendments(step):
            if not message.redacted:
                yield message


def _ignored_senders(query: UnreadQuery) -> str:
    return json.dumps([query.person, *query.muted_people])
