"""
Find a person's unread messages and mentions in a conversation.

A message is unread unless it is in the person's read set (see ``read_sets``). Counts
are derived from the stored messages, so they are right however edits, deletions, mutes
and backfilled messages interleave. Three things keep that cheap: counting stops at
``MAX_COUNT``, it remembers the long stretches in which it found nothing, as
``Skippable``, and ``update_unread`` examines only the new messages when it can.
"""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator
from functools import partial
from itertools import chain, islice
from typing import Literal

from msgspec import Struct
from msgspec.json import decode
from msgspec.structs import replace

from gossipchat.base.containers import batched
from gossipchat.base.types import (
    MAX_SEQ,
    AuthorKey,
    EntryId,
    PersonId,
    Reference,
    SortPosition,
)
from gossipchat.chat.model.bodies import (
    UNREAD_KINDS,
    Addition,
    Invitation,
    MarkedUp,
    MessageKind,
)
from gossipchat.chat.model.conversation import Conversation, PublicRoom, is_direct
from gossipchat.chat.model.conversation_info import ConversationKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import mentioned_people, mentions_here
from gossipchat.chat.storage.engine.columns import to_signed
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.messages.amendments import (
    apply_amendments,
    removed_among,
    with_changed_text,
)
from gossipchat.chat.storage.messages.conversations import last_arrival
from gossipchat.chat.storage.messages.pages import PageLimiter
from gossipchat.chat.storage.messages.reader import (
    MAX_INTEGER,
    Reader,
    in_display_order,
)
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import (
    PartialRoom,
    Readable,
    ScopeFilter,
    Thread,
    scope_filter,
)
from gossipchat.chat.storage.messages.threads import (
    HAS_CHOSEN,
    IS_FOLLOWED,
    select_threads,
    thread_of,
)
from gossipchat.chat.storage.reading.mention_index import (
    Mentioning,
    load_mentioning,
    mention_words,
    select_mentioning,
    words_since,
)
from gossipchat.chat.storage.reading.read_sets import (
    IS_READ,
    Bookmark,
    BookmarkKey,
    Skippable,
    read_bookmark,
)
from gossipchat.chat.storage.schema.messages import kind_in
from gossipchat.chat.storage.schema.threads import EVERYONE
from gossipchat.cluster.log.entry import MAX_ORDER_KEY
from gossipchat.cluster.log.ranges import Ranges, span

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

MIN_SKIPPED_ROWS = 16
"""Length from which a stretch without unread messages is worth remembering."""

MIN_SKIPPED_REPLIES = 100
"""Length from which a single thread without unread replies is worth remembering."""

MAX_SKIPPABLE_RANGES = 256
"""Number of such stretches that are remembered. The shortest are examined again."""

RANGE_BOUNDS = "json_extract(value, '$[0]') AND json_extract(value, '$[1]')"
"""The SQL operands of ``BETWEEN`` for a row of ``json_each`` over some ``Ranges``."""

# These run for each unread message, so the usual case is settled without a list.
CAN_BE_UNREAD = f"""(
    kind = '{MessageKind.SAY}'
    OR {kind_in(UNREAD_KINDS)} AND (kind != '{MessageKind.ADD}' OR mentions = :person)
)"""

_FROM_OTHERS = """NOT erased AND sender != :person
    AND (:ignored = '[]' OR sender NOT IN (SELECT value FROM json_each(:ignored)))"""

_IS_LISTED = "n IN (SELECT value FROM json_each(:numbers))"

_IS_UNSEEN = f"""
    {CAN_BE_UNREAD} AND {_FROM_OTHERS} AND +order_key >= :first_order_key
    AND NOT {IS_READ}
"""

_UNSEEN_REPLIES = f"""
    FROM entries INDEXED BY thread_by_arrival CROSS JOIN feeds ON feeds.id = feed
    WHERE thread = threads.id AND conversation = threads.conversation AND {_IS_UNSEEN}
"""

