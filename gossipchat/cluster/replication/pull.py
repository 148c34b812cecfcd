"""
Advertise the entries that we have (``Have``) and request those we lack (``Want``).

If a neighbor advertises entries that we lack, its feed becomes an *offer*. Whenever the
link is ready for more data, we request part of what the neighbor offers, up to a window
of outstanding entries. Each missing range is requested from one neighbor at a time. If
that request times out or the link closes, we try another neighbor.

Feeds are fetched in *pages* of consecutive entries. News comes oldest first, because
live streams have to deliver it in that order. History comes after it, and newest first,
because people read the latest messages first. The age of a page is estimated from
timestamps that may be wrong, which can only change the order among the feeds.

Some entries are requested without an offer: to compare them with ours, to search for a
fork point or to replace a corrupt copy. These are *doubted*, and their requests time
out and are repeated like any other. A neighbor responds to every request, either with
the batches or with a ``Lack`` frame.
"""

import heapq
from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import chain, islice
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from gossipchat.base.backoff import backoff
from gossipchat.base.containers import batched
from gossipchat.base.types import MAX_SEQ, FeedId
from gossipchat.cluster.effects import ExpiredEntries, Gap
from gossipchat.cluster.log.batch import Batch, footprint_of
from gossipchat.cluster.log.feed import REGISTERS, Feed, Segment
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges, span
from gossipchat.cluster.replication.config import FEEDS_PER_FRAME, MAX_RANGES_PER_FEED
from gossipchat.cluster.replication.inventory import MAX_EMPTIED_FEEDS, EncodedBatch
from gossipchat.cluster.replication.state import (
    Neighbor,
    RangeRequest,
    ReplicationState,
)
from gossipchat.cluster.wire.frames import (
    HISTORY_LOOKBACKS,
    MAX_FEEDS_PER_FRAME,
    MAX_FLOOR_SOURCES,
    MAX_RANGES,
    FeedRanges,
    Have,
    Lack,
    Want,
)

MAX_LINKS_PER_FEED = 4
"""Maximum number of neighbors that one feed is requested from at the same time. Each
neighbor's share starts a separate segment."""

WANT_TIMEOUT = 5.0
"""Seconds after which requests expire if the neighbor delivers none of them."""

FIRST_OFFER_DELAY = 1.0
"""Seconds within which a new neighbor normally advertises the entries that we lack."""

MAX_WANT_TIMEOUT = 30.0
"""Seconds after which a request expires even if the neighbor is delivering others."""

FORK_SEARCH_STEP = 256
"""Number of earlier entries requested in each step of the search for a fork point."""

_SIZE_AVERAGE_WEIGHT = 1 / 16
"""The weight of each sample in the moving average of entry sizes."""

# --- Advertising ----------------------------------------------------------------------


def next_haves(state: ReplicationState, neighbor: Neighbor) -> list[Have]:
    """
    Build the ``Have`` frames for a neighbor's next flush.

    The frames omit entries that are about to be pushed to the neighbor, whether by this
    node or by another. Otherwise the neighbor would request those entries and receive
    them twice. Only the answer to a question has to be complete.
    """
    inventory = state.inventory
    items_by_freshness: dict[bool, list[FeedRanges]] = {}
    for feed_id in list(islice(neighbor.haves, FEEDS_PER_FRAME)):
        if sum(map(len, items_by_freshness.values())) >= FEEDS_PER_FRAME:
            break
        fresh = neighbor.haves.pop(feed_id)
        history_end = neighbor.history_ends.pop(feed_id, 0)
        if neighbor.shares_our_history:
            # This node may be new too, and have learned of the feed only since.
            shared_end = state.history.end_at(feed_id, neighbor.joined_at)
            history_end = max(history_end, shared_end)
        ranges = inventory.sendable(feed_id)
        if not neighbor.digests.owed_answer:
            ranges = ranges.minus(neighbor.outbox.queued(feed_id))
            for waiting in (state.pacer.held, neighbor.unannounced, neighbor.deferred):
                if feed_id in waiting:
                    ranges = ranges.minus(waiting[feed_id])
        has_floor = inventory[feed_id].floor and not inventory.is_restricted(
            feed_id.author
        )
        if ranges or has_floor:
            if fresh:
                ranges = Ranges(ranges[-MAX_RANGES:])  # Live entries are the newest.
            items = items_by_freshness.setdefault(fresh, [])
            items += inventory.describe(feed_id, ranges)
            if history_end:
                items[-1] = replace(items[-1], history=history_end)
    return [
        Have(
            # Announcements of live entries are never taken for an offer of history.
            feeds=group if fresh else _with_earlier_history(state, neighbor, group),
            fresh=fresh,
        )
        for fresh, items in items_by_freshness.items()
        for group in batched(items, FEEDS_PER_FRAME)
    ]


