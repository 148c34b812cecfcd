"""
Read pages of messages, in display order or in order of arrival.

A page is read in two steps. The first selects the entries as they were written, and the
second brings them up to date (see ``amendments``).
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from math import inf
from typing import Literal

from msgspec.structs import replace

from gossipchat.base.errors import PositionError
from gossipchat.base.types import (
    MAX_SEQ,
    EntryId,
    FeedId,
    PageBound,
    SortPosition,
)
from gossipchat.chat.model.bodies import MessageKind, Pin
from gossipchat.chat.model.message import (
    ChatMessage,
    Expiries,
    ExpiryNotice,
    StreamPosition,
)
from gossipchat.chat.storage.engine.columns import to_signed, to_unsigned
from gossipchat.chat.storage.engine.database import fetch_value
from gossipchat.chat.storage.engine.marks import get_mark
from gossipchat.chat.storage.messages.amendments import (
    apply_amendments,
    read_target,
    without_content,
)
from gossipchat.chat.storage.messages.reader import (
    MAX_INTEGER,
    NEWEST_FIRST,
    OLDEST_FIRST,
    Reader,
    in_display_order,
)
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.messages.scopes import (
    ConversationScope,
    Scope,
    Thread,
    scope_filter,
)
from gossipchat.chat.storage.messages.shared_results import size_of_messages
from gossipchat.chat.storage.schema.messages import (
    IS_PIN,
    IS_TOPIC,
    MAY_HAVE_ATTACHMENT,
    kind_in,
)
from gossipchat.cluster.effects import Gap

MAX_PAGE_BYTES = 4 * 1024 * 1024
"""Size of a page's content beyond which its remaining messages are elided."""

MESSAGES_PER_STEP = 128
"""Number of messages that are loaded at a time for a page. This limits the memory in
use before ``MAX_PAGE_BYTES`` is applied."""

NEIGHBORS_OF_A_DATE = 16
"""Number of messages on each side of a date that decide where in a conversation that
date lies. They outvote the few that have a wrong time."""

MAX_EXPIRY_NOTICES = 128
"""Number of expiry notices that are read at a time."""

_INDEX_FOR_KIND = {IS_TOPIC: "topics", IS_PIN: "pins"}

_TIME_ORDER = ("wall", "order_key", "author", "epoch", "seq")


class PageLimiter:
    """
    Limit the memory that one page of messages takes.

    Shortening the page would make it look like the end of the history. The page keeps
    all of its messages instead, but those beyond the limit have no content.
    """

    def __init__(self) -> None:
        self._size = 0

    def fit(self, message: ChatMessage) -> ChatMessage:
        """
        Return the page's next message, stripped of its content if the page is full.

        A stripped message has ``is_elided`` set.
        """
        if self._size >= MAX_PAGE_BYTES:
            return replace(without_content(message), is_elided=True)
        self._size += message.content_size
        return message


def read_messages(
    reader: Reader, scope: Scope, since: int | None, limit: int
) -> list[ChatMessage]:
    """
    Return a page of messages in order of arrival.

    Args:
        reader: The connection to read from.
        scope: The conversations to read.
        since: Return the first messages after this arrival number. If this is None,
            return the most recent messages.
        limit: The maximum number of messages.
    """
    where, parameters = scope_filter(scope)
    where += " ORDER BY n DESC" if since is None else " AND n > :since ORDER BY n"
    page = _shared_page(reader, reader.select(where, limit, since=since, **parameters))
    return page[::-1] if since is None else page


def read_news(
    reader: Reader, scope: Scope, after: StreamPosition | None, limit: int
) -> list[ChatMessage]:
    """Like ``read_messages``, but in the order of streams: history, then news."""
    where, parameters = scope_filter(scope)
    where += " AND news_number != 0"
    if after is None:
        where += " ORDER BY news_number DESC, n DESC"
    else:
        where += " AND (news_number, n) > (:news_number, :n) ORDER BY news_number, n"
        parameters |= after._asdict()
    index = "news" if isinstance(scope, ConversationScope) else "all_news"
    page = _shared_page(reader, reader.select(where, limit, index, **parameters))
    return page[::-1] if after is None else page


