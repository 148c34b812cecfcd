"""
Tell history from news.

*History* is what the first neighbors of a new database had before the node joined. It
is fetched newest first, and is kept out of live streams. Everything else is *news*,
however late it arrives. No timestamp takes part in the decision, and a node that cannot
tell treats an entry as news.

A new node asks for history in the first digest on each of its first links.
The ``Have`` frames that answer the digest say where each feed's history ends.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from math import inf

from gossipchat.base.types import AuthorKey, EntryId, FeedId
from gossipchat.gossip.effects import HistoryEnd, HistoryFound
from gossipchat.gossip.log.batch import Batch
from gossipchat.gossip.log.feed import REGISTERS, Feed
from gossipchat.gossip.log.ranges import NO_RANGES, Ranges
from gossipchat.gossip.wire.frames import FeedRanges

ASKING_TIME = 3.0
"""Seconds after the first answer for which new neighbors are asked too. When several
nodes join together, the first neighbor may be just as new."""

MAX_RECENT_EVENTS = 1024
"""Number of joins and live batches whose order is remembered. This has to cover the
moment between a member's join and its first link."""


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
        self._ends = dict(ends)
        self._max_feeds = max_feeds

    def is_wanted(self, now: float) -> bool:
        """Return whether to ask a new neighbor which entries are history."""
        return now < self._asks_until

    def end_of(self, feed: FeedId) -> int:
        """Return the last sequence number of a feed's history, or 0 if it has none."""
        return self._ends.get(feed, 0)

    def add_offers(
        self, offers: Iterable[FeedRanges], now: float
    ) -> list[HistoryFound]:
        """Record a neighbor's answer. For each feed, the first answer counts."""
        self._asks_until = min(self._asks_until, now + ASKING_TIME)
        found = []
        for offer in offers:
            is_first = offer.history and offer.feed not in self._ends
            if is_first and len(self._ends) < self._max_feeds:
                self._ends[offer.feed] = offer.history
                epoch = offer.epoch if offer.signed is None else offer.signed
                signed = FeedId(offer.author, epoch)
                found.append(HistoryEnd(signed, offer.history, offer.order_key))
        return [HistoryFound(tuple(found))] if found else []


class RecentJoins:
    """
    The order of the latest joins and live batches.

    A member is listed a moment before it has a link. Whatever is sent in that moment is
    meant for it too, so it must not be offered as history.
    """

    def __init__(self) -> None:
        self._events: deque[AuthorKey | EntryId] = deque(maxlen=MAX_RECENT_EVENTS)

    def add_member(self, member: AuthorKey) -> None:
        """Record that a member has joined or returned."""
        self._events.append(member)

    def add_live_batch(self, first: EntryId) -> None:
        """Record that a batch has just been pushed by or to this node."""
        self._events.append(first)

    def history_for(
        self,
        member: AuthorKey | None,
        feeds: Iterable[Feed],
        unpushed: Mapping[FeedId, Ranges],
    ) -> dict[FeedId, int]:
        """
        Return where some feeds ended when a member joined.

        ``member`` is None for a peer that is not listed yet, and so is joining now.
        ``unpushed`` has the local entries that are waiting to be pushed as news.
        """
        logs = (feed for feed in feeds if feed.id.epoch not in REGISTERS)
        ends = {
            feed.id: feed.ranges.minus(unpushed.get(feed.id, NO_RANGES)).highest
            for feed in logs
        }
        if member is None:
            return ends
        for event in reversed(self._events):
            if event == member:
                break
            if isinstance(event, EntryId) and event.feed in ends:
                ends[event.feed] = min(ends[event.feed], event.seq - 1)
        return ends


def salvaged_history(batches: Iterable[Batch]) -> list[HistoryFound]:
    """Declare a replaced database's batches history, since streams have had them."""
    last = {each.signed: each for each in sorted(batches, key=lambda each: each.last)}
    ends = tuple(
        HistoryEnd(feed, batch.last, batch.entries()[-1].order_key)
        for feed, batch in last.items()
    )
    return [HistoryFound(ends)] if ends else []