def _with_earlier_history(
    state: ReplicationState, neighbor: Neighbor, offers: tuple[FeedRanges, ...]
) -> tuple[FeedRanges, ...]:
    """Add to offers of history where their feeds ended shortly before the join."""
    feeds = [state.inventory[offer.feed] for offer in offers if offer.history]
    if not feeds:
        return offers
    earlier: dict[FeedId, list[int]] = {feed.id: [] for feed in feeds}
    for lookback in HISTORY_LOOKBACKS:
        time = neighbor.joined_at - lookback
        stored = state.recent_joins.history_for(None, time, feeds)
        for feed, ends in earlier.items():
            end = stored.get(feed, 0)
            if neighbor.shares_our_history:
                end = max(end, state.history.end_at(feed, time))
            ends.append(end)
    return tuple(
        replace(offer, earlier_history=tuple(earlier[offer.feed]))
        if offer.history and min(earlier[offer.feed]) < offer.history
        else offer
        for offer in offers
    )


def receive_have(state: ReplicationState, sender: Neighbor, item: FeedRanges) -> bool:
    """
    Record which entries of a feed a neighbor has.

    Returns:
        True if the neighbor has entries of the feed that we want.
    """
    inventory = state.inventory
    feed_id = item.feed
    ranges = Ranges(item.ranges)
    if item.signed is not None and item.signed != feed_id.epoch:
        inventory.hints.put(feed_id, FeedId(feed_id.author, item.signed))

    may_differ = False
    if inventory.is_restricted(feed_id.author):
        pass  # The cutoff tips decide what to fetch, so forks need no examination.
    elif item.signed is not None or inventory.has_forked(feed_id):
        may_differ = True
        _examine_forked_feed(state, sender, item)
    elif _has_conflicting_tip(state, feed_id, ranges.highest, item.tip):
        may_differ = True
        sender.doubt(feed_id, span(ranges.highest, ranges.highest))
    else:
        _doubt_below_floor(sender, item, inventory[feed_id])
    if len(sender.known_ranges(feed_id).union(ranges)) > MAX_RANGES:
        # Only the newest ranges are remembered, so leave out those that we do not need.
        # Once the others are fetched, a digest makes the neighbor advertise the rest.
        for needless in (
            inventory.sendable(feed_id),
            span(1, inventory[feed_id].floor),
            sender.examined.get(feed_id, NO_RANGES),
        ):
            sender.unlearn(feed_id, needless)
            ranges = ranges.minus(needless)
    sender.learn(feed_id, ranges, may_differ=may_differ)
    sender.last_order_keys[feed_id] = item.order_key
    # A ``Lack`` may have passed on the higher floor of another member.
    if item.floor > sender.floors.get(feed_id, 0):
        sender.floors[feed_id] = item.floor
        sender.floor_order_keys[feed_id] = item.floor_order_key
    if item.floor:
        sender.unlearn(feed_id, span(1, item.floor))
    return bool(inventory.missing(feed_id, sender.offered_ranges(feed_id)))


def _examine_forked_feed(
    state: ReplicationState, sender: Neighbor, item: FeedRanges
) -> None:
    """
    Use hashes to find which of a forked feed's advertised entries we already have.

    A node that lacks the entries around a fork point cannot derive the IDs of the
    branches, so the sender's IDs may differ from ours.
    """
    inventory = state.inventory
    signed = FeedId(item.author, item.epoch if item.signed is None else item.signed)
    feeds = inventory.branches(signed) or [inventory[signed]]
    offered = Ranges(item.ranges)
    last = offered.highest
    if item.feed != signed:
        # Do not request entries that retention may have deleted here, because they
        # would be dropped on arrival.
        deleted = min([feeds[0].floor, *map(_end_of_settled, feeds[1:])])
        sender.mark_examined(item.feed, span(1, deleted))
    if not offered or not item.tip:
        return

    for feed in feeds:
        segment = feed.segment_at(last)
        if segment and segment.last == last and segment.tip.startswith(item.tip):
            if feed.id != item.feed:
                first = feed.root.first if feed.floor else segment.first
                sender.mark_examined(item.feed, span(max(first, offered[-1][0]), last))
                if offered.lowest < first:
                    search_for_fork_point(state, sender, item.feed, feed, is_new=False)
            return
    if last > feeds[0].floor:
        _doubt_unless_settled(state, sender, item.feed, last)
    _doubt_below_floor(sender, item, feeds[0])