def find_stream_position(reader: Reader, n: int) -> StreamPosition:
    """
    Return the position of the message with an arrival number.

    If it has none, the result precedes every message that arrived after it.
    """
    database = reader.database
    next_number = get_mark(database, "news") + 1
    for table in ("entries", "expiry_notices"):
        own = fetch_value(database, f"SELECT news_number FROM {table} WHERE n = ?", n)
        if own:
            return StreamPosition(own, n)
    last_deleted = _last_deleted(database)
    if n and n == last_deleted.n:
        return last_deleted
    query = "SELECT min(news_number) FROM entries WHERE n > ? AND news_number != 0"
    next_number = fetch_value(database, query, n) or next_number
    query = "SELECT min(news_number) FROM expiry_notices WHERE n > ?"
    next_number = min(next_number, fetch_value(database, query, n) or next_number)
    if 0 < n <= get_mark(database, "expired_n"):
        next_number = min(next_number, last_deleted.news_number)
    return StreamPosition(next_number, 0)


def find_resume_position(reader: Reader, token: str) -> StreamPosition:
    """Resolve a ``ChatMessage.resume_token``, or raise ``PositionError``."""
    match = re.fullmatch(r"([1-9][0-9]{0,17})-([0-9]{1,18})", token)
    if match is None:
        raise PositionError("position must be the position field of a message")
    number, arrived_ms = map(int, match.groups())
    query = """
        SELECT arrived FROM entries WHERE news_number = ?1 AND news_number != 0
        UNION ALL SELECT arrived FROM expiry_notices WHERE news_number = ?1
    """
    stored_ms = fetch_value(reader.database, query, number)
    last_deleted = _last_deleted(reader.database)
    has_expired = stored_ms is None and number <= last_deleted.news_number
    if has_expired or stored_ms == arrived_ms:
        return StreamPosition(news_number=number + 1, n=0)
    raise PositionError(
        f"cannot resume after position {token}, because its message was discarded, or"
        " this node's data was restored or replaced: start again without it"
    )


def read_expiries(reader: Reader, after: StreamPosition) -> Expiries:
    """Return what retention means for a stream that is at a position."""
    rows = reader.database.execute(
        "SELECT news_number, n, arrived FROM expiry_notices"
        " WHERE (news_number, n) > (?, ?) ORDER BY news_number LIMIT ?",
        (*after, MAX_EXPIRY_NOTICES),
    )
    notices = tuple(
        ExpiryNotice(stream_position=StreamPosition(number, n), arrived_ms=arrived_ms)
        for number, n, arrived_ms in rows.fetchall()
    )
    # This is read last, because a notice that is deleted meanwhile raises it.
    return Expiries(notices=notices, last_deleted=_last_deleted(reader.database))


def _last_deleted(database: sqlite3.Connection) -> StreamPosition:
    query = """
        SELECT coalesce((SELECT value FROM marks WHERE what = 'expired_news'), 0),
            coalesce((SELECT value FROM marks WHERE what = 'expired_news_n'), 0)
    """
    return StreamPosition._make(database.execute(query).fetchone())


def read_history(
    reader: Reader,
    conversation: ConversationScope,
    after: PageBound | int | None,
    before: PageBound | int | None,
    limit: int,
    from_oldest: bool,
    kinds: Sequence[MessageKind] | None,
    within: Level | Thread | None = None,
) -> list[ChatMessage]:
    """
    Return a page of messages in display order, oldest first.

    Each bound is exclusive. It can be a message's ID or position, a time in
    Unix milliseconds, or None. A time stands for the position in the conversation
    at which the displayed times pass it.

    Args:
        reader: The connection to read from.
        conversation: The conversation.
        after: The lower bound.
        before: The upper bound.
        limit: The maximum number of messages.
        from_oldest: Whether to return the oldest messages within the bounds instead
            of the newest.
        kinds: The kinds of message to include, or None for all kinds.
        within: The part of the conversation to read, if not all of it. A thread
            includes its first message.

    Raises:
        UsageError: An ID is ambiguous, or is not a message in the conversation.
    """
    in_conversation, parameters = scope_filter(conversation)
    conditions = [in_conversation]
    if kinds is not None:
        conditions.append(kind_in(kinds))
    if after is not None:
        conditions.append(bound_condition(reader, conversation, ">", after))
    if before is not None:
        conditions.append(bound_condition(reader, conversation, "<", before))

    order = OLDEST_FIRST if from_oldest else NEWEST_FIRST
    where = " AND ".join(conditions)
    # With OR, SQLite would not read the replies in the order of their index.
    parts = [
        reader.select(f"{where} AND {part} {order}", limit, index, **parameters)
        for part, index in _page_parts(within, kinds, from_oldest=from_oldest)
    ]
    page = build_page(reader, islice(chain(*parts), max(limit, 0)))
    return page if from_oldest else page[::-1]


