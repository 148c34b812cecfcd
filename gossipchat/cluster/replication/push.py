"""
Broadcast live batches along a spanning tree of links, with one tree per author.

This is Plumtree (Leitão, Pereira and Rodrigues, "Epidemic Broadcast Trees", 2007). A
node pushes a new batch over its *eager* links immediately, and announces it over its
*lazy* links a little later. The trees build and repair themselves:

- A duplicate batch shows that an eager link is redundant. The receiver *prunes* that
  link, which makes it lazy.
- If an announced batch does not arrive in time, the tree is broken. The receiver
  *grafts* the announcing link, which makes it eager again, and requests the batch.

For each author, the neighbor that last delivered a new batch is the *parent*. The
parent is never pruned, so at least one link always stays eager.
"""

from collections.abc import Sequence
from itertools import islice

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.ranges import NO_RANGES, Ranges
from gossipchat.cluster.replication.config import FEEDS_PER_FRAME, TIMER_TOLERANCE
from gossipchat.cluster.replication.events import Effect
from gossipchat.cluster.replication.state import (
    AwaitedEntries,
    Neighbor,
    Parent,
    ReplicationState,
    TimerKey,
)
from gossipchat.cluster.wire.frames import Graft, Prune

HOP_DELAY = 0.05
"""Seconds of delay that each hop can add, because a busy node reads its links only at
this interval (see ``gossipchat.cluster.member.net.links``)."""

GRAFT_HOPS = 3
"""How long to wait for an announced batch, as a multiple of the hop delay or of the
round-trip time, whichever is longer."""

NEW_FEED_INTERVAL_PER_MEMBER = 0.04
MAX_NEW_FEED_INTERVAL = 3.0
"""Seconds between advertisements of new feeds, for each member and at most. A larger
cluster has more newcomers to group, and more links to tell. A feed must still cross the
cluster within the ``REPAIR_DELAY`` of the delivery checks."""

MAX_AWAITED = 1024
"""Maximum number of announced entries per feed to wait for. If more are missing, they
are treated as history and backfilled."""


def publish(state: ReplicationState, run: Sequence[Batch], now: float) -> list[Effect]:
    """Push consecutive local batches, as soon as ``push_rate`` allows."""
    state.pacer.hold(run, now)
    delay = state.pacer.time_until_push(now)
    if delay:
        return state.start_timer(TimerKey.PUSH, delay)
    return release_held(state, now)


def release_held(state: ReplicationState, now: float) -> list[Effect]:
    """Push the local batches that are waiting."""
    effects: list[Effect] = []
    for feed, held in state.pacer.release(now).items():
        # A fork may have moved entries to a branch, which has been advertised.
        if entries := held.intersection(state.inventory[feed].ranges):
            effects += forward(state, feed, entries, now, is_live=True)
    return effects


def forward(
    state: ReplicationState, feed: FeedId, entries: Ranges, now: float, *, is_live: bool
) -> list[Effect]:
    """
    Forward newly accepted batches to the neighbors that may not have them.

    A live batch is pushed to eager neighbors and announced to lazy ones. A backfilled
    batch is only advertised. Otherwise, a node that returns after an outage would
    receive the same history from all of its neighbors.

    A joining member's first batch was written before the member had links, so it
    crosses the whole cluster as backfill. New feeds are advertised in rounds, so that
    members that join together share their frames and disk writes.
    """
    inventory = state.inventory
    # A removed device's entries are advertised only after they are verified as valid.
    if inventory.is_restricted(feed.author):
        return []

    is_new_feed = entries.lowest == 1 and inventory[feed].ranges == entries
    if is_new_feed and not is_live:
        state.new_feeds[feed] = None
        return _schedule_new_feeds(state, now)
    # Later entries must not overtake the ones that name their author.
    _advertise_new_feed(state, feed)

    needs_announcement = False
    for neighbor in state.neighbors:
        # Skip the author. If it has lost its own batches, it will request them.
        if neighbor.peer == feed.author:
            continue
        if not entries.minus(neighbor.known_ranges(feed)):
            continue
        if not is_live:
            neighbor.advertise(feed)
        elif feed.author in neighbor.lazy:
            unannounced = neighbor.unannounced.get(feed, NO_RANGES)
            neighbor.unannounced[feed] = unannounced.union(entries)
            needs_announcement = True
        else:
            neighbor.outbox.push(feed, entries)
    return _schedule_announcements(state, now) if needs_announcement else []