def _end_of_settled(branch: Feed) -> int:
    """Return the last sequence number that a branch has no more use for."""
    if branch.is_provisional and not branch.floor:
        return branch.root.first - FORK_SEARCH_STEP - 1
    return branch.end.first - 1


def _doubt_below_floor(sender: Neighbor, item: FeedRanges, ours: Feed) -> None:
    """
    Request an entry below our floor if it may be newer than those that we deleted.

    A device that is restored from an old snapshot reuses sequence numbers that may have
    expired here. Fetching its last entry reveals the fork.
    """
    ends = [last for _, last in item.ranges if last <= ours.floor]
    if not ends:
        return
    # The advertised timestamp describes only the last range.
    is_last_range = len(ends) == len(item.ranges)
    if not is_last_range or item.order_key > ours.floor_order_key:
        sender.doubt(item.feed, span(ends[-1], ends[-1]))


def _doubt_unless_settled(
    state: ReplicationState, sender: Neighbor, feed: FeedId, seq: int
) -> None:
    """
    Request a neighbor's copy of an entry, to compare it with ours.

    This does nothing if the entry will be requested anyway because we lack it, or if
    the neighbor's copy has already been examined.
    """
    entry = span(seq, seq)
    is_missing = state.inventory.missing(feed, entry)
    is_examined = sender.examined.get(feed, NO_RANGES).within(seq, seq)
    if not is_missing and not is_examined:
        sender.doubt(feed, entry)


def search_for_fork_point(
    state: ReplicationState,
    neighbor: Neighbor,
    their_id: FeedId,
    branch: Feed,
    *,
    is_new: bool,
) -> None:
    """
    Request the entries that precede a provisional branch.

    Those entries extend the branch when they arrive, so the search walks backward until
    it reaches entries that we already have or have deleted.

    Args:
        state: The replication state.
        neighbor: A neighbor that has entries of the branch.
        their_id: The ID under which the neighbor stores those entries.
        branch: The branch. Nothing is requested unless it is provisional.
        is_new: Whether the branch has just gained a new first entry. Otherwise this
            only resumes an interrupted search, and skips entries that were examined.
    """
    if not branch.is_provisional or branch.floor:
        return
    original = state.inventory[branch.signed]
    floor = max(original.floor, state.inventory[their_id].floor)
    if branch.last_order_key > original.floor_order_key:
        floor = 0  # The branch may have been written after a restore.
    start = branch.root.first
    earlier = span(max(floor + 1, start - FORK_SEARCH_STEP), start - 1)
    if not is_new:
        earlier = earlier.minus(neighbor.examined.get(their_id, NO_RANGES))
    neighbor.doubt(their_id, earlier)


def _has_conflicting_tip(
    state: ReplicationState, feed_id: FeedId, last: int, tip_prefix: bytes
) -> bool:
    """
    Return whether a neighbor's last entry differs from ours and should be fetched.

    A different hash indicates either a fork or another value of one of our registers.
    """
    feed = state.inventory.feeds.get(feed_id)
    segment = feed.segment_at(last) if feed else None
    if segment is None or segment.tip.startswith(tip_prefix):
        return False
    # Different hashes for the same sequence number indicate a fork. An older value of
    # one of our own registers is also useful: it shows when our nicks were claimed.
    is_our_register = feed_id.epoch in REGISTERS and feed_id.author == state.local_key
    return segment.last == last or is_our_register


# --- Requesting -----------------------------------------------------------------------


def next_wants(state: ReplicationState, neighbor: Neighbor, now: float) -> list[Want]:
    """Make any new requests, and build the ``Want`` frames for the next flush."""
    if neighbor.is_paused:
        return []
    if neighbor.should_check_offers:
        neighbor.should_check_offers = False
        _request_registers(state, neighbor, now)
        _request_doubted(state, neighbor, now)
        _fill_window(state, neighbor, now)

    items_by_urgency: dict[bool, list[FeedRanges]] = {}
    for (feed, urgent), ranges in neighbor.wants.items():
        items_by_urgency.setdefault(urgent, []).append(FeedRanges.of(feed, ranges))
    neighbor.wants.clear()
    return [
        Want(feeds=tuple(items), urgent=urgent)
        for urgent, items in items_by_urgency.items()
    ]


