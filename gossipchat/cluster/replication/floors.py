"""
Remember which entries expired on other members before this node could fetch them.

The members that did the deleting may all be gone when a reader returns. Every node
therefore saves the floors that it has learned, and passes them on. A learned floor only
explains a gap: the entries below it are still requested and accepted from any neighbor.

A floor is not signed, so a false one must not last. Chat moves its clock past the
floor's order key, and the author's next entry then contradicts the claim everywhere.

A feed may never get another entry. In a team, each node therefore adds the neighbor
that told it to the floor's *sources*, like a path in BGP. A forger can invent earlier
sources, but cannot leave itself out, so its removal withdraws all that it has reported.
"""

from collections.abc import Iterable, Iterator
from math import inf

from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.effects import MAX_LEARNED_FLOORS, ExpiredEntries
from gossipchat.cluster.log.feed import REGISTERS
from gossipchat.cluster.log.ranges import Ranges, span
from gossipchat.cluster.replication.inventory import Inventory


class LearnedFloors:
    """
    For each signed feed, the last entry that this node lacks and another has deleted.

    Args:
        inventory: The entries that this node has.
        saved: The floors from earlier runs.
    """

    def __init__(self, inventory: Inventory, saved: Iterable[ExpiredEntries]) -> None:
        self._inventory = inventory
        self._floors = {floor.feed: floor for floor in saved}
        self._known_since: dict[FeedId, float] = {}
        # Learning a discarded floor again would pass it around in circles.
        self._last_discarded_key = -1

    def __iter__(self) -> Iterator[FeedId]:
        return iter(self._floors)

    def get(self, signed: FeedId) -> ExpiredEntries | None:
        """Return a feed's learned floor, unless one of its entries contradicts it."""
        floor = self._floors.get(signed)
        return None if floor is None or self._is_contradicted(floor) else floor

    def start(self, now: float) -> None:
        """Record that the saved floors were known by this time."""
        self._known_since = dict.fromkeys(self._floors, now)

    def was_known_at(self, signed: FeedId, time: float) -> bool:
        """Return whether this node had learned a feed's current floor by some time."""
        return self._known_since.get(signed, inf) <= time

    def learn(self, claim: ExpiredEntries, now: float) -> ExpiredEntries | None:
        """Record a neighbor's claim, and return the part that is new, if any."""
        if claim.order_key <= self._last_discarded_key or claim.feed.epoch in REGISTERS:
            return None
        # History is offered only once, and a newcomer may lack part of the roster.
        if self._inventory.is_unknown(claim.feed.author) and not claim.is_history:
            return None
        last = self.lacking(claim.feed, claim.last).highest
        known = self.get(claim.feed)
        if not last or self._is_contradicted(claim):
            return None
        if known and (last, claim.is_history) <= (known.last, known.is_history):
            return None
        floor = replace(claim, last=last)
        self._known_since[claim.feed] = now
        self._floors[claim.feed] = floor
        if len(self._floors) > MAX_LEARNED_FLOORS:
            self._discard_oldest()
        return floor

    def is_any_removed(self, sources: Iterable[AuthorKey]) -> bool:
        """Return whether any of a floor's sources has been removed from the team."""
        restricted = self._inventory.restricted
        return restricted is not None and any(
            source in restricted.limits.cutoffs for source in sources
        )

    def withdraw_removed(self) -> list[FeedId]:
        """Forget the floors that came through removed devices, and return the feeds."""
        feeds = [
            floor.feed
            for floor in self._floors.values()
            if self.is_any_removed(floor.sources)
        ]
        for feed in feeds:
            self._forget(feed)
        if feeds:
            self._last_discarded_key = -1  # A flood of false floors may have raised it.
        return feeds

    def latest(self, feeds: Iterable[FeedId], count: int) -> list[ExpiredEntries]:
        """Return the newest floors of some feeds, if they still explain a gap."""
        floors = [self._floors[feed] for feed in feeds if feed in self._floors]
        floors.sort(key=lambda floor: floor.order_key, reverse=True)
        latest: list[ExpiredEntries] = []
        for floor in floors:
            if len(latest) == count:
                break
            if self.lacking(floor.feed, floor.last) and not self._is_contradicted(
                floor
            ):
                latest.append(floor)
            else:
                self._forget(floor.feed)
        return latest

    def lacking(self, signed: FeedId, last: int) -> Ranges:
        """Return the entries up to one that this node has never had in any branch."""
        lacking = span(1, last)
        for feed in self._inventory.feeds_of(signed):
            lacking = lacking.minus(feed.ranges).minus(span(1, feed.floor))
        return lacking

    def _is_contradicted(self, floor: ExpiredEntries) -> bool:
        """Return whether an entry up to a floor is newer than the floor claims."""
        return any(
            max(feed.ranges.highest, feed.floor) <= floor.last
            and max(feed.last_order_key, feed.floor_order_key) > floor.order_key
            for feed in self._inventory.feeds_of(floor.feed)
        )

    def _discard_oldest(self) -> None:
        # Go well below the limit, so that the next floor does not cause another sort.
        floors = sorted(self._floors.values(), key=lambda floor: floor.order_key)
        for floor in floors[: MAX_LEARNED_FLOORS // 4]:
            self._forget(floor.feed)
            self._last_discarded_key = floor.order_key

    def _forget(self, feed: FeedId) -> None:
        del self._floors[feed]
        self._known_since.pop(feed, None)
