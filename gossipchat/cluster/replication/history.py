"""
Tell history from news.

*History* is what the first neighbors of a new database had before the node joined. It
is fetched newest first, and is kept out of live streams. Everything else is *news*,
however late it arrives. No timestamp takes part in the decision, and a node that cannot
tell treats an entry as news.

A new node asks for history in the first digest on each of its first links, and says how
long ago it joined, because a partition can delay that link for any time. The ``Have``
frames that answer the digest say where each feed ended back then, and the floors
that come with them say which expired entries are history too.

New nodes pass these answers on to each other. One node's history can be news for a node
that joined a moment sooner, so an answer also says where each feed ended at a few
earlier times.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Mapping
from math import ceil, inf, isfinite

from gossipchat.base.types import MAX_SEQ, AuthorKey, EntryId, FeedId
from gossipchat.cluster.effects import HistoryEnd, HistoryFound
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.feed import REGISTERS, Feed
from gossipchat.cluster.wire.frames import HISTORY_LOOKBACKS, FeedRanges

ASKING_TIME = 3.0
"""Seconds after the first answer for which new neighbors are asked too. When several
nodes join together, the first neighbor may be just as new."""

LATE_ASKING_TIME = 10.0
"""Seconds after a late seed's member list for which new neighbors are still asked about
floors. Their entries count as news, because readers may be past the history by then."""

MAX_RECENT_EVENTS = 2048
"""Number of joins and arrivals that are remembered. A new member gets no history unless
they cover the time between its join and its first link."""

MIN_RESTART_TIME = 0.25
"""Seconds before its start in which a node cannot have stored anything. A member may
join within milliseconds of that start, and the time that it reports is not exact."""


class History:
    """
    Where each feed's history ends on this node.

    Args:
        ends: The last sequence number of each feed's history, from earlier runs.
        is_new: Whether the database is new.
        max_feeds: The most feeds that this node stores.
    """

    def __init__(
        self, ends: Mapping[FeedId, int], *, is_new: bool, max_feeds: int
    ) -> None:
        self._asks_until = inf if is_new else -inf
        self._asks_about_floors_until = -inf
        self._joined_at = inf
        self._ends = dict(ends)
        self._earlier_ends: dict[FeedId, tuple[float, tuple[int, ...]]] = {}
        """Each ``FeedRanges.earlier_history``, after the time that it counts from."""
        self._max_feeds = max_feeds

    def record_join(self, now: float) -> None:
        """Record that this node has joined. Only the first call counts."""
        self._joined_at = min(self._joined_at, now)

    def ms_since_join(self, now: float) -> int:
        """Return the milliseconds since this node joined, or 0 if it has yet to."""
        return ceil(1000 * max(0.0, now - self._joined_at))

    def has_joined_long_after(self, time: float) -> bool:
        """Return whether our history may include news for a node that joined then."""
        return time + ASKING_TIME < self._joined_at < inf

    def is_wanted(self, now: float) -> bool:
        """Return whether to ask a new neighbor which entries are history."""
        return now < self._asks_until

    def are_floors_wanted(self, now: float) -> bool:
        """Return whether to ask a new neighbor which of its floors are history."""
        return self.is_wanted(now) or now < self._asks_about_floors_until

    def record_member_from_seed(self, now: float) -> None:
        """Record that a member was found, which may predate the first neighbors."""
        has_first_answer = isfinite(self._asks_until)
        if has_first_answer:
            self._asks_about_floors_until = now + LATE_ASKING_TIME

    def end_of(self, feed: FeedId) -> int:
        """Return the last sequence number of a feed's history, or 0 if it has none."""
        return self._ends.get(feed, 0)

    def end_at(self, feed: FeedId, time: float) -> int:
        """Return how much of a feed's history is known to have existed at a time."""
        end = self._ends.get(feed, 0)
        if feed not in self._earlier_ends:
            return end
        joined_at, earlier = self._earlier_ends[feed]
        if time >= joined_at:
            return end
        steps = bisect_left(HISTORY_LOOKBACKS, joined_at - time) + 1
        return min(end, *earlier[:steps])

    def add_offers(
        self, offers: Iterable[FeedRanges], now: float
    ) -> list[HistoryFound]:
        """Record a neighbor's answer. For each feed, the first answer counts."""
        self._asks_until = min(self._asks_until, now + ASKING_TIME)
        found = []
        for offer in offers:
            if not offer.bounds and offer.history <= offer.floor:
                continue  # There is nothing to fetch, so this is left to the floor.
            is_first = offer.history and offer.feed not in self._ends
            if is_first and len(self._ends) < self._max_feeds:
                self._ends[offer.feed] = offer.history
                if offer.earlier_history:
                    joined_at = min(self._joined_at, now)
                    self._earlier_ends[offer.feed] = (joined_at, offer.earlier_history)
                epoch = offer.epoch if offer.signed is None else offer.signed
                signed = FeedId(offer.author, epoch)
                found.append(HistoryEnd(signed, offer.history, offer.order_key))
        return [HistoryFound(tuple(found))] if found else []


class RecentJoins:
    """
    The latest joins and arrivals of batches, in order.

    A member joins a moment before it has a link, and may be listed here sooner or later
    than it knows. Whatever arrives after either time is meant for it too, so it must
    not be offered as history.
    """

    def __init__(self) -> None:
        self._events: deque[tuple[float, AuthorKey | EntryId]] = deque()
        self._complete_since = -inf

    def start(self, now: float) -> None:
        """Record that this node knows nothing about earlier times."""
        self._complete_since = now - MIN_RESTART_TIME

    def add(self, event: AuthorKey | EntryId, now: float) -> None:
        """Record a member's join or return, or the first of some new entries."""
        self._events.append((now, event))
        if len(self._events) > MAX_RECENT_EVENTS:
            self._complete_since, _ = self._events.popleft()

    def history_for(
        self, member: AuthorKey | None, joined_at: float, feeds: Iterable[Feed]
    ) -> dict[FeedId, int]:
        """
        Return where some feeds ended when a member joined, if this node can tell.

        Args:
            member: The member, or None if it is not listed yet.
            joined_at: The time at which it says that it joined.
            feeds: The feeds as they are now.
        """
        if joined_at < self._complete_since:
            return {}
        limits: dict[FeedId, int] = {}
        is_listed = member is not None
        for time, event in reversed(self._events):
            if not is_listed and time <= joined_at:
                break
            if event == member:
                is_listed = False
            elif isinstance(event, EntryId):
                feed_id = event.feed
                limits[feed_id] = min(limits.get(feed_id, MAX_SEQ), event.seq - 1)
        return {
            feed.id: _last_stored(feed, limits.get(feed.id, MAX_SEQ))
            for feed in feeds
            if feed.id.epoch not in REGISTERS
        }


def _last_stored(feed: Feed, limit: int) -> int:
    """
    Return the last entry up to a limit that is stored or has expired here.

    An entry that a later one has overtaken may be just as new, so a gap does not count.
    """
    segment = feed.segment_up_to(limit)
    return min(limit, segment.last) if segment else 0


def salvaged_history(batches: Iterable[Batch]) -> list[HistoryFound]:
    """Declare a replaced database's batches history, since streams have had them."""
    last = {each.signed: each for each in sorted(batches, key=lambda each: each.last)}
    ends = tuple(
        HistoryEnd(feed, batch.last, batch.entries()[-1].order_key)
        for feed, batch in last.items()
    )
    return [HistoryFound(ends)] if ends else []