def request_later(sender: Neighbor, batches: Iterable[bytes]) -> None:
    """
    Drop the batches that a paused neighbor has pushed, and treat them as offers.

    Raises:
        DecodeError: A batch is malformed.
    """
    for encoded in batches:
        offered = EncodedBatch.of(Batch.parse(encoded))
        sender.learn(offered.feed, offered.span)
        sender.offer(offered.feed, fresh=True)


def receive_want(state: ReplicationState, sender: Neighbor, want: Want) -> None:
    """Queue the requested entries that we have, and a ``Lack`` for the others."""
    for item in want.feeds:
        feed = state.inventory[item.feed]
        requested = Ranges(item.ranges[:MAX_RANGES_PER_FEED])
        available = state.inventory.sendable(feed.id).intersection(requested)
        if available:
            sender.unlearn(feed.id, available)
            parts = {feed.id: available}
            if state.inventory.is_restricted(feed.id.author):
                parts = state.inventory.valid_parts(feed.id, available)
            for stored_id, ranges in parts.items():
                sender.outbox.add(stored_id, ranges, urgent=want.urgent)
        if available != requested and len(sender.lacks) < MAX_FEEDS_PER_FRAME:
            lacking = requested.minus(available)
            lacking = lacking.union(sender.lacks.get(feed.id, NO_RANGES))
            sender.lacks[feed.id] = Ranges(lacking[:MAX_RANGES_PER_FEED])


def next_lacks(state: ReplicationState, neighbor: Neighbor, now: float) -> list[Lack]:
    """Build the ``Lack`` frame for a neighbor's next flush, if one is needed."""
    items = []
    for feed, ranges in neighbor.lacks.items():
        # Entries may have arrived, and been advertised, since the request.
        ranges = ranges.minus(state.inventory.sendable(feed))
        if ranges:
            floor = _highest_floor(state, feed, ranges, now)
            ranges = Ranges(ranges[:MAX_RANGES_PER_FEED])
            items.append(_describe_floor(state, neighbor, floor, ranges))
    neighbor.lacks.clear()
    return [Lack(feeds=tuple(items))] if items else []


def next_floors(state: ReplicationState, neighbor: Neighbor) -> list[Lack]:
    """
    Build the frame that passes on learned floors, if one is needed.

    A floor is held back while another neighbor offers its entry, because we are then
    about to offer it too.
    """
    if not neighbor.should_tell_floors:
        return []
    neighbor.should_tell_floors = False
    floors = state.learned_floors.latest(neighbor.untold_floors, MAX_EMPTIED_FEEDS)
    neighbor.untold_floors.clear()
    items = []
    for floor in floors:
        feed = floor.feed
        if any(
            each.offered_ranges(feed).covers(floor.last) for each in state.neighbors
        ):
            neighbor.untold_floors[feed] = None
        elif floor.last > neighbor.floors.get(feed, 0):
            items.append(_describe_floor(state, neighbor, floor, NO_RANGES))
    return [Lack(feeds=tuple(items))] if items else []


def _describe_floor(
    state: ReplicationState, neighbor: Neighbor, floor: ExpiredEntries, lacking: Ranges
) -> FeedRanges:
    """Build the item of a ``Lack`` frame that reports a floor to a neighbor."""
    # Outside a team nobody is removed, and members succeed each other without end.
    sources = floor.sources if state.inventory.restricted is not None else ()
    if len(sources) > MAX_FLOOR_SOURCES:
        return FeedRanges.of(floor.feed, lacking)
    item = FeedRanges.of(
        floor.feed, lacking, floor.last, floor_order_key=floor.order_key
    )
    if floor.source is None:
        return item
    is_history = state.learned_floors.was_known_at(floor.feed, neighbor.joined_at)
    is_history |= floor.is_history and neighbor.shares_our_history
    return replace(item, floor_sources=sources, history=floor.last if is_history else 0)


def _may_offer(neighbor: Neighbor, feed: FeedId, ranges: Ranges, now: float) -> bool:
    """Return whether a neighbor offers any of some entries, or has yet to say."""
    if not neighbor.known:
        return now - neighbor.opened_at < FIRST_OFFER_DELAY
    return bool(ranges.intersection(neighbor.offered_ranges(feed)))


