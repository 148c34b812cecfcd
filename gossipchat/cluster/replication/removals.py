"""
Replicate the logs of removed devices only up to the entries that their removal names.

A stolen key can sign anything, so a signature no longer shows that an entry is valid.
Only the hash chain back from a *cutoff tip*, an entry that the removal names, does.
That changes replication in three ways:

- **Fetching runs backward.** A node accepts a batch only if it already knows the
  batch's hash. It then knows the hash of the batch before it.
  Nothing that a thief signs after the removal is stored by a node that knows of it.
- **Only those chains are offered**, and only they are covered by digests. Other entries
  that arrived before the removal stay on disk, in case the removal becomes void.
- **Feeds are named by the ID that they were signed for.** Nodes that saw a thief's fork
  store the valid entries in a branch, which other nodes never hear of.

Chat learns from ``ValidEntriesChanged`` which of the stored entries are valid.
"""

from contextlib import suppress
from functools import partial

from gossipchat.base.types import AuthorKey, FeedId
from gossipchat.cluster.effects import Count, RegisterChanged, ValidEntriesChanged
from gossipchat.cluster.log.batch import Batch, verify_chained
from gossipchat.cluster.log.chains import Anchor, ValidRanges
from gossipchat.cluster.log.device_limits import DeviceLimits
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.replication import intake, pull
from gossipchat.cluster.replication.comparison import NotCachedError
from gossipchat.cluster.replication.events import Effect, Link, Load, Loaded
from gossipchat.cluster.replication.inventory import EncodedBatch
from gossipchat.cluster.replication.restricted import RestrictedFeed, RestrictedLogs
from gossipchat.cluster.replication.state import Neighbor, ReplicationState, TimerKey

FOR_TRACING: Link = -2
"""Placeholder link for disk reads that check a removed device's hash chain."""

MAX_WORK_PER_EVENT = 64
"""Limit on the feeds and hash chains of removed devices that are checked per event. The
rest wait for a timer."""

TRACE_DELAY = 0.02
"""Seconds before the checking of removed devices' hash chains resumes."""

MAX_FAILED_LOADS = 50
"""Number of times that a disk read of a removed device's entry is retried before the
entry is treated as unreadable. A read finds nothing while storage is still moving the
entry to a branch."""


