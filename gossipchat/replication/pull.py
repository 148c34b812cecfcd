"""
How a node says what it has (``Have``), and asks for what it lacks (``Want``).

What a neighbour has and we lack, it *offers*. Whenever its link takes more, it is asked
for a share of that. Each missing range is asked of one neighbour at a time; what does
not come in time, or whose link ends, is asked of another.
"""

from collections.abc import Iterable
from itertools import islice

from gossipchat.effects import Gap
from gossipchat.log.batch import Batch
from gossipchat.log.feed import MAX_SEGMENTS, REGISTERS
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.replication.config import FEEDS_PER_FRAME, MAX_RANGES_PER_FEED
from gossipchat.replication.inventory import EncodedBatch
from gossipchat.replication.state import Neighbor, RangeRequest, ReplicationState
from gossipchat.types import FeedId
from gossipchat.wire.frames import FeedRanges, Have, Want

MAX_REQUESTED_ENTRIES = 16384
"""Asked of one link at a time, however small they seem."""

MAX_LINKS_PER_FEED = MAX_SEGMENTS // 2
"""Links of which one feed is asked at a time: each one's part begins a segment."""

WANT_TIMEOUT = 5.0
"""Seconds that a link may bring nothing of what was asked; then others are asked."""
MAX_WANT_TIMEOUT = 30.0
"""The same for one log, of a link that brings other things."""

# --- saying what one has --------------------------------------------------------------


def next_haves(state: ReplicationState, near: Neighbor) -> list[Have]:
    """
    The next feeds of which *near* is to be told. What is on its way there, from us or
    from others, is left out: it would ask for that as well.
    """
    told: dict[bool, list[FeedRanges]] = {}
    ours = state.inventory
    for feed in list(islice(near.haves, FEEDS_PER_FRAME)):
        fresh = near.haves.pop(feed)
        ranges = ours[feed].ranges.minus(near.outbox.due(feed))
        for waiting in (near.unannounced, near.deferred):
            ranges = ranges.minus(waiting.get(feed, NO_RANGES))
        if ranges or ours[feed].floor:
            holding = ours.describe(feed, Ranges(ranges[:MAX_RANGES_PER_FEED]))
            told.setdefault(fresh, []).append(holding)
    return [Have(tuple(holdings), fresh) for fresh, holdings in told.items()]


def receive_have(state: ReplicationState, near: Neighbor, holding: FeedRanges) -> bool:
    """Remember that *near* has *holding*. Returns whether we lack some of that."""
    ours = state.inventory
    feed, ranges = holding.feed, Ranges(holding.ranges[:MAX_RANGES_PER_FEED])
    if holding.signed is not None and holding.signed != feed.epoch:
        ours.hints.put(feed, FeedId(feed.author, holding.signed))
    if ours.is_blocked(feed.author):
        if feed.author not in near.warned:  # the first run of each branch proves it
            near.warned.add(feed.author)
            for branch, (first, _) in ours.roots[feed.author].items():
                near.outbox.push(branch, span(first, first))
        return False
    held, last = ours.feeds.get(feed), ranges.highest
    if held and (end := held.segment_at(last)) and not end.tip.startswith(holding.tip):
        # a fork; or an older register of ours, which tells since when nicks are held
        is_own_register = feed.epoch in REGISTERS and feed.author == state.local_key
        if end.last == last or is_own_register:
            near.want(feed, span(last, last))
    near.learn(feed, ranges)
    if holding.floor:
        near.unlearn(feed, span(1, holding.floor))
    return bool(ours.missing(feed, near.knows(feed)))


# --- asking ---------------------------------------------------------------------------