def _highest_floor(
    state: ReplicationState, feed_id: FeedId, lacking: Ranges, now: float
) -> ExpiredEntries:
    """Return the highest floor that this node can report."""
    feed = state.inventory[feed_id]
    own = ExpiredEntries(feed=feed_id, last=feed.floor, order_key=feed.floor_order_key)
    needed = state.inventory.missing(feed_id, lacking)
    may_arrive = any(_may_offer(each, feed_id, needed, now) for each in state.neighbors)
    if may_arrive:
        # Retention may not be what keeps the entries from us and our neighbors.
        return own
    floors = [own]
    if learned := state.learned_floors.get(feed_id):
        floors.append(learned)
    if state.inventory.restricted is None:
        # A team needs a floor's sources, which are kept only with a learned floor.
        floors += [
            replace(
                own, last=each.floors[feed_id], order_key=each.floor_order_keys[feed_id]
            )
            for each in state.neighbors
            if feed_id in each.floors
        ]
    return max(floors, key=attrgetter("last", "order_key"))


def receive_lack(
    state: ReplicationState, sender: Neighbor, lack: Lack
) -> list[FeedRanges]:
    """
    Cancel requests that a neighbor cannot serve, so they can go to other neighbors.

    Returns:
        The items with a floor that the neighbor may not have reported before.
    """
    raised = []
    for item in lack.feeds:
        if state.learned_floors.is_any_removed(item.floor_sources):
            item = replace(item, floor=0)  # The sender has yet to hear of the removal.
        lacking = Ranges(item.ranges[:MAX_RANGES_PER_FEED])
        if not lacking:
            raised.append(item)  # It answers no request, and only passes on a floor.
            continue
        sender.unlearn(item.feed, lacking)
        sender.resolve_doubt(item.feed, lacking)
        previous_floor = sender.floors.get(item.feed, 0)
        if item.floor > previous_floor:
            raised.append(item)
        if item.floor != previous_floor:
            sender.learn(item.feed, NO_RANGES)  # Only feeds in ``known`` have a floor.
            sender.floors[item.feed] = item.floor
            sender.floor_order_keys[item.feed] = item.floor_order_key
        request = sender.requests.get(item.feed)
        if request is not None:
            request.ranges = Ranges(request.ranges.minus(lacking)[:MAX_RANGES])
            if not request.ranges:
                del sender.requests[item.feed]
    recheck_offers(state)
    return raised


def ask_for_floor(state: ReplicationState, feed: FeedId, seq: int) -> None:
    """
    Request an entry from every neighbor, so that they say whether it has expired.

    They advertise neither a feed of which retention has left nothing, nor what they
    know of other members' retention.
    """
    for neighbor in state.neighbors:
        neighbor.want(feed, span(seq, seq))


def request_urgently(state: ReplicationState, gaps: Iterable[Gap], now: float) -> None:
    """
    Request the newest entries of each gap ahead of the rest of the backfill.

    Entries that are already requested are requested again from the same neighbor, which
    moves them to its urgent queue. The gaps after the first are skipped once the urgent
    entries amount to half of the window, so pass the most important ones first.
    """
    free_entries = _window_size(state, sources=1) // 2
    for neighbor in state.neighbors:
        for pending in neighbor.requests.values():
            free_entries -= pending.ranges.intersection(pending.urgent).size

    for gap in gaps:
        feed = gap.feed
        first = max(gap.first, gap.last - state.config.page_entries + 1)
        newest = state.inventory.missing(feed, span(first, gap.last))
        for neighbor in state.neighbors:
            available = newest.intersection(neighbor.offered_ranges(feed))
            chosen = _requestable(state, neighbor, feed, available)
            request = neighbor.requests.get(feed)
            if request is not None:
                not_yet_urgent = request.ranges.minus(request.urgent)
                chosen = chosen.union(newest.intersection(not_yet_urgent))
            if chosen:
                _request(neighbor, feed, chosen, now, urgent=True)
                free_entries -= chosen.size
        if free_entries <= 0:
            return


def resume_fetching(state: ReplicationState) -> None:
    """Request the entries that were refused for a reason that has now ended."""
    resumed = state.inventory.take_resumed()
    if not resumed:
        return
    for neighbor in state.neighbors:
        for feed in neighbor.known:
            if feed.author in resumed:
                neighbor.offer(feed)
        # We may have forgotten some of what the neighbor has.
        neighbor.digests.force_next = True


