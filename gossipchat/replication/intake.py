"""
Verify incoming batches, insert them into their feeds and forward them.

Neighbors are not trusted, so the node verifies the signature of every batch itself.
Verification is expensive. A batch that is already in the cache is therefore recognized
by its bytes and dropped first.

Most of this module deals with forks. If an author's process is cloned or its key is
stolen, two different entries can be signed with the same sequence number. The feed
then has *branches* from that point on (docs/explanation/replication.md, "Forks"). A
node assigns a batch to a branch by following the hash chain, never by taking a
neighbor's word for it, so nodes that have the same batches agree on the branch IDs.
When a node discovers a fork, it advertises the branches. Its neighbors request the
first batch of each branch and derive the same IDs.

Three terms recur below. A batch's ``prev`` is the hash of the entry before it, and its
``tip`` is the hash of its own last entry. Its *root* is the point where it attaches to
the chain: its first sequence number together with ``prev``. Two batches with the same
root and different tips are the start of a fork.
"""

from itertools import dropwhile

from gossipchat.effects import BatchesArrived, Count, Notify, RegisterChanged, Rename
from gossipchat.errors import DecodeError
from gossipchat.log.batch import Batch, verify_batch
from gossipchat.log.feed import (
    REGISTER_ENTRIES,
    REGISTER_ENTRY_BYTES,
    REGISTERS,
    Feed,
    Segment,
    branch_of,
)
from gossipchat.log.ranges import span
from gossipchat.replication import pull, push
from gossipchat.replication.events import Effect, ForkSeen, Link, Load, Loaded
from gossipchat.replication.inventory import EncodedBatch, Root
from gossipchat.replication.state import Neighbor, ReplicationState
from gossipchat.types import FeedId

FROM_DISK: Link = -1
"""Placeholder link for batches that are read from disk, either to salvage them from a
corrupt database or to compare them with an incoming batch."""

MAX_PENDING_LOADS = 64
"""Maximum number of disk reads in progress for fork comparisons."""

MAX_PENDING_BATCHES = 1024
"""Maximum number of batches that wait for a disk read so that they can be compared."""

MAX_PENDING_BYTES = 8 * 1024 * 1024
"""Total size of waiting batches above which no more are queued for comparison."""

MAX_FORK_SEARCHES = 64
"""Maximum number of feeds in which the node searches for a fork point, per link."""

FORK_SEARCH_STEP = 256
"""Number of earlier entries requested in each step of the search for a fork point."""