def handle_timer(state: ReplicationState, key: TimerKey, now: float) -> list[Effect]:
    """Handle the ``PUSH``, ``ANNOUNCE``, ``NEW_FEEDS`` or ``GRAFT`` timer."""
    if key is TimerKey.PUSH:
        return release_held(state, now)
    if key is TimerKey.ANNOUNCE:
        return announce(state, now)
    if key is TimerKey.NEW_FEEDS:
        _advertise_new_feeds(state, now)
        return []
    effects: list[Effect] = []
    for neighbor in state.neighbors:
        for feed in list(neighbor.awaited):
            effects += wait_or_graft(state, neighbor, feed, now)
    return effects


# --- Announcing batches to lazy neighbors ---------------------------------------------


def announce(state: ReplicationState, now: float) -> list[Effect]:
    """
    Announce the batches that arrived since the last round to lazy neighbors.

    During sustained traffic, the side that accepted a link delays its announcements by
    one round. By then, the other side has usually announced the same batches, so only
    half as many frames are sent.
    """
    is_sustained = now < state.last_announced_at + 2 * state.config.announce_interval
    state.last_announced_at = now
    for neighbor in state.neighbors:
        due = list(neighbor.deferred.items())
        if is_sustained and not neighbor.dialed:
            neighbor.deferred = neighbor.unannounced
        else:
            neighbor.deferred = {}
            due += neighbor.unannounced.items()
        neighbor.unannounced = {}
        for feed, ranges in due:
            if ranges.minus(neighbor.known_ranges(feed)):
                neighbor.haves.setdefault(feed, True)

    if any(neighbor.deferred for neighbor in state.neighbors):
        return _schedule_announcements(state, now)
    return []


def _schedule_announcements(state: ReplicationState, now: float) -> list[Effect]:
    until_next_round = state.last_announced_at + state.config.announce_interval - now
    delay = max(state.config.announce_delay, until_next_round)
    return state.start_timer(TimerKey.ANNOUNCE, delay)


# --- Advertising the feeds of newcomers -----------------------------------------------


def _schedule_new_feeds(state: ReplicationState, now: float) -> list[Effect]:
    """Advertise the first new feed promptly, and collect those that follow it."""
    interval = NEW_FEED_INTERVAL_PER_MEMBER * state.members.count
    due_at = state.new_feeds_advertised_at + min(interval, MAX_NEW_FEED_INTERVAL)
    delay = max(state.config.announce_delay, due_at - now)
    return state.start_timer(TimerKey.NEW_FEEDS, delay)


def _advertise_new_feeds(state: ReplicationState, now: float) -> None:
    state.new_feeds_advertised_at = now
    for feed in list(state.new_feeds):
        _advertise_new_feed(state, feed)


def _advertise_new_feed(state: ReplicationState, feed: FeedId) -> None:
    """Advertise a feed that is waiting in ``new_feeds`` to whoever may lack it."""
    if feed not in state.new_feeds:
        return
    del state.new_feeds[feed]
    ranges = state.inventory[feed].ranges
    for neighbor in state.neighbors:
        if neighbor.peer != feed.author and ranges.minus(neighbor.known_ranges(feed)):
            neighbor.advertise(feed)


# --- Waiting for announced batches ----------------------------------------------------


def wait_or_graft(
    state: ReplicationState, announcer: Neighbor, feed: FeedId, now: float
) -> list[Effect]:
    """
    Wait for announced entries, or graft the announcing neighbor if they are overdue.

    Call this when the announcement arrives, and again each time the graft timer fires.
    """
    missing = state.inventory.missing(feed, announcer.offered_ranges(feed))
    awaited = announcer.awaited.pop(feed, None)
    if not missing:
        return []
    if missing.size > MAX_AWAITED or len(announcer.awaited) >= FEEDS_PER_FRAME:
        announcer.offer(feed)
        return []

    if awaited is None or missing.lowest > awaited.last:
        # Everything that we were waiting for has arrived, so start a new wait.
        awaited = AwaitedEntries(last=missing.highest, since=now)
    parent = state.parents.get(feed.author)
    if parent is not None and parent.neighbor is not announcer:
        deadline = _graft_deadline(state, announcer, parent, awaited.since)
        if now + TIMER_TOLERANCE < deadline:
            announcer.awaited[feed] = awaited
            return state.start_timer(TimerKey.GRAFT, HOP_DELAY)

    _graft_and_request(state, announcer, feed, now)
    return []


def _graft_deadline(
    state: ReplicationState, announcer: Neighbor, parent: Parent, waiting_since: float
) -> float:
    """
    Return the time at which to stop waiting for the parent.

    A parent that keeps delivering other batches is slow rather than broken, so each
    delivery extends the deadline, up to ``max_graft_delay`` in total.
    """
    round_trip = state.round_trips.get(announcer.peer, 0.0)
    timeout = GRAFT_HOPS * max(HOP_DELAY, round_trip)
    extended = max(waiting_since, parent.updated_at) + timeout
    return min(extended, waiting_since + state.config.max_graft_delay)