def read_attachments(
    reader: Reader, scope: Scope, before: int | None, limit: int
) -> list[ChatMessage]:
    """
    Return the most recent messages that have attachments, in order of arrival.

    If ``before`` is given, only messages with a lower arrival number are included.
    """
    in_scope, parameters = scope_filter(scope)
    parameters["before"] = min(MAX_INTEGER if before is None else before, MAX_INTEGER)
    where = f"{MAY_HAVE_ATTACHMENT} AND {in_scope} AND n < :before ORDER BY n DESC"
    candidates = reader.select(where, MAX_SEQ, **parameters)
    limiter = PageLimiter()
    page: list[ChatMessage] = []
    # An admin may have hidden some of the candidates.
    while step := list(
        islice(candidates, max(min(limit - len(page), MESSAGES_PER_STEP), 0))
    ):
        current = apply_amendments(reader, step)
        page += (limiter.fit(each) for each in current if each.attachment)
    return page[::-1]


def read_pinned(
    reader: Reader, conversation: ConversationScope, limit: int
) -> list[ChatMessage]:
    """Return the messages that were pinned most recently, in display order."""
    in_conversation, parameters = scope_filter(conversation)
    pins = reader.database.execute(
        f"""
        SELECT n, target FROM entries INDEXED BY pins
        CROSS JOIN feeds ON feeds.id = feed WHERE {in_conversation} AND {IS_PIN}
        {NEWEST_FIRST}
        """,
        parameters,
    )
    limiter = PageLimiter()
    found: dict[EntryId, ChatMessage] = {}
    examined: set[bytes] = set()
    for n, target in pins:
        if len(found) >= limit:
            break
        if target in examined:
            continue
        (pin,) = reader.select("n = :n", 1, n=n)
        if not isinstance(pin.body, Pin) or not pin.body.is_pinned:
            continue
        examined.add(target)
        message = read_target(reader, pin)
        if message is not None and message.pinned_by and message.id not in found:
            found[message.id] = limiter.fit(message)
    return in_display_order(found.values())


def build_page(reader: Reader, entries: Iterator[ChatMessage]) -> list[ChatMessage]:
    """Return the current state of selected entries, within ``MAX_PAGE_BYTES``."""
    limiter = PageLimiter()
    page: list[ChatMessage] = []
    while step := list(islice(entries, MESSAGES_PER_STEP)):
        page += map(limiter.fit, apply_amendments(reader, step))
    return page


def _shared_page(reader: Reader, entries: Iterator[ChatMessage]) -> list[ChatMessage]:
    """Like ``build_page``, for entries that other streams are probably reading too."""
    shared = reader.shared()
    limiter = PageLimiter()
    page: list[ChatMessage] = []
    while step := list(islice(entries, MESSAGES_PER_STEP)):
        key = (_shared_page, *(entry.n for entry in step))
        amend = partial(apply_amendments, reader, step)
        page += map(limiter.fit, shared.get(key, amend, size_of_messages))
    return page


def _page_parts(
    within: Level | Thread | None,
    kinds: Sequence[MessageKind] | None,
    *,
    from_oldest: bool,
) -> list[tuple[str, str | None]]:
    """Return the SQL condition and index of each part of a page, in reading order."""
    if not isinstance(within, Thread):
        index = _INDEX_FOR_KIND.get(kind_in(kinds or ()), "entries_by_order")
        return [(within or "TRUE", index)]
    parts: list[tuple[str, str | None]] = [(f"n = {within.first_n or 0}", None)]
    if within.row is not None:
        parts.append((within.has_reply, "thread_by_order"))
    return parts if from_oldest else parts[::-1]


# --- The bounds of a page -------------------------------------------------------------