def refetch_corrupt_batch(
    state: ReplicationState, feed_id: FeedId, segment: Segment
) -> None:
    """Mark a stored batch as corrupt, and request another copy."""
    enclosing = state.inventory[feed_id].segment_at(segment.first)
    if enclosing is None or enclosing.last < segment.last:
        # The batch has been deleted or moved since it was checked. If it is still
        # stored, the next read reports it again.
        return
    if any(part.first == segment.first for part in state.inventory[feed_id].corrupt):
        return  # Several reads were in progress.
    with state.inventory.removing(feed_id, segment.first, segment.last) as feed:
        feed.add(corrupt=[segment])
    lost = span(segment.first, segment.last)
    for neighbor in state.neighbors:
        neighbor.outbox.remove(feed_id, lost)
    # Ask two neighbors now. If neither has the batch, digests will find a copy.
    for neighbor in state.neighbors[:2]:
        neighbor.doubt(feed_id, lost)


def look_for_dropped_registers(state: ReplicationState) -> None:
    """Exchange digests if a register that we dropped may be a new member's."""
    if not state.inventory.lacks_registers:
        return
    for neighbor in state.neighbors:
        neighbor.digests.force_next = True
        neighbor.digests.tick()


def _request_registers(state: ReplicationState, neighbor: Neighbor, now: float) -> None:
    for feed in list(neighbor.register_offers):
        # The limit is doubled so that backfill requests cannot crowd out registers.
        if len(neighbor.requests) >= 2 * state.config.max_wanted_feeds:
            break
        missing = state.inventory.missing(feed, neighbor.known_ranges(feed))
        if not missing:
            del neighbor.register_offers[feed]
        elif _requestable(state, neighbor, feed, missing):
            _request(neighbor, feed, missing, now, urgent=True)


def _request_doubted(state: ReplicationState, neighbor: Neighbor, now: float) -> None:
    if now < state.backfill_paused_until:
        return
    for feed, ranges in neighbor.doubted.items():
        has_room = len(neighbor.requests) < 2 * state.config.max_wanted_feeds
        # A neighbor sends the lowest entries first. If the next step of a search were
        # requested early, it would interrupt this one and leave a gap.
        if has_room and feed not in neighbor.requests:
            _request(neighbor, feed, ranges, now, urgent=False)


def _fill_window(state: ReplicationState, neighbor: Neighbor, now: float) -> None:
    """
    Request the next pages that a neighbor offers, if half of its window is free.

    Nothing is requested while disk writes are falling behind.
    """
    config = state.config
    if state.inventory.cache.is_disk_behind or now < state.backfill_paused_until:
        return

    window = _window_size(state, sum(bool(each.offers) for each in state.neighbors))
    outstanding = sum(request.ranges.size for request in neighbor.requests.values())
    free_entries = window - outstanding
    free_feeds = config.max_wanted_feeds - len(neighbor.requests)
    if free_entries < window / 2 or free_feeds < config.max_wanted_feeds / 2:
        return

    chosen: dict[FeedId, list[_Page]] = {}
    page_size = min(config.page_entries, free_entries)
    feeds = [_pages_of(state, neighbor, feed, page_size) for feed in neighbor.offers]
    for page in heapq.merge(*feeds, key=attrgetter("stage", "rank")):
        if not page.entries:
            continue
        free_entries -= page.entries.size
        if free_entries < 0 or (page.feed not in chosen and len(chosen) == free_feeds):
            break
        chosen.setdefault(page.feed, []).append(page)
    for page in chain.from_iterable(chosen.values()):
        is_urgent = page.stage is _Stage.LATEST_NEWS
        _request(neighbor, page.feed, page.entries, now, urgent=is_urgent)


def _window_size(state: ReplicationState, sources: int) -> int:
    """
    Return how many entries may be requested at a time from each of some neighbors.

    The network can deliver history much faster than it is written. Requesting more than
    fits in the memory for pending batches would only get it dropped and sent again.
    """
    share = state.config.max_wanted_bytes / max(1, sources)
    return max(1, int(share / footprint_of(int(state.mean_entry_bytes), entries=1)))


class _Stage(IntEnum):
    """The kinds of page, in the order in which they are requested."""

    LIVE = 0
    LATEST_NEWS = 1
    """The end of a long gap. Screens and notifications must not wait for the rest."""
    NEWS = 2
    HISTORY = 3