_IS_LONG = f"""(
    SELECT 1 FROM entries INDEXED BY thread_by_arrival WHERE thread = threads.id
    LIMIT 1 OFFSET {MIN_SKIPPED_REPLIES - 1}
)"""

# A mention that arrives late counts even if the person has unfollowed the thread since.
_HAS_COUNT = f"""(
    {IS_FOLLOWED} OR EXISTS (SELECT 1 {HAS_CHOSEN})
        AND EXISTS (SELECT 1 {_UNSEEN_REPLIES} AND instr(mentions, :person))
)"""
"""An SQL condition on ``threads`` for those whose unread replies count."""

_EVERYTHING = span(1, MAX_SEQ)

_Row = tuple[int, int, str | None, int]
"""A row for ``Survey._scan``: a number, its order key, its senders and its weight."""

_UNMUTED = "unmuted"
"""Stands for a sender of whom it is known only that they are not muted."""


class UnreadQuery(Struct, frozen=True, kw_only=True):
    """The inputs for counting a person's unread messages in one conversation."""

    person: PersonId
    conversation: Conversation
    within: Level | Thread | None = Level.TOP
    """What to look at. ``Level.REPLIES`` covers the threads that the person follows,
    and None covers every message."""
    bookmark: Bookmark = Bookmark()
    """See ``with_bookmark``."""
    marked: tuple[Reference, ...] = ()
    """The messages that the person has marked as unread, which overrides the rest."""
    unread_from: int = 0
    """The order key before which the messages of a public room are history."""
    muted_people: frozenset[PersonId] = frozenset()
    devices: tuple[AuthorKey, ...] = ()
    """The person's devices, by which the replies to the person are found."""
    part: PartialRoom | None = None
    """The part of the conversation that the person may read, if not all of it."""
    is_member: bool = True
    """False in a public room that the person is not in."""

    @property
    def first_order_key(self) -> int:
        """The order key before which nothing is unread."""
        if isinstance(self.conversation, PublicRoom):
            return min(self.unread_from, MAX_ORDER_KEY)
        return self.part.first_order_key if self.part else 0

    @property
    def gaps(self) -> Ranges:
        """The arrival numbers among which unread messages may be."""
        if self.within is not Level.TOP:
            return _EVERYTHING
        return _EVERYTHING.minus(Ranges(self.bookmark.skippable.timeline))


class Unread(Struct, frozen=True, kw_only=True):
    """A person's unread messages and mentions, as arrival numbers, newest first."""

    query: UnreadQuery
    """The query, whose bookmark has what the next count can skip."""
    newest: int
    """The arrival number up to which the messages have been examined."""
    messages: tuple[int, ...] = ()
    mentions: tuple[int, ...] = ()
    threads: dict[EntryId, int] = {}
    """The number of unread replies in each of the person's threads that has any."""
    read_marker: int = 0
    """The arrival number up to which every message in the timeline has been read."""


def with_bookmark(reader: Reader, query: UnreadQuery, key: BookmarkKey) -> UnreadQuery:
    """Complete a query with the person's stored state in the conversation."""
    bookmark = read_bookmark(reader.database, key)
    skippable = bookmark.skippable
    is_valid = (
        skippable.muted <= query.muted_people
        and skippable.first_order_key <= query.first_order_key
        and skippable.is_member >= query.is_member
    )
    if not is_valid:
        bookmark = replace(bookmark, skippable=Skippable())
    return replace(query, bookmark=bookmark)