def next_wants(state: ReplicationState, near: Neighbor, now: float) -> list[Want]:
    """What *near* is asked for now."""
    if near.may_ask:
        near.may_ask = False
        _ask_for_registers(state, near, now)
        _fill_window(state, near, now)
    wanted: dict[bool, list[FeedRanges]] = {}
    for (feed, urgent), ranges in near.wants.items():
        wanted.setdefault(urgent, []).append(FeedRanges.of(feed, ranges))
    near.wants.clear()
    return [Want(tuple(holdings), urgent) for urgent, holdings in wanted.items()]


def receive_want(state: ReplicationState, near: Neighbor, want: Want) -> None:
    """What of it is held here is due to *near* from now on."""
    ours = state.inventory
    for holding in want.feeds:
        feed, asked = holding.feed, Ranges(holding.ranges[:MAX_RANGES_PER_FEED])
        if asked.within(1, ours[feed].floor):
            near.tell_of(feed)  # it has not heard of our floor
        wanted = ours[feed].ranges.intersection(asked)
        if wanted and not ours.is_blocked(feed.author):
            near.unlearn(feed, wanted)
            near.outbox.add(feed, wanted, want.urgent)


def ask_out_of_turn(state: ReplicationState, holes: Iterable[Gap], now: float) -> None:
    """
    Somebody waits for the newest entries of these holes: ask for them out of turn.
    Who has been asked for them already is asked again, and then sends them first.
    """
    for feed, first, last in holes:
        first = max(first, last - state.config.newest_first + 1)
        top = state.inventory.missing(feed, span(first, last))
        for near in state.neighbors:
            chosen = _unasked(state, near, feed, top.intersection(near.knows(feed)))
            if request := near.requests.get(feed):
                queued = request.ranges.minus(request.urgent)
                chosen = chosen.union(top.intersection(queued))
            if chosen:
                _request(near, feed, chosen, now, urgent=True)


def _ask_for_registers(state: ReplicationState, near: Neighbor, now: float) -> None:
    for feed in list(near.register_offers):
        if len(near.requests) >= 2 * state.config.max_wanted_feeds:
            break
        if not (missing := state.inventory.missing(feed, near.knows(feed))):
            del near.register_offers[feed]
        elif _unasked(state, near, feed, missing):
            _request(near, feed, missing, now, urgent=True)


def _fill_window(state: ReplicationState, near: Neighbor, now: float) -> None:
    """Ask for more when half of what was asked has come, and the disk keeps up."""
    config, unkept = state.config, state.inventory.cache.pending_bytes
    if now < state.paused_until or 2 * unkept > config.max_pending_bytes:
        return
    most = min(
        MAX_REQUESTED_ENTRIES, max(1, int(config.max_wanted_bytes / state.entry_bytes))
    )
    room = most - sum(request.ranges.size for request in near.requests.values())
    slots = config.max_wanted_feeds - len(near.requests)
    if room < most / 2 or slots < config.max_wanted_feeds / 2:
        return
    wanted, urgent = _choose(state, near, slots)
    for feed, ranges in wanted.items():
        if chosen := Ranges(ranges[:MAX_SEGMENTS]).take(room):
            _request(near, feed, chosen, now, urgent)
            room -= chosen.size


def _choose(
    state: ReplicationState, near: Neighbor, slots: int
) -> tuple[dict[FeedId, Ranges], bool]:
    """
    What to ask of *near*, of at most *slots* feeds, and whether it is urgent.

    The newest entries of every feed come first, since people read these first; then
    the past, from its beginning. A feed that has forked is read in order, for only
    what follows what is held shows its branch.
    """
    newest: dict[FeedId, Ranges] = {}
    rest: dict[FeedId, Ranges] = {}
    settled = []
    urgent = False
    for feed, fresh in near.offers.items():
        if slots in (len(newest), len(rest)):
            break
        missing = state.inventory.missing(feed, near.knows(feed))
        if not missing:
            settled.append(feed)
        elif free := _unasked(state, near, feed, missing):
            end = max(missing.highest, state.inventory[feed].ranges.highest)
            top = (1 if fresh else end - state.config.newest_first + 1, end)
            if state.inventory.has_forked(feed):
                rest[feed] = free
            elif free.within(*top):
                newest[feed] = free.within(*top)
                urgent |= missing.lowest < top[0]  # or it has nothing to overtake
            elif not missing.within(*top):
                rest[feed] = free  # not sooner: the run at the border would come twice
    for feed in settled:
        del near.offers[feed]
    return newest or rest, urgent