class Intake:
    """
    Process one batch, from verification to forwarding.

    An ``Intake`` has no state of its own. Create one for each batch, then call
    ``receive`` or ``insert``.
    """

    def __init__(self, state: ReplicationState, link: Link | None, now: float) -> None:
        """
        Prepare to process a batch.

        Args:
            state: The replication state, which is updated in place.
            link: The link that the batch arrived on. Pass ``FROM_DISK`` for a salvaged
                batch, and None for a local batch that has already been persisted.
            now: The current time in seconds.
        """
        self._state = state
        self._inventory = state.inventory
        self._link = link
        self._is_local = link is None
        # There is no sender if the batch is local or salvaged, or if its link closed
        # while the batch was waiting for a disk read.
        self._sender = None if link is None else state.links.get(link)
        self._now = now

    def receive(self, encoded: bytes) -> list[Effect]:
        """
        Parse and verify an untrusted batch, then insert it.

        Raises:
            DecodeError: The batch is malformed or its signature is invalid. Nodes
                verify batches before they forward them, so the sender is at fault.
        """
        cache = self._inventory.cache
        cached = cache.batches.get(encoded)
        if cached is not None:
            return self._drop_duplicate(cached)

        batch = Batch.parse(encoded)
        # Check the limits first, to avoid verifying a batch that will be dropped.
        # Registers are never written to disk and have limits of their own.
        if not _is_register(batch.feed):
            if not self._inventory.has_room_for(batch.feed):
                return [Count("dropped.feed_limit")]
            if not cache.admits(batch):
                # The disk is behind. Record who has the batch, to request it later.
                self._record_arrival(EncodedBatch.of(batch))
                return [Count("dropped.busy")]

        verify_batch(batch)
        return self.insert(batch)

    def insert(self, batch: Batch, loaded: Loaded | None = None) -> list[Effect]:
        """
        Insert a verified batch into its feed, or into the right branch of that feed.

        If the batch can only be classified by comparing it with a batch on disk, it is
        queued and a ``Load`` effect is returned. The caller must call ``insert`` again
        with the result.

        Args:
            batch: A batch whose signature is known to be valid.
            loaded: The result of the disk read, if the batch was waiting for one.
        """
        if _is_register(batch.feed):
            return self._update_register(batch)

        candidates = self._inventory.branches(batch.signed) or [self._feed_of(batch)]
        if candidates[0].signed != batch.signed:
            # This ID already belongs to a branch of another feed. Authors choose their
            # epochs, so a malicious author can cause such a collision on purpose.
            return self._drop_duplicate(EncodedBatch.of(batch))

        overlapping = [feed for feed in candidates if feed.holds(batch.first)]
        for feed in overlapping:
            if _repairs(batch, feed):
                return self._accept(batch.with_feed(feed.id))

        predecessor = _find_predecessor(batch, candidates)
        if self._inventory.branches_at(batch.signed, _root_of(batch)):
            return self._insert_at_fork_point(batch, predecessor, overlapping, loaded)
        if predecessor is not None:
            return self._append(batch, predecessor)
        return self._insert_unchained(batch, overlapping, loaded)

    # --- Deciding where a batch belongs -----------------------------------------------

    def _append(self, batch: Batch, feed: Feed) -> list[Effect]:
        """Insert a batch that chains to the preceding entries of a feed."""
        if batch.last <= feed.floor:
            return self._drop_duplicate_in(batch, feed)
        if feed.contradicts(batch):
            # The batch matches the entries before the gap but not the entries after
            # it, so those later entries belong to a different branch.
            later = next(part for part in feed.segments if part.first > batch.first)
            return self._split_feed(batch, feed, _root_of(later), first_tip=None)
        return self._accept_if_room(batch, feed)

    def _insert_at_fork_point(
        self,
        batch: Batch,
        predecessor: Feed | None,
        overlapping: list[Feed],
        loaded: Loaded | None,
    ) -> list[Effect]:
        """Insert a batch that starts at the same fork point as a known branch."""
        siblings = self._inventory.branches_at(batch.signed, _root_of(batch))
        branch = self._inventory[_branch_started_by(batch)]
        is_stored = branch.id in siblings and branch in overlapping
        is_expired = batch.last <= branch.floor
        if is_stored or is_expired:
            return self._drop_duplicate_in(batch, branch)
        if batch.first == 1 or predecessor is not None:
            return self._start_branch(batch)
        # Without the preceding entry, we cannot be sure that the feed forks here: the
        # siblings may be provisional branches that really start earlier.
        return self._insert_unchained(batch, overlapping, loaded)

    def _insert_unchained(
        self, batch: Batch, overlapping: list[Feed], loaded: Loaded | None
    ) -> list[Effect]:
        """Insert a batch that does not extend any stored segment."""
        if overlapping:
            return self._compare(batch, overlapping, loaded)
        if self._inventory.branches(batch.signed):
            # The feed has forked, and only the missing entries before this batch can
            # show which branch it belongs to.
            return self._reject(batch, "dropped.scattered")

        feed = self._feed_of(batch)
        if batch.last <= feed.floor:
            return self._drop_duplicate_in(batch, feed)
        if feed.contradicts(batch):
            return self._search_for_fork_point(batch)
        return self._accept_if_room(batch, feed)

    def _feed_of(self, batch: Batch) -> Feed:
        """Return the feed that a batch was signed for, or an empty one if unknown."""
        return self._inventory.feeds.get(batch.signed) or Feed(batch.signed)

    def _update_register(self, batch: Batch) -> list[Effect]:
        """
        Replace the value of a register if the batch is newer.

        The higher sequence number wins, and the higher hash breaks a tie.
        """
        changed: list[Effect] = []
        if not self._is_local:
            changed.append(RegisterChanged(feed=batch.feed, batch=batch))

        if not _supersedes(batch, self._inventory[batch.feed]):
            effects = self._drop_duplicate(EncodedBatch.of(batch))
            if batch.feed.author == self._state.local_key:
                # Registers are not persisted, so an old value of our own is the only
                # record of what we published before a restart. The chat layer needs it.
                effects += changed
            return effects
        if _exceeds_register_limits(batch):
            return self._reject(batch, "dropped.register_limit")

        stored, evicted_feeds = self._inventory.set_register(batch)
        evictions = [RegisterChanged(feed=feed, batch=None) for feed in evicted_feeds]
        if stored is None:
            return [*evictions, *self._reject(batch, "dropped.register_limit")]
        return [*self._forward(stored), *evictions, *changed]

    # --- Accepting and dropping batches -----------------------------------------------

    def _accept_if_room(self, batch: Batch, feed: Feed) -> list[Effect]:
        """Accept a batch unless it would give the feed too many separate segments."""
        touches_segment = feed.holds(batch.first - 1) or feed.holds(batch.last + 1)
        if not touches_segment and not self._inventory.has_room_for_segment(feed):
            return self._reject(batch, "dropped.scattered")
        return self._accept(batch.with_feed(feed.id))

    def _accept(self, batch: Batch) -> list[Effect]:
        """Add a batch to the inventory under ``batch.feed`` and forward it."""
        stored = self._inventory.add(batch)
        effects: list[Effect] = []
        if self._inventory.branches(batch.signed):
            effects += self._merge_continuation(batch)
        effects += self._forward(stored)

        if self._is_local:
            self._inventory.cache.mark_persisted(batch.encoded)
            if batch.feed == batch.signed:
                return effects
            # The batch was persisted under the ID it was signed for, before we knew
            # that it belongs to a branch.
            rename = self._rename(batch.signed, batch.feed, _root_of(batch), batch.tip)
            return [rename, *effects]

        author = self._state.author
        if author is not None and author.feed == batch.signed:
            # Another process is writing to our feed: a clone, or a thief with our key.
            effects.append(self._report_fork(batch.signed, batch.first, batch.tip))
        return [*effects, Count("batches.accepted"), BatchesArrived(batches=(batch,))]

    def _forward(self, batch: EncodedBatch) -> list[Effect]:
        """Push a live batch to our neighbors, or advertise a backfilled one."""
        arrived_live = self._record_arrival(batch)
        is_live = arrived_live or self._is_local
        if is_live and self._sender is not None:
            push.make_parent(self._state, self._sender, batch.feed.author, self._now)
        return push.forward(self._state, batch, self._now, is_live=is_live)

    def _drop_duplicate(self, batch: EncodedBatch) -> list[Effect]:
        """
        Drop a batch that we do not need.

        If the batch arrived over a redundant link, the broadcast tree is pruned.
        """
        is_live = self._record_arrival(batch)
        if is_live and self._sender is not None:
            push.handle_duplicate(
                self._state, self._sender, batch.feed.author, self._now
            )
        if _is_register(batch.feed):
            return []
        return [Count("batches.duplicate")]

    def _drop_duplicate_in(self, batch: Batch, feed: Feed) -> list[Effect]:
        """Drop a batch that the feed already contains or that retention has deleted."""
        return self._drop_duplicate(EncodedBatch.of(batch.with_feed(feed.id)))

    def _reject(self, batch: Batch, counter: str) -> list[Effect]:
        """Drop a valid batch that cannot be stored, and increment the given counter."""
        rejected = EncodedBatch.of(batch)
        self._record_arrival(rejected)
        if self._sender is not None:
            # Forget that the sender has the batch, or we would keep requesting it.
            self._sender.unlearn(batch.feed, rejected.span)
        return [Count(counter)]

    def _record_arrival(self, batch: EncodedBatch) -> bool:
        """
        Record that the sender has a batch, and clear any pending requests for it.

        Returns:
            True if the batch is live traffic, False if it was backfilled or salvaged.
            Only live traffic changes the shape of the broadcast tree.
        """
        if self._sender is not None:
            self._sender.learn(batch.feed, batch.span)
            if self._inventory.missing(batch.feed, batch.span):
                # We did not store the batch, so we may have to request it again.
                self._sender.offer(batch.feed)
        is_backfill = pull.clear_requests(self._state, self._sender, batch, self._now)
        return not is_backfill and self._link != FROM_DISK

    # --- Detecting forks --------------------------------------------------------------

    def _compare(
        self, batch: Batch, overlapping: list[Feed], loaded: Loaded | None
    ) -> list[Effect]:
        """Decide whether a batch that overlaps stored entries is a duplicate."""
        # A feed remembers the hash at the end of each segment, so a duplicate of the
        # newest batch, which is the common case, needs no disk read.
        for feed in overlapping:
            if feed.tip_at(batch.last) == batch.tip:
                return self._drop_duplicate_in(batch, feed)

        self._record_arrival(EncodedBatch.of(batch))
        if loaded is None:
            return self._compare_with_stored(batch, overlapping, loaded=None)

        # Resume at the feed that was read. The feeds before it were already compared.
        remaining = list(dropwhile(lambda feed: feed.id != loaded.feed, overlapping))
        if not remaining or not loaded.batches:
            # The stored batch was moved or deleted during the read. If there is a
            # fork, the next digest exchange will reveal it again.
            return [Count("dropped.not_compared")]
        return self._compare_with_stored(batch, remaining, loaded)

    def _compare_with_stored(
        self, batch: Batch, feeds: list[Feed], loaded: Loaded | None
    ) -> list[Effect]:
        """Compare a batch with the stored batch at the same position in each feed."""
        for feed in feeds:
            try:
                stored = self._find_stored(feed, batch.first, loaded)
            except DecodeError:
                # Our copy is corrupt. Comparing it would report a fork by mistake.
                return [Count("dropped.not_compared")]
            if stored is None:
                return self._wait_for_disk_read(batch, feed.id)
            if _root_of(stored) != _root_of(batch):
                continue
            if stored.tip == batch.tip:
                return [Count("batches.duplicate")]
            return self._split_feed(batch, feed, _root_of(batch), first_tip=stored.tip)
        # No stored batch has the same root, so the feed must have forked earlier.
        return self._search_for_fork_point(batch)

    def _find_stored(
        self, feed: Feed, seq: int, loaded: Loaded | None
    ) -> Batch | Segment | None:
        """
        Look up the stored batch that contains an entry, without reading from disk.

        Returns:
            The batch, or None if it has to be read from disk. For a batch that is known
            to be corrupt, the result is a ``Segment`` with its original hashes.

        Raises:
            DecodeError: The batch in ``loaded`` fails verification.
        """
        for corrupt in feed.corrupt:
            if corrupt.first <= seq <= corrupt.last:
                return corrupt
        if loaded is not None and loaded.feed == feed.id:
            stored = loaded.batches[0]
            verify_batch(stored)
            return stored
        cached = self._inventory.cache.find(feed.id, seq)
        if cached is None:
            return None
        return Batch.parse(cached.encoded)

    def _wait_for_disk_read(self, batch: Batch, feed_id: FeedId) -> list[Effect]:
        """Queue a batch until the stored batch at its position has been read."""
        if self._is_comparison_queue_full():
            return [Count("dropped.not_compared")]

        pending = self._state.pending_comparisons
        seq = batch.first
        is_already_loading = (feed_id, seq) in pending
        pending.setdefault((feed_id, seq), []).append((batch, self._link))
        if is_already_loading:
            return []
        # A load always returns at least one batch, so this reads exactly one.
        return [Load(link=FROM_DISK, feed=feed_id, first=seq, last=seq, max_bytes=1)]

    def _is_comparison_queue_full(self) -> bool:
        pending = self._state.pending_comparisons
        batches = [batch for queue in pending.values() for batch, _link in queue]
        return (
            len(pending) >= MAX_PENDING_LOADS
            or len(batches) >= MAX_PENDING_BATCHES
            or sum(len(batch.encoded) for batch in batches) > MAX_PENDING_BYTES
        )

    def _search_for_fork_point(self, batch: Batch) -> list[Effect]:
        """
        Reject a batch from an unknown branch, and request the entries before it.

        Those entries are compared in turn when they arrive, so the search walks
        backward until it reaches the fork point. No search is needed if the feed is
        already known to have forked, because its branches are then requested by ID.
        """
        if self._sender is not None and not self._inventory.branches(batch.signed):
            self._request_earlier_entries(self._sender, batch)
        return self._reject(batch, "dropped.fork")

    def _request_earlier_entries(self, sender: Neighbor, batch: Batch) -> None:
        feed_id = batch.signed
        lowest_requested = sender.fork_searches.get(feed_id)
        if lowest_requested is None:
            if len(sender.fork_searches) >= MAX_FORK_SEARCHES:
                return
        elif batch.first > lowest_requested:
            # Only the earliest batch of each response advances the search.
            return

        oldest_retained = self._inventory[feed_id].floor + 1
        first = max(oldest_retained, batch.first - FORK_SEARCH_STEP)
        if first < batch.first:
            sender.fork_searches[feed_id] = first
            sender.want(feed_id, span(first, batch.first - 1))

    # --- Creating and merging branches ------------------------------------------------

    def _split_feed(
        self, batch: Batch, feed: Feed, root: Root, *, first_tip: bytes | None
    ) -> list[Effect]:
        """
        Move the entries that conflict with a batch to a branch, then insert the batch.

        Args:
            batch: The incoming batch.
            feed: The feed or branch that contains the conflicting entries.
            root: Where the conflicting entries start. Everything from there up to the
                next gap is moved.
            first_tip: The tip of the stored batch at ``root``, if ``root`` is the fork
                point. None means that the feed forked earlier, at a batch we do not
                have. The branch then gets a provisional ID until that batch arrives.
        """
        branch_id = branch_of(feed.signed, root.first, first_tip or root.prev)
        segment = _segment_reaching(feed, root.first)
        conflicting = Segment(
            first=root.first, last=segment.last, prev=root.prev, tip=segment.tip
        )
        must_move = branch_id != feed.id
        if must_move and not self._inventory.may_branch(
            branch_id, feed.signed, conflicting
        ):
            return self._reject(batch, "dropped.branches")

        effects: list[Effect] = [self._report_fork(feed.signed, root.first)]
        if must_move:
            self._inventory.move(feed, branch_id, root)
            self._inventory.begin_branch(branch_id, feed.signed, root)
            effects.append(self._rename(feed.id, branch_id, root, first_tip))

        if first_tip is None:
            # The conflict is out of the way, and a provisional ID is not advertised.
            return effects + self.insert(batch)
        self._state.advertise_to_all(branch_id)
        return effects + self._start_branch(batch)

    def _start_branch(self, batch: Batch) -> list[Effect]:
        """Accept the first batch of a new branch, and advertise the branch."""
        branch_id = _branch_started_by(batch)
        if not self._inventory.may_branch(branch_id, batch.signed, Segment.of(batch)):
            return self._reject(batch, "dropped.branches")
        self._inventory.begin_branch(branch_id, batch.signed, _root_of(batch))
        self._state.advertise_to_all(branch_id)
        return self._accept(batch.with_feed(branch_id))

    def _merge_continuation(self, batch: Batch) -> list[Effect]:
        """
        Move any stored entries that follow a newly accepted batch into its feed.

        Entries that arrived ahead of a gap may be stored under a provisional branch ID
        or under the original feed ID. Closing the gap shows where they belong.
        """
        inventory = self._inventory
        segment = _segment_reaching(inventory[batch.feed], batch.last)
        next_root = Root(first=segment.last + 1, prev=segment.tip)

        continuations = inventory.branches_at(batch.signed, next_root)
        original_roots = [_root_of(part) for part in inventory[batch.signed].segments]
        if not continuations and next_root in original_roots:
            continuations = [batch.signed]
        # Several continuations mean that the feed forks again here. They stay separate.
        if len(continuations) != 1 or continuations[0] == batch.feed:
            return []

        old_id = continuations[0]
        inventory.move(inventory[old_id], batch.feed, next_root)
        inventory.roots[batch.feed.author].pop(old_id, None)
        return [self._rename(old_id, batch.feed, next_root, tip=None)]

    def _rename(
        self, old_id: FeedId, new_id: FeedId, root: Root, tip: bytes | None
    ) -> Rename:
        """
        Update the state of each link after entries have moved to another feed ID.

        Returns:
            The effect that applies the same move to the database.
        """
        moved = self._inventory[new_id].ranges
        for neighbor in self._state.neighbors:
            # What the neighbor has under the old ID may belong to a different branch.
            neighbor.unlearn(old_id, moved)
            queued = neighbor.outbox.queued(old_id).intersection(moved)
            neighbor.outbox.push(new_id, queued)
            neighbor.outbox.remove(old_id, moved)
            neighbor.fork_searches.clear()
        return Rename(old=old_id, new=new_id, first=root.first, prev=root.prev, tip=tip)

    def _report_fork(self, feed_id: FeedId, seq: int, other_tip: bytes = b"") -> Notify:
        """Report a fork, and start a new epoch if it is in the feed we are writing."""
        author = self._state.author
        if author is not None and author.feed == feed_id:
            author.start_new_epoch(other_tip)
        is_ours = feed_id.author == self._state.local_key
        return Notify(ForkSeen(feed=feed_id, seq=seq, is_local=is_ours))