def count_unread(reader: Reader, query: UnreadQuery, newest: int) -> Unread:
    """
    Find the unread messages from other people, and those that mention the person.

    Deleted messages and messages from muted people do not count. Every direct message
    counts as a mention.

    Args:
        reader: The reader to query.
        query: What to count.
        newest: The arrival number of the conversation's last message.
    """
    survey = Survey(reader, query)
    oldest, latest = survey.unread_timeline()
    threads = _count_replies(reader, query, survey.unread_threads(MAX_COUNT))
    query = survey.query
    marked = marked_messages(reader, query)
    if oldest is None and not marked:
        return Unread(query=query, newest=newest, threads=threads, read_marker=newest)

    found = tuple(latest)
    is_exact = query.within is Level.TOP and max(found, default=0) <= newest
    if not is_exact or removed_among(reader, query.conversation, latest):
        found = _find_unread(reader, query, newest)
    messages = (
        _newest_first([*found, *(each.n for each in marked)]) if marked else found
    )
    oldest = min([oldest or MAX_SEQ, *(message.n for message in marked)])
    if is_direct(query.conversation) or not messages:
        mentions = messages
    else:
        marked_mentions = [
            each.n
            for each in marked
            if is_mention(each, query.person, is_member=query.is_member)
        ]
        words = mention_words(query.person, query.devices)
        found = _find_mentions(reader, query, words, oldest)
        mentions = _newest_first([*found, *marked_mentions])
    read_marker = last_arrival(reader, query.conversation, oldest - 1)
    return Unread(
        query=query,
        newest=newest,
        messages=messages,
        mentions=mentions,
        threads=threads,
        read_marker=read_marker,
    )


def update_unread(
    reader: Reader, query: UnreadQuery, newest: int, previous: Unread | None
) -> Unread:
    """
    Return what ``count_unread`` would, if possible by adding to an earlier count.

    Args:
        reader: The reader to query.
        query: What to count.
        newest: The arrival number of the conversation's last message.
        previous: An earlier count, since which entries may have arrived, but none has
            been read or removed. Without one, everything is counted.
    """
    if previous is None or previous.query != query or _is_outdated(reader, previous):
        # Each of a person's clients asks for the same counts.
        count = partial(count_unread, reader, query, newest)
        return reader.shared().get((count_unread, query, newest), count, _size_of)
    counted = span(1, previous.newest)
    skippable = replace(query.bookmark.skippable, timeline=tuple(counted))
    only_new = replace(query, bookmark=replace(query.bookmark, skippable=skippable))
    new = count_unread(reader, only_new, newest)
    was_all_read = previous.read_marker >= previous.newest
    return Unread(
        query=query,
        newest=newest,
        messages=_newest_first(new.messages + previous.messages),
        mentions=_newest_first(new.mentions + previous.mentions),
        threads=new.threads,
        read_marker=new.read_marker if was_all_read else previous.read_marker,
    )


