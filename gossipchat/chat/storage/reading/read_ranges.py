"""
Describe the messages that a person has just read as ranges for their read set.

A range may include a feed's entries in other conversations and threads, which keeps the
ranges few. It never includes an entry that could yet turn out to be an unread message:
one that is missing, withheld or not decrypted.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, pairwise
from operator import itemgetter

from msgspec.structs import replace

from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.protocol.core.shared_items import AUTHOR_PREFIX_BYTES, ReadRange
from gossipchat.chat.storage.engine.columns import to_unsigned
from gossipchat.chat.storage.log.feeds import read_ranges
from gossipchat.chat.storage.messages.reader import Reader
from gossipchat.chat.storage.messages.scopes import scope_filter
from gossipchat.chat.storage.reading.read_sets import THREAD_KEY, end_of_earlier_range
from gossipchat.chat.storage.reading.unread import (
    CAN_BE_UNREAD,
    RANGE_BOUNDS,
    UnreadQuery,
    unread_filter,
)
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span

MAX_BRIDGED_ENTRIES = 1000
"""Number of a feed's earlier entries that are examined to join a new range to the one
before it. After a longer silence, the read set just gets another row."""

BLOCK_LENGTH = 128
"""Number of a feed's entries that are examined together. A feed interleaves many
conversations, which share the result for each block when all are marked as read."""


def ranges_covering(
    reader: Reader, query: UnreadQuery, arrivals: Ranges
) -> list[ReadRange]:
    """
    Return ranges that cover exactly a query's unread messages among some arrivals.
    """
    is_unread, parameters = unread_filter(query)
    rows = reader.database.execute(
        f"""
        SELECT feed, thread, {THREAD_KEY}, author, epoch, seq, order_key
        FROM json_each(:arrivals) CROSS JOIN entries CROSS JOIN feeds ON feeds.id = feed
        WHERE n BETWEEN {RANGE_BOUNDS} AND {is_unread} ORDER BY +feed, +thread, seq
        """,
        {"arrivals": json.dumps(arrivals.intersection(query.gaps)), **parameters},
    )
    ranges: list[ReadRange] = []
    for feed_and_thread, group in groupby(rows, key=itemgetter(slice(5))):
        feed_row, thread_row, thread_key, author, epoch = feed_and_thread
        messages = [(seq, to_unsigned(order_key)) for *_, seq, order_key in group]
        whole = ReadRange(
            thread=thread_key,
            author=author[:AUTHOR_PREFIX_BYTES],
            epoch=to_unsigned(epoch),
            first=messages[0][0],
            last=messages[-1][0],
            order_key=0,
        )
        earlier = end_of_earlier_range(reader.database, query.bookmark.id, whole)
        first = max(earlier + 1, whole.first - MAX_BRIDGED_ENTRIES)
        bounds = {"feed": feed_row, "first": first, "last": whole.last}
        seqs = [seq for seq, _ in messages]
        allowed = _known_entries(reader, query, bounds, seqs).minus(
            _other_messages(reader, query, arrivals, {"thread": thread_row, **bounds})
        )
        ranges += _divide(whole, messages, allowed)
    return ranges


def _known_entries(
    reader: Reader, query: UnreadQuery, bounds: dict[str, int], seqs: Sequence[int]
) -> Ranges:
    """
    Return the entries in part of a feed that hide no message of the conversation.

    It need only have the runs that lead up to ``seqs``, which are sorted.
    """
    execute = reader.database.execute
    in_bounds = "feed = :feed AND seq BETWEEN :first AND :last"
    if not isinstance(query.conversation, PublicRoom):
        # Any other entry may be a message whose key has not arrived.
        return _shown_entries(reader, bounds["feed"], bounds["first"], seqs)
    stored = Ranges(read_ranges(reader.database, bounds["feed"]))
    withheld = execute(f"SELECT seq, seq FROM withheld WHERE {in_bounds}", bounds)
    return stored.within(bounds["first"], bounds["last"]).minus(
        NO_RANGES.union(Ranges(withheld))
    )


def _shown_entries(
    reader: Reader, feed: int, first: int, seqs: Sequence[int]
) -> Ranges:
    """Return the unbroken runs of entries that lead to ``seqs`` and can be shown."""

    def read(low: int, high: int) -> Ranges:
        rows = reader.database.execute(
            "SELECT seq, seq FROM entries WHERE feed = ? AND seq BETWEEN ? AND ?"
            f" AND kind != '{MessageKind.VOID}'",
            (feed, low, high),
        )
        return NO_RANGES.union(Ranges(rows))

    shared = reader.shared()
    parts: list[tuple[int, int]] = []
    for previous, seq in pairwise([first, *seqs]):
        # Whatever precedes a hole cannot be in a range with this message.
        end = seq
        while end >= previous:
            start = end - end % BLOCK_LENGTH
            bounds = (max(start, first), min(start + BLOCK_LENGTH - 1, seqs[-1]))
            key = (_shown_entries, feed, *bounds)
            block = shared.get(key, partial(read, *bounds), _size_of)
            index = bisect_right(block, end, key=itemgetter(0)) - 1
            if index < 0 or block[index][1] < end:
                break
            parts.append((block[index][0], end))
            end = block[index][0] - 1
    return NO_RANGES.union(Ranges(parts))


def _size_of(ranges: Ranges) -> int:
    return 120 * len(ranges)


def _other_messages(
    reader: Reader, query: UnreadQuery, arrivals: Ranges, bounds: dict[str, int]
) -> Ranges:
    """Return a timeline's or thread's messages in part of a feed, except for some."""
    in_conversation, parameters = scope_filter(query.conversation)
    # After a dismissal, few messages are left, but the part of the feed may be long.
    index = "entries_by_arrival" if arrivals.prefix else "entries_by_id"
    rows = reader.database.execute(
        f"""
        SELECT seq, seq FROM entries INDEXED BY {index}
        WHERE feed = :feed AND seq BETWEEN :first AND :last AND n > :prefix
            AND {in_conversation} AND thread IS :thread AND {CAN_BE_UNREAD}
            AND NOT erased AND sender != :person AND NOT EXISTS (
                SELECT 1 FROM json_each(:arrivals) WHERE n BETWEEN {RANGE_BOUNDS}
            )
        """,
        {
            "prefix": arrivals.prefix,
            "arrivals": json.dumps(arrivals),
            "person": query.person,
            **bounds,
            **parameters,
        },
    )
    return NO_RANGES.union(Ranges(rows))


def _divide(
    whole: ReadRange, messages: Sequence[tuple[int, int]], allowed: Ranges
) -> Iterator[ReadRange]:
    """Cover some messages with as few ranges as possible, within ``allowed``."""
    current: ReadRange | None = None
    for seq, order_key in messages:
        index = bisect_right(allowed, seq, key=itemgetter(0)) - 1
        low, high = allowed[index] if index >= 0 else (seq, seq)
        first = low if span(low, high).covers(seq) else seq
        if current is not None and first <= current.last:
            # Keys rise within a feed, unless a message has one that nobody adopts.
            if order_key >= current.order_key:
                current = replace(current, last=seq, order_key=order_key)
                continue
            first = current.last + 1
        if current is not None:
            yield current
        current = replace(whole, first=first, last=seq, order_key=order_key)
    if current is not None:
        yield current
