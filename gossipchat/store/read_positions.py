"""
Tell a person's other devices which messages have been read on this one.

A node records what has been read as ranges of arrival numbers, which mean nothing on
another node. A place in the display order would not do either: after a partition,
unread messages sort among those that have been read. A ``ReadPosition`` is therefore a
version vector, with the sequence number of the last message that has been read *in each
feed*, and the gaps before it.

A feed's thread replies have an element of their own, because they are read separately.

Every node stores what a device publishes, and a large room has hundreds of feeds. The
vector is therefore divided into *pages*, and reading usually rewrites only one of them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from operator import attrgetter
from typing import Annotated, NamedTuple

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from gossipchat.chat.model.bodies import HISTORY_KINDS
from gossipchat.chat.model.conversation import Conversation
from gossipchat.chat.model.entries import try_decode
from gossipchat.log.entry import MAX_ORDER_KEY, MAX_SEQ, MAX_WALL_MS
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.store.database import fetch_value, kind_in, to_signed, to_unsigned
from gossipchat.store.feeds import read_ranges
from gossipchat.store.reader import Reader, scope_filter
from gossipchat.store.rows import Level

MAX_FEEDS = 768
"""Number of feeds that a position lists. 200 people write to about 400 at a time, so
the feeds that are left out have been silent for a year or so."""

FEEDS_PER_PAGE = 32
MAX_PAGES = 32
"""This leaves a quarter of the space free, so that some page always has room."""

MAX_GAPS = 3
"""Number of unread ranges that a position lists for a feed. Beyond that, the closest
ones are joined, so that the other devices count a few messages as unread again."""

_MAX_SHORT_SEQ = 2**32 - 1
"""Higher sequence numbers take so much space that a page can hold only one gap per
feed. No honest feed gets that far."""

MAX_EXAMINED_AFTER_CLOSING = 1000


def _tag(epoch: str) -> str:
    """Build an SQL expression on ``feeds`` for a feed's name in a position, in hex."""
    return f"hex(substr(author, 1, 6)) || printf('%08X', {epoch} & 0xFFFFFFFF)"


_TAGS = {Level.TOP: _tag("epoch"), Level.REPLIES: _tag("~epoch")}

_TAG = _tag(f"iif({Level.TOP}, epoch, ~epoch)")
"""The name under which a position lists a row of ``entries``."""


def _field(index: int) -> str:
    return f"json_extract(:read_positions, '$.x' || {_TAG} || '[{index}]')"


_IS_OUTSIDE_GAPS = " AND ".join(
    f"seq NOT BETWEEN {_field(index)} AND {_field(index + 1)}"
    for index in range(2, 2 + 2 * MAX_GAPS, 2)
)

IS_UNREAD_ELSEWHERE = f"""(
    :read_positions IS NULL OR NOT coalesce(
        seq <= {_field(0)} AND order_key <= {_field(1)} AND {_IS_OUTSIDE_GAPS},
        order_key <= json_extract(:read_positions, '$.floor')
    ) AND order_key >= json_extract(:read_positions, '$.from')
)"""
"""An SQL condition on ``entries`` and ``feeds`` that matches the messages which the
person has not read on another device. See ``positions_parameter``."""

RANGE_BOUNDS = "json_extract(value, '$[0]') AND json_extract(value, '$[1]')"
"""The SQL operands of ``BETWEEN`` for a row of ``json_each`` over some ``Ranges``."""

_Unsigned = Annotated[int, Meta(ge=0)]
_Seq = Annotated[int, Meta(ge=0, le=MAX_SEQ)]
_Tag = Annotated[bytes, Meta(min_length=10, max_length=10)]

_HAS_TEXT = kind_in(HISTORY_KINDS)