class Survey:
    """
    Look for unread messages, and note what need not be examined again.

    Attributes:
        query: The query, whose bookmark has everything that can be skipped so far.
    """

    def __init__(self, reader: Reader, query: UnreadQuery) -> None:
        self.query = query
        self._reader = reader
        last_n = fetch_value(reader.database, "SELECT max(n) FROM entries")
        self._stored = span(1, last_n or 0)
        self._in_conversation, self._parameters = scope_filter(query.conversation)
        self._parameters |= _parameters(query)
        # Muted people's messages are selected too, to learn whose have been skipped.
        self._parameters |= {"muted": self._parameters["ignored"], "ignored": "[]"}

    def unread_timeline(self) -> tuple[int | None, dict[int, int]]:
        """
        Find the unread arrivals in the timeline, including hidden messages.

        Returns:
            The first arrival number, if there is one, and the last ``MAX_COUNT``
            numbers with their ``order_key`` columns.
        """
        rows = f"""
            SELECT n, order_key,
                iif({Level.TOP} AND {_IS_UNSEEN}, sender, NULL) senders, 1 weight
            FROM entries CROSS JOIN feeds ON feeds.id = feed
            WHERE {self._in_conversation} AND n BETWEEN :low AND :high ORDER BY n
        """
        latest = self._scan(rows, "timeline", "DESC", MAX_COUNT)
        oldest = min(latest, default=None)
        if oldest is not None and len(latest) == MAX_COUNT:
            # Reading starts from the other end.
            first = self._scan(rows, "timeline", "ASC", MAX_COUNT, up_to=oldest - 1)
            oldest = min(first, default=oldest)
        return oldest, latest

    def unread_threads(self, limit: int) -> list[Thread]:
        """Return the person's threads with unread replies, last changed first."""
        # One reply settles it, unless its sender is muted.
        senders = f"""(
            SELECT sender {_UNSEEN_REPLIES}
                AND sender NOT IN (SELECT value FROM json_each(:muted))
            ORDER BY n DESC LIMIT 1
        )"""
        if self.query.muted_people:
            all_muted = f"SELECT group_concat(DISTINCT sender) {_UNSEEN_REPLIES}"
            senders = f"coalesce({senders}, ({all_muted}))"
        rows = f"""
            SELECT changed n, order_key, iif({_HAS_COUNT}, {senders}, NULL) senders,
                iif({_IS_LONG} AND {_HAS_COUNT}, {MIN_SKIPPED_ROWS}, 1) weight
            FROM threads
            WHERE {self._in_conversation} AND changed BETWEEN :low AND :high
            ORDER BY changed
        """
        found = self._scan(rows, "threads", "DESC", limit)
        if not found:
            return []
        where = f"""
            {self._in_conversation} AND changed IN (SELECT value FROM json_each(:found))
            ORDER BY changed DESC
        """
        scope = self.query.part or self.query.conversation
        parameters = {"found": json.dumps(list(found)), **self._parameters}
        return list(select_threads(self._reader, scope, where, parameters))

    def _scan(
        self,
        rows: str,
        field: Literal["timeline", "threads"],
        order: Literal["ASC", "DESC"],
        limit: int,
        up_to: int = MAX_SEQ,
    ) -> dict[int, int]:
        """
        Return the first numbers that have something unread, with their order keys.

        Args:
            rows: A query for each number ``n`` from ``:low`` to ``:high``, its
                ``order_key``, the ``senders`` of whatever is unread there (or just one
                who is not muted), and the ``weight`` in rows of examining it.
            field: The ranges in ``Skippable`` that the numbers belong to.
            order: The direction in which to look.
            limit: The maximum number of results.
            up_to: The highest number to look at.
        """
        known = self.query.bookmark.skippable
        skipped = Ranges(getattr(known, field))
        gaps = self._stored.within(1, up_to).minus(skipped)
        muted = set(known.muted)
        has_muted = bool(self.query.muted_people)
        found: dict[int, int] = {}
        empty: list[tuple[int, int]] = []
        for low, high in gaps if order == "ASC" else reversed(gaps):
            if len(found) == limit:
                break
            bounds = {"low": low, "high": high, **self._parameters}
            cursor = self._rows(rows, field, order, bounds, limit - len(found))
            if isinstance(cursor, dict):
                found |= cursor
                continue
            previous, end = sorted((low - 1, high + 1), reverse=order == "DESC")
            distance = 0  # The number of rows since ``previous``.
            for n, order_key, senders, weight in cursor:
                if not senders or (has_muted and self._pass_over(senders, muted)):
                    distance += weight
                    continue
                if distance >= MIN_SKIPPED_ROWS:
                    empty += _between(previous, n)
                found[n] = order_key
                if len(found) == limit:
                    break
                previous = n
                distance = 0
            else:
                if distance >= MIN_SKIPPED_ROWS:
                    empty += _between(previous, end)
        if empty:
            ranges = _longest(skipped.union(Ranges(empty)))
            known = replace(
                known,
                muted=frozenset(muted),
                first_order_key=self.query.first_order_key,
                is_member=self.query.is_member,
                **{field: tuple(ranges)},
            )
            bookmark = replace(self.query.bookmark, skippable=known)
            self.query = replace(self.query, bookmark=bookmark)
        return found

    def _rows(
        self,
        rows: str,
        field: Literal["timeline", "threads"],
        order: Literal["ASC", "DESC"],
        parameters: dict[str, object],
        wanted: int,
    ) -> dict[int, int] | Iterator[_Row]:
        """
        Return the rows for ``_scan``, or its result if the first rows are all unread.

        After an absence, most of a timeline's are. They are fetched in one piece,
        because handing each row to Python would cost more than finding it.
        """
        execute = self._reader.database.execute
        if field == "threads":
            return execute(f"{rows} {order}", parameters)
        is_muted = "instr(:muted, senders)" if self.query.muted_people else "FALSE"
        numbers, order_keys, exceptions = execute(
            f"""
            SELECT json_group_array(n), json_group_array(order_key),
                json_group_array(json_array(n, senders))
                    FILTER (WHERE senders IS NULL OR {is_muted})
            FROM ({rows} {order} LIMIT :limit)
            """,
            {"limit": wanted, **parameters},
        ).fetchone()
        head = dict(zip(decode(numbers), decode(order_keys), strict=True))
        senders = dict(decode(exceptions))
        if not senders:
            return head
        first = ((n, head[n], senders.get(n, _UNMUTED), 1) for n in head)
        if len(head) < wanted:
            return first
        rest = {"low": max(head) + 1} if order == "ASC" else {"high": min(head) - 1}
        return chain(first, execute(f"{rows} {order}", parameters | rest))

    def _pass_over(self, senders: str, muted: set[PersonId]) -> bool:
        """Return whether all senders are muted, and if so add them to ``muted``."""
        people = set(map(PersonId, senders.split(",")))
        if not people <= self.query.muted_people:
            return False
        muted |= people
        return True


