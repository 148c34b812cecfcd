"""
Remember which entries expired on other members before this node could fetch them.

The members that did the deleting may all be gone when a reader returns. Every node
therefore saves the floors that it has learned, and passes them on. A learned floor only
explains a gap: the entries below it are still requested and accepted from any neighbor.

A floor is not signed, so a false one must not last. Chat moves its clock past the
floor's order key, and the author's next entry then contradicts the claim everywhere.
"""

from collections.abc import Iterable, Iterator

from gossipchat.base.types import FeedId
from gossipchat.gossip.effects import MAX_LEARNED_FLOORS, ExpiredEntries
from gossipchat.gossip.log.clock import ALWAYS_ADOPTED_KEY
from gossipchat.gossip.log.feed import REGISTERS
from gossipchat.gossip.log.ranges import Ranges, span
from gossipchat.gossip.replication.inventory import Inventory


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
        # Learning a discarded floor again would pass it around in circles.
        self._last_discarded_key = -1

    def __iter__(self) -> Iterator[FeedId]:
        return iter(self._floors)

    def get(self, signed: FeedId) -> ExpiredEntries | None:
        """Return a feed's learned floor, unless one of its entries contradicts it."""
        floor = self._floors.get(signed)
        return None if floor is None or self._is_contradicted(floor) else floor

    def learn(self, claim: ExpiredEntries) -> ExpiredEntries | None:
        """Record a neighbor's claim, and return the part that is new, if any."""
        if not self._last_discarded_key < claim.order_key <= ALWAYS_ADOPTED_KEY:
            return None
        is_stranger = self._inventory.is_unknown(claim.feed.author)
        if is_stranger or claim.feed.epoch in REGISTERS:
            return None
        last = self.lacking(claim.feed, claim.last).highest
        known = self.get(claim.feed)
        if last <= (known.last if known else 0) or self._is_contradicted(claim):
            return None
        floor = ExpiredEntries(
            feed=claim.feed, last=last, order_key=claim.order_key, source=claim.source
        )
        self._floors[claim.feed] = floor
        if len(self._floors) > MAX_LEARNED_FLOORS:
            self._discard_oldest()
        return floor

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
                del self._floors[floor.feed]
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
            del self._floors[floor.feed]
            self._last_discarded_key = floor.order_key