class FeedPosition(Struct, frozen=True, array_like=True):
    """The messages of one feed that have been read in a conversation."""

    last: _Seq
    order_key: _Unsigned
    """The highest order key among them. As in a ``Reference``, it tells them apart from
    the messages that have the same sequence numbers on another branch of a fork."""
    gaps: Annotated[tuple[tuple[_Seq, _Seq], ...], Meta(max_length=MAX_GAPS)] = ()
    """Ranges that include the earlier entries which had not arrived or not been read.
    Backfill delivers the newest entries first, and people skip to the end."""

    @classmethod
    def of(cls, last: int, order_key: int, unread: Ranges) -> FeedPosition:
        """Return the position that covers the entries up to ``last``, except some."""
        gaps = unread.within(1, last)
        limit = MAX_GAPS if last <= _MAX_SHORT_SEQ else 1
        if len(gaps) > limit:
            whole = span(gaps.lowest, gaps.highest)
            between = sorted(whole.minus(gaps), key=lambda pair: pair[0] - pair[1])
            gaps = whole.minus(Ranges(sorted(between[: limit - 1])))
        return cls(last=last, order_key=order_key, gaps=tuple(gaps))

    def merge(self, other: FeedPosition | None) -> FeedPosition:
        """Return the position that covers what either of two positions does."""
        if other is None:
            return self
        last = max(self.last, other.last)
        unread = span(1, last).minus(self._ranges()).minus(other._ranges())
        return FeedPosition.of(last, max(self.order_key, other.order_key), unread)

    def _ranges(self) -> Ranges:
        return span(1, self.last).minus(NO_RANGES.union(Ranges(self.gaps)))


class PageHeader(Struct, frozen=True, array_like=True):
    """The part of a page that describes the whole position when it was written."""

    version: Annotated[int, Meta(ge=0, le=2**53)] = 0
    """A number that increases with each change of the position."""
    marker: _Seq = 0
    """The arrival number up to which the reading device had read everything."""
    until_ms: Annotated[int, Meta(ge=0, le=MAX_WALL_MS)] | None = None
    """The read marker as a time, which is the form that IRC clients use."""
    floor: _Unsigned = 0
    """The order key up to which the messages of unlisted feeds count as read."""
    revision: _Seq = 0
    """The ``Bookmark.revision`` that the position was derived from."""
    replies_marker: _Seq = 0
    """Like ``marker``, for thread replies."""


class Page(PageHeader, frozen=True, array_like=True):
    """One shared value. If several pages list a feed, the newest page counts."""

    feeds: Annotated[dict[_Tag, FeedPosition], Meta(max_length=FEEDS_PER_PAGE)] = {}


class ReadPosition(Struct, frozen=True, kw_only=True):
    """How far a person has read a conversation on one device."""

    pages: tuple[bytes, ...] = ()
    """The encoded pages. They are decoded only when unread messages are counted."""
    header: PageHeader = PageHeader()
    """The header of the newest page."""
    max_order_key: int = MAX_ORDER_KEY
    """The order key beyond which the position does not apply."""
    unread_from: int = 0
    """The order key before which nothing is unread, not even in the gap of a feed."""

    @classmethod
    def of(cls, pages: Iterable[bytes]) -> ReadPosition:
        """Build a position from its encoded pages. An invalid page counts as empty."""
        pages = tuple(pages)
        headers = (try_decode(page, PageHeader) or PageHeader() for page in pages)
        header = max(headers, key=attrgetter("version"), default=PageHeader())
        return cls(pages=pages, header=header)

    def capped(self, order_key: int) -> ReadPosition:
        """
        Return a copy that covers no message with an order key above ``order_key``.
        """
        header = PageHeader(floor=min(self.header.floor, order_key))
        return ReadPosition(pages=self.pages, header=header, max_order_key=order_key)

    def feeds(self) -> dict[bytes, tuple[int, FeedPosition]]:
        """Return each listed feed's position, with the index of the page it is on."""
        pages = [try_decode(page, Page) or Page() for page in self.pages]
        oldest_first = sorted(enumerate(pages), key=lambda item: item[1].version)
        return {
            tag: (index, position)
            for index, page in oldest_first
            for tag, position in page.feeds.items()
        }