def first_unread(
    reader: Reader, query: UnreadQuery, before: SortPosition | None, limit: int
) -> list[ChatMessage]:
    """
    Return the first unread messages in display order, optionally before a position.

    A message that is not late sorts after all that arrived before it. The result is
    therefore among the first arrivals and the late messages, and the other unread
    messages are never examined, however many there are.
    """
    in_gaps = query.gaps
    is_counted, parameters = unread_filter(query)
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
            CROSS JOIN feeds ON feeds.id = feed
            WHERE late AND n BETWEEN {RANGE_BOUNDS} AND order_key <= :last_key
                AND {is_counted}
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
    if not query.marked:
        return []
    scope = query.part or query.conversation
    resolved = (reader.resolve(reference, scope) for reference in query.marked)
    return list(_still_visible(reader, chain.from_iterable(resolved)))


def unread_filter(query: UnreadQuery) -> ScopeFilter:
    """Build an SQL condition on ``entries`` and ``feeds`` for the unread messages."""
    in_conversation, parameters = scope_filter(query.conversation)
    within = query.within
    conditions = [in_conversation, _IS_UNSEEN]
    if within is not None:
        conditions.insert(1, within.has_reply if isinstance(within, Thread) else within)
    if within is Level.REPLIES:
        conditions.append(
            f"EXISTS (SELECT 1 FROM threads WHERE id = entries.thread AND {_HAS_COUNT})"
        )
    return ScopeFilter(" AND ".join(conditions), parameters | _parameters(query))


def unread_among(
    reader: Reader, query: UnreadQuery, numbers: Collection[int]
) -> set[int]:
    """Return the arrival numbers, out of the given ones, of the unread messages."""
    unread = chain(
        _select_by_arrival(reader, query, numbers), marked_messages(reader, query)
    )
    return {message.n for message in unread}.intersection(numbers)


def unread_with_numbers(
    reader: Reader, query: UnreadQuery, numbers: Collection[int]
) -> list[ChatMessage]:
    """Return the unread messages with these arrival numbers, in their current state."""
    return list(_still_visible(reader, _select_by_arrival(reader, query, numbers)))