def _unasked(
    state: ReplicationState, near: Neighbor, feed: FeedId, missing: Ranges
) -> Ranges:
    """What of *missing* nobody was asked for, if *near* may be asked at all."""
    asked = [other for other in state.neighbors if feed in other.requests]
    most = 1 if state.inventory.has_forked(feed) else MAX_LINKS_PER_FEED
    if len(asked) >= most and near not in asked:
        return NO_RANGES
    for other in asked:
        missing = missing.minus(other.requests[feed].ranges)
    return missing


def _request(
    near: Neighbor, feed: FeedId, ranges: Ranges, now: float, urgent: bool
) -> None:
    request = near.requests.setdefault(feed, RangeRequest(NO_RANGES, now, fresh=True))
    request.fresh &= near.offers_like(feed).get(feed, False)
    request.ranges = request.ranges.union(ranges)
    if urgent:
        request.urgent = request.urgent.union(ranges)
    near.want(feed, ranges, urgent)


# --- what comes, and what does not ----------------------------------------------------


def arrived(
    state: ReplicationState, sender: Neighbor | None, run: EncodedBatch, now: float
) -> bool:
    """*run* is waited for no more. Returns whether it was asked for as history."""
    is_history = False
    for near in state.neighbors:
        request = near.requests.get(run.feed)
        if request is None or not request.ranges.intersection(run.span):
            continue
        is_history |= not request.fresh
        request.ranges = request.ranges.minus(run.span)
        near.may_ask = True
        if not request.ranges:
            del near.requests[run.feed]
        if near is sender:
            near.answered = request.since = now
        if near is sender and run.feed.epoch not in REGISTERS:
            size = len(run.encoded) / run.span.size
            state.entry_bytes += (size - state.entry_bytes) / 16
    return is_history


def expire_requests(state: ReplicationState, now: float) -> None:
    """
    Take back requests that bring nothing. A link is not taken at its word again when
    another claims the same, nor for a register, which it may have dropped; else it is
    asked again.
    """
    for near in state.neighbors:
        for feed, request in list(near.requests.items()):
            waited, quiet = now - request.since, now - max(request.since, near.answered)
            if quiet < WANT_TIMEOUT and waited < MAX_WANT_TIMEOUT:
                continue
            del near.requests[feed]
            claims = [one.knows(feed) for one in state.neighbors if one is not near]
            is_register = feed.epoch in REGISTERS
            if is_register or any(map(request.ranges.intersection, claims)):
                near.unlearn(feed, near.knows(feed) if is_register else request.ranges)
                near.digests.force_next = True
            near.offers_like(feed).pop(feed, None)
            near.offer(feed)  # behind what has not been tried
    ask_again(state)


def ask_again(state: ReplicationState) -> None:
    """What could not be asked for until now perhaps can be."""
    for near in state.neighbors:
        near.may_ask = bool(near.offers or near.register_offers)


def runs_not_kept(state: ReplicationState, runs: Iterable[Batch], now: float) -> None:
    """*runs* are not on disk, and can be served to nobody: ask again after a pause."""
    for run in runs:
        state.inventory.drop(run)
        for near in state.neighbors:
            near.outbox.remove(run.feed, span(run.first, run.last))
            if run.feed in near.has:
                near.offer(run.feed)
    if now >= state.paused_until:
        state.pause = max(WANT_TIMEOUT, min(2 * state.pause, MAX_WANT_TIMEOUT))
        state.paused_until = now + state.pause