class _Page(NamedTuple):
    """Some missing entries of a feed, which could be requested together."""

    feed: FeedId
    entries: Ranges
    stage: _Stage
    rank: float = 0
    """Within a stage, the page with the lowest rank is requested first."""


def _pages_of(
    state: ReplicationState, neighbor: Neighbor, feed: FeedId, page_size: int
) -> Iterator[_Page]:
    """
    Divide a neighbor's offer of a feed into pages, in the order to request them.

    The offer is withdrawn if nothing in it is missing anymore.
    """
    inventory = state.inventory
    stored = inventory[feed]
    is_fresh = neighbor.offers[feed]
    newest = max(neighbor.last_order_keys.get(feed, 0), stored.last_order_key)
    # A removed device's entries can be verified only backward from its cutoff.
    is_restricted = inventory.is_restricted(feed.author)
    history_end = MAX_SEQ if is_restricted else state.history.end_of(feed)
    if not is_fresh and neighbor.known_ranges(feed).highest <= history_end:
        # A newcomer can have thousands of offers. An empty page puts off the
        # examination of this one until all newer pages have been taken.
        yield _Page(feed, NO_RANGES, _Stage.HISTORY, -newest)
    else:
        yield _Page(feed, NO_RANGES, _Stage.LIVE)

    missing = inventory.missing(feed, neighbor.offered_ranges(feed))
    if not missing:
        del neighbor.offers[feed]
        state.backfill.is_complete = not any(each.offers for each in state.neighbors)
        return
    remaining = _requestable(state, neighbor, feed, missing)
    # A neighbor sends the lowest entries first, so an older page would interrupt the
    # one that it is sending.
    is_busy = feed in neighbor.requests
    if is_fresh:
        for page in _ascending(remaining, page_size):
            yield _Page(feed, page, _Stage.LIVE)
    elif inventory.has_forked(feed) and not is_restricted:
        # A batch that arrived before its predecessor would need a provisional branch.
        for page in () if is_busy else _ascending(remaining, page_size):
            yield _Page(feed, page, _Stage.HISTORY, -newest)
    else:
        history = remaining.within(1, history_end)
        yield from _news_pages(stored, remaining.minus(history), missing, page_size)
        if not is_busy:
            last_missing = missing.within(1, history_end).highest
            yield from _history_pages(stored, history, last_missing, newest, page_size)


def _ascending(entries: Ranges, page_size: int) -> Iterator[Ranges]:
    remaining = Ranges(entries[:MAX_RANGES_PER_FEED])
    while page := remaining.take(page_size):
        yield page
        remaining = remaining.minus(page)


def _news_pages(
    stored: Feed, entries: Ranges, missing: Ranges, page_size: int
) -> Iterator[_Page]:
    if missing.size > page_size:
        last_page = missing.take_last(page_size).intersection(entries)
        latest = last_page.within(stored.ranges.highest + 1, MAX_SEQ)
        yield _Page(stored.id, latest, _Stage.LATEST_NEWS)
        entries = entries.minus(latest)
    for page in _ascending(entries, page_size):
        order_key = stored.interpolate_order_key(page.lowest)
        yield _Page(stored.id, page, _Stage.NEWS, order_key or 0)
        if order_key is None:
            return  # This page has yet to show how old the others are.


def _history_pages(
    stored: Feed, entries: Ranges, last_missing: int, newest: int, page_size: int
) -> Iterator[_Page]:
    remaining = Ranges(entries[-MAX_RANGES_PER_FEED:])
    while page := remaining.take_last(page_size):
        order_key = stored.estimate_order_key(page.highest)
        if order_key is None and page.highest != last_missing:
            return  # The first page has yet to show how old the others are.
        age = -(newest if order_key is None else order_key)
        yield _Page(stored.id, page, _Stage.HISTORY, age)
        remaining = remaining.minus(page)


def _requestable(
    state: ReplicationState, neighbor: Neighbor, feed: FeedId, missing: Ranges
) -> Ranges:
    """
    Return the missing entries that have not been requested from any neighbor.

    The result is empty if enough other neighbors are already sending the feed.
    """
    sources = [source for source in state.neighbors if feed in source.requests]
    is_in_progress = bool(sources) or feed in state.comparisons
    if is_in_progress and state.inventory.is_restricted(feed.author):
        # Entries that have arrived still count as missing until their hash chain is
        # verified, so another request would fetch them again.
        return NO_RANGES
    max_sources = 1 if state.inventory.has_forked(feed) else MAX_LINKS_PER_FEED
    if len(sources) >= max_sources and neighbor not in sources:
        return NO_RANGES
    for source in sources:
        missing = missing.minus(source.requests[feed].ranges)
    return missing