def unread_between(
    reader: Reader, query: UnreadQuery, first: int, last: int, *, only_mentions: bool
) -> list[ChatMessage]:
    """
    Return the latest ``MAX_COUNT`` unread messages in a range of arrival numbers.

    Those that are only marked as unread are left out. ``only_mentions`` applies to the
    timeline of a room. There, the mentions by name are returned in addition, so that a
    burst of alerts cannot hide them.
    """

    def mentioning(words: list[str]) -> Iterator[ChatMessage]:
        mentions = _find_mentions(reader, query, words, first, last)
        numbers = [n for n in mentions if first <= n <= last]
        return _select_by_arrival(reader, query, numbers)

    is_room_timeline = query.within is Level.TOP and not is_direct(query.conversation)
    if only_mentions and is_room_timeline:
        found = mentioning(mention_words(query.person, query.devices))
    else:
        is_counted, parameters = unread_filter(query)
        where = f"{is_counted} AND n BETWEEN :low AND :high ORDER BY n DESC"
        found = reader.select(where, MAX_CANDIDATES, low=first, high=last, **parameters)
    latest = list(islice(_still_visible(reader, found), MAX_COUNT))
    if len(latest) < MAX_COUNT or not is_room_timeline:
        return latest
    by_name = _still_visible(reader, mentioning([query.person]))
    return latest + [message for message in by_name if message.n < latest[-1].n]


def mentioned_by_edits(
    reader: Reader, query: UnreadQuery, first: int, last: int
) -> list[ChatMessage]:
    """
    Return the older messages to which these arrivals have added a mention.

    They need not be unread, because a screen reads other messages without any input.
    """

    def mentioning(low: int, high: int) -> set[int]:
        entries = _mentioning_between(reader, query, low, high)
        return {each.n for each in reader.edits_as_targets(entries, query.part)}

    edited = {n for n in mentioning(first, last) if n < first}
    if not edited:
        return []
    # Correcting another word must not repeat the notification.
    edited -= mentioning(min(edited), first - 1)
    as_if_unread = replace(query, bookmark=Bookmark())
    messages = _select_by_arrival(reader, as_if_unread, edited)
    return [
        message
        for message in _still_visible(reader, messages)
        if is_mention(message, query.person, is_member=query.is_member)
    ]


def invitations_between(
    reader: Reader, query: UnreadQuery, first: int, last: int
) -> list[ChatMessage]:
    """Return the person's invitations to a private room, in a range of arrivals."""
    entries = _mentioning_between(reader, query, first, last)
    return [each for each in entries if isinstance(each.body, Invitation)]


def recent_mentions(
    reader: Reader,
    readable: Readable,
    *,
    devices: tuple[AuthorKey, ...],
    joined: Collection[PublicRoom],
    muted: frozenset[PersonId],
    limit: int,
    before: int | None = None,
) -> list[ChatMessage]:
    """
    Return the latest room messages that mention a person or reply to them.

    Both read and unread messages are included.

    Args:
        reader: The reader to query.
        readable: The person and their rooms.
        devices: The person's devices, by which the replies to the person are found.
        joined: The public rooms that the person is in.
        muted: The people whose messages are left out.
        limit: The maximum number of messages. They are returned in order of arrival.
        before: If given, return only the messages with a lower arrival number.
    """
    person = readable.person
    is_readable, parameters = scope_filter(readable)
    end = MAX_INTEGER if before is None else before
    parameters["end"] = end
    in_rooms = select_mentioning(
        reader,
        mention_words(person, devices),
        f"{is_readable} AND type != '{ConversationKind.DIRECT}' AND {_FROM_OTHERS}"
        " AND (n < :end OR target IS NOT NULL)",
        {"person": person, "ignored": json.dumps(list(muted)), **parameters},
    )
    limiter = PageLimiter()
    found: dict[int, ChatMessage] = {}
    targets = reader.edits_as_targets(load_mentioning(reader, in_rooms))
    for message in _still_visible(reader, targets):
        room = message.conversation
        is_member = room in joined or not isinstance(room, PublicRoom)
        is_new = message.n < end and message.n not in found
        if is_new and is_mention(message, person, is_member=is_member):
            found[message.n] = limiter.fit(message)
        # An edit brings up its message ahead of newer ones, which must not be skipped.
        may_be_full = len(found) >= limit and not message.edited
        if may_be_full and sum(n >= message.n for n in found) >= limit:
            break
    return [found[n] for n in sorted(found)[-limit:]]


