"""
Runs that come in: checked, put where they belong, and passed on.

A neighbour's word is worth nothing: every seal is checked, once. A run that is held
already is recognised by its bytes and dropped before that.

An author that runs twice writes two different entries under one number: its feed has
*branches* from there on (docs/protocol.md, "Forks"). Which one a run is of is told from
what it chains to, never from what a neighbour calls it, so all nodes that hold the same
runs name them alike. A neighbour that has not noticed hears of the branches from us,
asks for their first runs, and comes to the same names.
"""

from itertools import dropwhile

from gossipchat.effects import BatchesArrived, Count, Notify, RegisterChanged, Rename
from gossipchat.errors import DecodeError
from gossipchat.log import feed as log
from gossipchat.log.batch import Batch, verify_batch
from gossipchat.log.feed import REGISTERS, Feed, Segment, branch_of
from gossipchat.log.ranges import span
from gossipchat.replication import pull, push
from gossipchat.replication.events import Effect, ForkSeen, Link, Load, Loaded
from gossipchat.replication.inventory import EncodedBatch, Root
from gossipchat.replication.state import ReplicationState
from gossipchat.types import FeedId

FROM_DISK: Link = -1
"""Stands for a link where runs are salvaged, or read to be compared."""

MAX_PENDING_BATCHES = 1024
MAX_PENDING_BYTES = 8 << 20
"""Of all runs that wait to be compared with what is on disk."""

FORK_SEARCH_STEP = 256
"""Entries asked for at a time on the way down to where two branches part."""

MAX_FORK_SEARCHES = 64
"""Feeds in which one link is asked for that; and places read from disk at a time."""