def _request(
    neighbor: Neighbor, feed: FeedId, ranges: Ranges, now: float, *, urgent: bool
) -> None:
    if feed not in neighbor.requests:
        neighbor.requests[feed] = RangeRequest(NO_RANGES, updated_at=now, fresh=True)
    request = neighbor.requests[feed]
    request.fresh = request.fresh and neighbor.offer_table(feed).get(feed, False)
    request.ranges = request.ranges.union(ranges)
    if urgent:
        request.urgent = request.urgent.union(ranges)
    neighbor.want(feed, ranges, urgent=urgent)


# --- Responses and timeouts -----------------------------------------------------------


def clear_requests(
    state: ReplicationState, sender: Neighbor | None, batch: EncodedBatch, now: float
) -> bool:
    """
    Remove a batch that has arrived from the pending requests to all neighbors.

    Returns:
        True if the batch had been requested as backfill.
    """
    is_backfill = False
    for neighbor in state.neighbors:
        request = neighbor.requests.get(batch.feed)
        if request is None or not request.ranges.intersection(batch.span):
            continue
        if not request.fresh:
            is_backfill = True
        request.ranges = request.ranges.minus(batch.span)
        neighbor.should_check_offers = True
        if not request.ranges:
            del neighbor.requests[batch.feed]
        if neighbor is sender:
            neighbor.last_response_at = now
            request.updated_at = now
            _update_mean_entry_size(state, batch)
    return is_backfill


def _update_mean_entry_size(state: ReplicationState, batch: EncodedBatch) -> None:
    if batch.feed.epoch not in REGISTERS:
        size = len(batch.encoded) / batch.span.size
        state.mean_entry_bytes += (size - state.mean_entry_bytes) * _SIZE_AVERAGE_WEIGHT


def expire_requests(state: ReplicationState, now: float) -> None:
    """Cancel requests that have timed out, so that they can be retried."""
    for neighbor in state.neighbors:
        for feed, request in list(neighbor.requests.items()):
            request_idle = now - request.updated_at
            neighbor_idle = now - max(request.updated_at, neighbor.last_response_at)
            if neighbor_idle >= WANT_TIMEOUT or request_idle >= MAX_WANT_TIMEOUT:
                _expire_request(state, neighbor, feed)
    recheck_offers(state)


def _expire_request(state: ReplicationState, neighbor: Neighbor, feed: FeedId) -> None:
    """
    Cancel a request that has timed out.

    The entries are requested from the same neighbor again only as a last resort.
    """
    request = neighbor.requests.pop(feed)
    others = [other for other in state.neighbors if other is not neighbor]
    if feed.epoch in REGISTERS:
        # The neighbor may have evicted the register since advertising it.
        neighbor.unlearn(feed, neighbor.known_ranges(feed))
        neighbor.digests.force_next = True
    elif any(request.ranges.intersection(other.known_ranges(feed)) for other in others):
        neighbor.unlearn(feed, request.ranges)
        neighbor.digests.force_next = True
    # Move the offer to the back, behind those that have not been tried yet.
    neighbor.offer_table(feed).pop(feed, None)
    neighbor.offer(feed)


def recheck_offers(state: ReplicationState) -> None:
    """
    Schedule another check of the entries that each neighbor has offered.

    Call this when a condition that was blocking requests may have cleared.
    """
    for neighbor in state.neighbors:
        neighbor.should_check_offers = neighbor.has_offers()


def handle_write_failure(
    state: ReplicationState, batches: Iterable[Batch], now: float
) -> None:
    """Discard batches that could not be persisted, and request them after a backoff."""
    for batch in batches:
        state.inventory.discard_pending(batch)
        if batch.signed in state.comparisons:
            state.comparisons[batch.signed].loaded.clear()
        for neighbor in state.neighbors:
            neighbor.forget_examined(batch.feed.author)
            neighbor.outbox.remove(batch.feed, span(batch.first, batch.last))
            if batch.feed in neighbor.known:
                neighbor.offer(batch.feed)
    if now >= state.backfill_paused_until:
        pause = backoff(state.backfill_pauses, WANT_TIMEOUT, MAX_WANT_TIMEOUT)
        state.backfill_pauses += 1
        state.backfill_paused_until = now + pause