def _graft_and_request(
    state: ReplicationState, announcer: Neighbor, feed: FeedId, now: float
) -> None:
    sources = [neighbor for neighbor in state.neighbors if feed in neighbor.requests]
    if not all(source.requests[feed].fresh for source in sources):
        # The feed is being backfilled, so missing entries do not imply a broken tree.
        announcer.offer(feed)
        return

    for source in sources:
        deadline = source.requests[feed].updated_at + GRAFT_HOPS * HOP_DELAY
        if source is not announcer and now + TIMER_TOLERANCE >= deadline:
            # An earlier graft did not deliver the entries, so cancel its request.
            del source.requests[feed]
    parent = state.parents.get(feed.author)
    if parent is not None and parent.neighbor is announcer:
        # Our parent announces instead of pushing, so it has not acted on our graft.
        announcer.tree_changes[feed.author] = None
    make_parent(state, announcer, feed.author, now)
    announcer.offer(feed, fresh=True)


# --- Maintaining the trees ------------------------------------------------------------


def make_parent(
    state: ReplicationState, neighbor: Neighbor, author: AuthorKey, now: float
) -> None:
    """Make a neighbor our parent in an author's tree, grafting it if it was pruned."""
    # Tracking only the authors that we store keeps the table bounded.
    if author in state.inventory.authors:
        neighbor.graft(author)
        state.parents.pop(author, None)
        state.parents[author] = Parent(neighbor=neighbor, updated_at=now)


def handle_duplicate(
    state: ReplicationState, sender: Neighbor, author: AuthorKey, now: float
) -> None:
    """
    Prune a redundant link after a neighbor has pushed a batch that we already had.

    Normally the sender is pruned. If the sender is the author and was only slightly
    slower, the parent is pruned instead, because no path is shorter than a direct link.
    """
    parent = state.parents.get(author)
    if parent is None or parent.neighbor is sender:
        return
    if sender.peer == author and now - parent.updated_at <= HOP_DELAY:
        parent.neighbor.prune(author)
        make_parent(state, sender, author, now)
    else:
        sender.prune(author)


def link_opened(state: ReplicationState, neighbor: Neighbor) -> None:
    """
    Prune a new link from the broadcast trees of recently active authors.

    We already have a parent in each of those trees, so the link would be redundant.
    """
    for author in islice(reversed(state.parents), FEEDS_PER_FRAME):
        if author != neighbor.peer:
            neighbor.prune(author)


def link_ended(state: ReplicationState, lost: Neighbor) -> None:
    """
    Graft all remaining links in each broadcast tree where we have lost our parent.

    The next batch then arrives without delay, and the slower links are pruned again.
    """
    orphans = [
        author for author, parent in state.parents.items() if parent.neighbor is lost
    ]
    for author in orphans:
        del state.parents[author]
        for neighbor in state.neighbors:
            neighbor.graft(author)


def next_tree_changes(neighbor: Neighbor) -> list[Prune | Graft]:
    """Build the ``Prune`` and ``Graft`` frames for a neighbor's next flush."""
    authors_by_type: dict[type[Prune | Graft], list[AuthorKey]] = {}
    for author in list(islice(neighbor.tree_changes, FEEDS_PER_FRAME)):
        del neighbor.tree_changes[author]
        frame_type = Prune if author in neighbor.pruned else Graft
        authors_by_type.setdefault(frame_type, []).append(author)
    return [
        frame_type(tuple(authors)) for frame_type, authors in authors_by_type.items()
    ]


def receive_prune(state: ReplicationState, sender: Neighbor, prune: Prune) -> None:
    """
    Stop pushing the given authors' batches to a neighbor.

    Unknown authors are ignored, so that a neighbor cannot make our state grow without
    limit.
    """
    sender.lazy.update(state.inventory.authors.keys() & prune.authors)


def receive_graft(state: ReplicationState, sender: Neighbor, graft: Graft) -> None:
    """Resume pushing batches to a neighbor, starting with those not yet announced."""
    sender.lazy.difference_update(graft.authors)
    for waiting in (sender.deferred, sender.unannounced):
        eager_feeds = [feed for feed in waiting if feed.author not in sender.lazy]
        for feed in eager_feeds:
            unsent = waiting.pop(feed).minus(sender.known_ranges(feed))
            sender.outbox.push(feed, state.inventory[feed].ranges.intersection(unsent))