def advance_position(
    reader: Reader,
    conversation: Conversation,
    previous: ReadPosition,
    read: Mapping[Level, Ranges],
    *,
    covered: Mapping[Level, Ranges],
    until_ms: int | None,
    revision: int,
) -> dict[int, bytes]:
    """
    Extend this device's read position to cover the messages that have been read.

    Args:
        reader: The reader to query.
        conversation: The conversation.
        previous: The position that this device has published.
        read: The arrival numbers of the messages that the person has read.
        covered: Arrival numbers that ``previous`` was derived from, beyond its markers.
        until_ms: See ``PageHeader``.
        revision: See ``PageHeader``.

    Returns:
        The pages that have changed, by index.
    """
    listed = previous.feeds()
    feeds = {tag: position for tag, (_, position) in listed.items()}
    header = previous.header
    markers = {Level.TOP: header.marker, Level.REPLIES: header.replies_marker}
    changed: dict[bytes, FeedPosition] = {}
    for level, ranges in read.items():
        # The numbers start over if the database has been replaced.
        marker = markers[level] if markers[level] <= ranges.prefix else 0
        added_ranges = ranges.minus(span(1, marker)).minus(
            covered.get(level, NO_RANGES)
        )
        if added_ranges:
            changed.update(
                _newly_read(reader, conversation, level, ranges, added_ranges, feeds)
            )
        markers[level] = ranges.prefix
    for tag, position in changed.items():
        feeds[tag] = position.merge(feeds.get(tag))

    keys = sorted((position.order_key for position in feeds.values()), reverse=True)
    floor = max([header.floor, *keys[MAX_FEEDS:]])
    feeds = _above(floor, feeds)
    contents: list[dict[bytes, FeedPosition]] = [{} for _ in previous.pages]
    for tag, (index, position) in listed.items():
        if tag in feeds and tag not in changed:
            contents[index][tag] = position
    added = {tag: feeds[tag] for tag in changed if tag in feeds}
    page = Page(
        version=header.version + 1,
        marker=markers[Level.TOP],
        replies_marker=markers[Level.REPLIES],
        until_ms=until_ms,
        floor=floor,
        revision=revision,
    )
    return {
        index: msgpack.encode(replace(page, feeds=contents[index]))
        for index in _fill_emptiest_pages(contents, added)
    }


def positions_parameter(
    reader: Reader, positions: Sequence[ReadPosition]
) -> str | None:
    """
    Merge the read positions of a person's other devices into one SQL parameter.

    The result is the JSON value for ``:read_positions`` in ``IS_UNREAD_ELSEWHERE``, or
    None if there are no positions.
    """
    if not positions:
        return None
    feeds: dict[bytes, FeedPosition] = {}
    for each in positions:
        for tag, (_, position) in each.feeds().items():
            capped = replace(
                position, order_key=min(position.order_key, each.max_order_key)
            )
            feeds[tag] = capped.merge(feeds.get(tag))
    _follow_forks(reader, feeds)
    floor = max(each.header.floor for each in positions)
    combined: dict[str, object] = {"floor": to_signed(floor)}
    combined["from"] = to_signed(max(each.unread_from for each in positions))
    for tag, position in _above(floor, feeds).items():
        padding = [(0, 0)] * (MAX_GAPS - len(position.gaps))
        bounds = chain(*position.gaps, *padding)
        fields = [position.last, to_signed(position.order_key), *bounds]
        combined[f"x{tag.hex().upper()}"] = fields
    return json.dumps(combined)


def newest_order_key(reader: Reader, conversation: Conversation) -> int:
    """Return the highest order key in a conversation, or 0 if it has no messages."""
    in_conversation, parameters = scope_filter(conversation)
    query = f"SELECT max(order_key) FROM entries WHERE {in_conversation}"
    (order_key,) = reader.database.execute(query, parameters).fetchone()
    return 0 if order_key is None else to_unsigned(order_key)


def arrival_of(
    reader: Reader, conversation: Conversation, order_key: int
) -> int | None:
    """Return the arrival number of the message with an order key, if there is one."""
    in_conversation, parameters = scope_filter(conversation)
    query = (
        f"SELECT max(n) FROM entries WHERE {in_conversation} AND order_key = :order_key"
    )
    n: int | None
    (n,) = reader.database.execute(
        query, {"order_key": to_signed(order_key), **parameters}
    ).fetchone()
    return n


def first_arrival_after(
    reader: Reader, conversation: Conversation, order_key: int
) -> int | None:
    """
    Return the lowest arrival number of a conversation's messages after an order key.

    The result is None if there are no such messages. At most 1,000 are examined.
    """
    in_conversation, parameters = scope_filter(conversation)
    first: int | None
    (first,) = reader.database.execute(
        f"""
        SELECT min(n) FROM (
            SELECT n FROM entries WHERE {in_conversation} AND order_key > :order_key
                AND {_HAS_TEXT}
            ORDER BY order_key LIMIT {MAX_EXAMINED_AFTER_CLOSING}
        )
        """,
        {"order_key": to_signed(order_key), **parameters},
    ).fetchone()
    return first