class Removals:
    """
    Apply the replication rules for devices that are not on the team's roster.

    Args:
        state: The replication state, which is updated in place.
        restricted: The state of removed devices' feeds, which the inventory shares.
    """

    def __init__(self, state: ReplicationState, restricted: RestrictedLogs) -> None:
        self._state = state
        self._inventory = state.inventory
        self._restricted = restricted
        self._work_left = 0
        stored = filter(restricted.limits.restricts, self._inventory.authors)
        for author in dict.fromkeys([*stored, *sorted(restricted.limits.cutoffs)]):
            restricted.reset(author)
        # In an old team, most feeds belong to removed devices. Tracing them before any
        # link opens keeps them out of the first comparison of digests.
        for stale in restricted.stale.values():
            for feed_id in list(stale):
                feed = restricted.get(feed_id)
                with suppress(NotCachedError):
                    if feed is not None:
                        self._trace(feed_id, feed)
                    self._mark_current(feed_id)

    # --- Changes to the roster --------------------------------------------------------

    def follow(self, limits: DeviceLimits) -> list[Effect]:
        """
        Apply a roster change that may remove devices or alter which entries are valid.

        Replication of each affected device's log starts over.
        """
        changed = limits.changed_since(self._restricted.limits)
        self._restricted.limits = limits
        effects: list[Effect] = []
        for author in changed:
            self._inventory.forget_refusal(author)
            self._restricted.reset(author)
            for feed in self._inventory.feeds_by(author):
                self._restricted.mark_stale(feed.id)
            if limits.restricts(author):
                dropped = self._inventory.drop_registers(author)
                effects += [RegisterChanged(feed=feed, batch=None) for feed in dropped]
        if changed:
            for neighbor in self._state.neighbors:
                self._reconsider(neighbor, set(changed))
        return effects

    def _reconsider(self, neighbor: Neighbor, authors: set[AuthorKey]) -> None:
        """
        Restart replication of the given authors' logs with one neighbor.

        Queued sends are canceled, and the neighbor's offers are checked again. This is
        needed when a roster change alters which of the authors' entries are valid.
        """
        outbox = neighbor.outbox
        queues = (outbox.urgent, outbox.normal, neighbor.unannounced, neighbor.deferred)
        for table in (*queues, neighbor.doubted, neighbor.examined):
            for feed in [feed for feed in table if feed.author in authors]:
                del table[feed]
        # A new device's entries can arrive before its grant. They were dropped, but we
        # remember who had them.
        for feed in neighbor.known:
            if feed.author in authors:
                neighbor.offer(feed)
        neighbor.digests.force_next = True
        neighbor.digests.tick()

    # --- Batches ----------------------------------------------------------------------

    def receive(self, sender: Neighbor, encoded: bytes, now: float) -> list[Effect]:
        """
        Handle a batch whose author was removed from the team or is unknown.

        The sender is not penalized for a dropped batch, because its roster may differ
        from ours.

        Raises:
            DecodeError: The batch is malformed.
        """
        batch = Batch.parse(encoded)
        offered = EncodedBatch.of(batch)
        sender.learn(offered.feed, offered.span)
        sender.resolve_doubt(offered.feed, offered.span)
        pull.clear_requests(self._state, sender, offered, now)

        feed = self._restricted.get(batch.signed)
        wanted = () if feed is None else feed.wanted
        if not wanted or batch.first > wanted[0].seq:
            return [Count("dropped.after_removal")]
        # This checks only the entries. Whether the hash is right is decided below.
        verify_chained(batch, batch.tip)
        end = Anchor(batch.last, batch.tip)
        if end in wanted and not self._inventory.cache.admits(batch):
            return [Count("dropped.busy")]
        # Do not ask this neighbor for these entries again. Even if this batch is
        # refused, another request would give the same result.
        for anchor in wanted:
            if batch.first <= anchor.seq <= batch.last:
                sender.unlearn(batch.signed, span(anchor.seq, anchor.seq))
        if end not in wanted:
            self._restricted.unverified.put((batch.signed, end), batch, batch.footprint)
            return []
        return self._accept(sender, batch, now)

    def _accept(self, sender: Neighbor, last: Batch, now: float) -> list[Effect]:
        """
        Insert a removed device's verified batch, and the buffered batches before it.
        """
        if not self._inventory.has_room_for(last.signed):
            return [Count("dropped.refused")]
        run = []
        batch: Batch | None = last
        while batch is not None:
            run.append(batch)
            previous_end = Anchor(batch.first - 1, batch.prev)
            batch = self._restricted.unverified.pop((batch.signed, previous_end))
        run.reverse()
        sender.last_backfill_at = now
        self._state.backfill.record(last.last - run[0].first + 1, now)
        return intake.insert_verified(self._state, run, now)

    # --- Tracing ----------------------------------------------------------------------

    def update(self) -> list[Effect]:
        """
        Work out which entries are valid in removed devices' feeds that have changed.

        Each call does a limited amount of work. Call this after every event.
        """
        self._work_left = MAX_WORK_PER_EVENT
        effects: list[Effect] = []
        for author, stale in list(self._restricted.stale.items()):
            for feed_id in list(stale):
                if self._work_left <= 0:
                    return effects + self._state.start_timer(
                        TimerKey.TRACE, TRACE_DELAY
                    )
                effects += self._update_feed(feed_id)
            if not stale:
                del self._restricted.stale[author]
                effects.append(ValidEntriesChanged(author, self._valid_ranges(author)))
        return effects

    def finish_load(self, loaded: Loaded) -> list[Effect]:
        """
        Handle a disk read that looked up the hash of a removed device's entry.

        If the read found nothing, it is retried a limited number of times.
        """
        position = (loaded.feed, loaded.first)
        for feed in self._restricted.feeds.get(loaded.feed.author, {}).values():
            if feed.loading != position:
                continue
            feed.loading = None
            batch = loaded.batches[0] if loaded.batches else None
            if batch is not None and batch.first <= loaded.first <= batch.last:
                feed.hashes[position] = batch.tip if batch.last == loaded.first else b""
                feed.failed_loads = 0
            elif feed.failed_loads >= MAX_FAILED_LOADS:
                feed.hashes[position] = None
            else:
                feed.failed_loads += 1
                return self._state.start_timer(TimerKey.TRACE, TRACE_DELAY)
        return []

    def _update_feed(self, feed_id: FeedId) -> list[Effect]:
        """
        Work out which entries of a feed are valid after a removal, and advertise them.

        If a hash is not in memory, this starts a disk read instead.
        """
        feed = self._restricted.get(feed_id)
        if feed is not None:
            is_retry_pending = (
                feed.failed_loads and TimerKey.TRACE in self._state.timers
            )
            if feed.loading or is_retry_pending:
                return []
            self._work_left -= sum(map(len, feed.cutoffs))
            try:
                self._trace(feed_id, feed)
            except NotCachedError as exc:
                feed.loading = exc.position
                stored_id, seq = exc.position
                return [Load(FOR_TRACING, stored_id, first=seq, last=seq, max_bytes=1)]
        self._mark_current(feed_id)
        self._work_left -= 1
        return []

    def _mark_current(self, feed_id: FeedId) -> None:
        """Update a feed's digest and tell the neighbors, once it has been traced."""
        del self._restricted.stale[feed_id.author][feed_id]
        self._inventory.refresh_digest(feed_id)
        for neighbor in self._state.neighbors:
            neighbor.advertise(feed_id)
            if feed_id in neighbor.known:
                neighbor.offer(feed_id)

    def _trace(self, signed: FeedId, feed: RestrictedFeed) -> None:
        feed.trace(self._inventory.feeds_of(signed), partial(self._hash_of, feed))

    def _hash_of(
        self, feed: RestrictedFeed, stored_id: FeedId, seq: int
    ) -> bytes | None:
        known = feed.hashes.get((stored_id, seq))
        if known is not None:
            return known
        cached = self._inventory.cache.find(stored_id, seq)
        if cached is not None:
            feed.hashes[stored_id, seq] = cached.tip if cached.last == seq else b""
        elif not self._inventory[stored_id].ranges.within(seq, seq):
            return None  # The batch is corrupt.
        elif (stored_id, seq) not in feed.hashes:
            raise NotCachedError(stored_id, seq)
        return feed.hashes[stored_id, seq]

    def _valid_ranges(self, author: AuthorKey) -> ValidRanges | None:
        if not self._restricted.limits.restricts(author):
            return None
        ranges = {}
        for epoch, feed in self._restricted.feeds.get(author, {}).items():
            signed = FeedId(author, epoch)
            branches = (branch.id for branch in self._inventory.branches(signed))
            for feed_id in (signed, *branches):
                ranges[feed_id.epoch] = feed.not_ruled_out(feed_id)
        return ranges
