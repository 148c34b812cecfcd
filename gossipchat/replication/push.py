"""
What is fresh is pushed, for each author along a tree of links.

This is Plumtree (Leitão, Pereira, Rodrigues, 2007). A run that is new here goes on at
once over *eager* links; to *lazy* ones it is only announced, a little later. A run that
comes twice shows that there is an eager link too many, which is *pruned*. If what was
announced does not come, the link that announced it is *grafted*: it is eager again, and
is asked for what is missing. So the trees grow by themselves, and mend.

An author's *parent* is the link that last brought something new of it. It is never
pruned, so there is always one eager link.
"""

from itertools import islice

from gossipchat.log.ranges import NO_RANGES
from gossipchat.replication.config import FEEDS_PER_FRAME, TIMER_TOLERANCE
from gossipchat.replication.events import Effect
from gossipchat.replication.inventory import EncodedBatch
from gossipchat.replication.state import Due, Neighbor, Parent, ReplicationState
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire.frames import Graft, Prune

HOP_DELAY = 0.05
"""Seconds for which a busy node may leave a link unread (see ``net.links``)."""

GRAFT_HOPS = 3
"""So many of these, or of round trips, a run may come later than its announcement."""

MAX_AWAITED = 1024
"""Entries of one feed that are waited for: more are history, and are pulled."""


def pass_on(
    state: ReplicationState, run: EncodedBatch, is_news: bool, now: float
) -> list[Effect]:
    """*run* is new here: it was said just now (*is_news*), or is history."""
    state.news_at = now
    if state.inventory.is_blocked(run.feed.author):
        return []
    feed, waits = run.feed, False
    for near in state.neighbors:
        if near.peer == feed.author or not run.span.minus(near.knows(feed)):
            continue  # an author that has lost its own runs asks for them
        if not is_news:
            near.tell_of(feed)  # or a node that comes back would get it from everybody
        elif feed.author in near.lazy:
            near.unannounced[feed] = near.unannounced.get(feed, NO_RANGES).union(
                run.span
            )
            waits = True
        else:
            near.outbox.push(feed, run.span)
    return _next_tick(state, now) if waits else []


# --- lazy links are told, all at a time -----------------------------------------------


def announce(state: ReplicationState, now: float) -> list[Effect]:
    """
    A tick: lazy links hear of what was said since the last one, if they may lack it.

    While talk goes on, the end that was dialled waits for one more tick. By then the
    other end has mostly told it the same, which spares half of the frames.
    """
    goes_on = now < state.announced_at + 2 * state.config.announce_interval
    state.announced_at = now
    for near in state.neighbors:
        ripe, near.deferred = list(near.deferred.items()), {}
        if goes_on and not near.dialed:
            near.deferred = near.unannounced
        else:
            ripe += near.unannounced.items()
        near.unannounced = {}
        for feed, ranges in ripe:
            if ranges.minus(near.knows(feed)):
                near.haves.setdefault(feed, True)
    waits = any(near.deferred for near in state.neighbors)
    return _next_tick(state, now) if waits else []


def _next_tick(state: ReplicationState, now: float) -> list[Effect]:
    rest = state.announced_at + state.config.announce_interval - now
    return state.start_timer(Due.ANNOUNCE, max(state.config.announce_delay, rest))


# --- what was announced, and does not come --------------------------------------------


def expect(
    state: ReplicationState, near: Neighbor, feed: FeedId, now: float
) -> list[Effect]:
    """
    *near* has announced entries of *feed*: wait for them, or graft it.

    While the parent brings other runs the wait begins anew, ``max_graft_delay`` in all:
    a parent with a queue is slow, not broken.
    """
    missing = state.inventory.missing(feed, near.knows(feed))
    up_to, since = near.awaited.pop(feed, (0, now))
    if not missing:
        return []
    if missing.size > MAX_AWAITED or len(near.awaited) >= FEEDS_PER_FRAME:
        near.offer(feed)
        return []
    if missing.lowest > up_to:  # all that was waited for has come
        up_to, since = missing.highest, now
    parent = state.parents.get(feed.author)
    if parent is not None and parent.neighbor is not near:
        patience = GRAFT_HOPS * max(HOP_DELAY, state.round_trips.get(near.peer, 0.0))
        due = min(
            max(since, parent.at) + patience, since + state.config.max_graft_delay
        )
        if now + TIMER_TOLERANCE < due:
            near.awaited[feed] = up_to, since
            return state.start_timer(Due.GRAFT, HOP_DELAY)
    asked = [other for other in state.neighbors if feed in other.requests]
    # if its history is being fetched, that is why something lacks
    if is_broken := all(other.requests[feed].fresh for other in asked):
        for other in asked:
            is_late = (
                now + TIMER_TOLERANCE
                >= other.requests[feed].since + GRAFT_HOPS * HOP_DELAY
            )
            if is_late and other is not near:
                del other.requests[feed]  # it was grafted in vain
        make_parent(state, near, feed.author, now)
    near.offer(feed, fresh=is_broken)
    return []


# --- how the trees change -------------------------------------------------------------


def make_parent(
    state: ReplicationState, near: Neighbor, author: AuthorKey, now: float
) -> None:
    if author in state.inventory.authors:  # which bounds them
        near.graft(author)
        state.parents.pop(author, None)
        state.parents[author] = Parent(near, now)


def came_twice(
    state: ReplicationState, near: Neighbor, author: AuthorKey, now: float
) -> None:
    """
    Of two links that bring what *author* says the later one is pruned; but the
    author's own link stays if it is hardly later, for no way is shorter.
    """
    parent = state.parents.get(author)
    if parent is None or parent.neighbor is near:
        return
    if near.peer == author and now - parent.at <= HOP_DELAY:
        parent.neighbor.prune(author)
        make_parent(state, near, author, now)
    else:
        near.prune(author)


def link_opened(state: ReplicationState, near: Neighbor) -> None:
    """A new link need not push what the authors who spoke last say: that comes."""
    for author in islice(reversed(state.parents), FEEDS_PER_FRAME):
        if author != near.peer:
            near.prune(author)


def link_ended(state: ReplicationState, near: Neighbor) -> None:
    """Where *near* was the parent all links are eager again, and the fastest stays."""
    for author in [
        who for who, parent in state.parents.items() if parent.neighbor is near
    ]:
        del state.parents[author]
        for other in state.neighbors:
            other.graft(author)


def next_tree_changes(near: Neighbor) -> list[Prune | Graft]:
    """The next authors for whom *near* has been pruned or grafted."""
    changed: dict[type[Prune | Graft], list[AuthorKey]] = {}
    for author in list(islice(near.tree_changes, FEEDS_PER_FRAME)):
        del near.tree_changes[author]
        changed.setdefault(Prune if author in near.pruned else Graft, []).append(author)
    return [kind(tuple(authors)) for kind, authors in changed.items()]


def receive_graft(state: ReplicationState, near: Neighbor, graft: Graft) -> None:
    """*near* wants what these authors say at once, from what is unannounced on."""
    near.lazy.difference_update(graft.authors)
    for waiting in (near.deferred, near.unannounced):
        for feed in [feed for feed in waiting if feed.author not in near.lazy]:
            unknown = waiting.pop(feed).minus(near.knows(feed))
            near.outbox.push(feed, state.inventory[feed].ranges.intersection(unknown))