def _newly_read(
    reader: Reader,
    conversation: Conversation,
    level: Level,
    read: Ranges,
    added: Ranges,
    known: dict[bytes, FeedPosition],
) -> Iterator[tuple[bytes, FeedPosition]]:
    """Yield the position in each feed that has messages among the ``added`` ones."""
    unread: dict[int, Ranges] = {}
    for part in _feed_parts(reader, conversation, level, span(1, MAX_SEQ).minus(read)):
        unread[part.feed] = span(part.first, part.last).union(
            unread.get(part.feed, NO_RANGES)
        )
    for part in _feed_parts(reader, conversation, level, added, whole=True):
        tag = bytes.fromhex(part.tag)
        last = max(part.last, known[tag].last if tag in known else 0)
        stored = Ranges(read_ranges(reader.database, part.feed))
        # A reply that waits for its parent is stored, but nobody has seen it.
        held = reader.database.execute(
            "SELECT seq, seq FROM future WHERE feed = ? AND is_discarded = 0",
            (part.feed,),
        )
        gaps = span(part.floor + 1, last).minus(stored)
        gaps = gaps.union(Ranges(held)).union(unread.get(part.feed, NO_RANGES))
        yield tag, FeedPosition.of(last, to_unsigned(part.order_key), gaps)


class _FeedPart(NamedTuple):
    """Some of one feed's messages: their sequence numbers and highest order key."""

    feed: int
    tag: str
    floor: int
    first: int
    last: int
    order_key: int


def _feed_parts(
    reader: Reader,
    conversation: Conversation,
    level: Level,
    arrivals: Ranges,
    *,
    whole: bool = False,
) -> list[_FeedPart]:
    """Group messages by feed, and unless ``whole``, also by their range of arrivals."""
    in_conversation, parameters = scope_filter(conversation)
    rows = reader.database.execute(
        f"""
        SELECT feed, {_TAG}, floor, min(seq), max(seq), max(order_key)
        FROM json_each(:arrivals) AS part CROSS JOIN entries
        CROSS JOIN feeds ON feeds.id = feed
        WHERE {in_conversation} AND {level} AND {_HAS_TEXT}
            AND n BETWEEN {RANGE_BOUNDS}
        GROUP BY feed {"" if whole else ", part.key"}
        """,
        {"arrivals": json.dumps(arrivals), **parameters},
    )
    return list(map(_FeedPart._make, rows))


def _above(floor: int, feeds: dict[bytes, FeedPosition]) -> dict[bytes, FeedPosition]:
    return {
        tag: position for tag, position in feeds.items() if position.order_key > floor
    }


def _fill_emptiest_pages(
    contents: list[dict[bytes, FeedPosition]], added: dict[bytes, FeedPosition]
) -> Iterator[int]:
    """Add feeds to as few pages as possible, and yield the indexes of those pages."""
    remaining = dict(added)
    while True:
        sizes = [len(page) for page in contents]
        used = min(sizes, default=FEEDS_PER_PAGE)
        needed = min(len(remaining), FEEDS_PER_PAGE // 2)
        is_too_full = not contents or used + needed > FEEDS_PER_PAGE
        if is_too_full and len(contents) < MAX_PAGES:
            index = len(contents)
            contents.append({})
        else:
            index = sizes.index(used)
        page = contents[index]
        for tag in list(islice(remaining, FEEDS_PER_PAGE - len(page))):
            page[tag] = remaining.pop(tag)
        yield index
        if not remaining:
            return


def _follow_forks(reader: Reader, feeds: dict[bytes, FeedPosition]) -> None:
    """Apply each position to the branch that its last message has since moved to."""
    query = " UNION ALL ".join(
        f"""
        SELECT id, {tag}, (
            SELECT json_group_array({tag}) FROM feeds
            WHERE author = branch.author AND signed = branch.signed AND id != branch.id
        ) FROM feeds AS branch WHERE signed != epoch
        """
        for tag in _TAGS.values()
    )
    branches = reader.database.execute(query).fetchall()
    for branch_row, branch_tag, related_tags in branches:
        tag = bytes.fromhex(branch_tag)
        for related in json.loads(related_tags):
            position = feeds.get(bytes.fromhex(related))
            if position is not None and _has_message(reader, branch_row, position):
                feeds[tag] = position.merge(feeds.get(tag))


def _has_message(reader: Reader, feed_row: int, position: FeedPosition) -> bool:
    query = "SELECT order_key FROM entries WHERE feed = ? AND seq = ?"
    order_key = fetch_value(reader.database, query, feed_row, position.last)
    return bool(order_key == to_signed(position.order_key))