def _is_register(feed_id: FeedId) -> bool:
    return feed_id.epoch in REGISTERS


def _supersedes(batch: Batch, register: Feed) -> bool:
    if not register.segments:
        return True
    current = register.segments[0]
    return (batch.last, batch.tip) > (current.last, current.tip)


def _exceeds_register_limits(batch: Batch) -> bool:
    largest_entry = max(len(content) for content in batch.contents)
    return batch.count > REGISTER_ENTRIES or largest_entry > REGISTER_ENTRY_BYTES


def _root_of(part: Batch | Segment) -> Root:
    return Root(first=part.first, prev=part.prev)


def _branch_started_by(batch: Batch) -> FeedId:
    return branch_of(batch.signed, batch.first, batch.tip)


def _repairs(batch: Batch, feed: Feed) -> bool:
    """Return whether the batch is an intact copy of a corrupt batch in the feed."""
    return any(corrupt.tip == batch.tip for corrupt in feed.corrupt)


def _find_predecessor(batch: Batch, candidates: list[Feed]) -> Feed | None:
    """Return the first feed or branch that the batch extends without overlapping."""
    for feed in candidates:
        if feed.holds(batch.first):
            continue
        # Entry 1 chains to the genesis hash and would match every branch. Only the
        # original feed can start that way; branches are created by _start_branch.
        if batch.first == 1 and feed.id != batch.signed:
            continue
        if feed.tip_at(batch.first - 1) == batch.prev:
            return feed
    return None


def _segment_reaching(feed: Feed, seq: int) -> Segment:
    """Return the first segment of the feed that ends at or after ``seq``."""
    return next(segment for segment in feed.segments if segment.last >= seq)
