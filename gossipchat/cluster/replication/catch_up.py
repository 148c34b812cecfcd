"""
Find out whether this node has what its neighbors have.

Silence proves nothing, so the node puts a question into a digest on each link. The
neighbor advertises everything that differs, and then answers (see ``digests``).

The answer also says whether the neighbor is still fetching. Two new members could
otherwise find that they agree, while neither has anything yet. The flag depends only on
the neighbor's own seeds and links, and never on the flags that it has received, so
members that start together cannot wait for each other.
"""

from collections.abc import Callable, Iterator

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication.config import LONG_AGO
from gossipchat.cluster.replication.overlay import Overlay
from gossipchat.cluster.replication.state import Neighbor, ReplicationState


class CatchUp:
    """
    Interpret the neighbors' answers to ``CompareLogs``, and answer theirs.

    Attributes:
        is_trying_seeds: Returns whether a seed has yet to answer or fail. Until then,
            this node may know only members that are as new as itself.
    """

    def __init__(self, state: ReplicationState, overlay: Overlay) -> None:
        self._state = state
        self._inventory = state.inventory
        self._overlay = overlay
        self.is_trying_seeds: Callable[[], bool] = lambda: False

    # --- Asking -----------------------------------------------------------------------

    @property
    def is_linking(self) -> bool:
        """Whether this node is about to get further neighbors."""
        return self._overlay.is_linking(self._overlay.own_ring)

    def compared_since(self, since: float) -> set[AuthorKey]:
        """Return the neighbors that have answered ``CompareLogs`` for a given time."""
        return {
            each.peer
            for each in self._state.neighbors
            if each.digests.has_answered(since) and not each.is_paused
        }

    def unanswered(self, since: float) -> list[AuthorKey]:
        """Return the neighbors that owe an answer for a time, unless they are down."""
        return [
            each.peer
            for each in self._state.neighbors
            if not each.digests.has_answered(since) and not self._overlay.is_down(each)
        ]

    def fetching_neighbors(self) -> list[AuthorKey]:
        """Return the neighbors whose latest answer said that they were fetching."""
        neighbors = self._state.neighbors
        return [each.peer for each in neighbors if each.digests.is_peer_fetching]

    def is_conclusive(self, since: float) -> bool:
        """Return whether the answers for a time have revealed all that we lack."""
        neighbors = self._state.neighbors
        if any(each.doubted or each.digests.has_dropped_offers for each in neighbors):
            return False
        return any(
            each.digests.has_answered(since) and not each.digests.is_peer_fetching
            for each in neighbors
        )

    def outstanding(self, now: float) -> dict[FeedId, Ranges]:
        """Return the entries that have been offered or received, but are not stored."""
        entries = self._inventory.cache.pending_ranges(self._inventory.feeds)
        for feed, offered in self._offers(self._state.neighbors, now):
            if missing := self._missing(feed, offered):
                entries[feed] = missing.union(entries.get(feed, NO_RANGES))
        return entries

    def discard_stored(self, entries: dict[FeedId, Ranges]) -> None:
        """
        Remove the feeds that are complete on disk from a result of ``outstanding``.

        This stops at the first incomplete feed, so that it is cheap to repeat.
        """
        pending = self._inventory.cache.pending_ranges(entries)
        for feed, ranges in list(entries.items()):
            is_pending = ranges.intersection(pending.get(feed, NO_RANGES))
            if is_pending or self._missing(feed, ranges):
                return
            del entries[feed]

    # --- Answering --------------------------------------------------------------------

    def handle_question(self, asker: Neighbor, now: float) -> None:
        """Compare logs with each other neighbor once, to be able to answer in full."""
        for each in self._state.neighbors:
            if each is not asker and each.digests.asked_at == LONG_AGO:
                each.digests.ask(now)

    def is_fetching(self, asker: Neighbor, now: float) -> bool:
        """Return whether this node may still lack entries that an asker lacks too."""
        if self.is_trying_seeds():
            return True
        overlay = self._overlay
        if self.is_linking or not overlay.has_had_enough_links(overlay.own_ring):
            return True
        others = [each for each in self._state.neighbors if each is not asker]
        for each in others:
            if not each.digests.has_ever_answered and not overlay.is_down(each):
                return True
        return any(self._missing(*offer) for offer in self._offers(others, now))

    def _offers(
        self, neighbors: list[Neighbor], now: float
    ) -> Iterator[tuple[FeedId, Ranges]]:
        for neighbor in neighbors:
            for feed in neighbor.offers:
                yield feed, neighbor.offered_ranges(feed)
        for feed, offer in self._state.interrupted.items():
            if now < offer.expires_at:
                yield feed, offer.ranges

    def _missing(self, feed: FeedId, ranges: Ranges) -> Ranges:
        """Return those of some offered entries that are still worth waiting for."""
        missing = self._inventory.missing(feed, ranges)
        if not missing:
            return missing
        neighbors = self._state.neighbors
        withdrawn = missing
        for neighbor in neighbors:
            withdrawn = withdrawn.minus(neighbor.offered_ranges(feed))
        if self._inventory.has_forked(feed):
            return missing.minus(withdrawn)  # They may have arrived under another ID.
        floor = max((each.floors.get(feed, 0) for each in neighbors), default=0)
        return missing.minus(withdrawn.intersection(span(1, floor)))