class Intake:
    """The way of one run that *link* has brought; None: it is our own, and on disk."""

    def __init__(self, state: ReplicationState, link: Link | None, now: float) -> None:
        self._state = state
        self._holdings = state.inventory
        self._link = link
        self._near = None if link is None else state.links.get(link)
        self._now = now

    def receive(self, encoded: bytes) -> list[Effect]:
        """Take it, if it is new. Raises DecodeError: its sender has not checked it."""
        cache = self._holdings.cache
        if known := cache.batches.get(encoded):
            return self._repeated(known)
        run = Batch.parse(encoded)
        if run.feed.epoch not in REGISTERS:
            if not self._holdings.has_room_for(run.feed):
                return [Count("dropped.feed_limit")]
            if cache.pending_bytes > self._state.config.max_pending_bytes:
                self._seen(EncodedBatch.of(run))
                return [Count("dropped.busy")]
        verify_batch(run)
        return self.insert(run)

    def insert(self, run: Batch, loaded: Loaded | None = None) -> list[Effect]:
        """
        Put *run*, whose seal is good, into its feed or a branch of that.
        *loaded*: what the disk has at its place, if it waited for that.
        """
        if run.feed.epoch in REGISTERS:
            return self._replace(run)
        branches = self._holdings.branches(run.signed)
        feeds = branches or [self._holdings.feeds.get(run.signed) or Feed(run.signed)]
        if feeds[0].signed != run.signed:
            return self._repeated(EncodedBatch.of(run))  # a name drawn to clash
        holders = [feed for feed in feeds if feed.holds(run.first)]
        for feed in holders:
            if any(one.tip == run.tip for one in feed.corrupt):
                return self._take(run.with_feed(feed.id))
        followed = [one for one in feeds if one not in holders and _follows(run, one)]
        if siblings := self._holdings.branches_at(run.signed, _root(run)):
            own = self._holdings[branch_of(run.signed, run.first, run.tip)]
            if (own.id in siblings and own in holders) or run.last <= own.floor:
                return self._repeated(EncodedBatch.of(run.with_feed(own.id)))
            if run.first == 1 or followed:
                return self._begin_branch(run)
        if holders and not followed:
            return self._compare(run, holders, loaded)
        if branches and not followed:  # only what comes before it can show its branch
            return self._refuse(run, "dropped.scattered")
        feed = (followed or feeds)[0]
        if run.last <= feed.floor:
            return self._repeated(EncodedBatch.of(run.with_feed(feed.id)))
        if feed.contradicts(run):
            if not followed:
                return self._search_below(run)
            above = next(one for one in feed.segments if one.first > run.first)
            return self._part(run, feed, _root(above))
        is_full = len(feed.segments) >= log.MAX_SEGMENTS
        if is_full and not (feed.holds(run.first - 1) or feed.holds(run.last + 1)):
            return self._refuse(run, "dropped.scattered")
        return self._take(run.with_feed(feed.id))

    def _take(self, run: Batch) -> list[Effect]:
        sealed, author = self._holdings.add(run), self._state.author
        effects = self._join(run) if self._holdings.branches(run.signed) else []
        effects += self._pass_on(sealed)
        if self._link is not None:
            if author and author.feed == run.signed:  # a copy of us, or a thief
                effects.append(self._forked(run.signed, run.first, run.tip))
            return [*effects, Count("batches.accepted"), BatchesArrived((run,))]
        self._holdings.cache.mark_persisted(run.encoded)
        if run.feed != run.signed:
            effects.insert(0, self._rename(run.signed, run.feed, _root(run), run.tip))
        return effects

    def _replace(self, run: Batch) -> list[Effect]:
        """Of a register the highest number counts, and then the highest hash."""
        told = [] if self._link is None else [RegisterChanged(run.feed, run)]
        held = self._holdings[run.feed].segments
        if held and (run.last, run.tip) <= (held[0].last, held[0].tip):
            is_own = run.feed.author == self._state.local_key
            return [*self._repeated(EncodedBatch.of(run)), *(told if is_own else [])]
        longest = max(map(len, run.contents))
        if run.count > log.REGISTER_ENTRIES or longest > log.REGISTER_ENTRY_BYTES:
            return self._refuse(run, "dropped.register_limit")
        taken, dropped = self._holdings.set_register(run)
        gone = [RegisterChanged(feed, None) for feed in dropped]
        if taken:
            return [*self._pass_on(taken), *gone, *told]
        return [*gone, *self._refuse(run, "dropped.register_limit")]

    def _seen(self, run: EncodedBatch) -> bool:
        """Its sender has *run*, whatever becomes of it. Returns whether it is news."""
        if self._near:
            self._near.learn(run.feed, run.span)
            if self._holdings.missing(run.feed, run.span):
                self._near.offer(run.feed)  # it could not be taken this time
        is_history = pull.arrived(self._state, self._near, run, self._now)
        return not is_history and self._link != FROM_DISK

    def _pass_on(self, run: EncodedBatch) -> list[Effect]:
        is_news = self._seen(run) or self._link is None
        if is_news and self._near:
            push.make_parent(self._state, self._near, run.feed.author, self._now)
        return push.pass_on(self._state, run, is_news, self._now)

    def _repeated(self, run: EncodedBatch) -> list[Effect]:
        if self._seen(run) and self._near:
            push.came_twice(self._state, self._near, run.feed.author, self._now)
        return [] if run.feed.epoch in REGISTERS else [Count("batches.duplicate")]

    def _refuse(self, run: Batch, why: str) -> list[Effect]:
        self._seen(sealed := EncodedBatch.of(run))
        if self._near:
            self._near.unlearn(run.feed, sealed.span)  # or it would be asked for again
        return [Count(why)]

    # --- forks ------------------------------------------------------------------------

    def _compare(
        self, run: Batch, holders: list[Feed], loaded: Loaded | None
    ) -> list[Effect]:
        """Compare *run* with what *holders* have there, in memory or on disk."""
        for feed in holders:
            if feed.tip_at(run.last) == run.tip:
                return self._repeated(EncodedBatch.of(run.with_feed(feed.id)))
        self._seen(EncodedBatch.of(run))
        if loaded:  # those before it were looked at
            holders = list(dropwhile(lambda one: one.id != loaded.feed, holders))
        if loaded and not (holders and loaded.batches):
            return [Count("dropped.not_compared")]  # whoever has it will say so again
        for feed in holders:
            ours: Batch | Segment
            if rotten := [d for d in feed.corrupt if d.first <= run.first <= d.last]:
                ours = rotten[0]
            elif loaded and loaded.feed == feed.id:
                try:
                    verify_batch(ours := loaded.batches[0])
                except DecodeError:  # it has rotted, and would pass for a branch
                    return [Count("dropped.not_compared")]
            elif cached := self._holdings.cache.find(feed.id, run.first):
                ours = Batch.parse(cached.encoded)
            else:
                return self._load(run, feed.id)
            if _root(ours) == _root(run):
                if ours.tip == run.tip:
                    return [Count("batches.duplicate")]
                return self._part(run, feed, _root(run), ours.tip)
        return self._search_below(run)

    def _load(self, run: Batch, feed: FeedId) -> list[Effect]:
        """Let *run* wait until what *feed* has at its place is read from disk."""
        waiting, seq = self._state.uncompared, run.first
        sizes = [len(one.encoded) for some in waiting.values() for one, _ in some]
        too_many = (
            len(waiting) >= MAX_FORK_SEARCHES or len(sizes) >= MAX_PENDING_BATCHES
        )
        if too_many or sum(sizes) > MAX_PENDING_BYTES:
            return [Count("dropped.not_compared")]
        is_asked = (feed, seq) in waiting
        waiting.setdefault((feed, seq), []).append((run, self._link))
        return [] if is_asked else [Load(FROM_DISK, feed, seq, seq, 1)]

    def _search_below(self, run: Batch) -> list[Effect]:
        """
        *run* is of another branch than ours: ask for what comes before it, unless the
        fork is known; then its branches are asked for by their names.
        """
        near, feed = self._near, run.signed
        low = max(self._holdings[feed].floor + 1, run.first - FORK_SEARCH_STEP)
        if near and not self._holdings.branches(feed):
            may_begin = len(near.fork_searches) < MAX_FORK_SEARCHES
            asked = near.fork_searches.get(feed, run.first if may_begin else 0)
            if low < run.first <= asked:
                near.fork_searches[feed] = low
                near.want(feed, span(low, run.first - 1))
        return self._refuse(run, "dropped.fork")

    def _part(
        self, run: Batch, feed: Feed, root: Root, tip: bytes | None = None
    ) -> list[Effect]:
        """
        Make room for *run*, and take it. What *feed* has from *root* on is a branch,
        whose first run ends with *tip*; None: it begins further below, and has a
        provisional name until that has come.
        """
        name = branch_of(feed.signed, root.first, tip or root.prev)
        end = next(one for one in feed.segments if one.last >= root.first)
        moves = Segment(root.first, end.last, root.prev, end.tip)
        if name != feed.id and not self._holdings.may_branch(name, feed.signed, moves):
            return self._refuse(run, "dropped.branches")
        effects: list[Effect] = [self._forked(feed.signed, root.first)]
        if name != feed.id:
            self._holdings.move(feed, name, root)
            self._holdings.begin_branch(name, feed.signed, root)
            effects.append(self._rename(feed.id, name, root, tip))
        if not tip:
            return effects + self.insert(run)
        self._state.tell_all_of(name)
        return effects + self._begin_branch(run)

    def _begin_branch(self, run: Batch) -> list[Effect]:
        name = branch_of(run.signed, run.first, run.tip)
        if not self._holdings.may_branch(name, run.signed, Segment.of(run)):
            return self._refuse(run, "dropped.branches")
        self._holdings.begin_branch(name, run.signed, _root(run))
        self._state.tell_all_of(name)
        return self._take(run.with_feed(name))

    def _join(self, run: Batch) -> list[Effect]:
        """What waited under another name and chains to *run* is one with it."""
        holdings = self._holdings
        end = next(one for one in holdings[run.feed].segments if one.last >= run.last)
        root = Root(end.last + 1, end.tip)
        parts = holdings.branches_at(run.signed, root)
        if not parts and root in map(_root, holdings[run.signed].segments):
            parts = [run.signed]
        if len(parts) != 1 or parts[0] == run.feed:
            return []
        holdings.move(holdings[parts[0]], run.feed, root)
        holdings.roots[run.feed.author].pop(parts[0], None)
        return [self._rename(parts[0], run.feed, root, None)]

    def _rename(
        self, old: FeedId, new: FeedId, root: Root, tip: bytes | None
    ) -> Rename:
        """Nobody knows what has moved by its new name yet."""
        moved = self._holdings[new].ranges
        for near in self._state.neighbors:
            near.unlearn(old, moved)
            near.outbox.push(new, near.outbox.due(old).intersection(moved))
            near.outbox.remove(old, moved)
            near.fork_searches.clear()
        return Rename(old, new, *root, tip)

    def _forked(self, feed: FeedId, seq: int, other_tip: bytes = b"") -> Notify:
        """If it is the feed that this node writes now, it begins a new epoch."""
        author = self._state.author
        if author and author.feed == feed:
            author.start_new_epoch(other_tip)
        return Notify(
            ForkSeen(feed, seq, is_local=feed.author == self._state.local_key)
        )


def _root(part: Batch | Segment) -> Root:
    return Root(part.first, part.prev)


def _follows(run: Batch, feed: Feed) -> bool:
    """Whether *run* chains to a segment of *feed*, or begins it."""
    may_begin = run.first > 1 or feed.id == run.signed
    return may_begin and feed.tip_at(run.first - 1) == run.prev
