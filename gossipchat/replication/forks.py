"""
What a fork of an author's log means for the links: where it is looked for, who is told.

An author that runs twice, from a copied disk, writes two different entries under one
number: its feed has *branches* from there on (docs/protocol.md, "Forks"). A neighbour
that has not noticed speaks of its branch by the feed's name. What it claims beyond the
fork is not believed; it hears of the branches from us, asks for their first runs, and
comes to the same names.
"""

from __future__ import annotations

from gossipchat.effects import Notify, Rename
from gossipchat.log.feed import PAGES
from gossipchat.log.ranges import Ranges, common, span
from gossipchat.replication.events import Effect, ForkSeen
from gossipchat.replication.intake import CheckedRun, IntakeResult
from gossipchat.replication.neighbours import Neighbour
from gossipchat.replication.state import ReplicationState
from gossipchat.types import AuthorKey, FeedId
from gossipchat.wire.frames import Holding

STRIDE = 256
"""Entries asked for at a time on the way down to where two branches part."""

MAX_WALKS = 64
"""Feeds in which one link is asked for that."""


def believe(
    state: ReplicationState, near: Neighbour, holding: Holding, ranges: Ranges
) -> bool:
    """
    Note what *holding*, which tells of *ranges*, says of forks; False: it is to be
    ignored.
    """
    feed, holdings = holding.feed, state.holdings
    if holding.signed is not None and holding.signed != feed.epoch:
        holdings.hint(feed, FeedId(feed.author, holding.signed))
    if holdings.branches.is_full(feed.author):
        _prove_too_many(state, near, feed.author)
        return False
    ours = holdings.tip(feed, ranges.highest)
    is_own_page = feed.epoch in PAGES and feed.author == state.me
    # an older page of ours tells since when users have had their nicks
    is_older = is_own_page and ranges.highest in holdings.ranges(feed)
    if ranges and holding.tip and (ours or is_older) and holding.tip != ours:
        near.want(feed, span(ranges.highest, ranges.highest))
    return True


def follow(state: ReplicationState, result: IntakeResult) -> list[Effect]:
    """Act on what *result* says of forks: nearly always nothing."""
    for rename in result.renames:
        _renamed(state, rename)
    for came in result.below:
        if came.link is not None and came.link in state.links:
            _ask_below(state, state.links[came.link], came)
    for branch in result.branches:
        for near in state.neighbours:
            near.tell_of(branch)
    return [*_to_notify(state, result), *result.renames, *result.loads]


def _prove_too_many(
    state: ReplicationState, near: Neighbour, author: AuthorKey
) -> None:
    """*author* has more branches than anybody relays: send the first run of each."""
    if author not in near.warned:
        near.warned.add(author)
        for branch, first in state.holdings.branches.roots_of(author):
            near.outbox.push(branch, span(first, first))


def _ask_below(state: ReplicationState, near: Neighbour, came: CheckedRun) -> None:
    """*came* is of another branch than ours: ask for what comes before it."""
    run = came.run
    if state.holdings.branches.of(run.signed):
        return  # the fork is known; its branches are asked for by their names
    asked = near.fork_searches.get(run.signed)
    known = asked is not None or len(near.fork_searches) < MAX_WALKS
    if run.first == 1 or not known or (asked is not None and run.first > asked):
        return
    low = max(state.holdings.floor(run.signed) + 1, run.first - STRIDE)
    if low < run.first:
        near.fork_searches[run.signed] = low
        near.want(run.signed, span(low, run.first - 1))


def _renamed(state: ReplicationState, rename: Rename) -> None:
    """What was known as *old* has another name: nobody knows it by that yet."""
    moved = state.holdings.ranges(rename.new)
    for near in state.neighbours:
        near.unlearn(rename.old, common(near.knows(rename.old), moved))
        due = common(near.outbox.due(rename.old), moved)
        near.outbox.remove(rename.old, due)
        near.outbox.push(rename.new, due)
        near.fork_searches.clear()


def _to_notify(state: ReplicationState, result: IntakeResult) -> list[Notify]:
    """
    The forks that *result* shows. When somebody else writes the feed that this node
    writes now (a copy of it, or a thief of its key) its next entry begins a new epoch.
    """
    seen = result.forks
    if state.author is not None:
        ours = state.author.feed
        came = [one for one in result.fresh if one.link is not None]
        written = next((one for one in came if one.run.signed == ours), None)
        if any(fork.feed == ours for fork in seen):
            state.author.begin_anew(b"")
        elif written is not None:
            state.author.begin_anew(written.tip)
            seen = [*seen, ForkSeen(ours, written.run.first)]
    return [
        Notify(ForkSeen(fork.feed, fork.seq, own=fork.feed.author == state.me))
        for fork in seen
    ]