def is_mention(message: ChatMessage, person: PersonId, *, is_member: bool) -> bool:
    """
    Return whether a message is a direct message to, mention of or reply to a person.

    The person's own messages and deleted messages never are. ``@here`` counts only if
    the person is in the message's room, as ``is_member`` says.
    """
    if message.sender == person or message.redacted:
        return False
    if isinstance(message.body, Addition):
        return message.body.person == person
    if not isinstance(message.body, MarkedUp):
        return False
    if is_direct(message.conversation):
        return True
    if message.parent is not None and message.parent.sender == person:
        return True
    spans = message.formatting
    if spans is None:
        return False
    return person in mentioned_people(spans) or (is_member and mentions_here(spans))


def _parameters(query: UnreadQuery) -> dict[str, object]:
    """Return the parameters of ``_IS_UNSEEN`` and ``_HAS_COUNT``."""
    return {
        "person": query.person,
        "bookmark": query.bookmark.id,
        "ignored": json.dumps(list(query.muted_people)),
        "first_order_key": to_signed(query.first_order_key),
    }


def _size_of(unread: Unread) -> int:
    skippable = unread.query.bookmark.skippable
    pairs = len(unread.threads) + len(skippable.timeline) + len(skippable.threads)
    return 40 * (len(unread.messages) + len(unread.mentions)) + 250 * pairs


def _is_outdated(reader: Reader, count: Unread) -> bool:
    """
    Return whether anything but unread messages, in order, has arrived since a count.

    Other entries can change earlier messages, or be worth adding to ``Skippable``.
    """
    in_conversation, parameters = scope_filter(count.query.conversation)
    found = reader.database.execute(
        f"""
        SELECT 1 FROM entries CROSS JOIN feeds ON feeds.id = feed
        WHERE {in_conversation} AND n > :newest
            AND NOT ({Level.TOP} AND {_IS_UNSEEN} AND NOT late) LIMIT 1
        """,
        {"newest": count.newest, **parameters, **_parameters(count.query)},
    )
    return found.fetchone() is not None


def _between(one: int, other: int) -> Ranges:
    return span(min(one, other) + 1, max(one, other) - 1)


def _longest(ranges: Ranges) -> Ranges:
    by_length = sorted(ranges, key=lambda pair: pair[0] - pair[1])
    return Ranges(sorted(by_length[:MAX_SKIPPABLE_RANGES]))


def _count_replies(
    reader: Reader, query: UnreadQuery, threads: list[Thread]
) -> dict[EntryId, int]:
    """Count the unread replies in threads, and stop at ``MAX_CANDIDATES`` in all."""
    scope = query.part or query.conversation
    unread: defaultdict[EntryId, set[int]] = defaultdict(set)
    for message in marked_messages(reader, replace(query, within=Level.REPLIES)):
        unread[thread_of(reader, message, scope).first.id].add(message.n)
    remaining = MAX_CANDIDATES
    for thread in threads:
        found = _find_unread(reader, replace(query, within=thread), MAX_SEQ)
        unread[thread.first.id].update(found)
        remaining -= len(found)
        if remaining <= 0:
            break
    return {id: min(len(each), MAX_COUNT) for id, each in unread.items() if each}


def _is_within(message: ChatMessage, within: Level | Thread | None) -> bool:
    if isinstance(within, Thread):
        return message.thread == within.first
    return within in (None, Level.of(message))


def _newest_first(numbers: Collection[int]) -> tuple[int, ...]:
    return tuple(sorted(set(numbers), reverse=True)[:MAX_COUNT])