def bound_condition(
    reader: Reader,
    conversation: ConversationScope,
    operator: Literal["<", ">"],
    bound: PageBound | int,
) -> str:
    """
    Build the SQL condition for the upper or lower bound of a page of history.

    The condition includes a term that lets SQLite use the order key index.
    """
    position: SortPosition | None
    if isinstance(bound, int):
        position = resolve_date(reader, conversation, operator, bound)
    else:
        position = _position_of(reader, bound, conversation)
    if position is None:
        return "TRUE"
    order_key = to_signed(position.order_key)
    author, epoch, seq = position.id
    sort_key = f"({order_key}, x'{author.hex()}', {to_signed(epoch)}, {seq})"
    return (
        f"order_key {operator}= {order_key}"
        f" AND (order_key, author, epoch, seq) {operator} {sort_key}"
    )


def resolve_date(
    reader: Reader,
    conversation: ConversationScope,
    operator: Literal["<", ">"],
    wall_ms: int,
) -> SortPosition | None:
    """
    Find the message that takes the place of a date as an exclusive bound.

    Times need not rise in display order, so this chooses the bound that puts the
    fewest of the nearby messages on the wrong side. A tie favors including them.

    Returns:
        The message's position, or None if no message has to be excluded.
    """
    opposite = "<=" if operator == ">" else ">="
    included = _nearest_in_time(reader, conversation, operator, wall_ms)
    excluded = _nearest_in_time(reader, conversation, opposite, wall_ms)
    bound = None
    score = 0
    best_score = 0
    # Start at the end of the conversation that the bound cuts off.
    for position in sorted(included | excluded, reverse=operator == "<"):
        score += 1 if position in excluded else -1
        if score > best_score:
            best_score = score
            bound = position
    return bound


def _nearest_in_time(
    reader: Reader, conversation: ConversationScope, operator: str, wall_ms: int
) -> set[SortPosition]:
    in_conversation, parameters = scope_filter(conversation)
    direction = "ASC" if operator.startswith(">") else "DESC"
    order = ", ".join(f"{column} {direction}" for column in _TIME_ORDER)
    nearest = reader.select(
        f"{in_conversation} AND wall {operator} :wall ORDER BY {order}",
        NEIGHBORS_OF_A_DATE,
        "entries_by_time",
        wall=min(max(wall_ms, -1), MAX_INTEGER),
        **parameters,
    )
    return {message.position for message in nearest}


def _position_of(reader: Reader, bound: PageBound, scope: Scope = None) -> SortPosition:
    if isinstance(bound, SortPosition):
        return bound
    return reader.require_message(bound, scope).position


# --- Missing messages -----------------------------------------------------------------


def gaps_in(
    reader: Reader,
    page: Sequence[ChatMessage],
    before: PageBound | None,
    limit: int,
    gaps: Iterable[Gap],
    after: PageBound | None = None,
) -> list[Gap]:
    """
    Return the gaps in the log that could hide messages from a page of history.

    The messages on either side of a gap determine the period that it could cover.

    Args:
        reader: The connection to read from.
        page: The result of ``read_history`` for the given bounds and limit.
        before: The page's upper bound.
        limit: The page's limit.
        gaps: The ranges of entries that this node is missing.
        after: The page's lower bound, if it was read forward from there.
    """
    is_full = bool(page) and len(page) >= limit
    if after is None:
        page_start = page[0].order_key if is_full else 0
        page_end = _position_of(reader, before).order_key if before else inf
    else:
        page_start = _position_of(reader, after).order_key
        page_end = page[-1].order_key if is_full else inf
    return [
        gap
        for gap in gaps
        if _order_key_after(reader, gap) >= page_start
        and _order_key_before(reader, gap) <= page_end
    ]


def _order_key_after(reader: Reader, gap: Gap) -> float:
    order_key = _first_order_key(reader, gap.feed, f"seq > {gap.last} ORDER BY seq")
    return (gap.max_order_key or inf) if order_key is None else order_key


def _order_key_before(reader: Reader, gap: Gap) -> int:
    return (
        _first_order_key(reader, gap.feed, f"seq < {gap.first} ORDER BY seq DESC") or 0
    )


def _first_order_key(reader: Reader, feed: FeedId, where: str) -> int | None:
    order_key = fetch_value(
        reader.database,
        "SELECT order_key FROM feeds CROSS JOIN entries ON feed = feeds.id"
        f" WHERE author = ? AND epoch = ? AND {where} LIMIT 1",
        feed.author,
        to_signed(feed.epoch),
    )
    return None if order_key is None else to_unsigned(order_key)