def _find_unread(reader: Reader, query: UnreadQuery, newest: int) -> tuple[int, ...]:
    is_counted, parameters = unread_filter(query)
    arrivals = chain.from_iterable(
        reader.database.execute(
            f"""
            SELECT n, order_key FROM entries CROSS JOIN feeds ON feeds.id = feed
            WHERE {is_counted} AND n BETWEEN :low AND :high
            ORDER BY n DESC LIMIT {MAX_CANDIDATES}
            """,
            {"low": low, "high": high, **parameters},
        )
        for low, high in reversed(query.gaps.within(1, newest))
    )
    found: list[int] = []
    while len(found) < MAX_COUNT and (step := dict(islice(arrivals, MAX_COUNT))):
        removed = removed_among(reader, query.conversation, step)
        found += (n for n in step if n not in removed)
    return tuple(found[:MAX_COUNT])


def _find_mentions(
    reader: Reader,
    query: UnreadQuery,
    words: list[str],
    oldest: int,
    newest: int = sys.maxsize,
) -> tuple[int, ...]:
    """Find the unread mentions in the timeline, in a range of arrival numbers."""
    words = words_since(reader, query.conversation, words, oldest - MAX_EDIT_LEAD)
    if not words:
        return ()
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    candidates = select_mentioning(
        reader,
        words,
        f"{in_conversation} AND n >= :oldest - {MAX_EDIT_LEAD} AND {Level.TOP}"
        f" AND (kind = '{MessageKind.EDIT}' AND {_FROM_OTHERS}"
        f" OR n <= :newest AND {_IS_UNSEEN})",
        {"oldest": oldest, "newest": newest, **parameters, **_parameters(query)},
    )
    found: set[int] = set()
    while len(found) < MAX_COUNT:
        step = list(islice(candidates, MAX_COUNT - len(found)))
        if not step:
            break
        certain = _certain_mentions(reader, query, step)
        found |= certain
        doubtful = [each for each in step if each.n not in certain]
        if doubtful:
            found |= _check_mentions(reader, query, doubtful)
    return tuple(found)


def _certain_mentions(
    reader: Reader, query: UnreadQuery, candidates: list[Mentioning]
) -> set[int]:
    """Return the unread messages that name the person, and still have their text."""
    if query.within not in (Level.TOP, None):
        return set()
    words = (query.person, EVERYONE) if query.is_member else (query.person,)
    numbers = {
        reference: each.n
        for each in candidates
        if each.word in words and each.is_plain
        for reference in each.references()
    }
    changed = {numbers[each] for each in with_changed_text(reader, numbers)}
    return set(numbers.values()) - changed


def _check_mentions(
    reader: Reader, query: UnreadQuery, candidates: list[Mentioning]
) -> set[int]:
    """Return the unread messages behind some candidates that mention the person."""
    edits = load_mentioning(reader, [each for each in candidates if each.target])
    numbers = [each.n for each in candidates if not each.target]
    numbers += (each.n for each in reader.edits_as_targets(edits, query.part))
    # The message to which an edit has added a mention may have been read.
    unread = _select_by_arrival(reader, query, numbers)
    return {
        message.n
        for message in _still_visible(reader, unread)
        if is_mention(message, query.person, is_member=query.is_member)
    }


def _mentioning_between(
    reader: Reader, query: UnreadQuery, first: int, last: int
) -> Iterator[ChatMessage]:
    """Yield the entries that may mention the person, in a range of arrival numbers."""
    in_conversation, parameters = scope_filter(query.part or query.conversation)
    candidates = select_mentioning(
        reader,
        [query.person, EVERYONE],
        f"{in_conversation} AND n BETWEEN :first AND :last AND {_FROM_OTHERS}",
        {"first": first, "last": last, **parameters, **_parameters(query)},
    )
    return load_mentioning(reader, candidates)


def _select_by_arrival(
    reader: Reader, query: UnreadQuery, numbers: Collection[int]
) -> Iterator[ChatMessage]:
    """Yield the messages with these arrival numbers that can count as unread."""
    is_counted, parameters = unread_filter(query)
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
        for message in apply_amendments(reader, step):
            if not message.redacted:
                yield message
